//! The interfaces that a backup needs from its storage backends. They are implemented in
//! `larder-backends`, because this crate does not use the network.

use bytes::Bytes;
use larder_core::{Error, LineSample, Result};
use std::ops::Range;
use std::task::{Context, Poll};

/// Paces one upload. Given the number of bytes that are ready, returns how many may be sent now,
/// which is at least one. The last argument is the latest sample of the line to the store.
pub type UploadPacer =
    Box<dyn FnMut(&mut Context<'_>, usize, Option<LineSample>) -> Poll<usize> + Send>;
/// Returns the pacer for a new upload.
pub type UploadLimit = Box<dyn Fn() -> UploadPacer + Send + Sync>;

/// An object store, such as a prefix in an S3 bucket. Calls block and may run concurrently.
///
/// A stored object must be durable and visible to all later reads. Nothing more is required: Larder
/// uses neither listings nor conditional requests.
///
/// # Errors
/// Any call can fail with `Unavailable`, or with `Denied` if the store rejects the credentials. A
/// failed write or deletion may still have taken effect.
pub trait ObjectStore: Send + Sync {
    /// Stores an object, replacing any object with the same name.
    fn put(&self, name: &str, body: Bytes) -> Result<()>;

    /// Reads an object, or a non-empty `range` of it. Returns `None` only if the store confirms
    /// that the object does not exist.
    fn get(&self, name: &str, range: Option<Range<u64>>) -> Result<Option<Bytes>>;

    /// Deletes an object if it exists.
    fn delete(&self, name: &str) -> Result<()>;

    /// Limits the bandwidth of later uploads, if the store sends them over the network itself.
    fn limit_uploads(&self, _limit: UploadLimit) {}

    /// Returns how much room the store has, or `None` if it has no limit or cannot tell.
    fn space(&self) -> Option<StoreSpace> {
        None
    }
}

/// The room in an object store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoreSpace {
    /// The number of bytes that can still be stored.
    pub free_bytes: u64,
    /// The capacity in bytes, including the space that others use.
    pub size_bytes: u64,
}

/// Stands in for a backup that cannot be used, for example because its key is missing. Every call
/// fails with `Unavailable`, so the drive works as it does while its backup is unreachable.
pub struct UnusableStore {
    /// Why the backup cannot be used.
    pub reason: String,
    /// What the operator can do about it.
    pub hint: String,
}

impl UnusableStore {
    fn error(&self) -> Error {
        Error::unavailable(self.reason.clone()).with_hint(self.hint.clone())
    }
}

impl ObjectStore for UnusableStore {
    fn put(&self, _: &str, _: Bytes) -> Result<()> {
        Err(self.error())
    }

    fn get(&self, _: &str, _: Option<Range<u64>>) -> Result<Option<Bytes>> {
        Err(self.error())
    }

    fn delete(&self, _: &str) -> Result<()> {
        Err(self.error())
    }
}

/// One row of the WAL tail.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TailRow {
    /// The log position at which the previous row ends. Positions are below 2⁶³.
    pub start: u64,
    /// The position after this row, greater than `start`.
    pub end: u64,
    /// The log bytes that end at `end`, encrypted with the backup key. At most 4 MiB plus
    /// encryption overhead. They begin after `start` if the bytes in between were already in the
    /// backup.
    pub body: Vec<u8>,
}

/// A row that is being stored. Calling it waits until the row is durable.
pub type PendingRow<'a> = Box<dyn FnOnce() -> Result<()> + 'a>;

/// Stores the WAL tail, the end of the log that is not in the backup yet, on behalf of a drive's
/// primary. Each `TailStore` instance belongs to one epoch. After the next failover, the instance
/// is fenced and can no longer change anything.
///
/// # Errors
/// Any call can fail with `Unavailable` if another server has become primary or the backend was
/// unreachable for too long. After a failed [`TailStore::append`], the log store rejects all writes
/// until it is reopened.
pub trait TailStore: Send + Sync {
    /// Returns the epoch. Epochs are unique and increase with each failover.
    fn epoch(&self) -> u32;

    /// Returns the position at which the rows ended when this epoch began, or 0 if no primary has
    /// called [`TailStore::reset`] yet.
    fn initial_end(&self) -> u64;

    /// Returns false while other calls are expected to block or fail. Does not block.
    fn is_available(&self) -> bool;

    /// Calls `visit` for each row that ends after `position`, in order.
    fn for_each_row(
        &self,
        position: u64,
        visit: &mut dyn FnMut(TailRow) -> Result<()>,
    ) -> Result<()>;

    /// Deletes all rows, once the backup contains everything. The next row starts at `position`.
    fn reset(&self, position: u64) -> Result<()>;

    /// Starts storing the next row and returns immediately. Only one row may be in flight at a
    /// time.
    fn append(&self, row: TailRow) -> PendingRow<'_>;

    /// Deletes the rows that end at or before `position`. May run concurrently with an append.
    fn trim(&self, position: u64) -> Result<()>;
}
