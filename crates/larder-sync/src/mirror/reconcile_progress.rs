//! The persisted progress of reconciling a mirror with its server.

use crate::outbox::keys;
use larder_core::{NodeId, Result};
use larder_store::Op;
use larder_store::catalog::{Catalog, RawTable};
use serde::{Deserialize, Serialize};
use std::collections::VecDeque;

/// The progress of a reconciliation, stored as JSON.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct ReconcileProgress {
    /// The server's feed position when the comparison started, from which the mirror continues
    /// to follow the feed.
    pub(super) cursor: Option<Vec<u8>>,
    /// The feed position after the newest changes that had been acknowledged when the comparison
    /// started. Only set along with `cursor`.
    pub(super) acknowledged: Option<Vec<u8>>,
    /// The folder that was compared last.
    pub(super) folder: Option<u64>,
    /// The last name compared in that folder, or `None` if the folder is complete.
    #[serde(rename = "after")]
    pub(super) last_name: Option<Vec<u8>>,
}

/// The folders that the current comparison still has to cover, or `None` until they are loaded.
pub(super) type PendingFolders = Option<VecDeque<NodeId>>;

impl ReconcileProgress {
    /// Loads the unfinished comparison, if there is one.
    pub(super) fn load(catalog: &dyn Catalog) -> Result<Option<Self>> {
        keys::from_json(catalog.record(RawTable::PushState, keys::RECONCILE_PROGRESS)?)
    }

    /// Returns the operation that records the progress; `None` ends the comparison.
    pub(super) fn record(progress: Option<&Self>) -> Op {
        Op::SetRecord {
            table: RawTable::PushState,
            key: keys::RECONCILE_PROGRESS.to_vec(),
            value: progress.map(keys::to_json),
        }
    }
}
