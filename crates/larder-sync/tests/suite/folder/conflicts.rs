//! Tests where conflict copies go, and which devices list them.

use super::{Device, devices};
use larder_sync::folder::{FolderConflict, folder_conflicts};

fn sync_and_list(device: &Device) -> Vec<FolderConflict> {
    device.sync();
    folder_conflicts(
        device.data_dir.path(),
        device.local.path(),
        device.clock.now(),
    )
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

    conflicts[0]
        .mark_resolved(third.data_dir.path())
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
