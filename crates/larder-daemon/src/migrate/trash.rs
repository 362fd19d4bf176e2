//! Converts the trashes that older builds kept as folders in a project's root.

use larder_core::{Name, NodeId, Result};
use larder_drive::desktop_trash::old_folders::original_location;
use larder_drive::{Actor, Drive, is_trash_name};
use larder_store::catalog::{Replace, Unlink, entries, paginate};
use larder_store::{DirEntry, Durability, Expect, Op};

/// The depth of the deepest folder that holds entries, `.Trash/UID/files`.
const MAX_DEPTH: usize = 3;

/// Turns each entry of an old trash into an ordinary deletion from its original folder, which
/// starts a full retention period. Anything that was not trashed through Larder stays as it is.
///
/// # Errors
/// `Locked`; catalog errors. A later call continues with the remaining entries.
pub(super) fn convert_old_folders(drive: &Drive, actor: &Actor) -> Result<()> {
    let actor = &Actor {
        suppresses_loss_alerts: true,
        ..actor.clone()
    };

    // Read one name at a time, because a project has few trashes and many other names.
    let start = Name::new(".Tras")?;
    for entry in paginate(|last: Option<&DirEntry>| {
        let after = last.map_or(&start, |last| &last.name);
        drive.catalog().list(NodeId::ROOT, Some(after), 1)
    }) {
        let entry = entry?;
        if !entry.name.as_bytes().starts_with(start.as_bytes()) {
            break;
        }
        if entry.node.is_folder() && is_trash_name(entry.name.as_bytes()) {
            convert_folder(drive, actor, entry.node.id, 1)?;
        }
    }
    Ok(())
}

fn convert_folder(drive: &Drive, actor: &Actor, folder: NodeId, depth: usize) -> Result<()> {
    for entry in entries(drive.catalog(), folder) {
        let DirEntry { name, node } = entry?;
        let Some(to) = original_location(drive, node.id)? else {
            if node.is_folder() && depth < MAX_DEPTH {
                convert_folder(drive, actor, node.id, depth + 1)?;
            }
            continue;
        };

        // Both steps are in one commit, so no link or device ever shows the entry again.
        let expect = vec![Expect::Name(folder, name.clone(), Some(node.id))];
        let move_back = Op::Rename {
            from: (folder, name),
            to: to.clone(),
            replace: Replace::Nothing,
        };
        let delete = Op::Unlink {
            parent: to.0,
            name: to.1,
            mode: Unlink::Tree,
        };
        let ops = vec![Op::not_a_save(node.id), move_back, delete];
        drive.commit(actor, expect, ops, Durability::Process)?;
    }
    Ok(())
}
