//! The instance lock, a file that marks a data directory as belonging to a server in a cluster.
//!
//! Such a directory may lag behind the drive, so it is only opened after the server has become the
//! primary. The file also records what the server is currently doing.

use larder_core::{Error, Result};
use std::fs::{File, TryLockError};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;

/// Name of the lock file. Its first line contains a PID, a space, and a human-readable state.
const INSTANCE_LOCK_FILE: &str = "seat";
/// Prefix of the state of a standby that is unable to take over.
pub const BLOCKED_PREFIX: &str = "standby, blocked";

/// A held instance lock. Only one process can hold it at a time.
pub struct InstanceLock {
    file: File,
    name: String,
}

impl InstanceLock {
    /// Marks `data` as part of a cluster and acquires its instance lock, which is held until the
    /// process exits.
    ///
    /// # Errors
    /// `Conflict` if another process holds the lock, and I/O errors.
    pub fn acquire(data: &Path, boot_id: &str) -> Result<Self> {
        let path = data.join(INSTANCE_LOCK_FILE);
        let io_error = |e| Error::io(path.display().to_string(), e);
        let file = File::options()
            .create(true)
            .truncate(false)
            .write(true)
            .open(&path)
            .map_err(io_error)?;

        file.try_lock().map_err(|error| match error {
            TryLockError::WouldBlock => {
                Error::conflict(format!("Larder is already running in {}", data.display()))
            }
            TryLockError::Error(e) => io_error(e),
        })?;
        // Make the new file durable, so that the directory is still marked after a crash.
        File::open(data)
            .and_then(|folder| folder.sync_all())
            .map_err(io_error)?;

        let metadata = file.metadata().map_err(io_error)?;
        // The name is unique: a copy of the directory has a different inode, and another machine
        // has a different boot ID. If the boot ID is unknown, only a random name is unique.
        let name = if boot_id.is_empty() {
            format!("{:x}", u128::from_be_bytes(larder_system::random::array()))
        } else {
            format!("{boot_id} {} {}", metadata.dev(), metadata.ino())
        };
        Ok(Self { file, name })
    }

    /// Returns an identifier that no other running process shares.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Records the server's current state in the lock file.
    pub fn set_state(&self, state: &str) {
        let line = format!("{} {state}\n", std::process::id());
        // The end of a longer, older state may remain, but readers only use the first line.
        // Ignore errors such as a full disk. The only consequence is that commands show less detail
        // about this server.
        let _ = self.file.write_all_at(line.as_bytes(), 0);
    }
}

/// Returns the recorded state of the cluster server running in `data`, if there is one.
pub fn state(data: &Path) -> Option<String> {
    let text = std::fs::read_to_string(data.join(INSTANCE_LOCK_FILE)).ok()?;
    let (pid, state) = text.lines().next()?.split_once(' ')?;
    let is_running = Path::new("/proc").join(pid).exists();
    is_running.then(|| state.to_owned())
}

/// Checks that `data` is not part of a cluster, and can therefore be opened without becoming the
/// primary.
///
/// # Errors
/// `Unavailable` if a cluster server is running there, and `Invalid` if one has run there before.
pub fn check_standalone(data: &Path) -> Result<()> {
    if !data.join(INSTANCE_LOCK_FILE).exists() {
        return Ok(());
    }
    Err(match state(data) {
        Some(state) => Error::unavailable(state).with_hint("run commands on the primary"),
        None => Error::invalid(format!(
            "{} belongs to a server in a cluster",
            data.display()
        ))
        .with_hint(
            "start it with --cluster and run commands on the primary; the guide explains how to \
             leave a cluster",
        ),
    })
}

/// Returns the error for an attempt to mount on a cluster server. Mounts are not supported there,
/// because the kernel would keep serving cached data after a failover.
pub fn mounts_unsupported_error() -> Error {
    Error::invalid(
        "a server in a cluster cannot mount the drive itself: use `larder mount ADDRESS`",
    )
}
