//! Persists file requests in [`RawTable::Fetches`], so that they survive a restart.
//!
//! A file's key is its id as 8 big-endian bytes, and the value is a postcard-encoded
//! [`FetchRecord`]. The key `paused` holds the global and per-direction pauses.

use crate::{Clock, DriveDeps};
use larder_core::{Error, NodeId, Result};
use larder_policy::TransferScope;
use larder_store::catalog::{RawTable, records};
use larder_store::{Catalog, Commit, Durability, Op};
use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::Duration;

const PAUSED_KEY: &[u8] = b"paused";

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

/// The global and per-direction pause flags.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PauseFlags {
    /// True if all transfers are paused.
    pub all: bool,
    /// True if fetches from the server are paused.
    pub down: bool,
    /// True if pushes to the server are paused.
    pub up: bool,
}

impl PauseFlags {
    /// Returns the flags after pausing or resuming `scope`. The latest command wins, so resuming
    /// one direction also overrides an earlier global pause for that direction.
    pub(super) fn apply(self, is_paused: bool, scope: TransferScope<NodeId>) -> Self {
        let per_direction = Self {
            all: false,
            down: self.all || self.down,
            up: self.all || self.up,
        };
        match scope {
            TransferScope::Only(_) => self,
            TransferScope::All => Self {
                all: is_paused,
                down: false,
                up: false,
            },
            TransferScope::Down => Self {
                down: is_paused,
                ..per_direction
            },
            TransferScope::Up => Self {
                up: is_paused,
                ..per_direction
            },
        }
    }

    /// Returns true if the user paused fetches.
    pub(super) fn is_fetching_paused(self) -> bool {
        self.all || self.down
    }
}

/// All stored file requests, and the pause flags.
#[derive(Default)]
pub(super) struct FetchRecords {
    pub(super) files: Vec<(NodeId, FetchRecord)>,
    pub(super) pause_flags: PauseFlags,
}

/// Returns the operation that stores the request for a file, or deletes it if `request` is `None`.
pub(super) fn file_op(id: NodeId, request: Option<&FetchRecord>) -> Op {
    let value =
        request.map(|request| postcard::to_stdvec(request).expect("plain values always encode"));
    Op::SetRecord {
        table: RawTable::Fetches,
        key: id.0.to_be_bytes().to_vec(),
        value,
    }
}

pub(super) fn pause_flags_op(pause_flags: PauseFlags) -> Op {
    let value = postcard::to_stdvec(&pause_flags).expect("plain values always encode");
    Op::SetRecord {
        table: RawTable::Fetches,
        key: PAUSED_KEY.to_vec(),
        value: Some(value),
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
        match <[u8; 8]>::try_from(key.as_slice()) {
            Ok(id) => {
                let request = postcard::from_bytes(&value).map_err(corrupt)?;
                recorded
                    .files
                    .push((NodeId(u64::from_be_bytes(id)), request));
            }
            // The only other key is `PAUSED_KEY`.
            Err(_) => recorded.pause_flags = postcard::from_bytes(&value).map_err(corrupt)?,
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn latest_pause_command_wins() {
        let paused = |commands: &[(bool, TransferScope<NodeId>)]| {
            let apply_command =
                |pause_flags: PauseFlags, command: &(bool, TransferScope<NodeId>)| {
                    pause_flags.apply(command.0, command.1)
                };
            let pause_flags = commands.iter().fold(PauseFlags::default(), apply_command);
            [
                pause_flags.all || pause_flags.down,
                pause_flags.all || pause_flags.up,
            ]
        };
        let [all, down, up] = [TransferScope::All, TransferScope::Down, TransferScope::Up];
        assert_eq!(
            paused(&[(true, down), (true, up), (false, all)]),
            [false, false]
        );
        assert_eq!(paused(&[(true, all), (false, up)]), [true, false]);
        assert_eq!(paused(&[(true, all), (false, down)]), [false, true]);
        assert_eq!(
            paused(&[(true, all), (true, up), (false, down)]),
            [false, true]
        );
    }
}
