//! Tests that the records of a newer release are rejected, and that older records are understood.

use crate::support::{Store, error_kind, services};
use larder_core::{ErrorKind, Role};
use larder_services::{Account, GuardRecord, Precondition, RecordChanges};
use larder_testkit::faulty::StoreCall;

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
fn a_new_user_of_a_drive_without_serials_does_not_become_its_owner() {
    let (services, _store) = services();
    let (accounts, records) = (services.accounts(), services.records());
    accounts
        .add_with_hash("ann", Role::Owner, "hash")
        .expect("the admin is created");
    let ann = records.user("ann").expect("the admin exists");
    let mut fields = serde_json::json!(ann.record);
    fields["serial"] = serde_json::Value::Null;
    let account: Account = serde_json::from_value(fields).expect("the field is optional");
    let mut changes = RecordChanges::default();
    changes.put(&account, Precondition::Version(ann.version));
    changes.remove(&records.guard("added-users").expect("users are counted"));
    records.commit(changes).expect("the records are stored");

    accounts
        .add_with_hash("ben", Role::Editor, "hash")
        .expect("the user is created");

    assert_eq!(accounts.owner().expect("the accounts are read"), None);
}
