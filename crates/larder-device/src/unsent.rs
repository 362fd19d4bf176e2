//! Finds the unsent changes that a new share link, or the list of a file's readers, would miss.
//!
//! For example, Anna deletes the private photos in a folder, and shares the folder at once. Until
//! the server has the deletions, the link would show those photos.

use crate::device::Device;
use crate::folders::pair::{PairRecord, SyncPair};
use crate::folders::{Folder, FolderMode};
use larder_core::{DrivePath, Result, existing};
use larder_device_proto::Origin;
use larder_policy::folder_sync::path::join;
use larder_policy::folder_sync::{ChangeToken, TreePath};
use larder_sync::folder::{MovedItems, find_unsent, find_unsynced};
use larder_system::json_path;
use serde::{Deserialize, Serialize};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

pub use larder_sync::folder::UnsentAt;

/// The maximum number of missing items that are reported for one published folder.
const MAX_MISSING_ITEMS: usize = 2000;

/// Returns what the mounts, synced folders and published folders of `device` have yet to send at or
/// below `path`. `project` is an ID or a name.
///
/// # Errors
/// Errors from the store, or from reading a folder's journal.
pub fn find(device: &Device, project: &str, path: &DrivePath) -> Result<UnsentAt> {
    let known = device.known();
    let mut folders = device.folders().all();
    let named_folder = folders.iter().find(|folder| folder.project_name == project);
    let id = match (known.find(project), named_folder) {
        (Some(found), _) => found.id.clone(),
        (None, Some(folder)) => folder.project.clone(),
        (None, None) => project.to_owned(),
    };

    // This includes the outboxes of published folders.
    for session in device.sessions() {
        if session.id == id && session.pusher.uploads().is_server_outdated_at(path)? {
            return Ok(UnsentAt::Change(None));
        }
    }

    folders.retain(|folder| folder.project == id);
    let mut unsent = UnsentAt::Nothing;
    for folder in folders {
        let remote = DrivePath::parse(folder.remote.as_str())?;
        if let Some(part) = covered_part(&remote, path) {
            unsent = unsent.max(find_in_folder(device, &folder, &part)?);
        }
    }
    Ok(unsent)
}

/// Like [`find`], for a pair that only commands sync, and that the device therefore does not know.
/// `login` and `project` are IDs.
///
/// # Errors
/// Errors from reading the pair's state.
pub fn find_in_pair(
    pair: &SyncPair,
    login: &str,
    project: &str,
    path: &DrivePath,
) -> Result<UnsentAt> {
    let remote = match pair.destination(login)? {
        Some((synced, remote)) if synced == project => remote,
        _ => return Ok(UnsentAt::Nothing),
    };
    let Some(part) = covered_part(&remote, path) else {
        return Ok(UnsentAt::Nothing);
    };
    find_unsent(&pair.data, &pair.local, &part, syncs_deletions(pair))
}

/// Returns the local paths of the items that a link to `path` would show, although `pairs` do not
/// sync them. See [`find_unsynced`]. `login` and `project` are IDs.
///
/// # Errors
/// Errors from reading the state of the pairs, and from the server.
pub fn find_unsynced_in_pairs(
    pairs: &[SyncPair],
    origin: &dyn Origin,
    login: &str,
    (project, path): (&str, &DrivePath),
) -> Result<Vec<PathBuf>> {
    let mut covered = Vec::new();
    for pair in pairs {
        if let Some((synced, remote)) = pair.destination(login)?
            && synced == project
            && let Some(part) = covered_part(&remote, path)
        {
            covered.push((pair, remote, part));
        }
    }

    let mut found = Vec::new();
    for (pair, remote, part) in &covered {
        let Some(top) = existing(origin.resolve(if part.is_empty() { remote } else { path }))?
        else {
            continue;
        };
        let mut items = find_unsynced(&pair.data, &pair.local, origin, (part, &top))?;

        // A folder ignores a subfolder that is synced on its own.
        for (inner, inner_remote, _) in &covered {
            let below = covered_part(remote, inner_remote).unwrap_or_default();
            if !below.is_empty() && inner.local == pair.local.join(OsStr::from_bytes(&below)) {
                items.retain(|item| !item.starts_with(&inner.local));
            }
        }
        found.extend(items);
    }
    Ok(found)
}

fn syncs_deletions(pair: &SyncPair) -> bool {
    PairRecord::read(&pair.data).is_none_or(|record| !record.keeps_deleted)
}

/// The items that have left a published folder, and are still in its project.
#[derive(Serialize, Deserialize)]
pub struct MissingItems {
    /// The ID of the project.
    project: String,
    #[serde(with = "json_path")]
    folder: PathBuf,
    tokens: Vec<ChangeToken>,
}

/// Returns the items that are missing from the running published folders of `device`.
///
/// # Errors
/// Errors from the store.
pub fn find_missing_published(device: &Device) -> Result<Vec<MissingItems>> {
    let mut found = Vec::new();
    for session in device.sessions() {
        if let Some(files) = session.published_files.get() {
            let tokens = files.missing_items(MAX_MISSING_ITEMS)?;
            if !tokens.is_empty() {
                found.push(MissingItems {
                    project: session.id.clone(),
                    folder: files.dir().to_owned(),
                    tokens,
                });
            }
        }
    }
    Ok(found)
}

/// Returns the synced or published folder of another project from which something has been moved to
/// `path` or below it, if that folder has yet to send the deletion. `login` and `project` are IDs,
/// and `local` is where the item at `path` may be on this machine.
///
/// # Errors
/// Errors from reading the state of the pairs.
pub fn find_move_from_folder<'a>(
    (pairs, published): (&'a [SyncPair], &'a [MissingItems]),
    login: &str,
    (project, path): (&str, &DrivePath),
    local: &Path,
) -> Result<Option<&'a Path>> {
    let mut parts = Vec::new();
    let mut sources = Vec::new();
    for pair in pairs {
        match pair.destination(login)? {
            Some((synced, remote)) if synced == project => {
                parts.extend(covered_part(&remote, path).map(|part| (pair, part)));
            }
            Some(_) if syncs_deletions(pair) => sources.push(pair),
            _ => {}
        }
    }
    let published = Vec::from_iter(published.iter().filter(|it| it.project != project));
    if sources.is_empty() && published.is_empty() {
        return Ok(None);
    }

    let mut items = MovedItems::default();
    items.add_local(local);
    for (pair, part) in parts {
        items.add_synced(&pair.data, &part)?;
    }
    for pair in sources {
        if items.have_left(&pair.data, &pair.local)? {
            return Ok(Some(&pair.local));
        }
    }
    let has_left = |missing: &&MissingItems| missing.tokens.iter().any(|it| items.contains(it));
    Ok(published.into_iter().find(has_left).map(|it| &*it.folder))
}

/// Returns the name of a project from which this device has moved something to `path`, above it or
/// below it, if the server does not have the whole move yet. `project` is an ID or a name.
///
/// # Errors
/// Errors from the store.
pub fn find_move(device: &Device, project: &str, path: &DrivePath) -> Result<Option<String>> {
    let Ok(destination) = device.session(Some(project)) else {
        return Ok(None);
    };

    for source in device.projects() {
        let Ok(session) = &source.session else {
            continue;
        };
        for copy in session.mirror().unreported_copies(destination.number)? {
            // A copy without a path may have been replaced by a save.
            let moved = existing(destination.drive.path_of(copy))?.unwrap_or_default();
            if covered_part(&moved, path).is_some() {
                return Ok(Some(source.known.name.clone()));
            }
        }
    }
    Ok(None)
}

/// Returns the path within the folder at `remote` that a link to `shared` covers, if any.
fn covered_part(remote: &DrivePath, shared: &DrivePath) -> Option<TreePath> {
    if remote.names().starts_with(shared.names()) {
        return Some(TreePath::new());
    }
    let names = shared.names().strip_prefix(remote.names())?.iter();
    Some(names.fold(TreePath::new(), |path, name| join(&path, name.as_bytes())))
}

fn find_in_folder(device: &Device, folder: &Folder, path: &[u8]) -> Result<UnsentAt> {
    if let FolderMode::Sync(options) = &folder.mode {
        let Some(pair) = SyncPair::of(folder, device.deps.login.id()) else {
            return Ok(UnsentAt::NewItem);
        };
        let sync_deletions = !options.keep_deleted;
        return find_unsent(&pair.data, &folder.local, path, sync_deletions);
    }

    for session in device.sessions() {
        if let Some(files) = session.published_files.get()
            && files.dir() == folder.local
        {
            return files.find_unsent(path);
        }
    }
    // A published folder cannot be compared while it is stopped.
    Ok(UnsentAt::in_file(&folder.local))
}
