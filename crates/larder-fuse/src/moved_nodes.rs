//! The nodes that have recently moved to another project, and that the kernel may still have a name
//! for.

use larder_core::NodeId;
use parking_lot::Mutex;
use std::collections::HashSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// How long the nodes are remembered after the last move. The kernel needs microseconds to drop
/// their names, unless the next move gets hold of the folders first, for up to 35 seconds.
const PERIOD: Duration = Duration::from_secs(40);
/// The maximum number of remembered nodes.
const MAX_NODES: usize = 65_536;

#[derive(Default)]
pub(crate) struct MovedNodes {
    /// False while there are no nodes, which spares all requests the lock.
    has_nodes: AtomicBool,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    nodes: HashSet<NodeId>,
    /// The monotonic time of the last move.
    last_move: Duration,
}

impl MovedNodes {
    pub(crate) fn is_empty(&self) -> bool {
        !self.has_nodes.load(Ordering::Acquire)
    }

    /// Adds a node that has moved at the monotonic time `now`.
    pub(crate) fn add(&self, id: NodeId, now: Duration) {
        let mut state = self.state.lock();
        if state.nodes.len() == MAX_NODES {
            state.nodes.clear();
        }
        state.nodes.insert(id);
        state.last_move = now;
        self.has_nodes.store(true, Ordering::Release);
    }

    /// Returns true if `id` is still remembered at the monotonic time `now`.
    pub(crate) fn contains(&self, id: NodeId, now: Duration) -> bool {
        let mut state = self.state.lock();
        if now > state.last_move + PERIOD {
            *state = State::default();
            self.has_nodes.store(false, Ordering::Release);
        }
        state.nodes.contains(&id)
    }
}
