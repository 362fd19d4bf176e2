//! Tests that each project keeps its history for its own retention period.

use crate::support::{DAY, add_project, new_project, services, users, write};
use larder_core::Timestamp;
use larder_services::{
    AuditFilter, Caller, HOME, NewProject, ProjectAction, ProjectChange, ProjectRecord, Services,
    retry,
};

/// Sets a project's history retention in days.
fn change_history(
    services: &Services,
    caller: &Caller,
    id: &str,
    history_days: Option<u32>,
) -> ProjectRecord {
    let change = ProjectChange {
        history_days: Some(history_days),
        ..ProjectChange::default()
    };
    let changed = retry(|| {
        services.projects().change(
            caller,
            &services.projects().info(caller, id)?.project,
            change.clone(),
        )
    });
    changed.expect("owners are allowed").record
}

#[test]
fn each_project_has_its_own_history_retention() {
    let (services, store) = services();
    let [ann] = users(&services, ["ann"]);
    let new = NewProject {
        history_days: Some(1),
        ..new_project("short")
    };
    services
        .projects()
        .add(&ann, new)
        .and_then(|added| added.commit())
        .expect("the project is added");
    add_project(&services, &ann, "long");
    for name in ["short", "long"] {
        let drive = services
            .access()
            .open_project(&ann, name, ProjectAction::Write)
            .expect("she has access to the project")
            .drive;
        for len in [5, 6] {
            write(&drive, "file", len).expect("the file is stored");
        }
    }
    let purged = || {
        services
            .drives()
            .maintain_projects()
            .expect("the history is purged")
    };
    assert_eq!(purged(), 0);
    store.clock.advance(2 * DAY);
    assert_eq!((purged(), purged()), (1, 0));
    store.clock.advance(30 * DAY);
    assert_eq!((purged(), purged()), (1, 0));
}

#[test]
fn new_retention_applies_to_an_open_project() {
    let (services, _) = services();
    let [ann] = users(&services, ["ann"]);
    let id = add_project(&services, &ann, "work").id;
    let drive = services
        .access()
        .open_project(&ann, &id, ProjectAction::Write)
        .expect("she has access to the project")
        .drive;
    assert_eq!(
        drive.retention().history_ns(),
        services.home().retention().history_ns()
    );
    change_history(&services, &ann, &id, Some(90));
    assert_eq!(drive.retention().history_ns(), 90 * DAY);
}

#[test]
fn shorter_retention_can_be_undone_for_7_days() {
    let (services, store) = services();
    let [ann] = users(&services, ["ann"]);
    let ProjectRecord { id, number, .. } = add_project(&services, &ann, "work");
    let drive = services
        .access()
        .open_project(&ann, &id, ProjectAction::Write)
        .expect("she has access to the project")
        .drive;
    for len in [5, 6] {
        write(&drive, "file", len).expect("the file is stored");
    }
    store.clock.advance(2 * DAY);
    let purged = || {
        services
            .drives()
            .maintain_projects()
            .expect("the history is purged")
    };
    let set = |days| {
        change_history(&services, &ann, &id, days)
            .former_history
            .map(|former| former.applies_until)
    };
    let until = Some(Timestamp(store.clock.now().0 + 7 * DAY));
    assert_eq!(set(Some(0)), until);
    let filter = AuditFilter {
        project: Some(number),
        ..AuditFilter::default()
    };
    let events = services
        .audit()
        .list(&ann, &filter, None, 1)
        .expect("an owner may see them")
        .items;
    assert_eq!(
        (&events[0].event[..], events[0].purge_at),
        ("project-changed", until)
    );

    store.clock.advance(6 * DAY);
    assert_eq!(
        (set(Some(0)), purged()),
        (until, 0),
        "a retry changes nothing"
    );
    assert_eq!(set(None), None);
    store.clock.advance(2 * DAY);
    assert_eq!(purged(), 0, "it was undone");

    assert!(set(Some(5)).is_some());
    store.clock.advance(6 * DAY);
    assert_eq!(
        (set(Some(1)), purged()),
        (Some(Timestamp(store.clock.now().0 + 7 * DAY)), 0)
    );
    store.clock.advance(7 * DAY);
    assert_eq!((purged(), drive.retention().history_ns()), (1, DAY));
    let listed = services
        .projects()
        .info(&ann, &id)
        .expect("she sees the project")
        .project
        .record;
    assert_eq!(
        (listed.history_days, listed.former_history),
        (Some(1), None)
    );
}

#[test]
fn retention_of_home_applies_only_to_home() {
    let (services, store) = services();
    let [ann] = users(&services, ["ann"]);
    let id = add_project(&services, &ann, "work").id;
    let operator = Caller::operator("");
    let home_ns = |services: &Services| services.home().retention().history_ns();
    change_history(&services, &operator, HOME, Some(1));
    assert_eq!(
        home_ns(&services),
        30 * DAY,
        "a reduction can be undone for 7 days"
    );
    store.clock.advance(8 * DAY);
    services
        .drives()
        .maintain_projects()
        .expect("the history is purged");
    let work = services
        .access()
        .open_project(&ann, &id, ProjectAction::Read)
        .expect("she is a member")
        .drive;
    assert_eq!(
        (home_ns(&services), work.retention().history_ns()),
        (DAY, 30 * DAY)
    );

    change_history(&services, &operator, HOME, Some(90));
    let services = store.open().expect("the services open again");
    assert_eq!(home_ns(&services), 90 * DAY);
    change_history(&services, &operator, HOME, None);
    store.clock.advance(8 * DAY);
    services
        .drives()
        .maintain_projects()
        .expect("the history is purged");
    assert_eq!(home_ns(&services), 30 * DAY);
}
