//! Deleted files: finds them, brings them back, and deletes them for good.

use crate::call::DavCall;
use crate::failure::Failure;
use crate::path::ParsedUrl;
use http::StatusCode;
use larder_core::name::DEPTH_MAX;
use larder_core::{Error, ErrorKind, Node, NodeId, Result, Role};
use larder_drive::{Drive, is_in_tree};
use larder_store::catalog::Deleted;

/// The most names that a restored file may get if its own is taken.
const NAMES_MAX: usize = 100;

/// Returns a deleted node, and the deletion that took it out of the tree: its own, or that of a folder above
/// it.
///
/// # Errors
/// `NotFound` if it is not deleted.
pub(super) fn find(drive: &Drive, id: NodeId) -> Result<(Node, Deleted)> {
    let node = drive.node(id)?;
    let mut top = node.clone();
    for _ in 0..=DEPTH_MAX {
        if top.nlink == 0 {
            return Ok((node, drive.history().deletion_of(top.id)?));
        }
        if top.id == NodeId::ROOT {
            break;
        }
        top = drive.node(top.parent)?;
    }
    Err(Error::not_found("the file is not deleted"))
}

/// Returns the deletion of a node whose folder exists.
fn own_deletion(drive: &Drive, id: NodeId) -> Result<Deleted, Failure> {
    let (_, gone) = find(drive, id)?;
    if gone.node != id || !is_in_tree(drive.catalog(), gone.parent)? {
        let what = "this is in a deleted folder: restore that, or delete it for good";
        return Err(Failure::new(StatusCode::CONFLICT, what));
    }
    Ok(gone)
}

/// Brings a deleted file or folder back to its folder. If its name is taken, it gets one with a number,
/// because clients cannot choose another.
pub(super) fn restore(call: &DavCall, id: NodeId) -> Result<(), Failure> {
    let drive = &call.service.drive;
    let gone = own_deletion(drive, id)?;
    let actor = call.actor();
    let mut to = None;
    for number in 2..=NAMES_MAX {
        match drive.history().undelete(&actor, &gone, to.as_ref()) {
            Err(error) if error.kind() == ErrorKind::Exists => {
                let name = gone.name.labelled(&number.to_string())?;
                to = Some(drive.path_of(gone.parent)?.join(name));
            }
            restored => return Ok(restored.map(drop)?),
        }
    }
    Err(Failure::new(StatusCode::CONFLICT, format!("{NAMES_MAX} names for {} are taken", gone.name)))
}

/// Deletes a deleted file or folder for good.
pub(super) fn purge(call: &DavCall, id: NodeId) -> Result<(), Failure> {
    if call.role() != Role::Owner {
        return Err(only_owners());
    }
    let drive = &call.service.drive;
    Ok(drive.history().purge_deleted(&call.actor(), &own_deletion(drive, id)?)?)
}

/// Deletes all deleted files for good, in the projects where the user may do that.
pub(super) fn purge_all(call: &DavCall) -> Result<(), Failure> {
    let mut is_allowed = false;
    for project in 0..call.service.settings.projects.len() {
        let service = call.service.clone().about(&ParsedUrl::root(project));
        if service.role(&call.user) != Role::Owner {
            continue;
        }
        is_allowed = true;
        let mut after = None;
        loop {
            // Many pages take long, and the user may lose access meanwhile.
            call.lane.check_account()?;
            after = service.drive.history().purge_all_deleted(&call.actor(), after.as_ref())?;
            if after.is_none() {
                break;
            }
        }
    }
    if is_allowed { Ok(()) } else { Err(only_owners()) }
}

fn only_owners() -> Failure {
    Failure::new(StatusCode::FORBIDDEN, "only owners may delete files for good, with a token that allows it")
}
