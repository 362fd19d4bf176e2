//! An index of the locks. The cost of a check depends on the depth of a node, not on the number of locks.
//!
//! Each folder above a locked node has a [`LockedNode`] that counts the locks on it and below it. To check a
//! node, walk up from it once; to check everything below a folder, read one count. The index stores each
//! parent as of the time when the lock was taken, and [`LockIndex::follow`] updates it.
//!
//! It reads no catalog: callers pass the folders above a node, the nearest first.

use super::lock_record::{HeldLock, Lock};
use larder_core::NodeId;
use std::collections::{BTreeSet, HashMap, HashSet};
use std::time::Duration;

/// Numbers of locks by kind.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct LockCounts {
    pub exclusive: usize,
    pub shared: usize,
}

impl LockCounts {
    pub(super) fn from_lock(lock: &Lock) -> LockCounts {
        if lock.shared {
            LockCounts { exclusive: 0, shared: 1 }
        } else {
            LockCounts { exclusive: 1, shared: 0 }
        }
    }

    pub(super) fn add(&mut self, other: LockCounts) {
        self.exclusive += other.exclusive;
        self.shared += other.shared;
    }

    pub(super) fn remove(&mut self, other: LockCounts) {
        self.exclusive = self.exclusive.saturating_sub(other.exclusive);
        self.shared = self.shared.saturating_sub(other.shared);
    }

    pub(super) fn is_empty(&self) -> bool {
        *self == LockCounts::default()
    }
}

/// A node with locks on it or below it.
#[derive(Debug)]
struct LockedNode {
    /// The parent folder; the node itself for the root and for a deleted node.
    parent: NodeId,
    /// Child nodes with locks on them or below them.
    inner: BTreeSet<NodeId>,
    /// Tokens of the locks on this node.
    tokens: BTreeSet<String>,
    /// Locks on this node that cover everything below it.
    deep: LockCounts,
    /// Locks on this node that cover it alone.
    shallow: LockCounts,
    /// Locks on this node and below it.
    within: LockCounts,
}

impl LockedNode {
    fn alone(node: NodeId) -> LockedNode {
        let inner = BTreeSet::new();
        let tokens = BTreeSet::new();
        let none = LockCounts::default();
        LockedNode { parent: node, inner, tokens, deep: none, shallow: none, within: none }
    }
}

/// All locks of a project.
#[derive(Debug, Default)]
pub struct LockIndex {
    locks: HashMap<String, HeldLock>,
    places: HashMap<NodeId, LockedNode>,
    /// Tokens of the locks of each user.
    users: HashMap<String, BTreeSet<String>>,
    ends: BTreeSet<(Duration, String)>,
    /// Tokens of expired locks whose records still have to be deleted.
    expired: Vec<String>,
}

impl LockIndex {
    pub(super) fn len(&self) -> usize {
        self.locks.len()
    }

    /// Returns the number of locks that a user holds.
    pub(super) fn held_by(&self, user: &str) -> usize {
        self.users.get(user).map_or(0, BTreeSet::len)
    }

    /// Returns the lock with this token.
    pub fn find(&self, token: &str) -> Option<&HeldLock> {
        self.locks.get(token)
    }

    /// Returns the tokens of all locks of a user, sorted.
    pub fn tokens_of(&self, user: &str) -> Vec<String> {
        self.users.get(user).into_iter().flatten().cloned().collect()
    }

    /// Returns the tokens of the locks that spare `user`.
    pub(super) fn sparing(&self, user: &str) -> impl Iterator<Item = &str> {
        let own = self.users.get(user).into_iter().flatten().map(String::as_str);
        own.filter(|token| self.locks.get(*token).is_some_and(|held| held.lock.spares_user))
    }

    /// Returns true if a lock has expired at `uptime`.
    pub(super) fn has_expired(&self, uptime: Duration) -> bool {
        self.ends.first().is_some_and(|(deadline, _)| *deadline <= uptime)
    }

    /// Removes the locks that have expired at `uptime`.
    pub(super) fn expire(&mut self, uptime: Duration) {
        while let Some((deadline, token)) = self.ends.first().cloned()
            && deadline <= uptime
        {
            self.remove(&token);
            self.expired.push(token);
        }
    }

    /// Returns the tokens that have expired since the last call.
    pub(super) fn take_expired(&mut self) -> Vec<String> {
        std::mem::take(&mut self.expired)
    }

    /// Adds a lock.
    pub(super) fn insert(&mut self, held: HeldLock, above: &[NodeId]) {
        let root = held.lock.root;
        let tally = LockCounts::from_lock(&held.lock);
        // If a move was not reported, the node must not be in two chains.
        for (depth, parent) in above.iter().enumerate() {
            let node = if depth == 0 { root } else { above[depth - 1] };
            if self.places.get(&node).is_some_and(|place| place.parent != node && place.parent != *parent) {
                self.follow(node, &above[depth..]);
            }
        }
        self.attach(root, above, tally);
        let place = self.places.entry(root).or_insert_with(|| LockedNode::alone(root));
        place.tokens.insert(held.lock.token.clone());
        if held.lock.deep {
            place.deep.add(tally)
        } else {
            place.shallow.add(tally)
        }
        // It may have expired while it was renewed.
        self.expired.retain(|token| *token != held.lock.token);
        self.users.entry(held.lock.user.clone()).or_default().insert(held.lock.token.clone());
        self.ends.insert((held.deadline, held.lock.token.clone()));
        self.locks.insert(held.lock.token.clone(), held);
    }

    /// Removes a lock.
    pub(super) fn remove(&mut self, token: &str) {
        let Some(held) = self.locks.remove(token) else { return };
        self.ends.remove(&(held.deadline, token.to_owned()));
        let root = held.lock.root;
        let tally = LockCounts::from_lock(&held.lock);
        if let Some(place) = self.places.get_mut(&root) {
            place.tokens.remove(token);
            if held.lock.deep { place.deep.remove(tally) } else { place.shallow.remove(tally) }
        }
        self.detach(root, tally);
        if let Some(tokens) = self.users.get_mut(&held.lock.user) {
            tokens.remove(token);
            if tokens.is_empty() {
                self.users.remove(&held.lock.user);
            }
        }
    }

    /// Counts the locks that cover `node`: those on it, and deep ones above.
    pub(super) fn count_covering(&self, node: NodeId, above: &[NodeId]) -> LockCounts {
        let mut found = LockCounts::default();
        if let Some(place) = self.places.get(&node) {
            found.add(place.deep);
            found.add(place.shallow);
        }
        for place in above.iter().filter_map(|folder| self.places.get(folder)) {
            found.add(place.deep);
        }
        found
    }

    /// Returns the locks on `node`, sorted by token.
    pub fn on(&self, node: NodeId) -> impl Iterator<Item = &HeldLock> {
        let tokens = self.places.get(&node).into_iter().flat_map(|place| &place.tokens);
        tokens.filter_map(|token| self.locks.get(token))
    }

    /// Returns the locks that cover `node`, sorted by token. `above` are the folders above it, the nearest
    /// first.
    pub fn covering(&self, node: NodeId, above: &[NodeId]) -> Vec<&HeldLock> {
        let mut found: Vec<&HeldLock> = self.on(node).collect();
        for folder in above {
            found.extend(self.on(*folder).filter(|held| held.lock.deep));
        }
        found.sort_by(|a, b| a.lock.token.cmp(&b.lock.token));
        found
    }

    /// Returns the locks with these tokens that cover `node`, in the order of the tokens.
    pub fn covering_among<'a>(
        &self,
        tokens: impl Iterator<Item = &'a str>,
        node: NodeId,
        above: &[NodeId],
    ) -> Vec<&HeldLock> {
        let mut found: Vec<&HeldLock> = tokens.filter_map(|token| self.find(token)).collect();
        if !found.is_empty() {
            let above: HashSet<NodeId> = above.iter().copied().collect();
            let covers = |lock: &Lock| lock.root == node || lock.deep && above.contains(&lock.root);
            found.retain(|held| covers(&held.lock));
        }
        found
    }

    /// Counts the locks on `top` and below it.
    pub(super) fn count_within(&self, top: NodeId) -> LockCounts {
        self.places.get(&top).map_or(LockCounts::default(), |place| place.within)
    }

    /// Counts the locks below `top`, without those on it.
    pub(super) fn count_below(&self, top: NodeId) -> LockCounts {
        let Some(place) = self.places.get(&top) else { return LockCounts::default() };
        let mut below = place.within;
        below.remove(place.deep);
        below.remove(place.shallow);
        below
    }

    /// Returns any lock on `top` or below it.
    pub(super) fn any_within(&self, top: NodeId) -> Option<&HeldLock> {
        let mut at = top;
        loop {
            let place = self.places.get(&at)?;
            match (place.tokens.first(), place.inner.first()) {
                (Some(token), _) => return self.locks.get(token),
                (None, Some(inner)) => at = *inner,
                (None, None) => return None,
            }
        }
    }

    /// Returns the locks with these tokens that are on `top` or below it. Visits each folder above them once.
    pub(super) fn within_among<'a>(
        &self,
        tokens: impl Iterator<Item = &'a str>,
        top: NodeId,
    ) -> Vec<&HeldLock> {
        let mut known = HashMap::from([(top, true)]);
        let mut is_within = |held: &&HeldLock| {
            let mut at = held.lock.root;
            let mut way = Vec::new();
            let found = loop {
                if let Some(found) = known.get(&at) {
                    break *found;
                }
                way.push(at);
                match self.places.get(&at) {
                    Some(place) if place.parent != at => at = place.parent,
                    _ => break false,
                }
            };
            known.extend(way.into_iter().map(|folder| (folder, found)));
            found
        };
        tokens.filter_map(|token| self.find(token)).filter(|held| is_within(held)).collect()
    }

    /// Returns the tokens of the locks on `top` and below it.
    pub fn tokens_within(&self, top: NodeId) -> Vec<String> {
        let mut tokens = Vec::new();
        let mut open = vec![top];
        while let Some(place) = open.pop().and_then(|id| self.places.get(&id)) {
            tokens.extend(place.tokens.iter().cloned());
            open.extend(&place.inner);
        }
        tokens
    }

    /// Returns true if there is a lock on `node` or below it.
    pub(super) fn has_locks_within(&self, node: NodeId) -> bool {
        self.places.contains_key(&node)
    }

    /// Updates the index for a node that got another parent.
    pub(super) fn follow(&mut self, node: NodeId, above: &[NodeId]) {
        let Some(place) = self.places.get(&node) else { return };
        let parent = place.parent;
        let tally = place.within;
        if parent != node {
            if let Some(folder) = self.places.get_mut(&parent) {
                folder.inner.remove(&node);
            }
            self.detach(parent, tally);
        }
        if let Some(place) = self.places.get_mut(&node) {
            place.parent = node;
            place.within = LockCounts::default();
        }
        self.attach(node, above, tally);
    }

    /// Adds `tally` at `node` and at the folders above it, which are sorted from the nearest.
    fn attach(&mut self, node: NodeId, above: &[NodeId], tally: LockCounts) {
        let mut below = None;
        for at in std::iter::once(node).chain(above.iter().copied()) {
            let place = self.places.entry(at).or_insert_with(|| LockedNode::alone(at));
            place.within.add(tally);
            if let Some(below) = below {
                place.inner.insert(below);
            }
            if let Some(below) = below.and_then(|below| self.places.get_mut(&below)) {
                below.parent = at;
            }
            below = Some(at);
        }
    }

    /// Subtracts `tally` at `node` and at the folders above it, and drops nodes that have none left.
    fn detach(&mut self, node: NodeId, tally: LockCounts) {
        let mut at = node;
        loop {
            let Some(place) = self.places.get_mut(&at) else { return };
            place.within.remove(tally);
            let parent = place.parent;
            let is_empty = place.within.is_empty();
            if is_empty {
                self.places.remove(&at);
                if let Some(folder) = self.places.get_mut(&parent) {
                    folder.inner.remove(&at);
                }
            }
            if parent == at {
                return;
            }
            at = parent;
        }
    }
}
