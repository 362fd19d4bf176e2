//! A file system that is really full: a tmpfs of 24 MiB.

use super::fixture::{SMALL, noise, parts, put, set, value};
use larder_core::{ChunkId, ErrorKind, Name, NodeId};
use larder_store::kv::{Kv, WriteBatch};
use larder_store::log::{EvictionTarget, GcStats, LogSettings, LogStore};
use larder_store::{CatalogChange, ChunkStore, Lease, LruClock};
use larder_testkit::skip;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Arc, mpsc};
use std::time::Duration;

/// Keeps an eighth of the disk free, like the default settings.
const KEEPING: LogSettings = LogSettings { reserve_bytes: 64 << 20, ..SMALL };
/// The longest segments on this disk.
const LONG_SEGMENTS: LogSettings = LogSettings { segment_bytes: 4 << 20, ..KEEPING };

fn open(folder: &Path) -> Arc<LogStore> {
    LogStore::open(folder, KEEPING, &parts()).expect("the store opens")
}

/// A mounted tmpfs. Dropping it unmounts.
pub struct Small(tempfile::TempDir);

impl Small {
    /// Mounts a tmpfs. If that is not allowed, reports the test as skipped and returns `None`.
    pub fn mount() -> Option<Self> {
        let folder = tempfile::tempdir().expect("the temporary folder is created");
        let mut mount = Command::new("mount");
        mount.args(["-t", "tmpfs", "-o", "size=24m", "larder-test"]).arg(folder.path());
        let output = mount.output().expect("mount(8) starts");
        if !output.status.success() {
            skip(&format!("cannot mount a tmpfs: {}", String::from_utf8_lossy(&output.stderr).trim()));
            return None;
        }
        Some(Small(folder))
    }

    pub fn store(&self) -> PathBuf {
        self.0.path().join("store")
    }
}

impl Drop for Small {
    fn drop(&mut self) {
        let unmounted = Command::new("umount").arg("-l").arg(self.0.path()).status();
        println!("unmounted: {unmounted:?}");
    }
}

fn body(i: u64) -> Vec<u8> {
    noise(i, 100_000)
}

/// Puts chunks from number `from` on until the disk is full. Returns the number of the first one that did not
/// fit.
fn fill(store: &Arc<LogStore>, from: u64) -> u64 {
    for i in from..from + 1000 {
        match store.put(&store.lease(), &ChunkId::from_body(&body(i)), &body(i)) {
            Ok(_) => drop(set(store, &format!("nfile{i:03}"), Some(&noise(i, 150)))),
            Err(error) => {
                assert_eq!(error.kind(), ErrorKind::NoSpace, "{error}");
                return i;
            }
        }
    }
    panic!("1000 chunks do not fit into 24 MiB");
}

fn check(store: &Arc<LogStore>, files: impl Iterator<Item = u64>) {
    for i in files {
        assert_eq!(store.get(&ChunkId::from_body(&body(i))).expect("chunk exists"), body(i));
        assert_eq!(value(store, &format!("nfile{i:03}")), Some(noise(i, 150)));
    }
}

fn keep(store: &Arc<LogStore>, files: impl Iterator<Item = u64>) -> GcStats {
    let alive: Vec<ChunkId> = files.map(|i| ChunkId::from_body(&body(i))).collect();
    let mark = |mark: larder_store::log::Mark<'_>| {
        alive.iter().for_each(mark);
        Ok(0)
    };
    store.collect(mark, &mut |_| ()).expect("a collection works on a full disk")
}

/// Evicts chunks, except those in `kept`, until there is space for another one and the log has at most
/// `percent` of its length. A device begins with 87 %.
fn evict(store: &Arc<LogStore>, percent: u64, kept: impl Iterator<Item = u64>) -> GcStats {
    let kept: Vec<ChunkId> = kept.map(|i| ChunkId::from_body(&body(i))).collect();
    let mark = |mark: larder_store::log::Mark<'_>| {
        kept.iter().for_each(mark);
        Ok(0)
    };
    let log_bytes = store.log_bytes().expect("the length is known") * percent / 100;
    let target = EvictionTarget { log_bytes, available_bytes: 100_000 };
    store.evict(target, &LruClock::default(), mark, &|| true).expect("an eviction works").collected
}

fn ballast(folder: &Path, leave: usize) -> PathBuf {
    let path = folder.join("ballast");
    let free =
        Command::new("df").args(["--output=avail", "-B1"]).arg(folder).output().expect("df runs").stdout;
    let free: usize = String::from_utf8_lossy(&free)
        .lines()
        .last()
        .and_then(|n| n.trim().parse().ok())
        .expect("the text has a number");
    std::fs::write(&path, vec![1; free.saturating_sub(leave)]).expect("it fits");
    path
}

/// Returns a store with `chunks` chunks in long segments, and the file that fills its disk up to `leave`
/// bytes.
fn with_long_segments(small: &Small, chunks: u64, leave: usize) -> (Arc<LogStore>, PathBuf) {
    let store = LogStore::open(&small.store(), LONG_SEGMENTS, &parts()).expect("the store opens");
    (0..chunks).for_each(|i| _ = put(&store, &body(i)));
    store.checkpoint().expect("the index is written");
    (store, ballast(small.0.path(), leave))
}

/// Returns a store with 50 chunks and values on a disk without a free byte, the file that fills the disk, and
/// the number of further changes that still fitted.
fn on_full_disk(small: &Small) -> (Arc<LogStore>, PathBuf, u64) {
    let store = open(&small.store());
    for i in 0..50 {
        put(&store, &body(i));
        set(&store, &format!("nfile{i:03}"), Some(&noise(i, 150)));
    }
    // Otherwise a checkpoint could start while the free space is measured and filled.
    store.checkpoint().expect("the index is written");
    let ballast = ballast(small.0.path(), 0);
    let refused = (0..2000u64).find_map(|i| {
        let edits = vec![(format!("nlate{i:04}").into_bytes(), Some(noise(i, 900)))];
        store.kv().apply(WriteBatch { edits, changes: Vec::new() }).err().map(|error| (i, error))
    });
    let (applied, error) = refused.expect("the disk is full");
    assert_eq!(error.kind(), ErrorKind::NoSpace, "{error}");
    (store, ballast, applied)
}

#[test]
#[ignore = "needs root; tests/run runs it"]
fn full_disk_accepts_chunks_again_after_a_collection() {
    let Some(small) = Small::mount() else { return };
    let store = open(&small.store());
    let full = fill(&store, 0);
    check(&store, 0..full);
    for i in (0..full).filter(|i| i % 4 != 0) {
        set(&store, &format!("nfile{i:03}"), None);
    }
    store.kv().wait_durable(0).expect("removing is durable on a full disk");
    keep(&store, (0..full).step_by(4));
    let more = fill(&store, 2000);
    assert!(more - 2000 > full / 2, "{} of {full} fit again", more - 2000);
    check(&store, (0..full).step_by(4).chain(2000..more));
    store.close().expect("the store is closed");
    drop(store);
    let store = open(&small.store());
    assert!(!store.was_rebuilt());
    check(&store, (0..full).step_by(4).chain(2000..more));
}

#[test]
#[ignore = "needs root; tests/run runs it"]
fn half_full_segments_are_compacted_on_a_full_disk() {
    let Some(small) = Small::mount() else { return };
    // What is live in a segment takes more than the reserve.
    let settings = LogSettings { segment_bytes: 2 << 20, reserve_bytes: 256 << 10, ..SMALL };
    let store = LogStore::open(&small.store(), settings, &parts()).expect("the store opens");
    let fits = |i: u64| store.put(&store.lease(), &ChunkId::from_body(&body(i)), &body(i)).is_ok();
    let full = (0..1000).find(|i| !fits(*i)).expect("the disk is full");
    let kept = || (0..full).step_by(2);
    let freed = keep(&store, kept());
    assert!(freed.segments > 0 && freed.lacking_bytes == 0, "{freed:?}");
    let more = (2000..3000).find(|i| !fits(*i)).expect("the disk is full again") - 2000;
    assert!(more > full / 4, "{more} of {full} fit again");
    assert!(kept().all(|i| store.get(&ChunkId::from_body(&body(i))).is_ok()));
}

#[test]
#[ignore = "needs root; tests/run runs it"]
fn a_write_gets_the_space_of_a_failed_one() {
    let Some(small) = Small::mount() else { return };
    let store = open(&small.store());
    let collecting = store.clone();
    let (sender, collected) = mpsc::channel();
    let collector = std::thread::spawn(move || {
        while collecting.leases().shortage().wait() {
            keep(&collecting, 0..0);
            let _ = sender.send(());
        }
    });
    let lease = store.lease();
    let put = |lease: &Lease, i| store.put(lease, &ChunkId::from_body(&body(i)), &body(i));
    let full = (0..1000).find(|i| put(&lease, *i).is_err()).expect("the disk is full");
    collected.recv_timeout(Duration::from_secs(60)).expect("the refusal requests a collection");
    assert_eq!(
        put(&lease, 2000).expect_err("the failed copy still needs its chunks").kind(),
        ErrorKind::NoSpace
    );
    drop(lease);
    let next = store.lease();
    for i in 2000..2000 + full / 2 {
        put(&next, i).expect("the write waits for the space");
    }
    store.close().expect("the store is closed");
    collector.join().expect("no panic");
}

#[test]
#[ignore = "needs root; tests/run runs it"]
fn disk_filled_to_the_last_byte_by_others_loses_nothing() {
    let Some(small) = Small::mount() else { return };
    let (store, ballast, applied) = on_full_disk(&small);
    check(&store, 0..50);
    if let Err(error) = store.close() {
        assert_eq!(error.kind(), ErrorKind::NoSpace, "{error}");
    }
    drop(store);
    let store = open(&small.store());
    check(&store, 0..50);
    std::fs::remove_file(ballast).expect("the file is removed");
    for i in 0..applied {
        assert_eq!(value(&store, &format!("nlate{i:04}")), Some(noise(i, 900)));
    }
    assert_eq!(value(&store, &format!("nlate{applied:04}")), None);
    put(&store, &body(77));
    set(&store, "nfile077", Some(&noise(77, 150)));
    store.close().expect("the store is closed");
    drop(store);
    check(&open(&small.store()), (0..50).chain([77]));
}

#[test]
#[ignore = "needs root; tests/run runs it"]
fn changes_leave_enough_space_for_a_collection() {
    let Some(small) = Small::mount() else { return };
    // Two memtables of this size and a checkpoint of one take more space than a full disk has left.
    let settings = LogSettings { memtable_bytes: 4 << 20, ..KEEPING };
    let store = LogStore::open(&small.store(), settings, &parts()).expect("the store opens");
    let full = fill(&store, 0);
    // Short keys take much more memory than space in the log.
    let change = |i: u64, value: Option<&[u8]>| {
        let key = |j: u64| format!("nmany{i:05}{j:02}").into_bytes();
        let edits = (0..100).map(|j| (key(j), value.map(<[u8]>::to_vec))).collect();
        store.kv().apply(WriteBatch { edits, changes: Vec::new() })
    };
    let refused = (0..20_000).find_map(|i| change(i, Some(b"x")).err().map(|error| (i, error)));
    let (applied, error) = refused.expect("the disk is full");
    assert_eq!(error.kind(), ErrorKind::NoSpace, "{error}");
    for i in 0..10 {
        change(i, None).expect("removals still succeed");
    }
    let edits = vec![(b"nmany0001000".to_vec(), None), (b"ntotals".to_vec(), Some(vec![1; 40]))];
    store
        .kv()
        .apply(WriteBatch { edits, changes: Vec::new() })
        .expect("a removal that updates a counter succeeds, too");
    keep(&store, (0..full).step_by(4));
    let more = fill(&store, 2000);
    assert!(more - 2000 > full / 2, "{} of {full} fit again", more - 2000);
    store.close().expect("the store is closed");
    drop(store);
    let store = LogStore::open(&small.store(), settings, &parts()).expect("the store opens");
    for i in 0..applied {
        let expected = Some(b"x".to_vec()).filter(|_| i >= 10);
        assert_eq!(value(&store, &format!("nmany{i:05}99")), expected, "{i} of {applied}");
    }
}

#[test]
#[ignore = "needs root; tests/run runs it"]
fn files_can_be_deleted_on_a_completely_full_disk() {
    let Some(small) = Small::mount() else { return };
    let (store, ..) = on_full_disk(&small);
    let remove = |store: &Arc<LogStore>, i: u64| {
        let key = |what: &str| format!("n{what}{i:03}").into_bytes();
        // The edits of a deletion: the name is removed, a history entry is added, and the node and its folder
        // change.
        let edits = vec![
            (key("file"), None),
            (key("gone"), Some(noise(i, 60))),
            (key("node"), Some(noise(i, 100))),
            (key("root"), Some(noise(i, 100))),
        ];
        let name = Name::new(format!("file{i:03}")).expect("the name is valid");
        let changes = vec![CatalogChange::Unnamed { parent: NodeId::ROOT, name, node: NodeId(i + 2) }];
        store.kv().apply(WriteBatch { edits, changes })
    };
    for i in 0..10 {
        remove(&store, i).expect("removals still succeed");
    }
    drop(store);
    let store = open(&small.store());
    remove(&store, 10).expect("removals succeed after a restart");
    check(&store, 11..50);
    for i in 0..11 {
        assert_eq!(value(&store, &format!("nfile{i:03}")), None);
    }
}

#[test]
#[ignore = "needs root; tests/run runs it"]
fn an_eviction_makes_space_among_metadata() {
    let Some(small) = Small::mount() else { return };
    let store = open(&small.store());
    let long = |i: u64| noise(i, 90_000);
    let mut full = 0;
    while store.put(&store.lease(), &ChunkId::from_body(&body(full)), &body(full)).is_ok() {
        // Half of each segment. Without it, the log would be short enough.
        set(&store, &format!("nlong{full:03}"), Some(&long(full)));
        full += 1;
    }
    evict(&store, 87, 0..0);
    put(&store, &body(full));
    let left = (0..full).filter(|i| store.get(&ChunkId::from_body(&body(*i))).is_ok()).count() as u64;
    assert!(left > full / 2, "no more than necessary is evicted: {left} of {full} are left");
    assert!((0..full).all(|i| value(&store, &format!("nlong{i:03}")) == Some(long(i))));
}

#[test]
#[ignore = "needs root; tests/run runs it"]
fn dead_space_in_fuller_segments_is_freed_on_a_full_disk() {
    let Some(small) = Small::mount() else { return };
    let store = open(&small.store());
    let full = fill(&store, 0);
    // A fifth of each segment may go, which is not worth a compaction otherwise.
    let kept = || (0..full).filter(|i| i % 5 != 0);
    evict(&store, 87, kept());
    put(&store, &body(full));
    check(&store, kept());
}

#[test]
#[ignore = "needs root; tests/run runs it"]
fn chunks_of_the_current_segment_are_freed_on_a_full_disk() {
    let Some(small) = Small::mount() else { return };
    // A little less than the reserve.
    let (store, _ballast) = with_long_segments(&small, 30, 3_100_000);
    let full = fill(&store, 30);
    assert_eq!(store.stats().expect("the store is readable").segments.len(), 1);
    evict(&store, 0, 0..0);
    put(&store, &body(full));
}

#[test]
#[ignore = "needs root; tests/run runs it"]
fn a_segment_stays_while_its_records_cannot_be_moved() {
    let Some(small) = Small::mount() else { return };
    let (store, ballast) = with_long_segments(&small, 80, 200_000);
    let kept = || (0..80).step_by(2);
    assert_eq!(evict(&store, 87, kept()).segments, 0);
    std::fs::remove_file(ballast).expect("the file is removed");
    assert!(evict(&store, 87, kept()).segments > 0);
    assert!(kept().all(|i| store.get(&ChunkId::from_body(&body(i))).is_ok()));
}

#[test]
#[ignore = "needs root; tests/run runs it"]
fn a_collection_says_how_much_space_it_lacks() {
    let Some(small) = Small::mount() else { return };
    let (store, ballast) = with_long_segments(&small, 80, 200_000);
    let kept = || (0..80).step_by(2);
    let stuck = keep(&store, kept());
    assert!(stuck.segments == 0 && stuck.lacking_bytes > 0, "{stuck:?}");
    let file = std::fs::File::options().write(true).open(ballast).expect("the file is opened");
    let len = file.metadata().expect("the length is known").len();
    file.set_len(len - stuck.lacking_bytes).expect("the file is shortened");
    let freed = keep(&store, kept());
    assert!(freed.segments > 0 && freed.lacking_bytes == 0, "{freed:?}");
    assert!(kept().all(|i| store.get(&ChunkId::from_body(&body(i))).is_ok()));
}
