//! Marks the data directory of a server that takes turns with others. Such a directory may be behind the
//! drive, so it opens only after a take-over. The file also says what the server is doing.

use larder_core::{Error, Result};
use std::fs::{File, TryLockError};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;

/// The name of the file. Its first line has the id of a process, a space, and a text for people.
const SEAT_FILE: &str = "seat";
/// Begins the state of a server that cannot do its part.
pub const BLOCKED: &str = "standby, blocked";

/// The locked file. Only one process has it at a time.
pub struct Seat {
    file: File,
    name: String,
}

impl Seat {
    /// Marks and locks `data`, until the process ends.
    ///
    /// # Errors
    /// `Conflict` if another process has the seat; errors of the disk.
    pub fn take(data: &Path, boot_id: &str) -> Result<Self> {
        let path = data.join(SEAT_FILE);
        let failed = |e| Error::io(path.display().to_string(), e);
        let file = File::options().create(true).truncate(false).write(true).open(&path).map_err(failed)?;
        file.try_lock().map_err(|error| match error {
            TryLockError::WouldBlock => Error::conflict(format!("Larder runs already in {}", data.display())),
            TryLockError::Error(e) => failed(e),
        })?;
        File::open(data).and_then(|folder| folder.sync_all()).map_err(failed)?;
        let found = file.metadata().map_err(failed)?;
        // A copy of the directory has another file, and another machine has another boot.
        let name = if boot_id.is_empty() {
            format!("{:x}", u128::from_be_bytes(crate::random::array()))
        } else {
            format!("{boot_id} {} {}", found.dev(), found.ino())
        };
        Ok(Self { file, name })
    }

    /// Returns a text that no other living process has.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Notes what the server is doing.
    pub fn show(&self, state: &str) {
        let line = format!("{} {state}\n", std::process::id());
        // On a full disk, commands show less.
        let _ = self.file.write_all_at(line.as_bytes(), 0);
    }
}

/// Returns what the server in `data` is doing, if one runs that takes turns with others.
pub fn state(data: &Path) -> Option<String> {
    let text = std::fs::read_to_string(data.join(SEAT_FILE)).ok()?;
    let (process, state) = text.lines().next()?.split_once(' ')?;
    Path::new("/proc").join(process).exists().then(|| state.to_owned())
}

/// Checks that a process may open `data` without a take-over.
///
/// # Errors
/// `Unavailable` if a server runs there that takes turns with others; `Invalid` if one has run there.
pub fn check_alone(data: &Path) -> Result<()> {
    if !data.join(SEAT_FILE).exists() {
        return Ok(());
    }
    Err(match state(data) {
        Some(state) => Error::unavailable(state).advise("run commands at the server that owns the drive"),
        None => Error::invalid(format!("{} is one of several servers of a drive", data.display())).advise(
            "start it with --drive, and run commands at the owner; the guide also shows the way back",
        ),
    })
}

/// Returns the error for a mount at such a server. The kernel would go on showing what it has cached.
pub fn no_mounts() -> Error {
    Error::invalid("a server that takes turns with others mounts nothing: use `larder mount ADDRESS`")
}
