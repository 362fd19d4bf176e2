//! Transfer records and their event logs. `larder_policy::FileTransfer` implements the state
//! machine, and `transfers` commits each record together with its log.

use super::audit::inverted_time;
use super::{Stored, UnknownFields, Upload, sortable_time};
use larder_core::{NodeId, ProjectNumber, Timestamp, uuid};
use larder_policy::transfer::{FileTransfer, TransferEvent, TransferSource, TransferState};
use larder_store::catalog::{IndexKey, RecordTable};
use serde::{Deserialize, Serialize};

/// A file download by a user or device. The latest progress may exist only in memory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Transfer {
    /// The bytes of a random UUID, which are the key of the record.
    #[serde(skip)]
    pub key: Vec<u8>,
    /// The user who requested it.
    pub user: String,
    /// The project of the file.
    pub project: ProjectNumber,
    /// The file.
    pub node: NodeId,
    /// [`ManifestRoot::etag`](larder_core::ManifestRoot::etag) of the requested content.
    pub etag: String,
    /// The path that the file had in the project, without a leading slash.
    pub path: String,
    /// The ID of the device that receives the file, if it is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub device: Option<String>,
    /// The IDs of the devices that host the content, best first. Empty if the server has all of it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[serde(rename = "holders")]
    pub host_devices: Vec<String>,
    /// The BLAKE3 hash of the file in hexadecimal digits, if the server or the client knows it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hash: Option<String>,
    /// The hash as the client gave it, which may be SHA-256.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub requested_hash: Option<String>,
    /// The priority from 1 to 10, where 10 is the most urgent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub priority: Option<u8>,
    /// The deadline after which the transfer fails even if it is making progress, if the requester
    /// set one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "ends")]
    pub deadline: Option<Timestamp>,
    /// When it was requested.
    #[serde(rename = "requested")]
    pub requested_at: Timestamp,
    /// When the first bytes were transferred.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "started")]
    pub started_at: Option<Timestamp>,
    /// When the transfer finished.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "ended")]
    pub finished_at: Option<Timestamp>,
    /// When the record expires. An open transfer then fails, and a finished one is removed.
    #[serde(rename = "until")]
    pub expires_at: Timestamp,
    /// How many events were logged.
    #[serde(rename = "events")]
    pub event_count: u64,
    /// The transfer's state and progress.
    pub file: FileTransfer,
    /// Fields that this release does not know.
    #[serde(flatten)]
    pub unknown_fields: UnknownFields,
}

impl Transfer {
    /// The index of transfers by project, newest first.
    pub(crate) const BY_PROJECT: u8 = 0;
    /// The index of transfers by project and state, newest first.
    pub(crate) const BY_STATE: u8 = 1;
    /// The index of transfers by user, oldest first.
    pub(crate) const BY_USER: u8 = 2;

    /// Returns the ID in URLs, which is a UUID.
    pub fn id(&self) -> String {
        uuid::encode(&self.key)
    }

    /// Returns the hash that the receiver compares its copy with, in the algorithm of its request.
    pub fn receiver_hash(&self) -> Option<String> {
        self.requested_hash.as_ref().or(self.hash.as_ref()).cloned()
    }

    /// Returns the key of the transfer with this ID, or `None` if the ID is malformed. The format
    /// is the same as for uploads.
    pub(crate) fn key_for_id(id: &str) -> Option<Vec<u8>> {
        Upload::key_for_id(id)
    }

    /// Returns the key prefix of a project's transfers in the index by project, or, with a state,
    /// in the index by state.
    pub(crate) fn project_prefix(project: ProjectNumber, state: Option<TransferState>) -> Vec<u8> {
        let mut prefix = project.0.to_be_bytes().to_vec();
        if let Some(state) = state {
            prefix.push(state as u8);
        }
        prefix
    }

    /// Extracts a transfer's project from its index keys.
    pub(super) fn project_from_indexes(indexes: &[IndexKey]) -> Option<ProjectNumber> {
        let (_, key) = indexes
            .iter()
            .find(|(index, _)| *index == Self::BY_PROJECT)?;
        key.first_chunk()
            .map(|number| ProjectNumber(u32::from_be_bytes(*number)))
    }

    /// Returns the key prefix of a user's transfers in the by-user index. The format is the same as
    /// for uploads.
    pub(crate) fn user_prefix(user: &str) -> Vec<u8> {
        Upload::user_prefix(user)
    }
}

impl Stored for Transfer {
    const TABLE: RecordTable = RecordTable::Transfers;

    fn key(&self) -> Vec<u8> {
        self.key.clone()
    }

    fn with_key(self, key: Vec<u8>) -> Self {
        Self { key, ..self }
    }

    fn indexes(&self) -> Vec<(u8, Vec<u8>)> {
        let newest_first = inverted_time(self.requested_at).to_vec();
        let by_project = Self::project_prefix(self.project, None);
        let by_state = Self::project_prefix(self.project, Some(self.file.state()));
        vec![
            (
                Self::BY_PROJECT,
                [by_project, newest_first.clone()].concat(),
            ),
            (Self::BY_STATE, [by_state, newest_first].concat()),
            (
                Self::BY_USER,
                [
                    Self::user_prefix(&self.user),
                    sortable_time(self.requested_at).to_vec(),
                ]
                .concat(),
            ),
        ]
    }

    fn expires(&self) -> Option<Timestamp> {
        Some(self.expires_at)
    }
}

/// An entry in the event log of a transfer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoggedTransferEvent {
    /// The key of the transfer, followed by the number of the event (8 bytes, big endian).
    #[serde(skip)]
    key: Vec<u8>,
    /// When it happened.
    pub at: Timestamp,
    /// The event.
    pub event: TransferEvent,
    /// How much of the file had arrived.
    pub done_bytes: u64,
    /// The transfer's source at the time of the event.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub source: Option<TransferSource>,
    /// Why the transfer failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}

impl LoggedTransferEvent {
    /// Creates the next log entry for `transfer`, which must already reflect the event.
    pub(crate) fn new(transfer: &Transfer, event: TransferEvent, at: Timestamp) -> Self {
        let file = &transfer.file;
        Self {
            key: Self::key_for(&transfer.key, transfer.event_count),
            at,
            event,
            done_bytes: file.done_bytes(),
            source: file.source().cloned(),
            reason: file.reason().map(str::to_owned),
        }
    }

    /// Returns the key of an entry.
    pub(crate) fn key_for(transfer_key: &[u8], number: u64) -> Vec<u8> {
        [transfer_key, &number.to_be_bytes()].concat()
    }
}

impl Stored for LoggedTransferEvent {
    const TABLE: RecordTable = RecordTable::TransferEvents;

    fn key(&self) -> Vec<u8> {
        self.key.clone()
    }

    fn with_key(self, key: Vec<u8>) -> Self {
        Self { key, ..self }
    }
}
