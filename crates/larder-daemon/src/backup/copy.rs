//! `larder backup copy`: updates a second copy of the backup, and remembers which copies are late.

use super::start::record_for;
use crate::config::backup::Destination;
use crate::config::backup_record::{
    BackupRecord, COPIES_FILE, DriveBackup, FAILED_COPIES_FILE, as_directory,
};
use crate::drive::open_drive::OpenDrive;
use larder_core::{DAY_NS, Error, ErrorKind, Result};
use larder_store::log::backup::{LogBackup, VerifyReport};
use larder_store::log::{Disk, Throttle};
use larder_system::time::{self, rfc3339};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::path::Path;

/// The newest copy is overdue after this long, which allows for a monthly swap of disks. Any other
/// copy may be twice as old.
const MAX_AGE_NS: i64 = 35 * DAY_NS;
/// The number of copies that are remembered. Retired disks eventually drop out of the list.
const MAX_COPIES: usize = 8;

/// A copy of the backup.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupCopy {
    /// The S3 URL or absolute path of the copy.
    pub url: String,
    /// For a directory, the name of the file that identifies it. Disks that are used in rotation
    /// have the same path, but different names.
    pub disk: Option<String>,
    /// The copy has every change that was made before this time.
    pub as_of: String,
    /// True if the backup has been restarted since. The copy can be restored, but not updated.
    #[serde(default)]
    pub is_former: bool,
}

impl BackupCopy {
    /// Returns true if a restore has turned the copy into the backup itself.
    pub(crate) fn has_become(&self, backup: &DriveBackup) -> bool {
        match &self.disk {
            Some(_) => self.disk == backup.record.marker,
            None => self.url == backup.record.url,
        }
    }
}

/// A copy whose last update has failed.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
struct FailedCopy {
    url: String,
    /// Tells apart the disks that are mounted at `url` in turn. `None` if no disk was recognized.
    disk: Option<String>,
    error: String,
}

/// The response to `larder backup copy`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct CopyResponse {
    /// The copy that was updated.
    pub copy: BackupCopy,
    /// Why the backup, and so the copy, lacks later changes. `None` if it was up to date.
    pub backup_error: Option<String>,
    /// The number of bytes that were sent.
    pub sent_bytes: u64,
    /// The number of expired objects that were deleted from the copy.
    pub deleted_objects: u64,
}

/// Updates the copy at `destination`, and records the outcome for the list of problems. See
/// [`LogBackup::copy_to`].
///
/// # Errors
/// `Invalid` if the destination is the backup itself; errors from [`LogBackup::copy_to`].
pub(crate) fn copy(
    opened: &OpenDrive,
    (backup, current): (&LogBackup, &DriveBackup),
    destination: Destination,
    on_checked: Throttle<'_>,
) -> Result<CopyResponse> {
    check_not_the_backup(&destination, current)?;

    let url = destination.url.clone();
    let target =
        record_for(destination, opened.data(), &current.record).and_then(BackupRecord::connect);
    let disk = target
        .as_ref()
        .ok()
        .and_then(|target| target.record.marker.clone());
    let result = target.and_then(|target| update(opened.data(), backup, target, on_checked));
    let error = match &result {
        Ok(copied) => copied.backup_error.clone(),
        // Another copy is running, and will record its own outcome.
        Err(error) if error.kind() == ErrorKind::Conflict => return result,
        Err(error) => Some(error.to_string()),
    };
    if let Err(error) = record_outcome(opened.data(), url, disk, error) {
        tracing::warn!(%error, "cannot record the outcome of the copy");
    }
    result
}

/// Records an attempt to copy to `disk` at `url`, which has failed if there is an `error`.
fn record_outcome(
    data: &Path,
    url: String,
    disk: Option<String>,
    error: Option<String>,
) -> Result<()> {
    let before: Vec<FailedCopy> = load(data, FAILED_COPIES_FILE);
    let mut failures = before.clone();
    failures.retain(|failed| failed.url != url || (failed.disk.is_some() && failed.disk != disk));
    if let Some(error) = error {
        failures.insert(0, FailedCopy { url, disk, error });
        failures.truncate(MAX_COPIES);
    }

    if failures == before {
        return Ok(());
    }
    save(data, FAILED_COPIES_FILE, &failures)
}

/// Checks and repairs the copy at `destination`. See [`LogBackup::verify_copy`].
///
/// # Errors
/// `Invalid` if the destination is the backup itself; errors from [`LogBackup::verify_copy`].
pub(crate) fn verify(
    data: &Path,
    (backup, current): (&LogBackup, &DriveBackup),
    destination: Destination,
    on_checked: Throttle<'_>,
) -> Result<VerifyReport> {
    check_not_the_backup(&destination, current)?;
    let target = record_for(destination, data, &current.record)?.connect()?;
    let verified = backup.verify_copy(target.deps.objects, on_checked);
    verified.map_err(|error| error.context(&target.record.url))
}

fn check_not_the_backup(destination: &Destination, current: &DriveBackup) -> Result<()> {
    if is_same_place(&destination.url, &current.record.url) {
        return Err(Error::invalid("the destination is the backup itself")
            .with_hint("choose another disk or bucket"));
    }
    Ok(())
}

fn update(
    data: &Path,
    backup: &LogBackup,
    target: DriveBackup,
    on_checked: Throttle<'_>,
) -> Result<CopyResponse> {
    let url = target.record.url;

    let copied = backup.copy_to(target.deps.objects, on_checked);
    let report = copied.map_err(|error| match error.kind() {
        ErrorKind::Exists => error.context(&url),
        _ => error,
    })?;

    let copy = BackupCopy {
        url,
        disk: target.record.marker,
        as_of: rfc3339(report.as_of),
        is_former: false,
    };
    remember(data, &copy)?;
    Ok(CopyResponse {
        copy,
        backup_error: report.backup_error,
        sent_bytes: report.sent_bytes,
        deleted_objects: report.deleted_objects,
    })
}

/// Returns the known copies of the backup, starting with the one that was updated last.
pub fn list(data: &Path) -> Vec<BackupCopy> {
    load(data, COPIES_FILE)
}

/// Records that the backup has been restarted. The copies stay listed until there is a new one, so
/// that they still become overdue.
pub(super) fn mark_as_former(data: &Path) -> Result<()> {
    let mut copies = list(data);
    if copies.is_empty() {
        return Ok(());
    }
    for copy in &mut copies {
        copy.is_former = true;
    }
    save(data, COPIES_FILE, &copies)
}

/// Describes each copy that has failed or is overdue.
pub(crate) fn describe_late(opened: &OpenDrive) -> Vec<String> {
    let failures: Vec<FailedCopy> = load(opened.data(), FAILED_COPIES_FILE);
    let failed = failures
        .iter()
        .map(|failed| format!("{}: {}", failed.url, failed.error));
    let overdue = overdue(opened).into_iter().map(|(_, text)| text);
    failed.chain(overdue).collect()
}

/// Returns the copies that are overdue, each with a description.
fn overdue(opened: &OpenDrive) -> Vec<(BackupCopy, String)> {
    let Some((_, backup)) = opened.backup() else {
        return Vec::new();
    };
    let (restored, copies): (Vec<_>, Vec<_>) = list(opened.data())
        .into_iter()
        .partition(|copy| copy.has_become(&backup));

    let mut overdue = Vec::new();
    if copies.is_empty() {
        for copy in restored {
            let description = format!("{} is now the backup itself", copy.url);
            overdue.push((copy, description));
        }
    }

    let now = opened.drive.now();
    for (index, copy) in copies.into_iter().enumerate() {
        let max_age_ns = if index == 0 {
            MAX_AGE_NS
        } else {
            2 * MAX_AGE_NS
        };
        if time::parse(&copy.as_of, now).is_ok_and(|as_of| now.0 - as_of.0 > max_age_ns) {
            let description = format!("{} is as of {}", copy.url, copy.as_of);
            overdue.push((copy, description));
        }
    }
    overdue
}

/// Takes the failed and the overdue copies off the list. The copies themselves are left as they are.
pub(crate) fn forget_late(opened: &OpenDrive) -> Result<()> {
    // The file stays, because removing it would not remove it from the backup.
    if opened.data().join(FAILED_COPIES_FILE).exists() {
        save::<FailedCopy>(opened.data(), FAILED_COPIES_FILE, &[])?;
    }

    // Without the newest copy, the next one may be overdue too.
    while let Some((forgotten, _)) = overdue(opened).pop() {
        let mut copies = list(opened.data());
        copies.retain(|copy| *copy != forgotten);
        save(opened.data(), COPIES_FILE, &copies)?;
    }
    Ok(())
}

fn remember(data: &Path, copy: &BackupCopy) -> Result<()> {
    let mut copies = list(data);
    copies.retain(|known| !known.is_former);
    // A disk stays the same wherever it is mounted.
    copies.retain(|known| match &copy.disk {
        Some(_) => known.disk != copy.disk,
        None => known.url != copy.url,
    });
    copies.insert(0, copy.clone());
    copies.truncate(MAX_COPIES);
    save(data, COPIES_FILE, &copies)
}

/// Reads the list in the file `name`. A missing or damaged file counts as empty.
fn load<T: DeserializeOwned>(data: &Path, name: &str) -> Vec<T> {
    let bytes = std::fs::read(data.join(name)).unwrap_or_default();
    serde_json::from_slice(&bytes).unwrap_or_default()
}

fn save<T: Serialize>(data: &Path, name: &str, copies: &[T]) -> Result<()> {
    let bytes = serde_json::to_vec_pretty(copies).expect("the copies serialize to JSON");
    Disk::new(data.to_owned(), None).replace(name, &bytes)
}

fn is_same_place(one: &str, other: &str) -> bool {
    let resolve = |url| as_directory(url)?.canonicalize().ok();
    one == other || resolve(one).is_some_and(|path| Some(path) == resolve(other))
}
