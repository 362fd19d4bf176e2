//! What the program provides to a copy, and what it learns about it.

use crate::log::copied::local::{self, LocalState};
use crate::log::copied::{CopiedLog, Objects, SealedObjects, Traffic};
use crate::log::disk::Disk;
use crate::log::format::superblock::Version;
use crate::log::settings::LogParts;
use larder_core::{DAY_NS, Result, SECOND_NS, Timestamp};
use std::sync::Arc;

/// The place of a copy, and the dependencies that the program provides to it.
#[derive(Clone)]
pub struct CopyParts {
    /// The store of its objects. No other copy may be in it.
    pub objects: Arc<dyn Objects>,
    /// The key with which all objects are sealed.
    pub key: [u8; 32],
    /// The name of this machine, which a former owner shows.
    pub host: String,
    /// Returns the time of day.
    pub now: Arc<dyn Fn() -> Timestamp + Send + Sync>,
    /// What a user can change.
    pub settings: CopySettings,
}

/// The settings of a copy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CopySettings {
    /// The time within which a change is sent, in nanoseconds.
    pub lag_ns: i64,
    /// The time for which earlier states stay in the copy, in nanoseconds.
    pub keep_ns: i64,
    /// The size of the drive in bytes: the most that the log may take.
    pub drive_bytes: u64,
    /// The bytes that the log should take on the disk. Without it, only a full disk causes eviction.
    pub local_bytes: Option<u64>,
    /// Names of small files in the data directory that belong to the copy if they exist, without folders.
    pub files: Vec<String>,
}

impl Default for CopySettings {
    fn default() -> Self {
        Self {
            lag_ns: 60 * SECOND_NS,
            keep_ns: 30 * DAY_NS,
            drive_bytes: 100 << 40,
            local_bytes: None,
            files: Vec::new(),
        }
    }
}

/// What a data directory is to its copy.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum CopyRole {
    /// The object store was not reached since the start.
    #[default]
    Unknown,
    /// It continues the copy.
    Owner,
    /// Another server continues the copy. This one sends nothing more.
    Replaced {
        /// The name of its machine.
        host: String,
    },
    /// It only shows the copy, or has left it.
    Detached,
}

/// The condition of a copy.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CopyStatus {
    /// What this data directory is to it.
    pub role: CopyRole,
    /// The generation of the last state that this data directory knows.
    pub generation: u32,
    /// True if the drive can be restored from it.
    pub is_complete: bool,
    /// The time since the copy last had everything, in nanoseconds.
    pub late_ns: i64,
    /// Bytes of the log that only this machine has, and the tail.
    pub unsent_bytes: u64,
    /// Bytes of the objects that the newest state needs.
    pub copied_bytes: u64,
    /// Bytes of the objects that only earlier states need, without these states themselves.
    pub kept_bytes: u64,
    /// Bytes that the log occupies on the disk.
    pub local_bytes: u64,
    /// The time of the oldest state.
    pub oldest: Option<Timestamp>,
    /// Why the last attempt to send failed.
    pub error: Option<String>,
    /// The requests since the start.
    pub traffic: Traffic,
    /// Bytes that eviction has freed since the start.
    pub evicted_bytes: u64,
    /// Number of evicted chunks that were fetched since the start.
    pub fetched_chunks: u64,
    /// Number of damaged records that were fetched since the start.
    pub repaired_chunks: u64,
}

impl CopyParts {
    pub(super) fn sealed_objects(&self, parts: &LogParts) -> SealedObjects {
        SealedObjects::new(self.objects.clone(), &self.key, parts.random)
    }

    /// Reads what `disk` knows of this copy. Writes nothing.
    ///
    /// # Errors
    /// `Corrupt` if that is damaged or lost.
    pub(super) fn copied_log(&self, disk: &Disk, parts: &LogParts) -> Result<CopiedLog> {
        let found = LocalState::load(disk)?;
        if found.is_none() && disk.superblock()?.is_some_and(|block| block.version == Version::Four) {
            return Err(local::unusable("missing"));
        }
        let local = found.unwrap_or_else(|| LocalState::new(parts.random));
        Ok(CopiedLog::new(self.sealed_objects(parts), disk.clone(), local))
    }
}
