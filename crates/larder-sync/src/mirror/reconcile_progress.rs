//! The progress of a comparison between a mirror and its server.

use crate::outbox::{ReconcileMarker, keys};
use larder_core::{NodeId, Result};
use larder_store::Op;
use larder_store::catalog::{Catalog, RawTable};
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
    pub(super) fn unfinished(catalog: &dyn Catalog) -> Result<Option<Self>> {
        keys::from_json(catalog.record(RawTable::Pushing, keys::COMPARISON)?)
    }

    /// Returns the operation that records the progress; `None` ends the comparison.
    pub(super) fn record(round: Option<&Self>) -> Op {
        Op::SetRecord {
            table: RawTable::Pushing,
            key: keys::COMPARISON.to_vec(),
            value: round.map(keys::to_json),
        }
    }
}
