//! Fetches chunks from the caches of a project's devices. This covers chunks that the server has
//! lost, and chunks of published files whose host devices are unreachable. Each cache's Bloom
//! filter indicates which devices to query.
//!
//! Bloom filters are not trusted. Only bytes that match their hash are passed on, and only the
//! project's own devices are queried, so a project never gains a chunk that none of its members
//! has.

use super::{CacheLink, HostDevices};
use bytes::Bytes;
use larder_core::{ChunkId, Error, NodeId, ProjectNumber, Result};
use larder_device_proto::ChunkCallback;
use larder_drive::Clock;
use larder_policy::Tick;
use larder_policy::peers::{PartOutcome, SourceId, Sources, WantedChunks};
use parking_lot::Mutex;
use std::sync::{Arc, Weak};
use std::time::Duration;

/// The timeout for finding a lost chunk. A thread is blocked during the search.
const HEAL_TIMEOUT: Duration = Duration::from_secs(10);

/// Fetches chunks from the caches of a project's devices.
pub(super) struct CacheFetcher {
    hosts: Weak<HostDevices>,
    project: ProjectNumber,
    clock: Clock,
    sources: Mutex<Sources>,
}

impl CacheFetcher {
    pub(super) fn new(hosts: &Arc<HostDevices>, project: ProjectNumber) -> Self {
        let clock = hosts.clock.clone();
        Self {
            hosts: Arc::downgrade(hosts),
            project,
            clock,
            sources: Mutex::default(),
        }
    }

    /// Returns true if every chunk is probably in some cache.
    pub(super) fn has_all(&self, ids: &[ChunkId]) -> bool {
        if ids.is_empty() {
            return true;
        }
        let caches = self.caches();
        ids.iter()
            .all(|id| caches.iter().any(|(_, cache)| cache.may_have(id)))
    }

    /// Returns a chunk that the server has lost, if a device sends it in time.
    pub(super) fn fetch_lost_chunk(&self, id: &ChunkId) -> Option<Bytes> {
        let deadline = self.now().after(HEAL_TIMEOUT);
        let mut found = None;
        let result = self.fetch(&[*id], &|| self.now() >= deadline, &mut |_, body| {
            found = body;
            Ok(())
        });
        if result.is_ok() { found } else { None }
    }

    /// Calls `on_chunk` for each chunk that a device sends, in any order. Returns true if all
    /// chunks were received.
    ///
    /// # Errors
    /// Errors from `on_chunk`; `Unavailable` soon after `is_cancelled` returns true.
    pub(super) fn fetch(
        &self,
        ids: &[ChunkId],
        is_cancelled: &dyn Fn() -> bool,
        on_chunk: ChunkCallback<'_>,
    ) -> Result<bool> {
        let caches = self.caches();
        let mut wanted = WantedChunks::without_server(ids.len());
        for (source, cache) in &caches {
            wanted.offer(*source, &|index| cache.may_have(&ids[index]));
        }

        loop {
            let part = self.sources.lock().next_part(self.now(), &mut wanted);
            let Some(part) = part else {
                return Ok((0..ids.len()).all(|index| !wanted.is_missing(index)));
            };

            let (_, cache) = &caches[part.offer_index];
            let requested: Vec<ChunkId> = part.chunks.iter().map(|index| ids[*index]).collect();
            let deadline = self.now().after(part.timeout.unwrap_or_default());
            let mut callback_failed = false;
            let mut is_corrupt = false;

            // A cache serves chunks regardless of the file, so any node ID will do.
            let result = cache.link.fetch(
                NodeId::ROOT,
                &requested,
                &|| is_cancelled() || self.now() >= deadline,
                &mut |index, body| {
                    let Some(body) = body else { return Ok(()) };
                    if ChunkId::from_body(&body) != requested[index] {
                        is_corrupt = true;
                        return Err(Error::corrupt("the device sent the wrong chunk"));
                    }

                    self.sources.lock().record_arrival(
                        self.now(),
                        &mut wanted,
                        &part,
                        part.chunks[index],
                    );
                    let delivered = on_chunk(part.chunks[index], Some(body));
                    if delivered.is_err() {
                        callback_failed = true;
                    }
                    delivered
                },
            );

            let should_stop = callback_failed || is_cancelled();
            let outcome = match &result {
                Ok(()) => PartOutcome::Complete,
                Err(_) if is_corrupt => {
                    tracing::warn!(device = cache.device, "a peer sent wrong content");
                    PartOutcome::Corrupt
                }
                Err(_) if should_stop || self.now() >= deadline => PartOutcome::Abandoned,
                // The device disconnected or paused. `Complete` moves on to the next source without
                // a backoff, so that the device can be used as soon as it returns.
                Err(_) if !cache.link.is_stalled() => PartOutcome::Complete,
                Err(_) => PartOutcome::Failed,
            };
            self.sources
                .lock()
                .record_outcome(self.now(), &mut wanted, &part, outcome);

            // Only a callback error or cancellation is fatal. After other errors, try again.
            if should_stop {
                result?;
            }
        }
    }

    /// Returns the usable connections, newest first. All connections of a device count as one
    /// source.
    fn caches(&self) -> Vec<(SourceId, Arc<CacheLink>)> {
        let all = self
            .hosts
            .upgrade()
            .map(|hosts| hosts.caches.links(self.project))
            .unwrap_or_default();
        let sources = self.sources.lock();
        let caches = all
            .into_iter()
            .rev()
            .filter(|cache| !cache.link.is_paused());
        let caches = caches.map(|cache| (SourceId::for_device(&cache.device), cache));
        caches
            .filter(|(source, _)| !sources.is_backing_off(self.now(), *source))
            .collect()
    }

    fn now(&self) -> Tick {
        Tick(0).after(self.clock.monotonic())
    }
}
