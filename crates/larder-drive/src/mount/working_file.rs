//! Unpublished changes: an open file. All handles of a node share one, so that each of them sees every write
//! at once.
//!
//! Lock order: `commit_lock`, `publish_lock`, `data`, `live`. The lock on the data is held while bytes are
//! copied in memory and for calls into the page cache, but never while chunks are read, cut or stored.

use super::budget::Budget;
use super::data::layer::BackingStore;
use super::data::{OpenFileData, lacks_content};
use super::live::Live;
use super::stream::{self, AppendStream, Block, WRITE_MAX_BYTES};
use super::worker::Queue;
use crate::drive::unnamed_file::StagingDir;
use crate::{Actor, Drive, SnapshotPin, WriteMark};
use larder_core::{Error, ErrorKind, Node, NodeId, Result, existing};
use larder_policy::ReadAhead;
use larder_store::Lease;
use parking_lot::{Condvar, Mutex, MutexGuard};
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicUsize, Ordering};

/// The largest file size in a mount, as on ext4. Staged bytes have the same offset in a staging file, which
/// may be on ext4.
pub(super) const SIZE_MAX_BYTES: u64 = (1 << 44) - 4096;
/// The range of a whole file.
pub(super) const WHOLE: Range<u64> = 0..u64::MAX;
/// More changed ranges than this are stored as chunks before the next commit. They take about 24 MiB.
/// Rewriting a 1 GiB file at random, 4 KiB at a time, makes at most 66,000.
const RUNS_MAX: usize = 256 * 1024;
/// More staged bytes than this are stored as chunks before the next commit, which bounds the size of staging
/// files.
const STAGED_MAX_BYTES: u64 = 1 << 30;

/// The state that all open files of a mount share.
pub(super) struct SharedMountState {
    pub drive: Arc<Drive>,
    /// The number of the mount.
    pub mount: u64,
    /// True on a device: other devices may replace files without a check here.
    pub is_mirror: bool,
    pub budget: Arc<Budget>,
    /// The memory budget for the manifests of open files.
    pub manifest_budget: Arc<Budget>,
    /// Makes open files drop manifests that can be read again.
    pub forget_manifests: Box<dyn Fn() + Send + Sync>,
    pub place: StagingDir,
    pub queue: Arc<Queue<CutJob>>,
}

/// A block to cut on the worker's thread.
pub(super) struct CutJob {
    file: Arc<WorkingFile>,
    block: Arc<Block>,
    lease: Arc<Lease>,
}

/// A file that is open.
pub(super) struct WorkingFile {
    pub id: NodeId,
    pub shared: Arc<SharedMountState>,
    pub data: Mutex<OpenFileData>,
    /// Signalled when a block of the stream has been cut.
    settled: Condvar,
    pub live: Mutex<Live>,
    /// Serialises commits, which may wait for a server.
    pub commit_lock: Mutex<()>,
    /// Held only while the catalog makes a commit.
    pub publish_lock: Mutex<()>,
    /// Set when another door may have published a version.
    pub stale: AtomicBool,
    /// Set when another door has published a version and the handles here keep the old content, or when the
    /// file was purged. Changes are then published in a separate file.
    pub replaced: AtomicBool,
    /// Set when this mount removes the last name. As POSIX specifies, processes can then still open the file
    /// through their descriptors, also for writing.
    pub unlinked_here: AtomicBool,
    /// The separate file, once it exists.
    pub copy: Mutex<Option<NodeId>>,
    /// Marks the separate file as open for writing.
    pub copy_writing: Mutex<Option<WriteMark>>,
    /// The number of handles that change the file.
    pub writers: AtomicUsize,
    /// The user who opened the file for writing last. The history has this name for its content.
    pub writer_uid: AtomicU32,
    /// The number of retries to save the file since its last close.
    pub retries: AtomicUsize,
    /// Pins the version that this file started from, and all later ones.
    pub hold: Mutex<SnapshotPin>,
    /// The readahead window of sequential reads.
    pub ahead: Mutex<ReadAhead>,
}

/// The result of a look at an open file.
pub(super) enum OpenFileState {
    /// The node with the live size and times.
    Open(Box<Node>),
    /// The node has new content, and the handles here keep the old one.
    Replaced,
}

/// The data, locked.
pub(super) type OpenFileGuard<'a> = MutexGuard<'a, OpenFileData>;

impl WorkingFile {
    /// Opens `node`, which must have been read after `hold` was taken.
    pub fn new(shared: Arc<SharedMountState>, node: Node, hold: SnapshotPin) -> Self {
        let head = node.head().cloned().unwrap_or_default();
        let listed = shared.manifest_budget.reserve(0).expect("reserving 0 bytes always succeeds");
        let data = OpenFileData::new(head, shared.place.clone(), shared.budget.clone(), listed);
        Self {
            id: node.id,
            data: Mutex::new(data),
            settled: Condvar::new(),
            writer_uid: AtomicU32::new(node.uid),
            live: Mutex::new(Live::new(node)),
            commit_lock: Mutex::new(()),
            publish_lock: Mutex::new(()),
            stale: AtomicBool::new(false),
            replaced: AtomicBool::new(false),
            unlinked_here: AtomicBool::new(false),
            copy: Mutex::default(),
            copy_writing: Mutex::default(),
            writers: AtomicUsize::new(0),
            retries: AtomicUsize::new(0),
            ahead: Mutex::default(),
            hold: Mutex::new(hold),
            shared,
        }
    }

    /// Returns the actor of the commits that publish content.
    pub fn writer(&self) -> Actor {
        Actor::of_mount(self.shared.mount, self.writer_uid.load(Ordering::Relaxed), 0)
    }

    /// Locks the data, brings it up to date, and loads the whole manifest.
    ///
    /// # Errors
    /// Returns errors of reading the manifest; `OutOfMemory` if the manifests of all open files take
    /// too much memory.
    pub fn ready(&self) -> Result<OpenFileGuard<'_>> {
        self.ready_for(&WHOLE)
    }

    /// Returns true if a write at `at`, or at the end, may have to fetch something or wait for the lock.
    pub fn may_wait(&self, at: Option<u64>) -> bool {
        self.data.try_lock().is_none_or(|data| {
            let lacks_pages = match &data.manifest {
                Some(manifest) => !manifest.pages(&WHOLE, 1).is_empty(),
                None => data.head.depth > 0,
            };
            // The stream continues from the last chunk.
            let starts_stream = data.stream.is_none() && data.size > 0 && at.is_none_or(|at| at == data.size);
            let consolidates = data.live.len() > RUNS_MAX || data.staged_since > STAGED_MAX_BYTES;
            lacks_pages || starts_stream || consolidates
        })
    }

    /// Records for tools whether the bytes of this file are stored.
    pub fn note_outcome(&self, failure: Option<&Error>) {
        self.shared.drive.unsaved().note(self.id, std::ptr::from_ref(self).addr(), failure);
    }

    /// Adopts the version that another door published. If the handles here keep their old content, only marks
    /// the file as replaced.
    pub fn follow(&self, data: &mut OpenFileData) -> Result<()> {
        if self.replaced.load(Ordering::Acquire) {
            return Ok(());
        }
        let Some(node) = existing(self.shared.drive.catalog().node(self.id))? else { return Ok(()) };
        let other = node.head().filter(|head| **head != data.head);
        if other.is_some() && self.keeps(self.writers.load(Ordering::Acquire)) {
            self.replaced.store(true, Ordering::Release);
            return Ok(());
        }
        if let Some(head) = other {
            data.rebase(head.clone());
        }
        self.live.lock().follow(node);
        Ok(())
    }

    /// Does the same as [`WorkingFile::ready`] before a change that may add ranges. If there are too many
    /// changed ranges or staged bytes, stores them as chunks first.
    pub fn ready_to_change(&self) -> Result<OpenFileGuard<'_>> {
        let mut data = self.ready()?;
        if data.live.len() > RUNS_MAX || data.has_staged(STAGED_MAX_BYTES) {
            drop(data);
            self.consolidate()?;
            data = self.ready()?;
        }
        Ok(data)
    }

    /// Waits until no block of the stream is being cut. A block that could not be stored stays in memory.
    pub fn wait_for_cut(&self, data: &mut OpenFileGuard<'_>) {
        while data.stream.as_ref().is_some_and(|stream| stream.in_flight) {
            data.in_use += 1;
            self.settled.wait(data);
            data.in_use -= 1;
        }
    }

    /// Waits until every full block of the stream has been cut. Retries a block that could not be stored.
    ///
    /// # Errors
    /// Returns errors of storing chunks, if the retry fails as well.
    pub fn flush_stream(&self, data: &mut OpenFileGuard<'_>) -> Result<()> {
        loop {
            self.wait_for_cut(data);
            match data.stream.as_mut().and_then(AppendStream::retry) {
                Some(block) => self.cut_on_caller(data, block)?,
                None => return Ok(()),
            }
        }
    }

    /// Cuts a block on the calling thread.
    fn cut_on_caller(&self, data: &mut OpenFileGuard<'_>, block: Arc<Block>) -> Result<()> {
        let lease = self.lease(data);
        let cut = unlocked(data, || self.cut(&lease, &block));
        let done = data.cut_done(block, cut);
        self.settled.notify_all();
        done
    }

    fn cut(&self, lease: &Lease, block: &Block) -> Result<stream::Cut> {
        let chunks = self.shared.drive.chunks();
        stream::cut(block.pending(), |id, body| chunks.put(lease, id, body).map(drop))
    }

    /// Cuts a block on the worker's thread. After an error, the block is kept, and the next write or commit
    /// retries it.
    pub fn cut_on_worker(CutJob { file, block, lease }: CutJob) {
        let cut = catch_unwind(AssertUnwindSafe(|| file.cut(&lease, &block)));
        let cut = cut.unwrap_or_else(|_| Err(Error::internal("storing a chunk panicked")));
        let _ = file.data.lock().cut_done(block, cut);
        file.settled.notify_all();
    }

    pub fn lease(&self, data: &mut OpenFileData) -> Arc<Lease> {
        data.lease.get_or_insert_with(|| Arc::new(self.shared.drive.chunks().lease())).clone()
    }

    /// Writes `bytes` at `at`, or at the end of the file. Returns the number of bytes written.
    ///
    /// # Errors
    /// `NoSpace`; `TooLarge` beyond [`SIZE_MAX_BYTES`]; errors of reading the end of the file.
    pub fn write(self: &Arc<Self>, at: Option<u64>, bytes: &[u8]) -> Result<usize> {
        let mut written = 0;
        for part in bytes.chunks(WRITE_MAX_BYTES) {
            match self.write_one(at.map(|at| at + written as u64), part) {
                Err(error) if written == 0 => return Err(error),
                // Report the part that was written. The caller retries the rest, and gets the error then.
                Err(_) => break,
                Ok(()) => written += part.len(),
            }
        }
        Ok(written)
    }

    fn write_one(self: &Arc<Self>, at: Option<u64>, bytes: &[u8]) -> Result<()> {
        let data = &mut self.ready_to_change()?;
        let mut has_memory = true;
        loop {
            let at = at.unwrap_or(data.size);
            let end = at.checked_add(bytes.len() as u64).filter(|end| *end <= SIZE_MAX_BYTES);
            let end = end.ok_or_else(|| too_big("write"))?;
            if at > data.size {
                self.wait_for_cut(data);
                if at > data.size {
                    data.end_stream()?;
                    return self.stage(data, at, bytes);
                }
                continue;
            }
            let Some(stream) = &data.stream else {
                if has_memory && at == data.size {
                    has_memory = self.start_stream(data)?;
                    continue;
                }
                return self.stage(data, at, bytes);
            };
            if end <= stream.start() {
                return self.stage(data, at, bytes);
            }
            if stream.is_cutting()
                && (at < stream.filling_start() || (stream.is_full() && end > stream.end()))
            {
                self.flush_stream(data)?;
            } else if stream.is_full() && end > stream.end() {
                self.cut_full_block(data)?;
            } else if data.write_to_stream(at, bytes)? {
                self.note_change(data);
                if data.stream.as_ref().is_some_and(|stream| stream.is_full() && !stream.is_cutting()) {
                    // If storing fails, the bytes are kept, and the next write or commit reports the error.
                    let _ = self.cut_full_block(data);
                }
                return Ok(());
            } else {
                self.flush_stream(data)?;
                data.end_stream()?;
                has_memory = false;
            }
        }
    }

    fn stage(&self, data: &mut OpenFileData, at: u64, bytes: &[u8]) -> Result<()> {
        data.stage(at, bytes)?;
        self.note_change(data);
        Ok(())
    }

    /// Has a full block cut: by the worker if it is free, otherwise on this thread.
    fn cut_full_block(self: &Arc<Self>, data: &mut OpenFileGuard<'_>) -> Result<()> {
        // Cutting releases the lock. With a new generation, a commit in progress does not mistake the stream
        // for the one that it has stored.
        data.generation += 1;
        let lease = self.lease(data);
        let budget = data.budget.clone();
        let Some(stream) = &mut data.stream else { return Ok(()) };
        if let Some(block) = stream.rotate(&budget) {
            let job = CutJob { file: self.clone(), block, lease };
            return match self.shared.queue.offer(job) {
                Ok(()) => Ok(()),
                Err(CutJob { block, .. }) => self.cut_on_caller(data, block),
            };
        }
        // There is no memory for a second block: cut in place, and keep the lock.
        let at = stream.start();
        let chunks = self.shared.drive.chunks();
        let cut = stream.cut_in_place(|id, body| chunks.put(&lease, id, body).map(drop))?;
        data.chunks_at(at, cut);
        Ok(())
    }

    /// Starts a stream at the last chunk of the file, or at its end if that cannot be read now. Returns false
    /// if there is no memory for one.
    fn start_stream(&self, data: &mut OpenFileGuard<'_>) -> Result<bool> {
        let budget = data.budget.clone();
        let Some(last) = data.last_chunk() else {
            data.stream = AppendStream::new(&budget, data.size, &[]);
            return Ok(data.stream.is_some());
        };
        let BackingStore::Chunk { id, .. } = last.backing else { return Ok(false) };
        let size = data.size;
        let body = unlocked(data, || self.held(|of| self.shared.drive.contents().chunk(of, &id)));
        if data.stream.is_none() && data.size == size && data.last_chunk() == Some(last) {
            data.stream = match body {
                Err(error) if lacks_content(&error) => AppendStream::new(&budget, size, &[]),
                body => AppendStream::new(&budget, last.at, &body?),
            };
            return Ok(data.stream.is_some());
        }
        Ok(true)
    }

    /// Sets the size of the file.
    ///
    /// # Errors
    /// `TooLarge`; `NoSpace`.
    pub fn resize(&self, size: u64) -> Result<()> {
        if size > SIZE_MAX_BYTES {
            return Err(too_big("truncate"));
        }
        // An empty file needs no page of the old manifest, which may be at a server.
        let mut data = if size == 0 { self.ready_for(&(0..0))? } else { self.ready()? };
        if size != data.size {
            // Truncating needs no space, so a block that could not be stored is not retried.
            self.wait_for_cut(&mut data);
            data.resize(size)?;
        }
        self.note_change(&mut data);
        Ok(())
    }

    /// Registers a change of the data. Call it before the lock is released: a commit that ends afterwards
    /// must see that there are more changes.
    pub fn note_change(&self, data: &mut OpenFileData) {
        data.generation += 1;
        self.live.lock().wrote(data.size, data.size - data.hole_bytes, self.shared.drive.now());
    }
}

/// Releases the lock during `call`. The manifest stays in memory.
pub(super) fn unlocked<T>(data: &mut OpenFileGuard<'_>, call: impl FnOnce() -> T) -> T {
    data.in_use += 1;
    let done = MutexGuard::unlocked(data, call);
    data.in_use -= 1;
    done
}

/// Returns the error for a file beyond [`SIZE_MAX_BYTES`].
pub(super) fn too_big(what: &str) -> Error {
    Error::new(ErrorKind::TooLarge, format!("{what}: file too large"))
}
