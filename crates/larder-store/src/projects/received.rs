//! Tracks which chunks of a device's cache each project has received.
//!
//! A member can list any chunk in a device-hosted file, so a project's catalog proves nothing. A
//! project therefore passes on to its peers only the chunks that it has fetched or written itself,
//! and its hosted files use no others. See `docs/decisions/0174-chunk-possession.md`.

use super::Projects;
use crate::chunks::ChunkStore;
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

    /// Returns true if only other projects have received chunk `id`. A chunk without any record is
    /// not foreign, because 0.1.0 lost its latest records in a crash.
    pub(crate) fn is_foreign(&self, id: &ChunkId) -> Result<bool> {
        let possession = &self.projects.possession;
        Ok(!possession.possesses(self.project, id)? && possession.first_possessor(id)?.is_some())
    }
}
