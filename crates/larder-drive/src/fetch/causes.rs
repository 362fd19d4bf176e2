//! Records the reasons for recent fetches, so that users can see what caused the traffic. The list
//! is purely informational and is not persisted.

use super::Fetcher;
use super::reading_process::ReadingProcess;
use super::requested_files::RequestedFiles;
use larder_core::{NodeId, Timestamp};
use std::collections::VecDeque;
use std::sync::Arc;

/// Maximum number of remembered causes.
const MAX_CAUSES: usize = 256;

/// Why chunks were fetched.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FetchReason {
    /// A process read the chunks, or read-ahead expected that process to read them.
    Read(Arc<ReadingProcess>),
    /// A user requested the file.
    Requested,
    /// A rule pins the file to this device.
    Pinned,
    /// The file was opened recently, so the device completes or updates it.
    Opened,
    /// An internal fetch, with no known reading process or user request.
    Internal,
}

impl FetchReason {
    /// Attributes a chunk of file `file` to its reader, or else to the request for the file.
    pub(super) fn new(
        requested: &RequestedFiles,
        file: NodeId,
        reader: Option<Arc<ReadingProcess>>,
    ) -> Self {
        match (reader, requested.get(file)) {
            (Some(process), _) => FetchReason::Read(process),
            (None, Some(file)) if file.is_only_pinned() => FetchReason::Pinned,
            (None, Some(file)) if file.is_promised() => FetchReason::Requested,
            (None, Some(_)) => FetchReason::Opened,
            (None, None) => FetchReason::Internal,
        }
    }
}

/// The amount fetched for one file and one reason.
#[derive(Clone, Debug)]
pub struct Cause {
    /// The file.
    pub file: NodeId,
    /// The reason.
    pub reason: FetchReason,
    /// Bytes received.
    pub bytes: u64,
    /// Chunks received.
    pub chunks: u64,
    /// When the last chunk arrived.
    pub at: Timestamp,
}

/// The latest causes.
#[derive(Default)]
pub(super) struct Causes {
    /// Ordered by time, the newest last.
    recent: VecDeque<Cause>,
    /// Total bytes received.
    pub(super) received_bytes: u64,
}

impl Causes {
    /// Records that a chunk of `file` arrived, whose length is `bytes`.
    pub(super) fn record(&mut self, file: NodeId, reason: FetchReason, bytes: u64, at: Timestamp) {
        self.received_bytes += bytes;

        let position = self
            .recent
            .iter()
            .rposition(|cause| cause.file == file && cause.reason == reason);
        let mut cause = match position.and_then(|position| self.recent.remove(position)) {
            Some(cause) => cause,
            None => Cause {
                file,
                reason,
                bytes: 0,
                chunks: 0,
                at,
            },
        };
        cause.bytes += bytes;
        cause.chunks += 1;
        cause.at = at;

        if self.recent.len() >= MAX_CAUSES {
            self.recent.pop_front();
        }
        self.recent.push_back(cause);
    }
}

impl Fetcher {
    /// Returns the latest causes, the newest first.
    pub fn causes(&self) -> Vec<Cause> {
        self.shared
            .causes
            .lock()
            .recent
            .iter()
            .rev()
            .cloned()
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn merges_chunks_with_the_same_cause_and_bounds_the_list() {
        let mut causes = Causes::default();
        let reader = |pid| {
            FetchReason::Read(Arc::new(ReadingProcess {
                pid,
                name: "cat".into(),
                executable: None,
                is_thumbnailer: false,
            }))
        };
        for at in 0..10 {
            causes.record(NodeId(2), reader(1), 100, Timestamp(at));
        }
        causes.record(NodeId(2), reader(2), 1, Timestamp(10));
        causes.record(NodeId(2), reader(1), 100, Timestamp(11));
        let last = causes.recent.back().expect("a cause was recorded");
        assert_eq!(
            (causes.recent.len(), last.bytes, last.chunks, last.at),
            (2, 1100, 11, Timestamp(11))
        );
        (0..1000)
            .for_each(|node| causes.record(NodeId(node), FetchReason::Requested, 1, Timestamp(12)));
        assert_eq!(
            (causes.recent.len(), causes.received_bytes),
            (MAX_CAUSES, 2101)
        );
    }
}
