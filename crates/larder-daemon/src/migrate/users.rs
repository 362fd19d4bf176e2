//! Turns the users and devices that 42fa8bcf kept in raw tables into accounts, members of `home`,
//! and tokens.
//!
//! One commit does it all, unless there are more records than a commit may have. In that case, the
//! earlier commits only add records, and the last one removes the old ones. Counts are computed
//! afresh, so a repeated run counts nothing twice.

use larder_core::{Error, ProjectNumber, Result, Role, Timestamp};
use larder_services::{Account, GuardRecord, HOME, MemberRecord, ProjectRecord, Stored, Token};
use larder_services::{AccountState, ServerRole};
use larder_store::catalog::{
    MAX_RECORD_OPS, MAX_RECORDS_PER_PAGE, NewRecord, RawTable, RecordCursor, RecordRange,
    RecordScan, VersionedRecord, paginate, records,
};
use larder_store::{Catalog, Commit, Durability, Op};
use serde::Deserialize;
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// A record of [`RawTable::Users`], whose key is the name.
#[derive(Deserialize)]
struct OldUser {
    role: Role,
    hash: String,
}

/// A record of [`RawTable::Devices`], whose key is the hash of the token.
#[derive(Deserialize)]
struct OldDevice {
    id: String,
    name: String,
    user: String,
    made: Timestamp,
}

/// The records of a table as the migration leaves them, by key.
type Table<T> = BTreeMap<Vec<u8>, T>;

/// Converts all records that can be read. The others stay in their tables, where they give nobody
/// access.
pub(super) fn migrate(home: &dyn Catalog, now: Timestamp) -> Result<()> {
    let mut users = BTreeMap::new();
    for record in records(home, RawTable::Users) {
        let (key, value) = record?;
        if let (Ok(name), Ok(user)) = (String::from_utf8(key), serde_json::from_slice(&value)) {
            users.insert(name, user);
        }
    }
    if users.is_empty() {
        return Ok(());
    }

    let mut puts = Vec::new();
    let mut removals = Vec::new();
    let mut accounts: Table<Account> = load(home)?;
    let mut members: Table<MemberRecord> = load(home)?;
    for (name, OldUser { role, hash }) in &users {
        // An owner managed the devices of all users, which only an admin may do now.
        let server_role = match role {
            Role::Owner => ServerRole::Admin,
            Role::Editor | Role::Viewer => ServerRole::User,
        };
        let account = json!({
            "name": name, "server_role": server_role, "hash": hash, "state": AccountState::Active,
        });
        let member = json!({
            "project": ProjectNumber::HOME, "user": name, "role": role, "label": HOME, "joined": now,
        });
        add(&mut accounts, build(account)?, &mut puts);
        add(&mut members, build(member)?, &mut puts);
        removals.push(remove_op(RawTable::Users, name.clone().into_bytes()));
    }

    let mut tokens: Table<Token> = load(home)?;
    for record in records(home, RawTable::Devices) {
        let (key, value) = record?;
        let device = match serde_json::from_slice::<OldDevice>(&value) {
            // Without its user, a token would go to whoever gets that name later.
            Ok(device) if users.contains_key(&device.user) => device,
            _ => continue,
        };
        let token: Token = build(json!({
            "id": device.id, "name": device.name, "user": device.user, "made": device.made,
            "kind": "device", "scopes": "write",
        }))?;
        add(&mut tokens, token.with_key(key.clone()), &mut puts);
        removals.push(remove_op(RawTable::Devices, key));
    }

    puts.push(put_op(&home_project(&members)?));
    for (name, count) in counts(&accounts, &tokens) {
        puts.push(put_op(&GuardRecord { name, count }));
    }

    let last_batch = puts.split_off(puts.len().saturating_sub(MAX_RECORD_OPS));
    for batch in puts.chunks(MAX_RECORD_OPS) {
        home.commit(Commit::new(now, batch.to_vec(), Durability::Process))?;
    }
    let ops = [last_batch, removals].concat();
    home.commit(Commit::new(now, ops, Durability::Power))?;
    Ok(())
}

/// Describes the records that [`migrate`] has left in the old tables.
pub(super) fn unreadable(home: &dyn Catalog) -> Result<Vec<String>> {
    let mut kept = Vec::new();
    for record in records(home, RawTable::Users) {
        let name = String::from_utf8_lossy(&record?.0).into_owned();
        kept.push(format!("the damaged record of the user {name}"));
    }
    for record in records(home, RawTable::Devices) {
        kept.push(match serde_json::from_slice::<OldDevice>(&record?.1) {
            Ok(OldDevice { name, user, .. }) => format!("the login of {user}'s device {name}"),
            Err(_) => "the damaged login of a device".to_owned(),
        });
    }
    Ok(kept)
}

/// Returns the record of `home`, the only project that such a drive has.
fn home_project(members: &Table<MemberRecord>) -> Result<ProjectRecord> {
    let owners = members.values().filter(|member| member.role == Role::Owner);
    build(json!({
        "number": ProjectNumber::HOME, "id": HOME, "name": HOME,
        "owners": owners.count(), "members": members.len(),
    }))
}

/// Returns the counts of the guard records, by name.
fn counts(accounts: &Table<Account>, tokens: &Table<Token>) -> BTreeMap<String, u64> {
    let mut counts = BTreeMap::new();
    let mut increment = |guard: String| *counts.entry(guard).or_default() += 1;
    for account in accounts.values() {
        increment("added-users".to_owned());
        if account.server_role == ServerRole::Admin {
            increment("admins".to_owned());
        }
    }
    for token in tokens.values() {
        increment(format!("tokens/{}", token.user));
    }
    counts
}

/// Reads the records that an interrupted run has stored.
fn load<T: Stored>(home: &dyn Catalog) -> Result<Table<T>> {
    let scan = RecordScan {
        table: T::TABLE,
        index: None,
        range: RecordRange::All,
    };
    let mut table = Table::new();
    for found in paginate(|last: Option<&(RecordCursor, VersionedRecord)>| {
        home.versioned_records_page(&scan, last.map(|(cursor, _)| cursor), MAX_RECORDS_PER_PAGE)
    }) {
        let (_, stored) = found?;
        let record = serde_json::from_slice(&stored.value).map_err(|error| {
            Error::corrupt(format!("damaged record in {:?}", T::TABLE)).with_source(error)
        })?;
        table.insert(stored.key, record);
    }
    Ok(table)
}

/// Adds `record` to `table` and its operation to `puts`, unless its key is taken.
fn add<T: Stored>(table: &mut Table<T>, record: T, puts: &mut Vec<Op>) {
    let key = record.key();
    if !table.contains_key(&key) {
        puts.push(put_op(&record));
    }
    table.entry(key).or_insert(record);
}

/// Builds a record from its stored form, so that each field that is left out gets its default.
fn build<T: Stored>(fields: Value) -> Result<T> {
    serde_json::from_value(fields)
        .map_err(|error| Error::internal("a migrated record is incomplete").with_source(error))
}

fn put_op<T: Stored>(record: &T) -> Op {
    Op::Put(Box::new(NewRecord {
        table: T::TABLE,
        key: record.key(),
        value: serde_json::to_vec(record).expect("records only have string keys"),
        indexes: record.indexes(),
        expires: None,
        manifest_root: None,
        feed_project: None,
    }))
}

fn remove_op(table: RawTable, key: Vec<u8>) -> Op {
    Op::SetRecord {
        table,
        key,
        value: None,
    }
}
