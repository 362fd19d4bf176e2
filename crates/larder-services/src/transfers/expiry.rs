//! Marks expired transfers as failed, and removes old transfers and the transfers of a removed user
//! or project. Called by `sweeps` and `user_removal`. A transfer that fails here is kept for a
//! week, like any other finished transfer.

use super::Transfers;
use super::request::{guard_name, remove_with_log};
use crate::records::{REMOVAL_BATCH_SIZE, RecordChanges, Transfer, Versioned};
use larder_core::{ProjectNumber, Result};
use larder_policy::transfer::TransferInput;
use larder_store::Durability;
use larder_store::catalog::{MAX_RECORDS_PER_PAGE, RecordRange};

impl Transfers {
    /// Marks expired transfers as failed, or removes them if they had already finished. Handles up
    /// to [`MAX_RECORDS_PER_PAGE`] transfers per call.
    ///
    /// # Errors
    /// `Conflict` if one of them changed concurrently; catalog errors.
    pub(crate) fn sweep_expired(&self) -> Result<()> {
        let expired: Vec<Versioned<Transfer>> = self.records.expired(MAX_RECORDS_PER_PAGE)?;
        expired.into_iter().try_for_each(|transfer| {
            if transfer.record.file.state().is_finished() {
                self.remove_transfer(&transfer)
            } else {
                self.advance_transfer(transfer, TransferInput::Expired)?
                    .map(drop)
            }
        })
    }

    /// Removes the transfers that a user has requested.
    ///
    /// # Errors
    /// `Conflict` if one of them changed concurrently; catalog errors.
    pub(crate) fn remove_for_user(&self, user: &str) -> Result<()> {
        self.remove_transfers(Transfer::BY_USER, Transfer::user_prefix(user))
    }

    /// Removes the transfers of a project that is being purged.
    ///
    /// # Errors
    /// `Conflict` if one of them changed concurrently; catalog errors.
    pub(crate) fn remove_for_project(&self, project: ProjectNumber) -> Result<()> {
        self.remove_transfers(
            Transfer::BY_PROJECT,
            Transfer::project_prefix(project, None),
        )
    }

    fn remove_transfers(&self, index: u8, prefix: Vec<u8>) -> Result<()> {
        let range = RecordRange::StartsWith(prefix);
        loop {
            let found = self.records.first_page::<Transfer>(
                Some(index),
                range.clone(),
                REMOVAL_BATCH_SIZE,
            )?;
            if found.is_empty() {
                return Ok(());
            }
            for transfer in &found {
                self.remove_transfer(transfer)?;
            }
        }
    }

    fn remove_transfer(&self, transfer: &Versioned<Transfer>) -> Result<()> {
        let count_guard = self.records.guard(&guard_name(&transfer.record.user))?;
        let mut changes = RecordChanges::default();
        remove_with_log(&mut changes, transfer);
        changes.set_count(&count_guard, count_guard.record.count.saturating_sub(1));
        self.records.commit_with(changes, Durability::Process)
    }
}
