//! The chunk store interface, and the leases that protect new chunks from garbage collection.
//!
//! A chunk to which neither a catalog nor a lease refers may be deleted at any time. So a writer keeps its
//! lease until the commit is made.

use crate::leased_chunks::LeasedChunks;
use crate::space_shortage::SpaceShortage;
use bytes::Bytes;
use larder_core::{ChunkId, Error, ErrorKind, Result};
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// The most chunks of one call of [`ChunkStore::possess`].
pub const POSSESSED_MAX: usize = 1024;

/// The result of [`ChunkStore::put`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Put {
    /// The chunk was stored.
    New {
        /// Bytes by which the store grew, after compression and with the record header.
        stored_bytes: u64,
    },
    /// The store already had the chunk and wrote nothing.
    Known,
}

/// Called when [`ChunkStore::fetch`] has ended, on any thread. It must not block.
pub type Fetched = Box<dyn FnOnce(Result<()>) + Send>;

/// A store of immutable chunks, addressed by the hash of their content. Every returned body has been
/// verified.
///
/// # Errors
/// Every call may fail like those of a [`Catalog`](crate::Catalog). Other documentation calls the errors of
/// both *errors of the store*.
///
/// # Examples
/// ```rust
/// use larder_core::ChunkId;
/// use larder_store::memory::MemoryChunks;
/// use larder_store::{ChunkStore, Put};
///
/// let store = MemoryChunks::default();
/// let lease = store.lease(); // keep it until a commit refers to the chunk
/// let body: &[u8] = b"hello";
/// let id = ChunkId::from_body(body);
/// assert_eq!(store.put(&lease, &id, body)?, Put::New { stored_bytes: 5 });
/// assert_eq!(store.put(&lease, &id, body)?, Put::Known);
/// assert_eq!(store.get(&id)?, body);
/// # Ok::<(), larder_core::Error>(())
/// ```
pub trait ChunkStore: Send + Sync {
    /// Returns the plain bytes of chunk `id`.
    ///
    /// # Errors
    /// `NotFound` if the store does not have the chunk; `Corrupt` if the stored bytes do not match the id.
    fn get(&self, id: &ChunkId) -> Result<Bytes>;

    /// Returns the plain bytes of chunk `id` if that takes only microseconds and cannot block. `None` means
    /// that [`ChunkStore::get`] is needed; it does not mean that the chunk is missing.
    fn try_get(&self, id: &ChunkId) -> Option<Bytes>;

    /// Prefetch hint: the caller will soon read `ids` in this order. Does not wait for any body.
    fn prefetch(&self, ids: &[ChunkId]);

    /// Returns true if only a copy in an object store may have some chunks. [`ChunkStore::get`] then waits
    /// for the network. This takes well below a microsecond.
    fn has_evicted(&self) -> bool {
        false
    }

    /// Fetches the chunks in `ids` that are evicted, and then calls `then`, so that the caller's thread need
    /// not wait. Gives `then` back if there are none.
    fn fetch(&self, _ids: &[ChunkId], then: Fetched) -> Option<Fetched> {
        Some(then)
    }

    /// Stores `body`, whose hash is `id`. The chunk is not garbage collected before `lease` is dropped. If
    /// the disk is full, this may wait for garbage collection.
    ///
    /// The chunk is durable after the next [`ChunkStore::sync`], or the next durable commit of the catalog on
    /// the same store.
    ///
    /// # Errors
    /// `Invalid` if the body is too long for the store, `NoSpace` if the disk is full. After an error nothing
    /// has changed.
    fn put(&self, lease: &Lease, id: &ChunkId, body: &[u8]) -> Result<Put>;

    /// Does the same for several chunks, which should take a few MiB at most. On a disk, that takes less time
    /// than one after the other.
    ///
    /// # Errors
    /// Same as [`ChunkStore::put`] for one of them. Others may have been stored.
    fn put_all(&self, lease: &Lease, chunks: &[(ChunkId, Bytes)]) -> Result<()> {
        chunks.iter().try_for_each(|(id, body)| self.put(lease, id, body).map(drop))
    }

    /// Does the same as [`ChunkStore::put`] for a chunk that could not be read: `body` also replaces a
    /// damaged one.
    ///
    /// # Errors
    /// Same as [`ChunkStore::put`].
    fn repair(&self, lease: &Lease, id: &ChunkId, body: &[u8]) -> Result<()> {
        self.put(lease, id, body).map(drop)
    }

    /// Returns the ids that the store does not have, in the order of `ids`.
    fn missing(&self, ids: &[ChunkId]) -> Result<Vec<ChunkId>>;

    /// Returns the plain length in bytes of each chunk in `ids`, or `None` for a chunk that the store does
    /// not have.
    fn lengths(&self, ids: &[ChunkId]) -> Result<Vec<Option<u64>>>;

    /// Checks that the index works and leads to the chunks. After it failed, and until it is rebuilt, intact
    /// chunks may look missing or damaged. The same holds after the data directory was moved.
    ///
    /// # Errors
    /// `Unavailable` in both cases.
    fn check_index(&self) -> Result<()> {
        Ok(())
    }

    /// Waits until all chunks that were put before this call are durable.
    ///
    /// # Errors
    /// Returns errors of fdatasync(2). After one, the store refuses writes until it is opened again.
    fn sync(&self) -> Result<()>;

    /// Waits until a commit of the catalog on the same store is durable, and everything before it. `position`
    /// is [`Committed::position`](crate::Committed::position). Later commits may need another sync, for which
    /// this does not wait.
    ///
    /// # Errors
    /// Same as [`ChunkStore::sync`].
    fn sync_to(&self, _position: u64) -> Result<()> {
        self.sync()
    }

    /// Starts a lease. Chunks that are put under it are not garbage collected before it is dropped.
    fn lease(&self) -> Lease;

    /// Returns about how many more bytes of chunks fit, or `None` if the store is not limited by a disk.
    fn available_bytes(&self) -> Result<Option<u64>> {
        Ok(None)
    }

    /// Checks that `len` more bytes of chunks fit, by [`ChunkStore::available_bytes`]. As
    /// [`ChunkStore::put`], it may wait for garbage collection.
    ///
    /// # Errors
    /// `NoSpace`; errors of statvfs(2).
    fn check_space(&self, len: u64) -> Result<()> {
        self.available_bytes()?.map_or(Ok(()), |free| must_fit(len, free))
    }

    /// Records that commits may refer to these chunks, which another project has, so that its contents can be
    /// copied. A lease must protect the chunks until they were. Does nothing in a store without projects.
    ///
    /// # Errors
    /// `Invalid` for more than [`POSSESSED_MAX`] chunks; `NoSpace` and other errors of the index.
    fn possess(&self, _ids: &[ChunkId]) -> Result<()> {
        Ok(())
    }

    /// Returns true while a local write waits until chunks are evicted from a full disk. Others may then have
    /// to wait, too. This takes well below a microsecond.
    fn has_waiting_writer(&self) -> bool {
        false
    }
}

/// Returns `NoSpace` if fewer than `len` bytes are free.
pub(crate) fn must_fit(len: u64, free: u64) -> Result<()> {
    if free < len {
        return Err(Error::new(ErrorKind::NoSpace, format!("{len} bytes do not fit: only {free} are free")));
    }
    Ok(())
}

/// The active leases of a store.
#[derive(Clone, Default)]
pub struct Leases(Arc<LeasesInner>);

#[derive(Default)]
struct LeasesInner {
    next: AtomicU64,
    chunks: Mutex<LeasedChunks>,
    shortage: SpaceShortage,
}

impl Leases {
    /// Starts a lease.
    pub fn start(&self) -> Lease {
        let number = self.0.next.fetch_add(1, Ordering::Relaxed);
        Lease { number, leases: self.clone(), bytes: AtomicU64::new(0), is_part: false }
    }

    /// Returns the shortage signal, which requests garbage collection when writers run out of space.
    pub fn shortage(&self) -> &SpaceShortage {
        &self.0.shortage
    }

    /// Marks the start of a sweep. Chunks of leases that end from now on stay protected until
    /// [`Leases::end_sweep`].
    pub fn begin_sweep(&self) {
        self.0.chunks.lock().begin_sweep();
    }

    /// Marks the end of a sweep.
    pub fn end_sweep(&self) {
        self.0.chunks.lock().end_sweep();
    }

    /// Returns true if a lease protects `id`, or protected it at any time since the sweep began. This may be
    /// true for a few other chunks, too.
    pub fn holds(&self, id: &ChunkId) -> bool {
        self.0.chunks.lock().contains(id.prefix())
    }
}

/// Protects the chunks of one writer from garbage collection until they are referenced. Dropping the lease
/// ends the protection.
pub struct Lease {
    number: u64,
    leases: Leases,
    /// The bytes of chunks that were put under it.
    bytes: AtomicU64,
    is_part: bool,
}

impl Lease {
    /// Marks the lease as that of one part of a longer upload. On a full disk, such a part does not wait for
    /// garbage collection, which would delete the parts before it.
    pub fn of_part(mut self) -> Self {
        self.is_part = true;
        self
    }

    /// Protects `id`. A store must call this before it looks up whether it has the chunk.
    pub fn hold(&self, id: &ChunkId) {
        self.leases.0.chunks.lock().add(self.number, id.prefix());
    }

    /// Returns true if a chunk that does not fit on the disk waits for garbage collection.
    pub(crate) fn waits_for_space(&self) -> bool {
        !self.is_part
    }

    /// Counts a chunk of `len` bytes that was put under the lease.
    pub(crate) fn count(&self, len: u64) {
        self.bytes.fetch_add(len, Ordering::Relaxed);
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        let had_chunks = self.leases.0.chunks.lock().end(self.number);
        if had_chunks {
            self.leases.0.shortage.lease_ended(*self.bytes.get_mut());
        }
    }
}

impl std::fmt::Debug for Lease {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Lease({})", self.number)
    }
}
