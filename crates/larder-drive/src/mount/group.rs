//! The mounts of several projects that share one kernel mount, and therefore one space of inode
//! numbers.
//!
//! Every project has the same node ids. As in `id_blocks`, each block of 65,536 ids is assigned the
//! next free block of numbers on first use, so the numbers fit in 32 bits until 65,536 blocks are
//! in use. The assignment is stored, because git and backup programs take a new inode number for a
//! changed file.

use super::id_blocks::{BLOCK_BITS, rebase, store_setting};
use crate::Drive;
use larder_core::{NodeId, ProjectNumber};
use larder_store::catalog::RawTable;
use larder_store::catalog::record_keys::settings::GROUP_INODE_BLOCKS;
use parking_lot::RwLock;
use std::collections::HashMap;
use std::sync::{Arc, Weak};

/// Stands for the folder that lists the projects. Its root gets inode number 1, as FUSE requires.
pub const TOP_FOLDER: ProjectNumber = ProjectNumber(u32::MAX);
/// The size of a stored block: a project number and the high bits of its ids, both big endian.
const STORED_BLOCK_BYTES: usize = 12;

/// The ids of one project that share their high bits.
type Block = (ProjectNumber, u64);

/// The mapping between the nodes of several projects and inode numbers.
pub(super) struct GroupBlocks {
    /// The drive in whose catalog the mapping is stored.
    drive: Weak<Drive>,
    map: RwLock<BlockMap>,
}

#[derive(Default)]
struct BlockMap {
    /// The blocks, in the order of their inode numbers.
    blocks: Vec<Block>,
    /// The reverse of `blocks`.
    numbers: HashMap<Block, u64>,
}

impl BlockMap {
    fn add(&mut self, block: Block) -> u64 {
        let number = self.blocks.len() as u64;
        self.blocks.push(block);
        self.numbers.insert(block, number);
        number
    }

    fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(self.blocks.len() * STORED_BLOCK_BYTES);
        for (project, high_bits) in &self.blocks {
            bytes.extend(project.0.to_be_bytes());
            bytes.extend(high_bits.to_be_bytes());
        }
        bytes
    }
}

impl GroupBlocks {
    /// Reads the blocks that `drive` has stored.
    pub(super) fn load(drive: &Arc<Drive>) -> Self {
        let stored = drive
            .catalog()
            .record(RawTable::Settings, GROUP_INODE_BLOCKS)
            .unwrap_or_else(|error| {
                tracing::error!(%error, "failed to load the inode number map");
                None
            });

        let mut map = BlockMap::default();
        let stored = stored.unwrap_or_default();
        let (blocks, _) = stored.as_chunks::<STORED_BLOCK_BYTES>();
        for bytes in blocks {
            let (project, high_bits) = bytes.split_at(4);
            let project = u32::from_be_bytes(project.try_into().expect("4 bytes were split off"));
            let high_bits = u64::from_be_bytes(high_bits.try_into().expect("8 bytes remain"));
            map.add((ProjectNumber(project), high_bits));
        }
        if map.blocks.is_empty() {
            map.add((TOP_FOLDER, 0));
        }

        Self {
            drive: Arc::downgrade(drive),
            map: RwLock::new(map),
        }
    }

    /// Returns the inode number of a node.
    pub(super) fn number(&self, project: ProjectNumber, id: NodeId) -> u64 {
        self.find_or_add(project, id, |map| {
            // If storing fails, the next mount may use different numbers.
            if let Err(error) = store_setting(&self.drive, GROUP_INODE_BLOCKS, map.encode()) {
                tracing::warn!(%error, "failed to store the inode number map");
            }
        })
    }

    /// Like [`GroupBlocks::number`], for an id that means nothing after a restart. Never commits,
    /// so the caller may hold locks.
    pub(super) fn temporary_number(&self, project: ProjectNumber, id: NodeId) -> u64 {
        self.find_or_add(project, id, |_| {})
    }

    fn find_or_add(&self, project: ProjectNumber, id: NodeId, on_add: impl Fn(&BlockMap)) -> u64 {
        let block = (project, id.0 >> BLOCK_BITS);
        if let Some(number) = self.map.read().numbers.get(&block) {
            return rebase(*number, id.0);
        }

        let mut map = self.map.write();
        if let Some(number) = map.numbers.get(&block) {
            return rebase(*number, id.0);
        }
        let number = map.add(block);
        // This runs under the lock, so that an older, shorter list cannot overwrite this one.
        on_add(&map);
        rebase(number, id.0)
    }

    /// Returns the node with this inode number, or `None` if the number was never assigned.
    pub(super) fn find(&self, number: u64) -> Option<(ProjectNumber, NodeId)> {
        let index = usize::try_from(number >> BLOCK_BITS).ok()?;
        let (project, high_bits) = *self.map.read().blocks.get(index)?;
        Some((project, NodeId(rebase(high_bits, number))))
    }
}
