//! Earlier versions of a file. Clients know them by the second in which their content changed. Of several in
//! one second, they see the newest.

use super::listing::HistoryItem;
use crate::call::DavCall;
use crate::failure::Failure;
use larder_core::{DrivePath, Error, NodeId, Result};
use larder_drive::{Drive, RestorePoint, VersionEntry};
use std::collections::{BTreeMap, VecDeque};

/// Returns the path of a file, and its earlier versions by their seconds.
fn all(drive: &Drive, file: NodeId) -> Result<(DrivePath, BTreeMap<i64, VersionEntry>)> {
    let path = drive.path_of(file)?;
    let mut versions = drive.history().versions(&path)?;
    versions.retain(|version| version.until.is_some() && version.node.is_file());
    // They are sorted by their ends, so the newest replaces the others.
    let versions = versions.into_iter().map(|version| (version.node.mtime.secs(), version)).collect();
    Ok((path, versions))
}

/// Returns the versions of a file for a list, the newest first.
pub(super) fn items(drive: &Drive, file: NodeId) -> Result<VecDeque<HistoryItem>> {
    let (_, versions) = all(drive, file)?;
    let item = |(second, version): (i64, VersionEntry)| HistoryItem {
        segment: second.to_string(),
        node: version.node,
        deleted_at: None,
    };
    Ok(versions.into_iter().rev().map(item).collect())
}

/// Returns the path of a file, and its version of this second.
///
/// # Errors
/// `NotFound`.
pub(super) fn find(drive: &Drive, file: NodeId, second: i64) -> Result<(DrivePath, VersionEntry)> {
    let (path, mut versions) = all(drive, file)?;
    let version = versions.remove(&second);
    version.map(|version| (path, version)).ok_or_else(|| Error::not_found("the file has no such version"))
}

/// Gives a file the content of an earlier version. The present one becomes an earlier one itself.
pub(super) fn restore(call: &DavCall, file: NodeId, second: i64) -> Result<(), Failure> {
    let drive = &call.service.drive;
    let (path, version) = find(drive, file, second)?;
    drive.history().restore(&call.actor(), &path, RestorePoint::Version(version.number), None)?;
    Ok(())
}
