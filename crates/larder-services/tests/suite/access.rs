//! What each caller may do in a project.

use crate::support::{SECOND, add, add_project, log_in, operator, refusal, set_role, team, user, users};
use larder_core::{ErrorKind, ProjectNumber, Result, Role};
use larder_team::{
    Caller, HOME, NewMember, NewToken, ProjectAction, Scopes, ServerRole, Team, TokenKind, UserChange, permit,
};

/// The status that a client gets for the outcome.
fn status(outcome: Result<()>) -> u16 {
    match outcome.map_err(|error| error.kind()) {
        Ok(()) => 200,
        Err(ErrorKind::NotFound) => 404,
        Err(ErrorKind::Denied) => 403,
        Err(kind) => panic!("unexpected refusal: {kind:?}"),
    }
}

#[test]
fn permissions_match_the_table() {
    let here = ProjectNumber(7);
    let user = Caller { server_role: ServerRole::User, ..Caller::operator("ann") };
    let admin = Caller { server_role: ServerRole::Admin, ..user.clone() };
    let elsewhere = Caller { only: Some(ProjectNumber(8)), ..admin.clone() };
    let with = |caller: &Caller, scopes| Caller { scopes, ..caller.clone() };
    // The columns: a caller and the role of its user.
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
        (ProjectAction::Describe, [404, 404, 200, 200, 200, 200, 200, 200, 200, 200]),
        (ProjectAction::Read, [404, 404, 200, 200, 200, 404, 200, 200, 200, 404]),
        (ProjectAction::Write, [404, 404, 403, 200, 200, 404, 403, 403, 200, 404]),
        (ProjectAction::Share, [404, 404, 403, 200, 200, 404, 403, 403, 403, 404]),
        (ProjectAction::Manage, [404, 404, 403, 403, 200, 200, 200, 403, 403, 403]),
        (ProjectAction::Administer, [404, 404, 403, 403, 403, 200, 200, 403, 403, 403]),
    ] {
        let answers = callers.map(|(caller, role)| status(permit(caller, here, role, action)));
        assert_eq!(answers, expected, "{action:?}");
    }
}

#[test]
fn a_caller_enters_with_the_role_of_its_user_and_token() {
    let (team, _) = team();
    add(&team, "ann", Role::Editor);
    let ann = log_in(&team, "ann").expect("the password is right");
    let entered = team.access().enter(&ann, HOME, ProjectAction::Write).expect("an editor may write");
    assert_eq!((entered.role, entered.number), (Role::Editor, ProjectNumber::HOME));
    let new = NewToken { kind: TokenKind::App, scopes: Scopes::Read, ..NewToken::device("reader") };
    let made = team.tokens().make(&ann, new).and_then(|made| made.commit());
    let (_, secret) = made.expect("the token is made");
    let reader =
        team.callers().token_caller(&secret).expect("the record is readable").expect("the token is known");
    assert_eq!(
        team.access().enter(&reader, HOME, ProjectAction::Read).expect("it may read").role,
        Role::Viewer
    );
    assert_eq!(refusal(team.access().enter(&reader, HOME, ProjectAction::Write)), ErrorKind::Denied);
    for project in ["", "work", "HOME", "0"] {
        assert_eq!(
            refusal(team.access().enter(&ann, project, ProjectAction::Read)),
            ErrorKind::NotFound,
            "{project}"
        );
    }
}

#[test]
fn a_token_for_one_project_does_not_manage_the_server() {
    let (team, _) = team();
    add(&team, "ann", Role::Owner);
    add(&team, "ben", Role::Editor);
    let ann = log_in(&team, "ann").expect("the password is right");
    let limited = Caller { only: Some(ProjectNumber::HOME), ..ann.clone() };
    assert!(ann.is_admin() && ann.manages_all_tokens());
    assert!(!limited.is_admin() && !limited.manages_all_tokens());
    assert_eq!(refusal(team.remove_user(&limited, "ben")), ErrorKind::Denied);
    team.remove_user(&ann, "ben").expect("an admin may");
}

/// Returns an admin without the password: with an app password, from a device, in a browser since an hour
/// ago, and in one since just now.
fn without_password(team: &Team, admin: &Caller, an_hour: impl FnOnce()) -> [Caller; 4] {
    let token = |new: NewToken| {
        let (_, secret) = team.tokens().make(admin, new).and_then(|made| made.commit()).expect("it is made");
        team.callers().token_caller(&secret).expect("the record is readable").expect("the token is known")
    };
    let session = || {
        let (_, secret) = team.logins().begin_session(admin).expect("the session begins");
        team.logins().session_caller(&secret).expect("the record is readable").expect("the session lasts")
    };
    let app = token(NewToken { kind: TokenKind::App, scopes: Scopes::Admin, ..NewToken::device("backup") });
    let device = token(NewToken::device("laptop"));
    let old = session();
    an_hour();
    [app, device, old, session()]
}

#[test]
fn only_a_user_who_is_there_gives_or_takes_access() {
    let (team, store) = team();
    add(&team, "ann", Role::Owner);
    add(&team, "ben", Role::Editor);
    let ann = log_in(&team, "ann").expect("the password is right");
    let callers = without_password(&team, &ann, || store.clock.advance(3600 * SECOND));
    let change = |by: &Caller, name: &str, change: &UserChange| {
        team.accounts().change(by, &team.records().user(name)?, change.clone()).map(drop)
    };
    let password = UserChange { password: Some("a thief's choice".into()), ..UserChange::default() };
    let no_code = UserChange { end_totp: true, ..UserChange::default() };
    let admin = UserChange { server_role: Some(ServerRole::Admin), ..UserChange::default() };
    let device = callers[1].token().expect("it has a token").id.clone();
    let outcomes = |by: &Caller| {
        [
            change(by, "ann", &password),
            change(by, "ann", &no_code),
            change(by, "ben", &password),
            change(by, "ben", &admin),
            team.accounts().add(by, user("eve", ServerRole::Admin, None)).map(drop),
            team.tokens().make(by, NewToken::device("another")).map(drop),
            team.tokens().remove(by, &device),
            team.remove_user(by, "ben"),
        ]
        .map(status)
    };
    let [app, own_device, old, new] = callers.each_ref();
    assert_eq!(outcomes(app), [403; 8]);
    assert_eq!(outcomes(old), [403; 8]);
    assert_eq!(outcomes(new), [403, 403, 200, 200, 200, 200, 200, 200], "only her own password is safe");
    // It ends its own access, and nothing else.
    assert_eq!(
        refusal(team.tokens().remove(own_device, &app.token().expect("it has one").id)),
        ErrorKind::Denied
    );
    assert!(team.callers().is_current(&ann), "she still has her password");
    assert_eq!(status(change(&ann, "ann", &password)), 200);
}

#[test]
fn strangers_add_no_one_to_their_projects() {
    let (team, _) = team();
    let [ann, bob] = users(&team, ["ann", "bob"]);
    let spam = add_project(&team, &bob, "spam").id;
    let add = |by: &Caller, project: &str| {
        let new = NewMember { user: "ann".to_owned(), role: Role::Owner };
        status(team.members().set(by, project, new).and_then(|set| set.commit()).map(drop))
    };
    assert_eq!(add(&bob, &spam), 403);
    assert_eq!(status(team.members().transfer_project(&bob, &spam, "ann")), 403);
    assert_eq!(add(&Caller::operator("bob"), &spam), 200, "an admin decides");
    // Now they know each other, but only up to a limit, which deleted projects do not lift.
    let mut others = (1..120).map(|number| add_project(&team, &bob, &format!("spam {number}")).id);
    let full = others.find(|project| {
        let status = add(&bob, project);
        team.projects().delete(&bob, project).expect("an owner may");
        status == 403
    });
    let full = full.expect("there is a limit");
    assert_eq!(team.projects().list(&ann, true, None, 1000).expect("they are readable").items.len(), 99);
    // She still gets projects, and can leave all of these.
    add_project(&team, &ann, "own");
    team.projects().restore(&bob, &full).expect("an owner may");
    set_role(&team, &operator(), &full, "ann", Role::Viewer).expect("an admin may");
    let left = team.projects().list(&ann, true, None, 1000).expect("they are readable").items;
    for deleted in left {
        team.members().remove(&ann, &deleted.project.record.id, "ann").expect("a member may leave");
    }
    assert!(team.projects().list(&ann, true, None, 1000).expect("they are readable").items.is_empty());
}
