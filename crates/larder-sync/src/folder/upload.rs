//! Copies local files and folders to the server once, with the batches of folder sync but without
//! its state.
//!
//! No progress is recorded on disk. An interrupted upload resumes because the server keeps the chunks
//! that it has received. A move is an upload that deletes the originals after each batch.
//!
//! A one-way folder sync could not do this job, because it would put a marker and a trash into a
//! folder that may be read-only.

use super::content::{ChunkBatch, ComparedFile, known_chunks, missing};
use super::entry::{EntryStat, xattrs};
use super::originals::{self, Original};
use super::own_files::OwnFiles;
use super::remote::{list_folder, list_tree, remote_item};
use super::root::LocalRoot;
use super::summary::is_server_failure;
use super::uplink::Uplink;
use super::upload_filter::{UploadFilter, check_name};
use super::upload_record::CopiedFolders;
use super::writer::{FOLDER_MODE, ServerWriter, confirmation_step, node_name};
use crate::local_transfers::{LocalTransfer, LocalTransfers, TransferControl, is_interrupted};
use crate::parallel::{group_by_size, parallel_map};
use crate::shared_ids::SharedIds;
use larder_core::{DrivePath, Error, ErrorKind, Node, NodeId, NodeWithXattrs, OutboxStep, Result};
use larder_device_proto::{
    MAX_MISSING_QUERY_IDS, MAX_PUSH_ENTRIES, MAX_UPLOAD_BYTES, Origin, RemoteChange,
};
use larder_drive::{Clock, check_overwrite};
use larder_policy::folder_sync::path::{join, name, parent};
use larder_policy::folder_sync::{Attributes, ChangeToken, Item, ItemContent, ItemId, TreePath};
use larder_rest_proto::{TransferCause, TransferDirection};
use parking_lot::Mutex;
use rustix::fs::FileType;
use std::collections::{BTreeMap, HashMap, HashSet};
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

/// Items are compared without their extended attributes. A move reads those separately.
const COMPARE_XATTRS: bool = false;

/// The reason for skipping a folder whose name belongs to a shared folder.
const LINKED_FOLDER: &str = "the project has a folder with this name, whose share link would show \
    your files; rename yours, or copy its contents with that folder as the destination";

/// The nodes on the server that an upload may touch, by their path in the project.
type RemoteNodes = HashMap<TreePath, NodeWithXattrs>;

/// Rejects the absolute paths that a move must leave alone.
type MoveCheck<'a> = &'a dyn Fn(&Path) -> Result<()>;

/// An event of an [`Upload`]. Each file is reported once, as uploaded, skipped or ignored.
#[derive(Debug)]
pub enum UploadEvent<'a> {
    /// A file is stored durably on the server. In a move, the original has been deleted.
    Uploaded {
        /// The local file.
        file: &'a Path,
        /// The path in the project.
        path: DrivePath,
        /// The version of the file on the server, or `None` if another client has already removed
        /// it.
        version: Option<u64>,
    },
    /// A local item was not uploaded, or not moved. For a folder, this includes everything in it.
    Skipped(&'a Path, Error),
    /// An ignore file excludes an item inside one of the sources.
    Ignored(&'a Path),
    /// Patterns have been applied although their file is missing, or their folder has been renamed.
    Warning(String),
}

/// The dependencies of an [`Upload`].
pub struct UploadDeps<'a> {
    /// The connection to the project on the server.
    pub origin: &'a dyn Origin,
    /// The source of ids for new nodes.
    pub ids: &'a SharedIds,
    /// The local items that are skipped.
    pub own_files: &'a OwnFiles,
    /// Whether to leave out what `.larderignore` files exclude. Those files stay in any case.
    pub obeys_ignore_files: bool,
    /// The directory that remembers the ignore files of earlier uploads.
    pub state_dir: &'a Path,
    /// Lists the files, and says which of them are paused or canceled.
    pub transfers: &'a LocalTransfers,
    /// The source of time.
    pub clock: Clock,
    /// Fills a slice with random bytes.
    pub random: fn(&mut [u8]),
    /// Receives the outcome for each file.
    pub on_event: &'a (dyn Fn(UploadEvent<'_>) + Sync),
}

/// A local item that has been found, but not inspected yet.
struct Candidate {
    /// The path in the project.
    path: TreePath,
    shown: PathBuf,
    absolute: Vec<u8>,
    /// The mount id of the parent folder, or `None` for an item that the user has named.
    parent_mount: Option<u64>,
}

/// A local file or folder to upload.
#[derive(Clone)]
struct Source {
    /// The path as the user would write it.
    shown: PathBuf,
    /// The absolute path, without symlinks.
    absolute: Vec<u8>,
    stat: EntryStat,
    /// The content that this move has committed, and may replace if the file has changed since.
    committed: Option<ItemContent>,
    /// The entry in the list of transfers, for a regular file.
    transfer: Option<Arc<LocalTransfer>>,
}

impl Source {
    fn size_bytes(&self) -> u64 {
        self.stat.change_token.size_bytes
    }

    fn is_folder(&self) -> bool {
        self.stat.kind == FileType::Directory
    }
}

/// An upload of local files and folders into a folder on the server.
pub struct Upload<'a> {
    deps: UploadDeps<'a>,
    /// The root of the local file system, because the sources can be anywhere.
    root: LocalRoot,
    to: &'a DrivePath,
    /// All folders, and the files that have not been reported yet, by their path in the project.
    pending: Mutex<BTreeMap<TreePath, Source>>,
    is_move: bool,
    /// The folders that a move deletes at the end, parents first, with their path in the project.
    /// Unlike in `pending`, several folders can have the same path.
    moved_folders: Vec<(TreePath, Source)>,
    ids: Mutex<Range<u64>>,
    total_bytes: u64,
    sent_bytes: AtomicU64,
}

impl<'a> Upload<'a> {
    /// Lists `sources` recursively, and reports the items that cannot be uploaded. Symlinks are
    /// followed only if they are named in `sources`. Existing files are replaced.
    ///
    /// # Errors
    /// `NotFound` or another I/O error if one of `sources` is inaccessible.
    pub fn new(deps: UploadDeps<'a>, sources: &[PathBuf], to: &'a DrivePath) -> Result<Self> {
        Self::list(deps, sources, to, None)
    }

    /// Like [`Upload::new`], but deletes each file once the server has stored it durably and has
    /// returned the same bytes. Symlinks and extended attributes are moved too, and existing files
    /// are never replaced.
    ///
    /// An item is skipped if `check` rejects its absolute path or one of its parents. Missing
    /// sources are skipped too, because an interrupted run may have moved them.
    ///
    /// # Errors
    /// An I/O error if the root directory cannot be opened.
    pub fn new_move(
        deps: UploadDeps<'a>,
        sources: &[PathBuf],
        to: &'a DrivePath,
        check: MoveCheck<'_>,
    ) -> Result<Self> {
        Self::list(deps, sources, to, Some(check))
    }

    fn list(
        deps: UploadDeps<'a>,
        sources: &[PathBuf],
        to: &'a DrivePath,
        check: Option<MoveCheck<'_>>,
    ) -> Result<Self> {
        let unused_trash_name = String::new();
        let mut root = LocalRoot::open(Path::new("/"), unused_trash_name, Arc::default())?;
        root.may_cross_mounts = true;
        let is_move = check.is_some();
        let mut filter = UploadFilter::open(&root, deps.state_dir, deps.obeys_ignore_files)?;
        // This is a stack, so the sources are pushed in reverse.
        let mut found = Vec::new();
        for shown in sources.iter().rev() {
            if let Err(error) = deps.own_files.check_outside(shown) {
                (deps.on_event)(UploadEvent::Skipped(shown, error));
                continue;
            }
            match resolve(shown, to, check) {
                Ok((path, absolute)) => found.push(Candidate {
                    path,
                    shown: shown.clone(),
                    absolute,
                    parent_mount: None,
                }),
                Err(error) if is_move => (deps.on_event)(UploadEvent::Skipped(shown, error)),
                Err(error) => return Err(error),
            }
        }

        let mut pending: BTreeMap<TreePath, Source> = BTreeMap::new();
        let mut moved_folders = Vec::new();
        while let Some(Candidate {
            path,
            shown,
            absolute,
            parent_mount,
        }) = found.pop()
        {
            let checked = match check {
                Some(check) => check(Path::new(OsStr::from_bytes(&absolute))),
                None => Ok(()),
            };
            let inspected = checked.and_then(|()| {
                if parent_mount.is_none() {
                    filter.check_source(&absolute)?;
                }
                inspect(&root, &absolute, pending.get(&path), is_move)
            });
            let (stat, names) = match inspected {
                Ok(inspected) => inspected,
                Err(error) => {
                    (deps.on_event)(UploadEvent::Skipped(&shown, error));
                    continue;
                }
            };
            if deps.own_files.contains_inode(&stat) {
                (deps.on_event)(UploadEvent::Skipped(&shown, OwnFiles::error(&shown)));
                continue;
            }
            if is_move && parent_mount.is_some_and(|id| id != stat.mount_id) {
                let error = Error::unsupported("another file system is mounted here");
                (deps.on_event)(UploadEvent::Skipped(&shown, error));
                continue;
            }
            if stat.kind == FileType::Directory
                && let Err(error) = filter.enter(&absolute, stat.change_token.id, &names)
            {
                (deps.on_event)(UploadEvent::Skipped(&shown, error));
                continue;
            }

            for name in &names {
                let entry = Candidate {
                    path: join(&path, name),
                    shown: shown.join(OsStr::from_bytes(name)),
                    absolute: join(&absolute, name),
                    parent_mount: Some(stat.mount_id),
                };
                if let Err(error) = check_name(name) {
                    // The item keeps a move from emptying its folder.
                    if is_move {
                        (deps.on_event)(UploadEvent::Skipped(&entry.shown, error));
                    }
                } else if filter.excludes(&entry.absolute) {
                    (deps.on_event)(UploadEvent::Ignored(&entry.shown));
                } else {
                    found.push(entry);
                }
            }

            let mut transfer = None;
            if stat.kind == FileType::RegularFile {
                transfer = Some(Arc::new(deps.transfers.queue(
                    TransferDirection::Up,
                    TransferCause::Copy,
                    OsStr::from_bytes(&absolute).into(),
                    stat.change_token.size_bytes,
                )));
            }
            let source = Source {
                shown,
                absolute,
                stat,
                committed: None,
                transfer,
            };
            if is_move && source.is_folder() {
                moved_folders.push((path.clone(), source.clone()));
            }
            pending.insert(path, source);
        }
        for warning in filter.finish()? {
            (deps.on_event)(UploadEvent::Warning(warning));
        }

        Ok(Self {
            deps,
            root,
            to,
            total_bytes: size_bytes(&pending),
            pending: Mutex::new(pending),
            is_move,
            moved_folders,
            ids: Mutex::new(0..0),
            sent_bytes: 0.into(),
        })
    }

    /// Returns true if the originals are deleted.
    pub fn is_move(&self) -> bool {
        self.is_move
    }

    /// Returns the total size of the files.
    pub fn total_bytes(&self) -> u64 {
        self.total_bytes
    }

    /// Returns the number of bytes of content that the server has accepted.
    pub fn sent_bytes(&self) -> u64 {
        self.sent_bytes.load(Ordering::Relaxed)
    }

    /// Uploads the remaining files. After an error, call this again to resume. `report` receives
    /// the number of bytes that are done. Blocks while all remaining files are paused.
    ///
    /// # Errors
    /// Errors that affect all files: the server is unreachable or full, the user may not write, or
    /// the destination is not a folder.
    pub fn run(&self, report: &(dyn Fn(u64) + Sync)) -> Result<()> {
        let mut number = 1;
        loop {
            let sources = self.pending.lock().clone();
            if sources.is_empty() {
                break;
            }

            let done_bytes = AtomicU64::new(self.total_bytes - size_bytes(&sources));
            let advance = |bytes| {
                let before = done_bytes.fetch_add(bytes, Ordering::Relaxed);
                report(before.saturating_add(bytes));
            };
            report(done_bytes.load(Ordering::Relaxed));

            let (folder, remote) = self.list_remote(&sources)?;
            let UploadDeps {
                origin,
                ids,
                ref clock,
                random,
                ..
            } = self.deps;
            let mut round = UploadRound {
                upload: self,
                writer: ServerWriter::new(origin, &folder, clock.now(), random, ids, &self.ids),
                remote,
                folders: HashMap::new(),
                is_last: number == MAX_ROUNDS,
                retries: AtomicUsize::new(0),
                paused: Mutex::default(),
            };

            // Fail early without write access, instead of reading every file for nothing.
            round.writer.reserve_id()?;
            round.prepare_folders(&sources)?;
            round.send_files(&sources, &advance)?;

            let paused = std::mem::take(round.paused.get_mut());
            if round.retries.load(Ordering::Relaxed) > 0 {
                number += 1;
            } else if paused.is_empty() {
                round.delete_folders();
                break;
            } else {
                self.deps.transfers.wait_while(|| {
                    paused
                        .iter()
                        .all(|file| file.control() == TransferControl::Pause)
                });
            }
        }
        Ok(())
    }

    /// Returns the deepest existing folder on the way to the destination, and the nodes at the
    /// paths that the upload needs. The rest of the destination is not listed recursively, because
    /// it may be huge.
    fn list_remote(&self, sources: &BTreeMap<TreePath, Source>) -> Result<(Node, RemoteNodes)> {
        let origin = self.deps.origin;
        let root = origin.project()?.root;
        let mut folder = root.node.clone();
        let mut path = TreePath::new();
        let mut nodes = HashMap::from([(path.clone(), root)]);
        for name in self.to.names() {
            let Some(found) = origin.lookup(folder.id, name)? else {
                return Ok((folder, nodes));
            };
            if !found.node.is_folder() {
                let message = format!("{} is not a folder on the server", self.to);
                return Err(Error::new(ErrorKind::NotADirectory, message));
            }
            path = join(&path, name.as_bytes());
            folder = found.node.clone();
            nodes.insert(path.clone(), found);
        }

        // Find the sources that go directly into the destination. A single one needs only a lookup.
        let named: Vec<&TreePath> = sources
            .keys()
            .filter(|source| parent(source) == path)
            .collect();
        let entries = if let [only] = named[..] {
            let name = node_name(only)?;
            match origin.lookup(folder.id, &name)? {
                Some(node) => vec![(name, node)],
                None => Vec::new(),
            }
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
        let is_unneeded = |path: &[u8], _| !sources.contains_key(path);
        nodes.extend(list_tree(origin, folder.id, subfolders, &is_unneeded)?);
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
    /// The files that were interrupted, which does not count as an attempt.
    paused: Mutex<Vec<Arc<LocalTransfer>>>,
}

impl UploadRound<'_> {
    /// Finds or creates the folders that receive files. The user has chosen the destination, but
    /// not a folder in it that merely has the name of a source, and that has a link.
    fn prepare_folders(&mut self, sources: &BTreeMap<TreePath, Source>) -> Result<()> {
        let folders = sources.iter().filter(|(_, source)| source.is_folder());
        if folders.clone().next().is_none() {
            return self.make_folders(sources, &HashSet::new());
        }

        let copied = CopiedFolders::read(self.upload.deps.ids.dir())?;
        let mut others = Vec::new();
        for (path, source) in folders.clone() {
            if let Some(found) = self.remote.get(path)
                && !copied.contains(&source.absolute, found.node.id)
            {
                others.push(found.node.id);
            }
        }
        self.make_folders(sources, &self.writer.origin.linked(&others)?)?;

        let copies = folders
            .filter_map(|(path, source)| Some((&source.absolute[..], *self.folders.get(path)?)));
        // A full disk must not keep the user from moving files away.
        if let Err(error) = copied.add(copies) {
            tracing::warn!(%error, "cannot remember the copied folders");
        }
        Ok(())
    }

    /// Creates the destination and the folders among `sources`, unless they exist. Skips the sources
    /// that would be merged into one of the `linked` folders.
    fn make_folders(
        &mut self,
        sources: &BTreeMap<TreePath, Source>,
        linked: &HashSet<NodeId>,
    ) -> Result<()> {
        let mut path = TreePath::new();
        self.folders
            .insert(path.clone(), self.remote[&path].node.id);
        let mut wanted = Vec::new();
        for name in self.upload.to.names() {
            path = join(&path, name.as_bytes());
            wanted.push((path.clone(), FOLDER_MODE));
        }
        for (path, source) in sources.iter().filter(|(_, source)| source.is_folder()) {
            let mode = new_mode(source.stat.change_token.mode) | 0o700;
            wanted.push((path.clone(), mode));
        }

        let mut paths = Vec::new();
        let mut entries = Vec::new();
        for (path, mode) in wanted {
            let Some(&parent) = self.folders.get(parent(&path)) else {
                continue;
            };
            if let Some(found) = self.remote.get(&path) {
                if !found.node.is_folder() {
                    let message = "it is not a folder on the server";
                    self.fail(&path, Error::new(ErrorKind::NotADirectory, message))?;
                } else if linked.contains(&found.node.id) {
                    self.fail(&path, Error::unsupported(LINKED_FOLDER))?;
                } else {
                    self.folders.insert(path, found.node.id);
                }
                continue;
            }

            let name_and_xattrs = node_name(&path).and_then(|name| match sources.get(&path) {
                Some(source) => Ok((name, self.xattrs(source)?)),
                None => Ok((name, Vec::new())),
            });
            let (name, xattrs) = match name_and_xattrs {
                Ok(found) => found,
                Err(error) => {
                    self.fail(&path, error)?;
                    continue;
                }
            };

            let attributes = Attributes {
                mode,
                mtime: self.writer.now,
                xattrs,
            };
            let item = new_item(ItemContent::Folder, attributes);
            let (id, step) = self.writer.create((parent, name), &item)?;
            entries.push(self.writer.entry(vec![step]));
            self.folders.insert(path.clone(), id);
            paths.push(path);
        }

        let outcomes = self.writer.commit(&entries)?;
        for (path, outcome) in paths.iter().zip(outcomes) {
            if let Err(error) = outcome {
                self.folders.remove(path);
                // If the parent folder failed too, its failure covers this folder.
                if self.folders.contains_key(parent(path)) {
                    self.fail(path, error)?;
                }
            }
        }
        Ok(())
    }

    fn send_files(
        &self,
        sources: &BTreeMap<TreePath, Source>,
        advance: &(dyn Fn(u64) + Sync),
    ) -> Result<()> {
        let files = sources.iter().filter(|(path, source)| {
            !source.is_folder() && self.folders.contains_key(parent(path))
        });
        if self.upload.is_move {
            // Halve the progress, because a move reports each byte twice: sent, and read back.
            return self.move_files(files.collect(), &|bytes| advance(bytes / 2));
        }

        let uplink = Uplink::new();
        let groups = group_by_size(
            files.collect(),
            |(_, source)| source.size_bytes(),
            MAX_PUSH_ENTRIES,
        );
        parallel_map(groups, |group| self.send_group(&group, &uplink, advance)).map(drop)
    }

    /// Moves one group at a time, so that only one group takes up space twice.
    fn move_files(
        &self,
        mut files: Vec<(&TreePath, &Source)>,
        advance: &(dyn Fn(u64) + Sync),
    ) -> Result<()> {
        self.check_not_published(&files)?;

        // Large files go last, so that a file that does not fit holds up no smaller ones. Hard
        // links stay together, because only the last link frees any space.
        let order = |source: &Source| {
            let inode = source
                .stat
                .is_linked
                .then_some(source.stat.change_token.id.number);
            // All files that fit in one request count as equally large.
            (source.size_bytes().max(MAX_UPLOAD_BYTES as u64), inode)
        };
        files.sort_by_key(|(_, source)| order(source));
        let mut groups = group_by_size(files, |(_, source)| source.size_bytes(), MAX_PUSH_ENTRIES);
        groups.sort_by_key(|group| {
            let (first_path, first_source) = group[0];
            (order(first_source), first_path)
        });

        let uplink = Uplink::new();
        for mut group in groups {
            let (_, first) = group[0];
            match self.send_group(&group, &uplink, advance) {
                Err(error) if error.kind() == ErrorKind::NoSpace => {
                    // Btrfs, XFS and ZFS release the space of deleted files with a delay. Flush the
                    // file system if possible, and retry the remaining files once.
                    if let Ok(folder) =
                        std::fs::File::open(OsStr::from_bytes(parent(&first.absolute)))
                    {
                        let _ = rustix::fs::syncfs(folder);
                    }
                    group.retain(|(path, _)| self.upload.pending.lock().contains_key(*path));
                    let sent = self.send_group(&group, &uplink, &|_| {});
                    sent.map_err(|error| error.context(first.shown.display()))?;
                }
                sent => sent?,
            }
        }
        Ok(())
    }

    /// Fails if a device hosts the files at the destination. It may be publishing the originals,
    /// and would then remove each file from the project as soon as its original is deleted.
    fn check_not_published(&self, files: &[(&TreePath, &Source)]) -> Result<()> {
        let origin = self.writer.origin;
        for batch in files.chunks(MAX_MISSING_QUERY_IDS) {
            // Sample one chunk of each file. If the server lacks it, a device may host the file.
            let mut samples = HashMap::new();
            for (path, _) in batch {
                let remote = self
                    .remote
                    .get(*path)
                    .and_then(|found| remote_item(found, COMPARE_XATTRS));
                if let Some(last_chunk) = known_chunks(origin, remote.as_ref())?.ids().last() {
                    samples.insert(last_chunk, &path[..]);
                }
            }

            let absent = missing(origin, samples.keys().copied().collect())?;
            let Some(path) = absent.iter().find_map(|id| samples.get(id)) else {
                continue;
            };
            let path = DrivePath::parse(*path)?;
            if let Some(host) = origin.host_names(&path).first() {
                return Err(
                    Error::conflict(format!("{path} is in a published folder of {host}"))
                        .with_hint("choose another destination"),
                );
            }
        }
        Ok(())
    }

    fn send_group(
        &self,
        files: &[(&TreePath, &Source)],
        uplink: &Uplink,
        advance: &(dyn Fn(u64) + Sync),
    ) -> Result<()> {
        std::thread::scope(|scope| {
            let mut chunks = ChunkBatch::new(scope, self.writer.origin, uplink, advance);
            let sent = self.commit_group(files, &mut chunks, advance);
            self.upload
                .sent_bytes
                .fetch_add(chunks.sent_bytes(), Ordering::Relaxed);
            sent
        })
    }

    fn commit_group(
        &self,
        files: &[(&TreePath, &Source)],
        chunks: &mut ChunkBatch<'_, '_>,
        advance: &(dyn Fn(u64) + Sync),
    ) -> Result<()> {
        let mut prepared = Vec::new();
        for (path, source) in files {
            match self.prepare(path, source, chunks) {
                Ok(file) => prepared.push(file),
                Err(error) => self.fail(path, error)?,
            }
        }
        chunks.flush()?;

        let mut changed = Vec::new();
        let mut entries = Vec::new();
        for (original, steps) in prepared {
            match chunks.check_file(original.absolute) {
                Ok(()) => {
                    changed.push(original);
                    entries.push(self.writer.entry(steps));
                }
                Err(error) => self.fail(original.path, error)?,
            }
        }

        let mut versions = HashMap::new();
        let outcomes = self.writer.commit_and_observe(&entries, |change| {
            if let RemoteChange::Name {
                node: Some(found), ..
            }
            | RemoteChange::Node(found) = change
            {
                versions.insert(found.node.id, found.node.version);
            }
        })?;

        // Every committed file is handled, even after an error that ends the upload.
        let mut result = Ok(());
        let mut committed = Vec::new();
        for (original, outcome) in changed.into_iter().zip(outcomes) {
            let path = original.path;
            let reported = match outcome {
                Ok(()) if self.upload.is_move => {
                    if let Some(source) = self.upload.pending.lock().get_mut(path) {
                        source.committed = Some(original.content.clone());
                    }
                    committed.push(original);
                    Ok(())
                }
                Ok(()) => self.succeed(path, versions.get(&original.node).copied()),
                Err(error) => self.fail(path, error),
            };
            result = result.and(reported);
        }
        let deleted = self.delete_originals(&mut committed, &versions, advance);
        result.and(deleted)
    }

    /// Verifies the committed files of a move, and deletes their originals.
    fn delete_originals(
        &self,
        files: &mut [Original<'_>],
        versions: &HashMap<NodeId, u64>,
        advance: &(dyn Fn(u64) + Sync),
    ) -> Result<()> {
        let origin = self.writer.origin;
        let root = &self.upload.root;
        let verified = originals::read_back(origin, root, files, advance)?;

        let mut has_checked_copy = false;
        for (index, is_equal) in verified.into_iter().enumerate() {
            let Original { path, node, .. } = files[index];
            let version = versions.get(&node).copied();
            let is_still_on_server = version.is_some();
            let deleted = if is_equal && is_still_on_server {
                originals::delete(root, files, index)
            } else {
                Err(Error::conflict(
                    "its copy failed verification; run `larder admin scrub` on the server",
                ))
            };
            if let Err(error) = deleted {
                self.fail(path, error)?;
                continue;
            }
            self.succeed(path, version)?;

            // If the server already had the file, the source may be a WebDAV or SMB mount of the
            // destination, in which case the server's file has just been deleted. Check this after
            // the first such file, so that no more files are deleted.
            if !has_checked_copy && self.remote.contains_key(path) {
                has_checked_copy = true;
                let copy = origin.lookup(self.folders[parent(path)], &node_name(path)?)?;
                if copy.is_none() {
                    let path = String::from_utf8_lossy(path);
                    let message =
                        format!("deleting the original also deleted {path} on the server");
                    return Err(Error::conflict(message).with_hint(
                        "the source seems to be a mount of the destination; restore the file from \
                         the trash",
                    ));
                }
            }
        }
        Ok(())
    }

    /// Deletes the emptied folders of a move, and reports each top-level source folder that is
    /// not empty.
    fn delete_folders(&self) {
        let Upload {
            root,
            to,
            moved_folders,
            deps,
            ..
        } = self.upload;
        let destination = tree_path(to);
        for (path, source) in moved_folders.iter().rev() {
            if !self.folders.contains_key(path) {
                continue;
            }

            // A source named `.` has no file name, and stays. Errors are ignored, because a mount
            // point or a folder in a read-only parent cannot be removed.
            if source.shown.file_name().is_some() {
                let _ = root
                    .entry(&source.absolute)
                    .and_then(|entry| entry.remove_folder());
            }

            let is_top_level = parent(path) == destination;
            if is_top_level
                && let Ok((_, names)) = root.names(&source.absolute)
                && !names.is_empty()
            {
                let error = Error::conflict("the folder still contains items that were not moved");
                (deps.on_event)(UploadEvent::Skipped(&source.shown, error));
            }
        }
    }

    /// Returns the extended attributes to upload with a file or folder.
    fn xattrs(&self, source: &Source) -> Result<Vec<(Vec<u8>, Vec<u8>)>> {
        if !self.upload.is_move {
            return Ok(Vec::new());
        }
        let read = self
            .upload
            .root
            .entry(&source.absolute)
            .and_then(|entry| xattrs(&entry.open()?));
        read.map_err(|e| LocalRoot::io_error(&source.absolute, e))
    }

    /// Reads a file or symlink and queues its chunks. Also returns the steps to commit.
    fn prepare<'s>(
        &self,
        path: &'s [u8],
        source: &'s Source,
        chunks: &mut ChunkBatch<'_, '_>,
    ) -> Result<(Original<'s>, Vec<OutboxStep>)> {
        let Upload {
            ref root, is_move, ..
        } = *self.upload;
        let absolute = &source.absolute[..];
        let at = (self.folders[parent(path)], node_name(path)?);

        // The listing may be hours old.
        let (stat, _) = inspect(root, absolute, None, is_move)?;
        let io_error = |e| LocalRoot::io_error(absolute, e);
        let entry = root.entry(absolute).map_err(io_error)?;
        let local = entry
            .item(&stat, COMPARE_XATTRS)
            .map_err(io_error)?
            .map(|item| item.content);
        let symlink = local.filter(|content| matches!(content, ItemContent::Symlink(_)));

        let existing = self.remote.get(path);
        if symlink.is_none() && existing.is_some_and(|found| !found.node.is_file()) {
            return Err(Error::unsupported("it is not a regular file on the server"));
        }
        let remote = existing.and_then(|found| remote_item(found, COMPARE_XATTRS));
        let file = ComparedFile {
            root,
            path: absolute,
            change_token: stat.change_token,
        };

        if is_move {
            originals::check_deletable(&entry)?;
            if let Some(remote) = &remote {
                let content = Some(&remote.content);
                // A move never replaces a different file. The server's file must be the one that an
                // earlier round committed, or be identical to the source.
                let is_own_copy = source.committed.as_ref() == content
                    || symlink.as_ref() == content
                    || (symlink.is_none() && self.has_same_content(&file, remote)?);
                if !is_own_copy {
                    return Err(Error::unsupported(
                        "a different file with this name is on the server",
                    ));
                }
            }
        } else if let Some(found) = existing {
            check_overwrite(&found.node, &at.1)?;
        }

        let ChangeToken { mode, mtime, .. } = stat.change_token;
        let item = if let Some(symlink) = symlink {
            let attributes = Attributes {
                mode,
                mtime,
                xattrs: Vec::new(),
            };
            new_item(symlink, attributes)
        } else {
            let mode = match &remote {
                Some(old) => (old.attributes.mode & !EXECUTABLE) | (mode & EXECUTABLE),
                None => new_mode(mode),
            };
            let attributes = Attributes {
                mode,
                mtime,
                xattrs: self.xattrs(source)?,
            };
            let Some(transfer) = &source.transfer else {
                return Err(Error::conflict("it is no longer a symlink"));
            };
            let manifest_root = chunks.add_file(&file, remote.as_ref(), transfer)?;
            new_item(ItemContent::File(manifest_root), attributes)
        };

        let needs_new_node = false;
        let (node, mut steps) = self
            .writer
            .replace(at, remote.as_ref(), &item, needs_new_node)?;
        // Commit an unchanged file too, which adds nothing to its history. Only a commit proves
        // that the file still exists, makes its chunks durable, and makes the server keep a copy of
        // a published file.
        if steps.is_empty() {
            steps.push(confirmation_step(node, &item));
        }

        let original = Original {
            path,
            absolute,
            stat,
            node,
            content: item.content,
        };
        Ok((original, steps))
    }

    /// Compares a file with the server's version by its hashes, without uploading anything.
    fn has_same_content(&self, file: &ComparedFile<'_>, remote: &Item) -> Result<bool> {
        if remote.content.size_bytes() != file.change_token.size_bytes {
            return Ok(false);
        }
        let known = known_chunks(self.writer.origin, Some(remote))?;
        Ok(remote.content == ItemContent::File(file.read(&known, |_, _| Ok(()))?))
    }

    /// Removes an item that is about to be reported.
    fn take_pending(&self, path: &[u8]) -> Option<Source> {
        let source = self.upload.pending.lock().remove(path)?;
        if let Some(transfer) = &source.transfer {
            transfer.end();
        }
        Some(source)
    }

    fn succeed(&self, path: &[u8], version: Option<u64>) -> Result<()> {
        let Some(source) = self.take_pending(path) else {
            return Ok(());
        };
        let path = DrivePath::parse(path)?;
        (self.upload.deps.on_event)(UploadEvent::Uploaded {
            file: &source.shown,
            path,
            version,
        });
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
        if is_interrupted(&error) {
            let pending = self.upload.pending.lock();
            if let Some(transfer) = pending.get(path).and_then(|source| source.transfer.clone())
                && transfer.control() != TransferControl::Cancel
            {
                self.paused.lock().push(transfer);
                return Ok(());
            }
        } else if !self.is_last && matches!(error.kind(), Conflict | Exists | Invalid | Locked) {
            self.retries.fetch_add(1, Ordering::Relaxed);
            return Ok(());
        }
        let Some(source) = self.take_pending(path) else {
            // The path is not a source, so it is the destination or one of its ancestors.
            return Err(error.context(String::from_utf8_lossy(name(path))));
        };
        (self.upload.deps.on_event)(UploadEvent::Skipped(&source.shown, error));
        Ok(())
    }
}

/// Returns the path in the project and the absolute path of a source that the user has named.
fn resolve(
    shown: &Path,
    to: &DrivePath,
    check: Option<MoveCheck<'_>>,
) -> Result<(TreePath, Vec<u8>)> {
    let real = shown
        .canonicalize()
        .map_err(|e| Error::io(shown.display().to_string(), e))?;
    // `.` and `..` have no name of their own.
    let name = shown.file_name().or(real.file_name());
    let name =
        name.ok_or_else(|| Error::invalid("cannot upload /: name the folders in it instead"))?;

    if let Some(check) = check {
        // It is unclear whether the user wants to delete the link or its target.
        if shown.is_symlink() {
            return Err(Error::invalid(format!(
                "it is a symlink; to move its target, name {}",
                real.display()
            )));
        }
        real.ancestors().skip(1).try_for_each(check)?;
    }

    Ok((
        join(&tree_path(to), name.as_bytes()),
        real.as_os_str().as_bytes().to_vec(),
    ))
}

/// Returns the metadata of a local item, and its entries if it is a folder. `rival` is an earlier
/// source with the same destination.
fn inspect(
    root: &LocalRoot,
    path: &[u8],
    rival: Option<&Source>,
    with_symlinks: bool,
) -> Result<(EntryStat, Vec<Vec<u8>>)> {
    let io_error = |e| LocalRoot::io_error(path, e);
    let stat = root
        .entry(path)
        .and_then(|entry| entry.stat())
        .map_err(io_error)?;
    match (stat.kind, rival) {
        (FileType::Directory, _) if rival.is_none_or(Source::is_folder) => {
            let (_, names) = root.names(path).map_err(io_error)?;
            Ok((stat, names))
        }
        (_, Some(rival)) => Err(Error::exists(format!(
            "{} has the same destination",
            rival.shown.display()
        ))),
        (FileType::RegularFile, None) => Ok((stat, Vec::new())),
        (FileType::Symlink, None) if with_symlinks => Ok((stat, Vec::new())),
        _ => Err(Error::unsupported("not a regular file or folder")),
    }
}

/// Returns the permission bits of a new node. Only its owner may write, because file systems such
/// as FAT report every file as writable by everyone.
fn new_mode(local_mode: u16) -> u16 {
    (local_mode & 0o755) | 0o600
}

fn new_item(content: ItemContent, attributes: Attributes) -> Item {
    Item {
        id: ItemId::default(),
        content,
        attributes,
        has_hard_links: false,
    }
}

fn tree_path(path: &DrivePath) -> TreePath {
    path.names().iter().fold(TreePath::new(), |folder, name| {
        join(&folder, name.as_bytes())
    })
}

fn size_bytes(sources: &BTreeMap<TreePath, Source>) -> u64 {
    sources
        .values()
        .fold(0, |sum, source| sum.saturating_add(source.size_bytes()))
}
