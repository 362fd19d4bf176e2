//! A typed layer over the catalog's versioned records.
//!
//! Values are JSON. Each record keeps the fields that this release does not know in an
//! `UnknownFields` map, so they survive a rewrite. Limits are enforced by optimistic locking: all
//! commits that are subject to the same limit check and rewrite one guard record (a shared
//! counter), so concurrent commits conflict.
//!
//! Callers decide who may change a record, and what else must change with it.
//!
//! Users and memberships are all in the server's catalog, so that permissions can be checked
//! without opening a project.

mod access_signals;
mod account;
mod audit;
mod audit_budget;
mod changed_transfers;
mod changes;
mod counted_download;
mod documents;
mod guard;
mod hidden_upload;
mod invite;
mod lookups;
mod passkey;
mod project;
mod reader_signals;
mod schedule;
mod session;
mod share;
mod shared_copy;
mod time;
mod token;
mod transfer;
mod upload;

pub use account::{Account, LinkedIdentity, SecondFactor};
pub(crate) use audit::changed_names;
pub use audit::{AuditEntry, AuditEvent, RequestClient};
pub use changes::{Precondition, RecordChanges};
pub(crate) use counted_download::CountedDownload;
pub use guard::GuardRecord;
pub(crate) use hidden_upload::HiddenUpload;
pub use invite::InviteRecord;
pub(crate) use larder_rest_proto::{
    AccountState, RunOutcome, Scopes, ServerRole, ServerTask, ShareKind, TokenKind,
};
pub(crate) use lookups::{MAX_USER_NAME_BYTES, project_range, unknown_project, unknown_user};
pub use passkey::Passkey;
pub use project::{FormerRetention, MemberRecord, ProjectRecord};
pub(crate) use project::{PRIVATE_LABEL, SplitSource, private_project_name};
pub(crate) use schedule::truncate_outcome;
pub use schedule::{FolderPair, LastRun, Schedule, ScheduledRun, ScheduledTask};
pub use session::BrowserSession;
pub use share::{LinkVisits, ShareLink};
pub(crate) use shared_copy::{Original, SharedCopy};
pub(crate) use token::UnstoredUse;
pub use token::{LastUse, Token, looks_like_token};
pub use transfer::{LoggedTransferEvent, Transfer};
pub(crate) use upload::{Receipt, UploadPart};
pub use upload::{Upload, UploadLayout, UploadState, UploadedFile};

use crate::ServicesDeps;
use access_signals::Affected;
use audit_budget::AuditBudget;
use changed_transfers::ChangedTransfers;
use larder_core::{Error, ManifestRoot, ProjectNumber, Result, Timestamp, hex};
use larder_drive::{Clock, Drive};
use larder_store::catalog::{
    MAX_RECORD_EXPECTS, MAX_RECORDS_PER_PAGE, RecordCursor, RecordRange, RecordScan, RecordTable,
    RecordVersion, VersionedRecord, paginate,
};
use larder_store::{Catalog, Commit, Durability, Expect, Op};
use parking_lot::Mutex;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::sync::watch;

/// The maximum number of records that one commit removes. Each removal uses one of the
/// [`MAX_RECORD_EXPECTS`] preconditions, and the remainder are available for other records that the
/// commit depends on.
pub(crate) const REMOVAL_BATCH_SIZE: usize = 50;
/// Selects a table's primary key instead of one of its indexes.
pub(crate) const BY_KEY: Option<u8> = None;
/// The index by expiry time, which exists in every table.
pub(crate) const BY_EXPIRY: u8 = u8::MAX;
/// The version of a record that does not exist.
pub(crate) const ABSENT_VERSION: RecordVersion = RecordVersion(0);

/// Fields of a record that this release does not know.
pub type UnknownFields = serde_json::Map<String, serde_json::Value>;

/// A type that is stored as a versioned record.
pub trait Stored: Serialize + DeserializeOwned {
    /// The table of these records.
    const TABLE: RecordTable;

    /// Returns the key of the record: at most 255 bytes.
    fn key(&self) -> Vec<u8>;

    /// Fills in the fields that are only stored in the key.
    fn with_key(self, _key: Vec<u8>) -> Self {
        self
    }

    /// Returns the record's secondary index keys: at most four, or three if the record expires.
    fn indexes(&self) -> Vec<(u8, Vec<u8>)> {
        Vec::new()
    }

    /// Returns the expiry of the record. [`crate::Services::sweep`] removes it some time later.
    fn expires(&self) -> Option<Timestamp> {
        None
    }

    /// Returns content that garbage collection must keep because of this record.
    fn manifest_root(&self) -> Option<&ManifestRoot> {
        None
    }

    /// Attaches the manifest root, which is stored separately from the JSON value.
    fn with_manifest_root(self, _root: ManifestRoot) -> Self {
        self
    }

    /// Returns the project whose change feed reports changes of this record.
    fn notified_project(&self) -> Option<ProjectNumber> {
        None
    }
}

/// A record together with the version at which it was read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Versioned<T> {
    /// The version, for use as a precondition. 0 means that the record does not exist yet.
    pub version: RecordVersion,
    /// The record.
    pub record: T,
}

/// A page of a listing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecordPage<T> {
    /// The records. Any page may have fewer than requested, or none, even if more pages follow.
    pub items: Vec<T>,
    /// The cursor of the next page; `None` at the end.
    pub next: Option<RecordCursor>,
}

/// Typed access to the records of a catalog. Clones share their state.
#[derive(Clone)]
pub struct Records {
    catalog: Arc<dyn Catalog>,
    /// The drive of the `home` project, whose jump-protected clock decides when records expire.
    home: Arc<Drive>,
    clock: Clock,
    random: fn(&mut [u8]),
    /// How long events of the audit log are kept, in nanoseconds.
    audit_retention_ns: i64,
    audit_budget: Arc<AuditBudget>,
    /// The number of commits that may have changed access rights.
    access_version: Arc<AtomicU64>,
    /// Notifies subscribers after each commit that may have changed access rights.
    access_notifications: watch::Sender<()>,
    link_notifications: watch::Sender<()>,
    /// The number of commits that may have changed projects or their members.
    projects_version: Arc<AtomicU64>,
    /// See [`Records::access_changes_in`].
    project_signals: Arc<Mutex<HashMap<ProjectNumber, watch::Sender<()>>>>,
    /// See [`Records::reader_changes_in`].
    reader_signals: Arc<Mutex<HashMap<ProjectNumber, watch::Sender<()>>>>,
    changed_transfers_log: Arc<ChangedTransfers>,
    /// The uses that are newer than the stored [`LastUse`] records, by the key of the token or
    /// session.
    pub(crate) unstored_uses: Arc<Mutex<HashMap<Vec<u8>, UnstoredUse>>>,
}

/// A value together with the uncommitted changes that will create it.
#[must_use = "nothing changes before `commit`"]
pub struct Prepared<T> {
    /// The value that the commit creates.
    pub value: T,
    /// The changes. A caller may add more.
    pub changes: RecordChanges,
    /// The record store to commit to.
    pub records: Records,
}

impl<T> Prepared<T> {
    /// Commits the changes, and returns what they created.
    ///
    /// # Errors
    /// `Conflict` and `Exists`, as for [`Records::commit`]; catalog errors.
    pub fn commit(self) -> Result<T> {
        self.records.commit(self.changes)?;
        Ok(self.value)
    }
}

impl Records {
    pub(crate) fn new(
        catalog: Arc<dyn Catalog>,
        deps: &ServicesDeps,
        audit_retention_ns: i64,
    ) -> Self {
        Self {
            catalog,
            home: deps.home.clone(),
            clock: deps.clock.clone(),
            random: deps.random,
            audit_retention_ns,
            audit_budget: Arc::default(),
            access_version: Arc::default(),
            access_notifications: watch::Sender::default(),
            link_notifications: watch::Sender::default(),
            projects_version: Arc::default(),
            project_signals: Arc::default(),
            reader_signals: Arc::default(),
            changed_transfers_log: Arc::default(),
            unstored_uses: Arc::default(),
        }
    }

    /// Returns a view of the records in a project's catalog. Access rights must not depend on those
    /// records.
    pub(crate) fn with_catalog(&self, catalog: Arc<dyn Catalog>) -> Self {
        Self {
            catalog,
            ..self.clone()
        }
    }

    /// Returns the record with this key. An expired record counts as absent.
    ///
    /// # Errors
    /// `Corrupt` for a damaged record; catalog errors.
    pub fn find<T: Stored>(&self, key: &[u8]) -> Result<Option<Versioned<T>>> {
        match self.catalog.versioned_record(T::TABLE, key)? {
            Some(record) if !self.has_expired(record.expires) => decode_record(record).map(Some),
            _ => Ok(None),
        }
    }

    /// Returns true once a record with this expiry counts as absent.
    pub(crate) fn has_expired(&self, expires: Option<Timestamp>) -> bool {
        expires.is_some_and(|expires_at| expires_at <= self.home.retention().accepted_now())
    }

    /// Returns the first record with this key in `index`, or the record with this primary key if
    /// `index` is [`BY_KEY`]. Includes expired records.
    pub(crate) fn find_in<T: Stored>(
        &self,
        index: Option<u8>,
        key: &[u8],
    ) -> Result<Option<Versioned<T>>> {
        let found = self.first_page(index, RecordRange::Exact(key.to_vec()), 1)?;
        Ok(found.into_iter().next())
    }

    /// Returns the first `limit` records of a range, including expired records.
    pub(crate) fn first_page<T: Stored>(
        &self,
        index: Option<u8>,
        range: RecordRange,
        limit: usize,
    ) -> Result<Vec<Versioned<T>>> {
        let (records, _next) = self.page(index, range, None, limit)?;
        Ok(records)
    }

    /// Returns up to `limit` records after a cursor, ordered by key or by an index, along with the
    /// next cursor. Only an empty page has no cursor, which marks the end. Expired records are
    /// included until they are removed.
    ///
    /// # Errors
    /// `Corrupt` for a damaged record; catalog errors.
    pub fn page<T: Stored>(
        &self,
        index: Option<u8>,
        range: RecordRange,
        after: Option<&RecordCursor>,
        limit: usize,
    ) -> Result<(Vec<Versioned<T>>, Option<RecordCursor>)> {
        let scan = RecordScan {
            table: T::TABLE,
            index,
            range,
        };
        let found = self.catalog.versioned_records_page(&scan, after, limit)?;
        let next = found.last().map(|(cursor, _)| cursor.clone());
        let records = found
            .into_iter()
            .map(|(_, record)| decode_record(record))
            .collect::<Result<_>>()?;
        Ok((records, next))
    }

    /// Like [`Records::page`], but omits versions and expired records. A page may therefore be
    /// empty even if more pages follow.
    pub(crate) fn list<T: Stored>(
        &self,
        index: Option<u8>,
        range: RecordRange,
        after: Option<&RecordCursor>,
        limit: usize,
    ) -> Result<RecordPage<T>> {
        let (stored, next) = self.page::<T>(index, range, after, limit)?;
        let records = stored.into_iter().map(|stored| stored.record);
        Ok(RecordPage {
            items: records
                .filter(|record| !self.has_expired(record.expires()))
                .collect(),
            next,
        })
    }

    /// Iterates over the records of a range, which are read `batch_size` at a time. Fails with the
    /// same errors as [`Records::page`].
    pub(crate) fn scan<T: Stored>(
        &self,
        index: Option<u8>,
        range: RecordRange,
        batch_size: usize,
    ) -> impl Iterator<Item = Result<Versioned<T>>> {
        let scan = RecordScan {
            table: T::TABLE,
            index,
            range,
        };
        self.scan_raw(scan, batch_size)
            .map(|found| decode_record(found?))
    }

    /// Like `scan`, but does not decode the records.
    fn scan_raw(
        &self,
        scan: RecordScan,
        batch_size: usize,
    ) -> impl Iterator<Item = Result<VersionedRecord>> {
        let found = paginate(move |last: Option<&(RecordCursor, VersionedRecord)>| {
            self.catalog
                .versioned_records_page(&scan, last.map(|(cursor, _)| cursor), batch_size)
        });
        found.map(|found| found.map(|(_, record)| record))
    }

    /// Returns all records in a range. Only use this for ranges of bounded size.
    pub(crate) fn all<T: Stored>(
        &self,
        index: Option<u8>,
        range: &RecordRange,
    ) -> Result<Vec<Versioned<T>>> {
        self.scan(index, range.clone(), MAX_RECORDS_PER_PAGE)
            .collect()
    }

    /// Passes all records of a kind to `visit`, in the order of their keys.
    pub(crate) fn for_each<T: Stored>(
        &self,
        mut visit: impl FnMut(Versioned<T>) -> Result<()>,
    ) -> Result<()> {
        self.scan(BY_KEY, RecordRange::All, MAX_RECORDS_PER_PAGE)
            .try_for_each(|stored| visit(stored?))
    }

    /// Returns the guard with this name. A missing guard has count 0 and version 0.
    ///
    /// # Errors
    /// `Corrupt` for a damaged record; catalog errors.
    pub fn guard(&self, name: &str) -> Result<Versioned<GuardRecord>> {
        let found = self.find(name.as_bytes())?;
        let absent = || Versioned {
            version: ABSENT_VERSION,
            record: GuardRecord {
                name: name.to_owned(),
                count: 0,
            },
        };
        Ok(found.unwrap_or_else(absent))
    }

    /// Commits `changes` atomically and durably.
    ///
    /// # Errors
    /// `Conflict` if a record has changed since it was read, in which case the caller should read
    /// it again, as with [`retry`](crate::retry). `Exists` if a uniqueness constraint is violated;
    /// catalog errors.
    pub fn commit(&self, changes: RecordChanges) -> Result<()> {
        self.commit_with(changes, Durability::Power)
    }

    /// Like [`Records::commit`], but with the given durability.
    pub(crate) fn commit_with(&self, changes: RecordChanges, durability: Durability) -> Result<()> {
        let at = self.home.now();
        let (preconditions, ops) = changes.into_parts(|event| self.audit_entry(event, at));
        let affects_links = ops.iter().any(changes::affects_links);
        let affects_projects = ops.iter().any(changes::affects_projects);
        let affected = self.affected_by(&preconditions, &ops);
        // A new link changes nobody's existing access.
        let affects_access = ops.iter().any(changes::affects_access)
            || !affected.as_ref().is_ok_and(Affected::is_empty);
        let changing_readers = self.projects_with_changing_readers(&preconditions, &ops);
        let transfers = changed_transfers::transfer_changes(&ops);

        let outcome = self.catalog.commit(Commit {
            at,
            op_id: None,
            preconditions,
            ops,
            durability,
        });

        self.changed_transfers_log.record(transfers);
        if affects_access {
            // Invalidate the caches even after an error, because a commit that failed to become
            // durable may still be visible.
            if affects_projects {
                self.projects_version.fetch_add(1, Ordering::Release);
            }
            self.access_version.fetch_add(1, Ordering::Release);
        }
        self.signal_readers(&changing_readers);
        if affects_access {
            self.access_notifications.send_replace(());
            self.signal_projects(affected);
        }
        if affects_links {
            self.link_notifications.send_replace(());
        }

        let committed = outcome?;
        if !committed.changes.is_empty() {
            // Followers of a project's change feed wait for notifications from that project's drive
            // or from `home`.
            self.home.subscribers().notify_records();
        }
        Ok(())
    }

    /// Returns the preconditions and operations of `changes` without committing them, so that the
    /// caller can combine them with other operations, such as changes to files.
    pub(crate) fn commit_parts(&self, changes: RecordChanges) -> (Vec<Expect>, Vec<Op>) {
        changes.into_parts(|event| self.audit_entry(event, self.home.now()))
    }

    /// Returns the catalog, for the tables that are not versioned.
    pub(crate) fn catalog(&self) -> &dyn Catalog {
        &*self.catalog
    }

    fn audit_entry(&self, event: AuditEvent, at: Timestamp) -> AuditEntry {
        let mut random = [0; 8];
        (self.random)(&mut random);
        let expires = self.expiry_after(self.audit_retention_ns);
        let is_limited = event.is_rate_limited;
        let entry = AuditEntry::new(event, at, random, expires);
        if is_limited {
            self.audit_budget.admit(entry)
        } else {
            entry
        }
    }

    /// Returns up to `limit` expired records, oldest first.
    ///
    /// # Errors
    /// `Corrupt` for a damaged record; catalog errors.
    pub(crate) fn expired<T: Stored>(&self, limit: usize) -> Result<Vec<Versioned<T>>> {
        self.first_page(Some(BY_EXPIRY), self.before_now(), limit)
    }

    /// Removes a batch of expired records from `table`, which must be a table that no other records
    /// depend on. Returns false if more may remain.
    ///
    /// # Errors
    /// `Conflict` if a record was replaced concurrently; catalog errors.
    pub(crate) fn remove_expired(&self, table: RecordTable) -> Result<bool> {
        let scan = RecordScan {
            table,
            index: Some(BY_EXPIRY),
            range: self.before_now(),
        };
        let found = self
            .catalog
            .versioned_records_page(&scan, None, MAX_RECORD_EXPECTS)?;
        let is_last = found.len() < MAX_RECORD_EXPECTS;

        let mut preconditions = Vec::new();
        let mut ops = Vec::new();
        for (_, VersionedRecord { key, version, .. }) in found {
            preconditions.push(Expect::RecordVersion {
                table,
                key: key.clone(),
                version: Some(version),
            });
            ops.push(Op::Remove { table, key });
        }

        if !ops.is_empty() {
            self.catalog.commit(Commit {
                at: self.home.now(),
                op_id: None,
                preconditions,
                ops,
                durability: Durability::Process,
            })?;
        }
        Ok(is_last)
    }

    /// Returns the range of all times before now, for an index by time.
    pub(crate) fn before_now(&self) -> RecordRange {
        RecordRange::Below(sortable_time(self.home.retention().accepted_now()).to_vec())
    }

    /// Returns a version for cache invalidation. It increases with every change to accounts,
    /// tokens, sessions, projects, members or existing links, before the change is acknowledged.
    /// A value read after this call remains current for as long as the version is unchanged.
    ///
    /// Only this process's changes are counted, since no other process has the data directory open.
    pub fn access_version(&self) -> u64 {
        self.access_version.load(Ordering::Acquire)
    }

    /// Like [`Records::access_version`], but counts only changes to projects and members.
    pub(crate) fn projects_version(&self) -> u64 {
        self.projects_version.load(Ordering::Acquire)
    }

    /// Returns a receiver that is notified after a share link is created, changed or removed.
    pub fn link_changes(&self) -> watch::Receiver<()> {
        self.link_notifications.subscribe()
    }

    /// Returns a receiver that is notified after each increase of [`Records::access_version`].
    pub fn access_changes(&self) -> watch::Receiver<()> {
        self.access_notifications.subscribe()
    }
}

/// Returns random bytes as hexadecimal digits.
pub(crate) fn random_hex(random: fn(&mut [u8]), bytes: usize) -> String {
    let mut filled = vec![0; bytes];
    random(&mut filled);
    hex::encode(&filled)
}

/// Encodes a timestamp so that byte order matches chronological order.
fn sortable_time(at: Timestamp) -> [u8; 8] {
    // The sign bit is flipped, so that times before 1970 sort below the others.
    (at.0 as u64 ^ (1 << 63)).to_be_bytes()
}

fn decode_value<T: Stored>(value: &[u8]) -> Result<T> {
    serde_json::from_slice(value).map_err(|error| {
        Error::corrupt(format!("damaged record in {:?}", T::TABLE)).with_source(error)
    })
}

fn decode_record<T: Stored>(record: VersionedRecord) -> Result<Versioned<T>> {
    let value: T = decode_value(&record.value)?;
    let value = value.with_key(record.key);
    let value = match record.manifest_root {
        Some(root) => value.with_manifest_root(root),
        None => value,
    };
    Ok(Versioned {
        version: record.version,
        record: value,
    })
}
