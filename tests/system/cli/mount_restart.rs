//! Tests that all POSIX file types and attributes in a mount survive when the server is killed and
//! restarted, with or without its index.

use crate::support::server::TestEnv;
use crate::support::{is_root, missing_requirement, skip};
use rustix::fs::{CWD, FileType, Mode, Timespec, Timestamps, XattrFlags};
use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::{self, File, Permissions};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt, chown, symlink};
use std::os::unix::net::UnixListener;
use std::path::Path;

/// Offset of the second data region in the sparse file.
const FAR_OFFSET: u64 = 300 << 20;

/// Creates one file of each kind.
fn create_files(root: &Path) {
    let path = |name: &str| root.join(name);
    let set_mode = |name, bits| {
        fs::set_permissions(path(name), Permissions::from_mode(bits)).expect("mode was changed")
    };
    fs::write(path("program"), "#!/bin/sh\n").expect("the file is written");
    fs::hard_link(path("program"), path("program, too")).expect("the link is created");
    fs::create_dir_all(path("team/deep")).expect("folder was created");
    fs::write(
        root.join(OsStr::from_bytes(b"team/no \xff\xfe text\n")),
        "bytes",
    )
    .expect("the file is written");
    symlink(OsStr::from_bytes(b"nowhere \xff"), path("link")).expect("the link is created");
    let sparse = File::create(path("sparse")).expect("file was created");
    sparse
        .write_all_at(b"near", 0)
        .and_then(|()| sparse.write_all_at(b"far", FAR_OFFSET))
        .expect("the data is written");
    drop(sparse);
    drop(UnixListener::bind(path("socket")).expect("the socket is bound"));
    rustix::fs::mknodat(
        CWD,
        path("fifo"),
        FileType::Fifo,
        Mode::from_raw_mode(0o620),
        0,
    )
    .expect("node was created");
    if is_root() {
        let null = rustix::fs::makedev(1, 3);
        let mode = Mode::from_raw_mode(0o666);
        rustix::fs::mknodat(CWD, path("null"), FileType::CharacterDevice, mode, null)
            .expect("node was created");
        chown(path("program"), Some(65_534), Some(1)).expect("owner was changed");
        rustix::fs::setxattr(path("program"), "trusted.t", &[0, 255], XattrFlags::empty())
            .expect("attribute was set");
    }
    for (name, value) in [("user.empty", Vec::new()), ("user.long", vec![7; 60_000])] {
        rustix::fs::setxattr(path("program"), name, &value, XattrFlags::empty())
            .expect("attribute was set");
    }
    set_mode("program", 0o6751);
    set_mode("team", 0o3775);
    let old = Timespec {
        tv_sec: -86_400,
        tv_nsec: 123_456_789,
    };
    let times = Timestamps {
        last_access: old,
        last_modification: old,
    };
    rustix::fs::utimensat(CWD, path("team/deep"), &times, rustix::fs::AtFlags::empty())
        .expect("times were set");
}

fn xattrs(path: &Path) -> BTreeMap<Vec<u8>, Vec<u8>> {
    let mut names = vec![0; 4096];
    let length = rustix::fs::llistxattr(path, &mut names[..]).expect("the attributes are listed");
    let names = names[..length]
        .split(|byte| *byte == 0)
        .filter(|name| !name.is_empty());
    let value = |name: &[u8]| {
        let mut value = vec![0; 70_000];
        let length = rustix::fs::lgetxattr(path, name, &mut value[..]).expect("file type is known");
        value.truncate(length);
        value
    };
    names.map(|name| (name.to_vec(), value(name))).collect()
}

/// Returns all metadata of `path` except the access time, along with the first and last 100 bytes
/// of its content.
fn snapshot_entry(path: &Path) -> String {
    let stat = fs::symlink_metadata(path).expect("the file exists");
    let numbers = [
        stat.ino(),
        stat.nlink(),
        stat.rdev(),
        stat.size(),
        stat.blocks(),
    ];
    let mode = stat.mode();
    let owner = [stat.uid(), stat.gid()];
    let times = [
        stat.mtime(),
        stat.mtime_nsec(),
        stat.ctime(),
        stat.ctime_nsec(),
    ];
    let target = fs::read_link(path).ok();
    let content = stat.is_file().then(|| {
        let file = File::open(path).expect("the file opens");
        let end = stat.size().min(100);
        [0, stat.size() - end].map(|offset| {
            let mut bytes = vec![0; end as usize];
            file.read_exact_at(&mut bytes, offset)
                .expect("the data is read");
            bytes
        })
    });
    format!(
        "{numbers:?} {mode:o} {owner:?} {times:?} {target:?} {content:?} {:?}",
        xattrs(path)
    )
}

/// Returns a snapshot of every entry under `root`, keyed by path.
fn snapshot_tree(root: &Path) -> BTreeMap<Vec<u8>, String> {
    let mut found = BTreeMap::new();
    let mut pending = vec![root.to_path_buf()];
    while let Some(path) = pending.pop() {
        found.insert(path.as_os_str().as_bytes().to_vec(), snapshot_entry(&path));
        if fs::symlink_metadata(&path)
            .expect("the file exists")
            .is_dir()
        {
            pending.extend(
                fs::read_dir(&path)
                    .expect("the folder is listed")
                    .map(|entry| entry.expect("the entry is readable").path()),
            );
        }
    }
    found
}

#[test]
fn all_attributes_survive_a_killed_server_and_a_lost_index() {
    if let Some(reason) = missing_requirement(true, &["fusermount3"]) {
        return skip(&reason);
    }
    let env = TestEnv::new().with_mount(300);
    let server = env.start();
    create_files(&env.project_root());
    let before = snapshot_tree(&env.project_root());
    assert!(before.len() >= 10, "{:?}", before.keys());
    server.kill();
    for index in ["kept", "deleted"] {
        if index == "deleted" {
            fs::remove_dir_all(env.data_dir().join("index")).expect("the index is deleted");
        }
        let server = env.start();
        let found = snapshot_tree(&env.project_root());
        for (path, expected) in &before {
            let shown = String::from_utf8_lossy(path);
            assert_eq!(found.get(path), Some(expected), "{shown}, index {index}");
        }
        assert_eq!(found.len(), before.len(), "index {index}");
        server.kill();
    }
    env.assert_no_panic();
}
