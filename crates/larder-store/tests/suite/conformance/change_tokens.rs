//! Stamps of folders: new once anything below a folder has changed, and the same until then.

use super::locks::{end, lock, take};
use super::{Case, ROOT, Session, create, name, place, set_content};
use larder_core::{NodeId, NodeKind, Timestamp};
use larder_store::catalog::{Attrs, Catalog, Commit, Durability, Op, Replace, Unlink, XattrMode};
use std::collections::HashSet;

pub(super) const CASES: &[Case] = &[
    ("changes show in all folders above", changes_show_in_all_folders_above),
    ("moves show in both folders", moves_show_in_both_folders),
    ("all names of a file show its changes", all_names_of_a_file_show_its_changes),
    ("deletions and restores show", deletions_and_restores_show),
    ("locks show in all folders above", locks_show_in_all_folders_above),
    ("no folder gets a stamp again", no_folder_gets_a_stamp_again),
    ("many changes show at once", many_changes_show_at_once),
    ("many changes show while folders move", many_changes_show_while_folders_move),
    ("a stamp is newer than each commit before it", a_stamp_is_newer_than_each_commit),
];

fn stamps(catalog: &dyn Catalog, folders: &[NodeId]) -> Vec<u64> {
    catalog.stamps(folders, Timestamp(0)).expect("folders have stamps")
}

/// Checks that `op` gives new stamps to the folders `changed`, and none to the folders `same`.
fn check(s: &Session<'_>, op: Op, changed: &[NodeId], same: &[NodeId]) {
    let before = (stamps(s.catalog, changed), stamps(s.catalog, same));
    let what = format!("{op:?}");
    s.done(op);
    let after = (stamps(s.catalog, changed), stamps(s.catalog, same));
    let is_new = after.0.iter().zip(&before.0).all(|(after, before)| after != before);
    assert!(is_new, "{what}: {:?} became {:?}", before.0, after.0);
    assert_eq!(after.1, before.1, "{what}");
}

fn changes_show_in_all_folders_above(s: &Session<'_>) {
    let top = s.folder(ROOT, "top");
    let sub = s.folder(top, "sub");
    let other = s.folder(top, "other");
    let file = s.file(sub, "file");
    let attrs = Attrs { mode: Some(0o600), ..Attrs::default() };
    let ops = [
        set_content(file, 10),
        Op::SetAttrs { node: file, attrs },
        Op::SetXattr { node: file, name: b"a".to_vec(), value: Some(Vec::new()), mode: XattrMode::Any },
        create(s.new_id(), sub, "new", NodeKind::File),
        create(s.new_id(), sub, "folder", NodeKind::Folder),
        Op::SetAttrs { node: sub, attrs },
        Op::Unlink { parent: sub, name: name("new"), what: Unlink::File },
    ];
    for op in ops {
        check(s, op, &[ROOT, top, sub], &[other]);
    }
    assert_eq!(stamps(s.catalog, &[ROOT, top, sub]), stamps(s.catalog, &[ROOT, top, sub]));
}

fn moves_show_in_both_folders(s: &Session<'_>) {
    let [one, two, three] = ["one", "two", "three"].map(|text| s.folder(ROOT, text));
    s.file(one, "file");
    let folder = s.folder(one, "folder");
    for text in ["file", "folder"] {
        let op = Op::Rename { from: place(one, text), to: place(two, text), replace: Replace::Nothing };
        check(s, op, &[ROOT, one, two], &[three]);
    }
    let op = create(s.new_id(), folder, "new", NodeKind::File);
    check(s, op, &[ROOT, two, folder], &[one, three]);
}

fn all_names_of_a_file_show_its_changes(s: &Session<'_>) {
    let [one, two, three] = ["one", "two", "three"].map(|text| s.folder(ROOT, text));
    let file = s.file(one, "file");
    check(s, Op::Link { node: file, parent: two, name: name("link") }, &[ROOT, two], &[three]);
    check(s, set_content(file, 10), &[ROOT, one, two], &[three]);
}

fn deletions_and_restores_show(s: &Session<'_>) {
    let top = s.folder(ROOT, "top");
    let sub = s.folder(top, "sub");
    s.file(sub, "file");
    let other = s.folder(ROOT, "other");
    check(s, Op::Unlink { parent: top, name: name("sub"), what: Unlink::Tree }, &[ROOT, top], &[other]);
    check(s, Op::Undelete { node: sub, to: place(top, "sub") }, &[ROOT, top], &[other]);
}

fn locks_show_in_all_folders_above(s: &Session<'_>) {
    let [top, other] = ["top", "other"].map(|text| s.folder(ROOT, text));
    let file = s.file(top, "file");
    for op in [take(lock(file, "ann", false)), end("ann")] {
        check(s, op, &[ROOT, top], &[other]);
    }
}

fn no_folder_gets_a_stamp_again(s: &Session<'_>) {
    let folder = s.folder(ROOT, "folder");
    let file = s.file(folder, "file");
    let mut seen = HashSet::new();
    // The clock may be set back.
    for (size_bytes, at) in (1..).zip([50_000, 7_000_000, 50_000, 0, -1, i64::MIN, i64::MAX / 2, 0]) {
        s.done(set_content(file, size_bytes));
        let stamps = s.catalog.stamps(&[folder], Timestamp(at)).expect("the folder has a stamp");
        assert!(seen.insert(stamps[0]), "{stamps:?} at {at}");
    }
}

fn many_changes_show_at_once(s: &Session<'_>) {
    let other = s.folder(ROOT, "other");
    let folders: Vec<NodeId> = (0..5).map(|i| s.folder(ROOT, &format!("folder{i}"))).collect();
    let before = (stamps(s.catalog, &folders), stamps(s.catalog, &[other]));
    for folder in &folders {
        let ops = (0..1500).map(|i| create(s.new_id(), *folder, &format!("{i}"), NodeKind::Folder));
        s.run(ops.collect()).expect("the folders are made");
    }
    let after = (stamps(s.catalog, &folders), stamps(s.catalog, &[other]));
    assert!(after.0.iter().zip(&before.0).all(|(after, before)| after != before));
    assert_eq!(after.1, before.1);
}

/// Commits `ops` for a thread, because threads cannot share a [`Session`].
fn commit(catalog: &dyn Catalog, ops: Vec<Op>) {
    let at = Timestamp(0);
    let commit = Commit { at, op_id: None, expect: Vec::new(), ops, durability: Durability::Process };
    catalog.commit(commit).expect("the changes are committed");
}

fn many_changes_show_while_folders_move(s: &Session<'_>) {
    let folders = ["0", "1"].map(|text| s.folder(ROOT, text));
    let moved = s.folder(folders[0], "moved");
    let inner = s.folder(moved, "inner");
    let catalog = s.catalog;
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            for i in 0..3 {
                let before = stamps(catalog, &[ROOT, moved, inner]);
                // More than a reader follows in one step.
                let file = |n: u32| {
                    let id = catalog.new_id().expect("an id is reserved");
                    create(id, inner, &format!("{i}-{n}"), NodeKind::File)
                };
                commit(catalog, (0..2500).map(file).collect());
                let after = stamps(catalog, &[ROOT, moved, inner]);
                assert!(after.iter().zip(&before).all(|(after, before)| after > before));
            }
        });
        for i in (0..2).cycle().take(5000) {
            if writer.is_finished() {
                break;
            }
            let from = place(folders[i], "moved");
            let to = place(folders[1 - i], "moved");
            commit(catalog, vec![Op::Rename { from, to, replace: Replace::Nothing }]);
        }
    });
}

fn a_stamp_is_newer_than_each_commit(s: &Session<'_>) {
    let folders = ["0", "1", "2", "3"].map(|text| s.folder(ROOT, text));
    let moved = s.folder(folders[0], "moved");
    let catalog = s.catalog;
    std::thread::scope(|scope| {
        for (writer, folder) in folders.into_iter().enumerate() {
            scope.spawn(move || {
                for i in 0..50 {
                    let before = stamps(catalog, &[ROOT, folder, moved]);
                    for parent in [folder, moved] {
                        let id = catalog.new_id().expect("an id is reserved");
                        let file = create(id, parent, &format!("{writer}-{i}"), NodeKind::File);
                        commit(catalog, vec![file]);
                    }
                    let after = stamps(catalog, &[ROOT, folder, moved]);
                    assert!(after.iter().zip(&before).all(|(after, before)| after > before));
                }
            });
        }
        scope.spawn(move || {
            for i in 0..100 {
                let from = place(folders[i % 4], "moved");
                let to = place(folders[(i + 1) % 4], "moved");
                commit(catalog, vec![Op::Rename { from, to, replace: Replace::Nothing }]);
            }
        });
    });
}
