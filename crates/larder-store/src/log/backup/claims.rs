//! Checks that precede taking a backup away from another server, either by a restore or by
//! reclaiming it.

use super::deps::BackupDeps;
use super::restore::has_drive;
use crate::log::backup_format::manifest::BackupManifest;
use crate::log::backup_format::{RemoteLog, in_parallel, primaries};
use crate::log::disk::Disk;
use crate::log::settings::LogDeps;
use larder_core::{Error, ErrorKind, Result, Timestamp};
use std::collections::HashSet;
use std::path::Path;

/// The server that a restore would take the backup away from. It may still be running however old
/// its last upload is, because an idle server uploads nothing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CurrentPrimary {
    /// The server's host name.
    pub host: String,
    /// The time of the newest restore point, if there is one that can be read.
    pub last_upload: Option<Timestamp>,
    /// True if the server belongs to a cluster, whose database may have changes that the backup
    /// lacks.
    pub is_in_cluster: bool,
}

/// Returns the server that a restore into `folder` would replace, without writing anything. Returns
/// `None` if there is no backup, if the restore has already claimed it, or if `folder` contains a
/// drive.
///
/// # Errors
/// `Denied` if the key is wrong; object store and disk errors.
pub fn current_primary(
    folder: &Path,
    deps: &LogDeps,
    backup: &BackupDeps,
) -> Result<Option<CurrentPrimary>> {
    let disk = Disk::new(folder.to_owned(), deps.trace.clone());
    let remote = backup.remote_log(&disk, deps)?;
    let local = remote.local();
    if has_drive(&disk) && !local.is_partial {
        return Ok(None);
    }

    let Some((epoch, marker)) = primaries::last_primary(&remote.objects, primaries::NO_EPOCH)?
    else {
        return Ok(None);
    };
    let (host, is_in_cluster) = match marker {
        Some(marker) if marker.token == local.token => return Ok(None),
        Some(marker) => (marker.host, marker.is_in_cluster),
        None => ("an unknown host".to_owned(), false),
    };

    // The restore itself reports a manifest that cannot be read.
    let last_upload = match primaries::newest_manifest(&remote.objects, epoch, None) {
        Ok(Some(newest)) => Some(newest.time),
        Ok(None) | Err(_) => None,
    };
    Ok(Some(CurrentPrimary {
        host,
        last_upload,
        is_in_cluster,
    }))
}

/// Returns the backup's latest epoch, and the manifest from which this data directory can continue
/// after claiming the next one. Returns `None` if no other server has taken over the backup.
///
/// # Errors
/// `Conflict` if the backup belongs to a cluster or another drive, or lacks objects that the
/// manifest lists.
pub(super) fn plan_reclaim(remote: &RemoteLog) -> Result<Option<(u32, BackupManifest)>> {
    let objects = &remote.objects;
    let local = remote.local();
    let own_epoch = local.manifest.entries.epoch;
    let Some((last_epoch, marker)) = primaries::last_primary(objects, own_epoch)? else {
        return Ok(None);
    };
    let marker =
        marker.ok_or_else(|| primaries::lost_error(&[primaries::marker_name(last_epoch)]))?;
    let Some(newest) = primaries::newest_manifest(objects, last_epoch, None)? else {
        return Ok(None);
    };

    // There is nothing to reclaim if both the last marker and the newest manifest are ours. The
    // marker alone is not enough, because an interrupted reclaim may have written it.
    let author = primaries::primary(objects, newest.entries.epoch)?;
    if marker.token == local.token && author.is_some_and(|author| author.token == local.token) {
        return Ok(None);
    }

    let rejection = |reason: &str| {
        Error::conflict(format!("cannot reclaim the backup: {reason}"))
            .with_hint("run `larder backup stop`, and start a new backup in another location")
    };
    if marker.is_in_cluster {
        return Err(rejection("it now belongs to a cluster"));
    }
    if newest.store_id != local.manifest.store_id {
        return Err(rejection("it belongs to a different drive"));
    }
    let own = primaries::newest_manifest(objects, own_epoch, Some(local.manifest.clone()))?;
    let own = own.ok_or_else(|| rejection("this server has never uploaded to it"))?;

    // The other server may have deleted the objects that its own manifest no longer lists.
    let listed: HashSet<String> = newest.objects().map(|(name, _)| name).collect();
    let unlisted: Vec<_> = own
        .objects()
        .filter(|(name, _)| !listed.contains(name))
        .collect();
    // Reading one byte shows whether an object still exists.
    let checked = in_parallel(&unlisted, |(name, len)| {
        objects.get_range(name, *len as usize, 0..1)
    });
    match checked {
        Ok(_) => Ok(Some((last_epoch, own))),
        Err(error) if error.kind() == ErrorKind::Corrupt => Err(rejection(
            "the other server has deleted data that this server needs",
        )),
        Err(error) => Err(error),
    }
}
