//! Searches for a sequential order of concurrent calls.

use super::frontend::NodeStat;
use super::machine::THREADS;
use larder_core::{ErrorKind, Name, NodeKind};
use larder_testkit::tree_model::{Inode, Model, Op};
use std::collections::{BTreeMap, BTreeSet, HashSet};

/// First placeholder number. Nodes created in a round use placeholders until their real numbers in
/// the drive are known.
const FIRST_PLACEHOLDER: u64 = 1 << 63;

/// A call that has returned.
#[derive(Debug)]
pub struct Call {
    pub op: Op,
    /// When it began and when it returned, on a clock that all threads share.
    pub called_at: u64,
    pub returned_at: u64,
    /// The number of the node, if the call reports it.
    pub result: Result<Option<u64>, ErrorKind>,
}

/// A state of the search: how many calls of each thread are done, and the resulting tree.
#[derive(Clone, PartialEq, Eq, Hash)]
struct State {
    applied_calls: [usize; THREADS],
    tree: Model,
    /// Maps the placeholders of new nodes to their real numbers in the drive, as far as those are
    /// known.
    real_numbers: BTreeMap<u64, u64>,
}

/// The search for a valid order of one round's calls, given the trees before and after the round.
pub struct OrderSearch<'a> {
    before: &'a Model,
    calls: &'a [Vec<Call>],
    after: &'a BTreeMap<u64, (NodeStat, BTreeMap<Name, u64>)>,
    /// Numbers that new nodes cannot have.
    used: &'a BTreeSet<u64>,
    /// States that were already visited. Different orders of the same calls usually lead to the
    /// same state.
    visited: HashSet<State>,
}

impl<'a> OrderSearch<'a> {
    pub fn new(
        before: &'a Model,
        calls: &'a [Vec<Call>],
        after: &'a BTreeMap<u64, (NodeStat, BTreeMap<Name, u64>)>,
        used: &'a BTreeSet<u64>,
    ) -> Self {
        Self {
            before,
            calls,
            after,
            used,
            visited: HashSet::new(),
        }
    }

    /// Searches for a valid order. Returns the resulting tree, with placeholders replaced by the
    /// drive's real node numbers, and the real numbers of the new nodes as far as they are known.
    /// If several orders are valid, they all result in the same tree, because each must match the
    /// tree that was read after the round.
    pub fn find(mut self) -> Option<(Model, BTreeSet<u64>)> {
        let start = State {
            applied_calls: [0; THREADS],
            tree: self.before.clone(),
            real_numbers: BTreeMap::new(),
        };
        let end = self.search_from(&start)?;
        Some((renumbered(&end), end.real_numbers.into_values().collect()))
    }

    /// Returns the final state of a valid order that continues from `state`.
    fn search_from(&mut self, state: &State) -> Option<State> {
        if (0..THREADS).all(|thread| self.next(state, thread).is_none()) {
            return self.match_final_tree(state.clone());
        }
        (0..THREADS).find_map(|thread| {
            let next = self.step(state, thread)?;
            if self.visited.insert(next.clone()) {
                self.search_from(&next)
            } else {
                None
            }
        })
    }

    fn next(&self, state: &State, thread: usize) -> Option<&'a Call> {
        self.calls[thread].get(state.applied_calls[thread])
    }

    /// Applies the next call of `thread`. Returns `None` if another call must come first, or if the
    /// call's actual result does not match the model.
    fn step(&self, state: &State, thread: usize) -> Option<State> {
        let call = self.next(state, thread)?;
        let mut waiting = (0..THREADS).filter_map(|other| self.next(state, other));
        if waiting.any(|other| other.returned_at < call.called_at) {
            return None;
        }
        let mut next = state.clone();
        next.applied_calls[thread] += 1;
        let expected_errors = state.tree.expected_errors(&call.op);
        match call.result {
            Err(kind) => expected_errors.contains(&kind).then_some(next),
            Ok(number) => {
                let placeholder =
                    FIRST_PLACEHOLDER | (thread << 32 | state.applied_calls[thread]) as u64;
                let node = expected_errors
                    .is_empty()
                    .then(|| next.tree.apply(&call.op, placeholder))?;
                number
                    .is_none_or(|number| self.bind_number(&mut next, node, number))
                    .then_some(next)
            }
        }
    }

    /// Returns true if the node can have this number in the drive, and records the number.
    fn bind_number(&self, state: &mut State, node: u64, number: u64) -> bool {
        if node < FIRST_PLACEHOLDER {
            return node == number;
        }
        if let Some(bound_number) = state.real_numbers.get(&node) {
            return *bound_number == number;
        }
        let is_new = !self.used.contains(&number)
            && state
                .real_numbers
                .values()
                .all(|bound_number| *bound_number != number);
        state.real_numbers.insert(node, number);
        is_new
    }

    /// Returns the state with all node numbers resolved, if its tree equals the observed tree.
    fn match_final_tree(&self, mut state: State) -> Option<State> {
        let mut pending = vec![(state.tree.root, state.tree.root)];
        while let Some((node, number)) = pending.pop() {
            if !self.bind_number(&mut state, node, number) {
                return None;
            }
            let inode = &state.tree.inodes[&node];
            let (stat, names) = self.after.get(&number)?;
            let size_matches =
                inode.kind != NodeKind::File || stat.size_bytes == inode.bytes.len() as u64;
            let node_matches = stat.kind == inode.kind && stat.nlink == state.tree.nlink(node);
            if !(size_matches && node_matches && names.keys().eq(inode.entries.keys())) {
                return None;
            }
            pending.extend(inode.entries.values().copied().zip(names.values().copied()));
        }
        Some(state)
    }
}

/// Returns the tree with placeholders replaced by the drive's real node numbers, and without nodes
/// that have lost their last name.
fn renumbered(state: &State) -> Model {
    let number = |node: &u64| state.real_numbers.get(node).copied().unwrap_or(*node);
    let is_reachable =
        |(node, inode): &(&u64, &Inode)| **node == state.tree.root || inode.name_count > 0;
    let inodes = state
        .tree
        .inodes
        .iter()
        .filter(is_reachable)
        .map(|(node, inode)| {
            let entries = inode
                .entries
                .iter()
                .map(|(name, node)| (name.clone(), number(node)))
                .collect();
            (
                number(node),
                Inode {
                    entries,
                    ..inode.clone()
                },
            )
        });
    Model {
        root: state.tree.root,
        inodes: inodes.collect(),
    }
}
