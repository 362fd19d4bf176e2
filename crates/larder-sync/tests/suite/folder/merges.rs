//! Tests concurrent changes to one file that affect different attributes or different hard links.

use super::{Device, devices, name, server};
use larder_core::{Error, OutboxStep};
use larder_sync::ChangedFolders;
use larder_testkit::Request;
use rustix::fs::{XattrFlags, getxattr, setxattr};
use std::fs::{File, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::os::unix::net::UnixListener;
use std::time::{Duration, UNIX_EPOCH};

impl Device {
    fn set_mode(&self, path: &str, mode: u32) {
        std::fs::set_permissions(self.path(path), Permissions::from_mode(mode))
            .expect("the mode is set");
    }

    fn set_time(&self, path: &str, secs: u64) {
        let file = File::open(self.path(path)).expect("the file opens");
        file.set_modified(UNIX_EPOCH + Duration::from_secs(secs))
            .expect("the time is set");
    }

    fn link(&self, from: &str, to: &str) {
        std::fs::create_dir_all(self.path(to).parent().expect("the path has a parent"))
            .expect("the folders are created");
        std::fs::hard_link(self.path(from), self.path(to)).expect("the link is created");
    }

    /// Saves a file the way most editors do, by renaming a new file over it.
    fn save(&self, path: &str, text: &str) {
        self.write("new", text);
        self.rename("new", path);
    }
}

/// Syncs both devices until each has the other's changes.
fn sync_both(devices: &[Device; 2]) {
    for device in devices.iter().cycle().take(6) {
        device.sync();
    }
    assert_eq!(devices[0].snapshot(), devices[1].snapshot());
}

#[test]
fn changes_to_different_attributes_are_merged() {
    for first in [0, 1] {
        let (_server, devices) = devices(["a", "b"]);
        let [one, other] = &devices;
        one.set_mode("a", 0o600);
        other.set_time("a", 1_000_000);
        one.write("b", "new");
        other.set_mode("b", 0o700);
        devices[first].sync();
        sync_both(&devices);
        let metadata = other.path("a").metadata().expect("the file exists");
        assert_eq!(
            (metadata.mode() & 0o777, metadata.mtime()),
            (0o600, 1_000_000)
        );
        assert_eq!(
            (
                other.read("b"),
                one.path("b").metadata().expect("the file exists").mode() & 0o777
            ),
            ("new".into(), 0o700)
        );
    }
}

fn mode_of_a(device: &Device) -> u32 {
    device.path("a").metadata().expect("the file exists").mode() & 0o777
}

/// Writes the same content with different modes on both devices, syncs them, and asserts that each
/// keeps its mode.
#[track_caller]
fn assert_equal_files_keep_their_modes(devices: &[Device; 2]) {
    let modes = [0o600, 0o644];
    for (device, mode) in devices.iter().zip(modes) {
        device.write("a", "a");
        device.set_mode("a", mode);
        device.sync();
    }
    devices[0].sync();
    assert_eq!(devices.each_ref().map(mode_of_a), modes);
}

#[test]
fn equal_files_keep_their_attributes_on_the_first_run() {
    let server = server();
    let devices = [(); 2].map(|()| Device::new(&server));
    assert_equal_files_keep_their_modes(&devices);
    // A later change on one side propagates to the other as usual.
    devices[1].set_mode("a", 0o755);
    devices[1].sync();
    devices[0].sync();
    assert_eq!(devices.each_ref().map(mode_of_a), [0o755; 2]);
}

#[test]
fn equal_files_keep_their_attributes_in_a_replaced_folder() {
    let (_server, devices) = devices([]);
    // Nothing has been synced yet, so the next run starts over.
    devices[1].remove(".larder-sync/marker");
    assert_equal_files_keep_their_modes(&devices);
}

#[test]
fn starting_over_removes_no_extended_attribute() {
    let (server, [mut one, _]) = devices(["a"]);
    // The server has no extended attributes for the file, because earlier runs did not sync them.
    setxattr(one.path("a"), "user.colour", b"green", XattrFlags::empty())
        .expect("the attribute is set");
    one.settings.with_xattrs = true;
    one.settings.start_over = true;
    one.sync();
    let mut other = Device::new(&server);
    other.settings.with_xattrs = true;
    other.sync();
    for device in [&one, &other] {
        let mut value = [0; 16];
        let length = getxattr(device.path("a"), "user.colour", &mut value[..])
            .expect("the attribute exists");
        assert_eq!(&value[..length], b"green");
    }
}

#[test]
fn saving_a_file_leaves_its_hard_linked_snapshot_unchanged() {
    let (_server, devices) = devices(["today/a"]);
    let [one, other] = &devices;
    one.link("today/a", "yesterday/a");
    sync_both(&devices);
    for device in [one, other] {
        let text = format!("{:?}", device.path("today"));
        device.save("today/a", &text);
        sync_both(&devices);
        assert_eq!(
            [one.read("today/a"), one.read("yesterday/a")],
            [&text, "today/a"]
        );
        std::fs::remove_file(device.path("yesterday/a")).expect("the file is removed");
        device.link("today/a", "yesterday/a");
        sync_both(&devices);
        device.save("today/a", "today/a");
        sync_both(&devices);
        assert_eq!(
            [one.read("today/a"), one.read("yesterday/a")],
            ["today/a", &text]
        );
        one.save("yesterday/a", "today/a");
        one.remove("yesterday/a");
        one.link("today/a", "yesterday/a");
        sync_both(&devices);
    }
}

#[test]
fn link_to_a_snapshot_shares_its_file_rather_than_the_saved_one() {
    let (_server, devices) = devices(["today/a"]);
    let [one, other] = &devices;
    one.link("today/a", "yesterday/a");
    sync_both(&devices);
    one.save("today/a", "changed");
    one.link("yesterday/a", "earlier/a");
    sync_both(&devices);
    let inode = |path: &str| other.path(path).metadata().expect("the file exists").ino();
    assert_eq!(inode("earlier/a"), inode("yesterday/a"));
    assert_eq!(
        [other.read("today/a"), other.read("earlier/a")],
        ["changed", "today/a"]
    );
}

#[test]
fn change_does_not_affect_replaced_or_removed_links() {
    let (_server, devices) = devices(["a"]);
    let [one, other] = &devices;
    ["b", "c", "d"].iter().for_each(|name| one.link("a", name));
    sync_both(&devices);
    one.save("b", "another file");
    one.remove("c");
    one.write("a", "changed");
    assert!(one.sync().conflicts.is_empty());
    sync_both(&devices);
    assert_eq!(
        ["a", "b", "d"].map(|name| other.read(name)),
        ["changed", "another file", "changed"]
    );
    assert!(!one.path("c").exists());
}

#[test]
fn one_run_updates_or_deletes_all_hard_links() {
    let (_server, devices) = devices(["0"]);
    let [one, other] = &devices;
    let names = ["1", "2", "3", "4", "5", "6", "7", "8", "9"];
    names.iter().for_each(|name| one.link("0", name));
    sync_both(&devices);
    one.write("0", "changed");
    one.sync();
    // A single run updates every hard link.
    other.sync();
    assert!(names.iter().all(|name| other.read(name) == "changed"));
    sync_both(&devices);
    names.iter().for_each(|name| one.remove(name));
    one.sync();
    other.sync();
    assert_eq!(other.snapshot().len(), 1);
}

#[test]
fn taken_name_does_not_block_other_hard_links() {
    let (_server, [one, other]) = devices([]);
    // The name is taken by a socket, which is not synced.
    let _taken = UnixListener::bind(one.path("a")).expect("the socket is created");
    other.write("a", "text");
    other.link("a", "b");
    other.sync();
    let summary = one.try_sync().expect("the folder syncs");
    assert_eq!(summary.failed.keys().collect::<Vec<_>>(), ["a"]);
    assert_eq!(one.read("b"), "text");
}

#[test]
fn rejected_name_does_not_block_other_hard_links() {
    for first in ["a", "a/in a refused folder"] {
        let (server, [one, other]) = devices([]);
        let folder = one.open();
        let run = || {
            folder
                .run(ChangedFolders::All, &|_| {})
                .expect("the server responds")
        };
        // This run reserves ids for new items, so the next run already has them.
        one.write("known", "");
        run();
        one.write(first, "text");
        one.link(first, "b");
        *server.fault.lock() = Some(Box::new(|request: Request<'_>| match request {
            Request::Entry(entry) => match &entry.steps[..] {
                [OutboxStep::Create { at, .. }] if at.1 == name("a") => {
                    Err(Error::denied("the name"))
                }
                _ => Ok(()),
            },
            _ => Ok(()),
        }));
        assert_eq!(run().failed.keys().collect::<Vec<_>>(), ["a"]);
        other.sync();
        assert_eq!(other.read("b"), "text");
    }
}

#[test]
fn changed_file_linked_into_a_new_folder_arrives() {
    let (_server, devices) = devices(["today/a"]);
    let [one, other] = &devices;
    one.write("today/a", "changed");
    one.link("today/a", "snapshot/a");
    sync_both(&devices);
    assert_eq!(
        [other.read("today/a"), other.read("snapshot/a")],
        ["changed"; 2]
    );
}

#[test]
fn hard_link_outside_the_folder_is_not_modified() {
    let (_server, devices) = devices(["a"]);
    let [one, other] = &devices;
    let elsewhere = tempfile::tempdir().expect("the temporary folder is created");
    let outside = elsewhere.path().join("a");
    std::fs::hard_link(one.path("a"), &outside).expect("the link is created");
    let before = outside.metadata().expect("the file exists").mode();
    other.set_mode("a", 0o700);
    sync_both(&devices);
    assert_eq!(outside.metadata().expect("the file exists").mode(), before);
}

#[test]
fn file_repeatedly_replaces_a_folder() {
    let (_server, devices) = devices(["a/1"]);
    let [one, other] = &devices;
    for round in 0..3 {
        std::fs::remove_dir_all(one.path("a")).expect("the folder is removed");
        one.write("a", format!("file {round}"));
        other.write(&format!("a/new {round}"), "");
        sync_both(&devices);
        if other.path("a").is_file() {
            other.remove("a");
        }
        other.write("a/1", format!("{round}"));
        sync_both(&devices);
    }
}
