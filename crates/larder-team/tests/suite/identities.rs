//! Log-ins with identities at an OpenID provider: to whom they belong, and when that ends.

use crate::support::{PASSWORD, add, log_in, operator, refusal, team, user};
use larder_core::{ErrorKind, Role};
use larder_team::{Caller, ConfirmedIdentity, NewPassword, NewUser, ServerRole, Team, UserChange};

/// Returns an identity whose address was verified, if it has one.
fn identity(subject: &str, email: Option<&str>) -> ConfirmedIdentity {
    ConfirmedIdentity {
        issuer: "https://id.example".to_owned(),
        subject: subject.to_owned(),
        email: email.map(str::to_owned),
        label: format!("{subject} at the provider"),
        client: None,
    }
}

/// Logs in with an identity. Returns the caller of the new session.
fn enter(team: &Team, identity: &ConfirmedIdentity, links_by_email: bool) -> Option<Caller> {
    let (_, secret) =
        team.logins().begin_session_with(identity, links_by_email).expect("the session begins")?;
    Some(team.logins().session_caller(&secret).expect("the record is readable").expect("the session exists"))
}

fn add_with_email(team: &Team, name: &str, email: &str) {
    let new = NewUser { email: Some(email.to_owned()), ..user(name, ServerRole::User, None) };
    team.accounts().add(&operator(), new).and_then(|added| added.commit()).expect("the user is added");
}

#[test]
fn an_identity_logs_in_the_user_who_linked_it() {
    let (team, _) = team();
    add(&team, "ann", Role::Editor);
    add(&team, "ben", Role::Editor);
    let [ann, ben] = ["ann", "ben"].map(|name| log_in(&team, name).expect("the password is right"));
    let own = identity("1", None);
    assert!(enter(&team, &own, true).is_none(), "it has no user yet");
    team.logins().link_identity(&ann, &own).expect("she sent the password");
    team.logins().link_identity(&ann, &own).expect("it is linked already");
    assert_eq!(refusal(team.logins().link_identity(&ben, &own)), ErrorKind::Exists);
    let in_session = enter(&team, &own, false).expect("it is linked");
    assert_eq!(in_session.user, "ann");
    let other = ConfirmedIdentity { issuer: "https://other.example".to_owned(), ..own.clone() };
    assert!(enter(&team, &other, false).is_none(), "another provider has the same number");
    assert_eq!(
        refusal(team.logins().link_identity(&in_session, &other)),
        ErrorKind::Denied,
        "it needs the password"
    );
    for number in ["2", "3"] {
        team.logins().link_identity(&ann, &identity(number, None)).expect("she may have three");
    }
    assert_eq!(refusal(team.logins().link_identity(&ann, &other)), ErrorKind::Denied);

    let seen = team.records().user("ann").expect("she exists");
    let change = UserChange { disabled: Some(true), ..UserChange::default() };
    team.accounts().change(&operator(), &seen, change).expect("the account is changed");
    assert_eq!(refusal(team.logins().begin_session_with(&own, true)), ErrorKind::Denied);
    team.remove_user(&operator(), "ann").expect("she is removed");
    assert!(enter(&team, &own, false).is_none());
}

#[test]
fn an_address_links_only_the_first_identity_if_allowed() {
    let (team, _) = team();
    add_with_email(&team, "ann", "Ann@example.com");
    let verified = identity("1", Some("ann@Example.com"));
    assert!(enter(&team, &verified, false).is_none(), "the operator does not allow it");
    assert!(enter(&team, &identity("1", None), true).is_none(), "the address is not verified");
    assert!(enter(&team, &identity("1", Some("ben@example.com")), true).is_none());
    assert_eq!(enter(&team, &verified, true).expect("the address is equal").user, "ann");
    assert_eq!(enter(&team, &identity("1", None), false).expect("it is linked now").user, "ann");
    let later = identity("2", Some("ann@example.com"));
    assert!(enter(&team, &later, true).is_none(), "the address may have passed to another person");
}

#[test]
fn an_address_links_nothing_again_that_was_unlinked() {
    let (team, _) = team();
    add_with_email(&team, "ann", "ann@example.com");
    let verified = identity("1", Some("ann@example.com"));
    let ann = log_in(&team, "ann").expect("the password is right");
    let end_access = || {
        let seen = team.records().user("ann").expect("she exists");
        let change = UserChange { end_tokens: true, ..UserChange::default() };
        team.accounts().change(&operator(), &seen, change).expect("the account is changed");
    };
    end_access();
    assert!(enter(&team, &verified, true).is_some(), "nothing was linked");
    let linked = team.records().user("ann").expect("she exists").record.identities;
    team.logins().unlink_identity(&ann, &linked[0].id).expect("she sent the password");
    assert!(enter(&team, &verified, true).is_none());
    team.logins().link_identity(&ann, &verified).expect("she sent the password");
    assert!(enter(&team, &verified, true).is_some());
    end_access();
    assert!(enter(&team, &verified, true).is_none(), "an admin has unlinked it");
}

#[test]
fn the_end_of_a_link_ends_its_sessions() {
    let (team, _) = team();
    add(&team, "ann", Role::Editor);
    let ann = log_in(&team, "ann").expect("the password is right");
    let own = identity("1", None);
    team.logins().link_identity(&ann, &own).expect("she sent the password");
    let (_, secret) = team.logins().begin_session(&ann).expect("the session begins");
    let by_password =
        team.logins().session_caller(&secret).expect("the index answers").expect("the session exists");
    let by_identity = enter(&team, &own, false).expect("it is linked");
    let linked = team.records().user("ann").expect("she exists").record.identities;
    assert_eq!((linked.len(), &linked[0].label[..]), (1, "1 at the provider"));
    assert_eq!(refusal(team.logins().unlink_identity(&by_identity, &linked[0].id)), ErrorKind::Denied);
    team.logins().unlink_identity(&ann, &linked[0].id).expect("she sent the password");
    assert!(team.callers().is_current(&by_password) && !team.callers().is_current(&by_identity));
    assert!(enter(&team, &own, false).is_none());
    assert_eq!(refusal(team.logins().unlink_identity(&ann, &linked[0].id)), ErrorKind::NotFound);

    team.logins().link_identity(&ann, &own).expect("she sent the password");
    let by_identity = enter(&team, &own, false).expect("it is linked");
    let seen = team.records().user("ann").expect("she exists");
    let change = UserChange { end_tokens: true, ..UserChange::default() };
    team.accounts().change(&operator(), &seen, change).expect("the account is changed");
    assert!(
        team.callers().is_current(&by_password) && !team.callers().is_current(&by_identity),
        "an admin ended the link"
    );
}

#[test]
fn a_new_password_can_end_all_links() {
    let (team, _) = team();
    add(&team, "ann", Role::Editor);
    let own = identity("1", None);
    for (password, next, end_devices) in [(PASSWORD, "another one", false), ("another one", PASSWORD, true)] {
        let ann = team
            .accounts()
            .verify("ann", password)
            .expect("the index answers")
            .expect("the password is right");
        team.logins().link_identity(&ann, &own).expect("she sent the password");
        let new = NewPassword { password: next.to_owned(), end_devices };
        let (_, cookie) =
            team.logins().begin_session_with(&own, false).expect("no refusal").expect("it is linked");
        team.accounts().change_password(&ann, &new, Some(&cookie)).expect("the password is changed");
        assert!(
            team.logins().session_caller(&cookie).expect("the record is readable").is_some(),
            "she sent the password with it"
        );
        assert_eq!(enter(&team, &own, false).is_none(), end_devices);
    }
}

#[test]
fn a_new_user_of_a_provider_has_no_password() {
    let (team, _) = team();
    add(&team, "ann", Role::Editor);
    let own = identity("1", None);
    for (name, kind) in
        [("admin", ErrorKind::Exists), ("ann", ErrorKind::Exists), ("b/n", ErrorKind::Invalid)]
    {
        assert_eq!(refusal(team.logins().sign_up_with(&own, name)), kind, "{name}");
    }
    team.logins().sign_up_with(&own, "ben").expect("the name is free");
    assert_eq!(
        refusal(team.logins().sign_up_with(&own, "eve")),
        ErrorKind::Exists,
        "the identity has a user"
    );
    let ben = enter(&team, &own, false).expect("it is linked");
    assert_eq!((&ben.user[..], ben.server_role), ("ben", ServerRole::User));
    assert_eq!(team.records().user("ben").expect("he exists").record.quota_bytes, Some(0));
    for guess in ["", PASSWORD] {
        assert!(team.accounts().verify("ben", guess).expect("the hash is valid").is_none());
    }
}
