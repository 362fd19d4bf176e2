//! Recognizes the folders in which desktops keep trashed files. Source: the FreeDesktop.org Trash
//! specification.

use super::is_uid;
use larder_core::{Name, NodeId, Result, existing};
use larder_store::Catalog;

/// The folders of a Linux trash that hold entries. GNOME empties the trash by moving each entry to
/// `expunged`, and deleting it there.
pub const ENTRY_FOLDERS: [&str; 2] = ["files", "expunged"];
/// The extended attribute that says where a trashed node came from. Mounts do not show it. It stays
/// on a node that has left the trash, where it means nothing.
pub const ORIGIN_XATTR: &[u8] = b"larder.trashed";

/// Returns true if `folder` holds the entries of a trash in the project's root: `.Trash-UID/files`,
/// `.Trash/UID/files`, their siblings `expunged`, or macOS's `.Trashes/UID`.
///
/// # Errors
/// Catalog errors.
pub fn is_entry_folder(catalog: &dyn Catalog, folder: NodeId) -> Result<bool> {
    let is_entries = |name: &[u8]| ENTRY_FOLDERS.iter().any(|known| known.as_bytes() == name);

    // Collect up to three names, innermost first. Most folders are ruled out by their own name.
    let mut names = Vec::new();
    let mut id = folder;
    while id != NodeId::ROOT {
        let Some(node) = existing(catalog.node(id))? else {
            return Ok(false);
        };
        let Some(name) = node.name else {
            return Ok(false);
        };
        let may_match = is_entries(name.as_bytes()) || is_uid(name.as_bytes());
        if names.len() == 3 || (names.is_empty() && !may_match) {
            return Ok(false);
        }
        names.push(name);
        id = node.parent;
    }

    let names: Vec<&[u8]> = names.iter().rev().map(Name::as_bytes).collect();
    Ok(match names[..] {
        [b".Trashes", uid] => is_uid(uid),
        [b".Trash", uid, entries] => is_uid(uid) && is_entries(entries),
        [trash, entries] => {
            trash.strip_prefix(b".Trash-").is_some_and(is_uid) && is_entries(entries)
        }
        _ => false,
    })
}
