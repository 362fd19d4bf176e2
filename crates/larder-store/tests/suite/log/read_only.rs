//! Tests opening a store without writing to it.

use super::fixture::{
    copy_dir, flip_bit, log_deps, log_deps_for_boot, noise, open, put, set, snapshot, value,
};
use larder_core::{ChunkId, ErrorKind};
use larder_store::ChunkStore;
use larder_store::log::LogStore;
use std::fs;
use std::path::Path;
use tempfile::TempDir;

/// Returns a closed store with several segments, and the ids of its chunks.
fn closed_store() -> (TempDir, Vec<ChunkId>) {
    let folder = tempfile::tempdir().expect("the folder is created");
    let store = open(folder.path());
    let ids = (0..40)
        .map(|seed| put(&store, &noise(seed, 100_000)))
        .collect();
    set(&store, "last", Some(b"value"));
    store.close().expect("the store closes");
    (folder, ids)
}

#[test]
fn everything_is_readable_and_nothing_changes() {
    let (folder, ids) = closed_store();
    let before = snapshot(folder.path());
    for deps in [log_deps(), log_deps_for_boot("another machine")] {
        let scratch = tempfile::tempdir().expect("the folder is created");
        let store = LogStore::open_read_only(folder.path(), scratch.path(), &deps)
            .expect("the store opens");
        store.check_complete().expect("nothing is missing");
        assert!(ids.iter().all(|id| store.get(id).is_ok()));
        assert_eq!(value(&store, "last").as_deref(), Some(&b"value"[..]));
        set(&store, "last", None);
        store.close().expect("the store closes");
        assert!(snapshot(folder.path()) == before);
    }
}

#[test]
fn missing_segments_are_skipped_and_reported() {
    for lost in ["00000001", "00000002", "00000004"] {
        let (folder, ids) = closed_store();
        fs::remove_file(folder.path().join("segments").join(lost)).expect("the segment exists");
        let scratch = tempfile::tempdir().expect("the folder is created");
        let store =
            LogStore::open_read_only(folder.path(), scratch.path(), &log_deps()).expect(lost);
        assert_eq!(
            store.check_complete().expect_err(lost).kind(),
            ErrorKind::Corrupt
        );
        let readable = ids.iter().filter(|id| store.get(id).is_ok()).count();
        assert!(
            (29..40).contains(&readable),
            "{readable} chunks without {lost}"
        );
    }
}

#[test]
fn store_in_use_is_rejected() {
    let (folder, _) = closed_store();
    let _writer = open(folder.path());
    let scratch = tempfile::tempdir().expect("the folder is created");
    let opened = LogStore::open_read_only(folder.path(), scratch.path(), &log_deps());
    assert_eq!(
        opened.err().map(|error| error.kind()),
        Some(ErrorKind::Conflict)
    );
}

/// Opens `folder` as another machine would. Returns whether the log is complete, and the number of
/// readable chunks.
fn salvage(folder: &Path, ids: &[ChunkId]) -> (bool, usize) {
    let scratch = tempfile::tempdir().expect("the folder is created");
    let deps = log_deps_for_boot("another machine");
    let store = LogStore::open_read_only(folder, scratch.path(), &deps).expect("the store opens");
    let outcome = (
        store.check_complete().is_ok(),
        ids.iter().filter(|id| store.get(id).is_ok()).count(),
    );
    store.close().expect("the store closes");
    outcome
}

/// Replacements for a deleted file: an empty file, zeros, and files that cannot be read or opened.
const REPLACEMENTS: [fn(&Path) -> std::io::Result<()>; 4] = [
    |path| fs::write(path, b""),
    |path| fs::write(path, [0; 100_000]),
    |path| fs::create_dir(path),
    |path| std::os::unix::fs::symlink(path, path),
];

#[test]
fn unusable_segments_are_skipped_and_reported() {
    for lost in ["00000001", "00000002", "00000004"] {
        for (case, replace) in REPLACEMENTS.iter().enumerate() {
            let (folder, ids) = closed_store();
            let path = folder.path().join("segments").join(lost);
            fs::remove_file(&path)
                .and_then(|()| replace(&path))
                .expect("the segment is replaced");
            let outcome = salvage(folder.path(), &ids);
            assert!(
                matches!(outcome, (false, 29..40)),
                "{lost}, case {case}: {outcome:?}"
            );
        }
    }
}

#[test]
fn superblock_is_not_needed() {
    for replace in REPLACEMENTS {
        let (folder, ids) = closed_store();
        let path = folder.path().join("superblock");
        fs::remove_file(&path).expect("the superblock exists");
        assert_eq!(salvage(folder.path(), &ids), (true, 40));
        replace(&path).expect("the superblock is replaced");
        assert_eq!(salvage(folder.path(), &ids), (true, 40));
    }
}

#[test]
fn records_ignored_after_a_crash_are_reported() {
    for (damaged, expected) in [(1, (false, 1)), (2, (true, 2))] {
        let [folder, crashed] =
            [(); 2].map(|()| tempfile::tempdir().expect("the folder is created"));
        let store = open(folder.path());
        let ids = [0, 1, 2].map(|seed| put(&store, &noise(seed, 10_000)));
        store.sync().expect("the log is synced");
        copy_dir(folder.path(), crashed.path());
        flip_bit(crashed.path(), &noise(damaged, 10_000)[..32], 0);
        assert_eq!(salvage(crashed.path(), &ids), expected);
    }
}
