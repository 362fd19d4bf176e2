//! Fetches pinned files and new versions of recently opened files, and stops fetching files that
//! are deleted, or that the device's rules exclude.
//!
//! The whole tree is scanned at startup and whenever the rules change. Otherwise only changed nodes
//! are examined. A failed task never delays the others.
//!
//! A pinned file that is incomplete is always either ahead of the scan or in the fetcher's queue.
//! [`Pinner::state`] therefore needs to read neither the catalog nor the cache.

use larder_core::{Error, ErrorKind, Name, NodeId, Result, existing};
use larder_drive::fetch::{FetchFailure, TRANSIENT_PATIENCE};
use larder_drive::{
    CommitEvent, DeviceRules, Drive, Fetcher, Frontend, NodePath, PinOutcome, Placements,
    Stoppable, Subscription, Worker, is_in_tree,
};
use larder_policy::retry::{MAX_SYNC_DELAY, Retry};
use larder_policy::selective_sync::Placement;
use larder_rest_proto::PinState;
use larder_store::catalog::PAGE_SIZE;
use larder_store::workers::{Pool, Task};
use larder_store::{CatalogChange, DirEntry};
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Maximum number of queued changed nodes, and of failed tasks awaiting a retry. Beyond this, the
/// whole tree is rescanned.
const MAX_QUEUED_NODES: usize = 65_536;
/// With this many failed tasks, the scan pauses until they are retried, because the server or the
/// disk is probably the common cause.
const MAX_FAILED_TASKS: usize = 1000;
/// The pause before a retry when too many files are being fetched.
const QUEUE_FULL_DELAY: Duration = Duration::from_millis(250);

static POOL: Pool = Pool::new("larder-pin", 2, 64);

/// Fetches pinned files in the background until stopped.
pub struct Pinner {
    worker: Worker<PinTask>,
    drive: Arc<Drive>,
    placements: Arc<Placements>,
    queue: Arc<ScanQueue>,
    _changes: Subscription,
}

struct PinTask {
    drive: Arc<Drive>,
    placements: Arc<Placements>,
    queue: Arc<ScanQueue>,
}

struct ScanQueue {
    state: Mutex<ScanState>,
    task: Task,
}

struct ScanState {
    needs_full_scan: bool,
    nodes: VecDeque<NodeId>,
    /// The nodes that have lost a name, which may end their fetches.
    unlinked: Vec<NodeId>,
    /// The rules with which the last full scan started.
    scanned_rules: Arc<DeviceRules>,
    /// The scan rests until this time, because the fetcher's queue is full.
    resume_at: Option<Instant>,
    /// Since when tasks have been failing although the server is reachable.
    failing_since: Option<Instant>,
    /// Why tasks are failing, once the user should know.
    failure: Option<FetchFailure>,
    /// Failed tasks. They are retried after all others.
    failed: VecDeque<ScanTask>,
    retry: Retry,
    /// The time of the next retry; `None` if nothing has failed since the last one.
    retry_at: Option<Instant>,
    /// True while the pinner waits without any task.
    is_waiting: bool,
    stopped: bool,
}

/// The unscanned rest of a folder: the entries after a name.
struct FolderCursor {
    folder: NodeId,
    after: Option<Name>,
}

/// The next scan task.
enum ScanTask {
    FullScan,
    Unlinked(Vec<NodeId>),
    Node(NodeId),
    Folder(FolderCursor),
}

impl ScanQueue {
    /// Creates a queue that starts with a full scan.
    fn new() -> Self {
        let state = ScanState {
            needs_full_scan: true,
            nodes: VecDeque::new(),
            unlinked: Vec::new(),
            scanned_rules: Arc::default(),
            resume_at: None,
            failing_since: None,
            failure: None,
            failed: VecDeque::new(),
            retry: Retry::new(MAX_SYNC_DELAY),
            retry_at: None,
            is_waiting: false,
            stopped: false,
        };
        Self {
            state: Mutex::new(state),
            task: Task::new(&POOL),
        }
    }

    fn request_full_scan(&self) {
        self.state.lock().needs_full_scan = true;
        self.task.wake();
    }

    fn on_event(&self, event: &CommitEvent<'_>, drive: &Drive, placements: &Placements) {
        // An event without changes means that records, such as the rules, have changed.
        if event.changes.is_empty() {
            return self.request_full_scan();
        }

        // What is written through a mount is already on this device.
        let may_replace_opened =
            event.frontend != Frontend::Mount && !drive.opened_files().is_empty();
        let may_start_fetch = may_replace_opened || placements.current().has_pins();
        let may_end_fetch = may_start_fetch || drive.fetcher().is_some_and(Fetcher::has_unfinished);

        let mut state = self.state.lock();
        for change in event.changes {
            match change {
                CatalogChange::Linked { node, .. } | CatalogChange::Content(node)
                    if may_start_fetch =>
                {
                    state.nodes.push_back(*node);
                }
                CatalogChange::Unlinked { node, .. } if may_end_fetch => state.unlinked.push(*node),
                _ => {}
            }
        }
        let queued = state.nodes.len() + state.unlinked.len();
        if queued > MAX_QUEUED_NODES {
            state.nodes.clear();
            state.unlinked.clear();
            state.needs_full_scan = true;
        }
        drop(state);

        // Wake the pinner only if there is work for it. Waking it for each of thousands of changes
        // would cost as much as the changes themselves.
        if queued > 0 {
            self.task.wake();
        }
    }

    /// Returns the next task: changed nodes first, then the folders in `pending_folders`, then
    /// failed tasks. Returns `None` if none is due, or if the pinner has been stopped.
    fn next(&self, pending_folders: &mut Vec<FolderCursor>) -> Option<ScanTask> {
        let mut state = self.state.lock();
        state.is_waiting = false;
        if state.stopped {
            return None;
        }
        if state.needs_full_scan {
            state.needs_full_scan = false;
            state.nodes.clear();
            state.unlinked.clear();
            state.resume_at = None;
            state.failed.clear();
            state.retry_at = None;
            state.retry.succeeded();
            *pending_folders = vec![FolderCursor {
                folder: NodeId::ROOT,
                after: None,
            }];
            return Some(ScanTask::FullScan);
        }

        if !state.unlinked.is_empty() {
            return Some(ScanTask::Unlinked(std::mem::take(&mut state.unlinked)));
        }
        if state.resume_at.is_some_and(|at| Instant::now() < at) {
            return None;
        }
        state.resume_at = None;

        if let Some(node) = state.nodes.pop_front() {
            return Some(ScanTask::Node(node));
        }
        if state.failed.len() < MAX_FAILED_TASKS
            && let Some(folder) = pending_folders.pop()
        {
            return Some(ScanTask::Folder(folder));
        }

        if state.retry_at.is_some_and(|at| Instant::now() < at) {
            return None;
        }
        state.retry_at = None;
        state.is_waiting = state.failed.is_empty();
        state.failed.pop_front()
    }

    /// Queues a failed task for a retry. Tasks that fail before that retry share the same delay.
    fn retry_later(&self, task: ScanTask, jitter: u32) {
        let mut state = self.state.lock();
        state.failed.push_back(task);
        state.needs_full_scan |= state.failed.len() > MAX_QUEUED_NODES;
        if state.retry_at.is_none() {
            let pause = state.retry.next_delay(jitter);
            state.retry_at = Some(Instant::now() + pause);
        }
    }

    /// Resets the backoff, unless something has failed since the last retry.
    fn succeeded(&self) {
        let mut state = self.state.lock();
        if state.retry_at.is_none() {
            state.retry.succeeded();
        }
        if state.failed.is_empty() {
            state.failing_since = None;
            state.failure = None;
        }
    }
}

impl Pinner {
    /// Starts fetching the files that the rules of `drive` pin. Returns `None` if it has no rules.
    pub fn start(drive: Arc<Drive>) -> Result<Option<Self>> {
        let Some(placements) = drive.placements().cloned() else {
            return Ok(None);
        };
        let queue = Arc::new(ScanQueue::new());
        let notified = queue.clone();
        let rules = placements.clone();
        let weak_drive = Arc::downgrade(&drive);
        let on_event = move |event: &CommitEvent<'_>| {
            if let Some(drive) = weak_drive.upgrade() {
                notified.on_event(event, &drive, &rules);
            }
        };
        let changes = drive.subscribers().subscribe(Box::new(on_event), None);
        if let Some(fetcher) = drive.fetcher() {
            // Any number of files may contain the damaged chunk.
            let queue = Arc::downgrade(&queue);
            fetcher.set_damage_listener(move || {
                if let Some(queue) = queue.upgrade() {
                    queue.request_full_scan();
                }
            });
        }

        let shared = Arc::new(PinTask {
            drive,
            placements,
            queue,
        });
        let mut pending_folders = Vec::new();
        let step = move |task: &PinTask| task.step(&mut pending_folders);
        let worker = Worker::attach(shared.queue.task, &shared, step)?;
        shared.queue.task.wake();
        Ok(Some(Self {
            worker,
            drive: shared.drive.clone(),
            placements: shared.placements.clone(),
            queue: shared.queue.clone(),
            _changes: changes,
        }))
    }

    /// Returns true if every pinned file that is not on this device has been queued for fetching.
    pub fn is_idle(&self) -> bool {
        // New versions and new rules are visible a moment before the pinner is notified.
        if self.drive.subscribers().has_pending_notification() {
            return false;
        }
        let rules = self.placements.current();

        let state = self.queue.state.lock();
        let has_work = !state.is_waiting || state.needs_full_scan || !state.nodes.is_empty();
        !has_work && state.scanned_rules.text == rules.text
    }

    /// Returns whether all pinned files that the mirror knows of are on this device.
    pub fn state(&self) -> PinState {
        if !self.placements.current().has_pins() {
            return PinState::None;
        }

        // Files pass from the scan to the fetcher, so look at them in that order.
        let is_idle = self.is_idle();
        let fetcher = self.drive.fetcher();
        let fetches = fetcher.map(Fetcher::pinned_fetches).unwrap_or_default();
        if fetches.failing > 0 || self.failure().is_some() {
            PinState::Blocked
        } else if fetches.files > 0 {
            PinState::Fetching
        } else if is_idle {
            PinState::Complete
        } else {
            PinState::Checking
        }
    }

    /// Returns why the pinned files cannot be determined, unless the device is simply offline.
    pub fn failure(&self) -> Option<FetchFailure> {
        self.queue.state.lock().failure.clone()
    }

    /// Retries the scans and fetches that are backing off after an error.
    pub fn retry_now(&self) {
        self.queue.state.lock().retry_at = None;
        self.queue.task.wake();
        if let Some(fetcher) = self.drive.fetcher() {
            fetcher.retry_now();
        }
    }

    /// Stops the pinner. The caller must abort any server request in progress.
    pub fn stop(&self) {
        let was_running = !self.queue.state.lock().stopped;
        self.worker.shut_down();
        if was_running && let Err(error) = self.drive.opened_files().save() {
            tracing::debug!(%error, "failed to store the recently opened files");
        }
    }
}

impl Drop for Pinner {
    fn drop(&mut self) {
        self.stop();
    }
}

impl Stoppable for PinTask {
    fn stop(&self) {
        self.queue.state.lock().stopped = true;
    }
}

impl PinTask {
    /// Runs the next scan task, and returns when another one may be due.
    fn step(&self, pending_folders: &mut Vec<FolderCursor>) -> Option<Instant> {
        let Some(task) = self.queue.next(pending_folders) else {
            let state = self.queue.state.lock();
            return if state.stopped {
                None
            } else {
                state.resume_at.or(state.retry_at)
            };
        };

        let _span = tracing::debug_span!("pin").entered();
        let outcome = match &task {
            // `next` has already queued the root folder, which starts the scan itself.
            ScanTask::FullScan => self.start_full_scan(),
            ScanTask::Unlinked(nodes) => self.review_unlinked(nodes),
            ScanTask::Node(id) => self.scan_node(*id, pending_folders),
            ScanTask::Folder(cursor) => self.scan_page(cursor, pending_folders),
        };
        match outcome {
            Err(error) => self.retry_later(task, &error),
            Ok(()) => self.queue.succeeded(),
        }
        Some(Instant::now())
    }

    /// Schedules a retry of just the failed task. The rest of the scan is not repeated, because the
    /// server may be unreachable for days.
    fn retry_later(&self, task: ScanTask, error: &Error) {
        tracing::debug!(%error, "failed to apply the pin rules");
        self.queue.retry_later(task, self.drive.jitter());

        let is_connected = self.drive.fetcher().is_some_and(Fetcher::is_connected);
        let is_reported = is_connected || !error.is_transient();
        let mut state = self.queue.state.lock();
        if !is_reported || !state.scanned_rules.has_pins() {
            state.failing_since = None;
            state.failure = None;
            return;
        }
        let since = *state.failing_since.get_or_insert_with(Instant::now);
        if !error.is_transient() || since.elapsed() >= TRANSIENT_PATIENCE {
            state.failure.get_or_insert_with(|| error.into());
        }
    }

    /// Queues the recently opened files that have changed, and ends the fetches that are no longer
    /// wanted.
    fn start_full_scan(&self) -> Result<()> {
        let rules = self.placements.current();
        let newer_versions = self.drive.opened_files().newer_versions();
        let mut state = self.queue.state.lock();
        let has_new_rules = state.scanned_rules.text != rules.text;
        state.scanned_rules = rules;
        state.nodes.extend(newer_versions);
        drop(state);

        let Some(fetcher) = self.drive.fetcher() else {
            return Ok(());
        };
        self.review(fetcher)?;
        if has_new_rules {
            // Removing one pin may have made room for the others.
            fetcher.retry_now();
        }
        Ok(())
    }

    /// Reviews the fetches if the deletion or move of `nodes` may concern any of them.
    fn review_unlinked(&self, nodes: &[NodeId]) -> Result<()> {
        let Some(fetcher) = self.drive.fetcher() else {
            return Ok(());
        };
        let has_entries = |id| {
            let listed = self.drive.catalog().list_local(id, None, 1);
            listed.map_or_else(
                |error| error.kind() != ErrorKind::NotADirectory,
                |entries| !entries.is_empty(),
            )
        };
        let may_be_fetched = |id: &NodeId| fetcher.is_unfinished(*id) || has_entries(*id);

        if fetcher.has_unfinished() && nodes.iter().any(may_be_fetched) {
            self.review(fetcher)?;
        }
        Ok(())
    }

    /// Stops fetching deleted and excluded files, even if a user requested them, and files that
    /// were being fetched only for a pin that no longer applies.
    fn review(&self, fetcher: &Fetcher) -> Result<()> {
        for id in fetcher.unfinished() {
            if matches!(self.placement(id), Ok(Placement::OnDemand)) {
                fetcher.unpin(id);
            }
        }

        let was_opened = |id| {
            let node = self.drive.catalog().node(id);
            node.is_ok_and(|node| self.drive.opened_files().contains(&node))
        };
        fetcher.retain(|id, is_unrequested| match self.placement(id) {
            Ok(Placement::Excluded) => false,
            Ok(Placement::OnDemand) => !is_unrequested || was_opened(id),
            Ok(Placement::Pinned) | Err(_) => true,
        })
    }

    /// Returns the placement of a file, which is pinned if any of its names is. A deleted file
    /// counts as excluded.
    fn placement(&self, id: NodeId) -> Result<Placement> {
        let catalog = self.drive.catalog();
        if !is_in_tree(catalog, id)? {
            return Ok(Placement::Excluded);
        }
        let node = catalog.node(id)?;
        let names = match node.name {
            Some(name) if node.nlink == 1 => vec![(node.parent, name)],
            _ => catalog.names(id)?,
        };

        let rules = self.placements.current();
        let mut placement = Placement::Excluded;
        for (parent, name) in names {
            let path = NodePath::for_folder(catalog, parent)?
                .into_path()
                .join(name);
            match rules.decide(&path, node.kind).placement {
                Placement::Pinned => return Ok(Placement::Pinned),
                Placement::OnDemand => placement = Placement::OnDemand,
                Placement::Excluded => {}
            }
        }
        Ok(placement)
    }

    /// Handles a new or changed node.
    fn scan_node(&self, id: NodeId, pending_folders: &mut Vec<FolderCursor>) -> Result<()> {
        let node = existing(self.drive.catalog().node(id))?.filter(|node| node.nlink > 0);
        let Some(node) = node else { return Ok(()) };
        let has_pins = self.placements.current().has_pins();
        if node.is_folder() && has_pins {
            pending_folders.push(FolderCursor {
                folder: id,
                after: None,
            });
        }

        let is_newer_version = self.drive.opened_files().is_newer_version(&node);
        if !node.is_file() || !(has_pins || is_newer_version) {
            return Ok(());
        }
        match self.placement(id)? {
            Placement::Pinned => self.queue_file(id, Fetcher::pin),
            Placement::OnDemand if is_newer_version => {
                self.queue_file(id, Fetcher::request_in_background)
            }
            Placement::OnDemand | Placement::Excluded => Ok(()),
        }
    }

    /// Fetches the pinned files in the next page of a folder, and adds the remainder of the folder
    /// and its subfolders to `pending_folders`.
    fn scan_page(
        &self,
        cursor: &FolderCursor,
        pending_folders: &mut Vec<FolderCursor>,
    ) -> Result<()> {
        let listed = self.list_with_pins(cursor.folder, cursor.after.as_ref())?;
        let Some((last, _)) = listed.last() else {
            return Ok(());
        };
        pending_folders.push(FolderCursor {
            folder: cursor.folder,
            after: Some(last.name.clone()),
        });

        for (entry, is_pinned) in listed {
            let id = entry.node.id;
            if entry.node.is_folder() {
                pending_folders.push(FolderCursor {
                    folder: id,
                    after: None,
                });
            } else if is_pinned {
                let queued = self.queue_file(id, Fetcher::pin);
                // A file that fails must not stop the others.
                if let Err(error) = queued {
                    self.retry_later(ScanTask::Node(id), &error);
                }
            }
        }
        Ok(())
    }

    /// Returns the next page of a folder, with a flag on each entry that is a pinned file. Empty at
    /// the end of the folder.
    fn list_with_pins(
        &self,
        folder: NodeId,
        after: Option<&Name>,
    ) -> Result<Vec<(DirEntry, bool)>> {
        let device_rules = self.placements.current();
        let listed = NodePath::for_folder(self.drive.catalog(), folder).and_then(|node_path| {
            let path = node_path.into_path();
            if device_rules.rules.may_pin_below(&path) {
                Ok((self.drive.tree().list(folder, after, PAGE_SIZE)?, path))
            } else {
                Ok((Vec::new(), path))
            }
        });
        let (listed, path) = match listed {
            Err(error)
                if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) =>
            {
                return Ok(Vec::new());
            }
            listed => listed?,
        };

        let with_pins = listed.into_iter().map(|entry| {
            let decision = device_rules.decide(&path.join(entry.name.clone()), entry.node.kind);
            let is_pinned = entry.node.is_file() && decision.placement == Placement::Pinned;
            (entry, is_pinned)
        });
        Ok(with_pins.collect())
    }

    /// Passes a file to the fetcher with `request`, or keeps it for later if the queue is full.
    fn queue_file(
        &self,
        id: NodeId,
        request: fn(&Fetcher, NodeId) -> Result<PinOutcome>,
    ) -> Result<()> {
        let Some(fetcher) = self.drive.fetcher() else {
            return Ok(());
        };
        let outcome = request(fetcher, id)?;
        if outcome == PinOutcome::QueueFull {
            let mut state = self.queue.state.lock();
            state.nodes.push_back(id);
            state.resume_at = Some(Instant::now() + QUEUE_FULL_DELAY);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn folder(id: u64) -> FolderCursor {
        FolderCursor {
            folder: NodeId(id),
            after: None,
        }
    }

    /// Returns the id of the next task's node or folder, or 0 for a full scan.
    fn next(queue: &ScanQueue, pending_folders: &mut Vec<FolderCursor>) -> u64 {
        match queue.next(pending_folders).expect("the queue is running") {
            ScanTask::FullScan => 0,
            ScanTask::Unlinked(nodes) => nodes[0].0,
            ScanTask::Node(id) => id.0,
            ScanTask::Folder(cursor) => cursor.folder.0,
        }
    }

    #[test]
    fn failed_task_does_not_delay_others() {
        let queue = ScanQueue::new();
        let mut pending_folders = Vec::new();
        assert_eq!(
            [
                next(&queue, &mut pending_folders),
                next(&queue, &mut pending_folders)
            ],
            [0, NodeId::ROOT.0]
        );
        queue.retry_later(ScanTask::Folder(folder(7)), 0);
        // Far enough in the future that the retry never happens during the test.
        queue.state.lock().retry_at = Some(Instant::now() + Duration::from_secs(3600));
        pending_folders.push(folder(8));
        assert_eq!(next(&queue, &mut pending_folders), 8, "the scan continues");
        queue.state.lock().nodes.push_back(NodeId(9));
        assert_eq!(
            next(&queue, &mut pending_folders),
            9,
            "a new file does not wait"
        );
        queue.state.lock().retry_at = Some(Instant::now());
        assert_eq!(
            next(&queue, &mut pending_folders),
            7,
            "it is retried when nothing else is left"
        );
        queue.retry_later(ScanTask::Folder(folder(7)), u32::MAX);
        queue.state.lock().needs_full_scan = true;
        assert_eq!(
            next(&queue, &mut pending_folders),
            0,
            "new rules do not wait"
        );
    }

    #[test]
    fn the_scan_waits_for_retries_after_many_failures() {
        let queue = ScanQueue::new();
        let mut pending_folders = Vec::new();
        assert_eq!(next(&queue, &mut pending_folders), 0);
        pending_folders = vec![folder(8)];
        (0..MAX_FAILED_TASKS as u64)
            .for_each(|id| queue.retry_later(ScanTask::Node(NodeId(100 + id)), 0));
        queue.state.lock().retry_at = Some(Instant::now());
        assert_eq!(next(&queue, &mut pending_folders), 100);
        assert_eq!(
            next(&queue, &mut pending_folders),
            8,
            "the number of failures is below the limit again"
        );
    }
}
