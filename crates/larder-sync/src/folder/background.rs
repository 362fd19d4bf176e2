//! Transfers the content of large files on separate threads, so that a watched folder keeps syncing
//! its other changes. [`larder_policy::overtaking`] explains which of those may go ahead.
//!
//! A background transfer changes neither folder. It only brings chunks to the server, or fills the
//! staging file of a download. A later round then copies the file as usual, and finds little left
//! to do. If the transfer has failed, that round meets the error again and reports it.

use super::content::{ChunkBatch, ComparedFile};
use super::published;
use super::root::LocalRoot;
use super::summary::{RunTracker, display_path, is_server_failure};
use super::transfers::{PlannedTransfers, area, closes_area};
use super::uplink::Uplink;
use crate::download::Download;
use crate::local_transfers::{LocalTransfer, is_interrupted};
use crate::parallel::MAX_THREADS;
use crate::receiver::{ReceiveControl, Receiver};
use crate::watcher::FolderChanges;
use larder_core::{Error, ErrorKind, ManifestRoot, NodeId, Result, Stop, stop};
use larder_device_proto::{Cancel, Origin};
use larder_drive::{Stoppable, Worker};
use larder_policy::conflict::Side;
use larder_policy::folder_sync::{
    ChangeToken, Item, ItemContent, Row, Rows, SideState, SyncAction, SyncPlan, TreePath,
};
use larder_policy::overtaking::{MAX_OVERTAKING_BYTES, SMALL_FILE_BYTES};
use larder_policy::retry::{MAX_SYNC_DELAY, Retry};
use larder_store::workers::WaitQueue;
use parking_lot::Mutex;
use std::collections::{BTreeMap, HashSet};
use std::fs::File;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How long an upload that has filled the server's disk is not repeated. Otherwise, every small
/// save in the folder would send the file again. A single `larder sync` run tries at once.
const NO_SPACE_DELAY: Duration = Duration::from_secs(30 * 60);

/// The background transfers of a folder, with one thread for each direction.
pub(super) struct BackgroundTransfers {
    queue: Arc<Queue>,
    _workers: Vec<Worker<Queue>>,
}

struct Queue {
    origin: Arc<dyn Origin>,
    uplink: Uplink,
    /// Starts a run when a transfer has finished.
    changes: Arc<FolderChanges>,
    state: Mutex<QueueState>,
    changed: WaitQueue,
}

#[derive(Default)]
struct QueueState {
    /// The large copies of the latest plan.
    transfers: BTreeMap<TreePath, Transfer>,
    /// The number of plans so far.
    plan_count: u64,
    is_stopped: bool,
}

struct Transfer {
    copy: PlannedCopy,
    root: Arc<LocalRoot>,
    listed: Arc<LocalTransfer>,
    phase: Phase,
}

/// The versions that a transfer is for. If one of them changes, the transfer starts again.
#[derive(Clone, PartialEq)]
struct PlannedCopy {
    to: Side,
    size_bytes: u64,
    change_token: ChangeToken,
    remote: Option<Item>,
}

enum Phase {
    Queued,
    Running(Stop),
    /// The file or the device is paused. The next plan queues the transfer again.
    Held,
    /// Rounds now copy the file themselves.
    Finished(Outcome),
}

impl Phase {
    fn should_requeue(&self) -> bool {
        match self {
            Phase::Held => true,
            Phase::Finished(Outcome {
                rejection: Some((at, _)),
                ..
            }) => at.elapsed() >= NO_SPACE_DELAY,
            _ => false,
        }
    }
}

#[derive(Default)]
struct Outcome {
    /// The transferred bytes that no summary has counted yet.
    uncounted_bytes: u64,
    /// The content that was uploaded, which saves reading the file again.
    uploaded: Option<ManifestRoot>,
    /// When the server ran out of space in the middle of the upload, and its message.
    rejection: Option<(Instant, String)>,
}

impl Drop for Transfer {
    fn drop(&mut self) {
        if let Phase::Running(stop) = &self.phase {
            stop.set();
        }
    }
}

impl PlannedCopy {
    /// Returns `None` unless the copy needs the content of a large file.
    fn new(to: Side, row: &Row) -> Option<Self> {
        let content = row.content(to.other())?;
        let size_bytes = content.size_bytes();
        // A new hard link usually needs no transfer.
        let is_link =
            matches!(row.state(to.other()), SideState::Present(item) if item.has_hard_links);
        let may_be_published = to == Side::Remote && published::new_match(row).is_some();
        let has_content = row.content(to) == Some(content) && !may_be_published;
        if size_bytes <= SMALL_FILE_BYTES || has_content || is_link {
            return None;
        }
        Some(Self {
            to,
            size_bytes,
            change_token: row.change_token,
            remote: row.remote_item().cloned(),
        })
    }

    fn remote_file(&self) -> Option<(NodeId, &ManifestRoot)> {
        let item = self.remote.as_ref()?;
        match &item.content {
            ItemContent::File(content) => Some((NodeId(item.id.number), content)),
            _ => None,
        }
    }
}

impl BackgroundTransfers {
    pub(super) fn start(origin: Arc<dyn Origin>, changes: Arc<FolderChanges>) -> Result<Self> {
        let queue = Arc::new(Queue {
            origin,
            uplink: Uplink::new(),
            changes,
            state: Mutex::default(),
            changed: WaitQueue::new(),
        });
        let mut workers = Vec::new();
        for to in Side::BOTH {
            workers.push(Worker::spawn("larder-transfer", &queue, move |queue| {
                queue.run(to)
            })?);
        }
        Ok(Self {
            queue,
            _workers: workers,
        })
    }

    /// Takes over the large copies of `plan`, and removes the actions that have to wait for them.
    /// Cancels the transfers that `plan` no longer has.
    pub(super) fn postpone(
        &self,
        plan: &mut SyncPlan,
        rows: &Rows,
        root: &Arc<LocalRoot>,
        planned: &PlannedTransfers,
        tracker: &RunTracker<'_>,
    ) {
        let mut state = self.queue.state.lock();
        state.update(plan, rows, root, planned, tracker);
        self.queue.changed.notify_all();

        let mut unfinished = HashSet::new();
        let mut closed_areas = HashSet::new();
        for (path, Transfer { copy, phase, .. }) in &mut state.transfers {
            if let Phase::Finished(outcome) = phase {
                let bytes = std::mem::take(&mut outcome.uncounted_bytes);
                tracker.update(|summary| match copy.to {
                    Side::Local => summary.received_bytes += bytes,
                    Side::Remote => summary.sent_bytes += bytes,
                });
                continue;
            }
            unfinished.insert(path.clone());
            if closes_area(path) {
                closed_areas.insert((copy.to as usize, area(path).to_vec()));
            }
        }

        let is_open =
            |side: Side, path: &[u8]| !closed_areas.contains(&(side as usize, area(path).to_vec()));
        plan.actions.retain(|action| match action {
            SyncAction::Copy(side, path) if state.transfers.contains_key(path) => {
                !unfinished.contains(path) && (is_open(*side, path) || !closes_area(path))
            }
            SyncAction::Copy(side, path) | SyncAction::Delete(side, path) => is_open(*side, path),
            _ => true,
        });
        tracker.update(|summary| {
            summary.transferring = unfinished.iter().map(|path| display_path(path)).collect()
        });
    }

    /// Returns the content of `file` if a transfer has brought its chunks to the server. A
    /// second call returns `None`, in case the server has rejected the commit for lack of them.
    ///
    /// # Errors
    /// `NoSpace` if the transfer has recently filled the server's disk.
    pub(super) fn take_uploaded(&self, file: &ComparedFile<'_>) -> Result<Option<ManifestRoot>> {
        let mut state = self.queue.state.lock();
        let Some(Transfer { copy, phase, .. }) = state.transfers.get_mut(file.path) else {
            return Ok(None);
        };
        let outcome = match phase {
            Phase::Finished(outcome) if copy.change_token == file.change_token => outcome,
            _ => return Ok(None),
        };

        match &outcome.rejection {
            Some((_, message)) => Err(Error::new(ErrorKind::NoSpace, message.clone())),
            None => Ok(outcome.uploaded.take()),
        }
    }
}

impl QueueState {
    fn update(
        &mut self,
        plan: &SyncPlan,
        rows: &Rows,
        root: &Arc<LocalRoot>,
        planned: &PlannedTransfers,
        tracker: &RunTracker<'_>,
    ) {
        self.plan_count += 1;
        let mut earlier = std::mem::take(&mut self.transfers);
        let mut new_copies = Vec::new();
        for action in &plan.actions {
            if let SyncAction::Copy(to, path) = action
                && let Some(copy) = PlannedCopy::new(*to, &rows[path])
            {
                match earlier.remove(path) {
                    Some(mut transfer) if transfer.copy == copy => {
                        transfer.listed = planned.list(root, path, *to, copy.size_bytes);
                        if transfer.phase.should_requeue() {
                            transfer.phase = Phase::Queued;
                        }
                        self.transfers.insert(path.clone(), transfer);
                    }
                    _ => new_copies.push((path.clone(), copy)),
                }
            }
        }

        // A file that this run has given up on, such as a locked one, is not transferred again.
        for (path, transfer) in earlier {
            if matches!(transfer.phase, Phase::Finished(_)) && tracker.should_skip(&path) {
                self.transfers.insert(path, transfer);
            }
        }

        // The round itself copies as much as it can do quickly.
        new_copies.sort_by_key(|(_, copy)| copy.size_bytes);
        let mut total_bytes: u64 = 0;
        for (path, copy) in new_copies {
            total_bytes = total_bytes.saturating_add(copy.size_bytes);
            if total_bytes > MAX_OVERTAKING_BYTES {
                let transfer = Transfer {
                    listed: planned.list(root, &path, copy.to, copy.size_bytes),
                    copy,
                    root: root.clone(),
                    phase: Phase::Queued,
                };
                self.transfers.insert(path, transfer);
            }
        }
    }
}

impl Stoppable for Queue {
    fn stop(&self) {
        let mut state = self.state.lock();
        state.is_stopped = true;
        state.transfers.clear();
        self.changed.notify_all();
    }
}

impl Queue {
    /// Runs the transfers to one side, the smallest first.
    fn run(&self, to: Side) {
        let mut last_job: Option<Job<'_>> = None;
        let mut state = self.state.lock();
        while !state.is_stopped {
            let queued = state.transfers.iter_mut().filter(|(_, transfer)| {
                transfer.copy.to == to && matches!(transfer.phase, Phase::Queued)
            });
            let Some((path, transfer)) =
                queued.min_by_key(|(_, transfer)| transfer.copy.size_bytes)
            else {
                self.changed.wait(&mut state);
                continue;
            };

            let superseded = last_job
                .filter(|last| last.path == *path)
                .map(|last| last.copy);
            let job = Job {
                superseded,
                origin: &*self.origin,
                uplink: &self.uplink,
                listed: transfer.listed.clone(),
                root: transfer.root.clone(),
                path: path.clone(),
                copy: transfer.copy.clone(),
                stop: Stop::new(),
            };
            transfer.phase = Phase::Running(job.stop.clone());
            let plan_count = state.plan_count;
            drop(state);
            let outcome = job.run();

            state = self.state.lock();
            let has_new_plan = state.plan_count != plan_count;
            if !job.stop.is_set()
                && let Some(transfer) = state.transfers.get_mut(&job.path)
            {
                match outcome {
                    Some(outcome) => {
                        transfer.phase = Phase::Finished(outcome);
                        self.changes.mark_changed(&job.root.absolute(b""));
                    }
                    // The run that follows a resume may already be over.
                    None if has_new_plan => transfer.phase = Phase::Queued,
                    None => transfer.phase = Phase::Held,
                }
            }
            last_job = Some(job);
        }
    }
}

/// A running transfer.
struct Job<'a> {
    origin: &'a dyn Origin,
    uplink: &'a Uplink,
    listed: Arc<LocalTransfer>,
    root: Arc<LocalRoot>,
    path: TreePath,
    copy: PlannedCopy,
    /// The previous transfer, if it was for the same path.
    superseded: Option<PlannedCopy>,
    stop: Stop,
}

impl Job<'_> {
    /// Transfers the content, and waits for the server whenever it is unreachable. Returns `None`
    /// if the file or the device is paused.
    fn run(&self) -> Option<Outcome> {
        let mut outcome = Outcome::default();
        let mut retry = Retry::new(MAX_SYNC_DELAY);
        loop {
            let bytes_before = outcome.uncounted_bytes;
            let result = self.stop.scope(|| match self.copy.to {
                Side::Local => self.download(&mut outcome),
                Side::Remote => self.upload(&mut outcome),
            });
            let Err(error) = result else {
                return Some(outcome);
            };
            if error.is_held() || is_interrupted(&error) {
                return None;
            }
            tracing::debug!(%error, path = display_path(&self.path), "transfer failed");

            let has_progressed = outcome.uncounted_bytes > bytes_before;
            if self.copy.to == Side::Remote && error.kind() == ErrorKind::NoSpace && has_progressed
            {
                outcome.rejection = Some((Instant::now(), error.to_string()));
            }

            // If the server responds and nothing has moved, the error concerns only this file.
            if self.stop.is_set()
                || !is_server_failure(&error)
                || (!has_progressed && self.origin.project().is_ok())
            {
                return Some(outcome);
            }
            // Maximum jitter yields the full delay.
            self.stop.pause(retry.next_delay(u32::MAX));
        }
    }

    fn upload(&self, outcome: &mut Outcome) -> Result<()> {
        let file = ComparedFile {
            root: &self.root,
            path: &self.path,
            change_token: self.copy.change_token,
        };
        std::thread::scope(|scope| {
            let mut chunks = ChunkBatch::new(scope, self.origin, self.uplink, &|_| {});
            let content = chunks.add_file(&file, self.copy.remote.as_ref(), &self.listed);
            let uploaded = content.and_then(|content| chunks.flush().map(|()| content));

            outcome.uncounted_bytes += chunks.sent_bytes();
            chunks.check_file(&self.path)?;
            outcome.uploaded = Some(uploaded?);
            Ok(())
        })
    }

    fn download(&self, outcome: &mut Outcome) -> Result<()> {
        let Some((node, content)) = self.copy.remote_file() else {
            return Ok(());
        };
        self.listed.check()?;
        let (_, partial) = self.root.open_staging_file(&self.path, content)?;
        let check_space = |bytes| self.root.check_space(&self.path, bytes);
        let download = Download::new(self.origin, node, content)?
            .reporting_to(&self.listed)
            .checking_space(&check_space);

        // Starting over for each version would never finish a file that is saved often.
        if let Some((_, old_content)) = self.superseded.as_ref().and_then(PlannedCopy::remote_file)
            && old_content != content
        {
            let (entry, old) = self.root.open_staging_file(&self.path, old_content)?;
            download.find_missing(partial.file())?;
            download.reuse_chunks_from(old.file(), partial.file())?;
            entry
                .remove()
                .map_err(|e| LocalRoot::io_error(&self.path, e))?;
        }

        let control = DownloadControl {
            job: self,
            download: &download,
        };
        let received =
            Receiver::new(self.origin, MAX_THREADS).receive(&download, partial.file(), &control);
        outcome.uncounted_bytes += download.received_bytes();
        received
    }
}

struct DownloadControl<'a> {
    job: &'a Job<'a>,
    download: &'a Download<'a>,
}

impl ReceiveControl for DownloadControl<'_> {
    fn prepare(&self) -> Result<Option<File>> {
        let Job { root, path, .. } = self.job;
        root.check_space(
            path,
            self.download.size_bytes() - self.download.done_bytes(),
        )?;
        Ok(root.entry(path).and_then(|entry| entry.open()).ok())
    }

    fn admit(&self) -> Result<Cancel> {
        self.job.stop.scope(stop::check)?;
        self.job.listed.admit()
    }
}
