//! Tests files that are replaced through another frontend while they are open in the mount: every
//! handle keeps the content that it opened.

use super::{errno, raw};
use crate::support::mapping::Mapping;
use crate::support::mount::{TestMount, dav_actor, drive_path};
use crate::support::process;
use crate::support::server::LineProcess;
use crate::support::{eventually, is_root, missing_requirement, skip};
use larder_core::{Name, NodeId};
use larder_drive::{Destination, RestorePoint};
use larder_store::catalog::{Replace, Unlink};
use rustix::fs::AtFlags;
use rustix::io::Errno;
use std::fs::{self, File, OpenOptions};
use std::io::{Read, Seek};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt};
use std::process::Command;

const MIB: usize = 1 << 20;
/// Number of copies that are made while a file is replaced repeatedly. In practice, about one copy
/// in several hundred has coincided with a replacement.
const COPIES: usize = 90;

fn name(text: &str) -> Name {
    Name::new(text).expect("the name is valid")
}

/// Returns bytes that differ between all positions of a version and between all versions.
fn version(number: u64, len: usize) -> Vec<u8> {
    let words = (0..len.div_ceil(8) as u64)
        .map(|at| (at << 8 | number).wrapping_mul(0x9e37_79b9_7f4a_7c15));
    let mut bytes: Vec<u8> = words.flat_map(u64::to_le_bytes).collect();
    bytes.truncate(len);
    bytes
}

/// Asserts that `file`, of which `read` bytes have been read so far, still has the content
/// `expected`, whether it is accessed with read(2), pread(2) or mmap(2).
#[track_caller]
fn assert_rest_matches(file: &mut File, read: usize, mapping: &Mapping, expected: &[u8]) {
    assert_eq!(
        file.metadata().expect("the file exists").len(),
        expected.len() as u64,
        "fstat"
    );
    let mut rest = Vec::new();
    file.read_to_end(&mut rest).expect("the data is read");
    assert!(
        rest == expected[read..],
        "read(2): {} of {} bytes",
        rest.len(),
        expected.len() - read
    );
    for at in [0, read - 5000, read + 5000, expected.len() - 100] {
        let mut bytes = vec![0; 10_000.min(expected.len() - at)];
        file.read_exact_at(&mut bytes, at as u64)
            .expect("the data is read");
        assert!(bytes == expected[at..at + bytes.len()], "pread(2) at {at}");
    }
    assert!(mapping.bytes() == expected, "mmap(2)");
}

#[test]
fn reader_keeps_its_version_while_new_handles_see_the_replacement() {
    let Some(mount) = TestMount::new() else {
        return;
    };
    for (case, (old, new)) in [(6, 2), (2, 6), (4, 4)].into_iter().enumerate() {
        let text = format!("f{case}");
        let old = version(1, old * MIB + 7);
        let new = version(2, new * MIB + 11);
        mount.upload(&text, &old);
        let path = mount.path(&text);
        let mut file = File::open(&path).expect("the file opens");
        let mapping = Mapping::new(&file);
        let mut first_mib = vec![0; MIB];
        file.read_exact(&mut first_mib).expect("the data is read");
        assert!(first_mib == old[..MIB] && mapping.bytes()[..MIB] == old[..MIB]);

        mount.upload(&text, &new);
        assert_eq!(
            fs::metadata(&path).expect("the file exists").len(),
            new.len() as u64,
            "the path"
        );
        assert!(
            fs::read(&path).expect("the file is read") == new,
            "a new handle"
        );
        assert_rest_matches(&mut file, MIB, &mapping, &old);
        assert!(
            fs::read(&path).expect("the file is read") == new,
            "a new handle, later"
        );
        let inodes = (
            file.metadata().expect("the file exists").ino(),
            fs::metadata(&path).expect("the file exists").ino(),
        );
        assert_ne!(inodes.0, inodes.1, "each version has its own inode");
        drop((file, mapping));
        assert!(
            fs::read(&path).expect("the file is read") == new,
            "after the close"
        );
        fs::write(&path, "written here").expect("the file is written");
        assert_eq!(
            mount.download(&text).expect("the file is closed"),
            b"written here"
        );
    }
}

#[test]
fn each_handle_keeps_the_version_that_it_opened() {
    let Some(mount) = TestMount::new() else {
        return;
    };
    let path = mount.path("f");
    let contents: Vec<Vec<u8>> = (0..12)
        .map(|i| version(i, 200_000 + (i as usize * 77_777) % 300_000))
        .collect();
    let mut open = Vec::new();
    for content in &contents {
        mount.upload("f", content);
        let mut file = File::open(&path).expect("the file opens");
        let mapping = Mapping::new(&file);
        let mut prefix = vec![0; 100_000];
        file.read_exact(&mut prefix).expect("the data is read");
        open.push((file, mapping, content));
        for (file, _, content) in &open {
            assert_eq!(
                file.metadata().expect("the file exists").len(),
                content.len() as u64
            );
        }
    }
    for (file, mapping, content) in &mut open {
        assert_rest_matches(file, 100_000, mapping, content);
    }
    drop(open);
    assert!(fs::read(&path).expect("the file is read") == contents[11]);
}

#[test]
fn a_reader_survives_deletion_replacement_and_restore() {
    let Some(mount) = TestMount::new() else {
        return;
    };
    let old = version(1, 3 * MIB);
    let other = version(2, MIB);
    for (text, is_gone) in [
        ("deleted", true),
        ("moved over", false),
        ("restored", false),
    ] {
        if text == "restored" {
            mount.upload(text, &other);
        }
        mount.upload(text, &old);
        let path = mount.path(text);
        let mut file = File::open(&path).expect("the file opens");
        let mapping = Mapping::new(&file);
        let mut first_mib = vec![0; MIB];
        file.read_exact(&mut first_mib).expect("the data is read");
        match text {
            "deleted" => {
                let removed = mount.change(|drive| {
                    drive.remove(&dav_actor(), NodeId::ROOT, &name(text), Unlink::File)
                });
                removed.expect("the name is removed");
            }
            "moved over" => {
                mount.upload("source", &other);
                let from = (NodeId::ROOT, name("source"));
                let to = Destination {
                    replace: Replace::Tree,
                    ..(NodeId::ROOT, name(text)).into()
                };
                mount
                    .change(|drive| drive.rename(&dav_actor(), from, to))
                    .expect("the file is renamed");
            }
            _ => {
                let path = drive_path(text);
                let restored = mount.change(|drive| {
                    drive
                        .history()
                        .restore(&dav_actor(), &path, RestorePoint::Latest, None)
                });
                restored.expect("the path is restored");
            }
        }
        if is_gone {
            assert_eq!(errno(fs::metadata(&path)), raw(Errno::NOENT))
        } else {
            assert!(
                fs::read(&path).expect("the file is read") == other,
                "{text}"
            )
        }
        assert_rest_matches(&mut file, MIB, &mapping, &old);
    }
}

#[test]
fn every_name_of_a_replaced_file_shows_the_new_content() {
    let Some(mount) = TestMount::new() else {
        return;
    };
    fs::create_dir(mount.path("d")).expect("folder was created");
    mount.upload("d/a", b"old content");
    fs::hard_link(mount.path("d/a"), mount.path("b")).expect("the link is created");
    fs::hard_link(mount.path("d/a"), mount.path("d/c")).expect("the link is created");
    let names = ["d/a", "b", "d/c"].map(|text| mount.path(text));
    for path in &names {
        assert_eq!(fs::read(path).expect("the file is read"), b"old content");
    }
    let folder = File::open(mount.path("d")).expect("the file opens");
    let mut file = File::open(&names[0]).expect("the file opens");
    mount.upload("b", b"new");
    for path in &names {
        assert_eq!(
            fs::metadata(path).expect("the file exists").len(),
            3,
            "{}",
            path.display()
        );
        assert_eq!(
            fs::read(path).expect("the file is read"),
            b"new",
            "{}",
            path.display()
        );
    }
    let inside = |text| {
        rustix::fs::statat(&folder, text, AtFlags::empty())
            .expect("the file exists")
            .st_size
    };
    assert_eq!(
        (inside("a"), inside("c")),
        (3, 3),
        "relative to an open folder"
    );
    let mut text = String::new();
    file.read_to_string(&mut text).expect("the text is read");
    assert_eq!(text, "old content");
}

#[test]
fn replacing_a_hard_linked_file_keeps_mounts_inside_the_mount() {
    if !is_root() {
        return skip("only root can mount inside the mount");
    }
    let Some(mount) = TestMount::new() else {
        return;
    };
    fs::create_dir_all(mount.path("d/inside")).expect("folder was created");
    mount.upload("a", b"old content");
    fs::hard_link(mount.path("a"), mount.path("d/b")).expect("the link is created");
    let inside = mount.path("d/inside");
    process::run(
        Command::new("mount")
            .args(["-t", "tmpfs", "tmpfs"])
            .arg(&inside),
        60,
    )
    .ok();
    fs::write(inside.join("f"), "elsewhere").expect("the file is written");
    let file = File::open(mount.path("a")).expect("the file opens");
    mount.upload("a", b"new");
    let seen = (
        fs::metadata(mount.path("d")).is_ok(),
        fs::read(inside.join("f")),
    );
    process::run(Command::new("umount").arg(&inside), 60).ok();
    assert_eq!(
        (seen.0, seen.1.expect("still mounted")),
        (true, b"elsewhere".to_vec())
    );
    assert_eq!(file.metadata().expect("the file exists").len(), 11);
}

#[test]
fn tail_follows_a_replaced_file() {
    let Some(mount) = TestMount::new() else {
        return;
    };
    mount.upload("log", b"first\n");
    let tail = LineProcess::start(
        Command::new("tail")
            .args(["-n", "+1", "-F"])
            .arg(mount.path("log")),
    );
    assert_eq!(tail.line(60), "first");
    mount.upload("log", b"second\n");
    assert_eq!(tail.line(60), "second");
}

#[test]
fn replaced_content_can_be_reopened_read_only() {
    let Some(mount) = TestMount::new() else {
        return;
    };
    mount.upload("f", b"old content");
    let file = File::open(mount.path("f")).expect("the file opens");
    mount.upload("f", b"new");
    let fd_path = format!("/proc/self/fd/{}", file.as_raw_fd());
    assert_eq!(
        fs::read(&fd_path).expect("the file is read"),
        b"old content"
    );
    assert_eq!(
        errno(OpenOptions::new().write(true).open(&fd_path)),
        raw(Errno::STALE)
    );
    assert_eq!(
        errno(file.set_permissions(fs::Permissions::from_mode(0o600))),
        raw(Errno::STALE)
    );
    assert_eq!(
        file.metadata().expect("the file exists").nlink(),
        0,
        "it has no name"
    );
    fs::set_permissions(mount.path("f"), fs::Permissions::from_mode(0o640))
        .expect("the mode is changed by path");
    fs::write(mount.path("f"), "written").expect("the file is written");
    assert_eq!(mount.download("f").expect("the file is closed"), b"written");
    assert_eq!(
        fs::read(&fd_path).expect("the file is read"),
        b"old content"
    );
}

#[test]
fn writes_are_visible_to_all_handles_in_the_same_mount() {
    let Some(mount) = TestMount::new() else {
        return;
    };
    mount.upload("f", &version(1, 2 * MIB));
    let mut reader = File::open(mount.path("f")).expect("the file opens");
    let mut expected = version(1, 2 * MIB);
    let mut first_mib = vec![0; MIB];
    reader.read_exact(&mut first_mib).expect("the data is read");
    let writer = OpenOptions::new()
        .write(true)
        .open(mount.path("f"))
        .expect("the file opens");
    let patch = version(3, 10_000);
    for at in [1000, MIB + 1000] {
        writer
            .write_all_at(&patch, at as u64)
            .expect("the data is written");
        expected[at..at + patch.len()].copy_from_slice(&patch);
    }
    writer.sync_all().expect("the file is synced");
    let mut bytes = Vec::new();
    reader.rewind().expect("the file seeks");
    reader.read_to_end(&mut bytes).expect("the data is read");
    assert!(bytes == expected);
    drop(writer);
    // A later change through another frontend creates a new version, which this handle does not
    // see.
    mount.wait_until_closed("f");
    mount.upload("f", b"new");
    bytes.clear();
    reader.rewind().expect("the file seeks");
    reader.read_to_end(&mut bytes).expect("the data is read");
    assert!(bytes == expected);
}

#[test]
fn copies_of_a_constantly_replaced_file_are_never_torn() {
    let Some(mount) = TestMount::new() else {
        return;
    };
    if let Some(reason) = missing_requirement(true, &["cp", "rsync"]) {
        return skip(&reason);
    }
    let sizes = [3 * MIB, MIB, 5 * MIB];
    let versions: Vec<Vec<u8>> = (0..3).map(|i| version(i, sizes[i as usize])).collect();
    mount.upload("f", &versions[0]);
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let from = mount.path("f");
    let to = folder.path().join("copy");
    let copy = |program: &str| match program {
        "cat" => {
            fs::write(&to, fs::read(&from).expect("the file is read")).expect("the file is written")
        }
        _ => assert!(eventually(|| {
            let output = process::run(
                Command::new(program).args([&from, &to]).env("LC_ALL", "C"),
                60,
            );
            // GNU cp copies nothing if the inode changes between its stat(2) and open(2), as on a
            // local disk.
            let is_skipped = output.stderr.contains("replaced while being copied");
            assert!(output.code() == 0 || is_skipped, "{output}");
            !is_skipped
        })),
    };
    std::thread::scope(|scope| {
        let copies = scope.spawn(|| {
            for program in ["cp", "rsync", "cat"].into_iter().cycle().take(COPIES) {
                let _ = fs::remove_file(&to);
                copy(program);
                let copy = fs::read(&to).expect("the copy is read");
                assert!(
                    versions.contains(&copy),
                    "{program}: the {} bytes match no version",
                    copy.len()
                );
            }
        });
        for round in (1..).take_while(|_| !copies.is_finished()) {
            mount.upload("f", &versions[round % 3]);
        }
        copies.join().expect("no copy is torn");
    });
}

#[test]
fn old_content_is_kept_until_its_last_handle_is_closed() {
    let Some(mount) = TestMount::new() else {
        return;
    };
    mount.upload("f", b"first");
    let mut opened = File::open(mount.path("f")).expect("the file opens");
    mount.upload("f", b"second");
    let purged = || {
        mount
            .drive()
            .retention()
            .purge_history_older_than(0)
            .expect("the history is purged")
            .count
    };
    assert_eq!(purged(), 0, "content was purged while a handle was open");
    let mut text = String::new();
    opened.read_to_string(&mut text).expect("the text is read");
    assert_eq!(text, "first");
    drop(opened);
    // The mount is told about the last close only after close(2) has returned.
    assert!(
        eventually(|| purged() > 0),
        "content was kept after the last close"
    );
}

#[test]
fn a_lock_on_old_content_does_not_lock_new_content() {
    let Some(mount) = TestMount::new() else {
        return;
    };
    mount.upload("f", b"first");
    let old = File::open(mount.path("f")).expect("the file opens");
    mount.upload("f", b"second");
    old.lock().expect("the file is locked");
    mount.upload("f", b"third");
    let new = File::open(mount.path("f")).expect("the file opens");
    new.try_lock().expect("the new content is not locked");
    let busy = |text| mount.drive().files_in_use().is_busy(mount.node_id(text));
    assert!(busy("f"), "the lock does not apply to other frontends");
    drop(new);
    assert!(eventually(|| !busy("f")));
}
