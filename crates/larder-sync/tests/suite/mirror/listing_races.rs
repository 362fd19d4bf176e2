//! Tests races between listings and the change feed, in which the feed reports a change before a
//! listing page with the older state arrives.

use super::device::manifest_root;
use super::{ROOT, follow, name, new_mirror, tree};
use larder_core::{NodeId, NodeKind, Timestamp};
use larder_store::{Catalog, Op};
use larder_testkit::Server;
use std::sync::Arc;

#[test]
fn stale_listing_does_not_hide_new_entries() {
    let server = Server::new();
    server.create(ROOT, "before", NodeKind::File);
    let mirror = new_mirror(&server);
    let mirror = Arc::new(mirror);
    let follower = mirror.clone();
    *server.after_listing.lock() = Some(Box::new(move |server: &Server| {
        server.create(ROOT, "after", NodeKind::File);
        follow(&follower);
    }));
    assert_eq!(tree(&*mirror), tree(&server.catalog));
    assert!(tree(&*mirror).contains_key("/after"));
}

/// Sets the content of a file on the server.
fn write(server: &Server, file: NodeId, content: u8) {
    let mtime = Timestamp(1);
    let op = Op::SetContent {
        node: file,
        root: manifest_root(content),
        mtime,
        interim: None,
        base: None,
    };
    server.run(op).expect("the change is committed");
}

#[test]
fn files_written_during_their_first_listing_are_current() {
    let server = Server::new();
    let file = server.create(ROOT, "file", NodeKind::File);
    let mirror = new_mirror(&server);
    let mirror = Arc::new(mirror);
    let follower = mirror.clone();
    *server.after_listing.lock() = Some(Box::new(move |server: &Server| {
        write(server, file, 1);
        follow(&follower);
    }));
    assert_eq!(tree(&*mirror), tree(&server.catalog));
    assert_eq!(
        mirror
            .lookup(ROOT, &name("file"))
            .expect("node exists")
            .manifest_root(),
        Some(&manifest_root(1))
    );
}

#[test]
fn stale_listing_does_not_restore_old_content() {
    let server = Server::new();
    let folder = server.create(ROOT, "folder", NodeKind::Folder);
    let other = server.create(ROOT, "other", NodeKind::Folder);
    let file = server.create(folder, "file", NodeKind::File);
    server
        .run(Op::Link {
            node: file,
            parent: other,
            name: name("link"),
        })
        .expect("the change is committed");
    let mirror = new_mirror(&server);
    for known in [ROOT, folder] {
        mirror.list(known, None, 9).expect("the folder is listed");
    }
    let mirror = Arc::new(mirror);
    let follower = mirror.clone();
    *server.after_listing.lock() = Some(Box::new(move |server: &Server| {
        write(server, file, 1);
        follow(&follower);
        server.remove(ROOT, "folder");
        follow(&follower);
        // Everything below a restored folder is marked as stale.
        server
            .run(Op::Undelete {
                node: folder,
                to: (ROOT, name("folder")),
            })
            .expect("the folder is restored");
        follow(&follower);
    }));
    mirror.list(other, None, 9).expect("the folder is listed");
    assert_eq!(
        mirror
            .lookup(other, &name("link"))
            .expect("node exists")
            .manifest_root(),
        Some(&manifest_root(1))
    );
}

#[test]
fn changes_during_a_request_for_subtrees_arrive_through_the_feed() {
    let server = Server::new();
    let folder = server.create(ROOT, "folder", NodeKind::Folder);
    let [file, _] = ["file", "removed"].map(|text| server.create(folder, text, NodeKind::File));
    let mirror = Arc::new(new_mirror(&server));
    let follower = mirror.clone();
    let (sender, thread) = std::sync::mpsc::channel();
    *server.after_listing.lock() = Some(Box::new(move |server: &Server| {
        write(server, file, 1);
        server.remove(folder, "removed");
        server.create(folder, "new", NodeKind::File);
        sender
            .send(std::thread::spawn(move || follow(&follower)))
            .expect("the test is waiting");
    }));
    mirror.load_subtrees(&[ROOT]).expect("the tree is listed");
    thread
        .try_recv()
        .expect("the hook has run")
        .join()
        .expect("the feed is followed");
    assert_eq!(tree(mirror.local()), tree(&server.catalog));
}

#[test]
fn stale_subtrees_do_not_undo_newer_lookups_and_listings() {
    for is_lookup in [true, false] {
        let server = Server::new();
        server.create(ROOT, "file", NodeKind::File);
        let mirror = Arc::new(new_mirror(&server));
        let reader = mirror.clone();
        *server.after_listing.lock() = Some(Box::new(move |server: &Server| {
            server.remove(ROOT, "file");
            if is_lookup {
                server.create(ROOT, "file", NodeKind::File);
                reader.lookup(ROOT, &name("file")).expect("the file exists");
            } else {
                reader.list(ROOT, None, 9).expect("the folder is listed");
            }
        }));
        mirror.load_subtrees(&[ROOT]).expect("the tree is listed");
        assert_eq!(tree(&*mirror), tree(&server.catalog));
    }
}

#[test]
fn first_listing_waits_for_subtrees_that_are_being_loaded() {
    let server = Server::new();
    let mirror = Arc::new(new_mirror(&server));
    let reader = mirror.clone();
    let (sender, waited) = std::sync::mpsc::channel();
    // The response cannot arrive while the hook runs, so the listing waits for as long as it is
    // allowed to.
    *server.after_listing.lock() = Some(Box::new(move |_: &Server| {
        let started = std::time::Instant::now();
        reader.list(ROOT, None, 9).expect("the folder is listed");
        sender.send(started.elapsed()).expect("the test is waiting");
    }));
    mirror.load_subtrees(&[ROOT]).expect("the tree is listed");
    assert!(waited.try_recv().expect("the hook has run").as_millis() >= 500);
}
