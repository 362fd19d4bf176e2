//! The commit path, through which every file change goes. It enforces locks, privileges and quotas,
//! and notifies subscribers.

use super::attribute_limit;
use super::file_changes::{FileChanges, FileObserver};
use super::losses::{LossObserver, Losses};
use super::quota::QuotaScope;
use super::save_guard::SaveGuard;
use super::shared_time::SharedTime;
use crate::actor::Authors;
use crate::device_rules::{Placements, RemovedFolders, StoredRules};
use crate::horizon::Horizon;
use crate::privileges::{Privileges, RestoredPrivileges};
use crate::{
    Actor, Clock, CommitEvent, DriveDeps, Frontend, HostedContents, KeyedLock, KeyedLocks, Locks,
    Quota, SnapshotPin, Subscribers, is_in_tree,
};
use bytes::Bytes;
use larder_core::{ChunkId, DrivePath, Error, ErrorKind, Node, NodeId, OpId, Result, Timestamp};
use larder_store::catalog::Author;
use larder_store::catalog::moves::Forwarding;
use larder_store::{Catalog, CatalogChange, ChunkStore, Commit, Committed, Durability, Expect, Op};
use parking_lot::{Mutex, RwLock};
use std::collections::HashMap;
use std::sync::{Arc, OnceLock};

/// Returns true if the user with this name finds moved files at their forwarding address.
pub type ForwardingProbe = Box<dyn Fn(&str, &Forwarding) -> Result<bool> + Send + Sync>;

/// Returns the operations to commit with a file whose past state a restore is about to bring back.
/// The callback describes the returning file. Calling it tracks that file through saves from now on.
pub type RestoreHook = Box<
    dyn Fn(Arc<dyn Catalog>, &Node, &mut dyn FnMut() -> Result<ReturningFile>) -> Result<Vec<Op>>
        + Send
        + Sync,
>;

/// A file that a restore is about to bring back to its path, from the history or as a copy.
#[derive(Clone, Copy, Debug)]
pub struct ReturningFile {
    /// The document ID that the file will have.
    pub document: NodeId,
    /// The folder that the file will be in.
    pub folder: NodeId,
    /// The folder that the file was in, unless the history cannot tell. It differs from `folder` if
    /// another folder has taken over the path.
    pub former_folder: Option<NodeId>,
}

/// Checks, applies and announces the commits of a drive.
#[derive(Clone)]
pub struct Commits {
    catalog: Arc<dyn Catalog>,
    chunks: Arc<dyn ChunkStore>,
    clock: Clock,
    locks: Locks,
    quota: Arc<Quota>,
    hosted: Arc<HostedContents>,
    authors: Arc<Authors>,
    known_time: Arc<SharedTime>,
    save_guard: Arc<SaveGuard>,
    /// Limits each user to one large copy at a time, which bounds the impact on other users.
    copy_locks: Arc<KeyedLocks>,
    privileges: Arc<Privileges>,
    subscribers: Subscribers,
    /// The rules of a device. `None` on a server.
    placements: Option<Arc<Placements>>,
    stored_rules: Arc<StoredRules>,
    loss_observer: Arc<OnceLock<LossObserver>>,
    file_observer: Arc<OnceLock<FileObserver>>,
    horizon: Horizon,
    /// Hidden folders left behind by failed copies and restores whose rollback also failed.
    pending_rollbacks: Arc<Mutex<Vec<NodeId>>>,
    /// Held while an entry moves into or out of a desktop's trash, which takes many commits.
    pub(crate) trash_lock: Arc<Mutex<()>>,
    /// Folders and the change tokens that they must still have. See [`Commits::if_unchanged`].
    expected_tokens: Option<(Vec<NodeId>, Vec<u64>)>,
    /// The quotas that commits have to stay within.
    quota_scope: QuotaScope,
    /// The time and the author that the history records. See [`Commits::backdated`].
    backdating: Option<(Timestamp, Author)>,
    forwarding_probe: Arc<RwLock<Option<ForwardingProbe>>>,
    restore_hook: Arc<RwLock<Option<RestoreHook>>>,
}

/// The components that take part in every commit.
pub(super) struct CommitDeps {
    pub(super) locks: Locks,
    pub(super) quota: Arc<Quota>,
    pub(super) hosted: Arc<HostedContents>,
    pub(super) authors: Authors,
    pub(super) known_time: Arc<SharedTime>,
    pub(super) copy_locks: Arc<KeyedLocks>,
    pub(super) placements: Option<Arc<Placements>>,
}

impl Commits {
    pub(super) fn new(deps: &DriveDeps, commit_deps: CommitDeps) -> Self {
        Self {
            catalog: deps.catalog.clone(),
            chunks: deps.chunks.clone(),
            clock: deps.clock.clone(),
            subscribers: commit_deps.locks.subscribers.clone(),
            stored_rules: Arc::new(StoredRules::new(
                deps,
                commit_deps.locks.subscribers.clone(),
            )),
            locks: commit_deps.locks,
            quota: commit_deps.quota,
            hosted: commit_deps.hosted,
            authors: Arc::new(commit_deps.authors),
            known_time: commit_deps.known_time,
            save_guard: Arc::default(),
            copy_locks: commit_deps.copy_locks,
            placements: commit_deps.placements,
            privileges: Arc::default(),
            loss_observer: Arc::default(),
            file_observer: Arc::default(),
            horizon: Horizon::default(),
            pending_rollbacks: Arc::default(),
            trash_lock: Arc::default(),
            expected_tokens: None,
            quota_scope: QuotaScope::All,
            backdating: None,
            forwarding_probe: Arc::default(),
            restore_hook: Arc::default(),
        }
    }

    /// Returns a clone that commits through the catalog of a view of the drive.
    pub(super) fn for_view(&self, catalog: Arc<dyn Catalog>) -> Self {
        Self {
            locks: self.locks.for_view(catalog.clone()),
            catalog,
            ..self.clone()
        }
    }

    /// Returns the commit path of a view of the past, whose catalog rejects every commit. The view
    /// has its own `locks`, and its subscribers hear nothing about the present.
    pub(super) fn for_past(&self, catalog: Arc<dyn Catalog>, locks: Locks) -> Self {
        let subscribers = Subscribers::default();
        Self {
            catalog,
            locks,
            subscribers,
            pending_rollbacks: Arc::default(),
            ..self.clone()
        }
    }

    /// Returns a clone whose commits fail with `Conflict` unless `folders` still have these change
    /// tokens. The check is atomic only for a commit that removes a folder recursively, because
    /// such a commit runs exclusively.
    pub fn if_unchanged(&self, folders: Vec<NodeId>, tokens: Vec<u64>) -> Self {
        Self {
            expected_tokens: (!folders.is_empty()).then_some((folders, tokens)),
            ..self.clone()
        }
    }

    /// Returns a clone whose commits go into the history as if `author` had made them at the
    /// earlier time `at`. This is for a migration that expresses an old change in another way.
    pub fn backdated(&self, at: Timestamp, author: Author) -> Self {
        Self {
            backdating: Some((at, author)),
            ..self.clone()
        }
    }

    /// Returns a clone for files that already count against the shared quota in another project.
    pub(crate) fn ignoring_shared_quota(self) -> Self {
        Self {
            quota_scope: QuotaScope::Own,
            ..self
        }
    }

    /// Like [`Quota::check_room`], for the quotas that apply to these commits.
    pub(crate) fn check_room(&self, len: u64) -> Result<()> {
        match self.quota.excess_in(self.quota_scope, len)? {
            Some(excess) => Err(excess.rejection),
            None => Ok(()),
        }
    }

    /// Sets how restores learn whether a user can reach files that have left this project.
    pub fn set_forwarding_probe(&self, probe: ForwardingProbe) {
        *self.forwarding_probe.write() = Some(probe);
    }

    /// Sets what happens before a restore in place brings a file back.
    pub fn set_restore_hook(&self, hook: RestoreHook) {
        *self.restore_hook.write() = Some(hook);
    }

    /// Calls the [`RestoreHook`], if there is one.
    pub(crate) fn call_restore_hook(
        &self,
        state: &Node,
        describe: &mut dyn FnMut() -> Result<ReturningFile>,
    ) -> Result<Vec<Op>> {
        match &*self.restore_hook.read() {
            Some(hook) => hook(self.catalog.clone(), state, describe),
            None => Ok(Vec::new()),
        }
    }

    /// Returns true if `actor` finds moved files at `forwarding`, or if nothing can tell.
    pub(crate) fn can_follow(&self, actor: &Actor, forwarding: &Forwarding) -> Result<bool> {
        match (&*self.forwarding_probe.read(), self.author(actor).user) {
            (Some(probe), Some(user)) => probe(&user, forwarding),
            _ => Ok(true),
        }
    }

    /// Returns the author that the history records for `actor`.
    pub fn author(&self, actor: &Actor) -> Author {
        self.authors.get(actor)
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

    /// Returns a chunk, unless this machine cannot read it from its own store.
    pub(crate) fn stored_chunk(&self, id: &ChunkId) -> Option<Bytes> {
        self.chunks.get(id).ok()
    }

    /// Returns the rules that a server stores for its devices.
    pub fn stored_rules(&self) -> &StoredRules {
        &self.stored_rules
    }

    /// Returns the folders that were removed only on this device.
    pub(crate) fn removed_folders(&self) -> RemovedFolders<'_> {
        RemovedFolders {
            catalog: &*self.catalog,
            clock: &self.clock,
            subscribers: &self.subscribers,
        }
    }

    /// Calls `observer` after each commit that changes the tree, except for restores and undos.
    /// Only the first call takes effect.
    pub fn observe_losses(&self, observer: LossObserver) {
        let _ = self.loss_observer.set(observer);
    }

    /// Calls `observer` after each commit that stores or deletes nodes, except for restores, undos
    /// and the copies and moves that the drive makes itself. Only the first call takes effect.
    pub fn observe_files(&self, observer: FileObserver) {
        let _ = self.file_observer.set(observer);
    }

    /// Returns a clone whose commits are not reported to the [`FileObserver`].
    pub(super) fn unobserved(&self) -> Self {
        Self {
            file_observer: Arc::default(),
            ..self.clone()
        }
    }

    /// Returns the folders that were removed on this device, but stay on the server because of
    /// excluded files. Subfolders of such folders are left out.
    ///
    /// # Errors
    /// Catalog errors.
    pub fn kept_folders(&self) -> Result<Vec<DrivePath>> {
        self.removed_folders().outermost()
    }

    /// Returns true on a device, which queues its commits for the server.
    pub(crate) fn is_device(&self) -> bool {
        self.catalog.outbox().is_some()
    }

    /// Returns the time that a commit would get now.
    pub(crate) fn now(&self) -> Timestamp {
        self.clock.now()
    }

    /// Checks that `actor` could commit `ops` now, so that a restore of many files can skip a
    /// locked file.
    ///
    /// # Errors
    /// `Locked`; catalog errors.
    pub(crate) fn check_locks(&self, actor: &Actor, ops: &[Op]) -> Result<()> {
        self.locks.check_early(actor, ops)
    }

    /// Returns true if the content of the file version `state` could come only from the device that
    /// published the file. Note that such a device keeps no earlier versions.
    pub(crate) fn needs_host(&self, state: &Node) -> Result<bool> {
        match (state.manifest_root(), self.hosted.record(state)?) {
            (Some(root), Some(_)) => self.hosted.needs_host(root),
            _ => Ok(false),
        }
    }

    /// Returns true if this drive is on a device, and lacks part of the content of `state`.
    pub(crate) fn is_uncached(&self, state: &Node) -> Result<bool> {
        match state.manifest_root() {
            Some(root) if self.is_device() => self.hosted.is_incomplete(root),
            _ => Ok(false),
        }
    }

    /// Commits `ops` as `actor` and notifies subscribers. [`crate::privileges`] first strips any
    /// privileges that the actor may not set. Unless the commit comes from a mount, the call
    /// returns only after the change is visible in every mount whose kernel is responsive.
    ///
    /// # Errors
    /// `Locked` if a lock or an open file blocks the change; `Conflict` if a precondition fails;
    /// `NoSpace` if a node would exceed the extended attribute limits (a device gets `Invalid`
    /// instead); the errors documented on each [`Op`].
    pub fn commit(
        &self,
        actor: &Actor,
        expect: Vec<Expect>,
        ops: Vec<Op>,
        durability: Durability,
    ) -> Result<Committed> {
        let committed = match actor.op_id {
            Some(op_id) => self.commit_once(actor, op_id, expect, ops)?,
            None => self.hosted.with_host_records(expect, ops, |expect, ops| {
                self.commit_checked(actor, None, expect, ops)
            })?,
        };
        if durability == Durability::Power {
            self.chunks.sync_to(committed.position)?;
        }
        // A mount must not wait for its kernel, because the kernel may be blocked on this very
        // request.
        if actor.frontend != Frontend::Mount && !committed.changes.is_empty() {
            self.subscribers.flush();
        }
        Ok(committed)
    }

    /// Like [`Commits::commit`], but applies at most once per idempotency key `op_id`. A repeated
    /// call succeeds without changing anything, even if a lock would now block the change. The
    /// commit survives a process crash. Call [`Commits::wait_durable`] to make a batch of such
    /// commits durable.
    pub fn commit_once(
        &self,
        actor: &Actor,
        op_id: OpId,
        expect: Vec<Expect>,
        ops: Vec<Op>,
    ) -> Result<Committed> {
        if self.catalog.is_applied(op_id)? {
            Ok(Committed::default())
        } else {
            self.hosted.with_host_records(expect, ops, |expect, ops| {
                self.commit_checked(actor, Some(op_id), expect, ops)
            })
        }
    }

    /// Returns once all earlier commits are durable, and visible in every mount whose kernel
    /// responds.
    pub fn wait_durable(&self) -> Result<()> {
        self.chunks.sync()?;
        self.subscribers.flush();
        Ok(())
    }

    /// Commits one batch of a copy, move or restore, without waiting for the disk or for mounts.
    pub(crate) fn commit_batch(
        &self,
        actor: &Actor,
        expect: Vec<Expect>,
        ops: Vec<Op>,
    ) -> Result<()> {
        self.hosted.with_host_records(expect, ops, |expect, ops| {
            self.commit_with(actor, None, expect, ops, None)
        })?;
        Ok(())
    }

    /// Checks that `expect` holds, and that no lock or open file keeps `actor` from committing
    /// `ops`.
    ///
    /// # Errors
    /// `Conflict`; `Locked`; catalog errors.
    pub(crate) fn check(&self, actor: &Actor, expect: Vec<Expect>, ops: &[Op]) -> Result<()> {
        self.check_preconditions(expect)?;
        self.locks.check_early(actor, ops)
    }

    fn check_preconditions(&self, preconditions: Vec<Expect>) -> Result<()> {
        let empty = Commit::new(self.now(), Vec::new(), Durability::Process);
        self.catalog.commit(Commit {
            preconditions,
            ..empty
        })?;
        Ok(())
    }

    /// Blocks all other commits, checks that `ops` can be committed, runs `first`, and then commits
    /// `ops`, which must add no content. Waits neither for the disk nor for mounts.
    ///
    /// # Errors
    /// Errors from `first`, which must not commit to this drive; same as [`Commits::commit`].
    pub(crate) fn commit_after(
        &self,
        actor: &Actor,
        expect: Vec<Expect>,
        ops: Vec<Op>,
        first: impl FnOnce() -> Result<()>,
    ) -> Result<()> {
        self.commit_with(actor, actor.op_id, expect, ops, Some(Box::new(first)))?;
        Ok(())
    }

    fn commit_checked(
        &self,
        actor: &Actor,
        op_id: Option<OpId>,
        expect: Vec<Expect>,
        ops: Vec<Op>,
    ) -> Result<Committed> {
        let files = self.find_deletions(actor, &ops);
        let committed = self.commit_with(actor, op_id, expect, ops, None)?;
        self.report_files(files, &committed.changes);
        Ok(committed)
    }

    /// Checks `ops` against locks, privileges and limits, commits them, and notifies all mounts.
    /// See [`Commits::commit_after`] for `first`.
    fn commit_with(
        &self,
        actor: &Actor,
        op_id: Option<OpId>,
        mut expect: Vec<Expect>,
        ops: Vec<Op>,
        first: Option<Box<dyn FnOnce() -> Result<()> + '_>>,
    ) -> Result<Committed> {
        // Slow checks run before any lock is taken.
        expect.extend(self.quota.size_precondition(self.quota_scope, &ops)?);
        self.catalog.prepare(&ops)?;
        self.subscribers.expect_attrs(actor.mount, &ops);
        attribute_limit::check(&*self.catalog, actor, &ops)?;
        let restored = RestoredPrivileges::find(&*self.catalog, actor, &ops)?;
        let losses = self.find_overwrites(actor, &ops);

        // The permit blocks lock requests until the commit is applied. It is released before the
        // commit becomes durable.
        let permit = match first {
            Some(_) => self.locks.exclusive_permit(actor, &ops)?,
            None => self.locks.permit(actor, &ops)?,
        };
        if let Some((folders, tokens)) = &self.expected_tokens
            && self.catalog.change_tokens(folders, self.now())? != *tokens
        {
            return Err(Error::conflict(
                "something in the folder has changed since it was read",
            ));
        }
        if let Some(first) = first {
            self.check_preconditions(expect.clone())?;
            permit.check_locks(actor, &ops)?;
            first()?;
        }
        expect.extend(permit.precondition(actor));

        let (privileges_guard, ops) = self.privileges.filter_ops(actor, restored, ops)?;
        // Until `notify_commit` below, let mounts know that their kernel caches may be stale.
        let _pending = match actor.frontend {
            Frontend::Mount => None,
            Frontend::Dav | Frontend::Api => Some(self.subscribers.pending_notification()),
        };
        let ops = self.authors.append_author(actor, ops);
        let committed = self.apply(op_id, expect, ops, Durability::Process)?;
        drop(privileges_guard);
        drop(permit);

        // Notify at once: the commit is already visible.
        self.notify_commit(actor, &committed);
        self.report_losses(losses, &committed.changes);
        Ok(committed)
    }

    /// Lets a mirror apply state from its server, which has already done all checks. The callback
    /// `commit` receives the commit time and returns the changes to announce to subscribers.
    pub fn store_server_state(
        &self,
        commit: impl FnOnce(Timestamp) -> Result<Vec<CatalogChange>>,
    ) -> Result<Vec<CatalogChange>> {
        let pending = self.horizon.begin(|| self.clock.now());
        self.known_time.record_commit(pending.at());
        let changes = commit(pending.at())?;
        self.announce(CommitEvent {
            frontend: Frontend::Api,
            mount: 0,
            changes: &changes,
        });
        Ok(changes)
    }

    /// Like [`Commits::store_server_state`], but waits until the changes are visible in every
    /// mount, as [`Commits::commit`] does. Must not be called while handling a mount request.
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

    /// Commits without checking locks, for files whose locks were checked on open.
    pub(crate) fn commit_unchecked(
        &self,
        actor: &Actor,
        mut expect: Vec<Expect>,
        ops: Vec<Op>,
        durability: Durability,
    ) -> Result<Committed> {
        expect.extend(self.quota.size_precondition(self.quota_scope, &ops)?);
        self.subscribers.expect_attrs(actor.mount, &ops);
        let losses = self.find_overwrites(actor, &ops);
        let files = self.find_deletions(actor, &ops);
        let commit = |expect, ops| {
            self.apply(
                None,
                expect,
                self.authors.append_author(actor, ops),
                durability,
            )
        };
        let committed = self.hosted.with_host_records(expect, ops, commit)?;
        self.notify_commit(actor, &committed);
        self.report_losses(losses, &committed.changes);
        self.report_files(files, &committed.changes);
        Ok(committed)
    }

    /// Returns the deletions in `ops`, or `None` if the commit will not be reported to the file
    /// observer.
    fn find_deletions(&self, actor: &Actor, ops: &[Op]) -> Option<FileChanges> {
        if self.file_observer.get().is_none() || actor.suppresses_loss_alerts {
            return None;
        }
        let author = self.authors.get(actor);
        Some(FileChanges::before_commit(&*self.catalog, author, ops))
    }

    fn report_files(&self, files: Option<FileChanges>, changes: &[CatalogChange]) {
        if let (Some(mut files), Some(observer)) = (files, self.file_observer.get()) {
            files.add_stored(changes);
            if files.node_count() > 0 {
                observer(files);
            }
        }
    }

    /// Returns the [`Losses`] that `ops` are about to cause by overwriting files, or `None` if the
    /// commit will not be reported to the loss observer.
    fn find_overwrites(&self, actor: &Actor, ops: &[Op]) -> Option<Losses> {
        if self.loss_observer.get().is_none() || actor.suppresses_loss_alerts {
            return None;
        }
        // Reviving an empty folder removes names, but those files were lost earlier.
        for op in ops {
            if let Op::ReviveEmpty { node, .. } = op
                && !is_in_tree(&*self.catalog, *node).unwrap_or(true)
            {
                return None;
            }
        }

        let author = self.authors.get(actor);
        let losses = Losses::before_commit(&*self.catalog, author, self.now(), ops);
        Some(losses)
    }

    fn report_losses(&self, losses: Option<Losses>, changes: &[CatalogChange]) {
        if let Some(mut losses) = losses
            && let Some(observer) = self.loss_observer.get()
            && !changes.is_empty()
        {
            losses.add_deleted(&*self.catalog, changes);
            observer(losses);
        }
    }

    /// Records that a part of the history has expired.
    pub(super) fn note_expiry(&self) {
        self.chunks.note_expiry();
    }

    fn notify_commit(&self, actor: &Actor, committed: &Committed) {
        if !committed.purged_contents.is_empty() {
            self.chunks.doubt_possession(&committed.purged_contents);
        }
        self.announce(CommitEvent {
            frontend: actor.frontend,
            mount: actor.mount,
            changes: &committed.changes,
        });
    }

    /// Lets selective sync rules follow the changes, and then notifies the subscribers.
    fn announce(&self, event: CommitEvent<'_>) {
        let changes = event.changes;
        if changes.is_empty() {
            return;
        }
        let Some(placements) = &self.placements else {
            self.stored_rules.follow(changes);
            self.subscribers.notify_commit(event);
            return;
        };

        let affected_names = placements.follow(changes);
        self.subscribers.notify_commit(event);
        let reviewed = match affected_names {
            Some(names) => {
                self.subscribers.notify(&names);
                self.subscribers.notify_records();
                self.removed_folders().review_all()
            }
            None if placements.current().rules.is_empty() => Ok(()),
            None => self.removed_folders().review_changes(changes),
        };
        if let Err(error) = reviewed {
            tracing::warn!(%error, "a removed folder may stay hidden until the next start");
        }
    }

    fn apply(
        &self,
        op_id: Option<OpId>,
        preconditions: Vec<Expect>,
        mut ops: Vec<Op>,
        durability: Durability,
    ) -> Result<Committed> {
        let pending = if let Some((at, author)) = &self.backdating {
            ops.push(Op::SetAuthor(Box::new(author.clone())));
            self.horizon.begin(|| *at)
        } else {
            let pending = self.horizon.begin(|| self.clock.now());
            // Record the time first, so that it is durable whenever the commit is.
            self.known_time.record_commit(pending.at());
            let times = (pending.at(), self.clock.uptime_ns());
            let known_time = || self.known_time.by_uptime();
            self.save_guard
                .check(&*self.catalog, times, known_time, &mut ops)?;
            pending
        };
        self.quota.commit_within_quota(
            &*self.catalog,
            Commit {
                at: pending.at(),
                op_id,
                preconditions,
                ops,
                durability,
            },
        )
    }

    /// Pins all current versions, so that none of them is purged until the pin is dropped.
    pub fn pin_snapshot(&self) -> SnapshotPin {
        self.horizon.pin(|| self.clock.now())
    }

    /// Like [`Commits::pin_snapshot`], for a mount that opens `file`.
    pub(crate) fn pin_file(&self, file: NodeId) -> SnapshotPin {
        self.horizon.pin_file(file, || self.clock.now())
    }

    /// Returns the files that mounts have open. A file's handles may use any content that the file
    /// has had since the given time.
    pub fn open_files(&self) -> HashMap<NodeId, Timestamp> {
        self.horizon.open_files()
    }

    /// Returns `time`, or the time of the oldest snapshot that a reader may still be using if that
    /// is earlier.
    pub(crate) fn cap_at_oldest_reader(&self, time: Timestamp) -> Timestamp {
        self.horizon.cap(time)
    }

    /// Returns true if a commit with a timestamp up to `time` is in progress.
    pub(crate) fn has_pending_until(&self, time: Timestamp) -> bool {
        self.horizon.has_pending_until(time)
    }

    /// Acquires the large-copy lock of `actor`, waiting for that user's other copy to finish.
    pub(crate) fn lock_copies(&self, actor: &Actor) -> Result<KeyedLock<'_>> {
        self.copy_locks.lock(&actor.user)
    }

    /// Retries the rollback of failed copies and restores. A partly restored folder returns to the
    /// history.
    pub(crate) fn retry_rollbacks(&self) {
        let folders = std::mem::take(&mut *self.pending_rollbacks.lock());
        for folder in folders {
            self.discard_hidden(folder);
        }
    }

    /// Rolls back a copy or restore whose folder is still hidden from all frontends.
    pub(super) fn discard_hidden(&self, folder: NodeId) {
        let ops = vec![Op::Discard { node: folder }];
        let Err(error) = self.apply(None, Vec::new(), ops, Durability::Process) else {
            return;
        };

        // If the folder is already visible, the final commit succeeded and only a later step
        // failed.
        let is_no_longer_hidden = matches!(error.kind(), ErrorKind::Invalid | ErrorKind::NotFound);
        if !is_no_longer_hidden {
            tracing::warn!(
                %error,
                node = folder.0,
                "could not roll back a failed copy or restore; it stays hidden until the next purge"
            );
            self.pending_rollbacks.lock().push(folder);
        }
    }
}
