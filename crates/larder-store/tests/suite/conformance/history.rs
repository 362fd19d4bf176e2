//! History: old versions and deleted nodes, and how they are restored and purged.

use super::{Case, ROOT, Session, location, manifest_root, name, set_content};
use larder_core::{ErrorKind, NodeId, NodeKind, OpId, Timestamp};
use larder_store::catalog::{
    Commit, Counts, Durability, Expect, Op, Replace, Unlink, paginate, paginate_pages,
};

pub(super) const CASES: &[Case] = &[
    (
        "replaced contents are kept in order",
        replaced_contents_are_kept_in_order,
    ),
    (
        "deleted nodes can be restored",
        deleted_nodes_can_be_restored,
    ),
    (
        "every deletion of a name is kept",
        every_deletion_of_a_name_is_kept,
    ),
    (
        "deleted nodes are listed in pages",
        deleted_nodes_are_listed_in_pages,
    ),
    (
        "deletions from all folders are listed together",
        deletions_from_all_folders_are_listed,
    ),
    (
        "former names lead to their node",
        former_names_lead_to_their_node,
    ),
    (
        "hard links are deleted individually",
        hard_links_are_deleted_individually,
    ),
    (
        "arrivals record when a node got a name",
        arrivals_record_when_a_node_got_a_name,
    ),
    (
        "a purge deletes history before the cutoff",
        purge_deletes_history_before_the_cutoff,
    ),
    (
        "the next purge deletes expired nodes",
        next_purge_deletes_expired_nodes,
    ),
    (
        "expired versions are purged once readers finish",
        expired_versions_are_purged_once_readers_finish,
    ),
    (
        "operation ids are purged with the history, after at least 30 days",
        operation_ids_are_purged_with_the_history,
    ),
    (
        "interim contents are not versions",
        interim_contents_are_not_versions,
    ),
    (
        "purging a tree removes a file with two names in it",
        purging_a_tree_removes_a_file_with_two_names,
    ),
    (
        "a file whose newest name was purged can be changed",
        purged_names_do_not_block_a_file,
    ),
    (
        "retention starts when the last name is deleted",
        retention_starts_when_the_last_name_is_deleted,
    ),
];

pub(super) fn unlink(parent: NodeId, text: &str) -> Op {
    Op::Unlink {
        parent,
        name: name(text),
        mode: Unlink::Tree,
    }
}

pub(super) fn purge(s: &Session<'_>, before: i64) -> usize {
    let before = Timestamp(before);
    let mut purged = 0;
    loop {
        match s
            .apply(Op::PurgeHistory {
                before,
                interim_before: Timestamp(i64::MIN),
                limit: 3,
            })
            .purged
        {
            0 => return purged,
            n => purged += n,
        }
    }
}

fn replaced_contents_are_kept_in_order(s: &Session<'_>) {
    let id = s.file(ROOT, "file");
    let mut replaced_at = Vec::new();
    for size in [10, 20, 30] {
        s.apply(set_content(id, size));
        replaced_at.push(Timestamp(s.clock.get()));
    }
    let versions = s.catalog.versions(id).expect("there are versions");
    let sizes: Vec<u64> = versions
        .iter()
        .map(|version| version.node.size_bytes())
        .collect();
    assert_eq!(sizes, [0, 10, 20]);
    assert_eq!(
        versions.iter().map(|v| v.ended_at).collect::<Vec<_>>(),
        replaced_at
    );
    let page = |after| {
        s.catalog
            .versions_page(id, after, 1)
            .expect("there are versions")
    };
    assert_eq!(page(None), versions[..1]);
    assert_eq!(page(versions.first()), versions[1..2]);
    assert_eq!(page(versions.last()), []);
    assert_eq!(s.counts().allocated_bytes, 30, "old contents do not count");
    assert_eq!(s.expect_rejection(set_content(ROOT, 1)), ErrorKind::Invalid);
}

fn deleted_nodes_can_be_restored(s: &Session<'_>) {
    let top = s.folder(ROOT, "top");
    let sub = s.folder(top, "sub");
    let file = s.file(sub, "file");
    s.apply(set_content(file, 100));
    s.apply(unlink(ROOT, "top"));
    assert_eq!((s.lookup(ROOT, "top"), s.node(top).nlink), (None, 0));
    let deleted = s
        .catalog
        .deleted(ROOT, Some(&name("top")))
        .expect("the history is readable");
    assert_eq!(
        (deleted.len(), deleted[0].node, deleted[0].at),
        (1, top, Timestamp(s.clock.get()))
    );
    s.folder(ROOT, "taken");
    assert_eq!(
        s.expect_rejection(Op::Undelete {
            node: top,
            to: location(ROOT, "taken")
        }),
        ErrorKind::Exists
    );
    s.apply(Op::Undelete {
        node: top,
        to: location(ROOT, "back"),
    });
    assert_eq!(
        (
            s.lookup(ROOT, "back"),
            s.lookup(top, "sub"),
            s.lookup(sub, "file")
        ),
        (Some(top), Some(sub), Some(file))
    );
    assert_eq!(
        (
            s.node(top).nlink,
            s.catalog
                .deleted(ROOT, None)
                .expect("the history is readable")
                .len()
        ),
        (3, 0)
    );
    assert_eq!(
        s.expect_rejection(Op::Undelete {
            node: top,
            to: location(ROOT, "again")
        }),
        ErrorKind::Invalid
    );
}

fn every_deletion_of_a_name_is_kept(s: &Session<'_>) {
    let mut deleted_ids = Vec::new();
    for _ in 0..5 {
        deleted_ids.push(s.file(ROOT, "file"));
        s.apply(unlink(ROOT, "file"));
    }
    s.file(ROOT, "file2");
    s.apply(unlink(ROOT, "file2"));
    let deleted = s
        .catalog
        .deleted(ROOT, Some(&name("file")))
        .expect("the history is readable");
    assert_eq!(
        deleted.iter().map(|d| d.node).collect::<Vec<_>>(),
        deleted_ids,
        "oldest first"
    );
    assert_eq!(
        s.catalog
            .deleted(ROOT, None)
            .expect("the history is readable")
            .len(),
        6
    );
    s.apply(Op::Undelete {
        node: deleted_ids[2],
        to: location(ROOT, "file"),
    });
    assert_eq!(s.lookup(ROOT, "file"), Some(deleted_ids[2]));
    assert_eq!(
        s.catalog
            .deleted(ROOT, Some(&name("file")))
            .expect("the history is readable")
            .len(),
        4
    );
}

fn deleted_nodes_are_listed_in_pages(s: &Session<'_>) {
    for text in ["b", "a", "b", "c", "a"] {
        s.file(ROOT, text);
        s.apply(unlink(ROOT, text));
    }
    let all = s
        .catalog
        .deleted(ROOT, None)
        .expect("the history is readable");
    let pages = paginate_pages(|last| s.catalog.deleted_page(ROOT, last, 2));
    let pages: Vec<_> = pages
        .map(|page| page.expect("the history is readable"))
        .collect();
    assert!(pages.iter().all(|page| page.len() <= 2));
    assert_eq!(pages.concat(), all);
    let names: Vec<String> = all.iter().map(|gone| gone.name.to_string()).collect();
    assert_eq!(names, ["a", "a", "b", "b", "c"]);
}

fn deletions_from_all_folders_are_listed(s: &Session<'_>) {
    let sub = s.folder(ROOT, "sub");
    let file = s.file(ROOT, "kept");
    s.apply(Op::Link {
        node: file,
        parent: sub,
        name: name("link"),
    });
    let gone = [(ROOT, "b"), (ROOT, "a"), (sub, "c"), (ROOT, "for good")].map(|(parent, text)| {
        let id = s.file(parent, text);
        s.apply(unlink(parent, text));
        id
    });
    s.apply(unlink(sub, "link"));
    s.apply(Op::Expire { node: gone[3] });
    let listed = paginate(|last| s.catalog.all_deleted(last, 2));
    let listed: Vec<NodeId> = listed
        .map(|gone| gone.expect("the history is readable").node)
        .collect();
    assert_eq!(listed, [gone[1], gone[0], gone[2]]);
}

fn former_names_lead_to_their_node(s: &Session<'_>) {
    let former = |parent, text: &str| -> Vec<(NodeId, i64)> {
        let location = location(parent, text);
        let former = paginate(|last| s.catalog.former_names(&location, last, 1));
        former
            .map(|former| former.expect("the history is readable"))
            .map(|f| (f.node, f.moved_at.0))
            .collect()
    };
    let sub = s.folder(ROOT, "sub");
    let one = s.file(ROOT, "one");
    let two = s.file(ROOT, "two");
    s.apply(Op::Rename {
        from: location(ROOT, "one"),
        to: location(sub, "one"),
        replace: Replace::Posix,
    });
    let moved_at = s.clock.get();
    assert_eq!(
        (former(ROOT, "one"), former(sub, "one")),
        (vec![(one, moved_at)], vec![])
    );
    s.apply(Op::Exchange {
        a: location(sub, "one"),
        b: location(ROOT, "two"),
    });
    let swapped_at = s.clock.get();
    assert_eq!(
        (former(sub, "one"), former(ROOT, "two")),
        (vec![(one, swapped_at)], vec![(two, swapped_at)])
    );
    s.apply(unlink(sub, "one"));
    let deleted_at = s.clock.get();
    assert_eq!(
        former(sub, "one"),
        [(one, swapped_at)],
        "deleted names are not former names"
    );
    s.apply(Op::Undelete {
        node: two,
        to: location(ROOT, "back"),
    });
    assert_eq!(former(sub, "one"), [(one, swapped_at), (two, deleted_at)]);
    purge(s, deleted_at);
    assert_eq!(
        (former(sub, "one"), former(ROOT, "one")),
        (vec![(two, deleted_at)], vec![])
    );
    let draft = s.new_id();
    let mut node = Box::new(super::new_node(draft, NodeKind::File));
    node.draft = true;
    s.apply(Op::Create {
        parent: ROOT,
        name: name("draft"),
        node,
    });
    s.apply(Op::Rename {
        from: location(ROOT, "draft"),
        to: location(ROOT, "file"),
        replace: Replace::Posix,
    });
    assert_eq!(former(ROOT, "draft"), [], "drafts leave no former name");
}

fn hard_links_are_deleted_individually(s: &Session<'_>) {
    let deletions = |text: &str| -> Vec<(NodeId, bool)> {
        let deletions = s
            .catalog
            .deleted(ROOT, Some(&name(text)))
            .expect("the history is readable");
        deletions
            .iter()
            .map(|deletions| (deletions.node, deletions.had_other_links))
            .collect()
    };
    let file = s.file(ROOT, "a");
    for text in ["b", "c"] {
        s.apply(Op::Link {
            node: file,
            parent: ROOT,
            name: name(text),
        });
    }
    for text in ["b", "a", "c"] {
        s.apply(unlink(ROOT, text));
    }
    assert_eq!(
        (deletions("a"), deletions("b"), deletions("c")),
        (vec![(file, true)], vec![(file, true)], vec![(file, false)])
    );
    let all = s
        .catalog
        .deleted(ROOT, None)
        .expect("the history is readable");
    let listed = paginate(|last| s.catalog.deleted_page(ROOT, last, 1));
    assert!(
        listed
            .map(|deletions| deletions.expect("the history is readable"))
            .eq(all.iter().cloned())
    );
    assert_eq!(
        all.iter()
            .map(|deletions| deletions.name.to_string())
            .collect::<Vec<_>>(),
        ["a", "b", "c"]
    );
    s.apply(Op::Undelete {
        node: file,
        to: location(ROOT, "b"),
    });
    assert_eq!(
        (deletions("b"), deletions("c")),
        (vec![], vec![(file, true)]),
        "the last name has others now"
    );
    s.apply(Op::Link {
        node: file,
        parent: ROOT,
        name: name("c"),
    });
    assert_eq!(
        (deletions("a"), deletions("c")),
        (vec![(file, true)], vec![])
    );
    let cutoff = s.clock.get();
    s.apply(unlink(ROOT, "c"));
    purge(s, cutoff);
    assert_eq!(
        (deletions("a"), deletions("c"), s.node(file).nlink),
        (vec![], vec![(file, true)], 1)
    );
}

fn arrivals_record_when_a_node_got_a_name(s: &Session<'_>) {
    let arrived = |parent, text: &str| -> Vec<(NodeId, i64)> {
        let location = location(parent, text);
        let arrivals = paginate(|last| s.catalog.arrivals(&location, last, 1));
        arrivals
            .map(|arrival| arrival.expect("the history is readable"))
            .map(|a| (a.node, a.at.0))
            .collect()
    };
    let one = s.file(ROOT, "one");
    let two = s.file(ROOT, "two");
    assert_eq!(arrived(ROOT, "one"), [], "it was created there");
    s.apply(Op::Rename {
        from: location(ROOT, "one"),
        to: location(ROOT, "two"),
        replace: Replace::Posix,
    });
    let moved_at = s.clock.get();
    assert_eq!(arrived(ROOT, "two"), [(one, moved_at)]);
    s.apply(unlink(ROOT, "two"));
    s.apply(Op::Undelete {
        node: one,
        to: location(ROOT, "two"),
    });
    let undeleted_at = s.clock.get();
    assert_eq!(
        arrived(ROOT, "two"),
        [(one, moved_at), (one, undeleted_at)],
        "undeleting starts a new period"
    );
    s.apply(Op::Undelete {
        node: two,
        to: location(ROOT, "back"),
    });
    let restored_at = s.clock.get();
    assert_eq!(arrived(ROOT, "back"), [(two, restored_at)]);
    s.apply(Op::Exchange {
        a: location(ROOT, "two"),
        b: location(ROOT, "back"),
    });
    let swapped_at = s.clock.get();
    assert_eq!(
        arrived(ROOT, "two"),
        [(one, moved_at), (one, undeleted_at), (two, swapped_at)]
    );
    assert_eq!(
        arrived(ROOT, "back"),
        [(two, restored_at), (one, swapped_at)]
    );
    purge(s, swapped_at);
    assert_eq!(arrived(ROOT, "two"), [(two, swapped_at)]);
}

fn purge_deletes_history_before_the_cutoff(s: &Session<'_>) {
    let file = s.file(ROOT, "file");
    for size in [10, 20, 30, 40] {
        s.apply(set_content(file, size));
    }
    let cutoff = s.catalog.versions(file).expect("there are versions")[2].ended_at;
    assert_eq!(purge(s, cutoff.0), 2);
    assert_eq!(
        s.catalog.versions(file).expect("there are versions").len(),
        2
    );
    let top = s.folder(ROOT, "top");
    for i in 0..5 {
        let sub = s.folder(top, &format!("sub{i}"));
        let inside = s.file(sub, "file");
        s.apply(set_content(inside, 1000));
    }
    s.apply(unlink(ROOT, "top"));
    assert_eq!(
        s.counts(),
        Counts {
            nodes: 13,
            allocated_bytes: 5040
        },
        "deleted trees count until purged"
    );
    purge(s, i64::MAX);
    assert_eq!(
        s.counts(),
        Counts {
            nodes: 2,
            allocated_bytes: 40
        }
    );
    assert_eq!(
        s.catalog.node(top).expect_err("the node was purged").kind(),
        ErrorKind::NotFound
    );
    assert_eq!(s.catalog.versions(file).expect("there are versions"), []);
    assert_eq!(s.node(file).size_bytes(), 40);
}

fn operation_ids_are_purged_with_the_history(s: &Session<'_>) {
    let commit = |id: u32| {
        let at = Timestamp(i64::from(id));
        let op_id = Some(OpId(id.into()));
        let commit = Commit {
            at,
            op_id,
            preconditions: vec![],
            ops: vec![],
            durability: Durability::Process,
        };
        s.catalog.commit(commit).expect("the change is committed");
    };
    (1..=9).for_each(commit);
    let commit_with_extra_id = || {
        let commit = Commit {
            at: Timestamp(10),
            op_id: Some(OpId(11)),
            preconditions: vec![],
            ops: vec![Op::MarkApplied(OpId(10))],
            durability: Durability::Process,
        };
        s.catalog.commit(commit).map(drop)
    };
    commit_with_extra_id().expect("the change is committed");
    commit_with_extra_id().expect("a repeated commit changes nothing");
    let applied_ids = || {
        (1..=10)
            .filter(|id| {
                s.catalog
                    .is_applied(OpId(*id))
                    .expect("catalog is readable")
            })
            .collect::<Vec<_>>()
    };
    assert_eq!(applied_ids().len(), 10);
    let purge_at = |at: i64, limit| {
        let ops = vec![Op::PurgeHistory {
            before: Timestamp(8),
            interim_before: Timestamp(i64::MIN),
            limit,
        }];
        let at = Timestamp(at);
        s.catalog
            .commit(Commit {
                at,
                op_id: None,
                preconditions: vec![],
                ops,
                durability: Durability::Process,
            })
            .expect("the change is committed")
            .purged
    };
    let days_30 = 30 * 24 * 3600 * 1_000_000_000;
    assert_eq!(
        purge_at(days_30, 99),
        0,
        "clients may retry a commit for 30 days"
    );
    assert_eq!(purge_at(days_30 + 2, 99), 1);
    assert_eq!(
        purge_at(days_30 + 100, 3),
        3,
        "the limit of a commit applies"
    );
    assert_eq!(purge_at(days_30 + 100, 99), 3);
    assert_eq!(applied_ids(), [8, 9, 10]);
}

fn next_purge_deletes_expired_nodes(s: &Session<'_>) {
    let top = s.folder(ROOT, "top");
    let inside = s.file(top, "inside");
    let other = s.file(ROOT, "other");
    assert_eq!(
        s.expect_rejection(Op::Expire { node: top }),
        ErrorKind::Invalid
    );
    s.apply(unlink(ROOT, "top"));
    s.apply(unlink(ROOT, "other"));
    s.apply(Op::Expire { node: top });
    let remaining = s
        .catalog
        .deleted(ROOT, None)
        .expect("the history is readable");
    assert_eq!(
        remaining.iter().map(|gone| gone.node).collect::<Vec<_>>(),
        [other]
    );
    assert_eq!(
        s.expect_rejection(Op::Expire { node: top }),
        ErrorKind::Invalid,
        "it has expired"
    );
    assert!(purge(s, 0) > 0, "regardless of the history retention");
    for id in [top, inside] {
        assert_eq!(
            s.catalog.node(id).expect_err("it was purged").kind(),
            ErrorKind::NotFound
        );
    }
    assert_eq!(s.node(other).nlink, 0);
}

fn expired_versions_are_purged_once_readers_finish(s: &Session<'_>) {
    let file = s.file(ROOT, "file");
    for size in [10, 20, 30] {
        s.apply(set_content(file, size));
    }
    let versions = || s.catalog.versions(file).expect("the history is readable");
    let before = versions();
    let expire = |version| Op::ExpireVersion {
        node: file,
        version,
    };
    s.apply(expire(before[0].node.version));
    let expired_at = Timestamp(s.clock.get());
    let remaining = versions();
    assert_eq!(remaining[1..], before[1..]);
    let tombstone = &remaining[0];
    assert_eq!(
        (
            tombstone.is_expired(),
            tombstone.node.size_bytes(),
            tombstone.ended_at
        ),
        (true, 0, before[0].ended_at)
    );
    for version in [before[0].node.version, s.node(file).version] {
        assert_eq!(s.expect_rejection(expire(version)), ErrorKind::NotFound);
    }
    let purge = |interim_before| {
        s.apply(Op::PurgeHistory {
            before: Timestamp(i64::MIN),
            interim_before,
            limit: 9,
        })
        .purged
    };
    assert_eq!(purge(expired_at), 0, "a reader may have started earlier");
    assert_eq!(purge(Timestamp(i64::MAX)), 1);
    assert_eq!(versions()[1..], before[1..]);
}

fn interim_contents_are_not_versions(s: &Session<'_>) {
    let file = s.file(ROOT, "file");
    let mut replaced_at = Vec::new();
    for (size, replaces) in [
        (10, None),
        (20, None),
        (30, Some(20)),
        (40, Some(30)),
        (50, Some(30)),
    ] {
        let mut op = set_content(file, size);
        let Op::SetContent { interim, .. } = &mut op else {
            unreachable!("it is a SetContent")
        };
        *interim = replaces.map(manifest_root);
        s.apply(op);
        replaced_at.push(Timestamp(s.clock.get()));
    }
    let sizes = || {
        s.catalog
            .versions(file)
            .expect("there are versions")
            .iter()
            .map(|v| v.node.size_bytes())
            .collect()
    };
    let kept: Vec<u64> = sizes();
    assert_eq!(kept, [0, 10, 40]);
    let before = Timestamp(i64::MIN);
    let purge = |interim_before| {
        s.apply(Op::PurgeHistory {
            before,
            interim_before,
            limit: 9,
        })
        .purged
    };
    // The contents of size 20 and 30 were replaced by the third and fourth commits.
    assert_eq!(purge(replaced_at[2]), 0);
    assert_eq!(purge(replaced_at[3]), 1);
    assert_eq!(purge(Timestamp(i64::MAX)), 1);
    let kept: Vec<u64> = sizes();
    assert_eq!(kept, [0, 10, 40]);
}

fn purging_a_tree_removes_a_file_with_two_names(s: &Session<'_>) {
    for in_subfolder in [false, true] {
        let before = s.counts();
        let top = s.folder(ROOT, "top");
        let sub = s.folder(top, "sub");
        let file = s.file(top, "file");
        s.apply(set_content(file, 1000));
        let second = location(if in_subfolder { sub } else { top }, "second");
        s.apply(Op::Link {
            node: file,
            parent: second.0,
            name: second.1,
        });
        s.apply(unlink(ROOT, "top"));
        purge(s, i64::MAX);
        assert_eq!(s.counts(), before);
        assert_eq!(
            s.catalog
                .node(file)
                .expect_err("the node was purged")
                .kind(),
            ErrorKind::NotFound
        );
    }
}

fn purged_names_do_not_block_a_file(s: &Session<'_>) {
    let top = s.folder(ROOT, "top");
    let file = s.file(ROOT, "file");
    s.apply(Op::Link {
        node: file,
        parent: top,
        name: name("newest"),
    });
    s.apply(unlink(ROOT, "top"));
    purge(s, i64::MAX);
    s.run_if(vec![Expect::Alive(file)], vec![set_content(file, 10)])
        .expect("it has a name");
    assert_eq!(
        (s.lookup(ROOT, "file"), s.node(file).nlink),
        (Some(file), 1)
    );
}

fn retention_starts_when_the_last_name_is_deleted(s: &Session<'_>) {
    let deletions = |parent, text: &str| -> Vec<(NodeId, bool)> {
        let deletions = s
            .catalog
            .deleted(parent, Some(&name(text)))
            .expect("the history is readable");
        deletions
            .iter()
            .map(|deletions| (deletions.node, deletions.had_other_links))
            .collect()
    };
    let before = s.counts();
    for is_link_in_folder in [false, true] {
        let top = s.folder(ROOT, "top");
        let locations = [location(top, "inside"), location(ROOT, "outside")];
        let [first, second] = if is_link_in_folder { [1, 0] } else { [0, 1] };
        let file = s.file(locations[first].0, &locations[first].1.to_string());
        s.apply(set_content(file, 1000));
        let (parent, text) = locations[second].clone();
        s.apply(Op::Link {
            node: file,
            parent,
            name: text,
        });
        s.apply(Op::Link {
            node: file,
            parent: ROOT,
            name: name("earlier"),
        });
        s.apply(unlink(ROOT, "earlier"));
        s.apply(unlink(ROOT, "top"));
        s.apply(unlink(ROOT, "outside"));
        let last = s.clock.get();
        purge(s, last);
        assert_eq!(
            s.catalog.node(top).expect_err("the node was purged").kind(),
            ErrorKind::NotFound
        );
        assert_eq!(
            (deletions(ROOT, "outside"), deletions(file, "outside")),
            (vec![(file, false)], vec![])
        );
        s.apply(Op::Undelete {
            node: file,
            to: location(ROOT, "outside"),
        });
        assert_eq!((s.node(file).nlink, s.node(file).size_bytes()), (1, 1000));
        s.apply(unlink(ROOT, "outside"));
        purge(s, s.clock.get());
        assert_eq!(s.node(file).nlink, 0);
        purge(s, i64::MAX);
        assert_eq!(s.counts(), before);
    }
}
