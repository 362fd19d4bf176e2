//! Limits the memory of a test's own processes with a control group. Source: cgroups(7).

use super::eventually;
use std::fs::{self, File};
use std::io::Write;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::Command;

/// A control group with a memory limit and no swap. Dropping it removes it.
pub struct MemoryGroup(PathBuf);

impl MemoryGroup {
    /// Creates a group. Returns `None` without root or without the memory controller.
    pub fn new(limit_bytes: u64) -> Option<MemoryGroup> {
        let own = fs::read_to_string("/proc/self/cgroup").ok()?;
        let (parent, limit, swap) = match own.lines().find_map(|line| line.split_once(":memory:")) {
            Some((_, own)) => (
                format!("/sys/fs/cgroup/memory{own}"),
                "memory.limit_in_bytes",
                "memory.swappiness",
            ),
            // In version 2, a group that contains processes cannot limit its children.
            None => ("/sys/fs/cgroup".to_owned(), "memory.max", "memory.swap.max"),
        };
        let group = MemoryGroup(
            tempfile::Builder::new()
                .prefix("larder-test-")
                .tempdir_in(parent)
                .ok()?
                .keep(),
        );
        let set = |name: &str, value: u64| {
            File::options()
                .write(true)
                .open(group.0.join(name))?
                .write_all(value.to_string().as_bytes())
        };
        set(limit, limit_bytes).ok()?;
        // This file is missing if the kernel does not support swap.
        let _ = set(swap, 0);
        Some(group)
    }

    /// Makes `command` start in this group.
    pub fn add(&self, command: &mut Command) {
        let mut members = File::create(self.0.join("cgroup.procs")).expect("the group exists");
        // SAFETY: the closure only calls write(2), which is async-signal-safe.
        unsafe { command.pre_exec(move || members.write_all(b"0")) };
    }

    /// Returns the number of processes that the kernel has killed for lack of memory.
    pub fn kills(&self) -> u64 {
        let read = |name| fs::read_to_string(self.0.join(name));
        let events = read("memory.oom_control")
            .or_else(|_| read("memory.events"))
            .expect("the group exists");
        let count = events
            .lines()
            .find_map(|line| line.strip_prefix("oom_kill ")?.parse().ok());
        count.expect("the kernel counts kills")
    }
}

impl Drop for MemoryGroup {
    fn drop(&mut self) {
        // The group is busy until its last process has exited.
        eventually(|| fs::remove_dir(&self.0).is_ok());
    }
}
