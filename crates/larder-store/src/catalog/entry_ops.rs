//! Converts a device's outbox entries into the operations that its server commits. The entries are
//! built in `larder-sync/src/outbox/local.rs`, so a new kind of step must be added in both places.

use super::{
    Attrs, Expect, Location, NewNode, NodeWithXattrs, Op, OutboxEntry, OutboxStep, Removal,
    Replace, Unlink, XattrMode,
};
use larder_core::NodeId;
use std::collections::HashSet;

/// Returns the operations that apply `entries` atomically on the server. Each entry's preconditions
/// are checked before its first operation.
pub fn entries_to_ops(entries: &[OutboxEntry]) -> Vec<Op> {
    let mut ops = Vec::new();
    // Nodes that need no `Alive` check, because an earlier step creates, restores or already checks
    // them. The check is expensive: it reads all of a node's ancestors while other commits wait.
    let mut known_alive = HashSet::new();

    for entry in entries {
        if !entry.times.is_empty() {
            let touched: HashSet<NodeId> = entry
                .steps
                .iter()
                .flat_map(|step| step.touched().nodes)
                .collect();
            let times = entry
                .times
                .iter()
                .filter(|times| touched.contains(&times.node))
                .copied()
                .collect();
            ops.push(Op::SetTimes(times));
        }
        if !entry.name_changes.is_empty() {
            ops.push(Op::DescribeNames(entry.name_changes.clone()));
        }

        let mut changes = Vec::new();
        for (preconditions, step_ops) in steps_to_ops(&entry.steps, &mut known_alive) {
            ops.extend(preconditions.into_iter().map(Op::Expect));
            changes.extend(step_ops);
        }
        ops.extend(changes);

        // An unlink or move may have removed a folder from the tree, so later entries must check
        // their nodes again.
        let is_move = |step: &OutboxStep| step.touched().names.len() > 1;
        let removes_name = entry
            .steps
            .iter()
            .any(|step| matches!(step, OutboxStep::Unlink { .. }) || is_move(step));
        if removes_name {
            known_alive.clear();
        }
    }
    ops
}

/// Applies [`step_to_ops`] to the steps of an entry, without `Alive` checks for the nodes in
/// `known_alive`. Adds the nodes that the steps create, restore or check to that set.
pub(crate) fn steps_to_ops(
    steps: &[OutboxStep],
    known_alive: &mut HashSet<NodeId>,
) -> Vec<(Vec<Expect>, Vec<Op>)> {
    let mut converted = Vec::with_capacity(steps.len());
    let mut returning = Vec::new();
    for step in steps {
        if let Some(node) = step.added_node() {
            known_alive.insert(node);
            returning.push(node);
        }

        let (preconditions, ops) = step_to_ops(step.clone());
        let mut needed = Vec::new();
        for expect in preconditions {
            if let Expect::Alive(id) = &expect {
                let is_first_check = known_alive.insert(*id);
                if !is_first_check {
                    continue;
                }
            }
            // A file that the entry brings back may have had any content when it was deleted. But
            // if someone else has restored the file first, their edits must not be overwritten.
            needed.push(match expect {
                Expect::Content(id, root) if returning.contains(&id) => {
                    Expect::ContentUnlessDeleted(id, root)
                }
                expect => expect,
            });
        }
        converted.push((needed, ops));
    }
    converted
}

/// Returns the preconditions and operations that the server commits for one step.
pub fn step_to_ops(step: OutboxStep) -> (Vec<Expect>, Vec<Op>) {
    match step {
        OutboxStep::Create { at, node } => (vec![expect_parent_alive(&at)], create_ops(at, *node)),
        OutboxStep::Content {
            node,
            was,
            head: root,
            mtime,
        } => {
            let mut expect = vec![Expect::Alive(node)];
            if let Some(was) = was {
                expect.push(Expect::Content(node, was));
            }
            let op = Op::SetContent {
                node,
                root,
                mtime,
                interim: None,
                base: None,
            };
            (expect, vec![op])
        }
        OutboxStep::Attrs { node, attrs } => (
            vec![Expect::Alive(node)],
            vec![Op::SetAttrs { node, attrs }],
        ),
        OutboxStep::Xattr { node, name, value } => (
            vec![Expect::Alive(node)],
            vec![Op::SetXattr {
                node,
                name,
                value,
                mode: XattrMode::Any,
            }],
        ),
        OutboxStep::Link {
            node,
            at: (parent, name),
        } => (
            vec![Expect::Alive(node), Expect::Alive(parent)],
            vec![Op::Link { node, parent, name }],
        ),
        OutboxStep::Unlink {
            at: (parent, name),
            node,
            was,
            what,
        } => {
            let mut expect = vec![Expect::Name(parent, name.clone(), Some(node))];
            if let Some(was) = was {
                expect.push(Expect::Content(node, was));
            }
            let mode = what.into();
            (expect, vec![Op::Unlink { parent, name, mode }])
        }
        OutboxStep::Rename {
            node,
            from,
            to,
            over,
        } => {
            let mut expect = vec![
                expect_parent_alive(&from),
                expect_name(&from, Some(node)),
                expect_parent_alive(&to),
                expect_name(&to, over.as_ref().map(|(id, _)| *id)),
            ];
            if let Some((id, Some(was))) = over {
                expect.push(Expect::Content(id, was));
            }
            let replace = Replace::Posix;
            (expect, vec![Op::Rename { from, to, replace }])
        }
        OutboxStep::Exchange {
            a: (a, first),
            b: (b, second),
        } => {
            let expect = vec![expect_name(&a, Some(first)), expect_name(&b, Some(second))];
            (expect, vec![Op::Exchange { a, b }])
        }
        OutboxStep::Expect { at, file } => {
            let mut expect = vec![expect_name(&at, file.as_ref().map(|(id, _)| *id))];
            if let Some((id, Some(content))) = file {
                expect.push(Expect::Content(id, content));
            }
            (expect, Vec::new())
        }
        OutboxStep::Undelete { node, to } => (
            vec![
                expect_parent_alive(&to),
                Expect::DeletedOrAt(node, to.clone()),
            ],
            vec![Op::Revive { node, to }],
        ),
        OutboxStep::UndeleteEmpty { node, to } => (
            vec![expect_parent_alive(&to)],
            vec![Op::ReviveEmpty { node, to }],
        ),
    }
}

fn expect_name((parent, name): &Location, node: Option<NodeId>) -> Expect {
    Expect::Name(*parent, name.clone(), node)
}

fn expect_parent_alive((parent, _): &Location) -> Expect {
    Expect::Alive(*parent)
}

fn create_ops((parent, name): Location, source: NodeWithXattrs) -> Vec<Op> {
    let was_purged = source.generation() > 0;
    let NodeWithXattrs { node, xattrs, .. } = source;
    let id = node.id;
    let attrs = Attrs {
        atime: Some(node.atime),
        mtime: Some(node.mtime),
        btime: Some(node.btime),
        ..Attrs::default()
    };
    let new = NewNode {
        id,
        kind: node.kind,
        mode: node.mode,
        uid: node.uid,
        gid: node.gid,
        content: node.content,
        mtime: Some(node.mtime),
        draft: false,
    };

    let mut ops = vec![Op::Create {
        parent,
        name,
        node: Box::new(new),
    }];
    ops.extend(xattrs.into_iter().map(|(name, value)| Op::SetXattr {
        node: id,
        name,
        value: Some(value),
        mode: XattrMode::Any,
    }));
    ops.push(Op::SetAttrs { node: id, attrs });
    // The new node has the id of the purged one, but nobody has decided to share it.
    if was_purged {
        ops.push(Op::EndLinks { node: id });
    }
    ops
}

impl From<Removal> for Unlink {
    fn from(mode: Removal) -> Self {
        match mode {
            Removal::File => Unlink::File,
            Removal::Folder => Unlink::EmptyFolder,
            Removal::Tree => Unlink::Tree,
        }
    }
}

impl From<Unlink> for Removal {
    fn from(mode: Unlink) -> Self {
        match mode {
            Unlink::File => Removal::File,
            Unlink::EmptyFolder => Removal::Folder,
            Unlink::Tree => Removal::Tree,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_core::{Name, NodeContent, NodeKind, OpId, Timestamp};

    #[test]
    fn parent_is_checked_once_for_many_creates() {
        let folder = NodeId(7);
        let create_step = |number: u64| {
            let at = (
                folder,
                Name::new(number.to_string()).expect("the name is valid"),
            );
            let new = NewNode {
                id: NodeId(number),
                kind: NodeKind::Fifo,
                mode: 0o644,
                uid: 1,
                gid: 1,
                content: NodeContent::None,
                mtime: None,
                draft: false,
            };
            let node = new.into_node(at.0, at.1.clone(), Timestamp(1));
            OutboxStep::Create {
                at,
                node: Box::new(NodeWithXattrs::new(node, Vec::new())),
            }
        };
        let entry = |number| OutboxEntry {
            op_id: OpId(1),
            steps: vec![create_step(number)],
            times: Vec::new(),
            name_changes: Vec::new(),
        };
        let entries: Vec<OutboxEntry> = (100..164).map(entry).collect();
        let ops = entries_to_ops(&entries);
        let checks: Vec<&Op> = ops
            .iter()
            .filter(|op| matches!(op, Op::Expect(_)))
            .collect();
        assert!(
            matches!(checks[..], [Op::Expect(Expect::Alive(NodeId(7)))]),
            "{checks:?}"
        );
    }
}
