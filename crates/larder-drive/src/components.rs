//! The parts and the options of a drive.
//!
//! They check nothing: changes of files go through [`Drive::commit`](crate::Drive::commit), which applies
//! locks, privileges and quotas.

use crate::Clock;
use larder_core::DAY_NS;
use larder_store::{Catalog, ChunkStore};
use std::path::PathBuf;
use std::sync::Arc;

/// The default retention of history: 30 days.
const HISTORY_NS: i64 = 30 * DAY_NS;

/// The components of a drive.
#[derive(Clone)]
pub struct DriveParts {
    /// Stores file content.
    pub chunks: Arc<dyn ChunkStore>,
    /// Stores all metadata.
    pub catalog: Arc<dyn Catalog>,
    /// The only source of the time.
    pub clock: Clock,
    /// Fills a slice with unpredictable bytes.
    pub random: fn(&mut [u8]),
}

/// Options of a drive.
#[derive(Clone, Debug)]
pub struct DriveSettings {
    /// Retention of replaced and deleted versions, in nanoseconds. See
    /// [`Retention::keep_history_for`](crate::Retention::keep_history_for).
    pub history_ns: i64,
    /// Capacity of the chunk cache in bytes.
    pub chunk_cache_bytes: usize,
    /// Returns the name of a user of this machine. The history shows it for changes in a mount.
    pub local_name: fn(u32) -> String,
    /// Memory limit in bytes for the manifests of the files that a mount has open. One file may need 384 MiB.
    pub manifests_bytes: usize,
    /// The data directory; `None` for a drive in memory.
    pub data: Option<PathBuf>,
    /// The folder for the staging files of open files; `None` for that of the data directory or, without one,
    /// the system's temporary directory.
    pub staging: Option<PathBuf>,
}

impl Default for DriveSettings {
    fn default() -> Self {
        Self {
            history_ns: HISTORY_NS,
            chunk_cache_bytes: 64 << 20,
            local_name: |uid| format!("uid {uid}"),
            manifests_bytes: 512 << 20,
            data: None,
            staging: None,
        }
    }
}

/// Returns the jitter of a retry from a source of random bytes.
pub(crate) fn jitter(random: fn(&mut [u8])) -> u32 {
    let mut bytes = [0; 4];
    random(&mut bytes);
    u32::from_le_bytes(bytes)
}
