//! A mirror's communication with its server: following the change feed, allocating node ids, and
//! pushing the outbox.

use super::acknowledged::{acknowledged_record, is_same_session};
use super::catalog::Mirror;
use super::ids::{IdAllocator, UsedBlocks, ids_exhausted_error, no_ids_yet_error};
use super::purged::check_after_purge_record;
use super::sent_times::SentTimes;
use super::update::{ServerUpdate, cursor_record};
use crate::outbox::outdated::Item;
use crate::outbox::{self, Mark, QueueState, Rewrite, databases, keys};
use larder_core::{Error, ErrorKind, NodeId, QueuedEntry, Result, existing};
use larder_device_proto::{
    FeedPage, LaterConflict, PushOutcome, PushRejection, QuotaSpace, RemoteChange,
};
use larder_store::catalog::{
    CatalogChange, Cursor, Durability, HostedContent, Op, Outbox, OutboxStep, RawTable, Replace,
    Unlink,
};
use std::collections::HashSet;
use std::ops::Range;
use std::sync::Weak;
use std::sync::atomic::Ordering;

/// Why a held outbox is not sent.
pub(crate) const HELD_REASON: &str = "uploads are held, because this machine has logged in as a \
                                      new device: review its earlier changes with `larder push`";

/// The result of a push.
#[derive(Debug)]
pub struct MirrorPush {
    /// The number of entries that the server applied.
    pub applied: usize,
    /// Why the next entry was rejected, along with the server's current state of everything that
    /// the entry touches. If `None`, any entries that remain can simply be sent again.
    pub rejected: Option<(PushRejection, Vec<RemoteChange>)>,
    /// The conflicts that the server has found behind the rejected entry.
    pub later_conflicts: Vec<LaterConflict>,
}

impl Mirror {
    /// Passes the project's quota usage to the drive. Callers must hold `server_request_lock`, so
    /// that a push is not counted both on the server and in the outbox.
    fn set_space(&self, space: Option<QuotaSpace>) {
        if let Some(drive) = self.drive.get().and_then(Weak::upgrade) {
            drive.quota().set_server_space(space);
        }
    }

    /// Returns the last known quota usage on the server. An unreadable record counts as no quota,
    /// until the server's next report replaces the record.
    pub(crate) fn stored_space(&self) -> Option<QuotaSpace> {
        let record = self.local().record(RawTable::PushState, keys::SERVER_SPACE);
        let stored: Option<(u64, u64)> = record.and_then(keys::from_json).ok()?;
        stored.map(|(used_bytes, available_bytes)| QuotaSpace {
            used_bytes,
            available_bytes,
        })
    }

    /// Returns the operation that stores `space`, or `None` if the stored usage is the same.
    fn space_record(&self, space: Option<QuotaSpace>) -> Option<Op> {
        if space == self.stored_space() {
            return None;
        }
        Some(Op::SetRecord {
            table: RawTable::PushState,
            key: keys::SERVER_SPACE.to_vec(),
            value: space.map(|space| keys::to_json(&(space.used_bytes, space.available_bytes))),
        })
    }

    /// Returns true if the server no longer has the project, or no longer shows it to this user.
    /// Eviction then pauses, because the cache may hold the last copy of its files.
    pub fn is_project_gone(&self) -> bool {
        self.is_project_gone.load(Ordering::Relaxed)
    }

    /// Applies up to `limit` changes from the server. Returns the resulting local changes, and
    /// whether more are pending.
    ///
    /// # Errors
    /// `Conflict` if the feed no longer reaches back far enough, or if the server has lost changes
    /// from this device. Call [`Mirror::reconcile`] to recover.
    pub fn follow(&self, limit: usize) -> Result<(Vec<CatalogChange>, bool)> {
        let request_guard = self.server_request_lock.lock();
        let page = self.origin.changes(&self.cursor()?, limit);
        match page.as_ref().map_err(Error::kind) {
            Ok(_) => self.is_project_gone.store(false, Ordering::Relaxed),
            Err(ErrorKind::NotFound) => self.is_project_gone.store(true, Ordering::Relaxed),
            Err(_) => {}
        }

        let FeedPage {
            changes: remote_changes,
            cursor,
            more,
            has_purged,
            space,
            free_mib,
            locks,
        } = page?;
        let acknowledged = self.acknowledged_cursor()?;
        if let Some(last) = &acknowledged {
            self.check_acknowledged(last, &cursor)?;
        }
        self.set_space(space);
        if let Some(drive) = self.drive.get().and_then(Weak::upgrade) {
            drive.quota().set_server_free_mib(free_mib);
        }
        if !more {
            *self.remote_locks.lock() = locks;
        }

        let store_guard = self.store_lock.lock();
        let mut records = Vec::from_iter(self.space_record(space));
        // A poll that finds nothing must not wake the disk.
        if cursor != self.cursor()? {
            records.push(cursor_record(cursor));
        }
        if has_purged {
            records.push(check_after_purge_record());
        }
        if acknowledged.is_some() && !more {
            records.push(acknowledged_record(None));
        }
        let update = ServerUpdate {
            changes: remote_changes,
            records,
        };
        let changes = self.store_server_state(update, |_| Ok(()))?;
        drop(store_guard);
        drop(request_guard);

        // The server is reachable, so switch to a fresh id range if needed. If that fails, the old
        // ids remain in use and the next call retries. The first ids are left to `require_ids`.
        if !self.is_awaiting_ids()
            && let Err(error) = self.renew_ids()
        {
            tracing::debug!(%error, "cannot renew the id range");
        }
        // The check stays due, so the next read of the feed repeats it.
        if !more && let Err(error) = self.check_purges() {
            tracing::debug!(%error, "cannot check what the server has purged");
        }
        Ok((changes, more))
    }

    /// Moves the cursor from `after` to `end`, between which the server has found no changes and no
    /// locks. Returns false if the feed has to be read anyway, for example because a restored
    /// server may have lost changes that were pushed since `after`.
    pub(crate) fn skip_unchanged(
        &self,
        after: &Cursor,
        end: Cursor,
        space: Option<QuotaSpace>,
    ) -> Result<bool> {
        let _request_guard = self.server_request_lock.lock();
        if self.is_recovering()
            || self.cursor()? != *after
            || self.acknowledged_cursor()?.is_some()
            || self.due_purge_check()?.is_some()
        {
            return Ok(false);
        }
        self.set_space(space);
        self.remote_locks.lock().clear();

        let _store_guard = self.store_lock.lock();
        let mut records = Vec::from_iter(self.space_record(space));
        if end != *after {
            records.push(cursor_record(end));
        }
        let update = ServerUpdate {
            changes: Vec::new(),
            records,
        };
        self.store_server_state(update, |_| Ok(()))?;
        Ok(true)
    }

    /// Reserves a block of ids. If the user is read-only, or the server temporarily cannot grant
    /// ids, the mirror obtains them later. `is_new` is true if the mirror has just been created.
    pub(super) fn reserve_ids(&self, is_new: bool) -> Result<IdAllocator> {
        let record = self.local().record(RawTable::PushState, keys::ID_RANGE)?;
        if let Some(bytes) = record.as_deref() {
            let mut used = UsedBlocks::decode(bytes)
                .ok_or_else(|| Error::corrupt("invalid record of the id range"))?;
            if let Some(ids) = self.reserve_block(&mut used, self.session_id)? {
                return Ok(IdAllocator::from_used_range(ids));
            }
        } else if !is_new {
            // A viewer never has a range, and must not wait for the server at every start.
            return Ok(IdAllocator::pending());
        }

        match self.new_block() {
            Ok(ids) => Ok(IdAllocator::from_fresh_range(ids)),
            Err(error) if error.kind() == ErrorKind::Denied && self.probe_read_only() => {
                let ids = IdAllocator::pending();
                ids.set_writable(false);
                Ok(ids)
            }
            Err(error) if is_temporary(error.kind()) => {
                tracing::warn!(%error, "the server has not granted ids yet; changes are rejected");
                Ok(IdAllocator::pending())
            }
            Err(error) => Err(error),
        }
    }

    /// Returns true if the mirror is still waiting for its first ids. Until they arrive it rejects
    /// all changes, because the server has not confirmed that the user has write access.
    pub(crate) fn is_awaiting_ids(&self) -> bool {
        self.ids.may_write() && self.ids.is_pending()
    }

    /// Returns true if the server has granted no ids in this session, even if the user is currently
    /// read-only.
    pub fn lacks_ids(&self) -> bool {
        self.ids.is_pending()
    }

    /// Requests ids if the server has granted none in this session.
    ///
    /// # Errors
    /// Any error from the server, unless the user turns out to be read-only.
    pub fn require_ids(&self) -> Result<()> {
        if !self.is_awaiting_ids() {
            return Ok(());
        }
        let renewed = self.renew_ids();
        // The mirror also stops waiting if the user turned out to be read-only, which is no error.
        if self.is_awaiting_ids() {
            renewed
        } else {
            Ok(())
        }
    }

    /// Switches to a range of ids that no device has used before. This matters if the device's
    /// directory was restored from a backup, because the device then does not know about all the
    /// ids that it has used from its old range. If the user has become read-only, the mirror
    /// rejects changes until the server allows them again.
    ///
    /// # Errors
    /// `Denied` if the user is read-only, and any other error from the server.
    pub fn renew_ids(&self) -> Result<()> {
        let ids = &self.ids;
        let Some(_guard) = ids.begin_renewal() else {
            return Ok(());
        };

        if !ids.may_write() {
            self.probe_write_access()?;
            ids.set_writable(true);
        }
        if !ids.is_fresh() {
            let block = self.new_block();
            // The user may have become read-only. A device that was removed gets the same error, so
            // find out which it is.
            if let Err(error) = &block
                && error.kind() == ErrorKind::Denied
            {
                self.check_permission();
            }
            ids.renew(block?);
        }
        Ok(())
    }

    /// Checks whether the user has become read-only, after the server has rejected a change. A
    /// device that was removed is not treated as read-only, because it has lost read access too. It
    /// keeps accepting changes, and holds them after the next login.
    pub fn check_permission(&self) {
        if self.ids.may_write() && self.probe_read_only() {
            self.ids.set_writable(false);
        }
    }

    /// Queries the server, and returns true if the user has read access but not write access.
    fn probe_read_only(&self) -> bool {
        self.origin.project().is_ok()
            && self
                .probe_write_access()
                .is_err_and(|error| error.kind() == ErrorKind::Denied)
    }

    /// Probes for write access with a request that requires it but writes nothing on the server.
    pub(super) fn probe_write_access(&self) -> Result<()> {
        self.origin.check_quota(0)
    }

    /// Reserves a block from a new range.
    fn new_block(&self) -> Result<Range<u64>> {
        let range = self.origin.reserve_id_range()?;
        // The server hands out the same range again if it has seen none of the ids in it. Nodes
        // with such ids may still be in the outbox, so the used blocks stay reserved.
        let stored = self
            .local()
            .record(RawTable::PushState, keys::ID_RANGE)?
            .as_deref()
            .and_then(UsedBlocks::decode);
        let mut used = stored
            .filter(|used| used.range == range)
            .unwrap_or_else(|| UsedBlocks::new(range));

        // A server restored from a backup may assign a range twice; with random blocks, two devices
        // are unlikely to collide in it.
        let ids = self.reserve_block(&mut used, self.session_id)?;
        ids.ok_or_else(|| Error::corrupt("a new id range has no free block"))
    }

    fn reserve_block(&self, used: &mut UsedBlocks, random: u64) -> Result<Option<Range<u64>>> {
        let Some(ids) = used.reserve(random) else {
            return Ok(None);
        };
        self.store.edit((self.now)(), Durability::Power, |txn| {
            txn.set_record(RawTable::PushState, keys::ID_RANGE, Some(used.encode()))
        })?;
        Ok(Some(ids))
    }

    /// Returns true unless the server has made this device's user read-only.
    pub fn is_writable(&self) -> bool {
        self.ids.may_write()
    }

    /// Allocates an id for a new node.
    ///
    /// # Errors
    /// `ReadOnly` if the user is read-only, or any error from [`IdAllocator::next`].
    pub(crate) fn allocate_id(&self) -> Result<NodeId> {
        self.allocator()?.next()
    }

    /// Returns the allocator, unless the user has been read-only throughout this session.
    fn allocator(&self) -> Result<&IdAllocator> {
        if self.ids.is_pending() && !self.ids.may_write() {
            return Err(read_only_error());
        }
        Ok(&self.ids)
    }

    /// Registers `listener`, which is called whenever a change or a refresh was queued, on
    /// the thread that queued it.
    pub fn set_queue_listener(&self, listener: Box<dyn Fn() + Send + Sync>) {
        self.on_queued.get_or_init(|| listener);
    }

    /// Loads the folders that `ops` require to be empty, because the contents of a folder that was
    /// never listed are unknown here.
    pub(super) fn load_required(&self, ops: &[Op]) -> Result<()> {
        for op in ops {
            match op {
                Op::Unlink {
                    parent,
                    name,
                    mode: Unlink::EmptyFolder,
                } => self.load_folder(*parent, name)?,
                Op::Rename {
                    to: (parent, name),
                    replace: Replace::Posix,
                    ..
                } => self.load_folder(*parent, name)?,
                _ => {}
            }
        }
        Ok(())
    }

    /// Checks that the user has write access, and that new nodes use ids from this session.
    pub(super) fn check_ids(&self, ops: &[Op]) -> Result<()> {
        let ids = self.allocator()?;
        if ops
            .iter()
            .any(|op| matches!(op, Op::Create { node, .. } if !ids.contains(node.id)))
        {
            return Err(ids_exhausted_error());
        }
        Ok(())
    }

    /// Applies and queues changes that the mirror makes by itself. Unlike a user's changes, they
    /// are not subject to the quota, locks or selective sync rules.
    pub(crate) fn queue_unchecked(&self, ops: Vec<Op>) -> Result<()> {
        let store_guard = self.store_lock.lock();
        self.store_server_state(
            ServerUpdate {
                changes: Vec::new(),
                records: Vec::new(),
            },
            |txn| {
                ops.into_iter()
                    .try_for_each(|op| outbox::apply_local(txn, op))
            },
        )?;
        drop(store_guard);
        if let Some(notify) = self.on_queued.get() {
            notify();
        }
        Ok(())
    }

    /// Returns the state of the outbox.
    pub fn queue_state(&self) -> Result<QueueState> {
        self.store.queue_state()
    }

    /// Pushes entries returned by [`Mirror::claim`], and removes the entries that the server
    /// applied from the outbox. No entry may depend on an earlier entry that was skipped (see
    /// [`larder_policy::push::DeferredEntries`]).
    ///
    /// # Errors
    /// Any error from the server, after which the number of applied entries is unknown. Pushing
    /// them again is safe, because entries are idempotent.
    pub fn push(&self, entries: &[QueuedEntry]) -> Result<MirrorPush> {
        let mut is_hosted = false;
        for manifest_root in entries
            .iter()
            .flat_map(|entry| &entry.steps)
            .filter_map(OutboxStep::manifest_root)
        {
            is_hosted |= HostedContent::read(self.local(), manifest_root)?.is_some();
        }
        self.push_entries(entries, is_hosted)
    }

    /// Like [`Mirror::push`]. With `may_be_hosted`, the server does not require the chunks of
    /// content that any device hosts.
    pub(crate) fn push_entries(
        &self,
        entries: &[QueuedEntry],
        may_be_hosted: bool,
    ) -> Result<MirrorPush> {
        if entries.is_empty() {
            return Ok(MirrorPush {
                applied: 0,
                rejected: None,
                later_conflicts: Vec::new(),
            });
        }
        self.ensure_claims_durable()?;

        // Block the feed during the push. Otherwise a feed page that was requested earlier could be
        // stored after the response, and overwrite it with older state.
        let _guard = self.server_request_lock.lock();
        let _device_guard = self.device_lock.lock();
        if self.is_held()? {
            return Err(Error::unavailable(HELD_REASON));
        }

        let mut times = SentTimes::default();
        let mut sent = entries
            .iter()
            .map(|queued| times.entry(queued, &self.store))
            .collect::<Result<Vec<_>>>()?;
        for database in self.store.tracked_databases()? {
            database.add_expectations(&mut sent);
        }
        self.queued_removals
            .lock()
            .add_expectations(&self.store, &mut sent, (self.now)())?;
        outbox::expect_saved_contents(&self.store, &mut sent)?;

        let pushed = if may_be_hosted {
            self.origin.push_hosted(&sent)
        } else {
            self.origin.push(&sent)
        };
        let PushOutcome {
            applied,
            mut rejected,
            later_conflicts,
            changes: remote_changes,
            cursor,
        } = pushed?;

        let mut acknowledged = None;
        if let Some(cursor) = cursor {
            let has_server_restarted = !is_same_session(&self.cursor()?, &cursor);
            if has_server_restarted {
                self.check_recovered()?;
            }
            // Even a rejection brings state into the mirror that a restore could take back.
            if applied > 0 || cursor != self.cursor()? {
                acknowledged = self.acknowledge(&cursor)?;
            }
        }

        // Count the applied entries as used space, until the server's next report includes them.
        let mut space = self.stored_space();
        for entry in entries.iter().take(applied) {
            space = space.map(|space| space.after_growth(entry.signed_growth_bytes()));
        }
        let mut records = Vec::from_iter(acknowledged);
        records.extend(self.space_record(space));

        let mut follow_up = self.follow_up(&entries[..applied], &remote_changes, (self.now)())?;
        if let Some(PushRejection::Failed(_, Some(step))) = rejected {
            let is_resolved = self.resolve_removals(
                &entries[..applied],
                &sent[applied],
                step,
                &remote_changes,
                &mut follow_up,
            )?;
            if is_resolved {
                rejected = None;
            }
        }

        let _store_guard = self.store_lock.lock();
        let update = ServerUpdate {
            changes: remote_changes.clone(),
            records,
        };
        self.store_server_state(update, |txn| {
            for entry in entries.iter().take(applied) {
                outbox::acknowledge(txn, entry.number)?;
            }
            databases::acknowledge(txn, &sent[..applied])?;
            times.record_accepted(txn, &remote_changes)?;
            follow_up.apply(txn)
        })?;
        self.set_space(space);

        let rejected =
            rejected.map(|rejection| (rejection, changes_about(&entries[applied], remote_changes)));
        Ok(MirrorPush {
            applied,
            rejected,
            later_conflicts,
        })
    }

    /// Replaces an entry as decided by [`Mirror::resolve`], and applies the server's state of the
    /// names and nodes that the entry no longer touches.
    pub fn rewrite(&self, rewrite: Rewrite, remote_changes: Vec<RemoteChange>) -> Result<()> {
        let _guard = self.server_request_lock.lock();
        let _store_guard = self.store_lock.lock();

        // The feed may have moved a node since the rejection. The older state then takes the node's
        // new name away, which the entry does not touch.
        let mut current_names = Vec::new();
        for change in &remote_changes {
            if let RemoteChange::Name {
                node: Some(remote), ..
            }
            | RemoteChange::Node(remote) = change
                && let Some(stored) = existing(self.local().node(remote.node.id))?
                && (stored.parent, &stored.name) != (remote.node.parent, &remote.node.name)
                && let Some(name) = stored.name
            {
                current_names.push(Item::Name((stored.parent, name)));
            }
        }

        let update = ServerUpdate {
            changes: remote_changes,
            records: Vec::new(),
        };
        self.store_server_state(update, |txn| {
            for name in &current_names {
                outbox::request_refresh(txn, name)?;
            }
            rewrite.apply(txn)
        })?;
        Ok(())
    }
}

/// Returns those of `changes` that describe a name or node which `entry` touches.
fn changes_about(entry: &QueuedEntry, changes: Vec<RemoteChange>) -> Vec<RemoteChange> {
    let touched: HashSet<Item> = Item::touched_by(&entry.steps).collect();
    let has_node = |id| touched.contains(&Item::Node(id));
    let relevant_part = |change| match change {
        RemoteChange::Name {
            parent, ref name, ..
        } if touched.contains(&Item::Name((parent, name.clone()))) => Some(change),
        RemoteChange::Name {
            node: Some(remote), ..
        }
        | RemoteChange::Node(remote)
            if has_node(remote.node.id) =>
        {
            Some(RemoteChange::Node(remote))
        }
        RemoteChange::Gone(id) if has_node(id) => Some(change),
        _ => None,
    };
    changes.into_iter().filter_map(relevant_part).collect()
}

/// Returns true if an id request failed only temporarily, because the server is unreachable, has
/// granted too many ranges, or has a full or read-only disk.
fn is_temporary(kind: ErrorKind) -> bool {
    kind.is_full()
        || matches!(
            kind,
            ErrorKind::Unavailable | ErrorKind::Denied | ErrorKind::ReadOnly
        )
}

/// Returns the error for a change by a read-only user.
fn read_only_error() -> Error {
    Error::io("this mount", std::io::Error::from(rustix::io::Errno::ROFS))
}

impl Outbox for Mirror {
    fn check_writable(&self) -> Result<()> {
        if !self.is_writable() {
            return Err(read_only_error());
        }
        if self.is_awaiting_ids() {
            Err(no_ids_yet_error())
        } else {
            Ok(())
        }
    }

    fn verify_acknowledged(&self) -> Result<()> {
        let current = self.origin.changes(&self.cursor()?, 1)?.cursor;
        match self.acknowledged_cursor()? {
            Some(last) => self.check_acknowledged(&last, &current),
            None => Ok(()),
        }
    }

    fn is_recovering(&self) -> bool {
        self.is_recovering.load(Ordering::Relaxed) || self.is_project_gone()
    }

    fn growth_bytes(&self) -> Result<i64> {
        keys::from_json(self.local().record(RawTable::PushState, keys::GROWTH)?)
    }

    fn refresh_space(&self) -> Result<()> {
        let _guard = self.server_request_lock.lock();
        let space = self.origin.changes(&self.cursor()?, 1)?.space;
        self.set_space(space);
        if let Some(record) = self.space_record(space) {
            self.store
                .edit((self.now)(), Durability::Process, |txn| txn.apply(record))?;
        }
        Ok(())
    }

    fn is_queued(&self, node: NodeId) -> Result<bool> {
        Ok(self.store.pending_step_count(node)? > 0)
    }

    fn was_removed_on_server(&self, node: NodeId) -> Result<bool> {
        self.store.is_removed_on_server(node)
    }

    fn was_purged_on_server(&self, node: NodeId) -> Result<bool> {
        // A queued deletion follows the node's new creation.
        Ok(Mark::Purged.is_set(self.local(), node)? && !self.is_queued(node)?)
    }

    fn is_hosted(&self, file: NodeId) -> Result<bool> {
        Mark::Hosted.is_set(self.local(), file)
    }
}
