//! Chunked uploads from Nextcloud clients: numbered parts of any size, in any order.
//!
//! Often only the final request gives the file's size and path, so the caller publishes the
//! concatenated content itself and then finishes the upload.

use super::{PartWriter, UploadSession, UploadStatus, Uploads, resolve_location, scan_parts};
use crate::access::ProjectAction;
use crate::callers::Caller;
use crate::records::{
    ABSENT_VERSION, Precondition, Receipt, RecordChanges, Stored, Upload, UploadPart, UploadState,
    UploadedFile, Versioned,
};
use crate::{PartLayout, UploadSpec, retry};
use larder_core::{DAY_NS, Error, ErrorKind, ManifestRoot, Result, Role};
use larder_drive::{Drive, FinalizedUpload};
use larder_store::Durability;
use std::sync::Arc;

/// The maximum number of parts listed. Clients send at most 10,000.
const MAX_LISTED_PARTS: usize = 10_000;

/// A received part.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NumberedPart {
    /// The part number. Parts are concatenated in numeric order.
    pub number: u64,
    /// The size in bytes.
    pub size_bytes: u64,
}

impl Uploads {
    /// Starts a numbered upload, which the user can look up by `name`.
    ///
    /// `project` is the file's project. If it is not known yet, pass `None`, and the parts are
    /// stored in any project with room for `size_bytes`. `size_bytes` is 0 if the size is not known
    /// yet.
    ///
    /// # Errors
    /// `Denied` if the user cannot write to any project; errors from [`Uploads::start`].
    pub fn start_numbered(
        &self,
        caller: &Caller,
        project: Option<&str>,
        name: &str,
        size_bytes: u64,
    ) -> Result<Upload> {
        let start = |project: &str| {
            let spec = UploadSpec {
                project: project.to_owned(),
                path: String::new(),
                parent: None,
                // Reserve a byte even if the size is not known, so that the quota is checked.
                size_bytes: size_bytes.max(1),
                layout: PartLayout::Numbered,
                hash: None,
                if_version: None,
                mtime: None,
                device: None,
                metadata: Some(name.to_owned()),
                // A partial upload needs no path, and `finish` does not publish it.
                is_partial: true,
            };
            retry(|| self.start(caller, spec.clone())?.commit())
        };
        if let Some(project) = project {
            return start(project);
        }

        let mut rejection = Error::denied("this user cannot write to any project");
        for visible in self.access.visible_projects(caller)?.iter() {
            if visible.role == Role::Viewer || visible.is_in_place {
                continue;
            }
            match start(&visible.id) {
                Err(error) if error.kind() == ErrorKind::QuotaExceeded => rejection = error,
                started => return started,
            }
        }
        Err(rejection)
    }

    /// Returns the user's open numbered upload called `name`.
    ///
    /// # Errors
    /// `NotFound`; errors from [`Uploads::status`].
    pub fn find_numbered(&self, caller: &Caller, name: &str) -> Result<UploadStatus> {
        let resume_key = Upload::numbered_resume_key(&caller.user, name);
        let found: Option<Versioned<Upload>> = self
            .records
            .find_in(Some(Upload::BY_RESUME_KEY), &resume_key)?;
        let Some(Versioned { record: upload, .. }) = &found else {
            return Err(Error::not_found(format!("there is no upload {name}")));
        };
        self.status(caller, &upload.id())
    }

    /// Returns up to 10,000 received parts, in numeric order.
    ///
    /// # Errors
    /// `NotFound` and `Denied`, as for [`Uploads::status`]; store errors.
    pub fn numbered_parts(&self, caller: &Caller, id: &str) -> Result<Vec<NumberedPart>> {
        let session = self.session(caller, id)?;
        let mut parts = Vec::new();
        for stored in scan_parts(&session.records, &session.upload.key).take(MAX_LISTED_PARTS) {
            let part = stored?.record;
            // A numbered part is stored with its number in place of an offset.
            parts.push(NumberedPart {
                number: part.offset(),
                size_bytes: part.manifest_root.size_bytes,
            });
        }
        Ok(parts)
    }

    /// Starts receiving part `number`, like [`Uploads::begin_part`], if it fits in the quota.
    /// `size_bytes` is 0 if the part's size is not known yet.
    ///
    /// # Errors
    /// `QuotaExceeded`; errors from [`Uploads::begin_part`].
    pub fn begin_numbered_part(
        self: &Arc<Self>,
        caller: &Caller,
        id: &str,
        number: u64,
        size_bytes: u64,
    ) -> Result<PartWriter> {
        let UploadSession {
            upload,
            receipt,
            drive,
            records,
        } = self.session(caller, id)?;
        let replaced: Option<Versioned<UploadPart>> =
            records.find(&UploadPart::key_for(&upload.key, number))?;
        let replaced_bytes = replaced.map_or(0, |stored| stored.record.manifest_root.size_bytes);
        let other_bytes = receipt.record.received_bytes.saturating_sub(replaced_bytes);
        let bytes = other_bytes.saturating_add(size_bytes.max(1));
        drive.quota().check_room(bytes)?;
        retry(|| self.grow_reservation(&drive, &upload.key, bytes))?;
        self.begin_part(caller, id, number)
    }

    /// Removes a received part.
    ///
    /// # Errors
    /// `NotFound` if there is no part with this number; errors from [`Uploads::status`].
    pub fn remove_numbered_part(&self, caller: &Caller, id: &str, number: u64) -> Result<()> {
        retry(|| {
            let UploadSession {
                upload,
                receipt,
                records,
                ..
            } = self.session_for_update(caller, id)?;
            let key = UploadPart::key_for(&upload.key, number);
            let found: Option<Versioned<UploadPart>> = records.find(&key)?;
            let part = found
                .ok_or_else(|| Error::not_found(format!("there is no part {number}")))?
                .record;
            let mut after = receipt.record;
            after.received_bytes = after
                .received_bytes
                .saturating_sub(part.manifest_root.size_bytes);
            after.part_count = after.part_count.saturating_sub(1);
            let mut changes = RecordChanges::default();
            changes.remove_unchecked(UploadPart::TABLE, key);
            changes.put(&after, Precondition::Version(receipt.version));
            records.commit(changes)
        })
    }

    /// Concatenates the parts into content for a file in `drive`, which may belong to another
    /// project. Only a small amount of their data is read.
    ///
    /// # Errors
    /// `Invalid` if their total size is not `size_bytes`; `Conflict` if parts are added or removed
    /// concurrently; errors from [`Uploads::status`].
    pub fn concatenate_numbered(
        &self,
        caller: &Caller,
        id: &str,
        drive: &Arc<Drive>,
        size_bytes: Option<u64>,
    ) -> Result<FinalizedUpload> {
        let session = self.session(caller, id)?;
        let UploadSession {
            upload,
            receipt,
            records,
            ..
        } = &session;
        let mut content = drive.upload();
        for part in scan_parts(records, &upload.key) {
            content.append_from(&session.drive, &part?.record.manifest_root)?;
        }

        // If a part was removed or replaced in the meantime, garbage collection may have deleted
        // its chunks before `content` protected them. An unchanged receipt rules that out.
        let current: Option<Versioned<Receipt>> = records.find(&receipt.record.key)?;
        if current.map_or(ABSENT_VERSION, |current| current.version) != receipt.version {
            return Err(Error::conflict(format!(
                "the parts of upload {id} were changed concurrently"
            )));
        }

        let total_bytes = content.written_bytes();
        if size_bytes.is_some_and(|size_bytes| size_bytes != total_bytes) {
            let message = format!(
                "the parts add up to {total_bytes} bytes, which is not the size of the file"
            );
            return Err(Error::invalid(message));
        }
        content.finalize()
    }

    /// Finishes an upload whose concatenated content the caller has published, and notifies the
    /// file's project. `names` is the project name followed by the components of the path.
    ///
    /// # Errors
    /// `NotFound` for an unknown upload, or if the file has moved, in which case the upload is
    /// finished without a notification. Errors from [`crate::Access::open_project`] and the store.
    pub fn finish_numbered(&self, caller: &Caller, id: &str, names: &[String]) -> Result<()> {
        let upload = self.own_upload(caller, id)?.record;
        let reported = self.report_numbered(caller, &upload, names);
        self.remove_upload_if(&upload.key, |_| true)?;
        reported
    }

    /// Records a finished upload for the file's project, which may differ from the project that
    /// held the parts. Like other finished uploads, the record expires after a day.
    fn report_numbered(&self, caller: &Caller, upload: &Upload, names: &[String]) -> Result<()> {
        let (project, path) = names
            .split_first()
            .ok_or_else(|| Error::invalid("expected a project name and a file path"))?;
        let handle = self
            .access
            .open_project(caller, project, ProjectAction::Write)?;
        let path = path.join("/");
        let (folder, name) = resolve_location(&handle.drive, &path)?;
        let node = handle.drive.lookup(folder, &name)?;

        let file = UploadedFile {
            node: node.id,
            version: node.version,
            etag: node
                .manifest_root()
                .map(ManifestRoot::etag)
                .unwrap_or_default(),
            is_new: false,
            is_concatenated: false,
        };
        let finished = Upload {
            key: Upload::new_key(self.random),
            project: handle.number,
            path,
            expires_at: self.records.expiry_after(DAY_NS),
            state: UploadState::Published(file),
            ..upload.clone()
        };

        let mut changes = RecordChanges::default();
        changes.put(&finished, Precondition::Absent);
        self.records.commit_with(changes, Durability::Process)
    }
}
