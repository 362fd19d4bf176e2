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
pub struct Shown {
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
pub fn shown_by(top: &Path) -> io::Result<BTreeMap<PathBuf, Shown>> {
    let mut found = BTreeMap::new();
    let mut left = vec![top.to_path_buf()];
    while let Some(path) = left.pop() {
        let data = path.symlink_metadata()?;
        let nanos = |secs: i64, nanos: i64| i128::from(secs) * 1_000_000_000 + i128::from(nanos);
        let times = [nanos(data.mtime(), data.mtime_nsec()), nanos(data.ctime(), data.ctime_nsec())];
        let content = if data.is_dir() {
            for entry in fs::read_dir(&path)? {
                left.push(entry?.path());
            }
            None
        } else {
            Some(blake3::hash(&fs::read(&path)?))
        };
        let below = path.strip_prefix(top).expect("the path is below the folder").to_path_buf();
        found.insert(below, Shown { mode: data.mode(), times, content });
    }
    Ok(found)
}

/// Returns the paths at which two views differ, with both states.
pub fn differing(one: &BTreeMap<PathBuf, Shown>, two: &BTreeMap<PathBuf, Shown>) -> Vec<String> {
    let paths: HashSet<&PathBuf> = one.keys().chain(two.keys()).collect();
    let mut paths: Vec<_> = paths.into_iter().filter(|path| one.get(*path) != two.get(*path)).collect();
    paths.sort_unstable();
    paths
        .into_iter()
        .map(|path| format!("{}: {:?} and {:?}", path.display(), one.get(path), two.get(path)))
        .collect()
}

/// Everything that a server's drive stores: the tree as other devices must show it, and the records in each
/// content.
#[derive(Default)]
pub struct Held {
    /// The tree.
    pub tree: BTreeMap<PathBuf, Shown>,
    /// For each operation, the maximum number of its records in one content, now or in the history.
    pub records: BTreeMap<Id, u64>,
    /// Contents with bytes that were never written.
    pub wrong: Vec<String>,
    seen: HashSet<String>,
}

impl Held {
    /// Reads everything in a drive.
    pub fn by(drive: &Arc<Drive>) -> Held {
        let mut held = Held::default();
        let root = drive.node(NodeId::ROOT).expect("the root exists");
        held.add(drive, &root, "", true);
        held
    }

    fn add(&mut self, drive: &Arc<Drive>, node: &Node, path: &str, is_shown: bool) {
        for old in drive.catalog().versions(node.id).expect("there are versions") {
            self.look(drive, &old.node, path);
        }
        let content = self.look(drive, node, path);
        if is_shown {
            let times = [i128::from(node.mtime.0), i128::from(node.ctime.0)];
            let kind = if node.is_folder() { libc::S_IFDIR } else { libc::S_IFREG };
            let shown = Shown { mode: kind | u32::from(node.mode), times, content };
            self.tree.insert(PathBuf::from(path.trim_start_matches('/')), shown);
        }
        if !node.is_folder() {
            return;
        }
        let mut after = None;
        loop {
            let page = drive.catalog().list(node.id, after.as_ref(), 1000).expect("the folder is listed");
            let Some(last) = page.last() else { break };
            after = Some(last.name.clone());
            for entry in page {
                self.add(drive, &entry.node, &format!("{path}/{}", entry.name), is_shown);
            }
        }
        for gone in drive.catalog().deleted(node.id, None).expect("the history is readable") {
            let node = drive.node(gone.node).expect("the node is in the history");
            self.add(drive, &node, &format!("{path}/{} (deleted)", gone.name), false);
        }
    }

    /// Reads a content, and checks it the first time.
    fn look(&mut self, drive: &Arc<Drive>, node: &Node, path: &str) -> Option<blake3::Hash> {
        let head = node.head()?;
        let is_new = self.seen.insert(head.etag().to_string());
        let body = body_of(drive, node).unwrap_or_else(|error| panic!("{path}: {error}"));
        let hash = blake3::hash(&body);
        if is_new && !path.trim_start_matches('/').starts_with(git::FOLDER) {
            match ids_in(&body) {
                Ok(ids) => {
                    for (id, records) in ids {
                        let most = self.records.entry(id).or_default();
                        *most = records.max(*most);
                    }
                }
                Err(why) => self.wrong.push(format!("{path}: {why}")),
            }
        }
        Some(hash)
    }
}

fn body_of(drive: &Arc<Drive>, node: &Node) -> larder_core::Result<Vec<u8>> {
    let reader = drive.reader(node)?;
    let mut body = Vec::new();
    loop {
        let piece = reader.read(body.len() as u64, usize::MAX)?;
        if piece.is_empty() {
            return Ok(body);
        }
        body.extend_from_slice(&piece);
    }
}

/// Returns true if the path contains the name of a conflict copy, of content that was kept beside a file, or
/// of a recovery folder.
pub fn is_copy(path: &Path) -> bool {
    let is_marked = |name: &str| {
        name.contains("(conflict") || name.contains(" (kept ") || name.starts_with("Recovered from ")
    };
    path.components().any(|part| is_marked(&part.as_os_str().to_string_lossy()))
}
