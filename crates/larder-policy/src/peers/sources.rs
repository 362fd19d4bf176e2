//! Chooses, for one reader, which chunks are asked of which neighbour, and which of the server.
//!
//! The planner keeps several calls in flight. Each call asks one source at a time for a *part* of its chunks,
//! and takes the source that will be done first, by measured speed and by the parts that it has already. So
//! several sources send at once, each as much as it can, and a call needs no thread but its own.
//!
//! A neighbour is never trusted: it has a time limit for its part, and what it has not delivered goes to the
//! next source. The server is asked for whatever no neighbour has.

use crate::Tick;
use larder_core::ChunkId;
use std::time::Duration;

/// The most sources that are remembered. More are only if each has a part.
const SOURCES_MAX: usize = 64;
/// The time for a chunk that a neighbour is assumed to take until it is measured: 50 MB/s.
const NEIGHBOUR_PACE: Duration = Duration::from_millis(5);
/// The same for the server: 2.5 MB/s.
const SERVER_PACE: Duration = Duration::from_millis(100);
/// The server is tried with one chunk after this many have come from neighbours below their assumed speed.
const SERVER_TRIAL_AFTER: u32 = 256;
/// The number of chunks over which the pace is averaged. Their sizes differ by a factor of 16.
const SAMPLES_MAX: u32 = 8;
/// A part has as many chunks as its source delivers in this time, and one at least.
const PART_TIME: Duration = Duration::from_millis(250);
/// The most chunks in a part of a source that is not measured, and in one that the server takes from
/// neighbours: it has no time limit, and short chunks make a slow line seem fast.
const TRIAL_CHUNKS: usize = 4;
/// A neighbour loses its part after [`GRACE`] and this many times the expected time.
const LATE_FACTOR: u32 = 4;
const GRACE: Duration = Duration::from_secs(1);
/// Once a call has waited this long for neighbours for nothing, it asks the server first: after two silent
/// ones.
const PATIENCE: Duration = Duration::from_secs(2);
/// The most time for a part, unless one chunk needs more. Once a call has waited this long for nothing, each
/// neighbour that loses a part has failed.
const LIMIT_MAX: Duration = Duration::from_secs(30);
/// The most time for one chunk: the longest one at 3.5 KiB/s. Only the best source gets a part, so one that
/// is this slow has no substitute.
const CHUNK_LIMIT_MAX: Duration = Duration::from_secs(300);
/// An idle source is measured again after [`VALID`] and this many times its pace. So trials of a slow one
/// take a twentieth of the time of one call.
const TRIAL_FACTOR: u32 = 20;
const VALID: Duration = Duration::from_secs(5);
/// The time for which a source is left out after a failure. It doubles with each further one.
const REST: Duration = Duration::from_secs(10);
const REST_MAX: Duration = Duration::from_secs(300);
/// The time for which a neighbour is left out after it has sent wrong bytes.
const LIAR_REST: Duration = Duration::from_secs(3600);

/// Names a source: the server, or a device with all of its processes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SourceId(pub u64);

impl SourceId {
    /// The server.
    pub const SERVER: Self = Self(u64::MAX);

    /// Returns the name of the device with this id.
    pub fn of_device(id: &str) -> Self {
        Self(ChunkId::from_body(id.as_bytes()).prefix() >> 1)
    }
}

/// Chunks to ask of one source in one request.
pub struct SourcePart {
    /// The source.
    pub source: SourceId,
    /// The index of its offer, in the order of [`WantedChunks::offer`]. That of the server is after them all.
    pub offer: usize,
    /// The indexes of the chunks in their call, ascending. There is one at least.
    pub chunks: Vec<usize>,
    /// The time after which the caller ends the request with [`PartEnd::Abandoned`]. The server has none.
    pub limit: Option<Duration>,
}

/// How the request for a [`SourcePart`] has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PartEnd {
    /// The source has answered. It lacks the chunks that have not arrived.
    Answered,
    /// The caller has ended the request, because its time was over or the call was cancelled.
    Abandoned,
    /// The source was not reached, has refused, or broke off.
    Failed,
    /// The source has sent wrong bytes.
    Lied,
}

/// The chunks of one call, by their indexes, and who may have them.
pub struct WantedChunks {
    is_missing: Vec<bool>,
    /// The sources, and for which chunks each may still be asked. The server is the last.
    offers: Vec<(SourceId, Vec<bool>)>,
    /// The time at which the present part began, or its last chunk arrived.
    moved_at: Tick,
    /// The time for which it has waited for chunks that neighbours did not send.
    lost: Duration,
    is_focused: bool,
}

impl WantedChunks {
    /// Wants this many chunks, all of which the server may have.
    pub fn new(count: usize) -> Self {
        let offers = vec![(SourceId::SERVER, vec![true; count])];
        Self {
            is_missing: vec![true; count],
            offers,
            lost: Duration::ZERO,
            moved_at: Tick(0),
            is_focused: false,
        }
    }

    /// Wants chunks from devices alone, for a server.
    pub fn without_server(count: usize) -> Self {
        Self { offers: vec![(SourceId::SERVER, vec![false; count])], ..Self::new(count) }
    }

    /// Wants chunks in a focused sync. A part then has all chunks for which its neighbour is the best source.
    /// Those for which the server is get no part.
    pub fn focused(count: usize) -> Self {
        Self { is_focused: true, ..Self::new(count) }
    }

    /// Adds a neighbour, with the indexes of the chunks that it may have. Among equals, the first is asked.
    /// A device makes an offer for each of its caches. They share its speed, its failures and its lies.
    pub fn offer(&mut self, neighbour: SourceId, may_have: &dyn Fn(usize) -> bool) {
        let chunks = (0..self.is_missing.len()).map(may_have).collect();
        self.offers.insert(self.offers.len() - 1, (neighbour, chunks));
    }

    /// Returns true if the chunk with this index has not arrived.
    pub fn is_missing(&self, at: usize) -> bool {
        self.is_missing[at]
    }
}

/// What a reader knows about its sources. All of its calls share it.
///
/// A call repeats three steps: [`Sources::next_part`], [`Sources::arrived`] for each verified chunk, and
/// always [`Sources::ended`]. Chunks of a later part can lie before those of an earlier one.
#[derive(Default)]
pub struct Sources {
    known: Vec<Source>,
    /// Chunks from neighbours below their assumed speed, since the server was last asked.
    slow_chunks: u32,
}

struct Source {
    id: SourceId,
    /// The mean time from one chunk to the next, over all of its parts.
    pace: Duration,
    /// The number of chunks in that mean.
    samples: u32,
    /// The number of parts that it has now.
    parts: u32,
    /// The time of its last chunk, or at which it became busy or idle.
    since: Tick,
    /// The number of failures since its last chunk.
    failures: u32,
    rests_until: Tick,
}

impl Source {
    /// Returns the time that each chunk of a further part would take.
    fn cost(&self, now: Tick) -> Duration {
        // A source that has stopped gets no further part, long before it loses one.
        let silence = if self.parts > 0 { now.since(self.since) } else { Duration::ZERO };
        self.pace.max(silence).saturating_mul(self.parts + 1)
    }

    /// Returns the place in the order in which sources are asked, or `None` if it is left out.
    fn rank(&self, now: Tick, tries_server: bool) -> Option<Duration> {
        let is_server = self.id == SourceId::SERVER;
        let is_tried = self.samples == 0 && self.parts == 0 && (tries_server || !is_server);
        match (is_server, now < self.rests_until) {
            (true, true) => Some(Duration::MAX),
            (false, true) => None,
            (_, false) if is_tried => Some(Duration::ZERO),
            (_, false) => Some(self.cost(now)),
        }
    }
}

impl Sources {
    /// Returns the next request of a call. It has the first missing chunk that a source may have. Returns
    /// `None` if all have arrived, or were asked of the server and of each neighbour that may have them.
    pub fn next_part(&mut self, now: Tick, wanted: &mut WantedChunks) -> Option<SourcePart> {
        // A call for few chunks may be that of a waiting program.
        let is_bulk = wanted.is_missing.len() > TRIAL_CHUNKS && !wanted.is_focused;
        let tries_server = is_bulk && self.slow_chunks >= SERVER_TRIAL_AFTER;
        let ranks = wanted.offers.iter().map(|(id, _)| self.source(now, *id).rank(now, tries_server));
        let ranks: Vec<Option<Duration>> = ranks.collect();
        let offers = &wanted.offers;
        let prefers_server = wanted.lost >= PATIENCE && !self.is_resting(now, SourceId::SERVER);
        let candidates = |at| {
            let ranked = ranks.iter().enumerate().filter_map(|(offer, rank)| Some(((*rank)?, offer)));
            ranked.filter(move |(_, offer): &(Duration, usize)| offers[*offer].1[at])
        };
        let missing = (0..wanted.is_missing.len()).filter(|at| wanted.is_missing[*at]);
        let best = missing.filter_map(|at| {
            let (_, offer) = candidates(at)
                .min_by_key(|(rank, offer)| (prefers_server && offer + 1 < offers.len(), *rank))?;
            Some((at, offer))
        });
        let mut best = best.filter(|(_, offer)| !wanted.is_focused || offer + 1 < offers.len()).peekable();
        let chosen = best.peek()?.1;
        let is_server = offers[chosen].0 == SourceId::SERVER;
        self.slow_chunks *= u32::from(!is_server);
        let source = self.source(now, offers[chosen].0);
        let cost = source.cost(now);
        let room = (PART_TIME.as_nanos() / cost.as_nanos().max(1)).max(1) as usize;
        let room = match (is_server, source.samples) {
            (true, 0) => 1,
            (true, _) | (false, 0) => room.min(TRIAL_CHUNKS),
            (false, _) => room,
        };
        let mut chunks = Vec::new();
        for (at, _) in best.filter(|(_, offer)| *offer == chosen) {
            // What only the server has is not worth another round trip to it.
            if chunks.len() < room || wanted.is_focused || (is_server && candidates(at).count() == 1) {
                chunks.push(at);
            }
        }
        if source.parts == 0 {
            source.since = now;
        }
        source.parts += 1;
        wanted.moved_at = now;
        let time_for = |count: usize| GRACE.saturating_add(cost.saturating_mul(LATE_FACTOR * count as u32));
        let limit = time_for(chunks.len()).min(time_for(1).clamp(LIMIT_MAX, CHUNK_LIMIT_MAX));
        Some(SourcePart { source: source.id, offer: chosen, chunks, limit: (!is_server).then_some(limit) })
    }

    /// Records that a chunk of `part` has arrived with the right bytes. `at` is its index in the call.
    pub fn arrived(&mut self, now: Tick, wanted: &mut WantedChunks, part: &SourcePart, at: usize) {
        wanted.is_missing[at] = false;
        wanted.moved_at = now;
        let source = self.source(now, part.source);
        let is_neighbour = part.source != SourceId::SERVER;
        // The assumed pace of a neighbour counts as one chunk, because its first one includes a handshake.
        let weight = (source.samples + u32::from(is_neighbour)).min(SAMPLES_MAX - 1);
        source.pace = (source.pace * weight + now.since(source.since)) / (weight + 1);
        source.samples = (source.samples + 1).min(SAMPLES_MAX);
        source.since = now;
        source.failures = 0;
        let is_slow = is_neighbour && source.pace > NEIGHBOUR_PACE;
        self.slow_chunks = self.slow_chunks.saturating_add(u32::from(is_slow));
    }

    /// Records the end of the request for `part`.
    pub fn ended(&mut self, now: Tick, wanted: &mut WantedChunks, part: &SourcePart, end: PartEnd) {
        let source = self.source(now, part.source);
        source.parts = source.parts.saturating_sub(1);
        if source.parts == 0 {
            source.since = now;
        }
        // The time for which it has kept the call waiting without a chunk.
        let is_whole = part.chunks.iter().all(|at| !wanted.is_missing[*at]);
        let silence = if is_whole { Duration::ZERO } else { now.since(wanted.moved_at) };
        if part.source != SourceId::SERVER {
            wanted.lost += silence;
        }
        if silence > source.pace {
            source.pace = silence;
            source.samples = source.samples.max(1);
        }
        match end {
            // It may be asked again, with more time, if all others are even slower.
            PartEnd::Abandoned if wanted.lost < LIMIT_MAX || part.limit.is_none() => return,
            PartEnd::Answered => {}
            // Its other parts fail for the same reason.
            PartEnd::Failed | PartEnd::Abandoned if now < source.rests_until => {}
            PartEnd::Failed | PartEnd::Abandoned => {
                source.rests_until = now.after((REST * (1 << source.failures.min(8))).min(REST_MAX));
                source.failures = source.failures.saturating_add(1);
            }
            PartEnd::Lied => source.rests_until = now.after(LIAR_REST),
        }
        let (_, may_have) = &mut wanted.offers[part.offer];
        if end == PartEnd::Abandoned {
            // Otherwise, many silent neighbours take turns: the first is back before the last has failed.
            may_have.fill(false);
        }
        part.chunks.iter().for_each(|at| may_have[*at] = false);
    }

    /// Returns true if a source has failed or lied, and is left out for now.
    pub fn is_resting(&self, now: Tick, id: SourceId) -> bool {
        self.known.iter().any(|source| source.id == id && now < source.rests_until)
    }

    /// Returns what is known of a source, without a measurement that is out of date.
    fn source(&mut self, now: Tick, id: SourceId) -> &mut Source {
        let pace = if id == SourceId::SERVER { SERVER_PACE } else { NEIGHBOUR_PACE };
        let at = self.known.iter().position(|source| source.id == id).unwrap_or_else(|| {
            let idle = self.known.iter().enumerate().filter(|(_, source)| source.parts == 0);
            let oldest = idle.min_by_key(|(_, source)| source.since.max(source.rests_until));
            if let Some((oldest, _)) = oldest.filter(|_| self.known.len() >= SOURCES_MAX) {
                self.known.swap_remove(oldest);
            }
            self.known.push(Source {
                id,
                pace,
                samples: 0,
                parts: 0,
                since: now,
                failures: 0,
                rests_until: now,
            });
            self.known.len() - 1
        });
        let source = &mut self.known[at];
        if source.parts == 0 && now.since(source.since) > VALID + source.pace * TRIAL_FACTOR {
            source.pace = pace;
            source.samples = 0;
        }
        source
    }
}
