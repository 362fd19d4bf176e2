//! One project's view of a server's chunks. The `possession` module records which project possesses
//! which chunk, and explains the order in which `put` must write those records and the chunks.

use super::possession::Possession;
use crate::catalog::PurgedContent;
use crate::chunks::{ChunkStore, FetchCallback, Lease, MAX_POSSESS_CHUNKS, PutOutcome};
use bytes::Bytes;
use larder_core::{ChunkId, Error, ProjectNumber, Result};
use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// A chunk store that reports chunks possessed only by other projects as missing. `get` still
/// returns any chunk, because readers only learn chunk ids from files they may read. That does not
/// hold in a project with device-hosted content, where reads are checked too
/// ([`ProjectStore::enable_read_checks`](super::ProjectStore::enable_read_checks)).
pub(super) struct ProjectChunks<C> {
    pub(super) project: ProjectNumber,
    pub(super) possession: Arc<Possession<C>>,
}

impl<C: ChunkStore> ProjectChunks<C> {
    fn shared(&self) -> &C {
        self.possession.chunks()
    }

    /// Records that the project possesses a chunk of `len` bytes, which `lease` protects. Waits for
    /// space as [`ChunkStore::put`] does.
    fn record_possession(&self, lease: &Lease, id: &ChunkId, len: usize) -> Result<()> {
        let record_possession = || self.possession.add(self.project, std::slice::from_ref(id));
        match record_possession() {
            Err(error) if error.kind().is_full() && lease.waits_for_space() => {
                // `check_space` waits for garbage collection if that may help.
                self.shared().check_space(len as u64)?;
                record_possession()
            }
            added => added,
        }
    }
}

impl<C: ChunkStore> ChunkStore for ProjectChunks<C> {
    fn get(&self, id: &ChunkId) -> Result<Bytes> {
        if !self.possession.may_read(self.project, id)? {
            return Err(Error::not_found(format!("chunk {id} is not stored")));
        }
        self.shared().get(id)
    }

    fn is_compressed(&self, id: &ChunkId) -> bool {
        self.shared().is_compressed(id)
            && self.possession.may_read(self.project, id).unwrap_or(false)
    }

    fn get_compressed(&self, id: &ChunkId) -> Result<Option<Bytes>> {
        if self.possession.may_read(self.project, id)? {
            self.shared().get_compressed(id)
        } else {
            Ok(None)
        }
    }

    fn try_get(&self, id: &ChunkId) -> Option<Bytes> {
        let may_read = self.possession.may_read(self.project, id).unwrap_or(false);
        if may_read {
            self.shared().try_get(id)
        } else {
            None
        }
    }

    fn read_ahead(&self, ids: &[ChunkId]) {
        self.shared().read_ahead(ids);
    }

    fn has_offloaded(&self) -> bool {
        self.shared().has_offloaded()
    }

    fn is_offloaded(&self, id: &ChunkId) -> bool {
        self.shared().is_offloaded(id)
    }

    fn fetch(&self, ids: &[ChunkId], on_done: FetchCallback) -> Option<FetchCallback> {
        self.shared().fetch(ids, on_done)
    }

    fn put(&self, lease: &Lease, id: &ChunkId, body: &[u8]) -> Result<PutOutcome> {
        // A stored chunk without possession records belongs to `home`, so any other project must
        // add its record before it stores the chunk.
        if self.project != ProjectNumber::HOME {
            lease.protect(id);
            self.record_possession(lease, id, body.len())?;
            return self.shared().put(lease, id, body);
        }
        let outcome = self.shared().put(lease, id, body)?;
        self.record_possession(lease, id, body.len())?;
        Ok(outcome)
    }

    fn repair(&self, lease: &Lease, id: &ChunkId, body: &[u8]) -> Result<()> {
        match self.put(lease, id, body)? {
            PutOutcome::New { .. } => Ok(()),
            PutOutcome::Duplicate => self.shared().repair(lease, id, body),
        }
    }

    fn missing(&self, ids: &[ChunkId]) -> Result<Vec<ChunkId>> {
        let absent = self.shared().missing(ids)?;
        if self.possession.possesses_all(self.project) {
            return Ok(absent);
        }
        let absent: HashSet<ChunkId> = absent.into_iter().collect();
        let mut missing = Vec::new();
        for id in ids {
            if absent.contains(id) || !self.possession.possesses(self.project, id)? {
                missing.push(*id);
            }
        }
        Ok(missing)
    }

    fn lengths(&self, ids: &[ChunkId]) -> Result<Vec<Option<u64>>> {
        let mut lengths = self.shared().lengths(ids)?;
        if self.possession.possesses_all(self.project) {
            return Ok(lengths);
        }
        for (length, id) in lengths.iter_mut().zip(ids) {
            if length.is_some() && !self.possession.possesses(self.project, id)? {
                *length = None;
            }
        }
        Ok(lengths)
    }

    fn check_index(&self) -> Result<()> {
        self.shared().check_index()
    }

    fn check_writable(&self) -> Result<()> {
        self.shared().check_writable()
    }

    fn sync(&self) -> Result<()> {
        self.shared().sync()
    }

    fn sync_to(&self, position: u64) -> Result<()> {
        self.possession.sync_to(position)
    }

    fn lease(&self) -> Lease {
        self.shared().lease()
    }

    fn available_bytes(&self) -> Result<Option<u64>> {
        self.shared().available_bytes()
    }

    fn check_space(&self, len: u64) -> Result<()> {
        self.shared().check_space(len)
    }

    fn possess(&self, ids: &[ChunkId]) -> Result<()> {
        if ids.len() > MAX_POSSESS_CHUNKS {
            return Err(Error::invalid(format!(
                "too many chunks: {}, at most {MAX_POSSESS_CHUNKS}",
                ids.len()
            )));
        }
        self.possession.add(self.project, ids)
    }

    fn doubt_possession(&self, purged: &[PurgedContent]) {
        self.possession.doubt(self.project, purged);
    }

    fn note_expiry(&self) {
        let doubts = self.possession.doubts().of(self.project);
        doubts.has_expired.store(true, Ordering::SeqCst);
    }

    fn verify_possession(&self, ids: &[ChunkId]) -> Result<()> {
        self.possession.verify(self.project, ids)
    }
}
