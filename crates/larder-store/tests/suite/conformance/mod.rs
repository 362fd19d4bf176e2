//! Conformance tests for the guarantees that every backend must provide.
//!
//! Each case takes an empty store or catalog and panics if a guarantee is violated. A backend's
//! tests call [`chunk_store`] or [`catalog`] with a function that creates an empty instance.

mod attributes;
mod authors;
mod change_tokens;
mod chunks;
mod commits;
mod drafts;
mod history;
mod locks;
mod names;
mod quota;
mod versioned_records;

use larder_core::{
    ChunkId, ErrorKind, Extent, Location, ManifestRoot, Name, Node, NodeContent, NodeId, NodeKind,
    Result, Timestamp,
};
use larder_store::catalog::{
    Catalog, CatalogChange, Commit, Committed, Counts, Cursor, Durability, Expect, NewNode, Op,
    SizeEstimate,
};
use larder_store::chunks::ChunkStore;
use std::cell::Cell;
use std::sync::Arc;

/// Runs every chunk store case, each on a new store.
pub fn chunk_store<S: ChunkStore + 'static>(mut make: impl FnMut() -> S) {
    shared_chunk_store(|| Arc::new(make()));
}

/// Like `chunk_store`, for a store that is handed out in an `Arc`, as by a
/// [`ProjectStore`](larder_store::ProjectStore).
pub fn shared_chunk_store(mut make: impl FnMut() -> Arc<dyn ChunkStore>) {
    for (name, case) in chunks::CASES {
        println!("{name}");
        case(&*make());
    }
}

/// Runs every catalog case, each on a new catalog.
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
        change_tokens::CASES,
    ];
    for (name, case) in cases.concat() {
        println!("{name}");
        case(&Session {
            catalog: &make(),
            clock: Cell::new(0),
        });
    }
}

const ROOT: NodeId = NodeId::ROOT;

type ChunkCase = (&'static str, fn(&dyn ChunkStore));
type Case = (&'static str, fn(&Session<'_>));

/// One user of a catalog, with a clock that advances by one nanosecond per commit.
struct Session<'a> {
    catalog: &'a dyn Catalog,
    clock: Cell<i64>,
}

impl Session<'_> {
    fn run(&self, ops: Vec<Op>) -> Result<Committed> {
        self.run_if(Vec::new(), ops)
    }

    fn run_if(&self, preconditions: Vec<Expect>, ops: Vec<Op>) -> Result<Committed> {
        self.clock.set(self.clock.get() + 1);
        let now = Timestamp(self.clock.get());
        self.catalog.commit(Commit {
            at: now,
            op_id: None,
            preconditions,
            ops,
            durability: Durability::Power,
        })
    }

    fn apply(&self, op: Op) -> Committed {
        self.run(vec![op]).expect("the operation succeeds")
    }

    /// Asserts that `op` fails without changing anything, and returns the error kind.
    fn expect_rejection(&self, op: Op) -> ErrorKind {
        let before = (self.counts(), self.latest_cursor());
        let kind = self.run(vec![op]).expect_err("the operation fails").kind();
        // Compare changes rather than cursors, because in a database backend even a rejected commit
        // may advance the cursor.
        assert_eq!(
            (self.counts(), self.changes_after(&before.1)),
            (before.0, Vec::new())
        );
        kind
    }

    fn new_id(&self) -> NodeId {
        self.catalog.new_id().expect("an id is reserved")
    }

    fn counts(&self) -> Counts {
        self.catalog.counts().expect("the catalog is readable")
    }

    fn estimate_size(&self) -> SizeEstimate {
        self.catalog
            .estimate_size()
            .expect("the catalog is readable")
    }

    fn latest_cursor(&self) -> Cursor {
        self.catalog
            .latest_cursor()
            .expect("the catalog is readable")
    }

    fn changes_after(&self, cursor: &Cursor) -> Vec<CatalogChange> {
        self.catalog
            .changes(cursor, usize::MAX)
            .expect("the feed is readable")
            .0
    }

    fn create_node(&self, parent: NodeId, text: &str, kind: NodeKind) -> NodeId {
        let id = self.new_id();
        self.apply(create(id, parent, text, kind));
        id
    }

    fn file(&self, parent: NodeId, text: &str) -> NodeId {
        self.create_node(parent, text, NodeKind::File)
    }

    fn folder(&self, parent: NodeId, text: &str) -> NodeId {
        self.create_node(parent, text, NodeKind::Folder)
    }

    fn node(&self, id: NodeId) -> Node {
        self.catalog.node(id).expect("the node exists")
    }

    fn lookup(&self, parent: NodeId, text: &str) -> Option<NodeId> {
        match self.catalog.lookup(parent, &name(text)) {
            Ok(node) => Some(node.id),
            Err(error) => {
                assert_eq!(error.kind(), ErrorKind::NotFound);
                None
            }
        }
    }

    fn names(&self, folder: NodeId) -> Vec<String> {
        let listed = self
            .catalog
            .list(folder, None, usize::MAX)
            .expect("the folder is listed");
        listed.iter().map(|entry| entry.name.to_string()).collect()
    }
}

fn name(text: &str) -> Name {
    Name::new(text).expect("the name is valid")
}

fn location(parent: NodeId, text: &str) -> Location {
    (parent, name(text))
}

fn new_node(id: NodeId, kind: NodeKind) -> NewNode {
    let content = match kind {
        NodeKind::File => NodeContent::File(ManifestRoot::default()),
        NodeKind::Symlink => NodeContent::Target(b"over/there".to_vec()),
        NodeKind::CharDevice | NodeKind::BlockDevice => NodeContent::Device(0x0103),
        NodeKind::Folder | NodeKind::Fifo | NodeKind::Socket => NodeContent::None,
    };
    NewNode {
        id,
        kind,
        mode: 0o640,
        uid: 7,
        gid: 8,
        content,
        mtime: None,
        draft: false,
    }
}

fn create(id: NodeId, parent: NodeId, text: &str, kind: NodeKind) -> Op {
    Op::Create {
        parent,
        name: name(text),
        node: Box::new(new_node(id, kind)),
    }
}

fn manifest_root(size_bytes: u64) -> ManifestRoot {
    let id = ChunkId::from_body(&size_bytes.to_le_bytes());
    let extents = vec![Extent {
        id,
        len_bytes: size_bytes,
    }];
    ManifestRoot {
        size_bytes,
        allocated_bytes: size_bytes,
        depth: 0,
        extents,
    }
}

fn set_content(node: NodeId, size_bytes: u64) -> Op {
    Op::SetContent {
        node,
        root: manifest_root(size_bytes),
        mtime: Timestamp(-5),
        interim: None,
        base: None,
    }
}
