//! A project's WebDAV locks, kept in memory. Catalog commits update them together with their stored
//! records, so a lock cannot race with a commit.
//!
//! A lock belongs to a node, and a deep lock also covers its descendants. A lock on a folder
//! protects the folder's entries too. Source: RFC 4918 § 6 and § 7.
//!
//! `index` finds the locks that affect a node, `check` decides whether they block a change, and
//! `lock_record` defines the stored form.

mod check;
mod index;
mod lock_record;

pub use check::locked_error;
pub use index::LockIndex;
pub use lock_record::{HeldLock, Lock, LockHolder, LockOp, MAX_LOCK_TIMEOUT_S};

use larder_core::{Error, NodeId, Result};
use parking_lot::{RwLock, RwLockReadGuard, RwLockWriteGuard};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// A lock together with the ancestors of the locked node.
pub struct LockWithAncestors {
    /// The lock.
    pub held: HeldLock,
    /// The ancestors, nearest first.
    pub ancestors: Vec<NodeId>,
}

/// The locks that a commit acquires and releases.
#[derive(Default)]
pub(crate) struct LockChanges {
    /// New and renewed locks.
    pub(crate) acquired: Vec<LockWithAncestors>,
    /// The tokens of the locks to release, which may include locks that are no longer held.
    pub(crate) released: Vec<String>,
}

impl LockChanges {
    pub(crate) fn is_empty(&self) -> bool {
        self.acquired.is_empty() && self.released.is_empty()
    }
}

/// All locks of a project.
#[derive(Default)]
pub struct LockTable {
    index: RwLock<LockIndex>,
    /// True if there may be locks. Changes only while `index` is locked.
    has_locks: AtomicBool,
}

impl LockTable {
    /// Returns true if no lock is held. Reads only a flag.
    pub fn is_empty(&self) -> bool {
        !self.has_locks.load(Ordering::Acquire)
    }

    /// Drops the locks that have expired at `uptime` (the time since boot) and returns a read guard
    /// on the rest. Do not commit while holding the guard.
    pub fn read(&self, uptime: Duration) -> RwLockReadGuard<'_, LockIndex> {
        let index = self.index.read();
        if !index.has_expired(uptime) {
            return index;
        }
        drop(index);
        let mut index = self.index.write();
        index.expire(uptime);
        self.update_flag(&index);
        RwLockWriteGuard::downgrade(index)
    }

    /// Replaces all locks with those persisted by an earlier process. Called once at startup.
    pub fn load(&self, locks: Vec<LockWithAncestors>) {
        let mut index = self.index.write();
        *index = LockIndex::default();
        for lock in locks {
            index.insert(lock.held, &lock.ancestors);
        }
        self.update_flag(&index);
    }

    /// Forgets a lock that was never granted to a client. Its record may remain if the disk has
    /// failed.
    pub fn forget(&self, token: &str) {
        let mut index = self.index.write();
        index.remove(token);
        self.update_flag(&index);
    }

    /// Checks that a lock can be taken at `uptime`.
    ///
    /// # Errors
    /// `Locked` if it overlaps with another one, unless both are shared; `NoSpace` for too many
    /// locks.
    pub(crate) fn check_new(&self, lock: &LockWithAncestors, uptime: Duration) -> Result<()> {
        self.read(uptime)
            .check_new(&lock.held.lock, &lock.ancestors)
    }

    /// Checks that a lock is held, and can be renewed.
    ///
    /// # Errors
    /// `NotFound`.
    pub(crate) fn check_held(&self, token: &str) -> Result<()> {
        match self.index.read().find(token) {
            Some(_) => Ok(()),
            None => Err(Error::not_found(format!(
                "lock {token} does not exist or has expired"
            ))),
        }
    }

    /// Returns the node that the lock with this token is on, if it is held.
    pub(crate) fn locked_node(&self, token: &str) -> Option<NodeId> {
        self.index.read().find(token).map(|held| held.lock.root)
    }

    /// Returns the tokens of the locks on these nodes and below them.
    pub(crate) fn tokens_within(&self, nodes: impl Iterator<Item = NodeId>) -> Vec<String> {
        let index = self.index.read();
        let locked = nodes.filter(|node| index.has_locks_within(*node));
        locked.flat_map(|node| index.tokens_within(node)).collect()
    }

    /// Returns the tokens of locks that have expired since the last call, so that their records can
    /// be deleted.
    pub(crate) fn take_expired(&self) -> Vec<String> {
        self.index.write().take_expired()
    }

    /// Applies the changes of a commit.
    pub(crate) fn apply(&self, changes: LockChanges) {
        if changes.is_empty() {
            return;
        }
        let LockChanges { acquired, released } = changes;
        let mut index = self.index.write();
        for token in released.iter() {
            index.remove(token);
        }
        for LockWithAncestors { held, ancestors } in acquired {
            // A renewed lock replaces its previous entry.
            index.remove(&held.lock.token);
            index.insert(held, &ancestors);
        }
        self.update_flag(&index);
    }

    /// Returns the `nodes` that are locked or have locks below them.
    pub(crate) fn locked_among(&self, nodes: impl Iterator<Item = NodeId>) -> Vec<NodeId> {
        let index = self.index.read();
        nodes.filter(|node| index.has_locks_within(*node)).collect()
    }

    /// Updates the index after a node got a new name. `ancestors` lists its new ancestors.
    pub(crate) fn reparent(&self, node: NodeId, ancestors: &[NodeId]) {
        self.index.write().reparent(node, ancestors);
    }

    fn update_flag(&self, index: &LockIndex) {
        self.has_locks.store(index.len() > 0, Ordering::Release);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_core::Timestamp;

    #[test]
    fn renewal_wins_a_race_with_expiry() {
        let second = Duration::from_secs(1);
        let lock = Lock {
            token: "token".into(),
            root: NodeId::ROOT,
            deep: false,
            shared: false,
            owner_xml: String::new(),
            user: "ann".into(),
            expires: Timestamp(0),
            timeout_s: 1,
            exempts_holder: false,
        };
        let lock_until = |deadline| LockWithAncestors {
            held: HeldLock {
                lock: lock.clone(),
                deadline,
                boot_id: None,
                unconfirmed_boot_id: None,
            },
            ancestors: Vec::new(),
        };
        let table = LockTable::default();
        table.load(vec![lock_until(second)]);
        table.check_held("token").expect("it can be renewed");
        // Simulate another request that reads the locks, and so expires this one, before the commit
        // applies the renewal.
        assert!(table.read(second).find("token").is_none());
        table.apply(LockChanges {
            acquired: vec![lock_until(2 * second)],
            released: Vec::new(),
        });
        assert!(table.read(second).find("token").is_some() && !table.is_empty());
        assert_eq!(
            table.take_expired(),
            Vec::<String>::new(),
            "its record must stay"
        );
    }
}
