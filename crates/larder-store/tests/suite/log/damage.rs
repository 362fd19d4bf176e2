//! Corrupt files: the index is rebuilt whatever state it is in, corrupt records are detected, and
//! everything else stays readable.

use super::fixture::*;
use larder_core::{ChunkId, ErrorKind, Manifest, Name, NodeContent, NodeId, NodeKind, Timestamp};
use larder_store::catalog::{NewNode, XattrMode};
use larder_store::kv::Kv;
use larder_store::log::{IoOperation, LogSettings, LogStore};
use larder_store::{Catalog, ChunkStore, Commit, Durability, KvCatalog, Op, PutOutcome};
use larder_testkit::{reduced, sample};
use std::fs;
use std::path::Path;
use std::sync::Arc;

fn fill(store: &Arc<LogStore>, count: u64) {
    for i in 0..count {
        put(store, &noise(i, 10_000));
        set(store, &format!("nkey{i:04}"), Some(&noise(i, 200)));
    }
}

fn assert_rebuilt_after(damage: impl Fn(&Path)) {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let store = open(folder.path());
    fill(&store, 300);
    store.close().expect("the store is closed");
    let store = {
        drop(store);
        let store = open(folder.path());
        let digest = store.digest().expect("the index is readable");
        drop(store);
        damage(folder.path());
        let store = LogStore::open(folder.path(), SMALL, &log_deps_for_boot("second boot"))
            .expect("the store opens");
        assert_eq!(store.digest().expect("the index is readable"), digest);
        assert!(store.was_rebuilt());
        store
    };
    assert!(
        store
            .scrub(&mut |_| ())
            .expect("the store can be scrubbed")
            .damaged
            .is_empty()
    );
    assert_eq!(value(&store, "nkey0123"), Some(noise(123, 200)));
}

#[test]
fn missing_index_files_cause_a_rebuild() {
    assert_rebuilt_after(|folder| {
        fs::remove_file(&index_files(folder)[0]).expect("the file is deleted")
    });
    assert_rebuilt_after(|folder| {
        fs::remove_dir_all(folder.join("index")).expect("the folder is deleted")
    });
}

#[test]
fn truncated_index_is_rebuilt() {
    for part in [0, 3, 10] {
        assert_rebuilt_after(|folder| {
            let file = fs::OpenOptions::new()
                .write(true)
                .open(&index_files(folder)[0])
                .expect("the file opens");
            file.set_len(file.metadata().expect("the file exists").len() * part / 11)
                .expect("the file is truncated");
        });
    }
}

#[test]
fn index_with_a_flipped_bit_is_rebuilt() {
    for key in sample((0..300).step_by(60)) {
        assert_rebuilt_after(|folder| {
            let value = noise(key, 200);
            let damaged = index_files(folder).into_iter().filter(|path| {
                let mut bytes = fs::read(path).expect("the file is read");
                let Some(at) = bytes.windows(200).position(|bytes| bytes == value) else {
                    return false;
                };
                bytes[at + 100] ^= 0x10;
                fs::write(path, bytes).expect("the file is written");
                true
            });
            assert!(damaged.count() > 0, "the index has the value");
        });
    }
}

#[test]
fn damaged_superblock_is_rebuilt() {
    assert_rebuilt_after(|folder| {
        fs::write(folder.join("superblock"), b"nonsense").expect("the file is written")
    });
}

#[test]
fn chunks_corrupted_after_verification_are_not_returned() {
    // Avoid /tmp, which may be a tmpfs. `try_get` needs RWF_NOWAIT, which tmpfs does not support.
    let folder = tempfile::tempdir_in("/var/tmp")
        .or_else(|_| tempfile::tempdir())
        .expect("the temporary folder is created");
    let store = open(folder.path());
    let bodies: Vec<_> = (0..3).map(|seed| noise(seed, 300_000)).collect();
    let ids: Vec<_> = bodies.iter().map(|body| put(&store, body)).collect();
    let cached = |index: usize| (0..100).find_map(|_| store.try_get(&ids[index]));
    for _ in 0..3 {
        (0..3).for_each(|index| {
            assert!(cached(index).expect("the data is in memory") == bodies[index])
        });
    }
    let path = folder.path().join("segments/00000001");
    let mut segment = fs::read(&path).expect("the segment is read");
    let offset_of = |body: &[u8]| {
        segment
            .windows(64)
            .position(|bytes| *bytes == body[..64])
            .expect("the chunk is stored")
    };
    let [first, second, third] = [0, 1, 2].map(|index| offset_of(&bodies[index]));
    // Flip one bit in the first chunk, and overwrite the second with the intact record of another
    // chunk.
    segment[first + 200_000] ^= 4;
    segment.copy_within(third - 64..third + bodies[2].len(), second - 64);
    fs::write(&path, segment).expect("the file is written");
    for id in &ids[..2] {
        assert_eq!(store.try_get(id), None);
        assert_eq!(
            store.get(id).expect_err("the chunk is damaged").kind(),
            ErrorKind::Corrupt
        );
    }
    assert!(cached(2).expect("the data is in memory") == bodies[2]);
}

#[test]
fn a_drive_or_cache_of_an_unknown_format_is_rejected_and_untouched() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    drop(open(folder.path()));
    let path = folder.path().join("superblock");
    let mut bytes = fs::read(&path).expect("the file is read");
    bytes[8] = 5;
    let crc = crc32c::crc32c(&bytes[..124]);
    bytes[124..].copy_from_slice(&crc.to_le_bytes());
    fs::write(&path, bytes).expect("the file is written");
    let before = snapshot(folder.path());

    for is_cache in [false, true] {
        let settings = LogSettings { is_cache, ..SMALL };
        let error = LogStore::open(folder.path(), settings, &log_deps())
            .err()
            .expect("the call is rejected");
        assert_eq!(error.kind(), ErrorKind::Unsupported);
        assert_eq!(error.hint(), Some("install that version"));
        assert!(snapshot(folder.path()) == before);
    }
}

#[test]
fn corrupt_chunk_is_detected_and_repaired_by_a_put() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let store = open(folder.path());
    fill(&store, 150);
    let bad = ChunkId::from_body(&noise(70, 10_000));
    let body = noise(70, 10_000);
    flip_bit(folder.path(), &body[..64], 5000);
    assert_eq!(
        store.get(&bad).expect_err("the chunk is damaged").kind(),
        ErrorKind::Corrupt
    );
    assert_eq!(store.try_get(&bad), None, "damaged");
    let scrubbed = store.scrub(&mut |_| ()).expect("the store can be scrubbed");
    assert_eq!(
        (scrubbed.chunks, scrubbed.damaged.as_slice()),
        (149, &[bad][..])
    );
    let again = store.scrub(&mut |_| ()).expect("the store can be scrubbed");
    assert_eq!(again.damaged, [bad], "it is still damaged");
    assert_eq!(
        store.get(&bad).expect_err("the chunk is damaged").kind(),
        ErrorKind::Corrupt
    );
    assert_eq!(store.missing(&[bad]).expect("store is readable"), [bad]);
    let digest = store.digest().expect("the index is readable");
    store.rebuild().expect("the index is rebuilt");
    assert_eq!(store.digest().expect("the index is readable"), digest);
    assert_eq!(
        store.get(&bad).expect_err("the chunk is damaged").kind(),
        ErrorKind::Corrupt
    );
    assert!(matches!(
        store
            .put(&store.lease(), &bad, &body)
            .expect("the content is stored"),
        PutOutcome::New { .. }
    ));
    let check = |store: &Arc<LogStore>| {
        assert_eq!(store.get(&bad).expect("the chunk is repaired"), body);
        assert!(
            store
                .scrub(&mut |_| ())
                .expect("the store can be scrubbed")
                .damaged
                .is_empty()
        );
        assert_eq!(store.stats().expect("the store is readable").quarantined, 0);
    };
    check(&store);
    store.rebuild().expect("the index is rebuilt");
    check(&store);
    drop(store);
    fs::remove_dir_all(folder.path().join("index")).expect("the folder is deleted");
    check(&open(folder.path()));
}

#[test]
fn damaged_manifest_page_does_not_stop_gc() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let (store, trace) = open_with_trace(folder.path());
    let catalog = KvCatalog::open(store.kv(), Timestamp(0), (0, 0)).expect("the catalog opens");
    let mut page = None;
    for (file, chunks) in [("long", 100), ("short", 3)] {
        let mut manifest = Manifest::default();
        (0..chunks).for_each(|i| {
            manifest.push(put(&store, &noise(i, 300 + chunks as usize)), 300 + chunks)
        });
        let root = manifest.to_root(|id, bytes| {
            page = Some((id, bytes.to_vec()));
            store.put(&store.lease(), &id, bytes).map(drop)
        });
        let content = NodeContent::File(root.expect("the manifest is stored"));
        let id = catalog.new_id().expect("an id is reserved");
        let node = NewNode {
            id,
            kind: NodeKind::File,
            mode: 0o644,
            uid: 0,
            gid: 0,
            content,
            mtime: None,
            draft: false,
        };
        let name = Name::new(file).expect("the name is valid");
        let ops = vec![Op::Create {
            parent: NodeId::ROOT,
            name,
            node: Box::new(node),
        }];
        catalog
            .commit(Commit {
                at: Timestamp(1),
                op_id: None,
                preconditions: Vec::new(),
                ops,
                durability: Durability::Process,
            })
            .expect("the change is committed");
    }
    let (id, bytes) = page.expect("the long file has one");
    flip_bit(folder.path(), &noise(99, 400)[..64], 0);
    assert_eq!(
        store
            .scrub(&mut |_| ())
            .expect("the store can be scrubbed")
            .damaged,
        [ChunkId::from_body(&noise(99, 400))]
    );
    let collect = || store.collect(|mark| catalog.mark(&*store, |id| mark(id)), &mut |_| ());
    assert_eq!(
        collect().expect("the garbage is collected").chunks,
        0,
        "damaged bodies are not pages"
    );
    store.checkpoint().expect("the index is written");
    // Damage the page's payload. Find it through the id in the preceding header, which works
    // whether or not the payload is compressed.
    flip_bit(folder.path(), &id.0, 60);
    assert!(
        collect().is_err(),
        "damage that no scrub has confirmed may be in memory only"
    );
    assert_eq!(
        store
            .scrub(&mut |_| ())
            .expect("the store can be scrubbed")
            .damaged,
        [ChunkId::from_body(&noise(99, 400)), id]
    );
    let collected = collect().expect("the garbage is collected");
    assert_eq!(
        (collected.chunks, collected.unreadable_pages),
        (0, 1),
        "chunks of an unreadable page may be in use"
    );
    trace.fail(IoOperation::Read, 0, 1, 5);
    assert_eq!(
        collect()
            .expect("an unreadable disk does not stop it either")
            .unreadable_pages,
        1
    );
    trace.clear_faults();
    // Undo the damage, as if it had been caused by a bad cable.
    flip_bit(folder.path(), &id.0, 60);
    flip_bit(folder.path(), &noise(99, 400)[1..64], -1);
    assert_eq!(
        store
            .scrub(&mut |_| ())
            .expect("the store can be scrubbed")
            .damaged,
        []
    );
    let collected = collect().expect("the garbage is collected");
    assert_eq!((collected.chunks, collected.unreadable_pages), (0, 0));
    assert!(
        (0..100).all(|i| store.get(&ChunkId::from_body(&noise(i, 400))).is_ok()),
        "the file is readable"
    );
    assert_eq!(store.get(&id).expect("the chunk is repaired"), bytes);
}

#[test]
fn scrub_rewrites_a_chunk_with_a_damaged_header() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let store = open(folder.path());
    fill(&store, 150);
    let digest = store.digest().expect("the index is readable");
    flip_bit(folder.path(), &noise(70, 10_000)[..64], -60);
    let scrubbed = store.scrub(&mut |_| ()).expect("the store can be scrubbed");
    assert_eq!(
        (
            scrubbed.chunks,
            scrubbed.damaged.len(),
            scrubbed.damaged_records
        ),
        (150, 0, 1)
    );
    assert_ne!(
        store.digest().expect("the index is readable"),
        digest,
        "the chunk has moved"
    );
    store.close().expect("the store is closed");
    drop(store);
    fs::remove_dir_all(folder.path().join("index")).expect("the folder is deleted");
    let store = open(folder.path());
    for i in 0..150 {
        assert!(
            store.get(&ChunkId::from_body(&noise(i, 10_000))).is_ok(),
            "chunk {i}"
        );
        assert_eq!(value(&store, &format!("nkey{i:04}")), Some(noise(i, 200)));
    }
}

#[test]
fn damaged_header_loses_only_its_own_record() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let store = open(folder.path());
    fill(&store, 150);
    store.close().expect("the store is closed");
    drop(store);
    flip_bit(folder.path(), &noise(70, 10_000)[..64], -60);
    fs::remove_dir_all(folder.path().join("index")).expect("the folder is deleted");
    let store = open(folder.path());
    for i in 0..150 {
        assert_eq!(
            store.get(&ChunkId::from_body(&noise(i, 10_000))).is_ok(),
            i != 70,
            "chunk {i}"
        );
        assert_eq!(value(&store, &format!("nkey{i:04}")), Some(noise(i, 200)));
    }
}

#[test]
fn encrypted_store_needs_its_key_and_leaks_no_plaintext() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let settings = LogSettings {
        segment_bytes: 8 << 20,
        ..SMALL
    };
    let open_with_key = |key: Option<[u8; 32]>| {
        LogStore::open(
            folder.path(),
            settings,
            &larder_store::log::LogDeps { key, ..log_deps() },
        )
    };
    let store = open_with_key(Some([1; 32])).expect("the store opens");
    let text = b"the quick brown fox ".repeat(1000);
    let id = put(&store, &text);
    fill(&store, 50);
    set(&store, "nsecret", Some(b"plain secret"));
    set(&store, "xlong", Some(&b"long secret ".repeat(1000)));
    drop(store);
    for wrong in [None, Some([2; 32])] {
        assert_eq!(
            open_with_key(wrong)
                .err()
                .expect("the call is rejected")
                .kind(),
            ErrorKind::Denied
        );
    }
    for needle in [
        &b"quick brown"[..],
        b"plain secret",
        b"long secret",
        &noise(3, 10_000)[..32],
    ] {
        for file in files(folder.path()) {
            let bytes = fs::read(&file).expect("the file is read");
            let is_visible = bytes.windows(needle.len()).any(|window| window == needle);
            assert!(!is_visible, "{} contains plaintext", file.display());
        }
    }
    fs::remove_dir_all(folder.path().join("index")).expect("the folder is deleted");
    let store = open_with_key(Some([1; 32])).expect("the store opens");
    assert_eq!(store.get(&id).expect("chunk exists"), text);
    assert_eq!(value(&store, "xlong"), Some(b"long secret ".repeat(1000)));
    assert_eq!(
        value(&store, "nsecret").as_deref(),
        Some(&b"plain secret"[..])
    );
    assert!(
        store
            .scrub(&mut |_| ())
            .expect("the store can be scrubbed")
            .damaged
            .is_empty()
    );
}

/// Returns a store whose index does not fit into its cache.
fn open_with_large_index(folder: &Path) -> Arc<LogStore> {
    // Use a small cache, so that reads hit the files. Prevent further checkpoints, because the
    // merge after a checkpoint would replace the files.
    let settings = LogSettings {
        index_cache_bytes: 256 << 10,
        ..MANUAL_CHECKPOINTS
    };
    let store = LogStore::open(folder, settings, &log_deps()).expect("the store opens");
    for i in 0..reduced(20_000) {
        set(&store, &format!("nkey{i:05}"), Some(&noise(i, 200)));
    }
    store.checkpoint().expect("the index is written");
    store
}

#[test]
fn index_that_fails_while_in_use_is_rebuilt() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let store = open_with_large_index(folder.path());
    corrupt_index(folder.path());
    let mut failed = 0;
    for i in 0..reduced(20_000) {
        let key = format!("nkey{i:05}");
        let mut found = store.kv().get(key.as_bytes());
        while let Err(error) = found {
            assert!(
                matches!(error.kind(), ErrorKind::Corrupt | ErrorKind::Unavailable),
                "{error}"
            );
            failed += 1;
            std::thread::yield_now();
            found = store.kv().get(key.as_bytes());
        }
        assert_eq!(
            found.expect("the loop ended with a value"),
            Some(noise(i, 200)),
            "{key}"
        );
    }
    assert!(failed > 0, "the files were read");
}

#[test]
fn failed_index_is_rebuilt_by_the_next_start() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let store = open_with_large_index(folder.path());
    let mut good = Vec::new();
    // Corrupt the index inside a garbage collection, because the store does not rebuild its index
    // while one is running.
    let collected = store.collect(
        |_| {
            good = corrupt_index(folder.path());
            (0..reduced(20_000))
                .try_for_each(|i| store.kv().get(format!("nkey{i:05}").as_bytes()).map(drop))
                .map(|()| 0)
        },
        &mut |_| (),
    );
    assert_eq!(
        collected.expect_err("the files were read").kind(),
        ErrorKind::Corrupt
    );
    drop(store);
    // The files look intact again, but the store may have written to the index while they were
    // damaged.
    let files_remain = restore_index(&good);
    let store = open(folder.path());
    assert!(store.was_rebuilt() || !files_remain);
    assert!(
        (0..reduced(20_000)).all(|i| value(&store, &format!("nkey{i:05}")) == Some(noise(i, 200)))
    );
}

#[test]
fn a_damaged_attribute_is_listed_and_can_be_replaced() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let store = open(folder.path());
    let catalog = KvCatalog::open(store.kv(), Timestamp(0), (0, 0)).expect("the catalog opens");
    let set = |name: &[u8], value: &[u8]| {
        let mode = XattrMode::Any;
        let op = Op::SetXattr {
            node: NodeId::ROOT,
            name: name.to_vec(),
            value: Some(value.to_vec()),
            mode,
        };
        let durability = Durability::Process;
        let commit = Commit {
            at: Timestamp(1),
            op_id: None,
            preconditions: Vec::new(),
            ops: vec![op],
            durability,
        };
        catalog.commit(commit).expect("the attribute is set");
    };
    let read = || {
        catalog
            .xattr(NodeId::ROOT, b"user.a")
            .map_err(|error| error.kind())
    };
    // Values this long are stored outside the index.
    let long = noise(1, 5000);
    set(b"user.a", &long);
    set(b"user.b", b"short");
    flip_bit(folder.path(), &long[..64], 4000);
    assert_eq!(read(), Err(ErrorKind::Corrupt));
    let names = catalog
        .xattrs(NodeId::ROOT)
        .expect("the names are readable");
    assert_eq!(names, [b"user.a", b"user.b"]);
    set(b"user.a", b"new");
    assert_eq!(read(), Ok(b"new".to_vec()));
}

#[test]
fn damaged_chunks_are_not_returned_in_compressed_form() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let store = open(folder.path());
    let pattern = noise(1, 1000);
    let body = pattern.repeat(20);
    let [id, plain] = [&body, &noise(2, 20_000)].map(|body| put(&store, body));
    assert_eq!(
        [id, plain].map(|id| store.is_compressed(&id)),
        [true, false]
    );
    assert_eq!(
        store.get_compressed(&plain).expect("the store is readable"),
        None
    );
    let compressed = store
        .get_compressed(&id)
        .expect("the store is readable")
        .expect("it is compressed");
    assert!(
        larder_store::compression::decompress(&compressed, body.len()).expect("it is valid")
            == body
    );
    // zstd does not notice a damaged literal.
    flip_bit(folder.path(), &pattern[..64], 10);
    assert_eq!(
        store
            .get_compressed(&id)
            .expect_err("the hash differs")
            .kind(),
        ErrorKind::Corrupt
    );
}
