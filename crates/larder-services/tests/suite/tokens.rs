//! Tests device tokens and app passwords: their maximum number, their expiry, and who may revoke
//! them.

use crate::support::{
    PASSWORD, SECOND, add_home_member, error_kind, log_in, operator, sent_by, services,
};
use larder_core::{ErrorKind, ProjectNumber, Role, Timestamp};
use larder_services::{
    Caller, NewPassword, NewToken, Scopes, Services, Token, TokenKind, UserChange,
    looks_like_token, retry,
};
use larder_store::Op;
use larder_store::catalog::record_keys::settings;
use larder_store::catalog::{RawTable, RecordTable};

fn create_token(services: &Services, caller: &Caller, new: &NewToken) -> (Token, String) {
    retry(|| services.tokens().create(caller, new.clone())?.commit()).expect("the token is created")
}

fn count(services: &Services, user: &str) -> usize {
    let listed = services
        .tokens()
        .list(Some(user), None, 1000)
        .expect("the tokens are readable")
        .items
        .len();
    assert_eq!(
        services
            .tokens()
            .count(user)
            .expect("the record is readable"),
        listed
    );
    listed
}

#[test]
fn token_limit_holds_under_concurrency() {
    let (services, _) = services();
    add_home_member(&services, "ann", Role::Editor);
    add_home_member(&services, "ben", Role::Editor);
    let ann = log_in(&services, "ann").expect("the password is right");
    let created: usize = std::thread::scope(|scope| {
        let create_token = || {
            let new = || {
                services
                    .tokens()
                    .create(&ann, NewToken::device("x"))?
                    .commit()
            };
            (0..40).filter(|_| retry(new).is_ok()).count()
        };
        let threads: Vec<_> = (0..8).map(|_| scope.spawn(create_token)).collect();
        threads
            .into_iter()
            .map(|thread| thread.join().expect("no panic"))
            .sum()
    });
    assert_eq!((created, count(&services, "ann")), (256, 256));
    assert_eq!(
        error_kind(services.tokens().create(&ann, NewToken::device("x"))),
        ErrorKind::Denied
    );
    let ben = log_in(&services, "ben").expect("the password is right");
    create_token(
        &services,
        &ben,
        &NewToken::device("other users still get tokens"),
    );

    // There are too many tokens to revoke in one commit.
    let new = NewPassword {
        password: "another one".into(),
        revoke_devices: true,
    };
    assert_eq!(
        services
            .accounts()
            .change_password(&ann, &new, None)
            .expect("the password is changed"),
        0
    );
    assert_eq!((count(&services, "ann"), count(&services, "ben")), (0, 1));
}

#[test]
fn only_one_request_gets_the_last_token_slot() {
    let (services, store) = services();
    add_home_member(&services, "ann", Role::Editor);
    let ann = log_in(&services, "ann").expect("the password is right");
    for _ in 0..255 {
        create_token(&services, &ann, &NewToken::device("x"));
    }
    let other = services.clone();
    let same_user = ann.clone();
    // Both requests have seen that there is room for one more token.
    store.faults.before_next_commit(Box::new(move || {
        drop(create_token(&other, &same_user, &NewToken::device("x")))
    }));
    let late = retry(|| {
        services
            .tokens()
            .create(&ann, NewToken::device("late"))?
            .commit()
    });
    assert_eq!(
        (error_kind(late), count(&services, "ann")),
        (ErrorKind::Denied, 256)
    );
}

#[test]
fn password_change_revokes_concurrently_created_tokens() {
    let (services, store) = services();
    add_home_member(&services, "ann", Role::Editor);
    let ann = log_in(&services, "ann").expect("the password is right");
    let other = services.clone();
    let thief = ann.clone();
    store.faults.before_next_commit(Box::new(move || {
        drop(create_token(&other, &thief, &NewToken::device("x")))
    }));
    let new = NewPassword {
        password: "another one".into(),
        revoke_devices: true,
    };
    assert_eq!(
        services
            .accounts()
            .change_password(&ann, &new, None)
            .expect("the password is changed"),
        0
    );
    assert_eq!(count(&services, "ann"), 0);
}

#[test]
fn single_project_token_cannot_see_device_names() {
    let (services, _) = services();
    add_home_member(&services, "ann", Role::Editor);
    let ann = log_in(&services, "ann").expect("the password is right");
    create_token(&services, &ann, &NewToken::device("laptop"));
    let only_project = Some(ProjectNumber::HOME);
    let (_, secret) = create_token(
        &services,
        &ann,
        &NewToken {
            only_project,
            kind: TokenKind::App,
            ..NewToken::device("player")
        },
    );
    let player = services
        .callers()
        .token_caller(&secret)
        .expect("the record is readable")
        .expect("the token is known");
    for name in ["laptop", "x"] {
        let error = services
            .tokens()
            .matching(&player, name)
            .expect_err("it is for one project");
        assert_eq!((error.kind(), error.hint()), (ErrorKind::NotFound, None));
    }
}

#[test]
fn rejects_expired_tokens() {
    let (services, store) = services();
    add_home_member(&services, "ann", Role::Editor);
    let ann = log_in(&services, "ann").expect("the password is right");
    let expiry_in = |secs: i64| Some(Timestamp(store.clock.now().0 + secs * SECOND));
    let (token, secret) = create_token(
        &services,
        &ann,
        &NewToken {
            expires: expiry_in(60),
            ..NewToken::device("x")
        },
    );
    assert!(looks_like_token(&secret) && !looks_like_token(PASSWORD));
    store.clock.advance(59 * SECOND);
    let caller = services
        .callers()
        .token_caller(&secret)
        .expect("the record is readable")
        .expect("a second is left");
    assert!(services.callers().is_still_valid(&caller));
    store.clock.advance(SECOND);
    assert!(
        services
            .callers()
            .token_caller(&secret)
            .expect("the index lookup succeeds")
            .is_none()
            && !services.callers().is_still_valid(&caller)
    );
    let late = NewToken {
        expires: expiry_in(0),
        ..NewToken::device("x")
    };
    assert_eq!(
        error_kind(services.tokens().create(&ann, late)),
        ErrorKind::Invalid
    );
    // The expired token is no longer listed, but stays stored until it is removed.
    let listed = services
        .tokens()
        .list(Some("ann"), None, 9)
        .expect("the tokens are readable")
        .items
        .len();
    assert_eq!(
        (
            listed,
            services
                .tokens()
                .count("ann")
                .expect("the record is readable")
        ),
        (0, 1)
    );
    assert!(
        services
            .tokens()
            .devices_named("x")
            .expect("the tokens are readable")
            .is_empty()
    );
    services
        .tokens()
        .remove(&ann, &token.id)
        .expect("no sweep has removed it");
    assert_eq!(count(&services, "ann"), 0);
    create_token(
        &services,
        &ann,
        &NewToken {
            expires: expiry_in(60),
            ..NewToken::device("x")
        },
    );
    store.clock.advance(61 * SECOND);
    create_token(&services, &ann, &NewToken::device("y"));
    assert_eq!(count(&services, "ann"), 1, "the expired token was removed");
}

#[test]
fn a_token_acts_for_its_user_until_it_is_removed() {
    let (services, store) = services();
    add_home_member(&services, "ann", Role::Editor);
    let ann = log_in(&services, "ann").expect("the password is right");
    let (token, secret) = create_token(&services, &ann, &NewToken::device("laptop"));
    let caller = || {
        services
            .callers()
            .token_caller(&secret)
            .expect("the record is readable")
    };
    let device = caller().expect("the token is known");
    assert_eq!(
        (device.token(), &device.user[..], device.scopes),
        (Some(&token), "ann", Scopes::Write)
    );
    for invalid in [
        "",
        "x",
        &secret[1..],
        &format!("{secret}A"),
        &"A".repeat(43),
        &"!".repeat(43),
    ] {
        assert!(
            services
                .callers()
                .token_caller(invalid)
                .expect("the record is readable")
                .is_none(),
            "{invalid}"
        );
    }
    services
        .tokens()
        .rename(&device, &token.id, "old laptop")
        .expect("the token is renamed");
    assert_eq!(
        caller()
            .expect("still known")
            .token()
            .expect("the caller is a device")
            .name,
        "old laptop"
    );
    let new = NewPassword {
        password: "another one".into(),
        revoke_devices: false,
    };
    assert_eq!(
        services
            .accounts()
            .change_password(&ann, &new, None)
            .expect("the password is changed"),
        1
    );
    assert!(caller().is_some(), "tokens do not depend on the password");
    assert_eq!(
        error_kind(services.accounts().change_password(&ann, &new, None)),
        ErrorKind::Denied,
        "the old password"
    );
    assert_eq!(
        error_kind(services.tokens().create(&ann, NewToken::device("x"))),
        ErrorKind::Denied
    );
    assert_eq!(
        error_kind(services.accounts().change_password(&device, &new, None)),
        ErrorKind::Denied,
        "a token"
    );
    assert_eq!(
        error_kind(services.tokens().create(&device, NewToken::device("x"))),
        ErrorKind::Denied
    );

    for is_disabled in [true, false] {
        let change = UserChange {
            disabled: Some(is_disabled),
            ..UserChange::default()
        };
        let current = services.records().user("ann").expect("she exists");
        services
            .accounts()
            .change(&operator(), &current, change)
            .expect("the account is changed");
        assert_eq!(caller().is_some(), !is_disabled);
    }
    // Removing the device also removes its rules and its id range.
    let records = [
        (RawTable::Rules, token.id.clone().into_bytes()),
        (RawTable::Settings, settings::device_range(&token.id)),
    ];
    let value = Some(b"1".to_vec());
    let set = |(table, key): &(RawTable, Vec<u8>)| Op::SetRecord {
        table: *table,
        key: key.clone(),
        value: value.clone(),
    };
    store.commit(records.iter().map(set).collect());
    services
        .tokens()
        .remove(&device, &token.id)
        .expect("a device may remove itself");
    assert!(caller().is_none() && !services.callers().is_still_valid(&device));
    for (table, key) in &records {
        assert_eq!(
            store
                .catalog
                .record(*table, key)
                .expect("the record is readable"),
            None
        );
    }
}

#[test]
fn a_device_that_logs_in_again_keeps_its_id() {
    let (services, _) = services();
    add_home_member(&services, "ann", Role::Editor);
    add_home_member(&services, "ben", Role::Editor);
    let [ann, ben] =
        ["ann", "ben"].map(|name| log_in(&services, name).expect("the password is right"));
    let is_known = |secret: &str| {
        services
            .callers()
            .token_caller(secret)
            .expect("the record is readable")
            .is_some()
    };
    let again = |secret: &str| NewToken {
        replaces: Some(secret.to_owned()),
        ..NewToken::device("laptop")
    };
    let (first, old) = create_token(&services, &ann, &NewToken::device("laptop"));
    let (second, new) = create_token(&services, &ann, &again(&old));
    assert_eq!((&second.id, count(&services, "ann")), (&first.id, 1));
    assert!(is_known(&new) && !is_known(&old));

    // An old secret, another user's secret and an app password's secret all fail to identify the
    // device.
    let app = NewToken {
        kind: TokenKind::App,
        ..NewToken::device("editor")
    };
    let (_, app) = create_token(&services, &ann, &app);
    for (caller, secret) in [(&ann, &old), (&ben, &new), (&ann, &app)] {
        assert_ne!(
            create_token(&services, caller, &again(secret)).0.id,
            first.id
        );
    }
    assert!(is_known(&new) && is_known(&app));
    assert_eq!((count(&services, "ann"), count(&services, "ben")), (4, 1));
}

#[test]
fn only_admins_see_other_users_tokens() {
    let (services, _) = services();
    add_home_member(&services, "ann", Role::Editor);
    add_home_member(&services, "ben", Role::Editor);
    add_home_member(&services, "eve", Role::Owner);
    let [ann, ben, eve] =
        ["ann", "ben", "eve"].map(|name| log_in(&services, name).expect("the password is right"));
    let (token, _) = create_token(&services, &ann, &NewToken::device("laptop"));
    let app = NewToken {
        kind: TokenKind::App,
        ..NewToken::device("editor")
    };
    let secrets = [NewToken::device("phone"), app].map(|new| create_token(&services, &eve, &new).1);
    let [device, app] = secrets.map(|secret| {
        services
            .callers()
            .token_caller(&secret)
            .expect("the record is readable")
            .expect("the token is known")
    });
    for (caller, sees) in [
        (&ann, true),
        (&ben, false),
        (&eve, true),
        (&device, true),
        (&app, false),
    ] {
        let found = services
            .tokens()
            .find(caller, &token.id)
            .map_err(|error| error.kind());
        assert_eq!(
            found.map(|stored| stored.record),
            if sees {
                Ok(token.clone())
            } else {
                Err(ErrorKind::NotFound)
            }
        );
    }
    assert_eq!(
        error_kind(services.tokens().remove(&ben, &token.id)),
        ErrorKind::NotFound
    );
    services
        .tokens()
        .remove(&eve, &token.id)
        .expect("admins are allowed");
    for unknown in ["", "x", &token.id, &"0".repeat(1000)] {
        assert_eq!(
            error_kind(services.tokens().find(&eve, unknown)),
            ErrorKind::NotFound,
            "{unknown}"
        );
    }
}

#[test]
fn app_password_cannot_revoke_other_tokens() {
    let (services, _) = services();
    add_home_member(&services, "ann", Role::Editor);
    let ann = log_in(&services, "ann").expect("the password is right");
    let (laptop, _) = create_token(&services, &ann, &NewToken::device("laptop"));
    let app = |scopes| {
        let new = NewToken {
            kind: TokenKind::App,
            scopes,
            ..NewToken::device("editor")
        };
        let (token, secret) = create_token(&services, &ann, &new);
        let caller = services
            .callers()
            .token_caller(&secret)
            .expect("the record is readable");
        (token, caller.expect("the token is known"))
    };
    let [(own, editor), (_, manager)] = [Scopes::Write, Scopes::Admin].map(app);
    assert_eq!(
        error_kind(services.tokens().remove(&editor, &laptop.id)),
        ErrorKind::Denied
    );
    assert_eq!(
        error_kind(services.tokens().rename(&editor, &laptop.id, "x")),
        ErrorKind::Denied
    );
    services
        .tokens()
        .rename(&editor, &own.id, "phone")
        .expect("it may change itself");
    services
        .tokens()
        .remove(&editor, &own.id)
        .expect("it may revoke itself");
    services
        .tokens()
        .rename(&manager, &laptop.id, "old laptop")
        .expect("the scope allows it");
    assert_eq!(
        error_kind(services.tokens().remove(&manager, &laptop.id)),
        ErrorKind::Denied
    );
    assert_eq!(count(&services, "ann"), 2);
}

#[test]
fn invalid_tokens_are_rejected() {
    let (services, _) = services();
    add_home_member(&services, "ann", Role::Editor);
    let ann = log_in(&services, "ann").expect("the password is right");
    for name in ["", " ", "a/b", "a\n", "a\0", &"x".repeat(65)] {
        assert_eq!(
            error_kind(services.tokens().create(&ann, NewToken::device(name))),
            ErrorKind::Invalid,
            "{name:?}"
        );
    }
    let elsewhere = NewToken {
        only_project: Some(ProjectNumber(2)),
        ..NewToken::device("x")
    };
    assert_eq!(
        error_kind(services.tokens().create(&ann, elsewhere)),
        ErrorKind::NotFound
    );
    assert_eq!(
        error_kind(
            services
                .tokens()
                .create(&Caller::operator("ben"), NewToken::device("x"))
        ),
        ErrorKind::NotFound
    );
    assert_eq!(count(&services, "ann"), 0);
}

#[test]
fn token_use_is_recorded_once_a_minute() {
    let (services, store) = services();
    add_home_member(&services, "ann", Role::Editor);
    let ann = log_in(&services, "ann").expect("the password is right");
    let (token, secret) = create_token(&services, &ann, &NewToken::device("laptop"));
    let last = || {
        services
            .records()
            .last_use(&token)
            .expect("the record is readable")
    };
    assert_eq!(last(), None);
    let caller = services
        .callers()
        .token_caller(&secret)
        .expect("the record is readable")
        .expect("the token is known");
    let caller = sent_by(caller, "rclone/1.73\n");
    let first = store.clock.now();
    for _ in 0..3 {
        services.callers().record_use(&caller);
        store.clock.advance(10 * SECOND);
    }
    assert!(!services.callers().is_use_due(&caller) && !services.callers().is_use_due(&ann));
    let recorded = last().expect("the use is recorded");
    assert_eq!(
        (recorded.at, recorded.address, &recorded.client[..]),
        (first, caller.address(), "rclone/1.73")
    );
    store.clock.advance(30 * SECOND);
    assert!(services.callers().is_use_due(&caller));
    services.callers().record_use(&sent_by(caller, "curl/8"));
    assert_eq!(last().expect("the use is recorded").client, "curl/8");
    let removed = services.tokens().remove(&ann, &token.id);
    removed.expect("the token is removed");
    assert!(
        store
            .catalog
            .versioned_record(RecordTable::LastUses, &token.key)
            .expect("the record is readable")
            .is_none()
    );
}

#[test]
fn devices_are_found_by_their_names() {
    let (services, _) = services();
    add_home_member(&services, "ann", Role::Editor);
    add_home_member(&services, "ben", Role::Editor);
    let [ann, ben] =
        ["ann", "ben"].map(|user| log_in(&services, user).expect("the password is right"));
    let names = ["laptop", "phone", "phone"];
    let devices = names.map(|name| create_token(&services, &ann, &NewToken::device(name)));
    create_token(&services, &ben, &NewToken::device("tablet"));
    let [laptop, phone, other] = devices.each_ref().map(|(token, secret)| {
        let caller = services
            .callers()
            .token_caller(secret)
            .expect("the index lookup succeeds")
            .expect("the secret is right");
        (token.id.as_str(), caller)
    });
    let found = |caller: &Caller, name: &str| {
        services
            .tokens()
            .matching(caller, name)
            .map(|token| token.id)
            .ok()
    };
    for (caller, name, id) in [
        (&ann, laptop.0, Some(laptop.0)),
        (&ann, "laptop", Some(laptop.0)),
        (&ann, "phone", None),
        (&other.1, "phone", Some(other.0)),
        (&phone.1, "current", Some(phone.0)),
        (&ann, "current", None),
        (&ann, "tablet", None),
        (&phone.1, "tablet", None),
        (&ann, &laptop.0.to_uppercase(), Some(laptop.0)),
        (&ben, laptop.0, None),
    ] {
        assert_eq!(found(caller, name).as_deref(), id, "{name}");
    }
    let unknown = services
        .tokens()
        .matching(&ann, "lptop")
        .expect_err("there is none")
        .hint()
        .map(str::to_owned);
    assert_eq!(unknown.as_deref(), Some("your devices are laptop, phone"));
}
