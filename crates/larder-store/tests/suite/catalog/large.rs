//! Large trees, folders and histories: others wait for a commit, so it must not read all of them.

use super::{Fixture, ROOT, chain, create, head, name};
use larder_core::{ErrorKind, NodeId, NodeKind, ProjectNumber, Result, Timestamp};
use larder_store::catalog::{CatalogHistory, Replace, Unlink};
use larder_store::kv::{KeyValue, Kv, WriteBatch};
use larder_store::{Catalog, CatalogChange, Commit, Durability, Expect, KvCatalog, Op};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

#[test]
#[ignore = "slow; tests/run runs it"]
fn the_depth_limit_applies_to_large_trees() {
    let f = Fixture::new();
    let large = f.make(ROOT, "large", NodeKind::Folder);
    let half = larder_core::name::DEPTH_MAX / 2;
    let files: Vec<usize> = (0..70_000).collect();
    for files in files.chunks(1000) {
        let file = |i: &usize| create(f.new_id(), large, &format!("f{i}"), NodeKind::File, false);
        f.run(files.iter().map(file).collect()).expect("node was created");
    }
    let low = chain(&f, ROOT, "low", half);
    let into_low =
        || Op::Rename { from: (ROOT, name("large")), to: (low, name("l")), replace: Replace::Posix };
    let out = Op::Rename { from: (low, name("l")), to: (ROOT, name("large")), replace: Replace::Posix };
    f.run(vec![into_low(), out]).expect("the tree is large, but not deep");
    chain(&f, large, "z", half);
    assert_eq!(f.run(vec![into_low()]).expect_err("the tree is too deep").kind(), ErrorKind::Invalid);
    // Nor with a folder that an earlier operation of the same commit moves into it.
    let aside = Op::Rename { from: (large, name("z")), to: (ROOT, name("z")), replace: Replace::Posix };
    f.run(vec![aside]).expect("the change is committed");
    let back = Op::Rename { from: (ROOT, name("z")), to: (large, name("z")), replace: Replace::Posix };
    assert_eq!(f.run(vec![back, into_low()]).expect_err("the tree is too deep").kind(), ErrorKind::Invalid);
    f.run(vec![into_low()]).expect("it fits without the deep folder");
}

#[test]
fn a_folder_is_filled_with_few_lookups_of_its_names() {
    const FILES: usize = 1000;
    let f = Fixture::new();
    let folder = f.make(ROOT, "folder", NodeKind::Folder);
    f.make(folder, "f0500x", NodeKind::File);
    let (again, reads) = f.reopen();
    let commit = |ops| {
        let at = Timestamp(100);
        again.commit(Commit { at, op_id: None, expect: Vec::new(), ops, durability: Durability::Process })
    };
    let file =
        |text: &str| create(again.new_id().expect("an id is reserved"), folder, text, NodeKind::File, false);
    let before = reads.load(Ordering::Relaxed);
    commit((0..FILES).map(|i| file(&format!("f{i:04}"))).collect()).expect("node was created");
    let looks = reads.load(Ordering::Relaxed) - before;
    assert!(looks < 50, "{looks} lookups");
    for texts in [["g1", "g2", "f0500x"], ["g2", "g1", "f0999"], ["g1", "g2", "g1"]] {
        let taken = commit(texts.map(file).into()).expect_err("one of the names is taken");
        assert_eq!(taken.kind(), ErrorKind::Exists, "{texts:?}");
    }
    commit(["g3", "g1", "g2"].map(file).into()).expect("the names are free in any order");
}

#[test]
fn a_name_that_must_be_free_is_looked_up_once() {
    let f = Fixture::new();
    let folder = f.make(ROOT, "folder", NodeKind::Folder);
    let (again, reads) = f.reopen();
    let looks = |text: &str, expect: Vec<Expect>| {
        let before = reads.load(Ordering::Relaxed);
        let at = Timestamp(100);
        let ops = vec![create(again.new_id().expect("an id is free"), folder, text, NodeKind::File, false)];
        again
            .commit(Commit { at, op_id: None, expect, ops, durability: Durability::Process })
            .expect("the name is free");
        reads.load(Ordering::Relaxed) - before
    };
    let plain = looks("a", Vec::new());
    assert_eq!(looks("b", vec![Expect::Name(folder, name("b"), None)]), plain);
}

#[test]
#[ignore = "slow; tests/run runs it"]
fn a_deleted_folder_is_read_once_for_all_names_of_a_file() {
    const FOLDERS: usize = 500;
    const NAMES: usize = 1000;
    let f = Fixture::new();
    let low = chain(&f, ROOT, "deep", FOLDERS);
    let node = f.make(low, "file", NodeKind::File);
    let link = |i| Op::Link { node, parent: low, name: name(&format!("f{i}")) };
    f.run((0..NAMES).map(link).collect()).expect("the file has more names");
    f.run(vec![Op::Unlink { parent: ROOT, name: name("deep"), what: Unlink::Tree }])
        .expect("the folders are deleted");
    let (again, reads) = f.reopen();
    let before = reads.load(Ordering::Relaxed);
    let at = Timestamp(10_000);
    let ops = vec![Op::SetContent { node, head: head(1), mtime: at, interim: None, base: None }];
    let lost = again
        .commit(Commit { at, op_id: None, expect: Vec::new(), ops, durability: Durability::Process })
        .expect_err("no path leads to the file");
    assert_eq!(lost.kind(), ErrorKind::NotFound);
    let looks = reads.load(Ordering::Relaxed) - before;
    assert!(looks < 2 * (FOLDERS + NAMES), "{looks} lookups");
}

/// Deletes 20,000 files with the name `a`.
fn delete_many(f: &Fixture) -> Vec<NodeId> {
    let files: Vec<NodeId> = (0..20_000).map(|_| f.new_id()).collect();
    for files in files.chunks(1000) {
        let deleted = |file: &NodeId| {
            let unlink = Op::Unlink { parent: ROOT, name: name("a"), what: Unlink::File };
            [create(*file, ROOT, "a", NodeKind::File, false), unlink]
        };
        f.run(files.iter().flat_map(deleted).collect()).expect("the files are deleted");
    }
    files
}

#[test]
fn a_restored_node_is_found_among_many_with_its_name() {
    let f = Fixture::new();
    let often = delete_many(&f);
    let [first, once] = ["b", "c"].map(|text| {
        let file = f.make(ROOT, text, NodeKind::File);
        f.run(vec![Op::Unlink { parent: ROOT, name: name(text), what: Unlink::File }])
            .expect("it is deleted");
        file
    });
    let (again, reads) = f.reopen();
    let looks = |node: NodeId, to: &str| {
        let before = reads.load(Ordering::Relaxed);
        let ops = vec![Op::Undelete { node, to: (ROOT, name(to)) }];
        let at = Timestamp(100);
        again
            .commit(Commit { at, op_id: None, expect: Vec::new(), ops, durability: Durability::Process })
            .expect("the file is restored");
        reads.load(Ordering::Relaxed) - before
    };
    // The first commit after a restart reads more.
    looks(first, "d");
    let few = looks(once, "e");
    for (node, to) in [(often[19_000], "a"), (often[19_001], "f")] {
        let many = looks(node, to);
        assert!(many < few + 10, "{many} lookups in place of {few}");
    }
    assert_eq!(again.deleted(ROOT, None).expect("the history is readable").len(), often.len() - 2);
}

#[test]
fn an_expired_node_is_found_among_many_with_its_name() {
    let f = Fixture::new();
    let files = delete_many(&f);
    let (again, reads) = f.reopen();
    let before = reads.load(Ordering::Relaxed);
    let ops = files[files.len() - 10..].iter().map(|file| Op::Expire { node: *file }).collect();
    let at = Timestamp(100);
    again
        .commit(Commit { at, op_id: None, expect: Vec::new(), ops, durability: Durability::Process })
        .expect("the files are deleted for good");
    let looks = reads.load(Ordering::Relaxed) - before;
    assert!(looks < 100, "{looks} lookups");
    assert_eq!(again.deleted(ROOT, None).expect("the history is readable").len(), files.len() - 10);
}

#[test]
fn a_purge_spares_what_was_restored_between_its_steps() {
    let f = Fixture::new();
    let files = ["a", "b", "c"].map(|text| {
        let file = f.make(ROOT, text, NodeKind::File);
        f.run(vec![Op::Unlink { parent: ROOT, name: name(text), what: Unlink::File }])
            .expect("the change is committed");
        file
    });
    assert_eq!(f.purge(1), 1);
    f.run(vec![Op::Undelete { node: files[1], to: (ROOT, name("b")) }]).expect("the change is committed");
    while f.purge(1) > 0 {}
    assert_eq!(files.map(|file| f.0.node(file).is_ok()), [false, true, false]);
    assert_eq!(f.0.lookup(ROOT, &name("b")).expect("the file is restored").id, files[1]);
}

/// An index in which another project changes something before each scan.
struct BusyIndex {
    kv: Arc<dyn Kv>,
    scans: Arc<AtomicUsize>,
}

impl Kv for BusyIndex {
    fn scan(&self, prefix: &[u8], after: Option<&[u8]>, limit: usize) -> Result<Vec<KeyValue>> {
        self.scans.fetch_add(1, Ordering::Relaxed);
        let changes = vec![CatalogChange::Content(ROOT)];
        self.kv.apply_for(ProjectNumber(7), WriteBatch { edits: Vec::new(), changes })?;
        self.kv.scan(prefix, after, limit)
    }

    larder_store::forward_kv!(this => this.kv; get, apply, wait_durable, changes, now);
}

#[test]
fn nodes_are_counted_once_while_other_projects_change() {
    const FILES: usize = 5000;
    let f = Fixture::new();
    let file = |i| create(f.new_id(), ROOT, &format!("f{i}"), NodeKind::File, false);
    f.run((0..FILES).map(file).collect()).expect("the files are created");
    let scans = Arc::<AtomicUsize>::default();
    let busy = BusyIndex { kv: f.0.kv().clone(), scans: scans.clone() };
    let catalog = KvCatalog::open(busy, Timestamp(99), (0, 0)).expect("the catalog opens");
    let before = scans.load(Ordering::Relaxed);
    assert_eq!(catalog.recount().expect("the nodes are counted"), None);
    let scans = scans.load(Ordering::Relaxed) - before;
    // Each reads 1,024 nodes.
    assert!(scans < 2 * FILES / 1024, "{scans} scans");
}
