//! Implements `why` and `free`, which deal with the files that a device caches from a server's
//! project. `larder-sync` does the work and decides what must stay on the device.

use super::fetches::not_remote_error;
use crate::drive::open_drive::OpenDrive;
use crate::drive::projects::OpenProject;
use larder_core::{DrivePath, Result};
use larder_policy::selective_sync::{Decision, Placement};
use larder_sync::PathResidency;
use larder_sync::evictor::FreeReport;
use serde::{Deserialize, Serialize};

/// The response to `larder admin why`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct WhyResponse {
    /// The path that was queried.
    pub path: String,
    /// The path's selective sync placement, as shown to users.
    pub placement: String,
    /// The rule that determines the placement, or `None` if no rule matches.
    pub rule: Option<String>,
    /// The rule's position in the list, starting at 1.
    pub rule_number: Option<usize>,
    /// The device that the rules apply to.
    pub device: String,
    /// The user who wrote the rules.
    pub by: String,
    /// The device on which the rules were written.
    pub on: String,
    /// Number of files at or under the path.
    pub files: u64,
    /// Total size of those files.
    pub total_bytes: u64,
    /// How many of those bytes are on this device.
    pub local_bytes: u64,
    /// The number of bytes that pinning the path would fetch.
    pub pin_would_fetch_bytes: u64,
    /// The number of bytes that `larder free` would free.
    pub freeable_bytes: u64,
}

/// The response to `larder free`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct FreeResponse {
    /// The path that was freed.
    pub path: String,
    /// The result of the eviction.
    #[serde(flatten)]
    pub freed: FreeReport,
}

/// Reports which rule applies to `path`, who set it, and what pinning or freeing the path would
/// change. Also works for hidden paths.
///
/// # Errors
/// `Invalid` if the drive is not a mirror, `NotFound` if the path does not exist, and store errors.
pub fn why(project: &OpenProject<'_>, path: &DrivePath) -> Result<WhyResponse> {
    let (Some(placements), Some(session)) = (project.drive.placements(), project.remote_session())
    else {
        return Err(not_remote_error(&path.to_string()));
    };

    let device_rules = placements.current();
    let PathResidency {
        decision,
        files,
        total_bytes,
        local_bytes,
    } = PathResidency::read(
        &project.drive,
        session.unfiltered_catalog(),
        &device_rules,
        path,
    )?;

    let is_pinned = decision.placement == Placement::Pinned;
    Ok(WhyResponse {
        path: path.to_string(),
        placement: placement_label(decision).to_owned(),
        rule: decision
            .rule
            .map(|index| device_rules.rules.rules()[index].to_string()),
        rule_number: decision.rule.map(|index| index + 1),
        device: session.device.clone(),
        by: device_rules.record.by.clone(),
        on: device_rules.record.on.clone(),
        files,
        total_bytes,
        local_bytes,
        pin_would_fetch_bytes: total_bytes - local_bytes,
        freeable_bytes: if is_pinned { 0 } else { local_bytes },
    })
}

/// Returns the user-facing label for a placement.
fn placement_label(decision: Decision) -> &'static str {
    match decision.placement {
        Placement::Pinned => "Pinned on this device",
        Placement::OnDemand => "On demand",
        Placement::Excluded => "Excluded on this device",
    }
}

/// Evicts a file, or all files in a folder, from the local cache. Files that are pinned, unsent or
/// in use are kept.
///
/// # Errors
/// `Invalid` if the drive is not a mirror, `Denied` if the path is pinned, and store errors.
pub fn free(project: &OpenProject<'_>, path: &DrivePath) -> Result<FreeResponse> {
    let (Some(device), Some(session)) = (project.opened.device(), project.remote_session()) else {
        return Err(not_remote_error(&path.to_string()));
    };
    Ok(FreeResponse {
        path: path.to_string(),
        freed: device.free(session, path)?,
    })
}

/// Like [`free`], for all projects of a device.
///
/// # Errors
/// `Invalid` if the drive is not a mirror, and errors from the server or the store.
pub fn free_all(opened: &OpenDrive) -> Result<FreeResponse> {
    let device = opened
        .device()
        .ok_or_else(|| not_remote_error("the drive"))?;
    Ok(FreeResponse {
        path: DrivePath::default().to_string(),
        freed: device.free_all()?,
    })
}
