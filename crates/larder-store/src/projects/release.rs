//! Takes a chunk away from a project whose files no longer have it, while another project does.
//!
//! For example, Anna moves a letter from `home` to her private project. Ben's laptop knows the
//! letter's hashes, and could ask for them for as long as `home` possesses the chunks.
//!
//! Chunks have no reference counts, so only a scan of the project can tell. A purge therefore only
//! raises a *doubt*. The scan runs when a client names a chunk that two projects possess, or else
//! with the next garbage collection.

use super::possession::Possession;
use crate::chunks::ChunkStore;
use crate::kv_catalog::retained::{has_purge_marks, visit_retained_chunks};
use crate::project_kv::ProjectKv;
use larder_core::{ChunkId, ProjectNumber, Result, Stop};

impl<C: ChunkStore> Possession<C> {
    /// Resolves the doubts about `project`, if they concern any of these chunks.
    pub(super) fn verify(&self, project: ProjectNumber, ids: &[ChunkId]) -> Result<()> {
        if !self.is_in_doubt(project)? {
            return Ok(());
        }
        for id in ids {
            if self.is_shared(project, id)? {
                // If the client gives up, its next request benefits from the scan.
                return Stop::new().scope(|| self.release_unreferenced(project));
            }
        }
        Ok(())
    }

    /// Resolves the doubts about `project`, if there are any.
    pub(super) fn release_unreferenced(&self, project: ProjectNumber) -> Result<()> {
        if !self.is_in_doubt(project)? {
            return Ok(());
        }
        self.doubts()
            .resolve(project, || self.scan_and_release(project))
    }

    fn is_in_doubt(&self, project: ProjectNumber) -> Result<bool> {
        let has_purged = || has_purge_marks(&ProjectKv::new(self.kv().clone(), project));
        Ok(!self.possesses_all(project) && self.doubts().is_open(project, has_purged)?)
    }

    fn scan_and_release(&self, project: ProjectNumber) -> Result<()> {
        // A leased chunk may belong to a commit that the scan misses.
        let mut candidates = Vec::new();
        self.for_each_shared(project, |ids| {
            let unleased = ids.iter().filter(|id| !self.is_leased(id));
            candidates.extend(unleased.map(ChunkId::prefix));
            Ok(())
        })?;
        if candidates.is_empty() {
            return Ok(());
        }

        // The keys are sorted by chunk, and so are the candidates.
        candidates.dedup();
        let mut is_referenced = vec![false; candidates.len()];
        let kv = ProjectKv::new(self.kv().clone(), project);
        let is_complete = visit_retained_chunks(&kv, self.chunks(), |id| {
            if let Ok(index) = candidates.binary_search(&id.prefix()) {
                is_referenced[index] = true;
            }
        })?;
        if !is_complete || !is_referenced.contains(&false) {
            return Ok(());
        }

        let is_unused = |id: &ChunkId| {
            let index = candidates.binary_search(&id.prefix());
            index.is_ok_and(|index| !is_referenced[index]) && !self.doubts().was_stored(id)
        };
        self.for_each_shared(project, |ids| self.remove(project, ids, is_unused))
    }
}
