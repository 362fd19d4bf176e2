//! Beside the life of a change: small inode numbers for nodes with large ids. 32-bit programs cannot open or
//! list files whose number does not fit into 32 bits, and the ids of nodes that devices create are larger.
//!
//! Ids below 2^31 are their own number. Each block of 65,536 other ids gets the next free numbers when the
//! first of them is shown. The catalog stores the blocks, so that the numbers, and NFS file handles, stay the
//! same after a restart.

use crate::{Actor, Door, Drive};
use larder_core::{NodeId, Result};
use larder_store::catalog::RawTable;
use larder_store::catalog::record_keys::settings::INODE_BLOCKS;
use larder_store::{Durability, Op};
use parking_lot::RwLock;
use std::collections::HashMap;
use std::sync::{Arc, Weak};

/// The bits of an id within its block.
const BLOCK_BITS: u32 = 16;
/// The first block that needs other numbers.
const FIRST: u64 = 1 << (31 - BLOCK_BITS);
/// The most blocks: 2 billion nodes. Further nodes have their id as their number. The last numbers below 2^32
/// are those of `inodes`.
const BLOCKS_MAX: usize = (1 << 15) - 256;

/// The blocks of a drive.
#[derive(Default)]
pub(super) struct IdBlocks {
    /// Stores the blocks.
    drive: Weak<Drive>,
    known: RwLock<KnownBlocks>,
}

#[derive(Default)]
struct KnownBlocks {
    /// The blocks in the order of their numbers.
    blocks: Vec<u64>,
    /// The reverse of `blocks`.
    numbers: HashMap<u64, u64>,
}

impl KnownBlocks {
    fn add(&mut self, block: u64) -> u64 {
        let number = FIRST + self.blocks.len() as u64;
        self.blocks.push(block);
        self.numbers.insert(block, number);
        number
    }
}

impl IdBlocks {
    /// Reads the blocks that `drive` has stored.
    pub fn read(drive: &Arc<Drive>) -> Self {
        let mut known = KnownBlocks::default();
        let stored = drive.catalog().record(RawTable::Settings, INODE_BLOCKS).unwrap_or_else(|error| {
            tracing::error!(%error, "blocks of inodes not read");
            None
        });
        for block in stored.unwrap_or_default().chunks_exact(8) {
            known.add(u64::from_be_bytes(block.try_into().expect("the chunk has 8 bytes")));
        }
        Self { drive: Arc::downgrade(drive), known: RwLock::new(known) }
    }

    /// Returns the number of a node.
    pub fn number(&self, id: NodeId) -> u64 {
        let block = id.0 >> BLOCK_BITS;
        if block < FIRST {
            return id.0;
        }
        let known = self.known.read().numbers.get(&block).copied();
        known.or_else(|| self.add(block)).map_or(id.0, |number| within(number, id.0))
    }

    /// Returns the node with this number.
    pub fn id(&self, number: u64) -> NodeId {
        let Some(index) = (number >> BLOCK_BITS).checked_sub(FIRST) else { return NodeId(number) };
        let block = self.known.read().blocks.get(index as usize).copied();
        NodeId(block.map_or(number, |block| within(block, number)))
    }

    /// Gives a block its numbers; `None` if there are too many.
    fn add(&self, block: u64) -> Option<u64> {
        let mut known = self.known.write();
        if let Some(number) = known.numbers.get(&block) {
            return Some(*number);
        }
        if known.blocks.len() >= BLOCKS_MAX {
            return None;
        }
        let number = known.add(block);
        // Under the lock, so that a shorter list does not replace it.
        // Without it, the next mount may show other numbers.
        if let Err(error) = self.store(&known.blocks) {
            tracing::warn!(%error, "blocks of inodes not stored");
        }
        Some(number)
    }

    fn store(&self, blocks: &[u64]) -> Result<()> {
        let Some(drive) = self.drive.upgrade() else { return Ok(()) };
        let value = Some(blocks.iter().flat_map(|block| block.to_be_bytes()).collect());
        let ops = vec![Op::SetRecord { table: RawTable::Settings, key: INODE_BLOCKS.to_vec(), value }];
        let actor = Actor::new(Door::Mount, 0, 0, "");
        drive.commits().commit_unchecked(&actor, Vec::new(), ops, Durability::Power).map(drop)
    }
}

/// Returns the id or number in `block` at the position that `other` has in its own block.
fn within(block: u64, other: u64) -> u64 {
    block << BLOCK_BITS | other & ((1 << BLOCK_BITS) - 1)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Clock, DriveParts, DriveSettings};
    use larder_core::{RANGE_BITS, Timestamp};
    use larder_store::KvCatalog;
    use larder_store::memory::{MemoryChunks, MemoryKv};

    #[test]
    fn nodes_of_devices_have_numbers_that_fit_into_32_bits() {
        let catalog = KvCatalog::open(MemoryKv::default(), Timestamp(0), (0, 0)).expect("the catalog opens");
        let parts = DriveParts {
            chunks: Arc::new(MemoryChunks::default()),
            catalog: Arc::new(catalog),
            clock: Clock::manual(Timestamp(0)),
            random: |bytes| bytes.fill(7),
        };
        let drive = Drive::open(parts, DriveSettings::default()).expect("the drive opens");
        let ids: Vec<NodeId> = [0, 1, 4711, 0xFF_FFF0]
            .into_iter()
            .flat_map(|range| [1, 2, 70_000, 1 << 33].map(|n| NodeId((range << RANGE_BITS) + n)))
            .collect();
        let blocks = IdBlocks::read(&drive);
        let numbers: Vec<u64> = ids.iter().map(|id| blocks.number(*id)).collect();
        assert_eq!(numbers[..3], [1, 2, 70_000], "the server's own nodes keep their ids");
        assert!(numbers.iter().all(|number| *number < 1 << 32), "{numbers:x?}");
        // After a restart, handles that an NFS client has kept lead to the same files.
        let blocks = IdBlocks::read(&drive);
        let found: Vec<NodeId> = numbers.iter().map(|number| blocks.id(*number)).collect();
        assert_eq!(found, ids);
        let again: Vec<u64> = ids.iter().rev().map(|id| blocks.number(*id)).collect();
        assert!(again.iter().eq(numbers.iter().rev()));
    }
}
