//! Parses and formats rates such as `2MiB/s`, `500 KiB/s`, `2M` and `1.5MB/s`, and parses sizes.
//! Formatted rates round-trip through the parser.

use crate::invalid_input::Input;
use larder_core::{Error, Result};
use std::fmt;
use std::num::NonZeroU64;
use std::str::FromStr;

/// The minimum rate limit. Below this, even a folder listing would time out.
pub const MIN_RATE_BYTES_PER_S: u64 = 1024;
/// The maximum rate limit. Use `off` for anything higher.
pub const MAX_RATE_BYTES_PER_S: u64 = 100 << 30;

const UNITS: [(&str, f64); 12] = [
    ("tib", 1_099_511_627_776.0),
    ("kib", 1024.0),
    ("mib", 1_048_576.0),
    ("gib", 1_073_741_824.0),
    // Single-letter suffixes, as in rclone.
    ("k", 1024.0),
    ("m", 1_048_576.0),
    ("g", 1_073_741_824.0),
    ("kb", 1e3),
    ("mb", 1e6),
    ("gb", 1e9),
    ("mbit", 125_000.0),
    ("b", 1.0),
];

/// Bytes per second, between [`MIN_RATE_BYTES_PER_S`] and [`MAX_RATE_BYTES_PER_S`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Rate(NonZeroU64);

impl Rate {
    /// Creates a rate of `bytes_per_s`, clamped to the minimum and maximum rate.
    pub fn new(bytes_per_s: u64) -> Self {
        let bounded = bytes_per_s.clamp(MIN_RATE_BYTES_PER_S, MAX_RATE_BYTES_PER_S);
        Rate(NonZeroU64::new(bounded).unwrap_or(NonZeroU64::MIN))
    }

    /// Creates a rate of `mib` MiB per second. A value of 0 is treated as 1.
    pub const fn mib_per_s(mib: u32) -> Self {
        let mib = if mib == 0 { 1 } else { mib as u64 };
        match NonZeroU64::new(mib << 20) {
            Some(rate) => Rate(rate),
            None => Rate(NonZeroU64::MIN),
        }
    }

    /// Returns the rate in bytes per second.
    pub fn bytes_per_s(self) -> u64 {
        self.0.get()
    }

    /// Parses a rate, or `off` for no limit.
    ///
    /// # Errors
    /// `Invalid`, naming the offending word and giving an example of a valid rate.
    pub fn parse_limit(text: &str) -> Result<Option<Rate>> {
        match text.trim() {
            "off" => Ok(None),
            rate => rate.parse().map(Some),
        }
    }
}

/// Parses `words`, a substring of `input`, as a number with a unit, and returns the value in bytes.
/// `hint` is appended to error messages.
fn amount(input: Input<'_>, words: &str, hint: &str) -> Result<f64> {
    let invalid = |word: &str, why: &str| input.invalid_word(word, &format!("{why}; {hint}"));
    if words.is_empty() {
        let Input { kind, text } = input;
        return Err(Error::invalid(format!("invalid {kind} {text:?}: {hint}")));
    }

    let end = words
        .find(|character: char| !character.is_ascii_digit() && character != '.')
        .unwrap_or(words.len());
    let number = &words[..end];
    let unit = words[end..].trim();

    if number.is_empty() {
        return Err(invalid(words, "does not start with a number"));
    }
    let amount: f64 = number
        .parse()
        .map_err(|_| invalid(number, "is not a number"))?;

    if unit.is_empty() {
        return Err(invalid(number, "has no unit"));
    }
    let matching_unit = UNITS
        .iter()
        .find(|(name, _)| unit.eq_ignore_ascii_case(name));
    matching_unit
        .map(|(_, factor)| amount * factor)
        .ok_or_else(|| invalid(unit, "is not a unit"))
}

/// Parses a size such as `10GiB` or `500 MB` and returns it in bytes.
///
/// # Errors
/// `Invalid`, naming the offending word and its position, and giving an example of a valid size.
pub fn parse_size(text: &str) -> Result<u64> {
    let hint = "expected a size such as 500MiB or 10GiB";
    let input = Input { kind: "size", text };
    let words = text.trim();
    // `UNITS` includes Mbit, which is valid only in a rate.
    if let Some(at) = words.to_ascii_lowercase().find("bit") {
        return Err(input.invalid_word(&words[at..], &format!("is not a unit; {hint}")));
    }
    let bytes = amount(input, words, hint)?;
    if bytes > u64::MAX as f64 / 2.0 {
        return Err(input.invalid_word(words, &format!("is too large; {hint}")));
    }
    Ok(bytes.round() as u64)
}

impl FromStr for Rate {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self> {
        let hint = "expected a rate such as 2MiB/s or 500KiB/s, or off";
        let input = Input { kind: "rate", text };
        let words = text.trim();
        let has_suffix =
            |end: &str| words.len() > end.len() && words.to_ascii_lowercase().ends_with(end);
        let amount_text = if has_suffix("/s") || has_suffix("ps") {
            words[..words.len() - 2].trim()
        } else {
            words
        };
        let bytes_per_s = amount(input, amount_text, hint)?;
        if !(MIN_RATE_BYTES_PER_S as f64..=MAX_RATE_BYTES_PER_S as f64).contains(&bytes_per_s) {
            let why = format!("is not between 1KiB/s and 100GiB/s; {hint}");
            return Err(input.invalid_word(words, &why));
        }
        Ok(Rate::new(bytes_per_s.round() as u64))
    }
}

impl fmt::Display for Rate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let bytes = self.bytes_per_s();
        let units = [("GiB", 1u64 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10)];
        match units
            .iter()
            .find(|(_, size)| bytes >= *size && bytes.is_multiple_of(*size))
        {
            Some((unit, size)) => write!(f, "{}{unit}/s", bytes / size),
            None => write!(f, "{bytes}B/s"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_common_rate_notations() {
        for (text, bytes) in [
            ("2MiB/s", 2 << 20),
            ("500KiB/s", 500 << 10),
            (" 1.5 mb/s", 1_500_000),
            ("4096B/s", 4096),
            ("8Mbit/s", 1_000_000),
            ("1GiB", 1 << 30),
            ("2M", 2 << 20),
            ("512k", 512 << 10),
        ] {
            assert_eq!(
                text.parse::<Rate>().expect(text).bytes_per_s(),
                bytes,
                "{text}"
            );
        }
        assert_eq!(Rate::parse_limit("off").expect("the limit is valid"), None);
    }

    #[test]
    fn rate_errors_include_an_example() {
        for text in [
            "",
            "fast",
            "2",
            "MiB/s",
            "-1MiB/s",
            "1B/s",
            "nanKiB/s",
            "1e300GiB/s",
            "infMiB/s",
        ] {
            let error = text.parse::<Rate>().expect_err(text).to_string();
            assert!(error.contains("expected a rate such as 2MiB/s"), "{error}");
        }
    }

    #[test]
    fn errors_point_at_the_invalid_word() {
        for (text, what) in [
            ("2 MiBs", "\"MiBs\" at character 3 is not a unit"),
            (
                " fast",
                "\"fast\" at character 2 does not start with a number",
            ),
            ("1.2.3MiB/s", "\"1.2.3\" at character 1 is not a number"),
            ("17", "\"17\" at character 1 has no unit"),
            ("1B/s", "\"1B/s\" at character 1 is not between"),
            ("2µB/s", "\"µB\" at character 2 is not a unit"),
        ] {
            let error = text.parse::<Rate>().expect_err(text).to_string();
            assert!(error.contains(what), "{error}");
        }
        let error = parse_size("10 GiBi")
            .expect_err("the unit is invalid")
            .to_string();
        assert!(
            error.contains("\"GiBi\" at character 4 is not a unit"),
            "{error}"
        );
    }

    #[test]
    fn parses_common_size_notations() {
        for (text, bytes) in [
            ("500MiB", 500 << 20),
            (" 1.5 gb", 1_500_000_000),
            ("2TiB", 2 << 40),
            ("9B", 9),
        ] {
            assert_eq!(parse_size(text).expect(text), bytes, "{text}");
        }
        for text in [
            "", "much", "7", "-1MiB", "8Mbit", "1MiB/s", "nanKiB", "1e300GiB",
        ] {
            let error = parse_size(text).expect_err(text).to_string();
            assert!(error.contains("expected a size such as 500MiB"), "{error}");
        }
    }

    #[test]
    fn formatted_rates_round_trip() {
        for bytes in [1024, 500 << 10, 2 << 20, 1_500_000, 3 << 30] {
            let rate = Rate::new(bytes);
            assert_eq!(
                rate.to_string().parse::<Rate>().expect("the rate is valid"),
                rate
            );
        }
    }
}
