//! Keeps a restored server closed to its clients until the operator has checked who has access.
//!
//! A backup has the users, members, devices, links and passwords of its time. For example, Ben is
//! removed on Tuesday, and Monday's copy is restored on Friday. The mounts would then upload the
//! week's files to a project that Ben can read again. Only the operator knows about the removal.
//! The same goes for a data directory that is put back from a copy.
//!
//! The server is closed for as long as `restored.json` exists, whatever the file contains. Removing
//! a file also works on a full disk.

use larder_client::save_json;
use larder_core::{Error, Result, Timestamp, existing};
use larder_store::log::Disk;
use larder_system::birth_mark::{self, BIRTH_FILE};
use larder_system::data_directory::RESTORED_FILE;
use larder_system::paths::contains_drive;
use larder_system::time::{rfc3339, to_local};
use serde::{Deserialize, Serialize};
use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// The content of the file.
#[derive(Serialize, Deserialize)]
struct Restored {
    /// The time of the restore point. `None` until the restore has finished.
    as_of: Option<Timestamp>,
}

/// Whether the server of a data directory is closed after a restore.
pub(crate) struct RestoreHold {
    path: PathBuf,
    is_closed: Arc<AtomicBool>,
}

impl RestoreHold {
    /// Closes the drive in `data`, which is being restored, or has been restored to the time
    /// `as_of`.
    ///
    /// # Errors
    /// Disk errors.
    pub(crate) fn create(data: &Path, as_of: Option<Timestamp>) -> Result<()> {
        let disk = Disk::new(data.to_owned(), None);
        save_json(&disk, RESTORED_FILE, &Restored { as_of })
    }

    /// Removes the hold of a restore that ended before it wrote any of the drive, so that the hold
    /// does not close a new drive.
    ///
    /// # Errors
    /// Disk errors.
    pub(crate) fn remove_unused(data: &Path) -> Result<()> {
        let hold = Self::open(data, false);
        if hold.is_closed() && !contains_drive(data) {
            hold.release()?;
        }
        Ok(())
    }

    /// Reads the state of the drive in `data`. A view of a restore point is open, because it is
    /// temporary. It closes if it is ever started as the real drive.
    pub(crate) fn open(data: &Path, is_view: bool) -> Self {
        let path = data.join(RESTORED_FILE);
        let is_closed = !is_view && path.try_exists().unwrap_or(true);
        Self {
            path,
            is_closed: Arc::new(AtomicBool::new(is_closed)),
        }
    }

    /// Closes the drive if its directory `data` is a copy, and treats the directory as the original
    /// from now on. The caller must have opened the store.
    ///
    /// # Errors
    /// Disk errors, if the drive cannot be closed.
    pub(crate) fn close_if_copied(&self, data: &Path) -> Result<()> {
        if !self.is_closed() && birth_mark::is_copy(data) {
            // A rename works on a full disk, and no crash can leave the copy with neither file.
            std::fs::rename(data.join(BIRTH_FILE), &self.path)
                .map_err(|e| Error::io(self.path.display().to_string(), e))?;
            self.is_closed.store(true, Ordering::Relaxed);
        }
        if let Err(error) = birth_mark::renew(data) {
            tracing::debug!(%error, "failed to mark the data directory as the original");
        }
        Ok(())
    }

    /// Returns true if the server rejects its clients.
    pub(crate) fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::Relaxed)
    }

    /// Returns the flag behind [`RestoreHold::is_closed`], for the HTTP server.
    pub(crate) fn flag(&self) -> Arc<AtomicBool> {
        self.is_closed.clone()
    }

    /// Returns the local time of the restore point, if it is known.
    pub(crate) fn restored_as_of(&self) -> Option<String> {
        let restored: Restored = serde_json::from_slice(&std::fs::read(&self.path).ok()?).ok()?;
        Some(to_local(&rfc3339(restored.as_of?)))
    }

    /// Lets clients in.
    ///
    /// # Errors
    /// Disk errors.
    pub(crate) fn release(&self) -> Result<()> {
        let io_error = |e| Error::io(self.path.display().to_string(), e);
        // The mark of a copy is still there if the disk was too full for a new one.
        let data = self.path.with_file_name(".");
        if birth_mark::is_copy(&data) {
            std::fs::remove_file(data.join(BIRTH_FILE)).map_err(io_error)?;
        }
        existing(std::fs::remove_file(&self.path).map_err(io_error))?;
        // Without this, a power cut could close the server again.
        let folder = File::open(data);
        folder
            .and_then(|folder| folder.sync_all())
            .map_err(io_error)?;

        self.is_closed.store(false, Ordering::Relaxed);
        Ok(())
    }
}
