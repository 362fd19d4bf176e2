//! Offices of peers behind slow lines, on a virtual clock. Each peer fetches one file, and all of its
//! decisions are those of [`Sources`], [`Summary`] and [`FocusRound`].

use larder_core::ChunkId;
use larder_policy::Tick;
use larder_policy::peers::{FocusRound, PartEnd, SourceId, SourcePart, Sources, Summary, WantedChunks};
use larder_testkit::Random;
use std::cmp::Reverse;
use std::collections::BinaryHeap;

/// The chunks of the file. A set of them is a `u64`.
pub const CHUNKS: usize = 64;
pub const CHUNK_BYTES: u64 = 256 << 10;
pub const MS: u64 = 1_000_000;
/// Calls of a peer in flight, and the chunks of each.
const CALLS: usize = 3;
const BATCH: usize = 8;
/// The heads of a request and of its response.
const REQUEST_BYTES: u64 = 400;
/// A summary is this much out of date at most.
const SUMMARY_AGE: u64 = 5000 * MS;
/// A peer that comes and goes is away for the last quarter of this time.
const CHURN_PERIOD: u64 = 40_000 * MS;
/// The time at which a run ends in any case.
const END: u64 = 1_800_000 * MS;

#[derive(Clone, Copy, PartialEq)]
pub enum Kind {
    Honest,
    /// Claims all chunks, and sends wrong bytes.
    Liar,
    /// Claims all chunks, and never answers.
    Silent,
}

/// A mistake that the simulation has to notice.
#[derive(Clone, Copy, PartialEq)]
pub enum Flaw {
    None,
    ConstantSalt,
    LiarsForgiven,
    NoTimeLimit,
    NoSummaries,
}

pub struct Peer {
    pub kind: Kind,
    pub has: u64,
    /// The time in which it sends a chunk.
    pub pace: u64,
    /// When it begins to fetch; `None` if it never does.
    pub start: Option<u64>,
    /// Its user has ordered the file, so it begins with a focused sync.
    pub is_focused: bool,
    /// Its place in [`CHURN_PERIOD`]; `None` if it is always there.
    pub phase: Option<u64>,
    pub sent_chunks: u64,
    pub done_at: u64,
    /// The chunks in its calls.
    asked: u64,
    free_at: u64,
    /// The chunks that its last summary claims, what it had then, and the time of that.
    summary: Option<(u64, u64, u64)>,
    sources: Sources,
}

impl Peer {
    pub fn new(kind: Kind, has: u64, pace: u64) -> Self {
        let [sent_chunks, done_at, asked, free_at] = [0; 4];
        let [start, phase] = [None; 2];
        let sources = Sources::default();
        Self {
            kind,
            has,
            pace,
            start,
            is_focused: false,
            phase,
            sent_chunks,
            done_at,
            asked,
            free_at,
            summary: None,
            sources,
        }
    }

    fn is_there(&self, now: u64) -> bool {
        self.phase.is_none_or(|phase| (now + phase) % CHURN_PERIOD < CHURN_PERIOD / 4 * 3)
    }
}

struct Call {
    /// Its chunks, by their numbers in the file.
    chunks: Vec<usize>,
    wanted: WantedChunks,
    /// The rounds that are left, in a focused sync.
    rounds: Option<usize>,
    request: Option<Request>,
}

struct Request {
    part: SourcePart,
    due: u64,
    /// The indexes of the chunks that are still to come, the next one last.
    coming: Vec<usize>,
    /// How it ends if nothing goes wrong.
    end: PartEnd,
    /// When the chunk that is on its way arrives.
    arrives_at: Option<u64>,
}

pub struct World {
    pub peers: Vec<Peer>,
    pub flaw: Flaw,
    /// One chunk in this many breaks its connection.
    pub loss: u64,
    /// The time in which the line of an office carries a chunk from the server.
    pub server_pace: u64,
    pub moved_bytes: u64,
    pub server_chunks: u64,
    /// Focused syncs whose filters hid a slice in every round.
    pub stuck: u64,
    office: usize,
    lines_free_at: Vec<u64>,
    /// The chunks of the file of each office.
    files: Vec<[ChunkId; CHUNKS]>,
    random: Random,
    now: u64,
}

impl World {
    /// Puts `peers` into offices of `office` each.
    pub fn new(mut random: Random, peers: Vec<Peer>, office: usize) -> Self {
        let lines_free_at = vec![0; peers.len().div_ceil(office)];
        let mut id = |_| ChunkId::from_body(&random.bytes(8));
        let files = lines_free_at.iter().map(|_| std::array::from_fn(&mut id)).collect();
        let [moved_bytes, server_chunks, stuck, now] = [0; 4];
        Self {
            peers,
            flaw: Flaw::None,
            loss: u64::MAX,
            server_pace: 250 * MS,
            moved_bytes,
            server_chunks,
            stuck,
            office,
            lines_free_at,
            files,
            random,
            now,
        }
    }

    /// Runs until nothing is left to do.
    pub fn run(&mut self) {
        let mut calls: Vec<Option<Call>> = (0..self.peers.len() * CALLS).map(|_| None).collect();
        let starts = (0..calls.len()).filter_map(|at| Some(Reverse((self.peers[at / CALLS].start?, at))));
        let mut events: BinaryHeap<_> = starts.collect();
        while let Some(Reverse((now, at))) = events.pop().filter(|Reverse((now, _))| *now < END) {
            self.now = now;
            events.extend(self.step(at / CALLS, &mut calls[at]).map(|next| Reverse((next, at))));
        }
    }

    /// Takes the next step of a call of peer `own`, and returns the time of the one after it.
    fn step(&mut self, own: usize, slot: &mut Option<Call>) -> Option<u64> {
        let Some(call) = slot else {
            *slot = self.begin_call(own);
            let wait = if slot.is_some() { 0 } else { 20 * MS + self.now / 100 };
            return (self.peers[own].has != u64::MAX).then_some(self.now + wait);
        };
        let Some(mut request) = call.request.take().or_else(|| self.begin_request(own, call)) else {
            self.peers[own].asked &= !set_of(call.chunks.iter().copied());
            *slot = None;
            return Some(self.now + MS);
        };
        match self.advance(own, call, &mut request) {
            Ok(next) => {
                call.request = Some(request);
                Some(next)
            }
            Err(end) => {
                self.peers[own].sources.ended(Tick(self.now), &mut call.wanted, &request.part, end);
                Some(self.now + MS / 4)
            }
        }
    }

    fn begin_call(&mut self, own: usize) -> Option<Call> {
        let peer = &mut self.peers[own];
        let open = !(peer.has | peer.asked);
        if open == 0 || !peer.is_there(self.now) {
            return None;
        }
        let is_focused = std::mem::take(&mut peer.is_focused);
        let chunks = (0..CHUNKS).filter(|chunk| open >> chunk & 1 == 1);
        let chunks: Vec<usize> = chunks.take(if is_focused { CHUNKS } else { BATCH }).collect();
        peer.asked |= set_of(chunks.iter().copied());
        let mut wanted = if is_focused { WantedChunks::focused } else { WantedChunks::new }(chunks.len());
        let first = own - own % self.office;
        for other in (own + 1..first + self.office).chain(first..own) {
            if self.peers[other].is_there(self.now) {
                let claimed = self.claimed(other);
                wanted.offer(SourceId(other as u64), &|at| claimed >> chunks[at] & 1 == 1);
            }
        }
        self.moved_bytes += REQUEST_BYTES;
        Some(Call { chunks, wanted, rounds: is_focused.then_some(FocusRound::ROUNDS_MAX), request: None })
    }

    /// Returns the chunks that the summary of a peer claims.
    fn claimed(&mut self, of: usize) -> u64 {
        let Peer { kind, has, summary, .. } = self.peers[of];
        match summary {
            _ if self.flaw == Flaw::NoSummaries => 0,
            _ if kind != Kind::Honest => u64::MAX,
            Some((claimed, had, at)) if had == has || self.now < at + SUMMARY_AGE => claimed,
            _ => {
                let bytes = Summary::from_ids(&self.ids_in(of, has), self.salt()).to_bytes();
                self.moved_bytes += REQUEST_BYTES + bytes.len() as u64;
                let summary = Summary::from_bytes(&bytes).expect("the summary is valid");
                let file = &self.files[of / self.office];
                let claimed = set_of((0..CHUNKS).filter(|chunk| summary.may_have(&file[*chunk])));
                self.peers[of].summary = Some((claimed, has, self.now));
                claimed
            }
        }
    }

    fn begin_request(&mut self, own: usize, call: &mut Call) -> Option<Request> {
        if call.rounds == Some(0) {
            return None;
        }
        let part = self.peers[own].sources.next_part(Tick(self.now), &mut call.wanted)?;
        let mut coming = part.chunks.clone();
        let mut end = PartEnd::Answered;
        self.moved_bytes += REQUEST_BYTES + 36 * coming.len() as u64;
        if let Some(rounds) = &mut call.rounds {
            *rounds -= 1;
            let file = self.files[own / self.office];
            let ids: Vec<ChunkId> = call.chunks.iter().map(|chunk| file[*chunk]).collect();
            let missing = self.ids_in(own, !self.peers[own].has);
            let round = FocusRound::new(&file, &missing, &mut || self.salt());
            self.moved_bytes += round.summary.to_bytes().len() as u64;
            coming = (0..ids.len()).filter(|at| !round.summary.may_have(&ids[*at])).collect();
            end = round.answered(&part, &ids);
            self.stuck += u64::from(*rounds == 0 && round.count == 0);
        }
        if let Some(peer) = self.peers.get(part.source.0 as usize).filter(|peer| peer.kind == Kind::Honest) {
            coming.retain(|at| peer.has >> call.chunks[*at] & 1 == 1);
        }
        coming.reverse();
        let limit = part.limit.filter(|_| self.flaw != Flaw::NoTimeLimit);
        let due = limit.map_or(END, |limit| Tick(self.now).after(limit).0);
        Some(Request { part, due, coming, end, arrives_at: None })
    }

    /// Receives the chunk that is due, and has the next one sent. Returns when that arrives, or the end.
    fn advance(&mut self, own: usize, call: &mut Call, request: &mut Request) -> Result<u64, PartEnd> {
        let now = self.now;
        let from = request.part.source.0 as usize;
        let source = self.peers.get(from).map(|peer| (peer.kind, peer.is_there(now)));
        let (kind, is_there) = source.unwrap_or((Kind::Honest, true));
        if !self.peers[own].is_there(now) || !is_there {
            return Err(PartEnd::Failed);
        }
        if let Some(arrives_at) = request.arrives_at {
            if arrives_at > now {
                return Err(PartEnd::Abandoned);
            }
            if kind == Kind::Liar {
                return Err(if self.flaw == Flaw::LiarsForgiven { PartEnd::Answered } else { PartEnd::Lied });
            }
            if self.random.once_in(self.loss) {
                return Err(PartEnd::Failed);
            }
            let at = request.coming.pop().expect("a chunk was sent");
            let peer = &mut self.peers[own];
            peer.has |= 1 << call.chunks[at];
            peer.done_at = now;
            peer.sources.arrived(Tick(now), &mut call.wanted, &request.part, at);
        }
        if request.coming.is_empty() {
            return Err(request.end);
        }
        let arrives_at = if kind == Kind::Silent { u64::MAX } else { self.send(own, from) };
        request.arrives_at = Some(arrives_at);
        Ok(arrives_at.min(request.due))
    }

    /// Sends a chunk after those that its source is sending. Returns when it arrives.
    fn send(&mut self, to: usize, from: usize) -> u64 {
        let (free_at, pace, sent) = match self.peers.get_mut(from) {
            Some(peer) => (&mut peer.free_at, peer.pace, &mut peer.sent_chunks),
            None => (&mut self.lines_free_at[to / self.office], self.server_pace, &mut self.server_chunks),
        };
        *sent += 1;
        self.moved_bytes += CHUNK_BYTES;
        *free_at = self.now.max(*free_at) + pace;
        *free_at
    }

    fn ids_in(&self, peer: usize, set: u64) -> Vec<ChunkId> {
        let file = &self.files[peer / self.office];
        (0..CHUNKS).filter(|chunk| set >> chunk & 1 == 1).map(|chunk| file[chunk]).collect()
    }

    fn salt(&mut self) -> [u8; 16] {
        let number = if self.flaw == Flaw::ConstantSalt { 0 } else { self.random.next() };
        u128::from(number).to_le_bytes()
    }
}

fn set_of(chunks: impl Iterator<Item = usize>) -> u64 {
    chunks.fold(0, |set, chunk| set | 1 << chunk)
}
