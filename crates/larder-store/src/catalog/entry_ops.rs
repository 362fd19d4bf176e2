//! Converts entries of a device's outbox to the operations that its server commits.
//! `larder-sync/src/outbox/local.rs` makes the entries. A new kind of step needs both.

use super::{
    Attrs, Expect, Location, NewNode, NodeWithXattrs, Op, OutboxEntry, OutboxStep, Removal, Replace, Unlink,
    XattrMode,
};
use larder_core::NodeId;
use std::collections::HashSet;

/// Returns the operations that the server commits for entries, all of them or none. The preconditions of each
/// entry are checked before its first operation.
pub fn commit_of(entries: &[OutboxEntry]) -> Vec<Op> {
    let mut ops = Vec::new();
    // Nodes that need no check: an earlier step creates or restores them, or has the same precondition. Other
    // commits wait while all folders above a node are read.
    let mut known = HashSet::new();
    for entry in entries {
        if !entry.times.is_empty() {
            let touched: HashSet<NodeId> = entry.steps.iter().flat_map(|step| step.touches().nodes).collect();
            let times = entry.times.iter().filter(|times| touched.contains(&times.node)).copied().collect();
            ops.push(Op::SetTimes(times));
        }
        let mut changes = Vec::new();
        for step in &entry.steps {
            match step {
                OutboxStep::Create { node, .. } => known.insert(node.node.id),
                OutboxStep::Undelete { node, .. } => known.insert(*node),
                _ => false,
            };
            let (expected, changed) = ops_of(step.clone());
            let is_needed = |expect: &Expect| !matches!(expect, Expect::Alive(id) if !known.insert(*id));
            ops.extend(expected.into_iter().filter(is_needed).map(Op::Expect));
            changes.extend(changed);
        }
        ops.extend(changes);
        // These may have taken a folder out of the tree.
        let is_move = |step: &OutboxStep| step.touches().names.len() > 1;
        if entry.steps.iter().any(|step| matches!(step, OutboxStep::Unlink { .. }) || is_move(step)) {
            known.clear();
        }
    }
    ops
}

/// Returns the preconditions and operations that the server commits for one step.
pub fn ops_of(step: OutboxStep) -> (Vec<Expect>, Vec<Op>) {
    match step {
        OutboxStep::Create { at, node } => (vec![Expect::Alive(at.0)], create(at, *node)),
        OutboxStep::Content { node, was, head, mtime } => (
            [Expect::Alive(node)].into_iter().chain(was.map(|was| Expect::Content(node, was))).collect(),
            vec![Op::SetContent { node, head, mtime, interim: None, base: None }],
        ),
        OutboxStep::Attrs { node, attrs } => (vec![Expect::Alive(node)], vec![Op::SetAttrs { node, attrs }]),
        OutboxStep::Xattr { node, name, value } => {
            (vec![Expect::Alive(node)], vec![Op::SetXattr { node, name, value, mode: XattrMode::Any }])
        }
        OutboxStep::Link { node, at: (parent, name) } => {
            (vec![Expect::Alive(node), Expect::Alive(parent)], vec![Op::Link { node, parent, name }])
        }
        OutboxStep::Unlink { at: (parent, name), node, was, what } => {
            let mut expect = vec![Expect::Name(parent, name.clone(), Some(node))];
            expect.extend(was.map(|was| Expect::Content(node, was)));
            (expect, vec![Op::Unlink { parent, name, what: what.into() }])
        }
        OutboxStep::Rename { node, from, to, over } => {
            let mut expect = vec![Expect::Name(from.0, from.1.clone(), Some(node)), Expect::Alive(to.0)];
            expect.push(Expect::Name(to.0, to.1.clone(), over.as_ref().map(|over| over.0)));
            expect.extend(over.and_then(|(id, was)| Some(Expect::Content(id, was?))));
            (expect, vec![Op::Rename { from, to, replace: Replace::Posix }])
        }
        OutboxStep::Exchange { a: (a, first), b: (b, second) } => {
            let expect = [(&a, first), (&b, second)];
            let expect = expect.map(|(spot, node)| Expect::Name(spot.0, spot.1.clone(), Some(node)));
            (expect.to_vec(), vec![Op::Exchange { a, b }])
        }
        OutboxStep::Undelete { node, to } => (vec![Expect::Alive(to.0)], vec![Op::Revive { node, to }]),
    }
}

fn create((parent, name): Location, described: NodeWithXattrs) -> Vec<Op> {
    let NodeWithXattrs { node, xattrs, .. } = described;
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
    let mut ops = vec![Op::Create { parent, name, node: Box::new(new) }];
    ops.extend(xattrs.into_iter().map(|(name, value)| Op::SetXattr {
        node: id,
        name,
        value: Some(value),
        mode: XattrMode::Any,
    }));
    ops.push(Op::SetAttrs { node: id, attrs });
    ops
}

impl From<Removal> for Unlink {
    fn from(what: Removal) -> Self {
        match what {
            Removal::File => Unlink::File,
            Removal::Folder => Unlink::EmptyFolder,
            Removal::Tree => Unlink::Tree,
        }
    }
}

impl From<Unlink> for Removal {
    fn from(what: Unlink) -> Self {
        match what {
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
    fn a_folder_is_checked_once_for_all_that_is_new_in_it() {
        let folder = NodeId(7);
        let create = |number: u64| {
            let at = (folder, Name::new(number.to_string()).expect("the name is valid"));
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
            let node = new.named(at.0, at.1.clone(), Timestamp(1));
            OutboxStep::Create { at, node: Box::new(NodeWithXattrs::new(node, Vec::new())) }
        };
        let entry = |number| OutboxEntry { op_id: OpId(1), steps: vec![create(number)], times: Vec::new() };
        let entries: Vec<OutboxEntry> = (100..164).map(entry).collect();
        let ops = commit_of(&entries);
        let checks: Vec<&Op> = ops.iter().filter(|op| matches!(op, Op::Expect(_))).collect();
        assert!(matches!(checks[..], [Op::Expect(Expect::Alive(NodeId(7)))]), "{checks:?}");
    }
}
