//! Keeps the times that local changes gave to nodes, and remembers the server's ctime of such nodes.
//!
//! See `docs/decisions/0030-changes-keep-the-times-of-their-device.md`.

use super::keys;
use larder_core::{AHEAD_MAX_NS, Node, NodeId, Result, Timestamp};
use larder_store::kv_catalog::{Txn, encode};

/// Stores the server's ctime of a node before its first local change.
pub(super) fn keep_server_ctime(txn: &mut Txn<'_>, before: &Node) -> Result<()> {
    let key = keys::server_ctime(before.id);
    if txn.read(&key)?.is_none() {
        txn.write(key, Some(encode(&before.ctime)));
    }
    Ok(())
}

fn server_ctime(txn: &Txn<'_>, id: NodeId) -> Result<Option<Timestamp>> {
    keys::decoded(txn.read(&keys::server_ctime(id))?)
}

/// Records the server's ctime of a node after it has applied changes of this device.
pub(crate) fn record_server_ctime(txn: &mut Txn<'_>, id: NodeId, ctime: Timestamp) -> Result<()> {
    let Some(node) = txn.node_if(id)? else { return Ok(()) };
    if node.ctime == ctime {
        return forget_server_ctime(txn, id);
    }
    txn.write(keys::server_ctime(id), Some(encode(&ctime)));
    Ok(())
}

/// Deletes the server's ctime of a node: it equals the local one, or it is unknown.
pub(super) fn forget_server_ctime(txn: &mut Txn<'_>, id: NodeId) -> Result<()> {
    let key = keys::server_ctime(id);
    if txn.read(&key)?.is_some() {
        txn.write(key, None);
    }
    Ok(())
}

/// Returns the node to store for the server's state `remote`. If local changes were made on exactly that
/// state, the local times stay while `may_differ` permits it, for example those of a folder with a new
/// file that is still being written. A restored node gets the server's times, which may be older.
///
/// If another client changed a folder in which this device has a draft, neither has seen the result, so
/// it gets the time of this commit. The draft's name would otherwise reach the server with the time of
/// the other change, and programs that watch the folder's time would miss it.
pub(super) fn with_own_times(txn: &mut Txn<'_>, before: &Node, remote: Node) -> Result<Node> {
    let is_same_state = server_ctime(txn, remote.id)? == Some(remote.ctime) && before.ctime != remote.ctime;
    if !is_same_state || !may_differ(txn, before, &remote)? || !txn.was_alive(remote.id)? {
        if before.ctime != remote.ctime && remote.is_folder() && has_draft(txn, remote.id)? {
            txn.write(keys::server_ctime(remote.id), Some(encode(&remote.ctime)));
            return Ok(Node { mtime: txn.at(), ctime: txn.at(), ..remote });
        }
        forget_server_ctime(txn, remote.id)?;
        return Ok(remote);
    }
    let mtime = if remote.is_folder() { before.mtime } else { remote.mtime };
    Ok(Node { mtime, ctime: before.ctime, ..remote })
}

/// Returns true if a node without queued changes may have other times here than at the server: a draft in
/// the folder will send them, or the server has rejected them because its clock is too far behind. In all
/// other cases, the server has accepted a change without effect, and no entry would ever send the times.
/// For example, it had restored a file elsewhere before this device restored it here.
fn may_differ(txn: &Txn<'_>, here: &Node, remote: &Node) -> Result<bool> {
    Ok(here.ctime.0.saturating_sub(remote.ctime.0) > AHEAD_MAX_NS || has_draft(txn, remote.id)?)
}

/// Returns true if a folder without queued changes has a draft, because only drafts mark names in it.
fn has_draft(txn: &Txn<'_>, folder: NodeId) -> Result<bool> {
    Ok(!txn.keys_below(&keys::marks_in(folder), 1)?.is_empty())
}
