//! The state shared by all requests of a mount. `names`, `content`, `attributes`, `listing` and
//! `xattrs` implement the request handlers as methods on `View`.

use crate::cache::invalidator::Invalidator;
use crate::dir_cursor::OpenFolders;
use crate::errno::{Failure, FuseResult};
use crate::owners::Owners;
use crate::requests::RequestMetrics;
use crate::running_executables::RunningExecutables;
use crate::stat::to_file_attr;
use crate::threads::blocking_pool::{self, BlockingPool};
use crate::unlinked_inodes::UnlinkedInodes;
use crate::{FolderCommand, FuseOptions, ThumbnailProvider};
use fuser::{FileAttr, INodeNo};
use larder_core::{Error, ErrorKind, Node, NodeId};
use larder_drive::{Drive, Inode, InodeTarget, Mount, privileges};
use parking_lot::Mutex;
use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// A command that a user has sent to a folder.
pub(crate) struct SentCommand {
    pub(crate) folder: u64,
    pub(crate) command: Vec<u8>,
}

/// A mounted drive plus its FUSE-specific state.
pub(crate) struct View {
    pub(crate) drive: Arc<Drive>,
    pub(crate) mount: Mount,
    pub(crate) folders: OpenFolders,
    pub(crate) unlinked_inodes: UnlinkedInodes,
    pub(crate) invalidator: Arc<Invalidator>,
    /// The threads for requests about names that may wait for a server.
    pub(crate) names_pool: Arc<BlockingPool>,
    /// The threads for requests about content that may wait for another machine.
    pub(crate) content_pool: Arc<BlockingPool>,
    pub(crate) running_executables: RunningExecutables,
    /// Threads whose last open was rejected because the content had been replaced.
    pub(crate) rejected_threads: Mutex<HashSet<u32>>,
    pub(crate) requests: Arc<RequestMetrics>,
    /// True if this process had to abort the connection but lacked permission. Requests then fail
    /// as if the connection had been aborted.
    pub(crate) is_disconnected: Arc<AtomicBool>,
    pub(crate) owners: Owners,
    /// See [`FuseOptions::allow_idmap`].
    pub(crate) allows_idmap: bool,
    /// The handler for user commands.
    pub(crate) command: Option<FolderCommand>,
    pub(crate) thumbnails: Option<Arc<dyn ThumbnailProvider>>,
    /// Commands whose responses have not been read yet, keyed by uid and thread.
    pub(crate) commands: Mutex<BTreeMap<(u32, u32), SentCommand>>,
    /// True once a file with set-id bits or capabilities was found. Until then, writes need not
    /// check for them.
    has_privileges: AtomicBool,
}

impl View {
    /// Creates the state of a mount of `drive`.
    pub(crate) fn new(drive: Arc<Drive>, options: &FuseOptions) -> Self {
        let mut mount = drive.mount();
        mount.start_autosaving();
        let invalidator = Arc::new(Invalidator::new(mount.number()));
        Self {
            drive,
            mount,
            folders: OpenFolders::default(),
            unlinked_inodes: UnlinkedInodes::default(),
            invalidator,
            names_pool: BlockingPool::new(blocking_pool::MAX_NAME_THREADS),
            content_pool: BlockingPool::new(blocking_pool::MAX_CONTENT_THREADS),
            running_executables: RunningExecutables::default(),
            rejected_threads: Mutex::default(),
            requests: options.requests.clone(),
            is_disconnected: Arc::default(),
            owners: Owners::from_options(options),
            allows_idmap: options.allow_idmap,
            command: options.command,
            thumbnails: options.thumbnails.clone(),
            commands: Mutex::default(),
            has_privileges: AtomicBool::new(false),
        }
    }

    /// Returns true if some of the drive's data may be on other machines. On a server, this becomes
    /// true once the project has device-hosted content.
    pub(crate) fn may_fetch(&self) -> bool {
        self.drive.is_remote() || self.drive.hosted().is_enabled()
    }

    /// Returns the attributes of `node`, to be sent to the kernel.
    pub(crate) fn attr(&self, node: &Node) -> FileAttr {
        self.attr_with_inode(node, self.mount.inodes().current(node.id))
    }

    /// Returns the attributes of `node`, reported with the inode number `inode`.
    pub(crate) fn attr_with_inode(&self, node: &Node, inode: Inode) -> FileAttr {
        let has_set_id_bits = node.mode & 0o6000 != 0;
        if has_set_id_bits && !self.may_have_privileges() {
            self.has_privileges.store(true, Ordering::Relaxed);
        }
        self.owners.apply(FileAttr {
            ino: INodeNo(inode.0),
            ..to_file_attr(node)
        })
    }

    /// Returns the node of `inode` for a request that modifies it. Fails for an inode whose content
    /// was replaced.
    pub(crate) fn node_for_write(&self, inode: u64) -> FuseResult<NodeId> {
        Ok(self.mount.node_for_write(Inode(inode))?)
    }

    /// Returns the folder with this inode number.
    pub(crate) fn folder(&self, inode: u64) -> NodeId {
        self.mount.inodes().folder(Inode(inode))
    }

    /// Returns the node of `inode`, even if the inode refers to replaced content.
    pub(crate) fn node_id(&self, inode: u64) -> FuseResult<NodeId> {
        match self.mount.inodes().find(Inode(inode)) {
            InodeTarget::Current(id) | InodeTarget::Replaced(id) => Ok(id),
            InodeTarget::Unknown => Err(fuser::Errno::ESTALE.into()),
        }
    }

    /// Returns true if the kernel may not know the newest change of a node yet.
    pub(crate) fn is_stale(&self, id: NodeId) -> bool {
        // Check the drive first. Once it no longer reports a commit as pending, that commit has
        // reached `invalidator`.
        self.drive.subscribers().has_pending_notification() || self.invalidator.is_stale(id)
    }

    /// Returns true if a folder was deleted and the kernel may not know that yet. Callers then
    /// return ESTALE, so that the kernel looks up the path again. The path may now refer to another
    /// folder, because same-named folders created on two devices are merged.
    pub(crate) fn is_outdated_folder(&self, id: NodeId) -> bool {
        self.is_stale(id) && self.mount.node(id).is_ok_and(|folder| folder.nlink == 0)
    }

    /// Converts an error of a request that creates a name in `folder`.
    pub(crate) fn creation_failure(&self, folder: NodeId, error: Error) -> Failure {
        if error.kind() == ErrorKind::NotFound && self.is_outdated_folder(folder) {
            return fuser::Errno::ESTALE.into();
        }
        error.into()
    }

    /// Sets `has_privileges` if a file being opened for writing has capabilities, which its mode
    /// does not reveal.
    pub(crate) fn detect_capabilities(&self, id: NodeId) {
        let has_capabilities =
            || privileges::has_capabilities(self.drive.catalog(), id).unwrap_or(true);
        if !self.may_have_privileges() && has_capabilities() {
            self.has_privileges.store(true, Ordering::Relaxed);
        }
    }

    /// Records that an extended attribute was set on a file.
    pub(crate) fn record_xattr(&self, name: &[u8]) {
        if name == privileges::CAPABILITY {
            self.has_privileges.store(true, Ordering::Relaxed);
        }
    }

    pub(crate) fn may_have_privileges(&self) -> bool {
        self.has_privileges.load(Ordering::Relaxed)
    }
}
