//! Lists, pauses and resumes a project's uploads. The state here is shared between the uploader and
//! the threads that serve the user.

use super::entry_facts::{EntryFacts, contents};
use super::paused::{PausedEntries, Wait};
use super::progress::Progress;
use crate::Mirror;
use crate::mirror::Standstill;
use crate::outbox::{QueueState, keys, pauses};
use larder_core::{DrivePath, Error, NodeId, OutboxStep, Result, existing};
use larder_device_proto::Cancel;
use larder_drive::fetch::{Pause, PausedPaths, is_at_or_below};
use larder_drive::{Drive, is_in_tree};
use larder_store::Durability;
use larder_store::catalog::RawTable;
use parking_lot::Mutex;
use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Instant;

/// An outbox of up to this many entries is read again for each list.
const SHORT_OUTBOX_LEN: u64 = 4096;
/// A longer outbox that keeps changing is read again after this multiple of the time that it took.
const RESCAN_FACTOR: u32 = 20;

/// A file with content that the server lacks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FileUpload {
    /// The file.
    pub node: NodeId,
    /// The bytes that the server is known to have.
    pub done_bytes: u64,
    /// The size of the file's newest content.
    pub total_bytes: u64,
    /// The file's share of the upload speed.
    pub speed_bytes_per_s: u64,
    /// What the upload is doing.
    pub state: UploadState,
    digest: [u8; 16],
}

/// What the upload of a file is doing, apart from the reasons that stop the whole device.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UploadState {
    /// Content is moving.
    Active,
    /// Other files go first.
    Queued,
    /// The file, or a folder above it, is paused.
    Paused,
    /// The file must not arrive ahead of a paused file.
    BehindPaused,
    /// The server has rejected the file for now, or the outbox is held.
    Blocked,
}

/// The uploads of a project.
pub struct Uploads {
    drive: Arc<Drive>,
    pub(super) mirror: Arc<Mirror>,
    pub(super) progress: Mutex<Progress>,
    /// Aborts the current request. It is set before that request's last check for a pause.
    pub(super) request: Mutex<Cancel>,
    last_scan: Mutex<Option<Scan>>,
    /// The last state in which all entries were waiting for a pause, and the reason to show.
    all_paused: Mutex<Option<(OutboxState, String)>>,
}

type OutboxState = (QueueState, PausedPaths);

/// The unsent files, without their progress.
struct Scan {
    state: OutboxState,
    files: Vec<FileUpload>,
    fresh_until: Instant,
}

impl Uploads {
    pub(super) fn new(drive: Arc<Drive>, mirror: Arc<Mirror>) -> Self {
        // The progress is only displayed, so an unreadable record does no harm.
        let stored = mirror.local().record(RawTable::PushState, keys::PROGRESS);
        let mut progress = Progress::default();
        progress.files = stored.and_then(keys::from_json).unwrap_or_default();

        Self {
            drive,
            mirror,
            progress: Mutex::new(progress),
            request: Mutex::default(),
            last_scan: Mutex::default(),
            all_paused: Mutex::default(),
        }
    }

    pub(super) fn facts(&self) -> EntryFacts<'_> {
        EntryFacts::new(&self.drive, &self.mirror)
    }

    fn state(&self) -> Result<OutboxState> {
        let paths = PausedPaths::load(self.mirror.local())?;
        Ok((self.mirror.queue_state()?, paths))
    }

    /// Returns the unsent files at or below `root`, oldest first. With thousands of files, the list
    /// may be a few seconds old.
    pub fn list(&self, root: NodeId) -> Result<Vec<FileUpload>> {
        let mut files = self.unsent_files()?;
        if root != NodeId::ROOT {
            files.retain(|file| is_at_or_below(self.mirror.local(), file.node, root));
        }

        let is_held = self.mirror.is_held()?;
        let progress = self.progress.lock().clone();
        for file in &mut files {
            let done_bytes = progress.done_bytes(file.node, file.digest);
            file.done_bytes = done_bytes.min(file.total_bytes);
            if file.state != UploadState::Queued {
                continue;
            }
            if is_held || progress.blocked.contains(&file.node) {
                file.state = UploadState::Blocked;
            } else if progress.active.contains(&file.node) {
                file.state = UploadState::Active;
                file.speed_bytes_per_s =
                    progress.bytes_per_s() as u64 / progress.active.len() as u64;
            }
        }
        Ok(files)
    }

    fn unsent_files(&self) -> Result<Vec<FileUpload>> {
        let mut last_scan = self.last_scan.lock();
        let started_at = Instant::now();
        let (queue, paths) = self.state()?;
        if let Some(scan) = &*last_scan
            && let (scanned_queue, scanned_paths) = &scan.state
            && queue.len > SHORT_OUTBOX_LEN
            && *scanned_paths == paths
            && (*scanned_queue == queue || started_at < scan.fresh_until)
        {
            return Ok(scan.files.clone());
        }

        let paused = PausedEntries::read(self.facts())?;
        let mut files = Vec::new();
        let mut positions = HashMap::new();
        for entry in self.mirror.store.entries() {
            let entry = entry?;
            let state = match paused.waiting.get(&entry.number) {
                Some(Wait::Paused(_)) => UploadState::Paused,
                Some(Wait::Copy | Wait::Behind) => UploadState::BehindPaused,
                None => UploadState::Queued,
            };
            for (node, content) in contents(&entry) {
                let file = FileUpload {
                    node,
                    done_bytes: 0,
                    total_bytes: content.size_bytes,
                    speed_bytes_per_s: 0,
                    state,
                    digest: content.digest(),
                };
                if let Some(&position) = positions.get(&node) {
                    files[position] = file;
                } else {
                    positions.insert(node, files.len());
                    files.push(file);
                }
            }
        }

        *last_scan = Some(Scan {
            state: (queue, paths),
            files: files.clone(),
            fresh_until: started_at + RESCAN_FACTOR * started_at.elapsed(),
        });
        Ok(files)
    }

    /// Returns true if an unsent change affects `path`, anything below it, or a name that leads to
    /// it. The path need not exist.
    pub fn has_changes_at(&self, path: &DrivePath) -> Result<bool> {
        self.has_step_at(path, |_| true)
    }

    /// Like [`Uploads::has_changes_at`], but ignores new items below `path`. If this returns false,
    /// the server shows nothing at `path` that the user has removed or replaced.
    pub fn is_server_outdated_at(&self, path: &DrivePath) -> Result<bool> {
        let mut new_nodes = HashSet::new();
        self.has_step_at(path, |step| {
            if let OutboxStep::Create { node, .. } = step {
                new_nodes.insert(node.node.id);
            }
            let displaced = step.displaced_nodes();
            displaced.iter().any(|node| !new_nodes.contains(node))
        })
    }

    /// Returns true if an unsent step affects a name that leads to `path`, or if one that matches
    /// `is_relevant` affects anything at or below it. The steps are visited oldest first.
    fn has_step_at(
        &self,
        path: &DrivePath,
        mut is_relevant: impl FnMut(&OutboxStep) -> bool,
    ) -> Result<bool> {
        let (store, catalog) = (&self.mirror.store, self.mirror.local());
        let mut root = NodeId::ROOT;
        for name in path.names() {
            if store.pending_name_step_count(root, name)? > 0 {
                return Ok(true);
            }
            match existing(catalog.lookup(root, name))? {
                Some(node) => root = node.id,
                None => return Ok(false),
            }
        }

        for entry in store.entries() {
            for step in entry?.steps {
                if !is_relevant(&step) {
                    continue;
                }
                let nodes = step.touched().nodes;
                if nodes.iter().any(|id| is_at_or_below(catalog, *id, root)) {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }

    /// Returns the files and folders that the user has paused, unless they have been deleted.
    pub fn paused_nodes(&self) -> Result<Vec<NodeId>> {
        let mut nodes = Vec::new();
        for id in PausedPaths::load(self.mirror.local())?.requested() {
            if is_in_tree(self.mirror.local(), id)? {
                nodes.push(id);
            }
        }
        Ok(nodes)
    }

    /// Pauses the file or folder `root`. The caller pauses the running fetches, and wakes the
    /// pusher.
    ///
    /// # Errors
    /// `Conflict` if too many paths are paused.
    pub fn pause(&self, root: NodeId) -> Result<()> {
        let has_uploads = !self.list(root)?.is_empty();
        if let Some(fetcher) = self.drive.fetcher() {
            fetcher.hold_open_files(root);

            // The pause of a single download ends with that download, and holds no later saves.
            let is_downloading =
                fetcher.unfinished().contains(&root) || !fetcher.downloads(root).is_empty();
            if is_downloading && !has_uploads && self.mirror.local().node(root)?.is_file() {
                return Ok(());
            }
        }

        self.edit_pauses(|paths| {
            if paths.requested().count() >= PausedPaths::MAX_LEN {
                let error = Error::conflict("too many files and folders are paused");
                return Err(error.with_hint("resume some, and pause their folder instead"));
            }
            paths.0.insert(root, Pause::Requested);
            Ok(())
        })?;

        if has_uploads {
            self.request.lock().cancel();
        }
        Ok(())
    }

    /// Pauses a file that is about to be created.
    pub(super) fn hold_back(&self, file: NodeId) -> Result<()> {
        self.edit_pauses(|paths| {
            paths.0.insert(file, Pause::Requested);
            Ok(())
        })
    }

    /// Ends all pauses at or below `root`. The caller resumes the fetches, and wakes the pusher.
    ///
    /// # Errors
    /// `Conflict` if a folder above `root` is paused, or if `root` only waits for a paused file.
    pub fn resume(&self, root: NodeId) -> Result<()> {
        let catalog = self.mirror.local();
        let paths = PausedPaths::load(catalog)?;
        let still_paused = |message: &str| {
            Err(Error::conflict(message).with_hint("`larder transfers` lists the paused paths"))
        };
        if root != NodeId::ROOT {
            if paths.covers(catalog, catalog.node(root)?.parent)? {
                return still_paused("a folder above this path is still paused");
            }
            let is_behind =
                |file: &FileUpload| file.node == root && file.state == UploadState::BehindPaused;
            if self.list(root)?.iter().any(is_behind) {
                return still_paused("this file waits for another file, which is still paused");
            }
        }

        // Resuming a folder or the device must not upload what the user has thrown away.
        let mut resumed: Vec<NodeId> = paths.requested().collect();
        resumed.retain(|id| root == NodeId::ROOT || is_at_or_below(catalog, *id, root));
        if paths.0.contains_key(&root) {
            resumed.push(root);
        }
        self.end_pauses(&resumed)
    }

    fn end_pauses(&self, nodes: &[NodeId]) -> Result<()> {
        if nodes.is_empty() {
            return Ok(());
        }
        self.edit_pauses(|paths| {
            for id in nodes {
                paths.remove(*id);
            }
            Ok(())
        })
    }

    fn edit_pauses(&self, change: impl FnOnce(&mut PausedPaths) -> Result<()>) -> Result<()> {
        let store = &self.mirror.store;
        store.edit(self.drive.now(), Durability::Power, |txn| {
            pauses::edit(txn, |_, paths| change(paths))
        })?;
        Ok(())
    }

    /// Stores the progress, so that a paused file still shows it after a restart.
    pub(super) fn save_progress(&self) -> Result<()> {
        let record = keys::to_json(&self.progress.lock().files);
        let store = &self.mirror.store;
        store.edit(self.drive.now(), Durability::Process, |txn| {
            txn.set_record(RawTable::PushState, keys::PROGRESS, Some(record))
        })?;
        Ok(())
    }

    /// Records that nothing is left to send but the `paused` entries.
    pub(super) fn record_idle(&self, paused: &PausedEntries) -> Result<()> {
        let path = |id| match self.drive.path_of(id) {
            Ok(path) => path.to_string(),
            Err(_) => "a deleted or excluded file".to_owned(),
        };
        let reason = paused.waiting.values().find_map(|wait| match *wait {
            Wait::Paused(id) => Some(format!("{} is paused: run `larder resume`", path(id))),
            Wait::Copy | Wait::Behind => None,
        });

        let queue = self.mirror.queue_state()?;
        let is_all_waiting = queue.len == paused.waiting.len() as u64;
        let has_paused_upload = reason.is_some();
        *self.all_paused.lock() = match reason {
            Some(reason) if is_all_waiting => Some(((queue, paused.paths.clone()), reason)),
            _ => None,
        };
        let awaits_copies = is_all_waiting
            && paused.end == Some(queue.next_number)
            && paused.waiting.values().any(|wait| *wait == Wait::Copy);
        self.mirror
            .set_standstill(awaits_copies.then(|| Standstill {
                queue,
                held: paused.held.clone(),
                has_paused_upload,
            }));
        if queue.len == 0 {
            *self.progress.lock() = Progress::default();
        }
        self.mirror.drop_finished_holds()
    }

    /// Returns true if all unsent changes wait, some of them for uploads in another project.
    pub(super) fn awaits_copies(&self) -> Result<bool> {
        Ok(self.mirror.standstill()?.is_some())
    }

    /// Returns the reason if all unsent changes wait for paused files.
    pub fn pause_reason(&self) -> Result<Option<String>> {
        let Some((state, reason)) = self.all_paused.lock().clone() else {
            return Ok(None);
        };
        Ok((state == self.state()?).then_some(reason))
    }
}
