//! Stores the server's state of nodes and names in a mirror, except where unacknowledged local changes exist.
//!
//! `marks` knows these changes. A node that has some keeps its last name even if the server has removed it,
//! and `doubt` then requests a comparison with the server.

use super::{file_removal, keys, known_entries, link_counts, marks, queue, times};
use larder_core::{ErrorKind, Location, Name, Node, NodeContent, NodeId, NodeWithXattrs, Result};
use larder_protocol::RemoteChange;
use larder_store::catalog::{CatalogChange, RawTable};
use larder_store::kv_catalog::Txn;

/// The most nodes below a restored folder that one commit marks as outdated: some 10 MB. If there are more,
/// the whole mirror is compared with the server.
const STALE_MAX: usize = 30_000;

/// Stores a change of the server. An older version of a node than the stored one changes nothing, and
/// neither does a name in a folder that is unknown here.
pub fn adopt(txn: &mut Txn<'_>, change: RemoteChange) -> Result<()> {
    match change {
        RemoteChange::Name { parent, name, node } => adopt_name(txn, parent, name, node.map(|node| *node)),
        RemoteChange::Node(node) => adopt_node(txn, *node, false).map(drop),
        RemoteChange::Gone(node) => adopt_gone(txn, node),
    }
}

/// Stores a node; one that is unknown here only if `is_new`. Returns true if it was added.
pub(super) fn adopt_node(txn: &mut Txn<'_>, remote: NodeWithXattrs, is_new: bool) -> Result<bool> {
    let mut node = remote.node.clone();
    let before = txn.node_if(node.id)?;
    if before.is_some() && marks::is_node_marked(txn, node.id)? {
        return Ok(false);
    }
    let mut is_reported = false;
    match &before {
        None if !is_new => return Ok(false),
        // A node that was deleted and created again has versions from 1 on.
        Some(before)
            if before.version > node.version
                && !node.was_purged_since(before)
                && txn.is_alive(node.id)? =>
        {
            return Ok(false);
        }
        Some(before) => {
            if let Some(name) = before.name.as_ref().filter(|_| before.nlink == 1) {
                txn.note_link(before.parent, name, &node, true);
            }
            node = times::with_own_times(txn, before, node)?;
            link_counts::relink(txn, before, node.nlink)?;
            txn.count(Some(before), &node);
            let (content, attributes) = differences(before, &node);
            if content {
                txn.report(CatalogChange::Content(node.id));
            }
            if attributes {
                txn.report(CatalogChange::Attrs(node.id));
                is_reported = true;
            }
        }
        None => txn.count(None, &node),
    }
    if let Some(before) = &before {
        drop_old_name(txn, before, &node)?;
    }
    let is_changed = adopt_xattrs(txn, remote, before.is_none())?;
    if is_changed && before.is_some() && !is_reported {
        txn.report(CatalogChange::Attrs(node.id));
    }
    let is_back = match before.as_ref().filter(|_| node.is_folder()) {
        Some(before) => was_deleted(txn, before, &node)?,
        None => false,
    };
    if before.as_ref() != Some(&node) {
        txn.save(&node);
    }
    if is_back {
        mark_tree_stale(txn, node.id)?;
        if before.as_ref().is_some_and(|before| node.was_purged_since(before)) {
            // Until the folder is listed again, purged names would still be found.
            queue::doubt(txn)?;
        }
    }
    Ok(before.is_none())
}

/// Returns true if a folder was deleted, alone or with one above it, and did not just move.
fn was_deleted(txn: &Txn<'_>, before: &Node, now: &Node) -> Result<bool> {
    // This device may have missed that it was deleted.
    if now.was_purged_since(before) {
        return Ok(true);
    }
    let is_place_of = |node: &Node| (node.parent, &node.name) == (now.parent, &now.name);
    if before.nlink > 0 && is_place_of(before) {
        return Ok(false);
    }
    // The move may already have changed the old place in this commit.
    let Some(known) = txn.node_before(now.id)? else { return Ok(before.nlink == 0) };
    Ok(is_place_of(&known) || !txn.was_alive(known.id)?)
}

/// Marks everything below a restored folder as outdated: what it contains may have changed since the
/// folder was deleted.
fn mark_tree_stale(txn: &mut Txn<'_>, top: NodeId) -> Result<()> {
    let mut folders = vec![top];
    let mut left = STALE_MAX;
    while let Some(folder) = folders.pop() {
        let names = txn.names_in(folder, left + 1)?;
        if names.len() > left {
            return queue::doubt(txn);
        }
        left -= names.len();
        for name in names {
            let Some(id) = txn.entry(folder, &name)? else { continue };
            marks::mark_stale(txn, id)?;
            folders.extend(txn.node_if(id)?.filter(Node::is_folder).map(|folder| folder.id));
        }
        // The server cannot list a folder with local changes before it has received them.
        match marks::of_node(txn, folder)? {
            Some(_) => queue::doubt(txn)?,
            None => known_entries::outdate_names(txn, folder)?,
        }
    }
    Ok(())
}

/// Removes the old name of a node that now has only one. The old name may have stayed because of a local
/// change that the server had not acknowledged.
fn drop_old_name(txn: &mut Txn<'_>, before: &Node, now: &Node) -> Result<()> {
    let (Some(old), Some(new)) = (&before.name, &now.name) else { return Ok(()) };
    let is_elsewhere = (before.parent, old) != (now.parent, new) && (now.is_folder() || now.nlink <= 1);
    if is_elsewhere
        && txn.entry(before.parent, old)? == Some(now.id)
        && !marks::is_name_marked(txn, before.parent, old)?
    {
        txn.leave_name(before.parent, old, now, txn.at())?;
        link_counts::take_name(txn, before.parent, old.clone(), now)?;
    }
    Ok(())
}

/// Stores the extended attributes of a node, and keeps those that are `damaged` at the server. A new node
/// has none yet. Returns true if any changed.
fn adopt_xattrs(txn: &mut Txn<'_>, remote: NodeWithXattrs, is_new: bool) -> Result<bool> {
    let NodeWithXattrs { node: Node { id, .. }, xattrs, damaged } = remote;
    let mut is_changed = false;
    let old_names = if is_new { Vec::new() } else { txn.xattr_names(id)? };
    for name in old_names {
        if xattrs.iter().all(|(kept, _)| *kept != name) && !damaged.contains(&name) {
            txn.put_xattr(id, &name, None);
            is_changed = true;
        }
    }
    for (name, value) in xattrs {
        let is_same = match txn.xattr(id, &name) {
            // The value of the server replaces a damaged one.
            Err(error) if error.kind() == ErrorKind::Corrupt => false,
            kept => kept?.as_ref() == Some(&value),
        };
        if !is_same {
            txn.put_xattr(id, &name, Some(value));
            is_changed = true;
        }
    }
    Ok(is_changed)
}

/// Stores the node that a name leads to at the server; with `None` the name is free there.
fn adopt_name(txn: &mut Txn<'_>, parent: NodeId, name: Name, remote: Option<NodeWithXattrs>) -> Result<()> {
    if remote.as_ref().is_some_and(|remote| remote.node.id == NodeId::ROOT) {
        return Ok(());
    }
    let is_known_folder = txn.node_if(parent)?.is_some_and(|folder| folder.is_folder());
    if marks::is_name_marked(txn, parent, &name)? || !is_known_folder {
        // The name has to wait, or needs its folder. But the node may be known here by another name, and
        // must not seem to be removed when it loses that one.
        return remote.map_or(Ok(()), |remote| adopt_node(txn, remote, false).map(drop));
    }
    let before = txn.entry(parent, &name)?;
    let Some(remote) = remote else {
        return before.map_or(Ok(()), |id| lose_name(txn, parent, name, id));
    };
    let now = remote.node.clone();
    let id = now.id;
    let is_new = adopt_node(txn, remote, true)?;
    if before == Some(id) {
        return Ok(());
    }
    let is_changed = marks::is_node_marked(txn, id)?;
    if is_changed {
        if has_pending_name(txn, id)? {
            return queue::doubt(txn);
        }
        move_changed(txn, &now, (parent, name.clone()))?;
    }
    if let Some(before) = before {
        drop_name(txn, parent, name.clone(), before)?;
    }
    link_counts::put_name(txn, (parent, name), &now, is_new)?;
    if is_changed {
        txn.node(id).and_then(|node| link_counts::link_names(txn, node)).map(drop)
    } else {
        Ok(())
    }
}

/// Removes a name that is gone at the server. A node with local changes keeps its last name until the
/// server has acknowledged them.
fn lose_name(txn: &mut Txn<'_>, parent: NodeId, name: Name, id: NodeId) -> Result<()> {
    if let Some(node) = txn.node_if(id)?
        && !link_counts::has_other_names(txn, &node)?
        && marks::is_node_marked(txn, id)?
    {
        if !node.is_folder() {
            // A file that had several names may still be recorded under another one.
            txn.save(&Node { parent, name: Some(name), ..node });
        }
        return queue::doubt(txn);
    }
    drop_name(txn, parent, name, id)
}

/// Returns true if local changes refer to the present name of a folder. The folder keeps that name until
/// the server has acknowledged them: with two names it could be moved into itself.
fn has_pending_name(txn: &mut Txn<'_>, id: NodeId) -> Result<bool> {
    let node = txn.node(id)?;
    let Some(name) = node.name.as_ref().filter(|_| node.is_folder()) else { return Ok(false) };
    Ok(txn.entry(node.parent, name)? == Some(id) && marks::is_name_marked(txn, node.parent, name)?)
}

/// Gives a node with local changes the name that it has at the server, as its only name or as one more.
fn move_changed(txn: &mut Txn<'_>, remote: &Node, to: Location) -> Result<()> {
    let id = remote.id;
    let nlink = remote.nlink;
    let mut node = txn.node(id)?;
    if node.nlink == 0
        && let Some(head) = file_removal::server_content_of_removed(txn, id)?
    {
        // Content that was written here but not sent went with the removal; only the history has it.
        let before = node.clone();
        node.content = NodeContent::File(head);
        txn.count(Some(&before), &node);
        txn.keep_version(before);
        if node.content == remote.content {
            node.mtime = remote.mtime;
        }
        txn.report(CatalogChange::Content(id));
    }
    // If the old name has local changes, the node keeps both names for now.
    if let Some(name) = node.name.clone()
        && (node.is_folder() || nlink <= 1)
        && txn.entry(node.parent, &name)? == Some(id)
        && !marks::is_name_marked(txn, node.parent, &name)?
    {
        link_counts::take_name(txn, node.parent, name, &node)?;
    }
    if node.is_folder() {
        node.nlink = node.nlink.max(1);
    }
    (node.parent, node.name) = (to.0, Some(to.1));
    txn.save(&node);
    Ok(())
}

/// Removes a name. A node without another name moves to the history, where open files still find it.
fn drop_name(txn: &mut Txn<'_>, parent: NodeId, name: Name, id: NodeId) -> Result<()> {
    let Some(mut node) = txn.node_if(id)? else {
        txn.remove_entry(parent, name, id);
        return Ok(());
    };
    let is_here = node.parent == parent && node.name.as_ref() == Some(&name);
    let has_others = link_counts::has_other_names(txn, &node)?;
    link_counts::take_name(txn, parent, name.clone(), &node)?;
    if !is_here || has_others {
        if !has_others && node.name.is_none() {
            // The server does not say which of several names was the last. The history shows this one.
            (node.parent, node.name) = (parent, Some(name));
            txn.save(&node);
        }
        // The server's link count is ignored while the node has local changes.
        return if marks::is_node_marked(txn, id)? {
            link_counts::unlink_lost_name(txn, node)
        } else {
            Ok(())
        };
    }
    node.nlink = link_counts::relink(txn, &node, 0)?;
    txn.save(&node);
    move_to_history(txn, parent, name, id)
}

/// Moves a node that was removed at the server to the history.
fn move_to_history(txn: &mut Txn<'_>, parent: NodeId, name: Name, node: NodeId) -> Result<()> {
    txn.note_deleted(parent, name, node);
    txn.set_record(RawTable::Removals, &keys::of_id(node), Some(file_removal::AT_SERVER.to_vec()))
}

/// Stores that a node has no name left at the server.
fn adopt_gone(txn: &mut Txn<'_>, id: NodeId) -> Result<()> {
    let node = txn.node_if(id)?.filter(|node| node.nlink > 0 && node.id != NodeId::ROOT);
    let Some(mut node) = node else { return Ok(()) };
    if marks::is_node_marked(txn, id)? {
        return Ok(());
    }
    if let Some(name) = node.name.clone()
        && txn.entry(node.parent, &name)? == Some(id)
        && !marks::is_name_marked(txn, node.parent, &name)?
    {
        link_counts::take_name(txn, node.parent, name, &node)?;
    }
    for (parent, name) in txn.links(id)? {
        if txn.entry(parent, &name)? == Some(id) && !marks::is_name_marked(txn, parent, &name)? {
            link_counts::take_name(txn, parent, name.clone(), &node)?;
            (node.parent, node.name) = (parent, Some(name));
        }
    }
    // If the last name is unknown, the id stands in for it, so that the history has a record that can
    // expire.
    let name = node.name.clone().map_or_else(|| Name::new(id.to_string()), Ok)?;
    node.nlink = link_counts::relink(txn, &node, 0)?;
    node.name = Some(name.clone());
    txn.save(&node);
    move_to_history(txn, node.parent, name, id)?;
    txn.report(CatalogChange::Attrs(id));
    Ok(())
}

/// Returns whether the content, and whether anything else that users can see, differs. No door shows the
/// version.
fn differences(before: &Node, now: &Node) -> (bool, bool) {
    let with_content = Node { content: now.content.clone(), version: now.version, ..before.clone() };
    (before.content != now.content, with_content != *now)
}
