//! Tracks which chunks of a device's cache each project has received.
//!
//! All projects read the whole cache, but a project may pass on to its peers only the chunks that
//! it has fetched or written itself. Its catalog proves nothing, because a member can list any
//! chunk in a device-hosted file. See `docs/decisions/0174-chunk-possession.md`.

use larder_core::{ChunkId, Result};
use parking_lot::Mutex;
use std::sync::OnceLock;

/// The number of chunks that are recorded in one write.
const BATCH_CHUNKS: usize = 1024;

/// Stores that a project possesses some chunks.
type Record = Box<dyn Fn(&[ChunkId]) -> Result<()> + Send + Sync>;

/// Records the chunks that one project receives, in batches. A batch that is lost in a crash or on
/// a full disk only means that peers get those chunks from the server.
pub struct ReceivedChunks {
    record: Record,
    pending: Mutex<Vec<ChunkId>>,
    on_added: OnceLock<Box<dyn Fn() + Send + Sync>>,
}

impl ReceivedChunks {
    /// Creates a tracker that passes each batch to `record`.
    pub fn new(record: impl Fn(&[ChunkId]) -> Result<()> + Send + Sync + 'static) -> Self {
        Self {
            record: Box::new(record),
            pending: Mutex::default(),
            on_added: OnceLock::new(),
        }
    }

    /// Registers `listener`, which is called whenever the project has stored chunks.
    pub fn set_listener(&self, listener: Box<dyn Fn() + Send + Sync>) {
        self.on_added.get_or_init(|| listener);
    }

    /// Adds chunks whose bytes the project has just stored.
    pub(crate) fn add(&self, ids: impl IntoIterator<Item = ChunkId>) {
        let mut pending = self.pending.lock();
        pending.extend(ids);
        let is_full = pending.len() >= BATCH_CHUNKS;
        drop(pending);

        if is_full {
            self.flush();
        }
        if let Some(listener) = self.on_added.get() {
            listener();
        }
    }

    /// Records the chunks that were added since the last call.
    pub fn flush(&self) {
        let ids = std::mem::take(&mut *self.pending.lock());
        if let Err(error) = (self.record)(&ids) {
            tracing::debug!(%error, "failed to record received chunks");
        }
    }
}
