//! Decides which problems a server has, and what the operator should do about each.
//!
//! This is the only place that decides. `larder status`, `larder doctor`, the Health page, the
//! metrics and the notifications all show the resulting list. The web app has translations of the
//! texts, by code.

use crate::backup::copy;
use crate::backup::status::{BackupResponse, Role, is_disk_full};
use crate::drive::fill_level::{FillLevel, MIN_FREE_BYTES};
use crate::drive::health_record::{DiskErrors, HealthState};
use crate::drive::mount_table::describe_disk;
use crate::drive::open_drive::OpenDrive;
use crate::migrate::Outcome;
use crate::notify::Notifier;
use larder_core::{ByteSize, Error, Result};
use larder_drive::maintenance::SpaceReport;
use larder_rest_api::{ProblemCode, ServerProblem};
use larder_system::paths::SERVICE_DATA;
use larder_system::time::rfc3339;
use larder_system::tls::Tls;
use std::collections::BTreeMap;
use std::path::Path;

/// With an open file limit below this, a busy server may run out of file descriptors.
pub const MIN_OPEN_FILES: u64 = 4096;
/// A purge is worth suggesting if it frees [`MIN_FREE_BYTES`], or this share of a small drive.
const WORTHWHILE_PERCENT: u64 = 10;
/// A certificate with fewer seconds than this left has missed its renewal.
const MIN_CERTIFICATE_VALIDITY_S: i64 = 14 * 86_400;

/// Returns the problems of a drive, most urgent first. A running server adds those of its
/// certificate and its notifier. A mirror has no such list, so the result is empty for one.
///
/// Commands in the next steps start with plain `larder`. This function blocks, but never accesses
/// the network unless it has to look up damaged files or measure a full drive in offloaded data.
pub fn problems(opened: &OpenDrive) -> Vec<ServerProblem> {
    server_problems(opened, None, None)
}

/// Like [`problems`], but also checks a running server's certificate and notifier.
pub(super) fn server_problems(
    opened: &OpenDrive,
    tls: Option<&Tls>,
    notifier: Option<&Notifier>,
) -> Vec<ServerProblem> {
    let Ok(record) = opened.health_record() else {
        return Vec::new();
    };
    let backup = BackupResponse::read(opened);
    if backup.is_some() {
        // If this backup is ever stopped, the operator has to decide again.
        record.update(|state| state.is_no_backup_dismissed = false);
    }

    let checks = Checks {
        opened,
        state: record.refresh(),
        backup,
        tls,
        notifier,
    };
    let mut findings = BTreeMap::new();
    for code in ProblemCode::ALL {
        match checks.run(code) {
            Ok(None) => {}
            Ok(Some(finding)) => {
                findings.insert(code, finding);
            }
            Err(error) => {
                findings.insert(ProblemCode::CheckFailed, check_failed(&error));
            }
        }
    }

    let codes: Vec<ProblemCode> = findings.keys().copied().collect();
    let since = record.track(&codes);
    let problem = |(code, finding): (ProblemCode, Finding)| ServerProblem {
        code,
        since: rfc3339(since.get(&code).copied().unwrap_or_default()),
        summary: finding.summary.to_owned(),
        detail: finding.detail,
        next_step: finding.next_step.to_owned(),
        can_dismiss: code.can_dismiss(),
    };
    findings.into_iter().map(problem).collect()
}

/// Takes a problem off the list. Disk errors return with the next error, a late copy with the next
/// copy that fails or gets old, and the lack of a backup if a backup is started and then stopped.
/// Dismissing a restore ends all invitations, and opens the server to its clients.
///
/// # Errors
/// `Invalid` for a problem that cannot be dismissed, `Unsupported` for a mirror, and disk errors.
pub fn dismiss(opened: &OpenDrive, code: ProblemCode) -> Result<()> {
    if !code.can_dismiss() {
        let error = Error::invalid(format!("{} cannot be dismissed", code.name()));
        return Err(error.with_hint("follow the next step that `larder status` shows"));
    }

    match code {
        ProblemCode::Restored if opened.restore_hold.is_closed() => {
            // Someone may have joined with an invitation after the backup, and have been removed
            // again. The restored server has no user by which the operator could notice that.
            opened.services()?.invites().remove_all()?;
            opened.restore_hold.release()?;
        }
        ProblemCode::CopyLate => copy::forget_late(opened)?,
        ProblemCode::NotMigrated => {
            if let Some(migrations) = &opened.migrations {
                migrations.dismiss(&opened.drive)?;
            }
        }
        _ => {}
    }
    opened.health_record()?.try_update(|state| {
        state.since.remove(&code);
        match code {
            ProblemCode::DiskErrors => state.disk_errors = None,
            ProblemCode::NoBackup => state.is_no_backup_dismissed = true,
            _ => {}
        }
    })
}

/// Returns this process's limit on open files.
pub fn open_file_limit() -> u64 {
    rustix::process::getrlimit(rustix::process::Resource::Nofile)
        .current
        .unwrap_or(u64::MAX)
}

/// The texts of a [`ServerProblem`].
struct Finding {
    /// This becomes the title of a notification, so it is ASCII.
    summary: &'static str,
    detail: Option<String>,
    next_step: &'static str,
}

/// Everything that the checks look at.
struct Checks<'a> {
    opened: &'a OpenDrive,
    state: HealthState,
    backup: Option<BackupResponse>,
    tls: Option<&'a Tls>,
    notifier: Option<&'a Notifier>,
}

impl Checks<'_> {
    /// Checks for one problem.
    fn run(&self, code: ProblemCode) -> Result<Option<Finding>> {
        let backup = self.backup.as_ref();
        Ok(match code {
            ProblemCode::Replaced => backup.and_then(replaced),
            ProblemCode::Restored => self.restored(),
            ProblemCode::RestorePointView => backup.and_then(restore_point_view),
            ProblemCode::MissingSegments => self.missing_segments(),
            ProblemCode::IndexGaps => self.index_gaps(),
            ProblemCode::DamagedFiles => self.damaged_files()?,
            ProblemCode::BackupDamaged => backup.and_then(backup_damaged),
            ProblemCode::DrillFailed => backup.and_then(drill_failed),
            ProblemCode::DiskErrors => self.state.disk_errors.as_ref().map(disk_errors),
            ProblemCode::IncompleteScrub => self.incomplete_scrub(),
            ProblemCode::NotStored => self.not_stored(),
            ProblemCode::BackupLowSpace => backup.and_then(backup_low_space),
            ProblemCode::BackupLate => backup.and_then(backup_late),
            ProblemCode::CopyLate => backup.and_then(|backup| self.copy_late(backup)),
            ProblemCode::NoStandby => self.no_standby(),
            ProblemCode::LowSpace => self.low_space()?,
            ProblemCode::FolderMissing => self.folder_missing(),
            ProblemCode::NotMounted => self.not_mounted(),
            ProblemCode::CertificateExpiring => self.certificate_expiring(),
            ProblemCode::LowOpenFileLimit => low_open_file_limit(),
            ProblemCode::NotMigrated => self.not_migrated(),
            ProblemCode::NotifyFailing => self.notifier.and_then(notify_failing),
            ProblemCode::NoBackup => self.no_backup(),
            ProblemCode::CheckFailed | ProblemCode::Unknown => None,
        })
    }

    fn restored(&self) -> Option<Finding> {
        let hold = &self.opened.restore_hold;
        if !hold.is_closed() {
            return None;
        }
        Some(Finding {
            summary: "the server is closed to its clients after a restore",
            detail: Some(match hold.restored_as_of() {
                Some(as_of) => format!("access is as it was at {as_of}"),
                None => {
                    "the data directory is a copy, so access is as it was when the copy was made"
                        .to_owned()
                }
            }),
            next_step: "If you have removed users, members, devices or links since then, or \
                        changed passwords, do that again. Then run `larder admin dismiss \
                        restored`.",
        })
    }

    fn missing_segments(&self) -> Option<Finding> {
        Some(Finding {
            summary: "a part of the log is missing",
            detail: Some(self.opened.store.missing_segments()?),
            next_step: "Run `larder admin scrub`, which repairs what it can, lists the damaged \
                        files, and tells you how to continue.",
        })
    }

    fn index_gaps(&self) -> Option<Finding> {
        if self.opened.store.check_complete().is_ok() {
            return None;
        }
        Some(Finding {
            summary: "the index was built from a damaged log, so files may be missing",
            detail: None,
            next_step: "Run `larder admin scrub`, which repairs the log from the backup, or tells \
                        you how to continue without the lost changes.",
        })
    }

    fn damaged_files(&self) -> Result<Option<Finding>> {
        let detail = match self.opened.damaged_files()? {
            Some(files) if files.is_empty() => return Ok(None),
            Some(files) => Some(count(files.len() as u64, "file")),
            None => None,
        };
        Ok(Some(Finding {
            summary: "files are damaged",
            detail,
            next_step: "Run `larder admin scrub`, which repairs what it can, lists the rest, and \
                        tells you how to continue.",
        }))
    }

    fn incomplete_scrub(&self) -> Option<Finding> {
        if self.state.last_scrub.as_ref()?.is_complete {
            return None;
        }
        Some(Finding {
            summary: "the last scrub could not check or repair everything",
            detail: None,
            next_step: "Run `larder admin scrub`, which tries again and tells you how to continue.",
        })
    }

    fn not_stored(&self) -> Option<Finding> {
        let drives = self.opened.open_drives();
        let files: usize = drives
            .iter()
            .map(|drive| drive.unsaved().list().len())
            .sum();
        if files == 0 {
            return None;
        }
        Some(Finding {
            summary: "files in a mount could not be stored",
            detail: Some(count(files as u64, "file")),
            next_step: "Run `larder status` to list them. They are stored automatically once you \
                        free up space or raise the quota.",
        })
    }

    fn copy_late(&self, backup: &BackupResponse) -> Option<Finding> {
        if backup.role == Role::View {
            return None;
        }

        let details = copy::describe_late(self.opened);
        if details.is_empty() {
            return None;
        }
        Some(Finding {
            summary: "the second copy of the backup has failed or is overdue",
            detail: Some(details.join("; ")),
            next_step: "Run `larder backup copy DESTINATION`. If you no longer use that destination, \
                        run `larder admin dismiss copy_late`.",
        })
    }

    fn no_standby(&self) -> Option<Finding> {
        if self.opened.primary_lease()?.has_standby() {
            return None;
        }
        Some(Finding {
            summary: "no standby is ready to take over",
            detail: None,
            next_step: "Start another server of this cluster. If one is running, `larder doctor` \
                        on that machine, and its log, show what is in the way.",
        })
    }

    fn low_space(&self) -> Result<Option<Finding>> {
        let data = self.opened.data();
        let level = self.opened.fill_level()?;
        // With a backup, the available space can exceed the local disk, so check the disk as well.
        let is_full = self.backup.is_some() && is_disk_full(data);
        if !level.is_low() && !is_full {
            return Ok(None);
        }

        let space = self.opened.space();
        let backup = self.opened.backup();
        let offloads = backup.is_some_and(|(_, backup)| backup.record.offloads());
        let next_step = if offloads && is_full {
            "Run `larder backup run` and then `larder backup offload`, or make room on that disk."
        } else if self.backup.as_ref().is_some_and(BackupResponse::is_behind) {
            "Some space is freed only once the backup has caught up. Run `larder backup status`, \
             which shows what is in the way."
        } else if space
            .as_ref()
            .is_some_and(|space| largest_cause(space, level).0 == space.referenced.upload_bytes)
        {
            "Make room on that disk if those uploads are to finish. When another write needs their \
             space, the uploads that have been inactive for five minutes are removed."
        } else if let Some(step) = space
            .as_ref()
            .and_then(|space| purge_step(space, level.available_bytes))
        {
            step
        } else if offloads {
            "Raise the setting drive-size. `larder status` shows what uses the space, and `larder \
             admin gc` frees garbage."
        } else {
            "Make room on that disk, or move the drive to a larger one. `larder status` shows \
             what uses the space, and `larder admin gc` frees garbage."
        };

        let mut detail = describe_disk(data);
        if let Some(space) = &space {
            let (bytes, cause) = largest_cause(space, level);
            detail += &format!("; {cause} take the most, {}", ByteSize(bytes));
        }
        Ok(Some(Finding {
            summary: "the drive is nearly full",
            detail: Some(detail),
            next_step,
        }))
    }

    fn folder_missing(&self) -> Option<Finding> {
        let missing = self.opened.shown_folders.missing();
        if missing.is_empty() {
            return None;
        }

        let paths: Vec<_> = missing.iter().map(|dir| dir.to_string_lossy()).collect();
        Some(Finding {
            summary: "a shown folder is missing",
            detail: Some(paths.join(", ")),
            next_step: "Connect and mount its disk, or remove the folder from the setting show and \
                        restart the server.",
        })
    }

    fn not_mounted(&self) -> Option<Finding> {
        let mount = self.opened.startup_mount.missing()?;
        let detail = match mount.failure {
            Some(failure) => format!("{}: {failure}", mount.dir),
            None => mount.dir,
        };
        Some(Finding {
            summary: "the drive is not mounted on the server",
            detail: Some(detail),
            next_step: "Choose Mount in the notification on its desktop, or restart the server. \
                        If you need no mount there, start the server with --no-mount.",
        })
    }

    fn not_migrated(&self) -> Option<Finding> {
        let (detail, next_step) = match self.opened.migrations.as_ref()?.outcome() {
            Outcome::Failed(error) => (
                error,
                "It is kept as it was. Remove the cause of the error, and then run `larder admin \
                 gc`, which tries again.",
            ),
            Outcome::Done(kept) if !kept.is_empty() => (
                kept.join("; "),
                "It is kept as it was. Move the files that you need out of those folders, and add \
                 those users and devices again. Then run `larder admin dismiss not_migrated`.",
            ),
            Outcome::Done(_) | Outcome::Pending => return None,
        };
        Some(Finding {
            summary: "some data from an earlier version was not migrated",
            detail: Some(detail),
            next_step,
        })
    }

    fn certificate_expiring(&self) -> Option<Finding> {
        let validity = self.tls?.validity()?;
        let now = self.opened.drive.now();
        // Wait until renewal is due, because some CAs issue certificates that are valid for just a
        // few days.
        let is_due = validity.time_until_due(now).is_none();
        if !is_due || validity.end.secs() - now.secs() >= MIN_CERTIFICATE_VALIDITY_S {
            return None;
        }

        Some(Finding {
            summary: "the certificate expires soon",
            detail: Some(rfc3339(validity.end)),
            next_step: "Renew the certificate and restart the server. If Larder obtains the \
                        certificate itself, its log says why the renewal fails.",
        })
    }

    fn no_backup(&self) -> Option<Finding> {
        if self.backup.is_some() || self.state.is_no_backup_dismissed {
            return None;
        }

        let next_step = if self.opened.data() == Path::new(SERVICE_DATA) {
            "Run `larder up --service --backup DIRECTORY` with a directory on another disk. If you \
             protect the drive in another way, run `larder admin dismiss no_backup`."
        } else {
            "Restart the server with `larder up --backup DIRECTORY` and a directory on another \
             disk. If you protect the drive in another way, run `larder admin dismiss no_backup`."
        };
        Some(Finding {
            summary: "this drive has no backup",
            detail: None,
            next_step,
        })
    }
}

/// Returns the size and the name of whatever takes the most space.
fn largest_cause(space: &SpaceReport, level: FillLevel) -> (u64, &'static str) {
    let used = &space.referenced;
    let spared_bytes = used.deleted_bytes.saturating_sub(used.purgeable_bytes);
    let causes = [
        (used.current_bytes, "current files"),
        (used.version_bytes, "earlier versions"),
        (used.purgeable_bytes, "deleted files"),
        (spared_bytes, "replaced files and deleted projects"),
        (used.upload_bytes, "unfinished uploads"),
        (space.garbage_bytes, "remains that await garbage collection"),
        (space.overhead_bytes, "the index, thumbnails and reserve"),
    ];

    let drive_bytes = causes.iter().map(|(bytes, _)| bytes).sum();
    let others = (
        level.used_bytes.saturating_sub(drive_bytes),
        "other files on that disk",
    );
    causes.into_iter().fold(others, Ord::max)
}

/// Returns the purge that frees the most space, unless it frees too little to be worth the loss.
/// The text names no files, because admins may not see the names in other people's projects.
fn purge_step(space: &SpaceReport, available_bytes: u64) -> Option<&'static str> {
    let used = &space.referenced;
    let capacity_bytes = used.current_bytes
        + used.version_bytes
        + used.deleted_bytes
        + used.upload_bytes
        + space.garbage_bytes
        + space.overhead_bytes
        + available_bytes;
    let worthwhile_bytes = MIN_FREE_BYTES.min(capacity_bytes * WORTHWHILE_PERCENT / 100);
    let history_bytes: u64 = used.largest_histories.iter().map(|file| file.bytes).sum();

    if history_bytes.max(used.purgeable_bytes) <= worthwhile_bytes {
        None
    } else if history_bytes > used.purgeable_bytes {
        Some(
            "Earlier versions take much of the space, and `larder status` lists the files with the \
             most. Give the drive more space, or run `larder versions --purge PROJECT/PATH`, \
             which permanently removes all earlier versions of that file.",
        )
    } else {
        Some(
            "Deleted files take much of the space. Give the drive more space, or run `larder \
             deleted --purge`, which permanently removes everyone's deleted files in all \
             projects.",
        )
    }
}

fn replaced(backup: &BackupResponse) -> Option<Finding> {
    if backup.role != Role::Replaced {
        return None;
    }
    Some(Finding {
        summary: "another server has taken over this drive, so changes here are not backed up",
        detail: backup.replaced_by.clone(),
        next_step: "If the other server was only a test, run `larder backup reclaim`, which drops \
                    that server's changes from the backup. Otherwise, copy out the files that \
                    exist only here, and run `larder stop`.",
    })
}

fn restore_point_view(backup: &BackupResponse) -> Option<Finding> {
    if backup.role != Role::View {
        return None;
    }
    Some(Finding {
        summary: "this server shows a restore point, so changes here are not backed up",
        detail: backup.view_of.clone(),
        next_step: "Copy out the files that you need, and run `larder stop`.",
    })
}

fn drill_failed(backup: &BackupResponse) -> Option<Finding> {
    Some(Finding {
        summary: "the last restore drill has failed",
        detail: Some(backup.drill_error.clone()?),
        next_step: "Run `larder backup verify`, which repairs what it can, and then `larder backup \
                    drill`.",
    })
}

fn backup_damaged(backup: &BackupResponse) -> Option<Finding> {
    if !backup.is_damaged() {
        return None;
    }
    Some(Finding {
        summary: "the backup is damaged",
        detail: Some(backup.url.clone()),
        next_step: "Run `larder backup verify --quick`, which repairs what it can and lists the \
                    files to upload again.",
    })
}

fn backup_low_space(backup: &BackupResponse) -> Option<Finding> {
    if !backup.is_low_on_space() {
        return None;
    }

    let detail = match backup.free_bytes {
        Some(bytes) => format!("{} ({} free)", backup.url, ByteSize(bytes)),
        None => backup.url.clone(),
    };
    Some(Finding {
        summary: "the backup's disk is nearly full",
        detail: Some(detail),
        next_step: "Free up space on that disk, or move to a larger disk with `larder backup \
                    restart DIRECTORY`. `larder backup status` shows how much space is needed, \
                    and any other way to make room.",
    })
}

fn backup_late(backup: &BackupResponse) -> Option<Finding> {
    if backup.role == Role::Replaced || !backup.is_behind() {
        return None;
    }
    Some(Finding {
        summary: "the backup is failing or late",
        detail: backup.error.clone(),
        next_step: "Run `larder backup run`, which catches up or tells you what is in the way.",
    })
}

fn disk_errors(errors: &DiskErrors) -> Finding {
    let DiskErrors { count: total, disk } = errors;
    Finding {
        summary: "the data disk has returned errors or damaged data, and may be failing",
        detail: Some(format!("{} on {disk}", count(*total, "error"))),
        next_step: "Run `larder admin scrub` to find and repair any other damage. Check the disk \
                    and its cable, and replace the disk if the errors return. Then run \
                    `larder admin dismiss disk_errors`.",
    }
}

fn low_open_file_limit() -> Option<Finding> {
    let limit = open_file_limit();
    if limit >= MIN_OPEN_FILES {
        return None;
    }
    Some(Finding {
        summary: "the open file limit is too low",
        detail: Some(limit.to_string()),
        next_step: "Raise it with `ulimit -n 65536` or LimitNOFILE=65536, and restart the server.",
    })
}

fn notify_failing(notifier: &Notifier) -> Option<Finding> {
    Some(Finding {
        summary: "notifications are not being delivered",
        detail: Some(notifier.last_error()?),
        next_step: "Fix the cause, then run `larder admin notify` to send a test message.",
    })
}

fn check_failed(error: &Error) -> Finding {
    Finding {
        summary: "the server cannot check its health",
        detail: Some(error.to_string()),
        next_step: "Check that the data disk is connected, and run `larder admin rebuild` to \
                    replace a damaged index.",
    }
}

fn count(amount: u64, noun: &str) -> String {
    let ending = if amount == 1 { "" } else { "s" };
    format!("{amount} {noun}{ending}")
}
