//! File operations of a mount: create, open, write, flush, fsync and release.

use super::table::OpenHandle;
use super::working_file::WorkingFile;
use super::{Handle, Mount, NewMode, OpenFlags};
use crate::fetch::ReadContext;
use crate::{Actor, acl, is_in_tree};
use larder_core::{Error, ErrorKind, Location, Node, NodeContent, NodeId, NodeKind, Result};
use larder_store::catalog::NewNode;
use larder_store::{Durability, Expect, Op};
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// Maximum number of attempts to open a file for writing while another frontend keeps replacing it.
const MAX_OPEN_ATTEMPTS: u32 = 3;

impl Mount {
    /// Creates and opens a file. If opened for writing, the file is a draft that other frontends
    /// cannot see until [`Mount::flush`], [`Mount::fsync`] or [`Mount::release`] publishes it.
    ///
    /// # Errors
    /// `Exists`; `NotFound` if the parent does not exist; `NotADirectory` if the parent is not a
    /// folder; `Locked`.
    pub fn create(
        &self,
        actor: &Actor,
        location: Location,
        mode: impl Into<NewMode>,
        flags: OpenFlags,
    ) -> Result<(Node, Handle)> {
        let (parent, name) = location;
        let NewMode { mode, umask } = mode.into();
        let mut new_node = NewNode {
            draft: flags.write,
            content: NodeContent::File(Default::default()),
            ..self.new_node(actor, parent, NodeKind::File, mode)?
        };
        let id = new_node.id;
        let ops = acl::create_ops(
            self.drive.catalog(),
            (parent, name.clone()),
            &mut new_node,
            umask,
        )?;

        // Mark the file as in use before the commit. If another frontend replaced the draft, it
        // would be lost permanently.
        let _writing = if flags.is_modifying() {
            Some(self.drive.files_in_use().mark_writing(id))
        } else {
            None
        };
        self.drive
            .commit(actor, Vec::new(), ops, Durability::Process)?;

        let files_in_use = flags.is_modifying().then(|| self.drive.files_in_use());
        let file = self.table.open(id, files_in_use, || {
            let pin = self.drive.commits().pin_file(id);
            let node = match self.drive.catalog().node(id) {
                // The draft was already removed. Its creator still gets an open, unlinked file.
                Err(error) if error.kind() == ErrorKind::NotFound => Node {
                    nlink: 0,
                    ..new_node.into_node(parent, name, self.drive.now())
                },
                result => result?,
            };
            Ok(Arc::new(WorkingFile::new(self.shared.clone(), node, pin)))
        })?;
        let node = self.node(id).inspect_err(|_| {
            self.table.unregister_writer(&file, flags.is_modifying());
            self.table.close(&file);
        })?;

        if node.draft {
            // Mark the file dirty, so that closing publishes it even if nothing is written.
            let mut data = file.data.lock();
            file.mark_dirty(&mut data);
            // Do this before releasing the lock, because `sync_all` may publish the file right
            // away.
            file.live.lock().mark_created();
        }
        let handle = self.table.add(file, flags);

        // Check only now, because the database can be replaced until its journal exists.
        if let Err(error) = self.check_journal(&node) {
            if let Some(name) = &node.name {
                let _ = self.unlink(actor, parent, name);
            }
            let _ = self.release(handle);
            return Err(error);
        }
        Ok((node, handle))
    }

    /// Opens a file without fetching any content.
    ///
    /// # Errors
    /// `NotFound`; `Conflict` if another frontend removed the file; `IsADirectory` or `Invalid` if
    /// the node is not a file. When opening for writing: `Locked`, `ReadOnly`, or `Unavailable` on
    /// a device that has not yet received node ids from its server.
    pub fn open(&self, actor: &Actor, id: NodeId, flags: OpenFlags) -> Result<Handle> {
        let files_in_use = self.drive.files_in_use();
        if flags.is_modifying() {
            self.drive.check_writable()?;
            files_in_use.wait_for_other_mounts(id, self.number());
        }

        let mut tries = 0;
        loop {
            tries += 1;
            let handle = self.open_handle(id, flags)?;
            // Two mounts share neither pages nor locks, so their writers would undo each other's
            // changes. Checking after the open means that two racing writers cannot both pass.
            if flags.is_modifying() && files_in_use.is_written_elsewhere(id, self.number()) {
                let _ = self.release(handle);
                let message = "the file is open for writing in another mount";
                return Err(Error::new(ErrorKind::Locked, message));
            }

            match self.prepare_handle(actor, handle, tries == MAX_OPEN_ATTEMPTS) {
                Ok(true) => return Ok(handle),
                // Another frontend just replaced the file, and other handles may be keeping the old
                // content. Open it again.
                Ok(false) => {
                    let _ = self.release(handle);
                }
                Err(error) => {
                    // The caller gets no handle, so release it here. The original error is more
                    // useful than a release error.
                    let _ = self.release(handle);
                    return Err(error);
                }
            }
        }
    }

    /// Checks that a handle may change its file, and truncates the file if the flags demand it.
    /// Returns false if the file was replaced in the meantime, unless `is_last_attempt` is set.
    fn prepare_handle(&self, actor: &Actor, handle: Handle, is_last_attempt: bool) -> Result<bool> {
        let open = self.table.handle(handle)?;
        let file = &open.file;
        if open.flags.is_modifying() {
            // Check only after registering as a writer, so that this open and a concurrent lock
            // request cannot miss each other. Any commit that passed its check earlier has now
            // finished, and must be picked up before writing.
            self.drive.locks().check_after_commits(actor, file.id)?;
            if !is_last_attempt && file.is_replaced() {
                return Ok(false);
            }
            if self.shared.is_mirror
                && let Ok(node) = self.drive.catalog().node(file.id)
            {
                self.check_journal(&node)?;
            }

            // Such a commit may also have removed the file or an ancestor, in which case later
            // writes would be lost. A device (`is_mirror`) need not check the ancestors, because it
            // revives a file that the server has removed.
            let is_gone = file.is_removed()?
                || (!self.shared.is_mirror && !is_in_tree(self.drive.catalog(), file.id)?);
            // A file that this mount has unlinked may still be opened. Read the flag last, because
            // it is set before the removal is committed.
            if is_gone && !file.unlinked_locally.load(Ordering::Acquire) {
                return Err(Error::conflict(format!("node {} was removed", file.id)));
            }

            // Ask now, because the handle keeps its content even if the file is replaced.
            if let Some(outbox) = self.drive.catalog().outbox()
                && outbox.is_hosted(file.id)?
            {
                file.must_fetch.store(true, Ordering::Release);
            }

            // Make the next access pick up the latest version from the catalog.
            file.stale.store(true, Ordering::Release);
            file.writer_uid.store(actor.uid, Ordering::Relaxed);
        }

        if open.flags.truncate {
            file.resize(0)?;
        }
        Ok(true)
    }

    fn open_handle(&self, id: NodeId, flags: OpenFlags) -> Result<Handle> {
        let files_in_use = flags.is_modifying().then(|| self.drive.files_in_use());
        let file = self
            .table
            .open(id, files_in_use, || self.load_working_file(id))?;
        Ok(self.table.add(file, flags))
    }

    fn load_working_file(&self, id: NodeId) -> Result<Arc<WorkingFile>> {
        // Pin before the node is read, so that its version cannot be purged.
        let pin = self.drive.commits().pin_file(id);
        let node = self.drive.catalog().node(id)?;
        if !node.is_file() {
            let kind = if node.is_folder() {
                ErrorKind::IsADirectory
            } else {
                ErrorKind::Invalid
            };
            return Err(Error::new(kind, format!("node {id} is not a file")));
        }
        if node.nlink == 0 {
            // Another file may have its name by now, and writes to this one would be lost.
            return Err(Error::conflict(format!("node {id} was removed")));
        }
        Ok(Arc::new(WorkingFile::new(self.shared.clone(), node, pin)))
    }

    /// Returns true if a write through `handle` may have to wait for a server. `offset` is the
    /// offset of the write, or `None` for an append.
    pub fn may_wait(&self, handle: Handle, offset: Option<u64>) -> bool {
        self.table
            .handle(handle)
            .is_ok_and(|open| open.file.may_wait(offset))
    }

    /// Fetches a published file whole, as the first write through `handle` would. With the writer's
    /// `context`, the download is listed with its program, and ends when that is killed.
    ///
    /// # Errors
    /// `Invalid` for an invalid handle; `Unavailable` if the file's host is away; `NoSpace`.
    pub fn prepare_write(&self, handle: Handle, context: ReadContext) -> Result<()> {
        let open = self.table.writer(handle)?;
        if !open.file.is_hosted(&open.file.data.lock())? {
            return Ok(());
        }
        let mut data = open.file.lock_all()?;
        open.file
            .fetch_hosted(&mut data, context.open_since(open.opened_at))
    }

    /// Lets a device change a published file that [`Mount::prepare_write`] could not fetch, for
    /// data that the application has already handed over. The upload then waits for the host.
    pub fn write_without_fetching(&self, handle: Handle) -> Result<()> {
        let open = self.table.writer(handle)?;
        open.file.must_fetch.store(false, Ordering::Release);
        Ok(())
    }

    /// Writes `data` at `offset`. Returns the number of bytes written, which is less than the
    /// length of `data` only if writing the rest failed.
    ///
    /// # Errors
    /// `Invalid` for an invalid handle; `TooLarge`; `NoSpace`; `QuotaExceeded` on a device; store
    /// errors, including those from storing the data of earlier writes.
    pub fn write(&self, handle: Handle, offset: u64, data: &[u8]) -> Result<usize> {
        self.table.writer(handle)?.file.write(Some(offset), data)
    }

    /// Atomically appends `data` to the file, even while other handles are writing. Otherwise like
    /// [`Mount::write`].
    ///
    /// # Errors
    /// Same as [`Mount::write`].
    pub fn append(&self, handle: Handle, data: &[u8]) -> Result<usize> {
        self.table.writer(handle)?.file.write(None, data)
    }

    /// Publishes all changes to the file, as on close(2). On return, they are visible to other
    /// frontends and survive a process crash. The exception is the first flush of a handle that has
    /// only truncated its file, which leaves the truncation to the next flush or to the release.
    ///
    /// # Errors
    /// `NoSpace` and other store errors. The changes remain readable, and later calls retry.
    pub fn flush(&self, handle: Handle) -> Result<()> {
        let open = self.table.handle(handle)?;

        // For `command >file`, a shell opens the file, duplicates the descriptor and closes the
        // original. Publishing now would empty the file for everyone, and leave it empty if the
        // command's output cannot be stored.
        let is_first = !open.was_flushed.swap(true, Ordering::Relaxed);
        if is_first && open.flags.write && open.flags.truncate {
            let data = open.file.data.lock();
            if data.size == 0 && data.root.size_bytes > 0 {
                return Ok(());
            }
        }

        if open.flags.is_modifying() {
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
        let has_committed = open.file.commit(Durability::Power)?;
        if has_committed {
            return Ok(());
        }
        // An earlier close or rename may have been committed without waiting for the disk.
        self.drive.chunks().sync()
    }

    /// Closes a handle. The last writing handle publishes any changes that [`Mount::flush`] has not
    /// already published at close(2). Other handles do not publish, because the kernel sends a
    /// release some time after the close, when another process may be in the middle of writing.
    ///
    /// # Errors
    /// Same as [`Mount::flush`]. The handle is closed regardless. Unpublished changes are kept, and
    /// other frontends cannot modify the file until they are stored. Storing is retried by
    /// [`Mount::sync_all`] and [`UnsavedFiles::retry`](crate::UnsavedFiles::retry), on the next
    /// close of the file, and after another file is stored successfully.
    pub fn release(&self, handle: Handle) -> Result<()> {
        if self.try_close_reader(handle) {
            return Ok(());
        }
        let open = self.table.remove(handle)?;
        let is_writer = open.flags.is_modifying();
        let is_last = self.table.unregister_writer(&open.file, is_writer);
        let result = if is_last {
            open.file.commit(Durability::Process)
        } else {
            Ok(false)
        };
        // Allow other frontends to modify the file only now, since the commit above would have
        // overwritten their change.
        self.close(open);
        if result.as_ref().is_ok_and(|stored| *stored) {
            // A successful commit suggests that space is available again.
            self.table.save_unsaved();
        }
        // A handle that only read does not report errors of other writers.
        if is_writer { result.map(drop) } else { Ok(()) }
    }

    /// Closes a read-only handle if its file has no unpublished changes. Otherwise does nothing and
    /// returns false, and the caller must use [`Mount::release`]. Never waits for a server.
    pub fn try_close_reader(&self, handle: Handle) -> bool {
        let Ok(open) = self.table.handle(handle) else {
            return false;
        };
        if open.flags.is_modifying() {
            return false;
        }
        // Any later change comes through another handle, whose close will publish it.
        let is_published = open
            .file
            .data
            .try_lock()
            .is_some_and(|data| data.is_clean());
        if !is_published {
            return false;
        }

        if self.table.remove(handle).is_err() {
            return false;
        }
        self.close(open);
        true
    }

    /// Closes the file of a handle that has been removed from the table of open files.
    fn close(&self, open: Arc<OpenHandle>) {
        if let Some(fetcher) = self.drive.fetcher() {
            fetcher.record_close(&mut open.file.reads.lock());
        }

        self.table.close(&open.file);
        let id = open.file.id;
        drop(open);
        self.table.inodes.on_close(id);

        if self.drive.is_remote()
            && self.drive.past_time().is_none()
            && let Err(error) = self.drive.opened_files().record(id)
        {
            tracing::debug!(%error, node = id.0, "failed to remember an opened file");
        }
    }

    /// Makes changes of names in a folder, and all other earlier commits, durable.
    pub fn fsync_folder(&self, _id: NodeId) -> Result<()> {
        self.drive.chunks().sync()
    }

    /// Publishes the changes of all files durably. Call it before an unmount.
    ///
    /// # Errors
    /// Returns the first error. The other files are published nevertheless.
    pub fn sync_all(&self) -> Result<()> {
        self.publish_all(|_, error| Err(error))
    }

    /// Like `sync_all`, but passes each file whose commit fails to `rescue`.
    pub(super) fn publish_all(&self, rescue: fn(&WorkingFile, Error) -> Result<()>) -> Result<()> {
        let mut result = Ok(());
        for file in self.table.all() {
            let Err(cause) = file.commit(Durability::Process) else {
                self.table.drop_saved(file.id);
                continue;
            };
            let Err(error) = rescue(&file, cause) else {
                continue;
            };
            let error = match self.drive.path_of(file.id) {
                Ok(path) => error.context(path),
                Err(_) => error,
            };
            if result.is_ok() {
                result = Err(error);
            }
        }

        let synced = self.drive.chunks().sync();
        result.and(synced)
    }

    /// Publishes a draft that is about to get another name, so that other frontends see a file
    /// under that name.
    ///
    /// # Errors
    /// Store errors; `Conflict` if the draft changed concurrently.
    pub(super) fn publish_draft(&self, node: &Node) -> Result<()> {
        if !node.draft {
            return Ok(());
        }
        if let Some(file) = self.table.find(node.id) {
            let is_published = file.commit(Durability::Process)?;
            if is_published {
                return Ok(());
            }
        }

        // There are no local changes. Either the file was published after `node` was read, or its
        // creator has not opened it yet, or its last close failed and the changes were discarded.
        let node = match self.drive.catalog().node(node.id) {
            Ok(node) if node.draft => node,
            Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
            _ => return Ok(()),
        };

        let expect = vec![Expect::Version(node.id, node.version)];
        let root = node.manifest_root().cloned().unwrap_or_default();
        let op = Op::SetContent {
            node: node.id,
            root,
            mtime: node.mtime,
            interim: None,
            base: None,
        };
        let actor = Actor::for_mount(self.shared.mount, node.uid, node.gid);
        self.drive
            .commits()
            .commit_unchecked(&actor, expect, vec![op], Durability::Process)
            .map(drop)
    }
}
