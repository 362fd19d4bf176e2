//! Source selection: decides which chunks a reader requests from which peer, and which from the
//! server.
//!
//! The planner keeps several *calls* in flight, each of which fetches a batch of chunks. Each call
//! requests a *part* of its chunks from one source at a time, choosing the source expected to
//! finish first given its current load and its *pace*, which is the measured time per chunk.
//! Several sources therefore send in parallel, each at its own speed, and a call needs no extra
//! threads.
//!
//! Peers are never trusted. Each part has a timeout, and undelivered chunks move on to the next
//! source. The server supplies any chunk that no peer has.

use crate::Tick;
use larder_core::ChunkId;
use std::time::Duration;

/// Maximum number of sources tracked. Exceeded only if all of them have parts in flight.
const MAX_SOURCES: usize = 64;
/// Assumed time per chunk for a peer that has not been measured yet (50 MB/s).
const DEFAULT_PEER_PACE: Duration = Duration::from_millis(5);
/// Assumed time per chunk for the server until it is measured (2.5 MB/s).
const DEFAULT_SERVER_PACE: Duration = Duration::from_millis(100);
/// Probe the server with one chunk after this many chunks have come from peers that are slower than
/// [`DEFAULT_PEER_PACE`].
const SERVER_PROBE_AFTER_CHUNKS: u32 = 256;
/// The number of chunks over which the pace is averaged, since chunk sizes vary by a factor of 16.
const MAX_SAMPLES: u32 = 8;
/// A part holds as many chunks as its source can deliver in this time, and at least one.
const TARGET_PART_DURATION: Duration = Duration::from_millis(250);
/// Maximum chunks per part for an unmeasured source, and for the server when peers also have the
/// chunks. The server is limited because its parts have no timeout, and small chunks can make a
/// slow connection look fast.
const PROBE_CHUNKS: usize = 4;
/// A peer's part times out after [`GRACE`] plus this multiple of the expected time.
const TIMEOUT_FACTOR: u32 = 4;
const GRACE: Duration = Duration::from_secs(1);
/// Once a call has wasted this much time on peers, which takes two unresponsive peers, it prefers
/// the server.
const PREFER_SERVER_AFTER: Duration = Duration::from_secs(2);
/// Once a call has wasted this much time on peers, a peer that times out counts as failed.
const FAIL_ON_TIMEOUT_AFTER: Duration = MAX_PART_TIMEOUT;
/// Maximum timeout for a part, unless a single chunk needs longer.
const MAX_PART_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum timeout for a single chunk: the time that the largest chunk takes at 3.5 KiB/s. Parts
/// only go to the best source, so if a source this slow was chosen, there is no faster one.
const MAX_CHUNK_TIMEOUT: Duration = Duration::from_secs(300);
/// An idle source is measured again after [`MEASUREMENT_TTL`] plus this multiple of its pace, so
/// that probing a slow source takes up at most a twentieth of one call's time.
const REPROBE_FACTOR: u32 = 20;
const MEASUREMENT_TTL: Duration = Duration::from_secs(5);
/// Initial backoff for a source that failed. It doubles with each further failure.
const INITIAL_BACKOFF: Duration = Duration::from_secs(10);
const MAX_BACKOFF: Duration = Duration::from_secs(300);
/// How long a peer is banned after sending corrupt data.
const CORRUPT_PEER_BAN: Duration = Duration::from_secs(3600);

/// Identifies a source: the server, or a device including all of its processes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SourceId(pub u64);

impl SourceId {
    /// The server.
    pub const SERVER: Self = Self(u64::MAX);

    /// Returns the source id for a device id.
    pub fn for_device(id: &str) -> Self {
        // The shift clears the top bit, so that no device gets the id of the server.
        Self(ChunkId::from_body(id.as_bytes()).prefix() >> 1)
    }
}

/// Chunks to fetch from one source in one request.
pub struct SourcePart {
    /// The source.
    pub source: SourceId,
    /// The index of the source's offer, in the order of calls to [`WantedChunks::offer`]. The
    /// server comes last.
    pub offer_index: usize,
    /// The indexes of the chunks within the call, in ascending order. Never empty.
    pub chunks: Vec<usize>,
    /// The timeout after which the caller aborts the request with [`PartOutcome::Abandoned`].
    /// `None` for the server.
    pub timeout: Option<Duration>,
}

/// The outcome of the request for a [`SourcePart`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PartOutcome {
    /// The response is complete. The source does not have the chunks that did not arrive.
    Complete,
    /// The caller aborted the request because it timed out or was canceled.
    Abandoned,
    /// The source was unreachable, rejected the request, or disconnected.
    Failed,
    /// The source sent corrupt data.
    Corrupt,
}

/// A source, and the chunks of one call that may still be requested from it.
struct Offer {
    source: SourceId,
    may_have: Vec<bool>,
}

/// The chunks of one call, by index, and the sources that may have them.
pub struct WantedChunks {
    is_missing: Vec<bool>,
    /// The server's offer comes last.
    offers: Vec<Offer>,
    /// When the current part started, or when its latest chunk arrived.
    last_progress_at: Tick,
    /// Total time wasted waiting for chunks that peers did not send.
    wasted: Duration,
    /// Whether the call was created by [`WantedChunks::focused`].
    is_focused: bool,
}

impl WantedChunks {
    /// Creates a call for `count` chunks, all of which the server may have.
    pub fn new(count: usize) -> Self {
        let offers = vec![Offer {
            source: SourceId::SERVER,
            may_have: vec![true; count],
        }];
        Self {
            is_missing: vec![true; count],
            offers,
            wasted: Duration::ZERO,
            last_progress_at: Tick(0),
            is_focused: false,
        }
    }

    /// Creates a call that only uses devices as sources. Used by the server itself.
    pub fn without_server(count: usize) -> Self {
        Self {
            offers: vec![Offer {
                source: SourceId::SERVER,
                may_have: vec![false; count],
            }],
            ..Self::new(count)
        }
    }

    /// Creates a call for a focused sync, in which the reader tells a peer which chunks of a file
    /// it has, and the peer sends the rest.
    ///
    /// Each part covers every chunk for which its peer is the best source. The server is never
    /// involved, so chunks for which the server is the best source are not assigned to any part.
    pub fn focused(count: usize) -> Self {
        Self {
            is_focused: true,
            ..Self::new(count)
        }
    }

    /// Adds a peer, with a predicate for the chunk indexes that it may have. Ties go to the peer
    /// added first.
    ///
    /// A device makes one offer per cache. These offers share the device's measured speed, failures
    /// and bans.
    pub fn offer(&mut self, peer: SourceId, may_have: &dyn Fn(usize) -> bool) {
        let offer = Offer {
            source: peer,
            may_have: (0..self.is_missing.len()).map(may_have).collect(),
        };
        let server_index = self.offers.len() - 1;
        self.offers.insert(server_index, offer);
    }

    /// Returns true if the chunk with this index has not arrived.
    pub fn is_missing(&self, index: usize) -> bool {
        self.is_missing[index]
    }
}

/// A reader's statistics about its sources, shared by all of its calls.
///
/// Each call loops over three steps: [`Sources::next_part`], then [`Sources::record_arrival`] for
/// each verified chunk, and finally [`Sources::record_outcome`] whatever the outcome. A later part
/// may contain chunks that precede the chunks of an earlier part.
#[derive(Default)]
pub struct Sources {
    tracked: Vec<Source>,
    /// The number of chunks received from slower-than-assumed peers since the last request to the
    /// server.
    slow_chunks: u32,
}

struct Source {
    id: SourceId,
    /// The mean interval between chunks, across all of the source's parts.
    pace: Duration,
    /// The number of chunks in that mean.
    samples: u32,
    /// The number of parts in flight.
    parts_in_flight: u32,
    /// When the last chunk arrived, or when the source last became busy or idle.
    last_activity_at: Tick,
    /// The number of failures since the source last delivered a chunk.
    failures: u32,
    backoff_until: Tick,
}

impl Source {
    /// Returns the expected time per chunk for an additional part.
    fn cost(&self, now: Tick) -> Duration {
        // If a busy source has been silent for longer than its pace, use the silence instead. A
        // stalled source then stops getting new parts long before its current part times out.
        let silence = if self.parts_in_flight > 0 {
            now.since(self.last_activity_at)
        } else {
            Duration::ZERO
        };
        self.pace
            .max(silence)
            .saturating_mul(self.parts_in_flight + 1)
    }

    /// Returns the sort key for choosing a source (lowest first), or `None` if the source is
    /// excluded.
    fn rank(&self, now: Tick, probe_server: bool) -> Option<Duration> {
        let is_server = self.id == SourceId::SERVER;
        if now < self.backoff_until {
            // The server remains the last resort.
            return if is_server { Some(Duration::MAX) } else { None };
        }

        let may_probe = probe_server || !is_server;
        let needs_probe = self.samples == 0 && self.parts_in_flight == 0;
        if may_probe && needs_probe {
            Some(Duration::ZERO)
        } else {
            Some(self.cost(now))
        }
    }
}

impl Sources {
    /// Returns the next request for a call, which includes the first missing chunk that any source
    /// may have. Returns `None` once every chunk has either arrived or been requested from the
    /// server and from every peer that may have it.
    pub fn next_part(&mut self, now: Tick, wanted: &mut WantedChunks) -> Option<SourcePart> {
        // Only large calls probe the server, because an application may be blocked on a small call.
        let is_bulk = wanted.is_missing.len() > PROBE_CHUNKS && !wanted.is_focused;
        let probe_server = is_bulk && self.slow_chunks >= SERVER_PROBE_AFTER_CHUNKS;
        let mut ranks = Vec::with_capacity(wanted.offers.len());
        for offer in &wanted.offers {
            ranks.push(self.source(now, offer.source).rank(now, probe_server));
        }

        // Below, `offer` is an index into `offers` and `ranks`, and `chunk` is an index into
        // `is_missing` and `may_have`.
        let offers = &wanted.offers;
        let is_peer = |offer: usize| offer + 1 < offers.len();
        let prefers_server =
            wanted.wasted >= PREFER_SERVER_AFTER && !self.is_backing_off(now, SourceId::SERVER);
        let candidates = |chunk: usize| {
            let ranks = &ranks;
            (0..offers.len())
                .filter(move |&offer| ranks[offer].is_some() && offers[offer].may_have[chunk])
        };
        let best_offer = |chunk: usize| {
            candidates(chunk).min_by_key(|&offer| (prefers_server && is_peer(offer), ranks[offer]))
        };

        // Pair each missing chunk with its best offer. The first pair decides the source.
        let mut assignments = (0..wanted.is_missing.len())
            .filter(|&chunk| wanted.is_missing[chunk])
            .filter_map(|chunk| Some((chunk, best_offer(chunk)?)))
            .filter(|&(_, offer)| !wanted.is_focused || is_peer(offer))
            .peekable();
        let (_, chosen) = *assignments.peek()?;
        let is_server = offers[chosen].source == SourceId::SERVER;
        if is_server {
            self.slow_chunks = 0;
        }

        let source = self.source(now, offers[chosen].source);
        let cost = source.cost(now);
        let target_chunks =
            (TARGET_PART_DURATION.as_nanos() / cost.as_nanos().max(1)).max(1) as usize;
        let max_chunks = if is_server && source.samples == 0 {
            1
        } else if is_server || source.samples == 0 {
            target_chunks.min(PROBE_CHUNKS)
        } else {
            target_chunks
        };

        let mut chunks = Vec::new();
        for (chunk, _) in assignments.filter(|(_, offer)| *offer == chosen) {
            // A focused call has no limit. Chunks that only the server has may also exceed the
            // limit, which saves another round trip.
            if chunks.len() < max_chunks
                || wanted.is_focused
                || (is_server && candidates(chunk).count() == 1)
            {
                chunks.push(chunk);
            }
        }

        if source.parts_in_flight == 0 {
            source.last_activity_at = now;
        }
        source.parts_in_flight += 1;
        wanted.last_progress_at = now;

        let time_for =
            |count: usize| GRACE.saturating_add(cost.saturating_mul(TIMEOUT_FACTOR * count as u32));
        let max_timeout = time_for(1).clamp(MAX_PART_TIMEOUT, MAX_CHUNK_TIMEOUT);
        let timeout = time_for(chunks.len()).min(max_timeout);
        Some(SourcePart {
            source: source.id,
            offer_index: chosen,
            chunks,
            timeout: (!is_server).then_some(timeout),
        })
    }

    /// Records the arrival of a verified chunk of `part`. `index` is the chunk's index in the call.
    pub fn record_arrival(
        &mut self,
        now: Tick,
        wanted: &mut WantedChunks,
        part: &SourcePart,
        index: usize,
    ) {
        wanted.is_missing[index] = false;
        wanted.last_progress_at = now;

        let source = self.source(now, part.source);
        let is_peer = part.source != SourceId::SERVER;
        // A peer's assumed pace counts as one sample, because its first chunk includes a handshake.
        let weight = (source.samples + u32::from(is_peer)).min(MAX_SAMPLES - 1);
        source.pace = (source.pace * weight + now.since(source.last_activity_at)) / (weight + 1);
        source.samples = (source.samples + 1).min(MAX_SAMPLES);
        source.last_activity_at = now;
        source.failures = 0;

        if is_peer && source.pace > DEFAULT_PEER_PACE {
            self.slow_chunks = self.slow_chunks.saturating_add(1);
        }
    }

    /// Records the outcome of the request for `part`.
    pub fn record_outcome(
        &mut self,
        now: Tick,
        wanted: &mut WantedChunks,
        part: &SourcePart,
        outcome: PartOutcome,
    ) {
        let source = self.source(now, part.source);
        source.parts_in_flight = source.parts_in_flight.saturating_sub(1);
        if source.parts_in_flight == 0 {
            source.last_activity_at = now;
        }

        // Measure how long the source kept the call waiting without delivering a chunk.
        let is_complete = part.chunks.iter().all(|index| !wanted.is_missing[*index]);
        let silence = if is_complete {
            Duration::ZERO
        } else {
            now.since(wanted.last_progress_at)
        };
        if part.source != SourceId::SERVER {
            wanted.wasted += silence;
        }
        if silence > source.pace {
            source.pace = silence;
            source.samples = source.samples.max(1);
        }

        // An abandoned part is not a failure if it went to the server, which has no timeout, or if
        // the call has not wasted much time yet. The source may get the same chunks again.
        let may_retry = part.source == SourceId::SERVER || wanted.wasted < FAIL_ON_TIMEOUT_AFTER;
        if outcome == PartOutcome::Abandoned && may_retry {
            return;
        }

        match outcome {
            PartOutcome::Complete => {}
            // Already backing off. The source's other parts fail for the same reason.
            PartOutcome::Failed | PartOutcome::Abandoned if now < source.backoff_until => {}
            PartOutcome::Failed | PartOutcome::Abandoned => {
                let backoff = INITIAL_BACKOFF * (1 << source.failures.min(8));
                source.backoff_until = now.after(backoff.min(MAX_BACKOFF));
                source.failures = source.failures.saturating_add(1);
            }
            PartOutcome::Corrupt => source.backoff_until = now.after(CORRUPT_PEER_BAN),
        }

        let may_have = &mut wanted.offers[part.offer_index].may_have;
        if outcome == PartOutcome::Abandoned {
            // Request nothing more from this peer in this call. Otherwise many unresponsive peers
            // would take turns, because the first would be eligible again before the last has
            // failed.
            may_have.fill(false);
        }
        for index in &part.chunks {
            may_have[*index] = false;
        }
    }

    /// Returns true if a source is temporarily excluded after failing or sending corrupt data.
    pub fn is_backing_off(&self, now: Tick, id: SourceId) -> bool {
        self.tracked
            .iter()
            .any(|source| source.id == id && now < source.backoff_until)
    }

    /// Returns the statistics for a source, adding it if necessary and discarding a stale pace.
    fn source(&mut self, now: Tick, id: SourceId) -> &mut Source {
        let pace = if id == SourceId::SERVER {
            DEFAULT_SERVER_PACE
        } else {
            DEFAULT_PEER_PACE
        };

        let index = match self.tracked.iter().position(|source| source.id == id) {
            Some(index) => index,
            None => {
                if self.tracked.len() >= MAX_SOURCES {
                    self.forget_oldest_idle_source();
                }
                self.tracked.push(Source {
                    id,
                    pace,
                    samples: 0,
                    parts_in_flight: 0,
                    last_activity_at: now,
                    failures: 0,
                    backoff_until: now,
                });
                self.tracked.len() - 1
            }
        };

        let source = &mut self.tracked[index];
        if source.parts_in_flight == 0
            && now.since(source.last_activity_at) > MEASUREMENT_TTL + source.pace * REPROBE_FACTOR
        {
            source.pace = pace;
            source.samples = 0;
        }
        source
    }

    fn forget_oldest_idle_source(&mut self) {
        let oldest = self
            .tracked
            .iter()
            .enumerate()
            .filter(|(_, source)| source.parts_in_flight == 0)
            .min_by_key(|(_, source)| source.last_activity_at.max(source.backoff_until));
        if let Some((index, _)) = oldest {
            self.tracked.swap_remove(index);
        }
    }
}
