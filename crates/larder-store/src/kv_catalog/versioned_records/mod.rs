//! Storage, updates and scans of versioned records.
//!
//! The content attached to a record is stored under a separate key, so that garbage collection does
//! not have to read the records themselves.

mod index_keys;

use super::txn::Txn;
use super::{MAX_READ_ATTEMPTS, keys};
use crate::catalog::{
    CatalogChange, IndexKey, MAX_INDEX_KEYS, MAX_RECORD_BYTES, MAX_RECORD_KEY_BYTES,
    MAX_RECORDS_PER_PAGE, NewRecord, RecordCursor, RecordScan, RecordTable, RecordVersion,
    VersionedRecord,
};
use crate::kv::Kv;
use index_keys::Span;
use larder_core::{Error, ManifestRoot, ProjectNumber, Result, Timestamp};
use serde::{Deserialize, Serialize};

/// The header that is stored before the value of a record.
#[derive(Serialize, Deserialize)]
struct Header {
    version: RecordVersion,
    expires: Option<Timestamp>,
    indexes: Vec<IndexKey>,
    feed_project: Option<ProjectNumber>,
    has_root: bool,
}

/// The stored content of a record, and the version of the record that it belongs to.
type StoredRoot = (RecordVersion, ManifestRoot);

/// Decodes a record's content from its stored value.
///
/// # Errors
/// `Corrupt`.
pub(super) fn decode_root(value: &[u8]) -> Result<ManifestRoot> {
    keys::decode::<StoredRoot>(value).map(|(_, root)| root)
}

pub(super) fn get_record(
    kv: &dyn Kv,
    table: RecordTable,
    key: &[u8],
) -> Result<Option<VersionedRecord>> {
    let stored = kv.get(&keys::versioned_record(table, key))?;
    Ok(decode_with_root(kv, table, key, stored)?.map(|(record, _)| record))
}

/// Decodes the record `stored`, and returns it with its content and index keys. If the record was
/// replaced before its content could be read, returns the new record.
fn decode_with_root(
    kv: &dyn Kv,
    table: RecordTable,
    key: &[u8],
    mut stored: Option<Vec<u8>>,
) -> Result<Option<(VersionedRecord, Vec<IndexKey>)>> {
    for _ in 0..MAX_READ_ATTEMPTS {
        let Some(bytes) = stored else { return Ok(None) };
        let (header, value): (Header, _) = keys::decode_first(&bytes)?;
        let Header {
            version,
            expires,
            indexes,
            has_root,
            ..
        } = header;
        let mut record = VersionedRecord {
            key: key.to_vec(),
            version,
            expires,
            value: value.to_vec(),
            manifest_root: None,
        };

        if !has_root {
            return Ok(Some((record, indexes)));
        }
        if let Some(bytes) = kv.get(&keys::record_root(table, key))? {
            let (root_version, root): StoredRoot = keys::decode(&bytes)?;
            if root_version == version {
                record.manifest_root = Some(root);
                return Ok(Some((record, indexes)));
            }
        }
        // The content is gone or belongs to another version, so the record has just changed.
        stored = kv.get(&keys::versioned_record(table, key))?;
    }

    Err(Error::unavailable(
        "a record was replaced each time it was read",
    ))
}

pub(super) fn scan_records(
    kv: &dyn Kv,
    scan: &RecordScan,
    after: Option<&RecordCursor>,
    limit: usize,
) -> Result<Vec<(RecordCursor, VersionedRecord)>> {
    let span = Span::from_scan(scan);
    let limit = limit.min(MAX_RECORDS_PER_PAGE);
    let mut after = span.after(after);
    let mut found = Vec::new();
    let mut retries = 0;

    'pages: while found.len() < limit {
        let page = kv.scan(&span.range_prefix, after.as_deref(), limit - found.len())?;
        if page.is_empty() {
            break;
        }

        for (key, value) in page {
            let Some(cursor) = span.cursor(&key) else {
                return Ok(found);
            };
            match resolve_entry(kv, scan, &cursor, value)? {
                Some(record) => found.push((cursor, record)),
                // A commit has removed this index entry since the page was read. It may also have
                // added a replacement that sorts earlier, so scan again from `after`.
                None if scan.index.is_some() && retries < MAX_READ_ATTEMPTS => {
                    retries += 1;
                    continue 'pages;
                }
                None => {}
            }
            after = Some(key);
        }
    }
    Ok(found)
}

/// Returns the record of an index entry, or `None` if the record has lost this entry since the
/// entry was read.
fn resolve_entry(
    kv: &dyn Kv,
    scan: &RecordScan,
    cursor: &RecordCursor,
    value: Vec<u8>,
) -> Result<Option<VersionedRecord>> {
    let Some(index) = scan.index else {
        return Ok(
            decode_with_root(kv, scan.table, &cursor.0, Some(value))?.map(|(record, _)| record)
        );
    };
    let (index_key, key) = index_keys::split(&cursor.0)?;
    let stored = kv.get(&keys::versioned_record(scan.table, key))?;
    let found = decode_with_root(kv, scan.table, key, stored)?;
    let entry = (index, index_key);
    Ok(found
        .filter(|(_, indexes)| indexes.contains(&entry))
        .map(|(record, _)| record))
}

fn read_header(txn: &Txn<'_>, table: RecordTable, key: &[u8]) -> Result<Option<Header>> {
    txn.read(&keys::versioned_record(table, key))?
        .map(|bytes| keys::decode(&bytes))
        .transpose()
}

pub(super) fn record_version(
    txn: &Txn<'_>,
    table: RecordTable,
    key: &[u8],
) -> Result<Option<RecordVersion>> {
    Ok(read_header(txn, table, key)?.map(|header| header.version))
}

pub(super) fn put_record(txn: &mut Txn<'_>, record: NewRecord) -> Result<()> {
    check_lengths(&record)?;
    let NewRecord {
        table,
        key,
        value,
        mut indexes,
        expires,
        manifest_root: root,
        feed_project,
    } = record;
    indexes.sort_unstable();
    indexes.dedup();

    let (old_keys, had_root) = match read_header(txn, table, &key)? {
        Some(header) => (header.indexes, header.has_root),
        None => (Vec::new(), false),
    };
    for index_key in old_keys.iter().filter(|old| !indexes.contains(old)) {
        txn.write(index_keys::entry(table, index_key, &key), None);
    }
    for index_key in indexes.iter().filter(|new| !old_keys.contains(new)) {
        let (index, _) = index_key;
        if table.is_unique(*index) {
            let prefix = index_keys::entry_prefix(table, index_key);
            if !txn.keys_with_prefix(&prefix, 1)?.is_empty() {
                return Err(Error::exists(
                    "another record has the same key in a unique index",
                ));
            }
        }
        txn.write(index_keys::entry(table, index_key, &key), Some(Vec::new()));
    }

    let version = next_record_version(txn)?;
    let has_root = root.is_some();
    if has_root || had_root {
        txn.write(
            keys::record_root(table, &key),
            root.map(|root| keys::encode(&(version, root))),
        );
    }

    let mut stored = keys::encode(&Header {
        version,
        expires,
        indexes,
        feed_project,
        has_root,
    });
    stored.extend_from_slice(&value);
    txn.write(keys::versioned_record(table, &key), Some(stored));
    report_record(txn, table, key, feed_project)
}

pub(super) fn remove_record(txn: &mut Txn<'_>, table: RecordTable, key: Vec<u8>) -> Result<()> {
    let Some(header) = read_header(txn, table, &key)? else {
        return Ok(());
    };
    for index_key in &header.indexes {
        txn.write(index_keys::entry(table, index_key, &key), None);
    }
    if header.has_root {
        txn.write(keys::record_root(table, &key), None);
    }
    txn.write(keys::versioned_record(table, &key), None);
    report_record(txn, table, key, header.feed_project)
}

/// Returns the version for the records that this commit puts. It is greater than all earlier
/// versions. Because it is based on the clock, it also exceeds any versions lost by restoring a
/// backup.
fn next_record_version(txn: &mut Txn<'_>) -> Result<RecordVersion> {
    let last: u64 = match txn.read_before(keys::LAST_VERSION)? {
        Some(bytes) => keys::decode(&bytes)?,
        None => 0,
    };
    let now_us = u64::try_from(txn.at.0 / 1000).unwrap_or_default();
    let version = now_us.max(last + 1);
    txn.write(keys::LAST_VERSION.to_vec(), Some(keys::encode(&version)));
    Ok(RecordVersion(version))
}

/// Reports a record change in the feed of the project `feed_project`, if any.
fn report_record(
    txn: &mut Txn<'_>,
    table: RecordTable,
    key: Vec<u8>,
    feed_project: Option<ProjectNumber>,
) -> Result<()> {
    let Some(project) = feed_project else {
        return Ok(());
    };
    let previous_project = txn.feed_project.replace(project);
    if previous_project.is_some_and(|other| other != project) {
        return Err(Error::invalid(
            "a commit cannot notify two projects of record changes",
        ));
    }
    txn.committed
        .changes
        .push(CatalogChange::Record { table, key });
    Ok(())
}

/// Returns the project whose feed receives this commit's changes. `own` is the catalog's own
/// project.
///
/// # Errors
/// `Invalid` if node changes would end up in another project's feed.
pub(super) fn feed_project(txn: &Txn<'_>, own: ProjectNumber) -> Result<ProjectNumber> {
    let project = txn.feed_project.unwrap_or(own);
    let is_record = |change: &CatalogChange| matches!(change, CatalogChange::Record { .. });
    if project == own || txn.committed.changes.iter().all(is_record) {
        return Ok(project);
    }
    Err(Error::invalid(format!(
        "a commit that notifies project {project} cannot change the nodes of another project"
    )))
}

fn check_lengths(record: &NewRecord) -> Result<()> {
    let is_too_long = |key: &Vec<u8>| key.len() > MAX_RECORD_KEY_BYTES;
    let NewRecord {
        table,
        key,
        value,
        indexes,
        ..
    } = record;
    if is_too_long(key) || value.len() > MAX_RECORD_BYTES {
        return Err(Error::invalid(format!("record in {table:?} is too long")));
    }
    if indexes.len() > MAX_INDEX_KEYS || indexes.iter().any(|(_, key)| is_too_long(key)) {
        return Err(Error::invalid(format!(
            "record in {table:?} has too many index keys, or one that is too long"
        )));
    }
    Ok(())
}
