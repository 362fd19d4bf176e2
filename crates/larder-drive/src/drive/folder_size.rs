//! Measures a folder by walking its tree.

use crate::Drive;
use larder_core::{NodeId, Result, stop};
use larder_store::catalog::entries;

/// The total size of the files under a folder.
#[derive(Default)]
pub struct FolderSize {
    /// The sum of the sizes that were read.
    pub bytes: u64,
    /// The number of entries that were read.
    pub entries: usize,
    /// True if every entry was read.
    pub is_complete: bool,
}

impl FolderSize {
    /// Adds up file sizes, reading at most `max_entries` entries.
    pub fn measure(drive: &Drive, root: NodeId, max_entries: usize) -> Result<Self> {
        let mut size = Self::default();
        let mut folders = vec![root];
        while let Some(folder) = folders.pop() {
            stop::check()?;
            for entry in entries(drive.catalog(), folder) {
                if size.entries == max_entries {
                    return Ok(size);
                }
                size.entries += 1;
                let node = entry?.node;
                size.bytes = size.bytes.saturating_add(node.size_bytes());
                if node.is_folder() {
                    folders.push(node.id);
                }
            }
        }

        Ok(Self {
            is_complete: true,
            ..size
        })
    }
}
