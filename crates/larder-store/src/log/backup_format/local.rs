//! The file `copy-state`: what a data directory knows of its copy, so that a start needs no network.
//!
//! It has the encoding of [`super::state`], followed by its CRC32C in little endian.

use super::state::{self, CopyState};
use crate::log::disk::Disk;
use larder_core::{Error, Result};
use serde::{Deserialize, Serialize};

/// The name of the file.
pub(crate) const NAME: &str = "copy-state";

/// The content of the file.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct LocalState {
    /// Identifies this data directory in the markers of owners.
    pub token: [u8; 16],
    /// A state that is stored. The log here has the bytes of its pieces, or holes in their place.
    pub state: CopyState,
    /// True if only the copy may have some bytes.
    pub has_holes: bool,
    /// True while a restore or a standby fills the directory. It cannot be opened then.
    pub is_partial: bool,
    /// True if it only shows the copy, and never changes it.
    pub is_detached: bool,
    /// True if all that it has acknowledged is in the copy or in the tail, so that it may be overwritten.
    pub has_tail: bool,
}

impl LocalState {
    /// Creates the state of a data directory that has no copy yet.
    pub(crate) fn new(random: fn(&mut [u8])) -> Self {
        let mut local = Self::default();
        random(&mut local.token);
        local
    }

    /// Reads the file, if there is one.
    ///
    /// # Errors
    /// `Corrupt` if it is damaged, and errors of the disk.
    pub(crate) fn load(disk: &Disk) -> Result<Option<Self>> {
        let Some(bytes) = disk.read(NAME)? else { return Ok(None) };
        match bytes.split_last_chunk() {
            Some((content, crc)) if crc32c::crc32c(content) == u32::from_le_bytes(*crc) => {
                state::decode(NAME, content).map(Some)
            }
            _ => Err(unusable("damaged")),
        }
    }

    pub(super) fn save(&self, disk: &Disk) -> Result<()> {
        let mut bytes = state::encode(self);
        bytes.extend_from_slice(&crc32c::crc32c(&bytes).to_le_bytes());
        disk.replace(NAME, &bytes)
    }
}

/// Returns the error for a file that is `how`.
pub(crate) fn unusable(how: &str) -> Error {
    Error::corrupt(format!("{NAME} is {how}, so evicted files cannot be found"))
        .advise("restore the drive into an empty folder with `larder up --from`")
}
