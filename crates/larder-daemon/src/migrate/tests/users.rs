//! Tests the users and devices of 42fa8bcf beyond those of its fixture.

use super::{open, problem, scratch};
use crate::drive::open_drive::OpenDrive;
use crate::health::dismiss;
use larder_core::{ProjectNumber, Result};
use larder_rest_api::ProblemCode;
use larder_services::{Scopes, ServerRole, Token};
use larder_store::catalog::{RawTable, records};
use larder_store::{Commit, Durability, Op};
use serde_json::{Value, json};

fn store(opened: &OpenDrive, table: RawTable, key: &str, value: &Value) -> Result<()> {
    let op = Op::SetRecord {
        table,
        key: key.into(),
        value: Some(value.to_string().into_bytes()),
    };
    let commit = Commit::new(opened.drive.now(), vec![op], Durability::Process);
    opened.drive.catalog().commit(commit).map(drop)
}

/// Stores a user, and a device whose key is the user's name.
fn store_user(opened: &OpenDrive, name: &str, role: &str) -> Result<()> {
    let user = json!({ "role": role, "hash": "hash" });
    let device = json!({ "id": name, "name": "laptop", "user": name, "made": 1 });
    store(opened, RawTable::Users, name, &user)?;
    store(opened, RawTable::Devices, name, &device)
}

#[test]
fn users_who_need_several_commits_are_each_counted_once() -> Result<()> {
    let data = scratch();
    let opened = open(data.path())?;
    let home = &opened.drive;
    let store_users = || {
        store_user(&opened, "admin", "owner")?;
        (0..200).try_for_each(|number| store_user(&opened, &format!("user{number}"), "viewer"))
    };
    // An interrupted run leaves both the old records and the new ones.
    store_users()?;
    crate::migrate::users::migrate(home.catalog(), home.now())?;
    store_users()?;

    let services = opened.services()?;

    let stored = services.records();
    let project = stored.project(ProjectNumber::HOME)?.record;
    assert_eq!((project.owners, project.members), (1, 201));
    for (guard, count) in [("admins", 1), ("added-users", 201), ("tokens/user7", 1)] {
        assert_eq!(stored.guard(guard)?.record.count, count, "{guard}");
    }
    assert_eq!(stored.user("user7")?.record.server_role, ServerRole::User);
    let token = stored.find::<Token>(b"admin")?.expect("it is migrated");
    assert_eq!(token.record.scopes, Scopes::Write);
    assert_eq!(records(home.catalog(), RawTable::Users).count(), 0);
    assert_eq!(services.accounts().ensure_admin(None)?, None);
    Ok(())
}

#[test]
fn a_damaged_user_is_kept_and_listed_and_their_device_goes_to_nobody() -> Result<()> {
    let data = scratch();
    let opened = open(data.path())?;
    store_user(&opened, "admin", "owner")?;
    store_user(&opened, "ann", "no role")?;
    opened.services()?;
    opened.close()?;
    drop(opened);

    let opened = open(data.path())?;
    let kept = "the damaged record of the user ann; the login of ann's device laptop";
    let detail = problem(&opened).and_then(|problem| problem.detail);
    assert_eq!(detail.as_deref(), Some(kept));
    assert_eq!(opened.services()?.records().find::<Token>(b"ann")?, None);

    dismiss(&opened, ProblemCode::NotMigrated)?;
    assert!(problem(&opened).is_none());
    for table in [RawTable::Users, RawTable::Devices] {
        assert_eq!(records(opened.drive.catalog(), table).count(), 1);
    }
    Ok(())
}
