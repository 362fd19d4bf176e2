//! The limit `auto`, which [`AutoRate`] steers. It covers a device's background uploads, and
//! whatever a server sends directly to the internet.

use crate::shaper::LimitNode;
use larder_core::LineSample;
use larder_policy::auto_rate::AutoRate;
use larder_system::clock::tick;
use parking_lot::Mutex;
use std::sync::Arc;

/// A steered stream is sent in this many pieces per second, because each piece adds to the queue.
const BURSTS_PER_S: u64 = 100;
/// Two full packets, which the receiver acknowledges without delay. Source: RFC 5681 § 4.2.
const MIN_BURST_BYTES: u64 = 3000;

/// A limit that follows the delay on the line.
pub struct AutoLimit {
    node: Arc<LimitNode>,
    new_auto_rate: fn() -> AutoRate,
    /// `None` while the limit is turned off.
    auto_rate: Mutex<Option<AutoRate>>,
}

impl AutoLimit {
    /// Creates a limit below `parent` that is turned off.
    pub(crate) fn new(parent: &Arc<LimitNode>, new_auto_rate: fn() -> AutoRate) -> Self {
        Self {
            node: parent.child(),
            new_auto_rate,
            auto_rate: Mutex::default(),
        }
    }

    /// Returns the node that the steered streams are charged to.
    pub fn node(&self) -> &Arc<LimitNode> {
        &self.node
    }

    /// Adapts the limit to a sample from one of its streams. Returns the most bytes that the stream
    /// should send at once.
    pub fn steer(&self, sample: LineSample) -> usize {
        let mut guard = self.auto_rate.lock();
        let Some(auto_rate) = &mut *guard else {
            return usize::MAX;
        };

        let rate = auto_rate.update(tick(), sample);
        if rate != self.node.limit() {
            self.node.set_limit(rate);
        }
        match rate {
            Some(rate) => (rate.bytes_per_s() / BURSTS_PER_S).max(MIN_BURST_BYTES) as usize,
            None => usize::MAX,
        }
    }

    pub(crate) fn set_enabled(&self, is_enabled: bool) {
        let mut auto_rate = self.auto_rate.lock();
        if is_enabled {
            auto_rate.get_or_insert_with(self.new_auto_rate);
        } else {
            *auto_rate = None;
            self.node.set_limit(None);
        }
    }
}
