//! Copies local files and folders to the server once, with the batches of folder sync but without its state.
//!
//! Nothing is recorded on disk. An interrupted upload resumes because the server keeps the chunks that it has
//! received.

use super::content::{ChunkBatch, ComparedFile};
use super::entry::EntryStat;
use super::remote::{list_folder, list_tree, remote_item};
use super::root::LocalRoot;
use super::summary::is_server_failure;
use super::writer::{FOLDER_MODE, ServerWriter, node_name};
use crate::parallel::{group_by_size, parallel_map};
use crate::shared_ids::SharedIds;
use larder_core::{DrivePath, Error, ErrorKind, Node, NodeId, NodeWithXattrs, OutboxStep, Result};
use larder_device_proto::{MAX_PUSH_ENTRIES, Origin, RemoteChange};
use larder_drive::Clock;
use larder_policy::folder_sync::path::{join, name, parent};
use larder_policy::folder_sync::{Attributes, ChangeToken, Item, ItemContent, ItemId, TreePath};
use parking_lot::Mutex;
use rustix::fs::FileType;
use std::collections::{BTreeMap, HashMap};
use std::ffi::OsStr;
use std::ops::Range;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

/// Maximum number of attempts for an item that keeps changing, locally or on the server.
const MAX_ROUNDS: u32 = 3;
/// The permission bits that make a file executable.
const EXECUTABLE: u16 = 0o111;

/// The nodes on the server that an upload may touch, by their path in the project.
type RemoteNodes = HashMap<TreePath, NodeWithXattrs>;

/// An event of an [`Upload`]. Each file is reported once, as uploaded or as skipped.
#[derive(Debug)]
pub enum UploadEvent<'a> {
    /// A file is stored durably on the server.
    Uploaded {
        /// The local file.
        file: &'a Path,
        /// The path in the project.
        path: DrivePath,
        /// The version of the file on the server, or `None` if another client has already removed it.
        version: Option<u64>,
    },
    /// A local item was not uploaded. For a folder, this includes everything in it.
    Skipped(&'a Path, Error),
}

/// The dependencies of an [`Upload`].
pub struct UploadDeps<'a> {
    /// The connection to the project on the server.
    pub origin: &'a dyn Origin,
    /// The source of ids for new nodes.
    pub ids: &'a SharedIds,
    /// The source of time.
    pub clock: Clock,
    /// Fills a slice with random bytes.
    pub random: fn(&mut [u8]),
    /// Receives the outcome for each file.
    pub on_event: &'a (dyn Fn(UploadEvent<'_>) + Sync),
}

/// A local file or folder to upload.
#[derive(Clone)]
struct Source {
    /// The path as the user would write it.
    shown: PathBuf,
    /// The absolute path, without symlinks.
    absolute: Vec<u8>,
    stat: EntryStat,
}

impl Source {
    fn is_folder(&self) -> bool {
        self.stat.kind == FileType::Directory
    }
}

/// An upload of local files and folders into a folder on the server. Existing files are replaced.
pub struct Upload<'a> {
    deps: UploadDeps<'a>,
    /// The root of the local file system, because the sources can be anywhere.
    root: LocalRoot,
    to: &'a DrivePath,
    /// All folders, and the files that have not been reported yet, by their path in the project.
    pending: Mutex<BTreeMap<TreePath, Source>>,
    ids: Mutex<Range<u64>>,
    total_bytes: u64,
    sent_bytes: AtomicU64,
}

impl<'a> Upload<'a> {
    /// Lists `sources` recursively, and reports the items that cannot be uploaded. Symlinks are followed only
    /// if they are named in `sources`.
    ///
    /// # Errors
    /// `NotFound` or another I/O error if one of `sources` is inaccessible.
    pub fn new(deps: UploadDeps<'a>, sources: &[PathBuf], to: &'a DrivePath) -> Result<Self> {
        let root = LocalRoot::open(Path::new("/"), String::new(), Arc::default())?;
        let mut found = Vec::new();
        for shown in sources.iter().rev() {
            let real = shown.canonicalize().map_err(|e| Error::io(shown.display().to_string(), e))?;
            // `.` and `..` have no name of their own.
            let name = shown.file_name().or(real.file_name());
            let name =
                name.ok_or_else(|| Error::invalid("cannot upload /: name the folders in it instead"))?;
            let path = join(&tree_path(to), name.as_bytes());
            found.push((path, shown.clone(), real.as_os_str().as_bytes().to_vec()));
        }
        let mut pending: BTreeMap<TreePath, Source> = BTreeMap::new();
        while let Some((path, shown, absolute)) = found.pop() {
            match inspect(&root, &absolute, pending.get(&path)) {
                Ok((stat, names)) => {
                    for name in names {
                        let shown = shown.join(OsStr::from_bytes(&name));
                        found.push((join(&path, &name), shown, join(&absolute, &name)));
                    }
                    pending.insert(path, Source { shown, absolute, stat });
                }
                Err(error) => (deps.on_event)(UploadEvent::Skipped(&shown, error)),
            }
        }
        let total_bytes = size_bytes(&pending);
        let ids = Mutex::new(0..0);
        Ok(Self { deps, root, to, pending: Mutex::new(pending), ids, total_bytes, sent_bytes: 0.into() })
    }

    /// Returns the total size of the files.
    pub fn total_bytes(&self) -> u64 {
        self.total_bytes
    }

    /// Returns the number of bytes of content that the server has accepted.
    pub fn sent_bytes(&self) -> u64 {
        self.sent_bytes.load(Ordering::Relaxed)
    }

    /// Uploads the remaining files. After an error, call this again to resume. `report` receives the number
    /// of bytes that are done.
    ///
    /// # Errors
    /// Errors that affect all files: the server is unreachable or full, the user may not write, or the
    /// destination is not a folder.
    pub fn run(&self, report: &(dyn Fn(u64) + Sync)) -> Result<()> {
        for number in 1..=MAX_ROUNDS {
            let sources = self.pending.lock().clone();
            let done_bytes = AtomicU64::new(self.total_bytes - size_bytes(&sources));
            let advance =
                |bytes| report(done_bytes.fetch_add(bytes, Ordering::Relaxed).saturating_add(bytes));
            advance(0);
            let (folder, remote) = self.list_remote(&sources)?;
            let UploadDeps { origin, ids, ref clock, random, .. } = self.deps;
            let mut round = UploadRound {
                upload: self,
                writer: ServerWriter::new(origin, &folder, clock.now(), random, ids, &self.ids),
                remote,
                folders: HashMap::new(),
                is_last: number == MAX_ROUNDS,
                retries: AtomicUsize::new(0),
            };
            // Fail early without write access, instead of reading every file for nothing.
            round.writer.reserve_id()?;
            round.make_folders(&sources)?;
            round.send_files(&sources, &advance)?;
            if round.retries.into_inner() == 0 {
                break;
            }
        }
        Ok(())
    }

    /// Returns the deepest existing folder on the way to the destination, and the nodes at the paths that the
    /// upload needs. The rest of the destination is not listed recursively, because it may be huge.
    fn list_remote(&self, sources: &BTreeMap<TreePath, Source>) -> Result<(Node, RemoteNodes)> {
        let origin = self.deps.origin;
        let root = origin.project()?.root;
        let mut folder = root.node.clone();
        let mut path = TreePath::new();
        let mut nodes = HashMap::from([(path.clone(), root)]);
        for name in self.to.names() {
            let Some(found) = origin.lookup(folder.id, name)? else { return Ok((folder, nodes)) };
            if !found.node.is_folder() {
                let message = format!("{} is not a folder on the server", self.to);
                return Err(Error::new(ErrorKind::NotADirectory, message));
            }
            path = join(&path, name.as_bytes());
            folder = found.node.clone();
            nodes.insert(path.clone(), found);
        }
        let named: Vec<&TreePath> = sources.keys().filter(|source| parent(source) == path).collect();
        let entries = if let [only] = named[..] {
            let name = node_name(only)?;
            Vec::from_iter(origin.lookup(folder.id, &name)?.map(|node| (name, node)))
        } else {
            list_folder(origin, folder.id)?
        };
        let mut subfolders = Vec::new();
        for (name, node) in entries {
            let path = join(&path, name.as_bytes());
            if node.node.is_folder() && sources.get(&path).is_some_and(Source::is_folder) {
                subfolders.push((path.clone(), node.node.id));
            }
            nodes.insert(path, node);
        }
        nodes.extend(list_tree(origin, folder.id, subfolders, &|path, _| !sources.contains_key(path))?);
        Ok((folder, nodes))
    }
}

/// One attempt to upload the pending items, based on one listing of the server.
struct UploadRound<'a> {
    upload: &'a Upload<'a>,
    writer: ServerWriter<'a>,
    remote: RemoteNodes,
    /// The folders on the server that can receive files.
    folders: HashMap<TreePath, NodeId>,
    is_last: bool,
    /// The number of items that are left for the next round.
    retries: AtomicUsize,
}

impl UploadRound<'_> {
    /// Creates the destination and the folders among `sources`, unless they exist.
    fn make_folders(&mut self, sources: &BTreeMap<TreePath, Source>) -> Result<()> {
        let mut path = TreePath::new();
        let mut wanted = vec![(path.clone(), FOLDER_MODE)];
        for name in self.upload.to.names() {
            path = join(&path, name.as_bytes());
            wanted.push((path.clone(), FOLDER_MODE));
        }
        for (path, source) in sources.iter().filter(|(_, source)| source.is_folder()) {
            wanted.push((path.clone(), new_mode(source.stat.change_token.mode) | 0o700));
        }
        let mut paths = Vec::new();
        let mut entries = Vec::new();
        for (path, mode) in wanted {
            match (self.remote.get(&path), self.folders.get(parent(&path)), node_name(&path)) {
                (Some(found), ..) if found.node.is_folder() => _ = self.folders.insert(path, found.node.id),
                (Some(_), ..) => {
                    self.fail(
                        &path,
                        Error::new(ErrorKind::NotADirectory, "it is not a folder on the server"),
                    )?;
                }
                (None, None, _) => {}
                (None, _, Err(error)) => self.fail(&path, error)?,
                (None, Some(parent), Ok(name)) => {
                    let attributes = Attributes { mode, mtime: self.writer.now, xattrs: Vec::new() };
                    let item = new_item(ItemContent::Folder, attributes);
                    let (id, step) = self.writer.create((*parent, name), &item)?;
                    entries.push(self.writer.entry(vec![step]));
                    self.folders.insert(path.clone(), id);
                    paths.push(path);
                }
            }
        }
        for (path, outcome) in paths.iter().zip(self.writer.commit(&entries)?) {
            if let Err(error) = outcome {
                self.folders.remove(path);
                if self.folders.contains_key(parent(path)) {
                    self.fail(path, error)?;
                }
            }
        }
        Ok(())
    }

    fn send_files(&self, sources: &BTreeMap<TreePath, Source>, advance: &(dyn Fn(u64) + Sync)) -> Result<()> {
        let files = sources
            .iter()
            .filter(|(path, source)| !source.is_folder() && self.folders.contains_key(parent(path)));
        let size = |(_, source): &(&TreePath, &Source)| source.stat.change_token.size_bytes;
        let active = AtomicUsize::new(0);
        let send = |group| {
            std::thread::scope(|scope| {
                let mut chunks = ChunkBatch::new(scope, self.writer.origin, &active, advance);
                let sent = self.send_group(group, &mut chunks);
                self.upload.sent_bytes.fetch_add(chunks.sent_bytes, Ordering::Relaxed);
                sent
            })
        };
        parallel_map(group_by_size(files.collect(), size, MAX_PUSH_ENTRIES), send).map(drop)
    }

    fn send_group(&self, files: Vec<(&TreePath, &Source)>, chunks: &mut ChunkBatch<'_, '_>) -> Result<()> {
        let mut changed = Vec::new();
        let mut entries = Vec::new();
        for (path, source) in files {
            match self.prepare(path, source, chunks) {
                Ok((node, steps)) => {
                    changed.push((path, node));
                    entries.push(self.writer.entry(steps));
                }
                Err(error) => self.fail(path, error)?,
            }
        }
        chunks.flush()?;
        let mut versions = HashMap::new();
        let outcomes = self.writer.commit_and_observe(&entries, |change| {
            if let RemoteChange::Name { node: Some(found), .. } | RemoteChange::Node(found) = change {
                versions.insert(found.node.id, found.node.version);
            }
        })?;
        let mut result = Ok(());
        for ((path, node), outcome) in changed.into_iter().zip(outcomes) {
            let reported = match outcome {
                Ok(()) => self.succeed(path, versions.get(&node).copied()),
                Err(error) => self.fail(path, error),
            };
            result = result.and(reported);
        }
        result
    }

    /// Reads a file and queues its chunks. Returns its node, and the steps to commit.
    fn prepare(
        &self,
        path: &[u8],
        source: &Source,
        chunks: &mut ChunkBatch<'_, '_>,
    ) -> Result<(NodeId, Vec<OutboxStep>)> {
        let at = (self.folders[parent(path)], node_name(path)?);
        let existing = self.remote.get(path);
        if existing.is_some_and(|found| !found.node.is_file()) {
            return Err(Error::unsupported("it is not a regular file on the server"));
        }
        let remote = existing.and_then(|found| remote_item(found, false));
        let root = &self.upload.root;
        // The listing may be hours old.
        let (stat, _) = inspect(root, &source.absolute, None)?;
        let file = ComparedFile { root, path: &source.absolute, change_token: stat.change_token };
        let content = chunks.add_file(&file, remote.as_ref())?;
        let ChangeToken { mode, mtime, .. } = stat.change_token;
        let mode = match &remote {
            Some(old) => (old.attributes.mode & !EXECUTABLE) | (mode & EXECUTABLE),
            None => new_mode(mode),
        };
        let item =
            new_item(ItemContent::File(content.clone()), Attributes { mode, mtime, xattrs: Vec::new() });
        let (node, mut steps) = self.writer.replace(at, remote.as_ref(), &item, false)?;
        // Commit an unchanged file too, which adds nothing to its history. Only a commit proves that the file
        // still exists, makes its chunks durable, and makes the server keep a copy of a published file.
        if steps.is_empty() {
            steps.push(OutboxStep::Content { node, was: Some(content.clone()), head: content, mtime });
        }
        Ok((node, steps))
    }

    fn succeed(&self, path: &[u8], version: Option<u64>) -> Result<()> {
        let Some(source) = self.upload.pending.lock().remove(path) else { return Ok(()) };
        let path = DrivePath::parse(path)?;
        (self.upload.deps.on_event)(UploadEvent::Uploaded { file: &source.shown, path, version });
        Ok(())
    }

    /// Leaves an item for the next round if it has changed on either side, and otherwise skips it.
    ///
    /// # Errors
    /// Returns `error` if it affects all items.
    fn fail(&self, path: &[u8], error: Error) -> Result<()> {
        use ErrorKind::{Conflict, Exists, Invalid, Locked};
        if is_server_failure(&error) || error.kind().is_full() {
            return Err(error);
        }
        if !self.is_last && matches!(error.kind(), Conflict | Exists | Invalid | Locked) {
            self.retries.fetch_add(1, Ordering::Relaxed);
            return Ok(());
        }
        let Some(source) = self.upload.pending.lock().remove(path) else {
            // The path leads to the destination.
            return Err(error.context(String::from_utf8_lossy(name(path))));
        };
        (self.upload.deps.on_event)(UploadEvent::Skipped(&source.shown, error));
        Ok(())
    }
}

/// Returns the metadata of a local item, and its entries if it is a folder. `rival` is an earlier source with
/// the same destination.
fn inspect(root: &LocalRoot, path: &[u8], rival: Option<&Source>) -> Result<(EntryStat, Vec<Vec<u8>>)> {
    let io_error = |e| LocalRoot::io_error(path, e);
    let stat = root.entry(path).and_then(|entry| entry.stat()).map_err(io_error)?;
    match (stat.kind, rival) {
        (FileType::Directory, _) if rival.is_none_or(Source::is_folder) => {
            Ok((stat, root.names(path).map_err(io_error)?.1))
        }
        (_, Some(rival)) => Err(Error::exists(format!("{} has the same destination", rival.shown.display()))),
        (FileType::RegularFile, None) => Ok((stat, Vec::new())),
        _ => Err(Error::unsupported("not a regular file or folder")),
    }
}

/// Returns the permission bits of a new node. Only its owner may write, because file systems such as FAT
/// report every file as writable by everyone.
fn new_mode(local_mode: u16) -> u16 {
    (local_mode & 0o755) | 0o600
}

fn new_item(content: ItemContent, attributes: Attributes) -> Item {
    Item { id: ItemId::default(), content, attributes, has_hard_links: false }
}

fn tree_path(path: &DrivePath) -> TreePath {
    path.names().iter().fold(TreePath::new(), |folder, name| join(&folder, name.as_bytes()))
}

fn size_bytes(sources: &BTreeMap<TreePath, Source>) -> u64 {
    sources.values().fold(0, |sum, source| sum.saturating_add(source.stat.change_token.size_bytes))
}
