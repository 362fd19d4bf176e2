//! Combines the primary's lease and its store into the `Lease` that is checked before every
//! response is sent.

use larder_backends::postgres::PrimaryLease;
use larder_core::Result;
use larder_server::lease_gate::Lease;
use larder_store::log::LogStore;
use std::sync::Arc;
use std::time::Duration;

/// A store whose WAL tail is kept in the cluster's database.
pub struct PrimaryStore {
    pub store: Arc<LogStore>,
    pub primary_lease: Arc<PrimaryLease>,
}

impl Lease for PrimaryStore {
    fn remaining(&self) -> Duration {
        self.primary_lease.remaining()
    }

    fn is_stored(&self) -> bool {
        self.store.is_replicated()
    }

    fn wait_stored(&self) -> Result<()> {
        self.store.wait_replicated()
    }
}
