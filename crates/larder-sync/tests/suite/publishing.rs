//! Tests published folders: which files a device withdraws from a project when the folder's disk
//! may be unmounted, which files it reports to the server, and how it handles a file that the
//! project rejects.

mod private;

use super::salvage::Device;
use larder_core::{
    ChunkId, DrivePath, ErrorKind, KeepHosted, Manifest, Name, NodeId, NodeKind, Timestamp,
};
use larder_device_proto::HostedFile;
use larder_policy::folder_sync::MaxDelete;
use larder_store::catalog::Replace;
use larder_store::kv_catalog::documents;
use larder_store::{Catalog, Op};
use larder_sync::{
    ChangedFolders, LocalTransfers, Publication, PublishScanner, PublishSettings, PublishStatus,
    catch_up,
};
use larder_testkit::Server;
use larder_testkit::faulty::StoreCall;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

/// Much longer than scanning a few files should take.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Creates a directory with the given files.
fn create_dir_with(dir: &Path, files: &[&str]) {
    fs::create_dir(dir).expect("the folder is created");
    files
        .iter()
        .for_each(|name| fs::write(dir.join(name), name).expect("the file is written"));
}

/// Publishes a folder until its scan finishes. Returns the reason if the scan failed.
fn publish(device: &Device, dir: &Path, percent: Option<u8>) -> Option<String> {
    publish_status(device, dir, percent).last_error
}

/// Publishes a folder until its scan finishes or fails, and returns the status.
fn publish_status(device: &Device, dir: &Path, percent: Option<u8>) -> PublishStatus {
    let (publication, scanner) = start(device, dir, percent);
    // The status includes the error.
    let _ = scanner.scan(&ChangedFolders::All);
    publication.status()
}

fn start(device: &Device, dir: &Path, percent: Option<u8>) -> (Publication, PublishScanner) {
    start_with(device, settings(device, dir, percent))
}

fn settings(device: &Device, dir: &Path, percent: Option<u8>) -> PublishSettings {
    PublishSettings {
        with_owner_only: false,
        ignore_memory: device.data_dir.path().join("ignore-files.json"),
        dir: dir.to_owned(),
        own_files: larder_sync::folder::OwnFiles::new([]),
        folder: DrivePath::parse("").expect("the path is valid"),
        keep: KeepHosted::Never,
        login_hash: ChunkId([1; 32]),
        max_delete: MaxDelete { percent },
    }
}

fn start_with(device: &Device, settings: PublishSettings) -> (Publication, PublishScanner) {
    Publication::start(
        device.deps.clone(),
        settings,
        LocalTransfers::default(),
        || {},
    )
    .expect("threads start")
}

/// Returns the names in the project.
fn listed(device: &Device) -> Vec<String> {
    let listed = device
        .deps
        .drive
        .catalog()
        .list(NodeId::ROOT, None, 9)
        .expect("the folder is listed");
    listed
        .into_iter()
        .map(|entry| entry.name.to_string())
        .collect()
}

#[test]
fn possibly_unmounted_folder_withdraws_nothing() {
    let temp = tempfile::tempdir().expect("the temporary folder is created");
    if fs::metadata(temp.path())
        .and_then(|metadata| metadata.created())
        .is_err()
    {
        // Without creation times, a folder is identified only by its disk, and the test has no
        // second disk.
        larder_testkit::skip("the file system does not record creation times");
        return;
    }
    let [dir, disk] = ["footage", "disk"].map(|name| temp.path().join(name));
    let file_names = ["a", "b", "c"];
    let device = Device::new(&Server::new(), &Arc::default());
    create_dir_with(&dir, &file_names);
    assert_eq!(publish(&device, &dir, None), None);
    assert_eq!(listed(&device), file_names);

    // When the disk is unmounted, only its mount point remains.
    fs::rename(&dir, &disk).expect("the folder is renamed");
    for files in [&["stray"][..], &[]] {
        create_dir_with(&dir, files);
        let error = publish(&device, &dir, None).expect("all files are missing");
        assert!(
            error.starts_with("3 of 3") && error.contains("--max-delete 100"),
            "{error}"
        );
        assert_eq!(listed(&device), file_names);
        fs::remove_dir_all(&dir).expect("the folder is deleted");
    }
    fs::rename(&disk, &dir).expect("the folder is renamed");
    assert_eq!(publish(&device, &dir, None), None);
    assert_eq!(listed(&device), file_names);

    // A different folder with most of the files is accepted as a replacement. One without them is
    // accepted only if the user agrees.
    fs::rename(&dir, &disk).expect("the folder is renamed");
    create_dir_with(&dir, &file_names[1..]);
    assert_eq!(publish(&device, &dir, None), None);
    assert_eq!(listed(&device), file_names[1..]);
    fs::remove_dir_all(&dir).expect("the folder is deleted");
    create_dir_with(&dir, &["new"]);
    assert!(publish(&device, &dir, None).is_some());
    assert_eq!(publish(&device, &dir, Some(100)), None);
    assert_eq!(listed(&device), ["new"]);

    // An empty folder may be an unmounted disk, even if it appears to be the same folder.
    fs::remove_file(dir.join("new")).expect("the file is deleted");
    assert!(publish(&device, &dir, None).is_some());
    assert_eq!(listed(&device), ["new"]);
}

#[test]
fn changes_that_a_scan_finds_after_a_new_login_are_held() -> larder_core::Result<()> {
    for deleted in [None, Some("a")] {
        let temp = tempfile::tempdir().expect("the temporary folder is created");
        let dir = temp.path().join("footage");
        let device = Device::new(&Server::new(), &Arc::default());
        let mirror = &device.deps.mirror;
        create_dir_with(&dir, &["a", "b", "c"]);
        assert_eq!(publish(&device, &dir, None), None);
        mirror.push(&mirror.claim_from(0, 99)?)?;
        assert_eq!(mirror.queue_state()?.len, 0);

        // After a failed scan, as after a restart, the state of the folder is unknown.
        assert!(publish(&device, &dir.join("missing"), None).is_some());
        if let Some(name) = deleted {
            fs::remove_file(dir.join(name)).expect("the file is deleted");
        }
        mirror.set_device("new")?;
        assert_eq!(publish(&device, &dir, None), None);

        let held = mirror.held_changes()?;
        assert_eq!(held.map(|held| held.deleted), deleted.map(|_| 1));
        assert_eq!(mirror.discard_held().is_err(), deleted.is_some());
    }
    Ok(())
}

#[test]
fn a_file_that_changes_after_a_lost_request_stays_in_its_cut() -> larder_core::Result<()> {
    let temp = tempfile::tempdir().expect("the temporary folder is created");
    let dir = temp.path().join("footage");
    let server = Server::new();
    server.stores_chunks.store(true, Ordering::Relaxed);
    let device = Device::new(&server, &Arc::default());
    let publish_film = |size_bytes| {
        fs::write(dir.join("film"), vec![1; size_bytes]).expect("the file is written");
        assert_eq!(publish(&device, &dir, None), None);
    };

    create_dir_with(&dir, &["index"]);
    publish_film(100_000);
    assert!(!device.deps.mirror.claim_from(0, 99)?.is_empty());
    publish_film(100_001);

    let commits = Arc::new(AtomicUsize::new(0));
    let counter = commits.clone();
    *server.on_commit.lock() = Some(Box::new(move |_| {
        counter.fetch_add(1, Ordering::Relaxed);
    }));
    device.push();
    assert_eq!(commits.load(Ordering::Relaxed), 1);
    Ok(())
}

#[test]
fn file_already_in_the_project_is_reported_once() {
    let server = Server::new();
    let node = server.create(NodeId::ROOT, "a", NodeKind::File);
    let mut manifest = Manifest::default();
    manifest.push(ChunkId::from_body(b"a"), 1);
    let manifest_root = manifest
        .to_root(|_, _| Ok(()))
        .expect("the manifest needs no pages");
    let mtime = Timestamp(1);
    let write = Op::SetContent {
        node,
        root: manifest_root.clone(),
        mtime,
        interim: None,
        base: None,
    };
    server.run(write).expect("the change is committed");
    let device = Device::new(&server, &Arc::default());
    let temp = tempfile::tempdir().expect("the temporary folder is created");
    let dir = temp.path().join("footage");
    create_dir_with(&dir, &["a"]);
    for _ in 0..2 {
        assert_eq!(publish(&device, &dir, None), None);
        assert_eq!(
            *server.hosted_files.lock(),
            [HostedFile {
                node,
                root: manifest_root.clone(),
                hash: None
            }]
        );
    }
    assert_eq!(
        device
            .deps
            .mirror
            .queue_state()
            .expect("the outbox is readable")
            .len,
        0,
        "nothing is sent"
    );
}

#[test]
fn rejected_file_does_not_block_other_files() {
    let temp = tempfile::tempdir().expect("the temporary folder is created");
    let dir = temp.path().join("footage");
    let device = Device::new(&Server::new(), &Arc::default());
    create_dir_with(&dir, &["a"]);
    assert_eq!(publish(&device, &dir, None), None);
    for (kind, count) in [(ErrorKind::Invalid, 2), (ErrorKind::Denied, 4)] {
        for new in ["b", "c"] {
            fs::write(dir.join(format!("{new}{count}")), new).expect("the file is written");
        }
        device.faults.fail(StoreCall::Commit, 0, 1, kind);
        let status = publish_status(&device, &dir, None);
        assert_eq!((status.last_error, status.skipped_count), (None, 1));
        assert_eq!(listed(&device).len(), count);
    }
}

#[test]
fn project_folder_maps_to_only_one_local_folder() {
    let temp = tempfile::tempdir().expect("the temporary folder is created");
    let dir = temp.path().join("footage");
    let device = Device::new(&Server::new(), &Arc::default());
    create_dir_with(&dir, &[]);
    create_dir_with(&dir.join("new"), &[]);
    create_dir_with(&dir.join("old"), &["film"]);
    assert_eq!(publish(&device, &dir, None), None);

    // Another user moves the published folder, and the host creates an empty local folder at the
    // new path.
    let name = |text: &str| Name::new(text).expect("the name is valid");
    let find = |folder, text| {
        device
            .deps
            .drive
            .catalog()
            .lookup(folder, &name(text))
            .map(|node| node.id)
    };
    let [new, old] = ["new", "old"].map(|text| find(NodeId::ROOT, text).expect("it is published"));
    let [from, to] = [NodeId::ROOT, new].map(|folder| (folder, name("old")));
    device.commit(Op::Rename {
        from,
        to,
        replace: Replace::Nothing,
    });
    create_dir_with(&dir.join("new/old"), &[]);
    let status = publish_status(&device, &dir, None);
    assert_eq!((status.last_error, status.skipped_count), (None, 1));
    assert!(
        find(old, "film").is_ok(),
        "the other local folder still has it"
    );

    // Once the first local folder is gone, the second takes over.
    fs::remove_dir_all(dir.join("old")).expect("the folder is deleted");
    let status = publish_status(&device, &dir, None);
    assert_eq!((status.last_error, status.skipped_count), (None, 0));
    assert_eq!(find(new, "old").ok(), Some(old));
    assert!(find(old, "film").is_err());
}

#[test]
fn database_is_never_mixed_with_a_log_of_another_version() {
    for (theirs, ours) in [("db", "db-wal"), ("db-wal", "db")] {
        let temp = tempfile::tempdir().expect("the temporary folder is created");
        let dir = temp.path().join("catalog");
        let device = Device::new(&Server::new(), &Arc::default());
        create_dir_with(&dir, &["db", "db-wal", "other"]);
        assert_eq!(publish_status(&device, &dir, None).skip_reason, None);

        // Another user replaces one of the files, and then the host changes the other file.
        let at = |text| (NodeId::ROOT, Name::new(text).expect("the name is valid"));
        device.commit(Op::Rename {
            from: at("other"),
            to: at(theirs),
            replace: Replace::Posix,
        });
        fs::write(dir.join(ours), "more rows").expect("the file is written");
        let reason = publish_status(&device, &dir, None).skip_reason;

        let catalog = device.deps.drive.catalog();
        let file = catalog.lookup(NodeId::ROOT, &at(ours).1);
        assert_eq!(file.expect("it is listed").size_bytes(), ours.len() as u64);
        let expected = format!("{ours} was not published: others have changed {theirs},");
        assert!(reason.is_some_and(|reason| reason.starts_with(&expected)));
    }
}

#[test]
fn log_is_not_published_without_its_database() {
    let temp = tempfile::tempdir().expect("the temporary folder is created");
    let dir = temp.path().join("catalog");
    let device = Device::new(&Server::new(), &Arc::default());
    create_dir_with(&dir, &["db"]);
    assert_eq!(publish(&device, &dir, None), None);

    let at = |text| (NodeId::ROOT, Name::new(text).expect("the name is valid"));
    device.commit(Op::Rename {
        from: at("db"),
        to: at("theirs"),
        replace: Replace::Nothing,
    });
    fs::write(dir.join("db-wal"), "rows").expect("the file is written");
    assert!(publish_status(&device, &dir, None).skip_reason.is_some());
    assert_eq!(listed(&device), ["theirs"]);

    // The application closes the database.
    fs::write(dir.join("db"), "with rows").expect("the file is written");
    fs::remove_file(dir.join("db-wal")).expect("the log is removed");
    assert_eq!(publish_status(&device, &dir, None).skip_reason, None);
    assert_eq!(listed(&device), ["db", "theirs"]);
}

#[test]
fn recreated_folder_is_published_once() {
    let temp = tempfile::tempdir().expect("the temporary folder is created");
    let dir = temp.path().join("project");
    let device = Device::new(&Server::new(), &Arc::default());
    create_dir_with(&dir, &[]);
    create_dir_with(&dir.join("build"), &["old"]);
    let (publication, scanner) = start(&device, &dir, None);
    scanner
        .scan(&ChangedFolders::All)
        .expect("the folder is scanned");

    // Delete and recreate a folder, as build tools do. This changes both `build` and its parent
    // folder.
    fs::remove_dir_all(dir.join("build")).expect("the folder is deleted");
    create_dir_with(&dir.join("build"), &[]);
    create_dir_with(&dir.join("build/new"), &[]);
    // New files are published after new folders, so this file signals that the scan has handled the
    // folders.
    fs::write(dir.join("last"), "last").expect("the file is written");
    while !listed(&device).contains(&"last".to_owned()) {
        let changed = scanner.changes().wait(TIMEOUT).expect("changes are seen");
        scanner.scan(&changed).expect("the changes are published");
    }
    assert_eq!(publication.status().skipped_count, 0);
}

#[test]
fn new_mode_is_published_along_with_new_content() {
    let temp = tempfile::tempdir().expect("the temporary folder is created");
    let script = temp.path().join("script");
    let device = Device::new(&Server::new(), &Arc::default());

    for (content, mode) in [("draft", 0o644), ("#!/bin/sh", 0o700)] {
        fs::write(&script, content).expect("the file is written");
        fs::set_permissions(&script, fs::Permissions::from_mode(mode)).expect("the mode is set");
        assert_eq!(publish(&device, temp.path(), None), None);

        let path = DrivePath::parse("/script").expect("the path is valid");
        let node = device.deps.drive.resolve(&path).expect("the file exists");
        assert_eq!(node.size_bytes(), content.len() as u64);
        assert_eq!(u32::from(node.mode), mode);
    }
}

#[test]
fn move_onto_another_file_begins_a_save_only_if_that_file_is_a_backup() -> larder_core::Result<()> {
    for (target, shared, served) in [("b", "a", "b"), ("b", "b", "b"), ("a~", "a", "a")] {
        let temp = tempfile::tempdir().expect("the temporary folder is created");
        let dir = temp.path().join("footage");
        let server = Server::new();
        let device = Device::new(&server, &Arc::default());
        let mirror = &device.deps.mirror;
        let find = |name: &str| server.catalog.lookup(NodeId::ROOT, &Name::new(name)?);
        let scan_and_push = || {
            assert_eq!(publish(&device, &dir, None), None);
            mirror.push(&mirror.claim_from(0, 99)?)
        };

        create_dir_with(&dir, &["a", target]);
        scan_and_push()?;
        let (document, ops) = documents::track(&server.catalog, &find(shared)?)?;
        for op in ops {
            server.run(op)?;
        }

        fs::rename(dir.join("a"), dir.join(target)).expect("the file is renamed");
        scan_and_push()?;
        fs::write(dir.join("a"), "new").expect("the file is written");
        scan_and_push()?;
        let current = documents::current_node(&server.catalog, document)?;
        assert_eq!(
            current,
            find(served)?.id,
            "{shared} after a move to {target}"
        );
    }
    Ok(())
}

#[test]
fn ignored_items_are_never_published() {
    let temp = tempfile::tempdir().expect("the temporary folder is created");
    let dir = temp.path().join("footage");
    let device = Device::new(&Server::new(), &Arc::default());
    create_dir_with(&dir, &["a.key", "film"]);
    create_dir_with(&dir.join("private"), &["diary"]);

    let ignore_file = dir.join(".larderignore");
    fs::write(&ignore_file, b"*.key\n\xff").expect("the file is written");
    assert!(publish(&device, &dir, None).is_some());
    assert!(listed(&device).is_empty());

    fs::write(&ignore_file, "\u{feff}*.key\nprivate/").expect("the file is written");
    assert_eq!(publish(&device, &dir, None), None);
    assert_eq!(listed(&device), ["film"]);

    // A restore has left out the hidden files.
    fs::remove_file(&ignore_file).expect("the file is removed");
    let status = publish_status(&device, &dir, None);
    assert!(
        status
            .warning
            .is_some_and(|warning| warning.contains("an empty one"))
    );
    assert_eq!(listed(&device), ["film"]);

    // Earlier releases recorded only that there was a file.
    fs::remove_file(settings(&device, &dir, None).ignore_memory).expect("the file is removed");
    for _ in 0..2 {
        assert!(publish(&device, &dir, None).is_some_and(|error| error.contains("an empty one")));
        assert_eq!(listed(&device), ["film"]);
    }

    fs::write(&ignore_file, "").expect("the file is written");
    assert_eq!(publish(&device, &dir, None), None);
    assert_eq!(listed(&device), ["a.key", "film", "private"]);
}

#[test]
fn pattern_that_is_added_during_a_scan_applies_to_that_scan() {
    let temp = tempfile::tempdir().expect("the temporary folder is created");
    let dir = temp.path().join("footage");
    create_dir_with(&dir, &[]);
    create_dir_with(&dir.join("in"), &["diary"]);
    let device = Device::new(&Server::new(), &Arc::default());

    // The scan queues the folder before it lists the folder's files.
    let ignore_file = dir.join(".larderignore");
    device.deps.mirror.set_queue_listener(Box::new(move || {
        fs::write(&ignore_file, "diary").expect("the file is written");
    }));
    publish(&device, &dir, None);
    let drive = &device.deps.drive;
    let has = |path| {
        drive
            .resolve(&DrivePath::parse(path).expect("the path is valid"))
            .is_ok()
    };
    assert!(has("in") && !has("in/diary"));
}

#[test]
fn what_a_restored_server_has_lost_is_published_again() -> larder_core::Result<()> {
    let temp = tempfile::tempdir().expect("the temporary folder is created");
    let dir = temp.path().join("footage");
    let server = Server::new();
    let device = Device::new(&server, &Arc::default());
    let mirror = &device.deps.mirror;
    let on_server = |name: &str| -> larder_core::Result<_> {
        let found = server.lookup(NodeId::ROOT, &Name::new(name)?)?;
        Ok(found.map(|found| found.node))
    };
    let publish_and_push = || -> larder_core::Result<()> {
        let status = publish_status(&device, &dir, None);
        assert_eq!((status.last_error, status.skip_reason), (None, None));
        mirror.push(&mirror.claim_from(0, 99)?)?;
        catch_up(&device.deps)
    };
    create_dir_with(&dir, &["edited"]);
    publish_and_push()?;
    let backed_up = on_server("edited")?.expect("the file is published");

    for name in ["edited", "new"] {
        fs::write(dir.join(name), "after the backup").expect("the file is written");
    }
    publish_and_push()?;

    *server.lost_cursor.lock() = mirror.cursor().ok();
    server.remove(NodeId::ROOT, "new");
    server.run(Op::SetContent {
        node: backed_up.id,
        root: backed_up.manifest_root().expect("it is a file").clone(),
        mtime: backed_up.mtime,
        interim: None,
        base: None,
    })?;
    catch_up(&device.deps)?;

    publish_and_push()?;
    for name in ["edited", "new"] {
        assert_eq!(
            on_server(name)?.map(|file| file.size_bytes()),
            Some(16),
            "{name}"
        );
    }
    Ok(())
}

#[test]
fn new_folder_is_published_into_a_linked_one_only_if_it_adds_nothing() -> larder_core::Result<()> {
    for (file, is_skipped) in [("passport", true), ("beach", false)] {
        let temp = tempfile::tempdir().expect("the temporary folder is created");
        let server = Server::new();
        let trip = server.create(NodeId::ROOT, "trip", NodeKind::Folder);
        server.create(trip, "beach", NodeKind::File);
        server.linked.lock().push(trip);
        let device = Device::new(&server, &Arc::default());
        fs::create_dir(temp.path().join("trip")).expect("the folder is created");
        fs::write(temp.path().join("trip").join(file), "").expect("the file is written");

        let reason = publish_status(&device, temp.path(), None).skip_reason;
        assert_eq!(reason.is_some(), is_skipped, "{reason:?}");
        assert_eq!(device.deps.drive.catalog().list(trip, None, 9)?.len(), 1);
    }
    Ok(())
}

#[test]
fn name_that_is_reused_after_a_minute_offline_gets_no_link() -> larder_core::Result<()> {
    use larder_sync::folder::UnsentAt;

    for (absent_secs, is_save) in [(50, true), (66, false)] {
        let temp = tempfile::tempdir().expect("the temporary folder is created");
        let dir = temp.path().join("footage");
        let scan_file = dir.join("scan");
        create_dir_with(&dir, &["scan", "other"]);
        let server = Server::new();
        let device = Device::new(&server, &Arc::default());
        let mirror = &device.deps.mirror;
        let (publication, scanner) = start(&device, &dir, None);
        let scan = |is_online: bool| {
            let is_unreachable = &server.are_rules_unreachable;
            is_unreachable.store(!is_online, Ordering::Relaxed);
            assert_eq!(scanner.scan(&ChangedFolders::All).is_ok(), is_online);
        };
        let find = || server.catalog.lookup(NodeId::ROOT, &Name::new("scan")?);

        scan(true);
        mirror.push(&mirror.claim_from(0, 99)?)?;
        let (document, ops) = documents::track(&server.catalog, &find()?)?;
        for op in ops {
            server.run(op)?;
        }

        fs::remove_file(&scan_file).expect("the file is deleted");
        scan(false);
        let unsent = |path: &[u8]| publication.files().find_unsent(path);
        assert_eq!(unsent(b"")?, UnsentAt::in_file(&scan_file));
        assert_eq!(unsent(b"other")?, UnsentAt::Nothing);

        device.clock.advance(absent_secs * larder_core::SECOND_NS);
        fs::write(&scan_file, "medical report").expect("the file is written");
        scan(true);
        mirror.push(&mirror.claim_from(0, 99)?)?;
        assert_eq!(unsent(b"")?, UnsentAt::Nothing);
        assert_eq!(find()?.size_bytes(), 14);
        let current = documents::current_node(&server.catalog, document)?;
        assert_eq!(current == find()?.id, is_save, "{absent_secs} s");
    }
    Ok(())
}
