//! A store keeps its content after a proper close, after kill -9 and after the loss of its index.

use super::fixture::*;
use larder_core::{ChunkId, ErrorKind, Timestamp};
use larder_store::ChunkStore;
use larder_store::kv::{Kv, WriteBatch};
use larder_store::log::{LogSettings, LogStore};
use std::path::Path;
use std::sync::Arc;

/// Number of short values that are written in one batch. They repeat, so that the batch is compressed.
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
    let edits = (0..SHORT_VALUES).map(|i| (format!("y{i:03}").into_bytes(), Some(noise(i % 9, 40))));
    let batch = WriteBatch { edits: edits.collect(), changes: Vec::new() };
    store.kv().apply(batch).expect("the batch is applied");
}

/// Returns a long value that is stored in compressed form.
fn text() -> Vec<u8> {
    b"a line of text, and another one\n".repeat(1000)
}

fn contents(store: &Arc<LogStore>, count: u64) -> Vec<(Vec<u8>, Vec<u8>)> {
    for i in 0..count {
        let body = noise(i, 3000 + (i as usize * 997) % 40_000);
        assert_eq!(store.get(&ChunkId::from_body(&body)).expect("the chunk is there"), body);
    }
    let pairs = store.kv().scan(b"n", None, usize::MAX).expect("the index answers");
    for (key, value) in &pairs {
        assert_eq!(store.kv().get(key).expect("the index answers").as_ref(), Some(value));
    }
    assert_eq!(value(store, "xlong"), Some(noise(1, 60_000)));
    assert_eq!(value(store, "xtext"), Some(text()));
    let short = store.kv().scan(b"y", None, usize::MAX).expect("the index answers");
    let expected = (0..SHORT_VALUES).map(|i| (format!("y{i:03}").into_bytes(), noise(i % 9, 40)));
    assert!(short.into_iter().eq(expected), "the batch was compressed");
    pairs
}

fn same_after(count: u64, change: impl Fn(&Path)) -> Arc<LogStore> {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let first = folder.path().join("first");
    let second = folder.path().join("second");
    let store = LogStore::open(&first, QUIET, &parts()).expect("the store opens");
    fill(&store, count / 2);
    store.checkpoint().expect("the index is written");
    fill(&store, count);
    let before = contents(&store, count);
    copy(&first, &second);
    change(&second);
    let again = open(&second);
    assert_eq!(contents(&again, count), before);
    again
}

#[test]
fn killed_store_reopens_with_everything() {
    assert!(!same_after(400, |_| ()).was_rebuilt());
}

#[test]
fn an_index_stays_usable_after_many_checkpoints() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let store = LogStore::open(folder.path(), QUIET, &parts()).expect("the store opens");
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
    let rebuilt = same_after(400, |folder| {
        std::fs::remove_dir_all(folder.join("index")).expect("the folder is deleted")
    });
    assert!(rebuilt.was_rebuilt());
}

#[test]
fn deleted_superblock_is_rebuilt() {
    let rebuilt = same_after(400, |folder| {
        std::fs::remove_file(folder.join("superblock")).expect("the file is deleted")
    });
    assert!(rebuilt.was_rebuilt());
}

#[test]
fn longest_records_survive_a_kill_and_longer_ones_are_refused() {
    const PAYLOAD_MAX_BYTES: usize = 8 << 20;
    // The number of edits takes 4 bytes, the lengths of key and value take 6, and the key takes 5.
    const VALUE_MAX_BYTES: usize = PAYLOAD_MAX_BYTES - 15;
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let first = folder.path().join("first");
    let second = folder.path().join("second");
    let store = LogStore::open(&first, QUIET, &parts()).expect("the store opens");
    set(&store, "xlong", Some(&noise(1, VALUE_MAX_BYTES)));
    let id = put(&store, &noise(2, PAYLOAD_MAX_BYTES));
    let log_bytes = store.log_bytes().expect("the data is readable");
    // Zeros would be short once they are compressed.
    let zeros = vec![0; VALUE_MAX_BYTES + 1];
    for (key_len, value) in [(5, noise(3, VALUE_MAX_BYTES + 1)), (5, zeros), (1 << 16, vec![1])] {
        let edits = vec![(vec![b'x'; key_len], Some(value))];
        let refused = store.kv().apply(WriteBatch { edits, changes: Vec::new() }).expect_err("too long");
        assert_eq!(refused.kind(), ErrorKind::Invalid, "{refused}");
    }
    let body = noise(3, PAYLOAD_MAX_BYTES + 1);
    let refused =
        store.put(&store.lease(), &ChunkId::from_body(&body), &body).expect_err("the value is too long");
    assert_eq!(refused.kind(), ErrorKind::Invalid, "{refused}");
    assert_eq!(store.log_bytes().expect("the data is readable"), log_bytes, "nothing was written");
    set(&store, "nkey", Some(b"value"));
    set(&store, "xzero", Some(&vec![0; VALUE_MAX_BYTES]));
    copy(&first, &second);
    let again = open(&second);
    assert!(value(&again, "xlong") == Some(noise(1, VALUE_MAX_BYTES)));
    assert!(value(&again, "xzero") == Some(vec![0; VALUE_MAX_BYTES]));
    assert!(again.get(&id).expect("the chunk is there") == noise(2, PAYLOAD_MAX_BYTES));
    assert_eq!(value(&again, "nkey").as_deref(), Some(&b"value"[..]));
}

#[test]
fn closed_store_opens_without_a_replay_on_another_boot() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let store = open(folder.path());
    fill(&store, 300);
    let before = contents(&store, 300);
    store.close().expect("the store is closed");
    drop(store);
    let again = LogStore::open(folder.path(), SMALL, &boot("second boot")).expect("the store opens");
    assert!(!again.was_rebuilt());
    assert_eq!(contents(&again, 300), before);
}

#[test]
fn second_process_gets_the_id_of_the_first() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let _first = open(folder.path());
    let error = LogStore::open(folder.path(), SMALL, &parts()).err().expect("it is in use");
    assert_eq!(error.kind(), ErrorKind::Conflict);
    assert!(error.to_string().contains(&std::process::id().to_string()), "{error}");
}

#[test]
fn checkpoint_is_due_once_its_time_has_passed() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let settings = LogSettings { checkpoint_ns: 1000, ..QUIET };
    let store = LogStore::open(folder.path(), settings, &parts()).expect("the store opens");
    let checkpoints = || store.stats().expect("the store is readable").checkpoints;
    let before = checkpoints();
    for now in [0, 5000] {
        store.checkpoint_if_due(Timestamp(now));
    }
    set(&store, "nkey", Some(b"value"));
    store.checkpoint_if_due(Timestamp(5999));
    set(&store, "nkey2", Some(b"value"));
    store.checkpoint_if_due(Timestamp(7000));
    // Only the checkpointer empties the memtable here.
    while store.stats().expect("the store is readable").memtable_bytes > 0 {
        std::thread::yield_now();
    }
    assert!(checkpoints() > before);
}

#[test]
fn checkpoints_go_on_after_the_clock_was_set_back() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let settings = LogSettings { checkpoint_ns: 1000, ..QUIET };
    let store = LogStore::open(folder.path(), settings, &parts()).expect("the store opens");
    set(&store, "nkey", Some(b"value"));
    for now in [1_000_000, 0, 1000] {
        store.checkpoint_if_due(Timestamp(now));
    }
    // Only the checkpointer empties the memtable here.
    while store.stats().expect("the store is readable").memtable_bytes > 0 {
        std::thread::yield_now();
    }
}

/// Returns a folder with a store that was closed properly.
fn closed() -> tempfile::TempDir {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let store = open(folder.path());
    fill(&store, 300);
    store.close().expect("the store is closed");
    folder
}

fn names(folder: &Path) -> Vec<std::ffi::OsString> {
    let entries = std::fs::read_dir(folder).expect("the folder is listed");
    let mut names: Vec<_> = entries.map(|entry| entry.expect("the entry is readable").file_name()).collect();
    names.sort();
    names
}

#[test]
fn a_deleted_store_writes_nothing_more() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    for has_checkpoint in [false, true] {
        let place = folder.path().join(format!("checkpoint {has_checkpoint}"));
        let store = LogStore::open(&place, QUIET, &parts()).expect("the store opens");
        fill(&store, 10);
        store.sync().expect("the log is durable");
        if has_checkpoint {
            store.checkpoint().expect("the index is written");
        }
        // The folder may belong to a new store by now.
        std::fs::remove_dir_all(&place).expect("the store is deleted");
        std::fs::create_dir(&place).expect("the folder is created");
        for refused in [store.rebuild(), store.close()] {
            let error = refused.expect_err("the log is gone");
            assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}");
        }
        drop(store);
        assert!(names(&place).is_empty(), "{:?}", names(&place));
    }
}

#[test]
fn a_moved_store_writes_nothing_at_its_old_place() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let [place, moved] = ["place", "moved"].map(|name| folder.path().join(name));
    let store = LogStore::open(&place, QUIET, &parts()).expect("the store opens");
    fill(&store, 10);
    store.sync().expect("the log is durable");
    std::fs::rename(&place, &moved).expect("the folder is moved");
    let refused = |outcome: larder_core::Result<()>| {
        let error = outcome.expect_err("the log is elsewhere");
        assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}");
    };
    refused(store.rebuild());
    refused(store.check_index());
    assert!(!place.exists());
    // Another store may be there by now.
    std::fs::create_dir(&place).expect("the folder is created");
    refused(store.rebuild());
    refused(store.close());
    drop(store);
    assert!(names(&place).is_empty(), "{:?}", names(&place));
    contents(&open(&moved), 10);
}

#[test]
fn a_moved_store_harms_no_other_at_its_old_place() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let [place, moved] = ["place", "moved"].map(|name| folder.path().join(name));
    let store = LogStore::open(&place, QUIET, &parts()).expect("the store opens");
    fill(&store, 200);
    store.checkpoint().expect("the index is written");
    // This opens the file of the index, which is not found later.
    contents(&store, 200);
    std::fs::rename(&place, &moved).expect("the folder is moved");
    let other = open(&place);
    fill(&other, 200);
    other.close().expect("the store is closed");
    drop(other);
    let segments = names(&place.join("segments"));
    // This would delete segments, and the changes after it would fill new ones.
    let collected = store.collect(|_| Ok(0), &mut |_| ()).map(drop);
    let put = |seed| {
        let body = noise(seed, 20_000);
        store.put(&store.lease(), &ChunkId::from_body(&body), &body).map(drop)
    };
    for refused in [collected, (1000..1100).try_for_each(put)] {
        assert_eq!(refused.expect_err("the log is elsewhere").kind(), ErrorKind::Unavailable);
    }
    drop(store);
    assert_eq!(names(&place.join("segments")), segments);
    contents(&open(&place), 200);
}

#[test]
fn missing_segments_are_refused_and_nothing_is_written() {
    for boot_id in ["first boot", "second boot"] {
        let folder = closed();
        let segments = folder.path().join("segments");
        let aside = folder.path().join("aside");
        let superblock = std::fs::read(folder.path().join("superblock")).expect("file is readable");
        let refused = |what: &str| {
            let error = LogStore::open(folder.path(), SMALL, &boot(boot_id)).err().expect(what);
            assert_eq!(error.kind(), ErrorKind::Corrupt, "{error}");
            for part in [&*folder.path().display().to_string(), "segments", "superblock"] {
                assert_eq!(error.to_string().matches(part).count(), 1, "{part}: {error}");
            }
        };
        // Simulates a file system that is not mounted.
        std::fs::rename(&segments, &aside).expect("the file is moved");
        refused("no segments");
        std::fs::create_dir_all(&segments).expect("the folder is created");
        refused("an empty folder");
        assert_eq!(names(&segments).len(), 0);
        assert_eq!(std::fs::read(folder.path().join("superblock")).expect("file is readable"), superblock);
        std::fs::remove_dir(&segments).expect("the folder is removed");
        std::fs::rename(&aside, &segments).expect("the file is moved");
        // Simulates an older copy of the last segment.
        let last = segments.join(names(&segments).last().expect("there is a segment"));
        let bytes = std::fs::read(&last).expect("the segment is read");
        std::fs::write(&last, &bytes[..bytes.len() - 1]).expect("the file is cut");
        refused("a log that ends too early");
        std::fs::write(&last, &bytes).expect("the segment is written");
        let store =
            LogStore::open(folder.path(), SMALL, &boot(boot_id)).expect("the segments are complete again");
        contents(&store, 300);
    }
}

#[test]
fn a_log_emptied_before_its_first_checkpoint_is_refused() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let [place, killed] = ["place", "killed"].map(|name| folder.path().join(name));
    let store = LogStore::open(&place, QUIET, &parts()).expect("the store opens");
    set(&store, "nkey", Some(b"value"));
    copy(&place, &killed);
    let [segments, aside, superblock] = ["segments", "aside", "superblock"].map(|name| killed.join(name));
    let intact = std::fs::read(&superblock).expect("the superblock is read");
    std::fs::rename(&segments, &aside).expect("the folder is moved");
    for damaged in [&intact[..], b"nonsense"] {
        std::fs::write(&superblock, damaged).expect("the file is written");
        let error = LogStore::open(&killed, QUIET, &parts()).err().expect("no segments");
        assert_eq!(error.kind(), ErrorKind::Corrupt, "{error}");
        assert!(error.to_string().starts_with(&killed.display().to_string()), "{error}");
        assert!(error.hint().is_some_and(|hint| hint.contains("put the missing")), "{error:?}");
        assert_eq!(names(&segments).len(), 0);
    }
    std::fs::write(&superblock, intact).expect("the file is written");
    std::fs::remove_dir(&segments).expect("the folder is removed");
    std::fs::rename(&aside, &segments).expect("the folder is moved");
    assert_eq!(value(&open(&killed), "nkey").as_deref(), Some(&b"value"[..]));
}

#[test]
fn rest_of_a_lost_log_opens_without_the_superblock() {
    let folder = closed();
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
    LogStore::open(folder.path(), SMALL, &parts()).err().expect("a segment is missing");
    std::fs::remove_file(folder.path().join("superblock")).expect("the file is removed");
    let store = open(folder.path());
    assert!(store.was_rebuilt());
    assert!(value(&store, "nkey-early").is_some() && value(&store, "nkey-late59").is_none());
}

#[test]
fn symlinks_in_place_of_new_files_are_not_followed() {
    let folder = closed();
    let elsewhere = folder.path().join("elsewhere");
    for name in ["superblock.new", "reserve"] {
        let _ = std::fs::remove_file(folder.path().join(name));
        std::os::unix::fs::symlink(&elsewhere, folder.path().join(name)).expect("the link is made");
    }
    std::fs::write(&elsewhere, "mine").expect("the file is written");
    let store = open(folder.path());
    contents(&store, 300);
    store.close().expect("the store is closed");
    assert_eq!(std::fs::read(&elsewhere).expect("file is readable"), b"mine");
}

#[test]
fn a_segment_that_is_deleted_meanwhile_does_not_count() {
    let folder = closed();
    let store = open(folder.path());
    let before = store.stats().expect("the store is readable").segments;
    drop(store);
    let store = open(folder.path());
    // As a compaction does between two steps of the count.
    std::fs::remove_file(folder.path().join("segments/00000001")).expect("the file is deleted");
    assert_eq!(store.stats().expect("the store is readable").segments, before[1..]);
}

#[test]
fn a_closed_store_refuses_late_writes() {
    let dir = tempfile::tempdir().expect("a folder is made");
    let store = LogStore::open(dir.path(), QUIET, &parts()).expect("the store opens");
    set(&store, "nearly", Some(b"kept"));
    store.close().expect("the store is closed");
    let lengths = || files(dir.path()).iter().map(|file| Some(file.metadata().ok()?.len())).collect();
    let closed: Vec<Option<u64>> = lengths();
    let late = WriteBatch { edits: vec![(b"nlate".to_vec(), Some(vec![1]))], changes: Vec::new() };
    assert_eq!(store.kv().apply(late).map_err(|error| error.kind()), Err(ErrorKind::Unavailable));
    assert_eq!(lengths(), closed, "the next start has nothing to replay");
}
