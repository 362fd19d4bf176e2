//! Fetches the chunks of one call from peers and from the server. `larder_policy::peers` chooses who is asked
//! for which. What a peer does must never fail a call that the server could answer.

use super::list::Peers;
use super::neighbour::Neighbour;
use crate::chunk_connection::{ChunkConnections, ChunkFetch};
use crate::connection::ApiClient;
use larder_core::{ChunkId, Error, ErrorKind, Result};
use larder_policy::peers::{PartEnd, SourcePart, WantedChunks};
use larder_protocol::ChunkCallback;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

/// The longest wait for the summary of a peer, before the server is asked.
const SUMMARY_WAIT: Duration = Duration::from_millis(250);
/// The same while the server is not connected. During an outage, a read waits for 2 s.
const SUMMARY_WAIT_ALONE: Duration = Duration::from_millis(1500);

/// A call for chunks.
pub(crate) struct PeerFetch<'a> {
    pub(crate) peers: &'a Peers,
    pub(crate) server: &'a ApiClient,
    pub(crate) connections: &'a ChunkConnections,
    /// The path of the request at the server.
    pub(crate) path: &'a str,
    pub(crate) wanted: ChunkFetch<'a>,
}

/// The state of a call that has several sources.
struct CallProgress<'a> {
    chunks: WantedChunks,
    /// The indexes of the chunks that the server does not have.
    absent: Vec<usize>,
    /// Why the server has not sent its last part.
    outage: Option<Error>,
    arrived: ChunkCallback<'a>,
}

/// A request to a peer that has ended early.
pub(super) struct FailedPart<'a> {
    pub(super) part: &'a SourcePart,
    pub(super) began: Instant,
    pub(super) has_lied: bool,
    pub(super) error: Error,
}

impl PeerFetch<'_> {
    /// Fetches the chunks, as [`Origin::chunks`](larder_protocol::Origin::chunks) does.
    ///
    /// # Errors
    /// `Unavailable` if neither the server nor a peer sends a chunk; other errors of the server and of
    /// `arrived`.
    pub(crate) fn run(&self, arrived: ChunkCallback<'_>) -> Result<()> {
        let offers = self.offers()?;
        if offers.is_empty() {
            return self.ask_server(&self.wanted, arrived);
        }
        let mut chunks = WantedChunks::new(self.wanted.ids.len());
        offers.iter().for_each(|(neighbour, offer)| chunks.offer(neighbour.id, &|at| offer[at]));
        let mut call = CallProgress { chunks, absent: Vec::new(), outage: None, arrived };
        loop {
            let part = self.peers.sources.lock().next_part(self.peers.now(), &mut call.chunks);
            let Some(part) = part else { break };
            let ids: Vec<ChunkId> = part.chunks.iter().map(|at| self.wanted.ids[*at]).collect();
            let wanted = ChunkFetch { ids: &ids, ..self.wanted };
            let end = match offers.get(part.offer) {
                Some((neighbour, _)) => self.part_of_peer(&mut call, neighbour, &part, &wanted),
                None => self.part_of_server(&mut call, &part, &wanted),
            };
            let how = *end.as_ref().unwrap_or(&PartEnd::Abandoned);
            self.peers.sources.lock().ended(self.peers.now(), &mut call.chunks, &part, how);
            end?;
        }
        let CallProgress { chunks, absent, outage, arrived } = call;
        absent.into_iter().filter(|at| chunks.is_missing(*at)).try_for_each(|at| arrived(at, None))?;
        match outage.filter(|_| (0..self.wanted.ids.len()).any(|at| chunks.is_missing(at))) {
            // Peers may have other chunks, so their requests must not wait for the server.
            Some(error) if !self.peers.is_connected() && error.retry_after().is_none() => {
                Err(error.elsewhere())
            }
            Some(error) => Err(error),
            None => Ok(()),
        }
    }

    /// Returns the peers that are reached and not left out, and which of the chunks each may have. Waits
    /// briefly for the first list, and for summaries if the present ones lack a chunk.
    pub(super) fn offers(&self) -> Result<Vec<(Arc<Neighbour>, Vec<bool>)>> {
        let ChunkFetch { of, ids, .. } = self.wanted;
        let mut news = self.peers.news.subscribe();
        loop {
            let mut neighbours = self.peers.valid();
            neighbours.iter().for_each(|neighbour| neighbour.refresh(&self.peers.news));
            neighbours.retain(|one| !self.peers.sources.lock().is_resting(self.peers.now(), one.id));
            // Before the offers: an answer in between must not be missed.
            let until = self.awaited_until(&neighbours).filter(|until| *until > Instant::now());
            let offers =
                neighbours.into_iter().filter_map(|one| one.offer(of, ids).map(|offer| (one, offer)));
            let offers: Vec<(Arc<Neighbour>, Vec<bool>)> = offers.collect();
            let is_whole = (0..ids.len()).all(|at| offers.iter().any(|(_, offer)| offer[at]));
            let Some(until) = until.filter(|_| !is_whole && !self.wanted.cancel.is_cancelled()) else {
                return Ok(offers);
            };
            self.server.block_on(async {
                let _ = tokio::time::timeout_at(until.into(), news.changed()).await;
                Ok(())
            })?;
        }
    }

    /// Returns until when it is worth waiting for a list or a summary that is on its way.
    fn awaited_until(&self, neighbours: &[Arc<Neighbour>]) -> Option<Instant> {
        let wait = if self.peers.is_connected() { SUMMARY_WAIT } else { SUMMARY_WAIT_ALONE };
        let asked = neighbours.iter().filter_map(|neighbour| neighbour.asked_at());
        let summaries = asked.filter(|(_, has_failed)| !has_failed).map(|(at, _)| at + wait);
        summaries.chain(self.peers.awaited_until()).max()
    }

    fn ask_server(&self, wanted: &ChunkFetch<'_>, arrived: ChunkCallback<'_>) -> Result<()> {
        self.connections.fetch(self.server, self.path, wanted, &mut |at, body| {
            let bytes = body.as_ref().map_or(0, |body| body.len() as u64);
            self.peers.server_bytes.fetch_add(bytes, Ordering::Relaxed);
            arrived(at, body)
        })
    }

    fn note_arrival(&self, call: &mut CallProgress<'_>, part: &SourcePart, at: usize) {
        self.peers.sources.lock().arrived(self.peers.now(), &mut call.chunks, part, part.chunks[at]);
    }

    /// Returns true if no source may be asked any more.
    fn is_over(&self) -> bool {
        self.wanted.cancel.is_cancelled() || !self.server.may_call()
    }

    /// Requests a part from the server. The caller of the whole call verifies these chunks.
    fn part_of_server(
        &self,
        call: &mut CallProgress<'_>,
        part: &SourcePart,
        wanted: &ChunkFetch<'_>,
    ) -> Result<PartEnd> {
        let mut is_refused = false;
        let asked = self.ask_server(wanted, &mut |at, body| {
            if body.is_none() {
                call.absent.push(part.chunks[at]);
                return Ok(());
            }
            self.note_arrival(call, part, at);
            (call.arrived)(part.chunks[at], body).inspect_err(|_| is_refused = true)
        });
        match asked {
            Ok(()) => Ok(PartEnd::Answered),
            Err(error) if is_refused || self.is_over() || error.kind() != ErrorKind::Unavailable => {
                Err(error)
            }
            Err(error) => {
                let end = if error.is_elsewhere() { PartEnd::Answered } else { PartEnd::Failed };
                call.outage = Some(error);
                Ok(end)
            }
        }
    }

    /// Requests a part from a peer, and verifies it.
    fn part_of_peer(
        &self,
        call: &mut CallProgress<'_>,
        neighbour: &Neighbour,
        part: &SourcePart,
        wanted: &ChunkFetch<'_>,
    ) -> Result<PartEnd> {
        let began = Instant::now();
        let limit = part.limit.unwrap_or_default();
        let [mut is_refused, mut has_lied] = [false; 2];
        let asked = neighbour.fetch(wanted, limit, &mut |at, body| {
            let Some(body) = body else { return Ok(()) };
            has_lied = ChunkId::from_body(&body) != wanted.ids[at];
            neighbour.moved.has_lied.store(has_lied, Ordering::Relaxed);
            if has_lied {
                return Err(Error::corrupt("the device sent another chunk"));
            }
            neighbour.moved.received_bytes.fetch_add(body.len() as u64, Ordering::Relaxed);
            self.note_arrival(call, part, at);
            (call.arrived)(part.chunks[at], Some(body)).inspect_err(|_| is_refused = true)
        });
        match asked {
            Ok(()) => Ok(PartEnd::Answered),
            Err(error) if is_refused => Err(error),
            Err(error) => self.failure(neighbour, FailedPart { part, began, has_lied, error }),
        }
    }

    /// Returns how a request to a peer has ended, or its error if the whole call is over.
    pub(super) fn failure(&self, neighbour: &Neighbour, failed: FailedPart<'_>) -> Result<PartEnd> {
        let FailedPart { part, began, has_lied, error } = failed;
        if has_lied {
            neighbour.moved.has_lied.store(true, Ordering::Relaxed);
            tracing::warn!(device = neighbour.peer.device, "a peer sent wrong content");
            Ok(PartEnd::Lied)
        } else if self.is_over() {
            Err(error)
        } else if began.elapsed() >= part.limit.unwrap_or_default() {
            Ok(PartEnd::Abandoned)
        } else {
            tracing::debug!(device = neighbour.peer.device, %error, "fetching a chunk failed");
            neighbour.ask_again();
            Ok(PartEnd::Failed)
        }
    }
}
