//! Open → claimed: sends the chunks of a batch, and claims its entries. The mirror stores the claims, and
//! `uploader` then sends the entries.

use super::batch::Batch;
use super::uploader::Uploader;
use larder_core::{QueuedEntry, Result};
use larder_policy::push::PushEvent;

impl Uploader {
    /// Sends the chunks of the entries in `batch` that the server lacks, and claims them.
    ///
    /// New files are claimed afterwards: until then, a deletion can cancel them, which matters if the server
    /// has no room for them. If there is anything else, or all of them were written again meanwhile, the
    /// whole outbox is claimed first, at one moment, and the batch chosen again. If sending fails, its
    /// entries are open again.
    pub(super) fn claim(&mut self, batch: &mut Batch) -> Result<Vec<QueuedEntry>> {
        let open = self.mirror.open_entries()?;
        if !batch.has_replacements() {
            self.chunk_upload.send_lacking(&batch.entries)?;
            let claimed = self.mirror.claim(&batch.entries, &batch.passed)?;
            if !claimed.is_empty() {
                return Ok(claimed);
            }
        }
        while self.schedule.cut().end.is_none() {
            self.mirror.claim_all(&batch.held)?;
            self.report(PushEvent::Claimed(self.mirror.queue_len()?.sent));
            *batch = self.next_batch()?;
        }
        let claimed = self.mirror.claim(&batch.entries, &batch.passed)?;
        let sent = self.chunk_upload.send_lacking(&claimed);
        if sent.is_err() && batch.is_last {
            // The server has not received them, so later changes may still be coalesced into them.
            let fresh: Vec<QueuedEntry> =
                claimed.iter().filter(|entry| open.contain(entry.number)).cloned().collect();
            self.mirror.reopen(&fresh)?;
            self.report(PushEvent::Reopened);
        }
        sent.map(|()| claimed)
    }
}
