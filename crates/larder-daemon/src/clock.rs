//! Monotonic time as a [`Tick`], the time type of `larder-policy`.

use larder_policy::Tick;
use std::sync::LazyLock;
use std::time::Instant;

static START: LazyLock<Instant> = LazyLock::new(Instant::now);

/// Returns the nanoseconds since the first call in this process.
pub fn tick() -> Tick {
    Tick(u64::try_from(START.elapsed().as_nanos()).unwrap_or(u64::MAX))
}
