//! Tracks how many names a mirrored file has on this device.
//!
//! That differs from the server's link count, because names arrive before or after it, lie in folders that
//! were never listed, or were changed locally. The difference is stored, so that a file that loses its last
//! link has no name left.

use super::keys;
use larder_core::{Location, Name, Node, NodeId, Result};
use larder_store::catalog::Op;
use larder_store::kv_catalog::{Txn, encode};

/// Returns the number of a file's names minus its link count; negative if some names are unknown here.
fn excess_names(txn: &Txn<'_>, id: NodeId) -> Result<i64> {
    Ok(keys::decoded(txn.read(&keys::excess_names(id))?)?.unwrap_or(0))
}

fn add_excess_names(txn: &mut Txn<'_>, node: &Node, count: i64) -> Result<()> {
    if node.is_folder() || count == 0 {
        return Ok(());
    }
    let excess = excess_names(txn, node.id)? + count;
    txn.write(keys::excess_names(node.id), (excess != 0).then(|| encode(&excess)));
    Ok(())
}

/// Stores a name that the server has. If `is_new`, the node has no other name here.
pub(super) fn put_name(txn: &mut Txn<'_>, at: Location, node: &Node, is_new: bool) -> Result<()> {
    txn.note_link(at.0, &at.1, node, true);
    txn.put_entry(at.0, at.1, node.id);
    add_excess_names(txn, node, if is_new { 1 - i64::from(node.nlink) } else { 1 })
}

/// Removes a name that the server does not have.
pub(super) fn take_name(txn: &mut Txn<'_>, parent: NodeId, name: Name, node: &Node) -> Result<()> {
    txn.note_link(parent, &name, node, false);
    txn.remove_entry(parent, name, node.id);
    add_excess_names(txn, node, -1)
}

/// Records that a node's link count becomes `links` while its names stay; returns `links`.
pub(super) fn relink(txn: &mut Txn<'_>, node: &Node, links: u32) -> Result<u32> {
    add_excess_names(txn, node, i64::from(node.nlink) - i64::from(links))?;
    Ok(links)
}

/// Returns true if a file has more than one name, here or at the server.
pub(super) fn has_other_names(txn: &Txn<'_>, node: &Node) -> Result<bool> {
    Ok(!node.is_folder() && (node.nlink > 1 || i64::from(node.nlink) + excess_names(txn, node.id)? > 1))
}

/// Raises the link count of a file to the number of its names here.
pub(super) fn link_names(txn: &mut Txn<'_>, mut node: Node) -> Result<Node> {
    let excess = if node.is_folder() { 0 } else { excess_names(txn, node.id)? };
    if excess > 0 {
        let links = u32::try_from(excess).unwrap_or(u32::MAX).saturating_add(node.nlink);
        node.nlink = relink(txn, &node, links)?;
        txn.save(&node);
    }
    Ok(node)
}

/// Does the same for the file from which `op` takes a name, because the content of a file goes with its
/// last link.
pub(super) fn link_names_before(txn: &mut Txn<'_>, op: &Op) -> Result<()> {
    let (Op::Unlink { parent, name, .. } | Op::Rename { to: (parent, name), .. }) = op else {
        return Ok(());
    };
    match txn.entry(*parent, name)? {
        Some(id) => txn.node(id).and_then(|node| link_names(txn, node)).map(drop),
        None => Ok(()),
    }
}

/// Lowers the link count of a file with local changes that lost a name at the server, if the count
/// included that name.
pub(super) fn unlink_lost_name(txn: &mut Txn<'_>, mut node: Node) -> Result<()> {
    if node.nlink > 1 && excess_names(txn, node.id)? < 0 {
        node.nlink = relink(txn, &node, node.nlink - 1)?;
        txn.save(&node);
    }
    Ok(())
}
