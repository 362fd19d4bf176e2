//! Answers `larder conflicts`: files that were changed both on this device and at the server, of which both
//! sides were kept.

use crate::drive::open_drive::OpenDrive;
use crate::remote::session::RemoteSession;
use crate::{actor, time};
use larder_core::{DrivePath, Error, Result};
use larder_drive::conflict::ConflictSubject;
use larder_sync::conflict::{ConflictPaths, Keep};
use serde::{Deserialize, Serialize};

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ConflictAnswer {
    /// The mount point at which the paths begin. The command adds it. There is none for a synchronised
    /// folder, whose paths are complete.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mount: Option<String>,
    /// Path of the file that has the server's content. For a file in the recovery folder, its old path.
    pub path: String,
    /// Path of the conflict copy.
    pub copy: String,
    /// The subject of the conflict: content, name or folder.
    pub over: String,
    /// When the conflict was found.
    pub at: String,
    /// The files that were kept, if the conflict is resolved.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub kept: Option<Keep>,
}

impl ConflictAnswer {
    fn from_paths(paths: &ConflictPaths, kept: Option<Keep>) -> Self {
        let (path, over) = match (&paths.conflict.old, paths.conflict.over) {
            // The folder was deleted at the server, so the file is in a recovery folder at the top.
            (Some(old), _) => (old.clone(), "folder"),
            (None, ConflictSubject::Content) => (paths.theirs.to_string(), "content"),
            (None, ConflictSubject::Name) => (paths.theirs.to_string(), "name"),
        };
        Self {
            mount: None,
            path,
            copy: paths.ours.to_string(),
            over: over.to_owned(),
            at: time::rfc3339(paths.conflict.at),
            kept,
        }
    }
}

/// Lists the conflicts at and below `path`.
///
/// # Errors
/// `Invalid` for a drive that mirrors no server; `NotFound` if there is nothing at `path`; errors of the
/// index.
pub fn list(opened: &OpenDrive, path: &DrivePath) -> Result<Vec<ConflictAnswer>> {
    session(opened)?;
    // A mistyped path has no conflicts, either, which would look like good news.
    opened.drive.resolve(path)?;
    let all = larder_sync::conflict::conflicts_below(&opened.drive, path)?;
    Ok(all.iter().map(|paths| ConflictAnswer::from_paths(paths, None)).collect())
}

/// Resolves the conflict that has `path` as one of its sides.
///
/// # Errors
/// `Invalid` for a drive that mirrors no server; errors of
/// [`larder_sync::conflict::resolve_conflict`].
pub fn resolve(opened: &OpenDrive, path: &DrivePath, keep: Keep) -> Result<ConflictAnswer> {
    session(opened)?;
    let settled = larder_sync::conflict::resolve_conflict(&opened.drive, &actor::server(), path, keep)?;
    Ok(ConflictAnswer::from_paths(&settled, Some(keep)))
}

fn session(opened: &OpenDrive) -> Result<&RemoteSession> {
    opened.sync().ok_or_else(|| Error::invalid("only a mount of a server's project has conflicts"))
}
