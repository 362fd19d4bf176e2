//! Tests on a real file system that fills up: a 24 MiB tmpfs.

use super::fixture::{SMALL, files, log_deps, noise, put, set, value};
use larder_core::{
    ChunkId, ErrorKind, ManifestRoot, Name, NodeContent, NodeId, NodeKind, OpId, ProjectNumber,
    Timestamp,
};
use larder_store::catalog::{NewNode, Unlink};
use larder_store::kv::{Kv, WriteBatch};
use larder_store::log::{EvictionTarget, GcStats, LogSettings, LogStore};
use larder_store::{
    Catalog, CatalogChange, ChunkStore, Commit, Durability, KvCatalog, Lease, LruClock, Op,
    ProjectKv,
};
use larder_testkit::skip;
use parking_lot::{Mutex, MutexGuard};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Arc, mpsc};
use std::time::Duration;

/// Keeps an eighth of the disk free, like the default settings.
const WITH_RESERVE: LogSettings = LogSettings {
    reserve_bytes: 64 << 20,
    ..SMALL
};
/// Settings with the largest segments used on this disk.
const LARGE_SEGMENTS: LogSettings = LogSettings {
    segment_bytes: 4 << 20,
    ..WITH_RESERVE
};

fn open(folder: &Path) -> Arc<LogStore> {
    LogStore::open(folder, WITH_RESERVE, &log_deps()).expect("the store opens")
}

/// Any test that starts a program must hold this lock. Until it calls exec(2), a child process has
/// copies of all open files, including those of other tests, so deleting them frees no space.
pub static SPAWN_LOCK: Mutex<()> = Mutex::new(());

/// A mounted tmpfs, which is unmounted on drop. While it exists, no other test starts a program.
pub struct SmallDisk {
    folder: tempfile::TempDir,
    _spawn_guard: MutexGuard<'static, ()>,
}

impl SmallDisk {
    /// Mounts a tmpfs. If that is not allowed, reports the test as skipped and returns `None`.
    pub fn mount() -> Option<Self> {
        let spawn_guard = SPAWN_LOCK.lock();
        let folder = tempfile::tempdir().expect("the temporary folder is created");
        let mut mount = Command::new("mount");
        mount
            .args(["-t", "tmpfs", "-o", "size=24m", "larder-test"])
            .arg(folder.path());
        let output = mount.output().expect("mount(8) starts");
        if !output.status.success() {
            skip(&format!(
                "cannot mount a tmpfs: {}",
                String::from_utf8_lossy(&output.stderr).trim()
            ));
            return None;
        }
        Some(SmallDisk {
            folder,
            _spawn_guard: spawn_guard,
        })
    }

    pub fn store(&self) -> PathBuf {
        self.folder.path().join("store")
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let unmounted = Command::new("umount")
            .arg("-l")
            .arg(self.folder.path())
            .status();
        println!("unmounted: {unmounted:?}");
    }
}

fn body(i: u64) -> Vec<u8> {
    noise(i, 100_000)
}

/// Stores chunks numbered from `from` until the disk is full. Returns the number of the first chunk
/// that did not fit.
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

fn assert_files_intact(store: &Arc<LogStore>, files: impl Iterator<Item = u64>) {
    for i in files {
        assert_eq!(
            store
                .get(&ChunkId::from_body(&body(i)))
                .expect("chunk exists"),
            body(i)
        );
        assert_eq!(value(store, &format!("nfile{i:03}")), Some(noise(i, 150)));
    }
}

fn collect_keeping(store: &Arc<LogStore>, files: impl Iterator<Item = u64>) -> GcStats {
    let alive: Vec<ChunkId> = files.map(|i| ChunkId::from_body(&body(i))).collect();
    let mark = |mark: larder_store::log::MarkFn<'_>| {
        alive.iter().for_each(mark);
        Ok(0)
    };
    store
        .collect(mark, &mut |_| ())
        .expect("a collection works on a full disk")
}

/// Evicts chunks other than those in `kept`, until another chunk fits and the log is at most
/// `percent` of its current size. On a full disk, a device uses 87%.
fn evict(store: &Arc<LogStore>, percent: u64, kept: impl Iterator<Item = u64>) -> GcStats {
    let kept: Vec<ChunkId> = kept.map(|i| ChunkId::from_body(&body(i))).collect();
    let mark = |mark: larder_store::log::MarkFn<'_>| {
        kept.iter().for_each(mark);
        Ok(0)
    };
    let log_bytes = store.log_bytes().expect("the length is known") * percent / 100;
    let target = EvictionTarget {
        log_bytes,
        available_bytes: 100_000,
    };
    store
        .evict(target, &LruClock::default(), mark, &|| true)
        .expect("an eviction works")
        .gc
}

fn ballast(folder: &Path, free_bytes: usize) -> PathBuf {
    let path = folder.join("ballast");
    let free = Command::new("df")
        .args(["--output=avail", "-B1"])
        .arg(folder)
        .output()
        .expect("df runs")
        .stdout;
    let free: usize = String::from_utf8_lossy(&free)
        .lines()
        .last()
        .and_then(|n| n.trim().parse().ok())
        .expect("the text has a number");
    std::fs::write(&path, vec![1; free.saturating_sub(free_bytes)]).expect("it fits");
    path
}

/// Returns a store with `chunks` chunks in large segments, and a ballast file that leaves only
/// `free_bytes` bytes free.
fn open_with_large_segments(
    disk: &SmallDisk,
    chunks: u64,
    free_bytes: usize,
) -> (Arc<LogStore>, PathBuf) {
    let store =
        LogStore::open(&disk.store(), LARGE_SEGMENTS, &log_deps()).expect("the store opens");
    (0..chunks).for_each(|i| _ = put(&store, &body(i)));
    store.checkpoint().expect("the index is written");
    (store, ballast(disk.folder.path(), free_bytes))
}

/// Frees `bytes` of the space that a ballast file takes.
fn shorten(ballast: &Path, bytes: u64) {
    let file = std::fs::File::options()
        .write(true)
        .open(ballast)
        .expect("the file is opened");
    let len = file.metadata().expect("the length is known").len();
    file.set_len(len - bytes).expect("the file is shortened");
}

/// Returns a store with 50 chunks and values on a completely full disk, the ballast file, and the
/// number of additional changes that still fit.
fn on_full_disk(disk: &SmallDisk) -> (Arc<LogStore>, PathBuf, u64) {
    let store = open(&disk.store());
    for i in 0..50 {
        put(&store, &body(i));
        set(&store, &format!("nfile{i:03}"), Some(&noise(i, 150)));
    }
    // Take a checkpoint now, so that none starts in the background while the free space is being
    // measured and filled.
    store.checkpoint().expect("the index is written");
    let ballast = ballast(disk.folder.path(), 0);
    let rejected = (0..2000u64).find_map(|i| {
        let edits = vec![(format!("nlate{i:04}").into_bytes(), Some(noise(i, 900)))];
        store
            .kv()
            .apply(WriteBatch {
                edits,
                changes: Vec::new(),
            })
            .err()
            .map(|error| (i, error))
    });
    let (applied, error) = rejected.expect("the disk is full");
    assert_eq!(error.kind(), ErrorKind::NoSpace, "{error}");
    (store, ballast, applied)
}

#[test]
#[ignore = "needs root; tests/run runs it"]
fn full_disk_accepts_chunks_again_after_a_collection() {
    let Some(disk) = SmallDisk::mount() else {
        return;
    };
    let store = open(&disk.store());
    let chunks_that_fit = fill(&store, 0);
    assert_files_intact(&store, 0..chunks_that_fit);
    for i in (0..chunks_that_fit).filter(|i| i % 4 != 0) {
        set(&store, &format!("nfile{i:03}"), None);
    }
    store
        .kv()
        .wait_durable(0)
        .expect("removing is durable on a full disk");
    collect_keeping(&store, (0..chunks_that_fit).step_by(4));
    let more = fill(&store, 2000);
    assert!(
        more - 2000 > chunks_that_fit / 2,
        "{} of {chunks_that_fit} fit again",
        more - 2000
    );
    assert_files_intact(&store, (0..chunks_that_fit).step_by(4).chain(2000..more));
    store.close().expect("the store is closed");
    drop(store);
    let store = open(&disk.store());
    assert!(!store.was_rebuilt());
    assert_files_intact(&store, (0..chunks_that_fit).step_by(4).chain(2000..more));
}

#[test]
#[ignore = "needs root; tests/run runs it"]
fn half_full_segments_are_compacted_on_a_full_disk() {
    let Some(disk) = SmallDisk::mount() else {
        return;
    };
    // The live data in a segment is larger than the reserve.
    let settings = LogSettings {
        segment_bytes: 2 << 20,
        reserve_bytes: 256 << 10,
        ..SMALL
    };
    let store = LogStore::open(&disk.store(), settings, &log_deps()).expect("the store opens");
    let fits = |i: u64| {
        store
            .put(&store.lease(), &ChunkId::from_body(&body(i)), &body(i))
            .is_ok()
    };
    let chunks_that_fit = (0..1000).find(|i| !fits(*i)).expect("the disk is full");
    let kept = || (0..chunks_that_fit).step_by(2);
    let freed = collect_keeping(&store, kept());
    assert!(
        freed.segments > 0 && freed.shortfall_bytes == 0,
        "{freed:?}"
    );
    let more = (2000..3000)
        .find(|i| !fits(*i))
        .expect("the disk is full again")
        - 2000;
    assert!(
        more > chunks_that_fit / 4,
        "{more} of {chunks_that_fit} fit again"
    );
    assert!(kept().all(|i| store.get(&ChunkId::from_body(&body(i))).is_ok()));
}

#[test]
#[ignore = "needs root; tests/run runs it"]
fn write_reuses_the_space_of_a_failed_write() {
    let Some(disk) = SmallDisk::mount() else {
        return;
    };
    let store = open(&disk.store());
    let collecting = store.clone();
    let (sender, collected) = mpsc::channel();
    let collector = std::thread::spawn(move || {
        while collecting.leases().shortage().wait_for_request() {
            collect_keeping(&collecting, 0..0);
            let _ = sender.send(());
        }
    });
    let lease = store.lease();
    let put = |lease: &Lease, i| store.put(lease, &ChunkId::from_body(&body(i)), &body(i));
    let chunks_that_fit = (0..1000)
        .find(|i| put(&lease, *i).is_err())
        .expect("the disk is full");
    collected
        .recv_timeout(Duration::from_secs(60))
        .expect("the rejection requests a collection");
    assert_eq!(
        put(&lease, 2000)
            .expect_err("the failed copy still needs its chunks")
            .kind(),
        ErrorKind::NoSpace
    );
    drop(lease);
    let next = store.lease();
    for i in 2000..2000 + chunks_that_fit / 2 {
        put(&next, i).expect("the write waits for the space");
    }
    store.close().expect("the store is closed");
    collector.join().expect("no panic");
}

#[test]
#[ignore = "needs root; tests/run runs it"]
fn disk_filled_by_another_process_loses_nothing() {
    let Some(disk) = SmallDisk::mount() else {
        return;
    };
    let (store, ballast, applied) = on_full_disk(&disk);
    assert_files_intact(&store, 0..50);
    if let Err(error) = store.close() {
        assert_eq!(error.kind(), ErrorKind::NoSpace, "{error}");
    }
    drop(store);
    let store = open(&disk.store());
    assert_files_intact(&store, 0..50);
    std::fs::remove_file(ballast).expect("the file is removed");
    for i in 0..applied {
        assert_eq!(value(&store, &format!("nlate{i:04}")), Some(noise(i, 900)));
    }
    assert_eq!(value(&store, &format!("nlate{applied:04}")), None);
    put(&store, &body(77));
    set(&store, "nfile077", Some(&noise(77, 150)));
    store.close().expect("the store is closed");
    drop(store);
    assert_files_intact(&open(&disk.store()), (0..50).chain([77]));
}

#[test]
#[ignore = "needs root; tests/run runs it"]
fn changes_leave_enough_space_for_a_collection() {
    let Some(disk) = SmallDisk::mount() else {
        return;
    };
    // Two memtables of this size and a checkpoint of one take more space than a full disk has left.
    let settings = LogSettings {
        memtable_bytes: 4 << 20,
        ..WITH_RESERVE
    };
    let store = LogStore::open(&disk.store(), settings, &log_deps()).expect("the store opens");
    let chunks_that_fit = fill(&store, 0);
    // Short keys take much more memory than space in the log.
    let change = |i: u64, value: Option<&[u8]>| {
        let key = |j: u64| format!("nmany{i:05}{j:02}").into_bytes();
        let edits = (0..100)
            .map(|j| (key(j), value.map(<[u8]>::to_vec)))
            .collect();
        store.kv().apply(WriteBatch {
            edits,
            changes: Vec::new(),
        })
    };
    let rejected = (0..20_000).find_map(|i| change(i, Some(b"x")).err().map(|error| (i, error)));
    let (applied, error) = rejected.expect("the disk is full");
    assert_eq!(error.kind(), ErrorKind::NoSpace, "{error}");
    for i in 0..10 {
        change(i, None).expect("removals still succeed");
    }
    let edits = vec![
        (b"nmany0001000".to_vec(), None),
        (b"ntotals".to_vec(), Some(vec![1; 40])),
    ];
    store
        .kv()
        .apply(WriteBatch {
            edits,
            changes: Vec::new(),
        })
        .expect("a removal that updates a counter succeeds, too");
    collect_keeping(&store, (0..chunks_that_fit).step_by(4));
    let more = fill(&store, 2000);
    assert!(
        more - 2000 > chunks_that_fit / 2,
        "{} of {chunks_that_fit} fit again",
        more - 2000
    );
    store.close().expect("the store is closed");
    drop(store);
    let store = LogStore::open(&disk.store(), settings, &log_deps()).expect("the store opens");
    for i in 0..applied {
        let expected = (i >= 10).then(|| b"x".to_vec());
        assert_eq!(
            value(&store, &format!("nmany{i:05}99")),
            expected,
            "{i} of {applied}"
        );
    }
}

#[test]
#[ignore = "needs root; tests/run runs it"]
fn only_permanent_deletions_may_use_the_space_reserved_for_a_collection() {
    for project in [ProjectNumber::HOME, ProjectNumber(7)] {
        let Some(disk) = SmallDisk::mount() else {
            return;
        };
        let store = open(&disk.store());
        let at = Timestamp(1);
        let catalog =
            KvCatalog::open(ProjectKv::new(store.kv(), project), at, (0, 0)).expect("it opens");
        let commit = |op| {
            let (op_id, durability) = (Some(OpId(catalog.new_id()?.0.into())), Durability::Power);
            catalog.commit(Commit {
                at,
                op_id,
                preconditions: Vec::new(),
                ops: vec![op],
                durability,
            })
        };
        let root = |size_bytes| ManifestRoot {
            size_bytes,
            ..ManifestRoot::default()
        };
        let replace = |node, size_bytes| Op::SetContent {
            node,
            root: root(size_bytes),
            mtime: at,
            interim: None,
            base: None,
        };
        let name = |text| Name::new(text).expect("the name is valid");
        let [edited, deleted] = ["edited", "deleted"].map(|text| {
            let (id, content) = (
                catalog.new_id().expect("an id is reserved"),
                NodeContent::File(root(1)),
            );
            let kind = NodeKind::File;
            let node = NewNode {
                id,
                kind,
                mode: 0o644,
                uid: 0,
                gid: 0,
                content,
                mtime: None,
                draft: false,
            };
            commit(Op::Create {
                parent: NodeId::ROOT,
                name: name(text),
                node: Box::new(node),
            })
            .expect("the file is created");
            id
        });
        let version = catalog.node(edited).expect("the file exists").version;
        commit(replace(edited, 2)).expect("the content is replaced");
        commit(Op::Unlink {
            parent: NodeId::ROOT,
            name: name("deleted"),
            mode: Unlink::File,
        })
        .expect("the file is deleted");
        store.checkpoint().expect("the index is written");
        ballast(disk.folder.path(), 0);
        let rejected = (3..20_000).find_map(|size_bytes| commit(replace(edited, size_bytes)).err());
        assert_eq!(
            rejected.expect("the disk is full").kind(),
            ErrorKind::NoSpace
        );

        commit(Op::ExpireVersion {
            node: edited,
            version,
        })
        .expect("the version is deleted permanently");
        commit(Op::Expire { node: deleted }).expect("the file is deleted permanently");
        assert_eq!(
            commit(replace(edited, 1))
                .expect_err("the disk is still full")
                .kind(),
            ErrorKind::NoSpace
        );
    }
}

#[test]
#[ignore = "needs root; tests/run runs it"]
fn files_can_be_deleted_on_a_completely_full_disk() {
    let Some(disk) = SmallDisk::mount() else {
        return;
    };
    let (store, ..) = on_full_disk(&disk);
    let remove = |store: &Arc<LogStore>, i: u64| {
        let key = |what: &str| format!("n{what}{i:03}").into_bytes();
        // The edits of a deletion: the name is removed, a history entry is added, and the node and
        // its folder change.
        let edits = vec![
            (key("file"), None),
            (key("gone"), Some(noise(i, 60))),
            (key("node"), Some(noise(i, 100))),
            (key("root"), Some(noise(i, 100))),
        ];
        let name = Name::new(format!("file{i:03}")).expect("the name is valid");
        let changes = vec![CatalogChange::Unlinked {
            parent: NodeId::ROOT,
            name,
            node: NodeId(i + 2),
        }];
        store.kv().apply(WriteBatch { edits, changes })
    };
    for i in 0..10 {
        remove(&store, i).expect("removals still succeed");
    }
    drop(store);
    let store = open(&disk.store());
    remove(&store, 10).expect("removals succeed after a restart");
    assert_files_intact(&store, 11..50);
    for i in 0..11 {
        assert_eq!(value(&store, &format!("nfile{i:03}")), None);
    }
}

#[test]
#[ignore = "needs root; tests/run runs it"]
fn eviction_frees_space_in_segments_full_of_metadata() {
    let Some(disk) = SmallDisk::mount() else {
        return;
    };
    let store = open(&disk.store());
    let long = |i: u64| noise(i, 90_000);
    let mut chunks_that_fit = 0;
    while store
        .put(
            &store.lease(),
            &ChunkId::from_body(&body(chunks_that_fit)),
            &body(chunks_that_fit),
        )
        .is_ok()
    {
        // These values take up half of each segment. Without them, the log would be small enough.
        set(
            &store,
            &format!("nlong{chunks_that_fit:03}"),
            Some(&long(chunks_that_fit)),
        );
        chunks_that_fit += 1;
    }
    evict(&store, 87, 0..0);
    put(&store, &body(chunks_that_fit));
    let remaining = (0..chunks_that_fit)
        .filter(|i| store.get(&ChunkId::from_body(&body(*i))).is_ok())
        .count() as u64;
    assert!(
        remaining > chunks_that_fit / 2,
        "no more than necessary is evicted: {remaining} of {chunks_that_fit} are left"
    );
    assert!((0..chunks_that_fit).all(|i| value(&store, &format!("nlong{i:03}")) == Some(long(i))));
}

#[test]
#[ignore = "needs root; tests/run runs it"]
fn dead_space_in_fuller_segments_is_freed_on_a_full_disk() {
    let Some(disk) = SmallDisk::mount() else {
        return;
    };
    let store = open(&disk.store());
    let chunks_that_fit = fill(&store, 0);
    // Only a fifth of each segment can be evicted, which would not normally justify a compaction.
    let kept = || (0..chunks_that_fit).filter(|i| i % 5 != 0);
    evict(&store, 87, kept());
    put(&store, &body(chunks_that_fit));
    assert_files_intact(&store, kept());
}

#[test]
#[ignore = "needs root; tests/run runs it"]
fn compacted_segments_free_their_space_once_they_are_closed() {
    let Some(disk) = SmallDisk::mount() else {
        return;
    };
    let store = open(&disk.store());
    let chunks_that_fit = fill(&store, 0);
    let kept = || (0..chunks_that_fit).filter(|i| i % 5 != 0);
    let next = body(chunks_that_fit);

    // Keep the segments open, as a backup program or a child process might.
    let open_segments: Vec<_> = files(&disk.store().join("segments"))
        .iter()
        .map(|path| std::fs::File::open(path).expect("the segment is opened"))
        .collect();
    assert!(evict(&store, 87, kept()).segments > 0);
    let rejected = store
        .put(&store.lease(), &ChunkId::from_body(&next), &next)
        .expect_err("the deleted segments still take up space");
    assert_eq!(rejected.kind(), ErrorKind::NoSpace);

    drop(open_segments);
    put(&store, &next);
    assert_files_intact(&store, kept());
}

#[test]
#[ignore = "needs root; tests/run runs it"]
fn chunks_of_the_current_segment_are_freed_on_a_full_disk() {
    let Some(disk) = SmallDisk::mount() else {
        return;
    };
    // Leave slightly less space free than the store keeps in reserve.
    let (store, _ballast) = open_with_large_segments(&disk, 30, 3_100_000);
    let chunks_that_fit = fill(&store, 30);
    assert_eq!(
        store.stats().expect("the store is readable").segments.len(),
        1
    );
    evict(&store, 0, 0..0);
    put(&store, &body(chunks_that_fit));
}

#[test]
#[ignore = "needs root; tests/run runs it"]
fn a_segment_stays_while_its_records_cannot_be_moved() {
    let Some(disk) = SmallDisk::mount() else {
        return;
    };
    let (store, ballast) = open_with_large_segments(&disk, 80, 200_000);
    let kept = || (0..80).step_by(2);
    assert_eq!(evict(&store, 87, kept()).segments, 0);
    std::fs::remove_file(ballast).expect("the file is removed");
    assert!(evict(&store, 87, kept()).segments > 0);
    assert!(kept().all(|i| store.get(&ChunkId::from_body(&body(i))).is_ok()));
}

#[test]
#[ignore = "needs root; tests/run runs it"]
fn gc_reports_that_it_lacks_the_space_for_a_checkpoint() {
    let Some(disk) = SmallDisk::mount() else {
        return;
    };
    let store =
        LogStore::open(&disk.store(), LARGE_SEGMENTS, &log_deps()).expect("the store opens");
    for i in 0..30 {
        put(&store, &body(i));
    }

    // Another program takes the reserve too, and leaves only enough space to delete the chunks.
    std::fs::remove_file(disk.store().join("reserve")).expect("the reserve is released");
    let ballast = ballast(disk.folder.path(), 100_000);

    let stuck = collect_keeping(&store, 0..0);
    assert_eq!((stuck.chunks, stuck.segments), (30, 0));
    assert_ne!(stuck.shortfall_bytes, 0);

    shorten(&ballast, stuck.shortfall_bytes);
    let freed = collect_keeping(&store, 0..0);
    assert!(
        freed.segments > 0 && freed.shortfall_bytes == 0,
        "{freed:?}"
    );
}

#[test]
#[ignore = "needs root; tests/run runs it"]
fn gc_reports_how_much_more_space_it_needs() {
    let Some(disk) = SmallDisk::mount() else {
        return;
    };
    let (store, ballast) = open_with_large_segments(&disk, 80, 200_000);
    let kept = || (0..80).step_by(2);
    let stuck = collect_keeping(&store, kept());
    assert!(
        stuck.segments == 0 && stuck.shortfall_bytes > 0,
        "{stuck:?}"
    );
    shorten(&ballast, stuck.shortfall_bytes);
    let freed = collect_keeping(&store, kept());
    assert!(
        freed.segments > 0 && freed.shortfall_bytes == 0,
        "{freed:?}"
    );
    assert!(kept().all(|i| store.get(&ChunkId::from_body(&body(i))).is_ok()));
}
