//! Decides when a cut is made, and which folders stay behind it.
//!
//! All changes are sent together, as they are at one moment, once a folder in which something changed rests.
//! So no other client sees an index without the files that it names, or a database without its journal. A
//! folder rests if nothing has changed for as long as the changes had taken. A document that was saved once
//! is sent at once, and a database that was in use for a minute [`REST_MAX`] later.
//!
//! A folder in which files are still being replaced then stays behind. It waits longer each time, and the
//! longer the larger its files are, up to [`BUSY_MAX`]. The contents in between are coalesced and never sent.
//! But it goes along if the folder that rests may refer to its files: if all its changes are older, or if it
//! has new or removed names.
//!
//! All other folders rest together, so that a copy or a build is not slowed down, and wait at most
//! [`NEW_MAX`].

use crate::Tick;
use larder_core::{NodeId, OutboxStep, QueuedEntry};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The time for which the caller lets changes gather before it reports them. They count as one change then.
pub const GATHER: Duration = Duration::from_millis(100);
/// The longest rest that is required before changes are sent.
const REST_MAX: Duration = Duration::from_secs(10);
/// A change after a longer pause than this is the first of others. People save documents less often.
const PAUSE: Duration = Duration::from_secs(3);
/// The shortest time for which changes wait that do not end. It doubles with each further time, up to
/// [`NEW_MAX`].
const BUSY_MIN: Duration = Duration::from_secs(5);
/// Upload rate of a file that is always being changed. A database of 600 KB and more waits for [`BUSY_MAX`].
const BYTES_PER_S: u64 = 2 << 10;
/// The longest time for which the changes of a folder wait. 2,000 commits of a database take less, even with
/// 100 ms each.
const BUSY_MAX: Duration = Duration::from_secs(300);
/// The same for folders in which no file is replaced.
const NEW_MAX: Duration = Duration::from_secs(30);
/// Maximum number of folders that rest separately.
const FOLDERS_MAX: usize = 1024;

/// A folder in which files are replaced, or `None` for all others.
type FolderKey = Option<NodeId>;

/// Successive changes in a place.
#[derive(Debug)]
struct Changes {
    first: Tick,
    last: Tick,
    /// The number of the last entry.
    entry: u64,
    /// When the first of those came that wait to be sent, if there are any.
    waits_since: Option<Tick>,
    /// The largest file among these.
    bytes: u64,
}

impl Changes {
    fn new(now: Tick) -> Self {
        Self { first: now, last: now, entry: 0, waits_since: None, bytes: 0 }
    }

    fn quiet_time(&self) -> Duration {
        self.last.since(self.first).min(REST_MAX)
    }

    fn is_over(&self, now: Tick) -> bool {
        now.since(self.last) > self.quiet_time().max(PAUSE)
    }

    fn add(&mut self, entry: &QueuedEntry, now: Tick) {
        if self.is_over(now) {
            self.first = now;
        }
        (self.last, self.entry) = (now, entry.number);
        if self.waits_since.is_none() {
            (self.waits_since, self.bytes) = (Some(now), 0);
        }
        self.bytes = entry.heads().map(|head| head.allocated_bytes).fold(self.bytes, u64::max);
    }

    /// Returns when those that wait are due.
    fn due(&self, place: FolderKey) -> Option<Tick> {
        let since = self.waits_since?;
        let wait_max = if place.is_some() { BUSY_MAX } else { NEW_MAX };
        let lasted = since.since(self.first).clamp(BUSY_MIN, NEW_MAX);
        let wait = lasted.max(Duration::from_secs(self.bytes / BYTES_PER_S)).min(wait_max);
        Some(self.last.after(self.quiet_time()).min(since.after(wait)))
    }
}

/// The changes that are sent together, as they were at one moment.
#[derive(Debug, Default)]
pub struct Cut {
    /// Folders whose changes stay behind.
    pub behind: BTreeSet<NodeId>,
    /// The number of the first entry after it, once its entries are claimed.
    pub end: Option<u64>,
}

/// The folders in which something changes. The first cut has everything.
#[derive(Default)]
pub(super) struct Activity {
    /// The number after that of the newest entry.
    next: u64,
    places: BTreeMap<FolderKey, Changes>,
    pub(super) cut: Cut,
    pub(super) is_cut_sent: bool,
}

impl Activity {
    pub(super) fn queued(&mut self, now: Tick, entry: &QueuedEntry, folders: &[NodeId]) {
        self.next = entry.number + 1;
        for key in folders.iter().copied().map(Some).chain(folders.is_empty().then_some(None)) {
            if self.places.len() >= FOLDERS_MAX {
                self.places.retain(|_, changes| changes.waits_since.is_some() || !changes.is_over(now));
            }
            let has_room = self.places.len() < FOLDERS_MAX;
            let is_known = self.places.get(&key).is_some_and(|changes| !changes.is_over(now));
            let place = key.filter(|_| is_known || (replaces(entry) && has_room));
            self.places.entry(place).or_insert_with(|| Changes::new(now)).add(entry, now);
        }
    }

    /// Makes a cut if the last one is sent and a folder is due. Also does so if it `has_retries`, or if
    /// nothing is known to wait.
    pub(super) fn cut_due(&mut self, now: Tick, has_retries: bool) {
        if !self.is_cut_sent || (!has_retries && self.wake_at().is_some_and(|at| at > now)) {
            return;
        }
        let waiting = self.places.iter().filter_map(|(key, it)| Some((*key, it.entry, it.due(*key)?)));
        let (due, busy): (Vec<_>, Vec<_>) = waiting.partition(|(_, _, at)| *at <= now);
        let newest = due.iter().map(|(_, entry, _)| *entry).max();
        let later = busy.into_iter().filter(|(_, entry, _)| Some(*entry) > newest);
        self.begin(later.filter_map(|(folder, ..)| folder).collect());
    }

    /// Makes a cut with everything, unless the present one has that.
    pub(super) fn cut_all(&mut self) {
        if self.is_cut_sent || !self.cut.behind.is_empty() || self.cut.end.is_some_and(|end| end < self.next)
        {
            self.begin(BTreeSet::new());
        }
    }

    fn begin(&mut self, behind: BTreeSet<NodeId>) {
        for (place, changes) in &mut self.places {
            if place.is_none_or(|folder| !behind.contains(&folder)) {
                changes.waits_since = None;
            }
        }
        self.cut = Cut { behind, end: None };
        self.is_cut_sent = false;
    }

    /// Returns when the next folder is due; `None` if none waits.
    pub(super) fn wake_at(&self) -> Option<Tick> {
        self.places.iter().filter_map(|(place, changes)| changes.due(*place)).min()
    }
}

/// Returns true if an entry replaces the content of a name.
fn replaces(entry: &QueuedEntry) -> bool {
    entry.steps.iter().any(|step| {
        matches!(
            step,
            OutboxStep::Content { .. }
                | OutboxStep::Rename { over: Some(_), .. }
                | OutboxStep::Exchange { .. }
        )
    })
}
