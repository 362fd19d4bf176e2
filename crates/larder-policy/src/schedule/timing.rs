//! The time of day and the window of a schedule, and its next run. The window only delays the start of a run:
//! it never ends one.

use super::Days;
use crate::weekly_window::{DAY_MINUTES, WEEK_MINUTES, minute_of, minutes_of};
use jiff::Timestamp as Instant;
use jiff::civil::{Date, DateTime};
use jiff::tz::{AmbiguousOffset, TimeZone};
use larder_core::{Error, MINUTE_NS, Result, Timestamp};
use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;

/// The number of days that are searched for the next run. At most 62 are needed, from 31 March to 31 May.
const DAYS_MAX: usize = 70;
/// The longest window, in bytes. It is parsed for each run.
const WINDOW_MAX_BYTES: usize = 500;
/// The time in minutes that is searched for the next window. Daylight saving can skip a window once.
const OPENING_MINUTES: i64 = 2 * WEEK_MINUTES as i64;

/// A time of day, to the minute.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TimeOfDay(u16);

/// Reads `02:00`.
impl FromStr for TimeOfDay {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self> {
        let minute = minute_of(text).filter(|minute| *minute < DAY_MINUTES);
        minute.map(Self).ok_or_else(|| {
            Error::invalid(format!("invalid time of day {text:?}: expected a time such as 02:00"))
        })
    }
}

impl fmt::Display for TimeOfDay {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:02}:{:02}", self.0 / 60, self.0 % 60)
    }
}

impl TimeOfDay {
    fn on(self, date: Date) -> DateTime {
        // Hours and minutes are below 60.
        date.at((self.0 / 60) as i8, (self.0 % 60) as i8, 0, 0)
    }
}

/// When something runs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Timing {
    /// On which days.
    pub days: Days,
    /// At which time.
    pub at: TimeOfDay,
    /// The only times at which a run may begin, such as `mon-fri 20:00-06:00`. A run that is due at another
    /// time waits for them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    window: Option<String>,
}

impl Timing {
    /// Creates a timing, with or without a window.
    ///
    /// # Errors
    /// `Invalid` for a window that cannot be parsed, or has more than 500 bytes.
    pub fn new(days: Days, at: TimeOfDay, window: Option<String>) -> Result<Self> {
        if let Some(window) = &window {
            if window.len() > WINDOW_MAX_BYTES {
                return Err(Error::invalid(format!("the window has more than {WINDOW_MAX_BYTES} bytes")));
            }
            minutes_of(window)?;
        }
        Ok(Self { days, at, window })
    }

    /// Returns the window as it was written.
    pub fn window(&self) -> Option<&str> {
        self.window.as_deref()
    }

    /// Returns when the first run after `after` begins. `None` only beyond the year 2262.
    pub fn next_after(&self, after: Timestamp, zone: &TimeZone) -> Option<Timestamp> {
        let mut date = zone.to_datetime(instant(after)).date();
        for _ in 0..DAYS_MAX {
            if self.days.include(date) {
                let run = first_at(self.at.on(date), zone)?;
                if run > after {
                    return self.opening(run, zone);
                }
            }
            date = date.tomorrow().ok()?;
        }
        None
    }

    /// Returns the first time from `from` on at which a run may begin.
    pub fn opening(&self, from: Timestamp, zone: &TimeZone) -> Option<Timestamp> {
        let Some(window) = &self.window else { return Some(from) };
        let is_within = minutes_of(window).ok()?;
        let is_open = |at: Timestamp| {
            let local = zone.to_datetime(instant(at));
            let parts = [local.weekday().to_monday_zero_offset(), local.hour(), local.minute()];
            let [day, hour, minute] = parts.map(|part| usize::try_from(part).unwrap_or_default());
            is_within[day * usize::from(DAY_MINUTES) + hour * 60 + minute]
        };
        if is_open(from) {
            return Some(from);
        }
        let begun = from.0 - from.0.rem_euclid(MINUTE_NS);
        let mut minutes =
            (1..=OPENING_MINUTES).map(|later| Timestamp(begun.saturating_add(later * MINUTE_NS)));
        minutes.find(|minute| is_open(*minute))
    }
}

/// Returns the first moment at which the clocks of `zone` show `wanted` or a later time.
fn first_at(wanted: DateTime, zone: &TimeZone) -> Option<Timestamp> {
    let found = zone.to_ambiguous_timestamp(wanted);
    let at = match found.offset() {
        AmbiguousOffset::Gap { before, .. } => {
            // By the clocks before the gap, the time comes at its end or later.
            let after_gap = before.to_timestamp(wanted).ok()?.as_second();
            zone.preceding(Instant::from_second(after_gap + 1).ok()?).next()?.timestamp()
        }
        AmbiguousOffset::Unambiguous { .. } | AmbiguousOffset::Fold { .. } => found.earlier().ok()?,
    };
    i64::try_from(at.as_nanosecond()).ok().map(Timestamp)
}

fn instant(at: Timestamp) -> Instant {
    Instant::from_nanosecond(at.0.into()).expect("it holds 64 bits of nanoseconds")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_of_day_come_back() {
        for text in ["00:00", "02:05", "23:59"] {
            assert_eq!(text.parse::<TimeOfDay>().expect(text).to_string(), text);
        }
        assert_eq!("2:05".parse::<TimeOfDay>().expect("the time is valid").to_string(), "02:05");
        for text in ["", "2", "24:00", "12:60", "-1:00", "noon"] {
            assert!(text.parse::<TimeOfDay>().is_err(), "{text}");
        }
    }
}
