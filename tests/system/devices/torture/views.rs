//! Collects what each device shows at the end, and everything that the server stores.

use super::git;
use super::record::{Id, ids_in};
use larder_core::{Node, NodeId};
use larder_drive::Drive;
use std::collections::{BTreeMap, HashSet};
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Metadata and content at a path.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EntryState {
    /// File type and permissions.
    pub mode: u32,
    /// mtime and ctime, in nanoseconds.
    pub times: [i128; 2],
    /// Hash of a file's content.
    pub content: Option<blake3::Hash>,
}

/// Returns everything below the mount point, by path.
///
/// # Errors
/// Errors from reading it.
pub fn snapshot(root: &Path) -> io::Result<BTreeMap<PathBuf, EntryState>> {
    let mut entries = BTreeMap::new();
    let mut pending = vec![root.to_path_buf()];
    while let Some(path) = pending.pop() {
        let metadata = path.symlink_metadata()?;
        let nanos = |secs: i64, nanos: i64| i128::from(secs) * 1_000_000_000 + i128::from(nanos);
        let times = [
            nanos(metadata.mtime(), metadata.mtime_nsec()),
            nanos(metadata.ctime(), metadata.ctime_nsec()),
        ];
        let content = if metadata.is_dir() {
            for entry in fs::read_dir(&path)? {
                pending.push(entry?.path());
            }
            None
        } else {
            Some(blake3::hash(&fs::read(&path)?))
        };
        let relative = path
            .strip_prefix(root)
            .expect("the path is below the folder")
            .to_path_buf();
        entries.insert(
            relative,
            EntryState {
                mode: metadata.mode(),
                times,
                content,
            },
        );
    }
    Ok(entries)
}

/// Returns the paths at which two views differ, with both states.
pub fn differences(
    one: &BTreeMap<PathBuf, EntryState>,
    two: &BTreeMap<PathBuf, EntryState>,
) -> Vec<String> {
    let paths: HashSet<&PathBuf> = one.keys().chain(two.keys()).collect();
    let mut paths: Vec<_> = paths
        .into_iter()
        .filter(|path| one.get(*path) != two.get(*path))
        .collect();
    paths.sort_unstable();
    paths
        .into_iter()
        .map(|path| {
            format!(
                "{}: {:?} and {:?}",
                path.display(),
                one.get(path),
                two.get(path)
            )
        })
        .collect()
}

/// Everything that a server's drive stores: the tree as other devices must show it, and the records
/// in each content.
#[derive(Default)]
pub struct StoredState {
    /// The tree.
    pub tree: BTreeMap<PathBuf, EntryState>,
    /// For each operation, the maximum number of its records that any one version of a file
    /// contains, now or in the history.
    pub records: BTreeMap<Id, u64>,
    /// Descriptions of the files that contain bytes that no client wrote.
    pub corrupt: Vec<String>,
    seen: HashSet<String>,
}

impl StoredState {
    /// Reads everything in a drive.
    pub fn read(drive: &Arc<Drive>) -> StoredState {
        let mut stored = StoredState::default();
        let root = drive.node(NodeId::ROOT).expect("the root exists");
        stored.add(drive, &root, "", true);
        stored
    }

    fn add(&mut self, drive: &Arc<Drive>, node: &Node, path: &str, is_visible: bool) {
        for old in drive
            .catalog()
            .versions(node.id)
            .expect("there are versions")
        {
            self.check_content(drive, &old.node, path);
        }
        let content = self.check_content(drive, node, path);
        if is_visible {
            let times = [i128::from(node.mtime.0), i128::from(node.ctime.0)];
            let kind = if node.is_folder() {
                libc::S_IFDIR
            } else {
                libc::S_IFREG
            };
            let state = EntryState {
                mode: kind | u32::from(node.mode),
                times,
                content,
            };
            self.tree
                .insert(PathBuf::from(path.trim_start_matches('/')), state);
        }
        if !node.is_folder() {
            return;
        }
        let mut after = None;
        loop {
            let page = drive
                .catalog()
                .list(node.id, after.as_ref(), 1000)
                .expect("the folder is listed");
            let Some(last) = page.last() else { break };
            after = Some(last.name.clone());
            for entry in page {
                self.add(
                    drive,
                    &entry.node,
                    &format!("{path}/{}", entry.name),
                    is_visible,
                );
            }
        }
        for deleted in drive
            .catalog()
            .deleted(node.id, None)
            .expect("the history is readable")
        {
            let node = drive
                .node(deleted.node)
                .expect("the node is in the history");
            self.add(
                drive,
                &node,
                &format!("{path}/{} (deleted)", deleted.name),
                false,
            );
        }
    }

    /// Reads a file's content and returns its hash. The first time that this content is seen, also
    /// checks its records.
    fn check_content(
        &mut self,
        drive: &Arc<Drive>,
        node: &Node,
        path: &str,
    ) -> Option<blake3::Hash> {
        let manifest_root = node.manifest_root()?;
        let is_new = self.seen.insert(manifest_root.etag().to_string());
        let body = read_body(drive, node).unwrap_or_else(|error| panic!("{path}: {error}"));
        let hash = blake3::hash(&body);
        if is_new && !path.trim_start_matches('/').starts_with(git::FOLDER) {
            match ids_in(&body) {
                Ok(ids) => {
                    for (id, records) in ids {
                        let max_records = self.records.entry(id).or_default();
                        *max_records = records.max(*max_records);
                    }
                }
                Err(reason) => self.corrupt.push(format!("{path}: {reason}")),
            }
        }
        Some(hash)
    }
}

fn read_body(drive: &Arc<Drive>, node: &Node) -> larder_core::Result<Vec<u8>> {
    let reader = drive.reader(node)?;
    let mut body = Vec::new();
    loop {
        let block = reader.read(body.len() as u64, usize::MAX)?;
        if block.is_empty() {
            return Ok(body);
        }
        body.extend_from_slice(&block);
    }
}

/// Returns true if the path contains the name of a conflict copy, of content that was kept beside a
/// file, or of a recovery folder.
pub fn is_conflict_copy(path: &Path) -> bool {
    let is_marked = |name: &str| {
        name.contains("(conflict")
            || name.contains(" (kept ")
            || name.starts_with("Recovered from ")
    };
    path.components()
        .any(|part| is_marked(&part.as_os_str().to_string_lossy()))
}
