//! Fetches chunks from the caches of a project's devices: those that the server has lost, and those of a
//! published file whose holders are away. The summaries of the caches say whom to ask.
//!
//! A summary proves nothing. Only bytes that match their hash are passed on, and only devices of the project
//! are asked, so a project never gets a chunk that none of its members has.

use super::{CacheLink, Holders};
use bytes::Bytes;
use larder_core::{ChunkId, Error, NodeId, ProjectNumber, Result};
use larder_drive::Clock;
use larder_policy::Tick;
use larder_policy::peers::{PartEnd, SourceId, Sources, WantedChunks};
use larder_protocol::ChunkCallback;
use parking_lot::Mutex;
use std::sync::{Arc, Weak};
use std::time::Duration;

/// The longest search for a lost chunk. A thread waits for it.
const HEAL_WAIT: Duration = Duration::from_secs(10);

/// The caches of the devices of a project.
pub(super) struct Copies {
    holders: Weak<Holders>,
    project: ProjectNumber,
    clock: Clock,
    sources: Mutex<Sources>,
}

impl Copies {
    pub(super) fn new(holders: &Arc<Holders>, project: ProjectNumber) -> Self {
        let clock = holders.clock.clone();
        Self { holders: Arc::downgrade(holders), project, clock, sources: Mutex::default() }
    }

    /// Returns true if each chunk seems to be in a cache.
    pub(super) fn has_all(&self, ids: &[ChunkId]) -> bool {
        let caches = if ids.is_empty() { Vec::new() } else { self.caches() };
        ids.iter().all(|id| caches.iter().any(|(_, cache)| cache.may_have(id)))
    }

    /// Returns a chunk that the server has lost, if a device sends it in time.
    pub(super) fn find(&self, id: &ChunkId) -> Option<Bytes> {
        let end = self.now().after(HEAL_WAIT);
        let mut found = None;
        let asked = self.fetch(&[*id], &|| self.now() >= end, &mut |_, body| {
            found = body;
            Ok(())
        });
        asked.ok().and(found)
    }

    /// Calls `arrived` for the chunks that devices send, in any order. Returns true if that was all of them.
    ///
    /// # Errors
    /// Errors from `arrived`; `Unavailable` soon after `is_over` returns true.
    pub(super) fn fetch(
        &self,
        ids: &[ChunkId],
        is_over: &dyn Fn() -> bool,
        arrived: ChunkCallback<'_>,
    ) -> Result<bool> {
        let caches = self.caches();
        let mut wanted = WantedChunks::without_server(ids.len());
        caches.iter().for_each(|(source, cache)| wanted.offer(*source, &|at| cache.may_have(&ids[at])));
        loop {
            let part = self.sources.lock().next_part(self.now(), &mut wanted);
            let Some(part) = part else { return Ok((0..ids.len()).all(|at| !wanted.is_missing(at))) };
            let (_, cache) = &caches[part.offer];
            let asked: Vec<ChunkId> = part.chunks.iter().map(|at| ids[*at]).collect();
            let due = self.now().after(part.limit.unwrap_or_default());
            let [mut is_refused, mut has_lied] = [false; 2];
            // A cache gives a chunk whatever its file is.
            let sent = cache.link.fetch(
                NodeId::ROOT,
                &asked,
                &|| is_over() || self.now() >= due,
                &mut |at, body| {
                    let Some(body) = body else { return Ok(()) };
                    if ChunkId::from_body(&body) != asked[at] {
                        has_lied = true;
                        return Err(Error::corrupt("the device sent another chunk"));
                    }
                    self.sources.lock().arrived(self.now(), &mut wanted, &part, part.chunks[at]);
                    arrived(part.chunks[at], Some(body)).inspect_err(|_| is_refused = true)
                },
            );
            let is_ended = is_refused || is_over();
            let end = match &sent {
                Ok(()) => PartEnd::Answered,
                Err(_) if has_lied => {
                    tracing::warn!(device = cache.device, "a peer sent wrong content");
                    PartEnd::Lied
                }
                Err(_) if is_ended || self.now() >= due => PartEnd::Abandoned,
                // It has left or paused. Once it is back, it may be asked at once.
                Err(_) if !cache.link.is_stalled() => PartEnd::Answered,
                Err(_) => PartEnd::Failed,
            };
            self.sources.lock().ended(self.now(), &mut wanted, &part, end);
            if is_ended {
                sent?;
            }
        }
    }

    /// Returns the connections that may be asked, the newest first. Those of one device are one source.
    fn caches(&self) -> Vec<(SourceId, Arc<CacheLink>)> {
        let all =
            self.holders.upgrade().map(|holders| holders.caches.links(self.project)).unwrap_or_default();
        let sources = self.sources.lock();
        let caches = all.into_iter().rev().filter(|cache| !cache.link.is_paused());
        let caches = caches.map(|cache| (SourceId::of_device(&cache.device), cache));
        caches.filter(|(source, _)| !sources.is_resting(self.now(), *source)).collect()
    }

    fn now(&self) -> Tick {
        Tick(0).after(self.clock.monotonic())
    }
}
