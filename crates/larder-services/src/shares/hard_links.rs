//! Keeps a link at the name that was shared, if its file has several hard links.
//!
//! That name is the one of the file's [document](documents), which follows renames and saves.

use super::ShareLinks;
use larder_core::{DrivePath, Error, Location, Node, NodeId, ProjectNumber, Result, existing};
use larder_drive::Drive;
use larder_store::kv_catalog::documents;
use larder_store::{Catalog, Op};

impl ShareLinks {
    /// Like [`documents::track`], for a node that is shared at `path`.
    ///
    /// # Errors
    /// `Conflict` if a link leads to another name of the file, because a document has only one.
    pub(super) fn track_at(
        &self,
        (project, drive): (ProjectNumber, &Drive),
        node: &Node,
        path: &DrivePath,
    ) -> Result<(NodeId, Vec<Op>)> {
        let catalog = drive.catalog();
        let (true, Some((name, folders))) = (node.is_file(), path.names().split_last()) else {
            return documents::track(catalog, node);
        };
        let folder = drive.resolve(&folders.to_vec().into())?.id;
        let location = (folder, name.clone());
        let node = with_name(node, location.clone());
        let (document, mut ops) = documents::track(catalog, &node)?;
        let present = documents::location(catalog, node.id)?;
        if !ops.is_empty() || present == Some(location) {
            return Ok((document, ops));
        }

        if present.is_some() {
            for link in self.active_in(project)? {
                if link.current_node(catalog)? == node.id {
                    let other = shared_path(drive, node.id)?;
                    let message = format!("{path} is a hard link to {other}, which is shared");
                    return Err(Error::conflict(message).with_hint("share that name, or a copy"));
                }
            }
            // Links to the other name must not start working again.
            ops.push(Op::EndLinks { node: document });
        }
        ops.extend(documents::redirect_ops(document, &node));
        Ok((document, ops))
    }
}

/// Returns `node` as it is seen at `location`.
pub(super) fn with_name(node: &Node, (parent, name): Location) -> Node {
    Node {
        parent,
        name: Some(name),
        ..node.clone()
    }
}

/// Returns the name under which `node` is shared, if it has several.
pub(super) fn shared_location(catalog: &dyn Catalog, node: NodeId) -> Result<Option<Location>> {
    match existing(catalog.node(node))? {
        Some(file) if file.is_file() && file.nlink > 1 => documents::location(catalog, node),
        _ => Ok(None),
    }
}

/// Returns the path under which `node` is shared.
pub(super) fn shared_path(drive: &Drive, node: NodeId) -> Result<DrivePath> {
    match shared_location(drive.catalog(), node)? {
        Some((folder, name)) => {
            // This fails if the view hides the file.
            drive.catalog().lookup(folder, &name)?;
            Ok(drive.path_of(folder)?.join(name))
        }
        None => drive.path_of(node),
    }
}
