//! Sweeps remove what has ended, and nothing else.

use crate::support::{DAY, SECOND, add, log_in, operator, team};
use larder_core::{Role, Timestamp};
use larder_store::catalog::{RecordRange, RecordScan, RecordTable};
use larder_team::{AuditFilter, NewToken, RepeatableRequest, RequestName, retry};

#[test]
fn expired_tokens_and_events_are_removed() {
    let (team, store) = team();
    add(&team, "ann", Role::Owner);
    let ann = log_in(&team, "ann").expect("the password is right");
    let make = |expires| {
        let new = NewToken { expires, ..NewToken::device("x") };
        retry(|| team.tokens().make(&ann, new.clone())?.commit()).expect("the token is made")
    };
    let minute = Timestamp(store.clock.now().0 + 60 * SECOND);
    let [(_, short), (_, lasting)] = [Some(minute), None].map(make);
    let caller = |secret: &str| team.callers().token_caller(secret).expect("the record is readable");
    team.callers().note_use(&caller(&short).expect("the token is known"));
    let events = || {
        team.audit()
            .list(&operator(), &AuditFilter::default(), None, 1000)
            .expect("the log is readable")
            .items
            .len()
    };
    let uses = || {
        let scan = RecordScan { table: RecordTable::Uses, index: None, range: RecordRange::All };
        store.catalog.stored_page(&scan, None, 1000).expect("the catalog answers").len()
    };
    let state = || (team.tokens().count("ann").expect("the record is readable"), uses(), events());
    team.sweep().expect("nothing fails");
    assert_eq!(state(), (2, 1, 3));

    store.clock.advance(61 * SECOND);
    assert_eq!((caller(&short), state()), (None, (2, 1, 3)));
    team.sweep().expect("nothing fails");
    assert_eq!(state(), (1, 0, 3));
    store.clock.advance(364 * DAY);
    team.sweep().expect("nothing fails");
    assert_eq!(state(), (1, 0, 3));
    store.clock.advance(2 * DAY);
    team.sweep().expect("nothing fails");
    assert_eq!(state(), (1, 0, 0));
    assert!(caller(&lasting).is_some() && log_in(&team, "ann").is_some());
}

#[test]
fn a_clock_that_jumped_ahead_removes_nothing() {
    let (team, store) = team();
    add(&team, "ann", Role::Owner);
    let ann = log_in(&team, "ann").expect("the password is right");
    // Shortly after a boot, the network may set the clock.
    store.clock.advance(DAY);
    let expires = Some(Timestamp(store.clock.now().0 + 2 * DAY));
    let new = NewToken { expires, ..NewToken::device("x") };
    retry(|| team.tokens().make(&ann, new.clone())?.commit()).expect("the token is made");
    let request = RequestName { user: "ann", method: "POST", path: "/api/users", key: "one" };
    team.repeats().begin_steps(&RepeatableRequest::new(request, b"")).expect("the request begins");
    let left_after_sweep = || {
        team.sweep().expect("nothing fails");
        [RecordTable::Tokens, RecordTable::Repeats].map(|table| {
            let scan = RecordScan { table, index: None, range: RecordRange::All };
            store.catalog.stored_page(&scan, None, 1000).expect("the catalog answers").len()
        })
    };
    store.clock.jump(14 * DAY);
    assert_eq!(left_after_sweep(), [1, 1]);
    store.clock.advance(3 * DAY);
    assert_eq!(left_after_sweep(), [0, 0]);
}

#[test]
fn records_of_a_busy_user_are_removed_in_steps() {
    const REQUESTS: usize = 7000;
    let (team, store) = team();
    for number in 0..REQUESTS {
        let key = number.to_string();
        let request = RequestName { user: "ann", method: "POST", path: "/api/users", key: &key };
        team.repeats().begin_steps(&RepeatableRequest::new(request, b"")).expect("the request begins");
    }
    store.clock.advance(2 * DAY);
    let is_unfinished = |_: &usize| !team.remove_ended_records().expect("nothing fails");
    let calls = (0..REQUESTS).take_while(is_unfinished).count();
    assert!(calls > 0, "one call does a part of the work");
    let scan = RecordScan { table: RecordTable::Repeats, index: None, range: RecordRange::All };
    assert_eq!(store.catalog.stored_page(&scan, None, 1).expect("the catalog answers").len(), 0);
}
