//! Tests uploads in numbered parts, as Nextcloud clients send them.

use crate::quota::limit_project;
use crate::support::{add_project, error_kind, services, users};
use larder_core::{ErrorKind, Result};
use larder_services::{Caller, ProjectAction, Services};
use larder_testkit::Random;

fn send(services: &Services, caller: &Caller, id: &str, number: u64, bytes: &[u8]) -> Result<u64> {
    let mut writer =
        services
            .uploads()
            .begin_numbered_part(caller, id, number, bytes.len() as u64)?;
    writer.write(bytes)?;
    Ok(writer.store()?.received_bytes)
}

/// Joins the parts for a file in `project`, and returns the file's content.
fn concatenated(
    services: &Services,
    caller: &Caller,
    id: &str,
    project: &str,
    size_bytes: Option<u64>,
) -> Result<Vec<u8>> {
    let drive = services
        .access()
        .open_project(caller, project, ProjectAction::Write)?
        .drive;
    let mut content = Vec::new();
    services
        .uploads()
        .concatenate_numbered(caller, id, &drive, size_bytes)?
        .read(|bytes| content.extend_from_slice(bytes))?;
    Ok(content)
}

#[test]
fn numbered_parts_can_be_concatenated_into_any_project() {
    let (services, _) = services();
    let [ann] = users(&services, ["ann"]);
    for project in ["first", "second"] {
        add_project(&services, &ann, project);
    }
    let file = Random::new(5).bytes(700_000);
    let parts = [
        (0, &file[..300_000]),
        (7, &file[300_000..300_001]),
        (300, &file[300_001..]),
    ];
    let id = services
        .uploads()
        .start_numbered(&ann, None, "17", 0)
        .expect("she may write somewhere")
        .id();
    for (number, bytes) in parts.into_iter().rev() {
        send(&services, &ann, &id, number, bytes).expect("the part is stored");
    }
    assert_eq!(
        services
            .uploads()
            .find_numbered(&ann, "17")
            .expect("the upload exists")
            .upload
            .id(),
        id
    );
    let listed = services
        .uploads()
        .numbered_parts(&ann, &id)
        .expect("the parts are readable");
    let listed: Vec<(u64, u64)> = listed
        .into_iter()
        .map(|part| (part.number, part.size_bytes))
        .collect();
    assert_eq!(listed, [(0, 300_000), (7, 1), (300, 399_999)]);
    for project in ["first", "second"] {
        assert!(
            concatenated(&services, &ann, &id, project, Some(700_000))
                .expect("all parts have arrived")
                == file
        );
    }
    assert_eq!(
        error_kind(concatenated(&services, &ann, &id, "first", Some(700_001))),
        ErrorKind::Invalid
    );
}

#[test]
fn numbered_parts_can_be_replaced_and_removed() {
    let (services, _) = services();
    let [ann, ben] = users(&services, ["ann", "ben"]);
    add_project(&services, &ann, "work");
    let id = services
        .uploads()
        .start_numbered(&ann, Some("work"), "17", 100)
        .expect("she has access")
        .id();
    for (number, bytes, received_bytes) in
        [(1, "one", 3), (2, "old", 6), (2, "new!", 7), (3, "x", 8)]
    {
        assert_eq!(
            send(&services, &ann, &id, number, bytes.as_bytes()).expect("the part is stored"),
            received_bytes
        );
    }
    services
        .uploads()
        .remove_numbered_part(&ann, &id, 3)
        .expect("the part exists");
    assert_eq!(
        error_kind(services.uploads().remove_numbered_part(&ann, &id, 3)),
        ErrorKind::NotFound
    );
    assert_eq!(
        concatenated(&services, &ann, &id, "work", None).expect("the parts are concatenated"),
        b"onenew!"
    );
    assert_eq!(
        error_kind(services.uploads().find_numbered(&ben, "17")),
        ErrorKind::NotFound
    );
    services
        .projects()
        .delete(&ben, "private")
        .expect("it is the only project that he can write to");
    assert_eq!(
        error_kind(services.uploads().start_numbered(&ben, None, "17", 0)),
        ErrorKind::Denied
    );
    services.uploads().cancel(&ann, &id).expect("it is hers");
    assert_eq!(
        error_kind(services.uploads().find_numbered(&ann, "17")),
        ErrorKind::NotFound
    );
}

#[test]
fn part_over_quota_is_rejected_before_its_first_byte() {
    let (services, _) = services();
    let [ann] = users(&services, ["ann"]);
    let work = add_project(&services, &ann, "work").id;
    limit_project(&services, &work, Some(10));
    let id = services
        .uploads()
        .start_numbered(&ann, Some("work"), "17", 0)
        .expect("she has access")
        .id();
    send(&services, &ann, &id, 1, b"first").expect("it fits");
    let begin = |number: u64, size_bytes: u64| {
        services
            .uploads()
            .begin_numbered_part(&ann, &id, number, size_bytes)
            .map(drop)
    };
    assert_eq!(error_kind(begin(2, 6)), ErrorKind::QuotaExceeded);
    begin(2, 5).expect("it fits beside the first one");
    begin(1, 10).expect("it replaces the first one");
}

#[test]
fn uploads_of_unknown_size_share_the_quota() {
    let (services, _) = services();
    let [ann] = users(&services, ["ann"]);
    let work = add_project(&services, &ann, "work").id;
    limit_project(&services, &work, Some(10));
    let [one, other] = ["17", "18"].map(|name| {
        services
            .uploads()
            .start_numbered(&ann, Some("work"), name, 0)
            .expect("she has access")
            .id()
    });
    send(&services, &ann, &one, 1, b"six by").expect("it fits");
    assert_eq!(
        error_kind(send(&services, &ann, &other, 1, b"fives")),
        ErrorKind::QuotaExceeded
    );
    send(&services, &ann, &other, 1, b"four").expect("it fits beside the other upload");
    // A client may declare fewer bytes than it sends.
    let mut longer = services
        .uploads()
        .begin_numbered_part(&ann, &other, 1, 1)
        .expect("it has announced one byte");
    longer.write(b"fives").expect("the bytes arrive");
    assert_eq!(error_kind(longer.store()), ErrorKind::QuotaExceeded);
    services.uploads().cancel(&ann, &one).expect("it is hers");
    send(&services, &ann, &other, 1, b"all of ten")
        .expect("the other upload has released its bytes");
}
