//! The keys under which a device stores its outbox and mirror state.
//!
//! The catalog reserves these prefixes for this module. Numbers are big-endian, and values use the
//! catalog's encoding.
//!
//! | key | value |
//! |---|---|
//! | `p`, entry number (8 bytes) | operation id, steps and `EntryTrailer` of an outbox entry |
//! | `e` | `QueueState` |
//! | `k`, node id (8 bytes) | `DirtyFlag` of a node |
//! | `l`, parent id (8 bytes), name | `DirtyFlag` of a name |
//! | `u`, node id (8 bytes) | the server's ctime of a node with local changes |
//! | `s`, node id (8 bytes) | a file's number of local names minus its link count |
//! | `U`, node id (8 bytes) | empty; the node's version cannot be compared with the server's |
//! | `R`, `Item` | the progress of fetching an outdated item |
//! | `W`, node id (8 bytes), `Item` | empty; the outdated item waits for the node's changes |
//! | `B`, parent id (8 bytes), name | `TrackedDatabase` |
//!
//! Everything else is stored in raw records, keyed by node id in `Mirror` and `Removals`, and by
//! name in `PushState`.

use larder_core::{Error, Location, Name, NodeId, Result};
use larder_store::kv_catalog::{OUTBOX_PREFIX, decode};
use serde::{Serialize, de::DeserializeOwned};

pub(super) const QUEUE_STATE: &[u8] = b"e";
pub(super) const DIRTY_NODES: &[u8] = b"k";
const DIRTY_NAMES: &[u8] = b"l";
const SERVER_CTIMES: &[u8] = b"u";
const EXCESS_NAMES: &[u8] = b"s";
const UNORDERED_VERSIONS: &[u8] = b"U";
pub(super) const DUE_ITEMS: &[u8] = b"R";
pub(super) const DATABASES: &[u8] = b"B";
const WAITING_ITEMS: &[u8] = b"W";

/// Record key for the id range of new nodes.
pub(crate) const ID_RANGE: &[u8] = b"range";
/// Record key for the feed position after the newest acknowledged changes. The record is kept until
/// the feed has been read up to there.
pub(crate) const ACKNOWLEDGED: &[u8] = b"acknowledged";
/// Record key for the number of bytes by which all entries will grow the project, in JSON.
pub(crate) const GROWTH: &[u8] = b"growth";
/// Record key for the used and the available bytes of the project's quota on the server, in JSON.
pub(crate) const SERVER_SPACE: &[u8] = b"server-space";
/// Record key for the progress of reconciliation, in JSON.
pub(crate) const RECONCILE_PROGRESS: &[u8] = b"comparing";
/// Record key with which older releases noted that any part of the mirror may be outdated.
pub(super) const ALL_OUTDATED: &[u8] = b"doubt";
/// Record key for the numbers of the entries that were skipped when later ones were claimed for
/// sending, and can therefore still be modified. Stored in JSON.
pub(super) const OPEN_NUMBERS: &[u8] = b"kept-back";
/// Record key for the total size of the unsent versions, in JSON.
pub(super) const VERSION_BYTES: &[u8] = b"version-bytes";
/// Record key for the progress of the files whose upload was interrupted, in JSON.
pub(crate) const PROGRESS: &[u8] = b"progress";
/// Record key that exists while the server may have purged deleted nodes without saying which.
pub(crate) const PURGES_UNCHECKED: &[u8] = b"trash-unchecked";
/// Record key for the id under which the server knows this device.
pub(crate) const DEVICE: &[u8] = b"device";
/// Record key for the number below which entries belong to a previous device, in JSON. The outbox
/// is held while this record exists.
pub(crate) const HELD_BELOW: &[u8] = b"held-below";
/// Record key for the ids of the files that were being written when the hold began, in JSON.
pub(crate) const HELD_FILES: &[u8] = b"held-files";

/// The start of the record key for what a held deletion waits for, in JSON. The node id follows.
pub(crate) const HELD_DELETION_PREFIX: &[u8] = b"awaits/";
/// The start of the record key for the copy that a moved node has in another project, in JSON. The
/// node id follows.
pub(crate) const UNREPORTED_COPY_PREFIX: &[u8] = b"copied/";

/// Returns the key of a raw record about a node.
pub(crate) fn node_record(id: NodeId) -> Vec<u8> {
    id.0.to_be_bytes().to_vec()
}

pub(super) fn entry(number: u64) -> Vec<u8> {
    [OUTBOX_PREFIX, &number.to_be_bytes()].concat()
}

pub(super) fn dirty_node(id: NodeId) -> Vec<u8> {
    [DIRTY_NODES, &id.0.to_be_bytes()].concat()
}

pub(super) fn dirty_name(parent: NodeId, name: &Name) -> Vec<u8> {
    [DIRTY_NAMES, &parent.0.to_be_bytes(), name.as_bytes()].concat()
}

pub(super) fn dirty_names_in(parent: NodeId) -> Vec<u8> {
    [DIRTY_NAMES, &parent.0.to_be_bytes()].concat()
}

pub(super) fn database((parent, name): &Location) -> Vec<u8> {
    [DATABASES, &parent.0.to_be_bytes(), name.as_bytes()].concat()
}

pub(super) fn server_ctime(id: NodeId) -> Vec<u8> {
    [SERVER_CTIMES, &id.0.to_be_bytes()].concat()
}

pub(super) fn excess_names(id: NodeId) -> Vec<u8> {
    [EXCESS_NAMES, &id.0.to_be_bytes()].concat()
}

pub(super) fn unordered_version(id: NodeId) -> Vec<u8> {
    [UNORDERED_VERSIONS, &id.0.to_be_bytes()].concat()
}

pub(super) fn items_waiting_for(id: NodeId) -> Vec<u8> {
    [WAITING_ITEMS, &id.0.to_be_bytes()].concat()
}

/// Returns the key in `Removals` of the time of a file's last deletion that cannot be a save.
pub(super) fn not_a_save(node: NodeId) -> Vec<u8> {
    [&node_record(node)[..], b"n"].concat()
}

/// Returns the number or id that follows the prefix of a key.
pub(super) fn parse_number(key: &[u8]) -> Result<u64> {
    let number = key[1..]
        .try_into()
        .map_err(|_| Error::corrupt("outbox key without a number"))?;
    Ok(u64::from_be_bytes(number))
}

/// Decodes the value of a key, if it has one.
pub(super) fn decode_optional<T: DeserializeOwned>(value: Option<Vec<u8>>) -> Result<Option<T>> {
    value.map(|bytes| decode(&bytes)).transpose()
}

pub(crate) fn to_json(value: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(value).expect("plain values always serialize")
}

/// Decodes a record in JSON. If it is missing, returns the default.
pub(crate) fn from_json<T: Default + DeserializeOwned>(record: Option<Vec<u8>>) -> Result<T> {
    let Some(json) = record else {
        return Ok(T::default());
    };
    serde_json::from_slice(&json)
        .map_err(|e| Error::corrupt("invalid mirror record").with_source(e))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_layout_is_stable() {
        let id = NodeId(0x0102);
        let name = Name::new("ab").expect("the name is valid");
        assert_eq!(entry(7), b"p\0\0\0\0\0\0\0\x07");
        assert_eq!(dirty_node(id), b"k\0\0\0\0\0\0\x01\x02");
        assert_eq!(dirty_name(id, &name), b"l\0\0\0\0\0\0\x01\x02ab");
        assert_eq!(server_ctime(id), b"u\0\0\0\0\0\0\x01\x02");
        assert_eq!(excess_names(id), b"s\0\0\0\0\0\0\x01\x02");
    }
}
