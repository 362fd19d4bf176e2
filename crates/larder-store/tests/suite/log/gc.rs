//! Garbage collection: live and leased chunks stay, space is freed, and concurrent readers and
//! writers see no errors.

use super::fixture::*;
use larder_core::{
    ChunkId, ErrorKind, Extent, ManifestRoot, Name, NodeContent, NodeId, NodeKind, Timestamp,
};
use larder_store::catalog::{NewNode, NewRecord, RecordTable};
use larder_store::kv::{Kv, WriteBatch};
use larder_store::kv_catalog::{OUTBOX_PREFIX, Transactional};
use larder_store::log::LogStore;
use larder_store::{Catalog, ChunkStore, Commit, Durability, KvCatalog, Lease, Op, PutOutcome};
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::time::Duration;

fn body(i: u64) -> Vec<u8> {
    noise(i, 20_000 + (i as usize % 7) * 1000)
}

fn collect(store: &Arc<LogStore>, alive: &[ChunkId]) -> larder_store::log::GcStats {
    let mark = |mark: larder_store::log::MarkFn<'_>| {
        alive.iter().for_each(mark);
        Ok(0)
    };
    store
        .collect(mark, &mut |_| ())
        .expect("the garbage is collected")
}

#[test]
fn store_reopens_after_everything_is_collected() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let [original, killed] = ["place", "killed"].map(|name| folder.path().join(name));
    let store =
        LogStore::open(&original, MANUAL_CHECKPOINTS, &log_deps()).expect("the store opens");
    for i in 0..200 {
        put(&store, &body(i));
    }
    assert!(collect(&store, &[]).segments > 0);
    copy_dir(&original, &killed);
    store.close().expect("the store is closed");
    drop(store);
    for folder in [killed, original] {
        assert_eq!(
            open(&folder).stats().expect("the store is readable").chunks,
            0
        );
    }
}

#[test]
fn collection_deletes_dead_chunks_and_frees_their_space() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let store = open(folder.path());
    for i in 0..200 {
        put(&store, &body(i));
        set(&store, &format!("nkey{:03}", i % 50), Some(&noise(i, 300)));
        set(&store, &format!("nlong{:03}", i % 5), Some(&noise(i, 5000)));
        set(&store, &format!("ngone{i:03}"), Some(b"x"));
        set(&store, &format!("ngone{i:03}"), None);
    }
    let before = store.stats().expect("the store is readable");
    let alive: Vec<ChunkId> = (0..200)
        .step_by(10)
        .map(|i| ChunkId::from_body(&body(i)))
        .collect();
    let collected = collect(&store, &alive);
    assert_eq!(collected.chunks, 180);
    let after = store.stats().expect("the store is readable");
    assert!(after.log_bytes < before.log_bytes / 2, "{after:?}");
    let check = |store: &Arc<LogStore>| {
        for i in 0..200 {
            let found = store.get(&ChunkId::from_body(&body(i)));
            match i % 10 {
                0 => assert_eq!(found.expect("the chunk is kept"), body(i)),
                _ => assert_eq!(
                    found.expect_err("the chunk is deleted").kind(),
                    ErrorKind::NotFound
                ),
            }
        }
        for i in 150..200 {
            assert_eq!(
                value(store, &format!("nkey{:03}", i % 50)),
                Some(noise(i, 300))
            );
        }
        for i in 195..200 {
            assert_eq!(
                value(store, &format!("nlong{:03}", i % 5)),
                Some(noise(i, 5000))
            );
        }
        assert!((0..200).all(|i| value(store, &format!("ngone{i:03}")).is_none()));
    };
    check(&store);
    let digest = store.digest().expect("the index is readable");
    store.rebuild().expect("the index is rebuilt");
    assert_eq!(store.digest().expect("the index is readable"), digest);
    check(&store);
    let again = collect(&store, &alive);
    assert_eq!(
        (again.chunks, again.segments),
        (0, 0),
        "a second collection has nothing to do"
    );
    drop(store);
    std::fs::remove_dir_all(folder.path().join("index")).expect("the folder is deleted");
    let store = open(folder.path());
    assert_eq!(store.digest().expect("the index is readable"), digest);
    check(&store);
}

#[test]
fn space_of_dead_compressed_metadata_is_freed() {
    const KEYS: u64 = 4000;
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let store =
        LogStore::open(folder.path(), MANUAL_CHECKPOINTS, &log_deps()).expect("the store opens");
    let key = |i: u64| format!("nkey{i:05}");
    // Half of each value is zeros, so a batch shrinks by half.
    let value_for = |i: u64| [noise(i, 500), vec![0; 500]].concat();
    let apply = |edits| {
        store
            .kv()
            .apply(WriteBatch {
                edits,
                changes: Vec::new(),
            })
            .expect("the batch is applied");
    };
    for first in (0..KEYS).step_by(20) {
        apply(
            (first..first + 20)
                .map(|i| (key(i).into_bytes(), Some(value_for(i))))
                .collect(),
        );
    }
    apply(
        (0..KEYS)
            .filter(|i| i % 5 > 1)
            .map(|i| (key(i).into_bytes(), None))
            .collect(),
    );
    let before = store.log_bytes().expect("the length is known");
    assert!(collect(&store, &[]).segments > 0);
    assert!(store.log_bytes().expect("the length is known") < before * 3 / 4);
    assert!((0..KEYS).all(|i| value(&store, &key(i)) == (i % 5 < 2).then(|| value_for(i))));
}

#[test]
fn leased_chunks_are_not_collected() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let store = open(folder.path());
    let lease = store.lease();
    let leased = body(1);
    let already_stored = body(2);
    let dropped = body(3);
    put(&store, &already_stored);
    store
        .put(&lease, &ChunkId::from_body(&leased), &leased)
        .expect("the content is stored");
    assert_eq!(
        store
            .put(
                &lease,
                &ChunkId::from_body(&already_stored),
                &already_stored
            )
            .expect("chunk is stored"),
        PutOutcome::Duplicate
    );
    put(&store, &dropped);
    let store_at_mark = store.clone();
    let late = body(4);
    store
        .collect(
            |_| {
                // A writer that starts and ends during the mark phase.
                put(&store_at_mark, &late);
                Ok(0)
            },
            &mut |_| (),
        )
        .expect("the garbage is collected");
    for kept in [&leased, &already_stored, &late] {
        assert_eq!(
            store
                .get(&ChunkId::from_body(kept))
                .expect("the chunk is kept"),
            *kept
        );
    }
    assert_eq!(
        store
            .get(&ChunkId::from_body(&dropped))
            .expect_err("the chunk is not leased")
            .kind(),
        ErrorKind::NotFound
    );
    drop(lease);
    collect(&store, &[]);
    assert_eq!(store.stats().expect("the store is readable").chunks, 0);
}

#[test]
fn quarantined_chunks_are_not_outbox_entries() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let store = open(folder.path());
    (0..10).for_each(|i| _ = put(&store, &body(i)));
    flip_bit(folder.path(), &body(5)[..64], 5000);
    assert_eq!(
        store
            .scrub(&mut |_| ())
            .expect("the store can be scrubbed")
            .damaged,
        [ChunkId::from_body(&body(5))]
    );
    let catalog = KvCatalog::open(store.kv(), Timestamp(1), (0, 0)).expect("the catalog opens");
    assert_eq!(
        catalog
            .pairs(OUTBOX_PREFIX, None, 10)
            .expect("the data is readable")
            .len(),
        0
    );
    assert_eq!(
        catalog
            .mark(&*store, |_| ())
            .expect("the chunks are marked"),
        0
    );
}

#[test]
fn chunks_referenced_by_a_record_survive_gc() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let store = open(folder.path());
    let catalog = KvCatalog::open(store.kv(), Timestamp(1), (0, 0)).expect("the catalog opens");
    let commit = |ops| {
        let at = Timestamp(1);
        let durability = Durability::Process;
        let commit = Commit {
            at,
            op_id: None,
            preconditions: Vec::new(),
            ops,
            durability,
        };
        catalog.commit(commit).expect("the change is committed");
    };
    let manifest_root = |id| {
        let extents = vec![Extent {
            id,
            len_bytes: 1000,
        }];
        ManifestRoot {
            size_bytes: 1000,
            allocated_bytes: 1000,
            depth: 0,
            extents,
        }
    };
    let create = |id, name: &str, manifest_root| {
        let kind = NodeKind::File;
        let content = NodeContent::File(manifest_root);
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
        Op::Create {
            parent: NodeId::ROOT,
            name: Name::new(name).expect("it is valid"),
            node: Box::new(node),
        }
    };
    let [in_record, in_file, garbage] = [1, 2, 3].map(|i| put(&store, &body(i)));
    let table = RecordTable::UploadParts;
    let key = b"piece".to_vec();
    let record = NewRecord {
        table,
        key: key.clone(),
        value: Vec::new(),
        indexes: Vec::new(),
        expires: None,
        manifest_root: Some(manifest_root(in_record)),
        feed_project: None,
    };
    let upload = catalog.new_id().expect("an id is reserved");
    commit(vec![
        create(upload, "upload", ManifestRoot::default()),
        create(
            catalog.new_id().expect("an id is reserved"),
            "file",
            manifest_root(in_file),
        ),
        Op::Put(Box::new(record)),
    ]);
    let collect = |during_mark: &dyn Fn()| {
        let mark = |mark: larder_store::log::MarkFn<'_>| {
            catalog.mark(&*store, |id| {
                if *id == in_file {
                    during_mark();
                }
                mark(id);
            })
        };
        store
            .collect(mark, &mut |_| ())
            .expect("the garbage is collected")
            .chunks
    };
    assert_eq!(collect(&|| ()), 1);
    assert_eq!(
        store
            .get(&garbage)
            .expect_err("the chunk is not referenced")
            .kind(),
        ErrorKind::NotFound
    );
    // Move the content from the record into a file during the mark phase, after that file has
    // already been scanned.
    let finish = || {
        let mtime = Timestamp(1);
        let content = Op::SetContent {
            node: upload,
            root: manifest_root(in_record),
            mtime,
            interim: None,
            base: None,
        };
        commit(vec![
            content,
            Op::Remove {
                table,
                key: key.clone(),
            },
        ]);
    };
    assert_eq!([collect(&finish), collect(&|| ())], [0, 0]);
    assert_eq!(store.get(&in_record).expect("the file has it"), body(1));
}

#[test]
fn failed_mark_deletes_nothing() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let store = open(folder.path());
    let id = put(&store, &body(1));
    let failed = store.collect(|_| Err(larder_core::Error::corrupt("a page")), &mut |_| ());
    assert_eq!(
        failed.expect_err("the mark failed").kind(),
        ErrorKind::Corrupt
    );
    assert!(store.get(&id).is_ok());
}

#[test]
fn segment_with_an_unreadable_chunk_is_compacted_once() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let store = open(folder.path());
    for i in 0..50 {
        put(&store, &body(i));
        set(&store, &format!("nkey{i:03}"), Some(&noise(i, 500)));
    }
    // The corrupt chunk comes after the edits in its segment, and the next segment has already
    // started.
    let bad = ChunkId::from_body(&body(35));
    let good = ChunkId::from_body(&body(49));
    flip_bit(folder.path(), &body(35)[..64], 5000);
    let log_bytes = || store.stats().expect("the store is readable").log_bytes;
    let before = log_bytes();
    assert_eq!(collect(&store, &[bad, good]).chunks, 48);
    let first = log_bytes();
    assert!(
        first > before,
        "readable records were moved, and the segment stays: {before}, {first}"
    );
    for _ in 0..3 {
        collect(&store, &[bad, good]);
        assert_eq!(log_bytes(), first);
    }
    // The scrub quarantines the chunk. Then the segment can be deleted.
    assert_eq!(
        store
            .scrub(&mut |_| ())
            .expect("the store can be scrubbed")
            .damaged,
        [bad]
    );
    assert_eq!(collect(&store, &[good]).segments, 1);
    assert!(log_bytes() < before);
    assert!((0..50).all(|i| value(&store, &format!("nkey{i:03}")) == Some(noise(i, 500))));
}

fn write_and_read_back(store: &Arc<LogStore>, lease: &Lease, numbers: Range<u64>) {
    for i in numbers {
        let body = body(i);
        let id = ChunkId::from_body(&body);
        store.put(lease, &id, &body).expect("the chunk is stored");
        assert_eq!(store.get(&id).expect("the chunk is leased"), body);
        set(store, &format!("nkey{}", i % 100), Some(&body[..100]));
    }
}

#[test]
#[ignore = "slow; tests/run runs it"]
fn maintenance_does_not_disturb_readers_and_writers() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let store = open(folder.path());
    let alive: Vec<u64> = (0..400).filter(|i| i % 5 == 0).collect();
    for i in 0..400 {
        put(&store, &body(i));
    }
    let ids: Vec<ChunkId> = alive
        .iter()
        .map(|i| ChunkId::from_body(&body(*i)))
        .collect();
    let done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        for reader in 0..3 {
            let store = &store;
            let alive = &alive;
            let done = &done;
            scope.spawn(move || {
                let mut reads = 0;
                while !done.load(Ordering::Relaxed) || reads == 0 {
                    for i in alive.iter().skip(reader) {
                        assert_eq!(
                            store
                                .get(&ChunkId::from_body(&body(*i)))
                                .expect("the chunk is kept"),
                            body(*i)
                        );
                        reads += 1;
                    }
                }
            });
        }

        // The writer stores a fixed amount alongside each task. If it ran freely, a slow task would
        // leave more data for the next one, without bound.
        let lease = store.lease();
        let mut written = 1000..1000;
        let mut while_writing = |task: &dyn Fn()| {
            written = written.end..written.end + 50;
            std::thread::scope(|scope| {
                scope.spawn(|| write_and_read_back(&store, &lease, written.clone()));
                task();
            });
        };
        for round in 0..4 {
            while_writing(&|| _ = collect(&store, &ids));
            while_writing(&|| _ = store.scrub(&mut |_| ()).expect("the store can be scrubbed"));
            if round % 2 == 1 {
                while_writing(&|| store.rebuild().expect("the index is rebuilt"));
            }
            while_writing(&|| store.checkpoint().expect("the index is written"));
        }
        done.store(true, Ordering::Relaxed);
    });
    assert!(
        store
            .scrub(&mut |_| ())
            .expect("the store can be scrubbed")
            .damaged
            .is_empty()
    );
}

#[test]
fn gc_does_not_wait_for_a_running_scrub() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let store = open(folder.path());
    let ids: Vec<ChunkId> = (0..200).map(|i| put(&store, &body(i))).collect();
    let alive: Vec<ChunkId> = ids.into_iter().step_by(4).collect();
    let (start, is_started) = mpsc::channel();
    let (done, is_done) = mpsc::channel();
    let mut collected = None;
    std::thread::scope(|scope| {
        let store = &store;
        let alive = &alive;
        scope.spawn(move || {
            is_started.recv().expect("the scrub begins");
            done.send(collect(store, alive)).expect("the scrub waits");
        });
        let scrubbed = store.scrub(&mut |_| {
            let _ = start.send(());
            if collected.is_none() {
                // This runs about 200 times, so it waits up to 40 s in total.
                collected = is_done.recv_timeout(Duration::from_millis(200)).ok();
            }
        });
        let scrubbed = scrubbed.expect("the store can be scrubbed");
        assert_eq!(
            (scrubbed.damaged, scrubbed.damaged_records),
            (Vec::new(), 0)
        );
    });
    let collected = collected.expect("the collection finished before the scrub");
    assert!(
        collected.chunks == 150 && collected.segments > 0,
        "{collected:?}"
    );
}

#[test]
#[ignore = "slow; tests/run runs it"]
fn startup_after_gc_has_little_to_replay() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let store = open(folder.path());
    let key = |i: u64| format!("nkey{i:05}");
    for i in 0..20_000 {
        set(&store, &key(i), Some(&noise(i, 100)));
    }
    for i in (0..20_000).filter(|i| i % 3 != 0) {
        set(&store, &key(i), None);
    }
    store.checkpoint().expect("the index is written");
    let before = store.stats().expect("the store is readable").checkpoints;
    let moved = collect(&store, &[]).moved_bytes;
    let checkpoints = store.stats().expect("the store is readable").checkpoints - before;
    // Startup replays everything appended since the last checkpoint, which must be at most two
    // memtables.
    let replayed = moved / (checkpoints + 1);
    assert!(
        moved > 10 * SMALL.memtable_bytes as u64,
        "{moved} bytes were moved"
    );
    assert!(
        replayed < 2 * SMALL.memtable_bytes as u64,
        "{moved} bytes moved, {checkpoints} checkpoints"
    );
}
