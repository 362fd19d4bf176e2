//! Avoids uploading content that has since been replaced or deleted.
//!
//! Later changes are not coalesced into an entry that the server may have applied, and after a
//! restart that means every entry. An entry with superseded content is therefore first sent without
//! its chunks. If the server has not applied the entry yet, it rejects the entry, and the later
//! changes can be coalesced into it after all.
//!
//! Such a *probe* is only sent if the server lacks some of the chunks. Otherwise, the server would
//! apply the entry ahead of the rest of its cut, for example a journal without its database.

use super::batch::Batch;
use super::uploader::Uploader;
use larder_core::{DAY_NS, QueuedEntry, Result, existing};
use larder_store::catalog::{HostedContent, OutboxStep};

/// Content smaller than this is simply uploaded, which costs about as much as the extra request.
const MIN_PROBE_BYTES: u64 = 64 << 10;
/// The age at which the server may have forgotten that it applied an entry. The server remembers
/// entries for 30 days, and one day is subtracted for clock skew.
const IDEMPOTENCY_WINDOW_NS: i64 = 29 * DAY_NS;

impl Uploader {
    /// Sends entries of `batch` that have superseded content, without their chunks. Returns true if
    /// that changed the outbox, in which case the batch must be selected again.
    pub(super) fn probe_superseded(&mut self, batch: &mut Batch) -> Result<bool> {
        let mut has_reopened_any = false;
        let mut has_blocked_deletion = false;
        for entry in &batch.entries {
            if !self.is_superseded(entry)? {
                continue;
            }
            if self.mirror.is_blocked(entry)? {
                has_blocked_deletion |= self.mirror.store.is_abandoned(entry)?;
                continue;
            }
            if !self.chunk_upload.is_any_chunk_missing(entry)? {
                continue;
            }

            let is_handled = self.push_without_chunks(entry, false)?;
            if is_handled {
                return Ok(true);
            }
            has_reopened_any |= self.mirror.claimed(entry.number)?.is_none();
        }
        if has_reopened_any {
            return Ok(true);
        }

        // For example, `rm -r` has deleted a new folder. The server needs the folder before it can
        // say whether it has the files.
        if has_blocked_deletion {
            batch.keep_new_folders();
        }
        Ok(false)
    }

    /// Cancels the claimed entries of files that were deleted in a folder that is still paused.
    /// Returns true if that changed the outbox.
    pub(super) fn probe_paused(&mut self) -> Result<bool> {
        let before = self.mirror.queue_state()?.len;
        for number in std::mem::take(&mut self.paused.abandoned) {
            if let Some(entry) = self.mirror.claimed(number)?
                && !self.schedule.is_deferred(&entry)
                && self.is_superseded(&entry)?
                && !self.mirror.is_blocked(&entry)?
                && self.chunk_upload.is_any_chunk_missing(&entry)?
            {
                self.push_without_chunks(&entry, false)?;
            }
        }
        Ok(self.mirror.queue_state()?.len < before)
    }

    /// Returns true if the entry's file has since been overwritten or deleted, and the server may
    /// have applied the entry.
    fn is_superseded(&self, entry: &QueuedEntry) -> Result<bool> {
        let [step] = &entry.steps[..] else {
            return Ok(false);
        };
        let (Some(id), Some(manifest_root)) = (step.subject(), step.manifest_root()) else {
            return Ok(false);
        };

        // Hosted content is not uploaded. And because the server need not have its chunks, a
        // rejected probe would not show that the server's file is still the older version.
        let is_hosted = HostedContent::read(self.mirror.local(), manifest_root)?.is_some();
        let is_cheap = is_hosted || manifest_root.size_bytes < MIN_PROBE_BYTES;
        if is_cheap && !self.mirror.store.is_abandoned(entry)? {
            return Ok(false);
        }

        let current = existing(self.mirror.local().node(id))?.filter(|node| node.nlink > 0);
        if current.is_some_and(|node| node.manifest_root() == Some(manifest_root)) {
            return Ok(false);
        }

        // A version is uploaded in any case.
        if self.mirror.store.is_version(entry.number)? {
            return Ok(false);
        }

        // Do not probe a very old create. The server may have applied it and forgotten that, and
        // would then reject it. A change that is coalesced into the step after that rejection would
        // be lost, because the server does not create the same file twice.
        if let OutboxStep::Create { node, .. } = step
            && self.drive().now().0.saturating_sub(node.node.ctime.0) > IDEMPOTENCY_WINDOW_NS
        {
            return Ok(false);
        }
        Ok(self.mirror.claimed(entry.number)?.is_some())
    }
}
