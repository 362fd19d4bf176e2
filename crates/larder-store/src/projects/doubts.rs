//! Remembers the chunks of the content that each project has purged. `release` finds out whether the
//! project's other files still have them.
//!
//! A chunk is known by its prefix, and costs 16 bytes until the next garbage collection.

use larder_core::{ChunkId, ProjectNumber};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// The doubts of all projects.
#[derive(Default)]
pub(super) struct Doubts(Mutex<HashMap<ProjectNumber, Arc<ProjectDoubts>>>);

impl Doubts {
    pub(super) fn of(&self, project: ProjectNumber) -> Arc<ProjectDoubts> {
        self.0.lock().entry(project).or_default().clone()
    }
}

/// The chunks that one project may possess without referencing them.
#[derive(Default)]
pub(super) struct ProjectDoubts {
    /// Held while doubts are loaded, resolved or dropped.
    pub(super) scan_lock: Mutex<()>,
    /// True if history has expired since the last garbage collection.
    pub(super) has_expired: AtomicBool,
    /// False until the purges from before the start, or the last garbage collection, are included.
    pub(super) is_loaded: AtomicBool,
    chunks: Mutex<HashMap<u64, Doubt>>,
}

/// What is known about a chunk of purged content.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Doubt {
    /// Another file may have the chunk.
    Open,
    /// The running scan has not found the chunk yet.
    Scanning,
    /// No file has the chunk.
    Unreferenced,
}

impl ProjectDoubts {
    pub(super) fn get(&self, id: &ChunkId) -> Option<Doubt> {
        self.chunks.lock().get(&id.prefix()).copied()
    }

    /// Returns false if none of these chunks can belong to purged content.
    pub(super) fn may_concern(&self, ids: &[ChunkId]) -> bool {
        let chunks = self.chunks.lock();
        !self.is_loaded.load(Ordering::SeqCst)
            || ids.iter().any(|id| chunks.contains_key(&id.prefix()))
    }

    /// Records that content with this chunk has been purged.
    pub(super) fn raise(&self, id: &ChunkId) {
        self.chunks.lock().insert(id.prefix(), Doubt::Open);
    }

    /// Drops the doubts about chunks that the project has stored again, or has lost.
    pub(super) fn dismiss(&self, ids: &[ChunkId]) {
        let mut chunks = self.chunks.lock();
        for id in ids {
            chunks.remove(&id.prefix());
        }
    }

    /// Begins a scan for the chunks in doubt, except those whose prefix `is_leased`.
    pub(super) fn begin_scan(&self, is_leased: impl Fn(u64) -> bool) {
        for (prefix, doubt) in self.chunks.lock().iter_mut() {
            *doubt = if is_leased(*prefix) {
                Doubt::Open
            } else {
                Doubt::Scanning
            };
        }
    }

    /// Records that the scan has found a chunk. A purge since the scan began keeps its doubt.
    pub(super) fn found(&self, id: &ChunkId) {
        let mut chunks = self.chunks.lock();
        if chunks.get(&id.prefix()) == Some(&Doubt::Scanning) {
            chunks.remove(&id.prefix());
        }
    }

    /// Ends a scan. Unless it `is_complete`, the chunks that it has not found count as referenced.
    pub(super) fn end_scan(&self, is_complete: bool) {
        let mut chunks = self.chunks.lock();
        chunks.retain(|_, doubt| is_complete || *doubt != Doubt::Scanning);
        for doubt in chunks.values_mut() {
            if *doubt == Doubt::Scanning {
                *doubt = Doubt::Unreferenced;
            }
        }
    }

    /// Drops all doubts. The catalog still tells of the purges whose content is not collected yet.
    pub(super) fn unload(&self) {
        let mut chunks = self.chunks.lock();
        self.is_loaded.store(false, Ordering::SeqCst);
        *chunks = HashMap::new();
    }
}
