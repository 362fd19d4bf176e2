//! Parses points in time as people write them, and project names with a time, such as
//! `home@yesterday`.

use jiff::civil::{DateTime, Time};
use jiff::tz::TimeZone;
use larder_core::{Error, Result, SECOND_NS, Timestamp};

const UNITS: [(&str, i64); 5] = [
    ("s", 1),
    ("m", 60),
    ("h", 3600),
    ("d", 86_400),
    ("w", 604_800),
];

/// Parses a point in time, in one of these forms. Local times are in `zone`.
///
/// - An RFC 3339 time, such as `2026-11-20T18:00:00Z`.
/// - A local time, such as `2026-11-20 18:00`.
/// - A date, such as `2026-11-20`, `today` or `yesterday`, which means the start of that day.
/// - A duration before `now`, such as `90m`, `2h` or `3d`.
/// - A local time of day, such as `14:00`, which means its most recent occurrence.
///
/// # Errors
/// `Invalid`, with examples of valid times.
pub fn parse(text: &str, now: Timestamp, zone: &TimeZone) -> Result<Timestamp> {
    if let Some(ago_ns) = duration_ns(text) {
        return Ok(Timestamp(now.0.saturating_sub(ago_ns)));
    }
    let time = parse_absolute(text, zone).or_else(|| parse_recent(text, now, zone));
    time.ok_or_else(|| {
        Error::invalid(format!(
            "invalid time {text:?}: expected 2026-11-20T18:00:00Z, \"2026-11-20 18:00\", 14:00, \
             yesterday or 2h (ago)"
        ))
    })
}

/// Splits `PROJECT@TIME` into the project and the text of the time. Returns `None` unless `name`
/// ends with a valid time, so that a name such as `anna@work` is left alone.
pub fn split_project(name: &str) -> Option<(&str, &str)> {
    let (project, time) = name.rsplit_once('@')?;
    // Only the syntax is checked, so any current time and zone will do.
    let is_valid = !project.is_empty() && parse(time, Timestamp(0), &TimeZone::UTC).is_ok();
    is_valid.then_some((project, time))
}

/// Parses a duration such as `2h` into nanoseconds. Returns `None` for any other text.
pub fn duration_ns(text: &str) -> Option<i64> {
    UNITS.iter().find_map(|(unit, seconds)| {
        let count: i64 = text.trim().strip_suffix(unit)?.parse().ok()?;
        (count >= 0).then(|| count.saturating_mul(*seconds).saturating_mul(SECOND_NS))
    })
}

/// Parses an absolute time. Returns `None` for any other text.
pub fn parse_absolute(text: &str, zone: &TimeZone) -> Option<Timestamp> {
    let text = text.trim();
    let at = match text.parse::<jiff::Timestamp>() {
        Ok(at) => at,
        Err(_) => text
            .parse::<DateTime>()
            .ok()?
            .to_zoned_datetime(zone.clone())
            .ok()?
            .timestamp(),
    };
    i64::try_from(at.as_nanosecond()).ok().map(Timestamp)
}

/// Parses `today`, `yesterday` or a time of day. Returns `None` for any other text.
fn parse_recent(text: &str, now: Timestamp, zone: &TimeZone) -> Option<Timestamp> {
    let now = jiff::Timestamp::from_nanosecond(now.0.into())
        .ok()?
        .to_zoned_datetime(zone.clone());
    let today = now.date();
    let yesterday = today.yesterday().ok()?;
    let (date, time) = match text.trim() {
        "today" => (today, Time::midnight()),
        "yesterday" => (yesterday, Time::midnight()),
        // The parser would take a year such as 2025 for 20:25.
        text if !text.contains(':') => return None,
        text => {
            let time: Time = text.parse().ok()?;
            (if time <= now.time() { today } else { yesterday }, time)
        }
    };
    let at = date
        .to_datetime(time)
        .to_zoned_datetime(zone.clone())
        .ok()?;
    i64::try_from(at.timestamp().as_nanosecond())
        .ok()
        .map(Timestamp)
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_testkit::fuzz_text;

    #[test]
    fn days_start_at_local_midnight() {
        let zone = TimeZone::fixed(jiff::tz::offset(2));
        let read = |text: &str, now| parse(text, now, &zone).expect(text);
        for now in ["2026-11-20 00:00", "2026-11-20 23:59"] {
            let now = read(now, Timestamp(0));
            assert_eq!(read("today", now), read("2026-11-19T22:00:00Z", now));
            assert_eq!(read("yesterday", now), read("2026-11-19", now));
        }
        let noon = read("2026-11-20T12:00", Timestamp(0));
        assert_eq!(read("12:00", noon), noon);
        assert_eq!(read("12:01", noon), read("2026-11-19 12:01", noon));
    }

    #[test]
    fn only_a_valid_time_is_split_off_a_project_name() {
        assert_eq!(
            split_project("home@2026-12-20T18:00"),
            Some(("home", "2026-12-20T18:00"))
        );
        assert_eq!(
            split_project("anna@work@yesterday"),
            Some(("anna@work", "yesterday"))
        );
        for name in [
            "home",
            "home@",
            "@yesterday",
            "anna@work",
            "taxes@2025",
            "team@10",
        ] {
            assert_eq!(split_project(name), None, "{name}");
        }
    }

    #[test]
    fn fuzzed_names_never_panic() {
        fuzz_text(
            &[
                "a@2026-11-20T19:00:00.5+01:00",
                "a@yesterday",
                "a@14:00",
                "a@90m",
            ],
            |text| {
                let Some((project, time)) = split_project(text) else {
                    return;
                };
                assert_eq!(format!("{project}@{time}"), text);
            },
        );
    }
}
