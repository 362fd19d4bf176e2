//! Unsaved → a separate file: the last commit of a mount, which must not lose changes because other content
//! cannot be read.
//!
//! To store a new byte in the middle of a chunk, the rest of the chunk is needed. If it is damaged, or is
//! only on the server and cannot be fetched, the changes go into a separate file, with zeros for the missing
//! content.

use super::Mount;
use super::data::lacks_content;
use super::file::WorkingFile;
use larder_core::{Error, ErrorKind, Result};
use larder_store::Durability;

impl Mount {
    /// Publishes the changes of all files durably, as the last step of a mount.
    ///
    /// # Errors
    /// Returns the first error. The other files are published nevertheless. If changes had to go into a
    /// separate file, the error names that file.
    pub fn save_last(&self) -> Result<()> {
        self.publish_all(|file, why| if lacks_content(&why) { save_separately(file, why) } else { Err(why) })
    }
}

/// Stores the changes in a new file next to `file`. The returned error names that file.
fn save_separately(file: &WorkingFile, why: Error) -> Result<()> {
    let Some(kept) = file.salvage()? else { return Ok(()) };
    let beside = match file.create_separate_file(&kept.head, kept.mtime, Durability::Process) {
        Err(error) if error.kind() == ErrorKind::Exists => return Err(why),
        beside => beside?.name,
    };
    let what = format!("changes were saved in \"{beside}\", with zeros for content that could not be read");
    Err(Error::new(why.kind(), what).with_source(why))
}
