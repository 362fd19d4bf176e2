//! Members of projects: their roles, the names under which they see projects, and who pays.

use crate::support::{
    add, add_project, log_in, new_project, operator, refusal, set_role, team, user, users, write,
};
use larder_core::{ErrorKind, NodeId, Result, Role};
use larder_drive::{Actor, Door, LockRequest};
use larder_store::faulty::StoreCall;
use larder_team::{
    Caller, NewMember, NewToken, ProjectAction, ProjectChange, ServerRole, Team, UserChange, VisibleProject,
    retry,
};

fn roles(team: &Team, project: &str) -> Vec<(String, Role)> {
    let page = team.members().list(&operator(), project, None, 1000).expect("the members are readable");
    page.items.into_iter().map(|member| (member.user, member.role)).collect()
}

fn names(team: &Team, caller: &Caller) -> Vec<String> {
    let visible = team.access().visible_projects(caller).expect("the projects are readable");
    visible.iter().map(|project| project.name.to_string()).collect()
}

fn payer(team: &Team, project: &str) -> Option<String> {
    team.projects().listed(&operator(), project).expect("an admin sees it").project.record.payer
}

/// Ends the ownership of a user in one of four ways.
fn end_owner(team: &Team, way: usize, project: &str, owner: &Caller) -> Result<()> {
    match way % 4 {
        0 => team.members().remove(&operator(), project, &owner.user),
        1 => team.members().remove(owner, project, &owner.user),
        2 => set_role(team, &operator(), project, &owner.user, Role::Editor).map(drop),
        _ => team.remove_user(&operator(), &owner.user),
    }
}

#[test]
fn an_owner_stays_if_the_other_one_ends_meanwhile() {
    for way in 0..4 {
        let (team, store) = team();
        let [ann, ben] = users(&team, ["ann", "ben"]);
        let project = add_project(&team, &ann, "work").id;
        set_role(&team, &ann, &project, "ben", Role::Owner).expect("an owner is added");
        let other = team.clone();
        let same = project.clone();
        // The end of the first one has read that there are two, but is not committed.
        store.faults.before_next_commit(Box::new(move || {
            end_owner(&other, way + 1, &same, &ben).expect("another owner is left");
        }));
        assert_eq!(refusal(end_owner(&team, way, &project, &ann)), ErrorKind::Denied, "way {way}");
        assert!(roles(&team, &project).contains(&("ann".to_owned(), Role::Owner)), "way {way}");
    }
}

#[test]
fn the_last_owner_stays_in_any_race() {
    let users_named = ["ann", "ben", "cat", "dan"];
    for round in 0..4 {
        let (team, _) = team();
        let callers = users(&team, users_named);
        let [founder] = users(&team, ["eve"]);
        let project = add_project(&team, &founder, "work").id;
        for name in users_named {
            set_role(&team, &founder, &project, name, Role::Owner).expect("an owner is added");
        }
        // Otherwise, the one who pays would always stay.
        team.remove_user(&operator(), "eve").expect("there are other owners");
        let end = |at: usize| end_owner(&team, at + round, &project, &callers[at]);
        let outcomes: Vec<Result<()>> = std::thread::scope(|scope| {
            let ends: Vec<_> = (0..4).map(|at| scope.spawn(move || end(at))).collect();
            ends.into_iter().map(|end| end.join().expect("no panic")).collect()
        });
        let refused = outcomes.into_iter().filter_map(|outcome| outcome.err().map(|error| error.kind()));
        assert_eq!(refused.collect::<Vec<_>>(), [ErrorKind::Denied], "one of four stays");
        let left = roles(&team, &project);
        let owners: Vec<&String> =
            left.iter().filter(|(_, role)| *role == Role::Owner).map(|(user, _)| user).collect();
        let record = team.projects().listed(&operator(), &project).expect("an admin sees it").project.record;
        assert_eq!((record.owners, record.members), (1, left.len() as u64));
        assert_eq!((owners.len(), record.payer), (1, None));
    }
}

#[test]
fn a_user_who_alone_owns_projects_is_not_removed() {
    let (team, _) = team();
    let [ann, ben] = users(&team, ["ann", "ben"]);
    let [work, photos, music] = ["work", "photos", "music"].map(|name| add_project(&team, &ann, name).id);
    set_role(&team, &ann, &music, "ben", Role::Owner).expect("an owner is added");
    let error = team.remove_user(&operator(), "ann").expect_err("two projects would have no owner");
    assert!(error.what().contains("photos") && error.what().contains("work"), "{error}");
    assert!(!error.what().contains("music"), "{error}");
    assert_eq!(roles(&team, &music), [("ann".to_owned(), Role::Owner), ("ben".to_owned(), Role::Owner)]);
    team.projects().delete(&ann, &photos).expect("an owner may delete it");
    set_role(&team, &ann, &work, "ben", Role::Owner).expect("an owner is added");
    team.remove_user(&operator(), "ann").expect("each project in use has another owner");
    assert_eq!(names(&team, &ben), ["music", "work"]);
    // An admin can give the deleted one a new owner.
    team.projects().restore(&operator(), &photos).expect("an admin may restore it");
    set_role(&team, &operator(), &photos, "ben", Role::Owner).expect("an admin may add members");
    assert_eq!((payer(&team, &photos), payer(&team, &work)), (None, None), "he was not asked");
    team.members().transfer_project(&ben, &photos, "ben").expect("an owner may take it over");
    assert_eq!(payer(&team, &photos).as_deref(), Some("ben"));
}

#[test]
fn members_see_projects_under_names_of_their_own() {
    let (team, _) = team();
    let [ann, ben, cat] = users(&team, ["ann", "ben", "cat"]);
    let own = add_project(&team, &ann, "photos").id;
    let other = add_project(&team, &ben, "Photos").id;
    assert_eq!(
        set_role(&team, &ben, &other, "ann", Role::Viewer).expect("the member is added").label,
        "Photos 2"
    );
    assert_eq!(names(&team, &ann), ["Photos 2", "photos"]);
    for (name, id) in [("photos", &own), ("Photos 2", &other), (&own[..], &own), (&other[..], &other)] {
        assert_eq!(
            &team.access().enter(&ann, name, ProjectAction::Read).expect("she may enter").id,
            id,
            "{name}"
        );
    }
    assert_eq!(refusal(team.access().enter(&ben, "photos", ProjectAction::Read)), ErrorKind::NotFound);
    // Ids lead to their projects whatever the names are.
    for name in ["PHOTOS", "home", "Home", &other] {
        assert_eq!(refusal(team.projects().add(&ann, new_project(name))), ErrorKind::Exists, "{name}");
    }
    // No one can find out by a name which ids there are.
    for id in [&own[..], "p23456789abcdefg"] {
        assert_eq!(refusal(team.projects().add(&cat, new_project(id))), ErrorKind::Exists, "{id}");
    }
    // To a Mac, these two names are equal, and it would write to the wrong project.
    add_project(&team, &cat, "B\u{fc}cher");
    assert_eq!(refusal(team.projects().add(&cat, new_project("Bu\u{308}cher"))), ErrorKind::Exists);

    // A new name changes no folder that others use.
    let seen = || team.projects().listed(&ben, &other).expect("he sees the project").project;
    let rename = |seen, name| {
        let change = ProjectChange { name: Some(new_project(name).name), ..ProjectChange::default() };
        team.projects().change(&ben, seen, change)
    };
    let before = seen();
    rename(&before, "pictures").expect("an owner may");
    assert_eq!(refusal(rename(&before, "x")), ErrorKind::Conflict);
    assert_eq!(names(&team, &ben), ["pictures"]);
    assert_eq!(
        set_role(&team, &ben, &other, "cat", Role::Viewer).expect("the member is added").label,
        "pictures"
    );
    rename(&seen(), "Pictures").expect("only the case differs");
    assert_eq!(names(&team, &ben), ["Pictures"]);
    assert_eq!(names(&team, &ann), ["Photos 2", "photos"]);
}

#[test]
fn a_removed_or_demoted_member_publishes_nothing_more() {
    let (team, _) = team();
    let [ann, ben] = users(&team, ["ann", "ben"]);
    let project = add_project(&team, &ann, "work");
    let may = |caller: &Caller| {
        [ProjectAction::Read, ProjectAction::Write]
            .map(|action| team.access().still_permits(caller, project.number, action))
    };
    let set = |role| set_role(&team, &ann, &project.id, "ben", role).expect("an owner may");
    set(Role::Editor);
    assert_eq!(may(&ben), [true, true]);
    set(Role::Viewer);
    assert_eq!(may(&ben), [true, false]);
    team.members().remove(&ann, &project.id, "ben").expect("an owner may");
    assert_eq!((may(&ben), may(&ann)), ([false, false], [true, true]));
    assert!(team.callers().is_current(&ben), "his other requests go on");
    team.members().remove(&ann, &project.id, "ben").expect("a repetition changes nothing");
    team.projects().delete(&ann, &project.id).expect("an owner may");
    assert_eq!(may(&ann), [false, false]);
}

#[test]
fn a_member_who_may_only_read_holds_no_lock() {
    let (team, _) = team();
    let [ann, ben] = users(&team, ["ann", "ben"]);
    let project = add_project(&team, &ann, "work").id;
    set_role(&team, &ann, &project, "ben", Role::Editor).expect("an owner may");
    let drive = team.access().enter(&ben, &project, ProjectAction::Write).expect("an editor may").drive;
    let root = NodeId::ROOT;
    let request = LockRequest { root, deep: true, shared: false, owner_xml: String::new(), timeout_s: 60 };
    drive.locks().acquire(&Actor::new(Door::Dav, 0, 0, "ben"), request).expect("it is free");
    let locks = || drive.locks().covering(root).expect("the locks are readable").len();
    assert_eq!(locks(), 1);
    let viewer = NewMember { user: "ben".to_owned(), role: Role::Viewer };
    team.members().change(&ann, &project, &viewer).expect("an owner may");
    assert_eq!(locks(), 0);
}

#[test]
fn a_former_admin_does_not_go_on_as_one() {
    let (team, _) = team();
    add(&team, "ann", Role::Owner);
    add(&team, "eve", Role::Owner);
    let eve = log_in(&team, "eve").expect("the password is right");
    let made = team.tokens().make(&eve, NewToken::device("laptop")).and_then(|made| made.commit());
    let (_, secret) = made.expect("the token is made");
    let caller =
        || team.callers().token_caller(&secret).expect("the record is readable").expect("the token is known");
    let before = caller();
    let change = UserChange { server_role: Some(ServerRole::User), ..UserChange::default() };
    let seen = team.records().user("eve").expect("she exists");
    team.accounts().change(&operator(), &seen, change).expect("another admin remains");
    assert!(!team.callers().is_current(&before) && team.callers().is_current(&caller()));
}

#[test]
fn strangers_get_the_same_answer_as_for_nothing() {
    let (team, _) = team();
    let [ann, eve] = users(&team, ["ann", "eve"]);
    let project = add_project(&team, &ann, "work").id;
    let answers = |project: &str| {
        let new = NewMember { user: "eve".to_owned(), role: Role::Owner };
        let outcomes: [Result<()>; 12] = [
            team.access().enter(&eve, project, ProjectAction::Read).map(drop),
            team.access().try_enter(&eve, project, ProjectAction::Read).map(drop),
            team.access().check(&eve, project, ProjectAction::Describe),
            team.projects().listed(&eve, project).map(drop),
            team.members().list(&eve, project, None, 1).map(drop),
            team.members().set(&eve, project, new).map(drop),
            team.members().remove(&eve, project, "eve"),
            team.members().remove(&eve, project, "ann"),
            team.members().transfer_project(&eve, project, "eve"),
            team.projects().delete(&eve, project).map(drop),
            team.projects().restore(&eve, project),
            team.access().check(&eve, project, ProjectAction::Administer),
        ];
        outcomes.map(|outcome| {
            let error = outcome.expect_err("she is a stranger");
            (error.kind(), error.to_string())
        })
    };
    let about_nothing = answers("p23456789abcdefg");
    assert!(about_nothing.iter().all(|(kind, _)| *kind == ErrorKind::NotFound));
    assert_eq!(answers(&project), about_nothing);
    assert_eq!(answers("work"), about_nothing);
    team.projects().delete(&ann, &project).expect("an owner may");
    assert_eq!(answers(&project), about_nothing);
    assert_eq!(names(&team, &eve), [""; 0]);
    assert!(
        team.projects().list(&eve, false, None, 1000).expect("the projects are readable").items.is_empty()
    );
}

#[test]
fn the_time_of_an_answer_reveals_no_project() {
    let (team, store) = team();
    let [ann, eve] = users(&team, ["ann", "eve"]);
    let project = add_project(&team, &ann, "work").id;
    add_project(&team, &eve, "own");
    assert_eq!(names(&team, &eve), ["own"]);
    // No record of the project is read, so nothing takes longer than for one that does not exist.
    store.faults.fail(StoreCall::Read, 0, u64::MAX, ErrorKind::Corrupt);
    for name in [&project[..], "work", "nothing"] {
        let refused = [
            refusal(team.access().enter(&eve, name, ProjectAction::Read)),
            refusal(team.access().check(&eve, name, ProjectAction::Manage)),
            refusal(team.projects().listed(&eve, name)),
            refusal(team.members().list(&eve, name, None, 1)),
        ];
        assert_eq!(refused, [ErrorKind::NotFound; 4], "{name}");
    }
}

#[test]
fn no_user_pays_for_a_project_without_agreeing() {
    let (team, _) = team();
    let [ann, ben] = users(&team, ["ann", "ben"]);
    let project = add_project(&team, &ann, "work").id;
    assert_eq!(refusal(team.members().remove(&ann, &project, "ann")), ErrorKind::Denied);
    set_role(&team, &ann, &project, "ben", Role::Viewer).expect("an admin adds him");
    team.members().transfer_project(&ann, &project, "ben").expect("she may offer it");
    assert_eq!(roles(&team, &project), ["ann", "ben"].map(|user| (user.to_owned(), Role::Owner)));
    let ends = [
        team.members().remove(&ann, &project, "ann"),
        team.members().remove(&ben, &project, "ann"),
        team.members().remove(&operator(), &project, "ann"),
        set_role(&team, &ben, &project, "ann", Role::Editor).map(drop),
    ];
    assert_eq!(ends.map(refusal), [ErrorKind::Denied; 4], "she pays");
    assert_eq!(payer(&team, &project).as_deref(), Some("ann"));

    let drive = team.access().enter(&ben, &project, ProjectAction::Write).expect("an owner may").drive;
    write(&drive, "file", 60).expect("the file is stored");
    let quota = |bytes| {
        let change = UserChange { quota: Some(Some(bytes)), ..UserChange::default() };
        retry(|| team.accounts().change(&operator(), &team.records().user("ben")?, change.clone()))
            .expect("the account is changed");
    };
    quota(59);
    assert_eq!(refusal(team.members().transfer_project(&ben, &project, "ben")), ErrorKind::QuotaExceeded);
    quota(60);
    team.members().transfer_project(&ben, &project, "ben").expect("it fits");
    assert_eq!(payer(&team, &project).as_deref(), Some("ben"));
    team.members().remove(&ann, &project, "ann").expect("she may leave now");
}

#[test]
fn admins_decide_who_pays() {
    let (team, _) = team();
    let [ann, cat] = users(&team, ["ann", "cat"]);
    let project = add_project(&team, &ann, "work").id;
    let by_admin = Caller::operator("ann");
    write(
        &team.access().enter(&ann, &project, ProjectAction::Write).expect("she may write").drive,
        "file",
        60,
    )
    .expect("the file is stored");
    let quota = |bytes| {
        let change = UserChange { quota: Some(Some(bytes)), ..UserChange::default() };
        retry(|| team.accounts().change(&operator(), &team.records().user("cat")?, change.clone()))
            .expect("the account is changed");
    };
    quota(59);
    let error = team.members().transfer_project(&by_admin, &project, "cat").expect_err("it does not fit");
    assert_eq!(error.kind(), ErrorKind::QuotaExceeded);
    assert!(!error.to_string().contains(['5', '6']), "{error}: how much others have is private");
    quota(60);
    team.members().transfer_project(&by_admin, &project, "cat").expect("it fits");
    assert_eq!(payer(&team, &project).as_deref(), Some("cat"));
    assert_eq!(roles(&team, &project), [("ann".to_owned(), Role::Editor), ("cat".to_owned(), Role::Owner)]);
    assert_eq!(refusal(team.members().transfer_project(&ann, &project, "ann")), ErrorKind::Denied);
    assert!(team.access().check(&cat, &project, ProjectAction::Manage).is_ok());
}

#[test]
fn no_member_leaves_by_a_token() {
    let (team, _) = team();
    let [ann, ben] = users(&team, ["ann", "ben"]);
    let project = add_project(&team, &ann, "work").id;
    set_role(&team, &ann, &project, "ben", Role::Editor).expect("an owner may");
    let made = retry(|| team.tokens().make(&ben, NewToken::device("laptop"))?.commit());
    let (_, secret) = made.expect("the token is made");
    let device =
        team.callers().token_caller(&secret).expect("the record is readable").expect("the token is known");
    assert_eq!(refusal(team.members().remove(&device, &project, "ben")), ErrorKind::Denied);
    assert_eq!(roles(&team, &project).len(), 2);
    team.members().remove(&ben, &project, "ben").expect("he may leave");
}

#[test]
fn a_token_for_one_project_ends_with_the_membership() {
    let (team, _) = team();
    let [ann, ben] = users(&team, ["ann", "ben"]);
    let [work, photos] = ["work", "photos"].map(|name| add_project(&team, &ann, name));
    for project in [&work, &photos] {
        set_role(&team, &ann, &project.id, "ben", Role::Editor).expect("an owner may");
    }
    let secret = |only| {
        let new = NewToken { only, ..NewToken::device("x") };
        retry(|| team.tokens().make(&ben, new.clone())?.commit()).expect("the token is made").1
    };
    let secrets = [Some(work.number), Some(photos.number), None].map(secret);
    let known = || {
        secrets.each_ref().map(|secret| {
            team.callers().token_caller(secret).expect("the record is readable").map(|caller| {
                let visible = team.access().visible_projects(&caller).expect("the projects are readable");
                visible
                    .iter()
                    .map(|VisibleProject { name, .. }| name.to_string())
                    .collect::<Vec<_>>()
                    .join(" ")
            })
        })
    };
    let text = |text: &str| Some(text.to_owned());
    assert_eq!(known(), [text("work"), text("photos"), text("photos work")]);
    team.members().remove(&ann, &work.id, "ben").expect("an owner may");
    assert_eq!(known(), [None, text("photos"), text("photos")]);
    assert_eq!(team.tokens().count("ben").expect("the record is readable"), 2);
}

#[test]
fn only_unknown_users_and_members_are_refused() {
    let (team, _) = team();
    let [ann] = users(&team, ["ann"]);
    let added = team.accounts().add(&operator(), user("ben", ServerRole::User, None));
    added.and_then(|added| added.commit()).expect("the user is added");
    let project = add_project(&team, &ann, "work").id;
    let add = |name: &str| {
        let new = NewMember { user: name.to_owned(), role: Role::Viewer };
        team.members().add(&operator(), &project, new)?.commit().map(drop)
    };
    assert_eq!(refusal(add("cat")), ErrorKind::NotFound);
    add("ben").expect("he was not a member");
    assert_eq!(refusal(add("ben")), ErrorKind::Exists);
    assert_eq!(refusal(add("ann")), ErrorKind::Exists);
}
