//! The machine's clocks: monotonic time as a [`Tick`], which larder-policy works with, and local
//! time, which bandwidth schedules follow.

use jiff::ZonedDateTime;
use jiff::tz::TimeZone;
use larder_core::Timestamp;
use larder_policy::{Tick, WeekMinute};
use std::sync::LazyLock;
use std::time::{Duration, Instant};

static START: LazyLock<Instant> = LazyLock::new(Instant::now);

/// Returns the nanoseconds since the first call in this process.
pub fn tick() -> Tick {
    Tick(u64::try_from(START.elapsed().as_nanos()).unwrap_or(u64::MAX))
}

/// Returns the instant of a tick, for tokio's timers.
pub fn instant(tick: Tick) -> tokio::time::Instant {
    (*START + Duration::from_nanos(tick.0)).into()
}

/// Formats the day of `at` in the local time zone, such as 2026-11-20.
pub fn format_day(at: Timestamp) -> String {
    let Ok(time) = jiff::Timestamp::from_second(at.secs()) else {
        return format!("@{}", at.secs());
    };
    let local = time.to_zoned_datetime(TimeZone::system());
    local.date().to_string()
}

/// Returns the current minute of the week in the local time zone.
pub fn week_minute() -> WeekMinute {
    let now = now();
    let to_u8 = |number: i8| u8::try_from(number).unwrap_or(0);
    WeekMinute::new(
        to_u8(now.weekday().to_monday_zero_offset()),
        to_u8(now.hour()),
        to_u8(now.minute()),
    )
}

/// Returns how far the local time zone is ahead of UTC at present, in nanoseconds.
pub fn utc_offset_ns() -> i64 {
    i64::from(now().offset().seconds()) * larder_core::SECOND_NS
}

/// Returns the instant at which the local clock will show the current minute plus `minutes`. This
/// accounts for daylight saving changes in between.
pub fn minutes_later(minutes: u16) -> Timestamp {
    minutes_after(&now(), minutes)
}

/// Returns the instant at which a clock in the time zone of `time` will show `time` plus `minutes`,
/// rounded down to a whole minute.
fn minutes_after(time: &ZonedDateTime, minutes: u16) -> Timestamp {
    let local = time
        .datetime()
        .saturating_add(Duration::from_secs(60 * u64::from(minutes)));
    // Fails only at the end of the year 9999.
    let later = local
        .to_zoned_datetime(time.time_zone().clone())
        .unwrap_or_else(|_| time.clone());
    let secs = later.timestamp().as_second();
    Timestamp::new(secs - secs.rem_euclid(60), 0)
}

/// Returns the time until the next full minute, but at least 1 ms.
pub fn until_next_minute() -> Duration {
    let now = now();
    let elapsed = Duration::new(
        u64::try_from(now.second()).unwrap_or(0),
        now.subsec_nanosecond().unsigned_abs(),
    );
    Duration::from_secs(60)
        .saturating_sub(elapsed)
        .max(Duration::from_millis(1))
}

fn now() -> ZonedDateTime {
    let ns = i128::from(larder_drive::Clock::system().now().0);
    let now =
        jiff::Timestamp::from_nanosecond(ns).expect("a timestamp holds 64 bits of nanoseconds");
    now.to_zoned_datetime(TimeZone::system())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn minutes_after_follows_the_local_clock() {
        for (time, minutes, later) in [
            (
                "2026-11-20T17:59:30+01:00[Europe/Berlin]",
                1,
                "2026-11-20T17:00:00Z",
            ),
            (
                "2026-11-20T08:00:59+01:00[Europe/Berlin]",
                600,
                "2026-11-20T17:00:00Z",
            ),
            // Daylight saving time ends in between, so ten hours on the clock take eleven hours.
            (
                "2026-10-24T20:00:00+02:00[Europe/Berlin]",
                600,
                "2026-10-25T05:00:00Z",
            ),
        ] {
            let time: ZonedDateTime = time.parse().expect("the time is valid");
            let later: jiff::Timestamp = later.parse().expect("the time is valid");
            assert_eq!(
                minutes_after(&time, minutes),
                Timestamp::new(later.as_second(), 0)
            );
        }
    }
}
