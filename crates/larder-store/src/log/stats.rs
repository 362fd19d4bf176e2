//! Statistics about an open store and its maintenance. Computing them scans the whole index, so
//! client requests should not depend on them.

use super::appender::SyncStats;
use super::engine::Engine;
use super::slot::{CHUNK, QUARANTINED, Slot};
use larder_core::{ChunkId, Result, existing};
use std::collections::BTreeMap;

/// Statistics of one segment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SegmentStats {
    /// Number of the segment.
    pub number: u32,
    /// Length in bytes.
    pub bytes: u64,
    /// The bytes taken by chunk records that the index points to.
    pub chunk_bytes: u64,
}

/// Statistics of a store.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StoreStats {
    /// Number of chunks.
    pub chunks: u64,
    /// The total uncompressed size of the chunks in bytes.
    pub plain_bytes: u64,
    /// The bytes that the chunks occupy in the log.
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

/// The result of a garbage collection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct GcStats {
    /// Number of deleted chunks.
    pub chunks: u64,
    /// Bytes that they occupied.
    pub chunk_bytes: u64,
    /// Number of segments that were compacted and deleted.
    pub segments: u64,
    /// Bytes that these segments occupied.
    pub segment_bytes: u64,
    /// Bytes of live records that were moved out of them.
    pub moved_bytes: u64,
    /// Number of manifest pages that could not be read. If there are any, no chunks are deleted,
    /// because an unreadable page could list any chunk.
    pub unreadable_pages: u64,
    /// The additional free space in bytes needed for compaction to continue, or 0 if it is not
    /// blocked on space. Set only by garbage collection, not by eviction.
    pub shortfall_bytes: u64,
}

impl GcStats {
    /// Returns the number of bytes by which compaction shortened the log.
    pub fn freed_bytes(&self) -> u64 {
        self.segment_bytes.saturating_sub(self.moved_bytes)
    }
}

/// The result of a scrub. Every byte of the log counts as checked, repaired, offloaded or damaged.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ScrubStats {
    /// Number of intact chunks.
    pub chunks: u64,
    /// The length that the log should have, in bytes.
    pub log_bytes: u64,
    /// Number of bytes that were intact on the disk.
    pub checked_bytes: u64,
    /// Number of bytes that were damaged, and have been replaced from the backup.
    pub repaired_bytes: u64,
    /// Number of bytes skipped, because they are only in the backup.
    pub offloaded_bytes: u64,
    /// Number of bytes that are damaged or missing. They may belong to records that nothing needs.
    pub damaged_bytes: u64,
    /// Chunks that are damaged or unreadable, including those found by earlier scrubs. A chunk is
    /// repaired by putting it again, or by a later scrub that can read it.
    pub damaged: Vec<ChunkId>,
    /// Number of chunks that could not be checked because of a problem with this machine rather
    /// than the data, such as too many open files.
    pub unreadable: u64,
    /// Number of damaged headers and META records. Damaged chunk bodies are listed in `damaged`
    /// instead.
    pub damaged_records: u64,
    /// Number of index entries that only damaged records contained, and that were appended again
    /// from the index.
    pub recovered: u64,
    /// The number of index entries that existed only in damaged records and could not be recovered.
    /// If recovery failed entirely, this is at least the number of damaged records.
    pub lost: u64,
    /// A description of the missing segments, or `None` if nothing was lost with them. Their chunks
    /// count as damaged, and their metadata is treated like the metadata of damaged records.
    pub missing_segments: Option<String>,
    /// A description of the damaged ranges whose records the index lacks, if any. Files may then be
    /// missing or outdated.
    pub index_gaps: Option<String>,
}

impl ScrubStats {
    /// Returns true if the scrub has accounted for every byte, and no metadata is lost. The
    /// [damaged chunks](ScrubStats::damaged) are then the only data that cannot be read.
    pub fn is_complete(&self) -> bool {
        let accounted_bytes =
            self.checked_bytes + self.repaired_bytes + self.offloaded_bytes + self.damaged_bytes;
        accounted_bytes == self.log_bytes
            && self.lost == 0
            && self.unreadable == 0
            && self.index_gaps.is_none()
    }
}

/// Counts the contents of the store. Reads the whole index.
pub(crate) fn stats(engine: &Engine) -> Result<StoreStats> {
    let mut stats = StoreStats {
        syncs: engine.appender.sync_stats(),
        ..StoreStats::default()
    };

    let mut chunk_bytes_by_segment: BTreeMap<u32, u64> = BTreeMap::new();
    engine.for_each_slot(&[CHUNK], |_, slot| {
        if let Slot::Chunk(location) = Slot::decode(&slot)? {
            let bytes = location.record_bytes();
            stats.chunks += 1;
            stats.plain_bytes += u64::from(location.raw_len);
            stats.stored_bytes += bytes;
            *chunk_bytes_by_segment
                .entry(location.position.segment())
                .or_default() += bytes;
        }
        Ok(())
    })?;
    engine.for_each_slot(&[QUARANTINED], |_, _| {
        stats.quarantined += 1;
        Ok(())
    })?;

    let end = engine.appender.end();
    for number in engine.segments.numbers() {
        // Skip the segment if compaction has deleted it since it was listed.
        let Some(bytes) = existing(engine.segments.length(number, end))? else {
            continue;
        };
        stats.log_bytes += bytes;
        let chunk_bytes = chunk_bytes_by_segment.get(&number).copied().unwrap_or(0);
        stats.segments.push(SegmentStats {
            number,
            bytes,
            chunk_bytes,
        });
    }

    stats.memtable_bytes = engine
        .tables
        .read()
        .all()
        .map(|table| table.bytes() as u64)
        .sum();
    stats.checkpoints = engine.superblock.lock().generation;
    Ok(stats)
}

/// Returns a hash of the index content. Stores with equal content have equal hashes, regardless of
/// the history of their indexes.
pub(crate) fn digest(engine: &Engine) -> Result<[u8; 32]> {
    let mut hasher = blake3::Hasher::new();
    engine.for_each_slot(&[], |key, slot| {
        hasher
            .update(&(key.len() as u32).to_le_bytes())
            .update(&key);
        hasher
            .update(&(slot.len() as u32).to_le_bytes())
            .update(&slot);
        Ok(())
    })?;
    Ok(*hasher.finalize().as_bytes())
}
