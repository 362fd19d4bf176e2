//! The stored chunks that one file may use.
//!
//! All projects of a device share its cache. The server has checked that an ordinary file lists only
//! chunks of its own project, but a device-hosted file can list any. For example, Ben publishes a
//! file with the hashes of Anna's private letter. If her mount filled it from the cache, a copy of
//! that file would upload the letter. A hosted file therefore has to fetch such chunks from its host.

use bytes::Bytes;
use larder_core::{ChunkId, Error, NodeId, Result};
use larder_store::{Catalog, ChunkStore};
use std::collections::HashSet;

/// A project's chunk store, as one file sees it.
#[derive(Clone, Copy)]
pub struct FileChunks<'a> {
    /// The project's chunks.
    pub store: &'a dyn ChunkStore,
    /// True if a device hosts the file's content.
    pub is_hosted: bool,
}

impl<'a> FileChunks<'a> {
    /// Returns the chunks that `file` may use. On a server, these are all chunks of `store`, which
    /// checks possession itself.
    ///
    /// # Errors
    /// Catalog errors.
    pub fn of(catalog: &dyn Catalog, store: &'a dyn ChunkStore, file: NodeId) -> Result<Self> {
        let is_hosted = match catalog.outbox() {
            Some(outbox) => outbox.is_hosted(file)?,
            None => false,
        };
        Ok(Self { store, is_hosted })
    }

    /// Returns true if the file must not use the stored copy of chunk `id`.
    pub(crate) fn is_withheld(self, id: &ChunkId) -> Result<bool> {
        Ok(self.is_hosted && self.store.is_foreign(id)?)
    }

    /// Like [`ChunkStore::get`].
    ///
    /// # Errors
    /// Also `NotFound` for a chunk that is withheld.
    pub fn get(self, id: &ChunkId) -> Result<Bytes> {
        if self.is_withheld(id)? {
            return Err(Error::not_found(format!("chunk {id} is not stored")));
        }
        self.store.get(id)
    }

    /// Like [`ChunkStore::missing`], but also returns the chunks that are withheld.
    pub(crate) fn missing(self, ids: &[ChunkId]) -> Result<Vec<ChunkId>> {
        let absent = self.store.missing(ids)?;
        if !self.is_hosted || absent.len() == ids.len() {
            return Ok(absent);
        }

        let absent: HashSet<ChunkId> = absent.into_iter().collect();
        let mut missing = Vec::new();
        for id in ids {
            if absent.contains(id) || self.is_withheld(id)? {
                missing.push(*id);
            }
        }
        Ok(missing)
    }
}
