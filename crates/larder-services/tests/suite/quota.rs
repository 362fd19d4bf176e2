//! Tests the quotas of projects and of their payers.

use crate::support::{SECOND, add_project, error_kind, operator, services, set_role, users, write};
use larder_core::{
    ChunkId, ErrorKind, MAX_FILE_BYTES, Manifest, Name, NodeContent, NodeId, NodeKind, Role,
};
use larder_drive::{Actor, Frontend, NO_QUOTA};
use larder_services::{
    Caller, HOME, ProjectAction, ProjectChange, ProjectHandle, Services, UserChange, retry,
};
use larder_store::catalog::NewNode;
use larder_store::{Durability, Op};

/// Sets the quota of a user.
fn limit_user(services: &Services, name: &str, bytes: u64) {
    let change = UserChange {
        quota: Some(Some(bytes)),
        ..UserChange::default()
    };
    let changed = retry(|| {
        services
            .accounts()
            .change(&operator(), &services.records().user(name)?, change.clone())
    });
    changed.expect("the quota is changed");
}

/// Sets the quota of a project.
pub fn limit_project(services: &Services, id: &str, bytes: Option<u64>) {
    let change = ProjectChange {
        quota: Some(bytes),
        ..ProjectChange::default()
    };
    let changed = retry(|| {
        let current = services.projects().info(&operator(), id)?.project;
        services
            .projects()
            .change(&operator(), &current, change.clone())
    });
    changed.expect("the quota is changed");
}

#[test]
fn projects_share_the_quota_of_their_payer() {
    let (services, store) = services();
    let [ann] = users(&services, ["ann"]);
    let [work, photos] = ["work", "photos"].map(|name| add_project(&services, &ann, name).id);
    // The usage of the other projects is recounted after one second.
    let open = |project: &str| {
        store.clock.advance(SECOND);
        services
            .access()
            .open_project(&ann, project, ProjectAction::Write)
            .expect("she has access to the project")
            .drive
    };
    let quota = |project: &str| {
        open(project)
            .quota()
            .size_limit()
            .expect("the records are readable")
    };
    assert_eq!(quota(&work), NO_QUOTA);
    limit_user(&services, "ann", 100);
    assert_eq!((quota(&work), quota(&photos)), (100, 100));
    write(&open(&work), "file", 60).expect("it fits");
    assert_eq!((quota(&work), quota(&photos)), (100, 40));
    assert_eq!(
        error_kind(write(&open(&photos), "file", 41)),
        ErrorKind::QuotaExceeded
    );
    write(&open(&photos), "file", 40).expect("it fits");
    assert_eq!(
        (
            quota(&work),
            services
                .drives()
                .used_by("ann")
                .expect("the record is readable")
        ),
        (60, 100)
    );
    limit_project(&services, &photos, Some(30));
    assert_eq!(quota(&photos), 30);
    limit_project(&services, &photos, None);
    assert_eq!(quota(&photos), 40);
    // A deleted project does not count against the quota.
    services
        .projects()
        .delete(&ann, &work)
        .expect("owners are allowed");
    assert_eq!(
        (
            quota(&photos),
            services
                .drives()
                .used_by("ann")
                .expect("the record is readable")
        ),
        (100, 40)
    );
}

#[test]
fn total_size_saturates_instead_of_overflowing() {
    let (services, _store) = services();
    let [ann] = users(&services, ["ann"]);
    // Preallocated ranges need no storage. Each project has nearly 2^64 bytes of them.
    let mut huge = Manifest::default();
    huge.push(ChunkId::UNWRITTEN, MAX_FILE_BYTES);
    let huge = huge
        .to_root(|_, _| Ok(()))
        .expect("the manifest root is built");
    for project in ["work", "photos"] {
        let project = add_project(&services, &ann, project).id;
        let drive = services
            .access()
            .open_project(&ann, &project, ProjectAction::Write)
            .expect("she has access")
            .drive;
        for name in ["a", "b"] {
            let node = NewNode {
                id: drive.catalog().new_id().expect("an id is reserved"),
                kind: NodeKind::File,
                mode: 0o644,
                uid: 0,
                gid: 0,
                content: NodeContent::File(huge.clone()),
                mtime: None,
                draft: false,
            };
            let name = Name::new(name).expect("the name is valid");
            let create = Op::Create {
                parent: NodeId::ROOT,
                name,
                node: Box::new(node),
            };
            let create = drive.commit(
                &Actor::new(Frontend::Api, 0, 0, "ann"),
                Vec::new(),
                vec![create],
                Durability::Process,
            );
            create.expect("the file is created");
        }
    }
    assert_eq!(
        services
            .drives()
            .used_by("ann")
            .expect("the record is readable"),
        u64::MAX
    );
}

#[test]
fn members_see_nothing_of_the_payers_other_projects() {
    let (services, store) = services();
    let [ann, ben] = users(&services, ["ann", "ben"]);
    let [work, photos] = ["work", "photos"].map(|name| add_project(&services, &ann, name));
    set_role(&services, &ann, &photos.id, "ben", Role::Editor).expect("owners are allowed");
    limit_user(&services, "ann", 100);
    let open = |caller: &Caller, project: &str| {
        store.clock.advance(SECOND);
        services
            .access()
            .open_project(caller, project, ProjectAction::Write)
            .expect("the user is a member")
    };
    let usage = |caller: &Caller| {
        let ProjectHandle {
            drive,
            usage_audience,
            ..
        } = open(caller, &photos.id);
        drive
            .quota()
            .usage_for(usage_audience)
            .expect("the usage is known")
    };
    let before = usage(&ben);
    write(&open(&ann, &work.id).drive, "file", 60).expect("it fits");
    assert_eq!(usage(&ben), before);
    let photos_only = Caller {
        only_project: Some(photos.number),
        ..ann.clone()
    };
    assert_eq!(
        usage(&photos_only),
        before,
        "single-project credentials reveal nothing about other projects"
    );
    assert_eq!(usage(&ann).available_bytes, 40);
    assert_eq!(
        usage(&Caller::operator("ben")).available_bytes,
        40,
        "an admin"
    );

    let drive = open(&ben, &photos.id).drive;
    for rejected in [drive.quota().check_room(41), write(&drive, "file", 41)] {
        let error = rejected.expect_err("Ann's quota is used up");
        assert_eq!(error.kind(), ErrorKind::QuotaExceeded);
        assert!(
            !error.to_string().contains(|c: char| c.is_ascii_digit()),
            "{error}"
        );
    }
    limit_project(&services, &photos.id, Some(30));
    assert_eq!(usage(&ben).available_bytes, 30);
}

#[test]
fn quota_check_does_not_block_requests() {
    let (services, store) = services();
    let [ann] = users(&services, ["ann"]);
    for name in ["work", "photos"] {
        add_project(&services, &ann, name);
        services
            .access()
            .open_project(&ann, name, ProjectAction::Write)
            .expect("she has access to the project");
    }
    limit_user(&services, "ann", 100);
    store.clock.advance(SECOND);
    // `try_open_project` must return the open drive. Otherwise, the request would have to be handed
    // to a blocking thread.
    let handle = services
        .access()
        .try_open_project(&ann, "work", ProjectAction::Write)
        .expect("she has access to the project");
    assert_eq!(
        handle
            .expect("the drive is open")
            .drive
            .quota()
            .size_limit()
            .expect("the record is readable"),
        100
    );
}

#[test]
fn home_has_its_own_quota() {
    let (services, store) = services();
    limit_project(&services, HOME, Some(50));
    assert_eq!(
        services.home().quota().own_limit(),
        50,
        "mounts send no requests"
    );
    let services = store.open().expect("the services open again");
    assert_eq!(services.home().quota().own_limit(), 50);
    let rename = ProjectChange {
        name: Some("house".to_owned()),
        ..ProjectChange::default()
    };
    let current = services
        .projects()
        .info(&operator(), HOME)
        .expect("an admin sees it")
        .project;
    assert_eq!(
        error_kind(services.projects().change(&operator(), &current, rename)),
        ErrorKind::Denied
    );
}
