//! The state of a copy, for `larder copy status`, `doctor` and the health of a server. It has no secret.

use crate::config::copy_record::{DriveCopy, KEY_FILE};
use crate::drive::open_drive::OpenDrive;
use crate::time::rfc3339;
use larder_core::SECOND_NS;
use larder_store::log::copy::CopyRole;
use serde::{Deserialize, Serialize};
use std::path::Path;

/// A copy is late if its oldest unsent byte has waited this much longer than it should, in seconds. A large
/// upload or a short fault takes less.
const LATE_S: u64 = 300;
/// List price of a GiB for a month, in US dollars. Source: Amazon S3 Standard in us-east-1.
pub const GIB_USD: f64 = 0.023;
/// The same for a thousand objects that are stored.
pub const THOUSAND_PUTS_USD: f64 = 0.005;
/// A small change takes one object, and two reads that cost a twelfth each. Some take a whole state.
const PUTS_PER_LAG: f64 = 1.2;
/// Eviction keeps more than this free, or more than a tenth of a small disk.
const FREE_MIN_BYTES: u64 = 512 << 20;
/// Seconds of a month.
const MONTH_S: f64 = 30.0 * 86_400.0;

/// The state of a copy.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct CopyAnswer {
    pub url: String,
    /// The file with the key.
    pub key_file: String,
    pub role: Role,
    /// The machine that has continued the drive.
    pub replaced_by: Option<String>,
    /// The time at which the drive was as a view shows it.
    pub view_of: Option<String>,
    pub generation: u32,
    /// True if the drive can be restored from it.
    pub is_complete: bool,
    /// The time after which changes are sent.
    pub lag_s: u64,
    /// The age of the oldest byte that is not sent.
    pub late_s: u64,
    pub unsent_bytes: u64,
    /// The size of the present drive in the bucket.
    pub copied_bytes: u64,
    /// The size of what only its past needs.
    pub kept_bytes: u64,
    /// What the log occupies on the disk.
    pub local_bytes: u64,
    /// The oldest time that `--at` finds.
    pub oldest: Option<String>,
    /// Why the last attempt failed.
    pub error: Option<String>,
    /// What the bytes in the bucket cost in a month, at [`GIB_USD`].
    pub storage_usd: f64,
    /// What small changes at all times cost in a month, at [`THOUSAND_PUTS_USD`].
    pub requests_usd: f64,
}

/// What a server is to its copy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Role {
    /// It has not reached the bucket since it opened the drive.
    #[default]
    Unknown,
    /// It sends its changes.
    Owner,
    /// Another server has continued the drive.
    Replaced,
    /// It shows the past.
    View,
}

impl CopyAnswer {
    /// Returns the state of the copy of a drive, if it has one. Needs no network.
    pub fn read(opened: &OpenDrive) -> Option<Self> {
        let (copy, DriveCopy { record, parts, .. }) = opened.copy()?;
        let status = copy.status();
        let lag_s = (parts.settings.lag_ns / SECOND_NS).max(1) as u64;
        let (role, replaced_by) = match status.role {
            CopyRole::Unknown => (Role::Unknown, None),
            CopyRole::Owner => (Role::Owner, None),
            CopyRole::Replaced { host } => (Role::Replaced, Some(host)),
            CopyRole::Detached => (Role::View, None),
        };
        let stored_gib = (status.copied_bytes + status.kept_bytes) as f64 / f64::from(1 << 30);
        Some(Self {
            url: record.url.clone(),
            key_file: opened.data().join(KEY_FILE).display().to_string(),
            role,
            replaced_by,
            view_of: record.view.as_ref().map(|view| view.as_of.clone()),
            generation: status.generation,
            is_complete: status.is_complete,
            lag_s,
            late_s: (status.late_ns / SECOND_NS).max(0) as u64,
            unsent_bytes: status.unsent_bytes,
            copied_bytes: status.copied_bytes,
            kept_bytes: status.kept_bytes,
            local_bytes: status.local_bytes,
            oldest: status.oldest.map(rfc3339),
            error: status.error,
            storage_usd: stored_gib * GIB_USD,
            requests_usd: MONTH_S / lag_s as f64 * PUTS_PER_LAG * THOUSAND_PUTS_USD / 1000.0,
        })
    }

    /// Returns true if changes wait much longer than they should.
    pub fn is_late(&self) -> bool {
        matches!(self.role, Role::Unknown | Role::Owner) && self.late_s > self.lag_s + LATE_S
    }

    /// Returns true if an admin has nothing to deal with.
    pub fn is_well(&self) -> bool {
        self.role != Role::Replaced && self.error.is_none() && !self.is_late()
    }
}

/// Returns the free bytes of the disk of `data`, which users of a drive with a copy do not see.
pub fn disk_free_bytes(data: &Path) -> Option<u64> {
    rustix::fs::statvfs(data).ok().map(|disk| disk.f_bavail.saturating_mul(disk.f_frsize))
}

/// Returns true if the disk of `data` is fuller than eviction lets it get.
pub fn is_disk_full(data: &Path) -> bool {
    rustix::fs::statvfs(data).is_ok_and(|disk| {
        let least_bytes = FREE_MIN_BYTES.min(disk.f_blocks.saturating_mul(disk.f_frsize) / 10);
        disk.f_bavail.saturating_mul(disk.f_frsize) < least_bytes
    })
}
