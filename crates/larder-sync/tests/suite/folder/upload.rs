//! Tests one-time uploads of files and folders.

use super::{Device, REMOTE, counter, devices, node, remote_root, server};
use larder_core::{DrivePath, Error, ErrorKind, NodeKind};
use larder_sync::SharedIds;
use larder_sync::folder::{Upload, UploadDeps, UploadEvent};
use larder_testkit::{Random, Request};
use parking_lot::Mutex;
use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};
use std::sync::atomic::Ordering;

/// What an upload has reported.
#[derive(Default)]
struct Outcome {
    versions: Vec<Option<u64>>,
    skipped: Vec<String>,
    /// The errors of the runs before the last one.
    errors: Vec<ErrorKind>,
    sent_bytes: u64,
}

/// Uploads `sources` into the synced folder, and resumes once after an error.
fn upload(device: &Device, sources: &[&str]) -> Outcome {
    let outcome = Mutex::new(Outcome::default());
    let on_event = &|event: UploadEvent<'_>| match event {
        UploadEvent::Uploaded { version, .. } => outcome.lock().versions.push(version),
        UploadEvent::Skipped(path, _) => {
            let path = path.strip_prefix(device.local.path()).expect("the path is in the folder");
            outcome.lock().skipped.push(path.display().to_string());
        }
    };
    let ids = &SharedIds::new(device.data_dir.path().join("ids"));
    let deps =
        UploadDeps { origin: &*device.server, ids, clock: device.clock.clone(), random: counter, on_event };
    let sources: Vec<_> = sources.iter().map(|source| device.path(source)).collect();
    let to = DrivePath::parse(REMOTE).expect("the path is valid");
    let upload = Upload::new(deps, &sources, &to).expect("the sources exist");
    let errors = (0..2).map_while(|_| upload.run(&|_| {}).err()).map(|error| error.kind()).collect();
    let sent_bytes = upload.sent_bytes();
    outcome.lock().skipped.sort();
    Outcome { errors, sent_bytes, ..outcome.into_inner() }
}

/// Returns a new device with the server's files.
fn download(device: &Device) -> Device {
    let other = Device::new(&device.server);
    other.sync();
    other
}

#[test]
fn tree_is_committed_in_batches_and_sent_only_once() {
    let device = Device::new(&server());
    for number in 0..300 {
        device.write(&format!("tree/{}/{number}", number % 30), number.to_string());
    }
    fs::create_dir(device.path("tree/empty")).expect("the folder is created");
    fs::set_permissions(device.path("tree/7/7"), Permissions::from_mode(0o777)).expect("the mode is set");
    assert_eq!(upload(&device, &["tree"]).versions.len(), 300);
    assert_eq!(device.server.request_count(), 5, "the project, a lookup, and three commits");
    let other = download(&device);
    assert!(other.path("tree/empty").is_dir());
    assert_eq!(other.read("tree/29/299"), "299");
    assert_eq!(other.path("tree/7/7").metadata().expect("the file exists").mode() & 0o777, 0o755);

    let again = upload(&device, &["tree"]);
    assert_eq!((again.versions.len(), again.sent_bytes), (300, 0));
    assert!(other.sync().is_empty());
}

#[test]
fn existing_file_gets_a_new_version() {
    let (server, [device, _]) = devices(["letter"]);
    let before = node(&server, "letter");
    device.write("letter", "new");
    fs::set_permissions(device.path("letter"), Permissions::from_mode(0o500)).expect("the mode is set");
    let outcome = upload(&device, &["letter"]);
    let after = node(&server, "letter");
    assert_eq!((after.id, after.mode), (before.id, before.mode | 0o100));
    assert_eq!(outcome.versions, [Some(after.version)]);
    assert_eq!(download(&device).read("letter"), "new");
}

#[test]
fn skipped_items_are_named_and_do_not_stop_the_others() {
    let (server, _) = devices(["file", "folder/kept", "locked"]);
    server.locked.lock().push(node(&server, "locked").id);
    let device = Device::new(&server);
    for path in ["file/in/deep", "folder", "locked", "a/same", "b/same", "tree/good"] {
        device.write(path, format!("new {path}"));
    }
    symlink("good", device.path("tree/link")).expect("the link is created");
    let outcome = upload(&device, &["file", "folder", "locked", "a/same", "b/same", "tree"]);
    assert_eq!(outcome.skipped, ["b/same", "file", "folder", "locked", "tree/link"]);
    assert_eq!((outcome.versions.len(), outcome.errors.len()), (2, 0));
    let other = download(&device);
    let found = ["file", "folder/kept", "same", "tree/good"].map(|path| other.read(path));
    assert_eq!(found, ["file", "folder/kept", "new a/same", "new tree/good"]);
}

#[test]
fn name_that_is_taken_meanwhile_is_replaced() {
    let device = Device::new(&server());
    device.write("letter", "mine");
    // The first push creates the destination.
    *device.server.after_push.lock() = Some(Box::new(|server| {
        server.create(remote_root(server), "letter", NodeKind::File);
    }));
    assert_eq!(upload(&device, &["letter"]).versions.len(), 1);
    assert_eq!(download(&device).read("letter"), "mine");
}

#[test]
fn unchanged_file_is_reported_only_after_a_commit() {
    let (server, [device, _]) = devices(["folder/letter"]);
    let folder = node(&server, "folder").id;
    *server.after_listing.lock() = Some(Box::new(move |server| server.remove(folder, "letter")));
    let outcome = upload(&device, &["folder"]);
    assert_eq!((outcome.versions.len(), outcome.skipped.len()), (1, 0));
    assert_eq!(download(&device).read("folder/letter"), "folder/letter");
}

#[test]
fn lost_response_is_reported_once() {
    let (server, [device, _]) = devices([]);
    device.write("letter", "dear");
    server.loses_response.store(true, Ordering::Relaxed);
    let outcome = upload(&device, &["letter"]);
    assert_eq!(outcome.errors, [ErrorKind::Unavailable]);
    assert_eq!((outcome.versions.len(), outcome.sent_bytes), (1, 4));
}

#[test]
fn failed_part_of_a_large_file_is_sent_again_without_the_others() {
    let device = Device::new(&server());
    let content = Random::seeded().bytes(20 << 20);
    device.write("film", &content);
    let mut error = Some(Error::unavailable("the connection was lost"));
    *device.server.fault.lock() = Some(Box::new(move |request| match request {
        Request::Chunks => error.take().map_or(Ok(()), Err),
        _ => Ok(()),
    }));
    let outcome = upload(&device, &["film"]);
    assert_eq!(outcome.errors, [ErrorKind::Unavailable]);
    assert_eq!(outcome.sent_bytes >> 20, 20);
    assert!(fs::read(download(&device).path("film")).expect("the file is read") == content);
}

#[test]
fn viewer_gets_one_error_instead_of_skipped_files() {
    let device = Device::new(&server());
    device.write("letter", "dear");
    device.server.is_read_only.store(true, Ordering::Relaxed);
    let outcome = upload(&device, &["letter"]);
    assert_eq!((outcome.errors[0], outcome.skipped.len()), (ErrorKind::Denied, 0));
}
