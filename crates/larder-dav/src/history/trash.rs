//! Finds, restores and permanently deletes items in the trash.

use crate::call::DavCall;
use crate::failure::Failure;
use crate::path::ParsedUrl;
use http::StatusCode;
use larder_core::name::MAX_PATH_DEPTH;
use larder_core::{Error, ErrorKind, Node, NodeId, Result, Role};
use larder_drive::{Drive, is_in_tree};
use larder_store::catalog::Deleted;

/// The maximum number of names to try when a restored file's own name is taken.
const MAX_NAME_ATTEMPTS: usize = 100;

/// Returns a deleted node and the deletion that removed it from the tree, which may be the deletion
/// of an ancestor folder.
///
/// # Errors
/// `NotFound` if the node is not deleted.
pub(super) fn find(drive: &Drive, id: NodeId) -> Result<(Node, Deleted)> {
    let node = drive.node(id)?;
    let mut ancestor = node.clone();
    for _ in 0..=MAX_PATH_DEPTH {
        // Deleting a folder unlinks only the folder itself, so look for the nearest unlinked node.
        if ancestor.nlink == 0 {
            return Ok((node, drive.history().find_deletion(ancestor.id)?));
        }
        if ancestor.id == NodeId::ROOT {
            break;
        }
        ancestor = drive.node(ancestor.parent)?;
    }
    Err(Error::not_found("the file is not deleted"))
}

/// Returns the deletion record of a node. Fails with 409 if the node's parent folder is deleted
/// too.
fn own_deletion(drive: &Drive, id: NodeId) -> Result<Deleted, Failure> {
    let (_, deleted) = find(drive, id)?;
    if deleted.node != id || !is_in_tree(drive.catalog(), deleted.parent)? {
        let message =
            "this is inside a deleted folder: restore or permanently delete that folder instead";
        return Err(Failure::new(StatusCode::CONFLICT, message));
    }
    Ok(deleted)
}

/// Restores a deleted file or folder to its original folder. If the name is taken, a number is
/// added to it, because clients have no way to choose another name.
pub(super) fn restore(call: &DavCall, id: NodeId) -> Result<(), Failure> {
    let drive = &call.service.drive;
    let deleted = own_deletion(drive, id)?;
    let actor = call.actor();

    // The first attempt has no destination, so it uses the original name.
    let mut destination = None;
    for next_number in 2..=MAX_NAME_ATTEMPTS {
        match drive
            .history()
            .undelete(&actor, &deleted, destination.as_ref())
        {
            Err(error) if error.kind() == ErrorKind::Exists => {
                let name = deleted.name.with_label(&next_number.to_string())?;
                destination = Some(drive.path_of(deleted.parent)?.join(name));
            }
            Err(error) => return Err(error.into()),
            Ok(_) => return Ok(()),
        }
    }
    Err(Failure::new(
        StatusCode::CONFLICT,
        format!("{MAX_NAME_ATTEMPTS} names for {} are taken", deleted.name),
    ))
}

/// Permanently deletes a file or folder in the trash.
pub(super) fn purge(call: &DavCall, id: NodeId) -> Result<(), Failure> {
    if call.role() != Role::Owner {
        return Err(owner_required());
    }
    let drive = &call.service.drive;
    Ok(drive
        .history()
        .purge_deleted(&call.actor(), &own_deletion(drive, id)?)?)
}

/// Empties the trash of every project in which the user has the owner role. Fails with 403 if there
/// is no such project.
pub(super) fn purge_all(call: &DavCall) -> Result<(), Failure> {
    let mut owns_any_project = false;
    for project in 0..call.service.settings.projects.len() {
        let service = call.service.clone().for_url(&ParsedUrl::root(project));
        if service.role(&call.user) != Role::Owner {
            continue;
        }
        owns_any_project = true;

        let mut after = None;
        loop {
            // A large trash takes a long time, and the user may lose access in the meantime.
            call.queue.check_account()?;
            after = service
                .drive
                .history()
                .purge_all_deleted(&call.actor(), after.as_ref())?;
            if after.is_none() {
                break;
            }
        }
    }

    if owns_any_project {
        Ok(())
    } else {
        Err(owner_required())
    }
}

fn owner_required() -> Failure {
    Failure::new(
        StatusCode::FORBIDDEN,
        "only owners can permanently delete files, and only with a token that allows it",
    )
}
