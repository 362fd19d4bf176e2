//! Syncs folder mtimes.
//!
//! A run preserves folder mtimes. Locally, the mtime is restored after each change, and on the
//! server, each entry carries the mtimes of the folders that it modifies. Any new mtime must
//! therefore come from the user. It is propagated at the end of the run, or possibly of a later run
//! if the folder is watched.

use super::entry::LocalEntry;
use super::journal::{FolderTimeRecord, JournalRecord, PendingFolderTime};
use super::remote::RemoteTimes;
use super::round::Round;
use super::summary::is_server_failure;
use larder_core::{Attrs, Error, ErrorKind, NodeId, OutboxEntry, OutboxStep, Result, Timestamp};
use larder_drive::Clock;
use larder_policy::conflict::Side;
use larder_policy::folder_sync::path::join;
use larder_policy::folder_sync::{FolderTimes, Item, Row, SideState, TreePath};
use parking_lot::Mutex;
use rustix::fs::FileType;
use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::Ordering;
use std::time::Duration;

/// How long the mtimes of watched folders are held back when there is nothing else to send. Without
/// this delay, an application that constantly creates and deletes files would cause a commit on
/// every run, about once a second.
pub const TIMES_DELAY: Duration = Duration::from_secs(30);

/// Holds back the mtimes of watched folders while there is nothing else to send.
pub(super) struct TimesDelay {
    clock: Clock,
    /// The monotonic time at which the first mtime was held back.
    held_back_since: Mutex<Option<Duration>>,
}

impl TimesDelay {
    pub(super) fn new(clock: Clock) -> Self {
        Self {
            clock,
            held_back_since: Mutex::default(),
        }
    }

    /// Returns true if times are held back.
    pub(super) fn is_holding_back(&self) -> bool {
        self.held_back_since.lock().is_some()
    }

    /// Returns true if a run should hold back its mtimes, and starts or resets the delay to match.
    /// `has_only_times` is true if the run has mtimes to send and has sent nothing else.
    fn holds_back(&self, has_only_times: bool) -> bool {
        let now = self.clock.monotonic();
        let mut held_back_since = self.held_back_since.lock();
        let first = held_back_since.unwrap_or(now);
        let holds_back = has_only_times && now.saturating_sub(first) < TIMES_DELAY;
        *held_back_since = holds_back.then_some(first);
        holds_back
    }
}

/// Returns the server item that corresponds to the local item. Returns `None` if either side now
/// has a different item at this path, since the old item may have moved.
fn counterpart(row: &Row) -> Option<&Item> {
    let remote = row.remote_item()?;
    let Some(base) = &row.base else {
        return Some(remote);
    };
    for side in Side::BOTH {
        if let SideState::Present(item) = row.state(side)
            && item.id != base.id(side)
        {
            return None;
        }
    }
    Some(remote)
}

impl Round<'_> {
    /// Records the folder mtimes found locally and on the server.
    pub(super) fn record_times(
        &self,
        local: Vec<(TreePath, Timestamp)>,
        mut remote: HashMap<NodeId, RemoteTimes>,
    ) -> Result<()> {
        // The root's mtime is not synced.
        remote.remove(&self.writer.folder.id);

        let journal = self.journal.lock();
        let mut observed: BTreeMap<NodeId, [Option<Timestamp>; 2]> = BTreeMap::new();
        for (path, time) in local {
            let item = match self.rows.get(&path) {
                Some(row) => counterpart(row),
                None => journal
                    .synced(&path)
                    .map(|common_state| &common_state.remote),
            };
            // A folder that is not on the server yet is compared again once it is.
            if let Some(item) = item.filter(|item| item.content.is_folder()) {
                observed.entry(NodeId(item.id.number)).or_default()[Side::Local as usize] =
                    Some(time);
            }
        }
        for (node, times) in &remote {
            observed.entry(*node).or_default()[Side::Remote as usize] = Some(times.mtime);
        }

        let mut records = Vec::new();
        for (node, observed) in observed {
            let recorded = journal.times(node);
            if recorded.is_none() && !remote.contains_key(&node) {
                // There is nothing to compare with until the server reports the folder's mtime.
                continue;
            }
            let mut record = recorded.unwrap_or_default();
            record.times.observe(observed);
            if let Some(times) = remote.get(&node) {
                record.ctime = times.ctime;
            }
            if recorded != Some(record) {
                records.push(JournalRecord::Times(node, record));
            }
        }
        drop(journal);
        self.record(records)
    }

    /// Records the mtime that a new folder on the server will get.
    pub(super) fn record_new_folder_time(&self, node: NodeId, time: Timestamp) {
        let record = FolderTimeRecord {
            times: FolderTimes::equal(time),
            ctime: self.writer.now,
        };
        self.journal.lock().set_times(node, record);
    }

    /// Applies the wanted mtime to a local folder. Returns the journal record, or `None` if the
    /// mtime is unknown.
    pub(super) fn apply_local_time(
        &self,
        entry: &LocalEntry,
        node: NodeId,
    ) -> Option<JournalRecord> {
        let mut record = self.journal.lock().times(node)?;
        // Only the owner can set a folder's mtime, so another user's folder keeps its current
        // mtime.
        let _ = entry.set_mtime(record.times.wanted());
        record
            .times
            .record_applied(Side::Local, entry.stat().ok()?.mtime);
        Some(JournalRecord::Times(node, record))
    }

    /// Propagates pending folder mtimes in both directions. With `delay`, updates to the server may
    /// stay in the journal until a later run.
    pub(super) fn sync_times(&self, delay: Option<&TimesDelay>) -> Result<()> {
        let pending = self.journal.lock().pending_folder_times();
        let (local, remote): (Vec<_>, Vec<_>) = pending
            .into_iter()
            .partition(|folder| folder.record.times.needs_update(Side::Local));

        let mut records = Vec::new();
        let mut paths_to_flush = Vec::new();
        for PendingFolderTime { path, node, record } in local {
            let Ok(entry) = self.root.entry(&path) else {
                continue;
            };
            // The user may have changed the folder since the comparison. If so, leave it to the
            // next run.
            let is_same = entry.stat().is_ok_and(|found| {
                found.kind == FileType::Directory && found.mtime == record.times.seen(Side::Local)
            });
            if is_same {
                if let Some(record) = self.apply_local_time(&entry, node) {
                    records.push(record);
                }
                // `sync_names` flushes the parent of each path, so this flushes the folder itself.
                paths_to_flush.push(join(&path, b"."));
            }
        }

        // Record the new mtimes only once they are durable. If the flush fails, as it does for a
        // corrupt folder, the next comparison picks them up.
        if self.root.sync_names(paths_to_flush.iter()).is_ok() {
            self.record(records)?;
        }

        let has_only_times = !remote.is_empty() && !self.writer.has_sent.load(Ordering::Relaxed);
        if let Some(delay) = delay
            && delay.holds_back(has_only_times)
        {
            return Ok(());
        }
        self.send_times(remote)
    }

    /// Sends the times of folders to the server.
    fn send_times(&self, folders: Vec<PendingFolderTime>) -> Result<()> {
        if folders.is_empty() {
            return Ok(());
        }

        // The step is a no-op. The entry carries the mtime, which the server applies only if no
        // other client has changed the folder.
        let step = |node: NodeId| OutboxStep::Attrs {
            node,
            attrs: Attrs::default(),
        };
        let entries: Vec<OutboxEntry> = folders
            .iter()
            .map(|folder| self.writer.entry(vec![step(folder.node)]))
            .collect();
        let outcomes = match self.writer.commit(&entries) {
            Ok(outcomes) => outcomes,
            Err(error) if is_server_failure(&error) => return Err(error),
            Err(error) => folders
                .iter()
                .map(|_| Err(Error::new(error.kind(), error.to_string())))
                .collect(),
        };

        let mut records = Vec::new();
        for (folder, outcome) in folders.into_iter().zip(outcomes) {
            let mut record = folder.record;
            let time = match outcome {
                Ok(()) => record.times.wanted(),
                // This device may not modify the folder. Both sides keep their mtimes until the
                // next change.
                Err(error) if error.kind() == ErrorKind::Denied => record.times.seen(Side::Remote),
                // A later run retries, for example once a lock has been released.
                Err(_) => continue,
            };
            record.times.record_applied(Side::Remote, time);
            records.push(JournalRecord::Times(folder.node, record));
        }
        self.record(records)
    }
}
