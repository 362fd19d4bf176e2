//! Time limits for tests that also hold up on a busy machine.
//!
//! On an idle machine, a documented limit applies exactly, unless the CPU is slow. If other work
//! competes for the CPUs or the disk, the limit is multiplied. The bugs that these limits catch,
//! such as waiting for a whole transfer or for an unresponsive server, take far longer than that.
//! In CI the limit is always multiplied, because the machine may be paused for seconds without
//! leaving any trace.

use std::time::{Duration, Instant};

/// The factor by which limits are multiplied on a busy machine.
const BUSY_FACTOR: u32 = 20;
/// The number of attempts from which the fastest is taken.
const ATTEMPTS: usize = 4;
/// The maximum number of attempts in [`retry_if_too_slow`].
const MAX_TIMED_ATTEMPTS: usize = 10;
/// CPU time that a thread uses to measure the load.
const PROBE_CPU_TIME: Duration = Duration::from_millis(30);
/// The ratio of elapsed time to CPU time above which a thread is considered to be sharing its CPU.
const CONTENTION_THRESHOLD: f64 = 1.25;
/// The number of steps in the calibration loop. Each takes about five cycles.
const CALIBRATION_STEPS: u32 = 16_000_000;
/// The CPU time that the calibration loop takes on a 2.7 GHz processor.
const REFERENCE_CPU_TIME: Duration = Duration::from_millis(30);
/// The machine counts as busy if tasks were stalled on CPU or I/O for more than this percentage of
/// the last ten seconds. Source: Documentation/accounting/psi.rst.
const PRESSURE_THRESHOLD_PERCENT: f64 = 15.0;

/// Panics unless `elapsed` is below `limit`, or below a multiple of it on a busy machine.
#[track_caller]
pub fn assert_within(elapsed: Duration, limit: Duration, description: &str) {
    if elapsed < limit {
        return;
    }
    let slow_limit = limit.mul_f64(slowness());
    assert!(
        elapsed < slow_limit || is_busy(),
        "{description}: took {elapsed:?}, but the limit is {slow_limit:?}"
    );
    println!("{description}: {elapsed:?} on a slow or busy machine");
    // Take the larger of the two factors (slow CPU and busy machine) rather than their product,
    // because a client would give up before such a long limit.
    assert!(
        elapsed < slow_limit.max(limit * BUSY_FACTOR),
        "{description}: took {elapsed:?}, which is too long even for a busy machine"
    );
}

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

/// Like [`assert_within`], but checks the fastest of several attempts, because other processes may
/// briefly delay any single one. `attempt` returns how long it took.
#[track_caller]
pub fn assert_fastest_within(
    limit: Duration,
    description: &str,
    mut attempt: impl FnMut() -> Duration,
) {
    let mut fastest = Duration::MAX;
    for _ in 0..ATTEMPTS {
        fastest = fastest.min(attempt());
        if fastest < limit {
            return;
        }
    }
    assert_within(fastest, limit, description);
}

/// Returns the result of `attempt` once it succeeds. Use this when the program under test allows
/// only the time `allowed` for the attempt, for example between receiving a signal and exiting. A
/// failure panics only if the attempt finished within that time. If it took longer, the machine was
/// busy or paused, and the attempt is retried.
#[track_caller]
pub fn retry_if_too_slow<T>(
    allowed: Duration,
    mut attempt: impl FnMut() -> Result<T, String>,
) -> T {
    let mut last_error = String::new();
    for _ in 0..MAX_TIMED_ATTEMPTS {
        let started = Instant::now();
        match attempt() {
            Ok(result) => return result,
            Err(error) => last_error = error,
        }
        let elapsed = started.elapsed();
        assert!(elapsed >= allowed, "{last_error}");
        println!("took {elapsed:?}, but only {allowed:?} is allowed: {last_error}");
    }
    panic!("no attempt took less than {allowed:?}: {last_error}");
}

/// Returns true if other work is competing for the CPUs or the disk, or was a moment ago. The
/// recent past matters because the measured operation has already finished. Always true in CI.
pub fn is_busy() -> bool {
    crate::settings::is_ci()
        || is_cpu_contended()
        || ["cpu", "io"].into_iter().any(is_under_pressure)
}

/// Spins on one thread per processor, and compares elapsed time with CPU time.
fn is_cpu_contended() -> bool {
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    let ratios: Vec<f64> = std::thread::scope(|scope| {
        let handles: Vec<_> = (0..threads)
            .map(|_| scope.spawn(elapsed_to_cpu_ratio))
            .collect();
        handles
            .into_iter()
            .map(|thread| thread.join().expect("the thread did not panic"))
            .collect()
    });
    ratios.into_iter().any(|ratio| ratio > CONTENTION_THRESHOLD)
}

fn elapsed_to_cpu_ratio() -> f64 {
    let started = Instant::now();
    let cpu_start = thread_cpu_time();
    while thread_cpu_time() - cpu_start < PROBE_CPU_TIME {
        std::hint::spin_loop();
    }
    started.elapsed().as_secs_f64() / (thread_cpu_time() - cpu_start).as_secs_f64()
}

/// Returns the CPU time of this thread. Source: clock_gettime(2), CLOCK_THREAD_CPUTIME_ID.
fn thread_cpu_time() -> Duration {
    let mut time = libc::timespec {
        tv_sec: 0,
        tv_nsec: 0,
    };
    // SAFETY: the call writes to the one timespec that it is given.
    unsafe { libc::clock_gettime(libc::CLOCK_THREAD_CPUTIME_ID, &mut time) };
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}

/// Returns true if tasks have recently been stalled on this resource.
fn is_under_pressure(resource: &str) -> bool {
    let pressure =
        std::fs::read_to_string(format!("/proc/pressure/{resource}")).unwrap_or_default();
    let percent = pressure
        .split("avg10=")
        .nth(1)
        .and_then(|rest| rest.split(' ').next()?.parse().ok());
    percent.is_some_and(|percent: f64| percent > PRESSURE_THRESHOLD_PERCENT)
}
