//! Takes a chunk away from a project whose files no longer have it.
//!
//! For example, Anna purges a letter, or moves it from `home` to her private project. Ben's laptop
//! knows the letter's hashes, and could ask for them for as long as `home` possesses the chunks.
//!
//! Chunks have no reference counts, so only a scan of the project can tell. A purge therefore only
//! raises a *doubt* about each chunk of its content. The scan runs when a client names such a chunk,
//! and resolves all doubts of the project. Garbage collection deletes or releases the rest.

use super::doubts::{Doubt, ProjectDoubts};
use super::possession::Possession;
use crate::catalog::PurgedContent;
use crate::chunks::ChunkStore;
use crate::kv_catalog::retained::{
    has_purge_marks, pending_purges, visit_purged_chunks, visit_retained_chunks,
};
use crate::project_kv::ProjectKv;
use larder_core::{ChunkId, ProjectNumber, Result, Stop};
use std::sync::atomic::Ordering;

impl<C: ChunkStore> Possession<C> {
    /// Raises a doubt about each chunk of the content that `project` has just purged.
    pub(super) fn doubt(&self, project: ProjectNumber, purged: &[PurgedContent]) {
        let doubts = self.doubts().of(project);
        let kv = ProjectKv::new(self.kv().clone(), project);
        let raise = || visit_purged_chunks(&kv, self.chunks(), purged, |id| doubts.raise(id));
        if let Err(error) = Stop::new().scope(raise) {
            tracing::warn!(%project, %error, "failed to list the chunks of purged content");
            doubts.is_loaded.store(false, Ordering::SeqCst);
        }
    }

    /// Takes those of `ids` away from `project` that only its purged content has.
    pub(super) fn verify(&self, project: ProjectNumber, ids: &[ChunkId]) -> Result<()> {
        let doubts = self.doubts().of(project);
        if !doubts.may_concern(ids) {
            return Ok(());
        }

        // If the client gives up, its next request benefits from the scan.
        Stop::new().scope(|| {
            let _guard = doubts.scan_lock.lock();
            self.load(project, &doubts)?;

            for id in ids {
                let is_open = matches!(doubts.get(id), Some(Doubt::Open | Doubt::Scanning));
                if is_open
                    && !self.leases().protects(id)
                    && self.possesses(project, id)?
                    && self.is_stored(id)?
                {
                    self.scan(project, &doubts)?;
                    break;
                }
            }
            self.release(project, ids)
        })
    }

    /// Takes the chunks away from `project` that only other projects reference. Garbage collection
    /// must just have deleted those that no project references.
    pub(super) fn release_unreferenced(&self, project: ProjectNumber) -> Result<()> {
        let doubts = self.doubts().of(project);
        let _guard = doubts.scan_lock.lock();

        let kv = ProjectKv::new(self.kv().clone(), project);
        let has_expired = doubts.has_expired.swap(false, Ordering::SeqCst);
        if (has_expired || has_purge_marks(&kv)?) && self.doubt_shared(project, &doubts)? {
            self.scan(project, &doubts)
                .and_then(|()| self.for_each_shared(project, |ids| self.release(project, ids)))
                .inspect_err(|_| doubts.has_expired.store(true, Ordering::SeqCst))?;
        }
        doubts.unload();
        self.load(project, &doubts)
    }

    /// Raises the doubts about the purges that the catalog records, unless that has been done.
    fn load(&self, project: ProjectNumber, doubts: &ProjectDoubts) -> Result<()> {
        if doubts.is_loaded.load(Ordering::SeqCst) {
            return Ok(());
        }

        let kv = ProjectKv::new(self.kv().clone(), project);
        let pending = pending_purges(&kv)?;
        visit_purged_chunks(&kv, self.chunks(), &pending.contents, |id| doubts.raise(id))?;
        if pending.has_withdrawn_files {
            self.doubt_shared(project, doubts)?;
        }
        doubts.is_loaded.store(true, Ordering::SeqCst);
        Ok(())
    }

    /// Raises a doubt about each chunk that `project` shares. Returns false if there is none.
    fn doubt_shared(&self, project: ProjectNumber, doubts: &ProjectDoubts) -> Result<bool> {
        let mut has_any = false;
        self.for_each_shared(project, |ids| {
            for id in ids {
                doubts.raise(id);
                has_any = true;
            }
            Ok(())
        })?;
        Ok(has_any)
    }

    /// Finds out which of the chunks in doubt are unreferenced, by reading the whole project.
    fn scan(&self, project: ProjectNumber, doubts: &ProjectDoubts) -> Result<()> {
        // From now on, storing a chunk dismisses its doubt. A chunk that is leased already may
        // belong to a commit that the scan misses.
        self.enable_keys();
        doubts.begin_scan(|prefix| self.leases().protects_prefix(prefix));

        let kv = ProjectKv::new(self.kv().clone(), project);
        let is_complete = visit_retained_chunks(&kv, self.chunks(), |id| doubts.found(id))?;
        doubts.end_scan(is_complete);
        Ok(())
    }
}
