//! Tries a restore: gets the drive from its copy into a folder of its own, counts all files and folders,
//! reads some files of each project, and removes the folder. It only reads in the bucket, so the server goes
//! on, and it never uses what the server has on its disk.

use crate::config::StoreSettings;
use crate::config::copy_record::DriveCopy;
use crate::drive::open_drive::{OpenDrive, log_parts};
use crate::time::rfc3339;
use larder_core::{Error, Node, NodeId, Result, name, stop};
use larder_drive::maintenance::TaskProgress;
use larder_drive::{Drive, LocalState};
use larder_store::log::copy::{Restore, restore};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::HashSet;
use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

/// The folder in the data directory. /tmp is often small, and is not as private.
const FOLDER: &str = "drill";
/// The number of times that a file is picked in each project.
const PICKS: usize = 16;
/// The most files that are read in all projects.
const FILES_MAX: u64 = 256;
/// The most entries of a folder from which one is picked.
const ENTRIES_MAX: usize = 1000;
/// The most bytes that are read at the beginning of a file, and at its end.
const READ_MAX_BYTES: u64 = 256 << 10;

/// Lets one drill at a time use the folder.
static RUNNING: Mutex<()> = Mutex::new(());

/// The answer to `larder copy drill`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct DrillAnswer {
    /// The time of the newest state in the copy.
    pub as_of: String,
    /// Bytes that were received before the drive could be opened.
    pub received_bytes: u64,
    /// The time until it was open.
    pub opened_ms: u64,
    /// The time of the whole drill.
    pub took_ms: u64,
    pub projects: u64,
    /// Files, folders and others, also deleted ones that the history still has.
    pub nodes: u64,
    pub read_files: u64,
    pub read_bytes: u64,
}

/// Runs a drill for the drive with these settings.
///
/// # Errors
/// `NotFound` if the copy cannot be restored yet; `Corrupt` if it is damaged; `Conflict` if a drill runs
/// already; `Unavailable` from the bucket; `NoSpace`.
pub fn drill(own: &StoreSettings, copy: &DriveCopy, progress: &dyn Fn(TaskProgress)) -> Result<DrillAnswer> {
    let _running = RUNNING.try_lock().ok_or_else(|| Error::conflict("a drill runs already"))?;
    let copy = DriveCopy { tail: None, ..copy.clone() };
    let settings = StoreSettings { data: own.data.join(FOLDER), copy: Some(copy.clone()), ..own.clone() };
    // A process may have died during the last one.
    remove(&settings.data)?;
    let answer = try_restore(&settings, &copy, progress);
    let removed = remove(&settings.data);
    answer.and_then(|answer| removed.map(|()| answer))
}

fn remove(folder: &Path) -> Result<()> {
    match std::fs::remove_dir_all(folder) {
        Err(e) if e.kind() != std::io::ErrorKind::NotFound => {
            Err(Error::io("remove the folder of a drill", e))
        }
        _ => Ok(()),
    }
}

fn try_restore(
    settings: &StoreSettings,
    copy: &DriveCopy,
    progress: &dyn Fn(TaskProgress),
) -> Result<DrillAnswer> {
    let step = |what: &str| progress(TaskProgress { what: what.into(), ..TaskProgress::default() });
    let started = Instant::now();
    step("Restoring");
    let restored = restore(&settings.data, &log_parts(settings)?, &copy.parts, Restore::Look { at: None })?;
    let opened = OpenDrive::open(settings)?;
    let mut answer = DrillAnswer {
        as_of: rfc3339(restored.as_of),
        received_bytes: restored.received_bytes,
        opened_ms: started.elapsed().as_millis() as u64,
        ..DrillAnswer::default()
    };
    step("Checking");
    let checked = check(&opened, &mut answer);
    checked.and(opened.close())?;
    Ok(DrillAnswer { took_ms: started.elapsed().as_millis() as u64, ..answer })
}

fn check(opened: &OpenDrive, answer: &mut DrillAnswer) -> Result<()> {
    opened.store.check_complete()?;
    let projects = &opened.maintenance.projects;
    if !projects.recount(opened.drive.now())?.is_empty() {
        let what = "the restored drive does not have as many files as it has counted";
        return Err(Error::corrupt(what).advise("run `larder admin scrub` and `larder copy verify`"));
    }
    answer.nodes = projects.counts()?.nodes;
    opened.team()?.drives().each(|drive| {
        answer.projects += 1;
        let mut seen = HashSet::new();
        for _ in 0..PICKS {
            stop::check()?;
            if answer.read_files < FILES_MAX
                && let Some(file) = pick(drive)?.filter(|file| seen.insert(file.id))
            {
                answer.read_bytes += read(drive, &file)?;
                answer.read_files += 1;
            }
        }
        Ok(())
    })
}

/// Goes down from the top folder by chance. Returns the file at which that ends, unless only a device has it.
fn pick(drive: &Drive) -> Result<Option<Node>> {
    let mut folder = NodeId::ROOT;
    for _ in 0..name::DEPTH_MAX {
        let mut entries = drive.tree().list(folder, None, ENTRIES_MAX)?;
        let Some(index) = (crate::random::jitter() as usize).checked_rem(entries.len()) else { break };
        let node = entries.swap_remove(index).node;
        if !node.is_folder() {
            let is_stored = node.is_file() && drive.local_state(&node)?.0 == LocalState::Available;
            return Ok(is_stored.then_some(node));
        }
        folder = node.id;
    }
    Ok(None)
}

/// Reads the beginning and the end of a file, which verifies these chunks. Returns the number of bytes.
fn read(drive: &Arc<Drive>, file: &Node) -> Result<u64> {
    let reader = drive.reader(file)?;
    let size_bytes = reader.size_bytes();
    let first = size_bytes.min(READ_MAX_BYTES);
    let mut read_bytes = 0;
    for (mut offset, end) in [(0, first), (size_bytes.saturating_sub(READ_MAX_BYTES).max(first), size_bytes)]
    {
        while offset < end {
            let length = reader.read(offset, (end - offset) as usize)?.len() as u64;
            if length == 0 {
                return Err(Error::corrupt("a restored file is shorter than its size"));
            }
            offset += length;
            read_bytes += length;
        }
    }
    Ok(read_bytes)
}
