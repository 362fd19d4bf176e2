//! Chunked uploads of Nextcloud clients: numbered pieces of any size, in any order. Often, only the last
//! request names the size and the path of the file.
//!
//! So the caller publishes the joined content itself, and then ends the upload.

use super::{PieceWriter, UploadSession, UploadStatus, Uploads, each_piece, place};
use crate::access::ProjectAction;
use crate::callers::Caller;
use crate::records::{
    Piece, Precondition, Receipt, RecordChanges, Stored, Upload, UploadState, UploadedFile, Versioned,
};
use crate::{NewUpload, Pieces, retry};
use larder_core::{DAY_NS, Error, ErrorKind, Head, Result, Role};
use larder_drive::{Drive, SealedUpload};
use larder_store::Durability;
use larder_store::catalog::RecordVersion;
use std::sync::Arc;

/// The most pieces that are listed. Clients send at most 10,000.
const LISTED_MAX: usize = 10_000;

/// A piece that has arrived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NumberedPiece {
    /// The number. Pieces are joined in the order of their numbers.
    pub number: u64,
    /// The size in bytes.
    pub size_bytes: u64,
}

impl Uploads {
    /// Starts an upload in numbered pieces, which its user finds by `name`. `project` is the project of the
    /// file, or `None` if it is not known yet: then any project with room for `size_bytes` keeps the pieces.
    /// `size_bytes` is 0 if the size is not known yet.
    ///
    /// # Errors
    /// `Denied` for a user who may write nowhere; errors of [`Uploads::start`].
    pub fn start_numbered(
        &self,
        by: &Caller,
        project: Option<&str>,
        name: &str,
        size_bytes: u64,
    ) -> Result<Upload> {
        let start = |project: &str| {
            let new = NewUpload {
                project: project.to_owned(),
                path: String::new(),
                size_bytes: size_bytes.max(1),
                pieces: Pieces::Numbered,
                hash: None,
                if_version: None,
                mtime: None,
                device: None,
                metadata: Some(name.to_owned()),
                is_part: true,
            };
            retry(|| self.start(by, new.clone())?.commit())
        };
        if let Some(project) = project {
            return start(project);
        }
        let mut refusal = Error::denied("this user may not write in any project");
        for own in self.access.visible_projects(by)?.iter().filter(|own| own.role != Role::Viewer) {
            match start(&own.id) {
                Err(error) if error.kind() == ErrorKind::QuotaExceeded => refusal = error,
                started => return started,
            }
        }
        Err(refusal)
    }

    /// Returns the open upload in numbered pieces that the caller's user has called `name`.
    ///
    /// # Errors
    /// `NotFound`; errors of [`Uploads::status`].
    pub fn numbered(&self, by: &Caller, name: &str) -> Result<UploadStatus> {
        let purpose = Upload::purpose_of_numbered(&by.user, name);
        let found: Option<Versioned<Upload>> = self.records.find_in(Some(Upload::BY_PURPOSE), &purpose)?;
        let Some(Versioned { record: upload, .. }) = &found else {
            return Err(Error::not_found(format!("there is no upload {name}")));
        };
        self.status(by, &upload.id())
    }

    /// Returns the pieces that have arrived, in the order of their numbers, at most 10,000.
    ///
    /// # Errors
    /// `NotFound` and `Denied`, as for [`Uploads::status`]; errors of the store.
    pub fn numbered_pieces(&self, by: &Caller, id: &str) -> Result<Vec<NumberedPiece>> {
        let session = self.session(by, id)?;
        let mut pieces = Vec::new();
        each_piece(&session.records, &session.upload.key, |piece| {
            pieces.push(NumberedPiece { number: piece.offset(), size_bytes: piece.head.size_bytes });
            Ok(pieces.len() < LISTED_MAX)
        })?;
        Ok(pieces)
    }

    /// Begins to receive the piece `number`, as [`Uploads::begin_piece`] does, if the quota has room for it.
    /// `size_bytes` is 0 if its size is not known yet.
    ///
    /// # Errors
    /// `QuotaExceeded`; errors of [`Uploads::begin_piece`].
    pub fn begin_numbered(
        self: &Arc<Self>,
        by: &Caller,
        id: &str,
        number: u64,
        size_bytes: u64,
    ) -> Result<PieceWriter> {
        let UploadSession { upload, receipt, drive, records } = self.session(by, id)?;
        let replaced: Option<Versioned<Piece>> = records.find(&Piece::key_of(&upload.key, number))?;
        let replaced_bytes = replaced.map_or(0, |kept| kept.record.head.size_bytes);
        let other_bytes = receipt.record.received_bytes.saturating_sub(replaced_bytes);
        let bytes = other_bytes.saturating_add(size_bytes.max(1));
        drive.quota().check_room(bytes)?;
        retry(|| self.reserve_more(&drive, &upload.key, bytes))?;
        self.begin_piece(by, id, number)
    }

    /// Removes a piece that has arrived.
    ///
    /// # Errors
    /// `NotFound` if there is none with this number; errors of [`Uploads::status`].
    pub fn forget_numbered(&self, by: &Caller, id: &str, number: u64) -> Result<()> {
        retry(|| {
            let UploadSession { upload, receipt, records, .. } = self.changing_session(by, id)?;
            let key = Piece::key_of(&upload.key, number);
            let found: Option<Versioned<Piece>> = records.find(&key)?;
            let piece = found.ok_or_else(|| Error::not_found(format!("there is no piece {number}")))?.record;
            let mut after = receipt.record;
            after.received_bytes = after.received_bytes.saturating_sub(piece.head.size_bytes);
            after.pieces = after.pieces.saturating_sub(1);
            let mut changes = RecordChanges::default();
            changes.forget(Piece::TABLE, key);
            changes.put(&after, Precondition::Version(receipt.version));
            records.commit(changes)
        })
    }

    /// Joins the pieces for a file in `drive`, which may belong to another project. Reads little of them.
    ///
    /// # Errors
    /// `Invalid` if they do not have `size_bytes` together; `Conflict` if pieces arrive or are removed
    /// meanwhile; errors of [`Uploads::status`].
    pub fn join_numbered(
        &self,
        by: &Caller,
        id: &str,
        drive: &Arc<Drive>,
        size_bytes: Option<u64>,
    ) -> Result<SealedUpload> {
        let session = self.session(by, id)?;
        let UploadSession { upload, receipt, records, .. } = &session;
        let mut content = drive.upload();
        each_piece(records, &upload.key, |piece| {
            content.append_from(&session.drive, &piece.head).map(|()| true)
        })?;
        // Garbage collection may have deleted chunks before they were protected, unless records still list
        // them now.
        let now: Option<Versioned<Receipt>> = records.find(&receipt.record.key)?;
        if now.map_or(RecordVersion(0), |now| now.version) != receipt.version {
            return Err(Error::conflict(format!("the pieces of upload {id} have changed meanwhile")));
        }
        let joined_bytes = content.written_bytes();
        if size_bytes.is_some_and(|size_bytes| size_bytes != joined_bytes) {
            let what = format!("the pieces have {joined_bytes} bytes, which is not the size of the file");
            return Err(Error::invalid(what));
        }
        content.seal()
    }

    /// Ends an upload whose joined pieces the caller has published, and reports that to the project of the
    /// file. `names` begins with the name of the project. The path in the project follows.
    ///
    /// # Errors
    /// `NotFound` for an unknown upload, and if the file has another path by now: then the upload ends
    /// without a report. Errors of [`crate::Access::enter`] and of the store.
    pub fn end_numbered(&self, by: &Caller, id: &str, names: &[String]) -> Result<()> {
        let upload = self.own_upload(by, id)?.record;
        let reported = self.report_numbered(by, &upload, names);
        self.remove_upload(&upload.key, |_| true).and(reported)
    }

    /// Stores a finished upload in the project of the file, which may be another one than that of the pieces.
    /// It ends after a day, as others do.
    fn report_numbered(&self, by: &Caller, upload: &Upload, names: &[String]) -> Result<()> {
        let (project, path) = names
            .split_first()
            .ok_or_else(|| Error::invalid("expected the names of a project and of a file"))?;
        let entered = self.access.enter(by, project, ProjectAction::Write)?;
        let path = path.join("/");
        let (folder, name) = place(&entered.drive, &path)?;
        let node = entered.drive.lookup(folder, &name)?;
        let file = UploadedFile {
            node: node.id,
            version: node.version,
            etag: node.head().map(Head::etag).unwrap_or_default(),
            is_new: false,
            is_joined: false,
        };
        let ended = Upload {
            key: Upload::new_key(self.random),
            project: entered.number,
            path,
            until: self.records.end_after(DAY_NS),
            state: UploadState::Published(file),
            ..upload.clone()
        };
        let mut changes = RecordChanges::default();
        changes.put(&ended, Precondition::Absent);
        self.records.apply(changes, Durability::Process)
    }
}
