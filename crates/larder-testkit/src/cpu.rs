//! Measures CPU time, which unlike elapsed time does not grow on a busy machine.

use std::time::Duration;

/// The number of steps in the calibration loop.
const CALIBRATION_STEPS: u64 = 4_000_000;
/// The CPU time that the calibration loop takes on a 2.7 GHz core that runs nothing else.
const REFERENCE_CPU_TIME: Duration = Duration::from_millis(10);
/// The number of times that the loop runs. The slowest run counts.
const CALIBRATION_RUNS: usize = 16;

/// Returns how many times slower this CPU can be than the reference CPU, but at least 1.
///
/// A hardware thread runs at about half of its speed while the other thread of its core is busy,
/// which may be the work of another virtual machine. That time still counts as CPU time.
pub fn slowness() -> f64 {
    let mut slowest = REFERENCE_CPU_TIME;
    for _ in 0..CALIBRATION_RUNS {
        slowest = slowest.max(time_calibration_loop());
    }
    slowest.as_secs_f64() / REFERENCE_CPU_TIME.as_secs_f64()
}

/// Times several chains of operations that can run in parallel. A single chain would leave most of
/// the core to the other hardware thread, and would hide the competition for it.
fn time_calibration_loop() -> Duration {
    let before = thread_cpu_time();
    let [mut a, mut b, mut c, mut d, mut e, mut f] = std::hint::black_box([1_u64, 2, 3, 4, 5, 6]);
    // Not a `for` loop, whose iterator may come from a crate that is not optimized.
    let mut step = 0;
    while step < CALIBRATION_STEPS {
        step += 1;
        a = a.wrapping_add(b ^ (a >> 3));
        b = b.wrapping_add(c ^ (b >> 5));
        c = c.wrapping_add(d ^ (c >> 7));
        d = d.wrapping_add(e ^ (d >> 9));
        e = e.wrapping_add(f ^ (e >> 11));
        f = f.wrapping_add(step ^ (f >> 13));
    }
    std::hint::black_box([a, b, c, d, e, f]);
    thread_cpu_time() - before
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
