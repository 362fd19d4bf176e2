//! Conformance tests: the promises of every backend.
//!
//! A case takes an empty store or catalog and panics where a promise is broken. A backend's tests call
//! [`chunk_store`] or [`catalog`] with a function that makes an empty one.

mod attributes;
mod authors;
mod chunks;
mod commits;
mod drafts;
mod history;
mod locks;
mod names;
mod quota;
mod stamps;
mod versioned_records;

use larder_core::{
    ChunkId, ErrorKind, Extent, Head, Location, Name, Node, NodeContent, NodeId, NodeKind, Result, Timestamp,
};
use larder_store::catalog::{
    Catalog, CatalogChange, Commit, Committed, Counts, Cursor, Durability, Expect, KnownSize, NewNode, Op,
};
use larder_store::chunks::ChunkStore;
use std::cell::Cell;
use std::sync::Arc;

/// Runs every case of a chunk store, each on a new one.
pub fn chunk_store<S: ChunkStore + 'static>(mut make: impl FnMut() -> S) {
    shared_chunk_store(|| Arc::new(make()));
}

/// Does the same for a chunk store that its maker shares, as a [`ProjectStore`](larder_store::ProjectStore)
/// does.
pub fn shared_chunk_store(mut make: impl FnMut() -> Arc<dyn ChunkStore>) {
    for (name, case) in chunks::CASES {
        println!("{name}");
        case(&*make());
    }
}

/// Runs every case of a catalog, each on a new one.
pub fn catalog<C: Catalog>(mut make: impl FnMut() -> C) {
    let cases = [
        names::CASES,
        attributes::CASES,
        history::CASES,
        authors::CASES,
        drafts::CASES,
        commits::CASES,
        locks::CASES,
        versioned_records::CASES,
        quota::CASES,
        stamps::CASES,
    ];
    for (name, case) in cases.concat() {
        println!("{name}");
        case(&Session { catalog: &make(), clock: Cell::new(0) });
    }
}

const ROOT: NodeId = NodeId::ROOT;

type ChunkCase = (&'static str, fn(&dyn ChunkStore));
type Case = (&'static str, fn(&Session<'_>));

/// One user of a catalog, with a clock that goes on by one nanosecond a commit.
struct Session<'a> {
    catalog: &'a dyn Catalog,
    clock: Cell<i64>,
}

impl Session<'_> {
    fn run(&self, ops: Vec<Op>) -> Result<Committed> {
        self.run_if(Vec::new(), ops)
    }

    fn run_if(&self, expect: Vec<Expect>, ops: Vec<Op>) -> Result<Committed> {
        self.clock.set(self.clock.get() + 1);
        let at = Timestamp(self.clock.get());
        self.catalog.commit(Commit { at, op_id: None, expect, ops, durability: Durability::Power })
    }

    fn done(&self, op: Op) -> Committed {
        self.run(vec![op]).expect("the operation succeeds")
    }

    /// The kind that `op` fails with; nothing has changed then.
    fn refused(&self, op: Op) -> ErrorKind {
        let before = (self.counts(), self.now());
        let kind = self.run(vec![op]).expect_err("the operation fails").kind();
        // The end of the feed may have moved on: a database numbers refused commits, too.
        assert_eq!((self.counts(), self.changes_after(&before.1)), (before.0, Vec::new()));
        kind
    }

    fn new_id(&self) -> NodeId {
        self.catalog.new_id().expect("an id is reserved")
    }

    fn counts(&self) -> Counts {
        self.catalog.counts().expect("the catalog answers")
    }

    fn known_size(&self) -> KnownSize {
        self.catalog.known_size().expect("the catalog answers")
    }

    fn now(&self) -> Cursor {
        self.catalog.now().expect("the catalog answers")
    }

    fn changes_after(&self, cursor: &Cursor) -> Vec<CatalogChange> {
        self.catalog.changes(cursor, usize::MAX).expect("the feed is readable").0
    }

    fn make(&self, parent: NodeId, text: &str, kind: NodeKind) -> NodeId {
        let id = self.new_id();
        self.done(create(id, parent, text, kind));
        id
    }

    fn file(&self, parent: NodeId, text: &str) -> NodeId {
        self.make(parent, text, NodeKind::File)
    }

    fn folder(&self, parent: NodeId, text: &str) -> NodeId {
        self.make(parent, text, NodeKind::Folder)
    }

    fn node(&self, id: NodeId) -> Node {
        self.catalog.node(id).expect("the node exists")
    }

    fn at(&self, parent: NodeId, text: &str) -> Option<NodeId> {
        match self.catalog.lookup(parent, &name(text)) {
            Ok(node) => Some(node.id),
            Err(error) => {
                assert_eq!(error.kind(), ErrorKind::NotFound);
                None
            }
        }
    }

    fn names(&self, folder: NodeId) -> Vec<String> {
        let listed = self.catalog.list(folder, None, usize::MAX).expect("the folder is listed");
        listed.iter().map(|entry| entry.name.to_string()).collect()
    }
}

fn name(text: &str) -> Name {
    Name::new(text).expect("the name is valid")
}

fn place(parent: NodeId, text: &str) -> Location {
    (parent, name(text))
}

fn new_node(id: NodeId, kind: NodeKind) -> NewNode {
    let content = match kind {
        NodeKind::File => NodeContent::File(Head::default()),
        NodeKind::Symlink => NodeContent::Target(b"over/there".to_vec()),
        NodeKind::CharDevice | NodeKind::BlockDevice => NodeContent::Device(0x0103),
        NodeKind::Folder | NodeKind::Fifo | NodeKind::Socket => NodeContent::None,
    };
    NewNode { id, kind, mode: 0o640, uid: 7, gid: 8, content, mtime: None, draft: false }
}

fn create(id: NodeId, parent: NodeId, text: &str, kind: NodeKind) -> Op {
    Op::Create { parent, name: name(text), node: Box::new(new_node(id, kind)) }
}

fn head(size_bytes: u64) -> Head {
    let id = ChunkId::from_body(&size_bytes.to_le_bytes());
    let extents = vec![Extent { id, len_bytes: size_bytes }];
    Head { size_bytes, allocated_bytes: size_bytes, depth: 0, extents }
}

fn set_content(node: NodeId, size_bytes: u64) -> Op {
    Op::SetContent { node, head: head(size_bytes), mtime: Timestamp(-5), interim: None, base: None }
}
