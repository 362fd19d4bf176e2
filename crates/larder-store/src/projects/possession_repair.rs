//! Repairs possession records by comparing the chunks that a project's files reference with the
//! chunks it possesses.

use super::possession::Possession;
use crate::chunks::ChunkStore;
use larder_core::{ChunkId, ProjectNumber};

/// The maximum number of chunks compared per batch (2 MiB). Each batch is checked in index order.
const MAX_BATCH_CHUNKS: usize = 65_536;

/// A batch of referenced chunks from one project, waiting to be compared.
pub(super) struct PossessionRepair<'a, C> {
    possession: &'a Possession<C>,
    project: ProjectNumber,
    ids: Vec<ChunkId>,
}

impl<'a, C: ChunkStore> PossessionRepair<'a, C> {
    pub(super) fn new(possession: &'a Possession<C>) -> Self {
        Self {
            possession,
            project: ProjectNumber::HOME,
            ids: Vec::new(),
        }
    }

    /// Adds a chunk referenced by `project`.
    pub(super) fn add(&mut self, project: ProjectNumber, id: &ChunkId) {
        if self.possession.possesses_all(project) {
            return;
        }
        if project != self.project || self.ids.len() == MAX_BATCH_CHUNKS {
            self.flush();
        }
        self.project = project;
        self.ids.push(*id);
    }

    /// Checks that the project possesses the chunks in the current batch, and adds any missing
    /// possession records.
    pub(super) fn flush(&mut self) {
        self.ids.sort_unstable();
        self.ids.dedup();
        // Only log the error, because this garbage collection must continue on a full disk. The
        // next one will record the chunks.
        if let Err(error) = self.possession.repair(self.project, &self.ids) {
            tracing::warn!(project = %self.project, %error, "recording a project's chunks failed");
        }
        self.ids.clear();
    }
}
