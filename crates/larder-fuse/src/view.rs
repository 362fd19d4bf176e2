//! The state that all requests of a mount share. `names`, `content`, `attributes`, `listing` and `xattrs` add
//! the requests as methods.

use crate::cache::invalidator::Invalidator;
use crate::dir_cursor::OpenFolders;
use crate::errno::{Failure, FuseResult};
use crate::owners::Owners;
use crate::requests::Requests;
use crate::running_executables::RunningExecutables;
use crate::stat::stat_of;
use crate::threads::blocking_pool::{self, BlockingPool};
use crate::unlinked_inodes::UnlinkedInodes;
use crate::{FolderCommand, FuseOptions};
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

/// A mounted drive, with the state that FUSE needs in addition.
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
    /// The threads whose last open was refused because the content was replaced.
    pub(crate) refused_threads: Mutex<HashSet<u32>>,
    pub(crate) requests: Arc<Requests>,
    pub(crate) owners: Owners,
    /// See [`FuseOptions::allow_idmap`].
    pub(crate) allows_idmap: bool,
    /// Carries out the commands of users.
    pub(crate) command: Option<FolderCommand>,
    /// Commands whose answers were not read yet, by the user and the thread.
    pub(crate) commands: Mutex<BTreeMap<(u32, u32), SentCommand>>,
    /// True once a file with set-id bits or capabilities was found. Until then, writes need not check for
    /// them.
    has_privileges: AtomicBool,
}

impl View {
    /// Creates the state of a mount of `drive`.
    pub(crate) fn new(drive: Arc<Drive>, options: &FuseOptions) -> Self {
        let mount = drive.mount();
        let folders = OpenFolders::default();
        let unlinked_inodes = UnlinkedInodes::default();
        let invalidator = Arc::new(Invalidator::new(mount.number()));
        let running_executables = RunningExecutables::default();
        Self {
            drive,
            mount,
            folders,
            unlinked_inodes,
            invalidator,
            names_pool: BlockingPool::new(blocking_pool::NAMES_MAX),
            content_pool: BlockingPool::new(blocking_pool::CONTENT_MAX),
            running_executables,
            refused_threads: Mutex::default(),
            requests: options.requests.clone(),
            owners: Owners::from_options(options),
            allows_idmap: options.allow_idmap,
            command: options.command,
            commands: Mutex::default(),
            has_privileges: AtomicBool::new(false),
        }
    }

    /// Returns true if a part of the drive may be on other machines. On a server, that begins with the first
    /// published file.
    pub(crate) fn may_fetch(&self) -> bool {
        self.drive.fetches() || self.drive.held().any()
    }

    /// Returns the attributes of `node`, to be sent to the kernel.
    pub(crate) fn attr_of(&self, node: &Node) -> FileAttr {
        self.attr_as(node, self.mount.inodes().current(node.id))
    }

    /// Returns the attributes of `node` under the number `inode`.
    pub(crate) fn attr_as(&self, node: &Node, inode: Inode) -> FileAttr {
        if node.mode & 0o6000 != 0 && !self.may_have_privileges() {
            self.has_privileges.store(true, Ordering::Relaxed);
        }
        self.owners.shown(FileAttr { ino: INodeNo(inode.0), ..stat_of(node) })
    }

    /// Returns the node of `inode` for a change. Fails for an inode whose content was replaced.
    pub(crate) fn changeable(&self, inode: u64) -> FuseResult<NodeId> {
        Ok(self.mount.changeable(Inode(inode))?)
    }

    /// Returns the folder with this inode number.
    pub(crate) fn folder(&self, inode: u64) -> NodeId {
        self.mount.inodes().folder(Inode(inode))
    }

    /// Returns the node of `inode`, also if the inode stands for a replaced content of that node.
    pub(crate) fn node_id(&self, inode: u64) -> FuseResult<NodeId> {
        match self.mount.inodes().find(Inode(inode)) {
            InodeTarget::Current(id) | InodeTarget::Replaced(id) => Ok(id),
            InodeTarget::Gone => Err(fuser::Errno::ESTALE.into()),
        }
    }

    /// Returns true if the kernel may not know the newest change of a node yet.
    pub(crate) fn is_stale(&self, id: NodeId) -> bool {
        // Check the drive first: a commit that it no longer reports has reached `invalidator` by then.
        self.drive.subscribers().has_pending_notification() || self.invalidator.is_stale(id)
    }

    /// Returns true if a folder was deleted and the kernel may not know that yet. After ESTALE, the kernel
    /// looks up the path again. It may lead to another folder by now: folders of one name that two devices
    /// have created become one.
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

    /// Checks whether a file that is opened for writing has capabilities, which its attributes do not show.
    pub(crate) fn look_for_capabilities(&self, id: NodeId) {
        let has_capabilities = || privileges::has_capabilities(self.drive.catalog(), id).unwrap_or(true);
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
