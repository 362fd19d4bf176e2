//! Joins the lease of an owner and its store for the gate that all answers pass.

use larder_core::Result;
use larder_engines::postgres::Ownership;
use larder_http::lease_gate::Lease;
use larder_store::log::LogStore;
use std::sync::Arc;
use std::time::Duration;

/// A store whose tail is in the database.
pub struct OwnedStore {
    pub store: Arc<LogStore>,
    pub ownership: Arc<Ownership>,
}

impl Lease for OwnedStore {
    fn left(&self) -> Duration {
        self.ownership.lease_left()
    }

    fn is_stored(&self) -> bool {
        self.store.is_stored()
    }

    fn wait_stored(&self) -> Result<()> {
        self.store.wait_stored()
    }
}
