//! The state of an open file. All handles of a node share one `WorkingFile`, so each sees every
//! write immediately.
//!
//! Lock order: `commit_lock`, `publications`, `publish_lock`, `data`, `live`. The `data` lock is
//! held for memory copies and page cache calls. It is released to read, split or store chunks,
//! except when there is no memory for a second stream block.

use super::data::layer::BackingStore;
use super::data::{OpenFileData, is_unreadable_content};
use super::live_attrs::LiveAttrs;
use super::stream::{self, AppendStream, Block, MAX_WRITE_BYTES};
use super::worker::Queue;
use crate::drive::quota::OpenFileGrowth;
use crate::drive::temp_file::StagingDir;
use crate::fetch::{FileChunks, FileReads, FileUse, ReadContext};
use crate::{Actor, Drive, SnapshotPin, WriteGuard};
use larder_core::{
    ChunkId, Error, ErrorKind, ManifestEntry, MemoryBudget, Node, NodeId, Result, chunker, existing,
};
use larder_policy::ReadAhead;
use larder_policy::slicing::Slicing;
use larder_store::Lease;
use larder_store::catalog::HostedContent;
use larder_store::log::SpaceReservation;
use larder_store::workers::Task;
use parking_lot::{Condvar, Mutex, MutexGuard, RwLock};
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicUsize, Ordering};

/// Maximum file size in a mount, matching ext4. Staged bytes keep their offset in the staging file,
/// which may itself be on ext4.
pub(super) const MAX_FILE_BYTES: u64 = (1 << 44) - 4096;
/// The range of a whole file.
pub(super) const WHOLE_FILE: Range<u64> = 0..u64::MAX;
/// Above this many changed ranges (about 24 MiB of memory), changes are stored as chunks without
/// waiting for a commit. Randomly rewriting a 1 GiB file in 4 KiB writes produces at most 66,000
/// ranges.
const MAX_CHANGED_RANGES: usize = 256 * 1024;
/// Above this many staged bytes, changes are stored as chunks without waiting for a commit. Bounds
/// the size of staging files.
const MAX_STAGED_BYTES: u64 = 1 << 30;
/// With less quota left than this, one of several concurrent writes may have to ask the server.
const LOW_QUOTA_BYTES: u64 = 16 * MAX_WRITE_BYTES as u64;

/// The state that all open files of a mount share.
pub(super) struct SharedMountState {
    pub drive: Arc<Drive>,
    /// The number of the mount.
    pub mount: u64,
    /// True on a device, where other devices can replace files without passing local checks.
    pub is_mirror: bool,
    pub budget: MemoryBudget,
    /// The memory budget for the manifests of open files.
    pub manifest_budget: MemoryBudget,
    /// Makes open files drop manifests that can be read again.
    pub evict_manifests: Box<dyn Fn() + Send + Sync>,
    pub staging_dir: StagingDir,
    pub queue: Arc<Queue<ChunkJob>>,
    pub autosave_task: Task,
    /// Held for reading while a file is being published. During that time, the file's growth may be
    /// counted twice: in the open file and in the outbox.
    pub publications: RwLock<()>,
    /// Held while the list of incomplete files is changed.
    pub incomplete_lock: Mutex<()>,
}

/// A write for which a device's disk had no space.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum BlockedWrite {
    Waiting,
    /// The file is incomplete until `offset` is written after all, or the file is emptied.
    Failed {
        offset: u64,
    },
}

/// A block for the worker thread to split into chunks.
pub(super) struct ChunkJob {
    file: Arc<WorkingFile>,
    block: Arc<Block>,
    lease: Arc<Lease>,
}

/// A file that is open.
pub(super) struct WorkingFile {
    pub id: NodeId,
    pub shared: Arc<SharedMountState>,
    pub data: Mutex<OpenFileData>,
    /// Signaled when a stream block has been chunked.
    block_chunked: Condvar,
    pub live: Mutex<LiveAttrs>,
    /// Serializes commits, which may wait for a server.
    pub commit_lock: Mutex<()>,
    /// Held only while the catalog makes a commit.
    pub publish_lock: Mutex<()>,
    /// Set when another frontend may have published a new version.
    pub stale: AtomicBool,
    /// Set when another frontend has published a version while local handles keep the old content,
    /// or when the file was purged. Changes are then published as a separate file.
    pub replaced: AtomicBool,
    /// Set when this mount removes the last name. As POSIX specifies, processes can then still open
    /// the file through their descriptors, also for writing.
    pub unlinked_locally: AtomicBool,
    /// On a device, set while the content has to be fetched whole before it may be changed.
    pub must_fetch: AtomicBool,
    /// On a device, set once this open file has had device-hosted content, which it may keep after
    /// the node has changed.
    was_hosted: AtomicBool,
    /// The separate file that receives the changes after the content was replaced, once that file
    /// exists.
    pub separate_file: Mutex<Option<NodeId>>,
    /// Marks the separate file as open for writing.
    pub separate_file_guard: Mutex<Option<WriteGuard>>,
    /// Changed only while `data` is locked.
    pub growth: OpenFileGrowth,
    /// On a device, the disk space that the next commit needs. Changed only while `data` is locked.
    commit_space: Option<SpaceReservation>,
    pub blocked_write: Mutex<Option<BlockedWrite>>,
    /// The key of this file's autosave, if it may have one.
    pub autosave_key: Mutex<Option<Vec<u8>>>,
    /// The number of handles that change the file.
    pub writers: AtomicUsize,
    /// The uid that most recently opened the file for writing. History attributes the content to
    /// this user.
    pub writer_uid: AtomicU32,
    /// The number of retries to save the file since its last close.
    pub retries: AtomicUsize,
    /// Pins the version that this file started from, and all later ones.
    pub pin: Mutex<SnapshotPin>,
    /// The read-ahead window of sequential reads.
    pub read_ahead: Mutex<ReadAhead>,
    /// Decides when the file counts as read, for prefetching its neighbors.
    pub reads: Mutex<FileReads>,
    /// Decides whether the file is completed in the background.
    pub usage: Mutex<FileUse>,
    /// Decides which reads fetch slices instead of whole chunks.
    pub slicing: Mutex<Slicing>,
}

/// The result of refreshing an open file against the catalog.
pub(super) enum OpenFileState {
    /// The node with the live size and times.
    Open(Box<Node>),
    /// The node has new content, and this mount's open handles keep the old content.
    Replaced,
}

/// The data, locked.
pub(super) type OpenFileGuard<'a> = MutexGuard<'a, OpenFileData>;

impl WorkingFile {
    /// Opens `node`, which must have been read after `pin` was taken.
    pub fn new(shared: Arc<SharedMountState>, node: Node, pin: SnapshotPin) -> Self {
        let root = node.manifest_root().cloned().unwrap_or_default();
        let manifest_memory = shared.manifest_budget.empty_reservation();
        let data = OpenFileData::new(
            root,
            shared.staging_dir.clone(),
            shared.budget.clone(),
            manifest_memory,
        );

        let file = Self {
            id: node.id,
            data: Mutex::new(data),
            block_chunked: Condvar::new(),
            writer_uid: AtomicU32::new(node.uid),
            live: Mutex::new(LiveAttrs::new(node)),
            commit_lock: Mutex::new(()),
            publish_lock: Mutex::new(()),
            stale: AtomicBool::new(false),
            replaced: AtomicBool::new(false),
            unlinked_locally: AtomicBool::new(false),
            must_fetch: AtomicBool::new(false),
            was_hosted: AtomicBool::new(false),
            separate_file: Mutex::default(),
            separate_file_guard: Mutex::default(),
            growth: OpenFileGrowth::new(shared.drive.quota().clone()),
            commit_space: shared
                .drive
                .quota()
                .backpressure()
                .map(|backpressure| backpressure.reservation()),
            blocked_write: Mutex::default(),
            autosave_key: Mutex::default(),
            writers: AtomicUsize::new(0),
            retries: AtomicUsize::new(0),
            read_ahead: Mutex::default(),
            reads: Mutex::default(),
            usage: Mutex::default(),
            slicing: Mutex::default(),
            pin: Mutex::new(pin),
            shared,
        };
        file.note_hosted_content();
        file
    }

    /// Records whether a device hosts the node's content, which this file has just adopted.
    fn note_hosted_content(&self) {
        let chunks = self.shared.drive.contents().chunks_of(self.id);
        let is_hosted = chunks.map_or(true, |chunks| chunks.is_hosted);
        self.was_hosted.fetch_or(is_hosted, Ordering::AcqRel);
    }

    /// Returns the stored chunks that this file may use.
    pub fn chunks(&self) -> FileChunks<'_> {
        FileChunks {
            store: self.shared.drive.chunks(),
            is_hosted: self.was_hosted.load(Ordering::Acquire),
        }
    }

    /// Returns the actor of the commits that publish content.
    pub fn commit_actor(&self) -> Actor {
        let uid = self.writer_uid.load(Ordering::Relaxed);
        let gid = 0;
        Actor::for_mount(self.shared.mount, uid, gid)
    }

    /// Locks the data, brings it up to date, and loads the whole manifest.
    ///
    /// # Errors
    /// Errors from reading the manifest; `OutOfMemory` if the manifests of all open files exceed
    /// their budget.
    pub fn lock_all(&self) -> Result<OpenFileGuard<'_>> {
        self.lock_range(&WHOLE_FILE)
    }

    /// Returns true if a write may have to fetch something or wait for the lock. `at` is the offset
    /// of the write, or `None` for an append.
    pub fn may_wait(&self, at: Option<u64>) -> bool {
        let quota = self.shared.drive.quota();
        if self.shared.is_mirror && quota.check_server_room(LOW_QUOTA_BYTES).is_err() {
            return true;
        }
        let Some(data) = self.data.try_lock() else {
            return true;
        };

        let lacks_pages = match &data.manifest {
            Some(manifest) => !manifest.unread_pages(&WHOLE_FILE, 1).is_empty(),
            None => data.root.depth > 0,
        };
        // A new append stream begins with the file's last chunk, which may have to be fetched.
        let starts_stream =
            data.stream.is_none() && data.size > 0 && at.is_none_or(|at| at == data.size);
        let staged_bytes = data.staged_since_recount.max(data.obsolete_staged_bytes);
        let consolidates = data.live.len() > MAX_CHANGED_RANGES || staged_bytes > MAX_STAGED_BYTES;
        lacks_pages || starts_stream || consolidates || self.is_hosted(&data).unwrap_or(true)
    }

    /// Returns true if the file is unchanged, and only its host may have some of the content.
    pub fn is_hosted(&self, data: &OpenFileData) -> Result<bool> {
        let drive = &self.shared.drive;
        if !data.is_clean() || data.size == 0 {
            return Ok(false);
        }
        if self.shared.is_mirror {
            return Ok(self.must_fetch.load(Ordering::Acquire));
        }
        Ok(drive.hosted().is_enabled()
            && HostedContent::read(drive.catalog(), &data.root)?.is_some())
    }

    /// Fetches all of a device-hosted file. Must precede the first change that keeps any of the
    /// content, and follow [`WorkingFile::lock_all`].
    pub fn fetch_hosted(&self, data: &mut OpenFileGuard<'_>, context: ReadContext) -> Result<()> {
        if !self.is_hosted(data)? {
            return Ok(());
        }

        let drive = &self.shared.drive;
        let extents = data.manifest.iter().flat_map(|manifest| manifest.locate(0));
        let ids: Vec<ChunkId> = extents.filter_map(ManifestEntry::chunk).collect();
        let lease = self.lease(data);
        let size_bytes = data.size;
        let outcome = unlocked(data, || {
            if let Some(backpressure) = drive.quota().backpressure() {
                let missing_count = drive.chunks().missing(&ids)?.len() as u64;
                backpressure.admit(size_bytes.min(missing_count * chunker::AVG_BYTES as u64))?;
            }
            drive
                .contents()
                .store_chunks(self.id, &ids, &lease, context)
        });
        outcome.map_err(|error| error.context("a published file is fetched before it is changed"))
    }

    /// Records whether saving this file succeeded, so that tools can report it.
    pub fn record_outcome(&self, failure: Option<&Error>) {
        // The address tells apart the open files of one node.
        let open_file_id = std::ptr::from_ref(self).addr();
        self.shared
            .drive
            .unsaved()
            .record(self.id, open_file_id, failure);
    }

    /// Switches to the version that another frontend published. If local handles must keep their
    /// old content, only marks the file as replaced.
    pub fn sync_with_catalog(&self, data: &mut OpenFileData) -> Result<()> {
        if self.replaced.load(Ordering::Acquire) {
            return Ok(());
        }
        let Some(node) = existing(self.shared.drive.catalog().node(self.id))? else {
            return Ok(());
        };
        let new_root = node.manifest_root().filter(|root| **root != data.root);
        if new_root.is_some() && self.keeps_replaced_content(self.writers.load(Ordering::Acquire)) {
            self.replaced.store(true, Ordering::Release);
            return Ok(());
        }
        if let Some(root) = new_root {
            self.note_hosted_content();
            data.rebase(root.clone());
        }
        self.live.lock().reset_to(node);
        Ok(())
    }

    /// Like [`WorkingFile::lock_all`], before a change that may add ranges. If there are too many
    /// changed ranges or staged bytes, first stores them as chunks.
    pub fn lock_for_change(&self) -> Result<OpenFileGuard<'_>> {
        let mut data = self.lock_all()?;
        if data.live.len() > MAX_CHANGED_RANGES || data.exceeds_staged_limit(MAX_STAGED_BYTES) {
            drop(data);
            self.consolidate()?;
            data = self.lock_all()?;
        }
        self.fetch_hosted(&mut data, ReadContext::default())?;
        Ok(data)
    }

    /// Waits until no stream block is being chunked. A block that could not be stored stays in
    /// memory.
    pub fn wait_for_chunking(&self, data: &mut OpenFileGuard<'_>) {
        while data.stream.as_ref().is_some_and(AppendStream::is_in_flight) {
            data.manifest_users += 1;
            self.block_chunked.wait(data);
            data.manifest_users -= 1;
        }
    }

    /// Waits until every full stream block has been chunked, retrying any block that could not be
    /// stored.
    ///
    /// # Errors
    /// Store errors if the retry also fails.
    pub fn flush_stream(&self, data: &mut OpenFileGuard<'_>) -> Result<()> {
        loop {
            self.wait_for_chunking(data);
            match data.stream.as_mut().and_then(AppendStream::retry) {
                Some(block) => self.chunk_inline(data, block)?,
                None => return Ok(()),
            }
        }
    }

    /// Chunks a block on the calling thread.
    fn chunk_inline(&self, data: &mut OpenFileGuard<'_>, block: Arc<Block>) -> Result<()> {
        let lease = self.lease(data);
        let chunked = unlocked(data, || self.chunk_block(&lease, &block));
        let result = data.finish_chunking(block, chunked);
        self.block_chunked.notify_all();
        result
    }

    fn chunk_block(&self, lease: &Lease, block: &Block) -> Result<stream::ChunkList> {
        let chunks = self.shared.drive.chunks();
        stream::split_into_chunks(block.pending(), |id, body| {
            chunks.put(lease, id, body).map(drop)
        })
    }

    /// Chunks a block on the worker thread. On error the block is kept, and the next write or
    /// commit retries it.
    pub fn chunk_on_worker(ChunkJob { file, block, lease }: ChunkJob) {
        let chunked = catch_unwind(AssertUnwindSafe(|| file.chunk_block(&lease, &block)));
        let chunked = chunked.unwrap_or_else(|_| Err(Error::internal("storing a chunk panicked")));

        let mut data = file.data.lock();
        let _ = data.finish_chunking(block, chunked);
        file.reserve_commit_space(&data);
        drop(data);
        file.block_chunked.notify_all();
    }

    pub fn lease(&self, data: &mut OpenFileData) -> Arc<Lease> {
        data.lease
            .get_or_insert_with(|| Arc::new(self.shared.drive.chunks().lease()))
            .clone()
    }

    /// On a device, checks that the project's quota has room to fill `len` bytes at offset `at`, or
    /// at the end of the file if `at` is `None`. The caller must not hold any lock.
    ///
    /// # Errors
    /// `QuotaExceeded`; same as [`WorkingFile::lock_all`].
    pub fn check_quota(&self, at: Option<u64>, len: u64) -> Result<()> {
        let quota = self.shared.drive.quota();
        if !self.shared.is_mirror || quota.check_server_room(len).is_ok() {
            return Ok(());
        }

        // Even a full project may overwrite its files.
        let data = self.lock_all()?;
        let at = at.unwrap_or(data.size);
        let added_bytes = data.unallocated_in(at, at.saturating_add(len));
        let needed = data.growth_bytes(added_bytes) - data.growth_bytes(0);
        drop(data);
        if quota.check_server_room(needed).is_ok() {
            return Ok(());
        }

        // The server does not announce that a quota was raised, or that another project shrank.
        quota.refresh_server_space();
        let _guard = self.shared.publications.write();
        quota.check_server_room(needed)
    }

    /// Writes `bytes` at offset `at`, or at the end of the file if `at` is `None`. Returns the
    /// number of bytes written.
    ///
    /// # Errors
    /// `NoSpace`; `QuotaExceeded`; `TooLarge` beyond [`MAX_FILE_BYTES`]; errors from reading the
    /// file's last chunk.
    pub fn write(self: &Arc<Self>, at: Option<u64>, bytes: &[u8]) -> Result<usize> {
        let mut written = 0;
        for part in bytes.chunks(MAX_WRITE_BYTES) {
            match self.write_one(at.map(|at| at + written as u64), part) {
                Err(error) if written == 0 => return Err(error),
                // Report the part that was written. The caller retries the rest, and gets the error
                // then.
                Err(_) => break,
                Ok(()) => written += part.len(),
            }
        }

        let mut blocked = self.blocked_write.lock();
        if let Some(BlockedWrite::Failed { offset }) = *blocked
            && at.is_none_or(|at| (at..at + written as u64).contains(&offset))
        {
            *blocked = None;
        }
        Ok(written)
    }

    /// Writes at most [`MAX_WRITE_BYTES`]. Bytes at the end of the file go to the append stream,
    /// and all others to the staging area. Preparing the stream may release the lock, so each such
    /// step is followed by another round of the loop, which examines the file again.
    fn write_one(self: &Arc<Self>, at: Option<u64>, bytes: &[u8]) -> Result<()> {
        self.check_quota(at, bytes.len() as u64)?;

        let data = &mut self.lock_for_change()?;
        let mut may_start_stream = true;
        loop {
            let at = at.unwrap_or(data.size);
            let end = at
                .checked_add(bytes.len() as u64)
                .filter(|end| *end <= MAX_FILE_BYTES)
                .ok_or_else(|| too_large_error("write"))?;

            // A write beyond the end leaves a hole, which the stream cannot hold.
            if at > data.size {
                self.wait_for_chunking(data);
                // Waiting releases the lock, so the file may have grown.
                if at > data.size {
                    data.close_stream()?;
                    return self.stage(data, at, bytes);
                }
                continue;
            }

            let Some(stream) = &data.stream else {
                if may_start_stream && at == data.size {
                    may_start_stream = self.start_stream(data)?;
                    continue;
                }
                return self.stage(data, at, bytes);
            };
            if end <= stream.start() {
                return self.stage(data, at, bytes);
            }

            let overflows = stream.is_full() && end > stream.end();
            if stream.is_chunking() && (at < stream.filling_start() || overflows) {
                // The write changes the block that is being chunked, or needs a new block.
                self.flush_stream(data)?;
            } else if overflows {
                self.chunk_full_block(data)?;
            } else if data.write_to_stream(at, bytes)? {
                self.record_change(data, at);
                if let Some(stream) = &data.stream
                    && stream.is_full()
                    && !stream.is_chunking()
                {
                    // If storing fails, the bytes are kept, and the next write or commit reports
                    // the error.
                    let _ = self.chunk_full_block(data);
                }
                return Ok(());
            } else {
                // The memory budget is exhausted, so the next round stages the bytes.
                self.flush_stream(data)?;
                data.close_stream()?;
                may_start_stream = false;
            }
        }
    }

    fn stage(&self, data: &mut OpenFileData, at: u64, bytes: &[u8]) -> Result<()> {
        data.stage(at, bytes)?;
        self.record_change(data, at);
        Ok(())
    }

    /// Chunks a full block on the worker if its queue has room, or else on this thread.
    fn chunk_full_block(self: &Arc<Self>, data: &mut OpenFileGuard<'_>) -> Result<()> {
        // Chunking releases the lock. Bump the generation so that a commit in progress does not
        // assume that the stream is unchanged.
        data.generation += 1;
        let lease = self.lease(data);
        let budget = data.budget.clone();
        let Some(stream) = &mut data.stream else {
            return Ok(());
        };

        if let Some(block) = stream.rotate(&budget) {
            let job = ChunkJob {
                file: self.clone(),
                block,
                lease,
            };
            return match self.shared.queue.try_push(job) {
                Ok(()) => Ok(()),
                Err(ChunkJob { block, .. }) => self.chunk_inline(data, block),
            };
        }

        // There is no memory for a second block, so chunk in place while holding the lock.
        let at = stream.start();
        let chunks = self.shared.drive.chunks();
        let chunked = stream.chunk_in_place(|id, body| chunks.put(&lease, id, body).map(drop))?;
        data.insert_chunks(at, chunked);
        Ok(())
    }

    /// Starts an append stream at the file's last chunk, or at the end of the file if that chunk is
    /// unreadable. Returns false if the memory budget is exhausted.
    fn start_stream(&self, data: &mut OpenFileGuard<'_>) -> Result<bool> {
        let budget = data.budget.clone();
        let Some(last) = data.last_chunk() else {
            data.stream = AppendStream::new(&budget, data.size, &[]);
            return Ok(data.stream.is_some());
        };
        let BackingStore::Chunk { id, .. } = last.backing else {
            return Ok(false);
        };
        let size = data.size;
        let body = unlocked(data, || self.read_chunk(&id));

        let is_unchanged =
            data.stream.is_none() && data.size == size && data.last_chunk() == Some(last);
        if !is_unchanged {
            // The file changed while the lock was released. The caller examines it again.
            return Ok(true);
        }

        data.stream = match body {
            Err(error) if is_unreadable_content(&error) => AppendStream::new(&budget, size, &[]),
            body => AppendStream::new(&budget, last.offset, &body?),
        };
        Ok(data.stream.is_some())
    }

    /// Sets the size of the file.
    ///
    /// # Errors
    /// `TooLarge`; `NoSpace`.
    pub fn resize(&self, size: u64) -> Result<()> {
        if size > MAX_FILE_BYTES {
            return Err(too_large_error("truncate"));
        }
        // Truncating to zero needs no pages of the old manifest, which is important because they
        // may be only on the server.
        let mut data = if size == 0 {
            self.lock_range(&(0..0))?
        } else {
            self.lock_all()?
        };
        if size > 0 && size != data.size {
            self.fetch_hosted(&mut data, ReadContext::default())?;
        }
        if size != data.size {
            // Truncating needs no space, so a block that could not be stored is not retried.
            self.wait_for_chunking(&mut data);
            data.resize(size)?;
        }
        if size == 0 {
            *self.blocked_write.lock() = None;
        }
        self.record_change(&mut data, size);
        Ok(())
    }

    /// Keeps other content from taking the disk space that the accepted writes will need.
    pub fn reserve_commit_space(&self, data: &OpenFileData) {
        if let Some(reservation) = &self.commit_space {
            reservation.set(data.commit_cost());
        }
    }

    /// Records that the file has something to publish.
    pub fn mark_dirty(&self, data: &mut OpenFileData) {
        let drive = &self.shared.drive;
        data.generation += 1;
        if data.changed_at.is_none() {
            data.changed_at = Some(drive.clock().monotonic());
            self.schedule_autosave();
        }
        if data.unpublished.is_none() {
            data.unpublished = Some(drive.files_in_use().mark_unpublished(self.id));
        }
    }

    /// Records a change to the data that starts at `offset`. Call this before releasing the lock,
    /// so that a commit that finishes later sees that more changes exist.
    pub fn record_change(&self, data: &mut OpenFileData, offset: u64) {
        data.changed_from = data.changed_from.min(offset);
        data.live_changed_from = data.live_changed_from.min(offset);
        self.mark_dirty(data);
        self.growth.set(data.growth_bytes(0));
        self.reserve_commit_space(data);
        self.live.lock().record_write(
            data.size,
            data.size - data.hole_bytes,
            self.shared.drive.now(),
        );
    }
}

/// Releases the lock during `call`. The manifest stays in memory.
pub(super) fn unlocked<T>(data: &mut OpenFileGuard<'_>, call: impl FnOnce() -> T) -> T {
    data.manifest_users += 1;
    let result = MutexGuard::unlocked(data, call);
    data.manifest_users -= 1;
    result
}

/// Returns the error for a file beyond [`MAX_FILE_BYTES`].
pub(super) fn too_large_error(operation: &str) -> Error {
    Error::new(ErrorKind::TooLarge, format!("{operation}: file too large"))
}
