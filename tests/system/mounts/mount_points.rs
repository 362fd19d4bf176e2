//! Tests a drive that is mounted at several places: they are one mount.

#![cfg(target_os = "linux")]

use super::below::Mounter;
use crate::support::process::{self, Finished, signal};
use crate::support::server::Place;
use crate::support::watchdog::{Watchdog, is_mounted};
use crate::support::{is_root, lacking, skip};
use std::fs::{self, File, TryLockError};
use std::os::unix::fs::{FileExt, chown};
use std::path::Path;

/// Time limit of a mount in these tests, in seconds.
const LIMIT_S: u64 = 120;
/// A user who is not root.
const NOBODY: u32 = 65_534;

/// Returns why this test cannot run, or `None` if it can.
fn no_second_place() -> Option<String> {
    let privilege = (!is_root()).then(|| "only root can mount a drive at a second place".to_owned());
    lacking(true, &["fusermount3", "setpriv"]).or(privilege)
}

/// Creates a second mount point.
fn second(place: &Place) -> Watchdog {
    let point = Watchdog::start(&place.path("second"), LIMIT_S);
    fs::create_dir(point.point()).expect("the folder is created");
    point
}

/// Mounts the drive of `place` at `dir`.
fn mount(place: &Place, dir: &Path, options: &str) -> Finished {
    let data = place.data().display().to_string();
    place.run(&["mount", "--daemon", &data, &dir.display().to_string(), "-o", options], 60)
}

#[test]
fn programs_at_two_places_share_files_and_locks() {
    if let Some(why) = no_second_place() {
        return skip(&why);
    }
    let place = Place::new().mounted(LIMIT_S);
    let other = second(&place);
    let first = place.mount();
    mount(&place, &first, "defaults").ok();
    mount(&place, other.point(), "defaults").ok();
    fs::write(first.join("file"), "-".repeat(16)).expect("the file is written");
    let open = |dir: &Path| {
        File::options().read(true).write(true).open(dir.join("file")).expect("the file is opened")
    };
    let [one, two] = [&*first, other.point()].map(open);
    one.write_all_at(b"ONE", 0).expect("the file is written");
    two.write_all_at(b"TWO", 8).expect("the file is written");
    for file in [&one, &two] {
        file.sync_all().expect("the file is synced");
    }
    one.try_lock().expect("no one has the lock");
    assert!(matches!(two.try_lock(), Err(TryLockError::WouldBlock)), "both have the lock");
    drop(two);
    place.run(&["umount", &first.display().to_string()], 60).ok();
    assert!(!is_mounted(&first) && is_mounted(other.point()));
    drop(one);
    let text = fs::read_to_string(other.point().join("file")).expect("the other place stays");
    assert_eq!(text, "ONE-----TWO-----");
    place.run(&["umount", &other.point().display().to_string()], 60).ok();
    File::open(place.data().join("lock")).expect("the file opens").try_lock().expect("the process has ended");
}

#[test]
fn each_place_has_its_own_flags() {
    if let Some(why) = no_second_place() {
        return skip(&why);
    }
    let place = Place::new().mounted(LIMIT_S);
    let other = second(&place);
    let first = place.mount();
    mount(&place, &first, "defaults").ok();
    mount(&place, other.point(), "ro,noexec").ok();
    // As `mount -a` does.
    mount(&place, other.point(), "ro,noexec").ok();
    let taken = mount(&place, other.point(), "rw");
    assert!(taken.code() != 0 && taken.stderr.contains("already a mount point"), "{taken}");
    fs::write(first.join("file"), "x").expect("the first place is writable");
    let refused = fs::write(other.point().join("file"), "x").expect_err("the second is read-only");
    assert_eq!(refused.raw_os_error(), Some(libc::EROFS));
    place.run(&["umount", &first.display().to_string()], 60).ok();
    let unlike = mount(&place, &first, "sync");
    assert!(unlike.code() != 0 && unlike.stderr.contains("without sync"), "{unlike}");
    assert!(!is_mounted(&first));
    place.run(&["umount", &other.point().display().to_string()], 60).ok();
    mount(&place, &first, "ro").ok();
    mount(&place, other.point(), "defaults").ok();
    fs::write(other.point().join("file"), "x").expect("the second place is writable");
    fs::write(first.join("file"), "x").expect_err("the first is read-only");
    for dir in [&first, other.point()] {
        place.run(&["umount", &dir.display().to_string()], 60).ok();
    }
}

#[test]
fn a_second_mount_of_a_user_names_the_first() {
    if let Some(why) = no_second_place() {
        return skip(&why);
    }
    let mounter = Mounter::new(NOBODY);
    let server = mounter.start();
    let other = second(&mounter.place);
    chown(other.point(), Some(NOBODY), Some(NOBODY)).expect("owner was changed");
    let mount = |dir: &Path| {
        let mut command = mounter.command(&mounter.program);
        command.arg("mount").arg(mounter.place.data()).arg(dir);
        process::run(&mut command, 60)
    };
    mount(&mounter.place.mount()).ok();
    let refused = mount(other.point());
    let first = mounter.place.mount().display().to_string();
    let link = format!("ln -s {first} {}", other.point().display());
    assert!(refused.code() != 0 && refused.stderr.contains(&link), "{refused}");
    assert!(!is_mounted(other.point()));
    signal(server.id(), libc::SIGTERM);
    assert!(server.ended().success());
}
