//! The record of a download that a share link has counted.

use super::Stored;
use larder_core::Timestamp;
use larder_store::catalog::RecordTable;
use serde::{Deserialize, Serialize};

/// The start of all keys. The records share their table with the guards.
const KEY_PREFIX: &[u8] = b"counted-download/";

/// Lets a recipient go on with a download without being counted again, even after a restart.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CountedDownload {
    /// See [`CountedDownload::key_for`].
    #[serde(skip)]
    pub(crate) key: Vec<u8>,
    /// When the recipient stops being served.
    pub(crate) expires: Timestamp,
}

impl CountedDownload {
    /// Returns the key for a download of the link with the key `link`.
    pub(crate) fn key_for(link: &[u8], download: &[u8]) -> Vec<u8> {
        let hash = blake3::hash(&[link, download].concat());
        [KEY_PREFIX, &hash.as_bytes()[..]].concat()
    }
}

impl Stored for CountedDownload {
    const TABLE: RecordTable = RecordTable::Guards;

    fn key(&self) -> Vec<u8> {
        self.key.clone()
    }

    fn with_key(self, key: Vec<u8>) -> Self {
        Self { key, ..self }
    }

    fn expires(&self) -> Option<Timestamp> {
        Some(self.expires)
    }
}
