//! Start → unpublished → open. Files in a mount: creating, opening, reading, writing and publishing.

use super::file::WorkingFile;
use super::table::Open;
use super::{Handle, Mount, NewMode, OpenFlags};
use crate::{Actor, acl, is_in_tree};
use larder_core::{Error, ErrorKind, Location, Node, NodeContent, NodeId, NodeKind, Result};
use larder_store::catalog::NewNode;
use larder_store::{Durability, Expect, Op};
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// Maximum number of attempts to open a file for writing while another door replaces it.
const OPEN_TRIES: u32 = 3;

impl Mount {
    /// Creates and opens a file. If it is opened for writing, it is a draft, which other doors do not see,
    /// until [`Mount::flush`], [`Mount::fsync`] or [`Mount::release`] publishes it.
    ///
    /// # Errors
    /// `Exists`; `NotFound` or `NotADirectory` for the parent; `Locked`.
    pub fn create(
        &self,
        actor: &Actor,
        at: Location,
        mode: impl Into<NewMode>,
        flags: OpenFlags,
    ) -> Result<(Node, Handle)> {
        let (parent, name) = at;
        let NewMode { mode, umask } = mode.into();
        let new = NewNode { draft: flags.write, ..self.new_node(actor, parent, NodeKind::File, mode)? };
        let mut new = NewNode { content: NodeContent::File(Default::default()), ..new };
        let id = new.id;
        let ops = acl::creation(self.drive.catalog(), (parent, name.clone()), &mut new, umask)?;
        // Before the commit: another door that replaced the draft would delete it for good.
        let _writing = flags.change().then(|| self.drive.files_in_use().writing(id));
        self.drive.commit(actor, Vec::new(), ops, Durability::Process)?;
        let busy = flags.change().then(|| self.drive.files_in_use());
        let file = self.table.open(id, busy, || {
            let hold = self.drive.commits().hold();
            let node = match self.drive.catalog().node(id) {
                // Removed while it was a draft. Its creator still gets it open, even without the name.
                Err(error) if error.kind() == ErrorKind::NotFound => {
                    Node { nlink: 0, ..new.named(parent, name, self.drive.now()) }
                }
                found => found?,
            };
            Ok(Arc::new(WorkingFile::new(self.shared.clone(), node, hold)))
        })?;
        let node = self.node(id).inspect_err(|_| {
            self.table.leave(&file, flags.change());
            self.table.close(&file);
        })?;
        if node.draft {
            // Its close has to publish it, even if nothing is written.
            let mut data = file.data.lock();
            data.generation += 1;
            // Before the lock is released: `sync_all` may publish the file at once.
            file.live.lock().created();
        }
        Ok((node, self.table.add(Open { file, flags })))
    }

    /// Opens a file. Fetches no content.
    ///
    /// # Errors
    /// `NotFound`; `Conflict` if another door removed the file; `IsADirectory` or `Invalid` for a node that
    /// is not a file; if it is opened for writing, `Locked`, `ReadOnly`, and `Unavailable` on a device that
    /// has no ids from its server yet.
    pub fn open(&self, actor: &Actor, id: NodeId, flags: OpenFlags) -> Result<Handle> {
        if flags.change() {
            self.drive.check_writable()?;
        }
        let mut tries = 0;
        loop {
            tries += 1;
            let handle = self.handle_for(id, flags)?;
            match self.make_ready(actor, handle, tries == OPEN_TRIES) {
                Ok(true) => return Ok(handle),
                // Another door has just replaced the file, and other handles may keep the old content: open
                // it again.
                Ok(false) => drop(self.release(handle)),
                Err(error) => {
                    // The caller gets no handle to release, and this error says more than a failed release.
                    let _ = self.release(handle);
                    return Err(error);
                }
            }
        }
    }

    /// Checks that a handle may change its file, and truncates the file if the flags demand it. Returns false
    /// if the file was replaced in the meantime, except on the `last` attempt.
    fn make_ready(&self, actor: &Actor, handle: Handle, last: bool) -> Result<bool> {
        let open = self.table.handle(handle)?;
        let file = &open.file;
        if open.flags.change() {
            // Check only after the handle is registered as a writer: if a lock is taken at the same time, one
            // of the two sees the other. A commit that passed its own check earlier is finished by now, and
            // has to be followed before anything is written over it.
            self.drive.locks().check_after_commits(actor, file.id)?;
            if !last && file.is_replaced() {
                return Ok(false);
            }
            // Such a commit may also have removed the file, or a folder above it: later writes to it would be
            // lost. A device learns that later, and then restores the file. The flag is read last, because it
            // is set before this mount removes the file.
            let is_gone =
                file.is_removed()? || (!self.shared.is_mirror && !is_in_tree(self.drive.catalog(), file.id)?);
            if is_gone && !file.unlinked_here.load(Ordering::Acquire) {
                return Err(Error::conflict(format!("node {} was removed", file.id)));
            }
            file.stale.store(true, Ordering::Release);
            file.writer_uid.store(actor.uid, Ordering::Relaxed);
        }
        if open.flags.truncate {
            file.resize(0)?;
        }
        Ok(true)
    }

    fn handle_for(&self, id: NodeId, flags: OpenFlags) -> Result<Handle> {
        let busy = flags.change().then(|| self.drive.files_in_use());
        let file = self.table.open(id, busy, || self.working_file(id))?;
        Ok(self.table.add(Open { file, flags }))
    }

    fn working_file(&self, id: NodeId) -> Result<Arc<WorkingFile>> {
        // Pin before the node is read, so that its version cannot be purged.
        let hold = self.drive.commits().hold();
        let node = self.drive.catalog().node(id)?;
        if !node.is_file() {
            let kind = if node.is_folder() { ErrorKind::IsADirectory } else { ErrorKind::Invalid };
            return Err(Error::new(kind, format!("node {id} is not a file")));
        }
        if node.nlink == 0 {
            // Another file may have its name by now, and writes to this one would be lost.
            return Err(Error::conflict(format!("node {id} was removed")));
        }
        Ok(Arc::new(WorkingFile::new(self.shared.clone(), node, hold)))
    }

    /// Returns true if a write through `handle` at `at`, or at the end, may have to wait for a server, or for
    /// space on the full disk of a device.
    pub fn may_wait(&self, handle: Handle, at: Option<u64>) -> bool {
        self.drive.chunks().has_waiting_writer()
            || self.table.handle(handle).is_ok_and(|open| open.file.may_wait(at))
    }

    /// Writes `data` at `offset`. Returns the number of bytes written, which is less than all only if the
    /// rest failed.
    ///
    /// # Errors
    /// `Invalid` for a wrong handle; `TooLarge`; `NoSpace`; errors of the store, also for bytes of earlier
    /// writes that could not be stored since.
    pub fn write(&self, handle: Handle, offset: u64, data: &[u8]) -> Result<usize> {
        self.table.writer(handle)?.file.write(Some(offset), data)
    }

    /// Writes `data` at the current end of the file, also while other handles write. Otherwise the same as
    /// [`Mount::write`].
    ///
    /// # Errors
    /// Same as [`Mount::write`].
    pub fn append(&self, handle: Handle, data: &[u8]) -> Result<usize> {
        self.table.writer(handle)?.file.write(None, data)
    }

    /// Publishes all changes of the file, as close(2) does. When this returns, other doors see them, and they
    /// survive a crash of the process.
    ///
    /// # Errors
    /// `NoSpace` and other errors of the store. The changes stay readable, and later calls retry.
    pub fn flush(&self, handle: Handle) -> Result<()> {
        let open = self.table.handle(handle)?;
        if open.flags.change() {
            open.file.commit(Durability::Process)?;
        }
        Ok(())
    }

    /// Publishes all changes of the file durably.
    ///
    /// # Errors
    /// Same as [`Mount::flush`]; errors of fdatasync(2).
    pub fn fsync(&self, handle: Handle) -> Result<()> {
        let open = self.table.handle(handle)?;
        if open.file.commit(Durability::Power)? {
            return Ok(());
        }
        // An earlier close or rename may have been committed without waiting for the disk.
        self.drive.chunks().sync()
    }

    /// Closes a handle. The last one that changes the file publishes the remaining changes. Most changes were
    /// published by [`Mount::flush`] at close(2). The kernel calls this later, when another process may be in
    /// the middle of writing the file.
    ///
    /// # Errors
    /// Same as [`Mount::flush`]. The handle is closed nevertheless. Unpublished changes are kept, and other
    /// doors cannot change the file, until the changes are stored: by [`Mount::sync_all`] or
    /// [`UnsavedFiles::retry`](crate::UnsavedFiles::retry), at the next close of the file, or after another
    /// file could be stored.
    pub fn release(&self, handle: Handle) -> Result<()> {
        if self.close_reader(handle) {
            return Ok(());
        }
        let open = self.table.remove(handle)?;
        let wrote = open.flags.change();
        let is_last = self.table.leave(&open.file, wrote);
        let done = if is_last { open.file.commit(Durability::Process) } else { Ok(false) };
        // Other doors may change the file only from now on: the commit above would have overwritten their
        // change.
        self.close(open);
        if done.as_ref().is_ok_and(|stored| *stored) {
            // There seems to be space again.
            self.table.save_unsaved();
        }
        // A handle that only read does not report errors of other writers.
        if wrote { done.map(drop) } else { Ok(()) }
    }

    /// Closes a handle that only reads, if its file has no changes to publish. Otherwise changes nothing and
    /// returns false: only [`Mount::release`] can close the handle. Never waits for a server.
    pub fn close_reader(&self, handle: Handle) -> bool {
        let Ok(open) = self.table.handle(handle) else { return false };
        // A process that changes the file from now on has a handle of its own, whose close publishes that.
        let is_published = || open.file.data.try_lock().is_some_and(|data| data.is_clean());
        let closes = !open.flags.change() && is_published() && self.table.remove(handle).is_ok();
        if closes {
            self.close(open);
        }
        closes
    }

    /// Closes the file of a handle that was removed.
    fn close(&self, open: Arc<Open>) {
        self.table.close(&open.file);
        let id = open.file.id;
        drop(open);
        self.table.inodes.closed(id);
    }

    /// Makes changes of names in a folder, and all other earlier commits, durable.
    pub fn fsync_folder(&self, id: NodeId) -> Result<()> {
        let _ = id;
        self.drive.chunks().sync()
    }

    /// Publishes the changes of all files durably. Call it before an unmount.
    ///
    /// # Errors
    /// Returns the first error. The other files are published nevertheless.
    pub fn sync_all(&self) -> Result<()> {
        self.publish_all(|_, error| Err(error))
    }

    /// Does the same, and leaves each file whose commit fails to `rescue`.
    pub(super) fn publish_all(&self, rescue: fn(&WorkingFile, Error) -> Result<()>) -> Result<()> {
        let mut result = Ok(());
        for file in self.table.all() {
            let saved = file.commit(Durability::Process).map(|_| self.table.drop_saved(file.id));
            let Err(error) = saved.or_else(|error| rescue(&file, error)) else { continue };
            result = result.and(Err(match self.drive.path_of(file.id) {
                Ok(path) => error.about(path),
                Err(_) => error,
            }));
        }
        result.and(self.drive.chunks().sync())
    }

    /// Publishes a draft that is about to get another name, so that other doors see a file under that name.
    ///
    /// # Errors
    /// Returns errors of the store; `Conflict` if the draft changed in the meantime.
    pub(super) fn publish_draft(&self, node: &Node) -> Result<()> {
        if !node.draft {
            return Ok(());
        }
        if let Some(file) = self.table.find(node.id)
            && file.commit(Durability::Process)?
        {
            return Ok(());
        }
        // There are no changes here, for one of three reasons. The file was published after `node` was read;
        // `node` is outdated then. Or its creator is about to open it. Or its last close failed, and its
        // changes were given up.
        let node = match self.drive.catalog().node(node.id) {
            Ok(node) if node.draft => node,
            Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
            _ => return Ok(()),
        };
        let expect = vec![Expect::Version(node.id, node.version)];
        let head = node.head().cloned().unwrap_or_default();
        let op = Op::SetContent { node: node.id, head, mtime: node.mtime, interim: None, base: None };
        let actor = Actor::of_mount(self.shared.mount, node.uid, node.gid);
        self.drive.commits().commit_unchecked(&actor, expect, vec![op], Durability::Process).map(drop)
    }
}
