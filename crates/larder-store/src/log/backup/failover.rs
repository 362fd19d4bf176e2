//! Prepares a data directory for failover, on a drive that has a WAL tail.
//!
//! Together, the backup and the WAL tail contain every acknowledged write. Local data beyond them
//! is trusted only if no other server has been primary since.

use super::deps::BackupDeps;
use super::restore::{self, has_drive, require_complete};
use crate::log::backup_format::manifest::BackupManifest;
use crate::log::backup_format::primaries::{
    self, EpochMarker, EpochStart, NO_EPOCH, NO_LOOKAHEAD, Newest,
};
use crate::log::backup_format::{RemoteLog, TailStore, row_name};
use crate::log::disk::Disk;
use crate::log::end_marks;
use crate::log::format::position::LogPosition;
use crate::log::format::superblock;
use crate::log::recover::boot_hash;
use crate::log::segments;
use crate::log::settings::LogDeps;
use larder_core::{Error, Result};
use std::path::Path;

/// Keeps a standby server's data directory close to the backup, so that a failover has little to
/// download.
pub struct Standby {
    disk: Disk,
    deps: LogDeps,
    backup: BackupDeps,
    /// The backup manifest that the directory was last updated to.
    synced_to: Option<BackupManifest>,
}

impl Standby {
    /// Creates a standby for the data directory `folder`. Does no I/O.
    pub fn new(folder: &Path, deps: &LogDeps, backup: &BackupDeps) -> Self {
        let disk = Disk::new(folder.to_owned(), deps.trace.clone());
        Self {
            disk,
            deps: deps.clone(),
            backup: backup.clone(),
            synced_to: None,
        }
    }

    /// Returns the backup's latest epoch, or 0 if there is no backup.
    ///
    /// # Errors
    /// `Denied` if the key is wrong; object store errors.
    pub fn latest_epoch(&self) -> Result<u32> {
        let objects = self.backup.encrypted_objects(&self.deps);
        primaries::last_epoch(&objects, self.known_epoch())
    }

    /// Downloads the index and the last segment of the newest backup manifest. Does nothing if
    /// there is no complete backup, or if this directory was the last primary. Locks the directory
    /// while it runs, and returns early if the thread's work is canceled.
    ///
    /// # Errors
    /// `Exists` if the directory contains a drive that must not be overwritten; `Denied` if a key
    /// is wrong; object store and disk errors.
    pub fn catch_up(&mut self) -> Result<()> {
        let _lock = self.disk.lock_root()?;
        let remote = self.backup.remote_log(&self.disk, &self.deps)?;
        let last = primaries::last_primary(&remote.objects, self.known_epoch())?;
        let Some((last_epoch, marker)) = last else {
            return Ok(());
        };
        if is_this_directory(&remote, marker.as_ref()) {
            return Ok(());
        }

        let newest =
            primaries::newest_manifest(&remote.objects, last_epoch, self.synced_to.clone())?;
        let Ok(newest) = require_complete(newest) else {
            return Ok(());
        };
        let local = remote.local();
        let is_same_manifest = self
            .synced_to
            .as_ref()
            .is_some_and(|synced_to| synced_to.id() == newest.id());
        let is_up_to_date =
            is_same_manifest && local.is_partial && local.manifest.id() == newest.id();
        if !is_up_to_date {
            mark_partial(&remote, &self.deps, &newest)?;
            restore::download(&remote, &newest)?;
        }
        self.synced_to = Some(newest);
        Ok(())
    }

    fn known_epoch(&self) -> u32 {
        self.synced_to
            .as_ref()
            .map_or(NO_EPOCH, |manifest| manifest.entries.epoch)
    }
}

/// Claims the backup for the epoch of `tail`, and makes sure that the directory contains every
/// acknowledged write. Returns the manifest from which the new primary continues.
///
/// # Errors
/// `Unavailable` if there is a newer primary; any error from [`Standby::catch_up`].
pub(super) fn prepare_failover(
    remote: &RemoteLog,
    deps: &LogDeps,
    backup: &BackupDeps,
    tail: &dyn TailStore,
) -> Result<Option<BackupManifest>> {
    let objects = &remote.objects;
    let last_primary = primaries::last_primary(objects, remote.local().manifest.entries.epoch)?;
    let last_epoch = last_primary
        .as_ref()
        .map_or(NO_EPOCH, |(last_epoch, _)| *last_epoch);
    if last_epoch >= tail.epoch() {
        return Err(Error::unavailable(
            "a newer primary has taken over the drive",
        ));
    }

    let lookahead = 1;
    let Newest {
        manifest: previous,
        lost,
        ..
    } = primaries::find_newest(objects, last_epoch, None, lookahead)?;
    if previous.is_none() && tail.initial_end() > 0 {
        return Err(restore::gap_error());
    }

    let was_primary =
        last_primary.is_some_and(|(_, marker)| is_this_directory(remote, marker.as_ref()));
    let keeps_local_data = match &previous {
        Some(previous) if was_primary && remote.local().has_tail => {
            // Keep the local data only if the database has no writes that this disk lacks. An empty
            // database, such as the replacement for a lost one, cannot have any.
            let is_database_empty = tail.initial_end() == 0;
            (is_database_empty || is_intact(remote, deps)?)
                && has_last_bytes(remote, previous, tail)?
        }
        // A primary that ran without a WAL tail may have the only copy of its last writes.
        Some(_) => was_primary,
        // There is no backup yet to replace the local data with.
        None => true,
    };

    // If the backup has lost entries, only the last primary's disk still has their changes.
    let can_repair = was_primary && keeps_local_data;
    if !lost.is_empty() && !can_repair {
        return Err(
            primaries::lost_error(&lost).with_hint("start the server that was primary last")
        );
    }

    // Update the directory before writing the epoch marker. If the update came second and failed,
    // the marker would make a stale directory look like the last primary's, and would fence a
    // server that has continued the backup without the database.
    if keeps_local_data {
        // An empty update saves the local state, so the token is durable before a marker uses it.
        remote.update(|_| {})?;
    } else {
        replace_local_data(remote, deps, &require_complete(previous.clone())?, tail)?;
    }
    let previous_entries = previous.as_ref().map(|previous| previous.entries);
    let marker = EpochMarker {
        token: remote.local().token,
        host: backup.host.clone(),
        is_in_cluster: true,
        start: previous_entries.map(EpochStart::at),
    };
    primaries::claim(objects, last_epoch, tail.epoch(), &marker)?;

    // The former primary may have stored more entries before the claim fenced it.
    let newest = if can_repair {
        primaries::find_newest(objects, tail.epoch(), previous, NO_LOOKAHEAD)?.manifest
    } else {
        primaries::newest_manifest(objects, tail.epoch(), previous)?
    };
    let has_backup_appeared = previous_entries.is_none() && newest.is_some();
    if keeps_local_data && !has_backup_appeared {
        return Ok(newest);
    }

    let newest = require_complete(newest)?;
    if previous_entries != Some(newest.entries) {
        replace_local_data(remote, deps, &newest, tail)?;
    }
    restore::finish(remote, deps, &newest)?;
    Ok(Some(newest))
}

/// Replaces the directory's content with `manifest` and the WAL tail rows after it.
fn replace_local_data(
    remote: &RemoteLog,
    deps: &LogDeps,
    manifest: &BackupManifest,
    tail: &dyn TailStore,
) -> Result<()> {
    mark_partial(remote, deps, manifest)?;
    restore::download(remote, manifest)?;
    restore::append_tail(remote, manifest, Some(tail))
}

/// Returns true if `primary` is this directory and the directory contains a complete store.
fn is_this_directory(remote: &RemoteLog, primary: Option<&EpochMarker>) -> bool {
    let local = remote.local();
    primary.is_some_and(|primary| primary.token == local.token)
        && !local.is_partial
        && remote.disk.path(superblock::FILE_NAME).exists()
}

/// Returns true if the disk cannot have lost any writes. After a power loss the WAL tail may be
/// ahead of the disk, because both are written concurrently.
fn is_intact(remote: &RemoteLog, deps: &LogDeps) -> Result<bool> {
    let is_this_boot =
        |hash: [u8; 16]| !deps.boot_id.is_empty() && boot_hash(&deps.boot_id) == hash;
    let is_intact = remote
        .disk
        .superblock()?
        .is_some_and(|found| found.closed_cleanly || is_this_boot(found.boot_id));
    Ok(is_intact && !remote.disk.path(segments::SYNC_FAILED).exists())
}

/// Returns true if the disk contains the last bytes of both `manifest` and the WAL tail. The
/// directory's token in the epoch marker is not enough to identify it, because an old snapshot of
/// the primary's directory has the same token.
fn has_last_bytes(
    remote: &RemoteLog,
    manifest: &BackupManifest,
    tail: &dyn TailStore,
) -> Result<bool> {
    let mut matches =
        end_marks::end_mark(&remote.disk, manifest.end.position)? == Some(manifest.end);

    // Read only the last row, and only if it ends after the manifest.
    let within_last_row = tail.initial_end().saturating_sub(1);
    let after = within_last_row.max(manifest.end.position.0);
    tail.for_each_row(after, &mut |row| {
        let bytes = remote.objects.decrypt(&row_name(row.end), row.body)?;
        matches &= end_marks::ends_with(&remote.disk, LogPosition(row.end), &bytes)?;
        Ok(())
    })?;
    Ok(matches)
}

/// Marks the directory as partial, so that its content may be replaced with `manifest`.
///
/// # Errors
/// `Exists` if that could lose data.
fn mark_partial(remote: &RemoteLog, deps: &LogDeps, manifest: &BackupManifest) -> Result<()> {
    // Check that this server can open the backed-up store.
    restore::restored_superblock(manifest, deps)?;

    let local = remote.local();
    let is_other_store =
        local.manifest.entries.epoch > 0 && local.manifest.store_id != manifest.store_id;
    let is_replaceable = local.is_partial || local.has_tail || !has_drive(&remote.disk);
    if is_other_store || !is_replaceable {
        let root = remote.disk.root().display();
        return Err(Error::exists(format!(
            "{root} contains a drive that may have files missing from the backup"
        ))
        .with_hint("give this server an empty data directory"));
    }
    if local.is_partial && !local.is_detached {
        return Ok(());
    }
    remote.update(|local| {
        local.is_partial = true;
        local.is_detached = false;
        local.has_tail = true;
    })
}
