//! Recognizes the trash folders of desktops. Moving a file there deletes it, so that it appears in the
//! drive's deleted files and is no longer shared.
//!
//! See the FreeDesktop.org Trash specification, and `docs/decisions/0706-desktop-trash-deletes.md`.

use crate::Retention;
use larder_core::{Error, Location, Name, Node, NodeId, Result, existing};
use larder_store::Catalog;

/// The suffix of the file in which a desktop records where a trashed file came from.
pub(crate) const INFO_SUFFIX: &[u8] = b".trashinfo";

/// Returns true for the name of a volume's trash: `.Trash-UID` or `.Trash` on Linux, and `.Trashes` on macOS.
pub fn is_trash_name(name: &[u8]) -> bool {
    matches!(name, b".Trash" | b".Trashes") || name.strip_prefix(b".Trash-").is_some_and(is_uid)
}

/// Returns true if a move between two folders puts a file into `.Trash-UID/files`, `.Trash/UID/files` or
/// `.Trashes/UID`. These count at any depth, because clients can mount any folder.
pub fn is_move_to_trash(catalog: &dyn Catalog, from: NodeId, to: NodeId) -> Result<bool> {
    if from == to {
        return Ok(false);
    }
    let mut folder = catalog.node(to)?;
    if name_of(&folder) == b"files" {
        folder = catalog.node(folder.parent)?;
        if is_trash_name(name_of(&folder)) {
            return Ok(true);
        }
    }
    Ok(is_uid(name_of(&folder)) && is_trash_name(name_of(&catalog.node(folder.parent)?)))
}

/// Checks that a trashed file could be restored.
///
/// # Errors
/// `Denied` if the drive keeps no history. The desktop then asks whether to delete the file permanently.
pub fn check_restorable(retention: &Retention) -> Result<()> {
    if retention.history_ns() == 0 {
        return Err(Error::denied("this project has no trash, because it keeps no history"));
    }
    Ok(())
}

/// Returns where a Linux desktop keeps its record of the file `trashed`, if the trash has such records.
pub(crate) fn info_location(catalog: &dyn Catalog, trashed: &Location) -> Result<Option<Location>> {
    let folder = existing(catalog.lookup(catalog.node(trashed.0)?.parent, &Name::new("info")?))?;
    let name = Name::new([trashed.1.as_bytes(), INFO_SUFFIX].concat()).ok();
    Ok(folder.map(|folder| folder.id).zip(name))
}

fn name_of(node: &Node) -> &[u8] {
    node.name.as_ref().map(Name::as_bytes).unwrap_or_default()
}

fn is_uid(name: &[u8]) -> bool {
    !name.is_empty() && name.iter().all(u8::is_ascii_digit)
}
