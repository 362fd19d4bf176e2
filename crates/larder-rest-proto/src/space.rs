//! Where a server's disk space went.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A server's disk usage after deduplication and compression. Shared data counts once, in the first
/// of the five categories that needs it. Together they equal the size of the data directory plus
/// `offloaded_bytes`.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct SpaceUsage {
    /// When the usage was measured. On a large drive, this can be some time ago.
    #[schema(format = DateTime)]
    pub measured_at: String,
    /// The current files.
    pub current_bytes: u64,
    /// The old versions of current files.
    pub version_bytes: u64,
    /// Deleted files and projects that can still be restored, with their old versions.
    pub deleted_bytes: u64,
    /// Data that is no longer needed, and that garbage collection has not freed yet.
    pub garbage_bytes: u64,
    /// Metadata, the index, thumbnails, unfinished uploads and reserved space.
    pub other_bytes: u64,
    /// How much of the total is only in the backup.
    pub offloaded_bytes: u64,
    /// Up to 10 files whose old versions take the most space, largest first. Only includes the
    /// caller's own projects.
    pub largest_histories: Vec<LargeHistory>,
}

/// A file whose old versions take at least 1 MiB.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct LargeHistory {
    /// The name of the project.
    pub project: String,
    /// The path in the project.
    pub path: String,
    /// The number of old versions.
    pub versions: u64,
    /// The bytes that they take in addition to the current files.
    pub bytes: u64,
}
