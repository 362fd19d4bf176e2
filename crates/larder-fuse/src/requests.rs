//! Counts the requests of the kernel: how many of each operation, how long they took, and how many failed.

use crate::COMMAND;
use larder_core::DurationHistogram;
use std::ffi::OsStr;
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Defines [`Op`], and the name of each operation in the log and in metrics.
macro_rules! operations {
    ($($op:ident $name:literal,)*) => {
        /// An operation of the kernel. `forget`, which has no answer, and `ioctl`, which is always refused,
        /// are not among them. Source: include/uapi/linux/fuse.h, fuse_opcode.
        ///
        /// `HeldBy` is a `getxattr` that may have to wait for a server, also for the answer to a command.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(crate) enum Op {
            $($op,)*
        }

        /// The names of the operations, in the order of [`Op`].
        const NAMES: &[&str] = &[$($name,)*];
    };
}

operations! {
    Lookup "lookup",
    Getattr "getattr",
    Statx "statx",
    Setattr "setattr",
    Readlink "readlink",
    Mknod "mknod",
    Mkdir "mkdir",
    Symlink "symlink",
    Link "link",
    Unlink "unlink",
    Rmdir "rmdir",
    Rename "rename",
    Open "open",
    Create "create",
    Read "read",
    Write "write",
    Flush "flush",
    Release "release",
    Fsync "fsync",
    Opendir "opendir",
    Readdir "readdir",
    Readdirplus "readdirplus",
    Releasedir "releasedir",
    Fsyncdir "fsyncdir",
    Statfs "statfs",
    Setxattr "setxattr",
    Getxattr "getxattr",
    HeldBy "getxattr_held_by",
    Listxattr "listxattr",
    Removexattr "removexattr",
    Fallocate "fallocate",
    Lseek "lseek",
    CopyFileRange "copy_file_range",
}

impl Op {
    /// Returns the operation that reads the extended attribute `name`.
    pub(crate) fn of_xattr(name: &OsStr) -> Self {
        if name == "user.larder.held_by" || name == COMMAND { Op::HeldBy } else { Op::Getxattr }
    }

    /// Returns the name in the log and in metrics.
    pub(crate) fn name(self) -> &'static str {
        NAMES[self as usize]
    }
}

/// Counters of the requests of any number of mounts.
pub struct Requests {
    in_flight: AtomicU64,
    operations: [OperationCounts; NAMES.len()],
    /// The second in which a time-out was logged last.
    logged_s: AtomicU64,
}

/// Counters of one operation.
#[derive(Default)]
pub struct OperationCounts {
    /// Times from the arrival of a request until its answer is known, including the wait for a thread.
    pub durations: DurationHistogram,
    /// Requests that were refused for a reason that programs expect, such as ENOENT.
    pub refused: AtomicU64,
    /// Requests that failed through a fault, such as EIO.
    pub failed: AtomicU64,
}

impl Default for Requests {
    fn default() -> Self {
        let operations = std::array::from_fn(|_| OperationCounts::default());
        Self { in_flight: AtomicU64::new(0), operations, logged_s: AtomicU64::new(u64::MAX) }
    }
}

/// Shows no counters: they would hide the other options of a mount.
impl fmt::Debug for Requests {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Requests").finish_non_exhaustive()
    }
}

impl Requests {
    /// Returns how many requests wait for an answer.
    pub fn in_flight(&self) -> u64 {
        self.in_flight.load(Ordering::Relaxed)
    }

    /// Returns the name and the counters of each operation.
    pub fn operations(&self) -> impl Iterator<Item = (&'static str, &OperationCounts)> {
        NAMES.iter().copied().zip(&self.operations)
    }

    /// Returns true for the first time-out in a second. Without its server, a device refuses thousands of
    /// reads in that time.
    pub(crate) fn logs_timeout(&self, now: Duration) -> bool {
        self.logged_s.swap(now.as_secs(), Ordering::Relaxed) != now.as_secs()
    }

    pub(crate) fn counts_for(&self, op: Op) -> &OperationCounts {
        &self.operations[op as usize]
    }

    pub(crate) fn begin(&self) {
        self.in_flight.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn end(&self) {
        self.in_flight.fetch_sub(1, Ordering::Relaxed);
    }
}
