//! Determines which backup a server starts with, and restores a drive from a backup.
//!
//! New settings are first tested against the bucket, and the data directory is left untouched if
//! they are wrong. Starting with unchanged settings must work even if the bucket is unreachable.

use super::directory;
use crate::config::StoreSettings;
use crate::config::backup::{BackupConfig, Destination};
use crate::config::backup_record::{
    BackupRecord, DriveBackup, PointInTimeView, as_directory, key_file, missing_credentials_error,
    read_saved_key,
};
use crate::drive::open_drive::{log_deps, prepare_directory};
use crate::drive::restore_hold::RestoreHold;
use crate::startup;
use larder_core::{Error, ErrorKind, Result, hex};
use larder_drive::Clock;
use larder_store::log::LogDeps;
use larder_store::log::backup::{
    self, BackupDeps, ObjectStore, RestoreMode, RestoreReport, Standby, has_backup,
};
use larder_system::paths::SUPERBLOCK_FILE;
use larder_system::time;
use std::path::Path;

/// Returns the drive's backup, if it already has one or `config` adds one, and saves its settings
/// in the data directory.
///
/// # Errors
/// - `Invalid` if the settings are incomplete or do not match the drive.
/// - `Exists` if the backup location contains another drive.
/// - `Denied` or `Unavailable` from the bucket, if the settings are new.
pub fn prepare(store: &StoreSettings, config: &BackupConfig) -> Result<Option<DriveBackup>> {
    let data = &store.data;
    let saved = BackupRecord::read(data)?;
    let saved_settings = BackupRecord::read_without_key(data)?;
    let Some(url) = url(config, saved_settings.as_ref()) else {
        return DriveBackup::load(data);
    };

    let existing_key = existing_key(data, config, saved.as_ref())?;
    if existing_key.is_none() && has_backup(data) {
        // A server in a cluster cannot run without its backup.
        if !config.is_shared {
            return DriveBackup::load(data);
        }
        return Err(Error::invalid("the backup key for this drive is missing")
            .with_hint("provide it with --backup-key"));
    }
    let key = existing_key.unwrap_or_else(larder_system::random::array);

    let may_create = !has_backup(data);
    let mut record = build_record(url, data, config, saved_settings.as_ref(), may_create)?;
    record.key = key;
    // A key that the operator did not provide must be shown once: when the backup is new, or when
    // an earlier start generated the key and then failed before showing it.
    let was_never_shown = saved.as_ref().is_some_and(|saved| saved.has_new_key);
    record.has_new_key = config.key.is_none() && (!has_backup(data) || was_never_shown);
    let backup = record.connect()?;

    let is_verified = match &saved {
        Some(saved) if saved.url == backup.record.url => {
            if saved.credentials == backup.record.credentials {
                true
            } else {
                test_credentials(&backup)?
            }
        }
        _ => {
            check_location(store, &backup, config.is_shared)?;
            true
        }
    };
    if is_verified && saved.as_ref() != Some(&backup.record) {
        prepare_directory(data)?;
        backup.record.save(data)?;
    }
    Ok(Some(backup))
}

/// Restores the backup into an empty data directory, or creates a point-in-time view if `at` is
/// given. Does nothing and returns `None` if the directory has already been restored in the same
/// way. Calls `prompt_for_key` if the settings do not include the key, and `confirm` with a
/// question before it takes the backup away from another server. The restored server rejects its
/// clients until the problem `restored` is dismissed.
///
/// # Errors
/// - `Invalid` if that is not confirmed, or if the backup belongs to a cluster.
/// - `Exists` if the directory contains another drive.
/// - `NotFound` if there is no backup, or no restore point for that time.
/// - `Denied` if the key is wrong.
/// - `Corrupt` if the backup has lost objects, unless the settings ask to salvage it.
/// - `Unavailable` if the bucket is unreachable.
pub fn restore(
    store: &StoreSettings,
    config: &BackupConfig,
    at: Option<&str>,
    prompt_for_key: impl FnOnce() -> Result<[u8; 32]>,
    confirm: impl FnOnce(&str) -> Result<bool>,
) -> Result<Option<RestoreReport>> {
    let data = &store.data;
    let saved = BackupRecord::read(data)?;
    let url =
        url(config, saved.as_ref()).ok_or_else(|| Error::invalid("--restore-from needs a URL"))?;

    let occupied_error = |what: &str| {
        Error::exists(format!("{} {what}", data.display()))
            .with_hint("choose an empty directory with --data")
    };
    if let Some(saved) = saved {
        if saved.url != url {
            return Err(occupied_error("contains a drive with a different backup"));
        }
        return match saved.view {
            Some(view) if at != Some(&view.asked) => Err(occupied_error(&format!(
                "shows the drive as it was at {}",
                time::to_local(&view.as_of)
            ))),
            None if at.is_some() => Err(occupied_error("contains the live drive")),
            // The directory already contains the requested view, or the requested live drive.
            _ => Ok(None),
        };
    }

    let mode = match at {
        Some(at) => RestoreMode::Inspect {
            at: Some(time::parse(at, Clock::system().now())?),
        },
        None => RestoreMode::TakeOver,
    };
    let deps = log_deps(store)?;
    let may_create = false;
    let record = build_record(url, data, config, None, may_create)?;
    let key = match config.key {
        Some(key) => key,
        None => prompt_for_key()?,
    };
    let DriveBackup {
        mut record,
        deps: backup,
        ..
    } = BackupRecord { key, ..record }.connect()?;

    if at.is_none() {
        let confirm = |question: &str| Ok(config.may_take_over || confirm(question)?);
        check_takeover(data, &deps, (&record, &backup), confirm)
            .map_err(|error| error.context(&record.url))?;
    }

    // Close the drive before it is complete, because the process can be killed at any point.
    prepare_directory(data)?;
    if !data.join(SUPERBLOCK_FILE).exists() {
        RestoreHold::create(data, None)?;
    }

    let restore = if config.should_salvage {
        backup::salvage
    } else {
        backup::restore
    };
    let restored = startup::with_progress("Restoring the drive", || {
        restore(data, &deps, &backup, mode)
    });
    if let Err(error) = RestoreHold::remove_unused(data) {
        tracing::debug!(%error, "cannot clean up after a failed restore");
    }
    let restored = restored.map_err(|error| match error.kind() {
        // Stopping a backup removes its record but leaves the key file behind.
        ErrorKind::Exists if key_file(data).exists() => Error::exists(format!(
            "{} already contains a drive, and its backup was stopped",
            data.display()
        ))
        .with_hint(
            "remove `restore-from` from the settings: that backup is missing all later changes",
        ),
        ErrorKind::Exists => occupied_error("already contains a drive"),
        ErrorKind::NotFound if at.is_none() => error
            .context(&record.url)
            .with_hint("use the URL shown by `larder backup status`"),
        _ => error.context(&record.url),
    })?;

    RestoreHold::create(data, Some(restored.as_of))?;
    record.view = at.map(|at| PointInTimeView {
        asked: at.to_owned(),
        as_of: time::rfc3339(restored.as_of),
    });
    record.save(data)?;
    Ok(Some(restored))
}

/// Checks that a restore may take the backup away from the server that made it. The user always has
/// to decide, because the backup does not show whether that server is gone or only idle.
fn check_takeover(
    data: &Path,
    deps: &LogDeps,
    (record, backup): (&BackupRecord, &BackupDeps),
    confirm: impl FnOnce(&str) -> Result<bool>,
) -> Result<()> {
    let Some(primary) = backup::current_primary(data, deps, backup)? else {
        return Ok(());
    };

    let host = &primary.host;
    // A cluster only backs up to a bucket, so a directory holds a copy that no cluster uses.
    if primary.is_in_cluster && as_directory(&record.url).is_none() {
        let message = format!("this backup belongs to a cluster, whose last primary was {host}");
        return Err(Error::invalid(message).with_hint(
            "start with --backup and --cluster instead, even if the database is new; to only look \
             at the backup, add `--at 0s`",
        ));
    }

    let last_upload = match primary.last_upload {
        Some(at) => format!(" (last upload: {})", time::to_local(&time::rfc3339(at))),
        None => String::new(),
    };
    let consequence = format!(
        "restoring ends the backups of the server on {host}{last_upload}, and reverts newer edits \
         in mounts after saving them to a separate folder"
    );

    let question =
        format!("To only test the backup, use `--at 0s` instead: {consequence}. Take over? [y/N] ");
    if confirm(&question)? {
        return Ok(());
    }
    Err(Error::invalid(consequence).with_hint(
        "if that server is gone, add --take-over; to only test the backup, add `--at 0s`",
    ))
}

/// Returns the configured URL, or the saved URL if none is configured. The saved URL is also used
/// if it only adds query parameters to the configured one. Otherwise, forgetting to set
/// `AWS_ENDPOINT_URL` would silently send the backup to the same bucket and prefix on Amazon S3.
fn url(config: &BackupConfig, saved: Option<&BackupRecord>) -> Option<String> {
    match (&config.url, saved) {
        (Some(configured), Some(saved)) if saved.url.starts_with(&format!("{configured}?")) => {
            Some(saved.url.clone())
        }
        (Some(configured), Some(saved)) if saved.former_urls.contains(configured) => {
            tracing::warn!(
                configured,
                current = saved.url,
                "the backup was restarted elsewhere; update or remove the `backup` setting"
            );
            Some(saved.url.clone())
        }
        (Some(configured), _) => Some(configured.clone()),
        (None, _) => saved.map(|saved| saved.url.clone()),
    }
}

/// Returns the configured key, falling back to the key saved in the data directory.
fn existing_key(
    data: &Path,
    config: &BackupConfig,
    saved: Option<&BackupRecord>,
) -> Result<Option<[u8; 32]>> {
    let file = key_file(data);
    match (config.key, saved) {
        (Some(key), Some(saved)) if key != saved.key => {
            let hint = format!("omit the flag: the correct key is in {}", file.display());
            Err(
                Error::invalid("--backup-key does not match this drive's backup key")
                    .with_hint(hint),
            )
        }
        (Some(key), _) => Ok(Some(key)),
        (None, _) => read_saved_key(data),
    }
}

/// Builds the backup record, except for its key. Settings that are not given keep their saved
/// values. `may_create` is true if the location does not have to contain a backup yet.
fn build_record(
    url: String,
    data: &Path,
    config: &BackupConfig,
    saved: Option<&BackupRecord>,
    may_create: bool,
) -> Result<BackupRecord> {
    let (credentials, marker) = match (as_directory(&url), saved) {
        (Some(_), Some(saved)) if saved.url == url => (None, saved.marker.clone()),
        (Some(path), _) => {
            let marker = directory::attach(path, data, config.mount_point.as_deref(), may_create)?;
            (None, Some(marker))
        }
        (None, _) => {
            let credentials = config
                .credentials
                .clone()
                .or_else(|| saved?.credentials.clone())
                .ok_or_else(|| missing_credentials_error(&url))?;
            (Some(credentials), None)
        }
    };

    let tuning = config
        .tuning
        .or(saved.map(|saved| saved.numbers).unwrap_or_default());
    let view = saved.and_then(|saved| saved.view.clone());
    Ok(BackupRecord {
        url,
        former_urls: saved
            .map(|saved| saved.former_urls.clone())
            .unwrap_or_default(),
        credentials,
        marker,
        numbers: tuning,
        view,
        has_new_key: false,
        key: [0; 32],
    })
}

/// Returns the record for using `destination` with the key and settings of `current`. A directory is
/// created if necessary.
pub(super) fn record_for(
    destination: Destination,
    data: &Path,
    current: &BackupRecord,
) -> Result<BackupRecord> {
    let Destination { url, credentials } = destination;
    let (credentials, marker) = match as_directory(&url) {
        Some(path) => {
            let may_create = true;
            (None, Some(directory::attach(path, data, None, may_create)?))
        }
        None => {
            let credentials = credentials
                .or_else(|| current.credentials.clone())
                .ok_or_else(|| missing_credentials_error(&url))?;
            (Some(credentials), None)
        }
    };
    Ok(BackupRecord {
        url,
        credentials,
        marker,
        ..current.clone()
    })
}

/// Tests new credentials. Returns false if the bucket is unreachable, in which case the credentials
/// are used but not saved.
fn test_credentials(backup: &DriveBackup) -> Result<bool> {
    match backup.deps.objects.get("probe", None) {
        Ok(_) => Ok(true),
        Err(error) if error.kind() == ErrorKind::Unavailable => Ok(false),
        Err(error) => Err(error.context(&backup.record.url).with_hint(
            "check AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or unset them to use the saved \
             credentials",
        )),
    }
}

/// Checks a backup location that this data directory has not used before. It must be empty, unless
/// the backup was moved there or is shared by a cluster.
fn check_location(store: &StoreSettings, backup: &DriveBackup, is_shared: bool) -> Result<()> {
    let url = &backup.record.url;
    probe(&*backup.deps.objects).map_err(|error| error.context(url))?;
    let must_be_empty = !is_shared && !has_backup(&store.data);
    let latest_epoch = Standby::new(&store.data, &log_deps(store)?, &backup.deps).latest_epoch();
    let has_drive = match latest_epoch {
        // The location holds a backup that is encrypted with a different key.
        Err(error) if error.kind() == ErrorKind::Denied && must_be_empty => true,
        Err(error) => return Err(error.context(url)),
        Ok(epoch) => epoch > 0,
    };
    if has_drive && must_be_empty {
        let hint = "choose another location, or restore that drive with `larder up --restore-from` \
                    and an empty --data";
        return Err(Error::exists(format!("{url} already contains a drive")).with_hint(hint));
    }
    if !has_drive && has_backup(&store.data) {
        let hint = "move the backup's objects there first, or start without --backup and run \
                    `larder backup restart DESTINATION`";
        return Err(
            Error::invalid(format!("this drive has a backup, but not at {url}")).with_hint(hint),
        );
    }
    Ok(())
}

/// Checks that an object can be stored, read and deleted.
pub(super) fn probe(objects: &dyn ObjectStore) -> Result<()> {
    let name = format!(
        "probe-{}",
        hex::encode(&larder_system::random::array::<8>())
    );
    objects.put(&name, name.clone().into())?;
    let read_back = objects.get(&name, None)?;
    objects.delete(&name)?;
    if read_back.as_deref() != Some(name.as_bytes()) {
        return Err(Error::unsupported(
            "the bucket did not return an object that was just written to it",
        ));
    }
    Ok(())
}
