//! Commits the reversals of a plan.
//!
//! Nodes get their names back from the top of the resulting tree downward, so that each destination
//! is already in place and no folder is moved into itself. A node that still occupies a wanted name
//! is deleted, and undeleted when its own turn comes, so that swapped names need no temporary
//! names.

use super::plan::{Plan, Position};
use super::reversals::{Reversal, name_count};
use crate::history::batches::{RestoreBatches, set_content_op};
use larder_core::{Location, NodeId, Result, stop};
use larder_store::catalog::{Replace, Unlink};
use larder_store::{Expect, Op};
use std::collections::{HashMap, HashSet};

struct Applier<'a> {
    plan: &'a Plan<'a>,
    /// The next operations, which are committed together.
    ops: Vec<Op>,
    /// The names that still have to be removed, each with its node.
    to_remove: HashMap<Location, NodeId>,
    /// The number of names of each node in the plan, after the operations so far.
    name_counts: HashMap<NodeId, usize>,
    /// The nodes that have lost a name and are waiting for another. No commit may end while there
    /// are any.
    displaced: HashSet<NodeId>,
}

/// The order in which reversals are applied.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Turn {
    Folder {
        depth: usize,
    },
    /// Files follow all folders, because their hard links may have any depth.
    File,
    Removal,
}

/// Commits the reversals of `plan` through `batches`.
pub(super) fn apply(plan: &Plan<'_>, batches: &mut RestoreBatches<'_>) -> Result<()> {
    stop::start_phase("applying", plan.reversals.len());
    let mut applier = Applier {
        plan,
        ops: Vec::new(),
        to_remove: HashMap::new(),
        name_counts: HashMap::new(),
        displaced: HashSet::new(),
    };

    let mut order = Vec::new();
    for (id, reversal) in &plan.reversals {
        applier
            .to_remove
            .extend(reversal.remove.iter().map(|name| (name.clone(), *id)));
        applier.name_counts.insert(*id, name_count(&reversal.node));

        // A folder is removed with all its contents, so nothing in it may have changed since the
        // plan was made.
        if reversal.ends_deleted() && reversal.node.nlink > 0 {
            applier
                .ops
                .push(Op::Expect(Expect::Version(*id, reversal.node.version)));
        }

        let turn = match reversal.add.first() {
            None if reversal.ends_deleted() => Turn::Removal,
            Some(((folder, _), _)) if reversal.node.is_folder() => match plan.position(*folder)? {
                Position::InTree { depth } => Turn::Folder { depth },
                Position::Removed | Position::Unreachable => Turn::Removal,
            },
            _ => Turn::File,
        };
        order.push((turn, reversal));
    }
    order.sort_by_key(|(turn, _)| *turn);

    for (_, reversal) in order {
        applier.reverse(reversal)?;
        applier.displaced.remove(&reversal.node.id);
        // While a node is displaced, hold the operations back, so that they share a commit with
        // those that give it a name again. Both branches report one step of progress.
        if applier.displaced.is_empty() {
            batches.push_together(std::mem::take(&mut applier.ops))?;
        } else {
            stop::step()?;
        }
    }
    let op_id = None;
    batches.finish(op_id)
}

impl Applier<'_> {
    fn reverse(&mut self, reversal: &Reversal) -> Result<()> {
        let node = &reversal.node;
        for (name, _) in &reversal.add {
            if self.plan.is_in_tree_after(name.0)? {
                let offer = self.plan.history.offer_document(node, node.id, name)?;
                self.ops.extend(offer);

                // Another node may still have the name.
                self.remove(name);
                self.add(reversal, name.clone())?;
            }
        }
        for name in &reversal.remove {
            match self.plan.position(name.0)? {
                // The undo removes a folder above the node. Leave the node inside, so that the list
                // of deleted files shows only that folder.
                Position::Removed if reversal.ends_deleted() => {}
                Position::Removed | Position::InTree { .. } => self.remove(name),
                // The name is already outside the tree.
                Position::Unreachable => {}
            }
        }
        if let Some(old) = &reversal.content
            && matches!(self.plan.best_position(node.id)?, Position::InTree { .. })
        {
            self.expect_unchanged(reversal);
            self.ops.extend(set_content_op(node, &old.node));
        }
        Ok(())
    }

    /// Removes a name if the plan removes it and that has not happened yet.
    fn remove(&mut self, name: &Location) {
        let Some(id) = self.take_name(name) else {
            return;
        };
        let reversal = &self.plan.reversals[&id];
        if reversal.ends_deleted() {
            self.expect_unchanged(reversal);
        } else if !reversal.add.is_empty() {
            self.displaced.insert(id);
        }
        self.name_counts
            .entry(id)
            .and_modify(|count| *count = count.saturating_sub(1));
        self.ops.push(Op::Unlink {
            parent: name.0,
            name: name.1.clone(),
            mode: Unlink::Tree,
        });
    }

    /// Gives a node the name `to`, by moving one of its other names if possible.
    fn add(&mut self, reversal: &Reversal, to: Location) -> Result<()> {
        let node = reversal.node.id;
        let from = reversal
            .remove
            .iter()
            .find(|name| self.to_remove.contains_key(name));
        if let Some(from) = from {
            // A node cannot be moved out of a deleted folder. In that case, remove its name there,
            // and add the new name separately below.
            let is_folder_deleted = match self.name_counts.get(&from.0) {
                Some(count) => *count == 0,
                None => self.plan.is_deleted_now(from.0)?,
            };
            if !is_folder_deleted {
                self.take_name(from);
                self.ops.push(Op::Rename {
                    from: from.clone(),
                    to,
                    replace: Replace::Nothing,
                });
                return Ok(());
            }
            self.remove(from);
        }

        let count = self.name_counts.entry(node).or_default();
        self.ops.push(match count {
            0 => Op::Undelete { node, to },
            _ => Op::Link {
                node,
                parent: to.0,
                name: to.1,
            },
        });
        *count += 1;
        Ok(())
    }

    /// Takes a name off the list of names to remove, and requires that it still has the planned
    /// node.
    fn take_name(&mut self, name: &Location) -> Option<NodeId> {
        let id = self.to_remove.remove(name)?;
        self.ops
            .push(Op::Expect(Expect::Name(name.0, name.1.clone(), Some(id))));
        Some(id)
    }

    /// Requires that nobody has written to the file since the plan was made.
    fn expect_unchanged(&mut self, reversal: &Reversal) {
        let node = &reversal.node;
        if let Some(root) = node.manifest_root() {
            self.ops
                .push(Op::Expect(Expect::Content(node.id, root.clone())));
        }
    }
}
