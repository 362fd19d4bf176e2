//! Commits: atomicity, preconditions, idempotency, and the change feed.

use super::history::unlink;
use super::{Case, ROOT, Session, create, location, name, new_node, set_content};
use larder_core::{ErrorKind, NodeId, NodeKind, OpId, RANGE_BITS, Timestamp};
use larder_store::catalog::{
    Attrs, CatalogChange, Commit, Cursor, Durability, Expect, NewNode, Op, RawTable, Unlink,
};

pub(super) const CASES: &[Case] = &[
    ("commits are atomic", commits_are_atomic),
    ("operations see earlier ones", operations_see_earlier_ones),
    (
        "preconditions are checked first",
        preconditions_are_checked_first,
    ),
    ("nodes with a path are alive", nodes_with_a_path_are_alive),
    (
        "a hard-linked file is deleted once all its folders are",
        file_is_deleted_once_all_its_folders_are,
    ),
    (
        "devices wait for hidden folders",
        devices_wait_for_hidden_folders,
    ),
    (
        "a record can be a precondition",
        a_record_can_be_a_precondition,
    ),
    (
        "an operation id is applied once",
        an_operation_id_is_applied_once,
    ),
    ("assigned ids are remembered", assigned_ids_are_remembered),
    ("ids are never reused", ids_are_never_reused),
    (
        "the feed has every change once and in order",
        the_feed_has_every_change_once,
    ),
    (
        "concurrent commits are all applied",
        concurrent_commits_are_all_applied,
    ),
    (
        "a large commit is fully applied",
        a_large_commit_is_fully_applied,
    ),
];

fn commits_are_atomic(s: &Session<'_>) {
    let file = s.file(ROOT, "file");
    let before = (s.node(ROOT), s.node(file));
    let cursor = s.latest_cursor();
    let failed = s.run(vec![
        create(s.new_id(), ROOT, "new", NodeKind::File),
        set_content(file, 10),
        Op::Unlink {
            parent: ROOT,
            name: name("missing"),
            mode: Unlink::File,
        },
    ]);
    assert_eq!(
        failed.expect_err("the last operation fails").kind(),
        ErrorKind::NotFound
    );
    assert_eq!((s.node(ROOT), s.node(file)), before);
    assert_eq!(s.changes_after(&cursor), []);
    assert_eq!(s.lookup(ROOT, "new"), None);
}

fn operations_see_earlier_ones(s: &Session<'_>) {
    let folder = s.new_id();
    let file = s.new_id();
    let ops = vec![
        create(folder, ROOT, "folder", NodeKind::Folder),
        create(file, folder, "file", NodeKind::File),
        set_content(file, 10),
        Op::Unlink {
            parent: folder,
            name: name("file"),
            mode: Unlink::File,
        },
        Op::Unlink {
            parent: ROOT,
            name: name("folder"),
            mode: Unlink::EmptyFolder,
        },
        create(s.new_id(), ROOT, "folder", NodeKind::File),
    ];
    assert_eq!(
        s.run(ops)
            .expect("each operation sees the earlier ones")
            .changes
            .len(),
        6
    );
    assert_eq!(s.names(ROOT), ["folder"]);
}

fn preconditions_are_checked_first(s: &Session<'_>) {
    let file = s.file(ROOT, "file");
    let version = s.node(file).version;
    let satisfied = vec![
        Expect::Version(file, version),
        Expect::Name(ROOT, name("file"), Some(file)),
        Expect::Name(ROOT, name("other"), None),
    ];
    s.run_if(satisfied.clone(), vec![set_content(file, 10)])
        .expect("all conditions hold");
    let failing = [
        Expect::Version(file, version),
        Expect::Version(NodeId(999), 1),
        Expect::Name(ROOT, name("file"), None),
        Expect::Name(ROOT, name("file"), Some(NodeId(999))),
        Expect::Name(ROOT, name("other"), Some(file)),
    ];
    for expect in failing {
        let rejected = s.run_if(vec![expect], vec![set_content(file, 20)]);
        assert_eq!(
            rejected.expect_err("the condition does not hold").kind(),
            ErrorKind::Conflict
        );
    }
    assert_eq!(s.node(file).size_bytes(), 10);
}

fn nodes_with_a_path_are_alive(s: &Session<'_>) {
    let top = s.folder(ROOT, "top");
    let sub = s.folder(top, "sub");
    let file = s.file(sub, "file");
    let linked = s.file(sub, "linked");
    s.apply(Op::Link {
        node: linked,
        parent: ROOT,
        name: name("other"),
    });
    let draft = s.new_id();
    let node = Box::new(NewNode {
        draft: true,
        ..new_node(draft, NodeKind::File)
    });
    s.apply(Op::Create {
        parent: ROOT,
        name: name("draft"),
        node,
    });
    let is_alive = |node| match s.run_if(vec![Expect::Alive(node)], Vec::new()) {
        Ok(_) => true,
        Err(error) => {
            assert_eq!(error.kind(), ErrorKind::Conflict);
            false
        }
    };
    let alive = || [ROOT, top, sub, file, linked, draft, NodeId(999)].map(is_alive);
    assert_eq!(alive(), [true, true, true, true, true, false, false]);
    s.apply(Op::Unlink {
        parent: ROOT,
        name: name("top"),
        mode: Unlink::Tree,
    });
    assert_eq!(
        alive(),
        [true, false, false, false, true, false, false],
        "linked has another name"
    );
}

fn file_is_deleted_once_all_its_folders_are(s: &Session<'_>) {
    let folders = ["one", "two"].map(|text| s.folder(ROOT, text));
    // Both files are linked into both folders. The second file then loses its newest name.
    let files = ["both", "older"].map(|text| {
        let file = s.file(folders[0], text);
        s.apply(Op::Link {
            node: file,
            parent: folders[1],
            name: name(text),
        });
        file
    });
    s.apply(unlink(folders[1], "older"));
    let is_alive = |node| s.run_if(vec![Expect::Alive(node)], Vec::new()).is_ok();
    s.apply(unlink(ROOT, "two"));
    assert_eq!(files.map(is_alive), [true, true]);
    s.apply(unlink(ROOT, "one"));
    assert_eq!(files.map(is_alive), [false, false]);
    for (file, text) in files.into_iter().zip(["both", "older"]) {
        assert_eq!(
            s.expect_rejection(set_content(file, 10)),
            ErrorKind::NotFound
        );
        s.apply(Op::Revive {
            node: file,
            to: location(ROOT, text),
        });
        s.apply(set_content(file, 10));
        assert_eq!(
            (s.lookup(ROOT, text), s.node(file).nlink),
            (Some(file), 2),
            "it keeps a deleted name"
        );
    }
    s.apply(Op::Undelete {
        node: folders[0],
        to: location(ROOT, "one"),
    });
    assert_eq!(
        ["both", "older"].map(|text| s.lookup(folders[0], text)),
        files.map(Some)
    );
}

fn devices_wait_for_hidden_folders(s: &Session<'_>) {
    let top = s.folder(ROOT, "top");
    let file = s.file(top, "file");
    s.apply(Op::Conceal { node: top });
    for node in [top, file] {
        let rejected = s.run_if(vec![Expect::Alive(node)], Vec::new());
        assert_eq!(
            rejected.expect_err("it may come back").kind(),
            ErrorKind::Unavailable
        );
        assert_eq!(
            s.expect_rejection(Op::Revive {
                node,
                to: location(ROOT, "new")
            }),
            ErrorKind::Unavailable
        );
    }
    let hidden_at = s.node(top).ctime;
    let at = Timestamp(-5);
    let ops = vec![Op::Discard { node: top }];
    s.catalog
        .commit(Commit {
            at,
            op_id: None,
            preconditions: Vec::new(),
            ops,
            durability: Durability::Process,
        })
        .expect("the folder is discarded");
    let deleted = s
        .catalog
        .deleted(ROOT, None)
        .expect("the history is readable");
    assert_eq!(
        deleted[0].at, hidden_at,
        "a slow clock must not backdate the deletion"
    );
    let rejected = s.run_if(vec![Expect::Alive(file)], Vec::new());
    assert_eq!(
        rejected.expect_err("it is deleted").kind(),
        ErrorKind::Conflict
    );
}

fn a_record_can_be_a_precondition(s: &Session<'_>) {
    let set = |expect: Option<&[u8]>, value: &[u8]| {
        let table = RawTable::Settings;
        let key = b"key".to_vec();
        let value = Some(value.to_vec());
        let expect = Expect::Record(table, key.clone(), expect.map(<[u8]>::to_vec));
        s.run_if(vec![expect], vec![Op::SetRecord { table, key, value }])
            .map(drop)
    };
    assert_eq!(
        set(Some(b"1"), b"2")
            .expect_err("the record does not exist")
            .kind(),
        ErrorKind::Conflict
    );
    set(None, b"1").expect("the record does not exist");
    assert_eq!(
        set(None, b"2").expect_err("the record exists").kind(),
        ErrorKind::Conflict
    );
    set(Some(b"1"), b"2").expect("the record has the expected value");
    assert_eq!(
        s.catalog
            .record(RawTable::Settings, b"key")
            .expect("catalog is readable"),
        Some(b"2".to_vec())
    );
}

fn assigned_ids_are_remembered(s: &Session<'_>) {
    let was_assigned = |id| {
        s.catalog
            .was_id_assigned(id)
            .expect("a server knows its ids")
    };
    let id = s.new_id();
    assert_eq!([id, s.file(ROOT, "file")].map(was_assigned), [true; 2]);
    // Asking about an id does not reserve it.
    assert_eq!(
        [NodeId(0), ROOT, NodeId(5 << RANGE_BITS)].map(was_assigned),
        [false; 3]
    );
}

fn ids_are_never_reused(s: &Session<'_>) {
    let id = NodeId(5 << RANGE_BITS);
    s.apply(create(id, ROOT, "one", NodeKind::File));
    assert_eq!(
        s.expect_rejection(create(id, ROOT, "two", NodeKind::File)),
        ErrorKind::Invalid
    );
    let own = s.file(ROOT, "own");
    assert_eq!(
        s.expect_rejection(create(own, ROOT, "two", NodeKind::File)),
        ErrorKind::Invalid
    );
    s.apply(Op::Unlink {
        parent: ROOT,
        name: name("own"),
        mode: Unlink::File,
    });
    s.apply(Op::Unlink {
        parent: ROOT,
        name: name("one"),
        mode: Unlink::File,
    });
    assert_eq!(
        s.expect_rejection(create(id, ROOT, "two", NodeKind::File)),
        ErrorKind::Invalid,
        "the history contains the id"
    );
    let twice = ["a", "b"].map(|text| create(NodeId(id.0 + 1), ROOT, text, NodeKind::File));
    assert_eq!(
        s.run(twice.to_vec())
            .expect_err("an id is used twice")
            .kind(),
        ErrorKind::Invalid
    );
    assert_eq!(s.names(ROOT), [""; 0]);
}

fn an_operation_id_is_applied_once(s: &Session<'_>) {
    let file = s.file(ROOT, "file");
    let commit = |op_id, mode| Commit {
        at: Timestamp(100),
        op_id: Some(OpId(op_id)),
        preconditions: Vec::new(),
        ops: vec![Op::SetAttrs {
            node: file,
            attrs: Attrs {
                mode: Some(mode),
                ..Attrs::default()
            },
        }],
        durability: Durability::Power,
    };
    let is_applied = |id| s.catalog.is_applied(OpId(id)).expect("catalog is readable");
    assert!(!is_applied(1));
    assert_eq!(
        s.catalog
            .commit(commit(1, 0o600))
            .expect("the first commit succeeds")
            .changes,
        [CatalogChange::Attrs(file)]
    );
    assert!(is_applied(1) && !is_applied(2));
    let version = s.node(file).version;
    assert_eq!(
        s.catalog
            .commit(commit(1, 0o644))
            .expect("a repeated commit succeeds")
            .changes,
        []
    );
    assert_eq!((s.node(file).mode, s.node(file).version), (0o600, version));
    s.catalog
        .commit(commit(2, 0o644))
        .expect("another id succeeds");
    assert_eq!(s.node(file).mode, 0o644);
    let mut failing = commit(3, 0o640);
    failing.ops.push(Op::SetAttrs {
        node: NodeId(999),
        attrs: Attrs::default(),
    });
    assert!(s.catalog.commit(failing).is_err());
    s.catalog
        .commit(commit(3, 0o640))
        .expect("a failed commit does not use up its id");
    assert_eq!(s.node(file).mode, 0o640);
}

fn the_feed_has_every_change_once(s: &Session<'_>) {
    let begin = s.latest_cursor();
    let mut expected = Vec::new();
    for i in 0..20 {
        let id = s.new_id();
        let ops = vec![
            create(id, ROOT, &format!("file{i}"), NodeKind::File),
            set_content(id, i + 1),
        ];
        expected.extend(s.run(ops).expect("the change is committed").changes);
    }
    expected.extend(
        s.apply(Op::Unlink {
            parent: ROOT,
            name: name("file3"),
            mode: Unlink::File,
        })
        .changes,
    );
    assert_eq!(expected.len(), 41);
    for step in [1, 7, 1000] {
        let mut seen = Vec::new();
        let mut cursor = begin.clone();
        loop {
            let (changes, next) = s
                .catalog
                .changes(&cursor, step)
                .expect("the feed is readable");
            assert!(changes.len() <= step);
            cursor = next;
            if changes.is_empty() {
                break;
            }
            seen.extend(changes);
        }
        assert_eq!(seen, expected, "in steps of {step}");
        assert_eq!(
            s.catalog
                .changes(&s.latest_cursor(), 10)
                .expect("the feed is readable")
                .0,
            []
        );
    }
    assert!(
        !s.catalog
            .changes(&Cursor::default(), usize::MAX)
            .expect("the feed is readable")
            .0
            .is_empty()
    );
    assert!(
        s.catalog
            .changes(&Cursor(b"nonsense".repeat(9)), 1)
            .is_err()
    );
}

fn concurrent_commits_are_all_applied(s: &Session<'_>) {
    let catalog = s.catalog;
    std::thread::scope(|scope| {
        for writer in 0..4 {
            scope.spawn(move || {
                for i in 0..50 {
                    let id = catalog.new_id().expect("an id is reserved");
                    let op = create(id, ROOT, &format!("{writer}-{i:02}"), NodeKind::File);
                    let durability = if i % 5 == 0 {
                        Durability::Power
                    } else {
                        Durability::Process
                    };
                    let at = Timestamp(i);
                    let commit = Commit {
                        at,
                        op_id: None,
                        preconditions: Vec::new(),
                        ops: vec![op],
                        durability,
                    };
                    catalog.commit(commit).expect("the change is committed");
                }
            });
        }
    });
    assert_eq!((s.names(ROOT).len(), s.counts().nodes), (200, 201));
}

fn a_large_commit_is_fully_applied(s: &Session<'_>) {
    let folder = s.folder(ROOT, "folder");
    let begin = s.latest_cursor();
    let ops = (0..5000).map(|i| create(s.new_id(), folder, &format!("{i:05}"), NodeKind::File));
    assert_eq!(
        s.run(ops.collect())
            .expect("the change is committed")
            .changes
            .len(),
        5000
    );
    assert_eq!(s.names(folder).len(), 5000);
    assert_eq!(
        s.catalog
            .changes(&begin, usize::MAX)
            .expect("the feed is readable")
            .0
            .len(),
        5000
    );
    s.apply(Op::Unlink {
        parent: ROOT,
        name: name("folder"),
        mode: Unlink::Tree,
    });
    assert_eq!(s.names(ROOT), [""; 0]);
}
