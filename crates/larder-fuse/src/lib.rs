//! Mounts a drive into the local file system through FUSE.
//!
//! This crate is an adapter only. `larder_drive::Mount` defines the semantics. The kernel checks permissions,
//! or no one does, see [`FuseOptions::default_permissions`]. The threads that take requests must never wait
//! for anything but the local disk, and an answer must never be ENOSYS if the kernel would then stop sending
//! the operation. [`spawn`] mounts; [`FuseMount`] represents the mount while it exists.
//!
//! See `docs/design/mounts.md`.

mod adapter;
mod attributes;
mod cache;
mod content;
mod dir_cursor;
mod errno;
mod listing;
mod mount;
mod mounted;
mod names;
mod operation;
mod owners;
mod procfs;
mod replies;
mod requests;
mod running_executables;
mod stat;
mod threads;
mod unlinked_inodes;
mod view;
mod xattrs;

pub use mount::attach::{is_available, may_mount};
pub use mount::further::mount_also;
pub use mount::mount_stack::{HIDDEN_MAX, cover, hidden_below, is_abandoned, is_cover, mount_point};
pub use mount::mountinfo::{KIND, listed_path};
pub use mount::passed_mount::{MountRequest, PassedMount, peer};
pub use mount::supervisor::supervise;
pub use mounted::{FuseMount, serve_passed, spawn};
pub use procfs::is_stopped;
pub use requests::{OperationCounts, Requests};

use larder_core::{Node, NodeId};
use larder_drive::Drive;
use mount::{attach, mount_stack};
use std::sync::Arc;

/// The number of threads that take requests. A thread that waits for the disk does not hold up requests while
/// others are free. An idle thread costs only its stack.
pub const THREADS: usize = 8;

/// The attribute of a file or folder through which users run commands about it, such as a restore. A thread
/// sets it to the command, and then reads the answer, with room for 64 KiB. So the kernel checks that the
/// user may write there.
pub const COMMAND: &str = "user.larder.command";

/// Carries out a command about a file or folder, and returns its answer. The last argument returns true
/// for nodes that the user may read: the kernel has not checked those that the command finds in the history.
pub type FolderCommand = fn(&Drive, NodeId, &[u8], &dyn Fn(&Node) -> bool) -> Vec<u8>;

/// The mount options.
#[derive(Clone, Debug)]
pub struct FuseOptions {
    /// The source that `/proc/mounts` shows, unchanged.
    pub source: String,
    /// Other users than the one who mounts have access, too, with the usual permission checks. A user other
    /// than root needs `user_allow_other` in /etc/fuse.conf.
    pub allow_other: bool,
    /// The mount shows who owns a file, and the kernel checks owners, modes and access control lists.
    /// Otherwise, everything belongs to the user who mounts, and everyone with access to the mount may do
    /// whatever the drive accepts.
    pub default_permissions: bool,
    /// ID-mapped mounts can be made of this one, with `default_permissions` and since Linux 6.12. The kernel
    /// then no longer names the user of a request, who is looked up in /proc.
    pub allow_idmap: bool,
    /// The mount is read-only.
    pub read_only: bool,
    /// Set-id bits and file capabilities take effect, as on a local disk. Requires root. Safe only if
    /// everyone who may write to the drive is trusted with this machine.
    pub suid: bool,
    /// Device nodes take effect. Requires root.
    pub dev: bool,
    /// Programs can be executed from the mount.
    pub exec: bool,
    /// The mount may hide the content of a folder that is not empty. Otherwise the folder must be empty.
    pub nonempty: bool,
    /// Mounts only over a mount of the same source that this user made and whose server died. The folder is
    /// held open, so that it cannot be swapped for another one in the meantime.
    pub again: bool,
    /// Each write is durable before it returns.
    pub sync: bool,
    /// Starts this program once more, to end the connection if this process is killed and hangs. Only for a
    /// program that calls [`supervise`] first.
    pub supervised: bool,
    /// Carries out the commands of users about what they may change, see [`COMMAND`].
    pub command: Option<FolderCommand>,
    /// The number of threads that take requests, at least 1.
    pub threads: usize,
    /// Counts the requests. Several mounts may share it.
    pub requests: Arc<Requests>,
}

impl FuseOptions {
    /// Returns the default options with this source.
    pub fn new(source: impl Into<String>) -> Self {
        Self { source: source.into(), ..Self::default() }
    }
}

impl Default for FuseOptions {
    /// Returns the options that suit the user who mounts: root shares the mount with other users. Files in
    /// the drive grant no privileges on this machine.
    fn default() -> Self {
        let root = rustix::process::geteuid().is_root();
        let source = "larder".to_owned();
        Self {
            source,
            allow_other: root,
            default_permissions: true,
            allow_idmap: false,
            read_only: false,
            suid: false,
            dev: false,
            exec: true,
            nonempty: false,
            again: false,
            sync: false,
            supervised: false,
            command: None,
            threads: THREADS,
            requests: Arc::default(),
        }
    }
}

/// Changes the options of an existing mount, except `allow_other` and `sync`. Requires root.
///
/// # Errors
/// `Denied` without root, or if this user did not mount `options.source` there; `Locked` if the mount becomes
/// read-only while files are open for writing; other errors of mount(2).
pub fn remount(mountpoint: &std::path::Path, options: &FuseOptions) -> larder_core::Result<()> {
    attach::remount(mountpoint, options)
}

/// Unmounts a mount of another process. If the mount is in use, it is detached: it disappears at once and
/// ends with its last user. Also unmounts dead mounts below it.
///
/// # Errors
/// `Denied`, and errors of umount(2).
pub fn unmount(mountpoint: &std::path::Path) -> larder_core::Result<()> {
    match attach::unmount(mountpoint, false) {
        Err(error) if error.kind() == larder_core::ErrorKind::Conflict => attach::unmount(mountpoint, true)?,
        done => done?,
    }
    mount_stack::sweep(mountpoint);
    Ok(())
}
