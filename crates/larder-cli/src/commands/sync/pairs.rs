//! Exposes the conflicts of synced folders to `larder conflicts`.
//!
//! `larder-sync` records the conflicts. The losing version is moved to the trash, never deleted.

use crate::context::CliContext;
use crate::sync_state::state_directory;
use larder_core::{Error, Result};
use larder_daemon::control::conflicts::ConflictResponse;
use larder_device::folders::pair::{SyncPair, trash_folder_name};
use larder_drive::Clock;
use larder_sync::conflict::Keep;
use larder_sync::folder::{FolderConflict, FolderConflictKind, folder_conflicts};
use larder_system::time;
use std::path::{Path, PathBuf};

/// Returns all pairs of this user.
pub fn all(context: &CliContext) -> Vec<SyncPair> {
    state_directory(context).map_or_else(Vec::new, |root| SyncPair::all(&root))
}

/// Returns the conflicts at and below `path`.
pub fn conflicts(pair: &SyncPair, path: &Path) -> Vec<ConflictResponse> {
    let matching = list(pair).into_iter().filter(|conflict| {
        let [file, _copy] = conflict.local_paths(&pair.local);
        file.starts_with(path)
    });
    matching
        .map(|conflict| response(pair, &conflict, None))
        .collect()
}

/// Resolves the conflict in which `path` is one of the two versions.
///
/// # Errors
/// `NotFound` if there is no such conflict; `Unsupported` if the requested content only exists
/// in the server's history, or for a choice between versions of a recovered file; disk errors.
pub fn resolve_conflict(pair: &SyncPair, path: &Path, keep: Keep) -> Result<ConflictResponse> {
    let mut conflicts = list(pair).into_iter();
    // If the losing version only exists in the server's history, `conflict.copy` is empty, so
    // `local_paths` returns the synced folder itself for the copy. That is not a match.
    let matches_path = |side: &PathBuf| side == path && *side != pair.local;
    let conflict =
        conflicts.find(|conflict| conflict.local_paths(&pair.local).iter().any(matches_path));
    let Some(conflict) = conflict else {
        let message = format!("{} has no conflict", path.display());
        return Err(Error::not_found(message).with_hint("list conflicts with `larder conflicts`"));
    };

    let is_only_in_history = conflict.copy.is_empty();
    let trash_folder = trash_folder_name(Clock::system().now());
    match keep {
        // The record lacks the file's old path, which may be outside the synced folder.
        Keep::File | Keep::Copy if conflict.kind == FolderConflictKind::Recovered => {
            let message = format!(
                "{} is a recovered file, so only a mount can choose between its versions",
                path.display()
            );
            return Err(Error::unsupported(message)
                .with_hint("move the file back or delete it, or pass `--keep both`"));
        }
        // There is only one file, which stays.
        _ if conflict.kind != FolderConflictKind::Content => {}
        Keep::Copy if is_only_in_history => {
            let message = format!(
                "the server's content of {} only exists as an earlier version",
                path.display()
            );
            return Err(Error::unsupported(message)
                .with_hint("restore it on the server with `larder restore`"));
        }
        Keep::Copy => conflict.replace_with_copy(&pair.local, trash_folder)?,
        Keep::File if !is_only_in_history => conflict.discard_copy(&pair.local, trash_folder)?,
        // The files are already as requested.
        Keep::File | Keep::Both => {}
    }

    conflict.mark_resolved(&pair.data)?;
    Ok(response(pair, &conflict, Some(keep)))
}

fn list(pair: &SyncPair) -> Vec<FolderConflict> {
    folder_conflicts(&pair.data, &pair.local, Clock::system().now())
}

fn response(pair: &SyncPair, conflict: &FolderConflict, kept: Option<Keep>) -> ConflictResponse {
    let [file, copy] = conflict
        .local_paths(&pair.local)
        .map(|path| path.display().to_string());
    let (over, copy, project) = match &conflict.kind {
        FolderConflictKind::Content if conflict.copy.is_empty() => {
            ("content", "a version on the server".to_owned(), None)
        }
        FolderConflictKind::Content => ("content", copy, None),
        FolderConflictKind::Recovered => ("recovered", copy, None),
        FolderConflictKind::Deleted(project) => ("deleted", String::new(), project.clone()),
    };
    let at = time::rfc3339(conflict.found_at);
    ConflictResponse {
        mount: None,
        path: file,
        copy,
        over: over.to_owned(),
        project,
        at,
        kept,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_core::Timestamp;

    #[test]
    fn choosing_a_version_of_a_recovered_file_is_rejected() {
        let dir = tempfile::tempdir().expect("the temporary folder is created");
        let mut pair = SyncPair::new(dir.path(), "", "", dir.path());
        pair.data = dir.path().to_owned();
        let [file, records] = ["a", "conflicts"].map(|name| dir.path().join(name));
        let record = serde_json::json!({
            "path": "a",
            "copy": "a",
            "at": Timestamp(1),
            "kind": FolderConflictKind::Recovered,
        });
        std::fs::write(&file, "").expect("the file is written");
        std::fs::create_dir(&records).expect("the folder is created");
        std::fs::write(records.join("0.json"), record.to_string()).expect("the record is written");

        let is_resolved = |keep| resolve_conflict(&pair, &file, keep).is_ok();
        assert!(!is_resolved(Keep::Copy));
        assert!(!is_resolved(Keep::File));
        assert!(is_resolved(Keep::Both));
    }
}
