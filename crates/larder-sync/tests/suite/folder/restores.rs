//! Tests that a run stops if either side has gone back in time, and only then.

use super::{CHILD_PROCESS, Device, REMOTE, devices, name};
use larder_core::{Cursor, Error, ErrorCode, NodeId};
use larder_store::Op;
use larder_store::catalog::{CatalogFeed, Unlink};
use larder_sync::ChangedFolders;
use larder_testkit::Request;
use std::path::Path;
use std::process::Command;
use std::sync::atomic::Ordering;
use tempfile::TempDir;

/// Copies the contents of a folder with `cp` and the given option.
fn copy(option: &str, from: &Path, to: &Path) {
    let _running = CHILD_PROCESS.lock();
    let status = Command::new("cp")
        .arg(option)
        .arg(from.join("."))
        .arg(to)
        .status();
    assert!(status.expect("cp runs").success());
}

fn back_up(option: &str, folder: &TempDir) -> TempDir {
    let backup = tempfile::tempdir().expect("the temporary folder is created");
    copy(option, folder.path(), backup.path());
    backup
}

#[track_caller]
fn assert_is_older(error: Option<Error>) {
    let error = error.expect("the run stops");
    assert!(
        error.message().contains("older than its last sync"),
        "{error}"
    );
    assert!(
        error
            .hint()
            .is_some_and(|hint| hint.contains("--start-over"))
    );
}

fn start_over(device: &mut Device) {
    device.settings.start_over = true;
    assert_eq!(device.sync().deleted, 0);
    device.settings.start_over = false;
}

#[test]
fn expired_cursor_needs_no_help() {
    let (server, [one, other]) = devices(["edited", "deleted", "old/a", "mine"]);
    other.write("edited", "new");
    other.remove("deleted");
    other.rename("old", "new");
    other.sync();
    one.remove("mine");
    one.write("old/b", "b");
    *server.expired_cursor.lock() = one.open().cursor();

    assert!(one.sync_as_previewed().conflicts.is_empty());
    other.sync();
    assert_eq!(
        Vec::from_iter(one.snapshot().into_keys()),
        ["edited", "new", "new/a", "new/b"].map(std::path::PathBuf::from)
    );
    assert_eq!(one.read("edited"), "new");
    assert_eq!(one.snapshot(), other.snapshot());
}

#[test]
fn server_that_lost_the_uploads_of_an_interrupted_run_deletes_nothing() {
    for has_expired in [false, true] {
        let (server, [mut one, other]) = devices(["a"]);
        // The server includes cursors in its responses only while this is set.
        *server.lost_cursor.lock() = Some(Cursor::default());

        // An invalid ignore file ends the run after the upload, and before it reads the feed again.
        one.write("photo", "only copy");
        let ignore_file = one.path(".larderignore");
        *server.fault.lock() = Some(Box::new(move |request| match request {
            Request::Entry(_) => {
                std::fs::write(&ignore_file, b"\xff").map_err(|e| Error::io("ignore file", e))
            }
            _ => Ok(()),
        }));
        one.try_sync().expect_err("the run is interrupted");
        *server.fault.lock() = None;
        one.remove(".larderignore");

        // The restored server lacks the upload, but knows the cursor from before the upload.
        let acknowledged = server.catalog.latest_cursor().expect("there is a cursor");
        other.sync();
        other.remove("photo");
        other.sync();
        *server.lost_cursor.lock() = Some(acknowledged);
        if has_expired {
            *server.expired_cursor.lock() = one.open().cursor();
        }

        let error = one.try_sync().expect_err("the server has lost the upload");
        assert_eq!(error.code(), ErrorCode::ServerRestored);
        start_over(&mut one);
        other.sync();
        assert_eq!(other.read("photo"), "only copy");
    }
}

#[test]
fn restored_folder_neither_deletes_nor_reverts_newer_work() {
    for (option, is_in_place) in [("-a", false), ("-a", true), ("-al", false)] {
        let (_, [mut one, other]) = devices(["edited", "same"]);
        let backup = back_up(option, &one.local);
        other.write("edited", "newer");
        other.write("added", "newer");
        other.sync();
        one.sync();

        if is_in_place {
            copy("-a", backup.path(), one.local.path());
        } else {
            one.local = backup;
        }
        assert_is_older(one.open().preview().err());
        assert_is_older(one.try_sync().err());
        assert_is_older(one.try_sync().err());
        assert!(other.sync().is_empty());

        start_over(&mut one);
        other.sync();
        assert_eq!(["edited", "added"].map(|path| one.read(path)), ["newer"; 2]);
        assert_eq!(one.snapshot(), other.snapshot());
    }
}

#[test]
fn every_kind_of_change_outdates_a_backup() {
    let changes: [fn(&Device); 4] = [
        |device| device.write("new", "new"),
        |device| device.write("a", "new"),
        |device| device.rename("a", "new"),
        |device| device.remove("a"),
    ];
    for change in changes {
        let (_, mut devices) = devices(["a", "b"]);
        let backups = devices
            .each_ref()
            .map(|device| back_up("-a", &device.local));
        change(&devices[0]);

        for (device, backup) in devices.iter_mut().zip(backups) {
            device.sync();
            device.local = backup;
            assert_is_older(device.try_sync().err());
        }
    }
}

#[test]
fn interrupted_upload_outdates_a_backup() {
    let (server, [mut one, _]) = devices(["a"]);
    let backup = back_up("-a", &one.local);
    one.write("new", "new");
    server.loses_response.store(true, Ordering::Relaxed);
    one.try_sync().expect_err("the response is lost");

    one.local = backup;
    assert_is_older(one.try_sync().err());
}

#[test]
fn restore_during_a_run_stops_the_run() {
    let (server, [one, other]) = devices(["a"]);
    let backup = back_up("-a", &one.local);
    one.write("a", "newer");
    one.sync();

    one.write("b", "b");
    let local = one.local.path().to_owned();
    *server.after_push.lock() = Some(Box::new(move |_| copy("-a", backup.path(), &local)));
    assert_is_older(one.try_sync().err());
    other.sync();
    assert_eq!(other.read("a"), "newer");
}

#[test]
#[should_panic(expected = "the newer version stays")]
fn known_fault_restore_that_writes_the_marker_last_reverts_nothing() {
    let (_, [one, other]) = devices(["a"]);
    let backup = back_up("-a", &one.local);
    other.write("a", "newer");
    other.sync();
    one.sync();

    // As with `--watch`, a run starts when the first file is back. That run may stop or succeed.
    std::fs::rename(backup.path().join("a"), one.path("a")).expect("the file is restored");
    drop(one.try_sync());
    copy("-a", backup.path(), one.local.path());
    assert_is_older(one.try_sync().err());

    other.sync();
    assert_eq!(other.read("a"), "newer", "the newer version stays");
}

#[test]
fn folder_that_is_not_older_than_its_journal_keeps_syncing() {
    let (_, [mut one, other]) = devices(["a", "b"]);

    // Runs without changes do not outdate a backup.
    let backup = back_up("-a", &one.local);
    one.sync();
    one.local = backup;
    one.sync();

    // A backup of the whole home directory includes the journal.
    let backups = [&one.local, &one.data_dir].map(|folder| back_up("-a", folder));
    one.write("a", "newer");
    one.remove("b");
    one.sync();
    [one.local, one.data_dir] = backups;
    assert_eq!(one.sync().sent, 0);
    other.sync();
    assert_eq!(one.read("a"), "newer");
    assert_eq!(one.snapshot(), other.snapshot());
}

#[test]
fn backup_from_before_a_restore_of_the_journal_is_outdated() {
    let (_, [mut one, other]) = devices(["a"]);
    let january = [&one.local, &one.data_dir].map(|folder| back_up("-a", folder));
    for text in ["1", "2", "3", "4"] {
        one.write("a", text);
        one.sync();
    }
    let march = back_up("-a", &one.local);
    other.write("newer", "newer");
    other.sync();

    [one.local, one.data_dir] = january;
    one.sync();
    one.local = march;
    assert_is_older(one.try_sync().err());
}

#[test]
fn advancing_the_marker_triggers_no_run() {
    let (_, [one, _]) = devices(["folder/a"]);
    one.write("folder/a", "new");
    let sync = one.open();
    let changes = sync.watcher().changes();
    sync.run(ChangedFolders::All, &|_| {})
        .expect("the folder syncs");

    // Events arrive in order, so an event for the marker would come before this one.
    one.write("folder/b", "new");
    assert_eq!(
        changes.wait(std::time::Duration::from_secs(60)),
        Some(ChangedFolders::Some([one.path("folder")].into()))
    );
}

#[test]
fn unplugged_disk_is_not_told_to_start_over() {
    let (_, [mut one, _]) = devices(["a"]);
    let mount_point = tempfile::tempdir().expect("the temporary folder is created");
    let disk = std::mem::replace(&mut one.local, mount_point);

    let error = one.try_sync().expect_err("the marker is missing");
    assert!(
        error
            .hint()
            .is_some_and(|hint| !hint.contains("--start-over"))
    );
    one.local = disk;
    assert!(one.sync().is_empty());
}

#[test]
fn starting_over_uploads_a_folder_that_the_server_no_longer_has() {
    let (server, [mut one, mut other]) = devices(["a"]);
    let removal = Op::Unlink {
        parent: NodeId::ROOT,
        name: name(REMOTE),
        mode: Unlink::Tree,
    };
    server.run(removal).expect("the folder is deleted");
    one.write("b", "b");

    // The first device finds no folder, and the second finds a different one.
    for device in [&mut one, &mut other] {
        let error = device.try_sync().expect_err("the old folder is gone");
        assert!(
            error
                .hint()
                .is_some_and(|hint| hint.contains("--start-over"))
        );
        start_over(device);
    }
    assert_eq!(["a", "b"].map(|path| other.read(path)), ["a", "b"]);
}

#[test]
fn a_file_in_place_of_the_markers_folder_is_replaced_by_starting_over() {
    let (_, [mut one, _]) = devices(["a"]);
    std::fs::remove_dir_all(one.path(".larder-sync")).expect("the folder is removed");
    one.write(".larder-sync", "the marker of an older build");

    let error = one.try_sync().expect_err("the marker is missing");
    assert!(
        error
            .hint()
            .is_some_and(|hint| hint.contains("--start-over"))
    );
    one.settings.start_over = true;
    assert!(!one.sync().needs_user());
}
