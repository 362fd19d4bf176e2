//! Tests project members: their roles, the names under which they see projects, and who the payer
//! is.

use crate::support::{
    add_home_member, add_project, error_kind, log_in, new_project, operator, services, set_role,
    user, users, write,
};
use larder_core::{ErrorKind, NodeId, Result, Role};
use larder_drive::{Actor, Frontend, LockRequest};
use larder_services::{
    Caller, NewMember, NewToken, ProjectAction, ProjectChange, ServerRole, Services, UserChange,
    VisibleProject, retry,
};
use larder_store::Durability;
use larder_testkit::faulty::StoreCall;

fn roles(services: &Services, project: &str) -> Vec<(String, Role)> {
    let page = services
        .members()
        .list(&operator(), project, None, 1000)
        .expect("the members are readable");
    page.items
        .into_iter()
        .map(|member| (member.user, member.role))
        .collect()
}

fn names(services: &Services, caller: &Caller) -> Vec<String> {
    let visible = services
        .access()
        .visible_projects(caller)
        .expect("the projects are readable");
    visible
        .iter()
        .map(|project| project.name.to_string())
        .collect()
}

fn payer(services: &Services, project: &str) -> Option<String> {
    services
        .projects()
        .info(&operator(), project)
        .expect("an admin sees it")
        .project
        .record
        .payer
}

/// Revokes a user's ownership in one of four ways, depending on `method`.
fn revoke_owner(services: &Services, method: usize, project: &str, owner: &Caller) -> Result<()> {
    match method % 4 {
        0 => services.members().remove(&operator(), project, &owner.user),
        1 => services.members().remove(owner, project, &owner.user),
        2 => set_role(services, &operator(), project, &owner.user, Role::Editor).map(drop),
        _ => services.remove_user(&operator(), &owner.user),
    }
}

#[test]
fn last_owner_survives_concurrent_revocation_of_the_other() {
    for method in 0..4 {
        let (services, store) = services();
        let [ann, ben] = users(&services, ["ann", "ben"]);
        let project = add_project(&services, &ann, "work").id;
        set_role(&services, &ann, &project, "ben", Role::Owner).expect("an owner is added");
        let other = services.clone();
        let same_project = project.clone();
        // This runs after the revocation of Ann's ownership has seen two owners, but before it
        // commits.
        store.faults.before_next_commit(Box::new(move || {
            revoke_owner(&other, method + 1, &same_project, &ben).expect("another owner is left");
        }));
        assert_eq!(
            error_kind(revoke_owner(&services, method, &project, &ann)),
            ErrorKind::Denied,
            "way {method}"
        );
        assert!(
            roles(&services, &project).contains(&("ann".to_owned(), Role::Owner)),
            "way {method}"
        );
    }
}

#[test]
fn last_owner_survives_any_race() {
    let user_names = ["ann", "ben", "cat", "dan"];
    for round in 0..4 {
        let (services, _) = services();
        let callers = users(&services, user_names);
        let [founder] = users(&services, ["eve"]);
        let project = add_project(&services, &founder, "work").id;
        for name in user_names {
            set_role(&services, &founder, &project, name, Role::Owner).expect("an owner is added");
        }
        // Remove the payer, who would otherwise always be the remaining owner.
        services
            .remove_user(&operator(), "eve")
            .expect("there are other owners");
        let revoke = |at: usize| revoke_owner(&services, at + round, &project, &callers[at]);
        let outcomes: Vec<Result<()>> = std::thread::scope(|scope| {
            let threads: Vec<_> = (0..4).map(|at| scope.spawn(move || revoke(at))).collect();
            threads
                .into_iter()
                .map(|revoke| revoke.join().expect("no panic"))
                .collect()
        });
        let rejected = outcomes
            .into_iter()
            .filter_map(|outcome| outcome.err().map(|error| error.kind()));
        assert_eq!(
            rejected.collect::<Vec<_>>(),
            [ErrorKind::Denied],
            "exactly one of the four remains an owner"
        );
        let remaining = roles(&services, &project);
        let owners: Vec<&String> = remaining
            .iter()
            .filter(|(_, role)| *role == Role::Owner)
            .map(|(user, _)| user)
            .collect();
        let record = services
            .projects()
            .info(&operator(), &project)
            .expect("an admin sees it")
            .project
            .record;
        assert_eq!((record.owners, record.members), (1, remaining.len() as u64));
        assert_eq!((owners.len(), record.payer), (1, None));
    }
}

#[test]
fn sole_owner_of_a_project_cannot_be_removed() {
    let (services, _) = services();
    let [ann, ben] = users(&services, ["ann", "ben"]);
    let [work, photos, music] =
        ["work", "photos", "music"].map(|name| add_project(&services, &ann, name).id);
    set_role(&services, &ann, &music, "ben", Role::Owner).expect("an owner is added");
    let error = services
        .remove_user(&operator(), "ann")
        .expect_err("two projects would have no owner");
    assert!(
        error.message().contains("photos") && error.message().contains("work"),
        "{error}"
    );
    assert!(!error.message().contains("music"), "{error}");
    assert_eq!(
        roles(&services, &music),
        [
            ("ann".to_owned(), Role::Owner),
            ("ben".to_owned(), Role::Owner)
        ]
    );
    services
        .projects()
        .delete(&ann, &photos)
        .expect("an owner may delete it");
    set_role(&services, &ann, &work, "ben", Role::Owner).expect("an owner is added");
    services
        .remove_user(&operator(), "ann")
        .expect("each project in use has another owner");
    assert_eq!(
        names(&services, &ben),
        ["music (ann)", "private", "work (ann)"]
    );
    // An admin can give the deleted project a new owner.
    services
        .projects()
        .restore(&operator(), &photos)
        .expect("an admin may restore it");
    set_role(&services, &operator(), &photos, "ben", Role::Owner)
        .expect("an admin may add members");
    assert_eq!(
        (payer(&services, &photos), payer(&services, &work)),
        (None, None),
        "he has not agreed to pay"
    );
    services
        .members()
        .transfer_project(&ben, &photos, "ben")
        .expect("an owner may take it over");
    assert_eq!(payer(&services, &photos).as_deref(), Some("ben"));
}

#[test]
fn each_member_has_their_own_project_names() {
    let (services, _) = services();
    let [ann, ben, cat] = users(&services, ["ann", "ben", "cat"]);
    let own = add_project(&services, &ann, "photos").id;
    let other = add_project(&services, &ben, "PHOTOS").id;
    assert_eq!(
        set_role(&services, &ben, &other, "ann", Role::Viewer)
            .expect("the member is added")
            .label,
        "PHOTOS (ben)"
    );
    assert_eq!(
        names(&services, &ann),
        ["PHOTOS (ben)", "photos", "private"]
    );
    for (name, id) in [
        ("photos", &own),
        ("PHOTOS (ben)", &other),
        (&own[..], &own),
        (&other[..], &other),
    ] {
        assert_eq!(
            &services
                .access()
                .open_project(&ann, name, ProjectAction::Read)
                .expect("she has access")
                .id,
            id,
            "{name}"
        );
    }
    assert_eq!(
        error_kind(
            services
                .access()
                .open_project(&ben, "photos", ProjectAction::Read)
        ),
        ErrorKind::NotFound
    );
    // An id always resolves to its project, so no name may shadow it.
    for name in ["PHOTOS", "home", "Home", &other] {
        assert_eq!(
            error_kind(services.projects().add(&ann, new_project(name))),
            ErrorKind::Exists,
            "{name}"
        );
    }
    // Trying names does not reveal which ids exist.
    for id in [&own[..], "p23456789abcdefg"] {
        assert_eq!(
            error_kind(services.projects().add(&cat, new_project(id))),
            ErrorKind::Exists,
            "{id}"
        );
    }
    // macOS treats these two names as equal, and would write to the wrong project.
    add_project(&services, &cat, "B\u{fc}cher");
    assert_eq!(
        error_kind(services.projects().add(&cat, new_project("Bu\u{308}cher"))),
        ErrorKind::Exists
    );

    // Renaming a project does not change the folder name that other members use.
    let current = || {
        services
            .projects()
            .info(&ben, &other)
            .expect("he sees the project")
            .project
    };
    let rename = |current, name| {
        let change = ProjectChange {
            name: Some(new_project(name).name),
            ..ProjectChange::default()
        };
        services.projects().change(&ben, current, change)
    };
    let before = current();
    rename(&before, "pictures").expect("owners are allowed");
    assert_eq!(error_kind(rename(&before, "x")), ErrorKind::Conflict);
    assert_eq!(names(&services, &ben), ["pictures", "private"]);
    assert_eq!(
        set_role(&services, &ben, &other, "cat", Role::Viewer)
            .expect("the member is added")
            .label,
        "pictures (ben)"
    );
    rename(&current(), "Pictures").expect("only the case differs");
    assert_eq!(names(&services, &ben), ["Pictures", "private"]);
    assert_eq!(
        names(&services, &ann),
        ["PHOTOS (ben)", "photos", "private"]
    );
}

#[test]
fn removed_or_demoted_member_loses_write_access_immediately() {
    let (services, _) = services();
    let [ann, ben] = users(&services, ["ann", "ben"]);
    let project = add_project(&services, &ann, "work");
    let permissions = |caller: &Caller| {
        [ProjectAction::Read, ProjectAction::Write].map(|action| {
            services
                .access()
                .still_permits(caller, project.number, action)
        })
    };
    let set =
        |role| set_role(&services, &ann, &project.id, "ben", role).expect("owners are allowed");
    set(Role::Editor);
    assert_eq!(permissions(&ben), [true, true]);
    set(Role::Viewer);
    assert_eq!(permissions(&ben), [true, false]);
    services
        .members()
        .remove(&ann, &project.id, "ben")
        .expect("owners are allowed");
    assert_eq!(
        (permissions(&ben), permissions(&ann)),
        ([false, false], [true, true])
    );
    assert!(
        services.callers().is_still_valid(&ben),
        "his other requests are unaffected"
    );
    services
        .members()
        .remove(&ann, &project.id, "ben")
        .expect("a retry changes nothing");
    services
        .projects()
        .delete(&ann, &project.id)
        .expect("owners are allowed");
    assert_eq!(permissions(&ann), [false, false]);
}

#[test]
fn demotion_to_viewer_releases_locks_and_keeps_stars() {
    let (services, _) = services();
    let [ann, ben] = users(&services, ["ann", "ben"]);
    let project = add_project(&services, &ann, "work").id;
    set_role(&services, &ann, &project, "ben", Role::Editor).expect("owners are allowed");
    let drive = services
        .access()
        .open_project(&ben, &project, ProjectAction::Write)
        .expect("editors are allowed")
        .drive;
    let root = NodeId::ROOT;
    let request = LockRequest {
        root,
        deep: true,
        shared: false,
        owner_xml: String::new(),
        timeout_s: 60,
    };
    let actor = Actor::new(Frontend::Dav, 0, 0, "ben");
    drive.locks().acquire(&actor, request).expect("it is free");
    let star = drive
        .favorites()
        .set_ops("ben", root, true)
        .expect("there is room");
    drive
        .commit(&actor, Vec::new(), star, Durability::Process)
        .expect("the star is stored");
    let locks = || {
        drive
            .locks()
            .covering(root)
            .expect("the locks are readable")
            .len()
    };
    assert_eq!(locks(), 1);
    let viewer = NewMember {
        user: "ben".to_owned(),
        role: Role::Viewer,
    };
    services
        .members()
        .update_role(&ann, &project, &viewer)
        .expect("owners are allowed");
    assert_eq!(locks(), 0);
    assert_eq!(
        drive
            .favorites()
            .list("ben")
            .expect("the stars are readable"),
        [root]
    );
}

#[test]
fn demoted_admin_loses_admin_rights_immediately() {
    let (services, _) = services();
    add_home_member(&services, "ann", Role::Owner);
    add_home_member(&services, "eve", Role::Owner);
    let eve = log_in(&services, "eve").expect("the password is right");
    let created = services
        .tokens()
        .create(&eve, NewToken::device("laptop"))
        .and_then(|created| created.commit());
    let (_, secret) = created.expect("the token is created");
    let caller = || {
        services
            .callers()
            .token_caller(&secret)
            .expect("the record is readable")
            .expect("the token is known")
    };
    let before = caller();
    let change = UserChange {
        server_role: Some(ServerRole::User),
        ..UserChange::default()
    };
    let current = services.records().user("eve").expect("she exists");
    services
        .accounts()
        .change(&operator(), &current, change)
        .expect("another admin remains");
    assert!(
        !services.callers().is_still_valid(&before) && services.callers().is_still_valid(&caller())
    );
}

#[test]
fn hidden_and_missing_projects_return_the_same_error() {
    let (services, _) = services();
    let [ann, eve] = users(&services, ["ann", "eve"]);
    let project = add_project(&services, &ann, "work").id;
    let errors = |project: &str| {
        let new = NewMember {
            user: "eve".to_owned(),
            role: Role::Owner,
        };
        let outcomes: [Result<()>; 12] = [
            services
                .access()
                .open_project(&eve, project, ProjectAction::Read)
                .map(drop),
            services
                .access()
                .try_open_project(&eve, project, ProjectAction::Read)
                .map(drop),
            services
                .access()
                .check(&eve, project, ProjectAction::Describe),
            services.projects().info(&eve, project).map(drop),
            services.members().list(&eve, project, None, 1).map(drop),
            services.members().set(&eve, project, new).map(drop),
            services.members().remove(&eve, project, "eve"),
            services.members().remove(&eve, project, "ann"),
            services.members().transfer_project(&eve, project, "eve"),
            services.projects().delete(&eve, project).map(drop),
            services.projects().restore(&eve, project).map(drop),
            services
                .access()
                .check(&eve, project, ProjectAction::Administer),
        ];
        outcomes.map(|outcome| {
            let error = outcome.expect_err("she is a stranger");
            (error.kind(), error.to_string())
        })
    };
    let unknown_errors = errors("p23456789abcdefg");
    assert!(
        unknown_errors
            .iter()
            .all(|(kind, _)| *kind == ErrorKind::NotFound)
    );
    assert_eq!(errors(&project), unknown_errors);
    assert_eq!(errors("work"), unknown_errors);
    services
        .projects()
        .delete(&ann, &project)
        .expect("owners are allowed");
    assert_eq!(errors(&project), unknown_errors);
    assert_eq!(names(&services, &eve), ["private"]);
    let listed = services
        .projects()
        .list(&eve, false, None, 1000)
        .expect("the projects are readable")
        .items;
    assert_eq!(
        listed
            .iter()
            .map(|info| info.name.as_str())
            .collect::<Vec<_>>(),
        ["private"]
    );
}

#[test]
fn response_time_does_not_reveal_hidden_projects() {
    let (services, store) = services();
    let [ann, eve] = users(&services, ["ann", "eve"]);
    let project = add_project(&services, &ann, "work").id;
    add_project(&services, &eve, "own");
    assert_eq!(names(&services, &eve), ["own", "private"]);
    // No project record is read, so the response takes no longer than for a project that does not
    // exist.
    store
        .faults
        .fail(StoreCall::Read, 0, u64::MAX, ErrorKind::Corrupt);
    for name in [&project[..], "work", "nothing"] {
        let rejected = [
            error_kind(
                services
                    .access()
                    .open_project(&eve, name, ProjectAction::Read),
            ),
            error_kind(services.access().check(&eve, name, ProjectAction::Manage)),
            error_kind(services.projects().info(&eve, name)),
            error_kind(services.members().list(&eve, name, None, 1)),
        ];
        assert_eq!(rejected, [ErrorKind::NotFound; 4], "{name}");
    }
}

#[test]
fn no_user_pays_for_a_project_without_agreeing() {
    let (services, _) = services();
    let [ann, ben] = users(&services, ["ann", "ben"]);
    let project = add_project(&services, &ann, "work").id;
    assert_eq!(
        error_kind(services.members().remove(&ann, &project, "ann")),
        ErrorKind::Denied
    );
    set_role(&services, &ann, &project, "ben", Role::Viewer).expect("an admin adds him");
    services
        .members()
        .transfer_project(&ann, &project, "ben")
        .expect("she may offer it");
    assert_eq!(
        roles(&services, &project),
        ["ann", "ben"].map(|user| (user.to_owned(), Role::Owner))
    );
    let attempts = [
        services.members().remove(&ann, &project, "ann"),
        services.members().remove(&ben, &project, "ann"),
        services.members().remove(&operator(), &project, "ann"),
        set_role(&services, &ben, &project, "ann", Role::Editor).map(drop),
    ];
    assert_eq!(attempts.map(error_kind), [ErrorKind::Denied; 4], "she pays");
    assert_eq!(payer(&services, &project).as_deref(), Some("ann"));

    let drive = services
        .access()
        .open_project(&ben, &project, ProjectAction::Write)
        .expect("owners are allowed")
        .drive;
    write(&drive, "file", 60).expect("the file is stored");
    let quota = |bytes| {
        let change = UserChange {
            quota: Some(Some(bytes)),
            ..UserChange::default()
        };
        retry(|| {
            services.accounts().change(
                &operator(),
                &services.records().user("ben")?,
                change.clone(),
            )
        })
        .expect("the account is changed");
    };
    quota(59);
    assert_eq!(
        error_kind(services.members().transfer_project(&ben, &project, "ben")),
        ErrorKind::QuotaExceeded
    );
    quota(60);
    services
        .members()
        .transfer_project(&ben, &project, "ben")
        .expect("it fits");
    assert_eq!(payer(&services, &project).as_deref(), Some("ben"));
    services
        .members()
        .remove(&ann, &project, "ann")
        .expect("she may leave now");
}

#[test]
fn admins_decide_who_pays() {
    let (services, _) = services();
    let [ann, cat] = users(&services, ["ann", "cat"]);
    let project = add_project(&services, &ann, "work").id;
    let by_admin = Caller::operator("ann");
    write(
        &services
            .access()
            .open_project(&ann, &project, ProjectAction::Write)
            .expect("she may write")
            .drive,
        "file",
        60,
    )
    .expect("the file is stored");
    let quota = |bytes| {
        let change = UserChange {
            quota: Some(Some(bytes)),
            ..UserChange::default()
        };
        retry(|| {
            services.accounts().change(
                &operator(),
                &services.records().user("cat")?,
                change.clone(),
            )
        })
        .expect("the account is changed");
    };
    quota(59);
    let error = services
        .members()
        .transfer_project(&by_admin, &project, "cat")
        .expect_err("it does not fit");
    assert_eq!(error.kind(), ErrorKind::QuotaExceeded);
    assert!(
        !error.to_string().contains(['5', '6']),
        "{error}: the usage of other users is private"
    );
    quota(60);
    services
        .members()
        .transfer_project(&by_admin, &project, "cat")
        .expect("it fits");
    assert_eq!(payer(&services, &project).as_deref(), Some("cat"));
    assert_eq!(
        roles(&services, &project),
        [
            ("ann".to_owned(), Role::Editor),
            ("cat".to_owned(), Role::Owner)
        ]
    );
    assert_eq!(
        error_kind(services.members().transfer_project(&ann, &project, "ann")),
        ErrorKind::Denied
    );
    assert!(
        services
            .access()
            .check(&cat, &project, ProjectAction::Manage)
            .is_ok()
    );
}

#[test]
fn members_cannot_leave_with_a_token() {
    let (services, _) = services();
    let [ann, ben] = users(&services, ["ann", "ben"]);
    let project = add_project(&services, &ann, "work").id;
    set_role(&services, &ann, &project, "ben", Role::Editor).expect("owners are allowed");
    let created = retry(|| {
        services
            .tokens()
            .create(&ben, NewToken::device("laptop"))?
            .commit()
    });
    let (_, secret) = created.expect("the token is created");
    let device = services
        .callers()
        .token_caller(&secret)
        .expect("the record is readable")
        .expect("the token is known");
    assert_eq!(
        error_kind(services.members().remove(&device, &project, "ben")),
        ErrorKind::Denied
    );
    assert_eq!(roles(&services, &project).len(), 2);
    services
        .members()
        .remove(&ben, &project, "ben")
        .expect("he may leave");
}

#[test]
fn leaving_a_project_revokes_its_tokens() {
    let (services, _) = services();
    let [ann, ben] = users(&services, ["ann", "ben"]);
    let [work, photos] = ["work", "photos"].map(|name| add_project(&services, &ann, name));
    for project in [&work, &photos] {
        set_role(&services, &ann, &project.id, "ben", Role::Editor).expect("owners are allowed");
    }
    let secret = |only_project| {
        let new = NewToken {
            only_project,
            ..NewToken::device("x")
        };
        retry(|| services.tokens().create(&ben, new.clone())?.commit())
            .expect("the token is created")
            .1
    };
    let secrets = [Some(work.number), Some(photos.number), None].map(secret);
    let visible_per_token = || {
        secrets.each_ref().map(|secret| {
            services
                .callers()
                .token_caller(secret)
                .expect("the record is readable")
                .map(|caller| {
                    let visible = services
                        .access()
                        .visible_projects(&caller)
                        .expect("the projects are readable");
                    visible
                        .iter()
                        .map(|VisibleProject { name, .. }| name.to_string())
                        .collect::<Vec<_>>()
                        .join(" ")
                })
        })
    };
    let text = |text: &str| Some(text.to_owned());
    assert_eq!(
        visible_per_token(),
        [
            text("work (ann)"),
            text("photos (ann)"),
            text("photos (ann) private work (ann)")
        ]
    );
    services
        .members()
        .remove(&ann, &work.id, "ben")
        .expect("owners are allowed");
    assert_eq!(
        visible_per_token(),
        [None, text("photos (ann)"), text("photos (ann) private")]
    );
    assert_eq!(
        services
            .tokens()
            .count("ben")
            .expect("the record is readable"),
        2
    );
}

#[test]
fn add_rejects_unknown_users_and_existing_members() {
    let (services, _) = services();
    let [ann] = users(&services, ["ann"]);
    let added = services
        .accounts()
        .add(&operator(), user("ben", ServerRole::User, None));
    added
        .and_then(|added| added.commit())
        .expect("the user is added");
    let project = add_project(&services, &ann, "work").id;
    let add = |name: &str| {
        let new = NewMember {
            user: name.to_owned(),
            role: Role::Viewer,
        };
        services
            .members()
            .add(&operator(), &project, new)?
            .commit()
            .map(drop)
    };
    assert_eq!(error_kind(add("cat")), ErrorKind::NotFound);
    add("ben").expect("he was not a member");
    assert_eq!(error_kind(add("ben")), ErrorKind::Exists);
    assert_eq!(error_kind(add("ann")), ErrorKind::Exists);
}

#[test]
fn new_members_never_see_a_project_as_a_phone_folder() {
    for name in ["Photos", "InstantUpload", "SofortUpload"] {
        let (services, _) = services();
        let [ann, ben] = users(&services, ["ann", "ben"]);
        let project = add_project(&services, &ben, name).id;
        set_role(&services, &ben, &project, "ann", Role::Editor).expect("the member is added");
        assert_eq!(
            names(&services, &ann),
            [format!("{name} (ben)").as_str(), "private"]
        );
        assert_eq!(names(&services, &ben), [name, "private"]);
    }
}

#[test]
fn phone_folder_is_protected_in_every_unicode_normalization() -> Result<()> {
    let (composed, decomposed) = ("C\u{e1}mara", "Ca\u{301}mara");
    for (used, shared) in [(composed, decomposed), (decomposed, composed)] {
        let (services, _) = services();
        let [ann, ben] = users(&services, ["ann", "ben"]);
        write(
            &services
                .access()
                .open_project(&ann, "private", ProjectAction::Read)?
                .drive,
            &format!("{used} (ben)"),
            1,
        )?;
        let project = add_project(&services, &ben, shared).id;
        let member = set_role(&services, &ben, &project, "ann", Role::Editor)?;
        assert_eq!(member.label, format!("{shared} (ben) (shared)"));
    }
    Ok(())
}
