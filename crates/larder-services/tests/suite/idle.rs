//! Tests that idle clients cause no writes, and that their last use is known nevertheless.

use crate::support::{DAY, SECOND, Store, add_home_member, log_in, operator, services};
use larder_core::{Role, Timestamp};
use larder_services::{Caller, NewToken, Services, Token};
use std::sync::Arc;

/// A server with one device and one browser, which have both made a request.
struct Household {
    services: Arc<Services>,
    store: Store,
    token: Token,
    device: Caller,
    browser: Caller,
}

impl Household {
    fn new() -> Self {
        let (services, store) = services();
        add_home_member(&services, "ann", Role::Editor);
        let ann = log_in(&services, "ann").expect("the password is right");
        let created = services.tokens().create(&ann, NewToken::device("laptop"));
        let (token, secret) = created
            .and_then(|created| created.commit())
            .expect("the token is created");
        let (_, cookie) = services
            .logins()
            .begin_session(&ann)
            .expect("the session begins");
        let device = services
            .callers()
            .token_caller(&secret)
            .ok()
            .flatten()
            .expect("the token is known");
        let browser = services
            .logins()
            .session_caller(&cookie)
            .ok()
            .flatten()
            .expect("the session is known");
        let household = Self {
            services,
            store,
            token,
            device,
            browser,
        };
        household.poll_hourly(1);
        household
    }

    fn poll_hourly(&self, hours: u32) {
        for _ in 0..hours {
            self.store.clock.advance(3600 * SECOND);
            self.services.sweep().expect("nothing fails");
            self.services.callers().record_use(&self.device);
            self.services.callers().record_use(&self.browser);
        }
    }

    /// Returns the last uses of the device and the browser according to `services`.
    fn last_uses(&self, services: &Services) -> [Timestamp; 2] {
        let device = services
            .records()
            .last_use(&self.token)
            .expect("the record is readable");
        let mut sessions = services
            .logins()
            .sessions(&self.browser)
            .expect("the records are readable");
        [device, sessions.remove(0).last_use]
            .map(|last_use| last_use.expect("the use is recorded").at)
    }

    fn last_uses_after_crash(&self) -> [Timestamp; 2] {
        self.last_uses(&self.store.open().expect("the services open"))
    }
}

#[test]
fn idle_clients_cause_no_commit_between_daily_stores() {
    let household = Household::new();
    let Household {
        services, store, ..
    } = &household;
    for _ in 0..3 {
        store
            .faults
            .before_next_commit(Box::new(|| panic!("an idle server committed")));
        services.callers().store_uses();
        household.poll_hourly(24);
        assert_eq!(household.last_uses(services), [store.clock.now(); 2]);
        store.faults.before_next_commit(Box::new(|| {}));
        services.callers().store_uses();
        assert_eq!(household.last_uses_after_crash(), [store.clock.now(); 2]);
    }
}

#[test]
fn crash_forgets_less_than_two_days_of_use() {
    let household = Household::new();
    assert_eq!(
        household.last_uses_after_crash(),
        [household.store.clock.now(); 2]
    );
    household.poll_hourly(48);
    assert_eq!(
        household.last_uses_after_crash(),
        [household.store.clock.now(); 2]
    );
}

#[test]
fn session_is_extended_from_the_time_of_use() {
    let household = Household::new();
    let Household {
        services,
        store,
        browser,
        ..
    } = &household;
    household.poll_hourly(30);
    let used_at = store.clock.now();
    store.clock.advance(DAY);
    services.callers().store_uses();
    let sessions = services
        .logins()
        .sessions(browser)
        .expect("the records are readable");
    assert_eq!(sessions[0].session.expires_at.0, used_at.0 + 30 * DAY);
}

#[test]
fn use_of_a_revoked_token_is_not_stored() {
    let household = Household::new();
    let Household {
        services, token, ..
    } = &household;
    household.poll_hourly(1);
    services
        .tokens()
        .remove(&operator(), &token.id)
        .expect("the token is removed");
    services.callers().store_uses();
    assert_eq!(
        services
            .records()
            .last_use(token)
            .expect("the record is readable"),
        None
    );
}
