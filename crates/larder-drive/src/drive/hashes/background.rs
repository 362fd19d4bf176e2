//! Computes hashes in short steps, so that its caller can pause in between.
//!
//! Projects take turns with each step, so one with large files delays no other. A restart begins the files
//! again that were being read.

use super::backlog::{HashBacklog, is_wanted};
use super::content_hasher::ContentHasher;
use super::{Hashes, commit, store_hash};
use crate::{Clock, DriveParts};
use larder_core::Result;
use larder_store::{Catalog, ChunkStore};
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

/// The time after which a call begins no further turn, and the length of a project's turn.
const CALL_TIME: Duration = Duration::from_millis(10);

impl Hashes {
    /// Computes the hashes of long contents for a while, in all projects of the server that are in use.
    /// Returns true when nothing is left to do for now. A call takes some 10 ms. Only one at a time works.
    ///
    /// [`Hashes::get`] returns them.
    pub fn compute_some(&self) -> bool {
        let mut turns = self.background.turns.lock();
        turns.projects.extend(std::mem::take(&mut *self.background.opened.lock()));
        let end = Instant::now() + CALL_TIME;
        while turns.idle < turns.projects.len() {
            if Instant::now() >= end {
                return false;
            }
            let is_idle = turns.projects[0].step();
            turns.idle = if is_idle { turns.idle + 1 } else { 0 };
            turns.projects.rotate_left(1);
        }
        turns.projects.retain(|project| project.catalog.strong_count() > 0);
        turns.idle = 0;
        true
    }
}

/// The state of computing hashes in all projects of a server.
#[derive(Default)]
pub(crate) struct ContentHashes {
    /// The projects that were opened since the last call.
    opened: Mutex<Vec<Project>>,
    turns: Mutex<Turns>,
}

impl ContentHashes {
    /// Notes that a project is in use, so that its contents get hashes.
    pub(crate) fn note_opened(&self, parts: &DriveParts) {
        self.opened.lock().push(Project {
            catalog: Arc::downgrade(&parts.catalog),
            chunks: Arc::downgrade(&parts.chunks),
            clock: parts.clock.clone(),
            backlog: HashBacklog::default(),
            open: None,
        });
    }
}

#[derive(Default)]
struct Turns {
    /// The first one is next.
    projects: VecDeque<Project>,
    /// The number of turns since the last one in which there was something to do.
    idle: usize,
}

struct Project {
    /// A project stays open only while others use it.
    catalog: Weak<dyn Catalog>,
    chunks: Weak<dyn ChunkStore>,
    clock: Clock,
    backlog: HashBacklog,
    /// The content that is being read.
    open: Option<ContentHasher>,
}

impl Project {
    /// Looks for a content without a hash, or reads some of one. Returns true if there was nothing to do.
    fn step(&mut self) -> bool {
        let Some((catalog, chunks)) = self.catalog.upgrade().zip(self.chunks.upgrade()) else { return true };
        if self.open.is_none() {
            match self.backlog.step(&*catalog, &self.clock) {
                Ok(is_read) if self.backlog.is_empty() => return is_read,
                Ok(_) => {}
                Err(error) => {
                    tracing::debug!(%error, "contents without a hash not found");
                    return true;
                }
            }
        }
        // Devices have the content, or it was deleted, or it is damaged. The next pass finds it again.
        if let Err(error) = self.hash(&*catalog, &*chunks) {
            tracing::debug!(%error, "content not hashed");
        }
        false
    }

    /// Hashes the next parts of the open content, or opens the smallest one that waits.
    fn hash(&mut self, catalog: &dyn Catalog, chunks: &dyn ChunkStore) -> Result<()> {
        let Some(mut hashing) = self.open.take() else {
            let Some(node) = self.backlog.take() else { return Ok(()) };
            if let Some(head) = catalog.node(node)?.head()
                && is_wanted(catalog, head)?
            {
                self.open = Some(ContentHasher::new(head)?);
            }
            return Ok(());
        };
        let end = Instant::now() + CALL_TIME;
        while Instant::now() < end {
            if let Some(hash) = hashing.step(chunks)? {
                return commit(catalog, self.clock.now(), Vec::from_iter(store_hash(&hashing.head, hash)));
            }
        }
        self.open = Some(hashing);
        Ok(())
    }
}
