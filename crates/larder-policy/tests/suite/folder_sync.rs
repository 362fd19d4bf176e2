//! Tests folder sync planning: one test per guarantee, plus random histories of two folders.

mod disk;
mod events;
mod history;

use larder_core::{ErrorKind, ManifestRoot, Result, Timestamp};
use larder_policy::conflict::{ConflictPolicy, Side};
use larder_policy::folder_sync::{
    Attributes, ChangeToken, CommonState, Item, ItemContent, ItemCounts, ItemId, LocalAliases,
    MaxDelete, Options, Row, Rows, SideState, SyncAction, TreePath, detect_renames, files_to_read,
    plan,
};

/// Returns an item with this number and content.
fn item(number: u64, content: ItemContent) -> Item {
    let id = ItemId {
        number,
        generation: 0,
    };
    Item {
        id,
        content,
        attributes: Attributes::default(),
        has_hard_links: false,
    }
}

/// Returns file content that is identified by its size.
fn file_content(size_bytes: u64) -> ItemContent {
    ItemContent::File(ManifestRoot {
        size_bytes,
        allocated_bytes: size_bytes,
        ..ManifestRoot::default()
    })
}

/// Returns the change token of a local item. A file's ctime changes whenever any of its attributes
/// does.
fn change_token_of(item: &Item) -> ChangeToken {
    let Attributes {
        mode,
        mtime,
        ref xattrs,
    } = item.attributes;
    let value = xattrs.first().map_or(0, |(_, value)| value.len() as i64);
    let ctime = if item.content.is_folder() {
        0
    } else {
        1 + mtime.0 + (value << 32) + (i64::from(mode) << 48)
    };
    ChangeToken {
        id: item.id,
        size_bytes: item.content.size_bytes(),
        mode,
        mtime,
        ctime: Timestamp(ctime),
    }
}

/// Returns the row for a path that has changed since both sides had `base`.
fn changed_row(base: &Item, local: SideState, remote: SideState) -> Row {
    let change_token = if let SideState::Present(item) = &local {
        change_token_of(item)
    } else {
        ChangeToken::default()
    };
    Row {
        base: Some(synced(base)),
        local,
        remote,
        change_token,
    }
}

fn synced(item: &Item) -> CommonState {
    CommonState::new(change_token_of(item), item.clone())
}

/// Returns the row for a path that has no common state.
fn new_row(local: SideState, remote: SideState) -> Row {
    Row {
        base: None,
        local,
        remote,
        change_token: ChangeToken::default(),
    }
}

fn rows<const N: usize>(rows: [(&str, Row); N]) -> Rows {
    rows.into_iter()
        .map(|(path, row)| (path.into(), row))
        .collect()
}

fn path(path: &str) -> TreePath {
    path.into()
}

fn options(policy: ConflictPolicy, sync_deletions: bool) -> Options {
    Options {
        policy,
        sync_deletions,
        label: "conflict from laptop".to_owned(),
        is_first_sync: false,
    }
}

#[test]
fn first_run_copies_missing_items_both_ways() {
    let rows = rows([
        (
            "both",
            new_row(
                SideState::Present(item(1, file_content(1))),
                SideState::Present(item(2, file_content(1))),
            ),
        ),
        (
            "here",
            new_row(
                SideState::Present(item(3, ItemContent::Folder)),
                SideState::Same,
            ),
        ),
        (
            "here/a",
            new_row(
                SideState::Present(item(4, file_content(2))),
                SideState::Same,
            ),
        ),
        (
            "there",
            new_row(
                SideState::Same,
                SideState::Present(item(5, file_content(3))),
            ),
        ),
    ]);
    let plan = plan(&rows, &options(ConflictPolicy::KeepBoth, true));
    let expected = [
        SyncAction::Adopt(path("both")),
        SyncAction::MakeFolder(Side::Remote, path("here")),
        SyncAction::Copy(Side::Remote, path("here/a")),
        SyncAction::Copy(Side::Local, path("there")),
    ];
    assert_eq!(plan.actions, expected);
    assert!(plan.conflicts.is_empty());
}

#[test]
fn first_run_keeps_both_versions_of_a_differing_file() {
    let rows = rows([(
        "a",
        new_row(
            SideState::Present(item(1, file_content(1))),
            SideState::Present(item(2, file_content(2))),
        ),
    )]);
    for sync_deletions in [false, true] {
        let plan = plan(&rows, &options(ConflictPolicy::KeepBoth, sync_deletions));
        assert!(
            matches!(&plan.actions[..], [SyncAction::SetAside { .. }]),
            "{plan:?}"
        );
        assert!(plan.conflicts.contains(&path("a")), "{plan:?}");
    }
}

#[test]
fn both_sides_keep_their_extended_attributes() {
    let tagged = |names: &[&str]| {
        let mut file = item(1, file_content(1));
        file.attributes.xattrs = names.iter().map(|name| (path(name), path(name))).collect();
        file
    };
    let [local, remote] = [tagged(&["both", "here"]), tagged(&["both", "there"])];
    let merged = tagged(&["both", "here", "there"]);
    let current_states = || {
        (
            SideState::Present(local.clone()),
            SideState::Present(remote.clone()),
        )
    };
    // Once without a common state, and once after both sides have added and removed attributes.
    for base in [None, Some(synced(&tagged(&["both", "gone"])))] {
        let (local, remote) = current_states();
        let row = Row {
            base,
            change_token: change_token_of(&tagged(&[])),
            local,
            remote,
        };
        for on in Side::BOTH {
            assert_eq!(row.wanted_attributes(on), merged.attributes);
        }
    }
    // The server receives the remaining attributes in the next round.
    let (here, there) = current_states();
    let after = new_row(here, there).synced_after_copy(
        Side::Local,
        change_token_of(&merged),
        remote.clone(),
    );
    let next = Row {
        base: Some(after),
        local: SideState::Present(merged.clone()),
        ..Row::default()
    };
    assert_eq!(
        next.wanted_attributes(Side::Remote).xattrs,
        merged.attributes.xattrs
    );
    let plan = plan(
        &rows([("a", next)]),
        &options(ConflictPolicy::KeepBoth, true),
    );
    assert_eq!(plan.actions, [SyncAction::Copy(Side::Remote, path("a"))]);
}

#[test]
fn a_change_wins_over_the_deletion_of_its_folder() {
    let [folder, old, other] = [
        item(1, ItemContent::Folder),
        item(2, file_content(1)),
        item(3, file_content(2)),
    ];
    let rows = rows([
        ("a", changed_row(&folder, SideState::Same, SideState::Gone)),
        (
            "a/changed",
            changed_row(
                &old,
                SideState::Present(item(2, file_content(3))),
                SideState::Gone,
            ),
        ),
        (
            "a/other",
            changed_row(&other, SideState::Same, SideState::Gone),
        ),
    ]);
    let plan = plan(&rows, &options(ConflictPolicy::KeepBoth, true));
    let expected = [
        SyncAction::MakeFolder(Side::Remote, path("a")),
        SyncAction::Copy(Side::Remote, path("a/changed")),
        SyncAction::Delete(Side::Local, path("a/other")),
    ];
    assert_eq!(plan.actions, expected);
}

#[test]
fn deleted_files_stay_on_the_other_side_by_default() {
    let rows = rows([(
        "a",
        changed_row(&item(1, file_content(1)), SideState::Gone, SideState::Same),
    )]);
    let kept = plan(&rows, &options(ConflictPolicy::KeepBoth, false));
    assert_eq!((kept.actions, kept.kept_files), (Vec::new(), 1));
    let deleted = plan(&rows, &options(ConflictPolicy::KeepBoth, true));
    assert_eq!(
        (deleted.actions, deleted.kept_files),
        (vec![SyncAction::Delete(Side::Remote, path("a"))], 0)
    );
}

#[test]
fn file_restored_after_an_interrupted_deletion_is_kept() {
    for on in Side::BOTH {
        let file = item(1, file_content(1));
        // The run deleted the file on the other side, and was interrupted before recording the
        // deletion.
        let mut row = changed_row(&file, SideState::Present(file.clone()), SideState::Gone);
        if on == Side::Remote {
            std::mem::swap(&mut row.local, &mut row.remote);
        }
        row.base = row.base.map(|base| base.mark_gone(on));
        let plan = plan(
            &rows([("a", row)]),
            &options(ConflictPolicy::KeepBoth, true),
        );
        assert_eq!(plan.actions, [SyncAction::Copy(on.other(), path("a"))]);
    }
}

#[test]
fn unreadable_item_and_its_folder_are_kept() {
    let rows = rows([
        (
            "a",
            changed_row(
                &item(1, ItemContent::Folder),
                SideState::Same,
                SideState::Gone,
            ),
        ),
        (
            "a/secret",
            changed_row(
                &item(2, file_content(1)),
                SideState::Unknown,
                SideState::Gone,
            ),
        ),
    ]);
    assert!(
        plan(&rows, &options(ConflictPolicy::KeepServer, true))
            .actions
            .is_empty()
    );
}

#[test]
fn skipped_item_does_not_recreate_its_folder() {
    let mut rows = rows([
        (
            "a",
            changed_row(
                &item(1, ItemContent::Folder),
                SideState::Gone,
                SideState::Same,
            ),
        ),
        (
            "a/locked",
            changed_row(&item(2, file_content(1)), SideState::Gone, SideState::Same),
        ),
    ]);
    rows.get_mut(&path("a/locked"))
        .expect("there is a row")
        .skip();
    assert!(
        plan(&rows, &options(ConflictPolicy::KeepBoth, true))
            .actions
            .is_empty()
    );
}

#[test]
fn each_policy_resolves_concurrent_edits() {
    let mut newer = item(1, file_content(2));
    newer.attributes.mtime = Timestamp(1);
    let older = item(1, file_content(3));
    let rows = rows([(
        "a.txt",
        changed_row(
            &item(1, file_content(1)),
            SideState::Present(newer),
            SideState::Present(older),
        ),
    )]);
    let decided = |policy| {
        let mut plan = plan(&rows, &options(policy, false));
        assert!(plan.conflicts.contains(&path("a.txt")), "{policy:?}");
        assert_eq!(plan.actions.len(), 1, "{policy:?}");
        plan.actions.remove(0)
    };
    assert_eq!(
        decided(ConflictPolicy::KeepNewest),
        SyncAction::Copy(Side::Remote, path("a.txt"))
    );
    assert_eq!(
        decided(ConflictPolicy::KeepLocal),
        SyncAction::Copy(Side::Remote, path("a.txt"))
    );
    assert_eq!(
        decided(ConflictPolicy::KeepServer),
        SyncAction::Copy(Side::Local, path("a.txt"))
    );
    let SyncAction::SetAside { to, .. } = decided(ConflictPolicy::KeepBoth) else {
        panic!("one content was dropped")
    };
    let to = String::from_utf8(to).expect("the text is UTF-8");
    assert_eq!(to, "a (conflict from laptop).txt");
}

#[test]
fn a_moved_folder_is_one_rename() {
    let [folder, file] = [item(1, ItemContent::Folder), item(2, file_content(1))];
    let rows = rows([
        (
            "new",
            new_row(
                SideState::Present(item(3, ItemContent::Folder)),
                SideState::Same,
            ),
        ),
        (
            "new/b",
            new_row(SideState::Present(folder.clone()), SideState::Same),
        ),
        (
            "new/b/file",
            new_row(SideState::Present(file.clone()), SideState::Same),
        ),
        (
            "old",
            changed_row(&folder, SideState::Gone, SideState::Same),
        ),
        (
            "old/file",
            changed_row(&file, SideState::Gone, SideState::Same),
        ),
    ]);
    let [base_path, from, to] = ["old", "old", "new/b"].map(path);
    let expected = [
        SyncAction::MakeFolder(Side::Remote, path("new")),
        SyncAction::Rename {
            on: Side::Remote,
            base_path,
            from,
            to,
        },
    ];
    assert_eq!(detect_renames(&rows, &|_, _| true), expected);
}

#[test]
fn reads_only_files_that_affect_the_plan() {
    let unread_file =
        |number, size_bytes| SideState::Present(item(number, ItemContent::Unread(size_bytes)));
    let rows = rows([
        (
            "changed",
            changed_row(
                &item(1, file_content(1)),
                unread_file(1, 2),
                SideState::Same,
            ),
        ),
        (
            "changed on both",
            changed_row(
                &item(2, file_content(1)),
                unread_file(2, 2),
                SideState::Present(item(2, file_content(3))),
            ),
        ),
        (
            "deleted",
            changed_row(&item(3, file_content(4)), SideState::Gone, SideState::Same),
        ),
        ("moved", new_row(unread_file(3, 4), SideState::Same)),
        (
            "moved to another disk and back",
            new_row(unread_file(4, 4), SideState::Same),
        ),
        ("new", new_row(unread_file(5, 5), SideState::Same)),
    ]);
    assert_eq!(
        files_to_read(&rows),
        ["changed on both", "moved to another disk and back"].map(path)
    );
}

#[test]
fn alias_is_dropped_when_the_real_name_reappears() {
    let mut aliases = LocalAliases::default();
    aliases.set(path("in/A"), Some(path("A (name conflict)")));
    assert_eq!(&*aliases.disk_path(b"in/A/x"), b"in/A (name conflict)/x");
    let both = aliases.resolve_listing(b"in", &["a", "A (name conflict)"].map(path));
    assert_eq!(
        (
            both.by_alias.get(&path("A (name conflict)")),
            both.freed.len()
        ),
        (Some(&path("A")), 0)
    );
    // The user has renamed the other item to the real name of the aliased item.
    let renamed = aliases.resolve_listing(b"in", &["A", "A (name conflict)"].map(path));
    assert_eq!(
        (renamed.by_alias.len(), renamed.freed),
        (0, vec![path("in/A")])
    );
}

/// Returns true if the plan's deletions are held back under the limit `percent`. The first
/// `deleted` of `files` files were deleted locally, and the rest were modified if `is_rest_changed`
/// is set.
fn holds_back(
    [deleted, files]: [u64; 2],
    is_rest_changed: bool,
    percent: Option<u8>,
) -> Result<bool> {
    let row = |number| {
        let base = item(number, file_content(number));
        let other = if is_rest_changed {
            SideState::Present(item(number, file_content(number + files)))
        } else {
            SideState::Same
        };
        let local = if number <= deleted {
            SideState::Gone
        } else {
            other
        };
        (
            format!("{number}").into_bytes(),
            changed_row(&base, local, SideState::Same),
        )
    };
    let mut rows: Rows = (1..=files).map(row).collect();
    rows.retain(|_, row| row.local != SideState::Same);
    let mut plan = plan(&rows, &options(ConflictPolicy::KeepBoth, true));
    let planned = plan.actions.len();
    let reasons = MaxDelete { percent }.hold_back(
        &rows,
        &mut plan,
        &ItemCounts {
            items: files,
            files,
        },
        &|_, _| false,
    )?;
    assert_eq!(reasons.is_empty(), plan.actions.len() == planned);
    Ok(!reasons.is_empty())
}

#[test]
fn too_many_deletions_are_held_back() {
    let holds_back =
        |counts, percent| holds_back(counts, false, percent).expect("few files were changed");
    assert!(!holds_back([100, 200], None));
    assert!(holds_back([101, 200], None));
    assert!(holds_back([21, 200], Some(10)));
    assert!(!holds_back([199, 200], Some(100)));
    // In a small folder, even a few files can be more than half.
    assert!(!holds_back([20, 21], None));
    assert!(holds_back([21, 22], None) && holds_back([2, 3], Some(50)));
    // More than 1,000 deletions are too many, unless the user specifies a percentage.
    assert!(!holds_back([1000, 3000], None));
    assert!(holds_back([1001, 3000], None));
    assert!(!holds_back([1001, 3000], Some(50)));
    // An empty folder may mean that a disk is not mounted.
    assert!(holds_back([200, 200], Some(99)) && holds_back([3, 3], None));
}

#[test]
fn run_aborts_if_every_file_changed() {
    // Ransomware may have encrypted every file.
    let error = holds_back([0, 200], true, None).expect_err("all were changed");
    assert_eq!(error.kind(), ErrorKind::Conflict);
    assert!(!holds_back([1, 200], true, None).expect("one was not changed"));
}

#[test]
fn empty_folder_needs_confirmation_only_if_deletions_sync() {
    let base = item(1, file_content(1));
    let rows = Rows::from([(
        path("a"),
        changed_row(&base, SideState::Same, SideState::Gone),
    )]);
    let base_counts = ItemCounts { items: 1, files: 1 };
    for sync_deletions in [true, false] {
        let mut plan = plan(&rows, &options(ConflictPolicy::KeepBoth, sync_deletions));
        let reasons = MaxDelete::default().hold_back(&rows, &mut plan, &base_counts, &|_, _| false);
        assert_eq!(
            reasons.expect("few files were changed").len(),
            usize::from(sync_deletions)
        );
    }
}
