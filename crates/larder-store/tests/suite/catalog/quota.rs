//! What a quota counts, compared with a walk through the tree after random changes, and while others change
//! deleted files.

use super::{Fixture, ROOT, create, head, name};
use larder_core::{ErrorKind, NodeId, NodeKind, Result, Timestamp};
use larder_store::catalog::{CatalogOverview, Replace, Unlink};
use larder_store::kv::Kv;
use larder_store::memory::MemoryKv;
use larder_store::{Catalog, Commit, Committed, Durability, Expect, KvCatalog, Op};
use larder_testkit::Random;
use parking_lot::Mutex;
use std::sync::Arc;

/// The number of changes that are attempted.
const STEPS: u64 = 2000;
/// Few names, so that changes often meet.
const NAMES: [&str; 4] = ["a", "b", "c", "d"];

/// Returns the bytes of all files that can be reached from the root.
fn reachable_bytes(catalog: &dyn Catalog) -> u64 {
    let mut bytes = 0;
    let mut folders = vec![ROOT];
    while let Some(folder) = folders.pop() {
        for entry in catalog.list(folder, None, usize::MAX).expect("the folder is listed") {
            bytes += entry.node.head().map_or(0, |head| head.allocated_bytes);
            folders.extend(entry.node.is_folder().then_some(entry.node.id));
        }
    }
    bytes
}

/// Returns a change of any nodes, deleted ones included. Many of these changes are impossible.
fn change(f: &Fixture, random: &mut Random) -> Op {
    let new = f.new_id();
    let node = |random: &mut Random| {
        if random.once_in(2) {
            return ROOT;
        }
        let from = NodeId(ROOT.0 + random.below(new.0));
        f.0.first_node_from(from).expect("the nodes are readable").unwrap_or(ROOT)
    };
    let text = |random: &mut Random| NAMES[random.below(NAMES.len() as u64) as usize];
    let parent = node(random);
    let to = text(random);
    match random.below(8) {
        0 | 1 => create(new, parent, to, NodeKind::Folder, false),
        2 | 3 => create(new, parent, to, NodeKind::File, false),
        4 => Op::Unlink { parent, name: name(to), what: Unlink::Tree },
        5 => {
            let from = (node(random), name(text(random)));
            Op::Rename { from, to: (parent, name(to)), replace: Replace::Tree }
        }
        6 => Op::Undelete { node: node(random), to: (parent, name(to)) },
        _ => {
            let file = f.0.lookup(parent, &name(to)).map_or(ROOT, |node| node.id);
            let head = head(1 + random.below(1000));
            Op::SetContent { node: file, head, mtime: Timestamp(1), interim: None, base: None }
        }
    }
}

#[test]
fn used_bytes_are_those_of_reachable_files() {
    let mut random = Random::seeded();
    let f = Fixture::new();
    let mut changes = 0;
    for _ in 0..STEPS {
        if random.once_in(50) {
            f.purge(1 + random.below(50) as usize);
        } else {
            changes += u64::from(f.run(vec![change(&f, &mut random)]).is_ok());
        }
        if random.once_in(3) {
            assert_eq!(f.0.used_bytes().expect("the files are counted"), reachable_bytes(&f.0));
        }
    }
    assert!(changes > STEPS / 50, "only {changes} changes were possible");
}

/// An index that runs a closure before its next read, in place of a concurrent thread.
#[derive(Default)]
pub struct InterruptedKv {
    kv: MemoryKv,
    pub before_next_get: Mutex<Option<Box<dyn FnOnce() + Send>>>,
}

impl Kv for InterruptedKv {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>> {
        // Unlocked before the closure runs, which reads this index.
        let act = self.before_next_get.lock().take();
        if let Some(act) = act {
            act();
        }
        self.kv.get(key)
    }

    larder_store::forward_kv!(this => this.kv; scan, apply, wait_durable, changes, now);
}

#[test]
fn a_concurrent_restore_refuses_no_write_that_fits() {
    let kv = Arc::new(InterruptedKv::default());
    let catalog = KvCatalog::open(kv.clone(), Timestamp(0), (0, 0)).expect("the catalog opens");
    let catalog = Arc::new(catalog);
    let run = |catalog: &dyn Catalog, expect, ops| -> Result<Committed> {
        let at = Timestamp(1);
        catalog.commit(Commit { at, op_id: None, expect, ops, durability: Durability::Process })
    };
    let set =
        |node, len| Op::SetContent { node, head: head(len), mtime: Timestamp(1), interim: None, base: None };
    let files = [("present", 30), ("gone", 50), ("back", 10), ("new", 1)].map(|(text, len)| {
        let id = catalog.new_id().expect("an id is reserved");
        let ops = vec![create(id, ROOT, text, NodeKind::File, false), set(id, len)];
        run(&*catalog, Vec::new(), ops).expect("the file is stored");
        id
    });
    let empty = catalog.new_id().expect("an id is reserved");
    let ops = vec![create(empty, ROOT, "empty", NodeKind::File, false)];
    run(&*catalog, Vec::new(), ops).expect("the file is created");
    for text in ["gone", "back", "empty"] {
        let ops = vec![Op::Unlink { parent: ROOT, name: name(text), what: Unlink::File }];
        run(&*catalog, Vec::new(), ops).expect("the file is deleted");
    }
    let [_, _, back, new] = files;
    assert_eq!(catalog.used_bytes().expect("the files are counted"), 31);

    // Runs between the look at the quota and the commit, which first counts what it restores itself.
    let other = catalog.clone();
    *kv.before_next_get.lock() = Some(Box::new(move || {
        let ops = vec![Op::Undelete { node: back, to: (ROOT, name("back")) }];
        run(&*other, Vec::new(), ops).expect("the file is restored");
    }));
    let restore = Op::Undelete { node: empty, to: (ROOT, name("empty")) };
    run(&*catalog, vec![Expect::Fits(100)], vec![set(new, 60), restore]).expect("it fits");
    assert!(kv.before_next_get.lock().is_none(), "the file was restored meanwhile");
    assert_eq!(catalog.used_bytes().expect("the files are counted"), 100);
    let refused = run(&*catalog, vec![Expect::Fits(100)], vec![set(new, 61)]);
    assert_eq!(refused.expect_err("the file is too large").kind(), ErrorKind::QuotaExceeded);
}
