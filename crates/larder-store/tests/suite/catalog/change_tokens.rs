//! Tests folder change tokens after a restart, and after a restore from a backup.

use super::{ROOT, create, name};
use larder_core::{Error, ErrorKind, NodeId, NodeKind, Result, Timestamp};
use larder_store::catalog::{CatalogFeed, Cursor, Unlink};
use larder_store::kv::{Kv, WriteBatch};
use larder_store::memory::MemoryKv;
use larder_store::{Catalog, CatalogChange, Commit, Durability, KvCatalog, Op};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// An index that can lose the start of its change feed, and whose disk can be full or unreadable.
#[derive(Default)]
struct FlakyKv {
    kv: MemoryKv,
    has_lost_feed: AtomicBool,
    is_full: AtomicBool,
    is_unreadable: AtomicBool,
}

impl Kv for FlakyKv {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>> {
        if self.is_unreadable.load(Ordering::Relaxed) {
            return Err(Error::corrupt("the disk is unreadable"));
        }
        self.kv.get(key)
    }
    fn apply(&self, batch: WriteBatch) -> Result<u64> {
        if self.is_full.load(Ordering::Relaxed) {
            return Err(Error::new(ErrorKind::NoSpace, "the disk is full"));
        }
        self.kv.apply(batch)
    }
    fn changes(&self, after: &Cursor, limit: usize) -> Result<(Vec<CatalogChange>, Cursor)> {
        if self.has_lost_feed.swap(false, Ordering::Relaxed) {
            return Err(Error::conflict("the feed was reset"));
        }
        self.kv.changes(after, limit)
    }

    larder_store::forward_kv!(this => this.kv; scan, wait_durable, latest_cursor);
}

fn open(kv: &Arc<FlakyKv>) -> KvCatalog {
    KvCatalog::open(kv.clone(), Timestamp(0), (0, 0)).expect("the catalog opens")
}

fn create_node(catalog: &KvCatalog, parent: NodeId, name: &str, kind: NodeKind) -> NodeId {
    let id = catalog.new_id().expect("an id is reserved");
    let ops = vec![create(id, parent, name, kind, false)];
    let at = Timestamp(0);
    let commit = Commit {
        at,
        op_id: None,
        preconditions: Vec::new(),
        ops,
        durability: Durability::Process,
    };
    catalog.commit(commit).expect("the node is created");
    id
}

fn tokens(catalog: &KvCatalog, folders: [NodeId; 2], at_us: i64) -> Vec<u64> {
    catalog
        .change_tokens(&folders, Timestamp(at_us * 1000))
        .expect("the folders have change tokens")
}

#[test]
fn restart_renews_only_unpersisted_tokens() {
    let kv = Arc::new(FlakyKv::default());
    let catalog = open(&kv);
    let folders = ["quiet", "busy"].map(|name| create_node(&catalog, ROOT, name, NodeKind::Folder));
    tokens(&catalog, folders, 100);
    create_node(&catalog, folders[1], "file", NodeKind::File);
    let before = tokens(&catalog, folders, 200);
    drop(catalog);
    let after = tokens(&open(&kv), folders, 300);
    assert_eq!(after[0], before[0]);
    assert!(
        after[1] > before[1],
        "an unpersisted token must not be reused for different content"
    );
}

#[test]
fn losing_the_feed_invalidates_all_tokens() {
    let kv = Arc::new(FlakyKv::default());
    let catalog = open(&kv);
    let folders = ["a", "b"].map(|name| create_node(&catalog, ROOT, name, NodeKind::Folder));
    let before = tokens(&catalog, folders, 100);
    kv.has_lost_feed.store(true, Ordering::Relaxed);
    let after = tokens(&catalog, folders, 100);
    assert!(
        after
            .iter()
            .zip(&before)
            .all(|(after, before)| after > before),
        "{before:?} {after:?}"
    );
    assert_eq!(tokens(&catalog, folders, 200), after);
}

#[test]
fn tokens_work_on_a_full_disk() {
    let kv = Arc::new(FlakyKv::default());
    let catalog = open(&kv);
    let folders = ["a", "b"].map(|name| create_node(&catalog, ROOT, name, NodeKind::Folder));
    kv.is_full.store(true, Ordering::Relaxed);
    let first = tokens(&catalog, folders, 100);
    assert_eq!(tokens(&catalog, folders, 200), first);
    kv.is_full.store(false, Ordering::Relaxed);
    create_node(&catalog, folders[0], "file", NodeKind::File);
    assert!(tokens(&catalog, folders, 300)[0] > first[0]);
}

#[test]
fn failed_read_misses_no_change() {
    let kv = Arc::new(FlakyKv::default());
    let catalog = open(&kv);
    let folders = ["a", "b"].map(|name| create_node(&catalog, ROOT, name, NodeKind::Folder));
    let before = tokens(&catalog, folders, 100);
    create_node(&catalog, folders[0], "file", NodeKind::File);
    kv.is_unreadable.store(true, Ordering::Relaxed);
    assert!(catalog.change_tokens(&folders, Timestamp(0)).is_err());
    kv.is_unreadable.store(false, Ordering::Relaxed);
    assert!(tokens(&catalog, folders, 200)[0] > before[0]);
}

#[test]
fn purge_deletes_the_folder_token() {
    let kv = Arc::new(FlakyKv::default());
    let catalog = open(&kv);
    let folder = create_node(&catalog, ROOT, "folder", NodeKind::Folder);
    let stored = || {
        kv.scan(b"S", None, usize::MAX)
            .expect("the index lookup succeeds")
            .len()
    };
    tokens(&catalog, [ROOT, folder], 100);
    assert_eq!(stored(), 0);
    // Make enough changes for the change tokens to be persisted.
    for i in 0..5000 {
        create_node(&catalog, folder, &format!("{i}"), NodeKind::File);
    }
    tokens(&catalog, [ROOT, folder], 200);
    assert_eq!(stored(), 2);
    let before = Timestamp(i64::MAX);
    let unlink = Op::Unlink {
        parent: ROOT,
        name: name("folder"),
        mode: Unlink::Tree,
    };
    for op in [
        unlink,
        Op::PurgeHistory {
            before,
            interim_before: before,
            limit: 10_000,
        },
    ] {
        let at = Timestamp(0);
        let ops = vec![op];
        let commit = Commit {
            at,
            op_id: None,
            preconditions: Vec::new(),
            ops,
            durability: Durability::Process,
        };
        catalog.commit(commit).expect("the folder is removed");
    }
    assert_eq!(stored(), 1, "only the root is left");
}
