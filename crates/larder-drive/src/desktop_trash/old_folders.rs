//! Reads the trashes that older builds kept as folders in a project's root.

use crate::privileges::OLD_TRASH_XATTR;
use crate::{Drive, is_in_tree, is_trash_name};
use larder_core::{DrivePath, Location, Name, NodeId, Result, existing};
use serde::Deserialize;

/// The value of [`OLD_TRASH_XATTR`].
#[derive(Deserialize)]
struct Origin {
    path: String,
    folder: NodeId,
}

/// Returns a free name in the folder from which `node` was trashed, or else in the root.
pub fn original_location(drive: &Drive, node: NodeId) -> Result<Option<Location>> {
    let catalog = drive.catalog();
    let value = existing(catalog.xattr(node, OLD_TRASH_XATTR))?.unwrap_or_default();
    let Ok(Origin { path, mut folder }) = serde_json::from_slice(&value) else {
        return Ok(None);
    };
    let path = DrivePath::from_text(&path).unwrap_or_default();
    let Some(mut name) = path.names().last().cloned() else {
        return Ok(None);
    };

    let is_trash = |name: &Name| is_trash_name(name.as_bytes());
    if !is_in_tree(catalog, folder)?
        || !catalog.node(folder)?.is_folder()
        || drive.path_of(folder)?.names().iter().any(is_trash)
    {
        folder = NodeId::ROOT;
    }
    if existing(catalog.lookup(folder, &name))?.is_some() {
        name = name.with_label(&format!("trashed {node}"))?;
    }
    Ok(Some((folder, name)))
}
