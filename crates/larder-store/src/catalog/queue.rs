//! Entries of the outbox, its state, and the records about sending it. This is data only:
//! `kv_catalog/queue.rs` adds entries, and `larder-sync` sends them.

pub use larder_core::QueuedEntry;
use larder_core::{Error, Head, NodeId, Result, Timestamp};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

/// The state of the outbox.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueueState {
    /// Entries in it.
    pub len: u64,
    /// The number of the next entry.
    pub next: u64,
    /// The upper half of the ids of new entries, from [`Op::StartSession`](super::Op::StartSession).
    pub run: u64,
    /// Entries below this may have reached the server and no longer change.
    pub sent: u64,
    /// The mirror has to be compared with the server once the present entries are sent: an entry
    /// was refused, or a name was kept because of a local change.
    pub in_doubt: bool,
}

/// Marks a moment at which the mirror may have come to differ from the server.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReconcileMarker {
    /// Grows with each new doubt.
    pub count: u64,
    /// Entries with lower numbers have to be sent before a comparison. Until then, the server's state of the
    /// names and nodes that they touch is not adopted.
    pub before: u64,
}

impl ReconcileMarker {
    pub(crate) fn encode(self) -> Vec<u8> {
        serde_json::to_vec(&self).expect("plain values always serialize")
    }

    pub(crate) fn decode(record: Option<&[u8]>) -> Result<Self> {
        decode(record, "invalid reconcile record")
    }
}

/// The numbers, in order, of entries that were deferred while later ones were sent.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DeferredNumbers(pub Vec<u64>);

impl DeferredNumbers {
    /// Returns the record, or `None` if no entry is deferred.
    pub(crate) fn encode(&self) -> Option<Vec<u8>> {
        (!self.0.is_empty()).then(|| serde_json::to_vec(self).expect("plain values always serialize"))
    }

    pub(crate) fn decode(record: Option<&[u8]>) -> Result<Self> {
        decode(record, "invalid record of deferred entries")
    }
}

/// Decodes a record in JSON. If it is missing, returns the default. `invalid` is the message of an error.
fn decode<T: Default + DeserializeOwned>(record: Option<&[u8]>, invalid: &str) -> Result<T> {
    let Some(json) = record else { return Ok(T::default()) };
    serde_json::from_slice(json).map_err(|e| Error::corrupt(invalid).with_source(e))
}

/// A file whose queued contents go to another file: the conflict copy beside the server's content.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Redirect {
    /// The file that was written on this device.
    pub from: NodeId,
    /// The file that receives its contents.
    pub to: NodeId,
    /// The server's content of `from` and its mtime, which `from` shows at once. `None` if the
    /// server does not have the file.
    pub there: Option<(Head, Timestamp)>,
}
