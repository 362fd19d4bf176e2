//! Tests adding, changing and removing users, and that at least one admin always remains.

use crate::support::{
    PASSWORD, Store, add_home_member, error_kind, log_in, operator, services, user,
};
use larder_core::{ErrorCode, ErrorKind, NodeId, Result, Role};
use larder_drive::{Actor, Frontend, LockRequest};
use larder_services::{
    ADMIN, NewPassword, NewToken, NewUser, ServerRole, Services, UserChange, retry,
};
use larder_store::catalog::{NewRecord, RecordTable};
use larder_store::{Durability, Op};
use larder_testkit::faulty::StoreCall;
use larder_testkit::reduced;
use serde_json::{Value, json};

fn names(services: &Services) -> Vec<String> {
    let page = services
        .accounts()
        .list(None, 1000)
        .expect("the users are readable");
    page.items.into_iter().map(|account| account.name).collect()
}

fn has_initial_password(services: &Services) -> bool {
    let admin = services.records().user(ADMIN).expect("the admin exists");
    admin.record.has_initial_password
}

#[test]
fn concurrent_first_starts_create_one_admin() {
    let (services, _) = services();
    let generated: Vec<Option<String>> = std::thread::scope(|scope| {
        let starts: Vec<_> = (0..4)
            .map(|_| scope.spawn(|| services.accounts().ensure_admin(None)))
            .collect();
        starts
            .into_iter()
            .map(|start| start.join().expect("no panic").expect("the start succeeds"))
            .collect()
    });
    let passwords: Vec<&String> = generated.iter().flatten().collect();
    assert_eq!(passwords.len(), 1);
    let admin = services
        .accounts()
        .verify(ADMIN, passwords[0])
        .expect("the index is readable")
        .expect("the password is right");
    assert_eq!(admin.server_role, ServerRole::Admin);
    assert!(has_initial_password(&services));
    assert_eq!(names(&services), [ADMIN]);
    let preset = services
        .accounts()
        .ensure_admin(Some("another one".into()))
        .expect("a later start succeeds");
    assert!(
        preset.is_none()
            && services
                .accounts()
                .verify(ADMIN, "another one")
                .expect("the record is readable")
                .is_none()
    );
}

#[test]
fn start_that_loses_the_race_creates_no_admin() {
    let (services, store) = services();
    let other = services.clone();
    store.faults.before_next_commit(Box::new(move || {
        assert!(
            other
                .accounts()
                .ensure_admin(None)
                .expect("the start succeeds")
                .is_some(),
            "the first start to commit creates the admin"
        );
    }));
    assert_eq!(
        services
            .accounts()
            .ensure_admin(Some(PASSWORD.into()))
            .expect("the start succeeds"),
        None
    );
    assert!(
        log_in(&services, ADMIN).is_none(),
        "the other start chose the password"
    );
    assert_eq!(names(&services), [ADMIN]);
}

#[test]
fn common_passwords_and_the_users_name_are_refused() {
    let (services, _) = services();
    let accounts = services.accounts();
    for preset in ["password", "Admin-7351"] {
        let refused = accounts.ensure_admin(Some(preset.to_owned()));
        assert_eq!(
            refused.map_err(|error| error.code()),
            Err(ErrorCode::PasswordGuessable)
        );
    }

    let add = |password: &str| {
        let new_user = NewUser {
            password: Some(password.to_owned()),
            display_name: Some("Zoë Quandt".to_owned()),
            ..user("zq.home", ServerRole::User, None)
        };
        accounts.add(&operator(), new_user)?.commit().map(drop)
    };
    let assert_refuses = |choose: &dyn Fn(&str) -> Result<()>| {
        for password in [
            "12345678",
            "PassWord123",
            "zq.home1990!",
            "zoë quandt",
            "QuandtQuandt",
        ] {
            let error = choose(password).expect_err(password);
            assert_eq!(error.code(), ErrorCode::PasswordGuessable, "{password}");
        }
    };
    assert_refuses(&add);
    add(PASSWORD).expect("the user is added");

    let zoe = log_in(&services, "zq.home").expect("the password is right");
    assert_refuses(&|password| {
        let request = NewPassword {
            password: password.to_owned(),
            revoke_devices: false,
        };
        accounts.change_password(&zoe, &request, None).map(drop)
    });

    let reset = |password: &str| {
        let change = UserChange {
            password: Some(password.to_owned()),
            ..UserChange::default()
        };
        let current = services.records().user("zq.home")?;
        accounts.change(&operator(), &current, change).map(drop)
    };
    assert_refuses(&reset);
    for password in ["zoë bakes plum cake", "8302 5519 4476"] {
        reset(password).expect(password);
    }
}

#[test]
fn a_preset_password_is_not_returned() {
    let (services, _) = services();
    assert_eq!(
        error_kind(services.accounts().ensure_admin(Some("short".into()))),
        ErrorKind::Invalid
    );
    assert_eq!(
        services
            .accounts()
            .ensure_admin(Some(PASSWORD.into()))
            .expect("the first start succeeds"),
        None
    );
    assert!(log_in(&services, ADMIN).is_some());
    assert!(!has_initial_password(&services));
}

#[test]
fn changing_the_password_clears_the_initial_password_flag() {
    for is_self_change in [true, false] {
        let (services, _) = services();
        let first = services
            .accounts()
            .ensure_admin(None)
            .expect("the start succeeds")
            .expect("there is a password");
        if is_self_change {
            let admin = services
                .accounts()
                .verify(ADMIN, &first)
                .expect("the record is readable")
                .expect("it is right");
            let new = NewPassword {
                password: PASSWORD.into(),
                revoke_devices: false,
            };
            services
                .accounts()
                .change_password(&admin, &new, None)
                .expect("the password is changed");
        } else {
            let new = UserChange {
                password: Some(PASSWORD.into()),
                ..UserChange::default()
            };
            change(&services, ADMIN, new).expect("the password is changed");
        }
        assert!(!has_initial_password(&services));
    }
}

/// Revokes an admin's rights by removing, disabling or demoting the user, depending on `method`.
fn revoke_admin(services: &Services, method: usize, name: &str) -> Result<()> {
    retry(|| match method % 3 {
        0 => services.remove_user(&operator(), name),
        1 => change(
            services,
            name,
            UserChange {
                disabled: Some(true),
                ..UserChange::default()
            },
        ),
        _ => {
            let server_role = Some(ServerRole::User);
            change(
                services,
                name,
                UserChange {
                    server_role,
                    ..UserChange::default()
                },
            )
        }
    })
}

#[test]
fn last_admin_survives_concurrent_revocation_of_the_other() {
    for method in 0..3 {
        let (services, store) = services();
        for name in ["ann", "ben"] {
            let added = services
                .accounts()
                .add(&operator(), user(name, ServerRole::Admin, None));
            added
                .and_then(|added| added.commit())
                .expect("the user is added");
        }
        let other = services.clone();
        store.faults.before_next_commit(Box::new(move || {
            revoke_admin(&other, method + 1, "ben").expect("another admin is left");
        }));
        assert_eq!(
            error_kind(revoke_admin(&services, method, "ann")),
            ErrorKind::Denied,
            "way {method}"
        );
        let ann = log_in(&services, "ann").expect("the password is right");
        assert_eq!(ann.server_role, ServerRole::Admin, "way {method}");
    }
}

#[test]
fn last_admin_survives_any_race() {
    for round in 0..reduced(6) as usize {
        let (services, _) = services();
        let admins = ["ann", "ben", "cat", "dan"];
        for name in admins {
            let added = services
                .accounts()
                .add(&operator(), user(name, ServerRole::Admin, None));
            added
                .and_then(|added| added.commit())
                .expect("the user is added");
        }
        let revoke = |name: &str, method: usize| revoke_admin(&services, method, name);
        let outcomes: Vec<_> = std::thread::scope(|scope| {
            let start =
                |(at, name): (usize, &'static str)| scope.spawn(move || revoke(name, at + round));
            let threads: Vec<_> = admins.into_iter().enumerate().map(start).collect();
            threads
                .into_iter()
                .map(|revoke| revoke.join().expect("no panic"))
                .collect()
        });
        let rejected: Vec<ErrorKind> = outcomes
            .into_iter()
            .filter_map(|outcome| Some(outcome.err()?.kind()))
            .collect();
        assert_eq!(
            rejected,
            [ErrorKind::Denied],
            "exactly one of the four remains an admin"
        );
        let remaining = admins.iter().filter_map(|name| log_in(&services, name));
        assert_eq!(
            remaining
                .filter(|caller| caller.server_role == ServerRole::Admin)
                .count(),
            1
        );
    }
}

fn change(services: &Services, name: &str, change: UserChange) -> Result<()> {
    services
        .accounts()
        .change(&operator(), &services.records().user(name)?, change)
        .map(drop)
}

#[test]
fn password_change_logs_out_only_that_user() {
    let (services, _) = services();
    add_home_member(&services, "ann", Role::Editor);
    add_home_member(&services, "ben", Role::Owner);
    let ann = log_in(&services, "ann").expect("the password is right");
    let ben = log_in(&services, "ben").expect("the password is right");
    let quota = UserChange {
        quota: Some(Some(1)),
        ..UserChange::default()
    };
    let current = services.records().user("ann").expect("she exists");
    let changed = services
        .accounts()
        .change(&ben, &current, quota.clone())
        .expect("admins are allowed");
    assert_eq!(changed.record.quota_bytes, Some(1));
    assert!(
        services.callers().is_still_valid(&ann),
        "a quota is not a reason to log in again"
    );
    assert_eq!(
        error_kind(services.accounts().change(&ben, &current, quota.clone())),
        ErrorKind::Conflict
    );
    assert_eq!(
        error_kind(services.accounts().change(&ann, &changed, quota)),
        ErrorKind::Denied
    );

    let password = UserChange {
        password: Some("another one".into()),
        ..UserChange::default()
    };
    change(&services, "ann", password).expect("the password is changed");
    assert!(!services.callers().is_still_valid(&ann) && services.callers().is_still_valid(&ben));
    assert!(log_in(&services, "ann").is_none());
    assert!(
        services
            .accounts()
            .verify("ann", "another one")
            .expect("the record is readable")
            .is_some()
    );
}

#[test]
fn update_preserves_unknown_fields() {
    let (services, store) = services();
    add_home_member(&services, "ann", Role::Editor);
    let stored = || -> Value {
        let found = store
            .catalog
            .versioned_record(RecordTable::Accounts, b"ann")
            .expect("the records are readable");
        serde_json::from_slice(&found.expect("she exists").value)
            .expect("the content is valid JSON")
    };
    let mut account = stored();
    account["colour"] = json!("blue");
    store.commit(vec![Op::Put(Box::new(NewRecord {
        table: RecordTable::Accounts,
        key: b"ann".to_vec(),
        value: account.to_string().into_bytes(),
        indexes: Vec::new(),
        expires: None,
        manifest_root: None,
        feed_project: None,
    }))]);
    let quota = UserChange {
        quota: Some(Some(1)),
        ..UserChange::default()
    };
    change(&services, "ann", quota).expect("the quota is set");
    let changed = stored();
    assert_eq!(
        (&changed["quota_bytes"], &changed["colour"]),
        (&json!(1), &json!("blue"))
    );
}

#[test]
fn an_email_address_belongs_to_one_user() {
    let (services, _) = services();
    let add_with_email = |name: &str, email: &str| {
        let email = Some(email.to_owned());
        let new = NewUser {
            email,
            ..user(name, ServerRole::User, None)
        };
        services
            .accounts()
            .add(&operator(), new)
            .and_then(|added| added.commit())
            .map(drop)
    };
    add_with_email("ann", "Ann@example.com").expect("the address is free");
    let taken = add_with_email("ben", "ann@Example.com").expect_err("ann has it");
    assert_eq!(
        (taken.kind(), taken.message()),
        (
            ErrorKind::Exists,
            "user ann already has the email address ann@Example.com"
        )
    );
    let own = UserChange {
        email: Some(Some("ANN@example.com".to_owned())),
        ..UserChange::default()
    };
    change(&services, "ann", own).expect("it is her own address");
    for bad in [
        "",
        "ann",
        "@example.com",
        "ann@",
        "a b@example.com",
        &format!("a@{}", "b".repeat(253)),
    ] {
        assert_eq!(
            error_kind(add_with_email("ben", bad)),
            ErrorKind::Invalid,
            "{bad}"
        );
    }
    let remove_email = UserChange {
        email: Some(None),
        ..UserChange::default()
    };
    change(&services, "ann", remove_email).expect("the address is removed");
    add_with_email("ben", "ann@example.com").expect("the address is free again");
}

#[test]
fn invalid_users_are_rejected() {
    let (services, _) = services();
    let add_named = |name: &str, password: &str| {
        let new = user(name, ServerRole::User, Some(Role::Viewer));
        let new = NewUser {
            password: Some(password.to_owned()),
            ..new
        };
        services
            .accounts()
            .add(&operator(), new)
            .and_then(|added| added.commit())
            .map(drop)
    };
    for name in [
        "",
        "a/b",
        "a b",
        "a\0",
        ".",
        "..",
        "(operator)",
        &"x".repeat(65),
    ] {
        assert_eq!(
            error_kind(add_named(name, PASSWORD)),
            ErrorKind::Invalid,
            "{name}"
        );
    }
    for password in ["", "1234567", &"x".repeat(1025)] {
        assert_eq!(error_kind(add_named("ann", password)), ErrorKind::Invalid);
    }
    add_named("ann", PASSWORD).expect("the user is added");
    assert_eq!(error_kind(add_named("ann", PASSWORD)), ErrorKind::Exists);
    assert_eq!(names(&services), ["ann"]);
    for unknown in ["", "an", "ann\0", &"x".repeat(300)] {
        assert!(log_in(&services, unknown).is_none(), "{unknown}");
    }
}

#[test]
fn new_user_inherits_nothing_from_a_removed_one() {
    let store = Store::new();
    let services = store.open().expect("the services open");
    add_home_member(&services, "ann", Role::Editor);
    add_home_member(&services, "ben", Role::Owner);
    let ann = log_in(&services, "ann").expect("the password is right");
    let created = services
        .tokens()
        .create(&ann, NewToken::device("laptop"))
        .and_then(|created| created.commit());
    let (_, secret) = created.expect("the token is created");
    let actor = Actor::new(Frontend::Dav, 0, 0, "ann");
    let request = LockRequest {
        root: NodeId::ROOT,
        deep: true,
        shared: false,
        owner_xml: String::new(),
        timeout_s: 60,
    };
    services
        .home()
        .locks()
        .acquire(&actor, request)
        .expect("the folder is free");
    let favorite = services
        .home()
        .favorites()
        .set_ops("ann", NodeId::ROOT, true)
        .expect("the favorites are readable");
    services
        .home()
        .commit(&actor, Vec::new(), favorite, Durability::Process)
        .expect("the favorite is stored");

    // The disk fails after the first commit, which revokes her access.
    store
        .faults
        .fail(StoreCall::Commit, 1, u64::MAX, ErrorKind::Unavailable);
    assert_eq!(
        error_kind(services.remove_user(&operator(), "ann")),
        ErrorKind::Unavailable
    );
    assert!(!services.callers().is_still_valid(&ann) && log_in(&services, "ann").is_none());
    assert!(
        services
            .callers()
            .token_caller(&secret)
            .expect("the record is readable")
            .is_none()
    );
    assert_eq!(
        error_kind(services.records().user("ann")),
        ErrorKind::NotFound
    );
    assert_eq!(names(&services), ["ben"]);
    store.faults.clear();
    let again = || user("ann", ServerRole::User, Some(Role::Viewer));
    assert_eq!(
        error_kind(services.accounts().add(&operator(), again())),
        ErrorKind::Exists
    );

    let services = store.open().expect("the next start removes the rest");
    let added = services
        .accounts()
        .add(&operator(), again())
        .and_then(|added| added.commit());
    added.expect("the name is free");
    assert!(
        services
            .callers()
            .token_caller(&secret)
            .expect("the record is readable")
            .is_none()
    );
    assert_eq!(
        services
            .tokens()
            .count("ann")
            .expect("the record is readable"),
        0
    );
    let locks = services.home().locks().covering(NodeId::ROOT);
    assert!(locks.expect("the locks are readable").is_empty());
    assert_eq!(
        services
            .home()
            .favorites()
            .list("ann")
            .expect("the favorites are readable"),
        []
    );
    services
        .remove_user(&operator(), "ann")
        .expect("she is removed at once");
    assert_eq!(
        error_kind(services.remove_user(&operator(), "ann")),
        ErrorKind::NotFound
    );
    assert_eq!(
        error_kind(services.remove_user(&operator(), "ben")),
        ErrorKind::Denied,
        "the last owner"
    );
}

#[test]
fn retried_removal_spares_a_new_user_with_the_same_name() {
    let (services, store) = services();
    add_home_member(&services, "ann", Role::Editor);
    store
        .faults
        .fail(StoreCall::Commit, 1, u64::MAX, ErrorKind::Unavailable);
    assert_eq!(
        error_kind(services.remove_user(&operator(), "ann")),
        ErrorKind::Unavailable
    );
    store.faults.clear();
    let other = services.clone();
    store.faults.before_next_commit(Box::new(move || {
        other
            .remove_user(&operator(), "ann")
            .expect("the removal finishes");
        add_home_member(&other, "ann", Role::Viewer);
    }));
    services
        .remove_user(&operator(), "ann")
        .expect("the removal has already finished");
    assert!(log_in(&services, "ann").is_some(), "this is another user");
}

#[test]
fn failed_removal_does_not_block_others() {
    let (services, store) = services();
    let add = |name: &str| {
        let added = services
            .accounts()
            .add(&operator(), user(name, ServerRole::User, None));
        added.and_then(|added| added.commit())
    };
    for name in ["ann", "ben"] {
        add(name).expect("the user is added");
        store
            .faults
            .fail(StoreCall::Commit, 1, u64::MAX, ErrorKind::Unavailable);
        assert_eq!(
            error_kind(services.remove_user(&operator(), name)),
            ErrorKind::Unavailable
        );
        store.faults.clear();
    }
    store
        .faults
        .fail(StoreCall::Commit, 0, 1, ErrorKind::Unavailable);
    assert_eq!(error_kind(services.sweep()), ErrorKind::Unavailable);
    assert_eq!(error_kind(add("ann")), ErrorKind::Exists);
    add("ben").expect("the name is free");
}
