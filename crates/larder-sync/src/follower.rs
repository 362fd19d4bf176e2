//! Follows the server's change feed and applies it to the device's mirror. The follower also keeps
//! requesting the initial range of node ids, if the server denied it when the mirror was opened.
//! While it is connected, it applies the server's locks to the drive.

use crate::conflict::recover_lost_files;
use crate::crawler::NamespaceCrawler;
use crate::document_locks::DocumentLocks;
use crate::{Mirror, SyncDeps};
use larder_core::{Error, ErrorCode, ErrorKind, NodeId, Result, Timestamp};
use larder_drive::{Stoppable, Worker};
use larder_policy::Tick;
use larder_policy::retry::{MAX_SYNC_DELAY, Retry};
use larder_store::CatalogChange;
use larder_store::workers::{self, WaitQueue};
use parking_lot::Mutex;
use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// Maximum number of changes applied in one commit.
const CHANGES_PER_COMMIT: usize = 1000;
/// How long to wait for a notification before polling the feed again.
const NOTIFICATION_TIMEOUT: Duration = Duration::from_secs(300);
/// The shortest wait before asking whether a lock has expired.
const MIN_LOCK_WAIT: Duration = Duration::from_secs(5);
/// Maximum number of removed files and folders counted during reconciliation.
const MAX_REMOVED_TRACKED: usize = 65_536;

/// Follows a server's change feed on a dedicated thread until stopped.
pub struct FeedFollower {
    shared: Arc<FollowTask>,
    worker: Worker<FollowTask>,
    /// The thread that requests the initial node ids, or `None` if the mirror already had ids.
    id_worker: Option<Worker<FollowTask>>,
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

struct FollowTask {
    deps: SyncDeps,
    crawler: NamespaceCrawler,
    document_locks: DocumentLocks,
    stopped: Mutex<bool>,
    wake: WaitQueue,
    /// True if a failure of the current attempt should be retried without a delay.
    skips_backoff: AtomicBool,
    /// The number of times that the connection was lost.
    disconnects: AtomicU64,
    /// The time at which the mirror was last known to have all of the server's changes.
    synced_at: Mutex<Option<Timestamp>>,
    /// `None` after a successful attempt to get changes.
    failure: Mutex<Option<FeedFailure>>,
    /// Why the last attempt to get the first ids failed; `None` after a success.
    last_id_error: Mutex<Option<String>>,
}

impl FeedFollower {
    /// Starts applying the server's changes to the drive.
    pub fn start(deps: SyncDeps) -> Result<Self> {
        let drive = deps.drive.clone();
        let crawler = NamespaceCrawler::start(&deps.mirror, move || drive.jitter())?;
        let disconnects = AtomicU64::new(0);
        let shared = Arc::new(FollowTask {
            document_locks: DocumentLocks::start(deps.clone())?,
            deps,
            crawler,
            stopped: Mutex::new(false),
            wake: WaitQueue::new(),
            skips_backoff: AtomicBool::new(false),
            disconnects,
            synced_at: Mutex::default(),
            failure: Mutex::default(),
            last_id_error: Mutex::default(),
        });
        let worker = Worker::spawn("larder-follow", &shared, FollowTask::run)?;
        let id_worker = if shared.deps.mirror.lacks_ids() {
            Some(Worker::spawn(
                "larder-ids",
                &shared,
                FollowTask::request_ids,
            )?)
        } else {
            None
        };
        Ok(Self {
            shared,
            worker,
            id_worker,
        })
    }

    /// Retries immediately if the last attempt has failed or the current one fails. The error stays
    /// until an attempt succeeds.
    pub fn skip_backoff(&self) {
        let _guard = self.shared.stopped.lock();
        self.shared.skips_backoff.store(true, Ordering::Relaxed);
        self.shared.wake.notify_all();
    }

    /// Returns the number of times that the server connection has been lost.
    pub fn disconnects(&self) -> u64 {
        self.shared.disconnects.load(Ordering::Relaxed)
    }

    /// Returns when the drive was last known to be up to date with the server, or `None` if that
    /// has not happened since startup. While connected, this is at most five minutes ago.
    pub fn synced_at(&self) -> Option<Timestamp> {
        *self.shared.synced_at.lock()
    }

    /// Returns why the last attempt to fetch the server's changes failed, or `None` after a
    /// success.
    pub fn failure(&self) -> Option<FeedFailure> {
        self.shared.failure.lock().clone()
    }

    /// Returns why the server has not granted the initial node ids, or `None` once it has. Without
    /// ids, the device rejects all changes.
    pub fn last_id_error(&self) -> Option<String> {
        self.shared.last_id_error.lock().clone()
    }

    /// Stops the threads and aborts all calls to the server.
    pub fn stop(&self) {
        self.worker.shut_down();
        if let Some(id_worker) = &self.id_worker {
            id_worker.shut_down();
        }
    }
}

impl Stoppable for FollowTask {
    fn stop(&self) {
        *self.stopped.lock() = true;
        self.wake.notify_all();
        self.deps.origin.shut_down();
        self.crawler.stop();
        self.document_locks.stop();
    }
}

impl FollowTask {
    fn run(&self) {
        let mut retry = Retry::new(MAX_SYNC_DELAY);
        let mut has_rules = false;
        let mut is_rejected = false;

        while !*self.stopped.lock() {
            self.skips_backoff.store(false, Ordering::Relaxed);
            let Err(error) = self.follow(has_rules) else {
                retry.succeeded();
                has_rules = true;
                is_rejected = false;
                continue;
            };

            // Work has to go on while the device cannot learn that a lock was released.
            self.deps.drive.locks().adopt(&[]);
            self.document_locks.check(false);

            has_rules = false;
            self.record_failure(&error);
            let mut stopped = self.stopped.lock();
            if *stopped {
                return;
            }

            let is_first_failure = retry.failures() == 0;
            if is_first_failure {
                self.disconnects.fetch_add(1, Ordering::Relaxed);
            }
            if let Some(fetcher) = self.deps.drive.fetcher() {
                fetcher.record_unreachable(is_first_failure);
                if error.is_timeout() {
                    fetcher.record_unresponsive();
                }
            }

            // Warn once per disconnect, and once more if the server then rejects this device, which
            // means that it has to log in again.
            let was_rejected = is_rejected;
            is_rejected = error.kind() == ErrorKind::Denied;
            if is_first_failure || (is_rejected && !was_rejected) {
                tracing::warn!(%error, "connection to the server lost");
            }

            let delay = self.retry_delay(&mut retry, Some(&error));
            if !self.skips_backoff.load(Ordering::Relaxed) {
                self.wake.wait_for(&mut stopped, delay);
            }
        }
    }

    fn record_failure(&self, error: &Error) {
        // An untrusted certificate has only the generic code. It usually means a captive portal,
        // where logging in again would be the wrong advice.
        let needs_login = error.kind() == ErrorKind::Denied && error.code() != ErrorCode::Denied;

        let mut failure = self.failure.lock();
        let since = failure.as_ref().map_or_else(Instant::now, |old| old.since);
        *failure = Some(FeedFailure {
            message: error.to_string(),
            needs_login,
            since,
        });
    }

    /// Applies all pending changes, then waits for more.
    ///
    /// Unless `has_rules` is set, this also fetches the rules, even if their version number is
    /// unchanged. A server that was restored from a backup continues from an older version number,
    /// so the number that this device knows may now refer to different rules.
    fn follow(&self, has_rules: bool) -> Result<()> {
        let _span = tracing::debug_span!("follow").entered();
        catch_up(&self.deps)?;
        let timeout = self.apply_locks();
        *self.synced_at.lock() = Some(self.deps.drive.now());
        if !has_rules {
            self.deps.refresh_rules()?;
        }
        *self.failure.lock() = None;

        let rules_version = self
            .deps
            .drive
            .placements()
            .map_or(0, |placements| placements.current().record.version);
        let cursor = self.deps.mirror.cursor()?;
        let origin = &self.deps.origin;
        let outcome = workers::idle(|| origin.wait(&cursor, rules_version, timeout))?;
        if outcome.rules_changed {
            self.deps.refresh_rules()?;
        }
        Ok(())
    }

    /// Applies the server's locks, and returns how long to wait for a notification. The wait ends
    /// when a lock is due to expire, because the server announces neither expiry nor renewal.
    fn apply_locks(&self) -> Duration {
        let locks = self.deps.mirror.remote_locks.lock().clone();
        self.deps.drive.locks().adopt(&locks);
        self.document_locks.check(true);

        match locks.iter().map(|lock| lock.remaining_s).min() {
            Some(seconds) => {
                Duration::from_secs(seconds.into()).clamp(MIN_LOCK_WAIT, NOTIFICATION_TIMEOUT)
            }
            None => NOTIFICATION_TIMEOUT,
        }
    }

    /// Retries until the server grants the initial node ids. Polling is needed because the feed
    /// does not report when they become available.
    fn request_ids(&self) {
        let mut retry = Retry::new(MAX_SYNC_DELAY);
        loop {
            // For a read-only user, this succeeds without getting ids. The loop then keeps polling,
            // because the user may get write access later.
            let rejection = self.deps.mirror.require_ids().err();
            *self.last_id_error.lock() = rejection.as_ref().map(Error::to_string);
            let mut stopped = self.stopped.lock();
            if *stopped || !self.deps.mirror.lacks_ids() {
                return;
            }
            self.wake.wait_for(
                &mut stopped,
                self.retry_delay(&mut retry, rejection.as_ref()),
            );
        }
    }

    /// Returns the delay before the next attempt, honoring any `Retry-After` in `error`.
    fn retry_delay(&self, retry: &mut Retry, error: Option<&Error>) -> Duration {
        // Any starting point will do, because only the distance to the deadline is needed.
        let now = Tick::default();
        retry
            .failed(
                now,
                error.and_then(Error::retry_after),
                self.deps.drive.jitter(),
            )
            .since(now)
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
