//! Parses durations such as `90s`, `2h`, `1h30m` and `7d`. See `rate` for rates and sizes, and
//! `timetable` for times of the week.

use crate::invalid_input::Input;
use larder_core::{Error, Result};
use std::time::Duration;

/// The maximum duration: ten years.
pub const MAX_DURATION: Duration = Duration::from_secs(10 * 365 * 86_400);

const UNITS: [(&str, u64); 6] = [
    ("ms", 1),
    ("s", 1000),
    ("m", 60_000),
    ("h", 3_600_000),
    ("d", 86_400_000),
    ("w", 604_800_000),
];

const EXPECTED: &str = "expected a time such as 90s, 2h, 1h30m or 7d";

/// Parses a duration written as one or more integers, each followed by a unit.
///
/// # Errors
/// `Invalid`, naming the offending word, its position and the reason.
pub fn parse_duration(text: &str) -> Result<Duration> {
    let invalid = |word: &str, why: &str| Input { kind: "time", text }.invalid_word(word, why);
    let mut rest = text.trim();
    if rest.is_empty() {
        return Err(Error::invalid(format!("invalid time {text:?}: {EXPECTED}")));
    }

    let mut total_ms: u64 = 0;
    while !rest.is_empty() {
        let digits = rest
            .find(|character: char| !character.is_ascii_digit())
            .unwrap_or(rest.len());
        let (number, tail) = rest.split_at(digits);
        let unit_len = tail
            .find(|character: char| character.is_ascii_digit())
            .unwrap_or(tail.len());
        let (unit, tail) = tail.split_at(unit_len);

        if number.is_empty() {
            return Err(invalid(unit, &format!("is not a whole number; {EXPECTED}")));
        }
        let Some((_, unit_ms)) = UNITS.iter().find(|(name, _)| *name == unit) else {
            let (word, why) = match unit {
                "" => (number, "has no unit"),
                unit => (unit, "is not a unit of time"),
            };
            return Err(invalid(word, &format!("{why}; {EXPECTED}")));
        };

        let part_ms = number
            .parse()
            .ok()
            .and_then(|number: u64| number.checked_mul(*unit_ms));
        let sum_ms = part_ms.and_then(|part_ms| total_ms.checked_add(part_ms));
        total_ms = sum_ms
            .filter(|sum_ms| u128::from(*sum_ms) <= MAX_DURATION.as_millis())
            .ok_or_else(|| invalid(number, "is too long; the longest time is ten years"))?;
        rest = tail;
    }

    if total_ms == 0 {
        return Err(invalid(text, "is zero; expected at least 1ms"));
    }
    Ok(Duration::from_millis(total_ms))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_all_units() {
        for (text, ms) in [
            ("90s", 90_000),
            (" 2h ", 7_200_000),
            ("1h30m", 5_400_000),
            ("250ms", 250),
            ("1w1d", 691_200_000),
        ] {
            assert_eq!(
                parse_duration(text).expect(text),
                Duration::from_millis(ms),
                "{text}"
            );
        }
    }

    #[test]
    fn errors_point_at_the_invalid_word() {
        for (text, what) in [
            ("", "expected a time such as 90s"),
            ("soon", "\"soon\" at character 1 is not a whole number"),
            ("1h3x", "\"x\" at character 4 is not a unit"),
            ("90", "\"90\" at character 1 has no unit"),
            ("1.5h", "\".\" at character 2 is not a unit"),
            ("-2h", "\"-\" at character 1 is not a whole number"),
            (
                "2h99999999999w",
                "\"99999999999\" at character 3 is too long",
            ),
            ("0s", "is zero"),
        ] {
            let error = parse_duration(text).expect_err(text).to_string();
            assert!(error.contains(what), "{error}");
        }
    }
}
