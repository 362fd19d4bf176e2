//! Tests the zero padding after the last record of a segment, which makes small commits faster to
//! sync. The padding must never be mistaken for corruption, nor hide any.

use super::fixture::*;
use super::image::{DiskImage, Survives};
use larder_core::{ChunkId, ErrorKind};
use larder_store::ChunkStore;
use larder_store::kv::Kv;
use larder_store::log::{IoEvent, IoOperation, IoTrace, LogDeps, LogSettings, LogStore};
use larder_testkit::Random;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

const FIRST_SEGMENT: &str = "segments/00000001";

fn open_store(folder: &Path) -> Arc<LogStore> {
    LogStore::open(folder, MANUAL_CHECKPOINTS, &log_deps()).expect("the store opens")
}

fn open_recording(folder: &Path, settings: LogSettings) -> (Arc<LogStore>, Arc<IoTrace>) {
    let trace = Arc::new(IoTrace::recording());
    let deps = LogDeps {
        trace: Some(trace.clone()),
        ..log_deps()
    };
    (
        LogStore::open(folder, settings, &deps).expect("the store opens"),
        trace,
    )
}

fn key(i: u64) -> String {
    format!("nkey{i:04}")
}

/// Makes a small change, and waits until it is durable.
fn commit(store: &Arc<LogStore>, i: u64) {
    let position = set(store, &key(i), Some(&noise(i, 100)));
    store
        .kv()
        .wait_durable(position)
        .expect("the log is durable");
}

#[track_caller]
fn assert_intact(store: &Arc<LogStore>, commits: u64) {
    store.check_complete().expect("nothing is damaged");
    (0..commits).for_each(|i| assert_eq!(value(store, &key(i)), Some(noise(i, 100)), "commit {i}"));
}

fn len(file: &Path) -> u64 {
    std::fs::metadata(file).expect("the file exists").len()
}

#[test]
fn small_commits_rarely_change_the_length_of_the_log() {
    let folder = scratch();
    let (store, trace) = open_recording(folder.path(), MANUAL_CHECKPOINTS);
    let opened = trace.events().len();
    (0..500).for_each(|i| commit(&store, i));
    let mut len = 0;
    let mut stored_len = 0;
    let mut syncs = 0;
    let mut changes = 0;
    for event in &trace.events()[opened..] {
        match event {
            IoEvent::Write(name, at, bytes) if name == FIRST_SEGMENT => {
                len = len.max(at + bytes.len() as u64)
            }
            IoEvent::Sync(name) if name == FIRST_SEGMENT => {
                syncs += 1;
                changes += u64::from(len != stored_len);
                stored_len = len;
            }
            _ => {}
        }
    }
    assert_eq!(syncs, 500);
    assert!(
        changes <= 10,
        "{changes} of {syncs} syncs had to store a new length"
    );
}

#[test]
fn large_contents_are_written_once() {
    let folder = scratch();
    let (store, trace) = open_recording(folder.path(), MANUAL_CHECKPOINTS);
    for i in 0..20 {
        put(&store, &noise(i, 200_000));
        commit(&store, i);
        // A small change from another client.
        commit(&store, 100 + i);
    }
    let written = |event: &IoEvent| match event {
        IoEvent::Write(name, _, bytes) if name.starts_with("segments/") => bytes.len() as u64,
        _ => 0,
    };
    let written_bytes: u64 = trace.events().iter().map(written).sum();
    let log_bytes = store.log_bytes().expect("the length is known");
    assert!(
        log_bytes > 4_000_000 && written_bytes < log_bytes + log_bytes / 20,
        "{written_bytes}, {log_bytes}"
    );
}

#[test]
fn only_the_last_segment_of_an_open_store_is_padded() {
    let folder = scratch();
    let settings = LogSettings {
        segment_bytes: 64 << 10,
        ..MANUAL_CHECKPOINTS
    };
    let store = LogStore::open(folder.path(), settings, &log_deps()).expect("the store opens");
    // No record ends with this many zeros.
    let has_padding = |path: &PathBuf| {
        std::fs::read(path)
            .expect("the segment is read")
            .ends_with(&[0; 64])
    };
    let segments = || {
        let entries =
            std::fs::read_dir(folder.path().join("segments")).expect("the folder is listed");
        let mut paths: Vec<PathBuf> = entries
            .map(|entry| entry.expect("the entry is read").path())
            .collect();
        paths.sort();
        paths
    };
    (0..1000).for_each(|i| commit(&store, i));
    let found = (1000..1010).find_map(|i| {
        commit(&store, i);
        Some(segments()).filter(|segments| segments.last().is_some_and(has_padding))
    });
    let found = found.expect("there is padding");
    assert!(found.len() > 2 && !found[..found.len() - 1].iter().any(has_padding));
    let stats = store.stats().expect("the store is readable");
    assert_eq!(
        stats.log_bytes,
        store.log_bytes().expect("the length is known")
    );
    store.close().expect("the store is closed");
    assert!(!segments().iter().any(has_padding));
    assert_eq!(
        stats.log_bytes,
        segments().iter().map(|path| len(path)).sum::<u64>()
    );
}

#[test]
fn close_releases_preallocated_blocks() {
    // Use a real disk, because blocks are preallocated only on ext4.
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let settings = LogSettings {
        segment_bytes: 256 << 20,
        ..MANUAL_CHECKPOINTS
    };
    let store = LogStore::open(folder.path(), settings, &log_deps()).expect("the store opens");
    (0..9).for_each(|i| _ = put(&store, &noise(i, 1 << 20)));
    store.close().expect("the store is closed");
    let segment = std::fs::metadata(folder.path().join(FIRST_SEGMENT)).expect("the file exists");
    // Source: st_blocks in stat(3type).
    let allocated = segment.blocks() * 512;
    assert!(
        allocated < segment.len() + (1 << 20),
        "{allocated} bytes for {}",
        segment.len()
    );
}

#[test]
fn zeros_of_any_length_are_not_damage() {
    let folder = scratch();
    let dir = folder.path().join("store");
    let killed = folder.path().join("killed");
    let store = open_store(&dir);
    (0..10).for_each(|i| _ = set(&store, &key(i), Some(&noise(i, 100))));
    for zeros in [1, 63, 64, 4096, 5 << 20] {
        for boot_id in ["first boot", "second boot"] {
            copy_dir(&dir, &killed);
            let file = std::fs::File::options()
                .write(true)
                .open(killed.join(FIRST_SEGMENT))
                .expect("the segment opens");
            file.set_len(len(&dir.join(FIRST_SEGMENT)) + zeros)
                .expect("the file is longer");
            for commits in [10, 11] {
                let store =
                    LogStore::open(&killed, MANUAL_CHECKPOINTS, &log_deps_for_boot(boot_id))
                        .expect("the store opens");
                assert_intact(&store, commits);
                commit(&store, commits);
            }
            std::fs::remove_dir_all(&killed).expect("the folder is removed");
        }
    }
}

#[test]
fn damage_before_the_padding_is_detected() {
    let folder = scratch();
    let dir = folder.path().join("store");
    let store = open_store(&dir);
    (0..10).for_each(|i| commit(&store, i));
    assert!(
        len(&dir.join(FIRST_SEGMENT)) > store.log_bytes().expect("the length is known"),
        "there is padding"
    );
    for damaged in [5, 9] {
        let killed = folder.path().join(damaged.to_string());
        copy_dir(&dir, &killed);
        flip_bit(&killed, key(damaged).as_bytes(), 3);
        let store = open_store(&killed);
        assert_eq!(
            store.check_complete().expect_err("a change is lost").kind(),
            ErrorKind::Corrupt
        );
        for i in (0..10).filter(|i| *i != damaged) {
            assert_eq!(value(&store, &key(i)), Some(noise(i, 100)), "commit {i}");
        }
    }
}

#[test]
fn padding_is_skipped_on_a_full_disk() {
    const ENOSPC: i32 = 28;
    let folder = scratch();
    let (store, trace) = open_with_trace(folder.path());
    for i in 0..20 {
        let position = set(&store, &key(i), Some(&noise(i, 100)));
        // The next write must be the padding. If it were not, the injected fault would fail the
        // next change.
        trace.fail(IoOperation::Write, 0, 1, ENOSPC);
        store
            .kv()
            .wait_durable(position)
            .expect("the log is durable");
        assert_eq!(
            len(&folder.path().join(FIRST_SEGMENT)),
            store.log_bytes().expect("the length is known")
        );
    }
    assert_intact(&store, 20);
}

#[test]
fn rejects_an_older_padded_copy_of_a_segment() {
    let folder = scratch();
    let segment = folder.path().join(FIRST_SEGMENT);
    let store = open_store(folder.path());
    let mut commits = 0;
    while len(&segment) < store.log_bytes().expect("the length is known") + 1000 {
        commit(&store, commits);
        commits += 1;
    }
    let older = std::fs::read(&segment).expect("the segment is read");
    commit(&store, commits);
    store.close().expect("the store is closed");
    drop(store);
    let newer = std::fs::read(&segment).expect("the segment is read");
    assert!(older.len() > newer.len(), "only its records end too early");
    std::fs::write(&segment, older).expect("the file is written");
    let rejected = LogStore::open(folder.path(), MANUAL_CHECKPOINTS, &log_deps())
        .err()
        .expect("a change is missing");
    assert_eq!(rejected.kind(), ErrorKind::Corrupt, "{rejected}");
    std::fs::write(&segment, newer).expect("the file is written");
    assert_intact(&open_store(folder.path()), commits + 1);
}

#[test]
fn trailing_zeros_in_a_chunk_are_not_padding() {
    let folder = scratch();
    let dir = folder.path().join("store");
    let killed = folder.path().join("killed");
    let store = open_store(&dir);
    let body = [noise(1, 1000), vec![0; 1000]].concat();
    let id = put(&store, &body);
    store.checkpoint().expect("the index is written");
    commit(&store, 0);
    copy_dir(&dir, &killed);
    let store = open_store(&killed);
    assert_intact(&store, 1);
    assert_eq!(store.get(&id).expect("the chunk is there"), body);
}

/// Settings for small segments, whose padding is longer than most records.
const SHORT_SEGMENTS: LogSettings = LogSettings {
    segment_bytes: 16 << 10,
    ..MANUAL_CHECKPOINTS
};

fn body(i: u64) -> Vec<u8> {
    noise(1000 + i, 600)
}

/// Opens the store of a killed process and checks its first `commits` commits. The next chunk may
/// already be present, but only if it is intact. Then writes more, simulates killing this process
/// too, and checks again.
fn assert_survives_a_kill(folder: &Path, commits: u64) {
    let open = |folder: &Path| {
        LogStore::open(folder, SHORT_SEGMENTS, &log_deps()).expect("the store opens")
    };
    let store = open(folder);
    assert_intact(&store, commits);
    for i in 0..=commits {
        put(&store, &body(i));
        assert_eq!(
            store
                .get(&ChunkId::from_body(&body(i)))
                .expect("the chunk is there"),
            body(i),
            "chunk {i}"
        );
    }
    (0..=commits).for_each(|i| commit(&store, i));
    let killed = folder.with_extension("killed");
    copy_dir(folder, &killed);
    assert_intact(&open(&killed), commits + 1);
    std::fs::remove_dir_all(killed).expect("the folder is removed");
}

#[test]
#[ignore = "slow; tests/run runs it"]
fn a_kill_in_the_middle_of_a_write_leaves_no_damage() {
    let folder = scratch();
    let (store, trace) = open_recording(&folder.path().join("store"), SHORT_SEGMENTS);
    let opened = trace.events().len();
    for i in 0..20 {
        put(&store, &body(i));
        commit(&store, i);
        trace.mark(i);
    }
    let cut = folder.path().join("cut");
    let mut random = Random::new(1);
    let mut image = DiskImage::default();
    let mut commits = 0;
    for (number, event) in trace.events().iter().enumerate() {
        if let IoEvent::Write(name, at, bytes) = event
            && name.starts_with("segments/")
            && number >= opened
        {
            for written in [bytes.len() / 3, bytes.len() - 1] {
                println!("{written} of {} bytes at {at} of {name}", bytes.len());
                image.apply_event(&IoEvent::Write(
                    name.clone(),
                    *at,
                    bytes[..written].to_vec(),
                ));
                image.write_after_power_cut(&cut, Survives::Everything, &mut random);
                std::fs::create_dir_all(cut.join("index/00000001")).expect("the folder is created");
                assert_survives_a_kill(&cut, commits);
                std::fs::remove_dir_all(&cut).expect("the folder is removed");
            }
        }
        if let IoEvent::Mark(newest) = event {
            commits = newest + 1;
        }
        image.apply_event(event);
    }
    assert!(commits == 20 && store.stats().expect("the store is readable").segments.len() > 1);
}
