//! Maps large node ids to 32-bit inode numbers. 32-bit applications cannot open or list files with
//! larger inode numbers, and nodes created on devices or on a restarted server have larger ids.
//!
//! Ids below 2^31 map to themselves. Each block of 65,536 higher ids is assigned the next free
//! block of numbers on first use. The mapping is stored in the catalog, so inode numbers and NFS
//! file handles are stable across restarts.

use crate::{Actor, Drive, Frontend};
use larder_core::{NodeId, Result};
use larder_store::catalog::RawTable;
use larder_store::catalog::record_keys::settings::INODE_BLOCKS;
use larder_store::{Durability, Op};
use parking_lot::RwLock;
use std::collections::HashMap;
use std::sync::{Arc, Weak};

/// The number of low bits of an id that give its position within its block.
pub(super) const BLOCK_BITS: u32 = 16;
/// The first id block that needs remapping.
const FIRST_REMAPPED_BLOCK: u64 = 1 << (31 - BLOCK_BITS);
/// Maximum number of remapped blocks (2 billion nodes). Further nodes use their id as their inode
/// number. The last numbers below 2^32 are reserved for the `inodes` module, which assigns them to
/// replaced files.
const MAX_BLOCKS: usize = (1 << 15) - 256;

/// A drive's mapping between blocks of node ids and blocks of inode numbers.
#[derive(Default)]
pub(super) struct IdBlocks {
    /// The drive in whose catalog the mapping is stored.
    drive: Weak<Drive>,
    map: RwLock<BlockMap>,
}

#[derive(Default)]
struct BlockMap {
    /// The remapped id blocks, in the order of their inode numbers.
    blocks: Vec<u64>,
    /// The reverse of `blocks`.
    numbers: HashMap<u64, u64>,
}

impl BlockMap {
    fn add(&mut self, block: u64) -> u64 {
        let number = FIRST_REMAPPED_BLOCK + self.blocks.len() as u64;
        self.blocks.push(block);
        self.numbers.insert(block, number);
        number
    }
}

impl IdBlocks {
    /// Reads the blocks that `drive` has stored.
    pub fn load(drive: &Arc<Drive>) -> Self {
        let mut map = BlockMap::default();
        let stored = drive
            .catalog()
            .record(RawTable::Settings, INODE_BLOCKS)
            .unwrap_or_else(|error| {
                tracing::error!(%error, "failed to load the inode number map");
                None
            });
        let stored = stored.unwrap_or_default();
        let (blocks, _) = stored.as_chunks();
        for block in blocks {
            map.add(u64::from_be_bytes(*block));
        }
        Self {
            drive: Arc::downgrade(drive),
            map: RwLock::new(map),
        }
    }

    /// Returns the inode number of a node.
    pub fn number(&self, id: NodeId) -> u64 {
        let block = id.0 >> BLOCK_BITS;
        if block < FIRST_REMAPPED_BLOCK {
            return id.0;
        }
        let block_number = self.map.read().numbers.get(&block).copied();
        if let Some(number) = block_number {
            return rebase(number, id.0);
        }
        match self.add(block) {
            Some(number) => rebase(number, id.0),
            None => id.0,
        }
    }

    /// Returns the node with this inode number.
    pub fn id(&self, number: u64) -> NodeId {
        let Some(index) = (number >> BLOCK_BITS).checked_sub(FIRST_REMAPPED_BLOCK) else {
            return NodeId(number);
        };
        let block = self.map.read().blocks.get(index as usize).copied();
        NodeId(block.map_or(number, |block| rebase(block, number)))
    }

    /// Assigns inode numbers to a block. Returns `None` if none are left.
    fn add(&self, block: u64) -> Option<u64> {
        let mut map = self.map.write();
        if let Some(number) = map.numbers.get(&block) {
            return Some(*number);
        }
        if map.blocks.len() >= MAX_BLOCKS {
            return None;
        }
        let number = map.add(block);
        // Store under the lock, so that an older, shorter list cannot overwrite this one. If
        // storing fails, the next mount may use different numbers.
        let blocks = map.blocks.iter().flat_map(|block| block.to_be_bytes());
        if let Err(error) = store_setting(&self.drive, INODE_BLOCKS, blocks.collect()) {
            tracing::warn!(%error, "failed to store the inode number map");
        }
        Some(number)
    }
}

/// Stores `value` in the setting `key` of `drive`.
pub(super) fn store_setting(drive: &Weak<Drive>, key: &[u8], value: Vec<u8>) -> Result<()> {
    let Some(drive) = drive.upgrade() else {
        return Ok(());
    };
    // A view of the past is read-only.
    if drive.past_time().is_some() {
        return Ok(());
    }

    let ops = vec![Op::SetRecord {
        table: RawTable::Settings,
        key: key.to_vec(),
        value: Some(value),
    }];
    // No user makes this change, so it is committed as root.
    let actor = Actor::new(Frontend::Mount, 0, 0, "");
    drive
        .commits()
        .commit_unchecked(&actor, Vec::new(), ops, Durability::Power)
        .map(drop)
}

/// Returns the id or number in `block` at the position that `other` has in its own block.
pub(super) fn rebase(block: u64, other: u64) -> u64 {
    let position = other & ((1 << BLOCK_BITS) - 1);
    (block << BLOCK_BITS) | position
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Clock, DriveDeps, DriveSettings};
    use larder_core::{RANGE_BITS, Timestamp};
    use larder_store::KvCatalog;
    use larder_store::memory::{MemoryChunks, MemoryKv};

    #[test]
    fn device_nodes_get_stable_32_bit_inode_numbers() {
        let catalog =
            KvCatalog::open(MemoryKv::default(), Timestamp(0), (0, 0)).expect("the catalog opens");
        let deps = DriveDeps {
            chunks: Arc::new(MemoryChunks::default()),
            catalog: Arc::new(catalog),
            clock: Clock::manual(Timestamp(0)),
            random: |bytes| bytes.fill(7),
        };
        let drive = Drive::open(deps, DriveSettings::default()).expect("the drive opens");
        let ids: Vec<NodeId> = [0, 1, 4711, 0xFF_FFF0]
            .into_iter()
            .flat_map(|range| [1, 2, 70_000, 1 << 33].map(|n| NodeId((range << RANGE_BITS) + n)))
            .collect();
        let blocks = IdBlocks::load(&drive);
        let numbers: Vec<u64> = ids.iter().map(|id| blocks.number(*id)).collect();
        assert_eq!(
            numbers[..3],
            [1, 2, 70_000],
            "the server's own nodes keep their ids"
        );
        assert!(
            numbers.iter().all(|number| *number < 1 << 32),
            "{numbers:x?}"
        );
        // After a restart, an NFS client's old handles must resolve to the same files.
        let blocks = IdBlocks::load(&drive);
        let found: Vec<NodeId> = numbers.iter().map(|number| blocks.id(*number)).collect();
        assert_eq!(found, ids);
        let numbers_after_restart: Vec<u64> =
            ids.iter().rev().map(|id| blocks.number(*id)).collect();
        assert!(numbers_after_restart.iter().eq(numbers.iter().rev()));
    }
}
