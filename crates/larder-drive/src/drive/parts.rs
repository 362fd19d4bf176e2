//! Hands out the parts of a drive. They check nothing: changes of files go through [`Drive::commit`].

use crate::components::jitter;
use crate::{Clock, Drive, FilesInUse, UnsavedFiles};
use larder_core::Timestamp;
use larder_store::{Catalog, ChunkStore};
use std::sync::Arc;

impl Drive {
    /// Returns the catalog. Commits must go through [`Drive::commit`] instead.
    pub fn catalog(&self) -> &dyn Catalog {
        &*self.parts.catalog
    }

    /// Returns the catalog for versioned records only, which no door shows and no lock binds.
    pub fn catalog_of_records(&self) -> Arc<dyn Catalog> {
        self.parts.catalog.clone()
    }

    /// Returns the chunk store. Reads should go through [`Drive::chunk`] instead.
    pub fn chunks(&self) -> &dyn ChunkStore {
        &*self.parts.chunks
    }

    /// Returns the clock.
    pub fn clock(&self) -> &Clock {
        &self.parts.clock
    }

    /// Returns the current time.
    pub fn now(&self) -> Timestamp {
        self.parts.clock.now()
    }

    /// Returns the files that mounts have open for writing or locked.
    pub fn files_in_use(&self) -> &FilesInUse {
        &self.busy
    }

    /// Returns the files whose written bytes could not be stored.
    pub fn unsaved(&self) -> &UnsavedFiles {
        &self.unsaved
    }

    /// Returns the jitter of a retry, for [`larder_policy::Retry`].
    pub fn jitter(&self) -> u32 {
        jitter(self.parts.random)
    }
}
