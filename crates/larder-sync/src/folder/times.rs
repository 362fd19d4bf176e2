//! Keeps the times of folders equal. A run leaves them as they were: here, a folder gets its time back after
//! each change in it, and at the server, an entry brings the times of the folders that it changes. So any
//! other time is that of a user's change. It goes to the other side at the end of a run, or of a later one if
//! the folder is watched.

use super::entry::LocalEntry;
use super::journal::{JournalRecord, LateFolder, TimedFolder};
use super::remote::RemoteTimes;
use super::round::Round;
use super::summary::concerns_server;
use larder_core::{Attrs, Error, ErrorKind, NodeId, OutboxEntry, OutboxStep, Result, Timestamp};
use larder_drive::Clock;
use larder_policy::conflict::Side;
use larder_policy::folder_sync::path::joined;
use larder_policy::folder_sync::{FolderTimes, Item, Row, SideState, TreePath};
use parking_lot::Mutex;
use rustix::fs::FileType;
use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::Ordering;
use std::time::Duration;

/// The delay after which the times of watched folders are sent without other changes. A program that makes
/// and deletes files all the time would otherwise cause a commit with each run, about one a second.
pub const TIMES_DELAY: Duration = Duration::from_secs(30);

/// Holds back the times of watched folders while nothing else is sent.
pub(super) struct TimesDelay {
    clock: Clock,
    /// The monotonic time at which the first of them was held back.
    since: Mutex<Option<Duration>>,
}

impl TimesDelay {
    pub(super) fn new(clock: Clock) -> Self {
        Self { clock, since: Mutex::default() }
    }

    /// Returns true if times are held back.
    pub(super) fn is_running(&self) -> bool {
        self.since.lock().is_some()
    }

    /// Returns true if a run holds back its times. `is_alone` is true if it has some, and has sent nothing
    /// else.
    fn holds_back(&self, is_alone: bool) -> bool {
        let now = self.clock.monotonic();
        let mut since = self.since.lock();
        let first = since.unwrap_or(now);
        let holds_back = is_alone && now.saturating_sub(first) < TIMES_DELAY;
        *since = holds_back.then_some(first);
        holds_back
    }
}

/// Returns the server's item that belongs to the local one. `None` if a side has another one there than
/// before: the old one may have got another path.
fn counterpart(row: &Row) -> Option<&Item> {
    let remote = row.remote_item()?;
    let Some(base) = &row.base else { return Some(remote) };
    let is_other = |side: Side| matches!(row.now(side), SideState::Is(item) if item.id != base.id(side));
    (!Side::BOTH.into_iter().any(is_other)).then_some(remote)
}

impl Round<'_> {
    /// Notes the times of folders that were found here and at the server.
    pub(super) fn note_times(
        &self,
        local: Vec<(TreePath, Timestamp)>,
        mut remote: HashMap<NodeId, RemoteTimes>,
    ) -> Result<()> {
        // The time of the top is not synchronised.
        remote.remove(&self.writer.folder.id);
        let journal = self.journal.lock();
        let mut now: BTreeMap<NodeId, [Option<Timestamp>; 2]> = BTreeMap::new();
        for (path, time) in local {
            let item = match self.rows.get(&path) {
                Some(row) => counterpart(row),
                None => journal.synced(&path).map(|known| &known.remote),
            };
            // A folder that the server lacks is compared again when it has it.
            if let Some(item) = item.filter(|item| item.content.is_folder()) {
                now.entry(NodeId(item.id.number)).or_default()[Side::Local as usize] = Some(time);
            }
        }
        for (node, times) in &remote {
            now.entry(*node).or_default()[Side::Remote as usize] = Some(times.mtime);
        }
        let mut records = Vec::new();
        for (node, now) in now {
            let before = journal.times(node);
            if before.is_none() && !remote.contains_key(&node) {
                // Earlier versions recorded no times. The server's time is noted after its next change.
                continue;
            }
            let mut timed = before.unwrap_or_default();
            timed.times.note(now);
            timed.ctime = remote.get(&node).map_or(timed.ctime, |times| times.ctime);
            if before != Some(timed) {
                records.push(JournalRecord::Times(node, timed));
            }
        }
        drop(journal);
        self.note(records)
    }

    /// Notes that a new folder at the server gets this time.
    pub(super) fn expect_time(&self, node: NodeId, time: Timestamp) {
        let timed = TimedFolder { times: FolderTimes::equal(time), ctime: self.writer.now };
        self.journal.lock().expect_times(node, timed);
    }

    /// Gives a local folder the time that it should have. Returns the record of that; `None` if the time is
    /// unknown.
    pub(super) fn give_time(&self, place: &LocalEntry, node: NodeId) -> Option<JournalRecord> {
        let mut timed = self.journal.lock().times(node)?;
        // Only the owner of a folder can set its time. For others, it keeps the one that it has.
        let _ = place.set_mtime(timed.times.wanted());
        timed.times.note_given(Side::Local, place.find().ok()?.mtime);
        Some(JournalRecord::Times(node, timed))
    }

    /// Gives each folder the time that it has on the other side. With `delay`, the server may get it in a
    /// later run. The journal has it until then.
    pub(super) fn settle_times(&self, delay: Option<&TimesDelay>) -> Result<()> {
        let late = self.journal.lock().late_folders();
        let (here, there): (Vec<_>, Vec<_>) =
            late.into_iter().partition(|folder| folder.timed.times.is_late(Side::Local));
        let mut records = Vec::new();
        let mut inside = Vec::new();
        for LateFolder { path, node, timed } in here {
            let Ok(place) = self.root.entry(&path) else { continue };
            // A user may have changed it since it was compared. Then the next run decides.
            let is_same = place.find().is_ok_and(|found| {
                found.kind == FileType::Directory && found.mtime == timed.times.seen(Side::Local)
            });
            if is_same {
                records.extend(self.give_time(&place, node));
                inside.push(joined(&path, b"."));
            }
        }
        // It fails for a damaged folder. Then the next comparison finds the new times.
        if self.root.sync_names(inside.iter()).is_ok() {
            self.note(records)?;
        }
        let is_alone = !there.is_empty() && !self.writer.has_sent.load(Ordering::Relaxed);
        if delay.is_some_and(|delay| delay.holds_back(is_alone)) {
            return Ok(());
        }
        self.send_times(there)
    }

    /// Sends the times of folders to the server.
    fn send_times(&self, folders: Vec<LateFolder>) -> Result<()> {
        if folders.is_empty() {
            return Ok(());
        }
        // The step changes nothing. The entry brings the time, which the server takes only if no other client
        // has changed the folder.
        let step = |node: NodeId| OutboxStep::Attrs { node, attrs: Attrs::default() };
        let entries: Vec<OutboxEntry> =
            folders.iter().map(|folder| self.writer.entry(vec![step(folder.node)])).collect();
        let outcomes = match self.writer.commit(&entries) {
            Ok(outcomes) => outcomes,
            Err(error) if concerns_server(&error) => return Err(error),
            Err(error) => folders.iter().map(|_| Err(Error::new(error.kind(), error.to_string()))).collect(),
        };
        let mut records = Vec::new();
        for (LateFolder { node, mut timed, .. }, outcome) in folders.into_iter().zip(outcomes) {
            let time = match outcome {
                Ok(()) => timed.times.wanted(),
                // This device may not change it. Both sides keep their times until the next change.
                Err(error) if error.kind() == ErrorKind::Denied => timed.times.seen(Side::Remote),
                // A later run tries again, for example when a lock has ended.
                Err(_) => continue,
            };
            timed.times.note_given(Side::Remote, time);
            records.push(JournalRecord::Times(node, timed));
        }
        self.note(records)
    }
}
