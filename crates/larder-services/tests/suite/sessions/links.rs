//! Tests login links, which log in another browser.

use super::{begin, caller};
use crate::support::{PASSWORD, SECOND, add_home_member, error_kind, log_in, services};
use larder_core::{ErrorKind, Role};
use larder_services::NewPassword;
use std::sync::Barrier;

#[test]
fn link_works_once_and_is_not_a_recent_login() {
    let (services, _) = services();
    add_home_member(&services, "ann", Role::Editor);
    add_home_member(&services, "ben", Role::Editor);
    let ann = caller(&services, &begin(&services, "ann").1).expect("the session is valid");
    let (link, secret) = services.logins().create_login_link(&ann).expect("the user logged in recently");
    let ben = log_in(&services, "ben").expect("the password is right");
    let (_, bens_secret) = services.logins().create_login_link(&ben).expect("the user logged in recently");
    assert_eq!(
        error_kind(services.logins().log_in_with_link("ann", &bens_secret, None)),
        ErrorKind::NotFound
    );
    assert_eq!(error_kind(services.logins().login_link(&ben, &link.id)), ErrorKind::NotFound);
    assert!(!services.logins().login_link(&ann, &link.id).expect("the link is pending").is_used);

    let start = Barrier::new(8);
    let open = || {
        start.wait();
        services.logins().log_in_with_link("ann", &secret, None).ok()
    };
    let sessions: Vec<_> = std::thread::scope(|scope| {
        let threads: Vec<_> = (0..8).map(|_| scope.spawn(open)).collect();
        threads.into_iter().filter_map(|thread| thread.join().expect("it does not panic")).collect()
    });
    assert_eq!(sessions.len(), 1);
    assert!(services.logins().login_link(&ann, &link.id).expect("it is still known").is_used);
    let phone = caller(&services, &sessions[0].1).expect("the session is valid");
    assert_eq!(phone.user, "ann");
    assert_eq!(error_kind(services.logins().create_login_link(&phone)), ErrorKind::Denied);
}

#[test]
fn link_is_invalid_after_expiry_replacement_or_logout() {
    let (services, store) = services();
    add_home_member(&services, "ann", Role::Editor);
    let create_link = || {
        let (session, cookie) = begin(&services, "ann");
        let creator = caller(&services, &cookie).expect("the session is valid");
        let (_, secret) = services.logins().create_login_link(&creator).expect("the user logged in recently");
        (secret, session.id)
    };
    let works = |secret: &str| services.logins().log_in_with_link("ann", secret, None).is_ok();
    let ann = log_in(&services, "ann").expect("the password is right");

    let (replaced, _) = create_link();
    let (last, _) = create_link();
    store.clock.advance(599 * SECOND);
    assert!(!works(&replaced) && works(&last));
    let (old, _) = create_link();
    store.clock.advance(600 * SECOND);
    assert!(!works(&old));
    let (secret, session) = create_link();
    services.logins().revoke_session(&ann, &session).expect("the session is revoked");
    assert!(!works(&secret));
    let (secret, _) = create_link();
    let new = NewPassword { password: PASSWORD.repeat(2), revoke_devices: false };
    services.accounts().change_password(&ann, &new, None).expect("the password changes");
    assert!(!works(&secret));
}
