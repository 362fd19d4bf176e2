//! Tests large trees, folders and histories. A commit blocks other writers, so it must not read
//! them in full.

use super::{Fixture, ROOT, create, create_nested_folders, manifest_root, name};
use larder_core::{ErrorKind, NodeId, NodeKind, ProjectNumber, Result, Timestamp};
use larder_store::catalog::{CatalogHistory, Replace, Unlink};
use larder_store::kv::{KeyValue, Kv, WriteBatch};
use larder_store::{Catalog, CatalogChange, Commit, Durability, Expect, KvCatalog, Op};
use larder_testkit::reduced;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

#[test]
#[ignore = "slow; tests/run runs it"]
fn the_depth_limit_applies_to_large_trees() {
    let f = Fixture::new();
    let large = f.create_node(ROOT, "large", NodeKind::Folder);
    let half = larder_core::name::MAX_PATH_DEPTH / 2;
    let files: Vec<usize> = (0..70_000).collect();
    for files in files.chunks(1000) {
        let file = |i: &usize| create(f.new_id(), large, &format!("f{i}"), NodeKind::File, false);
        f.commit(files.iter().map(file).collect())
            .expect("node was created");
    }
    let low = create_nested_folders(&f, ROOT, "low", half);
    let into_low = || Op::Rename {
        from: (ROOT, name("large")),
        to: (low, name("l")),
        replace: Replace::Posix,
    };
    let out = Op::Rename {
        from: (low, name("l")),
        to: (ROOT, name("large")),
        replace: Replace::Posix,
    };
    f.commit(vec![into_low(), out])
        .expect("the tree is large, but not deep");
    create_nested_folders(&f, large, "z", half);
    assert_eq!(
        f.commit(vec![into_low()])
            .expect_err("the tree is too deep")
            .kind(),
        ErrorKind::Invalid
    );
    // The limit also applies when an earlier operation in the same commit moves the deep folder
    // into the tree.
    let aside = Op::Rename {
        from: (large, name("z")),
        to: (ROOT, name("z")),
        replace: Replace::Posix,
    };
    f.commit(vec![aside]).expect("the change is committed");
    let back = Op::Rename {
        from: (ROOT, name("z")),
        to: (large, name("z")),
        replace: Replace::Posix,
    };
    assert_eq!(
        f.commit(vec![back, into_low()])
            .expect_err("the tree is too deep")
            .kind(),
        ErrorKind::Invalid
    );
    f.commit(vec![into_low()])
        .expect("it fits without the deep folder");
}

#[test]
fn filling_a_folder_takes_few_lookups() {
    const FILES: usize = 1000;
    let f = Fixture::new();
    let folder = f.create_node(ROOT, "folder", NodeKind::Folder);
    f.create_node(folder, "f0500x", NodeKind::File);
    let (reopened, reads) = f.reopen();
    let commit = |ops| {
        let at = Timestamp(100);
        reopened.commit(Commit {
            at,
            op_id: None,
            preconditions: Vec::new(),
            ops,
            durability: Durability::Process,
        })
    };
    let file = |text: &str| {
        create(
            reopened.new_id().expect("an id is reserved"),
            folder,
            text,
            NodeKind::File,
            false,
        )
    };
    let before = reads.load(Ordering::Relaxed);
    commit((0..FILES).map(|i| file(&format!("f{i:04}"))).collect()).expect("node was created");
    let lookups = reads.load(Ordering::Relaxed) - before;
    assert!(lookups < 50, "{lookups} lookups");
    for texts in [
        ["g1", "g2", "f0500x"],
        ["g2", "g1", "f0999"],
        ["g1", "g2", "g1"],
    ] {
        let taken = commit(texts.map(file).into()).expect_err("one of the names is taken");
        assert_eq!(taken.kind(), ErrorKind::Exists, "{texts:?}");
    }
    commit(["g3", "g1", "g2"].map(file).into()).expect("the names are free in any order");
}

#[test]
fn free_name_precondition_costs_no_extra_lookup() {
    let f = Fixture::new();
    let folder = f.create_node(ROOT, "folder", NodeKind::Folder);
    let (reopened, reads) = f.reopen();
    let lookups = |text: &str, preconditions: Vec<Expect>| {
        let before = reads.load(Ordering::Relaxed);
        let at = Timestamp(100);
        let ops = vec![create(
            reopened.new_id().expect("an id is free"),
            folder,
            text,
            NodeKind::File,
            false,
        )];
        reopened
            .commit(Commit {
                at,
                op_id: None,
                preconditions,
                ops,
                durability: Durability::Process,
            })
            .expect("the name is free");
        reads.load(Ordering::Relaxed) - before
    };
    let plain = lookups("a", Vec::new());
    assert_eq!(
        lookups("b", vec![Expect::Name(folder, name("b"), None)]),
        plain
    );
}

#[test]
#[ignore = "slow; tests/run runs it"]
fn deleted_ancestors_are_read_once_for_all_hard_links() {
    const FOLDERS: usize = 500;
    const NAMES: usize = 1000;
    let f = Fixture::new();
    let low = create_nested_folders(&f, ROOT, "deep", FOLDERS);
    let node = f.create_node(low, "file", NodeKind::File);
    let link = |i| Op::Link {
        node,
        parent: low,
        name: name(&format!("f{i}")),
    };
    f.commit((0..NAMES).map(link).collect())
        .expect("the file has more names");
    f.commit(vec![Op::Unlink {
        parent: ROOT,
        name: name("deep"),
        mode: Unlink::Tree,
    }])
    .expect("the folders are deleted");
    let (reopened, reads) = f.reopen();
    let before = reads.load(Ordering::Relaxed);
    let at = Timestamp(10_000);
    let ops = vec![Op::SetContent {
        node,
        root: manifest_root(1),
        mtime: at,
        interim: None,
        base: None,
    }];
    let lost = reopened
        .commit(Commit {
            at,
            op_id: None,
            preconditions: Vec::new(),
            ops,
            durability: Durability::Process,
        })
        .expect_err("no path leads to the file");
    assert_eq!(lost.kind(), ErrorKind::NotFound);
    let lookups = reads.load(Ordering::Relaxed) - before;
    assert!(lookups < 2 * (FOLDERS + NAMES), "{lookups} lookups");
}

/// Creates and deletes thousands of files, all named `a`.
fn delete_many(f: &Fixture) -> Vec<NodeId> {
    let files: Vec<NodeId> = (0..reduced(20_000)).map(|_| f.new_id()).collect();
    for files in files.chunks(1000) {
        let deleted = |file: &NodeId| {
            let unlink = Op::Unlink {
                parent: ROOT,
                name: name("a"),
                mode: Unlink::File,
            };
            [create(*file, ROOT, "a", NodeKind::File, false), unlink]
        };
        f.commit(files.iter().flat_map(deleted).collect())
            .expect("the files are deleted");
    }
    files
}

#[test]
fn undelete_is_cheap_among_many_deletions_of_a_name() {
    let f = Fixture::new();
    let same_name = delete_many(&f);
    let [first, deleted_once] = ["b", "c"].map(|text| {
        let file = f.create_node(ROOT, text, NodeKind::File);
        f.commit(vec![Op::Unlink {
            parent: ROOT,
            name: name(text),
            mode: Unlink::File,
        }])
        .expect("it is deleted");
        file
    });
    let (reopened, reads) = f.reopen();
    let lookups = |node: NodeId, to: &str| {
        let before = reads.load(Ordering::Relaxed);
        let ops = vec![Op::Undelete {
            node,
            to: (ROOT, name(to)),
        }];
        let at = Timestamp(100);
        reopened
            .commit(Commit {
                at,
                op_id: None,
                preconditions: Vec::new(),
                ops,
                durability: Durability::Process,
            })
            .expect("the file is restored");
        reads.load(Ordering::Relaxed) - before
    };
    // Warm up with one commit, because the first commit after a restart reads more.
    lookups(first, "d");
    let baseline = lookups(deleted_once, "e");
    let late = same_name.len() - 1000;
    for (node, to) in [(same_name[late], "a"), (same_name[late + 1], "f")] {
        let many = lookups(node, to);
        assert!(many < baseline + 10, "{many} lookups instead of {baseline}");
    }
    assert_eq!(
        reopened
            .deleted(ROOT, None)
            .expect("the history is readable")
            .len(),
        same_name.len() - 2
    );
}

#[test]
fn expire_is_cheap_among_many_deletions_of_a_name() {
    let f = Fixture::new();
    let files = delete_many(&f);
    let (reopened, reads) = f.reopen();
    let before = reads.load(Ordering::Relaxed);
    let ops = files[files.len() - 10..]
        .iter()
        .map(|file| Op::Expire { node: *file })
        .collect();
    let at = Timestamp(100);
    reopened
        .commit(Commit {
            at,
            op_id: None,
            preconditions: Vec::new(),
            ops,
            durability: Durability::Process,
        })
        .expect("the files are permanently deleted");
    let lookups = reads.load(Ordering::Relaxed) - before;
    assert!(lookups < 100, "{lookups} lookups");
    assert_eq!(
        reopened
            .deleted(ROOT, None)
            .expect("the history is readable")
            .len(),
        files.len() - 10
    );
}

#[test]
fn purge_keeps_nodes_restored_between_its_steps() {
    let f = Fixture::new();
    let files = ["a", "b", "c"].map(|text| {
        let file = f.create_node(ROOT, text, NodeKind::File);
        f.commit(vec![Op::Unlink {
            parent: ROOT,
            name: name(text),
            mode: Unlink::File,
        }])
        .expect("the change is committed");
        file
    });
    assert_eq!(f.purge(1), 1);
    f.commit(vec![Op::Undelete {
        node: files[1],
        to: (ROOT, name("b")),
    }])
    .expect("the change is committed");
    while f.purge(1) > 0 {}
    assert_eq!(
        files.map(|file| f.0.node(file).is_ok()),
        [false, true, false]
    );
    assert_eq!(
        f.0.lookup(ROOT, &name("b"))
            .expect("the lookup succeeds")
            .id,
        files[1]
    );
}

/// An index in which another project commits a change before each scan.
struct BusyIndex {
    kv: Arc<dyn Kv>,
    scans: Arc<AtomicUsize>,
}

impl Kv for BusyIndex {
    fn scan(&self, prefix: &[u8], after: Option<&[u8]>, limit: usize) -> Result<Vec<KeyValue>> {
        self.scans.fetch_add(1, Ordering::Relaxed);
        let changes = vec![CatalogChange::Content(ROOT)];
        self.kv.apply_for(
            ProjectNumber(7),
            WriteBatch {
                edits: Vec::new(),
                changes,
            },
        )?;
        self.kv.scan(prefix, after, limit)
    }

    larder_store::forward_kv!(this => this.kv; get, apply, wait_durable, changes, latest_cursor);
}

#[test]
fn nodes_are_counted_once_while_other_projects_change() {
    const FILES: usize = 5000;
    let f = Fixture::new();
    let file = |i| create(f.new_id(), ROOT, &format!("f{i}"), NodeKind::File, false);
    f.commit((0..FILES).map(file).collect())
        .expect("the files are created");
    let scans = Arc::<AtomicUsize>::default();
    let busy = BusyIndex {
        kv: f.0.kv().clone(),
        scans: scans.clone(),
    };
    let catalog = KvCatalog::open(busy, Timestamp(99), (0, 0)).expect("the catalog opens");
    let before = scans.load(Ordering::Relaxed);
    assert_eq!(catalog.recount().expect("the nodes are counted"), None);
    let scans = scans.load(Ordering::Relaxed) - before;
    // Each scan reads 1,024 nodes.
    assert!(scans < 2 * FILES / 1024, "{scans} scans");
}
