//! The configuration and status of a backup.

use crate::log::backup_format::local::{self, LocalState};
use crate::log::backup_format::{
    EncryptedObjects, ObjectStore, RemoteLog, StoreSpace, TrafficStats,
};
use crate::log::disk::Disk;
use crate::log::format::superblock::Version;
use crate::log::settings::LogDeps;
use larder_core::{DAY_NS, Result, SECOND_NS, Timestamp};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// The location of a backup, and the dependencies that the application provides for it.
#[derive(Clone)]
pub struct BackupDeps {
    /// The object store, which must not contain any other backup.
    pub objects: Arc<dyn ObjectStore>,
    /// The key that encrypts all objects.
    pub key: [u8; 32],
    /// This machine's name. If this server takes over the backup, the former primary displays the
    /// name to tell the user which server replaced it.
    pub host: String,
    /// Returns the wall clock time.
    pub now: Arc<dyn Fn() -> Timestamp + Send + Sync>,
    /// The user-configurable settings.
    pub settings: BackupSettings,
}

/// The current time according to a clock that is protected against jumps.
#[derive(Clone, Copy, Debug)]
pub struct TrustedTime {
    /// The time that has certainly been reached. Restore points expire by this time.
    pub earliest: Timestamp,
    /// The latest time that it may be. Retention periods start at this time.
    pub latest: Timestamp,
}

/// The settings of a backup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackupSettings {
    /// The backup interval: the time within which a change is uploaded, in nanoseconds.
    pub interval_ns: i64,
    /// The backup retention: how long earlier restore points are kept, in nanoseconds.
    pub retention_ns: i64,
    /// The capacity of the drive in bytes, which is the maximum size of the log. If `None`, it is
    /// derived from the size of the disk when the store is opened.
    pub drive_bytes: Option<u64>,
    /// Whether data may be offloaded. If false, the capacity of the drive is that of its disk.
    pub offloads: bool,
    /// The target for the log's local disk usage in bytes. If `None`, data is offloaded only when
    /// the disk is nearly full.
    pub local_bytes: Option<u64>,
    /// If uploads fail and less than this share of the disk is free (10 %), garbage collection also
    /// compacts the segments that are not backed up yet. The backup then stores no restore point
    /// until it has caught up. This does not apply to a drive that offloads.
    pub low_space_percent: u64,
    /// The names of small files directly in the data directory that are backed up too, if they
    /// exist.
    pub files: Vec<String>,
    /// The limits for uploads that bypass a WAL tail.
    pub bypass: BypassSettings,
}

/// The limits within which large uploads go straight to the backup, instead of through the WAL
/// tail.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BypassSettings {
    /// Writers wait once this many bytes are in neither the backup nor the WAL tail (64 MiB). A
    /// commit may have to wait for that many bytes.
    pub window_bytes: u64,
    /// How long writers wait for the backup to advance before they use the WAL tail again (2 s).
    pub timeout: Duration,
}

impl BypassSettings {
    /// Returns the number of bytes without a commit that counts as a large upload.
    pub(super) fn large_bytes(self) -> u64 {
        self.window_bytes / 8
    }

    /// Returns the number of chunk bytes after which a writer syncs, unless it bypasses the WAL
    /// tail.
    pub(super) fn sync_interval_bytes(self) -> u64 {
        self.window_bytes / 32
    }
}

impl Default for BypassSettings {
    fn default() -> Self {
        Self {
            window_bytes: 64 << 20,
            timeout: Duration::from_secs(2),
        }
    }
}

impl Default for BackupSettings {
    fn default() -> Self {
        Self {
            interval_ns: 60 * SECOND_NS,
            retention_ns: 30 * DAY_NS,
            drive_bytes: None,
            offloads: true,
            local_bytes: None,
            low_space_percent: 10,
            files: Vec::new(),
            bypass: BypassSettings::default(),
        }
    }
}

/// The data that may be given up in order to end a backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AcceptedLoss {
    /// No data may be lost.
    Nothing,
    /// The data in objects that are missing or damaged.
    LostObjects,
    /// All offloaded data. The object store is not contacted.
    AllOffloaded,
}

/// A data directory's role with respect to its backup.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum BackupRole {
    /// The object store has not been reached since startup.
    #[default]
    Unknown,
    /// This directory writes the backup.
    Primary,
    /// Another server has taken over the backup, and this one no longer uploads.
    Replaced {
        /// The other server's host name.
        host: String,
    },
    /// This directory only reads from the backup, or has detached from it.
    Detached,
}

/// The status of a backup.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BackupStatus {
    /// This data directory's role.
    pub role: BackupRole,
    /// The epoch of the last backup manifest known to this data directory.
    pub epoch: u32,
    /// True if the drive can be restored from the backup.
    pub is_complete: bool,
    /// The time since the backup was last up to date, in nanoseconds.
    pub lag_ns: i64,
    /// The number of log bytes not yet in the backup. They exist only on this machine and in the
    /// WAL tail, if any.
    pub unsent_bytes: u64,
    /// The total size of the objects that the newest backup manifest references.
    pub current_bytes: u64,
    /// The total size of the objects needed only by earlier restore points, including their
    /// manifests.
    pub retained_bytes: u64,
    /// Bytes that the log occupies on the disk.
    pub local_bytes: u64,
    /// The room in the object store when it was last reached, if it has a limit.
    pub space: Option<StoreSpace>,
    /// The time of the oldest restore point.
    pub oldest_restore_point: Option<Timestamp>,
    /// The error from the last upload attempt, if it failed.
    pub error: Option<String>,
    /// The objects that were found missing or damaged, and have not been repaired.
    pub lost_objects: BTreeSet<String>,
    /// True if some chunks are quarantined, because neither the disk nor the backup has them
    /// intact.
    pub has_lost_chunks: bool,
    /// Request counters since startup.
    pub traffic: TrafficStats,
    /// The number of bytes freed by offloading since startup.
    pub offloaded_bytes: u64,
    /// The number of offloaded chunks fetched since startup.
    pub fetched_chunks: u64,
    /// The number of damaged records fetched from the backup since startup.
    pub repaired_chunks: u64,
}

impl BackupDeps {
    pub(super) fn encrypted_objects(&self, deps: &LogDeps) -> EncryptedObjects {
        EncryptedObjects::new(self.objects.clone(), &self.key, deps.random)
    }

    /// Loads the local backup state from `disk` without writing anything.
    ///
    /// # Errors
    /// `Corrupt` if the state file is damaged or has been lost.
    pub(super) fn remote_log(&self, disk: &Disk, deps: &LogDeps) -> Result<RemoteLog> {
        let loaded = LocalState::load(disk)?;
        // A version 4 superblock marks a store that cannot be used without its backup state.
        if loaded.is_none()
            && disk
                .superblock()?
                .is_some_and(|block| block.version == Version::Four)
        {
            return Err(local::unusable_error("missing"));
        }
        let local = loaded.unwrap_or_else(|| LocalState::new(deps.random));
        Ok(RemoteLog::new(
            self.encrypted_objects(deps),
            disk.clone(),
            local,
        ))
    }
}
