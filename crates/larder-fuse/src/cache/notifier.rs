//! Sends cache invalidations to the kernel, each one immediately. It is not an error if the kernel has
//! nothing cached.

use crate::mount::mountinfo::{self, DeviceNumber};
use fuser::{INodeNo, Notifier};
use larder_core::{Name, Node, NodeId};
use larder_drive::{Inode, Inodes};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::sync::Arc;

/// A name that no entry can have. A notification about it only waits for pending requests of the folder.
const NO_NAME: &[u8] = b"/";
/// An offset that invalidates attributes but no pages. Source: fuse_reverse_inval_inode.
const ATTRIBUTES_ONLY: i64 = -1;

/// Sends notifications to the kernel for one mount.
#[derive(Clone)]
pub(crate) struct Notices {
    notifier: Notifier,
    inodes: Arc<Inodes>,
    device: DeviceNumber,
}

#[cfg(test)]
impl Notices {
    /// Returns notices for a kernel that has ended the connection.
    pub(crate) fn disconnected() -> Self {
        use rustix::net::{AddressFamily, SocketFlags, SocketType, socketpair};
        struct Nothing;
        impl fuser::Filesystem for Nothing {}
        let pair = socketpair(AddressFamily::UNIX, SocketType::SEQPACKET, SocketFlags::empty(), None);
        let (kernel, ours) = pair.expect("the sockets are created");
        // Length, operation (FUSE_INIT) and protocol version. Source: struct fuse_in_header and struct
        // fuse_init_in in include/uapi/linux/fuse.h.
        let mut init = [0_u32; 26];
        (init[0], init[1], init[10], init[11]) = (104, 26, 7, 31);
        rustix::io::write(&kernel, &init.map(u32::to_ne_bytes).concat()).expect("the request is sent");
        let session =
            fuser::Session::from_fd(Nothing, ours, fuser::SessionACL::All, fuser::Config::default());
        let notifier = session.expect("the session starts").notifier();
        Self::new(notifier, Arc::default(), DeviceNumber::default())
    }
}

impl Notices {
    pub(crate) fn new(notifier: Notifier, inodes: Arc<Inodes>, device: DeviceNumber) -> Self {
        Self { notifier, inodes, device }
    }

    /// Returns the inode numbers of this mount.
    pub(crate) fn inodes(&self) -> &Inodes {
        &self.inodes
    }

    /// Drops a cached name, and the inode that it names if that is not in use.
    pub(crate) fn entry(&self, parent: NodeId, name: &[u8]) {
        let folder = INodeNo(self.inodes.current(parent).0);
        if let Err(error) = self.notifier.inval_entry(folder, OsStr::from_bytes(name)) {
            tracing::debug!(%error, %parent, "kernel refused a notification");
        }
    }

    /// Drops the last name of a deleted file. Unlike [`Notices::entry`], this notifies inotify watchers.
    pub(crate) fn deleted(&self, parent: NodeId, name: &Name, gone: NodeId) {
        let [folder, inode] = [parent, gone].map(|id| INodeNo(self.inodes.current(id).0));
        let os_name = OsStr::from_bytes(name.as_bytes());
        if self.notifier.delete(folder, inode, os_name).is_err() {
            self.entry(parent, name.as_bytes());
        }
    }

    /// Waits until the kernel has applied pending replies about names in a folder.
    pub(crate) fn pass(&self, folder: NodeId) {
        self.entry(folder, NO_NAME);
    }

    /// Drops the attributes of a node, and makes the kernel discard pending replies about it. Never blocks.
    pub(crate) fn attributes(&self, id: NodeId) {
        self.inval(self.inodes.current(id), ATTRIBUTES_ONLY);
    }

    /// Drops the attributes and pages of an inode. Blocks while a read holds one of the pages.
    pub(crate) fn pages(&self, inode: Inode) {
        self.inval(inode, 0);
    }

    fn inval(&self, inode: Inode, offset: i64) {
        if let Err(error) = self.notifier.inval_inode(INodeNo(inode.0), offset, 0) {
            tracing::debug!(%error, ino = inode.0, "kernel refused a notification");
        }
    }

    /// Makes the kernel look up the names of a node again, because its inode number has changed. If the node
    /// has several names, which are not tracked, every name in the mount is looked up again. Returns false if
    /// this kernel does not support that.
    ///
    /// A new lookup of a folder would unmount everything mounted inside it. If there are such mounts, the
    /// names stay cached.
    pub(crate) fn renumbered(&self, node: &Node) -> bool {
        if let Some(name) = &node.name {
            self.entry(node.parent, name.as_bytes());
        }
        let is_known = node.nlink <= 1 && node.name.is_some();
        is_known || mountinfo::is_covered(self.device) || self.next_epoch()
    }

    /// Makes the kernel look up every name again. Returns false before Linux 6.16.
    fn next_epoch(&self) -> bool {
        let sent = self.notifier.inc_epoch();
        sent.inspect_err(|error| tracing::debug!(%error, "kernel does not support epochs")).is_ok()
    }
}
