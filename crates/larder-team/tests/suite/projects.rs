//! Projects are opened, listed, deleted, restored and purged.

mod history;

use crate::support::{
    DAY, SECOND, Store, add_project, log_in, new_project, operator, refusal, set_role, team, user, users,
    write,
};
use larder_core::{Error, ErrorKind, NodeId, ProjectNumber, Result, Role, Timestamp};
use larder_drive::{Actor, Door, LockRequest};
use larder_store::catalog::RawTable;
use larder_store::catalog::record_keys::settings;
use larder_store::faulty::StoreCall;
use larder_store::kv::Kv;
use larder_store::memory::MemoryProjects;
use larder_store::{Catalog, ChunkStore, Durability, Op, ProjectStore};
use larder_team::{
    Caller, HOME, ListedProject, NewProject, NewToken, ProjectAction, ProjectHandle, Scopes, ServerRole,
    Team, retry,
};
use std::sync::Arc;

fn listed(team: &Team, by: &Caller, is_deleted: bool) -> Vec<ListedProject> {
    let mut all = Vec::new();
    let mut after = None;
    loop {
        let page =
            team.projects().list(by, is_deleted, after.as_ref(), 2).expect("the projects are readable");
        all.extend(page.items);
        if page.next.is_none() {
            return all;
        }
        after = page.next;
    }
}

fn ids(listed: &[ListedProject]) -> Vec<&str> {
    listed.iter().map(|listed| &listed.project.record.id[..]).collect()
}

fn folder(entered: &ProjectHandle) -> Vec<String> {
    let entries = entered.drive.tree().list(NodeId::ROOT, None, 1000).expect("the folder is readable");
    entries.iter().map(|entry| entry.name.to_string()).collect()
}

#[test]
fn each_project_has_a_drive_of_its_own() {
    let store = Store::new();
    let team = store.open().expect("the team opens");
    let [ann] = users(&team, ["ann"]);
    let made = ["work", "photos"].map(|name| add_project(&team, &ann, name));
    let enter = |team: &Team, name: &str| {
        team.access().enter(&ann, name, ProjectAction::Write).expect("she may enter the project")
    };
    for project in &made {
        write(&enter(&team, &project.id).drive, &project.name, 5).expect("the file is stored");
    }
    assert!(Arc::ptr_eq(&enter(&team, "work").drive, &enter(&team, &made[0].id).drive));
    // As after a restart.
    let team = store.open().expect("the team opens again");
    for project in &made {
        let entered = enter(&team, &project.name);
        assert_eq!((entered.number, entered.role), (project.number, Role::Owner));
        assert_eq!(folder(&entered), [&project.name[..]]);
        assert_eq!((&entered.id, entered.name.to_string()), (&project.id, project.name.clone()));
    }
    assert!(store.catalog.list(NodeId::ROOT, None, 10).expect("it is listed").is_empty(), "that is home");
}

#[test]
fn a_warm_request_reads_no_record() {
    let (team, store) = team();
    let [ann] = users(&team, ["ann"]);
    let project = add_project(&team, &ann, "work");
    let made = retry(|| team.tokens().make(&ann, NewToken::device("laptop"))?.commit());
    let (_, secret) = made.expect("the token is made");
    let request = || -> Result<Option<ProjectHandle>> {
        let caller = team.callers().token_caller(&secret)?.expect("the token is known");
        assert!(team.access().still_permits(&caller, project.number, ProjectAction::Write));
        assert_eq!(team.access().visible_projects(&caller)?.len(), 1);
        team.access().try_enter(&caller, "work", ProjectAction::Write)
    };
    assert!(request().expect("she may").is_none(), "the drive is not open yet");
    team.access().enter(&ann, "work", ProjectAction::Write).expect("she may");
    store.faults.fail(StoreCall::Read, 0, u64::MAX, ErrorKind::Corrupt);
    let entered = request().expect("nothing is read").expect("the drive is open");
    assert_eq!((entered.number, entered.role), (project.number, Role::Owner));
    assert!(team.access().enter(&ann, &project.id, ProjectAction::Write).is_ok());
}

#[test]
fn a_deleted_project_can_be_restored_for_30_days() {
    let (team, store) = team();
    let [ann, ben] = users(&team, ["ann", "ben"]);
    let project = add_project(&team, &ann, "work").id;
    set_role(&team, &ann, &project, "ben", Role::Editor).expect("an owner may");
    write(&team.access().enter(&ann, "work", ProjectAction::Write).expect("she may enter").drive, "file", 5)
        .expect("the file is stored");
    assert_eq!(refusal(team.projects().delete(&ben, "work")), ErrorKind::Denied);

    let purge_at = Timestamp(store.clock.now().0 + 30 * DAY);
    assert_eq!(team.projects().delete(&ann, "work").expect("an owner may"), purge_at);
    store.clock.advance(29 * DAY);
    team.sweep().expect("nothing fails");
    assert_eq!(team.projects().delete(&ann, &project).expect("the request may be repeated"), purge_at);
    assert_eq!(refusal(team.access().enter(&ann, &project, ProjectAction::Read)), ErrorKind::NotFound);
    assert!(
        team.access().visible_projects(&ann).expect("the projects are readable").is_empty()
            && listed(&team, &ann, false).is_empty()
    );
    assert_eq!(ids(&listed(&team, &ann, true)), [&project[..]]);

    assert_eq!(refusal(team.projects().restore(&ben, "work")), ErrorKind::Denied);
    for _ in 0..2 {
        team.projects().restore(&ann, "work").expect("an owner may");
        assert_eq!(
            folder(&team.access().enter(&ben, "work", ProjectAction::Read).expect("a member may")),
            ["file"]
        );
    }
    store.clock.advance(2 * DAY);
    team.sweep().expect("nothing fails");
    assert!(team.access().enter(&ben, "work", ProjectAction::Read).is_ok());
    assert_eq!(refusal(team.projects().delete(&operator(), HOME)), ErrorKind::Denied);
}

/// Projects in a log that has lost records.
struct DamagedLog(Arc<MemoryProjects>);

impl ProjectStore for DamagedLog {
    fn catalog(&self, project: ProjectNumber, at: Timestamp) -> Result<Arc<dyn Catalog>> {
        self.0.catalog(project, at)
    }

    fn chunks(&self, project: ProjectNumber) -> Arc<dyn ChunkStore> {
        self.0.chunks(project)
    }

    fn check_complete(&self) -> Result<()> {
        Err(Error::corrupt("the log is damaged"))
    }

    fn forget(&self, project: ProjectNumber, limit: usize) -> Result<usize> {
        self.0.forget(project, limit)
    }
}

#[test]
fn a_damaged_log_purges_no_project() {
    let (team, store) = team();
    let [ann] = users(&team, ["ann"]);
    let id = add_project(&team, &ann, "work").id;
    write(&team.access().enter(&ann, "work", ProjectAction::Write).expect("she may enter").drive, "file", 5)
        .expect("the file is stored");
    team.projects().delete(&ann, "work").expect("an owner may");
    store.clock.advance(31 * DAY);
    let team = store.open_over(Arc::new(DamagedLog(store.projects.clone()))).expect("the team opens");
    assert_eq!(refusal(team.sweep()), ErrorKind::Corrupt);
    team.projects().restore(&ann, &id).expect("it is still there");
    assert_eq!(
        folder(&team.access().enter(&ann, "work", ProjectAction::Read).expect("she may enter")),
        ["file"]
    );
    team.sweep().expect("no project is due");
}

#[test]
fn a_purged_project_leaves_no_key() {
    let (team, store) = team();
    let [ann] = users(&team, ["ann"]);
    let [work, photos] = ["work", "photos"].map(|name| add_project(&team, &ann, name));
    for project in [&work, &photos] {
        write(
            &team.access().enter(&ann, &project.id, ProjectAction::Write).expect("she may enter").drive,
            "file",
            5,
        )
        .expect("the file is stored");
    }
    // Those of projects besides `home` have the top bit set, and then the number.
    let keys_of = |project: ProjectNumber| {
        let all = store.projects.kv().scan(b"", None, usize::MAX).expect("an index in memory");
        let number = project.0.to_be_bytes();
        all.iter().filter(|(key, _)| key[0] >= 0x80 && key[1..5] == number).count()
    };
    assert!(keys_of(work.number) > 0);
    team.projects().delete(&ann, "work").expect("an owner may");
    store.clock.advance(30 * DAY + SECOND);
    team.sweep().expect("the purge begins");
    assert_eq!(
        (keys_of(work.number), team.projects().id_of(work.number).expect("the index answers")),
        (0, None)
    );
    assert_eq!(refusal(team.projects().restore(&ann, &work.id)), ErrorKind::NotFound);
    assert_eq!(refusal(team.projects().restore(&operator(), &work.id)), ErrorKind::NotFound);
    assert!(listed(&team, &operator(), true).is_empty() && listed(&team, &ann, true).is_empty());
    assert_eq!(team.records().guard("projects").expect("the record is readable").record.count, 2);
    team.sweep().expect("the purge ends");
    assert_eq!(team.records().guard("projects").expect("the record is readable").record.count, 1);
    assert_eq!(keys_of(work.number), 0);
    assert!(keys_of(photos.number) > 0);

    let again = add_project(&team, &ann, "work");
    assert!(again.number > photos.number, "numbers are not used again");
    assert!(
        folder(&team.access().enter(&ann, "work", ProjectAction::Read).expect("she may enter")).is_empty()
    );
}

#[test]
fn projects_forget_former_devices() {
    let (team, _) = team();
    let [ann] = users(&team, ["ann"]);
    add_project(&team, &ann, "work");
    let drive =
        team.access().enter(&ann, "work", ProjectAction::Write).expect("she may enter the project").drive;
    let device = |name: &str| {
        let (token, _) = retry(|| team.tokens().make(&ann, NewToken::device(name))?.commit())
            .expect("the device is added");
        token.id
    };
    let [lost, present] = ["lost", "present"].map(device);
    let keys =
        |id: &str| [(RawTable::Rules, id.as_bytes().to_vec()), (RawTable::Settings, settings::range_of(id))];
    let others = [(RawTable::Settings, settings::EPOCHS.to_vec())];
    let all = [&keys(&lost)[..], &keys(&present), &others].concat();
    let set = |(table, key)| Op::SetRecord { table, key, value: Some(b"1".to_vec()) };
    let actor = Actor::new(Door::Api, 0, 0, "ann");
    let ops = all.iter().cloned().map(set).collect();
    drive.commit(&actor, Vec::new(), ops, Durability::Process).expect("the records are stored");
    team.tokens().remove(&ann, &lost).expect("the token is removed");
    team.drives().maintain_projects().expect("the records are removed");
    let left = |(table, key): &(RawTable, Vec<u8>)| {
        drive.catalog().record(*table, key).expect("the record is readable").is_some()
    };
    assert_eq!(all.iter().map(left).collect::<Vec<_>>(), [false, false, true, true, true]);
}

#[test]
fn a_clock_that_was_behind_purges_no_project() {
    let (team, store) = team();
    let [ann] = users(&team, ["ann"]);
    add_project(&team, &ann, "work");
    store.clock.jump(-400 * DAY);
    team.projects().delete(&ann, "work").expect("an owner may");
    store.clock.jump(400 * DAY);
    team.sweep().expect("nothing fails");
    team.projects().restore(&ann, "work").expect("it was deleted just now");
    assert!(team.access().enter(&ann, "work", ProjectAction::Read).is_ok());
    // Nor does one that is ahead.
    team.projects().delete(&ann, "work").expect("an owner may");
    store.clock.jump(400 * DAY);
    team.sweep().expect("nothing fails");
    team.projects().restore(&ann, "work").expect("it was deleted just now");
}

#[test]
fn a_name_is_free_once_its_user_left_all_projects() {
    let (team, store) = team();
    let [ann, ben] = users(&team, ["ann", "ben"]);
    let projects = ["a", "b", "c"].map(|name| add_project(&team, &ann, name).id);
    for project in &projects {
        set_role(&team, &ann, project, "ben", Role::Owner).expect("an owner may");
    }
    let drive = team.access().enter(&ben, "c", ProjectAction::Write).expect("he may write").drive;
    let request = LockRequest {
        root: NodeId::ROOT,
        deep: true,
        shared: false,
        owner_xml: String::new(),
        timeout_s: 60,
    };
    drive.locks().acquire(&Actor::new(Door::Dav, 0, 0, "ben"), request).expect("it is free");

    let add = || team.accounts().add(&operator(), user("ben", ServerRole::User, None))?.commit();
    // The disk fails after the first commits, in which he loses his access and leaves a project.
    store.faults.fail(StoreCall::Commit, 2, u64::MAX, ErrorKind::Unavailable);
    assert_eq!(refusal(team.remove_user(&operator(), "ben")), ErrorKind::Unavailable);
    store.faults.heal();
    assert!(!team.access().still_permits(&ben, ProjectNumber::HOME, ProjectAction::Describe));
    assert_eq!(refusal(add()), ErrorKind::Exists);
    team.sweep().expect("the removal ends");
    add().expect("the name is free");
    for project in &projects {
        let members = team.members().list(&ann, project, None, 1000).expect("the members are readable").items;
        assert_eq!(members.iter().map(|member| &member.user[..]).collect::<Vec<_>>(), ["ann"]);
    }
    assert!(drive.locks().covering(NodeId::ROOT).expect("the locks are readable").is_empty());
}

#[test]
fn admins_see_projects_but_not_their_files() {
    let (team, _) = team();
    let [ann] = users(&team, ["ann"]);
    let project = add_project(&team, &ann, "work").id;
    let added = team.accounts().add(&operator(), user("eve", ServerRole::Admin, None));
    added.and_then(|added| added.commit()).expect("the user is added");
    let eve = log_in(&team, "eve").expect("the password is right");
    assert_eq!(ids(&listed(&team, &eve, false)), [HOME, &project[..]]);
    let seen = team.projects().listed(&eve, &project).expect("an admin sees it");
    assert_eq!((&seen.name[..], seen.role), ("work", None));
    assert_eq!(refusal(team.access().enter(&eve, &project, ProjectAction::Read)), ErrorKind::NotFound);
    assert_eq!(
        refusal(team.access().enter(&eve, "work", ProjectAction::Describe)),
        ErrorKind::NotFound,
        "a name of ann's"
    );
    assert_eq!(
        team.access().enter(&eve, &project, ProjectAction::Manage).expect("she may").role,
        Role::Viewer
    );
    set_role(&team, &eve, &project, "eve", Role::Viewer).expect("she may add herself");
    assert!(team.access().enter(&eve, "work", ProjectAction::Read).is_ok());
}

#[test]
fn invalid_projects_are_refused() {
    let (team, _) = team();
    let [ann] = users(&team, ["ann"]);
    for name in [" ", " work", "work ", "a\nb", "a\u{7f}", &"x".repeat(101)] {
        assert_eq!(refusal(team.projects().add(&ann, new_project(name))), ErrorKind::Invalid, "{name:?}");
    }
    let limited = NewProject { quota: Some(1), ..new_project("work") };
    assert_eq!(refusal(team.projects().add(&ann, limited)), ErrorKind::Denied);
    let reader = Caller { scopes: Scopes::Read, ..ann.clone() };
    let bound = Caller { only: Some(ProjectNumber::HOME), ..ann.clone() };
    for caller in [reader, bound] {
        assert_eq!(refusal(team.projects().add(&caller, new_project("work"))), ErrorKind::Denied);
    }
    assert_eq!(refusal(team.projects().add(&operator(), new_project("work"))), ErrorKind::NotFound);
    assert!(listed(&team, &ann, false).is_empty());
}
