//! Tests that each side receives the other side's changes, and transfers no more content than
//! necessary.

use super::{Device, TRASH_DIR, devices, name, node, remote_root, server};
use larder_core::{Attrs, ChunkId, NodeId, NodeKind, chunker};
use larder_store::Op;
use larder_store::catalog::{Replace, Unlink};
use larder_sync::ConflictPolicy;
use larder_testkit::{Random, Request, Server};
use rustix::fs::{XattrFlags, getxattr, setxattr};
use std::ffi::OsStr;
use std::fs::{File, Permissions};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};
use std::sync::atomic::Ordering;

#[test]
fn two_devices_get_each_others_items() {
    let server = server();
    let [one, other] = [Device::new(&server), Device::new(&server)];
    one.write("docs/a.txt", "1");
    one.write("empty", "");
    one.write("docs/deeper/b.txt", "2");
    std::fs::set_permissions(one.path("docs/a.txt"), Permissions::from_mode(0o640))
        .expect("the mode is changed");
    symlink("docs/a.txt", one.path("link")).expect("the link is created");
    std::fs::write(one.local.path().join(OsStr::from_bytes(b"\xff\n")), "3")
        .expect("the file is written");
    other.write("docs/c.txt", "4");
    for device in [&one, &other, &one] {
        device.sync();
    }
    assert_eq!(one.snapshot().len(), 8);
    assert_eq!(one.snapshot(), other.snapshot());

    one.write("docs/a.txt", "changed");
    one.remove("link");
    other.rename("docs/c.txt", "moved");
    std::fs::remove_dir_all(other.path("docs/deeper")).expect("the folder is removed");
    for device in [&one, &other, &one] {
        device.sync();
    }
    assert_eq!(one.snapshot().len(), 5);
    assert_eq!(one.snapshot(), other.snapshot());
    assert_eq!(other.read("docs/a.txt"), "changed");
}

#[test]
fn renames_transfer_no_content() {
    let (_, [one, other]) = devices(["old/a"]);
    one.rename("old", "new");
    let sent = one.sync();
    assert_eq!([sent.renamed, sent.sent_bytes], [1, 0]);
    let received = other.sync();
    assert_eq!([received.renamed, received.received_bytes], [1, 0]);
    assert_eq!(one.snapshot(), other.snapshot());
}

#[test]
fn a_file_that_was_copied_and_deleted_counts_as_renamed() {
    let (_, [one, other]) = devices(["old/a"]);
    // Simulates a move to another disk and back, after which only the content is the same.
    std::fs::create_dir(one.path("new")).expect("the folder is created");
    std::fs::copy(one.path("old/a"), one.path("new/a")).expect("the file is copied");
    std::fs::remove_dir_all(one.path("old")).expect("the folder is removed");
    let sent = one.sync();
    assert_eq!([sent.renamed, sent.sent_bytes], [1, 0]);
    let received = other.sync();
    assert_eq!([received.renamed, received.received_bytes], [1, 0]);
    assert_eq!(one.snapshot(), other.snapshot());
}

#[test]
fn folder_moved_in_arrives_with_its_contents() {
    let (server, [one, _]) = devices([]);
    let folder = server.create(NodeId::ROOT, "elsewhere", NodeKind::Folder);
    let node = server.create(folder, "x", NodeKind::File);
    // A file's second hard link is synced in a later round.
    server
        .run(Op::Link {
            node,
            parent: folder,
            name: name("y"),
        })
        .expect("the link is created");
    one.sync();
    let from = (NodeId::ROOT, name("elsewhere"));
    let to = (remote_root(&server), name("new"));
    server
        .run(Op::Rename {
            from,
            to,
            replace: Replace::Nothing,
        })
        .expect("the folder is renamed");
    one.sync();
    assert!(one.path("new/x").exists() && one.path("new/y").exists());
    // The owner gets full access locally, because the folder's permissions on the server would not
    // allow entering it.
    assert_eq!(
        one.path("new").metadata().expect("the file exists").mode() & 0o700,
        0o700
    );
}

#[test]
fn new_file_follows_its_folder_when_another_takes_over_the_path() {
    let (server, [one, other]) = devices(["current/january", "next/plan"]);
    let to = |name: &str| (remote_root(&server), super::name(name));
    for [from, to] in [["current", "2025"], ["next", "current"]].map(|names| names.map(to)) {
        server
            .run(Op::Rename {
                from,
                to,
                replace: Replace::Nothing,
            })
            .expect("the folder is renamed");
    }
    one.write("current/report", "report");
    for device in [&one, &other, &one] {
        device.sync();
    }
    assert_eq!(one.snapshot(), other.snapshot());
    assert!(other.path("2025/january").exists() && !other.path("current/report").exists());
    assert_eq!(
        ["current/plan", "2025/report"].map(|path| other.read(path)),
        ["next/plan", "report"]
    );
}

#[test]
fn restored_folder_is_compared_again() {
    let (server, [mut one, other]) = devices(["in/a"]);
    one.settings.options.sync_deletions = false;
    let at = (remote_root(&server), name("in"));
    let node = server
        .lookup(at.0, &at.1)
        .expect("the catalog is readable")
        .expect("the node exists")
        .node
        .id;
    let delete_folder = Op::Unlink {
        parent: at.0,
        name: at.1.clone(),
        mode: Unlink::Tree,
    };
    server
        .run(delete_folder.clone())
        .expect("the folder is deleted");
    assert_eq!(one.sync().kept, 1);
    server
        .run(Op::Undelete { node, to: at })
        .expect("the folder is restored");
    other.write("in/a", "changed there");
    other.sync();
    one.sync();
    assert_eq!(one.read("in/a"), "changed there");

    server.run(delete_folder).expect("the folder is deleted");
    one.sync();
    one.settings.options.sync_deletions = true;
    one.write("in/a", "changed here");
    one.sync();
    other.sync();
    assert_eq!([one.read("in/a"), other.read("in/a")], ["changed here"; 2]);
}

#[test]
fn remote_change_right_after_a_push_arrives() {
    let (server, [one, mut other]) = devices(["a"]);
    other.settings.options.policy = ConflictPolicy::KeepLocal;
    one.write("a", "1");
    other.write("a", "2");
    *server.after_push.lock() = Some(Box::new(move |_| drop(other.sync())));
    one.sync();
    assert_eq!(one.read("a"), "2");
}

#[test]
fn remote_chmod_right_after_a_push_arrives() {
    let (server, [one, _]) = devices(["a"]);
    one.write("a", "1");
    let node = node(&server, "a").id;
    let attrs = Attrs {
        mode: Some(0o600),
        ..Attrs::default()
    };
    *server.after_push.lock() = Some(Box::new(move |server: &Server| {
        server
            .run(Op::SetAttrs { node, attrs })
            .expect("the mode is changed")
    }));
    one.sync();
    assert_eq!(
        one.path("a").metadata().expect("the file exists").mode() & 0o777,
        0o600
    );
}

#[test]
fn one_changed_byte_transfers_only_its_chunks() {
    let (_, [one, other]) = devices([]);
    let mut content = Random::seeded().bytes(6 << 20);
    one.write("large", &content);
    assert!(one.sync().sent_bytes >= 6 << 20);
    other.sync();
    content[3 << 20] ^= 1;
    one.write("large", &content);
    assert!(one.sync().sent_bytes < 3 << 20);
    assert!(other.sync().received_bytes < 3 << 20);
    assert_eq!(
        std::fs::read(other.path("large")).expect("the file is read"),
        content
    );
}

#[test]
fn changed_large_file_uploads_chunks_the_server_lost() {
    let (server, [one, _]) = devices([]);
    // Large enough that the manifest has a page and the content does not fit in one request.
    let mut content = Random::seeded().bytes(20 << 20);
    one.write("large", &content);
    one.sync();
    let first = ChunkId::from_body(&content[..chunker::first_chunk_len(&content)]);
    for is_lost in [false, true] {
        if is_lost {
            server.chunks.lose(&first).expect("the chunk is removed");
        }
        content[15 << 20] ^= 1;
        one.write("large", &content);
        assert!(one.sync().sent_bytes < 3 << 20);
        assert!(server.chunks.has(&first));
    }
}

#[test]
fn an_interrupted_transfer_receives_only_the_rest() {
    let (server, [one, other]) = devices([]);
    let content = Random::seeded().bytes(3 << 20);
    one.write("large", &content);
    one.sync();
    let file = node(&server, "large");
    let last = file
        .manifest_root()
        .and_then(|root| root.extents.last())
        .expect("the file has a chunk");
    let lost = server.chunks.lose(&last.id).expect("the chunk is removed");
    assert_eq!(
        other.try_sync().expect("the server responds").waiting.len(),
        1
    );
    assert!(!other.path("large").exists());
    let length = lost.len() as u64;
    server.chunks.add(lost);
    assert_eq!(other.sync().received_bytes, length);
    assert!(std::fs::read(other.path("large")).expect("the file is read") == content);
}

#[test]
fn many_small_files_arrive_in_few_requests() {
    let (server, [one, other]) = devices([]);
    let names: Vec<String> = (0..300).map(|number| number.to_string()).collect();
    names.iter().for_each(|name| one.write(name, name));
    one.sync();
    let before = server.chunks.calls().len();
    other.sync();
    // A request covers at most 256 chunks.
    assert_eq!(server.chunks.calls().len() - before, 2);
    assert_eq!(one.snapshot(), other.snapshot());
}

#[test]
fn lost_chunk_delays_only_its_own_file() {
    let (server, [one, other]) = devices([]);
    let names = ["1", "2", "3"];
    names.iter().for_each(|name| one.write(name, name));
    one.sync();
    server
        .chunks
        .lose(&ChunkId::from_body(b"2"))
        .expect("the chunk is removed");
    assert_eq!(
        other.try_sync().expect("the server responds").waiting.len(),
        1
    );
    assert_eq!(
        names.map(|name| other.path(name).exists()),
        [true, false, true]
    );
}

#[test]
fn read_only_device_requests_ids_only_once() {
    let (server, [_, viewer]) = devices([]);
    server.is_read_only.store(true, Ordering::Relaxed);
    (0..50).for_each(|number| viewer.write(&number.to_string(), "new"));
    let before = server.request_count();
    let summary = viewer.try_sync().expect("the server responds");
    assert_eq!((summary.failed.len(), summary.sent_bytes), (50, 0));
    assert!(
        server.request_count() - before < 10,
        "{} requests",
        server.request_count() - before
    );
}

#[test]
fn extended_attributes_are_synced_on_request() {
    let server = server();
    let [mut one, mut other, plain] = [(); 3].map(|()| Device::new(&server));
    one.settings.with_xattrs = true;
    other.settings.with_xattrs = true;
    let color = |device: &Device| {
        let mut value = [0; 16];
        let length = getxattr(device.path("a"), "user.colour", &mut value[..]);
        length.map(|length| value[..length].to_vec())
    };
    one.write("a", "a");
    for text in [&b"green"[..], b"red"] {
        setxattr(one.path("a"), "user.colour", text, XattrFlags::empty())
            .expect("the attribute is set");
        for device in [&one, &other, &plain] {
            device.sync();
        }
        assert_eq!(color(&other).expect("the attribute exists"), text);
        assert!(color(&plain).is_err());
    }
}

#[test]
fn detects_a_change_that_keeps_size_and_mtime() {
    let (_, [one, other]) = devices(["a"]);
    let time = one
        .path("a")
        .metadata()
        .and_then(|found| found.modified())
        .expect("the time is readable");
    one.write("a", "b");
    let file = File::options().write(true).open(one.path("a"));
    file.and_then(|file| file.set_modified(time))
        .expect("the time is set");
    one.sync();
    other.sync();
    assert_eq!(other.read("a"), "b");
}

#[test]
fn detects_a_change_right_after_the_file_was_read() {
    let (server, [one, other]) = devices(["a"]);
    for number in 0..10 {
        one.write("a", format!("{number} before"));
        let path = one.path("a");
        let mut is_changed = false;
        *server.fault.lock() = Some(Box::new(move |request: Request<'_>| {
            // The file has already been read for this request. Change it without changing its size
            // or mtime.
            if matches!(request, Request::Chunks) && !std::mem::replace(&mut is_changed, true) {
                let time = path
                    .metadata()
                    .and_then(|found| found.modified())
                    .expect("the time is readable");
                std::fs::write(&path, format!("{number} behind")).expect("the file is written");
                let file = File::options()
                    .write(true)
                    .open(&path)
                    .expect("the file opens");
                file.set_modified(time).expect("the time is set");
            }
            Ok(())
        }));
        one.sync();
        other.sync();
        assert_eq!(other.read("a"), format!("{number} behind"));
    }
}

#[test]
fn an_unchanged_folder_takes_three_requests() {
    let (server, [one, _]) = devices(["a", "b/c"]);
    one.sync();
    let before = server.request_count();
    assert!(one.sync().is_empty());
    // One request each for the project, the folder and the change feed.
    assert_eq!(server.request_count() - before, 3);
}

#[test]
fn hard_links_stay_linked() {
    let (_, [one, other]) = devices(["a"]);
    // More hard links than a sync run has rounds.
    let names: Vec<String> = (0..30).map(|number| number.to_string()).collect();
    names
        .iter()
        .for_each(|name| std::fs::hard_link(one.path("a"), one.path(name)).expect("a link"));
    one.sync();
    other.sync();
    let inode = |path: &str| other.path(path).metadata().expect("the file exists").ino();
    assert!(names.iter().all(|name| inode(name) == inode("a")));
    assert_eq!(one.snapshot(), other.snapshot());
}

#[test]
fn replaced_and_deleted_files_are_in_the_trash() {
    let (_, [one, other]) = devices(["replaced", "in/deleted"]);
    one.write("replaced", "new");
    std::fs::remove_dir_all(one.path("in")).expect("the folder is removed");
    one.sync();
    other.sync();
    assert_eq!(one.snapshot(), other.snapshot());
    for path in ["replaced", "in/deleted"] {
        assert_eq!(other.read(&format!("{TRASH_DIR}/{path}")), path);
    }
}

#[test]
fn a_lost_connection_loses_nothing() {
    let (server, [one, other]) = devices(["a"]);
    other.write("a", "changed");
    server.is_unreachable.store(true, Ordering::Relaxed);
    assert!(other.try_sync().is_err());
    server.is_unreachable.store(false, Ordering::Relaxed);
    other.sync();
    one.sync();
    assert_eq!(one.read("a"), "changed");
}
