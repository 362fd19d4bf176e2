//! Publishes files uploaded through a share link, up to the link's limits on files and bytes.
//!
//! The link is stored in the server's catalog, but its counters are in the project's catalog, so
//! that one commit can both add a file and count it.
//!
//! Uploads that are never published also take up space, on the disk until garbage collection and in
//! the backup for its whole retention. A second counter therefore limits all bytes that a link
//! receives. It is kept only in memory, because visitors cannot restart the server to reset it.

use super::{ShareLinks, track};
use crate::records::{GuardRecord, HiddenUpload, Precondition, RecordChanges, ShareLink, Stored};
use larder_core::{Error, ErrorCode, ErrorKind, ErrorParams, Name, NodeId, ProjectNumber, Result};
use larder_drive::{Actor, Drive, FinalizedUpload, WriteTarget};
use larder_store::{Durability, Op};
use std::cell::Cell;

/// The default limit on files uploaded through a link.
pub(super) const DEFAULT_FILE_LIMIT: u64 = 10_000;
/// The default limit on the total size of the files uploaded through a link, in bytes.
const DEFAULT_BYTE_LIMIT: u64 = 10 << 30;
/// How many times its byte limit a link may receive, including unfinished and aborted uploads. This
/// leaves room to retry the largest possible file twice.
const RECEIVE_LIMIT_FACTOR: u64 = 3;
/// How many uploads and parts a link may record, in addition to those that its limits call for.
/// This leaves room for broken connections on a link with low limits.
const SPARE_RECORDS: u64 = 1000;
/// The smallest average part size with which guests are sure to reach a link's byte limit.
const MIN_AVERAGE_PART_BYTES: u64 = 1 << 20;

/// What a link has received, including unfinished and aborted uploads.
#[derive(Default)]
pub(super) struct Received {
    /// The bytes of file content.
    bytes: u64,
    /// The number of resumable uploads and of their parts. Each costs a commit, however small it
    /// is.
    records: u64,
}

impl ShareLinks {
    /// Checks that a link has room for a resumable upload.
    ///
    /// # Errors
    /// `Denied` if the link accepts no more files; `TooLarge` if the file exceeds the bytes that
    /// the link has left; errors from [`ShareLinks::open_for_upload`].
    pub(crate) fn admit_upload(&self, link: &ShareLink, size_bytes: u64) -> Result<()> {
        let target = self.open_for_upload(link)?;
        if target.upload_bytes_left == 0 {
            return Err(
                Error::denied("this link accepts no more files").with_code(ErrorCode::LinkFull)
            );
        }
        if size_bytes > target.upload_bytes_left {
            return Err(over_upload_limit());
        }
        Ok(())
    }

    /// Counts a resumable upload, or a part of one, that a link is about to record.
    ///
    /// # Errors
    /// `TooLarge` if the link has recorded too many.
    pub(crate) fn count_record(&self, link: &ShareLink) -> Result<()> {
        // A file needs one record for its upload, and at least one for a part.
        let needed = file_limit(link)
            .saturating_mul(2)
            .saturating_add(byte_limit(link) / MIN_AVERAGE_PART_BYTES);
        let limit = needed
            .saturating_mul(RECEIVE_LIMIT_FACTOR)
            .saturating_add(SPARE_RECORDS);

        let mut received = self.received.lock();
        let count = &mut received.entry(link.id.clone()).or_default().records;
        if *count >= limit {
            return Err(over_upload_limit());
        }
        *count += 1;
        Ok(())
    }

    /// Counts `bytes` of file content that a link is about to store. Returns false, and counts
    /// nothing, if the link has received too much.
    pub fn count_received(&self, link: &ShareLink, bytes: u64) -> bool {
        let mut received = self.received.lock();
        let total = &mut received.entry(link.id.clone()).or_default().bytes;
        let fits = bytes <= receive_limit(link).saturating_sub(*total);
        if fits {
            *total += bytes;
        }
        fits
    }

    /// Publishes a file uploaded through a link, as [`FinalizedUpload::publish_with_unique_name`]
    /// does, and counts it. Returns the file's name, which never starts with a dot.
    ///
    /// # Errors
    /// `Denied` if the link has reached its file limit; `TooLarge` if the file exceeds the bytes
    /// that the link has left; errors from [`FinalizedUpload::publish_with_unique_name`] and the
    /// catalog.
    pub fn publish_upload(
        &self,
        link: &ShareLink,
        content: FinalizedUpload,
        actor: &Actor,
        target: WriteTarget,
    ) -> Result<Name> {
        self.publish_upload_with(link, content, actor, target, |_| Vec::new())
    }

    /// Like [`ShareLinks::publish_upload`], but also commits the operations that `extra_ops`
    /// returns for the new file.
    pub(crate) fn publish_upload_with(
        &self,
        link: &ShareLink,
        content: FinalizedUpload,
        actor: &Actor,
        mut target: WriteTarget,
        extra_ops: impl Fn(NodeId) -> Vec<Op>,
    ) -> Result<Name> {
        target.name = without_leading_dot(target.name);
        let drive = self.drives.open(link.project)?;
        let records = self.records.with_catalog(drive.shared_catalog());

        let inbox = if link.kind.allows_read() {
            None
        } else {
            self.inbox(link.project, &drive, target.parent)?
        };

        // One file at a time: concurrent commits would conflict on the counter.
        let _lock = self.upload_locks.lock(&link.id)?;
        let counter = records.guard(&file_counter(link))?;
        let max = file_limit(link);
        if counter.record.count >= max {
            return Err(
                Error::denied(format!("this link has reached its limit of {max} files"))
                    .with_code(ErrorCode::LinkFull)
                    .with_params(ErrorParams::max(max)),
            );
        }

        let bytes = records.guard(&byte_counter(link))?;
        let total_bytes = bytes.record.count.saturating_add(content.root().size_bytes);
        if total_bytes > byte_limit(link) {
            return Err(over_upload_limit());
        }

        let mut changes = RecordChanges::default();
        changes.set_count(&counter, counter.record.count + 1);
        changes.set_count(&bytes, total_bytes);
        let (expect, ops) = records.commit_parts(changes);
        target.expect.extend(expect);

        let hidden_file = Cell::new(None);
        let name = content.publish_with_unique_name(actor, target, |node| {
            let mut ops = [ops.clone(), extra_ops(node)].concat();
            if !link.kind.allows_read() {
                // The document ID of a new file is its node ID.
                ops.extend(records.hide_upload_ops(&HiddenUpload::new(node, inbox)));
                hidden_file.set(Some(node));
            }
            ops
        })?;

        // The file stays hidden after a member has saved it. An error must not fail the upload,
        // which is published already.
        if let Some(file) = hidden_file.get()
            && let Err(error) = track(&drive, file)
        {
            tracing::warn!(%error, link = %link.id, "cannot follow an upload through saves");
        }
        Ok(name)
    }

    /// Returns how many files have been uploaded through a link to the project of `drive`.
    pub(super) fn upload_count(&self, link: &ShareLink, drive: &Drive) -> Result<u64> {
        let records = self.records.with_catalog(drive.shared_catalog());
        Ok(records.guard(&file_counter(link))?.record.count)
    }

    /// Returns how many more bytes a link accepts, or 0 if it accepts no more files.
    pub(super) fn upload_bytes_left(&self, link: &ShareLink, drive: &Drive) -> Result<u64> {
        if !link.kind.allows_upload() {
            return Ok(0);
        }
        if self.upload_count(link, drive)? >= file_limit(link) {
            return Ok(0);
        }
        let records = self.records.with_catalog(drive.shared_catalog());
        let published = records.guard(&byte_counter(link))?.record.count;
        let received = self
            .received
            .lock()
            .get(&link.id)
            .map_or(0, |received| received.bytes);
        Ok(byte_limit(link)
            .saturating_sub(published)
            .min(receive_limit(link).saturating_sub(received)))
    }

    /// Copies the counters of a link into the project that it is about to move to.
    pub(super) fn copy_counters(&self, link: &ShareLink, to: ProjectNumber) -> Result<()> {
        if !link.kind.allows_upload() {
            return Ok(());
        }
        let old = self
            .records
            .with_catalog(self.drives.open(link.project)?.shared_catalog());
        let mut changes = RecordChanges::default();
        for counter in [file_counter(link), byte_counter(link)] {
            changes.put(&old.guard(&counter)?.record, Precondition::Any);
        }
        self.records
            .with_catalog(self.drives.open(to)?.shared_catalog())
            .commit_with(changes, Durability::Process)
    }

    /// Removes the counters of a link that was removed.
    pub(super) fn remove_counters(&self, link: &ShareLink) {
        self.received.lock().remove(&link.id);
        self.fetch_budgets.lock().remove(&link.id);
        if !link.kind.allows_upload() {
            return;
        }
        let remove = || {
            let records = self
                .records
                .with_catalog(self.drives.open(link.project)?.shared_catalog());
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

/// Returns the error for a file that a link has no room for.
pub(crate) fn over_upload_limit() -> Error {
    Error::new(
        ErrorKind::TooLarge,
        "this file exceeds the link's upload limit",
    )
}

/// Replaces a leading dot with an underscore. Dotfiles are hidden, and applications read settings
/// from some of them, so visitors must not be able to create them.
fn without_leading_dot(name: Name) -> Name {
    match name.as_bytes() {
        [b'.', rest @ ..] => Name::new([b"_", rest].concat()).unwrap_or(name),
        _ => name,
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn visitors_cannot_upload_dotfiles() {
        let names = [
            (".larderignore", "_larderignore"),
            ("...", "_.."),
            ("a.txt", "a.txt"),
        ];
        for (sent, stored) in names {
            assert_eq!(
                without_leading_dot(Name::new(sent).expect("the name is valid")).as_bytes(),
                stored.as_bytes()
            );
        }
    }
}
