//! Time limits that also work on a busy machine.
//!
//! On an idle machine, a documented limit applies exactly, unless the processor is slow. If other work
//! competes for the processors or the disk, the limit is multiplied. The faults that these limits detect,
//! such as waiting for a whole transfer or for a server that does not answer, take far longer than that. In
//! CI, the limit is always multiplied: the machine may pause for seconds, which nothing on it shows
//! afterwards.

use std::time::{Duration, Instant};

/// Factor for limits on a busy machine.
const BUSY_FACTOR: u32 = 20;
/// Number of attempts of which the fastest counts.
const ATTEMPTS: usize = 4;
/// Maximum number of attempts at something that has to be quick.
const QUICK_ATTEMPTS: usize = 10;
/// CPU time that a thread uses to measure the load.
const SLICE: Duration = Duration::from_millis(30);
/// If it needs this many times its CPU time, it shares its processor.
const SHARED: f64 = 1.25;
/// Steps of a computation that takes about five cycles for each of them.
const STEPS: u32 = 16_000_000;
/// CPU time for these steps on a processor with 2.7 GHz.
const STEPS_TAKE: Duration = Duration::from_millis(30);
/// Share of the last ten seconds in which a task waited for a processor or a disk, above which that counts as
/// busy. Source: Documentation/accounting/psi.rst.
const WAITS_PERCENT: f64 = 15.0;

/// Panics unless `took` is below `limit`, or below a multiple of it on a busy machine.
#[track_caller]
pub fn assert_within(took: Duration, limit: Duration, what: &str) {
    if took < limit {
        return;
    }
    let slow_limit = limit.mul_f64(slowness());
    assert!(took < slow_limit || is_busy(), "{what}: {took:?}, but at most {slow_limit:?} are allowed");
    println!("{what}: {took:?} on a slow or busy machine");
    // The factors are not multiplied: after such a time, a client would give up before the limit.
    assert!(took < slow_limit.max(limit * BUSY_FACTOR), "{what}: {took:?}, even on a busy machine");
}

/// Returns how many times as long as usual this processor needs for a computation, and at least 1.
pub fn slowness() -> f64 {
    let before = thread_time();
    let mut number = std::hint::black_box(1_u64);
    // Not a `for` loop, whose iterator may come from a crate that is not optimized.
    let mut steps = 0;
    while steps < STEPS {
        steps += 1;
        number = (number ^ (number >> 31)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    }
    std::hint::black_box(number);
    let took = thread_time() - before;
    (took.as_secs_f64() / STEPS_TAKE.as_secs_f64()).max(1.0)
}

/// Does the same as [`assert_within`] for the fastest of some attempts: other programs may delay any of them
/// for a moment. `attempt` returns how long it took.
#[track_caller]
pub fn assert_fastest_within(limit: Duration, what: &str, mut attempt: impl FnMut() -> Duration) {
    let mut fastest = Duration::MAX;
    for _ in 0..ATTEMPTS {
        fastest = fastest.min(attempt());
        if fastest < limit {
            return;
        }
    }
    assert_within(fastest, limit, what);
}

/// Returns what `attempt` returns once it succeeds. The program under test gives the attempt only the time
/// `given`, for example between a signal and its end. So a failure counts only if the attempt took less. If
/// it took longer, the machine was busy or paused, and there is another attempt.
#[track_caller]
pub fn in_time<T>(given: Duration, mut attempt: impl FnMut() -> Result<T, String>) -> T {
    let mut why = String::new();
    for _ in 0..QUICK_ATTEMPTS {
        let started = Instant::now();
        match attempt() {
            Ok(done) => return done,
            Err(error) => why = error,
        }
        let took = started.elapsed();
        assert!(took >= given, "{why}");
        println!("{took:?}, but only {given:?} are given: {why}");
    }
    panic!("no attempt took less than {given:?}: {why}");
}

/// Returns true if other work competes for the processors or the disk, or did so a moment ago: what was
/// measured is over when this is called. In CI, that is always possible.
pub fn is_busy() -> bool {
    crate::settings::is_ci() || shares_its_processor() || ["cpu", "io"].into_iter().any(has_waits)
}

/// Computes on one thread for each processor, and compares elapsed time with CPU time.
fn shares_its_processor() -> bool {
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    let shares: Vec<f64> = std::thread::scope(|scope| {
        let computing: Vec<_> = (0..threads).map(|_| scope.spawn(share)).collect();
        computing.into_iter().map(|thread| thread.join().expect("the thread did not panic")).collect()
    });
    shares.into_iter().any(|share| share > SHARED)
}

fn share() -> f64 {
    let started = Instant::now();
    let computed = thread_time();
    while thread_time() - computed < SLICE {
        std::hint::spin_loop();
    }
    started.elapsed().as_secs_f64() / (thread_time() - computed).as_secs_f64()
}

/// Returns the CPU time of this thread. Source: clock_gettime(2), CLOCK_THREAD_CPUTIME_ID.
fn thread_time() -> Duration {
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: the call writes to the one timespec that it is given.
    unsafe { libc::clock_gettime(libc::CLOCK_THREAD_CPUTIME_ID, &mut time) };
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}

/// Returns true if tasks have waited for this resource recently.
fn has_waits(resource: &str) -> bool {
    let pressure = std::fs::read_to_string(format!("/proc/pressure/{resource}")).unwrap_or_default();
    let percent = pressure.split("avg10=").nth(1).and_then(|rest| rest.split(' ').next()?.parse().ok());
    percent.is_some_and(|percent: f64| percent > WAITS_PERCENT)
}
