//! A store keeps its content after a clean close, after `kill -9`, and after losing its index.

use super::fixture::*;
use larder_core::{ChunkId, ErrorKind, Timestamp};
use larder_store::ChunkStore;
use larder_store::kv::{Kv, WriteBatch};
use larder_store::log::{LogSettings, LogStore};
use std::path::Path;
use std::sync::Arc;

/// Number of short values that are written in one batch. They repeat, so that the batch is
/// compressed.
const SHORT_VALUES: u64 = 300;

fn fill(store: &Arc<LogStore>, count: u64) {
    for i in 0..count {
        put(store, &noise(i, 3000 + (i as usize * 997) % 40_000));
        set(store, &format!("nkey{i:05}"), Some(&noise(i, 200)));
        set(store, &format!("nkey{:05}", i / 2), Some(&noise(i, 100)));
        if i % 3 == 0 {
            set(store, &format!("nkey{:05}", i / 3), None);
        }
    }
    set(store, "xlong", Some(&noise(1, 60_000)));
    set(store, "xtext", Some(&text()));
    let edits =
        (0..SHORT_VALUES).map(|i| (format!("y{i:03}").into_bytes(), Some(noise(i % 9, 40))));
    let batch = WriteBatch {
        edits: edits.collect(),
        changes: Vec::new(),
    };
    store.kv().apply(batch).expect("the batch is applied");
}

/// Returns a long value that is stored in compressed form.
fn text() -> Vec<u8> {
    b"a line of text, and another one\n".repeat(1000)
}

fn contents(store: &Arc<LogStore>, count: u64) -> Vec<(Vec<u8>, Vec<u8>)> {
    for i in 0..count {
        let body = noise(i, 3000 + (i as usize * 997) % 40_000);
        assert_eq!(
            store
                .get(&ChunkId::from_body(&body))
                .expect("the chunk is there"),
            body
        );
    }
    let pairs = store
        .kv()
        .scan(b"n", None, usize::MAX)
        .expect("the index lookup succeeds");
    for (key, value) in &pairs {
        assert_eq!(
            store
                .kv()
                .get(key)
                .expect("the index lookup succeeds")
                .as_ref(),
            Some(value)
        );
    }
    assert_eq!(value(store, "xlong"), Some(noise(1, 60_000)));
    assert_eq!(value(store, "xtext"), Some(text()));
    let short = store
        .kv()
        .scan(b"y", None, usize::MAX)
        .expect("the index lookup succeeds");
    let expected = (0..SHORT_VALUES).map(|i| (format!("y{i:03}").into_bytes(), noise(i % 9, 40)));
    assert!(short.into_iter().eq(expected), "the batch was compressed");
    pairs
}

fn reopen_after(count: u64, change: impl Fn(&Path)) -> Arc<LogStore> {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let first = folder.path().join("first");
    let second = folder.path().join("second");
    let store = LogStore::open(&first, MANUAL_CHECKPOINTS, &log_deps()).expect("the store opens");
    fill(&store, count / 2);
    store.checkpoint().expect("the index is written");
    fill(&store, count);
    let before = contents(&store, count);
    copy_dir(&first, &second);
    change(&second);
    let reopened = open(&second);
    assert_eq!(contents(&reopened, count), before);
    reopened
}

#[test]
fn killed_store_reopens_with_everything() {
    assert!(!reopen_after(400, |_| ()).was_rebuilt());
}

#[test]
#[ignore = "slow; tests/run runs it"]
fn an_index_stays_usable_after_many_checkpoints() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let store =
        LogStore::open(folder.path(), MANUAL_CHECKPOINTS, &log_deps()).expect("the store opens");
    for i in 0..300 {
        set(&store, &format!("nkey{i:05}"), Some(&noise(i, 200)));
        set(&store, "nlast", Some(&i.to_le_bytes()));
        store.checkpoint().expect("the index is written");
    }
    store.close().expect("the store is closed");
    drop(store);
    let store = open(folder.path());
    assert!(!store.was_rebuilt());
    assert_eq!(value(&store, "nlast"), Some(299u64.to_le_bytes().to_vec()));
    assert!((0..300).all(|i| value(&store, &format!("nkey{i:05}")) == Some(noise(i, 200))));
}

#[test]
fn deleted_index_is_rebuilt() {
    let rebuilt = reopen_after(400, |folder| {
        std::fs::remove_dir_all(folder.join("index")).expect("the folder is deleted")
    });
    assert!(rebuilt.was_rebuilt());
}

#[test]
fn deleted_superblock_is_rebuilt() {
    let rebuilt = reopen_after(400, |folder| {
        std::fs::remove_file(folder.join("superblock")).expect("the file is deleted")
    });
    assert!(rebuilt.was_rebuilt());
}

#[test]
fn longest_records_survive_a_kill_and_longer_ones_are_rejected() {
    const MAX_PAYLOAD_BYTES: usize = 8 << 20;
    // The number of edits takes 4 bytes, the lengths of key and value take 6, and the key takes 5.
    const MAX_VALUE_BYTES: usize = MAX_PAYLOAD_BYTES - 15;
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let first = folder.path().join("first");
    let second = folder.path().join("second");
    let store = LogStore::open(&first, MANUAL_CHECKPOINTS, &log_deps()).expect("the store opens");
    set(&store, "xlong", Some(&noise(1, MAX_VALUE_BYTES)));
    let id = put(&store, &noise(2, MAX_PAYLOAD_BYTES));
    let log_bytes = store.log_bytes().expect("the length is known");
    // Zeros must be rejected too, even though they would compress to almost nothing.
    let zeros = vec![0; MAX_VALUE_BYTES + 1];
    for (key_len, value) in [
        (5, noise(3, MAX_VALUE_BYTES + 1)),
        (5, zeros),
        (1 << 16, vec![1]),
    ] {
        let edits = vec![(vec![b'x'; key_len], Some(value))];
        let rejected = store
            .kv()
            .apply(WriteBatch {
                edits,
                changes: Vec::new(),
            })
            .expect_err("too long");
        assert_eq!(rejected.kind(), ErrorKind::Invalid, "{rejected}");
    }
    let body = noise(3, MAX_PAYLOAD_BYTES + 1);
    let rejected = store
        .put(&store.lease(), &ChunkId::from_body(&body), &body)
        .expect_err("the value is too long");
    assert_eq!(rejected.kind(), ErrorKind::Invalid, "{rejected}");
    assert_eq!(
        store.log_bytes().expect("the length is known"),
        log_bytes,
        "nothing was written"
    );
    set(&store, "nkey", Some(b"value"));
    set(&store, "xzero", Some(&vec![0; MAX_VALUE_BYTES]));
    copy_dir(&first, &second);
    let reopened = open(&second);
    assert!(value(&reopened, "xlong") == Some(noise(1, MAX_VALUE_BYTES)));
    assert!(value(&reopened, "xzero") == Some(vec![0; MAX_VALUE_BYTES]));
    assert!(reopened.get(&id).expect("the chunk is there") == noise(2, MAX_PAYLOAD_BYTES));
    assert_eq!(value(&reopened, "nkey").as_deref(), Some(&b"value"[..]));
}

#[test]
fn closed_store_opens_without_a_replay_on_another_boot() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let store = open(folder.path());
    fill(&store, 300);
    let before = contents(&store, 300);
    store.close().expect("the store is closed");
    drop(store);
    let reopened = LogStore::open(folder.path(), SMALL, &log_deps_for_boot("second boot"))
        .expect("the store opens");
    assert!(!reopened.was_rebuilt());
    assert_eq!(contents(&reopened, 300), before);
}

#[test]
fn lock_error_names_the_process_that_holds_it() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let _first = open(folder.path());
    let error = LogStore::open(folder.path(), SMALL, &log_deps())
        .err()
        .expect("it is in use");
    assert_eq!(error.kind(), ErrorKind::Conflict);
    assert!(
        error.to_string().contains(&std::process::id().to_string()),
        "{error}"
    );
}

#[test]
fn checkpoint_is_due_once_its_time_has_passed() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let settings = LogSettings {
        checkpoint_interval_ns: 1000,
        ..MANUAL_CHECKPOINTS
    };
    let store = LogStore::open(folder.path(), settings, &log_deps()).expect("the store opens");
    let checkpoints = || store.stats().expect("the store is readable").checkpoints;
    let before = checkpoints();
    for now in [0, 5000] {
        store.checkpoint_if_due(Timestamp(now));
    }
    set(&store, "nkey", Some(b"value"));
    store.checkpoint_if_due(Timestamp(5999));
    set(&store, "nkey2", Some(b"value"));
    store.checkpoint_if_due(Timestamp(7000));
    // Wait for the background checkpoint. Nothing else empties the memtable in this test.
    while store.stats().expect("the store is readable").memtable_bytes > 0 {
        std::thread::yield_now();
    }
    assert!(checkpoints() > before);
}

#[test]
fn checkpoints_continue_after_the_clock_is_set_back() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let settings = LogSettings {
        checkpoint_interval_ns: 1000,
        ..MANUAL_CHECKPOINTS
    };
    let store = LogStore::open(folder.path(), settings, &log_deps()).expect("the store opens");
    set(&store, "nkey", Some(b"value"));
    for now in [1_000_000, 0, 1000] {
        store.checkpoint_if_due(Timestamp(now));
    }
    // Wait for the background checkpoint. Nothing else empties the memtable in this test.
    while store.stats().expect("the store is readable").memtable_bytes > 0 {
        std::thread::yield_now();
    }
}

/// Returns a folder with a store that was closed properly.
fn closed_store() -> tempfile::TempDir {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let store = open(folder.path());
    fill(&store, 300);
    store.close().expect("the store is closed");
    folder
}

fn names(folder: &Path) -> Vec<std::ffi::OsString> {
    let entries = std::fs::read_dir(folder).expect("the folder is listed");
    let mut names: Vec<_> = entries
        .map(|entry| entry.expect("the entry is readable").file_name())
        .collect();
    names.sort();
    names
}

#[test]
fn a_deleted_store_writes_nothing_more() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    for has_checkpoint in [false, true] {
        let original = folder.path().join(format!("checkpoint {has_checkpoint}"));
        let store =
            LogStore::open(&original, MANUAL_CHECKPOINTS, &log_deps()).expect("the store opens");
        fill(&store, 10);
        store.sync().expect("the log is durable");
        if has_checkpoint {
            store.checkpoint().expect("the index is written");
        }
        // Replace the directory with an empty one, which could belong to a new store.
        std::fs::remove_dir_all(&original).expect("the store is deleted");
        std::fs::create_dir(&original).expect("the folder is created");
        for rejected in [store.rebuild(), store.close()] {
            let error = rejected.expect_err("the log is gone");
            assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}");
        }
        drop(store);
        assert!(names(&original).is_empty(), "{:?}", names(&original));
    }
}

#[test]
fn moved_store_writes_nothing_to_its_old_path() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let [original, moved] = ["place", "moved"].map(|name| folder.path().join(name));
    let store =
        LogStore::open(&original, MANUAL_CHECKPOINTS, &log_deps()).expect("the store opens");
    fill(&store, 10);
    store.sync().expect("the log is durable");
    std::fs::rename(&original, &moved).expect("the folder is moved");
    let rejected = |outcome: larder_core::Result<()>| {
        let error = outcome.expect_err("the log is elsewhere");
        assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}");
    };
    rejected(store.rebuild());
    rejected(store.check_index());
    assert!(!original.exists());
    // Create a directory at the old path, which could belong to another store.
    std::fs::create_dir(&original).expect("the folder is created");
    rejected(store.rebuild());
    rejected(store.close());
    drop(store);
    assert!(names(&original).is_empty(), "{:?}", names(&original));
    contents(&open(&moved), 10);
}

#[test]
fn moved_store_does_not_harm_a_new_store_at_its_old_path() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let [original, moved] = ["place", "moved"].map(|name| folder.path().join(name));
    let store =
        LogStore::open(&original, MANUAL_CHECKPOINTS, &log_deps()).expect("the store opens");
    fill(&store, 200);
    store.checkpoint().expect("the index is written");
    // Reading opens the index file now, because it cannot be found by path after the move.
    contents(&store, 200);
    std::fs::rename(&original, &moved).expect("the folder is moved");
    let other = open(&original);
    fill(&other, 200);
    other.close().expect("the store is closed");
    drop(other);
    let segments = names(&original.join("segments"));
    // If they were not rejected, the collection would delete segments at the old path, and the
    // writes after it would create new ones there.
    let collected = store.collect(|_| Ok(0), &mut |_| ()).map(drop);
    let put = |seed| {
        let body = noise(seed, 20_000);
        store
            .put(&store.lease(), &ChunkId::from_body(&body), &body)
            .map(drop)
    };
    for rejected in [collected, (1000..1100).try_for_each(put)] {
        assert_eq!(
            rejected.expect_err("the log is elsewhere").kind(),
            ErrorKind::Unavailable
        );
    }
    drop(store);
    assert_eq!(names(&original.join("segments")), segments);
    contents(&open(&original), 200);
}

#[test]
fn missing_segments_are_rejected_and_nothing_is_written() {
    for boot_id in ["first boot", "second boot"] {
        let folder = closed_store();
        let segments = folder.path().join("segments");
        let aside = folder.path().join("aside");
        let superblock = std::fs::read(folder.path().join("superblock")).expect("file is readable");
        let rejected = |what: &str| {
            let error = LogStore::open(folder.path(), SMALL, &log_deps_for_boot(boot_id))
                .err()
                .expect(what);
            assert_eq!(error.kind(), ErrorKind::Corrupt, "{error}");
            for part in [
                &*folder.path().display().to_string(),
                "segments",
                "superblock",
            ] {
                assert_eq!(
                    error.to_string().matches(part).count(),
                    1,
                    "{part}: {error}"
                );
            }
        };
        // Simulates a file system that is not mounted.
        std::fs::rename(&segments, &aside).expect("the file is moved");
        rejected("no segments");
        std::fs::create_dir_all(&segments).expect("the folder is created");
        rejected("an empty folder");
        assert_eq!(names(&segments).len(), 0);
        assert_eq!(
            std::fs::read(folder.path().join("superblock")).expect("file is readable"),
            superblock
        );
        std::fs::remove_dir(&segments).expect("the folder is removed");
        std::fs::rename(&aside, &segments).expect("the file is moved");
        // Simulates an older copy of the last segment.
        let last = segments.join(names(&segments).last().expect("there is a segment"));
        let bytes = std::fs::read(&last).expect("the segment is read");
        std::fs::write(&last, &bytes[..bytes.len() - 1]).expect("the file is truncated");
        rejected("a log that ends too early");
        std::fs::write(&last, &bytes).expect("the segment is written");
        let store = LogStore::open(folder.path(), SMALL, &log_deps_for_boot(boot_id))
            .expect("the segments are complete again");
        contents(&store, 300);
    }
}

#[test]
fn a_log_emptied_before_its_first_checkpoint_is_rejected() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let [original, killed] = ["place", "killed"].map(|name| folder.path().join(name));
    let store =
        LogStore::open(&original, MANUAL_CHECKPOINTS, &log_deps()).expect("the store opens");
    set(&store, "nkey", Some(b"value"));
    copy_dir(&original, &killed);
    let [segments, aside, superblock] =
        ["segments", "aside", "superblock"].map(|name| killed.join(name));
    let intact = std::fs::read(&superblock).expect("the superblock is read");
    std::fs::rename(&segments, &aside).expect("the folder is moved");
    for damaged in [&intact[..], b"nonsense"] {
        std::fs::write(&superblock, damaged).expect("the file is written");
        let error = LogStore::open(&killed, MANUAL_CHECKPOINTS, &log_deps())
            .err()
            .expect("no segments");
        assert_eq!(error.kind(), ErrorKind::Corrupt, "{error}");
        assert!(
            error.to_string().starts_with(&killed.display().to_string()),
            "{error}"
        );
        assert!(
            error
                .hint()
                .is_some_and(|hint| hint.contains("put the missing")),
            "{error:?}"
        );
        assert_eq!(names(&segments).len(), 0);
    }
    std::fs::write(&superblock, intact).expect("the file is written");
    std::fs::remove_dir(&segments).expect("the folder is removed");
    std::fs::rename(&aside, &segments).expect("the folder is moved");
    assert_eq!(
        value(&open(&killed), "nkey").as_deref(),
        Some(&b"value"[..])
    );
}

#[test]
fn incomplete_log_opens_once_the_superblock_is_deleted() {
    let folder = closed_store();
    let store = open(folder.path());
    set(&store, "nkey-early", Some(b"in the first segment"));
    for i in 0..60 {
        set(&store, &format!("nkey-late{i}"), Some(&noise(i, 50_000)));
    }
    store.close().expect("the store is closed");
    drop(store);
    let segments = folder.path().join("segments");
    assert!(names(&segments).len() > 1);
    let last = segments.join(names(&segments).last().expect("there is a segment"));
    std::fs::remove_file(last).expect("the file is removed");
    LogStore::open(folder.path(), SMALL, &log_deps())
        .err()
        .expect("a segment is missing");
    std::fs::remove_file(folder.path().join("superblock")).expect("the file is removed");
    let store = open(folder.path());
    assert!(store.was_rebuilt());
    assert!(value(&store, "nkey-early").is_some() && value(&store, "nkey-late59").is_none());
}

#[test]
fn symlinks_in_place_of_new_files_are_not_followed() {
    let folder = closed_store();
    let elsewhere = folder.path().join("elsewhere");
    for name in ["superblock.new", "reserve"] {
        let _ = std::fs::remove_file(folder.path().join(name));
        std::os::unix::fs::symlink(&elsewhere, folder.path().join(name))
            .expect("the link is created");
    }
    std::fs::write(&elsewhere, "mine").expect("the file is written");
    let store = open(folder.path());
    contents(&store, 300);
    store.close().expect("the store is closed");
    assert_eq!(
        std::fs::read(&elsewhere).expect("file is readable"),
        b"mine"
    );
}

#[test]
fn stats_ignore_concurrently_deleted_segments() {
    let folder = closed_store();
    let store = open(folder.path());
    let before = store.stats().expect("the store is readable").segments;
    drop(store);
    let store = open(folder.path());
    // Delete a segment, as a compaction could while the statistics are being collected.
    std::fs::remove_file(folder.path().join("segments/00000001")).expect("the file is deleted");
    assert_eq!(
        store.stats().expect("the store is readable").segments,
        before[1..]
    );
}

#[test]
fn a_closed_store_rejects_late_writes() {
    let dir = tempfile::tempdir().expect("a folder is created");
    let store =
        LogStore::open(dir.path(), MANUAL_CHECKPOINTS, &log_deps()).expect("the store opens");
    set(&store, "nearly", Some(b"kept"));
    store.close().expect("the store is closed");
    let lengths = || {
        files(dir.path())
            .iter()
            .map(|file| Some(file.metadata().ok()?.len()))
            .collect()
    };
    let lengths_at_close: Vec<Option<u64>> = lengths();
    let late = WriteBatch {
        edits: vec![(b"nlate".to_vec(), Some(vec![1]))],
        changes: Vec::new(),
    };
    assert_eq!(
        store.kv().apply(late).map_err(|error| error.kind()),
        Err(ErrorKind::Unavailable)
    );
    assert_eq!(
        lengths(),
        lengths_at_close,
        "the next start has nothing to replay"
    );
}
