//! Remembers why bytes were fetched recently, so that users can find out. No decision depends on this list,
//! and a restart forgets it.

use super::reading_program::Program;
use super::requested_files::RequestedFiles;
use super::{Fetch, pinned_files};
use larder_core::{NodeId, Timestamp};
use std::collections::VecDeque;
use std::sync::Arc;

/// Maximum number of remembered causes.
const CAUSES_MAX: usize = 256;

/// Why something was fetched.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FetchReason {
    /// A process read it, or readahead expected it to.
    Read(Arc<Program>),
    /// A user requested the file.
    Asked,
    /// A rule keeps the file on this device.
    Pinned,
    /// The device needed it: neither a reading process nor a request is known.
    Own,
}

impl FetchReason {
    /// Returns why a chunk of `of` is fetched: its reader, else the request for the file.
    pub(super) fn new(requested: &RequestedFiles, of: NodeId, reader: Option<Arc<Program>>) -> Self {
        let file = requested.get(of);
        match (reader, file.map(|file| file.transfer.priority)) {
            (Some(program), _) => FetchReason::Read(program),
            (None, Some(pinned_files::PRIORITY)) => FetchReason::Pinned,
            (None, Some(_)) => FetchReason::Asked,
            (None, None) => FetchReason::Own,
        }
    }
}

/// The bytes fetched of one file for one reason.
#[derive(Clone, Debug)]
pub struct Cause {
    /// The file.
    pub of: NodeId,
    /// The reason.
    pub why: FetchReason,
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
    latest: VecDeque<Cause>,
    /// Bytes received for any cause.
    pub(super) received_bytes: u64,
}

impl Causes {
    /// Records that `bytes` of file `of` arrived.
    pub(super) fn note(&mut self, of: NodeId, why: FetchReason, bytes: u64, at: Timestamp) {
        self.received_bytes += bytes;
        let same = self.latest.iter().rposition(|cause| cause.of == of && cause.why == why);
        let mut cause = match same.and_then(|same| self.latest.remove(same)) {
            Some(cause) => cause,
            None => Cause { of, why, bytes: 0, chunks: 0, at },
        };
        (cause.bytes, cause.chunks, cause.at) = (cause.bytes + bytes, cause.chunks + 1, at);
        if self.latest.len() >= CAUSES_MAX {
            self.latest.pop_front();
        }
        self.latest.push_back(cause);
    }
}

impl Fetch {
    /// Returns the latest causes, the newest first.
    pub fn causes(&self) -> Vec<Cause> {
        self.shared.causes.lock().latest.iter().rev().cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chunks_with_one_cause_are_merged_and_the_list_is_bounded() {
        let mut causes = Causes::default();
        let reader = |pid| FetchReason::Read(Arc::new(Program { pid, name: "cat".into(), file: None }));
        for at in 0..10 {
            causes.note(NodeId(2), reader(1), 100, Timestamp(at));
        }
        causes.note(NodeId(2), reader(2), 1, Timestamp(10));
        causes.note(NodeId(2), reader(1), 100, Timestamp(11));
        let last = causes.latest.back().expect("a cause was recorded");
        assert_eq!((causes.latest.len(), last.bytes, last.chunks, last.at), (2, 1100, 11, Timestamp(11)));
        (0..1000).for_each(|node| causes.note(NodeId(node), FetchReason::Asked, 1, Timestamp(12)));
        assert_eq!((causes.latest.len(), causes.received_bytes), (CAUSES_MAX, 2101));
    }
}
