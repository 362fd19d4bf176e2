//! Implements `larder conflicts`, which handles files that changed both on this device and on the
//! server, and for which both versions were kept.

use crate::drive::projects::OpenProject;
use larder_core::{DrivePath, Error, Result};
use larder_device::session::RemoteSession;
use larder_device_proto::SplitProject;
use larder_drive::conflict::{ConflictKind, ConflictSubject};
use larder_sync::conflict::{ConflictPaths, Keep};
use larder_system::{actor, time};
use serde::{Deserialize, Serialize};

/// One conflict, as reported by `larder conflicts`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ConflictResponse {
    /// The mount point that the paths are relative to, filled in by the command. `None` for a
    /// synced folder, which reports full paths.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mount: Option<String>,
    /// Path of the file with the server's content. For a file in the recovery folder, this is its
    /// original path.
    pub path: String,
    /// Path of the conflict copy. Empty for a conflict with a deletion.
    pub copy: String,
    /// What the conflict is about: `content` or `name`, `recovered` for an item in the recovery
    /// folder, or `deleted` for an item that was kept although one side deleted it.
    pub over: String,
    /// The project that a `deleted` item had moved to.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub project: Option<SplitProject>,
    /// When the conflict was detected.
    pub at: String,
    /// Which files were kept, if the conflict has been resolved.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub kept: Option<Keep>,
}

impl ConflictResponse {
    fn from_paths(paths: &ConflictPaths, kept: Option<Keep>) -> Self {
        let (copy, project) = match &paths.conflict.kind {
            ConflictKind::Deleted { project } => (String::new(), project.clone()),
            _ => (paths.ours.to_string(), None),
        };
        let (path, subject) = match &paths.conflict.kind {
            ConflictKind::Deleted { .. } => (paths.ours.to_string(), "deleted"),
            ConflictKind::Recovered { old_path } => (old_path.clone(), "recovered"),
            ConflictKind::BothKept { subject, .. } => match subject {
                ConflictSubject::Content => (paths.theirs.to_string(), "content"),
                ConflictSubject::Name => (paths.theirs.to_string(), "name"),
            },
        };
        Self {
            mount: None,
            path,
            copy,
            project,
            over: subject.to_owned(),
            at: time::rfc3339(paths.conflict.at),
            kept,
        }
    }
}

/// Lists the conflicts at or under `path`.
///
/// # Errors
/// `Invalid` if the drive is not a mirror, `NotFound` if `path` does not exist, and index errors.
/// `Unavailable` if no conflict is known, but some folders could not be checked.
pub fn list(project: &OpenProject<'_>, path: &DrivePath) -> Result<Vec<ConflictResponse>> {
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
    let conflicts = larder_sync::conflict::conflicts_below(&project.drive, path)?;
    if conflicts.is_empty() {
        loaded.map_err(|error| error.context("cannot check all folders for conflicts"))?;
    }

    Ok(conflicts
        .iter()
        .map(|paths| ConflictResponse::from_paths(paths, None))
        .collect())
}

/// Resolves the conflict that `path` is one side of.
///
/// # Errors
/// `Invalid` if the drive is not a mirror, and errors from
/// [`larder_sync::conflict::resolve_conflict`].
pub fn resolve(
    project: &OpenProject<'_>,
    path: &DrivePath,
    keep: Keep,
) -> Result<ConflictResponse> {
    require_session(project)?;
    let resolved =
        larder_sync::conflict::resolve_conflict(&project.drive, &actor::server(), path, keep)?;
    Ok(ConflictResponse::from_paths(&resolved, Some(keep)))
}

fn require_session<'a>(project: &'a OpenProject<'_>) -> Result<&'a RemoteSession> {
    project
        .remote_session()
        .ok_or_else(|| Error::invalid("conflicts only occur in a mount of a server's project"))
}
