//! Reads one committed version of a file. Chunks that are not stored locally are fetched by the
//! `fetch` module.
//!
//! Chunks that were offloaded to the backup cost money to download. If the drive has a
//! [meter](Drive::metered), each such chunk is first charged to the meter, which may refuse.

use super::content::read_extent;
use crate::fetch::{Chunks, PAGE_BYTES, ReadContext};
use crate::fragment::{BackingStore, Fragment};
use crate::{Drive, SnapshotPin};
use bytes::Bytes;
use larder_core::manifest::LocatedExtent;
use larder_core::{ChunkId, Error, ErrorKind, Extent, ManifestCursor, ManifestEntry, Node, Result};
use larder_store::log::fetch_cost_bytes;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

/// Reads the version of a file that was current when the reader was created, even if the file
/// changes afterwards.
pub struct FileReader {
    drive: Arc<Drive>,
    node: Node,
    size_bytes: u64,
    /// For large files, caches the manifest pages leading to the most recently read offset.
    cursor: Mutex<ManifestCursor>,
    /// Offloaded chunks that were charged to the drive's meter when they were read ahead, oldest
    /// first.
    prepaid: Mutex<VecDeque<ChunkId>>,
    _pin: SnapshotPin,
}

/// Maximum number of chunks per read-ahead (8 MiB at the minimum chunk size).
const MAX_READ_AHEAD_CHUNKS: usize = 128;
/// The number of bytes that must arrive from a device before the reader is woken. Equals the amount
/// that a frontend sends to its client at once.
const WAKE_BYTES: u64 = 1 << 20;
/// The number of read-ahead chunks that a reader remembers, so that it does not pay for them twice.
const MAX_PREPAID_CHUNKS: usize = 2 * MAX_READ_AHEAD_CHUNKS;

impl Drive {
    /// Creates a reader for the version that `node` describes. Reads nothing yet.
    ///
    /// # Errors
    /// `IsADirectory` or `Invalid` if the node is not a file; `Corrupt` if its manifest root is
    /// inconsistent.
    pub fn reader(self: &Arc<Self>, node: &Node) -> Result<FileReader> {
        // Pin before the manifest is read, so that none of it can be purged from here on.
        let pin = self.commits().pin_snapshot();
        let root = node.manifest_root().ok_or_else(|| {
            let kind = if node.is_folder() {
                ErrorKind::IsADirectory
            } else {
                ErrorKind::Invalid
            };
            Error::new(kind, format!("node {} is not a file", node.id))
        })?;
        let cursor = Mutex::new(ManifestCursor::new(root)?);
        Ok(FileReader {
            drive: self.clone(),
            node: node.clone(),
            size_bytes: root.size_bytes,
            cursor,
            prepaid: Mutex::default(),
            _pin: pin,
        })
    }
}

impl FileReader {
    /// Returns the size of this version in bytes.
    pub fn size_bytes(&self) -> u64 {
        self.size_bytes
    }

    /// Returns the node as it was when the reader was created.
    pub fn node(&self) -> &Node {
        &self.node
    }

    /// Returns the extent that holds byte `offset`, reading any manifest pages that are needed to
    /// find it. Returns `None` at or after the end of the file.
    pub fn extent(&self, offset: u64) -> Result<Option<LocatedExtent>> {
        let load_page = |id: &ChunkId| {
            self.charge_read(Extent {
                id: *id,
                len_bytes: PAGE_BYTES.into(),
            })?;
            self.drive.contents().chunk(self.node.id, id).map(Some)
        };
        Ok(self
            .cursor
            .lock()
            .locate(offset, load_page)?
            .map(ManifestEntry::located))
    }

    /// Like [`FileReader::extent`], but returns `None` instead of blocking.
    fn try_extent(&self, offset: u64) -> Option<LocatedExtent> {
        let load_page = |id: &ChunkId| Ok(self.drive.contents().try_chunk(id));
        match self.cursor.try_lock()?.locate(offset, load_page) {
            Ok(Some(ManifestEntry::Extent(located))) => Some(located),
            _ => None,
        }
    }

    /// Appends a fragment of chunk `id` of this version to the buffer.
    ///
    /// # Errors
    /// Same as [`FileReader::read`].
    pub(crate) fn read_fragment(
        &self,
        id: &ChunkId,
        part: Fragment,
        buffer: &mut Vec<u8>,
    ) -> Result<()> {
        append_fragment(
            id,
            &self.drive.contents().chunk(self.node.id, id)?,
            part,
            buffer,
        )
    }

    /// Reads between 1 and `max_bytes` bytes at `offset` without copying, stopping at a chunk
    /// boundary. The result is empty only at the end of the file.
    ///
    /// # Errors
    /// `Corrupt` if the stored data is damaged; errors from the [meter](Drive::metered).
    pub fn read(&self, offset: u64, max_bytes: usize) -> Result<Bytes> {
        let Some(located) = self.extent(offset)? else {
            return Ok(Bytes::new());
        };
        self.charge_read(located.extent)?;
        let (contents, file) = (self.drive.contents(), self.node.id);
        let stored = contents.chunks_of(file)?;
        let load_chunk = |id: &ChunkId, _| contents.chunk_from(stored, file, id).map(Some);
        Ok(read_extent(located, offset, max_bytes as u64, load_chunk)?.unwrap_or_default())
    }

    /// Like [`FileReader::read`], but returns `None` instead of blocking.
    pub fn try_read(&self, offset: u64, max_bytes: usize) -> Option<Bytes> {
        if offset >= self.size_bytes {
            return Some(Bytes::new());
        }
        read_extent(
            self.try_extent(offset)?,
            offset,
            max_bytes as u64,
            |id, _| Ok(self.drive.contents().try_chunk(id)),
        )
        .ok()?
    }

    /// Like [`FileReader::read`], for a caller that reads sequentially up to `end`. Fully consumed
    /// chunks bypass the cache, so their memory can be reused while it is still hot in the CPU
    /// caches.
    ///
    /// # Errors
    /// Same as [`FileReader::read`].
    pub fn stream(&self, offset: u64, end: u64) -> Result<Bytes> {
        let load_chunk = |id: &ChunkId, needs_whole_chunk| {
            if needs_whole_chunk {
                self.drive
                    .contents()
                    .chunk_uncached(self.node.id, id)
                    .map(Some)
            } else {
                self.drive.contents().chunk(self.node.id, id).map(Some)
            }
        };
        let Some(located) = self.extent(offset)? else {
            return Ok(Bytes::new());
        };
        self.charge_read(located.extent)?;
        Ok(
            read_extent(located, offset, end.saturating_sub(offset), load_chunk)?
                .unwrap_or_default(),
        )
    }

    /// Like [`FileReader::stream`], but returns `None` instead of blocking.
    pub fn try_stream(&self, offset: u64, end: u64) -> Option<Bytes> {
        let load_chunk = |id: &ChunkId, needs_whole_chunk| {
            if needs_whole_chunk {
                Ok(self.drive.contents().try_chunk_uncached(id))
            } else {
                Ok(self.drive.contents().try_chunk(id))
            }
        };
        if offset >= self.size_bytes {
            return Some(Bytes::new());
        }
        read_extent(
            self.try_extent(offset)?,
            offset,
            end.saturating_sub(offset),
            load_chunk,
        )
        .ok()?
    }

    /// Fetches the start of `range` from a device or the backup without blocking a thread, then
    /// calls `on_done`. Returns false without calling `on_done` if the bytes are already readable,
    /// or if a read would report an error itself.
    pub fn fetch_next(
        &self,
        range: Range<u64>,
        on_done: impl FnOnce(Result<()>) + Send + 'static,
    ) -> bool {
        if !self.drive.hosted().may_fetch() {
            return false;
        }

        // The reader waits for the first `needed_count` chunks. The others are only read ahead.
        let mut ids: Vec<ChunkId> = Vec::new();
        let mut needed_count = 0;
        let mut needs_backup = false;
        let mut offset = range.start;
        while offset < range.end
            && ids.len() < MAX_READ_AHEAD_CHUNKS
            && let Ok(Some(LocatedExtent { start, extent })) = self.extent(offset)
        {
            let is_needed = offset < range.start + WAKE_BYTES;
            // Charge a read-ahead chunk only if a needed chunk is offloaded, because otherwise
            // nothing is read ahead from the backup.
            if is_needed || needs_backup {
                let Ok(is_charged) = self.charge(extent) else {
                    break;
                };
                needs_backup |= is_charged;
            }

            if !extent.id.is_hole() {
                ids.push(extent.id);
            }
            if is_needed {
                needed_count = ids.len();
            }
            offset = start + extent.len_bytes;
        }

        let (next, upcoming) = ids.split_at(needed_count);
        self.drive
            .hosted()
            .fetch_missing(self.node.id, next, upcoming, on_done)
    }

    /// Loads the chunks of `range` in the background, up to the first manifest page that is not in
    /// memory. The call itself takes up to a millisecond for 8 MiB.
    pub fn read_ahead(&self, range: Range<u64>) {
        let mut upcoming = Chunks::new();
        let mut offset = range.start;
        while offset < range.end && upcoming.len() < MAX_READ_AHEAD_CHUNKS {
            let load_page = |id: &ChunkId| Ok(self.drive.contents().try_chunk(id));
            let Ok(Some(entry)) = self.cursor.lock().locate(offset, load_page) else {
                break;
            };
            let Extent { id, len_bytes } = entry.located().extent;
            let is_page = matches!(entry, ManifestEntry::Page(_));

            let is_new_chunk = !id.is_hole() && upcoming.iter().all(|(other, _)| *other != id);
            if is_new_chunk {
                let bytes = if is_page {
                    PAGE_BYTES
                } else {
                    u32::try_from(len_bytes).unwrap_or(u32::MAX)
                };
                let extent = Extent {
                    id,
                    len_bytes: bytes.into(),
                };
                if self.charge(extent).is_err() {
                    break;
                }
                upcoming.push((id, bytes));
            }

            if is_page {
                break;
            }
            offset = entry.located().start + len_bytes;
        }

        self.drive
            .contents()
            .read_ahead(self.node.id, upcoming, ReadContext::default());
    }

    /// Charges an offloaded chunk to the drive's meter and adds it to `prepaid`, unless it is
    /// already there. Returns false if there is no meter or the chunk is local.
    fn charge(&self, Extent { id, len_bytes }: Extent) -> Result<bool> {
        let Some(meter) = self.drive.fetch_meter() else {
            return Ok(false);
        };
        if id.is_hole() || !self.drive.chunks().is_offloaded(&id) {
            return Ok(false);
        }
        let mut prepaid = self.prepaid.lock();
        if !prepaid.contains(&id) {
            meter(fetch_cost_bytes(len_bytes))?;
            if prepaid.len() == MAX_PREPAID_CHUNKS {
                prepaid.pop_front();
            }
            prepaid.push_back(id);
        }
        Ok(true)
    }

    /// Charges a chunk that is read now, and removes it from `prepaid`. If the chunk does not fit
    /// on the disk, the next read downloads it again and must be charged again.
    fn charge_read(&self, extent: Extent) -> Result<()> {
        let is_charged = self.charge(extent)?;
        if is_charged {
            self.prepaid.lock().retain(|id| *id != extent.id);
        }
        Ok(())
    }
}

/// Appends a fragment of chunk `id`, whose data is `body`, to the buffer.
///
/// # Errors
/// `Corrupt` if the chunk's length differs from its extent's.
pub(super) fn append_fragment(
    id: &ChunkId,
    body: &[u8],
    fragment: Fragment,
    buffer: &mut Vec<u8>,
) -> Result<()> {
    let BackingStore::Chunk {
        skip, chunk_len, ..
    } = fragment.backing
    else {
        return Ok(());
    };
    if body.len() != chunk_len as usize {
        return Err(Error::corrupt(format!(
            "the length of chunk {id} does not match its extent"
        )));
    }
    buffer.extend_from_slice(&body[skip as usize..skip as usize + fragment.len as usize]);
    Ok(())
}
