//! Attributes and extended attributes in a mount. The owner, mode and times of a new file are
//! buffered in `live_attrs` until its first commit, because tools that copy files set them one at a
//! time.

use super::live_attrs::Xattr;
use super::working_file::WorkingFile;
use super::{Handle, Mount, OpenFlags};
use crate::Actor;
use larder_core::{ErrorKind, Node, NodeId, Result, Timestamp, existing};
use larder_store::catalog::{Attrs, NodeTimes, XattrMode};
use larder_store::{Durability, Op};
use std::sync::Arc;
use std::sync::atomic::Ordering;

impl WorkingFile {
    /// Defers a new file's attributes to its first commit. Returns false if the file is not new.
    /// Runs on the threads that read kernel requests, so it may wait for the disk but never for a
    /// server.
    fn defer_attrs(&self, attrs: &Attrs) -> bool {
        let is_new = self.live.lock().is_new();
        // Take the lock, because a commit that has already read the deferred attributes would
        // otherwise drop the new ones.
        let _guard = if is_new {
            Some(self.publish_lock.lock())
        } else {
            None
        };
        self.live.lock().defer(attrs, self.shared.drive.now())
    }

    /// Returns the mtime to commit for data written at `written_at`, taking into account that
    /// another frontend may have set the mtime since.
    pub(super) fn mtime_to_commit(&self, written_at: Timestamp) -> Timestamp {
        let is_current_mtime = |mtime: &Timestamp| {
            self.shared
                .drive
                .catalog()
                .node(self.id)
                .is_ok_and(|node| node.mtime == *mtime)
        };
        let external = self.live.lock().external_mtime();
        external.filter(is_current_mtime).unwrap_or(written_at)
    }

    /// Returns the operation that preserves the ctime that stat(2) has reported for this file's
    /// changes. The commit may happen much later, when the kernel has already cached that time.
    /// Returns `None` if the node no longer exists.
    pub(super) fn preserve_ctime_op(&self) -> Result<Option<Op>> {
        let Some(node) = existing(self.shared.drive.catalog().node(self.id))? else {
            return Ok(None);
        };
        let ctime = self.live.lock().ctime_after(node.ctime);
        Ok(Some(Op::SetTimes(vec![NodeTimes {
            node: self.id,
            base_ctime: Some(node.ctime),
            mtime: None,
            ctime,
        }])))
    }
}

impl Mount {
    /// Returns the node. For an open file, the size and times are live, and the manifest root has
    /// no extents while there are unpublished writes. An open file is found even after its last
    /// name is removed.
    ///
    /// # Errors
    /// `NotFound`.
    pub fn node(&self, id: NodeId) -> Result<Node> {
        // Read the catalog before `live_node` confirms that the file is not open. In the opposite
        // order, the file could be opened and replaced in between, and the result would describe
        // newer content than the new handle has.
        let committed_node = match self.table.find(id) {
            Some(_) => None,
            None => Some(self.drive.catalog().node(id)),
        };
        match self.table.live_node(id) {
            Ok(Some(node)) => Ok(node),
            // The file is not open. If it was closed just now, the catalog has not been read yet.
            Ok(None) => committed_node.unwrap_or_else(|| self.drive.catalog().node(id)),
            Err(error) if error.kind() == ErrorKind::NotFound => match self.table.find(id) {
                Some(file) => Ok(file.live.lock().unlinked_node()),
                None => Err(error),
            },
            Err(error) => Err(error),
        }
    }

    /// Sets attributes. Times that are set here survive the commit of earlier writes. Attributes of
    /// a new file are stored when it is published.
    ///
    /// # Errors
    /// `NotFound`; `NoSpace`; `Locked`.
    pub fn set_attrs(&self, actor: &Actor, id: NodeId, attrs: Attrs) -> Result<Node> {
        if attrs == Attrs::default() {
            return self.node(id);
        }

        let file = self.table.find(id);
        // Wait for any content or atime commit in progress, which would otherwise overwrite the new
        // times.
        let sets_times = attrs.mtime.is_some() || attrs.atime.is_some();
        let _guard = match &file {
            Some(file) if sets_times => Some(file.commit_lock.lock()),
            _ => None,
        };

        // Copy tools set the times, owner and mode before closing a file. Committing each
        // separately would take longer than committing a small file's content.
        if let Some(file) = &file {
            let is_deferred = file.defer_attrs(&attrs);
            if is_deferred {
                return self.node(id);
            }
        }

        let op = Op::SetAttrs { node: id, attrs };
        let result = self
            .drive
            .commit(actor, Vec::new(), vec![op], Durability::Process);
        match (result, self.table.find(id)) {
            (Ok(_), Some(file)) => file.live.lock().record_attrs(&attrs, self.drive.now()),
            (Ok(_), None) => {}
            // A file that lost its name before it was ever published has its attributes only in
            // memory.
            (Err(error), Some(file)) if error.kind() == ErrorKind::NotFound => {
                let mut live = file.live.lock();
                return Ok(live.set_unlinked_attrs(&attrs, self.drive.now()));
            }
            (Err(error), _) => return Err(error),
        }
        self.node(id)
    }

    /// Truncates or extends a file, through `handle` if given. Without a handle, the new size is
    /// published immediately, unless the file is open for writing in this mount. In that case it is
    /// published with the writers' changes.
    ///
    /// # Errors
    /// `NotFound`; `IsADirectory` or `Invalid` if the node is not a file; `TooLarge`; `NoSpace`;
    /// `Locked`.
    pub fn set_size(
        &self,
        actor: &Actor,
        id: NodeId,
        size: u64,
        handle: Option<Handle>,
    ) -> Result<()> {
        if let Some(handle) = handle {
            return self.table.writer(handle)?.file.resize(size);
        }
        let flags = OpenFlags {
            write: true,
            ..OpenFlags::default()
        };
        let handle = self.open(actor, id, flags)?;
        let result = self
            .table
            .handle(handle)
            .and_then(|open| open.file.resize(size));
        let released = self.release(handle);
        result.and(released)
    }

    /// Returns the value of an extended attribute.
    ///
    /// # Errors
    /// `NotFound`.
    pub fn xattr(&self, id: NodeId, name: &[u8]) -> Result<Vec<u8>> {
        match self.unlinked_file(id)? {
            Some(file) => file.live.lock().xattrs.get(name),
            None => self.drive.catalog().xattr(id, name),
        }
    }

    /// Returns the names of the extended attributes.
    pub fn xattrs(&self, id: NodeId) -> Result<Vec<Vec<u8>>> {
        match self.unlinked_file(id)? {
            Some(file) => Ok(file.live.lock().xattrs.names()),
            None => self.drive.catalog().xattrs(id),
        }
    }

    /// Sets an extended attribute.
    ///
    /// # Errors
    /// `Exists` or `NotFound` if the attribute's presence does not match [`Xattr::mode`]; `Invalid`
    /// for a value that is too long; `NoSpace` if the node has too many attributes; `Locked`.
    pub fn set_xattr(&self, actor: &Actor, id: NodeId, xattr: Xattr<'_>) -> Result<()> {
        if let Some(file) = self.unlinked_file(id)? {
            return file.live.lock().set_xattr(xattr, self.drive.now());
        }
        let Xattr { name, value, mode } = xattr;
        let op = Op::SetXattr {
            node: id,
            name: name.to_vec(),
            value,
            mode,
        };
        self.drive
            .commit(actor, Vec::new(), vec![op], Durability::Process)
            .map(drop)
    }

    /// Removes an extended attribute.
    ///
    /// # Errors
    /// `NotFound`; `Locked`.
    pub fn remove_xattr(&self, actor: &Actor, id: NodeId, name: &[u8]) -> Result<()> {
        self.set_xattr(
            actor,
            id,
            Xattr {
                name,
                value: None,
                mode: XattrMode::Any,
            },
        )
    }

    /// Returns the open file of a node whose last name was removed through this mount. `None` if
    /// the file is not open, or if another frontend has restored it.
    fn unlinked_file(&self, id: NodeId) -> Result<Option<Arc<WorkingFile>>> {
        if let Some(file) = self.table.find(id)
            && file.unlinked_locally.load(Ordering::Acquire)
            && file.is_removed()?
        {
            return Ok(Some(file));
        }
        Ok(None)
    }
}
