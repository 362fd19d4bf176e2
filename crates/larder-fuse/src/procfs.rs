//! Describes the processes that make requests. Source: proc_pid_status(5), proc_pid_comm(5),
//! proc_pid_exe(5).

use larder_drive::fetch::{Program, Threads};
use parking_lot::Mutex;
use rustix::io::Errno;
use rustix::process::{Pid, test_kill_process};
use std::collections::VecDeque;
use std::path::PathBuf;
use std::time::{Duration, Instant};

/// The number of threads whose process is remembered.
const KNOWN_MAX: usize = 64;
/// The time for which a process is remembered. A thread id is not reused so soon, and a program that replaces
/// itself also changes its name.
const KNOWN_FOR: Duration = Duration::from_secs(1);

/// The processes of this machine.
pub(crate) static PROCFS: Procfs = Procfs { known: Mutex::new(VecDeque::new()) };

/// Looks up processes in /proc. One look-up takes about 40 µs, so the latest results are cached.
pub(crate) struct Procfs {
    known: Mutex<VecDeque<KnownThread>>,
}

/// A thread that was looked up, and its process.
struct KnownThread {
    thread: u32,
    name: String,
    program: Program,
    since: Instant,
}

impl Threads for Procfs {
    /// Returns the process of a thread. A FUSE request carries the id of the thread.
    fn program(&self, thread: u32) -> Option<Program> {
        let name = name_of(thread)?;
        let is_it = |known: &&KnownThread| known.thread == thread && known.name == name;
        let now = Instant::now();
        let mut known = self.known.lock();
        known.retain(|known| now.duration_since(known.since) < KNOWN_FOR);
        if let Some(found) = known.iter().find(is_it) {
            return Some(found.program.clone());
        }
        drop(known);
        let program = program(thread)?;
        let mut known = self.known.lock();
        if known.len() >= KNOWN_MAX {
            known.pop_front();
        }
        known.push_back(KnownThread { thread, name, program: program.clone(), since: now });
        Some(program)
    }

    fn has_ended(&self, process: u32) -> bool {
        let Some(pid) = i32::try_from(process).ok().and_then(Pid::from_raw) else { return false };
        // /proc may hide the processes of other users, but this error is certain.
        test_kill_process(pid) == Err(Errno::SRCH)
            || std::fs::read_to_string(proc_dir(process).join("status")).is_ok_and(|status| is_dying(&status))
    }
}

fn proc_dir(id: u32) -> PathBuf {
    PathBuf::from(format!("/proc/{id}"))
}

fn name_of(id: u32) -> Option<String> {
    let name = std::fs::read_to_string(proc_dir(id).join("comm")).ok()?;
    Some(name.trim_end_matches('\n').to_owned())
}

fn program(thread: u32) -> Option<Program> {
    let status = std::fs::read_to_string(proc_dir(thread).join("status")).ok()?;
    let pid = field(&status, "Tgid:").and_then(|id| id.parse().ok()).unwrap_or(thread);
    // Not readable for processes of other users.
    let file = std::fs::read_link(proc_dir(pid).join("exe")).ok();
    let file = file.and_then(|file| Some(file.file_name()?.to_string_lossy().into_owned()));
    Some(Program { pid, name: name_of(pid)?, file })
}

/// Returns true if thread `tid` has the supplementary group `group`. False if the thread is not visible here.
pub(crate) fn has_group(tid: u32, group: u32) -> bool {
    let status = std::fs::read_to_string(proc_dir(tid).join("status")).unwrap_or_default();
    let groups = field(&status, "Groups:").unwrap_or_default();
    groups.split_ascii_whitespace().any(|listed| listed.parse() == Ok(group))
}

/// Returns the user and the group with which thread `tid` uses files; `None` if it is not visible here.
pub(crate) fn ids_of(tid: u32) -> Option<(u32, u32)> {
    let status = std::fs::read_to_string(proc_dir(tid).join("status")).ok()?;
    // The real, effective and saved ids come first.
    let id = |name| field(&status, name)?.split_ascii_whitespace().nth(3)?.parse().ok();
    id("Uid:").zip(id("Gid:"))
}

/// Returns true if a signal has stopped the process. One that a debugger has stopped does not count.
pub fn is_stopped(process: u32) -> bool {
    state_of(process) == Some('T')
}

/// Returns true if the process has ended, except for threads that hang in the kernel.
pub(crate) fn is_dead(process: u32) -> bool {
    matches!(state_of(process), Some('Z' | 'X'))
}

fn state_of(process: u32) -> Option<char> {
    let status = std::fs::read(proc_dir(process).join("status")).ok()?;
    field(&String::from_utf8_lossy(&status), "State:")?.chars().next()
}

/// Returns a field of the status of a process.
fn field<'a>(status: &'a str, name: &str) -> Option<&'a str> {
    status.lines().find_map(|line| line.strip_prefix(name)).map(str::trim)
}

/// Returns true for a process that was killed, or has ended with all of its threads. One that waits for a
/// mount stays until its request is answered.
fn is_dying(status: &str) -> bool {
    let is_killed = |name| {
        let signals = field(status, name).and_then(|signals| u64::from_str_radix(signals, 16).ok());
        signals.is_some_and(|signals| signals >> (libc::SIGKILL - 1) & 1 == 1)
    };
    let is_zombie = field(status, "State:").is_some_and(|state| state.starts_with('Z'));
    is_killed("SigPnd:") || is_killed("ShdPnd:") || (is_zombie && field(status, "Threads:") == Some("1"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::Command;

    #[test]
    fn thread_is_reported_as_its_process() {
        let builder = std::thread::Builder::new().name("something else".into());
        let tid = || rustix::thread::gettid().as_raw_nonzero().get().cast_unsigned();
        let look = move || [PROCFS.program(tid()), PROCFS.program(tid())];
        let found = builder.spawn(look).expect("the thread starts").join().expect("no panic");
        for found in found {
            let found = found.expect("it lives");
            assert_eq!(found.pid, std::process::id());
            assert_ne!(found.name, "something else");
        }
        assert!(PROCFS.program(u32::MAX).is_none());
    }

    #[test]
    fn killed_processes_need_nothing_any_more() {
        assert!(!PROCFS.has_ended(std::process::id()) && !PROCFS.has_ended(1));
        let mut child = Command::new("sleep").arg("600").spawn().expect("the process starts");
        assert!(!PROCFS.has_ended(child.id()) && !is_stopped(child.id()) && !is_dead(child.id()));
        child.kill().expect("the process is killed");
        let begun = Instant::now();
        while !PROCFS.has_ended(child.id()) {
            assert!(begun.elapsed() < Duration::from_secs(30), "it is not reported");
            std::thread::yield_now();
        }
        child.wait().expect("it has ended");
        assert!(PROCFS.has_ended(child.id()));
    }

    #[test]
    fn pending_signals_and_threads_are_considered() {
        let status = |state: &str, threads: u32, signals: &str| {
            format!("Name:\tcat\nState:\t{state}\nThreads:\t{threads}\nSigPnd:\t0\nShdPnd:\t{signals}\n")
        };
        assert!(is_dying(&status("D (disk sleep)", 1, "0000000000000100")));
        assert!(!is_dying(&status("D (disk sleep)", 1, "0000000000004002")), "SIGTERM may be ignored");
        assert!(is_dying(&status("Z (zombie)", 1, "0")));
        assert!(!is_dying(&status("Z (zombie)", 3, "0")), "its other threads go on");
    }

    #[test]
    fn supplementary_groups_are_found() {
        let own = rustix::process::getgroups().expect("the process has groups");
        assert!(own.iter().all(|group| has_group(std::process::id(), group.as_raw())));
        assert!(!has_group(std::process::id(), u32::MAX - 1) && !has_group(u32::MAX, 0));
    }
}
