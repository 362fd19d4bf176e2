//! Tests what a device's catalog keeps of nodes that the server has deleted, has moved or cannot
//! read.

use larder_core::{ManifestRoot, Name, Node, NodeContent, NodeId, NodeKind, Result, Timestamp};
use larder_device_proto::RemoteChange;
use larder_store::catalog::{NewNode, NodeWithXattrs, Unlink, XattrMode};
use larder_store::kv_catalog::Txn;
use larder_store::memory::MemoryKv;
use larder_store::{Commit, Durability, KvCatalog, Op};
use larder_sync::outbox::{MirrorStore, apply_remote};
use std::cell::Cell;
use std::sync::Arc;

const ROOT: NodeId = NodeId::ROOT;

/// A mirror store and the time of its last commit.
struct Fixture(MirrorStore, Cell<i64>);

impl Fixture {
    fn new() -> Self {
        let catalog =
            KvCatalog::open(MemoryKv::default(), Timestamp(0), (0, 0)).expect("the catalog opens");
        Self(MirrorStore::new(Arc::new(catalog)), Cell::new(0))
    }

    fn now(&self) -> Timestamp {
        Timestamp(self.1.replace(self.1.get() + 1) + 1)
    }

    fn edit(&self, edit: impl FnOnce(&mut Txn<'_>) -> Result<()>) {
        self.0
            .edit(self.now(), Durability::Process, edit)
            .expect("the change is committed");
    }

    /// Applies an operation as if the server had already applied it.
    fn run(&self, op: Op) {
        self.edit(|txn| txn.apply(op));
    }

    /// Commits a local operation of this device.
    fn run_local(&self, op: Op) {
        let commit = Commit {
            at: self.now(),
            op_id: None,
            preconditions: Vec::new(),
            ops: vec![op],
            durability: Durability::Process,
        };
        self.0.commit(commit).expect("the change is committed");
    }

    fn apply_server_change(&self, change: RemoteChange) {
        self.edit(|txn| apply_remote(txn, change));
    }

    fn new_id(&self) -> NodeId {
        self.0.catalog().new_id().expect("an id is reserved")
    }

    fn create_node(&self, parent: NodeId, text: &str, kind: NodeKind) -> NodeId {
        let id = self.new_id();
        self.run(create(id, parent, text, kind));
        id
    }

    /// Purges all history and returns the number of remaining nodes.
    fn purge(&self) -> u64 {
        let before = Timestamp(i64::MAX);
        self.run_local(Op::PurgeHistory {
            before,
            interim_before: before,
            limit: 100,
        });
        self.0
            .catalog()
            .counts()
            .expect("the catalog is readable")
            .nodes
    }
}

fn name(text: &str) -> Name {
    Name::new(text).expect("the name is valid")
}

fn create(id: NodeId, parent: NodeId, text: &str, kind: NodeKind) -> Op {
    let content = if kind == NodeKind::File {
        NodeContent::File(ManifestRoot::default())
    } else {
        NodeContent::None
    };
    let node = Box::new(NewNode {
        id,
        kind,
        mode: 0o644,
        uid: 1,
        gid: 1,
        content,
        mtime: None,
        draft: false,
    });
    Op::Create {
        parent,
        name: name(text),
        node,
    }
}

#[test]
fn a_folder_is_purged_with_a_file_that_was_deleted_twice() {
    let fixture = Fixture::new();
    let top = fixture.create_node(ROOT, "top", NodeKind::Folder);
    let file = fixture.create_node(top, "file", NodeKind::File);
    let remote = Box::new(NodeWithXattrs::new(
        fixture.0.catalog().node(file).expect("the file exists"),
        Vec::new(),
    ));
    // The server restored the file between the two deletions.
    for node in [None, Some(remote), None] {
        fixture.apply_server_change(RemoteChange::Name {
            parent: top,
            name: name("file"),
            node,
        });
    }
    fixture.run(Op::Unlink {
        parent: ROOT,
        name: name("top"),
        mode: Unlink::Tree,
    });
    assert_eq!(fixture.purge(), 1, "only the root is left");
}

#[test]
fn folders_that_form_a_cycle_are_purged() {
    let fixture = Fixture::new();
    let outer = fixture.create_node(ROOT, "outer", NodeKind::Folder);
    let inner = fixture.create_node(outer, "inner", NodeKind::Folder);
    // The server moved both folders, but the device learns of only one move before they are
    // deleted.
    let node = fixture.0.catalog().node(outer).expect("the folder exists");
    let node = Node {
        parent: inner,
        version: node.version + 1,
        ..node
    };
    let moved = Some(Box::new(NodeWithXattrs::new(node, Vec::new())));
    fixture.apply_server_change(RemoteChange::Name {
        parent: inner,
        name: name("outer"),
        node: moved,
    });
    fixture.apply_server_change(RemoteChange::Gone(inner));
    assert_eq!(fixture.purge(), 1, "only the root is left");
}

#[test]
fn a_node_that_is_gone_frees_its_name_although_an_unsent_step_mentions_that_name() {
    let kinds = [NodeKind::Folder, NodeKind::File];
    for (kind, last_name) in kinds
        .into_iter()
        .flat_map(|kind| [(kind, "a"), (kind, "b")])
    {
        let fixture = Fixture::new();
        fixture.create_node(ROOT, "a", NodeKind::File);
        fixture.run_local(Op::Unlink {
            parent: ROOT,
            name: name("a"),
            mode: Unlink::File,
        });
        let theirs = fixture.create_node(ROOT, "a", kind);
        let node = fixture.0.catalog().node(theirs).expect("the node exists");
        let node = Node {
            name: Some(name(last_name)),
            version: node.version + 1,
            ..node
        };
        fixture.apply_server_change(RemoteChange::Name {
            parent: ROOT,
            name: name(last_name),
            node: Some(Box::new(NodeWithXattrs::new(node, Vec::new()))),
        });
        fixture.apply_server_change(RemoteChange::Gone(theirs));

        let ours = fixture.new_id();
        fixture.run_local(create(ours, ROOT, "a", kind));
        let found = fixture.0.catalog().lookup(ROOT, &name("a"));
        assert_eq!(found.expect("the name exists").id, ours);
    }
}

#[test]
fn file_moved_to_a_locally_taken_name_is_not_removed() {
    for reports_new_name_first in [false, true] {
        let fixture = Fixture::new();
        let file = fixture.create_node(ROOT, "a", NodeKind::File);
        let create_local = create(fixture.new_id(), ROOT, "b", NodeKind::File);
        fixture.run_local(create_local);
        let node = fixture.0.catalog().node(file).expect("the file exists");
        let node = Node {
            name: Some(name("b")),
            version: node.version + 1,
            ..node
        };
        let moved = Some(Box::new(NodeWithXattrs::new(node, Vec::new())));
        let adopt = |text: &str, node| {
            fixture.apply_server_change(RemoteChange::Name {
                parent: ROOT,
                name: name(text),
                node,
            });
        };
        // The server reports both names, in either order.
        let mut changes = [("a", None), ("b", moved.clone())];
        if reports_new_name_first {
            changes.reverse();
        }
        changes
            .into_iter()
            .for_each(|(text, node)| adopt(text, node));
        assert_eq!(
            fixture
                .0
                .catalog()
                .node(file)
                .expect("the file exists")
                .nlink,
            1,
            "{reports_new_name_first}"
        );
        // The file appears once the name is free, and is unlinked when the server removes that
        // name.
        let unlink = Op::Unlink {
            parent: ROOT,
            name: name("b"),
            mode: Unlink::File,
        };
        fixture.run_local(unlink);
        adopt("b", moved);
        assert_eq!(
            fixture
                .0
                .catalog()
                .lookup(ROOT, &name("b"))
                .expect("the name exists")
                .id,
            file,
            "{reports_new_name_first}"
        );
        adopt("b", None);
        assert_eq!(
            fixture
                .0
                .catalog()
                .node(file)
                .expect("the file is in the history")
                .nlink,
            0,
            "{reports_new_name_first}"
        );
    }
}

#[test]
fn keeps_xattrs_that_are_corrupt_on_the_server() {
    let fixture = Fixture::new();
    let file = fixture.create_node(ROOT, "file", NodeKind::File);
    let set = |name: &[u8]| {
        let value = Some(b"1".to_vec());
        Op::SetXattr {
            node: file,
            name: name.to_vec(),
            value,
            mode: XattrMode::Any,
        }
    };
    fixture.run(set(b"user.a"));
    fixture.run(set(b"user.b"));
    let described = NodeWithXattrs::new(
        fixture.0.catalog().node(file).expect("the file exists"),
        Vec::new(),
    );
    let node = Box::new(NodeWithXattrs {
        damaged: vec![b"user.a".to_vec()],
        ..described
    });
    fixture.apply_server_change(RemoteChange::Node(node));
    assert_eq!(
        fixture
            .0
            .catalog()
            .xattrs(file)
            .expect("the names are readable"),
        [b"user.a"]
    );
}
