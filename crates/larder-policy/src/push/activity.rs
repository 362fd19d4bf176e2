//! Decides when to take a cut, and which folders to hold back from it.
//!
//! A *cut* is a point-in-time snapshot of all pending changes, taken once a changed folder goes
//! quiet. Sending changes as a cut means that other clients never see an index without the files it
//! refers to, or a database without its journal. A folder is *quiet* once it has been idle for as
//! long as its burst of changes lasted. A document saved once is therefore sent immediately,
//! whereas a database that was busy for a minute is sent [`MAX_QUIET_PERIOD`] later.
//!
//! A folder whose files are still being overwritten is held back from the cut. Its delay grows with
//! each round and with the size of its files, up to [`MAX_BUSY_DELAY`], and intermediate versions
//! are coalesced and never sent. However, a busy folder is included if the quiet folder might refer
//! to its files, which is the case if all of its changes are older, or if it has added or removed
//! names.
//!
//! All other folders share a single timer, so that a bulk copy or a build is not slowed down. They
//! wait at most [`MAX_SHARED_DELAY`].

use crate::Tick;
use larder_core::{NodeId, OutboxStep, QueuedEntry};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// How long the caller batches changes before reporting them. A batch counts as a single change.
pub const BATCH_WINDOW: Duration = Duration::from_millis(100);
/// Maximum quiet period required before changes are sent.
const MAX_QUIET_PERIOD: Duration = Duration::from_secs(10);
/// A change after a longer gap than this starts a new burst. People save documents less often than
/// this.
const BURST_GAP: Duration = Duration::from_secs(3);
/// Minimum delay for a folder that keeps changing. The delay doubles with each round, up to
/// [`MAX_SHARED_DELAY`].
const MIN_BUSY_DELAY: Duration = Duration::from_secs(5);
/// The upload rate budgeted for a constantly changing file. A database of 600 KB or more waits for
/// [`MAX_BUSY_DELAY`].
const BUSY_BYTES_PER_S: u64 = 2 << 10;
/// Maximum delay for a folder's changes. 2,000 database commits fit in this time, even at 100 ms
/// each.
const MAX_BUSY_DELAY: Duration = Duration::from_secs(300);
/// Maximum delay for folders in which no file is overwritten.
const MAX_SHARED_DELAY: Duration = Duration::from_secs(30);
/// Maximum number of folders that are tracked individually.
const MAX_FOLDERS: usize = 1024;

/// Identifies a folder in which files are being overwritten. `None` stands for all other folders,
/// which are tracked together.
type FolderKey = Option<NodeId>;

/// A burst of changes under one `FolderKey`.
#[derive(Debug)]
struct Burst {
    first_change_at: Tick,
    last_change_at: Tick,
    /// The sequence number of the burst's last outbox entry.
    last_entry: u64,
    /// When the oldest unsent change was made, if there is one.
    pending_since: Option<Tick>,
    /// The size of the largest file among the unsent changes.
    largest_file_bytes: u64,
}

impl Burst {
    fn new(now: Tick) -> Self {
        Self {
            first_change_at: now,
            last_change_at: now,
            last_entry: 0,
            pending_since: None,
            largest_file_bytes: 0,
        }
    }

    fn quiet_time(&self) -> Duration {
        self.last_change_at
            .since(self.first_change_at)
            .min(MAX_QUIET_PERIOD)
    }

    fn is_over(&self, now: Tick) -> bool {
        now.since(self.last_change_at) > self.quiet_time().max(BURST_GAP)
    }

    fn add(&mut self, entry: &QueuedEntry, now: Tick) {
        if self.is_over(now) {
            self.first_change_at = now;
        }
        self.last_change_at = now;
        self.last_entry = entry.number;

        if self.pending_since.is_none() {
            self.pending_since = Some(now);
            self.largest_file_bytes = 0;
        }
        self.largest_file_bytes = entry
            .manifest_roots()
            .map(|root| root.allocated_bytes)
            .fold(self.largest_file_bytes, u64::max);
    }

    /// Returns when the unsent changes are due: once the folder is quiet, or at a deadline if it
    /// keeps changing. The deadline grows with the length of the burst and the size of the files.
    fn due_at(&self, key: FolderKey) -> Option<Tick> {
        let pending_since = self.pending_since?;
        let max_wait = match key {
            Some(_busy_folder) => MAX_BUSY_DELAY,
            None => MAX_SHARED_DELAY,
        };

        let burst_length = pending_since
            .since(self.first_change_at)
            .clamp(MIN_BUSY_DELAY, MAX_SHARED_DELAY);
        let upload_time = Duration::from_secs(self.largest_file_bytes / BUSY_BYTES_PER_S);
        let deadline = pending_since.after(burst_length.max(upload_time).min(max_wait));
        let quiet_at = self.last_change_at.after(self.quiet_time());
        Some(quiet_at.min(deadline))
    }
}

/// A consistent snapshot of changes that are sent together.
#[derive(Debug, Default)]
pub struct Cut {
    /// Folders whose changes are held back from this cut.
    pub held_back: BTreeSet<NodeId>,
    /// The sequence number of the first entry after the cut. Set once the cut's entries have been
    /// claimed, that is, taken from the outbox for sending.
    pub end: Option<u64>,
}

/// Tracks change activity per folder. The first cut includes everything.
#[derive(Default)]
pub(super) struct Activity {
    /// The sequence number of the newest outbox entry, plus one.
    next_entry: u64,
    bursts: BTreeMap<FolderKey, Burst>,
    pub(super) cut: Cut,
    pub(super) is_cut_sent: bool,
}

impl Activity {
    pub(super) fn record_queued(&mut self, now: Tick, entry: &QueuedEntry, folders: &[NodeId]) {
        self.next_entry = entry.number + 1;
        if folders.is_empty() {
            self.add_to_burst(now, entry, None);
        }
        for folder in folders {
            self.add_to_burst(now, entry, Some(*folder));
        }
    }

    /// Adds `entry` to the burst of `folder`, or else to the burst that all other folders share.
    fn add_to_burst(&mut self, now: Tick, entry: &QueuedEntry, folder: Option<NodeId>) {
        if self.bursts.len() >= MAX_FOLDERS {
            self.bursts
                .retain(|_, burst| burst.pending_since.is_some() || !burst.is_over(now));
        }

        let has_room = self.bursts.len() < MAX_FOLDERS;
        let has_active_burst = self
            .bursts
            .get(&folder)
            .is_some_and(|burst| !burst.is_over(now));
        let has_own_burst = has_active_burst || (overwrites_content(entry) && has_room);
        let burst_key = if has_own_burst { folder } else { None };
        self.bursts
            .entry(burst_key)
            .or_insert_with(|| Burst::new(now))
            .add(entry, now);
    }

    /// Takes a new cut if the previous cut has been sent and either a folder is due, `has_retries`
    /// is set, or no changes are known to be waiting.
    pub(super) fn cut_if_due(&mut self, now: Tick, has_retries: bool) {
        if !self.is_cut_sent {
            return;
        }
        let is_due = has_retries || self.wake_at().is_none_or(|at| at <= now);
        if !is_due {
            return;
        }

        // Hold back the busy folders that changed later than every folder that is due.
        let waiting = self
            .bursts
            .iter()
            .filter_map(|(key, burst)| Some((*key, burst.last_entry, burst.due_at(*key)?)));
        let (due, busy): (Vec<_>, Vec<_>) = waiting.partition(|(_, _, due_at)| *due_at <= now);
        let newest_due_entry = due.iter().map(|(_, last_entry, _)| *last_entry).max();
        let held_back = busy
            .into_iter()
            .filter(|(_, last_entry, _)| newest_due_entry.is_none_or(|newest| *last_entry > newest))
            .filter_map(|(folder, ..)| folder);
        self.start_cut(held_back.collect());
    }

    /// Takes a cut that includes everything, unless the current cut already does.
    pub(super) fn cut_all(&mut self) {
        if self.is_cut_sent
            || !self.cut.held_back.is_empty()
            || self.cut.end.is_some_and(|end| end < self.next_entry)
        {
            self.start_cut(BTreeSet::new());
        }
    }

    fn start_cut(&mut self, held_back: BTreeSet<NodeId>) {
        for (key, burst) in &mut self.bursts {
            let is_held_back = key.is_some_and(|folder| held_back.contains(&folder));
            if !is_held_back {
                burst.pending_since = None;
            }
        }
        self.cut = Cut {
            held_back,
            end: None,
        };
        self.is_cut_sent = false;
    }

    /// Returns true if files in `folder` are being overwritten, and are not due yet.
    pub(super) fn is_busy(&self, folder: NodeId, now: Tick) -> bool {
        let key = Some(folder);
        let due_at = self.bursts.get(&key).and_then(|burst| burst.due_at(key));
        due_at.is_some_and(|at| at > now)
    }

    /// Restarts the deadlines of folders whose changes were sent outside a cut.
    pub(super) fn record_sent(&mut self, folders: &[NodeId]) {
        for folder in folders {
            if let Some(burst) = self.bursts.get_mut(&Some(*folder)) {
                burst.pending_since = None;
            }
        }
    }

    /// Returns when the next folder is due, or `None` if no folder has unsent changes.
    pub(super) fn wake_at(&self) -> Option<Tick> {
        self.bursts
            .iter()
            .filter_map(|(key, burst)| burst.due_at(*key))
            .min()
    }
}

/// Returns true if an entry overwrites the content at an existing name.
fn overwrites_content(entry: &QueuedEntry) -> bool {
    entry.steps.iter().any(|step| {
        matches!(
            step,
            OutboxStep::Content { .. }
                | OutboxStep::Rename { over: Some(_), .. }
                | OutboxStep::Exchange { .. }
        )
    })
}
