//! Rate limits that vary with the time of the week.
//!
//! Two syntaxes are supported. One is a limit followed by time windows, such as
//! `2MiB/s mon-fri 08:00-18:00`. The other is rclone's `--bwlimit` syntax (see rclone.org/docs),
//! such as `08:00,512k 19:00,10M 23:00,off`, with `Sat-10:00,off` for individual days and
//! `10M:100k` for separate upload and download rates. A timetable is displayed as it was written.
//! The caller supplies the local time.
//!
//! A limit of 0 with windows pauses transfers during those windows. Anywhere else 0 is rejected,
//! because rclone treats it as unlimited. In rclone's syntax, a pause is written `08:00,pause`.

use crate::Rate;
use crate::invalid_input::Input;
use crate::weekly_window::{
    DAY_NAMES, MINUTES_PER_DAY, MINUTES_PER_WEEK, WeeklyWindow, parse_day, parse_minute_mask,
    parse_time_of_day, split_windows,
};
use larder_core::{Error, Result};
use std::fmt;

/// Maximum number of entries in a timetable.
const MAX_ENTRIES: usize = 500;
/// The limit that users write to pause transfers.
const PAUSE: &str = "0";
/// The limit that pauses transfers in rclone's syntax.
pub(crate) const PAUSE_ENTRY: &str = "pause";
/// The limit that only [yields to other traffic](crate::auto_rate).
pub const AUTO: &str = "auto";

/// A minute of the local week; 0 is Monday 00:00.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct WeekMinute(u16);

impl WeekMinute {
    /// Returns the minute at `hour`:`minute` of `day`, where 0 is Monday. Values past the end of
    /// the week wrap around.
    pub fn new(day: u8, hour: u8, minute: u8) -> Self {
        let minutes =
            u32::from(day) * u32::from(MINUTES_PER_DAY) + u32::from(hour) * 60 + u32::from(minute);
        Self((minutes % u32::from(MINUTES_PER_WEEK)) as u16)
    }
}

/// The direction of a transfer. Selects one of two rates written as `UP:DOWN`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Direction {
    /// From the device to the server.
    Up,
    /// From the server to the device.
    Down,
}

/// The bandwidth allowed at a given time, in ascending order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Allowance {
    Paused,
    Limited(Rate),
    Unlimited,
}

impl From<Option<Rate>> for Allowance {
    fn from(limit: Option<Rate>) -> Self {
        limit.map_or(Self::Unlimited, Self::Limited)
    }
}

impl Allowance {
    fn rate(self) -> Option<Rate> {
        match self {
            Self::Limited(rate) => Some(rate),
            Self::Unlimited | Self::Paused => None,
        }
    }
}

/// The prefix that marks a timetable as disabled.
const DISABLED: &str = "disabled ";

/// A limit for every minute of the week.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Timetable {
    /// Each limit with the minute at which it takes effect, in ascending order. Adjacent limits
    /// differ. The last entry wraps around to the first.
    entries: Vec<(WeekMinute, Allowance)>,
    /// The timetable as it was written, with single spaces.
    text: String,
}

impl Timetable {
    /// Returns a timetable with the same limit at all times.
    pub fn always(limit: Option<Rate>) -> Self {
        let text = limit.map_or_else(|| "off".to_owned(), |rate| rate.to_string());
        Self {
            entries: vec![(WeekMinute(0), limit.into())],
            text,
        }
    }

    /// Returns a timetable with no limits that remembers this one, so that [`Timetable::enabled`]
    /// can restore it.
    pub fn disabled(self) -> Self {
        if self.is_off() {
            self
        } else {
            Self {
                text: format!("{DISABLED}{self}"),
                ..Self::always(None)
            }
        }
    }

    /// Reverses [`Timetable::disabled`]. A timetable that is not disabled is returned unchanged.
    /// `direction` is the one for which the timetable was parsed.
    pub fn enabled(&self, direction: Direction) -> Self {
        let Some(original) = self.text.strip_prefix(DISABLED) else {
            return self.clone();
        };
        Self::parse(original, direction).unwrap_or_else(|_| self.clone())
    }

    /// Parses a plain limit (`2MiB/s`, `off`), a limit with windows, or an rclone timetable, any of
    /// which may be marked as disabled.
    ///
    /// # Errors
    /// `Invalid`, naming the offending word, its position and the reason.
    pub fn parse(text: &str, direction: Direction) -> Result<Self> {
        if text.starts_with(DISABLED) {
            return Ok(Self::parse(text.trim_start_matches(DISABLED), direction)?.disabled());
        }

        let words: Vec<&str> = text.split_whitespace().collect();
        if !is_rclone_syntax(text) {
            return match split_limit_and_windows(text) {
                Some((limit, windows)) => Self::with_windows(limit, windows),
                None if text.trim() == PAUSE => Err(Error::invalid(
                    "a limit of 0 needs a time window in which to pause, such as mon-fri \
                     08:00-18:00; `off` means no limit",
                )),
                None if text.trim() == AUTO => Ok(Self {
                    text: AUTO.to_owned(),
                    ..Self::always(None)
                }),
                None => Ok(Self {
                    text: words.join(" "),
                    ..Self::always(Rate::parse_limit(text)?)
                }),
            };
        }

        let normalized_text = words.join(" ");
        let input = Input {
            kind: "timetable",
            text,
        };
        let mut entries = Vec::new();
        for word in words {
            let invalid = |why: &str| input.invalid_word(word, why);
            let (when, limit) = word
                .split_once(',')
                .ok_or_else(|| invalid("does not have the form TIME,RATE"))?;
            let limit = match parse_directional_limit(limit, direction) {
                Ok(rate) => Allowance::from(rate),
                Err(_) if limit == PAUSE_ENTRY => Allowance::Paused,
                Err(_) => {
                    return Err(invalid(
                        "has no valid rate; expected a rate such as 512k or 10M, or off",
                    ));
                }
            };

            let (days, time) = match when.split_once('-') {
                Some((day, time)) => {
                    let day = parse_day(day)
                        .ok_or_else(|| invalid("does not start with a day such as Mon"))?;
                    (day..=day, time)
                }
                None => (0..=6, when),
            };
            let minute = parse_time_of_day(time).filter(|minute| *minute < MINUTES_PER_DAY);
            let minute = minute.ok_or_else(|| {
                invalid("has no valid time of day; expected a time such as 08:00")
            })?;

            for day in days {
                entries.push((WeekMinute(day * MINUTES_PER_DAY + minute), limit));
            }
        }

        if entries.len() > MAX_ENTRIES {
            return Err(Error::invalid(format!(
                "timetable has more than {MAX_ENTRIES} entries"
            )));
        }
        // The last of several entries for one minute wins; the sort is stable.
        entries.sort_by_key(|(minute, _)| *minute);
        Self::from_entries(entries, normalized_text)
    }

    /// Parses a limit that applies only within `windows`, a space-separated list of windows such as
    /// `mon-fri 08:00-18:00`, `sat,sun 22:00-06:00` or `12:00-13:00`. A limit of `0` pauses
    /// transfers within the windows.
    ///
    /// # Errors
    /// `Invalid` for a syntax error, naming the offending word, its position and the reason. Also
    /// `Invalid` for more than 50 windows, or for a pause that covers the whole week.
    pub fn with_windows(limit: &str, windows: &str) -> Result<Self> {
        let written: Vec<&str> = limit
            .split_whitespace()
            .chain(windows.split_whitespace())
            .collect();
        let is_pause = limit.trim() == PAUSE;
        let limit = if is_pause {
            Allowance::Paused
        } else {
            Rate::parse_limit(limit)?.into()
        };

        let mut entries = Vec::new();
        for (minute, in_window) in (0..MINUTES_PER_WEEK).zip(parse_minute_mask(windows)?) {
            let allowance = if in_window {
                limit
            } else {
                Allowance::Unlimited
            };
            entries.push((WeekMinute(minute), allowance));
        }
        Self::from_entries(entries, written.join(" "))
    }

    fn from_entries(sorted: Vec<(WeekMinute, Allowance)>, text: String) -> Result<Self> {
        let entries = dedup_entries(sorted);
        if let [(_, Allowance::Paused)] = entries[..] {
            return Err(Error::invalid(
                "a limit of 0 for the whole week never ends: use `larder pause`",
            ));
        }
        Ok(Self { entries, text })
    }

    /// Returns the lower of two limits at every minute, or `None` if their pauses add up to the
    /// whole week. Keeps the spelling of a timetable that is the lower one all week. If the
    /// result has too many entries, each hour gets its lowest limit.
    pub fn lowest(&self, other: &Self) -> Option<Self> {
        let at = |table: &Self, minute| table.entries[table.index_at(WeekMinute(minute))].1;
        let lower = |minute| at(self, minute).min(at(other, minute));
        let in_steps_of = |step: u16| {
            let starts = (0..MINUTES_PER_WEEK).step_by(step.into());
            let entries = starts.filter_map(|start| {
                let lowest = (start..start + step).map(lower).min()?;
                Some((WeekMinute(start), lowest))
            });
            Self::from_entries(entries.collect(), String::new()).ok()
        };
        let mut lowest = in_steps_of(1)?;

        // `auto` has no rate, but is lower than `off`.
        let candidates = if other.is_auto() {
            [other, self]
        } else {
            [self, other]
        };
        if let Some(same) = candidates.into_iter().find(|it| it.is_equivalent(&lowest)) {
            return Some(same.clone());
        }

        if lowest.entries.len() > MAX_ENTRIES {
            lowest = in_steps_of(60)?;
        }
        let words: Vec<String> = lowest.entries.iter().copied().map(rclone_entry).collect();
        lowest.text = words.join(" ");
        Some(lowest)
    }

    /// Returns the windows as they were written. The list is empty for a plain limit and for rclone
    /// syntax.
    pub fn windows(&self) -> Vec<String> {
        if is_rclone_syntax(&self.text) {
            return Vec::new();
        }
        let windows = split_limit_and_windows(&self.text)
            .and_then(|(_, windows)| split_windows(windows))
            .unwrap_or_default();
        windows.iter().map(WeeklyWindow::to_string).collect()
    }

    /// Returns the lowest rate limit of the week, ignoring pauses, or `None` if there is no rate
    /// limit.
    pub fn lowest_rate(&self) -> Option<Rate> {
        self.entries
            .iter()
            .filter_map(|(_, limit)| limit.rate())
            .min()
    }

    /// Returns true if there is no limit at any time.
    pub fn is_off(&self) -> bool {
        self.entries
            .iter()
            .all(|(_, limit)| *limit == Allowance::Unlimited)
    }

    /// Returns true if `other` has the same limits at all times, however it is written.
    pub fn is_equivalent(&self, other: &Self) -> bool {
        match (&self.entries[..], &other.entries[..]) {
            ([(_, ours)], [(_, theirs)]) => ours == theirs,
            (ours, theirs) => ours == theirs,
        }
    }

    /// Returns true if this is [`AUTO`].
    pub fn is_auto(&self) -> bool {
        self.text == AUTO
    }

    /// Returns true if the limit never changes.
    pub fn is_constant(&self) -> bool {
        self.entries.len() == 1
    }

    /// Returns true if the timetable pauses transfers at any time.
    pub fn has_pauses(&self) -> bool {
        self.entries
            .iter()
            .any(|(_, limit)| *limit == Allowance::Paused)
    }

    /// Returns the rate limit at `minute`. This is also `None` during a pause; see
    /// [`Timetable::pause_minutes_left`].
    pub fn rate_at(&self, minute: WeekMinute) -> Option<Rate> {
        let (_, allowance) = self.entries[self.index_at(minute)];
        allowance.rate()
    }

    /// If transfers are paused at `minute`, returns the number of minutes from the start of that
    /// minute until they resume, up to a week.
    pub fn pause_minutes_left(&self, minute: WeekMinute) -> Option<u16> {
        let index = self.index_at(minute);
        let (_, allowance) = self.entries[index];
        if allowance != Allowance::Paused {
            return None;
        }
        // Adjacent entries differ, so the next entry ends the pause.
        let (WeekMinute(end), _) = self.entries[(index + 1) % self.entries.len()];
        Some((end + MINUTES_PER_WEEK - minute.0) % MINUTES_PER_WEEK)
    }

    /// Returns the index of the entry in effect at `minute`.
    fn index_at(&self, minute: WeekMinute) -> usize {
        let before = self.entries.partition_point(|(start, _)| *start <= minute);
        // Until the first entry of the week, the last entry still applies.
        before.checked_sub(1).unwrap_or(self.entries.len() - 1)
    }
}

/// Formats the timetable as it was written, so [`Timetable::parse`] can parse the output.
impl fmt::Display for Timetable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

/// Formats an entry as in `Mon-08:00,2MiB/s`.
fn rclone_entry((WeekMinute(minute), allowance): (WeekMinute, Allowance)) -> String {
    let day = &DAY_NAMES[usize::from(minute / MINUTES_PER_DAY)][..3];
    let limit = match allowance {
        Allowance::Paused => PAUSE_ENTRY.to_owned(),
        Allowance::Limited(rate) => rate.to_string(),
        Allowance::Unlimited => "off".to_owned(),
    };
    let hour = minute % MINUTES_PER_DAY / 60;
    format!("{day}-{hour:02}:{:02},{limit}", minute % 60)
}

/// Drops entries that change nothing.
fn dedup_entries(sorted: Vec<(WeekMinute, Allowance)>) -> Vec<(WeekMinute, Allowance)> {
    let mut entries: Vec<(WeekMinute, Allowance)> = Vec::new();
    for (minute, allowance) in sorted {
        entries.pop_if(|(last_minute, _)| *last_minute == minute);
        if entries.last().is_none_or(|(_, last)| *last != allowance) {
            entries.push((minute, allowance));
        }
    }
    // The week wraps around, so the first entry follows the last.
    if let [(_, first), .., (_, last)] = entries[..]
        && first == last
    {
        entries.remove(0);
    }
    entries
}

fn is_rclone_syntax(text: &str) -> bool {
    text.split_whitespace()
        .next()
        .is_some_and(|word| word.contains(','))
}

/// Splits `2MiB/s mon-fri 08:00-18:00` into the limit and its windows. Returns `None` if there are
/// none.
fn split_limit_and_windows(text: &str) -> Option<(&str, &str)> {
    let text = text.trim();
    let last = text.rsplit(char::is_whitespace).next()?;
    if !last.contains(':') {
        return None;
    }

    let first_end = text.find(char::is_whitespace)?;
    let rest = text[first_end..].trim_start();
    let second_end = text.len() - rest.len() + rest.find(char::is_whitespace).unwrap_or(rest.len());
    // The limit is either two words, as in `2 MiB/s`, or one, as in `2MiB/s`.
    let end = if Rate::parse_limit(&text[..second_end]).is_ok() {
        second_end
    } else {
        first_end
    };
    Some((&text[..end], text[end..].trim_start()))
}

/// Parses a limit. For an `UP:DOWN` pair, parses the half that `direction` selects.
fn parse_directional_limit(text: &str, direction: Direction) -> Result<Option<Rate>> {
    let half = match (text.split_once(':'), direction) {
        (Some((up, _)), Direction::Up) => up,
        (Some((_, down)), Direction::Down) => down,
        (None, _) => text,
    };
    Rate::parse_limit(half).or_else(|error| parse_rclone_rate(half).map(Some).ok_or(error))
}

/// Parses `512k`, `10M`, `1.5G` or `100` (KiB) per second, in powers of 1024.
fn parse_rclone_rate(text: &str) -> Option<Rate> {
    let (number, shift) = match text.char_indices().last()? {
        (at, 'b' | 'B') => (&text[..at], 0),
        (at, 'k' | 'K') => (&text[..at], 10),
        (at, 'm' | 'M') => (&text[..at], 20),
        (at, 'g' | 'G') => (&text[..at], 30),
        _ => (text, 10),
    };
    let bytes = number.parse::<f64>().ok()? * f64::from(1u32 << shift);
    // The parser rejects a rate that is out of range, whereas `Rate::new` would clamp it.
    format!("{bytes}B/s").parse().ok()
}

/// Checks that an accepted timetable round-trips.
#[cfg(any(test, fuzzing))]
pub(crate) fn fuzz_check(input: &[u8]) {
    let text = &*String::from_utf8_lossy(input);

    let Ok(timetable) = Timetable::parse(text, Direction::Up) else {
        return;
    };
    let again = Timetable::parse(&timetable.to_string(), Direction::Up);
    assert_eq!(again.expect("its own output is valid"), timetable);
    let left = timetable.pause_minutes_left(WeekMinute::new(0, 12, 0));
    assert!(left.is_none_or(|minutes| minutes > 0));
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_testkit::{fuzz, seeds};

    const MON: u8 = 0;
    const FRI: u8 = 4;
    const SAT: u8 = 5;
    const SUN: u8 = 6;

    fn rate(text: &str) -> Option<Rate> {
        Rate::parse_limit(text).expect(text)
    }

    fn read(text: &str) -> Timetable {
        let read = Timetable::parse(text, Direction::Down).expect(text);
        assert_eq!(
            Timetable::parse(&read.to_string(), Direction::Down).expect("its own output"),
            read
        );
        read
    }

    #[test]
    fn the_lowest_of_two_limits_exceeds_neither_in_any_order() {
        for (one, other, expected) in [
            ("2MiB/s", "1 MiB/s", "1 MiB/s"),
            ("off", "1MiB/s sat 08:00-18:00", "1MiB/s sat 08:00-18:00"),
            ("off", "auto", "auto"),
            ("1MiB/s", "auto", "1MiB/s"),
            (
                "2MiB/s",
                "0 sat 08:00-18:30",
                "Sat-08:00,pause Sat-18:30,2MiB/s",
            ),
            (
                "2MiB/s mon 08:00-18:00",
                "1MiB/s mon 12:00-13:00",
                "Mon-08:00,2MiB/s Mon-12:00,1MiB/s Mon-13:00,2MiB/s Mon-18:00,off",
            ),
        ] {
            for (one, other) in [(one, other), (other, one)] {
                assert_eq!(read(one).lowest(&read(other)), Some(read(expected)));
            }
        }
    }

    #[test]
    fn pauses_that_add_up_to_the_whole_week_have_no_lowest_limit() {
        let weekdays = read("0 mon-fri 00:00-24:00");
        assert_eq!(weekdays.lowest(&read("0 sat,sun 00:00-24:00")), None);
    }

    #[test]
    fn a_lowest_limit_with_too_many_entries_changes_by_the_hour() {
        let every_hour = |limit, from, to| {
            let windows = (1..24).map(|hour| format!(" {hour}:{from}-{hour}:{to}"));
            read(&format!("{limit}{}", windows.collect::<String>()))
        };
        let lowest = every_hour("1MiB/s", 10, 20).lowest(&every_hour("2MiB/s", 30, 40));

        let lowest = lowest.expect("neither pauses");
        assert!(lowest.is_equivalent(&read("1MiB/s 01:00-24:00")));
        assert_eq!(read(&lowest.to_string()), lowest);
    }

    #[test]
    fn a_repeated_prefix_does_not_overflow_the_stack() {
        let parse = |count| {
            Timetable::parse(&format!("{}1M", DISABLED.repeat(count)), Direction::Up)
                .expect("the limit is valid")
        };
        assert_eq!(parse(100_000), parse(1));
    }

    #[test]
    fn a_rate_without_a_time_applies_at_all_times() {
        for text in ["2MiB/s", "off"] {
            let always = read(text);
            assert!(always.is_constant());
            assert_eq!(
                (
                    always.rate_at(WeekMinute::new(SUN, 23, 59)),
                    always.to_string()
                ),
                (rate(text), text.into())
            );
        }
    }

    #[test]
    fn rclone_timetables_are_parsed() {
        let daily = read("08:00,512k 12:00,10M 13:00,512k 18:00,30M 23:00,off");
        for day in MON..=SUN {
            let at = |hour, minute| daily.rate_at(WeekMinute::new(day, hour, minute));
            assert_eq!(
                (at(7, 59), at(8, 0), at(12, 30)),
                (None, rate("512KiB/s"), rate("10MiB/s"))
            );
            assert_eq!(
                (at(22, 59), at(23, 0), at(0, 0)),
                (rate("30MiB/s"), None, None)
            );
        }
        let weekly = read("Mon-00:00,512 Fri-23:59,10M Sat-10:00,1M Sun-20:00,off");
        let at = |day, hour, minute| weekly.rate_at(WeekMinute::new(day, hour, minute));
        assert_eq!(
            (at(MON, 0, 0), at(FRI, 23, 58)),
            (rate("512KiB/s"), rate("512KiB/s"))
        );
        assert_eq!(
            (at(FRI, 23, 59), at(SAT, 10, 0), at(SUN, 21, 0)),
            (rate("10MiB/s"), rate("1MiB/s"), None)
        );
        let both = "08:00,10M:100k 20:00,off:1M";
        let down = Timetable::parse(both, Direction::Down).expect("the pair is valid");
        let up = Timetable::parse(both, Direction::Up).expect("the pair is valid");
        let noon = WeekMinute::new(MON, 12, 0);
        assert_eq!(
            (up.rate_at(noon), down.rate_at(noon)),
            (rate("10MiB/s"), rate("100KiB/s"))
        );
        assert_eq!(up.rate_at(WeekMinute::new(MON, 21, 0)), None);
    }

    #[test]
    fn a_rate_applies_only_within_its_window() {
        let office =
            Timetable::with_windows("2MiB/s", "mon-fri 08:00-18:00").expect("the window is valid");
        let at = |day, hour, minute| office.rate_at(WeekMinute::new(day, hour, minute));
        assert_eq!(
            (
                at(MON, 7, 59),
                at(MON, 8, 0),
                at(FRI, 17, 59),
                at(FRI, 18, 0)
            ),
            {
                let limit = rate("2MiB/s");
                (None, limit, limit, None)
            }
        );
        assert_eq!((at(SAT, 12, 0), at(SUN, 12, 0)), (None, None));
        // Across midnight, and across the end of the week.
        let nights = Timetable::with_windows("1MiB/s", "Sunday,fri-sat 22:00-06:00")
            .expect("the window is valid");
        let at = |day, hour| nights.rate_at(WeekMinute::new(day, hour, 0)).is_some();
        assert_eq!(
            (at(SUN, 23), at(MON, 5), at(MON, 6), at(MON, 23)),
            (true, true, false, false)
        );
        assert_eq!(
            (at(FRI, 5), at(FRI, 22), at(SAT, 5), at(SUN, 5)),
            (false, true, true, true)
        );
        let whole = Timetable::with_windows("1MiB/s", "00:00-24:00").expect("the window is valid");
        assert!(
            whole.is_constant() && whole.rate_at(WeekMinute::new(SUN, 12, 0)) == rate("1MiB/s")
        );
        for window in [office, nights, whole] {
            assert_eq!(read(&window.to_string()), window);
        }
    }

    #[test]
    fn a_rate_can_apply_in_several_windows() {
        let both = read("1 MiB/s mon-fri 08:00-18:00 22:00-23:00");
        let at = |day, hour| both.rate_at(WeekMinute::new(day, hour, 0)).is_some();
        assert_eq!((at(MON, 9), at(MON, 19), at(MON, 22)), (true, false, true));
        assert_eq!((at(SAT, 9), at(SAT, 22)), (false, true));
        assert_eq!(both.windows(), ["mon-fri 08:00-18:00", "22:00-23:00"]);
        assert_eq!(
            (both.lowest_rate(), read("off 08:00-09:00").lowest_rate()),
            (rate("1MiB/s"), None)
        );
        let list = read("08:00,512k 12:00,10M 18:00,off");
        assert_eq!(
            (list.windows().len(), list.lowest_rate()),
            (0, rate("512KiB/s"))
        );
        assert!(read("2MiB/s").windows().is_empty());
        assert!(Timetable::with_windows("1M", &"08:00-09:00 ".repeat(51)).is_err());
    }

    #[test]
    fn errors_point_at_the_invalid_word() {
        for (text, expected) in [
            (
                "08:00,512k 25:00,1M",
                "\"25:00,1M\" at character 12 has no valid time of day",
            ),
            (
                "08:00,fast",
                "\"08:00,fast\" at character 1 has no valid rate",
            ),
            (
                "08:00,1M 09:00",
                "\"09:00\" at character 10 does not have the form",
            ),
            ("Xyz-08:00,1M", "at character 1 does not start with a day"),
            ("08:0x,1M", "has no valid time of day"),
            ("08:00,", "has no valid rate"),
            ("24:00,1M", "has no valid time of day"),
            (
                "1M mon-fri 08:00",
                "\"08:00\" at character 9 is not a range of times",
            ),
            (
                "1M mon-fry 08:00-18:00",
                "\"mon-fry\" at character 1 is not a day",
            ),
            ("2 apples/s 08:00-18:00", "\"2\" at character 1 has no unit"),
            ("quick", "expected a rate such as 2MiB/s"),
            ("", "expected a rate such as 2MiB/s"),
        ] {
            let error = Timetable::parse(text, Direction::Up)
                .expect_err(text)
                .to_string();
            assert!(error.contains(expected), "{text}: {error}");
        }
        for (window, expected) in [
            (
                "mon-fri 08:00",
                "\"08:00\" at character 9 is not a range of times",
            ),
            (
                "mon-fry 08:00-18:00",
                "\"mon-fry\" at character 1 is not a day",
            ),
            ("sat,,sun 08:00-18:00", "at character 5 is not a day"),
            ("08:00-08:00", "is an empty range"),
            ("24:00-01:00", "is an empty range"),
            ("mon 08:00-25:00", "is not a range of times"),
            ("", "expected a window such as mon-fri"),
            ("mon tue 08:00-09:00", "expected a window such as mon-fri"),
        ] {
            let error = Timetable::with_windows("off", window)
                .expect_err(window)
                .to_string();
            assert!(error.contains(expected), "{window}: {error}");
        }
    }

    #[test]
    fn timetables_never_panic_and_round_trip() {
        fuzz(&seeds("rules/timetable"), fuzz_check);
    }
}
