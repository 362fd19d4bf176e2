//! The change feed: every change is read once, in order, and an invalid cursor is detected.

use super::fixture::*;
use larder_core::{ErrorKind, NodeId};
use larder_store::CatalogChange;
use larder_store::catalog::Cursor;
use larder_store::kv::{Kv, WriteBatch};
use larder_store::log::{IoOperation, LogSettings, LogStore};
use std::sync::Arc;

const EIO: i32 = 5;

fn commit_changes(store: &Arc<LogStore>, numbers: std::ops::Range<u64>) {
    let changes = numbers.map(|n| CatalogChange::Content(NodeId(n))).collect();
    let edits = vec![(b"nkey".to_vec(), Some(noise(1, 500)))];
    store
        .kv()
        .apply(WriteBatch { edits, changes })
        .expect("the batch is applied");
}

fn read_all(store: &Arc<LogStore>, mut cursor: Cursor, step: usize) -> (Vec<u64>, Cursor) {
    let mut seen = Vec::new();
    loop {
        let (changes, next) = store
            .kv()
            .changes(&cursor, step)
            .expect("the feed reaches back");
        cursor = next;
        if changes.is_empty() {
            return (seen, cursor);
        }
        seen.extend(changes.iter().map(|change| match change {
            CatalogChange::Content(NodeId(n)) => *n,
            other => panic!("{other:?} was never written"),
        }));
    }
}

#[test]
fn every_change_is_read_once_in_steps_of_any_size() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let store = open(folder.path());
    let begin = store.kv().latest_cursor();
    let mut next = 0;
    for i in 0..600 {
        commit_changes(&store, next..next + i % 7);
        next += i % 7;
        // Store chunks between the commits, so that the log spans several segments.
        put(&store, &noise(i, 5000));
    }
    let all: Vec<u64> = (0..next).collect();
    for step in [1, 2, 3, 1000, usize::MAX] {
        assert_eq!(
            read_all(&store, begin.clone(), step).0,
            all,
            "steps of {step}"
        );
        assert_eq!(
            read_all(&store, Cursor::default(), step).0,
            all,
            "steps of {step}"
        );
    }
    let (_, end) = read_all(&store, begin.clone(), 10);
    commit_changes(&store, 7..9);
    assert_eq!(read_all(&store, end, 10).0, [7, 8]);
    drop(store);
    let reopened = open(folder.path());
    assert_eq!(read_all(&reopened, begin, 100).0.len(), all.len() + 2);
}

#[test]
fn reading_resumes_in_the_middle_of_a_record() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let store = open(folder.path());
    let begin = store.kv().latest_cursor();
    commit_changes(&store, 0..9);
    let (_, inside) = store
        .kv()
        .changes(&begin, 4)
        .expect("the feed reaches back");
    assert_eq!(read_all(&store, inside, usize::MAX).0, [4, 5, 6, 7, 8]);
}

#[test]
fn readers_skip_chunks_between_changes() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let (store, trace) = open_with_trace(folder.path());
    let begin = store.kv().latest_cursor();
    for i in 0..200 {
        put(&store, &noise(i, 10_000));
    }
    commit_changes(&store, 0..2);
    trace.fail(IoOperation::Read, 5, u64::MAX, EIO);
    assert_eq!(read_all(&store, begin, 10).0, [0, 1]);
}

#[test]
fn cursor_into_a_compacted_segment_is_a_conflict() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let store = open(folder.path());
    let begin = store.kv().latest_cursor();
    for i in 0..300 {
        commit_changes(&store, i..i + 1);
        put(&store, &noise(i, 10_000));
    }
    let later_cursor = store.kv().latest_cursor();
    store
        .collect(|_| Ok(0), &mut |_| ())
        .expect("the garbage is collected");
    assert_eq!(
        store
            .kv()
            .changes(&begin, 10)
            .expect_err("the segment was compacted")
            .kind(),
        ErrorKind::Conflict
    );
    commit_changes(&store, 5..6);
    assert_eq!(read_all(&store, later_cursor, 10).0, [5]);
}

#[test]
fn very_old_cursor_is_a_conflict_after_a_restart() {
    let folder = scratch();
    // Each chunk fills a segment.
    let settings = LogSettings {
        segment_bytes: 64 << 10,
        ..MANUAL_CHECKPOINTS
    };
    let open = || LogStore::open(folder.path(), settings, &log_deps()).expect("the store opens");
    let fill = |store: &LogStore, seeds: std::ops::Range<u64>| {
        seeds.for_each(|seed| _ = put(store, &noise(seed, 60_000)));
    };
    let store = open();
    let begin = store.kv().latest_cursor();
    commit_changes(&store, 0..1);
    fill(&store, 0..100);
    let later_cursor = store.kv().latest_cursor();
    fill(&store, 100..300);
    commit_changes(&store, 1..2);
    assert_eq!(
        read_all(&store, begin.clone(), 10).0,
        [0, 1],
        "the positions are known"
    );
    drop(store);
    let store = open();
    fill(&store, 300..400);
    commit_changes(&store, 2..3);
    assert_eq!(
        store
            .kv()
            .changes(&begin, 10)
            .expect_err("the scan would be too long")
            .kind(),
        ErrorKind::Conflict
    );
    assert_eq!(
        read_all(&store, later_cursor, 10).0,
        [1, 2],
        "only the log before the restart is scanned"
    );
}

#[test]
fn cursor_to_commits_lost_in_a_power_cut_is_a_conflict() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let first = folder.path().join("first");
    let second = folder.path().join("second");
    let store = open(&first);
    commit_changes(&store, 0..5);
    store.kv().wait_durable(0).expect("the log is synced");
    copy_dir(&first, &second);
    commit_changes(&store, 5..9);
    let lost = store.kv().latest_cursor();
    let reopened =
        LogStore::open(&second, SMALL, &log_deps_for_boot("second boot")).expect("the store opens");
    assert_eq!(
        reopened
            .kv()
            .changes(&lost, 10)
            .expect_err("the commits are lost")
            .kind(),
        ErrorKind::Conflict
    );
    for i in 0..50 {
        commit_changes(&reopened, i..i + 5);
    }
    assert_eq!(
        reopened
            .kv()
            .changes(&lost, 10)
            .expect_err("the commits are lost")
            .kind(),
        ErrorKind::Conflict
    );
}

#[test]
fn malformed_cursors_are_invalid() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let store = open(folder.path());
    assert_eq!(
        store
            .kv()
            .changes(&Cursor(vec![1, 2]), 10)
            .expect_err("the cursor is malformed")
            .kind(),
        ErrorKind::Invalid
    );
}
