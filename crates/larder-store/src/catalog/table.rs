//! Tables of raw records, each used by one process or device. Records that concurrent requests change are
//! versioned: [`RecordTable`].

use super::{RecordCursor, RecordScan, RecordTable, VersionedRecord};
use larder_core::Result;
use serde::{Deserialize, Serialize};

/// The longest value of a record, in bytes.
pub const RECORD_MAX_BYTES: usize = 65_536;

/// The key and the value of a record in a [`RawTable`].
pub type RawRecord = (Vec<u8>, Vec<u8>);

/// Tables of records that belong to the server or device itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[repr(u8)]
pub enum RawTable {
    /// WebDAV locks by token. Only [`Op::Lock`](super::Op::Lock) changes them.
    Locks = 1,
    /// No longer written. The logs of converted drives still contain users in this table.
    Users = 2,
    /// Settings changed while running.
    Settings = 3,
    /// No longer written. The logs of converted drives still contain devices in this table.
    Devices = 4,
    /// The part of the server's catalog that a mirror knows, by folder.
    Mirror = 5,
    /// A mirror's state for sending its changes to the server.
    Pushing = 6,
    /// The requested fetches of a device, by file.
    Fetches = 7,
    /// Conflicts of which both sides were kept, by the node that was created on this device.
    Conflicts = 8,
    /// Rules of devices: by device id on a server, under a single key on a device.
    Rules = 9,
    /// The reasons for which nodes of a mirror lost their last name, by node id. Recorded only if the reason
    /// matters later.
    Removals = 10,
    /// Since when the contents of a deleted folder were to be restored, by folder, if that did not finish.
    Restores = 11,
    /// Contents of which a device has the chunks, by the digest of their heads:
    /// [`HeldContent`](super::HeldContent).
    Held = 12,
    /// The published items of a local folder, by folder and name, and by node.
    Published = 13,
    /// The BLAKE3 hashes of long contents, by the digest of their heads. All of them can be computed again.
    Hashes = 14,
    /// The files and folders that users have marked as favourites, by the name of the user and the node.
    Favourites = 15,
}

/// The records of a [`Catalog`](super::Catalog): raw ones, and versioned ones.
pub trait CatalogRecords {
    /// Returns a record.
    fn record(&self, table: RawTable, key: &[u8]) -> Result<Option<Vec<u8>>>;

    /// Returns up to `limit` records of a table, by key, after the key `after`. See also
    /// [`records`](super::records).
    fn records_page(&self, table: RawTable, after: Option<&[u8]>, limit: usize) -> Result<Vec<RawRecord>>;

    /// Returns a versioned record.
    fn stored(&self, table: RecordTable, key: &[u8]) -> Result<Option<VersionedRecord>>;

    /// Returns up to `limit` records of a scan, at most [`RECORDS_PAGE_MAX`](super::RECORDS_PAGE_MAX), in the
    /// order of the index. Each comes with its position, after which the next page begins. The scan has ended
    /// if a page is empty. A record is listed once for each of its keys in the index.
    fn stored_page(
        &self,
        scan: &RecordScan,
        after: Option<&RecordCursor>,
        limit: usize,
    ) -> Result<Vec<(RecordCursor, VersionedRecord)>>;
}
