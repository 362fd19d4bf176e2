//! Tests concurrent use of one file, and changes during a commit.

use super::world::{Backend, RDONLY, RDWR, ROOT, World, name, noise};
use larder_core::Timestamp;
use larder_store::catalog::Attrs;
use larder_testkit::reduced;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

const RECORD_BYTES: usize = 1000;
const RECORDS: u64 = 400;
/// The number of files to create while another thread saves all files.
const FILES: u32 = 500;

#[test]
fn bytes_written_during_a_commit_are_not_lost() {
    let world = World::new(Backend::Memory);
    let (_, handle) = world.create("file");
    let mut expected = noise(1, 3_000_000);
    world
        .mount
        .write(handle, 0, &expected)
        .expect("the file is written");
    thread::scope(|scope| {
        world.chunks.close_gate();
        let commit = scope.spawn(|| world.mount.fsync(handle));
        world.chunks.wait_for_blocked_writer();
        for (at, len) in [(5, 10), (2_500_000, 20), (2_999_999, 100)] {
            let bytes = noise(at, len);
            world
                .mount
                .write(handle, at, &bytes)
                .expect("a write does not wait for the commit");
            let end = at as usize + len;
            expected.resize(expected.len().max(end), 0);
            expected[at as usize..end].copy_from_slice(&bytes);
        }
        assert!(
            world.read_all(handle) == expected,
            "a read does not wait either"
        );
        world.chunks.open_gate();
        commit
            .join()
            .expect("no panic")
            .expect("the change is published");
    });
    assert!(world.read_all(handle) == expected);
    assert_eq!(
        world.committed("file").expect("file is committed").len(),
        3_000_000,
        "the commit contains only earlier writes"
    );
    world.mount.flush(handle).expect("the file is published");
    assert!(world.committed("file").expect("file is committed") == expected);
}

#[test]
fn a_truncation_during_a_commit_is_kept() {
    let world = World::new(Backend::Memory);
    let (id, handle) = world.create("file");
    let bytes = noise(1, 3_000_000);
    world
        .mount
        .write(handle, 0, &bytes)
        .expect("the file is written");
    world.mount.flush(handle).expect("the file is published");
    world
        .mount
        .write(handle, 100, b"change")
        .expect("the file is written");
    thread::scope(|scope| {
        world.chunks.close_gate();
        let commit = scope.spawn(|| world.mount.flush(handle));
        world.chunks.wait_for_blocked_writer();
        for size in [50, 200] {
            let result = world.mount.set_size(&world.actor, id, size, Some(handle));
            result.expect("the file is truncated");
        }
        world.chunks.open_gate();
        commit
            .join()
            .expect("no panic")
            .expect("the change is published");
    });
    let expected = [&bytes[..50], &[0; 150]].concat();
    assert!(world.read_all(handle) == expected);
    world.mount.flush(handle).expect("the file is published");
    assert!(world.committed("file").expect("file is committed") == expected);
}

#[test]
fn chmod_of_a_new_file_does_not_wait_for_its_commit() {
    let world = World::new(Backend::Memory);
    let (id, handle) = world.create("file");
    world
        .mount
        .write(handle, 0, &noise(1, 3_000_000))
        .expect("the file is written");
    let attrs = Attrs {
        mode: Some(0o600),
        ..Attrs::default()
    };
    thread::scope(|scope| {
        world.chunks.close_gate();
        let commit = scope.spawn(|| world.mount.flush(handle));
        world.chunks.wait_for_blocked_writer();
        let result = world.mount.set_attrs(&world.actor, id, attrs);
        result.expect("a new mode does not wait for the commit");
        world.chunks.open_gate();
        commit
            .join()
            .expect("no panic")
            .expect("the file is published");
    });
    assert_eq!(
        world
            .drive
            .node(id)
            .expect("other frontends see the file")
            .mode,
        0o600
    );
}

#[test]
fn files_saved_while_they_are_created_get_their_mode() {
    let world = World::new(Backend::Memory);
    let attrs = Attrs {
        mode: Some(0o600),
        ..Attrs::default()
    };
    thread::scope(|scope| {
        let creating = scope.spawn(|| {
            for number in 0..FILES {
                let (id, handle) = world.create(&number.to_string());
                world
                    .mount
                    .set_attrs(&world.actor, id, attrs)
                    .expect("the mode is set");
                world.mount.release(handle).expect("the file is published");
                assert_eq!(
                    world.drive.node(id).expect("node exists").mode,
                    0o600,
                    "file {number}"
                );
            }
        });
        while !creating.is_finished() {
            world.mount.sync_all().expect("the files are published");
        }
        creating.join().expect("each file has its mode");
    });
}

#[test]
fn failed_commit_keeps_its_changes() {
    let world = World::new(Backend::Memory);
    let (_, handle) = world.create("file");
    let mut expected = noise(1, 200_000);
    world
        .mount
        .write(handle, 0, &expected)
        .expect("the file is written");
    world.mount.flush(handle).expect("the file is published");
    world
        .mount
        .write(handle, 1000, &[1; 5000])
        .expect("the file is written");
    expected[1000..6000].fill(1);
    world.chunks.full.store(true, Ordering::Release);
    thread::scope(|scope| {
        world.chunks.close_gate();
        let commit = scope.spawn(|| world.mount.flush(handle));
        world.chunks.wait_for_blocked_writer();
        world
            .mount
            .write(handle, 3000, &[2; 5000])
            .expect("the file is written");
        expected[3000..8000].fill(2);
        world.chunks.open_gate();
        assert!(commit.join().expect("no panic").is_err());
    });
    assert!(world.read_all(handle) == expected);
    world.chunks.full.store(false, Ordering::Release);
    world.mount.flush(handle).expect("the file is published");
    assert!(world.committed("file").expect("file is committed") == expected);
}

/// Runs `work` on a thread with this name, for [`super::faults::FaultyChunks::block_thread`].
fn spawn_named<'scope, T: Send + 'scope>(
    scope: &'scope thread::Scope<'scope, '_>,
    name: &str,
    work: impl FnOnce() -> T + Send + 'scope,
) -> thread::ScopedJoinHandle<'scope, T> {
    thread::Builder::new()
        .name(name.to_owned())
        .spawn_scoped(scope, work)
        .expect("thread was started")
}

#[test]
fn a_commit_during_chunking_leaves_the_block_to_its_writer() {
    let world = World::new(Backend::Memory);
    let block = noise(1, 3 << 20);
    let chunks = &world.chunks;
    chunks.block_thread("larder-cut");
    for other in 0..5 {
        let (_, handle) = world.create(&format!("other{other}"));
        world
            .mount
            .write(handle, 0, &block)
            .expect("the file is written");
        // The worker holds the first block, and the other blocks fill its queue.
        chunks.wait_until_blocked("larder-cut");
    }
    let (_, handle) = world.create("file");
    let filled = 3_000_000;
    world
        .mount
        .write(handle, 0, &block[..filled])
        .expect("the file is written");
    thread::scope(|scope| {
        ["committer", "writer"]
            .into_iter()
            .for_each(|name| chunks.block_thread(name));
        let commit = spawn_named(scope, "committer", || world.mount.fsync(handle));
        chunks.wait_until_blocked("committer");
        let write = spawn_named(scope, "writer", || {
            world.mount.write(handle, filled as u64, &block[filled..])
        });
        chunks.wait_until_blocked("writer");
        chunks.release_thread("committer");
        commit
            .join()
            .expect("no panic")
            .expect("the change is published");
        chunks.release_thread("writer");
        chunks.release_thread("larder-cut");
        write
            .join()
            .expect("no panic")
            .expect("the file is written");
    });
    assert!(world.read_all(handle) == block);
    world
        .mount
        .write(handle, block.len() as u64, b"more")
        .expect("the file is written");
    world.mount.flush(handle).expect("the file is published");
    assert!(world.committed("file").expect("file is committed") == [&block[..], b"more"].concat());
}

#[test]
fn a_file_removed_during_a_commit_stays_readable() {
    let world = World::new(Backend::Memory);
    let (_, handle) = world.create("draft");
    let bytes = noise(1, 3_000_000);
    world
        .mount
        .write(handle, 0, &bytes)
        .expect("the file is written");
    thread::scope(|scope| {
        world.chunks.close_gate();
        let commit = scope.spawn(|| world.mount.fsync(handle));
        world.chunks.wait_for_blocked_writer();
        world
            .mount
            .unlink(&world.actor, ROOT, &name("draft"))
            .expect("the name is removed");
        world.chunks.open_gate();
        commit
            .join()
            .expect("no panic")
            .expect("there is nothing to publish");
    });
    world.chunks.memory.sweep(|_| false);
    assert!(world.read_all(handle) == bytes);
    world.mount.release(handle).expect("the handle is released");
}

#[test]
fn a_copy_protects_its_source_chunks_from_the_start() {
    let world = World::new(Backend::Memory);
    let bytes = noise(1, 3 << 20);
    let (from_id, from) = world.create("from");
    world
        .mount
        .write(from, 0, &bytes)
        .expect("the file is written");
    world
        .mount
        .set_size(&world.actor, from_id, 2 << 20, Some(from))
        .expect("the file is truncated");
    let (_, to) = world.create("to");
    thread::scope(|scope| {
        world.chunks.block_thread("larder-cut");
        // The copy has to wait for this block.
        world
            .mount
            .write(to, 0, &noise(2, 3 << 20))
            .expect("the file is written");
        world.chunks.wait_until_blocked("larder-cut");
        let (done, done_receiver) = std::sync::mpsc::channel();
        let mount = &world.mount;
        scope.spawn(move || done.send(mount.copy_range(from.at(0), to.at(4 << 20), 1 << 20)));
        let _ = done_receiver.recv_timeout(std::time::Duration::from_millis(100));
        let truncated = world.mount.set_size(&world.actor, from_id, 0, Some(from));
        truncated.expect("the file is truncated");
        world.mount.flush(from).expect("the file is published");
        world.chunks.memory.sweep(|_| false);
        world.chunks.release_thread("larder-cut");
        let copied = done_receiver
            .recv()
            .expect("the copy finishes")
            .expect("the range is copied");
        assert_eq!(
            world.read(to, 4 << 20, copied as usize),
            bytes[..copied as usize]
        );
    });
}

#[test]
fn explicit_times_set_during_a_commit_survive() {
    let world = World::new(Backend::Memory);
    let (id, handle) = world.create("file");
    world
        .mount
        .write(handle, 0, b"bytes")
        .expect("the file is written");
    thread::scope(|scope| {
        world.chunks.close_gate();
        let commit = scope.spawn(|| world.mount.flush(handle));
        world.chunks.wait_for_blocked_writer();
        let (done, done_receiver) = std::sync::mpsc::channel();
        let world = &world;
        scope.spawn(move || {
            let attrs = Attrs {
                mtime: Some(Timestamp(7)),
                ..Attrs::default()
            };
            world
                .mount
                .set_attrs(&world.actor, id, attrs)
                .expect("the attributes are set");
            let _ = done.send(());
        });
        // `set_attrs` may block until the commit finishes.
        let _ = done_receiver.recv_timeout(std::time::Duration::from_millis(100));
        world.chunks.open_gate();
        commit
            .join()
            .expect("no panic")
            .expect("the change is published");
    });
    assert_eq!(
        world.mount.node(id).expect("node exists").mtime,
        Timestamp(7)
    );
    world.mount.release(handle).expect("the handle is released");
    assert_eq!(
        world.drive.node(id).expect("the node exists").mtime,
        Timestamp(7)
    );
}

#[test]
fn a_truncation_during_the_last_close_is_published() {
    let world = World::new(Backend::Memory);
    let id = world
        .put("file", b"0123456789")
        .expect("the content is stored");
    for round in 0..reduced(500) {
        let size = 1 + round % 9;
        let handle = world.open(id, RDWR);
        world
            .mount
            .write(handle, 0, b"0123456789")
            .expect("the file is written");
        world.mount.flush(handle).expect("the file is published");
        thread::scope(|scope| {
            let world = &world;
            scope.spawn(move || world.mount.release(handle).expect("the handle is released"));
            let result = world.mount.set_size(&world.actor, id, size, None);
            result.expect("the file is truncated");
        });
        assert_eq!(
            world.committed("file").expect("file is committed").len() as u64,
            size,
            "round {round}"
        );
        assert!(!world.drive.files_in_use().is_busy(id));
    }
}

/// Returns a record that repeats its writer and number throughout.
fn record(writer: u64, number: u64) -> Vec<u8> {
    [writer.to_le_bytes(), number.to_le_bytes()]
        .concat()
        .repeat(RECORD_BYTES / 16 + 1)[..RECORD_BYTES]
        .to_vec()
}

fn parse_record(record: &[u8]) -> (u64, u64) {
    let number =
        |from: usize| u64::from_le_bytes(record[from..from + 8].try_into().expect("8 bytes"));
    (number(0), number(8))
}

#[test]
fn concurrent_appends_are_atomic() {
    let appends = reduced(RECORDS);
    for backend in [Backend::Memory, Backend::Log] {
        let world = World::new(backend);
        let (id, handle) = world.create("log");
        let done = AtomicBool::new(false);
        thread::scope(|scope| {
            let writers: Vec<_> = (0..4)
                .map(|writer| {
                    let world = &world;
                    scope.spawn(move || {
                        let handle = world.open(id, RDWR);
                        for number in 0..appends {
                            // Some appends are longer than the unused part of the stream's block.
                            let repeats = if number % 50 == 0 { 900 } else { 1 };
                            let bytes = record(writer, number).repeat(repeats);
                            world
                                .mount
                                .append(handle, &bytes)
                                .expect("the file is written");
                        }
                        world.mount.release(handle).expect("the handle is released");
                    })
                })
                .collect();
            scope.spawn(|| {
                while !done.load(Ordering::Acquire) {
                    world.mount.fsync(handle).expect("the file is published");
                }
            });
            let reader = scope.spawn(|| {
                let handle = world.open(id, RDONLY);
                while !done.load(Ordering::Acquire) {
                    let bytes = world.read_all(handle);
                    let (records, rest) = bytes.as_chunks::<RECORD_BYTES>();
                    assert!(
                        records
                            .iter()
                            .all(|r| r[..] == record(parse_record(r).0, parse_record(r).1)),
                        "a torn record"
                    );
                    assert!(rest.is_empty(), "half a record");
                }
            });
            writers
                .into_iter()
                .for_each(|writer| writer.join().expect("no panic"));
            done.store(true, Ordering::Release);
            reader.join().expect("no panic");
        });
        let bytes = world.read_all(handle);
        let mut last = [None; 4];
        let mut count = 0;
        for r in bytes.chunks(RECORD_BYTES) {
            let (writer, number) = parse_record(r);
            assert_eq!(r, record(writer, number));
            assert!(last[writer as usize] <= Some(number), "in order");
            last[writer as usize] = Some(number);
            count += 1;
        }
        assert_eq!(count, 4 * (appends + appends.div_ceil(50) * 899));
        world.mount.flush(handle).expect("the file is published");
        assert!(world.committed("log").expect("file is committed") == bytes);
    }
}

#[test]
#[ignore = "slow; tests/run runs it"]
fn writers_in_separate_ranges_do_not_interfere() {
    for backend in [Backend::Memory, Backend::Log] {
        let world = World::new(backend);
        let (id, handle) = world.create("file");
        let range_len = 1_500_000;
        thread::scope(|scope| {
            for writer in 0..4u64 {
                let world = &world;
                scope.spawn(move || {
                    let handle = world.open(id, RDWR);
                    for round in 0..6 {
                        let bytes = noise(writer * 100 + round, range_len);
                        let at = writer * range_len as u64;
                        let step = [4096, 100_000, 999, 1 << 20, 65_536, 7000][round as usize];
                        for (i, part) in bytes.chunks(step).enumerate() {
                            world
                                .mount
                                .write(handle, at + (i * step) as u64, part)
                                .expect("the file is written");
                        }
                        assert!(
                            world.read(handle, at, range_len) == bytes,
                            "writer {writer} round {round}"
                        );
                        world.mount.flush(handle).expect("the file is published");
                        assert!(
                            world.read(handle, at, range_len) == bytes,
                            "writer {writer} round {round}"
                        );
                    }
                    world.mount.release(handle).expect("the handle is released");
                });
            }
        });
        let expected = [0, 1, 2, 3]
            .map(|writer| noise(writer * 100 + 5, range_len))
            .concat();
        assert!(world.read_all(handle) == expected);
        world.mount.flush(handle).expect("the file is published");
        assert!(world.committed("file").expect("file is committed") == expected);
    }
}

#[test]
fn files_open_and_close_under_load_from_another_frontend() {
    let world = World::new(Backend::Memory);
    let id = world
        .put("file", &noise(0, 100_000))
        .expect("the content is stored");
    let done = AtomicBool::new(false);
    thread::scope(|scope| {
        let readers: Vec<_> = (0..3)
            .map(|_| {
                scope.spawn(|| {
                    while !done.load(Ordering::Acquire) {
                        let handle = world.open(id, RDONLY);
                        let bytes = world.read_all(handle);
                        assert!(
                            (0..200).any(|version| bytes == noise(version, 100_000)),
                            "a mixed version"
                        );
                        world.mount.release(handle).expect("the handle is released");
                    }
                })
            })
            .collect();
        for version in 1..200 {
            world
                .put("file", &noise(version, 100_000))
                .expect("the content is stored");
        }
        done.store(true, Ordering::Release);
        readers
            .into_iter()
            .for_each(|reader| reader.join().expect("no panic"));
    });
    let handle = world.open(id, RDONLY);
    assert!(world.read_all(handle) == noise(199, 100_000));
}
