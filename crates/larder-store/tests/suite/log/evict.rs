//! Eviction shrinks the log to the target size, but keeps marked, leased and recently used chunks.

use super::fixture::*;
use larder_core::{ChunkId, ErrorKind};
use larder_store::log::{EvictionTarget, GcStats, LogSettings, LogStore};
use larder_store::{ChunkStore, LruClock};
use std::sync::Arc;

fn body(i: u64) -> Vec<u8> {
    noise(i, 20_000)
}

fn id(i: u64) -> ChunkId {
    ChunkId::from_body(&body(i))
}

fn evict(store: &Arc<LogStore>, log_bytes: u64, lru: &LruClock, kept: &[ChunkId]) -> GcStats {
    let mark = |mark: larder_store::log::MarkFn<'_>| {
        kept.iter().for_each(mark);
        Ok(0)
    };
    let target = EvictionTarget {
        log_bytes,
        available_bytes: 0,
    };
    store
        .evict(target, lru, mark, &|| true)
        .expect("the chunk is evicted")
        .gc
}

fn stored_chunks(store: &LogStore) -> Vec<u64> {
    (0..200).filter(|i| store.get(&id(*i)).is_ok()).collect()
}

#[test]
fn evicts_least_recently_used_chunks_down_to_the_target() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let store = open(folder.path());
    (0..200).for_each(|i| _ = put(&store, &body(i)));
    let full_size = store.log_bytes().expect("the length is known");
    assert_eq!(
        full_size,
        store.stats().expect("the store is readable").log_bytes
    );
    let lru = LruClock::default();
    // Use the oldest chunks again. The other chunks have no recorded use.
    (0..20).for_each(|i| lru.touch(&id(i)));
    assert_eq!(
        evict(&store, full_size, &lru, &[]).chunks,
        0,
        "the log is small enough"
    );
    let stats = evict(&store, full_size / 2, &lru, &[]);
    assert!(
        store.log_bytes().expect("the length is known") <= full_size / 2,
        "{stats:?}"
    );
    let remaining = stored_chunks(&store);
    assert!(
        remaining.starts_with(&(0..20).collect::<Vec<_>>()),
        "{remaining:?}"
    );
    assert!(
        remaining[20..]
            .windows(2)
            .all(|pair| pair[0] + 1 == pair[1])
            && remaining.ends_with(&[199]),
        "{remaining:?}"
    );
    assert!(
        remaining.len() >= 60,
        "no more than necessary is evicted: {remaining:?}"
    );
    let digest = store.digest().expect("the index is readable");
    store.rebuild().expect("the index is rebuilt");
    assert_eq!(store.digest().expect("the index is readable"), digest);
}

#[test]
fn marked_leased_and_newly_used_chunks_are_not_evicted() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let store = open(folder.path());
    (0..100).for_each(|i| _ = put(&store, &body(i)));
    let lru = LruClock::default();
    let lease = store.lease();
    store
        .put(&lease, &id(1), &body(1))
        .expect("chunk is stored");
    let kept = [id(0)];
    let mark = |mark: larder_store::log::MarkFn<'_>| {
        kept.iter().for_each(mark);
        Ok(0)
    };
    let evict_all = EvictionTarget::default();
    store
        .evict(evict_all, &lru, mark, &|| true)
        .expect("the chunk is evicted");
    assert_eq!(stored_chunks(&store), [0, 1]);
    let failed = store.evict(
        evict_all,
        &lru,
        |_| Err(larder_core::Error::corrupt("a page")),
        &|| true,
    );
    assert_eq!(
        failed.expect_err("the mark failed").kind(),
        ErrorKind::Corrupt
    );
    let with_unreadable_page = store
        .evict(evict_all, &lru, |_| Ok(1), &|| true)
        .expect("nothing to do");
    assert_eq!(
        (with_unreadable_page.gc.chunks, stored_chunks(&store)),
        (0, vec![0, 1])
    );
}

#[test]
fn a_new_cache_reserves_disk_space() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let settings = LogSettings {
        is_cache: true,
        ..SMALL
    };
    let _store = LogStore::open(folder.path(), settings, &log_deps()).expect("the store opens");
    let reserve = folder.path().join("reserve");
    assert!(reserve.exists(), "files can be deleted on a full disk");
}

#[test]
fn shrinking_drops_the_tombstones_behind_a_live_segment() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let store = open(folder.path());
    let shrink = || {
        store.shrink_log(&|| true).expect("the log shrinks");
        store.log_bytes().expect("the length is known")
    };
    for i in 0..20 {
        set(&store, &format!("kept {i}"), Some(&body(i)));
    }
    let live_bytes = shrink();

    for i in 0..4000 {
        put(&store, &noise(i, 100));
    }
    evict(&store, 0, &LruClock::default(), &[]);
    assert!(shrink() < live_bytes + 10_000);

    store.shrink_index().expect("the index shrinks");
    store.rebuild().expect("the index is rebuilt");
    assert_eq!(value(&store, "kept 7"), Some(body(7)));
}
