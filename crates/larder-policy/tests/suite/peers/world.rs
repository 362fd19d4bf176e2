//! Simulates offices of peers behind slow uplinks, on a virtual clock. Each peer fetches one file,
//! and [`Sources`], [`BloomFilter`] and [`FocusRound`] make all of its decisions.

use larder_core::ChunkId;
use larder_policy::Tick;
use larder_policy::peers::{
    BloomFilter, FocusRound, PartOutcome, SourceId, SourcePart, Sources, WantedChunks,
};
use larder_testkit::Random;
use std::cmp::Reverse;
use std::collections::BinaryHeap;

/// The number of chunks in the file. A set of chunks is a `u64` bitmask.
pub const CHUNKS: usize = 64;
pub const CHUNK_BYTES: u64 = 256 << 10;
pub const MS: u64 = 1_000_000;
/// The number of concurrent calls per peer, and the number of chunks per call.
const CALLS: usize = 3;
const BATCH: usize = 8;
/// The size of the request and response headers.
const REQUEST_BYTES: u64 = 400;
/// The maximum time by which a Bloom filter can be stale.
const MAX_FILTER_AGE: u64 = 5000 * MS;
/// A peer with churn is offline for the last quarter of each period.
const CHURN_PERIOD: u64 = 40_000 * MS;
/// The time at which a run stops even if it has not finished.
const TIME_LIMIT: u64 = 1_800_000 * MS;

#[derive(Clone, Copy, PartialEq)]
pub enum Kind {
    Honest,
    /// Claims to have all chunks, and sends wrong bytes.
    Liar,
    /// Claims to have all chunks, and never responds.
    Silent,
}

/// A deliberate bug that the simulation must detect.
#[derive(Clone, Copy, PartialEq)]
pub enum Flaw {
    None,
    ConstantSalt,
    LiarsForgiven,
    NoTimeout,
    NoBloomFilters,
}

pub struct Peer {
    pub kind: Kind,
    pub stored_chunks: u64,
    /// The time this peer takes to send one chunk.
    pub pace: u64,
    /// When this peer starts fetching, or `None` if it never does.
    pub start: Option<u64>,
    /// Whether the user requested the file explicitly, so that the peer starts with a focused sync.
    pub is_focused: bool,
    /// This peer's offset into [`CHURN_PERIOD`], or `None` if it is always online.
    pub phase: Option<u64>,
    pub sent_chunks: u64,
    pub done_at: u64,
    /// The chunks that this peer's calls are fetching.
    requested: u64,
    free_at: u64,
    /// The chunks that the last Bloom filter claims, the chunks that the peer actually had, and
    /// when the filter was built.
    filter: Option<(u64, u64, u64)>,
    sources: Sources,
}

impl Peer {
    pub fn new(kind: Kind, stored_chunks: u64, pace: u64) -> Self {
        let [sent_chunks, done_at, requested, free_at] = [0; 4];
        let [start, phase] = [None; 2];
        let sources = Sources::default();
        Self {
            kind,
            stored_chunks,
            pace,
            start,
            is_focused: false,
            phase,
            sent_chunks,
            done_at,
            requested,
            free_at,
            filter: None,
            sources,
        }
    }

    fn is_online(&self, now: u64) -> bool {
        self.phase
            .is_none_or(|phase| (now + phase) % CHURN_PERIOD < CHURN_PERIOD / 4 * 3)
    }
}

struct Call {
    /// The indexes in the file of the chunks to fetch.
    chunks: Vec<usize>,
    wanted: WantedChunks,
    /// The number of rounds left, if this is a focused sync.
    rounds_left: Option<usize>,
    request: Option<Request>,
}

struct Request {
    part: SourcePart,
    deadline: u64,
    /// The indexes of the chunks still to be received, in reverse order.
    remaining: Vec<usize>,
    /// The outcome if nothing goes wrong.
    outcome: PartOutcome,
    /// When the chunk in transit arrives.
    arrives_at: Option<u64>,
}

pub struct World {
    pub peers: Vec<Peer>,
    pub flaw: Flaw,
    /// The connection breaks on one in this many chunks.
    pub loss_one_in: u64,
    /// The time an office's uplink takes to carry one chunk from the server.
    pub server_pace: u64,
    pub moved_bytes: u64,
    pub server_chunks: u64,
    /// The number of focused syncs in which false positives hid a slice in every round.
    pub stuck: u64,
    office_size: usize,
    uplinks_free_at: Vec<u64>,
    /// The chunk ids of each office's file.
    files: Vec<[ChunkId; CHUNKS]>,
    random: Random,
    now: u64,
}

impl World {
    /// Groups `peers` into offices of `office_size` peers each.
    pub fn new(mut random: Random, peers: Vec<Peer>, office_size: usize) -> Self {
        let uplinks_free_at = vec![0; peers.len().div_ceil(office_size)];
        let mut id = |_| ChunkId::from_body(&random.bytes(8));
        let files = uplinks_free_at
            .iter()
            .map(|_| std::array::from_fn(&mut id))
            .collect();
        let [moved_bytes, server_chunks, stuck, now] = [0; 4];
        Self {
            peers,
            flaw: Flaw::None,
            loss_one_in: u64::MAX,
            server_pace: 250 * MS,
            moved_bytes,
            server_chunks,
            stuck,
            office_size,
            uplinks_free_at,
            files,
            random,
            now,
        }
    }

    /// Runs until nothing is left to do.
    pub fn run(&mut self) {
        let mut calls: Vec<Option<Call>> = (0..self.peers.len() * CALLS).map(|_| None).collect();
        let starts =
            (0..calls.len()).filter_map(|at| Some(Reverse((self.peers[at / CALLS].start?, at))));
        let mut events: BinaryHeap<_> = starts.collect();
        while let Some(Reverse((now, at))) =
            events.pop().filter(|Reverse((now, _))| *now < TIME_LIMIT)
        {
            self.now = now;
            events.extend(
                self.step(at / CALLS, &mut calls[at])
                    .map(|next| Reverse((next, at))),
            );
        }
    }

    /// Advances one call of the given peer by a step, and returns the time of the next step.
    fn step(&mut self, peer_index: usize, slot: &mut Option<Call>) -> Option<u64> {
        let Some(call) = slot else {
            *slot = self.begin_call(peer_index);
            let wait = if slot.is_some() {
                0
            } else {
                20 * MS + self.now / 100
            };
            return (self.peers[peer_index].stored_chunks != u64::MAX).then_some(self.now + wait);
        };
        let Some(mut request) = call
            .request
            .take()
            .or_else(|| self.begin_request(peer_index, call))
        else {
            self.peers[peer_index].requested &= !bitmask(call.chunks.iter().copied());
            *slot = None;
            return Some(self.now + MS);
        };
        match self.advance(peer_index, call, &mut request) {
            Ok(next) => {
                call.request = Some(request);
                Some(next)
            }
            Err(outcome) => {
                self.peers[peer_index].sources.record_outcome(
                    Tick(self.now),
                    &mut call.wanted,
                    &request.part,
                    outcome,
                );
                Some(self.now + MS / 4)
            }
        }
    }

    fn begin_call(&mut self, peer_index: usize) -> Option<Call> {
        let peer = &mut self.peers[peer_index];
        let unrequested = !(peer.stored_chunks | peer.requested);
        if unrequested == 0 || !peer.is_online(self.now) {
            return None;
        }
        let is_focused = std::mem::take(&mut peer.is_focused);
        let chunks = (0..CHUNKS).filter(|chunk| unrequested >> chunk & 1 == 1);
        let chunks: Vec<usize> = chunks
            .take(if is_focused { CHUNKS } else { BATCH })
            .collect();
        peer.requested |= bitmask(chunks.iter().copied());
        let mut wanted = if is_focused {
            WantedChunks::focused
        } else {
            WantedChunks::new
        }(chunks.len());
        let first = peer_index - peer_index % self.office_size;
        for other in (peer_index + 1..first + self.office_size).chain(first..peer_index) {
            if self.peers[other].is_online(self.now) {
                let claimed = self.claimed(other);
                wanted.offer(SourceId(other as u64), &|at| claimed >> chunks[at] & 1 == 1);
            }
        }
        self.moved_bytes += REQUEST_BYTES;
        Some(Call {
            chunks,
            wanted,
            rounds_left: is_focused.then_some(FocusRound::MAX_ROUNDS),
            request: None,
        })
    }

    /// Returns the chunks that a peer's Bloom filter claims.
    fn claimed(&mut self, peer_index: usize) -> u64 {
        let Peer {
            kind,
            stored_chunks,
            filter,
            ..
        } = self.peers[peer_index];
        match filter {
            _ if self.flaw == Flaw::NoBloomFilters => 0,
            _ if kind != Kind::Honest => u64::MAX,
            Some((claimed, had, at)) if had == stored_chunks || self.now < at + MAX_FILTER_AGE => {
                claimed
            }
            _ => {
                let bytes =
                    BloomFilter::from_ids(&self.ids_in(peer_index, stored_chunks), self.salt())
                        .to_bytes();
                self.moved_bytes += REQUEST_BYTES + bytes.len() as u64;
                let filter = BloomFilter::from_bytes(&bytes).expect("the summary is valid");
                let file = &self.files[peer_index / self.office_size];
                let claimed =
                    bitmask((0..CHUNKS).filter(|chunk| filter.may_contain(&file[*chunk])));
                self.peers[peer_index].filter = Some((claimed, stored_chunks, self.now));
                claimed
            }
        }
    }

    fn begin_request(&mut self, peer_index: usize, call: &mut Call) -> Option<Request> {
        if call.rounds_left == Some(0) {
            return None;
        }
        let part = self.peers[peer_index]
            .sources
            .next_part(Tick(self.now), &mut call.wanted)?;
        let mut remaining = part.chunks.clone();
        let mut outcome = PartOutcome::Complete;
        self.moved_bytes += REQUEST_BYTES + 36 * remaining.len() as u64;
        if let Some(rounds) = &mut call.rounds_left {
            *rounds -= 1;
            let file = self.files[peer_index / self.office_size];
            let ids: Vec<ChunkId> = call.chunks.iter().map(|chunk| file[*chunk]).collect();
            let missing = self.ids_in(peer_index, !self.peers[peer_index].stored_chunks);
            let round = FocusRound::new(&file, &missing, &mut || self.salt());
            self.moved_bytes += round.filter.to_bytes().len() as u64;
            remaining = (0..ids.len())
                .filter(|at| !round.filter.may_contain(&ids[*at]))
                .collect();
            outcome = round.outcome(&part, &ids);
            self.stuck += u64::from(*rounds == 0 && round.visible_missing == 0);
        }
        if let Some(peer) = self
            .peers
            .get(part.source.0 as usize)
            .filter(|peer| peer.kind == Kind::Honest)
        {
            remaining.retain(|at| peer.stored_chunks >> call.chunks[*at] & 1 == 1);
        }
        remaining.reverse();
        let limit = part.timeout.filter(|_| self.flaw != Flaw::NoTimeout);
        let deadline = limit.map_or(TIME_LIMIT, |limit| Tick(self.now).after(limit).0);
        Some(Request {
            part,
            deadline,
            remaining,
            outcome,
            arrives_at: None,
        })
    }

    /// Receives the chunk that is due and starts sending the next one. Returns the time of the next
    /// event, or the outcome as `Err` once the request is over.
    fn advance(
        &mut self,
        peer_index: usize,
        call: &mut Call,
        request: &mut Request,
    ) -> Result<u64, PartOutcome> {
        let now = self.now;
        let from = request.part.source.0 as usize;
        let source = self
            .peers
            .get(from)
            .map(|peer| (peer.kind, peer.is_online(now)));
        let (kind, is_there) = source.unwrap_or((Kind::Honest, true));
        if !self.peers[peer_index].is_online(now) || !is_there {
            return Err(PartOutcome::Failed);
        }
        if let Some(arrives_at) = request.arrives_at {
            if arrives_at > now {
                return Err(PartOutcome::Abandoned);
            }
            if kind == Kind::Liar {
                return Err(if self.flaw == Flaw::LiarsForgiven {
                    PartOutcome::Complete
                } else {
                    PartOutcome::Corrupt
                });
            }
            if self.random.one_in(self.loss_one_in) {
                return Err(PartOutcome::Failed);
            }
            let at = request.remaining.pop().expect("a chunk was sent");
            let peer = &mut self.peers[peer_index];
            peer.stored_chunks |= 1 << call.chunks[at];
            peer.done_at = now;
            peer.sources
                .record_arrival(Tick(now), &mut call.wanted, &request.part, at);
        }
        if request.remaining.is_empty() {
            return Err(request.outcome);
        }
        let arrives_at = if kind == Kind::Silent {
            u64::MAX
        } else {
            self.send(peer_index, from)
        };
        request.arrives_at = Some(arrives_at);
        Ok(arrives_at.min(request.deadline))
    }

    /// Queues a chunk behind the chunks that its source is already sending. Returns its arrival
    /// time.
    fn send(&mut self, to: usize, from: usize) -> u64 {
        let (free_at, pace, sent) = match self.peers.get_mut(from) {
            Some(peer) => (&mut peer.free_at, peer.pace, &mut peer.sent_chunks),
            None => (
                &mut self.uplinks_free_at[to / self.office_size],
                self.server_pace,
                &mut self.server_chunks,
            ),
        };
        *sent += 1;
        self.moved_bytes += CHUNK_BYTES;
        *free_at = self.now.max(*free_at) + pace;
        *free_at
    }

    fn ids_in(&self, peer: usize, set: u64) -> Vec<ChunkId> {
        let file = &self.files[peer / self.office_size];
        (0..CHUNKS)
            .filter(|chunk| set >> chunk & 1 == 1)
            .map(|chunk| file[chunk])
            .collect()
    }

    fn salt(&mut self) -> [u8; 16] {
        let number = if self.flaw == Flaw::ConstantSalt {
            0
        } else {
            self.random.next()
        };
        u128::from(number).to_le_bytes()
    }
}

fn bitmask(chunks: impl Iterator<Item = usize>) -> u64 {
    chunks.fold(0, |set, chunk| set | 1 << chunk)
}
