//! Tests when browser sessions expire or are revoked, and whose sessions are affected.

mod links;
mod passkeys;
mod preferences;

use crate::support::{
    DAY, PASSWORD, SECOND, add_home_member, error_kind, log_in, operator, sent_by, services,
};
use larder_core::{ErrorKind, Role};
use larder_services::{BrowserSession, Caller, NewPassword, NewToken, Services, UserChange};
use larder_store::catalog::{RecordRange, RecordScan, RecordTable};

/// Logs in with the password, and returns the session and its cookie secret.
fn begin(services: &Services, user: &str) -> (BrowserSession, String) {
    let user_caller = log_in(services, user).expect("the password is right");
    services
        .logins()
        .begin_session(&user_caller)
        .expect("the session begins")
}

fn caller(services: &Services, secret: &str) -> Option<Caller> {
    services
        .logins()
        .session_caller(secret)
        .expect("the record is readable")
}

#[test]
fn session_expires_30_days_after_its_last_use() {
    let (services, store) = services();
    add_home_member(&services, "ann", Role::Editor);
    let (_, used) = begin(&services, "ann");
    let (_, unused) = begin(&services, "ann");
    for _ in 0..3 {
        store.clock.advance(20 * DAY);
        // The sweep also advances the known time.
        services.sweep().expect("nothing fails");
        services.callers().record_use(&sent_by(
            caller(&services, &used).expect("it was used"),
            "Firefox",
        ));
    }
    assert!(caller(&services, &unused).is_none());
    let remaining = services
        .logins()
        .sessions(&caller(&services, &used).expect("it was used"))
        .expect("the records are readable");
    assert_eq!(remaining.len(), 1);
    assert_eq!(
        remaining[0]
            .last_use
            .as_ref()
            .expect("the use is recorded")
            .client,
        "Firefox"
    );
    store.clock.advance(30 * DAY + SECOND);
    services.sweep().expect("nothing fails");
    assert!(caller(&services, &used).is_none());
    for table in [RecordTable::Sessions, RecordTable::LastUses] {
        let scan = RecordScan {
            table,
            index: None,
            range: RecordRange::All,
        };
        assert!(
            store
                .catalog
                .versioned_records_page(&scan, None, 10)
                .expect("the catalog is readable")
                .is_empty()
        );
    }
}

#[test]
fn brief_session_expires_even_if_used() {
    let (services, store) = services();
    add_home_member(&services, "ann", Role::Editor);
    let user_caller = log_in(&services, "ann").expect("the password is right");
    let (_, secret) = services
        .logins()
        .begin_brief_session(&user_caller, None)
        .expect("the session begins");
    store.clock.advance(9 * 60 * SECOND);
    services
        .callers()
        .record_use(&caller(&services, &secret).expect("it lasts for 10 minutes"));
    store.clock.advance(2 * 60 * SECOND);
    assert!(caller(&services, &secret).is_none());
}

#[test]
fn old_sessions_are_rejected_after_weeks_of_downtime() {
    let (services, store) = services();
    add_home_member(&services, "ann", Role::Editor);
    let (_, old) = begin(&services, "ann");
    // The clock jumps too far ahead to be trusted.
    store.clock.jump(40 * DAY);
    assert!(caller(&services, &old).is_none());
    let (_, new) = begin(&services, "ann");
    let ann = caller(&services, &new).expect("it has just begun");
    assert_eq!(
        services
            .logins()
            .sessions(&ann)
            .expect("the records are readable")
            .len(),
        1
    );
    store.clock.jump(-40 * DAY);
    services.callers().record_use(&sent_by(ann, "Firefox"));
    store.clock.advance(31 * DAY);
    assert!(
        caller(&services, &new).is_none(),
        "the session again expires 30 days after its last use"
    );
}

#[test]
fn password_change_revokes_all_other_sessions() {
    let (services, _) = services();
    add_home_member(&services, "ann", Role::Editor);
    add_home_member(&services, "ben", Role::Editor);
    let [(_, own_cookie), (_, other_cookie), (_, bens_cookie)] =
        ["ann", "ann", "ben"].map(|user| begin(&services, user));
    let ann = log_in(&services, "ann").expect("the password is right");
    let new = NewPassword {
        password: "another one".into(),
        revoke_devices: false,
    };
    let in_session = caller(&services, &own_cookie).expect("the session is valid");
    let rejected = services
        .accounts()
        .change_password(&in_session, &new, Some(&own_cookie));
    assert_eq!(
        error_kind(rejected),
        ErrorKind::Denied,
        "a stolen cookie must not lock her out"
    );
    // Passing another user's cookie has no effect on which sessions are revoked.
    services
        .accounts()
        .change_password(&ann, &new, Some(&bens_cookie))
        .expect("the password is changed");
    assert!(caller(&services, &own_cookie).is_none() && caller(&services, &other_cookie).is_none());
    assert!(caller(&services, &bens_cookie).is_some());

    let ann = services
        .accounts()
        .verify("ann", "another one")
        .expect("the index lookup succeeds")
        .expect("the password is right");
    let [(_, own_cookie), (_, other_cookie)] = [(); 2].map(|()| {
        services
            .logins()
            .begin_session(&ann)
            .expect("the session begins")
    });
    let new = NewPassword {
        password: PASSWORD.into(),
        revoke_devices: false,
    };
    services
        .accounts()
        .change_password(&ann, &new, Some(&own_cookie))
        .expect("the password is changed");
    assert!(caller(&services, &own_cookie).is_some() && caller(&services, &other_cookie).is_none());
}

#[test]
fn session_follows_the_current_state_of_its_account() {
    let (services, _) = services();
    add_home_member(&services, "ann", Role::Editor);
    let (session, secret) = begin(&services, "ann");
    let ann = caller(&services, &secret).expect("the session is valid");
    assert_eq!((ann.session(), &ann.user[..]), (Some(&session), "ann"));
    assert!(services.callers().is_still_valid(&ann));
    assert_eq!(
        error_kind(services.logins().begin_session(&ann)),
        ErrorKind::Denied,
        "creating a session requires the password"
    );
    services
        .tokens()
        .create(&ann, NewToken::device("laptop"))
        .and_then(|prepared| prepared.commit())
        .expect("it is created");
    for invalid in ["", "x", &secret[1..], &"A".repeat(43)] {
        assert!(caller(&services, invalid).is_none(), "{invalid}");
    }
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
        assert_eq!(
            (
                caller(&services, &secret).is_some(),
                services.callers().is_still_valid(&ann)
            ),
            (!is_disabled, !is_disabled)
        );
    }
    services
        .logins()
        .revoke_session(&ann, &session.id)
        .expect("she logs out");
    assert!(caller(&services, &secret).is_none() && !services.callers().is_still_valid(&ann));
    assert_eq!(
        error_kind(services.logins().revoke_session(&ann, &session.id)),
        ErrorKind::NotFound
    );
}

#[test]
fn sessions_are_limited_and_can_be_revoked_together() {
    let (services, _) = services();
    add_home_member(&services, "ann", Role::Editor);
    add_home_member(&services, "ben", Role::Editor);
    let (_, bens_cookie) = begin(&services, "ben");
    let ann = log_in(&services, "ann").expect("the password is right");
    let secrets: Vec<String> = (0..60)
        .map(|_| {
            services
                .logins()
                .begin_session(&ann)
                .expect("the session begins")
                .1
        })
        .collect();
    assert_eq!(
        services
            .logins()
            .sessions(&ann)
            .expect("the records are readable")
            .len(),
        50
    );
    assert_eq!(
        secrets
            .iter()
            .filter(|secret| caller(&services, secret).is_some())
            .count(),
        50
    );
    services
        .logins()
        .revoke_all_sessions(&ann)
        .expect("she signs out everywhere");
    assert!(
        secrets
            .iter()
            .all(|secret| caller(&services, secret).is_none())
    );
    assert!(caller(&services, &bens_cookie).is_some());
    let ben = log_in(&services, "ben").expect("the password is right");
    assert_eq!(
        services
            .logins()
            .sessions(&ben)
            .expect("the records are readable")
            .len(),
        1
    );
}
