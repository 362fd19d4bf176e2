//! Decides when changes are sent, and which folders stay behind.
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

use larder_core::{NodeId, OutboxStep, Result, existing};
use larder_protocol::PUSHED_MAX;
use larder_store::catalog::{Outbox, QueuedEntry};
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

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
/// Maximum number of pages of the outbox that are searched for new names.
const PAGES_MAX: usize = 16;
/// Maximum number of such folders.
const FOLDERS_MAX: usize = 1024;

/// A folder in which files are replaced, or `None` for all others.
type FolderKey = Option<NodeId>;

/// Successive changes in a place.
#[derive(Debug)]
struct Changes {
    first: Instant,
    last: Instant,
    /// The number of the last entry.
    entry: u64,
    /// When the first of those came that wait to be sent, if there are any.
    waits_since: Option<Instant>,
    /// The largest file among these.
    bytes: u64,
}

impl Changes {
    fn new(now: Instant) -> Self {
        Self { first: now, last: now, entry: 0, waits_since: None, bytes: 0 }
    }

    fn quiet_time(&self) -> Duration {
        self.last.duration_since(self.first).min(REST_MAX)
    }

    fn is_over(&self, now: Instant) -> bool {
        now.duration_since(self.last) > self.quiet_time().max(PAUSE)
    }

    fn add(&mut self, entry: &QueuedEntry, now: Instant) {
        if self.is_over(now) {
            self.first = now;
        }
        (self.last, self.entry) = (now, entry.number);
        if self.waits_since.is_none() {
            (self.waits_since, self.bytes) = (Some(now), 0);
        }
        let sizes = entry.steps.iter().filter_map(OutboxStep::head).map(|head| head.allocated_bytes);
        self.bytes = sizes.fold(self.bytes, u64::max);
    }

    /// Returns when those that wait are due.
    fn due(&self, wait_max: Duration) -> Option<Instant> {
        let since = self.waits_since?;
        let lasted = since.duration_since(self.first).clamp(BUSY_MIN, NEW_MAX);
        let wait = lasted.max(Duration::from_secs(self.bytes / BYTES_PER_S)).min(wait_max);
        Some((self.last + self.quiet_time()).min(since + wait))
    }
}

/// The changes that are being sent.
#[derive(Debug, Default)]
pub(super) struct Cut {
    /// Folders whose changes stay behind.
    left: BTreeSet<NodeId>,
    /// The number of the first entry after it, once it is fixed.
    pub(super) end: Option<u64>,
}

impl Cut {
    /// Returns true if an entry belongs to a folder that stays behind.
    pub(super) fn leaves(&self, entry: &QueuedEntry, outbox: &dyn Outbox) -> Result<bool> {
        Ok(!self.left.is_empty() && folders_of(entry, outbox)?.iter().any(|id| self.left.contains(id)))
    }

    /// Takes those folders along that have new or removed names, because what is sent may refer to them.
    /// Their place in the outbox says nothing: a later write moves the entry of a new file to the end.
    ///
    /// Returns true if there are any. The end is then open again, because their entries are not claimed.
    pub(super) fn take_names(&mut self, outbox: &dyn Outbox) -> Result<bool> {
        let before = self.left.len();
        let end = self.end.unwrap_or(u64::MAX);
        let mut number = 0;
        for _ in 0..PAGES_MAX {
            if self.left.is_empty() || number >= end {
                break;
            }
            let page = outbox.queued(number, PUSHED_MAX)?;
            number = page.last().map_or(end, |last| last.number + 1);
            let has_names = |entry: &&QueuedEntry| {
                entry.number < end && entry.steps.iter().any(|step| !step.touches().names.is_empty())
            };
            for entry in page.iter().filter(has_names) {
                for folder in folders_of(entry, outbox)? {
                    self.left.remove(&folder);
                }
            }
        }
        if number < end {
            self.left.clear();
        }
        let has_taken = self.left.len() < before;
        self.end = self.end.filter(|_| !has_taken);
        Ok(has_taken)
    }
}

/// The folders in which something changes.
pub(super) struct Activity {
    now: Instant,
    /// The number of the first entry that was not looked at.
    next: u64,
    places: BTreeMap<FolderKey, Changes>,
    /// What is being sent, if anything is due. At the start, that is everything.
    pub(super) cut: Option<Cut>,
    /// Nothing waits, because a caller waits for an empty outbox.
    pub(super) is_rushed: bool,
}

impl Activity {
    pub(super) fn new(now: Instant) -> Self {
        Self { now, next: 0, places: BTreeMap::new(), cut: Some(Cut::default()), is_rushed: false }
    }

    /// Looks at the entries that were added until `now`.
    fn note_new_entries(&mut self, outbox: &dyn Outbox, now: Instant) -> Result<()> {
        self.now = now;
        let end = outbox.queue_state()?.next;
        while self.next < end {
            let page = outbox.queued(self.next, PUSHED_MAX)?;
            for entry in &page {
                let folders = folders_of(entry, outbox)?;
                let keys = folders.iter().copied().map(Some).chain(folders.is_empty().then_some(None));
                keys.for_each(|key| self.add(key, entry));
            }
            self.next = page.last().map_or(end, |last| last.number + 1);
        }
        Ok(())
    }

    fn add(&mut self, key: FolderKey, entry: &QueuedEntry) {
        let now = self.now;
        if self.places.len() >= FOLDERS_MAX {
            self.places.retain(|_, changes| changes.waits_since.is_some() || !changes.is_over(now));
        }
        let has_room = self.places.len() < FOLDERS_MAX;
        let is_known = self.places.get(&key).is_some_and(|changes| !changes.is_over(now));
        let place = key.filter(|_| is_known || (replaces(entry) && has_room));
        self.places.entry(place).or_insert_with(|| Changes::new(now)).add(entry, now);
    }

    /// Begins to send if something is due or `is_urgent`, and also if nothing is known to wait.
    pub(super) fn begin(&mut self, outbox: &dyn Outbox, now: Instant, is_urgent: bool) -> Result<()> {
        self.note_new_entries(outbox, now)?;
        // A caller that waits for an empty outbox also waits for what came after the cut.
        let has_all = |cut: &Cut| cut.left.is_empty() && cut.end.is_none_or(|end| end >= self.next);
        if self.cut.as_ref().is_some_and(|cut| !self.is_rushed || has_all(cut)) {
            return Ok(());
        }
        let due = self.places.iter().filter(|(place, changes)| self.is_due(**place, changes));
        let newest = due.map(|(_, changes)| changes.entry).max();
        if newest.is_none() && !is_urgent && !self.is_rushed && self.wait().is_some() {
            return Ok(());
        }
        let mut cut = Cut::default();
        for (place, changes) in &self.places {
            let is_later = newest.is_none_or(|newest| changes.entry > newest);
            if changes.waits_since.is_some() && is_later && !self.is_due(*place, changes) && !self.is_rushed {
                cut.left.extend(*place);
            }
        }
        let goes = |place: &FolderKey| place.is_none_or(|folder| !cut.left.contains(&folder));
        let sent = self.places.iter_mut().filter(|(place, _)| goes(place));
        sent.for_each(|(_, changes)| changes.waits_since = None);
        self.cut = Some(cut);
        Ok(())
    }

    fn is_due(&self, place: FolderKey, changes: &Changes) -> bool {
        due(place, changes).is_some_and(|due| due <= self.now)
    }

    /// Returns the time until something is due; `None` if nothing waits.
    pub(super) fn wait(&self) -> Option<Duration> {
        let due = self.places.iter().filter_map(|(place, changes)| due(*place, changes)).min()?;
        Some(due.saturating_duration_since(self.now))
    }
}

fn due(place: FolderKey, changes: &Changes) -> Option<Instant> {
    changes.due(if place.is_some() { BUSY_MAX } else { NEW_MAX })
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

/// Returns true if an entry replaces and removes nothing.
pub(super) fn is_addition(entry: &QueuedEntry) -> bool {
    entry.steps.iter().all(|step| {
        matches!(
            step,
            OutboxStep::Create { .. }
                | OutboxStep::Link { .. }
                | OutboxStep::Attrs { .. }
                | OutboxStep::Xattr { .. }
        )
    })
}

/// Returns the folders in which an entry changes files.
fn folders_of(entry: &QueuedEntry, outbox: &dyn Outbox) -> Result<Vec<NodeId>> {
    let mut folders = Vec::new();
    for step in &entry.steps {
        folders.extend(step.touches().names.into_iter().map(|at| at.0));
        if let OutboxStep::Content { node, .. }
        | OutboxStep::Attrs { node, .. }
        | OutboxStep::Xattr { node, .. } = step
        {
            // The times of a folder change with its names.
            let node = existing(outbox.node(*node))?;
            folders.extend(node.map(|node| if node.is_folder() { node.id } else { node.parent }));
        }
    }
    Ok(folders)
}
