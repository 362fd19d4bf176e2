//! Publishes uploads, at their own path or at another destination. The pieces are joined by reference, and
//! one commit stores the file and marks the receipt as published. So no crash and no repeated request
//! publishes it twice.

use super::file_hasher::FileHasher;
use super::removal::forget_content;
use super::{UploadSession, UploadStatus, Uploads, each_piece, not_a_part, place, unknown};
use crate::access::ProjectAction;
use crate::callers::Caller;
use crate::records::{
    Precondition, Receipt, RecordChanges, Records, Upload, UploadState, UploadedFile, Versioned,
};
use crate::retry;
use larder_core::{
    ChunkId, DAY_NS, DrivePath, Error, ErrorKind, Name, Node, NodeId, ProjectNumber, Result, existing,
};
use larder_drive::{Actor, Door, Drive, SealedUpload, WriteTarget, store_hash, unless_awaited};
use larder_store::Expect;
use std::sync::Arc;

/// How often a publication starts again because its pieces were changed or removed meanwhile.
const TRIES: usize = 8;
/// Permissions of a new file.
const FILE_MODE: u16 = 0o644;
/// Permissions of a new folder.
const FOLDER_MODE: u16 = 0o755;
/// The provisional version in the receipt. The real one is known only after the commit, and is never lower.
const FIRST_VERSION: u64 = 1;

/// The destination of an upload.
#[derive(Clone)]
pub struct UploadDestination {
    /// The number of the project.
    pub project: ProjectNumber,
    /// The drive of the project, as the caller sees it.
    pub drive: Arc<Drive>,
    /// The actor of the commit.
    pub actor: Actor,
    /// The place in the project, and the preconditions of the commit.
    pub target: WriteTarget,
}

/// The destination of a file, and the file that was there when the publication began.
struct PublicationPlace<'a> {
    /// `None` if the folder does not exist. It is created only once the content is verified.
    to: Option<UploadDestination>,
    before: Option<&'a Node>,
}

impl Uploads {
    /// Publishes the file of an upload if all bytes are there. Otherwise, and for a part of a later file,
    /// returns the status as it is. A repeated call gets the same answer. If the upload has a hash, this
    /// reads the whole file. If the client has left meanwhile, no newer file is replaced.
    ///
    /// # Errors
    /// `Conflict` if the file does not have the version that the upload expects, or is newer and the client
    /// has left; `Locked`; `Invalid` if the file has another hash; `NotADirectory`; `IsADirectory`;
    /// `QuotaExceeded`; errors of [`Uploads::status`]. The upload stays, and can be published later.
    pub fn finish(&self, by: &Caller, id: &str) -> Result<UploadStatus> {
        self.finish_at(by, id, None)
    }

    /// Publishes a part as a file of its own, and ends it. All its bytes have to be there. Returns the file.
    ///
    /// # Errors
    /// `Invalid` for an upload that is not a part, or of another project, incomplete or published before;
    /// `Conflict` if an expectation of the target does not hold; otherwise the same as
    /// [`Uploads::finish`]. The upload stays, and can be published later.
    pub fn publish_part(&self, by: &Caller, id: &str, to: &UploadDestination) -> Result<UploadedFile> {
        let status = self.finish_at(by, id, Some(to))?;
        status.published().cloned().ok_or_else(|| not_a_part(id))
    }

    /// Publishes an upload at its own path, or a part at the destination `to`.
    fn finish_at(&self, by: &Caller, id: &str, to: Option<&UploadDestination>) -> Result<UploadStatus> {
        self.own_upload(by, id)?;
        // A large file may be read for longer than its client waits. The next request waits for this one.
        let _lock = self.publications.lock(id)?;
        let mut tries = 0;
        let mut before = None;
        loop {
            let session = self.changing_session(by, id)?;
            if tries == 0 && to.is_some_and(|to| !session.is_part_for(to.project)) {
                return Err(not_a_part(id));
            }
            if session.unrecorded().is_some() {
                return self.record_publication(session);
            }
            let status = session.status();
            let is_later = status.upload.is_part && to.is_none();
            if !status.upload.is_open() || is_later || !status.is_complete() {
                return Ok(status);
            }
            let receipts = self.receipts_of(by, &session)?;
            let to = to.map_or_else(|| own_destination(by, &session), |to| Ok(Some(to.clone())))?;
            if tries == 0
                && let Some(UploadDestination { drive, target, .. }) = &to
            {
                before = existing(drive.lookup(target.parent, &target.name))?;
            }
            tries += 1;
            match self.publish(by, &session, &receipts, PublicationPlace { to, before: before.as_ref() }) {
                Ok(()) => {}
                Err(_) if tries < TRIES && is_outdated(&session.records, &receipts)? => {}
                Err(error) => return Err(error),
            }
        }
    }

    /// Returns the file of a finished upload, by the key in an entry of a project's change feed. Returns
    /// `None` once the upload was removed, a day after its end.
    ///
    /// # Errors
    /// `Corrupt` for a damaged record; errors of the catalog.
    pub fn uploaded_file(&self, key: &[u8]) -> Result<Option<NodeId>> {
        let found: Option<Versioned<Upload>> = self.records.find(key)?;
        Ok(found.and_then(|kept| match kept.record.state {
            UploadState::Published(file) => Some(file.node),
            UploadState::Open | UploadState::Cancelled => None,
        }))
    }

    /// Returns the receipts of an upload and of its parts.
    fn receipts_of(&self, by: &Caller, session: &UploadSession) -> Result<Vec<Versioned<Receipt>>> {
        let parts = session.upload.parts.iter().map(|id| {
            let part = self.changing_session(by, id)?;
            if part.upload.is_open() { Ok(part.receipt) } else { Err(not_a_part(id)) }
        });
        [Ok(session.receipt.clone())].into_iter().chain(parts).collect()
    }

    /// Publishes the file with its receipt.
    fn publish(
        &self,
        by: &Caller,
        session: &UploadSession,
        receipts: &[Versioned<Receipt>],
        PublicationPlace { to, before }: PublicationPlace<'_>,
    ) -> Result<()> {
        let UploadSession { upload, receipt, records, .. } = session;
        let drive = to.as_ref().map_or(&session.drive, |to| &to.drive);
        let content = joined(drive, records, receipts)?;
        if content.head().size_bytes != upload.size_bytes {
            return Err(Error::corrupt(format!("pieces of upload {} are missing", upload.id())));
        }
        let hash = upload.hash.as_ref().map(|expected| checked_hash(&content, expected)).transpose()?;
        let hash = hash.and_then(|hash| store_hash(content.head(), hash));
        if !self.access.still_permits(by, upload.project, ProjectAction::Write) {
            return Err(Error::denied("this user or this device has lost access"));
        }
        let UploadDestination { actor, mut target, .. } = to.map_or_else(|| new_folder(by, session), Ok)?;
        let mut seen = RecordChanges::default();
        receipts.iter().for_each(|receipt| seen.expect(receipt));
        target.expect.extend(records.parts(seen).0);
        target.expect.extend(unless_awaited((target.parent, target.name.clone()), before));
        target.mtime = target.mtime.or(upload.mtime);
        let etag = content.head().etag();
        let record = |node, is_new| {
            let etag = etag.clone();
            let file = UploadedFile { node, version: FIRST_VERSION, etag, is_new, is_joined: false };
            let mut changes = RecordChanges::default();
            changes.put(&Receipt { published: Some(file), ..receipt.record.clone() }, Precondition::Any);
            records.parts(changes).1.into_iter().chain(hash.clone()).collect()
        };
        content.publish_with(&actor, target, record).map(drop)
    }

    /// Marks an upload and its parts as published, and removes their pieces.
    pub(super) fn record_publication(&self, session: UploadSession) -> Result<UploadStatus> {
        let UploadSession { upload, receipt, drive, records } = session;
        let Some(file) = receipt.record.published else {
            return Err(Error::invalid(format!("upload {} is not published", upload.id())));
        };
        let file = UploadedFile { version: present_version(&drive, &file), ..file };
        let recorded = self.end_published(&upload.key, &file)?.ok_or_else(|| unknown(&upload.id()))?;
        let mut removed = forget_content(&records, &upload.key);
        let file = UploadedFile { is_joined: true, ..file };
        for part in upload.parts.iter().filter_map(|part| Upload::key_of(part)) {
            // A client that got no answer asks for the parts first, and would send them again.
            let ended = self.end_published(&part, &file);
            removed = removed.and(ended.and_then(|_| forget_content(&records, &part)));
        }
        if let Err(error) = removed {
            // The remaining pieces are removed with the records of the uploads.
            tracing::debug!(%error, upload = %upload.id(), "pieces of a published file not removed");
        }
        Ok(UploadStatus { received_bytes: recorded.size_bytes, upload: recorded })
    }

    /// Records that an upload has ended with `file`, and returns it. Returns `None` if it was removed. The
    /// upload stays for a day, so that a repeated request gets the same answer.
    fn end_published(&self, key: &[u8], file: &UploadedFile) -> Result<Option<Upload>> {
        let answered = self.records.end_after(DAY_NS);
        retry(|| {
            let found: Option<Versioned<Upload>> = self.records.find(key)?;
            let found = found.filter(|kept| kept.record.state != UploadState::Cancelled);
            let Some(Versioned { version, record: before }) = found else { return Ok(None) };
            if !before.is_open() {
                return Ok(Some(before));
            }
            let mut changes = RecordChanges::default();
            self.release(&mut changes, &before)?;
            let until = before.until.min(answered);
            let after = Upload { state: UploadState::Published(file.clone()), until, ..before };
            changes.put(&after, Precondition::Version(version));
            self.records.commit(changes).map(|()| Some(after))
        })
    }
}

/// Returns true if one of the receipts was changed or removed since it was read.
fn is_outdated(records: &Records, seen: &[Versioned<Receipt>]) -> Result<bool> {
    for receipt in seen {
        let now: Option<Versioned<Receipt>> = records.find(&receipt.record.key)?;
        if now.is_none_or(|now| now.version != receipt.version) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns the default destination of an upload, or `None` if its folder does not exist.
///
/// # Errors
/// Errors of [`expected_version`]; `NotADirectory` for the folder.
fn own_destination(by: &Caller, session: &UploadSession) -> Result<Option<UploadDestination>> {
    let UploadSession { upload, drive, .. } = session;
    let Some((parent, name)) = existing(place(drive, &upload.path))? else {
        return if upload.if_version.unwrap_or_default() == 0 { Ok(None) } else { Err(gone(&upload.path)) };
    };
    let expect = expected_version(drive, parent, &name, upload.if_version)?.into_iter().collect();
    let target = WriteTarget { parent, name, expect, mtime: None, mode: FILE_MODE };
    let actor = owner(by, drive)?;
    Ok(Some(UploadDestination { project: upload.project, drive: drive.clone(), actor, target }))
}

/// Creates the folder of an upload, and returns the destination in it.
fn new_folder(by: &Caller, session: &UploadSession) -> Result<UploadDestination> {
    let UploadSession { upload, drive, .. } = session;
    let path = DrivePath::from_text(&upload.path)?;
    if let Some((folder, _)) = path.split() {
        drive.make_folders(&owner(by, drive)?, &folder, FOLDER_MODE)?;
    }
    own_destination(by, session)?.ok_or_else(|| gone(&upload.path))
}

/// Returns the caller as an actor whose files belong to the owner of the project's root.
fn owner(by: &Caller, drive: &Drive) -> Result<Actor> {
    let root = drive.node(NodeId::ROOT)?;
    let device = by.device();
    Ok(Actor { device, ..Actor::new(Door::Api, root.uid, root.gid, by.user.as_str()) })
}

fn gone(name: impl std::fmt::Display) -> Error {
    Error::conflict(format!("{name} does not exist any more"))
}

/// Returns the precondition for the file that the publication replaces.
///
/// # Errors
/// `Conflict` if the file has another version than `if_version`; errors of the catalog.
fn expected_version(
    drive: &Drive,
    parent: NodeId,
    name: &Name,
    if_version: Option<u64>,
) -> Result<Option<Expect>> {
    let Some(expected) = if_version else { return Ok(None) };
    match drive.lookup(parent, name) {
        Ok(node) if node.version == expected => Ok(Some(Expect::Version(node.id, expected))),
        Ok(node) => {
            let what = format!("{name} has version {}: {expected} was expected", node.version);
            Err(Error::conflict(what))
        }
        Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
        Err(_) if expected == 0 => Ok(Some(Expect::Name(parent, name.clone(), None))),
        Err(_) => Err(gone(name)),
    }
}

/// Joins the pieces of uploads in the order of their receipts.
fn joined(drive: &Arc<Drive>, records: &Records, receipts: &[Versioned<Receipt>]) -> Result<SealedUpload> {
    let mut content = drive.upload();
    for receipt in receipts {
        each_piece(records, receipt.record.upload(), |piece| content.append(&piece.head).map(|()| true))?;
    }
    content.seal()
}

/// Checks that the content has this SHA-256 or BLAKE3 hash, and returns the BLAKE3 hash. It continues after
/// the client has disconnected: otherwise, a file that takes longer than clients wait would never appear.
fn checked_hash(content: &SealedUpload, expected: &str) -> Result<ChunkId> {
    let mut hasher = FileHasher::default();
    content.read(|bytes| hasher.update(bytes))?;
    let wrong = || Error::invalid("the file has another hash than expected");
    hasher.blake3_if(expected).ok_or_else(|| wrong().advise("send the changed pieces again"))
}

/// Returns the version of a file with the content that was published, or an earlier one if it was changed
/// since.
fn present_version(drive: &Drive, file: &UploadedFile) -> u64 {
    let node = drive.node(file.node).ok();
    let unchanged = node.filter(|node| node.head().is_some_and(|head| head.etag() == file.etag));
    unchanged.map_or(file.version, |node| node.version)
}
