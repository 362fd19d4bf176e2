//! The list of conflicts, for mounts and synced folders alike. `larder conflicts`, the problems,
//! the desktop and the web app all show its entries.

use crate::device::Device;
use crate::folders::Folder;
use crate::folders::pair::{SyncPair, trash_folder_name};
use crate::session::RemoteSession;
use larder_core::{DrivePath, NodeId, Result};
use larder_device_proto::NewPlace;
use larder_drive::Clock;
use larder_drive::conflict::ConflictKind;
use larder_rest_proto::{ChangeAuthor, ConflictCause};
use larder_store::catalog::Author;
use larder_sync::conflict::{ConflictPaths, Keep, conflicts_below, resolve_conflict};
use larder_sync::folder::{
    FolderConflict, FolderConflictKind, conflict_records, folder_conflict_at, folder_conflicts,
};
use larder_system::{actor, time};
use serde::{Deserialize, Serialize};
use std::collections::HashSet;
use std::path::Path;

/// One conflict, as users see it.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ListedConflict {
    /// The mount point or synced folder that the paths are relative to. A project can be mounted in
    /// several places, so the command fills in a mount point.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mount: Option<String>,
    /// The path of the item that has kept its name, or the previous path of a recovered item.
    pub path: String,
    /// Who wrote the version at `path`.
    pub by: ChangeAuthor,
    /// The path of the conflict copy or the recovered item. A conflict with a deletion has none.
    pub copy: Option<String>,
    /// Who wrote the version at `copy`.
    pub copy_by: ChangeAuthor,
    /// What happened.
    pub over: ConflictCause,
    /// The project that a deleted item had moved to.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub project: Option<NewPlace>,
    /// When the conflict was found.
    pub at: String,
    /// Which files were kept, if the conflict has just been resolved.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub kept: Option<Keep>,
    /// The node that carries the record, unless a synced folder has yet to send it.
    #[serde(skip)]
    pub node: Option<NodeId>,
}

impl ListedConflict {
    fn of_project(paths: ConflictPaths) -> Self {
        let (over, project) = match paths.conflict.kind {
            ConflictKind::BothKept { .. } => (ConflictCause::Content, None),
            ConflictKind::Recovered { .. } => (ConflictCause::Recovered, None),
            ConflictKind::Deleted { project } => (ConflictCause::Deleted, project),
        };
        Self {
            mount: None,
            path: paths.file.to_string(),
            by: change_author(paths.authors.file),
            copy: paths.copy.map(|copy| copy.to_string()),
            copy_by: change_author(paths.authors.copy),
            over,
            project,
            at: time::rfc3339(paths.conflict.at),
            kept: None,
            node: Some(paths.conflict.ours),
        }
    }

    fn of_folder(local: &Path, record: FolderConflict) -> Self {
        let node = record.node();
        let [path, copy] = record
            .local_paths(Path::new("/"))
            .map(|path| path.display().to_string());
        let (over, copy, project) = match record.kind {
            FolderConflictKind::Content => (ConflictCause::Content, Some(copy), None),
            FolderConflictKind::Recovered => (ConflictCause::Recovered, Some(copy), None),
            FolderConflictKind::Deleted(project) => (ConflictCause::Deleted, None, project),
        };
        Self {
            mount: Some(local.display().to_string()),
            path,
            by: change_author(record.authors.file),
            copy,
            copy_by: change_author(record.authors.copy),
            over,
            project,
            at: time::rfc3339(record.found_at),
            kept: None,
            node,
        }
    }
}

fn change_author(Author { user, device }: Author) -> ChangeAuthor {
    ChangeAuthor { user, device }
}

/// Returns the conflicts of a mirror that have a side at or below `path`, sorted by path.
pub fn in_project(session: &RemoteSession, path: &DrivePath) -> Result<Vec<ListedConflict>> {
    let found = conflicts_below(&session.drive, path)?;
    let mut listed: Vec<_> = found.into_iter().map(ListedConflict::of_project).collect();
    listed.sort_by(|one, other| one.path.cmp(&other.path));
    Ok(listed)
}

/// Like [`in_project`], for an absolute `path` in a synced folder.
pub fn in_folder(pair: &SyncPair, path: &Path) -> Vec<ListedConflict> {
    folder_conflicts(&pair.data, &pair.local)
        .into_iter()
        .filter(|record| {
            record
                .local_paths(&pair.local)
                .iter()
                .any(|side| side.starts_with(path))
        })
        .map(|record| ListedConflict::of_folder(&pair.local, record))
        .collect()
}

/// Resolves the conflict that `path` is a side of.
///
/// # Errors
/// Errors from [`resolve_conflict`].
pub fn resolve_in_project(
    session: &RemoteSession,
    path: &DrivePath,
    keep: Keep,
) -> Result<ListedConflict> {
    let paths = resolve_conflict(&session.drive, &actor::server(), path, keep)?;
    Ok(ListedConflict {
        kept: Some(keep),
        ..ListedConflict::of_project(paths)
    })
}

/// Like [`resolve_in_project`], for an absolute `path` in a synced folder.
///
/// # Errors
/// Errors from [`folder_conflict_at`] and [`FolderConflict::resolve`].
pub fn resolve_in_folder(pair: &SyncPair, path: &Path, keep: Keep) -> Result<ListedConflict> {
    let record = folder_conflict_at(&pair.data, &pair.local, path)?;
    let trash = trash_folder_name(Clock::system().now());
    record.resolve(&pair.data, &pair.local, keep, trash)?;
    Ok(ListedConflict {
        kept: Some(keep),
        ..ListedConflict::of_folder(&pair.local, record)
    })
}

/// Resolves the conflict that `node` carries, wherever the device lists it.
pub(crate) fn resolve_node(device: &Device, project: &str, node: NodeId, keep: Keep) -> Result<()> {
    for (folder, pair, records) in folder_records(device) {
        if folder.project == project
            && let Some(record) = records.iter().find(|record| record.node() == Some(node))
        {
            device.folders().check_location(&pair.local)?;
            let [_, copy] = record.local_paths(&pair.local);
            resolve_in_folder(&pair, &copy, keep)?;
            device.folders().notify_resolved();
            return Ok(());
        }
    }

    let session = device.session(Some(project))?;
    resolve_in_project(&session, &session.drive.path_of(node)?, keep).map(drop)
}

/// Returns the conflicts of the device's synced folders as of their last runs, except for those
/// that a mirror lists too. Touches none of the folders.
pub(crate) fn only_in_folders(device: &Device) -> Vec<(Folder, Vec<ListedConflict>)> {
    let mut folders = Vec::new();
    for (folder, pair, records) in folder_records(device) {
        let listed = records
            .into_iter()
            .map(|record| ListedConflict::of_folder(&pair.local, record));
        folders.push((folder, listed.collect()));
    }
    folders
}

fn folder_records(device: &Device) -> Vec<(Folder, SyncPair, Vec<FolderConflict>)> {
    let mut found = Vec::new();
    for folder in device.folders().all() {
        let Some(pair) = SyncPair::of(&folder, device.deps.login.id()) else {
            continue;
        };
        let mut records = conflict_records(&pair.data);
        if records.is_empty() {
            continue;
        }

        let mut in_mirror = HashSet::new();
        if let Ok(session) = device.session(Some(&folder.project))
            && let Ok(listed) = conflicts_below(&session.drive, &DrivePath::default())
        {
            in_mirror.extend(listed.iter().map(|paths| paths.conflict.ours));
        }
        // A conflict has no node while its copy is unsent, for example because it is ignored.
        records.retain(|record| {
            !record.is_resolved() && record.node().is_none_or(|node| !in_mirror.contains(&node))
        });
        records.sort_by(|one, other| one.path.cmp(&other.path));
        found.push((folder, pair, records));
    }
    found
}
