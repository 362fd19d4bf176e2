//! Tracks how much of a folder's contents the mirror knows. This is stored in the catalog as the
//! folder's coverage marker.

use super::keys;
use larder_core::{Error, Name, NodeId, Result};
use larder_store::catalog::{Op, RawTable};
use larder_store::kv_catalog::Txn;

const SOME_NAMES: &[u8] = b"n";
const ALL_NAMES: &[u8] = b"a";
const OUTDATED_NAMES: &[u8] = b"o";

/// The known part of a folder's contents.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum KnownEntries {
    /// Only names that were looked up one by one.
    Nothing,
    /// Every name up to this one.
    UpTo(Name),
    /// Every name.
    All,
    /// Every name, but the server may have changed some since. Trusted only while the server is
    /// unreachable.
    Outdated,
}

impl KnownEntries {
    pub(crate) fn covers(&self, name: &Name) -> bool {
        match self {
            KnownEntries::Nothing | KnownEntries::Outdated => false,
            KnownEntries::UpTo(last) => name <= last,
            KnownEntries::All => true,
        }
    }

    /// Returns the operation that stores this value for `folder`.
    pub(crate) fn record(&self, folder: NodeId) -> Op {
        Op::SetRecord {
            table: RawTable::Mirror,
            key: keys::node_record(folder),
            value: Some(self.encode()),
        }
    }

    fn encode(&self) -> Vec<u8> {
        match self {
            KnownEntries::Nothing => SOME_NAMES.to_vec(),
            KnownEntries::UpTo(last) => [b"u", last.as_bytes()].concat(),
            KnownEntries::All => ALL_NAMES.to_vec(),
            KnownEntries::Outdated => OUTDATED_NAMES.to_vec(),
        }
    }

    pub(crate) fn decode(bytes: Option<&[u8]>) -> Result<Self> {
        Ok(match bytes {
            None | Some(SOME_NAMES) => KnownEntries::Nothing,
            Some(ALL_NAMES) => KnownEntries::All,
            Some(OUTDATED_NAMES) => KnownEntries::Outdated,
            Some([b'u', name @ ..]) => KnownEntries::UpTo(Name::new(name)?),
            Some(_) => return Err(Error::corrupt("invalid folder coverage marker")),
        })
    }
}

/// Records that the server may have changed the names in a folder. A fully listed folder still
/// counts as known while the server is unreachable.
pub(super) fn mark_outdated(txn: &mut Txn<'_>, folder: NodeId) -> Result<()> {
    match txn
        .record(RawTable::Mirror, &keys::node_record(folder))?
        .as_deref()
    {
        Some(ALL_NAMES | OUTDATED_NAMES) => txn.apply(KnownEntries::Outdated.record(folder)),
        Some(_) => txn.apply(KnownEntries::Nothing.record(folder)),
        None => Ok(()),
    }
}

/// Records that a locally created folder has been merged into the server's `folder`. The local
/// folder was usable offline, so `folder` must be too. Unless it is fully listed, it becomes
/// `Outdated`, which counts as known while the server is unreachable.
pub(super) fn mark_merged(txn: &mut Txn<'_>, folder: NodeId) -> Result<()> {
    match txn
        .record(RawTable::Mirror, &keys::node_record(folder))?
        .as_deref()
    {
        Some(ALL_NAMES) => Ok(()),
        _ => txn.apply(KnownEntries::Outdated.record(folder)),
    }
}

/// Records that all names in a folder are known, because this device has just created it.
pub(super) fn mark_fully_known(txn: &mut Txn<'_>, folder: NodeId) -> Result<()> {
    txn.apply(KnownEntries::All.record(folder))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn marker_encoding_is_stable() {
        let name = Name::new("x").expect("the name is valid");
        let markers = [
            KnownEntries::Nothing,
            KnownEntries::UpTo(name),
            KnownEntries::All,
            KnownEntries::Outdated,
        ];
        assert_eq!(
            markers.map(|marker| marker.encode()).join(&b' '),
            b"n ux a o"
        );
    }
}
