//! Sources of missing chunks. They need not check what they receive, because `calls` verifies each chunk.
//! The source of a device is in this file, and that of a server in `larder-team/src/holders/`.

use larder_core::{ChunkId, DrivePath, Error, NodeId, Result};
use larder_protocol::{Cancel, ChunkCallback, Origin};
use std::sync::Arc;

/// A source of the chunks that a drive lacks: the server of a device, or for a server, the devices that hold
/// contents of a project.
pub trait ChunkSource: Send + Sync {
    /// Fetches chunks of the content of file `of`, as [`Origin::chunks`] does.
    ///
    /// # Errors
    /// As [`Origin::chunks`].
    fn chunks(&self, of: NodeId, ids: &[ChunkId], cancel: &Cancel, arrived: ChunkCallback<'_>) -> Result<()>;

    /// Returns what fetches slices from other devices in this network, if any are known. Never waits.
    fn neighbours(&self) -> Option<&dyn Origin> {
        None
    }

    /// Prepares for the next call, so that it is faster.
    fn prepare(&self) {}

    /// Returns a number that grows whenever anything is received. Needed only from a single machine.
    fn received(&self) -> u64 {
        0
    }

    /// Returns true if chunks come from several machines, so that others may work if one is unavailable.
    fn is_many(&self) -> bool {
        false
    }

    /// Returns true if there may be chunks of file `of`.
    fn may_have(&self, _of: NodeId) -> bool {
        true
    }

    /// Returns true if fetched chunks of a file are to be stored. Readers get them in any case.
    fn is_stored(&self, _of: NodeId) -> bool {
        true
    }

    /// Returns why no chunk of a file can be fetched now, if that is known without a request.
    fn refusal(&self, _of: NodeId) -> Option<Error> {
        None
    }

    /// Returns true if each of these chunks seems to be in the cache of a device, so that a
    /// [`ChunkSource::refusal`] does not apply to them.
    fn has_copies(&self, ids: &[ChunkId]) -> bool {
        ids.is_empty()
    }

    /// Returns the name of the device with this id; an empty one if it was removed.
    fn device_name(&self, _id: &str) -> Result<String> {
        Ok(String::new())
    }

    /// Returns the names of the devices that have published the file at `path`. Only a source that can ask a
    /// server returns any. May wait for some seconds.
    fn held_by(&self, _path: &DrivePath) -> Vec<String> {
        Vec::new()
    }

    /// Ends every call in progress and fails all later ones.
    fn end(&self);
}

/// The server of a device.
pub(super) struct ServerChunks(pub(super) Arc<dyn Origin>);

impl ChunkSource for ServerChunks {
    fn chunks(&self, of: NodeId, ids: &[ChunkId], cancel: &Cancel, arrived: ChunkCallback<'_>) -> Result<()> {
        self.0.chunks(of, ids, cancel, arrived)
    }

    fn neighbours(&self) -> Option<&dyn Origin> {
        self.0.has_neighbours().then_some(&*self.0)
    }

    fn prepare(&self) {
        self.0.prepare();
    }

    fn received(&self) -> u64 {
        self.0.received()
    }

    fn held_by(&self, path: &DrivePath) -> Vec<String> {
        self.0.held_by(path)
    }

    fn end(&self) {
        self.0.end();
    }
}
