//! Tests that records in an unsupported format are rejected and left unchanged.

use crate::support::{Store, error_kind};
use larder_core::ErrorKind;
use larder_services::{GuardRecord, Precondition, RecordChanges};
use larder_store::Op;
use larder_store::catalog::RawTable;
use larder_testkit::faulty::StoreCall;

fn store_old_record(store: &Store, table: RawTable) {
    store.commit(vec![Op::SetRecord {
        table,
        key: b"ann".to_vec(),
        value: Some(b"{}".to_vec()),
    }]);
}

#[test]
fn the_old_format_is_rejected_without_a_commit() {
    for table in [RawTable::Users, RawTable::Devices] {
        let store = Store::new();
        store_old_record(&store, table);
        // Make all commits fail with `Unavailable`. Getting `Unsupported` then shows that no commit
        // was attempted.
        store
            .faults
            .fail(StoreCall::Commit, 0, u64::MAX, ErrorKind::Unavailable);
        assert_eq!(error_kind(store.open()), ErrorKind::Unsupported);
    }
}

#[test]
fn a_newer_format_is_rejected_without_a_commit() {
    let store = Store::new();
    let services = store.open().expect("a new store opens");
    let format = services
        .records()
        .guard("format")
        .expect("the format is recorded");
    let newer = GuardRecord {
        count: format.record.count + 1,
        ..format.record
    };
    let mut changes = RecordChanges::default();
    changes.put(&newer, Precondition::Version(format.version));
    services
        .records()
        .commit(changes)
        .expect("the format is raised");
    drop(services);
    store
        .faults
        .fail(StoreCall::Commit, 0, u64::MAX, ErrorKind::Unavailable);
    assert_eq!(error_kind(store.open()), ErrorKind::Unsupported);
}

#[test]
fn a_converted_drive_opens_despite_leftover_records() {
    let store = Store::new();
    store.open().expect("a new store opens");
    // The conversion from format 1 left damaged records in the old tables.
    store_old_record(&store, RawTable::Users);
    store_old_record(&store, RawTable::Devices);
    store.open().expect("the leftover records are ignored");
}
