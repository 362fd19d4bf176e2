//! Tests where conflict copies go, and which devices list them.

use super::{Device, devices};
use larder_sync::conflict::Keep;
use larder_sync::folder::FolderConflict;

fn sync_and_list(device: &Device) -> Vec<FolderConflict> {
    device.sync();
    device.conflicts()
}

#[test]
fn every_synced_folder_lists_a_conflict_until_one_resolves_it() {
    let (server, [one, other]) = devices(["old/a.txt"]);
    one.write("old/a.txt", "one");
    other.write("old/a.txt", "other");
    one.sync();
    let conflicts = sync_and_list(&other);
    assert_eq!(conflicts.len(), 1);
    assert_eq!(sync_and_list(&one), conflicts);

    one.rename("old", "new");
    let conflicts = sync_and_list(&one);
    assert_eq!(conflicts[0].path, "new/a.txt");
    let third = Device::new(&server);
    for device in [&other, &third] {
        assert_eq!(sync_and_list(device), conflicts);
    }

    third
        .resolve(&conflicts[0], Keep::Both)
        .expect("the decision is saved");
    for device in [&third, &one, &other] {
        assert_eq!(sync_and_list(device), []);
        assert_eq!(device.read(&conflicts[0].copy), "other");
    }
}

#[test]
fn conflict_copies_in_a_git_directory_go_to_its_top() {
    for git in ["", "bare.git/", "work/.git/"] {
        let [head, object, branch] =
            ["HEAD", "objects/a", "refs/heads/main"].map(|path| format!("{git}{path}"));
        let (_, [one, other]) = devices([&head, &object, &branch]);
        one.write(&branch, "one");
        other.write(&branch, "other");
        one.sync();

        for device in [&other, &one] {
            let copy = &sync_and_list(device)[0].copy;
            assert!(
                copy.starts_with(&format!("{git}refs-heads-main (conflict")),
                "{copy}"
            );
            assert_eq!([device.read(&branch), device.read(copy)], ["one", "other"]);
        }
    }
}

#[test]
fn a_second_conflict_on_the_same_day_gets_a_numbered_copy() {
    let (_, [one, other]) = devices(["a.txt"]);
    for text in ["first", "second"] {
        one.write("a.txt", text.repeat(2));
        one.sync();
        other.write("a.txt", text);
        other.sync();
    }

    assert_eq!(sync_and_list(&one).len(), 2);
    assert_eq!(one.read("a (conflict from laptop).txt"), "first");
    assert_eq!(one.read("a (conflict from laptop 2).txt"), "second");
}

#[test]
fn a_new_file_with_the_name_of_a_conflict_copy_survives() {
    let (_, [one, other]) = devices(["a.txt"]);
    one.write("a.txt", "theirs");
    one.sync();
    other.write("a.txt", "ours");
    other.write("a (conflict from laptop).txt", "unrelated");
    other.sync();

    one.sync();
    assert_eq!(one.read("a (conflict from laptop).txt"), "unrelated");
    assert_eq!(one.read("a (conflict from laptop 2).txt"), "ours");
}

#[test]
fn a_database_joins_the_log_that_an_interrupted_run_has_set_aside() {
    let (_, [one, other]) = devices(["db"]);
    one.write("db", "SQLite format 3\0theirs");
    one.write("db-wal", "their log");
    one.sync();

    other.write("db", "SQLite format 3\0ours");
    other.write("db (yesterday)-wal", "our log");
    let records = other.data_dir.path().join("conflicts");
    let record = r#"{"path": "db", "copy": "db (yesterday)", "at": 1}"#;
    std::fs::create_dir_all(&records).expect("the folder is created");
    std::fs::write(records.join("0.json"), record).expect("the record is written");

    other.sync();
    assert_eq!(other.read("db (yesterday)"), "SQLite format 3\0ours");
    assert_eq!(other.read("db (yesterday)-wal"), "our log");
}
