//! Tracks which chunks of a device's cache each project has received.
//!
//! A member can list any chunk in a device-hosted file, so a project's catalog proves nothing. A
//! project therefore passes on to its peers only the chunks that it has fetched or written itself,
//! and its hosted files use no others. See `docs/decisions/0174-chunk-possession.md`.

use super::Projects;
use crate::catalog::PAGE_SIZE;
use crate::chunks::ChunkStore;
use crate::kv_catalog::KvCatalog;
use crate::project_kv::ProjectKv;
use larder_core::{ChunkId, ProjectNumber, Result};
use std::sync::{Arc, OnceLock};

/// The chunks that one project of a device has received.
pub struct ReceivedChunks<C> {
    projects: Arc<Projects<C>>,
    project: ProjectNumber,
    on_added: OnceLock<Box<dyn Fn() + Send + Sync>>,
}

impl<C: ChunkStore + 'static> ReceivedChunks<C> {
    /// Tracks the chunks of `project`.
    pub fn new(projects: Arc<Projects<C>>, project: ProjectNumber) -> Self {
        Self {
            projects,
            project,
            on_added: OnceLock::new(),
        }
    }

    /// Registers `listener`, which is called whenever the project has stored chunks.
    pub fn set_listener(&self, listener: Box<dyn Fn() + Send + Sync>) {
        self.on_added.get_or_init(|| listener);
    }

    /// Records chunks whose bytes the project has just stored.
    pub(crate) fn add(&self, ids: &[ChunkId]) -> Result<()> {
        self.projects.record_received(self.project, ids)?;
        if let Some(listener) = self.on_added.get() {
            listener();
        }
        Ok(())
    }

    /// Returns true if only other projects have received or adopted chunk `id`.
    pub(crate) fn is_foreign(&self, id: &ChunkId) -> Result<bool> {
        let possession = &self.projects.possession;
        Ok(!possession.has_key(self.project, id)? && possession.first_possessor(id)?.is_some())
    }
}

impl<C: ChunkStore + 'static> Projects<C> {
    /// Lets the hosted files of a device's project use all cached chunks that its files and unsent
    /// changes list now. The project does not pass these chunks on to its peers.
    ///
    /// # Errors
    /// `NoSpace`, and errors from reading the project's catalog.
    pub fn adopt_listed_chunks(&self, project: ProjectNumber) -> Result<()> {
        let possession = &self.possession;
        let kv = ProjectKv::new(self.home.kv().clone(), project);
        let mut ids = Vec::new();
        let mut adopted = Ok(());
        let listed = KvCatalog::open_for_salvage(kv).mark(possession.chunks(), |id| {
            if adopted.is_ok() {
                ids.push(*id);
            }
            if ids.len() == PAGE_SIZE {
                adopted = possession.adopt(project, &std::mem::take(&mut ids));
            }
        });
        adopted?;
        possession.adopt(project, &ids)?;
        listed.map(drop)
    }
}
