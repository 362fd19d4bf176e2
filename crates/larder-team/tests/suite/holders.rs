//! Projects with contents that devices hold.

use crate::support::{add_project, refusal, team, users};
use larder_core::{ChunkId, ErrorKind, Extent, Head, KeepHeld, NodeId, Result};
use larder_protocol::HeldFile;
use larder_team::{Caller, NewToken, Project, ProjectAction, Team};

/// Returns a device of a user.
fn device(team: &Team, by: &Caller) -> Caller {
    let made = team.tokens().make(by, NewToken::device("laptop")).and_then(|made| made.commit());
    let (_, secret) = made.expect("the token is made");
    team.callers().token_caller(&secret).expect("the record is readable").expect("the token is known")
}

/// Reports that a device has a file of a project.
fn hold(team: &Team, device: &Caller, project: &Project) -> Result<()> {
    let extents = vec![Extent { id: ChunkId::from_body(b"hello"), len_bytes: 5 }];
    let head = Head { size_bytes: 5, allocated_bytes: 5, depth: 0, extents };
    let file = HeldFile { node: NodeId(1 << 40), head, hash: None };
    team.drives().hold(device, project.number, &[file], KeepHeld::Never)
}

#[test]
fn no_user_takes_all_places_for_published_folders() {
    let (team, store) = team();
    let [ann, bob] = users(&team, ["ann", "bob"]);
    let [anns, bobs] = [&ann, &bob].map(|user| device(&team, user));
    let projects: Vec<Project> =
        (0..21).map(|number| add_project(&team, &bob, &format!("p{number}"))).collect();
    let refused = projects.iter().find(|project| hold(&team, &bobs, project).is_err());
    assert_eq!(refused, projects.last(), "he has 20 places");
    assert_eq!(refusal(hold(&team, &bobs, &projects[20])), ErrorKind::Denied);
    hold(&team, &anns, &add_project(&team, &ann, "films")).expect("there is a place for others");

    // A deleted project frees its place, and reads from devices again after a restore.
    team.projects().delete(&bob, &projects[0].id).expect("an owner may");
    team.drives().maintain_projects().expect("nothing fails");
    hold(&team, &bobs, &projects[20]).expect("there is a place");
    assert_eq!(refusal(team.projects().restore(&bob, &projects[0].id)), ErrorKind::Denied, "it is taken");
    team.projects().delete(&bob, &projects[20].id).expect("an owner may");
    team.projects().restore(&bob, &projects[0].id).expect("there is a place again");
    let entered = team.access().enter(&bob, &projects[0].id, ProjectAction::Read).expect("an owner may");
    assert!(entered.drive.held().any());

    // A new start opens no project, but each still has its place.
    drop((entered, team));
    let team = store.open().expect("the team opens");
    assert_eq!(refusal(hold(&team, &bobs, &add_project(&team, &bob, "new"))), ErrorKind::Denied);
}
