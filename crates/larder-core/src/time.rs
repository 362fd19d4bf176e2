//! File timestamps, and common durations in nanoseconds.

use serde::{Deserialize, Serialize};

/// A second in nanoseconds.
pub const SECOND_NS: i64 = 1_000_000_000;
/// A minute in nanoseconds.
pub const MINUTE_NS: i64 = 60 * SECOND_NS;
/// An hour in nanoseconds.
pub const HOUR_NS: i64 = 60 * MINUTE_NS;
/// A day in nanoseconds.
pub const DAY_NS: i64 = 24 * HOUR_NS;

/// A point in time in nanoseconds since 1970-01-01T00:00:00Z. An `i64` covers the years 1677
/// to 2262.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct Timestamp(pub i64);

impl Timestamp {
    /// Returns the time `secs` seconds and `nanos` nanoseconds after the epoch, clamped to the
    /// range of the type.
    pub fn new(secs: i64, nanos: u32) -> Self {
        let total = i128::from(secs) * i128::from(SECOND_NS) + i128::from(nanos);
        Timestamp(total.clamp(i64::MIN.into(), i64::MAX.into()) as i64)
    }

    /// Returns the whole seconds since the epoch, rounded down.
    pub fn secs(self) -> i64 {
        self.0.div_euclid(SECOND_NS)
    }

    /// Returns the nanoseconds after [`Timestamp::secs`], 0 to 999,999,999.
    pub fn nanos(self) -> u32 {
        self.0.rem_euclid(SECOND_NS) as u32
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_before_1970_keep_their_nanoseconds() {
        let time = Timestamp::new(-5, 250);
        assert_eq!((time.secs(), time.nanos()), (-5, 250));
        assert_eq!(Timestamp::new(i64::MAX, 0), Timestamp(i64::MAX));
    }
}
