//! The progress of a file, with the names of earlier interfaces. Other programs read these names, here and in
//! `larder status --json`, so they must not change.

use larder_core::ByteSize;
use larder_policy::transfer::percent_of;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A part of a file in these numbers, in bytes.
const SLICE_BYTES: u64 = 1 << 20;

/// The progress of a file, with the names of earlier interfaces.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct FileProgress {
    /// The name of the file.
    pub filename: String,
    /// How many slices have arrived. A slice is a MiB of the file.
    pub slices_received: u64,
    /// How many there are.
    pub total_slices: u64,
    /// From 0 to 100, which means all.
    pub percentage_complete: u64,
    /// True once all has arrived.
    pub is_complete: bool,
    /// The size of the file.
    pub size_bytes: u64,
    /// The same for people, such as `1.5 MiB`.
    pub size_human: String,
    /// The mean speed over the last ten seconds.
    pub speed_bytes_per_sec: u64,
    /// The same for people, such as `1.5 MiB/s`.
    pub speed_human: String,
    /// The time left at this speed; null if nothing moves.
    pub eta_seconds: Option<u64>,
}

impl FileProgress {
    /// Describes the file at `path`, of which `done_bytes` have arrived.
    pub fn new(path: &str, done_bytes: u64, size_bytes: u64, speed_bytes_per_sec: u64) -> Self {
        let is_complete = done_bytes >= size_bytes;
        let total_slices = size_bytes.div_ceil(SLICE_BYTES);
        Self {
            filename: path.rsplit('/').next().unwrap_or_default().to_owned(),
            slices_received: if is_complete { total_slices } else { done_bytes / SLICE_BYTES },
            total_slices,
            percentage_complete: percent_of(done_bytes, size_bytes),
            is_complete,
            size_bytes,
            size_human: ByteSize(size_bytes).to_string(),
            speed_bytes_per_sec,
            speed_human: format!("{}/s", ByteSize(speed_bytes_per_sec)),
            eta_seconds: size_bytes.saturating_sub(done_bytes).checked_div(speed_bytes_per_sec),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_whole_file_is_complete() {
        let almost = FileProgress::new("a/film", (4 << 20) - 1, 4 << 20, 1 << 20);
        assert_eq!((almost.filename.as_str(), almost.percentage_complete), ("film", 99));
        assert_eq!((almost.slices_received, almost.total_slices, almost.is_complete), (3, 4, false));
        assert_eq!((almost.size_human.as_str(), almost.speed_human.as_str()), ("4.0 MiB", "1.0 MiB/s"));
        assert_eq!(almost.eta_seconds, Some(0));
        let empty = FileProgress::new("empty", 0, 0, 0);
        assert_eq!((empty.percentage_complete, empty.is_complete, empty.eta_seconds), (100, true, None));
    }
}
