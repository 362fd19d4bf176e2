//! Tests opening, listing, deleting, restoring and purging projects.

mod history;
mod past;

use crate::support::{
    DAY, SECOND, Store, add_project, error_kind, log_in, new_project, operator, services, set_role,
    user, users, write,
};
use larder_core::{Error, ErrorKind, NodeId, ProjectNumber, Result, Role, Timestamp};
use larder_drive::{Actor, Frontend, LockRequest};
use larder_services::{
    Caller, HOME, NewProject, NewToken, ProjectAction, ProjectHandle, ProjectInfo, Scopes,
    ServerRole, Services, retry,
};
use larder_store::catalog::RawTable;
use larder_store::catalog::record_keys::settings;
use larder_store::kv::Kv;
use larder_store::memory::MemoryProjects;
use larder_store::{Catalog, ChunkStore, Durability, Op, ProjectStore};
use larder_testkit::faulty::StoreCall;
use std::sync::Arc;

fn listed(services: &Services, caller: &Caller, is_deleted: bool) -> Vec<ProjectInfo> {
    let mut all = Vec::new();
    let mut after = None;
    loop {
        let page = services
            .projects()
            .list(caller, is_deleted, after.as_ref(), 2)
            .expect("the projects are readable");
        all.extend(page.items);
        if page.next.is_none() {
            return all;
        }
        after = page.next;
    }
}

fn ids(listed: &[ProjectInfo]) -> Vec<&str> {
    listed
        .iter()
        .map(|listed| &listed.project.record.id[..])
        .collect()
}

fn root_entries(handle: &ProjectHandle) -> Vec<String> {
    let entries = handle
        .drive
        .tree()
        .list(NodeId::ROOT, None, 1000)
        .expect("the folder is readable");
    entries.iter().map(|entry| entry.name.to_string()).collect()
}

fn private_id(services: &Services, caller: &Caller) -> String {
    services
        .projects()
        .info(caller, "private")
        .expect("every user has one")
        .project
        .record
        .id
}

#[test]
fn each_project_has_its_own_drive() {
    let store = Store::new();
    let services = store.open().expect("the services open");
    let [ann] = users(&services, ["ann"]);
    let created = ["work", "photos"].map(|name| add_project(&services, &ann, name));
    let open = |services: &Services, name: &str| {
        services
            .access()
            .open_project(&ann, name, ProjectAction::Write)
            .expect("she has access to the project")
    };
    for project in &created {
        write(&open(&services, &project.id).drive, &project.name, 5).expect("the file is stored");
    }
    assert!(Arc::ptr_eq(
        &open(&services, "work").drive,
        &open(&services, &created[0].id).drive
    ));
    // Simulates a restart.
    let services = store.open().expect("the services open again");
    for project in &created {
        let handle = open(&services, &project.name);
        assert_eq!((handle.number, handle.role), (project.number, Role::Owner));
        assert_eq!(root_entries(&handle), [&project.name[..]]);
        assert_eq!(
            (&handle.id, handle.name.to_string()),
            (&project.id, project.name.clone())
        );
    }
    assert!(
        store
            .catalog
            .list(NodeId::ROOT, None, 10)
            .expect("it is listed")
            .is_empty(),
        "home is unaffected"
    );
}

#[test]
fn cached_request_reads_no_records() {
    let (services, store) = services();
    let [ann] = users(&services, ["ann"]);
    let project = add_project(&services, &ann, "work");
    let created = retry(|| {
        services
            .tokens()
            .create(&ann, NewToken::device("laptop"))?
            .commit()
    });
    let (_, secret) = created.expect("the token is created");
    let request = || -> Result<Option<ProjectHandle>> {
        let caller = services
            .callers()
            .token_caller(&secret)?
            .expect("the token is known");
        assert!(
            services
                .access()
                .still_permits(&caller, project.number, ProjectAction::Write)
        );
        assert_eq!(services.access().visible_projects(&caller)?.len(), 2);
        services
            .access()
            .try_open_project(&caller, "work", ProjectAction::Write)
    };
    assert!(
        request().expect("she has access").is_none(),
        "the drive is not open yet"
    );
    services
        .access()
        .open_project(&ann, "work", ProjectAction::Write)
        .expect("she has access");
    store
        .faults
        .fail(StoreCall::Read, 0, u64::MAX, ErrorKind::Corrupt);
    let handle = request()
        .expect("nothing is read")
        .expect("the drive is open");
    assert_eq!((handle.number, handle.role), (project.number, Role::Owner));
    assert!(
        services
            .access()
            .open_project(&ann, &project.id, ProjectAction::Write)
            .is_ok()
    );
}

#[test]
fn a_deleted_project_can_be_restored_for_30_days() {
    let (services, store) = services();
    let [ann, ben] = users(&services, ["ann", "ben"]);
    let project = add_project(&services, &ann, "work").id;
    set_role(&services, &ann, &project, "ben", Role::Editor).expect("owners are allowed");
    write(
        &services
            .access()
            .open_project(&ann, "work", ProjectAction::Write)
            .expect("she has access")
            .drive,
        "file",
        5,
    )
    .expect("the file is stored");
    assert_eq!(
        error_kind(services.projects().delete(&ben, "work (ann)")),
        ErrorKind::Denied
    );

    let purge_at = Timestamp(store.clock.now().0 + 30 * DAY);
    assert_eq!(
        services
            .projects()
            .delete(&ann, "work")
            .expect("owners are allowed"),
        purge_at
    );
    store.clock.advance(29 * DAY);
    services.sweep().expect("nothing fails");
    assert_eq!(
        services
            .projects()
            .delete(&ann, &project)
            .expect("the request may be repeated"),
        purge_at
    );
    assert_eq!(
        error_kind(
            services
                .access()
                .open_project(&ann, &project, ProjectAction::Read)
        ),
        ErrorKind::NotFound
    );
    assert_eq!(
        services
            .access()
            .visible_projects(&ann)
            .expect("the projects are readable")
            .len(),
        1
    );
    assert_eq!(
        ids(&listed(&services, &ann, false)),
        [private_id(&services, &ann)]
    );
    assert_eq!(ids(&listed(&services, &ann, true)), [&project[..]]);

    assert_eq!(
        error_kind(services.projects().restore(&ben, "work (ann)")),
        ErrorKind::Denied
    );
    for _ in 0..2 {
        services
            .projects()
            .restore(&ann, "work")
            .expect("owners are allowed");
        assert_eq!(
            root_entries(
                &services
                    .access()
                    .open_project(&ben, "work (ann)", ProjectAction::Read)
                    .expect("a member may read")
            ),
            ["file"]
        );
    }
    store.clock.advance(2 * DAY);
    services.sweep().expect("nothing fails");
    assert!(
        services
            .access()
            .open_project(&ben, "work (ann)", ProjectAction::Read)
            .is_ok()
    );
    assert_eq!(
        error_kind(services.projects().delete(&operator(), HOME)),
        ErrorKind::Denied
    );
}

/// A project store whose log has lost records.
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

    fn purge_project(&self, project: ProjectNumber, limit: usize) -> Result<usize> {
        self.0.purge_project(project, limit)
    }
}

#[test]
fn damaged_log_prevents_purging() {
    let (services, store) = services();
    let [ann] = users(&services, ["ann"]);
    let id = add_project(&services, &ann, "work").id;
    write(
        &services
            .access()
            .open_project(&ann, "work", ProjectAction::Write)
            .expect("she has access")
            .drive,
        "file",
        5,
    )
    .expect("the file is stored");
    services
        .projects()
        .delete(&ann, "work")
        .expect("owners are allowed");
    store.clock.advance(31 * DAY);
    let services = store
        .open_with(Arc::new(DamagedLog(store.projects.clone())))
        .expect("the services open");
    assert_eq!(error_kind(services.sweep()), ErrorKind::Corrupt);
    services
        .projects()
        .restore(&ann, &id)
        .expect("it is still there");
    assert_eq!(
        root_entries(
            &services
                .access()
                .open_project(&ann, "work", ProjectAction::Read)
                .expect("she has access")
        ),
        ["file"]
    );
    services.sweep().expect("no project is due");
}

#[test]
fn purge_removes_all_keys() {
    let (services, store) = services();
    let [ann] = users(&services, ["ann"]);
    let [work, photos] = ["work", "photos"].map(|name| add_project(&services, &ann, name));
    for project in [&work, &photos] {
        write(
            &services
                .access()
                .open_project(&ann, &project.id, ProjectAction::Write)
                .expect("she has access")
                .drive,
            "file",
            5,
        )
        .expect("the file is stored");
    }
    // The keys of projects other than `home` start with a byte whose top bit is set, followed by
    // the project number.
    let count_keys = |project: ProjectNumber| {
        let all = store
            .projects
            .kv()
            .scan(b"", None, usize::MAX)
            .expect("the in-memory index is readable");
        let number = project.0.to_be_bytes();
        all.iter()
            .filter(|(key, _)| key[0] >= 0x80 && key[1..5] == number)
            .count()
    };
    assert!(count_keys(work.number) > 0);
    services
        .projects()
        .delete(&ann, "work")
        .expect("owners are allowed");
    store.clock.advance(30 * DAY + SECOND);
    services.sweep().expect("the purge begins");
    assert_eq!(
        (
            count_keys(work.number),
            services
                .projects()
                .project_id(work.number)
                .expect("the index lookup succeeds")
        ),
        (0, None)
    );
    assert_eq!(
        error_kind(services.projects().restore(&ann, &work.id)),
        ErrorKind::NotFound
    );
    assert_eq!(
        error_kind(services.projects().restore(&operator(), &work.id)),
        ErrorKind::NotFound
    );
    assert!(
        listed(&services, &operator(), true).is_empty() && listed(&services, &ann, true).is_empty()
    );
    assert_eq!(
        services
            .records()
            .guard("projects")
            .expect("the record is readable")
            .record
            .count,
        2
    );
    services.sweep().expect("the purge finishes");
    assert_eq!(
        services
            .records()
            .guard("projects")
            .expect("the record is readable")
            .record
            .count,
        1
    );
    assert_eq!(count_keys(work.number), 0);
    assert!(count_keys(photos.number) > 0);

    let again = add_project(&services, &ann, "work");
    assert!(again.number > photos.number, "numbers are never reused");
    assert!(
        root_entries(
            &services
                .access()
                .open_project(&ann, "work", ProjectAction::Read)
                .expect("she has access")
        )
        .is_empty()
    );
}

#[test]
fn maintenance_removes_settings_of_deleted_devices() {
    let (services, _) = services();
    let [ann] = users(&services, ["ann"]);
    add_project(&services, &ann, "work");
    let drive = services
        .access()
        .open_project(&ann, "work", ProjectAction::Write)
        .expect("she has access to the project")
        .drive;
    let device = |name: &str| {
        let (token, _) = retry(|| {
            services
                .tokens()
                .create(&ann, NewToken::device(name))?
                .commit()
        })
        .expect("the device is added");
        token.id
    };
    let [lost, present] = ["lost", "present"].map(device);
    let keys = |id: &str| {
        [
            (RawTable::Rules, id.as_bytes().to_vec()),
            (RawTable::Settings, settings::device_range(id)),
        ]
    };
    let others = [(RawTable::Settings, settings::EPOCHS.to_vec())];
    let all = [&keys(&lost)[..], &keys(&present), &others].concat();
    let set = |(table, key)| Op::SetRecord {
        table,
        key,
        value: Some(b"1".to_vec()),
    };
    let actor = Actor::new(Frontend::Api, 0, 0, "ann");
    let ops = all.iter().cloned().map(set).collect();
    drive
        .commit(&actor, Vec::new(), ops, Durability::Process)
        .expect("the records are stored");
    services
        .tokens()
        .remove(&ann, &lost)
        .expect("the token is removed");
    services
        .drives()
        .maintain_projects()
        .expect("the records are removed");
    let still_exists = |(table, key): &(RawTable, Vec<u8>)| {
        drive
            .catalog()
            .record(*table, key)
            .expect("the record is readable")
            .is_some()
    };
    assert_eq!(
        all.iter().map(still_exists).collect::<Vec<_>>(),
        [false, false, true, true, true]
    );
}

#[test]
fn clock_jump_does_not_purge_projects() {
    let (services, store) = services();
    let [ann] = users(&services, ["ann"]);
    add_project(&services, &ann, "work");
    store.clock.jump(-400 * DAY);
    services
        .projects()
        .delete(&ann, "work")
        .expect("owners are allowed");
    store.clock.jump(400 * DAY);
    services.sweep().expect("nothing fails");
    services
        .projects()
        .restore(&ann, "work")
        .expect("it was deleted just now");
    assert!(
        services
            .access()
            .open_project(&ann, "work", ProjectAction::Read)
            .is_ok()
    );
    // A clock that is ahead does not purge the project either.
    services
        .projects()
        .delete(&ann, "work")
        .expect("owners are allowed");
    store.clock.jump(400 * DAY);
    services.sweep().expect("nothing fails");
    services
        .projects()
        .restore(&ann, "work")
        .expect("it was deleted just now");
}

#[test]
fn user_name_is_free_only_after_all_memberships_are_removed() {
    let (services, store) = services();
    let [ann, ben] = users(&services, ["ann", "ben"]);
    let projects = ["a", "b", "c"].map(|name| add_project(&services, &ann, name).id);
    for project in &projects {
        set_role(&services, &ann, project, "ben", Role::Owner).expect("owners are allowed");
    }
    let drive = services
        .access()
        .open_project(&ben, "c (ann)", ProjectAction::Write)
        .expect("he may write")
        .drive;
    let request = LockRequest {
        root: NodeId::ROOT,
        deep: true,
        shared: false,
        owner_xml: String::new(),
        timeout_s: 60,
    };
    drive
        .locks()
        .acquire(&Actor::new(Frontend::Dav, 0, 0, "ben"), request)
        .expect("it is free");

    let add = || {
        services
            .accounts()
            .add(&operator(), user("ben", ServerRole::User, None))?
            .commit()
    };
    // The disk fails after the first two commits, which revoke his access and remove him from one
    // project.
    store
        .faults
        .fail(StoreCall::Commit, 2, u64::MAX, ErrorKind::Unavailable);
    assert_eq!(
        error_kind(services.remove_user(&operator(), "ben")),
        ErrorKind::Unavailable
    );
    store.faults.clear();
    assert!(
        !services
            .access()
            .still_permits(&ben, ProjectNumber::HOME, ProjectAction::Describe)
    );
    assert_eq!(error_kind(add()), ErrorKind::Exists);
    services.sweep().expect("the removal finishes");
    add().expect("the name is free");
    for project in &projects {
        let members = services
            .members()
            .list(&ann, project, None, 1000)
            .expect("the members are readable")
            .items;
        assert_eq!(
            members
                .iter()
                .map(|member| &member.user[..])
                .collect::<Vec<_>>(),
            ["ann"]
        );
    }
    assert!(
        drive
            .locks()
            .covering(NodeId::ROOT)
            .expect("the locks are readable")
            .is_empty()
    );
}

#[test]
fn admins_see_projects_but_not_their_files() {
    let (services, _) = services();
    let [ann] = users(&services, ["ann"]);
    let project = add_project(&services, &ann, "work").id;
    let added = services
        .accounts()
        .add(&operator(), user("eve", ServerRole::Admin, None));
    added
        .and_then(|added| added.commit())
        .expect("the user is added");
    let eve = log_in(&services, "eve").expect("the password is right");
    let [anns, eves] = [&ann, &eve].map(|user| private_id(&services, user));
    assert_eq!(
        ids(&listed(&services, &eve, false)),
        [HOME, &anns[..], &project[..], &eves[..]]
    );
    let info = services
        .projects()
        .info(&eve, &project)
        .expect("an admin sees it");
    assert_eq!((&info.name[..], info.role), ("work", None));
    assert_eq!(
        error_kind(
            services
                .access()
                .open_project(&eve, &project, ProjectAction::Read)
        ),
        ErrorKind::NotFound
    );
    assert_eq!(
        error_kind(
            services
                .access()
                .open_project(&eve, "work", ProjectAction::Describe)
        ),
        ErrorKind::NotFound,
        "only members can refer to it by name"
    );
    assert_eq!(
        services
            .access()
            .open_project(&eve, &project, ProjectAction::Manage)
            .expect("she has access")
            .role,
        Role::Viewer
    );
    set_role(&services, &eve, &project, "eve", Role::Viewer).expect("she may add herself");
    assert!(
        services
            .access()
            .open_project(&eve, "work (ann)", ProjectAction::Read)
            .is_ok()
    );
}

#[test]
fn invalid_projects_are_rejected() {
    let (services, _) = services();
    let [ann] = users(&services, ["ann"]);
    for name in [" ", " work", "work ", "a\nb", "a\u{7f}", &"x".repeat(101)] {
        assert_eq!(
            error_kind(services.projects().add(&ann, new_project(name))),
            ErrorKind::Invalid,
            "{name:?}"
        );
    }
    let limited = NewProject {
        quota: Some(1),
        ..new_project("work")
    };
    assert_eq!(
        error_kind(services.projects().add(&ann, limited)),
        ErrorKind::Denied
    );
    let reader = Caller {
        scopes: Scopes::Read,
        ..ann.clone()
    };
    let single_project = Caller {
        only_project: Some(ProjectNumber::HOME),
        ..ann.clone()
    };
    for caller in [reader, single_project] {
        assert_eq!(
            error_kind(services.projects().add(&caller, new_project("work"))),
            ErrorKind::Denied
        );
    }
    assert_eq!(
        error_kind(services.projects().add(&operator(), new_project("work"))),
        ErrorKind::NotFound
    );
    assert_eq!(
        ids(&listed(&services, &ann, false)),
        [private_id(&services, &ann)]
    );
}
