//! Reachability from the root. Entries of a deleted folder keep their names in it, so a name alone does not
//! prove it.

use larder_core::{Node, NodeId, Result, existing, name};
use larder_store::Catalog;
use larder_store::catalog::folders_above;
use std::collections::HashSet;

/// Returns true if the node can be reached from the root. A file of which some names are unknown counts as
/// reachable while it has any.
pub fn is_in_tree(catalog: &dyn Catalog, id: NodeId) -> Result<bool> {
    has_path(catalog, id, &mut HashSet::new())
}

/// Does the same for one of many nodes. The nodes in `lost` are not in the tree; this call adds those that it
/// finds. Thousands of names of a file may be in deep folders that are deleted.
pub(crate) fn has_path(catalog: &dyn Catalog, id: NodeId, lost: &mut HashSet<NodeId>) -> Result<bool> {
    let mut walked = Vec::new();
    let mut at = id;
    // A mirror learns the tree piece by piece, so it may contain a cycle for a moment.
    while walked.len() <= name::DEPTH_MAX && !lost.contains(&at) {
        // The root is never deleted.
        if at == NodeId::ROOT {
            return Ok(true);
        }
        walked.push(at);
        let Some(node) = existing(catalog.node(at))?.filter(|node| node.nlink > 0) else { break };
        if node.name.is_none() || (!node.is_folder() && node.nlink > 1) {
            return has_name_in_tree(catalog, &node);
        }
        at = node.parent;
    }
    lost.extend(walked);
    Ok(false)
}

/// Returns true if one of the names of a file is in the tree, or is unknown. The file has, or had, several.
fn has_name_in_tree(catalog: &dyn Catalog, file: &Node) -> Result<bool> {
    let mut lost = HashSet::new();
    // The newest name is usually there, and a file may have thousands.
    if file.name.is_some() && has_path(catalog, file.parent, &mut lost)? {
        return Ok(true);
    }
    let Some(names) = existing(catalog.names(file.id))? else { return Ok(false) };
    // Of some files, only the newest name is known.
    if (names.len() as u64) < u64::from(file.nlink) {
        return Ok(true);
    }
    for (folder, _) in names {
        if has_path(catalog, folder, &mut lost)? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns true if the node was deleted for good, by itself or with a folder above it. The catalog has it
/// until the next purge, but no door may show it under any path.
pub fn is_purged(catalog: &dyn Catalog, node: &Node) -> Result<bool> {
    let mut purged = HashSet::from([NodeId::NOWHERE]);
    if node.is_folder() || node.name.is_some() {
        if !is_below_purged(catalog, node.parent, &mut purged)? {
            return Ok(false);
        }
        if node.is_folder() || node.nlink <= 1 {
            return Ok(true);
        }
    }
    let names = catalog.names(node.id)?;
    // Of some files, only the newest name is known.
    let is_known = !names.is_empty() && names.len() as u64 >= u64::from(node.nlink);
    let mut is_gone = |folder| is_below_purged(catalog, folder, &mut purged);
    names.iter().try_fold(is_known, |all, (folder, _)| Ok(all && is_gone(*folder)?))
}

/// Returns true if a folder is in `purged` or below a folder in it, and adds those on the way.
fn is_below_purged(catalog: &dyn Catalog, folder: NodeId, purged: &mut HashSet<NodeId>) -> Result<bool> {
    let mut walked = Vec::new();
    let mut at = folder;
    while !purged.contains(&at) {
        if at == NodeId::ROOT || walked.len() > name::DEPTH_MAX {
            return Ok(false);
        }
        walked.push(at);
        let Some(node) = existing(catalog.node(at))? else { return Ok(false) };
        at = node.parent;
    }
    purged.extend(walked);
    Ok(true)
}

/// Returns true if the node is `top` or lies below it. A node that is deleted or lies in a cycle is below no
/// other.
pub fn is_within(catalog: &dyn Catalog, id: NodeId, top: NodeId) -> Result<bool> {
    Ok(id == top || folders_above(catalog, id)?.contains(&top))
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_core::{Head, Name, Node, NodeContent, NodeKind, Timestamp};
    use larder_protocol::RemoteChange;
    use larder_store::catalog::{NewNode, NodeWithXattrs, Unlink};
    use larder_store::faulty::{Faults, Faulty};
    use larder_store::memory::MemoryKv;
    use larder_store::{Commit, Durability, KvCatalog, Op};
    use larder_sync::outbox::{MirrorStore, adopt};
    use std::sync::Arc;

    const ROOT: NodeId = NodeId::ROOT;

    fn open() -> KvCatalog {
        KvCatalog::open(MemoryKv::default(), Timestamp(1), (0, 0)).expect("catalog opens")
    }

    fn name(text: &str) -> Name {
        Name::new(text).expect("the name is valid")
    }

    fn run(catalog: &dyn Catalog, op: Op) {
        let at = Timestamp(1);
        let commit =
            Commit { at, op_id: None, expect: vec![], ops: vec![op], durability: Durability::Process };
        catalog.commit(commit).expect("the change is committed");
    }

    fn make(catalog: &dyn Catalog, parent: NodeId, text: &str, content: NodeContent) -> NodeId {
        let id = catalog.new_id().expect("an id is reserved");
        let kind = if content == NodeContent::None { NodeKind::Folder } else { NodeKind::File };
        let node = NewNode { id, kind, mode: 0o755, uid: 0, gid: 0, content, mtime: None, draft: false };
        run(catalog, Op::Create { parent, name: name(text), node: Box::new(node) });
        id
    }

    #[test]
    fn folders_in_a_cycle_are_not_below_others() {
        let shared = Arc::new(open());
        let catalog = &*shared;
        let outer = make(catalog, ROOT, "outer", NodeContent::None);
        let inner = make(catalog, outer, "inner", NodeContent::None);
        assert!(is_within(catalog, inner, outer).expect("the folders are readable"));
        // The server moved `inner` to the root and `outer` into it. The device knows only the second change.
        let node = catalog.node(outer).expect("node exists");
        let moved = Node { parent: inner, version: node.version + 1, ..node };
        let store = MirrorStore::new(shared.clone());
        let change = RemoteChange::Node(Box::new(NodeWithXattrs::new(moved, Vec::new())));
        store.edit(Timestamp(1), Durability::Process, |txn| adopt(txn, change)).expect("the move is stored");
        assert_eq!(catalog.node(outer).expect("node exists").parent, inner);
        assert!(!is_within(catalog, inner, ROOT).expect("the walk ends"));
    }

    #[test]
    fn a_deleted_folder_is_read_once_for_all_names_of_a_file() {
        const FOLDERS: u64 = 200;
        let faults = Faults::default();
        let catalog = Faulty::new(open(), faults.clone());
        let top = make(&catalog, ROOT, "top", NodeContent::None);
        let low = (1..FOLDERS).fold(top, |at, _| make(&catalog, at, "sub", NodeContent::None));
        let file = make(&catalog, low, "file", NodeContent::File(Head::default()));
        for i in 0..100 {
            run(&catalog, Op::Link { node: file, parent: low, name: name(&i.to_string()) });
        }
        run(&catalog, Op::Unlink { parent: ROOT, name: name("top"), what: Unlink::Tree });
        let before = faults.items_read();
        assert!(!is_in_tree(&catalog, file).expect("the folders are readable"));
        run(&catalog, Op::Expire { node: top });
        let node = catalog.node(file).expect("node exists");
        assert!(is_purged(&catalog, &node).expect("the folders are readable"));
        let looks = faults.items_read() - before;
        assert!(looks < 3 * FOLDERS, "{looks} lookups");
    }
}
