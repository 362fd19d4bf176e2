//! Follows the change feed of a server and applies it to a device's mirror. The follower also requests the
//! first ids for new files, if the server refused them when the mirror was opened.

use crate::crawler::NamespaceCrawler;
use crate::{Mirror, SyncParts};
use larder_core::{Error, ErrorKind, NodeId, Result, Timestamp};
use larder_drive::{Drive, Stoppable, Worker};
use larder_policy::Tick;
use larder_policy::retry::{Retry, SYNC_CEILING};
use larder_protocol::Origin;
use larder_store::CatalogChange;
use parking_lot::{Condvar, Mutex};
use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// The most changes that one commit applies.
const CHANGES: usize = 1000;
/// The longest wait for changes. After it, the feed is requested again.
const NEWS: Duration = Duration::from_secs(300);
/// The most files and folders that a comparison with the server counts as removed.
const REMOVED_MAX: usize = 65_536;

/// Follows a server's change feed on a thread of its own until it is ended.
pub struct FeedFollower {
    shared: Arc<FollowTask>,
    worker: Worker<FollowTask>,
    /// Requests the first ids for new files; `None` if the mirror had some at the start.
    id_worker: Option<Worker<FollowTask>>,
}

struct FollowTask {
    drive: Arc<Drive>,
    mirror: Arc<Mirror>,
    origin: Arc<dyn Origin>,
    crawler: NamespaceCrawler,
    ended: Mutex<bool>,
    wake: Condvar,
    /// The number of times that the connection was lost.
    disconnects: AtomicU64,
    /// The time at which the mirror was last known to have all changes of the server.
    synced_at: Mutex<Option<Timestamp>>,
    /// Why the last attempt to get changes failed; `None` after a success.
    trouble: Mutex<Option<String>>,
    /// Why the last attempt to get the first ids failed; `None` after a success.
    id_trouble: Mutex<Option<String>>,
}

impl FeedFollower {
    /// Starts applying the changes of the server to the drive.
    pub fn start(parts: SyncParts) -> Result<Self> {
        let SyncParts { drive, mirror, origin, .. } = parts;
        let random = drive.clone();
        let crawler = NamespaceCrawler::start(mirror.clone(), move || random.jitter())?;
        let disconnects = AtomicU64::new(0);
        let shared = Arc::new(FollowTask {
            drive,
            mirror,
            origin,
            crawler,
            ended: Mutex::new(false),
            wake: Condvar::new(),
            disconnects,
            synced_at: Mutex::default(),
            trouble: Mutex::default(),
            id_trouble: Mutex::default(),
        });
        let worker = Worker::spawn("larder-follow", &shared, FollowTask::run)?;
        let lacks_ids = shared.mirror.lacks_ids();
        let id_worker = lacks_ids.then(|| Worker::spawn("larder-ids", &shared, FollowTask::request_ids));
        Ok(Self { shared, worker, id_worker: id_worker.transpose()? })
    }

    /// Forgets the last failures, ends the current pauses and retries at once. Call it when the cause of the
    /// failure may be gone.
    pub fn retry_now(&self) {
        *self.shared.trouble.lock() = None;
        *self.shared.id_trouble.lock() = None;
        self.shared.wake.notify_all();
    }

    /// Returns how often the connection to the server was lost since the start.
    pub fn disconnects(&self) -> u64 {
        self.shared.disconnects.load(Ordering::Relaxed)
    }

    /// Returns when the drive was last known to have all changes of the server, at most five minutes before
    /// the present while it is connected. Returns `None` if that was not the case since the start.
    pub fn synced_at(&self) -> Option<Timestamp> {
        *self.shared.synced_at.lock()
    }

    /// Returns why the last attempt to get the changes of the server failed, or `None` after a success.
    pub fn trouble(&self) -> Option<String> {
        self.shared.trouble.lock().clone()
    }

    /// Returns why the server has not granted the first ids for new files, without which the device refuses
    /// changes. Returns `None` once it has.
    pub fn id_trouble(&self) -> Option<String> {
        self.shared.id_trouble.lock().clone()
    }

    /// Ends the threads and all calls to the server.
    pub fn end(&self) {
        self.worker.end();
        self.id_worker.iter().for_each(Worker::end);
    }
}

impl Stoppable for FollowTask {
    fn stop(&self) {
        *self.ended.lock() = true;
        self.wake.notify_all();
        self.origin.end();
        self.crawler.end();
    }
}

impl FollowTask {
    fn run(&self) {
        let mut retry = Retry::new(SYNC_CEILING);
        let mut has_rules = false;
        let mut is_refused = false;
        while !*self.ended.lock() {
            let Err(error) = self.follow(has_rules) else {
                retry.succeeded();
                has_rules = true;
                is_refused = false;
                continue;
            };
            has_rules = false;
            *self.trouble.lock() = Some(error.to_string());
            let mut ended = self.ended.lock();
            if *ended {
                return;
            }
            let is_first = retry.failures() == 0;
            if is_first {
                self.disconnects.fetch_add(1, Ordering::Relaxed);
            }
            if let Some(fetch) = self.drive.fetching() {
                fetch.note_unreachable(is_first);
            }
            // Warn only once for each time that the connection is lost, and once more if the server then
            // refuses this device: it has to log in again.
            let was_refused = std::mem::replace(&mut is_refused, error.kind() == ErrorKind::Denied);
            if is_first || (is_refused && !was_refused) {
                tracing::warn!(%error, "connection to the server lost");
            }
            self.wake.wait_for(&mut ended, self.pause_after(&mut retry, Some(&error)));
        }
    }

    /// Applies all pending changes, then waits for more. Unless `has_rules`, requests the rules first: a
    /// server that was restored from a backup continues from an older version, so the version number known
    /// here may stand for other rules.
    fn follow(&self, has_rules: bool) -> Result<()> {
        let _span = tracing::debug_span!("follow").entered();
        catch_up(&self.drive, &self.mirror, |changes| self.crawler.add_folders(changes))?;
        *self.synced_at.lock() = Some(self.drive.now());
        if !has_rules {
            self.adopt_rules()?;
        }
        *self.trouble.lock() = None;
        let rules = self.drive.placements().map_or(0, |placements| placements.current().ruled.version);
        let outcome = self.origin.wait(&self.mirror.cursor()?, rules, NEWS)?;
        if outcome.rules {
            self.adopt_rules()?;
        }
        Ok(())
    }

    /// Requests the first ids for new files until the server has granted some. The feed does not report that.
    fn request_ids(&self) {
        let mut retry = Retry::new(SYNC_CEILING);
        loop {
            // A user who may only read needs none until that changes.
            let refusal = self.mirror.require_ids().err();
            *self.id_trouble.lock() = refusal.as_ref().map(Error::to_string);
            let mut ended = self.ended.lock();
            if *ended || !self.mirror.lacks_ids() {
                return;
            }
            self.wake.wait_for(&mut ended, self.pause_after(&mut retry, refusal.as_ref()));
        }
    }

    /// Returns the time until the next attempt. The server may have set it in `error`.
    fn pause_after(&self, retry: &mut Retry, error: Option<&Error>) -> Duration {
        let now = Tick::default();
        retry.failed(now, error.and_then(Error::retry_after), self.drive.jitter()).since(now)
    }

    /// Requests the rules of this device and puts them into force.
    fn adopt_rules(&self) -> Result<()> {
        let update = self.drive.begin_rules_update();
        let ruled = self.origin.rules(None)?;
        update.adopt(&ruled, self.mirror.local())
    }
}

/// Applies all pending changes of the server. Calls `on_commit` with the changes of each commit. Those that
/// were committed before an error stay.
pub fn catch_up(drive: &Drive, mirror: &Mirror, on_commit: impl Fn(&[CatalogChange])) -> Result<()> {
    loop {
        match mirror.follow(CHANGES) {
            Ok((changes, more)) => {
                on_commit(&changes);
                if !more {
                    drive.quota().set_server_space(mirror.space());
                    return Ok(());
                }
            }
            Err(error) if error.kind() == ErrorKind::Conflict => {
                tracing::info!("change feed no longer reaches back to the cursor; reconciling everything");
                let mut unnamed = HashSet::new();
                let compared = mirror.compare(|changes| {
                    on_commit(changes);
                    note_unnamed(&mut unnamed, changes);
                });
                report_removed(mirror, &unnamed);
                compared?;
            }
            Err(error) => return Err(error),
        }
    }
}

/// Adds the nodes that lost a name to `unnamed`, up to [`REMOVED_MAX`], and removes those that got one.
fn note_unnamed(unnamed: &mut HashSet<NodeId>, changes: &[CatalogChange]) {
    for change in changes {
        match change {
            CatalogChange::Unnamed { node, .. } if unnamed.len() < REMOVED_MAX => {
                unnamed.insert(*node);
            }
            CatalogChange::Named { node, .. } => {
                unnamed.remove(node);
            }
            _ => {}
        }
    }
}

/// Warns if a comparison has removed files or folders: a restored server lacks those that are newer than its
/// backup. `unnamed` are the nodes that lost a name. Some may have another one.
fn report_removed(mirror: &Mirror, unnamed: &HashSet<NodeId>) {
    let is_there = |id: NodeId| mirror.local().node(id).is_ok_and(|node| node.nlink > 0);
    let removed = unnamed.iter().filter(|id| !is_there(**id)).count();
    if removed > 0 {
        tracing::warn!(
            removed,
            "files or folders are gone that the server no longer has; if it was restored from a backup, \
             `larder deleted` lists them, and `larder restore` sends them again"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_core::Name;

    #[test]
    fn a_comparison_remembers_few_of_many_removed_files() {
        let parent = NodeId::ROOT;
        let name = Name::new("file").expect("the name is valid");
        let lost = |node| CatalogChange::Unnamed { parent, name: name.clone(), node: NodeId(node) };
        let moved = CatalogChange::Named { parent, name: name.clone(), node: NodeId(1) };
        let mut unnamed = HashSet::new();
        note_unnamed(&mut unnamed, &[lost(1), lost(2), moved]);
        assert_eq!(unnamed, HashSet::from([NodeId(2)]));
        let many: Vec<CatalogChange> = (0..2 * REMOVED_MAX as u64).map(lost).collect();
        note_unnamed(&mut unnamed, &many);
        assert_eq!(unnamed.len(), REMOVED_MAX);
    }
}
