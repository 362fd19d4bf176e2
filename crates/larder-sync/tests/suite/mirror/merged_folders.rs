//! Folders that a device merges with others, or creates, after the server has refused a change.

use super::device::{Device, head};
use super::{ROOT, name, tree};
use larder_core::{NodeContent, NodeKind};
use larder_store::catalog::NewNode;
use larder_store::{Catalog, Op};
use larder_testkit::Server;
use std::sync::atomic::Ordering;

fn names(catalog: &dyn Catalog) -> Vec<String> {
    tree(catalog).into_keys().collect()
}

#[test]
fn a_draft_in_a_merged_folder_keeps_its_name() {
    let server = Server::new();
    let theirs = server.make(ROOT, "folder", NodeKind::Folder);
    let device = Device::new(&server);
    let ours = device.make(ROOT, "folder", None).expect("folder was created");
    device.draft(ours, "draft").expect("the draft is created");
    device.push(1);
    // The server lists its folder without the draft.
    assert_eq!(names(&device.mirror), ["/folder", "/folder/draft"]);
    let draft = device.look(theirs, "draft");
    let marks =
        |folder| device.mirror.store.queued_times(folder, Some(&name("draft"))).expect("marks are readable");
    assert_eq!((marks(ours), marks(theirs)), (0, 1));
    device.write(draft, 1).expect("the file is published");
    device.settle();
    assert_eq!(names(&server.catalog), ["/folder", "/folder/draft"]);
    assert_eq!(names(&device.mirror), ["/folder", "/folder/draft"]);
    assert_eq!(marks(theirs), 0);
}

#[test]
fn a_recovery_folder_can_be_listed_before_it_is_sent() {
    let server = Server::new();
    let device = Device::new(&server);
    assert_eq!(names(&device.mirror), Vec::<String>::new());
    let id = device.make(ROOT, "file", Some(1)).expect("file was created");
    // The server refuses the file, because it uses the id for another node.
    let content = NodeContent::File(head(7));
    let kind = NodeKind::File;
    let node = NewNode { id, kind, mode: 0o644, uid: 1, gid: 2, content, mtime: None, draft: false };
    let make = Op::Create { parent: ROOT, name: name("other"), node: Box::new(node) };
    server.run(make).expect("node was created");
    device.push(1);
    server.is_cut_off.store(true, Ordering::Relaxed);
    assert!(names(&device.mirror).contains(&"/Recovered/file".to_owned()), "{:?}", names(&device.mirror));
    server.is_cut_off.store(false, Ordering::Relaxed);
    device.settle();
    assert_eq!(names(&server.catalog), ["/Recovered", "/Recovered/file", "/other"]);
    assert_eq!(names(&device.mirror), ["/Recovered", "/Recovered/file", "/other"]);
}
