//! Finds what the server has in a synced folder although this machine keeps it out of the sync.
//!
//! For example, Anna ignores her synced CV, and then removes her salary from it or deletes it. The
//! server keeps its version, so a link to the folder would show the salary.

use super::filter::is_internal;
use super::ignore_files::{IgnoreFiles, Patterns};
use super::journal::{Journal, has_journal};
use super::remote::list_tree;
use super::root::LocalRoot;
use super::unsent::open_root;
use larder_core::{Node, Result};
use larder_device_proto::Origin;
use larder_policy::folder_sync::TreePath;
use larder_policy::folder_sync::path::{ancestors, name, parent};
use rustix::fs::FileType;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Returns the local paths, sorted, at which the server's `top` has an unsynced item that is ignored
/// here, or a file that differs from the local one. `top` is at `path` in the synced folder `local`,
/// whose state is in `data_dir`. A file that is `top` itself counts only if it differs, because the
/// user has named it.
///
/// # Errors
/// Errors from reading the folder's state and its ignore files, and from the server.
pub fn find_unsynced(
    data_dir: &Path,
    local: &Path,
    origin: &dyn Origin,
    (path, top): (&[u8], &Node),
) -> Result<Vec<PathBuf>> {
    if !has_journal(data_dir) {
        return Ok(Vec::new());
    }
    let journal = Journal::snapshot(data_dir)?;
    let Some(root) = open_root(&journal, local) else {
        return Ok(Vec::new());
    };
    let is_synced = |path: &[u8]| journal.synced(path).is_some();
    if !top.is_folder() {
        let is_found = !is_synced(path) && differs(&root, path, top);
        return Ok(Vec::from_iter(is_found.then(|| root.absolute(path))));
    }

    let ignore_files = IgnoreFiles::open_synced(data_dir)?;
    let no_exclude_list = Arc::new(Patterns::parse("", "", None)?);
    ignore_files.refresh(&root, &no_exclude_list)?;
    let is_ignored =
        |path: &[u8], is_folder: bool| !path.is_empty() && ignore_files.excludes(path, is_folder);
    if is_ignored(path, true) || ancestors(path).any(|folder| is_ignored(folder, true)) {
        return Ok(vec![root.absolute(path)]);
    }

    // An ignored folder stands for everything in it.
    let is_skipped = |path: &[u8], _| is_internal(name(path)) || is_ignored(parent(path), true);
    let folders = vec![(TreePath::from(path), top.id)];
    let mut found = Vec::new();
    for (path, remote) in list_tree(origin, top.id, folders, &is_skipped)? {
        let node = &remote.node;
        if is_ignored(&path, node.is_folder()) || (!is_synced(&path) && differs(&root, &path, node))
        {
            found.push(root.absolute(&path));
        }
    }
    found.sort();
    Ok(found)
}

/// Returns true if both sides have a file at `path`, but with different sizes or times.
fn differs(root: &LocalRoot, path: &[u8], remote: &Node) -> bool {
    let Ok(local) = root.entry(path).and_then(|entry| entry.stat()) else {
        return false;
    };
    remote.is_file()
        && local.kind == FileType::RegularFile
        && (local.change_token.size_bytes, local.mtime.secs())
            != (remote.size_bytes(), remote.mtime.secs())
}
