//! The keys of the catalog, and the encoding of their values. `docs/format/drive.md` specifies the
//! layout.
//!
//! Numbers are big endian, so that byte order matches numeric order. The kinds `p`, `e`, `k`, `l`,
//! `u`, `s`, `B`, `U`, `R` and `W` are reserved for a device's mirror: see
//! `larder-sync/src/outbox/keys.rs`.

use crate::catalog::record_keys::mirror;
use crate::catalog::{RawTable, RecordTable};
use larder_core::{Error, Name, NodeId, OpId, Result, Timestamp};
use serde::{Serialize, de::DeserializeOwned};

/// First byte of every postcard value; identifies the format.
const FORMAT: u8 = 1;
/// The initial buffer capacity. Most records fit without reallocating.
const INITIAL_CAPACITY: usize = 128;

const ID_BYTES: usize = 8;
/// Most keys start with a one-byte kind and a node id. This is the offset of the rest.
const ID_END: usize = 1 + ID_BYTES;
/// The length of the suffix after the name in a history key: a zero byte, a time and a node id.
const HISTORY_SUFFIX_BYTES: usize = 17;

/// Key of the totals.
pub(super) const TOTALS: &[u8] = b"m";
/// Key of the last record version assigned.
pub(super) const LAST_VERSION: &[u8] = b"V";
/// Key of the change feed position up to which change tokens are current.
pub(super) const CHANGE_TOKEN_CURSOR: &[u8] = b"F";

/// The key prefix of a device's outbox entries. Each value holds the entry's id and steps, as
/// `(u128, Vec<OutboxStep>)`. Garbage collection reads the entries, because they may hold the only
/// reference to some content.
pub const OUTBOX_PREFIX: &[u8] = b"p";

/// Key of the time and author of the newest change.
pub(super) const LAST_CHANGE: &[u8] = b"L";

// Key prefixes. `c`, `h`, `q` and `z` are taken by the log and by projects, which share the index.
pub(super) const NODES: &[u8] = b"n";
pub(super) const VERSIONS: &[u8] = b"v";
pub(super) const INTERIMS: &[u8] = b"w";
pub(super) const DELETED: &[u8] = b"t";
pub(super) const UNLINKED: &[u8] = b"b";
pub(super) const FORMER_NAMES: &[u8] = b"f";
pub(super) const ARRIVALS: &[u8] = b"a";
pub(super) const DRAFTS: &[u8] = b"o";
pub(super) const OPERATIONS: &[u8] = b"i";
pub(super) const RECORD_ROOTS: &[u8] = b"H";
pub(super) const ENTRIES: &[u8] = b"d";
pub(super) const XATTRS: &[u8] = b"x";
pub(super) const RECORDS: &[u8] = b"r";
const LINKS: &[u8] = b"y";
const VERSIONED_RECORDS: &[u8] = b"g";
const INDEXES: &[u8] = b"j";
const CHANGE_TOKENS: &[u8] = b"S";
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

/// Returns the key prefix of a folder's name history records of the given kind.
pub(super) fn history_in_folder(kind: &[u8], parent: NodeId) -> Vec<u8> {
    with_id(kind, parent, &[])
}

pub(super) fn deleted_in_folder(parent: NodeId) -> Vec<u8> {
    with_id(DELETED, parent, &[])
}

pub(super) fn deleted_with_name(parent: NodeId, name: &Name) -> Vec<u8> {
    history_with_name(DELETED, parent, name)
}

pub(super) fn deleted(parent: NodeId, name: &Name, at: Timestamp, id: NodeId) -> Vec<u8> {
    with_history_suffix(deleted_with_name(parent, name), at, id)
}

pub(super) fn unlinked_in_folder(parent: NodeId) -> Vec<u8> {
    with_id(UNLINKED, parent, &[])
}

pub(super) fn unlinked_with_name(parent: NodeId, name: &Name) -> Vec<u8> {
    history_with_name(UNLINKED, parent, name)
}

pub(super) fn unlinked(parent: NodeId, name: &Name, at: Timestamp, id: NodeId) -> Vec<u8> {
    with_history_suffix(unlinked_with_name(parent, name), at, id)
}

pub(super) fn arrivals(parent: NodeId, name: &Name) -> Vec<u8> {
    history_with_name(ARRIVALS, parent, name)
}

pub(super) fn arrival(parent: NodeId, name: &Name, at: Timestamp, id: NodeId) -> Vec<u8> {
    with_history_suffix(arrivals(parent, name), at, id)
}

pub(super) fn former_with_name(parent: NodeId, name: &Name) -> Vec<u8> {
    history_with_name(FORMER_NAMES, parent, name)
}

pub(super) fn former(parent: NodeId, name: &Name, until: Timestamp, id: NodeId) -> Vec<u8> {
    with_history_suffix(former_with_name(parent, name), until, id)
}

pub(super) fn record(table: RawTable, name: &[u8]) -> Vec<u8> {
    [RECORDS, &[table as u8], name].concat()
}

/// Returns the key of the record whose name is `tag`, then `id`, then `rest`.
pub(super) fn record_with_id(table: RawTable, tag: u8, id: NodeId, rest: &[u8]) -> Vec<u8> {
    with_id(&[RECORDS[0], table as u8, tag], id, rest)
}

/// Key of the position in the server's change feed. Only a mirror has this record.
pub(super) fn mirror_cursor() -> Vec<u8> {
    record(RawTable::Mirror, mirror::CURSOR)
}

/// Key of a versioned record.
pub(super) fn versioned_record(table: RecordTable, key: &[u8]) -> Vec<u8> {
    [VERSIONED_RECORDS, &[table as u8], key].concat()
}

/// Key of a versioned record's content.
pub(super) fn record_root(table: RecordTable, key: &[u8]) -> Vec<u8> {
    [RECORD_ROOTS, &[table as u8], key].concat()
}

/// Key prefix of a secondary index of versioned records.
pub(super) fn record_index(table: RecordTable, index: u8) -> Vec<u8> {
    [INDEXES, &[table as u8, index]].concat()
}

pub(super) fn operation(id: OpId) -> Vec<u8> {
    [OPERATIONS, &id.0.to_be_bytes()].concat()
}

/// Key of a folder's change token.
pub(super) fn change_token(folder: NodeId) -> Vec<u8> {
    with_id(CHANGE_TOKENS, folder, &[])
}

/// Key of the author of changes from `at` onward. Later times sort first, so a forward scan finds
/// the preceding record in time.
pub(super) fn author(at: Timestamp) -> Vec<u8> {
    [AUTHORS, &(!sortable(at)).to_be_bytes()].concat()
}

/// Returns the exclusive start key for a scan that finds the author at `at`.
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
pub(super) fn parse_link(key: &[u8]) -> Result<(NodeId, Name)> {
    // A link key has one more id than an entry key. Skipping that many bytes puts the folder and
    // the name at the same offsets as in an entry key.
    let shifted = &key[ID_BYTES..];
    Ok((parse_id(shifted)?, parse_name(shifted)?))
}

/// Returns a key that sorts after all records of this kind for a name in a folder.
pub(super) fn after_name(kind: &[u8], parent: NodeId, name: &Name) -> Vec<u8> {
    with_history_suffix(
        history_with_name(kind, parent, name),
        Timestamp(i64::MAX),
        NodeId(u64::MAX),
    )
}

/// Extracts the folder and name from the key of a name history record.
pub(super) fn parse_history_key(key: &[u8]) -> Result<(NodeId, Name)> {
    let end = key
        .len()
        .checked_sub(HISTORY_SUFFIX_BYTES)
        .filter(|end| *end > ID_END);
    let end = end.ok_or_else(|| Error::corrupt("name history key has no timestamp"))?;
    Ok((parse_id(key)?, parse_name(&key[..end])?))
}

/// Returns the node id that follows the key's one-byte prefix.
pub(super) fn parse_id(key: &[u8]) -> Result<NodeId> {
    decode_id(&key[1..ID_END])
}

/// Returns the name that follows the key's one-byte prefix and eight-byte id.
pub(super) fn parse_name(key: &[u8]) -> Result<Name> {
    Name::new(name_bytes(key))
        .map_err(|e| Error::corrupt("invalid name in a catalog key").with_source(e))
}

/// Returns the same part of the key as [`parse_name`], without validating it.
pub(super) fn name_bytes(key: &[u8]) -> &[u8] {
    &key[ID_END..]
}

/// Encodes a value of the index.
pub fn encode(value: &impl Serialize) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(INITIAL_CAPACITY);
    bytes.push(FORMAT);
    postcard::to_extend(value, &mut bytes).expect("plain records always encode");
    bytes
}

/// Checks the format byte of a value of the index.
///
/// # Errors
/// `Unsupported` if the value has a newer format. The log and the index have checksums, so such a
/// value is not damage, and must not be skipped or repaired.
pub fn check_format(bytes: &[u8]) -> Result<()> {
    if bytes.first().is_some_and(|format| *format > FORMAT) {
        let message = "a catalog record was written by a newer version of Larder";
        return Err(Error::unsupported(message).with_hint("install that version"));
    }
    Ok(())
}

/// Decodes a value of the index.
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T> {
    decode_first(bytes).map(|(value, _)| value)
}

/// Decodes a value; returns it with the bytes that follow it.
pub(super) fn decode_first<T: DeserializeOwned>(bytes: &[u8]) -> Result<(T, &[u8])> {
    check_format(bytes)?;
    match bytes.split_first() {
        Some((&FORMAT, rest)) => postcard::take_from_bytes(rest)
            .map_err(|e| Error::corrupt("invalid catalog record").with_source(e)),
        _ => Err(Error::corrupt("catalog record has an unknown format")),
    }
}

pub(super) fn decode_id(bytes: &[u8]) -> Result<NodeId> {
    let id = bytes
        .try_into()
        .map_err(|_| Error::corrupt("catalog entry without a node id"))?;
    Ok(NodeId(u64::from_be_bytes(id)))
}

fn history_with_name(prefix: &[u8], parent: NodeId, name: &Name) -> Vec<u8> {
    // Reserve space for the time and node id that follow.
    let mut key =
        Vec::with_capacity(prefix.len() + ID_BYTES + name.as_bytes().len() + HISTORY_SUFFIX_BYTES);
    key.extend_from_slice(prefix);
    key.extend_from_slice(&parent.0.to_be_bytes());
    key.extend_from_slice(name.as_bytes());
    key.push(0);
    key
}

/// Adds a time and a node to the key of a name.
fn with_history_suffix(mut key: Vec<u8>, at: Timestamp, id: NodeId) -> Vec<u8> {
    key.extend_from_slice(&sortable(at).to_be_bytes());
    key.extend_from_slice(&id.0.to_be_bytes());
    key
}

/// Maps a time to an unsigned number with the same order. Flipping the sign bit makes times before
/// 1970 sort first.
fn sortable(at: Timestamp) -> u64 {
    (at.0 as u64) ^ (1 << 63)
}

fn with_id(prefix: &[u8], id: NodeId, rest: &[u8]) -> Vec<u8> {
    // This is faster than `concat`, which matters because resolving a path builds two keys per
    // component.
    let mut key = Vec::with_capacity(prefix.len() + ID_BYTES + rest.len());
    key.extend_from_slice(prefix);
    key.extend_from_slice(&id.0.to_be_bytes());
    key.extend_from_slice(rest);
    key
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_layout_is_stable() {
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
