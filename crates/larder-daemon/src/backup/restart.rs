//! `larder backup restart`: starts a drive's backup afresh, at the same place or at a new one.

use super::copy;
use super::start::{probe, record_for};
use super::status::RestartSpace;
use crate::config::backup::Destination;
use crate::config::backup_record::{DriveBackup, as_directory};
use crate::drive::open_drive::{OpenDrive, log_deps};
use larder_backends::directory::Directory;
use larder_core::{ByteSize, Error, ErrorKind, Result};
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
/// - `NoSpace` if the new backup would not fit. The old backup then continues.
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
    let room_bytes = if is_same_place {
        room_in_place(backup, &next)?
    } else {
        check_empty(opened, &next).map_err(|error| error.context(&next.record.url))?;
        next.deps.objects.space().map(|space| space.free_bytes)
    };
    check_fits(backup, &next, room_bytes)?;
    if is_same_place {
        check_erasable(opened, backup, loss, progress)?;
    }

    let restart = backup.begin_restart(loss, on_fetched)?;
    // Scrubbing and fetching can take hours, in which the drive may have grown.
    check_fits(backup, &next, room_bytes)?;
    if is_same_place {
        erase(&restart, &next)?;
    }
    // Copies of the old backup cannot be updated from the new one, and may need a key that is lost.
    copy::mark_as_former(opened.data())?;
    next.record.save(opened.data())?;
    opened
        .health_record()?
        .update(|state| state.failed_drill = None);

    // Garbage would otherwise be uploaded too, and may be what has filled the old backup.
    let accept_clock = false;
    let collected = restart
        .finish_segment()
        .and_then(|()| opened.collect_garbage(accept_clock, progress));
    if let Err(error) = collected {
        tracing::warn!(%error, "garbage not collected before the new backup");
    }

    opened.apply_backup_limit(&next);
    let finished = restart.finish(&next.deps);
    opened.set_backup(Some(next));
    finished?;

    progress(TaskProgress {
        step: "Sending".into(),
        ..TaskProgress::default()
    });
    backup.flush()
}

/// Estimates how a restart at the same place would fit. Returns `None` if the room is unknown.
///
/// # Errors
/// Errors from reading the index or the backup's directory.
pub(crate) fn space_in_place(
    backup: &LogBackup,
    current: &DriveBackup,
) -> Result<Option<RestartSpace>> {
    let Some(room_bytes) = room_in_place(backup, current)? else {
        return Ok(None);
    };
    Ok(Some(RestartSpace {
        needed_bytes: backup.bytes_after_restart()?,
        room_bytes,
    }))
}

/// Returns how many bytes `place` can hold once the old backup there is erased, if that is known.
fn room_in_place(backup: &LogBackup, place: &DriveBackup) -> Result<Option<u64>> {
    if let (Some(path), Some(marker)) = (as_directory(&place.record.url), &place.record.marker) {
        let erasable_bytes = Directory::new(path, marker).erasable_bytes()?;
        let space = place.deps.objects.space();
        return Ok(space.map(|space| space.free_bytes + erasable_bytes));
    }

    // A bucket does not reveal its quota. If it can be read but rejects uploads, assume that it
    // holds no more than it does now.
    place.deps.objects.get("probe", None)?;
    match backup.connect() {
        Err(error) if !place.record.has_new_key && error.kind() == ErrorKind::Unavailable => {
            let status = backup.status();
            Ok(Some(status.current_bytes + status.retained_bytes))
        }
        _ => Ok(None),
    }
}

fn check_fits(backup: &LogBackup, next: &DriveBackup, room_bytes: Option<u64>) -> Result<()> {
    let Some(room_bytes) = room_bytes else {
        return Ok(());
    };
    let needed_bytes = backup.bytes_after_restart()?;
    if needed_bytes <= room_bytes {
        return Ok(());
    }

    let message = format!(
        "a new backup needs about {}, but {} has room for {}, so the old backup was kept",
        ByteSize(needed_bytes),
        next.record.url,
        ByteSize(room_bytes)
    );
    Err(Error::new(ErrorKind::NoSpace, message)
        .with_hint("make more room there, or choose a larger destination"))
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
        record.key = larder_system::random::array();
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
        return Err(Error::conflict(message).with_hint("choose another destination"));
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
    Err(Error::conflict(reason).with_hint(
        "choose another destination, or pass --force to erase the backup and lose that data",
    ))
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
    Err(Error::exists("it already contains a backup").with_hint("choose another destination"))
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
