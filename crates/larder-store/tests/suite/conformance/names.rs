//! Names and folders: creating, linking, removing, renaming.

use super::{Case, ROOT, Session, create, location, name, set_content};
use larder_core::{ErrorKind, Location, NodeId, NodeKind, Timestamp};
use larder_store::catalog::{DirEntry, Op, Replace, Unlink, paginate_pages};

pub(super) const CASES: &[Case] = &[
    (
        "a new catalog has only the root",
        new_catalog_has_only_the_root,
    ),
    (
        "created nodes have the given values",
        created_nodes_have_the_given_values,
    ),
    (
        "create needs a free name in a folder",
        create_needs_a_free_name_in_a_folder,
    ),
    ("deleted trees reject changes", deleted_trees_reject_changes),
    (
        "lists are in byte order and continue after a name",
        lists_are_in_order,
    ),
    ("links share a node", links_share_a_node),
    (
        "all hard links of a file are listed",
        names_lists_all_hard_links,
    ),
    (
        "all names are listed, including those in deleted folders",
        all_names_are_listed,
    ),
    (
        "unlink checks the kind of node",
        unlink_checks_the_kind_of_node,
    ),
    ("rename moves", rename_moves),
    (
        "rename follows the replace mode",
        rename_follows_the_replace_mode,
    ),
    (
        "folders cannot move into themselves",
        folders_cannot_move_into_themselves,
    ),
    ("exchange swaps", exchange_swaps),
    ("names are bytes", names_are_bytes),
];

fn rename(from: Location, to: Location, replace: Replace) -> Op {
    Op::Rename { from, to, replace }
}

fn unlink(parent: NodeId, text: &str, mode: Unlink) -> Op {
    Op::Unlink {
        parent,
        name: name(text),
        mode,
    }
}

fn new_catalog_has_only_the_root(s: &Session<'_>) {
    let root = s.node(ROOT);
    assert!(root.is_folder() && root.nlink == 2 && root.name.is_none());
    assert_eq!(s.names(ROOT), [""; 0]);
    assert_eq!(s.counts().nodes, 1);
    assert_eq!(
        s.catalog
            .node(NodeId(77))
            .expect_err("the node does not exist")
            .kind(),
        ErrorKind::NotFound
    );
}

fn created_nodes_have_the_given_values(s: &Session<'_>) {
    let kinds = [
        NodeKind::File,
        NodeKind::Folder,
        NodeKind::Symlink,
        NodeKind::CharDevice,
        NodeKind::BlockDevice,
        NodeKind::Fifo,
        NodeKind::Socket,
    ];
    for (i, kind) in kinds.into_iter().enumerate() {
        let text = format!("node{i}");
        let id = s.create_node(ROOT, &text, kind);
        let node = s.node(id);
        let now = Timestamp(s.clock.get());
        assert_eq!(
            (node.kind, node.mode, node.uid, node.gid),
            (kind, 0o640, 7, 8)
        );
        assert_eq!(
            (node.atime, node.mtime, node.ctime, node.btime),
            (now, now, now, now)
        );
        assert_eq!((node.parent, node.name.clone()), (ROOT, Some(name(&text))));
        assert_eq!(node.nlink, if kind == NodeKind::Folder { 2 } else { 1 });
        assert_eq!(node.content, super::new_node(id, kind).content);
        assert_eq!(
            s.catalog.lookup(ROOT, &name(&text)).expect("node exists"),
            node
        );
        assert_eq!(
            s.node(ROOT).mtime,
            now,
            "a folder's mtime follows its names"
        );
    }
    assert_eq!(s.node(ROOT).nlink, 3);
    assert_eq!(s.counts().nodes, 8);
}

fn create_needs_a_free_name_in_a_folder(s: &Session<'_>) {
    let file = s.file(ROOT, "file");
    let new_id = || s.new_id();
    assert_eq!(
        s.expect_rejection(create(new_id(), ROOT, "file", NodeKind::Folder)),
        ErrorKind::Exists
    );
    assert_eq!(
        s.expect_rejection(create(new_id(), file, "below", NodeKind::File)),
        ErrorKind::NotADirectory
    );
    assert_eq!(
        s.expect_rejection(create(new_id(), NodeId(999), "below", NodeKind::File)),
        ErrorKind::NotFound
    );
    let gone = s.folder(ROOT, "gone");
    s.apply(unlink(ROOT, "gone", Unlink::EmptyFolder));
    assert_eq!(
        s.expect_rejection(create(new_id(), gone, "below", NodeKind::File)),
        ErrorKind::NotFound
    );
    assert_eq!(
        s.catalog
            .lookup(file, &name("below"))
            .expect_err("a file is not a folder")
            .kind(),
        ErrorKind::NotADirectory
    );
    assert_eq!(
        s.catalog
            .list(file, None, 10)
            .expect_err("not a folder")
            .kind(),
        ErrorKind::NotADirectory
    );
    assert_eq!(
        s.catalog
            .list(NodeId(999), None, 10)
            .expect_err("the node does not exist")
            .kind(),
        ErrorKind::NotFound
    );
}

fn deleted_trees_reject_changes(s: &Session<'_>) {
    let top = s.folder(ROOT, "top");
    let sub = s.folder(top, "sub");
    let inside = s.file(sub, "inside");
    let linked = s.file(sub, "linked");
    let file = s.file(ROOT, "file");
    s.apply(Op::Link {
        node: linked,
        parent: ROOT,
        name: name("other"),
    });
    s.apply(unlink(ROOT, "top", Unlink::Tree));
    let ops = [
        create(s.new_id(), sub, "new", NodeKind::File),
        create(s.new_id(), sub, "new", NodeKind::Folder),
        Op::Link {
            node: file,
            parent: sub,
            name: name("new"),
        },
        rename(
            location(ROOT, "file"),
            location(sub, "new"),
            Replace::Nothing,
        ),
        rename(
            location(ROOT, "file"),
            location(sub, "inside"),
            Replace::Tree,
        ),
        Op::Exchange {
            a: location(ROOT, "file"),
            b: location(sub, "inside"),
        },
        set_content(inside, 10),
    ];
    for op in ops {
        assert_eq!(
            s.expect_rejection(op.clone()),
            ErrorKind::NotFound,
            "{op:?}"
        );
    }
    s.apply(set_content(linked, 10));
    s.apply(rename(
        location(sub, "inside"),
        location(ROOT, "back"),
        Replace::Nothing,
    ));
    s.apply(set_content(inside, 10));
}

fn lists_are_in_order(s: &Session<'_>) {
    let folder = s.folder(ROOT, "folder");
    let sibling = s.folder(ROOT, "beside");
    for i in [5, 3, 9, 1, 7, 10, 2] {
        s.file(folder, &format!("n{i}"));
        s.file(sibling, &format!("m{i}"));
    }
    let all = ["n1", "n10", "n2", "n3", "n5", "n7", "n9"];
    assert_eq!(s.names(folder), all);
    let read = |last: Option<&DirEntry>| s.catalog.list(folder, last.map(|last| &last.name), 3);
    let pages: Vec<_> = paginate_pages(read)
        .map(|page| page.expect("the folder is listed"))
        .collect();
    assert!(pages.iter().all(|page| page.len() <= 3));
    let seen: Vec<String> = pages
        .iter()
        .flatten()
        .map(|entry| entry.name.to_string())
        .collect();
    assert_eq!(seen, all);
    let after_missing = s
        .catalog
        .list(folder, Some(&name("n4")), 2)
        .expect("a missing name is accepted");
    assert_eq!(
        after_missing[0].node.id,
        s.lookup(folder, "n5").expect("node exists")
    );
}

fn links_share_a_node(s: &Session<'_>) {
    let folder = s.folder(ROOT, "folder");
    let file = s.file(ROOT, "file");
    let link = |node, parent, text: &str| Op::Link {
        node,
        parent,
        name: name(text),
    };
    s.apply(link(file, folder, "other"));
    assert_eq!(
        (s.lookup(folder, "other"), s.node(file).nlink),
        (Some(file), 2)
    );
    assert_eq!(
        s.expect_rejection(link(file, ROOT, "folder")),
        ErrorKind::Exists
    );
    assert_eq!(
        s.expect_rejection(link(folder, ROOT, "loop")),
        ErrorKind::Denied
    );
    assert_eq!(
        s.expect_rejection(link(NodeId(999), ROOT, "x")),
        ErrorKind::NotFound
    );
    s.apply(unlink(ROOT, "file", Unlink::File));
    assert_eq!((s.lookup(ROOT, "file"), s.node(file).nlink), (None, 1));
    assert_eq!(s.lookup(folder, "other"), Some(file));
    assert_eq!(s.node(file).name, Some(name("other")));
    s.apply(link(file, ROOT, "third"));
    s.apply(unlink(ROOT, "third", Unlink::File));
    assert_eq!(
        (s.node(file).name, s.node(file).nlink),
        (None, 1),
        "the newest name was removed"
    );
    let deleted = s.catalog.deleted(ROOT, None).expect("catalog is readable");
    assert!(
        deleted.len() == 2 && deleted.iter().all(|gone| gone.had_other_links),
        "it still has a name"
    );
}

fn names_lists_all_hard_links(s: &Session<'_>) {
    let a = s.folder(ROOT, "a");
    let b = s.folder(ROOT, "b");
    let file = s.file(ROOT, "file");
    let names = || s.catalog.names(file).expect("the node exists");
    let link = |parent, text| {
        s.apply(Op::Link {
            node: file,
            parent,
            name: name(text),
        })
    };
    assert_eq!(
        (names(), s.catalog.names(a).expect("the folder is listed")),
        (vec![location(ROOT, "file")], vec![location(ROOT, "a")])
    );
    link(a, "one");
    link(b, "two");
    assert_eq!(
        names(),
        [
            location(ROOT, "file"),
            location(a, "one"),
            location(b, "two")
        ]
    );
    s.apply(rename(
        location(ROOT, "file"),
        location(b, "moved"),
        Replace::Nothing,
    ));
    assert_eq!(
        names(),
        [location(a, "one"), location(b, "moved"), location(b, "two")]
    );
    s.apply(unlink(b, "moved", Unlink::File));
    assert_eq!(
        names(),
        [location(a, "one"), location(b, "two")],
        "without the newest"
    );
    s.apply(unlink(a, "one", Unlink::File));
    s.apply(rename(
        location(b, "two"),
        location(ROOT, "last"),
        Replace::Nothing,
    ));
    assert_eq!(names(), [location(ROOT, "last")]);
    link(a, "again");
    assert_eq!(names(), [location(ROOT, "last"), location(a, "again")]);
    s.apply(unlink(a, "again", Unlink::File));
    s.apply(unlink(ROOT, "last", Unlink::File));
    assert_eq!(names(), []);
}

fn all_names_are_listed(s: &Session<'_>) {
    let a = s.folder(ROOT, "a");
    let b = s.folder(a, "b");
    let file = s.file(b, "file");
    s.apply(Op::Link {
        node: file,
        parent: a,
        name: name("link"),
    });
    s.file(ROOT, "deleted");
    s.apply(unlink(ROOT, "deleted", Unlink::File));
    let all = |after: Option<&Location>, limit| {
        s.catalog
            .all_names(after, limit)
            .expect("the names are readable")
    };
    let names = [
        location(ROOT, "a"),
        location(a, "b"),
        location(a, "link"),
        location(b, "file"),
    ];
    assert_eq!(
        (all(None, 10), all(None, 2)),
        (names.to_vec(), names[..2].to_vec())
    );
    assert_eq!(
        (all(Some(&names[1]), 10), all(Some(&names[3]), 10)),
        (names[2..].to_vec(), Vec::new())
    );
    s.apply(unlink(ROOT, "a", Unlink::Tree));
    assert_eq!(all(None, 10), names[1..]);
}

fn unlink_checks_the_kind_of_node(s: &Session<'_>) {
    let folder = s.folder(ROOT, "folder");
    s.file(ROOT, "file");
    s.file(folder, "inside");
    assert_eq!(
        s.expect_rejection(unlink(ROOT, "missing", Unlink::Tree)),
        ErrorKind::NotFound
    );
    assert_eq!(
        s.expect_rejection(unlink(ROOT, "folder", Unlink::File)),
        ErrorKind::IsADirectory
    );
    assert_eq!(
        s.expect_rejection(unlink(ROOT, "file", Unlink::EmptyFolder)),
        ErrorKind::NotADirectory
    );
    assert_eq!(
        s.expect_rejection(unlink(ROOT, "folder", Unlink::EmptyFolder)),
        ErrorKind::NotEmpty
    );
    s.apply(unlink(folder, "inside", Unlink::File));
    s.apply(unlink(ROOT, "folder", Unlink::EmptyFolder));
    s.apply(unlink(ROOT, "file", Unlink::File));
    assert_eq!((s.names(ROOT), s.node(ROOT).nlink), (vec![], 2));
}

fn rename_moves(s: &Session<'_>) {
    let a = s.folder(ROOT, "a");
    let b = s.folder(ROOT, "b");
    let file = s.file(a, "file");
    s.apply(rename(
        location(a, "file"),
        location(b, "moved"),
        Replace::Nothing,
    ));
    assert_eq!(
        (s.lookup(a, "file"), s.lookup(b, "moved")),
        (None, Some(file))
    );
    let node = s.node(file);
    assert_eq!(
        (node.parent, node.name, node.nlink),
        (b, Some(name("moved")), 1)
    );
    s.apply(rename(
        location(ROOT, "b"),
        location(a, "b"),
        Replace::Posix,
    ));
    assert_eq!(
        (s.node(ROOT).nlink, s.node(a).nlink, s.lookup(b, "moved")),
        (3, 3, Some(file))
    );
    assert_eq!(
        s.expect_rejection(rename(
            location(a, "none"),
            location(ROOT, "x"),
            Replace::Posix
        )),
        ErrorKind::NotFound
    );
    assert_eq!(
        s.expect_rejection(rename(
            location(a, "b"),
            location(file, "x"),
            Replace::Posix
        )),
        ErrorKind::NotADirectory
    );
    assert_eq!(
        s.catalog.deleted(ROOT, None).expect("catalog is readable"),
        [],
        "nothing was replaced"
    );
}

fn rename_follows_the_replace_mode(s: &Session<'_>) {
    let full = s.folder(ROOT, "full");
    s.file(full, "inside");
    for text in ["file", "file2"] {
        s.file(ROOT, text);
    }
    for text in ["folder", "empty"] {
        s.folder(ROOT, text);
    }
    let rename_over = |from, to, replace| rename(location(ROOT, from), location(ROOT, to), replace);
    assert_eq!(
        s.expect_rejection(rename_over("file", "file2", Replace::Nothing)),
        ErrorKind::Exists
    );
    assert_eq!(
        s.expect_rejection(rename_over("file", "empty", Replace::Posix)),
        ErrorKind::IsADirectory
    );
    assert_eq!(
        s.expect_rejection(rename_over("folder", "file", Replace::Posix)),
        ErrorKind::NotADirectory
    );
    assert_eq!(
        s.expect_rejection(rename_over("folder", "full", Replace::Posix)),
        ErrorKind::NotEmpty
    );
    let file = s.lookup(ROOT, "file");
    let folder = s.lookup(ROOT, "folder");
    s.apply(rename_over("file", "file2", Replace::Posix));
    s.apply(rename_over("folder", "empty", Replace::Posix));
    assert_eq!(
        (s.lookup(ROOT, "file2"), s.lookup(ROOT, "empty")),
        (file, folder)
    );
    s.apply(rename_over("file2", "full", Replace::Tree));
    assert_eq!(
        (s.lookup(ROOT, "full"), s.names(ROOT)),
        (file, vec!["empty".into(), "full".into()])
    );
    let deleted = s
        .catalog
        .deleted(ROOT, Some(&name("full")))
        .expect("the history is readable");
    assert_eq!(
        deleted.iter().map(|d| d.node).collect::<Vec<_>>(),
        [full],
        "the replaced node is in the history"
    );
    s.apply(Op::Link {
        node: file.expect("node exists"),
        parent: ROOT,
        name: name("same"),
    });
    s.apply(rename_over("full", "same", Replace::Posix));
    assert_eq!(
        s.names(ROOT),
        ["empty", "full", "same"],
        "rename(2): two names of one file both stay"
    );
}

fn folders_cannot_move_into_themselves(s: &Session<'_>) {
    let a = s.folder(ROOT, "a");
    let b = s.folder(a, "b");
    let c = s.folder(b, "c");
    for replace in [Replace::Nothing, Replace::Posix, Replace::Tree] {
        assert_eq!(
            s.expect_rejection(rename(location(ROOT, "a"), location(c, "a"), replace)),
            ErrorKind::Invalid
        );
        assert_eq!(
            s.expect_rejection(rename(location(ROOT, "a"), location(a, "a"), replace)),
            ErrorKind::Invalid
        );
    }
    let exchange = Op::Exchange {
        a: location(ROOT, "a"),
        b: location(b, "c"),
    };
    assert_eq!(s.expect_rejection(exchange), ErrorKind::Invalid);
}

fn exchange_swaps(s: &Session<'_>) {
    let folder = s.folder(ROOT, "folder");
    let file = s.file(ROOT, "file");
    let inside = s.folder(folder, "inside");
    s.apply(Op::Exchange {
        a: location(ROOT, "file"),
        b: location(folder, "inside"),
    });
    assert_eq!(
        (s.lookup(ROOT, "file"), s.lookup(folder, "inside")),
        (Some(inside), Some(file))
    );
    assert_eq!((s.node(inside).parent, s.node(file).parent), (ROOT, folder));
    assert_eq!((s.node(ROOT).nlink, s.node(folder).nlink), (4, 2));
    let missing = Op::Exchange {
        a: location(ROOT, "file"),
        b: location(ROOT, "none"),
    };
    assert_eq!(s.expect_rejection(missing), ErrorKind::NotFound);
}

fn names_are_bytes(s: &Session<'_>) {
    let names = [
        &b"\xff\xfe"[..],
        b"a\nb",
        b" ",
        "\u{e9}".as_bytes(),
        "e\u{301}".as_bytes(),
        &[b'x'; 255],
    ];
    for bytes in names {
        let id = s.new_id();
        let name = larder_core::Name::new(bytes).expect("the name is valid");
        let node = Box::new(super::new_node(id, NodeKind::File));
        s.apply(Op::Create {
            parent: ROOT,
            name: name.clone(),
            node,
        });
        assert_eq!(s.catalog.lookup(ROOT, &name).expect("node exists").id, id);
    }
    let listed = s
        .catalog
        .list(ROOT, None, 100)
        .expect("the folder is listed");
    let mut sorted = names.to_vec();
    sorted.sort_unstable();
    assert!(listed.iter().map(|entry| entry.name.as_bytes()).eq(sorted));
}
