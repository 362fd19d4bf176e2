//! The final commit before unmounting, which must not lose changes just because other content is
//! unreadable.
//!
//! Storing a write in the middle of a chunk requires the rest of that chunk. If the chunk is
//! damaged or cannot be fetched from the server, the changes are saved in a separate file, with
//! zeros in place of the missing content.

use super::Mount;
use super::data::is_unreadable_content;
use super::separate_file::labeled_name;
use super::working_file::WorkingFile;
use larder_core::{Error, ErrorKind, Result};
use larder_store::Durability;

impl Mount {
    /// Publishes the changes of all files durably, as the last step of a mount.
    ///
    /// # Errors
    /// Returns the first error. The other files are published nevertheless. If changes had to go
    /// into a separate file, the error names that file.
    pub fn final_sync(&self) -> Result<()> {
        if let Some(autosaver) = &self.autosaver {
            autosaver.shut_down();
        }

        self.publish_all(|file, cause| {
            if is_unreadable_content(&cause) {
                save_separately(file, cause)
            } else {
                Err(cause)
            }
        })
    }
}

/// Stores the changes in a new file next to `file`. The returned error names that file.
fn save_separately(file: &WorkingFile, cause: Error) -> Result<()> {
    let Some(salvaged) = file.salvage()? else {
        return Ok(());
    };
    let created = file.create_separate_file(
        &|name, number| labeled_name(name, "incomplete", number),
        &salvaged.root,
        salvaged.mtime,
        Durability::Process,
    );
    let name = match created {
        Err(error) if error.kind() == ErrorKind::Exists => return Err(cause),
        created => created?.name,
    };
    file.discard_autosave();

    let message =
        format!("changes were saved in \"{name}\", with zeros for content that could not be read");
    Err(Error::new(cause.kind(), message).with_source(cause))
}
