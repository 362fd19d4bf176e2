//! The keys under which a device stores its outbox and the state of its mirror.
//!
//! The catalog leaves these prefixes to it. Numbers are big endian, and values are encoded as the catalog's.
//!
//! | key | value |
//! |---|---|
//! | `p` number:8 | operation id and steps of an outbox entry |
//! | `e` | `QueueState` |
//! | `k` id:8 | `PendingMark` of a node |
//! | `l` parent:8 name | `PendingMark` of a name |
//! | `u` id:8 | the server's ctime of a node with local changes |
//! | `s` id:8 | names of a file minus its link count |
//!
//! The rest is in raw records: by the id of a node in `Mirror` and `Removals`, and by name in `Pushing`.

use larder_core::{Error, Name, NodeId, Result};
use larder_store::kv_catalog::{OUTBOX_PREFIX, decode};
use serde::{Serialize, de::DeserializeOwned};

pub(super) const QUEUE_STATE: &[u8] = b"e";
pub(super) const MARKED_NODES: &[u8] = b"k";
const MARKED_NAMES: &[u8] = b"l";
const SERVER_CTIMES: &[u8] = b"u";
const EXCESS_NAMES: &[u8] = b"s";

/// The record of the range of ids for new nodes.
pub(crate) const RANGE: &[u8] = b"range";
/// The record of the position in the server's feed behind the newest changes that it acknowledged, until the
/// feed was read up to there.
pub(crate) const ACKNOWLEDGED: &[u8] = b"acknowledged";
/// The record of the progress of a comparison with the server, in JSON.
pub(crate) const COMPARISON: &[u8] = b"comparing";
/// The record of the newest `ReconcileMarker`, in JSON.
pub(super) const RECONCILE_MARKER: &[u8] = b"doubt";
/// The record of the numbers of entries that stayed open while later ones were claimed, in JSON.
pub(super) const OPEN_NUMBERS: &[u8] = b"kept-back";

/// Returns the key of a raw record about a node.
pub(crate) fn of_id(id: NodeId) -> Vec<u8> {
    id.0.to_be_bytes().to_vec()
}

pub(super) fn queued(number: u64) -> Vec<u8> {
    [OUTBOX_PREFIX, &number.to_be_bytes()].concat()
}

pub(super) fn mark_node(id: NodeId) -> Vec<u8> {
    [MARKED_NODES, &id.0.to_be_bytes()].concat()
}

pub(super) fn mark_name(parent: NodeId, name: &Name) -> Vec<u8> {
    [MARKED_NAMES, &parent.0.to_be_bytes(), name.as_bytes()].concat()
}

pub(super) fn marks_in(parent: NodeId) -> Vec<u8> {
    [MARKED_NAMES, &parent.0.to_be_bytes()].concat()
}

pub(super) fn server_ctime(id: NodeId) -> Vec<u8> {
    [SERVER_CTIMES, &id.0.to_be_bytes()].concat()
}

pub(super) fn excess_names(id: NodeId) -> Vec<u8> {
    [EXCESS_NAMES, &id.0.to_be_bytes()].concat()
}

/// Returns the number or id that follows the prefix of a key.
pub(super) fn number_in(key: &[u8]) -> Result<u64> {
    let number = key[1..].try_into().map_err(|_| Error::corrupt("outbox key without a number"))?;
    Ok(u64::from_be_bytes(number))
}

/// Decodes the value of a key, if it has one.
pub(super) fn decoded<T: DeserializeOwned>(value: Option<Vec<u8>>) -> Result<Option<T>> {
    value.map(|bytes| decode(&bytes)).transpose()
}

pub(crate) fn to_json(value: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(value).expect("plain values always serialize")
}

/// Decodes a record in JSON. If it is missing, returns the default.
pub(crate) fn from_json<T: Default + DeserializeOwned>(record: Option<Vec<u8>>) -> Result<T> {
    let Some(json) = record else { return Ok(T::default()) };
    serde_json::from_slice(&json).map_err(|e| Error::corrupt("invalid record of a mirror").with_source(e))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_golden() {
        let id = NodeId(0x0102);
        let name = Name::new("ab").expect("the name is valid");
        assert_eq!(queued(7), b"p\0\0\0\0\0\0\0\x07");
        assert_eq!(mark_node(id), b"k\0\0\0\0\0\0\x01\x02");
        assert_eq!(mark_name(id, &name), b"l\0\0\0\0\0\0\x01\x02ab");
        assert_eq!(server_ctime(id), b"u\0\0\0\0\0\0\x01\x02");
        assert_eq!(excess_names(id), b"s\0\0\0\0\0\0\x01\x02");
    }
}
