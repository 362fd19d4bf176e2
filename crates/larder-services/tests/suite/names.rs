//! Tests that a new project may reuse the name of a deleted project.

use crate::support::{add_project, error_kind, services, set_role, users};
use larder_core::{ErrorKind, Role};
use larder_services::{Caller, ProjectAction, Services};

/// Returns the names and ids of the projects that `caller` sees: the deleted ones if `is_deleted`,
/// otherwise the active ones. Omits the private project.
fn visible(services: &Services, caller: &Caller, is_deleted: bool) -> Vec<(String, String)> {
    let page = services
        .projects()
        .list(caller, is_deleted, None, 1000)
        .expect("the projects are readable");
    let mut visible: Vec<_> = page
        .items
        .into_iter()
        .map(|visible| (visible.name, visible.project.record.id))
        .collect();
    visible.retain(|(name, _)| name != "private");
    visible.sort();
    visible
}

#[test]
fn new_project_can_reuse_the_name_of_a_deleted_one() {
    let (services, _) = services();
    let [ann, ben] = users(&services, ["ann", "ben"]);
    let [first, second, third] = [(); 3].map(|()| {
        let id = add_project(&services, &ann, "photos").id;
        set_role(&services, &ann, &id, "ben", Role::Editor).expect("the member is added");
        services
            .projects()
            .delete(&ann, &id)
            .expect("owners are allowed");
        id
    });
    // Each deleted project has a unique name by which a request can find it.
    let named = |name: &str, id: &String| (name.to_owned(), id.clone());
    let deleted = [
        named("photos", &third),
        named("photos 2", &second),
        named("photos 3", &first),
    ];
    assert_eq!(visible(&services, &ann, true), deleted);

    let active = add_project(&services, &ann, "photos").id;
    services
        .projects()
        .restore(&ann, &first)
        .expect("owners are allowed");
    for member in [&ann, &ben] {
        let names = visible(&services, member, false);
        assert!(names.iter().any(|(_, id)| *id == first), "{names:?}");
        for (name, id) in names {
            let handle = services
                .access()
                .open_project(member, &name, ProjectAction::Read)
                .expect("members are allowed");
            assert_eq!(handle.id, id, "{name}");
        }
    }
    assert!(
        visible(&services, &ann, false).contains(&named("photos", &active)),
        "the new one keeps its name"
    );
    assert_eq!(
        visible(&services, &ben, false),
        [named("photos (ann)", &first)],
        "he is not a member of the other one"
    );
    services
        .projects()
        .delete(&ann, &active)
        .expect("owners are allowed");
    assert_eq!(visible(&services, &ann, false), [named("photos", &first)]);
    assert_eq!(
        error_kind(
            services
                .access()
                .open_project(&ann, &active, ProjectAction::Read)
        ),
        ErrorKind::NotFound
    );
}
