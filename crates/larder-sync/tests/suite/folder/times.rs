//! Tests that folders have the same mtime on both sides, and that a sync run never changes a
//! folder's mtime as a side effect.

use super::{Device, devices, node};
use larder_core::{Error, ErrorKind};
use larder_testkit::Request;
use std::fs::File;
use std::os::unix::fs::MetadataExt;
use std::time::{Duration, UNIX_EPOCH};

/// Sets a folder's mtime, as a user would.
pub(super) fn set_mtime(device: &Device, path: &str, secs: u64) {
    let folder = File::open(device.path(path)).expect("the folder opens");
    folder
        .set_modified(UNIX_EPOCH + Duration::from_secs(secs))
        .expect("the time is set");
}

/// Returns a folder's mtime in nanoseconds.
pub(super) fn mtime_ns(device: &Device, path: &str) -> i64 {
    let metadata = device.path(path).metadata().expect("the file exists");
    metadata.mtime() * 1_000_000_000 + metadata.mtime_nsec()
}

#[test]
fn folder_mtimes_sync_in_both_directions() {
    let (server, [one, other]) = devices(["in/deeper/a"]);
    set_mtime(&one, "in/deeper", 1000);
    set_mtime(&other, "in", 2000);
    for device in [&one, &other, &one] {
        device.sync();
    }
    for device in [&one, &other] {
        assert_eq!(
            ["in", "in/deeper"].map(|path| mtime_ns(device, path)),
            [2000, 1000].map(|s| s * 1_000_000_000)
        );
    }
    // A changed folder's mtime is synced together with the change.
    one.write("in/deeper/b", "b");
    let changed = mtime_ns(&one, "in/deeper");
    one.sync();
    assert_eq!(node(&server, "in").mtime.0, mtime_ns(&one, "in"));
    other.sync();
    assert_eq!(
        [&one, &other].map(|device| mtime_ns(device, "in/deeper")),
        [changed; 2]
    );
    // Neither device echoes the other's changes back to the server.
    for device in [&one, &other, &one, &other] {
        let before = server.request_count();
        assert!(device.sync().is_empty());
        // One request each for the project, the folder and the change feed.
        assert_eq!(server.request_count() - before, 3);
    }
}

#[test]
fn applying_changes_preserves_the_folder_mtime() {
    let (_, [one, other]) = devices(["in/changed", "in/deleted", "in/renamed"]);
    one.write("in/changed", "new");
    one.write("in/new/a", "a");
    one.remove("in/deleted");
    one.rename("in/renamed", "in/new/b");
    for device in [&one, &other] {
        set_mtime(device, "in", 1000);
    }
    for device in [&one, &other, &one] {
        device.sync();
        assert_eq!(mtime_ns(device, "in"), 1_000_000_000_000);
    }
    assert_eq!(one.snapshot(), other.snapshot());
}

#[test]
fn newest_folder_mtime_wins() {
    let (_, [one, other]) = devices(["in/a"]);
    set_mtime(&one, "in", 2000);
    set_mtime(&other, "in", 1000);
    for device in [&one, &other] {
        let summary = device.sync();
        assert!(summary.conflicts.is_empty(), "{summary:?}");
        assert_eq!(mtime_ns(device, "in"), 2_000_000_000_000);
    }
}

#[test]
fn file_created_during_a_run_updates_the_folder_mtime() {
    let (server, [one, other]) = devices(["in/a"]);
    set_mtime(&one, "in", 1000);
    one.sync();
    other.write("in/b", "b");
    other.sync();
    one.write("c", "c");
    // The user adds this file after the run has compared the folder, but before the run downloads
    // `b`.
    let late = one.path("in/late");
    *server.after_push.lock() = Some(Box::new(move |_| {
        std::fs::write(late, "late").expect("the file is written")
    }));
    one.sync();
    let changed = mtime_ns(&one, "in");
    assert!(changed > mtime_ns(&other, "in"));
    other.sync();
    assert_eq!(other.read("in/late"), "late");
    assert_eq!(
        [&one, &other].map(|device| mtime_ns(device, "in")),
        [changed; 2]
    );
}

#[test]
fn folder_mtime_is_retried_once_the_server_has_space() {
    let (server, [one, other]) = devices(["in/a"]);
    for (secs, kind) in [(1000, ErrorKind::QuotaExceeded), (2000, ErrorKind::NoSpace)] {
        set_mtime(&one, "in", secs);
        *server.fault.lock() = Some(Box::new(move |request: Request<'_>| match request {
            Request::Entry(_) => Err(Error::new(kind, "full")),
            _ => Ok(()),
        }));
        one.sync();
        *server.fault.lock() = None;
        one.sync();
        other.sync();
        assert_eq!(mtime_ns(&other, "in"), secs as i64 * 1_000_000_000);
    }
}
