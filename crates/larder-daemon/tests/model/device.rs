//! What the projects of a laptop share: one store, one client and one group of mounts.
//!
//! These are the parts of the daemon's `Device`. That type itself cannot take part in a history,
//! because its threads sync whenever they like, on the system's clock.

use crate::clock::{self, random};
use crate::server::client;
use larder_client::{ApiClient, SharedConnections};
use larder_core::{ProjectNumber, Result};
use larder_drive::{Drive, DriveDeps, DriveSettings, MountGroup};
use larder_store::kv::{Kv, WriteBatch};
use larder_store::memory::{MemoryChunks, MemoryKv};
use larder_store::projects::Projects;
use larder_store::{KvCatalog, ProjectStore};
use std::sync::Arc;

/// What survives a crash.
#[derive(Default)]
pub struct Disk {
    index: Arc<MemoryKv>,
    pub chunks: Arc<MemoryChunks>,
}

impl Disk {
    /// Returns the disk as a kill leaves it. The index is copied, so that no destructor can save
    /// anything.
    pub fn after_crash(&self) -> Result<Self> {
        let pairs = self.index.scan(b"", None, usize::MAX)?;
        let edits = pairs.into_iter().map(|(key, value)| (key, Some(value)));
        let index = Arc::new(MemoryKv::default());
        index.apply(WriteBatch {
            edits: edits.collect(),
            changes: Vec::new(),
        })?;

        let chunks = self.chunks.clone();
        Ok(Self { index, chunks })
    }
}

pub struct Device {
    pub disk: Disk,
    pub projects: Projects<MemoryChunks>,
    /// The drive that holds the device's settings.
    pub own_drive: Arc<Drive>,
    pub mounts: MountGroup,
    pub connections: SharedConnections,
    pub client: ApiClient,
}

impl Device {
    pub fn open(disk: Disk, addresses: &[String], token: &str) -> Result<Self> {
        let catalog = Arc::new(KvCatalog::open(disk.index.clone(), clock::now(), (0, 0))?);
        let leases = disk.chunks.leases().clone();
        let projects = Projects::open_cache(catalog.clone(), disk.chunks.clone(), leases)?;
        let deps = DriveDeps {
            chunks: projects.chunks(ProjectNumber::HOME),
            catalog,
            clock: clock::shared(),
            random,
        };
        let own_drive = Drive::open(deps, DriveSettings::default())?;

        let client = client(&addresses[0], token)?;
        client.set_addresses(addresses);
        Ok(Self {
            disk,
            projects,
            mounts: MountGroup::new(&own_drive),
            own_drive,
            connections: SharedConnections::default(),
            client,
        })
    }
}
