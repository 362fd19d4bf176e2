//! The rules of a device as a server stores and sends them: text that this crate does not parse.

use larder_core::{Error, Result};
use serde::{Deserialize, Serialize};

/// The rules of a device. The record in the catalog and the JSON of the protocol are the same.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RulesRecord {
    /// Grows with each change; 0 if there never were any rules.
    pub version: u64,
    /// One rule per line.
    pub text: String,
    /// The user who wrote them; empty if there never were any.
    pub by: String,
    /// The device on which they were written; empty for the server itself.
    pub on: String,
    /// The time of the last change, in nanoseconds of Unix time, decimal.
    pub changed: String,
}

impl RulesRecord {
    /// Encodes the rules as a record.
    pub fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("plain values always serialize")
    }

    /// Decodes a record; without one there are no rules.
    ///
    /// # Errors
    /// `Corrupt` for an invalid record.
    pub fn decode(record: Option<&[u8]>) -> Result<Self> {
        let Some(record) = record else { return Ok(Self::default()) };
        serde_json::from_slice(record).map_err(|e| Error::corrupt("invalid record of rules").with_source(e))
    }
}
