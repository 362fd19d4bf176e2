//! Receives a transfer into a folder of a project. The server reads the content in place of the receiver, who
//! may leave meanwhile. It waits for a sender who is away as long as the room lasts.
//!
//! Each file appears whole, and replaces nothing: a name that is taken gets a number. The last file appears
//! only after the content was compared with the hash of its sender.

use super::refused;
use super::stored::{ProjectUser, path_of};
use crate::files::actor;
use bytes::Bytes;
use larder_api::Failure;
use larder_core::{DrivePath, Error, ErrorKind, Name, NodeId, ProjectNumber, Result, Timestamp, existing};
use larder_drive::{Actor, Drive, FileUpload, UploadSpace, WriteTarget};
use larder_gate::Lane;
use larder_messages::{RoomAccept, RoomFile, RoomReport, RoomTransfer};
use larder_rooms::Content;
use larder_team::{ProjectAction, Team};
use std::sync::Arc;

/// The content that one job stores, in bytes.
const BATCH_BYTES: usize = 1 << 20;
/// A job ends once the paths that it has published have this many names. Each may be a new folder.
const BATCH_NAMES: usize = 128;
/// The most numbers that are tried for the name of a folder.
const NAMES_MAX: u32 = 10_000;

/// Writes the files of a transfer, one after the other.
struct FileWriter {
    team: Arc<Team>,
    project: ProjectNumber,
    drive: Arc<Drive>,
    actor: Actor,
    transfer: RoomTransfer,
    /// The folder that the receiver chose.
    place: DrivePath,
    /// The folder that the paths begin in, once it exists.
    top: Option<NodeId>,
    files: Arc<Vec<RoomFile>>,
    /// The number of files that are published.
    done: usize,
    upload: FileUpload,
    /// What `upload` takes of the quota.
    space: UploadSpace,
    /// Content that is not written yet.
    unwritten: Bytes,
    hasher: blake3::Hasher,
    /// The hash that the sender has named, once all content was read.
    expected: Option<String>,
}

impl ProjectUser<'_> {
    /// Accepts an offer into the folder `accept.path` of `project`, which is made if it is missing. Blocks.
    ///
    /// # Errors
    /// 403 and 404 as for an upload; 400 for a path that is not a folder; 409 for a transfer that is a
    /// download; 507 if the files do not fit.
    pub(super) fn accept(
        self,
        project: &str,
        id: &str,
        accept: &RoomAccept,
    ) -> Result<RoomTransfer, Failure> {
        let entered = self.team.access().enter(self.by, project, ProjectAction::Write)?;
        let place = path_of(accept.path.as_deref())?;
        if existing(entered.drive.resolve(&place))?.is_some_and(|node| !node.is_folder()) {
            return Err(Failure::invalid("path", "expected a folder"));
        }
        if accept.sealed {
            return Err(Failure::invalid("sealed", "the server cannot open sealed pieces"));
        }
        let receiver = self.participant;
        entered.drive.quota().check_room(receiver.transfer(id)?.file_size)?;
        let (transfer, content) = receiver.accept_to_save(id, accept).map_err(refused)?;
        let Some(mut content) = content else { return Ok(transfer) };
        let mut files = receiver.files(&transfer.transfer_id)?;
        if files.is_empty() {
            let single =
                RoomFile { path: transfer.filename.clone(), size: transfer.file_size, ..RoomFile::default() };
            files = Arc::new(vec![single]);
        }
        let writer = Box::new(FileWriter {
            team: self.team.clone(),
            project: entered.number,
            actor: Actor { op_id: None, ..actor(&entered, self.by) },
            upload: entered.drive.upload(),
            space: entered.drive.quota().upload_space(&self.by.user),
            drive: entered.drive,
            transfer: transfer.clone(),
            place,
            top: None,
            files,
            done: 0,
            unwritten: Bytes::new(),
            hasher: blake3::Hasher::new(),
            expected: None,
        });
        let id = transfer.transfer_id.clone();
        tokio::spawn(async move {
            let saved = save(writer, &mut content, self.lane).await;
            let error = saved.err().map(|error| error.what().to_owned());
            let report = RoomReport { verified: error.is_none(), error, ..RoomReport::default() };
            if !content.is_forgotten() {
                // It fails only for a transfer that has ended.
                let _ = receiver.report(&id, &report);
            }
        });
        Ok(transfer)
    }
}

async fn save(mut writer: Box<FileWriter>, content: &mut Content, lane: Lane) -> Result<()> {
    while writer.done < writer.files.len() {
        if writer.unwritten.is_empty() {
            let mut batch = Vec::with_capacity(BATCH_BYTES);
            while batch.len() < BATCH_BYTES
                && let Some(bytes) = content.next().await?
            {
                batch.extend_from_slice(&bytes);
            }
            if writer.hasher.count() + batch.len() as u64 == writer.transfer.file_size {
                writer.expected = content.hash().await?;
            }
            writer.unwritten = batch.into();
        }
        content.must_be_wanted()?;
        writer = lane.change(move || writer.write().map(|()| writer)).await?;
    }
    Ok(())
}

impl FileWriter {
    /// Writes content, and publishes the files that it completes.
    fn write(&mut self) -> Result<()> {
        let files = self.files.clone();
        let mut names = 0;
        for file in &files[self.done..] {
            let missing_bytes = file.size - self.upload.written_bytes();
            let bytes = self.unwritten.split_to(missing_bytes.min(self.unwritten.len() as u64) as usize);
            self.hasher.update(&bytes);
            self.space.grow_to(self.upload.written_bytes() + bytes.len() as u64)?;
            self.upload.write(&bytes)?;
            if self.upload.written_bytes() < file.size {
                break;
            }
            self.check_hash()?;
            self.publish(file)?;
            self.space = self.drive.quota().upload_space(&self.actor.user);
            self.done += 1;
            names += file.path.split('/').count();
            if names >= BATCH_NAMES {
                break;
            }
        }
        Ok(())
    }

    /// Compares the content with the hash of its sender, once all of it is written.
    fn check_hash(&self) -> Result<()> {
        let is_whole = self.hasher.count() == self.transfer.file_size;
        let Some(expected) = self.expected.as_ref().filter(|_| is_whole) else { return Ok(()) };
        if expected.eq_ignore_ascii_case(&self.hasher.finalize().to_hex()) {
            return Ok(());
        }
        let saved = if self.done > 0 { "; the files that were saved may be damaged" } else { "" };
        Err(Error::corrupt(format!("the content does not have the hash that its sender has named{saved}")))
    }

    fn publish(&mut self, file: &RoomFile) -> Result<()> {
        if !self.team.access().lets_user(&self.actor.user, self.project, ProjectAction::Write)? {
            return Err(Error::denied("the receiver may no longer write into the project"));
        }
        let (above, name) = file.path.rsplit_once('/').unwrap_or(("", &file.path));
        let mut parent = self.top()?;
        for name in above.split('/').filter(|name| !name.is_empty()) {
            let name = Name::new(name)?;
            parent = match existing(self.drive.lookup(parent, &name))? {
                Some(folder) => folder.id,
                None => self.drive.make_folder(&self.actor, parent, name, 0o755)?.id,
            };
        }
        if name.is_empty() {
            return Ok(());
        }
        let mtime = file.modified_ms.map(|ms| Timestamp(ms.saturating_mul(1_000_000)));
        let mode = if file.executable { 0o755 } else { 0o644 };
        let target = WriteTarget { parent, name: Name::new(name)?, expect: Vec::new(), mtime, mode };
        let upload = std::mem::replace(&mut self.upload, self.drive.upload());
        upload.seal()?.publish_beside(&self.actor, target, Vec::new()).map(drop)
    }

    /// Returns the folder that the paths begin in. Several files get a new one.
    fn top(&mut self) -> Result<NodeId> {
        if let Some(top) = self.top {
            return Ok(top);
        }
        self.drive.make_folders(&self.actor, &self.place, 0o755)?;
        let place = self.drive.resolve(&self.place)?.id;
        if self.transfer.file_count == 0 {
            return Ok(*self.top.insert(place));
        }
        let wanted = Name::new(&self.transfer.filename)?;
        for number in 1..=NAMES_MAX {
            let name = if number == 1 { wanted.clone() } else { wanted.labelled(&number.to_string())? };
            match self.drive.make_folder(&self.actor, place, name, 0o755) {
                Err(error) if error.kind() == ErrorKind::Exists => {}
                made => return Ok(*self.top.insert(made?.id)),
            }
        }
        Err(Error::exists(format!("{NAMES_MAX} names for {wanted} are taken")))
    }
}
