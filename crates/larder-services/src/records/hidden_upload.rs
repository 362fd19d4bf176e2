//! The record of a file that arrived through an upload-only link. See `shares::hidden_uploads`.

use super::{Stored, UnknownFields};
use larder_core::NodeId;
use larder_store::catalog::{RecordRange, RecordTable};
use serde::{Deserialize, Serialize};

/// The start of all keys. The records share their table with the guards.
const KEY_PREFIX: &[u8] = b"hidden-upload/";

/// A guest's file that no user has agreed to reveal yet. The record is in the catalog of the file's
/// project, so that one commit adds both.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct HiddenUpload {
    /// The document ID of the file.
    pub(crate) document: NodeId,
    /// Fields that this release does not know.
    #[serde(flatten)]
    pub(crate) unknown_fields: UnknownFields,
}

impl HiddenUpload {
    pub(crate) fn new(document: NodeId) -> Self {
        Self {
            document,
            unknown_fields: UnknownFields::new(),
        }
    }

    /// Returns the range of all records in a catalog.
    pub(crate) fn range() -> RecordRange {
        RecordRange::StartsWith(KEY_PREFIX.to_vec())
    }
}

impl Stored for HiddenUpload {
    const TABLE: RecordTable = RecordTable::Guards;

    fn key(&self) -> Vec<u8> {
        [KEY_PREFIX, &self.document.0.to_be_bytes()].concat()
    }
}
