//! The status of a backup, for `larder backup status`, `doctor` and the server's health check. It
//! contains no secrets.

use super::copy::BackupCopy;
use crate::config::backup_record::{DriveBackup, key_file};
use crate::drive::open_drive::OpenDrive;
use larder_core::SECOND_NS;
use larder_store::log::backup::BackupRole;
use larder_system::time::rfc3339;
use serde::{Deserialize, Serialize};
use std::path::Path;

/// A backup counts as late once its oldest unsent byte has waited this many seconds beyond the
/// backup interval. A large upload or a brief outage takes less than that.
const LATE_THRESHOLD_S: u64 = 300;
/// List price per GiB-month, in US dollars. Source: Amazon S3 Standard in us-east-1.
pub const USD_PER_GIB_MONTH: f64 = 0.023;
/// List price per thousand PUT requests, in US dollars, from the same source as
/// [`USD_PER_GIB_MONTH`].
pub const USD_PER_THOUSAND_PUTS: f64 = 0.005;
/// The request cost of one backup interval, expressed as a number of PUTs. Backing up a small
/// change takes one PUT and three reads, and a read costs a twelfth as much as a PUT. Some changes
/// also upload a full backup manifest.
const PUTS_PER_INTERVAL: f64 = 1.3;
/// Offloading keeps more than this many bytes free. On a small disk, it keeps more than a tenth of
/// the disk free instead.
const MIN_FREE_BYTES: u64 = 512 << 20;
/// A backup needs room to grow by its size divided by this.
const GROWTH_DIVISOR: u64 = 10;
/// A small backup needs at least this much room, or a tenth of a small disk.
const MIN_BACKUP_ROOM_BYTES: u64 = 1 << 30;
/// Seconds in a month.
const MONTH_S: f64 = 30.0 * 86_400.0;

/// The status of a backup.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct BackupResponse {
    /// The S3 URL or absolute path of the backup.
    pub url: String,
    /// Path of the key file.
    pub key_file: String,
    /// This server's role with respect to the backup.
    pub role: Role,
    /// The host that has taken over the drive, if this server was replaced.
    pub replaced_by: Option<String>,
    /// For a point-in-time view, the time that it shows.
    pub view_of: Option<String>,
    /// The backup's epoch, which increases whenever another server takes over the drive.
    pub epoch: u32,
    /// True if the drive can be restored from the backup.
    pub is_complete: bool,
    /// True while data is being copied back to the local disk, after a restore or a failover, or
    /// after offloading was turned off.
    pub is_fetching: bool,
    /// The backup interval, in seconds.
    pub interval_s: u64,
    /// Age of the oldest byte that is not yet backed up, in seconds.
    pub lag_s: u64,
    /// Bytes that are not yet backed up.
    pub unsent_bytes: u64,
    /// Bytes in the bucket that the current drive needs.
    pub current_bytes: u64,
    /// Bytes in the bucket that only older restore points need.
    pub kept_bytes: u64,
    /// Bytes that the log occupies on the local disk.
    pub local_bytes: u64,
    /// Bytes of the log that are only in the backup.
    pub offloaded_bytes: u64,
    /// Bytes that were free on the backup's disk when it was last reached. `None` for a bucket.
    pub free_bytes: Option<u64>,
    /// The size of the backup's disk in bytes. `None` for a bucket.
    pub disk_bytes: Option<u64>,
    /// How a restart at the same place would fit. Only `larder backup status` estimates this, and
    /// only if the backup's disk is nearly full.
    pub restart_space: Option<RestartSpace>,
    /// The copies of the backup. Only `larder backup status` lists them.
    pub copies: Vec<BackupCopy>,
    /// The oldest restore point available to `--at`.
    pub oldest: Option<String>,
    /// The error from the last backup attempt, if it failed.
    pub error: Option<String>,
    /// Why the last restore drill has failed, until that is resolved.
    pub drill_error: Option<String>,
    /// The number of objects that were found missing or damaged, and have not been repaired.
    pub lost_objects: u64,
    /// True if some files are intact neither on the disk nor in the backup.
    pub has_damaged_files: bool,
    /// Estimated monthly storage cost, at [`USD_PER_GIB_MONTH`]. `None` for a directory.
    pub storage_usd: Option<f64>,
    /// Estimated monthly request cost if there are small changes around the clock, at
    /// [`USD_PER_THOUSAND_PUTS`]. `None` for a directory.
    pub requests_usd: Option<f64>,
}

/// The space for a new backup in place of the current one.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct RestartSpace {
    /// The estimated size of the new backup, in bytes.
    pub needed_bytes: u64,
    /// The bytes that would be free once the current backup is erased.
    pub room_bytes: u64,
}

/// A server's role with respect to its backup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Role {
    /// The server has not reached the bucket since it opened the drive.
    #[default]
    Unknown,
    /// The server is the primary, and backs up its changes.
    Primary,
    /// Another server has taken over the drive.
    Replaced,
    /// The server shows a point-in-time view.
    View,
}

impl BackupResponse {
    /// Returns the status of a drive's backup, if it has one. Does not access the network.
    pub fn read(opened: &OpenDrive) -> Option<Self> {
        let (backup, drive_backup) = opened.backup()?;
        let DriveBackup { record, deps, .. } = &*drive_backup;
        let status = backup.status();
        let interval_s = (deps.settings.interval_ns / SECOND_NS).max(1) as u64;
        let (role, replaced_by) = match status.role {
            BackupRole::Unknown => (Role::Unknown, None),
            BackupRole::Primary => (Role::Primary, None),
            BackupRole::Replaced { host } => (Role::Replaced, Some(host)),
            BackupRole::Detached => (Role::View, None),
        };

        let stored_gib = (status.current_bytes + status.retained_bytes) as f64 / f64::from(1 << 30);
        let puts_per_month = MONTH_S / interval_s as f64 * PUTS_PER_INTERVAL;
        let is_billed = record.credentials.is_some();

        // A lost chunk that no file uses is only waiting for the next garbage collection.
        let has_damaged_files = status.has_lost_chunks
            && !matches!(opened.damaged_files(), Ok(Some(files)) if files.is_empty());

        let health = opened.health_record().ok();
        let failed_drill = health.and_then(|record| record.refresh().failed_drill);

        Some(Self {
            url: record.url.clone(),
            key_file: key_file(opened.data()).display().to_string(),
            role,
            replaced_by,
            view_of: record.view.as_ref().map(|view| view.as_of.clone()),
            epoch: status.epoch,
            is_complete: status.is_complete,
            is_fetching: backup.needs_fetch_back(),
            interval_s,
            lag_s: (status.lag_ns / SECOND_NS).max(0) as u64,
            unsent_bytes: status.unsent_bytes,
            current_bytes: status.current_bytes,
            kept_bytes: status.retained_bytes,
            local_bytes: status.local_bytes,
            offloaded_bytes: opened.store.offloaded_bytes().unwrap_or(0),
            free_bytes: status.space.map(|space| space.free_bytes),
            disk_bytes: status.space.map(|space| space.size_bytes),
            restart_space: None,
            copies: Vec::new(),
            oldest: status.oldest_restore_point.map(rfc3339),
            error: status.error,
            drill_error: failed_drill.map(|failure| failure.error),
            lost_objects: status.lost_objects.len() as u64,
            has_damaged_files,
            storage_usd: is_billed.then_some(stored_gib * USD_PER_GIB_MONTH),
            requests_usd: is_billed.then_some(puts_per_month * USD_PER_THOUSAND_PUTS / 1000.0),
        })
    }

    /// Returns true if changes have been waiting much longer than the backup interval.
    pub fn is_late(&self) -> bool {
        matches!(self.role, Role::Unknown | Role::Primary)
            && self.lag_s > self.interval_s + LATE_THRESHOLD_S
    }

    /// Returns true if uploads are failing or late.
    pub fn is_behind(&self) -> bool {
        self.error.is_some() || self.is_late()
    }

    /// Returns true if the backup is known to lack data that was uploaded to it.
    pub fn is_damaged(&self) -> bool {
        self.lost_objects > 0 || self.has_damaged_files
    }

    /// Returns true if the backup's disk is full, or will be once the backup has grown a little.
    pub fn is_low_on_space(&self) -> bool {
        let (Some(free_bytes), Some(disk_bytes)) = (self.free_bytes, self.disk_bytes) else {
            return false;
        };
        free_bytes < self.unsent_bytes + growth_bytes(self.current_bytes, disk_bytes)
    }

    /// Returns true if a restart at the same place would end [`Self::is_low_on_space`].
    pub fn restart_makes_room(&self) -> bool {
        let (Some(space), Some(disk_bytes)) = (self.restart_space, self.disk_bytes) else {
            return false;
        };
        space.room_bytes >= space.needed_bytes + growth_bytes(space.needed_bytes, disk_bytes)
    }

    /// Returns true if the backup has every change, and no sign that it could not be restored.
    pub fn is_up_to_date(&self) -> bool {
        self.role == Role::Primary
            && self.is_complete
            && self.unsent_bytes == 0
            && self.error.is_none()
            && self.drill_error.is_none()
            && !self.is_damaged()
    }

    /// Returns true if the backup is healthy and needs no attention from an admin.
    pub fn is_healthy(&self) -> bool {
        self.role != Role::Replaced
            && !self.is_behind()
            && self.drill_error.is_none()
            && !self.is_damaged()
            && !self.is_low_on_space()
    }
}

/// Returns how many bytes should stay free for a backup to grow.
fn growth_bytes(backup_bytes: u64, disk_bytes: u64) -> u64 {
    (backup_bytes / GROWTH_DIVISOR).max(MIN_BACKUP_ROOM_BYTES.min(disk_bytes / GROWTH_DIVISOR))
}

/// Returns the free space on the disk that holds `data`. This is not the free space that users see,
/// which for a drive with a backup is based on the configured drive size.
pub fn disk_free_bytes(data: &Path) -> Option<u64> {
    rustix::fs::statvfs(data)
        .ok()
        .map(|disk| disk.f_bavail.saturating_mul(disk.f_frsize))
}

/// Returns true if the disk that holds `data` has less free space than offloading normally
/// maintains.
pub fn is_disk_full(data: &Path) -> bool {
    rustix::fs::statvfs(data).is_ok_and(|disk| {
        let min_free_bytes = MIN_FREE_BYTES.min(disk.f_blocks.saturating_mul(disk.f_frsize) / 10);
        disk.f_bavail.saturating_mul(disk.f_frsize) < min_free_bytes
    })
}
