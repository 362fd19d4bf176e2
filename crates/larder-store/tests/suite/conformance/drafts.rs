//! Drafts: nodes that are not visible yet, and folders that are temporarily hidden. Also covers
//! permanently deleted folders.

use super::history::{purge, unlink};
use super::{Case, ROOT, Session, location, name, set_content};
use larder_core::{ErrorKind, NodeKind};
use larder_store::catalog::{CatalogChange, NewNode, Op, RawTable};

pub(super) const CASES: &[Case] = &[
    (
        "drafts become visible and leave no history",
        drafts_leave_no_history,
    ),
    (
        "a draft folder appears with its contents",
        draft_folders_appear_with_their_contents,
    ),
    (
        "a concealed folder keeps its history",
        concealed_folders_keep_their_history,
    ),
    (
        "expiring a folder expires its former contents",
        expiring_a_folder_expires_its_former_contents,
    ),
];

fn drafts_leave_no_history(s: &Session<'_>) {
    let draft = |text: &str| {
        let id = s.new_id();
        let mut node = Box::new(super::new_node(id, NodeKind::File));
        node.draft = true;
        s.apply(Op::Create {
            parent: ROOT,
            name: name(text),
            node,
        });
        id
    };
    let kept = draft("kept");
    let dropped = draft("dropped");
    assert!(s.node(kept).draft);
    s.apply(set_content(kept, 10));
    assert!(!s.node(kept).draft);
    assert_eq!(s.catalog.versions(kept).expect("there are versions"), []);
    s.apply(unlink(ROOT, "dropped"));
    assert_eq!(
        s.catalog
            .node(dropped)
            .expect_err("the draft is deleted")
            .kind(),
        ErrorKind::NotFound
    );
    assert_eq!(
        s.catalog
            .deleted(ROOT, None)
            .expect("the history is readable"),
        []
    );
}

fn draft_folders_appear_with_their_contents(s: &Session<'_>) {
    let draft = |text: &str| {
        let id = s.new_id();
        let node = Box::new(NewNode {
            draft: true,
            ..super::new_node(id, NodeKind::Folder)
        });
        s.apply(Op::Create {
            parent: ROOT,
            name: name(text),
            node,
        });
        (id, s.file(id, "inside"))
    };
    s.file(ROOT, "taken");
    let (kept, inside) = draft("taken");
    let (dropped, _) = draft("dropped");
    assert_eq!(
        (s.names(ROOT), s.node(ROOT).nlink),
        (vec!["taken".into()], 2)
    );
    let publish = |node, text| Op::Link {
        node,
        parent: ROOT,
        name: name(text),
    };
    assert_eq!(
        s.expect_rejection(publish(kept, "taken")),
        ErrorKind::Exists
    );
    s.apply(publish(kept, "kept"));
    assert_eq!(
        (s.lookup(ROOT, "kept"), s.lookup(kept, "inside")),
        (Some(kept), Some(inside))
    );
    assert_eq!(
        (s.expect_rejection(publish(kept, "too")), s.node(ROOT).nlink),
        (ErrorKind::Denied, 3)
    );
    assert_eq!(
        s.expect_rejection(Op::Discard { node: kept }),
        ErrorKind::Invalid
    );
    let changes = s.apply(Op::Discard { node: dropped }).changes;
    assert!(
        matches!(changes[..], [CatalogChange::Unlinked { .. }]),
        "a full disk accepts only removals"
    );
    assert_eq!(
        s.catalog
            .deleted(ROOT, None)
            .expect("the history is readable"),
        [],
        "no user has seen it"
    );
    assert_eq!(
        s.catalog
            .arrivals(&location(ROOT, "dropped"), None, 1)
            .expect("the history is readable"),
        []
    );
    purge(s, i64::MIN + 1);
    assert_eq!(
        (s.names(ROOT), s.counts().nodes),
        (vec!["kept".into(), "taken".into()], 4)
    );
}

fn concealed_folders_keep_their_history(s: &Session<'_>) {
    let top = s.folder(ROOT, "top");
    let sub = s.folder(top, "sub");
    s.apply(unlink(ROOT, "top"));
    let conceal = || {
        let back = Op::Undelete {
            node: top,
            to: location(ROOT, "top"),
        };
        s.run(vec![back, Op::Conceal { node: top }])
            .expect("the folder is concealed");
    };
    conceal();
    assert_eq!(
        (s.lookup(ROOT, "top"), s.node(ROOT).nlink, s.node(top).nlink),
        (None, 2, 3)
    );
    assert_eq!(
        s.expect_rejection(Op::Conceal { node: top }),
        ErrorKind::Invalid
    );
    let inside = s.file(top, "inside");
    s.apply(Op::Discard { node: top });
    let deleted = s
        .catalog
        .deleted(ROOT, None)
        .expect("the history is readable");
    assert_eq!(
        deleted
            .iter()
            .map(|deletion| deletion.node)
            .collect::<Vec<_>>(),
        [top]
    );
    let table = RawTable::Restores;
    let key = top.0.to_be_bytes();
    s.apply(Op::SetRecord {
        table,
        key: key.to_vec(),
        value: Some(vec![1]),
    });
    conceal();
    assert_eq!(
        s.catalog
            .record(table, &key)
            .expect("the record is readable"),
        None,
        "the folder is back"
    );
    s.apply(Op::Link {
        node: top,
        parent: ROOT,
        name: name("top"),
    });
    assert_eq!(
        (
            s.lookup(ROOT, "top"),
            s.lookup(top, "sub"),
            s.lookup(top, "inside")
        ),
        (Some(top), Some(sub), Some(inside))
    );
    assert_eq!((s.node(ROOT).nlink, s.node(top).draft), (3, false));
    let arrivals = s
        .catalog
        .arrivals(&location(ROOT, "top"), None, 9)
        .expect("the history is readable");
    assert_eq!(
        arrivals.last().map(|arrival| arrival.at.0),
        Some(s.clock.get()),
        "it was hidden until now"
    );
    assert_eq!(
        s.catalog
            .deleted(ROOT, None)
            .expect("the history is readable"),
        []
    );
    assert_eq!(
        s.expect_rejection(Op::Conceal { node: inside }),
        ErrorKind::Invalid
    );
    assert_eq!(
        s.expect_rejection(Op::Conceal { node: ROOT }),
        ErrorKind::Invalid
    );
}

fn expiring_a_folder_expires_its_former_contents(s: &Session<'_>) {
    let top = s.folder(ROOT, "top");
    let [removed, linked] = ["removed", "linked"].map(|text| s.file(top, text));
    s.apply(unlink(top, "removed"));
    s.apply(Op::Link {
        node: linked,
        parent: ROOT,
        name: name("link"),
    });
    s.apply(unlink(ROOT, "link"));
    s.apply(unlink(ROOT, "top"));
    s.apply(Op::Expire { node: top });
    for node in [top, removed, linked] {
        let to = location(ROOT, "back");
        assert_eq!(
            s.expect_rejection(Op::Revive { node, to }),
            ErrorKind::NotFound
        );
    }
    let (node, to) = (top, location(ROOT, "back"));
    assert_eq!(
        s.expect_rejection(Op::ReviveEmpty { node, to }),
        ErrorKind::NotFound
    );
    for node in [top, removed] {
        assert_eq!(
            s.expect_rejection(Op::Undelete {
                node,
                to: location(ROOT, "back")
            }),
            ErrorKind::NotFound
        );
    }
    purge(s, 0);
    for id in [top, removed, linked] {
        assert_eq!(
            s.catalog.node(id).expect_err("it was purged").kind(),
            ErrorKind::NotFound
        );
    }
}
