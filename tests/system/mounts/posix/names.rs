//! Tests names: all forms of rename, links, long and unusual names, and special files.

use super::{as_nobody, errno, raw};
use crate::support::is_root;
use crate::support::mount::TestMount;
use larder_core::{Name, NodeId};
use larder_store::Op;
use rustix::fs::{AtFlags, CWD, FileType, Mode, RenameFlags};
use rustix::io::Errno;
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{Read, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileTypeExt, MetadataExt, symlink};
use std::os::unix::net::{UnixListener, UnixStream};

#[test]
fn rename_replaces_what_posix_allows() {
    let Some(mount) = TestMount::new() else {
        return;
    };
    let path = |name| mount.path(name);
    for name in ["a", "b"] {
        fs::write(path(name), name).expect("the file is written");
    }
    for name in ["d", "d/sub", "empty", "full"] {
        fs::create_dir(path(name)).expect("folder was created");
    }
    fs::write(path("full/x"), "x").expect("the file is written");
    fs::rename(path("a"), path("b")).expect("a file replaces a file");
    assert_eq!(
        fs::read_to_string(path("b")).expect("the file is read"),
        "a"
    );
    assert_eq!(
        errno(fs::rename(path("d"), path("full"))),
        raw(Errno::NOTEMPTY)
    );
    assert_eq!(errno(fs::rename(path("b"), path("d"))), raw(Errno::ISDIR));
    assert_eq!(errno(fs::rename(path("d"), path("b"))), raw(Errno::NOTDIR));
    assert_eq!(
        errno(fs::rename(path("d"), path("d/sub/d"))),
        raw(Errno::INVAL)
    );
    assert_eq!(
        errno(fs::rename(path("none"), path("b"))),
        raw(Errno::NOENT)
    );
    fs::rename(path("d"), path("empty")).expect("a folder replaces an empty one");
    assert!(path("empty/sub").is_dir() && !path("d").exists());
    fs::hard_link(path("b"), path("b2")).expect("the link is created");
    fs::rename(path("b"), path("b2")).expect("renaming to another name of the file succeeds");
    assert!(path("b").exists() && path("b2").exists());
}

#[test]
fn rename_flags_follow_renameat2() {
    let Some(mount) = TestMount::new() else {
        return;
    };
    let rename = |from, to, flags| {
        rustix::fs::renameat_with(CWD, mount.path(from), CWD, mount.path(to), flags)
    };
    fs::write(mount.path("f"), "f").expect("the file is written");
    fs::create_dir(mount.path("d")).expect("folder was created");
    fs::write(mount.path("d/x"), "x").expect("the file is written");
    assert_eq!(rename("f", "d", RenameFlags::NOREPLACE), Err(Errno::EXIST));
    rename("f", "g", RenameFlags::NOREPLACE).expect("the name is free");
    rename("g", "d", RenameFlags::EXCHANGE).expect("the names are exchanged");
    assert_eq!(
        fs::read_to_string(mount.path("d")).expect("the file is read"),
        "f"
    );
    assert_eq!(
        fs::read_to_string(mount.path("g/x")).expect("the file is read"),
        "x"
    );
    assert_eq!(
        rename("g", "none", RenameFlags::EXCHANGE),
        Err(Errno::NOENT)
    );
    let mut file = "d";
    // Like mknod(2), only root may make a whiteout.
    if is_root() {
        rename(file, "h", RenameFlags::WHITEOUT).expect("a whiteout is left");
        assert!(
            fs::symlink_metadata(mount.path(file))
                .expect("the whiteout exists")
                .file_type()
                .is_char_device()
        );
        file = "h";
    }
    rename(file, "i", RenameFlags::NOREPLACE).expect("the name is free");
}

#[test]
fn link_counts_follow_posix() {
    let Some(mount) = TestMount::new() else {
        return;
    };
    let links = |name: &str| {
        fs::metadata(mount.path(name))
            .expect("the file exists")
            .nlink()
    };
    let root = links("");
    for name in ["d", "d/a", "d/b"] {
        fs::create_dir(mount.path(name)).expect("folder was created");
    }
    assert_eq!((links(""), links("d"), links("d/a")), (root + 1, 4, 2));
    fs::rename(mount.path("d/b"), mount.path("b")).expect("the file is moved");
    assert_eq!((links(""), links("d")), (root + 2, 3));
    fs::remove_dir(mount.path("b")).expect("the folder is removed");
    assert_eq!(links(""), root + 1);
    fs::write(mount.path("f"), "x").expect("the file is written");
    fs::hard_link(mount.path("f"), mount.path("d/g")).expect("the link is created");
    assert_eq!((links("f"), links("d/g")), (2, 2));
    fs::write(mount.path("d/g"), "both").expect("the file is written");
    assert_eq!(
        fs::read_to_string(mount.path("f")).expect("the file is read"),
        "both"
    );
    fs::remove_file(mount.path("f")).expect("the file is removed");
    assert_eq!(links("d/g"), 1);
    let folder = errno(fs::hard_link(mount.path("d"), mount.path("e")));
    assert_eq!(folder, raw(Errno::PERM));
}

#[test]
fn hard_link_limit_matches_ext4() {
    let Some(mount) = TestMount::new() else {
        return;
    };
    let file = mount.path("f");
    fs::write(&file, "x").expect("the file is written");
    let node = mount.node_id("f");
    let name = |i: u32| Name::new(i.to_string()).expect("the name is valid");
    let links: Vec<_> = (2..65_000)
        .map(|i| Op::Link {
            node,
            parent: NodeId::ROOT,
            name: name(i),
        })
        .collect();
    mount.commit(&links);
    fs::hard_link(&file, mount.path("last")).expect("the link is created");
    assert_eq!(
        errno(fs::hard_link(&file, mount.path("more"))),
        raw(Errno::MLINK)
    );
    assert_eq!(
        fs::metadata(&file).expect("the file exists").nlink(),
        65_000
    );
}

#[test]
fn names_are_bytes_up_to_255() {
    let Some(mount) = TestMount::new() else {
        return;
    };
    let strange = mount
        .path("")
        .join(OsStr::from_bytes(b"\xff\xfe\x01 \n*?\\\""));
    fs::write(&strange, "x").expect("a name may have any bytes");
    let mut listed = fs::read_dir(mount.path(""))
        .expect("the folder is listed")
        .map(|e| e.expect("the entry is readable").path());
    assert_eq!(listed.next(), Some(strange));
    fs::write(mount.path(&"x".repeat(255)), "x").expect("a name may have 255 bytes");
    for name in ["x".repeat(256), format!("{}/y", "x".repeat(256))] {
        assert_eq!(
            errno(fs::metadata(mount.path(&name))),
            raw(Errno::NAMETOOLONG)
        );
        assert_eq!(
            errno(fs::write(mount.path(&name), "x")),
            raw(Errno::NAMETOOLONG)
        );
    }
    let target = "t".repeat(4095);
    symlink(&target, mount.path("long")).expect("symlink was created");
    assert_eq!(
        fs::read_link(mount.path("long"))
            .expect("the link is read")
            .as_os_str()
            .len(),
        4095
    );
}

#[test]
fn bad_symlinks_and_links_to_other_file_systems_fail() {
    let Some(mount) = TestMount::new() else {
        return;
    };
    symlink("b", mount.path("a")).expect("symlink was created");
    symlink("a", mount.path("b")).expect("symlink was created");
    assert_eq!(errno(fs::metadata(mount.path("a"))), raw(Errno::LOOP));
    symlink("none", mount.path("dangling")).expect("symlink was created");
    assert_eq!(
        errno(fs::metadata(mount.path("dangling"))),
        raw(Errno::NOENT)
    );
    assert_eq!(
        fs::symlink_metadata(mount.path("dangling"))
            .expect("the file exists")
            .len(),
        4
    );
    let outside = tempfile::tempdir().expect("the temporary folder is created");
    fs::write(mount.path("f"), "x").expect("the file is written");
    assert_eq!(
        errno(fs::rename(mount.path("f"), outside.path().join("f"))),
        raw(Errno::XDEV)
    );
    assert_eq!(
        errno(fs::hard_link(mount.path("f"), outside.path().join("f"))),
        raw(Errno::XDEV)
    );
    assert_eq!(errno(fs::read_dir(mount.path("f"))), raw(Errno::NOTDIR));
    assert_eq!(errno(fs::metadata(mount.path("f/x"))), raw(Errno::NOTDIR));
    assert_eq!(errno(fs::remove_dir(mount.path("f"))), raw(Errno::NOTDIR));
}

#[test]
fn special_files_work() {
    let Some(mount) = TestMount::new() else {
        return;
    };
    let fifo = mount.path("fifo");
    let null = mount.path("null");
    rustix::fs::mknodat(CWD, &fifo, FileType::Fifo, Mode::from_raw_mode(0o644), 0)
        .expect("node was created");
    let reader = {
        let fifo = fifo.clone();
        std::thread::spawn(move || fs::read_to_string(fifo).expect("the file is read"))
    };
    fs::write(&fifo, "through a pipe").expect("the file is written");
    assert_eq!(reader.join().expect("no panic"), "through a pipe");
    let socket = mount.path("socket");
    let listener = UnixListener::bind(&socket).expect("the socket is bound");
    let mut client = UnixStream::connect(&socket).expect("the server accepts");
    client.write_all(b"hi").expect("the data is sent");
    let mut bytes = [0; 2];
    listener
        .accept()
        .expect("the connection is accepted")
        .0
        .read_exact(&mut bytes)
        .expect("the data is received");
    assert!(
        fs::metadata(&socket)
            .expect("the file exists")
            .file_type()
            .is_socket()
    );
    if rustix::process::geteuid().is_root() {
        let device = rustix::fs::makedev(1, 3);
        rustix::fs::mknodat(
            CWD,
            &null,
            FileType::CharacterDevice,
            Mode::from_raw_mode(0o666),
            device,
        )
        .expect("node was created");
        let stat = fs::metadata(&null).expect("the file exists");
        assert!(stat.file_type().is_char_device() && stat.rdev() == device);
        let rejected = fs::write(&null, "swallowed").expect_err("a mount is nodev by default");
        assert_eq!(rejected.raw_os_error(), Some(libc::EACCES));
        let disk = rustix::fs::makedev(259, 300_000);
        let mode = Mode::from_raw_mode(0o600);
        rustix::fs::mknodat(CWD, mount.path("disk"), FileType::BlockDevice, mode, disk)
            .expect("node was created");
        assert_eq!(
            fs::metadata(mount.path("disk"))
                .expect("the file exists")
                .rdev(),
            disk
        );
    }
    let mode = Mode::from_raw_mode(0o640);
    rustix::fs::mknodat(CWD, mount.path("plain"), FileType::RegularFile, mode, 0)
        .expect("node was created");
    assert_eq!(
        fs::read(mount.path("plain")).expect("the file is read"),
        b""
    );
}

#[test]
fn removed_folder_still_supports_stat() {
    let Some(mount) = TestMount::new() else {
        return;
    };
    fs::create_dir(mount.path("d")).expect("folder was created");
    let folder = File::open(mount.path("d")).expect("the file opens");
    fs::remove_dir(mount.path("d")).expect("the folder is removed");
    assert_eq!(folder.metadata().expect("the file exists").nlink(), 0);
    let created = rustix::fs::openat(
        &folder,
        "f",
        rustix::fs::OFlags::CREATE,
        Mode::from_raw_mode(0o644),
    );
    assert_eq!(created.err(), Some(Errno::NOENT));
    assert_eq!(
        rustix::fs::statat(&folder, "..", AtFlags::empty())
            .map(|s| s.st_ino)
            .ok(),
        Some(1)
    );
    fs::write(mount.path("f"), "x").expect("the file is written");
    let path_only = rustix::fs::open(mount.path("f"), rustix::fs::OFlags::PATH, Mode::empty())
        .expect("the file opens");
    fs::remove_file(mount.path("f")).expect("the file is removed");
    assert_eq!(
        rustix::fs::fstat(&path_only)
            .expect("the file exists")
            .st_nlink,
        0
    );
}

#[test]
fn sticky_folder_prevents_removal_by_others() {
    let Some(mount) = TestMount::new() else {
        return;
    };
    if !crate::support::is_root() {
        return crate::support::skip("only root can act as several users");
    }
    let script = "mkdir sticky && chmod 1777 sticky && mkdir open && chmod 777 open";
    let output = std::process::Command::new("sh")
        .args(["-c", script])
        .current_dir(mount.path(""))
        .status();
    assert!(output.expect("sh runs").success());
    for folder in ["sticky", "open"] {
        fs::write(mount.path(&format!("{folder}/roots")), "x").expect("the file is written");
    }
    assert!(!as_nobody(&mount, "rm -f sticky/roots"));
    assert!(!as_nobody(&mount, "mv sticky/roots sticky/x"));
    assert!(as_nobody(
        &mount,
        "touch sticky/own && mv sticky/own sticky/own2 && rm sticky/own2"
    ));
    assert!(as_nobody(&mount, "rm -f open/roots"));
}
