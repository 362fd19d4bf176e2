//! Tests projects with device-hosted content.

use crate::support::{add_project, error_kind, services, users};
use larder_core::{ChunkId, ErrorKind, Extent, KeepHosted, ManifestRoot, NodeId, Result};
use larder_device_proto::HostedFile;
use larder_services::{Caller, NewToken, ProjectAction, ProjectRecord, Services};

/// Registers a device for a user and returns it as a caller.
fn device(services: &Services, user: &Caller) -> Caller {
    let created = services
        .tokens()
        .create(user, NewToken::device("laptop"))
        .and_then(|created| created.commit());
    let (_, secret) = created.expect("the token is created");
    services
        .callers()
        .token_caller(&secret)
        .expect("the record is readable")
        .expect("the token is known")
}

/// Reports that a device hosts a file in a project.
fn host_file(services: &Services, device: &Caller, project: &ProjectRecord) -> Result<()> {
    let extents = vec![Extent {
        id: ChunkId::from_body(b"hello"),
        len_bytes: 5,
    }];
    let root = ManifestRoot {
        size_bytes: 5,
        allocated_bytes: 5,
        depth: 0,
        extents,
    };
    let file = HostedFile {
        node: NodeId(1 << 40),
        root,
        hash: None,
    };
    services
        .drives()
        .register_hosted(device, project.number, &[file], KeepHosted::Never)
}

#[test]
fn one_user_cannot_take_all_hosting_slots() {
    let (services, store) = services();
    let [ann, bob] = users(&services, ["ann", "bob"]);
    let [ann_device, bob_device] = [&ann, &bob].map(|user| device(&services, user));
    let projects: Vec<ProjectRecord> = (0..21)
        .map(|number| add_project(&services, &bob, &format!("p{number}")))
        .collect();
    let rejected = projects
        .iter()
        .find(|project| host_file(&services, &bob_device, project).is_err());
    assert_eq!(rejected, projects.last(), "he has 20 slots");
    assert_eq!(
        error_kind(host_file(&services, &bob_device, &projects[20])),
        ErrorKind::Denied
    );
    host_file(
        &services,
        &ann_device,
        &add_project(&services, &ann, "films"),
    )
    .expect("others still get a slot");

    // Deleting a project frees its slot. Once restored, the project reads from its host devices
    // again.
    services
        .projects()
        .delete(&bob, &projects[0].id)
        .expect("owners are allowed");
    services
        .drives()
        .maintain_projects()
        .expect("nothing fails");
    host_file(&services, &bob_device, &projects[20]).expect("a slot is free");
    assert_eq!(
        error_kind(services.projects().restore(&bob, &projects[0].id)),
        ErrorKind::Denied,
        "its slot is taken"
    );
    services
        .projects()
        .delete(&bob, &projects[20].id)
        .expect("owners are allowed");
    services
        .projects()
        .restore(&bob, &projects[0].id)
        .expect("a slot is free again");
    let handle = services
        .access()
        .open_project(&bob, &projects[0].id, ProjectAction::Read)
        .expect("owners are allowed");
    assert!(handle.drive.hosted().is_enabled());

    // After a restart no project is open, but each still occupies its slot.
    drop((handle, services));
    let services = store.open().expect("the services open");
    assert_eq!(
        error_kind(host_file(
            &services,
            &bob_device,
            &add_project(&services, &bob, "new")
        )),
        ErrorKind::Denied
    );
}

#[test]
fn a_removal_can_name_the_projects_that_depend_on_the_users_devices() -> Result<()> {
    let (services, _) = services();
    let [ann, bob] = users(&services, ["ann", "bob"]);
    let [films, notes] = ["films", "notes"].map(|name| add_project(&services, &ann, name));
    host_file(&services, &device(&services, &ann), &films)?;
    host_file(&services, &device(&services, &bob), &notes)?;

    assert_eq!(services.projects_published_in("ann")?, ["films"]);
    Ok(())
}
