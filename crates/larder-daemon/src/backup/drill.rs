//! Restore drills, which test that a backup is usable.
//!
//! A drill restores the drive into a scratch folder, counts all files and folders, reads a sample
//! of files from each project, and removes the folder. It only reads from the bucket, so the server
//! keeps running, and it never uses data on the server's disk.

use crate::config::StoreSettings;
use crate::config::backup_record::DriveBackup;
use crate::drive::open_drive::{OpenDrive, log_deps};
use larder_core::{Error, Node, NodeId, Result, name, stop};
use larder_drive::maintenance::TaskProgress;
use larder_drive::{Drive, LocalState};
use larder_store::log::backup::{RestoreMode, restore};
use larder_system::time::rfc3339;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::HashSet;
use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

/// Name of the scratch folder inside the data directory. `/tmp` is often small, and is less
/// private.
const SCRATCH_FOLDER: &str = "drill";
/// Number of attempts to pick a random file in each project.
const SAMPLES_PER_PROJECT: usize = 16;
/// Maximum number of files read across all projects.
const MAX_FILES: u64 = 256;
/// Maximum number of entries per folder to pick from.
const MAX_ENTRIES: usize = 1000;
/// Maximum number of bytes read at each end of a file.
const MAX_READ_BYTES: u64 = 256 << 10;

/// Ensures that only one drill at a time uses the scratch folder.
static RUNNING: Mutex<()> = Mutex::new(());

/// The response to `larder backup drill`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct DrillResponse {
    /// The time of the newest restore point in the backup.
    pub as_of: String,
    /// Bytes downloaded before the drive could be opened.
    pub received_bytes: u64,
    /// How long it took to restore and open the drive, in milliseconds.
    pub opened_ms: u64,
    /// How long the whole drill took, in milliseconds.
    pub took_ms: u64,
    /// Number of projects checked.
    pub projects: u64,
    /// Number of files, folders and other nodes, including deleted ones that are still in the
    /// history.
    pub nodes: u64,
    /// Number of files sampled.
    pub read_files: u64,
    /// Bytes read from the sampled files.
    pub read_bytes: u64,
}

/// Runs a restore drill for the drive with the settings `live_settings`.
///
/// # Errors
/// - `NotFound` if the backup cannot be restored yet.
/// - `Corrupt` if the backup is damaged.
/// - `Conflict` if a drill is already running.
/// - `Unavailable` if the bucket is unreachable.
/// - `NoSpace` if the disk is full.
pub fn drill(
    live_settings: &StoreSettings,
    backup: &DriveBackup,
    progress: &dyn Fn(TaskProgress),
) -> Result<DrillResponse> {
    let _running = RUNNING
        .try_lock()
        .ok_or_else(|| Error::conflict("a restore drill is already running"))?;
    let backup = DriveBackup {
        primary_lease: None,
        ..backup.clone()
    };
    let settings = StoreSettings {
        data: live_settings.data.join(SCRATCH_FOLDER),
        backup: Some(backup.clone()),
        ..live_settings.clone()
    };
    // Clean up in case a process died during the previous drill.
    remove_scratch_folder(&settings.data)?;
    let response = restore_and_check(&settings, &backup, progress);
    let removed = remove_scratch_folder(&settings.data);
    let response = response?;
    removed?;
    Ok(response)
}

fn remove_scratch_folder(folder: &Path) -> Result<()> {
    match std::fs::remove_dir_all(folder) {
        Err(e) if e.kind() != std::io::ErrorKind::NotFound => {
            Err(Error::io("remove the drill's scratch folder", e))
        }
        _ => Ok(()),
    }
}

fn restore_and_check(
    settings: &StoreSettings,
    backup: &DriveBackup,
    progress: &dyn Fn(TaskProgress),
) -> Result<DrillResponse> {
    let report_step = |step: &str| {
        progress(TaskProgress {
            step: step.into(),
            ..TaskProgress::default()
        })
    };
    let started = Instant::now();

    report_step("Restoring");
    let restored = restore(
        &settings.data,
        &log_deps(settings)?,
        &backup.deps,
        RestoreMode::Inspect { at: None },
    )?;
    if restored.is_index_lost {
        let message =
            "the backup has lost a part of the index, so a restore would have to rebuild it";
        return Err(Error::corrupt(message).with_hint("run `larder backup verify`"));
    }

    let opened = OpenDrive::open(settings)?;
    let mut response = DrillResponse {
        as_of: rfc3339(restored.as_of),
        received_bytes: restored.received_bytes,
        opened_ms: started.elapsed().as_millis() as u64,
        ..DrillResponse::default()
    };

    report_step("Checking");
    let checked = check(&opened, &mut response);
    let closed = opened.close();
    checked.and(closed)?;

    response.took_ms = started.elapsed().as_millis() as u64;
    Ok(response)
}

fn check(opened: &OpenDrive, response: &mut DrillResponse) -> Result<()> {
    opened.store.check_complete()?;
    let projects = &opened.maintenance.projects;
    let mismatches = projects.recount(opened.drive.now())?;
    if !mismatches.is_empty() {
        let message = "the restored drive's file count does not match its counters";
        return Err(Error::corrupt(message)
            .with_hint("run `larder admin scrub` and `larder backup verify`"));
    }
    response.nodes = projects.counts()?.nodes;
    opened.services()?.drives().for_each_drive(|drive| {
        response.projects += 1;
        let mut seen = HashSet::new();
        for _ in 0..SAMPLES_PER_PROJECT {
            stop::check()?;
            if response.read_files >= MAX_FILES {
                continue;
            }
            let Some(file) = pick_random_file(drive)? else {
                continue;
            };
            let is_new = seen.insert(file.id);
            if is_new {
                response.read_bytes += read_both_ends(drive, &file)?;
                response.read_files += 1;
            }
        }
        Ok(())
    })
}

/// Takes a random walk down from the root folder, and returns the file where it ends. Returns
/// `None` if the walk does not end at a file, or if the file's content is only on a device.
fn pick_random_file(drive: &Drive) -> Result<Option<Node>> {
    let mut folder = NodeId::ROOT;
    for _ in 0..name::MAX_PATH_DEPTH {
        let mut entries = drive.tree().list(folder, None, MAX_ENTRIES)?;
        if entries.is_empty() {
            break;
        }
        let index = larder_system::random::jitter() as usize % entries.len();
        let node = entries.swap_remove(index).node;
        if node.is_file() {
            let (state, _) = drive.local_state(&node)?;
            return Ok((state == LocalState::Available).then_some(node));
        }
        if !node.is_folder() {
            break;
        }
        folder = node.id;
    }
    Ok(None)
}

/// Reads the start and end of a file, which verifies those chunks. Returns the number of bytes
/// read.
fn read_both_ends(drive: &Arc<Drive>, file: &Node) -> Result<u64> {
    let reader = drive.reader(file)?;
    let size_bytes = reader.size_bytes();
    let head_end = size_bytes.min(MAX_READ_BYTES);
    let tail_start = size_bytes.saturating_sub(MAX_READ_BYTES).max(head_end);

    let mut read_bytes = 0;
    for (mut offset, end) in [(0, head_end), (tail_start, size_bytes)] {
        while offset < end {
            let length = reader.read(offset, (end - offset) as usize)?.len() as u64;
            if length == 0 {
                return Err(Error::corrupt("a restored file is truncated"));
            }
            offset += length;
            read_bytes += length;
        }
    }
    Ok(read_bytes)
}
