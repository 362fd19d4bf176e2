//! Finds the unsent changes that a new share link, or the list of a file's readers, would miss.
//!
//! For example, Anna deletes the private photos in a folder, and shares the folder at once. Until
//! the server has the deletions, the link would show those photos.

use crate::device::Device;
use crate::folders::pair::{PairRecord, SyncPair};
use crate::folders::{Folder, FolderMode};
use larder_core::{DrivePath, Result, existing};
use larder_policy::folder_sync::TreePath;
use larder_policy::folder_sync::path::join;
use larder_sync::folder::{MovedItems, find_unsent};
use std::path::Path;

pub use larder_sync::folder::UnsentAt;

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

fn syncs_deletions(pair: &SyncPair) -> bool {
    PairRecord::read(&pair.data).is_none_or(|record| !record.keeps_deleted)
}

/// Returns the pair of another project from which something has been moved to `path` or below it,
/// if that pair has yet to send the deletion. `login` and `project` are IDs, and `local` is where
/// the item at `path` may be on this machine.
///
/// # Errors
/// Errors from reading the state of the pairs.
pub fn find_move_from_pair<'a>(
    pairs: &'a [SyncPair],
    login: &str,
    (project, path): (&str, &DrivePath),
    local: &Path,
) -> Result<Option<&'a SyncPair>> {
    let mut items = MovedItems::default();
    items.add_file(local);
    let mut sources = Vec::new();
    for pair in pairs {
        match pair.destination(login)? {
            Some((synced, remote)) if synced == project => {
                if let Some(part) = covered_part(&remote, path) {
                    items.add_synced(&pair.data, &part)?;
                }
            }
            Some(_) if syncs_deletions(pair) => sources.push(pair),
            _ => {}
        }
    }

    for pair in sources {
        if items.have_left(&pair.data, &pair.local)? {
            return Ok(Some(pair));
        }
    }
    Ok(None)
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
