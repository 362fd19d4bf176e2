//! Fails expired transfers, and removes old ones, and those of a removed user or project. `sweeps` and
//! `removal` call this. A transfer that has failed here stays for a week, like any other that has ended.

use super::Transfers;
use super::request::{count_of, remove_with_log};
use crate::records::{REMOVED_AT_ONCE, RecordChanges, Transfer, Versioned};
use larder_core::{ProjectNumber, Result};
use larder_policy::transfer::TransferInput;
use larder_store::Durability;
use larder_store::catalog::{RECORDS_PAGE_MAX, RecordRange};

impl Transfers {
    /// Fails open transfers that have expired, and removes old ones, up to [`RECORDS_PAGE_MAX`] of them.
    ///
    /// # Errors
    /// `Conflict` if one of them changed meanwhile; errors of the catalog.
    pub(crate) fn end_expired_transfers(&self) -> Result<()> {
        let expired: Vec<Versioned<Transfer>> = self.records.ended(RECORDS_PAGE_MAX)?;
        expired.into_iter().try_for_each(|transfer| {
            if transfer.record.file.state().has_ended() {
                self.remove_transfer(&transfer)
            } else {
                self.advance_transfer(transfer, TransferInput::Expired)?.map(drop)
            }
        })
    }

    /// Removes the transfers that a user has requested.
    ///
    /// # Errors
    /// `Conflict` if one of them changed meanwhile; errors of the catalog.
    pub(crate) fn end_transfers_of(&self, user: &str) -> Result<()> {
        self.remove_transfers(Transfer::BY_USER, Transfer::of_user(user))
    }

    /// Removes the transfers of a project that is being purged.
    ///
    /// # Errors
    /// `Conflict` if one of them changed meanwhile; errors of the catalog.
    pub(crate) fn end_transfers_in(&self, project: ProjectNumber) -> Result<()> {
        self.remove_transfers(Transfer::BY_PROJECT, Transfer::of_project(project, None))
    }

    fn remove_transfers(&self, index: u8, start: Vec<u8>) -> Result<()> {
        let range = RecordRange::StartsWith(start);
        loop {
            let (found, _) =
                self.records.page::<Transfer>(Some(index), range.clone(), None, REMOVED_AT_ONCE)?;
            if found.is_empty() {
                return Ok(());
            }
            found.iter().try_for_each(|transfer| self.remove_transfer(transfer))?;
        }
    }

    fn remove_transfer(&self, transfer: &Versioned<Transfer>) -> Result<()> {
        let count = self.records.guard(&count_of(&transfer.record.user))?;
        let mut changes = RecordChanges::default();
        remove_with_log(&mut changes, transfer);
        changes.count(&count, count.record.count.saturating_sub(1));
        self.records.apply(changes, Durability::Process)
    }
}
