//! What a copy needs from the engines that hold it. `larder-engines` has the clients; this crate uses no
//! network.

use bytes::Bytes;
use larder_core::Result;
use std::ops::Range;

/// An object store, such as a prefix in an S3 bucket. Calls block, and several may run at once.
///
/// An object that was stored must be durable, and visible to every later read. Nothing else is needed: no
/// listing, and no conditional request.
///
/// # Errors
/// Every call may fail with `Unavailable`, or with `Denied` if the store refuses the credentials. A write or
/// a deletion that fails may still have happened.
pub trait Objects: Send + Sync {
    /// Stores an object, in place of one with the same name.
    fn put(&self, name: &str, body: Bytes) -> Result<()>;

    /// Returns an object, or the bytes of it in `range`, which is not empty. Returns `None` only if the store
    /// says that there is no such object.
    fn get(&self, name: &str, range: Option<Range<u64>>) -> Result<Option<Bytes>>;

    /// Deletes an object if it exists.
    fn delete(&self, name: &str) -> Result<()>;
}

/// A part of the tail of the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TailRow {
    /// The position at which the previous row stops. Positions are below 2⁶³.
    pub start: u64,
    /// The position after this row, greater than `start`.
    pub stop: u64,
    /// The bytes of the log before `stop`, sealed with the key of the copy: at most 4 MiB and a few bytes.
    pub body: Vec<u8>,
}

/// Waits until a row is durable.
pub type StoredRow<'a> = Box<dyn FnOnce() -> Result<()> + 'a>;

/// Holds the end of the log that is not in the copy yet, for the one owner of a drive. A value stands for one
/// take-over. After the next one, it changes nothing any more.
///
/// # Errors
/// Every call may fail with `Unavailable`: there is another owner, or the engine was away for too long. After
/// a failed [`TailStore::append`], the store refuses all writes until it is opened again.
pub trait TailStore: Send + Sync {
    /// Returns the number of this take-over. No other one has it, and later ones have greater numbers.
    fn generation(&self) -> u32;

    /// Returns the position at which the rows stopped at the take-over; 0 before the first
    /// [`TailStore::reset`] of any owner.
    fn stop(&self) -> u64;

    /// Calls `visit` for each row that stops after `position`, in order.
    fn each_row(&self, position: u64, visit: &mut dyn FnMut(TailRow) -> Result<()>) -> Result<()>;

    /// Deletes all rows, because the copy has everything. The next row starts at `position`.
    fn reset(&self, position: u64) -> Result<()>;

    /// Begins to store the next row, and returns at once. One row is stored at a time.
    fn append(&self, row: TailRow) -> StoredRow<'_>;

    /// Deletes the rows that stop at `position` or before. This may run while a row is stored.
    fn trim(&self, position: u64) -> Result<()>;
}
