//! `larder backup restart`: starts a drive's backup afresh, at the same place or at a new one.

use super::copy;
use super::start::{probe, record_for};
use crate::config::backup::Destination;
use crate::config::backup_record::{DriveBackup, as_directory};
use crate::drive::open_drive::{OpenDrive, log_deps};
use larder_backends::directory::Directory;
use larder_core::{Error, ErrorKind, Result};
use larder_drive::maintenance::TaskProgress;
use larder_store::log::Throttle;
use larder_store::log::backup::{AcceptedLoss, BackupRole, LogBackup, Restart, Standby};

/// Makes the drive independent of its `current` backup, collects garbage, and uploads the drive to
/// `destination`, which defaults to the current location. A backup at the same place is erased,
/// whereas one elsewhere is left as it is. `on_fetched` receives the bytes that are fetched back.
///
/// # Errors
/// - `Corrupt`, `Unavailable` or `Conflict` if the old backup may have data that the disk lacks,
///   unless `loss` accepts that.
/// - `Exists` if the destination holds another backup.
/// - Errors from the new object store.
pub(crate) fn restart(
    opened: &OpenDrive,
    (backup, current): (&LogBackup, &DriveBackup),
    destination: Option<Destination>,
    loss: AcceptedLoss,
    on_fetched: Throttle<'_>,
    progress: &dyn Fn(TaskProgress),
) -> Result<()> {
    let next = next_backup(opened, current, destination)?;
    let is_same_place =
        next.record.url == current.record.url && next.record.marker == current.record.marker;
    if is_same_place {
        check_erasable(opened, backup, loss, progress)?;
    } else {
        check_empty(opened, &next).map_err(|error| error.context(&next.record.url))?;
    }

    let restart = backup.begin_restart(loss, on_fetched)?;
    // Copies of the old backup cannot be updated from the new one, and may need a key that is lost.
    copy::forget_all(opened.data())?;
    if is_same_place {
        erase(&restart, &next)?;
    }
    next.record.save(opened.data())?;

    // Garbage would otherwise be uploaded too, and may be what has filled the old backup.
    let accept_clock = false;
    let collected = restart
        .finish_segment()
        .and_then(|()| opened.collect_garbage(accept_clock, progress));
    if let Err(error) = collected {
        tracing::warn!(%error, "garbage not collected before the new backup");
    }

    let finished = restart.finish(&next.deps);
    opened.set_backup(Some(next));
    finished?;

    progress(TaskProgress {
        step: "Sending".into(),
        ..TaskProgress::default()
    });
    backup.flush()
}

/// Returns the settings of the new backup. It keeps the key, unless that is lost.
fn next_backup(
    opened: &OpenDrive,
    current: &DriveBackup,
    destination: Option<Destination>,
) -> Result<DriveBackup> {
    let old_url = &current.record.url;
    let destination = match destination {
        Some(destination) => destination,
        None if old_url.is_empty() => {
            return Err(Error::invalid("the backup's location is unknown")
                .with_hint("run `larder backup restart DESTINATION`"));
        }
        None => Destination {
            url: old_url.clone(),
            credentials: None,
        },
    };

    let mut record = record_for(destination, opened.data(), &current.record)?;
    record.former_urls.push(old_url.clone());
    record.former_urls.retain(|url| *url != record.url);
    record.has_new_key = !current.has_key;
    if record.has_new_key {
        record.key = crate::random::array();
    }
    record.connect()
}

/// Checks that the backup has nothing that the disk lacks, apart from offloaded data.
fn check_erasable(
    opened: &OpenDrive,
    backup: &LogBackup,
    loss: AcceptedLoss,
    progress: &dyn Fn(TaskProgress),
) -> Result<()> {
    // The outcome does not matter, but the attempt shows how the backup relates to this drive.
    let _ = backup.connect();
    if let BackupRole::Replaced { host } = backup.status().role {
        let message = format!("the backup now belongs to the server on {host}");
        return Err(Error::conflict(message)
            .with_hint("choose another destination, or run `larder backup reclaim`"));
    }

    // A scrub repairs the disk from the backup for the last time.
    let rate_limit = None;
    let scrubbed = opened.scrub(rate_limit, progress)?;
    if loss != AcceptedLoss::Nothing {
        return Ok(());
    }

    let reason = if backup.is_ahead() {
        "the backup has changes that this drive lacks"
    } else if scrubbed.stats.unreadable > 0 || scrubbed.stats.index_gaps.is_some() {
        "the backup may have the only intact copy of some data"
    } else {
        return Ok(());
    };
    Err(Error::conflict(reason)
        .with_hint("choose another destination, or pass --force to erase the backup anyway"))
}

fn check_empty(opened: &OpenDrive, next: &DriveBackup) -> Result<()> {
    probe(&*next.deps.objects)?;

    let standby = Standby::new(opened.data(), &log_deps(opened.settings())?, &next.deps);
    match standby.latest_epoch() {
        Ok(0) => return Ok(()),
        // `Denied` means that the backup there is encrypted with another key.
        Err(error) if error.kind() != ErrorKind::Denied => return Err(error),
        _ => {}
    }
    Err(Error::exists("it already contains a backup")
        .with_hint("choose another destination, or delete what is there"))
}

/// Erases the old backup, which is at the place of `next`.
fn erase(restart: &Restart<'_>, next: &DriveBackup) -> Result<()> {
    match (as_directory(&next.record.url), &next.record.marker) {
        (Some(path), Some(marker)) => Directory::new(path, marker).erase(),
        // Larder does not list buckets, so this needs the key and the state of the old backup.
        _ => restart.erase_old_backup().map_err(|error| {
            error
                .context("cannot erase the old backup")
                .with_hint("run `larder backup restart DESTINATION` with another prefix")
        }),
    }
}
