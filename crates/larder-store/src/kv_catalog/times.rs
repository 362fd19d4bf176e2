//! Times of nodes that are changed on one machine and stored on another.
//!
//! st_ctime, and st_mtime of a folder, change only through an operation on the node. Source: POSIX.1-2024,
//! XBD 4.12. So a device sends the times that its change gave to the nodes. The server accepts them if the
//! node's ctime there was the one that the device knew. The history is ordered by the time of the commit,
//! regardless of the times that a device sends.
//!
//! See `docs/decisions/0030-changes-keep-the-times-of-their-device.md`.

use super::txn::{AcceptedTimes, Txn};
use crate::catalog::{AHEAD_MAX_NS, NodeTimes};
use larder_core::{Result, Timestamp};

/// Accepts the times of nodes whose state is the one that the device knew.
pub(super) fn accept(txn: &mut Txn<'_>, all: Vec<NodeTimes>) -> Result<()> {
    let latest = txn.at.0.saturating_add(AHEAD_MAX_NS);
    for times in all.into_iter().filter(|times| times.ctime.0 <= latest) {
        let before = txn.node_if(times.node)?;
        let is_known =
            before.as_ref().is_none_or(|node| Some(node.ctime) == times.seen || node.ctime == times.ctime);
        if is_known {
            txn.times.push(AcceptedTimes { times, version: before.map(|node| node.version) });
        }
    }
    Ok(())
}

/// Sets the accepted times on the nodes that the commit changed. Returns the times of change.
pub(super) fn set_accepted(txn: &mut Txn<'_>) -> Result<Vec<Timestamp>> {
    let mut changed = Vec::new();
    for AcceptedTimes { times, version } in std::mem::take(&mut txn.times) {
        let Some(mut node) = txn.node_if(times.node)?.filter(|node| Some(node.version) != version) else {
            continue;
        };
        node.ctime = times.ctime;
        node.mtime = times.mtime.unwrap_or(node.mtime);
        txn.save(&node);
        changed.push(times.ctime);
    }
    Ok(changed)
}
