//! Tests how changes through WebDAV appear in the mount, and vice versa.

use super::{errno, raw};
use crate::support::mount::{
    TIME_LIMIT_S, TestMount, can_mount, dav_actor, drive_in_memory, drive_path, silent_actor,
};
use crate::support::process;
use crate::support::watchdog::Watchdog;
use larder_core::{ErrorKind, Name, NodeId};
use larder_drive::LockRequest;
use larder_fuse::FuseOptions;
use larder_store::catalog::Unlink;
use rustix::fs::{Mode, OFlags};
use rustix::io::Errno;
use std::fs::{self, File};
use std::io::{Read, Seek, Write};
use std::os::unix::fs::MetadataExt;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{TryRecvError, channel};
use std::time::Duration;

fn name(text: &str) -> Name {
    Name::new(text).expect("the name is valid")
}

#[test]
fn a_child_process_does_not_publish_what_its_parent_is_writing() {
    let Some(mount) = TestMount::new() else {
        return;
    };
    mount.upload("f", b"old");
    let published = || mount.download("f").expect("the file is downloaded");

    let mut file = File::create(mount.path("f")).expect("the file opens");
    file.write_all(b"half").expect("the data is written");
    process::ok("true", &[], TIME_LIMIT_S);
    assert_eq!(published(), b"old");

    // Any thread of the writer publishes, even if another descriptor stays open.
    let duplicate = file.try_clone().expect("the descriptor is duplicated");
    let closer = std::thread::spawn(move || drop(duplicate));
    closer.join().expect("the descriptor is closed");
    assert_eq!(published(), b"half");

    // So does a child that has written. `echo` keeps our descriptor open.
    let mut echo = Command::new("echo");
    let status = echo.arg(" and whole").stdout(file).status();
    assert!(status.expect("echo runs").success());
    assert_eq!(published(), b"half and whole\n");
}

#[test]
fn a_file_closed_in_the_mount_is_visible_elsewhere() {
    let Some(mount) = TestMount::new() else {
        return;
    };
    let mut file = File::create(mount.path("f")).expect("file was created");
    file.write_all(b"half").expect("the data is written");
    let draft = mount
        .download("f")
        .expect_err("the file is not visible before it is closed");
    assert_eq!(draft.kind(), ErrorKind::NotFound);
    file.write_all(b" and whole").expect("the data is written");
    drop(file);
    assert_eq!(
        mount.download("f").expect("the file is closed"),
        b"half and whole"
    );
    let mut file = File::options()
        .write(true)
        .open(mount.path("f"))
        .expect("the file opens");
    file.write_all(b"HALF").expect("the data is written");
    assert_eq!(
        mount.download("f").expect("the old version is sent"),
        b"half and whole"
    );
    file.sync_all().expect("the file is synced");
    assert_eq!(
        mount.download("f").expect("the file is downloaded"),
        b"HALF and whole"
    );
    fs::remove_file(mount.path("f")).expect("the file is removed");
    assert_eq!(
        mount.download("f").expect_err("the file is removed").kind(),
        ErrorKind::NotFound
    );
}

#[test]
fn upload_is_immediately_visible_in_the_mount() {
    let Some(mount) = TestMount::new() else {
        return;
    };
    assert_eq!(errno(fs::metadata(mount.path("new"))), raw(Errno::NOENT));
    assert_eq!(
        fs::read_dir(mount.path(""))
            .expect("the folder is listed")
            .count(),
        0
    );
    mount.upload("new", b"first");
    assert_eq!(
        fs::read(mount.path("new")).expect("the file is read"),
        b"first"
    );
    assert_eq!(
        fs::read_dir(mount.path(""))
            .expect("the folder is listed")
            .count(),
        1
    );
    for round in 0..50_usize {
        let bytes = vec![round as u8; 1 + round * 5000];
        mount.upload("new", &bytes);
        assert_eq!(
            fs::metadata(mount.path("new"))
                .expect("the file exists")
                .len(),
            bytes.len() as u64
        );
        assert!(
            fs::read(mount.path("new")).expect("the file is read") == bytes,
            "round {round}"
        );
    }
}

#[test]
fn changes_during_mount_startup_are_visible() {
    if !can_mount() {
        return;
    }
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let point = &folder.path().canonicalize().expect("the path exists");
    let _watchdog = Watchdog::start(point, TIME_LIMIT_S);
    // Repeat the test, because the race window between the first reply to the kernel and the first
    // notification is short.
    for round in 0..20 {
        let drive = &drive_in_memory();
        std::thread::scope(|scope| {
            let (starting, started) = channel::<()>();
            let changes = scope.spawn(move || {
                let mut names = Vec::new();
                while started.try_recv() == Err(TryRecvError::Empty) {
                    let text = names.len().to_string();
                    // Make the kernel cache a negative entry for this name.
                    let _ = fs::symlink_metadata(point.join(&text));
                    let created = drive.make_folder(&dav_actor(), NodeId::ROOT, name(&text), 0o755);
                    created.expect("folder was created");
                    names.push(text);
                }
                names
            });
            let mount = larder_fuse::spawn(drive, point, &FuseOptions::new("larder-test"));
            drop(starting);
            let mount = mount.expect("the drive is mounted");
            let names = changes.join().expect("no panic");
            assert!(
                mount.wait_notified(Duration::from_secs(60)),
                "the kernel is not accepting notifications"
            );
            let hidden: Vec<_> = names
                .iter()
                .filter(|text| !point.join(text).exists())
                .collect();
            assert!(
                hidden.is_empty(),
                "round {round}: {hidden:?} of {}",
                names.len()
            );
            mount.unmount().expect("nothing was written");
        });
    }
}

#[test]
fn readers_in_the_mount_see_only_whole_uploads() {
    let Some(mount) = TestMount::new() else {
        return;
    };
    let content = |round: usize| vec![round as u8; [1, 30, 5000, 70_000][round % 4]];
    mount.upload("f", &content(0));
    let done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        for _ in 0..2 {
            // These readers keep the kernel's cached pages and size in use, and keep files open
            // from one version to the next.
            scope.spawn(|| {
                while !done.load(Ordering::Acquire) {
                    let bytes = fs::read(mount.path("f")).expect("the file is read");
                    let first = *bytes.first().expect("no version is empty");
                    assert!(
                        bytes == content(first.into()),
                        "{} bytes that match no version",
                        bytes.len()
                    );
                }
            });
        }
        let uploads = scope.spawn(|| {
            for round in 0..crate::support::scaled(400) as usize {
                let bytes = content(round);
                mount.upload("f", &bytes);
                let actual = fs::read(mount.path("f")).expect("the file is read");
                let first = actual.first();
                assert!(
                    actual == bytes,
                    "round {round}: {} bytes of version {first:?}",
                    actual.len()
                );
            }
        });
        let result = uploads.join();
        done.store(true, Ordering::Release);
        result.expect("every read returned a whole version");
    });
}

#[test]
fn an_open_reader_keeps_its_version_when_it_reads_again() {
    let Some(mount) = TestMount::new() else {
        return;
    };
    mount.upload("f", &vec![1; 300_000]);
    let mut file = File::open(mount.path("f")).expect("the file opens");
    let mut bytes = Vec::new();
    file.read_to_end(&mut bytes).expect("the data is read");
    mount.upload("f", &vec![2; 300_000]);
    bytes.clear();
    file.rewind().expect("the file seeks");
    file.read_to_end(&mut bytes).expect("the data is read");
    assert!(bytes == vec![1; 300_000], "the reader lost its version");
    assert!(
        fs::read(mount.path("f"))
            .expect("the file is read")
            .iter()
            .all(|b| *b == 2)
    );
}

#[test]
fn renames_through_other_frontends_are_seen() {
    let Some(mount) = TestMount::new() else {
        return;
    };
    let rename = |from: (NodeId, Name), to: (NodeId, Name)| {
        mount
            .change(|drive| drive.rename(&dav_actor(), from, to))
            .expect("the file is renamed");
    };
    let folder = mount
        .drive()
        .make_folder(&dav_actor(), NodeId::ROOT, name("d"), 0o755)
        .expect("folder was created");
    mount.upload("d/f", b"x");
    assert_eq!(fs::read(mount.path("d/f")).expect("the file is read"), b"x");
    let inode = fs::metadata(mount.path("d/f"))
        .expect("the file exists")
        .ino();
    rename((folder.id, name("f")), (NodeId::ROOT, name("g")));
    assert_eq!(errno(fs::metadata(mount.path("d/f"))), raw(Errno::NOENT));
    assert_eq!(
        fs::metadata(mount.path("g"))
            .expect("the file exists")
            .ino(),
        inode
    );
    rename((NodeId::ROOT, name("d")), (NodeId::ROOT, name("e")));
    assert!(mount.path("e").is_dir() && !mount.path("d").exists());
    fs::write(mount.path("e/again"), "a folder that was moved goes on")
        .expect("the file is written");
    mount.wait_until_closed("e/again");
    let removed =
        mount.change(|drive| drive.remove(&dav_actor(), NodeId::ROOT, &name("e"), Unlink::Tree));
    removed.expect("the name is removed");
    assert_eq!(
        errno(fs::metadata(mount.path("e/again"))),
        raw(Errno::NOENT)
    );
    let names: Vec<_> = fs::read_dir(mount.path(""))
        .expect("the folder is listed")
        .map(|e| e.expect("the entry is readable").file_name())
        .collect();
    assert_eq!(names, ["g"]);
}

#[test]
fn a_cached_listing_shows_changes_of_other_frontends() {
    let Some(mount) = TestMount::new() else {
        return;
    };
    let folder = mount
        .drive()
        .make_folder(&dav_actor(), NodeId::ROOT, name("d"), 0o755);
    let folder = folder.expect("folder was created").id;
    let mut listing =
        rustix::fs::Dir::read_from(File::open(mount.path("d")).expect("the file opens"))
            .expect("the folder is listed");
    let mut list_open_handle = || -> Vec<String> {
        listing.rewind();
        let all = listing.by_ref().map(|entry| {
            entry
                .expect("the entry is readable")
                .file_name()
                .to_string_lossy()
                .into_owned()
        });
        let mut names: Vec<String> = all.filter(|name| !name.starts_with('.')).collect();
        names.sort_unstable();
        names
    };
    let listed = || {
        let entries = fs::read_dir(mount.path("d")).expect("the folder is listed");
        let all = entries.map(|entry| {
            entry
                .expect("the entry is readable")
                .file_name()
                .to_string_lossy()
                .into_owned()
        });
        let mut names: Vec<String> = all.collect();
        names.sort_unstable();
        names
    };
    let mut expected: Vec<String> = Vec::new();
    for round in 0..20 {
        // The second listing comes from the kernel's cache.
        assert_eq!(
            (listed(), listed(), list_open_handle()),
            (expected.clone(), expected.clone(), expected.clone())
        );
        let text = format!("f{round:02}");
        match round % 4 {
            0 => _ = mount.upload(&format!("d/{text}"), b"x"),
            1 => {
                fs::write(mount.path("d").join(&text), "y").expect("the file is written");
                mount.wait_until_closed(&format!("d/{text}"));
            }
            2 => {
                let victim = name(&expected.remove(0));
                let removed =
                    mount.change(|drive| drive.remove(&dav_actor(), folder, &victim, Unlink::File));
                removed.expect("the name is removed");
                continue;
            }
            _ => {
                let old = name(&expected.remove(0));
                let to = (folder, name(&text));
                let renamed = mount.change(|drive| drive.rename(&dav_actor(), (folder, old), to));
                renamed.expect("the file is renamed");
            }
        }
        expected.push(text);
    }
}

#[test]
fn unnotified_changes_are_found_when_a_file_is_opened() {
    let Some(mount) = TestMount::new() else {
        return;
    };
    for name in ["made", "taken"] {
        assert_eq!(errno(fs::metadata(mount.path(name))), raw(Errno::NOENT));
        mount.upload_as(&silent_actor(), name, b"content");
    }
    let mut file = File::options()
        .append(true)
        .read(true)
        .create(true)
        .open(mount.path("made"))
        .expect("the file opens");
    let mut text = String::new();
    file.read_to_string(&mut text).expect("the text is read");
    assert_eq!(text, "content", "the upload was not seen");
    let exclusive = File::options()
        .write(true)
        .create_new(true)
        .open(mount.path("taken"));
    assert_eq!(errno(exclusive), raw(Errno::EXIST));
    mount.upload_as(&silent_actor(), "removed", b"content");
    assert_eq!(
        fs::metadata(mount.path("removed"))
            .expect("the file exists")
            .len(),
        7
    );
    mount
        .drive()
        .remove(
            &silent_actor(),
            NodeId::ROOT,
            &name("removed"),
            Unlink::File,
        )
        .expect("the name is removed");
    assert_eq!(
        errno(File::options().write(true).open(mount.path("removed"))),
        raw(Errno::NOENT)
    );
}

#[test]
fn an_empty_new_file_is_visible_elsewhere() {
    let Some(mount) = TestMount::new() else {
        return;
    };
    let created = rustix::fs::open(
        mount.path("lock"),
        OFlags::CREATE | OFlags::RDONLY,
        Mode::RUSR,
    );
    let created = created.expect("file was created");
    assert_eq!(mount.download("lock").expect("the file is downloaded"), b"");
    drop(created);
    fs::write(mount.path("log"), "lines").expect("the file is written");
    mount.wait_until_closed("log");
    let truncating = rustix::fs::open(
        mount.path("log"),
        OFlags::TRUNC | OFlags::RDONLY,
        Mode::empty(),
    );
    drop(truncating.expect("the file opens"));
    assert_eq!(mount.download("log").expect("the file is closed"), b"");
}

#[test]
fn a_webdav_lock_applies_to_the_mount() {
    let Some(mount) = TestMount::new() else {
        return;
    };
    fs::write(mount.path("f"), "x").expect("the file is written");
    let root = mount.node_id("f");
    let request = LockRequest {
        root,
        deep: false,
        shared: false,
        owner_xml: String::new(),
        timeout_s: 60,
    };
    let locks = mount.drive().locks();
    mount.wait_until_closed("f");
    let lock = locks
        .acquire(&dav_actor(), request)
        .expect("the file is not open");
    assert_eq!(
        errno(File::options().write(true).open(mount.path("f"))),
        raw(Errno::BUSY)
    );
    assert_eq!(errno(fs::remove_file(mount.path("f"))), raw(Errno::BUSY));
    assert_eq!(
        errno(fs::rename(mount.path("f"), mount.path("g"))),
        raw(Errno::BUSY)
    );
    assert_eq!(fs::read(mount.path("f")).expect("the file is read"), b"x");
    locks
        .release(&dav_actor(), &lock.token)
        .expect("the handle is released");
    fs::write(mount.path("f"), "y").expect("the file is written");
    assert_eq!(mount.download("f").expect("the file is closed"), b"y");
    assert_eq!(
        mount.drive().path_of(root).expect("the root has a path"),
        drive_path("f")
    );
}
