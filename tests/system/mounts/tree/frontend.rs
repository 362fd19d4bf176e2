//! What the test needs from a way into a drive.

use larder_core::{ErrorKind, Name, NodeKind};
use larder_testkit::tree_model::Op;
use std::collections::BTreeMap;

/// Metadata of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Seen {
    pub number: u64,
    pub kind: NodeKind,
    pub nlink: u32,
    pub size_bytes: u64,
}

/// A way into a drive.
pub trait Door: Sync {
    /// A reference to a node that does not depend on its names, like a file descriptor.
    type Held: Sync;

    /// Creates an empty folder for one history.
    fn folder(&self) -> Self::Held;

    /// Returns a reference to the node `name` in `folder`.
    fn hold(&self, folder: &Self::Held, name: &Name) -> Self::Held;

    /// Returns the metadata of a node.
    fn look(&self, node: &Self::Held) -> Seen;

    /// Returns the names in a folder, with the numbers of their nodes.
    fn names(&self, folder: &Self::Held) -> BTreeMap<Name, u64>;

    /// Runs `op`, for which `held` contains the nodes. Returns the number of the node, if the call reports
    /// it.
    fn call(&self, held: &BTreeMap<u64, Self::Held>, op: &Op) -> Result<Option<u64>, ErrorKind>;
}

/// A tree as it was found.
pub struct Found<H> {
    pub root: u64,
    pub nodes: BTreeMap<u64, (Seen, BTreeMap<Name, u64>)>,
    pub held: BTreeMap<u64, H>,
}

/// Reads everything below `root`, while no other thread changes it.
pub fn walk<D: Door>(door: &D, root: D::Held) -> Found<D::Held> {
    let seen = door.look(&root);
    let number = seen.number;
    let mut found = Found { root: number, nodes: BTreeMap::new(), held: BTreeMap::new() };
    let mut ahead = vec![(seen, root)];
    while let Some((seen, node)) = ahead.pop() {
        let number = seen.number;
        let names = if seen.kind == NodeKind::Folder { door.names(&node) } else { BTreeMap::new() };
        for (name, listed) in &names {
            let named = door.hold(&node, name);
            let seen = door.look(&named);
            assert_eq!(seen.number, *listed, "{name}: listing and lookup differ");
            ahead.push((seen, named));
        }
        let before = found.nodes.insert(number, (seen.clone(), names));
        assert!(
            before.as_ref().is_none_or(|before| before.0 == seen && seen.kind != NodeKind::Folder),
            "found twice, and not as the same file: {before:?}, {seen:?}"
        );
        found.held.insert(number, node);
    }
    found
}
