//! A schedule's time of day and window, and its next run. The window only delays the start of a
//! run, and never stops a run in progress.

use super::Days;
use crate::weekly_window::{
    MINUTES_PER_DAY, MINUTES_PER_WEEK, parse_minute_mask, parse_time_of_day,
};
use jiff::Timestamp as Instant;
use jiff::civil::{Date, DateTime};
use jiff::tz::{AmbiguousOffset, TimeZone};
use larder_core::{Error, MINUTE_NS, Result, Timestamp};
use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;

/// How many days ahead to search for the next run. The worst case is 62, from March 31 to May 31.
const MAX_SEARCH_DAYS: usize = 70;
/// Maximum length of a window string in bytes. The string is parsed for every run.
const MAX_WINDOW_BYTES: usize = 500;
/// How many minutes ahead to search for the next window. This is two weeks, because a daylight
/// saving transition can skip one week's window.
const WINDOW_SEARCH_MINUTES: i64 = 2 * MINUTES_PER_WEEK as i64;

/// A time of day, to the minute.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TimeOfDay(u16);

/// Parses a time such as `02:00`.
impl FromStr for TimeOfDay {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self> {
        let minute = parse_time_of_day(text).filter(|minute| *minute < MINUTES_PER_DAY);
        minute.map(Self).ok_or_else(|| {
            Error::invalid(format!(
                "invalid time of day {text:?}: expected a time such as 02:00"
            ))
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
        // The casts are lossless, because both values are below 60.
        date.at((self.0 / 60) as i8, (self.0 % 60) as i8, 0, 0)
    }
}

/// When a schedule runs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Timing {
    /// The days to run on.
    pub days: Days,
    /// The time of day to run at.
    pub at: TimeOfDay,
    /// Restricts when a run may start, for example `mon-fri 20:00-06:00`. A run that falls due
    /// outside the window waits for it to open.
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
            if window.len() > MAX_WINDOW_BYTES {
                return Err(Error::invalid(format!(
                    "the window has more than {MAX_WINDOW_BYTES} bytes"
                )));
            }
            parse_minute_mask(window)?;
        }
        Ok(Self { days, at, window })
    }

    /// Returns the window as it was written.
    pub fn window(&self) -> Option<&str> {
        self.window.as_deref()
    }

    /// Returns the start of the first run after `after`. Returns `None` only beyond the year 2262.
    pub fn next_after(&self, after: Timestamp, zone: &TimeZone) -> Option<Timestamp> {
        let mut date = zone.to_datetime(instant(after)).date();
        for _ in 0..MAX_SEARCH_DAYS {
            if self.days.includes(date) {
                let run = first_instant_at(self.at.on(date), zone)?;
                if run > after {
                    return self.earliest_start(run, zone);
                }
            }
            date = date.tomorrow().ok()?;
        }
        None
    }

    /// Returns the earliest time at or after `from` when a run may start.
    pub fn earliest_start(&self, from: Timestamp, zone: &TimeZone) -> Option<Timestamp> {
        let Some(window) = &self.window else {
            return Some(from);
        };
        let open_minutes = parse_minute_mask(window).ok()?;
        let is_open = |at: Timestamp| {
            let local = zone.to_datetime(instant(at));
            let parts = [
                local.weekday().to_monday_zero_offset(),
                local.hour(),
                local.minute(),
            ];
            let [day, hour, minute] = parts.map(|part| usize::try_from(part).unwrap_or_default());
            open_minutes[day * usize::from(MINUTES_PER_DAY) + hour * 60 + minute]
        };
        if is_open(from) {
            return Some(from);
        }
        let minute_start = from.0 - from.0.rem_euclid(MINUTE_NS);
        let mut minutes = (1..=WINDOW_SEARCH_MINUTES)
            .map(|later| Timestamp(minute_start.saturating_add(later * MINUTE_NS)));
        minutes.find(|minute| is_open(*minute))
    }
}

/// Returns the first instant when local time in `zone` is at or past `wanted`.
fn first_instant_at(wanted: DateTime, zone: &TimeZone) -> Option<Timestamp> {
    let ambiguous = zone.to_ambiguous_timestamp(wanted);
    let at = match ambiguous.offset() {
        AmbiguousOffset::Gap { before, .. } => {
            // A daylight saving transition skips `wanted`, so use the time of the transition. With
            // the UTC offset from before the gap, `wanted` maps to that time or later.
            let after_gap = before.to_timestamp(wanted).ok()?.as_second();
            // `preceding` only finds transitions strictly before its argument.
            zone.preceding(Instant::from_second(after_gap + 1).ok()?)
                .next()?
                .timestamp()
        }
        AmbiguousOffset::Unambiguous { .. } | AmbiguousOffset::Fold { .. } => {
            ambiguous.earlier().ok()?
        }
    };
    i64::try_from(at.as_nanosecond()).ok().map(Timestamp)
}

fn instant(at: Timestamp) -> Instant {
    Instant::from_nanosecond(at.0.into()).expect("any 64-bit nanosecond timestamp is in range")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_of_day_round_trips() {
        for text in ["00:00", "02:05", "23:59"] {
            assert_eq!(text.parse::<TimeOfDay>().expect(text).to_string(), text);
        }
        assert_eq!(
            "2:05"
                .parse::<TimeOfDay>()
                .expect("the time is valid")
                .to_string(),
            "02:05"
        );
        for text in ["", "2", "24:00", "12:60", "-1:00", "noon"] {
            assert!(text.parse::<TimeOfDay>().is_err(), "{text}");
        }
    }
}
