//! Receives the parts of uploads.
//!
//! A part's bytes are chunked as they arrive. The part belongs to the upload once a commit has
//! stored the part's record and updated the upload's receipt, which is the record that tracks its
//! progress.

use super::{MAX_PARTS, UploadSession, UploadStatus, Uploads};
use crate::callers::Caller;
use crate::records::{Precondition, RecordChanges, Upload, UploadLayout, UploadPart, Versioned};
use crate::retry;
use crate::shares::over_upload_limit;
use larder_core::{Error, ErrorKind, MINUTE_NS, Result};
use larder_drive::FinalizedUpload;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// The maximum size of a numbered part, which is the maximum chunk size in Nextcloud's "Chunked
/// file upload".
const MAX_NUMBERED_PART_BYTES: u64 = 5 << 30;
/// Incoming parts update the upload's last use at most once a minute.
const TOUCH_INTERVAL_NS: i64 = MINUTE_NS;

/// The key of an upload, and an offset in its file.
type PartKey = (Vec<u8>, u64);

/// The parts being received, each with a flag that is set when a newer request takes over.
#[derive(Default)]
pub(super) struct Writers(Mutex<HashMap<PartKey, Arc<AtomicBool>>>);

impl Writers {
    /// Returns true while a part of this upload is being received.
    pub(super) fn is_receiving(&self, upload_key: &[u8]) -> bool {
        self.0.lock().keys().any(|(key, _)| key == upload_key)
    }
}

/// Registers the current writer of a part. A newer writer supersedes it.
struct WriteGuard {
    uploads: Arc<Uploads>,
    key: PartKey,
    is_superseded: Arc<AtomicBool>,
}

impl WriteGuard {
    /// Takes over writing a part, and stops any earlier writer.
    fn acquire(uploads: Arc<Uploads>, key: PartKey) -> Self {
        let is_superseded = Arc::new(AtomicBool::new(false));
        let older = uploads
            .writers
            .0
            .lock()
            .insert(key.clone(), is_superseded.clone());
        if let Some(older) = older {
            older.store(true, Ordering::Release);
        }
        Self {
            uploads,
            key,
            is_superseded,
        }
    }

    fn check_not_superseded(&self) -> Result<()> {
        if self.is_superseded.load(Ordering::Acquire) {
            return Err(Error::conflict("another request is sending the same part"));
        }
        Ok(())
    }
}

impl Drop for WriteGuard {
    fn drop(&mut self) {
        let mut writers = self.uploads.writers.0.lock();
        if writers
            .get(&self.key)
            .is_some_and(|newest| Arc::ptr_eq(newest, &self.is_superseded))
        {
            writers.remove(&self.key);
        }
    }
}

/// Receives the bytes of one part. Dropping the writer discards them.
pub struct PartWriter {
    guard: WriteGuard,
    caller: Caller,
    id: String,
    /// The maximum size of the part.
    max_bytes: u64,
    /// True if the part must be exactly `max_bytes` long.
    is_exact: bool,
    written_bytes: u64,
    /// The data received so far. `None` after an error, or if the part is not needed because the
    /// file is already published.
    content: Option<larder_drive::FileUpload>,
}

impl PartWriter {
    /// Appends bytes to the part.
    ///
    /// # Errors
    /// `Conflict` if another request has started sending the same part; `TooLarge` past the end of
    /// the part or file, or over the limit of a guest's link; `NoSpace` and other disk errors.
    pub fn write(&mut self, bytes: &[u8]) -> Result<()> {
        self.guard.check_not_superseded()?;
        let written_bytes = self.written_bytes.saturating_add(bytes.len() as u64);
        if written_bytes > self.max_bytes {
            let message = format!("too many bytes: {} were expected", self.max_bytes);
            return Err(Error::new(ErrorKind::TooLarge, message));
        }

        if let Some(link) = self.caller.link() {
            let shares = &self.guard.uploads.shares;
            let is_within_limit = shares.count_received(link, bytes.len() as u64);
            if !is_within_limit {
                return Err(over_upload_limit());
            }
        }

        // Take the content, so that a failed write discards it.
        if let Some(mut content) = self.content.take() {
            content.write(bytes)?;
            self.content = Some(content);
        }
        self.written_bytes = written_bytes;
        Ok(())
    }

    /// Returns the number of bytes received so far.
    pub fn written_bytes(&self) -> u64 {
        self.written_bytes
    }

    /// Durably stores the written bytes as a part. The caller must already have checked their hash.
    /// Storing the same part again has no effect.
    ///
    /// # Errors
    /// `Invalid` if a fixed-size part is too short; `Conflict` if another request is sending or has
    /// sent the same part; errors from [`Uploads::status`].
    pub fn store(self) -> Result<UploadStatus> {
        let Self {
            guard,
            caller,
            id,
            max_bytes,
            is_exact,
            written_bytes,
            content,
        } = self;

        guard.check_not_superseded()?;
        if is_exact && written_bytes != max_bytes {
            let message = format!("the part has {written_bytes} bytes: {max_bytes} were expected");
            return Err(Error::invalid(message));
        }
        let content = match content {
            Some(content) if written_bytes > 0 => content,
            // There is nothing to store: the part is empty, or its content was discarded.
            _ => return guard.uploads.status(&caller, &id),
        };

        if let Some(link) = caller.link() {
            guard.uploads.shares.count_record(link)?;
        }
        let content = content.finalize()?;
        let (_, offset) = guard.key;
        let stored = retry(|| guard.uploads.store_part(&caller, &id, offset, &content))?;
        stored.ok_or_else(|| unexpected_offset(offset))
    }
}

impl Uploads {
    /// Starts receiving the part at `offset`, and stops any other writer of that part. If the file
    /// is already published, the bytes are accepted and discarded, so that a client can retry its
    /// last part.
    ///
    /// # Errors
    /// `Conflict` if the upload is sequential and expects a different offset; `Invalid` if no part
    /// starts at `offset`; `Denied` for a concatenation of partial uploads; errors from
    /// [`Uploads::status`].
    pub fn begin_part(
        self: &Arc<Self>,
        caller: &Caller,
        id: &str,
        offset: u64,
    ) -> Result<PartWriter> {
        let session = self.session_for_update(caller, id)?;
        if session.upload.is_concatenation() {
            return Err(Error::denied(
                "this file is a concatenation of partial uploads, and has no parts of its own",
            ));
        }

        let is_needed = session.upload.is_open() && session.receipt.record.published.is_none();
        let content = if is_needed {
            Some(session.drive.upload())
        } else {
            None
        };
        let UploadStatus {
            upload,
            received_bytes,
        } = session.status();
        if upload.layout == UploadLayout::Sequential && offset != received_bytes {
            return Err(
                unexpected_offset(offset).with_hint(format!("resume at byte {received_bytes}"))
            );
        }

        let max_bytes = max_part_size(&upload, offset)?;
        if is_needed && !self.was_used_within(&upload, TOUCH_INTERVAL_NS) {
            // Extend the upload's expiry. `None` leaves the file version that it expects unchanged.
            self.renew(caller, id, None)?;
        }

        let is_exact = matches!(upload.layout, UploadLayout::Fixed(_));
        let guard = WriteGuard::acquire(self.clone(), (upload.key, offset));
        let id = id.to_owned();
        Ok(PartWriter {
            guard,
            caller: caller.clone(),
            id,
            max_bytes,
            is_exact,
            written_bytes: 0,
            content,
        })
    }

    /// Records a part. Returns `None` if a sequential upload expects a different offset.
    fn store_part(
        &self,
        caller: &Caller,
        id: &str,
        offset: u64,
        content: &FinalizedUpload,
    ) -> Result<Option<UploadStatus>> {
        let session = self.session_for_update(caller, id)?;
        if !session.upload.is_open() || session.receipt.record.published.is_some() {
            return self.status(caller, id).map(Some);
        }

        let UploadSession {
            upload,
            receipt,
            drive,
            records,
        } = session;
        let part = UploadPart {
            key: UploadPart::key_for(&upload.key, offset),
            manifest_root: content.root().clone(),
        };
        let earlier: Option<Versioned<UploadPart>> = records.find(&part.key)?;
        if earlier.as_ref().is_some_and(|stored| stored.record == part) {
            // The same part was sent again. Rewriting the receipt would make a concurrent request
            // start publishing over, so only sync: the first copy may not be durable yet.
            drive.chunks().sync()?;
            return Ok(Some(UploadStatus::new(upload, &receipt.record)));
        }

        let mut after = receipt.record;
        if upload.layout == UploadLayout::Sequential && offset != after.received_bytes {
            return Ok(None);
        }
        after.received_bytes += part.manifest_root.size_bytes;
        match earlier {
            Some(replaced) => {
                let replaced_bytes = replaced.record.manifest_root.size_bytes;
                after.received_bytes = after.received_bytes.saturating_sub(replaced_bytes);
            }
            None => after.part_count += 1,
        }
        if after.part_count > MAX_PARTS {
            let message = format!("more than {MAX_PARTS} parts: send larger ones");
            return Err(Error::new(ErrorKind::TooLarge, message));
        }

        if upload.layout == UploadLayout::Numbered {
            // Check the quota again, because several concurrent parts may each have fit when they
            // started, but not fit together.
            drive.quota().check_room(after.received_bytes)?;
            self.grow_reservation(&drive, &upload.key, after.received_bytes)?;
        }

        let mut changes = RecordChanges::default();
        changes.put(&part, Precondition::Any);
        changes.put(&after, Precondition::Version(receipt.version));
        records.commit(changes)?;
        Ok(Some(UploadStatus::new(upload, &after)))
    }
}

/// Returns the maximum size of the part at `offset`.
///
/// # Errors
/// `Invalid` if no part starts there.
fn max_part_size(upload: &Upload, offset: u64) -> Result<u64> {
    let rest_bytes = upload.size_bytes.saturating_sub(offset);
    match upload.layout {
        UploadLayout::Numbered => Ok(MAX_NUMBERED_PART_BYTES),
        UploadLayout::Sequential => Ok(rest_bytes),
        UploadLayout::Fixed(part_bytes) => {
            // An empty file has a single, empty part.
            let is_within = offset == 0 || offset < upload.size_bytes;
            if !is_within || !offset.is_multiple_of(part_bytes) {
                return Err(Error::invalid(format!("no part starts at byte {offset}")));
            }
            Ok(rest_bytes.min(part_bytes))
        }
    }
}

fn unexpected_offset(offset: u64) -> Error {
    Error::conflict(format!("byte {offset} is not the next expected byte"))
}
