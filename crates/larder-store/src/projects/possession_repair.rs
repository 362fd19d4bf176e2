//! Compares the chunks that the contents of a project list with those that it possesses.

use super::possession::Possession;
use crate::chunks::ChunkStore;
use larder_core::{ChunkId, ProjectNumber};

/// The most chunks that are compared in one step, in the order of the index. They take 2 MiB.
const CHUNKS_MAX: usize = 65_536;

/// The listed chunks that were not compared yet, all of one project.
pub(super) struct ListedChunks<'a, C> {
    possession: &'a Possession<C>,
    project: ProjectNumber,
    ids: Vec<ChunkId>,
}

impl<'a, C: ChunkStore> ListedChunks<'a, C> {
    pub(super) fn new(possession: &'a Possession<C>) -> Self {
        Self { possession, project: ProjectNumber::HOME, ids: Vec::new() }
    }

    /// Adds a chunk that a content of `project` lists.
    pub(super) fn add(&mut self, project: ProjectNumber, id: &ChunkId) {
        if self.possession.is_all_of(project) {
            return;
        }
        if project != self.project || self.ids.len() == CHUNKS_MAX {
            self.compare();
        }
        self.project = project;
        self.ids.push(*id);
    }

    /// Compares the chunks that were added since the last comparison, and records the missing ones.
    pub(super) fn compare(&mut self) {
        self.ids.sort_unstable();
        self.ids.dedup();
        // The next garbage collection records them. On a full disk, this one must go on.
        if let Err(error) = self.possession.complete(self.project, &self.ids) {
            tracing::warn!(project = %self.project, %error, "chunks of a project not recorded");
        }
        self.ids.clear();
    }
}
