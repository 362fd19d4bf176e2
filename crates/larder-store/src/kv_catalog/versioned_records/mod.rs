//! Versioned records: how they are stored, changed and listed.
//!
//! The content that a record keeps has a key of its own, so that garbage collection reads no other records.

mod order;

use super::txn::Txn;
use super::{ATTEMPTS_MAX, keys};
use crate::catalog::{
    CatalogChange, INDEX_KEYS_MAX, IndexKey, NewRecord, RECORD_KEY_MAX_BYTES, RECORD_MAX_BYTES,
    RECORDS_PAGE_MAX, RecordCursor, RecordScan, RecordTable, RecordVersion, VersionedRecord,
};
use crate::kv::Kv;
use larder_core::{Error, Head, ProjectNumber, Result, Timestamp};
use order::Span;
use serde::{Deserialize, Serialize};

/// The header that is stored before the value of a record.
#[derive(Serialize, Deserialize)]
struct Header {
    version: RecordVersion,
    expires: Option<Timestamp>,
    indexes: Vec<IndexKey>,
    news: Option<ProjectNumber>,
    has_head: bool,
}

/// The stored content of a record, and the version of the record that it belongs to.
type StoredHead = (RecordVersion, Head);

/// Decodes the content of a record from the value of its key.
///
/// # Errors
/// `Corrupt`.
pub(super) fn decode_head(value: &[u8]) -> Result<Head> {
    keys::decode::<StoredHead>(value).map(|(_, head)| head)
}

pub(super) fn record_at(kv: &dyn Kv, table: RecordTable, key: &[u8]) -> Result<Option<VersionedRecord>> {
    let stored = kv.get(&keys::stored(table, key))?;
    Ok(with_head(kv, table, key, stored)?.map(|(record, _)| record))
}

/// Returns the record that was read as `stored`, with its content and its keys in indexes. If the record
/// was replaced before its content was read, returns the new one.
fn with_head(
    kv: &dyn Kv,
    table: RecordTable,
    key: &[u8],
    mut stored: Option<Vec<u8>>,
) -> Result<Option<(VersionedRecord, Vec<IndexKey>)>> {
    for _ in 0..ATTEMPTS_MAX {
        let Some(bytes) = stored else { return Ok(None) };
        let (header, value): (Header, _) = keys::decode_first(&bytes)?;
        let Header { version, expires, indexes, has_head, .. } = header;
        let mut record =
            VersionedRecord { key: key.to_vec(), version, expires, value: value.to_vec(), head: None };
        if !has_head {
            return Ok(Some((record, indexes)));
        }
        if let Some(bytes) = kv.get(&keys::head(table, key))? {
            let (of_version, head): StoredHead = keys::decode(&bytes)?;
            if of_version == version {
                record.head = Some(head);
                return Ok(Some((record, indexes)));
            }
        }
        stored = kv.get(&keys::stored(table, key))?;
    }
    Err(Error::unavailable("a record was replaced each time it was read"))
}

pub(super) fn scan_records(
    kv: &dyn Kv,
    scan: &RecordScan,
    after: Option<&RecordCursor>,
    limit: usize,
) -> Result<Vec<(RecordCursor, VersionedRecord)>> {
    let span = Span::from_scan(scan);
    let limit = limit.min(RECORDS_PAGE_MAX);
    let mut after = span.after(after);
    let mut found = Vec::new();
    let mut attempts = 0..ATTEMPTS_MAX;
    'pages: while found.len() < limit {
        let page = kv.scan(&span.start, after.as_deref(), limit - found.len())?;
        if page.is_empty() {
            break;
        }
        for (key, value) in page {
            let Some(cursor) = span.cursor(&key) else { return Ok(found) };
            match scanned(kv, scan, &cursor, value)? {
                Some(record) => found.push((cursor, record)),
                // Another record may have replaced it in the index, and sort before it.
                None if scan.index.is_some() && attempts.next().is_some() => continue 'pages,
                None => {}
            }
            after = Some(key);
        }
    }
    Ok(found)
}

/// Returns the record of an index entry, or `None` if the record has lost this entry since the entry was
/// read.
fn scanned(
    kv: &dyn Kv,
    scan: &RecordScan,
    cursor: &RecordCursor,
    value: Vec<u8>,
) -> Result<Option<VersionedRecord>> {
    let Some(index) = scan.index else {
        return Ok(with_head(kv, scan.table, &cursor.0, Some(value))?.map(|(record, _)| record));
    };
    let (index_key, key) = order::split(&cursor.0)?;
    let stored = kv.get(&keys::stored(scan.table, key))?;
    let found = with_head(kv, scan.table, key, stored)?;
    let entry = (index, index_key);
    Ok(found.filter(|(_, indexes)| indexes.contains(&entry)).map(|(record, _)| record))
}

fn header(txn: &Txn<'_>, table: RecordTable, key: &[u8]) -> Result<Option<Header>> {
    txn.read(&keys::stored(table, key))?.map(|bytes| keys::decode(&bytes)).transpose()
}

pub(super) fn record_version(txn: &Txn<'_>, table: RecordTable, key: &[u8]) -> Result<Option<RecordVersion>> {
    Ok(header(txn, table, key)?.map(|header| header.version))
}

pub(super) fn put_record(txn: &mut Txn<'_>, record: NewRecord) -> Result<()> {
    check_lengths(&record)?;
    let NewRecord { table, key, value, mut indexes, expires, head, news } = record;
    indexes.sort_unstable();
    indexes.dedup();
    let (old, had_head) =
        header(txn, table, &key)?.map_or((Vec::new(), false), |header| (header.indexes, header.has_head));
    for index_key in old.iter().filter(|old| !indexes.contains(old)) {
        txn.write(order::entry(table, index_key, &key), None);
    }
    for index_key in indexes.iter().filter(|new| !old.contains(new)) {
        if table.is_unique(index_key.0) && !txn.keys_below(&order::entries(table, index_key), 1)?.is_empty() {
            return Err(Error::exists("another record has the same key in a unique index"));
        }
        txn.write(order::entry(table, index_key, &key), Some(Vec::new()));
    }
    let version = next_record_version(txn)?;
    let has_head = head.is_some();
    if has_head || had_head {
        txn.write(keys::head(table, &key), head.map(|head| keys::encode(&(version, head))));
    }
    let mut stored = keys::encode(&Header { version, expires, indexes, news, has_head });
    stored.extend_from_slice(&value);
    txn.write(keys::stored(table, &key), Some(stored));
    report_record(txn, table, key, news)
}

pub(super) fn remove_record(txn: &mut Txn<'_>, table: RecordTable, key: Vec<u8>) -> Result<()> {
    let Some(header) = header(txn, table, &key)? else { return Ok(()) };
    for index_key in &header.indexes {
        txn.write(order::entry(table, index_key, &key), None);
    }
    if header.has_head {
        txn.write(keys::head(table, &key), None);
    }
    txn.write(keys::stored(table, &key), None);
    report_record(txn, table, key, header.news)
}

/// Returns the version of the records that this commit puts. It is above all earlier ones, and also above
/// those that a restored backup does not contain, because the clock has gone on.
fn next_record_version(txn: &mut Txn<'_>) -> Result<RecordVersion> {
    let last = txn.read_before(keys::LAST_VERSION)?.map(|bytes| keys::decode::<u64>(&bytes)).transpose()?;
    let now_us = u64::try_from(txn.at.0 / 1000).unwrap_or_default();
    let version = now_us.max(last.unwrap_or_default() + 1);
    txn.write(keys::LAST_VERSION.to_vec(), Some(keys::encode(&version)));
    Ok(RecordVersion(version))
}

/// Adds the change of a record to the feed of the project for which it is news.
fn report_record(
    txn: &mut Txn<'_>,
    table: RecordTable,
    key: Vec<u8>,
    news: Option<ProjectNumber>,
) -> Result<()> {
    let Some(project) = news else { return Ok(()) };
    if txn.news.replace(project).is_some_and(|other| other != project) {
        return Err(Error::invalid("a commit changes records that are news for two projects"));
    }
    txn.committed.changes.push(CatalogChange::Record { table, key });
    Ok(())
}

/// Returns the project whose feed gets the changes of this commit. `own` is that of the catalog.
///
/// # Errors
/// `Invalid` if the feed of another project would get changes of nodes.
pub(super) fn project_of_feed(txn: &Txn<'_>, own: ProjectNumber) -> Result<ProjectNumber> {
    let project = txn.news.unwrap_or(own);
    if project == own
        || txn.committed.changes.iter().all(|change| matches!(change, CatalogChange::Record { .. }))
    {
        return Ok(project);
    }
    Err(Error::invalid(format!("a commit with news for project {project} changes nodes of another one")))
}

fn check_lengths(record: &NewRecord) -> Result<()> {
    let is_long = |key: &Vec<u8>| key.len() > RECORD_KEY_MAX_BYTES;
    let NewRecord { table, key, value, indexes, .. } = record;
    if is_long(key) || value.len() > RECORD_MAX_BYTES {
        return Err(Error::invalid(format!("record in {table:?} is too long")));
    }
    if indexes.len() > INDEX_KEYS_MAX || indexes.iter().any(|(_, key)| is_long(key)) {
        return Err(Error::invalid(format!("record in {table:?} has too many or too long keys in indexes")));
    }
    Ok(())
}
