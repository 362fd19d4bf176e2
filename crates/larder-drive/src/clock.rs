//! The only source of time for this crate and the crates that depend on it.
//!
//! The wall clock provides user-visible timestamps and may jump. The monotonic clock measures
//! durations.

use larder_core::Timestamp;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

/// Either the system clock or a manual clock controlled by a test.
#[derive(Clone, Debug)]
pub struct Clock(TimeSource);

#[derive(Clone, Debug)]
enum TimeSource {
    System,
    Manual(Arc<Manual>),
}

#[derive(Debug)]
struct Manual {
    boot_id: u64,
    wall_ns: AtomicI64,
    monotonic_ns: AtomicI64,
}

/// Number of manual clocks created so far. Each simulates a separate boot.
static MANUAL_CLOCKS: AtomicU64 = AtomicU64::new(0);

impl Clock {
    /// Returns the system's clock.
    pub fn system() -> Self {
        Clock(TimeSource::System)
    }

    /// Returns a clock that is frozen at `start` until [`Clock::advance`] is called. Its uptime
    /// starts at zero.
    pub fn manual(start: Timestamp) -> Self {
        Clock(TimeSource::Manual(Arc::new(Manual {
            boot_id: MANUAL_CLOCKS.fetch_add(1, Ordering::Relaxed),
            wall_ns: AtomicI64::new(start.0),
            monotonic_ns: AtomicI64::new(0),
        })))
    }

    /// Returns the wall-clock time.
    #[expect(
        clippy::disallowed_methods,
        reason = "all other code reads the time here"
    )]
    pub fn now(&self) -> Timestamp {
        match &self.0 {
            TimeSource::Manual(time) => Timestamp(time.wall_ns.load(Ordering::Acquire)),
            TimeSource::System => {
                let elapsed = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
                let nanos = elapsed.map_or(0, |d| d.as_nanos());
                Timestamp(i64::try_from(nanos).unwrap_or(i64::MAX))
            }
        }
    }

    /// Returns the time since boot, including time spent suspended. Never decreases, even if the
    /// wall clock is changed. See `CLOCK_BOOTTIME` in clock_gettime(2).
    pub fn monotonic(&self) -> Duration {
        match &self.0 {
            TimeSource::Manual(time) => {
                Duration::from_nanos(time.monotonic_ns.load(Ordering::Acquire).max(0) as u64)
            }
            TimeSource::System => {
                let elapsed = rustix::time::clock_gettime(rustix::time::ClockId::Boottime);
                Duration::new(elapsed.tv_sec as u64, elapsed.tv_nsec as u32)
            }
        }
    }

    /// Returns [`Clock::monotonic`] in nanoseconds. Enough for 292 years without a reboot.
    pub fn uptime_ns(&self) -> i64 {
        i64::try_from(self.monotonic().as_nanos()).unwrap_or(i64::MAX)
    }

    /// Returns the id of the current boot, from which [`Clock::monotonic`] counts, or `None` if the
    /// system provides no id. See `boot_id` in random(4).
    pub fn boot_id(&self) -> Option<String> {
        match &self.0 {
            TimeSource::Manual(time) => Some(time.boot_id.to_string()),
            TimeSource::System => std::fs::read_to_string("/proc/sys/kernel/random/boot_id").ok(),
        }
    }

    /// Advances a manual clock by `nanos`. Has no effect on the system clock.
    pub fn advance(&self, nanos: i64) {
        self.jump(nanos);
        if let TimeSource::Manual(time) = &self.0 {
            time.monotonic_ns.fetch_add(nanos, Ordering::AcqRel);
        }
    }

    /// Moves only the wall time of a manual clock by `nanos`. Has no effect on the system clock.
    pub fn jump(&self, nanos: i64) {
        if let TimeSource::Manual(time) = &self.0 {
            time.wall_ns.fetch_add(nanos, Ordering::AcqRel);
        }
    }
}
