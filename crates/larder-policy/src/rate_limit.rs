//! Enforces rate limits: decides which stream may move its next piece, and when.
//!
//! A pure state machine. A stream requests a piece and gets a [`Ticket`]. The caller calls [`Throttle::poll`]
//! until it returns [`ThrottleStep::Wait`] or [`ThrottleStep::Idle`], and again at that tick or after any
//! other call.
//!
//! Limits form a tree: transfer, device, user, direction, root. A piece is granted when every level
//! from the stream's own up to the root has the bytes. Requests at one level are served in order of
//! arrival, one piece each, which shares a rate evenly among its streams. Levels get equal shares
//! of the bytes, regardless of how many streams each has.

use crate::{Rate, Tick, bucket::Bucket};
use std::collections::{HashMap, VecDeque};

/// The most bytes granted at once where no limit applies.
pub const FREE_PIECE_BYTES: u64 = 1 << 20;
/// After this many grants in a row to readers, a bulk request gets one, so that bulk transfers never starve.
const URGENT_IN_A_ROW_MAX: u32 = 16;

/// The urgency of a stream. Readers are served before bulk transfers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum StreamClass {
    /// An application waits for these bytes.
    Reader = 0,
    /// Everything else.
    Bulk = 1,
}

/// The id of a node in the tree of limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct LimitLevel(u64);

impl LimitLevel {
    /// The root, above all other levels.
    pub const ROOT: LimitLevel = LimitLevel(0);
}

/// The id of a queued request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Ticket(u64);

/// The next step for the caller.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ThrottleStep {
    /// The holder of the ticket may move this many bytes.
    Grant(Ticket, u64),
    /// Nothing can be granted before this tick, unless a rate changes or a request is added or cancelled.
    Wait(Tick),
    /// No request is waiting.
    Idle,
}

/// A tree of limits and the queues of the streams that share them.
///
/// # Examples
/// ```rust
/// use larder_policy::{LimitLevel, Rate, StreamClass, Throttle, ThrottleStep, Tick};
///
/// let mut now = Tick(0);
/// let mut throttle = Throttle::new(Some(Rate::mib_per_s(1)), now);
/// let mut left_bytes: u64 = 1 << 20;
/// while left_bytes > 0 {
///     match throttle.poll(now) {
///         ThrottleStep::Idle => {
///             throttle.request(LimitLevel::ROOT, StreamClass::Bulk, left_bytes, now);
///         }
///         ThrottleStep::Grant(_, bytes) => left_bytes -= bytes, // send this many bytes here
///         ThrottleStep::Wait(until) => now = until,             // sleep here
///     }
/// }
/// let took_ms = now.since(Tick(0)).as_millis();
/// assert!((990..=1010).contains(&took_ms), "1 MiB at 1 MiB/s takes a second");
/// ```
pub struct Throttle {
    levels: HashMap<LimitLevel, Node>,
    /// Levels with requests in their own queues.
    busy: Vec<LimitLevel>,
    wanted: HashMap<Ticket, (LimitLevel, u64)>,
    next_level: u64,
    next_ticket: u64,
    urgent_in_a_row: u32,
    /// The virtual time of the fair queue, in bytes: where the latest grant started.
    served_bytes: u64,
}

struct Node {
    parent: Option<LimitLevel>,
    limit: Option<(Rate, Bucket)>,
    queues: [VecDeque<Ticket>; 2],
    /// Requests at this level and below it.
    waiting: usize,
    last_grant: Tick,
    /// The end of this level's latest grant, in the virtual time of the fair queue.
    served_bytes: u64,
}

impl Node {
    fn new(parent: Option<LimitLevel>, limit: Option<Rate>, now: Tick) -> Self {
        let limit = limit.map(|rate| (rate, Bucket::new(rate, now)));
        Self { parent, limit, queues: Default::default(), waiting: 0, last_grant: now, served_bytes: 0 }
    }
}

impl Throttle {
    /// Creates a throttle with a root only. `None` means no limit.
    pub fn new(limit: Option<Rate>, now: Tick) -> Self {
        Self {
            levels: HashMap::from([(LimitLevel::ROOT, Node::new(None, limit, now))]),
            busy: Vec::new(),
            wanted: HashMap::new(),
            next_level: 1,
            next_ticket: 0,
            urgent_in_a_row: 0,
            served_bytes: 0,
        }
    }

    /// Adds a level below `parent` and returns it.
    pub fn add(&mut self, parent: LimitLevel, limit: Option<Rate>, now: Tick) -> LimitLevel {
        let level = LimitLevel(self.next_level);
        self.next_level += 1;
        self.levels.insert(level, Node::new(Some(parent), limit, now));
        level
    }

    /// Removes a level that has no levels below it, and cancels its requests.
    pub fn remove(&mut self, level: LimitLevel) {
        let Some(node) = self.levels.get(&level) else { return };
        let queued: Vec<Ticket> = node.queues.iter().flatten().copied().collect();
        queued.into_iter().for_each(|ticket| self.cancel(ticket));
        self.levels.remove(&level);
    }

    /// Returns the rate of a level.
    pub fn limit(&self, level: LimitLevel) -> Option<Rate> {
        self.levels.get(&level)?.limit.as_ref().map(|(rate, _)| *rate)
    }

    /// Changes the rate of a level from `now` on. The new bucket starts empty, so a change never
    /// causes a burst.
    pub fn set_limit(&mut self, level: LimitLevel, limit: Option<Rate>, now: Tick) {
        if self.limit(level) != limit
            && let Some(node) = self.levels.get_mut(&level)
        {
            node.limit = limit.map(|rate| (rate, Bucket::new(rate, now)));
        }
    }

    /// Queues a request of a stream at `level` to move `bytes`. The grant may be for fewer bytes:
    /// one piece at most.
    pub fn request(&mut self, level: LimitLevel, class: StreamClass, bytes: u64, now: Tick) -> Ticket {
        let ticket = Ticket(self.next_ticket);
        self.next_ticket += 1;
        self.wanted.insert(ticket, (level, bytes.max(1)));
        let mut at = Some(level);
        while let Some(node) = at.and_then(|at| self.levels.get_mut(&at)) {
            if let (0, Some((rate, bucket))) = (node.waiting, &node.limit)
                && now.since(node.last_grant) >= bucket.fill_time(*rate)
            {
                bucket.limit_burst(now);
            }
            node.waiting += 1;
            at = node.parent;
        }
        if let Some(node) = self.levels.get_mut(&level) {
            if node.queues.iter().all(VecDeque::is_empty) {
                self.busy.push(level);
            }
            node.queues[class as usize].push_back(ticket);
        }
        ticket
    }

    /// Cancels a request: removes it from its queue, and from the counts of its level and those above.
    pub fn cancel(&mut self, ticket: Ticket) {
        let Some((level, _)) = self.wanted.remove(&ticket) else { return };
        if let Some(node) = self.levels.get_mut(&level) {
            node.queues.iter_mut().for_each(|queue| queue.retain(|queued| *queued != ticket));
            if node.queues.iter().all(VecDeque::is_empty) {
                self.busy.retain(|busy| *busy != level);
            }
        }
        let mut at = Some(level);
        while let Some(node) = at.and_then(|at| self.levels.get_mut(&at)) {
            node.waiting -= 1;
            at = node.parent;
        }
    }

    /// Returns what to do at `now`.
    pub fn poll(&mut self, now: Tick) -> ThrottleStep {
        if self.wanted.is_empty() {
            return ThrottleStep::Idle;
        }
        let is_turn_of_bulk = self.urgent_in_a_row >= URGENT_IN_A_ROW_MAX;
        let classes = [StreamClass::Reader, StreamClass::Bulk];
        // Levels that lack bytes for an earlier request. Later, smaller requests must not overtake it there.
        let mut empty: Vec<LimitLevel> = Vec::new();
        let mut earliest: Option<Tick> = None;
        for class in if is_turn_of_bulk { [classes[1], classes[0]] } else { classes } {
            let has_some = |level: &&LimitLevel| !self.levels[*level].queues[class as usize].is_empty();
            let mut levels: Vec<LimitLevel> = self.busy.iter().filter(has_some).copied().collect();
            levels.sort_by_key(|level| self.levels[level].served_bytes);
            for level in levels {
                match self.reserve(level, class, &mut empty, now) {
                    Ok(piece_bytes) => return self.grant(level, class, piece_bytes, now),
                    Err(at) => earliest = earliest.into_iter().chain(at).min(),
                }
            }
        }
        earliest.map_or(ThrottleStep::Idle, ThrottleStep::Wait)
    }

    /// Reserves the next piece of `level` in its bucket and in all above it. Otherwise returns when
    /// to try again, or `None` if a level in `empty` blocks it: the tick of that level is known.
    fn reserve(
        &mut self,
        level: LimitLevel,
        class: StreamClass,
        empty: &mut Vec<LimitLevel>,
        now: Tick,
    ) -> Result<u64, Option<Tick>> {
        let (_, wanted_bytes) = self.wanted[&self.levels[&level].queues[class as usize][0]];
        let mut piece_bytes = wanted_bytes.min(FREE_PIECE_BYTES);
        let mut path = Vec::with_capacity(4);
        let mut at = Some(level);
        while let Some(node) = at.and_then(|at| self.levels.get(&at)) {
            if let (Some((_, bucket)), Some(level)) = (&node.limit, at) {
                piece_bytes = piece_bytes.min(bucket.piece_bytes());
                path.push(level);
            }
            at = node.parent;
        }
        if path.iter().any(|level| empty.contains(level)) {
            return Err(None);
        }
        for level in path {
            let limit = self.levels.get_mut(&level).and_then(|node| node.limit.as_mut());
            if let Some(at) = limit.and_then(|(_, bucket)| bucket.reserve(piece_bytes, now).err()) {
                empty.push(level);
                return Err(Some(at));
            }
        }
        Ok(piece_bytes)
    }

    fn grant(&mut self, level: LimitLevel, class: StreamClass, piece_bytes: u64, now: Tick) -> ThrottleStep {
        let mut at = Some(level);
        while let Some(node) = at.and_then(|at| self.levels.get_mut(&at)) {
            if let Some((_, bucket)) = &mut node.limit {
                bucket.spend(piece_bytes);
            }
            node.last_grant = now;
            at = node.parent;
        }
        let ticket = self.levels[&level].queues[class as usize][0];
        // For its next piece, the stream makes another request.
        self.cancel(ticket);
        self.urgent_in_a_row = if class == StreamClass::Reader { self.urgent_in_a_row + 1 } else { 0 };
        if let Some(node) = self.levels.get_mut(&level) {
            // A level that was idle, or blocked by another limit, gains no credit.
            self.served_bytes = self.served_bytes.max(node.served_bytes);
            node.served_bytes = self.served_bytes + piece_bytes;
        }
        ThrottleStep::Grant(ticket, piece_bytes)
    }
}
