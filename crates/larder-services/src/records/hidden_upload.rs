//! The record of a file that arrived through an upload-only link. See `shares::hidden_uploads`.

use super::{Precondition, RecordChanges, Records, Stored, UnknownFields};
use larder_core::{NodeId, Result};
use larder_store::Durability;
use larder_store::catalog::{RecordRange, RecordTable};
use larder_store::kv_catalog::documents;
use serde::{Deserialize, Serialize};

/// The start of all keys and index keys. The records share their table with the guards.
const KEY_PREFIX: &[u8] = b"hidden-upload/";

/// A guest's file that no user has agreed to reveal yet. The record is in the catalog of the file's
/// project, so that one commit adds both.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct HiddenUpload {
    /// The document ID of the file.
    pub(crate) document: NodeId,
    /// The folder that received the file. No link to a folder shows the file while it is in there.
    /// `None` if a link already showed that folder, or if the file has left the folder's project.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) inbox: Option<NodeId>,
    /// Fields that this release does not know.
    #[serde(flatten)]
    pub(crate) unknown_fields: UnknownFields,
}

impl HiddenUpload {
    /// The index of uploads by their inbox.
    pub(crate) const BY_INBOX: u8 = 0;

    pub(crate) fn new(document: NodeId, inbox: Option<NodeId>) -> Self {
        Self {
            document,
            inbox,
            unknown_fields: UnknownFields::new(),
        }
    }

    /// Returns the key for a document, or the key in [`HiddenUpload::BY_INBOX`] for a folder.
    pub(crate) fn key_for(id: NodeId) -> Vec<u8> {
        [KEY_PREFIX, &id.0.to_be_bytes()].concat()
    }

    /// Returns the range of all records in a catalog.
    pub(crate) fn range() -> RecordRange {
        RecordRange::StartsWith(KEY_PREFIX.to_vec())
    }
}

impl Stored for HiddenUpload {
    const TABLE: RecordTable = RecordTable::Guards;

    fn key(&self) -> Vec<u8> {
        Self::key_for(self.document)
    }

    fn indexes(&self) -> Vec<(u8, Vec<u8>)> {
        match self.inbox {
            Some(inbox) => vec![(Self::BY_INBOX, Self::key_for(inbox))],
            None => Vec::new(),
        }
    }
}

impl Records {
    /// Returns the record of `file`, if it is a hidden upload in the project of this catalog.
    pub(crate) fn hidden_upload(&self, file: NodeId) -> Result<Option<HiddenUpload>> {
        // An editor's backup of an upload has passed on its document, but still has its content.
        let document = documents::document_id(self.catalog(), file)?.unwrap_or(file);
        let found = self.find::<HiddenUpload>(&HiddenUpload::key_for(document))?;
        Ok(found.map(|stored| stored.record))
    }

    /// Hides the `copy` of `file` that a restore is about to create in `folder`, if `file` is a
    /// hidden upload. A restore copies the files that have moved away.
    pub(crate) fn hide_restored_copy(
        &self,
        file: NodeId,
        copy: NodeId,
        folder: NodeId,
    ) -> Result<()> {
        let Some(original) = self.hidden_upload(file)? else {
            return Ok(());
        };
        let upload = HiddenUpload::new(copy, original.inbox.and(Some(folder)));
        let mut changes = RecordChanges::default();
        changes.put(&upload, Precondition::Any);
        self.commit_with(changes, Durability::Process)
    }
}
