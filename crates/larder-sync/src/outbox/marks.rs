//! Facts that a mirror keeps beside a node. A mark is forgotten together with its node.

use super::keys;
use larder_core::{NodeId, Result};
use larder_store::Catalog;
use larder_store::catalog::RawTable;
use larder_store::kv_catalog::Txn;

/// A fact about a node. The value is the last byte of the mark's key.
#[derive(Clone, Copy)]
#[repr(u8)]
pub(crate) enum Mark {
    /// The server may lack some of the file's content, because a device hosts it.
    Hosted = b'h',
    /// The server cannot restore this deleted node.
    Purged = b'p',
}

impl Mark {
    const ALL: [Self; 2] = [Self::Hosted, Self::Purged];

    /// Returns true if `node` has this mark.
    pub(crate) fn is_set(self, catalog: &dyn Catalog, node: NodeId) -> Result<bool> {
        let record = catalog.record(RawTable::Removals, &self.key(node))?;
        Ok(record.is_some())
    }

    /// Sets or clears this mark on `node`.
    pub(crate) fn set(self, txn: &mut Txn<'_>, node: NodeId, is_set: bool) -> Result<()> {
        let key = self.key(node);
        if is_set {
            txn.set_record(RawTable::Removals, &key, Some(Vec::new()))
        } else if txn.record(RawTable::Removals, &key)?.is_some() {
            txn.set_record(RawTable::Removals, &key, None)
        } else {
            Ok(())
        }
    }

    /// Sets this mark on `copy` if `original` has it.
    pub(super) fn copy(self, txn: &mut Txn<'_>, original: NodeId, copy: NodeId) -> Result<()> {
        let record = txn.record(RawTable::Removals, &self.key(original))?;
        self.set(txn, copy, record.is_some())
    }

    fn key(self, node: NodeId) -> Vec<u8> {
        [&keys::node_record(node)[..], &[self as u8]].concat()
    }
}

/// Clears all marks of `node`.
pub(super) fn forget(txn: &mut Txn<'_>, node: NodeId) -> Result<()> {
    for mark in Mark::ALL {
        mark.set(txn, node, false)?;
    }
    Ok(())
}
