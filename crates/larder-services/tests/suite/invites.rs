//! Tests invitations: how many users can join with one, who can still join, and what new users may
//! do.

use crate::support::{
    DAY, PASSWORD, SECOND, Store, add_home_member, add_project, error_kind, log_in, new_project,
    operator, services, set_role, users, write,
};
use larder_core::{ErrorKind, Result, Role, Timestamp};
use larder_rest_proto::time::rfc3339;
use larder_services::{
    AuditFilter, Caller, InviteRecord, MemberRecord, NewInvite, NewPassword, ProjectAction,
    Services, SignUp, UserChange, retry,
};
use larder_store::catalog::{RecordRange, RecordScan, RecordTable};
use larder_testkit::faulty::StoreCall;

/// Creates an invitation and returns its secret.
#[track_caller]
fn invite(services: &Services, caller: &Caller, project: &str, role: Role, uses: u32) -> String {
    create_invite(
        services,
        caller,
        project,
        NewInvite {
            role: Some(role),
            expires: None,
            uses: Some(uses),
        },
    )
    .expect("the invitation is created")
}

fn create_invite(
    services: &Services,
    caller: &Caller,
    project: &str,
    new: NewInvite,
) -> Result<String> {
    retry(|| services.invites().create(caller, project, &new)?.commit()).map(|(_, secret)| secret)
}

fn join(services: &Services, caller: &Caller, secret: &str) -> Result<MemberRecord> {
    retry(|| services.invites().accept(caller, secret)?.commit()).map(|joined| joined.member)
}

fn sign_up(services: &Services, name: &str, secret: &str) -> Result<MemberRecord> {
    let new = SignUp::new(name.to_owned(), PASSWORD.to_owned(), None);
    retry(|| services.invites().sign_up(secret, &new)?.commit()).map(|joined| joined.member)
}

fn open_invites(services: &Services, project: &str) -> Vec<InviteRecord> {
    services
        .invites()
        .list(&operator(), project, None, 1000)
        .expect("the invitations are readable")
        .items
}

fn member_count(services: &Services, project: &str) -> u64 {
    services
        .projects()
        .info(&operator(), project)
        .expect("an admin sees it")
        .project
        .record
        .members
}

/// Returns how many invitations are stored, whether or not they can be accepted.
fn stored_count(store: &Store) -> usize {
    let scan = RecordScan {
        table: RecordTable::Invites,
        index: None,
        range: RecordRange::All,
    };
    store
        .catalog
        .versioned_records_page(&scan, None, 1000)
        .expect("the catalog is readable")
        .len()
}

#[test]
fn concurrent_joins_respect_the_use_limit() {
    let (services, _) = services();
    let [ann] = users(&services, ["ann"]);
    let project = add_project(&services, &ann, "work").id;
    let others = users(&services, ["ben", "cat", "dan", "eve"]);
    let secret = invite(&services, &ann, &project, Role::Viewer, 3);
    let by_user = |user: &Caller| join(&services, user, &secret);
    let by_stranger = |name: &str| sign_up(&services, name, &secret);
    let outcomes: Vec<Result<MemberRecord>> = std::thread::scope(|scope| {
        let users = others
            .each_ref()
            .map(|user| scope.spawn(move || by_user(user)));
        let strangers =
            ["fay", "gus", "hal", "ida"].map(|name| scope.spawn(move || by_stranger(name)));
        users
            .into_iter()
            .chain(strangers)
            .map(|done| done.join().expect("no panic"))
            .collect()
    });
    let rejected: Vec<ErrorKind> = outcomes
        .into_iter()
        .filter_map(|outcome| outcome.err().map(|error| error.kind()))
        .collect();
    assert_eq!(rejected, [ErrorKind::NotFound; 5]);
    assert_eq!(
        (
            member_count(&services, &project),
            open_invites(&services, &project).len()
        ),
        (4, 0)
    );
}

#[test]
fn lifetime_counts_from_the_time_of_the_server() -> Result<()> {
    let (services, store) = services();
    let [ann] = users(&services, ["ann"]);
    let project = add_project(&services, &ann, "work").id;
    let request = NewInvite {
        expires: Some("2d".to_owned()),
        uses: Some(2),
        ..NewInvite::default()
    };
    let (_, secret) = services
        .invites()
        .create(&ann, &project, &request)?
        .commit()?;

    store.clock.advance(DAY);
    sign_up(&services, "ben", &secret)?;
    store.clock.advance(DAY);
    assert!(sign_up(&services, "cat", &secret).is_err());
    Ok(())
}

#[test]
fn accepting_twice_consumes_one_use() {
    let (services, store) = services();
    let [ann, ben, cat] = users(&services, ["ann", "ben", "cat"]);
    let project = add_project(&services, &ann, "work").id;
    let secret = invite(&services, &ann, &project, Role::Viewer, 2);
    store
        .faults
        .fail(StoreCall::CommitResponse, 0, 1, ErrorKind::Unavailable);
    assert_eq!(
        error_kind(join(&services, &ben, &secret)),
        ErrorKind::Unavailable
    );
    join(&services, &ben, &secret).expect("he is a member already");
    assert_eq!(open_invites(&services, &project)[0].uses_left, 1);
    join(&services, &cat, &secret).expect("one use is left");
    join(&services, &ben, &secret).expect("he is still a member");
    services
        .members()
        .remove(&ann, &project, "ben")
        .expect("owners are allowed");
    assert_eq!(
        error_kind(join(&services, &ben, &secret)),
        ErrorKind::NotFound
    );
}

#[test]
fn sign_up_refuses_guessable_passwords() {
    let (services, _) = services();
    let [ann] = users(&services, ["ann"]);
    let project = add_project(&services, &ann, "work").id;
    let secret = invite(&services, &ann, &project, Role::Editor, 1);

    for password in ["iloveyou", "Ben-73519"] {
        let request = SignUp::new("ben".to_owned(), password.to_owned(), None);
        let refused = services.invites().sign_up(&secret, &request);
        assert_eq!(error_kind(refused), ErrorKind::Invalid, "{password}");
    }
    sign_up(&services, "ben", &secret).expect("the invitation is still unused");
}

#[test]
fn sign_up_is_atomic() {
    let (services, store) = services();
    let [ann] = users(&services, ["ann"]);
    let project = add_project(&services, &ann, "work").id;
    let secret = invite(&services, &ann, &project, Role::Editor, 2);
    for (call, is_committed) in [
        (StoreCall::Commit, false),
        (StoreCall::CommitResponse, true),
    ] {
        store.faults.fail(call, 0, 1, ErrorKind::Unavailable);
        assert_eq!(
            error_kind(sign_up(&services, "ben", &secret)),
            ErrorKind::Unavailable
        );
        let after_crash = store.open().expect("the services open");
        let ben = log_in(&after_crash, "ben");
        let has_joined = ben.is_some_and(|ben| {
            after_crash
                .access()
                .check(&ben, &project, ProjectAction::Write)
                .is_ok()
        });
        let uses_left = open_invites(&after_crash, &project)[0].uses_left;
        assert_eq!(
            (has_joined, uses_left),
            (is_committed, if is_committed { 1 } else { 2 }),
            "{call:?}"
        );
    }
    assert_eq!(
        error_kind(sign_up(&services, "ben", &secret)),
        ErrorKind::Exists
    );
    assert_eq!(open_invites(&services, &project)[0].uses_left, 1);
}

#[test]
fn old_invitations_are_rejected_after_weeks_of_downtime() {
    let (services, store) = services();
    let [ann, ben] = users(&services, ["ann", "ben"]);
    let project = add_project(&services, &ann, "work").id;
    let invite = || invite(&services, &ann, &project, Role::Viewer, 1);
    let old = invite();
    // The clock jumps too far ahead to be trusted.
    store.clock.jump(40 * DAY);
    assert_eq!(open_invites(&services, &project).len(), 0);
    assert_eq!(error_kind(join(&services, &ben, &old)), ErrorKind::NotFound);
    join(&services, &ben, &invite()).expect("it was created after the clock jump");
}

#[test]
fn all_invalid_invitations_return_the_same_error() {
    let (services, store) = services();
    let [ann, ben, cat] = users(&services, ["ann", "ben", "cat"]);
    let project = add_project(&services, &ann, "work").id;
    set_role(&services, &ann, &project, "ben", Role::Owner).expect("owners are allowed");
    let errors = |secret: &str| {
        let outcomes: [Result<()>; 3] = [
            services.invites().invitation(secret).map(drop),
            join(&services, &cat, secret).map(drop),
            sign_up(&services, "dan", secret).map(drop),
        ];
        outcomes.map(|outcome| {
            let error = outcome.expect_err("the invitation is not valid");
            (error.kind(), error.to_string())
        })
    };
    let unknown_errors = errors(&"A".repeat(43));
    assert!(
        unknown_errors
            .iter()
            .all(|(kind, _)| *kind == ErrorKind::NotFound)
    );
    assert_eq!(errors("short"), unknown_errors);
    let invite_from = |creator: &Caller| invite(&services, creator, &project, Role::Editor, 1);

    let used = invite_from(&ann);
    sign_up(&services, "eve", &used).expect("it was not used yet");
    assert_eq!(errors(&used), unknown_errors, "used up");
    let removed = invite_from(&ann);
    let id = open_invites(&services, &project)[0].id.clone();
    assert_eq!(
        error_kind(services.invites().remove(&ann, "home", &id)),
        ErrorKind::NotFound
    );
    services
        .invites()
        .remove(&ann, &project, &id)
        .expect("owners are allowed");
    assert_eq!(errors(&removed), unknown_errors, "removed");
    let from_former_owner = invite_from(&ben);
    set_role(&services, &ann, &project, "ben", Role::Editor).expect("owners are allowed");
    assert_eq!(
        errors(&from_former_owner),
        unknown_errors,
        "its creator may no longer invite"
    );
    let old = invite_from(&ann);
    store.clock.advance(7 * DAY + SECOND);
    assert_eq!(errors(&old), unknown_errors, "ended");

    let last = invite_from(&ann);
    services
        .projects()
        .delete(&ann, &project)
        .expect("owners are allowed");
    assert_eq!(errors(&last), unknown_errors, "the project is deleted");
    services
        .projects()
        .restore(&ann, &project)
        .expect("owners are allowed");
    join(&services, &cat, &last).expect("the project is back");
}

#[test]
fn members_keep_a_higher_role() {
    let (services, _) = services();
    let [ann, ben] = users(&services, ["ann", "ben"]);
    let project = add_project(&services, &ann, "work").id;
    set_role(&services, &ann, &project, "ben", Role::Viewer).expect("owners are allowed");
    let secret = invite(&services, &ann, &project, Role::Editor, 2);
    assert_eq!(
        join(&services, &ann, &secret)
            .expect("she is a member")
            .role,
        Role::Owner
    );
    assert_eq!(open_invites(&services, &project)[0].uses_left, 2);
    assert_eq!(
        join(&services, &ben, &secret)
            .expect("he may write now")
            .role,
        Role::Editor
    );
    assert_eq!(
        (
            open_invites(&services, &project)[0].uses_left,
            member_count(&services, &project)
        ),
        (1, 2)
    );
    assert_eq!(
        error_kind(join(&services, &operator(), &secret)),
        ErrorKind::Denied
    );
}

#[test]
fn invitations_have_limits() {
    let (services, store) = services();
    let [ann, ben] = users(&services, ["ann", "ben"]);
    let project = add_project(&services, &ann, "work").id;
    let now = store.clock.now();
    let later = |days: i64| Some(Timestamp(now.0 + days * DAY));
    let new = NewInvite {
        role: Some(Role::Viewer),
        expires: None,
        uses: Some(1),
    };
    for wrong in [
        NewInvite {
            uses: Some(0),
            ..new.clone()
        },
        NewInvite {
            uses: Some(1001),
            ..new.clone()
        },
        NewInvite {
            expires: later(0).map(rfc3339),
            ..new.clone()
        },
        NewInvite {
            expires: later(367).map(rfc3339),
            ..new.clone()
        },
    ] {
        assert_eq!(
            error_kind(create_invite(&services, &ann, &project, wrong.clone())),
            ErrorKind::Invalid,
            "{wrong:?}"
        );
    }
    let secrets: Vec<String> = (1..100)
        .map(|_| invite(&services, &ann, &project, Role::Viewer, 1))
        .collect();
    // Only one of several concurrent requests gets the last slot.
    let outcomes: Vec<Result<String>> = std::thread::scope(|scope| {
        let threads =
            [(); 4].map(|()| scope.spawn(|| create_invite(&services, &ann, &project, new.clone())));
        threads
            .into_iter()
            .map(|thread| thread.join().expect("no panic"))
            .collect()
    });
    let rejected = outcomes
        .into_iter()
        .filter_map(|outcome| outcome.err().map(|error| error.kind()));
    assert_eq!(rejected.collect::<Vec<_>>(), [ErrorKind::Denied; 3]);
    join(&services, &ben, &secrets[0]).expect("it was not used yet");
    invite(&services, &ann, &project, Role::Viewer, 1);
    assert_eq!(
        (
            error_kind(create_invite(&services, &ann, &project, new)),
            stored_count(&store)
        ),
        (ErrorKind::Denied, 100)
    );
}

#[test]
fn new_user_gets_a_quota_only_from_an_admin_invitation() {
    let (services, _) = services();
    add_home_member(&services, "root", Role::Owner);
    let root = log_in(&services, "root").expect("the password is right");
    let [ann] = users(&services, ["ann"]);
    let project = add_project(&services, &ann, "work").id;
    for (creator, name, quota_bytes) in [
        (&ann, "ben", Some(0)),
        (&root, "cat", None),
        (&operator(), "dan", None),
    ] {
        let secret = invite(&services, creator, &project, Role::Editor, 1);
        sign_up(&services, name, &secret).expect("the invitation is valid");
        assert_eq!(
            services
                .records()
                .user(name)
                .expect("the user exists")
                .record
                .quota_bytes,
            quota_bytes,
            "{name}"
        );
    }
    let ben = log_in(&services, "ben").expect("the password is right");
    assert_eq!(
        error_kind(services.projects().add(&ben, new_project("mine"))),
        ErrorKind::QuotaExceeded
    );
    let own = add_project(&services, &Caller::operator("ben"), "mine").id;
    let store = |project: &str| {
        let drive = services
            .access()
            .open_project(&ben, project, ProjectAction::Write)
            .expect("he may write")
            .drive;
        write(&drive, "file", 1)
    };
    assert_eq!(error_kind(store(&own)), ErrorKind::QuotaExceeded);
    store(&project).expect("others pay for it");

    // The name `admin` is reserved, because commands on the server's machine act as that user by
    // default.
    let secret = invite(&services, &ann, &project, Role::Editor, 1);
    assert_eq!(
        error_kind(sign_up(&services, "admin", &secret)),
        ErrorKind::Exists
    );
    assert_eq!(
        error_kind(sign_up(&services, "ann", &secret)),
        ErrorKind::Exists
    );
    assert_eq!(
        error_kind(sign_up(&services, "a/b", &secret)),
        ErrorKind::Invalid
    );
}

#[test]
fn invitations_are_removed_with_creator_project_or_expiry() {
    let (services, store) = services();
    let [ann, ben] = users(&services, ["ann", "ben"]);
    let project = add_project(&services, &ann, "work").id;
    set_role(&services, &ann, &project, "ben", Role::Owner).expect("owners are allowed");
    let long_lived = || {
        let expires = Some(Timestamp(store.clock.now().0 + 300 * DAY));
        NewInvite {
            role: Some(Role::Viewer),
            expires: expires.map(rfc3339),
            uses: Some(1),
        }
    };
    create_invite(&services, &ben, &project, long_lived()).expect("owners are allowed");
    assert_eq!(stored_count(&store), 1);
    services
        .remove_user(&operator(), "ben")
        .expect("another owner remains");
    assert_eq!(stored_count(&store), 0);

    create_invite(&services, &ann, &project, long_lived()).expect("owners are allowed");
    invite(&services, &ann, &project, Role::Viewer, 1);
    assert_eq!(stored_count(&store), 2);
    store.clock.advance(8 * DAY);
    services.sweep().expect("nothing fails");
    assert_eq!(stored_count(&store), 1);
    services
        .projects()
        .delete(&ann, &project)
        .expect("owners are allowed");
    store.clock.advance(31 * DAY);
    services.sweep().expect("nothing fails");
    assert_eq!(stored_count(&store), 0);
}

#[test]
fn the_audit_log_names_who_invited_and_who_joined() {
    let (services, _) = services();
    let [ann] = users(&services, ["ann"]);
    let project = add_project(&services, &ann, "work");
    let secret = invite(&services, &ann, &project.id, Role::Viewer, 2);
    let id = open_invites(&services, &project.id)[0].id.clone();
    sign_up(&services, "ben", &secret).expect("the invitation is valid");
    services
        .invites()
        .remove(&ann, &project.id, &id)
        .expect("owners are allowed");
    let filter = AuditFilter {
        project: Some(project.number),
        ..AuditFilter::default()
    };
    let events = services
        .audit()
        .list(&ann, &filter, None, 1000)
        .expect("an owner sees them")
        .items;
    let mut events: Vec<_> = events
        .iter()
        .map(|event| (&event.event[..], &event.actor[..], &event.object[..]))
        .collect();
    events.sort_unstable();
    assert_eq!(
        events,
        [
            ("invite-made", "ann", &id[..]),
            ("invite-removed", "ann", &id[..]),
            ("member-joined", "ben", "ben"),
            ("project-added", "ann", &project.id[..]),
        ]
    );
}

#[test]
fn a_new_password_ends_the_users_invitations() -> Result<()> {
    let (services, _) = services();
    let [ann] = users(&services, ["ann"]);
    let project = add_project(&services, &ann, "work").id;
    let accounts = services.accounts();

    invite(&services, &ann, &project, Role::Owner, 1);
    let own_change = NewPassword {
        password: "another one".into(),
        revoke_devices: false,
    };
    accounts.change_password(&ann, &own_change, None)?;
    assert_eq!(open_invites(&services, &project), []);

    let ann = accounts
        .verify("ann", "another one")?
        .expect("the password is right");
    invite(&services, &ann, &project, Role::Owner, 1);
    let reset = UserChange {
        password: Some(PASSWORD.into()),
        ..UserChange::default()
    };
    accounts.change(&operator(), &services.records().user("ann")?, reset)?;
    assert_eq!(open_invites(&services, &project), []);
    Ok(())
}

#[test]
fn a_member_who_loses_access_cannot_return_with_an_older_invitation() {
    type Revoke = fn(&Services, &Caller, &str) -> Result<()>;
    let revocations: [(&str, Revoke); 5] = [
        ("removed from the project", |services, ann, project| {
            services.members().remove(ann, project, "ben")
        }),
        ("left the project", |services, _, project| {
            services.members().remove(
                &log_in(services, "ben").expect("he logs in"),
                project,
                "ben",
            )
        }),
        ("demoted", |services, ann, project| {
            set_role(services, ann, project, "ben", Role::Viewer).map(drop)
        }),
        ("disabled", |services, _, _| {
            let disable = UserChange {
                disabled: Some(true),
                ..UserChange::default()
            };
            let ben = services.records().user("ben")?;
            services.accounts().change(&operator(), &ben, disable)?;
            Ok(())
        }),
        ("removed from the server", |services, _, _| {
            services.remove_user(&operator(), "ben").map(drop)
        }),
    ];

    for (how, revoke) in revocations {
        let (services, _) = services();
        let [ann, ben] = users(&services, ["ann", "ben"]);
        let project = add_project(&services, &ann, "work").id;
        let for_everyone = invite(&services, &ann, &project, Role::Editor, 10);
        let sent_by_mistake = invite(&services, &ann, &project, Role::Owner, 1);
        join(&services, &ben, &for_everyone).expect("the invitation is valid");

        revoke(&services, &ann, &project).expect(how);

        for secret in [&for_everyone, &sent_by_mistake] {
            let as_himself = join(&services, &ben, secret);
            assert_eq!(error_kind(as_himself), ErrorKind::NotFound, "{how}");
            let under_another_name = sign_up(&services, "benny", secret);
            assert_eq!(error_kind(under_another_name), ErrorKind::NotFound, "{how}");
        }
        assert_eq!(open_invites(&services, &project), [], "{how}");
    }
}

#[test]
fn a_used_invitation_survives_changes_that_it_cannot_undo() -> Result<()> {
    let (services, _) = services();
    let [ann, ben] = users(&services, ["ann", "ben"]);
    let project = add_project(&services, &ann, "work").id;
    let secret = invite(&services, &ann, &project, Role::Editor, 10);
    join(&services, &ben, &secret)?;

    set_role(&services, &ann, &project, "ben", Role::Owner)?;
    set_role(&services, &ann, &project, "ben", Role::Editor)?;

    assert_eq!(open_invites(&services, &project).len(), 1);
    Ok(())
}
