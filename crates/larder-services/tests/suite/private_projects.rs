//! Tests when users get a private project, and what happens to it later.

use crate::support::{PASSWORD, error_kind, log_in, operator, services, set_role, users, write};
use larder_core::{ErrorKind, Name, NodeId, Role};
use larder_drive::{Actor, Frontend};
use larder_services::{
    ADMIN, Caller, HOME, NewInvite, ProjectAction, Services, SignUp, UserChange, VerifiedIdentity,
};

fn project_names(services: &Services, user: &str) -> Vec<String> {
    let projects = services
        .access()
        .visible_projects(&Caller::operator(user))
        .expect("they are readable");
    projects
        .iter()
        .map(|project| project.name.to_string())
        .collect()
}

#[test]
fn every_user_gets_a_private_project() {
    let (services, _) = services();
    let [ann] = users(&services, ["ann"]);
    assert_eq!(project_names(&services, "ann"), ["private"]);

    services
        .accounts()
        .ensure_admin(Some(PASSWORD.into()))
        .expect("the admin is added");
    assert_eq!(project_names(&services, ADMIN), [HOME, "private"]);
    let admin = log_in(&services, ADMIN).expect("the password is right");

    set_role(&services, &admin, HOME, "ann", Role::Owner).expect("she is added");
    for (creator, name) in [(&admin, "ben"), (&ann, "guest")] {
        let invite = services
            .invites()
            .create(creator, HOME, &NewInvite::default());
        let (_, secret) = invite
            .and_then(|invite| invite.commit())
            .expect("the invitation is created");
        let request = SignUp::new(name.into(), PASSWORD.into(), None);
        services
            .invites()
            .sign_up(&secret, &request)
            .and_then(|new| new.commit())
            .expect("the user is added");
    }
    assert_eq!(project_names(&services, "ben"), [HOME, "private"]);
    assert_eq!(project_names(&services, "guest"), [HOME, "private"]);
    let guest = log_in(&services, "guest").expect("the password is right");
    assert_eq!(
        error_kind(services.accounts().search(&guest, "a", None, 1)),
        ErrorKind::Denied
    );
    let invite = services
        .invites()
        .create(&guest, "private", &NewInvite::default());
    assert_eq!(error_kind(invite), ErrorKind::QuotaExceeded);
}

#[test]
fn private_project_stays_empty_until_an_admin_grants_storage() {
    let (services, _) = services();
    let identity = VerifiedIdentity {
        issuer: "issuer".into(),
        subject: "subject".into(),
        email: None,
        label: "label".into(),
        client: None,
    };
    services
        .logins()
        .sign_up_with_identity(&identity, "guest")
        .expect("the user is added");
    let handle =
        services
            .access()
            .open_project(&Caller::operator("guest"), "private", ProjectAction::Write);
    let drive = handle.expect("the project exists").drive;
    let actor = Actor::new(Frontend::Dav, 0, 0, "guest");
    let attempts = || {
        let name = Name::new("folder").expect("the name is valid");
        let folder = drive
            .make_folder(&actor, NodeId::ROOT, name, 0o755)
            .map(drop);
        [
            folder,
            drive.quota().check_room(1),
            write(&drive, "empty", 0),
            write(&drive, "file", 1),
        ]
    };
    for attempt in attempts() {
        let error = attempt.expect_err("the quota is 0");
        assert_eq!(error.kind(), ErrorKind::QuotaExceeded);
        assert!(
            error.to_string().contains("ask an admin for storage"),
            "{error}"
        );
    }
    let space = services
        .projects()
        .user_space(&Caller::operator("guest"))
        .expect("it is readable");
    assert_eq!(space.available_bytes, 0);
    assert_eq!(
        services
            .records()
            .guard("projects")
            .expect("it is readable")
            .record
            .count,
        0
    );
    let guest = services.records().user("guest").expect("the user exists");
    let change = UserChange {
        quota: Some(Some(1)),
        ..UserChange::default()
    };
    services
        .accounts()
        .change(&operator(), &guest, change)
        .expect("the quota is set");
    for attempt in attempts() {
        attempt.expect("there is room");
    }
}

#[test]
fn project_is_private_until_it_is_shared_or_deleted() {
    let (services, _) = services();
    let [ann, ben] = users(&services, ["ann", "ben"]);
    let private = |user: &str| {
        services
            .projects()
            .private_project(user)
            .expect("it is readable")
    };
    let id = private("ann").expect("she has one").id;
    for other in [&ben, &operator()] {
        assert_eq!(
            error_kind(
                services
                    .access()
                    .open_project(other, &id, ProjectAction::Read)
            ),
            ErrorKind::NotFound
        );
    }
    services
        .projects()
        .delete(&ben, "private")
        .expect("owners are allowed");
    set_role(&services, &ann, &id, "ben", Role::Viewer).expect("he is added");
    assert_eq!([private("ann"), private("ben")], [None, None]);
    assert_eq!(
        error_kind(services.remove_user(&operator(), "ann")),
        ErrorKind::Denied
    );
}

#[test]
fn removing_a_user_deletes_the_private_project_but_an_admin_can_restore_it() {
    let (services, _) = services();
    let [ann] = users(&services, ["ann"]);
    let id = services
        .projects()
        .info(&ann, "private")
        .expect("it exists")
        .project
        .record
        .id;
    services
        .remove_user(&operator(), "ann")
        .expect("the project does not prevent it");
    let deleted = services
        .projects()
        .list(&operator(), true, None, 10)
        .expect("they are readable")
        .items;
    assert_eq!(
        deleted
            .iter()
            .map(|info| info.name.as_str())
            .collect::<Vec<_>>(),
        ["ann (private)"]
    );
    services
        .projects()
        .restore(&operator(), &id)
        .expect("admins are allowed");
    let [another_ann] = users(&services, ["ann"]);
    assert_eq!(
        error_kind(services.projects().info(&another_ann, &id)),
        ErrorKind::NotFound
    );
}
