//! Selects the entries of the current cut for the next request, before they are claimed (frozen for
//! sending). An entry never overtakes an earlier entry that touches the same name or node.
//!
//! A [`Cut`] is the part of the outbox that is being pushed. It leaves out *held-back* folders, in
//! which an application is still making changes.
//!
//! The server applies each request as one commit, so if all pending entries fit in one request,
//! other clients see them atomically. Otherwise, the leading entries are sent first as long as they
//! only add files. The outbox is ordered by last write, so those entries cannot refer to anything
//! later. If the remainder is still too large, new files go first, then modifications, and
//! deletions last. A deletion that frees a name for a later entry counts as a modification.
//!
//! See `docs/decisions/0420-push-point-in-time-snapshots.md`.

use super::entry_facts::changed_folders;
use super::paused::PausedEntries;
use crate::outbox::MirrorStore;
use larder_core::{NodeId, QueuedEntry, Result, existing};
use larder_device_proto::{MAX_PUSH_ENTRIES, MAX_REQUEST_ENTRIES};
use larder_policy::push::{Cut, DeferredEntries, PushEvent};
use larder_policy::{PushSchedule, Tick};
use larder_store::catalog::OutboxStep;
use std::collections::{BTreeSet, HashSet};

/// Maximum total size of the new files sent ahead in one batch, unless a single file is larger.
const MAX_BATCH_BYTES: u64 = 64 << 20;
/// Maximum number of entries to search for the next batch.
pub(super) const MAX_LOOKAHEAD: usize = 64 * MAX_PUSH_ENTRIES;
/// Maximum number of pages of the outbox that are searched for new names.
const MAX_PAGES: usize = 16;

/// Entries that are sent in one request.
#[derive(Debug, Default)]
pub(super) struct Batch {
    /// The selected entries, in outbox order.
    pub(super) entries: Vec<QueuedEntry>,
    /// The numbers of the entries that were read but skipped.
    pub(super) skipped: Vec<u64>,
    /// The numbers of the skipped entries that must not be sent now, regardless of the request
    /// size.
    pub(super) blocked: Vec<u64>,
    /// Whether this is the last batch that can be sent.
    pub(super) is_last: bool,
}

/// What earlier rejections mean for the next batch.
#[derive(Clone, Copy)]
pub(super) struct BatchLimits {
    /// The maximum number of entries.
    pub(super) max_len: usize,
    /// If true, temporary files go first. The server can only find the conflicts of many saves at
    /// once if it already has the files that those saves rename.
    pub(super) has_many_conflicts: bool,
}

impl Batch {
    /// Selects entries within `limits`, searching from the start of `outbox`. If any are found,
    /// they may refer to files in folders whose changes are being held back, so those folders are
    /// added to the cut.
    pub(super) fn next(
        outbox: &MirrorStore,
        paused: &PausedEntries,
        schedule: &mut PushSchedule,
        now: Tick,
        limits: BatchLimits,
    ) -> Result<Self> {
        loop {
            let mut batch = Self::search(outbox, paused, schedule, now)?;
            if limits.has_many_conflicts {
                batch.keep_temporary_files();
            }
            batch.apply_size_limits(limits.max_len);
            if batch.entries.is_empty() {
                return Ok(batch);
            }
            let folders = folders_with_name_changes(schedule.cut(), outbox)?;
            if folders.is_empty() {
                return Ok(batch);
            }
            // This terminates, because each iteration leaves fewer folders held back.
            schedule.handle(now, PushEvent::Referenced(&folders));
        }
    }

    fn search(
        outbox: &MirrorStore,
        paused: &PausedEntries,
        schedule: &mut PushSchedule,
        now: Tick,
    ) -> Result<Self> {
        let mut batch = Self::default();
        let mut waiting = DeferredEntries::default();
        let mut number = 0;
        let mut seen = 0;
        let end = schedule.cut().end.unwrap_or(u64::MAX);

        while seen < MAX_LOOKAHEAD && !batch.has_enough() && !schedule.is_full() {
            let mut page = outbox.queued(number, MAX_PUSH_ENTRIES)?;
            let is_last_page = page.len() < MAX_PUSH_ENTRIES;
            batch.is_last = is_last_page || page.last().is_some_and(|last| last.number >= end);
            let listed = PushEvent::Listed {
                from: number,
                page: &page,
                is_last_page,
            };
            schedule.handle(now, listed);
            if let Some(last) = page.last() {
                number = last.number + 1;
            }

            page.retain(|entry| entry.number < end && !paused.holds(entry));
            seen += page.len();
            let held_back = &schedule.cut().held_back;
            for entry in page {
                let is_held_back = !held_back.is_empty()
                    && changed_folders(&entry, outbox)?
                        .iter()
                        .any(|id| held_back.contains(id));
                if is_held_back
                    || schedule.is_deferred(&entry)
                    || (schedule.lacks_space_for(&entry) && !is_removed(&entry, outbox))
                    || waiting.blocks(&entry)
                {
                    waiting.add(&entry);
                    batch.skipped.push(entry.number);
                } else {
                    batch.entries.push(entry);
                }
            }
            if batch.is_last {
                break;
            }
        }

        if !batch.entries.is_empty() {
            paused.keep_open(&mut batch.skipped);
        }
        batch.blocked.clone_from(&batch.skipped);
        Ok(batch)
    }

    /// Returns true if more entries would not change which ones are sent next.
    fn has_enough(&self) -> bool {
        self.entries.first().is_some_and(is_addition) && !self.fits_one_request()
    }

    /// Returns true if the entries can be sent together. Earlier versions have a higher limit, so
    /// that keeping them does not split a cut.
    fn fits_one_request(&self) -> bool {
        let len = self.entries.len();
        if len <= MAX_PUSH_ENTRIES {
            return true;
        }
        len <= MAX_REQUEST_ENTRIES && len - count_superseded(&self.entries) <= MAX_PUSH_ENTRIES
    }

    /// Returns true if the batch replaces or removes something.
    pub(super) fn has_replacements(&self) -> bool {
        !self.entries.iter().all(is_addition)
    }

    /// If the batch starts with entries that only add files, leaves out all others.
    pub(super) fn keep_leading_additions(&mut self) {
        let count = self.count_leading_additions();
        if count > 0 {
            self.truncate(count);
        }
    }

    /// If the batch creates folders that depend on nothing else, leaves out all other entries.
    pub(super) fn keep_new_folders(&mut self) {
        self.keep_preferred(&|entry| {
            matches!(&entry.steps[..], [OutboxStep::Create { node, .. }] if node.node.is_folder())
        });
    }

    /// If the batch creates files that it later renames over others, leaves out all other entries.
    fn keep_temporary_files(&mut self) {
        let mut renamed = HashSet::new();
        for step in self.entries.iter().flat_map(|entry| &entry.steps) {
            if let OutboxStep::Rename {
                node,
                over: Some(_),
                ..
            } = step
            {
                renamed.insert(*node);
            }
        }
        self.keep_preferred(&|entry| match &entry.steps[..] {
            [OutboxStep::Create { node, .. }] => renamed.contains(&node.node.id),
            _ => false,
        });
    }

    fn count_leading_additions(&self) -> usize {
        self.entries
            .iter()
            .take_while(|entry| is_addition(entry))
            .count()
    }

    fn apply_size_limits(&mut self, max_len: usize) {
        let addition_count = self.count_leading_additions();

        // Count the leading additions that fit in one batch. The first file with content is always
        // included, however large it is.
        let mut bytes = 0;
        let mut send_ahead_count = 0;
        for entry in &self.entries[..addition_count.min(max_len)] {
            let has_content_already = bytes > 0;
            bytes += entry
                .manifest_roots()
                .map(|root| root.allocated_bytes)
                .sum::<u64>();
            if has_content_already && bytes > MAX_BATCH_BYTES {
                break;
            }
            send_ahead_count += 1;
        }

        let fits_one_request = self.is_last && self.fits_one_request();
        let needs_split = send_ahead_count < addition_count || !fits_one_request;
        if addition_count > 0 && needs_split {
            self.truncate(send_ahead_count);
        } else if !fits_one_request {
            self.prioritize(max_len);
        } else if max_len < MAX_PUSH_ENTRIES {
            // The server has recently rejected an entry.
            self.truncate(max_len);
        }
    }

    /// Keeps the first `len` entries.
    fn truncate(&mut self, len: usize) {
        if len < self.entries.len() {
            self.is_last = false;
            self.skipped
                .extend(self.entries.drain(len..).map(|entry| entry.number));
            self.skipped.sort_unstable();
        }
    }

    /// Keeps up to `max_len` entries, preferring entries that only add files, then all others
    /// except the deletions that can wait.
    fn prioritize(&mut self, max_len: usize) {
        let late_deletions = deletions_that_can_wait(&self.entries);
        let is_needed = |entry: &QueuedEntry| !late_deletions.contains(&entry.number);
        let preferences: [&dyn Fn(&QueuedEntry) -> bool; 3] = [&is_addition, &is_needed, &|_| true];

        for is_preferred in preferences {
            let has_found_any = self.keep_preferred(is_preferred);
            if has_found_any {
                break;
            }
        }

        self.truncate(max_len);
    }

    /// Keeps only the preferred entries that depend on no other entry. If there are none, changes
    /// nothing and returns false.
    fn keep_preferred(&mut self, is_preferred: &dyn Fn(&QueuedEntry) -> bool) -> bool {
        let mut waiting = DeferredEntries::default();
        let mut selected = Vec::new();
        let mut others = Vec::new();
        for entry in self.entries.drain(..) {
            if is_preferred(&entry) && !waiting.blocks(&entry) {
                selected.push(entry);
            } else {
                waiting.add(&entry);
                others.push(entry);
            }
        }

        if selected.is_empty() {
            self.entries = others;
            return false;
        }
        self.is_last &= others.is_empty();
        self.skipped.extend(others.iter().map(|entry| entry.number));
        self.entries = selected;
        self.skipped.sort_unstable();
        true
    }
}

/// Returns the numbers of the deletions on which only other such deletions depend.
///
/// The remaining deletions have to stay in order with the modifications. For example, `git gc`
/// removes `objects/ab`, and the next commit creates that folder again. If the removal waited, the
/// new objects would wait too, and the branch that refers to them would arrive first.
fn deletions_that_can_wait(entries: &[QueuedEntry]) -> HashSet<u64> {
    let mut numbers = HashSet::new();
    let mut needed = DeferredEntries::default();
    for entry in entries.iter().rev() {
        let is_deletion = entry
            .steps
            .iter()
            .any(|step| matches!(step, OutboxStep::Unlink { .. }));
        if is_deletion && !needed.depends_on(entry) {
            numbers.insert(entry.number);
        } else {
            needed.add(entry);
        }
    }
    numbers
}

/// Counts the entries whose name or content a later entry changes again.
fn count_superseded(entries: &[QueuedEntry]) -> usize {
    let mut numbers = entries_with_reused_names(entries);
    let mut later_contents = HashSet::new();
    for entry in entries.iter().rev() {
        for step in &entry.steps {
            if step
                .subject()
                .is_some_and(|id| later_contents.contains(&id))
            {
                numbers.insert(entry.number);
            }
            if let OutboxStep::Content { node, .. } = step {
                later_contents.insert(*node);
            }
            later_contents.extend(step.removed_file());
        }
    }
    numbers.len()
}

/// Returns the numbers of the entries that change a name which a later entry changes again.
fn entries_with_reused_names(entries: &[QueuedEntry]) -> HashSet<u64> {
    let mut later_names = HashSet::new();
    let mut numbers = HashSet::new();
    for entry in entries.iter().rev() {
        for name in entry.steps.iter().flat_map(|step| step.touched().names) {
            let is_last_change = later_names.insert(name);
            if !is_last_change {
                numbers.insert(entry.number);
            }
        }
    }
    numbers
}

/// Returns true if the entry's file has since been deleted locally. Such an entry is sent even if
/// the server lacks space for it, because the deletion has to wait for the server's response.
fn is_removed(entry: &QueuedEntry, outbox: &MirrorStore) -> bool {
    let [step] = &entry.steps[..] else {
        return false;
    };
    let Some(id) = step.subject() else {
        return false;
    };
    match existing(outbox.catalog().node(id)) {
        Ok(Some(node)) => node.nlink == 0,
        Ok(None) => true,
        Err(_) => false,
    }
}

/// Returns the held-back folders that have added or removed names, or all held-back folders if the
/// outbox is too long to check. Entries after the batch count too: a file that the batch refers to
/// may have been written again, which moves its entry to the end of the outbox.
fn folders_with_name_changes(cut: &Cut, outbox: &MirrorStore) -> Result<BTreeSet<NodeId>> {
    let end = cut.end.unwrap_or(u64::MAX);
    let mut found = BTreeSet::new();
    let mut number = 0;
    for _ in 0..MAX_PAGES {
        if found.len() == cut.held_back.len() || number >= end {
            break;
        }

        let page = outbox.queued(number, MAX_PUSH_ENTRIES)?;
        number = page.last().map_or(end, |last| last.number + 1);
        for entry in page.iter().filter(|entry| entry.number < end) {
            let changes_names = entry
                .steps
                .iter()
                .any(|step| !step.touched().names.is_empty());
            if changes_names {
                let folders = changed_folders(entry, outbox)?;
                found.extend(folders.into_iter().filter(|id| cut.held_back.contains(id)));
            }
        }
    }

    let has_unread_entries = number < end;
    Ok(if has_unread_entries {
        cut.held_back.clone()
    } else {
        found
    })
}

/// Returns true if an entry neither replaces nor removes anything.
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
