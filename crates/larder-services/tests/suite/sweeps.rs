//! Tests that sweeps remove expired records, and nothing else.

use crate::support::{DAY, SECOND, add_as_operator, log_in, operator, services};
use larder_core::{Role, Timestamp};
use larder_services::{AuditFilter, IdempotentRequest, NewToken, RequestIdentity, retry};
use larder_store::catalog::{RecordRange, RecordScan, RecordTable};

#[test]
fn expired_tokens_and_events_are_removed() {
    let (services, store) = services();
    add_as_operator(&services, "ann", Role::Owner);
    let ann = log_in(&services, "ann").expect("the password is right");
    let create_token = |expires| {
        let new = NewToken {
            expires,
            ..NewToken::device("x")
        };
        retry(|| services.tokens().create(&ann, new.clone())?.commit())
            .expect("the token is created")
    };
    let minute = Timestamp(store.clock.now().0 + 60 * SECOND);
    let [(_, short), (_, permanent)] = [Some(minute), None].map(create_token);
    let caller = |secret: &str| {
        services
            .callers()
            .token_caller(secret)
            .expect("the record is readable")
    };
    services
        .callers()
        .record_use(&caller(&short).expect("the token is known"));
    let events = || {
        services
            .audit()
            .list(&operator(), &AuditFilter::default(), None, 1000)
            .expect("the log is readable")
            .items
            .len()
    };
    let uses = || {
        let scan = RecordScan {
            table: RecordTable::LastUses,
            index: None,
            range: RecordRange::All,
        };
        store
            .catalog
            .versioned_records_page(&scan, None, 1000)
            .expect("the catalog is readable")
            .len()
    };
    let state = || {
        (
            services
                .tokens()
                .count("ann")
                .expect("the record is readable"),
            uses(),
            events(),
        )
    };
    services.sweep().expect("nothing fails");
    assert_eq!(state(), (2, 1, 3));

    store.clock.advance(61 * SECOND);
    assert_eq!((caller(&short), state()), (None, (2, 1, 3)));
    services.sweep().expect("nothing fails");
    assert_eq!(state(), (1, 0, 3));
    store.clock.advance(364 * DAY);
    services.sweep().expect("nothing fails");
    assert_eq!(state(), (1, 0, 3));
    store.clock.advance(2 * DAY);
    services.sweep().expect("nothing fails");
    assert_eq!(state(), (1, 0, 0));
    assert!(caller(&permanent).is_some() && log_in(&services, "ann").is_some());
}

#[test]
fn a_clock_that_jumped_ahead_removes_nothing() {
    let (services, store) = services();
    add_as_operator(&services, "ann", Role::Owner);
    let ann = log_in(&services, "ann").expect("the password is right");
    // Get past the period shortly after boot, during which the network may still set the clock.
    store.clock.advance(DAY);
    let expires = Some(Timestamp(store.clock.now().0 + 2 * DAY));
    let new = NewToken {
        expires,
        ..NewToken::device("x")
    };
    retry(|| services.tokens().create(&ann, new.clone())?.commit()).expect("the token is created");
    let request = RequestIdentity {
        user: "ann",
        method: "POST",
        path: "/api/users",
        key: "one",
    };
    services
        .idempotency()
        .begin_steps(&IdempotentRequest::new(request, b""))
        .expect("the request begins");
    let left_after_sweep = || {
        services.sweep().expect("nothing fails");
        [RecordTable::Tokens, RecordTable::SavedResponses].map(|table| {
            let scan = RecordScan {
                table,
                index: None,
                range: RecordRange::All,
            };
            store
                .catalog
                .versioned_records_page(&scan, None, 1000)
                .expect("the catalog is readable")
                .len()
        })
    };
    store.clock.jump(14 * DAY);
    assert_eq!(left_after_sweep(), [1, 1]);
    store.clock.advance(3 * DAY);
    assert_eq!(left_after_sweep(), [0, 0]);
}

#[test]
#[ignore = "slow; tests/run runs it"]
fn many_expired_records_are_removed_in_batches() {
    const REQUESTS: usize = 7000;
    let (services, store) = services();
    for number in 0..REQUESTS {
        let key = number.to_string();
        let request = RequestIdentity {
            user: "ann",
            method: "POST",
            path: "/api/users",
            key: &key,
        };
        services
            .idempotency()
            .begin_steps(&IdempotentRequest::new(request, b""))
            .expect("the request begins");
    }
    store.clock.advance(2 * DAY);
    let is_unfinished = |_: &usize| !services.remove_expired_records().expect("nothing fails");
    let calls = (0..REQUESTS).take_while(is_unfinished).count();
    assert!(calls > 0, "one call does only part of the work");
    let scan = RecordScan {
        table: RecordTable::SavedResponses,
        index: None,
        range: RecordRange::All,
    };
    assert_eq!(
        store
            .catalog
            .versioned_records_page(&scan, None, 1)
            .expect("the catalog is readable")
            .len(),
        0
    );
}
