//! An in-memory project store. It is built on `Projects`, like the on-disk store, so tests are
//! subject to the same rules.

use super::{MemoryChunks, MemoryKv};
use crate::catalog::Catalog;
use crate::chunks::ChunkStore;
use crate::hosted_cache::HostedCache;
use crate::kv_catalog::KvCatalog;
use crate::projects::{ProjectStore, Projects};
use larder_core::{ProjectNumber, Result, Timestamp};
use std::sync::Arc;

/// A server's projects, in memory. The caller supplies the catalog of `home`, so that tests can
/// inject errors into it. All other projects share a separate index.
pub struct MemoryProjects {
    home: Arc<dyn Catalog>,
    kv: Arc<MemoryKv>,
    others: Projects<MemoryChunks>,
}

impl MemoryProjects {
    /// Creates a server whose only project is `home`, with this catalog.
    pub fn new(home: Arc<dyn Catalog>) -> Self {
        let kv = Arc::new(MemoryKv::default());
        let chunks = Arc::new(MemoryChunks::default());
        let leases = chunks.leases().clone();
        // This catalog only supplies the shared index and the owner of the other projects' root
        // folders.
        let placeholder = KvCatalog::open(kv.clone(), Timestamp(0), (0, 0));
        let others = placeholder
            .and_then(|placeholder| Projects::open(Arc::new(placeholder), chunks, leases));
        Self {
            home,
            kv,
            others: others.expect("an in-memory index cannot fail"),
        }
    }

    /// Returns the index shared by all projects other than `home`.
    pub fn kv(&self) -> &Arc<MemoryKv> {
        &self.kv
    }
}

impl ProjectStore for MemoryProjects {
    fn catalog(&self, project: ProjectNumber, at: Timestamp) -> Result<Arc<dyn Catalog>> {
        if project == ProjectNumber::HOME {
            Ok(self.home.clone())
        } else {
            self.others.catalog(project, at)
        }
    }

    fn chunks(&self, project: ProjectNumber) -> Arc<dyn ChunkStore> {
        self.others.chunks(project)
    }

    fn hosted_cache(&self) -> Arc<HostedCache> {
        self.others.hosted_cache()
    }

    fn enable_read_checks(&self, project: ProjectNumber) {
        self.others.enable_read_checks(project);
    }

    fn check_complete(&self) -> Result<()> {
        self.others.check_complete()
    }

    fn purge_project(&self, project: ProjectNumber, limit: usize) -> Result<usize> {
        self.others.purge_project(project, limit)
    }
}
