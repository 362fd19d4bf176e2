//! Publishes files uploaded through a share link, up to the link's limits on files and bytes.
//!
//! The link is stored in the server's catalog, but its counters are in the project's catalog, so that one
//! commit can both add a file and count it.
//!
//! Uploads that are never published also take up space, on the disk until garbage collection and in the
//! backup for its whole retention. A second counter therefore limits all bytes that a link receives. It is
//! kept only in memory, because visitors cannot restart the server.

use super::ShareLinks;
use crate::records::{GuardRecord, RecordChanges, ShareLink, Stored};
use larder_core::{Error, ErrorCode, ErrorKind, ErrorParams, Name, Result};
use larder_drive::{Actor, Drive, FinalizedUpload, WriteTarget};
use larder_store::Durability;

/// The default limit on files uploaded through a link.
pub(super) const DEFAULT_FILE_LIMIT: u64 = 10_000;
/// The default limit on the total size of the files uploaded through a link, in bytes.
const DEFAULT_BYTE_LIMIT: u64 = 10 << 30;
/// How many times its byte limit a link may receive, including unfinished and aborted uploads. This leaves
/// room to retry the largest possible file twice.
const RECEIVE_LIMIT_FACTOR: u64 = 3;

impl ShareLinks {
    /// Counts `bytes` of file content that a link is about to store. Returns false, and counts nothing, if
    /// the link has received too much.
    pub fn count_received(&self, link: &ShareLink, bytes: u64) -> bool {
        let mut received = self.received_bytes.lock();
        let total = received.entry(link.id.clone()).or_default();
        let fits = bytes <= receive_limit(link).saturating_sub(*total);
        if fits {
            *total += bytes;
        }
        fits
    }

    /// Publishes a file uploaded through a link, as [`FinalizedUpload::publish_with_unique_name`] does, and
    /// counts it. Returns the file's name.
    ///
    /// # Errors
    /// `Denied` if the link has reached its file limit; `TooLarge` if the file exceeds the bytes that the
    /// link has left; errors from [`FinalizedUpload::publish_with_unique_name`] and the catalog.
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
        let counter = records.guard(&file_counter(link))?;
        let max = file_limit(link);
        if counter.record.count >= max {
            return Err(Error::denied(format!("this link has reached its limit of {max} files"))
                .with_code(ErrorCode::LinkFull)
                .with_params(ErrorParams::max(max)));
        }
        let bytes = records.guard(&byte_counter(link))?;
        let total_bytes = bytes.record.count.saturating_add(content.root().size_bytes);
        if total_bytes > byte_limit(link) {
            return Err(Error::new(ErrorKind::TooLarge, "this file exceeds the link's upload limit"));
        }
        let mut changes = RecordChanges::default();
        changes.set_count(&counter, counter.record.count + 1);
        changes.set_count(&bytes, total_bytes);
        let (expect, ops) = records.commit_parts(changes);
        target.expect.extend(expect);
        content.publish_with_unique_name(actor, target, ops)
    }

    /// Returns how many more bytes a link accepts, or 0 if it accepts no more files.
    pub(super) fn upload_bytes_left(&self, link: &ShareLink, drive: &Drive) -> Result<u64> {
        if !link.kind.allows_upload() {
            return Ok(0);
        }
        let records = self.records.with_catalog(drive.shared_catalog());
        if records.guard(&file_counter(link))?.record.count >= file_limit(link) {
            return Ok(0);
        }
        let published = records.guard(&byte_counter(link))?.record.count;
        let received = self.received_bytes.lock().get(&link.id).copied().unwrap_or(0);
        Ok(byte_limit(link).saturating_sub(published).min(receive_limit(link).saturating_sub(received)))
    }

    /// Removes the counters of a link that was removed.
    pub(super) fn remove_counters(&self, link: &ShareLink) {
        self.received_bytes.lock().remove(&link.id);
        if !link.kind.allows_upload() {
            return;
        }
        let remove = || {
            let records = self.records.with_catalog(self.drives.open(link.project)?.shared_catalog());
            let mut changes = RecordChanges::default();
            for counter in [file_counter(link), byte_counter(link)] {
                changes.remove_unchecked(GuardRecord::TABLE, counter.into_bytes());
            }
            records.commit_with(changes, Durability::Process)
        };
        if let Err(error) = remove() {
            // The leftover counters are only a few bytes, and are removed with the project.
            tracing::debug!(%error, link = %link.id, "cannot remove the counters of a link");
        }
    }
}

fn file_limit(link: &ShareLink) -> u64 {
    link.max_uploads.unwrap_or(DEFAULT_FILE_LIMIT)
}

/// Returns the limit on the total size of the files uploaded through a link.
pub(super) fn byte_limit(link: &ShareLink) -> u64 {
    link.max_upload_bytes.unwrap_or(DEFAULT_BYTE_LIMIT)
}

fn receive_limit(link: &ShareLink) -> u64 {
    byte_limit(link).saturating_mul(RECEIVE_LIMIT_FACTOR)
}

/// Returns the name of the guard record that counts the bytes uploaded through a link.
fn byte_counter(link: &ShareLink) -> String {
    format!("link-bytes/{}", link.id)
}

/// Returns the name of the guard record that counts the files uploaded through a link.
fn file_counter(link: &ShareLink) -> String {
    format!("link-files/{}", link.id)
}
