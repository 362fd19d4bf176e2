//! Tests files that are open for writing, and databases with their journals.

use super::{Device, devices, node, remote_root};
use larder_core::{ErrorKind, NodeKind, SECOND_NS, Timestamp};
use larder_drive::Clock;
use larder_sync::conflict::Keep;
use larder_sync::folder::FolderConflict;
use larder_testkit::Request;
use std::fs::File;
use std::io::Write;
use std::sync::Arc;

fn open(device: &Device, path: &str) -> File {
    File::options()
        .append(true)
        .open(device.path(path))
        .expect("the file opens")
}

/// Syncs, and returns the paths that are left for a later run.
fn waiting(device: &Device) -> Vec<String> {
    let summary = device.try_sync().expect("the folder syncs");
    assert!(summary.failed.is_empty(), "{summary:?}");
    summary.waiting.into_keys().collect()
}

fn only_conflict(device: &Device) -> FolderConflict {
    let mut conflicts = device.conflicts();
    assert_eq!(conflicts.len(), 1, "{conflicts:?}");
    conflicts.remove(0)
}

/// Returns the contents of a database and its log, which are empty for a missing file.
fn database(device: &Device, path: &str) -> [String; 2] {
    ["", "-wal"].map(|suffix| {
        std::fs::read_to_string(device.path(&format!("{path}{suffix}"))).unwrap_or_default()
    })
}

fn let_files_settle(device: &mut Device) {
    device.clock = Clock::manual(Timestamp(device.clock.now().0 + 60 * SECOND_NS));
}

#[test]
fn open_files_are_replaced_or_deleted_only_once_they_are_closed() {
    let (_, [one, other]) = devices(["idle", "in/deleted", "written"]);
    let mut files = ["idle", "in/deleted", "written"].map(|path| open(&one, path));
    other.write("idle", "theirs");
    other.write("written", "theirs");
    std::fs::remove_dir_all(other.path("in")).expect("the folder is removed");
    other.sync();

    assert_eq!(
        one.open()
            .preview()
            .expect("the folders are compared")
            .busy_files,
        3
    );
    assert_eq!(waiting(&one), ["idle", "in/deleted", "written"]);
    files[2].write_all(b" late").expect("the file is written");
    drop(files);

    one.sync();
    assert_eq!([one.read("idle"), one.read("written")], ["theirs"; 2]);
    assert_eq!(one.read(&only_conflict(&one).copy), "written late");
    assert!(!one.path("in").exists());
}

#[test]
fn a_moved_file_stays_on_the_server_while_its_new_path_waits() {
    let (_, [mut one, other]) = devices(["in/moved", "target"]);
    let file = open(&one, "in/moved");
    std::fs::rename(one.path("in/moved"), one.path("target")).expect("the file is moved");
    std::fs::remove_dir(one.path("in")).expect("the folder is removed");
    other.remove("target");
    other.sync();

    let_files_settle(&mut one);
    assert_eq!(waiting(&one), ["target"]);
    other.sync();
    assert_eq!(other.read("in/moved"), "in/moved");

    drop(file);
    one.sync();
    other.sync();
    assert_eq!(other.read("target"), "in/moved");
    assert!(!other.path("in").exists());
}

#[test]
fn a_file_that_is_opened_during_a_round_stays() {
    let (server, [one, other]) = devices(["deleted", "replaced"]);
    other.remove("deleted");
    other.write("replaced", "theirs");
    other.sync();

    // A round uploads after it has planned, and before it changes local files.
    one.write("new", "new");
    let paths = ["deleted", "replaced"].map(|path| one.path(path));
    let mut files = Vec::new();
    *server.fault.lock() = Some(Box::new(move |request| {
        if matches!(request, Request::Entry(_)) {
            files.extend(
                paths
                    .iter()
                    .map(|path| File::options().write(true).open(path)),
            );
        }
        Ok(())
    }));
    assert_eq!(waiting(&one), ["deleted", "replaced"]);
    assert_eq!(
        [one.read("deleted"), one.read("replaced")],
        ["deleted", "replaced"]
    );
}

#[test]
fn a_settled_open_database_is_sent_unless_its_journal_is_live() {
    let (_, [mut one, other]) = devices(["db"]);
    let _database = open(&one, "db");
    one.write("db", "changed");
    one.write("db-journal", larder_drive::database::JOURNAL_MAGIC);
    let_files_settle(&mut one);
    assert_eq!(waiting(&one), ["db"]);
    assert_eq!(other.sync().received, 0);

    one.write("db-journal", [0; 512]);
    assert_eq!(one.sync().sent, 1);
    other.sync();
    assert_eq!(other.read("db"), "changed");
}

#[test]
fn a_conflict_keeps_each_log_with_its_database() {
    let changes = [["changed", ""], ["db", "rows"], ["db", "other rows"]];
    for (ours, theirs) in [(0, 1), (1, 0), (1, 2)].map(|(a, b)| (changes[a], changes[b])) {
        let (_, [one, other]) = devices(["db"]);
        for (device, contents) in [(&other, theirs), (&one, ours)] {
            for (path, content) in ["db", "db-wal"].into_iter().zip(contents) {
                if !["db", ""].contains(&content) {
                    device.write(path, content);
                }
            }
            device.open().preview().expect("the folders are compared");
            device.sync();
        }
        other.sync();
        let conflict = only_conflict(&other);
        assert_eq!(database(&other, "db"), theirs);
        assert_eq!(database(&other, &conflict.copy), ours);
        assert_eq!(one.snapshot(), other.snapshot());

        let keep_copy = || other.resolve(&conflict, Keep::Copy);
        let file = open(&other, "db");
        assert_eq!(
            keep_copy().map_err(|error| error.kind()),
            Err(ErrorKind::Locked)
        );
        drop(file);
        drop(super::CHILD_PROCESS.lock());
        keep_copy().expect("the conflict is resolved");
        other.sync();
        one.sync();
        assert_eq!(database(&one, "db"), ours);
        assert_eq!(database(&one, &conflict.copy), ["", ""]);
    }
}

#[test]
fn a_log_that_arrives_during_an_upload_causes_a_conflict() {
    let (server, [one, _]) = devices(["db"]);
    one.write("db", "SQLite format 3\0 ours");
    let (folder, before) = (remote_root(&server), node(&server, "db"));
    let root = before.manifest_root().cloned().expect("it is a file");
    let mut race = Some((Arc::clone(&server), root));
    *server.fault.lock() = Some(Box::new(move |request| {
        if matches!(request, Request::Chunks)
            && let Some((server, root)) = race.take()
        {
            server.run(larder_store::Op::SetContent {
                node: server.create(folder, "db-wal", NodeKind::File),
                root,
                mtime: Timestamp(1),
                interim: None,
                base: None,
            })?;
        }
        Ok(())
    }));

    assert_eq!(one.sync().conflicts.len(), 1);
    assert_eq!(node(&server, "db").content, before.content);
}

#[test]
fn a_checkpoint_removes_the_log_even_if_deletions_are_kept() {
    let (_, [mut one, mut other]) = devices(["db", "db-wal"]);
    one.settings.options.sync_deletions = false;
    other.settings.options.sync_deletions = false;
    one.write("db", "with the rows");
    one.remove("db-wal");
    one.sync_as_previewed();
    other.sync_as_previewed();
    assert_eq!(database(&other, "db"), ["with the rows", ""]);
}

#[test]
fn rows_in_a_log_keep_a_deleted_or_renamed_database() {
    for (is_renamed, is_log_first) in [(false, false), (false, true), (true, false), (true, true)] {
        let (_, [one, other]) = devices(["db", "unrelated"]);
        one.write("db-wal", "rows");
        if is_renamed {
            other.rename("db", "renamed");
        } else {
            other.remove("db");
        }
        if is_log_first {
            one.sync();
        }
        for device in [&other, &one, &other] {
            device.sync();
        }
        for device in [&one, &other] {
            assert_eq!(database(device, "db"), ["db", "rows"]);
            let conflicts = device.conflicts();
            let paths: Vec<_> = conflicts.iter().map(|found| found.path.as_str()).collect();
            assert_eq!(
                paths,
                ["db"],
                "renamed: {is_renamed}, log first: {is_log_first}"
            );
        }
    }
}

#[test]
fn a_document_that_is_named_like_a_journal_is_synced_on_its_own() {
    let (_, [one, other]) = devices(["travel", "travel-journal"]);
    one.write("travel", "plans");
    other.write("travel-journal", "diary");
    for device in [&one, &other, &one] {
        assert!(device.sync().conflicts.is_empty());
    }
    assert_eq!(
        [other.read("travel"), one.read("travel-journal")],
        ["plans", "diary"]
    );
}

#[test]
fn an_excluded_log_holds_back_its_database() {
    let (_, [mut one, other]) = devices([]);
    one.settings.excluded = "*-wal".to_owned();
    one.write("db", "SQLite format 3\0");
    one.sync();
    other.sync();
    other.write("db", "theirs");
    other.sync();

    one.write("db-wal", "rows");
    assert_eq!(waiting(&one), ["db"]);
    assert_eq!(database(&one, "db"), ["SQLite format 3\0", "rows"]);
}

#[test]
fn keeping_a_copy_spares_a_document_that_is_named_like_a_journal() {
    let (_, [one, other]) = devices(["travel"]);
    for (device, text) in [(&other, "theirs"), (&one, "ours")] {
        device.write("travel", text);
        device.sync();
    }
    one.write("travel-journal", "diary");
    one.resolve(&only_conflict(&one), Keep::Copy)
        .expect("the conflict is resolved");
    assert_eq!(
        [one.read("travel"), one.read("travel-journal")],
        ["ours", "diary"]
    );
}
