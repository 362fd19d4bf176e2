//! The records of numbers that several other records share.

use super::Stored;
use larder_store::catalog::RecordTable;
use serde::{Deserialize, Serialize};

/// A guard record: a shared number, mostly the size of a set with a limit. Each change of the set expects and
/// writes it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GuardRecord {
    /// The name of the number.
    pub name: String,
    /// The number.
    pub count: u64,
}

impl Stored for GuardRecord {
    const TABLE: RecordTable = RecordTable::Guards;

    fn key(&self) -> Vec<u8> {
        self.name.clone().into_bytes()
    }
}
