//! Tests which files a device withdraws from a project if the disk with the published folder may not be
//! mounted, which ones it reports to the server, and what it does with a file that the project cannot have.

use super::salvage::Device;
use larder_core::{ChunkId, DrivePath, ErrorKind, KeepHeld, Manifest, Name, NodeId, NodeKind, Timestamp};
use larder_policy::folder_sync::MaxDelete;
use larder_protocol::HeldFile;
use larder_store::Op;
use larder_store::catalog::Replace;
use larder_store::faulty::StoreCall;
use larder_sync::{Publication, PublishSettings, PublishStatus};
use larder_testkit::Server;
use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

/// More than the comparison of a few files takes.
const LONG: Duration = Duration::from_secs(60);

/// Creates a folder with these files.
fn make(dir: &Path, files: &[&str]) {
    fs::create_dir(dir).expect("the folder is created");
    files.iter().for_each(|name| fs::write(dir.join(name), name).expect("the file is written"));
}

/// Publishes a folder until it was compared. Returns the reason if that has failed.
fn publish(device: &Device, dir: &Path, percent: Option<u8>) -> Option<String> {
    published(device, dir, percent).trouble
}

/// Publishes a folder until it was compared, or until that has failed.
fn published(device: &Device, dir: &Path, percent: Option<u8>) -> PublishStatus {
    compared(&start(device, dir, percent))
}

fn start(device: &Device, dir: &Path, percent: Option<u8>) -> Publication {
    let settings = PublishSettings {
        dir: dir.to_owned(),
        left_out: Vec::new(),
        folder: DrivePath::parse("").expect("the path is valid"),
        keep: KeepHeld::Never,
        login: ChunkId([1; 32]),
        max_delete: MaxDelete { percent },
    };
    Publication::start(device.parts.clone(), settings).expect("threads start")
}

/// Waits until a folder was compared, or until that has failed.
fn compared(publication: &Publication) -> PublishStatus {
    let began = Instant::now();
    loop {
        let status = publication.status();
        if status.is_complete || status.trouble.is_some() {
            return status;
        }
        assert!(began.elapsed() < LONG, "the folder is not compared");
        thread::yield_now();
    }
}

/// Returns the names in the project.
fn listed(device: &Device) -> Vec<String> {
    let listed = device.parts.drive.catalog().list(NodeId::ROOT, None, 9).expect("the folder is listed");
    listed.into_iter().map(|entry| entry.name.to_string()).collect()
}

#[test]
fn a_folder_that_may_not_be_mounted_withdraws_nothing() {
    let place = tempfile::tempdir().expect("the temporary folder is created");
    if fs::metadata(place.path()).and_then(|found| found.created()).is_err() {
        // Then only its disk identifies a folder, and there is no other disk.
        larder_testkit::skip("the file system does not record creation times");
        return;
    }
    let [dir, disk] = ["footage", "disk"].map(|name| place.path().join(name));
    let all = ["a", "b", "c"];
    let device = Device::new(&Server::new(), &Arc::default());
    make(&dir, &all);
    assert_eq!(publish(&device, &dir, None), None);
    assert_eq!(listed(&device), all);

    // Without the disk, there is only its mount point.
    fs::rename(&dir, &disk).expect("the folder is renamed");
    for files in [&["stray"][..], &[]] {
        make(&dir, files);
        let why = publish(&device, &dir, None).expect("all files are missing");
        assert!(why.starts_with("3 of 3") && why.contains("--max-delete 100"), "{why}");
        assert_eq!(listed(&device), all);
        fs::remove_dir_all(&dir).expect("the folder is deleted");
    }
    fs::rename(&disk, &dir).expect("the folder is renamed");
    assert_eq!(publish(&device, &dir, None), None);
    assert_eq!(listed(&device), all);

    // Another folder with most of the files takes its place, and one without them if the user agrees.
    fs::rename(&dir, &disk).expect("the folder is renamed");
    make(&dir, &all[1..]);
    assert_eq!(publish(&device, &dir, None), None);
    assert_eq!(listed(&device), all[1..]);
    fs::remove_dir_all(&dir).expect("the folder is deleted");
    make(&dir, &["new"]);
    assert!(publish(&device, &dir, None).is_some());
    assert_eq!(publish(&device, &dir, Some(100)), None);
    assert_eq!(listed(&device), ["new"]);

    // An empty folder may be a disk that is not mounted, even if it seems to be the same.
    fs::remove_file(dir.join("new")).expect("the file is deleted");
    assert!(publish(&device, &dir, None).is_some());
    assert_eq!(listed(&device), ["new"]);
}

#[test]
fn a_file_that_was_there_already_is_reported_once() {
    let server = Server::new();
    let node = server.make(NodeId::ROOT, "a", NodeKind::File);
    let mut manifest = Manifest::default();
    manifest.push(ChunkId::from_body(b"a"), 1);
    let head = manifest.to_head(|_, _| Ok(())).expect("it needs no pages");
    let mtime = Timestamp(1);
    let write = Op::SetContent { node, head: head.clone(), mtime, interim: None, base: None };
    server.run(write).expect("the change is committed");
    let device = Device::new(&server, &Arc::default());
    let place = tempfile::tempdir().expect("the temporary folder is created");
    let dir = place.path().join("footage");
    make(&dir, &["a"]);
    for _ in 0..2 {
        assert_eq!(publish(&device, &dir, None), None);
        assert_eq!(*server.reported.lock(), [HeldFile { node, head: head.clone(), hash: None }]);
    }
    assert_eq!(device.parts.mirror.queue_len().expect("the outbox is readable").len, 0, "nothing is sent");
}

#[test]
fn a_file_that_the_project_cannot_have_holds_up_no_others() {
    let place = tempfile::tempdir().expect("the temporary folder is created");
    let dir = place.path().join("footage");
    let device = Device::new(&Server::new(), &Arc::default());
    make(&dir, &["a"]);
    assert_eq!(publish(&device, &dir, None), None);
    for (kind, count) in [(ErrorKind::Invalid, 2), (ErrorKind::Denied, 4)] {
        for new in ["b", "c"] {
            fs::write(dir.join(format!("{new}{count}")), new).expect("the file is written");
        }
        device.faults.fail(StoreCall::Commit, 0, 1, kind);
        let status = published(&device, &dir, None);
        assert_eq!((status.trouble, status.left_out), (None, 1));
        assert_eq!(listed(&device).len(), count);
    }
}

#[test]
fn a_folder_of_the_project_belongs_to_one_local_folder() {
    let place = tempfile::tempdir().expect("the temporary folder is created");
    let dir = place.path().join("footage");
    let device = Device::new(&Server::new(), &Arc::default());
    make(&dir, &[]);
    make(&dir.join("new"), &[]);
    make(&dir.join("old"), &["film"]);
    assert_eq!(publish(&device, &dir, None), None);

    // Others move the published folder. The owner creates an empty one in its new place.
    let name = |text: &str| Name::new(text).expect("the name is valid");
    let find = |folder, text| device.parts.drive.catalog().lookup(folder, &name(text)).map(|node| node.id);
    let [new, old] = ["new", "old"].map(|text| find(NodeId::ROOT, text).expect("it is published"));
    let [from, to] = [NodeId::ROOT, new].map(|folder| (folder, name("old")));
    device.commit(Op::Rename { from, to, replace: Replace::Nothing });
    make(&dir.join("new/old"), &[]);
    let status = published(&device, &dir, None);
    assert_eq!((status.trouble, status.left_out), (None, 1));
    assert!(find(old, "film").is_ok(), "the other local folder still has it");

    // Without the first one, the second takes its place.
    fs::remove_dir_all(dir.join("old")).expect("the folder is deleted");
    let status = published(&device, &dir, None);
    assert_eq!((status.trouble, status.left_out), (None, 0));
    assert_eq!(find(new, "old").ok(), Some(old));
    assert!(find(old, "film").is_err());
}

#[test]
fn a_folder_that_is_made_again_is_published_once() {
    let place = tempfile::tempdir().expect("the temporary folder is created");
    let dir = place.path().join("project");
    let device = Device::new(&Server::new(), &Arc::default());
    make(&dir, &[]);
    make(&dir.join("build"), &["old"]);
    let publication = start(&device, &dir, None);
    assert_eq!(compared(&publication).trouble, None);

    // As a build does. Both `build` and the folder above it have changed then.
    fs::remove_dir_all(dir.join("build")).expect("the folder is deleted");
    make(&dir.join("build"), &[]);
    make(&dir.join("build/new"), &[]);
    // New files are published after new folders.
    fs::write(dir.join("last"), "last").expect("the file is written");
    let began = Instant::now();
    while !listed(&device).contains(&"last".to_owned()) {
        assert!(began.elapsed() < LONG, "the changes are not published");
        thread::yield_now();
    }
    assert_eq!(publication.status().left_out, 0);
}
