//! Earlier versions of a file. Clients identify a version by its modification time in seconds, so
//! if several versions share the same second, they see only the newest.

use super::listing::HistoryItem;
use crate::call::DavCall;
use crate::failure::Failure;
use larder_core::{DrivePath, Error, NodeId, Result};
use larder_drive::{Drive, RestorePoint, VersionEntry};
use std::collections::{BTreeMap, VecDeque};

/// Returns the path of a file and its earlier versions, keyed by modification time in seconds.
fn versions_by_second(
    drive: &Drive,
    file: NodeId,
) -> Result<(DrivePath, BTreeMap<i64, VersionEntry>)> {
    let path = drive.path_of(file)?;
    let mut versions = drive.history().versions(&path)?;
    // The current version has no end time, and is left out.
    versions.retain(|version| version.until.is_some() && version.node.is_file());
    // Versions are sorted by when they were replaced. If several have the same modification time in
    // seconds, the newest is inserted last and replaces the others.
    let versions = versions
        .into_iter()
        .map(|version| (version.node.mtime.secs(), version))
        .collect();
    Ok((path, versions))
}

/// Returns the versions of a file as listing items, newest first.
pub(super) fn items(drive: &Drive, file: NodeId) -> Result<VecDeque<HistoryItem>> {
    let (_, versions) = versions_by_second(drive, file)?;
    let item = |(mtime_secs, version): (i64, VersionEntry)| HistoryItem {
        segment: mtime_secs.to_string(),
        node: version.node,
        deleted_at: None,
    };
    Ok(versions.into_iter().rev().map(item).collect())
}

/// Returns the path of a file and its version with the modification time `mtime_secs`.
///
/// # Errors
/// `NotFound` if there is no such version.
pub(super) fn find(
    drive: &Drive,
    file: NodeId,
    mtime_secs: i64,
) -> Result<(DrivePath, VersionEntry)> {
    let (path, mut versions) = versions_by_second(drive, file)?;
    let Some(version) = versions.remove(&mtime_secs) else {
        return Err(Error::not_found("the file has no such version"));
    };
    Ok((path, version))
}

/// Restores an earlier version of a file. The current content becomes an earlier version in turn.
pub(super) fn restore(call: &DavCall, file: NodeId, mtime_secs: i64) -> Result<(), Failure> {
    let drive = &call.service.drive;
    let (path, version) = find(drive, file, mtime_secs)?;
    drive.history().restore(
        &call.actor(),
        &path,
        RestorePoint::Version(version.number),
        None,
    )?;
    Ok(())
}
