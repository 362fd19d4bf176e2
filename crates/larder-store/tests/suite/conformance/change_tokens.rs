//! Folder change tokens, which change when anything below the folder changes and are stable
//! otherwise.

use super::locks::{acquire, lock, release};
use super::{Case, ROOT, Session, create, location, name, set_content};
use larder_core::{NodeId, NodeKind, Timestamp};
use larder_store::catalog::{Attrs, Catalog, Commit, Durability, Op, Replace, Unlink, XattrMode};
use std::collections::HashSet;

pub(super) const CASES: &[Case] = &[
    ("changes reach all ancestors", changes_reach_all_ancestors),
    ("moves change both folders", moves_change_both_folders),
    (
        "changes reach the folders of all hard links",
        changes_reach_the_folders_of_all_hard_links,
    ),
    (
        "deletions and restores change tokens",
        deletions_and_restores_change_tokens,
    ),
    ("locks change all ancestors", locks_change_all_ancestors),
    ("change tokens are never reused", tokens_are_never_reused),
    ("one read covers many changes", one_read_covers_many_changes),
    (
        "no change is missed while folders move",
        no_change_is_missed_while_folders_move,
    ),
    (
        "change tokens reflect every earlier commit",
        tokens_reflect_every_earlier_commit,
    ),
];

fn tokens(catalog: &dyn Catalog, folders: &[NodeId]) -> Vec<u64> {
    catalog
        .change_tokens(folders, Timestamp(0))
        .expect("the folders have change tokens")
}

/// Checks that `op` changes the tokens of the folders in `changed`, but not of those in
/// `unchanged`.
fn assert_token_changes(s: &Session<'_>, op: Op, changed: &[NodeId], unchanged: &[NodeId]) {
    let before = (tokens(s.catalog, changed), tokens(s.catalog, unchanged));
    let description = format!("{op:?}");
    s.apply(op);
    let after = (tokens(s.catalog, changed), tokens(s.catalog, unchanged));
    let is_new = after
        .0
        .iter()
        .zip(&before.0)
        .all(|(after, before)| after != before);
    assert!(is_new, "{description}: {:?} became {:?}", before.0, after.0);
    assert_eq!(after.1, before.1, "{description}");
}

fn changes_reach_all_ancestors(s: &Session<'_>) {
    let top = s.folder(ROOT, "top");
    let sub = s.folder(top, "sub");
    let other = s.folder(top, "other");
    let file = s.file(sub, "file");
    let attrs = Attrs {
        mode: Some(0o600),
        ..Attrs::default()
    };
    let ops = [
        set_content(file, 10),
        Op::SetAttrs { node: file, attrs },
        Op::SetXattr {
            node: file,
            name: b"a".to_vec(),
            value: Some(Vec::new()),
            mode: XattrMode::Any,
        },
        create(s.new_id(), sub, "new", NodeKind::File),
        create(s.new_id(), sub, "folder", NodeKind::Folder),
        Op::SetAttrs { node: sub, attrs },
        Op::Unlink {
            parent: sub,
            name: name("new"),
            mode: Unlink::File,
        },
    ];
    for op in ops {
        assert_token_changes(s, op, &[ROOT, top, sub], &[other]);
    }
    assert_eq!(
        tokens(s.catalog, &[ROOT, top, sub]),
        tokens(s.catalog, &[ROOT, top, sub])
    );
}

fn moves_change_both_folders(s: &Session<'_>) {
    let [one, two, three] = ["one", "two", "three"].map(|text| s.folder(ROOT, text));
    s.file(one, "file");
    let folder = s.folder(one, "folder");
    for text in ["file", "folder"] {
        let op = Op::Rename {
            from: location(one, text),
            to: location(two, text),
            replace: Replace::Nothing,
        };
        assert_token_changes(s, op, &[ROOT, one, two], &[three]);
    }
    let op = create(s.new_id(), folder, "new", NodeKind::File);
    assert_token_changes(s, op, &[ROOT, two, folder], &[one, three]);
}

fn changes_reach_the_folders_of_all_hard_links(s: &Session<'_>) {
    let [one, two, three] = ["one", "two", "three"].map(|text| s.folder(ROOT, text));
    let file = s.file(one, "file");
    assert_token_changes(
        s,
        Op::Link {
            node: file,
            parent: two,
            name: name("link"),
        },
        &[ROOT, two],
        &[three],
    );
    assert_token_changes(s, set_content(file, 10), &[ROOT, one, two], &[three]);
}

fn deletions_and_restores_change_tokens(s: &Session<'_>) {
    let top = s.folder(ROOT, "top");
    let sub = s.folder(top, "sub");
    s.file(sub, "file");
    let other = s.folder(ROOT, "other");
    assert_token_changes(
        s,
        Op::Unlink {
            parent: top,
            name: name("sub"),
            mode: Unlink::Tree,
        },
        &[ROOT, top],
        &[other],
    );
    assert_token_changes(
        s,
        Op::Undelete {
            node: sub,
            to: location(top, "sub"),
        },
        &[ROOT, top],
        &[other],
    );
}

fn locks_change_all_ancestors(s: &Session<'_>) {
    let [top, other] = ["top", "other"].map(|text| s.folder(ROOT, text));
    let file = s.file(top, "file");
    for op in [acquire(lock(file, "ann", false)), release("ann")] {
        assert_token_changes(s, op, &[ROOT, top], &[other]);
    }
}

fn tokens_are_never_reused(s: &Session<'_>) {
    let folder = s.folder(ROOT, "folder");
    let file = s.file(folder, "file");
    let mut seen = HashSet::new();
    // The clock may be set back.
    for (size_bytes, at) in (1..).zip([50_000, 7_000_000, 50_000, 0, -1, i64::MIN, i64::MAX / 2, 0])
    {
        s.apply(set_content(file, size_bytes));
        let tokens = s
            .catalog
            .change_tokens(&[folder], Timestamp(at))
            .expect("the folder has a change token");
        assert!(seen.insert(tokens[0]), "{tokens:?} at {at}");
    }
}

fn one_read_covers_many_changes(s: &Session<'_>) {
    let other = s.folder(ROOT, "other");
    let folders: Vec<NodeId> = (0..5)
        .map(|i| s.folder(ROOT, &format!("folder{i}")))
        .collect();
    let before = (tokens(s.catalog, &folders), tokens(s.catalog, &[other]));
    for folder in &folders {
        let ops = (0..1500).map(|i| create(s.new_id(), *folder, &format!("{i}"), NodeKind::Folder));
        s.run(ops.collect()).expect("the folders are created");
    }
    let after = (tokens(s.catalog, &folders), tokens(s.catalog, &[other]));
    assert!(
        after
            .0
            .iter()
            .zip(&before.0)
            .all(|(after, before)| after != before)
    );
    assert_eq!(after.1, before.1);
}

/// Commits `ops` from a spawned thread, because threads cannot share a [`Session`].
fn commit(catalog: &dyn Catalog, ops: Vec<Op>) {
    let at = Timestamp(0);
    let commit = Commit {
        at,
        op_id: None,
        preconditions: Vec::new(),
        ops,
        durability: Durability::Process,
    };
    catalog.commit(commit).expect("the changes are committed");
}

fn no_change_is_missed_while_folders_move(s: &Session<'_>) {
    let folders = ["0", "1"].map(|text| s.folder(ROOT, text));
    let moved = s.folder(folders[0], "moved");
    let inner = s.folder(moved, "inner");
    let catalog = s.catalog;
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            for i in 0..3 {
                let before = tokens(catalog, &[ROOT, moved, inner]);
                // More changes than a feed reader processes in one step.
                let file = |n: u32| {
                    let id = catalog.new_id().expect("an id is reserved");
                    create(id, inner, &format!("{i}-{n}"), NodeKind::File)
                };
                commit(catalog, (0..2500).map(file).collect());
                let after = tokens(catalog, &[ROOT, moved, inner]);
                assert!(
                    after
                        .iter()
                        .zip(&before)
                        .all(|(after, before)| after > before)
                );
            }
        });
        for i in (0..2).cycle().take(5000) {
            if writer.is_finished() {
                break;
            }
            let from = location(folders[i], "moved");
            let to = location(folders[1 - i], "moved");
            commit(
                catalog,
                vec![Op::Rename {
                    from,
                    to,
                    replace: Replace::Nothing,
                }],
            );
        }
    });
}

fn tokens_reflect_every_earlier_commit(s: &Session<'_>) {
    let folders = ["0", "1", "2", "3"].map(|text| s.folder(ROOT, text));
    let moved = s.folder(folders[0], "moved");
    let catalog = s.catalog;
    std::thread::scope(|scope| {
        for (writer, folder) in folders.into_iter().enumerate() {
            scope.spawn(move || {
                for i in 0..50 {
                    let before = tokens(catalog, &[ROOT, folder, moved]);
                    for parent in [folder, moved] {
                        let id = catalog.new_id().expect("an id is reserved");
                        let file = create(id, parent, &format!("{writer}-{i}"), NodeKind::File);
                        commit(catalog, vec![file]);
                    }
                    let after = tokens(catalog, &[ROOT, folder, moved]);
                    assert!(
                        after
                            .iter()
                            .zip(&before)
                            .all(|(after, before)| after > before)
                    );
                }
            });
        }
        scope.spawn(move || {
            for i in 0..100 {
                let from = location(folders[i % 4], "moved");
                let to = location(folders[(i + 1) % 4], "moved");
                commit(
                    catalog,
                    vec![Op::Rename {
                        from,
                        to,
                        replace: Replace::Nothing,
                    }],
                );
            }
        });
    });
}
