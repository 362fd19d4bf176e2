//! Applies a [`Throttle`] to asynchronous streams. One throttle covers everything that a process sends and
//! receives.
//!
//! Each stream belongs to a [`LimitNode`] in a tree of limits. It requests bytes there, and carries out all
//! grants that are due itself. If it has to wait, one task sleeps until the next tick of the throttle, or
//! until a stream requests bytes or a rate changes.

use crate::system::clock::{instant, tick};
use larder_policy::{LimitLevel, Rate, StreamClass, Throttle, ThrottleStep, Ticket};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Waker};
use tokio::sync::Notify;

/// Grants bytes to streams.
pub(crate) struct Shaper {
    state: Mutex<ShaperState>,
    /// Wakes the granting task after a change.
    changed: Notify,
}

struct ShaperState {
    throttle: Throttle,
    waiting: HashMap<Ticket, Waker>,
    granted: HashMap<Ticket, u64>,
}

impl Shaper {
    /// Creates a shaper, and the top node of its tree. [`Shaper::run`] must run for as long as the shaper is
    /// used.
    pub(crate) fn start() -> (Arc<Self>, Arc<LimitNode>) {
        let throttle = Throttle::new(None, tick());
        let state = ShaperState { throttle, waiting: HashMap::new(), granted: HashMap::new() };
        let shaper = Arc::new(Self { state: Mutex::new(state), changed: Notify::new() });
        let is_limited = AtomicBool::new(false);
        let top = LimitNode { shaper: shaper.clone(), level: LimitLevel::ROOT, above: None, is_limited };
        (shaper, Arc::new(top))
    }

    /// Grants bytes to waiting streams. Never returns.
    pub(crate) async fn run(self: Arc<Self>) {
        loop {
            let step = self.state.lock().grant_due();
            match step {
                ThrottleStep::Wait(at) => {
                    tokio::select! {
                        () = tokio::time::sleep_until(instant(at)) => {}
                        () = self.changed.notified() => {}
                    }
                }
                ThrottleStep::Idle | ThrottleStep::Grant(..) => self.changed.notified().await,
            }
        }
    }
}

impl ShaperState {
    fn grant_due(&mut self) -> ThrottleStep {
        loop {
            match self.throttle.poll(tick()) {
                ThrottleStep::Grant(ticket, bytes) => {
                    self.granted.insert(ticket, bytes);
                    if let Some(waker) = self.waiting.remove(&ticket) {
                        waker.wake();
                    }
                }
                other => return other,
            }
        }
    }

    fn forget(&mut self, ticket: Ticket) {
        self.throttle.cancel(ticket);
        self.waiting.remove(&ticket);
        self.granted.remove(&ticket);
    }
}

/// A limit in the tree. It is removed when it is dropped.
pub struct LimitNode {
    shaper: Arc<Shaper>,
    level: LimitLevel,
    above: Option<Arc<LimitNode>>,
    /// Lets streams skip all accounting if no node has a limit.
    is_limited: AtomicBool,
}

impl LimitNode {
    /// Creates a node below this one, without a limit.
    pub(crate) fn below(self: &Arc<Self>) -> Arc<LimitNode> {
        let level = self.shaper.state.lock().throttle.add(self.level, None, tick());
        let above = Some(self.clone());
        Arc::new(LimitNode { shaper: self.shaper.clone(), level, above, is_limited: AtomicBool::new(false) })
    }

    /// Returns the rate of this node. The rates of the nodes above apply as well.
    pub fn limit(&self) -> Option<Rate> {
        self.shaper.state.lock().throttle.limit(self.level)
    }

    /// Changes the rate now.
    pub(crate) fn set_limit(&self, limit: Option<Rate>) {
        // A new limit must be visible to streams before it is enforced. A removed one must stay visible until
        // the waiting streams are granted their bytes.
        if limit.is_some() {
            self.is_limited.store(true, Ordering::Release);
        }
        let mut state = self.shaper.state.lock();
        state.throttle.set_limit(self.level, limit, tick());
        self.is_limited.store(limit.is_some(), Ordering::Release);
        drop(state);
        self.shaper.changed.notify_one();
    }

    fn is_limited(&self) -> bool {
        let mut nodes = std::iter::successors(Some(self), |node| node.above.as_deref());
        nodes.any(|node| node.is_limited.load(Ordering::Acquire))
    }
}

impl Drop for LimitNode {
    fn drop(&mut self) {
        if self.above.is_some() {
            self.shaper.state.lock().throttle.remove(self.level);
        }
    }
}

/// A stream's use of a node.
pub(crate) struct StreamShare {
    node: Arc<LimitNode>,
    asked: Option<Ticket>,
    /// Bytes granted but not moved yet; negative if more has moved than was granted.
    balance_bytes: i64,
}

impl StreamShare {
    /// Creates a share of `node`.
    pub(crate) fn new(node: Arc<LimitNode>) -> Self {
        Self { node, asked: None, balance_bytes: 0 }
    }

    /// Moves to another node of the same shaper.
    pub(crate) fn enter(&mut self, node: &Arc<LimitNode>) {
        if !Arc::ptr_eq(&self.node, node) {
            self.give_up();
            self.node = node.clone();
        }
    }

    /// Returns how many of `wanted` bytes may move now, at least one. If `wanted` is 0, it returns 0 once
    /// everything that moved before has been granted. Call [`StreamShare::moved`] with the number of bytes
    /// that moved.
    pub(crate) fn poll_allowed(
        &mut self,
        context: &mut Context<'_>,
        class: StreamClass,
        wanted: usize,
    ) -> Poll<usize> {
        if self.asked.is_none() && !self.node.is_limited() {
            self.balance_bytes = 0;
            return Poll::Ready(wanted);
        }
        let least = i64::from(wanted > 0);
        while self.balance_bytes < least {
            let shaper = &self.node.shaper;
            let mut state = shaper.state.lock();
            let ticket = match self.asked {
                Some(ticket) => ticket,
                None => {
                    let missing = (wanted as u64).saturating_add_signed(-self.balance_bytes);
                    let ticket = state.throttle.request(self.node.level, class, missing, tick());
                    state.grant_due();
                    *self.asked.insert(ticket)
                }
            };
            match state.granted.remove(&ticket) {
                Some(bytes) => {
                    self.balance_bytes += i64::try_from(bytes).unwrap_or(i64::MAX);
                    self.asked = None;
                }
                None => {
                    if state.waiting.insert(ticket, context.waker().clone()).is_none() {
                        shaper.changed.notify_one();
                    }
                    return Poll::Pending;
                }
            }
        }
        Poll::Ready(wanted.min(usize::try_from(self.balance_bytes).unwrap_or(usize::MAX)))
    }

    /// Records that bytes have moved.
    pub(crate) fn moved(&mut self, bytes: usize) {
        self.balance_bytes = self.balance_bytes.saturating_sub_unsigned(bytes as u64);
    }

    fn give_up(&mut self) {
        if let Some(ticket) = self.asked.take() {
            self.node.shaper.state.lock().forget(ticket);
            self.node.shaper.changed.notify_one();
        }
    }
}

impl Drop for StreamShare {
    fn drop(&mut self) {
        self.give_up();
    }
}
