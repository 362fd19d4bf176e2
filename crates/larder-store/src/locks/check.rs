//! Decides whether a lock blocks a change or conflicts with another lock. `index` finds the
//! relevant locks, and `catalog/lock_targets.rs` finds the nodes that a commit changes.

use super::index::{LockCounts, LockIndex};
use super::lock_record::{Lock, LockHolder};
use larder_core::{Error, ErrorKind, NodeId, Result};

/// Maximum number of locks.
const MAX_LOCKS: usize = 10_000;
/// Maximum number of locks per user.
const MAX_LOCKS_PER_USER: usize = 1_000;

/// Returns the error for a change that a lock or an open file prevents.
pub fn locked_error(message: String) -> Error {
    Error::new(ErrorKind::Locked, message).with_source("close or unlock it first")
}

impl LockIndex {
    /// Checks that no lock prevents `holder` from changing `node` and, if `deep`, its descendants.
    /// `ancestors` lists the node's ancestors, nearest first.
    ///
    /// # Errors
    /// `Locked`, naming the user who holds the lock.
    pub fn check(
        &self,
        holder: &LockHolder,
        node: NodeId,
        deep: bool,
        ancestors: &[NodeId],
    ) -> Result<()> {
        let mut blocking = self.count_covering(node, ancestors);
        if deep {
            // Add only the locks below the node, because `count_covering` has already counted those
            // on the node itself.
            blocking.add(self.count_below(node));
        }
        if blocking.is_empty() {
            return Ok(());
        }

        let permitted = self.count_permitted(holder, node, deep, ancestors);
        // Each exclusive lock requires its token. For shared locks, the token of one is enough.
        // Source: RFC 4918 § 7.
        let lacks_exclusive_token = blocking.exclusive > permitted.exclusive;
        let lacks_shared_token = blocking.shared > 0 && permitted.shared == 0;
        if lacks_exclusive_token || lacks_shared_token {
            return Err(self.locked_by_error(node, ancestors));
        }
        Ok(())
    }

    /// Counts the locks on, above and below `node` that do not block `holder`, because `holder`
    /// presents their token or the lock exempts its user.
    fn count_permitted(
        &self,
        holder: &LockHolder,
        node: NodeId,
        deep: bool,
        ancestors: &[NodeId],
    ) -> LockCounts {
        let tokens = || holder.tokens.iter().map(String::as_str);
        let mut permitted = self.covering_among(tokens(), node, ancestors);
        // Locks that exempt their user are never deep, so only those on the node itself can cover
        // it.
        permitted.extend(self.locks_on(node).filter(|held| held.lock.exempts_holder));
        if deep {
            permitted
                .extend(self.within_among(tokens().chain(self.exempt_tokens(&holder.user)), node));
        }

        // Remove duplicates. A token may be presented twice, and both searches find a lock that is
        // on the node itself.
        permitted.sort_by(|a, b| a.lock.token.cmp(&b.lock.token));
        permitted.dedup_by(|a, b| a.lock.token == b.lock.token);

        let mut counts = LockCounts::default();
        for held in permitted {
            if held.lock.user == holder.user {
                counts.add(LockCounts::from_lock(&held.lock));
            }
        }
        counts
    }

    /// Checks that a lock can be acquired. Two locks may overlap only if both are shared.
    ///
    /// # Errors
    /// `Locked`, naming the holder of the conflicting lock; `NoSpace` if there are too many locks.
    pub(super) fn check_new(&self, lock: &Lock, ancestors: &[NodeId]) -> Result<()> {
        if self.len() >= MAX_LOCKS {
            return Err(Error::new(
                ErrorKind::NoSpace,
                format!("too many locks: the limit is {MAX_LOCKS}"),
            ));
        }
        if self.count_for_user(&lock.user) >= MAX_LOCKS_PER_USER {
            let message = format!(
                "{} holds too many locks: the limit is {MAX_LOCKS_PER_USER}",
                lock.user
            );
            return Err(Error::new(ErrorKind::NoSpace, message));
        }
        let mut blocking = self.count_covering(lock.root, ancestors);
        if lock.deep {
            blocking.add(self.count_within(lock.root));
        }
        if blocking.exclusive > 0 || (blocking.shared > 0 && !lock.shared) {
            return Err(self.locked_by_error(lock.root, ancestors));
        }
        Ok(())
    }

    /// Returns the error that names the holder of a lock that covers `node` or is below it.
    fn locked_by_error(&self, node: NodeId, ancestors: &[NodeId]) -> Error {
        let covering = self.covering(node, ancestors);
        let blocking = covering.first().copied().or_else(|| self.any_within(node));
        let user = match blocking {
            Some(held) => held.lock.user.as_str(),
            None => "another user",
        };
        locked_error(format!("locked by {user}"))
    }
}
