//! Starts uploads, enforcing per-user and per-project limits. Each upload counts against its user's
//! limit and reserves its size in the project. `removal` and `publication` release both.
//!
//! An upload is *open* until it is published or canceled, and *active* while it is in use. Some
//! clients lose their connection and never return, so the per-user limit only counts active
//! uploads. Inactive uploads are kept for resumption until a higher limit on open uploads is
//! reached, at which point the oldest are evicted. `reservation` does the same for the quota.

use super::{
    MAX_PARTS, UploadStatus, Uploads, count_guard_name, not_a_partial_upload,
    reservation_guard_name, resolve_location,
};
use crate::access::ProjectAction;
use crate::callers::Caller;
use crate::records::{
    GuardRecord, Precondition, Prepared, RecordChanges, ShareLink, UnknownFields, Upload,
    UploadLayout, UploadState, Versioned, random_hex, unknown_project,
};
use larder_core::{
    DrivePath, Error, ErrorKind, MAX_FILE_BYTES, MINUTE_NS, Name, NodeId, ProjectNumber, Result,
    Timestamp, existing,
};
use larder_drive::Drive;
use larder_store::catalog::RecordRange;

/// The maximum length of an upload's path in bytes, matching `PATH_MAX` in `linux/limits.h`.
const MAX_PATH_BYTES: usize = 4096;
/// The maximum length of a device name, in bytes.
const MAX_DEVICE_NAME_BYTES: usize = 255;
/// The maximum length of the metadata that a frontend stores with an upload, in bytes.
const MAX_METADATA_BYTES: usize = 4096;
/// The number of hexadecimal digits in a SHA-256 or BLAKE3 hash.
const HASH_DIGITS: usize = 64;
/// The maximum number of partial uploads in a concatenated file. The commit that publishes the file
/// has one precondition per partial upload, and up to 14 more; see
/// [`larder_store::catalog::MAX_RECORD_EXPECTS`].
const MAX_PARTIAL_UPLOADS: usize = 50;
/// How long an upload stays active after its last use: 5 minutes. A client that recovers from a
/// network error resumes within this time.
const ACTIVE_WINDOW_NS: i64 = 5 * MINUTE_NS;
/// The maximum number of active uploads per share link. A browser runs up to five, so this serves
/// 40 guests.
const MAX_ACTIVE_PER_LINK: u64 = 200;
/// The ratio of a user's open upload limit to their active upload limit.
const OPEN_TO_ACTIVE_RATIO: u64 = 10;
/// The length of the resume token before hex encoding.
const RESUME_TOKEN_BYTES: usize = 16;

/// How a client asks to split a file into parts. The result is an [`UploadLayout`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PartLayout {
    /// Parts of this size, in any order. The last part may be shorter. `None` uses the server's
    /// default size.
    Fixed(Option<u64>),
    /// Parts of any size, sent sequentially.
    Sequential,
    /// Numbered parts of any size, in any order; see [`Uploads::start_numbered`].
    Numbered,
}

/// The parameters of a new upload.
#[derive(Clone, Debug)]
pub struct UploadSpec {
    /// The project: its ID, or the name under which the caller sees it.
    pub project: String,
    /// The file's path in the project, with `/` as the separator. May be empty for a partial
    /// upload.
    pub path: String,
    /// The folder of the file, in which case `path` is only the file's name. The upload follows
    /// this folder within the project, and fails if the folder is gone.
    pub parent: Option<NodeId>,
    /// The size of the file.
    pub size_bytes: u64,
    /// How the file is split into parts.
    pub layout: PartLayout,
    /// The SHA-256 or BLAKE3 hash of the file, in 64 hexadecimal digits. It is checked before the
    /// file is published.
    pub hash: Option<String>,
    /// The version that the upload replaces, or 0 if the file must not exist; `None` replaces any.
    /// This is checked when the file is published.
    pub if_version: Option<u64>,
    /// The modification time of the file, or `None` to use the time at which it is published.
    pub mtime: Option<Timestamp>,
    /// The self-reported name of the uploading device, at most 255 bytes.
    pub device: Option<String>,
    /// Opaque text that is stored for the frontend and returned with the upload, at most 4 KiB.
    pub metadata: Option<String>,
    /// True for a partial upload; see [`Uploads::concatenate`].
    pub is_partial: bool,
}

impl Uploads {
    /// Prepares a new upload. If the user has an open upload of the same file from the same device,
    /// as identified by its hash or modification time, returns that upload instead, with a renewed
    /// expiry and the new `if_version`.
    ///
    /// # Errors
    /// - Errors from `authorize` and the store.
    /// - `NotADirectory`, `IsADirectory`, `TooLarge`, or `Invalid` for bad input.
    /// - `NotFound` if the `parent` was deleted or has left the project.
    /// - `RateLimited` if the user has too many active uploads.
    /// - `QuotaExceeded` if the file does not fit alongside the project's active uploads.
    /// - `Conflict` if other uploads were evicted to make room, so that a [`retry`](crate::retry)
    ///   will succeed.
    pub fn start(&self, caller: &Caller, spec: UploadSpec) -> Result<Prepared<Upload>> {
        match caller.link() {
            Some(link) => self.prepare_guest_upload(caller, link, &spec),
            None => self.prepare_upload(caller, spec, &[]),
        }
    }

    /// Prepares a sequential upload into the folder of a share link. Guests choose only the file's
    /// name and size. The folder is not read, so the result reveals nothing about its contents.
    fn prepare_guest_upload(
        &self,
        caller: &Caller,
        link: &ShareLink,
        spec: &UploadSpec,
    ) -> Result<Prepared<Upload>> {
        let last_component = spec.path.rsplit('/').next().unwrap_or_default();
        let name = Name::truncated(last_component)?;
        let spec = UploadSpec {
            project: String::new(),
            path: name.to_text().into_owned(),
            parent: None,
            size_bytes: spec.size_bytes,
            layout: PartLayout::Sequential,
            hash: None,
            if_version: None,
            mtime: None,
            device: None,
            metadata: None,
            is_partial: false,
        };
        let upload = self.new_record(caller, link.project, spec)?;

        let open_counter = self.make_room_for_upload(caller, &[])?;
        self.shares.admit_upload(link, upload.size_bytes)?;
        let reserved_counter = self.records.guard(&reservation_guard_name(&upload))?;
        let open_bytes = reserved_counter
            .record
            .count
            .saturating_add(upload.reserved_bytes());
        let drive = self.drives.open(link.project)?;
        self.make_room_in_quota(&drive, &upload, open_bytes)?;
        self.shares.count_record(link)?;

        let mut changes = RecordChanges::default();
        changes.set_count(&reserved_counter, open_bytes);
        changes.set_count(&open_counter, open_counter.record.count + 1);
        changes.put(&upload, Precondition::Absent);
        Ok(Prepared {
            value: upload,
            changes,
            records: self.records.clone(),
        })
    }

    /// Prepares a file that concatenates earlier partial uploads to the same project.
    /// [`Uploads::finish`] publishes the file and completes the partial uploads. The spec's
    /// `size_bytes`, `layout` and `is_partial` fields are ignored. Repeating the call returns the
    /// same upload.
    ///
    /// # Errors
    /// `Invalid` unless there are 1 to 50 IDs, all of complete partial uploads in this project;
    /// errors from [`Uploads::start`].
    pub fn concatenate(
        &self,
        caller: &Caller,
        spec: UploadSpec,
        partial_ids: &[String],
    ) -> Result<Prepared<Upload>> {
        if partial_ids.is_empty() || partial_ids.len() > MAX_PARTIAL_UPLOADS {
            return Err(Error::invalid(format!(
                "expected 1 to {MAX_PARTIAL_UPLOADS} parts, got {}",
                partial_ids.len()
            )));
        }
        let spec = UploadSpec {
            size_bytes: 0,
            layout: PartLayout::Sequential,
            is_partial: false,
            ..spec
        };
        self.prepare_upload(caller, spec, partial_ids)
    }

    /// Prepares a regular upload, or the concatenation of `partial_ids` if any are given.
    fn prepare_upload(
        &self,
        caller: &Caller,
        mut spec: UploadSpec,
        partial_ids: &[String],
    ) -> Result<Prepared<Upload>> {
        let project = self
            .access
            .open_project(caller, &spec.project, ProjectAction::Write)?;
        if let Some(parent) = spec.parent {
            if DrivePath::from_text(&spec.path)?.names().len() > 1 {
                return Err(Error::invalid("parent_id: cannot be combined with a path"));
            }
            let folder = project.drive.path_of(parent)?;
            // A partial upload has no name, but its client learns early that the folder is gone.
            if !spec.path.is_empty() {
                let name = validate_path(&spec.path)?;
                spec.path = format!("{}/{name}", folder.to_text());
            }
        }

        let mut upload = self.new_record(caller, project.number, spec)?;
        // These IDs are compared with those of other uploads, which are lowercase.
        upload.partial_ids = partial_ids
            .iter()
            .map(|id| id.to_ascii_lowercase())
            .collect();

        let mut changes = RecordChanges::default();
        if let Some(Versioned {
            version,
            record: mut earlier,
        }) = self.find_resumable(&upload)?
        {
            // Rewriting a published upload would report its completion again.
            if earlier.is_open() {
                earlier.if_version = upload.if_version;
                earlier.last_used_at = upload.last_used_at;
                earlier.expires_at = upload.expires_at;
                changes.put(&earlier, Precondition::Version(version));
            }
            return Ok(Prepared {
                value: earlier,
                changes,
                records: self.records.clone(),
            });
        }

        for id in partial_ids {
            let partial_bytes = self.partial_upload_size(caller, id, project.number)?;
            upload.size_bytes = upload.size_bytes.saturating_add(partial_bytes);
        }

        // Require the account and the membership to be unchanged, so that the commit fails if the
        // user is removed concurrently.
        let account = self.records.user(&caller.user)?;
        let member = self
            .records
            .member(project.number, &caller.user)?
            .ok_or_else(unknown_project)?;
        changes.require_unchanged(&account);
        changes.require_unchanged(&member);

        let open_counter = self.make_room_for_upload(caller, &upload.partial_ids)?;
        let reserved_counter = self.records.guard(&reservation_guard_name(&upload))?;
        // A partial upload does not replace a file.
        let replaced_bytes = if upload.is_partial {
            0
        } else {
            replaced_bytes(&project.drive, &upload.path)?
        };
        // Only the growth has to fit in the quota, although the upload reserves its full size.
        let growth_bytes = upload.reserved_bytes().saturating_sub(replaced_bytes);
        if growth_bytes > 0 {
            let open_bytes = reserved_counter.record.count.saturating_add(growth_bytes);
            self.make_room_in_quota(&project.drive, &upload, open_bytes)?;
        }

        changes.set_count(&open_counter, open_counter.record.count + 1);
        changes.set_count(
            &reserved_counter,
            reserved_counter
                .record
                .count
                .saturating_add(upload.reserved_bytes()),
        );
        changes.put(&upload, Precondition::Absent);
        Ok(Prepared {
            value: upload,
            changes,
            records: self.records.clone(),
        })
    }

    /// Builds the record of a new upload, with an empty list of partial uploads.
    fn new_record(
        &self,
        caller: &Caller,
        project: ProjectNumber,
        spec: UploadSpec,
    ) -> Result<Upload> {
        let UploadSpec {
            path,
            parent,
            size_bytes,
            layout,
            hash,
            if_version,
            mtime,
            device,
            metadata,
            is_partial,
            ..
        } = spec;
        if size_bytes > MAX_FILE_BYTES {
            let message = format!("file too large: expected at most {MAX_FILE_BYTES} bytes");
            return Err(Error::new(ErrorKind::TooLarge, message));
        }
        check_length("device", device.as_ref(), MAX_DEVICE_NAME_BYTES)?;
        check_length("metadata", metadata.as_ref(), MAX_METADATA_BYTES)?;

        Ok(self.touch(Upload {
            key: Upload::new_key(self.random),
            user: caller.user.clone(),
            project,
            path: if is_partial && path.is_empty() {
                path
            } else {
                validate_path(&path)?
            },
            parent,
            device,
            size_bytes,
            layout: self.resolve_layout(layout, size_bytes)?,
            hash: hash.as_deref().map(validate_hash).transpose()?,
            if_version,
            mtime,
            metadata,
            resume_token: random_hex(self.random, RESUME_TOKEN_BYTES),
            // `touch` sets both times.
            last_used_at: Timestamp::default(),
            expires_at: Timestamp::default(),
            state: UploadState::Open,
            is_partial,
            partial_ids: Vec::new(),
            is_from_guest: caller.link().is_some(),
            unknown_fields: UnknownFields::new(),
        }))
    }

    /// Validates a requested layout, and fills in the default part size.
    fn resolve_layout(&self, layout: PartLayout, size_bytes: u64) -> Result<UploadLayout> {
        let min_bytes = size_bytes.div_ceil(MAX_PARTS).max(1);
        match layout {
            PartLayout::Sequential => Ok(UploadLayout::Sequential),
            PartLayout::Numbered => Ok(UploadLayout::Numbered),
            PartLayout::Fixed(None) => {
                Ok(UploadLayout::Fixed(self.settings.part_bytes.max(min_bytes)))
            }
            PartLayout::Fixed(Some(bytes)) if bytes >= min_bytes => Ok(UploadLayout::Fixed(bytes)),
            PartLayout::Fixed(Some(_)) => Err(Error::invalid(format!(
                "parts of this file must be at least {min_bytes} bytes"
            ))),
        }
    }

    /// Returns an earlier upload of the same file to the same destination.
    fn find_resumable(&self, upload: &Upload) -> Result<Option<Versioned<Upload>>> {
        let Some(resume_key) = upload.resume_key() else {
            return Ok(None);
        };
        self.records
            .find_in(Some(Upload::BY_RESUME_KEY), &resume_key)
    }

    /// Makes room for another upload of `caller`, and returns the counter record of their open
    /// uploads. If there are too many, evicts the least recently used. Active uploads, their
    /// partial uploads, and `partial_ids` are never evicted.
    ///
    /// # Errors
    /// `RateLimited` if too many uploads are active; store errors.
    fn make_room_for_upload(
        &self,
        caller: &Caller,
        partial_ids: &[String],
    ) -> Result<Versioned<GuardRecord>> {
        let user = caller.user.as_str();
        let limit = if caller.link().is_some() {
            MAX_ACTIVE_PER_LINK
        } else {
            self.settings.max_active_per_user
        };
        // A file's partial uploads may already use up the limit of active uploads, so allow extra
        // room for the upload that concatenates them.
        let max_active = if partial_ids.is_empty() {
            limit
        } else {
            2 * limit
        };

        loop {
            // Read the counter before the uploads, so that a concurrently created upload causes a
            // conflict.
            let open_counter = self.records.guard(&count_guard_name(user))?;
            if open_counter.record.count < max_active {
                return Ok(open_counter);
            }

            let range = RecordRange::StartsWith(Upload::user_prefix(user));
            let uploads: Vec<Versioned<Upload>> =
                self.records.all(Some(Upload::BY_LAST_USE), &range)?;
            let uploads = uploads.iter().map(|stored| &stored.record);
            let (active, inactive): (Vec<&Upload>, Vec<&Upload>) =
                uploads.partition(|upload| self.is_active(upload));
            if active.len() as u64 >= max_active
                && let Some(example) = active.first()
            {
                return Err(too_many_uploads(user, active.len(), example));
            }

            if open_counter.record.count < limit * OPEN_TO_ACTIVE_RATIO {
                return Ok(open_counter);
            }
            let is_needed = |id: &String| {
                partial_ids.contains(id)
                    || active.iter().any(|upload| upload.partial_ids.contains(id))
            };
            let Some(oldest) = inactive.iter().find(|upload| !is_needed(&upload.id())) else {
                return Ok(open_counter);
            };
            self.remove_upload_if(&oldest.key, |upload| !self.is_active(upload))?;
        }
    }

    /// Returns true if an upload was used in the last few minutes, is still receiving a part, or is
    /// being published, which takes minutes for a large file.
    pub(super) fn is_active(&self, upload: &Upload) -> bool {
        self.was_used_within(upload, ACTIVE_WINDOW_NS)
            || self.writers.is_receiving(&upload.key)
            || self.publish_locks.is_locked(&upload.id())
    }

    /// Returns the size of a complete partial upload in `project`.
    fn partial_upload_size(
        &self,
        caller: &Caller,
        id: &str,
        project: ProjectNumber,
    ) -> Result<u64> {
        let status = self.status(caller, id)?;
        let UploadStatus {
            upload,
            received_bytes,
        } = &status;
        let is_partial = upload.is_partial && upload.is_open() && upload.project == project;
        if is_partial && status.is_complete() {
            Ok(*received_bytes)
        } else {
            Err(not_a_partial_upload(id))
        }
    }
}

/// Returns the error for too many active uploads. The message names one of them, so that the user
/// can cancel it if it was abandoned.
fn too_many_uploads(user: &str, count: usize, example: &Upload) -> Error {
    let message = format!(
        "{user} has {count} active uploads, such as {}",
        example.id()
    );
    Error::new(ErrorKind::RateLimited, message)
        .with_hint("finish or cancel one, or wait for 5 minutes")
}

/// Returns the size of the file that an upload to `path` replaces, or 0 for a new file.
///
/// # Errors
/// `NotADirectory` if the parent is not a folder; `IsADirectory` if `path` is a folder; `Denied`
/// if the file is read-only; catalog errors.
fn replaced_bytes(drive: &Drive, path: &str) -> Result<u64> {
    // A missing folder is created along with the file.
    let Some((folder, name)) = existing(resolve_location(drive, path))? else {
        return Ok(0);
    };
    match drive.lookup(folder, &name) {
        Ok(node) if node.is_folder() => Err(Error::new(
            ErrorKind::IsADirectory,
            format!("{name} is a folder"),
        )),
        Ok(node) => {
            larder_drive::check_overwrite(&node, &name)?;
            Ok(node.size_bytes())
        }
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(0),
        Err(error) => Err(error),
    }
}

/// Validates a file path, and returns the normalized form in which uploads are compared.
fn validate_path(path: &str) -> Result<String> {
    if path.len() > MAX_PATH_BYTES {
        let message = format!("path: expected at most {MAX_PATH_BYTES} bytes");
        return Err(Error::new(ErrorKind::NameTooLong, message));
    }
    let path = DrivePath::from_text(path)?;
    if path.is_root() {
        return Err(Error::invalid("path: expected the name of a file"));
    }
    Ok(path.to_text())
}

fn validate_hash(hash: &str) -> Result<String> {
    if hash.len() == HASH_DIGITS && hash.bytes().all(|digit| digit.is_ascii_hexdigit()) {
        return Ok(hash.to_ascii_lowercase());
    }
    Err(Error::invalid(format!(
        "hash: expected SHA-256 or BLAKE3 in {HASH_DIGITS} hexadecimal digits"
    )))
}

fn check_length(field: &str, text: Option<&String>, max_bytes: usize) -> Result<()> {
    if text.is_some_and(|text| text.len() > max_bytes) {
        return Err(Error::invalid(format!(
            "{field}: expected at most {max_bytes} bytes"
        )));
    }
    Ok(())
}
