//! Replaced files: those whose content another door replaces while they are open here.
//!
//! Their handles keep the old content. `inodes` gives the new one another number, and `separate_file`
//! publishes what is still written to the old one.

use super::data::OpenFileData;
use super::file::{OpenFileState, WorkingFile};
use super::table::Open;
use super::{Handle, Inode, InodeTarget, Inodes, Mount, OpenFlags};
use crate::{Actor, is_in_tree};
use larder_core::{Error, Node, NodeContent, NodeId, Result};
use larder_store::catalog::versions;
use std::sync::Arc;
use std::sync::atomic::Ordering;

impl WorkingFile {
    /// Returns false if [`WorkingFile::is_replaced`] is certainly false. Does not ask the catalog.
    pub fn may_be_replaced(&self) -> bool {
        // While a reader holds the data, it may have cleared `stale` and not set `replaced` yet.
        let data = self.data.try_lock();
        data.is_none() || self.stale.load(Ordering::Acquire) || self.replaced.load(Ordering::Acquire)
    }

    /// Returns true if another door has replaced the content that is open here.
    pub fn is_replaced(&self) -> bool {
        if self.replaced.load(Ordering::Acquire) {
            return true;
        }
        let data = self.data.lock();
        data.is_clean() && self.shared.drive.catalog().node(self.id).is_ok_and(|node| differs(&node, &data))
    }

    /// Returns true if the open handles, `writers` of them for writing, keep their content when another door
    /// replaces it. On a server, no door can replace a file that is open for writing.
    pub fn keeps(&self, writers: usize) -> bool {
        writers == 0 || self.shared.is_mirror
    }

    /// Returns the node with its live attributes; [`OpenFileState::Replaced`] if it has new content that the
    /// open handles do not get.
    pub fn show(&self, writers: usize) -> Result<OpenFileState> {
        let data = self.keeps(writers).then(|| self.data.lock());
        // Lock the live attributes before reading the node: a commit in between only moves them into the
        // catalog.
        let live = self.live.lock();
        let mut node = self.shared.drive.catalog().node(self.id)?;
        let is_replaced = self.replaced.load(Ordering::Acquire);
        if is_replaced || data.is_some_and(|data| data.is_clean() && differs(&node, &data)) {
            return Ok(OpenFileState::Replaced);
        }
        live.show(&mut node);
        Ok(OpenFileState::Open(Box::new(node)))
    }

    /// Pins the versions that are current now in place of those since the file was opened, if it needs no
    /// older one. Otherwise a file that stays open because the disk is full would keep the history that takes
    /// the space.
    pub fn renew_hold(&self) {
        let catalog = self.shared.drive.catalog();
        // Pin before the checks, so that the versions that they find are not purged.
        let hold = self.shared.drive.commits().hold();
        // A file that is in use now has another chance later.
        let Some(data) = self.data.try_lock() else { return };
        let is_current = !self.replaced.load(Ordering::Acquire)
            && catalog.node(self.id).is_ok_and(|node| !differs(&node, &data))
            && is_in_tree(catalog, self.id).unwrap_or(false);
        if is_current {
            *self.hold.lock() = hold;
        }
    }

    /// Returns true if no handle has this open for writing and nothing is left to publish.
    pub fn is_only_read(&self) -> bool {
        self.writers.load(Ordering::Acquire) == 0 && self.data.lock().is_clean()
    }

    /// Returns the node as the open handles see it once its content was replaced: without a name.
    pub fn replaced_node(&self) -> Node {
        let data = self.data.lock();
        let mut node = self.live.lock().forgotten();
        if data.is_clean() {
            node.content = NodeContent::File(data.head.clone());
        }
        // It may have been a draft when it was opened, but only published content can be replaced.
        node.draft = false;
        node
    }
}

fn differs(node: &Node, data: &OpenFileData) -> bool {
    node.head().is_some_and(|head| *head != data.head)
}

impl Mount {
    /// Returns the inode numbers of this mount.
    pub fn inodes(&self) -> &Arc<Inodes> {
        &self.table.inodes
    }

    /// If another door has replaced a file that is open here, leaves its [`Inode`] to the open handles.
    pub fn refresh(&self, id: NodeId) {
        self.table.refresh(id);
    }

    /// Returns the attributes of an inode for stat(2). For current content that is the same as
    /// [`Mount::node`]; for replaced content, the former node without a name and with the current owner and
    /// mode.
    ///
    /// # Errors
    /// `NotFound`; `Conflict` for an unknown inode.
    pub fn node_at(&self, inode: Inode) -> Result<Node> {
        loop {
            match self.inodes().find(inode) {
                InodeTarget::Current(id) => {
                    let node = self.node(id)?;
                    // The call above may have found that the file was replaced.
                    if self.inodes().current(id) == inode {
                        return Ok(node);
                    }
                }
                InodeTarget::Replaced(id) => {
                    let Some((file, mut node)) = self.inodes().replaced(inode) else { continue };
                    // Its writers may have changed it since.
                    node = file.map_or(node, |file| file.replaced_node());
                    if let Ok(now) = self.drive.catalog().node(id) {
                        (node.mode, node.uid, node.gid) = (now.mode, now.uid, now.gid);
                    }
                    return Ok(node);
                }
                InodeTarget::Gone => return Err(gone(inode)),
            }
        }
    }

    /// Opens the content of an inode, as [`Mount::open`] does. Replaced content can only be opened for
    /// reading, and only while a handle has it open or the history has it.
    ///
    /// # Errors
    /// Same as [`Mount::open`]; `Conflict` if the content was replaced: the caller has to look up the name
    /// again.
    pub fn open_at(&self, actor: &Actor, inode: Inode, flags: OpenFlags) -> Result<Handle> {
        if let InodeTarget::Current(id) = self.inodes().find(inode) {
            let handle = self.open(actor, id, flags)?;
            if self.inodes().current(id) == inode {
                return Ok(handle);
            }
            // The handle may be one of the old or of the new content.
            let _ = self.release(handle);
        }
        if flags.change() {
            return Err(gone(inode));
        }
        let (file, node) = self.inodes().replaced(inode).ok_or_else(|| gone(inode))?;
        let file = match file {
            Some(file) => file,
            // It may have been changed after it was replaced.
            None if self.inodes().was_writable(inode) => return Err(gone(inode)),
            None => self.reopen(inode, node)?,
        };
        self.table.join(&file);
        Ok(self.table.add(Open { file, flags }))
    }

    /// Opens content that was replaced and closed after the caller looked up its name.
    fn reopen(&self, inode: Inode, node: Node) -> Result<Arc<WorkingFile>> {
        // Pin before the check, so that a version that is in the history then is not purged.
        let hold = self.drive.commits().hold();
        // A device needs no check: it requests the chunks of a version from its server.
        if !self.drive.fetches() {
            // Read the node first, because its content may become a version.
            let mut is_kept = self.drive.catalog().node(node.id)?.head() == node.head();
            for old in versions(self.drive.catalog(), node.id) {
                is_kept |= old?.node.head() == node.head();
                if is_kept {
                    break;
                }
            }
            if !is_kept {
                return Err(gone(inode));
            }
        }
        let file = Arc::new(WorkingFile::new(self.shared.clone(), node, hold));
        self.inodes().reopened(inode, &file);
        Ok(file)
    }

    /// Sets the size of an inode's content through `handle`, which has it open for writing. Returns the new
    /// attributes.
    ///
    /// # Errors
    /// `Invalid` for a wrong handle; `TooLarge`; `NoSpace`; same as [`Mount::node_at`].
    pub fn resize_at(&self, inode: Inode, handle: Handle, size: u64) -> Result<Node> {
        self.table.writer(handle)?.file.resize(size)?;
        self.node_at(inode)
    }

    /// Returns the node of an inode whose content is to be changed.
    ///
    /// # Errors
    /// `Conflict` if the content was replaced: the caller has to look up the name again.
    pub fn changeable(&self, inode: Inode) -> Result<NodeId> {
        match self.inodes().find(inode) {
            InodeTarget::Current(id) => Ok(id),
            InodeTarget::Replaced(_) | InodeTarget::Gone => Err(gone(inode)),
        }
    }
}

fn gone(inode: Inode) -> Error {
    Error::conflict(format!("the content of inode {} was replaced", inode.0))
}
