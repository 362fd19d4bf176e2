//! Before the claim: chooses the entries of the cut that go into the next request. No entry overtakes an
//! earlier one that concerns the same name or node.
//!
//! The server applies a request in one commit. If everything that waits fits into one, others see it at one
//! moment. Otherwise the first entries go ahead as long as they only add files: the outbox has the order of
//! the last writes, so these refer to nothing that comes later. What is left may be too much, too. Then its
//! new files come first, then changed ones, and removals last.
//!
//! See `docs/decisions/0420-changes-are-sent-as-they-were-at-one-moment.md`.

use crate::outbox::MirrorStore;
use larder_core::{NodeId, QueuedEntry, Result, existing};
use larder_policy::push::{Cut, DeferredEntries, PushEvent};
use larder_policy::{PushSchedule, Tick};
use larder_protocol::PUSHED_MAX;
use larder_store::catalog::OutboxStep;
use std::collections::BTreeSet;

/// Maximum content of new files that go ahead, unless a single one has more.
const BATCH_BYTES: u64 = 64 << 20;
/// The maximum number of entries among which the next ones are searched.
const AHEAD_MAX: usize = 64 * PUSHED_MAX;
/// Maximum number of pages of the outbox that are searched for new names.
const PAGES_MAX: usize = 16;

/// Entries that are sent in one request.
#[derive(Debug, Default)]
pub(super) struct Batch {
    /// In the order of the outbox.
    pub(super) entries: Vec<QueuedEntry>,
    /// Numbers of the others that were read.
    pub(super) passed: Vec<u64>,
    /// Numbers of those among them that are not to be sent now, however much fits into a request.
    pub(super) held: Vec<u64>,
    /// No more entries can be sent after it.
    pub(super) is_last: bool,
}

impl Batch {
    /// Searches `outbox` from its beginning for at most `len_max` entries. If there are any, folders to
    /// which they may refer no longer stay behind.
    pub(super) fn next(
        outbox: &MirrorStore,
        schedule: &mut PushSchedule,
        now: Tick,
        len_max: usize,
    ) -> Result<Self> {
        loop {
            let mut batch = Self::search(outbox, schedule, now)?;
            batch.limit(len_max);
            if batch.entries.is_empty() {
                return Ok(batch);
            }
            let folders = with_changed_names(schedule.cut(), outbox)?;
            if folders.is_empty() {
                return Ok(batch);
            }
            // Each further turn has fewer folders that stay behind.
            schedule.handle(now, PushEvent::Referenced(&folders));
        }
    }

    fn search(outbox: &MirrorStore, schedule: &mut PushSchedule, now: Tick) -> Result<Self> {
        let mut batch = Self::default();
        let mut waiting = DeferredEntries::default();
        let mut number = 0;
        let mut seen = 0;
        let end = schedule.cut().end.unwrap_or(u64::MAX);
        while seen < AHEAD_MAX && !batch.has_enough() && !schedule.is_full() {
            let mut page = outbox.queued(number, PUSHED_MAX)?;
            let is_end = page.len() < PUSHED_MAX;
            batch.is_last = is_end || page.last().is_some_and(|last| last.number >= end);
            schedule.handle(now, PushEvent::Listed { from: number, page: &page, is_end });
            seen += page.len();
            number = page.last().map_or(number, |last| last.number + 1);
            page.retain(|entry| entry.number < end);
            let behind = &schedule.cut().behind;
            for entry in page {
                if (!behind.is_empty() && folders_of(&entry, outbox)?.iter().any(|id| behind.contains(id)))
                    || schedule.is_deferred(&entry)
                    || (schedule.lacks_room_for(&entry) && !is_removed(&entry, outbox))
                    || waiting.blocks(&entry)
                {
                    waiting.add(&entry);
                    batch.passed.push(entry.number);
                } else {
                    batch.entries.push(entry);
                }
            }
            if batch.is_last {
                break;
            }
        }
        batch.held.clone_from(&batch.passed);
        Ok(batch)
    }

    /// Returns true if more entries would not change which ones are sent next.
    fn has_enough(&self) -> bool {
        self.entries.len() > PUSHED_MAX && is_addition(&self.entries[0])
    }

    /// Returns true if the batch replaces or removes something.
    pub(super) fn has_replacements(&self) -> bool {
        !self.entries.iter().all(is_addition)
    }

    fn limit(&mut self, len_max: usize) {
        let mut bytes = 0;
        let fits = |entry: &&QueuedEntry| {
            let is_first = bytes == 0;
            bytes += entry.heads().map(|head| head.allocated_bytes).sum::<u64>();
            is_first || bytes <= BATCH_BYTES
        };
        let new = self.entries.iter().take_while(|entry| is_addition(entry)).count();
        let ahead = self.entries[..new].iter().take(len_max).take_while(fits).count();
        let is_whole = self.is_last && self.entries.len() <= PUSHED_MAX;
        if new > 0 && (ahead < new || !is_whole) {
            self.truncate(ahead);
        } else if is_whole {
            self.truncate(len_max);
        } else {
            self.choose(len_max);
        }
    }

    /// Keeps the first `len` entries.
    fn truncate(&mut self, len: usize) {
        if len < self.entries.len() {
            self.is_last = false;
            self.passed.extend(self.entries.drain(len..).map(|entry| entry.number));
            self.passed.sort_unstable();
        }
    }

    /// Keeps up to `len_max` entries that only add files, or if there are none, those that remove none.
    fn choose(&mut self, len_max: usize) {
        let is_kept =
            |entry: &QueuedEntry| !entry.steps.iter().any(|step| matches!(step, OutboxStep::Unlink { .. }));
        for is_first in [is_addition as fn(&QueuedEntry) -> bool, is_kept, |_| true] {
            let mut waiting = DeferredEntries::default();
            let (first, others): (Vec<_>, Vec<_>) = self.entries.drain(..).partition(|entry| {
                let goes = is_first(entry) && !waiting.blocks(entry);
                if !goes {
                    waiting.add(entry);
                }
                goes
            });
            if first.is_empty() {
                self.entries = others;
                continue;
            }
            self.is_last &= others.is_empty();
            self.passed.extend(others.iter().map(|entry| entry.number));
            self.entries = first;
            break;
        }
        self.truncate(len_max);
        self.passed.sort_unstable();
    }
}

/// Returns true if this device has deleted the file of an entry since. The deletion makes room, but waits for
/// the answer to the entry.
fn is_removed(entry: &QueuedEntry, outbox: &MirrorStore) -> bool {
    let [step] = &entry.steps[..] else { return false };
    let node = step.subject().map(|id| existing(outbox.catalog().node(id)));
    node.is_some_and(|node| node.is_ok_and(|node| node.is_none_or(|node| node.nlink == 0)))
}

/// Returns the folders behind a cut that have new or removed names; all of them if the outbox is too long to
/// find out. Their place in the outbox says nothing: a later write moves the entry of a new file to the end.
fn with_changed_names(cut: &Cut, outbox: &MirrorStore) -> Result<BTreeSet<NodeId>> {
    let end = cut.end.unwrap_or(u64::MAX);
    let mut found = BTreeSet::new();
    let mut number = 0;
    for _ in 0..PAGES_MAX {
        if found.len() == cut.behind.len() || number >= end {
            break;
        }
        let page = outbox.queued(number, PUSHED_MAX)?;
        number = page.last().map_or(end, |last| last.number + 1);
        for entry in &page {
            if entry.number < end && entry.steps.iter().any(|step| !step.touches().names.is_empty()) {
                found.extend(folders_of(entry, outbox)?.into_iter().filter(|id| cut.behind.contains(id)));
            }
        }
    }
    Ok(if number < end { cut.behind.clone() } else { found })
}

/// Returns true if an entry replaces and removes nothing.
fn is_addition(entry: &QueuedEntry) -> bool {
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
pub(super) fn folders_of(entry: &QueuedEntry, outbox: &MirrorStore) -> Result<Vec<NodeId>> {
    let mut folders = Vec::new();
    for step in &entry.steps {
        folders.extend(step.touches().names.into_iter().map(|at| at.0));
        if let OutboxStep::Content { node, .. }
        | OutboxStep::Attrs { node, .. }
        | OutboxStep::Xattr { node, .. } = step
        {
            // The times of a folder change with its names.
            let node = existing(outbox.catalog().node(*node))?;
            folders.extend(node.map(|node| if node.is_folder() { node.id } else { node.parent }));
        }
    }
    Ok(folders)
}
