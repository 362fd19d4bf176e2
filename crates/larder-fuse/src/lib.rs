//! Mounts a Larder drive into the local file system through FUSE.
//!
//! This crate is only an adapter between the kernel and `larder_drive::Mount`, which defines the
//! file system semantics. Start with [`spawn`], which mounts a drive with the given [`FuseOptions`]
//! and returns a [`FuseMount`] that unmounts on drop. A server that is not allowed to mount can
//! instead receive a [`PassedMount`] from root and call [`serve_passed`].
//!
//! Permissions are checked by the kernel or not at all (see [`FuseOptions::default_permissions`]).
//!
//! Request handlers follow two rules. The threads that read kernel requests must never block on
//! anything but the local disk. And a handler must not return ENOSYS for a supported operation,
//! because the kernel would stop sending it.
//!
//! See `docs/design/mounts.md`.
//!
//! # Example
//! ```rust
//! use larder_drive::Drive;
//! use larder_fuse::FuseOptions;
//! use std::path::Path;
//! use std::sync::Arc;
//!
//! fn serve(drive: &Arc<Drive>) -> larder_core::Result<()> {
//!     let options = FuseOptions::new("larder");
//!     let mount = larder_fuse::spawn(drive, Path::new("/mnt/larder"), &options)?;
//!
//!     // Block until someone runs `umount`, then save any remaining changes.
//!     mount.wait(None);
//!     mount.unmount()
//! }
//! ```

mod adapter;
mod attributes;
mod blocked_opens;
mod cache;
mod content;
mod dir_cursor;
mod errno;
mod listing;
mod local_users;
mod mount;
mod moved_nodes;
mod mover;
mod moves;
mod names;
mod operation;
mod owners;
mod procfs;
mod replies;
mod requests;
mod running_executables;
mod session;
mod stat;
mod threads;
mod trash;
mod trash_folders;
mod unlinked_inodes;
mod view;
mod views;
mod writers;
mod xattrs;

pub use local_users::LocalUsers;
pub use mount::attach::{is_available, may_mount};
pub use mount::bind::bind_mount;
pub use mount::mount_stack::{MAX_HIDDEN_ENTRIES, count_hidden_entries, is_abandoned};
pub use mount::mountinfo::{FS_TYPE, unescape_path};
pub use mount::passed_mount::{MountRequest, PassedMount, credentials};
pub use mount::supervisor::supervise;
pub use mount::write_protection::protect_mount_point;
pub use mover::{MountMove, ProjectMover};
pub use procfs::is_stopped;
pub use requests::{OperationCounts, RequestMetrics};
pub use session::{FuseMount, serve_passed, spawn};
pub use views::{MountContent, ProjectFolder, ProjectFolders};

use larder_core::{Node, NodeId};
use larder_drive::Drive;
use mount::{attach, mount_stack};
use std::sync::Arc;

/// Default number of threads that read kernel requests. With several threads, one that waits for
/// the disk does not block other requests. An idle thread costs only its stack.
pub const DEFAULT_THREADS: usize = 8;

/// The extended attribute through which users run commands, such as a restore, on a file or folder.
/// A thread sets the attribute to the command, and then reads the response back into a 64 KiB
/// buffer. Using an attribute makes the kernel check that the user has write access.
pub const COMMAND_XATTR: &str = "user.larder.command";

/// Runs a command on a file or folder and returns the response. The last argument is a callback
/// that tells whether the user may read a node. It is needed because the kernel has not checked the
/// permissions of nodes that the command finds in the history.
pub type FolderCommand = fn(&Drive, NodeId, &[u8], &dyn Fn(&Node) -> bool) -> Vec<u8>;

/// Supplies thumbnails for files that a desktop's thumbnailer may not download.
pub trait ThumbnailProvider: std::fmt::Debug + Send + Sync {
    /// Called before a thumbnailer of the mounting user learns that it may not open `file`. May
    /// block.
    fn provide(&self, file: NodeId);

    /// Like [`ThumbnailProvider::provide`], for Xfce's Tumbler, which deletes a file's thumbnails
    /// when it fails.
    fn provide_for_tumbler(self: Arc<Self>, file: NodeId);

    /// Called before a file manager lists a folder whose thumbnails it looks for only once. May
    /// block for a few seconds.
    fn provide_folder(&self, folder: NodeId);
}

/// The mount options.
#[derive(Clone, Debug)]
pub struct FuseOptions {
    /// The source string, shown verbatim in `/proc/mounts`.
    pub source: String,
    /// Who can enter the mount, subject to the usual permission checks.
    pub users: LocalUsers,
    /// Shows the stored owners, and has the kernel enforce owners, modes and ACLs. If false,
    /// everything appears to belong to the mounting user, and anyone with access to the mount may
    /// do whatever the drive allows.
    pub default_permissions: bool,
    /// Allows ID-mapped mounts of this mount. Requires `default_permissions` and Linux 6.12. The
    /// kernel then omits the user from requests, so the user is looked up in /proc.
    pub allow_idmap: bool,
    /// The mount is read-only.
    pub read_only: bool,
    /// Honors set-id bits and file capabilities, as on a local disk. Requires root. Safe only if
    /// everyone who can write to the drive is trusted with this machine.
    pub suid: bool,
    /// Honors device nodes. Requires root.
    pub dev: bool,
    /// Allows executing files from the mount.
    pub exec: bool,
    /// Allows mounting over a folder that is not empty, which hides its contents.
    pub nonempty: bool,
    /// If true, mounting succeeds only if it replaces a dead mount (one whose server process has
    /// died) that has the same source and was made by this user. The folder is held open, so it
    /// cannot be swapped in the meantime.
    pub replace_dead: bool,
    /// Makes every write durable before it returns.
    pub sync: bool,
    /// Starts a second instance of this binary as a supervisor, which aborts the connection if this
    /// process hangs after being killed. The binary must call [`supervise`] at startup.
    pub supervised: bool,
    /// The handler for user commands sent through [`COMMAND_XATTR`].
    pub command: Option<FolderCommand>,
    /// Supplies thumbnails for files that are not on this device.
    pub thumbnails: Option<Arc<dyn ThumbnailProvider>>,
    /// Number of threads that read kernel requests. At least 1.
    pub threads: usize,
    /// Request metrics, which several mounts may share.
    pub requests: Arc<RequestMetrics>,
    /// Is woken when the connection has closed, for example after umount(8).
    pub on_close: Option<std::task::Waker>,
}

impl FuseOptions {
    /// Returns the default options with this source.
    pub fn new(source: impl Into<String>) -> Self {
        Self {
            source: source.into(),
            ..Self::default()
        }
    }
}

impl Default for FuseOptions {
    /// Returns defaults for the current user, who alone can enter the mount. Files in the drive
    /// grant no privileges on this machine.
    fn default() -> Self {
        let source = "larder".to_owned();
        Self {
            source,
            users: LocalUsers::Mounter,
            default_permissions: true,
            on_close: None,
            allow_idmap: false,
            read_only: false,
            suid: false,
            dev: false,
            exec: true,
            nonempty: false,
            replace_dead: false,
            sync: false,
            supervised: false,
            command: None,
            thumbnails: None,
            threads: DEFAULT_THREADS,
            requests: Arc::default(),
        }
    }
}

/// Changes the options of an existing mount, except `users` and `sync`. Requires root.
///
/// # Errors
/// `Denied` without root, or if this user did not mount `options.source` there; `Locked` if the
/// mount would become read-only while files are open for writing; other errors from mount(2).
pub fn remount(mountpoint: &std::path::Path, options: &FuseOptions) -> larder_core::Result<()> {
    attach::remount(mountpoint, options)
}

/// Unmounts a mount that another process serves. A busy mount is detached, so it disappears
/// immediately and is released when its last user is done. Also removes any dead mounts stacked
/// underneath.
///
/// # Errors
/// `Denied`; errors from umount(2).
pub fn unmount(mountpoint: &std::path::Path) -> larder_core::Result<()> {
    match attach::unmount(mountpoint) {
        Err(error) if error.kind() == larder_core::ErrorKind::Conflict => {
            attach::unmount_lazily(mountpoint)?
        }
        result => result?,
    }
    mount_stack::remove_dead_mounts(mountpoint);
    Ok(())
}
