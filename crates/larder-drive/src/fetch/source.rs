//! Sources of missing chunks. A source need not verify what it receives, because the `calls` module
//! verifies every chunk. This file has the source that devices use. The server's source is in
//! `larder-services/src/hosts/`.

use larder_core::{ChunkId, Error, ErrorKind, NodeId, Result};
use larder_device_proto::{Cancel, ChunkCallback, Origin};
use std::sync::Arc;

/// A source of a drive's missing chunks. For a device this is its server, and for a server it is
/// the project's host devices.
pub trait ChunkSource: Send + Sync {
    /// Fetches chunks of the content of `file`, as [`Origin::chunks`] does.
    ///
    /// # Errors
    /// Same as [`Origin::chunks`].
    fn chunks(
        &self,
        file: NodeId,
        ids: &[ChunkId],
        cancel: &Cancel,
        on_chunk: ChunkCallback<'_>,
    ) -> Result<()>;

    /// Returns true if this source may have chunks of the given file.
    fn may_have(&self, _file: NodeId) -> bool {
        true
    }

    /// Returns true if a file's fetched chunks should be stored locally. Readers receive them
    /// either way.
    fn should_store(&self, _file: NodeId) -> bool {
        true
    }

    /// Returns the error that fetching any chunk of the file would fail with now, if that is known
    /// without making a request.
    fn rejection(&self, _file: NodeId) -> Option<Error> {
        None
    }

    /// Returns true if each of these chunks seems to be in the cache of a device, so that a
    /// [`ChunkSource::rejection`] does not apply to them.
    fn are_cached_on_devices(&self, ids: &[ChunkId]) -> bool {
        ids.is_empty()
    }

    /// Returns the name of the device with this id, or an empty string if the device was removed.
    fn device_name(&self, _id: &str) -> Result<String> {
        Ok(String::new())
    }

    /// Aborts all calls in progress and fails all later calls.
    fn shut_down(&self);
}

/// Fetches chunks from a device's server.
pub(super) struct ServerChunks(pub(super) Arc<dyn Origin>);

impl ChunkSource for ServerChunks {
    fn chunks(
        &self,
        file: NodeId,
        ids: &[ChunkId],
        cancel: &Cancel,
        on_chunk: ChunkCallback<'_>,
    ) -> Result<()> {
        let mut has_arrived = vec![false; ids.len()];
        let outcome = self.0.chunks(file, ids, cancel, &mut |index, body| {
            has_arrived[index] = body.is_some();
            if body.is_some() {
                on_chunk(index, body)
            } else {
                Ok(())
            }
        });

        let absent: Vec<usize> = (0..ids.len())
            .filter(|index| !has_arrived[*index])
            .collect();
        let has_failed = matches!(&outcome, Err(error) if error.kind() != ErrorKind::NotFound);
        if absent.is_empty() || has_failed {
            return outcome;
        }

        // The file may be a local copy that has not been pushed yet, so the server has its chunks
        // but does not know the file. Ask again with `NodeId::ROOT`, which stands for any file of
        // the project. The server allows this only for writers, who could already read any chunk
        // of the project by committing a file that refers to it.
        let absent_ids: Vec<ChunkId> = absent.iter().map(|index| ids[*index]).collect();
        let retried = self
            .0
            .chunks(NodeId::ROOT, &absent_ids, cancel, &mut |index, body| {
                has_arrived[absent[index]] = body.is_some();
                if body.is_some() {
                    on_chunk(absent[index], body)
                } else {
                    Ok(())
                }
            });

        if let Err(error) = retried
            && error.is_transient()
        {
            return Err(error);
        }
        if has_arrived.iter().all(|arrived| *arrived) {
            return Ok(());
        }

        // Some chunks are still absent, so report the result of the first attempt.
        outcome?;
        for index in absent {
            if !has_arrived[index] {
                on_chunk(index, None)?;
            }
        }
        Ok(())
    }

    fn shut_down(&self) {
        self.0.shut_down();
    }
}
