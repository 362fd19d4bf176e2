//! Missing segments in the middle of the log: without an index they are refused, and no crash and no earlier
//! program makes a whole store look as if it lacked some.

use super::fixture::*;
use super::image::{Image, Survives};
use larder_core::{ChunkId, Error, ErrorKind};
use larder_store::ChunkStore;
use larder_store::log::{IoEvent, IoTrace, LogParts, LogSettings, LogStore};
use larder_testkit::Random;
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Segments of six chunks.
const SHORT: LogSettings = LogSettings { segment_bytes: 64 << 10, ..QUIET };
const COUNT: u64 = 40;
const FIRST: &str = "segments/00000001";
const SECOND: &str = "segments/00000002";
const LIST: &str = "segment-list";

fn start(folder: &Path) -> Arc<LogStore> {
    LogStore::open(folder, SHORT, &parts()).expect("the store opens")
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

fn make(folder: &Path) {
    let store = start(folder);
    fill(&store);
    store.close().expect("the store is closed");
}

/// Returns the numbers of the chunks that cannot be read. All values must be there.
#[track_caller]
fn damaged(store: &Arc<LogStore>) -> Vec<u64> {
    for i in 0..COUNT {
        assert_eq!(value(store, &format!("nkey{i:02}")), Some(noise(1000 + i, 100)), "value {i}");
    }
    (0..COUNT).filter(|i| store.get(&ChunkId::from_body(&body(*i))).is_err()).collect()
}

fn delete_index(folder: &Path) {
    fs::remove_dir_all(folder.join("index")).expect("the folder is deleted");
}

fn contents(folder: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let read = |path: PathBuf| (path.clone(), fs::read(path).expect("the file is read"));
    files(folder).into_iter().map(read).collect()
}

/// Opens a store that must be refused.
#[track_caller]
fn refused(folder: &Path) -> Error {
    let error = LogStore::open(folder, SHORT, &parts()).err().expect("a segment is missing");
    assert_eq!(error.kind(), ErrorKind::Corrupt, "{error}");
    assert!(error.hint().is_some_and(|hint| hint.contains("put the missing segments back")), "{error:?}");
    error
}

/// Deletes all chunks. Returns the number of deleted segments.
fn collect(store: &LogStore) -> u64 {
    store.collect(|_| Ok(0), &mut |_| ()).expect("the garbage is collected").segments
}

/// Makes a store and deletes all of its chunks. Returns its list of segments from before that.
fn make_and_collect(folder: &Path) -> Vec<u8> {
    make(folder);
    let old = fs::read(folder.join(LIST)).expect("there is a list");
    let store = start(folder);
    assert!(collect(&store) > 0);
    store.close().expect("the store is closed");
    old
}

#[test]
fn without_an_index_a_missing_segment_is_refused() {
    let folder = scratch();
    let [place, aside] = ["place", "aside"].map(|name| folder.path().join(name));
    make(&place);
    delete_index(&place);
    fs::rename(place.join(SECOND), &aside).expect("the file is moved");
    let superblock = place.join("superblock");
    let intact = fs::read(&superblock).expect("the superblock is read");
    for bytes in [&intact[..], b"nonsense"] {
        fs::write(&superblock, bytes).expect("the file is written");
        let before = contents(&place);
        let error = refused(&place);
        assert!(error.to_string().ends_with("segments/00000002 is missing"), "{error}");
        assert!(contents(&place) == before, "something was written");
    }
    fs::write(&superblock, intact).expect("the file is written");
    fs::rename(&aside, place.join(SECOND)).expect("the file is moved back");
    assert!(damaged(&start(&place)).is_empty());
}

#[test]
fn a_given_up_segment_is_not_missed_again() {
    let folder = scratch();
    make(folder.path());
    fs::remove_file(folder.path().join(SECOND)).expect("the file is deleted");
    delete_index(folder.path());
    refused(folder.path());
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
fn a_scrub_saves_what_the_index_has_of_a_missing_segment() {
    let folder = scratch();
    make(folder.path());
    fs::remove_file(folder.path().join(SECOND)).expect("the file is deleted");
    let store = start(folder.path());
    assert!(!store.was_rebuilt());
    let missing = Some("segments/00000002 is missing".to_owned());
    assert_eq!(store.missing_segments(), missing);
    let lost = damaged(&store);
    assert!((1..10).contains(&lost.len()), "{lost:?}");
    let error = store.rebuild().expect_err("the index has more than the log");
    assert_eq!(error.kind(), ErrorKind::Corrupt, "{error}");
    for is_first in [true, false] {
        let scrubbed = store.scrub(&mut |_| ()).expect("the store can be scrubbed");
        assert_eq!(scrubbed.missing_segments, missing);
        assert_eq!((scrubbed.damaged.len(), scrubbed.lost), (lost.len(), 0));
        assert_eq!(scrubbed.restated > 0, is_first, "{scrubbed:?}");
    }
    put(&store, &body(lost[0]));
    assert_eq!(damaged(&store), lost[1..], "a new put repairs a chunk");
    store.rebuild_accepting_loss().expect("the index is rebuilt");
    assert_eq!(store.missing_segments(), None);
    store.close().expect("the store is closed");
    drop(store);
    delete_index(folder.path());
    assert_eq!(damaged(&start(folder.path())), lost[1..]);
}

#[test]
fn a_scrub_forgets_missing_segments_that_nothing_needs() {
    let folder = scratch();
    let old = make_and_collect(folder.path());
    // The files of a copy may be of different times.
    fs::write(folder.path().join(LIST), old).expect("the file is written");
    let store = start(folder.path());
    assert!(store.missing_segments().is_some());
    let scrubbed = store.scrub(&mut |_| ()).expect("the store can be scrubbed");
    assert_eq!((scrubbed.missing_segments, scrubbed.damaged.len(), scrubbed.lost), (None, 0, 0));
    assert_eq!(store.missing_segments(), None);
    store.close().expect("the store is closed");
    drop(store);
    delete_index(folder.path());
    assert_eq!(damaged(&start(folder.path())).len() as u64, COUNT, "all chunks were collected");
}

#[test]
fn accepting_a_loss_keeps_what_the_index_has() {
    let folder = scratch();
    make(folder.path());
    fs::remove_file(folder.path().join(SECOND)).expect("the file is deleted");
    let store = start(folder.path());
    let lost = damaged(&store);
    store.rebuild_accepting_loss().expect("the index is rebuilt");
    assert_eq!((damaged(&store), store.missing_segments()), (lost, None));
}

#[test]
fn a_missing_segment_that_returns_brings_nothing_back() {
    let folder = scratch();
    let [place, aside] = ["place", "aside"].map(|name| folder.path().join(name));
    let store = start(&place);
    set(&store, "nghost", Some(b"boo"));
    fill(&store);
    set(&store, "nghost", None);
    fill(&store);
    (COUNT..2 * COUNT).for_each(|i| _ = put(&store, &body(i)));
    store.close().expect("the store is closed");
    drop(store);
    fs::rename(place.join(FIRST), &aside).expect("the file is moved");
    let store = start(&place);
    assert!(collect(&store) > 5);
    store.close().expect("the store is closed");
    drop(store);
    fs::rename(&aside, place.join(FIRST)).expect("the file is moved back");
    delete_index(&place);
    let store = start(&place);
    assert_eq!(value(&store, "nghost"), None);
    assert_eq!(store.stats().expect("the store is readable").chunks, 0);
}

#[test]
fn no_crash_makes_a_whole_store_look_incomplete() {
    let folder = scratch();
    let trace = Arc::new(IoTrace::recording());
    let parts = LogParts { trace: Some(trace.clone()), ..parts() };
    let store = LogStore::open(&folder.path().join("store"), SHORT, &parts).expect("the store opens");
    for _ in 0..2 {
        (0..14).for_each(|i| _ = put(&store, &body(i)));
        store.checkpoint().expect("the index is written");
        assert!(collect(&store) > 0);
    }
    let cut = folder.path().join("cut");
    let mut image = Image::default();
    let mut random = Random::new(1);
    for event in &trace.events() {
        image.play(event);
        if matches!(event, IoEvent::Write(name, ..) | IoEvent::Sync(name) if name.starts_with("segments/")) {
            continue;
        }
        for survives in [Survives::Nothing, Survives::Anything, Survives::Everything] {
            // There is no index, so all segments in the list are needed.
            image.cut(&cut, survives, &mut random);
            let opened = LogStore::open(&cut, SHORT, &boot("second boot"));
            assert!(opened.is_ok(), "{event:?}, {survives:?} survives: {:?}", opened.err());
            drop(opened);
            fs::remove_dir_all(&cut).expect("the folder is removed");
        }
    }
}

/// Changes the superblock as each start of an earlier program does, which knows no list of segments.
fn start_earlier_program(folder: &Path) {
    let path = folder.join("superblock");
    let mut bytes = fs::read(&path).expect("the superblock is read");
    bytes[64..96].fill(0);
    let crc = crc32c::crc32c(&bytes[..124]);
    bytes[124..].copy_from_slice(&crc.to_le_bytes());
    fs::write(path, bytes).expect("the file is written");
}

#[test]
fn a_directory_of_an_earlier_program_gets_a_list() {
    let folder = scratch();
    let old = make_and_collect(folder.path());
    // As if the earlier program had collected the garbage.
    start_earlier_program(folder.path());
    fs::write(folder.path().join(LIST), old).expect("the file is written");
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
    refused(folder.path());
}

#[test]
fn starts_of_a_small_store_write_no_list() {
    let folder = scratch();
    drop(open(folder.path()));
    for number in 0..3 {
        let trace = Arc::new(IoTrace::recording());
        let parts = LogParts { trace: Some(trace.clone()), ..boot(&format!("boot {number}")) };
        let store = LogStore::open(folder.path(), SMALL, &parts).expect("the store opens");
        set(&store, "nkey", Some(number.to_string().as_bytes()));
        store.close().expect("the store is closed");
        let is_list = |event: &IoEvent| matches!(event, IoEvent::Create(name) if name.contains("list"));
        assert!(!trace.events().iter().any(is_list), "start {number}");
    }
}
