//! Eviction: the log becomes short enough, and marked, leased and recently used chunks stay.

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

fn evict(store: &Arc<LogStore>, log_bytes: u64, recent: &LruClock, kept: &[ChunkId]) -> GcStats {
    let mark = |mark: larder_store::log::Mark<'_>| {
        kept.iter().for_each(mark);
        Ok(0)
    };
    let target = EvictionTarget { log_bytes, available_bytes: 0 };
    store.evict(target, recent, mark, &|| true).expect("the chunk is evicted").collected
}

fn here(store: &LogStore) -> Vec<u64> {
    (0..200).filter(|i| store.get(&id(*i)).is_ok()).collect()
}

#[test]
fn least_recently_used_chunks_go_until_the_log_is_small_enough() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let store = open(folder.path());
    (0..200).for_each(|i| _ = put(&store, &body(i)));
    let whole = store.log_bytes().expect("the data is readable");
    assert_eq!(whole, store.stats().expect("the store is readable").log_bytes);
    let recent = LruClock::default();
    // The oldest chunks are used once more. The last use of the others is not known.
    (0..20).for_each(|i| recent.used(&id(i)));
    assert_eq!(evict(&store, whole, &recent, &[]).chunks, 0, "the log is small enough");
    let gone = evict(&store, whole / 2, &recent, &[]);
    assert!(store.log_bytes().expect("the data is readable") <= whole / 2, "{gone:?}");
    let left = here(&store);
    assert!(left.starts_with(&(0..20).collect::<Vec<_>>()), "{left:?}");
    assert!(left[20..].windows(2).all(|pair| pair[0] + 1 == pair[1]) && left.ends_with(&[199]), "{left:?}");
    assert!(left.len() >= 60, "no more than necessary is evicted: {left:?}");
    let digest = store.digest().expect("the index is readable");
    store.rebuild().expect("the index is rebuilt");
    assert_eq!(store.digest().expect("the index is readable"), digest);
}

#[test]
fn marked_leased_and_newly_used_chunks_are_not_evicted() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let store = open(folder.path());
    (0..100).for_each(|i| _ = put(&store, &body(i)));
    let recent = LruClock::default();
    let lease = store.lease();
    store.put(&lease, &id(1), &body(1)).expect("chunk is stored");
    let kept = [id(0)];
    let mark = |mark: larder_store::log::Mark<'_>| {
        kept.iter().for_each(mark);
        Ok(0)
    };
    let all = EvictionTarget::default();
    store.evict(all, &recent, mark, &|| true).expect("the chunk is evicted");
    assert_eq!(here(&store), [0, 1]);
    let failed = store.evict(all, &recent, |_| Err(larder_core::Error::corrupt("a page")), &|| true);
    assert_eq!(failed.expect_err("the mark failed").kind(), ErrorKind::Corrupt);
    let unread = store.evict(all, &recent, |_| Ok(1), &|| true).expect("nothing to do");
    assert_eq!((unread.collected.chunks, here(&store)), (0, vec![0, 1]));
}

#[test]
fn an_empty_mirror_reserves_no_disk_space() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let settings = LogSettings { is_cache: true, ..SMALL };
    let store = LogStore::open(folder.path(), settings, &parts()).expect("the store opens");
    let reserve = folder.path().join("reserve");
    set(&store, "name", Some(b"value"));
    store.checkpoint().expect("the index is written");
    assert!(!reserve.exists());
    (0..250).for_each(|i| _ = put(&store, &body(i)));
    set(&store, "name", Some(b"another value"));
    store.checkpoint().expect("the index is written");
    assert!(reserve.exists(), "files can be deleted on a full disk");
}
