//! Tells small saves from bulk copies, by how much each process has written recently. The size of a
//! file cannot do that, because a photo is no larger than a document.

use super::Admission;
use std::collections::HashMap;
use std::time::{Duration, Instant};

/// A process is forgotten once it has made no request for this long.
const QUIET_PERIOD: Duration = Duration::from_secs(10);
/// The period over which writes are added up, so that a busy database does not become a bulk writer.
const COUNTING_PERIOD: Duration = Duration::from_secs(300);

/// The processes that have recently written to a nearly full disk, by process id.
#[derive(Default)]
pub(super) struct RecentWriters(HashMap<u32, RecentWriter>);

struct RecentWriter {
    kind: WriterKind,
    expires_at: Instant,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum WriterKind {
    /// The process has written `total_bytes` in the period that ends at `until`.
    Small {
        total_bytes: u64,
        until: Instant,
    },
    Bulk,
    /// The process's last wait has ended without space.
    Rejected,
    /// The process has been told to exit.
    Exiting,
}

impl RecentWriters {
    /// Records a request for `bytes`. A process that exceeds `limit_bytes` becomes a bulk writer.
    pub(super) fn record(&mut self, pid: u32, bytes: u64, limit_bytes: u64, now: Instant) {
        self.0.retain(|_, writer| now < writer.expires_at);
        let writer = self.0.entry(pid).or_insert(RecentWriter {
            kind: WriterKind::Small {
                total_bytes: 0,
                until: now,
            },
            expires_at: now,
        });
        writer.expires_at = now + QUIET_PERIOD;

        if let WriterKind::Small { total_bytes, until } = &mut writer.kind {
            if *until <= now {
                *total_bytes = 0;
                *until = now + COUNTING_PERIOD;
            }
            *total_bytes = total_bytes.saturating_add(bytes);
            if *total_bytes > limit_bytes {
                writer.kind = WriterKind::Bulk;
            }
        }
    }

    /// Keeps remembering a process that makes no requests because it is waiting.
    pub(super) fn keep_active(&mut self, pid: u32, now: Instant) {
        if let Some(writer) = self.0.get_mut(&pid) {
            writer.expires_at = now + QUIET_PERIOD;
        }
    }

    /// Records how a process's wait has ended.
    pub(super) fn record_end(&mut self, pid: u32, admission: Admission) {
        let Some(writer) = self.0.get_mut(&pid) else {
            return;
        };
        writer.kind = match (admission, writer.kind) {
            (Admission::NoSpace, _) => WriterKind::Rejected,
            (Admission::Interrupted, _) => WriterKind::Exiting,
            (Admission::Granted, WriterKind::Rejected) => WriterKind::Bulk,
            (Admission::Granted, kind) => kind,
        };
    }

    /// Returns true if a process has to stay above the floor.
    pub(super) fn is_bulk(&self, pid: u32) -> bool {
        matches!(
            self.kind(pid),
            Some(WriterKind::Bulk | WriterKind::Rejected | WriterKind::Exiting)
        )
    }

    pub(super) fn was_rejected(&self, pid: u32) -> bool {
        self.kind(pid) == Some(WriterKind::Rejected)
    }

    pub(super) fn is_exiting(&self, pid: u32) -> bool {
        self.kind(pid) == Some(WriterKind::Exiting)
    }

    fn kind(&self, pid: u32) -> Option<WriterKind> {
        self.0.get(&pid).map(|writer| writer.kind)
    }
}
