//! Users are added, changed and removed, and an admin always remains.

use crate::support::{PASSWORD, Store, add, log_in, operator, refusal, team, user};
use larder_core::{ErrorKind, NodeId, Result, Role};
use larder_drive::{Actor, Door, LockRequest};
use larder_store::catalog::{NewRecord, RecordTable};
use larder_store::faulty::StoreCall;
use larder_store::{Durability, Op};
use larder_team::{ADMIN, NewPassword, NewToken, NewUser, ServerRole, Team, UserChange, retry};
use serde_json::{Value, json};

fn names(team: &Team) -> Vec<String> {
    let page = team.accounts().list(None, 1000).expect("the users are readable");
    page.items.into_iter().map(|account| account.name).collect()
}

#[test]
fn two_first_starts_make_one_admin() {
    let (team, _) = team();
    let made: Vec<Option<String>> = std::thread::scope(|scope| {
        let starts: Vec<_> = (0..4).map(|_| scope.spawn(|| team.accounts().ensure_admin(None))).collect();
        starts.into_iter().map(|start| start.join().expect("no panic").expect("the start succeeds")).collect()
    });
    let passwords: Vec<&String> = made.iter().flatten().collect();
    assert_eq!(passwords.len(), 1);
    let admin = team
        .accounts()
        .verify(ADMIN, passwords[0])
        .expect("the index answers")
        .expect("the password is right");
    assert_eq!(admin.server_role, ServerRole::Admin);
    assert!(team.accounts().has_first_password().expect("the record is readable"));
    assert_eq!(names(&team), [ADMIN]);
    let preset = team.accounts().ensure_admin(Some("another one".into())).expect("a later start succeeds");
    assert!(
        preset.is_none()
            && team.accounts().verify(ADMIN, "another one").expect("the record is readable").is_none()
    );
}

#[test]
fn a_start_during_another_one_makes_no_admin() {
    let (team, store) = team();
    let other = team.clone();
    store.faults.before_next_commit(Box::new(move || {
        assert!(
            other.accounts().ensure_admin(None).expect("the start succeeds").is_some(),
            "the first one to end makes the admin"
        );
    }));
    assert_eq!(team.accounts().ensure_admin(Some(PASSWORD.into())).expect("the start succeeds"), None);
    assert!(log_in(&team, ADMIN).is_none(), "the password is that of the other start");
    assert_eq!(names(&team), [ADMIN]);
}

#[test]
fn a_preset_password_is_not_returned() {
    let (team, _) = team();
    assert_eq!(refusal(team.accounts().ensure_admin(Some("short".into()))), ErrorKind::Invalid);
    assert_eq!(team.accounts().ensure_admin(Some(PASSWORD.into())).expect("the first start succeeds"), None);
    assert!(log_in(&team, ADMIN).is_some());
    assert!(!team.accounts().has_first_password().expect("the record is readable"));
}

#[test]
fn a_new_password_ends_the_first_run() {
    for is_own in [true, false] {
        let (team, _) = team();
        let first =
            team.accounts().ensure_admin(None).expect("the start succeeds").expect("there is a password");
        if is_own {
            let admin =
                team.accounts().verify(ADMIN, &first).expect("the record is readable").expect("it is right");
            let new = NewPassword { password: PASSWORD.into(), end_devices: false };
            team.accounts().change_password(&admin, &new, None).expect("the password is changed");
        } else {
            let new = UserChange { password: Some(PASSWORD.into()), ..UserChange::default() };
            change(&team, ADMIN, new).expect("the password is changed");
        }
        assert!(!team.accounts().has_first_password().expect("the record is readable"));
    }
}

/// Ends the rights of an admin in one of three ways.
fn end_admin(team: &Team, way: usize, name: &str) -> Result<()> {
    retry(|| match way % 3 {
        0 => team.remove_user(&operator(), name),
        1 => change(team, name, UserChange { disabled: Some(true), ..UserChange::default() }),
        _ => {
            let server_role = Some(ServerRole::User);
            change(team, name, UserChange { server_role, ..UserChange::default() })
        }
    })
}

#[test]
fn an_admin_stays_if_the_other_one_ends_meanwhile() {
    for way in 0..3 {
        let (team, store) = team();
        for name in ["ann", "ben"] {
            let added = team.accounts().add(&operator(), user(name, ServerRole::Admin, None));
            added.and_then(|added| added.commit()).expect("the user is added");
        }
        let other = team.clone();
        store.faults.before_next_commit(Box::new(move || {
            end_admin(&other, way + 1, "ben").expect("another admin is left");
        }));
        assert_eq!(refusal(end_admin(&team, way, "ann")), ErrorKind::Denied, "way {way}");
        let ann = log_in(&team, "ann").expect("the password is right");
        assert_eq!(ann.server_role, ServerRole::Admin, "way {way}");
    }
}

#[test]
fn the_last_admin_stays_in_any_race() {
    for round in 0..6 {
        let (team, _) = team();
        let admins = ["ann", "ben", "cat", "dan"];
        for name in admins {
            let added = team.accounts().add(&operator(), user(name, ServerRole::Admin, None));
            added.and_then(|added| added.commit()).expect("the user is added");
        }
        let end = |name: &str, way: usize| end_admin(&team, way, name);
        let outcomes: Vec<_> = std::thread::scope(|scope| {
            let start = |(at, name): (usize, &'static str)| scope.spawn(move || end(name, at + round));
            let ends: Vec<_> = admins.into_iter().enumerate().map(start).collect();
            ends.into_iter().map(|end| end.join().expect("no panic")).collect()
        });
        let refused: Vec<ErrorKind> =
            outcomes.into_iter().filter_map(|outcome| Some(outcome.err()?.kind())).collect();
        assert_eq!(refused, [ErrorKind::Denied], "one of four stays");
        let left = admins.iter().filter_map(|name| log_in(&team, name));
        assert_eq!(left.filter(|caller| caller.server_role == ServerRole::Admin).count(), 1);
    }
}

fn change(team: &Team, name: &str, change: UserChange) -> Result<()> {
    team.accounts().change(&operator(), &team.records().user(name)?, change).map(drop)
}

#[test]
fn a_change_of_an_account_ends_its_logins_only() {
    let (team, _) = team();
    add(&team, "ann", Role::Editor);
    add(&team, "ben", Role::Owner);
    let ann = log_in(&team, "ann").expect("the password is right");
    let ben = log_in(&team, "ben").expect("the password is right");
    let quota = UserChange { quota: Some(Some(1)), ..UserChange::default() };
    let seen = team.records().user("ann").expect("she exists");
    let changed = team.accounts().change(&ben, &seen, quota.clone()).expect("an admin may");
    assert_eq!(changed.record.quota_bytes, Some(1));
    assert!(team.callers().is_current(&ann), "a quota is not a reason to log in again");
    assert_eq!(refusal(team.accounts().change(&ben, &seen, quota.clone())), ErrorKind::Conflict);
    assert_eq!(refusal(team.accounts().change(&ann, &changed, quota)), ErrorKind::Denied);

    let password = UserChange { password: Some("another one".into()), ..UserChange::default() };
    change(&team, "ann", password).expect("the password is changed");
    assert!(!team.callers().is_current(&ann) && team.callers().is_current(&ben));
    assert!(log_in(&team, "ann").is_none());
    assert!(team.accounts().verify("ann", "another one").expect("the record is readable").is_some());
}

#[test]
fn a_change_keeps_what_a_later_release_has_stored() {
    let (team, store) = team();
    add(&team, "ann", Role::Editor);
    let stored = || -> Value {
        let found = store.catalog.stored(RecordTable::Accounts, b"ann").expect("the records are readable");
        serde_json::from_slice(&found.expect("she exists").value).expect("the content is valid JSON")
    };
    let mut account = stored();
    account["colour"] = json!("blue");
    store.commit(vec![Op::Put(Box::new(NewRecord {
        table: RecordTable::Accounts,
        key: b"ann".to_vec(),
        value: account.to_string().into_bytes(),
        indexes: Vec::new(),
        expires: None,
        head: None,
        news: None,
    }))]);
    let quota = UserChange { quota: Some(Some(1)), ..UserChange::default() };
    change(&team, "ann", quota).expect("the quota is set");
    let changed = stored();
    assert_eq!((&changed["quota_bytes"], &changed["colour"]), (&json!(1), &json!("blue")));
}

#[test]
fn an_email_address_belongs_to_one_user() {
    let (team, _) = team();
    let with = |name: &str, email: &str| {
        let email = Some(email.to_owned());
        let new = NewUser { email, ..user(name, ServerRole::User, None) };
        team.accounts().add(&operator(), new).and_then(|added| added.commit()).map(drop)
    };
    with("ann", "Ann@example.com").expect("the address is free");
    let taken = with("ben", "ann@Example.com").expect_err("ann has it");
    assert_eq!(
        (taken.kind(), taken.what()),
        (ErrorKind::Exists, "user ann has the e-mail address ann@Example.com")
    );
    let own = UserChange { email: Some(Some("ANN@example.com".to_owned())), ..UserChange::default() };
    change(&team, "ann", own).expect("it is her own address");
    for bad in ["", "ann", "@example.com", "ann@", "a b@example.com", &format!("a@{}", "b".repeat(253))] {
        assert_eq!(refusal(with("ben", bad)), ErrorKind::Invalid, "{bad}");
    }
    let gone = UserChange { email: Some(None), ..UserChange::default() };
    change(&team, "ann", gone).expect("the address is removed");
    with("ben", "ann@example.com").expect("the address is free again");
}

#[test]
fn invalid_users_are_refused() {
    let (team, _) = team();
    let add_named = |name: &str, password: &str| {
        let new = user(name, ServerRole::User, Some(Role::Viewer));
        let new = NewUser { password: Some(password.to_owned()), ..new };
        team.accounts().add(&operator(), new).and_then(|added| added.commit()).map(drop)
    };
    for name in ["", "a/b", "a b", "a\0", ".", "..", "(operator)", &"x".repeat(65)] {
        assert_eq!(refusal(add_named(name, PASSWORD)), ErrorKind::Invalid, "{name}");
    }
    for password in ["", "1234567", &"x".repeat(1025)] {
        assert_eq!(refusal(add_named("ann", password)), ErrorKind::Invalid);
    }
    add_named("ann", PASSWORD).expect("the user is added");
    assert_eq!(refusal(add_named("ann", PASSWORD)), ErrorKind::Exists);
    assert_eq!(names(&team), ["ann"]);
    for unknown in ["", "Ann", "an", "ann\0", &"x".repeat(300)] {
        assert!(log_in(&team, unknown).is_none(), "{unknown}");
    }
}

#[test]
fn a_removed_user_leaves_nothing_to_a_later_one() {
    let store = Store::new();
    let team = store.open().expect("the team opens");
    add(&team, "ann", Role::Editor);
    add(&team, "ben", Role::Owner);
    let ann = log_in(&team, "ann").expect("the password is right");
    let made = team.tokens().make(&ann, NewToken::device("laptop")).and_then(|made| made.commit());
    let (_, secret) = made.expect("the token is made");
    let actor = Actor::new(Door::Dav, 0, 0, "ann");
    let request = LockRequest {
        root: NodeId::ROOT,
        deep: true,
        shared: false,
        owner_xml: String::new(),
        timeout_s: 60,
    };
    team.home().locks().acquire(&actor, request).expect("the folder is free");
    let mark = team.home().favourites().ops("ann", NodeId::ROOT, true).expect("the marks are readable");
    team.home().commit(&actor, Vec::new(), mark, Durability::Process).expect("the mark is stored");

    // The disk fails after the first commit, in which she loses her access.
    store.faults.fail(StoreCall::Commit, 1, u64::MAX, ErrorKind::Unavailable);
    assert_eq!(refusal(team.remove_user(&operator(), "ann")), ErrorKind::Unavailable);
    assert!(!team.callers().is_current(&ann) && log_in(&team, "ann").is_none());
    assert!(team.callers().token_caller(&secret).expect("the record is readable").is_none());
    assert_eq!(refusal(team.records().user("ann")), ErrorKind::NotFound);
    assert_eq!(names(&team), ["ben"]);
    store.faults.heal();
    let again = || user("ann", ServerRole::User, Some(Role::Viewer));
    assert_eq!(refusal(team.accounts().add(&operator(), again())), ErrorKind::Exists);

    let team = store.open().expect("the next start removes the rest");
    let added = team.accounts().add(&operator(), again()).and_then(|added| added.commit());
    added.expect("the name is free");
    assert!(team.callers().token_caller(&secret).expect("the record is readable").is_none());
    assert_eq!(team.tokens().count("ann").expect("the record is readable"), 0);
    let locks = team.home().locks().covering(NodeId::ROOT);
    assert!(locks.expect("the locks are readable").is_empty());
    assert_eq!(team.home().favourites().list("ann").expect("the marks are readable"), []);
    team.remove_user(&operator(), "ann").expect("she is removed at once");
    assert_eq!(refusal(team.remove_user(&operator(), "ann")), ErrorKind::NotFound);
    assert_eq!(refusal(team.remove_user(&operator(), "ben")), ErrorKind::Denied, "the last owner");
}

#[test]
fn a_removal_that_is_repeated_spares_a_later_user() {
    let (team, store) = team();
    add(&team, "ann", Role::Editor);
    store.faults.fail(StoreCall::Commit, 1, u64::MAX, ErrorKind::Unavailable);
    assert_eq!(refusal(team.remove_user(&operator(), "ann")), ErrorKind::Unavailable);
    store.faults.heal();
    let other = team.clone();
    store.faults.before_next_commit(Box::new(move || {
        other.remove_user(&operator(), "ann").expect("the removal ends");
        add(&other, "ann", Role::Viewer);
    }));
    team.remove_user(&operator(), "ann").expect("the removal has ended");
    assert!(log_in(&team, "ann").is_some(), "this is another user");
}

#[test]
fn a_removal_that_fails_does_not_delay_others() {
    let (team, store) = team();
    let add = |name: &str| {
        let added = team.accounts().add(&operator(), user(name, ServerRole::User, None));
        added.and_then(|added| added.commit())
    };
    for name in ["ann", "ben"] {
        add(name).expect("the user is added");
        store.faults.fail(StoreCall::Commit, 1, u64::MAX, ErrorKind::Unavailable);
        assert_eq!(refusal(team.remove_user(&operator(), name)), ErrorKind::Unavailable);
        store.faults.heal();
    }
    store.faults.fail(StoreCall::Commit, 0, 1, ErrorKind::Unavailable);
    assert_eq!(refusal(team.sweep()), ErrorKind::Unavailable);
    assert_eq!(refusal(add("ann")), ErrorKind::Exists);
    add("ben").expect("the name is free");
}
