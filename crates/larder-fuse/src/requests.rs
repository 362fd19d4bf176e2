//! Per-operation metrics for kernel requests: counts, latencies and failures.

use crate::COMMAND_XATTR;
use larder_core::DurationHistogram;
use std::ffi::OsStr;
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Defines [`Op`], and the name of each operation in the log and in metrics.
macro_rules! operations {
    ($($op:ident $name:literal,)*) => {
        /// A FUSE operation (see `fuse_opcode` in include/uapi/linux/fuse.h). Excludes `forget`,
        /// which has no reply, and `ioctl`, which never reaches the drive.
        ///
        /// `RemoteGetxattr` is a `getxattr` that may have to wait for a server, because it reads
        /// `user.larder.held_by` or `COMMAND_XATTR`.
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
    Access "access",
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
    RemoteGetxattr "getxattr_held_by",
    Listxattr "listxattr",
    Removexattr "removexattr",
    Fallocate "fallocate",
    Lseek "lseek",
    CopyFileRange "copy_file_range",
}

impl Op {
    /// Returns the operation that reads the extended attribute `name`.
    pub(crate) fn for_xattr(name: &OsStr) -> Self {
        if name == "user.larder.held_by" || name == COMMAND_XATTR {
            Op::RemoteGetxattr
        } else {
            Op::Getxattr
        }
    }

    /// Returns true if the operation may come from an open handle rather than from a path, and
    /// changes no name or attribute.
    pub(crate) fn may_use_handle(self) -> bool {
        !self.changes_metadata() && !matches!(self, Op::Lookup | Op::Open | Op::Opendir)
    }

    /// Returns true if the operation changes a name or an attribute.
    pub(crate) fn changes_metadata(self) -> bool {
        use Op::{
            Create, Link, Mkdir, Mknod, Removexattr, Rename, Rmdir, Setattr, Setxattr, Symlink,
            Unlink,
        };
        matches!(
            self,
            Create
                | Link
                | Mkdir
                | Mknod
                | Removexattr
                | Rename
                | Rmdir
                | Setattr
                | Setxattr
                | Symlink
                | Unlink
        )
    }

    /// Returns the name of the operation as it appears in the log and in metrics.
    pub(crate) fn name(self) -> &'static str {
        NAMES[self as usize]
    }
}

/// Request metrics, which any number of mounts can share.
pub struct RequestMetrics {
    in_flight: AtomicU64,
    operations: [OperationCounts; NAMES.len()],
    /// The second in which a timeout was last logged, or `u64::MAX` before the first timeout.
    last_timeout_log_s: AtomicU64,
}

/// Counters of one operation.
#[derive(Default)]
pub struct OperationCounts {
    /// Time from a request's arrival until its result is known, including any wait for a thread.
    pub durations: DurationHistogram,
    /// Requests rejected with an error that applications expect, such as ENOENT.
    pub rejected: AtomicU64,
    /// Requests that failed with an unexpected error, such as EIO.
    pub failed: AtomicU64,
}

impl Default for RequestMetrics {
    fn default() -> Self {
        let operations = std::array::from_fn(|_| OperationCounts::default());
        Self {
            in_flight: AtomicU64::new(0),
            operations,
            last_timeout_log_s: AtomicU64::new(u64::MAX),
        }
    }
}

/// Omits the counters, which would drown out the other mount options.
impl fmt::Debug for RequestMetrics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RequestMetrics").finish_non_exhaustive()
    }
}

impl RequestMetrics {
    /// Returns the number of requests awaiting a reply.
    pub fn in_flight(&self) -> u64 {
        self.in_flight.load(Ordering::Relaxed)
    }

    /// Returns the name and the counters of each operation.
    pub fn operations(&self) -> impl Iterator<Item = (&'static str, &OperationCounts)> {
        NAMES.iter().copied().zip(&self.operations)
    }

    /// Returns true for the first timeout in each second. This rate limits logging, because a
    /// device that has lost its server can fail thousands of reads per second.
    pub(crate) fn should_log_timeout(&self, now: Duration) -> bool {
        let now_s = now.as_secs();
        let previous_s = self.last_timeout_log_s.swap(now_s, Ordering::Relaxed);
        previous_s != now_s
    }

    pub(crate) fn counts_for(&self, op: Op) -> &OperationCounts {
        &self.operations[op as usize]
    }

    pub(crate) fn begin(&self) {
        self.in_flight.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn finish(&self) {
        self.in_flight.fetch_sub(1, Ordering::Relaxed);
    }
}
