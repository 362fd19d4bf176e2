//! Starts uploads, within the limits of users and projects. Each upload counts for its user, and reserves its
//! bytes in the project. `removal` and `publication` release both.
//!
//! Some clients lose their connection and never come back. So the limit of a user counts only active uploads.
//! Others wait until they are resumed, and beyond a larger limit the oldest of them make room for new ones.
//! `quota_room` does the same for the quota of a project.

use super::{PIECES_MAX, UploadStatus, Uploads, count_of, not_a_part, place, reserved_in};
use crate::access::ProjectAction;
use crate::callers::Caller;
use crate::records::{
    GuardRecord, Precondition, Prepared, RecordChanges, UnknownFields, Upload, UploadState, Versioned,
    random_digits, unknown_project,
};
use larder_core::{
    DrivePath, Error, ErrorKind, FILE_MAX_BYTES, MINUTE_NS, ProjectNumber, Result, Timestamp, existing,
};
use larder_drive::Drive;
use larder_store::catalog::RecordRange;

/// The longest path of an upload, in bytes. Source: PATH_MAX of linux/limits.h.
const PATH_MAX_BYTES: usize = 4096;
/// The longest name of a device, in bytes.
const DEVICE_MAX_BYTES: usize = 255;
/// The longest text that a door stores with an upload, in bytes.
const METADATA_MAX_BYTES: usize = 4096;
/// Digits of a SHA-256 or BLAKE3 hash.
const HASH_DIGITS: usize = 64;
/// The most parts of a joined file. The commit that publishes it expects each of their receipts, beside up to
/// 14 other things: see [`larder_store::catalog::RECORD_EXPECTS_MAX`].
const PARTS_MAX: usize = 50;
/// How long an upload is active after its last use: 5 minutes. A client that recovers from a network error
/// continues before that.
const ACTIVE_NS: i64 = 5 * MINUTE_NS;
/// How many uploads a user may have open for each one that may be active.
const OPEN_FOR_ACTIVE: u64 = 10;
/// Bytes of the text that resumes an upload, before they become digits.
const SECRET_BYTES: usize = 16;

/// How the bytes of a file arrive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pieces {
    /// In pieces of this size, in any order; the last one may be shorter. `None` is the server's size.
    Equal(Option<u64>),
    /// In pieces of any size, one after the other.
    InOrder,
    /// In numbered pieces of any size, in any order: see [`Uploads::start_numbered`].
    Numbered,
}

/// An upload to start.
#[derive(Clone, Debug)]
pub struct NewUpload {
    /// The project: its id, or the name under which the caller sees it.
    pub project: String,
    /// The path of the file in the project: names with `/` between them. A part may have none.
    pub path: String,
    /// The size of the file.
    pub size_bytes: u64,
    /// How its bytes arrive.
    pub pieces: Pieces,
    /// The SHA-256 or BLAKE3 hash of the file, in 64 hexadecimal digits. It is checked before the file is
    /// published.
    pub hash: Option<String>,
    /// The version that the upload replaces, or 0 if the file must not exist; `None` replaces any. This is
    /// checked when the file is published.
    pub if_version: Option<u64>,
    /// The modification time of the file; `None` for the time of the publication.
    pub mtime: Option<Timestamp>,
    /// The device that uploads, as it calls itself: at most 255 bytes.
    pub device: Option<String>,
    /// Text that is stored for the door, and returned with the upload: at most 4 KiB.
    pub metadata: Option<String>,
    /// True for a part of a later file: see [`Uploads::concatenate`].
    pub is_part: bool,
}

impl Uploads {
    /// Prepares an upload. If the caller's user has an open one of the same file from the same device, which
    /// its hash or time proves, returns that, with a new end and the new `if_version`.
    ///
    /// # Errors
    /// Errors of [`permit`](crate::permit); `NotADirectory`, `IsADirectory`; `Invalid` for bad input;
    /// `TooLarge`; `RateLimited` if the user has too many active uploads; `QuotaExceeded` if the file does
    /// not fit beside the active uploads of the project; `Conflict` if others have made room for it, so that
    /// the next attempt succeeds: see [`retry`](crate::retry); errors of the store.
    pub fn start(&self, by: &Caller, new: NewUpload) -> Result<Prepared<Upload>> {
        self.prepare_upload(by, new, &[])
    }

    /// Prepares a file that consists of parts, which were uploaded before to the same project.
    /// [`Uploads::finish`] publishes it, and ends them. `size_bytes`, `pieces` and `is_part` of `new` are
    /// ignored. A repeated call returns the same upload.
    ///
    /// # Errors
    /// `Invalid` for none or more than 50 parts, and for one that is incomplete, or not a part of this
    /// project; errors of [`Uploads::start`].
    pub fn concatenate(&self, by: &Caller, new: NewUpload, parts: &[String]) -> Result<Prepared<Upload>> {
        if parts.is_empty() || parts.len() > PARTS_MAX {
            return Err(Error::invalid(format!("expected 1 to {PARTS_MAX} parts, got {}", parts.len())));
        }
        let new = NewUpload { size_bytes: 0, pieces: Pieces::InOrder, is_part: false, ..new };
        self.prepare_upload(by, new, parts)
    }

    /// Prepares an upload with pieces of its own, or one that consists of `parts`.
    fn prepare_upload(&self, by: &Caller, new: NewUpload, parts: &[String]) -> Result<Prepared<Upload>> {
        let entered = self.access.enter(by, &new.project, ProjectAction::Write)?;
        let mut upload = self.new_record(by, entered.number, new)?;
        upload.parts = parts.to_vec();
        let mut changes = RecordChanges::default();
        if let Some(Versioned { version, record: mut earlier }) = self.earlier_upload(&upload)? {
            // Storing a published one again would report its end again.
            if earlier.is_open() {
                earlier.if_version = upload.if_version;
                earlier.used = upload.used;
                earlier.until = upload.until;
                changes.put(&earlier, Precondition::Version(version));
            }
            return Ok(Prepared { value: earlier, changes, records: self.records.clone() });
        }
        for part in parts {
            let part_bytes = self.size_of_part(by, part, entered.number)?;
            upload.size_bytes = upload.size_bytes.saturating_add(part_bytes);
        }
        // The commit expects both records: if the user leaves meanwhile, it fails, and no upload remains.
        let account = self.records.user(&by.user)?;
        let member = self.records.member(entered.number, &by.user)?.ok_or_else(unknown_project)?;
        changes.expect(&account);
        changes.expect(&member);
        let open = self.make_room_for_upload(&by.user, parts)?;
        let reserved = self.records.guard(&reserved_in(entered.number))?;
        // A part replaces no file.
        let replaced_bytes = if upload.is_part { 0 } else { replaced_bytes(&entered.drive, &upload.path)? };
        let growth_bytes = upload.reserved_bytes().saturating_sub(replaced_bytes);
        if growth_bytes > 0 {
            let open_bytes = reserved.record.count.saturating_add(growth_bytes);
            self.make_room_in_quota(&entered.drive, &upload, open_bytes)?;
        }
        changes.count(&open, open.record.count + 1);
        changes.count(&reserved, reserved.record.count.saturating_add(upload.reserved_bytes()));
        changes.put(&upload, Precondition::Absent);
        Ok(Prepared { value: upload, changes, records: self.records.clone() })
    }

    /// Returns the record of a new upload, without parts.
    fn new_record(&self, by: &Caller, project: ProjectNumber, new: NewUpload) -> Result<Upload> {
        let NewUpload {
            path, size_bytes, pieces, hash, if_version, mtime, device, metadata, is_part, ..
        } = new;
        if size_bytes > FILE_MAX_BYTES {
            let what = format!("file too large: expected at most {FILE_MAX_BYTES} bytes");
            return Err(Error::new(ErrorKind::TooLarge, what));
        }
        check_length("device", device.as_ref(), DEVICE_MAX_BYTES)?;
        check_length("metadata", metadata.as_ref(), METADATA_MAX_BYTES)?;
        Ok(self.used_now(Upload {
            key: Upload::new_key(self.random),
            user: by.user.clone(),
            project,
            path: if is_part && path.is_empty() { path } else { checked_path(&path)? },
            device,
            size_bytes,
            piece_bytes: self.piece_bytes(pieces, size_bytes)?,
            hash: hash.as_deref().map(checked_hash).transpose()?,
            if_version,
            mtime,
            metadata,
            secret: random_digits(self.random, SECRET_BYTES),
            used: Timestamp::default(),
            until: Timestamp::default(),
            state: UploadState::Open,
            is_numbered: pieces == Pieces::Numbered,
            is_part,
            parts: Vec::new(),
            other: UnknownFields::new(),
        }))
    }

    /// Returns the size of equal pieces; 0 for pieces of any size.
    fn piece_bytes(&self, pieces: Pieces, size_bytes: u64) -> Result<u64> {
        let min_bytes = size_bytes.div_ceil(PIECES_MAX).max(1);
        match pieces {
            Pieces::InOrder | Pieces::Numbered => Ok(0),
            Pieces::Equal(None) => Ok(self.settings.piece_bytes.max(min_bytes)),
            Pieces::Equal(Some(bytes)) if bytes >= min_bytes => Ok(bytes),
            Pieces::Equal(Some(_)) => {
                Err(Error::invalid(format!("pieces of this file must have at least {min_bytes} bytes")))
            }
        }
    }

    /// Returns the upload that a client has started before for the same purpose.
    fn earlier_upload(&self, upload: &Upload) -> Result<Option<Versioned<Upload>>> {
        let Some(purpose) = upload.purpose() else { return Ok(None) };
        self.records.find_in(Some(Upload::BY_PURPOSE), &purpose)
    }

    /// Makes room for another upload of `user`, and returns the guard that counts the open ones. If there are
    /// too many, removes those that were used least recently. Active uploads, their parts, and the `parts` of
    /// the new one stay.
    ///
    /// # Errors
    /// `RateLimited` if too many are active; errors of the store.
    fn make_room_for_upload(&self, user: &str, parts: &[String]) -> Result<Versioned<GuardRecord>> {
        // The parts of a file may take all places.
        let active_max = self.settings.per_user * if parts.is_empty() { 1 } else { 2 };
        loop {
            // Read before the uploads, so that another new one causes a conflict.
            let open = self.records.guard(&count_of(user))?;
            if open.record.count < active_max {
                return Ok(open);
            }
            let range = RecordRange::StartsWith(Upload::of_user(user));
            let uploads: Vec<Versioned<Upload>> = self.records.all(Some(Upload::BY_USE), &range)?;
            let uploads = uploads.iter().map(|kept| &kept.record);
            let (active, others): (Vec<&Upload>, Vec<&Upload>) =
                uploads.partition(|upload| self.is_active(upload));
            if let Some(example) = active.first().filter(|_| active.len() as u64 >= active_max) {
                return Err(too_many(user, active.len(), example));
            }
            let is_full = open.record.count >= self.settings.per_user * OPEN_FOR_ACTIVE;
            let is_needed =
                |id: &String| parts.contains(id) || active.iter().any(|joined| joined.parts.contains(id));
            let oldest = others.iter().find(|upload| !is_needed(&upload.id()));
            let Some(oldest) = oldest.filter(|_| is_full) else { return Ok(open) };
            self.remove_upload(&oldest.key, |upload| !self.is_active(upload))?;
        }
    }

    /// Returns true if an upload was used in the last minutes, if a piece of it is still arriving, or if its
    /// file is being published, which takes minutes for a large file.
    pub(super) fn is_active(&self, upload: &Upload) -> bool {
        self.was_used_within(upload, ACTIVE_NS)
            || self.writers.has_piece_of(&upload.key)
            || self.publications.is_locked(&upload.id())
    }

    /// Returns the size of a complete part of a file in `project`.
    fn size_of_part(&self, by: &Caller, id: &str, project: ProjectNumber) -> Result<u64> {
        let status = self.status(by, id)?;
        let UploadStatus { upload, received_bytes } = &status;
        let is_part = upload.is_part && upload.is_open() && upload.project == project;
        if is_part && status.is_complete() { Ok(*received_bytes) } else { Err(not_a_part(id)) }
    }
}

/// Returns the error for too many active uploads. It names one, because its client may never come back.
fn too_many(user: &str, count: usize, example: &Upload) -> Error {
    let what = format!("{user} has {count} active uploads, such as {}", example.id());
    Error::new(ErrorKind::RateLimited, what).advise("finish or cancel one, or wait for 5 minutes")
}

/// Returns the size of the file that an upload to `path` replaces; 0 for a new file.
///
/// # Errors
/// `NotADirectory` for the folder; `IsADirectory`; errors of the catalog.
fn replaced_bytes(drive: &Drive, path: &str) -> Result<u64> {
    // A folder that does not exist appears with the file.
    let Some((folder, name)) = existing(place(drive, path))? else { return Ok(0) };
    match drive.lookup(folder, &name) {
        Ok(node) if node.is_folder() => {
            Err(Error::new(ErrorKind::IsADirectory, format!("{name} is a folder")))
        }
        Ok(node) => Ok(node.size_bytes()),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(0),
        Err(error) => Err(error),
    }
}

/// Returns the path of a file in the form in which uploads are compared.
fn checked_path(path: &str) -> Result<String> {
    if path.len() > PATH_MAX_BYTES {
        let what = format!("path: expected at most {PATH_MAX_BYTES} bytes");
        return Err(Error::new(ErrorKind::NameTooLong, what));
    }
    let path = DrivePath::from_text(path)?;
    if path.is_root() {
        return Err(Error::invalid("path: expected the name of a file"));
    }
    Ok(path.to_text())
}

fn checked_hash(hash: &str) -> Result<String> {
    if hash.len() == HASH_DIGITS && hash.bytes().all(|digit| digit.is_ascii_hexdigit()) {
        return Ok(hash.to_ascii_lowercase());
    }
    Err(Error::invalid(format!("hash: expected SHA-256 or BLAKE3 in {HASH_DIGITS} hexadecimal digits")))
}

fn check_length(field: &str, text: Option<&String>, max_bytes: usize) -> Result<()> {
    if text.is_some_and(|text| text.len() > max_bytes) {
        return Err(Error::invalid(format!("{field}: expected at most {max_bytes} bytes")));
    }
    Ok(())
}
