//! Sends cache invalidations to the kernel, each one immediately. It is not an error if the kernel
//! has nothing cached.

use crate::mount::mountinfo::{self, DeviceNumber};
use fuser::{INodeNo, Notifier};
use larder_core::{Name, Node, NodeId};
use larder_drive::{Inode, Inodes};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::sync::Arc;

/// A name that no entry can have. Invalidating it acts as a barrier that waits for the folder's
/// pending requests.
const NO_NAME: &[u8] = b"/";
/// An offset that invalidates attributes but no pages. Source: fuse_reverse_inval_inode.
const ATTRIBUTES_ONLY: i64 = -1;
/// The offset of the first page.
const FROM_START: i64 = 0;
/// A length that extends to the end of the file.
const TO_END: i64 = 0;

/// Sends notifications to the kernel for one mount.
#[derive(Clone)]
pub(crate) struct KernelNotifier {
    notifier: Notifier,
    inodes: Arc<Inodes>,
    device: DeviceNumber,
}

#[cfg(test)]
impl KernelNotifier {
    /// Returns a notifier whose kernel connection has been closed.
    pub(crate) fn disconnected() -> Self {
        use rustix::net::{AddressFamily, SocketFlags, SocketType, socketpair};
        struct EmptyFs;
        impl fuser::Filesystem for EmptyFs {}

        let pair = socketpair(
            AddressFamily::UNIX,
            SocketType::SEQPACKET,
            SocketFlags::empty(),
            None,
        );
        let (kernel, our_socket) = pair.expect("the sockets are created");

        // Length, operation (FUSE_INIT) and protocol version. Source: struct fuse_in_header and
        // struct fuse_init_in in include/uapi/linux/fuse.h.
        let mut init = [0_u32; 26];
        (init[0], init[1], init[10], init[11]) = (104, 26, 7, 31);
        rustix::io::write(&kernel, &init.map(u32::to_ne_bytes).concat())
            .expect("the request is sent");

        let session = fuser::Session::from_fd(
            EmptyFs,
            our_socket,
            fuser::SessionACL::All,
            fuser::Config::default(),
        );
        let notifier = session.expect("the session starts").notifier();
        Self::new(notifier, Arc::default(), DeviceNumber::default())
    }
}

impl KernelNotifier {
    pub(crate) fn new(notifier: Notifier, inodes: Arc<Inodes>, device: DeviceNumber) -> Self {
        Self {
            notifier,
            inodes,
            device,
        }
    }

    /// Returns the inode numbers of this mount.
    pub(crate) fn inodes(&self) -> &Inodes {
        &self.inodes
    }

    /// Drops a cached name, and its inode if that is not in use.
    pub(crate) fn invalidate_entry(&self, parent: NodeId, name: &[u8]) {
        let folder = INodeNo(self.inodes.current(parent).0);
        if let Err(error) = self.notifier.inval_entry(folder, OsStr::from_bytes(name)) {
            tracing::debug!(%error, %parent, "kernel rejected a notification");
        }
    }

    /// Drops the last name of a deleted file. Unlike [`KernelNotifier::invalidate_entry`], this
    /// notifies inotify watchers.
    pub(crate) fn notify_deleted(&self, parent: NodeId, name: &Name, node: NodeId) {
        let [folder, inode] = [parent, node].map(|id| INodeNo(self.inodes.current(id).0));
        let os_name = OsStr::from_bytes(name.as_bytes());
        if self.notifier.delete(folder, inode, os_name).is_err() {
            self.invalidate_entry(parent, name.as_bytes());
        }
    }

    /// Waits until the kernel has applied pending replies about names in a folder.
    pub(crate) fn barrier(&self, folder: NodeId) {
        self.invalidate_entry(folder, NO_NAME);
    }

    /// Drops the attributes of a node, and makes the kernel discard pending replies about it. Never
    /// blocks.
    pub(crate) fn invalidate_attributes(&self, id: NodeId) {
        self.inval(self.inodes.current(id), ATTRIBUTES_ONLY);
    }

    /// Drops the attributes and pages of an inode. Blocks while a read holds one of the pages.
    pub(crate) fn invalidate_pages(&self, inode: Inode) {
        self.inval(inode, FROM_START);
    }

    fn inval(&self, inode: Inode, offset: i64) {
        if let Err(error) = self.notifier.inval_inode(INodeNo(inode.0), offset, TO_END) {
            tracing::debug!(%error, ino = inode.0, "kernel rejected a notification");
        }
    }

    /// Makes the kernel look up a node's names again after its inode number has changed. Hard links
    /// are not tracked, so for a node with several names, every name in the mount is invalidated.
    /// Returns false if the kernel does not support that.
    ///
    /// Looking up a folder again would unmount anything mounted inside it. If such submounts exist,
    /// the other names therefore stay cached.
    pub(crate) fn invalidate_renumbered(&self, node: &Node) -> bool {
        if let Some(name) = &node.name {
            self.invalidate_entry(node.parent, name.as_bytes());
        }
        let has_single_name = node.nlink <= 1 && node.name.is_some();
        if has_single_name || mountinfo::has_submounts(self.device) {
            return true;
        }
        self.next_epoch()
    }

    /// Makes the kernel look up every name again. Returns false before Linux 6.16.
    fn next_epoch(&self) -> bool {
        let sent = self.notifier.inc_epoch();
        sent.inspect_err(|error| tracing::debug!(%error, "kernel does not support epochs"))
            .is_ok()
    }
}
