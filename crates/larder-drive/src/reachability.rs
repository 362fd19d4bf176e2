//! Checks whether nodes are reachable from the root. Having a name is not enough, because the
//! entries of a deleted folder keep their names.

use larder_core::{Node, NodeId, Result, existing, name};
use larder_store::Catalog;
use larder_store::catalog::ancestors;
use std::collections::HashSet;

/// Returns true if the node is reachable from the root. A file with hard links whose locations are
/// unknown is assumed to be reachable.
pub fn is_in_tree(catalog: &dyn Catalog, id: NodeId) -> Result<bool> {
    is_reachable(catalog, id, &mut HashSet::new())
}

/// Like `is_in_tree`, but memoizes unreachable nodes in `unreachable` for repeated calls. A file
/// may have thousands of hard links in deep, deleted folders.
pub(crate) fn is_reachable(
    catalog: &dyn Catalog,
    id: NodeId,
    unreachable: &mut HashSet<NodeId>,
) -> Result<bool> {
    let mut walked = Vec::new();
    let mut current = id;
    // Limit the walk, because a mirror learns the tree incrementally and may briefly contain a
    // cycle.
    while walked.len() <= name::MAX_PATH_DEPTH && !unreachable.contains(&current) {
        // The root is never deleted.
        if current == NodeId::ROOT {
            return Ok(true);
        }

        walked.push(current);
        let Some(node) = existing(catalog.node(current))?.filter(|node| node.nlink > 0) else {
            break;
        };
        // `node.name` holds the newest hard link. If that link was removed, only older ones remain.
        let has_other_links = node.name.is_none() || (!node.is_folder() && node.nlink > 1);
        if has_other_links {
            return has_name_in_tree(catalog, &node);
        }
        current = node.parent;
    }

    unreachable.extend(walked);
    Ok(false)
}

/// For a file that has or had hard links, returns true if any of its names is in the tree, or if
/// not all of its names are known.
fn has_name_in_tree(catalog: &dyn Catalog, file: &Node) -> Result<bool> {
    let mut unreachable = HashSet::new();
    // Check the newest name first, because it is usually in the tree and a file may have thousands
    // of names.
    if file.name.is_some() && is_reachable(catalog, file.parent, &mut unreachable)? {
        return Ok(true);
    }
    let Some(names) = existing(catalog.names(file.id))? else {
        return Ok(false);
    };
    // For some files, only the newest name is known.
    if (names.len() as u64) < u64::from(file.nlink) {
        return Ok(true);
    }
    for (folder, _) in names {
        if is_reachable(catalog, folder, &mut unreachable)? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns true if the node or one of its ancestors was permanently deleted. The node stays in the
/// catalog until the next purge, but no frontend may show it under any path.
pub fn is_purged(catalog: &dyn Catalog, node: &Node) -> Result<bool> {
    // Deleting a node permanently sets its parent to `NOWHERE`.
    let mut purged = HashSet::from([NodeId::NOWHERE]);
    if node.is_folder() || node.name.is_some() {
        if !is_below_purged(catalog, node.parent, &mut purged)? {
            return Ok(false);
        }
        if node.is_folder() || node.nlink <= 1 {
            return Ok(true);
        }
    }

    // A file with hard links is purged only if all of its names are.
    let names = catalog.names(node.id)?;
    // For some files, only the newest name is known.
    let knows_all_names = !names.is_empty() && names.len() as u64 >= u64::from(node.nlink);
    if !knows_all_names {
        return Ok(false);
    }
    for (folder, _) in names {
        if !is_below_purged(catalog, folder, &mut purged)? {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Returns true if `folder` or one of its ancestors is in `purged`. If so, adds the folders in
/// between.
fn is_below_purged(
    catalog: &dyn Catalog,
    folder: NodeId,
    purged: &mut HashSet<NodeId>,
) -> Result<bool> {
    let mut walked = Vec::new();
    let mut current = folder;
    while !purged.contains(&current) {
        if current == NodeId::ROOT || walked.len() > name::MAX_PATH_DEPTH {
            return Ok(false);
        }
        walked.push(current);
        let Some(node) = existing(catalog.node(current))? else {
            return Ok(false);
        };
        current = node.parent;
    }
    purged.extend(walked);
    Ok(true)
}

/// Returns true if the node is `ancestor` or a descendant of it. A node that is deleted or part of
/// a cycle is nobody's descendant.
pub fn is_within(catalog: &dyn Catalog, id: NodeId, ancestor: NodeId) -> Result<bool> {
    Ok(id == ancestor || ancestors(catalog, id)?.contains(&ancestor))
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_core::{ManifestRoot, Name, Node, NodeContent, NodeKind, Timestamp};
    use larder_device_proto::RemoteChange;
    use larder_store::catalog::{NewNode, NodeWithXattrs, Unlink};
    use larder_store::memory::MemoryKv;
    use larder_store::{Commit, Durability, KvCatalog, Op};
    use larder_sync::outbox::{MirrorStore, apply_remote};
    use larder_testkit::faulty::{Faults, Faulty};
    use std::sync::Arc;

    const ROOT: NodeId = NodeId::ROOT;

    fn open() -> KvCatalog {
        KvCatalog::open(MemoryKv::default(), Timestamp(1), (0, 0)).expect("catalog opens")
    }

    fn name(text: &str) -> Name {
        Name::new(text).expect("the name is valid")
    }

    fn run(catalog: &dyn Catalog, op: Op) {
        let now = Timestamp(1);
        let commit = Commit {
            at: now,
            op_id: None,
            preconditions: vec![],
            ops: vec![op],
            durability: Durability::Process,
        };
        catalog.commit(commit).expect("the change is committed");
    }

    fn make(catalog: &dyn Catalog, parent: NodeId, text: &str, content: NodeContent) -> NodeId {
        let id = catalog.new_id().expect("an id is reserved");
        let kind = if content == NodeContent::None {
            NodeKind::Folder
        } else {
            NodeKind::File
        };
        let node = NewNode {
            id,
            kind,
            mode: 0o755,
            uid: 0,
            gid: 0,
            content,
            mtime: None,
            draft: false,
        };
        run(
            catalog,
            Op::Create {
                parent,
                name: name(text),
                node: Box::new(node),
            },
        );
        id
    }

    #[test]
    fn folders_in_a_cycle_are_not_within_the_root() {
        let shared = Arc::new(open());
        let catalog = &*shared;
        let outer = make(catalog, ROOT, "outer", NodeContent::None);
        let inner = make(catalog, outer, "inner", NodeContent::None);
        assert!(is_within(catalog, inner, outer).expect("the folders are readable"));
        // The server moved `inner` to the root and `outer` into it. The device knows only the
        // second change.
        let node = catalog.node(outer).expect("node exists");
        let moved = Node {
            parent: inner,
            version: node.version + 1,
            ..node
        };
        let store = MirrorStore::new(shared.clone());
        let change = RemoteChange::Node(Box::new(NodeWithXattrs::new(moved, Vec::new())));
        store
            .edit(Timestamp(1), Durability::Process, |txn| {
                apply_remote(txn, change)
            })
            .expect("the move is stored");
        assert_eq!(catalog.node(outer).expect("node exists").parent, inner);
        assert!(!is_within(catalog, inner, ROOT).expect("the walk terminates"));
    }

    #[test]
    fn deleted_folder_is_walked_once_for_all_hard_links() {
        const FOLDERS: u64 = 200;
        let faults = Faults::default();
        let catalog = Faulty::new(open(), faults.clone());
        let top = make(&catalog, ROOT, "top", NodeContent::None);
        let deepest = (1..FOLDERS).fold(top, |current, _| {
            make(&catalog, current, "sub", NodeContent::None)
        });
        let file = make(
            &catalog,
            deepest,
            "file",
            NodeContent::File(ManifestRoot::default()),
        );
        for i in 0..100 {
            run(
                &catalog,
                Op::Link {
                    node: file,
                    parent: deepest,
                    name: name(&i.to_string()),
                },
            );
        }
        run(
            &catalog,
            Op::Unlink {
                parent: ROOT,
                name: name("top"),
                mode: Unlink::Tree,
            },
        );
        let before = faults.items_read();
        assert!(!is_in_tree(&catalog, file).expect("the folders are readable"));
        run(&catalog, Op::Expire { node: top });
        let node = catalog.node(file).expect("node exists");
        assert!(is_purged(&catalog, &node).expect("the folders are readable"));
        let lookups = faults.items_read() - before;
        assert!(lookups < 3 * FOLDERS, "{lookups} lookups");
    }
}
