//! Tests folders whose marker file is where 6d78432d and earlier releases kept it.

use super::*;

/// Gives a synced folder the marker of a release that recorded no birth time.
fn put_marker_at(device: &Device, path: &str) {
    let id = device.read(".larder-sync/marker");
    std::fs::remove_dir_all(device.path(".larder-sync")).expect("the folder is removed");
    std::fs::remove_file(device.data_dir.path().join("marker-birth")).expect("the file is removed");
    device.write(path, id);
}

#[test]
fn the_folder_continues_after_any_step_of_the_move() {
    for (marker, has_staging_folder) in [
        (".larder-sync", false),
        (".larder-sync", true),
        (".larder-sync-upgrade/marker", true),
    ] {
        let (server, [one, other]) = devices(["a/edited", "deleted here", "deleted there"]);
        put_marker_at(&one, marker);
        if has_staging_folder {
            std::fs::create_dir_all(one.path(".larder-sync-upgrade"))
                .expect("the folder is created");
        }
        one.write(".larder-trash/earlier/file", "trashed");

        let folder = node(&server, "a").id;
        one.rename("a", "b");
        one.write("b/edited", "new content");
        one.remove("deleted here");
        other.remove("deleted there");
        other.sync();

        one.open().preview().expect("the folders are compared");
        assert!(one.path(marker).is_file(), "a dry run changes nothing");
        let summary = one.sync();
        assert_eq!(
            [
                summary.sent,
                summary.received,
                summary.renamed,
                summary.deleted
            ],
            [1, 0, 1, 2]
        );
        assert_eq!(node(&server, "b").id, folder);
        other.sync();
        assert_eq!(one.snapshot(), other.snapshot());

        assert!(one.path(".larder-sync/marker").is_file());
        assert!(!one.path(".larder-sync-upgrade").exists());
        assert_eq!(one.read(".larder-sync/.gitignore"), "*\n");
        assert_eq!(one.read(".larder-trash/.gitignore"), "*\n");
        assert_eq!(one.read(".larder-trash/earlier/file"), "trashed");
        assert!(!other.path(".larder-trash/earlier").exists());
    }
}

#[test]
fn a_folder_without_its_journal_does_not_start_over() {
    let (_server, [one, _]) = devices(["a"]);
    put_marker_at(&one, ".larder-sync");
    std::fs::remove_file(one.data_dir.path().join("journal")).expect("the file is removed");
    one.remove("a");

    let error = one
        .try_sync()
        .expect_err("the folder has been synced before");
    assert_eq!(error.kind(), larder_core::ErrorKind::Conflict);
    assert!(one.path(".larder-sync").is_file() && !one.path("a").exists());
}
