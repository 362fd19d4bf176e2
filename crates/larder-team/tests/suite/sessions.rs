//! Sessions of browsers: when they end, and for whom.

mod links;
mod passkeys;
mod preferences;

use crate::support::{DAY, PASSWORD, SECOND, add, log_in, operator, refusal, sent_by, team};
use larder_core::{ErrorKind, Role};
use larder_store::catalog::{RecordRange, RecordScan, RecordTable};
use larder_team::{BrowserSession, Caller, NewPassword, NewToken, Team, UserChange};

/// Logs in with the password, and returns the session with the secret of its cookie.
fn begin(team: &Team, user: &str) -> (BrowserSession, String) {
    let by = log_in(team, user).expect("the password is right");
    team.logins().begin_session(&by).expect("the session begins")
}

fn caller(team: &Team, secret: &str) -> Option<Caller> {
    team.logins().session_caller(secret).expect("the record is readable")
}

#[test]
fn a_session_ends_30_days_after_its_last_use() {
    let (team, store) = team();
    add(&team, "ann", Role::Editor);
    let (_, used) = begin(&team, "ann");
    let (_, unused) = begin(&team, "ann");
    for _ in 0..3 {
        store.clock.advance(20 * DAY);
        // The sweep accepts the clock, too.
        team.sweep().expect("nothing fails");
        team.callers().note_use(&sent_by(caller(&team, &used).expect("it was used"), "Firefox"));
    }
    assert!(caller(&team, &unused).is_none());
    let left = team
        .logins()
        .sessions(&caller(&team, &used).expect("it was used"))
        .expect("the records are readable");
    assert_eq!(left.len(), 1);
    assert_eq!(left[0].last_use.as_ref().expect("the use is recorded").client, "Firefox");
    store.clock.advance(30 * DAY + SECOND);
    team.sweep().expect("nothing fails");
    assert!(caller(&team, &used).is_none());
    for table in [RecordTable::Sessions, RecordTable::Uses] {
        let scan = RecordScan { table, index: None, range: RecordRange::All };
        assert!(store.catalog.stored_page(&scan, None, 10).expect("the catalog answers").is_empty());
    }
}

#[test]
fn a_brief_session_ends_even_if_it_is_used() {
    let (team, store) = team();
    add(&team, "ann", Role::Editor);
    let by = log_in(&team, "ann").expect("the password is right");
    let (_, secret) = team.logins().begin_brief_session(&by).expect("the session begins");
    store.clock.advance(9 * 60 * SECOND);
    team.callers().note_use(&caller(&team, &secret).expect("it lasts for 10 minutes"));
    store.clock.advance(2 * 60 * SECOND);
    assert!(caller(&team, &secret).is_none());
}

#[test]
fn after_weeks_without_power_old_sessions_are_refused() {
    let (team, store) = team();
    add(&team, "ann", Role::Editor);
    let (_, old) = begin(&team, "ann");
    // The clock is too far ahead to be accepted.
    store.clock.jump(40 * DAY);
    assert!(caller(&team, &old).is_none());
    let (_, new) = begin(&team, "ann");
    let ann = caller(&team, &new).expect("it has just begun");
    assert_eq!(team.logins().sessions(&ann).expect("the records are readable").len(), 1);
    store.clock.jump(-40 * DAY);
    team.callers().note_use(&sent_by(ann, "Firefox"));
    store.clock.advance(31 * DAY);
    assert!(caller(&team, &new).is_none(), "the session ends 30 days after its last use again");
}

#[test]
fn a_new_password_ends_all_sessions_but_the_own_one() {
    let (team, _) = team();
    add(&team, "ann", Role::Editor);
    add(&team, "ben", Role::Editor);
    let [(_, own), (_, other), (_, of_ben)] = ["ann", "ann", "ben"].map(|user| begin(&team, user));
    let ann = log_in(&team, "ann").expect("the password is right");
    let new = NewPassword { password: "another one".into(), end_devices: false };
    let in_session = caller(&team, &own).expect("the session lasts");
    let refused = team.accounts().change_password(&in_session, &new, Some(&own));
    assert_eq!(refusal(refused), ErrorKind::Denied, "a stolen cookie must not lock her out");
    // The cookie of another user changes nothing.
    team.accounts().change_password(&ann, &new, Some(&of_ben)).expect("the password is changed");
    assert!(caller(&team, &own).is_none() && caller(&team, &other).is_none());
    assert!(caller(&team, &of_ben).is_some());

    let ann = team
        .accounts()
        .verify("ann", "another one")
        .expect("the index answers")
        .expect("the password is right");
    let [(_, own), (_, other)] =
        [(); 2].map(|()| team.logins().begin_session(&ann).expect("the session begins"));
    let new = NewPassword { password: PASSWORD.into(), end_devices: false };
    team.accounts().change_password(&ann, &new, Some(&own)).expect("the password is changed");
    assert!(caller(&team, &own).is_some() && caller(&team, &other).is_none());
}

#[test]
fn a_session_allows_what_its_user_may_do_now() {
    let (team, _) = team();
    add(&team, "ann", Role::Editor);
    let (session, secret) = begin(&team, "ann");
    let ann = caller(&team, &secret).expect("the session lasts");
    assert_eq!((ann.session(), &ann.user[..]), (Some(&session), "ann"));
    assert!(team.callers().is_current(&ann));
    assert_eq!(
        refusal(team.logins().begin_session(&ann)),
        ErrorKind::Denied,
        "a session begins with the password"
    );
    team.tokens().make(&ann, NewToken::device("laptop")).and_then(|made| made.commit()).expect("it is made");
    for strange in ["", "x", &secret[1..], &"A".repeat(43)] {
        assert!(caller(&team, strange).is_none(), "{strange}");
    }
    for is_disabled in [true, false] {
        let change = UserChange { disabled: Some(is_disabled), ..UserChange::default() };
        let seen = team.records().user("ann").expect("she exists");
        team.accounts().change(&operator(), &seen, change).expect("the account is changed");
        assert_eq!(
            (caller(&team, &secret).is_some(), team.callers().is_current(&ann)),
            (!is_disabled, !is_disabled)
        );
    }
    team.logins().end_session(&ann, &session.id).expect("she logs out");
    assert!(caller(&team, &secret).is_none() && !team.callers().is_current(&ann));
    assert_eq!(refusal(team.logins().end_session(&ann, &session.id)), ErrorKind::NotFound);
}

#[test]
fn the_sessions_of_a_user_are_limited_and_end_together() {
    let (team, _) = team();
    add(&team, "ann", Role::Editor);
    add(&team, "ben", Role::Editor);
    let (_, of_ben) = begin(&team, "ben");
    let ann = log_in(&team, "ann").expect("the password is right");
    let secrets: Vec<String> =
        (0..60).map(|_| team.logins().begin_session(&ann).expect("the session begins").1).collect();
    assert_eq!(team.logins().sessions(&ann).expect("the records are readable").len(), 50);
    assert_eq!(secrets.iter().filter(|secret| caller(&team, secret).is_some()).count(), 50);
    team.logins().end_sessions(&ann).expect("she signs out everywhere");
    assert!(secrets.iter().all(|secret| caller(&team, secret).is_none()));
    assert!(caller(&team, &of_ben).is_some());
    let ben = log_in(&team, "ben").expect("the password is right");
    assert_eq!(team.logins().sessions(&ben).expect("the records are readable").len(), 1);
}
