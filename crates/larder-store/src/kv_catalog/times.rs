//! Preserves the timestamps of nodes that are changed on one machine and stored on another.
//!
//! st_ctime, and a folder's st_mtime, may change only through an operation on the node
//! (POSIX.1-2024, XBD 4.12). A device therefore sends the timestamps that its change set, and the
//! server accepts them if the node's ctime on the server is the one the device last saw. The
//! history is always ordered by commit time, whatever timestamps a device sends.

use super::txn::{AcceptedTimes, DeviceTime, Txn};
use crate::catalog::{MAX_CLOCK_SKEW_NS, NodeTimes};
use larder_core::{NameChange, Result, Timestamp};

/// Accepts the timestamps of nodes that are still in the state the device last saw.
pub(super) fn accept(txn: &mut Txn<'_>, device_times: Vec<NodeTimes>) -> Result<()> {
    let next_change = txn.committed.changes.len();
    for times in &device_times {
        txn.device_times
            .insert((times.node, next_change), DeviceTime::Ctime(times.ctime));
    }

    let max_ctime = txn.at.0.saturating_add(MAX_CLOCK_SKEW_NS);
    for times in device_times {
        if times.ctime.0 > max_ctime {
            continue;
        }

        let before = txn.find_node(times.node)?;
        let is_unchanged = before
            .as_ref()
            .is_none_or(|node| Some(node.ctime) == times.base_ctime || node.ctime == times.ctime);
        if is_unchanged {
            txn.times.push(AcceptedTimes {
                times,
                before: before.map(|node| (node.version, node.ctime)),
            });
        }
    }
    Ok(())
}

/// Implements [`Op::DescribeNames`](crate::Op::DescribeNames).
pub(super) fn describe_names(txn: &mut Txn<'_>, changes: Vec<NameChange>) {
    let next_change = txn.committed.changes.len();
    for NameChange { node, timing } in changes {
        txn.device_times
            .insert((node, next_change), DeviceTime::Stated(timing));
    }
}

/// Applies the accepted timestamps to the nodes that the commit changed, and returns the ctimes
/// that are new.
pub(super) fn apply_accepted(txn: &mut Txn<'_>) -> Result<Vec<Timestamp>> {
    let mut ctimes = Vec::new();
    for AcceptedTimes { times, before } in std::mem::take(&mut txn.times) {
        let Some(mut node) = txn.find_node(times.node)? else {
            continue;
        };
        let (version_before, ctime_before) = before.unzip();
        let is_unchanged = Some(node.version) == version_before;
        if is_unchanged {
            continue;
        }

        node.ctime = times.ctime;
        node.mtime = times.mtime.unwrap_or(node.mtime);
        txn.save(&node);
        // A device may repeat a ctime from the server, which is the time of someone else's commit.
        if Some(times.ctime) != ctime_before {
            ctimes.push(times.ctime);
        }
    }
    Ok(ctimes)
}
