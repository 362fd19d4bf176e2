//! Changes at the server itself, made without regard to the devices: folders are deleted, moved and restored,
//! and history is purged.

use super::content::{is_damaged, number_of};
use super::way::{Bodies, heads};
use super::{ROOT, name};
use larder_core::{Head, Name, Node, NodeId, NodeKind, Timestamp};
use larder_store::catalog::{Replace, Unlink};
use larder_store::{Catalog, Op};
use larder_testkit::{Random, Server};
use std::collections::BTreeSet;

/// Maximum number of entries that a complete purge removes: more than any history has.
const PURGED: usize = 100_000;
/// Range of the server's clock, which counts its changes: about as many as a history has.
const TIMES: u64 = 150;

/// Returns all nodes of the tree, each with its parent and name.
fn tree(server: &Server) -> Vec<(Node, NodeId, Name)> {
    let mut found = Vec::new();
    let mut folders = vec![ROOT];
    while let Some(folder) = folders.pop() {
        for entry in server.catalog.list(folder, None, 10_000).expect("the folder is listed") {
            folders.extend(entry.node.is_folder().then_some(entry.node.id));
            found.push((entry.node, folder, entry.name));
        }
    }
    found
}

/// Returns the numbers of these contents, without damaged ones.
fn numbers(heads: Vec<Head>, bodies: &Bodies) -> BTreeSet<u64> {
    let read = heads.into_iter().filter(|head| !is_damaged(head)).map(|head| {
        let body = |id| bodies.get(id).expect("server has every chunk");
        let whole: Vec<_> = head.extents.iter().map(|extent| body(&extent.id)).collect();
        number_of(&whole.concat()).expect("content has a number")
    });
    read.collect()
}

/// Carries out a random change at the server, and returns its description for the trace. The server refuses
/// impossible changes.
pub fn act(server: &Server, dice: &mut Random) -> String {
    let tree = tree(server);
    let mut pick = || tree.get(dice.below(1 + tree.len() as u64) as usize).cloned();
    let one = pick();
    let other = pick();
    let into = other.filter(|(node, ..)| node.is_folder()).map_or(ROOT, |(node, ..)| node.id);
    let to = (into, name(&format!("n{}", dice.below(4))));
    match (dice.below(10), one) {
        (0..3, Some((node, parent, name))) => {
            let done = server.run(Op::Unlink { parent, name, what: Unlink::Tree });
            format!("the server removes {:?}: {done:?}", node.id)
        }
        (3..5, Some((node, parent, name))) => {
            let renamed = Op::Rename { from: (parent, name), to: to.clone(), replace: Replace::Nothing };
            format!("the server renames {:?} to {to:?}: {:?}", node.id, server.run(renamed))
        }
        (5, _) => {
            let free = server.catalog.lookup(to.0, &to.1).is_err();
            let made = free.then(|| server.make(to.0, &to.1.to_string(), NodeKind::Folder));
            server.made.lock().extend(made);
            format!("the server creates folder {made:?} at {to:?}")
        }
        (8.., _) => {
            let free = server.catalog.lookup(to.0, &to.1).is_err();
            if !free {
                return "the server changes nothing".into();
            }
            server.make(to.0, &to.1.to_string(), NodeKind::Folder);
            let done = server.run(Op::Unlink { parent: to.0, name: to.1.clone(), what: Unlink::Tree });
            format!("the server creates and removes a folder at {to:?}: {done:?}")
        }
        _ => {
            let made = server.made.lock().clone();
            let gone = |id: &NodeId| server.catalog.node(*id).is_ok_and(|node| node.nlink == 0);
            let gone: Vec<NodeId> = made.into_iter().filter(gone).collect();
            let Some(node) = gone.get(dice.below(1 + gone.len() as u64) as usize).copied() else {
                return "the server has nothing to restore".into();
            };
            let done = server.run(Op::Undelete { node, to: to.clone() });
            format!("the server restores {node:?} to {to:?}: {done:?}")
        }
    }
}

/// Purges all or a part of the server's history, which may leave a part of a deleted tree. Returns the
/// numbers of the contents that may be gone.
pub fn purge(server: &Server, bodies: &Bodies, dice: &mut Random) -> BTreeSet<u64> {
    let all = readable(server, bodies);
    let live = tree(server).into_iter().filter_map(|(node, ..)| node.head().cloned()).collect();
    let live = numbers(live, bodies);
    let before = if dice.once_in(2) { Timestamp(i64::MAX) } else { Timestamp(dice.below(TIMES) as i64) };
    let limit = if dice.once_in(2) { PURGED } else { 1 + dice.below(4) as usize };
    let purge = Op::PurgeHistory { before, interim_before: before, limit };
    server.run(purge).expect("the change is committed");
    bodies.sweep(server);
    all.difference(&live).copied().collect()
}

/// Returns the numbers of the contents in the server's tree and history.
pub fn readable(server: &Server, bodies: &Bodies) -> BTreeSet<u64> {
    let made = server.made.lock().clone();
    numbers(heads(&server.catalog, &made), bodies)
}
