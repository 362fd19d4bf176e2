//! Publishes a local folder in a project. The server gets names, attributes and manifests; the content stays
//! on this device, which sends chunks when others read them.
//!
//! - `scan` compares the folder with the published items and commits the differences to the device's drive,
//!   whose outbox sends them. Nothing that others change in the project comes back. `wanted_item` has the
//!   operations for that.
//! - `known_folder` notices if another folder has taken the place of the local one.
//! - `content` finds the chunks that others request, and `records` stores the published items.
//!
//! See `docs/design/published-folders.md` and `docs/decisions/0373-publishers-report-the-hashes-of-files.md`.

mod content;
mod known_folder;
mod records;
mod scan;
mod wanted_item;

use crate::SyncParts;
use crate::watcher::{ChangedFolders, FolderChanges, FolderWatcher};
use content::ChunkFinder;
use larder_core::name::DEPTH_MAX;
use larder_core::{ChunkId, DrivePath, Error, ErrorKind, KeepHeld, Name, Node, NodeId, NodeKind, Result};
use larder_drive::{Actor, Fetch, Stoppable, Worker};
use larder_policy::Retry;
use larder_policy::folder_sync::path::joined;
use larder_policy::folder_sync::{MaxDelete, Stamp, TreePath};
use larder_policy::retry::SYNC_CEILING;
use larder_protocol::{HELD_MAX, HeldFile, SendingPause};
use larder_store::catalog::NewNode;
use larder_store::{Catalog, Durability, Op};
use parking_lot::Mutex;
use records::PublishedItem;
use scan::Scan;
use std::collections::{HashMap, HashSet};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

/// Interval at which the whole folder is compared, for changes that were not reported.
const SCAN_PERIOD: Duration = Duration::from_secs(24 * 3600);
/// The same if some folders cannot be watched.
const LIMITED_PERIOD: Duration = Duration::from_secs(600);
/// The most files of others that are remembered.
const OTHERS_MAX: usize = 10_000;
/// A connection that lasted this long did not fail.
const LASTING: Duration = Duration::from_secs(60);

/// The local folder to publish, and its place in the project.
#[derive(Clone, Debug)]
pub struct PublishSettings {
    /// The local folder, as an absolute path.
    pub dir: PathBuf,
    /// Items in it that are not published, as paths relative to it.
    pub left_out: Vec<PathBuf>,
    /// The folder in the project. It is created if it does not exist.
    pub folder: DrivePath,
    /// The setting for how much of the content that others have read the server keeps.
    pub keep: KeepHeld,
    /// A hash that differs after each log-in of this machine.
    pub login: ChunkId,
    /// The limit for published files that are missing from an empty folder, or from another one than before.
    /// After the first comparison of the whole folder, the usual one applies.
    pub max_delete: MaxDelete,
}

/// The state of a publication.
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(default)]
pub struct PublishStatus {
    /// The whole folder was compared since the start.
    #[serde(rename = "complete")]
    pub is_complete: bool,
    /// Bytes of files that were read for their manifests since the start.
    pub read_bytes: u64,
    /// Items that were left out: the project has others of their names, has deleted their folder, or cannot
    /// have them. The log says which ones, and why.
    pub left_out: u64,
    /// Why the last comparison failed.
    pub trouble: Option<String>,
}

/// Appends a chunk of a published file, or nothing if this device does not send it. May wait for the disk.
pub(crate) type FindChunk = Box<dyn Fn(NodeId, &ChunkId, &mut Vec<u8>) + Send + Sync>;

/// Publishes a folder until it is dropped.
pub struct Publication {
    shared: Arc<PublishState>,
    _workers: [Worker<PublishState>; 2],
}

struct PublishState {
    parts: SyncParts,
    settings: PublishSettings,
    /// The node of the published folder, once it is known.
    top: OnceLock<NodeId>,
    changes: Arc<FolderChanges>,
    /// The files that turned out to have changed when others requested them.
    changed: Mutex<HashSet<NodeId>>,
    /// Finds chunks that others request without the server.
    direct: Mutex<ChunkFinder>,
    read_bytes: AtomicU64,
    /// The number of items that were left out, by folder. Folders without such items are not listed.
    left_out: Mutex<HashMap<NodeId, u64>>,
    /// Files of others that differ from the local ones of their names.
    others: Mutex<HashMap<NodeId, FileDifference>>,
    /// True once the whole folder was compared; and the reason if the last comparison failed.
    outcome: Mutex<(bool, Option<String>)>,
}

/// The states of two files that differ, so that they are compared once.
#[derive(Clone, Copy, PartialEq, Eq)]
struct FileDifference {
    local: Stamp,
    /// Version of the node in the project.
    version: u64,
}

impl Publication {
    /// Starts to publish a folder in the project that `parts` mirror.
    pub fn start(parts: SyncParts, settings: PublishSettings) -> Result<Self> {
        let shared = Arc::new(PublishState {
            parts,
            settings,
            top: OnceLock::new(),
            changes: Arc::default(),
            changed: Mutex::default(),
            direct: Mutex::default(),
            read_bytes: AtomicU64::new(0),
            left_out: Mutex::default(),
            others: Mutex::default(),
            outcome: Mutex::default(),
        });
        let scanning = Worker::spawn("larder-publish", &shared, PublishState::scan)?;
        let serving = Worker::spawn("larder-hold", &shared, PublishState::serve)?;
        Ok(Self { shared, _workers: [scanning, serving] })
    }

    /// Returns the present state.
    pub fn status(&self) -> PublishStatus {
        let (is_complete, trouble) = self.shared.outcome.lock().clone();
        PublishStatus {
            is_complete,
            read_bytes: self.shared.read_bytes.load(Ordering::Relaxed),
            left_out: self.shared.left_out.lock().values().sum(),
            trouble,
        }
    }

    /// Returns a function that finds chunks for peers.
    pub(crate) fn finder(&self) -> FindChunk {
        let shared = Arc::downgrade(&self.shared);
        Box::new(move |node, id, into| {
            if let Some(shared) = shared.upgrade() {
                shared.direct.lock().find(&shared, node, id, into);
            }
        })
    }

    /// Stops publishing when the calls to the server end. The files stay in the project, and can be read
    /// again once this device is back.
    pub fn end(&self) {
        self.shared.changes.end();
    }
}

/// Returns the files that a mirror has published.
pub(crate) fn published_files(catalog: &dyn Catalog) -> impl Iterator<Item = Result<NodeId>> {
    records::files(catalog).map(|item| Ok(item?.node))
}

impl Stoppable for PublishState {
    fn stop(&self) {
        self.changes.end();
        self.parts.origin.end();
    }
}

impl PublishState {
    /// Publishes the folder, and then its changes, until this is stopped.
    fn scan(&self) {
        let watcher = FolderWatcher::start(&self.changes);
        let mut changed = ChangedFolders::All;
        let mut retry = Retry::new(SYNC_CEILING);
        while !self.changes.has_ended() {
            let outcome = tracing::debug_span!("publish").in_scope(|| {
                let outcome = self.report_files().and_then(|()| Scan::new(self, &watcher, &changed));
                let outcome = outcome.and_then(Scan::run).and_then(|()| self.report_files());
                self.note_outcome(&outcome, changed == ChangedFolders::All);
                outcome
            });
            if outcome.is_err() {
                // It is unknown which folders were compared.
                changed = ChangedFolders::All;
                self.changes.pause(retry.next_delay(self.parts.drive.jitter()));
                continue;
            }
            retry.succeeded();
            let period = if watcher.is_limited() { LIMITED_PERIOD } else { SCAN_PERIOD };
            changed = self.changes.wait(period).unwrap_or(ChangedFolders::All);
        }
    }

    /// Reports files that were in the project before this device published them. It sends no changes of them,
    /// by which the server would learn that this device has them.
    fn report_files(&self) -> Result<()> {
        self.renew_reports()?;
        let PublishState { parts, settings, .. } = self;
        let catalog = parts.drive.catalog();
        loop {
            let nodes = records::unreported(catalog, HELD_MAX)?;
            if nodes.is_empty() {
                return Ok(());
            }
            let mut files = Vec::new();
            for node in &nodes {
                // It may have been withdrawn since.
                let found = records::item_of(catalog, *node)?;
                files.extend(found.map(|(_, item)| HeldFile { node: *node, head: item.head, hash: None }));
            }
            if !files.is_empty() {
                parts.origin.hold(&files, settings.keep)?;
            }
            self.commit(nodes.into_iter().map(|node| records::set_unreported(node, false)).collect())?;
        }
    }

    /// Reports all published files to the server again after a log-in. This machine may be a new device then,
    /// and the server would look for the files on the earlier one.
    fn renew_reports(&self) -> Result<()> {
        let PublishState { parts, settings, .. } = self;
        let catalog = parts.drive.catalog();
        if records::last_login(catalog)?.as_deref() == Some(&settings.login.0[..]) {
            return Ok(());
        }
        // The server already knows the hashes of the files, and still keeps the contents that it has.
        let report = |files: &[HeldFile]| parts.origin.hold(files, KeepHeld::Never);
        let mut files = Vec::new();
        for item in records::files(catalog) {
            let PublishedItem { node, head, .. } = item?;
            files.push(HeldFile { node, head, hash: None });
            if files.len() == HELD_MAX {
                report(&files)?;
                files.clear();
            }
        }
        if !files.is_empty() {
            report(&files)?;
        }
        self.commit(vec![records::set_last_login(&settings.login)])
    }

    fn note_outcome(&self, outcome: &Result<()>, was_whole: bool) {
        let trouble = outcome.as_ref().err().map(ToString::to_string);
        let mut noted = self.outcome.lock();
        if let Some(error) = trouble.as_ref().filter(|_| trouble != noted.1 && !self.changes.has_ended()) {
            tracing::warn!(%error, "publishing stalled");
        }
        noted.0 |= was_whole && trouble.is_none();
        noted.1 = trouble;
    }

    /// Sends chunks that the server requests, until this is stopped.
    fn serve(&self) {
        let mut retry = Retry::new(SYNC_CEILING);
        while !self.changes.has_ended() {
            let began = Instant::now();
            let mut finder = ChunkFinder::default();
            let mut find = |node, id: &ChunkId, into: &mut Vec<u8>| finder.find(self, node, id, into);
            let served = tracing::debug_span!("serve")
                .in_scope(|| self.parts.origin.serve(&mut find, &|| self.pause()));
            if let Err(error) = served {
                tracing::debug!(%error, "connection for published files lost");
            }
            if began.elapsed() > LASTING {
                retry.succeeded();
            }
            self.changes.pause(retry.next_delay(self.parts.drive.jitter()));
        }
    }

    /// Returns the present pause of sending.
    fn pause(&self) -> Option<SendingPause> {
        self.parts.drive.fetching().and_then(Fetch::sending_pause)
    }

    /// Returns the node of the published folder. Creates it if it does not exist.
    fn top(&self) -> Result<NodeId> {
        if let Some(top) = self.top.get() {
            return Ok(*top);
        }
        let mut at = NodeId::ROOT;
        for name in self.settings.folder.names() {
            at = match self.parts.drive.catalog().lookup(at, name) {
                Err(error) if error.kind() == ErrorKind::NotFound => self.make_folder(at, name)?,
                Ok(node) if !node.is_folder() => {
                    return Err(Error::new(ErrorKind::NotADirectory, format!("{name} is not a folder")));
                }
                node => node?.id,
            };
        }
        Ok(*self.top.get_or_init(|| at))
    }

    fn make_folder(&self, parent: NodeId, name: &Name) -> Result<NodeId> {
        let id = self.parts.drive.catalog().new_id()?;
        let Actor { uid, gid, .. } = self.parts.actor;
        let kind = NodeKind::Folder;
        let content = larder_core::NodeContent::None;
        let node = NewNode { id, kind, mode: 0o755, uid, gid, content, mtime: None, draft: false };
        let ops = vec![Op::Create { parent, name: name.clone(), node: Box::new(node) }];
        self.commit(ops)?;
        Ok(id)
    }

    /// Returns true if a local file is known to differ from that of others, so that it need not be read.
    fn differs(&self, local: Stamp, there: &Node) -> bool {
        let now = FileDifference { local, version: there.version };
        there.size_bytes() != local.size_bytes || self.others.lock().get(&there.id) == Some(&now)
    }

    /// Remembers that a local file differs from that of others.
    fn note_difference(&self, local: Stamp, there: &Node) {
        let mut others = self.others.lock();
        if others.len() >= OTHERS_MAX {
            others.clear();
        }
        others.insert(there.id, FileDifference { local, version: there.version });
    }

    fn check_end(&self) -> Result<()> {
        if self.changes.has_ended() { Err(Error::unavailable("publishing has ended")) } else { Ok(()) }
    }

    /// Commits changes to the drive, which sends them to the server.
    fn commit(&self, ops: Vec<Op>) -> Result<()> {
        self.parts.drive.commit(&self.parts.actor, Vec::new(), ops, Durability::Process).map(drop)
    }

    /// Returns the absolute path of an item of the local folder.
    fn local(&self, path: &[u8]) -> PathBuf {
        let dir = &self.settings.dir;
        if path.is_empty() { dir.clone() } else { dir.join(OsStr::from_bytes(path)) }
    }

    /// Returns where a published node is in the local folder; `None` if it is not published any more.
    fn path_of(&self, node: NodeId) -> Result<Option<TreePath>> {
        let top = self.top()?;
        let mut path = TreePath::new();
        let mut at = node;
        // Records of earlier versions may lead around in a circle.
        for _ in 0..DEPTH_MAX {
            if at == top {
                return Ok(Some(path));
            }
            let Some((folder, item)) = records::item_of(self.parts.drive.catalog(), at)? else { break };
            let name = item.name.as_bytes();
            path = if path.is_empty() { name.to_vec() } else { joined(name, &path) };
            at = folder;
        }
        Ok(None)
    }

    /// Returns the node of a folder in the local one; `None` if it was not published.
    fn node_at(&self, path: &[u8]) -> Option<NodeId> {
        let mut at = *self.top.get()?;
        for name in path.split(|byte| *byte == b'/').filter(|name| !name.is_empty()) {
            let known = records::item(self.parts.drive.catalog(), at, &Name::new(name).ok()?).ok()??;
            at = Some(known.node).filter(|_| known.is_folder)?;
        }
        Some(at)
    }
}
