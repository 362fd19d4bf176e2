//! Tables of raw records, each used by one process or device. Records that concurrent requests may
//! change are stored as versioned records instead; see [`RecordTable`].

use super::{RecordCursor, RecordScan, RecordTable, VersionedRecord};
use larder_core::Result;
use serde::{Deserialize, Serialize};

/// The maximum size of a record value in bytes.
pub const MAX_RECORD_BYTES: usize = 65_536;

/// The key and the value of a record in a [`RawTable`].
pub type RawRecord = (Vec<u8>, Vec<u8>);

/// Tables of records that belong to the server or device itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[repr(u8)]
pub enum RawTable {
    /// WebDAV locks by token. Only [`Op::Lock`](super::Op::Lock) changes them.
    Locks = 1,
    /// Users by name, as 42fa8bcf stored them. A server migrates them to accounts.
    Users = 2,
    /// Settings changed while running.
    Settings = 3,
    /// Devices by the hash of their token, as 42fa8bcf stored them. A server migrates them to tokens.
    Devices = 4,
    /// The part of the server's catalog that a mirror knows, by folder.
    Mirror = 5,
    /// A mirror's state for sending its changes to the server.
    PushState = 6,
    /// The requested fetches of a device, by file.
    Fetches = 7,
    /// Conflicts where both sides were kept, keyed by the node created on this device.
    Conflicts = 8,
    /// Selective sync rules: keyed by device id on a server, and under a single key on a device.
    Rules = 9,
    /// Facts that a mirror keeps about nodes, by node id, such as why a node lost its last name,
    /// and whether a device hosts its content.
    Removals = 10,
    /// Unfinished restores of deleted folders, keyed by folder. The value is a time: the restore
    /// covers contents that were deleted since then.
    Restores = 11,
    /// [`HostedContent`](super::HostedContent) records for device-hosted content, keyed by the
    /// digest of the manifest root.
    Hosted = 12,
    /// The published items of a local folder, by folder and name, and by node.
    Published = 13,
    /// Cached BLAKE3 hashes of large contents, keyed by the digest of the manifest root. They can
    /// all be recomputed.
    Hashes = 14,
    /// Users' favorite files and folders, keyed by user name and document id.
    Favorites = 15,
    /// The files that share links and favorites follow. See
    /// [`documents`](crate::kv_catalog::documents).
    Documents = 16,
    /// Cached metadata of photos and videos, keyed by the digest of the manifest root. It can be
    /// extracted from the files again.
    Media = 17,
    /// The addresses that deleted nodes have moved to, keyed by node id and by former location. The
    /// records outlive the history. See [`moves`](super::moves).
    Forwardings = 18,
    /// The files that were recently opened on a device, keyed by folder and name.
    Opened = 19,
    /// The files that editors have replaced. See [`saves`](crate::kv_catalog::saves).
    Saves = 20,
    /// The nodes that were moved here from other projects, by node id. See [`moves`](super::moves).
    Provenances = 21,
    /// In `home`, the moves between projects that have not been completed yet, and the recent
    /// commits that may turn out to be halves of such moves.
    PendingMoves = 22,
}

/// The records of a [`Catalog`](super::Catalog): raw ones, and versioned ones.
pub trait CatalogRecords {
    /// Returns a record.
    fn record(&self, table: RawTable, key: &[u8]) -> Result<Option<Vec<u8>>>;

    /// Returns up to `limit` records of a table, by key, after the key `after`. See also
    /// [`records`](super::records).
    fn records_page(
        &self,
        table: RawTable,
        after: Option<&[u8]>,
        limit: usize,
    ) -> Result<Vec<RawRecord>>;

    /// Returns a versioned record.
    fn versioned_record(&self, table: RecordTable, key: &[u8]) -> Result<Option<VersionedRecord>>;

    /// Returns up to `limit` records of a scan in index order, capped at
    /// [`MAX_RECORDS_PER_PAGE`](super::MAX_RECORDS_PER_PAGE). Each record comes with a cursor from
    /// which the scan can resume. An empty page marks the end. A record appears once for each key
    /// it has in the index.
    fn versioned_records_page(
        &self,
        scan: &RecordScan,
        after: Option<&RecordCursor>,
        limit: usize,
    ) -> Result<Vec<(RecordCursor, VersionedRecord)>>;
}
