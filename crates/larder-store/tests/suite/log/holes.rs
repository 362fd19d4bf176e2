//! Corrupt metadata records: a scrub re-appends their content from the index, and nothing is
//! deleted until it has.

use super::fixture::*;
use larder_core::{ChunkId, Error, ErrorKind};
use larder_store::ChunkStore;
use larder_store::kv::Kv;
use larder_store::log::{IoOperation, IoTrace, LogDeps, LogSettings, LogStore};
use larder_testkit::reduced;
use std::path::Path;
use std::sync::Arc;

const EIO: i32 = 5;
/// A key that occurs in exactly one record.
const KEY: &str = "nkey0070";

fn fill(store: &Arc<LogStore>) {
    for i in 0..150 {
        put(store, &noise(i, 10_000));
        set(store, &format!("nkey{i:04}"), Some(&noise(i + 1000, 200)));
    }
}

#[track_caller]
fn assert_intact(store: &Arc<LogStore>) {
    for i in 0..150 {
        assert!(
            store.get(&ChunkId::from_body(&noise(i, 10_000))).is_ok(),
            "chunk {i}"
        );
        assert_eq!(
            value(store, &format!("nkey{i:04}")),
            Some(noise(i + 1000, 200)),
            "value {i}"
        );
    }
}

/// Runs a collection in which every chunk is live.
fn collect(store: &Arc<LogStore>) -> larder_core::Result<larder_store::log::GcStats> {
    let mark = |mark: larder_store::log::MarkFn<'_>| {
        (0..150).for_each(|i| mark(&ChunkId::from_body(&noise(i, 10_000))));
        Ok(0)
    };
    store.collect(mark, &mut |_| ())
}

fn delete_index(folder: &Path) {
    std::fs::remove_dir_all(folder.join("index")).expect("the folder is deleted");
}

#[test]
fn rebuild_keeps_the_old_index_on_read_errors() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let (store, trace) = open_with_trace(folder.path());
    fill(&store);
    store.checkpoint().expect("the index is written");
    let digest = store.digest().expect("the index is readable");
    for successful_reads in [0, 1, 2, 3, 10, 50, 100] {
        trace.fail(IoOperation::Read, successful_reads, 4, EIO);
        let rejected = store.rebuild().expect_err("the current index has more");
        assert_eq!(
            rejected.kind(),
            ErrorKind::Unavailable,
            "{successful_reads}: {rejected}"
        );
        trace.clear_faults();
        assert_eq!(
            store.digest().expect("the index is readable"),
            digest,
            "{successful_reads}"
        );
    }
    drop(store);
    let store = open(folder.path());
    assert!(!store.was_rebuilt());
    store.rebuild().expect("the log is readable again");
    assert_eq!(store.digest().expect("the index is readable"), digest);
    assert_intact(&store);
}

#[test]
fn scrub_recovers_damaged_records_from_the_index() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let store = open(folder.path());
    fill(&store);
    // A deleted key must stay deleted.
    set(&store, "nghost", Some(b"boo"));
    set(&store, "nghost", None);
    flip_bit(folder.path(), KEY.as_bytes(), 3);
    // The flip above corrupted the record that sets `KEY`. Now corrupt the record that deletes
    // `nghost`.
    let removal = b"\x06\0\xff\xff\xff\xffnghost";
    flip_bit(folder.path(), removal, 0);
    let digest = store.digest().expect("the index is readable");
    let rejected = store.rebuild().expect_err("the current index has more");
    assert_eq!(rejected.kind(), ErrorKind::Corrupt);
    assert!(
        rejected.to_string().contains("larder admin scrub"),
        "{rejected}"
    );
    assert_eq!(store.digest().expect("the index is readable"), digest);
    let scrubbed = store.scrub(&mut |_| ()).expect("the store can be scrubbed");
    assert_eq!(
        (scrubbed.damaged_records, scrubbed.recovered, scrubbed.lost),
        (2, 2, 0)
    );
    assert_eq!(
        store
            .scrub(&mut |_| ())
            .expect("the store can be scrubbed")
            .recovered,
        0,
        "nothing is left to append"
    );
    let digest = store.digest().expect("the index is readable");
    store.rebuild().expect("the log is complete");
    let check = |store: &Arc<LogStore>| {
        assert_eq!(store.digest().expect("the index is readable"), digest);
        assert_intact(store);
        assert_eq!(value(store, "nghost"), None);
    };
    check(&store);
    drop(store);
    delete_index(folder.path());
    let store = open(folder.path());
    assert!(store.was_rebuilt());
    check(&store);
    collect(&store).expect("the index is complete");
    drop(store);
    assert!(!open(folder.path()).was_rebuilt());
}

#[test]
fn hole_that_grows_counts_as_a_new_hole() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let store = open(folder.path());
    fill(&store);
    // Corrupt the header of chunk 70, and later the headers of the following records, which contain
    // the value.
    flip_bit(folder.path(), &noise(70, 10_000)[..64], -60);
    assert_eq!(
        store
            .scrub(&mut |_| ())
            .expect("the store can be scrubbed")
            .damaged_records,
        1
    );
    store.rebuild().expect("the log is complete");
    flip_bit(folder.path(), KEY.as_bytes(), -60);
    flip_bit(folder.path(), KEY.as_bytes(), 8 + 200 + 10);
    assert_eq!(
        store
            .rebuild()
            .expect_err("another record is damaged")
            .kind(),
        ErrorKind::Corrupt
    );
    assert_eq!(
        store
            .scrub(&mut |_| ())
            .expect("the store can be scrubbed")
            .recovered,
        1
    );
    store.rebuild().expect("the log is complete");
    assert_intact(&store);
}

#[track_caller]
fn assert_offers_to_accept_loss(error: &Error) {
    let hint = error.hint().unwrap_or_default();
    assert!(
        hint.contains("larder admin rebuild --accept-loss"),
        "{error:?}"
    );
}

#[test]
fn incomplete_index_deletes_nothing_and_every_start_rebuilds_it() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let store = open(folder.path());
    fill(&store);
    store.close().expect("the store is closed");
    drop(store);
    flip_bit(folder.path(), KEY.as_bytes(), 3);
    delete_index(folder.path());
    for _ in 0..2 {
        let store = open(folder.path());
        assert!(store.was_rebuilt());
        assert_eq!(value(&store, KEY), None);
        let rejected = collect(&store).expect_err("chunks of a lost file are not marked");
        assert_eq!(rejected.kind(), ErrorKind::Corrupt);
        assert_offers_to_accept_loss(&rejected);
        let incomplete = store
            .kv()
            .check_complete()
            .expect_err("a deleted project may have been restored");
        assert_eq!(incomplete.kind(), ErrorKind::Corrupt);
        let rejected = store
            .rebuild()
            .expect_err("the record is still missing from the log");
        assert_offers_to_accept_loss(&rejected);
        let scrubbed = store.scrub(&mut |_| ()).expect("the store can be scrubbed");
        assert!(scrubbed.recovered == 0 && scrubbed.lost > 0, "{scrubbed:?}");
        store.checkpoint().expect("the index is written");
    }
    let accepted = folder.path().with_extension("accepted");
    copy_dir(folder.path(), &accepted);
    // Undo the damage, as if it had been caused by a bad cable.
    flip_bit(folder.path(), b"nke\x690070", 3);
    let store = open(folder.path());
    assert_intact(&store);
    collect(&store).expect("the record is readable again");
    drop(store);
    assert!(!open(folder.path()).was_rebuilt());
    // In the copied directory, the corruption is permanent.
    let store = open(&accepted);
    store
        .rebuild_accepting_loss()
        .expect("the index is rebuilt");
    collect(&store).expect("the loss was accepted");
    drop(store);
    assert!(!open(&accepted).was_rebuilt());
    delete_index(&accepted);
    let store = open(&accepted);
    collect(&store).expect("the accepted loss is remembered");
    assert_eq!(value(&store, KEY), None);
    drop(store);
    std::fs::remove_dir_all(accepted).expect("the folder is deleted");
}

#[test]
fn checkpoint_does_not_mark_a_failed_index_as_valid() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let dir = folder.path().join("store");
    let settings = LogSettings {
        index_cache_bytes: 256 << 10,
        ..MANUAL_CHECKPOINTS
    };
    let store = LogStore::open(&dir, settings, &log_deps()).expect("the store opens");
    for i in 0..reduced(20_000) {
        set(&store, &format!("nkey{i:05}"), Some(&noise(i, 200)));
    }
    store.checkpoint().expect("the index is written");
    let old = index_files(&dir).swap_remove(0);
    // Corrupt the index inside a garbage collection, because the store does not rebuild its index
    // while one is running.
    let collected = store.collect(
        |_| {
            let good = corrupt_index(&dir);
            let read = |i: u64| store.kv().get(format!("nkey{i:05}").as_bytes()).map(drop);
            assert!(
                (0..reduced(20_000)).try_for_each(read).is_err(),
                "the file was read"
            );
            let index_error = store.check_index().expect_err("chunks may seem to be lost");
            assert_eq!(index_error.kind(), ErrorKind::Unavailable);
            assert!(restore_index(&good), "nothing has merged the files");
            set(&store, "nlast", Some(b"one more"));
            println!("{:?}", store.checkpoint());
            copy_dir(&dir, &folder.path().join("killed"));
            Err(larder_core::Error::unavailable("enough"))
        },
        &mut |_| (),
    );
    assert!(collected.is_err());
    let killed = open(&folder.path().join("killed"));
    assert!(killed.was_rebuilt());
    assert_eq!(value(&killed, "nlast").as_deref(), Some(&b"one more"[..]));
    // After the collection, the store rebuilds its index.
    let is_new = || !old.exists();
    while !is_new() {
        std::thread::yield_now();
    }
}

#[test]
fn value_in_a_missing_segment_is_corrupt_not_absent() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let store = open(folder.path());
    set(&store, "xlong", Some(&noise(1, 5000)));
    for i in 0..150 {
        put(&store, &noise(i, 10_000));
    }
    store.close().expect("the store is closed");
    drop(store);
    std::fs::remove_file(folder.path().join("segments/00000001")).expect("the file is deleted");
    let store = open(folder.path());
    assert_eq!(
        store
            .kv()
            .get(b"xlong")
            .expect_err("the value is damaged")
            .kind(),
        ErrorKind::Corrupt
    );
    assert_eq!(
        store
            .kv()
            .scan(b"x", None, 10)
            .expect_err("the value is damaged")
            .kind(),
        ErrorKind::Corrupt
    );
}

#[test]
fn damaged_large_value_is_neither_returned_nor_rewritten() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let store = open(folder.path());
    let long = noise(1, 5000);
    set(&store, "xlong", Some(&long));
    set(&store, "xother", Some(&noise(2, 5000)));
    flip_bit(folder.path(), &long[..64], 4000);
    let read = || store.kv().get(b"xlong").map_err(|error| error.kind());
    assert_eq!(read(), Err(ErrorKind::Corrupt));
    let scrubbed = store.scrub(&mut |_| ()).expect("the store can be scrubbed");
    assert_eq!(
        (scrubbed.damaged_records, scrubbed.recovered, scrubbed.lost),
        (1, 0, 1)
    );
    assert_eq!(
        read(),
        Err(ErrorKind::Corrupt),
        "a new record would hide the damage"
    );
    assert_eq!(value(&store, "xother"), Some(noise(2, 5000)));
    // Undo the damage, as if it had been caused by a bad cable.
    flip_bit(folder.path(), &long[..64], 4000);
    assert_eq!(read(), Ok(Some(long)));
}

#[test]
fn large_value_with_a_damaged_header_is_still_verified() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let store = open(folder.path());
    let long = noise(1, 5000);
    set(&store, "xlong", Some(&long));
    let read = || store.kv().get(b"xlong").map_err(|error| error.kind());
    // Corrupt a length in the header. The value stays readable, because the index stores this
    // length too.
    flip_bit(folder.path(), b"xlong", -60);
    assert_eq!(read(), Ok(Some(long.clone())), "the value is intact");
    flip_bit(folder.path(), &long[..64], 4000);
    assert_eq!(read(), Err(ErrorKind::Corrupt));
    flip_bit(folder.path(), &long[..64], 4000);
    let scrubbed = store.scrub(&mut |_| ()).expect("the store can be scrubbed");
    assert_eq!(
        (scrubbed.damaged_records, scrubbed.recovered, scrubbed.lost),
        (1, 1, 0)
    );
    assert_eq!(read(), Ok(Some(long)));
}

#[test]
fn unreadable_end_of_the_log_is_not_truncated() {
    let folder = scratch();
    let dir = folder.path().join("store");
    let killed = folder.path().join("killed");
    let store = LogStore::open(&dir, MANUAL_CHECKPOINTS, &log_deps()).expect("the store opens");
    for i in 0..10 {
        set(&store, &format!("nkey{i}"), Some(&noise(i, 10_000)));
    }
    let mut rejected = 0;
    for successful_reads in 0..20 {
        copy_dir(&dir, &killed);
        let trace = Arc::new(IoTrace::default());
        trace.fail(IoOperation::Read, successful_reads, u64::MAX, EIO);
        let deps = LogDeps {
            trace: Some(trace),
            ..log_deps()
        };
        match LogStore::open(&killed, MANUAL_CHECKPOINTS, &deps) {
            Ok(store) => drop(store),
            Err(error) => {
                assert_eq!(
                    error.kind(),
                    ErrorKind::Unavailable,
                    "{successful_reads}: {error}"
                );
                let hint = error.hint().unwrap_or_default();
                assert!(hint.contains("ddrescue"), "{successful_reads}: {error}");
                rejected += 1;
            }
        }
        let store = open(&killed);
        for i in 0..10 {
            let found = value(&store, &format!("nkey{i}"));
            assert!(
                found == Some(noise(i, 10_000)),
                "{successful_reads}: value {i}"
            );
        }
        drop(store);
        std::fs::remove_dir_all(&killed).expect("the folder is deleted");
    }
    assert!((1..20).contains(&rejected), "{rejected}");
}
