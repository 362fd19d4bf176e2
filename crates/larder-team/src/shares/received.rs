//! Publishes the files that people send by a link, up to the number that the link takes.
//!
//! The link is in the catalog of the server, but the number of its files is in the catalog of the project. So
//! one commit can add a file and count it.

use super::ShareLinks;
use crate::records::{GuardRecord, RecordChanges, ShareLink, Stored};
use larder_core::{Error, Name, Result};
use larder_drive::{Actor, Drive, SealedUpload, WriteTarget};
use larder_store::Durability;

/// How many files a link takes by default.
pub(super) const FILES_MAX: u64 = 10_000;

impl ShareLinks {
    /// Publishes a file that has come by a link, as [`SealedUpload::publish_beside`] does, and
    /// counts it. Returns its name.
    ///
    /// # Errors
    /// `Denied` if the link has got all files that it takes; errors of [`SealedUpload::publish_beside`] and
    /// of the catalog.
    pub fn add_by_link(
        &self,
        link: &ShareLink,
        content: SealedUpload,
        actor: &Actor,
        mut target: WriteTarget,
    ) -> Result<Name> {
        let records = self.records.of_project(self.drives.open(link.project)?.catalog_of_records());
        // One file at a time: concurrent commits would conflict on the counter.
        let _lock = self.arrivals.lock(&link.id)?;
        let got = records.guard(&number_of(link))?;
        let max = files_max(link);
        if got.record.count >= max {
            return Err(Error::denied(format!("this link has got all {max} files that it takes")));
        }
        let mut changes = RecordChanges::default();
        changes.count(&got, got.record.count + 1);
        let (expect, ops) = records.parts(changes);
        target.expect.extend(expect);
        content.publish_beside(actor, target, ops)
    }

    /// Returns true if a link for uploads has got all files that it takes.
    pub(super) fn is_full(&self, link: &ShareLink, drive: &Drive) -> Result<bool> {
        if !link.kind.takes_files() {
            return Ok(false);
        }
        let records = self.records.of_project(drive.catalog_of_records());
        Ok(records.guard(&number_of(link))?.record.count >= files_max(link))
    }

    /// Removes the file counter of a link that was removed.
    pub(super) fn forget_number(&self, link: &ShareLink) {
        if !link.kind.takes_files() {
            return;
        }
        let forget = || {
            let records = self.records.of_project(self.drives.open(link.project)?.catalog_of_records());
            let mut changes = RecordChanges::default();
            changes.forget(GuardRecord::TABLE, number_of(link).into_bytes());
            records.apply(changes, Durability::Process)
        };
        if let Err(error) = forget() {
            // It takes some bytes, and goes with the project.
            tracing::debug!(%error, link = %link.id, "number of files not removed");
        }
    }
}

fn files_max(link: &ShareLink) -> u64 {
    link.files.unwrap_or(FILES_MAX)
}

/// Returns the name of the guard that counts the files that a link has got.
fn number_of(link: &ShareLink) -> String {
    format!("link-files/{}", link.id)
}
