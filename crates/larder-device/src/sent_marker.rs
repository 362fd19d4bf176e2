//! The file that says that a device had no unsent changes when its data directory was closed.
//!
//! Commands check it for the drives that are not mounted, because opening a store is too slow for a
//! status bar. After a crash, the file is missing.

use larder_core::{Error, Result};
use std::fs::{self, File};
use std::path::Path;

/// The marker's name in the data directory.
pub const FILE_NAME: &str = "all-sent";

/// Returns true if the data directory `data` is closed, and holds no unsent changes.
pub fn exists(data: &Path) -> bool {
    data.join(FILE_NAME).exists()
}

/// Creates the marker. A failure only causes a needless warning later.
pub(crate) fn create(data: &Path) {
    let _ = File::create(data.join(FILE_NAME));
}

/// Durably removes the marker. Call this before the device accepts changes.
pub(crate) fn remove(data: &Path) -> Result<()> {
    if !exists(data) {
        return Ok(());
    }
    fs::remove_file(data.join(FILE_NAME))
        .and_then(|()| File::open(data)?.sync_all())
        .map_err(|e| Error::io(data.display().to_string(), e))
}
