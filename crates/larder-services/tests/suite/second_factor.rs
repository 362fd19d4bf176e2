//! Log-ins with a code of an authenticator app, or with a recovery code.

use crate::support::{SECOND, Store, add, log_in, operator, refusal, team};
use larder_core::{ErrorKind, Role};
use larder_team::{Caller, Team, UserChange};
use totp_rs::{Builder, Secret};

/// Returns the code that the app shows `after_s` seconds from now.
fn code(store: &Store, secret: &str, after_s: i64) -> String {
    let secret = Secret::try_from_base32(secret).expect("the secret is valid");
    let totp = Builder::new().with_secret(secret).build().expect("the secret is usable");
    totp.generate((store.clock.now().secs() + after_s) as u64).to_string()
}

/// Gives a user a second factor, and returns its secret and the recovery codes.
fn set_up(team: &Team, store: &Store, user: &str) -> (String, Vec<String>) {
    let by = log_in(team, user).expect("the password is right");
    let new = team.logins().begin_second_factor(&by).expect("the secret is made");
    assert!(new.uri.starts_with("otpauth://totp/Larder:") && new.uri.contains(&new.secret), "{}", new.uri);
    assert!(team.callers().is_current(&by), "nothing changes before the first code");
    assert_eq!(refusal(team.logins().confirm_second_factor(&by, "000000")), ErrorKind::Invalid);
    let confirmed = team.logins().confirm_second_factor(&by, &code(store, &new.secret, 0));
    let codes = confirmed.and_then(|confirmed| confirmed.commit()).expect("the code is right");
    assert!(!team.callers().is_current(&by), "the password alone is no longer enough");
    // The code of the next half minute.
    store.clock.advance(60 * SECOND);
    (new.secret, codes)
}

fn with_code(team: &Team, by: &Caller, code: &str) -> Option<Caller> {
    team.logins().with_code(by, code).expect("the record is readable")
}

#[test]
fn a_user_with_a_second_factor_needs_a_code() {
    let (team, store) = team();
    add(&team, "ann", Role::Editor);
    let (secret, _) = set_up(&team, &store, "ann");
    let half = log_in(&team, "ann").expect("the password is right");
    assert!(
        team.logins().needs_code(&half).expect("the record is readable") && !team.callers().is_current(&half)
    );
    assert_eq!(refusal(team.logins().begin_session(&half)), ErrorKind::Denied);
    assert_eq!(refusal(team.logins().end_second_factor(&half)), ErrorKind::Denied);
    for wrong in ["", "12345", "abcdef", &code(&store, &secret, 3600), &code(&store, &secret, -3600)] {
        assert!(with_code(&team, &half, wrong).is_none(), "{wrong}");
    }
    let shown = code(&store, &secret, 0);
    let typed = format!("{} {}", &shown[..3], &shown[3..]);
    let ann = with_code(&team, &half, &typed).expect("the code is right");
    assert!(team.callers().is_current(&ann));
    team.logins().begin_session(&ann).expect("the session begins");
    assert!(with_code(&team, &half, &shown).is_none(), "each code is accepted once");
    assert!(with_code(&team, &half, &code(&store, &secret, -30)).is_none(), "nor is an earlier one");
    store.clock.advance(30 * SECOND);
    assert!(with_code(&team, &half, &code(&store, &secret, 0)).is_some());

    team.logins().end_second_factor(&ann).expect("she has sent both");
    let ann = log_in(&team, "ann").expect("the password is right");
    assert!(
        !team.logins().needs_code(&ann).expect("the record is readable") && team.callers().is_current(&ann)
    );
}

#[test]
fn concurrent_log_ins_accept_a_code_once() {
    let (team, store) = team();
    add(&team, "ann", Role::Editor);
    let (secret, recovery) = set_up(&team, &store, "ann");
    let half = log_in(&team, "ann").expect("the password is right");
    for code in [&code(&store, &secret, 0), &recovery[3]] {
        let accepted: usize = std::thread::scope(|scope| {
            let attempt = || with_code(&team, &half, code).is_some();
            let threads: Vec<_> = (0..8).map(|_| scope.spawn(attempt)).collect();
            threads.into_iter().map(|thread| usize::from(thread.join().expect("no panic"))).sum()
        });
        assert_eq!(accepted, 1, "{code}");
    }
}

#[test]
fn each_recovery_code_replaces_the_app_once() {
    let (team, store) = team();
    add(&team, "ann", Role::Editor);
    let (_, recovery) = set_up(&team, &store, "ann");
    assert_eq!(recovery.len(), 10);
    let half = log_in(&team, "ann").expect("the password is right");
    for code in &recovery {
        assert!(with_code(&team, &half, &code.to_uppercase()).is_some(), "{code}");
        assert!(with_code(&team, &half, code).is_none(), "{code}");
    }
}

#[test]
fn an_admin_can_remove_a_lost_second_factor() {
    let (team, store) = team();
    add(&team, "ann", Role::Editor);
    set_up(&team, &store, "ann");
    let change = UserChange { end_totp: true, ..UserChange::default() };
    let seen = team.records().user("ann").expect("she exists");
    assert!(seen.record.has_second_factor());
    team.accounts().change(&operator(), &seen, change).expect("the account is changed");
    let ann = log_in(&team, "ann").expect("the password is right");
    assert!(team.callers().is_current(&ann));
}

#[test]
fn a_code_of_a_clock_that_was_wrong_blocks_no_later_one() {
    let (team, store) = team();
    add(&team, "ann", Role::Editor);
    let (secret, _) = set_up(&team, &store, "ann");
    let half = log_in(&team, "ann").expect("the password is right");
    store.clock.jump(3600 * SECOND);
    assert!(with_code(&team, &half, &code(&store, &secret, 0)).is_some());
    store.clock.jump(-3600 * SECOND);
    assert!(with_code(&team, &half, &code(&store, &secret, 0)).is_some());
}
