//! Records of a server about people and projects: accounts, tokens, members, uploads.
//!
//! Many requests change them at the same time, so each record has a version, and a commit can depend on it. A
//! record can be found by its key and by the keys of up to four indexes.

use larder_core::{Head, ProjectNumber, Timestamp};
use serde::{Deserialize, Serialize};

/// The longest key of a record, and of a record in an index, in bytes.
pub const RECORD_KEY_MAX_BYTES: usize = 255;
/// The most keys that a record has in indexes.
pub const INDEX_KEYS_MAX: usize = 4;
/// The most records that one call lists.
pub const RECORDS_PAGE_MAX: usize = 1000;
/// The most records that one commit puts or removes.
pub const RECORD_OPS_MAX: usize = 256;
/// The most preconditions of a commit with records. Other commits wait while they are checked.
pub const RECORD_EXPECTS_MAX: usize = 64;

/// Tables of versioned records. The catalog stores their numbers, and the change feed their order: add
/// tables at the end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[repr(u8)]
pub enum RecordTable {
    /// Users by name.
    Accounts = 1,
    /// Devices and app passwords by the hash of their token.
    Tokens = 2,
    /// The last use of tokens and sessions, by the key of these.
    Uses = 3,
    /// Sessions of browsers by the hash of their cookie.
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
    /// Answers to requests that a client may repeat, by the hash of the request.
    Repeats = 10,
    /// Counts on which several records depend, by name.
    Guards = 11,
    /// Uploads that can be resumed, by id.
    Uploads = 12,
    /// Received pieces of uploads, by the id of the upload and their offset.
    Pieces = 13,
    /// Schedules by id.
    Schedules = 14,
    /// Transfers of files to devices and users, by id.
    Transfers = 15,
    /// Events of transfers, by the id of the transfer and a number.
    TransferEvents = 16,
    /// Passkeys by id.
    Passkeys = 17,
    /// What pages store for a user, by the name of the user.
    Preferences = 18,
}

impl RecordTable {
    /// Returns true if each key in `index` belongs to at most one record of the table: the e-mail address and
    /// the external identity of a user, and the ids of tokens and projects.
    pub fn is_unique(self, index: u8) -> bool {
        matches!(
            (self, index),
            (RecordTable::Accounts, 0 | 1) | (RecordTable::Tokens, 1) | (RecordTable::Projects, 0)
        )
    }
}

/// The version of a record. It grows with each change, and no state of a record ever has that of an earlier
/// one, even if the record was removed in between or the catalog was restored from a backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct RecordVersion(pub u64);

/// The number of an index, and a key that a record has in it. Keys are ordered by their bytes.
pub type IndexKey = (u8, Vec<u8>);

/// A record to store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewRecord {
    /// The table.
    pub table: RecordTable,
    /// At most [`RECORD_KEY_MAX_BYTES`].
    pub key: Vec<u8>,
    /// At most [`RECORD_MAX_BYTES`](super::RECORD_MAX_BYTES).
    pub value: Vec<u8>,
    /// The keys in indexes: at most [`INDEX_KEYS_MAX`], of at most [`RECORD_KEY_MAX_BYTES`] each.
    pub indexes: Vec<IndexKey>,
    /// The time at which the record expires. The catalog only stores it: callers ignore expired records, and
    /// remove them.
    pub expires: Option<Timestamp>,
    /// Content that garbage collection keeps as long as the record exists. Until the record is committed, a
    /// lease must protect each of its chunks, also those that the store had before.
    pub head: Option<Head>,
    /// The project whose change feed reports that the record was stored, and later that it was removed.
    pub news: Option<ProjectNumber>,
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
    /// [`NewRecord::head`].
    pub head: Option<Head>,
}

/// Which keys a scan returns.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RecordRange {
    /// All.
    All,
    /// Only this key.
    Is(Vec<u8>),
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
    /// The index whose keys `range` means and which gives the order; `None` for the keys of the records.
    pub index: Option<u8>,
    /// The range.
    pub range: RecordRange,
}

/// A position in a scan: after one of its records. It is opaque, and valid for the same index only.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecordCursor(pub Vec<u8>);
