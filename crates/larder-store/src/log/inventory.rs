//! Lists what a store keeps on disk, for the report of where the space went.

use super::engine::Engine;
use super::slot::{self, CHUNK, Slot};
use larder_core::{ChunkId, Result, stop};
use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// The bytes that a chunk takes in the index: its 32-byte id and its location, rounded up.
const INDEX_ENTRY_BYTES: u64 = 64;

/// The sizes of a store's chunks and of everything around them.
#[derive(Debug, Default)]
pub struct Inventory {
    /// The id prefix and the record size of each chunk, sorted by prefix. Claimed chunks have
    /// size 0.
    chunks: Vec<(u64, u32)>,
    /// The bytes of the indexed chunks in each segment.
    pub(crate) chunk_bytes_by_segment: BTreeMap<u32, u64>,
    /// Length of the log in bytes, including offloaded parts.
    pub log_bytes: u64,
    /// Approximate bytes that the current keys and values take in the log.
    pub metadata_bytes: u64,
    /// The bytes of the log that are only in the backup.
    pub offloaded_bytes: u64,
    /// Disk usage of the whole data directory in bytes.
    pub disk_bytes: u64,
}

impl Inventory {
    /// Reads the whole index once, in key order, which is much faster than looking up each chunk.
    pub(crate) fn read(engine: &Engine, offloaded_bytes: u64) -> Result<Self> {
        let mut inventory = Self {
            log_bytes: engine.log_bytes()?,
            offloaded_bytes,
            ..Self::default()
        };
        inventory.disk_bytes = disk_usage(engine.disk.root())?;
        engine.for_each_slot(&[], |key, value| {
            match Slot::decode(&value)? {
                Slot::Chunk(location) if key.first() == Some(&CHUNK) => {
                    let bytes = u32::try_from(location.record_bytes()).unwrap_or(u32::MAX);
                    inventory
                        .chunks
                        .push((slot::parse_chunk_key(&key)?.prefix(), bytes));

                    let segment = location.position.segment();
                    *inventory.chunk_bytes_by_segment.entry(segment).or_default() +=
                        u64::from(bytes);
                }
                Slot::Pointer(location) => inventory.metadata_bytes += location.record_bytes(),
                _ => inventory.metadata_bytes += (key.len() + value.len()) as u64,
            }
            stop::check()
        })?;
        inventory.chunks.sort_unstable();
        Ok(inventory)
    }

    /// Returns the approximate size of the index in bytes.
    pub(crate) fn index_bytes(&self) -> u64 {
        self.metadata_bytes + self.chunks.len() as u64 * INDEX_ENTRY_BYTES
    }

    /// Returns the bytes that a chunk takes in the log, after compression. Returns 0 if the chunk
    /// has been claimed before or is not stored.
    pub fn claim(&mut self, id: &ChunkId) -> u64 {
        match self
            .chunks
            .binary_search_by_key(&id.prefix(), |(prefix, _)| *prefix)
        {
            Ok(index) => {
                let (_, unclaimed_bytes) = &mut self.chunks[index];
                std::mem::take(unclaimed_bytes).into()
            }
            Err(_) => 0,
        }
    }
}

/// Returns the disk usage of a directory in bytes, as `du -x` does. Skips files that cannot be
/// read, because they come and go while the store is in use.
fn disk_usage(root: &Path) -> Result<u64> {
    let device = root.metadata().map(|metadata| metadata.dev()).ok();
    let mut bytes = 0;
    let mut folders = vec![root.to_owned()];
    while let Some(folder) = folders.pop() {
        let Ok(entries) = folder.read_dir() else {
            continue;
        };
        for entry in entries.flatten() {
            stop::check()?;
            let Ok(metadata) = entry.metadata() else {
                continue;
            };
            // Source: st_blocks in stat(2).
            bytes += metadata.blocks() * 512;
            if metadata.is_dir() && Some(metadata.dev()) == device {
                folders.push(entry.path());
            }
        }
    }
    Ok(bytes)
}
