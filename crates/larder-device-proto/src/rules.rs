//! A device's selective sync rules, as the server stores and sends them. This crate treats the
//! rules as opaque text.

use larder_core::{Error, Result};
use serde::{Deserialize, Serialize};

/// A device's selective sync rules. The catalog and the protocol use the same JSON encoding.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RulesRecord {
    /// Increases with every change. 0 if rules have never been set.
    pub version: u64,
    /// One rule per line.
    pub text: String,
    /// The user who wrote the rules. Empty if rules have never been set.
    pub by: String,
    /// The device on which the rules were written. Empty if they were written on the server.
    pub on: String,
    /// The time of the last change in Unix nanoseconds, as a decimal string.
    pub changed: String,
}

impl RulesRecord {
    /// Identifies these rules. The version alone does not, because a server that was restored from
    /// a backup uses version numbers again.
    pub fn tag(&self) -> String {
        format!("{}@{}", self.version, self.changed)
    }

    /// Encodes the rules as a record.
    pub fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("plain values always serialize")
    }

    /// Decodes a record. A missing record yields empty rules.
    ///
    /// # Errors
    /// `Corrupt` if the record is invalid.
    pub fn decode(record: Option<&[u8]>) -> Result<Self> {
        let Some(record) = record else {
            return Ok(Self::default());
        };
        serde_json::from_slice(record)
            .map_err(|e| Error::corrupt("invalid rules record").with_source(e))
    }
}
