//! Guard records: counters that several other records depend on.

use super::Stored;
use larder_store::catalog::RecordTable;
use serde::{Deserialize, Serialize};

/// A shared counter, usually the size of a bounded set. Every change to the set checks the guard's
/// version and rewrites it, so concurrent changes conflict.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GuardRecord {
    /// The name of the counter.
    pub name: String,
    /// The value of the counter.
    pub count: u64,
}

impl Stored for GuardRecord {
    const TABLE: RecordTable = RecordTable::Guards;

    fn key(&self) -> Vec<u8> {
        self.name.clone().into_bytes()
    }
}
