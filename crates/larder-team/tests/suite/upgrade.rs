//! Users and devices of the first release keep their access, wherever the upgrade is interrupted.

use crate::support::{PASSWORD, Store, add, refusal};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use larder_core::{ErrorKind, ProjectNumber, Role, Timestamp};
use larder_store::Op;
use larder_store::catalog::record_keys::settings;
use larder_store::catalog::{RawTable, records};
use larder_store::faulty::StoreCall;
use larder_team::{Scopes, ServerRole, Team, TokenKind};
use serde_json::json;

/// The users of the first release, with their roles and the numbers of their devices.
const USERS: [(&str, Role, usize); 4] =
    [("admin", Role::Owner, 70), ("ann", Role::Owner, 1), ("ed", Role::Editor, 45), ("vic", Role::Viewer, 0)];
/// The most commits of an upgrade before this test gives up.
const COMMITS_MAX: u64 = 100;

/// Returns the secret of a device.
fn secret(user: &str, number: usize) -> [u8; 32] {
    *blake3::hash(format!("{user} {number}").as_bytes()).as_bytes()
}

fn set(table: RawTable, key: &[u8], value: String) -> Op {
    Op::SetRecord { table, key: key.to_vec(), value: Some(value.into_bytes()) }
}

fn device(user: &str, number: usize) -> Op {
    let id = format!("{user}{number:0>14}");
    let value = json!({ "id": id, "name": "laptop", "user": user, "made": 5 });
    set(RawTable::Devices, blake3::hash(&secret(user, number)).as_bytes(), value.to_string())
}

/// Returns a store as the first release left it. All users have the hash `hash`.
fn old_store(hash: &str) -> Store {
    let store = Store::new();
    let mut ops = Vec::new();
    for (name, role, devices) in USERS {
        ops.push(set(RawTable::Users, name.as_bytes(), json!({ "role": role, "hash": hash }).to_string()));
        ops.extend((0..devices).map(|number| device(name, number)));
    }
    ops.push(set(RawTable::Settings, settings::CREATED_DEVICES, "116".into()));
    // Devices without their users, and damaged records, do not prevent the start.
    ops.extend(["gone", "damaged"].map(|user| device(user, 0)));
    ops.push(set(RawTable::Devices, &[0; 32], "damaged".into()));
    ops.push(set(RawTable::Users, b"damaged", "{}".into()));
    store.commit(ops);
    store
}

/// Checks that every user and device is there once, and is counted once.
#[track_caller]
fn assert_whole(team: &Team, store: &Store) {
    let names = team.accounts().list(None, 1000).expect("the users are readable").items;
    assert_eq!(names.iter().map(|user| &user.name[..]).collect::<Vec<_>>(), USERS.map(|user| user.0));
    for (name, role, devices) in USERS {
        let account = team.records().user(name).expect("the user is there").record;
        let is_admin = role == Role::Owner;
        assert_eq!(account.server_role, if is_admin { ServerRole::Admin } else { ServerRole::User });
        assert_eq!(
            team.access().role_in(ProjectNumber::HOME, name).expect("the record is readable"),
            Some(role)
        );
        let tokens = team.tokens().list(Some(name), None, 1000).expect("the tokens are readable").items;
        assert_eq!(
            (tokens.len(), team.tokens().count(name).expect("the record is readable")),
            (devices, devices),
            "{name}"
        );
        for number in 0..devices {
            let secret = URL_SAFE_NO_PAD.encode(secret(name, number));
            let caller = team
                .callers()
                .token_caller(&secret)
                .expect("the record is readable")
                .expect("the device keeps its token");
            let token = caller.token().expect("the caller is a device");
            assert_eq!(
                (&caller.user[..], token.scopes, token.kind),
                (name, Scopes::Write, TokenKind::Device)
            );
            assert_eq!((&token.name[..], token.made), ("laptop", Timestamp(5)));
        }
    }
    let left = |table| records(&*store.catalog, table).count();
    assert_eq!((left(RawTable::Users), left(RawTable::Devices)), (1, 1), "only the damaged ones");
    assert_eq!(
        store.catalog.record(RawTable::Settings, settings::CREATED_DEVICES).expect("the record is readable"),
        None
    );
    for user in ["gone", "damaged"] {
        let left = team.tokens().list(Some(user), None, 1).expect("the tokens are readable").items;
        assert_eq!(left, [], "a later user would inherit them");
    }
    assert_eq!(team.records().guard("admins").expect("the record is readable").record.count, 2);
    assert_eq!(team.accounts().ensure_admin(None).expect("not the first start"), None);
}

#[test]
fn a_killed_upgrade_goes_on_with_the_rest() {
    for call in [StoreCall::Commit, StoreCall::CommitAnswer] {
        let mut is_complete = false;
        for commits in 0..COMMITS_MAX {
            let store = old_store("x");
            store.faults.fail(call, commits, u64::MAX, ErrorKind::Unavailable);
            let first = store.open();
            store.faults.heal();
            if first.is_ok() {
                assert!(commits > 5, "the upgrade takes several commits");
                is_complete = true;
                break;
            }
            drop(first);
            let team = store.open().expect("the next start ends the upgrade");
            assert_whole(&team, &store);
        }
        assert!(is_complete, "the upgrade ends");
    }
}

#[test]
fn passwords_of_the_first_release_are_right() {
    let store = Store::new();
    let team = store.open().expect("the team opens");
    add(&team, "ann", Role::Editor);
    let hash = team.records().user("ann").expect("she exists").record.hash;
    let store = old_store(&hash);
    let team = store.open().expect("the upgrade ends");
    assert_whole(&team, &store);
    for (name, ..) in USERS {
        assert!(team.accounts().verify(name, PASSWORD).expect("the record is readable").is_some());
        assert!(team.accounts().verify(name, "wrong").expect("the record is readable").is_none());
    }
    // The last owner stays, and all others can be removed.
    let operator = crate::support::operator();
    for name in ["admin", "ed", "vic"] {
        team.remove_user(&operator, name).expect("the user is removed");
    }
    assert_eq!(refusal(team.remove_user(&operator, "ann")), ErrorKind::Denied);
}
