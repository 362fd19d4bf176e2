//! Rewrites outbox entries, either to coalesce them with later changes or to replace them after a
//! rejection.

use super::outdated::Item;
use super::queue::QueueState;
use super::takeover::{self, Successor, Takeover};
use super::{
    Mark, conflicts, databases, dirty, file_removal, keys, known_entries, queue, server_state,
    times, versions,
};
use larder_core::{
    Error, Location, ManifestRoot, NodeId, NodeWithXattrs, OutboxStep, QueuedEntry, Result,
    Timestamp,
};
use larder_device_proto::RemoteChange;
use larder_store::catalog::{Op, RawTable, Replace, step_to_ops};
use larder_store::kv_catalog::{OUTBOX_PREFIX, Txn};
use std::collections::HashSet;

/// The number of outbox entries that are read at once.
const PAGE_SIZE: usize = 64;

/// The replacement for an entry that the server rejected.
#[derive(Debug, Default)]
pub struct Rewrite {
    /// The number of the entry.
    pub number: u64,
    /// The new steps. If empty, the entry is removed.
    pub steps: Vec<OutboxStep>,
    /// A renamed node with its old and new locations. Later entries are updated to use the new
    /// location.
    pub moved: Option<(NodeId, Location, Location)>,
    /// Files whose later queued contents go to another file, which this entry creates.
    pub redirected: Vec<Redirect>,
    /// Folders whose contents move to another folder, which either exists on the server or is
    /// created by this entry.
    pub merged: Vec<(NodeId, Box<NodeWithXattrs>)>,
    /// Copies that this entry creates in place of the nodes that it restores.
    pub takeover: Option<Takeover>,
    /// New files that the server will never get, because their content is lost. Their later moves
    /// are dropped, because each move would try to create the file again.
    pub lost_files: Vec<NodeId>,
    /// Steps to add to the end of the outbox, each as an entry of its own.
    pub appended: Vec<OutboxStep>,
    /// The operations that record the conflicts.
    pub records: Vec<Op>,
}

/// Redirects a file's queued content to another file, the conflict copy next to the server's
/// version.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Redirect {
    /// The file that was written on this device.
    pub from: NodeId,
    /// The file that receives its contents.
    pub to: NodeId,
    /// The server's content and mtime for `from`, which are applied locally right away. `None` if
    /// the server does not have the file.
    pub server_content: Option<(ManifestRoot, Timestamp)>,
}

impl Rewrite {
    /// Creates a rewrite that only replaces an entry's steps.
    pub(crate) fn new(entry: &QueuedEntry, steps: Vec<OutboxStep>) -> Self {
        Self {
            number: entry.number,
            steps,
            ..Self::default()
        }
    }

    /// Replaces the entry. Fails with `Exists` if the new name in `moved` is taken.
    pub(crate) fn apply(self, txn: &mut Txn<'_>) -> Result<()> {
        let Self {
            number,
            mut steps,
            moved,
            redirected,
            merged,
            takeover,
            lost_files,
            appended,
            records,
        } = self;

        for step in appended {
            append_follow_up(txn, step)?;
        }
        for (original, copy) in takeover.iter().flat_map(|takeover| &takeover.copies) {
            Mark::Hosted.copy(txn, *original, *copy)?;
            take_over_queued(txn, number, &mut steps, *original, *copy)?;
        }

        // Rewrite the steps before merging, because folders may be merged into a folder that
        // those steps create.
        rewrite(txn, number, steps)?;
        if let Some(Takeover { original, .. }) = takeover {
            takeover::show_original(txn, original)?;
        }
        for (from, to) in merged {
            merge_queued(txn, number, from, *to)?;
        }
        if let Some((node, from, to)) = moved.clone() {
            move_queued(txn, number, node, [from, to])?;
        }
        for file in lost_files {
            drop_queued_moves(txn, number, file)?;
        }
        for redirect in redirected {
            Mark::Hosted.copy(txn, redirect.from, redirect.to)?;
            redirect_queued(txn, number, redirect)?;
        }
        for record in records {
            conflicts::apply_record(txn, record, moved.as_ref())?;
        }
        Ok(())
    }
}

/// The resolution of conflicts that need no rewrite of a rejected entry.
#[derive(Debug, Default)]
pub(crate) struct FollowUp {
    /// The server's state that `steps` start from.
    pub(crate) changes: Vec<RemoteChange>,
    /// The numbers of the entries to remove from the outbox.
    pub(crate) canceled: Vec<u64>,
    /// Steps to add to the end of the outbox, each as an entry of its own.
    pub(crate) steps: Vec<OutboxStep>,
    /// The operations that record the conflicts.
    pub(crate) records: Vec<Op>,
}

impl FollowUp {
    /// Updates the outbox, and records the conflicts.
    pub(crate) fn apply(self, txn: &mut Txn<'_>) -> Result<()> {
        if self.steps.is_empty() && self.canceled.is_empty() {
            return Ok(());
        }

        for number in self.canceled {
            if queue::get_entry(txn, number)?.is_some() {
                rewrite(txn, number, Vec::new())?;
            }
        }
        for change in self.changes {
            server_state::apply_remote(txn, change)?;
        }
        for step in self.steps {
            append_follow_up(txn, step)?;
        }
        for record in self.records {
            conflicts::apply_record(txn, record, None)?;
        }
        Ok(())
    }
}

/// Appends a step of a conflict's resolution as an entry of its own.
fn append_follow_up(txn: &mut Txn<'_>, step: OutboxStep) -> Result<()> {
    let is_restore = is_undelete(&step);
    let number = queue::queue_state(txn)?.next_number;
    queue::append(txn, vec![step])?;

    if is_restore && let Some(entry) = queue::get_entry(txn, number)? {
        versions::mark_expendable(txn, &entry)?;
    }
    Ok(())
}

fn is_undelete(step: &OutboxStep) -> bool {
    matches!(step, OutboxStep::Undelete { .. })
}

/// Records that the entries below `before` may have reached the server, apart from those in
/// `except`. If this makes an entry modifiable again, the changes that were queued while it counted
/// as sent are coalesced into it.
pub(crate) fn record_sent(txn: &mut Txn<'_>, before: u64, mut except: Vec<u64>) -> Result<()> {
    let held_below: u64 = keys::from_json(txn.record(RawTable::PushState, keys::HELD_BELOW)?)?;
    except.retain(|number| *number >= held_below);

    let state = queue::queue_state(txn)?;
    let before = before.min(state.next_number);
    if before > state.sealed_below {
        let sealed = QueueState {
            sealed_below: before,
            ..state
        };
        queue::save_queue_state(txn, sealed);
    }

    // The old list of open entries is only needed to find out which of `except` are reopened. If
    // `except` is empty, as at startup, an unreadable list can simply be replaced.
    let open = match queue::open_numbers(txn) {
        Err(_) if except.is_empty() => return queue::save_open_numbers(txn, &[]),
        open => open?,
    };
    if open != except {
        queue::save_open_numbers(txn, &except)?;
    }

    for number in except {
        let is_reopened = number < state.sealed_below && open.binary_search(&number).is_err();
        if is_reopened {
            coalesce_later(txn, number)?;
        }
    }
    Ok(())
}

/// Marks all entries as held, and also all future ones if `includes_future` is set. They count as
/// sent, so that new work is not merged into them.
pub(crate) fn hold(txn: &mut Txn<'_>, includes_future: bool) -> Result<()> {
    record_sent(txn, u64::MAX, Vec::new())?;
    let held_below = if includes_future {
        u64::MAX
    } else {
        queue::queue_state(txn)?.next_number
    };
    txn.set_record(
        RawTable::PushState,
        keys::HELD_BELOW,
        Some(keys::to_json(&held_below)),
    )
}

/// Lets both queued and future changes to a file supersede its content in the open entry `number`,
/// however long that content has lasted.
pub(crate) fn give_up_version(txn: &mut Txn<'_>, number: u64) -> Result<()> {
    if let Some(entry) = queue::get_entry(txn, number)?
        && entry.has_content()
        && !queue::is_sent(txn, number)?
    {
        versions::mark_expendable(txn, &entry)?;
        coalesce_later(txn, number)?;
    }
    Ok(())
}

/// Replaces the steps of an entry; without steps the entry is removed.
fn rewrite(txn: &mut Txn<'_>, number: u64, steps: Vec<OutboxStep>) -> Result<()> {
    let entry = queue::get_entry(txn, number)?
        .ok_or_else(|| Error::not_found(format!("outbox entry {number} not found")))?;

    // The mirror shows the result of the old steps, which the server will never confirm.
    for item in Item::touched_by(&entry.steps) {
        dirty::request_refresh(txn, &item)?;
    }
    // Another client changed these nodes, so from now on their times come from the server.
    for id in entry.steps.iter().flat_map(|step| step.touched().nodes) {
        times::forget_server_ctime(txn, id)?;
    }

    if steps.is_empty() {
        return queue::dequeue(txn, entry);
    }
    let rewritten = QueuedEntry {
        steps: steps.clone(),
        ..entry
    };
    queue::replace(txn, &entry, &rewritten)?;
    // The restore of a purged file has become a creation, whose content is needed.
    if entry.steps.iter().any(is_undelete) && !steps.iter().any(is_undelete) {
        versions::unmark_expendable(txn, &rewritten)?;
    }

    for step in steps {
        // The feed does not report the names that were removed while the folder was deleted, if
        // the mirror has skipped that part of the feed.
        if let OutboxStep::UndeleteEmpty { node, .. } = step {
            dirty::request_refresh(txn, &Item::Folder(node))?;
        }

        let OutboxStep::Create { at, node } = &step else {
            continue;
        };
        let id = node.node.id;
        if txn.find_node(id)?.is_some() {
            let was_created = entry.steps.iter().any(|step| match step {
                OutboxStep::Create { node, .. } => node.node.id == id,
                _ => false,
            });
            // The rewrite recreates a node that the server lacks, for example after a purge.
            if !was_created {
                queue_other_xattrs(txn, id, node)?;
                if node.node.is_folder() {
                    dirty::request_refresh(txn, &Item::Tree(id))?;
                }
                if node.generation() != txn.generation(id)? {
                    txn.set_generation(id, node.generation());
                }
            }
        } else if txn.is_alive(at.0)? {
            if node.node.is_folder() {
                known_entries::mark_fully_known(txn, id)?;
            }
            // Make the conflict copy appear locally right away.
            let (_, ops) = step_to_ops(step);
            for op in ops {
                txn.apply(op)?;
            }
        }
    }
    Ok(())
}

/// Copies the extended attributes of `from` that did not fit in the create step, both locally and
/// as separate entries.
fn queue_other_xattrs(txn: &mut Txn<'_>, from: NodeId, created: &NodeWithXattrs) -> Result<()> {
    let to = created.node.id;
    let included: HashSet<&[u8]> = created.xattrs.iter().map(|(name, _)| &name[..]).collect();
    for name in txn.xattr_names(from)? {
        if included.contains(&name[..]) {
            continue;
        }

        let value = txn.xattr(from, &name)?;
        if txn.find_node(to)?.is_some() {
            txn.put_xattr(to, &name, value.clone());
        }
        queue::append(
            txn,
            vec![OutboxStep::Xattr {
                node: to,
                name,
                value,
            }],
        )?;
    }
    Ok(())
}

/// Coalesces later changes to a file into entry `number`, which could not absorb them while it
/// counted as sent.
///
/// Without this, every failed upload of a busy file would leave one more version to send, and
/// deleting a file that the server has no space for would have to wait for that space. The later
/// entries may also count as sent, but the server applies a file's changes in order, so it cannot
/// have any of them.
///
/// The entry moves to the position of the last content change, because that content may refer to
/// files from the entries in between.
fn coalesce_later(txn: &mut Txn<'_>, number: u64) -> Result<()> {
    let Some(mut entry) = queue::get_entry(txn, number)? else {
        return Ok(());
    };
    let Some(id) = entry.steps.first().and_then(OutboxStep::subject) else {
        return Ok(());
    };
    if cancel_if_removed(txn, &entry)? || drop_if_moved_and_removed(txn, &entry)? {
        return Ok(());
    }

    let mut later = LaterEntries::touching(id, number, txn)?;
    while let Some(mut next) = later.next(txn)? {
        let ends_content = |step: &OutboxStep| {
            matches!(step, OutboxStep::Content { .. }) || step.removed_file() == Some(id)
        };
        let ended_at = versions::trailer(txn, next.number)?.queued_at;
        if next.steps.iter().any(ends_content) && versions::try_keep(txn, &entry, ended_at)? {
            return Ok(());
        }

        let [step] = &mut entry.steps[..] else {
            return Ok(());
        };
        let [later_step] = &mut next.steps[..] else {
            return Ok(());
        };

        let is_coalesced = if later_step.subject() == Some(id) {
            step.coalesce(later_step)
        } else {
            false
        };
        if is_coalesced {
            if matches!(later_step, OutboxStep::Content { .. }) {
                entry = queue::replace_later(txn, entry, next)?;
            } else {
                queue::save_entry(txn, &entry)?;
                queue::dequeue(txn, next)?;
            }
            continue;
        }

        // Coalescing ends here. If the later step deletes the file, the content need not be sent at
        // all, provided that the deletion is the file's last entry and has not been undone.
        let is_last = dirty::node_flag(txn, id)?.is_some_and(|flag| flag.last_entry == next.number);
        if let OutboxStep::Content {
            was: expected_content,
            ..
        } = step
            && later_step.removed_file() == Some(id)
            && is_last
        {
            later_step.set_expected_removed_content(expected_content.clone());
            file_removal::record_unsent_removal(txn, id, expected_content.as_ref())?;
            queue::save_entry(txn, &next)?;
            queue::dequeue(txn, entry)?;
        }
        return Ok(());
    }
    dirty::set_last_entry(txn, id, entry.number)
}

/// Cancels a rejected entry that creates a file which has since been deleted. The deletion could
/// not cancel the entry while it counted as sent. Returns true if the entry was canceled.
fn cancel_if_removed(txn: &mut Txn<'_>, creation: &QueuedEntry) -> Result<bool> {
    let [OutboxStep::Create { node, .. }] = &creation.steps[..] else {
        return Ok(false);
    };
    let id = node.node.id;
    let Some(flag) = dirty::node_flag(txn, id)? else {
        return Ok(false);
    };
    let Some(removal) = queue::get_entry(txn, flag.last_entry)? else {
        return Ok(false);
    };
    let [last] = &removal.steps[..] else {
        return Ok(false);
    };
    if last.removed_file() != Some(id) {
        return Ok(false);
    }

    let mut own_entries = vec![creation.clone()];
    let mut later = LaterEntries::touching(id, creation.number, txn)?;
    let steps_before_removal = (flag.count as usize).saturating_sub(1);
    while own_entries.len() < steps_before_removal {
        match later.next(txn)? {
            Some(entry) if is_own_change(&entry, id) => own_entries.push(entry),
            _ => return Ok(false),
        }
    }

    // `cancel_creation` takes the newest entry first.
    own_entries.reverse();
    let mut ended_at = versions::trailer(txn, removal.number)?.queued_at;
    for entry in own_entries.iter().filter(|entry| entry.has_content()) {
        if versions::try_keep(txn, entry, ended_at)? {
            return Ok(false);
        }
        ended_at = versions::trailer(txn, entry.number)?.queued_at;
    }

    let mut remaining = removal.clone();
    if let [OutboxStep::Rename { to, over, .. }] = &mut remaining.steps[..] {
        *over = take_replaced(txn, &mut own_entries, to)?;
        queue::replace(txn, &removal, &remaining)?;
    } else {
        queue::dequeue(txn, removal)?;
    }
    file_removal::cancel_creation(txn, own_entries)?;
    Ok(true)
}

/// Drops expendable content whose file has since been renamed or given attributes, and then
/// deleted. Returns true if the entry was dropped.
fn drop_if_moved_and_removed(txn: &mut Txn<'_>, entry: &QueuedEntry) -> Result<bool> {
    let [OutboxStep::Content { node, was, .. }] = &entry.steps[..] else {
        return Ok(false);
    };
    if !matches!(
        versions::trailer(txn, entry.number)?.fate,
        versions::Fate::Expendable
    ) {
        return Ok(false);
    }

    let last_entry = dirty::node_flag(txn, *node)?.map(|flag| flag.last_entry);
    let mut later = LaterEntries::touching(*node, entry.number, txn)?;
    while let Some(mut next) = later.next(txn)? {
        if let [removal] = &mut next.steps[..]
            && removal.removed_file() == Some(*node)
            && last_entry == Some(next.number)
        {
            removal.set_expected_removed_content(was.clone());
            file_removal::record_unsent_removal(txn, *node, was.as_ref())?;
            queue::save_entry(txn, &next)?;
            queue::dequeue(txn, entry.clone())?;
            return Ok(true);
        }
        if !is_own_change(&next, *node) || next.manifest_roots().next().is_some() {
            break;
        }
    }
    Ok(false)
}

/// Returns the file that one of `entries` replaces at `at`, and removes that file from the entry.
/// The next save can then replace the file instead, so that the name never disappears on the
/// server.
fn take_replaced(
    txn: &mut Txn<'_>,
    entries: &mut [QueuedEntry],
    at: &Location,
) -> Result<Option<(NodeId, Option<ManifestRoot>)>> {
    for entry in entries {
        let original = entry.clone();
        let [OutboxStep::Rename { to, over, .. }] = &mut entry.steps[..] else {
            continue;
        };
        if let Some((id, _)) = over
            && to == at
            && dirty::node_flag(txn, *id)?.is_some_and(|flag| flag.last_entry == original.number)
        {
            let replaced = over.take();
            queue::replace(txn, &original, entry)?;
            return Ok(replaced);
        }
        // Only the newest rename can have given the file its last name.
        break;
    }
    Ok(None)
}

/// Records that `node` is named `to` instead of `from` on the server.
///
/// Later entries that use the old name are rewritten, and the node is renamed locally unless it has
/// since left the old name. If one of those entries replaces the node with another, the other node
/// gets the new name instead.
fn move_queued(
    txn: &mut Txn<'_>,
    number: u64,
    node: NodeId,
    [from, to]: [Location; 2],
) -> Result<()> {
    // The node that has the name after the entries seen so far, or `None` once the name is free.
    let mut occupant = Some(node);
    let mut later = LaterEntries::touching(node, number, txn)?;
    while let Some(entry) = later.next(txn)? {
        let Some(mut node) = occupant else {
            return Ok(());
        };
        let mut steps = entry.steps.clone();
        for step in &mut steps {
            match rename_in_step(step, node, &from, &to) {
                NameChange::Unchanged => {}
                NameChange::Freed => occupant = None,
                NameChange::TakenBy(new_occupant) => {
                    node = new_occupant;
                    occupant = Some(new_occupant);
                    later.switch_to(new_occupant);
                }
            }
        }
        if steps != entry.steps {
            rewrite(txn, entry.number, steps)?;
        }
    }

    // If the folder has been deleted locally, skip the rename. The server's changes will correct
    // the name.
    if let Some(node) = occupant
        && txn.entry(from.0, &from.1)? == Some(node)
        && txn.is_alive(from.0)?
    {
        let (old_folder, _) = from;
        txn.rename(from, to, Replace::Nothing)?;
        // If the node has left its folder, no entry may be left to mark that folder as stale.
        dirty::mark_stale(txn, old_folder)?;
    }
    Ok(())
}

/// Merges folder `from` into folder `to` by moving its contents, both locally and in later entries.
fn merge_queued(txn: &mut Txn<'_>, number: u64, from: NodeId, to: NodeWithXattrs) -> Result<()> {
    let id = to.node.id;
    server_state::apply_node(txn, to)?;
    known_entries::mark_merged(txn, id)?;
    databases::merge_folder(txn, from, id)?;
    dirty::request_refresh(txn, &Item::Folder(id))?;

    let mut later = LaterEntries::touching(from, number, txn)?;
    while let Some(entry) = later.next(txn)? {
        let mut steps = entry.steps.clone();
        // Drops attributes of `from`, because the server will never have that folder.
        steps.retain(|step| match step {
            OutboxStep::Attrs { node, .. } | OutboxStep::Xattr { node, .. } => *node != from,
            _ => true,
        });
        for (parent, _) in steps.iter_mut().flat_map(OutboxStep::locations_mut) {
            if *parent == from {
                *parent = id;
            }
        }
        if steps != entry.steps {
            rewrite(txn, entry.number, steps)?;
        }
    }

    for name in txn.names_in(from, usize::MAX)? {
        // If `to` already contains this name, the existing node keeps it. The server's changes will
        // correct the rest.
        if txn.entry(id, &name)?.is_none() {
            dirty::move_entry(txn, (from, name.clone()), (id, name))?;
        }
    }

    // The moves raised the versions of both folders, but the server's next states must count as
    // newer.
    dirty::mark_stale(txn, from)?;
    dirty::mark_stale(txn, id)
}

/// Replaces the step that undeletes `original` with the creation of `copy`, and redirects all later
/// steps to that copy. `steps` are about to become the steps of entry `number`.
fn take_over_queued(
    txn: &mut Txn<'_>,
    number: u64,
    steps: &mut [OutboxStep],
    original: NodeId,
    copy: NodeId,
) -> Result<()> {
    let (index, mut successor) = Successor::find(steps, original, copy)?;
    for step in &mut steps[index + 1..] {
        successor.redirect(step);
    }

    let mut later = LaterEntries::touching(original, number, txn)?;
    while let Some(entry) = later.next(txn)? {
        let mut redirected = entry.steps.clone();
        for step in &mut redirected {
            successor.redirect(step);
        }
        if redirected != entry.steps {
            rewrite(txn, entry.number, redirected)?;
        }
    }

    steps[index] = successor.finish(txn)?;
    Ok(())
}

/// Redirects a file's later content changes to another file, which entry `number` creates from it.
/// Locally, that other file gets the newest content right away.
fn redirect_queued(txn: &mut Txn<'_>, number: u64, redirect: Redirect) -> Result<()> {
    let Redirect {
        from,
        to,
        server_content,
    } = redirect;
    if let Some(entry) = queue::get_entry(txn, number)? {
        for step in entry.steps {
            if let OutboxStep::Create { node, .. } = step
                && node.node.id == to
            {
                queue_other_xattrs(txn, from, &node)?;
            }
        }
    }

    let mut newest = None;
    let mut later = LaterEntries::touching(from, number, txn)?;
    while let Some(entry) = later.next(txn)? {
        let mut steps = entry.steps.clone();
        for step in &mut steps {
            if let OutboxStep::Content {
                node,
                was: expected_content,
                head: manifest_root,
                mtime,
            } = step
                && *node == from
            {
                *node = to;
                *expected_content = None;
                newest = Some((manifest_root.clone(), *mtime));
            }
        }
        if steps != entry.steps {
            rewrite(txn, entry.number, steps)?;
        }
    }

    if let Some((manifest_root, mtime)) = newest
        && txn.find_node(to)?.is_some()
    {
        txn.set_content(to, manifest_root, mtime, None)?;
    }
    // Apply the server's content explicitly. Other changes to the file may be queued, and until
    // they are sent, the mirror ignores the server's updates to the file.
    if let Some((manifest_root, mtime)) = server_content
        && txn.find_node(from)?.is_some()
    {
        txn.set_content(from, manifest_root, mtime, None)?;
    }
    Ok(())
}

/// Removes the plain moves of `file` after entry `number`, unless the file gets new content.
fn drop_queued_moves(txn: &mut Txn<'_>, number: u64, file: NodeId) -> Result<()> {
    let mut moves = Vec::new();
    let mut later = LaterEntries::touching(file, number, txn)?;
    while let Some(entry) = later.next(txn)? {
        if entry.has_content() {
            return Ok(());
        }
        if let [
            OutboxStep::Rename {
                node, over: None, ..
            },
        ] = entry.steps[..]
            && node == file
        {
            moves.push(entry.number);
        }
    }

    for number in moves {
        rewrite(txn, number, Vec::new())?;
    }
    Ok(())
}

/// Iterates in order over the entries after a given entry that touch a node. The node's dirty flag
/// gives their count, so the search can stop at the last one. This matters because the outbox may
/// be long and mostly rejected.
struct LaterEntries {
    node: NodeId,
    number: u64,
    page: std::vec::IntoIter<QueuedEntry>,
    /// Steps that touch the node and are still to be found.
    remaining: u32,
}

impl LaterEntries {
    /// Starts after entry `number`.
    fn touching(node: NodeId, number: u64, txn: &Txn<'_>) -> Result<Self> {
        let own_steps =
            queue::get_entry(txn, number)?.map_or(0, |entry| count_touching_steps(&entry, node));
        let total_steps = dirty::node_flag(txn, node)?.map_or(0, |flag| flag.count);
        Ok(Self {
            node,
            number,
            page: Vec::new().into_iter(),
            remaining: total_steps.saturating_sub(own_steps),
        })
    }

    /// Continues with the entries that touch another node.
    fn switch_to(&mut self, node: NodeId) {
        // Some of the new node's entries may come before this point, so the number of remaining
        // steps is unknown.
        self.remaining = u32::MAX;
        self.node = node;
    }

    fn next(&mut self, txn: &Txn<'_>) -> Result<Option<QueuedEntry>> {
        while self.remaining > 0 {
            let Some(entry) = self.page.next() else {
                let pairs = txn.pairs_after(OUTBOX_PREFIX, &keys::entry(self.number), PAGE_SIZE)?;
                self.page = queue::parse_entries(&pairs)?.into_iter();
                if self.page.len() == 0 {
                    return Ok(None);
                }
                continue;
            };
            self.number = entry.number;
            let step_count = count_touching_steps(&entry, self.node);
            if step_count > 0 {
                self.remaining = self.remaining.saturating_sub(step_count);
                return Ok(Some(entry));
            }
        }
        Ok(None)
    }
}

/// Returns how many steps of an entry touch a node.
fn count_touching_steps(entry: &QueuedEntry, node: NodeId) -> u32 {
    entry
        .steps
        .iter()
        .filter(|step| step.touched().nodes.contains(&node))
        .count() as u32
}

/// Returns true if an entry does nothing but change or rename the node `id`.
fn is_own_change(entry: &QueuedEntry, id: NodeId) -> bool {
    match &entry.steps[..] {
        [OutboxStep::Rename { node, .. }] => *node == id,
        [step] => step.subject() == Some(id),
        _ => false,
    }
}

/// The effect of a step on a node's name.
enum NameChange {
    /// The node keeps it.
    Unchanged,
    /// The name becomes free.
    Freed,
    /// Another node gets it.
    TakenBy(NodeId),
}

/// Rewrites a step that refers to `id` by the name `from` to use `to`. Returns the change that the
/// step makes to the name.
fn rename_in_step(step: &mut OutboxStep, id: NodeId, from: &Location, to: &Location) -> NameChange {
    match step {
        OutboxStep::Unlink { at, node, .. } if *node == id && at == from => {
            *at = to.clone();
            NameChange::Freed
        }
        OutboxStep::Rename {
            node, from: old, ..
        } if *node == id && old == from => {
            *old = to.clone();
            NameChange::Freed
        }
        OutboxStep::Rename {
            node,
            to: new,
            over: Some((over, _)),
            ..
        } if *over == id && new == from => {
            *new = to.clone();
            NameChange::TakenBy(*node)
        }
        OutboxStep::Exchange {
            a: (at_a, node_a),
            b: (at_b, node_b),
        } => {
            let a_has_old_name = *node_a == id && *at_a == *from;
            let b_has_old_name = *node_b == id && *at_b == *from;
            if a_has_old_name {
                *at_a = to.clone();
            }
            if b_has_old_name {
                *at_b = to.clone();
            }

            if a_has_old_name {
                NameChange::TakenBy(*node_b)
            } else if b_has_old_name {
                NameChange::TakenBy(*node_a)
            } else {
                NameChange::Unchanged
            }
        }
        _ => NameChange::Unchanged,
    }
}
