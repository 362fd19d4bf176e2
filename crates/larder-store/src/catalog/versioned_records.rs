//! A server's records about users and projects, such as accounts, tokens, members and uploads.
//!
//! Many requests modify these records concurrently, so each has a version that a commit can use as
//! a precondition. A record can be looked up by its primary key or by up to four secondary index
//! keys.

use larder_core::{ManifestRoot, ProjectNumber, Timestamp};
use serde::{Deserialize, Serialize};

/// The maximum length of a primary or index key in bytes.
pub const MAX_RECORD_KEY_BYTES: usize = 255;
/// The maximum number of index keys per record.
pub const MAX_INDEX_KEYS: usize = 4;
/// The maximum number of records returned by one call.
pub const MAX_RECORDS_PER_PAGE: usize = 1000;
/// The maximum number of records that one commit puts or removes.
pub const MAX_RECORD_OPS: usize = 256;
/// The maximum number of preconditions in a commit with records. Other commits wait while they are
/// checked.
pub const MAX_RECORD_EXPECTS: usize = 64;

/// Tables of versioned records. Add new tables only at the end, because the catalog persists their
/// discriminants and the change feed persists their variant indexes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[repr(u8)]
pub enum RecordTable {
    /// Users by name.
    Accounts = 1,
    /// Devices and app passwords by the hash of their token.
    Tokens = 2,
    /// The last use of each token and session, under the same key as the token or session.
    LastUses = 3,
    /// Browser sessions by the hash of their cookie.
    Sessions = 4,
    /// Projects by number.
    Projects = 5,
    /// Members by the number of the project and the name of the user.
    Members = 6,
    /// Invitations by the hash of their secret.
    Invites = 7,
    /// Share links by the hash of their secret.
    Shares = 8,
    /// The audit log: actions of users and operators, newest first.
    Audit = 9,
    /// Saved responses to requests that a client may retry, by the hash of the request.
    SavedResponses = 10,
    /// Counters that enforce limits spanning several records, keyed by counter name.
    Guards = 11,
    /// Uploads that can be resumed, by id.
    Uploads = 12,
    /// Received upload parts, by upload id and offset.
    UploadParts = 13,
    /// Schedules by id.
    Schedules = 14,
    /// Transfers of files to devices and users, by id.
    Transfers = 15,
    /// Events of transfers, by the id of the transfer and a number.
    TransferEvents = 16,
    /// Passkeys by id.
    Passkeys = 17,
    /// Web UI preferences, by user name.
    Preferences = 18,
    /// The unpublished content of a mount's open files. A key starts with the node id, as 8
    /// big-endian bytes. A draft that has such a record survives a restart.
    Autosaves = 19,
    /// The deleted files and folders that this machine shows in a desktop's trash.
    Trash = 20,
}

impl RecordTable {
    /// Returns true if each key in `index` belongs to at most one record of the table. The unique
    /// indexes are those for a user's e-mail address and external identity, and for the ids of
    /// tokens and projects.
    pub fn is_unique(self, index: u8) -> bool {
        matches!(
            (self, index),
            (RecordTable::Accounts, 0 | 1) | (RecordTable::Tokens, 1) | (RecordTable::Projects, 0)
        )
    }
}

/// The version of a record. It increases with each change and is never reused, even if the record
/// is removed and recreated or the catalog is restored from a backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct RecordVersion(pub u64);

/// An index number and a record's key in that index. Keys are ordered bytewise.
pub type IndexKey = (u8, Vec<u8>);

/// A record to store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewRecord {
    /// The table.
    pub table: RecordTable,
    /// At most [`MAX_RECORD_KEY_BYTES`].
    pub key: Vec<u8>,
    /// At most [`MAX_RECORD_BYTES`](super::MAX_RECORD_BYTES).
    pub value: Vec<u8>,
    /// The keys in indexes: at most [`MAX_INDEX_KEYS`], of at most [`MAX_RECORD_KEY_BYTES`] each.
    pub indexes: Vec<IndexKey>,
    /// The time at which the record expires. The catalog only stores this time. It is up to callers
    /// to ignore expired records and to remove them.
    pub expires: Option<Timestamp>,
    /// Content that garbage collection retains for as long as the record exists. Until the record
    /// is committed, a lease must protect all of the content's chunks, including chunks that were
    /// already in the store.
    pub manifest_root: Option<ManifestRoot>,
    /// The project whose change feed reports that the record was stored, and later that it was
    /// removed.
    pub feed_project: Option<ProjectNumber>,
}

/// A stored record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VersionedRecord {
    /// The key.
    pub key: Vec<u8>,
    /// The version.
    pub version: RecordVersion,
    /// [`NewRecord::expires`].
    pub expires: Option<Timestamp>,
    /// The value.
    pub value: Vec<u8>,
    /// [`NewRecord::manifest_root`].
    pub manifest_root: Option<ManifestRoot>,
}

/// Which keys a scan returns.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RecordRange {
    /// All.
    All,
    /// Only this key.
    Exact(Vec<u8>),
    /// Keys that start with these bytes.
    StartsWith(Vec<u8>),
    /// Keys before this one.
    Below(Vec<u8>),
}

/// The records to list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecordScan {
    /// The table.
    pub table: RecordTable,
    /// The index that `range` applies to and that determines the order. `None` scans by primary
    /// key.
    pub index: Option<u8>,
    /// The range.
    pub range: RecordRange,
}

/// An opaque position in a scan, just after one of its records. It is only valid for scans of the
/// same index.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecordCursor(pub Vec<u8>);
