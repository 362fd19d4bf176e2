//! Moves files between the projects of a device.
//!
//! A connected device asks the server to move them. Otherwise `mv` copies the files and then
//! deletes the source. Each project has its own outbox, so that deletion would reach the server
//! long before the uploads. It is therefore *held* until the uploads that were queued before it
//! have been sent. The device then reports the copy, so that stars and rules follow.
//!
//! See `docs/decisions/0880-moves-between-projects.md`.

use super::catalog::{CopyTarget, HeldDeletions, Mirror, Siblings, Standstill};
use crate::outbox::keys;
use larder_core::name::MAX_PATH_DEPTH;
use larder_core::{
    ErrorKind, Location, MINUTE_NS, Name, NodeId, OutboxStep, ProjectNumber, Result, existing,
};
use larder_device_proto::{MAX_REPORTED_COPIES, WireCopies, WireLocation, WireMove, parse_number};
use larder_drive::MoveRequest;
use larder_store::catalog::{Outbox, RawTable, paginate};
use larder_store::{Durability, Op};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

/// The maximum number of files and folders that are remembered as being copied.
const MAX_COPIED_SOURCES: usize = 65_536;
/// The number of records that are read at once.
const RECORDS_PER_PAGE: usize = 1024;
/// For how long a device reports that a move has left its history behind, in nanoseconds.
const LEFT_HISTORY_NOTICE_NS: i64 = 10 * MINUTE_NS;

impl Siblings {
    /// Adds the mirror of `project`.
    pub fn add(&self, project: ProjectNumber, mirror: &Arc<Mirror>) {
        self.0.lock().insert(project, Arc::downgrade(mirror));
        mirror.moves.siblings.get_or_init(|| self.clone());
        self.wake_waiting();
    }

    fn get(&self, project: ProjectNumber) -> Option<Arc<Mirror>> {
        self.0.lock().get(&project)?.upgrade()
    }

    /// Makes the projects with held deletions look at the other outboxes again.
    fn wake_waiting(&self) {
        let mirrors: Vec<_> = self.0.lock().values().filter_map(Weak::upgrade).collect();
        for mirror in mirrors {
            if mirror.moves.is_waiting.load(Ordering::SeqCst)
                && let Some(notify) = mirror.on_queued.get()
            {
                notify();
            }
        }
    }
}

/// What a held deletion waits for. It is stored with the deletion, under the id of its node.
#[derive(Clone, Copy, Serialize, Deserialize)]
struct AwaitedUploads {
    project: ProjectNumber,
    /// The number of the next entry in that project's outbox at the time of the deletion.
    queued_below: u64,
    /// The number of the next entry in the deletion's own outbox at that time.
    deleted_before: u64,
}

/// A deletion whose copy is not on the server yet.
struct PendingHold {
    node: NodeId,
    awaited: AwaitedUploads,
    /// The project that has to upload the copy.
    uploader: ProjectNumber,
}

/// The copy of a moved file or folder, until the server has heard of it. It is stored with the
/// deletions in the source, under the id of the moved node.
#[derive(Serialize, Deserialize)]
struct UnreportedCopy {
    project: ProjectNumber,
    project_id: String,
    node: NodeId,
}

/// Projects whose outboxes wait for each other, with their held deletions.
pub(crate) struct Deadlock(BTreeMap<ProjectNumber, (Arc<Mirror>, HeldDeletions)>);

impl Deadlock {
    /// Lets the deletions of one project go ahead of their copies, provided that the server accepts
    /// changes to all of the projects. Returns true if so.
    ///
    /// # Errors
    /// Transient errors from the server; catalog errors.
    pub(crate) fn resolve(&self) -> Result<bool> {
        for (mirror, _) in self.0.values() {
            match mirror.probe_write_access() {
                Err(error) if error.is_transient() => return Err(error),
                Err(_) => return Ok(false),
                Ok(()) => {}
            }
        }

        // Projects that find the deadlock at the same time make the same choice.
        let Some((mirror, held)) = self.0.values().min_by_key(|(_, held)| held.len()) else {
            return Ok(false);
        };
        tracing::info!("moves between projects wait for each other; sending deletions first");
        mirror.store_records(held.keys().map(|node| hold_op(*node, None)).collect())?;
        if let Some(notify) = mirror.on_queued.get() {
            notify();
        }
        Ok(true)
    }
}

impl Mirror {
    /// Has the server move a file or folder to the project `to_id`, which `to` mirrors. Both
    /// mirrors show the result on return, unless the connection has failed since. Returns the new
    /// node.
    ///
    /// Neither end may have unsent changes. `replaced` is the node that has the new name now.
    ///
    /// # Errors
    /// Errors from [`Origin::move_out`](larder_device_proto::Origin::move_out).
    pub fn move_to(
        &self,
        (to, to_id): (&Mirror, &str),
        request: &MoveRequest,
        replaced: Option<NodeId>,
    ) -> Result<NodeId> {
        let target = &request.to.to;
        let moved = self.origin.move_out(&WireMove {
            from: WireLocation::with_node(&request.from, request.node),
            project: to_id.to_owned(),
            to: match replaced {
                Some(node) => WireLocation::with_node(target, node),
                None => WireLocation::new(target),
            },
        });
        let moved = moved.and_then(|moved| to.note_arrival(&moved.node, moved.earlier_readers));
        if moved.as_ref().is_err_and(|error| error.is_transient()) {
            return moved;
        }

        // A rejection may mean that a mirror is out of date. The destination comes first, so that
        // the files are never missing from both projects.
        let refreshed = to
            .refresh_name(target, replaced)
            .and_then(|()| self.refresh_name(&request.from, Some(request.node)));
        if let Err(error) = refreshed {
            tracing::debug!(%error, "the change feed will report the move");
        }
        moved
    }

    /// Remembers who can still read earlier versions of a node that has moved here. Returns the node.
    fn note_arrival(&self, node: &str, earlier_readers: Vec<String>) -> Result<NodeId> {
        let node = NodeId(parse_number(node)?);
        if !earlier_readers.is_empty() {
            *self.moves.left_history.lock() = Some((node, (self.now)(), earlier_readers));
        }
        Ok(node)
    }

    /// Returns the node that this device has just moved here without all of its history, and the
    /// users outside the project who can still read that history.
    pub fn left_history(&self) -> Option<(NodeId, Vec<String>)> {
        let (node, moved_at, readers) = self.moves.left_history.lock().clone()?;
        let age_ns = (self.now)().0.saturating_sub(moved_at.0);
        (age_ns.abs() < LEFT_HISTORY_NOTICE_NS).then_some((node, readers))
    }

    /// Fetches a name, its folder, and the node that has had the name.
    fn refresh_name(&self, location: &Location, node: Option<NodeId>) -> Result<()> {
        let nodes = Vec::from_iter(node.into_iter().chain([location.0]));
        let _request_guard = self.server_request_lock.lock();
        self.refresh_states(std::slice::from_ref(location), &nodes, &[])
    }

    /// Records that a program is about to copy `source` to `target`, and then to delete it.
    pub fn expect_copy(&self, source: NodeId, target: CopyTarget) {
        let mut copied = self.moves.copied.lock();
        if copied.destinations.insert(source, target).is_none() {
            copied.order.push_back(source);
        }
        if copied.order.len() > MAX_COPIED_SOURCES
            && let Some(oldest) = copied.order.pop_front()
        {
            copied.destinations.remove(&oldest);
        }
    }

    /// Returns true if the next deletion may be held.
    pub(crate) fn expects_copies(&self) -> bool {
        !self.moves.copied.lock().order.is_empty()
    }

    /// Returns the records for the deletions among `ops` that end a move.
    pub(super) fn move_records(&self, ops: &[Op]) -> Result<Vec<Op>> {
        let mut records = Vec::new();
        for op in ops {
            let Op::Unlink { parent, name, .. } = op else {
                continue;
            };
            if self.expects_copies()
                && let Some(node) = existing(self.local().lookup(*parent, name))?
                && let Some((top, target, below)) =
                    self.copy_target(node.id, (*parent, name.clone()))?
                && let Some(other) = self.sibling(target.project)
                && let Some(copy) = other.find_below(&target.location, &[])?
                && other.find_below(&target.location, &below)?.is_some()
            {
                let queue = other.queue_state()?;
                let awaited = AwaitedUploads {
                    project: target.project,
                    queued_below: queue.next_number,
                    deleted_before: self.queue_state()?.next_number,
                };
                if queue.len > 0 {
                    records.push(hold_op(node.id, Some(awaited)));
                }

                // Do not wait for the deletion of the top folder, which stays if it has excluded
                // files.
                let copy = UnreportedCopy {
                    project: target.project,
                    project_id: target.project_id,
                    node: copy,
                };
                records.push(copy_op(top, Some(copy)));
            }
        }
        Ok(records)
    }

    /// Returns the nearest node at or above `node` at `location` that was to be moved, its target,
    /// and the path from that node to `node`.
    fn copy_target(
        &self,
        node: NodeId,
        location: Location,
    ) -> Result<Option<(NodeId, CopyTarget, Vec<Name>)>> {
        let target_of = |id| self.moves.copied.lock().destinations.get(&id).cloned();
        let (mut current, mut location) = (node, location);
        let mut names = Vec::new();
        while names.len() < MAX_PATH_DEPTH {
            if let Some(target) = target_of(current) {
                names.reverse();
                return Ok(Some((current, target, names)));
            }

            names.push(location.1);
            let folder = self.local().node(location.0)?;
            let Some(name) = folder.name.filter(|_| folder.id != NodeId::ROOT) else {
                break;
            };
            (current, location) = (folder.id, (folder.parent, name));
        }
        Ok(None)
    }

    /// Returns the node at the path `names` below `top`, if this device knows of one.
    fn find_below(&self, top: &Location, names: &[Name]) -> Result<Option<NodeId>> {
        let mut current = top.0;
        for name in std::iter::once(&top.1).chain(names) {
            match self.local().lookup(current, name) {
                Ok(node) => current = node.id,
                Err(error)
                    if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) =>
                {
                    return Ok(None);
                }
                Err(error) => return Err(error),
            }
        }
        Ok(Some(current))
    }

    fn sibling(&self, project: ProjectNumber) -> Option<Arc<Mirror>> {
        self.moves.siblings.get()?.get(project)
    }

    /// Returns the deletions that have to wait. A project that is not open counts as not sent.
    pub fn held_deletions(&self) -> Result<HeldDeletions> {
        let holds = self.holds()?;
        // Set this first, so that a change in another outbox from now on is noticed.
        let is_waiting = !holds.is_empty();
        self.moves.is_waiting.store(is_waiting, Ordering::SeqCst);

        let mut held = HeldDeletions::new();
        for hold in self.pending_holds(&holds, &[])? {
            if self.is_queued(hold.node)? {
                held.insert(hold.node, hold.uploader);
            }
        }
        Ok(held)
    }

    /// Records whether the outbox has come to a standstill.
    pub(crate) fn set_standstill(&self, standstill: Option<Standstill>) {
        *self.moves.standstill.lock() = standstill;
    }

    /// Returns the recorded standstill, unless the outbox has changed since.
    pub(crate) fn standstill(&self) -> Result<Option<Standstill>> {
        let queue = self.queue_state()?;
        let recorded = self.moves.standstill.lock();
        Ok(recorded.as_ref().filter(|own| own.queue == queue).cloned())
    }

    /// Returns the projects that this one waits for, directly or through others, if each of them
    /// only waits for another one. That happens after two files have swapped places, for example.
    pub(crate) fn find_deadlock(&self) -> Result<Option<Deadlock>> {
        let Some(held) = self.only_obstacles()? else {
            return Ok(None);
        };

        let mut unvisited: BTreeSet<_> = held.into_values().collect();
        let mut projects = BTreeMap::new();
        while let Some(project) = unvisited.pop_first() {
            let Some(mirror) = self.sibling(project) else {
                return Ok(None);
            };
            let Some(held) = mirror.only_obstacles()? else {
                return Ok(None);
            };
            unvisited.extend(held.values());
            projects.insert(project, (mirror, held));
            unvisited.retain(|next| !projects.contains_key(next));
        }
        Ok(Some(Deadlock(projects)))
    }

    /// Returns the held deletions if every entry still waits for them, and for nothing else.
    fn only_obstacles(&self) -> Result<Option<HeldDeletions>> {
        let Some(standstill) = self.standstill()? else {
            return Ok(None);
        };
        if standstill.has_paused_upload
            || self.is_held()?
            || standstill.held != self.held_deletions()?
        {
            return Ok(None);
        }
        Ok(Some(standstill.held))
    }

    /// Returns those of `holds` whose copies are not on the server yet.
    ///
    /// A copy may move on before it is sent, which cancels its upload. For example, after
    /// `mv a/x b; mv b/x c`, the deletion in `a` has to wait for `c`. The mirrors in `waiting` wait
    /// for this one, so a copy that has returned to one of them holds nothing.
    fn pending_holds(
        &self,
        holds: &[(NodeId, AwaitedUploads)],
        waiting: &[&Mirror],
    ) -> Result<Vec<PendingHold>> {
        let mut pending = Vec::new();
        let projects: BTreeSet<_> = holds.iter().map(|(_, awaited)| awaited.project).collect();
        for project in projects {
            let (oldest_upload, moved_on) = match self.sibling(project) {
                None => (0, None),
                Some(other) if waiting.iter().any(|mirror| std::ptr::eq(*mirror, &*other)) => {
                    continue;
                }
                Some(other) => (
                    other.oldest_upload()?,
                    other.last_moved_on(&[waiting, &[self]].concat())?,
                ),
            };

            for &(node, awaited) in holds.iter().filter(|(_, own)| own.project == project) {
                let uploader = match &moved_on {
                    _ if oldest_upload < awaited.queued_below => project,
                    Some(next) if next.awaited.deleted_before >= awaited.queued_below => {
                        next.uploader
                    }
                    _ => continue,
                };
                pending.push(PendingHold {
                    node,
                    awaited,
                    uploader,
                });
            }
        }
        Ok(pending)
    }

    /// Returns the last file that has left this project unsent, and is still unsent.
    fn last_moved_on(&self, waiting: &[&Mirror]) -> Result<Option<PendingHold>> {
        let mut canceled = Vec::new();
        for hold in self.pending_holds(&self.holds()?, waiting)? {
            if !self.is_queued(hold.node)? {
                canceled.push(hold);
            }
        }
        Ok(canceled
            .into_iter()
            .max_by_key(|hold| hold.awaited.deleted_before))
    }

    /// Returns the lowest number under which an unsent file, folder or content was first queued.
    fn oldest_upload(&self) -> Result<u64> {
        let is_upload = |step: &OutboxStep| {
            matches!(step, OutboxStep::Create { .. } | OutboxStep::Content { .. })
        };
        let mut oldest = u64::MAX;
        for entry in self.store.entries() {
            let entry = entry?;
            if entry.steps.iter().any(is_upload) {
                // An entry that gets newer content moves to the end, but keeps its first number as
                // the lower half of its operation id.
                oldest = oldest.min(entry.number).min(entry.op_id.0 as u64);
            }
        }
        Ok(oldest)
    }

    fn holds(&self) -> Result<Vec<(NodeId, AwaitedUploads)>> {
        self.node_records(keys::HELD_DELETION_PREFIX)
    }

    /// Returns the records whose keys consist of `prefix` and a node id.
    fn node_records<T: DeserializeOwned>(&self, prefix: &[u8]) -> Result<Vec<(NodeId, T)>> {
        let records = paginate(|last: Option<&(Vec<u8>, Vec<u8>)>| {
            let after = last.map_or(prefix, |(key, _)| key);
            // Most outboxes have no such record.
            let limit = if last.is_some() { RECORDS_PER_PAGE } else { 1 };
            let mut page = self
                .local()
                .records_page(RawTable::PushState, Some(after), limit)?;
            page.retain(|(key, _)| key.starts_with(prefix));
            Ok(page)
        });

        let mut found = Vec::new();
        for record in records {
            let (key, value) = record?;
            if let Some(id) = key[prefix.len()..].first_chunk()
                && let Some(value) = keys::from_json(Some(value))?
            {
                found.push((NodeId(u64::from_be_bytes(*id)), value));
            }
        }
        Ok(found)
    }

    /// Returns the copies in `project` whose originals the server may still have in this project.
    pub fn unreported_copies(&self, project: ProjectNumber) -> Result<Vec<NodeId>> {
        let mut copies = self.node_records::<UnreportedCopy>(keys::UNREPORTED_COPY_PREFIX)?;
        copies.retain(|(_, copy)| copy.project == project);
        Ok(copies.into_iter().map(|(_, copy)| copy.node).collect())
    }

    /// Tells the server about the copies that have arrived there.
    ///
    /// # Errors
    /// Transient errors from the server; catalog errors.
    pub(crate) fn report_copies(&self) -> Result<()> {
        let copies = self.node_records::<UnreportedCopy>(keys::UNREPORTED_COPY_PREFIX)?;
        if copies.is_empty() {
            return Ok(());
        }

        let uploading: BTreeSet<_> = self.held_deletions()?.into_values().collect();
        let mut by_project = BTreeMap::<_, Vec<_>>::new();
        for (source, copy) in copies {
            // The history follows only if the source is deleted, which may wait for a paused file.
            if !uploading.contains(&copy.project) && !self.is_queued(source)? {
                let pairs = by_project
                    .entry((copy.project, copy.project_id))
                    .or_default();
                pairs.push((source, copy.node));
            }
        }

        for ((number, project), pairs) in by_project {
            for batch in pairs.chunks(MAX_REPORTED_COPIES) {
                let copies = batch
                    .iter()
                    .map(|(source, copy)| (source.to_string(), copy.to_string()));
                let report = WireCopies {
                    project: project.clone(),
                    copies: copies.collect(),
                };
                match self.origin.report_copies(&report) {
                    Err(error) if error.is_transient() => return Err(error),
                    // For example, the user has lost access to the destination.
                    Err(error) => tracing::warn!(%error, "pins and stars have not followed a move"),
                    Ok(reported) => {
                        if let Some(to) = self.sibling(number)
                            && let Some((copy, readers)) = reported.earlier_readers.last_key_value()
                        {
                            to.note_arrival(copy, readers.clone())?;
                        }
                    }
                }
                let finished = batch.iter().map(|(source, _)| copy_op(*source, None));
                self.store_records(finished.collect())?;
            }
        }
        Ok(())
    }

    /// Drops the records of the deletions that have left the outbox, and whose copies have arrived.
    pub(crate) fn drop_finished_holds(&self) -> Result<()> {
        let holds = self.holds()?;
        let pending = self.pending_holds(&holds, &[])?;
        let pending: BTreeSet<_> = pending.iter().map(|hold| hold.node).collect();

        let mut ops = Vec::new();
        for (node, _) in holds {
            if !pending.contains(&node) && !self.is_queued(node)? {
                ops.push(hold_op(node, None));
            }
        }
        self.store_records(ops)
    }

    fn store_records(&self, ops: Vec<Op>) -> Result<()> {
        if !ops.is_empty() {
            self.store.edit((self.now)(), Durability::Process, |txn| {
                ops.into_iter().try_for_each(|op| txn.apply(op))
            })?;
        }
        Ok(())
    }

    /// Tells the other projects that this outbox has changed.
    pub(crate) fn wake_siblings(&self) {
        if let Some(siblings) = self.moves.siblings.get() {
            siblings.wake_waiting();
        }
    }

    /// Returns the operations that restore the files and folders whose deletions are held, from the
    /// top down. The server receives the deletions and their reversal together.
    pub(crate) fn put_back_ops(&self) -> Result<Vec<Op>> {
        let held = self.held_deletions()?;
        let mut unlinked = Vec::new();
        for entry in self.store.entries() {
            for step in entry?.steps {
                if let OutboxStep::Unlink { at, node, .. } = step
                    && held.contains_key(&node)
                {
                    unlinked.push((node, at));
                }
            }
        }

        let mut ops = Vec::new();
        let mut taken = BTreeSet::new();
        for (node, to) in unlinked.into_iter().rev() {
            // A new file may have the name by now. The old file then stays held.
            let is_free = existing(self.local().lookup(to.0, &to.1))?.is_none();
            if is_free && self.local().node(node)?.nlink == 0 && taken.insert(node) {
                ops.extend([Op::Undelete { node, to }, hold_op(node, None)]);
            }
        }
        Ok(ops)
    }
}

fn hold_op(node: NodeId, awaited: Option<AwaitedUploads>) -> Op {
    node_record_op(keys::HELD_DELETION_PREFIX, node, awaited)
}

fn copy_op(source: NodeId, copy: Option<UnreportedCopy>) -> Op {
    node_record_op(keys::UNREPORTED_COPY_PREFIX, source, copy)
}

fn node_record_op(prefix: &[u8], node: NodeId, value: Option<impl Serialize>) -> Op {
    Op::SetRecord {
        table: RawTable::PushState,
        key: [prefix, &node.0.to_be_bytes()].concat(),
        value: value.as_ref().map(keys::to_json),
    }
}
