//! Reads one committed version of a file. Chunks that are not on this device come from `fetch`.

use super::content::read_extent;
use crate::fetch::{Chunks, PAGE_BYTES, ReadContext};
use crate::fragment::{BackingStore, Fragment};
use crate::{Drive, SnapshotPin};
use bytes::Bytes;
use larder_core::manifest::LocatedExtent;
use larder_core::{ChunkId, Error, ErrorKind, Extent, ManifestCursor, ManifestEntry, Node, Result};
use parking_lot::Mutex;
use std::ops::Range;
use std::sync::Arc;

/// Reads the version of a file that was current when the reader was created, even if the file changes
/// afterwards.
pub struct FileReader {
    drive: Arc<Drive>,
    node: Node,
    size_bytes: u64,
    /// For a long file: the manifest pages on the way to the position that was read last.
    trail: Mutex<ManifestCursor>,
    _hold: SnapshotPin,
}

/// The most chunks in one prefetch: 8 MiB of the smallest ones.
const AHEAD_MAX: usize = 128;
/// The number of bytes that have to arrive from a device before a reader gets them: as many as a door sends
/// at once.
const NEXT_BYTES: u64 = 1 << 20;

impl Drive {
    /// Creates a reader for the version that `node` describes. Reads nothing yet.
    ///
    /// # Errors
    /// `IsADirectory` or `Invalid` if the node is not a file; `Corrupt` if its head is inconsistent.
    pub fn reader(self: &Arc<Self>, node: &Node) -> Result<FileReader> {
        // Pin before the manifest is read, so that none of it can be purged from here on.
        let hold = self.commits().hold();
        let head = node.head().ok_or_else(|| {
            let kind = if node.is_folder() { ErrorKind::IsADirectory } else { ErrorKind::Invalid };
            Error::new(kind, format!("node {} is not a file", node.id))
        })?;
        let trail = Mutex::new(ManifestCursor::new(head)?);
        Ok(FileReader {
            drive: self.clone(),
            node: node.clone(),
            size_bytes: head.size_bytes,
            trail,
            _hold: hold,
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

    /// Returns the extent that holds byte `offset`, reading the manifest pages on the way there; `None` at or
    /// after the end of the file.
    pub fn extent(&self, offset: u64) -> Result<Option<LocatedExtent>> {
        let page = |id: &ChunkId| self.drive.contents().chunk(self.node.id, id).map(Some);
        Ok(self.trail.lock().locate(offset, page)?.map(ManifestEntry::located))
    }

    /// Does the same as [`FileReader::extent`], but returns `None` instead of waiting.
    fn try_extent(&self, offset: u64) -> Option<LocatedExtent> {
        match self.trail.try_lock()?.locate(offset, |id: &ChunkId| Ok(self.drive.contents().try_chunk(id))) {
            Ok(Some(ManifestEntry::Extent(located))) => Some(located),
            _ => None,
        }
    }

    /// Appends the bytes of `part`, a part of chunk `id` of this version.
    ///
    /// # Errors
    /// Same as [`FileReader::read`].
    pub(crate) fn part(&self, id: &ChunkId, part: Fragment, into: &mut Vec<u8>) -> Result<()> {
        append_part(id, &self.drive.contents().chunk(self.node.id, id)?, part, into)
    }

    /// Returns bytes from `offset` on: at least one and at most `max_bytes`, but not past the end of a chunk.
    /// Empty only at the end of the file. No bytes are copied.
    ///
    /// # Errors
    /// `Corrupt` if the stored bytes differ from the written ones.
    pub fn read(&self, offset: u64, max_bytes: usize) -> Result<Bytes> {
        let Some(located) = self.extent(offset)? else { return Ok(Bytes::new()) };
        let body = |id: &ChunkId, _| self.drive.contents().chunk(self.node.id, id).map(Some);
        Ok(read_extent(located, offset, max_bytes as u64, body)?.unwrap_or_default())
    }

    /// Does the same as [`FileReader::read`], but returns `None` instead of waiting.
    pub fn try_read(&self, offset: u64, max_bytes: usize) -> Option<Bytes> {
        if offset >= self.size_bytes {
            return Some(Bytes::new());
        }
        read_extent(self.try_extent(offset)?, offset, max_bytes as u64, |id, _| {
            Ok(self.drive.contents().try_chunk(id))
        })
        .ok()?
    }

    /// Does the same as [`FileReader::read`] for a caller that reads on to `end`. Chunks that it takes whole
    /// are not cached, so that their memory, still in the processor's caches, is reused for the next one.
    ///
    /// # Errors
    /// Same as [`FileReader::read`].
    pub fn stream(&self, offset: u64, end: u64) -> Result<Bytes> {
        let body = |id: &ChunkId, whole| {
            if whole {
                self.drive.contents().chunk_once(self.node.id, id).map(Some)
            } else {
                self.drive.contents().chunk(self.node.id, id).map(Some)
            }
        };
        let Some(located) = self.extent(offset)? else { return Ok(Bytes::new()) };
        Ok(read_extent(located, offset, end.saturating_sub(offset), body)?.unwrap_or_default())
    }

    /// Does the same as [`FileReader::stream`], but returns `None` instead of waiting.
    pub fn try_stream(&self, offset: u64, end: u64) -> Option<Bytes> {
        let body = |id: &ChunkId, whole| {
            if whole {
                Ok(self.drive.contents().try_chunk_once(id))
            } else {
                Ok(self.drive.contents().try_chunk(id))
            }
        };
        if offset >= self.size_bytes {
            return Some(Bytes::new());
        }
        read_extent(self.try_extent(offset)?, offset, end.saturating_sub(offset), body).ok()?
    }

    /// Fetches the next bytes of `range` if only a device or the copy has them, and then calls `then`, so
    /// that no thread waits. Returns false, and does not call `then`, if they can be read at once, or if a
    /// read will report why not.
    pub fn fetch_next(&self, range: Range<u64>, then: impl FnOnce(Result<()>) + Send + 'static) -> bool {
        if !self.drive.held().may_fetch() {
            return false;
        }
        let mut listed: Vec<ChunkId> = Vec::new();
        let mut needed = 0;
        let mut at = range.start;
        while at < range.end
            && listed.len() < AHEAD_MAX
            && let Ok(Some(LocatedExtent { start, extent })) = self.extent(at)
        {
            if !extent.id.is_hole() {
                listed.push(extent.id);
            }
            if at < range.start + NEXT_BYTES {
                needed = listed.len();
            }
            at = start + extent.len_bytes;
        }
        let (next, soon) = listed.split_at(needed);
        self.drive.held().fetch_missing(self.node.id, next, soon, then)
    }

    /// Reads or fetches the chunks of `range` in the background, up to the first manifest page that is not in
    /// memory. The call itself takes up to a millisecond for 8 MiB.
    pub fn prefetch(&self, range: Range<u64>) {
        let mut soon = Chunks::new();
        let mut at = range.start;
        while at < range.end && soon.len() < AHEAD_MAX {
            let page = |id: &ChunkId| Ok(self.drive.contents().try_chunk(id));
            let Ok(Some(listed)) = self.trail.lock().locate(at, page) else { break };
            let Extent { id, len_bytes } = listed.located().extent;
            let is_page = matches!(listed, ManifestEntry::Page(_));
            if !id.is_hole() && soon.iter().all(|(other, _)| *other != id) {
                let bytes = if is_page { PAGE_BYTES } else { u32::try_from(len_bytes).unwrap_or(u32::MAX) };
                soon.push((id, bytes));
            }
            if is_page {
                break;
            }
            at = listed.located().start + len_bytes;
        }
        self.drive.contents().read_ahead(self.node.id, soon, ReadContext::default());
    }
}

/// Appends the bytes of `part`, a part of chunk `id`, which has this body.
///
/// # Errors
/// `Corrupt` if the chunk has another length than its extent.
pub(super) fn append_part(id: &ChunkId, body: &[u8], part: Fragment, into: &mut Vec<u8>) -> Result<()> {
    let BackingStore::Chunk { skip, whole, .. } = part.backing else { return Ok(()) };
    if body.len() != whole as usize {
        return Err(Error::corrupt(format!("chunk {id} differs in length from its extent")));
    }
    into.extend_from_slice(&body[skip as usize..skip as usize + part.len as usize]);
    Ok(())
}
