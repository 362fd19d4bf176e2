//! Claimed → open: saves the upload of contents that were replaced or deleted since.
//!
//! Later changes are not coalesced into an entry that the server may have applied. After a start of the
//! device, that is every entry. So an entry whose content is out of date is first sent without its chunks. If
//! the server has not applied it, it refuses it, and the later changes are coalesced into it after all.

use super::batch::Batch;
use super::uploader::Uploader;
use larder_core::{DAY_NS, QueuedEntry, Result, existing};
use larder_store::catalog::OutboxStep;

/// Smaller contents are sent at once, which costs about as much as a request.
const ASKED_MIN_BYTES: u64 = 64 << 10;
/// The age at which the server may have forgotten that it has applied an entry: a day less than the 30 days
/// for which it remembers that, because its clock may differ.
const FORGOTTEN_NS: i64 = 29 * DAY_NS;

impl Uploader {
    /// Sends an entry of `batch` without its chunks if its content is out of date. Returns true if the outbox
    /// has changed, so that the batch has to be chosen again.
    pub(super) fn send_replaced(&mut self, batch: &Batch) -> Result<bool> {
        for entry in &batch.entries {
            if !self.is_replaced(entry)? {
                continue;
            }
            if self.offer(entry, None)? || self.mirror.claimed(entry.number)?.is_none() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns true if the server may have applied an entry whose file has other content by now, or was
    /// deleted, and the entry can be sent before the others.
    fn is_replaced(&self, entry: &QueuedEntry) -> Result<bool> {
        let [step] = &entry.steps[..] else { return Ok(false) };
        let Some((id, head)) = step.subject().zip(step.head()) else { return Ok(false) };
        if head.size_bytes < ASKED_MIN_BYTES {
            return Ok(false);
        }
        let now = existing(self.mirror.local().node(id))?.filter(|node| node.nlink > 0);
        if now.is_some_and(|node| node.head() == Some(head)) {
            return Ok(false);
        }
        // The server does not create a file again, so a change that was coalesced into that would be lost.
        if let OutboxStep::Create { node, .. } = step
            && self.drive().now().0.saturating_sub(node.node.ctime.0) > FORGOTTEN_NS
        {
            return Ok(false);
        }
        Ok(self.mirror.claimed(entry.number)?.is_some() && !self.mirror.is_blocked(entry)?)
    }
}
