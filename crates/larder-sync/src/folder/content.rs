//! Reads local files, compares them with the server's files, and sends their chunks. A file that changes
//! while it is read is not sent: a later round reads it again. `send` commits the files whose chunks are at
//! the server.

use super::entry::EntryStat;
use super::root::Root;
use super::summary::concerns_server;
use crate::chunks::fetch_manifest;
use crate::cutter::KnownChunks;
use bytes::Bytes;
use larder_core::{ChunkId, Error, Head, HeadBuilder, NodeId, Result};
use larder_policy::folder_sync::{Item, ItemContent, Stamp};
use larder_protocol::{ASKED_MAX, Origin, SENT_MAX_BYTES};
use std::collections::HashSet;
use std::os::unix::fs::MetadataExt;

/// The unit of `st_blocks`. Source: stat(3type).
const BLOCK_BYTES: u64 = 512;

/// A local file in the state in which it was compared.
pub(super) struct ComparedFile<'a> {
    pub(super) root: &'a Root,
    pub(super) path: &'a [u8],
    pub(super) stamp: Stamp,
}

impl ComparedFile<'_> {
    /// Returns the bytes that the file takes on the disk: its length, or less if it has holes.
    fn stored_bytes(&self) -> Result<u64> {
        let file = self.root.entry(self.path).and_then(|entry| entry.open());
        let found = file.and_then(|file| file.metadata()).map_err(|e| Root::failed(self.path, e))?;
        Ok(self.stamp.size_bytes.min(found.blocks().saturating_mul(BLOCK_BYTES)))
    }

    /// Reads the file, and passes its chunks and the pages of its manifest to `keep`. Returns the head of the
    /// manifest. It equals that of `known` if the bytes are the same, also if the server cut them elsewhere.
    ///
    /// # Errors
    /// `Conflict` if the file has changed, also while it is read; errors from `keep` and of the disk.
    pub(super) fn read(
        &self,
        known: &KnownChunks,
        mut keep: impl FnMut(ChunkId, &[u8]) -> Result<()>,
    ) -> Result<Head> {
        let failed = |e| Root::failed(self.path, e);
        let file = self.root.entry(self.path).and_then(|entry| entry.open()).map_err(failed)?;
        let check = || match EntryStat::read(&file) {
            Ok(found) if found.stamp == self.stamp => Ok(()),
            _ => Err(Error::conflict("it was changed while it was read")),
        };
        check()?;
        let mut head = HeadBuilder::default();
        known.cut_file(&file, self.stamp.size_bytes, failed, |id, body| {
            head.push(id, body.len() as u64, &mut keep)?;
            if id.is_hole() { Ok(()) } else { keep(id, body) }
        })?;
        let head = head.finish(keep)?;
        check().map(|()| head)
    }
}

/// Returns the chunks of a file at the server. The result is empty if it is not a file, or if the server does
/// not have the list any more.
pub(super) fn known_chunks(origin: &dyn Origin, remote: Option<&Item>) -> Result<KnownChunks> {
    let Some(Item { id, content: ItemContent::File(head), .. }) = remote else {
        return Ok(KnownChunks::default());
    };
    match fetch_manifest(origin, NodeId(id.number), head) {
        Err(error) if concerns_server(&error) => Err(error),
        manifest => Ok(manifest.map(KnownChunks::new).unwrap_or_default()),
    }
}

/// Chunks that wait to be sent together. The server says which of them it lacks.
pub(super) struct ChunkBatch<'a> {
    origin: &'a dyn Origin,
    waiting: Vec<(ChunkId, Bytes)>,
    bytes: usize,
    /// Bytes that were sent so far.
    pub(super) sent_bytes: u64,
    /// Gets the bytes of the files as they are read.
    report: &'a dyn Fn(u64),
}

impl<'a> ChunkBatch<'a> {
    /// Returns an empty batch.
    pub(super) fn new(origin: &'a dyn Origin, report: &'a dyn Fn(u64)) -> Self {
        Self { origin, waiting: Vec::new(), bytes: 0, sent_bytes: 0, report }
    }

    /// Reads a file, and adds the chunks that the server may lack. `remote` is the file there. Returns the
    /// head of the manifest.
    ///
    /// # Errors
    /// As for [`ComparedFile::read`]; `NoSpace` if a quota has no room for a large file; errors from the
    /// server.
    pub(super) fn add_file(&mut self, file: &ComparedFile<'_>, remote: Option<&Item>) -> Result<Head> {
        let known = known_chunks(self.origin, remote)?;
        // Smaller files share their requests with others. The server may lack what another device holds.
        let is_large = file.stamp.size_bytes > SENT_MAX_BYTES as u64;
        if is_large {
            self.check_room(file, remote)?;
        }
        let is_there = is_large && self.are_stored(known.ids())?;
        file.read(&known, |id, body| {
            (self.report)(body.len() as u64);
            if is_there && known.has(&id) { Ok(()) } else { self.add(id, Bytes::copy_from_slice(body)) }
        })
    }

    /// Checks that a quota has room for a large file, before it is read and sent.
    fn check_room(&self, file: &ComparedFile<'_>, remote: Option<&Item>) -> Result<()> {
        let growth_bytes = least_growth_bytes(file.stored_bytes()?, remote.map(|remote| &remote.content));
        if growth_bytes > SENT_MAX_BYTES as u64 { self.origin.check_room(growth_bytes) } else { Ok(()) }
    }

    /// Adds a chunk, and sends the others first if there are enough of them.
    fn add(&mut self, id: ChunkId, body: Bytes) -> Result<()> {
        if self.bytes + body.len() > SENT_MAX_BYTES || self.waiting.len() == ASKED_MAX {
            self.send()?;
        }
        self.bytes += body.len();
        self.waiting.push((id, body));
        Ok(())
    }

    /// Sends the chunks that the server lacks.
    pub(super) fn send(&mut self) -> Result<()> {
        let waiting = std::mem::take(&mut self.waiting);
        self.bytes = 0;
        let mut missing = self.missing(waiting.iter().map(|(id, _)| *id).collect())?;
        let bodies = waiting.into_iter().filter(|(id, _)| missing.remove(id));
        let bodies: Vec<Bytes> = bodies.map(|(_, body)| body).collect();
        if !bodies.is_empty() {
            self.origin.send(&bodies)?;
            self.sent_bytes += bodies.iter().map(|body| body.len() as u64).sum::<u64>();
        }
        Ok(())
    }

    /// Returns true if the server has all these chunks.
    fn are_stored(&self, mut ids: impl Iterator<Item = ChunkId>) -> Result<bool> {
        loop {
            let some: Vec<ChunkId> = ids.by_ref().take(ASKED_MAX).collect();
            if some.is_empty() {
                return Ok(true);
            }
            if !self.missing(some)?.is_empty() {
                return Ok(false);
            }
        }
    }

    /// Returns those of up to [`ASKED_MAX`] chunks that the server lacks.
    fn missing(&self, mut ids: Vec<ChunkId>) -> Result<HashSet<ChunkId>> {
        ids.sort_unstable();
        ids.dedup();
        let missing = if ids.is_empty() { Vec::new() } else { self.origin.missing(&ids)? };
        Ok(missing.into_iter().collect())
    }
}

/// Returns by how many bytes the file at the server grows at least. The local one takes `stored_bytes` on its
/// disk. It may have zeros where the other has holes, and these remain holes.
fn least_growth_bytes(stored_bytes: u64, there: Option<&ItemContent>) -> u64 {
    stored_bytes.saturating_sub(there.map_or(0, ItemContent::size_bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn holes_at_the_server_need_no_room() {
        let there = Head { size_bytes: 100, allocated_bytes: 10, ..Head::default() };
        let there = ItemContent::File(there);
        assert_eq!(least_growth_bytes(100, Some(&there)), 0);
        assert_eq!(least_growth_bytes(130, Some(&there)), 30);
        assert_eq!(least_growth_bytes(100, None), 100);
    }
}
