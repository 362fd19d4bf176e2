//! Keeps pinned files on a device, and stops fetching files that its rules exclude. Scans everything at the
//! start and when rules change; otherwise looks only at changed nodes. A failed task never delays the others.

use larder_core::{DrivePath, Error, ErrorKind, Name, NodeId, Result, existing};
use larder_drive::{CommitEvent, Drive, NodePath, Pinned, Placements, Stoppable, Subscription, Worker};
use larder_policy::retry::{Retry, SYNC_CEILING};
use larder_policy::rules::Placement;
use larder_store::catalog::PAGE;
use larder_store::{CatalogChange, DirEntry};
use parking_lot::{Condvar, Mutex};
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The most changed nodes in the queue, and the most failures that wait for a retry. Beyond that, everything
/// is scanned again.
const CHANGED_MAX: usize = 65_536;
/// The number of failures from which on the scan waits for their retries: the server or the disk is probably
/// the cause of all.
const FAILED_MAX: usize = 1000;
/// The pause before a retry when too many files are being fetched.
const FULL: Duration = Duration::from_millis(250);

/// Fetches pinned files on a thread of its own until it is ended.
pub struct Pinner {
    worker: Worker<PinTask>,
    _changes: Subscription,
}

struct PinTask {
    drive: Arc<Drive>,
    placements: Arc<Placements>,
    queue: Arc<ScanQueue>,
}

struct ScanQueue {
    state: Mutex<ScanState>,
    changed: Condvar,
}

struct ScanState {
    all: bool,
    nodes: VecDeque<NodeId>,
    /// Failed tasks. They are retried after all others.
    failed: VecDeque<Next>,
    retry: Retry,
    /// The time of the next retry; `None` if nothing has failed since the last one.
    retry_at: Option<Instant>,
    ended: bool,
}

/// The unscanned rest of a folder: the entries after a name.
struct FolderCursor {
    folder: NodeId,
    after: Option<Name>,
}

/// The next thing to look at.
enum Next {
    Everything,
    Node(NodeId),
    Folder(FolderCursor),
}

/// The reason why a scan stopped early.
enum Stop {
    /// Everything has to be scanned again, or the pinner has ended.
    Restart,
    Failed(Error),
}

impl From<Error> for Stop {
    fn from(error: Error) -> Self {
        Stop::Failed(error)
    }
}

impl ScanQueue {
    /// Creates a queue that begins with everything.
    fn new() -> Self {
        let state = ScanState {
            all: true,
            nodes: VecDeque::new(),
            failed: VecDeque::new(),
            retry: Retry::new(SYNC_CEILING),
            retry_at: None,
            ended: false,
        };
        Self { state: Mutex::new(state), changed: Condvar::new() }
    }

    fn on_event(&self, event: &CommitEvent<'_>, placements: &Placements) {
        let mut state = self.state.lock();
        if event.changes.is_empty() {
            state.all = true;
        } else if placements.current().rules.may_pin_below(&DrivePath::default()) {
            state.nodes.extend(event.changes.iter().filter_map(|change| match change {
                CatalogChange::Named { node, .. } | CatalogChange::Content(node) => Some(*node),
                CatalogChange::Unnamed { .. }
                | CatalogChange::Attrs(_)
                | CatalogChange::Record { .. }
                | CatalogChange::Lock(_) => None,
            }));
            if state.nodes.len() > CHANGED_MAX {
                state.nodes.clear();
                state.all = true;
            }
        }
        // Waking the thread for each of thousands of changes would cost as much as the changes.
        let is_idle = !state.all && state.nodes.is_empty();
        drop(state);
        if !is_idle {
            self.changed.notify_all();
        }
    }

    /// Returns the next task: first the changed nodes, then the `rest`, then the failed tasks. Waits if there
    /// is nothing; returns `None` once the pinner has ended.
    fn next(&self, rest: &mut Vec<FolderCursor>) -> Option<Next> {
        let mut state = self.state.lock();
        loop {
            if state.ended {
                return None;
            }
            if std::mem::take(&mut state.all) {
                state.nodes.clear();
                state.failed.clear();
                state.retry_at = None;
                state.retry.succeeded();
                *rest = vec![FolderCursor { folder: NodeId::ROOT, after: None }];
                return Some(Next::Everything);
            }
            let next = match state.nodes.pop_front() {
                Some(node) => Some(Next::Node(node)),
                None if state.failed.len() < FAILED_MAX => rest.pop().map(Next::Folder),
                None => None,
            };
            if next.is_some() {
                return next;
            }
            let pause_end = state.retry_at.filter(|at| Instant::now() < *at);
            if state.failed.is_empty() {
                self.changed.wait(&mut state);
            } else if let Some(end) = pause_end {
                self.changed.wait_until(&mut state, end);
            } else {
                state.retry_at = None;
                return state.failed.pop_front();
            }
        }
    }

    /// Queues a failed task for a retry. Tasks that fail before the retry share its pause.
    fn set_aside(&self, next: Next, jitter: u32) {
        let mut state = self.state.lock();
        state.failed.push_back(next);
        state.all |= state.failed.len() > CHANGED_MAX;
        if state.retry_at.is_none() {
            let pause = state.retry.next_delay(jitter);
            state.retry_at = Some(Instant::now() + pause);
        }
    }

    /// Ends the back-off, unless something has failed since the last retry.
    fn succeeded(&self) {
        let mut state = self.state.lock();
        if state.retry_at.is_none() {
            state.retry.succeeded();
        }
    }

    fn pause(&self, pause: Duration) {
        let mut state = self.state.lock();
        self.changed.wait_while_for(&mut state, |state| !state.ended && !state.all, pause);
    }

    fn check(&self) -> Result<(), Stop> {
        let state = self.state.lock();
        if state.all || state.ended { Err(Stop::Restart) } else { Ok(()) }
    }
}

impl Pinner {
    /// Starts fetching the files that the rules of `drive` pin. Returns `None` if it has no rules.
    pub fn start(drive: Arc<Drive>) -> Result<Option<Self>> {
        let Some(placements) = drive.placements().cloned() else { return Ok(None) };
        let queue = Arc::new(ScanQueue::new());
        let notified = queue.clone();
        let rules = placements.clone();
        let changes =
            drive.subscribers().subscribe(Box::new(move |event| notified.on_event(event, &rules)), None);
        let shared = Arc::new(PinTask { drive, placements, queue });
        let worker = Worker::spawn("larder-pin", &shared, PinTask::run)?;
        Ok(Some(Self { worker, _changes: changes }))
    }

    /// Ends the thread. The caller has to end a running request to the server.
    pub fn end(&self) {
        self.worker.end();
    }
}

impl Stoppable for PinTask {
    fn stop(&self) {
        self.queue.state.lock().ended = true;
        self.queue.changed.notify_all();
    }
}

impl PinTask {
    fn run(&self) {
        let mut rest = Vec::new();
        while let Some(next) = self.queue.next(&mut rest) {
            let _span = tracing::debug_span!("pin").entered();
            let outcome = match &next {
                Next::Everything => self.let_go(),
                Next::Node(id) => self.node(*id, &mut rest),
                Next::Folder(part) => self.page(part, &mut rest),
            };
            match outcome {
                Err(Stop::Failed(error)) => self.set_aside(next, &error),
                Ok(()) | Err(Stop::Restart) => self.queue.succeeded(),
            }
        }
    }

    /// Retries only the failed tasks, and keeps the results of the scan: without the server this may fail for
    /// days.
    fn set_aside(&self, next: Next, error: &Error) {
        tracing::debug!(%error, "applying the rules for pinned files failed");
        self.queue.set_aside(next, self.drive.jitter());
    }

    /// Stops fetching excluded files, also those that a user requested, and files that were only pinned and
    /// no longer are.
    fn let_go(&self) -> Result<(), Stop> {
        let Some(fetch) = self.drive.fetching() else { return Ok(()) };
        fetch.let_go(|id, is_pinned| match self.placement(id) {
            Ok(Placement::Excluded) => false,
            Ok(Placement::OnDemand) => !is_pinned,
            Ok(Placement::Pinned) | Err(_) => true,
        })?;
        Ok(())
    }

    fn placement(&self, id: NodeId) -> Result<Placement> {
        let node = self.drive.catalog().node(id)?;
        Ok(self.placements.decide(self.drive.catalog(), &node)?.placement)
    }

    /// Looks at a new or changed node.
    fn node(&self, id: NodeId, rest: &mut Vec<FolderCursor>) -> Result<(), Stop> {
        let node = existing(self.drive.catalog().node(id))?.filter(|node| node.nlink > 0);
        let Some(node) = node else { return Ok(()) };
        if node.is_folder() {
            rest.push(FolderCursor { folder: id, after: None });
            return Ok(());
        }
        let is_pinned = node.is_file() && self.placement(id)? == Placement::Pinned;
        if is_pinned { self.queue_file(id) } else { Ok(()) }
    }

    /// Fetches the pinned files among the next entries of a folder. Adds the rest of it and its subfolders to
    /// `rest`.
    fn page(&self, part: &FolderCursor, rest: &mut Vec<FolderCursor>) -> Result<(), Stop> {
        let listed = self.pinned_in(part.folder, part.after.as_ref())?;
        let Some((last, _)) = listed.last() else { return Ok(()) };
        rest.push(FolderCursor { folder: part.folder, after: Some(last.name.clone()) });
        for (entry, is_pinned) in listed {
            let id = entry.node.id;
            if entry.node.is_folder() {
                rest.push(FolderCursor { folder: id, after: None });
            } else if is_pinned {
                match self.queue_file(id) {
                    // A file that fails must not stop the others.
                    Err(Stop::Failed(error)) => self.set_aside(Next::Node(id), &error),
                    kept => kept?,
                }
            }
        }
        Ok(())
    }

    /// Returns the next entries of a folder, each with true if it is a pinned file. Empty at the end.
    fn pinned_in(&self, folder: NodeId, after: Option<&Name>) -> Result<Vec<(DirEntry, bool)>> {
        let device_rules = self.placements.current();
        let listed = NodePath::of_folder(self.drive.catalog(), folder).and_then(|place| {
            let path = place.path();
            if device_rules.rules.may_pin_below(&path) {
                Ok((self.drive.tree().list(folder, after, PAGE)?, path))
            } else {
                Ok((Vec::new(), path))
            }
        });
        let (listed, path) = match listed {
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
                return Ok(Vec::new());
            }
            listed => listed?,
        };
        let pinned = |entry: DirEntry| {
            let decision = device_rules.decide(&path.join(entry.name.clone()), entry.node.kind);
            let is_pinned = entry.node.is_file() && decision.placement == Placement::Pinned;
            (entry, is_pinned)
        };
        Ok(listed.into_iter().map(pinned).collect())
    }

    /// Queues the missing chunks of a file for fetching. Waits while too many files are queued.
    fn queue_file(&self, id: NodeId) -> Result<(), Stop> {
        let Some(fetch) = self.drive.fetching() else { return Ok(()) };
        while fetch.pin(id)? == Pinned::Full {
            self.queue.pause(FULL);
            self.queue.check()?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn folder(id: u64) -> FolderCursor {
        FolderCursor { folder: NodeId(id), after: None }
    }

    /// Returns the id of the next node or folder; 0 for everything.
    fn next(queue: &ScanQueue, rest: &mut Vec<FolderCursor>) -> u64 {
        match queue.next(rest).expect("the queue has not ended") {
            Next::Everything => 0,
            Next::Node(id) => id.0,
            Next::Folder(part) => part.folder.0,
        }
    }

    #[test]
    fn a_failure_delays_nothing_but_its_own_retry() {
        let queue = ScanQueue::new();
        let mut rest = Vec::new();
        assert_eq!([next(&queue, &mut rest), next(&queue, &mut rest)], [0, NodeId::ROOT.0]);
        queue.set_aside(Next::Folder(folder(7)), 0);
        // No test waits that long.
        queue.state.lock().retry_at = Some(Instant::now() + Duration::from_secs(3600));
        rest.push(folder(8));
        assert_eq!(next(&queue, &mut rest), 8, "the scan goes on");
        queue.state.lock().nodes.push_back(NodeId(9));
        assert_eq!(next(&queue, &mut rest), 9, "a new file does not wait");
        queue.state.lock().retry_at = Some(Instant::now());
        assert_eq!(next(&queue, &mut rest), 7, "it is retried when nothing else is left");
        queue.set_aside(Next::Folder(folder(7)), u32::MAX);
        queue.state.lock().all = true;
        assert_eq!(next(&queue, &mut rest), 0, "new rules do not wait");
    }

    #[test]
    fn the_scan_waits_for_retries_after_many_failures() {
        let queue = ScanQueue::new();
        let mut rest = Vec::new();
        assert_eq!(next(&queue, &mut rest), 0);
        rest = vec![folder(8)];
        (0..FAILED_MAX as u64).for_each(|id| queue.set_aside(Next::Node(NodeId(100 + id)), 0));
        assert_eq!(next(&queue, &mut rest), 100);
        assert_eq!(next(&queue, &mut rest), 8, "one less has failed");
    }
}
