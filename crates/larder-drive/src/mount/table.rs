//! Unpublished and unsaved changes: the table of open files and their handles. Sharded, so that operations on
//! different files rarely wait for one another.

use super::file::{OpenFileState, WorkingFile};
use super::{Handle, Inodes, OpenFlags};
use crate::{Drive, FilesInUse, WriteMark};
use larder_core::{Error, Node, NodeId, Result};
use larder_store::Durability;
use parking_lot::{Mutex, RwLock};
use std::collections::hash_map::Entry;
use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

/// The number of shards: more than the threads of a mount.
const SHARDS: usize = 32;
/// The most files without a handle that are kept because their last commit failed. The changes of further
/// ones are given up.
const UNSAVED_MAX: usize = 256;
/// The most closed files that are remembered. If more are closed during a listing, all of its nodes are read
/// again.
const CLOSED_MAX: usize = 1024;

/// The open file behind a handle.
pub(super) struct Open {
    pub file: Arc<WorkingFile>,
    pub flags: OpenFlags,
}

struct Slot {
    file: Arc<WorkingFile>,
    handles: usize,
    /// The number of handles that change the file.
    writers: usize,
    /// Marks the file as open for writing, for other doors. Set while there are such handles, and then until
    /// the file is saved: the commit would otherwise overwrite a version that another door published before
    /// it.
    writing: Option<WriteMark>,
}

impl Slot {
    /// Lets other doors change the file again, if no handle here changes it and it is saved. Returns true if
    /// the slot can be dropped.
    fn drop_saved(&mut self) -> bool {
        let saved = self.writers == 0 && self.file.is_saved();
        if saved {
            self.writing = None;
            *self.file.copy_writing.lock() = None;
            self.file.note_outcome(None);
        }
        saved && self.handles == 0
    }
}

#[derive(Default)]
struct Files {
    current: HashMap<NodeId, Slot>,
    /// Files whose content another door replaced. Their handles keep the old content.
    detached: Vec<Slot>,
}

impl Files {
    /// Returns the slot of `file`; `None` for replaced content that was opened again after its last close.
    fn own(&mut self, file: &Arc<WorkingFile>) -> Option<&mut Slot> {
        let is_it = |slot: &&mut Slot| Arc::ptr_eq(&slot.file, file);
        let current = self.current.get_mut(&file.id).into_iter();
        current.chain(&mut self.detached).find(is_it)
    }

    /// Drops the slot of `file`. Returns true if it was the current one of its node.
    fn remove(&mut self, file: &Arc<WorkingFile>) -> bool {
        let is_it = |slot: &Slot| Arc::ptr_eq(&slot.file, file);
        self.detached.retain(|slot| !is_it(slot));
        let is_current = self.current.get(&file.id).is_some_and(is_it);
        if is_current {
            self.current.remove(&file.id);
        }
        is_current
    }

    fn all(&self) -> impl Iterator<Item = &Slot> {
        self.current.values().chain(&self.detached)
    }
}

/// The files that were closed after this mount had changed them.
#[derive(Default)]
struct ClosedFiles {
    count: u64,
    /// The last of them, the newest at the end.
    last: VecDeque<NodeId>,
}

impl ClosedFiles {
    fn add(&mut self, id: NodeId) {
        self.count += 1;
        self.last.push_back(id);
        if self.last.len() > CLOSED_MAX {
            self.last.pop_front();
        }
    }
}

/// The open files of a mount.
#[derive(Default)]
pub(super) struct OpenFileTable {
    files: [Mutex<Files>; SHARDS],
    /// The number of current files. While it is 0, lookups need no lock.
    count: AtomicUsize,
    handles: [RwLock<HashMap<u64, Arc<Open>>>; SHARDS],
    next: AtomicU64,
    unsaved: AtomicUsize,
    closed: Mutex<ClosedFiles>,
    /// The inode numbers of files whose content was replaced while they were open.
    pub inodes: Arc<Inodes>,
}

impl OpenFileTable {
    /// Creates the table of a mount of `drive`.
    pub fn new(drive: &Arc<Drive>) -> Self {
        Self { inodes: Arc::new(Inodes::new(drive)), ..Self::default() }
    }

    /// Returns the open file of a node, if there is one.
    pub fn find(&self, id: NodeId) -> Option<Arc<WorkingFile>> {
        if self.count.load(Ordering::SeqCst) == 0 {
            return None;
        }
        self.shard(id).lock().current.get(&id).map(|slot| slot.file.clone())
    }

    /// Returns how many files were closed after changes so far, for [`OpenFileTable::was_closed`].
    pub fn closes(&self) -> u64 {
        self.closed.lock().count
    }

    /// Returns true if a file was changed and closed since [`OpenFileTable::closes`] returned `closes`, or
    /// may have been. Its node may lack what processes have seen, if it was read from the catalog in between.
    pub fn was_closed(&self, id: NodeId, closes: u64) -> bool {
        let closed = self.closed.lock();
        let new = (closed.count - closes) as usize;
        new > closed.last.len() || closed.last.iter().rev().take(new).any(|last| *last == id)
    }

    fn shard(&self, id: NodeId) -> &Mutex<Files> {
        &self.files[id.0 as usize % SHARDS]
    }

    /// Returns the node of an open file with its live attributes; `None` if it is not open. If another door
    /// replaced the content, leaves the old content to its handles and returns the new node: a caller must
    /// never get the size of one content with the inode number of the other.
    pub fn live_node(&self, id: NodeId) -> Result<Option<Node>> {
        if self.count.load(Ordering::SeqCst) == 0 {
            return Ok(None);
        }
        let mut files = self.shard(id).lock();
        let Some(slot) = files.current.get(&id) else { return Ok(None) };
        let file = slot.file.clone();
        match file.show(slot.writers)? {
            OpenFileState::Open(node) => Ok(Some(*node)),
            OpenFileState::Replaced => {
                self.detach(&mut files, id);
                file.shared.drive.catalog().node(id).map(Some)
            }
        }
    }

    /// If another door replaced the file, leaves the old content to its handles. Later opens get the new one.
    pub fn refresh(&self, id: NodeId) {
        if self.count.load(Ordering::SeqCst) > 0 {
            self.detach_replaced(&mut self.shard(id).lock(), id);
        }
    }

    fn detach_replaced(&self, files: &mut Files, id: NodeId) {
        if files.current.get(&id).is_some_and(|slot| slot.file.keeps(slot.writers) && slot.file.is_replaced())
        {
            self.detach(files, id);
        }
    }

    fn detach(&self, files: &mut Files, id: NodeId) {
        let Some(mut slot) = files.current.remove(&id) else { return };
        slot.file.replaced.store(true, Ordering::Release);
        // A file without a handle is only waiting to be saved.
        if slot.handles > 0 {
            self.inodes.replace(&slot.file);
        }
        // Last, because callers that find no open file take no lock: they must get the new number with the
        // new content.
        self.count.fetch_sub(1, Ordering::AcqRel);
        // No handle here writes the new content of the node.
        slot.writing = None;
        files.detached.push(slot);
    }

    /// Adds a handle to a file whose content was replaced.
    pub fn join(&self, file: &Arc<WorkingFile>) {
        if let Some(slot) = self.shard(file.id).lock().own(file) {
            if slot.handles == 0 {
                self.unsaved.fetch_sub(1, Ordering::Relaxed);
            }
            slot.handles += 1;
        }
    }

    /// Adds a handle to the open file of a node. If there is none, `make` opens it. Pass `busy` for a handle
    /// that changes the file, to register it as a writer.
    ///
    /// # Errors
    /// Returns errors of `make`, which must not commit.
    pub fn open(
        &self,
        id: NodeId,
        busy: Option<&FilesInUse>,
        make: impl FnOnce() -> Result<Arc<WorkingFile>>,
    ) -> Result<Arc<WorkingFile>> {
        // `make` reads the node under the lock, and from now on every lookup takes the lock. So a later
        // commit finds the file here and marks it.
        let mut files = self.shard(id).lock();
        // A handle that only reads may still get the old content until the commit of the other door returns,
        // so the marks are enough for it.
        if files.current.get(&id).is_some_and(|slot| busy.is_some() || slot.file.may_be_replaced()) {
            self.detach_replaced(&mut files, id);
        }
        let slot = match files.current.entry(id) {
            Entry::Occupied(slot) => {
                if slot.get().handles == 0 {
                    self.unsaved.fetch_sub(1, Ordering::Relaxed);
                }
                slot.into_mut()
            }
            Entry::Vacant(vacant) => {
                self.count.fetch_add(1, Ordering::SeqCst);
                let file = make().inspect_err(|_| {
                    self.count.fetch_sub(1, Ordering::SeqCst);
                })?;
                vacant.insert(Slot { file, handles: 0, writers: 0, writing: None })
            }
        };
        slot.handles += 1;
        if let Some(busy) = busy {
            slot.writers += 1;
            slot.file.writers.store(slot.writers, Ordering::Release);
            slot.writing.get_or_insert_with(|| busy.writing(id));
        }
        Ok(slot.file.clone())
    }

    /// Unregisters a writer whose handle is about to be closed; `wrote` is false for a handle that only read.
    /// Returns true if no writer is left: the caller then has to save the file.
    pub fn leave(&self, file: &Arc<WorkingFile>, wrote: bool) -> bool {
        let mut files = self.shard(file.id).lock();
        let Some(slot) = files.own(file) else { return false };
        slot.writers = slot.writers.saturating_sub(usize::from(wrote));
        file.writers.store(slot.writers, Ordering::Release);
        slot.writers == 0
    }

    /// Removes a handle from the file. A file without handles that is not saved is kept to be saved later, up
    /// to [`UNSAVED_MAX`] files.
    pub fn close(&self, file: &Arc<WorkingFile>) {
        let id = file.id;
        let mut files = self.shard(id).lock();
        let Some(slot) = files.own(file) else { return };
        slot.handles = slot.handles.saturating_sub(1);
        if !slot.drop_saved() {
            if slot.handles > 0 || self.unsaved.fetch_add(1, Ordering::Relaxed) < UNSAVED_MAX {
                return;
            }
            self.unsaved.fetch_sub(1, Ordering::Relaxed);
            tracing::error!(node = id.0, "discarded the changes of a closed file that could not be saved");
        }
        self.forget(&mut files, file);
    }

    fn forget(&self, files: &mut Files, file: &Arc<WorkingFile>) {
        if file.data.lock().committed > 0 {
            // First, for callers that no longer find the file.
            self.closed.lock().add(file.id);
        }
        if files.remove(file) {
            self.count.fetch_sub(1, Ordering::AcqRel);
        }
    }

    /// Drops the files of a node that were kept to be saved, if they are saved by now or removed.
    pub fn drop_saved(&self, id: NodeId) {
        let mut files = self.shard(id).lock();
        let Files { current, detached } = &mut *files;
        let own =
            current.get_mut(&id).into_iter().chain(detached.iter_mut().filter(|slot| slot.file.id == id));
        let gone: Vec<_> = own.filter_map(|slot| slot.drop_saved().then(|| slot.file.clone())).collect();
        for file in gone {
            self.forget(&mut files, &file);
            self.unsaved.fetch_sub(1, Ordering::Relaxed);
        }
    }

    /// Returns the files without a handle that are kept to be saved.
    pub fn unsaved(&self) -> Vec<Arc<WorkingFile>> {
        if self.unsaved.load(Ordering::Relaxed) == 0 {
            return Vec::new();
        }
        self.files_where(|slot| slot.handles == 0)
    }

    /// Retries to save the files whose last close could not. Stops at the first failure, because the next
    /// file would probably wait for the same disk or server. Begins with the files that were retried least,
    /// so that a file that always fails does not keep the others from being saved.
    pub fn save_unsaved(&self) {
        let mut files = self.unsaved();
        files.sort_by_cached_key(|file| file.retries.load(Ordering::Relaxed));
        for file in files {
            file.retries.fetch_add(1, Ordering::Relaxed);
            if file.commit(Durability::Process).is_err() {
                return;
            }
            self.drop_saved(file.id);
        }
    }

    /// Does the same as [`OpenFileTable::save_unsaved`]. Before, lets go of history that no open file needs:
    /// on a device, it may take the space that the unsaved files lack.
    pub fn retry_unsaved(&self) {
        self.all().iter().for_each(|file| file.renew_hold());
        self.save_unsaved();
    }

    /// Returns all open files.
    pub fn all(&self) -> Vec<Arc<WorkingFile>> {
        self.files_where(|_| true)
    }

    fn files_where(&self, is_wanted: fn(&Slot) -> bool) -> Vec<Arc<WorkingFile>> {
        let mut files = Vec::new();
        for shard in &self.files {
            files.extend(shard.lock().all().filter(|slot| is_wanted(slot)).map(|slot| slot.file.clone()));
        }
        files
    }

    /// Makes open files drop their manifests, except those that are in use or have changes.
    pub fn forget_manifests(&self) {
        for shard in &self.handles {
            let files: Vec<_> = shard.read().values().map(|open| open.file.clone()).collect();
            files.iter().for_each(|file| file.forget_manifest());
        }
    }

    /// Creates a handle.
    pub fn add(&self, open: Open) -> Handle {
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        self.handles[number as usize % SHARDS].write().insert(number, Arc::new(open));
        Handle(number)
    }

    /// Returns the open file behind a handle.
    pub fn handle(&self, handle: Handle) -> Result<Arc<Open>> {
        let open = self.handles[handle.0 as usize % SHARDS].read().get(&handle.0).cloned();
        open.ok_or_else(|| bad(handle))
    }

    /// Returns the open file behind a handle that is open for writing.
    pub fn writer(&self, handle: Handle) -> Result<Arc<Open>> {
        Some(self.handle(handle)?).filter(|open| open.flags.write).ok_or_else(|| bad(handle))
    }

    /// Removes a handle.
    pub fn remove(&self, handle: Handle) -> Result<Arc<Open>> {
        let open = self.handles[handle.0 as usize % SHARDS].write().remove(&handle.0);
        open.ok_or_else(|| bad(handle))
    }
}

fn bad(handle: Handle) -> Error {
    Error::invalid(format!("handle {} is closed, or not open for writing", handle.0))
}
