//! Publishes uploads, at their own path or at another destination. Parts are concatenated by
//! reference. A single commit both stores the file and marks the upload's receipt (its progress
//! record) as published, so neither a crash nor a retry can publish a file twice.

use super::file_hasher::FileHasher;
use super::removal::remove_parts;
use super::{
    UploadSession, UploadStatus, Uploads, not_a_partial_upload, resolve_location, scan_parts,
    unknown_upload,
};
use crate::access::ProjectAction;
use crate::callers::Caller;
use crate::records::{
    Precondition, Receipt, RecordChanges, Records, Upload, UploadState, UploadedFile, Versioned,
};
use crate::retry;
use larder_core::{
    ChunkId, DAY_NS, DrivePath, Error, ErrorKind, Name, Node, NodeId, ProjectNumber, Result,
    existing, name_text,
};
use larder_drive::{
    Actor, Drive, FinalizedUpload, Frontend, WriteTarget, preconditions_if_disconnected,
    store_hash_op,
};
use larder_store::Expect;
use std::sync::Arc;

/// The maximum number of publish attempts when parts are changed or removed concurrently.
const MAX_ATTEMPTS: usize = 8;
/// Permissions of a new file.
const FILE_MODE: u16 = 0o644;
/// Permissions of a new folder.
const FOLDER_MODE: u16 = 0o755;
/// The file version that is stored in the receipt as a placeholder. The real version is known only
/// after the commit, and is never lower.
const PROVISIONAL_VERSION: u64 = 1;
/// The value of [`Upload::if_version`] for a file that must not exist yet.
const MUST_NOT_EXIST: u64 = 0;

/// The destination of an upload.
#[derive(Clone)]
pub struct UploadDestination {
    /// The number of the project.
    pub project: ProjectNumber,
    /// The drive of the project, as the caller sees it.
    pub drive: Arc<Drive>,
    /// The actor of the commit.
    pub actor: Actor,
    /// The location in the project, and the preconditions of the commit.
    pub target: WriteTarget,
}

/// The destination of a file, and the file that was there when publishing started.
struct PublishTarget<'a> {
    /// `None` if the folder does not exist. It is created only once the content is verified.
    destination: Option<UploadDestination>,
    existing_file: Option<&'a Node>,
}

impl Uploads {
    /// Publishes an upload's file if all bytes have been received. For an incomplete or partial
    /// upload, just returns the status. This call is idempotent.
    ///
    /// If the upload has a hash, this reads the whole file. If the client disconnects in the
    /// meantime, the upload does not replace a file that was written after publishing started.
    ///
    /// # Errors
    /// `Conflict` if the file does not have the expected version, or was written after publishing
    /// started and the client has disconnected; `Locked`; `Invalid` for a hash mismatch;
    /// `NotADirectory`; `IsADirectory`; `QuotaExceeded`; errors from [`Uploads::status`]. After an
    /// error, the upload is kept and can be published later.
    pub fn finish(&self, caller: &Caller, id: &str) -> Result<UploadStatus> {
        self.finish_at(caller, id, None)
    }

    /// Publishes a complete partial upload as a file of its own, which finishes the upload. Returns
    /// the file.
    ///
    /// # Errors
    /// `Invalid` if the upload is not a partial upload, belongs to another project, is incomplete
    /// or was already published; `Conflict` if a precondition of the target fails; otherwise the
    /// same as [`Uploads::finish`]. After an error, the upload is kept and can be published later.
    pub fn publish_partial(
        &self,
        caller: &Caller,
        id: &str,
        destination: &UploadDestination,
    ) -> Result<UploadedFile> {
        let status = self.finish_at(caller, id, Some(destination))?;
        status
            .published()
            .cloned()
            .ok_or_else(|| not_a_partial_upload(id))
    }

    /// Publishes an upload at its own path or, if `destination` is given, publishes a partial
    /// upload there.
    fn finish_at(
        &self,
        caller: &Caller,
        id: &str,
        destination: Option<&UploadDestination>,
    ) -> Result<UploadStatus> {
        // Check that the upload is the caller's before taking its lock.
        let canonical_id = self.own_upload(caller, id)?.record.id();
        // Reading a large file may outlast the client's timeout, so make a retry wait for this
        // request.
        let _lock = self.publish_locks.lock(&canonical_id)?;

        let mut attempts = 0;
        let mut existing_file = None;
        loop {
            let session = self.session_for_update(caller, id)?;
            if attempts == 0
                && let Some(destination) = destination
                && !session.is_complete_partial_in(destination.project)
            {
                return Err(not_a_partial_upload(id));
            }
            if session.unrecorded_publication().is_some() {
                return self.record_publication(session);
            }
            let status = session.status();
            let awaits_concatenation = status.upload.is_partial && destination.is_none();
            if !status.upload.is_open() || awaits_concatenation || !status.is_complete() {
                return Ok(status);
            }

            let receipts = self.load_receipts(caller, &session)?;
            let destination = match destination {
                Some(destination) => Some(destination.clone()),
                None => default_destination(caller, &session)?,
            };
            // Remember which file was there at the start. If the client disconnects, the upload
            // must not replace a file that was written later.
            if attempts == 0
                && let Some(UploadDestination { drive, target, .. }) = &destination
            {
                existing_file = existing(drive.lookup(target.parent, &target.name))?;
            }

            attempts += 1;
            let target = PublishTarget {
                destination,
                existing_file: existing_file.as_ref(),
            };
            match self.publish(caller, &session, &receipts, target) {
                // The next iteration finds the file in the receipt, and records it.
                Ok(()) => {}
                // The parts changed during this attempt, which may have caused the error. Retry.
                Err(_) if attempts < MAX_ATTEMPTS && is_outdated(&session.records, &receipts)? => {}
                Err(error) => return Err(error),
            }
        }
    }

    /// Returns the file of a finished upload, given the key from an entry in the project's change
    /// feed. Returns `None` once the upload has been removed, a day after it finished.
    ///
    /// # Errors
    /// `Corrupt` for a damaged record; catalog errors.
    pub fn uploaded_file(&self, key: &[u8]) -> Result<Option<NodeId>> {
        let found: Option<Versioned<Upload>> = self.records.find(key)?;
        Ok(found.and_then(|stored| match stored.record.state {
            UploadState::Published(file) => Some(file.node),
            UploadState::Open | UploadState::Cancelled => None,
        }))
    }

    /// Returns the receipts of an upload and of its partial uploads.
    fn load_receipts(
        &self,
        caller: &Caller,
        session: &UploadSession,
    ) -> Result<Vec<Versioned<Receipt>>> {
        let mut receipts = vec![session.receipt.clone()];
        for id in &session.upload.partial_ids {
            let partial = self.session_for_update(caller, id)?;
            if !partial.upload.is_open() {
                return Err(not_a_partial_upload(id));
            }
            receipts.push(partial.receipt);
        }
        Ok(receipts)
    }

    /// Publishes the file and updates its receipt in one commit.
    fn publish(
        &self,
        caller: &Caller,
        session: &UploadSession,
        receipts: &[Versioned<Receipt>],
        PublishTarget {
            destination,
            existing_file,
        }: PublishTarget<'_>,
    ) -> Result<()> {
        let UploadSession {
            upload,
            receipt,
            records,
            ..
        } = session;

        let drive = match &destination {
            Some(destination) => &destination.drive,
            None => &session.drive,
        };
        let content = concatenate_parts(drive, records, receipts)?;
        if content.root().size_bytes != upload.size_bytes {
            return Err(Error::corrupt(format!(
                "parts of upload {} are missing",
                upload.id()
            )));
        }
        let hash_op = match &upload.hash {
            Some(expected) => {
                let hash = verify_hash(&content, expected)?;
                store_hash_op(content.root(), hash)
            }
            None => None,
        };

        // Hashing can take minutes, so check the caller's access again.
        let is_permitted = match caller.link() {
            Some(link) => self.shares.is_still_valid(link),
            None => self
                .access
                .still_permits(caller, upload.project, ProjectAction::Write),
        };
        if !is_permitted {
            return Err(Error::denied("this user or device no longer has access"));
        }

        let UploadDestination {
            actor, mut target, ..
        } = match destination {
            Some(destination) => destination,
            None => create_destination_folder(caller, session)?,
        };
        let mut preconditions = RecordChanges::default();
        for receipt in receipts {
            preconditions.require_unchanged(receipt);
        }
        let (expect, _) = records.commit_parts(preconditions);
        target.expect.extend(expect);
        target.mtime = target.mtime.or(upload.mtime);

        let etag = content.root().etag();
        let extra_ops = |node, is_new| {
            let file = UploadedFile {
                node,
                version: PROVISIONAL_VERSION,
                etag: etag.clone(),
                is_new,
                is_concatenated: false,
            };
            let receipt = Receipt {
                published: Some(file),
                ..receipt.record.clone()
            };
            let mut changes = RecordChanges::default();
            changes.put(&receipt, Precondition::Any);
            let (_, mut ops) = records.commit_parts(changes);
            if let Some(op) = &hash_op {
                ops.push(op.clone());
            }
            ops
        };

        if let Some(link) = caller.link() {
            // A guest's file gets a unique name, so it never replaces another.
            let is_new = true;
            self.shares
                .publish_upload_with(link, content, &actor, target, |node| {
                    extra_ops(node, is_new)
                })?;
        } else {
            let location = (target.parent, target.name.clone());
            target
                .expect
                .extend(preconditions_if_disconnected(location, existing_file));
            content.publish_with(&actor, target, extra_ops)?;
        }
        Ok(())
    }

    /// Marks an upload and its partial uploads as published, and removes their parts.
    pub(super) fn record_publication(&self, session: UploadSession) -> Result<UploadStatus> {
        let UploadSession {
            upload,
            receipt,
            drive,
            records,
        } = session;
        let Some(file) = receipt.record.published else {
            return Err(Error::invalid(format!(
                "upload {} is not published",
                upload.id()
            )));
        };

        let file = UploadedFile {
            version: current_version(&drive, &file),
            ..file
        };
        let recorded = self
            .mark_published(&upload.key, &file)?
            .ok_or_else(|| unknown_upload(&upload.id()))?;

        let mut cleanup = remove_parts(&records, &upload.key);
        let concatenated = UploadedFile {
            is_concatenated: true,
            ..file
        };
        for partial in upload
            .partial_ids
            .iter()
            .filter_map(|partial| Upload::key_for_id(partial))
        {
            // Mark the partial uploads as published instead of removing them. A client that missed
            // the response checks them first, and would otherwise resend them.
            let removed = match self.mark_published(&partial, &concatenated) {
                Ok(_) => remove_parts(&records, &partial),
                Err(error) => Err(error),
            };
            cleanup = cleanup.and(removed);
        }
        if let Err(error) = cleanup {
            // Any remaining parts are removed together with the upload records.
            tracing::debug!(
                %error,
                upload = %upload.id(),
                "cannot remove the parts of a published file"
            );
        }

        Ok(UploadStatus {
            received_bytes: recorded.size_bytes,
            upload: recorded,
        })
    }

    /// Marks an upload as published as `file`, and returns the upload, or `None` if it was removed.
    /// The record is kept for a day, so that a retried request gets the same response.
    fn mark_published(&self, key: &[u8], file: &UploadedFile) -> Result<Option<Upload>> {
        let retry_deadline = self.records.expiry_after(DAY_NS);
        retry(|| {
            let found: Option<Versioned<Upload>> = self.records.find(key)?;
            let found = found.filter(|stored| stored.record.state != UploadState::Cancelled);
            let Some(Versioned {
                version,
                record: upload,
            }) = found
            else {
                return Ok(None);
            };
            if !upload.is_open() {
                return Ok(Some(upload));
            }

            let mut changes = RecordChanges::default();
            self.release(&mut changes, &upload)?;
            let expires_at = upload.expires_at.min(retry_deadline);
            let after = Upload {
                state: UploadState::Published(file.clone()),
                expires_at,
                ..upload
            };
            changes.put(&after, Precondition::Version(version));
            self.records.commit(changes)?;
            Ok(Some(after))
        })
    }
}

/// Returns true if one of the receipts was changed or removed since it was read.
fn is_outdated(records: &Records, receipts: &[Versioned<Receipt>]) -> Result<bool> {
    for receipt in receipts {
        let current: Option<Versioned<Receipt>> = records.find(&receipt.record.key)?;
        if current.is_none_or(|current| current.version != receipt.version) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns the default destination of an upload, or `None` if its folder does not exist.
///
/// # Errors
/// Errors from [`expected_version`]; `NotADirectory` if the parent is not a folder; `NotFound` if
/// the upload names its folder by ID, and that folder is gone.
fn default_destination(
    caller: &Caller,
    session: &UploadSession,
) -> Result<Option<UploadDestination>> {
    let UploadSession { upload, drive, .. } = session;
    let file_name = || {
        let last_component = upload.path.rsplit('/').next().unwrap_or_default();
        Name::new(name_text::decode(last_component))
    };
    let location = match (caller.link(), upload.parent) {
        (Some(link), _) => Some((link.node, file_name()?)),
        (None, Some(parent)) => {
            // This also fails if a folder further up was deleted.
            drive.path_of(parent)?;
            Some((parent, file_name()?))
        }
        (None, None) => existing(resolve_location(drive, &upload.path))?,
    };
    let Some((parent, name)) = location else {
        return match upload.if_version {
            None | Some(MUST_NOT_EXIST) => Ok(None),
            Some(_) => Err(no_longer_exists(&upload.path)),
        };
    };

    let expect = expected_version(drive, parent, &name, upload.if_version)?
        .into_iter()
        .collect();
    let target = WriteTarget {
        parent,
        name,
        expect,
        mtime: None,
        mode: FILE_MODE,
    };
    let actor = upload_actor(caller, drive)?;
    Ok(Some(UploadDestination {
        project: upload.project,
        drive: drive.clone(),
        actor,
        target,
    }))
}

/// Creates the folder of an upload, and returns the destination in it.
fn create_destination_folder(
    caller: &Caller,
    session: &UploadSession,
) -> Result<UploadDestination> {
    let UploadSession { upload, drive, .. } = session;
    let path = DrivePath::from_text(&upload.path)?;
    if let Some((folder, _)) = path.split() {
        drive.make_folders(&upload_actor(caller, drive)?, &folder, FOLDER_MODE)?;
    }
    default_destination(caller, session)?.ok_or_else(|| no_longer_exists(&upload.path))
}

/// Returns the caller as an actor whose files belong to the owner of the project's root.
fn upload_actor(caller: &Caller, drive: &Drive) -> Result<Actor> {
    let root = drive.node(NodeId::ROOT)?;
    let device = caller.device();
    Ok(Actor {
        device,
        ..Actor::new(Frontend::Api, root.uid, root.gid, caller.user.as_str())
    })
}

fn no_longer_exists(name: impl std::fmt::Display) -> Error {
    Error::conflict(format!("{name} no longer exists"))
}

/// Returns the precondition for the file that the upload replaces.
///
/// # Errors
/// `Conflict` if the file's version differs from `if_version`; catalog errors.
fn expected_version(
    drive: &Drive,
    parent: NodeId,
    name: &Name,
    if_version: Option<u64>,
) -> Result<Option<Expect>> {
    let Some(expected) = if_version else {
        return Ok(None);
    };
    match drive.lookup(parent, name) {
        Ok(node) if node.version == expected => Ok(Some(Expect::Version(node.id, expected))),
        Ok(node) => {
            let message = format!(
                "{name} has version {}: {expected} was expected",
                node.version
            );
            Err(Error::conflict(message))
        }
        Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
        Err(_) if expected == MUST_NOT_EXIST => Ok(Some(Expect::Name(parent, name.clone(), None))),
        Err(_) => Err(no_longer_exists(name)),
    }
}

/// Concatenates the parts of uploads, in the order of their receipts.
fn concatenate_parts(
    drive: &Arc<Drive>,
    records: &Records,
    receipts: &[Versioned<Receipt>],
) -> Result<FinalizedUpload> {
    let mut content = drive.upload();
    for receipt in receipts {
        for part in scan_parts(records, receipt.record.upload_key()) {
            content.append(&part?.record.manifest_root)?;
        }
    }
    content.finalize()
}

/// Checks that the content has this SHA-256 or BLAKE3 hash, and returns the BLAKE3 hash. Hashing
/// continues after the client disconnects. Otherwise a file that takes longer than the client's
/// timeout could never be published.
fn verify_hash(content: &FinalizedUpload, expected: &str) -> Result<ChunkId> {
    let mut hasher = FileHasher::default();
    content.read(|bytes| hasher.update(bytes))?;
    let mismatch = || Error::invalid("the file does not have the expected hash");
    hasher
        .verify(expected)
        .ok_or_else(|| mismatch().with_hint("send the changed parts again"))
}

/// Returns the file's current version if it still has the published content. Otherwise returns the
/// provisional version in `file`, which is too old to let the client overwrite the newer content.
fn current_version(drive: &Drive, file: &UploadedFile) -> u64 {
    if let Ok(node) = drive.node(file.node)
        && let Some(root) = node.manifest_root()
        && root.etag() == file.etag
    {
        return node.version;
    }
    file.version
}
