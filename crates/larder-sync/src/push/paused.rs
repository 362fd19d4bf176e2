//! Finds the entries that wait because of a paused file or folder. A paused file holds up the same
//! changes as a [long upload](larder_policy::overtaking), and everything else is sent as usual.
//! The [held deletions](crate::Mirror::held_deletions) of a move wait in the same way.
//!
//! See `docs/decisions/0840-paused-and-deleted-uploads.md`.

use super::entry_facts::{EntryFacts, changed_folders, drops_large_content};
use crate::mirror::HeldDeletions;
use larder_core::{NodeId, OutboxStep, QueuedEntry, Result, existing};
use larder_drive::fetch::{Pause, PausedPaths};
use larder_policy::overtaking::only_sets_attributes;
use larder_policy::push::DeferredEntries;
use std::collections::{BTreeMap, HashSet};

/// The number of waiting entries that stay open when later entries are claimed. This is half of
/// the mirror's limit, so that a large paused folder leaves room for reopening other entries.
const MAX_OPEN_ENTRIES: usize = 512;

/// Why an entry waits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Wait {
    /// The entry has content at or below this paused node.
    Paused(NodeId),
    /// The entry deletes something whose copy in another project has not been sent yet.
    Copy,
    /// The entry must not arrive ahead of another waiting entry.
    Behind,
}

/// The waiting entries of an outbox at one moment. No other entry depends on them.
#[derive(Default)]
pub(super) struct PausedEntries {
    pub(super) paths: PausedPaths,
    /// The waiting entries, by number.
    pub(super) waiting: BTreeMap<u64, Wait>,
    /// The deletions that wait for their copies.
    pub(super) held: HeldDeletions,
    /// The paused entries whose files have been deleted.
    pub(super) abandoned: Vec<u64>,
    /// The number of the first entry that was queued too late to be examined.
    pub(super) end: Option<u64>,
}

impl PausedEntries {
    /// Examines the outbox. Reads no entries unless something is paused or held.
    pub(super) fn read(mut facts: EntryFacts<'_>) -> Result<Self> {
        let paths = PausedPaths::load(facts.mirror.local())?;
        // A deletion that is queued from now on may be held, although `held` lacks it.
        let end = facts.mirror.queue_state()?.next_number;
        let held = facts.mirror.held_deletions()?;
        if paths.0.is_empty() && held.is_empty() {
            return Ok(Self {
                end: facts.mirror.expects_copies().then_some(end),
                ..Self::default()
            });
        }
        let mut outbox: Vec<QueuedEntry> = facts.mirror.store.entries().collect::<Result<_>>()?;
        outbox.retain(|entry| entry.number < end);

        let mut paused = BTreeMap::new();
        let mut abandoned = Vec::new();
        for entry in &outbox {
            let is_held = |step: &OutboxStep| match step {
                OutboxStep::Unlink { node, .. } => held.contains_key(node),
                _ => false,
            };
            if entry.steps.iter().any(is_held) {
                paused.insert(entry.number, Wait::Copy);
            } else if let Some(wait) = own_wait(&facts, &paths, entry)? {
                paused.insert(entry.number, wait);
                if facts.mirror.store.is_abandoned(entry)? {
                    abandoned.push(entry.number);
                }
            }
        }

        // Closing an area also affects the earlier entries in it.
        let mut closed_areas = HashSet::new();
        loop {
            let closed_count = closed_areas.len();
            let waiting = find_waiting(&mut facts, &outbox, &paused, &mut closed_areas)?;
            if closed_areas.len() == closed_count {
                return Ok(Self {
                    paths,
                    waiting,
                    held,
                    abandoned,
                    end: Some(end),
                });
            }
        }
    }

    /// Returns true if `entry` waits, or is too new to tell.
    pub(super) fn holds(&self, entry: &QueuedEntry) -> bool {
        self.waiting.contains_key(&entry.number) || self.end.is_some_and(|end| entry.number >= end)
    }

    /// Adds the entries that should stay open to the sorted numbers in `skipped`.
    pub(super) fn keep_open(&self, skipped: &mut Vec<u64>) {
        skipped.extend(self.waiting.keys().take(MAX_OPEN_ENTRIES));
        skipped.sort_unstable();
    }
}

/// Returns why the content of `entry` itself is not uploaded, if there is a reason.
fn own_wait(
    facts: &EntryFacts<'_>,
    paths: &PausedPaths,
    entry: &QueuedEntry,
) -> Result<Option<Wait>> {
    for step in &entry.steps {
        let (Some(id), Some(_)) = (step.subject(), step.manifest_root()) else {
            continue;
        };

        let find_node = |id| existing(facts.mirror.local().node(id));
        match paths.find(id, find_node)? {
            None => {}
            Some((_, Pause::ReplacedBy(current))) => return Ok(Some(Wait::Paused(*current))),
            Some((root, _)) => return Ok(Some(Wait::Paused(root))),
        }
    }
    Ok(None)
}

/// Returns the `paused` entries, the entries that depend on them, and the entries in
/// `closed_areas`. Closes every area that would be inconsistent without these entries.
fn find_waiting(
    facts: &mut EntryFacts<'_>,
    outbox: &[QueuedEntry],
    paused: &BTreeMap<u64, Wait>,
    closed_areas: &mut HashSet<NodeId>,
) -> Result<BTreeMap<u64, Wait>> {
    let mut waiting = BTreeMap::new();
    if paused.is_empty() {
        return Ok(waiting);
    }

    let mut earlier = DeferredEntries::default();
    let mut paused_files = HashSet::new();
    let mut vacated_names = HashSet::new();
    let mut possible_copies: Vec<&QueuedEntry> = Vec::new();
    let mut follows_copy = false;
    for entry in outbox {
        // A file that takes the name of another one is part of a save, which must not be split.
        let mut is_part_of_save = false;
        for step in &entry.steps {
            if let OutboxStep::Create { at, .. } | OutboxStep::Rename { to: at, .. } = step {
                is_part_of_save |= vacated_names.contains(at);
            }
            if let OutboxStep::Unlink { at, .. } | OutboxStep::Rename { from: at, .. } = step {
                vacated_names.insert(at);
            }
        }

        // A waiting copy by reference needs content that only the server has.
        let drops_content = drops_large_content(entry);
        if drops_content {
            while !follows_copy && let Some(copy) = possible_copies.pop() {
                follows_copy = facts.needs_remote_chunks(copy)?;
            }
        }

        let mut areas = Vec::new();
        for folder in changed_folders(entry, &facts.mirror.store)? {
            areas.push(facts.area_of(folder)?.unwrap_or(folder));
        }

        let wait = paused.get(&entry.number).copied().unwrap_or(Wait::Behind);
        let waits_alone = if wait == Wait::Copy {
            true
        } else if wait != Wait::Behind {
            let files = entry.steps.iter().filter_map(OutboxStep::subject);
            paused_files.extend(files);
            facts.writes_self_contained_file(entry)?
        } else if depends_on(facts, entry, &earlier) || (drops_content && follows_copy) {
            only_sets_attributes(entry) || only_changes(entry, &paused_files)
        } else if areas.iter().any(|area| closed_areas.contains(area))
            && (is_part_of_save || !refers_to_nothing(facts, entry, waiting.is_empty())?)
        {
            only_sets_attributes(entry)
        } else {
            continue;
        };

        if is_part_of_save || !waits_alone {
            closed_areas.extend(areas);
        }
        waiting.insert(entry.number, wait);
        earlier.add(entry);
        possible_copies.push(entry);
    }
    Ok(waiting)
}

/// Returns true if `entry` must not be sent ahead of the `earlier` ones.
pub(super) fn depends_on(
    facts: &EntryFacts<'_>,
    entry: &QueuedEntry,
    earlier: &DeferredEntries,
) -> bool {
    if facts.may_move_folder(entry) {
        earlier.blocks_folder_move(entry)
    } else {
        earlier.blocks_without_folder_moves(entry)
    }
}

/// Returns true if `entry` does nothing but write, rename or delete one of the paused `files`.
fn only_changes(entry: &QueuedEntry, files: &HashSet<NodeId>) -> bool {
    match &entry.steps[..] {
        [
            OutboxStep::Rename { node, .. }
            | OutboxStep::Unlink { node, .. }
            | OutboxStep::Content { node, .. },
        ] => files.contains(node),
        _ => false,
    }
}

/// Returns true if `entry` makes sense without the rest of its area: it creates a folder, writes a
/// self-contained file, or creates a file and `is_older` than every waiting entry.
fn refers_to_nothing(facts: &EntryFacts<'_>, entry: &QueuedEntry, is_older: bool) -> Result<bool> {
    let (id, is_older_file) = match &entry.steps[..] {
        [OutboxStep::Create { node, .. }] if node.node.is_folder() => return Ok(true),
        [OutboxStep::Create { node, .. }] => (node.node.id, is_older),
        [OutboxStep::Content { node, .. }] => (*node, false),
        _ => return Ok(false),
    };
    // A file with further steps may still have its temporary name here.
    Ok(facts.mirror.store.pending_step_count(id)? == 1
        && (is_older_file || facts.writes_self_contained_file(entry)?))
}
