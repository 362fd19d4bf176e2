//! Changes made directly on the server, without regard to the devices. Folders are deleted, moved
//! and restored, and history is purged.

use super::content::{content_number, is_damaged};
use super::link::{ServerChunks, manifest_roots};
use super::{ROOT, name};
use larder_core::{ManifestRoot, Name, Node, NodeId, NodeKind, Timestamp};
use larder_store::catalog::{Replace, Unlink};
use larder_store::{Catalog, Op};
use larder_testkit::{Random, Server};
use std::collections::BTreeSet;

/// The entry limit for a complete purge, which is more than the server's history ever contains.
const FULL_PURGE_LIMIT: usize = 100_000;
/// The range of the server's clock, which ticks once per change. A simulation run makes about this
/// many changes.
const CLOCK_RANGE: u64 = 150;

/// Returns all nodes of the tree, each with its parent and name.
fn tree(server: &Server) -> Vec<(Node, NodeId, Name)> {
    let mut nodes = Vec::new();
    let mut folders = vec![ROOT];
    while let Some(folder) = folders.pop() {
        for entry in server
            .catalog
            .list(folder, None, 10_000)
            .expect("the folder is listed")
        {
            folders.extend(entry.node.is_folder().then_some(entry.node.id));
            nodes.push((entry.node, folder, entry.name));
        }
    }
    nodes
}

/// Returns the numbers of the given contents, skipping damaged ones.
fn content_numbers(
    manifest_roots_to_read: Vec<ManifestRoot>,
    server_chunks: &ServerChunks,
) -> BTreeSet<u64> {
    let read = manifest_roots_to_read
        .into_iter()
        .filter(|manifest_root| !is_damaged(manifest_root))
        .map(|manifest_root| {
            let body = |id| server_chunks.get(id).expect("server has every chunk");
            let chunks: Vec<_> = manifest_root
                .extents
                .iter()
                .map(|extent| body(&extent.id))
                .collect();
            content_number(&chunks.concat()).expect("content has a number")
        });
    read.collect()
}

/// Makes a random change on the server, and returns its description for the trace. The server
/// rejects impossible changes.
pub fn act(server: &Server, rng: &mut Random) -> String {
    let tree = tree(server);
    let mut pick = || tree.get(rng.below(1 + tree.len() as u64) as usize).cloned();
    let one = pick();
    let other = pick();
    let into = other
        .filter(|(node, ..)| node.is_folder())
        .map_or(ROOT, |(node, ..)| node.id);
    let to = (into, name(&format!("n{}", rng.below(4))));
    match (rng.below(10), one) {
        (0..3, Some((node, parent, name))) => {
            let result = server.run(Op::Unlink {
                parent,
                name,
                mode: Unlink::Tree,
            });
            format!("the server removes {:?}: {result:?}", node.id)
        }
        (3..5, Some((node, parent, name))) => {
            let renamed = Op::Rename {
                from: (parent, name),
                to: to.clone(),
                replace: Replace::Nothing,
            };
            format!(
                "the server renames {:?} to {to:?}: {:?}",
                node.id,
                server.run(renamed)
            )
        }
        (5, _) => {
            let is_free = server.catalog.lookup(to.0, &to.1).is_err();
            let created = is_free.then(|| server.create(to.0, &to.1.to_string(), NodeKind::Folder));
            server.created.lock().extend(created);
            format!("the server creates folder {created:?} at {to:?}")
        }
        (8.., _) => {
            let is_free = server.catalog.lookup(to.0, &to.1).is_err();
            if !is_free {
                return "the server changes nothing".into();
            }
            server.create(to.0, &to.1.to_string(), NodeKind::Folder);
            let result = server.run(Op::Unlink {
                parent: to.0,
                name: to.1.clone(),
                mode: Unlink::Tree,
            });
            format!("the server creates and removes a folder at {to:?}: {result:?}")
        }
        _ => {
            let created = server.created.lock().clone();
            let deleted = |id: &NodeId| server.catalog.node(*id).is_ok_and(|node| node.nlink == 0);
            let deleted: Vec<NodeId> = created.into_iter().filter(deleted).collect();
            let Some(node) = deleted
                .get(rng.below(1 + deleted.len() as u64) as usize)
                .copied()
            else {
                return "the server has nothing to restore".into();
            };
            let result = server.run(Op::Undelete {
                node,
                to: to.clone(),
            });
            format!("the server restores {node:?} to {to:?}: {result:?}")
        }
    }
}

/// Purges all or part of the server's history, which may leave a deleted tree partly purged.
/// Returns the numbers of the contents that may be gone.
pub fn purge(server: &Server, server_chunks: &ServerChunks, rng: &mut Random) -> BTreeSet<u64> {
    let all = readable_contents(server, server_chunks);
    let live = tree(server)
        .into_iter()
        .filter_map(|(node, ..)| node.manifest_root().cloned())
        .collect();
    let live = content_numbers(live, server_chunks);
    let before = if rng.one_in(2) {
        Timestamp(i64::MAX)
    } else {
        Timestamp(rng.below(CLOCK_RANGE) as i64)
    };
    let limit = if rng.one_in(2) {
        FULL_PURGE_LIMIT
    } else {
        1 + rng.below(4) as usize
    };
    let purge = Op::PurgeHistory {
        before,
        interim_before: before,
        limit,
    };
    server.run(purge).expect("the change is committed");
    server_chunks.sweep(server);
    all.difference(&live).copied().collect()
}

/// Returns the numbers of the contents in the server's tree and history.
pub fn readable_contents(server: &Server, server_chunks: &ServerChunks) -> BTreeSet<u64> {
    let created = server.created.lock().clone();
    content_numbers(manifest_roots(&server.catalog, &created), server_chunks)
}
