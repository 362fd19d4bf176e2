//! The audit log contains what was done, and nothing that was not.

use crate::support::{SECOND, add, log_in, operator, refusal, sent_by, team};
use larder_core::{ErrorKind, ProjectNumber, Role, Timestamp};
use larder_store::Op;
use larder_store::catalog::{NewRecord, RecordTable};
use larder_store::faulty::StoreCall;
use larder_team::{
    AuditEntry, AuditFilter, Caller, HOME, NewToken, OPERATOR, ProjectChange, STRANGER, Team, UserChange,
    WRONG_PASSWORD,
};
use serde_json::json;
use std::net::IpAddr;

/// Returns the events that match `filter`, newest first, read in pages of two.
fn events(team: &Team, filter: &AuditFilter) -> Vec<AuditEntry> {
    let mut all = Vec::new();
    let mut after = None;
    loop {
        let page =
            team.audit().list(&operator(), filter, after.as_ref(), 2).expect("the events are readable");
        all.extend(page.items);
        if page.next.is_none() {
            return all;
        }
        after = page.next;
    }
}

fn names(entries: &[AuditEntry]) -> Vec<&str> {
    entries.iter().map(|entry| &entry.event[..]).collect()
}

#[test]
fn an_event_is_recorded_with_its_effect() {
    let (team, store) = team();
    add(&team, "ann", Role::Owner);
    store.clock.advance(SECOND);
    let ann = sent_by(log_in(&team, "ann").expect("the password is right"), "curl/8");
    let made = || team.tokens().make(&ann, NewToken::device("laptop"))?.commit();

    // A commit that fails has neither, and one whose answer is lost has both.
    store.faults.fail(StoreCall::Commit, 0, 1, ErrorKind::NoSpace);
    assert_eq!(refusal(made()), ErrorKind::NoSpace);
    assert_eq!(names(&events(&team, &AuditFilter::default())), ["user-added"]);
    store.faults.heal();
    store.faults.fail(StoreCall::CommitAnswer, 0, 1, ErrorKind::Unavailable);
    assert_eq!(refusal(made()), ErrorKind::Unavailable);
    assert_eq!(names(&events(&team, &AuditFilter::default())), ["token-made", "user-added"]);
    let token = team.tokens().list(Some("ann"), None, 2).expect("the tokens are readable").items.pop();
    let token = token.expect("the token was made");

    store.clock.advance(SECOND);
    team.tokens().remove(&ann, &token.id).expect("the token is removed");
    let all = events(&team, &AuditFilter::default());
    assert_eq!(names(&all), ["token-removed", "token-made", "user-added"]);
    let [removed, _, added] = &all[..] else { panic!("three events") };
    assert_eq!((removed.at, removed.address), (store.clock.now(), ann.address()));
    assert_eq!((&removed.actor[..], &removed.object), ("ann", &token.id));
    assert_eq!((&added.actor[..], &added.object[..], added.address), (OPERATOR, "ann", None));
}

#[test]
fn an_event_names_the_request_and_what_it_was_sent_with() {
    let (team, store) = team();
    add(&team, "ann", Role::Owner);
    store.clock.advance(SECOND);
    let password = sent_by(log_in(&team, "ann").expect("the password is right"), "curl/8");
    let made = team.tokens().make(&password, NewToken::device("laptop")).and_then(|made| made.commit());
    let (token, secret) = made.expect("the token is made");
    store.clock.advance(SECOND);
    let device =
        team.callers().token_caller(&secret).expect("the record is readable").expect("the token is known");
    team.tokens().rename(&sent_by(device, "larder"), &token.id, "x").expect("the token is renamed");
    store.clock.advance(SECOND);
    let (session, secret) = team.logins().begin_session(&password).expect("the session begins");
    store.clock.advance(SECOND);
    let browser =
        team.logins().session_caller(&secret).expect("the record is readable").expect("the session lasts");
    team.logins().end_session(&sent_by(browser, "Firefox"), &session.id).expect("the session ends");

    let all = events(&team, &AuditFilter::default());
    let sent: Vec<_> =
        all.iter().map(|entry| (&entry.event[..], entry.token.as_ref(), entry.client.as_deref())).collect();
    let expected = [
        ("logged-out", Some(&session.id), Some("Firefox")),
        ("logged-in", None, Some("curl/8")),
        ("token-renamed", Some(&token.id), Some("larder")),
        ("token-made", None, Some("curl/8")),
        ("user-added", None, None),
    ];
    assert_eq!(sent, expected);
    assert_eq!(all[0].request.as_deref(), Some("0123456789abcdef"));
    assert!(all.iter().all(|entry| !entry.has_failed() && entry.reason.is_none()));
}

#[test]
fn a_failed_log_in_has_a_reason_if_its_release_recorded_one() {
    let (team, store) = team();
    add(&team, "ann", Role::Editor);
    let stranger = sent_by(operator(), "curl/8").client.expect("the client is known");
    team.accounts().note_failed_login("ann", &stranger, WRONG_PASSWORD);
    store.clock.advance(SECOND);
    let ann = team.records().user("ann").expect("the user was added");
    let change = UserChange { disabled: Some(true), ..UserChange::default() };
    team.accounts().change(&operator(), &ann, change).expect("the user is disabled");
    store.clock.advance(SECOND);
    team.accounts().note_failed_login("ann", &stranger, WRONG_PASSWORD);
    team.accounts().note_failed_login("a password", &stranger, WRONG_PASSWORD);
    // As earlier releases recorded it. Of all keys, this is the last one.
    let old = json!({
        "at": 5,
        "actor": STRANGER,
        "address": "10.0.0.2",
        "event": "log-in-failed",
        "object": "ann",
    });
    store.commit(vec![Op::Put(Box::new(NewRecord {
        table: RecordTable::Audit,
        key: vec![u8::MAX; 16],
        value: old.to_string().into_bytes(),
        indexes: Vec::new(),
        expires: None,
        head: None,
        news: None,
    }))]);
    let mut failed = events(&team, &AuditFilter::default());
    failed.retain(AuditEntry::has_failed);
    let reasons: Vec<_> = failed.iter().map(|entry| (&entry.object[..], entry.reason.as_deref())).collect();
    assert_eq!(reasons, [("ann", Some("user-disabled")), ("ann", Some(WRONG_PASSWORD)), ("ann", None)]);
    assert_eq!((failed[2].address, &failed[2].client), (Some(IpAddr::from([10, 0, 0, 2])), &None));
}

#[test]
fn events_are_filtered_by_actor_project_and_time() {
    let (team, store) = team();
    for name in ["ann", "anna", "ben"] {
        add(&team, name, Role::Owner);
        store.clock.advance(SECOND);
        let caller = log_in(&team, name).expect("the password is right");
        team.tokens()
            .make(&caller, NewToken::device("x"))
            .and_then(|made| made.commit())
            .expect("it is made");
        store.clock.advance(SECOND);
    }
    let of = |actor: &str| AuditFilter { actor: Some(actor.into()), ..AuditFilter::default() };
    assert_eq!(names(&events(&team, &of("ann"))), ["token-made"]);
    assert_eq!(names(&events(&team, &of(OPERATOR))), ["user-added"; 3]);
    assert_eq!(names(&events(&team, &of("an"))), [""; 0]);
    let home = AuditFilter { project: Some(ProjectNumber::HOME), ..AuditFilter::default() };
    assert_eq!(names(&events(&team, &home)), ["user-added"; 3]);
    assert_eq!(events(&team, &AuditFilter { project: home.project, ..of("ann") }), []);
    let since = Some(Timestamp(store.clock.now().0 - 3 * SECOND));
    let late = AuditFilter { since, ..AuditFilter::default() };
    assert_eq!(names(&events(&team, &late)), ["token-made", "user-added", "token-made"]);

    add(&team, "ed", Role::Editor);
    let ed = log_in(&team, "ed").expect("the password is right");
    for filter in [home, late] {
        assert_eq!(refusal(team.audit().list(&ed, &filter, None, 2)), ErrorKind::Denied);
    }
}

#[test]
fn an_event_names_the_settings_that_it_changes() {
    let (team, store) = team();
    add(&team, "ann", Role::Owner);
    let ann = team.records().user("ann").expect("the user was added");
    let project = team.projects().listed(&operator(), HOME).expect("an admin sees it").project;
    let secret = "a new password";
    let change = UserChange {
        email: Some(Some("ann@example.com".to_owned())),
        quota: Some(None),
        password: Some(secret.to_owned()),
        ..UserChange::default()
    };
    store.clock.advance(SECOND);
    team.accounts().change(&operator(), &ann, change).expect("the user is changed");
    store.clock.advance(SECOND);
    let change = ProjectChange { quota: Some(Some(1 << 30)), ..ProjectChange::default() };
    team.projects().change(&operator(), &project, change).expect("the project is changed");
    let all = events(&team, &AuditFilter::default());
    let settings = |name: &str| all.iter().find(|entry| entry.event == name).map(|entry| &entry.settings[..]);
    assert_eq!(settings("user-changed"), Some(&["email".to_owned(), "quota".to_owned()][..]));
    assert_eq!(settings("project-changed"), Some(&["quota".to_owned()][..]));
    assert!(settings("password-changed").is_some_and(|settings| settings.is_empty()));
    assert!(!format!("{all:?}").contains(secret));
}

#[test]
fn a_user_cannot_fill_the_disk_with_events() {
    let (team, store) = team();
    add(&team, "ann", Role::Owner);
    add(&team, "vi", Role::Viewer);
    let [ann, vi] = ["ann", "vi"].map(|name| log_in(&team, name).expect("the password is right"));
    let rename = |by: &Caller, times: u32| {
        let made = team.tokens().make(by, NewToken::device("x")).and_then(|made| made.commit());
        let id = made.expect("the token is made").0.id;
        for number in 0..times {
            store.clock.advance(1);
            team.tokens().rename(by, &id, &format!("x{number}")).expect("it is hers");
        }
        id
    };
    let of =
        |actor: &str| events(&team, &AuditFilter { actor: Some(actor.into()), ..AuditFilter::default() });
    let id = rename(&vi, 500);
    let kept = of("vi");
    assert_eq!(kept.len(), 201);
    assert_eq!(kept.iter().map(|entry| 1 + entry.others).sum::<u64>(), 501, "each event is counted");
    assert_eq!(kept[0].others, 300, "the newest one stands for the others");
    store.clock.advance(1);
    team.tokens().remove(&vi, &id).expect("it is hers");
    assert_eq!(names(&of("vi"))[0], "token-removed", "an event of another kind has its own record");
    rename(&ann, 300);
    assert_eq!(of("ann").len(), 301, "admins are not limited");
    store.clock.advance(3600 * SECOND);
    rename(&vi, 10);
    assert_eq!(of("vi").len(), 202 + 11);
}

#[test]
fn events_that_are_stored_out_of_order_share_a_record() {
    let (team, store) = team();
    add(&team, "vi", Role::Viewer);
    let vi = log_in(&team, "vi").expect("the password is right");
    let noted = |event| {
        store.clock.advance(1);
        team.audit().noted(&vi, event, "x")
    };
    let mut waiting: Vec<Vec<Op>> = (0..300).map(|_| noted("token-renamed")).collect();
    waiting.reverse();
    waiting.into_iter().for_each(|ops| store.commit(ops));
    store.commit(noted("token-renamed"));
    let since = Some(store.clock.now());
    let filter = AuditFilter { actor: Some("vi".into()), ..AuditFilter::default() };
    let kept = events(&team, &filter);
    assert_eq!((kept.len(), kept[0].others), (201, 100));
    for filter in [filter, AuditFilter::default()] {
        assert_eq!(events(&team, &AuditFilter { since, ..filter }), kept[..1], "the newest one is found");
    }
}
