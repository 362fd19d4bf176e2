//! The dependencies and settings of a drive.
//!
//! The stores do not enforce access rules themselves. File changes go through
//! [`Drive::commit`](crate::Drive::commit), which enforces locks, privileges and quotas.

use crate::Clock;
use crate::actor::OwnerAccount;
use larder_core::DAY_NS;
use larder_store::{Catalog, ChunkStore};
use std::path::PathBuf;
use std::sync::Arc;

/// The default retention of history: 30 days.
const DEFAULT_HISTORY_NS: i64 = 30 * DAY_NS;

/// The components of a drive.
#[derive(Clone)]
pub struct DriveDeps {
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
    /// [`Retention::set_history_ns`](crate::Retention::set_history_ns).
    pub history_ns: i64,
    /// Capacity of the chunk cache in bytes.
    pub chunk_cache_bytes: usize,
    /// Resolves a local uid to the user name that history shows for changes made in a mount.
    pub local_name: fn(u32) -> String,
    /// Takes precedence over `local_name` for the user who runs the server.
    pub owner: OwnerAccount,
    /// Memory limit in bytes for the manifests of a mount's open files. A single file can need up
    /// to 384 MiB.
    pub manifest_memory_bytes: usize,
    /// The data directory, or `None` for an in-memory drive.
    pub data_dir: Option<PathBuf>,
    /// Directory for the staging files of open files. Defaults to the staging folder in the data
    /// directory, or to the system's temporary directory if there is no data directory.
    pub staging_dir: Option<PathBuf>,
}

impl Default for DriveSettings {
    fn default() -> Self {
        Self {
            history_ns: DEFAULT_HISTORY_NS,
            chunk_cache_bytes: 64 << 20,
            local_name: |uid| format!("uid {uid}"),
            owner: OwnerAccount::default(),
            manifest_memory_bytes: 512 << 20,
            data_dir: None,
            staging_dir: None,
        }
    }
}

/// Draws a random value to use as retry jitter.
pub(crate) fn jitter(random: fn(&mut [u8])) -> u32 {
    let mut bytes = [0; 4];
    random(&mut bytes);
    u32::from_le_bytes(bytes)
}
