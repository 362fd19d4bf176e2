//! Reads the trashes that releases up to 6d78432d kept as folders in a project's root, for the
//! migrations of a server and of a device.
//!
//! An entry was renamed into such a folder, after it had got an attribute that names its origin.

use crate::privileges::OLD_TRASH_XATTR;
use crate::{Drive, is_in_tree, is_trash_name};
use larder_core::{DrivePath, Location, Name, NodeId, OutboxStep, Result, existing};
use serde::Deserialize;

/// The key in the settings table under which a machine stored the number of its trashes, as 8
/// big-endian bytes.
pub const MACHINE_NUMBER: &[u8] = b"trash-number";
/// The number of digits with which a machine's number starts the name of its trash. No uid has as
/// many.
const MACHINE_DIGITS: usize = 12;

/// The value of [`OLD_TRASH_XATTR`].
#[derive(Deserialize)]
struct Origin {
    path: String,
    folder: NodeId,
}

/// Returns a free name in the folder from which `node` was trashed, or else in the root. Returns
/// `None` if the node does not say where it came from.
///
/// # Errors
/// Catalog errors.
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

/// Returns true if `step`, which is not applied yet, may be part of a move into a trash folder.
pub fn may_trash(drive: &Drive, step: &OutboxStep) -> bool {
    match step {
        OutboxStep::Xattr { name, .. } => name == OLD_TRASH_XATTR,
        OutboxStep::Create { node, .. } => node.xattrs.iter().any(|it| it.0 == OLD_TRASH_XATTR),
        OutboxStep::Rename { node, from, to, .. } => {
            from.0 != to.0 && drive.catalog().xattr(*node, OLD_TRASH_XATTR).is_ok()
        }
        _ => false,
    }
}

/// Returns true if `node` is still in a trash folder, because its deletion has not arrived yet.
pub(super) fn is_waiting(drive: &Drive, node: NodeId) -> Result<bool> {
    let catalog = drive.catalog();
    if existing(catalog.xattr(node, OLD_TRASH_XATTR))?.is_none() || !is_in_tree(catalog, node)? {
        return Ok(false);
    }
    Ok(drive
        .path_of(node)?
        .names()
        .first()
        .is_some_and(is_numbered))
}

/// Returns true if the name of the folder `trash` includes the number of a machine. Only Larder
/// gave such names.
pub fn is_numbered(trash: &Name) -> bool {
    digits(trash).is_some_and(|digits| digits.len() > MACHINE_DIGITS)
}

/// Returns the local user to whom this machine showed the folder `trash`. `machine_number` is the
/// value under [`MACHINE_NUMBER`]. Every machine showed a trash that has no number.
pub fn local_user(trash: &Name, machine_number: Option<&[u8]>) -> Option<u32> {
    let digits = digits(trash)?;
    if !is_numbered(trash) {
        return digits.parse().ok();
    }

    let number = u64::from_be_bytes(machine_number?.try_into().ok()?);
    let number = number % 10_u64.pow(MACHINE_DIGITS as u32);
    let uid = digits.strip_prefix(&format!("{number:0MACHINE_DIGITS$}"))?;
    uid.parse().ok()
}

fn digits(trash: &Name) -> Option<&str> {
    let name = str::from_utf8(trash.as_bytes()).ok()?;
    name.strip_prefix(".Trash-")
}
