//! Finds the earlier versions that moved files have left behind in other projects.

use super::history_move::retained;
use crate::Drive;
use larder_core::name::MAX_PATH_DEPTH;
use larder_core::{Node, NodeId, Result, existing, stop};
use larder_store::catalog::moves::{LeftHistory, Provenance, path_below};

/// Returns where other projects may have earlier versions of `node`, or of files below it.
/// [`is_history_left`] tells whether they still do. For a folder, the cost depends on the number of
/// moves into the project that have left history behind.
///
/// # Errors
/// `Unavailable` if the work of this thread is canceled; catalog errors.
pub fn left_histories(drive: &Drive, node: &Node) -> Result<Vec<LeftHistory>> {
    let catalog = drive.catalog();
    let mut found = Vec::new();

    // A save may have replaced the node that has arrived.
    let mut own_ids = vec![node.id];
    if node.is_folder() {
        for left in LeftHistory::list(catalog, None)? {
            stop::check()?;
            let is_below = node.id == NodeId::ROOT
                || path_below(catalog, left.node, |id| id == node.id)?.is_some();
            if is_below {
                found.push(left);
            }
        }
    } else {
        if let Some(history) = drive.history().file_history(node)? {
            own_ids = history.nodes.iter().map(|own| own.id).collect();
        }
        for id in &own_ids {
            found.extend(LeftHistory::list(catalog, Some(*id))?);
        }
    }

    let mut sources = Vec::new();
    for id in own_ids {
        if let Some(provenance) = Provenance::read(catalog, id)? {
            sources.push(provenance.project);
            found.push(LeftHistory {
                node: id,
                project: provenance.project,
                source: provenance.node,
            });
        }
    }

    // The record of a folder also covers the nodes that came with it, unless their provenance is
    // more exact. If a device has copied the folder, any node may have come with it.
    let mut current = node.clone();
    for _ in 0..MAX_PATH_DEPTH {
        let parent = existing(catalog.node(current.parent))?;
        let Some(folder) = parent.filter(|_| current.id != NodeId::ROOT) else {
            break;
        };
        if !sources.is_empty() || Provenance::read(catalog, folder.id)?.is_none() {
            let above = LeftHistory::list(catalog, Some(folder.id))?.into_iter();
            found.extend(above.filter(|left| !sources.contains(&left.project)));
        }
        current = folder;
    }
    Ok(found)
}

/// Returns true if the members of `drive` can still read the file `source`, or something in that
/// folder.
///
/// # Errors
/// Catalog errors.
pub fn is_history_left(drive: &Drive, source: NodeId) -> Result<bool> {
    let catalog = drive.catalog();
    match retained(catalog, source)? {
        Some(node) if node.is_folder() => Ok(!catalog.list(source, None, 1)?.is_empty()
            || !catalog.deleted_page(source, None, 1)?.is_empty()),
        node => Ok(node.is_some()),
    }
}
