//! Persists file requests in [`RawTable::Fetches`], so that they survive a restart.
//!
//! A file's key is its id as 8 big-endian bytes, and the value is a postcard-encoded
//! [`FetchRecord`]. The key `paused` holds the global and per-direction pauses.

use crate::{Clock, DriveDeps};
use larder_core::{Error, NodeId, Result};
use larder_store::catalog::{RawTable, records};
use larder_store::{Catalog, Commit, Durability, Op};
use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::Duration;

/// The priority of files that no user has requested.
pub(super) const LOWEST_PRIORITY: u8 = 0;

/// A request for one file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct FetchRecord {
    /// 1 to 10 for a user's request, or 0 for a file that a rule pins to this device.
    pub(super) priority: u8,
    /// Time without progress after which the fetch fails.
    pub(super) ttl_ms: Option<u64>,
    /// Requests with a smaller number are served first.
    pub(super) order: u64,
    pub(super) is_paused: bool,
    /// Rate limit in bytes per second.
    pub(super) limit_bytes_per_s: Option<u64>,
}

impl FetchRecord {
    /// Creates an unpaused request. The caller assigns `order` later.
    pub(super) fn new(priority: u8, ttl: Option<Duration>, limit_bytes_per_s: Option<u64>) -> Self {
        let ttl_ms = ttl.map(|ttl| u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX));
        Self {
            priority,
            ttl_ms,
            order: 0,
            is_paused: false,
            limit_bytes_per_s,
        }
    }
}

/// All stored file requests.
pub(super) type FetchRecords = Vec<(NodeId, FetchRecord)>;

/// Returns the operation that stores the request for a file, or deletes it if `request` is `None`.
pub(super) fn file_op(id: NodeId, request: Option<&FetchRecord>) -> Op {
    let value =
        request.map(|request| postcard::to_vec(request).expect("plain values always encode"));
    Op::SetRecord {
        table: RawTable::Fetches,
        key: id.0.to_be_bytes().to_vec(),
        value,
    }
}

/// Loads the recorded requests.
///
/// # Errors
/// Errors from the index; `Corrupt` if a record cannot be read.
pub(super) fn load(catalog: &dyn Catalog) -> Result<FetchRecords> {
    let mut recorded = FetchRecords::default();
    let corrupt = |e| Error::corrupt("unreadable fetch record").with_source(e);
    for record in records(catalog, RawTable::Fetches) {
        let (key, value) = record?;
        // An earlier version also stored its pause flags here, under a shorter key.
        if let Ok(id) = <[u8; 8]>::try_from(key.as_slice()) {
            let request = postcard::from_bytes(&value).map_err(corrupt)?;
            recorded.push((NodeId(u64::from_be_bytes(id)), request));
        }
    }
    Ok(recorded)
}

/// Writes changes to the stored requests, one caller at a time.
pub(super) struct RecordWriter {
    catalog: Arc<dyn Catalog>,
    clock: Clock,
    mutex: Mutex<()>,
}

impl RecordWriter {
    pub(super) fn new(deps: &DriveDeps) -> Self {
        Self {
            catalog: deps.catalog.clone(),
            clock: deps.clock.clone(),
            mutex: Mutex::default(),
        }
    }

    /// Acquires the lock for changing requests. Must be taken before the scheduler lock.
    pub(super) fn lock(&self) -> MutexGuard<'_, ()> {
        self.mutex.lock()
    }

    pub(super) fn store(&self, ops: Vec<Op>) -> Result<()> {
        if ops.is_empty() {
            return Ok(());
        }
        self.catalog
            .commit(Commit::new(self.clock.now(), ops, Durability::Process))
            .map(drop)
    }
}
