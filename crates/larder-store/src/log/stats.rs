//! Statistics of an open store. Each call reads the whole index, so no request of a client should need them.

use super::appender::SyncStats;
use super::engine::Engine;
use super::slot::{CHUNK, QUARANTINED, Slot};
use larder_core::{Result, existing};
use std::collections::BTreeMap;

/// Statistics of one segment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SegmentStats {
    /// Number of the segment.
    pub number: u32,
    /// Length in bytes.
    pub bytes: u64,
    /// Bytes of it in chunk records that the index points to.
    pub chunk_bytes: u64,
}

/// Statistics of a store.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Stats {
    /// Number of chunks.
    pub chunks: u64,
    /// Total length of the plain chunks in bytes.
    pub plain_bytes: u64,
    /// Bytes that they take in the log.
    pub stored_bytes: u64,
    /// Number of chunks that are still quarantined.
    pub quarantined: u64,
    /// Length of the log in bytes.
    pub log_bytes: u64,
    /// The segments, oldest first.
    pub segments: Vec<SegmentStats>,
    /// Approximate memory size of the memtables in bytes.
    pub memtable_bytes: u64,
    /// Number of checkpoints since the store was created.
    pub checkpoints: u64,
    /// Syncs of the log since the store was opened.
    pub syncs: SyncStats,
}

impl Engine {
    /// Counts the contents of the store. Reads the whole index.
    pub(crate) fn stats(&self) -> Result<Stats> {
        let mut stats = Stats { syncs: self.appender.sync_stats(), ..Stats::default() };
        let mut used: BTreeMap<u32, u64> = BTreeMap::new();
        self.each_slot(&[CHUNK], |_, slot| {
            if let Slot::Chunk(location) = Slot::decode(&slot)? {
                let bytes = location.record_bytes();
                stats.chunks += 1;
                stats.plain_bytes += u64::from(location.raw_len);
                stats.stored_bytes += bytes;
                *used.entry(location.position.segment()).or_default() += bytes;
            }
            Ok(())
        })?;
        self.each_slot(&[QUARANTINED], |_, _| {
            stats.quarantined += 1;
            Ok(())
        })?;
        let end = self.appender.end();
        for number in self.segments.numbers() {
            // A compaction may have deleted it since.
            let Some(bytes) = existing(self.segments.length(number, end))? else { continue };
            stats.log_bytes += bytes;
            let chunk_bytes = used.get(&number).copied().unwrap_or(0);
            stats.segments.push(SegmentStats { number, bytes, chunk_bytes });
        }
        stats.memtable_bytes = self.tables.read().all().map(|table| table.bytes() as u64).sum();
        stats.checkpoints = self.superblock.lock().generation;
        Ok(stats)
    }

    /// Returns a hash of the index content. Stores with equal content have equal hashes, regardless of the
    /// history of their indexes.
    pub(crate) fn digest(&self) -> Result<[u8; 32]> {
        let mut hasher = blake3::Hasher::new();
        self.each_slot(&[], |key, slot| {
            hasher.update(&(key.len() as u32).to_le_bytes()).update(&key);
            hasher.update(&(slot.len() as u32).to_le_bytes()).update(&slot);
            Ok(())
        })?;
        Ok(*hasher.finalize().as_bytes())
    }
}
