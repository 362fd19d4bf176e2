//! Tracks how much of each unsent file the server has, and how fast the upload is.

use larder_core::{ManifestRoot, NodeId};
use serde::{Deserialize, Serialize};
use std::collections::{HashMap, HashSet};
use std::time::Duration;

/// The time over which the speed is averaged.
const SPEED_WINDOW: Duration = Duration::from_secs(10);

/// The progress of a project's uploads.
#[derive(Clone, Default)]
pub(super) struct Progress {
    /// The files whose upload has begun.
    pub(super) files: HashMap<NodeId, FileProgress>,
    /// The files in the current request.
    pub(super) active: HashSet<NodeId>,
    /// The files that were deferred after their last attempt.
    pub(super) blocked: HashSet<NodeId>,
    recent_bytes: f64,
    recent_time: Duration,
}

/// The progress of one file.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct FileProgress {
    /// The digest of the content that is being uploaded.
    digest: [u8; 16],
    /// The bytes that the current attempt has sent, or has found on the server.
    confirmed_bytes: u64,
    /// The most that any attempt has confirmed, so that progress does not fall on a resume.
    done_bytes: u64,
}

impl Progress {
    /// Begins an attempt to upload `content`, of which the server may lack `wanted_bytes`.
    pub(super) fn begin(&mut self, file: NodeId, content: &ManifestRoot, wanted_bytes: u64) {
        let digest = content.digest();
        let progress = FileProgress {
            digest,
            confirmed_bytes: 0,
            done_bytes: self.done_bytes(file, digest),
        };
        self.files.insert(file, progress);
        self.blocked.remove(&file);
        self.confirm(file, content.size_bytes.saturating_sub(wanted_bytes));
    }

    /// Records that the server has another `bytes` of `file`.
    pub(super) fn confirm(&mut self, file: NodeId, bytes: u64) {
        if let Some(progress) = self.files.get_mut(&file) {
            progress.confirmed_bytes = progress.confirmed_bytes.saturating_add(bytes);
            progress.done_bytes = progress.done_bytes.max(progress.confirmed_bytes);
        }
    }

    /// Returns how much the server has of the content with this `digest`.
    pub(super) fn done_bytes(&self, file: NodeId, digest: [u8; 16]) -> u64 {
        match self.files.get(&file) {
            Some(progress) if progress.digest == digest => progress.done_bytes,
            _ => 0,
        }
    }

    /// Adds a finished request to the average speed.
    pub(super) fn record_request(&mut self, bytes: usize, elapsed: Duration) {
        let kept_time = self.recent_time.min(SPEED_WINDOW.saturating_sub(elapsed));
        self.recent_bytes = self.bytes_per_s() * kept_time.as_secs_f64() + bytes as f64;
        self.recent_time = kept_time + elapsed;
    }

    /// Returns the average speed of the recent requests.
    pub(super) fn bytes_per_s(&self) -> f64 {
        if self.recent_time.is_zero() {
            return 0.0;
        }
        self.recent_bytes / self.recent_time.as_secs_f64()
    }
}
