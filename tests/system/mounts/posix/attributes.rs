//! Tests permissions, owners, set-id bits and times.

use super::{as_nobody, errno, raw};
use crate::support::mount::{TIME_LIMIT_S, TestMount};
use crate::support::{is_root, skip};
use rustix::fs::{AtFlags, CWD, FileType, Mode, Timespec, Timestamps};
use rustix::io::Errno;
use std::fs::{self, File, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::time::{Duration, UNIX_EPOCH};

const OMIT: i64 = rustix::fs::UTIME_OMIT;
const NOW: i64 = rustix::fs::UTIME_NOW;

fn set_mode(mount: &TestMount, name: &str, mode: u32) {
    fs::set_permissions(mount.path(name), Permissions::from_mode(mode))
        .expect("the mode is changed");
}

fn mode(mount: &TestMount, name: &str) -> u32 {
    fs::metadata(mount.path(name))
        .expect("the file exists")
        .mode()
        & 0o7777
}

fn time(tv_sec: i64, tv_nsec: i64) -> Timespec {
    Timespec { tv_sec, tv_nsec }
}

#[test]
fn permissions_apply_to_users() {
    let Some(mount) = TestMount::new() else {
        return;
    };
    if !is_root() {
        return skip("only root can act as several users");
    }
    fs::write(mount.path("secret"), "x").expect("the file is written");
    fs::create_dir(mount.path("closed")).expect("folder was created");
    fs::create_dir(mount.path("listed")).expect("folder was created");
    fs::write(mount.path("listed/f"), "x").expect("the file is written");
    for (name, bits) in [("secret", 0o600), ("closed", 0o700), ("listed", 0o744)] {
        set_mode(&mount, name, bits);
    }
    assert!(!as_nobody(&mount, "cat secret"));
    assert!(!as_nobody(&mount, "ls closed"));
    assert!(!as_nobody(&mount, "touch closed/f"));
    assert!(as_nobody(&mount, "ls listed"));
    assert!(!as_nobody(&mount, "cat listed/f"));
    assert!(!as_nobody(&mount, "chmod 777 secret"));
    assert!(!as_nobody(&mount, "touch listed/g"));
    assert!(as_nobody(
        &mount,
        "echo own > own && chmod 600 own && cat own"
    ));
    assert!(!as_nobody(&mount, "chown 0 own"));
    let stat = fs::metadata(mount.path("own")).expect("the file exists");
    assert_eq!((stat.uid(), stat.gid()), (65_534, 65_534));
    chown(mount.path("secret"), Some(65_534), None).expect("owner was changed");
    assert!(as_nobody(&mount, "cat secret"));
}

#[test]
fn write_and_chown_clear_set_id_bits() {
    let Some(mount) = TestMount::new() else {
        return;
    };
    if !is_root() {
        return skip("only root can act as several users");
    }
    // If the group execute bit is not set, root and members of the file's group keep the set-gid
    // bit.
    let nobody = 65_534;
    for (name, group, bits, after_write, after_chown) in [
        ("x", 0, 0o6777, 0o777, 0o777),
        ("of others", 0, 0o2666, 0o666, 0o2666),
        ("of the group", nobody, 0o2666, 0o2666, 0o2666),
    ] {
        fs::write(mount.path(name), "x").expect("the file is written");
        chown(mount.path(name), None, Some(group)).expect("the owner is changed");
        set_mode(&mount, name, bits);
        fs::write(mount.path(name), "by root").expect("the file is written");
        assert_eq!(mode(&mount, name), bits, "root keeps the bits");
        for change in [
            "echo more >>",
            "truncate -s 1",
            "fallocate -l 9",
            "fallocate -p -l 9",
            ": >",
        ] {
            set_mode(&mount, name, bits);
            assert!(as_nobody(&mount, &format!("{change} '{name}'")));
            assert_eq!(mode(&mount, name), after_write, "{name}: {change}");
        }
        set_mode(&mount, name, bits);
        chown(mount.path(name), Some(1), Some(1)).expect("the owner is changed");
        assert_eq!(mode(&mount, name), after_chown, "{name} has a new owner");
    }
    rustix::fs::mknodat(
        CWD,
        mount.path("pipe"),
        FileType::Fifo,
        Mode::from_raw_mode(0o644),
        0,
    )
    .expect("the pipe is made");
    set_mode(&mount, "pipe", 0o6755);
    chown(mount.path("pipe"), Some(1), Some(1)).expect("the owner is changed");
    assert_eq!(
        mode(&mount, "pipe"),
        0o755,
        "special files lose the bits too"
    );
    set_mode(&mount, "x", 0o6755);
    fs::create_dir(mount.path("d")).expect("folder was created");
    set_mode(&mount, "d", 0o6777);
    chown(mount.path("d"), Some(1), Some(1)).expect("the owner is changed");
    assert_eq!(mode(&mount, "d"), 0o6777, "folders keep the bits");
}

#[test]
fn set_gid_folders_pass_on_their_group() {
    let Some(mount) = TestMount::new() else {
        return;
    };
    if !is_root() {
        return skip("only root can act as several users");
    }
    fs::create_dir(mount.path("team")).expect("folder was created");
    chown(mount.path("team"), None, Some(1)).expect("the owner is changed");
    set_mode(&mount, "team", 0o2777);
    assert!(as_nobody(
        &mount,
        "touch team/f && mkdir team/d && mkfifo team/p && ln -s x team/l"
    ));
    for name in ["team/f", "team/d", "team/p", "team/l"] {
        assert_eq!(
            fs::symlink_metadata(mount.path(name))
                .expect("the file exists")
                .gid(),
            1,
            "{name}"
        );
    }
    assert_eq!(mode(&mount, "team/d") & 0o2000, 0o2000);
    assert!(as_nobody(&mount, "chmod 2755 team/f"));
    assert_eq!(
        mode(&mount, "team/f"),
        0o755,
        "set-gid was kept for a group without the caller"
    );
}

#[test]
fn times_are_kept_to_the_nanosecond() {
    let Some(mount) = TestMount::new() else {
        return;
    };
    let path = mount.path("f");
    fs::write(&path, "x").expect("the file is written");
    let set = |last_access, last_modification| {
        let times = Timestamps {
            last_access,
            last_modification,
        };
        rustix::fs::utimensat(CWD, &path, &times, AtFlags::empty()).expect("times were set");
        let stat = fs::metadata(&path).expect("the file exists");
        (
            (stat.atime(), stat.atime_nsec()),
            (stat.mtime(), stat.mtime_nsec()),
        )
    };
    for timestamp in [
        (1_000_000_000, 123_456_789),
        (-1, 999_999_999),
        (-1_000_000, 1),
        (0, 0),
        (4_294_967_296, 7),
    ] {
        assert_eq!(
            set(
                time(timestamp.0, timestamp.1),
                time(timestamp.0, timestamp.1)
            ),
            (timestamp, timestamp)
        );
    }
    assert_eq!(set(time(5, 6), time(0, OMIT)), ((5, 6), (4_294_967_296, 7)));
    let (access, modification) = set(time(0, OMIT), time(0, NOW));
    assert!(access == (5, 6) && modification.0 > 1_600_000_000);
}

#[test]
fn operations_update_the_times() {
    let Some(mount) = TestMount::new() else {
        return;
    };
    let path = mount.path("f");
    let stat = |name: &str| fs::metadata(mount.path(name)).expect("the file exists");
    fs::write(&path, "x").expect("the file is written");
    let old = Timestamps {
        last_access: time(100, 0),
        last_modification: time(100, 0),
    };
    let backdate = |name: &str| {
        rustix::fs::utimensat(CWD, mount.path(name), &old, AtFlags::empty())
            .expect("times were set")
    };
    backdate("f");
    let before = stat("f");
    set_mode(&mount, "f", 0o600);
    assert_eq!(stat("f").mtime(), 100);
    assert!((stat("f").ctime(), stat("f").ctime_nsec()) > (before.ctime(), before.ctime_nsec()));
    let file = File::options()
        .write(true)
        .open(&path)
        .expect("the file opens");
    std::os::unix::fs::FileExt::write_all_at(&file, b"y", 0).expect("the data is written");
    assert!(file.metadata().expect("the file exists").mtime() > 100);
    drop(file);
    backdate("");
    fs::write(mount.path("g"), "x").expect("the file is written");
    assert!(stat("").mtime() > 100, "after creating an entry");
    backdate("");
    fs::remove_file(mount.path("g")).expect("the file is removed");
    assert!(stat("").mtime() > 100, "after removing an entry");
    backdate("");
    fs::write(&path, "z").expect("the file is written");
    assert_eq!(
        stat("").mtime(),
        100,
        "writing a file does not change its folder"
    );
    backdate("f");
    drop(File::create(&path).expect("the file is emptied"));
    assert!(stat("f").mtime() > 100, "emptied");
}

#[test]
fn explicit_times_survive_the_last_close() {
    let Some(mount) = TestMount::new() else {
        return;
    };
    let path = mount.path("f");
    let file = File::create(&path).expect("file was created");
    std::os::unix::fs::FileExt::write_all_at(&file, b"content", 0).expect("the data is written");
    let times = Timestamps {
        last_access: time(1000, 5),
        last_modification: time(2000, 6),
    };
    rustix::fs::futimens(&file, &times).expect("times were set");
    file.set_permissions(Permissions::from_mode(0o751))
        .expect("the mode is changed");
    drop(file);
    let stat = fs::metadata(&path).expect("the file exists");
    assert_eq!(
        (stat.mtime(), stat.mtime_nsec(), stat.mode() & 0o7777),
        (2000, 6, 0o751)
    );
    assert_eq!(
        mount
            .drive()
            .node(mount.node_id("f"))
            .expect("the file is committed")
            .mtime
            .secs(),
        2000
    );
}

/// Returns true if the kernel asks FUSE file systems for birth times. This requires FUSE_STATX,
/// which was added in Linux 6.6.
fn kernel_supports_birth_times() -> bool {
    let release = fs::read_to_string("/proc/sys/kernel/osrelease").expect("the version is read");
    release
        .split('.')
        .take(2)
        .map(|number| number.parse().unwrap_or(0_u32))
        .ge([6, 6])
}

#[test]
fn a_file_keeps_its_birth_time() {
    let Some(mount) = TestMount::new() else {
        return;
    };
    if !kernel_supports_birth_times() {
        return skip("the kernel does not support birth times on FUSE");
    }
    let birth_time = |name: &str| {
        fs::metadata(mount.path(name))
            .expect("the file exists")
            .created()
            .expect("the file has a birth time")
    };
    fs::write(mount.path("f"), "x").expect("the file is written");
    let first = birth_time("f");
    let stored = mount
        .drive()
        .node(mount.node_id("f"))
        .expect("the file is committed")
        .btime;
    let nanos = u64::try_from(stored.0).expect("the time is after 1970");
    assert_eq!(first, UNIX_EPOCH + Duration::from_nanos(nanos));
    fs::write(mount.path("f"), "more").expect("the file is written");
    fs::rename(mount.path("f"), mount.path("g")).expect("the file is renamed");
    assert_eq!(birth_time("g"), first);
}

#[test]
fn a_read_only_mount_rejects_changes() {
    let Some(mount) = TestMount::with_options(TIME_LIMIT_S, |options| options.read_only = true)
    else {
        return;
    };
    mount.upload("f", b"x");
    assert_eq!(fs::read(mount.path("f")).expect("the file is read"), b"x");
    assert_eq!(errno(fs::write(mount.path("g"), "x")), raw(Errno::ROFS));
    assert_eq!(errno(fs::remove_file(mount.path("f"))), raw(Errno::ROFS));
}
