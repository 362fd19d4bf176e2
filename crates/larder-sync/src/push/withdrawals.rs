//! Sends the withdrawals of ignored items while the rest of a published folder's outbox waits for a
//! scan. Members could otherwise read those items for as long as the folder's disk is missing.

use super::paused::depends_on;
use super::uploader::{StepOutcome, Uploader};
use larder_core::{NodeId, Result};
use larder_device_proto::MAX_PUSH_ENTRIES;
use larder_policy::push::DeferredEntries;
use std::collections::HashSet;

impl Uploader {
    /// Sends one request with withdrawals, if any have been released.
    pub(super) fn send_withdrawals(&mut self) -> Result<StepOutcome> {
        if self.chunk_upload.check_pause().is_err() {
            return Ok(StepOutcome::Paused);
        }
        let Some(ignored_files) = self.mirror.take_released_withdrawals() else {
            return Ok(StepOutcome::Paused);
        };

        let outcome = self.try_send_withdrawals(&ignored_files);
        if !matches!(outcome, Ok(StepOutcome::Paused)) {
            self.mirror.keep_released_withdrawals(ignored_files);
        }
        if self.mirror.queue_state()?.len == 0 {
            // Nothing is left that a scan could cancel.
            self.mirror.record_compared();
        }
        outcome
    }

    fn try_send_withdrawals(&mut self, ignored_files: &HashSet<NodeId>) -> Result<StepOutcome> {
        let numbers = self.mirror.prepare_withdrawals(ignored_files)?;

        let facts = self.uploads.facts();
        let mut waiting = DeferredEntries::default();
        let mut selected = Vec::new();
        let mut skipped = Vec::new();
        for entry in self.mirror.store.entries() {
            let entry = entry?;
            if selected.len() == numbers.len().min(MAX_PUSH_ENTRIES) {
                break;
            }
            if numbers.contains(&entry.number)
                && !self.schedule.is_deferred(&entry)
                && !depends_on(&facts, &entry, &waiting)
            {
                selected.push(entry);
            } else {
                waiting.add(&entry);
                skipped.push(entry.number);
            }
        }

        let entries = self.mirror.claim(&selected, &skipped)?;
        if entries.is_empty() {
            return Ok(StepOutcome::Paused);
        }
        let response = self.mirror.push(&entries)?;
        self.handle_response(&entries, response)
    }
}
