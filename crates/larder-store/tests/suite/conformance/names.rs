//! Names and folders: creating, linking, removing, renaming.

use super::{Case, ROOT, Session, create, name, place, set_content};
use larder_core::{ErrorKind, Location, NodeId, NodeKind, Timestamp};
use larder_store::catalog::{DirEntry, Op, Replace, Unlink, whole_pages};

pub(super) const CASES: &[Case] = &[
    ("a new catalog has only the root", new_catalog_has_only_the_root),
    ("created nodes have the given values", created_nodes_have_the_given_values),
    ("create needs a free name in a folder", create_needs_a_free_name_in_a_folder),
    ("what is deleted takes no changes", what_is_deleted_takes_no_changes),
    ("lists are in byte order and continue after a name", lists_are_in_order),
    ("links share a node", links_share_a_node),
    ("a file knows its names", a_file_knows_its_names),
    ("all names are listed, also those in deleted folders", all_names_are_listed),
    ("unlink checks the kind of node", unlink_checks_the_kind_of_node),
    ("rename moves", rename_moves),
    ("rename follows the replace mode", rename_follows_the_replace_mode),
    ("folders cannot move into themselves", folders_cannot_move_into_themselves),
    ("exchange swaps", exchange_swaps),
    ("names are bytes", names_are_bytes),
];

fn rename(from: Location, to: Location, replace: Replace) -> Op {
    Op::Rename { from, to, replace }
}

fn unlink(parent: NodeId, text: &str, what: Unlink) -> Op {
    Op::Unlink { parent, name: name(text), what }
}

fn new_catalog_has_only_the_root(s: &Session<'_>) {
    let root = s.node(ROOT);
    assert!(root.is_folder() && root.nlink == 2 && root.name.is_none());
    assert_eq!(s.names(ROOT), [""; 0]);
    assert_eq!(s.counts().nodes, 1);
    assert_eq!(s.catalog.node(NodeId(77)).expect_err("the node does not exist").kind(), ErrorKind::NotFound);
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
        let id = s.make(ROOT, &text, kind);
        let node = s.node(id);
        let now = Timestamp(s.clock.get());
        assert_eq!((node.kind, node.mode, node.uid, node.gid), (kind, 0o640, 7, 8));
        assert_eq!((node.atime, node.mtime, node.ctime, node.btime), (now, now, now, now));
        assert_eq!((node.parent, node.name.clone()), (ROOT, Some(name(&text))));
        assert_eq!(node.nlink, if kind == NodeKind::Folder { 2 } else { 1 });
        assert_eq!(node.content, super::new_node(id, kind).content);
        assert_eq!(s.catalog.lookup(ROOT, &name(&text)).expect("node exists"), node);
        assert_eq!(s.node(ROOT).mtime, now, "a folder's mtime follows its names");
    }
    assert_eq!(s.node(ROOT).nlink, 3);
    assert_eq!(s.counts().nodes, 8);
}

fn create_needs_a_free_name_in_a_folder(s: &Session<'_>) {
    let file = s.file(ROOT, "file");
    let new = || s.new_id();
    assert_eq!(s.refused(create(new(), ROOT, "file", NodeKind::Folder)), ErrorKind::Exists);
    assert_eq!(s.refused(create(new(), file, "below", NodeKind::File)), ErrorKind::NotADirectory);
    assert_eq!(s.refused(create(new(), NodeId(999), "below", NodeKind::File)), ErrorKind::NotFound);
    let gone = s.folder(ROOT, "gone");
    s.done(unlink(ROOT, "gone", Unlink::EmptyFolder));
    assert_eq!(s.refused(create(new(), gone, "below", NodeKind::File)), ErrorKind::NotFound);
    assert_eq!(
        s.catalog.lookup(file, &name("below")).expect_err("a file is not a folder").kind(),
        ErrorKind::NotADirectory
    );
    assert_eq!(s.catalog.list(file, None, 10).expect_err("not a folder").kind(), ErrorKind::NotADirectory);
    assert_eq!(
        s.catalog.list(NodeId(999), None, 10).expect_err("the node does not exist").kind(),
        ErrorKind::NotFound
    );
}

fn what_is_deleted_takes_no_changes(s: &Session<'_>) {
    let top = s.folder(ROOT, "top");
    let sub = s.folder(top, "sub");
    let inside = s.file(sub, "inside");
    let linked = s.file(sub, "linked");
    let file = s.file(ROOT, "file");
    s.done(Op::Link { node: linked, parent: ROOT, name: name("other") });
    s.done(unlink(ROOT, "top", Unlink::Tree));
    let late = [
        create(s.new_id(), sub, "new", NodeKind::File),
        create(s.new_id(), sub, "new", NodeKind::Folder),
        Op::Link { node: file, parent: sub, name: name("new") },
        rename(place(ROOT, "file"), place(sub, "new"), Replace::Nothing),
        rename(place(ROOT, "file"), place(sub, "inside"), Replace::Tree),
        Op::Exchange { a: place(ROOT, "file"), b: place(sub, "inside") },
        set_content(inside, 10),
    ];
    for op in late {
        assert_eq!(s.refused(op.clone()), ErrorKind::NotFound, "{op:?}");
    }
    s.done(set_content(linked, 10));
    s.done(rename(place(sub, "inside"), place(ROOT, "back"), Replace::Nothing));
    s.done(set_content(inside, 10));
}

fn lists_are_in_order(s: &Session<'_>) {
    let folder = s.folder(ROOT, "folder");
    let beside = s.folder(ROOT, "beside");
    for i in [5, 3, 9, 1, 7, 10, 2] {
        s.file(folder, &format!("n{i}"));
        s.file(beside, &format!("m{i}"));
    }
    let all = ["n1", "n10", "n2", "n3", "n5", "n7", "n9"];
    assert_eq!(s.names(folder), all);
    let read = |last: Option<&DirEntry>| s.catalog.list(folder, last.map(|last| &last.name), 3);
    let pages: Vec<_> = whole_pages(read).map(|page| page.expect("the folder is listed")).collect();
    assert!(pages.iter().all(|page| page.len() <= 3));
    let seen: Vec<String> = pages.iter().flatten().map(|entry| entry.name.to_string()).collect();
    assert_eq!(seen, all);
    let behind = s.catalog.list(folder, Some(&name("n4")), 2).expect("a missing name is accepted");
    assert_eq!(behind[0].node.id, s.at(folder, "n5").expect("node exists"));
}

fn links_share_a_node(s: &Session<'_>) {
    let folder = s.folder(ROOT, "folder");
    let file = s.file(ROOT, "file");
    let link = |node, parent, text: &str| Op::Link { node, parent, name: name(text) };
    s.done(link(file, folder, "other"));
    assert_eq!((s.at(folder, "other"), s.node(file).nlink), (Some(file), 2));
    assert_eq!(s.refused(link(file, ROOT, "folder")), ErrorKind::Exists);
    assert_eq!(s.refused(link(folder, ROOT, "loop")), ErrorKind::Denied);
    assert_eq!(s.refused(link(NodeId(999), ROOT, "x")), ErrorKind::NotFound);
    s.done(unlink(ROOT, "file", Unlink::File));
    assert_eq!((s.at(ROOT, "file"), s.node(file).nlink), (None, 1));
    assert_eq!(s.at(folder, "other"), Some(file));
    assert_eq!(s.node(file).name, Some(name("other")));
    s.done(link(file, ROOT, "third"));
    s.done(unlink(ROOT, "third", Unlink::File));
    assert_eq!((s.node(file).name, s.node(file).nlink), (None, 1), "the newest name was removed");
    let deleted = s.catalog.deleted(ROOT, None).expect("catalog is readable");
    assert!(deleted.len() == 2 && deleted.iter().all(|gone| gone.had_others), "it still has a name");
}

fn a_file_knows_its_names(s: &Session<'_>) {
    let a = s.folder(ROOT, "a");
    let b = s.folder(ROOT, "b");
    let file = s.file(ROOT, "file");
    let names = || s.catalog.names(file).expect("the node exists");
    let link = |parent, text| s.done(Op::Link { node: file, parent, name: name(text) });
    assert_eq!(
        (names(), s.catalog.names(a).expect("the folder is listed")),
        (vec![place(ROOT, "file")], vec![place(ROOT, "a")])
    );
    link(a, "one");
    link(b, "two");
    assert_eq!(names(), [place(ROOT, "file"), place(a, "one"), place(b, "two")]);
    s.done(rename(place(ROOT, "file"), place(b, "moved"), Replace::Nothing));
    assert_eq!(names(), [place(a, "one"), place(b, "moved"), place(b, "two")]);
    s.done(unlink(b, "moved", Unlink::File));
    assert_eq!(names(), [place(a, "one"), place(b, "two")], "without the newest");
    s.done(unlink(a, "one", Unlink::File));
    s.done(rename(place(b, "two"), place(ROOT, "last"), Replace::Nothing));
    assert_eq!(names(), [place(ROOT, "last")]);
    link(a, "again");
    assert_eq!(names(), [place(ROOT, "last"), place(a, "again")]);
    s.done(unlink(a, "again", Unlink::File));
    s.done(unlink(ROOT, "last", Unlink::File));
    assert_eq!(names(), []);
}

fn all_names_are_listed(s: &Session<'_>) {
    let a = s.folder(ROOT, "a");
    let b = s.folder(a, "b");
    let file = s.file(b, "file");
    s.done(Op::Link { node: file, parent: a, name: name("link") });
    s.file(ROOT, "deleted");
    s.done(unlink(ROOT, "deleted", Unlink::File));
    let all =
        |after: Option<&Location>, limit| s.catalog.all_names(after, limit).expect("the names are readable");
    let names = [place(ROOT, "a"), place(a, "b"), place(a, "link"), place(b, "file")];
    assert_eq!((all(None, 10), all(None, 2)), (names.to_vec(), names[..2].to_vec()));
    assert_eq!((all(Some(&names[1]), 10), all(Some(&names[3]), 10)), (names[2..].to_vec(), Vec::new()));
    s.done(unlink(ROOT, "a", Unlink::Tree));
    assert_eq!(all(None, 10), names[1..]);
}

fn unlink_checks_the_kind_of_node(s: &Session<'_>) {
    let folder = s.folder(ROOT, "folder");
    s.file(ROOT, "file");
    s.file(folder, "inside");
    assert_eq!(s.refused(unlink(ROOT, "missing", Unlink::Tree)), ErrorKind::NotFound);
    assert_eq!(s.refused(unlink(ROOT, "folder", Unlink::File)), ErrorKind::IsADirectory);
    assert_eq!(s.refused(unlink(ROOT, "file", Unlink::EmptyFolder)), ErrorKind::NotADirectory);
    assert_eq!(s.refused(unlink(ROOT, "folder", Unlink::EmptyFolder)), ErrorKind::NotEmpty);
    s.done(unlink(folder, "inside", Unlink::File));
    s.done(unlink(ROOT, "folder", Unlink::EmptyFolder));
    s.done(unlink(ROOT, "file", Unlink::File));
    assert_eq!((s.names(ROOT), s.node(ROOT).nlink), (vec![], 2));
}

fn rename_moves(s: &Session<'_>) {
    let a = s.folder(ROOT, "a");
    let b = s.folder(ROOT, "b");
    let file = s.file(a, "file");
    s.done(rename(place(a, "file"), place(b, "moved"), Replace::Nothing));
    assert_eq!((s.at(a, "file"), s.at(b, "moved")), (None, Some(file)));
    let node = s.node(file);
    assert_eq!((node.parent, node.name, node.nlink), (b, Some(name("moved")), 1));
    s.done(rename(place(ROOT, "b"), place(a, "b"), Replace::Posix));
    assert_eq!((s.node(ROOT).nlink, s.node(a).nlink, s.at(b, "moved")), (3, 3, Some(file)));
    assert_eq!(s.refused(rename(place(a, "none"), place(ROOT, "x"), Replace::Posix)), ErrorKind::NotFound);
    assert_eq!(s.refused(rename(place(a, "b"), place(file, "x"), Replace::Posix)), ErrorKind::NotADirectory);
    assert_eq!(s.catalog.deleted(ROOT, None).expect("catalog is readable"), [], "nothing was replaced");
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
    let over = |from, to, replace| rename(place(ROOT, from), place(ROOT, to), replace);
    assert_eq!(s.refused(over("file", "file2", Replace::Nothing)), ErrorKind::Exists);
    assert_eq!(s.refused(over("file", "empty", Replace::Posix)), ErrorKind::IsADirectory);
    assert_eq!(s.refused(over("folder", "file", Replace::Posix)), ErrorKind::NotADirectory);
    assert_eq!(s.refused(over("folder", "full", Replace::Posix)), ErrorKind::NotEmpty);
    let file = s.at(ROOT, "file");
    let folder = s.at(ROOT, "folder");
    s.done(over("file", "file2", Replace::Posix));
    s.done(over("folder", "empty", Replace::Posix));
    assert_eq!((s.at(ROOT, "file2"), s.at(ROOT, "empty")), (file, folder));
    s.done(over("file2", "full", Replace::Tree));
    assert_eq!((s.at(ROOT, "full"), s.names(ROOT)), (file, vec!["empty".into(), "full".into()]));
    let deleted = s.catalog.deleted(ROOT, Some(&name("full"))).expect("the history is readable");
    assert_eq!(
        deleted.iter().map(|d| d.node).collect::<Vec<_>>(),
        [full],
        "what was replaced is in the history"
    );
    s.done(Op::Link { node: file.expect("node exists"), parent: ROOT, name: name("same") });
    s.done(over("full", "same", Replace::Posix));
    assert_eq!(s.names(ROOT), ["empty", "full", "same"], "rename(2): two names of one file both stay");
}

fn folders_cannot_move_into_themselves(s: &Session<'_>) {
    let a = s.folder(ROOT, "a");
    let b = s.folder(a, "b");
    let c = s.folder(b, "c");
    for replace in [Replace::Nothing, Replace::Posix, Replace::Tree] {
        assert_eq!(s.refused(rename(place(ROOT, "a"), place(c, "a"), replace)), ErrorKind::Invalid);
        assert_eq!(s.refused(rename(place(ROOT, "a"), place(a, "a"), replace)), ErrorKind::Invalid);
    }
    let exchange = Op::Exchange { a: place(ROOT, "a"), b: place(b, "c") };
    assert_eq!(s.refused(exchange), ErrorKind::Invalid);
}

fn exchange_swaps(s: &Session<'_>) {
    let folder = s.folder(ROOT, "folder");
    let file = s.file(ROOT, "file");
    let inside = s.folder(folder, "inside");
    s.done(Op::Exchange { a: place(ROOT, "file"), b: place(folder, "inside") });
    assert_eq!((s.at(ROOT, "file"), s.at(folder, "inside")), (Some(inside), Some(file)));
    assert_eq!((s.node(inside).parent, s.node(file).parent), (ROOT, folder));
    assert_eq!((s.node(ROOT).nlink, s.node(folder).nlink), (4, 2));
    let missing = Op::Exchange { a: place(ROOT, "file"), b: place(ROOT, "none") };
    assert_eq!(s.refused(missing), ErrorKind::NotFound);
}

fn names_are_bytes(s: &Session<'_>) {
    let names = [&b"\xff\xfe"[..], b"a\nb", b" ", "\u{e9}".as_bytes(), "e\u{301}".as_bytes(), &[b'x'; 255]];
    for bytes in names {
        let id = s.new_id();
        let name = larder_core::Name::new(bytes).expect("the name is valid");
        let node = Box::new(super::new_node(id, NodeKind::File));
        s.done(Op::Create { parent: ROOT, name: name.clone(), node });
        assert_eq!(s.catalog.lookup(ROOT, &name).expect("node exists").id, id);
    }
    let listed = s.catalog.list(ROOT, None, 100).expect("the folder is listed");
    let mut sorted = names.to_vec();
    sorted.sort_unstable();
    assert!(listed.iter().map(|entry| entry.name.as_bytes()).eq(sorted));
}
