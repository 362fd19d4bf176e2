//! Tests that apparent deletions are not propagated, because a disk may be unmounted or the server
//! may be a different one.

use super::{Device, REMOTE, devices, name, node, remote_root, server};
use larder_core::{ErrorCode, ErrorKind, NodeId, NodeKind, Result};
use larder_device_proto::NewPlace;
use larder_store::catalog::record_keys::REVIVED_XATTR;
use larder_store::{Catalog, Op};
use larder_sync::folder::{FolderConflictKind, SyncSummary};

/// Syncs a device that is expected to hold back deletions, and returns the warnings that explain
/// why.
fn sync_holding_back_deletions(device: &Device) -> Vec<String> {
    let summary = device.try_sync().expect("the folder syncs");
    assert_eq!(summary.deleted, 0);
    summary.warnings
}

fn is_rejected(result: Result<SyncSummary>) -> bool {
    result.is_err_and(|error| error.kind() == ErrorKind::Conflict)
}

#[test]
fn possibly_unmounted_folder_deletes_nothing() {
    let (_, [mut one, other]) = devices(["a", "b"]);
    one.settings.max_delete.percent = None;
    one.remove("a");
    one.remove("b");
    assert_eq!(sync_holding_back_deletions(&one).len(), 1);
    one.remove(".larder-sync/marker");
    assert!(is_rejected(one.try_sync()));
    other.sync();
    assert_eq!(other.snapshot().len(), 2);
    one.settings.start_over = true;
    one.sync();
    assert_eq!(one.snapshot(), other.snapshot());
}

#[test]
fn held_back_deletions_do_not_block_other_changes() {
    let names: Vec<String> = (0..40).map(|number| number.to_string()).collect();
    let (_, [mut one, other]) = devices([]);
    names.iter().for_each(|name| one.write(name, name));
    one.sync();
    other.sync();
    one.settings.max_delete.percent = None;
    names[..30].iter().for_each(|name| one.remove(name));
    one.write("new", "new");
    other.write("39", "changed");
    other.sync();
    for _ in 0..2 {
        assert_eq!(sync_holding_back_deletions(&one).len(), 1);
        other.sync();
        assert_eq!(
            (other.snapshot().len(), other.read("new"), one.read("39")),
            (41, "new".into(), "changed".into())
        );
    }
    // Files that reappear in time are never deleted on other devices.
    names[..10].iter().for_each(|name| one.write(name, name));
    assert_eq!(one.sync().deleted, 20);
    other.sync();
    assert_eq!(one.snapshot(), other.snapshot());
}

#[test]
fn packing_a_git_repository_is_not_held_back_but_deleting_it_is() {
    let (_, [mut one, mut other]) = devices(["readme", "code/.git/HEAD", "code/.git/config"]);
    let objects: Vec<String> = (0..80).map(|n| format!("code/.git/objects/{n}")).collect();
    objects.iter().for_each(|path| one.write(path, path));
    one.sync();
    other.sync();
    one.settings.max_delete.percent = None;
    other.settings.max_delete.percent = None;

    objects[..50].iter().for_each(|path| one.remove(path));
    assert_eq!([one.sync().deleted, other.sync().deleted], [50, 50]);

    objects[50..].iter().for_each(|path| one.remove(path));
    one.remove("code/.git/HEAD");
    one.remove("code/.git/config");
    other.write("code/.git/HEAD", "another branch");
    other.sync();
    assert_eq!(sync_holding_back_deletions(&one).len(), 1);
}

#[test]
fn deleting_the_objects_of_a_git_repository_is_held_back() {
    let (_, [mut one, _]) = devices(["readme", "code/.git/HEAD", "code/.git/config"]);
    (0..80).for_each(|n| one.write(&format!("code/.git/objects/{n}"), "object"));
    one.sync();
    one.settings.max_delete.percent = None;

    std::fs::remove_dir_all(one.path("code/.git/objects")).expect("the folder is removed");

    assert_eq!(sync_holding_back_deletions(&one).len(), 1);
}

#[test]
fn following_the_hint_sends_a_change_of_every_file() {
    let mut device = Device::new(&server());
    device.settings.max_delete.percent = None;
    (0..100).for_each(|number| device.write(&number.to_string(), "old"));
    device.sync();
    (0..100).for_each(|number| device.write(&number.to_string(), "newer"));

    let error = device.try_sync().expect_err("every file has changed");
    assert!(
        error
            .hint()
            .is_some_and(|hint| hint.contains("--max-delete 100"))
    );
    device.settings.max_delete.percent = Some(100);
    assert_eq!(device.sync().sent, 100);
}

#[test]
fn lost_sync_state_deletes_nothing() {
    let (_, [mut one, other]) = devices(["a", "b"]);
    one.remove("a");
    other.remove("b");
    other.sync();
    one.data_dir = tempfile::tempdir().expect("the temporary folder is created");
    assert!(is_rejected(one.try_sync()));
    one.settings.start_over = true;
    one.sync();
    other.sync();
    assert_eq!(["a", "b"].map(|path| one.read(path)), ["a", "b"]);
    assert_eq!(one.snapshot(), other.snapshot());
}

#[test]
fn an_edit_wins_over_a_deletion() {
    let (_, [one, other]) = devices(["docs/edited", "docs/other"]);
    std::fs::remove_dir_all(one.path("docs")).expect("the folder is removed");
    one.sync();
    other.write("docs/edited", "new");
    other.sync();
    one.sync();
    assert_eq!(one.read("docs/edited"), "new");
    assert!(!other.path("docs/other").exists());
    assert_eq!(one.snapshot(), other.snapshot());
}

#[test]
fn another_server_is_rejected() {
    let (_, [mut one, _]) = devices(["a"]);
    let (server, _) = devices(["b"]);
    one.server = server;
    assert!(is_rejected(one.try_sync()));
    assert_eq!(one.snapshot().len(), 1);
}

#[test]
fn rejected_run_creates_no_folder_on_the_server() {
    let (_, [mut one, _]) = devices(["a"]);
    // Start with fresh sync state and another server, although the local folder is already synced
    // with the first server.
    let other = server();
    one.server = other.clone();
    one.data_dir = tempfile::tempdir().expect("the temporary folder is created");
    let has_remote_folder = || {
        other
            .lookup(NodeId::ROOT, &name(REMOTE))
            .expect("the catalog is readable")
            .is_some()
    };
    assert!(is_rejected(one.try_sync()) && !has_remote_folder());
    one.settings.start_over = true;
    one.sync();
    assert!(has_remote_folder());
}

#[test]
fn a_restored_server_deletes_nothing() {
    let (server, [mut one, other]) = devices(["a", "b"]);
    *server.lost_cursor.lock() = one.open().cursor();
    // Both sides are identical, so the device resumes the change feed from the current position.
    assert!(one.sync().is_empty());

    other.remove("a");
    other.sync();
    *server.lost_cursor.lock() = one.open().cursor();
    assert!(is_rejected(one.try_sync()));
    assert_eq!(one.snapshot().len(), 2);
    one.settings.start_over = true;
    one.sync();
    other.sync();
    assert_eq!(one.snapshot(), other.snapshot());
    assert_eq!(one.snapshot().len(), 2);
}

#[test]
fn late_edit_in_a_split_folder_is_a_conflict_that_names_the_project() {
    let (server, [one, other]) = devices(["trip/plan", "trip/photo", "other"]);
    one.write("trip/plan", "south");
    server.split(remote_root(&server), "trip");
    assert_eq!(Vec::from_iter(one.sync().revived), ["trip", "trip/plan"]);
    let kept = other.sync().moved_out;
    assert_eq!(other.read("trip/plan"), "south");
    assert_eq!(Vec::from_iter(kept.keys()), ["trip/photo"]);
    assert!(other.path("trip/photo").exists());

    let conflicts = one.conflicts();
    let listed = conflicts
        .iter()
        .map(|conflict| (&*conflict.path, conflict.kind.clone()));
    assert_eq!(
        Vec::from_iter(listed),
        ["trip", "trip/plan"].map(|path| (
            path,
            FolderConflictKind::Deleted(Some(NewPlace::Named("project 7".to_owned())))
        ))
    );
}

#[test]
fn synced_folder_that_became_a_project_says_so() {
    let (server, [one, _]) = devices(["a"]);
    server.split(NodeId::ROOT, REMOTE);
    let error = one.try_sync().expect_err("the folder is gone");
    assert_eq!(error.code(), ErrorCode::MovedToProject);
    assert_eq!(one.read("a"), "a");
}

#[test]
fn folder_that_outlives_its_deletion_is_marked_as_revived() -> Result<()> {
    let (server, [one, other]) = devices(["deleted/old", "kept/old"]);
    other.write("deleted/new", "new");
    other.write("kept/new", "new");
    other.sync();
    std::fs::remove_dir_all(one.path("deleted")).expect("the folder is removed");
    one.remove("kept/old");
    one.write("unrelated", "new");
    assert_eq!(one.sync().deleted, 2);

    for (text, is_marked) in [("deleted", true), ("kept", false)] {
        let folder = server.lookup(remote_root(&server), &name(text))?;
        let xattrs = folder.expect("the folder exists").xattrs;
        assert_eq!(
            xattrs.iter().any(|(name, _)| name == REVIVED_XATTR),
            is_marked
        );
    }
    Ok(())
}

#[test]
fn moved_folder_keeps_its_files_although_it_came_back_empty_on_the_server() -> Result<()> {
    let (server, [one, other]) = devices(["trip/days/plan", "trip/days/photo", "other"]);
    let trip = node(&server, "trip").id;
    let days = server.catalog.lookup(trip, &name("days"))?.id;
    let root = remote_root(&server);

    // A mount's late change brings back the path to it, and nothing else.
    server.remove(root, "trip");
    for (node, to) in [(trip, (root, name("trip"))), (days, (trip, name("days")))] {
        server.run(Op::ReviveEmpty { node, to })?;
    }
    server.create(days, "plan", NodeKind::File);

    one.rename("trip/days", "days");
    one.sync_as_previewed();
    assert_eq!(one.read("days/plan"), "trip/days/plan");
    assert_eq!(one.read("days/photo"), "trip/days/photo");
    assert_eq!(one.read("trip/days/plan"), "");

    other.sync();
    assert_eq!(one.snapshot(), other.snapshot());
    Ok(())
}
