//! The records of transfers, and their event logs. `larder_policy::FileTransfer` decides how a state changes,
//! and `transfers` commits the record together with its log.

use super::audit::inverted;
use super::{Stored, UnknownFields, Upload, ordered};
use larder_core::{NodeId, ProjectNumber, Timestamp, hex};
use larder_policy::transfer::{FileTransfer, TransferEvent, TransferSource, TransferState};
use larder_store::catalog::{IndexKey, RecordTable};
use serde::{Deserialize, Serialize};

/// A file on its way to a user or a device. The latest progress may be in memory only.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Transfer {
    /// 16 random bytes, which are the key of the record.
    #[serde(skip)]
    pub key: Vec<u8>,
    /// The user who requested it.
    pub user: String,
    /// The project of the file.
    pub project: ProjectNumber,
    /// The file.
    pub node: NodeId,
    /// [`Head::etag`](larder_core::Head::etag) of the requested content.
    pub etag: String,
    /// The path that the file had in the project, without a slash at its start.
    pub path: String,
    /// The id of the device that receives the file, if it is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub device: Option<String>,
    /// The ids of the devices that have the content, best first; none if all of it is at the server.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub holders: Vec<String>,
    /// The BLAKE3 hash of the file in hexadecimal digits, if the server or the client knows it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hash: Option<String>,
    /// How urgent it is: 1 to 10, the most urgent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub priority: Option<u8>,
    /// When it fails even if it moves; `None` if the requester has set no time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ends: Option<Timestamp>,
    /// When it was requested.
    pub requested: Timestamp,
    /// When the first bytes moved.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub started: Option<Timestamp>,
    /// When it ended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ended: Option<Timestamp>,
    /// The end of the record: an open transfer expires then, and one that has ended is forgotten.
    pub until: Timestamp,
    /// How many events were logged.
    pub events: u64,
    /// Its state and progress.
    pub file: FileTransfer,
    /// Fields that this release does not know.
    #[serde(flatten)]
    pub other: UnknownFields,
}

impl Transfer {
    /// The index of transfers by project, newest first.
    pub(crate) const BY_PROJECT: u8 = 0;
    /// The index of transfers by project and state, newest first.
    pub(crate) const BY_STATE: u8 = 1;
    /// The index of transfers by user, oldest first.
    pub(crate) const BY_USER: u8 = 2;

    /// Returns the id in URLs: 32 hexadecimal digits.
    pub fn id(&self) -> String {
        hex::digits(&self.key)
    }

    /// Returns the key of the transfer with this id, or `None` if no transfer can have it. Ids have the form
    /// of those of uploads.
    pub(crate) fn key_of(id: &str) -> Option<Vec<u8>> {
        Upload::key_of(id)
    }

    /// Returns the key prefix of a project's transfers in the index by project, or, with a state, in the
    /// index by state.
    pub(crate) fn of_project(project: ProjectNumber, state: Option<TransferState>) -> Vec<u8> {
        project.0.to_be_bytes().into_iter().chain(state.map(|state| state as u8)).collect()
    }

    /// Returns the project of the transfer with these keys in indexes.
    pub(super) fn project_in(indexes: &[IndexKey]) -> Option<ProjectNumber> {
        let (_, key) = indexes.iter().find(|(index, _)| *index == Self::BY_PROJECT)?;
        key.first_chunk().map(|number| ProjectNumber(u32::from_be_bytes(*number)))
    }

    /// Returns the key prefix of a user's transfers in the index by user. It has the form of that of uploads.
    pub(crate) fn of_user(user: &str) -> Vec<u8> {
        Upload::of_user(user)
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
        let newest_first = inverted(self.requested).to_vec();
        let of_project = Self::of_project(self.project, None);
        let of_state = Self::of_project(self.project, Some(self.file.state()));
        vec![
            (Self::BY_PROJECT, [of_project, newest_first.clone()].concat()),
            (Self::BY_STATE, [of_state, newest_first].concat()),
            (Self::BY_USER, [Self::of_user(&self.user), ordered(self.requested).to_vec()].concat()),
        ]
    }

    fn expires(&self) -> Option<Timestamp> {
        Some(self.until)
    }
}

/// An entry in the event log of a transfer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoggedTransferEvent {
    /// The key of the transfer, and the number of the event: 8 bytes, big endian.
    #[serde(skip)]
    key: Vec<u8>,
    /// When it happened.
    pub at: Timestamp,
    /// The event.
    pub event: TransferEvent,
    /// How much of the file had arrived.
    pub done_bytes: u64,
    /// The source at this time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub source: Option<TransferSource>,
    /// Why the transfer failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}

impl LoggedTransferEvent {
    /// Creates the next entry in the log of `transfer`, which is as it was after the event.
    pub(crate) fn new(transfer: &Transfer, event: TransferEvent, at: Timestamp) -> Self {
        let file = &transfer.file;
        Self {
            key: Self::key_of(&transfer.key, transfer.events),
            at,
            event,
            done_bytes: file.done_bytes(),
            source: file.source().cloned(),
            reason: file.reason().map(str::to_owned),
        }
    }

    /// Returns the key of an entry.
    pub(crate) fn key_of(transfer: &[u8], number: u64) -> Vec<u8> {
        [transfer, &number.to_be_bytes()].concat()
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
