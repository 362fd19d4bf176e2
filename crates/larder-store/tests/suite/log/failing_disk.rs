//! A full or failing disk: errors are clear, nothing is lost, and the store recovers when the disk
//! does.

use super::fixture::*;
use larder_core::{ChunkId, ErrorKind};
use larder_store::ChunkStore;
use larder_store::kv::{Kv, WriteBatch};
use larder_store::log::{IoOperation, IoTrace, LogDeps, LogStore};
use std::sync::Arc;

const ENOSPC: i32 = 28;
const EIO: i32 = 5;
/// A scrub reads the header of a segment and of its first record before the first chunk body.
const READS_BEFORE_FIRST_BODY: u64 = 2;
/// A block within the body of a store's first chunk, if that chunk has 9000 bytes.
const IN_FIRST_BODY: std::ops::Range<u64> = 4096..8192;

fn batch(i: u64) -> WriteBatch {
    WriteBatch {
        edits: vec![(format!("nkey{i:04}").into_bytes(), Some(noise(i, 300)))],
        changes: Vec::new(),
    }
}

#[test]
fn full_disk_rejects_writes_and_recovers() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let (store, trace) = open_with_trace(folder.path());
    let mut outcomes = Vec::new();
    for i in 0..300 {
        let action = if i % 7 == 3 {
            IoOperation::Create
        } else {
            IoOperation::Write
        };
        let reject = i % 3 == 1;
        let body = noise(i, 9000);
        if reject {
            trace.fail(action, 0, 1, ENOSPC);
        }
        let stored = store.put(&store.lease(), &ChunkId::from_body(&body), &body);
        let applied = store.kv().apply(batch(i));
        trace.clear_faults();
        let rejected = stored
            .as_ref()
            .err()
            .or(applied.as_ref().err())
            .map(|e| e.kind());
        assert!(
            rejected.is_none_or(|kind| reject && kind == ErrorKind::NoSpace),
            "{rejected:?}"
        );
        outcomes.push((stored.is_ok(), applied.is_ok()));
        if i % 100 == 50 {
            store.checkpoint().expect("the index is written");
        }
    }
    assert!(outcomes.iter().any(|k| !k.0));
    let check = |store: &Arc<LogStore>| {
        for (i, (stored, applied)) in (0..).zip(&outcomes) {
            assert_eq!(
                store.get(&ChunkId::from_body(&noise(i, 9000))).is_ok(),
                *stored,
                "chunk {i}"
            );
            assert_eq!(
                value(store, &format!("nkey{i:04}")).is_some(),
                *applied,
                "batch {i}"
            );
        }
        assert_eq!(
            store
                .scrub(&mut |_| ())
                .expect("the store can be scrubbed")
                .damaged_records,
            0
        );
    };
    check(&store);
    drop(store);
    std::fs::remove_dir_all(folder.path().join("index")).expect("the folder is deleted");
    check(&open(folder.path()));
}

#[test]
fn failed_write_changes_nothing_and_the_next_succeeds() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let (store, trace) = open_with_trace(folder.path());
    store.kv().apply(batch(1)).expect("the change is committed");
    trace.fail(IoOperation::Write, 0, 1, EIO);
    assert_eq!(
        store
            .kv()
            .apply(batch(2))
            .expect_err("the write fails")
            .kind(),
        ErrorKind::Unavailable
    );
    assert_eq!(value(&store, "nkey0002"), None);
    store.kv().apply(batch(3)).expect("the change is committed");
    assert_eq!(value(&store, "nkey0003"), Some(noise(3, 300)));
}

#[test]
fn store_is_unavailable_without_its_data_directory() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let [dir, aside] = ["place", "aside"].map(|name| folder.path().join(name));
    let store = LogStore::open(&dir, MANUAL_CHECKPOINTS, &log_deps()).expect("the store opens");
    let write = |i| {
        let body = noise(i, 9000);
        let stored = store
            .put(&store.lease(), &ChunkId::from_body(&body), &body)
            .map(drop);
        [stored, store.kv().apply(batch(i)).map(drop)]
            .map(|outcome| outcome.map_err(|error| error.kind()))
    };
    assert_eq!(write(0), [Ok(()); 2]);
    std::fs::rename(&dir, &aside).expect("the folder is moved");
    // The first few writes still rely on the last free-space measurement.
    (1..50).for_each(|i| _ = write(i));
    assert_eq!(
        write(50),
        [Err(ErrorKind::Unavailable); 2],
        "this must not be reported as a missing user file"
    );
    std::fs::rename(&aside, &dir).expect("the folder is moved");
    assert_eq!(write(51), [Ok(()); 2]);
}

#[test]
fn failed_sync_stops_writes_until_the_store_is_reopened() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let (store, trace) = open_with_trace(folder.path());
    let position = store.kv().apply(batch(1)).expect("the change is committed");
    trace.fail(IoOperation::Sync, 0, 1, EIO);
    assert!(store.kv().wait_durable(position).is_err());
    assert!(
        store.kv().wait_durable(position).is_err(),
        "a second try must not claim success"
    );
    let rejected = store
        .kv()
        .apply(batch(2))
        .expect_err("the content of the disk is uncertain");
    assert_eq!(rejected.kind(), ErrorKind::Unavailable);
    assert_eq!(
        value(&store, "nkey0001"),
        Some(noise(1, 300)),
        "reads continue"
    );
    drop(store);
    let store = open(folder.path());
    assert_eq!(value(&store, "nkey0001"), Some(noise(1, 300)));
    store
        .kv()
        .wait_durable(store.kv().apply(batch(2)).expect("the change is committed"))
        .expect("the log is durable");
}

#[test]
fn read_errors_never_return_wrong_bytes() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let id = put(&open_with_trace(folder.path()).0, &noise(1, 5000));
    // Reopen the store, because freshly written data is served from the page cache.
    let (store, trace) = open_with_trace(folder.path());
    trace.fail(IoOperation::Read, 0, 1, EIO);
    assert!(store.get(&id).is_err());
    assert_eq!(
        store.get(&id).expect("the chunk is readable again"),
        noise(1, 5000)
    );
}

#[test]
fn failed_checkpoints_lose_nothing() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let trace = Arc::new(IoTrace::default());
    let deps = LogDeps {
        trace: Some(trace.clone()),
        ..log_deps()
    };
    // Prevent background checkpoints, which could leave the failing checkpoints with nothing to
    // write.
    let store = LogStore::open(folder.path(), MANUAL_CHECKPOINTS, &deps).expect("the store opens");
    for i in 0..200 {
        store.kv().apply(batch(i)).expect("the change is committed");
    }
    trace.fail(IoOperation::Create, 0, 3, ENOSPC);
    assert_eq!(
        store
            .checkpoint()
            .expect_err("the superblock cannot be written")
            .kind(),
        ErrorKind::NoSpace
    );
    assert!((0..200).all(|i| value(&store, &format!("nkey{i:04}")) == Some(noise(i, 300))));
    trace.clear_faults();
    store.checkpoint().expect("the index is written");
    drop(store);
    let store = open(folder.path());
    assert!(!store.was_rebuilt());
    assert!((0..200).all(|i| value(&store, &format!("nkey{i:04}")) == Some(noise(i, 300))));
}

#[test]
fn format_upgrade_works_on_a_full_disk() {
    let folder = scratch();
    let (store, trace) = open_with_trace(folder.path());
    set(&store, "nkey", Some(b"known to earlier programs"));
    store
        .checkpoint()
        .expect("the index is written and the reserve is created");
    let version =
        || std::fs::read(folder.path().join("superblock")).expect("the superblock is read")[8];
    assert_eq!(version(), 1);
    trace.fail(IoOperation::Write, 0, 1, ENOSPC);
    set(&store, "znew", Some(b"unknown to earlier programs"));
    assert_eq!(version(), 2);
    let text = b"compressed, which earlier programs cannot read\n".repeat(1000);
    trace.fail(IoOperation::Write, 0, 1, ENOSPC);
    set(&store, "nkey", Some(&text));
    assert_eq!(
        version(),
        2,
        "the reserve is used up, so the value is stored uncompressed"
    );
    set(&store, "nkey", Some(&text));
    assert_eq!(version(), 3);
}

#[test]
fn failed_sync_ends_the_log_before_the_first_lost_commit() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let (store, trace) = open_with_trace(folder.path());
    store
        .kv()
        .wait_durable(store.kv().apply(batch(0)).expect("the change is committed"))
        .expect("the log is durable");
    let positions = [1, 2, 3].map(|i| store.kv().apply(batch(i)).expect("the change is committed"));
    trace.fail(IoOperation::Sync, 0, 1, EIO);
    assert!(store.kv().wait_durable(positions[2]).is_err());
    drop(store);
    // The failed sync left the second of the three commits in the page cache only. Simulate its
    // loss.
    let path = folder.path().join("segments/00000001");
    let mut bytes = std::fs::read(&path).expect("the segment is read");
    let lost = noise(2, 300);
    let at = bytes
        .windows(lost.len())
        .position(|window| window == lost)
        .expect("commit 2 is in the segment");
    bytes[at..at + lost.len()].fill(0);
    std::fs::write(&path, bytes).expect("the file is written");
    for start in 0..2 {
        let store = open(folder.path());
        let present = [0, 1, 2, 3].map(|i| value(&store, &format!("nkey{i:04}")).is_some());
        assert_eq!(present, [true, true, false, false], "start {start}");
        assert!(!folder.path().join("sync-failed").exists());
        store
            .kv()
            .wait_durable(store.kv().apply(batch(9)).expect("the change is committed"))
            .expect("the log is durable");
    }
}

#[test]
fn gc_after_a_failed_checkpoint_loses_no_change() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let dir = folder.path().join("store");
    let killed = folder.path().join("killed");
    let trace = Arc::new(IoTrace::default());
    let deps = LogDeps {
        trace: Some(trace.clone()),
        ..log_deps()
    };
    let store = LogStore::open(&dir, MANUAL_CHECKPOINTS, &deps).expect("the store opens");
    set(&store, "nkey", Some(b"deleted later"));
    store.checkpoint().expect("the index is written");
    set(&store, "nother", Some(b"kept"));
    trace.fail(IoOperation::Create, 0, 3, ENOSPC);
    store
        .checkpoint()
        .expect_err("the superblock cannot be written");
    trace.clear_faults();
    // This deletion is newer than the frozen memtable that the next checkpoint writes, and is in
    // the only segment that gets compacted.
    set(&store, "nkey", None);
    (0..15).for_each(|i| _ = put(&store, &noise(i, 100_000)));
    assert_eq!(collect(&store, &[]), 1);
    copy_dir(&dir, &killed);
    let store = open(&killed);
    assert!(!store.was_rebuilt());
    assert_eq!(
        (value(&store, "nkey"), value(&store, "nother")),
        (None, Some(b"kept".to_vec()))
    );
}

#[test]
fn an_index_that_is_ahead_of_the_superblock_is_used() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let dir = folder.path().join("store");
    let after_power_cut = folder.path().join("cut");
    let trace = Arc::new(IoTrace::default());
    let deps = LogDeps {
        trace: Some(trace.clone()),
        ..log_deps()
    };
    let store = LogStore::open(&dir, MANUAL_CHECKPOINTS, &deps).expect("the store opens");
    set(&store, "nchanged", Some(b"before"));
    set(&store, "ndeleted", Some(b"before"));
    store.checkpoint().expect("the index is written");
    set(&store, "nchanged", Some(b"after"));
    set(&store, "ndeleted", None);
    trace.fail(IoOperation::Create, 0, 3, ENOSPC);
    store
        .checkpoint()
        .expect_err("the superblock cannot be written");
    copy_dir(&dir, &after_power_cut);
    let store = LogStore::open(
        &after_power_cut,
        MANUAL_CHECKPOINTS,
        &log_deps_for_boot("second boot"),
    )
    .expect("the store opens");
    assert!(!store.was_rebuilt());
    assert_eq!(
        (value(&store, "nchanged"), value(&store, "ndeleted")),
        (Some(b"after".to_vec()), None)
    );
}

fn collect(store: &Arc<LogStore>, alive: &[ChunkId]) -> u64 {
    let mark = |mark: larder_store::log::MarkFn<'_>| {
        alive.iter().for_each(mark);
        Ok(0)
    };
    store
        .collect(mark, &mut |_| ())
        .expect("unreadable chunks do not stop a collection")
        .segments
}

#[test]
fn temporarily_unreadable_body_is_not_lost() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let (store, trace) = open_with_trace(folder.path());
    let ids: Vec<ChunkId> = (0..300).map(|i| put(&store, &noise(i, 9000))).collect();
    trace.add_bad_block("segments/00000001", IN_FIRST_BODY);
    let scrubbed = store.scrub(&mut |_| ()).expect("the store can be scrubbed");
    assert_eq!(
        (
            scrubbed.damaged.as_slice(),
            scrubbed.unreadable,
            scrubbed.chunks
        ),
        (&ids[..1], 0, 299)
    );
    trace.clear_faults();
    assert_eq!(store.missing(&ids).expect("store is readable"), &ids[..1]);
    assert_eq!(
        store.get(&ids[0]).expect("the chunk is readable again"),
        noise(0, 9000)
    );
    let alive: Vec<ChunkId> = ids.iter().step_by(10).copied().collect();
    trace.fail(IoOperation::Read, 0, u64::MAX, EIO);
    assert_eq!(
        collect(&store, &alive),
        0,
        "a segment that cannot be read stays"
    );
    trace.clear_faults();
    assert!(collect(&store, &alive) > 0);
    assert!(
        store
            .scrub(&mut |_| ())
            .expect("the store can be scrubbed")
            .damaged
            .is_empty()
    );
    assert_eq!(store.stats().expect("the store is readable").quarantined, 0);
    for (i, id) in (0..300).step_by(10).zip(&alive) {
        assert_eq!(store.get(id).expect("the chunk is kept"), noise(i, 9000));
    }
}

#[test]
fn scrub_restores_quarantined_chunks_that_are_readable_again() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let (store, trace) = open_with_trace(folder.path());
    let id = put(&store, &noise(1, 9000));
    trace.add_bad_block("segments/00000001", IN_FIRST_BODY);
    assert_eq!(
        store
            .scrub(&mut |_| ())
            .expect("the store can be scrubbed")
            .damaged,
        [id]
    );
    trace.clear_faults();
    assert_eq!(
        store
            .scrub(&mut |_| ())
            .expect("the store can be scrubbed")
            .damaged,
        []
    );
    assert_eq!(store.stats().expect("the store is readable").quarantined, 0);
    assert_eq!(store.missing(&[id]).expect("store is readable"), []);
}

#[test]
fn running_out_of_file_descriptors_quarantines_nothing() {
    const EMFILE: i32 = 24;
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let (store, trace) = open_with_trace(folder.path());
    let id = put(&store, &noise(1, 9000));
    trace.fail(IoOperation::Read, READS_BEFORE_FIRST_BODY, 1, EMFILE);
    let scrubbed = store.scrub(&mut |_| ()).expect("the store can be scrubbed");
    assert_eq!((scrubbed.damaged.len(), scrubbed.unreadable), (0, 1));
    assert_eq!(store.missing(&[id]).expect("store is readable"), []);
}

#[test]
fn rebuild_skips_unreadable_blocks_but_fails_on_a_dead_disk() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let intact = folder.path().join("whole");
    let store = open(&intact);
    for i in 0..150 {
        put(&store, &noise(i, 10_000));
        store.kv().apply(batch(i)).expect("the change is committed");
    }
    store.close().expect("the store is closed");
    drop(store);
    std::fs::remove_dir_all(intact.join("index")).expect("the folder is deleted");
    for successful_reads in [0, 1, 2, 3, 10, 50, 100] {
        let dir = folder.path().join(successful_reads.to_string());
        copy_dir(&intact, &dir);
        let trace = Arc::new(IoTrace::default());
        // Fail four reads, because one bad block is read with read-ahead, then on its own, and
        // twice more during the search for the next header.
        trace.fail(IoOperation::Read, successful_reads, 4, EIO);
        let deps = LogDeps {
            trace: Some(trace.clone()),
            ..log_deps()
        };
        let store =
            LogStore::open(&dir, SMALL, &deps).expect("the store opens in spite of one bad block");
        trace.clear_faults();
        let chunks = (0..150)
            .filter(|i| store.get(&ChunkId::from_body(&noise(*i, 10_000))).is_err())
            .count();
        let batches = (0..150)
            .filter(|i| value(&store, &format!("nkey{i:04}")).is_none())
            .count();
        assert!(
            (1..4).contains(&(chunks + batches)),
            "{successful_reads}: {chunks} chunks, {batches} batches"
        );
    }
    let trace = Arc::new(IoTrace::default());
    trace.fail(IoOperation::Read, 10, u64::MAX, EIO);
    let opened = LogStore::open(
        &intact,
        SMALL,
        &LogDeps {
            trace: Some(trace),
            ..log_deps()
        },
    );
    assert_eq!(
        opened.err().expect("most of the log is missing").kind(),
        ErrorKind::Unavailable
    );
}
