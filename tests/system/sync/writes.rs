//! Tracks writes to a disk, and which of them a power failure could undo.

use std::collections::BTreeSet;

/// The inode number of the disk's root folder.
pub const ROOT_INODE: u64 = 1;

/// The writes to a disk. Items are identified by inode number.
#[derive(Debug, Default)]
pub struct Writes {
    /// Files and folders that are not durable yet.
    pub pending: BTreeSet<u64>,
    /// The number of items that were renamed into the root folder.
    pub renamed: usize,
    /// The items that were renamed into the root folder before they were durable.
    pub renamed_before_fsync: Vec<u64>,
}

impl Writes {
    /// Records that the content of a file has changed.
    pub fn record_write(&mut self, file: u64) {
        self.pending.insert(file);
    }

    /// Records that `item` was renamed into `folder`.
    pub fn record_rename(&mut self, item: u64, folder: u64) {
        if folder == ROOT_INODE {
            self.renamed += 1;
            self.renamed_before_fsync.extend(self.pending.get(&item));
        }
        self.pending.insert(folder);
    }

    /// Records that a file or a folder was made durable.
    pub fn record_fsync(&mut self, item: u64) {
        self.pending.remove(&item);
    }
}
