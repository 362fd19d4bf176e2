//! Each project keeps its history as long as it says.

use crate::support::{DAY, add_project, new_project, team, users, write};
use larder_core::Timestamp;
use larder_team::{AuditFilter, Caller, NewProject, Project, ProjectAction, ProjectChange, Team, retry};

/// Changes how many days the history of a project is kept.
fn change_history(team: &Team, by: &Caller, id: &str, history_days: Option<u32>) -> Project {
    let change = ProjectChange { history_days: Some(history_days), ..ProjectChange::default() };
    let changed =
        retry(|| team.projects().change(by, &team.projects().listed(by, id)?.project, change.clone()));
    changed.expect("an owner may").record
}

#[test]
fn each_project_keeps_its_history_as_long_as_it_says() {
    let (team, store) = team();
    let [ann] = users(&team, ["ann"]);
    let new = NewProject { history_days: Some(1), ..new_project("short") };
    team.projects().add(&ann, new).and_then(|added| added.commit()).expect("the project is added");
    add_project(&team, &ann, "long");
    for name in ["short", "long"] {
        let drive =
            team.access().enter(&ann, name, ProjectAction::Write).expect("she may enter the project").drive;
        for len in [5, 6] {
            write(&drive, "file", len).expect("the file is stored");
        }
    }
    let purged = || team.drives().maintain_projects().expect("the history is purged");
    assert_eq!(purged(), 0);
    store.clock.advance(2 * DAY);
    assert_eq!((purged(), purged()), (1, 0));
    store.clock.advance(30 * DAY);
    assert_eq!((purged(), purged()), (1, 0));
}

#[test]
fn an_open_project_follows_a_new_length_of_its_history() {
    let (team, _) = team();
    let [ann] = users(&team, ["ann"]);
    let id = add_project(&team, &ann, "work").id;
    let drive =
        team.access().enter(&ann, &id, ProjectAction::Write).expect("she may enter the project").drive;
    assert_eq!(drive.retention().history_ns(), team.home().retention().history_ns());
    change_history(&team, &ann, &id, Some(90));
    assert_eq!(drive.retention().history_ns(), 90 * DAY);
}

#[test]
fn a_shorter_history_can_be_undone_for_7_days() {
    let (team, store) = team();
    let [ann] = users(&team, ["ann"]);
    let Project { id, number, .. } = add_project(&team, &ann, "work");
    let drive =
        team.access().enter(&ann, &id, ProjectAction::Write).expect("she may enter the project").drive;
    for len in [5, 6] {
        write(&drive, "file", len).expect("the file is stored");
    }
    store.clock.advance(2 * DAY);
    let purged = || team.drives().maintain_projects().expect("the history is purged");
    let set = |days| change_history(&team, &ann, &id, days).former_history.map(|former| former.until);
    let until = Some(Timestamp(store.clock.now().0 + 7 * DAY));
    assert_eq!(set(Some(0)), until);
    let filter = AuditFilter { project: Some(number), ..AuditFilter::default() };
    let events = team.audit().list(&ann, &filter, None, 1).expect("an owner may see them").items;
    assert_eq!((&events[0].event[..], events[0].purge_at), ("project-changed", until));

    store.clock.advance(6 * DAY);
    assert_eq!((set(Some(0)), purged()), (until, 0), "a repetition changes nothing");
    assert_eq!(set(None), None);
    store.clock.advance(2 * DAY);
    assert_eq!(purged(), 0, "it was undone");

    assert!(set(Some(5)).is_some());
    store.clock.advance(6 * DAY);
    assert_eq!((set(Some(1)), purged()), (Some(Timestamp(store.clock.now().0 + 7 * DAY)), 0));
    store.clock.advance(7 * DAY);
    assert_eq!((purged(), drive.retention().history_ns()), (1, DAY));
    let listed = team.projects().listed(&ann, &id).expect("she sees the project").project.record;
    assert_eq!((listed.history_days, listed.former_history), (Some(1), None));
}
