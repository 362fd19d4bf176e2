//! Parses and formats points in time.

use jiff::tz::TimeZone;
use larder_core::{Error, Result, Timestamp};
use larder_policy::point_in_time::{self, duration_ns, parse_absolute};

/// Formats `at` as an RFC 3339 time in UTC, with second precision.
pub fn rfc3339(at: Timestamp) -> String {
    let second = jiff::Timestamp::from_second(at.secs());
    second.map_or_else(|_| format!("@{}", at.secs()), |second| second.to_string())
}

/// Formats `at` as an RFC 3339 time in UTC, with nanosecond precision.
pub fn rfc3339_nanos(at: Timestamp) -> String {
    jiff::Timestamp::from_nanosecond(at.0.into())
        .expect("any i64 of nanoseconds is a valid timestamp")
        .to_string()
}

/// Converts an RFC 3339 time to the local time zone. Returns other text unchanged.
pub fn to_local(text: &str) -> String {
    match text.parse::<jiff::Timestamp>() {
        Ok(at) => at
            .to_zoned_datetime(TimeZone::system())
            .strftime("%Y-%m-%d %H:%M:%S")
            .to_string(),
        Err(_) => text.to_string(),
    }
}

/// Parses a point in time with [`point_in_time::parse`], in the local time zone.
///
/// # Errors
/// `Invalid`, with examples of valid times.
pub fn parse(text: &str, now: Timestamp) -> Result<Timestamp> {
    point_in_time::parse(text, now, &TimeZone::system())
}

/// Converts an expiry time to the REST API's format. Accepts the same absolute times as [`parse`].
/// A duration such as `90d` is left to the server, because this machine's clock may be wrong.
///
/// # Errors
/// `Invalid`, with examples of valid times.
pub fn parse_expiry(text: &str) -> Result<String> {
    if duration_ns(text).is_some() {
        return Ok(text.to_owned());
    }
    parse_absolute(text, &TimeZone::system())
        .map(rfc3339)
        .ok_or_else(|| {
            Error::invalid(format!(
                "invalid time {text:?}: expected 2027-11-20, \"2027-11-20 18:00\" or 90d"
            ))
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_absolute_and_relative_times() {
        let now = Timestamp::new(1_800_000_000, 0);
        let read = |text: &str| parse(text, now).expect(text).secs();
        assert_eq!(read("2h"), 1_800_000_000 - 7200);
        assert_eq!(read("2026-11-20T18:00:00Z"), 1_795_197_600);
        assert_eq!(read("2026-11-20T19:00:00+01:00"), 1_795_197_600);
        assert!(read("2026-11-20") > 1_795_000_000);
        assert!(read("2026-11-20 18:00") > 1_795_000_000);
        let day = 86_400;
        for time in ["00:00", "14:00", "23:59:59"] {
            assert!(
                (now.secs() - day..=now.secs()).contains(&read(time)),
                "{time} is within the last day"
            );
        }
        for bad in ["", "25:00", "last week", "-2h", "2026-13-01"] {
            assert!(parse(bad, now).is_err(), "{bad}");
        }
        assert_eq!(
            rfc3339(Timestamp::new(1_795_197_600, 5)),
            "2026-11-20T18:00:00Z"
        );
    }

    #[test]
    fn expiry_durations_are_left_to_the_server() {
        let read = |text: &str| parse_expiry(text).expect(text);
        assert_eq!(read("90d"), "90d");
        assert_eq!(read("2026-11-20T19:00:00+01:00"), "2026-11-20T18:00:00Z");
        for bad in ["", "90", "never", "-2h"] {
            assert!(parse_expiry(bad).is_err(), "{bad}");
        }
    }
}
