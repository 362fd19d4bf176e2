//! Records what programs write to a disk, and what of it a power cut could take back.

use std::collections::BTreeSet;

/// The number of the top folder of a disk.
pub const TOP: u64 = 1;

/// What programs have written to a disk. Items have numbers.
#[derive(Debug, Default)]
pub struct Writes {
    /// Files and folders that are not durable yet.
    pub pending: BTreeSet<u64>,
    /// Items that got a name in the top folder.
    pub named: usize,
    /// Those among them that were not durable then.
    pub early: Vec<u64>,
}

impl Writes {
    /// Notes that the content of a file has changed.
    pub fn note_content(&mut self, file: u64) {
        self.pending.insert(file);
    }

    /// Notes that `item` got a name in `folder`.
    pub fn note_name(&mut self, item: u64, folder: u64) {
        if folder == TOP {
            self.named += 1;
            self.early.extend(self.pending.get(&item));
        }
        self.pending.insert(folder);
    }

    /// Notes that a file or a folder was made durable.
    pub fn note_durable(&mut self, item: u64) {
        self.pending.remove(&item);
    }
}
