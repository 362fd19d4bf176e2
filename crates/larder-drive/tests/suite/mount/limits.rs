//! Tests full disks and the limits on memory and ranges.

use super::world::{Backend, RDWR, ROOT, World, name, noise};
use larder_core::{
    ChunkId, ErrorKind, Extent, ManifestRoot, NodeContent, NodeId, NodeKind, manifest,
};
use larder_drive::{Allocate, DriveSettings};
use larder_store::catalog::NewNode;
use larder_store::{ChunkStore, Durability, Op};
use std::sync::atomic::Ordering;

#[test]
fn files_can_be_truncated_on_a_full_disk() {
    for size in [0, 1, 500_000, 2_000_000, 3_500_000] {
        let world = World::new(Backend::Memory);
        let (id, handle) = world.create("file");
        let mut bytes = noise(8, 8 << 20);
        world.chunks.full.store(true, Ordering::Release);
        let mut at = 0;
        let error = loop {
            match world
                .mount
                .write(handle, at as u64, &bytes[at..at + 100_000])
            {
                Ok(written) => at += written,
                Err(error) => break error,
            }
        };
        assert_eq!(
            (error.kind(), world.read_all(handle).len()),
            (ErrorKind::NoSpace, at)
        );
        let (_, copy) = world.create("copy");
        let copied = world
            .mount
            .copy_range(handle.at(0), copy.at(0), 1000)
            .expect("source is in memory");
        assert_eq!(
            (copied, world.read_all(copy)),
            (1000, bytes[..1000].to_vec())
        );
        let result = world.mount.set_size(&world.actor, id, size, Some(handle));
        result.expect("truncating needs no space");
        assert_eq!(
            world.mount.node(id).expect("the file exists").size_bytes(),
            size
        );
        bytes.truncate(size as usize);
        assert!(world.read_all(handle) == bytes, "{size}");
        world.chunks.full.store(false, Ordering::Release);
        let appended = noise(9, 5 << 20);
        world
            .mount
            .append(handle, &appended)
            .expect("there is space again");
        bytes.extend_from_slice(&appended);
        assert!(world.read_all(handle) == bytes, "{size}");
        world.mount.flush(handle).expect("the file is published");
        assert!(
            world.committed("file").expect("file is committed") == bytes,
            "{size}"
        );
    }
}

#[test]
fn a_write_that_fails_changes_nothing() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let staging = folder.path().join("staging");
    let world = World::with_staging_dir(&staging);
    let id = world.put("file", b"bytes").expect("the content is stored");
    let handle = world.open(id, RDWR);
    std::fs::remove_dir(&staging).expect("folder was removed");
    world
        .mount
        .write(handle, 1 << 20, b"x")
        .expect_err("no staging folder");
    assert_eq!(
        world
            .mount
            .lookup(ROOT, &name("file"))
            .expect("name exists")
            .size_bytes(),
        5
    );
    assert_eq!(world.read_all(handle), b"bytes");
    std::fs::create_dir(&staging).expect("folder was created");
    world
        .mount
        .write(handle, 1 << 20, b"x")
        .expect("the file is written");
    assert_eq!(world.read(handle, 4, 2), b"s\0");
    assert_eq!(
        world
            .mount
            .lookup(ROOT, &name("file"))
            .expect("name exists")
            .size_bytes(),
        (1 << 20) + 1
    );
}

#[test]
#[ignore = "slow; tests/run runs it"]
fn many_holes_use_bounded_memory() {
    let world = World::new(Backend::Memory);
    let (_, handle) = world.create("file");
    let mut expected = noise(1, 600_000);
    world
        .mount
        .write(handle, 0, &expected)
        .expect("the file is written");
    world.mount.flush(handle).expect("the file is published");
    let before = world.chunks.size();
    for at in (0..expected.len()).step_by(2) {
        expected[at] = 0;
        world
            .mount
            .allocate(handle, at as u64, 1, Allocate::PunchHole)
            .expect("the range is punched");
    }
    assert_ne!(
        world.chunks.size(),
        before,
        "changes were stored in the meantime"
    );
    assert!(world.read_all(handle) == expected);
    world.mount.flush(handle).expect("the file is published");
    assert!(world.committed("file").expect("file is committed") == expected);
}

/// The size of a file whose chunks fill 4 manifest pages.
const LARGE_FILE_BYTES: usize = 4 * manifest::PAGE_EXTENTS * 8;

/// Creates a file with `pages` manifest pages of 1024 chunks each.
fn create_with_many_chunks(world: &World, text: &str, pages: usize) -> NodeId {
    let lease = world.chunks.lease();
    let put = |body: &[u8]| {
        let id = ChunkId::from_body(body);
        world
            .chunks
            .put(&lease, &id, body)
            .expect("the content is stored");
        id
    };
    let chunk = Extent {
        id: put(&[7; 8]),
        len_bytes: 8,
    };
    let page = put(&manifest::encode(&[chunk; manifest::PAGE_EXTENTS]));
    let page = Extent {
        id: page,
        len_bytes: 8 * manifest::PAGE_EXTENTS as u64,
    };
    let size_bytes = page.len_bytes * pages as u64;
    let root = ManifestRoot {
        size_bytes,
        allocated_bytes: size_bytes,
        depth: 1,
        extents: vec![page; pages],
    };
    let id = world.drive.catalog().new_id().expect("an id is reserved");
    let content = NodeContent::File(root);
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
    let op = Op::Create {
        parent: ROOT,
        name: name(text),
        node: Box::new(node),
    };
    world
        .drive
        .commit(&world.dav, vec![], vec![op], Durability::Process)
        .expect("node was created");
    id
}

#[test]
fn manifests_of_open_files_share_bounded_memory() {
    // The limit is enough for two of these files, which together have 8192 chunks at 48 bytes each.
    let world = World::with_settings(DriveSettings {
        manifest_memory_bytes: 500_000,
        ..DriveSettings::default()
    });
    let names = ["a", "b", "c"];
    let [a, b, c] = names.map(|text| world.open(create_with_many_chunks(&world, text, 4), RDWR));
    let write = |handle, at, byte: u8| world.mount.write(handle, at, &[byte]);
    let (_, small) = world.create("small");
    for handle in [a, b] {
        let copied = world.mount.copy_range(handle.at(0), small.at(0), 1);
        assert_eq!(copied.expect("memory suffices for two files"), 1);
    }
    write(c, 100, 1).expect("saved files release their memory");
    write(a, 100, 1).expect("memory suffices for two files");
    let rejected = write(b, 100, 1).expect_err("both other files have changes");
    assert_eq!(rejected.kind(), ErrorKind::OutOfMemory, "{rejected}");
    assert!(
        world.read_all(b) == [7; LARGE_FILE_BYTES],
        "a read needs memory only for what it reads"
    );
    let single_page = world.open(create_with_many_chunks(&world, "small too", 1), RDWR);
    for handle in [small, single_page] {
        write(handle, 0, 2).expect("a small file can always be written");
    }
    for handle in [a, c] {
        write(handle, 200, 2).expect("a loaded manifest needs no more memory");
    }
    world.mount.flush(c).expect("changed files can be saved");
    write(b, 100, 1).expect("memory is free again");
    world.mount.sync_all().expect("the file is published");
    let mut expected = vec![7; LARGE_FILE_BYTES];
    expected[100] = 1;
    assert!(world.committed("b").expect("file is committed") == expected);
    expected[200] = 2;
    for (text, handle) in [("a", a), ("c", c)] {
        assert!(
            world.committed(text).expect("file is committed") == expected
                && world.read_all(handle) == expected
        );
    }
}
