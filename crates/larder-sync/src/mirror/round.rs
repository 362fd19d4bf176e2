//! The progress of a comparison between a mirror and its server.

use larder_core::{Error, NodeId, Result};
use larder_store::Op;
use larder_store::catalog::record_keys::pushing;
use larder_store::catalog::{Catalog, RawTable, ReconcileMarker};
use serde::{Deserialize, Serialize};
use std::collections::VecDeque;

/// The progress of a comparison. Its record is JSON.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct ComparisonProgress {
    /// The doubt that ends with this comparison; `None` if the server had not received all changes that it
    /// depends on.
    pub(super) doubt: Option<ReconcileMarker>,
    /// The position of the feed at the start, if the feed is to be followed from there.
    pub(super) cursor: Option<Vec<u8>>,
    /// The position behind the newest acknowledged changes at the start, with `cursor`.
    pub(super) acknowledged: Option<Vec<u8>>,
    /// The folder that was compared last.
    pub(super) folder: Option<u64>,
    /// The last name in it that was compared; `None` if the folder is complete.
    pub(super) after: Option<Vec<u8>>,
}

/// The folders that the present comparison still has to cover; `None` until they are looked up.
pub(super) type PendingFolders = Option<VecDeque<NodeId>>;

impl ComparisonProgress {
    /// Returns the comparison that was not finished.
    ///
    /// # Errors
    /// Errors from the index; `Corrupt` for an invalid record.
    pub(super) fn unfinished(catalog: &dyn Catalog) -> Result<Option<Self>> {
        let record = catalog.record(RawTable::Pushing, pushing::COMPARISON)?;
        let round = record.as_deref().map(|json| serde_json::from_slice(json)).transpose();
        round.map_err(|e| Error::corrupt("invalid record of a comparison").with_source(e))
    }

    /// Returns the operation that records the progress; `None` ends the comparison.
    pub(super) fn record(round: Option<&Self>) -> Op {
        let value = round.map(|round| serde_json::to_vec(round).expect("plain values always serialize"));
        Op::SetRecord { table: RawTable::Pushing, key: pushing::COMPARISON.to_vec(), value }
    }
}
