//! Decides whether a lock prevents a change, or another lock. `index` finds the locks, and
//! `catalog/lock_targets.rs` the nodes that a commit changes.

use super::index::{LockCounts, LockIndex};
use super::lock_record::{Lock, LockHolder};
use larder_core::{Error, ErrorKind, NodeId, Result};

/// Maximum number of locks.
const LOCKS_MAX: usize = 10_000;
/// Maximum number of locks of one user.
const LOCKS_OF_USER_MAX: usize = 1_000;

/// Returns the error for a change that a lock or an open file prevents.
pub fn locked(what: String) -> Error {
    Error::new(ErrorKind::Locked, what).with_source("close or unlock it first")
}

impl LockIndex {
    /// Checks that no lock prevents `by` from changing `node` and, if `deep`, everything below it. `above`
    /// are the folders above it, the nearest first.
    ///
    /// # Errors
    /// `Locked`, with the user who holds the lock.
    pub fn check(&self, by: &LockHolder, node: NodeId, deep: bool, above: &[NodeId]) -> Result<()> {
        let mut met = self.count_covering(node, above);
        if deep {
            // `count_covering` has counted the locks on the node itself.
            met.add(self.count_below(node));
        }
        if met.is_empty() {
            return Ok(());
        }
        let carried = self.count_carried(by, node, deep, above);
        // Each exclusive lock requires its token. For shared locks, the token of one is enough. Source: RFC
        // 4918 § 7.
        if met.exclusive > carried.exclusive || (met.shared > 0 && carried.shared == 0) {
            return Err(self.locked_by(node, above));
        }
        Ok(())
    }

    /// Counts the locks on `node`, above it and below it that do not stop `by`: those whose tokens it
    /// presents, and those that spare its user.
    fn count_carried(&self, by: &LockHolder, node: NodeId, deep: bool, above: &[NodeId]) -> LockCounts {
        let tokens = || by.tokens.iter().map(String::as_str);
        let mut carried = self.covering_among(tokens(), node, above);
        // Locks that spare their users are not deep, so none covers the node from above.
        carried.extend(self.on(node).filter(|held| held.lock.spares_user));
        if deep {
            carried.extend(self.within_among(tokens().chain(self.sparing(&by.user)), node));
        }
        // A token may be presented twice, and both searches find a lock on the node itself.
        carried.sort_by(|a, b| a.lock.token.cmp(&b.lock.token));
        carried.dedup_by(|a, b| a.lock.token == b.lock.token);
        let mut found = LockCounts::default();
        let own = carried.iter().filter(|held| held.lock.user == by.user);
        own.for_each(|held| found.add(LockCounts::from_lock(&held.lock)));
        found
    }

    /// Checks that a lock can be taken: it may overlap with another one only if both are shared.
    ///
    /// # Errors
    /// `Locked`, with the user who holds the other lock; `NoSpace` for too many locks.
    pub(super) fn check_new(&self, lock: &Lock, above: &[NodeId]) -> Result<()> {
        if self.len() >= LOCKS_MAX {
            return Err(Error::new(ErrorKind::NoSpace, format!("too many locks: the limit is {LOCKS_MAX}")));
        }
        if self.held_by(&lock.user) >= LOCKS_OF_USER_MAX {
            let what = format!("too many locks of {}: the limit is {LOCKS_OF_USER_MAX}", lock.user);
            return Err(Error::new(ErrorKind::NoSpace, what));
        }
        let mut met = self.count_covering(lock.root, above);
        if lock.deep {
            met.add(self.count_within(lock.root));
        }
        if met.exclusive > 0 || (met.shared > 0 && !lock.shared) {
            return Err(self.locked_by(lock.root, above));
        }
        Ok(())
    }

    /// Returns the error that names the holder of a lock that covers `node` or is below it.
    fn locked_by(&self, node: NodeId, above: &[NodeId]) -> Error {
        let covering = self.covering(node, above);
        let below = || self.any_within(node);
        let user = covering.first().copied().or_else(below).map_or("another user", |held| &held.lock.user);
        locked(format!("locked by {user}"))
    }
}
