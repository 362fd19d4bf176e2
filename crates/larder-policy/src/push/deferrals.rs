//! Defers entries that the server refuses for now, for example because another user has locked the file.
//! Later entries that do not depend on them are sent in the meantime.
//!
//! If the server has no room for several entries, others that need as much are not tried. Smaller ones may
//! fit, and removals make room.

use crate::Tick;
use crate::retry::{SYNC_CEILING, delay};
use larder_core::{Error, OpId, OutboxStep, QueuedEntry};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::Duration;

/// Maximum number of deferred entries.
const DEFERRED_MAX: usize = 16_384;
/// Maximum number of entries that are retried after a pause: each may cost a request.
const RETRIED_MAX: usize = 64;
/// Bandwidth that may be spent on content for which a full server has no room.
const WASTED_BYTES_PER_S: u64 = 64 << 10;
/// The longest time until such content is sent again.
const WASTED_PAUSE_MAX: Duration = Duration::from_secs(30 * 60);
/// Number of entries for which a full server had no room at which others that need as much wait without an
/// attempt.
const NO_SPACE_MAX: usize = 16;

/// Why an entry is deferred.
struct Reason {
    op_id: OpId,
    error: Error,
    /// Earliest time of the next attempt.
    until: Tick,
    /// [`needed_room`], if the server does not have it.
    lacks: Option<u64>,
}

/// The deferred entries. Each waits for a reason of its own.
#[derive(Default)]
pub(super) struct Deferrals {
    entries: BTreeMap<u64, Reason>,
    /// Those that are no longer where they were: a later write moves the entry of its file.
    moved: HashMap<OpId, Reason>,
    /// The entries for which the server has no room: [`needed_room`] and the number of each.
    no_space: BTreeSet<(u64, u64)>,
    /// Number of pauses since a retry last succeeded.
    pauses: u32,
    retry_at: Option<Tick>,
    /// The entry that was retried last. The next retries start behind it.
    retried: u64,
}

impl Deferrals {
    pub(super) fn defer(&mut self, now: Tick, entry: &QueuedEntry, error: Error) {
        self.insert(now, entry.number, Reason { op_id: entry.op_id, error, until: now, lacks: None });
    }

    /// Defers an entry for which the server has no room. The pause grows with the bytes that were sent for
    /// nothing.
    pub(super) fn no_room(&mut self, now: Tick, entry: &QueuedEntry, error: Error, wasted_bytes: u64) {
        let until = now.after(Duration::from_secs(wasted_bytes / WASTED_BYTES_PER_S).min(WASTED_PAUSE_MAX));
        let lacks = Some(needed_room(entry));
        self.insert(now, entry.number, Reason { op_id: entry.op_id, error, until, lacks });
    }

    fn insert(&mut self, now: Tick, number: u64, reason: Reason) {
        self.remove(number);
        self.no_space.extend(reason.lacks.map(|room| (room, number)));
        self.entries.insert(number, reason);
        self.wait_from(now);
    }

    fn remove(&mut self, number: u64) -> Option<Reason> {
        let reason = self.entries.remove(&number)?;
        if let Some(room) = reason.lacks {
            self.no_space.remove(&(room, number));
        }
        Some(reason)
    }

    /// Drops deferred entries that are no longer in the outbox. `page` is the part of the outbox that begins
    /// at number `from`.
    pub(super) fn listed(&mut self, now: Tick, from: u64, page: &[QueuedEntry], is_end: bool) {
        let last = if is_end { u64::MAX } else { page.last().map_or(from, |entry| entry.number) };
        let is_gone = |number: &u64| page.binary_search_by_key(number, |entry| entry.number).is_err();
        let deferrals = self.entries.range(from..=last).map(|(number, _)| *number);
        let gone: Vec<u64> = deferrals.filter(is_gone).collect();
        for number in gone {
            let reason = self.remove(number);
            self.moved.extend(reason.map(|reason| (reason.op_id, reason)));
        }
        for entry in page {
            if let Some(reason) = self.moved.remove(&entry.op_id) {
                self.insert(now, entry.number, reason);
            }
        }
        if is_end {
            self.moved.clear();
        }
    }

    pub(super) fn lacks_room_for(&self, entry: &QueuedEntry) -> bool {
        let Some((room, _)) = self.no_space.iter().nth(NO_SPACE_MAX - 1) else { return false };
        // Each such series lowers the limit by a quarter. So few attempts fail, whatever the sizes are.
        entry.needs_room() && needed_room(entry) >= room - room / 4
    }

    fn wait_from(&mut self, now: Tick) {
        // Always the longest wait of the back-off, without jitter: unreadable content is given up after ten
        // pauses, which must take about a minute.
        let pause = delay(self.pauses.saturating_add(1), SYNC_CEILING, u32::MAX);
        self.retry_at.get_or_insert(now.after(pause));
    }

    /// If a retry has succeeded, the pauses are short again: the next refusal has another cause. If a file
    /// was removed, there may be room for others now.
    pub(super) fn acknowledged(&mut self, now: Tick, entries: &[QueuedEntry]) {
        if entries.iter().any(|entry| entry.number == self.retried) {
            self.pauses = 0;
        }
        let mut steps = entries.iter().flat_map(|entry| &entry.steps);
        if !self.no_space.is_empty() && steps.any(|step| step.removes().is_some()) {
            self.retry_at = self.retry_at.map(|_| now);
        }
    }

    pub(super) fn is_full(&self) -> bool {
        self.entries.len() >= DEFERRED_MAX
    }

    /// Returns why the first of them is deferred.
    pub(super) fn why(&self) -> Option<&Error> {
        self.entries.values().next().map(|reason| &reason.error)
    }

    /// Returns the time of the next retry; `None` if no entry is deferred.
    pub(super) fn wake_at(&self) -> Option<Tick> {
        self.retry_at.filter(|_| !self.entries.is_empty())
    }

    /// Makes all entries due at once.
    pub(super) fn hurry(&mut self, now: Tick) {
        self.retry_at = self.retry_at.map(|_| now);
        self.entries.values_mut().for_each(|reason| reason.until = now);
    }

    /// Releases the entries that are due, up to [`RETRIED_MAX`], round robin. Returns true if it is time.
    pub(super) fn release_due(&mut self, now: Tick) -> bool {
        if self.retry_at.is_none_or(|at| at > now) {
            return false;
        }
        let behind = self.entries.range(self.retried + 1..);
        let all = behind.chain(self.entries.range(..=self.retried));
        let due = all.filter(|(_, reason)| reason.until <= now);
        let going: Vec<u64> = due.map(|(number, _)| *number).take(RETRIED_MAX).collect();
        for number in going {
            self.remove(number);
            self.retried = number;
        }
        self.pauses += 1;
        self.retry_at = None;
        if !self.entries.is_empty() {
            self.wait_from(now);
        }
        true
    }

    pub(super) fn holds(&self, entry: &QueuedEntry) -> bool {
        self.entries.contains_key(&entry.number)
    }
}

/// Returns a measure of the room that an entry needs: 0 for names and attributes, and for contents one more
/// than the bytes by which the files grow.
fn needed_room(entry: &QueuedEntry) -> u64 {
    if entry.steps.iter().any(|step| matches!(step, OutboxStep::Undelete { .. })) {
        // The size of what it restores is unknown.
        return u64::MAX;
    }
    if !entry.has_content() {
        return 0;
    }
    let all_bytes = entry.heads().map(|head| head.allocated_bytes).sum();
    entry.growth_bytes().unwrap_or(all_bytes).saturating_add(1)
}
