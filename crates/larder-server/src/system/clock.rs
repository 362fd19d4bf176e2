//! The clocks of the server: monotonic time as [`Tick`], the unit of larder-policy, and the local time, which
//! bandwidth limits follow.

use jiff::ZonedDateTime;
use jiff::tz::TimeZone;
use larder_core::Timestamp;
use larder_policy::{Tick, WeekMinute};
use std::sync::LazyLock;
use std::time::{Duration, Instant};

static START: LazyLock<Instant> = LazyLock::new(Instant::now);

/// Returns the nanoseconds since the first call in this process.
pub(crate) fn tick() -> Tick {
    Tick(u64::try_from(START.elapsed().as_nanos()).unwrap_or(u64::MAX))
}

/// Returns the instant of a tick, for tokio's timers.
pub(crate) fn instant(tick: Tick) -> tokio::time::Instant {
    (*START + Duration::from_nanos(tick.0)).into()
}

/// Formats the day of `at` in the local time zone, such as 2026-11-20.
pub fn day(at: Timestamp) -> String {
    let second = jiff::Timestamp::from_second(at.secs());
    second.map_or_else(
        |_| format!("@{}", at.secs()),
        |second| second.to_zoned_datetime(TimeZone::system()).date().to_string(),
    )
}

/// Returns the current minute of the week in the local time zone.
pub fn week_minute() -> WeekMinute {
    let now = now();
    let part = |number: i8| u8::try_from(number).unwrap_or(0);
    WeekMinute::new(part(now.weekday().to_monday_zero_offset()), part(now.hour()), part(now.minute()))
}

/// Returns when the local clock will show the minute that is `minutes` after the present one.
pub(crate) fn minutes_later(minutes: u16) -> Timestamp {
    minutes_after(&now(), minutes)
}

/// Returns when the clock in the zone of `time` will show the minute that is `minutes` after it.
fn minutes_after(time: &ZonedDateTime, minutes: u16) -> Timestamp {
    let local = time.datetime().saturating_add(Duration::from_secs(60 * u64::from(minutes)));
    // Fails only at the end of the year 9999.
    let later = local.to_zoned_datetime(time.time_zone().clone()).unwrap_or_else(|_| time.clone());
    let secs = later.timestamp().as_second();
    Timestamp::new(secs - secs.rem_euclid(60), 0)
}

/// Returns how long the current minute still lasts, at least 1 ms.
pub(crate) fn until_next_minute() -> Duration {
    let now = now();
    let passed =
        Duration::new(u64::try_from(now.second()).unwrap_or(0), now.subsec_nanosecond().unsigned_abs());
    Duration::from_secs(60).saturating_sub(passed).max(Duration::from_millis(1))
}

fn now() -> ZonedDateTime {
    let ns = i128::from(larder_drive::Clock::system().now().0);
    let now = jiff::Timestamp::from_nanosecond(ns).expect("a timestamp holds 64 bits of nanoseconds");
    now.to_zoned_datetime(TimeZone::system())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_later_minute_is_one_of_the_local_clock() {
        for (time, minutes, later) in [
            ("2026-11-20T17:59:30+01:00[Europe/Berlin]", 1, "2026-11-20T17:00:00Z"),
            ("2026-11-20T08:00:59+01:00[Europe/Berlin]", 600, "2026-11-20T17:00:00Z"),
            // Daylight saving ends in between, so it takes eleven hours.
            ("2026-10-24T20:00:00+02:00[Europe/Berlin]", 600, "2026-10-25T05:00:00Z"),
        ] {
            let time: ZonedDateTime = time.parse().expect("the time is valid");
            let later: jiff::Timestamp = later.parse().expect("the time is valid");
            assert_eq!(minutes_after(&time, minutes), Timestamp::new(later.as_second(), 0));
        }
    }
}
