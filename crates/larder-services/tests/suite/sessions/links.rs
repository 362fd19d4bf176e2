//! Tests login links, which log in another browser.

use super::{begin, caller};
use crate::support::{
    PASSWORD, SECOND, add_home_member, add_project, error_kind, log_in, services,
};
use larder_core::{ErrorCode, ErrorKind, Role};
use larder_services::{HOME, NewPassword, ProjectAction};
use std::sync::Barrier;

#[test]
fn link_works_once_and_is_not_a_recent_login() {
    let (services, _) = services();
    add_home_member(&services, "ann", Role::Editor);
    add_home_member(&services, "ben", Role::Editor);
    let ann = caller(&services, &begin(&services, "ann").1).expect("the session is valid");
    let (link, secret) = services
        .logins()
        .create_login_link(&ann)
        .expect("the user logged in recently");
    let ben = log_in(&services, "ben").expect("the password is right");
    let (_, bens_secret) = services
        .logins()
        .create_login_link(&ben)
        .expect("the user logged in recently");
    assert_eq!(
        error_kind(
            services
                .logins()
                .log_in_with_link("ann", &bens_secret, None)
        ),
        ErrorKind::NotFound
    );
    assert_eq!(
        error_kind(services.logins().login_link(&ben, &link.id)),
        ErrorKind::NotFound
    );
    assert!(
        !services
            .logins()
            .login_link(&ann, &link.id)
            .expect("the link is pending")
            .is_used
    );

    let start = Barrier::new(8);
    let open = || {
        start.wait();
        services
            .logins()
            .log_in_with_link("ann", &secret, None)
            .ok()
    };
    let sessions: Vec<_> = std::thread::scope(|scope| {
        let threads: Vec<_> = (0..8).map(|_| scope.spawn(open)).collect();
        threads
            .into_iter()
            .filter_map(|thread| thread.join().expect("it does not panic"))
            .collect()
    });
    assert_eq!(sessions.len(), 1);
    assert!(
        services
            .logins()
            .login_link(&ann, &link.id)
            .expect("it is still known")
            .is_used
    );
    let phone = caller(&services, &sessions[0].1).expect("the session is valid");
    assert_eq!(phone.user, "ann");
    assert_eq!(
        error_kind(services.logins().create_login_link(&phone)),
        ErrorKind::Denied
    );
}

#[test]
fn session_from_a_link_is_neither_admin_nor_owner() {
    let (services, _) = services();
    add_home_member(&services, "ann", Role::Owner);
    add_home_member(&services, "ben", Role::Editor);
    let foreign = add_project(
        &services,
        &log_in(&services, "ben").expect("the password is right"),
        "ben",
    )
    .id;
    let ann = caller(&services, &begin(&services, "ann").1).expect("the session is valid");
    let (_, secret) = services
        .logins()
        .create_login_link(&ann)
        .expect("the user logged in recently");
    let (_, cookie) = services
        .logins()
        .log_in_with_link("ann", &secret, None)
        .expect("the link works");
    let phone = caller(&services, &cookie).expect("the session is valid");
    assert!(ann.is_admin() && !phone.is_admin() && services.callers().is_still_valid(&phone));

    let check = |caller, project, action| services.access().check(caller, project, action);
    check(&ann, &foreign, ProjectAction::Manage).expect("an admin manages all projects");
    assert_eq!(
        error_kind(check(&phone, &foreign, ProjectAction::Manage)),
        ErrorKind::NotFound
    );
    assert_eq!(
        error_kind(check(&phone, HOME, ProjectAction::Administer)),
        ErrorKind::Denied
    );
    let denied =
        check(&phone, HOME, ProjectAction::Manage).expect_err("owners need their password");
    assert_eq!(denied.code(), ErrorCode::RecentLoginRequired);
    for action in [ProjectAction::Write, ProjectAction::Share] {
        check(&phone, HOME, action).expect("the phone uses the files");
    }
}

#[test]
fn link_is_invalid_after_expiry_replacement_or_logout() {
    let (services, store) = services();
    add_home_member(&services, "ann", Role::Editor);
    let create_link = || {
        let (session, cookie) = begin(&services, "ann");
        let creator = caller(&services, &cookie).expect("the session is valid");
        let (_, secret) = services
            .logins()
            .create_login_link(&creator)
            .expect("the user logged in recently");
        (secret, session.id)
    };
    let works = |secret: &str| {
        services
            .logins()
            .log_in_with_link("ann", secret, None)
            .is_ok()
    };
    let ann = log_in(&services, "ann").expect("the password is right");

    let (replaced, _) = create_link();
    let (last, _) = create_link();
    store.clock.advance(599 * SECOND);
    assert!(!works(&replaced) && works(&last));
    let (old, _) = create_link();
    store.clock.advance(600 * SECOND);
    assert!(!works(&old));
    let (secret, session) = create_link();
    services
        .logins()
        .revoke_session(&ann, &session)
        .expect("the session is revoked");
    assert!(!works(&secret));
    let (secret, _) = create_link();
    let new = NewPassword {
        password: PASSWORD.repeat(2),
        revoke_devices: false,
    };
    services
        .accounts()
        .change_password(&ann, &new, None)
        .expect("the password changes");
    assert!(!works(&secret));
}
