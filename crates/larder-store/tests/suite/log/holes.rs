//! Damaged metadata records: scrub appends their content again from the index, and nothing is deleted before
//! that.

use super::fixture::*;
use larder_core::{ChunkId, ErrorKind};
use larder_store::ChunkStore;
use larder_store::kv::Kv;
use larder_store::log::{IoOperation, IoTrace, LogParts, LogSettings, LogStore};
use std::path::Path;
use std::sync::Arc;

const EIO: i32 = 5;
/// Occurs only in the record of one value.
const KEY: &str = "nkey0070";

fn fill(store: &Arc<LogStore>) {
    for i in 0..150 {
        put(store, &noise(i, 10_000));
        set(store, &format!("nkey{i:04}"), Some(&noise(i + 1000, 200)));
    }
}

#[track_caller]
fn assert_whole(store: &Arc<LogStore>) {
    for i in 0..150 {
        assert!(store.get(&ChunkId::from_body(&noise(i, 10_000))).is_ok(), "chunk {i}");
        assert_eq!(value(store, &format!("nkey{i:04}")), Some(noise(i + 1000, 200)), "value {i}");
    }
}

/// Runs a collection in which every chunk is live.
fn collect(store: &Arc<LogStore>) -> larder_core::Result<larder_store::log::GcStats> {
    let mark = |mark: larder_store::log::Mark<'_>| {
        (0..150).for_each(|i| mark(&ChunkId::from_body(&noise(i, 10_000))));
        Ok(0)
    };
    store.collect(mark, &mut |_| ())
}

fn delete_index(folder: &Path) {
    std::fs::remove_dir_all(folder.join("index")).expect("the folder is deleted");
}

#[test]
fn rebuild_that_cannot_read_the_log_leaves_the_index_as_it_is() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let (store, trace) = with_trace(folder.path());
    fill(&store);
    store.checkpoint().expect("the index is written");
    let digest = store.digest().expect("the index is readable");
    for passes in [0, 1, 2, 3, 10, 50, 100] {
        trace.fail(IoOperation::Read, passes, 4, EIO);
        let refused = store.rebuild().expect_err("the current index has more");
        assert_eq!(refused.kind(), ErrorKind::Unavailable, "{passes}: {refused}");
        trace.heal();
        assert_eq!(store.digest().expect("the index is readable"), digest, "{passes}");
    }
    drop(store);
    let store = open(folder.path());
    assert!(!store.was_rebuilt());
    store.rebuild().expect("all can be read again");
    assert_eq!(store.digest().expect("the index is readable"), digest);
    assert_whole(&store);
}

#[test]
fn scrub_appends_the_content_of_damaged_records_again() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let store = open(folder.path());
    fill(&store);
    // A deleted key must stay deleted.
    set(&store, "nghost", Some(b"boo"));
    set(&store, "nghost", None);
    flip(folder.path(), KEY.as_bytes(), 3);
    // Damages the record that sets the value, then the one that deletes the key.
    let removal = b"\x06\0\xff\xff\xff\xffnghost";
    flip(folder.path(), removal, 0);
    let digest = store.digest().expect("the index is readable");
    let refused = store.rebuild().expect_err("the current index has more");
    assert_eq!(refused.kind(), ErrorKind::Corrupt);
    assert!(refused.to_string().contains("larder admin scrub"), "{refused}");
    assert_eq!(store.digest().expect("the index is readable"), digest);
    let scrubbed = store.scrub(&mut |_| ()).expect("the store can be scrubbed");
    assert_eq!((scrubbed.damaged_records, scrubbed.restated, scrubbed.lost), (2, 2, 0));
    assert_eq!(
        store.scrub(&mut |_| ()).expect("the store can be scrubbed").restated,
        0,
        "nothing is left to append"
    );
    let digest = store.digest().expect("the index is readable");
    store.rebuild().expect("the log is complete");
    let check = |store: &Arc<LogStore>| {
        assert_eq!(store.digest().expect("the index is readable"), digest);
        assert_whole(store);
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
    // Damages the header of chunk 70, then the headers of the next records, which contain the value.
    flip(folder.path(), &noise(70, 10_000)[..64], -60);
    assert_eq!(store.scrub(&mut |_| ()).expect("the store can be scrubbed").damaged_records, 1);
    store.rebuild().expect("the log is complete");
    flip(folder.path(), KEY.as_bytes(), -60);
    flip(folder.path(), KEY.as_bytes(), 8 + 200 + 10);
    assert_eq!(store.rebuild().expect_err("another record is damaged").kind(), ErrorKind::Corrupt);
    assert_eq!(store.scrub(&mut |_| ()).expect("the store can be scrubbed").restated, 1);
    store.rebuild().expect("the log is complete");
    assert_whole(&store);
}

#[test]
fn incomplete_index_deletes_nothing_and_every_start_rebuilds_it() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let store = open(folder.path());
    fill(&store);
    store.close().expect("the store is closed");
    drop(store);
    flip(folder.path(), KEY.as_bytes(), 3);
    delete_index(folder.path());
    for _ in 0..2 {
        let store = open(folder.path());
        assert!(store.was_rebuilt());
        assert_eq!(value(&store, KEY), None);
        let refused = collect(&store).expect_err("chunks of a lost file are not marked");
        assert_eq!(refused.kind(), ErrorKind::Corrupt);
        assert!(refused.to_string().contains("larder admin rebuild --accept-loss"), "{refused}");
        let incomplete = store.kv().check_complete().expect_err("a deleted project may have been restored");
        assert_eq!(incomplete.kind(), ErrorKind::Corrupt);
        let refused = store.rebuild().expect_err("the log still lacks the record");
        assert!(refused.to_string().contains("larder admin rebuild --accept-loss"), "{refused}");
        let scrubbed = store.scrub(&mut |_| ()).expect("the store can be scrubbed");
        assert!(scrubbed.restated == 0 && scrubbed.lost > 0, "{scrubbed:?}");
        store.checkpoint().expect("the index is written");
    }
    let accepted = folder.path().with_extension("accepted");
    copy(folder.path(), &accepted);
    // Undo the damage, as if it had been caused by a bad cable.
    flip(folder.path(), b"nke\x690070", 3);
    let store = open(folder.path());
    assert_whole(&store);
    collect(&store).expect("the record is readable again");
    drop(store);
    assert!(!open(folder.path()).was_rebuilt());
    // In the copy the damage is permanent.
    let store = open(&accepted);
    store.rebuild_accepting_loss().expect("the index is rebuilt");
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
    let place = folder.path().join("store");
    let settings = LogSettings { index_cache_bytes: 256 << 10, ..QUIET };
    let store = LogStore::open(&place, settings, &parts()).expect("the store opens");
    for i in 0..20_000u64 {
        set(&store, &format!("nkey{i:05}"), Some(&noise(i, 200)));
    }
    store.checkpoint().expect("the index is written");
    let old = index_files(&place).swap_remove(0);
    // During a collection, the store does not rebuild its index.
    let collected = store.collect(
        |_| {
            let good = ruin_index(&place);
            let read = |i: u64| store.kv().get(format!("nkey{i:05}").as_bytes()).map(drop);
            assert!((0..20_000).try_for_each(read).is_err(), "the file was read");
            let unsure = store.check_index().expect_err("chunks may seem to be lost");
            assert_eq!(unsure.kind(), ErrorKind::Unavailable);
            assert!(restore_index(&good), "nothing has merged the files");
            set(&store, "nlast", Some(b"one more"));
            println!("{:?}", store.checkpoint());
            copy(&place, &folder.path().join("killed"));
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
fn value_of_a_missing_segment_is_damaged_not_absent() {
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
    assert_eq!(store.kv().get(b"xlong").expect_err("the value is damaged").kind(), ErrorKind::Corrupt);
    assert_eq!(store.kv().scan(b"x", None, 10).expect_err("the value is damaged").kind(), ErrorKind::Corrupt);
}

#[test]
fn a_damaged_long_value_is_neither_returned_nor_appended_again() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let store = open(folder.path());
    let long = noise(1, 5000);
    set(&store, "xlong", Some(&long));
    set(&store, "xother", Some(&noise(2, 5000)));
    flip(folder.path(), &long[..64], 4000);
    let read = || store.kv().get(b"xlong").map_err(|error| error.kind());
    assert_eq!(read(), Err(ErrorKind::Corrupt));
    let scrubbed = store.scrub(&mut |_| ()).expect("the store can be scrubbed");
    assert_eq!((scrubbed.damaged_records, scrubbed.restated, scrubbed.lost), (1, 0, 1));
    assert_eq!(read(), Err(ErrorKind::Corrupt), "a new record would hide the damage");
    assert_eq!(value(&store, "xother"), Some(noise(2, 5000)));
    // Undo the damage, as if it had been caused by a bad cable.
    flip(folder.path(), &long[..64], 4000);
    assert_eq!(read(), Ok(Some(long)));
}

#[test]
fn a_long_value_behind_a_damaged_header_is_verified() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let store = open(folder.path());
    let long = noise(1, 5000);
    set(&store, "xlong", Some(&long));
    let read = || store.kv().get(b"xlong").map_err(|error| error.kind());
    // Damages a length in the header, which the index has, too.
    flip(folder.path(), b"xlong", -60);
    assert_eq!(read(), Ok(Some(long.clone())), "the value is intact");
    flip(folder.path(), &long[..64], 4000);
    assert_eq!(read(), Err(ErrorKind::Corrupt));
    flip(folder.path(), &long[..64], 4000);
    let scrubbed = store.scrub(&mut |_| ()).expect("the store can be scrubbed");
    assert_eq!((scrubbed.damaged_records, scrubbed.restated, scrubbed.lost), (1, 1, 0));
    assert_eq!(read(), Ok(Some(long)));
}

#[test]
fn unreadable_end_of_the_log_is_not_truncated() {
    let folder = scratch();
    let place = folder.path().join("store");
    let killed = folder.path().join("killed");
    let store = LogStore::open(&place, QUIET, &parts()).expect("the store opens");
    for i in 0..10 {
        set(&store, &format!("nkey{i}"), Some(&noise(i, 10_000)));
    }
    let mut refused = 0;
    for passes in 0..20 {
        copy(&place, &killed);
        let trace = Arc::new(IoTrace::default());
        trace.fail(IoOperation::Read, passes, u64::MAX, EIO);
        let parts = LogParts { trace: Some(trace), ..parts() };
        match LogStore::open(&killed, QUIET, &parts) {
            Ok(store) => drop(store),
            Err(error) => {
                assert_eq!(error.kind(), ErrorKind::Unavailable, "{passes}: {error}");
                refused += 1;
            }
        }
        let store = open(&killed);
        for i in 0..10 {
            let found = value(&store, &format!("nkey{i}"));
            assert!(found == Some(noise(i, 10_000)), "{passes}: value {i}");
        }
        drop(store);
        std::fs::remove_dir_all(&killed).expect("the folder is deleted");
    }
    assert!((1..20).contains(&refused), "{refused}");
}
