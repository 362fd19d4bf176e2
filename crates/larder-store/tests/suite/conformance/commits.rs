//! Commits: atomicity, preconditions, idempotency, and the feed of changes.

use super::history::unlink;
use super::{Case, ROOT, Session, create, name, new_node, place, set_content};
use larder_core::{ErrorKind, NodeId, NodeKind, OpId, RANGE_BITS, Timestamp};
use larder_store::catalog::{
    Attrs, CatalogChange, Commit, Cursor, Durability, Expect, NewNode, Op, RawTable, Unlink,
};

pub(super) const CASES: &[Case] = &[
    ("commits are atomic", commits_are_atomic),
    ("operations see earlier ones", operations_see_earlier_ones),
    ("conditions are checked first", conditions_are_checked_first),
    ("nodes with a path are alive", nodes_with_a_path_are_alive),
    ("a file ends with the folders of all its names", files_end_with_the_folders_of_all_names),
    ("devices wait for hidden folders", devices_wait_for_hidden_folders),
    ("a record is a condition", a_record_is_a_condition),
    ("an operation id is applied once", an_operation_id_is_applied_once),
    ("ids are known once they are given", ids_are_known_once_they_are_given),
    ("ids are never reused", ids_are_never_reused),
    ("the feed has every change once and in order", the_feed_has_every_change_once),
    ("concurrent commits are all applied", concurrent_commits_are_all_applied),
    ("a long commit is complete", a_long_commit_is_complete),
];

fn commits_are_atomic(s: &Session<'_>) {
    let file = s.file(ROOT, "file");
    let before = (s.node(ROOT), s.node(file));
    let now = s.now();
    let failed = s.run(vec![
        create(s.new_id(), ROOT, "new", NodeKind::File),
        set_content(file, 10),
        Op::Unlink { parent: ROOT, name: name("missing"), what: Unlink::File },
    ]);
    assert_eq!(failed.expect_err("the last operation fails").kind(), ErrorKind::NotFound);
    assert_eq!((s.node(ROOT), s.node(file)), before);
    assert_eq!(s.changes_after(&now), []);
    assert_eq!(s.at(ROOT, "new"), None);
}

fn operations_see_earlier_ones(s: &Session<'_>) {
    let folder = s.new_id();
    let file = s.new_id();
    let ops = vec![
        create(folder, ROOT, "folder", NodeKind::Folder),
        create(file, folder, "file", NodeKind::File),
        set_content(file, 10),
        Op::Unlink { parent: folder, name: name("file"), what: Unlink::File },
        Op::Unlink { parent: ROOT, name: name("folder"), what: Unlink::EmptyFolder },
        create(s.new_id(), ROOT, "folder", NodeKind::File),
    ];
    assert_eq!(s.run(ops).expect("each operation sees the earlier ones").changes.len(), 6);
    assert_eq!(s.names(ROOT), ["folder"]);
}

fn conditions_are_checked_first(s: &Session<'_>) {
    let file = s.file(ROOT, "file");
    let version = s.node(file).version;
    let holding = vec![
        Expect::Version(file, version),
        Expect::Name(ROOT, name("file"), Some(file)),
        Expect::Name(ROOT, name("other"), None),
    ];
    s.run_if(holding.clone(), vec![set_content(file, 10)]).expect("all conditions hold");
    let failing = [
        Expect::Version(file, version),
        Expect::Version(NodeId(999), 1),
        Expect::Name(ROOT, name("file"), None),
        Expect::Name(ROOT, name("file"), Some(NodeId(999))),
        Expect::Name(ROOT, name("other"), Some(file)),
    ];
    for expect in failing {
        let refused = s.run_if(vec![expect], vec![set_content(file, 20)]);
        assert_eq!(refused.expect_err("the condition does not hold").kind(), ErrorKind::Conflict);
    }
    assert_eq!(s.node(file).size_bytes(), 10);
}

fn nodes_with_a_path_are_alive(s: &Session<'_>) {
    let top = s.folder(ROOT, "top");
    let sub = s.folder(top, "sub");
    let file = s.file(sub, "file");
    let linked = s.file(sub, "linked");
    s.done(Op::Link { node: linked, parent: ROOT, name: name("other") });
    let draft = s.new_id();
    let node = Box::new(NewNode { draft: true, ..new_node(draft, NodeKind::File) });
    s.done(Op::Create { parent: ROOT, name: name("draft"), node });
    let is_alive = |node| match s.run_if(vec![Expect::Alive(node)], Vec::new()) {
        Ok(_) => true,
        Err(error) => {
            assert_eq!(error.kind(), ErrorKind::Conflict);
            false
        }
    };
    let alive = || [ROOT, top, sub, file, linked, draft, NodeId(999)].map(is_alive);
    assert_eq!(alive(), [true, true, true, true, true, false, false]);
    s.done(Op::Unlink { parent: ROOT, name: name("top"), what: Unlink::Tree });
    assert_eq!(alive(), [true, false, false, false, true, false, false], "linked has another name");
}

fn files_end_with_the_folders_of_all_names(s: &Session<'_>) {
    let folders = ["one", "two"].map(|text| s.folder(ROOT, text));
    // The second one loses its newest name.
    let files = ["both", "older"].map(|text| {
        let file = s.file(folders[0], text);
        s.done(Op::Link { node: file, parent: folders[1], name: name(text) });
        file
    });
    s.done(unlink(folders[1], "older"));
    let is_alive = |node| s.run_if(vec![Expect::Alive(node)], Vec::new()).is_ok();
    s.done(unlink(ROOT, "two"));
    assert_eq!(files.map(is_alive), [true, true]);
    s.done(unlink(ROOT, "one"));
    assert_eq!(files.map(is_alive), [false, false]);
    for (file, text) in files.into_iter().zip(["both", "older"]) {
        assert_eq!(s.refused(set_content(file, 10)), ErrorKind::NotFound);
        s.done(Op::Revive { node: file, to: place(ROOT, text) });
        s.done(set_content(file, 10));
        assert_eq!((s.at(ROOT, text), s.node(file).nlink), (Some(file), 2), "it keeps a deleted name");
    }
    s.done(Op::Undelete { node: folders[0], to: place(ROOT, "one") });
    assert_eq!(["both", "older"].map(|text| s.at(folders[0], text)), files.map(Some));
}

fn devices_wait_for_hidden_folders(s: &Session<'_>) {
    let top = s.folder(ROOT, "top");
    let file = s.file(top, "file");
    s.done(Op::Conceal { node: top });
    for node in [top, file] {
        let refused = s.run_if(vec![Expect::Alive(node)], Vec::new());
        assert_eq!(refused.expect_err("it may come back").kind(), ErrorKind::Unavailable);
        assert_eq!(s.refused(Op::Revive { node, to: place(ROOT, "new") }), ErrorKind::Unavailable);
    }
    let hidden_at = s.node(top).ctime;
    let at = Timestamp(-5);
    let ops = vec![Op::Discard { node: top }];
    s.catalog
        .commit(Commit { at, op_id: None, expect: Vec::new(), ops, durability: Durability::Process })
        .expect("the folder is discarded");
    let deleted = s.catalog.deleted(ROOT, None).expect("the history is readable");
    assert_eq!(deleted[0].at, hidden_at, "a clock that is behind does not make it old");
    let refused = s.run_if(vec![Expect::Alive(file)], Vec::new());
    assert_eq!(refused.expect_err("it is deleted").kind(), ErrorKind::Conflict);
}

fn a_record_is_a_condition(s: &Session<'_>) {
    let set = |expect: Option<&[u8]>, value: &[u8]| {
        let table = RawTable::Settings;
        let key = b"key".to_vec();
        let value = Some(value.to_vec());
        let expect = Expect::Record(table, key.clone(), expect.map(<[u8]>::to_vec));
        s.run_if(vec![expect], vec![Op::SetRecord { table, key, value }]).map(drop)
    };
    assert_eq!(set(Some(b"1"), b"2").expect_err("the record does not exist").kind(), ErrorKind::Conflict);
    set(None, b"1").expect("the record does not exist");
    assert_eq!(set(None, b"2").expect_err("the record exists").kind(), ErrorKind::Conflict);
    set(Some(b"1"), b"2").expect("the record has the expected value");
    assert_eq!(
        s.catalog.record(RawTable::Settings, b"key").expect("catalog is readable"),
        Some(b"2".to_vec())
    );
}

fn ids_are_known_once_they_are_given(s: &Session<'_>) {
    let was_given = |id| s.catalog.was_given(id).expect("a server knows its ids");
    let id = s.new_id();
    assert_eq!([id, s.file(ROOT, "file")].map(was_given), [true; 2]);
    // To ask reserves none.
    assert_eq!([NodeId(0), ROOT, NodeId(5 << RANGE_BITS)].map(was_given), [false; 3]);
}

fn ids_are_never_reused(s: &Session<'_>) {
    let id = NodeId(5 << RANGE_BITS);
    s.done(create(id, ROOT, "one", NodeKind::File));
    assert_eq!(s.refused(create(id, ROOT, "two", NodeKind::File)), ErrorKind::Invalid);
    let own = s.file(ROOT, "own");
    assert_eq!(s.refused(create(own, ROOT, "two", NodeKind::File)), ErrorKind::Invalid);
    s.done(Op::Unlink { parent: ROOT, name: name("own"), what: Unlink::File });
    s.done(Op::Unlink { parent: ROOT, name: name("one"), what: Unlink::File });
    assert_eq!(
        s.refused(create(id, ROOT, "two", NodeKind::File)),
        ErrorKind::Invalid,
        "the history contains the id"
    );
    let twice = ["a", "b"].map(|text| create(NodeId(id.0 + 1), ROOT, text, NodeKind::File));
    assert_eq!(s.run(twice.to_vec()).expect_err("an id is used twice").kind(), ErrorKind::Invalid);
    assert_eq!(s.names(ROOT), [""; 0]);
}

fn an_operation_id_is_applied_once(s: &Session<'_>) {
    let file = s.file(ROOT, "file");
    let commit = |op_id, mode| Commit {
        at: Timestamp(100),
        op_id: Some(OpId(op_id)),
        expect: Vec::new(),
        ops: vec![Op::SetAttrs { node: file, attrs: Attrs { mode: Some(mode), ..Attrs::default() } }],
        durability: Durability::Power,
    };
    let is_done = |id| s.catalog.is_done(OpId(id)).expect("catalog is readable");
    assert!(!is_done(1));
    assert_eq!(
        s.catalog.commit(commit(1, 0o600)).expect("the first commit succeeds").changes,
        [CatalogChange::Attrs(file)]
    );
    assert!(is_done(1) && !is_done(2));
    let version = s.node(file).version;
    assert_eq!(s.catalog.commit(commit(1, 0o644)).expect("a repeated commit succeeds").changes, []);
    assert_eq!((s.node(file).mode, s.node(file).version), (0o600, version));
    s.catalog.commit(commit(2, 0o644)).expect("another id succeeds");
    assert_eq!(s.node(file).mode, 0o644);
    let mut failing = commit(3, 0o640);
    failing.ops.push(Op::SetAttrs { node: NodeId(999), attrs: Attrs::default() });
    assert!(s.catalog.commit(failing).is_err());
    s.catalog.commit(commit(3, 0o640)).expect("a failed commit does not use up its id");
    assert_eq!(s.node(file).mode, 0o640);
}

fn the_feed_has_every_change_once(s: &Session<'_>) {
    let begin = s.now();
    let mut expected = Vec::new();
    for i in 0..20 {
        let id = s.new_id();
        let ops = vec![create(id, ROOT, &format!("file{i}"), NodeKind::File), set_content(id, i + 1)];
        expected.extend(s.run(ops).expect("the change is committed").changes);
    }
    expected.extend(s.done(Op::Unlink { parent: ROOT, name: name("file3"), what: Unlink::File }).changes);
    assert_eq!(expected.len(), 41);
    for step in [1, 7, 1000] {
        let mut seen = Vec::new();
        let mut at = begin.clone();
        loop {
            let (changes, next) = s.catalog.changes(&at, step).expect("the feed is readable");
            assert!(changes.len() <= step);
            at = next;
            if changes.is_empty() {
                break;
            }
            seen.extend(changes);
        }
        assert_eq!(seen, expected, "in steps of {step}");
        assert_eq!(s.catalog.changes(&s.now(), 10).expect("the feed is readable").0, []);
    }
    assert!(!s.catalog.changes(&Cursor::default(), usize::MAX).expect("the feed is readable").0.is_empty());
    assert!(s.catalog.changes(&Cursor(b"nonsense".repeat(9)), 1).is_err());
}

fn concurrent_commits_are_all_applied(s: &Session<'_>) {
    let catalog = s.catalog;
    std::thread::scope(|scope| {
        for writer in 0..4 {
            scope.spawn(move || {
                for i in 0..50 {
                    let id = catalog.new_id().expect("an id is reserved");
                    let op = create(id, ROOT, &format!("{writer}-{i:02}"), NodeKind::File);
                    let durability = if i % 5 == 0 { Durability::Power } else { Durability::Process };
                    let at = Timestamp(i);
                    let commit = Commit { at, op_id: None, expect: Vec::new(), ops: vec![op], durability };
                    catalog.commit(commit).expect("the change is committed");
                }
            });
        }
    });
    assert_eq!((s.names(ROOT).len(), s.counts().nodes), (200, 201));
}

fn a_long_commit_is_complete(s: &Session<'_>) {
    let folder = s.folder(ROOT, "folder");
    let begin = s.now();
    let ops = (0..5000).map(|i| create(s.new_id(), folder, &format!("{i:05}"), NodeKind::File));
    assert_eq!(s.run(ops.collect()).expect("the change is committed").changes.len(), 5000);
    assert_eq!(s.names(folder).len(), 5000);
    assert_eq!(s.catalog.changes(&begin, usize::MAX).expect("the feed is readable").0.len(), 5000);
    s.done(Op::Unlink { parent: ROOT, name: name("folder"), what: Unlink::Tree });
    assert_eq!(s.names(ROOT), [""; 0]);
}
