//! Follows the server's change feed and applies it to the device's mirror. The follower also keeps
//! requesting the initial range of node ids, if the server denied it when the mirror was opened.
//! While it is connected, it applies the server's locks to the drive.
//!
//! A follower does not wait for notifications itself. The device receives them for all projects,
//! and passes them on. An idle or disconnected project therefore has no thread and no timer.

use crate::conflict::recover_lost_files;
use crate::crawler::NamespaceCrawler;
use crate::document_locks::DocumentLocks;
use crate::{Mirror, SyncDeps};
use larder_core::{Error, ErrorCode, ErrorKind, NodeId, Result, Timestamp};
use larder_device_proto::{WirePosition, WireSpace, WireUnchanged, encode_cursor, parse_cursor};
use larder_drive::{Stoppable, Worker};
use larder_policy::Tick;
use larder_policy::retry::{MAX_SYNC_DELAY, Retry};
use larder_store::CatalogChange;
use larder_store::workers::{Pool, Task};
use parking_lot::Mutex;
use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

/// Maximum number of changes applied in one commit.
const CHANGES_PER_COMMIT: usize = 1000;
/// The longest wait before asking whether a lock has expired.
const MAX_LOCK_WAIT: Duration = Duration::from_secs(300);
/// The shortest wait before asking whether a lock has expired.
const MIN_LOCK_WAIT: Duration = Duration::from_secs(5);
/// Maximum number of removed files and folders counted during reconciliation.
const MAX_REMOVED_TRACKED: usize = 65_536;

static FOLLOW_POOL: Pool = Pool::new("larder-follow", 2, 16);
/// Reconciling can take minutes, so it must not occupy the threads of [`FOLLOW_POOL`].
static RECONCILE_POOL: Pool = Pool::new("larder-compare", 1, 4);

/// The source of a follower's notifications.
pub trait FeedNotifier: Send + Sync {
    /// Returns the time up to which all of the server's changes have been announced.
    fn announced_until(&self) -> Option<Timestamp> {
        None
    }

    /// Called when a follower has failed, or has recovered.
    fn on_status_change(&self) {}
}

/// Reads a project's change feed whenever it is notified, until it is stopped.
pub struct FeedFollower {
    shared: Arc<FollowTask>,
    workers: [Worker<FollowTask>; 2],
}

/// A series of failed attempts to get the server's changes.
#[derive(Clone, Debug)]
pub struct FeedFailure {
    /// Why the last attempt failed.
    pub message: String,
    /// True if the server rejected this device's token in the last attempt.
    pub needs_login: bool,
    /// When the first attempt failed.
    pub since: Instant,
}

impl FeedFailure {
    /// Describes an attempt that has failed with `error`, after the `earlier` failed attempts.
    pub fn new(error: &Error, earlier: Option<&Self>) -> Self {
        Self {
            message: error.to_string(),
            needs_login: needs_login(error),
            since: earlier.map_or_else(Instant::now, |earlier| earlier.since),
        }
    }
}

/// Returns true if `error` says that the server has rejected this device's token.
pub(crate) fn needs_login(error: &Error) -> bool {
    // The generic code does not say that the login is at fault.
    error.kind() == ErrorKind::Denied && error.code() != ErrorCode::Denied
}

struct FollowTask {
    deps: SyncDeps,
    notifier: Arc<dyn FeedNotifier>,
    crawler: NamespaceCrawler,
    document_locks: DocumentLocks,
    task: Task,
    reconcile_task: Task,
    state: Mutex<FollowState>,
}

#[derive(Default)]
struct FollowState {
    pending: Work,
    /// True until the reconciling task has finished. The other task does nothing meanwhile.
    is_reconciling: bool,
    /// True from a failure of the notifications until the server answers again.
    is_disconnected: bool,
    stopped: bool,
    backoff: Backoff,
    id_backoff: Backoff,
    /// When a lock is due to expire. The server announces neither expiry nor renewal.
    locks_expire_at: Option<Instant>,
    /// True if all changes that were announced have been applied.
    is_current: bool,
    /// The time at which the mirror was last known to have all of the server's changes.
    synced_at: Option<Timestamp>,
    /// `None` after a successful attempt to get changes.
    failure: Option<FeedFailure>,
    /// The number of times that the connection was lost.
    disconnects: u64,
    /// Why the last attempt to get the first ids failed; `None` after a success.
    last_id_error: Option<String>,
}

/// What a follower has to do.
#[derive(Default)]
struct Work {
    reads_feed: bool,
    reads_rules: bool,
    /// A position, and the server's confirmation that nothing has changed since then.
    unchanged: Option<(WirePosition, WireUnchanged)>,
}

impl Work {
    const ALL: Self = Self {
        reads_feed: true,
        reads_rules: true,
        unchanged: None,
    };

    fn is_empty(&self) -> bool {
        !self.reads_feed && !self.reads_rules && self.unchanged.is_none()
    }
}

/// The time of the next attempt after failures.
pub struct Backoff {
    retry: Retry,
    until: Option<Instant>,
}

impl Default for Backoff {
    fn default() -> Self {
        Self {
            retry: Retry::new(MAX_SYNC_DELAY),
            until: None,
        }
    }
}

impl Backoff {
    /// Records a failure, and returns when to try again. Honors any `Retry-After` in `error`.
    pub fn failed(&mut self, error: Option<&Error>, jitter: u32) -> Instant {
        // Any starting point will do, because only the distance to the deadline is needed.
        let now = Tick::default();
        let deadline = self
            .retry
            .failed(now, error.and_then(Error::retry_after), jitter);
        *self.until.insert(Instant::now() + deadline.since(now))
    }

    /// Returns the time of the next attempt, unless it has come.
    fn remaining(&self) -> Option<Instant> {
        self.until.filter(|until| *until > Instant::now())
    }
}

impl FeedFollower {
    /// Starts a follower, which reads the feed and the rules once it is first notified.
    pub fn start(deps: SyncDeps, notifier: Arc<dyn FeedNotifier>) -> Result<Self> {
        let drive = deps.drive.clone();
        let shared = Arc::new(FollowTask {
            crawler: NamespaceCrawler::start(&deps.mirror, move || drive.jitter())?,
            document_locks: DocumentLocks::start(deps.clone())?,
            deps,
            notifier,
            task: Task::new(&FOLLOW_POOL),
            reconcile_task: Task::new(&RECONCILE_POOL),
            state: Mutex::new(FollowState {
                pending: Work::ALL,
                ..FollowState::default()
            }),
        });

        let workers = [
            Worker::attach(shared.task, &shared, FollowTask::step)?,
            Worker::attach(shared.reconcile_task, &shared, FollowTask::reconcile)?,
        ];
        Ok(Self { shared, workers })
    }

    /// Reads the feed, which may have new entries.
    pub fn notify_changes(&self) {
        self.shared.add_work(|work| work.reads_feed = true);
    }

    /// Reads the device's rules, unless they have this version already.
    pub fn notify_rules(&self, version: u64) {
        let placements = self.shared.deps.drive.placements();
        if placements.is_some_and(|placements| placements.current().record.version != version) {
            self.shared.add_work(|work| work.reads_rules = true);
        }
    }

    /// Returns how far the project, whose ID is `id`, has been followed.
    pub fn position(&self, id: &str) -> Result<WirePosition> {
        let SyncDeps { drive, mirror, .. } = &self.shared.deps;
        let rules = drive
            .placements()
            .map(|placements| placements.current().record.tag());
        Ok(WirePosition {
            id: id.to_owned(),
            after: encode_cursor(&mirror.cursor()?),
            rules: rules.unwrap_or_default(),
        })
    }

    /// Applies the server's response to a check of `position`. An `unchanged` project needs no
    /// request.
    pub fn notify_checked(&self, position: WirePosition, unchanged: Option<WireUnchanged>) {
        self.shared.add_work(|work| match unchanged {
            Some(unchanged) => work.unchanged = Some((position, unchanged)),
            None => *work = Work::ALL,
        });
    }

    /// Records a failed attempt to get notifications. The follower rests until it is notified again.
    pub fn notify_disconnected(&self, error: &Error) {
        let mut state = self.shared.state.lock();
        state.is_disconnected = true;
        state.pending.unchanged = None;
        self.shared.record_failure(&mut state, error);
    }

    /// Retries immediately if the last attempt has failed. The error stays until an attempt
    /// succeeds.
    pub fn skip_backoff(&self) {
        let mut state = self.shared.state.lock();
        if state.backoff.until.is_some() || state.id_backoff.until.is_some() {
            state.backoff.until = None;
            state.id_backoff.until = None;
            self.shared.task.wake();
        }
    }

    /// Returns the number of times that the server connection has been lost.
    pub fn disconnects(&self) -> u64 {
        self.shared.state.lock().disconnects
    }

    /// Returns when the drive was last known to be up to date with the server, or `None` if that
    /// has not happened since startup. While connected, this is at most five minutes ago.
    pub fn synced_at(&self) -> Option<Timestamp> {
        self.shared.synced_at(&self.shared.state.lock())
    }

    /// Returns true while the server may have changes that are about to be applied.
    pub fn is_catching_up(&self) -> bool {
        let state = self.shared.state.lock();
        !state.is_current && state.failure.is_none()
    }

    /// Returns why the last attempt to fetch the server's changes failed, or `None` after a
    /// success.
    pub fn failure(&self) -> Option<FeedFailure> {
        self.shared.state.lock().failure.clone()
    }

    /// Returns why the server has not granted the initial node ids, or `None` once it has. Without
    /// ids, the device rejects all changes.
    pub fn last_id_error(&self) -> Option<String> {
        if !self.shared.deps.mirror.is_awaiting_ids() {
            return None;
        }
        let state = self.shared.state.lock();
        let failure = state.failure.as_ref().map(|failure| &failure.message);
        state.last_id_error.as_ref().or(failure).cloned()
    }

    /// Stops following, and aborts all calls to the server.
    pub fn stop(&self) {
        self.workers.iter().for_each(Worker::shut_down);
    }
}

impl Stoppable for FollowTask {
    fn stop(&self) {
        self.state.lock().stopped = true;
        self.deps.origin.shut_down();
        self.crawler.stop();
        self.document_locks.stop();
    }
}

impl FollowTask {
    fn add_work(&self, add: impl FnOnce(&mut Work)) {
        let mut state = self.state.lock();
        add(&mut state.pending);
        state.synced_at = self.synced_at(&state);
        state.is_current = false;

        if state.is_disconnected || self.deps.mirror.is_project_gone() {
            state.is_disconnected = false;
            state.backoff = Backoff::default();
        }
        self.task.wake();
    }

    fn synced_at(&self, state: &FollowState) -> Option<Timestamp> {
        if state.is_current {
            state.synced_at.max(self.notifier.announced_until())
        } else {
            state.synced_at
        }
    }

    /// Does the pending work, and returns when to run again.
    fn step(&self) -> Option<Instant> {
        let _span = tracing::debug_span!("follow").entered();
        let mut state = self.state.lock();
        if state.stopped || state.is_disconnected || state.is_reconciling {
            return None;
        }
        if let Some(retry_at) = state.backoff.remaining() {
            return Some(retry_at);
        }
        let mut work = std::mem::take(&mut state.pending);
        work.reads_feed |= state.locks_expire_at.is_some_and(|at| at <= Instant::now());
        drop(state);

        if !work.is_empty() {
            match self.follow(&work) {
                Ok(true) => self.record_success(),
                // Other projects get a turn between the pages.
                Ok(false) => {
                    let mut state = self.state.lock();
                    state.pending.reads_feed = true;
                    state.pending.reads_rules |= work.reads_rules;
                    return Some(Instant::now());
                }
                Err(error) if error.kind() == ErrorKind::Conflict => {
                    self.state.lock().is_reconciling = true;
                    self.reconcile_task.wake();
                    return None;
                }
                Err(error) => return self.retry_later(&error),
            }
        }

        let deadlines = [self.request_ids(), self.state.lock().locks_expire_at];
        deadlines.into_iter().flatten().min()
    }

    /// Applies a page of changes. After the last page, also fetches the rules, and returns true.
    fn follow(&self, work: &Work) -> Result<bool> {
        let mirror = &self.deps.mirror;
        if let Some((_, unchanged)) = &work.unchanged {
            self.deps
                .drive
                .quota()
                .set_server_free_mib(unchanged.free_mib);
        }
        let is_unchanged = match &work.unchanged {
            Some((position, unchanged)) if !work.reads_feed => mirror.skip_unchanged(
                &parse_cursor(&position.after)?,
                parse_cursor(&unchanged.cursor)?,
                unchanged
                    .space
                    .as_ref()
                    .map(WireSpace::decode)
                    .transpose()?,
            )?,
            _ => false,
        };

        if !is_unchanged {
            let (_, more) = mirror.follow(CHANGES_PER_COMMIT)?;
            if more {
                return Ok(false);
            }
            mirror.is_recovering.store(false, Ordering::Relaxed);
        }
        if work.reads_rules {
            self.deps.refresh_rules()?;
        }
        Ok(true)
    }

    /// Catches up although the feed cannot continue from the mirror's cursor.
    fn reconcile(&self) -> Option<Instant> {
        let _span = tracing::debug_span!("follow").entered();
        match catch_up(&self.deps).and_then(|()| self.deps.refresh_rules()) {
            Ok(()) => self.record_success(),
            Err(error) => {
                self.retry_later(&error);
            }
        }

        self.state.lock().is_reconciling = false;
        self.task.wake();
        None
    }

    /// Records that the feed has been read to its end, and applies the server's locks.
    fn record_success(&self) {
        let mut state = self.state.lock();
        state.backoff = Backoff::default();
        state.synced_at = Some(self.deps.drive.now());
        if state.is_disconnected {
            return;
        }

        let locks = self.deps.mirror.remote_locks.lock().clone();
        self.deps.drive.locks().adopt(&locks);
        self.document_locks.check(true);
        self.crawler.set_connected(true);
        let remaining_s = locks.iter().map(|lock| lock.remaining_s).min();
        state.locks_expire_at = remaining_s.map(|seconds| {
            Instant::now() + Duration::from_secs(seconds.into()).clamp(MIN_LOCK_WAIT, MAX_LOCK_WAIT)
        });

        state.is_current = state.pending.is_empty();
        if state.failure.is_some() {
            state.failure = None;
            if let Some(fetcher) = self.deps.drive.fetcher() {
                fetcher.record_reachable();
            }
            self.notifier.on_status_change();
        }
    }

    /// Records that a request has failed, and returns when to try again.
    fn retry_later(&self, error: &Error) -> Option<Instant> {
        let mut state = self.state.lock();
        if state.stopped {
            return None;
        }
        if state.failure.is_none() {
            tracing::warn!(%error, "cannot get the server's changes");
        }
        state.pending = Work::ALL;
        self.record_failure(&mut state, error);

        let retry_at = state.backoff.failed(Some(error), self.deps.drive.jitter());
        // The server announces a project that comes back.
        let is_gone = error.kind() == ErrorKind::NotFound && self.deps.mirror.is_project_gone();
        if is_gone { None } else { Some(retry_at) }
    }

    fn record_failure(&self, state: &mut FollowState, error: &Error) {
        let is_first = state.failure.is_none();
        state.failure = Some(FeedFailure::new(error, state.failure.as_ref()));
        state.synced_at = self.synced_at(state);
        state.is_current = false;

        if is_first {
            state.disconnects += 1;
            // Work has to go on while the device cannot learn that a lock was released.
            self.deps.drive.locks().adopt(&[]);
            self.document_locks.check(false);
            self.crawler.set_connected(false);
        }
        if let Some(fetcher) = self.deps.drive.fetcher() {
            fetcher.record_unreachable(is_first);
            if error.is_timeout() {
                fetcher.record_unresponsive();
            }
        }
        self.notifier.on_status_change();
    }

    /// Requests the initial node ids if they are missing, and returns when to try again. Polling is
    /// needed because the feed does not report when they become available.
    fn request_ids(&self) -> Option<Instant> {
        let mirror = &self.deps.mirror;
        if !mirror.is_awaiting_ids() {
            return None;
        }
        if let Some(retry_at) = self.state.lock().id_backoff.remaining() {
            return Some(retry_at);
        }

        let rejection = mirror.require_ids().err();
        let mut state = self.state.lock();
        state.last_id_error = rejection.as_ref().map(Error::to_string);
        if !mirror.is_awaiting_ids() {
            return None;
        }
        Some(
            state
                .id_backoff
                .failed(rejection.as_ref(), self.deps.drive.jitter()),
        )
    }
}

/// Applies all pending changes from the server. Commits made before an error are kept.
pub fn catch_up(deps: &SyncDeps) -> Result<()> {
    let mirror = &deps.mirror;
    loop {
        match mirror.follow(CHANGES_PER_COMMIT) {
            Ok((_, more)) if more => {}
            Ok(_) => {
                // The mirror is up to date, so any recovery is over. The arm below clears this flag
                // too, but a concurrent request may have set it again since then.
                mirror.is_recovering.store(false, Ordering::Relaxed);
                return Ok(());
            }
            // The feed cannot continue from the mirror's cursor, or the server has lost changes.
            Err(error) if error.kind() == ErrorKind::Conflict => {
                tracing::info!(%error, "reconciling everything");
                if mirror.was_server_restored()? {
                    mirror.set_unhandled_restore(true)?;
                    recover_lost_files(deps)?;
                    mirror.is_recovering.store(false, Ordering::Relaxed);
                    mirror.discard_reconcile_progress()?;
                }

                let mut unlinked = HashSet::new();
                let outcome = mirror.reconcile(|changes| track_unlinked(&mut unlinked, changes));
                report_removed(mirror, &unlinked);
                outcome?;
            }
            Err(error) => return Err(error),
        }
    }
}

/// Adds the nodes that lost a name to `unlinked`, up to [`MAX_REMOVED_TRACKED`] of them, and
/// removes the nodes that got a name.
fn track_unlinked(unlinked: &mut HashSet<NodeId>, changes: &[CatalogChange]) {
    for change in changes {
        match change {
            CatalogChange::Unlinked { node, .. } if unlinked.len() < MAX_REMOVED_TRACKED => {
                unlinked.insert(*node);
            }
            CatalogChange::Linked { node, .. } => {
                unlinked.remove(node);
            }
            _ => {}
        }
    }
}

/// Warns if reconciliation removed files or folders, which happens when a restored server lacks
/// items newer than its backup. `unlinked` holds the nodes that lost a name, some of which may have
/// other hard links.
fn report_removed(mirror: &Mirror, unlinked: &HashSet<NodeId>) {
    let exists = |id: NodeId| mirror.local().node(id).is_ok_and(|node| node.nlink > 0);
    let removed = unlinked.iter().filter(|id| !exists(**id)).count();
    if removed > 0 {
        tracing::warn!(
            removed,
            "removed files or folders that the server no longer has"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_core::Name;

    #[test]
    fn tracking_of_removed_files_is_bounded() {
        let parent = NodeId::ROOT;
        let name = Name::new("file").expect("the name is valid");
        let unlink = |node| CatalogChange::Unlinked {
            parent,
            name: name.clone(),
            node: NodeId(node),
        };
        let moved = CatalogChange::Linked {
            parent,
            name: name.clone(),
            node: NodeId(1),
        };
        let mut unlinked = HashSet::new();
        track_unlinked(&mut unlinked, &[unlink(1), unlink(2), moved]);
        assert_eq!(unlinked, HashSet::from([NodeId(2)]));
        let many: Vec<CatalogChange> = (0..2 * MAX_REMOVED_TRACKED as u64).map(unlink).collect();
        track_unlinked(&mut unlinked, &many);
        assert_eq!(unlinked.len(), MAX_REMOVED_TRACKED);
    }
}
