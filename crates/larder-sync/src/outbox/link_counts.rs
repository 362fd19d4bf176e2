//! Tracks how many hard links a mirrored file has on this device.
//!
//! This can differ from the server's link count, because names may arrive before or after the
//! count, be in folders that were never listed, or have been changed locally. The difference is
//! stored, so that the link count is not taken to zero while the file still has a local name.

use super::keys;
use larder_core::{Location, Name, Node, NodeId, Result};
use larder_store::catalog::Op;
use larder_store::kv_catalog::{Txn, encode};

/// Returns the number of a file's names minus its link count; negative if some names are unknown
/// here.
fn excess_names(txn: &Txn<'_>, id: NodeId) -> Result<i64> {
    Ok(keys::decode_optional(txn.read(&keys::excess_names(id))?)?.unwrap_or(0))
}

fn add_excess_names(txn: &mut Txn<'_>, node: &Node, count: i64) -> Result<()> {
    if node.is_folder() || count == 0 {
        return Ok(());
    }
    let excess = excess_names(txn, node.id)? + count;
    let value = if excess == 0 {
        None
    } else {
        Some(encode(&excess))
    };
    txn.write(keys::excess_names(node.id), value);
    Ok(())
}

/// Stores a name that the server has. `is_new` means that the node has no other local name.
pub(super) fn add_name(txn: &mut Txn<'_>, at: Location, node: &Node, is_new: bool) -> Result<()> {
    txn.record_link(at.0, &at.1, node, true);
    txn.put_entry(at.0, at.1, node.id);
    // For example, a new node with three links has only this name here, so its excess is 1 - 3.
    let added_links = if is_new { i64::from(node.nlink) } else { 0 };
    add_excess_names(txn, node, 1 - added_links)
}

/// Removes a name that the server does not have.
pub(super) fn remove_name(
    txn: &mut Txn<'_>,
    parent: NodeId,
    name: Name,
    node: &Node,
) -> Result<()> {
    txn.record_link(parent, &name, node, false);
    txn.remove_entry(parent, name, node.id);
    add_excess_names(txn, node, -1)
}

/// Records that a node's link count is changing to `link_count` while its local names stay the
/// same. Returns `link_count`.
pub(super) fn adjust_link_count(txn: &mut Txn<'_>, node: &Node, link_count: u32) -> Result<u32> {
    add_excess_names(txn, node, i64::from(node.nlink) - i64::from(link_count))?;
    Ok(link_count)
}

/// Returns true if a file has more than one name, locally or on the server.
pub(super) fn has_other_names(txn: &Txn<'_>, node: &Node) -> Result<bool> {
    if node.is_folder() {
        return Ok(false);
    }
    if node.nlink > 1 {
        return Ok(true);
    }
    let local_names = i64::from(node.nlink) + excess_names(txn, node.id)?;
    Ok(local_names > 1)
}

/// Raises the link count of a file to its number of local names.
pub(super) fn raise_link_count(txn: &mut Txn<'_>, mut node: Node) -> Result<Node> {
    let excess = if node.is_folder() {
        0
    } else {
        excess_names(txn, node.id)?
    };
    if excess > 0 {
        let link_count = u32::try_from(excess)
            .unwrap_or(u32::MAX)
            .saturating_add(node.nlink);
        node.nlink = adjust_link_count(txn, &node, link_count)?;
        txn.save(&node);
    }
    Ok(node)
}

/// Applies `raise_link_count` to the file that `op` unlinks or overwrites. This is needed because a
/// file's content is deleted along with its last link.
pub(super) fn raise_link_count_before(txn: &mut Txn<'_>, op: &Op) -> Result<()> {
    let (Op::Unlink { parent, name, .. }
    | Op::Rename {
        to: (parent, name), ..
    }) = op
    else {
        return Ok(());
    };
    if let Some(id) = txn.entry(*parent, name)? {
        let node = txn.node(id)?;
        raise_link_count(txn, node)?;
    }
    Ok(())
}

/// Lowers the link count of a file that has local changes and lost a name on the server, provided
/// that the count included that name.
pub(super) fn unlink_lost_name(txn: &mut Txn<'_>, mut node: Node) -> Result<()> {
    if node.nlink > 1 && excess_names(txn, node.id)? < 0 {
        node.nlink = adjust_link_count(txn, &node, node.nlink - 1)?;
        txn.save(&node);
    }
    Ok(())
}
