//! Implements `larder conflicts`, which handles files that changed both on this device and on the
//! server, and for which both versions were kept.

use crate::drive::projects::OpenProject;
use larder_core::{DrivePath, Error, Result};
use larder_device::conflicts::{self, ListedConflict};
use larder_device::session::RemoteSession;
use larder_sync::conflict::Keep;

/// Lists the conflicts at or under `path`.
///
/// # Errors
/// `Invalid` if the drive is not a mirror, `NotFound` if `path` does not exist, and index errors.
/// `Unavailable` if no conflict is known, but some folders could not be checked.
pub fn list(project: &OpenProject<'_>, path: &DrivePath) -> Result<Vec<ListedConflict>> {
    let session = require_session(project)?;
    // Fail on a mistyped path, which would otherwise misleadingly report no conflicts.
    let node = project.drive.resolve(path)?;

    // A conflict arrives with its copy, which a new device may not have listed yet.
    let folder = if node.is_folder() {
        node.id
    } else {
        node.parent
    };
    let loaded = session.load_tree(folder);
    let conflicts = conflicts::in_project(session, path)?;
    if conflicts.is_empty() {
        loaded.map_err(|error| error.context("cannot check all folders for conflicts"))?;
    }

    Ok(conflicts)
}

/// Resolves the conflict that `path` is one side of.
///
/// # Errors
/// `Invalid` if the drive is not a mirror, and errors from
/// [`larder_sync::conflict::resolve_conflict`].
pub fn resolve(project: &OpenProject<'_>, path: &DrivePath, keep: Keep) -> Result<ListedConflict> {
    conflicts::resolve_in_project(require_session(project)?, path, keep)
}

fn require_session<'a>(project: &'a OpenProject<'_>) -> Result<&'a RemoteSession> {
    project
        .remote_session()
        .ok_or_else(|| Error::invalid("conflicts only occur in a mount of a server's project"))
}
