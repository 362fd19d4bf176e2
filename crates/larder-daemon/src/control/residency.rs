//! Answers `why` and `free`, which concern the files of a server's project that a device stores.
//! `larder-sync` does the work, and decides what must stay on the device.

use super::fetches::not_remote;
use crate::drive::open_drive::OpenDrive;
use larder_core::{DrivePath, Result};
use larder_policy::rules::{Decision, Placement};
use larder_sync::PathResidency;
use larder_sync::evictor::Freed;
use serde::{Deserialize, Serialize};

/// The answer to `larder admin why`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct WhyAnswer {
    pub path: String,
    /// The placement of the path, in the words that users read.
    pub placement: String,
    /// The rule that decides; `None` if no rule does.
    pub rule: Option<String>,
    /// Its number, from 1.
    pub rule_number: Option<usize>,
    pub device: String,
    /// The user who wrote the rules.
    pub by: String,
    /// The device on which they were written.
    pub on: String,
    /// Files at and below the path.
    pub files: u64,
    /// Their size.
    pub total_bytes: u64,
    /// The number of their bytes that are here.
    pub here_bytes: u64,
    /// The number of bytes that pinning the path would fetch.
    pub pin_would_fetch_bytes: u64,
    /// The number of bytes that `larder free` would free.
    pub free_would_give_bytes: u64,
}

/// The answer to `larder free`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct FreeAnswer {
    pub path: String,
    #[serde(flatten)]
    pub freed: Freed,
}

/// Returns which rule applies to `path`, who set it, and what pinning or freeing the path would change. Works
/// for hidden paths, too.
///
/// # Errors
/// `Invalid` if the drive mirrors no server; `NotFound` if there is no such path; errors of the store.
pub fn why(opened: &OpenDrive, path: &DrivePath) -> Result<WhyAnswer> {
    let remote = opened.drive.placements().zip(opened.sync());
    let (placements, sync) = remote.ok_or_else(|| not_remote(&path.to_string()))?;
    let device_rules = placements.current();
    let PathResidency { decision, files, total_bytes, here_bytes } =
        PathResidency::read(&opened.drive, sync.known(), &device_rules, path)?;
    let is_pinned = decision.placement == Placement::Pinned;
    Ok(WhyAnswer {
        path: path.to_string(),
        placement: word(decision).to_owned(),
        rule: decision.rule.map(|rule| device_rules.rules.rules()[rule].to_string()),
        rule_number: decision.rule.map(|rule| rule + 1),
        device: sync.device.clone(),
        by: device_rules.ruled.by.clone(),
        on: device_rules.ruled.on.clone(),
        files,
        total_bytes,
        here_bytes,
        pin_would_fetch_bytes: total_bytes - here_bytes,
        free_would_give_bytes: if is_pinned { 0 } else { here_bytes },
    })
}

/// Returns the placement in the words that users read.
fn word(decision: Decision) -> &'static str {
    match decision.placement {
        Placement::Pinned => "Always keep on this device",
        Placement::OnDemand => "Fetched when it is opened",
        Placement::Excluded => "Not shown on this device",
    }
}

/// Drops the local copy of `path`, a file or all files in a folder. Keeps files that are pinned, not sent yet
/// or in use.
///
/// # Errors
/// `Invalid` if the drive mirrors no server; `Denied` if the path is pinned; errors of the store.
pub fn free(opened: &OpenDrive, path: &DrivePath) -> Result<FreeAnswer> {
    let evictor = opened.evictor().ok_or_else(|| not_remote(&path.to_string()))?;
    Ok(FreeAnswer { path: path.to_string(), freed: evictor.free(path)? })
}
