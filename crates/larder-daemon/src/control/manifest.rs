//! Implements `larder admin manifest`, which lists the files that are fully available on this
//! device.

use super::handlers::RequestHandler;
use crate::drive::projects::OpenProject;
use larder_core::{DrivePath, ErrorKind, Name, Node, NodeId, Result, Timestamp};
use larder_drive::{Drive, LocalState};
use larder_store::DirEntry;
use larder_system::time::rfc3339;
use serde::{Deserialize, Serialize};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;
use std::sync::Arc;

/// Maximum number of files per page.
const MAX_FILES_PER_PAGE: usize = 1000;
/// A page is cut short once this many bytes have been read to compute hashes.
const MAX_READ_BYTES: u64 = 1 << 30;
/// Number of directory entries read per batch.
const ENTRIES_PER_BATCH: usize = 256;

/// One page of the response to `larder admin manifest`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ManifestResponse {
    /// The files, in depth-first order by name.
    pub files: Vec<LocalFile>,
    /// Path of the last file in this page, if there may be more pages.
    pub next: Option<Vec<u8>>,
}

/// A file that is fully available on this device.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct LocalFile {
    /// The file's path in the drive.
    pub path: String,
    /// The file's path on this machine, if the drive is mounted.
    pub local_path: Option<String>,
    /// BLAKE3 hash of the content. `None` for a file larger than a few hundred KiB that has not
    /// been read to compute its hash.
    pub hash: Option<String>,
    /// When the file was last known to match the server. `None` if that has not happened since the
    /// process started, if the file has unsent changes, or if the drive is not a mirror.
    pub synced_at: Option<String>,
    /// Size of the file in bytes.
    pub size: u64,
}

/// Builds a `LocalFile` for each file.
struct LocalFileBuilder<'a> {
    drive: &'a Arc<Drive>,
    /// The mount point of the drive.
    mount: Option<PathBuf>,
    synced_at: Option<Timestamp>,
    /// Whether to read files whose hash is unknown.
    compute_hashes: bool,
}

/// A folder that is being traversed.
struct OpenFolder {
    id: NodeId,
    path: DrivePath,
    /// The entry that was visited last.
    last_visited: Option<Name>,
    /// The unvisited entries of the current batch.
    entries: std::vec::IntoIter<DirEntry>,
}

impl RequestHandler {
    /// Returns one page of the locally available files at or under `root`, starting after the path
    /// `after`. If `compute_hashes` is true, files whose hash is unknown are read to compute it.
    ///
    /// # Errors
    /// `NotFound` if `root` does not exist, and errors from the index or the store.
    pub fn manifest(
        &self,
        project: &OpenProject<'_>,
        root: &DrivePath,
        after: Option<&DrivePath>,
        compute_hashes: bool,
    ) -> Result<ManifestResponse> {
        let drive = &project.drive;
        let session = project.remote_session();
        let mount = self.mount_point(project);
        let synced_at = session.and_then(|session| session.synced_at());
        let builder = LocalFileBuilder {
            drive,
            mount,
            synced_at,
            compute_hashes,
        };

        let mut response = ManifestResponse::default();
        let node = drive.resolve(root)?;
        if !node.is_folder() {
            if let Some(file) = builder.describe(root, &node)? {
                response.files.push(file);
            }
            return Ok(response);
        }

        let mut folders = rebuild_stack(drive, OpenFolder::new(node.id, root.clone()), after);
        let mut read_bytes = 0;
        while let Some((path, node)) = next_file(drive, &mut folders)? {
            let Some(file) = builder.describe(&path, &node)? else {
                continue;
            };
            if compute_hashes {
                read_bytes += file.size;
            }
            response.files.push(file);

            if response.files.len() >= MAX_FILES_PER_PAGE || read_bytes >= MAX_READ_BYTES {
                let names: Vec<&[u8]> = path.names().iter().map(Name::as_bytes).collect();
                response.next = Some(names.join(&b'/'));
                break;
            }
        }
        Ok(response)
    }
}

impl LocalFileBuilder<'_> {
    /// Describes a file, or returns `None` if it is not fully available on this device.
    fn describe(&self, path: &DrivePath, node: &Node) -> Result<Option<LocalFile>> {
        let drive = self.drive;
        let Some(manifest_root) = node.manifest_root() else {
            return Ok(None);
        };
        let (state, _) = drive.local_state(node)?;
        let synced_at = match state {
            LocalState::Available => self.synced_at,
            LocalState::Pending => None,
            _ => return Ok(None),
        };

        let hash = match drive.hashes().get(manifest_root)? {
            None if self.compute_hashes => Some(read_hash(drive, node)?),
            stored_hash => stored_hash.map(|hash| hash.to_string()),
        };
        let names = path
            .names()
            .iter()
            .map(|name| OsStr::from_bytes(name.as_bytes()));
        let local_path = self
            .mount
            .as_ref()
            .map(|mount| mount.iter().chain(names).collect::<PathBuf>());

        Ok(Some(LocalFile {
            path: path.to_string(),
            local_path: local_path.map(|local_path| local_path.display().to_string()),
            hash,
            synced_at: synced_at.map(rfc3339),
            size: manifest_root.size_bytes,
        }))
    }
}

impl OpenFolder {
    fn new(id: NodeId, path: DrivePath) -> Self {
        Self {
            id,
            path,
            last_visited: None,
            entries: Vec::new().into_iter(),
        }
    }
}

/// Rebuilds the traversal stack so that the traversal resumes after the file `after`.
///
/// For example, with the root `a` and the file `a/b/c`, the stack holds `a`, whose last visited
/// entry is `b`, and `a/b`, whose last visited entry is `c`.
fn rebuild_stack(drive: &Drive, root: OpenFolder, after: Option<&DrivePath>) -> Vec<OpenFolder> {
    let names = after
        .map(DrivePath::names)
        .unwrap_or_default()
        .iter()
        .skip(root.path.names().len());
    let mut folders = Vec::new();
    let mut folder = root;
    for name in names {
        folder.last_visited = Some(name.clone());
        // Stop at the file itself, or at a folder that has since been removed or replaced.
        let Some(child) = drive.lookup(folder.id, name).ok().filter(Node::is_folder) else {
            break;
        };
        let next = OpenFolder::new(child.id, folder.path.join(name.clone()));
        folders.push(folder);
        folder = next;
    }
    folders.push(folder);
    folders
}

/// Advances the depth-first traversal in the stack `folders`, and returns the next file.
fn next_file(drive: &Drive, folders: &mut Vec<OpenFolder>) -> Result<Option<(DrivePath, Node)>> {
    while let Some(folder) = folders.last_mut() {
        if folder.entries.as_slice().is_empty() {
            let after = folder.last_visited.as_ref();
            let entries = match drive.tree().list(folder.id, after, ENTRIES_PER_BATCH) {
                // The folder was removed concurrently.
                Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
                entries => entries?,
            };
            folder.entries = entries.into_iter();
        }

        let Some(DirEntry { name, node }) = folder.entries.next() else {
            folders.pop();
            continue;
        };
        let path = folder.path.join(name.clone());
        folder.last_visited = Some(name);
        if node.is_folder() {
            folders.push(OpenFolder::new(node.id, path));
        } else if node.is_file() {
            return Ok(Some((path, node)));
        }
    }
    Ok(None)
}

/// Reads a whole file and returns its hash.
fn read_hash(drive: &Arc<Drive>, node: &Node) -> Result<String> {
    let reader = drive.reader(node)?;
    let mut hasher = blake3::Hasher::new();
    let mut offset = 0;
    loop {
        let bytes = reader.stream(offset, reader.size_bytes())?;
        if bytes.is_empty() {
            return Ok(hasher.finalize().to_hex().to_string());
        }
        hasher.update(&bytes);
        offset += bytes.len() as u64;
    }
}
