//! Publishes files uploaded through a share link, up to the link's file limit.
//!
//! The link is stored in the server's catalog, but its file counter is in the project's catalog, so that one
//! commit can both add a file and count it.

use super::ShareLinks;
use crate::records::{GuardRecord, RecordChanges, ShareLink, Stored};
use larder_core::{Error, ErrorCode, ErrorParams, Name, Result};
use larder_drive::{Actor, Drive, FinalizedUpload, WriteTarget};
use larder_store::Durability;

/// The default limit on files uploaded through a link.
pub(super) const DEFAULT_FILE_LIMIT: u64 = 10_000;

impl ShareLinks {
    /// Publishes a file uploaded through a link, as [`FinalizedUpload::publish_with_unique_name`] does, and
    /// counts it. Returns the file's name.
    ///
    /// # Errors
    /// `Denied` if the link has reached its file limit; errors from
    /// [`FinalizedUpload::publish_with_unique_name`] and the catalog.
    pub fn publish_upload(
        &self,
        link: &ShareLink,
        content: FinalizedUpload,
        actor: &Actor,
        mut target: WriteTarget,
    ) -> Result<Name> {
        let records = self.records.with_catalog(self.drives.open(link.project)?.shared_catalog());
        // One file at a time: concurrent commits would conflict on the counter.
        let _lock = self.upload_locks.lock(&link.id)?;
        let counter = records.guard(&counter_name(link))?;
        let max = file_limit(link);
        if counter.record.count >= max {
            return Err(Error::denied(format!("this link has reached its limit of {max} files"))
                .with_code(ErrorCode::LinkFull)
                .with_params(ErrorParams::max(max)));
        }
        let mut changes = RecordChanges::default();
        changes.set_count(&counter, counter.record.count + 1);
        let (expect, ops) = records.commit_parts(changes);
        target.expect.extend(expect);
        content.publish_with_unique_name(actor, target, ops)
    }

    /// Returns true if an upload link has reached its file limit.
    pub(super) fn is_full(&self, link: &ShareLink, drive: &Drive) -> Result<bool> {
        if !link.kind.allows_upload() {
            return Ok(false);
        }
        let records = self.records.with_catalog(drive.shared_catalog());
        Ok(records.guard(&counter_name(link))?.record.count >= file_limit(link))
    }

    /// Removes the file counter of a link that was removed.
    pub(super) fn remove_file_counter(&self, link: &ShareLink) {
        if !link.kind.allows_upload() {
            return;
        }
        let remove = || {
            let records = self.records.with_catalog(self.drives.open(link.project)?.shared_catalog());
            let mut changes = RecordChanges::default();
            changes.remove_unchecked(GuardRecord::TABLE, counter_name(link).into_bytes());
            records.commit_with(changes, Durability::Process)
        };
        if let Err(error) = remove() {
            // The leftover counter is only a few bytes, and is removed with the project.
            tracing::debug!(%error, link = %link.id, "cannot remove the file counter of a link");
        }
    }
}

fn file_limit(link: &ShareLink) -> u64 {
    link.max_uploads.unwrap_or(DEFAULT_FILE_LIMIT)
}

/// Returns the name of the guard record that counts the files uploaded through a link.
fn counter_name(link: &ShareLink) -> String {
    format!("link-files/{}", link.id)
}
