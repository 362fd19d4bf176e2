//! Stores the requests for files in the catalog, so that they survive a restart: [`RawTable::Fetches`].
//!
//! The key of a file is its id: 8 bytes, most significant first. The value is a [`FetchRecord`] in postcard.
//! The key `paused` holds the switches for everything and for each direction.

use crate::{Clock, DriveParts};
use larder_core::{Error, NodeId, Result};
use larder_policy::TransferScope;
use larder_store::catalog::{RawTable, records};
use larder_store::{Catalog, Commit, Durability, Op};
use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::Duration;

const PAUSED: &[u8] = b"paused";

/// A request for one file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct FetchRecord {
    /// 1 to 10; 0 for files that rules keep on this device.
    pub(super) priority: u8,
    /// Time without progress after which the fetch fails.
    pub(super) ttl_ms: Option<u64>,
    /// Requests with a smaller number are served first.
    pub(super) order: u64,
    pub(super) is_paused: bool,
    /// Bytes per second. Stored behind the other fields: older records end before it.
    #[serde(skip)]
    pub(super) limit_bytes_per_s: Option<u64>,
}

impl FetchRecord {
    /// Creates a request that is not paused, and has no place in the order yet.
    pub(super) fn new(priority: u8, ttl: Option<Duration>, limit_bytes_per_s: Option<u64>) -> Self {
        let ttl_ms = ttl.map(|ttl| u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX));
        Self { priority, ttl_ms, order: 0, is_paused: false, limit_bytes_per_s }
    }
}

/// The pauses that apply to everything or to a direction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Switches {
    /// Everything.
    pub all: bool,
    /// All fetches.
    pub down: bool,
    /// All pushes.
    pub up: bool,
}

impl Switches {
    /// Returns the pauses after everything, or one direction, was paused or resumed. The last order counts: a
    /// direction that is resumed goes on, whichever order has paused it.
    pub(super) fn after(self, is_paused: bool, scope: TransferScope<NodeId>) -> Self {
        let each = Self { all: false, down: self.all || self.down, up: self.all || self.up };
        match scope {
            TransferScope::Only(_) => self,
            TransferScope::All => Self { all: is_paused, down: false, up: false },
            TransferScope::Down => Self { down: is_paused, ..each },
            TransferScope::Up => Self { up: is_paused, ..each },
        }
    }

    /// Returns true if the user paused fetches.
    pub(super) fn is_fetching_paused(self) -> bool {
        self.all || self.down
    }
}

/// All records.
#[derive(Default)]
pub(super) struct FetchRecords {
    pub(super) files: Vec<(NodeId, FetchRecord)>,
    pub(super) switches: Switches,
}

pub(super) fn of_file(id: NodeId, transfer: Option<&FetchRecord>) -> Op {
    let value = transfer.map(|transfer| {
        postcard::to_stdvec(&(transfer, transfer.limit_bytes_per_s)).expect("plain values always encode")
    });
    Op::SetRecord { table: RawTable::Fetches, key: id.0.to_be_bytes().to_vec(), value }
}

pub(super) fn of_switches(switches: Switches) -> Op {
    let value = postcard::to_stdvec(&switches).expect("plain values always encode");
    Op::SetRecord { table: RawTable::Fetches, key: PAUSED.to_vec(), value: Some(value) }
}

/// Loads the recorded requests.
///
/// # Errors
/// Errors from the index; `Corrupt` if a record cannot be read.
pub(super) fn load(catalog: &dyn Catalog) -> Result<FetchRecords> {
    let mut recorded = FetchRecords::default();
    let strange = |e| Error::corrupt("unreadable record of a fetch").with_source(e);
    for record in records(catalog, RawTable::Fetches) {
        let (key, value) = record?;
        match <[u8; 8]>::try_from(key.as_slice()) {
            Ok(id) => {
                let (mut transfer, rest): (FetchRecord, _) =
                    postcard::take_from_bytes(&value).map_err(strange)?;
                if !rest.is_empty() {
                    transfer.limit_bytes_per_s = postcard::from_bytes(rest).map_err(strange)?;
                }
                recorded.files.push((NodeId(u64::from_be_bytes(id)), transfer));
            }
            Err(_) => recorded.switches = postcard::from_bytes(&value).map_err(strange)?,
        }
    }
    Ok(recorded)
}

/// Changes the records, one caller at a time.
pub(super) struct RecordWriter {
    catalog: Arc<dyn Catalog>,
    clock: Clock,
    turn: Mutex<()>,
}

impl RecordWriter {
    pub(super) fn new(parts: &DriveParts) -> Self {
        Self { catalog: parts.catalog.clone(), clock: parts.clock.clone(), turn: Mutex::default() }
    }

    /// Waits until no other caller changes requests. Lock order: taken before the scheduler.
    pub(super) fn lock(&self) -> MutexGuard<'_, ()> {
        self.turn.lock()
    }

    pub(super) fn store(&self, ops: Vec<Op>) -> Result<()> {
        if ops.is_empty() {
            return Ok(());
        }
        self.catalog.commit(Commit::new(self.clock.now(), ops, Durability::Process)).map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_order_decides_what_is_paused() {
        let paused = |orders: &[(bool, TransferScope<NodeId>)]| {
            let after =
                |switches: Switches, order: &(bool, TransferScope<NodeId>)| switches.after(order.0, order.1);
            let switches = orders.iter().fold(Switches::default(), after);
            [switches.all || switches.down, switches.all || switches.up]
        };
        let [all, down, up] = [TransferScope::All, TransferScope::Down, TransferScope::Up];
        assert_eq!(paused(&[(true, down), (true, up), (false, all)]), [false, false]);
        assert_eq!(paused(&[(true, all), (false, up)]), [true, false]);
        assert_eq!(paused(&[(true, all), (false, down)]), [false, true]);
        assert_eq!(paused(&[(true, all), (true, up), (false, down)]), [false, true]);
    }
}
