//! Tests that uploads arrive in parts and are published exactly once.

mod garbage_collection;
mod limits;
mod numbered;
mod random;

use crate::support::{
    Store, add_home_member, add_project, error_kind, log_in, services, users, write,
};
use larder_core::{
    DrivePath, ErrorKind, Name, NodeId, ProjectNumber, Result, Role, Stop, Timestamp,
};
use larder_drive::{Actor, Drive, Frontend, WriteTarget};
use larder_services::{
    Caller, HOME, PartLayout, ProjectAction, Services, Upload, UploadDestination, UploadSpec,
    UploadStatus, retry,
};
use larder_store::{Commit, Durability, Expect, Op};
use larder_testkit::Random;
use larder_testkit::faulty::StoreCall;
use sha2::{Digest, Sha256};
use std::sync::Arc;

/// The part size. It exceeds the minimum chunk size, so that some chunks are reused and others are
/// split again.
const PART_BYTES: usize = 100_000;

/// Returns a request for an upload to the project `work`, in parts of [`PART_BYTES`] bytes.
fn upload_spec(path: &str, bytes: &[u8]) -> UploadSpec {
    UploadSpec {
        project: "work".to_owned(),
        path: path.to_owned(),
        parent: None,
        size_bytes: bytes.len() as u64,
        layout: PartLayout::Fixed(Some(PART_BYTES as u64)),
        hash: None,
        if_version: None,
        mtime: None,
        device: None,
        metadata: None,
        is_partial: false,
    }
}

fn start(services: &Services, caller: &Caller, spec: &UploadSpec) -> Result<Upload> {
    retry(|| services.uploads().start(caller, spec.clone())?.commit())
}

/// Concatenates the partial uploads `partials` into a file and publishes it.
fn concatenate(
    services: &Services,
    caller: &Caller,
    spec: &UploadSpec,
    partials: &[String],
) -> Result<UploadStatus> {
    let upload = retry(|| {
        services
            .uploads()
            .concatenate(caller, spec.clone(), partials)?
            .commit()
    })?;
    services.uploads().finish(caller, &upload.id())
}

/// Sends one part in several writes.
fn send(
    services: &Services,
    caller: &Caller,
    id: &str,
    offset: usize,
    bytes: &[u8],
) -> Result<UploadStatus> {
    let mut writer = services.uploads().begin_part(caller, id, offset as u64)?;
    bytes
        .chunks(PART_BYTES / 3)
        .try_for_each(|slice| writer.write(slice))?;
    writer.store()
}

/// Sends the fixed-size part with the given number.
fn send_part(
    services: &Services,
    caller: &Caller,
    id: &str,
    number: usize,
    file: &[u8],
) -> Result<UploadStatus> {
    let offset = number * PART_BYTES;
    send(
        services,
        caller,
        id,
        offset,
        &file[offset..file.len().min(offset + PART_BYTES)],
    )
}

fn drive(services: &Services, caller: &Caller) -> Arc<Drive> {
    services
        .access()
        .open_project(caller, "work", ProjectAction::Read)
        .expect("a member may read")
        .drive
}

/// Returns the content of a file and its number of versions, including the current one.
fn read(services: &Services, caller: &Caller, path: &str) -> (Vec<u8>, usize) {
    let drive = drive(services, caller);
    let path = DrivePath::parse(path).expect("the path is valid");
    let reader = drive
        .reader(&drive.resolve(&path).expect("the file exists"))
        .expect("the file is readable");
    let mut bytes = Vec::new();
    loop {
        let block = reader
            .read(bytes.len() as u64, usize::MAX)
            .expect("the file is readable");
        if block.is_empty() {
            return (
                bytes,
                drive
                    .history()
                    .versions(&path)
                    .expect("the history is readable")
                    .len(),
            );
        }
        bytes.extend_from_slice(&block);
    }
}

#[test]
fn parts_may_arrive_in_any_order_and_twice() {
    let (services, _) = services();
    let [ann] = users(&services, ["ann"]);
    add_project(&services, &ann, "work");
    let file = Random::new(1).bytes(5 * PART_BYTES + 1);
    let upload = start(&services, &ann, &upload_spec("a.bin", &file)).expect("she has access");
    let id = upload.id();
    for number in [3, 5, 0, 3, 2, 4] {
        send_part(&services, &ann, &id, number, &file).expect("the part is stored");
    }
    let status = services
        .uploads()
        .finish(&ann, &id)
        .expect("the upload is finished");
    assert_eq!(
        (
            status.completed_parts(),
            status.part_count(),
            status.published()
        ),
        (5, 6, None)
    );
    let missing = services
        .uploads()
        .missing_ranges(&upload, 9)
        .expect("the parts are readable");
    assert!(
        missing
            .iter()
            .eq([&(PART_BYTES as u64..2 * PART_BYTES as u64)]),
        "{missing:?}"
    );
    assert!(
        drive(&services, &ann)
            .tree()
            .list(NodeId::ROOT, None, 9)
            .expect("the folder is listed")
            .is_empty()
    );

    send_part(&services, &ann, &id, 1, &file).expect("the part is stored");
    let finished = services
        .uploads()
        .finish(&ann, &id)
        .expect("the file is published");
    let published = finished.published().expect("all parts have arrived");
    let node = drive(&services, &ann)
        .node(published.node)
        .expect("the file exists");
    assert_eq!((node.version, published.is_new), (published.version, true));
    for _ in 0..2 {
        assert_eq!(
            send_part(&services, &ann, &id, 1, &file).expect("the request may be repeated"),
            finished
        );
        assert_eq!(
            services
                .uploads()
                .finish(&ann, &id)
                .expect("the request may be repeated"),
            finished
        );
    }
    assert!(
        services
            .uploads()
            .missing_ranges(&finished.upload, 9)
            .expect("the upload is readable")
            .is_empty()
    );
    assert!(read(&services, &ann, "a.bin") == (file, 1));
}

#[test]
fn concurrent_parts_publish_one_version() {
    let (services, _) = services();
    let [ann] = users(&services, ["ann"]);
    add_project(&services, &ann, "work");
    let file = Random::new(2).bytes(8 * PART_BYTES);
    let id = start(&services, &ann, &upload_spec("a.bin", &file))
        .expect("she has access")
        .id();
    let request = |number| match send_part(&services, &ann, &id, number, &file) {
        Ok(_) => drop(
            services
                .uploads()
                .finish(&ann, &id)
                .expect("the upload is finished"),
        ),
        // The other request for this part has superseded this one.
        Err(error) => assert_eq!(error.kind(), ErrorKind::Conflict, "{error}"),
    };
    std::thread::scope(|scope| {
        for number in (0..8).chain(0..8) {
            scope.spawn(move || request(number));
        }
    });
    assert!(
        services
            .uploads()
            .status(&ann, &id)
            .expect("the upload exists")
            .published()
            .is_some()
    );
    assert!(read(&services, &ann, "a.bin") == (file, 1));
}

#[test]
fn partial_upload_can_be_published_at_a_given_destination() {
    let (services, _) = services();
    let [ann] = users(&services, ["ann"]);
    let project = add_project(&services, &ann, "work").number;
    let file = Random::new(4).bytes(2 * PART_BYTES);
    let partial = UploadSpec {
        is_partial: true,
        ..upload_spec("nowhere/a.bin", &file)
    };
    let id = start(&services, &ann, &partial)
        .expect("a partial upload needs no folder")
        .id();
    let destination = |project, expect| {
        let name = Name::new("b.bin").expect("the name is valid");
        let target = WriteTarget {
            parent: NodeId::ROOT,
            name,
            expect,
            mtime: None,
            mode: 0o644,
        };
        UploadDestination {
            project,
            drive: drive(&services, &ann),
            actor: Actor::new(Frontend::Api, 0, 0, "ann"),
            target,
        }
    };
    let publish = |to: &UploadDestination| services.uploads().publish_partial(&ann, &id, to);
    let right = destination(project, Vec::new());
    send_part(&services, &ann, &id, 0, &file).expect("the part is stored");
    assert_eq!(
        error_kind(publish(&right)),
        ErrorKind::Invalid,
        "a part is missing"
    );
    send_part(&services, &ann, &id, 1, &file).expect("the part is stored");
    assert_eq!(
        services
            .uploads()
            .finish(&ann, &id)
            .expect("the upload is finished")
            .published(),
        None
    );
    let changed = destination(project, vec![Expect::Version(NodeId::ROOT, 99)]);
    assert_eq!(error_kind(publish(&changed)), ErrorKind::Conflict);
    let other = destination(ProjectNumber::HOME, Vec::new());
    assert_eq!(
        error_kind(publish(&other)),
        ErrorKind::Invalid,
        "it belongs to another project"
    );

    let published = publish(&right).expect("the file is published");
    assert_eq!(
        drive(&services, &ann)
            .node(published.node)
            .expect("the file exists")
            .version,
        published.version
    );
    assert_eq!(
        error_kind(publish(&right)),
        ErrorKind::Invalid,
        "it is already published"
    );
    assert!(read(&services, &ann, "b.bin") == (file, 1));
    assert_eq!(
        services
            .records()
            .guard("uploads/ann")
            .expect("the record is readable")
            .record
            .count,
        0
    );
}

#[test]
fn rejects_parts_with_wrong_offset_or_size() {
    let (services, _) = services();
    let [ann] = users(&services, ["ann"]);
    add_project(&services, &ann, "work");
    let file = Random::new(3).bytes(PART_BYTES + 10);
    let fixed_size = start(&services, &ann, &upload_spec("a.bin", &file))
        .expect("she has access")
        .id();
    for offset in [1, PART_BYTES - 1, 2 * PART_BYTES, usize::MAX] {
        assert_eq!(
            error_kind(send(&services, &ann, &fixed_size, offset, b"")),
            ErrorKind::Invalid,
            "{offset}"
        );
    }
    assert_eq!(
        error_kind(send(&services, &ann, &fixed_size, PART_BYTES, &file[..11])),
        ErrorKind::TooLarge
    );
    assert_eq!(
        error_kind(send(&services, &ann, &fixed_size, PART_BYTES, &file[..9])),
        ErrorKind::Invalid
    );

    let spec = UploadSpec {
        layout: PartLayout::Sequential,
        ..upload_spec("b.bin", &file)
    };
    let sequential = start(&services, &ann, &spec).expect("she has access").id();
    assert_eq!(
        error_kind(send(&services, &ann, &sequential, 1, &file[1..2])),
        ErrorKind::Conflict
    );
    assert_eq!(
        send(&services, &ann, &sequential, 0, &file[..7])
            .expect("the part is stored")
            .received_bytes,
        7
    );
    assert_eq!(
        error_kind(send(&services, &ann, &sequential, 0, &file[..7])),
        ErrorKind::Conflict
    );
    assert_eq!(
        send(&services, &ann, &sequential, 7, b"")
            .expect("nothing was sent")
            .received_bytes,
        7
    );
    assert_eq!(
        error_kind(send(&services, &ann, &sequential, 7, &file)),
        ErrorKind::TooLarge
    );
    send(&services, &ann, &sequential, 7, &file[7..]).expect("the part is stored");
    services
        .uploads()
        .finish(&ann, &sequential)
        .expect("the file is published");
    assert!(read(&services, &ann, "b.bin") == (file, 1));
}

#[test]
fn new_request_for_a_part_supersedes_the_old_one() {
    let (services, _) = services();
    let [ann] = users(&services, ["ann"]);
    add_project(&services, &ann, "work");
    let id = start(&services, &ann, &upload_spec("a.txt", b"hello"))
        .expect("she has access")
        .id();
    let mut older = services
        .uploads()
        .begin_part(&ann, &id, 0)
        .expect("the part begins");
    older.write(b"hel").expect("no other request");
    let mut newer = services
        .uploads()
        .begin_part(&ann, &id, 0)
        .expect("the part begins");
    assert_eq!(error_kind(older.write(b"lo")), ErrorKind::Conflict);
    assert_eq!(error_kind(older.store()), ErrorKind::Conflict);
    newer.write(b"hello").expect("it is the newest");
    assert!(newer.store().expect("it is the newest").is_complete());
}

#[test]
fn a_conflict_keeps_the_upload() {
    let (services, _) = services();
    let [ann] = users(&services, ["ann"]);
    add_project(&services, &ann, "work");
    let spec = UploadSpec {
        if_version: Some(0),
        ..upload_spec("a.txt", b"mine")
    };
    let id = start(&services, &ann, &spec).expect("she has access").id();
    send_part(&services, &ann, &id, 0, b"mine").expect("the part is stored");
    write(&drive(&services, &ann), "a.txt", 6).expect("another client is faster");
    for if_version in [None, Some(Some(7))] {
        services
            .uploads()
            .renew(&ann, &id, if_version)
            .expect("the upload is there");
        assert_eq!(
            error_kind(services.uploads().finish(&ann, &id)),
            ErrorKind::Conflict
        );
    }
    assert_eq!(read(&services, &ann, "a.txt"), (b"xxxxxx".to_vec(), 1));
    let path = DrivePath::parse("a.txt").expect("the path is valid");
    let their_version = drive(&services, &ann)
        .resolve(&path)
        .expect("the file exists")
        .version;
    services
        .uploads()
        .renew(&ann, &id, Some(Some(their_version)))
        .expect("the upload is there");
    let published = services
        .uploads()
        .finish(&ann, &id)
        .expect("that is the version");
    assert!(
        published
            .published()
            .is_some_and(|file| !file.is_new && file.version > their_version)
    );
    assert_eq!(read(&services, &ann, "a.txt"), (b"mine".to_vec(), 2));
}

#[test]
fn disconnected_upload_does_not_replace_a_newer_file() {
    for is_disconnected in [false, true] {
        let (services, store) = services();
        add_home_member(&services, "ann", Role::Owner);
        let ann = log_in(&services, "ann").expect("the password is right");
        let home = services
            .access()
            .open_project(&ann, HOME, ProjectAction::Write)
            .expect("a member may read")
            .drive;
        let [file, newer] = [("a.txt", 3), ("newer", 7)].map(|(text, len)| {
            write(&home, text, len).expect("the file is stored");
            let name = Name::new(text).expect("the name is valid");
            home.lookup(NodeId::ROOT, &name).expect("the file exists")
        });
        let spec = UploadSpec {
            project: HOME.to_owned(),
            ..upload_spec("a.txt", b"hello")
        };
        let id = start(&services, &ann, &spec).expect("she has access").id();
        send_part(&services, &ann, &id, 0, b"hello").expect("the part is stored");
        // Another client replaces the file while the server is reading the upload.
        let root = newer.manifest_root().expect("it is a file").clone();
        let op = Op::SetContent {
            node: file.id,
            root,
            mtime: Timestamp(1),
            interim: None,
            base: None,
        };
        let at = store.clock.now();
        let durability = Durability::Process;
        let commit = Commit {
            at,
            op_id: None,
            preconditions: Vec::new(),
            ops: vec![op],
            durability,
        };
        let catalog = store.catalog.clone();
        store.faults.before_next_commit(Box::new(move || {
            catalog.commit(commit).expect("the newer file is stored");
        }));
        let stop = Stop::new();
        if is_disconnected {
            stop.set();
        }
        let finished = stop.scope(|| {
            services
                .uploads()
                .finish(&ann, &id)
                .map(drop)
                .map_err(|error| error.kind())
        });
        assert_eq!(
            finished,
            if is_disconnected {
                Err(ErrorKind::Conflict)
            } else {
                Ok(())
            }
        );
        let now = home.node(file.id).expect("the file exists");
        assert_eq!(
            now.manifest_root() == newer.manifest_root(),
            is_disconnected
        );
        // By retrying, the user chooses to replace the newer file.
        let again = services
            .uploads()
            .finish(&ann, &id)
            .expect("the client waits");
        assert!(again.published().is_some());
    }
}

#[test]
fn crash_after_publishing_does_not_publish_twice() {
    for is_changed_since in [false, true] {
        let store = Store::new();
        let services = store.open().expect("the services open");
        let [ann] = users(&services, ["ann"]);
        add_project(&services, &ann, "work");
        let id = start(&services, &ann, &upload_spec("a.txt", b"hello"))
            .expect("she has access")
            .id();
        send_part(&services, &ann, &id, 0, b"hello").expect("the part is stored");
        // Only the commit of the upload record fails, because the project has a separate catalog.
        store
            .faults
            .fail(StoreCall::Commit, 0, 1, ErrorKind::Unavailable);
        assert_eq!(
            error_kind(services.uploads().finish(&ann, &id)),
            ErrorKind::Unavailable
        );
        assert_eq!(read(&services, &ann, "a.txt"), (b"hello".to_vec(), 1));

        drop(services);
        let services = store.open().expect("the services open again");
        let ann = log_in(&services, "ann").expect("the password is right");
        let mut expected = (b"hello".to_vec(), 1);
        if is_changed_since {
            write(&drive(&services, &ann), "a.txt", 3).expect("another client changes it");
            expected = (b"xxx".to_vec(), 2);
        }
        let first = send_part(&services, &ann, &id, 0, b"hello")
            .expect("the client retries after a lost response");
        let again = services
            .uploads()
            .finish(&ann, &id)
            .expect("the upload is finished");
        assert!(first == again && again.published().is_some());
        assert_eq!(read(&services, &ann, "a.txt"), expected);
    }
}

#[test]
fn missing_folder_is_created_with_the_file() {
    let (services, _) = services();
    let [ann] = users(&services, ["ann"]);
    add_project(&services, &ann, "work");
    let exists = |path: &str| {
        let path = DrivePath::parse(path).expect("the path is valid");
        drive(&services, &ann).resolve(&path).is_ok()
    };
    let [wrong, right] =
        [&b"other"[..], b"hello"].map(|hashed| blake3::hash(hashed).to_hex().to_string());
    for (hash, if_version, expected) in [
        (Some(wrong), None, Err(ErrorKind::Invalid)),
        (None, Some(5), Err(ErrorKind::Conflict)),
        (Some(right), Some(0), Ok(())),
    ] {
        let spec = UploadSpec {
            hash,
            if_version,
            ..upload_spec("2027/may/a.txt", b"hello")
        };
        let id = start(&services, &ann, &spec).expect("she has access").id();
        send_part(&services, &ann, &id, 0, b"hello").expect("the part is stored");
        assert!(!exists("2027"), "nothing is visible before the file");
        let finished = services
            .uploads()
            .finish(&ann, &id)
            .map(drop)
            .map_err(|error| error.kind());
        assert_eq!((finished, exists("2027")), (expected, expected.is_ok()));
        let _ = services.uploads().cancel(&ann, &id);
    }
    assert_eq!(
        read(&services, &ann, "2027/may/a.txt"),
        (b"hello".to_vec(), 1)
    );
    let below_file = start(&services, &ann, &upload_spec("2027/may/a.txt/b", b"hello"));
    assert_eq!(error_kind(below_file), ErrorKind::NotADirectory);
}

#[test]
fn file_must_match_the_given_hash() {
    let (services, _) = services();
    let [ann] = users(&services, ["ann"]);
    add_project(&services, &ann, "work");
    let file = Random::new(4).bytes(2 * PART_BYTES);
    let sha256: String = Sha256::digest(&file)
        .iter()
        .map(|byte| format!("{byte:02X}"))
        .collect();
    for (name, hash) in [("a", sha256), ("b", blake3::hash(&file).to_string())] {
        let spec = UploadSpec {
            hash: Some(hash),
            ..upload_spec(name, &file)
        };
        let id = start(&services, &ann, &spec).expect("she has access").id();
        send_part(&services, &ann, &id, 0, &file).expect("the part is stored");
        send(&services, &ann, &id, PART_BYTES, &file[..PART_BYTES])
            .expect("the part is valid on its own");
        assert_eq!(
            error_kind(services.uploads().finish(&ann, &id)),
            ErrorKind::Invalid
        );
        // An interrupted client finds its upload again by the hash.
        assert_eq!(
            start(&services, &ann, &spec).expect("she has access").id(),
            id
        );
        send_part(&services, &ann, &id, 1, &file).expect("the right part replaces it");
        services
            .uploads()
            .finish(&ann, &id)
            .expect("the file has the hash");
        assert!(read(&services, &ann, name) == (file.clone(), 1));
        assert_ne!(
            start(&services, &ann, &spec).expect("she has access").id(),
            id,
            "the earlier upload has finished"
        );
    }
    let spec = UploadSpec {
        hash: Some("5".repeat(63)),
        ..upload_spec("c", &file)
    };
    assert_eq!(
        error_kind(start(&services, &ann, &spec)),
        ErrorKind::Invalid
    );
}

#[test]
fn partial_uploads_are_concatenated_once() {
    let (services, _) = services();
    let [ann] = users(&services, ["ann"]);
    add_project(&services, &ann, "work");
    let file = Random::new(5).bytes(3 * PART_BYTES + 5);
    let partial = |bytes: &[u8]| {
        let spec = UploadSpec {
            layout: PartLayout::Sequential,
            is_partial: true,
            ..upload_spec("", bytes)
        };
        start(&services, &ann, &spec).expect("she has access").id()
    };
    let sent = |bytes: &[u8]| {
        let id = partial(bytes);
        send(&services, &ann, &id, 0, bytes).expect("the part is stored");
        assert_eq!(
            services
                .uploads()
                .finish(&ann, &id)
                .expect("the upload is finished")
                .published(),
            None
        );
        id
    };
    let partials = [
        sent(&file[..PART_BYTES + 3]),
        partial(b""),
        sent(&file[PART_BYTES + 3..]),
    ];
    let spec = upload_spec("a.bin", b"");
    let unsent = [partials[0].clone(), partial(b"x")];
    assert_eq!(
        error_kind(concatenate(&services, &ann, &spec, &unsent)),
        ErrorKind::Invalid
    );
    let concatenated =
        concatenate(&services, &ann, &spec, &partials).expect("all partial uploads are complete");
    assert_eq!(concatenated.received_bytes, file.len() as u64);
    assert_eq!(
        concatenate(&services, &ann, &spec, &partials).expect("the request may be repeated"),
        concatenated
    );
    assert!(read(&services, &ann, "a.bin") == (file, 1));
    // A client that got no response checks the partial uploads before it retries the request.
    assert!(partials.iter().all(|partial| {
        services
            .uploads()
            .status(&ann, partial)
            .expect("it has exited")
            .is_complete()
    }));
    assert_eq!(
        error_kind(concatenate(
            &services,
            &ann,
            &upload_spec("b.bin", b""),
            &partials
        )),
        ErrorKind::Invalid
    );
}
