//! Measures how much small operations in a local mount depend on scheduling. Every request wakes
//! the mount and then its caller, which is slow if their cores are idle, and fast if they share a
//! core.

use std::fs;
use std::io;
use std::process::Command;
use std::time::Duration;

use super::{SMALL_BYTES, WORK_TIMEOUT, measure_rate};
use crate::contender::Process;
use crate::machine::{fresh_bytes, sleep};
use crate::mounting::Mounted;
use crate::options::Options;
use crate::table::Table;

/// Files per measurement.
pub const FILES: usize = 5000;
/// Time for a mount to finish its background work, and then the time for which it is watched.
const IDLE_TIME: Duration = Duration::from_secs(3);
const QUIET_ROWS: [&str; 3] = ["quiet_create", "quiet_stat", "quiet_read"];
const BUSY_ROWS: [&str; 3] = ["busy_create", "busy_stat", "busy_read"];

/// Runs one round: on a quiet machine, pinned to one core, and with all cores busy.
pub fn run(options: &Options, table: &mut Table) -> io::Result<()> {
    let mounted = measure(options, QUIET_ROWS, "larder", table)?;
    sleep(IDLE_TIME);
    let before = cpu_ms(mounted.pid())?;
    sleep(IDLE_TIME);
    table.record(
        "idle_cpu",
        "larder",
        (cpu_ms(mounted.pid())? - before) / IDLE_TIME.as_secs_f64(),
    );
    drop(mounted);

    // A separate thread is pinned, so that the rest of the benchmark keeps all cores.
    let pinned = || {
        pin_to_current_core()?;
        measure(options, QUIET_ROWS, "one core", table).map(drop)
    };
    std::thread::scope(|scope| scope.spawn(pinned).join())
        .map_err(|_| io::Error::other("a workload panicked"))??;

    let mut busy_loops = Vec::new();
    for _ in 0..std::thread::available_parallelism()?.get() {
        let mut command = Command::new("sh");
        command.args(["-c", "while :; do :; done"]);
        busy_loops.push(Process::start(command, "/dev/null".as_ref())?);
    }
    measure(options, BUSY_ROWS, "larder", table).map(drop)
}

/// Mounts an empty drive, and creates, stats and reads files in it.
fn measure(
    options: &Options,
    [create, stat, read]: [&'static str; 3],
    contender: &'static str,
    table: &mut Table,
) -> io::Result<Mounted> {
    fs::remove_dir_all(options.scratch.join("larder"))?;
    let mounted = Mounted::start(options, "larder")?.ok_or(io::Error::other("not installed"))?;
    let contents: Vec<_> = (0..options.count(FILES))
        .map(|_| fresh_bytes(SMALL_BYTES as u64))
        .collect();
    let path = |n: usize| mounted.folder.join(format!("file-{n}"));
    let check = |is_intact| {
        if is_intact {
            Ok(())
        } else {
            Err(io::Error::other("a file is damaged"))
        }
    };
    options.prepare_machine()?;
    mounted.arm_watchdog(WORK_TIMEOUT);
    let mut created = 0;
    let rate = measure_rate(contents.len(), |n| {
        created = n + 1;
        fs::write(path(n), &contents[n])
    })?;
    table.record(create, contender, rate);
    let rate = measure_rate(created, |n| {
        check(fs::metadata(path(n))?.len() == SMALL_BYTES as u64)
    })?;
    table.record(stat, contender, rate);
    table.record(
        read,
        contender,
        measure_rate(created, |n| check(fs::read(path(n))? == contents[n]))?,
    );
    Ok(mounted)
}

/// Restricts the calling thread, and the processes that it starts, to the core that it is running
/// on.
fn pin_to_current_core() -> io::Result<()> {
    // SAFETY: all zeros is an empty set, and the set outlives the calls.
    let status = unsafe {
        let mut set: libc::cpu_set_t = std::mem::zeroed();
        libc::CPU_SET(libc::sched_getcpu().max(0) as usize, &mut set);
        libc::sched_setaffinity(0, size_of_val(&set), &raw const set)
    };
    if status == 0 {
        Ok(())
    } else {
        Err(io::Error::last_os_error())
    }
}

/// Returns the CPU time of a process. The 10 ms ticks in `/proc` are too coarse for an idle
/// process.
fn cpu_ms(pid: u32) -> io::Result<f64> {
    let mut clock = 0;
    let mut time = libc::timespec {
        tv_sec: 0,
        tv_nsec: 0,
    };
    // SAFETY: the calls write only to `clock` and `time`.
    let is_read = unsafe {
        libc::clock_getcpuclockid(pid as i32, &raw mut clock) == 0
            && libc::clock_gettime(clock, &raw mut time) == 0
    };
    if !is_read {
        return Err(io::Error::other("the mount's CPU time is not available"));
    }
    Ok(time.tv_sec as f64 * 1e3 + time.tv_nsec as f64 / 1e6)
}
