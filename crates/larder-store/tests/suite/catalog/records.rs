//! Tests which change feed reports a versioned record, and what a scan finds while a record is
//! being replaced.

use super::quota::InterruptedKv;
use super::{Fixture, ROOT, create};
use larder_core::{ErrorKind, NodeKind, ProjectNumber, Result, Timestamp};
use larder_store::catalog::{
    CatalogFeed, CatalogRecords, NewRecord, RecordRange, RecordScan, RecordTable,
};
use larder_store::kv::{Kv, WriteBatch};
use larder_store::memory::MemoryKv;
use larder_store::{Catalog, CatalogChange, Commit, Durability, KvCatalog, Op};
use std::sync::{Arc, Mutex};

const TABLE: RecordTable = RecordTable::Members;
const HOME: Option<ProjectNumber> = Some(ProjectNumber::HOME);
const OTHER: Option<ProjectNumber> = Some(ProjectNumber(7));

fn put(feed_project: Option<ProjectNumber>) -> Op {
    Op::Put(Box::new(NewRecord {
        table: TABLE,
        key: b"ann".to_vec(),
        value: Vec::new(),
        indexes: Vec::new(),
        expires: None,
        manifest_root: None,
        feed_project,
    }))
}

fn remove() -> Op {
    Op::Remove {
        table: TABLE,
        key: b"ann".to_vec(),
    }
}

#[test]
fn records_appear_in_the_feed_only_if_they_notify() {
    let f = Fixture::new();
    let begin = f.0.latest_cursor().expect("the catalog is readable");
    for ops in [
        vec![put(None)],
        vec![remove()],
        vec![put(HOME)],
        vec![remove()],
    ] {
        f.commit(ops).expect("the record is changed");
    }
    let change = CatalogChange::Record {
        table: TABLE,
        key: b"ann".to_vec(),
    };
    assert_eq!(
        f.0.changes(&begin, 10).expect("the feed is readable").0,
        [change.clone(), change]
    );
}

#[test]
fn a_commit_can_notify_only_one_project() {
    let f = Fixture::new();
    let begin = f.0.latest_cursor().expect("the catalog is readable");
    let file = create(f.new_id(), ROOT, "file", NodeKind::File, false);
    for ops in [vec![put(HOME), put(OTHER)], vec![put(OTHER), file.clone()]] {
        assert_eq!(
            f.commit(ops).expect_err("there are two projects").kind(),
            ErrorKind::Invalid
        );
    }
    assert_eq!(f.0.changes(&begin, 10).expect("the feed is readable").0, []);
    f.commit(vec![put(HOME), file])
        .expect("both are in the same project");
}

/// An index that records which projects were notified.
#[derive(Default)]
struct RecordingKv {
    kv: MemoryKv,
    notified: Arc<Mutex<Vec<ProjectNumber>>>,
}

impl Kv for RecordingKv {
    fn apply_for(&self, project: ProjectNumber, batch: WriteBatch) -> Result<u64> {
        self.notified
            .lock()
            .expect("the lock is not poisoned")
            .push(project);
        self.kv.apply(batch)
    }

    larder_store::forward_kv!(this => this.kv; get, scan, apply, wait_durable, changes, latest_cursor);
}

#[test]
fn notifications_go_to_the_feed_of_their_project() {
    let index = RecordingKv::default();
    let notified = index.notified.clone();
    let catalog = KvCatalog::open(index, Timestamp(0), (0, 0)).expect("the catalog opens");
    for op in [put(HOME), put(OTHER), remove(), put(None)] {
        let at = Timestamp(1);
        let durability = Durability::Process;
        let commit = Commit {
            at,
            op_id: None,
            preconditions: Vec::new(),
            ops: vec![op],
            durability,
        };
        catalog.commit(commit).expect("the record is changed");
    }
    assert_eq!(
        *notified.lock().expect("the lock is not poisoned"),
        [ProjectNumber(7); 2]
    );
}

#[test]
fn index_scan_finds_a_token_during_secret_rotation() {
    const BY_ID: u8 = 1;
    let kv = Arc::new(InterruptedKv::default());
    let catalog =
        Arc::new(KvCatalog::open(kv.clone(), Timestamp(0), (0, 0)).expect("the catalog opens"));
    let run = |catalog: &KvCatalog, ops: Vec<Op>| {
        let durability = Durability::Process;
        let commit = Commit {
            at: Timestamp(1),
            op_id: None,
            preconditions: Vec::new(),
            ops,
            durability,
        };
        catalog.commit(commit).expect("the records are changed");
    };
    // A token's key depends on its secret, so rotating the secret replaces the record. Here the new
    // key sorts before the old one.
    let token = |key: &[u8]| {
        Op::Put(Box::new(NewRecord {
            table: RecordTable::Tokens,
            key: key.to_vec(),
            value: Vec::new(),
            indexes: vec![(BY_ID, b"id".to_vec())],
            expires: None,
            manifest_root: None,
            feed_project: None,
        }))
    };
    run(&catalog, vec![token(b"old")]);
    let other = catalog.clone();
    let renewal = vec![
        Op::Remove {
            table: RecordTable::Tokens,
            key: b"old".to_vec(),
        },
        token(b"new"),
    ];
    *kv.before_next_get.lock() = Some(Box::new(move || run(&other, renewal)));
    let range = RecordRange::Exact(b"id".to_vec());
    let scan = RecordScan {
        table: RecordTable::Tokens,
        index: Some(BY_ID),
        range,
    };
    let found = catalog
        .versioned_records_page(&scan, None, 1)
        .expect("the records are readable");
    assert!(
        kv.before_next_get.lock().is_none(),
        "the secret was replaced meanwhile"
    );
    assert!(found.iter().map(|(_, record)| &record.key[..]).eq([b"new"]));
}
