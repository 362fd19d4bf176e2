//! What the projects of a laptop share: one store, one client and one group of mounts.
//!
//! These are the parts of the daemon's `Device`. That type itself cannot take part in a history,
//! because its threads sync whenever they like, on the system's clock.

use crate::clock;
use crate::disk::{LaptopDisk, open_store};
use crate::operation::User;
use crate::server::client;
use crate::tree::Content;
use larder_client::{ApiClient, SharedConnections};
use larder_core::{Result, existing};
use larder_drive::MountGroup;
use larder_drive::maintenance::Maintenance;
use larder_store::capacity::CapacityStore;
use larder_store::{Capacity, ChunkStore, workers};
use larder_sync::{CachedProject, Evictor, Siblings, evictor};
use std::sync::Arc;
use std::time::{Duration, Instant};

pub struct Device {
    pub mounts: MountGroup,
    pub mirrors: Siblings,
    /// The store, and the drive that holds the device's settings.
    pub cache: Maintenance,
    pub connections: SharedConnections,
    pub client: ApiClient,
    pub disk: Arc<LaptopDisk>,
}

/// Waits until all background threads have nothing left to do.
pub fn wait_for_workers() -> Result<()> {
    workers::wait_until_idle(Instant::now() + Duration::from_secs(120))
}

/// Keeps the pinners and the queues of their fetches from running in the middle of a step, at a
/// moment that the history does not control. [`workers::release_all`] lets them continue.
pub fn hold_pinners() -> Result<()> {
    for name in ["larder-pin", "larder-fetch-feed"] {
        // No such worker exists before the first pin.
        existing(workers::hold(
            name,
            Instant::now() + Duration::from_secs(120),
        ))?;
    }
    Ok(())
}

impl Device {
    pub fn open(user: User, disk: LaptopDisk, addresses: &[String], token: &str) -> Result<Self> {
        let disk = Arc::new(disk);
        let cache = open_store(
            &disk.data,
            evictor::log_settings(0),
            clock::of_device(user),
            Some(disk.clone()),
        )?;
        let client = client(&addresses[0], token)?;
        client.set_addresses(addresses);
        Ok(Self {
            mounts: MountGroup::new(&cache.drive),
            mirrors: Siblings::default(),
            cache,
            connections: SharedConnections::default(),
            client,
            disk,
        })
    }

    /// Returns the disk as a kill leaves it. The data directory is a copy, so that no
    /// destructor can save anything.
    pub fn disk_after_crash(&self) -> Result<LaptopDisk> {
        wait_for_workers()?;
        self.disk.copy()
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

        if store.available_bytes()? == Some(0) {
            capacity.request_space(1);
        }

        let _evictor = self.start_evictor(capacity, projects)?;
        wait_for_workers()
    }

    pub fn start_evictor(
        &self,
        capacity: Arc<Capacity>,
        projects: Vec<CachedProject>,
    ) -> Result<Evictor> {
        Evictor::start(
            capacity,
            &self.cache,
            Box::new(move || Ok(projects.clone())),
        )
    }

    /// Returns the store for fetches. It stops at the floor without waiting for an eviction, which
    /// only runs between steps.
    pub fn fetch_store(&self) -> CapacityStore {
        let capacity = Arc::new(Capacity::new(u64::MAX));
        capacity.shut_down();
        CapacityStore::for_fetches(self.cache.store.clone(), capacity)
    }
}
