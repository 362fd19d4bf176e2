//! Unpublished → open: attributes and extended attributes in a mount. Owner, mode and times of a new file
//! wait in `live` for its first commit, because programs that copy files set them one by one.
//!
//! See `docs/decisions/0143-attributes-of-new-files-wait-for-the-close.md`.

use super::file::WorkingFile;
use super::live::Xattr;
use super::{Handle, Mount, OpenFlags};
use crate::Actor;
use larder_core::{ErrorKind, Node, NodeId, Result, Timestamp, existing};
use larder_store::catalog::{Attrs, NodeTimes, XattrMode};
use larder_store::{Durability, Op};
use std::sync::Arc;
use std::sync::atomic::Ordering;

impl WorkingFile {
    /// Leaves attributes of a new file to its first commit. Returns false for any other file. It may wait for
    /// the disk, but never for a server, because threads that take requests of the kernel call it.
    fn hold_attrs(&self, attrs: &Attrs) -> bool {
        let is_new = self.live.lock().is_new();
        // A commit that has already read the attributes must not drop these.
        let _turn = is_new.then(|| self.publish_lock.lock());
        self.live.lock().hold(attrs, self.shared.drive.now())
    }

    /// Returns the modification time for a commit of bytes that were written at `written`: another door may
    /// have set one since then.
    pub(super) fn mtime_after(&self, written: Timestamp) -> Timestamp {
        let is_set = |mtime: &Timestamp| {
            self.shared.drive.catalog().node(self.id).is_ok_and(|node| node.mtime == *mtime)
        };
        let elsewhere = self.live.lock().mtime_elsewhere();
        elsewhere.filter(is_set).unwrap_or(written)
    }

    /// Returns the operation that keeps the ctime that stat(2) shows for the changes of this file. Their
    /// commit may come long after them, and the kernel has cached the time by then. Returns `None` if the
    /// node no longer exists.
    pub(super) fn shown_ctime(&self) -> Result<Option<Op>> {
        let Some(node) = existing(self.shared.drive.catalog().node(self.id))? else { return Ok(None) };
        let ctime = self.live.lock().ctime_after(node.ctime);
        Ok(Some(Op::SetTimes(vec![NodeTimes { node: self.id, seen: Some(node.ctime), mtime: None, ctime }])))
    }
}

impl Mount {
    /// Returns the node. An open file has its live size and times, and a head without extents while it has
    /// unpublished bytes. It is found even if it has lost its last name.
    ///
    /// # Errors
    /// `NotFound`.
    pub fn node(&self, id: NodeId) -> Result<Node> {
        let closed = self.table.find(id).is_none().then(|| self.drive.catalog().node(id));
        match self.table.live_node(id) {
            Ok(Some(node)) => Ok(node),
            // This was read before the table was consulted, so no handle can have older content open.
            Ok(None) => closed.unwrap_or_else(|| self.drive.catalog().node(id)),
            Err(error) if error.kind() == ErrorKind::NotFound => {
                self.table.find(id).map(|file| file.live.lock().forgotten()).ok_or(error)
            }
            Err(error) => Err(error),
        }
    }

    /// Sets attributes. Times that are set here survive the commit of earlier writes. Attributes of a new
    /// file are stored when it is published.
    ///
    /// # Errors
    /// `NotFound`; `NoSpace`; `Locked`.
    pub fn set_attrs(&self, actor: &Actor, id: NodeId, attrs: Attrs) -> Result<Node> {
        if attrs == Attrs::default() {
            return self.node(id);
        }
        let op = Op::SetAttrs { node: id, attrs };
        let file = self.table.find(id);
        // A commit in progress, of the content or of the time of a read, has the old times and must not
        // overwrite the new ones.
        let sets_times = attrs.mtime.is_some() || attrs.atime.is_some();
        let _turn = file.as_ref().filter(|_| sets_times).map(|file| file.commit_lock.lock());
        // A copied file gets its times, owner and mode before it is closed. A commit for each of them would
        // take longer than that of a small content.
        if file.as_ref().is_some_and(|file| file.hold_attrs(&attrs)) {
            return self.node(id);
        }
        let set = self.drive.commit(actor, Vec::new(), vec![op], Durability::Process);
        match (set, self.table.find(id)) {
            (Ok(_), Some(file)) => file.live.lock().set(&attrs, self.drive.now()),
            (Ok(_), None) => {}
            // A file that lost its name before it was ever published has its attributes only in memory.
            (Err(error), Some(file)) if error.kind() == ErrorKind::NotFound => {
                return Ok(file.live.lock().set_forgotten(&attrs, self.drive.now()));
            }
            (Err(error), _) => return Err(error),
        }
        self.node(id)
    }

    /// Sets the size of a file, through `handle` if there is one. Without a handle, the size is published at
    /// once, unless the file is open for writing here: then its writers publish it with their own changes.
    ///
    /// # Errors
    /// `NotFound`; `IsADirectory` or `Invalid` for a node that is not a file; `TooLarge`; `NoSpace`;
    /// `Locked`.
    pub fn set_size(&self, actor: &Actor, id: NodeId, size: u64, handle: Option<Handle>) -> Result<()> {
        if let Some(handle) = handle {
            return self.table.writer(handle)?.file.resize(size);
        }
        let flags = OpenFlags { write: true, ..OpenFlags::default() };
        let handle = self.open(actor, id, flags)?;
        let done = self.table.handle(handle).and_then(|open| open.file.resize(size));
        done.and(self.release(handle))
    }

    /// Returns the value of an extended attribute.
    ///
    /// # Errors
    /// `NotFound`.
    pub fn xattr(&self, id: NodeId, name: &[u8]) -> Result<Vec<u8>> {
        match self.unlinked(id)? {
            Some(file) => file.live.lock().xattrs.get(name),
            None => self.drive.catalog().xattr(id, name),
        }
    }

    /// Returns the names of the extended attributes.
    pub fn xattrs(&self, id: NodeId) -> Result<Vec<Vec<u8>>> {
        match self.unlinked(id)? {
            Some(file) => Ok(file.live.lock().xattrs.names()),
            None => self.drive.catalog().xattrs(id),
        }
    }

    /// Sets an extended attribute.
    ///
    /// # Errors
    /// `Exists` or `NotFound` as [`Xattr::mode`] demands; `Invalid` for a value that is too long; `NoSpace`
    /// if the node has too many attributes; `Locked`.
    pub fn set_xattr(&self, actor: &Actor, id: NodeId, xattr: Xattr<'_>) -> Result<()> {
        if let Some(file) = self.unlinked(id)? {
            return file.live.lock().set_xattr(xattr, self.drive.now());
        }
        let Xattr { name, value, mode } = xattr;
        let op = Op::SetXattr { node: id, name: name.to_vec(), value, mode };
        self.drive.commit(actor, Vec::new(), vec![op], Durability::Process).map(drop)
    }

    /// Removes an extended attribute.
    ///
    /// # Errors
    /// `NotFound`; `Locked`.
    pub fn remove_xattr(&self, actor: &Actor, id: NodeId, name: &[u8]) -> Result<()> {
        self.set_xattr(actor, id, Xattr { name, value: None, mode: XattrMode::Any })
    }

    /// Returns the open file of a node whose last name was removed here; `None` if it is not open, or if
    /// another door has restored it.
    fn unlinked(&self, id: NodeId) -> Result<Option<Arc<WorkingFile>>> {
        match self.table.find(id).filter(|file| file.unlinked_here.load(Ordering::Acquire)) {
            Some(file) if file.is_removed()? => Ok(Some(file)),
            _ => Ok(None),
        }
    }
}
