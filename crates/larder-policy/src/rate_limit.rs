//! Hierarchical rate limiting: decides which stream may transfer its next bytes, and when.
//!
//! This is a pure state machine. A stream requests bytes and receives a [`Ticket`]. The caller then
//! calls [`Throttle::poll`] until it returns [`ThrottleStep::Wait`] or [`ThrottleStep::Idle`], and
//! polls again at the returned tick or after any other call.
//!
//! Limits form a tree with the levels transfer, device, user, direction and root. A request is
//! granted once every level from the stream's own up to the root has enough tokens. Within a level,
//! requests are served in FIFO order with one bounded grant each, which shares the rate evenly
//! among its streams. Levels get equal shares of the bandwidth, regardless of how many streams each
//! has.
//!
//! More urgent [classes](StreamClass) go first, but each limit leaves a share to the others.

use crate::{Rate, Tick, bucket::Bucket};
use serde::{Deserialize, Serialize};
use std::collections::{HashMap, VecDeque};

/// Maximum size of a single grant when no limit applies.
pub const UNLIMITED_GRANT_BYTES: u64 = 1 << 20;
/// A class goes first once more urgent grants have cost it this much, so that it never starves.
const PATIENCE: u32 = 16;

/// The urgency of a stream, from the most to the least urgent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum StreamClass {
    /// An application waits for these bytes.
    Reader = 0,
    /// A small change, which should not wait for large files.
    Small = 1,
    /// A transfer that a user has asked for.
    Requested = 2,
    /// Background work.
    Bulk = 3,
}

impl StreamClass {
    const ALL: [Self; 4] = [Self::Reader, Self::Small, Self::Requested, Self::Bulk];

    /// Returns how much of the less urgent classes' [`PATIENCE`] a grant uses up. They get one
    /// grant in 17 beside a reader, and one in 5 beside another class.
    fn overtaking_cost(self) -> u32 {
        if self == Self::Reader { 1 } else { 4 }
    }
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
    /// The holder of the ticket may transfer this many bytes.
    Grant(Ticket, u64),
    /// Nothing can be granted before this tick, unless a rate changes or a request is added or
    /// cancelled.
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
    busy_levels: Vec<LimitLevel>,
    /// The level of each queued request, and the number of bytes that it asks for.
    requests: HashMap<Ticket, (LimitLevel, u64)>,
    next_level: u64,
    next_ticket: u64,
    /// The start of the latest grant in virtual time, a clock that counts bytes instead of seconds.
    /// To share the bandwidth fairly, the level that is furthest behind on this clock goes first.
    virtual_time_bytes: u64,
}

/// Why a request cannot be granted yet.
enum Blocked {
    /// A bucket has too few tokens until this tick.
    Until(Tick),
    /// An earlier request is already waiting for one of the buckets.
    BehindEarlierRequest,
}

struct Node {
    parent: Option<LimitLevel>,
    limit: Option<(Rate, Bucket)>,
    queues: [VecDeque<Ticket>; StreamClass::ALL.len()],
    /// For each class, the cost of the more urgent grants at or below this level since its own.
    overtaken: [u32; StreamClass::ALL.len()],
    /// The number of requests queued at this level and below it.
    waiting_requests: usize,
    last_grant_at: Tick,
    /// The end of this level's latest grant, on the clock of `Throttle::virtual_time_bytes`.
    served_bytes: u64,
}

impl Node {
    fn new(parent: Option<LimitLevel>, limit: Option<Rate>, now: Tick) -> Self {
        let limit = limit.map(|rate| (rate, Bucket::new(rate, now)));
        Self {
            parent,
            limit,
            queues: Default::default(),
            overtaken: Default::default(),
            waiting_requests: 0,
            last_grant_at: now,
            served_bytes: 0,
        }
    }
}

impl Throttle {
    /// Creates a throttle that has only the root level, with the given limit. `None` means no
    /// limit.
    pub fn new(limit: Option<Rate>, now: Tick) -> Self {
        Self {
            levels: HashMap::from([(LimitLevel::ROOT, Node::new(None, limit, now))]),
            busy_levels: Vec::new(),
            requests: HashMap::new(),
            next_level: 1,
            next_ticket: 0,
            virtual_time_bytes: 0,
        }
    }

    /// Adds a level below `parent` and returns it.
    pub fn add_level(&mut self, parent: LimitLevel, limit: Option<Rate>, now: Tick) -> LimitLevel {
        let level = LimitLevel(self.next_level);
        self.next_level += 1;
        self.levels
            .insert(level, Node::new(Some(parent), limit, now));
        level
    }

    /// Removes a level that has no levels below it, and cancels its requests.
    pub fn remove_level(&mut self, level: LimitLevel) {
        let Some(node) = self.levels.get(&level) else {
            return;
        };
        let queued: Vec<Ticket> = node.queues.iter().flatten().copied().collect();
        for ticket in queued {
            self.cancel(ticket);
        }
        self.levels.remove(&level);
    }

    /// Returns the rate of a level.
    pub fn limit(&self, level: LimitLevel) -> Option<Rate> {
        self.levels
            .get(&level)?
            .limit
            .as_ref()
            .map(|(rate, _)| *rate)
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

    /// Queues a request from a stream at `level` to transfer `bytes`. Grants are limited in size,
    /// so the stream may be granted fewer bytes.
    pub fn request(
        &mut self,
        level: LimitLevel,
        class: StreamClass,
        bytes: u64,
        now: Tick,
    ) -> Ticket {
        let ticket = Ticket(self.next_ticket);
        self.next_ticket += 1;
        self.requests.insert(ticket, (level, bytes.max(1)));

        let mut at = Some(level);
        while let Some(node) = at.and_then(|at| self.levels.get_mut(&at)) {
            // The bucket of an idle level has filled up, and must not be spent in one burst.
            if node.waiting_requests == 0
                && let Some((rate, bucket)) = &mut node.limit
                && now.since(node.last_grant_at) >= bucket.fill_time(*rate)
            {
                bucket.limit_burst(now);
            }
            node.waiting_requests += 1;
            at = node.parent;
        }

        if let Some(node) = self.levels.get_mut(&level) {
            if node.queues.iter().all(VecDeque::is_empty) {
                self.busy_levels.push(level);
            }
            node.queues[class as usize].push_back(ticket);
        }
        ticket
    }

    /// Cancels a request: removes it from its queue, and from the request counts of its level and
    /// that level's ancestors.
    pub fn cancel(&mut self, ticket: Ticket) {
        let Some((level, _)) = self.requests.remove(&ticket) else {
            return;
        };

        if let Some(node) = self.levels.get_mut(&level) {
            for queue in &mut node.queues {
                queue.retain(|queued| *queued != ticket);
            }
            if node.queues.iter().all(VecDeque::is_empty) {
                self.busy_levels.retain(|other| *other != level);
            }
        }

        let mut at = Some(level);
        while let Some(node) = at.and_then(|at| self.levels.get_mut(&at)) {
            node.waiting_requests -= 1;
            at = node.parent;
        }
    }

    /// Returns what to do at `now`.
    pub fn poll(&mut self, now: Tick) -> ThrottleStep {
        if self.requests.is_empty() {
            return ThrottleStep::Idle;
        }

        let mut queues = Vec::new();
        for level in &self.busy_levels {
            for class in StreamClass::ALL {
                if !self.levels[level].queues[class as usize].is_empty() {
                    queues.push((*level, class));
                }
            }
        }
        queues.sort_by_cached_key(|&(level, class)| {
            let can_wait = !self.is_overdue(level, class);
            (can_wait, class as usize, self.levels[&level].served_bytes)
        });

        // Levels with too few tokens for an earlier request. Later, smaller requests must not
        // overtake it.
        let mut exhausted: Vec<LimitLevel> = Vec::new();
        let mut earliest: Option<Tick> = None;
        for (level, class) in queues {
            match self.reserve(level, class, &mut exhausted, now) {
                Ok(grant_bytes) => return self.grant(level, class, grant_bytes, now),
                Err(Blocked::Until(at)) => earliest = Some(earliest.unwrap_or(at).min(at)),
                Err(Blocked::BehindEarlierRequest) => {}
            }
        }

        match earliest {
            Some(at) => ThrottleStep::Wait(at),
            None => ThrottleStep::Idle,
        }
    }

    /// Returns true if `class` has been overtaken too often at `level` or at a limit above it. Each
    /// limit counts separately, so that an upload does not use up the turn of a download.
    fn is_overdue(&self, level: LimitLevel, class: StreamClass) -> bool {
        let own = &self.levels[&level];
        let ancestors = std::iter::successors(Some(own), |node| self.levels.get(&node.parent?));
        let mut contested = ancestors.filter(|node| node.limit.is_some()).chain([own]);
        contested.any(|node| node.overtaken[class as usize] >= PATIENCE)
    }

    /// Reserves the next grant for `level` in its own bucket and its ancestors' buckets, and
    /// returns its size in bytes. Adds a level that has too few tokens to `exhausted`.
    fn reserve(
        &mut self,
        level: LimitLevel,
        class: StreamClass,
        exhausted: &mut Vec<LimitLevel>,
        now: Tick,
    ) -> Result<u64, Blocked> {
        let ticket = self.levels[&level].queues[class as usize][0];
        let (_, wanted_bytes) = self.requests[&ticket];

        let mut grant_bytes = wanted_bytes.min(UNLIMITED_GRANT_BYTES);
        let mut limited_levels = Vec::with_capacity(4);
        let mut at = Some(level);
        while let Some(level) = at
            && let Some(node) = self.levels.get(&level)
        {
            if let Some((_, bucket)) = &node.limit {
                grant_bytes = grant_bytes.min(bucket.grant_bytes());
                limited_levels.push(level);
            }
            at = node.parent;
        }
        if limited_levels.iter().any(|level| exhausted.contains(level)) {
            return Err(Blocked::BehindEarlierRequest);
        }

        for level in limited_levels {
            let Some(Node {
                limit: Some((_, bucket)),
                ..
            }) = self.levels.get_mut(&level)
            else {
                continue;
            };
            if let Err(at) = bucket.reserve(grant_bytes, now) {
                exhausted.push(level);
                return Err(Blocked::Until(at));
            }
        }
        Ok(grant_bytes)
    }

    fn grant(
        &mut self,
        level: LimitLevel,
        class: StreamClass,
        grant_bytes: u64,
        now: Tick,
    ) -> ThrottleStep {
        let mut at = Some(level);
        while let Some(node) = at.and_then(|at| self.levels.get_mut(&at)) {
            if let Some((_, bucket)) = &mut node.limit {
                bucket.spend(grant_bytes);
            }
            node.last_grant_at = now;
            node.overtaken[class as usize] = 0;
            for cost in &mut node.overtaken[class as usize + 1..] {
                *cost = cost.saturating_add(class.overtaking_cost());
            }
            at = node.parent;
        }

        let ticket = self.levels[&level].queues[class as usize][0];
        // Dequeue the request even if it was granted only in part. The stream requests the rest.
        self.cancel(ticket);

        if let Some(node) = self.levels.get_mut(&level) {
            // Start no earlier than the current virtual time, so that a level that was idle, or
            // blocked by another limit, cannot claim the share that it missed.
            self.virtual_time_bytes = self.virtual_time_bytes.max(node.served_bytes);
            node.served_bytes = self.virtual_time_bytes + grant_bytes;
        }
        ThrottleStep::Grant(ticket, grant_bytes)
    }
}
