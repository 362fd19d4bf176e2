//! Simulates power failures at every write and sync of a store, where any part of the unsynced data
//! may survive.
//!
//! After each failure the store must open with every acknowledged commit. Commits must be atomic,
//! the surviving commits must have no gaps, and a scrub must find no corruption.

use super::fixture::*;
use super::image::{DiskImage, Survives};
use larder_core::ChunkId;
use larder_store::ChunkStore;
use larder_store::kv::{Kv, WriteBatch};
use larder_store::log::{IoEvent, IoOperation, IoTrace, LogDeps, LogSettings, LogStore};
use larder_testkit::{Random, reduced, scaled};
use std::path::Path;
use std::sync::Arc;

/// Settings for segments of a few records, so that a power failure often hits a newly created
/// segment.
const TINY: LogSettings = LogSettings {
    segment_bytes: 48 << 10,
    ..MANUAL_CHECKPOINTS
};
const COMMITS: u64 = 60;
/// The default number of power cuts.
const CUTS: u64 = 100;

fn body(i: u64) -> Vec<u8> {
    noise(i, 700 + (i as usize * 997) % 9000)
}

fn is_alive(i: u64) -> bool {
    i.is_multiple_of(4) || i > COMMITS / 2
}

/// Puts a chunk, then commits several keys, one of them with a value that is too long for the
/// index.
fn commit(store: &Arc<LogStore>, i: u64) -> u64 {
    put(store, &body(i));
    let key = |prefix: &str| format!("n{prefix}{i:03}").into_bytes();
    let mut edits = vec![
        (key("short"), Some(i.to_le_bytes().to_vec())),
        (key("middle"), Some(noise(i, 500))),
        (b"ncount".to_vec(), Some(i.to_le_bytes().to_vec())),
    ];
    if i.is_multiple_of(5) {
        edits.push((key("long"), Some(noise(i, 4000))));
    }
    store
        .kv()
        .apply(WriteBatch {
            edits,
            changes: Vec::new(),
        })
        .expect("the change is committed")
}

/// Records the operations of a store. Returns them, with a copy of the index after each checkpoint.
fn record_workload(
    root: &Path,
    settings: LogSettings,
) -> (Vec<IoEvent>, Vec<(usize, std::path::PathBuf)>) {
    let trace = Arc::new(IoTrace::recording());
    let deps = LogDeps {
        trace: Some(trace.clone()),
        ..log_deps()
    };
    let store = LogStore::open(&root.join("store"), settings, &deps).expect("the store opens");
    let mut index_copies = Vec::new();
    for i in 0..COMMITS {
        let position = commit(&store, i);
        if i % 3 != 1 {
            store
                .kv()
                .wait_durable(position)
                .expect("the log is durable");
            trace.mark(i);
        }
        if i % 17 == 16 {
            store.checkpoint().expect("the index is written");
            let copied = root.join(format!("index{i}"));
            copy_dir(&root.join("store/index"), &copied);
            index_copies.push((trace.events().len(), copied));
        }
        if i == COMMITS / 2 {
            let alive: Vec<ChunkId> = (0..=i)
                .filter(|i| is_alive(*i))
                .map(|i| ChunkId::from_body(&body(i)))
                .collect();
            let mark = |mark: larder_store::log::MarkFn<'_>| {
                alive.iter().for_each(mark);
                Ok(0)
            };
            assert!(
                store
                    .collect(mark, &mut |_| ())
                    .expect("the garbage is collected")
                    .segments
                    > 0
            );
        }
    }
    let events = trace.events();
    store.close().expect("the store is closed");
    (events, index_copies)
}

fn assert_consistent(store: &Arc<LogStore>, acknowledged: Option<u64>) {
    let count =
        value(store, "ncount").map(|bytes| u64::from_le_bytes(bytes.try_into().expect("8 bytes")));
    assert!(
        count >= acknowledged,
        "newest commit {count:?}, acknowledged {acknowledged:?}"
    );
    for i in 0..COMMITS {
        let is_present = count.is_some_and(|count| i <= count);
        let expected = |value: Vec<u8>| is_present.then_some(value);
        assert_eq!(
            value(store, &format!("nshort{i:03}")),
            expected(i.to_le_bytes().to_vec()),
            "commit {i}"
        );
        assert_eq!(
            value(store, &format!("nmiddle{i:03}")),
            expected(noise(i, 500)),
            "commit {i}"
        );
        let long = value(store, &format!("nlong{i:03}"));
        assert_eq!(
            long,
            expected(noise(i, 4000)).filter(|_| i % 5 == 0),
            "commit {i}"
        );
        if is_present && is_alive(i) {
            assert_eq!(
                store
                    .get(&ChunkId::from_body(&body(i)))
                    .expect("stored before the commit"),
                body(i)
            );
        }
    }
    let scrubbed = store.scrub(&mut |_| ()).expect("the store can be scrubbed");
    assert_eq!((scrubbed.damaged.len(), scrubbed.damaged_records), (0, 0));
}

/// Opens the store after a cut, checks it, continues to use it, and checks it again after another
/// start.
fn assert_recovers(root: &Path, settings: LogSettings, acknowledged: Option<u64>) {
    let open =
        |id: &str| LogStore::open(root, settings, &log_deps_for_boot(id)).expect("the store opens");
    let store = open("second boot");
    assert_consistent(&store, acknowledged);
    let digest = store.digest().expect("the index is readable");
    set(&store, "xnext", Some(b"next"));
    ChunkStore::sync(&*store).expect("the log is durable");
    set(&store, "xnext", None);
    store.close().expect("the store is closed");
    drop(store);
    let store = open("third boot");
    assert_eq!(store.digest().expect("the index is readable"), digest);
    assert_consistent(&store, acknowledged);
}

fn run(settings: LogSettings, seed: u64, cuts: u64) {
    let folder = scratch();
    let (events, index_copies) = record_workload(folder.path(), settings);
    let mut random = Random::new(seed);
    let kinds = [
        Survives::Nothing,
        Survives::RandomSubset,
        Survives::Prefix,
        Survives::RandomSubset,
        Survives::Everything,
    ];
    let step = (events.len() as u64 / cuts).max(1) as usize;
    let mut image = DiskImage::default();
    let mut acknowledged = None;
    for (i, event) in events.iter().enumerate() {
        image.apply_event(event);
        if let IoEvent::Mark(commit) = event {
            acknowledged = Some(*commit);
        }
        if i % step != random.below(step as u64) as usize && step > 1 {
            continue;
        }
        let kind = kinds[random.below(kinds.len() as u64) as usize];
        let cut = folder.path().join("cut");
        image.write_after_power_cut(&cut, kind, &mut random);
        let index = index_copies.iter().rev().find(|(at, _)| *at <= i + 1);
        match (index, random.below(4)) {
            (_, 0) | (None, _) => {
                std::fs::create_dir_all(cut.join("index/00000001")).expect("it is created")
            }
            (Some((_, index)), _) => copy_dir(index, &cut.join("index")),
        }
        if random.below(4) == 0 {
            std::fs::write(cut.join("index/00000001/current"), noise(i as u64, 25))
                .expect("the file is written");
        }
        println!(
            "seed {seed}, event {i} of {}: {kind:?} survives, {acknowledged:?} acknowledged",
            events.len()
        );
        assert_recovers(&cut, settings, acknowledged);
        std::fs::remove_dir_all(&cut).expect("the folder is removed");
    }
}

#[test]
fn power_cut_at_any_write_or_sync_loses_no_acknowledged_commit() {
    let first = larder_testkit::seed();
    run(TINY, first, reduced(CUTS));
    for seed in first + 1..first + scaled(1) {
        run(
            LogSettings {
                // A segment must be finished before the workload collects garbage.
                segment_bytes: 20_000 + 1583 * (seed as u32 % 50),
                ..TINY
            },
            seed,
            CUTS,
        );
    }
}

#[test]
fn interrupted_first_start_can_be_retried() {
    let folder = scratch();
    let trace = Arc::new(IoTrace::recording());
    let deps = LogDeps {
        trace: Some(trace.clone()),
        ..log_deps()
    };
    drop(LogStore::open(&folder.path().join("store"), TINY, &deps).expect("the store opens"));
    let cut = folder.path().join("cut");
    let mut image = DiskImage::default();
    let mut random = Random::new(1);
    for event in &trace.events() {
        image.apply_event(event);
        for survival in [
            Survives::Nothing,
            Survives::RandomSubset,
            Survives::Everything,
        ] {
            image.write_after_power_cut(&cut, survival, &mut random);
            let opened = LogStore::open(&cut, TINY, &log_deps_for_boot("second boot"));
            assert!(
                opened.is_ok(),
                "{event:?}, {survival:?} survives: {:?}",
                opened.err()
            );
            drop(opened);
            std::fs::remove_dir_all(&cut).expect("the folder is removed");
        }
    }
}

const FIRST_SEGMENT: &str = "segments/00000001";
const SECOND_SEGMENT: &str = "segments/00000002";

/// Commits until the second segment is created. Returns the number of the last commit.
fn commit_until_second_segment(store: &Arc<LogStore>, root: &Path) -> u64 {
    for i in 0.. {
        set(store, &format!("nkey{i:03}"), Some(&noise(i, 2000)));
        if root.join(SECOND_SEGMENT).exists() {
            return i;
        }
    }
    unreachable!("the loop does not end")
}

fn shorten(segment: &Path) {
    let file = std::fs::OpenOptions::new()
        .write(true)
        .open(segment)
        .expect("the segment opens");
    file.set_len(file.metadata().expect("the file exists").len() - 10)
        .expect("the file is truncated");
}

/// Opens the store several times after a cut. The commits before `lost` must exist, the others must
/// not.
fn assert_log_ends_before(root: &Path, lost: u64) {
    for id in ["second boot", "third boot", "third boot"] {
        let store = LogStore::open(root, TINY, &log_deps_for_boot(id)).expect("the store opens");
        for i in 0..lost + 2 {
            let found = value(&store, &format!("nkey{i:03}"));
            assert_eq!(
                found,
                (i < lost).then(|| noise(i, 2000)),
                "{id}, commit {i}"
            );
        }
        set(&store, "nnext", Some(id.as_bytes()));
    }
}

#[test]
fn segment_truncated_at_a_record_boundary_ends_the_log() {
    let folder = scratch();
    let trace = Arc::new(IoTrace::recording());
    let deps = LogDeps {
        trace: Some(trace.clone()),
        ..log_deps()
    };
    let dir = folder.path().join("store");
    let store = LogStore::open(&dir, TINY, &deps).expect("the store opens");
    let last_commit = commit_until_second_segment(&store, &dir);
    let events = trace.events();
    let is_last =
        |event: &IoEvent| matches!(event, IoEvent::Write(name, ..) if name == FIRST_SEGMENT);
    let last = events
        .iter()
        .rposition(is_last)
        .expect("the last commit of the first segment");
    let mut image = DiskImage::default();
    events
        .iter()
        .enumerate()
        .filter(|(i, _)| *i != last)
        .for_each(|(_, event)| image.apply_event(event));
    let cut = folder.path().join("cut");
    image.write_after_power_cut(&cut, Survives::Everything, &mut Random::new(1));
    assert!(
        cut.join(SECOND_SEGMENT).exists(),
        "the second segment exists"
    );
    assert_log_ends_before(&cut, last_commit - 1);
}

#[test]
fn empty_boot_ids_never_match() {
    let folder = scratch();
    let dir = folder.path().join("store");
    let cut = folder.path().join("cut");
    let store = LogStore::open(&dir, TINY, &log_deps_for_boot("")).expect("the store opens");
    let last_commit = commit_until_second_segment(&store, &dir);
    copy_dir(&dir, &cut);
    shorten(&cut.join(FIRST_SEGMENT));
    let store = LogStore::open(&cut, TINY, &log_deps_for_boot("")).expect("the store opens");
    assert_eq!(
        value(&store, &format!("nkey{last_commit:03}")),
        None,
        "the log ends before, as after a power cut"
    );
}

#[test]
fn segments_after_the_end_are_deleted_before_any_write() {
    let folder = scratch();
    let dir = folder.path().join("store");
    let cut = folder.path().join("cut");
    let store = LogStore::open(&dir, TINY, &log_deps()).expect("the store opens");
    commit_until_second_segment(&store, &dir);
    copy_dir(&dir, &cut);
    shorten(&cut.join(FIRST_SEGMENT));
    let trace = Arc::new(IoTrace::recording());
    LogStore::open(
        &cut,
        TINY,
        &LogDeps {
            trace: Some(trace.clone()),
            ..log_deps_for_boot("second boot")
        },
    )
    .expect("it opens");
    let events = trace.events();
    let removed = events
        .iter()
        .position(|event| *event == IoEvent::Remove(SECOND_SEGMENT.into()))
        .expect("the segment is removed");
    let next = events[removed..]
        .iter()
        .find(|event| matches!(event, IoEvent::Create(_) | IoEvent::SyncFolder(_)));
    assert_eq!(next, Some(&IoEvent::SyncFolder("segments".into())));
}

#[test]
fn stale_clean_flag_after_a_full_disk_is_not_trusted() {
    const ENOSPC: i32 = 28;
    let folder = scratch();
    let dir = folder.path().join("store");
    let cut = folder.path().join("cut");
    LogStore::open(&dir, TINY, &log_deps())
        .expect("the store opens")
        .close()
        .expect("the file is closed");
    let trace = Arc::new(IoTrace::default());
    trace.fail(IoOperation::Create, 0, 1, ENOSPC);
    let deps = LogDeps {
        trace: Some(trace.clone()),
        ..log_deps()
    };
    let store = LogStore::open(&dir, TINY, &deps).expect("the store opens on a full disk");
    trace.clear_faults();
    let last_commit = commit_until_second_segment(&store, &dir);
    copy_dir(&dir, &cut);
    shorten(&cut.join(FIRST_SEGMENT));
    assert_log_ends_before(&cut, last_commit - 1);
}

#[test]
fn new_data_directory_syncs_its_parents() {
    let folder = scratch();
    let trace = Arc::new(IoTrace::recording());
    let deps = LogDeps {
        trace: Some(trace.clone()),
        ..log_deps()
    };
    let open =
        || LogStore::open(&folder.path().join("new/store"), TINY, &deps).expect("the store opens");
    let parent_syncs = || {
        let is_parent_sync = |event: &&IoEvent| matches!(event, IoEvent::SyncFolder(folder) if folder.starts_with(".."));
        trace.events().iter().filter(is_parent_sync).count()
    };
    // The first start creates both `new` and `store`, and syncs the parent of each. The second
    // start syncs neither.
    for _ in 0..2 {
        drop(open());
        assert_eq!(parent_syncs(), 2);
    }
}
