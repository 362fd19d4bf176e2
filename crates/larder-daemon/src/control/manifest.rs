//! Implements `manifest`: lists the files of which all content is on this device.

use super::handlers::Operator;
use crate::drive::open_drive::OpenDrive;
use crate::time::rfc3339;
use larder_core::{DrivePath, ErrorKind, Name, Node, NodeId, Result, Timestamp};
use larder_drive::{Drive, LocalState};
use larder_store::DirEntry;
use serde::{Deserialize, Serialize};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;
use std::sync::Arc;

/// Maximum number of files in an answer.
const FILES_MAX: usize = 1000;
/// An answer ends early once this many bytes were read for hashes.
const READ_MAX_BYTES: u64 = 1 << 30;
/// Entries of a folder that are read at once.
const ENTRIES: usize = 256;

/// A part of the answer to `larder admin manifest`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ManifestAnswer {
    /// The files by name, those in a folder in the place of the folder.
    pub files: Vec<LocalFile>,
    /// Path of the last one if there may be more.
    pub next: Option<Vec<u8>>,
}

/// A file of which all content is on this device.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct LocalFile {
    /// Its path in the drive.
    pub path: String,
    /// Its path on this machine, if the drive is mounted.
    pub local_path: Option<String>,
    /// BLAKE3 of its content; `None` for a file of more than some 100 KiB that was not read for it.
    pub hash: Option<String>,
    /// The time at which it was last known to equal the server's file; `None` if that was not the case since
    /// the start, if it has unsent changes, and if the drive mirrors no server.
    pub synced_at: Option<String>,
    pub size: u64,
}

/// Describes files.
struct Describer<'a> {
    opened: &'a OpenDrive,
    /// The mount point of the drive.
    mount: Option<PathBuf>,
    synced: Option<Timestamp>,
    /// Reads files whose hash is not known.
    reads: bool,
}

/// A folder whose entries are being visited.
struct OpenFolder {
    id: NodeId,
    path: DrivePath,
    /// The entry that was visited last.
    last: Option<Name>,
    entries: std::vec::IntoIter<DirEntry>,
}

impl Operator {
    /// Lists the files at and below `top` that are on this device, from the one after `after` on. Reads those
    /// whose hash is not known if `reads` is true.
    ///
    /// # Errors
    /// `NotFound`; errors of the index and the store.
    pub fn manifest(
        &self,
        top: &DrivePath,
        after: Option<&DrivePath>,
        reads: bool,
    ) -> Result<ManifestAnswer> {
        let drive = self.drive();
        let opened = self.opened();
        let mount = self.mounts().and_then(|mounts| mounts.list().into_iter().next());
        let synced = opened.sync().and_then(|sync| sync.synced_at());
        let describer = Describer { opened, mount, synced, reads };
        let mut answer = ManifestAnswer::default();
        let node = drive.resolve(top)?;
        if !node.is_folder() {
            answer.files.extend(describer.describe(top, &node)?);
            return Ok(answer);
        }
        let mut folders = folders_to(drive, OpenFolder::new(node.id, top.clone()), after);
        let mut read_bytes = 0;
        while let Some((path, node)) = next_file(drive, &mut folders)? {
            let Some(file) = describer.describe(&path, &node)? else { continue };
            read_bytes += if reads { file.size } else { 0 };
            answer.files.push(file);
            if answer.files.len() >= FILES_MAX || read_bytes >= READ_MAX_BYTES {
                let names: Vec<&[u8]> = path.names().iter().map(Name::as_bytes).collect();
                answer.next = Some(names.join(&b'/'));
                break;
            }
        }
        Ok(answer)
    }
}

impl Describer<'_> {
    /// Describes a file. Returns `None` if a part of it is not on this device.
    fn describe(&self, path: &DrivePath, node: &Node) -> Result<Option<LocalFile>> {
        let drive = &self.opened.drive;
        let Some(head) = node.head() else { return Ok(None) };
        let synced = match drive.local_state(node)?.0 {
            LocalState::Available => self.synced,
            LocalState::Pending => None,
            _ => return Ok(None),
        };
        let hash = match drive.hashes().get(head)? {
            None if self.reads => Some(read_hash(drive, node)?),
            known => known.map(|hash| hash.to_string()),
        };
        let names = path.names().iter().map(|name| OsStr::from_bytes(name.as_bytes()));
        let local = self.mount.as_ref().map(|mount| mount.iter().chain(names).collect::<PathBuf>());
        Ok(Some(LocalFile {
            path: path.to_string(),
            local_path: local.map(|local| local.display().to_string()),
            hash,
            synced_at: synced.map(rfc3339),
            size: head.size_bytes,
        }))
    }
}

impl OpenFolder {
    fn new(id: NodeId, path: DrivePath) -> Self {
        Self { id, path, last: None, entries: Vec::new().into_iter() }
    }
}

/// Returns the folders from `top` to the one that holds the entry `after`, each at this place.
fn folders_to(drive: &Drive, top: OpenFolder, after: Option<&DrivePath>) -> Vec<OpenFolder> {
    let names = after.map(DrivePath::names).unwrap_or_default().iter().skip(top.path.names().len());
    let mut folders = Vec::new();
    let mut folder = top;
    for name in names {
        folder.last = Some(name.clone());
        // Folders that were removed or replaced by a file meanwhile are skipped.
        let Some(below) = drive.lookup(folder.id, name).ok().filter(Node::is_folder) else { break };
        let next = OpenFolder::new(below.id, folder.path.join(name.clone()));
        folders.push(std::mem::replace(&mut folder, next));
    }
    folders.push(folder);
    folders
}

/// Returns the next file in the last of `folders`, and then in those before it.
fn next_file(drive: &Drive, folders: &mut Vec<OpenFolder>) -> Result<Option<(DrivePath, Node)>> {
    while let Some(folder) = folders.last_mut() {
        if folder.entries.as_slice().is_empty() {
            let entries = match drive.tree().list(folder.id, folder.last.as_ref(), ENTRIES) {
                // The folder was removed meanwhile.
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
        folder.last = Some(name);
        if node.is_folder() {
            folders.push(OpenFolder::new(node.id, path));
        } else if node.is_file() {
            return Ok(Some((path, node)));
        }
    }
    Ok(None)
}

/// Returns the hash of a file after reading it.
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
