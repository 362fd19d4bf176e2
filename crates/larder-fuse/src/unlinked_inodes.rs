//! Keeps the attributes of deleted nodes that the kernel still references, such as a removed folder
//! that is the working directory of a process, or a file open with O_PATH. POSIX requires that
//! fstat(2) still works, with a link count of 0.

use crate::stat::system_time;
use fuser::FileAttr;
use larder_core::Timestamp;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};

/// Maximum number of retained nodes. Beyond this, the lowest inode number is dropped. The kernel
/// forgets most unlinked inodes within a millisecond.
const MAX_INODES: usize = 65_536;

#[derive(Default)]
pub(crate) struct UnlinkedInodes {
    stats: Mutex<BTreeMap<u64, FileAttr>>,
    /// The number of entries in `stats`. While it is 0, [`UnlinkedInodes::forget`], which is called
    /// for each removed file, can return without taking the lock.
    len: AtomicUsize,
}

impl UnlinkedInodes {
    /// Adds a node that has just lost its last name.
    pub(crate) fn add(&self, stat: FileAttr, now: Timestamp) {
        let mut stats = self.stats.lock();
        stats.insert(
            stat.ino.0,
            FileAttr {
                nlink: 0,
                ctime: system_time(now),
                ..stat
            },
        );
        if stats.len() > MAX_INODES {
            stats.pop_first();
        }
        self.len.store(stats.len(), Ordering::Release);
    }

    /// Returns the attributes of a node without a name.
    pub(crate) fn stat(&self, ino: u64) -> Option<FileAttr> {
        self.stats.lock().get(&ino).copied()
    }

    /// Removes a node whose inode the kernel has dropped.
    pub(crate) fn forget(&self, ino: u64) {
        if self.len.load(Ordering::Acquire) == 0 {
            return;
        }
        let mut stats = self.stats.lock();
        stats.remove(&ino);
        self.len.store(stats.len(), Ordering::Release);
    }
}
