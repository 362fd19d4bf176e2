//! Uploads that can be resumed. Pieces arrive in any order or one after the other, and are stored as chunks
//! at once. When all are there, one commit publishes the file.
//!
//! The record of an upload is in the catalog of the server, and its receipt and pieces are in the catalog of
//! its project. No commit covers both, so the order of the steps keeps them consistent. A change first makes
//! sure that the receipt exists, and then reads the upload. A removal first cancels the upload, and then
//! removes the receipt. So a commit that expects the receipt fails once the upload was removed.
//!
//! See `docs/decisions/0186-uploads-are-published-by-one-commit.md`.

mod creation;
mod file_hasher;
mod numbered;
mod publication;
mod quota_room;
mod removal;
mod writer;

pub use creation::{NewUpload, Pieces};
pub(crate) use file_hasher::FileHasher;
pub use numbered::NumberedPiece;
pub use publication::UploadDestination;
pub use writer::PieceWriter;

use crate::access::{Access, ProjectAction};
use crate::callers::{Caller, Callers};
use crate::drives::Drives;
use crate::records::{
    Piece, Precondition, Receipt, RecordChanges, RecordPage, Records, Upload, UploadState, UploadedFile,
    Versioned, unknown_project,
};
use crate::{ServiceParts, retry};
use larder_core::{DAY_NS, DrivePath, Error, ErrorKind, Location, ProjectNumber, Result, Timestamp};
use larder_drive::{Drive, KeyedLocks};
use larder_store::Durability;
use larder_store::catalog::{RecordCursor, RecordRange, RecordVersion};
use std::ops::Range;
use std::sync::Arc;
use writer::Writers;

/// The most pieces of an upload.
const PIECES_MAX: u64 = 1_000_000;
/// Pieces that are read or removed at once. Their heads take up to 2.5 KB each.
const PIECES_AT_ONCE: usize = 200;

/// Settings of uploads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UploadSettings {
    /// The size of pieces if the client does not choose one. Very large files get larger pieces.
    pub piece_bytes: u64,
    /// The most active uploads of a user. An upload is active until 5 minutes after its last use: after it
    /// was started, resumed or continued.
    pub per_user: u64,
    /// How many days an upload is kept after its last use.
    pub kept_days: u32,
}

impl Default for UploadSettings {
    fn default() -> Self {
        Self { piece_bytes: 5 << 20, per_user: 10, kept_days: 7 }
    }
}

/// An upload, and how much of it has arrived.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UploadStatus {
    /// The upload.
    pub upload: Upload,
    /// The bytes that have arrived. Those of a joined file have arrived with its parts.
    pub received_bytes: u64,
}

impl UploadStatus {
    fn new(upload: Upload, receipt: &Receipt) -> Self {
        let is_whole = !upload.is_open() || !upload.parts.is_empty();
        let received_bytes = if is_whole { upload.size_bytes } else { receipt.received_bytes };
        Self { upload, received_bytes }
    }

    /// Returns the number of pieces of the file; 0 if they have any size.
    pub fn piece_count(&self) -> u64 {
        self.count(self.upload.size_bytes)
    }

    /// Returns how many pieces have arrived; 0 if they have any size.
    pub fn completed_pieces(&self) -> u64 {
        self.count(self.received_bytes)
    }

    fn count(&self, bytes: u64) -> u64 {
        // Only the last piece can be shorter.
        if self.upload.piece_bytes == 0 { 0 } else { bytes.div_ceil(self.upload.piece_bytes) }
    }

    /// Returns true if all bytes have arrived.
    pub fn is_complete(&self) -> bool {
        self.received_bytes == self.upload.size_bytes
    }

    /// Returns the published file, or `None` if the upload is open.
    pub fn published(&self) -> Option<&UploadedFile> {
        match &self.upload.state {
            UploadState::Published(file) => Some(file),
            UploadState::Open | UploadState::Cancelled => None,
        }
    }
}

/// An upload and its receipt, as one attempt of a change reads them.
struct UploadSession {
    upload: Upload,
    /// Has version 0 if it does not exist.
    receipt: Versioned<Receipt>,
    drive: Arc<Drive>,
    /// The records in the catalog of the project.
    records: Records,
}

impl UploadSession {
    /// Returns the published file, if the record of the upload does not have it yet.
    fn unrecorded(&self) -> Option<&UploadedFile> {
        self.receipt.record.published.as_ref().filter(|_| self.upload.is_open())
    }

    /// Returns true for a complete part in this project that was not published yet.
    fn is_part_for(&self, project: ProjectNumber) -> bool {
        let Upload { is_part, project: own, .. } = self.upload;
        let is_open = self.upload.is_open() && self.unrecorded().is_none();
        is_open && is_part && own == project && self.status().is_complete()
    }

    fn status(&self) -> UploadStatus {
        UploadStatus::new(self.upload.clone(), &self.receipt.record)
    }
}

/// The uploads that can be resumed.
pub struct Uploads {
    records: Records,
    home: Arc<Drive>,
    random: fn(&mut [u8]),
    callers: Arc<Callers>,
    drives: Arc<Drives>,
    access: Arc<Access>,
    settings: UploadSettings,
    /// The pieces that are being received.
    writers: Writers,
    /// Lets one request at a time publish an upload.
    publications: KeyedLocks,
}

impl Uploads {
    pub(crate) fn new(parts: &ServiceParts, settings: UploadSettings) -> Arc<Self> {
        Arc::new(Self {
            records: parts.records.clone(),
            home: parts.home.clone(),
            random: parts.random,
            callers: parts.callers.clone(),
            drives: parts.drives.clone(),
            access: parts.access.clone(),
            settings,
            writers: Writers::default(),
            publications: KeyedLocks::default(),
        })
    }

    /// Returns an upload of the caller's user.
    ///
    /// # Errors
    /// `NotFound` for an unknown upload, for one of another user, and if the user left the project; `Denied`
    /// if the caller may not write there any more; errors of the store.
    pub fn status(&self, by: &Caller, id: &str) -> Result<UploadStatus> {
        let session = self.session(by, id)?;
        // The program may have ended right after the publication.
        if session.unrecorded().is_some() { self.record_publication(session) } else { Ok(session.status()) }
    }

    /// Returns a page of the open uploads of the caller's user that the caller could continue, in no useful
    /// order, without those that have ended and wait for the next sweep.
    ///
    /// # Errors
    /// `Corrupt` for a damaged record; errors of the store.
    pub fn list_open(
        &self,
        by: &Caller,
        after: Option<&RecordCursor>,
        limit: usize,
    ) -> Result<RecordPage<UploadStatus>> {
        let range = RecordRange::Is(by.user.clone().into_bytes());
        let found: RecordPage<Upload> = self.records.list(Some(Upload::BY_USER), range, after, limit)?;
        let mut items = Vec::new();
        let is_listed = |upload: &&Upload| upload.is_open() && !self.records.has_expired(Some(upload.until));
        for upload in found.items.iter().filter(is_listed) {
            match self.status(by, &upload.id()) {
                Ok(status) if status.upload.is_open() => items.push(status),
                Ok(_) => {}
                // It has just ended, or the caller may not write to its project.
                Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::Denied) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(RecordPage { items, next: found.next })
    }

    /// Returns the first ranges of bytes that have not arrived, at most `limit`, in order.
    ///
    /// # Errors
    /// `NotFound` for a purged project; errors of the store.
    pub fn missing(&self, upload: &Upload, limit: usize) -> Result<Vec<Range<u64>>> {
        let mut missing = Vec::new();
        if !upload.is_open() || !upload.parts.is_empty() || upload.is_numbered {
            return Ok(missing);
        }
        let records = self.records.of_project(self.drives.open(upload.project)?.catalog_of_records());
        let mut end = 0;
        each_piece(&records, &upload.key, |piece| {
            let offset = piece.offset();
            if offset > end {
                missing.push(end..offset);
            }
            end = offset.saturating_add(piece.head.size_bytes);
            Ok(missing.len() < limit)
        })?;
        if end < upload.size_bytes && missing.len() < limit {
            missing.push(end..upload.size_bytes);
        }
        // Once it is published, its pieces are removed.
        let now: Option<Versioned<Upload>> = self.records.find(&upload.key)?;
        if !now.is_some_and(|kept| kept.record.is_open()) {
            missing.clear();
        }
        missing.truncate(limit);
        Ok(missing)
    }

    /// Renews the end of an upload, also of one that has ended but was not removed yet. `if_version` replaces
    /// the version that the upload expects. Changes nothing once the file is published.
    ///
    /// # Errors
    /// `NotFound` and `Denied`, as for [`Uploads::status`]; errors of the store.
    pub fn extend(&self, by: &Caller, id: &str, if_version: Option<Option<u64>>) -> Result<UploadStatus> {
        retry(|| {
            let status = self.status(by, id)?;
            let Versioned { version, record: upload } = self.own_upload(by, id)?;
            if !upload.is_open() {
                return Ok(status);
            }
            let if_version = if_version.unwrap_or(upload.if_version);
            let upload = self.used_now(Upload { if_version, ..upload });
            let mut changes = RecordChanges::default();
            changes.put(&upload, Precondition::Version(version));
            self.records.commit(changes)?;
            Ok(UploadStatus { upload, ..status })
        })
    }

    /// Returns an upload with the present time as its last use, and with the end that follows from it.
    fn used_now(&self, upload: Upload) -> Upload {
        let used = self.home.retention().known_now();
        let kept_ns = i64::from(self.settings.kept_days).saturating_mul(DAY_NS);
        Upload { used, until: Timestamp(used.0.saturating_add(kept_ns)), ..upload }
    }

    /// Returns true if the last use of an upload was less than `ns` nanoseconds ago.
    fn was_used_within(&self, upload: &Upload, ns: i64) -> bool {
        let unused_ns = self.home.retention().known_now().0.saturating_sub(upload.used.0);
        // A clock that was ahead may have left a time in the future.
        (0..ns).contains(&unused_ns)
    }

    /// Returns the record of an upload of the caller's user.
    fn own_upload(&self, by: &Caller, id: &str) -> Result<Versioned<Upload>> {
        let found: Option<Versioned<Upload>> = match Upload::key_of(id) {
            Some(key) => self.records.find(&key)?,
            None => None,
        };
        let is_seen = |upload: &Upload| upload.user == by.user && upload.state != UploadState::Cancelled;
        found.filter(|kept| is_seen(&kept.record)).ok_or_else(|| unknown(id))
    }

    /// Returns an upload with its project, if the caller may still write there.
    fn session(&self, by: &Caller, id: &str) -> Result<UploadSession> {
        if !self.callers.confirm(by)? {
            return Err(Error::denied("this user or this device has lost access"));
        }
        let Upload { key, project, .. } = self.own_upload(by, id)?.record;
        let drive = self.writable_drive(by, project)?;
        let records = self.records.of_project(drive.catalog_of_records());
        let receipt: Option<Versioned<Receipt>> = records.find(&Receipt::key_of(&key))?;
        let receipt =
            receipt.unwrap_or_else(|| Versioned { version: RecordVersion(0), record: Receipt::new(&key) });
        // Read again: the receipt has to be read before the upload.
        let upload = self.own_upload(by, id)?.record;
        Ok(UploadSession { upload, receipt, drive, records })
    }

    /// Does the same for a change of an open upload. Such a change has to expect the receipt, so this stores
    /// one if there is none.
    fn changing_session(&self, by: &Caller, id: &str) -> Result<UploadSession> {
        let session = self.session(by, id)?;
        if session.receipt.version != RecordVersion(0) || !session.upload.is_open() {
            return Ok(session);
        }
        let UploadSession { upload, receipt, records, .. } = session;
        let mut changes = RecordChanges::default();
        changes.put(&receipt.record, Precondition::Absent);
        match records.apply(changes, Durability::Process) {
            Err(error) if error.kind() != ErrorKind::Conflict => return Err(error),
            // Another request may have made it.
            _ => {}
        }
        // A concurrent removal may have looked for the receipt before it was stored.
        let now: Option<Versioned<Upload>> = self.records.find(&upload.key)?;
        if now.is_none_or(|kept| kept.record.state == UploadState::Cancelled) {
            removal::forget_content(&records, &upload.key)?;
        }
        self.session(by, id)
    }

    /// Returns the drive of a project in use if the caller may write there.
    fn writable_drive(&self, by: &Caller, project: ProjectNumber) -> Result<Arc<Drive>> {
        let active = self.access.own_projects(&by.user)?.active;
        let own = active.iter().find(|own| own.number == project).ok_or_else(unknown_project)?;
        Ok(self.access.enter(by, &own.id, ProjectAction::Write)?.drive)
    }
}

/// Passes the pieces of an upload to `visit` in the order of their offsets, until it returns false.
fn each_piece(records: &Records, upload: &[u8], mut visit: impl FnMut(Piece) -> Result<bool>) -> Result<()> {
    let range = RecordRange::StartsWith(upload.to_vec());
    for piece in records.scan::<Piece>(None, range, PIECES_AT_ONCE) {
        if !visit(piece?.record)? {
            break;
        }
    }
    Ok(())
}

/// Returns the folder and the name of the file at `path`.
///
/// # Errors
/// `NotFound` or `NotADirectory` if the folder does not exist; errors of the catalog.
fn place(drive: &Drive, path: &str) -> Result<Location> {
    let path = DrivePath::from_text(path)?;
    let (folder, name) = path.split().ok_or_else(|| Error::invalid("expected the path of a file"))?;
    Ok((drive.resolve(&folder)?.id, name.clone()))
}

/// Returns the name of the guard that counts the open uploads of `user`, active or not.
fn count_of(user: &str) -> String {
    format!("uploads/{user}")
}

/// Returns the name of the guard that adds up the sizes of the open uploads in `project`.
fn reserved_in(project: ProjectNumber) -> String {
    format!("upload-bytes/{project}")
}

fn not_a_part(id: &str) -> Error {
    Error::invalid(format!("upload {id} is not a complete part of a file in this project"))
}

fn unknown(id: &str) -> Error {
    Error::not_found(format!("there is no upload {id}"))
}
