//! What the projects of a laptop share: one store, one client and one group of mounts.
//!
//! These are the parts of the daemon's `Device`. That type itself cannot take part in a history,
//! because its threads sync whenever they like, on the system's clock.

use crate::clock;
use crate::disk::{copy_directory, open_store};
use crate::operation::User;
use crate::server::client;
use crate::tree::Content;
use larder_client::{ApiClient, SharedConnections};
use larder_core::Result;
use larder_drive::MountGroup;
use larder_drive::maintenance::Maintenance;
use larder_store::capacity::CapacityStore;
use larder_store::{Capacity, ChunkStore, workers};
use larder_sync::{CachedProject, Evictor, evictor};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

pub struct Device {
    pub mounts: MountGroup,
    /// The store, and the drive that holds the device's settings.
    pub cache: Maintenance,
    pub connections: SharedConnections,
    pub client: ApiClient,
    data: PathBuf,
}

/// Waits until all background threads have nothing left to do.
pub fn wait_for_workers() -> Result<()> {
    workers::wait_until_idle(Instant::now() + Duration::from_secs(120))
}

impl Device {
    pub fn open(user: User, data: PathBuf, addresses: &[String], token: &str) -> Result<Self> {
        let cache = open_store(&data, evictor::log_settings(0), clock::of_device(user))?;
        let client = client(&addresses[0], token)?;
        client.set_addresses(addresses);
        Ok(Self {
            mounts: MountGroup::new(&cache.drive),
            cache,
            connections: SharedConnections::default(),
            client,
            data,
        })
    }

    /// Returns the data directory as a kill leaves it. The directory is a copy, so that no
    /// destructor can save anything.
    pub fn data_after_crash(&self) -> Result<PathBuf> {
        wait_for_workers()?;
        let copy = self.data.with_added_extension("new");
        copy_directory(&self.data, &copy)?;
        Ok(copy)
    }

    pub fn is_cached(&self, content: Content) -> bool {
        self.cache.store.get(&content.chunk()).is_ok()
    }

    /// Runs the evictor once, with a limit that the cache has just exceeded. The log is so short
    /// that the evictor drops everything that it may.
    pub fn evict(&self, projects: Vec<CachedProject>) -> Result<()> {
        let store = &self.cache.store;
        let capacity = Arc::new(Capacity::new(store.log_bytes()? - 1));
        // Storing a fetch requests the eviction.
        CapacityStore::for_fetches(store.clone(), capacity.clone()).put_all(&store.lease(), &[])?;

        let projects = Box::new(move || Ok(projects.clone()));
        let _evictor = Evictor::start(capacity, &self.cache, projects)?;
        wait_for_workers()
    }
}
