//! Tests how closes, copies, other frontends and full disks affect open files.

use super::world::{Backend, RDONLY, RDWR, ROOT, World, name, noise};
use larder_core::{ErrorKind, MINUTE_NS, Node, Timestamp};
use larder_drive::{Actor, CommitEvent, MakeKind, OpenFlags, RenameFlags};
use larder_store::catalog::Attrs;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

const MIB: u64 = 1 << 20;

fn world() -> World {
    World::new(Backend::Memory)
}

#[test]
fn history_records_the_writing_user() {
    let world = world();
    let [anna, ben] = [1000, 1001].map(|uid| Actor::for_mount(world.mount.number(), uid, uid));
    let (node, created) = world
        .mount
        .create(&anna, (ROOT, name("file")), 0o666, RDWR)
        .expect("the file is created");
    let author_after = |handle, bytes: &[u8]| {
        world
            .mount
            .write(handle, 0, bytes)
            .expect("the file is written");
        world.mount.release(handle).expect("the file is published");
        let node = world
            .drive
            .catalog()
            .node(node.id)
            .expect("the file exists");
        world
            .drive
            .history()
            .last_author(&node)
            .expect("the authors are readable")
            .user
    };
    assert_eq!(author_after(created, b"1").as_deref(), Some("uid 1000"));
    let opened = world
        .mount
        .open(&ben, node.id, RDWR)
        .expect("the file is opened");
    // A reader is not an author.
    world
        .mount
        .open(&anna, node.id, RDONLY)
        .expect("the file is opened");
    assert_eq!(author_after(opened, b"2").as_deref(), Some("uid 1001"));
}

#[test]
fn copying_a_range_reuses_chunks() {
    let world = world();
    let bytes = noise(3, 32 << 20);
    let (_, from) = world.create("from");
    world
        .mount
        .write(from, 0, &bytes)
        .expect("the file is written");
    world.mount.flush(from).expect("the file is published");
    let (_, before) = world.chunks.size();
    let (_, whole) = world.create("whole");
    assert_eq!(
        world
            .mount
            .copy_range(from.at(0), whole.at(0), u64::MAX >> 2)
            .expect("the range is copied"),
        32 * MIB
    );
    world.mount.flush(whole).expect("the file is published");
    assert_eq!(world.chunks.size().1, before, "no new chunks");
    let (_, part) = world.create("part");
    world
        .mount
        .copy_range(from.at(5_000_001), part.at(7), 20 * MIB)
        .expect("the range is copied");
    world.mount.flush(part).expect("the file is published");
    assert!(
        world.chunks.size().1 - before < 3 * MIB,
        "only the edges are new"
    );
    assert_eq!(
        world.read(part, 7, 20 << 20),
        bytes[5_000_001..5_000_001 + (20 << 20)]
    );
    let overlapping = world.mount.copy_range(part.at(0), part.at(5), 10);
    assert_eq!(
        overlapping.expect_err("the ranges overlap").kind(),
        ErrorKind::Invalid
    );
}

#[test]
fn a_draft_is_published_before_it_is_renamed_or_linked() {
    let world = world();
    world.put("target", b"old").expect("the content is stored");
    let (id, handle) = world.create("draft");
    world
        .mount
        .write(handle, 0, b"new")
        .expect("the file is written");
    let from = (ROOT, name("draft"));
    let to = (ROOT, name("target"));
    world
        .mount
        .rename(&world.actor, from, to, RenameFlags::Replace)
        .expect("the file is renamed");
    assert_eq!(
        world.committed("target").expect("target always exists"),
        b"new"
    );
    let (other, _) = world.create("other");
    world
        .mount
        .link(&world.actor, other, ROOT, name("second"))
        .expect("the link is created");
    assert_eq!(
        world.committed("second").expect("the change is published"),
        b""
    );
    assert_eq!(
        world.mount.node(id).expect("node exists").name,
        Some(name("target"))
    );
}

#[test]
fn attributes_of_a_new_file_are_stored_with_its_content() {
    let world = world();
    let (id, handle) = world.create("file");
    let commits = Arc::new(AtomicUsize::new(0));
    let counter = commits.clone();
    let count = move |_: &CommitEvent<'_>| {
        counter.fetch_add(1, Ordering::Relaxed);
    };
    let _subscription = world.drive.subscribers().subscribe(Box::new(count), None);
    let set = |attrs| {
        world
            .mount
            .set_attrs(&world.actor, id, attrs)
            .expect("the attributes are set")
    };
    set(Attrs {
        mode: Some(0o600),
        uid: Some(7),
        ..Attrs::default()
    });
    let shown = set(Attrs {
        mode: Some(0o640),
        mtime: Some(Timestamp(5)),
        ..Attrs::default()
    });
    let attrs = |node: &Node| (node.mode, node.uid, node.mtime);
    assert_eq!(
        (attrs(&shown), commits.load(Ordering::Relaxed)),
        ((0o640, 7, Timestamp(5)), 0)
    );
    assert_eq!(
        world
            .mount
            .lookup(ROOT, &name("file"))
            .expect("name exists"),
        shown
    );
    world.mount.release(handle).expect("the file is published");
    let stored = world.drive.node(id).expect("other frontends see it");
    assert_eq!(
        (attrs(&stored), commits.load(Ordering::Relaxed)),
        ((0o640, 7, Timestamp(5)), 1)
    );
    set(Attrs {
        mode: Some(0o600),
        ..Attrs::default()
    });
    assert_eq!(
        world.drive.node(id).expect("file exists").mode,
        0o600,
        "later changes are committed immediately"
    );
}

#[test]
fn a_removed_new_file_keeps_its_attributes() {
    let world = world();
    let (id, handle) = world.create("file");
    let set = |attrs| {
        world
            .mount
            .set_attrs(&world.actor, id, attrs)
            .expect("the attributes are set")
    };
    set(Attrs {
        uid: Some(7),
        ..Attrs::default()
    });
    world
        .mount
        .unlink(&world.actor, ROOT, &name("file"))
        .expect("the name is removed");
    let node = set(Attrs {
        mode: Some(0o600),
        mtime: Some(Timestamp(5)),
        ..Attrs::default()
    });
    assert_eq!(
        (node.mode, node.uid, node.mtime, node.nlink),
        (0o600, 7, Timestamp(5), 0)
    );
    assert_eq!(world.mount.node(id).expect("the file is open"), node);
    world.mount.release(handle).expect("the handle is released");
}

#[test]
fn contents_synced_within_a_minute_are_not_kept_as_versions() {
    let world = world();
    let id = world
        .put("database", b"from before")
        .expect("the content is stored");
    let handle = world.open(id, RDWR);
    let write = |text: &str| assert!(world.mount.write(handle, 0, text.as_bytes()).is_ok());
    let sync = |text: &str| {
        write(text);
        world.mount.fsync(handle).expect("the file is synced");
    };
    let versions = || -> Vec<Vec<u8>> {
        let versions = world
            .drive
            .catalog()
            .versions(id)
            .expect("versions are readable");
        let read = |node| {
            let reader = world.drive.reader(&node).expect("node is a file");
            reader
                .read(0, usize::MAX)
                .expect("the file is read")
                .to_vec()
        };
        versions
            .into_iter()
            .map(|version| read(version.node))
            .collect()
    };
    (0..10).for_each(|number| sync(&format!("transaction {number}")));
    assert_eq!(versions(), [b"from before"]);
    // A close by any writer makes the version final, even through another handle.
    let other = world.open(id, RDWR);
    world
        .mount
        .flush(other)
        .and_then(|()| world.mount.release(other))
        .expect("the file is closed");
    sync("transaction A");
    assert_eq!(versions()[1..], [b"transaction 9"]);
    // A version that has been current for a minute is kept in the history.
    world.clock.advance(MINUTE_NS);
    sync("transaction B");
    assert_eq!(versions()[2..], [b"transaction A"]);
    sync("transaction C");
    write("transaction D");
    world.mount.release(handle).expect("the file is published");
    assert_eq!(versions().len(), 3);
    assert_eq!(
        world.committed("database").expect("file is committed"),
        b"transaction D"
    );
}

#[test]
fn children_inherit_the_group_of_a_set_gid_folder() {
    let world = world();
    let mount = &world.mount;
    let folder = mount
        .make(&world.actor, (ROOT, name("team")), MakeKind::Folder, 0o775)
        .expect("node was created");
    let attrs = Attrs {
        gid: Some(50),
        mode: Some(0o2775),
        ..Attrs::default()
    };
    mount
        .set_attrs(&world.actor, folder.id, attrs)
        .expect("the attributes are set");
    let (file, _) = mount
        .create(&world.actor, (folder.id, name("f")), 0o664, RDWR)
        .expect("file was created");
    let sub = mount
        .make(
            &world.actor,
            (folder.id, name("sub")),
            MakeKind::Folder,
            0o755,
        )
        .expect("node was created");
    assert_eq!(
        (file.gid, file.mode, sub.gid, sub.mode),
        (50, 0o664, 50, 0o2755)
    );
    assert_eq!(mount.node(folder.id).expect("node exists").nlink, 3);
}

#[test]
fn a_handle_keeps_its_version_and_the_next_one_gets_the_newest() {
    let world = world();
    let id = world.put("file", b"one").expect("the content is stored");
    let first = world.open(id, RDONLY);
    world
        .put("file", b"number two")
        .expect("the content is stored");
    let second = world.open(id, RDONLY);
    let writing = world.open(id, RDWR);
    let error = world.put("file", b"three").expect_err("open for writing");
    assert_eq!(error.kind(), ErrorKind::Locked);
    world
        .mount
        .write(writing, 0, b"NUMBER")
        .expect("the file is written");
    assert_eq!(
        world.read_all(second),
        b"NUMBER two",
        "written in the same mount"
    );
    world
        .mount
        .release(writing)
        .expect("the handle is released");
    world.put("file", b"three").expect("the content is stored");
    let third = world.open(id, RDONLY);
    let expected: [(_, &[u8]); 3] = [(first, b"one"), (second, b"NUMBER two"), (third, b"three")];
    for (handle, content) in expected {
        assert_eq!(world.read_all(handle), content);
        world.mount.release(handle).expect("the handle is closed");
    }
}

#[test]
fn only_one_mount_at_a_time_can_write_to_a_file() {
    let world = world();
    let second = world.drive.mount();
    let id = world.put("file", b"base").expect("the content is stored");
    let writer = world.open(id, RDWR);
    let rejected = second.open(&world.actor, id, RDWR);
    assert_eq!(
        rejected.map_err(|error| error.kind()),
        Err(ErrorKind::Locked)
    );

    world
        .mount
        .write(writer, 0, b"AAAA")
        .expect("the file is written");
    world.mount.release(writer).expect("the handle is closed");
    let writer = second
        .open(&world.actor, id, RDWR)
        .expect("the file is opened");
    second
        .write(writer, 4, b"BBBB")
        .expect("the file is written");
    second.flush(writer).expect("the file is published");
    assert_eq!(
        world.committed("file").expect("file is committed"),
        b"AAAABBBB"
    );
}

#[test]
fn a_full_store_loses_nothing() {
    let world = world();
    let (_, handle) = world.create("file");
    let bytes = noise(8, 20 << 20);
    world.chunks.full.store(true, Ordering::Release);
    let mut at = 0;
    let error = loop {
        match world.mount.write(
            handle,
            at as u64,
            &bytes[at..(at + 100_000).min(bytes.len())],
        ) {
            Ok(written) => at += written,
            Err(error) => break error,
        }
    };
    assert_eq!(error.kind(), ErrorKind::NoSpace);
    assert_eq!(
        world
            .mount
            .flush(handle)
            .expect_err("the disk is still full")
            .kind(),
        ErrorKind::NoSpace
    );
    assert_eq!(
        world.read_all(handle),
        bytes[..at],
        "all accepted bytes are readable"
    );
    world.chunks.full.store(false, Ordering::Release);
    world
        .mount
        .write(handle, at as u64, &bytes[at..])
        .expect("there is space again");
    world.mount.fsync(handle).expect("the file is published");
    assert_eq!(world.committed("file").expect("file is committed"), bytes);
}

#[test]
fn changes_that_cannot_be_saved_at_close_are_saved_later() {
    let world = world();
    let (id, handle) = world.create("file");
    world
        .mount
        .write(handle, 0, b"bytes")
        .expect("the file is written");
    world.chunks.full.store(true, Ordering::Release);
    assert!(world.mount.flush(handle).is_err() && world.mount.release(handle).is_err());
    let handle = world.open(id, RDONLY);
    assert_eq!(world.read_all(handle), b"bytes");
    world
        .mount
        .release(handle)
        .expect("a reader releases without an error");
    world.chunks.full.store(false, Ordering::Release);
    world.mount.sync_all().expect("the file is saved");
    assert_eq!(
        world.committed("file").expect("file is committed"),
        b"bytes"
    );
}

#[test]
fn truncating_without_a_handle_is_published_at_once() {
    let world = world();
    let id = world.put("file", b"12345").expect("the content is stored");
    world
        .mount
        .set_size(&world.actor, id, 2, None)
        .expect("the size is set");
    assert_eq!(
        world.mount.node(id).expect("the file exists").size_bytes(),
        2
    );
    assert_eq!(world.committed("file").expect("file is committed"), b"12");
    let handle = world.open(id, RDWR);
    world
        .mount
        .write(handle, 2, b"xyz")
        .expect("the file is written");
    world
        .mount
        .set_size(&world.actor, id, 4, None)
        .expect("the size is set");
    assert_eq!(world.read_all(handle), b"12xy");
    assert_eq!(
        world.committed("file").expect("file is committed"),
        b"12",
        "only the writer publishes"
    );
}

#[test]
fn opening_with_truncation_publishes_only_at_close() {
    let world = world();
    let id = world.put("file", b"old").expect("the content is stored");
    let handle = world.open(
        id,
        OpenFlags {
            truncate: true,
            ..RDWR
        },
    );
    assert_eq!(world.read_all(handle), b"");
    assert_eq!(world.committed("file").expect("file is committed"), b"old");
    world
        .mount
        .write(handle, 0, b"new")
        .expect("the file is written");
    world.mount.release(handle).expect("the handle is released");
    assert_eq!(world.committed("file").expect("file is committed"), b"new");
}

#[test]
fn an_fsync_without_changes_still_waits_for_the_disk() {
    let world = world();
    let (_, handle) = world.create("file");
    world.mount.flush(handle).expect("the file is published");
    let before = world.chunks.syncs.load(Ordering::Acquire);
    world.mount.fsync(handle).expect("the file is synced");
    world
        .mount
        .fsync_folder(ROOT)
        .expect("the folder is synced");
    assert_eq!(world.chunks.syncs.load(Ordering::Acquire), before + 2);
}

#[test]
#[ignore = "slow; tests/run runs it"]
fn many_growing_files_share_bounded_memory() {
    let world = world();
    let handles: Vec<_> = (0..150).map(|i| world.create(&format!("f{i}")).1).collect();
    for part in 0..3u64 {
        for (i, handle) in handles.iter().enumerate() {
            let bytes = noise(i as u64 * 10 + part, 300_000);
            world
                .mount
                .write(*handle, part * 300_000, &bytes)
                .expect("the file is written");
        }
    }
    for (i, handle) in handles.iter().enumerate() {
        world.mount.flush(*handle).expect("the file is published");
        let expected = [0, 1, 2]
            .map(|part| noise(i as u64 * 10 + part, 300_000))
            .concat();
        assert!(
            world
                .committed(&format!("f{i}"))
                .expect("file is committed")
                == expected,
            "file {i}"
        );
    }
}

#[test]
#[ignore = "slow; tests/run runs it"]
fn scattered_writes_use_bounded_memory() {
    let world = world();
    let (_, handle) = world.create("file");
    let mut expected = noise(1, 7_000_000);
    world
        .mount
        .write(handle, 0, &expected)
        .expect("the file is written");
    world.mount.flush(handle).expect("the file is published");
    for i in 0..70_000usize {
        let at = (i * 7919 % 70_000) * 100;
        expected[at..at + 4].copy_from_slice(&(i as u32).to_le_bytes());
        world
            .mount
            .write(handle, at as u64, &(i as u32).to_le_bytes())
            .expect("the file is written");
    }
    assert!(world.read_all(handle) == expected);
    world.mount.flush(handle).expect("the file is published");
    assert!(world.committed("file").expect("file is committed") == expected);
}

#[test]
fn garbage_collection_keeps_the_chunks_of_writers() {
    let world = world();
    let bytes = noise(4, 12 << 20);
    let (_, handle) = world.create("file");
    world
        .mount
        .write(handle, 0, &bytes)
        .expect("the file is written");
    world.chunks.memory.sweep(|_| false);
    assert!(world.read_all(handle) == bytes);
    world.mount.fsync(handle).expect("the file is published");
    let (_, copy) = world.create("copy");
    world
        .mount
        .copy_range(handle.at(0), copy.at(0), 12 * MIB)
        .expect("the range is copied");
    world
        .mount
        .unlink(&world.actor, ROOT, &name("file"))
        .expect("the name is removed");
    world.chunks.memory.sweep(|_| false);
    world.mount.fsync(copy).expect("the file is published");
    assert!(
        world.committed("copy").expect("file is committed") == bytes,
        "the copy holds its chunks"
    );
}

#[test]
fn appends_go_to_the_end_after_any_write() {
    let world = world();
    let (id, handle) = world.create("file");
    world
        .mount
        .write(handle, 0, b"0123456789")
        .expect("the file is written");
    let append = world.open(id, RDWR);
    world
        .mount
        .append(append, b"ab")
        .expect("the file is written");
    assert_eq!(world.read_all(handle), b"0123456789ab");
    let read_only = world.open(id, RDONLY);
    assert_eq!(
        world
            .mount
            .write(read_only, 0, b"x")
            .expect_err("the handle is read-only")
            .kind(),
        ErrorKind::Invalid
    );
}
