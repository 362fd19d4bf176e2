//! Tests the basic behavior of open files.

use super::world::{Backend, RDONLY, RDWR, ROOT, World, name, noise};
use larder_core::{ErrorKind, NodeContent, NodeKind, Timestamp};
use larder_drive::{Allocate, MakeKind, RenameFlags, Seek, Xattr};
use larder_store::catalog::{Attrs, XattrMode};

const MIB: u64 = 1 << 20;

fn world() -> World {
    World::new(Backend::Memory)
}

#[test]
fn a_new_file_is_hidden_from_other_frontends_until_it_is_closed() {
    let world = world();
    let (id, handle) = world.create("new");
    world
        .mount
        .write(handle, 0, b"bytes")
        .expect("the file is written");
    assert_eq!(
        world
            .committed("new")
            .expect_err("drafts are hidden")
            .kind(),
        ErrorKind::NotFound
    );
    assert_eq!(
        world
            .mount
            .lookup(ROOT, &name("new"))
            .expect("name exists")
            .id,
        id
    );
    world.mount.flush(handle).expect("the file is published");
    assert_eq!(
        world.committed("new").expect("the change is published"),
        b"bytes"
    );
}

#[test]
fn an_empty_file_is_published_too() {
    let world = world();
    let (_, handle) = world.create("empty");
    world.mount.release(handle).expect("the handle is released");
    assert_eq!(
        world.committed("empty").expect("the change is published"),
        b""
    );
}

#[test]
fn a_file_made_by_mknod_is_not_a_draft() {
    let world = world();
    let node = world
        .mount
        .make(&world.actor, (ROOT, name("made")), MakeKind::File, 0o600)
        .expect("node was created");
    assert!(!node.draft && node.kind == NodeKind::File);
    assert_eq!(world.committed("made").expect("file is committed"), b"");
}

#[test]
fn uncommitted_changes_are_lost_in_a_crash() {
    let mut world = world();
    let (id, handle) = world.create("file");
    world
        .mount
        .write(handle, 0, b"old")
        .expect("the file is written");
    world.mount.flush(handle).expect("the file is published");
    world
        .mount
        .write(handle, 0, &noise(1, 5 << 20))
        .expect("the file is written");
    world.crash();
    let handle = world.open(id, RDONLY);
    assert_eq!(world.read_all(handle), b"old");
}

#[test]
fn every_handle_sees_every_write_at_once() {
    let world = world();
    let (id, first) = world.create("file");
    let second = world.open(id, RDWR);
    world
        .mount
        .write(first, 0, b"hello")
        .expect("the file is written");
    assert_eq!(world.read(second, 1, 100), b"ello");
    world
        .mount
        .write(second, 4, b"p!")
        .expect("the file is written");
    assert_eq!(world.read_all(first), b"hellp!");
    assert_eq!(
        world
            .mount
            .lookup(ROOT, &name("file"))
            .expect("name exists")
            .size_bytes(),
        6
    );
}

#[test]
fn a_removed_file_exists_until_its_last_handle_closes() {
    let world = world();
    for publish in [false, true] {
        let (id, handle) = world.create("file");
        world
            .mount
            .write(handle, 0, b"bytes")
            .expect("the file is written");
        if publish {
            world.mount.flush(handle).expect("the file is published");
        }
        world
            .mount
            .unlink(&world.actor, ROOT, &name("file"))
            .expect("the name is removed");
        world
            .mount
            .write(handle, 5, b" and more")
            .expect("the file is written");
        assert_eq!(world.read_all(handle), b"bytes and more");
        let node = world.mount.node(id).expect("the file is open");
        assert_eq!((node.nlink, node.size_bytes()), (0, 14));
        let attrs = Attrs {
            mode: Some(0o400),
            ..Attrs::default()
        };
        world
            .mount
            .set_size(&world.actor, id, 3, Some(handle))
            .expect("the size is set");
        let node = world
            .mount
            .set_attrs(&world.actor, id, attrs)
            .expect("the attributes are set");
        assert_eq!((node.mode, node.size_bytes()), (0o400, 3));
        world
            .mount
            .fsync(handle)
            .expect("there is nothing to publish");
        assert_eq!(world.read_all(handle), b"byt");
        world.mount.release(handle).expect("the handle is released");
        assert!(world.mount.lookup(ROOT, &name("file")).is_err());
        assert_eq!(
            world.mount.node(id).is_err(),
            !publish,
            "a published file stays in the history"
        );
    }
}

#[test]
fn whiteout_rename_leaves_a_whiteout_at_the_old_name() {
    let world = world();
    for text in ["file", "other"] {
        world
            .put(text, text.as_bytes())
            .expect("the content is stored");
    }
    let rename = |to, replace| {
        let from = (ROOT, name("file"));
        let to = (ROOT, name(to));
        world
            .mount
            .rename(&world.actor, from, to, RenameFlags::Whiteout { replace })
    };
    assert_eq!(
        rename("other", false)
            .expect_err("the name is taken")
            .kind(),
        ErrorKind::Exists
    );
    rename("other", true).expect("the file is renamed");
    assert_eq!(
        world.committed("other").expect("file is committed"),
        b"file"
    );
    let whiteout = world
        .mount
        .lookup(ROOT, &name("file"))
        .expect("the whiteout exists");
    assert_eq!((whiteout.kind, whiteout.mode), (NodeKind::CharDevice, 0));
    assert_eq!(whiteout.content, NodeContent::Device(0));
}

#[test]
fn a_removed_file_keeps_its_extended_attributes() {
    let world = world();
    for publish in [false, true] {
        let (id, handle) = world.create("file");
        let set = |name: &[u8], mode| {
            let xattr = Xattr {
                mode,
                ..Xattr::new(name, b"value")
            };
            world.mount.set_xattr(&world.actor, id, xattr)
        };
        let error_kind =
            |result: larder_core::Result<()>| result.expect_err("the call is rejected").kind();
        set(b"user.before", XattrMode::Any).expect("the attribute is set");
        if publish {
            world.mount.flush(handle).expect("the file is published");
        }
        world
            .mount
            .unlink(&world.actor, ROOT, &name("file"))
            .expect("the name is removed");
        set(b"user.after", XattrMode::Create).expect("the attribute is set");
        assert_eq!(
            error_kind(set(b"user.after", XattrMode::Create)),
            ErrorKind::Exists
        );
        assert_eq!(
            error_kind(set(b"user.other", XattrMode::Replace)),
            ErrorKind::NotFound
        );
        assert_eq!(
            world
                .mount
                .xattr(id, b"user.before")
                .expect("the attribute is kept"),
            b"value"
        );
        assert_eq!(
            world.mount.xattrs(id).expect("the attributes are kept"),
            [&b"user.after"[..], b"user.before"]
        );
        world
            .mount
            .remove_xattr(&world.actor, id, b"user.before")
            .expect("the attribute is removed");
        assert_eq!(
            error_kind(world.mount.remove_xattr(&world.actor, id, b"user.before")),
            ErrorKind::NotFound
        );
        assert_eq!(
            world.mount.xattrs(id).expect("the attributes are kept"),
            [b"user.after"]
        );
        world.mount.release(handle).expect("the handle is released");
    }
}

#[test]
fn a_removed_file_has_bounded_extended_attributes() {
    let world = world();
    let (id, handle) = world.create("file");
    world
        .mount
        .unlink(&world.actor, ROOT, &name("file"))
        .expect("the name is removed");
    let set = |number: u32, len| {
        let text = format!("user.{number}");
        world
            .mount
            .set_xattr(&world.actor, id, Xattr::new(text.as_bytes(), &vec![1; len]))
    };
    assert_eq!(
        set(0, 65_537).expect_err("the value is too long").kind(),
        ErrorKind::Invalid
    );
    let rejected = (0..100)
        .find_map(|number| set(number, 65_536).err())
        .expect("memory is limited");
    assert_eq!(rejected.kind(), ErrorKind::NoSpace);
    set(0, 65_536).expect("replacing takes no more memory");
    world.mount.release(handle).expect("the handle is released");
}

#[test]
fn changing_one_byte_of_a_large_file_stores_few_chunks() {
    let world = world();
    let (_, handle) = world.create("large");
    world
        .mount
        .write(handle, 0, &noise(1, 64 << 20))
        .expect("the file is written");
    world.mount.flush(handle).expect("the file is published");
    for at in [0, 30 * MIB + 7, 64 * MIB - 1, 64 * MIB] {
        let (_, before) = world.chunks.size();
        world
            .mount
            .write(handle, at, b"!")
            .expect("the file is written");
        world.mount.flush(handle).expect("the file is published");
        let (_, after) = world.chunks.size();
        assert!(
            after - before < 3 * MIB,
            "{} bytes for one at {at}",
            after - before
        );
    }
}

#[test]
fn chunks_do_not_depend_on_the_order_of_writes() {
    let world = world();
    let bytes = noise(5, 9 << 20);
    let (_, whole) = world.create("whole");
    world
        .mount
        .write(whole, 0, &bytes)
        .expect("the file is written");
    world.mount.flush(whole).expect("the file is published");
    let (_, before) = world.chunks.size();
    let (_, backwards) = world.create("backwards");
    for (i, part) in bytes
        .chunks(100_000)
        .enumerate()
        .collect::<Vec<_>>()
        .into_iter()
        .rev()
    {
        world
            .mount
            .write(backwards, i as u64 * 100_000, part)
            .expect("the file is written");
    }
    world.mount.flush(backwards).expect("the file is published");
    assert_eq!(world.chunks.size().1, before, "no new chunks");
    let (_, appended) = world.create("appended");
    for (i, part) in bytes.chunks(1_000_000).enumerate() {
        world
            .mount
            .write(appended, i as u64 * 1_000_000, part)
            .expect("the file is written");
        world.mount.flush(appended).expect("the file is published");
    }
    assert_eq!(
        world.committed("appended").expect("file is committed"),
        bytes
    );
    let etag = |text: &str| {
        world
            .mount
            .lookup(ROOT, &name(text))
            .expect("name exists")
            .manifest_root()
            .expect("node is a file")
            .etag()
    };
    assert_eq!(
        (etag("whole"), etag("whole")),
        (etag("backwards"), etag("appended"))
    );
}

#[test]
fn explicitly_set_times_survive_the_commit() {
    let world = world();
    let (id, handle) = world.create("file");
    world.clock.advance(5);
    world
        .mount
        .write(handle, 0, b"bytes")
        .expect("the file is written");
    let written = world.drive.now();
    assert_eq!(world.mount.node(id).expect("node exists").mtime, written);
    world.clock.advance(5);
    let attrs = Attrs {
        mtime: Some(Timestamp(-7)),
        atime: Some(Timestamp(-8)),
        mode: Some(0o640),
        ..Attrs::default()
    };
    let node = world
        .mount
        .set_attrs(&world.actor, id, attrs)
        .expect("the attributes are set");
    assert_eq!((node.mtime, node.atime), (Timestamp(-7), Timestamp(-8)));
    world.mount.release(handle).expect("the handle is released");
    let node = world.mount.node(id).expect("node exists");
    assert_eq!(
        (node.mtime, node.atime, node.mode),
        (Timestamp(-7), Timestamp(-8), 0o640)
    );
    let handle = world.open(id, RDWR);
    world
        .mount
        .write(handle, 0, b"B")
        .expect("the file is written");
    assert_eq!(
        world.mount.node(id).expect("node exists").mtime,
        world.drive.now(),
        "a later write sets mtime again"
    );
}

#[test]
fn closing_changes_neither_mtime_nor_ctime() {
    let world = world();
    let times = |id| {
        let node = world.mount.node(id).expect("node exists");
        (node.mtime, node.ctime)
    };
    let (id, first) = world.create("file");
    // First a new file, then a file that already has content.
    for handle in [Some(first), None] {
        let handle = handle.unwrap_or_else(|| world.open(id, RDWR));
        world.clock.advance(1_000);
        world
            .mount
            .write(handle, 0, b"bytes")
            .expect("the file is written");
        let written = world.drive.now();
        assert_eq!(times(id), (written, written));
        world.clock.advance(1_000);
        world.mount.release(handle).expect("the handle is released");
        assert_eq!(times(id), (written, written));
        assert_eq!(
            world.drive.node(id).expect("the node exists").ctime,
            written
        );
    }
}

#[test]
fn reading_changes_nothing() {
    let world = world();
    let (id, handle) = world.create("file");
    world
        .mount
        .write(handle, 0, b"bytes")
        .expect("the file is written");
    world.mount.release(handle).expect("the handle is released");
    let before = world.mount.node(id).expect("node exists");
    world.clock.advance(1_000);
    let handle = world.open(id, RDONLY);
    world.read_all(handle);
    world.mount.release(handle).expect("the handle is released");
    let after = world.mount.node(id).expect("node exists");
    assert_eq!(after, before);
}

#[test]
fn holes_take_no_space_and_are_found_by_seek() {
    let world = world();
    let (id, handle) = world.create("sparse");
    world
        .mount
        .write(handle, 10 * MIB, b"x")
        .expect("the file is written");
    let seek = |at, target| world.mount.seek(handle, at, target);
    let size = 10 * MIB + 1;
    for committed in [false, true] {
        if committed {
            world.mount.flush(handle).expect("the file is published");
        }
        assert_eq!(seek(0, Seek::Data).expect("data follows"), 10 * MIB);
        assert_eq!(seek(0, Seek::Hole).expect("a hole follows"), 0);
        assert_eq!(
            seek(10 * MIB, Seek::Hole).expect("the end counts as a hole"),
            size
        );
        assert_eq!(
            seek(size, Seek::Data).expect_err("after the end").kind(),
            ErrorKind::Invalid
        );
        let node = world.mount.node(id).expect("node exists");
        let allocated = node
            .manifest_root()
            .expect("node is a file")
            .allocated_bytes;
        assert!((1..=128 * 1024).contains(&allocated), "{allocated}");
    }
    world
        .mount
        .allocate(handle, 0, 20 * MIB, Allocate::KeepSize)
        .expect("no change");
    assert_eq!(
        world.mount.node(id).expect("node exists").size_bytes(),
        size
    );
    world
        .mount
        .allocate(handle, 0, size, Allocate::PunchHole)
        .expect("the range is punched");
    assert_eq!(
        world
            .mount
            .node(id)
            .expect("node exists")
            .manifest_root()
            .expect("node is a file")
            .allocated_bytes,
        0
    );
    world
        .mount
        .set_size(&world.actor, id, 1 << 40, Some(handle))
        .expect("file grows by a hole");
    world.mount.flush(handle).expect("the file is published");
    assert_eq!(world.read(handle, (1 << 40) - 3, 10), [0; 3]);
}

#[test]
fn allocated_ranges_count_until_they_are_punched() {
    let world = world();
    let (id, mut handle) = world.create("file");
    let allocated = || {
        world
            .mount
            .node(id)
            .expect("node exists")
            .manifest_root()
            .expect("node is a file")
            .allocated_bytes
    };
    let set_size = |handle, size| {
        world
            .mount
            .set_size(&world.actor, id, size, Some(handle))
            .expect("size was set");
    };
    set_size(handle, 10 * MIB);
    world
        .mount
        .allocate(handle, 0, 4 * MIB, Allocate::Extend)
        .expect("the range is allocated");
    assert_eq!(allocated(), 4 * MIB);
    world
        .mount
        .write(handle, 2 * MIB, &noise(3, MIB as usize))
        .expect("the file is written");
    for state in ["open", "published", "opened again"] {
        assert_eq!(allocated(), 4 * MIB, "{state}");
        assert_eq!(world.read(handle, MIB, 10), [0; 10], "{state}");
        assert!(
            world.chunks.size().1 <= MIB,
            "{state}: ranges without data are not stored"
        );
        if state == "open" {
            world.mount.flush(handle).expect("the file is published");
        } else {
            world.mount.release(handle).expect("the handle is released");
            handle = world.open(id, RDWR);
        }
    }
    world
        .mount
        .allocate(handle, 9 * MIB, 5 * MIB, Allocate::KeepSize)
        .expect("the range is allocated");
    assert_eq!(
        (
            allocated(),
            world.mount.node(id).expect("node exists").size_bytes()
        ),
        (5 * MIB, 10 * MIB)
    );
    world
        .mount
        .allocate(handle, 0, MIB, Allocate::PunchHole)
        .expect("the range is punched");
    assert_eq!(allocated(), 4 * MIB);
    world
        .mount
        .allocate(
            handle,
            0,
            12 * MIB,
            Allocate::ZeroRange { keep_size: false },
        )
        .expect("the range is zeroed");
    assert_eq!(allocated(), 12 * MIB);
    set_size(handle, 3 * MIB);
    assert_eq!(allocated(), 3 * MIB);
}

#[test]
fn ranges_that_do_not_fit_are_not_allocated() {
    let world = world();
    let (id, handle) = world.create("file");
    world
        .mount
        .write(handle, 0, b"bytes")
        .expect("the file is written");
    world
        .chunks
        .full
        .store(true, std::sync::atomic::Ordering::Release);
    for mode in [
        Allocate::Extend,
        Allocate::KeepSize,
        Allocate::ZeroRange { keep_size: false },
    ] {
        let rejected = world
            .mount
            .allocate(handle, 0, 10, mode)
            .expect_err("the disk is full");
        assert_eq!(rejected.kind(), ErrorKind::NoSpace, "{mode:?}");
    }
    world
        .mount
        .allocate(handle, 0, 5, Allocate::Extend)
        .expect("these bytes are already allocated");
    world
        .mount
        .allocate(handle, 0, 5, Allocate::PunchHole)
        .expect("a hole needs no space");
    assert_eq!(world.mount.node(id).expect("node exists").size_bytes(), 5);
}

#[test]
fn all_calls_enforce_the_same_maximum_file_size() {
    let world = world();
    let (id, handle) = world.create("file");
    let largest = (1 << 44) - 4096;
    let set_size = |size| world.mount.set_size(&world.actor, id, size, Some(handle));
    let write = |at| world.mount.write(handle, at, b"x").map(drop);
    let allocate = |end: u64| world.mount.allocate(handle, end - 1, 1, Allocate::Extend);
    let outcomes = [
        set_size(largest + 1),
        write(largest),
        write(i64::MAX as u64),
        allocate(largest + 1),
    ];
    for rejected in outcomes {
        assert_eq!(
            rejected.expect_err("the file is too large").kind(),
            ErrorKind::TooLarge
        );
    }
    assert_eq!(
        world
            .mount
            .append(handle, b"first")
            .expect("the file is written"),
        5
    );
    write(largest - 1).expect("the last byte is written");
    allocate(largest).expect("the last byte is allocated");
    set_size(largest).expect("the largest size is set");
    assert_eq!(
        world
            .mount
            .append(handle, b"x")
            .expect_err("too large")
            .kind(),
        ErrorKind::TooLarge
    );
    assert_eq!(world.read(handle, largest - 2, 9), b"\0x");
}
