//! Applies a [`Throttle`] to async streams. One throttle covers everything that a process sends and
//! receives.
//!
//! Each stream belongs to a [`LimitNode`] in a tree of limits. A stream requests bytes from its
//! node and then polls the throttle itself, so that bytes that are available right away are granted
//! without involving another task. Streams that have to wait are served by a single task, which
//! sleeps until the throttle's next tick, or until a stream requests bytes or a rate changes.

use larder_policy::{LimitLevel, Rate, StreamClass, Throttle, ThrottleStep, Ticket};
use larder_system::clock::{instant, tick};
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
    /// Creates a shaper, and the top node of its tree. [`Shaper::run`] must run for as long as the
    /// shaper is used.
    pub(crate) fn start() -> (Arc<Self>, Arc<LimitNode>) {
        let throttle = Throttle::new(None, tick());
        let state = ShaperState {
            throttle,
            waiting: HashMap::new(),
            granted: HashMap::new(),
        };
        let shaper = Arc::new(Self {
            state: Mutex::new(state),
            changed: Notify::new(),
        });
        let is_limited = AtomicBool::new(false);
        let root = LimitNode {
            shaper: shaper.clone(),
            level: LimitLevel::ROOT,
            parent: None,
            is_limited,
        };
        (shaper, Arc::new(root))
    }

    /// Grants bytes to waiting streams. Never returns.
    pub(crate) async fn run(self: Arc<Self>) {
        loop {
            let step = self.state.lock().process_due_grants();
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
    /// Hands out all grants that are due, and returns the next step, which is never a `Grant`.
    fn process_due_grants(&mut self) -> ThrottleStep {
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
    parent: Option<Arc<LimitNode>>,
    /// True if this node has a limit. A stream skips all accounting if neither its node nor any
    /// ancestor has one.
    is_limited: AtomicBool,
}

impl LimitNode {
    /// Creates an unlimited child of this node.
    pub(crate) fn child(self: &Arc<Self>) -> Arc<LimitNode> {
        let level = self
            .shaper
            .state
            .lock()
            .throttle
            .add_level(self.level, None, tick());
        let parent = Some(self.clone());
        Arc::new(LimitNode {
            shaper: self.shaper.clone(),
            level,
            parent,
            is_limited: AtomicBool::new(false),
        })
    }

    /// Returns the rate of this node. The rates of the nodes above apply as well.
    pub fn limit(&self) -> Option<Rate> {
        self.shaper.state.lock().throttle.limit(self.level)
    }

    /// Changes the rate, with immediate effect.
    pub(crate) fn set_limit(&self, limit: Option<Rate>) {
        // Streams bypass the throttle while `is_limited` is false, so it must be true whenever the
        // throttle has a limit: set it before adding a limit, and clear it after removing one.
        if limit.is_some() {
            self.is_limited.store(true, Ordering::Release);
        }
        let mut state = self.shaper.state.lock();
        state.throttle.set_limit(self.level, limit, tick());
        self.is_limited.store(limit.is_some(), Ordering::Release);
        drop(state);
        self.shaper.changed.notify_one();
    }

    /// Returns true if this node, or a node above it, has a limit.
    pub fn is_limited(&self) -> bool {
        let mut nodes = std::iter::successors(Some(self), |node| node.parent.as_deref());
        nodes.any(|node| node.is_limited.load(Ordering::Acquire))
    }
}

impl Drop for LimitNode {
    fn drop(&mut self) {
        let is_root = self.parent.is_none();
        if !is_root {
            self.shaper.state.lock().throttle.remove_level(self.level);
        }
    }
}

/// One stream's handle for requesting bytes from a node.
pub struct StreamShare {
    node: Arc<LimitNode>,
    pending_ticket: Option<Ticket>,
    /// Bytes granted but not yet transferred. Negative if more was transferred than granted.
    balance_bytes: i64,
}

impl StreamShare {
    /// Creates a handle that requests bytes from `node`.
    pub fn new(node: Arc<LimitNode>) -> Self {
        Self {
            node,
            pending_ticket: None,
            balance_bytes: 0,
        }
    }

    /// Switches the stream to another node of the same shaper.
    pub fn switch_to(&mut self, node: &Arc<LimitNode>) {
        if !Arc::ptr_eq(&self.node, node) {
            self.cancel_request();
            self.node = node.clone();
        }
    }

    /// Returns how many of the `wanted` bytes may be transferred now, which is at least one. If
    /// `wanted` is 0, returns 0 once all previously transferred bytes have been granted. Afterward,
    /// call [`StreamShare::record_transferred`] with the number of bytes actually transferred.
    pub fn poll_allowed(
        &mut self,
        context: &mut Context<'_>,
        class: StreamClass,
        wanted: usize,
    ) -> Poll<usize> {
        if self.pending_ticket.is_none() && !self.node.is_limited() {
            self.balance_bytes = 0;
            return Poll::Ready(wanted);
        }

        let min_balance = if wanted > 0 { 1 } else { 0 };
        while self.balance_bytes < min_balance {
            let shaper = &self.node.shaper;
            let mut state = shaper.state.lock();
            let ticket = match self.pending_ticket {
                Some(ticket) => ticket,
                None => {
                    // The balance is not positive here, and the request also covers that debt.
                    let missing = (wanted as u64).saturating_add_signed(-self.balance_bytes);
                    let ticket = state
                        .throttle
                        .request(self.node.level, class, missing, tick());
                    state.process_due_grants();
                    self.pending_ticket = Some(ticket);
                    ticket
                }
            };

            let Some(bytes) = state.granted.remove(&ticket) else {
                let previous_waker = state.waiting.insert(ticket, context.waker().clone());
                let is_new_waiter = previous_waker.is_none();
                if is_new_waiter {
                    shaper.changed.notify_one();
                }
                return Poll::Pending;
            };
            self.balance_bytes += i64::try_from(bytes).unwrap_or(i64::MAX);
            self.pending_ticket = None;
        }

        Poll::Ready(wanted.min(usize::try_from(self.balance_bytes).unwrap_or(usize::MAX)))
    }

    /// Records that `bytes` were transferred.
    pub fn record_transferred(&mut self, bytes: usize) {
        self.balance_bytes = self.balance_bytes.saturating_sub_unsigned(bytes as u64);
    }

    /// Gives up the pending request and any debt, because the node does not apply at the moment.
    pub(crate) fn reset(&mut self) {
        self.cancel_request();
        self.balance_bytes = 0;
    }

    fn cancel_request(&mut self) {
        if let Some(ticket) = self.pending_ticket.take() {
            self.node.shaper.state.lock().forget(ticket);
            self.node.shaper.changed.notify_one();
        }
    }
}

impl Drop for StreamShare {
    fn drop(&mut self) {
        self.cancel_request();
    }
}
