//! Tests that a pair survives when its folder on the server is renamed or moved.

use super::{REMOTE, devices, name};
use larder_core::{ErrorCode, ErrorKind, NodeId, NodeKind};
use larder_store::catalog::Replace;
use larder_store::{Catalog, Op};
use larder_testkit::Server;

const ROOT: NodeId = NodeId::ROOT;

/// Moves the top-level folder `from` into `parent`.
fn move_folder(server: &Server, from: &str, parent: NodeId, to: &str) {
    let rename = Op::Rename {
        from: (ROOT, name(from)),
        to: (parent, name(to)),
        replace: Replace::Nothing,
    };
    server.run(rename).expect("the folder is moved");
}

#[test]
fn sync_follows_its_folder_whatever_takes_the_old_path() {
    for occupant in [None, Some(NodeKind::Folder), Some(NodeKind::File)] {
        let (server, [one, other]) = devices(["a", "in/b"]);
        let archive = server.create(ROOT, "archive", NodeKind::Folder);
        move_folder(&server, REMOTE, archive, "papers");
        let id = occupant.map(|kind| server.create(ROOT, REMOTE, kind));

        one.write("new", "new");
        one.remove("a");
        let summary = one.sync_as_previewed();
        assert_eq!([summary.sent, summary.deleted, summary.received], [1, 1, 0]);

        move_folder(&server, "archive", ROOT, "attic");
        other.sync();
        assert!(one.sync().is_empty());
        assert_eq!(one.snapshot(), other.snapshot());
        if let (Some(id), Some(NodeKind::Folder)) = (id, occupant) {
            let listed = server.catalog.list(id, None, 1);
            assert!(listed.expect("the folder is listed").is_empty());
        }
    }
}

#[test]
fn starting_over_with_a_former_path_keeps_the_folder() {
    let (server, [mut one, _]) = devices(["a"]);
    move_folder(&server, REMOTE, ROOT, "papers");
    let unrelated = server.create(ROOT, REMOTE, NodeKind::Folder);

    one.settings.start_over = true;
    assert_eq!(one.sync().sent, 0);
    let listed = server.catalog.list(unrelated, None, 1);
    assert!(listed.expect("the folder is listed").is_empty());
}

#[test]
fn only_the_first_run_after_a_rename_costs_more_requests() {
    let (server, [one, _]) = devices(["a"]);
    let count_requests = || {
        let before = server.request_count();
        assert!(one.sync().is_empty());
        server.request_count() - before
    };
    let usual = count_requests();

    move_folder(&server, REMOTE, ROOT, "papers");
    one.sync();
    assert_eq!(count_requests(), usual);
}

#[test]
fn sync_does_not_follow_into_a_deleted_folder() {
    let (server, [one, _]) = devices(["a"]);
    let id = server.create(ROOT, "deleted", NodeKind::Folder);
    move_folder(&server, REMOTE, id, REMOTE);

    server.remove(ROOT, "deleted");

    let error = one.try_sync().expect_err("the folder is gone");
    assert_eq!(error.kind(), ErrorKind::NotFound);
    assert_eq!(one.read("a"), "a");
}

#[test]
fn a_restore_that_takes_a_rename_back_is_detected() {
    let (server, [one, _]) = devices(["a"]);
    let folder = super::remote_root(&server);
    move_folder(&server, REMOTE, ROOT, "papers");
    one.write("photo", "only copy");
    one.sync();

    move_folder(&server, "papers", ROOT, REMOTE);
    server.remove(folder, "photo");
    *server.lost_cursor.lock() = one.open().cursor();
    let error = one.try_sync().expect_err("the server has lost a file");
    assert_eq!(error.code(), ErrorCode::ServerRestored);
    assert_eq!(one.read("photo"), "only copy");
}
