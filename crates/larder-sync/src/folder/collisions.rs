//! Keeps two different folders apart when a move has given them the same path, or when the server's
//! folder has a share link.
//!
//! Merging the folders would upload local files into a folder that the user never chose. The local
//! folder therefore gives up the path. Later rounds move the folder to its node's new path, if
//! there is one, so swaps and chains need no special handling.

use super::conflicts::relocate_git_copies;
use super::displaced::{Displaced, original_path, parking_path};
use super::entry::is_known_id;
use super::filter::Filter;
use super::root::LocalRoot;
use super::summary::display_path;
use larder_core::{Error, NodeId, Result};
use larder_device_proto::Origin;
use larder_policy::conflict::Side;
use larder_policy::folder_sync::path::{ancestors, below, parent};
use larder_policy::folder_sync::{
    CommonState, ItemContent, ItemId, Rows, SideState, SyncAction, SyncPlan, TreePath,
    conflict_copy_path,
};
use std::collections::{BTreeMap, HashMap, HashSet};
use std::io::ErrorKind::NotFound;

/// Local folders, each with the node that it was synced with before the journal forgot both.
pub(super) type KnownFolders = HashSet<(ItemId, NodeId)>;

/// Returns the server's folders that have a share link, and that would gain items from a different
/// local folder with the same path. Asks the server only if two such folders meet.
pub(super) fn linked_folders(
    origin: &dyn Origin,
    rows: &Rows,
    known: &KnownFolders,
) -> Result<HashSet<NodeId>> {
    let mut nodes = Vec::new();
    for (path, row) in rows {
        let (Some(local), SideState::Present(remote)) = (row.local_change_token(), &row.remote)
        else {
            continue;
        };
        let node = NodeId(remote.id.number);
        let is_synced = |base: &CommonState| base.remote.id.number == node.0;
        if !row.base.as_ref().is_some_and(is_synced)
            && !known.contains(&(local.id, node))
            && would_upload(rows, path)
        {
            nodes.push(node);
        }
    }
    origin.linked(&nodes)
}

/// Skips both folders at the path of a `linked` folder while files are being written to the local
/// one. If the server's folder took the path now, an import would continue behind the link.
pub(super) fn postpone_busy_folders(rows: &mut Rows, linked: &HashSet<NodeId>) {
    let mut busy = Vec::new();
    for (path, row) in rows.iter() {
        if let SideState::Present(remote) = &row.remote
            && linked.contains(&NodeId(remote.id.number))
            && rows
                .range(below(path))
                .any(|(_, row)| row.local == SideState::Unknown)
        {
            busy.push(path.clone());
        }
    }
    if busy.is_empty() {
        return;
    }

    for path in &busy {
        for (_, row) in rows.range_mut(below(path)) {
            row.skip();
        }
    }
    Displaced::unmoved(busy).postpone(rows);
}

/// Returns the actions that move local folders out of the way. `linked` is the result of
/// [`linked_folders`], and `label` names conflict copies.
///
/// # Errors
/// `Exists` if a folder has unsent changes, but cannot move without exposing excluded items.
pub(super) fn separate_folders(
    rows: &Rows,
    synced: &BTreeMap<TreePath, CommonState>,
    linked: &HashSet<NodeId>,
    filter: &Filter,
    root: &LocalRoot,
    label: &str,
) -> Result<Vec<SyncAction>> {
    let mut plan = SyncPlan::default();
    for path in colliding_paths(rows, synced, linked) {
        let row = &rows[path];
        if let (Some(base), Some(local)) = (&row.base, row.local_change_token())
            && base.remote.content.is_folder()
            && base.local.id == local.id
        {
            let is_taken = |path: &[u8]| root.entry(path).and_then(|entry| entry.stat()).is_ok();
            plan.actions.push(SyncAction::Rename {
                on: Side::Local,
                base_path: path.clone(),
                from: path.clone(),
                to: parking_path(path, NodeId(base.remote.id.number), is_taken)?,
            });
        } else if let Some(to) = conflict_copy_path(path, label) {
            let path = path.clone();
            plan.actions.push(SyncAction::SetAside { path, to });
        }
    }
    relocate_git_copies(root, &mut plan);

    let mut actions = Vec::new();
    for action in plan.actions {
        let (SyncAction::Rename { from: path, to, .. } | SyncAction::SetAside { path, to }) =
            &action
        else {
            continue;
        };
        if filter.may_move(root, path, to) {
            actions.push(action);
        } else if would_upload(rows, path) {
            let message = format!(
                "{} is a different folder on the server, and has excluded items here",
                display_path(path)
            );
            return Err(Error::exists(message)
                .with_hint("move your new and changed files out of that folder, and sync again"));
        }
    }
    Ok(actions)
}

/// Checks the outcome of the `actions` that [`separate_folders`] has returned.
///
/// # Errors
/// `Exists` if a folder with unsent changes may still be at its path.
pub(super) fn check_separated(rows: &Rows, actions: &[SyncAction], root: &LocalRoot) -> Result<()> {
    for action in actions {
        let (SyncAction::Rename { from: path, .. } | SyncAction::SetAside { path, .. }) = action
        else {
            continue;
        };
        let found = root.entry(path).and_then(|entry| entry.stat());
        let has_moved = found.is_err_and(|error| error.kind() == NotFound);
        if !has_moved && would_upload(rows, path) {
            let message = format!(
                "{} is a different folder on the server, and cannot be renamed here",
                display_path(path)
            );
            return Err(Error::exists(message).with_hint("rename that folder, and sync again"));
        }
    }
    Ok(())
}

/// Returns the topmost local folders that have to give up their paths.
fn colliding_paths<'a>(
    rows: &'a Rows,
    synced: &BTreeMap<TreePath, CommonState>,
    linked: &HashSet<NodeId>,
) -> Vec<&'a TreePath> {
    let mut synced_nodes = HashSet::new();
    let mut nodes_by_local_id = HashMap::new();
    // The server's folders, except for parked folders, which are about to be deleted.
    let mut live_nodes = HashSet::new();
    for (path, row) in rows {
        if let Some(base) = &row.base
            && base.remote.content.is_folder()
        {
            synced_nodes.insert(base.remote.id.number);
            if is_known_id(base.local.id) {
                nodes_by_local_id.insert(base.local.id, base.remote.id.number);
            }
        }
        if let SideState::Present(item) = &row.remote
            && item.content.is_folder()
            && original_path(rows, synced, path).is_none()
        {
            live_nodes.insert(item.id.number);
        }
    }

    let mut paths = Vec::new();
    // The contents of these folders are compared again after the folders have moved.
    let mut moving: HashSet<&[u8]> = HashSet::new();
    for (path, row) in rows {
        let (Some(local), SideState::Present(remote)) = (row.local_change_token(), &row.remote)
        else {
            continue;
        };
        let node = remote.id.number;
        if !row.content(Side::Local).is_some_and(ItemContent::is_folder)
            || row
                .base
                .as_ref()
                .is_some_and(|base| base.remote.id.number == node)
            || ancestors(path).any(|folder| moving.contains(folder))
        {
            continue;
        }

        let has_remote_moved = synced_nodes.contains(&node);
        let is_linked = linked.contains(&NodeId(node));
        let must_move = match (&row.base, nodes_by_local_id.get(&local.id)) {
            // The local folder has stayed, and its node has been moved or deleted.
            (Some(base), _) if base.local.id == local.id => {
                is_linked
                    || live_nodes.contains(&base.remote.id.number)
                    || (has_remote_moved && would_upload(rows, path))
            }
            // Both sides have made the same move.
            (_, Some(own_node)) if *own_node == node => {
                moving.insert(path);
                false
            }
            // An earlier round has begun to merge the folders, because that uploaded nothing.
            (None, _) if has_only_synced_items(rows, path) => false,
            // The local folder has been moved here.
            (_, Some(_)) => would_upload(rows, path),
            // The local folder is new. Two new folders are merged if they have the same readers.
            (_, None) => is_linked || (has_remote_moved && would_upload(rows, path)),
        };
        if must_move {
            moving.insert(path);
            paths.push(path);
        }
    }
    paths
}

/// Returns true if all local items in the folder at `path` have their nodes in the server's folder.
fn has_only_synced_items(rows: &Rows, path: &[u8]) -> bool {
    let mut children = rows
        .range(below(path))
        .filter(|(child, _)| parent(child) == path);
    children.all(|(_, row)| match (&row.local, &row.base) {
        (SideState::Same, None) | (SideState::Gone, _) => true,
        (SideState::Same | SideState::Present(_), Some(base)) => {
            row.local_change_token()
                .is_some_and(|local| local.id == base.local.id)
                && row
                    .remote_item()
                    .is_some_and(|remote| remote.id == base.remote.id)
        }
        _ => false,
    })
}

/// Returns true if merging the two folders at `path` may add something to the server's folder.
fn would_upload(rows: &Rows, path: &[u8]) -> bool {
    let is_folder = rows[path]
        .content(Side::Remote)
        .is_some_and(ItemContent::is_folder);
    is_folder
        && rows.range(below(path)).any(|(_, row)| match &row.local {
            SideState::Present(item) => row.content(Side::Remote) != Some(&item.content),
            SideState::Unknown => true,
            SideState::Same | SideState::Gone => false,
        })
}
