//! Computes content hashes in short steps, so that the caller can pause between them.
//!
//! Projects are served round-robin, so a project with large files does not delay the others. After
//! a restart, partly hashed files start over.

use super::backlog::{HashBacklog, should_hash};
use super::content_hasher::ContentHasher;
use super::{Hashes, commit, store_hash_op};
use crate::{Clock, DriveDeps, Media};
use larder_core::{ChunkId, Error, ErrorKind, Result};
use larder_store::{Catalog, ChunkStore};
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

/// The time budget of one call to `compute_some`, and also of one project's turn.
const TIME_SLICE: Duration = Duration::from_millis(10);
/// The number of photos and videos whose metadata is read and committed in one project's turn.
const MEDIA_FILES_PER_TURN: usize = 16;

impl Hashes {
    /// Spends about 10 ms hashing large files across all open projects of the server. Returns true
    /// if there is currently no more work. Concurrent calls are serialized.
    ///
    /// The results are available from [`Hashes::get`].
    pub fn compute_some(&self) -> bool {
        let mut round_robin = self.background.round_robin.lock();
        round_robin
            .projects
            .extend(std::mem::take(&mut *self.background.newly_opened.lock()));
        let deadline = Instant::now() + TIME_SLICE;
        while round_robin.idle_turns < round_robin.projects.len() {
            if Instant::now() >= deadline {
                return false;
            }
            match round_robin.projects[0].step() {
                Turn::Idle => round_robin.idle_turns += 1,
                Turn::Busy => round_robin.idle_turns = 0,
            }
            round_robin.projects.rotate_left(1);
        }

        // Every project is idle. Forget those that have been closed.
        round_robin
            .projects
            .retain(|project| project.catalog.strong_count() > 0);
        round_robin.idle_turns = 0;
        true
    }
}

/// Background hashing state for all projects of a server.
#[derive(Default)]
pub(crate) struct BackgroundHasher {
    /// The projects that were opened since the last call to `compute_some`.
    newly_opened: Mutex<Vec<Project>>,
    round_robin: Mutex<RoundRobin>,
}

impl BackgroundHasher {
    /// Registers an open project for background hashing.
    pub(crate) fn register(&self, deps: &DriveDeps) {
        self.newly_opened.lock().push(Project {
            catalog: Arc::downgrade(&deps.catalog),
            chunks: Arc::downgrade(&deps.chunks),
            clock: deps.clock.clone(),
            backlog: HashBacklog::default(),
            current: None,
        });
    }
}

#[derive(Default)]
struct RoundRobin {
    /// Round-robin queue. The front project goes next.
    projects: VecDeque<Project>,
    /// Number of consecutive turns that found no work.
    idle_turns: usize,
}

struct Project {
    /// Weak, so that hashing does not keep a project open.
    catalog: Weak<dyn Catalog>,
    chunks: Weak<dyn ChunkStore>,
    clock: Clock,
    backlog: HashBacklog,
    /// The content currently being hashed.
    current: Option<ContentHasher>,
}

/// Whether a project had work to do in its turn.
enum Turn {
    Idle,
    Busy,
}

impl Project {
    /// Searches for unhashed content, or hashes part of a file.
    fn step(&mut self) -> Turn {
        let (Some(catalog), Some(chunks)) = (self.catalog.upgrade(), self.chunks.upgrade()) else {
            return Turn::Idle;
        };

        if !self.backlog.media_files.is_empty() {
            self.read_media(&Media {
                catalog,
                chunks,
                clock: self.clock.clone(),
                hosted: None,
            });
            return Turn::Busy;
        }

        if self.current.is_none() {
            let is_caught_up = match self.backlog.step(&*catalog, &self.clock) {
                Ok(is_caught_up) => is_caught_up,
                Err(error) => {
                    tracing::debug!(%error, "failed to scan for unhashed content");
                    return Turn::Idle;
                }
            };
            if self.backlog.is_empty() {
                let is_idle = is_caught_up && self.backlog.media_files.is_empty();
                return if is_idle { Turn::Idle } else { Turn::Busy };
            }
        }

        // Hashing can fail because the content is device-hosted, offloaded, deleted or damaged. The
        // backlog's next pass over all nodes will retry it.
        if let Err(error) = self.hash(&*catalog, &*chunks) {
            tracing::debug!(%error, "failed to hash content");
        }
        Turn::Busy
    }

    /// Reads the metadata of a few of the queued photos and videos.
    fn read_media(&mut self, media: &Media) {
        let queue = &mut self.backlog.media_files;
        let files = queue.split_off(queue.len().saturating_sub(MEDIA_FILES_PER_TURN));
        if let Err(error) = media.read_missing(&files) {
            tracing::debug!(%error, "failed to read media metadata");
        }
    }

    /// Continues hashing the current content, or starts on the smallest queued file.
    fn hash(&mut self, catalog: &dyn Catalog, chunks: &dyn ChunkStore) -> Result<()> {
        let Some(mut hasher) = self.current.take() else {
            let Some(node) = self.backlog.pop() else {
                return Ok(());
            };
            if let Some(root) = catalog.node(node)?.manifest_root()
                && should_hash(catalog, root)?
            {
                self.current = Some(ContentHasher::new(root)?);
            }
            return Ok(());
        };

        // Downloads from the backup cost money, so offloaded files are hashed only on request.
        let get_local = |id: &ChunkId| {
            if chunks.is_offloaded(id) {
                return Err(Error::new(
                    ErrorKind::Unavailable,
                    "the content is offloaded",
                ));
            }
            chunks.get(id)
        };

        let deadline = Instant::now() + TIME_SLICE;
        while Instant::now() < deadline {
            if let Some(hash) = hasher.step(get_local)? {
                let ops = Vec::from_iter(store_hash_op(&hasher.root, hash));
                return commit(catalog, self.clock.now(), ops);
            }
        }
        self.current = Some(hasher);
        Ok(())
    }
}
