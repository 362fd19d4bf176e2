//! Typed records of the server, over the versioned records of a catalog.
//!
//! Values are JSON. Fields that this release does not know are kept in the field `other` and survive a
//! rewrite. Optimistic locking: commits that share a limit expect and write the same guard record.
//!
//! Who may change a record, and what else changes with it, is decided by the callers.
//!
//! See `docs/decisions/0171-people-are-records-of-the-server.md`.

mod account;
mod audit;
mod audit_budget;
mod changed_transfers;
mod changes;
mod guard;
mod invite;
mod lookups;
mod passkey;
mod project;
mod schedule;
mod session;
mod share;
mod time;
mod token;
mod transfer;
mod upload;

pub use account::{Account, LinkedIdentity, SecondFactor};
pub(crate) use audit::names_of_changed;
pub use audit::{AuditEntry, AuditEvent, RequestClient};
pub use changes::{Precondition, RecordChanges};
pub use guard::GuardRecord;
pub use invite::Invite;
pub(crate) use larder_messages::{
    AccountState, RunOutcome, Scopes, ServerRole, ServerTask, ShareKind, TokenKind,
};
pub(crate) use lookups::{USER_NAME_MAX_BYTES, of_project, unknown_project, unknown_user};
pub use passkey::Passkey;
pub use project::{FormerHistory, Member, Project};
pub(crate) use schedule::shortened_outcome;
pub use schedule::{FolderPair, LastRun, Schedule, ScheduledRun, ScheduledTask};
pub use session::BrowserSession;
pub use share::{LinkVisits, ShareLink};
pub use token::{LastUse, Token, is_token};
pub use transfer::{LoggedTransferEvent, Transfer};
pub(crate) use upload::{Piece, Receipt};
pub use upload::{Upload, UploadState, UploadedFile};

use crate::TeamParts;
use audit_budget::AuditBudget;
use changed_transfers::ChangedTransfers;
use larder_core::{Error, Head, ProjectNumber, Result, Timestamp, hex};
use larder_drive::{Clock, Drive};
use larder_store::catalog::{
    RECORD_EXPECTS_MAX, RECORDS_PAGE_MAX, RecordCursor, RecordRange, RecordScan, RecordTable, RecordVersion,
    VersionedRecord, paged,
};
use larder_store::{Catalog, Commit, Durability, Expect, Op};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::sync::watch;

/// Records that one commit removes, beside those that guard them. Each takes one of the
/// [`RECORD_EXPECTS_MAX`] preconditions.
pub(crate) const REMOVED_AT_ONCE: usize = 50;
/// The index of all records that expire, by their expiry. It exists in every table.
pub(crate) const BY_END: u8 = u8::MAX;

/// Fields of a record that this release does not know.
pub type UnknownFields = serde_json::Map<String, serde_json::Value>;

/// A kind of record.
pub trait Stored: Serialize + DeserializeOwned {
    /// The table of these records.
    const TABLE: RecordTable;

    /// Returns the key of the record: at most 255 bytes.
    fn key(&self) -> Vec<u8>;

    /// Returns the record with the fields that only its key contains.
    fn with_key(self, _key: Vec<u8>) -> Self {
        self
    }

    /// Returns the keys in the indexes of the table: at most four, or three if the record ends.
    fn indexes(&self) -> Vec<(u8, Vec<u8>)> {
        Vec::new()
    }

    /// Returns the expiry of the record. [`crate::Team::sweep`] removes it some time later.
    fn expires(&self) -> Option<Timestamp> {
        None
    }

    /// Returns content that garbage collection must keep because of this record.
    fn head(&self) -> Option<&Head> {
        None
    }

    /// Returns the record with this content, which is stored beside the JSON value.
    fn with_head(self, _head: Head) -> Self {
        self
    }

    /// Returns the project whose change feed reports changes of this record.
    fn news(&self) -> Option<ProjectNumber> {
        None
    }
}

/// A record as it was read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Versioned<T> {
    /// Its version, which a later change can expect. 0 means that the record does not exist yet.
    pub version: RecordVersion,
    /// The record.
    pub record: T,
}

/// A page of a listing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecordPage<T> {
    /// The records. There may be fewer than were requested, even none, also before the end.
    pub items: Vec<T>,
    /// The cursor of the next page; `None` at the end.
    pub next: Option<RecordCursor>,
}

/// The records of a catalog. Clones share their state.
#[derive(Clone)]
pub struct Records {
    catalog: Arc<dyn Catalog>,
    /// The source of the time.
    home: Arc<Drive>,
    clock: Clock,
    random: fn(&mut [u8]),
    /// How long events of the audit log are kept, in nanoseconds.
    audit_ns: i64,
    audit_budget: Arc<AuditBudget>,
    /// The number of commits that may have changed access rights.
    access: Arc<AtomicU64>,
    /// Notifies subscribers of such a commit.
    access_news: watch::Sender<()>,
    transfers: Arc<ChangedTransfers>,
}

/// A value with the changes that create it, which are not committed yet.
#[must_use = "nothing changes before `commit`"]
pub struct Prepared<T> {
    /// The value that the commit creates.
    pub value: T,
    /// The changes. A caller may add more.
    pub changes: RecordChanges,
    /// The records that they belong to.
    pub records: Records,
}

impl<T> Prepared<T> {
    /// Commits the changes, and returns what they created.
    ///
    /// # Errors
    /// `Conflict` and `Exists`, as for [`Records::commit`]; errors of the catalog.
    pub fn commit(self) -> Result<T> {
        self.records.commit(self.changes)?;
        Ok(self.value)
    }
}

impl Records {
    pub(crate) fn new(catalog: Arc<dyn Catalog>, parts: &TeamParts, audit_ns: i64) -> Self {
        let TeamParts { home, clock, random, .. } = parts.clone();
        let access_news = watch::Sender::default();
        let audit_budget = Arc::default();
        let transfers = Arc::default();
        let access = Arc::default();
        Self { catalog, home, clock, random, audit_ns, audit_budget, access, access_news, transfers }
    }

    /// Returns the records in the catalog of a project. Access must not depend on them.
    pub(crate) fn of_project(&self, catalog: Arc<dyn Catalog>) -> Self {
        Self { catalog, ..self.clone() }
    }

    /// Returns the record with this key. One that has expired counts as absent.
    ///
    /// # Errors
    /// `Corrupt` for a damaged record; errors of the catalog.
    pub fn find<T: Stored>(&self, key: &[u8]) -> Result<Option<Versioned<T>>> {
        let found = self.catalog.stored(T::TABLE, key)?;
        found.filter(|record| !self.has_expired(record.expires)).map(parsed).transpose()
    }

    /// Returns true once a record with this expiry counts as absent.
    pub(crate) fn has_expired(&self, expires: Option<Timestamp>) -> bool {
        expires.is_some_and(|end| end <= self.home.retention().accepted_now())
    }

    /// Returns the first record with this key in an index, or with this key itself, also if it has expired.
    pub(crate) fn find_in<T: Stored>(&self, index: Option<u8>, key: &[u8]) -> Result<Option<Versioned<T>>> {
        let (found, _) = self.page(index, RecordRange::Is(key.to_vec()), None, 1)?;
        Ok(found.into_iter().next())
    }

    /// Returns up to `limit` records after a cursor, by key or by an index, and the cursor after the last of
    /// them. Only an empty page has none, and is the end. Records that have expired are returned, too, until
    /// they are removed.
    ///
    /// # Errors
    /// `Corrupt` for a damaged record; errors of the catalog.
    pub fn page<T: Stored>(
        &self,
        index: Option<u8>,
        range: RecordRange,
        after: Option<&RecordCursor>,
        limit: usize,
    ) -> Result<(Vec<Versioned<T>>, Option<RecordCursor>)> {
        let scan = RecordScan { table: T::TABLE, index, range };
        let found = self.catalog.stored_page(&scan, after, limit)?;
        let next = found.last().map(|(cursor, _)| cursor.clone());
        let records = found.into_iter().map(|(_, record)| parsed(record)).collect::<Result<_>>()?;
        Ok((records, next))
    }

    /// Does the same as [`Records::page`], without versions and without records that have expired. So a page
    /// may be empty before the end.
    pub(crate) fn list<T: Stored>(
        &self,
        index: Option<u8>,
        range: RecordRange,
        after: Option<&RecordCursor>,
        limit: usize,
    ) -> Result<RecordPage<T>> {
        let (kept, next) = self.page::<T>(index, range, after, limit)?;
        let records = kept.into_iter().map(|kept| kept.record);
        Ok(RecordPage { items: records.filter(|record| !self.has_expired(record.expires())).collect(), next })
    }

    /// Iterates over the records of a range, which are read `at_once` at a time. The errors are those of
    /// [`Records::page`].
    pub(crate) fn scan<T: Stored>(
        &self,
        index: Option<u8>,
        range: RecordRange,
        at_once: usize,
    ) -> impl Iterator<Item = Result<Versioned<T>>> {
        let scan = RecordScan { table: T::TABLE, index, range };
        let found = paged(move |last: Option<&(RecordCursor, VersionedRecord)>| {
            self.catalog.stored_page(&scan, last.map(|(cursor, _)| cursor), at_once)
        });
        found.map(|found| parsed(found?.1))
    }

    /// Returns all records of a range. Only for ranges whose size has a limit.
    pub(crate) fn all<T: Stored>(&self, index: Option<u8>, range: &RecordRange) -> Result<Vec<Versioned<T>>> {
        self.scan(index, range.clone(), RECORDS_PAGE_MAX).collect()
    }

    /// Passes all records of a kind to `visit`, in the order of their keys.
    pub(crate) fn each<T: Stored>(&self, mut visit: impl FnMut(Versioned<T>) -> Result<()>) -> Result<()> {
        self.scan(None, RecordRange::All, RECORDS_PAGE_MAX).try_for_each(|kept| visit(kept?))
    }

    /// Returns the guard with this name. If it does not exist, its count is 0 and its version too.
    ///
    /// # Errors
    /// `Corrupt` for a damaged record; errors of the catalog.
    pub fn guard(&self, name: &str) -> Result<Versioned<GuardRecord>> {
        let found = self.find(name.as_bytes())?;
        let absent = || Versioned {
            version: RecordVersion(0),
            record: GuardRecord { name: name.to_owned(), count: 0 },
        };
        Ok(found.unwrap_or_else(absent))
    }

    /// Commits `changes` durably, all or none.
    ///
    /// # Errors
    /// `Conflict` if a record is no longer as it was read: read it again, as [`retry`](crate::retry) does.
    /// `Exists` if another record has a value that must be unique; errors of the catalog.
    pub fn commit(&self, changes: RecordChanges) -> Result<()> {
        self.apply(changes, Durability::Power)
    }

    /// Does the same as [`Records::commit`], with the given durability.
    pub(crate) fn apply(&self, changes: RecordChanges, durability: Durability) -> Result<()> {
        let at = self.home.now();
        let (expect, ops) = changes.into_parts(|event| self.entry(event, at));
        let is_about_access = ops.iter().any(changes::is_about_access);
        let transfers = changed_transfers::transfers_in(&ops);
        let outcome = self.catalog.commit(Commit { at, op_id: None, expect, ops, durability });
        self.transfers.note(transfers);
        if is_about_access {
            // Also after an error: the change may be visible, and only its durability unknown.
            self.access.fetch_add(1, Ordering::Release);
            self.access_news.send_replace(());
        }
        if outcome.as_ref().is_ok_and(|committed| !committed.changes.is_empty()) {
            // Followers of a project's feed wait for notifications of its drive, or of this one.
            self.home.subscribers().notify_records();
        }
        outcome.map(drop)
    }

    /// Returns the preconditions and operations of `changes`, for a commit that changes files, too.
    pub(crate) fn parts(&self, changes: RecordChanges) -> (Vec<Expect>, Vec<Op>) {
        changes.into_parts(|event| self.entry(event, self.home.now()))
    }

    /// Returns the catalog, for the tables that are not versioned.
    pub(crate) fn catalog(&self) -> &dyn Catalog {
        &*self.catalog
    }

    fn entry(&self, event: AuditEvent, at: Timestamp) -> AuditEntry {
        let mut random = [0; 8];
        (self.random)(&mut random);
        let expires = Timestamp(self.home.retention().known_now().0.saturating_add(self.audit_ns));
        let is_limited = event.is_limited;
        let entry = AuditEntry::new(event, at, random, expires);
        if is_limited { self.audit_budget.counted(entry) } else { entry }
    }

    /// Returns up to `limit` records that have ended, the oldest first.
    ///
    /// # Errors
    /// `Corrupt` for a damaged record; errors of the catalog.
    pub(crate) fn ended<T: Stored>(&self, limit: usize) -> Result<Vec<Versioned<T>>> {
        Ok(self.page(Some(BY_END), self.until_now(), None, limit)?.0)
    }

    /// Removes records of `table` that have ended, on which no other record depends. Returns false if some
    /// may be left.
    ///
    /// # Errors
    /// `Conflict` if one of them was replaced meanwhile; errors of the catalog.
    pub(crate) fn remove_ended(&self, table: RecordTable) -> Result<bool> {
        let scan = RecordScan { table, index: Some(BY_END), range: self.until_now() };
        let found = self.catalog.stored_page(&scan, None, RECORD_EXPECTS_MAX)?;
        let is_last = found.len() < RECORD_EXPECTS_MAX;
        let mut expect = Vec::new();
        let mut ops = Vec::new();
        for (_, VersionedRecord { key, version, .. }) in found {
            expect.push(Expect::Stored { table, key: key.clone(), version: Some(version) });
            ops.push(Op::Remove { table, key });
        }
        if !ops.is_empty() {
            let at = self.home.now();
            let durability = Durability::Process;
            self.catalog.commit(Commit { at, op_id: None, expect, ops, durability })?;
        }
        Ok(is_last)
    }

    /// Returns the range of the times until now, in an index by time.
    pub(crate) fn until_now(&self) -> RecordRange {
        RecordRange::Below(ordered(self.home.retention().accepted_now()).to_vec())
    }

    /// Returns a version for cache invalidation. It grows with each change of accounts, tokens, sessions,
    /// projects, members and shares, before the change is acknowledged. A value that was read after this call
    /// is current while the version stays the same.
    ///
    /// It counts the changes of this process, which is the only one that has the data directory open.
    pub fn access_version(&self) -> u64 {
        self.access.load(Ordering::Acquire)
    }

    /// Returns a receiver that is notified of each such change from now on, once
    /// [`Records::access_version`] counts it.
    pub fn access_changes(&self) -> watch::Receiver<()> {
        self.access_news.subscribe()
    }
}

/// Returns random bytes as hexadecimal digits.
pub(crate) fn random_digits(random: fn(&mut [u8]), bytes: usize) -> String {
    let mut filled = vec![0; bytes];
    random(&mut filled);
    hex::digits(&filled)
}

/// Returns the bytes of a time, which sort as times do.
fn ordered(at: Timestamp) -> [u8; 8] {
    // The sign bit is flipped, so that times before 1970 sort below the others.
    (at.0 as u64 ^ (1 << 63)).to_be_bytes()
}

fn parsed<T: Stored>(record: VersionedRecord) -> Result<Versioned<T>> {
    let value: T = serde_json::from_slice(&record.value)
        .map_err(|error| Error::corrupt(format!("damaged record in {:?}", T::TABLE)).with_source(error))?;
    let value = value.with_key(record.key);
    let value = match record.head {
        Some(head) => value.with_head(head),
        None => value,
    };
    Ok(Versioned { version: record.version, record: value })
}
