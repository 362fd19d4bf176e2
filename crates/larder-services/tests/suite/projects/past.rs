//! Tests who may open the past of a project, and how long such a view stays open.

use crate::support::{
    DAY, SECOND, add_project, error_kind, new_project, services, set_role, users, write,
};
use larder_core::{DrivePath, ErrorCode, ErrorKind, ProjectNumber, Role};
use larder_services::{Caller, ProjectAction};
use std::sync::Arc;

#[test]
fn the_past_has_the_present_rights_and_is_read_only() {
    let (services, store) = services();
    let [ann, ben] = users(&services, ["ann", "ben"]);
    let id = add_project(&services, &ann, "work").id;
    let access = services.access();
    let drive = access
        .open_project(&ann, "work", ProjectAction::Write)
        .expect("she is the owner")
        .drive;
    write(&drive, "file", 5).expect("the file is stored");
    store.clock.advance(2 * DAY);
    write(&drive, "file", 6).expect("the file is stored");
    let open = |caller: &Caller, name: &str| {
        access.open_project_or_past(caller, name, ProjectAction::Read)
    };

    for name in [
        "work@yesterday",
        "work@2026-01-01T18:00",
        &format!("{id}@00:30"),
    ] {
        let past = open(&ann, name).expect(name);
        let file = past
            .drive
            .resolve(&DrivePath::parse("/file").expect("the path is valid"))
            .expect(name);
        assert_eq!((past.role, file.size_bytes()), (Role::Viewer, 5), "{name}");
    }
    for name in ["work@2h", "work@2027-01-01", "work@2025-01-01"] {
        assert_eq!(error_kind(open(&ann, name)), ErrorKind::Invalid, "{name}");
    }
    assert_eq!(error_kind(open(&ann, "work@home")), ErrorKind::NotFound);
    let name = "work@yesterday";
    for action in [
        ProjectAction::Write,
        ProjectAction::Share,
        ProjectAction::Manage,
    ] {
        let error = access
            .check(&ann, name, action)
            .expect_err("the past is read-only");
        assert_eq!(
            (error.kind(), error.code()),
            (ErrorKind::Denied, ErrorCode::ReadOnly)
        );
        assert_eq!(
            error_kind(access.open_project_or_past(&ann, name, action)),
            ErrorKind::Denied
        );
    }
    assert_eq!(
        error_kind(access.open_project(&ann, name, ProjectAction::Read)),
        ErrorKind::Unsupported
    );

    // Strangers cannot even learn that the project exists.
    let name = format!("{id}@yesterday");
    let other_token = Caller {
        only_project: Some(ProjectNumber::HOME),
        ..ann.clone()
    };
    for caller in [&ben, &other_token, &Caller::operator("ben")] {
        assert_eq!(error_kind(open(caller, &name)), ErrorKind::NotFound);
        assert_eq!(
            error_kind(access.check(caller, &name, ProjectAction::Write)),
            ErrorKind::NotFound
        );
    }
    set_role(&services, &ann, &id, "ben", Role::Viewer).expect("he is added");
    open(&ben, &name).expect("he was not a member yesterday, but is one now");
    services
        .members()
        .remove(&ann, &id, "ben")
        .expect("he is removed");
    assert_eq!(error_kind(open(&ben, &name)), ErrorKind::NotFound);
}

#[test]
fn a_project_name_may_contain_an_at_sign_but_not_end_with_a_time() {
    let (services, store) = services();
    let [ann] = users(&services, ["ann"]);
    let number = add_project(&services, &ann, "ann@work").number;
    store.clock.advance(DAY);
    let past =
        services
            .access()
            .open_project_or_past(&ann, "ann@work@yesterday", ProjectAction::Read);
    assert_eq!(past.expect("the past opens").number, number);
    assert_eq!(
        error_kind(services.projects().add(&ann, new_project("home@today"))),
        ErrorKind::Invalid
    );
}

#[test]
fn views_close_when_they_are_idle_or_too_many() {
    let (services, store) = services();
    let [ann] = users(&services, ["ann"]);
    add_project(&services, &ann, "work");
    store.clock.advance(DAY);
    let open = |minute: usize| {
        let name = format!("work@2026-01-01T12:{minute:02}");
        let past = services
            .access()
            .open_project_or_past(&ann, &name, ProjectAction::Read);
        Arc::downgrade(&past.expect("the past opens").drive)
    };
    let views: Vec<_> = (0..17).map(open).collect();
    let open_views = || {
        (0..17)
            .filter(|index| views[*index].strong_count() > 0)
            .collect::<Vec<usize>>()
    };
    assert_eq!(open_views(), Vec::from_iter(1..17));
    store.clock.advance(3000 * SECOND);
    open(5);
    store.clock.advance(3000 * SECOND);
    services.sweep().expect("the sweep succeeds");
    assert_eq!(open_views(), [5]);
}
