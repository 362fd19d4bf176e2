//! Measures CPU time, which unlike elapsed time does not grow on a busy machine.

use std::time::Duration;

/// The number of steps in the calibration loop. Each takes about five cycles.
const CALIBRATION_STEPS: u32 = 16_000_000;
/// The CPU time that the calibration loop takes on a 2.7 GHz processor.
const REFERENCE_CPU_TIME: Duration = Duration::from_millis(30);

/// Returns how many times slower this CPU is than the reference CPU, but at least 1.
pub fn slowness() -> f64 {
    let before = thread_cpu_time();
    let mut number = std::hint::black_box(1_u64);
    // Not a `for` loop, whose iterator may come from a crate that is not optimized.
    let mut steps = 0;
    while steps < CALIBRATION_STEPS {
        steps += 1;
        number = (number ^ (number >> 31)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    }
    std::hint::black_box(number);
    let elapsed = thread_cpu_time() - before;
    (elapsed.as_secs_f64() / REFERENCE_CPU_TIME.as_secs_f64()).max(1.0)
}

/// Returns the CPU time of this thread. Source: clock_gettime(2), CLOCK_THREAD_CPUTIME_ID.
pub fn thread_cpu_time() -> Duration {
    let mut time = libc::timespec {
        tv_sec: 0,
        tv_nsec: 0,
    };
    // SAFETY: the call writes to the one timespec that it is given.
    unsafe { libc::clock_gettime(libc::CLOCK_THREAD_CPUTIME_ID, &mut time) };
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}
