//! WebDAV locks. They time out by the monotonic clock, survive a restart, and apply to every door.
//!
//! The catalog stores the locks, and refuses the changes that they prevent. This module takes and ends locks.
//! `check` prevents conflicts between locks and the files that mounts have open.

mod check;

pub use larder_store::locks::Lock;

use crate::{Actor, Clock, DriveParts, FilesInUse};
use larder_core::{Error, NodeId, Result, Timestamp};
use larder_store::catalog::{RawTable, folders_above, records};
use larder_store::locks::{HeldLock, LOCK_MAX_S, LockIndex, LockOp, PlacedLock};
use larder_store::{Catalog, ChunkStore, Commit, Durability, Op};
use parking_lot::{RwLock, RwLockReadGuard, RwLockWriteGuard};
use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

/// Maximum length of an owner's description.
pub const OWNER_MAX_BYTES: usize = 8192;

/// Arguments of [`Locks::acquire`].
#[derive(Clone, Debug)]
pub struct LockRequest {
    /// The node to lock.
    pub root: NodeId,
    /// Covers everything below the node, too.
    pub deep: bool,
    /// Other users may hold shared locks at the same time.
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
    busy: Arc<FilesInUse>,
    /// Commits hold it together. A request for a lock and the opening of a file hold it alone: each then sees
    /// the other, and every commit that was permitted before is made.
    commits: Arc<RwLock<()>>,
}

impl Locks {
    pub(crate) fn new(parts: DriveParts, busy: Arc<FilesInUse>) -> Self {
        let DriveParts { chunks, catalog, clock, random } = parts;
        Self { catalog, chunks, clock, random, busy, commits: Arc::default() }
    }

    /// Returns the same locks for a view of the drive, which has another catalog.
    pub(crate) fn for_view(&self, catalog: Arc<dyn Catalog>) -> Self {
        Self { catalog, ..self.clone() }
    }

    /// Loads the locks that an earlier process has left. In the same boot, their time runs on. After another
    /// one, `now` decides, the time as far as the clock is accepted.
    pub(crate) fn load(parts: &DriveParts, now: Timestamp) -> Result<()> {
        let catalog = &*parts.catalog;
        let uptime = parts.clock.monotonic();
        let boot = parts.clock.boot();
        let mut locks = Vec::new();
        let mut ended = Vec::new();
        for record in records(catalog, RawTable::Locks) {
            let (_, bytes) = record?;
            let mut held = HeldLock::decode(&bytes)?;
            let left = if boot.is_some() && held.boot == boot {
                held.deadline.saturating_sub(uptime)
            } else {
                let left_ns = held.lock.expires.0.saturating_sub(now.0).max(0);
                Duration::from_nanos(left_ns.unsigned_abs())
            };
            let left = left.min(Duration::from_secs(held.lock.timeout_s));
            let is_refused = boot.is_some() && held.unconfirmed_in == boot;
            if is_refused || left.is_zero() {
                ended.push(held.lock.token);
                continue;
            }
            held.deadline = uptime + left;
            held.boot.clone_from(&boot);
            let above = folders_above(catalog, held.lock.root)?;
            locks.push(PlacedLock { held, above });
        }
        catalog.locks().load(locks);
        // If the disk has no room for this, the next start does it.
        match commit(catalog, parts.clock.now(), ended.into_iter().map(LockOp::End)) {
            Err(error) if error.kind().is_full() => Ok(()),
            done => done,
        }
    }

    /// Takes a lock. It is durable when this returns.
    ///
    /// # Errors
    /// `Locked`, with the holder in the message; `NotFound`; `Invalid` if the owner's description is too
    /// long; `NoSpace` over 10,000 locks, or 1,000 of the actor's user.
    pub fn acquire(&self, actor: &Actor, request: LockRequest) -> Result<Lock> {
        self.take(actor, request, false)
    }

    /// Locks a file against other users only: the actor's user needs no token to change the file.
    ///
    /// # Errors
    /// Same as [`Locks::acquire`].
    pub fn acquire_for_user(&self, actor: &Actor, file: NodeId, timeout_s: u64) -> Result<Lock> {
        let owner_xml = String::new();
        let request = LockRequest { root: file, deep: false, shared: false, owner_xml, timeout_s };
        self.take(actor, request, true)
    }

    fn take(&self, actor: &Actor, request: LockRequest, spares_user: bool) -> Result<Lock> {
        if self.catalog.node(request.root)?.draft {
            return Err(Error::not_found(format!("node {} does not exist", request.root)));
        }
        if request.owner_xml.len() > OWNER_MAX_BYTES {
            return Err(Error::invalid(format!("lock owner is longer than {OWNER_MAX_BYTES} bytes")));
        }
        let alone = self.commits.write();
        // A file that is opened for writing from here on finds the new lock.
        if self.is_busy(request.root, request.deep)? {
            return Err(self.in_use(request.root));
        }
        let uptime = self.clock.monotonic();
        let timeout_s = request.timeout_s.min(LOCK_MAX_S);
        let lock = Lock {
            token: self.new_token(),
            root: request.root,
            deep: request.deep,
            shared: request.shared,
            owner_xml: request.owner_xml,
            user: actor.user.clone(),
            expires: Timestamp(self.clock.now().0.saturating_add(nanoseconds(timeout_s))),
            timeout_s,
            spares_user,
        };
        let boot = self.clock.boot();
        let held = HeldLock {
            lock: lock.clone(),
            deadline: uptime + Duration::from_secs(timeout_s),
            boot: boot.clone(),
            unconfirmed_in: boot,
        };
        // After an error nothing may be locked, because the client does not get the token.
        self.change(LockOp::Take { lock: Box::new(held), uptime })
            .inspect_err(|_| self.catalog.locks().forget(&lock.token))?;
        // Other requests do not have to wait for the disk.
        drop(alone);
        self.chunks.sync().and_then(|()| self.confirm(&lock.token)).inspect_err(|_| {
            let _alone = self.commits.write();
            self.catalog.locks().forget(&lock.token);
            // A disk that failed refuses this as well. The next start then finds an unconfirmed record.
            let _ = self.change(LockOp::End(lock.token.clone()));
        })?;
        Ok(lock)
    }

    /// Records that a lock is durable, unless it has ended since.
    fn confirm(&self, token: &str) -> Result<()> {
        let _alone = self.commits.write();
        let Some(held) = self.current().find(token).cloned() else { return Ok(()) };
        self.change(LockOp::Renew(Box::new(HeldLock { unconfirmed_in: None, ..held })))
    }

    /// Extends a lock to `timeout_s` seconds from now.
    ///
    /// # Errors
    /// `NotFound` if it has expired; `Denied` if another user holds it.
    pub fn refresh(&self, actor: &Actor, token: &str, timeout_s: u64) -> Result<Lock> {
        let alone = self.commits.write();
        let held = self.named(token)?;
        if held.lock.user != actor.user {
            return Err(Error::denied(format!("the lock is held by {}", held.lock.user)));
        }
        let uptime = self.clock.monotonic();
        let timeout_s = timeout_s.min(LOCK_MAX_S);
        let deadline = uptime + Duration::from_secs(timeout_s);
        let mut held = HeldLock { deadline, unconfirmed_in: None, ..held };
        held.lock.timeout_s = timeout_s;
        held.lock = held.shown(self.clock.now(), uptime);
        let lock = held.lock.clone();
        self.change(LockOp::Renew(Box::new(held)))?;
        drop(alone);
        self.chunks.sync()?;
        Ok(lock)
    }

    /// Ends a lock of the actor's user. An owner of the project may end any lock.
    ///
    /// # Errors
    /// `NotFound` if it has expired; `Denied` if another user holds it.
    pub fn release(&self, actor: &Actor, token: &str) -> Result<()> {
        let alone = self.commits.write();
        let held = self.named(token)?;
        if held.lock.user != actor.user && !actor.is_owner {
            return Err(Error::denied(format!("the lock is held by {}", held.lock.user)));
        }
        self.end(alone, vec![held.lock.token])
    }

    /// Ends every lock that prevents changes of `node`: those on it and below it, and deep ones above.
    /// Returns them.
    ///
    /// # Errors
    /// Errors from the catalog; then no lock has ended.
    pub fn break_locks(&self, node: NodeId) -> Result<Vec<Lock>> {
        let alone = self.commits.write();
        let above = folders_above(&*self.catalog, node)?;
        let locks = self.current();
        let mut tokens = locks.tokens_within(node);
        tokens.extend(locks.covering(node, &above).into_iter().map(|held| held.lock.token.clone()));
        tokens.sort();
        tokens.dedup();
        let broken = tokens.iter().filter_map(|token| locks.find(token)).map(|held| held.lock.clone());
        let broken = broken.collect();
        drop(locks);
        self.end(alone, tokens)?;
        Ok(broken)
    }

    /// Ends all locks of a user who is being removed. Returns their number.
    ///
    /// # Errors
    /// Errors from the catalog; then no lock has ended.
    pub fn end_locks_of(&self, user: &str) -> Result<usize> {
        let alone = self.commits.write();
        let tokens = self.current().tokens_of(user);
        let count = tokens.len();
        self.end(alone, tokens)?;
        Ok(count)
    }

    /// Returns the locks on a node and the deep ones above it, sorted by token.
    pub fn covering(&self, node: NodeId) -> Result<Vec<Lock>> {
        if self.catalog.locks().is_empty() {
            return Ok(Vec::new());
        }
        let above = folders_above(&*self.catalog, node)?;
        Ok(self.shown(self.current().covering(node, &above)))
    }

    /// Returns at most `max` of the locks on the node itself, those of `user` first.
    pub fn on(&self, node: NodeId, user: &str, max: usize) -> Vec<Lock> {
        if self.catalog.locks().is_empty() {
            return Vec::new();
        }
        self.shown(limited(self.current().on(node).collect(), user, max))
    }

    /// Returns at most `max` of the locks that cover everything in `folder`, those of `user` first. Together
    /// with [`Locks::on`], these are the locks of an entry; for many entries of a folder, call this once.
    pub fn over(&self, folder: NodeId, user: &str, max: usize) -> Result<Vec<Lock>> {
        if self.catalog.locks().is_empty() {
            return Ok(Vec::new());
        }
        let above = folders_above(&*self.catalog, folder)?;
        let locks = self.current();
        let mut covering = locks.covering(folder, &above);
        covering.retain(|held| held.lock.deep);
        Ok(self.shown(limited(covering, user, max)))
    }

    /// Returns the lock with this token if it covers `node`.
    pub fn find(&self, token: &str, node: NodeId) -> Result<Option<Lock>> {
        if self.catalog.locks().is_empty() {
            return Ok(None);
        }
        let above = folders_above(&*self.catalog, node)?;
        Ok(self.shown(self.current().covering_among(std::iter::once(token), node, &above)).pop())
    }

    /// Returns those of `tokens` whose locks cover `node`, in their order; if `deep`, only those that also
    /// cover everything below it. Walks up the tree once, regardless of the number of tokens.
    pub fn which_cover(&self, tokens: &[&str], node: NodeId, deep: bool) -> Result<Vec<String>> {
        if tokens.is_empty() || self.catalog.locks().is_empty() {
            return Ok(Vec::new());
        }
        let above = folders_above(&*self.catalog, node)?;
        let locks = self.current();
        let found = locks.covering_among(tokens.iter().copied(), node, &above);
        let found = found.into_iter().filter(|held| held.lock.deep || !deep);
        Ok(found.map(|held| held.lock.token.clone()).collect())
    }

    /// Returns the locked node of a lock that can refuse a change: `actor` does not present its token, and it
    /// does not spare the user. It is on `node`, a deep one above it or, if `deep`, one below it.
    pub fn blocking_root(&self, actor: &Actor, node: NodeId, deep: bool) -> Result<Option<NodeId>> {
        let above = folders_above(&*self.catalog, node)?;
        let locks = self.current();
        let carried: HashSet<&str> = actor.lock_tokens.iter().map(String::as_str).collect();
        let passes = |lock: &Lock| lock.spares_user || carried.contains(lock.token.as_str());
        let blocks = |held: &&HeldLock| held.lock.user != actor.user || !passes(&held.lock);
        let below = if deep { locks.tokens_within(node) } else { Vec::new() };
        let below = below.iter().filter_map(|token| locks.find(token));
        Ok(locks.covering(node, &above).into_iter().chain(below).find(blocks).map(|held| held.lock.root))
    }

    /// Returns the locks without expired ones. Do not commit while you hold them.
    fn current(&self) -> RwLockReadGuard<'_, LockIndex> {
        self.catalog.locks().read(self.clock.monotonic())
    }

    fn named(&self, token: &str) -> Result<HeldLock> {
        let held = self.current().find(token).cloned();
        held.ok_or_else(|| Error::not_found(format!("lock {token} does not exist or has expired")))
    }

    fn shown(&self, locks: Vec<&HeldLock>) -> Vec<Lock> {
        let wall = self.clock.now();
        let uptime = self.clock.monotonic();
        locks.into_iter().map(|held| held.shown(wall, uptime)).collect()
    }

    fn change(&self, change: LockOp) -> Result<()> {
        commit(&*self.catalog, self.clock.now(), std::iter::once(change))
    }

    /// Ends locks. This is durable when it returns.
    fn end(&self, alone: RwLockWriteGuard<'_, ()>, tokens: Vec<String>) -> Result<()> {
        if tokens.is_empty() {
            return Ok(());
        }
        commit(&*self.catalog, self.clock.now(), tokens.into_iter().map(LockOp::End))?;
        drop(alone);
        self.chunks.sync()
    }

    /// Returns a new lock token with a random UUID. Source: RFC 9562 § 5.4.
    fn new_token(&self) -> String {
        let mut bytes = [0; 16];
        (self.random)(&mut bytes);
        let number = u128::from_be_bytes(bytes);
        let number = (number & !(0xf << 76) & !(0x3 << 62)) | (0x4 << 76) | (0x2 << 62);
        let hex = format!("{number:032x}");
        format!("urn:uuid:{}-{}-{}-{}-{}", &hex[..8], &hex[8..12], &hex[12..16], &hex[16..20], &hex[20..])
    }
}

fn limited<'a>(mut locks: Vec<&'a HeldLock>, user: &str, max: usize) -> Vec<&'a HeldLock> {
    if locks.len() > max {
        locks.sort_by_key(|held| held.lock.user != user);
        locks.truncate(max);
    }
    locks
}

fn nanoseconds(seconds: u64) -> i64 {
    i64::try_from(seconds).unwrap_or(i64::MAX).saturating_mul(1_000_000_000)
}

/// Commits changes of locks without waiting for the disk.
fn commit(catalog: &dyn Catalog, at: Timestamp, changes: impl Iterator<Item = LockOp>) -> Result<()> {
    let ops: Vec<Op> = changes.map(Op::Lock).collect();
    if ops.is_empty() {
        return Ok(());
    }
    catalog.commit(Commit::new(at, ops, Durability::Process)).map(drop)
}
