//! Versioned records: how they are stored, changed and listed.
//!
//! The content that a record keeps has a key of its own, so that garbage collection reads no other records.

mod order;

use super::txn::Txn;
use super::{ATTEMPTS_MAX, KvCatalog, keys};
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

impl KvCatalog {
    pub(super) fn record_at(&self, table: RecordTable, key: &[u8]) -> Result<Option<VersionedRecord>> {
        let stored = self.kv.get(&keys::stored(table, key))?;
        Ok(self.with_head(table, key, stored)?.map(|(record, _)| record))
    }

    /// Returns the record that was read as `stored`, with its content and its keys in indexes. If the record
    /// was replaced before its content was read, returns the new one.
    fn with_head(
        &self,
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
            if let Some(bytes) = self.kv.get(&keys::head(table, key))? {
                let (of_version, head): StoredHead = keys::decode(&bytes)?;
                if of_version == version {
                    record.head = Some(head);
                    return Ok(Some((record, indexes)));
                }
            }
            stored = self.kv.get(&keys::stored(table, key))?;
        }
        Err(Error::unavailable("a record was replaced each time it was read"))
    }

    pub(super) fn scan_records(
        &self,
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
            let page = self.kv.scan(&span.start, after.as_deref(), limit - found.len())?;
            if page.is_empty() {
                break;
            }
            for (key, value) in page {
                let Some(cursor) = span.cursor(&key) else { return Ok(found) };
                match self.scanned(scan, &cursor, value)? {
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
        &self,
        scan: &RecordScan,
        cursor: &RecordCursor,
        value: Vec<u8>,
    ) -> Result<Option<VersionedRecord>> {
        let Some(index) = scan.index else {
            return Ok(self.with_head(scan.table, &cursor.0, Some(value))?.map(|(record, _)| record));
        };
        let (index_key, key) = order::split(&cursor.0)?;
        let stored = self.kv.get(&keys::stored(scan.table, key))?;
        let found = self.with_head(scan.table, key, stored)?;
        let entry = (index, index_key);
        Ok(found.filter(|(_, indexes)| indexes.contains(&entry)).map(|(record, _)| record))
    }
}

impl Txn<'_> {
    fn header(&self, table: RecordTable, key: &[u8]) -> Result<Option<Header>> {
        self.read(&keys::stored(table, key))?.map(|bytes| keys::decode(&bytes)).transpose()
    }

    pub(super) fn record_version(&self, table: RecordTable, key: &[u8]) -> Result<Option<RecordVersion>> {
        Ok(self.header(table, key)?.map(|header| header.version))
    }

    pub(super) fn put_record(&mut self, record: NewRecord) -> Result<()> {
        check_lengths(&record)?;
        let NewRecord { table, key, value, mut indexes, expires, head, news } = record;
        indexes.sort_unstable();
        indexes.dedup();
        let (old, had_head) =
            self.header(table, &key)?.map_or((Vec::new(), false), |header| (header.indexes, header.has_head));
        for index_key in old.iter().filter(|old| !indexes.contains(old)) {
            self.write(order::entry(table, index_key, &key), None);
        }
        for index_key in indexes.iter().filter(|new| !old.contains(new)) {
            if table.is_unique(index_key.0)
                && !self.keys_below(&order::entries(table, index_key), 1)?.is_empty()
            {
                return Err(Error::exists("another record has the same key in a unique index"));
            }
            self.write(order::entry(table, index_key, &key), Some(Vec::new()));
        }
        let version = self.next_record_version()?;
        let has_head = head.is_some();
        if has_head || had_head {
            self.write(keys::head(table, &key), head.map(|head| keys::encode(&(version, head))));
        }
        let mut stored = keys::encode(&Header { version, expires, indexes, news, has_head });
        stored.extend_from_slice(&value);
        self.write(keys::stored(table, &key), Some(stored));
        self.report_record(table, key, news)
    }

    pub(super) fn remove_record(&mut self, table: RecordTable, key: Vec<u8>) -> Result<()> {
        let Some(header) = self.header(table, &key)? else { return Ok(()) };
        for index_key in &header.indexes {
            self.write(order::entry(table, index_key, &key), None);
        }
        if header.has_head {
            self.write(keys::head(table, &key), None);
        }
        self.write(keys::stored(table, &key), None);
        self.report_record(table, key, header.news)
    }

    /// Returns the version of the records that this commit puts. It is above all earlier ones, and also above
    /// those that a restored backup does not contain, because the clock has gone on.
    fn next_record_version(&mut self) -> Result<RecordVersion> {
        let last =
            self.read_before(keys::LAST_VERSION)?.map(|bytes| keys::decode::<u64>(&bytes)).transpose()?;
        let now_us = u64::try_from(self.at.0 / 1000).unwrap_or_default();
        let version = now_us.max(last.unwrap_or_default() + 1);
        self.write(keys::LAST_VERSION.to_vec(), Some(keys::encode(&version)));
        Ok(RecordVersion(version))
    }

    /// Adds the change of a record to the feed of the project for which it is news.
    fn report_record(&mut self, table: RecordTable, key: Vec<u8>, news: Option<ProjectNumber>) -> Result<()> {
        let Some(project) = news else { return Ok(()) };
        if self.news.replace(project).is_some_and(|other| other != project) {
            return Err(Error::invalid("a commit changes records that are news for two projects"));
        }
        self.committed.changes.push(CatalogChange::Record { table, key });
        Ok(())
    }

    /// Returns the project whose feed gets the changes of this commit. `own` is that of the catalog.
    ///
    /// # Errors
    /// `Invalid` if the feed of another project would get changes of nodes.
    pub(super) fn project_of_feed(&self, own: ProjectNumber) -> Result<ProjectNumber> {
        let project = self.news.unwrap_or(own);
        if project == own
            || self.committed.changes.iter().all(|change| matches!(change, CatalogChange::Record { .. }))
        {
            return Ok(project);
        }
        Err(Error::invalid(format!("a commit with news for project {project} changes nodes of another one")))
    }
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
