//! Avoids uploading content that has since been replaced or deleted.
//!
//! Later changes are not coalesced into an entry that the server may have applied, and after a
//! restart that means every entry. An entry with superseded content is therefore first sent without
//! its chunks. If the server has not applied the entry yet, it rejects the entry, and the later
//! changes can be coalesced into it after all.

use super::batch::Batch;
use super::uploader::Uploader;
use larder_core::{DAY_NS, QueuedEntry, Result, existing};
use larder_store::catalog::OutboxStep;

/// Content smaller than this is simply uploaded, which costs about as much as the extra request.
const MIN_PROBE_BYTES: u64 = 64 << 10;
/// The age at which the server may have forgotten that it applied an entry. The server remembers
/// entries for 30 days, and one day is subtracted for clock skew.
const IDEMPOTENCY_WINDOW_NS: i64 = 29 * DAY_NS;

impl Uploader {
    /// Sends entries of `batch` that have superseded content, without their chunks. Returns true if
    /// that changed the outbox, in which case the batch must be selected again.
    pub(super) fn probe_superseded(&mut self, batch: &Batch) -> Result<bool> {
        for entry in &batch.entries {
            if !self.is_superseded(entry)? {
                continue;
            }
            let is_handled = self.push_without_chunks(entry, None)?;
            if is_handled {
                return Ok(true);
            }
            let is_reopened = self.mirror.claimed(entry.number)?.is_none();
            if is_reopened {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns true if the entry's file has since been overwritten or deleted, the server may have
    /// applied the entry, and the entry can be sent ahead of the others.
    fn is_superseded(&self, entry: &QueuedEntry) -> Result<bool> {
        let [step] = &entry.steps[..] else {
            return Ok(false);
        };
        let (Some(id), Some(manifest_root)) = (step.subject(), step.manifest_root()) else {
            return Ok(false);
        };
        if manifest_root.size_bytes < MIN_PROBE_BYTES {
            return Ok(false);
        }

        let current = existing(self.mirror.local().node(id))?.filter(|node| node.nlink > 0);
        if current.is_some_and(|node| node.manifest_root() == Some(manifest_root)) {
            return Ok(false);
        }

        // A version is uploaded in any case, and must not arrive ahead of the rest of its cut.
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
        Ok(self.mirror.claimed(entry.number)?.is_some() && !self.mirror.is_blocked(entry)?)
    }
}
