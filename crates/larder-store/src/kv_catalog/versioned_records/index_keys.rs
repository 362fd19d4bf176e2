//! Order-preserving encoding of secondary index entries.
//!
//! An entry consists of the index key, the terminator `00 00`, and the record's primary key. Within
//! the index key, each `00` byte is escaped as `00 FF`, so entries sort by index key whatever bytes
//! it contains.

use crate::catalog::{IndexKey, RecordCursor, RecordRange, RecordScan, RecordTable};
use crate::kv_catalog::keys;
use larder_core::{Error, Result};

/// Terminates the index key within an entry.
const TERMINATOR: &[u8] = &[0, 0];

/// Returns the entry of a record in an index.
pub(super) fn entry(table: RecordTable, index_key: &IndexKey, key: &[u8]) -> Vec<u8> {
    let mut entry = entry_prefix(table, index_key);
    entry.extend_from_slice(key);
    entry
}

/// Returns the common prefix of the entries of all records with this key in an index.
pub(super) fn entry_prefix(table: RecordTable, (index, key): &IndexKey) -> Vec<u8> {
    [
        keys::record_index(table, *index),
        escaped(key),
        TERMINATOR.to_vec(),
    ]
    .concat()
}

fn escaped(key: &[u8]) -> Vec<u8> {
    let mut escaped = Vec::with_capacity(key.len() + TERMINATOR.len());
    for byte in key {
        escaped.push(*byte);
        if *byte == 0 {
            escaped.push(u8::MAX);
        }
    }
    escaped
}

/// Splits an entry, without its table and index prefix, into the index key and the primary key.
///
/// # Errors
/// `Corrupt` if the entry is malformed.
pub(super) fn split(entry: &[u8]) -> Result<(Vec<u8>, &[u8])> {
    let mut index_key = Vec::new();
    let mut rest = entry;
    loop {
        rest = match rest {
            [0, 0, key @ ..] => return Ok((index_key, key)),
            [0, u8::MAX, more @ ..] => {
                index_key.push(0);
                more
            }
            [] | [0, ..] => return Err(Error::corrupt("invalid secondary index entry")),
            [byte, more @ ..] => {
                index_key.push(*byte);
                more
            }
        };
    }
}

/// The stored keys that a scan reads.
pub(super) struct Span {
    /// The common prefix of all keys of the index. Cursors do not contain it.
    index_prefix: Vec<u8>,
    /// The common prefix of the keys in the range.
    pub(super) range_prefix: Vec<u8>,
    /// The exclusive upper bound of the range, if the prefix alone does not bound it.
    end: Option<Vec<u8>>,
}

impl Span {
    pub(super) fn from_scan(scan: &RecordScan) -> Self {
        let Some(index_number) = scan.index else {
            let index_prefix = keys::versioned_record(scan.table, &[]);
            let stored_key = |key: &[u8]| keys::versioned_record(scan.table, key);
            let (range_prefix, end) = match &scan.range {
                RecordRange::All => (index_prefix.clone(), None),
                RecordRange::Exact(key) => {
                    // Appending a zero byte gives the next possible key.
                    (stored_key(key), Some([&stored_key(key)[..], &[0]].concat()))
                }
                RecordRange::StartsWith(key) => (stored_key(key), None),
                RecordRange::Below(key) => (index_prefix.clone(), Some(stored_key(key))),
            };
            return Self {
                index_prefix,
                range_prefix,
                end,
            };
        };

        let index_prefix = keys::record_index(scan.table, index_number);
        let stored_key = |key: &[u8]| entry_prefix(scan.table, &(index_number, key.to_vec()));
        let (range_prefix, end) = match &scan.range {
            RecordRange::All => (index_prefix.clone(), None),
            RecordRange::Exact(key) => (stored_key(key), None),
            RecordRange::StartsWith(key) => ([&index_prefix[..], &escaped(key)].concat(), None),
            RecordRange::Below(key) => (index_prefix.clone(), Some(stored_key(key))),
        };
        Self {
            index_prefix,
            range_prefix,
            end,
        }
    }

    /// Returns the key after which a page begins, or `None` for the start of the range.
    pub(super) fn after(&self, cursor: Option<&RecordCursor>) -> Option<Vec<u8>> {
        cursor
            .map(|cursor| [&self.index_prefix[..], &cursor.0].concat())
            .filter(|after| *after >= self.range_prefix)
    }

    /// Returns the cursor after `key`, or `None` if the key is after the range.
    pub(super) fn cursor(&self, key: &[u8]) -> Option<RecordCursor> {
        let is_within = self.end.as_deref().is_none_or(|end| key < end);
        is_within.then(|| RecordCursor(key[self.index_prefix.len()..].to_vec()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_sort_by_index_key() {
        let keys: [&[u8]; 14] = [
            b"", b"\0", b"\0\0", b"\0\x01", b"\0\xff", b"\x01", b"a", b"a\0", b"a\0\0", b"a\0b",
            b"a\x01", b"ab", b"\xff", b"\xff\0",
        ];
        assert!(keys.is_sorted());
        let records: [&[u8]; 4] = [b"", b"\0", b"\0\0", b"\xff"];
        let entries_for = |key: &&[u8]| {
            records.map(|record| entry(RecordTable::Tokens, &(1, key.to_vec()), record))
        };
        let entries_sorted: Vec<Vec<u8>> = keys.iter().flat_map(entries_for).collect();
        assert!(entries_sorted.is_sorted_by(|one, next| one < next));
        for (number, entry) in entries_sorted.iter().enumerate() {
            let parts = split(&entry[3..]).expect("the entry is valid");
            assert_eq!(
                parts,
                (
                    keys[number / records.len()].to_vec(),
                    records[number % records.len()]
                )
            );
        }
        assert!(split(b"a\0").is_err() && split(b"a\0b").is_err() && split(b"a").is_err());
    }
}
