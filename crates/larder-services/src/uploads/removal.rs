//! Removes uploads that were cancelled, have expired or make room for others, and those of users who lose
//! access. The record goes last, so that the next sweep finishes an interrupted removal.

use super::{PIECES_AT_ONCE, Uploads, count_of, reserved_in};
use crate::callers::Caller;
use crate::records::{
    Piece, Precondition, Receipt, RecordChanges, Records, Stored, Upload, UploadState, Versioned,
};
use crate::retry;
use larder_core::{ErrorKind, ProjectNumber, Result, Timestamp};
use larder_store::Durability;
use larder_store::catalog::RecordRange;

/// Uploads that are read at once.
const UPLOADS_AT_ONCE: usize = 100;

impl Uploads {
    /// Removes an upload of the caller's user, with its pieces. A published file stays.
    ///
    /// # Errors
    /// `NotFound` for an unknown upload, and for one of another user; errors of the store.
    pub fn cancel(&self, by: &Caller, id: &str) -> Result<()> {
        let upload = self.own_upload(by, id)?.record;
        self.remove_upload(&upload.key, |_| true)
    }

    /// Removes the uploads that have ended.
    ///
    /// # Errors
    /// `Corrupt` for damaged data; the first error of the store. The other uploads are removed nevertheless.
    pub(crate) fn end_expired_uploads(&self) -> Result<()> {
        let now = self.home.retention().accepted_now();
        self.remove_uploads(Upload::BY_UNTIL, &self.records.until_now(), |upload| upload.until < now)
    }

    /// Removes the uploads of a user: those into one project, or all.
    ///
    /// # Errors
    /// `Corrupt` for damaged data; the first error of the store. The other uploads are removed nevertheless.
    pub(crate) fn end_uploads_of(&self, user: &str, project: Option<ProjectNumber>) -> Result<()> {
        let range = RecordRange::Is(user.as_bytes().to_vec());
        let is_due = |upload: &Upload| project.is_none_or(|project| upload.project == project);
        self.remove_uploads(Upload::BY_USER, &range, is_due)
    }

    fn remove_uploads(&self, index: u8, range: &RecordRange, is_due: impl Fn(&Upload) -> bool) -> Result<()> {
        let mut outcome = Ok(());
        for upload in self.records.scan::<Upload>(Some(index), range.clone(), UPLOADS_AT_ONCE) {
            let upload = upload?.record;
            if is_due(&upload) {
                outcome = outcome.and(self.remove_upload(&upload.key, &is_due));
            }
        }
        outcome
    }

    /// Removes an upload if it is due: first cancels it, then removes its pieces, and last its record.
    ///
    /// # Errors
    /// `Corrupt` for a damaged record; errors of the store.
    pub(super) fn remove_upload(&self, key: &[u8], is_due: impl Fn(&Upload) -> bool) -> Result<()> {
        let due = retry(|| {
            let found: Option<Versioned<Upload>> = self.records.find(key)?;
            let Some(Versioned { version, record: upload }) = found.filter(|kept| is_due(&kept.record))
            else {
                return Ok(None);
            };
            let project = upload.project;
            if upload.is_open() {
                let mut changes = RecordChanges::default();
                self.release(&mut changes, &upload)?;
                // With an expiry in the past, so that the next sweep finishes an interrupted removal.
                let cancelled = Upload { state: UploadState::Cancelled, until: Timestamp(0), ..upload };
                changes.put(&cancelled, Precondition::Version(version));
                self.records.commit(changes)?;
            }
            Ok(Some(project))
        })?;
        let Some(project) = due else { return Ok(()) };
        match self.drives.open(project) {
            Ok(drive) => forget_content(&self.records.of_project(drive.catalog_of_records()), key)?,
            // A purged project leaves nothing.
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
        let mut changes = RecordChanges::default();
        changes.forget(Upload::TABLE, key.to_vec());
        self.records.apply(changes, Durability::Process)
    }

    /// Releases the place and the reserved bytes of an open upload.
    ///
    /// # Errors
    /// `Corrupt` for a damaged record; errors of the catalog.
    pub(super) fn release(&self, changes: &mut RecordChanges, upload: &Upload) -> Result<()> {
        let open = self.records.guard(&count_of(&upload.user))?;
        changes.count(&open, open.record.count.saturating_sub(1));
        let reserved = self.records.guard(&reserved_in(upload.project))?;
        changes.count(&reserved, reserved.record.count.saturating_sub(upload.reserved_bytes()));
        Ok(())
    }
}

/// Removes the receipt and the pieces of an upload from the catalog of its project. The receipt goes first,
/// because commits that need the pieces expect it.
///
/// # Errors
/// `Corrupt` for a damaged record; errors of the catalog.
pub(super) fn forget_content(records: &Records, upload: &[u8]) -> Result<()> {
    let mut changes = RecordChanges::default();
    changes.forget(Receipt::TABLE, Receipt::key_of(upload));
    records.apply(changes, Durability::Process)?;
    loop {
        let range = RecordRange::StartsWith(upload.to_vec());
        let (pieces, _) = records.page::<Piece>(None, range, None, PIECES_AT_ONCE)?;
        if pieces.is_empty() {
            return Ok(());
        }
        let mut changes = RecordChanges::default();
        pieces.into_iter().for_each(|piece| changes.forget(Piece::TABLE, piece.record.key));
        records.apply(changes, Durability::Process)?;
    }
}
