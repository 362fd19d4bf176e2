//! Defers entries that the server has temporarily rejected, for example because another user has
//! locked the file. Later entries that do not depend on them are sent in the meantime.
//!
//! Once the server has rejected several entries for lack of space, entries of a similar or larger
//! size are not attempted. Smaller entries may still fit, and deletions free up space.

use crate::Tick;
use crate::retry::{MAX_SYNC_DELAY, delay};
use larder_core::{Error, OpId, OutboxStep, QueuedEntry};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::Duration;

/// Maximum number of deferred entries.
const MAX_DEFERRED: usize = 16_384;
/// Maximum number of entries retried after each delay, since each may cost a request.
const MAX_RETRY_BATCH: usize = 64;
/// The bandwidth that may be wasted on uploading content to a full server.
const WASTED_BYTES_PER_S: u64 = 64 << 10;
/// Maximum delay before content rejected for lack of space is sent again.
const MAX_NO_SPACE_DELAY: Duration = Duration::from_secs(30 * 60);
/// After this many entries have been rejected for lack of space, entries that need as much space
/// are deferred without an attempt.
const MAX_NO_SPACE_REJECTIONS: usize = 16;

/// Why an entry is deferred, and when it may be retried.
struct Deferral {
    op_id: OpId,
    error: Error,
    /// Earliest time of the next attempt.
    not_before: Tick,
    /// The entry's [`required_space`], if it was rejected for lack of space.
    space_needed: Option<u64>,
}

/// The deferred entries, each with its own reason.
#[derive(Default)]
pub(super) struct Deferrals {
    entries: BTreeMap<u64, Deferral>,
    /// Deferred entries that were not found under their number. They may reappear on a later page
    /// of the outbox, because another write to a file moves its entry to the end.
    moved: HashMap<OpId, Deferral>,
    /// Entries rejected for lack of space, as pairs of [`required_space`] and entry number.
    no_space: BTreeSet<(u64, u64)>,
    /// The number of retry delays that have passed since a retry last succeeded.
    backoff_rounds: u32,
    retry_at: Option<Tick>,
    /// The most recently retried entry. The next batch of retries starts after it.
    last_retried: u64,
}

impl Deferrals {
    /// Defers an entry for at least the retry delay of `error`.
    pub(super) fn defer(&mut self, now: Tick, entry: &QueuedEntry, error: Error) {
        self.insert(
            now,
            entry.number,
            Deferral {
                op_id: entry.op_id,
                not_before: now.after(error.retry_after().unwrap_or_default()),
                error,
                space_needed: None,
            },
        );
    }

    /// Defers an entry that was rejected for lack of space. The delay grows with the number of
    /// bytes that were uploaded in vain.
    pub(super) fn defer_for_space(
        &mut self,
        now: Tick,
        entry: &QueuedEntry,
        error: Error,
        wasted_bytes: u64,
    ) {
        let not_before = now
            .after(Duration::from_secs(wasted_bytes / WASTED_BYTES_PER_S).min(MAX_NO_SPACE_DELAY));
        let space_needed = Some(required_space(entry));
        self.insert(
            now,
            entry.number,
            Deferral {
                op_id: entry.op_id,
                error,
                not_before,
                space_needed,
            },
        );
    }

    fn insert(&mut self, now: Tick, number: u64, deferral: Deferral) {
        self.remove(number);
        if let Some(space) = deferral.space_needed {
            self.no_space.insert((space, number));
        }
        self.entries.insert(number, deferral);
        self.schedule_retry(now);
    }

    fn remove(&mut self, number: u64) -> Option<Deferral> {
        let deferral = self.entries.remove(&number)?;
        if let Some(space) = deferral.space_needed {
            self.no_space.remove(&(space, number));
        }
        Some(deferral)
    }

    /// Drops deferred entries that are no longer in the outbox. `page` is the part of the outbox
    /// that begins at number `from`.
    pub(super) fn reconcile_page(
        &mut self,
        now: Tick,
        from: u64,
        page: &[QueuedEntry],
        is_last_page: bool,
    ) {
        let last = if is_last_page {
            u64::MAX
        } else {
            page.last().map_or(from, |entry| entry.number)
        };
        let is_gone = |number: &u64| {
            page.binary_search_by_key(number, |entry| entry.number)
                .is_err()
        };
        let deferred_numbers = self.entries.range(from..=last).map(|(number, _)| *number);
        let gone: Vec<u64> = deferred_numbers.filter(is_gone).collect();
        for number in gone {
            if let Some(deferral) = self.remove(number) {
                self.moved.insert(deferral.op_id, deferral);
            }
        }

        // An entry stays deferred if it reappears under another number.
        for entry in page {
            if let Some(deferral) = self.moved.remove(&entry.op_id) {
                self.insert(now, entry.number, deferral);
            }
        }
        if is_last_page {
            self.moved.clear();
        }
    }

    /// Returns true if enough entries of a similar or smaller size were rejected for lack of space.
    pub(super) fn lacks_space_for(&self, entry: &QueuedEntry) -> bool {
        let Some((space, _)) = self.no_space.iter().nth(MAX_NO_SPACE_REJECTIONS - 1) else {
            return false;
        };
        // Entries up to a quarter smaller count as similar. Otherwise, a series of ever slightly
        // smaller entries would all be attempted and rejected.
        entry.needs_space() && required_space(entry) >= space - space / 4
    }

    fn schedule_retry(&mut self, now: Tick) {
        // A jitter of `u32::MAX` selects the full delay. The caller gives up on unreadable content
        // after ten delays, and those must add up to about a minute.
        let retry_delay = delay(
            self.backoff_rounds.saturating_add(1),
            MAX_SYNC_DELAY,
            u32::MAX,
        );
        self.retry_at.get_or_insert(now.after(retry_delay));
    }

    /// Handles acknowledged entries. A successful retry resets the backoff, because any further
    /// rejection has a different cause. A deletion triggers an immediate retry, because it may have
    /// freed space.
    pub(super) fn record_acknowledged(&mut self, now: Tick, entries: &[QueuedEntry]) {
        if entries
            .iter()
            .any(|entry| entry.number == self.last_retried)
        {
            self.backoff_rounds = 0;
        }
        let mut steps = entries.iter().flat_map(|entry| &entry.steps);
        let may_fit_now =
            !self.no_space.is_empty() && steps.any(|step| step.removed_file().is_some());
        if may_fit_now && self.retry_at.is_some() {
            self.retry_at = Some(now);
        }
    }

    pub(super) fn is_full(&self) -> bool {
        self.entries.len() >= MAX_DEFERRED
    }

    /// Returns the reason that the first deferred entry is waiting.
    pub(super) fn first_error(&self) -> Option<&Error> {
        self.entries.values().next().map(|deferral| &deferral.error)
    }

    /// Returns the time of the next retry; `None` if no entry is deferred.
    pub(super) fn wake_at(&self) -> Option<Tick> {
        if self.entries.is_empty() {
            return None;
        }
        self.retry_at
    }

    /// Makes all entries due at once.
    pub(super) fn retry_now(&mut self, now: Tick) {
        if self.retry_at.is_some() {
            self.retry_at = Some(now);
        }
        for deferral in self.entries.values_mut() {
            deferral.not_before = now;
        }
    }

    /// Releases up to [`MAX_RETRY_BATCH`] due entries, in round-robin order. Returns true if the
    /// retry timer had expired.
    pub(super) fn release_due(&mut self, now: Tick) -> bool {
        if self.retry_at.is_none_or(|at| at > now) {
            return false;
        }
        let later = self.entries.range(self.last_retried + 1..);
        let round_robin = later.chain(self.entries.range(..=self.last_retried));
        let due = round_robin.filter(|(_, deferral)| deferral.not_before <= now);
        let released: Vec<u64> = due
            .map(|(number, _)| *number)
            .take(MAX_RETRY_BATCH)
            .collect();
        for number in released {
            self.remove(number);
            self.last_retried = number;
        }
        self.backoff_rounds += 1;
        self.retry_at = None;
        if !self.entries.is_empty() {
            self.schedule_retry(now);
        }
        true
    }

    pub(super) fn contains(&self, entry: &QueuedEntry) -> bool {
        self.entries.contains_key(&entry.number)
    }
}

/// Returns a measure of the space that an entry needs: 0 for name and attribute changes, and the
/// growth in bytes plus one for content changes.
fn required_space(entry: &QueuedEntry) -> u64 {
    if entry
        .steps
        .iter()
        .any(|step| matches!(step, OutboxStep::Undelete { .. }))
    {
        // The size of the restored data is unknown.
        return u64::MAX;
    }
    if !entry.has_content() {
        return 0;
    }
    let all_bytes = entry
        .manifest_roots()
        .map(|root| root.allocated_bytes)
        .sum();
    entry.growth_bytes().unwrap_or(all_bytes).saturating_add(1)
}
