//! Records the moves that a device makes only to keep excluded items at their paths.
//!
//! A move wins over a deletion, but the user has never seen these items. For example, the laptop
//! excludes `a/b`, and runs `rm -r a; mkdir a` offline, which [carries](super::folder_move) `b` into
//! the new folder. If the phone has deleted `b` meanwhile, `b` stays deleted.
//!
//! The records are in [`RawTable::Rules`]. A key has the ids of the item and of its new folder,
//! and the value is its name.

use larder_core::{Location, NodeId, Result};
use larder_store::catalog::{RawTable, records};
use larder_store::{Catalog, Op};

/// The start of each key. It sorts before the other keys in a device's table.
const KEY_PREFIX: &[u8] = b"carried/";

fn key(node: NodeId, folder: NodeId) -> Vec<u8> {
    [KEY_PREFIX, &node.0.to_be_bytes(), &folder.0.to_be_bytes()].concat()
}

/// Returns the operation that records that `node` is carried to a location.
pub(super) fn record_op(node: NodeId, (folder, name): &Location) -> Op {
    Op::SetRecord {
        table: RawTable::Rules,
        key: key(node, *folder),
        value: Some(name.as_bytes().to_vec()),
    }
}

/// Returns true if the device has moved `node` to the location `to` while the node was excluded.
///
/// # Errors
/// Errors from the index.
pub fn was_carried(catalog: &dyn Catalog, node: NodeId, to: &Location) -> Result<bool> {
    let (folder, name) = to;
    let record = catalog.record(RawTable::Rules, &key(node, *folder))?;
    Ok(record.as_deref() == Some(name.as_bytes()))
}

/// Returns the operations that drop the records of the moves that have left the outbox.
pub(super) fn cleanup_ops(catalog: &dyn Catalog) -> Result<Vec<Op>> {
    let mut ops = Vec::new();
    for record in records(catalog, RawTable::Rules) {
        let (key, _) = record?;
        let Some(&id) = key.strip_prefix(KEY_PREFIX).and_then(<[u8]>::first_chunk) else {
            continue;
        };
        if let Some(outbox) = catalog.outbox()
            && !outbox.is_queued(NodeId(u64::from_be_bytes(id)))?
        {
            let (table, value) = (RawTable::Rules, None);
            ops.push(Op::SetRecord { table, key, value });
        }
    }
    Ok(ops)
}
