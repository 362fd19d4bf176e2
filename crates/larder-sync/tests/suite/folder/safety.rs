//! Tests that no data is lost, either in conflicts or because a file only appears to be deleted.

use super::{Device, TRASH_DIR, devices, name, node, remote_root, server};
use larder_core::ChunkId;
use larder_store::{Catalog, Op};
use larder_sync::ConflictPolicy;
use std::fs::{File, Permissions};
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixListener;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

#[test]
fn every_conflict_policy_keeps_both_versions() {
    let policies = [
        ConflictPolicy::KeepBoth,
        ConflictPolicy::KeepNewest,
        ConflictPolicy::KeepLocal,
        ConflictPolicy::KeepServer,
    ];
    for (policy, expected) in policies
        .into_iter()
        .zip(["server", "device", "device", "server"])
    {
        let (_, [one, mut other]) = devices(["a.txt"]);
        other.settings.options.policy = policy;
        one.write("a.txt", "server");
        let file = File::options().write(true).open(one.path("a.txt"));
        let time = UNIX_EPOCH + Duration::from_secs(1000);
        file.and_then(|file| file.set_modified(time))
            .expect("the time is set");
        one.sync();
        other.write("a.txt", "device");
        let summary = other.sync();
        assert!(
            summary.conflicts.contains("a.txt"),
            "{policy:?}: {summary:?}"
        );
        assert_eq!(other.read("a.txt"), expected, "{policy:?}");

        let listed = other.conflicts();
        assert_eq!(
            listed.len(),
            usize::from(policy == ConflictPolicy::KeepBoth)
        );
        assert_eq!(other.snapshot().len(), 1 + listed.len());
        match policy {
            ConflictPolicy::KeepBoth => assert_eq!(other.read(&listed[0].copy), "device"),
            ConflictPolicy::KeepServer => {
                assert_eq!(other.read(&format!("{TRASH_DIR}/a.txt")), "device")
            }
            // The losing content is kept as a version on the server.
            ConflictPolicy::KeepNewest | ConflictPolicy::KeepLocal => {}
        }
        one.sync();
        assert_eq!(one.snapshot(), other.snapshot(), "{policy:?}");
    }
}

#[test]
fn changes_during_a_run_are_kept() {
    let (server, [one, other]) = devices(["here", "there"]);
    let other = Arc::new(other);
    other.write("here", "server");
    other.write("new/file", "new");
    other.sync();
    one.write("there", "device");
    let file = one.path("here");
    let user = other.clone();
    // The run lists the new folder only after it has compared everything else.
    *server.after_listing.lock() = Some(Box::new(move |_| {
        std::fs::write(file, "device").expect("the file is written");
        user.write("there", "server");
        user.sync();
    }));
    let summary = one.sync();
    assert!(
        ["here", "there"]
            .iter()
            .all(|path| summary.conflicts.contains(*path)),
        "{summary:?}"
    );
    other.sync();
    assert_eq!(one.snapshot(), other.snapshot());
    // The two files, a conflict copy of each, and the new folder with its file.
    assert_eq!(one.snapshot().len(), 6);
}

#[test]
fn changing_ignore_patterns_deletes_nothing() {
    let (_, [one, other]) = devices(["a.log", "b.txt"]);
    one.write(".larderignore", "*.log\n");
    one.sync();
    one.remove("a.log");
    one.sync();
    for _ in 0..2 {
        other.sync();
    }
    assert_eq!(other.read("a.log"), "a.log");
    // A file that is no longer excluded is downloaded again.
    one.write(".larderignore", "");
    one.sync();
    assert_eq!(one.read("a.log"), "a.log");
}

#[test]
fn changing_ignore_patterns_preserves_renames() {
    let (_, [one, other]) = devices(["a", "in/b", "in/deleted"]);
    other.rename("a", "c");
    other.rename("in", "out");
    other.remove("out/deleted");
    other.sync();
    one.write(".larderignore", "*.log\n");
    one.sync();
    other.sync();
    assert_eq!([one.read("c"), one.read("out/b")], ["a", "in/b"]);
    one.remove(".larderignore");
    assert_eq!(one.snapshot(), other.snapshot());
}

#[test]
fn excluded_file_keeps_its_folder_alive() {
    let (_, [mut one, other]) = devices(["in/a"]);
    one.settings.excluded = "*.tmp\n".to_owned();
    one.write("in/b.tmp", "b");
    std::fs::remove_dir_all(other.path("in")).expect("the folder is removed");
    other.sync();
    one.sync();
    assert!(one.path("in/b.tmp").exists() && !one.path("in/a").exists());
}

#[test]
fn locked_file_does_not_block_other_files() {
    let (server, [one, other]) = devices(["a", "b"]);
    let locked = node(&server, "a").id;
    server.locked.lock().push(locked);
    one.write("a", "1");
    one.write("b", "2");
    let summary = one.try_sync().expect("the folder syncs");
    assert_eq!(
        (summary.waiting.len(), summary.failed.len()),
        (1, 0),
        "{summary:?}"
    );
    other.sync();
    assert_eq!([other.read("a"), other.read("b")], ["a", "2"]);
    server.locked.lock().clear();
    one.sync();
    other.sync();
    assert_eq!(other.read("a"), "1");
}

#[test]
fn unsent_mode_change_causes_no_conflict() {
    let (server, [one, other]) = devices(["a", "in/1", "in/2"]);
    let id = |text: &str| node(&server, text).id;
    server.locked.lock().extend(["a", "in"].map(id));
    for (path, mode) in [("a", 0o600), ("in", 0o700)] {
        std::fs::set_permissions(one.path(path), Permissions::from_mode(mode))
            .expect("the mode is changed");
    }
    assert_eq!(one.try_sync().expect("the folder syncs").waiting.len(), 2);
    server.locked.lock().clear();
    other.write("a", "changed");
    other.sync();
    one.rename("in", "out");
    let summary = one.sync();
    assert!(summary.conflicts.is_empty(), "{summary:?}");
    // The folder was renamed as a whole.
    assert_eq!([summary.renamed, summary.deleted], [1, 0]);
    assert_eq!(one.read("a"), "changed");
}

#[test]
fn local_mode_survives_a_failed_download() {
    let (server, [one, other]) = devices(["a"]);
    one.write("a", "changed");
    one.sync();
    std::fs::set_permissions(other.path("a"), Permissions::from_mode(0o600))
        .expect("the mode is changed");
    let lost = server
        .chunks
        .lose(&ChunkId::from_body(b"changed"))
        .expect("the chunk is removed");
    assert_eq!(
        other.try_sync().expect("the server responds").waiting.len(),
        1
    );
    server.chunks.add(lost);
    other.sync();
    assert_eq!(other.read("a"), "changed");
    assert_eq!(
        other
            .path("a")
            .metadata()
            .expect("the file exists")
            .permissions()
            .mode()
            & 0o777,
        0o600
    );
}

#[test]
fn folder_never_overwrites_a_conflict_copy() {
    let (_, [one, other]) = devices(["a/x"]);
    std::fs::remove_dir_all(one.path("a")).expect("the folder is removed");
    one.write("a", "a file");
    one.sync();
    // Simulates a conflict copy left by an earlier conflict.
    other.write("a (conflict from laptop)/y", "y");
    other.write("a/new", "new");
    other.sync();
    let copies = [
        "a (conflict from laptop)/y",
        "a (conflict from laptop 2)/new",
    ];
    assert_eq!(copies.map(|path| other.read(path)), ["y", "new"]);
    assert_eq!(other.read("a"), "a file");
}

#[test]
fn file_purged_before_its_folder_is_restored_is_deleted_locally() {
    let (server, [one, _]) = devices(["in/1", "in/2", "in/3"]);
    let at = (remote_root(&server), name("in"));
    let folder = server
        .lookup(at.0, &at.1)
        .expect("the catalog is readable")
        .expect("the node exists")
        .node
        .id;
    // Purge the existing history first, because otherwise the purge below would delete an old
    // version instead of a file in the folder.
    server.purge(99);
    server.remove(at.0, "in");
    server.purge(1);
    server
        .run(Op::Undelete {
            node: folder,
            to: at,
        })
        .expect("the folder is restored");
    one.sync();
    let remaining = server
        .catalog
        .list(folder, None, 9)
        .expect("the folder is listed");
    assert_eq!(remaining.len(), 2);
    assert_eq!(
        one.path("in")
            .read_dir()
            .expect("the folder is listed")
            .count(),
        2
    );
}

#[test]
fn folder_replaced_by_a_file_keeps_its_new_files() {
    let (_, [one, other]) = devices(["a/x"]);
    std::fs::remove_dir_all(one.path("a")).expect("the folder is removed");
    one.write("a", "a file");
    one.sync();
    other.write("a/new", "new");
    other.sync();
    assert!(other.sync().is_empty());
    assert_eq!(
        [other.read("a"), other.read("a (conflict from laptop)/new")],
        ["a file", "new"]
    );
    assert!(
        !other.path("a (conflict from laptop)/x").exists(),
        "an unchanged file needs no copy"
    );
    one.sync();
    assert_eq!(one.snapshot(), other.snapshot());
}

#[test]
fn reports_names_taken_by_special_files() {
    let (_, [one, other]) = devices([]);
    // The names are taken by sockets, which are not synced.
    let _taken =
        ["a", "folder"].map(|name| UnixListener::bind(one.path(name)).expect("the socket binds"));
    other.write("a", "1");
    other.write("b", "2");
    other.write("folder/c", "3");
    other.sync();
    let summary = one.try_sync().expect("the folder syncs");
    assert_eq!(summary.failed.keys().collect::<Vec<_>>(), ["a", "folder"]);
    assert_eq!(
        (summary.received, summary.received_bytes),
        (1, 1),
        "only b is fetched"
    );
    assert_eq!(one.read("b"), "2");
    other.sync();
    assert_eq!(other.read("a"), "1");
}

#[test]
fn recently_modified_file_is_deferred() {
    let mut device = Device::new(&server());
    device.settings.quiet_period = Duration::from_secs(3600);
    device.write("a", "half");
    let preview = device.open().preview().expect("the folders are compared");
    assert_eq!(preview.busy_files, 1);
    let summary = device.try_sync().expect("the folder syncs");
    assert_eq!((summary.waiting.len(), summary.sent), (1, 0));
    device.settings.quiet_period = Duration::ZERO;
    assert_eq!(device.sync().sent, 1);
}

#[test]
fn file_being_written_is_not_replaced() {
    let (_, [mut one, other]) = devices(["changed", "folder/in"]);
    ["changed", "new"]
        .into_iter()
        .for_each(|path| other.write(path, "there"));
    other.remove("folder/in");
    other.sync();
    std::fs::remove_dir_all(one.path("folder")).expect("the folder is removed");
    let written = ["changed", "new", "folder"];
    written.into_iter().for_each(|path| one.write(path, "half"));
    one.settings.quiet_period = Duration::from_secs(3600);
    let summary = one.try_sync().expect("the folder syncs");
    assert!(summary.failed.is_empty(), "{summary:?}");
    assert_eq!((summary.waiting.len(), summary.received_bytes), (3, 0));
    assert_eq!(written.map(|path| one.read(path)), ["half"; 3]);
    one.settings.quiet_period = Duration::ZERO;
    one.sync();
    other.sync();
    assert_eq!(one.snapshot(), other.snapshot());
}

#[test]
fn file_open_for_writing_is_deferred() {
    let device = Device::new(&server());
    let mut video = File::create(device.path("film")).expect("the file is created");
    video.write_all(b"half").expect("the data is written");
    device.write("other", "complete");
    let summary = device.try_sync().expect("the folder syncs");
    assert_eq!(
        (summary.waiting.keys().collect::<Vec<_>>(), summary.sent),
        (vec![&"film".to_owned()], 1)
    );
    drop(video);
    assert_eq!(device.sync().sent, 1);
}
