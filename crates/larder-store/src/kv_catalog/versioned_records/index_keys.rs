//! The order of records in an index.
//!
//! An entry of an index consists of the record's key in the index, the bytes 0 0, and the key of the record.
//! In the first part, FF follows each byte 0. So entries have the order of the keys in the index, regardless
//! of the bytes in these.

use crate::catalog::{IndexKey, RecordCursor, RecordRange, RecordScan, RecordTable};
use crate::kv_catalog::keys;
use larder_core::{Error, Result};

/// Follows a record's key in an index.
const END: &[u8] = &[0, 0];

/// Returns the entry of a record in an index.
pub(super) fn entry(table: RecordTable, index_key: &IndexKey, key: &[u8]) -> Vec<u8> {
    let mut entry = entries(table, index_key);
    entry.extend_from_slice(key);
    entry
}

/// Returns the common prefix of the entries of all records with this key in an index.
pub(super) fn entries(table: RecordTable, index_key: &IndexKey) -> Vec<u8> {
    [keys::index_of_records(table, index_key.0), escaped(&index_key.1), END.to_vec()].concat()
}

fn escaped(key: &[u8]) -> Vec<u8> {
    let mut escaped = Vec::with_capacity(key.len() + END.len());
    for byte in key {
        escaped.push(*byte);
        if *byte == 0 {
            escaped.push(u8::MAX);
        }
    }
    escaped
}

/// Splits what follows the number of the index in an entry: the record's key in the index, and its own key.
///
/// # Errors
/// `Corrupt` if it is not an entry.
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
            [] | [0, ..] => return Err(Error::corrupt("invalid entry in an index of records")),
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
    index: Vec<u8>,
    /// The common prefix of the keys in the range.
    pub(super) start: Vec<u8>,
    /// The first key after the range, if it starts in the same way.
    end: Option<Vec<u8>>,
}

impl Span {
    pub(super) fn from_scan(scan: &RecordScan) -> Self {
        let Some(number) = scan.index else {
            let index = keys::stored(scan.table, &[]);
            let at = |key: &[u8]| keys::stored(scan.table, key);
            let (start, end) = match &scan.range {
                RecordRange::All => (index.clone(), None),
                RecordRange::Is(key) => (at(key), Some([&at(key)[..], &[0]].concat())),
                RecordRange::StartsWith(key) => (at(key), None),
                RecordRange::Below(key) => (index.clone(), Some(at(key))),
            };
            return Self { index, start, end };
        };
        let index = keys::index_of_records(scan.table, number);
        let at = |key: &[u8]| entries(scan.table, &(number, key.to_vec()));
        let (start, end) = match &scan.range {
            RecordRange::All => (index.clone(), None),
            RecordRange::Is(key) => (at(key), None),
            RecordRange::StartsWith(key) => ([&index[..], &escaped(key)].concat(), None),
            RecordRange::Below(key) => (index.clone(), Some(at(key))),
        };
        Self { index, start, end }
    }

    /// Returns the key after which a page begins, or `None` for the start of the range.
    pub(super) fn after(&self, cursor: Option<&RecordCursor>) -> Option<Vec<u8>> {
        cursor.map(|cursor| [&self.index[..], &cursor.0].concat()).filter(|after| *after >= self.start)
    }

    /// Returns the cursor after `key`, or `None` if the key is after the range.
    pub(super) fn cursor(&self, key: &[u8]) -> Option<RecordCursor> {
        let is_within = self.end.as_deref().is_none_or(|end| key < end);
        is_within.then(|| RecordCursor(key[self.index.len()..].to_vec()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_have_the_order_of_their_keys() {
        let keys: [&[u8]; 14] = [
            b"", b"\0", b"\0\0", b"\0\x01", b"\0\xff", b"\x01", b"a", b"a\0", b"a\0\0", b"a\0b", b"a\x01",
            b"ab", b"\xff", b"\xff\0",
        ];
        assert!(keys.is_sorted());
        let records: [&[u8]; 4] = [b"", b"\0", b"\0\0", b"\xff"];
        let of_key =
            |key: &&[u8]| records.map(|record| entry(RecordTable::Tokens, &(1, key.to_vec()), record));
        let entries: Vec<Vec<u8>> = keys.iter().flat_map(of_key).collect();
        assert!(entries.is_sorted_by(|one, next| one < next));
        for (number, entry) in entries.iter().enumerate() {
            let parts = split(&entry[3..]).expect("the entry is valid");
            assert_eq!(parts, (keys[number / records.len()].to_vec(), records[number % records.len()]));
        }
        assert!(split(b"a\0").is_err() && split(b"a\0b").is_err() && split(b"a").is_err());
    }
}
