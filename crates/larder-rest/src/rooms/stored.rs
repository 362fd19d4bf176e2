//! Offers of a file or folder of a project, whose content the server reads itself.
//!
//! Like a share link, such an offer gives content only while its sender may share files of the project. It
//! holds no version: a file that is changed or deleted lets the transfer fail.

use super::refused;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use larder_api::Failure;
use larder_core::{DrivePath, Error, ErrorKind, Node, NodeId, ProjectNumber, Result, existing};
use larder_drive::{Drive, is_in_tree};
use larder_gate::Lane;
use larder_messages::{
    ROOM_FILES_MAX, ROOM_PIECE_MAX_BYTES, RoomFile, RoomOffer, RoomReport, RoomStatus, RoomTransfer,
};
use larder_rooms::{Participant, StoredContent};
use larder_store::catalog::PAGE;
use larder_team::{Caller, ProjectAction, Team};
use std::ops::Range;
use std::sync::Arc;

/// The files of an offer.
struct OfferedFiles {
    team: Arc<Team>,
    project: ProjectNumber,
    sender: String,
    drive: Arc<Drive>,
    /// Those that are not empty, in the order of the content.
    files: Vec<OfferedFile>,
}

struct OfferedFile {
    node: NodeId,
    /// The entity tag of its content.
    etag: String,
    /// Its place in the content of the transfer.
    range: Range<u64>,
}

struct ProjectContent {
    offered: Arc<OfferedFiles>,
    lane: Lane,
}

/// Who offers files of a project, or accepts files into one.
pub(super) struct ProjectUser<'a> {
    pub(super) team: &'a Arc<Team>,
    pub(super) by: &'a Caller,
    pub(super) participant: Participant,
    pub(super) lane: Lane,
}

impl ProjectUser<'_> {
    /// Offers what `offer.path` names in `project`. Blocks.
    ///
    /// # Errors
    /// 403 and 404 as for a share link; 400 for an empty folder; 413 for too many files.
    pub(super) fn offer(self, project: &str, mut offer: RoomOffer) -> Result<RoomTransfer, Failure> {
        let entered = self.team.access().enter(self.by, project, ProjectAction::Read)?;
        // Credentials that can read the files could also send them. So only the role decides, as for links.
        if !self.team.access().lets_user(&self.by.user, entered.number, ProjectAction::Share)? {
            return Err(
                Error::denied(format!("only owners and editors offer files of {}", entered.name)).into()
            );
        }
        let path = path_of(offer.path.as_deref())?;
        let top = entered.drive.resolve(&path)?;
        let mut offered = OfferedFiles {
            team: self.team.clone(),
            project: entered.number,
            sender: self.by.user.clone(),
            drive: entered.drive,
            files: Vec::new(),
        };
        offer.files = if top.is_folder() { offered.add_folder(top.id).map_err(refused)? } else { Vec::new() };
        if offer.files.is_empty() && !offered.add(&top) {
            return Err(Failure::invalid("path", "expected a file, or a folder that is not empty"));
        }
        offer.filename = path.names().last().unwrap_or(&entered.name).to_string_lossy().into_owned();
        offer.file_size = offered.size_bytes();
        let content = Arc::new(ProjectContent { offered: Arc::new(offered), lane: self.lane });
        let transfer = self.participant.offer(offer, Some(content.clone())).map_err(refused)?;
        // A repeated offer keeps its first content.
        if Arc::strong_count(&content) > 1 {
            let sender = self.participant;
            let id = transfer.transfer_id.clone();
            tokio::spawn(async move {
                if let Err(error) = add_hash(content, &sender, &id).await {
                    let error = Some(error.what().to_owned());
                    // It fails only if the offer is gone.
                    let _ = sender.report(&id, &RoomReport { error, ..RoomReport::default() });
                }
            });
        }
        Ok(transfer)
    }
}

/// Parses the field `path`. Without it, the top of the project is meant.
pub(super) fn path_of(text: Option<&str>) -> Result<DrivePath> {
    DrivePath::from_text(text.unwrap_or_default()).map_err(|error| error.about("path"))
}

/// Adds the hash of the content to an offer, with which a shell checks what it has received.
async fn add_hash(content: Arc<ProjectContent>, sender: &Participant, transfer_id: &str) -> Result<()> {
    let mut hasher = Box::new(blake3::Hasher::new());
    let size_bytes = content.offered.size_bytes();
    for start in (0..size_bytes).step_by(ROOM_PIECE_MAX_BYTES as usize) {
        let RoomTransfer { status, lapsed, .. } = sender.transfer(transfer_id)?;
        // What a timeout has ended goes on when the offer is repeated, and then needs the hash.
        if matches!(status, RoomStatus::Cancelled | RoomStatus::Rejected) && !lapsed {
            return Ok(());
        }
        let offered = content.offered.clone();
        let range = start..size_bytes.min(start + ROOM_PIECE_MAX_BYTES);
        let hashed = content.lane.call(move || {
            hasher.update(&offered.read(range)?);
            Ok::<_, Error>(hasher)
        });
        hasher = hashed.await?;
    }
    let file_hash = Some(hasher.finalize().to_hex().to_string());
    sender
        .offer(
            RoomOffer { transfer_id: Some(transfer_id.to_owned()), file_hash, ..RoomOffer::default() },
            None,
        )
        .map(drop)
}

impl OfferedFiles {
    fn size_bytes(&self) -> u64 {
        self.files.last().map_or(0, |last| last.range.end)
    }

    /// Adds the content of a node. Returns false if it is not a file.
    fn add(&mut self, node: &Node) -> bool {
        let Some(head) = node.head().filter(|_| node.is_file()) else { return false };
        if head.size_bytes > 0 {
            let start = self.size_bytes();
            let range = start..start.saturating_add(head.size_bytes);
            self.files.push(OfferedFile { node: node.id, etag: head.etag(), range });
        }
        true
    }

    /// Adds all files below a folder, without symbolic links and devices. Returns their list.
    fn add_folder(&mut self, top: NodeId) -> Result<Vec<RoomFile>> {
        let mut list = Vec::new();
        let mut folders = vec![(top, String::new())];
        let mut seen = 0;
        while let Some((folder, above)) = folders.pop() {
            let before = list.len() + folders.len();
            let mut page = self.drive.tree().list(folder, None, PAGE)?;
            while let Some(last) = page.last().map(|entry| entry.name.clone()) {
                seen += page.len();
                if seen > ROOM_FILES_MAX {
                    let what = format!("the folder has more than {ROOM_FILES_MAX} entries");
                    return Err(Error::new(ErrorKind::TooLarge, what).advise("send its folders one by one"));
                }
                for entry in page {
                    let path = format!("{above}{}", entry.name.to_string_lossy());
                    let node = entry.node;
                    if node.is_folder() {
                        folders.push((node.id, path + "/"));
                    } else if self.add(&node) {
                        let modified_ms = Some(node.mtime.0 / 1_000_000);
                        let executable = node.mode & 0o100 != 0;
                        list.push(RoomFile { path, size: node.size_bytes(), modified_ms, executable });
                    }
                }
                page = self.drive.tree().list(folder, Some(&last), PAGE)?;
            }
            if list.len() + folders.len() == before && folder != top {
                list.push(RoomFile { path: above, ..RoomFile::default() });
            }
        }
        Ok(list)
    }

    /// Returns a range of the content. Errors name no file and no project, because guests get them.
    fn read(&self, range: Range<u64>) -> Result<Bytes> {
        if !self.team.access().lets_user(&self.sender, self.project, ProjectAction::Share)? {
            return Err(Error::denied("the sender may no longer share this"));
        }
        let mut bytes = Vec::with_capacity((range.end - range.start) as usize);
        let first = self.files.partition_point(|file| file.range.end <= range.start);
        for file in self.files[first..].iter().take_while(|file| file.range.start < range.end) {
            let node = existing(self.drive.node(file.node))?;
            let node = node.filter(|node| node.head().is_some_and(|head| head.etag() == file.etag));
            let Some(node) = node.filter(|node| is_in_tree(self.drive.catalog(), node.id).unwrap_or(false))
            else {
                return Err(Error::conflict("a file was changed or deleted after it was offered"));
            };
            let reader = self.drive.reader(&node)?;
            let mut at = range.start.saturating_sub(file.range.start);
            let end = range.end.min(file.range.end) - file.range.start;
            while at < end {
                let part = reader.stream(at, end)?;
                if part.is_empty() {
                    return Err(Error::corrupt("file content is shorter than its recorded size"));
                }
                at += part.len() as u64;
                bytes.extend_from_slice(&part);
            }
        }
        Ok(bytes.into())
    }
}

impl StoredContent for ProjectContent {
    fn read(&self, range: Range<u64>) -> BoxFuture<'_, Result<Bytes>> {
        let offered = self.offered.clone();
        Box::pin(self.lane.call(move || offered.read(range)))
    }
}
