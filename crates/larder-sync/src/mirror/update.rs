//! The data that a mirror stores from a server response.

use larder_device_proto::RemoteChange;
use larder_store::Op;
use larder_store::catalog::record_keys::mirror::CURSOR;
use larder_store::catalog::{Cursor, RawTable};

/// The server's state of some names and nodes, and the records that are stored with it.
pub(super) struct ServerUpdate {
    pub(super) changes: Vec<RemoteChange>,
    pub(super) records: Vec<Op>,
}

/// Returns the operation that records the position up to which the change feed was applied.
pub(super) fn cursor_record(cursor: Cursor) -> Op {
    Op::SetRecord {
        table: RawTable::Mirror,
        key: CURSOR.to_vec(),
        value: Some(cursor.0),
    }
}
