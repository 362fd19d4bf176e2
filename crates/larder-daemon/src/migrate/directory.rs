//! The small files of a server's data directory.
//!
//! Up to 6d78432d, the names of the backup's files started with `copy`. A primary renames them.
//! Everyone else uses each file under the name that it has, so any mix of old and new names works.

use larder_core::{Error, Result};
use larder_system::data_directory::{contains_drive, is_device};
use larder_system::directory_format::{Age, DEVICE, SERVER};
use std::fs::{self, File};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

pub(super) const FORMER_KEY_FILE: &str = "copy-key";
const FORMER_NAMES: [&str; 3] = [FORMER_KEY_FILE, "copy.json", "copy-state"];
/// The file that a process locks while it has the store open.
const LOCK_FILE: &str = "lock";

/// Checks that no newer release has written the data directory `data`. Only reads.
///
/// # Errors
/// `Unsupported` if one has; errors from reading the directory.
pub(crate) fn check(data: &Path) -> Result<()> {
    let format = if is_device(data) { DEVICE } else { SERVER };
    format.check(data).map(drop)
}

/// Returns the name under which `data` has the file that is now called `name`.
pub(crate) fn stored_name(data: &Path, name: &'static str) -> &'static str {
    FORMER_NAMES
        .into_iter()
        .find(|former| current_name(former) == name && needs_renaming(data, former))
        .unwrap_or(name)
}

pub(super) fn current_name(former: &str) -> String {
    former.replace("copy", "backup")
}

/// Returns true if `data` has the file `former`, and no file under its current name. A key must
/// never replace another one.
fn needs_renaming(data: &Path, former: &str) -> bool {
    data.join(former).exists() && !data.join(current_name(former)).exists()
}

/// Renames the backup's files, and records the format of the directory. Call this before the store
/// is opened, because the store writes to one of these files.
///
/// # Errors
/// `Conflict` if another process has the drive open; disk errors. The names are then unchanged, and
/// the drive still opens.
pub(crate) fn migrate(data: &Path) -> Result<()> {
    let has_former_names = FORMER_NAMES
        .iter()
        .any(|former| needs_renaming(data, former));
    let is_current = !has_former_names && matches!(SERVER.check(data)?, Age::Current);
    if is_current || !contains_drive(data) {
        return Ok(());
    }

    // The earlier release may still be running, and would no longer find its files.
    let io_error = |e| Error::io(data.display().to_string(), e);
    let lock = File::options()
        .append(true)
        .create(true)
        .mode(0o600)
        .open(data.join(LOCK_FILE))
        .map_err(io_error)?;
    lock.try_lock()
        .map_err(|e| Error::conflict("the drive is in use").with_source(e))?;

    let mut renamed = Vec::new();
    let result = rename_files(data, &mut renamed)
        .map_err(io_error)
        .and_then(|()| SERVER.record(data));
    if result.is_err() {
        // Leave the directory as the earlier release needs it.
        for former in renamed {
            let _ = fs::rename(data.join(current_name(former)), data.join(former));
        }
    }

    // Closing the file would not be enough if another thread has just forked.
    lock.unlock().map_err(io_error)?;
    result
}

/// Durably renames the files that have their former names, and adds those names to `renamed`.
fn rename_files(data: &Path, renamed: &mut Vec<&'static str>) -> std::io::Result<()> {
    for former in FORMER_NAMES {
        if needs_renaming(data, former) {
            fs::rename(data.join(former), data.join(current_name(former)))?;
            renamed.push(former);
        }
    }
    File::open(data)?.sync_all()
}
