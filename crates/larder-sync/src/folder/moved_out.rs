//! Keeps the local copy of a folder that has moved to another project.
//!
//! To the planner, such a folder is deleted on the server. But whoever moved or shared it has not
//! decided that it should leave this machine. The folder stays, and is reported until the user
//! moves it elsewhere or deletes it.

use super::summary::display_path;
use larder_core::{NodeId, Result};
use larder_device_proto::{NewPlace, Origin};
use larder_policy::conflict::Side;
use larder_policy::folder_sync::path::{ancestors, parent};
use larder_policy::folder_sync::{Rows, SyncAction, SyncPlan, TreePath};
use std::collections::{BTreeMap, HashMap, HashSet};

/// Removes the local deletions of moved folders from `plan`. Returns the topmost of the items that
/// stay, each with its new place.
pub(super) fn hold_back(
    origin: &dyn Origin,
    rows: &Rows,
    plan: &mut SyncPlan,
) -> Result<BTreeMap<String, NewPlace>> {
    let mut deleted: HashSet<&[u8]> = HashSet::new();
    for action in &plan.actions {
        if let SyncAction::Delete(Side::Local, path) = action {
            deleted.insert(path);
        }
    }

    // A file in a deleted folder shares the fate of that folder. Any other file may be left over
    // from a moved folder that came back as the path to a late change.
    let mut candidates = HashMap::new();
    for path in &deleted {
        if let Some(base) = rows.get(*path).and_then(|row| row.base.as_ref())
            && (base.remote.content.is_folder() || !deleted.contains(parent(path)))
        {
            candidates.insert(NodeId(base.remote.id.number), *path);
        }
    }

    let nodes = Vec::from_iter(candidates.keys().copied());
    let mut moved: BTreeMap<TreePath, NewPlace> = BTreeMap::new();
    for (node, departure) in origin.departures(&nodes)? {
        if let Some(path) = candidates.get(&node)
            && departure.with_folder
        {
            moved.insert(path.to_vec(), departure.place);
        }
    }

    let is_inside_moved = |path: &[u8]| ancestors(path).any(|folder| moved.contains_key(folder));
    let above_moved: HashSet<&[u8]> = moved.keys().flat_map(|path| ancestors(path)).collect();
    plan.actions.retain(|action| match action {
        SyncAction::Delete(Side::Local, path) => {
            !(moved.contains_key(path) || is_inside_moved(path) || above_moved.contains(&path[..]))
        }
        _ => true,
    });

    let topmost = moved.iter().filter(|(path, _)| !is_inside_moved(path));
    Ok(topmost
        .map(|(path, place)| (display_path(path), place.clone()))
        .collect())
}
