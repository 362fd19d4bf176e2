//! The key layout of the catalog.
//!
//! Numbers are big endian, so that byte order is numeric order. Values are postcard after a format byte.
//!
//! | key | value |
//! |---|---|
//! | `n` id:8 | `Node` |
//! | `d` parent:8 name | id:8 of the node |
//! | `x` id:8 name | value of the extended attribute |
//! | `v` id:8 version:8 | `OldVersion` |
//! | `w` id:8 version:8 | `OldVersion` with interim content |
//! | `t` parent:8 name 0 time:8 id:8 | `Deleted` |
//! | `b` parent:8 name 0 time:8 id:8 | `Deleted` for one of several names; a copy is below the file |
//! | `f` parent:8 name 0 time:8 id:8 | `FormerName` |
//! | `a` parent:8 name 0 time:8 id:8 | `Arrival` |
//! | `o` id:8 | empty; the node is a draft |
//! | `r` table:1 key | record |
//! | `i` operation:16 | time of the commit |
//! | `m` | `Totals` |
//! | `y` id:8 parent:8 name | empty; a name that the file got or had while it had several |
//! | `g` table:1 key | versioned record |
//! | `j` table:1 index:1 entry | empty; the entry is that of a record in an index |
//! | `H` table:1 key | version and `Head` of a record with content |
//! | `V` | the last version of a record |
//! | `S` id:8 | the stamp of a folder |
//! | `F` | how far the change feed was followed to give stamps |
//! | `A` time:8 | the `Author` of changes from this time on; the newest time first |
//! | `L` | `LastChange` |
//! | `p`, `e`, `k`, `l`, `u`, `s` | left to the mirror of a device: `larder-sync/src/outbox/keys.rs` |

use crate::catalog::record_keys::mirror;
use crate::catalog::{RawTable, RecordTable};
use larder_core::{Error, Name, NodeId, OpId, Result, Timestamp};
use serde::{Serialize, de::DeserializeOwned};

/// First byte of every postcard value; identifies the format.
const FORMAT: u8 = 1;
/// Most records are shorter, so that their buffer never grows.
const RECORD_BYTES: usize = 128;

/// The bytes after a name that ended: a zero, a time and a node.
const ENDED_BYTES: usize = 17;

/// Key of the totals.
pub(super) const TOTALS: &[u8] = b"m";
/// Key of the last version of a record.
pub(super) const LAST_VERSION: &[u8] = b"V";
/// Key of how far the change feed was followed.
pub(super) const FOLLOWED: &[u8] = b"F";

/// The prefix of the entries of a device's outbox. A value is an id and steps, `(u128, Vec<OutboxStep>)`.
/// Garbage collection reads them, because a content may be nowhere else.
pub const OUTBOX_PREFIX: &[u8] = b"p";

/// Key of the newest change.
pub(super) const LAST_CHANGE: &[u8] = b"L";

// Prefixes of keys. None is `c`, `h`, `q` or `z`: the log and the projects have such keys in the same index.
pub(super) const NODES: &[u8] = b"n";
pub(super) const VERSIONS: &[u8] = b"v";
pub(super) const INTERIMS: &[u8] = b"w";
pub(super) const DELETED: &[u8] = b"t";
pub(super) const UNLINKED: &[u8] = b"b";
pub(super) const FORMER_NAMES: &[u8] = b"f";
pub(super) const ARRIVALS: &[u8] = b"a";
pub(super) const DRAFTS: &[u8] = b"o";
pub(super) const OPERATIONS: &[u8] = b"i";
pub(super) const HEADS: &[u8] = b"H";
pub(super) const ENTRIES: &[u8] = b"d";
pub(super) const XATTRS: &[u8] = b"x";
pub(super) const RECORDS: &[u8] = b"r";
const LINKS: &[u8] = b"y";
const STORED: &[u8] = b"g";
const INDEXES: &[u8] = b"j";
const STAMPS: &[u8] = b"S";
pub(super) const AUTHORS: &[u8] = b"A";

pub(super) fn node(id: NodeId) -> Vec<u8> {
    with_id(NODES, id, &[])
}

pub(super) fn entry(parent: NodeId, name: &Name) -> Vec<u8> {
    with_id(ENTRIES, parent, name.as_bytes())
}

pub(super) fn entries(parent: NodeId) -> Vec<u8> {
    with_id(ENTRIES, parent, &[])
}

pub(super) fn xattr(id: NodeId, name: &[u8]) -> Vec<u8> {
    with_id(XATTRS, id, name)
}

pub(super) fn versions(id: NodeId) -> Vec<u8> {
    with_id(VERSIONS, id, &[])
}

pub(super) fn version(id: NodeId, version: u64) -> Vec<u8> {
    with_id(VERSIONS, id, &version.to_be_bytes())
}

pub(super) fn interims(id: NodeId) -> Vec<u8> {
    with_id(INTERIMS, id, &[])
}

pub(super) fn interim(id: NodeId, version: u64) -> Vec<u8> {
    with_id(INTERIMS, id, &version.to_be_bytes())
}

pub(super) fn draft(id: NodeId) -> Vec<u8> {
    with_id(DRAFTS, id, &[])
}

/// Start of the keys of records of this kind about names in a folder.
pub(super) fn ended_in(kind: &[u8], parent: NodeId) -> Vec<u8> {
    with_id(kind, parent, &[])
}

pub(super) fn deleted_in(parent: NodeId) -> Vec<u8> {
    with_id(DELETED, parent, &[])
}

pub(super) fn deleted_as(parent: NodeId, name: &Name) -> Vec<u8> {
    ended_as(DELETED, parent, name)
}

pub(super) fn deleted(parent: NodeId, name: &Name, at: Timestamp, id: NodeId) -> Vec<u8> {
    ended(deleted_as(parent, name), at, id)
}

pub(super) fn unlinked_in(parent: NodeId) -> Vec<u8> {
    with_id(UNLINKED, parent, &[])
}

pub(super) fn unlinked_as(parent: NodeId, name: &Name) -> Vec<u8> {
    ended_as(UNLINKED, parent, name)
}

pub(super) fn unlinked(parent: NodeId, name: &Name, at: Timestamp, id: NodeId) -> Vec<u8> {
    ended(unlinked_as(parent, name), at, id)
}

pub(super) fn arrivals(parent: NodeId, name: &Name) -> Vec<u8> {
    ended_as(ARRIVALS, parent, name)
}

pub(super) fn arrival(parent: NodeId, name: &Name, at: Timestamp, id: NodeId) -> Vec<u8> {
    ended(arrivals(parent, name), at, id)
}

pub(super) fn former_as(parent: NodeId, name: &Name) -> Vec<u8> {
    ended_as(FORMER_NAMES, parent, name)
}

pub(super) fn former(parent: NodeId, name: &Name, until: Timestamp, id: NodeId) -> Vec<u8> {
    ended(former_as(parent, name), until, id)
}

pub(super) fn record(table: RawTable, name: &[u8]) -> Vec<u8> {
    [RECORDS, &[table as u8], name].concat()
}

/// Key of the position in the server's change feed. Only a mirror has this record.
pub(super) fn mirror_cursor() -> Vec<u8> {
    record(RawTable::Mirror, mirror::CURSOR)
}

/// Key of a versioned record.
pub(super) fn stored(table: RecordTable, key: &[u8]) -> Vec<u8> {
    [STORED, &[table as u8], key].concat()
}

/// Key of the content of such a record.
pub(super) fn head(table: RecordTable, key: &[u8]) -> Vec<u8> {
    [HEADS, &[table as u8], key].concat()
}

/// Start of the keys of an index of such records.
pub(super) fn index_of_records(table: RecordTable, index: u8) -> Vec<u8> {
    [INDEXES, &[table as u8, index]].concat()
}

pub(super) fn operation(id: OpId) -> Vec<u8> {
    [OPERATIONS, &id.0.to_be_bytes()].concat()
}

/// Key of the stamp of a folder.
pub(super) fn stamp(folder: NodeId) -> Vec<u8> {
    with_id(STAMPS, folder, &[])
}

/// Key of the author of changes from `at` on. Later times sort first, so that the next key is that of an
/// earlier one.
pub(super) fn author(at: Timestamp) -> Vec<u8> {
    [AUTHORS, &(!ordered(at)).to_be_bytes()].concat()
}

/// Returns the key after which that of the author of `at` comes.
pub(super) fn before_author(at: Timestamp) -> Vec<u8> {
    author(Timestamp(at.0.saturating_add(1)))
}

pub(super) fn links(file: NodeId) -> Vec<u8> {
    with_id(LINKS, file, &[])
}

pub(super) fn link(file: NodeId, parent: NodeId, name: &Name) -> Vec<u8> {
    let mut key = with_id(LINKS, file, &parent.0.to_be_bytes());
    key.extend_from_slice(name.as_bytes());
    key
}

/// Returns the folder and the name in a key of [`link`].
pub(super) fn place_of(key: &[u8]) -> Result<(NodeId, Name)> {
    // From the ninth byte on, it looks like the key of an entry.
    Ok((decode_id(&key[9..17])?, name_of(&key[8..])?))
}

/// Returns the key behind all records of this kind about a name in a folder.
pub(super) fn behind_name(kind: &[u8], parent: NodeId, name: &Name) -> Vec<u8> {
    ended(ended_as(kind, parent, name), Timestamp(i64::MAX), NodeId(u64::MAX))
}

/// Returns the folder and the name in the key of a record with the end of a name.
pub(super) fn ended_place(key: &[u8]) -> Result<(NodeId, Name)> {
    let end = key.len().checked_sub(ENDED_BYTES).filter(|end| *end > 9);
    let end = end.ok_or_else(|| Error::corrupt("key of a lost name without its time"))?;
    Ok((decode_id(&key[1..9])?, name_of(&key[..end])?))
}

/// Returns the name that follows the nine bytes of kind and id.
pub(super) fn name_of(key: &[u8]) -> Result<Name> {
    Name::new(&key[9..]).map_err(|e| Error::corrupt("invalid name in a catalog key").with_source(e))
}

/// Encodes a value of the index.
pub fn encode(value: &impl Serialize) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(RECORD_BYTES);
    bytes.push(FORMAT);
    postcard::to_extend(value, bytes).expect("plain records always encode")
}

/// Decodes a value of the index.
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T> {
    decode_first(bytes).map(|(value, _)| value)
}

/// Decodes a value; returns it with the bytes that follow it.
pub(super) fn decode_first<T: DeserializeOwned>(bytes: &[u8]) -> Result<(T, &[u8])> {
    match bytes.split_first() {
        Some((&FORMAT, rest)) => postcard::take_from_bytes(rest)
            .map_err(|e| Error::corrupt("invalid catalog record").with_source(e)),
        _ => Err(Error::corrupt("catalog record has an unknown format")),
    }
}

pub(super) fn decode_id(bytes: &[u8]) -> Result<NodeId> {
    let id = bytes.try_into().map_err(|_| Error::corrupt("catalog entry without a node id"))?;
    Ok(NodeId(u64::from_be_bytes(id)))
}

fn ended_as(prefix: &[u8], parent: NodeId, name: &Name) -> Vec<u8> {
    // With room for a time and a node.
    let mut key = Vec::with_capacity(prefix.len() + name.as_bytes().len() + 25);
    key.extend_from_slice(prefix);
    key.extend_from_slice(&parent.0.to_be_bytes());
    key.extend_from_slice(name.as_bytes());
    key.push(0);
    key
}

/// Adds a time and a node to the key of a name.
fn ended(mut key: Vec<u8>, at: Timestamp, id: NodeId) -> Vec<u8> {
    key.extend_from_slice(&ordered(at).to_be_bytes());
    key.extend_from_slice(&id.0.to_be_bytes());
    key
}

/// Returns a number that grows with the time. With the sign bit flipped, times before 1970 sort first.
fn ordered(at: Timestamp) -> u64 {
    (at.0 as u64) ^ (1 << 63)
}

fn with_id(prefix: &[u8], id: NodeId, rest: &[u8]) -> Vec<u8> {
    // Faster than `concat`. A lookup needs two keys for each name of a path.
    let mut key = Vec::with_capacity(prefix.len() + 8 + rest.len());
    key.extend_from_slice(prefix);
    key.extend_from_slice(&id.0.to_be_bytes());
    key.extend_from_slice(rest);
    key
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_golden() {
        let name = Name::new("ab").expect("the name is valid");
        assert_eq!(node(NodeId(0x0102)), b"n\0\0\0\0\0\0\x01\x02");
        assert_eq!(entry(NodeId(1), &name), b"d\0\0\0\0\0\0\0\x01ab");
        assert_eq!(
            deleted(NodeId(1), &name, Timestamp(5), NodeId(2)),
            b"t\0\0\0\0\0\0\0\x01ab\0\x80\0\0\0\0\0\0\x05\0\0\0\0\0\0\0\x02"
        );
        assert_eq!(
            former(NodeId(1), &name, Timestamp(5), NodeId(2)),
            b"f\0\0\0\0\0\0\0\x01ab\0\x80\0\0\0\0\0\0\x05\0\0\0\0\0\0\0\x02"
        );
    }
}
