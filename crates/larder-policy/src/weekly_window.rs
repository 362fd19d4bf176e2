//! Parses weekly time windows such as `mon-fri 08:00-18:00`, `sat,sun 22:00-06:00` or
//! `12:00-13:00`. One string may contain several windows, separated by spaces.

use crate::invalid_input::Input;
use larder_core::{Error, Result};
use std::fmt;

/// Minutes per day.
pub(crate) const MINUTES_PER_DAY: u16 = 24 * 60;
/// Minutes per week.
pub(crate) const MINUTES_PER_WEEK: u16 = 7 * MINUTES_PER_DAY;
/// Maximum number of windows in one string.
const MAX_WINDOWS: usize = 50;
/// The days of the week.
pub(crate) const DAY_NAMES: [&str; 7] = [
    "Monday",
    "Tuesday",
    "Wednesday",
    "Thursday",
    "Friday",
    "Saturday",
    "Sunday",
];

/// A window as it was written.
pub(crate) struct WeeklyWindow<'a> {
    /// The days on which the window applies, or `None` for every day.
    days: Option<&'a str>,
    /// The times on these days.
    times: &'a str,
}

impl fmt::Display for WeeklyWindow<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { days, times } = self;
        if let Some(days) = days {
            write!(f, "{days} ")?;
        }
        f.write_str(times)
    }
}

/// Splits a string into windows. Returns `None` if it is malformed or does not contain between 1
/// and 50 windows.
pub(crate) fn split_windows(text: &str) -> Option<Vec<WeeklyWindow<'_>>> {
    let mut windows = Vec::new();
    let mut days = None;
    for word in text.split_whitespace() {
        if word.contains(':') {
            windows.push(WeeklyWindow {
                days: days.take(),
                times: word,
            });
        } else if days.is_none() {
            days = Some(word);
        } else {
            // Two lists of days in a row.
            return None;
        }
    }

    let has_trailing_days = days.is_some();
    if has_trailing_days || !(1..=MAX_WINDOWS).contains(&windows.len()) {
        return None;
    }
    Some(windows)
}

/// Returns one flag per minute of the week, set if that minute is within a window in `text`.
///
/// # Errors
/// `Invalid`, naming the offending word, its position and the reason.
pub(crate) fn parse_minute_mask(text: &str) -> Result<Vec<bool>> {
    let expected = "expected a window such as mon-fri 08:00-18:00";
    let windows = split_windows(text)
        .ok_or_else(|| Error::invalid(format!("invalid window {text:?}: {expected}")))?;
    let input = Input {
        kind: "window",
        text,
    };
    let invalid = |word: &str, why: &str| input.invalid_word(word, why);

    let mut mask = vec![false; usize::from(MINUTES_PER_WEEK)];
    for WeeklyWindow { days, times } in windows {
        let time_range = times
            .split_once('-')
            .and_then(|(from, to)| Some((parse_time_of_day(from)?, parse_time_of_day(to)?)));
        let (from, to) = time_range
            .ok_or_else(|| invalid(times, "is not a range of times such as 08:00-18:00"))?;
        if from == to || from == MINUTES_PER_DAY {
            return Err(invalid(times, "is an empty range"));
        }
        let length = if to > from {
            to - from
        } else {
            MINUTES_PER_DAY - from + to
        };

        for part in days.unwrap_or("mon-sun").split(',') {
            let range = parse_day_range(part).ok_or_else(|| {
                invalid(
                    part,
                    "is not a day or a range of days such as sat or mon-fri",
                )
            })?;
            for start in range.map(|day| day * MINUTES_PER_DAY + from) {
                for minute in start..start + length {
                    mask[usize::from(minute % MINUTES_PER_WEEK)] = true;
                }
            }
        }
    }
    Ok(mask)
}

/// Returns the day (0 is Monday) whose name starts with `text`, such as `mon`, `Tues` or `Sunday`.
/// `text` must have at least three letters.
pub(crate) fn parse_day(text: &str) -> Option<u16> {
    let text = text.to_ascii_lowercase();
    let day = DAY_NAMES
        .iter()
        .position(|day| text.len() >= 3 && day.to_ascii_lowercase().starts_with(&text));
    day.map(|day| day as u16)
}

/// Parses `mon`, or a range such as `fri-mon`, which wraps around the end of the week.
fn parse_day_range(text: &str) -> Option<impl Iterator<Item = u16>> {
    let (from, to) = text.split_once('-').unwrap_or((text, text));
    let from = parse_day(from)?;
    let to = parse_day(to)?;
    let last = if to < from { to + 7 } else { to };
    Some((from..=last).map(|day| day % 7))
}

/// Parses a time such as `08:00` into minutes since midnight. The latest valid time is `24:00`.
pub(crate) fn parse_time_of_day(text: &str) -> Option<u16> {
    let (hour, minute) = text.split_once(':')?;
    let hour = parse_time_field(hour)?;
    let minute = parse_time_field(minute)?;
    let total = hour * 60 + minute;
    (minute < 60 && total <= MINUTES_PER_DAY).then_some(total)
}

/// Parses one or two digits.
fn parse_time_field(text: &str) -> Option<u16> {
    if text.len() > 2 || !text.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    text.parse().ok()
}
