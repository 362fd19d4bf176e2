//! Tests that records in an unsupported format are rejected and left unchanged.

use crate::support::{Store, error_kind, services};
use larder_core::ErrorKind;
use larder_services::{ADMIN, Account, GuardRecord, Precondition, RecordChanges, Services};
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

fn remove_user_counter(services: &Services) {
    let records = services.records();
    let mut changes = RecordChanges::default();
    changes.remove(&records.guard("added-users").expect("users are counted"));
    records.commit(changes).expect("the guard is removed");
}

fn forget_private_project(services: &Services) {
    let records = services.records();
    let admin = records.user(ADMIN).expect("the admin exists");
    let mut fields = serde_json::json!(admin.record);
    fields["private_project"] = serde_json::Value::Null;
    let account: Account = serde_json::from_value(fields).expect("the field is optional");

    let mut changes = RecordChanges::default();
    changes.put(&account, Precondition::Version(admin.version));
    records.commit(changes).expect("the account is stored");
}

#[test]
fn a_prerelease_drive_is_rejected_without_a_commit() {
    let (services, store) = services();
    services
        .accounts()
        .ensure_admin(None)
        .expect("the admin is created");
    remove_user_counter(&services);
    forget_private_project(&services);
    store
        .faults
        .fail(StoreCall::Commit, 0, u64::MAX, ErrorKind::Unavailable);

    let Err(error) = store.open() else {
        panic!("the drive opens");
    };
    assert_eq!(error.kind(), ErrorKind::Unsupported);
    assert!(error.message().contains("older than Larder 0.1.0"));
    assert!(
        error
            .hint()
            .is_some_and(|hint| hint.contains("larder export"))
    );
}

#[test]
fn a_damaged_drive_is_not_mistaken_for_a_prerelease_drive() {
    let (services, store) = services();
    services
        .accounts()
        .ensure_admin(None)
        .expect("the admin is created");

    remove_user_counter(&services);

    store.open().expect("the drive opens");
}
