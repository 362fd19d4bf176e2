//! Removes canceled, expired and evicted uploads, and the uploads of users who lose access. The
//! record is removed last, so that the next sweep can complete an interrupted removal.

use super::{PART_BATCH_SIZE, Uploads, count_guard_name, reservation_guard_name};
use crate::callers::Caller;
use crate::records::{
    BY_KEY, Precondition, Receipt, RecordChanges, Records, ShareLink, Stored, Upload, UploadPart,
    UploadState, Versioned,
};
use crate::retry;
use larder_core::{ErrorKind, ProjectNumber, Result, Timestamp};
use larder_store::Durability;
use larder_store::catalog::RecordRange;
use std::collections::HashSet;

/// The number of uploads read per batch.
const UPLOAD_BATCH_SIZE: usize = 100;

impl Uploads {
    /// Removes one of the user's uploads and its parts. An already published file is not affected.
    ///
    /// # Errors
    /// `NotFound` for an unknown upload or another user's upload; store errors.
    pub fn cancel(&self, caller: &Caller, id: &str) -> Result<()> {
        let upload = self.own_upload(caller, id)?.record;
        self.remove_upload_if(&upload.key, |_| true)
    }

    /// Removes expired uploads.
    ///
    /// # Errors
    /// `Corrupt` for damaged data; the first store error. A failure for one upload does not stop
    /// the removal of the others.
    pub(crate) fn remove_expired(&self) -> Result<()> {
        let now = self.home.retention().accepted_now();
        self.remove_uploads(Upload::BY_EXPIRY, &self.records.before_now(), |upload| {
            upload.expires_at < now
        })
    }

    /// Removes the unfinished uploads of share links that no longer accept them.
    ///
    /// # Errors
    /// As for [`Uploads::remove_expired`]. An upload is kept if its link cannot be read.
    pub(crate) fn remove_for_closed_links(&self) -> Result<()> {
        let range = RecordRange::StartsWith(ShareLink::GUEST_PREFIX.as_bytes().to_vec());
        self.remove_uploads(Upload::BY_LAST_USE, &range, |upload| {
            let id = upload.user.strip_prefix(ShareLink::GUEST_PREFIX);
            id.is_some_and(|id| {
                matches!(self.shares.accepts_uploads(id, upload.project), Ok(false))
            })
        })
    }

    /// Evicts the unfinished uploads that have not been used for five minutes, to make room on a full
    /// disk. Their clients still have the files, and start again. Returns true if there were any.
    ///
    /// # Errors
    /// `Corrupt` for damaged data; the first store error. A failure for one upload does not stop
    /// the removal of the others.
    pub fn evict_inactive(&self) -> Result<bool> {
        let mut has_inactive = false;
        let mut active_partial_ids = HashSet::new();
        let by_last_use = Some(Upload::BY_LAST_USE);
        for upload in self
            .records
            .scan::<Upload>(by_last_use, RecordRange::All, UPLOAD_BATCH_SIZE)
        {
            let upload = upload?.record;
            if self.is_active(&upload) {
                active_partial_ids.extend(upload.partial_ids);
            } else {
                has_inactive = true;
            }
        }

        self.remove_uploads(Upload::BY_LAST_USE, &RecordRange::All, |upload| {
            !self.is_active(upload) && !active_partial_ids.contains(&upload.id())
        })?;
        Ok(has_inactive)
    }

    /// Removes a user's uploads to one project, or to all projects.
    ///
    /// # Errors
    /// `Corrupt` for damaged data; the first store error. A failure for one upload does not stop
    /// the removal of the others.
    pub(crate) fn remove_for_user(&self, user: &str, project: Option<ProjectNumber>) -> Result<()> {
        let range = RecordRange::Exact(user.as_bytes().to_vec());
        let should_remove =
            |upload: &Upload| project.is_none_or(|project| upload.project == project);
        self.remove_uploads(Upload::BY_USER, &range, should_remove)
    }

    fn remove_uploads(
        &self,
        index: u8,
        range: &RecordRange,
        should_remove: impl Fn(&Upload) -> bool,
    ) -> Result<()> {
        let mut outcome = Ok(());
        for upload in self
            .records
            .scan::<Upload>(Some(index), range.clone(), UPLOAD_BATCH_SIZE)
        {
            let upload = upload?.record;
            if should_remove(&upload) {
                let removed = self.remove_upload_if(&upload.key, &should_remove);
                outcome = outcome.and(removed);
            }
        }
        outcome
    }

    /// Removes an upload if `should_remove` returns true. Cancels it first, then removes its parts,
    /// and finally its record.
    ///
    /// # Errors
    /// `Corrupt` for a damaged record; store errors.
    pub(super) fn remove_upload_if(
        &self,
        key: &[u8],
        should_remove: impl Fn(&Upload) -> bool,
    ) -> Result<()> {
        let upload_project = retry(|| {
            let found: Option<Versioned<Upload>> = self.records.find(key)?;
            let Some(Versioned {
                version,
                record: upload,
            }) = found.filter(|stored| should_remove(&stored.record))
            else {
                return Ok(None);
            };

            let project = upload.project;
            if upload.is_open() {
                let mut changes = RecordChanges::default();
                self.release(&mut changes, &upload)?;
                // Set the expiry to the past, so that the next sweep finishes the removal if it is
                // interrupted.
                let cancelled = Upload {
                    state: UploadState::Cancelled,
                    expires_at: Timestamp(0),
                    ..upload
                };
                changes.put(&cancelled, Precondition::Version(version));
                self.records.commit(changes)?;
            }
            Ok(Some(project))
        })?;
        let Some(project) = upload_project else {
            return Ok(());
        };

        match self.drives.open(project) {
            Ok(drive) => remove_parts(&self.records.with_catalog(drive.shared_catalog()), key)?,
            // A purged project has nothing left to remove.
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }

        let mut changes = RecordChanges::default();
        changes.remove_unchecked(Upload::TABLE, key.to_vec());
        self.records.commit_with(changes, Durability::Process)
    }

    /// Stops counting an open upload against its user's limit, and releases the bytes that it
    /// reserves in the project.
    ///
    /// # Errors
    /// `Corrupt` for a damaged record; catalog errors.
    pub(super) fn release(&self, changes: &mut RecordChanges, upload: &Upload) -> Result<()> {
        let open_counter = self.records.guard(&count_guard_name(&upload.user))?;
        changes.set_count(&open_counter, open_counter.record.count.saturating_sub(1));
        let reserved_counter = self.records.guard(&reservation_guard_name(upload))?;
        changes.set_count(
            &reserved_counter,
            reserved_counter
                .record
                .count
                .saturating_sub(upload.reserved_bytes()),
        );
        Ok(())
    }
}

/// Removes an upload's parts and its receipt (its progress record) from the project's catalog. The
/// receipt goes first, because every commit that needs the parts has a precondition on it.
///
/// # Errors
/// `Corrupt` for a damaged record; catalog errors.
pub(super) fn remove_parts(records: &Records, upload_key: &[u8]) -> Result<()> {
    let mut changes = RecordChanges::default();
    changes.remove_unchecked(Receipt::TABLE, Receipt::key_for(upload_key));
    records.commit_with(changes, Durability::Process)?;
    loop {
        let range = RecordRange::StartsWith(upload_key.to_vec());
        let parts = records.first_page::<UploadPart>(BY_KEY, range, PART_BATCH_SIZE)?;
        if parts.is_empty() {
            return Ok(());
        }
        let mut changes = RecordChanges::default();
        for part in parts {
            changes.remove_unchecked(UploadPart::TABLE, part.record.key);
        }
        records.commit_with(changes, Durability::Process)?;
    }
}
