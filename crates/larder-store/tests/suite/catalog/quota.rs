//! Tests quota accounting against a tree walk after random changes, and while deleted files are
//! restored concurrently.

use super::{Fixture, ROOT, create, manifest_root, name};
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
/// A small set of names, so that changes often collide.
const NAMES: [&str; 4] = ["a", "b", "c", "d"];

/// Returns the total bytes of all files reachable from the root.
fn reachable_bytes(catalog: &dyn Catalog) -> u64 {
    let mut bytes = 0;
    let mut folders = vec![ROOT];
    while let Some(folder) = folders.pop() {
        for entry in catalog
            .list(folder, None, usize::MAX)
            .expect("the folder is listed")
        {
            bytes += entry
                .node
                .manifest_root()
                .map_or(0, |root| root.allocated_bytes);
            folders.extend(entry.node.is_folder().then_some(entry.node.id));
        }
    }
    bytes
}

/// Returns a random change to random nodes, including deleted ones. Many of these changes will
/// fail.
fn random_change(f: &Fixture, random: &mut Random) -> Op {
    let new = f.new_id();
    let node = |random: &mut Random| {
        if random.one_in(2) {
            return ROOT;
        }
        let from = NodeId(ROOT.0 + random.below(new.0));
        f.0.first_node_from(from)
            .expect("the nodes are readable")
            .unwrap_or(ROOT)
    };
    let text = |random: &mut Random| NAMES[random.below(NAMES.len() as u64) as usize];
    let parent = node(random);
    let to = text(random);
    match random.below(8) {
        0 | 1 => create(new, parent, to, NodeKind::Folder, false),
        2 | 3 => create(new, parent, to, NodeKind::File, false),
        4 => Op::Unlink {
            parent,
            name: name(to),
            mode: Unlink::Tree,
        },
        5 => {
            let from = (node(random), name(text(random)));
            Op::Rename {
                from,
                to: (parent, name(to)),
                replace: Replace::Tree,
            }
        }
        6 => Op::Undelete {
            node: node(random),
            to: (parent, name(to)),
        },
        _ => {
            let file = f.0.lookup(parent, &name(to)).map_or(ROOT, |node| node.id);
            let root = manifest_root(1 + random.below(1000));
            Op::SetContent {
                node: file,
                root,
                mtime: Timestamp(1),
                interim: None,
                base: None,
            }
        }
    }
}

#[test]
fn used_bytes_match_the_reachable_files() {
    let mut random = Random::seeded();
    let f = Fixture::new();
    let mut changes = 0;
    for _ in 0..STEPS {
        if random.one_in(50) {
            f.purge(1 + random.below(50) as usize);
        } else {
            changes += u64::from(f.commit(vec![random_change(&f, &mut random)]).is_ok());
        }
        if random.one_in(3) {
            assert_eq!(
                f.0.used_bytes().expect("the files are counted"),
                reachable_bytes(&f.0)
            );
        }
    }
    assert!(changes > STEPS / 50, "only {changes} changes were possible");
}

/// An index that simulates a concurrent thread by running a closure before its next read.
#[derive(Default)]
pub struct InterruptedKv {
    kv: MemoryKv,
    pub before_next_get: Mutex<Option<Box<dyn FnOnce() + Send>>>,
}

impl Kv for InterruptedKv {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>> {
        // Release the mutex before running the closure, because the closure reads this index.
        let hook = self.before_next_get.lock().take();
        if let Some(hook) = hook {
            hook();
        }
        self.kv.get(key)
    }

    larder_store::forward_kv!(this => this.kv; scan, apply, wait_durable, changes, latest_cursor);
}

#[test]
fn concurrent_restore_does_not_reject_a_write_within_quota() {
    let kv = Arc::new(InterruptedKv::default());
    let catalog = KvCatalog::open(kv.clone(), Timestamp(0), (0, 0)).expect("the catalog opens");
    let catalog = Arc::new(catalog);
    let run = |catalog: &dyn Catalog, preconditions, ops| -> Result<Committed> {
        let at = Timestamp(1);
        catalog.commit(Commit {
            at,
            op_id: None,
            preconditions,
            ops,
            durability: Durability::Process,
        })
    };
    let set = |node, len| Op::SetContent {
        node,
        root: manifest_root(len),
        mtime: Timestamp(1),
        interim: None,
        base: None,
    };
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
        let ops = vec![Op::Unlink {
            parent: ROOT,
            name: name(text),
            mode: Unlink::File,
        }];
        run(&*catalog, Vec::new(), ops).expect("the file is deleted");
    }
    let [_, _, back, new] = files;
    assert_eq!(catalog.used_bytes().expect("the files are counted"), 31);

    // The hook restores a file after the next commit has started checking its quota, but before it
    // commits. The check's first read counts the files that the commit itself restores.
    let other = catalog.clone();
    *kv.before_next_get.lock() = Some(Box::new(move || {
        let ops = vec![Op::Undelete {
            node: back,
            to: (ROOT, name("back")),
        }];
        run(&*other, Vec::new(), ops).expect("the file is restored");
    }));
    let restore = Op::Undelete {
        node: empty,
        to: (ROOT, name("empty")),
    };
    run(
        &*catalog,
        vec![Expect::WithinQuota(100)],
        vec![set(new, 60), restore],
    )
    .expect("it fits");
    assert!(
        kv.before_next_get.lock().is_none(),
        "the file was restored meanwhile"
    );
    assert_eq!(catalog.used_bytes().expect("the files are counted"), 100);
    let rejected = run(
        &*catalog,
        vec![Expect::WithinQuota(100)],
        vec![set(new, 61)],
    );
    assert_eq!(
        rejected.expect_err("the file is too large").kind(),
        ErrorKind::QuotaExceeded
    );
}

#[test]
fn a_file_that_returns_from_a_deleted_folder_counts_against_the_quota() -> Result<()> {
    let f = Fixture::new();
    let [folder, back, gone] = [(); 3].map(|()| f.new_id());
    f.commit(vec![create(
        folder,
        ROOT,
        "folder",
        NodeKind::Folder,
        false,
    )])?;
    for (node, text) in [(back, "back"), (gone, "gone")] {
        let set = Op::SetContent {
            node,
            root: manifest_root(50),
            mtime: Timestamp(1),
            interim: None,
            base: None,
        };
        f.commit(vec![create(node, folder, text, NodeKind::File, false), set])?;
    }
    f.commit(vec![Op::Unlink {
        parent: ROOT,
        name: name("folder"),
        mode: Unlink::Tree,
    }])?;

    let revive_within = |max_bytes| {
        let ops = vec![
            Op::ReviveEmpty {
                node: folder,
                to: (ROOT, name("folder")),
            },
            Op::Revive {
                node: back,
                to: (folder, name("back")),
            },
        ];
        f.0.commit(Commit {
            preconditions: vec![Expect::WithinQuota(max_bytes)],
            ..Commit::new(Timestamp(100), ops, Durability::Process)
        })
    };
    assert!(revive_within(49).is_err_and(|error| error.is_over_quota()));
    revive_within(50)?;
    assert_eq!(f.0.used_bytes()?, 50);
    Ok(())
}
