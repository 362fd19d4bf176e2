//! The chunks of a server as one project may refer to them. `possession` has the records. `put` must keep the
//! order of records and chunks that is described there.

use super::possession::Possession;
use crate::chunks::{ChunkStore, Fetched, Lease, POSSESSED_MAX, Put};
use bytes::Bytes;
use larder_core::{ChunkId, Error, ProjectNumber, Result};
use std::collections::HashSet;
use std::sync::Arc;

/// A store in which chunks that only other projects possess look missing. It still returns their bodies: a
/// reader knows them from a file that it may read. Not so in a project with contents that devices hold
/// ([`ProjectStore::check_reads`](super::ProjectStore::check_reads)).
pub(super) struct ProjectChunks<C> {
    pub(super) project: ProjectNumber,
    pub(super) possession: Arc<Possession<C>>,
}

impl<C: ChunkStore> ProjectChunks<C> {
    fn all(&self) -> &C {
        self.possession.chunks()
    }

    /// Records that the project possesses a chunk of `len` bytes, which `lease` protects. Waits for space as
    /// [`ChunkStore::put`] does.
    fn add(&self, lease: &Lease, id: &ChunkId, len: usize) -> Result<()> {
        let add = || self.possession.add(self.project, std::slice::from_ref(id));
        match add() {
            Err(error) if error.kind().is_full() && lease.waits_for_space() => {
                self.all().check_space(len as u64)?;
                add()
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
        self.all().get(id)
    }

    fn try_get(&self, id: &ChunkId) -> Option<Bytes> {
        let may_read = self.possession.may_read(self.project, id).unwrap_or_default();
        if may_read { self.all().try_get(id) } else { None }
    }

    fn prefetch(&self, ids: &[ChunkId]) {
        self.all().prefetch(ids);
    }

    fn has_evicted(&self) -> bool {
        self.all().has_evicted()
    }

    fn fetch(&self, ids: &[ChunkId], then: Fetched) -> Option<Fetched> {
        self.all().fetch(ids, then)
    }

    fn put(&self, lease: &Lease, id: &ChunkId, body: &[u8]) -> Result<Put> {
        if self.project != ProjectNumber::HOME {
            lease.hold(id);
            self.add(lease, id, body.len())?;
            return self.all().put(lease, id, body);
        }
        let put = self.all().put(lease, id, body)?;
        self.add(lease, id, body.len())?;
        Ok(put)
    }

    fn repair(&self, lease: &Lease, id: &ChunkId, body: &[u8]) -> Result<()> {
        match self.put(lease, id, body)? {
            Put::New { .. } => Ok(()),
            Put::Known => self.all().repair(lease, id, body),
        }
    }

    fn missing(&self, ids: &[ChunkId]) -> Result<Vec<ChunkId>> {
        let absent = self.all().missing(ids)?;
        if self.possession.is_all_of(self.project) {
            return Ok(absent);
        }
        let absent: HashSet<ChunkId> = absent.into_iter().collect();
        let mut missing = Vec::new();
        for id in ids {
            if absent.contains(id) || !self.possession.has(self.project, id)? {
                missing.push(*id);
            }
        }
        Ok(missing)
    }

    fn lengths(&self, ids: &[ChunkId]) -> Result<Vec<Option<u64>>> {
        let mut lengths = self.all().lengths(ids)?;
        if self.possession.is_all_of(self.project) {
            return Ok(lengths);
        }
        for (length, id) in lengths.iter_mut().zip(ids) {
            if length.is_some() && !self.possession.has(self.project, id)? {
                *length = None;
            }
        }
        Ok(lengths)
    }

    fn check_index(&self) -> Result<()> {
        self.all().check_index()
    }

    fn sync(&self) -> Result<()> {
        self.all().sync()
    }

    fn sync_to(&self, position: u64) -> Result<()> {
        self.possession.sync_to(position)
    }

    fn lease(&self) -> Lease {
        self.all().lease()
    }

    fn available_bytes(&self) -> Result<Option<u64>> {
        self.all().available_bytes()
    }

    fn check_space(&self, len: u64) -> Result<()> {
        self.all().check_space(len)
    }

    fn possess(&self, ids: &[ChunkId]) -> Result<()> {
        if ids.len() > POSSESSED_MAX {
            return Err(Error::invalid(format!("{} chunks, at most {POSSESSED_MAX}", ids.len())));
        }
        self.possession.add(self.project, ids)
    }

    fn has_waiting_writer(&self) -> bool {
        self.all().has_waiting_writer()
    }
}
