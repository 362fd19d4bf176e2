//! Quotas of projects, and of the users who pay for them.

use crate::support::{SECOND, add_project, operator, refusal, set_role, team, users, write};
use larder_core::{ChunkId, ErrorKind, FILE_MAX_BYTES, Manifest, Name, NodeContent, NodeId, NodeKind, Role};
use larder_drive::{Actor, Door, NO_QUOTA};
use larder_store::catalog::NewNode;
use larder_store::{Durability, Op};
use larder_team::{Caller, HOME, ProjectAction, ProjectChange, ProjectHandle, Team, UserChange, retry};

/// Sets the quota of a user.
fn limit_user(team: &Team, name: &str, bytes: u64) {
    let change = UserChange { quota: Some(Some(bytes)), ..UserChange::default() };
    let changed = retry(|| team.accounts().change(&operator(), &team.records().user(name)?, change.clone()));
    changed.expect("the quota is changed");
}

/// Sets the quota of a project.
pub fn limit_project(team: &Team, id: &str, bytes: Option<u64>) {
    let change = ProjectChange { quota: Some(bytes), ..ProjectChange::default() };
    let changed = retry(|| {
        let seen = team.projects().listed(&operator(), id)?.project;
        team.projects().change(&operator(), &seen, change.clone())
    });
    changed.expect("the quota is changed");
}

#[test]
fn projects_share_the_quota_of_their_payer() {
    let (team, store) = team();
    let [ann] = users(&team, ["ann"]);
    let [work, photos] = ["work", "photos"].map(|name| add_project(&team, &ann, name).id);
    // A second later, the other projects are counted again.
    let enter = |project: &str| {
        store.clock.advance(SECOND);
        team.access().enter(&ann, project, ProjectAction::Write).expect("she may enter the project").drive
    };
    let quota = |project: &str| enter(project).quota().size_limit().expect("the records are readable");
    assert_eq!(quota(&work), NO_QUOTA);
    limit_user(&team, "ann", 100);
    assert_eq!((quota(&work), quota(&photos)), (100, 100));
    write(&enter(&work), "file", 60).expect("it fits");
    assert_eq!((quota(&work), quota(&photos)), (100, 40));
    assert_eq!(refusal(write(&enter(&photos), "file", 41)), ErrorKind::QuotaExceeded);
    write(&enter(&photos), "file", 40).expect("it fits");
    assert_eq!((quota(&work), team.drives().used_by("ann").expect("the record is readable")), (60, 100));
    limit_project(&team, &photos, Some(30));
    assert_eq!(quota(&photos), 30);
    limit_project(&team, &photos, None);
    assert_eq!(quota(&photos), 40);
    // A deleted project does not count.
    team.projects().delete(&ann, &work).expect("an owner may");
    assert_eq!((quota(&photos), team.drives().used_by("ann").expect("the record is readable")), (100, 40));
}

#[test]
fn the_size_of_huge_projects_is_never_too_small() {
    let (team, _store) = team();
    let [ann] = users(&team, ["ann"]);
    // Allocated ranges need no bytes. Each project has nearly 2^64 of them.
    let mut huge = Manifest::default();
    huge.push(ChunkId::UNWRITTEN, FILE_MAX_BYTES);
    let huge = huge.to_head(|_, _| Ok(())).expect("the head is built");
    for project in ["work", "photos"] {
        let project = add_project(&team, &ann, project).id;
        let drive = team.access().enter(&ann, &project, ProjectAction::Write).expect("she may enter").drive;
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
            let made = Op::Create { parent: NodeId::ROOT, name, node: Box::new(node) };
            let made = drive.commit(
                &Actor::new(Door::Api, 0, 0, "ann"),
                Vec::new(),
                vec![made],
                Durability::Process,
            );
            made.expect("the file is created");
        }
    }
    assert_eq!(team.drives().used_by("ann").expect("the record is readable"), u64::MAX);
}

#[test]
fn members_see_nothing_of_the_payers_other_projects() {
    let (team, store) = team();
    let [ann, ben] = users(&team, ["ann", "ben"]);
    let [work, photos] = ["work", "photos"].map(|name| add_project(&team, &ann, name));
    set_role(&team, &ann, &photos.id, "ben", Role::Editor).expect("an owner may");
    limit_user(&team, "ann", 100);
    let enter = |by: &Caller, project: &str| {
        store.clock.advance(SECOND);
        team.access().enter(by, project, ProjectAction::Write).expect("the user is a member")
    };
    let seen = |by: &Caller| {
        let ProjectHandle { drive, seen_by, .. } = enter(by, &photos.id);
        drive.quota().usage_seen_by(seen_by).expect("the usage is known")
    };
    let before = seen(&ben);
    write(&enter(&ann, &work.id).drive, "file", 60).expect("it fits");
    assert_eq!(seen(&ben), before);
    let of_photos = Caller { only: Some(photos.number), ..ann.clone() };
    assert_eq!(seen(&of_photos), before, "what opens one project says nothing about others");
    assert_eq!(seen(&ann).available_bytes, 40);
    assert_eq!(seen(&Caller::operator("ben")).available_bytes, 40, "an admin");

    let drive = enter(&ben, &photos.id).drive;
    for refused in [drive.quota().check_room(41), write(&drive, "file", 41)] {
        let error = refused.expect_err("the space of ann is used up");
        assert_eq!(error.kind(), ErrorKind::QuotaExceeded);
        assert!(!error.to_string().contains(|c: char| c.is_ascii_digit()), "{error}");
    }
    limit_project(&team, &photos.id, Some(30));
    assert_eq!(seen(&ben).available_bytes, 30);
}

#[test]
fn no_request_waits_for_a_quota() {
    let (team, store) = team();
    let [ann] = users(&team, ["ann"]);
    for name in ["work", "photos"] {
        add_project(&team, &ann, name);
        team.access().enter(&ann, name, ProjectAction::Write).expect("she may enter the project");
    }
    limit_user(&team, "ann", 100);
    store.clock.advance(SECOND);
    // Otherwise, the request would have to wait on another thread.
    let entered =
        team.access().try_enter(&ann, "work", ProjectAction::Write).expect("she may enter the project");
    assert_eq!(
        entered.expect("the drive is open").drive.quota().size_limit().expect("the record is readable"),
        100
    );
}

#[test]
fn home_has_a_quota_of_its_own() {
    let (team, store) = team();
    limit_project(&team, HOME, Some(50));
    assert_eq!(team.home().quota().own_bytes(), 50, "mounts send no requests");
    let team = store.open().expect("the team opens again");
    assert_eq!(team.home().quota().own_bytes(), 50);
    let renamed = ProjectChange { history_days: Some(Some(1)), ..ProjectChange::default() };
    let seen = team.projects().listed(&operator(), HOME).expect("an admin sees it").project;
    assert_eq!(refusal(team.projects().change(&operator(), &seen, renamed)), ErrorKind::Denied);
}
