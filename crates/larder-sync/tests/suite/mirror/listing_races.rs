//! Listings that the change feed overtakes: it reports a change before the page with the older state arrives.

use super::device::head;
use super::{ROOT, follow, mirror_of, name, tree};
use larder_core::{NodeId, NodeKind, Timestamp};
use larder_store::{Catalog, Op};
use larder_testkit::Server;
use std::sync::Arc;

#[test]
fn outdated_listings_hide_no_new_entries() {
    let server = Server::new();
    server.make(ROOT, "before", NodeKind::File);
    let mirror = mirror_of(&server);
    let mirror = Arc::new(mirror);
    let following = mirror.clone();
    *server.meanwhile.lock() = Some(Box::new(move |server: &Server| {
        server.make(ROOT, "after", NodeKind::File);
        follow(&following);
    }));
    assert_eq!(tree(&*mirror), tree(&server.catalog));
    assert!(tree(&*mirror).contains_key("/after"));
}

/// Sets the content of a file at the server.
fn write(server: &Server, file: NodeId, content: u8) {
    let mtime = Timestamp(1);
    let op = Op::SetContent { node: file, head: head(content), mtime, interim: None, base: None };
    server.run(op).expect("the change is committed");
}

#[test]
fn files_written_during_their_first_listing_are_current() {
    let server = Server::new();
    let file = server.make(ROOT, "file", NodeKind::File);
    let mirror = mirror_of(&server);
    let mirror = Arc::new(mirror);
    let following = mirror.clone();
    *server.meanwhile.lock() = Some(Box::new(move |server: &Server| {
        write(server, file, 1);
        follow(&following);
    }));
    assert_eq!(tree(&*mirror), tree(&server.catalog));
    assert_eq!(mirror.lookup(ROOT, &name("file")).expect("node exists").head(), Some(&head(1)));
}

#[test]
fn outdated_listings_bring_back_no_old_content() {
    let server = Server::new();
    let folder = server.make(ROOT, "folder", NodeKind::Folder);
    let other = server.make(ROOT, "other", NodeKind::Folder);
    let file = server.make(folder, "file", NodeKind::File);
    server.run(Op::Link { node: file, parent: other, name: name("link") }).expect("the change is committed");
    let mirror = mirror_of(&server);
    for known in [ROOT, folder] {
        mirror.list(known, None, 9).expect("the folder is listed");
    }
    let mirror = Arc::new(mirror);
    let following = mirror.clone();
    *server.meanwhile.lock() = Some(Box::new(move |server: &Server| {
        write(server, file, 1);
        follow(&following);
        server.remove(ROOT, "folder");
        follow(&following);
        // Everything below a folder that returns is marked as stale.
        server
            .run(Op::Undelete { node: folder, to: (ROOT, name("folder")) })
            .expect("the folder is restored");
        follow(&following);
    }));
    mirror.list(other, None, 9).expect("the folder is listed");
    assert_eq!(mirror.lookup(other, &name("link")).expect("node exists").head(), Some(&head(1)));
}
