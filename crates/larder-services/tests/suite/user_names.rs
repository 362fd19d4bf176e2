//! Tests display names, and that user names ignore case and cannot imitate each other.

use crate::support::{
    PASSWORD, add_project, error_kind, log_in, operator, services, set_role, user, users,
};
use larder_core::{ErrorKind, Role};
use larder_services::{
    NewInvite, Precondition, RecordChanges, ServerRole, Services, SignUp, VerifiedIdentity,
};

/// Stores a copy of the account `original` under a name that only earlier versions accepted.
fn add_legacy_user(services: &Services, original: &str, name: &str) {
    let mut account = services
        .records()
        .user(original)
        .expect("the user exists")
        .record;
    account.name = name.to_owned();
    let mut changes = RecordChanges::default();
    changes.put(&account, Precondition::Absent);
    services
        .records()
        .commit(changes)
        .expect("the account is stored");
}

#[test]
fn new_names_cannot_imitate_existing_ones() {
    let (services, _) = services();
    let [alice, _, _] = users(&services, ["alice", "Olga", "Ian"]);
    let project = add_project(&services, &alice, "photos").id;
    let (_, secret) = services
        .invites()
        .create(&alice, &project, &NewInvite::default())
        .and_then(|invite| invite.commit())
        .expect("the invitation is created");
    let identity = VerifiedIdentity {
        issuer: "https://id.example".to_owned(),
        subject: "1".to_owned(),
        email: None,
        label: "someone".to_owned(),
        client: None,
    };

    for (name, kind) in [
        ("alic\u{435}", ErrorKind::Invalid),
        ("alice\u{3164}", ErrorKind::Invalid),
        ("ALICE", ErrorKind::Exists),
        ("AIice", ErrorKind::Exists),
        ("a1ice", ErrorKind::Exists),
        ("0lga", ErrorKind::Exists),
    ] {
        let new_user = user(name, ServerRole::User, None);
        let sign_up = SignUp::new(name.into(), PASSWORD.into(), None);
        let kinds = [
            error_kind(services.accounts().add(&operator(), new_user)),
            error_kind(services.invites().sign_up(&secret, &sign_up)),
            error_kind(services.logins().sign_up_with_identity(&identity, name)),
        ];
        assert_eq!(kinds, [kind; 3], "{name}");
    }

    // These are easy to tell apart from the existing names.
    users(&services, ["alice1", "Lan"]);
}

#[test]
fn user_names_ignore_case() {
    let (services, _) = services();
    let [ann] = users(&services, ["ann"]);
    add_legacy_user(&services, "ann", "Jürgen");
    assert_eq!(
        log_in(&services, "jÜRGEN").expect("the name matches").user,
        "Jürgen"
    );
    let project = add_project(&services, &ann, "photos").id;
    let member =
        set_role(&services, &ann, &project, "jürgen", Role::Editor).expect("the name matches");
    assert_eq!(member.user, "Jürgen");

    let add = |name: &str| {
        services
            .accounts()
            .add(&operator(), user(name, ServerRole::User, None))
    };
    assert_eq!(error_kind(add("Ann")), ErrorKind::Exists);
    let [first, second] = ["ben", "Ben"].map(|name| add(name).expect("the name is still free"));
    first.commit().expect("the user is added");
    assert_eq!(error_kind(second.commit()), ErrorKind::Conflict);
}

#[test]
fn existing_names_that_differ_only_in_case_stay_separate() {
    let (services, _) = services();
    users(&services, ["ben"]);
    add_legacy_user(&services, "ben", "Ben");
    for name in ["ben", "Ben"] {
        assert_eq!(
            log_in(&services, name).expect("the password is right").user,
            name
        );
    }
}

#[test]
fn display_name_is_chosen_at_sign_up_and_can_be_searched_and_changed() {
    let (services, _) = services();
    let accounts = services.accounts();
    let [ann] = users(&services, ["ann"]);
    let project = add_project(&services, &ann, "photos").id;
    let invite = services
        .invites()
        .create(&ann, &project, &NewInvite::default());
    let (_, secret) = invite
        .and_then(|invite| invite.commit())
        .expect("the invitation is created");
    let request = SignUp::new("oma".into(), PASSWORD.into(), None)
        .with_display_name(Some(" Oma Erna ".into()));
    services
        .invites()
        .sign_up(&secret, &request)
        .and_then(|new| new.commit())
        .expect("she signs up");
    assert_eq!(
        accounts.display_name("oma").expect("it is readable"),
        "Oma Erna"
    );
    let found = accounts
        .search(&ann, "ERN", None, 10)
        .expect("owners may search")
        .items;
    assert_eq!(
        found
            .iter()
            .map(|account| account.name.as_str())
            .collect::<Vec<_>>(),
        ["oma"]
    );

    let oma = log_in(&services, "oma").expect("the password is right");
    for bad in ["a\nb", "a\u{202e}b", &"ä".repeat(65)] {
        assert_eq!(
            error_kind(accounts.set_display_name(&oma, bad)),
            ErrorKind::Invalid
        );
    }
    accounts
        .set_display_name(&oma, "")
        .expect("the name is removed");
    assert_eq!(accounts.display_name("oma").expect("it is readable"), "oma");
}
