//! Uploads the chunks of a batch and claims its entries, which freezes them until the server has
//! responded. The mirror persists the claims, and `uploader` then sends the entries.

use super::batch::Batch;
use super::uploader::Uploader;
use larder_core::{OutboxStep, QueuedEntry, Result};
use larder_policy::push::PushEvent;
use std::collections::HashSet;

impl Uploader {
    /// Uploads the missing chunks for the entries in `batch`, and claims those entries. Returns
    /// `None` if the upload was interrupted, so that other entries can overtake it.
    ///
    /// A batch of only new files is claimed after the upload, so that a deletion can still cancel
    /// them. This matters if the server has no space for them. If the batch contains anything else,
    /// or one of its files was rewritten in the meantime, the whole outbox is first claimed
    /// atomically and the batch is selected again. If the upload then fails, the entries are
    /// reopened.
    pub(super) fn claim(&mut self, batch: &mut Batch) -> Result<Option<Vec<QueuedEntry>>> {
        let open = self.mirror.open_entries()?;
        if !batch.has_replacements() {
            let is_complete = self.upload_unless_overtaken(&batch.entries)?;
            if !is_complete {
                return Ok(None);
            }
            let claimed = self.mirror.claim(&batch.entries, &batch.skipped)?;
            if !claimed.is_empty() && !self.has_rewritten_file(&batch.entries, &claimed)? {
                return Ok(Some(claimed));
            }
        }

        // The cut is the part of the outbox that is being pushed, and `Claimed` fixes its end.
        // Selecting a batch can add more folders to the cut, which clears the end. Their entries
        // must then be claimed too.
        while self.schedule.cut().end.is_none() {
            self.mirror.claim_all(&batch.blocked)?;
            self.report(PushEvent::Claimed(self.mirror.queue_state()?.sealed_below));
            *batch = self.next_batch()?;
        }

        let claimed = self.mirror.claim(&batch.entries, &batch.skipped)?;
        let uploaded = self.upload_unless_overtaken(&claimed);
        if uploaded.is_err() && batch.is_last {
            // The server has not received the entries that were open until now, so reopen them.
            // Later changes can then still be coalesced into them.
            let newly_claimed: Vec<QueuedEntry> = claimed
                .iter()
                .filter(|entry| open.contains(entry.number))
                .cloned()
                .collect();
            self.mirror.reopen(&newly_claimed)?;
            self.report(PushEvent::Reopened);
        }
        uploaded.map(|is_complete| is_complete.then_some(claimed))
    }

    /// Returns true if one of the `uploaded` entries was not `claimed` because a change to its file
    /// moved it to the end of the outbox. A file that keeps changing would otherwise be uploaded
    /// with every cut, and be part of none.
    fn has_rewritten_file(
        &self,
        uploaded: &[QueuedEntry],
        claimed: &[QueuedEntry],
    ) -> Result<bool> {
        let claimed: HashSet<u64> = claimed.iter().map(|entry| entry.number).collect();
        for entry in uploaded {
            if claimed.contains(&entry.number) {
                continue;
            }

            // A file that was deleted has no pending steps.
            for node in entry.steps.iter().filter_map(OutboxStep::subject) {
                if self.mirror.store.pending_step_count(node)? > 0 {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }
}
