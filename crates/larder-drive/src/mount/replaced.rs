//! Handles files whose content another frontend replaces while they are open in this mount.
//!
//! Existing handles keep the old content. `inodes` assigns the new content a new inode number, and
//! `separate_file` publishes any further writes to the old content.

use super::data::OpenFileData;
use super::working_file::{OpenFileState, WorkingFile};
use super::{Handle, Inode, InodeTarget, Inodes, Mount, OpenFlags};
use crate::{Actor, database, is_in_tree};
use larder_core::{Error, ErrorKind, Node, NodeContent, NodeId, Result};
use larder_store::catalog::versions;
use std::sync::Arc;
use std::sync::atomic::Ordering;

impl WorkingFile {
    /// A cheap check that does not query the catalog. If it returns false,
    /// [`WorkingFile::is_replaced`] is definitely false.
    pub fn may_be_replaced(&self) -> bool {
        // Return true while the data is locked, because the reader that holds the lock may have
        // cleared `stale` without having set `replaced` yet.
        let data = self.data.try_lock();
        data.is_none()
            || self.stale.load(Ordering::Acquire)
            || self.replaced.load(Ordering::Acquire)
    }

    /// Returns true if another frontend has replaced the open content.
    pub fn is_replaced(&self) -> bool {
        if self.replaced.load(Ordering::Acquire) {
            return true;
        }
        let data = self.data.lock();
        data.is_clean()
            && self
                .shared
                .drive
                .catalog()
                .node(self.id)
                .is_ok_and(|node| content_differs(&node, &data))
    }

    /// Returns true if the open handles keep their content when another frontend replaces the file.
    /// `writers` is the number of writable handles. On a server, a file that is open for writing
    /// cannot be replaced.
    pub fn keeps_replaced_content(&self, writers: usize) -> bool {
        writers == 0 || self.shared.is_mirror
    }

    /// Returns the node with its live attributes, or [`OpenFileState::Replaced`] if the node has
    /// new content that the open handles will not see.
    pub fn state(&self, writers: usize) -> Result<OpenFileState> {
        let data = if self.keeps_replaced_content(writers) {
            Some(self.data.lock())
        } else {
            None
        };
        // Lock the live attributes before reading the node. A commit between the two steps is then
        // harmless, because it only moves those attributes into the catalog.
        let live = self.live.lock();
        let mut node = self.shared.drive.catalog().node(self.id)?;

        let is_replaced = self.replaced.load(Ordering::Acquire);
        if is_replaced || data.is_some_and(|data| data.is_clean() && content_differs(&node, &data))
        {
            return Ok(OpenFileState::Replaced);
        }
        live.overlay(&mut node);
        Ok(OpenFileState::Open(Box::new(node)))
    }

    /// Moves the file's snapshot pin forward to the present, if no older version is needed.
    /// Otherwise a file that stays open because the disk is full would prevent purging the history
    /// that fills the disk.
    pub fn renew_pin(&self) {
        let catalog = self.shared.drive.catalog();
        // Pin before the checks, so that the versions that they find are not purged.
        let pin = self.shared.drive.commits().pin_file(self.id);
        // If the file is busy, skip it until the next retry.
        let Some(data) = self.data.try_lock() else {
            return;
        };
        let is_current = !self.replaced.load(Ordering::Acquire)
            && catalog
                .node(self.id)
                .is_ok_and(|node| !content_differs(&node, &data))
            && is_in_tree(catalog, self.id).unwrap_or(false);
        if is_current {
            *self.pin.lock() = pin;
        }
    }

    /// Returns true if no handle has this file open for writing and nothing is left to publish.
    pub fn is_read_only(&self) -> bool {
        self.writers.load(Ordering::Acquire) == 0 && self.data.lock().is_clean()
    }

    /// Returns the node as the open handles see it after its content was replaced. To them, it
    /// looks like an unlinked file.
    pub fn replaced_node(&self) -> Node {
        let data = self.data.lock();
        let mut node = self.live.lock().unlinked_node();
        if data.is_clean() {
            node.content = NodeContent::File(data.root.clone());
        }
        // It may have been a draft when it was opened, but only published content can be replaced.
        node.draft = false;
        node
    }
}

fn content_differs(node: &Node, data: &OpenFileData) -> bool {
    node.manifest_root().is_some_and(|root| *root != data.root)
}

impl Mount {
    /// Returns the inode numbers of this mount.
    pub fn inodes(&self) -> &Arc<Inodes> {
        &self.table.inodes
    }

    /// If another frontend has replaced an open file, leaves the old [`Inode`] to the open handles
    /// and assigns the node a new number.
    pub fn refresh(&self, id: NodeId) {
        self.table.refresh(id);
    }

    /// Checks that `file` is not the journal of a database that was replaced while it was open.
    ///
    /// A device withholds updates to an open database, but cannot recognize an encrypted one before
    /// it has a journal. A journal written for the old content would damage the new content.
    pub(super) fn check_journal(&self, file: &Node) -> Result<()> {
        if let Some(name) = &file.name
            && let Some((folder, name)) =
                database::location_of_journal(&(file.parent, name.clone()))
            && let Ok(database) = self.drive.catalog().lookup_local(folder, &name)
            && self.table.has_replaced_writer(database.id)
        {
            let message = format!("{name} was replaced while it was open: open it again");
            return Err(Error::new(ErrorKind::Locked, message));
        }
        Ok(())
    }

    /// Returns an inode's attributes for stat(2). For current content, this matches
    /// [`Mount::node`]. For replaced content, returns the former node as unlinked, with the current
    /// owner and mode.
    ///
    /// # Errors
    /// `NotFound`; `Conflict` for an unknown inode.
    pub fn inode_node(&self, inode: Inode) -> Result<Node> {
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
                    let Some((file, mut node)) = self.inodes().replaced(inode) else {
                        continue;
                    };
                    // Handles that still write to the replaced content may have changed it since.
                    if let Some(file) = file {
                        node = file.replaced_node();
                    }
                    if let Ok(current) = self.drive.catalog().node(id) {
                        node.mode = current.mode;
                        node.uid = current.uid;
                        node.gid = current.gid;
                    }
                    return Ok(node);
                }
                InodeTarget::Unknown => return Err(replaced_error(inode)),
            }
        }
    }

    /// Opens the content of an inode, as [`Mount::open`] does. Replaced content can only be opened
    /// for reading, and only while a handle has it open or the history has it.
    ///
    /// # Errors
    /// Same as [`Mount::open`]; `Conflict` if the content was replaced: the caller has to look up
    /// the name again.
    pub fn open_inode(&self, actor: &Actor, inode: Inode, flags: OpenFlags) -> Result<Handle> {
        if let InodeTarget::Current(id) = self.inodes().find(inode) {
            let handle = self.open(actor, id, flags)?;
            if self.inodes().current(id) == inode {
                return Ok(handle);
            }
            // The file was replaced during the open, so the handle could refer to either content.
            // Release it, and open the old content below.
            let _ = self.release(handle);
        }
        if flags.is_modifying() {
            return Err(replaced_error(inode));
        }
        let (file, node) = self
            .inodes()
            .replaced(inode)
            .ok_or_else(|| replaced_error(inode))?;
        let file = match file {
            Some(file) => file,
            // The content may have been modified after it was replaced, so `node` may be outdated.
            None if self.inodes().was_writable(inode) => return Err(replaced_error(inode)),
            None => self.reopen(inode, node)?,
        };
        self.table.attach(&file);
        Ok(self.table.add(file, flags))
    }

    /// Opens content that was replaced and closed after the caller looked up its name.
    fn reopen(&self, inode: Inode, node: Node) -> Result<Arc<WorkingFile>> {
        // Pin before the check, so that a version that the check finds in the history is not purged
        // afterward.
        let pin = self.drive.commits().pin_file(node.id);
        // A device needs no check: it requests the chunks of a version from its server.
        if !self.drive.is_remote() {
            // Read the node before its earlier versions, because a concurrent commit may move its
            // current content into the history.
            let mut is_retained =
                self.drive.catalog().node(node.id)?.manifest_root() == node.manifest_root();
            for old in versions(self.drive.catalog(), node.id) {
                is_retained |= old?.node.manifest_root() == node.manifest_root();
                if is_retained {
                    break;
                }
            }
            if !is_retained {
                return Err(replaced_error(inode));
            }
        }
        let file = Arc::new(WorkingFile::new(self.shared.clone(), node, pin));
        self.inodes().set_reopened(inode, &file);
        Ok(file)
    }

    /// Sets the size of an inode's content through `handle`, which has it open for writing. Returns
    /// the new attributes.
    ///
    /// # Errors
    /// `Invalid` for a wrong handle; `TooLarge`; `NoSpace`; same as [`Mount::inode_node`].
    pub fn resize_inode(&self, inode: Inode, handle: Handle, size: u64) -> Result<Node> {
        self.table.writer(handle)?.file.resize(size)?;
        self.inode_node(inode)
    }

    /// Returns the node of an inode whose content is to be changed.
    ///
    /// # Errors
    /// `Conflict` if the content was replaced: the caller has to look up the name again.
    pub fn node_for_write(&self, inode: Inode) -> Result<NodeId> {
        match self.inodes().find(inode) {
            InodeTarget::Current(id) => Ok(id),
            InodeTarget::Replaced(_) | InodeTarget::Unknown => Err(replaced_error(inode)),
        }
    }
}

fn replaced_error(inode: Inode) -> Error {
    Error::conflict(format!("the content of inode {} was replaced", inode.0))
}
