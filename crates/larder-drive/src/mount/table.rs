//! The table of open files and their handles, including closed files whose changes are not saved
//! yet. Sharded so that operations on different files rarely contend.

use super::working_file::{OpenFileState, WorkingFile};
use super::{Handle, Inodes, OpenFlags};
use crate::{FilesInUse, WriteGuard};
use larder_core::{Error, Node, NodeId, Result};
use larder_store::Durability;
use parking_lot::{Mutex, RwLock};
use std::collections::hash_map::Entry;
use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Instant;

/// The number of shards, which is more than the number of threads that a mount uses.
const SHARDS: usize = 32;
/// Maximum number of closed files retained because their last commit failed. Beyond this, changes
/// are discarded.
const MAX_UNSAVED_FILES: usize = 256;
/// Number of recently closed files to remember. If more are closed during a listing, all of its
/// nodes are reread.
const MAX_CLOSED_FILES: usize = 1024;

/// The open file behind a handle.
pub(super) struct OpenHandle {
    pub file: Arc<WorkingFile>,
    pub flags: OpenFlags,
    pub opened_at: Instant,
    /// Set once a file descriptor of this handle has been closed.
    pub was_flushed: AtomicBool,
}

struct Slot {
    file: Arc<WorkingFile>,
    handles: usize,
    /// The number of handles that change the file.
    writers: usize,
    /// Blocks other frontends from modifying the file. Held while there are writers and until the
    /// file is saved, because the commit would otherwise overwrite a version that another frontend
    /// had published in the meantime.
    write_guard: Option<WriteGuard>,
}

impl Slot {
    /// Releases the write guard if the file has no writers and is saved. Returns true if the slot
    /// can be dropped.
    fn release_if_saved(&mut self) -> bool {
        let saved = self.writers == 0 && self.file.is_saved();
        if saved {
            self.write_guard = None;
            *self.file.separate_file_guard.lock() = None;
            // Clear any earlier failure to save the file.
            self.file.record_outcome(None);
        }

        let can_drop = saved && self.handles == 0;
        if can_drop {
            // An unlinked file needed its autosave until now, to protect its chunks.
            self.file.discard_autosave();
        }
        can_drop
    }
}

#[derive(Default)]
struct Shard {
    current: HashMap<NodeId, Slot>,
    /// Files whose content another frontend replaced. Their handles keep the old content.
    detached: Vec<Slot>,
}

impl Shard {
    /// Returns the slot of `file`; `None` for replaced content that was opened again after its last
    /// close.
    fn slot_mut(&mut self, file: &Arc<WorkingFile>) -> Option<&mut Slot> {
        let is_same = |slot: &&mut Slot| Arc::ptr_eq(&slot.file, file);
        let current = self.current.get_mut(&file.id).into_iter();
        current.chain(&mut self.detached).find(is_same)
    }

    /// Drops the slot of `file`. Returns true if it was the current one of its node.
    fn remove(&mut self, file: &Arc<WorkingFile>) -> bool {
        let is_same = |slot: &Slot| Arc::ptr_eq(&slot.file, file);
        self.detached.retain(|slot| !is_same(slot));
        let is_current = self.current.get(&file.id).is_some_and(is_same);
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
    /// The most recently closed files, newest last.
    recent: VecDeque<NodeId>,
}

impl ClosedFiles {
    fn add(&mut self, id: NodeId) {
        self.count += 1;
        self.recent.push_back(id);
        if self.recent.len() > MAX_CLOSED_FILES {
            self.recent.pop_front();
        }
    }
}

/// The open files of a mount.
#[derive(Default)]
pub(super) struct OpenFileTable {
    files: [Mutex<Shard>; SHARDS],
    /// The number of open files, excluding detached ones. While it is 0, lookups need no lock.
    count: AtomicUsize,
    handles: [RwLock<HashMap<u64, Arc<OpenHandle>>>; SHARDS],
    next_handle: AtomicU64,
    /// The number of slots without a handle, which exist only because their file is not saved yet.
    unsaved: AtomicUsize,
    closed: Mutex<ClosedFiles>,
    /// The inode numbers of files whose content was replaced while they were open.
    pub inodes: Arc<Inodes>,
}

impl OpenFileTable {
    /// Creates an empty table.
    pub fn new(inodes: Inodes) -> Self {
        Self {
            inodes: Arc::new(inodes),
            ..Self::default()
        }
    }

    /// Returns the open file of a node, if there is one.
    pub fn find(&self, id: NodeId) -> Option<Arc<WorkingFile>> {
        if self.count.load(Ordering::SeqCst) == 0 {
            return None;
        }
        self.shard(id)
            .lock()
            .current
            .get(&id)
            .map(|slot| slot.file.clone())
    }

    /// Returns the number of files that have been closed after modification so far, for use with
    /// [`OpenFileTable::was_closed`].
    pub fn close_count(&self) -> u64 {
        self.closed.lock().count
    }

    /// Returns true if the file may have been modified and closed since
    /// [`OpenFileTable::close_count`] returned `earlier_count`. If so, a node read from the catalog
    /// in between may be missing changes that processes have already seen.
    pub fn was_closed(&self, id: NodeId, earlier_count: u64) -> bool {
        let closed = self.closed.lock();
        let newly_closed = (closed.count - earlier_count) as usize;
        newly_closed > closed.recent.len()
            || closed
                .recent
                .iter()
                .rev()
                .take(newly_closed)
                .any(|closed_id| *closed_id == id)
    }

    /// Returns true if a handle has the node open for writing, or its changes are not saved yet.
    pub fn has_writer(&self, id: NodeId) -> bool {
        let files = self.shard(id).lock();
        let slot = files.current.get(&id);
        slot.is_some_and(|slot| slot.write_guard.is_some())
    }

    /// Returns true if a handle can still write to content of the node that has been replaced.
    pub fn has_replaced_writer(&self, id: NodeId) -> bool {
        let mut files = self.shard(id).lock();
        self.detach_replaced(&mut files, id);
        files
            .detached
            .iter()
            .any(|slot| slot.file.id == id && slot.writers > 0)
    }

    fn shard(&self, id: NodeId) -> &Mutex<Shard> {
        &self.files[id.0 as usize % SHARDS]
    }

    /// Returns an open file's node with its live attributes, or `None` if the file is not open. If
    /// another frontend replaced the content, detaches the old content and returns the new node, so
    /// that a caller never pairs the size of one version with the inode number of the other.
    pub fn live_node(&self, id: NodeId) -> Result<Option<Node>> {
        if self.count.load(Ordering::SeqCst) == 0 {
            return Ok(None);
        }
        let mut files = self.shard(id).lock();
        let Some(slot) = files.current.get(&id) else {
            return Ok(None);
        };
        let file = slot.file.clone();
        match file.state(slot.writers)? {
            OpenFileState::Open(node) => Ok(Some(*node)),
            OpenFileState::Replaced => {
                self.detach(&mut files, id);
                file.shared.drive.catalog().node(id).map(Some)
            }
        }
    }

    /// If another frontend replaced the file, detaches the old content for its handles. Later opens
    /// get the new content.
    pub fn refresh(&self, id: NodeId) {
        if self.count.load(Ordering::SeqCst) > 0 {
            self.detach_replaced(&mut self.shard(id).lock(), id);
        }
    }

    fn detach_replaced(&self, files: &mut Shard, id: NodeId) {
        if let Some(slot) = files.current.get(&id)
            && slot.file.keeps_replaced_content(slot.writers)
            && slot.file.is_replaced()
        {
            self.detach(files, id);
        }
    }

    fn detach(&self, files: &mut Shard, id: NodeId) {
        let Some(mut slot) = files.current.remove(&id) else {
            return;
        };
        slot.file.replaced.store(true, Ordering::Release);
        // A file without a handle is only waiting to be saved, so it needs no inode number of its
        // own.
        if slot.handles > 0 {
            self.inodes.replace(&slot.file);
        }
        // Decrement last. Callers that see no open files skip the lock, and must get the new inode
        // number together with the new content.
        self.count.fetch_sub(1, Ordering::AcqRel);
        // Release the write guard, because the detached handles do not write to the node's new
        // content.
        slot.write_guard = None;
        files.detached.push(slot);
    }

    /// Adds a closed file whose changes still have to be saved. Unless the file is marked as
    /// replaced, its node must not be open.
    pub fn add_unsaved(&self, file: Arc<WorkingFile>, write_guard: WriteGuard) {
        let mut files = self.shard(file.id).lock();
        let mut slot = Slot {
            file,
            handles: 0,
            writers: 0,
            write_guard: None,
        };

        self.unsaved.fetch_add(1, Ordering::Relaxed);
        if slot.file.replaced.load(Ordering::Acquire) {
            files.detached.push(slot);
        } else {
            slot.write_guard = Some(write_guard);
            self.count.fetch_add(1, Ordering::SeqCst);
            files.current.insert(slot.file.id, slot);
        }
    }

    /// Adds a handle to a file whose content was replaced.
    pub fn attach(&self, file: &Arc<WorkingFile>) {
        if let Some(slot) = self.shard(file.id).lock().slot_mut(file) {
            if slot.handles == 0 {
                self.unsaved.fetch_sub(1, Ordering::Relaxed);
            }
            slot.handles += 1;
        }
    }

    /// Adds a handle to the open file of a node. If the node is not open yet, `load_file` opens it.
    /// Pass `files_in_use` for a handle that changes the file, to register it as a writer.
    ///
    /// # Errors
    /// Errors from `load_file`, which must not commit.
    pub fn open(
        &self,
        id: NodeId,
        files_in_use: Option<&FilesInUse>,
        load_file: impl FnOnce() -> Result<Arc<WorkingFile>>,
    ) -> Result<Arc<WorkingFile>> {
        // Hold the lock while `load_file` reads the node. A commit after that read then waits for
        // the lock, finds the file in this table and marks it as stale.
        let mut files = self.shard(id).lock();

        // A read-only open is allowed to get the old content until the other frontend's commit
        // returns, so the cheap check in `may_be_replaced` is enough for it.
        let is_writer = files_in_use.is_some();
        if let Some(slot) = files.current.get(&id)
            && (is_writer || slot.file.may_be_replaced())
        {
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
                // Count the file before loading it, because lookups skip the lock at a count of 0.
                self.count.fetch_add(1, Ordering::SeqCst);
                let file = load_file().inspect_err(|_| {
                    self.count.fetch_sub(1, Ordering::SeqCst);
                })?;
                vacant.insert(Slot {
                    file,
                    handles: 0,
                    writers: 0,
                    write_guard: None,
                })
            }
        };

        slot.handles += 1;
        if let Some(files_in_use) = files_in_use {
            slot.writers += 1;
            slot.file.writers.store(slot.writers, Ordering::Release);
            if slot.write_guard.is_none() {
                slot.write_guard = Some(files_in_use.mark_writing(id));
            }
        }
        Ok(slot.file.clone())
    }

    /// Unregisters a writer whose handle is about to be closed; `is_writer` is false for a handle
    /// that only read. Returns true if no writer is left: the caller then has to save the file.
    pub fn unregister_writer(&self, file: &Arc<WorkingFile>, is_writer: bool) -> bool {
        let mut files = self.shard(file.id).lock();
        let Some(slot) = files.slot_mut(file) else {
            return false;
        };
        if is_writer {
            slot.writers = slot.writers.saturating_sub(1);
        }
        file.writers.store(slot.writers, Ordering::Release);
        slot.writers == 0
    }

    /// Removes a handle from the file. A file without handles that is not saved is kept to be saved
    /// later, up to [`MAX_UNSAVED_FILES`] files.
    pub fn close(&self, file: &Arc<WorkingFile>) {
        let id = file.id;
        let mut files = self.shard(id).lock();
        let Some(slot) = files.slot_mut(file) else {
            return;
        };
        slot.handles = slot.handles.saturating_sub(1);
        let can_drop = slot.release_if_saved();
        if slot.handles > 0 {
            return;
        }

        if !can_drop {
            // Keep the slot so that saving can be retried, unless too many files are waiting.
            let other_unsaved = self.unsaved.fetch_add(1, Ordering::Relaxed);
            if other_unsaved < MAX_UNSAVED_FILES {
                return;
            }
            self.unsaved.fetch_sub(1, Ordering::Relaxed);
            tracing::error!(
                node = id.0,
                "discarded the changes of a closed file that could not be saved"
            );
        }
        self.remove_file(&mut files, file);
    }

    fn remove_file(&self, files: &mut Shard, file: &Arc<WorkingFile>) {
        let was_modified = file.data.lock().committed_generation > 0;
        if was_modified {
            // Record this first, so that callers that no longer find the file see it as closed.
            self.closed.lock().add(file.id);
        }
        let was_current = files.remove(file);
        if was_current {
            self.count.fetch_sub(1, Ordering::AcqRel);
        }
    }

    /// Drops the closed files of a node that were retained because of unsaved changes, if they have
    /// since been saved or unlinked.
    pub fn drop_saved(&self, id: NodeId) {
        let mut files = self.shard(id).lock();
        let Shard { current, detached } = &mut *files;
        let slots = current
            .get_mut(&id)
            .into_iter()
            .chain(detached.iter_mut().filter(|slot| slot.file.id == id));
        let mut saved = Vec::new();
        for slot in slots {
            let can_drop = slot.release_if_saved();
            if can_drop {
                saved.push(slot.file.clone());
            }
        }

        for file in saved {
            self.remove_file(&mut files, &file);
            self.unsaved.fetch_sub(1, Ordering::Relaxed);
        }
    }

    /// Returns the closed files that are retained because their changes are not saved yet.
    pub fn unsaved(&self) -> Vec<Arc<WorkingFile>> {
        if self.unsaved.load(Ordering::Relaxed) == 0 {
            return Vec::new();
        }
        self.files_where(|slot| slot.handles == 0)
    }

    /// Retries saving the files whose last close failed. Stops at the first failure, because the
    /// next file would probably wait for the same disk or server. Starts with the least-retried
    /// files, so that a file that always fails cannot starve the others.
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

    /// Like [`OpenFileTable::save_unsaved`], but first unpins history that no open file needs. On a
    /// device, that history may be using the space that the unsaved files need.
    pub fn retry_unsaved(&self) {
        for file in &self.all() {
            file.renew_pin();
        }
        self.save_unsaved();
    }

    /// Returns all open files.
    pub fn all(&self) -> Vec<Arc<WorkingFile>> {
        self.files_where(|_| true)
    }

    /// Returns the number of files that are open for writing.
    pub fn count_written(&self) -> usize {
        self.files_where(|slot| slot.writers > 0).len()
    }

    fn files_where(&self, predicate: fn(&Slot) -> bool) -> Vec<Arc<WorkingFile>> {
        let mut files = Vec::new();
        for shard in &self.files {
            files.extend(
                shard
                    .lock()
                    .all()
                    .filter(|slot| predicate(slot))
                    .map(|slot| slot.file.clone()),
            );
        }
        files
    }

    /// Makes open files drop their manifests, except for files that are in use or have changes.
    pub fn evict_manifests(&self) {
        for shard in &self.handles {
            let files: Vec<_> = shard
                .read()
                .values()
                .map(|open| open.file.clone())
                .collect();
            for file in &files {
                file.evict_manifest();
            }
        }
    }

    /// Creates a handle.
    pub fn add(&self, file: Arc<WorkingFile>, flags: OpenFlags) -> Handle {
        let open = OpenHandle {
            file,
            flags,
            opened_at: Instant::now(),
            was_flushed: AtomicBool::new(false),
        };
        let number = self.next_handle.fetch_add(1, Ordering::Relaxed);
        self.handles[number as usize % SHARDS]
            .write()
            .insert(number, Arc::new(open));
        Handle(number)
    }

    /// Returns the open file behind a handle.
    pub fn handle(&self, handle: Handle) -> Result<Arc<OpenHandle>> {
        let open = self.handles[handle.0 as usize % SHARDS]
            .read()
            .get(&handle.0)
            .cloned();
        open.ok_or_else(|| bad_handle_error(handle))
    }

    /// Returns the open file behind a handle that is open for writing.
    pub fn writer(&self, handle: Handle) -> Result<Arc<OpenHandle>> {
        let open = self.handle(handle)?;
        if !open.flags.write {
            return Err(bad_handle_error(handle));
        }
        Ok(open)
    }

    /// Removes a handle.
    pub fn remove(&self, handle: Handle) -> Result<Arc<OpenHandle>> {
        let open = self.handles[handle.0 as usize % SHARDS]
            .write()
            .remove(&handle.0);
        open.ok_or_else(|| bad_handle_error(handle))
    }
}

fn bad_handle_error(handle: Handle) -> Error {
    Error::invalid(format!(
        "handle {} is closed, or not open for writing",
        handle.0
    ))
}
