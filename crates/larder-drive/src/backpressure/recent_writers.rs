//! Tells small saves from bulk copies, by how much each process has written recently. The size of a
//! file cannot do that, because a photo is no larger than a document.

use std::collections::HashMap;
use std::time::{Duration, Instant};

/// The period over which a process's writes are added up. A bulk writer is remembered until it has
/// made no request for this long.
const PERIOD: Duration = Duration::from_secs(10);

/// The processes that have recently written to a nearly full disk, by process id.
#[derive(Default)]
pub(super) struct RecentWriters(HashMap<u32, RecentWriter>);

struct RecentWriter {
    kind: WriterKind,
    expires_at: Instant,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum WriterKind {
    /// The process has written this many bytes.
    Small(u64),
    Bulk,
    /// The process's last wait has ended without space.
    Rejected,
}

impl RecentWriters {
    /// Records a request for `bytes`. A process that exceeds `limit_bytes` becomes a bulk writer.
    pub(super) fn record(&mut self, pid: u32, bytes: u64, limit_bytes: u64, now: Instant) {
        self.0.retain(|_, writer| now < writer.expires_at);
        let writer = self.0.entry(pid).or_insert(RecentWriter {
            kind: WriterKind::Small(0),
            expires_at: now + PERIOD,
        });

        if let WriterKind::Small(total_bytes) = &mut writer.kind {
            *total_bytes = total_bytes.saturating_add(bytes);
            if *total_bytes <= limit_bytes {
                return;
            }
            writer.kind = WriterKind::Bulk;
        }
        writer.expires_at = now + PERIOD;
    }

    /// Keeps remembering a process that makes no requests because it is waiting.
    pub(super) fn keep_active(&mut self, pid: u32, now: Instant) {
        if let Some(writer) = self.0.get_mut(&pid) {
            writer.expires_at = now + PERIOD;
        }
    }

    /// Records how a process's wait has ended.
    pub(super) fn set_rejected(&mut self, pid: u32, is_rejected: bool) {
        let Some(writer) = self.0.get_mut(&pid) else {
            return;
        };
        if is_rejected {
            writer.kind = WriterKind::Rejected;
        } else if writer.kind == WriterKind::Rejected {
            writer.kind = WriterKind::Bulk;
        }
    }

    /// Returns true if a process has to stay above the floor.
    pub(super) fn is_bulk(&self, pid: u32) -> bool {
        matches!(
            self.kind(pid),
            Some(WriterKind::Bulk | WriterKind::Rejected)
        )
    }

    pub(super) fn was_rejected(&self, pid: u32) -> bool {
        self.kind(pid) == Some(WriterKind::Rejected)
    }

    fn kind(&self, pid: u32) -> Option<WriterKind> {
        self.0.get(&pid).map(|writer| writer.kind)
    }
}
