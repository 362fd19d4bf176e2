//! Stamps of folders after a restart, and after a restore from a backup.

use super::{ROOT, create, name};
use larder_core::{Error, ErrorKind, NodeId, NodeKind, Result, Timestamp};
use larder_store::catalog::{CatalogFeed, Cursor, Unlink};
use larder_store::kv::{Kv, WriteBatch};
use larder_store::memory::MemoryKv;
use larder_store::{Catalog, CatalogChange, Commit, Durability, KvCatalog, Op};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// An index whose feed can lose its beginning, and whose disk can be full or unreadable.
#[derive(Default)]
struct Worn {
    kv: MemoryKv,
    has_lost_feed: AtomicBool,
    is_full: AtomicBool,
    is_unreadable: AtomicBool,
}

impl Kv for Worn {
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
            return Err(Error::conflict("the feed begins again"));
        }
        self.kv.changes(after, limit)
    }

    larder_store::forward_kv!(this => this.kv; scan, wait_durable, now);
}

fn open(kv: &Arc<Worn>) -> KvCatalog {
    KvCatalog::open(kv.clone(), Timestamp(0), (0, 0)).expect("the catalog opens")
}

fn make(catalog: &KvCatalog, parent: NodeId, name: &str, kind: NodeKind) -> NodeId {
    let id = catalog.new_id().expect("an id is reserved");
    let ops = vec![create(id, parent, name, kind, false)];
    let at = Timestamp(0);
    let commit = Commit { at, op_id: None, expect: Vec::new(), ops, durability: Durability::Process };
    catalog.commit(commit).expect("the node is made");
    id
}

fn stamps(catalog: &KvCatalog, folders: [NodeId; 2], at_us: i64) -> Vec<u64> {
    catalog.stamps(&folders, Timestamp(at_us * 1000)).expect("folders have stamps")
}

#[test]
fn only_folders_with_late_changes_get_new_stamps_at_a_restart() {
    let kv = Arc::new(Worn::default());
    let catalog = open(&kv);
    let folders = ["quiet", "busy"].map(|name| make(&catalog, ROOT, name, NodeKind::Folder));
    stamps(&catalog, folders, 100);
    make(&catalog, folders[1], "file", NodeKind::File);
    let before = stamps(&catalog, folders, 200);
    drop(catalog);
    let after = stamps(&open(&kv), folders, 300);
    assert_eq!(after[0], before[0]);
    assert!(after[1] > before[1], "the stamp was not stored, and must not stand for other content");
}

#[test]
fn without_the_feed_all_folders_count_as_changed() {
    let kv = Arc::new(Worn::default());
    let catalog = open(&kv);
    let folders = ["a", "b"].map(|name| make(&catalog, ROOT, name, NodeKind::Folder));
    let before = stamps(&catalog, folders, 100);
    kv.has_lost_feed.store(true, Ordering::Relaxed);
    let after = stamps(&catalog, folders, 100);
    assert!(after.iter().zip(&before).all(|(after, before)| after > before), "{before:?} {after:?}");
    assert_eq!(stamps(&catalog, folders, 200), after);
}

#[test]
fn folders_have_stamps_on_a_full_disk() {
    let kv = Arc::new(Worn::default());
    let catalog = open(&kv);
    let folders = ["a", "b"].map(|name| make(&catalog, ROOT, name, NodeKind::Folder));
    kv.is_full.store(true, Ordering::Relaxed);
    let first = stamps(&catalog, folders, 100);
    assert_eq!(stamps(&catalog, folders, 200), first);
    kv.is_full.store(false, Ordering::Relaxed);
    make(&catalog, folders[0], "file", NodeKind::File);
    assert!(stamps(&catalog, folders, 300)[0] > first[0]);
}

#[test]
fn a_reader_that_fails_misses_no_change() {
    let kv = Arc::new(Worn::default());
    let catalog = open(&kv);
    let folders = ["a", "b"].map(|name| make(&catalog, ROOT, name, NodeKind::Folder));
    let before = stamps(&catalog, folders, 100);
    make(&catalog, folders[0], "file", NodeKind::File);
    kv.is_unreadable.store(true, Ordering::Relaxed);
    assert!(catalog.stamps(&folders, Timestamp(0)).is_err());
    kv.is_unreadable.store(false, Ordering::Relaxed);
    assert!(stamps(&catalog, folders, 200)[0] > before[0]);
}

#[test]
fn a_purged_folder_leaves_no_stamp() {
    let kv = Arc::new(Worn::default());
    let catalog = open(&kv);
    let folder = make(&catalog, ROOT, "folder", NodeKind::Folder);
    let stored = || kv.scan(b"S", None, usize::MAX).expect("the index answers").len();
    stamps(&catalog, [ROOT, folder], 100);
    assert_eq!(stored(), 0);
    // Enough changes for the stamps to be stored.
    for i in 0..5000 {
        make(&catalog, folder, &format!("{i}"), NodeKind::File);
    }
    stamps(&catalog, [ROOT, folder], 200);
    assert_eq!(stored(), 2);
    let before = Timestamp(i64::MAX);
    let unlink = Op::Unlink { parent: ROOT, name: name("folder"), what: Unlink::Tree };
    for op in [unlink, Op::PurgeHistory { before, interim_before: before, limit: 10_000 }] {
        let at = Timestamp(0);
        let ops = vec![op];
        let commit = Commit { at, op_id: None, expect: Vec::new(), ops, durability: Durability::Process };
        catalog.commit(commit).expect("the folder is removed");
    }
    assert_eq!(stored(), 1, "only the root is left");
}
