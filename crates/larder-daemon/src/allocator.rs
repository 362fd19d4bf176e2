//! Tunes glibc's allocator so that allocating chunk-sized buffers is fast, and so that free memory
//! is returned to the system after a burst of requests.
//!
//! See `docs/decisions/0163-use-the-system-allocator.md`, mallopt(3) and malloc_trim(3).

use rustix::time::{ClockId, clock_gettime};
use std::time::Duration;

/// Allocations of at least this size get their own mapping, which is released on free. Password
/// hashing (19 MiB) is above the threshold. Chunks (up to 1 MiB) are below it, because mapping each
/// chunk would cost 256 page faults.
const MMAP_THRESHOLD_BYTES: i32 = 4 << 20;
/// How much free memory may stay at the top of a heap. With the default of 128 KiB, nearly every
/// freed chunk shrinks the heap, and the page faults for the next chunk take a quarter of a
/// server's CPU time.
const TRIM_THRESHOLD_BYTES: i32 = 4 << 20;
/// Maximum number of arenas. The default of eight per core spreads free memory over too many heaps.
const MAX_ARENAS: i32 = 4;
/// How often free memory is returned to the system.
const TRIM_INTERVAL: Duration = Duration::from_secs(5);
/// A process that has used less CPU time than this since the last trim is idle, and has nothing to
/// return.
const IDLE_CPU_TIME: Duration = Duration::from_millis(5);

/// Configures the allocator, and starts the thread that returns free memory. Must run before other
/// threads start.
pub fn configure() {
    // SAFETY: mallopt takes two integers, and no other thread is allocating yet.
    unsafe {
        libc::mallopt(libc::M_MMAP_THRESHOLD, MMAP_THRESHOLD_BYTES);
        libc::mallopt(libc::M_TRIM_THRESHOLD, TRIM_THRESHOLD_BYTES);
        libc::mallopt(libc::M_ARENA_MAX, MAX_ARENAS);
    }
    // The process still works if the thread cannot be spawned. It just holds on to more memory.
    let _ = std::thread::Builder::new()
        .name("malloc-trim".into())
        .spawn(trim_periodically);
}

#[expect(
    clippy::disallowed_methods,
    reason = "a periodic task that runs until the process exits"
)]
fn trim_periodically() {
    let mut last_trim = cpu_time();
    loop {
        std::thread::sleep(TRIM_INTERVAL);
        if cpu_time().saturating_sub(last_trim) >= IDLE_CPU_TIME {
            // SAFETY: malloc_trim locks each arena while it trims it.
            unsafe { libc::malloc_trim(0) };
            last_trim = cpu_time();
        }
    }
}

fn cpu_time() -> Duration {
    Duration::try_from(clock_gettime(ClockId::ProcessCPUTime)).unwrap_or_default()
}
