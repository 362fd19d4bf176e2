//! The drives of the other projects of a server, which are opened beside that of the first one. `larder-team`
//! opens each of them only once. `SharedDriveState` lists what they share.

use super::file_counter::FileCounter;
use super::hashes::ContentHashes;
use super::quota::SharedQuota;
use super::shared_time::SharedTime;
use super::sorted::SortedFolders;
use super::{Drive, DriveSettings};
use crate::cache::Caches;
use crate::names::NameMemory;
use crate::{DriveParts, KeyedLocks};
use larder_core::Result;
use std::sync::Arc;

/// Settings of a project's drive.
#[derive(Clone)]
pub struct ProjectSettings {
    /// Retention of replaced and deleted versions, in nanoseconds.
    pub history_ns: i64,
    /// The quota that it shares with other projects.
    pub shared_quota: Option<Arc<dyn SharedQuota>>,
}

/// The state that the drives of all projects of a server share.
pub(super) struct SharedDriveState {
    pub(super) caches: Arc<Caches>,
    pub(super) copy_locks: Arc<KeyedLocks>,
    pub(super) known_time: Arc<SharedTime>,
    pub(super) file_counter: Arc<FileCounter>,
    pub(super) sorted: Arc<SortedFolders>,
    pub(super) hashes: Arc<ContentHashes>,
    pub(super) name_memory: Arc<NameMemory>,
}

impl Drive {
    /// Opens the drive of another project of the server whose first project this is. They share the cache of
    /// chunks, known time, the locks of large copies, the limits of sorted folders, the turns in which hashes
    /// are computed, and the memory for searches. Locks, files in use and subscribers belong to each project.
    /// So a project must have only one drive: a second one would not know its files in use.
    pub fn beside(&self, parts: DriveParts, settings: ProjectSettings) -> Result<Arc<Self>> {
        let ProjectSettings { history_ns, shared_quota } = settings;
        let shared = SharedDriveState {
            caches: self.caches.clone(),
            copy_locks: self.copy_locks.clone(),
            known_time: self.known_time.clone(),
            file_counter: self.file_counter.clone(),
            sorted: self.sorted.clone(),
            hashes: self.hashes.clone(),
            name_memory: self.names.memory().clone(),
        };
        let settings = DriveSettings { history_ns, ..self.settings.clone() };
        let drive = Self::of_project(parts, settings, shared)?;
        Ok(Arc::new(Self { shared_quota, ..drive }))
    }

    /// Returns true if `other` is a drive of the same project, perhaps filtered by rules.
    pub(super) fn is_same_project(&self, other: &Drive) -> bool {
        Arc::ptr_eq(&self.busy, &other.busy)
    }
}
