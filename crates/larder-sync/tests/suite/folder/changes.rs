//! Each side gets the changes of the other one, and no more content than it needs.

use super::{Device, TRASHED, devices, name, node, server, top};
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
    symlink("docs/a.txt", one.path("link")).expect("the link is made");
    std::fs::write(one.local.path().join(OsStr::from_bytes(b"\xff\n")), "3").expect("the file is written");
    other.write("docs/c.txt", "4");
    for device in [&one, &other, &one] {
        device.sync();
    }
    assert_eq!(one.shown().len(), 8);
    assert_eq!(one.shown(), other.shown());

    one.write("docs/a.txt", "changed");
    one.remove("link");
    other.rename("docs/c.txt", "moved");
    std::fs::remove_dir_all(other.path("docs/deeper")).expect("the folder is removed");
    for device in [&one, &other, &one] {
        device.sync();
    }
    assert_eq!(one.shown().len(), 5);
    assert_eq!(one.shown(), other.shown());
    assert_eq!(other.read("docs/a.txt"), "changed");
}

#[test]
fn renames_move_no_content() {
    let (_, [one, other]) = devices(["old/a"]);
    one.rename("old", "new");
    let sent = one.sync();
    assert_eq!([sent.renamed, sent.sent_bytes], [1, 0]);
    let received = other.sync();
    assert_eq!([received.renamed, received.received_bytes], [1, 0]);
    assert_eq!(one.shown(), other.shown());
}

#[test]
fn a_file_that_was_copied_and_deleted_counts_as_renamed() {
    let (_, [one, other]) = devices(["old/a"]);
    // As after a move to another disk and back: only the content is the same.
    std::fs::create_dir(one.path("new")).expect("the folder is created");
    std::fs::copy(one.path("old/a"), one.path("new/a")).expect("the file is copied");
    std::fs::remove_dir_all(one.path("old")).expect("the folder is removed");
    let sent = one.sync();
    assert_eq!([sent.renamed, sent.sent_bytes], [1, 0]);
    let received = other.sync();
    assert_eq!([received.renamed, received.received_bytes], [1, 0]);
    assert_eq!(one.shown(), other.shown());
}

#[test]
fn a_folder_that_was_moved_in_arrives_whole() {
    let (server, [one, _]) = devices([]);
    let folder = server.make(NodeId::ROOT, "elsewhere", NodeKind::Folder);
    let node = server.make(folder, "x", NodeKind::File);
    // The second name of a file follows in a later round.
    server.run(Op::Link { node, parent: folder, name: name("y") }).expect("the link is made");
    one.sync();
    let from = (NodeId::ROOT, name("elsewhere"));
    let to = (top(&server), name("new"));
    server.run(Op::Rename { from, to, replace: Replace::Nothing }).expect("the folder is renamed");
    one.sync();
    assert!(one.path("new/x").exists() && one.path("new/y").exists());
    // With the server's permissions, it could not be entered.
    assert_eq!(one.path("new").metadata().expect("the file exists").mode() & 0o700, 0o700);
}

#[test]
fn a_new_file_goes_to_the_folder_that_has_its_path_now() {
    let (server, [one, other]) = devices(["current/january", "next/plan"]);
    let to = |name: &str| (top(&server), super::name(name));
    for [from, to] in [["current", "2025"], ["next", "current"]].map(|names| names.map(to)) {
        server.run(Op::Rename { from, to, replace: Replace::Nothing }).expect("the folder is renamed");
    }
    one.write("current/report", "report");
    for device in [&one, &other, &one] {
        device.sync();
    }
    assert_eq!(one.shown(), other.shown());
    assert!(other.path("2025/january").exists() && !other.path("2025/report").exists());
    assert_eq!(["current/plan", "current/report"].map(|path| other.read(path)), ["next/plan", "report"]);
}

#[test]
fn a_kept_folder_that_comes_back_is_compared_again() {
    let (server, [mut one, other]) = devices(["in/a"]);
    one.settings.options.sync_deletions = false;
    let at = (top(&server), name("in"));
    let node = server.named(at.0, &at.1).expect("the catalog answers").expect("the node exists").node.id;
    let gone = Op::Unlink { parent: at.0, name: at.1.clone(), what: Unlink::Tree };
    server.run(gone.clone()).expect("the folder is deleted");
    assert_eq!(one.sync().kept, 1);
    server.run(Op::Undelete { node, to: at }).expect("the folder is restored");
    other.write("in/a", "changed there");
    other.sync();
    one.sync();
    assert_eq!(one.read("in/a"), "changed there");

    server.run(gone).expect("the folder is deleted");
    one.sync();
    one.settings.options.sync_deletions = true;
    one.write("in/a", "changed here");
    one.sync();
    other.sync();
    assert_eq!([one.read("in/a"), other.read("in/a")], ["changed here"; 2]);
}

#[test]
fn a_change_right_behind_an_own_one_arrives() {
    let (server, [one, mut other]) = devices(["a"]);
    other.settings.options.policy = ConflictPolicy::KeepLocal;
    one.write("a", "1");
    other.write("a", "2");
    *server.after_push.lock() = Some(Box::new(move |_| drop(other.sync())));
    one.sync();
    assert_eq!(one.read("a"), "2");
}

#[test]
fn permissions_right_behind_an_own_change_arrive() {
    let (server, [one, _]) = devices(["a"]);
    one.write("a", "1");
    let node = node(&server, "a").id;
    let attrs = Attrs { mode: Some(0o600), ..Attrs::default() };
    *server.after_push.lock() = Some(Box::new(move |server: &Server| {
        server.run(Op::SetAttrs { node, attrs }).expect("the mode is changed")
    }));
    one.sync();
    assert_eq!(one.path("a").metadata().expect("the file exists").mode() & 0o777, 0o600);
}

#[test]
fn a_changed_byte_moves_only_its_chunks() {
    let (_, [one, other]) = devices([]);
    let mut content = Random::seeded().bytes(6 << 20);
    one.write("large", &content);
    assert!(one.sync().sent_bytes >= 6 << 20);
    other.sync();
    content[3 << 20] ^= 1;
    one.write("large", &content);
    assert!(one.sync().sent_bytes < 3 << 20);
    assert!(other.sync().received_bytes < 3 << 20);
    assert_eq!(std::fs::read(other.path("large")).expect("the file is read"), content);
}

#[test]
fn a_changed_large_file_brings_what_the_server_lacks() {
    let (server, [one, _]) = devices([]);
    // Its list of chunks has a page, and it is too large for one request.
    let mut content = Random::seeded().bytes(20 << 20);
    one.write("large", &content);
    one.sync();
    let first = ChunkId::from_body(&content[..chunker::cut(&content)]);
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
    let last = file.head().and_then(|head| head.extents.last()).expect("the file has a chunk");
    let lost = server.chunks.lose(&last.id).expect("the chunk is removed");
    assert_eq!(other.try_sync().expect("the server answers").waiting.len(), 1);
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
    // A request has at most 256 chunks.
    assert_eq!(server.chunks.calls().len() - before, 2);
    assert_eq!(one.shown(), other.shown());
}

#[test]
fn a_lost_chunk_keeps_back_only_its_own_file() {
    let (server, [one, other]) = devices([]);
    let names = ["1", "2", "3"];
    names.iter().for_each(|name| one.write(name, name));
    one.sync();
    server.chunks.lose(&ChunkId::from_body(b"2")).expect("the chunk is removed");
    assert_eq!(other.try_sync().expect("the server answers").waiting.len(), 1);
    assert_eq!(names.map(|name| other.path(name).exists()), [true, false, true]);
}

#[test]
fn a_device_that_may_not_write_requests_ids_once() {
    let (server, [_, viewer]) = devices([]);
    server.is_read_only.store(true, Ordering::Relaxed);
    (0..50).for_each(|number| viewer.write(&number.to_string(), "new"));
    let before = server.asked();
    let summary = viewer.try_sync().expect("the server answers");
    assert_eq!((summary.failed.len(), summary.sent_bytes), (50, 0));
    assert!(server.asked() - before < 10, "{} requests", server.asked() - before);
}

#[test]
fn extended_attributes_are_synchronised_on_request() {
    let server = server();
    let [mut one, mut other, plain] = [(); 3].map(|()| Device::new(&server));
    one.settings.with_xattrs = true;
    other.settings.with_xattrs = true;
    let colour = |device: &Device| {
        let mut value = [0; 16];
        let length = getxattr(device.path("a"), "user.colour", &mut value[..]);
        length.map(|length| value[..length].to_vec())
    };
    one.write("a", "a");
    for text in [&b"green"[..], b"red"] {
        setxattr(one.path("a"), "user.colour", text, XattrFlags::empty()).expect("the attribute is set");
        for device in [&one, &other, &plain] {
            device.sync();
        }
        assert_eq!(colour(&other).expect("the attribute exists"), text);
        assert!(colour(&plain).is_err());
    }
}

#[test]
fn a_change_that_keeps_size_and_time_is_found() {
    let (_, [one, other]) = devices(["a"]);
    let time = one.path("a").metadata().and_then(|found| found.modified()).expect("the time is readable");
    one.write("a", "b");
    let file = File::options().write(true).open(one.path("a"));
    file.and_then(|file| file.set_modified(time)).expect("the time is set");
    one.sync();
    other.sync();
    assert_eq!(other.read("a"), "b");
}

#[test]
fn a_change_right_after_a_file_was_read_is_found() {
    let (server, [one, other]) = devices(["a"]);
    for number in 0..10 {
        one.write("a", format!("{number} before"));
        let path = one.path("a");
        let mut is_changed = false;
        *server.fault.lock() = Some(Box::new(move |request: Request<'_>| {
            // The file was read for this request. It keeps its size and its time.
            if matches!(request, Request::Chunks) && !std::mem::replace(&mut is_changed, true) {
                let time = path.metadata().and_then(|found| found.modified()).expect("the time is readable");
                std::fs::write(&path, format!("{number} behind")).expect("the file is written");
                let file = File::options().write(true).open(&path).expect("the file opens");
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
    let before = server.asked();
    assert!(one.sync().is_quiet());
    // The project, the folder, and the change feed.
    assert_eq!(server.asked() - before, 3);
}

#[test]
fn hard_links_stay_linked() {
    let (_, [one, other]) = devices(["a"]);
    // More names than a run has rounds.
    let names: Vec<String> = (0..30).map(|number| number.to_string()).collect();
    names.iter().for_each(|name| std::fs::hard_link(one.path("a"), one.path(name)).expect("a link"));
    one.sync();
    other.sync();
    let inode = |path: &str| other.path(path).metadata().expect("the file exists").ino();
    assert!(names.iter().all(|name| inode(name) == inode("a")));
    assert_eq!(one.shown(), other.shown());
}

#[test]
fn replaced_and_deleted_files_are_in_the_trash() {
    let (_, [one, other]) = devices(["replaced", "in/deleted"]);
    one.write("replaced", "new");
    std::fs::remove_dir_all(one.path("in")).expect("the folder is removed");
    one.sync();
    other.sync();
    assert_eq!(one.shown(), other.shown());
    for path in ["replaced", "in/deleted"] {
        assert_eq!(other.read(&format!("{TRASHED}/{path}")), path);
    }
}

#[test]
fn a_lost_connection_loses_nothing() {
    let (server, [one, other]) = devices(["a"]);
    other.write("a", "changed");
    server.is_cut_off.store(true, Ordering::Relaxed);
    assert!(other.try_sync().is_err());
    server.is_cut_off.store(false, Ordering::Relaxed);
    other.sync();
    one.sync();
    assert_eq!(one.read("a"), "changed");
}
