//! The clock: the only source of time for this crate and the crates above it.
//!
//! The wall clock gives the times that users see, and may jump. The monotonic clock measures durations.

use larder_core::Timestamp;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

/// Reads the time of the system, or one that a test sets.
#[derive(Clone, Debug)]
pub struct Clock(TimeSource);

#[derive(Clone, Debug)]
enum TimeSource {
    System,
    Manual(Arc<Manual>),
}

#[derive(Debug)]
struct Manual {
    boot: u64,
    wall: AtomicI64,
    monotonic: AtomicI64,
}

/// The number of manual clocks so far. Each counts as another boot.
static MANUAL: AtomicU64 = AtomicU64::new(0);

impl Clock {
    /// Returns the system's clock.
    pub fn system() -> Self {
        Clock(TimeSource::System)
    }

    /// Returns a clock that stands still at `start` until [`Clock::advance`], on a machine that has just
    /// booted.
    pub fn manual(start: Timestamp) -> Self {
        Clock(TimeSource::Manual(Arc::new(Manual {
            boot: MANUAL.fetch_add(1, Ordering::Relaxed),
            wall: AtomicI64::new(start.0),
            monotonic: AtomicI64::new(0),
        })))
    }

    /// Returns the wall-clock time.
    #[expect(clippy::disallowed_methods, reason = "all other code reads the time here")]
    pub fn now(&self) -> Timestamp {
        match &self.0 {
            TimeSource::Manual(time) => Timestamp(time.wall.load(Ordering::Acquire)),
            TimeSource::System => {
                let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
                let nanos = since.map_or(0, |d| d.as_nanos());
                Timestamp(i64::try_from(nanos).unwrap_or(i64::MAX))
            }
        }
    }

    /// Returns the time since the machine booted, including time spent suspended. Never goes back, even if
    /// the wall clock is set. Source: clock_gettime(2), CLOCK_BOOTTIME.
    pub fn monotonic(&self) -> Duration {
        match &self.0 {
            TimeSource::Manual(time) => {
                Duration::from_nanos(time.monotonic.load(Ordering::Acquire).max(0) as u64)
            }
            TimeSource::System => {
                let since = rustix::time::clock_gettime(rustix::time::ClockId::Boottime);
                Duration::new(since.tv_sec as u64, since.tv_nsec as u32)
            }
        }
    }

    /// Returns [`Clock::monotonic`] in nanoseconds. Enough for 292 years without a reboot.
    pub fn uptime_ns(&self) -> i64 {
        i64::try_from(self.monotonic().as_nanos()).unwrap_or(i64::MAX)
    }

    /// Returns an id of the boot from which [`Clock::monotonic`] counts; `None` if the system has none.
    /// Source: random(4), boot_id.
    pub fn boot(&self) -> Option<String> {
        match &self.0 {
            TimeSource::Manual(time) => Some(time.boot.to_string()),
            TimeSource::System => std::fs::read_to_string("/proc/sys/kernel/random/boot_id").ok(),
        }
    }

    /// Advances a manual clock by `nanos`. Does nothing to the system's.
    pub fn advance(&self, nanos: i64) {
        self.jump(nanos);
        if let TimeSource::Manual(time) = &self.0 {
            time.monotonic.fetch_add(nanos, Ordering::AcqRel);
        }
    }

    /// Moves only the wall time of a manual clock by `nanos`. Does nothing to the system's.
    pub fn jump(&self, nanos: i64) {
        if let TimeSource::Manual(time) = &self.0 {
            time.wall.fetch_add(nanos, Ordering::AcqRel);
        }
    }
}
