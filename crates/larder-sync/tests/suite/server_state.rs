//! What the catalog of a device keeps of nodes that its server has deleted, has moved or cannot read.

use larder_core::{Head, Name, Node, NodeContent, NodeId, NodeKind, Result, Timestamp};
use larder_protocol::RemoteChange;
use larder_store::catalog::{NewNode, NodeWithXattrs, Unlink, XattrMode};
use larder_store::kv_catalog::Txn;
use larder_store::memory::MemoryKv;
use larder_store::{Commit, Durability, KvCatalog, Op};
use larder_sync::outbox::{MirrorStore, adopt};
use std::cell::Cell;
use std::sync::Arc;

const ROOT: NodeId = NodeId::ROOT;

/// A store, and the time of its last commit.
struct Fixture(MirrorStore, Cell<i64>);

impl Fixture {
    fn new() -> Self {
        let catalog = KvCatalog::open(MemoryKv::default(), Timestamp(0), (0, 0)).expect("the catalog opens");
        Self(MirrorStore::new(Arc::new(catalog)), Cell::new(0))
    }

    fn now(&self) -> Timestamp {
        Timestamp(self.1.replace(self.1.get() + 1) + 1)
    }

    fn edit(&self, edit: impl FnOnce(&mut Txn<'_>) -> Result<()>) {
        self.0.edit(self.now(), Durability::Process, edit).expect("the change is committed");
    }

    /// Applies an operation as if the server had it, too.
    fn run(&self, op: Op) {
        self.edit(|txn| txn.apply(op));
    }

    /// Commits an operation of this device.
    fn run_local(&self, op: Op) {
        let commit = Commit {
            at: self.now(),
            op_id: None,
            expect: Vec::new(),
            ops: vec![op],
            durability: Durability::Process,
        };
        self.0.commit(commit).expect("the change is committed");
    }

    fn adopt(&self, change: RemoteChange) {
        self.edit(|txn| adopt(txn, change));
    }

    fn new_id(&self) -> NodeId {
        self.0.catalog().new_id().expect("an id is reserved")
    }

    fn make(&self, parent: NodeId, text: &str, kind: NodeKind) -> NodeId {
        let id = self.new_id();
        self.run(create(id, parent, text, kind));
        id
    }

    /// Purges the whole history, and returns the number of nodes that are left.
    fn purge(&self) -> u64 {
        let before = Timestamp(i64::MAX);
        self.run_local(Op::PurgeHistory { before, interim_before: before, limit: 100 });
        self.0.catalog().counts().expect("the catalog answers").nodes
    }
}

fn name(text: &str) -> Name {
    Name::new(text).expect("the name is valid")
}

fn create(id: NodeId, parent: NodeId, text: &str, kind: NodeKind) -> Op {
    let content = if kind == NodeKind::File { NodeContent::File(Head::default()) } else { NodeContent::None };
    let node =
        Box::new(NewNode { id, kind, mode: 0o644, uid: 1, gid: 1, content, mtime: None, draft: false });
    Op::Create { parent, name: name(text), node }
}

#[test]
fn a_folder_is_purged_with_a_file_that_was_deleted_twice() {
    let f = Fixture::new();
    let top = f.make(ROOT, "top", NodeKind::Folder);
    let file = f.make(top, "file", NodeKind::File);
    let there = Box::new(NodeWithXattrs::new(f.0.catalog().node(file).expect("the file exists"), Vec::new()));
    // The server has restored it in between.
    for node in [None, Some(there), None] {
        f.adopt(RemoteChange::Name { parent: top, name: name("file"), node });
    }
    f.run(Op::Unlink { parent: ROOT, name: name("top"), what: Unlink::Tree });
    assert_eq!(f.purge(), 1, "only the root is left");
}

#[test]
fn folders_are_purged_although_they_form_a_cycle() {
    let f = Fixture::new();
    let outer = f.make(ROOT, "outer", NodeKind::Folder);
    let inner = f.make(outer, "inner", NodeKind::Folder);
    // The server has moved both, and the device learns only of one move before they are deleted.
    let node = f.0.catalog().node(outer).expect("the folder exists");
    let node = Node { parent: inner, version: node.version + 1, ..node };
    let moved = Some(Box::new(NodeWithXattrs::new(node, Vec::new())));
    f.adopt(RemoteChange::Name { parent: inner, name: name("outer"), node: moved });
    f.adopt(RemoteChange::Gone(inner));
    assert_eq!(f.purge(), 1, "only the root is left");
}

#[test]
fn a_file_that_moves_to_a_name_in_use_here_is_not_removed() {
    for is_new_first in [false, true] {
        let f = Fixture::new();
        let file = f.make(ROOT, "a", NodeKind::File);
        let own = create(f.new_id(), ROOT, "b", NodeKind::File);
        f.run_local(own);
        let node = f.0.catalog().node(file).expect("the file exists");
        let node = Node { name: Some(name("b")), version: node.version + 1, ..node };
        let moved = Some(Box::new(NodeWithXattrs::new(node, Vec::new())));
        let adopt = |text: &str, node| {
            f.adopt(RemoteChange::Name { parent: ROOT, name: name(text), node });
        };
        // The server reports both names, in either order.
        let mut news = [("a", None), ("b", moved.clone())];
        if is_new_first {
            news.reverse();
        }
        news.into_iter().for_each(|(text, node)| adopt(text, node));
        assert_eq!(f.0.catalog().node(file).expect("the file exists").nlink, 1, "{is_new_first}");
        // It appears when the name becomes free, and goes with it.
        let gone = Op::Unlink { parent: ROOT, name: name("b"), what: Unlink::File };
        f.run_local(gone);
        adopt("b", moved);
        assert_eq!(
            f.0.catalog().lookup(ROOT, &name("b")).expect("the name exists").id,
            file,
            "{is_new_first}"
        );
        adopt("b", None);
        assert_eq!(f.0.catalog().node(file).expect("the file is in the history").nlink, 0, "{is_new_first}");
    }
}

#[test]
fn a_device_keeps_attributes_that_are_damaged_at_the_server() {
    let f = Fixture::new();
    let file = f.make(ROOT, "file", NodeKind::File);
    let set = |name: &[u8]| {
        let value = Some(b"1".to_vec());
        Op::SetXattr { node: file, name: name.to_vec(), value, mode: XattrMode::Any }
    };
    f.run(set(b"user.a"));
    f.run(set(b"user.b"));
    let described = NodeWithXattrs::new(f.0.catalog().node(file).expect("the file exists"), Vec::new());
    let node = Box::new(NodeWithXattrs { damaged: vec![b"user.a".to_vec()], ..described });
    f.adopt(RemoteChange::Node(node));
    assert_eq!(f.0.catalog().xattrs(file).expect("the names are readable"), [b"user.a"]);
}
