//! Rewrites outbox entries: coalesces them with later changes, and changes them after a refusal.

use super::queue::QueueState;
use super::{adopt, file_removal, keys, known_entries, marks, queue, times};
use larder_core::{
    Error, Head, Location, Node, NodeId, NodeWithXattrs, OutboxStep, QueuedEntry, Result, Timestamp,
};
use larder_store::catalog::{Op, Replace, ops_of};
use larder_store::kv_catalog::{OUTBOX_PREFIX, Txn};
use std::collections::HashSet;

/// The number of outbox entries that are read at once.
const PAGE: usize = 64;

/// The replacement of an entry that the server has refused.
#[derive(Debug, Default)]
pub struct Rewrite {
    /// The number of the entry.
    pub number: u64,
    /// The new steps. Without steps the entry is removed.
    pub steps: Vec<OutboxStep>,
    /// A node, its old name and its new one, which later entries use too.
    pub moved: Option<(NodeId, Location, Location)>,
    /// Files whose later queued contents go to another file, which this entry creates.
    pub redirected: Vec<Redirect>,
    /// Folders whose contents move to another folder, which the server has or this entry creates.
    pub merged: Vec<(NodeId, Box<NodeWithXattrs>)>,
    /// The operations that record the conflicts.
    pub records: Vec<Op>,
}

/// A file whose queued contents go to another file: the conflict copy beside the server's content.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Redirect {
    /// The file that was written on this device.
    pub from: NodeId,
    /// The file that receives its contents.
    pub to: NodeId,
    /// The server's content of `from` and its mtime, which `from` shows at once. `None` if the
    /// server does not have the file.
    pub there: Option<(Head, Timestamp)>,
}

impl Rewrite {
    /// Returns a replacement of the steps of an entry, and of nothing else.
    pub(crate) fn new(entry: &QueuedEntry, steps: Vec<OutboxStep>) -> Self {
        Self { number: entry.number, steps, ..Self::default() }
    }

    /// Replaces the entry. Fails with `Exists` if the new name in `moved` is taken.
    pub(crate) fn apply(self, txn: &mut Txn<'_>) -> Result<()> {
        let Self { number, steps, moved, redirected, merged, records } = self;
        // The steps first: folders may be merged into one that they create.
        rewrite(txn, number, steps)?;
        merged.into_iter().try_for_each(|(from, to)| merge_queued(txn, number, from, *to))?;
        if let Some((node, from, to)) = moved {
            move_queued(txn, number, node, [from, to])?;
        }
        redirected.into_iter().try_for_each(|redirect| redirect_queued(txn, number, redirect))?;
        records.into_iter().try_for_each(|record| txn.apply(record))
    }
}

/// Records that the entries below `before` may have reached the server, except those in `except`. Entries
/// that counted as sent until now take the changes that were made meanwhile.
pub(crate) fn note_sent(txn: &mut Txn<'_>, before: u64, except: Vec<u64>) -> Result<()> {
    let state = queue::queue_state(txn)?;
    let before = before.min(state.next);
    if before > state.sent {
        queue::save_queue_state(txn, QueueState { sent: before, ..state });
    }
    // A start replaces a record that cannot be read.
    let open = match queue::open_numbers(txn) {
        Err(_) if except.is_empty() => return queue::save_open_numbers(txn, &[]),
        open => open?,
    };
    if open != except {
        queue::save_open_numbers(txn, &except)?;
    }
    let is_reopened = |number: &u64| *number < state.sent && open.binary_search(number).is_err();
    except.into_iter().filter(is_reopened).try_for_each(|number| coalesce_later(txn, number))
}

/// Replaces the steps of an entry; without steps the entry is removed.
fn rewrite(txn: &mut Txn<'_>, number: u64, steps: Vec<OutboxStep>) -> Result<()> {
    let entry = queue::queued(txn, number)?
        .ok_or_else(|| Error::not_found(format!("outbox entry {number} not found")))?;
    queue::doubt(txn)?;
    // Another client changed these nodes, so from now on their times come from the server.
    for id in entry.steps.iter().flat_map(|step| step.touches().nodes) {
        times::forget_server_ctime(txn, id)?;
    }
    if steps.is_empty() {
        return queue::dequeue(txn, entry);
    }
    let made = |steps: &[OutboxStep], id| {
        steps.iter().any(|step| matches!(step, OutboxStep::Create { node, .. } if node.node.id == id))
    };
    queue::replace(txn, &entry, &QueuedEntry { steps: steps.clone(), ..entry })?;
    for step in steps {
        let OutboxStep::Create { at, node } = &step else { continue };
        let id = node.node.id;
        if let Some(kept) = txn.node_if(id)? {
            if !made(&entry.steps, id) {
                queue_other_xattrs(txn, id, node)?;
                txn.save(&Node { btime: node.node.btime, ..kept });
            }
        } else if txn.is_alive(at.0)? {
            if node.node.is_folder() {
                known_entries::know_all_names(txn, id)?;
            }
            // A conflict copy appears here at once.
            ops_of(step).1.into_iter().try_for_each(|op| txn.apply(op))?;
        }
    }
    Ok(())
}

/// Copies those extended attributes of `from` that did not fit into the creating step, locally and in
/// entries of their own.
fn queue_other_xattrs(txn: &mut Txn<'_>, from: NodeId, made: &NodeWithXattrs) -> Result<()> {
    let to = made.node.id;
    let included: HashSet<&[u8]> = made.xattrs.iter().map(|(name, _)| &name[..]).collect();
    for name in txn.xattr_names(from)? {
        if included.contains(&name[..]) {
            continue;
        }
        let value = txn.xattr(from, &name)?;
        if txn.node_if(to)?.is_some() {
            txn.put_xattr(to, &name, value.clone());
        }
        queue::append(txn, vec![OutboxStep::Xattr { node: to, name, value }])?;
    }
    Ok(())
}

/// Coalesces later changes of a file into entry `number`, which could not take them while it counted as
/// sent. Otherwise, each failed upload of a busy file would leave one more content to send, and the
/// removal of a file for which the server has no room would wait for that room. The later entries may
/// count as sent, too: the server applies the changes of a file in order, so it has none of them.
///
/// The entry takes the place of the last content: that may refer to files of the entries in between.
fn coalesce_later(txn: &mut Txn<'_>, number: u64) -> Result<()> {
    let Some(mut entry) = queue::queued(txn, number)? else { return Ok(()) };
    let Some(id) = entry.steps.first().and_then(OutboxStep::subject) else { return Ok(()) };
    if cancel_if_removed(txn, &entry)? {
        return Ok(());
    }
    let mut later = LaterEntries::about(id, number, txn)?;
    while let Some(mut next) = later.next(txn)? {
        let [step] = &mut entry.steps[..] else { return Ok(()) };
        let [more] = &mut next.steps[..] else { return Ok(()) };
        if more.subject() == Some(id) && step.coalesce(more) {
            if matches!(more, OutboxStep::Content { .. }) {
                entry = queue::replace_later(txn, entry, next)?;
            } else {
                queue::save_entry(txn, &entry);
                queue::dequeue(txn, next)?;
            }
            continue;
        }
        // If the file was restored since, this content is needed.
        let is_last = marks::of_node(txn, id)?.is_some_and(|mark| mark.last == next.number);
        if let OutboxStep::Content { was, .. } = step
            && more.removes() == Some(id)
            && is_last
        {
            more.expect_removed(was.clone());
            file_removal::note_unsent_removal(txn, id, was.as_ref())?;
            queue::save_entry(txn, &next);
            queue::dequeue(txn, entry)?;
        }
        return Ok(());
    }
    marks::set_last_entry(txn, id, entry.number)
}

/// Cancels an entry that the server refused if it creates a file that was removed since. While the entry
/// counted as sent, the removal could not cancel it. Returns true if the entry is gone.
fn cancel_if_removed(txn: &mut Txn<'_>, creation: &QueuedEntry) -> Result<bool> {
    let [OutboxStep::Create { node, .. }] = &creation.steps[..] else { return Ok(false) };
    let id = node.node.id;
    let Some(mark) = marks::of_node(txn, id)? else { return Ok(false) };
    let Some(removal) = queue::queued(txn, mark.last)? else { return Ok(false) };
    let [last @ OutboxStep::Unlink { .. }] = &removal.steps[..] else { return Ok(false) };
    if last.removes() != Some(id) {
        return Ok(false);
    }
    let mut own = vec![creation.clone()];
    let mut later = LaterEntries::about(id, creation.number, txn)?;
    while own.len() + 1 < mark.count as usize {
        match later.next(txn)? {
            Some(entry) if is_own_change(&entry, id) => own.push(entry),
            _ => return Ok(false),
        }
    }
    own.reverse();
    queue::dequeue(txn, removal)?;
    file_removal::cancel_creation(txn, own)?;
    Ok(true)
}

/// Records that `node` has the name `to` instead of `from` at the server. All following entries that
/// refer to it by the old name are rewritten, and the node is renamed here, unless it has left the old
/// name since. If one of them puts another node in its place, that node gets the new name instead.
fn move_queued(txn: &mut Txn<'_>, number: u64, node: NodeId, [from, to]: [Location; 2]) -> Result<()> {
    let mut holder = Some(node);
    let mut later = LaterEntries::about(node, number, txn)?;
    while let Some(QueuedEntry { number, mut steps, .. }) = later.next(txn)? {
        let Some(mut node) = holder else { return Ok(()) };
        let before = steps.clone();
        for step in &mut steps {
            match rename_in_step(step, node, &from, &to) {
                NameChange::Same => {}
                NameChange::Left => holder = None,
                NameChange::Taken(by) => {
                    node = by;
                    holder = Some(by);
                    later.turn_to(by);
                }
            }
        }
        if steps != before {
            rewrite(txn, number, steps)?;
        }
    }
    // If the folder is deleted here, the server's changes will correct the name.
    if let Some(node) = holder
        && txn.entry(from.0, &from.1)? == Some(node)
        && txn.is_alive(from.0)?
    {
        txn.rename(from, to, Replace::Nothing)?;
    }
    Ok(())
}

/// Merges folder `from` into folder `to`: its contents move there, here and in later entries.
fn merge_queued(txn: &mut Txn<'_>, number: u64, from: NodeId, to: NodeWithXattrs) -> Result<()> {
    let id = to.node.id;
    adopt::adopt_node(txn, to, true)?;
    let mut later = LaterEntries::about(from, number, txn)?;
    while let Some(QueuedEntry { number, mut steps, .. }) = later.next(txn)? {
        let before = steps.clone();
        // Drops attributes of `from`, because the server will never have that folder.
        steps.retain(|step| match step {
            OutboxStep::Attrs { node, .. } | OutboxStep::Xattr { node, .. } => *node != from,
            _ => true,
        });
        steps
            .iter_mut()
            .flat_map(OutboxStep::locations_mut)
            .filter(|spot| spot.0 == from)
            .for_each(|spot| spot.0 = id);
        if steps != before {
            rewrite(txn, number, steps)?;
        }
    }
    for name in txn.names_in(from, usize::MAX)? {
        // A node that has this name in `to` keeps it; the server's changes will correct the rest.
        if txn.entry(id, &name)?.is_none() {
            move_entry(txn, (from, name.clone()), (id, name))?;
        }
    }
    // The moves raised the versions of both folders, but the server's next states must count as newer.
    marks::mark_stale(txn, from)?;
    marks::mark_stale(txn, id)
}

/// Moves a node out of a folder that may be deleted here. The node keeps its version and ctime, because
/// the server did not change it: if the folder returns there, the server's state must not count as older.
fn move_entry(txn: &mut Txn<'_>, from: Location, to: Location) -> Result<()> {
    if txn.named(from.0, &from.1)?.draft {
        // No entry refers to it, so the mark of its name has to move here.
        marks::unmark_name(txn, &from)?;
        marks::mark_draft(txn, &to)?;
    }
    txn.move_unchanged(from, to)
}

/// Redirects the later contents of a file to another file, which entry `number` creates from it. On this
/// device, that file gets the newest of these contents at once.
fn redirect_queued(txn: &mut Txn<'_>, number: u64, redirect: Redirect) -> Result<()> {
    let Redirect { from, to, there } = redirect;
    for step in queue::queued(txn, number)?.into_iter().flat_map(|entry| entry.steps) {
        if let OutboxStep::Create { node, .. } = step
            && node.node.id == to
        {
            queue_other_xattrs(txn, from, &node)?;
        }
    }
    let mut newest = None;
    let mut later = LaterEntries::about(from, number, txn)?;
    while let Some(QueuedEntry { number, mut steps, .. }) = later.next(txn)? {
        let before = steps.clone();
        for step in &mut steps {
            if let OutboxStep::Content { node, was, head, mtime } = step
                && *node == from
            {
                (*node, *was) = (to, None);
                newest = Some((head.clone(), *mtime));
            }
        }
        if steps != before {
            rewrite(txn, number, steps)?;
        }
    }
    if let Some((head, mtime)) = newest
        && txn.node_if(to)?.is_some()
    {
        txn.set_content(to, head, mtime, None)?;
    }
    // Other changes of the file may be queued, and until they are sent, the server's content is ignored.
    match there {
        Some((head, mtime)) if txn.node_if(from)?.is_some() => txn.set_content(from, head, mtime, None),
        _ => Ok(()),
    }
}

/// The entries after a given one that touch a node, in order. The node's mark says how many there are, so the
/// search ends at the last of them: the outbox may be long, and most of it may be refused.
struct LaterEntries {
    node: NodeId,
    number: u64,
    page: std::vec::IntoIter<QueuedEntry>,
    /// Steps that touch the node and are still to be found.
    left: u32,
}

impl LaterEntries {
    /// Starts after entry `number`.
    fn about(node: NodeId, number: u64, txn: &Txn<'_>) -> Result<Self> {
        let own = queue::queued(txn, number)?.map_or(0, |entry| times(&entry, node));
        let all = marks::of_node(txn, node)?.map_or(0, |mark| mark.count);
        Ok(Self { node, number, page: Vec::new().into_iter(), left: all.saturating_sub(own) })
    }

    /// Continues with the entries that touch another node.
    fn turn_to(&mut self, node: NodeId) {
        // Some of its entries may lie before this point, so their number is unknown.
        (self.node, self.left) = (node, u32::MAX);
    }

    fn next(&mut self, txn: &Txn<'_>) -> Result<Option<QueuedEntry>> {
        while self.left > 0 {
            let Some(entry) = self.page.next() else {
                let pairs = txn.pairs_after(OUTBOX_PREFIX, &keys::queued(self.number), PAGE)?;
                self.page = queue::parse_entries(&pairs)?.into_iter();
                if self.page.len() == 0 {
                    return Ok(None);
                }
                continue;
            };
            self.number = entry.number;
            let touching = times(&entry, self.node);
            if touching > 0 {
                self.left = self.left.saturating_sub(touching);
                return Ok(Some(entry));
            }
        }
        Ok(None)
    }
}

/// Returns how many steps of an entry touch a node.
fn times(entry: &QueuedEntry, node: NodeId) -> u32 {
    entry.steps.iter().filter(|step| step.touches().nodes.contains(&node)).count() as u32
}

/// Returns true if an entry only changes or renames a node.
fn is_own_change(entry: &QueuedEntry, id: NodeId) -> bool {
    match &entry.steps[..] {
        [OutboxStep::Rename { node, .. }] => *node == id,
        [step] => step.subject() == Some(id),
        _ => false,
    }
}

/// The change that a step makes to the name of a node.
enum NameChange {
    /// The node keeps it.
    Same,
    /// The name becomes free.
    Left,
    /// Another node gets it.
    Taken(NodeId),
}

/// Rewrites a step that refers to `id` by the name `from` to use `to`. Returns the change that the step makes
/// to the name.
fn rename_in_step(step: &mut OutboxStep, id: NodeId, from: &Location, to: &Location) -> NameChange {
    match step {
        OutboxStep::Unlink { at, node, .. } if *node == id && at == from => *at = to.clone(),
        OutboxStep::Rename { node, from: old, .. } if *node == id && old == from => *old = to.clone(),
        OutboxStep::Rename { node, to: new, over: Some((over, _)), .. } if *over == id && new == from => {
            *new = to.clone();
            return NameChange::Taken(*node);
        }
        OutboxStep::Exchange { a, b } => {
            let ends = [(&*a, &*b), (&*b, &*a)];
            let taken = ends.iter().find(|(one, _)| (&one.0, one.1) == (from, id)).map(|(_, other)| other.1);
            for end in [a, b] {
                if (&end.0, end.1) == (from, id) {
                    end.0 = to.clone();
                }
            }
            return taken.map_or(NameChange::Same, NameChange::Taken);
        }
        _ => return NameChange::Same,
    }
    NameChange::Left
}
