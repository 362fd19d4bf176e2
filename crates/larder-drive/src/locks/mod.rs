//! WebDAV locks. They expire by the monotonic clock, survive restarts, and apply to every frontend.
//!
//! The catalog stores the locks and rejects changes that violate them. This module acquires and
//! releases locks. `check` prevents conflicts between locks and files that are open in a mount.
//! `devices` takes locks for devices, and applies a server's locks on a device.

mod check;
mod devices;

pub use larder_store::locks::Lock;

use crate::{Actor, Clock, DriveDeps, FilesInUse, Subscribers};
use larder_core::{Error, NodeId, Result, Timestamp};
use larder_store::catalog::{RawTable, ancestors, records};
use larder_store::locks::{HeldLock, LockIndex, LockOp, LockWithAncestors, MAX_LOCK_TIMEOUT_S};
use larder_store::{Catalog, CatalogChange, ChunkStore, Commit, Durability, Op};
use parking_lot::{RwLock, RwLockReadGuard, RwLockWriteGuard};
use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

/// Maximum length of an owner's description.
pub const MAX_LOCK_OWNER_BYTES: usize = 8192;

/// Arguments of [`Locks::acquire`].
#[derive(Clone, Debug)]
pub struct LockRequest {
    /// The node to lock.
    pub root: NodeId,
    /// If true, the lock also covers everything below the node.
    pub deep: bool,
    /// If true, other users may hold shared locks at the same time.
    pub shared: bool,
    /// XML that describes the owner, at most 8 KiB.
    pub owner_xml: String,
    /// Lifetime without a refresh, in seconds; capped at a week.
    pub timeout_s: u64,
}

/// The locks of a drive.
#[derive(Clone)]
pub struct Locks {
    catalog: Arc<dyn Catalog>,
    chunks: Arc<dyn ChunkStore>,
    clock: Clock,
    random: fn(&mut [u8]),
    /// The files that mounts have open for writing or locked.
    files_in_use: Arc<FilesInUse>,
    /// Commits hold this in shared mode. It is held exclusively to acquire a WebDAV lock or to open
    /// a file. This ensures that lock requests and opens see each other, and that all previously
    /// permitted commits have been applied.
    commit_lock: Arc<RwLock<()>>,
    /// The drive's subscribers, which are notified when a lock is acquired or released.
    pub(crate) subscribers: Subscribers,
}

impl Locks {
    pub(crate) fn new(deps: DriveDeps, files_in_use: Arc<FilesInUse>) -> Self {
        let DriveDeps {
            chunks,
            catalog,
            clock,
            random,
        } = deps;
        Self {
            catalog,
            chunks,
            clock,
            random,
            files_in_use,
            commit_lock: Arc::default(),
            subscribers: Subscribers::default(),
        }
    }

    /// Returns a handle to the same locks that uses the catalog of a view of the drive.
    pub(crate) fn for_view(&self, catalog: Arc<dyn Catalog>) -> Self {
        Self {
            catalog,
            ..self.clone()
        }
    }

    /// Loads the locks left by a previous process. Within the same boot, their monotonic deadlines
    /// still apply. After a reboot, expiry is based on `now`, the accepted wall-clock time.
    pub(crate) fn load_into_catalog(deps: &DriveDeps, now: Timestamp) -> Result<()> {
        let catalog = &*deps.catalog;
        let uptime = deps.clock.monotonic();
        let boot_id = deps.clock.boot_id();

        let mut locks = Vec::new();
        let mut expired = Vec::new();
        for record in records(catalog, RawTable::Locks) {
            let (_, bytes) = record?;
            let mut held = HeldLock::decode(&bytes)?;
            let remaining = if boot_id.is_some() && held.boot_id == boot_id {
                held.deadline.saturating_sub(uptime)
            } else {
                let remaining_ns = held.lock.expires.0.saturating_sub(now.0).max(0);
                Duration::from_nanos(remaining_ns.unsigned_abs())
            };
            let remaining = remaining.min(Duration::from_secs(held.lock.timeout_s));
            // `acquire` confirms a lock before it returns, so no client has the token of an
            // unconfirmed lock. After a reboot, though, the confirmation may just have been lost.
            let is_unconfirmed = boot_id.is_some() && held.unconfirmed_boot_id == boot_id;
            if is_unconfirmed || remaining.is_zero() {
                expired.push(held.lock.token);
                continue;
            }

            held.deadline = uptime + remaining;
            held.boot_id.clone_from(&boot_id);
            let ancestors = ancestors(catalog, held.lock.root)?;
            locks.push(LockWithAncestors { held, ancestors });
        }
        catalog.locks().load(locks);

        // If the disk is full, the next startup removes the expired locks.
        let releases = expired.into_iter().map(LockOp::Release);
        match commit(catalog, deps.clock.now(), releases) {
            Err(error) if error.kind().is_full() => Ok(()),
            result => result.map(drop),
        }
    }

    /// Acquires a lock. The lock is durable when this returns.
    ///
    /// # Errors
    /// `Locked`, naming the holder; `NotFound`; `Invalid` if the owner description is too long;
    /// `NoSpace` above 10,000 locks in total or 1,000 for the actor's user.
    pub fn acquire(&self, actor: &Actor, request: LockRequest) -> Result<Lock> {
        let exempts_user = false;
        self.acquire_inner(actor, request, self.new_token(), exempts_user)
    }

    /// Locks a file against other users only: the actor's user needs no token to change the file.
    ///
    /// # Errors
    /// Same as [`Locks::acquire`].
    pub fn acquire_for_user(
        &self,
        actor: &Actor,
        file: NodeId,
        owner_xml: &str,
        timeout_s: u64,
    ) -> Result<Lock> {
        let owner_xml = owner_xml.to_owned();
        let request = LockRequest {
            root: file,
            deep: false,
            shared: false,
            owner_xml,
            timeout_s,
        };
        let exempts_user = true;
        self.acquire_inner(actor, request, self.new_token(), exempts_user)
    }

    fn acquire_inner(
        &self,
        actor: &Actor,
        request: LockRequest,
        token: String,
        exempts_user: bool,
    ) -> Result<Lock> {
        if self.catalog.node(request.root)?.draft {
            return Err(Error::not_found(format!(
                "node {} does not exist",
                request.root
            )));
        }
        if request.owner_xml.len() > MAX_LOCK_OWNER_BYTES {
            return Err(Error::invalid(format!(
                "lock owner is longer than {MAX_LOCK_OWNER_BYTES} bytes"
            )));
        }

        let exclusive = self.commit_lock.write();
        // A file that is opened for writing from here on finds the new lock.
        if self.is_busy(request.root, request.deep)? {
            return Err(self.in_use_error(request.root));
        }

        let uptime = self.clock.monotonic();
        let timeout_s = request.timeout_s.min(MAX_LOCK_TIMEOUT_S);
        let lock = Lock {
            token,
            root: request.root,
            deep: request.deep,
            shared: request.shared,
            owner_xml: request.owner_xml,
            user: actor.user.clone(),
            expires: Timestamp(self.clock.now().0.saturating_add(nanoseconds(timeout_s))),
            timeout_s,
            exempts_holder: exempts_user,
        };
        let boot_id = self.clock.boot_id();
        let held = HeldLock {
            lock: lock.clone(),
            deadline: uptime + Duration::from_secs(timeout_s),
            boot_id: boot_id.clone(),
            unconfirmed_boot_id: boot_id,
        };

        // On error, no lock may remain, because the client never receives the token.
        let acquire = LockOp::Acquire {
            lock: Box::new(held),
            uptime,
        };
        if let Err(error) = self.apply(acquire) {
            self.catalog.locks().forget(&lock.token);
            return Err(error);
        }

        // Release before syncing, so that other requests do not wait for the disk.
        drop(exclusive);
        let confirmed = self.chunks.sync().and_then(|()| self.confirm(&lock.token));
        if let Err(error) = confirmed {
            let _exclusive = self.commit_lock.write();
            self.catalog.locks().forget(&lock.token);
            // If the disk has failed, this release fails too. The next startup then finds the
            // lock unconfirmed and drops it.
            let _ = self.apply(LockOp::Release(lock.token.clone()));
            return Err(error);
        }

        self.subscribers.notify(&[CatalogChange::Lock(lock.root)]);
        Ok(lock)
    }

    /// Marks a lock as durable, unless it has been released or has expired.
    fn confirm(&self, token: &str) -> Result<()> {
        let _exclusive = self.commit_lock.write();
        let Some(held) = self.current().find(token).cloned() else {
            return Ok(());
        };
        self.apply(LockOp::Renew(Box::new(HeldLock {
            unconfirmed_boot_id: None,
            ..held
        })))
    }

    /// Extends a lock to `timeout_s` seconds from now.
    ///
    /// # Errors
    /// `NotFound` if it has expired; `Denied` if another user holds it.
    pub fn refresh(&self, actor: &Actor, token: &str, timeout_s: u64) -> Result<Lock> {
        let exclusive = self.commit_lock.write();
        let held = self.get_by_token(token)?;
        if held.lock.user != actor.user {
            return Err(Error::denied(format!(
                "the lock is held by {}",
                held.lock.user
            )));
        }
        let uptime = self.clock.monotonic();
        let timeout_s = timeout_s.min(MAX_LOCK_TIMEOUT_S);
        let deadline = uptime + Duration::from_secs(timeout_s);
        let mut held = HeldLock {
            deadline,
            unconfirmed_boot_id: None,
            ..held
        };
        held.lock.timeout_s = timeout_s;
        held.lock = held.with_wall_expiry(self.clock.now(), uptime);
        let lock = held.lock.clone();
        self.apply(LockOp::Renew(Box::new(held)))?;
        drop(exclusive);
        self.chunks.sync()?;
        Ok(lock)
    }

    /// Releases a lock held by the actor's user. A project owner may release any lock.
    ///
    /// # Errors
    /// `NotFound` if the lock has expired; `Denied` if another user holds it.
    pub fn release(&self, actor: &Actor, token: &str) -> Result<()> {
        let exclusive = self.commit_lock.write();
        let held = self.get_by_token(token)?;
        if held.lock.user != actor.user && !actor.is_owner {
            return Err(Error::denied(format!(
                "the lock is held by {}",
                held.lock.user
            )));
        }
        self.release_durably(exclusive, vec![held.lock.token])
    }

    /// Breaks and returns every lock that blocks changes to `node`: locks on or below it, and deep
    /// locks on its ancestors.
    ///
    /// # Errors
    /// Catalog errors, in which case no lock is broken.
    pub fn break_locks(&self, node: NodeId) -> Result<Vec<Lock>> {
        let exclusive = self.commit_lock.write();
        let ancestors = ancestors(&*self.catalog, node)?;
        let locks = self.current();
        let mut tokens = locks.tokens_within(node);
        tokens.extend(
            locks
                .covering(node, &ancestors)
                .into_iter()
                .map(|held| held.lock.token.clone()),
        );
        tokens.sort();
        tokens.dedup();
        let broken = tokens
            .iter()
            .filter_map(|token| locks.find(token))
            .map(|held| held.lock.clone());
        let broken = broken.collect();
        drop(locks);
        self.release_durably(exclusive, tokens)?;
        Ok(broken)
    }

    /// Releases all locks of a user who has lost access, and returns how many there were.
    ///
    /// # Errors
    /// Catalog errors, in which case no lock is released.
    pub fn release_all_for_user(&self, user: &str) -> Result<usize> {
        let exclusive = self.commit_lock.write();
        let tokens = self.current().user_tokens(user);
        let count = tokens.len();
        self.release_durably(exclusive, tokens)?;
        Ok(count)
    }

    /// Returns the locks on a node and the deep locks on its ancestors, sorted by token.
    pub fn covering(&self, node: NodeId) -> Result<Vec<Lock>> {
        if self.catalog.locks().is_empty() {
            return Ok(Vec::new());
        }
        let ancestors = ancestors(&*self.catalog, node)?;
        Ok(self.to_public(self.current().covering(node, &ancestors)))
    }

    /// Returns up to `max` locks on the node itself, preferring locks held by `user`.
    pub fn on_node(&self, node: NodeId, user: &str, max: usize) -> Vec<Lock> {
        if self.catalog.locks().is_empty() {
            return Vec::new();
        }
        self.to_public(limit_preferring_user(
            self.current().locks_on(node).collect(),
            user,
            max,
        ))
    }

    /// Returns up to `max` locks that cover everything in `folder`, preferring locks held by
    /// `user`. An entry's locks are these plus [`Locks::on_node`], so a listing only needs to call
    /// this once per folder.
    pub fn inherited_from(&self, folder: NodeId, user: &str, max: usize) -> Result<Vec<Lock>> {
        if self.catalog.locks().is_empty() {
            return Ok(Vec::new());
        }
        let ancestors = ancestors(&*self.catalog, folder)?;
        let locks = self.current();
        let mut covering = locks.covering(folder, &ancestors);
        covering.retain(|held| held.lock.deep);
        Ok(self.to_public(limit_preferring_user(covering, user, max)))
    }

    /// Returns the lock with this token if it covers `node`.
    pub fn find(&self, token: &str, node: NodeId) -> Result<Option<Lock>> {
        if self.catalog.locks().is_empty() {
            return Ok(None);
        }
        let ancestors = ancestors(&*self.catalog, node)?;
        let locks = self.current();
        let covering = locks.covering_among(std::iter::once(token), node, &ancestors);
        Ok(self.to_public(covering).pop())
    }

    /// Returns the tokens in `tokens` whose locks cover `node`, preserving their order. If `deep`
    /// is set, the locks must also cover everything below the node. Walks up the tree only once.
    pub fn covering_tokens(
        &self,
        tokens: &[&str],
        node: NodeId,
        deep: bool,
    ) -> Result<Vec<String>> {
        if tokens.is_empty() || self.catalog.locks().is_empty() {
            return Ok(Vec::new());
        }
        let ancestors = ancestors(&*self.catalog, node)?;
        let locks = self.current();
        let found = locks.covering_among(tokens.iter().copied(), node, &ancestors);
        let found = found.into_iter().filter(|held| held.lock.deep || !deep);
        Ok(found.map(|held| held.lock.token.clone()).collect())
    }

    /// Returns the root of a lock that would block `actor` from changing `node`. Considers locks on
    /// `node`, deep locks on its ancestors and, if `deep`, locks below it. The user's own locks do
    /// not block if the actor presents their token or they exempt the user.
    pub fn blocking_root(&self, actor: &Actor, node: NodeId, deep: bool) -> Result<Option<NodeId>> {
        let ancestors = ancestors(&*self.catalog, node)?;
        let locks = self.current();
        let presented: HashSet<&str> = actor.lock_tokens.iter().map(String::as_str).collect();
        let is_allowed =
            |lock: &Lock| lock.exempts_holder || presented.contains(lock.token.as_str());
        let blocks = |held: &&HeldLock| held.lock.user != actor.user || !is_allowed(&held.lock);
        let below = if deep {
            locks.tokens_within(node)
        } else {
            Vec::new()
        };
        let below = below.iter().filter_map(|token| locks.find(token));
        Ok(locks
            .covering(node, &ancestors)
            .into_iter()
            .chain(below)
            .find(blocks)
            .map(|held| held.lock.root))
    }

    /// Returns the unexpired locks. Do not commit while holding the guard.
    fn current(&self) -> RwLockReadGuard<'_, LockIndex> {
        self.catalog.locks().read(self.clock.monotonic())
    }

    fn get_by_token(&self, token: &str) -> Result<HeldLock> {
        let held = self.current().find(token).cloned();
        held.ok_or_else(|| Error::not_found(format!("lock {token} does not exist or has expired")))
    }

    fn to_public(&self, locks: Vec<&HeldLock>) -> Vec<Lock> {
        let wall = self.clock.now();
        let uptime = self.clock.monotonic();
        locks
            .into_iter()
            .map(|held| held.with_wall_expiry(wall, uptime))
            .collect()
    }

    fn apply(&self, change: LockOp) -> Result<()> {
        commit(&*self.catalog, self.clock.now(), std::iter::once(change)).map(drop)
    }

    /// Releases locks durably.
    fn release_durably(
        &self,
        exclusive: RwLockWriteGuard<'_, ()>,
        tokens: Vec<String>,
    ) -> Result<()> {
        if tokens.is_empty() {
            return Ok(());
        }
        let releases = tokens.into_iter().map(LockOp::Release);
        let changes = commit(&*self.catalog, self.clock.now(), releases)?;
        drop(exclusive);

        self.subscribers.notify(&changes);
        self.chunks.sync()
    }

    /// Returns a new lock token with a random UUID. Source: RFC 9562 § 5.4.
    fn new_token(&self) -> String {
        let mut bytes = [0; 16];
        (self.random)(&mut bytes);
        let number = u128::from_be_bytes(bytes);
        // Set the version field to 4, and the variant field to 2.
        let number = (number & !(0xf << 76) & !(0x3 << 62)) | (0x4 << 76) | (0x2 << 62);
        let hex = format!("{number:032x}");
        format!(
            "urn:uuid:{}-{}-{}-{}-{}",
            &hex[..8],
            &hex[8..12],
            &hex[12..16],
            &hex[16..20],
            &hex[20..]
        )
    }
}

fn limit_preferring_user<'a>(
    mut locks: Vec<&'a HeldLock>,
    user: &str,
    max: usize,
) -> Vec<&'a HeldLock> {
    if locks.len() > max {
        // `false` sorts first, so the user's own locks are kept.
        locks.sort_by_key(|held| held.lock.user != user);
        locks.truncate(max);
    }
    locks
}

fn nanoseconds(seconds: u64) -> i64 {
    i64::try_from(seconds)
        .unwrap_or(i64::MAX)
        .saturating_mul(1_000_000_000)
}

/// Commits changes of locks without waiting for the disk.
fn commit(
    catalog: &dyn Catalog,
    at: Timestamp,
    changes: impl Iterator<Item = LockOp>,
) -> Result<Vec<CatalogChange>> {
    let ops: Vec<Op> = changes.map(Op::Lock).collect();
    if ops.is_empty() {
        return Ok(Vec::new());
    }
    let committed = catalog.commit(Commit::new(at, ops, Durability::Process))?;
    Ok(committed.changes)
}
