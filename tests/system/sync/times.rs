//! Tests that files and folders have the same permissions and timestamps on all devices of a
//! server.

use super::Device;
use crate::support::server::TestEnv;
use std::collections::BTreeMap;
use std::fs::{self, File, Metadata};
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// Returns the metadata of all synced items on a device, by path.
fn items(device: &Device) -> BTreeMap<PathBuf, Metadata> {
    let root = device.path("");
    let mut items = BTreeMap::new();
    let mut folders = vec![root.clone()];
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(folder).expect("the folder is listed") {
            let path = entry.expect("the entry is readable").path();
            let name = path
                .strip_prefix(&root)
                .expect("the path is below the root")
                .to_owned();
            if name.to_string_lossy().starts_with(".larder-") {
                continue;
            }
            let metadata = path.symlink_metadata().expect("the file exists");
            if metadata.is_dir() {
                folders.push(path);
            }
            items.insert(name, metadata);
        }
    }
    items
}

/// Returns the permissions and the times of all files and folders of a device, by path.
pub(super) fn attributes(device: &Device) -> BTreeMap<PathBuf, (u32, SystemTime)> {
    let mode_and_mtime = |metadata: Metadata| {
        (
            metadata.mode(),
            metadata.modified().expect("the time is readable"),
        )
    };
    items(device)
        .into_iter()
        .map(|(path, metadata)| (path, mode_and_mtime(metadata)))
        .collect()
}

/// Returns the times of all folders of a device, by path.
fn folder_times(device: &Device) -> BTreeMap<PathBuf, SystemTime> {
    let folders = items(device)
        .into_iter()
        .filter(|(_, metadata)| metadata.is_dir());
    folders
        .map(|(path, metadata)| (path, metadata.modified().expect("the time is readable")))
        .collect()
}

#[test]
fn folders_have_the_same_times_on_all_devices() {
    let env = TestEnv::new();
    let server = env.start();
    let devices = [(); 2].map(|()| Device::new(server.address()));
    let [one, other] = &devices;
    fs::create_dir_all(one.path("in/deeper")).expect("the folders are created");
    one.write("in/deeper/a", "a");
    let [old, older] = [2000, 1000].map(|secs| UNIX_EPOCH + Duration::from_secs(secs));
    for (path, time) in [("in", old), ("in/deeper", older)] {
        File::open(one.path(path))
            .and_then(|folder| folder.set_modified(time))
            .expect("the time is set");
    }
    one.sync(&[]);
    other.sync(&[]);
    let expected = |time: SystemTime| {
        BTreeMap::from([
            (PathBuf::from("in"), time),
            (PathBuf::from("in/deeper"), older),
        ])
    };
    assert_eq!(folder_times(other), expected(old));

    one.write("in/b", "b");
    other.write("in/c", "c");
    let changed = folder_times(other)[&PathBuf::from("in")];
    for device in [one, other, one] {
        device.sync(&[]);
    }
    for device in [one, other, one, other] {
        assert_eq!(folder_times(device), expected(changed));
        assert_eq!(device.run(&[]).ok().stdout, "Nothing to do\n");
    }
    server.stop();
    env.assert_no_panic();
}
