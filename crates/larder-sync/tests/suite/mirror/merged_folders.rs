//! Tests the folders that a device merges or creates after the server has rejected a change.

use super::device::{Device, manifest_root};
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
    let theirs = server.create(ROOT, "folder", NodeKind::Folder);
    let device = Device::new(&server);
    let ours = device.create_node(ROOT, "folder", None).expect("folder was created");
    device.create_draft(ours, "draft").expect("the draft is created");
    device.push(1);
    // The server's listing of the folder does not include the draft.
    assert_eq!(names(&device.mirror), ["/folder", "/folder/draft"]);
    let draft = device.lookup(theirs, "draft");
    let pending_steps = |folder| {
        device
            .mirror
            .store
            .pending_step_count(folder, Some(&name("draft")))
            .expect("the pending step count is readable")
    };
    assert_eq!((pending_steps(ours), pending_steps(theirs)), (0, 1));
    device.write(draft, 1).expect("the file is published");
    device.settle();
    assert_eq!(names(&server.catalog), ["/folder", "/folder/draft"]);
    assert_eq!(names(&device.mirror), ["/folder", "/folder/draft"]);
    assert_eq!(pending_steps(theirs), 0);
}

#[test]
fn a_recovery_folder_can_be_listed_before_it_is_sent() {
    let server = Server::new();
    let device = Device::new(&server);
    assert_eq!(names(&device.mirror), Vec::<String>::new());
    let id = device.create_node(ROOT, "file", Some(1)).expect("file was created");
    // The server rejects the file, because another node already has its id.
    let content = NodeContent::File(manifest_root(7));
    let kind = NodeKind::File;
    let node = NewNode { id, kind, mode: 0o644, uid: 1, gid: 2, content, mtime: None, draft: false };
    let create = Op::Create { parent: ROOT, name: name("other"), node: Box::new(node) };
    server.run(create).expect("node was created");
    device.push(1);
    server.is_unreachable.store(true, Ordering::Relaxed);
    assert!(names(&device.mirror).contains(&"/Recovered/file".to_owned()), "{:?}", names(&device.mirror));
    server.is_unreachable.store(false, Ordering::Relaxed);
    device.settle();
    assert_eq!(names(&server.catalog), ["/Recovered", "/Recovered/file", "/other"]);
    assert_eq!(names(&device.mirror), ["/Recovered", "/Recovered/file", "/other"]);
}
