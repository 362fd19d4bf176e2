//! Tests the object store in a directory.

use crate::objects::check_conformance;
use bytes::Bytes;
use larder_backends::directory::Directory;
use larder_core::stop::Stop;
use larder_core::{ErrorKind, Result};
use larder_store::log::backup::ObjectStore;
use larder_testkit::backup_loss::{Damage, ServerState, check_each_object};
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tempfile::TempDir;

/// Returns a store, its path, and the temporary directory that contains it.
fn create() -> (Directory, PathBuf, TempDir) {
    let scratch = tempfile::tempdir().expect("the folder is created");
    let path = scratch.path().join("backup");
    let marker = Directory::create(&path, [1; 8]).expect("the store is created");
    assert_eq!(
        Directory::find_marker(&path)
            .expect("the folder is read")
            .as_ref(),
        Some(&marker)
    );
    (Directory::new(&path, &marker), path, scratch)
}

fn entry_count(path: &Path) -> usize {
    fs::read_dir(path).map_or(0, Iterator::count)
}

#[test]
fn put_get_range_and_delete() -> Result<()> {
    check_conformance(&create().0)
}

#[test]
fn running_server_heals_each_lost_file() {
    let (store, _, _scratch) = create();
    check_each_object(Arc::new(store), Damage::Lose, ServerState::Running);
}

#[test]
fn restore_is_complete_or_names_each_corrupt_file() {
    let (store, _, _scratch) = create();
    check_each_object(Arc::new(store), Damage::Corrupt, ServerState::Gone);
}

#[test]
fn absent_or_foreign_disk_is_neither_empty_nor_written_to() -> Result<()> {
    let (store, path, scratch) = create();
    store.put("state/1", "kept".into())?;
    let unplugged = scratch.path().join("unplugged");
    fs::rename(&path, &unplugged).expect("the folder is moved");
    let assert_unavailable = |entries: usize| {
        for result in [
            store.get("state/1", None).map(drop),
            store.put("a/b", "x".into()),
            store.delete("a"),
        ] {
            assert_eq!(
                result.expect_err("the disk is absent").kind(),
                ErrorKind::Unavailable
            );
        }
        assert_eq!(entry_count(&path), entries);
    };
    assert_unavailable(0);
    fs::create_dir(&path).expect("the mount point is created");
    assert_unavailable(0);
    Directory::create(&path, [2; 8])?;
    assert_unavailable(1);

    fs::remove_dir_all(&path)
        .and_then(|()| fs::rename(&unplugged, &path))
        .expect("the folder is moved back");
    assert_eq!(store.get("state/1", None)?, Some("kept".into()));
    Ok(())
}

#[test]
fn concurrent_writers_never_expose_a_partial_object() {
    let (store, path, _scratch) = create();
    let bodies = [1, 2, 3].map(|byte| Bytes::from(vec![byte; 100_000 * usize::from(byte)]));
    std::thread::scope(|scope| {
        for body in &bodies {
            scope.spawn(|| {
                for _ in 0..5 {
                    store
                        .put("a/b/c", body.clone())
                        .expect("the object is stored");
                    let found = store.get("a/b/c", None).expect("the object is read");
                    assert!(found.is_some_and(|found| bodies.contains(&found)));
                }
            });
        }
    });
    assert_eq!(entry_count(&path.join("a/b")), 1);
}

#[test]
fn failed_write_is_transient_and_leaves_nothing_behind() -> Result<()> {
    let (store, path, _scratch) = create();
    store.put("a/b/c", "x".into())?;
    assert_eq!(
        store
            .put("a/b", "x".into())
            .expect_err("it is a folder")
            .kind(),
        ErrorKind::Unavailable
    );
    assert_eq!(entry_count(&path.join("a")), 1);
    Ok(())
}

#[test]
fn symlinks_are_not_followed() {
    let (store, path, scratch) = create();
    std::os::unix::fs::symlink(scratch.path(), path.join("log")).expect("the link is created");
    assert!(store.put("log/1", "x".into()).is_err());
    assert_eq!(entry_count(scratch.path()), 1);
}

/// Opening a FIFO blocks until it has a writer, like a call on a network share whose server is
/// down.
#[test]
fn call_on_a_hung_file_system_can_be_canceled() {
    let (store, path, _scratch) = create();
    let fifo = path.join("hung");
    rustix::fs::mkfifoat(rustix::fs::CWD, &fifo, rustix::fs::Mode::RWXU)
        .expect("the FIFO is created");
    let stop = Stop::new();
    std::thread::scope(|scope| {
        let call = scope.spawn(|| stop.scope(|| store.get("hung", None)));
        // The outcome is the same if the call has not started by then.
        stop.pause(std::time::Duration::from_millis(100));
        stop.set();
        let error = call
            .join()
            .expect("no panic")
            .expect_err("the call never completes");
        assert!(error.to_string().contains("canceled"), "{error}");
    });
    fs::File::options()
        .read(true)
        .write(true)
        .open(fifo)
        .expect("the blocked thread is released");
}
