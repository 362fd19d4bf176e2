//! The file `backup-state`, in which a data directory records what it knows about its backup, so
//! that startup needs no network.
//!
//! The file uses the encoding of [`super::manifest`], followed by a little-endian CRC32C.

use super::manifest::{self, BackedUpSegment, BackupManifest};
use crate::log::disk::Disk;
use larder_core::{Error, Result};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The name of the file.
pub(crate) const FILE_NAME: &str = "backup-state";
/// The name of the file up to 6d78432d. Only a primary renames it, so a standby, a view of a restore
/// point and an export may still find it under this name.
const FORMER_FILE_NAME: &str = "copy-state";
/// An empty file that exists from a restore or a failover until the data is back on the disk, or
/// until the drive offloads something.
pub(crate) const FETCH_MARKER: &str = "backup-fetch";

/// The content of the file.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct LocalState {
    /// Identifies this data directory in epoch markers.
    pub token: [u8; 16],
    /// A durable backup manifest. The local log has either the bytes of its segment parts or holes
    /// in their place.
    pub manifest: BackupManifest,
    /// True if some bytes may exist only in the backup.
    pub has_holes: bool,
    /// True while a restore or a standby is filling the directory, which cannot be opened until
    /// that finishes.
    pub is_partial: bool,
    /// True if this directory only reads from the backup and never changes it.
    pub is_detached: bool,
    /// True if every acknowledged write is in the backup or the WAL tail, so the directory can
    /// safely be overwritten.
    pub has_tail: bool,
    /// The file has this after the other fields, and only if segments were discarded.
    #[serde(skip)]
    pub catch_up: CatchUp,
}

/// The state of a backup that has to move past discarded segments before it can store a manifest.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct CatchUp {
    /// The segments that compaction has deleted before they were uploaded.
    pub discarded: BTreeSet<u32>,
    /// What has been uploaded since the last manifest, so that the next process can continue.
    pub uploaded: BTreeMap<u32, BackedUpSegment>,
}

impl LocalState {
    /// Creates the state of a data directory that has no backup yet.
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
        let Some(bytes) = disk.read(stored_name(disk))? else {
            return Ok(None);
        };
        match bytes.split_last_chunk() {
            Some((content, crc)) if crc32c::crc32c(content) == u32::from_le_bytes(*crc) => {
                let local = match manifest::decode::<(Self, _)>(FILE_NAME, content) {
                    Ok((local, catch_up)) => Self { catch_up, ..local },
                    Err(_) => manifest::decode(FILE_NAME, content)?,
                };
                Ok(Some(local))
            }
            _ => Err(unusable_error("damaged")),
        }
    }

    pub(super) fn save(&self, disk: &Disk) -> Result<()> {
        let mut bytes = if self.catch_up.discarded.is_empty() {
            manifest::encode(self)
        } else {
            manifest::encode(&(self, &self.catch_up))
        };
        bytes.extend_from_slice(&crc32c::crc32c(&bytes).to_le_bytes());
        disk.replace(stored_name(disk), &bytes)
    }
}

/// Returns the name that the file has on `disk`, or will get there.
pub(crate) fn stored_name(disk: &Disk) -> &'static str {
    let folder = disk.base().unwrap_or(disk.root());
    if !folder.join(FILE_NAME).exists() && folder.join(FORMER_FILE_NAME).exists() {
        FORMER_FILE_NAME
    } else {
        FILE_NAME
    }
}

/// Returns the error for an unusable state file. `problem` is a word such as "damaged" or
/// "missing".
pub(crate) fn unusable_error(problem: &str) -> Error {
    Error::corrupt(format!(
        "{FILE_NAME} is {problem}, so offloaded files cannot be found"
    ))
    .with_hint("restore the drive into an empty folder with `larder up --restore-from`")
}
