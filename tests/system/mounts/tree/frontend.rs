//! The interface through which the test accesses a drive.

use larder_core::{ErrorKind, Name, NodeKind};
use larder_testkit::tree_model::Op;
use std::collections::BTreeMap;

/// Metadata of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeStat {
    pub number: u64,
    pub kind: NodeKind,
    pub nlink: u32,
    pub size_bytes: u64,
}

/// A way to access a drive: directly or through the kernel.
pub trait Frontend: Sync {
    /// A reference to a node that does not depend on its names, like a file descriptor.
    type Handle: Sync;

    /// Creates an empty folder for one history.
    fn new_folder(&self) -> Self::Handle;

    /// Returns a reference to the node `name` in `folder`.
    fn open(&self, folder: &Self::Handle, name: &Name) -> Self::Handle;

    /// Returns the metadata of a node.
    fn stat(&self, node: &Self::Handle) -> NodeStat;

    /// Returns the names in a folder, with the numbers of their nodes.
    fn names(&self, folder: &Self::Handle) -> BTreeMap<Name, u64>;

    /// Runs `op`, looking up the nodes that it refers to in `handles`. Returns the number of the
    /// affected node, if the call reports it.
    fn call(
        &self,
        handles: &BTreeMap<u64, Self::Handle>,
        op: &Op,
    ) -> Result<Option<u64>, ErrorKind>;
}

/// A snapshot of a tree, as read by `walk`.
pub struct Snapshot<H> {
    pub root: u64,
    pub nodes: BTreeMap<u64, (NodeStat, BTreeMap<Name, u64>)>,
    pub handles: BTreeMap<u64, H>,
}

/// Reads everything below `root`, while no other thread changes it.
pub fn walk<D: Frontend>(frontend: &D, root: D::Handle) -> Snapshot<D::Handle> {
    let stat = frontend.stat(&root);
    let number = stat.number;
    let mut snapshot = Snapshot {
        root: number,
        nodes: BTreeMap::new(),
        handles: BTreeMap::new(),
    };
    let mut pending = vec![(stat, root)];
    while let Some((stat, node)) = pending.pop() {
        let number = stat.number;
        let names = if stat.kind == NodeKind::Folder {
            frontend.names(&node)
        } else {
            BTreeMap::new()
        };
        for (name, listed) in &names {
            let child = frontend.open(&node, name);
            let stat = frontend.stat(&child);
            assert_eq!(stat.number, *listed, "{name}: listing and lookup differ");
            pending.push((stat, child));
        }
        let before = snapshot.nodes.insert(number, (stat.clone(), names));
        assert!(
            before
                .as_ref()
                .is_none_or(|before| before.0 == stat && stat.kind != NodeKind::Folder),
            "found twice, and not as the same file: {before:?}, {stat:?}"
        );
        snapshot.handles.insert(number, node);
    }
    snapshot
}
