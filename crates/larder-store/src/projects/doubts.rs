//! Remembers which projects may possess chunks that they no longer reference. `release` finds out.

use larder_core::{ChunkId, ProjectNumber, Result};
use parking_lot::Mutex;
use std::collections::{HashMap, HashSet};

/// The projects that have purged content since their last scan.
#[derive(Default)]
pub(super) struct Doubts {
    /// A project that is missing here has not been looked at since the start.
    projects: Mutex<HashMap<ProjectNumber, Doubt>>,
    /// The projects whose history has expired since the last garbage collection.
    expired: Mutex<HashSet<ProjectNumber>>,
    /// Lets one scan run at a time.
    scan_lock: Mutex<()>,
    /// The project that is being scanned, and the prefixes of the chunks that it has stored since.
    stored_during_scan: Mutex<Option<(ProjectNumber, HashSet<u64>)>>,
}

/// Counts a project's purges, and those of them that a scan has covered.
#[derive(Clone, Copy, Default)]
struct Doubt {
    raised: u64,
    resolved: u64,
}

impl Doubts {
    /// Records that `project` has purged something.
    pub(super) fn raise(&self, project: ProjectNumber) {
        self.projects.lock().entry(project).or_default().raised += 1;
    }

    /// Records that a part of the history of `project` has expired.
    pub(super) fn note_expiry(&self, project: ProjectNumber) {
        self.expired.lock().insert(project);
    }

    /// Raises a doubt about each project whose history has expired since the last call.
    pub(super) fn raise_for_expiries(&self) {
        let expired = std::mem::take(&mut *self.expired.lock());
        for project in expired {
            self.raise(project);
        }
    }

    /// Returns true if `project` has purged something since its last scan. The first call asks
    /// `has_purged` about the time before the start.
    pub(super) fn is_open(
        &self,
        project: ProjectNumber,
        has_purged: impl FnOnce() -> Result<bool>,
    ) -> Result<bool> {
        let mut projects = self.projects.lock();
        if let Some(doubt) = projects.get(&project) {
            return Ok(doubt.raised > doubt.resolved);
        }

        let has_purged = has_purged()?;
        projects.entry(project).or_default().raised = u64::from(has_purged);
        Ok(has_purged)
    }

    /// Runs `scan`, unless another thread resolves the doubts about `project` first.
    pub(super) fn resolve(
        &self,
        project: ProjectNumber,
        scan: impl FnOnce() -> Result<()>,
    ) -> Result<()> {
        let _guard = self.scan_lock.lock();
        let doubt = *self.projects.lock().entry(project).or_default();
        if doubt.raised == doubt.resolved {
            return Ok(());
        }

        *self.stored_during_scan.lock() = Some((project, HashSet::new()));
        let outcome = scan();
        *self.stored_during_scan.lock() = None;
        outcome?;

        self.projects.lock().entry(project).or_default().resolved = doubt.raised;
        Ok(())
    }

    /// Tells a running scan that `project` is about to reference these chunks.
    pub(super) fn note_stored(&self, project: ProjectNumber, ids: &[ChunkId]) {
        if let Some((scanned, stored)) = &mut *self.stored_during_scan.lock()
            && *scanned == project
        {
            stored.extend(ids.iter().map(ChunkId::prefix));
        }
    }

    /// Returns true if the project that is being scanned has stored chunk `id` during the scan.
    pub(super) fn was_stored(&self, id: &ChunkId) -> bool {
        let scan = self.stored_during_scan.lock();
        scan.as_ref()
            .is_some_and(|(_, stored)| stored.contains(&id.prefix()))
    }
}
