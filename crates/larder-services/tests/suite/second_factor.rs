//! Tests logins with a code from an authenticator app or with a recovery code.

use crate::support::{SECOND, Store, add_home_member, error_kind, log_in, operator, services};
use larder_core::{ErrorKind, Role};
use larder_services::{Caller, Services, UserChange};
use totp_rs::{Builder, Secret};

/// Returns the code that the app shows `after_s` seconds from now.
fn code(store: &Store, secret: &str, after_s: i64) -> String {
    let secret = Secret::try_from_base32(secret).expect("the secret is valid");
    let totp = Builder::new()
        .with_secret(secret)
        .build()
        .expect("the secret is usable");
    totp.generate((store.clock.now().secs() + after_s) as u64)
        .to_string()
}

/// Sets up a second factor for a user, and returns its secret and the recovery codes.
fn set_up(services: &Services, store: &Store, user: &str) -> (String, Vec<String>) {
    let caller = log_in(services, user).expect("the password is right");
    let totp = services
        .logins()
        .begin_second_factor(&caller)
        .expect("the secret is generated");
    assert!(
        totp.uri.starts_with("otpauth://totp/Larder:") && totp.uri.contains(&totp.secret),
        "{}",
        totp.uri
    );
    assert!(
        services.callers().is_still_valid(&caller),
        "nothing changes before the first code"
    );
    assert_eq!(
        error_kind(services.logins().confirm_second_factor(&caller, "000000")),
        ErrorKind::Invalid
    );
    let confirmed = services
        .logins()
        .confirm_second_factor(&caller, &code(store, &totp.secret, 0));
    let codes = confirmed
        .and_then(|confirmed| confirmed.commit())
        .expect("the code is right");
    assert!(
        !services.callers().is_still_valid(&caller),
        "the password alone is no longer enough"
    );
    // Move to a later 30-second period, which has a new code.
    store.clock.advance(60 * SECOND);
    (totp.secret, codes)
}

fn with_code(services: &Services, caller: &Caller, code: &str) -> Option<Caller> {
    services
        .logins()
        .verify_code(caller, code)
        .expect("the record is readable")
}

#[test]
fn a_user_with_a_second_factor_needs_a_code() {
    let (services, store) = services();
    add_home_member(&services, "ann", Role::Editor);
    let (secret, _) = set_up(&services, &store, "ann");
    let password_only = log_in(&services, "ann").expect("the password is right");
    assert!(
        services
            .logins()
            .needs_code(&password_only)
            .expect("the record is readable")
            && !services.callers().is_still_valid(&password_only)
    );
    assert_eq!(
        error_kind(services.logins().begin_session(&password_only)),
        ErrorKind::Denied
    );
    assert_eq!(
        error_kind(services.logins().remove_second_factor(&password_only)),
        ErrorKind::Denied
    );
    for wrong in [
        "",
        "12345",
        "abcdef",
        &code(&store, &secret, 3600),
        &code(&store, &secret, -3600),
    ] {
        assert!(
            with_code(&services, &password_only, wrong).is_none(),
            "{wrong}"
        );
    }
    let shown = code(&store, &secret, 0);
    let typed = format!("{} {}", &shown[..3], &shown[3..]);
    let ann = with_code(&services, &password_only, &typed).expect("the code is right");
    assert!(services.callers().is_still_valid(&ann));
    services
        .logins()
        .begin_session(&ann)
        .expect("the session begins");
    assert!(
        with_code(&services, &password_only, &shown).is_none(),
        "each code is accepted once"
    );
    assert!(
        with_code(&services, &password_only, &code(&store, &secret, -30)).is_none(),
        "an earlier code is rejected too"
    );
    store.clock.advance(30 * SECOND);
    assert!(with_code(&services, &password_only, &code(&store, &secret, 0)).is_some());

    services
        .logins()
        .remove_second_factor(&ann)
        .expect("she has sent both");
    let ann = log_in(&services, "ann").expect("the password is right");
    assert!(
        !services
            .logins()
            .needs_code(&ann)
            .expect("the record is readable")
            && services.callers().is_still_valid(&ann)
    );
}

#[test]
fn concurrent_logins_accept_a_code_once() {
    let (services, store) = services();
    add_home_member(&services, "ann", Role::Editor);
    let (secret, recovery) = set_up(&services, &store, "ann");
    let password_only = log_in(&services, "ann").expect("the password is right");
    for code in [&code(&store, &secret, 0), &recovery[3]] {
        let accepted: usize = std::thread::scope(|scope| {
            let attempt = || with_code(&services, &password_only, code).is_some();
            let threads: Vec<_> = (0..8).map(|_| scope.spawn(attempt)).collect();
            threads
                .into_iter()
                .map(|thread| usize::from(thread.join().expect("no panic")))
                .sum()
        });
        assert_eq!(accepted, 1, "{code}");
    }
}

#[test]
fn each_recovery_code_works_once() {
    let (services, store) = services();
    add_home_member(&services, "ann", Role::Editor);
    let (_, recovery) = set_up(&services, &store, "ann");
    assert_eq!(recovery.len(), 10);
    let password_only = log_in(&services, "ann").expect("the password is right");
    for code in &recovery {
        assert!(
            with_code(&services, &password_only, &code.to_uppercase()).is_some(),
            "{code}"
        );
        assert!(
            with_code(&services, &password_only, code).is_none(),
            "{code}"
        );
    }
}

#[test]
fn an_admin_can_remove_a_lost_second_factor() {
    let (services, store) = services();
    add_home_member(&services, "ann", Role::Editor);
    set_up(&services, &store, "ann");
    let change = UserChange {
        remove_totp: true,
        ..UserChange::default()
    };
    let current = services.records().user("ann").expect("she exists");
    assert!(current.record.has_second_factor());
    services
        .accounts()
        .change(&operator(), &current, change)
        .expect("the account is changed");
    let ann = log_in(&services, "ann").expect("the password is right");
    assert!(services.callers().is_still_valid(&ann));
}

#[test]
fn code_accepted_under_a_wrong_clock_does_not_block_later_ones() {
    let (services, store) = services();
    add_home_member(&services, "ann", Role::Editor);
    let (secret, _) = set_up(&services, &store, "ann");
    let password_only = log_in(&services, "ann").expect("the password is right");
    store.clock.jump(3600 * SECOND);
    assert!(with_code(&services, &password_only, &code(&store, &secret, 0)).is_some());
    store.clock.jump(-3600 * SECOND);
    assert!(with_code(&services, &password_only, &code(&store, &secret, 0)).is_some());
}
