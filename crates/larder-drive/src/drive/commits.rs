//! The only way to change the files of a drive: a commit, which locks, privileges and quotas have permitted,
//! and of which subscribers learn.

use super::attribute_limit;
use super::shared_time::SharedTime;
use crate::actor::Authors;
use crate::horizon::Horizon;
use crate::privileges::{Privileges, RestoredPrivileges};
use crate::{
    Actor, Clock, CommitEvent, Door, DriveParts, HeldContents, KeyedLock, KeyedLocks, Locks, Quota,
    SnapshotPin, Subscribers,
};
use larder_core::{ErrorKind, NodeId, OpId, Result, Timestamp};
use larder_store::{Catalog, CatalogChange, ChunkStore, Commit, Committed, Durability, Expect, Op};
use parking_lot::Mutex;
use std::sync::Arc;

/// The committing part of a drive.
#[derive(Clone)]
pub struct Commits {
    catalog: Arc<dyn Catalog>,
    chunks: Arc<dyn ChunkStore>,
    clock: Clock,
    locks: Locks,
    quota: Arc<Quota>,
    held: Arc<HeldContents>,
    authors: Arc<Authors>,
    known_time: Arc<SharedTime>,
    /// Lets each user make one large copy at a time, so that the copies of one user cost others no more than
    /// one.
    copy_locks: Arc<KeyedLocks>,
    privileges: Arc<Privileges>,
    subscribers: Subscribers,
    horizon: Horizon,
    /// Hidden folders of copies and restores that failed and could not be undone either.
    hidden: Arc<Mutex<Vec<NodeId>>>,
}

/// What has a say in each commit.
pub(super) struct CommitParts {
    pub(super) locks: Locks,
    pub(super) quota: Arc<Quota>,
    pub(super) held: Arc<HeldContents>,
    pub(super) authors: Authors,
    pub(super) known_time: Arc<SharedTime>,
    pub(super) copy_locks: Arc<KeyedLocks>,
}

impl Commits {
    pub(super) fn new(parts: &DriveParts, others: CommitParts) -> Self {
        Self {
            catalog: parts.catalog.clone(),
            chunks: parts.chunks.clone(),
            clock: parts.clock.clone(),
            locks: others.locks,
            quota: others.quota,
            held: others.held,
            authors: Arc::new(others.authors),
            known_time: others.known_time,
            copy_locks: others.copy_locks,
            privileges: Arc::default(),
            subscribers: Subscribers::default(),
            horizon: Horizon::default(),
            hidden: Arc::default(),
        }
    }

    /// Returns the same for a view of the drive, which has another catalog.
    pub(super) fn for_view(&self, catalog: Arc<dyn Catalog>) -> Self {
        Self { locks: self.locks.for_view(catalog.clone()), catalog, ..self.clone() }
    }

    pub(super) fn locks(&self) -> &Locks {
        &self.locks
    }

    pub(super) fn quota(&self) -> &Quota {
        &self.quota
    }

    pub(super) fn subscribers(&self) -> &Subscribers {
        &self.subscribers
    }

    /// Returns true on a device, which queues its commits for the server.
    pub(crate) fn are_queued(&self) -> bool {
        self.catalog.outbox().is_some()
    }

    /// Commits `ops` as `actor`, after [`crate::privileges`] has removed privileges that the actor may not
    /// set, and notifies subscribers. A commit through another door than a mount returns only when every
    /// mount shows it, except a mount whose kernel does not respond.
    ///
    /// # Errors
    /// `Locked` if a lock or an open file prevents it; `Conflict` if an expectation does not hold; `NoSpace`,
    /// or `Invalid` for a device, if a node would get too many extended attributes; the errors that each
    /// [`Op`] names.
    pub fn commit(
        &self,
        actor: &Actor,
        expect: Vec<Expect>,
        ops: Vec<Op>,
        durability: Durability,
    ) -> Result<Committed> {
        let committed = match actor.op_id {
            Some(op_id) => self.commit_once(actor, op_id, expect, ops)?,
            None => self
                .held
                .with_holders(expect, ops, |expect, ops| self.commit_checked(actor, None, expect, ops))?,
        };
        if durability == Durability::Power {
            self.chunks.sync_to(committed.position)?;
        }
        // The kernel may be waiting for this very request of its mount, so a mount must not wait for its
        // kernel.
        if actor.door != Door::Mount && !committed.changes.is_empty() {
            self.subscribers.flush();
        }
        Ok(committed)
    }

    /// Does the same as [`Commits::commit`], at most once for each `op_id` (the idempotency key). A repeated
    /// call changes nothing and succeeds, even if a lock would refuse the change by then. The commit survives
    /// a crash of this process; [`Commits::wait_durable`] makes any number of them durable.
    pub fn commit_once(
        &self,
        actor: &Actor,
        op_id: OpId,
        expect: Vec<Expect>,
        ops: Vec<Op>,
    ) -> Result<Committed> {
        if self.catalog.is_done(op_id)? {
            Ok(Committed::default())
        } else {
            self.held
                .with_holders(expect, ops, |expect, ops| self.commit_checked(actor, Some(op_id), expect, ops))
        }
    }

    /// Returns once all earlier commits are durable, and visible in every mount whose kernel responds.
    pub fn wait_durable(&self) -> Result<()> {
        self.chunks.sync()?;
        self.subscribers.flush();
        Ok(())
    }

    /// Commits a part of a copy or a restore, whose contents this server has already, or had.
    pub(super) fn commit_copies(&self, actor: &Actor, ops: Vec<Op>) -> Result<Committed> {
        self.held.with_holders_of_copies(ops, |expect, ops| self.commit_checked(actor, None, expect, ops))
    }

    /// Commits operations that locks, privileges and limits permit, and notifies all mounts.
    fn commit_checked(
        &self,
        actor: &Actor,
        op_id: Option<OpId>,
        mut expect: Vec<Expect>,
        ops: Vec<Op>,
    ) -> Result<Committed> {
        // Slow checks run before any lock is taken.
        expect.extend(self.quota.expected_size(&ops)?);
        self.catalog.prepare(&ops)?;
        self.subscribers.expect_attrs(actor.mount, &ops);
        attribute_limit::check(&*self.catalog, actor, &ops)?;
        let restored = RestoredPrivileges::find(&*self.catalog, actor, &ops)?;
        // A request for a lock waits until the commit is made, but not until it is durable.
        let permit = self.locks.permit(actor, &ops)?;
        expect.extend(permit.expected(actor));
        let (turn, ops) = self.privileges.allow(actor, restored, ops)?;
        let _pending = (actor.door != Door::Mount).then(|| self.subscribers.pending_notification());
        let committed = self.apply(op_id, expect, self.authors.sign(actor, ops), Durability::Process)?;
        drop((turn, permit));
        // Notify at once: the commit is already visible.
        self.notify_commit(actor, &committed.changes);
        Ok(committed)
    }

    /// Lets a mirror store the state of its server, which has made all checks. `commit` gets the time of the
    /// commit, and returns the changes of which subscribers are notified.
    pub fn store_server_state(
        &self,
        commit: impl FnOnce(Timestamp) -> Result<Vec<CatalogChange>>,
    ) -> Result<Vec<CatalogChange>> {
        let pending = self.horizon.begin(|| self.clock.now());
        self.known_time.note_commit(pending.at());
        commit(pending.at()).inspect(|changes| self.subscribers.notify(changes))
    }

    /// Does the same as [`Commits::store_server_state`], and returns only when every mount shows the changes,
    /// as [`Commits::commit`] does. A request of a mount must not call it.
    pub fn store_and_show_server_state(
        &self,
        commit: impl FnOnce(Timestamp) -> Result<Vec<CatalogChange>>,
    ) -> Result<Vec<CatalogChange>> {
        let pending = self.subscribers.pending_notification();
        let changes = self.store_server_state(commit)?;
        drop(pending);
        if !changes.is_empty() {
            self.subscribers.flush();
        }
        Ok(changes)
    }

    /// Commits without a lock check, for files that passed it when they were opened.
    pub(crate) fn commit_unchecked(
        &self,
        actor: &Actor,
        mut expect: Vec<Expect>,
        ops: Vec<Op>,
        durability: Durability,
    ) -> Result<Committed> {
        expect.extend(self.quota.expected_size(&ops)?);
        self.subscribers.expect_attrs(actor.mount, &ops);
        let commit = |expect, ops| self.apply(None, expect, self.authors.sign(actor, ops), durability);
        let committed = self.held.with_holders(expect, ops, commit)?;
        self.notify_commit(actor, &committed.changes);
        Ok(committed)
    }

    fn notify_commit(&self, actor: &Actor, changes: &[CatalogChange]) {
        self.subscribers.notify_commit(CommitEvent { door: actor.door, mount: actor.mount, changes });
    }

    fn apply(
        &self,
        op_id: Option<OpId>,
        expect: Vec<Expect>,
        ops: Vec<Op>,
        durability: Durability,
    ) -> Result<Committed> {
        let pending = self.horizon.begin(|| self.clock.now());
        // First, because it must be durable once the commit is.
        self.known_time.note_commit(pending.at());
        self.quota.commit_within(&*self.catalog, Commit { at: pending.at(), op_id, expect, ops, durability })
    }

    /// Pins all versions that are current now: none of them is purged before the result is dropped.
    pub fn hold(&self) -> SnapshotPin {
        self.horizon.hold(|| self.clock.now())
    }

    /// Returns `time`, or the earlier one from which on readers may still use versions.
    pub(crate) fn unread_until(&self, time: Timestamp) -> Timestamp {
        self.horizon.at_most(time)
    }

    /// Waits until `actor` makes no other large copy.
    pub(super) fn lock_copies(&self, actor: &Actor) -> Result<KeyedLock<'_>> {
        self.copy_locks.lock(&actor.user)
    }

    /// Undoes the copies and restores that failed and could not be undone then. A restored folder is in the
    /// history again.
    pub(crate) fn discard_failed(&self) {
        let left = std::mem::take(&mut *self.hidden.lock());
        left.into_iter().for_each(|folder| self.discard_hidden(folder));
    }

    /// Undoes a copy or a restore whose folder no door shows yet.
    pub(super) fn discard_hidden(&self, folder: NodeId) {
        let ops = vec![Op::Discard { node: folder }];
        if let Err(error) = self.apply(None, Vec::new(), ops, Durability::Process)
            // If the folder has its name, only what followed that commit has failed.
            && !matches!(error.kind(), ErrorKind::Invalid | ErrorKind::NotFound)
        {
            tracing::warn!(%error, node = folder.0, "failed copy or restore is hidden until the next purge");
            self.hidden.lock().push(folder);
        }
    }
}
