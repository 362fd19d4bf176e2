//! Allocates ids for locally created nodes from ranges granted by the server. `exchange` requests
//! the ranges, and persists each block reservation before using the block, because an id must never
//! be assigned twice.

use larder_core::{Error, ErrorKind, NodeId, RANGE_BITS, Result};
use parking_lot::{Mutex, MutexGuard};
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};

/// The number of id bits within a block. Each session of the mirror reserves one block, which
/// allows 268 million new nodes per session and 4096 sessions per range. Unused ids in a block are
/// discarded, so that no id is assigned twice.
const BLOCK_BITS: u32 = 28;
/// Blocks per range.
const BLOCKS_PER_RANGE: usize = 1 << (RANGE_BITS - BLOCK_BITS);

/// A range of ids, and which blocks of it were taken. Stored as:
///
/// | offset | bytes | content |
/// |---|---|---|
/// | 0 | 4 | the range, big endian |
/// | 4 | 512 | one bit per block, starting with the lowest bit of the first byte |
pub(crate) struct UsedBlocks {
    pub(crate) range: u32,
    blocks: [u8; BLOCKS_PER_RANGE / 8],
}

impl UsedBlocks {
    pub(crate) fn new(range: u32) -> Self {
        Self {
            range,
            blocks: [0; BLOCKS_PER_RANGE / 8],
        }
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let (range, blocks) = bytes.split_first_chunk::<4>()?;
        Some(Self {
            range: u32::from_be_bytes(*range),
            blocks: blocks.try_into().ok()?,
        })
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        [&self.range.to_be_bytes()[..], &self.blocks].concat()
    }

    /// Reserves the first free block at or after a random position. A device restored from a backup
    /// does not know which blocks it used after the backup, and sequential allocation would pick
    /// one of those.
    pub(crate) fn reserve(&mut self, random: u64) -> Option<Range<u64>> {
        let is_free = |block: &usize| self.blocks[block / 8] & (1 << (block % 8)) == 0;
        let from = (random % BLOCKS_PER_RANGE as u64) as usize;
        let block = (from..BLOCKS_PER_RANGE).chain(0..from).find(is_free)?;
        self.blocks[block / 8] |= 1 << (block % 8);
        let first = (u64::from(self.range) << RANGE_BITS) | ((block as u64) << BLOCK_BITS);
        Some(first..first + (1 << BLOCK_BITS))
    }
}

/// Ids for nodes that are created on this device.
pub(super) struct IdAllocator {
    /// The unused ids. Until the server grants some, the range starts at 0, which is not a valid
    /// node id.
    next: Mutex<Range<u64>>,
    /// All ids that this session may assign.
    granted: Mutex<Vec<Range<u64>>>,
    /// Whether the ids come from a range that was unused before this session.
    is_fresh: AtomicBool,
    /// Whether the user is currently read-only.
    is_read_only: AtomicBool,
    /// Held while a thread requests ids, because two threads could otherwise reserve the same
    /// block.
    renewal_lock: Mutex<()>,
}

impl IdAllocator {
    /// Creates an allocator for a block of a range that was unused before this session.
    pub(super) fn from_fresh_range(ids: Range<u64>) -> Self {
        Self {
            is_fresh: AtomicBool::new(true),
            ..Self::from_used_range(ids)
        }
    }

    /// Creates an allocator for a block of a range that earlier sessions have used.
    pub(super) fn from_used_range(ids: Range<u64>) -> Self {
        Self {
            next: Mutex::new(ids.clone()),
            granted: Mutex::new(vec![ids]),
            is_fresh: AtomicBool::new(false),
            is_read_only: AtomicBool::new(false),
            renewal_lock: Mutex::default(),
        }
    }

    /// Creates the state for a device that has not been granted any ids yet.
    pub(super) fn pending() -> Self {
        Self::from_used_range(0..0)
    }

    /// Takes the lock for requesting ids. Returns `None` if another thread holds it.
    pub(super) fn begin_renewal(&self) -> Option<MutexGuard<'_, ()>> {
        self.renewal_lock.try_lock()
    }

    /// Returns true until the server has granted ids.
    pub(super) fn is_pending(&self) -> bool {
        self.next.lock().start == 0
    }

    /// Allocates an unused id.
    ///
    /// # Errors
    /// `Unavailable` until the server has granted ids, or `NoSpace` once they are exhausted.
    pub(super) fn next(&self) -> Result<NodeId> {
        let mut next = self.next.lock();
        match next.next() {
            Some(id) => Ok(NodeId(id)),
            None if next.start == 0 => Err(no_ids_yet_error()),
            None => Err(ids_exhausted_error()),
        }
    }

    /// Returns true if the ids come from a range that was unused before this session.
    pub(super) fn is_fresh(&self) -> bool {
        self.is_fresh.load(Ordering::Relaxed)
    }

    /// Returns true unless the server has denied the user write access.
    pub(super) fn may_write(&self) -> bool {
        !self.is_read_only.load(Ordering::Relaxed)
    }

    /// Records whether the user may write now.
    pub(super) fn set_writable(&self, may_write: bool) {
        self.is_read_only.store(!may_write, Ordering::Relaxed);
    }

    pub(super) fn contains(&self, id: NodeId) -> bool {
        self.granted.lock().iter().any(|ids| ids.contains(&id.0))
    }

    pub(super) fn renew(&self, ids: Range<u64>) {
        self.granted.lock().push(ids.clone());
        *self.next.lock() = ids;
        self.is_fresh.store(true, Ordering::Relaxed);
    }
}

/// Returns the error for a change made before the server has granted ids. It is marked as logged,
/// because the mirror already logged a warning when it was opened.
pub(super) fn no_ids_yet_error() -> Error {
    Error::unavailable(
        "this mount will accept changes once its server has granted it ids for new files",
    )
    .logged()
}

/// Returns the error for a node whose id this session may not assign.
pub(super) fn ids_exhausted_error() -> Error {
    Error::new(
        ErrorKind::NoSpace,
        "this mount has created too many files: mount it again",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_block_is_reserved_twice() {
        let mut taken = UsedBlocks::new(3);
        let mut seen = std::collections::HashSet::new();
        for session in 0..BLOCKS_PER_RANGE as u64 {
            let ids = taken
                .reserve(session.wrapping_mul(0x9e37_79b9_7f4a_7c15))
                .expect("a block is free");
            assert!(
                seen.insert(ids.start)
                    && ids.start >> RANGE_BITS == 3
                    && ids.end - ids.start == 1 << BLOCK_BITS
            );
            taken = UsedBlocks::decode(&taken.encode()).expect("the record is valid");
        }
        assert_eq!(taken.reserve(7), None);
        assert!(UsedBlocks::decode(b"short").is_none());
    }

    #[test]
    fn only_granted_ids_are_assigned() {
        let ids = IdAllocator::pending();
        let next = || ids.next().map_err(|error| error.kind());
        assert!(ids.is_pending());
        assert_eq!(next(), Err(ErrorKind::Unavailable));
        ids.renew(7..9);
        assert!(!ids.is_pending());
        assert_eq!(
            [next(), next(), next()],
            [Ok(NodeId(7)), Ok(NodeId(8)), Err(ErrorKind::NoSpace)]
        );
        assert_eq!(
            [6, 7, 8, 9].map(|id| ids.contains(NodeId(id))),
            [false, true, true, false]
        );
    }

    #[test]
    fn range_encoding_is_stable() {
        let mut used = UsedBlocks::new(3);
        assert_eq!(used.reserve(9).map(|ids| ids.start), Some(0x0300_9000_0000));
        let bytes = used.encode();
        assert_eq!((&bytes[..6], bytes.len()), (&b"\0\0\0\x03\0\x02"[..], 516));
    }
}
