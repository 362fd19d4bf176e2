//! Converts between a pair of [`Timetable`]s, one per direction, and a list of time windows with
//! their rates. The list is only a view and is not stored.

use crate::timetable::PAUSE_ENTRY;
use crate::weekly_window::{DAY_NAMES, MINUTES_PER_DAY, MINUTES_PER_WEEK, parse_minute_mask};
use crate::{Direction, Rate, Timetable, WeekMinute};
use larder_core::Result;

/// The rates within a window.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WindowRates {
    /// The times, such as `mon-fri 08:00-18:00`.
    pub window: String,
    /// The upload limit for devices, or `None` for unlimited.
    pub up: Option<Rate>,
    /// The download limit for devices, or `None` for unlimited.
    pub down: Option<Rate>,
    /// True if nothing is uploaded. This overrides `up`.
    pub pauses_uploads: bool,
}

/// Builds the timetable for one direction. Where windows overlap, the last one wins. Outside all
/// windows there is no limit.
///
/// # Errors
/// `Invalid` if a window does not parse, or if the rate changes more than 500 times per week.
pub fn to_timetable(windows: &[WindowRates], direction: Direction) -> Result<Timetable> {
    let limits: Vec<String> = windows
        .iter()
        .map(|rates| match direction {
            Direction::Up if rates.pauses_uploads => PAUSE_ENTRY.to_owned(),
            Direction::Up => Timetable::always(rates.up).to_string(),
            Direction::Down => Timetable::always(rates.down).to_string(),
        })
        .collect();
    let mut week = vec!["off"; usize::from(MINUTES_PER_WEEK)];
    for (rates, limit) in windows.iter().zip(&limits) {
        for (minute, is_within) in week.iter_mut().zip(parse_minute_mask(&rates.window)?) {
            if is_within {
                *minute = limit.as_str();
            }
        }
    }

    let limit_at = |minute: u16| week[usize::from(minute % MINUTES_PER_WEEK)];
    let limit_before = |minute: u16| limit_at(minute + MINUTES_PER_WEEK - 1);
    let changes = (0..MINUTES_PER_WEEK).filter(|minute| limit_at(*minute) != limit_before(*minute));
    let mut entries = Vec::new();
    for minute in changes {
        let day = &DAY_NAMES[usize::from(minute / MINUTES_PER_DAY)][..3];
        let time = format_time(minute % MINUTES_PER_DAY);
        entries.push(format!("{day}-{time},{}", limit_at(minute)));
    }

    let text = match limit_at(0) {
        _ if !entries.is_empty() => entries.join(" "),
        // The parser explains why an endless pause is invalid.
        PAUSE_ENTRY => format!("00:00,{PAUSE_ENTRY}"),
        limit => limit.to_owned(),
    };
    Timetable::parse(&text, direction)
}

/// Returns the windows in which a limit applies. The windows never overlap or cross midnight. Days
/// with the same times and rates share a window.
pub fn windows(up: &Timetable, down: &Timetable) -> Vec<WindowRates> {
    // Each window initially holds only its times. Its days are collected next to it, and are
    // prepended to the times once all days have been visited.
    let mut grouped: Vec<(WindowRates, Vec<String>)> = Vec::new();
    for (day, name) in (0..).zip(DAY_NAMES) {
        let at = |minute: u16| WeekMinute::new(day, (minute / 60) as u8, (minute % 60) as u8);
        let rates: Vec<_> = (0..MINUTES_PER_DAY)
            .map(at)
            .map(|at| {
                (
                    up.rate_at(at),
                    down.rate_at(at),
                    up.pause_minutes_left(at).is_some(),
                )
            })
            .collect();

        let mut end = 0;
        for run in rates.chunk_by(|one, next| one == next) {
            let start = end;
            end += run.len() as u16;
            let (up, down, pauses_uploads) = run[0];
            let times = WindowRates {
                window: format!("{}-{}", format_time(start), format_time(end)),
                up,
                down,
                pauses_uploads,
            };
            let name = name[..3].to_lowercase();
            match grouped.iter_mut().find(|(existing, _)| *existing == times) {
                Some((_, days)) => days.push(name),
                None if up.is_some() || down.is_some() || pauses_uploads => {
                    grouped.push((times, vec![name]))
                }
                None => {}
            }
        }
    }

    for (times, days) in &mut grouped {
        if days.len() < DAY_NAMES.len() {
            times.window = format!("{} {}", days.join(","), times.window);
        }
    }
    grouped.into_iter().map(|(window, _)| window).collect()
}

/// Returns a minute of the day as `08:00`.
fn format_time(minute: u16) -> String {
    format!("{:02}:{:02}", minute / 60, minute % 60)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rates(window: &str, up_mib: u32, down_mib: u32) -> WindowRates {
        let rate = |mib| (mib > 0).then(|| Rate::mib_per_s(mib));
        WindowRates {
            window: window.to_owned(),
            up: rate(up_mib),
            down: rate(down_mib),
            pauses_uploads: false,
        }
    }

    /// Formats the windows as timetables and parses them back.
    fn round_trip(given: &[WindowRates]) -> Vec<WindowRates> {
        let [up, down] = [Direction::Up, Direction::Down].map(|direction| {
            let text = to_timetable(given, direction)
                .expect("the windows are valid")
                .to_string();
            Timetable::parse(&text, direction).expect("the text is a timetable")
        });
        windows(&up, &down)
    }

    #[test]
    fn each_window_keeps_its_rates() {
        let week = [
            rates("mon,tue 08:00-18:30", 1, 2),
            rates("sat 10:00-12:00", 0, 5),
            WindowRates {
                pauses_uploads: true,
                ..rates("sun 10:00-12:00", 0, 0)
            },
        ];
        assert_eq!(round_trip(&week), week);
        let always = [rates("00:00-24:00", 3, 0)];
        assert_eq!(round_trip(&always), always);
        assert_eq!(
            to_timetable(&always, Direction::Up)
                .expect("the window is valid")
                .to_string(),
            "3MiB/s"
        );
        assert_eq!(round_trip(&[]), []);
    }

    #[test]
    fn last_window_wins_across_the_week_boundary() {
        let week = [
            rates("sun 22:00-06:00", 1, 1),
            rates("mon 02:00-03:00", 0, 0),
        ];
        let parts = ["mon 00:00-02:00", "mon 03:00-06:00", "sun 22:00-24:00"];
        assert_eq!(round_trip(&week), parts.map(|window| rates(window, 1, 1)));
        assert!(to_timetable(&[rates("at night", 1, 1)], Direction::Up).is_err());
    }
}
