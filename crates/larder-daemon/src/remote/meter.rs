//! Rate limits for a mount of a server's project. A requested fetch is limited below its file, the file below
//! its direction, and both directions below the total.

use super::accounts::{AccountTree, LimitPair, LimitedAccount};
use super::shaper::{LimitNode, StreamShare};
use larder_policy::StreamClass;
use larder_remote::{Flow, RateLimiter, StreamLimiter};
use std::sync::Arc;
use std::task::{Context, Poll};

/// Assigns each call to the server its place in the tree of limits.
pub struct BandwidthMeter {
    top: Arc<LimitPair>,
    accounts: Arc<AccountTree>,
}

impl BandwidthMeter {
    /// Creates a meter below `top`, with the limits of single fetches in `accounts`.
    pub fn new(top: Arc<LimitPair>, accounts: Arc<AccountTree>) -> Self {
        Self { top, accounts }
    }
}

impl RateLimiter for BandwidthMeter {
    fn stream(&self, flow: Flow) -> Box<dyn StreamLimiter> {
        let (read, fetched) = match flow {
            Flow::Up | Flow::Down(None) => (self.top.clone(), self.top.clone()),
            // All calls for a file share its limit, so that files share bandwidth evenly.
            Flow::Down(Some(id)) => {
                self.accounts.pair(LimitedAccount::File(id.0), LimitedAccount::Fetch(id.0))
            }
        };
        let node =
            |limits: &LimitPair| if flow == Flow::Up { limits.up.clone() } else { limits.down.clone() };
        let read_limit = node(&read);
        let fetched_limit = node(&fetched);
        let share = StreamShare::new(fetched_limit.clone());
        Box::new(Stream { share, read_limit, fetched_limit, _held: [read, fetched] })
    }
}

/// Rate-limits the bytes of one call.
struct Stream {
    share: StreamShare,
    /// Data that a program waits for is not bound by the limit of a fetch.
    read_limit: Arc<LimitNode>,
    fetched_limit: Arc<LimitNode>,
    /// Keeps the accounts alive, so that other calls for the file share them.
    _held: [Arc<LimitPair>; 2],
}

impl StreamLimiter for Stream {
    fn poll_allowed(&mut self, context: &mut Context<'_>, urgent: bool, wanted: usize) -> Poll<usize> {
        let (node, class) = if urgent {
            (&self.read_limit, StreamClass::Reader)
        } else {
            (&self.fetched_limit, StreamClass::Bulk)
        };
        self.share.enter(node);
        self.share.poll_allowed(context, class, wanted)
    }

    fn moved(&mut self, bytes: usize) {
        self.share.moved(bytes);
    }
}
