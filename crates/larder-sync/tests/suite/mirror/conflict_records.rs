//! Tests the records that tell the user about conflicts: when they are listed, and when they are
//! pruned.

use super::device::{Device, manifest_root};
use super::{ROOT, commit, tree};
use larder_core::Timestamp;
use larder_drive::conflict::{ConflictKind, ConflictSubject};
use larder_store::catalog::{Attrs, RawTable};
use larder_store::{Catalog, Op};
use larder_testkit::Server;
use std::collections::BTreeSet;

#[test]
fn conflicts_are_listed_while_both_sides_exist() {
    let server = Server::new();
    let one = Device::new(&server);
    let two = Device::new(&server);
    let file = one
        .create_node(ROOT, "file", Some(0))
        .expect("file was created");
    one.settle();
    assert_eq!(two.lookup(ROOT, "file"), file);
    one.write(file, 1).expect("the file is written");
    one.settle();
    two.write(file, 2).expect("the file is written");
    let first = two.mirror.claim_from(0, 9).expect("outbox is readable");
    two.write_at(file, 3, 7).expect("the data is written");
    assert_eq!(first.len(), 1, "the second content has its own entry");
    assert!(two.push(1), "the first entry is rejected");
    let conflicts = two.mirror.conflicts().expect("records are readable");
    let [conflict] = &conflicts[..] else {
        panic!("expected one conflict")
    };
    assert_eq!(
        conflict.kind,
        ConflictKind::BothKept {
            theirs: file,
            subject: ConflictSubject::Content
        }
    );
    // The conflict copy immediately has the latest local content.
    let copy = two.mirror.node(conflict.ours).expect("the node exists");
    assert_eq!((copy.size_bytes(), copy.mtime), (4, Timestamp(7)));
    two.settle();
    assert_eq!(
        two.mirror.conflicts().expect("records are readable"),
        std::slice::from_ref(conflict)
    );
    assert_eq!(two.contents(), BTreeSet::from([2, 4]));
    two.remove(ROOT, "file (conflict)")
        .expect("the name is removed");
    assert_eq!(two.mirror.conflicts().expect("records are readable"), []);
}

#[test]
fn resolved_conflict_records_are_pruned_to_make_room() {
    let server = Server::new();
    let one = Device::new(&server);
    let two = Device::new(&server);
    // More records than the limit, all for nodes that no longer exist.
    let stale_record = |number: u64| {
        let key = (1000 + number).to_be_bytes().to_vec();
        let record = format!(
            r#"{{"theirs":{0},"ours":{0},"over":"Name","at":1}}"#,
            1000 + number
        );
        Op::SetRecord {
            table: RawTable::Conflicts,
            key,
            value: Some(record.into_bytes()),
        }
    };
    commit(&two.mirror, (0..10_000).map(stale_record).collect()).expect("the change is committed");
    for (device, content) in [(&one, 1), (&two, 2)] {
        for text in ["a", "b"] {
            device
                .create_node(ROOT, text, Some(content))
                .expect("file was created");
        }
        device.settle();
    }
    assert_eq!(
        two.mirror.conflicts().expect("records are readable").len(),
        2
    );
    assert_eq!(
        two.mirror
            .local()
            .records_page(RawTable::Conflicts, None, usize::MAX)
            .expect("the records are readable")
            .len(),
        2
    );
}

#[test]
fn conflicted_file_shows_the_remote_content() {
    let server = Server::new();
    let one = Device::new(&server);
    let two = Device::new(&server);
    let file = one
        .create_node(ROOT, "a", Some(1))
        .expect("file was created");
    one.settle();
    two.settle();
    two.write(file, 2).expect("the file is written");
    two.push_all();
    one.write(file, 3).expect("the file is written");
    let attrs = Attrs {
        mode: Some(0o600),
        ..Attrs::default()
    };
    one.run(Op::SetAttrs { node: file, attrs })
        .expect("the change is committed");
    one.push(1);
    let content = |name: &str| {
        one.mirror
            .node(one.lookup(ROOT, name))
            .expect("node exists")
            .manifest_root()
            .cloned()
    };
    assert_eq!(content("a"), Some(manifest_root(2)));
    assert_eq!(content("a (conflict)"), Some(manifest_root(3)));
    // Later writes are based on the server's content, so they do not conflict.
    one.write(file, 4).expect("the file is written");
    one.settle();
    assert_eq!(content("a"), Some(manifest_root(4)));
    assert_eq!(tree(&one.mirror).len(), 2);
}
