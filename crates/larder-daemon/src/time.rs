//! Parses and formats points in time.

use jiff::civil::{DateTime, Time};
use jiff::tz::TimeZone;
use larder_core::{Error, Result, Timestamp};

const UNITS: [(&str, i64); 5] = [("s", 1), ("m", 60), ("h", 3600), ("d", 86_400), ("w", 604_800)];

/// Formats `at` in UTC, to the second. Source: RFC 3339.
pub fn rfc3339(at: Timestamp) -> String {
    let second = jiff::Timestamp::from_second(at.secs());
    second.map_or_else(|_| format!("@{}", at.secs()), |second| second.to_string())
}

/// Does the same to the nanosecond.
pub fn exact(at: Timestamp) -> String {
    jiff::Timestamp::from_nanosecond(at.0.into()).expect("it holds 64 bits of nanoseconds").to_string()
}

/// Converts an RFC 3339 time to the local time zone. Returns other text unchanged.
pub fn local(text: &str) -> String {
    match text.parse::<jiff::Timestamp>() {
        Ok(at) => at.to_zoned_datetime(TimeZone::system()).strftime("%Y-%m-%d %H:%M:%S").to_string(),
        Err(_) => text.to_string(),
    }
}

/// Parses a time: `2026-11-20T18:00:00Z`, `2026-11-20 18:00` or `2026-11-20` in the local time zone, how long
/// ago, such as `90m`, `2h` or `3d`, or `14:00` for the last time when the local clock showed that.
///
/// # Errors
/// `Invalid`, with examples of valid times.
pub fn parse(text: &str, now: Timestamp) -> Result<Timestamp> {
    let ago = duration_ns(text).map(|ago| Timestamp(now.0.saturating_sub(ago)));
    ago.or_else(|| point(text)).or_else(|| last_at(text, now)).ok_or_else(|| {
        Error::invalid(format!(
            "invalid time {text:?}: expected 2026-11-20T18:00:00Z, \"2026-11-20 18:00\", 14:00 or 2h (ago)"
        ))
    })
}

/// Parses a time in the future: as [`parse`] does, but `90d` means in 90 days.
///
/// # Errors
/// `Invalid`, with examples of valid times.
pub fn parse_end(text: &str, now: Timestamp) -> Result<Timestamp> {
    let later = duration_ns(text).map(|left| Timestamp(now.0.saturating_add(left)));
    later.or_else(|| point(text)).ok_or_else(|| {
        Error::invalid(format!("invalid time {text:?}: expected 2027-11-20, \"2027-11-20 18:00\" or 90d"))
    })
}

/// Returns the nanoseconds of a duration such as `2h`, or `None` for other text.
pub fn duration_ns(text: &str) -> Option<i64> {
    UNITS.iter().find_map(|(unit, seconds)| {
        let count: i64 = text.trim().strip_suffix(unit)?.parse().ok()?;
        (count >= 0).then(|| count.saturating_mul(*seconds).saturating_mul(1_000_000_000))
    })
}

/// Returns the time that `text` names, or `None` for other text.
fn point(text: &str) -> Option<Timestamp> {
    let text = text.trim();
    let at = match text.parse::<jiff::Timestamp>() {
        Ok(at) => at,
        Err(_) => text.parse::<DateTime>().ok()?.to_zoned_datetime(TimeZone::system()).ok()?.timestamp(),
    };
    i64::try_from(at.as_nanosecond()).ok().map(Timestamp)
}

/// Returns when the local clock last showed the time of day `text`, or `None` for other text.
fn last_at(text: &str, now: Timestamp) -> Option<Timestamp> {
    let time: Time = text.trim().parse().ok()?;
    let now = jiff::Timestamp::from_nanosecond(now.0.into()).ok()?.to_zoned_datetime(TimeZone::system());
    let today = now.date().to_datetime(time).to_zoned_datetime(TimeZone::system()).ok()?;
    let last = if today <= now { today } else { today.yesterday().ok()?.with().time(time).build().ok()? };
    i64::try_from(last.timestamp().as_nanosecond()).ok().map(Timestamp)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_read_as_people_write_them() {
        let now = Timestamp::new(1_800_000_000, 0);
        let read = |text: &str| parse(text, now).expect(text).secs();
        assert_eq!(read("2h"), 1_800_000_000 - 7200);
        assert_eq!(read("2026-11-20T18:00:00Z"), 1_795_197_600);
        assert_eq!(read("2026-11-20T19:00:00+01:00"), 1_795_197_600);
        assert!(read("2026-11-20") > 1_795_000_000);
        assert!(read("2026-11-20 18:00") > 1_795_000_000);
        let day = 86_400;
        for time in ["00:00", "14:00", "23:59:59"] {
            assert!((now.secs() - day..=now.secs()).contains(&read(time)), "{time} was within a day");
        }
        for bad in ["", "25:00", "yesterday", "-2h", "2026-13-01"] {
            assert!(parse(bad, now).is_err(), "{bad}");
        }
        assert_eq!(rfc3339(Timestamp::new(1_795_197_600, 5)), "2026-11-20T18:00:00Z");
    }

    #[test]
    fn durations_until_an_end_lie_ahead() {
        let now = Timestamp::new(1_800_000_000, 0);
        let read = |text: &str| parse_end(text, now).expect(text).secs();
        assert_eq!(read("90d"), 1_800_000_000 + 90 * 86_400);
        assert_eq!(read(" 2h "), 1_800_000_000 + 7200);
        assert_eq!(read("2026-11-20T18:00:00Z"), 1_795_197_600);
        for bad in ["", "90", "never", "-2h"] {
            assert!(parse_end(bad, now).is_err(), "{bad}");
        }
    }
}
