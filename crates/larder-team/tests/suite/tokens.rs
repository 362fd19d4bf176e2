//! Tokens of devices and app passwords: their limit, their end, and who may remove them.

use crate::support::{PASSWORD, SECOND, add, log_in, operator, refusal, sent_by, team};
use larder_core::{ErrorKind, ProjectNumber, Role, Timestamp};
use larder_store::Op;
use larder_store::catalog::record_keys::settings;
use larder_store::catalog::{RawTable, RecordTable};
use larder_team::{
    Caller, NewPassword, NewToken, Scopes, Team, Token, TokenKind, UserChange, is_token, retry,
};

fn make(team: &Team, by: &Caller, new: &NewToken) -> (Token, String) {
    retry(|| team.tokens().make(by, new.clone())?.commit()).expect("the token is made")
}

fn count(team: &Team, user: &str) -> usize {
    let listed = team.tokens().list(Some(user), None, 1000).expect("the tokens are readable").items.len();
    assert_eq!(team.tokens().count(user).expect("the record is readable"), listed);
    listed
}

#[test]
fn the_limit_of_tokens_holds_in_races() {
    let (team, _) = team();
    add(&team, "ann", Role::Editor);
    add(&team, "ben", Role::Editor);
    let ann = log_in(&team, "ann").expect("the password is right");
    let made: usize = std::thread::scope(|scope| {
        let make = || {
            let new = || team.tokens().make(&ann, NewToken::device("x"))?.commit();
            (0..40).filter(|_| retry(new).is_ok()).count()
        };
        let threads: Vec<_> = (0..8).map(|_| scope.spawn(make)).collect();
        threads.into_iter().map(|thread| thread.join().expect("no panic")).sum()
    });
    assert_eq!((made, count(&team, "ann")), (256, 256));
    assert_eq!(refusal(team.tokens().make(&ann, NewToken::device("x"))), ErrorKind::Denied);
    let ben = log_in(&team, "ben").expect("the password is right");
    make(&team, &ben, &NewToken::device("other users still get tokens"));

    // They do not fit into one commit.
    let new = NewPassword { password: "another one".into(), end_devices: true };
    assert_eq!(team.accounts().change_password(&ann, &new, None).expect("the password is changed"), 0);
    assert_eq!((count(&team, "ann"), count(&team, "ben")), (0, 1));
}

#[test]
fn the_last_free_token_goes_to_one_of_two() {
    let (team, store) = team();
    add(&team, "ann", Role::Editor);
    let ann = log_in(&team, "ann").expect("the password is right");
    for _ in 0..255 {
        make(&team, &ann, &NewToken::device("x"));
    }
    let other = team.clone();
    let same = ann.clone();
    // Both have read that there is room for one more.
    store.faults.before_next_commit(Box::new(move || drop(make(&other, &same, &NewToken::device("x")))));
    let late = retry(|| team.tokens().make(&ann, NewToken::device("late"))?.commit());
    assert_eq!((refusal(late), count(&team, "ann")), (ErrorKind::Denied, 256));
}

#[test]
fn a_new_password_ends_tokens_that_are_made_meanwhile() {
    let (team, store) = team();
    add(&team, "ann", Role::Editor);
    let ann = log_in(&team, "ann").expect("the password is right");
    let other = team.clone();
    let thief = ann.clone();
    store.faults.before_next_commit(Box::new(move || drop(make(&other, &thief, &NewToken::device("x")))));
    let new = NewPassword { password: "another one".into(), end_devices: true };
    assert_eq!(team.accounts().change_password(&ann, &new, None).expect("the password is changed"), 0);
    assert_eq!(count(&team, "ann"), 0);
}

#[test]
fn a_token_for_one_project_learns_no_names_of_devices() {
    let (team, _) = team();
    add(&team, "ann", Role::Editor);
    let ann = log_in(&team, "ann").expect("the password is right");
    make(&team, &ann, &NewToken::device("laptop"));
    let only = Some(ProjectNumber::HOME);
    let (_, secret) =
        make(&team, &ann, &NewToken { only, kind: TokenKind::App, ..NewToken::device("player") });
    let player =
        team.callers().token_caller(&secret).expect("the record is readable").expect("the token is known");
    for name in ["laptop", "x"] {
        let error = team.tokens().named(&player, name).expect_err("it is for one project");
        assert_eq!((error.kind(), error.hint()), (ErrorKind::NotFound, None));
    }
}

#[test]
fn an_expired_token_is_unknown() {
    let (team, store) = team();
    add(&team, "ann", Role::Editor);
    let ann = log_in(&team, "ann").expect("the password is right");
    let until = |secs: i64| Some(Timestamp(store.clock.now().0 + secs * SECOND));
    let (token, secret) = make(&team, &ann, &NewToken { expires: until(60), ..NewToken::device("x") });
    assert!(is_token(&secret) && !is_token(PASSWORD));
    store.clock.advance(59 * SECOND);
    let caller =
        team.callers().token_caller(&secret).expect("the record is readable").expect("a second is left");
    assert!(team.callers().is_current(&caller));
    store.clock.advance(SECOND);
    assert!(
        team.callers().token_caller(&secret).expect("the index answers").is_none()
            && !team.callers().is_current(&caller)
    );
    let late = NewToken { expires: until(0), ..NewToken::device("x") };
    assert_eq!(refusal(team.tokens().make(&ann, late)), ErrorKind::Invalid);
    // It is not listed any more, but stays until it is removed.
    let listed = team.tokens().list(Some("ann"), None, 9).expect("the tokens are readable").items.len();
    assert_eq!((listed, team.tokens().count("ann").expect("the record is readable")), (0, 1));
    assert!(team.tokens().devices_named("x").expect("the tokens are readable").is_empty());
    team.tokens().remove(&ann, &token.id).expect("no sweep has removed it");
    assert_eq!(count(&team, "ann"), 0);
    make(&team, &ann, &NewToken { expires: until(60), ..NewToken::device("x") });
    store.clock.advance(61 * SECOND);
    make(&team, &ann, &NewToken::device("y"));
    assert_eq!(count(&team, "ann"), 1, "the expired one has made room");
}

#[test]
fn a_token_acts_for_its_user_until_it_is_removed() {
    let (team, store) = team();
    add(&team, "ann", Role::Editor);
    let ann = log_in(&team, "ann").expect("the password is right");
    let (token, secret) = make(&team, &ann, &NewToken::device("laptop"));
    let caller = || team.callers().token_caller(&secret).expect("the record is readable");
    let known = caller().expect("the token is known");
    assert_eq!((known.token(), &known.user[..], known.scopes), (Some(&token), "ann", Scopes::Write));
    for strange in ["", "x", &secret[1..], &format!("{secret}A"), &"A".repeat(43), &"!".repeat(43)] {
        assert!(team.callers().token_caller(strange).expect("the record is readable").is_none(), "{strange}");
    }
    team.tokens().rename(&known, &token.id, "old laptop").expect("the token is renamed");
    assert_eq!(caller().expect("still known").token().expect("the caller is a device").name, "old laptop");
    let new = NewPassword { password: "another one".into(), end_devices: false };
    assert_eq!(team.accounts().change_password(&ann, &new, None).expect("the password is changed"), 1);
    assert!(caller().is_some(), "it has a secret of its own");
    assert_eq!(
        refusal(team.accounts().change_password(&ann, &new, None)),
        ErrorKind::Denied,
        "the old password"
    );
    assert_eq!(refusal(team.tokens().make(&ann, NewToken::device("x"))), ErrorKind::Denied);
    assert_eq!(refusal(team.accounts().change_password(&known, &new, None)), ErrorKind::Denied, "a token");
    assert_eq!(refusal(team.tokens().make(&known, NewToken::device("x"))), ErrorKind::Denied);

    for is_disabled in [true, false] {
        let change = UserChange { disabled: Some(is_disabled), ..UserChange::default() };
        let seen = team.records().user("ann").expect("she exists");
        team.accounts().change(&operator(), &seen, change).expect("the account is changed");
        assert_eq!(caller().is_some(), !is_disabled);
    }
    // Its rules and its range go with it.
    let records = [
        (RawTable::Rules, token.id.clone().into_bytes()),
        (RawTable::Settings, settings::range_of(&token.id)),
    ];
    let value = Some(b"1".to_vec());
    let set = |(table, key): &(RawTable, Vec<u8>)| Op::SetRecord {
        table: *table,
        key: key.clone(),
        value: value.clone(),
    };
    store.commit(records.iter().map(set).collect());
    team.tokens().remove(&known, &token.id).expect("a device may remove itself");
    assert!(caller().is_none() && !team.callers().is_current(&known));
    for (table, key) in &records {
        assert_eq!(store.catalog.record(*table, key).expect("the record is readable"), None);
    }
}

#[test]
fn a_device_that_logs_in_again_keeps_its_id() {
    let (team, _) = team();
    add(&team, "ann", Role::Editor);
    add(&team, "ben", Role::Editor);
    let [ann, ben] = ["ann", "ben"].map(|name| log_in(&team, name).expect("the password is right"));
    let is_known =
        |secret: &str| team.callers().token_caller(secret).expect("the record is readable").is_some();
    let again = |secret: &str| NewToken { replaces: Some(secret.to_owned()), ..NewToken::device("laptop") };
    let (first, old) = make(&team, &ann, &NewToken::device("laptop"));
    let (second, new) = make(&team, &ann, &again(&old));
    assert_eq!((&second.id, count(&team, "ann")), (&first.id, 1));
    assert!(is_known(&new) && !is_known(&old));

    // Neither an old secret nor that of another user, or of an app password, leads to a device.
    let app = NewToken { kind: TokenKind::App, ..NewToken::device("editor") };
    let (_, app) = make(&team, &ann, &app);
    for (by, secret) in [(&ann, &old), (&ben, &new), (&ann, &app)] {
        assert_ne!(make(&team, by, &again(secret)).0.id, first.id);
    }
    assert!(is_known(&new) && is_known(&app));
    assert_eq!((count(&team, "ann"), count(&team, "ben")), (4, 1));
}

#[test]
fn tokens_of_others_are_seen_by_admins_only() {
    let (team, _) = team();
    add(&team, "ann", Role::Editor);
    add(&team, "ben", Role::Editor);
    add(&team, "eve", Role::Owner);
    let [ann, ben, eve] =
        ["ann", "ben", "eve"].map(|name| log_in(&team, name).expect("the password is right"));
    let (token, _) = make(&team, &ann, &NewToken::device("laptop"));
    let app = NewToken { kind: TokenKind::App, ..NewToken::device("editor") };
    let secrets = [NewToken::device("phone"), app].map(|new| make(&team, &eve, &new).1);
    let [device, app] = secrets.map(|secret| {
        team.callers().token_caller(&secret).expect("the record is readable").expect("the token is known")
    });
    for (caller, sees) in [(&ann, true), (&ben, false), (&eve, true), (&device, true), (&app, false)] {
        let found = team.tokens().find(caller, &token.id).map_err(|error| error.kind());
        assert_eq!(
            found.map(|kept| kept.record),
            if sees { Ok(token.clone()) } else { Err(ErrorKind::NotFound) }
        );
    }
    assert_eq!(refusal(team.tokens().remove(&ben, &token.id)), ErrorKind::NotFound);
    team.tokens().remove(&eve, &token.id).expect("an admin may");
    for unknown in ["", "x", &token.id, &"0".repeat(1000)] {
        assert_eq!(refusal(team.tokens().find(&eve, unknown)), ErrorKind::NotFound, "{unknown}");
    }
}

#[test]
fn an_app_password_ends_no_other_access() {
    let (team, _) = team();
    add(&team, "ann", Role::Editor);
    let ann = log_in(&team, "ann").expect("the password is right");
    let (laptop, _) = make(&team, &ann, &NewToken::device("laptop"));
    let app = |scopes| {
        let new = NewToken { kind: TokenKind::App, scopes, ..NewToken::device("editor") };
        let (token, secret) = make(&team, &ann, &new);
        let caller = team.callers().token_caller(&secret).expect("the record is readable");
        (token, caller.expect("the token is known"))
    };
    let [(own, editor), (_, manager)] = [Scopes::Write, Scopes::Admin].map(app);
    assert_eq!(refusal(team.tokens().remove(&editor, &laptop.id)), ErrorKind::Denied);
    assert_eq!(refusal(team.tokens().rename(&editor, &laptop.id, "x")), ErrorKind::Denied);
    team.tokens().rename(&editor, &own.id, "phone").expect("it may change itself");
    team.tokens().remove(&editor, &own.id).expect("it may end itself");
    team.tokens().rename(&manager, &laptop.id, "old laptop").expect("the scope allows it");
    assert_eq!(refusal(team.tokens().remove(&manager, &laptop.id)), ErrorKind::Denied);
    assert_eq!(count(&team, "ann"), 2);
}

#[test]
fn invalid_tokens_are_refused() {
    let (team, _) = team();
    add(&team, "ann", Role::Editor);
    let ann = log_in(&team, "ann").expect("the password is right");
    for name in ["", " ", "a/b", "a\n", "a\0", &"x".repeat(65)] {
        assert_eq!(refusal(team.tokens().make(&ann, NewToken::device(name))), ErrorKind::Invalid, "{name:?}");
    }
    let elsewhere = NewToken { only: Some(ProjectNumber(1)), ..NewToken::device("x") };
    assert_eq!(refusal(team.tokens().make(&ann, elsewhere)), ErrorKind::NotFound);
    assert_eq!(
        refusal(team.tokens().make(&Caller::operator("ben"), NewToken::device("x"))),
        ErrorKind::NotFound
    );
    assert_eq!(count(&team, "ann"), 0);
}

#[test]
fn the_use_of_a_token_is_noted_once_a_minute() {
    let (team, store) = team();
    add(&team, "ann", Role::Editor);
    let ann = log_in(&team, "ann").expect("the password is right");
    let (token, secret) = make(&team, &ann, &NewToken::device("laptop"));
    let last = || team.records().last_use(&token).expect("the record is readable");
    assert_eq!(last(), None);
    let caller =
        team.callers().token_caller(&secret).expect("the record is readable").expect("the token is known");
    let caller = sent_by(caller, "rclone/1.73\n");
    let first = store.clock.now();
    for _ in 0..3 {
        team.callers().note_use(&caller);
        store.clock.advance(10 * SECOND);
    }
    assert!(!team.callers().is_use_due(&caller) && !team.callers().is_use_due(&ann));
    let noted = last().expect("the use is recorded");
    assert_eq!((noted.at, noted.address, &noted.client[..]), (first, caller.address(), "rclone/1.73"));
    store.clock.advance(30 * SECOND);
    assert!(team.callers().is_use_due(&caller));
    team.callers().note_use(&sent_by(caller, "curl/8"));
    assert_eq!(last().expect("the use is recorded").client, "curl/8");
    let removed = team.tokens().remove(&ann, &token.id);
    removed.expect("the token is removed");
    assert!(store.catalog.stored(RecordTable::Uses, &token.key).expect("the record is readable").is_none());
}

#[test]
fn devices_are_found_by_their_names() {
    let (team, _) = team();
    add(&team, "ann", Role::Editor);
    add(&team, "ben", Role::Editor);
    let [ann, ben] = ["ann", "ben"].map(|user| log_in(&team, user).expect("the password is right"));
    let names = ["laptop", "phone", "phone"];
    let devices = names.map(|name| make(&team, &ann, &NewToken::device(name)));
    make(&team, &ben, &NewToken::device("tablet"));
    let [laptop, phone, other] = devices.each_ref().map(|(token, secret)| {
        let caller =
            team.callers().token_caller(secret).expect("the index answers").expect("the secret is right");
        (token.id.as_str(), caller)
    });
    let found = |by: &Caller, name: &str| team.tokens().named(by, name).map(|token| token.id).ok();
    for (by, name, id) in [
        (&ann, laptop.0, Some(laptop.0)),
        (&ann, "laptop", Some(laptop.0)),
        (&ann, "phone", None),
        (&other.1, "phone", Some(other.0)),
        (&phone.1, "current", Some(phone.0)),
        (&ann, "current", None),
        (&ann, "tablet", None),
        (&ben, laptop.0, None),
    ] {
        assert_eq!(found(by, name).as_deref(), id, "{name}");
    }
    let unknown = team.tokens().named(&ann, "lptop").expect_err("there is none").hint().map(str::to_owned);
    assert_eq!(unknown.as_deref(), Some("your devices are laptop, phone"));

    // A program may call its device by another name. An id always means a single device.
    let set = |by: &Caller, name: &str| team.tokens().device_named(by, name).map(|token| token.id).ok();
    assert_eq!(set(&phone.1, "iphone-12345").as_deref(), Some(phone.0));
    assert_eq!((set(&ann, "iphone-12345"), set(&phone.1, "0123456789abcdef")), (None, None));
}
