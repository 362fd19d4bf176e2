//! Reads local files, compares them with the server's versions, and uploads their chunks. A file
//! that changes while being read is skipped and read again in a later round. Once the chunks are on
//! the server, `send` commits the files.

use super::entry::EntryStat;
use super::root::LocalRoot;
use super::summary::is_server_failure;
use super::uplink::{OutgoingChunk, OutgoingFile, Uplink};
use crate::chunks::fetch_manifest;
use crate::local_transfers::LocalTransfer;
use crate::parallel::MAX_THREADS;
use crate::parallel_chunker::{KnownChunks, ZERO_CHUNK};
use bytes::Bytes;
use larder_core::{ChunkId, Error, ManifestBuilder, ManifestRoot, NodeId, Result, chunker, stop};
use larder_device_proto::{MAX_MISSING_QUERY_IDS, MAX_UPLOAD_BYTES, Origin};
use larder_policy::folder_sync::{ChangeToken, Item, ItemContent, TreePath};
use std::collections::{HashMap, HashSet, VecDeque};
use std::os::unix::fs::MetadataExt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::{Scope, ScopedJoinHandle};
use tracing::Span;

/// The unit of `st_blocks`. Source: stat(3type).
const BLOCK_BYTES: u64 = 512;

/// A local file, together with its change token at the time it was compared.
pub(super) struct ComparedFile<'a> {
    pub(super) root: &'a LocalRoot,
    pub(super) path: &'a [u8],
    pub(super) change_token: ChangeToken,
}

impl ComparedFile<'_> {
    /// Returns the file's disk usage in bytes, which is less than its length if it has holes.
    fn stored_bytes(&self) -> Result<u64> {
        let file = self.root.entry(self.path).and_then(|entry| entry.open());
        let found = file
            .and_then(|file| file.metadata())
            .map_err(|e| LocalRoot::io_error(self.path, e))?;
        Ok(self
            .change_token
            .size_bytes
            .min(found.blocks().saturating_mul(BLOCK_BYTES)))
    }

    /// Chunks the file, passes its chunks and manifest pages to `keep`, and returns the manifest
    /// root. If the file's content is identical to the version that `known_chunks` describes, the
    /// root is identical too, even if the server chose different chunk boundaries.
    ///
    /// In a sparse file, long runs of zeros become holes.
    ///
    /// # Errors
    /// `Conflict` if the file changed before or during the read, or any error from `keep` or local
    /// I/O.
    pub(super) fn read(
        &self,
        known_chunks: &KnownChunks,
        keep: impl FnMut(ChunkId, &[u8]) -> Result<()>,
    ) -> Result<ManifestRoot> {
        let size_bytes = self.change_token.size_bytes;
        let is_sparse =
            size_bytes >= chunker::MAX_BYTES as u64 && self.stored_bytes()? < size_bytes;
        self.chunk(known_chunks, is_sparse, keep)
    }

    /// Returns the manifest root by which the planner compares the file with `remote`, the server's
    /// version, and with `base`, the version that was last synced.
    ///
    /// # Errors
    /// As for [`ComparedFile::read`], and errors from the server.
    pub(super) fn identify(
        &self,
        origin: &dyn Origin,
        remote: Option<&Item>,
        base: Option<&Item>,
    ) -> Result<ManifestRoot> {
        let found = self.read(&known_chunks(origin, remote)?, |_, _| Ok(()))?;
        let Some(ItemContent::File(synced)) = base.map(|base| &base.content) else {
            return Ok(found);
        };
        let is_remote = matches!(
            remote.map(|remote| &remote.content),
            Some(ItemContent::File(root)) if *root == found
        );
        if is_remote || found == *synced || found.size_bytes != synced.size_bytes {
            return Ok(found);
        }

        // The same zeros can be a hole in one version and chunks in another. An unchanged file must
        // not look edited because of that, so read it again the way that `base` was stored.
        if has_holes(&found) || has_holes(synced) {
            let base_chunks = known_chunks(origin, base)?;
            if self.chunk(&base_chunks, has_holes(synced), |_, _| Ok(()))? == *synced {
                return Ok(synced.clone());
            }
        }
        Ok(found)
    }

    /// Like [`ComparedFile::read`], but the caller decides whether the file counts as sparse.
    fn chunk(
        &self,
        known_chunks: &KnownChunks,
        is_sparse: bool,
        mut keep: impl FnMut(ChunkId, &[u8]) -> Result<()>,
    ) -> Result<ManifestRoot> {
        let io_error = |e| LocalRoot::io_error(self.path, e);
        let file = self
            .root
            .entry(self.path)
            .and_then(|entry| entry.open())
            .map_err(io_error)?;
        let check_unchanged = || match EntryStat::read(&file) {
            Ok(found) if found.change_token == self.change_token => Ok(()),
            _ => Err(Error::conflict("it changed while it was being read")),
        };
        check_unchanged()?;

        // If the server's version stores its zeros, so must this version, or the two would differ.
        let makes_holes = is_sparse && !known_chunks.contains(&ZERO_CHUNK);

        let size_bytes = self.change_token.size_bytes;
        let mut builder = ManifestBuilder::default();
        known_chunks.chunk_file(&file, size_bytes, io_error, |id, body| {
            let id = if makes_holes && id == *ZERO_CHUNK {
                ChunkId::HOLE
            } else {
                id
            };
            builder.push(id, body.len() as u64, &mut keep)?;
            if id.is_hole() { Ok(()) } else { keep(id, body) }
        })?;
        let manifest_root = builder.finish(keep)?;
        check_unchanged()?;
        Ok(manifest_root)
    }
}

fn has_holes(root: &ManifestRoot) -> bool {
    root.allocated_bytes < root.size_bytes
}

/// Returns the chunks of the server's version of a file. The result is empty if the item is not a
/// file, or if the server no longer has its manifest.
pub(super) fn known_chunks(origin: &dyn Origin, remote: Option<&Item>) -> Result<KnownChunks> {
    let Some(Item {
        id,
        content: ItemContent::File(manifest_root),
        ..
    }) = remote
    else {
        return Ok(KnownChunks::default());
    };
    match fetch_manifest(origin, NodeId(id.number), manifest_root) {
        Err(error) if is_server_failure(&error) => Err(error),
        manifest => Ok(manifest.map(KnownChunks::new).unwrap_or_default()),
    }
}

/// A batch of chunks waiting to be uploaded. Only the chunks that the server reports as missing are
/// sent.
///
/// A full batch is sent by another thread, so that reading a large file overlaps with several
/// requests.
pub(super) struct ChunkBatch<'scope, 'env> {
    scope: &'scope Scope<'scope, 'env>,
    origin: &'env dyn Origin,
    files: HashMap<TreePath, Arc<OutgoingFile>>,
    pending: Vec<OutgoingChunk>,
    pending_bytes: usize,
    /// The threads that are sending full batches, oldest first.
    in_flight: VecDeque<ScopedJoinHandle<'scope, Result<()>>>,
    uplink: &'env Uplink,
    sent_bytes: Arc<AtomicU64>,
    /// A progress callback that receives byte counts once the server has the bytes.
    report: &'env (dyn Fn(u64) + Sync),
}

impl Drop for ChunkBatch<'_, '_> {
    fn drop(&mut self) {
        self.uplink.batch_count.fetch_sub(1, Ordering::Relaxed);
    }
}

impl<'scope, 'env> ChunkBatch<'scope, 'env> {
    /// Returns an empty batch.
    pub(super) fn new(
        scope: &'scope Scope<'scope, 'env>,
        origin: &'env dyn Origin,
        uplink: &'env Uplink,
        report: &'env (dyn Fn(u64) + Sync),
    ) -> Self {
        uplink.batch_count.fetch_add(1, Ordering::Relaxed);
        let in_flight = VecDeque::new();
        Self {
            scope,
            origin,
            files: HashMap::new(),
            pending: Vec::new(),
            pending_bytes: 0,
            in_flight,
            uplink,
            sent_bytes: Arc::default(),
            report,
        }
    }

    /// Returns the bytes that were sent so far.
    pub(super) fn sent_bytes(&self) -> u64 {
        self.sent_bytes.load(Ordering::Relaxed)
    }

    /// Fails if the file at `path` was paused, canceled or deleted during its upload. Call this
    /// after [`ChunkBatch::flush`], and before committing the file.
    pub(super) fn check_file(&self, path: &[u8]) -> Result<()> {
        self.files.get(path).map_or(Ok(()), |file| file.check())
    }

    /// Reads a file, queues the chunks that the server may be missing, and returns the manifest
    /// root. `remote` is the server's version of the file.
    ///
    /// # Errors
    /// As for [`ComparedFile::read`]. Also `NoSpace` if a large file would exceed a quota, or any
    /// error from the server.
    pub(super) fn add_file(
        &mut self,
        file: &ComparedFile<'_>,
        remote: Option<&Item>,
        transfer: &Arc<LocalTransfer>,
    ) -> Result<ManifestRoot> {
        transfer.check()?;
        let absolute = file.root.absolute(file.path);
        let size_bytes = file.change_token.size_bytes;
        let outgoing = Arc::new(OutgoingFile::new(transfer.clone(), absolute, size_bytes));
        self.files.insert(file.path.to_vec(), outgoing.clone());

        let known = known_chunks(self.origin, remote)?;

        // For a large file, it is worth making extra requests up front, to check the quota and
        // whether the server has the chunks of its own version. It may not have them, because they
        // can be hosted on another device. Small files skip both checks, and their chunks are
        // checked with the rest of the batch.
        let is_large = size_bytes > MAX_UPLOAD_BYTES as u64;
        if is_large {
            self.check_quota(file, remote)?;
        }
        let server_has_known_chunks = is_large && self.server_has_all(known.ids())?;

        let manifest_root = file.read(&known, |id, body| {
            stop::check()?;
            outgoing.check()?;
            if server_has_known_chunks && known.contains(&id) {
                transfer.record_skipped(body.len() as u64);
                (self.report)(body.len() as u64);
                Ok(())
            } else {
                self.add(OutgoingChunk {
                    id,
                    body: Bytes::copy_from_slice(body),
                    file: outgoing.clone(),
                })
            }
        })?;

        // Holes count as progress, although there is nothing to send.
        let hole_bytes = manifest_root.size_bytes - manifest_root.allocated_bytes;
        if hole_bytes > 0 {
            transfer.record_skipped(hole_bytes);
            (self.report)(hole_bytes);
        }
        Ok(manifest_root)
    }

    /// Checks that a large file fits the quota before reading and uploading it.
    fn check_quota(&self, file: &ComparedFile<'_>, remote: Option<&Item>) -> Result<()> {
        let growth_bytes =
            min_growth_bytes(file.stored_bytes()?, remote.map(|remote| &remote.content));
        if growth_bytes > MAX_UPLOAD_BYTES as u64 {
            self.origin.check_quota(growth_bytes)
        } else {
            Ok(())
        }
    }

    /// Adds a chunk, sending the batch first if it is full.
    fn add(&mut self, chunk: OutgoingChunk) -> Result<()> {
        if self.pending_bytes + chunk.body.len() > MAX_UPLOAD_BYTES
            || self.pending.len() == MAX_MISSING_QUERY_IDS
        {
            self.send_in_background()?;
        }
        self.pending_bytes += chunk.body.len();
        self.pending.push(chunk);
        Ok(())
    }

    /// Empties the batch, and returns a function that sends the chunks that the server lacks.
    fn take_pending(&mut self) -> impl FnOnce() -> Result<()> + Send + use<'env> {
        let chunks = std::mem::take(&mut self.pending);
        self.pending_bytes = 0;

        let Self {
            origin,
            uplink,
            report,
            ..
        } = *self;
        let sent_bytes = self.sent_bytes.clone();
        move || {
            let missing = missing(origin, chunks.iter().map(|chunk| chunk.id).collect())?;
            uplink.send(origin, chunks, missing, &sent_bytes, report)
        }
    }

    fn send_in_background(&mut self) -> Result<()> {
        let max_threads = (MAX_THREADS / self.uplink.batch_count.load(Ordering::Relaxed)).max(1);
        // Make room for the thread that is about to start.
        self.wait_for_all_but(max_threads - 1)?;

        let send = self.take_pending();
        let span = Span::current();
        let thread = std::thread::Builder::new().name("larder-upload".into());
        let thread = thread.spawn_scoped(self.scope, move || span.in_scope(send));
        self.in_flight
            .push_back(thread.map_err(|e| Error::io("cannot start a thread", e))?);
        Ok(())
    }

    /// Waits until at most `count` batches are in flight, and returns the first error.
    fn wait_for_all_but(&mut self, count: usize) -> Result<()> {
        let mut outcome = Ok(());
        let excess = self.in_flight.len().saturating_sub(count);
        for thread in self.in_flight.drain(..excess) {
            let sent = thread
                .join()
                .unwrap_or_else(|panic| std::panic::resume_unwind(panic));
            outcome = outcome.and(sent);
        }
        outcome
    }

    /// Sends the remaining chunks, and waits until the server has all chunks.
    pub(super) fn flush(&mut self) -> Result<()> {
        let send = self.take_pending();
        let sent = send();
        self.wait_for_all_but(0)?;
        sent
    }

    /// Returns true if the server has all these chunks.
    fn server_has_all(&self, mut ids: impl Iterator<Item = ChunkId>) -> Result<bool> {
        loop {
            let batch: Vec<ChunkId> = ids.by_ref().take(MAX_MISSING_QUERY_IDS).collect();
            if batch.is_empty() {
                return Ok(true);
            }
            if !missing(self.origin, batch)?.is_empty() {
                return Ok(false);
            }
        }
    }
}

/// Returns the chunks in `ids` that the server is missing. `ids` may contain at most
/// [`MAX_MISSING_QUERY_IDS`] chunks.
pub(super) fn missing(origin: &dyn Origin, mut ids: Vec<ChunkId>) -> Result<HashSet<ChunkId>> {
    ids.sort_unstable();
    ids.dedup();
    let missing = if ids.is_empty() {
        Vec::new()
    } else {
        origin.missing(&ids)?
    };
    Ok(missing.into_iter().collect())
}

/// Returns a lower bound on how much the server's file will grow. `stored_bytes` is the local
/// file's disk usage. The local file may store zeros where the server's has holes, and those remain
/// holes.
fn min_growth_bytes(stored_bytes: u64, remote: Option<&ItemContent>) -> u64 {
    stored_bytes.saturating_sub(remote.map_or(0, ItemContent::size_bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn holes_on_the_server_need_no_space() {
        let remote = ManifestRoot {
            size_bytes: 100,
            allocated_bytes: 10,
            ..ManifestRoot::default()
        };
        let remote = ItemContent::File(remote);
        assert_eq!(min_growth_bytes(100, Some(&remote)), 0);
        assert_eq!(min_growth_bytes(130, Some(&remote)), 30);
        assert_eq!(min_growth_bytes(100, None), 100);
    }
}
