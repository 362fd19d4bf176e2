//! Links that log another browser in.

use super::{begin, caller};
use crate::support::{PASSWORD, SECOND, add, log_in, refusal, team};
use larder_core::{ErrorKind, Role};
use larder_team::NewPassword;
use std::sync::Barrier;

#[test]
fn a_link_logs_one_browser_in_which_gives_no_access() {
    let (team, _) = team();
    add(&team, "ann", Role::Editor);
    add(&team, "ben", Role::Editor);
    let ann = caller(&team, &begin(&team, "ann").1).expect("the session lasts");
    let (link, secret) = team.logins().make_log_in_link(&ann).expect("the user is there");
    let ben = log_in(&team, "ben").expect("the password is right");
    let (_, of_ben) = team.logins().make_log_in_link(&ben).expect("the user is there");
    assert_eq!(refusal(team.logins().begin_session_by_link("ann", &of_ben, None)), ErrorKind::NotFound);
    assert_eq!(refusal(team.logins().log_in_link(&ben, &link.id)), ErrorKind::NotFound);
    assert!(!team.logins().log_in_link(&ann, &link.id).expect("it waits").is_used);

    let start = Barrier::new(8);
    let open = || {
        start.wait();
        team.logins().begin_session_by_link("ann", &secret, None).ok()
    };
    let begun: Vec<_> = std::thread::scope(|scope| {
        let threads: Vec<_> = (0..8).map(|_| scope.spawn(open)).collect();
        threads.into_iter().filter_map(|thread| thread.join().expect("it does not panic")).collect()
    });
    assert_eq!(begun.len(), 1);
    assert!(team.logins().log_in_link(&ann, &link.id).expect("it is still known").is_used);
    let phone = caller(&team, &begun[0].1).expect("the session lasts");
    assert_eq!(phone.user, "ann");
    assert_eq!(refusal(team.logins().make_log_in_link(&phone)), ErrorKind::Denied);
}

#[test]
fn a_link_ends_with_time_with_the_next_and_with_its_maker() {
    let (team, store) = team();
    add(&team, "ann", Role::Editor);
    let make = || {
        let (session, cookie) = begin(&team, "ann");
        let by = caller(&team, &cookie).expect("the session lasts");
        let (_, secret) = team.logins().make_log_in_link(&by).expect("the user is there");
        (secret, session.id)
    };
    let works = |secret: &str| team.logins().begin_session_by_link("ann", secret, None).is_ok();
    let ann = log_in(&team, "ann").expect("the password is right");

    let (replaced, _) = make();
    let (last, _) = make();
    store.clock.advance(599 * SECOND);
    assert!(!works(&replaced) && works(&last));
    let (old, _) = make();
    store.clock.advance(600 * SECOND);
    assert!(!works(&old));
    let (secret, session) = make();
    team.logins().end_session(&ann, &session).expect("the session ends");
    assert!(!works(&secret));
    let (secret, _) = make();
    let new = NewPassword { password: PASSWORD.repeat(2), end_devices: false };
    team.accounts().change_password(&ann, &new, None).expect("the password changes");
    assert!(!works(&secret));
}
