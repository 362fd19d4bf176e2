//! The record of a file that arrived through an upload-only link. See `shares::hidden_uploads`.

use super::documents::find_by_document;
use super::{Precondition, RecordChanges, Records, Stored, UnknownFields};
use larder_core::{Node, NodeId, Result};
use larder_drive::ReturningFile;
use larder_store::Op;
use larder_store::catalog::{RecordRange, RecordTable};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The start of all keys and index keys. The records share their table with the guards.
const KEY_PREFIX: &[u8] = b"hidden-upload/";
/// The maximum number of [`HiddenUpload::former_inboxes`].
const MAX_FORMER_INBOXES: usize = 100;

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
    /// The folders that were the inbox until a restore brought the file back to another one.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    former_inboxes: BTreeSet<NodeId>,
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
            former_inboxes: BTreeSet::new(),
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
    pub(crate) fn hidden_upload(&self, file: &Node) -> Result<Option<HiddenUpload>> {
        find_by_document(self.catalog(), file, |document| {
            self.find(&HiddenUpload::key_for(document))
        })
    }

    /// Returns the operations that mark a file that a restore brings back with a state of `upload`.
    ///
    /// The file is withheld only if it was in the inbox at that time. For example, a restore copies
    /// an inbox that has moved away, and the copy becomes the inbox of the files in it.
    pub(crate) fn hide_returning_ops(&self, upload: &HiddenUpload, file: ReturningFile) -> Vec<Op> {
        let mut returned = HiddenUpload {
            document: file.document,
            ..upload.clone()
        };
        let was_inbox =
            |folder| upload.inbox == Some(folder) || upload.former_inboxes.contains(&folder);
        if let Some(inbox) = upload.inbox
            && inbox != file.folder
            && file.former_folder.is_none_or(was_inbox)
        {
            returned.inbox = Some(file.folder);
            if returned.former_inboxes.len() < MAX_FORMER_INBOXES {
                returned.former_inboxes.insert(inbox);
            }
        }

        if returned == *upload {
            return Vec::new();
        }
        self.hide_upload_ops(&returned)
    }

    /// Returns the operations that store `upload`, for the commit that adds its file.
    pub(crate) fn hide_upload_ops(&self, upload: &HiddenUpload) -> Vec<Op> {
        let mut changes = RecordChanges::default();
        changes.put(upload, Precondition::Any);
        let (_no_preconditions, ops) = self.commit_parts(changes);
        ops
    }
}
