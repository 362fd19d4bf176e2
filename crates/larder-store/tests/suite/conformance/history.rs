//! The history: old contents, deleted nodes, how they come back and how they end.

use super::{Case, ROOT, Session, head, name, place, set_content};
use larder_core::{ErrorKind, NodeId, NodeKind, OpId, Timestamp};
use larder_store::catalog::{Commit, Counts, Durability, Expect, Op, Replace, Unlink, paged, whole_pages};

pub(super) const CASES: &[Case] = &[
    ("replaced contents are kept in order", replaced_contents_are_kept_in_order),
    ("deleted nodes can be restored", deleted_nodes_can_be_restored),
    ("a name deleted many times keeps them all", a_name_deleted_many_times_keeps_them_all),
    ("deleted nodes are listed in pages", deleted_nodes_are_listed_in_pages),
    ("deletions from all folders are listed together", deletions_from_all_folders_are_listed),
    ("former names lead to their node", former_names_lead_to_their_node),
    ("each of several names is deleted alone", each_of_several_names_is_deleted_alone),
    ("names have their time of arrival", names_have_their_time_of_arrival),
    ("purging ends the history before a time", purging_ends_the_history_before_a_time),
    ("expired nodes go with the next purge", expired_nodes_go_with_the_next_purge),
    ("expired versions go once no reader needs them", expired_versions_go_once_no_reader_needs_them),
    ("operation ids end with the history, after 30 days at the earliest", operation_ids_end_with_the_history),
    ("interim contents are not versions", interim_contents_are_not_versions),
    ("purging a tree removes a file with two names in it", purging_a_tree_removes_a_file_with_two_names),
    ("a file whose newest name was purged can be changed", purged_names_do_not_block_a_file),
    ("retention starts when the last name is deleted", retention_starts_when_the_last_name_is_deleted),
];

pub(super) fn unlink(parent: NodeId, text: &str) -> Op {
    Op::Unlink { parent, name: name(text), what: Unlink::Tree }
}

pub(super) fn purge(s: &Session<'_>, before: i64) -> usize {
    let before = Timestamp(before);
    let mut purged = 0;
    loop {
        match s.done(Op::PurgeHistory { before, interim_before: Timestamp(i64::MIN), limit: 3 }).purged {
            0 => return purged,
            n => purged += n,
        }
    }
}

fn replaced_contents_are_kept_in_order(s: &Session<'_>) {
    let id = s.file(ROOT, "file");
    let mut replaced_at = Vec::new();
    for size in [10, 20, 30] {
        s.done(set_content(id, size));
        replaced_at.push(Timestamp(s.clock.get()));
    }
    let versions = s.catalog.versions(id).expect("there are versions");
    let sizes: Vec<u64> = versions.iter().map(|version| version.node.size_bytes()).collect();
    assert_eq!(sizes, [10, 20], "empty content is not a version");
    assert_eq!(versions.iter().map(|v| v.until).collect::<Vec<_>>(), replaced_at[1..]);
    let page = |after| s.catalog.versions_page(id, after, 1).expect("there are versions");
    assert_eq!(page(None), versions[..1]);
    assert_eq!(page(versions.first()), versions[1..]);
    assert_eq!(page(versions.last()), []);
    assert_eq!(s.counts().allocated_bytes, 30, "old contents do not count");
    assert_eq!(s.refused(set_content(ROOT, 1)), ErrorKind::Invalid);
}

fn deleted_nodes_can_be_restored(s: &Session<'_>) {
    let top = s.folder(ROOT, "top");
    let sub = s.folder(top, "sub");
    let file = s.file(sub, "file");
    s.done(set_content(file, 100));
    s.done(unlink(ROOT, "top"));
    assert_eq!((s.at(ROOT, "top"), s.node(top).nlink), (None, 0));
    let deleted = s.catalog.deleted(ROOT, Some(&name("top"))).expect("the history is readable");
    assert_eq!((deleted.len(), deleted[0].node, deleted[0].at), (1, top, Timestamp(s.clock.get())));
    s.folder(ROOT, "taken");
    assert_eq!(s.refused(Op::Undelete { node: top, to: place(ROOT, "taken") }), ErrorKind::Exists);
    s.done(Op::Undelete { node: top, to: place(ROOT, "back") });
    assert_eq!((s.at(ROOT, "back"), s.at(top, "sub"), s.at(sub, "file")), (Some(top), Some(sub), Some(file)));
    assert_eq!(
        (s.node(top).nlink, s.catalog.deleted(ROOT, None).expect("the history is readable").len()),
        (3, 0)
    );
    assert_eq!(s.refused(Op::Undelete { node: top, to: place(ROOT, "again") }), ErrorKind::Invalid);
}

fn a_name_deleted_many_times_keeps_them_all(s: &Session<'_>) {
    let mut gone = Vec::new();
    for _ in 0..5 {
        gone.push(s.file(ROOT, "file"));
        s.done(unlink(ROOT, "file"));
    }
    s.file(ROOT, "file2");
    s.done(unlink(ROOT, "file2"));
    let deleted = s.catalog.deleted(ROOT, Some(&name("file"))).expect("the history is readable");
    assert_eq!(deleted.iter().map(|d| d.node).collect::<Vec<_>>(), gone, "oldest first");
    assert_eq!(s.catalog.deleted(ROOT, None).expect("the history is readable").len(), 6);
    s.done(Op::Undelete { node: gone[2], to: place(ROOT, "file") });
    assert_eq!(s.at(ROOT, "file"), Some(gone[2]));
    assert_eq!(s.catalog.deleted(ROOT, Some(&name("file"))).expect("the history is readable").len(), 4);
}

fn deleted_nodes_are_listed_in_pages(s: &Session<'_>) {
    for text in ["b", "a", "b", "c", "a"] {
        s.file(ROOT, text);
        s.done(unlink(ROOT, text));
    }
    let all = s.catalog.deleted(ROOT, None).expect("the history is readable");
    let pages = whole_pages(|last| s.catalog.deleted_page(ROOT, last, 2));
    let pages: Vec<_> = pages.map(|page| page.expect("the history is readable")).collect();
    assert!(pages.iter().all(|page| page.len() <= 2));
    assert_eq!(pages.concat(), all);
    let names: Vec<String> = all.iter().map(|gone| gone.name.to_string()).collect();
    assert_eq!(names, ["a", "a", "b", "b", "c"]);
}

fn deletions_from_all_folders_are_listed(s: &Session<'_>) {
    let sub = s.folder(ROOT, "sub");
    let file = s.file(ROOT, "kept");
    s.done(Op::Link { node: file, parent: sub, name: name("link") });
    let gone = [(ROOT, "b"), (ROOT, "a"), (sub, "c"), (ROOT, "for good")].map(|(parent, text)| {
        let id = s.file(parent, text);
        s.done(unlink(parent, text));
        id
    });
    s.done(unlink(sub, "link"));
    s.done(Op::Expire { node: gone[3] });
    let listed = paged(|last| s.catalog.all_deleted(last, 2));
    let listed: Vec<NodeId> = listed.map(|gone| gone.expect("the history is readable").node).collect();
    assert_eq!(listed, [gone[1], gone[0], gone[2]]);
}

fn former_names_lead_to_their_node(s: &Session<'_>) {
    let former = |parent, text: &str| -> Vec<(NodeId, i64)> {
        let place = place(parent, text);
        let former = paged(|last| s.catalog.moved_away(&place, last, 1));
        former.map(|former| former.expect("the history is readable")).map(|f| (f.node, f.until.0)).collect()
    };
    let sub = s.folder(ROOT, "sub");
    let one = s.file(ROOT, "one");
    let two = s.file(ROOT, "two");
    s.done(Op::Rename { from: place(ROOT, "one"), to: place(sub, "one"), replace: Replace::Posix });
    let moved = s.clock.get();
    assert_eq!((former(ROOT, "one"), former(sub, "one")), (vec![(one, moved)], vec![]));
    s.done(Op::Exchange { a: place(sub, "one"), b: place(ROOT, "two") });
    let swapped = s.clock.get();
    assert_eq!((former(sub, "one"), former(ROOT, "two")), (vec![(one, swapped)], vec![(two, swapped)]));
    s.done(unlink(sub, "one"));
    let gone = s.clock.get();
    assert_eq!(former(sub, "one"), [(one, swapped)], "deleted names are not former names");
    s.done(Op::Undelete { node: two, to: place(ROOT, "back") });
    assert_eq!(former(sub, "one"), [(one, swapped), (two, gone)]);
    purge(s, gone);
    assert_eq!((former(sub, "one"), former(ROOT, "one")), (vec![(two, gone)], vec![]));
    let draft = s.new_id();
    let mut node = Box::new(super::new_node(draft, NodeKind::File));
    node.draft = true;
    s.done(Op::Create { parent: ROOT, name: name("draft"), node });
    s.done(Op::Rename { from: place(ROOT, "draft"), to: place(ROOT, "file"), replace: Replace::Posix });
    assert_eq!(former(ROOT, "draft"), [], "drafts leave no former name");
}

fn each_of_several_names_is_deleted_alone(s: &Session<'_>) {
    let gone = |text: &str| -> Vec<(NodeId, bool)> {
        let gone = s.catalog.deleted(ROOT, Some(&name(text))).expect("the history is readable");
        gone.iter().map(|gone| (gone.node, gone.had_others)).collect()
    };
    let file = s.file(ROOT, "a");
    for text in ["b", "c"] {
        s.done(Op::Link { node: file, parent: ROOT, name: name(text) });
    }
    for text in ["b", "a", "c"] {
        s.done(unlink(ROOT, text));
    }
    assert_eq!(
        (gone("a"), gone("b"), gone("c")),
        (vec![(file, true)], vec![(file, true)], vec![(file, false)])
    );
    let all = s.catalog.deleted(ROOT, None).expect("the history is readable");
    let listed = paged(|last| s.catalog.deleted_page(ROOT, last, 1));
    assert!(listed.map(|gone| gone.expect("the history is readable")).eq(all.iter().cloned()));
    assert_eq!(all.iter().map(|gone| gone.name.to_string()).collect::<Vec<_>>(), ["a", "b", "c"]);
    s.done(Op::Undelete { node: file, to: place(ROOT, "b") });
    assert_eq!((gone("b"), gone("c")), (vec![], vec![(file, true)]), "the last name has others now");
    s.done(Op::Link { node: file, parent: ROOT, name: name("c") });
    assert_eq!((gone("a"), gone("c")), (vec![(file, true)], vec![]));
    let half = s.clock.get();
    s.done(unlink(ROOT, "c"));
    purge(s, half);
    assert_eq!((gone("a"), gone("c"), s.node(file).nlink), (vec![], vec![(file, true)], 1));
}

fn names_have_their_time_of_arrival(s: &Session<'_>) {
    let arrived = |parent, text: &str| -> Vec<(NodeId, i64)> {
        let place = place(parent, text);
        let arrivals = paged(|last| s.catalog.arrivals(&place, last, 1));
        arrivals.map(|arrival| arrival.expect("the history is readable")).map(|a| (a.node, a.at.0)).collect()
    };
    let one = s.file(ROOT, "one");
    let two = s.file(ROOT, "two");
    assert_eq!(arrived(ROOT, "one"), [], "it was created there");
    s.done(Op::Rename { from: place(ROOT, "one"), to: place(ROOT, "two"), replace: Replace::Posix });
    let moved = s.clock.get();
    assert_eq!(arrived(ROOT, "two"), [(one, moved)]);
    s.done(unlink(ROOT, "two"));
    s.done(Op::Undelete { node: one, to: place(ROOT, "two") });
    assert_eq!(arrived(ROOT, "two"), [(one, moved)], "undeleting keeps the time of arrival");
    s.done(Op::Undelete { node: two, to: place(ROOT, "back") });
    let back = s.clock.get();
    assert_eq!(arrived(ROOT, "back"), [(two, back)]);
    s.done(Op::Exchange { a: place(ROOT, "two"), b: place(ROOT, "back") });
    let swapped = s.clock.get();
    assert_eq!(arrived(ROOT, "two"), [(one, moved), (two, swapped)]);
    assert_eq!(arrived(ROOT, "back"), [(two, back), (one, swapped)]);
    purge(s, swapped);
    assert_eq!(arrived(ROOT, "two"), [(two, swapped)]);
}

fn purging_ends_the_history_before_a_time(s: &Session<'_>) {
    let file = s.file(ROOT, "file");
    for size in [10, 20, 30, 40] {
        s.done(set_content(file, size));
    }
    let half = s.catalog.versions(file).expect("there are versions")[1].until;
    assert_eq!(purge(s, half.0), 1);
    assert_eq!(s.catalog.versions(file).expect("there are versions").len(), 2);
    let top = s.folder(ROOT, "top");
    for i in 0..5 {
        let sub = s.folder(top, &format!("sub{i}"));
        let inside = s.file(sub, "file");
        s.done(set_content(inside, 1000));
    }
    s.done(unlink(ROOT, "top"));
    assert_eq!(s.counts(), Counts { nodes: 13, allocated_bytes: 5040 }, "deleted trees count until purged");
    purge(s, i64::MAX);
    assert_eq!(s.counts(), Counts { nodes: 2, allocated_bytes: 40 });
    assert_eq!(s.catalog.node(top).expect_err("the node was purged").kind(), ErrorKind::NotFound);
    assert_eq!(s.catalog.versions(file).expect("there are versions"), []);
    assert_eq!(s.node(file).size_bytes(), 40);
}

fn operation_ids_end_with_the_history(s: &Session<'_>) {
    let commit = |id: u32| {
        let at = Timestamp(i64::from(id));
        let op_id = Some(OpId(id.into()));
        let commit = Commit { at, op_id, expect: vec![], ops: vec![], durability: Durability::Process };
        s.catalog.commit(commit).expect("the change is committed");
    };
    (1..=9).for_each(commit);
    let marked = || {
        let commit = Commit {
            at: Timestamp(10),
            op_id: Some(OpId(11)),
            expect: vec![],
            ops: vec![Op::MarkDone(OpId(10))],
            durability: Durability::Process,
        };
        s.catalog.commit(commit).map(drop)
    };
    marked().expect("the change is committed");
    marked().expect("a repeated commit changes nothing");
    let done = || {
        (1..=10).filter(|id| s.catalog.is_done(OpId(*id)).expect("catalog is readable")).collect::<Vec<_>>()
    };
    assert_eq!(done().len(), 10);
    let purged = |at: i64, limit| {
        let ops = vec![Op::PurgeHistory { before: Timestamp(8), interim_before: Timestamp(i64::MIN), limit }];
        let at = Timestamp(at);
        s.catalog
            .commit(Commit { at, op_id: None, expect: vec![], ops, durability: Durability::Process })
            .expect("the change is committed")
            .purged
    };
    let days_30 = 30 * 24 * 3600 * 1_000_000_000;
    assert_eq!(purged(days_30, 99), 0, "clients may retry a commit for 30 days");
    assert_eq!(purged(days_30 + 2, 99), 1);
    assert_eq!(purged(days_30 + 100, 3), 3, "the limit of a commit applies");
    assert_eq!(purged(days_30 + 100, 99), 3);
    assert_eq!(done(), [8, 9, 10]);
}

fn expired_nodes_go_with_the_next_purge(s: &Session<'_>) {
    let top = s.folder(ROOT, "top");
    let inside = s.file(top, "inside");
    let other = s.file(ROOT, "other");
    assert_eq!(s.refused(Op::Expire { node: top }), ErrorKind::Invalid);
    s.done(unlink(ROOT, "top"));
    s.done(unlink(ROOT, "other"));
    s.done(Op::Expire { node: top });
    let left = s.catalog.deleted(ROOT, None).expect("the history is readable");
    assert_eq!(left.iter().map(|gone| gone.node).collect::<Vec<_>>(), [other]);
    assert_eq!(s.refused(Op::Expire { node: top }), ErrorKind::Invalid, "it has expired");
    assert!(purge(s, 0) > 0, "whatever the age of the history");
    for id in [top, inside] {
        assert_eq!(s.catalog.node(id).expect_err("it was purged").kind(), ErrorKind::NotFound);
    }
    assert_eq!(s.node(other).nlink, 0);
}

fn expired_versions_go_once_no_reader_needs_them(s: &Session<'_>) {
    let file = s.file(ROOT, "file");
    for size in [10, 20, 30] {
        s.done(set_content(file, size));
    }
    let versions = || s.catalog.versions(file).expect("the history is readable");
    let before = versions();
    let expire = |version| Op::ExpireVersion { node: file, version };
    s.done(expire(before[0].node.version));
    let expired_at = Timestamp(s.clock.get());
    let left = versions();
    assert_eq!(left[1..], before[1..]);
    let rest = &left[0];
    assert_eq!((rest.is_expired(), rest.node.size_bytes(), rest.until), (true, 0, before[0].until));
    for version in [before[0].node.version, s.node(file).version] {
        assert_eq!(s.refused(expire(version)), ErrorKind::NotFound);
    }
    let purge = |interim_before| {
        s.done(Op::PurgeHistory { before: Timestamp(i64::MIN), interim_before, limit: 9 }).purged
    };
    assert_eq!(purge(expired_at), 0, "a reader may have begun before");
    assert_eq!(purge(Timestamp(i64::MAX)), 1);
    assert_eq!(versions()[1..], before[1..]);
}

fn interim_contents_are_not_versions(s: &Session<'_>) {
    let file = s.file(ROOT, "file");
    let mut replaced_at = Vec::new();
    for (size, replaces) in [(10, None), (20, None), (30, Some(20)), (40, Some(30)), (50, Some(30))] {
        let mut op = set_content(file, size);
        let Op::SetContent { interim, .. } = &mut op else { unreachable!("it is a SetContent") };
        *interim = replaces.map(head);
        s.done(op);
        replaced_at.push(Timestamp(s.clock.get()));
    }
    let sizes = || {
        s.catalog.versions(file).expect("there are versions").iter().map(|v| v.node.size_bytes()).collect()
    };
    let kept: Vec<u64> = sizes();
    assert_eq!(kept, [10, 40]);
    let before = Timestamp(i64::MIN);
    let purge = |interim_before| s.done(Op::PurgeHistory { before, interim_before, limit: 9 }).purged;
    // The contents of 20 and 30 were replaced at the times of the third and the fourth.
    assert_eq!(purge(replaced_at[2]), 0);
    assert_eq!(purge(replaced_at[3]), 1);
    assert_eq!(purge(Timestamp(i64::MAX)), 1);
    let kept: Vec<u64> = sizes();
    assert_eq!(kept, [10, 40]);
}

fn purging_a_tree_removes_a_file_with_two_names(s: &Session<'_>) {
    for far in [false, true] {
        let before = s.counts();
        let top = s.folder(ROOT, "top");
        let sub = s.folder(top, "sub");
        let file = s.file(top, "file");
        s.done(set_content(file, 1000));
        let second = place(if far { sub } else { top }, "second");
        s.done(Op::Link { node: file, parent: second.0, name: second.1 });
        s.done(unlink(ROOT, "top"));
        purge(s, i64::MAX);
        assert_eq!(s.counts(), before);
        assert_eq!(s.catalog.node(file).expect_err("the node was purged").kind(), ErrorKind::NotFound);
    }
}

fn purged_names_do_not_block_a_file(s: &Session<'_>) {
    let top = s.folder(ROOT, "top");
    let file = s.file(ROOT, "file");
    s.done(Op::Link { node: file, parent: top, name: name("newest") });
    s.done(unlink(ROOT, "top"));
    purge(s, i64::MAX);
    s.run_if(vec![Expect::Alive(file)], vec![set_content(file, 10)]).expect("it has a name");
    assert_eq!((s.at(ROOT, "file"), s.node(file).nlink), (Some(file), 1));
}

fn retention_starts_when_the_last_name_is_deleted(s: &Session<'_>) {
    let gone = |parent, text: &str| -> Vec<(NodeId, bool)> {
        let gone = s.catalog.deleted(parent, Some(&name(text))).expect("the history is readable");
        gone.iter().map(|gone| (gone.node, gone.had_others)).collect()
    };
    let before = s.counts();
    for is_link_in_folder in [false, true] {
        let top = s.folder(ROOT, "top");
        let places = [place(top, "inside"), place(ROOT, "outside")];
        let [first, second] = if is_link_in_folder { [1, 0] } else { [0, 1] };
        let file = s.file(places[first].0, &places[first].1.to_string());
        s.done(set_content(file, 1000));
        let (parent, text) = places[second].clone();
        s.done(Op::Link { node: file, parent, name: text });
        s.done(Op::Link { node: file, parent: ROOT, name: name("earlier") });
        s.done(unlink(ROOT, "earlier"));
        s.done(unlink(ROOT, "top"));
        s.done(unlink(ROOT, "outside"));
        let last = s.clock.get();
        purge(s, last);
        assert_eq!(s.catalog.node(top).expect_err("the node was purged").kind(), ErrorKind::NotFound);
        assert_eq!((gone(ROOT, "outside"), gone(file, "outside")), (vec![(file, false)], vec![]));
        s.done(Op::Undelete { node: file, to: place(ROOT, "outside") });
        assert_eq!((s.node(file).nlink, s.node(file).size_bytes()), (1, 1000));
        s.done(unlink(ROOT, "outside"));
        purge(s, s.clock.get());
        assert_eq!(s.node(file).nlink, 0);
        purge(s, i64::MAX);
        assert_eq!(s.counts(), before);
    }
}
