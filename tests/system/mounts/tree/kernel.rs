//! Makes system calls on a mounted drive, each relative to descriptors of folders.

use super::frontend::{Frontend, NodeStat};
use crate::support::mount::TestMount;
use larder_core::{ErrorKind, Name, NodeKind};
use larder_testkit::tree_model::{Inode, Location, Op, RenameMode};
use rustix::fs::{self, AtFlags, CWD, FileType, Mode, OFlags, Stat};
use rustix::io::Errno;
use std::collections::BTreeMap;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};

/// Flags for a descriptor that needs no permission, and that can also refer to a symlink itself.
const PATH_FLAGS: OFlags = OFlags::PATH.union(OFlags::NOFOLLOW).union(OFlags::CLOEXEC);
const NEW_FILE: OFlags = OFlags::CREATE
    .union(OFlags::EXCL)
    .union(OFlags::WRONLY)
    .union(OFlags::CLOEXEC);
const LIST: OFlags = OFlags::RDONLY
    .union(OFlags::DIRECTORY)
    .union(OFlags::CLOEXEC);
/// How many times to refresh the kernel's link count and retry a failed link.
const MAX_LINK_RETRIES: usize = 5;

fn error_kind(errno: Errno) -> ErrorKind {
    match errno {
        Errno::NOENT => ErrorKind::NotFound,
        Errno::EXIST => ErrorKind::Exists,
        Errno::NOTDIR => ErrorKind::NotADirectory,
        Errno::ISDIR => ErrorKind::IsADirectory,
        Errno::NOTEMPTY => ErrorKind::NotEmpty,
        Errno::INVAL => ErrorKind::Invalid,
        Errno::PERM | Errno::ACCESS => ErrorKind::Denied,
        Errno::STALE => ErrorKind::Conflict,
        Errno::BUSY => ErrorKind::Locked,
        other => panic!("unexpected error: {other}"),
    }
}

fn node_stat(stat: &Stat) -> NodeStat {
    let kind = match FileType::from_raw_mode(stat.st_mode) {
        FileType::RegularFile => NodeKind::File,
        FileType::Directory => NodeKind::Folder,
        FileType::Symlink => NodeKind::Symlink,
        FileType::Fifo => NodeKind::Fifo,
        other => panic!("unexpected type {other:?}"),
    };
    NodeStat {
        number: stat.st_ino,
        kind,
        nlink: stat.st_nlink as u32,
        size_bytes: stat.st_size as u64,
    }
}

/// Creates a node. A file is also written and closed. Returns the inode number only for a file.
fn make(folder: &OwnedFd, name: &[u8], inode: &Inode) -> Result<Option<u64>, Errno> {
    let mode = Mode::RWXU;
    match inode.kind {
        NodeKind::File => {
            let file = fs::openat(folder, name, NEW_FILE, mode)?;
            let number = fs::fstat(&file)?.st_ino;
            rustix::io::write(&file, &inode.bytes)?;
            return Ok(Some(number));
        }
        NodeKind::Folder => fs::mkdirat(folder, name, mode)?,
        NodeKind::Symlink => fs::symlinkat("target", folder, name)?,
        _ => fs::mknodat(folder, name, FileType::Fifo, mode, 0)?,
    }
    Ok(None)
}

/// Creates a hard link through a descriptor. A path would not do: resolving it and creating the
/// name are two separate steps.
///
/// The kernel refuses to link a file if its own count of the file's names is zero. That count can
/// be one too low, if one name is looked up while another is removed: the reply to the lookup
/// already excludes the removed name, and fuse_entry_unlinked decrements the count once more.
/// Measured: 1,744 of 20,000 links failed right after two such calls. So this function refreshes
/// the count with fstat, and tries again. Other threads may lower the count again meanwhile.
fn link(node: &OwnedFd, folder: BorrowedFd<'_>, name: &[u8]) -> Result<(), Errno> {
    let path = format!("/proc/self/fd/{}", node.as_raw_fd());
    let link = || fs::linkat(CWD, &path, folder, name, AtFlags::SYMLINK_FOLLOW);
    for _ in 0..MAX_LINK_RETRIES {
        match link() {
            Err(Errno::NOENT) => _ = fs::fstat(node)?,
            result => return result,
        }
    }
    link()
}

impl Frontend for TestMount {
    type Handle = OwnedFd;

    fn new_folder(&self) -> OwnedFd {
        let root = fs::open(self.path(""), PATH_FLAGS, Mode::empty()).expect("the mount opens");
        let name = format!(
            "history {}",
            fs::fstat(&root).expect("fstat(2) succeeds").st_nlink
        );
        fs::mkdirat(&root, &name, Mode::RWXU).expect("folder was created");
        fs::openat(&root, &name, PATH_FLAGS, Mode::empty()).expect("the new folder opens")
    }

    fn open(&self, folder: &OwnedFd, name: &Name) -> OwnedFd {
        fs::openat(folder, name.as_bytes(), PATH_FLAGS, Mode::empty()).expect("the name exists")
    }

    fn stat(&self, node: &OwnedFd) -> NodeStat {
        node_stat(&fs::fstat(node).expect("fstat(2) succeeds"))
    }

    fn names(&self, folder: &OwnedFd) -> BTreeMap<Name, u64> {
        let listed = fs::openat(folder, ".", LIST, Mode::empty()).expect("the folder opens");
        let entries = fs::Dir::new(listed)
            .expect("it is listed")
            .map(|entry| entry.expect("it is readable"));
        let children =
            entries.filter(|entry| !matches!(entry.file_name().to_bytes(), b"." | b".."));
        children
            .map(|entry| {
                (
                    Name::new(entry.file_name().to_bytes()).expect("the name is valid"),
                    entry.ino(),
                )
            })
            .collect()
    }

    fn call(&self, handles: &BTreeMap<u64, OwnedFd>, op: &Op) -> Result<Option<u64>, ErrorKind> {
        let at = |(folder, name): &Location| (handles[folder].as_fd(), name.as_bytes().to_vec());
        let result = match op {
            Op::Create((folder, name), inode) => make(&handles[folder], name.as_bytes(), inode),
            Op::Link(id, to) => {
                let (folder, name) = at(to);
                link(&handles[id], folder, &name).map(|()| None)
            }
            Op::Unlink(location) | Op::Rmdir(location) => {
                let (folder, name) = at(location);
                let is_rmdir = matches!(op, Op::Rmdir(_));
                let flags = if is_rmdir {
                    AtFlags::REMOVEDIR
                } else {
                    AtFlags::empty()
                };
                fs::unlinkat(folder, name, flags).map(|()| None)
            }
            Op::Rename(from, to, mode) => {
                let (from, old) = at(from);
                let (to, new) = at(to);
                let flags = match mode {
                    RenameMode::Replace => fs::RenameFlags::empty(),
                    RenameMode::NoReplace => fs::RenameFlags::NOREPLACE,
                    RenameMode::Exchange => fs::RenameFlags::EXCHANGE,
                };
                fs::renameat_with(from, old, to, new, flags).map(|()| None)
            }
            Op::Lookup(location) => {
                let (folder, name) = at(location);
                fs::statat(folder, name, AtFlags::SYMLINK_NOFOLLOW).map(|stat| Some(stat.st_ino))
            }
        };
        result.map_err(error_kind)
    }
}
