//! File transfer progress, using the field names of the Focused File Sync specification. External
//! tools read these fields, both here and in `larder status --json`, so the names must not change.

use larder_core::ByteSize;
use larder_policy::transfer::percent_of;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The size of a slice, the unit of the slice counters, in bytes.
const SLICE_BYTES: u64 = 1 << 20;

/// The progress of a file transfer, using the field names of the Focused File Sync specification.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct FileProgress {
    /// The file name.
    pub filename: String,
    /// The number of slices received. A slice is 1 MiB of the file.
    pub slices_received: u64,
    /// The total number of slices.
    pub total_slices: u64,
    /// Progress from 0 to 100, where 100 means complete.
    pub percentage_complete: u64,
    /// True once the whole file has been received.
    pub is_complete: bool,
    /// The file size in bytes.
    pub size_bytes: u64,
    /// The file size in human-readable form, such as `1.5 MiB`.
    pub size_human: String,
    /// The average speed over the last ten seconds.
    pub speed_bytes_per_sec: u64,
    /// The speed in human-readable form, such as `1.5 MiB/s`.
    pub speed_human: String,
    /// The estimated time remaining at the current speed. Null if no data is being transferred.
    pub eta_seconds: Option<u64>,
}

impl FileProgress {
    /// Computes the progress of the file at `path`, of which `done_bytes` have been received.
    pub fn new(path: &str, done_bytes: u64, size_bytes: u64, speed_bytes_per_sec: u64) -> Self {
        let is_complete = done_bytes >= size_bytes;
        let total_slices = size_bytes.div_ceil(SLICE_BYTES);
        Self {
            filename: path.rsplit('/').next().unwrap_or_default().to_owned(),
            slices_received: if is_complete {
                total_slices
            } else {
                done_bytes / SLICE_BYTES
            },
            total_slices,
            percentage_complete: percent_of(done_bytes, size_bytes),
            is_complete,
            size_bytes,
            size_human: ByteSize(size_bytes).to_string(),
            speed_bytes_per_sec,
            speed_human: format!("{}/s", ByteSize(speed_bytes_per_sec)),
            eta_seconds: size_bytes
                .saturating_sub(done_bytes)
                .checked_div(speed_bytes_per_sec),
        }
    }
}
