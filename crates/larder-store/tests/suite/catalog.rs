//! Tests the catalog's guarantees on the in-memory index. The conformance suite covers every
//! backend.

mod change_tokens;
mod large;
mod locks;
mod quota;
mod records;
mod shared_kv;

use larder_core::{
    ChunkId, DAY_NS, ErrorKind, Extent, MAX_FILE_BYTES, ManifestRoot, Name, NodeContent, NodeId,
    NodeKind, ProjectNumber, RANGE_BITS, SECOND_NS, Timestamp, manifest,
};
use larder_store::catalog::{CatalogHistory, CatalogOverview, Counts, NewNode, Replace, Unlink};
use larder_store::memory::{MemoryChunks, MemoryKv};
use larder_store::{Catalog, ChunkStore, Commit, Committed, Durability, Expect, KvCatalog, Op};
use larder_testkit::faulty::{Faults, Faulty, StoreCall};
use larder_testkit::reduced;
use shared_kv::SharedKv;
use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

struct Fixture(KvCatalog, std::cell::Cell<i64>);

impl Fixture {
    fn new() -> Self {
        let catalog =
            KvCatalog::open(MemoryKv::default(), Timestamp(0), (0, 0)).expect("the catalog opens");
        Fixture(catalog, std::cell::Cell::new(0))
    }

    /// Opens a second catalog on the same index, as after a restart. Also returns a counter of its
    /// reads.
    fn reopen(&self) -> (KvCatalog, Arc<AtomicUsize>) {
        let index = SharedKv::new(self.0.kv());
        let reads = index.reads.clone();
        (
            KvCatalog::open(index, Timestamp(99), (0, 0)).expect("the catalog is reopened"),
            reads,
        )
    }

    fn commit(&self, ops: Vec<Op>) -> larder_core::Result<Committed> {
        self.1.set(self.1.get() + 1);
        let at = Timestamp(self.1.get());
        self.0.commit(Commit {
            at,
            op_id: None,
            preconditions: Vec::new(),
            ops,
            durability: Durability::Process,
        })
    }

    fn new_id(&self) -> NodeId {
        self.0.new_id().expect("an id is reserved")
    }

    fn counts(&self) -> Counts {
        self.0.counts().expect("the catalog is readable")
    }

    fn create_node(&self, parent: NodeId, text: &str, kind: NodeKind) -> NodeId {
        let id = self.new_id();
        self.commit(vec![create(id, parent, text, kind, false)])
            .expect("the change is committed");
        id
    }

    fn purge(&self, limit: usize) -> usize {
        let before = Timestamp(i64::MAX);
        self.commit(vec![Op::PurgeHistory {
            before,
            interim_before: before,
            limit,
        }])
        .expect("the change is committed")
        .purged
    }
}

fn name(text: &str) -> Name {
    Name::new(text).expect("the name is valid")
}

fn create(id: NodeId, parent: NodeId, text: &str, kind: NodeKind, draft: bool) -> Op {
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
        draft,
    });
    Op::Create {
        parent,
        name: name(text),
        node,
    }
}

fn manifest_root(size_bytes: u64) -> ManifestRoot {
    let id = larder_core::ChunkId::from_body(&size_bytes.to_le_bytes());
    ManifestRoot {
        size_bytes,
        allocated_bytes: size_bytes,
        depth: 0,
        extents: vec![Extent {
            id,
            len_bytes: size_bytes,
        }],
    }
}

const ROOT: NodeId = NodeId::ROOT;

#[test]
fn failed_commit_changes_nothing() {
    let f = Fixture::new();
    let id = f.new_id();
    let result = f.commit(vec![
        create(id, ROOT, "a", NodeKind::File, false),
        Op::Unlink {
            parent: ROOT,
            name: name("missing"),
            mode: Unlink::File,
        },
    ]);
    assert_eq!(
        result.expect_err("nothing to unlink").kind(),
        ErrorKind::NotFound
    );
    assert_eq!(
        f.0.lookup(ROOT, &name("a"))
            .expect_err("not created")
            .kind(),
        ErrorKind::NotFound
    );
    assert_eq!(f.counts().nodes, 1);
}

#[test]
fn replaced_content_is_a_version_until_the_history_is_purged() {
    let f = Fixture::new();
    let id = f.create_node(ROOT, "a", NodeKind::File);
    for size in [10, 20, 30] {
        f.commit(vec![Op::SetContent {
            node: id,
            root: manifest_root(size),
            mtime: Timestamp(size as i64),
            interim: None,
            base: None,
        }])
        .expect("the change is committed");
    }
    let sizes: Vec<u64> =
        f.0.versions(id)
            .expect("the history is readable")
            .iter()
            .map(|v| v.node.size_bytes())
            .collect();
    assert_eq!(sizes, [0, 10, 20]);
    assert_eq!(f.purge(100), 3);
    assert_eq!(f.0.versions(id).expect("the history is readable"), []);
    assert_eq!(f.0.node(id).expect("the file is kept").size_bytes(), 30);
}

#[test]
fn undelete_restores_a_whole_tree() {
    let f = Fixture::new();
    let top = f.create_node(ROOT, "top", NodeKind::Folder);
    let sub = f.create_node(top, "sub", NodeKind::Folder);
    f.create_node(sub, "file", NodeKind::File);
    f.commit(vec![Op::Unlink {
        parent: ROOT,
        name: name("top"),
        mode: Unlink::Tree,
    }])
    .expect("the change is committed");
    assert!(f.0.lookup(ROOT, &name("top")).is_err());
    assert_eq!(
        f.0.deleted(ROOT, Some(&name("top")))
            .expect("the history is readable")
            .len(),
        1
    );
    f.commit(vec![Op::Undelete {
        node: top,
        to: (ROOT, name("back")),
    }])
    .expect("the change is committed");
    assert_eq!(f.0.node(top).expect("the folder is back").nlink, 3);
    assert!(f.0.lookup(sub, &name("file")).is_ok());
    assert_eq!(
        f.0.deleted(ROOT, None).expect("the history is readable"),
        []
    );
    f.commit(vec![Op::Unlink {
        parent: ROOT,
        name: name("back"),
        mode: Unlink::Tree,
    }])
    .expect("the change is committed");
    let unlink_sub = Op::Unlink {
        parent: top,
        name: name("sub"),
        mode: Unlink::Tree,
    };
    f.commit(vec![
        unlink_sub,
        Op::Undelete {
            node: top,
            to: (ROOT, name("back")),
        },
    ])
    .expect("the change is committed");
    assert_eq!(f.0.node(top).expect("the folder is back").nlink, 2);
}

#[test]
fn purge_in_small_steps_keeps_only_files_linked_elsewhere() {
    let f = Fixture::new();
    let top = f.create_node(ROOT, "top", NodeKind::Folder);
    for i in 0..20 {
        let sub = f.create_node(top, &format!("sub{i}"), NodeKind::Folder);
        f.create_node(sub, "file", NodeKind::File);
    }
    let linked = f.create_node(top, "linked", NodeKind::File);
    f.commit(vec![Op::Link {
        node: linked,
        parent: ROOT,
        name: name("other"),
    }])
    .expect("the change is committed");
    f.commit(vec![Op::Unlink {
        parent: ROOT,
        name: name("top"),
        mode: Unlink::Tree,
    }])
    .expect("the change is committed");
    while f.purge(3) > 0 {}
    assert_eq!(
        f.counts(),
        Counts {
            nodes: 2,
            allocated_bytes: 0
        }
    );
    assert_eq!(f.0.node(linked).expect("it has another name").nlink, 1);
}

#[test]
fn drafts_do_not_survive_a_restart() {
    let f = Fixture::new();
    let kept = f.new_id();
    let lost = f.new_id();
    let folder = f.new_id();
    f.commit(vec![create(folder, ROOT, "folder", NodeKind::Folder, true)])
        .expect("the change is committed");
    f.create_node(folder, "inside", NodeKind::File);
    f.commit(vec![create(kept, ROOT, "kept", NodeKind::File, true)])
        .expect("the change is committed");
    f.commit(vec![create(lost, ROOT, "lost", NodeKind::File, true)])
        .expect("the change is committed");
    f.commit(vec![Op::SetContent {
        node: kept,
        root: manifest_root(0),
        mtime: Timestamp(0),
        interim: None,
        base: None,
    }])
    .expect("the change is committed");
    let (reopened, _) = f.reopen();
    assert!(
        !reopened
            .lookup(ROOT, &name("kept"))
            .expect("the lookup succeeds")
            .draft
    );
    assert_eq!(
        reopened
            .lookup(ROOT, &name("lost"))
            .expect_err("the name is gone")
            .kind(),
        ErrorKind::NotFound
    );
    assert_eq!(
        reopened
            .deleted(ROOT, None)
            .expect("the history is readable"),
        [],
        "no user has seen them"
    );
    assert_ne!(reopened.new_id().expect("an id is reserved"), lost);
}

#[test]
fn folders_cannot_move_into_themselves_but_may_replace_a_parent() {
    let f = Fixture::new();
    let a = f.create_node(ROOT, "a", NodeKind::Folder);
    let b = f.create_node(a, "b", NodeKind::Folder);
    let into_itself = Op::Rename {
        from: (ROOT, name("a")),
        to: (b, name("a")),
        replace: Replace::Posix,
    };
    assert_eq!(
        f.commit(vec![into_itself])
            .expect_err("a cycle is rejected")
            .kind(),
        ErrorKind::Invalid
    );
    let over_parent = Op::Rename {
        from: (a, name("b")),
        to: (ROOT, name("a")),
        replace: Replace::Tree,
    };
    f.commit(vec![over_parent]).expect("moved up");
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
        preconditions: Vec::new(),
        ops: vec![create(id, ROOT, "a", NodeKind::File, false)],
        durability: Durability::Power,
    };
    assert_eq!(
        f.0.commit(commit.clone())
            .expect("the commit succeeds")
            .changes
            .len(),
        1
    );
    assert_eq!(f.0.commit(commit).expect("the retry succeeds").changes, []);
}

fn create_nested_folders(f: &Fixture, top: NodeId, text: &str, folders: usize) -> NodeId {
    (0..folders).fold(top, |at, _| f.create_node(at, text, NodeKind::Folder))
}

#[test]
#[ignore = "slow; tests/run runs it"]
fn trees_cannot_exceed_the_maximum_path_depth() {
    let f = Fixture::new();
    let deep = f.create_node(ROOT, "deep", NodeKind::Folder);
    let max_folder_depth = larder_core::name::MAX_PATH_DEPTH - 1;
    let deepest = create_nested_folders(&f, deep, "d", max_folder_depth - 1);
    // A file still fits at the maximum depth.
    let file = f.create_node(deepest, "a file has a path", NodeKind::File);
    let at = Timestamp(0);
    let preconditions = vec![Expect::Alive(file)];
    let durability = Durability::Process;
    let change = Commit {
        at,
        op_id: None,
        preconditions,
        ops: Vec::new(),
        durability,
    };
    f.0.commit(change).expect("a device can change the file");
    let too_deep = f.commit(vec![create(
        f.new_id(),
        deepest,
        "d",
        NodeKind::Folder,
        false,
    )]);
    assert_eq!(
        too_deep.expect_err("no depth is left for its files").kind(),
        ErrorKind::Invalid
    );
    // Two trees, each within the depth limit on its own.
    let other = f.create_node(ROOT, "other", NodeKind::Folder);
    let half = create_nested_folders(&f, other, "o", max_folder_depth / 2);
    let to = || (half, name("deep"));
    let rename = Op::Rename {
        from: (ROOT, name("deep")),
        to: to(),
        replace: Replace::Posix,
    };
    assert_eq!(
        f.commit(vec![rename])
            .expect_err("both trees together are too deep")
            .kind(),
        ErrorKind::Invalid
    );
    f.create_node(half, "swapped", NodeKind::Folder);
    let exchange = Op::Exchange {
        a: (ROOT, name("deep")),
        b: (half, name("swapped")),
    };
    assert_eq!(
        f.commit(vec![exchange])
            .expect_err("an exchange is checked, too")
            .kind(),
        ErrorKind::Invalid
    );
    f.commit(vec![Op::Unlink {
        parent: ROOT,
        name: name("deep"),
        mode: Unlink::Tree,
    }])
    .expect("the change is committed");
    let undelete = |to| f.commit(vec![Op::Undelete { node: deep, to }]);
    assert_eq!(
        undelete(to())
            .expect_err("an undelete is checked, too")
            .kind(),
        ErrorKind::Invalid
    );
    undelete((ROOT, name("deep"))).expect("the folder is restored to its old location");
    // Restore a folder whose parent was deleted. Its own link count is still nonzero.
    let above = f.create_node(ROOT, "above", NodeKind::Folder);
    let down = Op::Rename {
        from: (ROOT, name("other")),
        to: (above, name("other")),
        replace: Replace::Posix,
    };
    f.commit(vec![
        down,
        Op::Unlink {
            parent: ROOT,
            name: name("above"),
            mode: Unlink::Tree,
        },
    ])
    .expect("the change is committed");
    let revive = |to| f.commit(vec![Op::Revive { node: other, to }]);
    assert_eq!(
        revive((deepest, name("o")))
            .expect_err("the tree is too deep")
            .kind(),
        ErrorKind::Invalid
    );
    revive((ROOT, name("other"))).expect("it fits");
    let up = Op::Rename {
        from: (ROOT, name("other")),
        to: (ROOT, name("else")),
        replace: Replace::Posix,
    };
    f.commit(vec![up]).expect("the depth does not change");
}

#[test]
fn creating_folders_needs_the_same_lookups_at_any_depth() {
    const FOLDERS: usize = 100;
    let depth = reduced(1000) as usize;
    let f = Fixture::new();
    let deepest = create_nested_folders(&f, ROOT, "d", depth);
    let (reopened, reads) = f.reopen();
    let mut ops = Vec::new();
    for text in 0..FOLDERS {
        let outer = reopened.new_id().expect("an id is reserved");
        let inner = reopened.new_id().expect("an id is reserved");
        ops.push(create(
            outer,
            deepest,
            &text.to_string(),
            NodeKind::Folder,
            false,
        ));
        ops.push(create(inner, outer, "in it", NodeKind::Folder, false));
    }
    let before = reads.load(Ordering::Relaxed);
    let at = Timestamp(100);
    reopened
        .commit(Commit {
            at,
            op_id: None,
            preconditions: Vec::new(),
            ops,
            durability: Durability::Process,
        })
        .expect("node was created");
    let lookups = reads.load(Ordering::Relaxed) - before;
    // Expect one read per ancestor folder, plus one for each outer folder's name. Names inside a
    // new folder need no lookup.
    assert!(lookups < depth + 2 * FOLDERS, "{lookups} lookups");
}

#[test]
fn total_size_overflow_never_fails_a_commit() {
    let f = Fixture::new();
    let files = ["a", "b", "c"].map(|text| f.create_node(ROOT, text, NodeKind::File));
    let set = |node, size_bytes| {
        let mtime = Timestamp(0);
        let manifest_root = manifest_root(size_bytes);
        f.commit(vec![Op::SetContent {
            node,
            root: manifest_root,
            mtime,
            interim: None,
            base: None,
        }])
        .expect("the change is committed");
    };
    files.iter().for_each(|file| set(*file, MAX_FILE_BYTES));
    let small = f.create_node(ROOT, "small", NodeKind::File);
    set(small, 5);
    assert_eq!(f.counts().allocated_bytes, u64::MAX);
    assert_eq!(f.0.recount().expect("the catalog is counted"), None);
    // A restart keeps the part of the sum that exceeds 64 bits.
    let (reopened, _) = f.reopen();
    assert_eq!(reopened.recount().expect("the catalog is counted"), None);
    files.iter().for_each(|file| set(*file, 1));
    assert_eq!(
        f.counts().allocated_bytes,
        8,
        "the total should be exact again after the files shrink"
    );
}

#[test]
fn rejects_files_above_the_maximum_size() {
    let f = Fixture::new();
    let node = f.create_node(ROOT, "a", NodeKind::File);
    let mtime = Timestamp(0);
    let manifest_root = manifest_root(MAX_FILE_BYTES + 1);
    let set = Op::SetContent {
        node,
        root: manifest_root.clone(),
        mtime,
        interim: None,
        base: None,
    };
    assert_eq!(
        f.commit(vec![set])
            .expect_err("the file is too large")
            .kind(),
        ErrorKind::Invalid
    );
    let Op::Create {
        parent,
        name,
        mut node,
    } = create(f.new_id(), ROOT, "b", NodeKind::File, false)
    else {
        unreachable!("the operation is a Create")
    };
    node.content = NodeContent::File(manifest_root);
    let created = f.commit(vec![Op::Create { parent, name, node }]);
    assert_eq!(
        created.expect_err("the file is too large").kind(),
        ErrorKind::Invalid
    );
}

#[test]
fn repeated_manifest_pages_are_read_once() {
    let f = Fixture::new();
    let chunks = MemoryChunks::default();
    let put = |body: &[u8]| {
        let id = ChunkId::from_body(body);
        chunks
            .put(&chunks.lease(), &id, body)
            .expect("the content is stored");
        id
    };
    let bottom = put(b"a");
    let mut extent = Extent {
        id: bottom,
        len_bytes: 1,
    };
    let mut pages = Vec::new();
    for _ in 0..manifest::MAX_DEPTH {
        let extents = vec![extent; manifest::PAGE_EXTENTS];
        extent = Extent {
            id: put(&manifest::encode(&extents)),
            len_bytes: extent.len_bytes << 10,
        };
        pages.push(extent.id);
    }
    let extents = vec![extent; manifest::MAX_ROOT_EXTENTS];
    let depth = manifest::MAX_DEPTH;
    let size_bytes = extent.len_bytes * manifest::MAX_ROOT_EXTENTS as u64;
    let manifest_root = ManifestRoot {
        size_bytes,
        allocated_bytes: size_bytes,
        depth,
        extents,
    };
    let files = ["a", "b"].map(|text| f.create_node(ROOT, text, NodeKind::File));
    for node in files {
        let mtime = Timestamp(0);
        let manifest_root = manifest_root.clone();
        f.commit(vec![Op::SetContent {
            node,
            root: manifest_root,
            mtime,
            interim: None,
            base: None,
        }])
        .expect("the change is committed");
    }
    let all: HashSet<ChunkId> = pages.iter().copied().chain([bottom]).collect();
    let faults = Faults::default();
    let chunks = Faulty::new(chunks, faults.clone());
    let read_each_once = |scan: &dyn Fn()| {
        faults.fail(
            StoreCall::Get,
            pages.len() as u64,
            u64::MAX,
            ErrorKind::Unavailable,
        );
        scan();
        faults.clear();
    };
    read_each_once(&|| {
        let mut live = HashSet::new();
        assert_eq!(
            f.0.mark(&chunks, |id| _ = live.insert(*id))
                .expect("the chunks are marked"),
            0
        );
        assert_eq!(live, all);
    });
    read_each_once(&|| {
        let mut live = HashSet::new();
        f.0.mark_pages_of_cached_chunks(&chunks, |id| _ = live.insert(*id))
            .expect("no fault");
        assert_eq!(live, pages.iter().copied().collect());
    });
    let referring = files.map(|file| (ProjectNumber::HOME, file));
    read_each_once(&|| {
        assert_eq!(
            f.0.find_referencing_nodes(&chunks, |id| *id == bottom)
                .expect("the files are found"),
            referring
        )
    });
}

#[test]
fn recount_corrects_wrong_counts() {
    let f = Fixture::new();
    let file = f.create_node(ROOT, "a", NodeKind::File);
    f.commit(vec![Op::SetContent {
        node: file,
        root: manifest_root(700),
        mtime: Timestamp(0),
        interim: None,
        base: None,
    }])
    .expect("the change is committed");
    let correct = f.counts();
    // A record with wrong totals: a format byte, nodes, bytes and the next id, which is 2^39 as a
    // varint so that a restart does not skip it.
    let wrong = vec![1, 9, 3, 0x80, 0x80, 0x80, 0x80, 0x80, 0x10];
    let edits = vec![(b"m".to_vec(), Some(wrong))];
    let batch = larder_store::kv::WriteBatch {
        edits,
        changes: Vec::new(),
    };
    larder_store::kv::Kv::apply(f.0.kv(), batch).expect("the change is applied");
    let (reopened, _) = f.reopen();
    let wrong = Counts {
        nodes: 9,
        allocated_bytes: 3,
    };
    assert_eq!(reopened.counts().expect("the catalog is readable"), wrong);
    assert_eq!(
        reopened.recount().expect("the catalog is counted"),
        Some((wrong, correct))
    );
    assert_eq!(reopened.counts().expect("the catalog is readable"), correct);
    let third = KvCatalog::open(SharedKv::new(f.0.kv()), Timestamp(99), (0, 0))
        .expect("the catalog is reopened");
    assert_eq!(third.counts().expect("the catalog is readable"), correct);
    assert_eq!(third.new_id().expect("an id is reserved"), NodeId(1 << 39));
}

#[test]
fn a_restored_catalog_skips_the_ids_of_a_recent_import() {
    let open = |kv: &Arc<MemoryKv>, minutes: i64| {
        let now = Timestamp(minutes * 60 * SECOND_NS);
        KvCatalog::open(kv.clone(), now, (0, 0)).expect("the catalog opens")
    };
    let new_id = |catalog: &KvCatalog| catalog.new_id().expect("an id is reserved");

    // Nothing is committed, so each start forgets the ids of the previous one, as a restore does.
    let backup = Arc::default();
    let mut forgotten = NodeId::ROOT;
    for minutes in [0, 0, 5, 10] {
        let catalog = open(&backup, minutes);
        assert!(new_id(&catalog) > forgotten, "after {minutes} minutes");
        for _ in 0..100_000 {
            forgotten = new_id(&catalog);
        }
    }
}

#[test]
#[should_panic(expected = "the forgotten id is skipped")]
fn known_fault_a_restored_catalog_skips_ids_after_a_start_in_the_future() {
    let backup = Arc::new(MemoryKv::default());
    let start = |day: i64| {
        let now = day * DAY_NS;
        let catalog = KvCatalog::open(backup.clone(), Timestamp(now), (0, 0));
        Fixture(catalog.expect("the catalog opens"), now.into())
    };
    start(0);
    start(365).create_node(ROOT, "a", NodeKind::File);

    // The id is not committed, so the next start forgets it, as a restore does.
    let forgotten = start(2).new_id();
    assert_ne!(start(3).new_id(), forgotten, "the forgotten id is skipped");
}

#[test]
fn a_wrong_clock_does_not_move_ids_into_the_range_of_a_device() {
    let kv = Arc::new(MemoryKv::default());
    for now in [1, i64::MAX, i64::MIN] {
        let catalog =
            KvCatalog::open(kv.clone(), Timestamp(now), (0, 0)).expect("the catalog opens");
        let id = catalog.new_id().expect("an id is reserved");
        assert_eq!((id.0 + 4_000_000_000) >> RANGE_BITS, 0, "at {now}");
    }
}
