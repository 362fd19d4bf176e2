//! Publishes a local folder in a project. The server gets names, attributes and manifests, while
//! the content stays on this device, which serves chunks on demand.
//!
//! - `scan` compares the folder with the published items and commits the differences to the
//!   device's drive, whose outbox sends them. `wanted_item` builds the operations. Publishing is
//!   one-way: changes that others make in the project are never applied locally.
//! - `exclusions` applies the device's rules to local paths, and `owner_only` keeps back new items
//!   that other users of this machine cannot read.
//! - `in_place` runs the publisher inside a server, for a folder on the server's own disk.
//! - `known_folder` detects when the local folder has been replaced by a different one.
//! - `unscanned` notices local changes while no scan can.
//! - `restored` finds the items that the server has lost in a restore, and `history` finds the
//!   ignored files that it has not purged.
//! - `content` reads the chunks that others request, and `records` stores the published items.
//!
//! See `docs/design/published-folders.md`.

mod content;
mod exclusions;
mod history;
mod in_place;
mod known_folder;
mod owner_only;
mod records;
mod restored;
mod scan;
mod unscanned;
mod wanted_item;

use crate::folder::ignore_files::IgnoreFiles;
use crate::folder::scanner::Absences;
use crate::folder::tree::LocalTree;
use crate::folder::{OwnFiles, ScanIntervals, ScanSchedule};
use crate::local_transfers::interrupted_error;
use crate::served_files::ServedFile;
use crate::watcher::{ChangedFolders, FolderChanges, FolderWatcher};
use crate::{LocalTransfers, Mirror, SyncDeps};
use content::ChunkFinder;
use larder_core::name::MAX_PATH_DEPTH;
use larder_core::{
    ChunkId, DrivePath, Error, ErrorKind, KeepHosted, Name, Node, NodeId, NodeKind, Result,
};
use larder_device_proto::{HostedFile, MAX_HOSTED_FILES, Origin, SendingPause, escape_bytes};
use larder_drive::{Actor, Drive, Fetcher, Stoppable, Worker, is_in_tree};
use larder_policy::Retry;
use larder_policy::folder_sync::path::join;
use larder_policy::folder_sync::{ChangeToken, MaxDelete, TreePath};
use larder_policy::retry::MAX_SYNC_DELAY;
use larder_rest_proto::TransferTarget;
use larder_store::catalog::NewNode;
use larder_store::workers;
use larder_store::{Durability, Op};
use parking_lot::Mutex;
use scan::PublishScan;
use std::collections::{HashMap, HashSet};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

const SCAN_INTERVALS: ScanIntervals = ScanIntervals {
    local: Duration::from_secs(24 * 3600),
    remote: Duration::from_secs(24 * 3600),
    unwatched: Duration::from_secs(600),
    mount_check: Duration::MAX,
};
/// Maximum number of cached comparisons with other users' files.
const MAX_CACHED_DIFFERENCES: usize = 10_000;
/// A connection that lasts this long counts as a success and resets the backoff.
const STABLE_CONNECTION: Duration = Duration::from_secs(60);

/// The local folder to publish, and its location in the project.
#[derive(Clone, Debug)]
pub struct PublishSettings {
    /// The local folder, as an absolute path.
    pub dir: PathBuf,
    /// The local items that are never published.
    pub own_files: OwnFiles,
    /// Whether to also publish new items that only their owner may read.
    pub with_owner_only: bool,
    /// The file that remembers the folder's ignore files. It belongs to this publication alone.
    pub ignore_memory: PathBuf,
    /// The folder in the project. It is created if it does not exist.
    pub folder: DrivePath,
    /// How much of the content the server keeps after others have read it.
    pub keep: KeepHosted,
    /// A hash that changes each time this machine logs in.
    pub login_hash: ChunkId,
    /// The limit on missing published files when the folder is empty or has been replaced. After
    /// the first full scan, the default limit applies.
    pub max_delete: MaxDelete,
}

/// The state of a publication.
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(default)]
pub struct PublishStatus {
    /// Whether a full scan has completed since startup.
    #[serde(rename = "complete")]
    pub is_complete: bool,
    /// Bytes read to build manifests since startup.
    pub read_bytes: u64,
    /// The number of items skipped because their name is taken in the project, their folder was
    /// deleted there, they cannot be read, or the project cannot store them. The log lists each
    /// item and the reason.
    #[serde(rename = "skipped")]
    pub skipped_count: u64,
    /// Names one skipped item and the reason, unless rules or `warning` explain them all.
    pub skip_reason: Option<String>,
    /// Something about ignore files or permissions that the user has to decide, and how.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
    /// The error from the last scan, if it failed.
    #[serde(rename = "error")]
    pub last_error: Option<String>,
}

impl PublishStatus {
    /// Includes the state of another folder.
    pub fn add(&mut self, other: Self) {
        self.is_complete &= other.is_complete;
        self.read_bytes += other.read_bytes;
        self.skipped_count += other.skipped_count;
        self.skip_reason = self.skip_reason.take().or(other.skip_reason);
        self.warning = self.warning.take().or(other.warning);
        self.last_error = self.last_error.take().or(other.last_error);
    }
}

/// The content and status of a [`Publication`]. Dropping this never waits for the folder's disk.
#[derive(Clone)]
pub struct PublishedFiles(Arc<PublishState>);

/// Compares a published folder with its project, on the caller's thread.
pub struct PublishScanner {
    shared: Arc<PublishState>,
    deps: SyncDeps,
    watcher: FolderWatcher,
    /// True if it is unknown which folders the last scan has compared.
    needs_full_scan: AtomicBool,
}

/// Publishes a folder until it is dropped.
pub struct Publication {
    shared: Arc<PublishState>,
    _worker: Worker<PublishState>,
}

struct PublishDeps {
    drive: Arc<Drive>,
    actor: Actor,
    /// The server that `drive` mirrors, or `None` if this is the server, which shows the folder in
    /// place.
    origin: Option<Arc<dyn Origin>>,
    /// The catalog of `drive` without the device's rules, unless this is the server.
    mirror: Option<Arc<Mirror>>,
    transfers: LocalTransfers,
    /// Is called for each step of a scan.
    on_progress: Box<dyn Fn() + Send + Sync>,
}

#[derive(Clone, Default)]
struct ScanOutcome {
    /// Whether a full scan has completed.
    is_complete: bool,
    /// The error from the last scan, if it failed.
    last_error: Option<String>,
}

struct PublishState {
    deps: PublishDeps,
    settings: PublishSettings,
    /// The node of the published folder, once it is known.
    root_node: Mutex<Option<NodeId>>,
    changes: Arc<FolderChanges>,
    /// A hash of the exclude patterns that the last scan applied.
    patterns_hash: Mutex<Option<u64>>,
    /// The ignore files, once the first scan has needed them.
    ignore_files: Mutex<Option<Arc<IgnoreFiles>>>,
    /// Names an ignore file that the last scan did not find.
    ignore_warning: Mutex<Option<String>>,
    /// The files that turned out to have changed when others requested them.
    stale_files: Mutex<HashSet<NodeId>>,
    /// Finds the chunks that peers request directly, or that the server reads in place.
    peer_finder: ChunkFinder,
    read_bytes: AtomicU64,
    /// True if the last scan of a folder that is shown in place did not find the folder or its
    /// files.
    is_missing: AtomicBool,
    /// The skipped items of each folder. Folders with none are omitted.
    skipped: Mutex<HashMap<NodeId, SkippedItems>>,
    /// Other users' files that differ from the local files of the same name.
    known_differences: Mutex<HashMap<NodeId, FileDifference>>,
    /// The files that have gone missing since the last scan that succeeded.
    absences: Mutex<Absences>,
    outcome: Mutex<ScanOutcome>,
}

/// The items that the last comparison of a folder has skipped.
#[derive(Default)]
struct SkippedItems {
    count: u64,
    /// See [`PublishStatus::skip_reason`].
    reason: Option<String>,
    /// See [`PublishStatus::warning`].
    warning: Option<String>,
}

/// The states of two files that are known to differ, cached so that they are compared only once.
#[derive(Clone, Copy, PartialEq, Eq)]
struct FileDifference {
    local: ChangeToken,
    /// Version of the node in the project.
    version: u64,
}

impl Publication {
    /// Starts serving the files of a folder that is published in the project that `deps` mirrors.
    /// The scanner publishes the folder's changes, and calls `on_progress` for each step.
    pub fn start(
        deps: SyncDeps,
        settings: PublishSettings,
        transfers: LocalTransfers,
        on_progress: impl Fn() + Send + Sync + 'static,
    ) -> Result<(Self, PublishScanner)> {
        let origin = deps.origin.clone();
        let shared = PublishState::new(
            PublishDeps {
                drive: deps.drive.clone(),
                actor: deps.actor.clone(),
                origin: Some(origin.clone()),
                mirror: Some(deps.mirror.clone()),
                transfers,
                on_progress: Box::new(on_progress),
            },
            settings,
        );

        shared.release_withdrawals()?;

        let (changes, dir) = (shared.changes.clone(), shared.settings.dir.clone());
        deps.mirror
            .set_reconcile_listener(move || changes.mark_changed(&dir));

        let scanner = PublishScanner {
            shared: shared.clone(),
            deps,
            watcher: FolderWatcher::start(&shared.changes),
            needs_full_scan: AtomicBool::new(false),
        };
        let _worker = Worker::spawn("larder-hold", &shared, move |shared| shared.serve(&*origin))?;
        Ok((Self { shared, _worker }, scanner))
    }

    /// Returns the current status.
    pub fn status(&self) -> PublishStatus {
        self.files().status()
    }

    /// Returns the handle through which peers read the files.
    pub fn files(&self) -> PublishedFiles {
        PublishedFiles(self.shared.clone())
    }

    /// Signals publishing to stop, which happens once the pending calls to the server have
    /// returned. The files remain in the project, and become readable again when this device is
    /// back online.
    pub fn stop(&self) {
        self.shared.changes.stop();
    }
}

impl PublishedFiles {
    /// Returns the current status.
    pub fn status(&self) -> PublishStatus {
        let ScanOutcome {
            is_complete,
            last_error,
        } = self.0.outcome.lock().clone();
        let skipped = self.0.skipped.lock();
        let reasons = skipped.values().filter_map(|items| items.reason.as_ref());
        let warnings = skipped.values().filter_map(|items| items.warning.as_ref());
        let ignore_warning = self.0.ignore_warning.lock().clone();
        PublishStatus {
            is_complete,
            read_bytes: self.0.read_bytes.load(Ordering::Relaxed),
            skipped_count: skipped.values().map(|items| items.count).sum(),
            skip_reason: reasons.min().cloned(),
            warning: ignore_warning.or_else(|| warnings.min().cloned()),
            last_error,
        }
    }

    /// Returns the drive that receives the folder's changes.
    pub(crate) fn drive(&self) -> &Drive {
        &self.0.deps.drive
    }

    /// Returns the nonempty files.
    pub(crate) fn nodes(&self) -> impl Iterator<Item = Result<NodeId>> {
        records::files(self.drive().catalog()).map(|item| Ok(item?.node))
    }

    /// Returns true if `node` is a paused file in this folder.
    pub(crate) fn is_paused(&self, node: NodeId) -> bool {
        // Check this first, because `path_of` may create the folder in the project.
        let is_published = matches!(
            records::item_by_node(self.drive().catalog(), node),
            Ok(Some(_))
        );
        if is_published && let Ok(Some(path)) = self.0.path_of(node) {
            return self.0.deps.transfers.is_paused(&self.0.local_path(&path));
        }
        false
    }

    /// Appends a chunk for `peer` to `buffer`, if the folder serves it. May block on disk I/O.
    pub(crate) fn find(&self, peer: &str, node: NodeId, id: &ChunkId, buffer: &mut Vec<u8>) {
        // A peer that gets nothing turns to the server, which can only keep what passes through it.
        if self.0.settings.keep == KeepHosted::Always {
            return;
        }
        let _ = self
            .0
            .serve_chunk(&self.0.peer_finder, Some(peer), node, id, buffer);
    }
}

impl PublishScanner {
    /// Queues the changes in the `changed` folders for sending. After an error, it is unknown which
    /// folders were compared, so the next scan covers all of them.
    ///
    /// # Errors
    /// `Conflict` if the folder seems to have lost its disk, and errors from the
    /// disk and the server.
    pub fn scan(&self, changed: &ChangedFolders) -> Result<()> {
        let _span = tracing::debug_span!("publish").entered();
        let needs_full_scan = self.needs_full_scan.swap(false, Ordering::Relaxed);
        let folders = if needs_full_scan {
            &ChangedFolders::All
        } else {
            changed
        };
        let outcome = self.deps.mirror.run_scan(|| {
            // A new catalog has no rules yet, and those of an offline device may be outdated.
            self.deps.refresh_rules()?;
            self.shared.scan_once(&self.watcher, folders)
        });
        self.shared
            .record_outcome(&outcome, *folders == ChangedFolders::All);

        if outcome.is_ok() {
            self.shared.absences.lock().retain(|_, _, _| false);
        } else {
            self.request_full_scan();
            if let Err(error) = self.shared.release_withdrawals() {
                tracing::debug!(%error, "cannot list the ignored files");
            }
            if let Err(error) = self.shared.look_for_missing(&self.watcher, changed) {
                tracing::debug!(%error, "cannot look for missing files");
            }
        }
        outcome
    }

    /// Makes the next scan cover all folders.
    pub fn request_full_scan(&self) {
        self.needs_full_scan.store(true, Ordering::Relaxed);
    }

    /// Returns the changes in the folders that were scanned.
    pub fn changes(&self) -> &Arc<FolderChanges> {
        &self.shared.changes
    }

    /// Returns a new schedule for the scans.
    pub fn schedule(&self) -> ScanSchedule<'_> {
        ScanSchedule::new(&self.watcher, &self.shared.settings.dir, SCAN_INTERVALS)
    }
}

impl Stoppable for PublishState {
    fn stop(&self) {
        self.changes.stop();
        if let Some(origin) = &self.deps.origin {
            origin.shut_down();
        }
    }
}

impl PublishState {
    fn new(deps: PublishDeps, settings: PublishSettings) -> Arc<Self> {
        Arc::new(Self {
            absences: Mutex::new(Absences::new(deps.drive.clock().clone())),
            deps,
            settings,
            root_node: Mutex::default(),
            changes: Arc::default(),
            patterns_hash: Mutex::default(),
            ignore_files: Mutex::default(),
            ignore_warning: Mutex::default(),
            stale_files: Mutex::default(),
            peer_finder: ChunkFinder::default(),
            read_bytes: AtomicU64::new(0),
            skipped: Mutex::default(),
            known_differences: Mutex::default(),
            outcome: Mutex::default(),
            is_missing: AtomicBool::new(false),
        })
    }

    fn is_in_place(&self) -> bool {
        self.deps.origin.is_none()
    }

    fn open_tree(&self) -> Result<LocalTree> {
        let dir = &self.settings.dir;
        if self.is_in_place() {
            LocalTree::open_trusted(dir)
        } else {
            LocalTree::open(dir)
        }
    }

    /// Returns the ignore files, and reads their last patterns if necessary.
    fn ignore_files(&self) -> Result<Arc<IgnoreFiles>> {
        let mut opened = self.ignore_files.lock();
        if let Some(files) = &*opened {
            return Ok(files.clone());
        }

        let files = IgnoreFiles::open(self.settings.ignore_memory.clone())?;
        let drive = &self.deps.drive;
        if !files.is_saved() && records::all_items(drive.catalog()).next().is_some() {
            files.adopt_published(drive.now());
        }
        Ok(opened.insert(Arc::new(files)).clone())
    }

    fn scan_once(&self, watcher: &FolderWatcher, changed_folders: &ChangedFolders) -> Result<()> {
        self.check_stopped()?;
        let changed_folders = if self.handle_restore()? {
            &ChangedFolders::All
        } else {
            changed_folders
        };

        // The hashes of a queued file must not leave either, if it turns out to be ignored.
        let mirror = self.deps.mirror.as_ref();
        if !mirror.is_some_and(|mirror| mirror.awaits_scan()) {
            self.register_preexisting_files()?;
        }
        PublishScan::new(self, watcher, changed_folders)?.run()?;
        // The scan may have found more files that the project already has.
        self.register_preexisting_files()
    }

    /// Lets the queued withdrawals of ignored items be sent, although the outbox waits for a scan.
    fn release_withdrawals(&self) -> Result<()> {
        if let Some(mirror) = &self.deps.mirror
            && mirror.awaits_scan()
        {
            let files = records::ignored_files(self.deps.drive.catalog(), usize::MAX)?;
            mirror.release_withdrawals(files.into_iter().map(|(node, _)| node).collect());
        }
        Ok(())
    }

    /// Registers this device as the host of files that were already in the project before it
    /// published them. No change is pushed for these files, so the server would not otherwise learn
    /// that this device has them.
    fn register_preexisting_files(&self) -> Result<()> {
        let Some(origin) = &self.deps.origin else {
            return Ok(());
        };
        self.register_again_after_login(&**origin)?;

        let PublishState { deps, settings, .. } = self;
        let catalog = deps.drive.catalog();
        loop {
            let nodes = records::unreported(catalog, MAX_HOSTED_FILES)?;
            if nodes.is_empty() {
                return Ok(());
            }

            let mut files = Vec::new();
            for node in &nodes {
                // The file may no longer be published.
                if let Some((_, item)) = records::item_by_node(catalog, *node)? {
                    files.push(HostedFile {
                        node: *node,
                        root: item.manifest_root,
                        hash: None,
                    });
                }
            }
            if !files.is_empty() {
                origin.register_hosted(&files, settings.keep)?;
            }

            let ops = nodes.into_iter().map(records::mark_reported);
            self.commit(ops.collect())?;
        }
    }

    /// Registers all published files with the server again after a login. This machine may now
    /// count as a new device, and the server would otherwise look for the files on the old one.
    fn register_again_after_login(&self, origin: &dyn Origin) -> Result<()> {
        let PublishState { deps, settings, .. } = self;
        let catalog = deps.drive.catalog();
        if records::last_login(catalog)?.as_deref() == Some(&settings.login_hash.0[..]) {
            return Ok(());
        }

        // `hash: None` and `KeepHosted::Never` lose nothing here: the server already knows the
        // hashes of these files, and continues to keep the content that it has.
        let report = |files: &[HostedFile]| origin.register_hosted(files, KeepHosted::Never);
        let mut files = Vec::new();
        for item in records::files(catalog) {
            let item = item?;
            files.push(HostedFile {
                node: item.node,
                root: item.manifest_root,
                hash: None,
            });
            if files.len() == MAX_HOSTED_FILES {
                report(&files)?;
                files.clear();
            }
        }
        if !files.is_empty() {
            report(&files)?;
        }

        self.commit(vec![records::set_last_login(&settings.login_hash)])
    }

    /// Records that the local folder is present. Reads of a folder that is shown in place fail
    /// while `is_missing` is set, so the flag is cleared without waiting for the end of the scan.
    fn record_found(&self) {
        let was_missing = self.is_missing.swap(false, Ordering::Relaxed);
        if was_missing {
            *self.outcome.lock() = ScanOutcome::default();
        }
    }

    fn record_outcome(&self, outcome: &Result<()>, was_full_scan: bool) {
        let last_error = outcome.as_ref().err().map(ToString::to_string);
        let mut last_outcome = self.outcome.lock();
        // A device reports the failures of its folders itself.
        if let Some(error) = &last_error
            && last_error != last_outcome.last_error
            && !self.changes.is_stopped()
            && self.is_in_place()
        {
            tracing::warn!(%error, "publishing stalled");
        }
        last_outcome.is_complete |= was_full_scan && last_error.is_none();
        last_outcome.last_error = last_error;
    }

    /// Serves the server's chunk requests until stopped.
    fn serve(&self, origin: &dyn Origin) {
        let mut retry = Retry::new(MAX_SYNC_DELAY);
        while !self.changes.is_stopped() {
            let start = Instant::now();
            let finder = ChunkFinder::default();
            let mut find = |node, id: &ChunkId, buffer: &mut Vec<u8>| {
                self.serve_chunk(&finder, None, node, id, buffer)
            };
            let served = workers::idle(|| {
                let _span = tracing::debug_span!("serve").entered();
                origin.serve_hosted(&mut find, &|| self.sending_pause())
            });
            if let Err(error) = &served {
                tracing::debug!(%error, "lost the connection for serving published files");
            }
            if start.elapsed() > STABLE_CONNECTION || served.is_err_and(|error| error.is_held()) {
                retry.succeeded();
            }
            self.changes
                .pause(retry.next_delay(self.deps.drive.jitter()));
        }
    }

    /// Appends a chunk to `buffer`, and lists its file among the transfers. Fails if the file is
    /// paused, because an absent chunk would tell the reader that the file has changed.
    fn serve_chunk(
        &self,
        finder: &ChunkFinder,
        peer: Option<&str>,
        node: NodeId,
        id: &ChunkId,
        buffer: &mut Vec<u8>,
    ) -> Result<()> {
        if self.changes.is_stopped() {
            return Err(interrupted_error());
        }
        let Some((_, item)) = records::item_by_node(self.deps.drive.catalog(), node)? else {
            return Ok(());
        };
        let Some(path) = self.path_of(node)? else {
            return Ok(());
        };
        let path = self.local_path(&path);
        let file = ServedFile {
            target: TransferTarget::Local {
                path: escape_bytes(path.as_os_str().as_bytes()),
            },
            path: path.display().to_string(),
            peer: peer.map(str::to_owned),
            size_bytes: item.manifest_root.allocated_bytes,
        };

        let transfers = &self.deps.transfers;
        if transfers.is_paused(&path) {
            transfers.record_served(file, 0);
            return Err(interrupted_error());
        }

        let start = buffer.len();
        finder.find(self, node, id, buffer);
        if buffer.len() > start {
            transfers.record_served(file, buffer.len() - start);
        }
        Ok(())
    }

    /// Returns the current upload pause, if any.
    fn sending_pause(&self) -> Option<SendingPause> {
        self.deps.drive.fetcher().and_then(Fetcher::sending_pause)
    }

    /// Returns the node of the published folder, wherever it has been moved. Creates it if it does
    /// not exist.
    fn root_node(&self) -> Result<NodeId> {
        if let Some(root_node) = *self.root_node.lock() {
            return Ok(root_node);
        }

        let catalog = self.deps.drive.catalog();
        let path = &self.settings.folder;
        if let Some(known) = records::target(catalog, path)?
            && is_in_tree(catalog, known)?
        {
            return Ok(*self.root_node.lock().get_or_insert(known));
        }

        let mut current = NodeId::ROOT;
        for name in path.names() {
            current = match catalog.lookup(current, name) {
                Err(error) if error.kind() == ErrorKind::NotFound => {
                    self.make_folder(current, name)?
                }
                Ok(node) if !node.is_folder() => {
                    return Err(Error::new(
                        ErrorKind::NotADirectory,
                        format!("{name} is not a folder"),
                    ));
                }
                node => node?.id,
            };
        }
        if current != NodeId::ROOT {
            self.commit(vec![records::set_target(path, current)])?;
        }
        Ok(*self.root_node.lock().get_or_insert(current))
    }

    fn make_folder(&self, parent: NodeId, name: &Name) -> Result<NodeId> {
        let id = self.deps.drive.catalog().new_id()?;
        let Actor { uid, gid, .. } = self.deps.actor;
        let kind = NodeKind::Folder;
        let content = larder_core::NodeContent::None;
        let node = NewNode {
            id,
            kind,
            mode: 0o755,
            uid,
            gid,
            content,
            mtime: None,
            draft: false,
        };
        let ops = vec![Op::Create {
            parent,
            name: name.clone(),
            node: Box::new(node),
        }];
        self.commit(ops)?;
        Ok(id)
    }

    /// Returns true if a local file is known to differ from another user's file, so that it need
    /// not be read.
    fn differs(&self, change_token: ChangeToken, remote: &Node) -> bool {
        let difference = FileDifference {
            local: change_token,
            version: remote.version,
        };
        remote.size_bytes() != change_token.size_bytes
            || self.known_differences.lock().get(&remote.id) == Some(&difference)
    }

    /// Remembers that a local file differs from another user's file.
    fn record_difference(&self, change_token: ChangeToken, remote: &Node) {
        let mut known_differences = self.known_differences.lock();
        if known_differences.len() >= MAX_CACHED_DIFFERENCES {
            known_differences.clear();
        }
        known_differences.insert(
            remote.id,
            FileDifference {
                local: change_token,
                version: remote.version,
            },
        );
    }

    /// Reports that a scan is making progress, and fails if it has to end.
    fn check_stopped(&self) -> Result<()> {
        (self.deps.on_progress)();
        if self.changes.is_stopped() {
            Err(Error::unavailable("publishing has stopped"))
        } else if self.deps.transfers.is_paused(&self.settings.dir) {
            Err(Error::unavailable("the folder is paused").held())
        } else {
            Ok(())
        }
    }

    /// Commits changes to the drive, which sends them to the server.
    fn commit(&self, ops: Vec<Op>) -> Result<()> {
        self.deps
            .drive
            .commit(&self.deps.actor, Vec::new(), ops, Durability::Process)
            .map(drop)
    }

    /// Returns the absolute path of an item of the local folder.
    fn local_path(&self, path: &[u8]) -> PathBuf {
        let dir = &self.settings.dir;
        if path.is_empty() {
            dir.clone()
        } else {
            dir.join(OsStr::from_bytes(path))
        }
    }

    /// Returns the path of a published node within the local folder, or `None` if it is no longer
    /// published.
    fn path_of(&self, node: NodeId) -> Result<Option<TreePath>> {
        let root_node = self.root_node()?;
        let mut path = TreePath::new();
        let mut current = node;
        // The limit ends the loop if damaged records form a cycle.
        for _ in 0..MAX_PATH_DEPTH {
            if current == root_node {
                return Ok(Some(path));
            }
            let Some((folder, item)) = records::item_by_node(self.deps.drive.catalog(), current)?
            else {
                break;
            };
            let name = item.name.as_bytes();
            path = if path.is_empty() {
                name.to_vec()
            } else {
                join(name, &path)
            };
            current = folder;
        }
        Ok(None)
    }

    /// Returns the node for a subfolder of the local folder, or `None` if it has not been
    /// published.
    fn node_at(&self, path: &[u8]) -> Option<NodeId> {
        let mut current = (*self.root_node.lock())?;
        for name in path
            .split(|byte| *byte == b'/')
            .filter(|name| !name.is_empty())
        {
            let name = Name::new(name).ok()?;
            match records::item(self.deps.drive.catalog(), current, &name) {
                Ok(Some(item)) if item.is_folder => current = item.node,
                _ => return None,
            }
        }
        Some(current)
    }
}
