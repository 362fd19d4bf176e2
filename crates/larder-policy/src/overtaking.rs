//! Decides which changes may go ahead of a long transfer.
//!
//! Databases and git spread their state over several folders, and rely on the order of their
//! writes. Changes therefore keep their order within an *area*: a top-level folder with everything
//! in it, or the entries of the root. The exception is a *self-contained* file such as a video,
//! which holds up only the changes to itself.
//!
//! See `docs/decisions/0820-small-changes-overtake-by-area.md`.

use crate::push::DeferredEntries;
use larder_core::{NodeId, OutboxStep, QueuedEntry};
use std::collections::{BTreeMap, BTreeSet};

/// The maximum total size of the files that overtake together: about 3 s at 10 Mbit/s.
pub const MAX_OVERTAKING_BYTES: u64 = 4 << 20;
/// Files of up to this size never count as a long transfer.
pub const SMALL_FILE_BYTES: u64 = 256 << 10;

/// An outbox entry, with the facts that decide whether it may overtake.
pub struct Candidate {
    /// The entry.
    pub entry: QueuedEntry,
    /// The areas that the entry changes, each named by its top folder.
    pub areas: Vec<NodeId>,
    /// True if the entry only creates or writes a self-contained file.
    pub is_self_contained: bool,
    /// True if the entry may move a folder.
    pub may_move_folder: bool,
    /// True if the entry is part of the long transfer.
    pub is_uploading: bool,
    /// True if the entry cannot be sent now for another reason.
    pub must_wait: bool,
}

impl Candidate {
    fn depends_on(&self, waiting: &DeferredEntries) -> bool {
        if self.may_move_folder {
            waiting.blocks(&self.entry)
        } else {
            waiting.blocks_without_folder_moves(&self.entry)
        }
    }

    fn bytes(&self) -> u64 {
        let sizes = self.entry.manifest_roots().map(|root| root.allocated_bytes);
        sizes.fold(0, u64::saturating_add)
    }
}

/// Selects up to `max_entries` of a whole outbox to send now, and returns their numbers. Apart from
/// self-contained files, an area is sent completely or not at all.
pub fn select(outbox: &[Candidate], max_entries: usize) -> BTreeSet<u64> {
    let left_behind = files_to_leave_behind(outbox, &closed_areas(outbox.iter(), max_entries));
    let others = outbox
        .iter()
        .filter(|candidate| !left_behind.contains(&candidate.entry.number));
    let mut closed = closed_areas(others, max_entries);

    // An entry that has to wait closes its areas, which also affects the entries before it.
    loop {
        let closed_count = closed.len();
        let mut waiting = DeferredEntries::default();
        let mut selected = BTreeSet::new();
        for candidate in outbox {
            let Candidate { entry, areas, .. } = candidate;
            if left_behind.contains(&entry.number) {
                waiting.add(entry);
            } else if candidate.depends_on(&waiting)
                || areas.iter().any(|area| closed.contains(area))
            {
                waiting.add(entry);
                if !only_sets_attributes(entry) {
                    closed.extend(areas);
                }
            } else {
                selected.insert(entry.number);
            }
        }

        if closed.len() == closed_count {
            return selected;
        }
    }
}

/// Returns the areas that cannot overtake. The smallest areas get the room that there is.
fn closed_areas<'a>(
    candidates: impl Iterator<Item = &'a Candidate>,
    max_entries: usize,
) -> BTreeSet<NodeId> {
    let mut closed = BTreeSet::new();
    let mut loads: BTreeMap<NodeId, (u64, usize)> = BTreeMap::new();
    for candidate in candidates {
        if candidate.must_wait || (candidate.is_uploading && candidate.bytes() > SMALL_FILE_BYTES) {
            closed.extend(&candidate.areas);
        }
        for area in &candidate.areas {
            let (bytes, entries) = loads.entry(*area).or_default();
            *bytes = bytes.saturating_add(candidate.bytes());
            *entries += 1;
        }
    }

    let mut loads: Vec<_> = loads
        .into_iter()
        .filter(|(area, _)| !closed.contains(area))
        .collect();
    loads.sort_by_key(|(_, load)| *load);
    let mut bytes_left = MAX_OVERTAKING_BYTES;
    let mut entries_left = max_entries;
    for (area, (bytes, entries)) in loads {
        if bytes <= bytes_left && entries <= entries_left {
            bytes_left -= bytes;
            entries_left -= entries;
        } else {
            closed.insert(area);
        }
    }
    closed
}

/// Returns the numbers of the entries with large self-contained files in the `closed` areas, and of
/// the entries that only rename those files.
fn files_to_leave_behind(outbox: &[Candidate], closed: &BTreeSet<NodeId>) -> BTreeSet<u64> {
    let mut numbers = BTreeSet::new();
    let mut files = BTreeSet::new();
    // A file that takes the name of another one is part of a save, which must not be split.
    let mut vacated_names = BTreeSet::new();
    for candidate in outbox {
        let steps = &candidate.entry.steps;
        let mut is_part_of_save = false;
        for step in steps {
            if let OutboxStep::Create { at, .. } | OutboxStep::Rename { to: at, .. } = step {
                is_part_of_save |= vacated_names.contains(at);
            }
            if let OutboxStep::Unlink { at, .. } | OutboxStep::Rename { from: at, .. } = step {
                vacated_names.insert(at);
            }
        }
        if is_part_of_save {
            continue;
        }

        let is_closed = candidate.areas.iter().any(|area| closed.contains(area));
        let is_large = candidate.bytes() > SMALL_FILE_BYTES;
        if candidate.is_self_contained && is_large && is_closed {
            numbers.insert(candidate.entry.number);
            files.extend(steps.iter().filter_map(OutboxStep::subject));
        } else if let [OutboxStep::Rename { node, .. }] = &steps[..]
            && files.contains(node)
        {
            numbers.insert(candidate.entry.number);
        }
    }
    numbers
}

/// Returns true if an entry changes neither names nor content.
pub fn only_sets_attributes(entry: &QueuedEntry) -> bool {
    entry
        .steps
        .iter()
        .all(|step| matches!(step, OutboxStep::Attrs { .. } | OutboxStep::Xattr { .. }))
}
