//! Implements `larder backup status` and the other backup commands. Their responses never contain
//! secrets.

use super::protocol::{BackupRequest, encode};
use super::store::{ScrubResponse, damaged_paths};
use crate::backup::copy::{self, BackupCopy, copy};
use crate::backup::drill::drill;
use crate::backup::restart::{restart, space_in_place};
use crate::backup::status::BackupResponse;
use crate::config::StoreSettings;
use crate::config::backup_record::BackupRecord;
use crate::drive::open_drive::OpenDrive;
use larder_core::{Error, ErrorKind, Result, stop};
use larder_drive::maintenance::TaskProgress;
use larder_store::log::backup::{AcceptedLoss, LogBackup, VerifyReport};
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The response to `larder backup verify`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct VerifyResponse {
    /// Number of objects checked.
    pub objects: u64,
    /// Number of bytes checked.
    pub checked_bytes: u64,
    /// The objects that are missing or corrupt and could not be repaired.
    pub damaged: Vec<String>,
    /// Number of objects that were uploaded again, from the local disk or, for a copy, from the
    /// backup.
    pub repaired: u64,
    /// Number of objects of earlier restore points that a copy lacks, and that the backup has
    /// pruned.
    pub expired: u64,
    /// The files that neither the disk nor the backup has intact.
    pub damaged_files: Vec<String>,
}

impl VerifyResponse {
    fn new(report: VerifyReport, damaged_files: Vec<String>) -> Self {
        Self {
            objects: report.objects,
            checked_bytes: report.bytes,
            damaged: report.damaged,
            repaired: report.repaired,
            expired: report.expired,
            damaged_files,
        }
    }

    /// Returns true if no damage remains.
    pub fn is_intact(&self) -> bool {
        self.damaged.is_empty() && self.damaged_files.is_empty()
    }
}

/// The response to `larder backup offload`, `prune` and `stop`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct BackupChangeResponse {
    /// Bytes offloaded from the local disk by `offload`.
    pub offloaded_bytes: u64,
    /// Number of objects deleted from the bucket by `prune`.
    pub deleted_objects: u64,
    /// Offloaded bytes that `stop` downloaded back to the local disk.
    pub fetched_bytes: u64,
    /// The files that are damaged after `stop`.
    pub damaged_files: Vec<String>,
}

/// The response to `larder backup restart`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct RestartResponse {
    /// The status of the new backup.
    pub backup: BackupResponse,
    /// The location of the old backup, if it was left in place.
    pub former_url: Option<String>,
    /// The copies of the old backup. They can still be restored, but no longer updated.
    pub former_copies: Vec<BackupCopy>,
    /// True if the old key was lost, so that the new backup has another key.
    pub has_new_key: bool,
    /// The files that are damaged, for example because offloaded data was given up.
    pub damaged_files: Vec<String>,
}

/// Executes a backup command. Blocks until it completes.
///
/// # Errors
/// `NotFound` if the drive has no backup, and errors from the store or the bucket.
pub fn execute(
    opened: &OpenDrive,
    request: BackupRequest,
    progress: &dyn Fn(TaskProgress),
) -> Result<Value> {
    let (backup, drive_backup) = opened.backup().ok_or_else(|| {
        Error::not_found("this drive has no backup").with_hint(
            "start one with `larder up --backup DIRECTORY` or `--backup s3://BUCKET/PREFIX`",
        )
    })?;
    let report_step = |step: &str| {
        progress(TaskProgress {
            step: step.into(),
            ..TaskProgress::default()
        })
    };
    let unchanged = BackupChangeResponse::default();

    match request {
        BackupRequest::Status => {
            let mut status = BackupResponse::read(opened).unwrap_or_default();
            status.copies = copy::list(opened.data());
            status.copies.retain(|copy| !copy.has_become(&drive_backup));
            if status.is_low_on_space() {
                match space_in_place(backup, &drive_backup) {
                    Ok(space) => status.restart_space = space,
                    Err(error) => tracing::warn!(%error, "failed to estimate a new backup"),
                }
            }
            encode(Ok(status))
        }
        BackupRequest::Run => {
            report_step("Sending");
            backup.flush()?;
            encode(Ok(BackupResponse::read(opened)))
        }
        BackupRequest::Reclaim => {
            report_step("Sending");
            backup.reclaim()?;
            encode(Ok(BackupResponse::read(opened)))
        }
        BackupRequest::Verify { quick } => encode(verify(opened, backup, quick, progress)),
        BackupRequest::Drill => {
            let mut result = drill(opened.settings(), &drive_backup, progress);
            if result.as_ref().is_err_and(|error| error.kind().is_full()) {
                // The drill ran out of disk space, so offload as much as possible and retry.
                // Automatic offloading keeps only a sixteenth of a small disk free, which is less
                // than the drill needs.
                let offloaded_bytes = backup.offload_all().unwrap_or(0);
                if offloaded_bytes > 0 {
                    result = drill(opened.settings(), &drive_backup, progress);
                }
            }

            let error = result.as_ref().err();
            let is_running = error.is_some_and(|error| error.kind() == ErrorKind::Conflict);
            if !is_running && stop::check().is_ok() {
                opened
                    .health_record()?
                    .update(|state| state.record_drill(error));
            }
            encode(result)
        }
        BackupRequest::Offload => {
            report_step("Offloading");
            let offloaded_bytes = backup.offload_all()?;
            encode(Ok(BackupChangeResponse {
                offloaded_bytes,
                ..unchanged
            }))
        }
        BackupRequest::Prune { force } => {
            report_step("Deleting");
            let deleted_objects = backup.delete_expired(force)?;
            encode(Ok(BackupChangeResponse {
                deleted_objects,
                ..unchanged
            }))
        }
        BackupRequest::Copy { destination } => {
            let status = backup.status();
            let total = Some(status.current_bytes + status.retained_bytes);
            let mut done = 0;
            let mut on_checked = progress_counter("Copying", &mut done, total, progress);
            let current = (backup, &*drive_backup);
            encode(copy(opened, current, destination, &mut on_checked))
        }
        BackupRequest::VerifyCopy { destination } => {
            let mut done = 0;
            let mut on_checked = progress_counter("Verifying", &mut done, None, progress);
            let current = (backup, &*drive_backup);
            let report = copy::verify(opened.data(), current, destination, &mut on_checked)?;
            encode(Ok(VerifyResponse::new(report, Vec::new())))
        }
        BackupRequest::Restart {
            destination,
            force,
            no_download,
        } => {
            let mut fetched_bytes = 0;
            let mut on_fetched = progress_counter("Fetching", &mut fetched_bytes, None, progress);
            let current = (backup, &*drive_backup);
            let loss = accepted_loss(force, no_download);
            let mut former_copies = copy::list(opened.data());
            former_copies.retain(|copy| !copy.has_become(&drive_backup));
            restart(
                opened,
                current,
                destination,
                loss,
                &mut on_fetched,
                progress,
            )?;

            let status = BackupResponse::read(opened).unwrap_or_default();
            let old_url = drive_backup.record.url.clone();
            let is_left_in_place = !old_url.is_empty() && old_url != status.url;
            encode(Ok(RestartResponse {
                backup: status,
                former_url: is_left_in_place.then_some(old_url),
                former_copies,
                has_new_key: !drive_backup.has_key,
                damaged_files: damaged_paths(opened, opened.maintenance.damaged_files()?),
            }))
        }
        BackupRequest::Stop { force, no_download } => {
            let loss = accepted_loss(force, no_download);
            let mut fetched_bytes = 0;
            backup.detach_with(
                loss,
                &mut progress_counter("Fetching", &mut fetched_bytes, None, progress),
            )?;
            opened.set_backup(None);
            BackupRecord::remove(opened.data())?;

            let damaged_files = damaged_paths(opened, opened.maintenance.damaged_files()?);
            let fetched_bytes = if no_download { 0 } else { fetched_bytes };
            encode(Ok(BackupChangeResponse {
                fetched_bytes,
                damaged_files,
                ..unchanged
            }))
        }
    }
}

fn accepted_loss(force: bool, no_download: bool) -> AcceptedLoss {
    match (force, no_download) {
        (false, _) => AcceptedLoss::Nothing,
        (true, false) => AcceptedLoss::LostObjects,
        (true, true) => AcceptedLoss::AllOffloaded,
    }
}

fn verify(
    opened: &OpenDrive,
    backup: &LogBackup,
    is_quick: bool,
    progress: &dyn Fn(TaskProgress),
) -> Result<VerifyResponse> {
    let mut done = 0;
    let total = backup.status().current_bytes;
    let mut on_progress = progress_counter("Verifying", &mut done, Some(total), progress);
    let report = if is_quick {
        backup.verify_quickly(&mut on_progress)?
    } else {
        let report = backup.verify(&mut on_progress)?;
        // Whatever could not be repaired is now a problem of its own.
        opened.health_record()?.update(|state| {
            state.failed_drill.take_if(|failure| failure.is_damage);
        });
        report
    };

    let damaged_files = damaged_paths(opened, opened.maintenance.damaged_files()?);
    Ok(VerifyResponse::new(report, damaged_files))
}

/// Returns a callback that adds a byte count to `done` and reports progress.
fn progress_counter(
    step: &'static str,
    done: &mut u64,
    total: Option<u64>,
    progress: &dyn Fn(TaskProgress),
) -> impl FnMut(u64) {
    move |bytes| {
        *done += bytes;
        let total = match total {
            Some(total) if total > 0 => total.max(*done),
            // `TaskProgress` uses 0 for an unknown total.
            _ => 0,
        };
        progress(TaskProgress {
            step: step.into(),
            done: *done,
            total,
            bytes: true,
        });
    }
}

/// Checks a drive that has just been salvaged. Returns the lost objects that the restore itself did
/// not need, and the result of a scrub, which lists the damaged files.
pub fn find_damage(store: &StoreSettings) -> Result<(Vec<String>, ScrubResponse)> {
    let opened = OpenDrive::open(store)?;
    let check = || {
        let lost_objects = match opened.store.backup() {
            Some(backup) => backup.verify_quickly(&mut |_| ())?.damaged,
            None => Vec::new(),
        };
        let rate_limit = None;
        let scrubbed = opened.maintenance.scrub(rate_limit, &|_| (), &|_, _| ())?;
        Ok((lost_objects, ScrubResponse::new(&opened, scrubbed)))
    };
    let damage = check();
    // The damage came from the backup, so it says nothing about this disk.
    opened.store.take_disk_errors();
    opened.close().and(damage)
}
