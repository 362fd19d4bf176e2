//! The chunk store interface, and the leases that protect new chunks from garbage collection.
//!
//! A chunk that is not referenced by a catalog or a lease may be deleted at any time, so a writer
//! must hold its lease until it has committed.

use crate::catalog::PurgedContent;
use crate::leased_chunks::LeasedChunks;
use crate::space_shortage::SpaceShortage;
use bytes::Bytes;
use larder_core::{ChunkId, Error, ErrorKind, Result};
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// The maximum number of chunks per call to [`ChunkStore::possess`].
pub const MAX_POSSESS_CHUNKS: usize = 1024;

/// The result of [`ChunkStore::put`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PutOutcome {
    /// The chunk was stored.
    New {
        /// Bytes by which the store grew, after compression and with the record header.
        stored_bytes: u64,
    },
    /// The store already had the chunk and wrote nothing.
    Duplicate,
}

/// The completion callback of [`ChunkStore::fetch`]. It may run on any thread and must not block.
pub type FetchCallback = Box<dyn FnOnce(Result<()>) + Send>;

/// A store of immutable chunks, addressed by the hash of their content. Every returned body has
/// been verified.
///
/// # Errors
/// Every call may fail with the same errors as a [`Catalog`](crate::Catalog). Other documentation
/// calls the errors of both *errors of the store*.
///
/// # Examples
/// ```rust
/// use larder_core::ChunkId;
/// use larder_store::memory::MemoryChunks;
/// use larder_store::{ChunkStore, PutOutcome};
///
/// let store = MemoryChunks::default();
/// let lease = store.lease(); // keep it until a commit refers to the chunk
/// let body: &[u8] = b"hello";
/// let id = ChunkId::from_body(body);
/// assert_eq!(store.put(&lease, &id, body)?, PutOutcome::New { stored_bytes: 5 });
/// assert_eq!(store.put(&lease, &id, body)?, PutOutcome::Duplicate);
/// assert_eq!(store.get(&id)?, body);
/// # Ok::<(), larder_core::Error>(())
/// ```
pub trait ChunkStore: Send + Sync {
    /// Returns the uncompressed bytes of chunk `id`.
    ///
    /// # Errors
    /// `NotFound` if the store does not have the chunk; `Corrupt` if the stored bytes do not match
    /// the id.
    fn get(&self, id: &ChunkId) -> Result<Bytes>;

    /// Returns the uncompressed bytes of chunk `id` if that takes only microseconds and cannot
    /// block. `None` means that [`ChunkStore::get`] is needed; it does not mean that the chunk is
    /// missing.
    fn try_get(&self, id: &ChunkId) -> Option<Bytes>;

    /// Returns true if chunk `id` is stored compressed. Reads only the index.
    fn is_compressed(&self, _id: &ChunkId) -> bool {
        false
    }

    /// Returns chunk `id` in the format of [`compression`](crate::compression), after verifying it.
    /// Returns `None` if the chunk is missing or is not stored compressed.
    ///
    /// # Errors
    /// Any error from reading the chunk. [`ChunkStore::get`] may still succeed, because it follows
    /// a chunk that compaction has just moved.
    fn get_compressed(&self, _id: &ChunkId) -> Result<Option<Bytes>> {
        Ok(None)
    }

    /// Hints that the caller will soon read `ids` in this order. Does not wait for any body.
    fn read_ahead(&self, ids: &[ChunkId]);

    /// Returns true if some chunks may have been offloaded to the backup, in which case
    /// [`ChunkStore::get`] can block on the network. This call takes well under a microsecond.
    fn has_offloaded(&self) -> bool {
        false
    }

    /// Returns true if [`ChunkStore::get`] would have to download chunk `id` from the backup.
    fn is_offloaded(&self, _id: &ChunkId) -> bool {
        false
    }

    /// Fetches the offloaded chunks among `ids` in the background, then calls `on_done`. If none
    /// are offloaded, returns `on_done` without calling it.
    fn fetch(&self, _ids: &[ChunkId], on_done: FetchCallback) -> Option<FetchCallback> {
        Some(on_done)
    }

    /// Stores `body`, whose hash is `id`. The chunk is not garbage collected before `lease` is
    /// dropped. If the disk is full, this may wait for garbage collection.
    ///
    /// The chunk is durable after the next [`ChunkStore::sync`], or the next durable commit of the
    /// catalog on the same store.
    ///
    /// # Errors
    /// `Invalid` if the body is too long for the store, `NoSpace` if the disk is full. After an
    /// error nothing has changed.
    fn put(&self, lease: &Lease, id: &ChunkId, body: &[u8]) -> Result<PutOutcome>;

    /// Stores several chunks, which should total no more than a few MiB. On disk, this is faster
    /// than storing them one by one.
    ///
    /// # Errors
    /// Same as [`ChunkStore::put`], except that some chunks may already have been stored.
    fn put_all(&self, lease: &Lease, chunks: &[(ChunkId, Bytes)]) -> Result<()> {
        chunks
            .iter()
            .try_for_each(|(id, body)| self.put(lease, id, body).map(drop))
    }

    /// Like [`ChunkStore::put`], but also replaces a damaged copy of the chunk. Use it after a
    /// failed read.
    ///
    /// # Errors
    /// Same as [`ChunkStore::put`].
    fn repair(&self, lease: &Lease, id: &ChunkId, body: &[u8]) -> Result<()> {
        self.put(lease, id, body).map(drop)
    }

    /// Returns the ids that the store does not have, in the order of `ids`.
    fn missing(&self, ids: &[ChunkId]) -> Result<Vec<ChunkId>>;

    /// Returns the uncompressed length in bytes of each chunk in `ids`, or `None` for chunks that
    /// are missing.
    fn lengths(&self, ids: &[ChunkId]) -> Result<Vec<Option<u64>>>;

    /// Checks that the index is usable for finding chunks. Intact chunks can appear missing or
    /// damaged between an index failure and its rebuild, or after the data directory has been
    /// moved.
    ///
    /// # Errors
    /// `Unavailable` in both cases.
    fn check_index(&self) -> Result<()> {
        Ok(())
    }

    /// Checks that the store accepts writes, without touching its disk.
    ///
    /// # Errors
    /// `Unavailable` after a sync has failed, until the store is reopened.
    fn check_writable(&self) -> Result<()> {
        Ok(())
    }

    /// Waits until all chunks put before this call are durable.
    ///
    /// # Errors
    /// Any error from fdatasync(2). After such an error, the store rejects writes until it is
    /// reopened.
    fn sync(&self) -> Result<()>;

    /// Waits until a commit of the catalog on the same store, and everything before it, is durable.
    /// `position` is the commit's [`Committed::position`](crate::Committed::position). Does not
    /// wait for later commits.
    ///
    /// # Errors
    /// Same as [`ChunkStore::sync`].
    fn sync_to(&self, _position: u64) -> Result<()> {
        self.sync()
    }

    /// Starts a lease. Chunks that are put under it are not garbage collected before it is dropped.
    fn lease(&self) -> Lease;

    /// Returns about how many more bytes of chunks fit, or `None` if the store is not limited by a
    /// disk.
    fn available_bytes(&self) -> Result<Option<u64>> {
        Ok(None)
    }

    /// Checks that `len` more bytes of chunks fit, according to [`ChunkStore::available_bytes`].
    /// Like [`ChunkStore::put`], this may wait for garbage collection.
    ///
    /// # Errors
    /// `NoSpace` if they do not fit; any error from statvfs(2).
    fn check_space(&self, len: u64) -> Result<()> {
        match self.available_bytes()? {
            Some(free) => check_fits(len, free),
            None => Ok(()),
        }
    }

    /// Records that this project's commits may reference chunks that belong to another project, so
    /// that content can be copied between them. A lease must protect the chunks until the copy is
    /// committed. Does nothing in a store without projects.
    ///
    /// # Errors
    /// `Invalid` for more than [`MAX_POSSESS_CHUNKS`] chunks; `NoSpace` and other index errors.
    fn possess(&self, _ids: &[ChunkId]) -> Result<()> {
        Ok(())
    }

    /// Returns true if a device has chunk `id` only because another of its projects has received it.
    ///
    /// # Errors
    /// Index errors.
    fn is_foreign(&self, _id: &ChunkId) -> Result<bool> {
        Ok(false)
    }

    /// Records that this project has purged content, so that it may possess chunks that none of its
    /// files has. Does nothing in a store without projects.
    fn doubt_possession(&self, _purged: &[PurgedContent]) {}

    /// Like [`ChunkStore::doubt_possession`], for history that has expired. Nobody has asked to take
    /// that content back, so the doubt waits for the next garbage collection.
    fn note_expiry(&self) {}

    /// Makes those of `ids` missing for this project that only its purged content has. Call this for
    /// ids that a client has named, before leasing them. The first call that names a chunk of newly
    /// purged content reads the whole project.
    ///
    /// # Errors
    /// Index errors, and errors from reading manifest pages.
    fn verify_possession(&self, _ids: &[ChunkId]) -> Result<()> {
        Ok(())
    }
}

/// Returns `NoSpace` if fewer than `len` bytes are free.
pub(crate) fn check_fits(len: u64, free: u64) -> Result<()> {
    if free < len {
        return Err(Error::new(
            ErrorKind::NoSpace,
            format!("not enough space for {len} bytes: only {free} are free"),
        ));
    }
    Ok(())
}

/// The active leases of a store.
#[derive(Clone, Default)]
pub struct Leases {
    inner: Arc<LeasesInner>,
}

#[derive(Default)]
struct LeasesInner {
    next_number: AtomicU64,
    chunks: Mutex<LeasedChunks>,
    shortage: SpaceShortage,
}

impl Leases {
    /// Starts a lease.
    pub fn start(&self) -> Lease {
        let number = self.inner.next_number.fetch_add(1, Ordering::Relaxed);
        Lease {
            number,
            leases: self.clone(),
            bytes: AtomicU64::new(0),
            is_upload_part: false,
        }
    }

    /// Returns the shortage signal, which requests garbage collection when writers run out of
    /// space.
    pub fn shortage(&self) -> &SpaceShortage {
        &self.inner.shortage
    }

    /// Marks the start of a sweep. Chunks of leases that end from now on stay protected until
    /// [`Leases::end_sweep`].
    pub fn begin_sweep(&self) {
        self.inner.chunks.lock().begin_sweep();
    }

    /// Marks the end of a sweep.
    pub fn end_sweep(&self) {
        self.inner.chunks.lock().end_sweep();
    }

    /// Returns true if a lease protects `id`, or has protected it at any time since the sweep
    /// began. Rare false positives are possible.
    pub fn protects(&self, id: &ChunkId) -> bool {
        self.protects_prefix(id.prefix())
    }

    /// Like [`Leases::protects`], for the [prefix](ChunkId::prefix) of an id.
    pub(crate) fn protects_prefix(&self, prefix: u64) -> bool {
        self.inner.chunks.lock().contains(prefix)
    }

    /// Returns a counter that increases whenever [`Leases::protects`] may have become false for a
    /// chunk.
    pub fn release_count(&self) -> u64 {
        self.inner.chunks.lock().release_count()
    }
}

/// Protects the chunks of one writer from garbage collection until they are referenced. Dropping
/// the lease ends the protection.
pub struct Lease {
    number: u64,
    leases: Leases,
    /// The total size of the chunks that were put under this lease.
    bytes: AtomicU64,
    is_upload_part: bool,
}

impl Lease {
    /// Marks the lease as covering one part of a multipart upload. On a full disk, such a part does
    /// not wait for garbage collection, which would delete the earlier parts.
    pub fn for_upload_part(mut self) -> Self {
        self.is_upload_part = true;
        self
    }

    /// Protects `id`. A store must call this before it looks up whether it has the chunk.
    pub fn protect(&self, id: &ChunkId) {
        self.leases
            .inner
            .chunks
            .lock()
            .add(self.number, id.prefix());
    }

    /// Returns true if a put under this lease should wait for garbage collection when the disk is
    /// full.
    pub(crate) fn waits_for_space(&self) -> bool {
        !self.is_upload_part
    }

    /// Counts a chunk of `len` bytes that was put under the lease.
    pub(crate) fn add_bytes(&self, len: u64) {
        self.bytes.fetch_add(len, Ordering::Relaxed);
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        let had_chunks = self.leases.inner.chunks.lock().release(self.number);
        if had_chunks {
            self.leases
                .inner
                .shortage
                .report_lease_released(*self.bytes.get_mut());
        }
    }
}

impl std::fmt::Debug for Lease {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Lease({})", self.number)
    }
}
