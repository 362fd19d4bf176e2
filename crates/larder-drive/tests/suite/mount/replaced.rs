//! Tests what local processes see when another device replaces a file that they have open.

use super::device::Device;
use super::name;
use super::world::{RDONLY, RDWR, ROOT};
use larder_core::{ChunkId, ErrorKind, Extent, ManifestRoot, NodeId, NodeKind, Timestamp};
use larder_drive::database::HEADER;
use larder_drive::{Handle, Inode, InodeTarget, OpenFlags};
use larder_store::{Catalog, ChunkStore, Op};
use larder_sync::conflict::Keep;
use std::time::Duration;

const OLD: &[u8] = b"the old content";
const NEW: &[u8] = b"the new content, which is longer";

/// Replaces the content of a file on the server, and applies the change to the device.
fn replace(device: &Device, id: NodeId, content: &[u8]) {
    let chunk = ChunkId::from_body(content);
    let size_bytes = content.len() as u64;
    device
        .chunks
        .put(&device.chunks.lease(), &chunk, content)
        .expect("the content is stored");
    let extents = vec![Extent {
        id: chunk,
        len_bytes: size_bytes,
    }];
    let root = ManifestRoot {
        size_bytes,
        allocated_bytes: size_bytes,
        depth: 0,
        extents,
    };
    let op = Op::SetContent {
        node: id,
        root,
        mtime: Timestamp(9),
        interim: None,
        base: None,
    };
    device.server.run(op).expect("replaced on the server");
    device.pull();
}

/// Creates a published file that is not open.
fn published(device: &Device) -> NodeId {
    let (id, handle) = device.create("file", OLD);
    device.settle(&[handle]);
    id
}

fn open(device: &Device, id: NodeId, flags: OpenFlags) -> Handle {
    device
        .mount
        .open(&device.actor, id, flags)
        .expect("the file is opened")
}

fn read(device: &Device, handle: Handle) -> Vec<u8> {
    device
        .mount
        .read(handle, 0, 1 << 20)
        .expect("the file is read")
        .concat()
}

/// Returns the name and content of each file in the server's root folder.
fn uploaded(device: &Device) -> Vec<(String, Vec<u8>)> {
    let listed = device
        .server
        .catalog
        .list(ROOT, None, 100)
        .expect("the folder is listed");
    let names = listed.into_iter().map(|entry| entry.name.to_string());
    names
        .map(|name| (name.clone(), device.uploaded(&name)))
        .collect()
}

fn file(name: &str, content: &[u8]) -> (String, Vec<u8>) {
    (name.to_owned(), content.to_vec())
}

#[test]
fn open_handles_keep_the_old_content_of_a_replaced_file() {
    let device = Device::new();
    let id = published(&device);
    let inode = device.mount.inodes().current(id);
    let reader = open(&device, id, RDONLY);
    let writer = open(&device, id, RDWR);
    assert_eq!(
        device
            .mount
            .read(reader, 0, 4)
            .expect("the file is read")
            .concat(),
        OLD[..4]
    );
    replace(&device, id, NEW);
    assert_eq!(
        device
            .mount
            .read(reader, 4, 100)
            .expect("the file is read")
            .concat(),
        OLD[4..],
        "the rest of the old content"
    );
    assert_eq!(
        device
            .mount
            .lookup(ROOT, &name("file"))
            .expect("name exists")
            .size_bytes(),
        NEW.len() as u64
    );
    let new_handle = open(&device, id, RDWR);
    assert_eq!(
        (read(&device, new_handle), read(&device, writer)),
        (NEW.to_vec(), OLD.to_vec())
    );

    device.write(writer, b"THE");
    assert_eq!(
        read(&device, reader),
        b"THE old content",
        "older handles see each other's writes"
    );
    assert_eq!(read(&device, new_handle), NEW);
    device.mount.fsync(writer).expect("the file is synced");
    assert_eq!(
        device
            .mount
            .lookup(ROOT, &name("file"))
            .expect("name exists")
            .size_bytes(),
        NEW.len() as u64
    );
    let copy = device
        .mount
        .lookup(ROOT, &name("file (kept 1)"))
        .expect("the copy is published")
        .id;
    assert!(
        device.is_busy(copy),
        "other frontends cannot remove a file that is being written"
    );
    device
        .mount
        .append(writer, b" and more")
        .expect("the file is written");
    let stat = device.mount.inode_node(inode).expect("the file is open");
    assert_eq!(
        (stat.size_bytes(), stat.nlink),
        (OLD.len() as u64 + 9, 0),
        "fstat(2) of the old content"
    );
    device.settle(&[writer, reader, new_handle]);
    assert!(!device.is_busy(copy) && !device.is_busy(id));
    assert_eq!(
        uploaded(&device),
        [
            file("file", NEW),
            file("file (kept 1)", b"THE old content and more")
        ]
    );
    let conflicts = device.mirror.conflicts().expect("conflicts are readable");
    assert!(
        matches!(&conflicts[..], [conflict] if conflict.theirs() == Some(id)),
        "{conflicts:?}"
    );
}

#[test]
fn late_writes_are_published_by_the_last_close() {
    let device = Device::new();
    let id = published(&device);
    let writer = open(&device, id, RDWR);
    replace(&device, id, NEW);
    device
        .mount
        .flush(writer)
        .expect("there is nothing to publish");
    // Memory-mapped pages are written back like this, after close(2).
    device.write(writer, b"THE");
    device
        .mount
        .release(writer)
        .expect("the handle is released");
    device.settle(&[]);
    assert_eq!(
        uploaded(&device),
        [file("file", NEW), file("file (kept 1)", b"THE old content")]
    );
}

#[test]
fn an_idle_writer_of_a_replaced_file_leaves_no_copy() {
    let device = Device::new();
    let id = published(&device);
    let writer = open(&device, id, RDWR);
    replace(&device, id, NEW);
    device.settle(&[writer]);
    assert_eq!(uploaded(&device), [file("file", NEW)]);
    assert_eq!(device.names(), ["file"]);
}

#[test]
fn a_database_never_gets_the_log_of_another_version() {
    let device = Device::new();
    let id = published(&device);
    let database = open(&device, id, RDWR);
    let (_, log) = device.create("file-wal", b"header");
    device.settle(&[]);

    // In WAL mode, SQLite commits by writing to the log alone.
    replace(&device, id, NEW);
    let pages = b"pages of the old content";
    device.write(log, pages);
    device.settle(&[log, database]);

    // SQLite finds the log by name, and would apply its pages over the other device's rows.
    let files = uploaded(&device);
    let is_mixed = files.contains(&file("file", NEW)) && files.contains(&file("file-wal", pages));
    assert!(!is_mixed, "the log stays with its database");
    assert_eq!(
        files,
        [
            file("file", NEW),
            file("file (conflict)", OLD),
            file("file (conflict)-wal", pages),
            // The client that replaced the database has left this log on the server.
            file("file-wal", b"header")
        ]
    );
    device.names_with_conflicts(1);

    device.resolve("file", Keep::Copy);
    assert_eq!(
        uploaded(&device),
        [file("file", OLD), file("file-wal", pages)]
    );
}

#[test]
fn an_open_database_is_updated_once_it_is_closed() {
    let device = Device::new();
    let (id, database) = device.create("file", HEADER);
    device.settle(&[]);
    replace(&device, id, NEW);
    device.settle(&[]);

    let second = open(&device, id, RDWR);
    assert_eq!(read(&device, second), HEADER);
    device.settle(&[database, second]);
    assert_eq!(read(&device, open(&device, id, RDONLY)), NEW);
    assert_eq!(device.names(), ["file"]);
}

#[test]
fn a_rejected_database_waits_for_its_application_and_holds_up_nothing_else() {
    let device = Device::new();
    let id = published(&device);
    device.create("file-wal", b"rows");
    replace(&device, id, NEW);
    let (_, letter) = device.create("letter", b"text");
    device
        .mount
        .release(letter)
        .expect("the handle is released");
    for _ in 0..10 {
        device.push_due(Duration::from_secs(60));
    }
    assert_eq!(device.uploaded("letter"), b"text");
    assert!(
        device
            .server
            .catalog
            .lookup(ROOT, &name("file-wal"))
            .is_err()
    );
    assert_eq!(read(&device, open(&device, id, RDONLY)), OLD);

    let device = device.restart();
    device.settle(&[]);
    assert_eq!(device.uploaded("file (conflict)"), OLD);
    assert_eq!(device.uploaded("file (conflict)-wal"), b"rows");
    device.resolve("file", Keep::Original);
    assert_eq!(device.names(), ["file", "letter"]);
}

#[test]
fn the_log_of_another_device_conflicts_with_a_checkpoint_unless_it_is_empty() {
    for has_rows in [false, true] {
        let device = Device::new();
        let database = open(&device, published(&device), RDWR);
        let (_, log) = device.create("file-wal", b"rows");
        device.write(database, NEW);
        device.mount.fsync(database).expect("the file is synced");
        device.unlink("file-wal").expect("the name is removed");

        let their_log = device.server.create(ROOT, "file-wal", NodeKind::File);
        let mut expected = vec![file("file", NEW)];
        if has_rows {
            replace(&device, their_log, b"their rows");
            expected = vec![
                file("file", OLD),
                file("file (conflict)", NEW),
                file("file-wal", b"their rows"),
            ];
        }
        device.settle(&[log, database]);
        assert_eq!(uploaded(&device), expected);
        device.names_with_conflicts(usize::from(has_rows));
    }
}

#[test]
fn rows_in_a_log_bring_back_a_deleted_database() {
    let device = Device::new();
    published(&device);
    let (_, log) = device.create("file-wal", b"rows");
    device.server.remove(ROOT, "file");
    device.settle(&[log]);
    assert_eq!(
        uploaded(&device),
        [file("file", OLD), file("file-wal", b"rows")]
    );
    device.names_with_conflicts(1);
}

#[test]
fn a_document_that_is_named_like_a_journal_is_sent_on_its_own() {
    for is_neighbor_deleted in [false, true] {
        let device = Device::new();
        let id = published(&device);
        let (_, diary) = device.create("file-journal", b"diary");
        if is_neighbor_deleted {
            device.unlink("file").expect("the name is removed");
        }
        replace(&device, id, NEW);

        device.settle(&[diary]);
        assert_eq!(
            uploaded(&device),
            [file("file", NEW), file("file-journal", b"diary")]
        );
    }
}

#[test]
fn a_rename_never_separates_a_database_from_the_log_of_another_device() {
    for (from, to, copy) in [
        ("a.db", "b.db", file("b (conflict).db", OLD)),
        ("new", "a.db", file("a (conflict).db", NEW)),
    ] {
        let device = Device::new();
        device.settle(&[device.create("a.db", OLD).1, device.create("new", NEW).1]);
        device.rename(from, to);
        let log = device.server.create(ROOT, "a.db-wal", NodeKind::File);
        replace(&device, log, b"rows");

        device.settle(&[]);
        let mut expected = vec![
            file("a.db", OLD),
            file("a.db-wal", b"rows"),
            file("new", NEW),
            copy,
        ];
        expected.sort();
        assert_eq!(uploaded(&device), expected);
        assert_eq!(device.names_with_conflicts(1).len(), expected.len());
    }
}

#[test]
fn an_edit_follows_a_renamed_database_unless_it_would_get_the_wrong_log() {
    for has_log in [false, true] {
        let device = Device::new();
        let (id, database) = device.create("a.db", OLD);
        device.settle(&[database]);
        let mut expected = vec![file("b.db", NEW)];
        if has_log {
            let (_, log) = device.create("a.db-wal", b"rows");
            device.mount.release(log).expect("the handle is released");
            device.rename("a.db-wal", "b.db-wal");
            expected = vec![
                file("a.db", NEW),
                file("b (conflict).db", OLD),
                file("b (conflict).db-wal", b"rows"),
            ];
        }
        device.rename("a.db", "b.db");
        replace(&device, id, NEW);

        device.settle(&[]);
        assert_eq!(uploaded(&device), expected);
    }
}

#[test]
fn a_replaced_database_cannot_start_a_journal() {
    let device = Device::new();
    let id = published(&device);
    let database = open(&device, id, RDWR);
    replace(&device, id, NEW);

    let create_log = || {
        device
            .mount
            .create(&device.actor, (ROOT, name("file-wal")), 0o644, RDWR)
    };
    assert!(create_log().is_err_and(|error| error.kind() == ErrorKind::Locked));
    device.settle(&[database]);
    assert_eq!(device.names(), ["file"]);
    assert!(create_log().is_ok());
}

#[test]
fn a_file_that_only_this_device_writes_is_never_replaced() {
    let device = Device::new();
    let (id, writer) = device.create("database", b"0000");
    let reader = open(&device, id, RDONLY);
    for round in 1..50_u32 {
        let text = format!("{round:04}");
        device.write(writer, text.as_bytes());
        device.mount.fsync(writer).expect("the file is synced");
        // Vary whether the check happens before, between or after the server's responses.
        if round % 3 > 0 {
            device.push();
        }
        if round % 2 > 0 {
            device.pull();
        }
        device.mount.refresh(id);
        assert_eq!(
            device.mount.inodes().find(Inode(id.0)),
            InodeTarget::Current(id)
        );
        assert_eq!(read(&device, reader), text.as_bytes());
    }
    device.settle(&[writer, reader]);
    assert_eq!(
        (device.names(), device.uploaded("database")),
        (vec!["database".to_owned()], b"0049".to_vec())
    );
}

#[test]
fn after_a_conflict_an_open_file_continues_in_its_copy() {
    let device = Device::new();
    let id = published(&device);
    let writer = open(&device, id, RDWR);
    device.write(writer, b"THE");
    replace(&device, id, NEW);
    device.mount.fsync(writer).expect("the file is synced");
    device.push();
    device.pull();
    assert_eq!(
        uploaded(&device),
        [
            file("file", NEW),
            file("file (conflict)", b"THE old content")
        ]
    );
    device
        .mount
        .append(writer, b" and more")
        .expect("the file is written");
    device.settle(&[writer]);
    assert_eq!(
        uploaded(&device),
        [
            file("file", NEW),
            file("file (conflict)", b"THE old content and more")
        ]
    );
}

#[test]
fn a_copy_changed_or_removed_by_others_is_not_reused() {
    let device = Device::new();
    let id = published(&device);
    let writer = open(&device, id, RDWR);
    replace(&device, id, NEW);
    let save = |text: &[u8]| {
        device.write(writer, text);
        device.mount.fsync(writer).expect("the file is synced");
        device.settle(&[]);
    };
    save(b"ONE");
    let copy = device
        .mount
        .lookup(ROOT, &name("file (kept 1)"))
        .expect("name exists")
        .id;
    replace(&device, copy, b"theirs");
    save(b"TWO");
    let theirs = file("file (kept 1)", b"theirs");
    let ours = file("file (kept 2)", b"TWO old content");
    assert_eq!(uploaded(&device), [file("file", NEW), theirs.clone(), ours]);
    device.unlink("file (kept 2)").expect("the name is removed");
    save(b"SIX");
    device.settle(&[writer]);
    assert_eq!(
        uploaded(&device),
        [file("file", NEW), theirs],
        "a copy removed while open stays removed"
    );
}
