//! Applies the server's state of nodes and names to a mirror, except where there are unacknowledged
//! local changes.
//!
//! `dirty` tracks those changes. A node with local changes keeps its last name even if the server
//! has removed it, and the name is then fetched again later.
//!
//! A clean node loses even a dirty name, because the steps of that name concern other nodes. Once
//! the node is deleted, lookups would not find such a name, but no new node could take it.

use super::outdated::{self, Item};
use super::{Mark, conflicts, dirty, file_removal, keys, known_entries, link_counts, times};
use larder_core::name::MAX_PATH_DEPTH;
use larder_core::{ErrorKind, Location, Name, Node, NodeContent, NodeId, NodeWithXattrs, Result};
use larder_device_proto::RemoteChange;
use larder_drive::conflict::CONFLICT_XATTR;
use larder_store::catalog::{CatalogChange, RawTable, is_backup_name};
use larder_store::kv_catalog::Txn;
use std::collections::HashSet;

/// Maximum number of nodes under a restored folder that one commit marks as stale, about 10 MB.
/// Beyond this, the folder's tree is fetched again instead.
const MAX_STALE_NODES: usize = 30_000;

/// Applies the changes of one response, each as [`apply_remote`] does.
pub(crate) fn apply_response(txn: &mut Txn<'_>, changes: Vec<RemoteChange>) -> Result<()> {
    let mut reported_names = HashSet::new();
    let has_gone = changes
        .iter()
        .any(|change| matches!(change, RemoteChange::Gone(_)));
    if has_gone {
        for change in &changes {
            if let RemoteChange::Name { parent, name, .. } = change {
                reported_names.insert((*parent, name.clone()));
            }
        }
    }

    let mut moved_folders = Vec::new();
    for change in changes {
        moved_folders.extend(moved_folder(txn, &change)?);
        match change {
            RemoteChange::Gone(node) => apply_gone(txn, node, &reported_names)?,
            change => apply_remote(txn, change)?,
        }
    }

    // This comes last, because a later change of the response may open a cycle again.
    for (at, folder) in moved_folders {
        withhold_name_in_cycle(txn, at, folder)?;
    }
    Ok(())
}

/// Returns the name and the folder, if `change` gives a known folder a new name.
fn moved_folder(txn: &Txn<'_>, change: &RemoteChange) -> Result<Option<(Location, NodeId)>> {
    let RemoteChange::Name {
        parent,
        name,
        node: Some(remote),
    } = change
    else {
        return Ok(None);
    };
    let id = remote.node.id;
    let has_moved = remote.node.is_folder()
        && txn.find_node(id)?.is_some()
        && txn.entry(*parent, name)? != Some(id);
    Ok(has_moved.then(|| ((*parent, name.clone()), id)))
}

/// Removes the name `at` of `folder` for now, if that name is inside the folder itself. Otherwise a
/// walk that is already in the folder would never end.
///
/// Such a cycle is not reachable from the root. It forms if the server has moved `a` into `b`, while
/// `b` is in `a` here. Either this device has moved `b` there, or has yet to hear that `b` has left.
fn withhold_name_in_cycle(txn: &mut Txn<'_>, at: Location, folder: NodeId) -> Result<()> {
    let (parent, name) = &at;
    if txn.entry(*parent, name)? != Some(folder) {
        return Ok(());
    }
    let Some(between) = folders_up_to(txn, *parent, folder)? else {
        return Ok(());
    };
    let node = txn.node(folder)?;
    link_counts::remove_name(txn, *parent, name.clone(), &node)?;

    // The cycle lasts until the other folders are where the server has them, which a dirty folder
    // has to wait for. `move_dirty_node` ends the wait early.
    for node in &between {
        if dirty::is_node_dirty(txn, node.id)? {
            return dirty::request_refresh_after(txn, node.id, &Item::Name(at));
        }
    }
    for node in between {
        dirty::request_refresh(txn, &Item::Node(node.id))?;
    }
    dirty::request_refresh(txn, &Item::Name(at))
}

/// Returns the folder `start` and its ancestors below `top`, or `None` if `start` is not in `top`.
fn folders_up_to(txn: &Txn<'_>, start: NodeId, top: NodeId) -> Result<Option<Vec<Node>>> {
    let mut folders = Vec::new();
    let mut current = start;
    while current != top {
        // The limit ends the walk in a cycle that `top` is not part of.
        if current == NodeId::ROOT || folders.len() > MAX_PATH_DEPTH {
            return Ok(None);
        }
        let Some(node) = txn.find_node(current)? else {
            return Ok(None);
        };
        // A deleted folder still records its parent, but is not listed there.
        let Some(name) = &node.name else {
            return Ok(None);
        };
        if txn.entry(node.parent, name)? != Some(current) {
            return Ok(None);
        }

        current = node.parent;
        folders.push(node);
    }
    Ok(Some(folders))
}

/// Applies a change from the server. Node versions older than the stored one are ignored, as are
/// names in folders that are unknown locally.
pub fn apply_remote(txn: &mut Txn<'_>, change: RemoteChange) -> Result<()> {
    match change {
        RemoteChange::Name { parent, name, node } => {
            apply_name(txn, parent, name, node.map(|node| *node))
        }
        RemoteChange::Node(node) => apply_node_if_known(txn, *node),
        RemoteChange::Gone(node) => apply_gone(txn, node, &HashSet::new()),
    }
}

/// Updates a node, unless it is unknown locally.
fn apply_node_if_known(txn: &mut Txn<'_>, remote: NodeWithXattrs) -> Result<()> {
    match txn.find_node(remote.node.id)? {
        Some(before) => update_node(txn, &before, remote),
        None => Ok(()),
    }
}

/// Updates or adds a node. Returns true if the node was added.
pub(super) fn apply_node(txn: &mut Txn<'_>, remote: NodeWithXattrs) -> Result<bool> {
    if let Some(before) = txn.find_node(remote.node.id)? {
        update_node(txn, &before, remote)?;
        return Ok(false);
    }

    let node = remote.node.clone();
    txn.update_totals(None, &node);
    if remote.is_hosted {
        Mark::Hosted.set(txn, node.id, true)?;
    }
    apply_xattrs(txn, remote, Vec::new())?;
    txn.save(&node);
    Ok(true)
}

/// Replaces a node with the server's state, unless the node has local changes or is newer.
fn update_node(txn: &mut Txn<'_>, before: &Node, remote: NodeWithXattrs) -> Result<()> {
    // Another device may have created a purged node again.
    Mark::Purged.set(txn, remote.node.id, false)?;
    if dirty::is_node_dirty(txn, remote.node.id)? {
        return Ok(());
    }

    let node = remote.node.clone();
    // Ignore an older version, unless the node is deleted here or has been purged on the server. A
    // node that is recreated after a purge restarts at version 1.
    let was_purged = remote.generation() > 0 && remote.generation() > txn.generation(node.id)?;
    let is_stale = dirty::take_stale_mark(txn, node.id)?;
    let is_older = !is_stale && before.version > node.version;
    if is_older && !was_purged && txn.is_alive(node.id)? {
        return Ok(());
    }

    // Links are recorded only for files with several names, so a file that is gaining its second
    // name needs a record for its first name too.
    if before.nlink == 1
        && let Some(name) = &before.name
    {
        txn.record_link(before.parent, name, &node, true);
    }
    let node = times::with_local_times(txn, before, node)?;
    link_counts::adjust_link_count(txn, before, node.nlink)?;
    txn.update_totals(Some(before), &node);

    let (content_changed, attributes_changed) = differences(before, &node);
    if content_changed {
        txn.report(CatalogChange::Content(node.id));
    }
    if attributes_changed {
        txn.report(CatalogChange::Attrs(node.id));
    }
    if node.is_file() {
        Mark::Hosted.set(txn, node.id, remote.is_hosted)?;
    }
    drop_old_name(txn, before, &node)?;
    let old_xattr_names = txn.xattr_names(node.id)?;
    let xattrs_changed = apply_xattrs(txn, remote, old_xattr_names)?;
    if xattrs_changed && !attributes_changed {
        txn.report(CatalogChange::Attrs(node.id));
    }

    // A purge implies that the folder was deleted, even if this device missed the deletion.
    let is_restored = node.is_folder() && (was_purged || was_deleted(txn, before, &node)?);
    if *before != node {
        txn.save(&node);
    }
    if is_restored {
        mark_tree_stale(txn, node.id)?;
        if was_purged {
            // Lookups would find purged names until the folder is listed again.
            dirty::request_refresh(txn, &Item::Tree(node.id))?;
        }
    }
    Ok(())
}

/// Returns true if a folder had been deleted, directly or through an ancestor, rather than just
/// moved.
fn was_deleted(txn: &Txn<'_>, before: &Node, updated: &Node) -> Result<bool> {
    let is_same_location =
        |node: &Node| (node.parent, &node.name) == (updated.parent, &updated.name);
    if before.nlink > 0 && is_same_location(before) {
        return Ok(false);
    }
    // A move can arrive as the removal of the old name followed by the new name, in which case
    // `before` looks deleted too. Decide by the state from before this commit.
    let Some(before_commit) = txn.node_before(updated.id)? else {
        return Ok(before.nlink == 0);
    };
    Ok(is_same_location(&before_commit) || !txn.was_alive(before_commit.id)?)
}

/// Marks everything under a restored folder as stale, because its contents may have changed since
/// the folder was deleted.
fn mark_tree_stale(txn: &mut Txn<'_>, top: NodeId) -> Result<()> {
    let mut folders = vec![top];
    let mut budget = MAX_STALE_NODES;
    while let Some(folder) = folders.pop() {
        let names = txn.names_in(folder, budget + 1)?;
        if names.len() > budget {
            return dirty::request_refresh(txn, &Item::Tree(top));
        }
        budget -= names.len();

        for name in names {
            let Some(id) = txn.entry(folder, &name)? else {
                continue;
            };
            dirty::mark_stale(txn, id)?;
            if txn.find_node(id)?.is_some_and(|node| node.is_folder()) {
                folders.push(id);
            }
        }

        // The server cannot list a folder with local changes until it has received those changes.
        match dirty::node_flag(txn, folder)? {
            Some(_) => dirty::request_refresh(txn, &Item::Folder(folder))?,
            None => known_entries::mark_outdated(txn, folder)?,
        }
    }
    Ok(())
}

/// Removes the old name of a clean node that now has only one. The old name may have stayed because
/// of a local change that the server had not acknowledged.
fn drop_old_name(txn: &mut Txn<'_>, before: &Node, updated: &Node) -> Result<()> {
    let (Some(old), Some(new)) = (&before.name, &updated.name) else {
        return Ok(());
    };
    let has_moved = (before.parent, old) != (updated.parent, new)
        && (updated.is_folder() || updated.nlink <= 1);
    if has_moved && txn.entry(before.parent, old)? == Some(updated.id) {
        txn.record_former_name(before.parent, old, updated, txn.at());
        link_counts::remove_name(txn, before.parent, old.clone(), updated)?;
    }
    Ok(())
}

/// Stores a node's extended attributes, keeping the local values of attributes that are `damaged`
/// on the server. `old_names` lists the attributes that are stored now. Returns true if any
/// attribute changed.
fn apply_xattrs(
    txn: &mut Txn<'_>,
    remote: NodeWithXattrs,
    old_names: Vec<Vec<u8>>,
) -> Result<bool> {
    let NodeWithXattrs {
        node: Node { id, .. },
        xattrs,
        damaged,
        ..
    } = remote;
    let mut is_changed = false;

    for name in old_names {
        if xattrs.iter().all(|(kept, _)| *kept != name) && !damaged.contains(&name) {
            txn.put_xattr(id, &name, None);
            is_changed = true;
        }
    }

    for (name, value) in xattrs {
        let is_same = match txn.xattr(id, &name) {
            // The server's value replaces a corrupt local value.
            Err(error) if error.kind() == ErrorKind::Corrupt => false,
            local => local?.as_ref() == Some(&value),
        };
        if !is_same {
            if name == CONFLICT_XATTR {
                conflicts::adopt(txn, id, &value)?;
            }
            txn.put_xattr(id, &name, Some(value));
            is_changed = true;
        }
    }
    Ok(is_changed)
}

/// Stores the node that a name refers to on the server. `None` means that the name does not exist
/// there.
fn apply_name(
    txn: &mut Txn<'_>,
    parent: NodeId,
    name: Name,
    remote: Option<NodeWithXattrs>,
) -> Result<()> {
    if let Some(remote) = &remote
        && remote.node.id == NodeId::ROOT
    {
        return Ok(());
    }
    let is_known_folder = txn
        .find_node(parent)?
        .is_some_and(|folder| folder.is_folder());
    if dirty::is_name_dirty(txn, parent, &name)? || !is_known_folder {
        // The name has pending changes or its folder is unknown, so skip it. Still update the node,
        // which may be known under another name and must not appear deleted when it loses that
        // name.
        if let Some(remote) = remote {
            apply_node_if_known(txn, remote)?;
        }
        return Ok(());
    }

    let before = txn.entry(parent, &name)?;
    let Some(remote) = remote else {
        if let Some(id) = before {
            apply_name_removal(txn, parent, name, id)?;
        }
        return Ok(());
    };
    let updated = remote.node.clone();
    let id = updated.id;
    let is_new = apply_node(txn, remote)?;
    if before == Some(id) {
        return Ok(());
    }

    let is_dirty = dirty::is_node_dirty(txn, id)?;
    if is_dirty {
        if keeps_local_name(txn, &updated)? {
            return dirty::request_refresh_after(txn, id, &Item::Name((parent, name)));
        }
        move_dirty_node(txn, &updated, (parent, name.clone()))?;
    }

    if let Some(before) = before {
        drop_name(txn, parent, name.clone(), before)?;
    }
    link_counts::add_name(txn, (parent, name), &updated, is_new)?;
    if is_dirty {
        let node = txn.node(id)?;
        link_counts::raise_link_count(txn, node)?;
    }
    Ok(())
}

/// Removes a name that no longer exists on the server. A node with local changes keeps its last
/// name until the server has acknowledged them.
fn apply_name_removal(txn: &mut Txn<'_>, parent: NodeId, name: Name, id: NodeId) -> Result<()> {
    if let Some(node) = txn.find_node(id)?
        && !link_counts::has_other_names(txn, &node)?
        && dirty::is_node_dirty(txn, id)?
    {
        if !node.is_folder() {
            // A file that had several names may still be recorded under another one.
            txn.save(&Node {
                parent,
                name: Some(name.clone()),
                ..node
            });
        }
        return dirty::request_refresh_after(txn, id, &Item::Name((parent, name)));
    }
    drop_name(txn, parent, name, id)
}

/// Returns true if a node that the server has moved keeps its local name until its changes are
/// acknowledged, because they refer to that name. With both names, a folder could be moved into
/// itself, and a file would look like two files of which one can safely be deleted.
fn keeps_local_name(txn: &mut Txn<'_>, remote: &Node) -> Result<bool> {
    let id = remote.id;
    let node = txn.node(id)?;
    let has_hard_links = !node.is_folder() && node.nlink.max(remote.nlink) > 1;
    if has_hard_links {
        return Ok(false);
    }
    let Some(name) = &node.name else {
        return Ok(false);
    };

    // An unsent edit must not follow its file into an editor's backup unnoticed.
    if is_backup_of(remote, &(node.parent, name.clone())) {
        return Ok(true);
    }
    Ok(txn.entry(node.parent, name)? == Some(id) && dirty::is_name_dirty(txn, node.parent, name)?)
}

/// Returns true if the only name of `file` is one that editors give to a backup of `original`.
pub(crate) fn is_backup_of(file: &Node, (folder, original): &Location) -> bool {
    let Some(name) = &file.name else { return false };
    file.is_file() && file.nlink == 1 && file.parent == *folder && is_backup_name(name, original)
}

/// Gives a node with local changes the name that it has on the server, either replacing its current
/// name or as an additional hard link.
fn move_dirty_node(txn: &mut Txn<'_>, remote: &Node, to: Location) -> Result<()> {
    let id = remote.id;
    let nlink = remote.nlink;
    let mut node = txn.node(id)?;
    if node.nlink == 0
        && let Some(manifest_root) = file_removal::server_content_of_removed(txn, id)?
    {
        // The file was deleted here, which dropped its unsent content from the outbox. It comes
        // back with the server's content, and the unsent content becomes a version in the history.
        let before = node.clone();
        node.content = NodeContent::File(manifest_root);
        txn.update_totals(Some(&before), &node);
        txn.record_version(before);
        if node.content == remote.content {
            node.mtime = remote.mtime;
        }
        txn.report(CatalogChange::Content(id));
    }

    // If the old name has local changes, the node keeps both names for now.
    if let Some(name) = node.name.clone()
        && (node.is_folder() || nlink <= 1)
        && txn.entry(node.parent, &name)? == Some(id)
        && !dirty::is_name_dirty(txn, node.parent, &name)?
    {
        link_counts::remove_name(txn, node.parent, name, &node)?;
    }

    if node.is_folder() {
        // The folder may have been deleted here, but now has a name again.
        node.nlink = node.nlink.max(1);
    }
    let (parent, name) = to;
    if node.is_folder() && node.parent != parent {
        // The move may have opened a cycle, whose withheld name need not wait for other changes.
        outdated::release(txn, id)?;
    }
    node.parent = parent;
    node.name = Some(name);
    txn.save(&node);
    Ok(())
}

/// Removes a name. A node without another name moves to the history, where open files still find
/// it.
pub(super) fn drop_name(txn: &mut Txn<'_>, parent: NodeId, name: Name, id: NodeId) -> Result<()> {
    let Some(mut node) = txn.find_node(id)? else {
        txn.remove_entry(parent, name, id);
        return Ok(());
    };
    let is_recorded_name = node.parent == parent && node.name.as_ref() == Some(&name);
    let has_other_names = link_counts::has_other_names(txn, &node)?;
    link_counts::remove_name(txn, parent, name.clone(), &node)?;

    let is_last_name = is_recorded_name && !has_other_names;
    if !is_last_name {
        if !has_other_names && node.name.is_none() {
            // The server does not report which hard link was removed last, so the history shows
            // this one.
            node.parent = parent;
            node.name = Some(name);
            txn.save(&node);
        }
        // A node with local changes will not get the server's new link count, so lower it here.
        if dirty::is_node_dirty(txn, id)? {
            link_counts::unlink_lost_name(txn, node)?;
        }
        return Ok(());
    }

    node.nlink = link_counts::adjust_link_count(txn, &node, 0)?;
    txn.save(&node);
    move_to_history(txn, parent, name, id)
}

/// Moves a node that was removed on the server to the history.
fn move_to_history(txn: &mut Txn<'_>, parent: NodeId, name: Name, node: NodeId) -> Result<()> {
    txn.record_deletion(parent, name, node);
    txn.set_record(
        RawTable::Removals,
        &keys::node_record(node),
        Some(file_removal::REMOVED_ON_SERVER.to_vec()),
    )
}

/// Records that a node has no names left on the server.
fn apply_gone(txn: &mut Txn<'_>, id: NodeId, reported_names: &HashSet<Location>) -> Result<()> {
    let Some(mut node) = txn.find_node(id)? else {
        return Ok(());
    };
    if node.nlink == 0 || node.id == NodeId::ROOT {
        return Ok(());
    }
    if dirty::is_node_dirty(txn, id)? {
        // The local changes may bring the folder back, but not necessarily with the same contents.
        if node.is_folder() {
            dirty::request_refresh(txn, &Item::Tree(id))?;
        }
        return Ok(());
    }

    if let Some(name) = node.name.clone()
        && txn.entry(node.parent, &name)? == Some(id)
    {
        remove_name_of_gone(txn, (node.parent, name), &node, reported_names)?;
    }
    for (parent, name) in txn.links(id)? {
        if txn.entry(parent, &name)? == Some(id) {
            remove_name_of_gone(txn, (parent, name.clone()), &node, reported_names)?;
            node.parent = parent;
            node.name = Some(name);
        }
    }

    // If the last name is unknown, the id stands in for it, so that the history has a record that
    // can expire.
    let name = match &node.name {
        Some(name) => name.clone(),
        None => Name::new(id.to_string())?,
    };
    node.nlink = link_counts::adjust_link_count(txn, &node, 0)?;
    node.name = Some(name.clone());
    txn.save(&node);
    move_to_history(txn, node.parent, name, id)?;
    txn.report(CatalogChange::Attrs(id));
    Ok(())
}

/// Removes a name of a node that is gone, and has it fetched unless the response reports it too.
///
/// The node may have been deleted with an ancestor. If someone restores that ancestor before the
/// mirror hears of its deletion, the feed never mentions the name.
fn remove_name_of_gone(
    txn: &mut Txn<'_>,
    at: Location,
    node: &Node,
    reported_names: &HashSet<Location>,
) -> Result<()> {
    let parent = at.0;
    link_counts::remove_name(txn, parent, at.1.clone(), node)?;

    if parent != NodeId::ROOT && !reported_names.contains(&at) && txn.is_alive(parent)? {
        dirty::request_refresh(txn, &Item::Name(at))?;
        dirty::request_refresh(txn, &Item::Node(parent))?;
    }
    Ok(())
}

/// Returns whether the content differs, and whether any other user-visible field differs. The
/// version is ignored, because no frontend shows it.
fn differences(before: &Node, updated: &Node) -> (bool, bool) {
    let with_content = Node {
        content: updated.content.clone(),
        version: updated.version,
        ..before.clone()
    };
    (before.content != updated.content, with_content != *updated)
}
