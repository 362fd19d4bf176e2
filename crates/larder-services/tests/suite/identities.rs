//! Tests logins through an OpenID provider: which user an identity is linked to, and when the link
//! is removed.

use crate::support::{PASSWORD, add_home_member, error_kind, log_in, operator, services, user};
use larder_core::{ErrorKind, Role};
use larder_services::{
    Caller, NewPassword, NewUser, ServerRole, Services, UserChange, VerifiedIdentity,
};

/// Returns an identity whose email address, if any, is verified.
fn identity(subject: &str, email: Option<&str>) -> VerifiedIdentity {
    VerifiedIdentity {
        issuer: "https://id.example".to_owned(),
        subject: subject.to_owned(),
        email: email.map(str::to_owned),
        label: format!("{subject} at the provider"),
        client: None,
    }
}

/// Logs in with an identity. Returns the caller of the new session.
fn log_in_with(
    services: &Services,
    identity: &VerifiedIdentity,
    link_by_email: bool,
) -> Option<Caller> {
    let (_, secret) = services
        .logins()
        .log_in_with_identity(identity, link_by_email)
        .expect("the session begins")?;
    Some(
        services
            .logins()
            .session_caller(&secret)
            .expect("the record is readable")
            .expect("the session exists"),
    )
}

fn add_with_email(services: &Services, name: &str, email: &str) {
    let new = NewUser {
        email: Some(email.to_owned()),
        ..user(name, ServerRole::User, None)
    };
    services
        .accounts()
        .add(&operator(), new)
        .and_then(|added| added.commit())
        .expect("the user is added");
}

#[test]
fn an_identity_logs_in_the_user_who_linked_it() {
    let (services, _) = services();
    add_home_member(&services, "ann", Role::Editor);
    add_home_member(&services, "ben", Role::Editor);
    let [ann, ben] =
        ["ann", "ben"].map(|name| log_in(&services, name).expect("the password is right"));
    let own_identity = identity("1", None);
    assert!(
        log_in_with(&services, &own_identity, true).is_none(),
        "it has no user yet"
    );
    services
        .logins()
        .link_identity(&ann, &own_identity)
        .expect("she sent the password");
    services
        .logins()
        .link_identity(&ann, &own_identity)
        .expect("it is linked already");
    assert_eq!(
        error_kind(services.logins().link_identity(&ben, &own_identity)),
        ErrorKind::Exists
    );
    let in_session = log_in_with(&services, &own_identity, false).expect("it is linked");
    assert_eq!(in_session.user, "ann");
    let other = VerifiedIdentity {
        issuer: "https://other.example".to_owned(),
        ..own_identity.clone()
    };
    assert!(
        log_in_with(&services, &other, false).is_none(),
        "the same subject at another provider is a different identity"
    );
    assert_eq!(
        error_kind(services.logins().link_identity(&in_session, &other)),
        ErrorKind::Denied,
        "it needs the password"
    );
    for number in ["2", "3"] {
        services
            .logins()
            .link_identity(&ann, &identity(number, None))
            .expect("she may have three");
    }
    assert_eq!(
        error_kind(services.logins().link_identity(&ann, &other)),
        ErrorKind::Denied
    );

    let current = services.records().user("ann").expect("she exists");
    let change = UserChange {
        disabled: Some(true),
        ..UserChange::default()
    };
    services
        .accounts()
        .change(&operator(), &current, change)
        .expect("the account is changed");
    assert_eq!(
        error_kind(services.logins().log_in_with_identity(&own_identity, true)),
        ErrorKind::Denied
    );
    services
        .remove_user(&operator(), "ann")
        .expect("she is removed");
    assert!(log_in_with(&services, &own_identity, false).is_none());
}

#[test]
fn email_links_only_the_first_identity_and_only_if_enabled() {
    let (services, _) = services();
    add_with_email(&services, "ann", "Ann@example.com");
    let verified = identity("1", Some("ann@Example.com"));
    assert!(
        log_in_with(&services, &verified, false).is_none(),
        "the operator does not allow it"
    );
    assert!(
        log_in_with(&services, &identity("1", None), true).is_none(),
        "the address is not verified"
    );
    assert!(log_in_with(&services, &identity("1", Some("ben@example.com")), true).is_none());
    assert_eq!(
        log_in_with(&services, &verified, true)
            .expect("the addresses match")
            .user,
        "ann"
    );
    assert_eq!(
        log_in_with(&services, &identity("1", None), false)
            .expect("it is linked now")
            .user,
        "ann"
    );
    let later = identity("2", Some("ann@example.com"));
    assert!(
        log_in_with(&services, &later, true).is_none(),
        "the address may have passed to another person"
    );
}

#[test]
fn email_does_not_relink_an_unlinked_identity() {
    let (services, _) = services();
    add_with_email(&services, "ann", "ann@example.com");
    let verified = identity("1", Some("ann@example.com"));
    let ann = log_in(&services, "ann").expect("the password is right");
    let revoke_access = || {
        let current = services.records().user("ann").expect("she exists");
        let change = UserChange {
            revoke_tokens: Some(true),
            ..UserChange::default()
        };
        services
            .accounts()
            .change(&operator(), &current, change)
            .expect("the account is changed");
    };
    revoke_access();
    assert!(
        log_in_with(&services, &verified, true).is_some(),
        "nothing was linked"
    );
    let linked = services
        .records()
        .user("ann")
        .expect("she exists")
        .record
        .identities;
    services
        .logins()
        .unlink_identity(&ann, &linked[0].id)
        .expect("she sent the password");
    assert!(log_in_with(&services, &verified, true).is_none());
    services
        .logins()
        .link_identity(&ann, &verified)
        .expect("she sent the password");
    assert!(log_in_with(&services, &verified, true).is_some());
    revoke_access();
    assert!(
        log_in_with(&services, &verified, true).is_none(),
        "an admin has unlinked it"
    );
}

#[test]
fn unlinking_revokes_the_sessions_of_the_identity() {
    let (services, _) = services();
    add_home_member(&services, "ann", Role::Editor);
    let ann = log_in(&services, "ann").expect("the password is right");
    let own_identity = identity("1", None);
    services
        .logins()
        .link_identity(&ann, &own_identity)
        .expect("she sent the password");
    let (_, secret) = services
        .logins()
        .begin_session(&ann)
        .expect("the session begins");
    let by_password = services
        .logins()
        .session_caller(&secret)
        .expect("the index lookup succeeds")
        .expect("the session exists");
    let by_identity = log_in_with(&services, &own_identity, false).expect("it is linked");
    let linked = services
        .records()
        .user("ann")
        .expect("she exists")
        .record
        .identities;
    assert_eq!(
        (linked.len(), &linked[0].label[..]),
        (1, "1 at the provider")
    );
    assert_eq!(
        error_kind(
            services
                .logins()
                .unlink_identity(&by_identity, &linked[0].id)
        ),
        ErrorKind::Denied
    );
    services
        .logins()
        .unlink_identity(&ann, &linked[0].id)
        .expect("she sent the password");
    assert!(
        services.callers().is_still_valid(&by_password)
            && !services.callers().is_still_valid(&by_identity)
    );
    assert!(log_in_with(&services, &own_identity, false).is_none());
    assert_eq!(
        error_kind(services.logins().unlink_identity(&ann, &linked[0].id)),
        ErrorKind::NotFound
    );

    services
        .logins()
        .link_identity(&ann, &own_identity)
        .expect("she sent the password");
    let by_identity = log_in_with(&services, &own_identity, false).expect("it is linked");
    let current = services.records().user("ann").expect("she exists");
    let change = UserChange {
        revoke_tokens: Some(true),
        ..UserChange::default()
    };
    services
        .accounts()
        .change(&operator(), &current, change)
        .expect("the account is changed");
    assert!(
        services.callers().is_still_valid(&by_password)
            && !services.callers().is_still_valid(&by_identity),
        "an admin removed the link"
    );
}

#[test]
fn password_change_can_unlink_all_identities() {
    let (services, _) = services();
    add_home_member(&services, "ann", Role::Editor);
    let own_identity = identity("1", None);
    for (password, next, revoke_devices) in [
        (PASSWORD, "another one", false),
        ("another one", PASSWORD, true),
    ] {
        let ann = services
            .accounts()
            .verify("ann", password)
            .expect("the index lookup succeeds")
            .expect("the password is right");
        services
            .logins()
            .link_identity(&ann, &own_identity)
            .expect("she sent the password");
        let new = NewPassword {
            password: next.to_owned(),
            revoke_devices,
        };
        let (_, cookie) = services
            .logins()
            .log_in_with_identity(&own_identity, false)
            .expect("the login is accepted")
            .expect("it is linked");
        services
            .accounts()
            .change_password(&ann, &new, Some(&cookie))
            .expect("the password is changed");
        assert!(
            services
                .logins()
                .session_caller(&cookie)
                .expect("the record is readable")
                .is_some(),
            "the session that changed the password stays valid"
        );
        assert_eq!(
            log_in_with(&services, &own_identity, false).is_none(),
            revoke_devices
        );
        let remaining = services
            .accounts()
            .credentials("ann")
            .expect("the records are readable");
        assert_eq!(remaining.len(), usize::from(!revoke_devices));
    }
}

#[test]
fn user_who_signs_up_through_a_provider_has_no_password() {
    let (services, _) = services();
    add_home_member(&services, "ann", Role::Editor);
    let own_identity = identity("1", None);
    for (name, kind) in [
        ("admin", ErrorKind::Exists),
        ("ann", ErrorKind::Exists),
        ("b/n", ErrorKind::Invalid),
    ] {
        assert_eq!(
            error_kind(services.logins().sign_up_with_identity(&own_identity, name)),
            kind,
            "{name}"
        );
    }
    services
        .logins()
        .sign_up_with_identity(&own_identity, "ben")
        .expect("the name is free");
    assert_eq!(
        error_kind(
            services
                .logins()
                .sign_up_with_identity(&own_identity, "eve")
        ),
        ErrorKind::Exists,
        "the identity has a user"
    );
    let ben = log_in_with(&services, &own_identity, false).expect("it is linked");
    assert_eq!((&ben.user[..], ben.server_role), ("ben", ServerRole::User));
    assert_eq!(
        services
            .records()
            .user("ben")
            .expect("he exists")
            .record
            .quota_bytes,
        Some(0)
    );
    for guess in ["", PASSWORD] {
        assert!(
            services
                .accounts()
                .verify("ben", guess)
                .expect("the hash is valid")
                .is_none()
        );
    }
}

#[test]
fn only_an_existing_identity_replaces_a_required_second_factor() {
    let (services, mut store) = services();
    add_home_member(&services, "ann", Role::Editor);
    let ann = log_in(&services, "ann").expect("the password is right");
    let own_identity = identity("1", None);
    services
        .logins()
        .link_identity(&ann, &own_identity)
        .expect("she sent the password");

    drop(services);
    store.settings.require_second_factor = true;
    let services = store.open().expect("the services open");

    let by_thief = services.logins().link_identity(&ann, &identity("2", None));
    assert_eq!(error_kind(by_thief), ErrorKind::Denied);
    let session = log_in_with(&services, &own_identity, false).expect("the identity is linked");
    services
        .callers()
        .require_enrolled(&session)
        .expect("the provider checks the second factor");
}
