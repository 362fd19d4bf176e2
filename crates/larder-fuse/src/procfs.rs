//! Looks up information in /proc about the processes that make requests. Source:
//! proc_pid_status(5), proc_pid_comm(5), proc_pid_exe(5), proc_pid_cmdline(5).

use larder_drive::fetch::{ProcessLookup, ReadingProcess};
use parking_lot::Mutex;
use rustix::io::Errno;
use rustix::process::{Pid, test_kill_process};
use std::collections::VecDeque;
use std::path::PathBuf;
use std::time::{Duration, Instant};

/// Maximum number of cached thread lookups.
const MAX_CACHED_THREADS: usize = 64;
/// How long a lookup is cached. Thread ids are not reused this quickly, and an exec is detected by
/// the change of name.
const CACHE_TTL: Duration = Duration::from_secs(1);
/// How many generations to look back. A thumbnailer may run its decoder through a shell and bwrap.
const MAX_ANCESTORS: usize = 3;

/// The processes of this machine.
pub(crate) static PROCFS: Procfs = Procfs {
    cached: Mutex::new(VecDeque::new()),
    look_up: process,
};
/// Like [`PROCFS`], and recognizes thumbnailers. That may wait for the memory map of a process, so
/// a read, which may come from a page fault that holds the map, must not use it.
pub(crate) static OPENERS: Procfs = Procfs {
    cached: Mutex::new(VecDeque::new()),
    look_up: opener,
};

/// Looks up processes in /proc. A lookup takes about 40 µs, so recent results are cached.
pub(crate) struct Procfs {
    cached: Mutex<VecDeque<CachedThread>>,
    look_up: fn(u32) -> Option<ReadingProcess>,
}

/// A thread that was looked up, and its process.
struct CachedThread {
    thread: u32,
    name: String,
    process: ReadingProcess,
    cached_at: Instant,
}

impl ProcessLookup for Procfs {
    /// Returns the process of a thread. A FUSE request carries the id of the thread.
    fn process(&self, thread: u32) -> Option<ReadingProcess> {
        let name = process_name(thread)?;
        let is_match = |cached: &&CachedThread| cached.thread == thread && cached.name == name;
        let now = Instant::now();
        let mut cached = self.cached.lock();
        cached.retain(|cached| now.duration_since(cached.cached_at) < CACHE_TTL);
        if let Some(found) = cached.iter().find(is_match) {
            return Some(found.process.clone());
        }
        drop(cached);

        let found = (self.look_up)(thread)?;
        let mut cached = self.cached.lock();
        if cached.len() >= MAX_CACHED_THREADS {
            cached.pop_front();
        }
        cached.push_back(CachedThread {
            thread,
            name,
            process: found.clone(),
            cached_at: now,
        });
        Some(found)
    }

    fn has_exited(&self, process: u32) -> bool {
        let Some(pid) = i32::try_from(process).ok().and_then(Pid::from_raw) else {
            return false;
        };
        // /proc may hide other users' processes, but ESRCH is conclusive.
        test_kill_process(pid) == Err(Errno::SRCH)
            || std::fs::read_to_string(proc_dir(process).join("status"))
                .is_ok_and(|status| is_dying(&status))
    }
}

/// Returns true if `thread` is running, and is known not to be in the process of the thread
/// `caller`. Source: proc_pid_task(5).
pub(crate) fn is_in_other_process(thread: u32, caller: u32) -> bool {
    if thread == caller {
        return false;
    }

    // In this order, a thread of the same process that exits between the checks is not misjudged.
    let is_sibling = proc_dir(caller).join(format!("task/{thread}")).exists();
    !is_sibling && proc_dir(thread).exists()
}

fn proc_dir(id: u32) -> PathBuf {
    PathBuf::from(format!("/proc/{id}"))
}

fn process_name(id: u32) -> Option<String> {
    let name = std::fs::read_to_string(proc_dir(id).join("comm")).ok()?;
    Some(name.trim_end_matches('\n').to_owned())
}

fn process(thread: u32) -> Option<ReadingProcess> {
    let status = std::fs::read_to_string(proc_dir(thread).join("status")).ok()?;
    let pid = field(&status, "Tgid:")
        .and_then(|id| id.parse().ok())
        .unwrap_or(thread);
    // The `exe` link is not readable for processes of other users.
    let file = std::fs::read_link(proc_dir(pid).join("exe")).ok();
    let executable = file.and_then(|file| Some(file.file_name()?.to_string_lossy().into_owned()));
    Some(ReadingProcess {
        pid,
        name: process_name(pid)?,
        executable,
        is_thumbnailer: false,
    })
}

fn opener(thread: u32) -> Option<ReadingProcess> {
    let mut process = process(thread)?;
    // PCManFM decodes photos in a thread of its own process.
    let is_thumbnail_thread = process.name == "pcmanfm" && process_name(thread)? == "loader";
    process.is_thumbnailer = is_thumbnail_thread || lineage(process.pid).any(is_thumbnailer);
    Some(process)
}

/// Returns a process or thread, followed by its nearest ancestors.
fn lineage(id: u32) -> impl Iterator<Item = u32> {
    let parent = |id: &u32| {
        let status = std::fs::read_to_string(proc_dir(*id).join("status")).ok()?;
        field(&status, "PPid:")?
            .parse()
            .ok()
            .filter(|parent| *parent > 1)
    };
    std::iter::successors(Some(id), parent).take(1 + MAX_ANCESTORS)
}

/// Returns true if `thread` or one of its nearest ancestors has this name.
pub(crate) fn has_ancestor(thread: u32, name: &str) -> bool {
    lineage(thread).any(|id| process_name(id).as_deref() == Some(name))
}

/// Returns true if the process of `thread` has an inotify watch on an inode with this number.
/// Source: proc_pid_fdinfo(5).
pub(crate) fn is_watching(thread: u32, ino: u64) -> bool {
    let watch = format!(" ino:{ino:x} ");
    let descriptors = proc_dir(thread).join("fdinfo").read_dir();
    descriptors
        .into_iter()
        .flatten()
        .flatten()
        .any(|descriptor| {
            std::fs::read_to_string(descriptor.path()).is_ok_and(|info| info.contains(&watch))
        })
}

fn is_thumbnailer(pid: u32) -> bool {
    let Some(name) = process_name(pid) else {
        return false;
    };
    if name == "tumblerd" || name == "thumbnail.so" {
        return true;
    }

    let program = std::fs::read_link(proc_dir(pid).join("exe")).unwrap_or_default();
    if is_thumbnailer_path(&program.to_string_lossy()) {
        return true;
    }

    // The first argument is the plugin of KDE's worker, or the script of an interpreter. A script's
    // process has the first 15 bytes of its name.
    let is_kde_worker = name == "kioslave5" || name == "kioworker";
    if !is_kde_worker && !name.contains("-th") {
        return false;
    }
    let line = std::fs::read(proc_dir(pid).join("cmdline")).unwrap_or_default();
    let line = String::from_utf8_lossy(&line);
    let argument = line.split('\0').nth(1).unwrap_or_default();
    (is_kde_worker || argument.contains(&name)) && is_thumbnailer_path(argument)
}

/// Returns true for a thumbnailer's program or script, and for KDE's thumbnail plugin.
fn is_thumbnailer_path(path: &str) -> bool {
    let name = path.rsplit('/').next().unwrap_or(path);
    name.contains("thumbnailer") || name == "thumbnail.so" || name == "gnome-thumbnail-font"
}

/// Returns true if thread `tid` has the supplementary group `group`. False if the thread is not
/// visible here.
pub(crate) fn has_group(tid: u32, group: u32) -> bool {
    let status = std::fs::read_to_string(proc_dir(tid).join("status")).unwrap_or_default();
    let groups = field(&status, "Groups:").unwrap_or_default();
    groups
        .split_ascii_whitespace()
        .any(|listed| listed.parse() == Ok(group))
}

/// Returns the file system uid and gid of thread `tid`, or `None` if the thread is not visible.
pub(crate) fn fs_ids(tid: u32) -> Option<(u32, u32)> {
    let status = std::fs::read_to_string(proc_dir(tid).join("status")).ok()?;
    // The file system id is the fourth value, after the real, effective and saved ids.
    let id = |name| {
        field(&status, name)?
            .split_ascii_whitespace()
            .nth(3)?
            .parse()
            .ok()
    };
    Some((id("Uid:")?, id("Gid:")?))
}

/// Returns true if the process was stopped by a signal. Being stopped by a debugger does not count.
pub fn is_stopped(pid: u32) -> bool {
    process_state(pid) == Some('T')
}

/// Returns true if the process has exited, apart from any threads stuck in the kernel.
pub(crate) fn is_dead(pid: u32) -> bool {
    matches!(process_state(pid), Some('Z' | 'X'))
}

fn process_state(pid: u32) -> Option<char> {
    let status = std::fs::read(proc_dir(pid).join("status")).ok()?;
    field(&String::from_utf8_lossy(&status), "State:")?
        .chars()
        .next()
}

/// Returns a field of the status of a process.
fn field<'a>(status: &'a str, name: &str) -> Option<&'a str> {
    status
        .lines()
        .find_map(|line| line.strip_prefix(name))
        .map(str::trim)
}

/// Returns true if a process is dying, or has a pending signal that asks it to exit. A program that
/// handles Ctrl-C, such as rsync, cannot do so until its request gets a reply.
pub(crate) fn is_told_to_exit(pid: u32) -> bool {
    const EXIT_MASK: u64 = 1 << (libc::SIGHUP - 1)
        | 1 << (libc::SIGINT - 1)
        | 1 << (libc::SIGQUIT - 1)
        | 1 << (libc::SIGTERM - 1);
    let status = std::fs::read_to_string(proc_dir(pid).join("status")).unwrap_or_default();
    let pending = signals(&status, "SigPnd:") | signals(&status, "ShdPnd:");
    pending & !signals(&status, "SigBlk:") & EXIT_MASK != 0 || PROCFS.has_exited(pid)
}

/// Returns a mask of signals from the status of a process, with signal 1 at bit 0.
fn signals(status: &str, name: &str) -> u64 {
    let mask = field(status, name).and_then(|mask| u64::from_str_radix(mask, 16).ok());
    mask.unwrap_or(0)
}

/// Returns true if the process has been killed, or has exited with all its threads. A killed
/// process that is waiting on a mount lingers until its request gets a reply.
fn is_dying(status: &str) -> bool {
    const SIGKILL_MASK: u64 = 1 << (libc::SIGKILL - 1);
    let is_killed = |name| signals(status, name) & SIGKILL_MASK != 0;
    let is_zombie = field(status, "State:").is_some_and(|state| state.starts_with('Z'));
    is_killed("SigPnd:")
        || is_killed("ShdPnd:")
        || (is_zombie && field(status, "Threads:") == Some("1"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::Command;

    #[test]
    fn thread_is_reported_as_its_process() {
        let builder = std::thread::Builder::new().name("something else".into());
        let tid = || {
            rustix::thread::gettid()
                .as_raw_nonzero()
                .get()
                .cast_unsigned()
        };
        let look_up = move || [PROCFS.process(tid()), PROCFS.process(tid())];
        let found = builder
            .spawn(look_up)
            .expect("the thread starts")
            .join()
            .expect("no panic");
        for found in found {
            let found = found.expect("the thread is alive");
            assert_eq!(found.pid, std::process::id());
            assert_ne!(found.name, "something else");
        }
        assert!(PROCFS.process(u32::MAX).is_none());
    }

    #[test]
    fn killed_processes_count_as_exited() {
        assert!(!PROCFS.has_exited(std::process::id()) && !PROCFS.has_exited(1));
        let mut child = Command::new("sleep")
            .arg("600")
            .spawn()
            .expect("the process starts");
        assert!(!PROCFS.has_exited(child.id()) && !is_stopped(child.id()) && !is_dead(child.id()));
        child.kill().expect("the process is killed");
        let started = Instant::now();
        while !PROCFS.has_exited(child.id()) {
            assert!(
                started.elapsed() < Duration::from_secs(30),
                "the exit is never reported"
            );
            std::thread::yield_now();
        }
        child.wait().expect("it has exited");
        assert!(PROCFS.has_exited(child.id()));
    }

    #[test]
    fn pending_signals_and_threads_are_considered() {
        let status = |state: &str, threads: u32, signals: &str| {
            format!(
                "Name:\tcat\nState:\t{state}\nThreads:\t{threads}\nSigPnd:\t0\nShdPnd:\t{signals}\n"
            )
        };
        assert!(is_dying(&status("D (disk sleep)", 1, "0000000000000100")));
        assert!(
            !is_dying(&status("D (disk sleep)", 1, "0000000000004002")),
            "SIGTERM may be ignored"
        );
        assert!(is_dying(&status("Z (zombie)", 1, "0")));
        assert!(
            !is_dying(&status("Z (zombie)", 3, "0")),
            "its other threads are still running"
        );
    }

    #[test]
    fn supplementary_groups_are_found() {
        let own_groups = rustix::process::getgroups().expect("the process has groups");
        assert!(
            own_groups
                .iter()
                .all(|group| has_group(std::process::id(), group.as_raw()))
        );
        assert!(!has_group(std::process::id(), u32::MAX - 1) && !has_group(u32::MAX, 0));
    }
}
