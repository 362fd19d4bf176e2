//! Segments missing from the middle of the log. Without an index, such a store is rejected. Neither
//! a crash nor an outdated segment list may make a complete store look incomplete.

use super::fixture::*;
use super::image::{DiskImage, Survives};
use larder_core::{ChunkId, Error, ErrorKind};
use larder_store::ChunkStore;
use larder_store::log::{IoEvent, IoTrace, LogDeps, LogSettings, LogStore};
use larder_testkit::Random;
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Settings for segments that hold six chunks.
const SHORT_SEGMENTS: LogSettings = LogSettings {
    segment_bytes: 64 << 10,
    ..MANUAL_CHECKPOINTS
};
const COUNT: u64 = 40;
const FIRST_SEGMENT: &str = "segments/00000001";
const SECOND_SEGMENT: &str = "segments/00000002";
const LIST: &str = "segment-list";

fn start(folder: &Path) -> Arc<LogStore> {
    LogStore::open(folder, SHORT_SEGMENTS, &log_deps()).expect("the store opens")
}

fn body(i: u64) -> Vec<u8> {
    noise(i, 10_000)
}

fn fill(store: &Arc<LogStore>) {
    for i in 0..COUNT {
        put(store, &body(i));
        set(store, &format!("nkey{i:02}"), Some(&noise(1000 + i, 100)));
    }
}

fn create_store(folder: &Path) {
    let store = start(folder);
    fill(&store);
    store.close().expect("the store is closed");
}

/// Returns the numbers of the unreadable chunks, and asserts that all values are present.
#[track_caller]
fn unreadable_chunks(store: &Arc<LogStore>) -> Vec<u64> {
    for i in 0..COUNT {
        assert_eq!(
            value(store, &format!("nkey{i:02}")),
            Some(noise(1000 + i, 100)),
            "value {i}"
        );
    }
    (0..COUNT)
        .filter(|i| store.get(&ChunkId::from_body(&body(*i))).is_err())
        .collect()
}

fn delete_index(folder: &Path) {
    fs::remove_dir_all(folder.join("index")).expect("the folder is deleted");
}

fn contents(folder: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let read = |path: PathBuf| (path.clone(), fs::read(path).expect("the file is read"));
    files(folder).into_iter().map(read).collect()
}

/// Asserts that opening the store fails, and returns the error.
#[track_caller]
fn assert_rejected(folder: &Path) -> Error {
    let error = LogStore::open(folder, SHORT_SEGMENTS, &log_deps())
        .err()
        .expect("a segment is missing");
    assert_eq!(error.kind(), ErrorKind::Corrupt, "{error}");
    assert!(
        error
            .hint()
            .is_some_and(|hint| hint.contains("put the missing segments back")),
        "{error:?}"
    );
    error
}

/// Deletes all chunks. Returns the number of deleted segments.
fn collect(store: &LogStore) -> u64 {
    store
        .collect(|_| Ok(0), &mut |_| ())
        .expect("the garbage is collected")
        .segments
}

/// Creates a store and deletes all of its chunks. Returns the segment list from before the
/// deletion.
fn create_and_collect(folder: &Path) -> Vec<u8> {
    create_store(folder);
    let old_list = fs::read(folder.join(LIST)).expect("the segment list is read");
    let store = start(folder);
    assert!(collect(&store) > 0);
    store.close().expect("the store is closed");
    old_list
}

#[test]
fn loss_of_a_segment_newer_than_the_checkpoint_is_noticed() {
    let [running, crashed] = [scratch(), scratch()];
    let store = start(running.path());
    fill(&store);
    store.sync().expect("the log is synced");
    copy_dir(running.path(), crashed.path());

    let segments = files(&crashed.path().join("segments"));
    let newest = segments.iter().max().expect("the log has segments");
    fs::remove_file(newest).expect("the segment is deleted");

    assert_rejected(crashed.path());
}

#[test]
fn without_an_index_a_missing_segment_is_rejected() {
    let folder = scratch();
    let [dir, aside] = ["place", "aside"].map(|name| folder.path().join(name));
    create_store(&dir);
    delete_index(&dir);
    fs::rename(dir.join(SECOND_SEGMENT), &aside).expect("the file is moved");
    let superblock = dir.join("superblock");
    let intact = fs::read(&superblock).expect("the superblock is read");
    for bytes in [&intact[..], b"nonsense"] {
        fs::write(&superblock, bytes).expect("the file is written");
        let before = contents(&dir);
        let error = assert_rejected(&dir);
        assert!(
            error.to_string().ends_with("segments/00000002 is missing"),
            "{error}"
        );
        assert!(contents(&dir) == before, "something was written");
    }
    fs::write(&superblock, intact).expect("the file is written");
    fs::rename(&aside, dir.join(SECOND_SEGMENT)).expect("the file is moved back");
    assert!(unreadable_chunks(&start(&dir)).is_empty());
}

#[test]
fn abandoned_segment_is_not_reported_again() {
    let folder = scratch();
    create_store(folder.path());
    fs::remove_file(folder.path().join(SECOND_SEGMENT)).expect("the file is deleted");
    delete_index(folder.path());
    assert_rejected(folder.path());
    fs::remove_file(folder.path().join("superblock")).expect("the file is deleted");
    for _ in 0..2 {
        let store = start(folder.path());
        assert!(store.was_rebuilt() && store.missing_segments().is_none());
        store.close().expect("the store is closed");
        drop(store);
        delete_index(folder.path());
    }
}

#[test]
fn scrub_recovers_the_metadata_of_a_missing_segment() {
    let folder = scratch();
    create_store(folder.path());
    fs::remove_file(folder.path().join(SECOND_SEGMENT)).expect("the file is deleted");
    let store = start(folder.path());
    assert!(!store.was_rebuilt());
    let missing = Some("segments/00000002 is missing".to_owned());
    assert_eq!(store.missing_segments(), missing);
    let lost = unreadable_chunks(&store);
    assert!((1..10).contains(&lost.len()), "{lost:?}");
    let error = store
        .rebuild()
        .expect_err("the index has more than the log");
    assert_eq!(error.kind(), ErrorKind::Corrupt, "{error}");
    for is_first in [true, false] {
        let scrubbed = store.scrub(&mut |_| ()).expect("the store can be scrubbed");
        assert_eq!(scrubbed.missing_segments, missing);
        assert_eq!((scrubbed.damaged.len(), scrubbed.lost), (lost.len(), 0));
        assert_eq!(scrubbed.recovered > 0, is_first, "{scrubbed:?}");
    }
    put(&store, &body(lost[0]));
    assert_eq!(
        unreadable_chunks(&store),
        lost[1..],
        "a new put repairs a chunk"
    );
    store
        .rebuild_accepting_loss()
        .expect("the index is rebuilt");
    assert_eq!(store.missing_segments(), None);
    store.close().expect("the store is closed");
    drop(store);
    delete_index(folder.path());
    assert_eq!(unreadable_chunks(&start(folder.path())), lost[1..]);
}

#[test]
fn scrub_forgets_unreferenced_missing_segments() {
    let folder = scratch();
    let old_list = create_and_collect(folder.path());
    // Put an outdated list back, as can happen in a copied directory whose files date from
    // different times.
    fs::write(folder.path().join(LIST), old_list).expect("the file is written");
    let store = start(folder.path());
    assert!(store.missing_segments().is_some());
    let scrubbed = store.scrub(&mut |_| ()).expect("the store can be scrubbed");
    assert_eq!(
        (
            scrubbed.missing_segments,
            scrubbed.damaged.len(),
            scrubbed.lost
        ),
        (None, 0, 0)
    );
    assert_eq!(store.missing_segments(), None);
    store.close().expect("the store is closed");
    drop(store);
    delete_index(folder.path());
    assert_eq!(
        unreadable_chunks(&start(folder.path())).len() as u64,
        COUNT,
        "all chunks were collected"
    );
}

#[test]
fn accepting_a_loss_keeps_the_indexed_data() {
    let folder = scratch();
    create_store(folder.path());
    fs::remove_file(folder.path().join(SECOND_SEGMENT)).expect("the file is deleted");
    let store = start(folder.path());
    let lost = unreadable_chunks(&store);
    store
        .rebuild_accepting_loss()
        .expect("the index is rebuilt");
    assert_eq!(
        (unreadable_chunks(&store), store.missing_segments()),
        (lost, None)
    );
}

#[test]
fn reappearing_segment_resurrects_no_deleted_data() {
    let folder = scratch();
    let [dir, aside] = ["place", "aside"].map(|name| folder.path().join(name));
    let store = start(&dir);
    set(&store, "nghost", Some(b"boo"));
    fill(&store);
    set(&store, "nghost", None);
    fill(&store);
    (COUNT..2 * COUNT).for_each(|i| _ = put(&store, &body(i)));
    store.close().expect("the store is closed");
    drop(store);
    fs::rename(dir.join(FIRST_SEGMENT), &aside).expect("the file is moved");
    let store = start(&dir);
    assert!(collect(&store) > 5);
    store.close().expect("the store is closed");
    drop(store);
    fs::rename(&aside, dir.join(FIRST_SEGMENT)).expect("the file is moved back");
    delete_index(&dir);
    let store = start(&dir);
    assert_eq!(value(&store, "nghost"), None);
    assert_eq!(store.stats().expect("the store is readable").chunks, 0);
}

#[test]
#[ignore = "slow; tests/run runs it"]
fn no_crash_makes_a_complete_store_look_incomplete() {
    let folder = scratch();
    let trace = Arc::new(IoTrace::recording());
    let deps = LogDeps {
        trace: Some(trace.clone()),
        ..log_deps()
    };
    let store = LogStore::open(&folder.path().join("store"), SHORT_SEGMENTS, &deps)
        .expect("the store opens");
    for _ in 0..2 {
        (0..14).for_each(|i| _ = put(&store, &body(i)));
        store.checkpoint().expect("the index is written");
        assert!(collect(&store) > 0);
    }
    let cut = folder.path().join("cut");
    let mut image = DiskImage::default();
    let mut random = Random::new(1);
    for event in &trace.events() {
        image.apply_event(event);
        if matches!(event, IoEvent::Write(name, ..) | IoEvent::Sync(name) if name.starts_with("segments/"))
        {
            continue;
        }
        for survives in [
            Survives::Nothing,
            Survives::RandomSubset,
            Survives::Everything,
        ] {
            // There is no index, so all segments in the list are needed.
            image.write_after_power_cut(&cut, survives, &mut random);
            let opened = LogStore::open(&cut, SHORT_SEGMENTS, &log_deps_for_boot("second boot"));
            assert!(
                opened.is_ok(),
                "{event:?}, {survives:?} survives: {:?}",
                opened.err()
            );
            drop(opened);
            fs::remove_dir_all(&cut).expect("the folder is removed");
        }
    }
}

/// Marks the segment list as outdated in the superblock, as a restore does.
fn mark_list_outdated(folder: &Path) {
    let path = folder.join("superblock");
    let mut bytes = fs::read(&path).expect("the superblock is read");
    bytes[64..96].fill(0);
    let crc = crc32c::crc32c(&bytes[..124]);
    bytes[124..].copy_from_slice(&crc.to_le_bytes());
    fs::write(path, bytes).expect("the file is written");
}

#[test]
fn outdated_segment_list_is_replaced() {
    let folder = scratch();
    let old_list = create_and_collect(folder.path());

    mark_list_outdated(folder.path());
    fs::write(folder.path().join(LIST), old_list).expect("the file is written");
    delete_index(folder.path());
    let store = start(folder.path());
    assert_eq!(store.missing_segments(), None);
    fill(&store);
    store.close().expect("the store is closed");
    drop(store);
    delete_index(folder.path());
    let mut segments = files(&folder.path().join("segments"));
    segments.sort();
    fs::remove_file(&segments[segments.len() / 2]).expect("the file is deleted");
    assert_rejected(folder.path());
}

#[test]
fn small_store_does_not_rewrite_the_list_at_startup() {
    let folder = scratch();
    drop(open(folder.path()));
    for number in 0..3 {
        let trace = Arc::new(IoTrace::recording());
        let deps = LogDeps {
            trace: Some(trace.clone()),
            ..log_deps_for_boot(&format!("boot {number}"))
        };
        let store = LogStore::open(folder.path(), SMALL, &deps).expect("the store opens");
        set(&store, "nkey", Some(number.to_string().as_bytes()));
        store.close().expect("the store is closed");
        let is_list =
            |event: &IoEvent| matches!(event, IoEvent::Create(name) if name.contains("list"));
        assert!(!trace.events().iter().any(is_list), "start {number}");
    }
}
