//! The catalog's guarantees, tested over the memory index. The conformance suite runs on every backend.

mod borrowed;
mod large;
mod locks;
mod quota;
mod records;
mod stamps;

use borrowed::Borrowed;
use larder_core::{
    ChunkId, ErrorKind, Extent, FILE_MAX_BYTES, Head, Name, NodeContent, NodeId, NodeKind, ProjectNumber,
    Timestamp, manifest,
};
use larder_store::catalog::{CatalogHistory, CatalogOverview, Counts, NewNode, Replace, Unlink};
use larder_store::faulty::{Faults, Faulty, StoreCall};
use larder_store::memory::{MemoryChunks, MemoryKv};
use larder_store::{Catalog, ChunkStore, Commit, Committed, Durability, Expect, KvCatalog, Op};
use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

struct Fixture(KvCatalog, std::cell::Cell<i64>);

impl Fixture {
    fn new() -> Self {
        let catalog = KvCatalog::open(MemoryKv::default(), Timestamp(0), (0, 0)).expect("the catalog opens");
        Fixture(catalog, std::cell::Cell::new(0))
    }

    /// Opens a second catalog over the same index, as after a restart. Also returns the number of its reads.
    fn reopen(&self) -> (KvCatalog, Arc<AtomicUsize>) {
        let index = Borrowed::of(self.0.kv());
        let reads = index.looks.clone();
        (KvCatalog::open(index, Timestamp(99), (0, 0)).expect("the catalog is reopened"), reads)
    }

    fn run(&self, ops: Vec<Op>) -> larder_core::Result<Committed> {
        self.1.set(self.1.get() + 1);
        let at = Timestamp(self.1.get());
        self.0.commit(Commit { at, op_id: None, expect: Vec::new(), ops, durability: Durability::Process })
    }

    fn new_id(&self) -> NodeId {
        self.0.new_id().expect("an id is reserved")
    }

    fn counts(&self) -> Counts {
        self.0.counts().expect("the catalog answers")
    }

    fn make(&self, parent: NodeId, text: &str, kind: NodeKind) -> NodeId {
        let id = self.new_id();
        self.run(vec![create(id, parent, text, kind, false)]).expect("the change is committed");
        id
    }

    fn purge(&self, limit: usize) -> usize {
        let before = Timestamp(i64::MAX);
        self.run(vec![Op::PurgeHistory { before, interim_before: before, limit }])
            .expect("the change is committed")
            .purged
    }
}

fn name(text: &str) -> Name {
    Name::new(text).expect("the name is valid")
}

fn create(id: NodeId, parent: NodeId, text: &str, kind: NodeKind, draft: bool) -> Op {
    let content = if kind == NodeKind::File { NodeContent::File(Head::default()) } else { NodeContent::None };
    let node = Box::new(NewNode { id, kind, mode: 0o644, uid: 1, gid: 1, content, mtime: None, draft });
    Op::Create { parent, name: name(text), node }
}

fn head(size_bytes: u64) -> Head {
    let id = larder_core::ChunkId::from_body(&size_bytes.to_le_bytes());
    Head {
        size_bytes,
        allocated_bytes: size_bytes,
        depth: 0,
        extents: vec![Extent { id, len_bytes: size_bytes }],
    }
}

const ROOT: NodeId = NodeId::ROOT;

#[test]
fn failed_commit_changes_nothing() {
    let f = Fixture::new();
    let id = f.new_id();
    let error = f.run(vec![
        create(id, ROOT, "a", NodeKind::File, false),
        Op::Unlink { parent: ROOT, name: name("missing"), what: Unlink::File },
    ]);
    assert_eq!(error.expect_err("nothing to unlink").kind(), ErrorKind::NotFound);
    assert_eq!(f.0.lookup(ROOT, &name("a")).expect_err("not created").kind(), ErrorKind::NotFound);
    assert_eq!(f.counts().nodes, 1);
}

#[test]
fn replaced_content_is_a_version_until_the_history_is_purged() {
    let f = Fixture::new();
    let id = f.make(ROOT, "a", NodeKind::File);
    for size in [10, 20, 30] {
        f.run(vec![Op::SetContent {
            node: id,
            head: head(size),
            mtime: Timestamp(size as i64),
            interim: None,
            base: None,
        }])
        .expect("the change is committed");
    }
    let sizes: Vec<u64> =
        f.0.versions(id).expect("there are versions").iter().map(|v| v.node.size_bytes()).collect();
    assert_eq!(sizes, [10, 20]);
    assert_eq!(f.purge(100), 2);
    assert_eq!(f.0.versions(id).expect("there are versions"), []);
    assert_eq!(f.0.node(id).expect("the file is kept").size_bytes(), 30);
}

#[test]
fn undelete_restores_a_whole_tree() {
    let f = Fixture::new();
    let top = f.make(ROOT, "top", NodeKind::Folder);
    let sub = f.make(top, "sub", NodeKind::Folder);
    f.make(sub, "file", NodeKind::File);
    f.run(vec![Op::Unlink { parent: ROOT, name: name("top"), what: Unlink::Tree }])
        .expect("the change is committed");
    assert!(f.0.lookup(ROOT, &name("top")).is_err());
    assert_eq!(f.0.deleted(ROOT, Some(&name("top"))).expect("the history is readable").len(), 1);
    f.run(vec![Op::Undelete { node: top, to: (ROOT, name("back")) }]).expect("the change is committed");
    assert_eq!(f.0.node(top).expect("the folder is back").nlink, 3);
    assert!(f.0.lookup(sub, &name("file")).is_ok());
    assert_eq!(f.0.deleted(ROOT, None).expect("the history is readable"), []);
    f.run(vec![Op::Unlink { parent: ROOT, name: name("back"), what: Unlink::Tree }])
        .expect("the change is committed");
    let without_sub = Op::Unlink { parent: top, name: name("sub"), what: Unlink::Tree };
    f.run(vec![without_sub, Op::Undelete { node: top, to: (ROOT, name("back")) }])
        .expect("the change is committed");
    assert_eq!(f.0.node(top).expect("the folder is back").nlink, 2);
}

#[test]
fn purge_in_small_steps_keeps_only_files_linked_elsewhere() {
    let f = Fixture::new();
    let top = f.make(ROOT, "top", NodeKind::Folder);
    for i in 0..20 {
        let sub = f.make(top, &format!("sub{i}"), NodeKind::Folder);
        f.make(sub, "file", NodeKind::File);
    }
    let linked = f.make(top, "linked", NodeKind::File);
    f.run(vec![Op::Link { node: linked, parent: ROOT, name: name("other") }])
        .expect("the change is committed");
    f.run(vec![Op::Unlink { parent: ROOT, name: name("top"), what: Unlink::Tree }])
        .expect("the change is committed");
    while f.purge(3) > 0 {}
    assert_eq!(f.counts(), Counts { nodes: 2, allocated_bytes: 0 });
    assert_eq!(f.0.node(linked).expect("it has another name").nlink, 1);
}

#[test]
fn drafts_do_not_survive_a_restart() {
    let f = Fixture::new();
    let kept = f.new_id();
    let lost = f.new_id();
    let folder = f.new_id();
    f.run(vec![create(folder, ROOT, "folder", NodeKind::Folder, true)]).expect("the change is committed");
    f.make(folder, "inside", NodeKind::File);
    f.run(vec![create(kept, ROOT, "kept", NodeKind::File, true)]).expect("the change is committed");
    f.run(vec![create(lost, ROOT, "lost", NodeKind::File, true)]).expect("the change is committed");
    f.run(vec![Op::SetContent { node: kept, head: head(0), mtime: Timestamp(0), interim: None, base: None }])
        .expect("the change is committed");
    let (again, _) = f.reopen();
    assert!(!again.lookup(ROOT, &name("kept")).expect("the file is published").draft);
    assert_eq!(again.lookup(ROOT, &name("lost")).expect_err("the name is gone").kind(), ErrorKind::NotFound);
    assert_eq!(again.deleted(ROOT, None).expect("the history is readable"), [], "no user has seen them");
    assert_ne!(again.new_id().expect("an id is reserved"), lost);
}

#[test]
fn folders_cannot_move_into_themselves_but_may_replace_a_parent() {
    let f = Fixture::new();
    let a = f.make(ROOT, "a", NodeKind::Folder);
    let b = f.make(a, "b", NodeKind::Folder);
    let into_itself = Op::Rename { from: (ROOT, name("a")), to: (b, name("a")), replace: Replace::Posix };
    assert_eq!(f.run(vec![into_itself]).expect_err("a cycle is refused").kind(), ErrorKind::Invalid);
    let over_parent = Op::Rename { from: (a, name("b")), to: (ROOT, name("a")), replace: Replace::Tree };
    f.run(vec![over_parent]).expect("moved up");
    assert_eq!(f.0.lookup(ROOT, &name("a")).expect("node exists").id, b);
    assert_eq!(f.0.node(ROOT).expect("the root exists").nlink, 3);
}

#[test]
fn repeated_operation_id_changes_nothing() {
    let f = Fixture::new();
    let id = f.new_id();
    let commit = Commit {
        at: Timestamp(1),
        op_id: Some(larder_core::OpId(7)),
        expect: Vec::new(),
        ops: vec![create(id, ROOT, "a", NodeKind::File, false)],
        durability: Durability::Power,
    };
    assert_eq!(f.0.commit(commit.clone()).expect("the commit succeeds").changes.len(), 1);
    assert_eq!(f.0.commit(commit).expect("the retry succeeds").changes, []);
}

fn chain(f: &Fixture, top: NodeId, text: &str, folders: usize) -> NodeId {
    (0..folders).fold(top, |at, _| f.make(at, text, NodeKind::Folder))
}

#[test]
#[ignore = "slow; tests/run runs it"]
fn no_tree_gets_deeper_than_the_longest_path() {
    let f = Fixture::new();
    let deep = f.make(ROOT, "deep", NodeKind::Folder);
    let bottom = larder_core::name::DEPTH_MAX - 1;
    let low = chain(&f, deep, "d", bottom - 1);
    let file = f.make(low, "a file has a path", NodeKind::File);
    let at = Timestamp(0);
    let expect = vec![Expect::Alive(file)];
    let durability = Durability::Process;
    let change = Commit { at, op_id: None, expect, ops: Vec::new(), durability };
    f.0.commit(change).expect("a device can change the file");
    let too_deep = f.run(vec![create(f.new_id(), low, "d", NodeKind::Folder, false)]);
    assert_eq!(too_deep.expect_err("files need one more level").kind(), ErrorKind::Invalid);
    // Two trees, each of which is allowed.
    let other = f.make(ROOT, "other", NodeKind::Folder);
    let half = chain(&f, other, "o", bottom / 2);
    let to = || (half, name("deep"));
    let rename = Op::Rename { from: (ROOT, name("deep")), to: to(), replace: Replace::Posix };
    assert_eq!(f.run(vec![rename]).expect_err("both trees together are too deep").kind(), ErrorKind::Invalid);
    f.make(half, "swapped", NodeKind::Folder);
    let exchange = Op::Exchange { a: (ROOT, name("deep")), b: (half, name("swapped")) };
    assert_eq!(f.run(vec![exchange]).expect_err("an exchange is checked, too").kind(), ErrorKind::Invalid);
    f.run(vec![Op::Unlink { parent: ROOT, name: name("deep"), what: Unlink::Tree }])
        .expect("the change is committed");
    let back = |to| f.run(vec![Op::Undelete { node: deep, to }]);
    assert_eq!(back(to()).expect_err("an undelete is checked, too").kind(), ErrorKind::Invalid);
    back((ROOT, name("deep"))).expect("undeleted to its old place");
    // It is restored from a deleted folder, and its link count says that it is still there.
    let above = f.make(ROOT, "above", NodeKind::Folder);
    let down =
        Op::Rename { from: (ROOT, name("other")), to: (above, name("other")), replace: Replace::Posix };
    f.run(vec![down, Op::Unlink { parent: ROOT, name: name("above"), what: Unlink::Tree }])
        .expect("the change is committed");
    let revive = |to| f.run(vec![Op::Revive { node: other, to }]);
    assert_eq!(revive((low, name("o"))).expect_err("the tree is too deep").kind(), ErrorKind::Invalid);
    revive((ROOT, name("other"))).expect("it fits");
    let up = Op::Rename { from: (ROOT, name("other")), to: (ROOT, name("else")), replace: Replace::Posix };
    f.run(vec![up]).expect("the depth does not change");
}

#[test]
fn creating_folders_needs_the_same_lookups_at_any_depth() {
    const FOLDERS: usize = 100;
    let f = Fixture::new();
    let low = chain(&f, ROOT, "d", 1000);
    let (again, reads) = f.reopen();
    let mut ops = Vec::new();
    for text in 0..FOLDERS {
        let outer = again.new_id().expect("an id is reserved");
        let inner = again.new_id().expect("an id is reserved");
        ops.push(create(outer, low, &text.to_string(), NodeKind::Folder, false));
        ops.push(create(inner, outer, "in it", NodeKind::Folder, false));
    }
    let before = reads.load(Ordering::Relaxed);
    let at = Timestamp(100);
    again
        .commit(Commit { at, op_id: None, expect: Vec::new(), ops, durability: Durability::Process })
        .expect("node was created");
    let looks = reads.load(Ordering::Relaxed) - before;
    // One read for the folder above each, and the outer names: what is in a new folder is new, too.
    assert!(looks < 1000 + 2 * FOLDERS, "{looks} lookups");
}

#[test]
fn the_total_size_never_makes_a_change_fail() {
    let f = Fixture::new();
    let files = ["a", "b", "c"].map(|text| f.make(ROOT, text, NodeKind::File));
    let set = |node, size_bytes| {
        let mtime = Timestamp(0);
        let head = head(size_bytes);
        f.run(vec![Op::SetContent { node, head, mtime, interim: None, base: None }])
            .expect("the change is committed");
    };
    files.iter().for_each(|file| set(*file, FILE_MAX_BYTES));
    let small = f.make(ROOT, "small", NodeKind::File);
    set(small, 5);
    assert_eq!(f.counts().allocated_bytes, u64::MAX);
    assert_eq!(f.0.recount().expect("the catalog is counted"), None);
    // A restart keeps the part of the sum that exceeds 64 bits.
    let (again, _) = f.reopen();
    assert_eq!(again.recount().expect("the catalog is counted"), None);
    files.iter().for_each(|file| set(*file, 1));
    assert_eq!(f.counts().allocated_bytes, 8, "removed files count as much as added ones");
}

#[test]
fn files_larger_than_any_offset_are_refused() {
    let f = Fixture::new();
    let node = f.make(ROOT, "a", NodeKind::File);
    let mtime = Timestamp(0);
    let head = head(FILE_MAX_BYTES + 1);
    let set = Op::SetContent { node, head: head.clone(), mtime, interim: None, base: None };
    assert_eq!(f.run(vec![set]).expect_err("the value is too long").kind(), ErrorKind::Invalid);
    let Op::Create { parent, name, mut node } = create(f.new_id(), ROOT, "b", NodeKind::File, false) else {
        unreachable!("the operation is a Create")
    };
    node.content = NodeContent::File(head);
    let created = f.run(vec![Op::Create { parent, name, node }]);
    assert_eq!(created.expect_err("the value is too long").kind(), ErrorKind::Invalid);
}

#[test]
fn repeated_manifest_pages_are_read_once() {
    let f = Fixture::new();
    let chunks = MemoryChunks::default();
    let put = |body: &[u8]| {
        let id = ChunkId::from_body(body);
        chunks.put(&chunks.lease(), &id, body).expect("the content is stored");
        id
    };
    let bottom = put(b"a");
    let mut at = Extent { id: bottom, len_bytes: 1 };
    let mut pages = Vec::new();
    for _ in 0..manifest::DEPTH_MAX {
        let extents = vec![at; manifest::PAGE_EXTENTS];
        at = Extent { id: put(&manifest::encode(&extents)), len_bytes: at.len_bytes << 10 };
        pages.push(at.id);
    }
    let extents = vec![at; manifest::HEAD_MAX];
    let depth = manifest::DEPTH_MAX;
    let size_bytes = at.len_bytes * manifest::HEAD_MAX as u64;
    let head = Head { size_bytes, allocated_bytes: size_bytes, depth, extents };
    let files = ["a", "b"].map(|text| f.make(ROOT, text, NodeKind::File));
    for node in files {
        let mtime = Timestamp(0);
        let head = head.clone();
        f.run(vec![Op::SetContent { node, head, mtime, interim: None, base: None }])
            .expect("the change is committed");
    }
    let all: HashSet<ChunkId> = pages.iter().copied().chain([bottom]).collect();
    let faults = Faults::default();
    let chunks = Faulty::new(chunks, faults.clone());
    let read_each_once = |look: &dyn Fn()| {
        faults.fail(StoreCall::Get, pages.len() as u64, u64::MAX, ErrorKind::Unavailable);
        look();
        faults.heal();
    };
    read_each_once(&|| {
        let mut live = HashSet::new();
        assert_eq!(f.0.mark(&chunks, |id| _ = live.insert(*id)).expect("the chunks are marked"), 0);
        assert_eq!(live, all);
    });
    for in_use in [HashSet::new(), HashSet::from(files)] {
        let expected = if in_use.is_empty() { pages.iter().copied().collect() } else { all.clone() };
        read_each_once(&|| {
            let mut live = HashSet::new();
            assert_eq!(f.0.mark_own(&chunks, &in_use, |id| _ = live.insert(*id)).expect("no fault"), 0);
            assert_eq!(live, expected);
        });
    }
    let referring = files.map(|file| (ProjectNumber::HOME, file));
    read_each_once(&|| {
        assert_eq!(f.0.referring(&chunks, |id| *id == bottom).expect("the files are found"), referring)
    });
}

#[test]
fn recount_corrects_wrong_counts() {
    let f = Fixture::new();
    let file = f.make(ROOT, "a", NodeKind::File);
    f.run(vec![Op::SetContent {
        node: file,
        head: head(700),
        mtime: Timestamp(0),
        interim: None,
        base: None,
    }])
    .expect("the change is committed");
    let right = f.counts();
    // The record of an earlier program version: a format byte, nodes, bytes and the next id.
    let wrong = vec![1, 9, 3, 100];
    let edits = vec![(b"m".to_vec(), Some(wrong))];
    let batch = larder_store::kv::WriteBatch { edits, changes: Vec::new() };
    larder_store::kv::Kv::apply(f.0.kv(), batch).expect("the change is applied");
    let (again, _) = f.reopen();
    let wrong = Counts { nodes: 9, allocated_bytes: 3 };
    assert_eq!(again.counts().expect("the catalog answers"), wrong);
    assert_eq!(again.recount().expect("the catalog is counted"), Some((wrong, right)));
    assert_eq!(again.counts().expect("the catalog answers"), right);
    let third =
        KvCatalog::open(Borrowed::of(f.0.kv()), Timestamp(99), (0, 0)).expect("the catalog is reopened");
    assert_eq!(third.counts().expect("the catalog answers"), right);
    assert_eq!(third.new_id().expect("an id is reserved"), NodeId(100));
}
