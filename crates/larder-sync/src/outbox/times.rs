//! Preserves the timestamps that local changes gave to nodes, and remembers the server's ctime for
//! those nodes.

use super::keys;
use larder_core::{MAX_CLOCK_SKEW_NS, Node, NodeId, Result, Timestamp};
use larder_store::kv_catalog::{Txn, encode};

/// Stores the server's ctime of a node, just before the node's first local change.
pub(super) fn remember_server_ctime(txn: &mut Txn<'_>, before: &Node) -> Result<()> {
    let key = keys::server_ctime(before.id);
    if txn.read(&key)?.is_none() {
        txn.write(key, Some(encode(&before.ctime)));
    }
    Ok(())
}

fn server_ctime(txn: &Txn<'_>, id: NodeId) -> Result<Option<Timestamp>> {
    keys::decode_optional(txn.read(&keys::server_ctime(id))?)
}

/// Records the server's ctime for a node after the server has applied this device's changes.
pub(crate) fn record_server_ctime(txn: &mut Txn<'_>, id: NodeId, ctime: Timestamp) -> Result<()> {
    let Some(node) = txn.find_node(id)? else {
        return Ok(());
    };
    if node.ctime == ctime {
        return forget_server_ctime(txn, id);
    }
    txn.write(keys::server_ctime(id), Some(encode(&ctime)));
    Ok(())
}

/// Deletes the recorded server ctime of a node, because it equals the local ctime or is unknown.
pub(super) fn forget_server_ctime(txn: &mut Txn<'_>, id: NodeId) -> Result<()> {
    let key = keys::server_ctime(id);
    if txn.read(&key)?.is_some() {
        txn.write(key, None);
    }
    Ok(())
}

/// Returns the node to store for the server's state `remote`.
///
/// If the local changes were made on top of exactly that state, the local times are kept as long as
/// `may_differ` allows, for example in a folder with a new file that is still being written. A
/// restored node gets the server's times, which may be older.
///
/// If another client changed a folder in which this device has a draft, neither side has seen the
/// combined result, so the folder gets the time of this commit. Otherwise the draft's name would
/// reach the server with the time of the other change, and applications that watch the folder's
/// mtime would miss it.
pub(super) fn with_local_times(txn: &mut Txn<'_>, before: &Node, remote: Node) -> Result<Node> {
    let is_base_of_local_changes =
        server_ctime(txn, remote.id)? == Some(remote.ctime) && before.ctime != remote.ctime;
    if is_base_of_local_changes && may_differ(txn, before, &remote)? && txn.was_alive(remote.id)? {
        let mtime = if remote.is_folder() {
            before.mtime
        } else {
            remote.mtime
        };
        return Ok(Node {
            mtime,
            ctime: before.ctime,
            ..remote
        });
    }

    if before.ctime != remote.ctime && remote.is_folder() && has_draft(txn, remote.id)? {
        txn.write(keys::server_ctime(remote.id), Some(encode(&remote.ctime)));
        return Ok(Node {
            mtime: txn.at(),
            ctime: txn.at(),
            ..remote
        });
    }

    forget_server_ctime(txn, remote.id)?;
    Ok(remote)
}

/// Returns true if a node without queued changes may keep different times than the server has. This
/// is allowed if a draft in the folder will send them later, or if the server rejected them because
/// its clock is too far behind.
///
/// Otherwise no entry would ever send the local times, so the server's times must win. This happens
/// when the server accepts a change that has no effect there, such as restoring a file that has
/// already been restored.
fn may_differ(txn: &Txn<'_>, local: &Node, remote: &Node) -> Result<bool> {
    let is_server_behind = local.ctime.0.saturating_sub(remote.ctime.0) > MAX_CLOCK_SKEW_NS;
    Ok(is_server_behind || has_draft(txn, remote.id)?)
}

/// Returns true if a folder has a draft. The folder must have no queued changes, so that any dirty
/// name in it belongs to a draft.
fn has_draft(txn: &Txn<'_>, folder: NodeId) -> Result<bool> {
    Ok(!txn
        .keys_with_prefix(&keys::dirty_names_in(folder), 1)?
        .is_empty())
}
