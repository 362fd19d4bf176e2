//! An in-memory index of locks. The cost of a check depends on the depth of the node, not on the
//! number of locks.
//!
//! Every ancestor of a locked node has a [`LockedNode`] that counts the locks on and below it.
//! Checking a node takes one walk up the tree, and checking a whole subtree reads one counter.
//! Parents are recorded when a lock is acquired, and updated by [`LockIndex::reparent`].
//!
//! The index never reads the catalog. Callers pass in a node's ancestors, nearest first.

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
            LockCounts {
                exclusive: 0,
                shared: 1,
            }
        } else {
            LockCounts {
                exclusive: 1,
                shared: 0,
            }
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
    children: BTreeSet<NodeId>,
    /// Tokens of the locks on this node.
    tokens: BTreeSet<String>,
    /// Locks on this node that cover everything below it.
    deep: LockCounts,
    /// Locks on this node that cover only the node itself.
    shallow: LockCounts,
    /// Locks on this node and below it.
    within: LockCounts,
}

impl LockedNode {
    fn detached(node: NodeId) -> LockedNode {
        let children = BTreeSet::new();
        let tokens = BTreeSet::new();
        let none = LockCounts::default();
        LockedNode {
            parent: node,
            children,
            tokens,
            deep: none,
            shallow: none,
            within: none,
        }
    }
}

/// All locks of a project.
#[derive(Debug, Default)]
pub struct LockIndex {
    locks: HashMap<String, HeldLock>,
    nodes: HashMap<NodeId, LockedNode>,
    /// Tokens of the locks of each user.
    tokens_by_user: HashMap<String, BTreeSet<String>>,
    deadlines: BTreeSet<(Duration, String)>,
    /// Tokens of expired locks whose records still have to be deleted.
    expired: Vec<String>,
}

impl LockIndex {
    pub(super) fn len(&self) -> usize {
        self.locks.len()
    }

    /// Returns the number of locks that a user holds.
    pub(super) fn count_for_user(&self, user: &str) -> usize {
        self.tokens_by_user.get(user).map_or(0, BTreeSet::len)
    }

    /// Returns the lock with this token.
    pub fn find(&self, token: &str) -> Option<&HeldLock> {
        self.locks.get(token)
    }

    /// Returns the tokens of all locks of a user, sorted.
    pub fn user_tokens(&self, user: &str) -> Vec<String> {
        self.tokens_by_user
            .get(user)
            .into_iter()
            .flatten()
            .cloned()
            .collect()
    }

    /// Returns the tokens of the locks of `user` that allow their holder to make changes without
    /// presenting the token.
    pub(super) fn exempt_tokens(&self, user: &str) -> impl Iterator<Item = &str> {
        let own = self
            .tokens_by_user
            .get(user)
            .into_iter()
            .flatten()
            .map(String::as_str);
        own.filter(|token| {
            self.locks
                .get(*token)
                .is_some_and(|held| held.lock.exempts_holder)
        })
    }

    /// Returns true if any lock has expired by `uptime`.
    pub(super) fn has_expired(&self, uptime: Duration) -> bool {
        self.deadlines
            .first()
            .is_some_and(|(deadline, _)| *deadline <= uptime)
    }

    /// Removes the locks that have expired at `uptime`.
    pub(super) fn expire(&mut self, uptime: Duration) {
        while let Some((deadline, token)) = self.deadlines.first().cloned()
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
    pub(super) fn insert(&mut self, held: HeldLock, ancestors: &[NodeId]) {
        let root = held.lock.root;
        let counts = LockCounts::from_lock(&held.lock);

        // Repair the parent chain in case a move was not reported, so that no node ends up in two
        // chains.
        let mut node = root;
        for (depth, parent) in ancestors.iter().enumerate() {
            if let Some(entry) = self.nodes.get(&node)
                && entry.parent != node
                && entry.parent != *parent
            {
                self.reparent(node, &ancestors[depth..]);
            }
            node = *parent;
        }

        self.attach(root, ancestors, counts);
        let entry = self
            .nodes
            .entry(root)
            .or_insert_with(|| LockedNode::detached(root));
        entry.tokens.insert(held.lock.token.clone());
        if held.lock.deep {
            entry.deep.add(counts)
        } else {
            entry.shallow.add(counts)
        }

        // The lock may have expired while it was being renewed.
        self.expired.retain(|token| *token != held.lock.token);
        self.tokens_by_user
            .entry(held.lock.user.clone())
            .or_default()
            .insert(held.lock.token.clone());
        self.deadlines
            .insert((held.deadline, held.lock.token.clone()));
        self.locks.insert(held.lock.token.clone(), held);
    }

    /// Removes a lock.
    pub(super) fn remove(&mut self, token: &str) {
        let Some(held) = self.locks.remove(token) else {
            return;
        };
        self.deadlines.remove(&(held.deadline, token.to_owned()));
        let root = held.lock.root;
        let counts = LockCounts::from_lock(&held.lock);
        if let Some(entry) = self.nodes.get_mut(&root) {
            entry.tokens.remove(token);
            if held.lock.deep {
                entry.deep.remove(counts)
            } else {
                entry.shallow.remove(counts)
            }
        }
        self.detach(root, counts);
        if let Some(tokens) = self.tokens_by_user.get_mut(&held.lock.user) {
            tokens.remove(token);
            if tokens.is_empty() {
                self.tokens_by_user.remove(&held.lock.user);
            }
        }
    }

    /// Counts the locks that cover `node`: the locks on the node itself, and the deep locks on its
    /// ancestors.
    pub(super) fn count_covering(&self, node: NodeId, ancestors: &[NodeId]) -> LockCounts {
        let mut found = LockCounts::default();
        if let Some(entry) = self.nodes.get(&node) {
            found.add(entry.deep);
            found.add(entry.shallow);
        }
        for entry in ancestors.iter().filter_map(|folder| self.nodes.get(folder)) {
            found.add(entry.deep);
        }
        found
    }

    /// Returns the locks on `node`, sorted by token.
    pub fn locks_on(&self, node: NodeId) -> impl Iterator<Item = &HeldLock> {
        let tokens = self
            .nodes
            .get(&node)
            .into_iter()
            .flat_map(|entry| &entry.tokens);
        tokens.filter_map(|token| self.locks.get(token))
    }

    /// Returns the locks that cover `node`, sorted by token. `ancestors` lists the node's
    /// ancestors, nearest first.
    pub fn covering(&self, node: NodeId, ancestors: &[NodeId]) -> Vec<&HeldLock> {
        let mut found: Vec<&HeldLock> = self.locks_on(node).collect();
        for folder in ancestors {
            found.extend(self.locks_on(*folder).filter(|held| held.lock.deep));
        }
        found.sort_by(|a, b| a.lock.token.cmp(&b.lock.token));
        found
    }

    /// Returns the locks with these tokens that cover `node`, in the order of the tokens.
    pub fn covering_among<'a>(
        &self,
        tokens: impl Iterator<Item = &'a str>,
        node: NodeId,
        ancestors: &[NodeId],
    ) -> Vec<&HeldLock> {
        let mut found: Vec<&HeldLock> = tokens.filter_map(|token| self.find(token)).collect();
        if !found.is_empty() {
            let ancestors: HashSet<NodeId> = ancestors.iter().copied().collect();
            let covers =
                |lock: &Lock| lock.root == node || (lock.deep && ancestors.contains(&lock.root));
            found.retain(|held| covers(&held.lock));
        }
        found
    }

    /// Counts the locks on `top` and below it.
    pub(super) fn count_within(&self, top: NodeId) -> LockCounts {
        self.nodes
            .get(&top)
            .map_or(LockCounts::default(), |entry| entry.within)
    }

    /// Counts the locks below `top`, without those on it.
    pub(super) fn count_below(&self, top: NodeId) -> LockCounts {
        let Some(entry) = self.nodes.get(&top) else {
            return LockCounts::default();
        };
        let mut below = entry.within;
        below.remove(entry.deep);
        below.remove(entry.shallow);
        below
    }

    /// Returns any lock on `top` or below it.
    pub(super) fn any_within(&self, top: NodeId) -> Option<&HeldLock> {
        let mut current = top;
        loop {
            let entry = self.nodes.get(&current)?;
            match (entry.tokens.first(), entry.children.first()) {
                (Some(token), _) => return self.locks.get(token),
                (None, Some(child)) => current = *child,
                (None, None) => return None,
            }
        }
    }

    /// Returns the locks with these tokens that are on or below `top`. Each ancestor is visited
    /// only once.
    pub(super) fn within_among<'a>(
        &self,
        tokens: impl Iterator<Item = &'a str>,
        top: NodeId,
    ) -> Vec<&HeldLock> {
        let mut cache = HashMap::from([(top, true)]);
        let mut within = Vec::new();
        for held in tokens.filter_map(|token| self.find(token)) {
            let mut current = held.lock.root;
            let mut path = Vec::new();
            let is_within = loop {
                if let Some(is_within) = cache.get(&current) {
                    break *is_within;
                }
                path.push(current);
                match self.nodes.get(&current) {
                    Some(entry) if entry.parent != current => current = entry.parent,
                    _ => break false,
                }
            };

            cache.extend(path.into_iter().map(|folder| (folder, is_within)));
            if is_within {
                within.push(held);
            }
        }
        within
    }

    /// Returns the tokens of the locks on `top` and below it.
    pub fn tokens_within(&self, top: NodeId) -> Vec<String> {
        let mut tokens = Vec::new();
        let mut stack = vec![top];
        while let Some(entry) = stack.pop().and_then(|id| self.nodes.get(&id)) {
            tokens.extend(entry.tokens.iter().cloned());
            stack.extend(&entry.children);
        }
        tokens
    }

    /// Returns true if there is a lock on `node` or below it.
    pub(super) fn has_locks_within(&self, node: NodeId) -> bool {
        self.nodes.contains_key(&node)
    }

    /// Updates the index after a node has moved to a new parent.
    pub(super) fn reparent(&mut self, node: NodeId, ancestors: &[NodeId]) {
        let Some(entry) = self.nodes.get(&node) else {
            return;
        };
        let parent = entry.parent;
        let counts = entry.within;
        let has_parent = parent != node;
        if has_parent {
            if let Some(folder) = self.nodes.get_mut(&parent) {
                folder.children.remove(&node);
            }
            self.detach(parent, counts);
        }

        // Reset the node, because `attach` adds `counts` to the node itself too.
        if let Some(entry) = self.nodes.get_mut(&node) {
            entry.parent = node;
            entry.within = LockCounts::default();
        }
        self.attach(node, ancestors, counts);
    }

    /// Adds `counts` to `node` and to its ancestors, which are listed nearest first.
    fn attach(&mut self, node: NodeId, ancestors: &[NodeId], counts: LockCounts) {
        let mut child = None;
        for current in std::iter::once(node).chain(ancestors.iter().copied()) {
            let entry = self
                .nodes
                .entry(current)
                .or_insert_with(|| LockedNode::detached(current));
            entry.within.add(counts);
            if let Some(child) = child {
                entry.children.insert(child);
                if let Some(child_entry) = self.nodes.get_mut(&child) {
                    child_entry.parent = current;
                }
            }
            child = Some(current);
        }
    }

    /// Subtracts `counts` from `node` and its ancestors, and removes nodes that have no locks left.
    fn detach(&mut self, node: NodeId, counts: LockCounts) {
        let mut current = node;
        loop {
            let Some(entry) = self.nodes.get_mut(&current) else {
                return;
            };
            entry.within.remove(counts);
            let parent = entry.parent;
            let is_empty = entry.within.is_empty();
            if is_empty {
                self.nodes.remove(&current);
                if let Some(folder) = self.nodes.get_mut(&parent) {
                    folder.children.remove(&current);
                }
            }
            if parent == current {
                return;
            }
            current = parent;
        }
    }
}
