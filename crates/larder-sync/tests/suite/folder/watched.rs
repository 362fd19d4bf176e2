//! Tests incremental sync runs, which compare only the local folders that the watcher reported as
//! changed.

use super::times::{mtime_ns, set_mtime};
use super::{Device, devices, name, node};
use larder_core::{Error, Timestamp};
use larder_drive::Clock;
use larder_sync::ChangedFolders;
use larder_sync::folder::{FolderSync, SyncSummary, TIMES_DELAY};
use larder_testkit::{Random, Request};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

/// Starts watching a device's folder and runs one full comparison.
fn start_watching(device: &Device) -> FolderSync {
    let sync = device.open();
    sync.watcher();
    run(&sync, ChangedFolders::All);
    sync
}

/// Returns a `ChangedFolders` that lists the folders at `paths`.
fn changed<const N: usize>(device: &Device, paths: [&str; N]) -> ChangedFolders {
    ChangedFolders::Some(paths.into_iter().map(|path| device.path(path)).collect())
}

fn run(sync: &FolderSync, changed: ChangedFolders) -> SyncSummary {
    let summary = sync.run(changed, &|_| {}).expect("the folder syncs");
    assert!(summary.failed.is_empty(), "{summary:?}");
    summary
}

#[test]
fn run_scans_only_changed_and_new_folders() {
    let (_, [one, other]) = devices(["a/x", "b/y"]);
    let sync = start_watching(&one);
    for path in ["a/x", "a/new/deeper/z", "b/y"] {
        one.write(path, "changed");
    }
    run(&sync, changed(&one, ["a"]));
    other.sync();
    assert_eq!(
        ["a/x", "a/new/deeper/z", "b/y"].map(|path| other.read(path)),
        ["changed", "changed", "b/y"]
    );
    run(&sync, ChangedFolders::All);
    other.sync();
    assert_eq!(one.snapshot(), other.snapshot());
}

#[test]
fn unresolved_differences_are_rescanned_in_later_runs() {
    let (_, [mut one, _]) = devices(["a/x", "b/y"]);
    one.settings.options.sync_deletions = false;
    one.settings.quiet_period = Duration::from_secs(3600);
    let sync = start_watching(&one);
    one.remove("a/x");
    one.write("b/y", "half");
    for changed in [
        changed(&one, ["a", "b"]),
        changed(&one, []),
        changed(&one, []),
    ] {
        let summary = run(&sync, changed);
        assert_eq!(
            (summary.kept, summary.waiting.len(), summary.sent),
            (1, 1, 0)
        );
    }
}

#[test]
fn file_with_a_future_timestamp_is_not_deferred() {
    let (_, [mut one, other]) = devices(["a"]);
    one.settings.quiet_period = Duration::from_secs(1);
    one.write("a", "changed");
    // The clock is set back by an hour.
    let behind_ns = 3_600_000_000_000;
    one.clock = Clock::manual(Timestamp(Clock::system().now().0 - behind_ns));
    one.sync();
    other.sync();
    assert_eq!(other.read("a"), "changed");
}

#[test]
fn unreported_local_change_is_kept() {
    let (_, [one, other]) = devices(["in/a", "in/deleted"]);
    let sync = start_watching(&one);
    for path in ["in/a", "in/new", "in/deleted"] {
        one.write(path, "here");
    }
    for path in ["in/a", "in/new"] {
        other.write(path, "there");
    }
    other.remove("in/deleted");
    other.sync();
    let summary = run(&sync, changed(&one, []));
    assert_eq!(
        summary.conflicts.iter().collect::<Vec<_>>(),
        ["in/a", "in/new"]
    );
    assert_eq!(one.read("in/deleted"), "here");
    other.sync();
    assert_eq!(one.snapshot(), other.snapshot());
    assert_eq!(one.snapshot().len(), 6);
}

#[test]
fn detects_a_rename_when_only_the_source_was_reported() {
    let (_, [one, other]) = devices(["a/x", "b/y"]);
    let sync = start_watching(&one);
    one.rename("a/x", "b/x");
    let summary = run(&sync, changed(&one, ["a"]));
    assert_eq!(
        [summary.renamed, summary.deleted, summary.sent_bytes],
        [1, 0, 0]
    );
    other.sync();
    assert_eq!(one.snapshot(), other.snapshot());
}

#[test]
fn changing_a_hard_linked_file_triggers_one_full_scan() {
    const OTHER_FOLDERS: [&str; 3] = ["c", "d", "e"];
    let (server, [one, other]) = devices(["a/x", "b/y", "c/z", "d/z", "e/z"]);
    std::fs::hard_link(one.path("a/x"), one.path("b/x")).expect("the link is created");
    one.sync();
    let sync = start_watching(&one);
    one.write("a/x", "changed");
    // These files are created after the first comparison, so only a second full scan would find
    // them.
    let late = OTHER_FOLDERS.map(|folder| one.path(&format!("{folder}/late")));
    *server.fault.lock() = Some(Box::new(move |request: Request<'_>| {
        if matches!(request, Request::Entry(_)) {
            late.iter()
                .for_each(|file| std::fs::write(file, "late").expect("the file is written"));
        }
        Ok(())
    }));
    run(&sync, changed(&one, ["a"]));
    *server.fault.lock() = None;
    let count_synced = || {
        other.sync();
        OTHER_FOLDERS
            .into_iter()
            .filter(|folder| other.path(&format!("{folder}/late")).exists())
            .count()
    };
    assert_eq!(count_synced(), 0, "folders were rescanned");
    assert_eq!(
        ["a/x", "b/x"].map(|path| other.read(path)),
        ["changed", "changed"]
    );
    run(&sync, changed(&one, OTHER_FOLDERS));
    assert_eq!(count_synced(), OTHER_FOLDERS.len());
}

#[test]
fn folder_mtime_survives_a_failed_run() {
    let (server, [mut one, other]) = devices(["in/a"]);
    one.clock = Clock::manual(Clock::system().now());
    let sync = start_watching(&one);
    set_mtime(&one, "in", 1000);
    // The server stops responding while the folders are being compared.
    *server.expired_cursor.lock() = sync.cursor();
    let mut requests = 0;
    *server.fault.lock() = Some(Box::new(move |_: Request<'_>| {
        requests += 1;
        if requests > 1 {
            Err(Error::unavailable("the server"))
        } else {
            Ok(())
        }
    }));
    assert!(sync.run(changed(&one, ["in"]), &|_| {}).is_err());
    *server.expired_cursor.lock() = None;
    *server.fault.lock() = None;
    run(&sync, changed(&one, []));
    assert!(sync.has_pending_times());
    one.clock.advance(TIMES_DELAY.as_nanos() as i64);
    run(&sync, changed(&one, []));
    assert!(!sync.has_pending_times());
    other.sync();
    assert_eq!(mtime_ns(&other, "in"), 1_000_000_000_000);
}

#[test]
fn temporary_files_cause_at_most_one_commit_every_30_seconds() {
    let (server, [mut one, other]) = devices(["in/a"]);
    one.clock = Clock::manual(Clock::system().now());
    let sync = start_watching(&one);
    let commits = Arc::new(AtomicUsize::new(0));
    let counter = commits.clone();
    *server.fault.lock() = Some(Box::new(move |request: Request<'_>| {
        counter.fetch_add(
            usize::from(matches!(request, Request::Entry(_))),
            Ordering::Relaxed,
        );
        Ok(())
    }));
    // A file that is created and deleted between two runs leaves only a new folder mtime behind.
    let touch_folder = |secs| set_mtime(&one, "in", secs);
    for secs in 1..=100 {
        touch_folder(secs);
        run(&sync, changed(&one, ["in"]));
        one.clock.advance(1_000_000_000);
    }
    assert_eq!(commits.load(Ordering::Relaxed), 3);

    // The folder's mtime is not delayed if a file is uploaded anyway.
    one.write("in/a", "changed");
    touch_folder(200);
    run(&sync, changed(&one, ["in"]));
    other.sync();
    assert_eq!(
        (other.read("in/a").as_str(), mtime_ns(&other, "in")),
        ("changed", 200_000_000_000)
    );

    // Without the watcher, the next run sends the delayed mtime.
    touch_folder(300);
    run(&sync, changed(&one, ["in"]));
    assert!(sync.has_pending_times());
    drop(sync);
    one.sync();
    other.sync();
    assert_eq!(mtime_ns(&other, "in"), 300_000_000_000);
}

/// Runs until no transfer is left in the background.
pub(super) fn finish_transfers(sync: &FolderSync) {
    while !run(sync, ChangedFolders::All).transferring.is_empty() {
        let changed = sync.watcher().changes().wait(Duration::from_secs(60));
        assert!(changed.is_some(), "a finished transfer starts a run");
    }
}

#[test]
fn a_large_download_holds_up_only_the_changes_that_may_depend_on_it() {
    for (large, neighbor) in [("a/video.mp4", "theirs"), ("a/objects.pack", "a/refs/x")] {
        let (server, [one, other]) = devices(["a/refs/x", "b/y", "b/z"]);
        let sync = start_watching(&one);
        sync.transfer_in_background().expect("the threads start");

        let content = Random::new(1).bytes(5 << 20);
        std::fs::write(other.path(large), &content).expect("the file is written");
        other.write("a/refs/x", "theirs");
        other.write("b/y", "theirs");
        other.sync();
        let file = server.lookup(node(&server, "a").id, &name(&large[2..]));
        let file = file.expect("it is read").expect("it exists").node;
        server
            .chunks
            .hold(&[file.manifest_root().expect("it is a file").extents[0].id]);

        one.write("b/z", "ours");
        let summary = run(&sync, ChangedFolders::All);
        assert_eq!(
            (summary.sent, summary.transferring),
            (1, [large.to_owned()].into())
        );
        assert_eq!(
            [one.read("a/refs/x"), one.read("b/y")],
            [neighbor, "theirs"]
        );
        assert!(!one.path(large).exists());

        server.chunks.release();
        finish_transfers(&sync);
        assert!(std::fs::read(one.path(large)).ok() == Some(content));
        assert_eq!(one.read("a/refs/x"), "theirs");
    }
}

#[test]
fn a_file_that_changes_during_its_background_upload_arrives_in_its_last_version() {
    let (_, [one, other]) = devices(["x"]);
    let sync = start_watching(&one);
    sync.transfer_in_background().expect("the threads start");

    let versions = [1, 2].map(|seed| Random::new(seed).bytes(5 << 20));
    for content in &versions {
        std::fs::write(one.path("video.mp4"), content).expect("the file is written");
        run(&sync, ChangedFolders::All);
    }
    finish_transfers(&sync);

    other.sync();
    assert!(std::fs::read(other.path("video.mp4")).expect("it has arrived") == versions[1]);
}

#[test]
fn a_file_that_changes_before_its_download_is_in_place_is_not_downloaded_twice() {
    let (server, [one, other]) = devices(["x"]);
    let sync = start_watching(&one);
    sync.transfer_in_background().expect("the threads start");
    let mut content = Random::new(1).bytes(5 << 20);
    std::fs::write(other.path("video.mp4"), &content).expect("the file is written");
    other.sync();
    run(&sync, ChangedFolders::All);
    assert!(
        sync.watcher()
            .changes()
            .wait(Duration::from_secs(60))
            .is_some()
    );

    content.insert(0, 7);
    std::fs::write(other.path("video.mp4"), &content).expect("the file is written");
    other.sync();
    finish_transfers(&sync);

    assert!(std::fs::read(one.path("video.mp4")).ok() == Some(content));
    let file = node(&server, "video.mp4");
    let chunk_count = file.manifest_root().expect("it is a file").extents.len();
    assert!(server.chunks.sent() <= chunk_count + 4);
}
