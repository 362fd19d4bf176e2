//! Tests that the audit log records the actions that took effect, and no others.

use crate::support::{SECOND, add_as_operator, error_kind, log_in, operator, sent_by, services};
use larder_core::{ErrorKind, ProjectNumber, Role, Timestamp};
use larder_services::{
    AuditEntry, AuditFilter, Caller, HOME, NewToken, OPERATOR, ProjectChange, Services, UserChange,
    WRONG_PASSWORD,
};
use larder_store::Op;
use larder_testkit::faulty::StoreCall;

/// Returns the events that match `filter`, newest first, read in pages of two.
fn events(services: &Services, filter: &AuditFilter) -> Vec<AuditEntry> {
    let mut all = Vec::new();
    let mut after = None;
    loop {
        let page = services
            .audit()
            .list(&operator(), filter, after.as_ref(), 2)
            .expect("the events are readable");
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
fn only_the_operators_temporary_password_is_not_logged() {
    let (services, store) = services();
    add_as_operator(&services, "ann", Role::Owner);
    let ann = log_in(&services, "ann").expect("the password is right");
    let command = Caller::operator("ann");
    let soon = Some(Timestamp(store.clock.now().0 + 60_000_000_000));
    let count = || events(&services, &AuditFilter::default()).len();
    for (caller, expires, logged) in [(&command, soon, 0), (&command, None, 2), (&ann, soon, 2)] {
        let before = count();
        let new = NewToken {
            expires,
            ..NewToken::device(NewToken::COMMAND_NAME)
        };
        let created = services
            .tokens()
            .create(caller, new)
            .and_then(|created| created.commit());
        let (token, _) = created.expect("the token is created");
        services
            .tokens()
            .remove(caller, &token.id)
            .expect("the token is removed");
        assert_eq!(count() - before, logged);
    }
}

#[test]
fn event_is_committed_atomically_with_its_change() {
    let (services, store) = services();
    add_as_operator(&services, "ann", Role::Owner);
    store.clock.advance(SECOND);
    let ann = sent_by(
        log_in(&services, "ann").expect("the password is right"),
        "curl/8",
    );
    let create_token = || {
        services
            .tokens()
            .create(&ann, NewToken::device("laptop"))?
            .commit()
    };

    // A failed commit stores neither the token nor the event. A commit whose response is lost
    // stores both.
    store
        .faults
        .fail(StoreCall::Commit, 0, 1, ErrorKind::NoSpace);
    assert_eq!(error_kind(create_token()), ErrorKind::NoSpace);
    assert_eq!(
        names(&events(&services, &AuditFilter::default())),
        ["user-added"]
    );
    store.faults.clear();
    store
        .faults
        .fail(StoreCall::CommitResponse, 0, 1, ErrorKind::Unavailable);
    assert_eq!(error_kind(create_token()), ErrorKind::Unavailable);
    assert_eq!(
        names(&events(&services, &AuditFilter::default())),
        ["token-made", "user-added"]
    );
    let token = services
        .tokens()
        .list(Some("ann"), None, 2)
        .expect("the tokens are readable")
        .items
        .pop();
    let token = token.expect("the token was created");

    store.clock.advance(SECOND);
    services
        .tokens()
        .remove(&ann, &token.id)
        .expect("the token is removed");
    let all = events(&services, &AuditFilter::default());
    assert_eq!(names(&all), ["token-removed", "token-made", "user-added"]);
    let [removed, _, added] = &all[..] else {
        panic!("three events")
    };
    assert_eq!(
        (removed.at, removed.address),
        (store.clock.now(), ann.address())
    );
    assert_eq!((&removed.actor[..], &removed.object), ("ann", &token.id));
    assert_eq!(
        (&added.actor[..], &added.object[..], added.address),
        (OPERATOR, "ann", None)
    );
}

#[test]
fn event_records_the_request_and_its_credentials() {
    let (services, store) = services();
    add_as_operator(&services, "ann", Role::Owner);
    store.clock.advance(SECOND);
    let password_caller = sent_by(
        log_in(&services, "ann").expect("the password is right"),
        "curl/8",
    );
    let created = services
        .tokens()
        .create(&password_caller, NewToken::device("laptop"))
        .and_then(|created| created.commit());
    let (token, secret) = created.expect("the token is created");
    store.clock.advance(SECOND);
    let device = services
        .callers()
        .token_caller(&secret)
        .expect("the record is readable")
        .expect("the token is known");
    services
        .tokens()
        .rename(&sent_by(device, "larder"), &token.id, "x")
        .expect("the token is renamed");
    store.clock.advance(SECOND);
    let (session, secret) = services
        .logins()
        .begin_session(&password_caller)
        .expect("the session begins");
    store.clock.advance(SECOND);
    let browser = services
        .logins()
        .session_caller(&secret)
        .expect("the record is readable")
        .expect("the session is valid");
    services
        .logins()
        .revoke_session(&sent_by(browser, "Firefox"), &session.id)
        .expect("the session is revoked");

    let all = events(&services, &AuditFilter::default());
    let sent: Vec<_> = all
        .iter()
        .map(|entry| {
            (
                &entry.event[..],
                entry.token_id.as_ref(),
                entry.client.as_deref(),
            )
        })
        .collect();
    let expected = [
        ("logged-out", Some(&session.id), Some("Firefox")),
        ("logged-in", None, Some("curl/8")),
        ("token-renamed", Some(&token.id), Some("larder")),
        ("token-made", None, Some("curl/8")),
        ("user-added", None, None),
    ];
    assert_eq!(sent, expected);
    assert_eq!(all[0].request_id.as_deref(), Some("0123456789abcdef"));
    assert!(
        all.iter()
            .all(|entry| !entry.is_failure() && entry.reason.is_none())
    );
}

#[test]
fn failed_login_has_a_reason() {
    let (services, store) = services();
    add_as_operator(&services, "ann", Role::Editor);
    let stranger = sent_by(operator(), "curl/8")
        .client
        .expect("the client is known");
    services
        .accounts()
        .audit_failed_login("ann", &stranger, WRONG_PASSWORD);
    store.clock.advance(SECOND);
    let ann = services.records().user("ann").expect("the user was added");
    let change = UserChange {
        disabled: Some(true),
        ..UserChange::default()
    };
    services
        .accounts()
        .change(&operator(), &ann, change)
        .expect("the user is disabled");
    store.clock.advance(SECOND);
    services
        .accounts()
        .audit_failed_login("ann", &stranger, WRONG_PASSWORD);
    services
        .accounts()
        .audit_failed_login("a password", &stranger, WRONG_PASSWORD);

    let mut failed = events(&services, &AuditFilter::default());
    failed.retain(AuditEntry::is_failure);
    let reasons: Vec<_> = failed
        .iter()
        .map(|entry| (&entry.object[..], entry.reason.as_deref()))
        .collect();
    assert_eq!(
        reasons,
        [
            ("ann", Some("user-disabled")),
            ("ann", Some(WRONG_PASSWORD)),
        ]
    );
}

#[test]
fn events_are_filtered_by_actor_project_and_time() {
    let (services, store) = services();
    for name in ["ann", "anna", "ben"] {
        add_as_operator(&services, name, Role::Owner);
        store.clock.advance(SECOND);
        let caller = log_in(&services, name).expect("the password is right");
        services
            .tokens()
            .create(&caller, NewToken::device("x"))
            .and_then(|created| created.commit())
            .expect("it is created");
        store.clock.advance(SECOND);
    }
    let by_actor = |actor: &str| AuditFilter {
        actor: Some(actor.into()),
        ..AuditFilter::default()
    };
    assert_eq!(names(&events(&services, &by_actor("ann"))), ["token-made"]);
    assert_eq!(
        names(&events(&services, &by_actor(OPERATOR))),
        ["user-added"; 3]
    );
    assert_eq!(names(&events(&services, &by_actor("an"))), [""; 0]);
    let home = AuditFilter {
        project: Some(ProjectNumber::HOME),
        ..AuditFilter::default()
    };
    assert_eq!(names(&events(&services, &home)), ["user-added"; 3]);
    assert_eq!(
        events(
            &services,
            &AuditFilter {
                project: home.project,
                ..by_actor("ann")
            }
        ),
        []
    );
    let since = Some(Timestamp(store.clock.now().0 - 3 * SECOND));
    let recent = AuditFilter {
        since,
        ..AuditFilter::default()
    };
    assert_eq!(
        names(&events(&services, &recent)),
        ["token-made", "user-added", "token-made"]
    );

    add_as_operator(&services, "ed", Role::Editor);
    let ed = log_in(&services, "ed").expect("the password is right");
    for filter in [home, recent] {
        assert_eq!(
            error_kind(services.audit().list(&ed, &filter, None, 2)),
            ErrorKind::Denied
        );
    }
}

#[test]
fn event_lists_the_changed_settings() {
    let (services, store) = services();
    add_as_operator(&services, "ann", Role::Owner);
    let ann = services.records().user("ann").expect("the user was added");
    let project = services
        .projects()
        .info(&operator(), HOME)
        .expect("an admin sees it")
        .project;
    let secret = "a new password";
    let change = UserChange {
        email: Some(Some("ann@example.com".to_owned())),
        quota: Some(None),
        password: Some(secret.to_owned()),
        ..UserChange::default()
    };
    store.clock.advance(SECOND);
    services
        .accounts()
        .change(&operator(), &ann, change)
        .expect("the user is changed");
    store.clock.advance(SECOND);
    let change = ProjectChange {
        quota: Some(Some(1 << 30)),
        ..ProjectChange::default()
    };
    services
        .projects()
        .change(&operator(), &project, change)
        .expect("the project is changed");
    let all = events(&services, &AuditFilter::default());
    let settings = |name: &str| {
        all.iter()
            .find(|entry| entry.event == name)
            .map(|entry| &entry.settings[..])
    };
    assert_eq!(
        settings("user-changed"),
        Some(&["email".to_owned(), "quota".to_owned()][..])
    );
    assert_eq!(settings("project-changed"), Some(&["quota".to_owned()][..]));
    assert!(settings("password-changed").is_some_and(|settings| settings.is_empty()));
    assert!(!format!("{all:?}").contains(secret));
}

#[test]
fn a_user_cannot_fill_the_disk_with_events() {
    let (services, store) = services();
    add_as_operator(&services, "ann", Role::Owner);
    add_as_operator(&services, "vi", Role::Viewer);
    let [ann, vi] =
        ["ann", "vi"].map(|name| log_in(&services, name).expect("the password is right"));
    let rename = |caller: &Caller, times: u32| {
        let created = services
            .tokens()
            .create(caller, NewToken::device("x"))
            .and_then(|created| created.commit());
        let id = created.expect("the token is created").0.id;
        for number in 0..times {
            store.clock.advance(1);
            services
                .tokens()
                .rename(caller, &id, &format!("x{number}"))
                .expect("it is hers");
        }
        id
    };
    let by_actor = |actor: &str| {
        events(
            &services,
            &AuditFilter {
                actor: Some(actor.into()),
                ..AuditFilter::default()
            },
        )
    };
    let id = rename(&vi, 500);
    let entries = by_actor("vi");
    assert_eq!(entries.len(), 201);
    assert_eq!(
        entries
            .iter()
            .map(|entry| 1 + entry.earlier_events)
            .sum::<u64>(),
        501,
        "each event is counted"
    );
    assert_eq!(
        entries[0].earlier_events, 300,
        "the newest record aggregates the others"
    );
    store.clock.advance(1);
    services.tokens().remove(&vi, &id).expect("it is hers");
    assert_eq!(
        names(&by_actor("vi"))[0],
        "token-removed",
        "an event of another kind has its own record"
    );
    rename(&ann, 300);
    assert_eq!(by_actor("ann").len(), 301, "admins are not limited");
    store.clock.advance(3600 * SECOND);
    rename(&vi, 10);
    assert_eq!(by_actor("vi").len(), 202 + 11);
}

#[test]
fn out_of_order_events_share_one_aggregate() {
    let (services, store) = services();
    add_as_operator(&services, "vi", Role::Viewer);
    let vi = log_in(&services, "vi").expect("the password is right");
    let event_ops = |event| {
        store.clock.advance(1);
        services.audit().event_ops(&vi, event, "x")
    };
    let mut waiting: Vec<Vec<Op>> = (0..300).map(|_| event_ops("token-renamed")).collect();
    waiting.reverse();
    waiting.into_iter().for_each(|ops| store.commit(ops));
    store.commit(event_ops("token-renamed"));
    let since = Some(store.clock.now());
    let filter = AuditFilter {
        actor: Some("vi".into()),
        ..AuditFilter::default()
    };
    let entries = events(&services, &filter);
    assert_eq!((entries.len(), entries[0].earlier_events), (201, 100));
    for filter in [filter, AuditFilter::default()] {
        assert_eq!(
            events(&services, &AuditFilter { since, ..filter }),
            entries[..1],
            "the newest one is found"
        );
    }
}
