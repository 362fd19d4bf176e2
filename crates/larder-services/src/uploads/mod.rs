//! Resumable uploads. Parts arrive sequentially or in any order, and are stored as chunks
//! immediately. Once all parts are present, a single commit publishes the file.
//!
//! An upload's record is in the server's catalog, while its parts and its *receipt*, the record
//! that tracks how much has been received, are in the project's catalog. No commit spans both
//! catalogs, so consistency depends on ordering. A change first ensures that the receipt exists,
//! then reads the upload. A removal first cancels the upload, then removes the receipt. As a
//! result, any commit with a precondition on the receipt fails once the upload has been removed.
//!
//! The guests of a share link upload as one user, named after the link. `shares` applies the link's
//! limits.
//!
//! Parts cannot be in the server's catalog, because their chunks would then belong to `home`, whose
//! members could reference them.

mod creation;
mod file_hasher;
mod numbered;
mod publication;
mod removal;
mod reservation;
mod writer;

pub use creation::{PartLayout, UploadSpec};
pub(crate) use file_hasher::FileHasher;
pub use numbered::NumberedPart;
pub use publication::UploadDestination;
pub use writer::PartWriter;

use crate::access::{Access, ProjectAction};
use crate::callers::{Caller, Callers};
use crate::drives::Drives;
use crate::records::{
    ABSENT_VERSION, BY_KEY, Precondition, Receipt, RecordChanges, RecordPage, Records, Upload,
    UploadLayout, UploadPart, UploadState, UploadedFile, Versioned, unknown_project,
};
use crate::shares::ShareLinks;
use crate::{SharedDeps, retry};
use larder_core::{
    DAY_NS, DrivePath, Error, ErrorKind, Location, ProjectNumber, Result, Timestamp,
};
use larder_drive::{Drive, KeyedLocks};
use larder_store::Durability;
use larder_store::catalog::{RecordCursor, RecordRange};
use std::ops::Range;
use std::sync::Arc;
use writer::Writers;

/// The maximum number of parts per upload.
const MAX_PARTS: u64 = 1_000_000;
/// The number of parts read or removed per batch. Their manifest roots take up to 2.5 KB each.
const PART_BATCH_SIZE: usize = 200;

/// Settings for resumable uploads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UploadSettings {
    /// The part size if the client does not choose one. Very large files get larger parts.
    pub part_bytes: u64,
    /// The maximum number of active uploads per user. An upload is active for 5 minutes after it
    /// was last started, resumed or written to.
    pub max_active_per_user: u64,
    /// How many days an upload is kept after its last use.
    pub retention_days: u32,
}

impl Default for UploadSettings {
    fn default() -> Self {
        Self {
            part_bytes: 5 << 20,
            max_active_per_user: 10,
            retention_days: 7,
        }
    }
}

/// An upload and its progress.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UploadStatus {
    /// The upload.
    pub upload: Upload,
    /// The number of bytes received. A concatenated file always counts as fully received, because
    /// its partial uploads are complete.
    pub received_bytes: u64,
}

impl UploadStatus {
    fn new(upload: Upload, receipt: &Receipt) -> Self {
        let is_fully_received = !upload.is_open() || upload.is_concatenation();
        let received_bytes = if is_fully_received {
            upload.size_bytes
        } else {
            receipt.received_bytes
        };
        Self {
            upload,
            received_bytes,
        }
    }

    /// Returns the total number of parts, or 0 if parts may have any size.
    pub fn part_count(&self) -> u64 {
        self.parts_in(self.upload.size_bytes)
    }

    /// Returns the number of parts received, or 0 if parts may have any size.
    pub fn completed_parts(&self) -> u64 {
        self.parts_in(self.received_bytes)
    }

    fn parts_in(&self, bytes: u64) -> u64 {
        // Only the last part can be shorter.
        match self.upload.layout {
            UploadLayout::Fixed(part_bytes) => bytes.div_ceil(part_bytes),
            UploadLayout::Sequential | UploadLayout::Numbered => 0,
        }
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

/// A snapshot of an upload and its receipt, read for one attempt at a change.
struct UploadSession {
    upload: Upload,
    /// The upload's receipt, with version 0 if it has not been stored yet.
    receipt: Versioned<Receipt>,
    drive: Arc<Drive>,
    /// The records in the catalog of the project.
    records: Records,
}

impl UploadSession {
    /// Returns the published file if it is in the receipt but not yet in the upload record.
    fn unrecorded_publication(&self) -> Option<&UploadedFile> {
        if !self.upload.is_open() {
            return None;
        }
        self.receipt.record.published.as_ref()
    }

    /// Returns true for a complete, unpublished partial upload in this project.
    fn is_complete_partial_in(&self, project: ProjectNumber) -> bool {
        let Upload {
            is_partial,
            project: upload_project,
            ..
        } = self.upload;
        let is_open = self.upload.is_open() && self.unrecorded_publication().is_none();
        is_open && is_partial && upload_project == project && self.status().is_complete()
    }

    fn status(&self) -> UploadStatus {
        UploadStatus::new(self.upload.clone(), &self.receipt.record)
    }
}

/// Manages resumable uploads.
pub struct Uploads {
    records: Records,
    home: Arc<Drive>,
    random: fn(&mut [u8]),
    callers: Arc<Callers>,
    drives: Arc<Drives>,
    access: Arc<Access>,
    shares: Arc<ShareLinks>,
    settings: UploadSettings,
    /// The parts that are being received.
    writers: Writers,
    /// Serializes the requests that publish an upload.
    publish_locks: KeyedLocks,
}

impl Uploads {
    pub(crate) fn new(
        deps: &SharedDeps,
        shares: &Arc<ShareLinks>,
        settings: UploadSettings,
    ) -> Arc<Self> {
        Arc::new(Self {
            records: deps.records.clone(),
            home: deps.home.clone(),
            random: deps.random,
            callers: deps.callers.clone(),
            drives: deps.drives.clone(),
            access: deps.access.clone(),
            shares: shares.clone(),
            settings,
            writers: Writers::default(),
            publish_locks: KeyedLocks::default(),
        })
    }

    /// Returns an upload of the caller's user.
    ///
    /// # Errors
    /// `NotFound` for an unknown upload, for another user's upload, and if the user left the
    /// project; `Denied` if the caller may no longer write there; store errors.
    pub fn status(&self, caller: &Caller, id: &str) -> Result<UploadStatus> {
        let session = self.session(caller, id)?;
        // The server may have exited after publishing the file, but before updating the upload
        // record. If so, update the record now.
        if session.unrecorded_publication().is_some() {
            self.record_publication(session)
        } else {
            Ok(session.status())
        }
    }

    /// Returns a page of the user's open uploads that the caller could resume, in no particular
    /// order. Expired uploads that have not been swept yet are omitted.
    ///
    /// # Errors
    /// `Corrupt` for a damaged record; store errors.
    pub fn list_open(
        &self,
        caller: &Caller,
        after: Option<&RecordCursor>,
        limit: usize,
    ) -> Result<RecordPage<UploadStatus>> {
        let range = RecordRange::Exact(caller.user.clone().into_bytes());
        let found: RecordPage<Upload> =
            self.records
                .list(Some(Upload::BY_USER), range, after, limit)?;

        let mut items = Vec::new();
        for upload in &found.items {
            if !upload.is_open() || self.records.has_expired(Some(upload.expires_at)) {
                continue;
            }
            match self.status(caller, &upload.id()) {
                Ok(status) if status.upload.is_open() => items.push(status),
                Ok(_) => {}
                // The upload was just removed, or the caller may not write to its project.
                Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::Denied) => {}
                Err(error) => return Err(error),
            }
        }

        Ok(RecordPage {
            items,
            next: found.next,
        })
    }

    /// Returns the first `limit` missing byte ranges, in order.
    ///
    /// # Errors
    /// `NotFound` for a purged project; store errors.
    pub fn missing_ranges(&self, upload: &Upload, limit: usize) -> Result<Vec<Range<u64>>> {
        let mut missing_ranges = Vec::new();
        if !upload.is_open() || upload.is_concatenation() || upload.layout == UploadLayout::Numbered
        {
            return Ok(missing_ranges);
        }

        let records = self
            .records
            .with_catalog(self.drives.open(upload.project)?.shared_catalog());
        let mut end = 0;
        for stored in scan_parts(&records, &upload.key) {
            let part = stored?.record;
            let offset = part.offset();
            if offset > end {
                missing_ranges.push(end..offset);
            }
            end = offset.saturating_add(part.manifest_root.size_bytes);
            if missing_ranges.len() >= limit {
                break;
            }
        }
        if end < upload.size_bytes && missing_ranges.len() < limit {
            missing_ranges.push(end..upload.size_bytes);
        }

        // If the upload was published during the scan, its parts were removed but are not missing.
        let current: Option<Versioned<Upload>> = self.records.find(&upload.key)?;
        if !current.is_some_and(|stored| stored.record.is_open()) {
            missing_ranges.clear();
        }
        missing_ranges.truncate(limit);
        Ok(missing_ranges)
    }

    /// Renews an upload's expiry, even if it has expired but not been removed yet. If `if_version`
    /// is `Some`, it replaces the file version that the upload expects. Does nothing once the file
    /// is published.
    ///
    /// # Errors
    /// `NotFound` and `Denied`, as for [`Uploads::status`]; store errors.
    pub fn renew(
        &self,
        caller: &Caller,
        id: &str,
        if_version: Option<Option<u64>>,
    ) -> Result<UploadStatus> {
        retry(|| {
            let status = self.status(caller, id)?;
            let Versioned {
                version,
                record: upload,
            } = self.own_upload(caller, id)?;
            if !upload.is_open() {
                return Ok(status);
            }

            let if_version = if_version.unwrap_or(upload.if_version);
            let upload = self.touch(Upload {
                if_version,
                ..upload
            });
            let mut changes = RecordChanges::default();
            changes.put(&upload, Precondition::Version(version));
            self.records.commit(changes)?;
            Ok(UploadStatus { upload, ..status })
        })
    }

    /// Marks an upload as used now, and updates its expiry accordingly.
    fn touch(&self, upload: Upload) -> Upload {
        let last_used_at = self.home.retention().known_now();
        let retention_ns = i64::from(self.settings.retention_days).saturating_mul(DAY_NS);
        Upload {
            last_used_at,
            expires_at: Timestamp(last_used_at.0.saturating_add(retention_ns)),
            ..upload
        }
    }

    /// Returns true if the last use of an upload was less than `window_ns` nanoseconds ago.
    fn was_used_within(&self, upload: &Upload, window_ns: i64) -> bool {
        let unused_ns = self
            .home
            .retention()
            .known_now()
            .0
            .saturating_sub(upload.last_used_at.0);
        // The last use may be in the future if the clock was ahead at the time. That does not count
        // as a recent use.
        (0..window_ns).contains(&unused_ns)
    }

    /// Returns the record of an upload of the caller's user.
    fn own_upload(&self, caller: &Caller, id: &str) -> Result<Versioned<Upload>> {
        let found: Option<Versioned<Upload>> = match Upload::key_for_id(id) {
            Some(key) => self.records.find(&key)?,
            None => None,
        };
        let is_visible =
            |upload: &Upload| upload.user == caller.user && upload.state != UploadState::Cancelled;
        found
            .filter(|stored| is_visible(&stored.record))
            .ok_or_else(|| unknown_upload(id))
    }

    /// Returns an upload with its project, if the caller may still write there.
    fn session(&self, caller: &Caller, id: &str) -> Result<UploadSession> {
        if !self.callers.revalidate(caller)? {
            return Err(Error::denied("this user or device no longer has access"));
        }
        let Upload { key, project, .. } = self.own_upload(caller, id)?.record;
        let drive = self.writable_drive(caller, project)?;
        let records = self.records.with_catalog(drive.shared_catalog());
        let receipt: Option<Versioned<Receipt>> = records.find(&Receipt::key_for(&key))?;
        let receipt = receipt.unwrap_or_else(|| Versioned {
            version: ABSENT_VERSION,
            record: Receipt::new(&key),
        });
        // Read the upload again, after the receipt. A removal cancels the upload before it removes
        // the receipt, so if it has already removed the receipt, this read fails.
        let upload = self.own_upload(caller, id)?.record;
        Ok(UploadSession {
            upload,
            receipt,
            drive,
            records,
        })
    }

    /// Like `session`, but for changing an open upload. Such a change needs a precondition on the
    /// receipt, so this creates the receipt if it is missing.
    fn session_for_update(&self, caller: &Caller, id: &str) -> Result<UploadSession> {
        let session = self.session(caller, id)?;
        if session.receipt.version != ABSENT_VERSION || !session.upload.is_open() {
            return Ok(session);
        }

        let UploadSession {
            upload,
            receipt,
            records,
            ..
        } = session;
        let mut changes = RecordChanges::default();
        changes.put(&receipt.record, Precondition::Absent);
        match records.commit_with(changes, Durability::Process) {
            Ok(()) => {}
            // Another request may have created it.
            Err(error) if error.kind() == ErrorKind::Conflict => {}
            Err(error) => return Err(error),
        }

        // A concurrent removal may have looked for the receipt before it was stored. In that case,
        // remove the receipt here so that it is not left behind.
        let current: Option<Versioned<Upload>> = self.records.find(&upload.key)?;
        if current.is_none_or(|stored| stored.record.state == UploadState::Cancelled) {
            removal::remove_parts(&records, &upload.key)?;
        }
        self.session(caller, id)
    }

    /// Returns the drive of an active project if the caller may write there.
    fn writable_drive(&self, caller: &Caller, project: ProjectNumber) -> Result<Arc<Drive>> {
        if let Some(link) = caller.link().filter(|link| link.project == project) {
            return Ok(self.shares.open_for_upload(link)?.drive);
        }
        let active = self.access.own_projects(&caller.user)?.active;
        let visible = active
            .iter()
            .find(|visible| visible.number == project)
            .ok_or_else(unknown_project)?;
        Ok(self
            .access
            .open_project(caller, &visible.id, ProjectAction::Write)?
            .drive)
    }
}

/// Iterates over the parts of an upload, in offset order.
fn scan_parts(
    records: &Records,
    upload_key: &[u8],
) -> impl Iterator<Item = Result<Versioned<UploadPart>>> {
    let range = RecordRange::StartsWith(upload_key.to_vec());
    records.scan::<UploadPart>(BY_KEY, range, PART_BATCH_SIZE)
}

/// Returns the folder and the name of the file at `path`.
///
/// # Errors
/// `NotFound` or `NotADirectory` if the folder does not exist; catalog errors.
fn resolve_location(drive: &Drive, path: &str) -> Result<Location> {
    let path = DrivePath::from_text(path)?;
    let (folder, name) = path
        .split()
        .ok_or_else(|| Error::invalid("expected the path of a file"))?;
    Ok((drive.resolve(&folder)?.id, name.clone()))
}

/// Returns the name of the guard record that counts the open uploads of `user`, active or not.
fn count_guard_name(user: &str) -> String {
    format!("uploads/{user}")
}

/// Returns the name of the guard record that holds the total size of the open uploads in the
/// project of `upload`. Guests have a separate total, so that they cannot block members' uploads.
fn reservation_guard_name(upload: &Upload) -> String {
    let prefix = if upload.is_from_guest { "guest-" } else { "" };
    format!("{prefix}upload-bytes/{}", upload.project)
}

fn not_a_partial_upload(id: &str) -> Error {
    Error::invalid(format!(
        "upload {id} is not a complete partial upload in this project"
    ))
}

fn unknown_upload(id: &str) -> Error {
    Error::not_found(format!("there is no upload {id}"))
}
