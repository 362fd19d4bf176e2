//! The names of deleted projects, which new ones may take.

use crate::support::{add_project, refusal, set_role, team, users};
use larder_core::{ErrorKind, Role};
use larder_team::{Caller, ProjectAction, Team};

/// Returns the names and ids under which `by` sees the projects in use, or the deleted ones.
fn seen(team: &Team, by: &Caller, is_deleted: bool) -> Vec<(String, String)> {
    let page = team.projects().list(by, is_deleted, None, 1000).expect("the projects are readable");
    let mut seen: Vec<_> = page.items.into_iter().map(|seen| (seen.name, seen.project.record.id)).collect();
    seen.sort();
    seen
}

#[test]
fn a_new_project_takes_the_name_of_a_deleted_one() {
    let (team, _) = team();
    let [ann, ben] = users(&team, ["ann", "ben"]);
    let [first, second, third] = [(); 3].map(|()| {
        let id = add_project(&team, &ann, "photos").id;
        set_role(&team, &ann, &id, "ben", Role::Editor).expect("the member is added");
        team.projects().delete(&ann, &id).expect("an owner may");
        id
    });
    // A request finds each of them by one name.
    let named = |name: &str, id: &String| (name.to_owned(), id.clone());
    let deleted = [named("photos", &third), named("photos 2", &second), named("photos 3", &first)];
    assert_eq!(seen(&team, &ann, true), deleted);

    let present = add_project(&team, &ann, "photos").id;
    team.projects().restore(&ann, &first).expect("an owner may");
    for member in [&ann, &ben] {
        let names = seen(&team, member, false);
        assert!(names.iter().any(|(_, id)| *id == first), "{names:?}");
        for (name, id) in names {
            let entered = team.access().enter(member, &name, ProjectAction::Read).expect("a member may");
            assert_eq!(entered.id, id, "{name}");
        }
    }
    assert!(seen(&team, &ann, false).contains(&named("photos", &present)), "the new one keeps its name");
    assert_eq!(seen(&team, &ben, false), [named("photos", &first)], "he is in no other one");
    team.projects().delete(&ann, &present).expect("an owner may");
    assert_eq!(seen(&team, &ann, false), [named("photos", &first)]);
    assert_eq!(refusal(team.access().enter(&ann, &present, ProjectAction::Read)), ErrorKind::NotFound);
}
