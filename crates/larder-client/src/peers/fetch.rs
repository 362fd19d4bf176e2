//! Fetches the chunks of one call from peers and the server. `larder_policy::peers` decides which
//! source is asked for which chunks. A misbehaving peer must never fail a call that the server
//! could serve.
//!
//! A peer's *offer* says which of the chunks the peer may have, according to its Bloom filter. A
//! *part* is the set of chunks that one request asks a single source for.

use super::list::Peers;
use super::peer::Peer;
use crate::chunk_connection::{ChunkConnections, ChunkFetch, FetchKind};
use crate::connection::ApiClient;
use larder_core::{ChunkId, Error, ErrorKind, Result};
use larder_device_proto::{ChunkCallback, FileChunk};
use larder_policy::peers::{PartOutcome, SourcePart, WantedChunks};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

/// How long to wait for a peer's Bloom filter before falling back to the server.
const FILTER_WAIT: Duration = Duration::from_millis(250);
/// How long to wait for a peer's Bloom filter while the server is disconnected. This must fit
/// within the 2 s that a read waits during an outage.
const FILTER_WAIT_OFFLINE: Duration = Duration::from_millis(1500);

/// A single call that fetches chunks.
pub(crate) struct PeerFetch<'a> {
    pub(crate) peers: &'a Peers,
    pub(crate) server: &'a ApiClient,
    pub(crate) connections: &'a ChunkConnections,
    /// The request path on the server.
    pub(crate) path: &'a str,
    pub(crate) wanted: ChunkFetch<'a>,
}

/// The state of a call that has several sources.
struct CallProgress<'a> {
    chunks: WantedChunks,
    /// The indexes of the chunks that the server does not have.
    absent: Vec<usize>,
    /// Why the last request to the server failed.
    server_error: Option<Error>,
    on_chunk: ChunkCallback<'a>,
}

/// A failed request to a peer.
pub(super) struct FailedPart<'a> {
    pub(super) part: &'a SourcePart,
    pub(super) started_at: Instant,
    pub(super) is_corrupt: bool,
    pub(super) error: Error,
}

impl PeerFetch<'_> {
    /// Fetches the chunks, as [`Origin::chunks`](larder_device_proto::Origin::chunks) does.
    ///
    /// # Errors
    /// `Unavailable` if neither the server nor a peer sends a chunk; other errors of the server and
    /// of `on_chunk`.
    pub(crate) fn run(&self, on_chunk: ChunkCallback<'_>) -> Result<()> {
        let offers = self.offers()?;
        if offers.is_empty() {
            return self.fetch_from_server(&self.wanted, on_chunk);
        }

        let mut chunks = WantedChunks::new(self.wanted.ids.len());
        for (peer, offer) in &offers {
            chunks.offer(peer.id, &|at| offer[at]);
        }
        let mut call = CallProgress {
            chunks,
            absent: Vec::new(),
            server_error: None,
            on_chunk,
        };

        loop {
            let part = self
                .peers
                .sources
                .lock()
                .next_part(self.peers.now(), &mut call.chunks);
            let Some(part) = part else { break };

            let ids: Vec<ChunkId> = part.chunks.iter().map(|at| self.wanted.ids[*at]).collect();
            let wanted = ChunkFetch {
                ids: &ids,
                ..self.wanted
            };
            // A part that belongs to no peer's offer is for the server.
            let result = match offers.get(part.offer_index) {
                Some((peer, _)) => self.fetch_part_from_peer(&mut call, peer, &part, &wanted),
                None => self.fetch_part_from_server(&mut call, &part, &wanted),
            };

            let outcome = *result.as_ref().unwrap_or(&PartOutcome::Abandoned);
            self.peers.sources.lock().record_outcome(
                self.peers.now(),
                &mut call.chunks,
                &part,
                outcome,
            );
            result?;
        }

        // Report a chunk that the server lacks only if no peer has supplied it either.
        for at in call.absent {
            if call.chunks.is_missing(at) {
                (call.on_chunk)(at, None)?;
            }
        }

        let is_complete = (0..self.wanted.ids.len()).all(|at| !call.chunks.is_missing(at));
        if is_complete {
            return Ok(());
        }
        match call.server_error {
            // The server is unreachable, but peers are not. `hosted_elsewhere` marks the error as
            // affecting only this content, so that requests for the peers' chunks do not back off.
            Some(error) if !self.peers.is_connected() && error.retry_after().is_none() => {
                Err(error.hosted_elsewhere())
            }
            Some(error) => Err(error),
            None => Ok(()),
        }
    }

    /// Fetches chunks of several files, as
    /// [`Origin::file_chunks`](larder_device_proto::Origin::file_chunks) does. Peers serve one file
    /// per request, so a chunk that a peer may have is reported as `None`, for the caller to fetch
    /// separately. While only peers are reachable, that applies to every chunk.
    pub(crate) fn run_for_files(
        &self,
        chunks: &[FileChunk],
        on_chunk: ChunkCallback<'_>,
    ) -> Result<()> {
        let offers = self.offers()?;
        let has_only_peers = !offers.is_empty() && !self.peers.is_connected();
        let mut positions = Vec::new();
        for at in 0..chunks.len() {
            if has_only_peers || offers.iter().any(|(_, offer)| offer[at]) {
                on_chunk(at, None)?;
            } else {
                positions.push(at);
            }
        }
        if positions.is_empty() {
            return Ok(());
        }
        let from_server: Vec<FileChunk> = positions.iter().map(|at| chunks[*at]).collect();
        let wanted = ChunkFetch {
            kind: FetchKind::SeveralFiles(&from_server),
            ..self.wanted
        };
        self.fetch_from_server(&wanted, &mut |at, body| on_chunk(positions[at], body))
    }

    /// Returns the reachable peers that are not in backoff, and which of the chunks each may have.
    /// Waits briefly for the first peer list, and for fresh Bloom filters if the current ones do
    /// not cover every chunk.
    pub(super) fn offers(&self) -> Result<Vec<(Arc<Peer>, Vec<bool>)>> {
        let ChunkFetch { file, ids, .. } = self.wanted;
        let mut notifications = self.peers.updates.subscribe();
        loop {
            let mut peers = self.peers.current();
            for peer in &peers {
                peer.refresh(&self.peers.updates);
            }
            peers.retain(|peer| {
                let sources = self.peers.sources.lock();
                !sources.is_backing_off(self.peers.now(), peer.id)
            });

            // Compute the deadline before reading the offers, so that a Bloom filter that arrives
            // in between is not missed.
            let deadline = self
                .wait_deadline(&peers)
                .filter(|deadline| *deadline > Instant::now());
            let mut offers = Vec::new();
            for peer in peers {
                if let Some(offer) = peer.offer(file, ids) {
                    offers.push((peer, offer));
                }
            }

            let covers_all = (0..ids.len()).all(|at| offers.iter().any(|(_, offer)| offer[at]));
            if covers_all || self.wanted.cancel.is_cancelled() {
                return Ok(offers);
            }
            let Some(deadline) = deadline else {
                return Ok(offers);
            };
            self.server.block_on(async {
                let _ = tokio::time::timeout_at(deadline.into(), notifications.changed()).await;
                Ok(())
            })?;
        }
    }

    /// Returns the deadline for waiting for a pending peer list or Bloom filter.
    fn wait_deadline(&self, peers: &[Arc<Peer>]) -> Option<Instant> {
        let wait = if self.peers.is_connected() {
            FILTER_WAIT
        } else {
            FILTER_WAIT_OFFLINE
        };
        let filter_deadlines = peers
            .iter()
            .filter_map(|peer| peer.filter_expected_since())
            .map(|since| since + wait);
        filter_deadlines
            .chain(self.peers.first_list_deadline())
            .max()
    }

    fn fetch_from_server(
        &self,
        wanted: &ChunkFetch<'_>,
        on_chunk: ChunkCallback<'_>,
    ) -> Result<()> {
        self.connections
            .fetch(self.server, self.path, wanted, &mut |at, body| {
                let bytes = body.as_ref().map_or(0, |body| body.len() as u64);
                self.peers.server_bytes.fetch_add(bytes, Ordering::Relaxed);
                on_chunk(at, body)
            })
    }

    fn record_arrival(&self, call: &mut CallProgress<'_>, part: &SourcePart, at: usize) {
        self.peers.sources.lock().record_arrival(
            self.peers.now(),
            &mut call.chunks,
            part,
            part.chunks[at],
        );
    }

    /// Returns true if the call was canceled or the network may no longer be used.
    fn is_aborted(&self) -> bool {
        self.wanted.cancel.is_cancelled() || !self.server.may_call()
    }

    /// Requests a part from the server. Unlike chunks from peers, these chunks are not verified
    /// here, but by the caller.
    fn fetch_part_from_server(
        &self,
        call: &mut CallProgress<'_>,
        part: &SourcePart,
        wanted: &ChunkFetch<'_>,
    ) -> Result<PartOutcome> {
        let mut callback_failed = false;
        let response = self.fetch_from_server(wanted, &mut |at, body| {
            if body.is_none() {
                call.absent.push(part.chunks[at]);
                return Ok(());
            }
            self.record_arrival(call, part, at);
            (call.on_chunk)(part.chunks[at], body).inspect_err(|_| callback_failed = true)
        });

        match response {
            Ok(()) => Ok(PartOutcome::Complete),
            Err(error)
                if callback_failed
                    || self.is_aborted()
                    || error.is_held()
                    || error.kind() != ErrorKind::Unavailable =>
            {
                Err(error)
            }
            Err(error) => {
                // Keep the error for later, because a peer may still have the chunks. If only the
                // device that hosts the content is unavailable, the server has not failed.
                let outcome = if error.is_hosted_elsewhere() {
                    PartOutcome::Complete
                } else {
                    PartOutcome::Failed
                };
                call.server_error = Some(error);
                Ok(outcome)
            }
        }
    }

    /// Requests a part from a peer, and verifies it.
    fn fetch_part_from_peer(
        &self,
        call: &mut CallProgress<'_>,
        peer: &Peer,
        part: &SourcePart,
        wanted: &ChunkFetch<'_>,
    ) -> Result<PartOutcome> {
        let started_at = Instant::now();
        let timeout = part.timeout.unwrap_or_default();
        let mut callback_failed = false;
        let mut is_corrupt = false;
        let response = peer.fetch(wanted, timeout, &mut |at, body| {
            let Some(body) = body else { return Ok(()) };
            is_corrupt = ChunkId::from_body(&body) != wanted.ids[at];
            peer.stats
                .sent_corrupt_data
                .store(is_corrupt, Ordering::Relaxed);
            if is_corrupt {
                return Err(Error::corrupt("the device sent the wrong chunk"));
            }

            peer.stats
                .received_bytes
                .fetch_add(body.len() as u64, Ordering::Relaxed);
            self.record_arrival(call, part, at);
            (call.on_chunk)(part.chunks[at], Some(body)).inspect_err(|_| callback_failed = true)
        });

        match response {
            Ok(()) => Ok(PartOutcome::Complete),
            Err(error) if callback_failed => Err(error),
            Err(error) => {
                let failed = FailedPart {
                    part,
                    started_at,
                    is_corrupt,
                    error,
                };
                self.classify_failure(peer, failed)
            }
        }
    }

    /// Classifies a failed request to a peer, or returns its error if the whole call has been
    /// aborted.
    pub(super) fn classify_failure(
        &self,
        peer: &Peer,
        failed: FailedPart<'_>,
    ) -> Result<PartOutcome> {
        let FailedPart {
            part,
            started_at,
            is_corrupt,
            error,
        } = failed;
        if is_corrupt {
            peer.stats.sent_corrupt_data.store(true, Ordering::Relaxed);
            tracing::warn!(device = peer.info.device, "a peer sent corrupt content");
            Ok(PartOutcome::Corrupt)
        } else if self.is_aborted() || error.is_held() {
            Err(error)
        } else if started_at.elapsed() >= part.timeout.unwrap_or_default() {
            Ok(PartOutcome::Abandoned)
        } else {
            tracing::debug!(device = peer.info.device, %error, "failed to fetch a chunk");
            peer.invalidate_filter();
            Ok(PartOutcome::Failed)
        }
    }
}
