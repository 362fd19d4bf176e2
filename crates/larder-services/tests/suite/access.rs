//! Tests what each kind of caller may do in a project.

use crate::support::{
    SECOND, add_home_member, add_project, error_kind, log_in, operator, services, set_role, user,
    users,
};
use larder_core::{ErrorKind, ProjectNumber, Result, Role};
use larder_services::{
    Caller, HOME, NewMember, NewToken, ProjectAction, Scopes, ServerRole, Services, TokenKind,
    UserChange, authorize,
};

/// Returns the HTTP status that a client would get for `outcome`.
fn status(outcome: Result<()>) -> u16 {
    match outcome.map_err(|error| error.kind()) {
        Ok(()) => 200,
        Err(ErrorKind::NotFound) => 404,
        Err(ErrorKind::Denied) => 403,
        Err(kind) => panic!("unexpected error: {kind:?}"),
    }
}

#[test]
fn permissions_match_the_table() {
    let here = ProjectNumber(7);
    let user = Caller {
        server_role: ServerRole::User,
        ..Caller::operator("ann")
    };
    let admin = Caller {
        server_role: ServerRole::Admin,
        ..user.clone()
    };
    let elsewhere = Caller {
        only_project: Some(ProjectNumber(8)),
        ..admin.clone()
    };
    let with = |caller: &Caller, scopes| Caller {
        scopes,
        ..caller.clone()
    };
    // The table's columns, each a caller and its user's role in the project.
    let callers = [
        (&user, None),
        (&elsewhere, Some(Role::Owner)),
        (&user, Some(Role::Viewer)),
        (&user, Some(Role::Editor)),
        (&user, Some(Role::Owner)),
        (&admin, None),
        (&admin, Some(Role::Viewer)),
        (&with(&admin, Scopes::Read), Some(Role::Owner)),
        (&with(&admin, Scopes::Write), Some(Role::Owner)),
        (&with(&admin, Scopes::Write), None),
    ];
    for (action, expected) in [
        (
            ProjectAction::Describe,
            [404, 404, 200, 200, 200, 200, 200, 200, 200, 200],
        ),
        (
            ProjectAction::Read,
            [404, 404, 200, 200, 200, 404, 200, 200, 200, 404],
        ),
        (
            ProjectAction::Star,
            [404, 404, 200, 200, 200, 404, 200, 403, 200, 404],
        ),
        (
            ProjectAction::Write,
            [404, 404, 403, 200, 200, 404, 403, 403, 200, 404],
        ),
        (
            ProjectAction::Share,
            [404, 404, 403, 200, 200, 404, 403, 403, 403, 404],
        ),
        (
            ProjectAction::Rename,
            [404, 404, 200, 200, 200, 200, 200, 403, 403, 403],
        ),
        (
            ProjectAction::Manage,
            [404, 404, 403, 403, 200, 200, 200, 403, 403, 403],
        ),
        (
            ProjectAction::Administer,
            [404, 404, 403, 403, 403, 200, 200, 403, 403, 403],
        ),
    ] {
        let statuses = callers.map(|(caller, role)| status(authorize(caller, here, role, action)));
        assert_eq!(statuses, expected, "{action:?}");
    }
}

#[test]
fn effective_role_depends_on_user_and_token() {
    let (services, _) = services();
    add_home_member(&services, "ann", Role::Editor);
    let ann = log_in(&services, "ann").expect("the password is right");
    let handle = services
        .access()
        .open_project(&ann, HOME, ProjectAction::Write)
        .expect("editors can write");
    assert_eq!(
        (handle.role, handle.number),
        (Role::Editor, ProjectNumber::HOME)
    );
    let new = NewToken {
        kind: TokenKind::App,
        scopes: Scopes::Read,
        ..NewToken::device("reader")
    };
    let prepared = services
        .tokens()
        .create(&ann, new)
        .and_then(|prepared| prepared.commit());
    let (_, secret) = prepared.expect("the token is created");
    let reader = services
        .callers()
        .token_caller(&secret)
        .expect("the record is readable")
        .expect("the token is known");
    assert_eq!(
        services
            .access()
            .open_project(&reader, HOME, ProjectAction::Read)
            .expect("it may read")
            .role,
        Role::Viewer
    );
    assert_eq!(
        error_kind(
            services
                .access()
                .open_project(&reader, HOME, ProjectAction::Write)
        ),
        ErrorKind::Denied
    );
    for project in ["", "work", "HOME", "0"] {
        assert_eq!(
            error_kind(
                services
                    .access()
                    .open_project(&ann, project, ProjectAction::Read)
            ),
            ErrorKind::NotFound,
            "{project}"
        );
    }
}

#[test]
fn single_project_token_cannot_manage_the_server() {
    let (services, _) = services();
    add_home_member(&services, "ann", Role::Owner);
    add_home_member(&services, "ben", Role::Editor);
    let ann = log_in(&services, "ann").expect("the password is right");
    let limited = Caller {
        only_project: Some(ProjectNumber::HOME),
        ..ann.clone()
    };
    assert!(ann.is_admin() && ann.manages_all_tokens());
    assert!(!limited.is_admin() && !limited.manages_all_tokens());
    assert_eq!(
        error_kind(services.remove_user(&limited, "ben")),
        ErrorKind::Denied
    );
    services
        .remove_user(&ann, "ben")
        .expect("admins are allowed");
}

/// Returns four callers for an admin, none of which sent the password: an app password, a device, a
/// browser session that is an hour old, and a new browser session.
fn callers_without_password(
    services: &Services,
    admin: &Caller,
    advance_an_hour: impl FnOnce(),
) -> [Caller; 4] {
    let token = |new: NewToken| {
        let (_, secret) = services
            .tokens()
            .create(admin, new)
            .and_then(|prepared| prepared.commit())
            .expect("it is created");
        services
            .callers()
            .token_caller(&secret)
            .expect("the record is readable")
            .expect("the token is known")
    };
    let session = || {
        let (_, secret) = services
            .logins()
            .begin_session(admin)
            .expect("the session begins");
        services
            .logins()
            .session_caller(&secret)
            .expect("the record is readable")
            .expect("the session is valid")
    };
    let app = token(NewToken {
        kind: TokenKind::App,
        scopes: Scopes::Admin,
        ..NewToken::device("backup")
    });
    let device = token(NewToken::device("laptop"));
    let old = session();
    advance_an_hour();
    [app, device, old, session()]
}

#[test]
fn changing_access_requires_a_recent_login() {
    let (services, store) = services();
    add_home_member(&services, "ann", Role::Owner);
    add_home_member(&services, "ben", Role::Editor);
    let ann = log_in(&services, "ann").expect("the password is right");
    let callers = callers_without_password(&services, &ann, || store.clock.advance(3600 * SECOND));
    let change = |caller: &Caller, name: &str, change: &UserChange| {
        services
            .accounts()
            .change(caller, &services.records().user(name)?, change.clone())
            .map(drop)
    };
    let password = UserChange {
        password: Some("a thief's choice".into()),
        ..UserChange::default()
    };
    let no_code = UserChange {
        remove_totp: true,
        ..UserChange::default()
    };
    let admin = UserChange {
        server_role: Some(ServerRole::Admin),
        ..UserChange::default()
    };
    let device = callers[1].token().expect("it has a token").id.clone();
    let outcomes = |caller: &Caller| {
        [
            change(caller, "ann", &password),
            change(caller, "ann", &no_code),
            change(caller, "ben", &password),
            change(caller, "ben", &admin),
            services
                .accounts()
                .add(caller, user("eve", ServerRole::Admin, None))
                .map(drop),
            services
                .tokens()
                .create(caller, NewToken::device("another"))
                .map(drop),
            services.tokens().remove(caller, &device),
            services.remove_user(caller, "ben"),
        ]
        .map(status)
    };
    let [app, own_device, old_session, new_session] = callers.each_ref();
    assert_eq!(outcomes(app), [403; 8]);
    assert_eq!(outcomes(old_session), [403; 8]);
    assert_eq!(
        outcomes(new_session),
        [403, 403, 200, 200, 200, 200, 200, 200],
        "only changes to her own password or second factor are rejected"
    );
    // A device can revoke only its own token.
    assert_eq!(
        error_kind(
            services
                .tokens()
                .remove(own_device, &app.token().expect("it has one").id)
        ),
        ErrorKind::Denied
    );
    assert!(
        services.callers().is_still_valid(&ann),
        "she still has her password"
    );
    assert_eq!(status(change(&ann, "ann", &password)), 200);
}

#[test]
fn strangers_cannot_add_users_without_an_invitation() {
    let (services, _) = services();
    let [ann, bob] = users(&services, ["ann", "bob"]);
    let spam = add_project(&services, &bob, "spam").id;
    let add = |caller: &Caller, project: &str| {
        let new = NewMember {
            user: "ann".to_owned(),
            role: Role::Owner,
        };
        status(
            services
                .members()
                .set(caller, project, new)
                .and_then(|set| set.commit())
                .map(drop),
        )
    };
    assert_eq!(add(&bob, &spam), 403);
    assert_eq!(
        status(services.members().transfer_project(&bob, &spam, "ann")),
        403
    );
    assert_eq!(
        add(&Caller::operator("bob"), &spam),
        200,
        "admins need no invitation"
    );
    // Now that they share a project, Bob may add Ann, but only up to a limit that also counts
    // deleted projects.
    let mut others =
        (1..120).map(|number| add_project(&services, &bob, &format!("spam {number}")).id);
    let rejected_project = others.find(|project| {
        let status = add(&bob, project);
        services
            .projects()
            .delete(&bob, project)
            .expect("owners are allowed");
        status == 403
    });
    let rejected_project = rejected_project.expect("there is a limit");
    // Her private project and the first shared one count toward the limit of 100, too.
    assert_eq!(
        services
            .projects()
            .list(&ann, true, None, 1000)
            .expect("they are readable")
            .items
            .len(),
        98
    );
    // Ann can still get new projects, and can leave all of Bob's.
    add_project(&services, &ann, "own");
    services
        .projects()
        .restore(&bob, &rejected_project)
        .expect("owners are allowed");
    set_role(
        &services,
        &operator(),
        &rejected_project,
        "ann",
        Role::Viewer,
    )
    .expect("admins are allowed");
    let deleted_projects = services
        .projects()
        .list(&ann, true, None, 1000)
        .expect("they are readable")
        .items;
    for deleted in deleted_projects {
        services
            .members()
            .remove(&ann, &deleted.project.record.id, "ann")
            .expect("a member may leave");
    }
    assert!(
        services
            .projects()
            .list(&ann, true, None, 1000)
            .expect("they are readable")
            .items
            .is_empty()
    );
}
