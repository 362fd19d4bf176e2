//! Uploads of whole files: the bytes stream into chunks, and one commit publishes them. Content that the new
//! version shares with a committed one, or that a record keeps, is carried over by reference.
//!
//! Dropping an upload aborts it: the old file stays, and garbage collection removes the chunks already
//! stored.

use super::content::next_part;
use super::read::append_part;
use crate::fragment::Fragment;
use crate::rechunk::{Material, Rechunker};
use crate::{Actor, Drive, FileReader, acl};
use larder_core::chunker::MIN_BYTES;
use larder_core::{
    ChunkId, Error, ErrorKind, Head, HeadBuilder, Location, ManifestCursor, ManifestEntry, Name, Node,
    NodeContent, NodeId, NodeKind, Result, Timestamp, existing, stop,
};
use larder_store::catalog::{NewNode, XattrMode};
use larder_store::{Durability, Expect, Lease, Op};
use std::ops::Range;
use std::sync::Arc;

/// Maximum number of attempts to publish if the target name keeps changing.
const TRIES: usize = 8;

/// The most names that are tried for a file that must not replace another one.
const NAMES_MAX: u32 = 10_000;

/// The most extents that one call carries over.
const CARRIED_MAX: usize = 4096;
/// The most bytes that one such call reads, from small chunks and from chunks that are carried over in part.
const CARRIED_MAX_BYTES: u64 = 8 << 20;

/// Receives the bytes of one file. Holds at most 3 MiB of them and one page of extents in memory, regardless
/// of the file's size.
pub struct FileUpload {
    rechunker: Rechunker<UploadMaterial>,
    written_bytes: u64,
}

/// Stores the chunks of an upload, and reads the chunks that are carried over.
struct UploadMaterial {
    drive: Arc<Drive>,
    lease: Lease,
    head: HeadBuilder,
    /// Protects carried-over chunks from the purge.
    carried: Option<Arc<FileReader>>,
    read_bytes: u64,
}

impl Material for UploadMaterial {
    fn read(&mut self, fragment: Fragment, into: &mut Vec<u8>) -> Result<()> {
        let Some(id) = fragment.chunk() else { return Err(Error::invalid("only chunks can be read")) };
        self.read_bytes += fragment.len;
        match &self.carried {
            Some(reader) => reader.part(&id, fragment, into),
            None => append_part(&id, &self.drive.chunks().get(&id)?, fragment, into),
        }
    }

    fn put(&mut self, id: &ChunkId, body: &[u8]) -> Result<()> {
        self.drive.chunks().put(&self.lease, id, body).map(drop)
    }

    fn list(&mut self, id: ChunkId, len_bytes: u64) -> Result<()> {
        let Self { drive, lease, head, .. } = self;
        head.push(id, len_bytes, |id, page| drive.chunks().put(lease, &id, page).map(drop))
    }
}

/// The destination of an upload or a new folder, and the conditions for publishing it.
#[derive(Clone, Debug)]
pub struct WriteTarget {
    /// The parent folder.
    pub parent: NodeId,
    /// The name. An upload replaces the content of an existing file, which keeps its id and attributes.
    pub name: Name,
    /// Preconditions of the commit.
    pub expect: Vec<Expect>,
    /// Modification time of the content; `None` for the current time.
    pub mtime: Option<Timestamp>,
    /// Permission bits for a new file or folder.
    pub mode: u16,
}

/// Returns the expectations of a commit for which `place` still has to lead to the file `node` with this
/// content, or to nothing if there is no `node`. Other attributes of the file may change.
pub fn unchanged(place: Location, node: Option<&Node>) -> Vec<Expect> {
    let (folder, name) = place;
    let content = node.and_then(|node| Some(Expect::Content(node.id, node.head()?.clone())));
    [Expect::Name(folder, name, node.map(|node| node.id))].into_iter().chain(content).collect()
}

/// Returns the expectations of a commit that publishes a file at `place`, which led to `before` when the
/// request began. There are none while the client waits. Once it has left, its user may have stored a newer
/// file there, which has to stay.
pub fn unless_awaited(place: Location, before: Option<&Node>) -> Vec<Expect> {
    if stop::check().is_ok() { Vec::new() } else { unchanged(place, before) }
}

impl Drive {
    /// Starts an upload.
    pub fn upload(self: &Arc<Self>) -> FileUpload {
        let lease = self.chunks().lease();
        let head = HeadBuilder::default();
        let material = UploadMaterial { drive: self.clone(), lease, head, carried: None, read_bytes: 0 };
        FileUpload { rechunker: Rechunker::new(material), written_bytes: 0 }
    }
}

impl FileUpload {
    /// Appends bytes.
    ///
    /// # Errors
    /// `NoSpace` and other errors of the disk; `Invalid` if the file becomes too long. The upload is unusable
    /// after an error.
    pub fn write(&mut self, bytes: &[u8]) -> Result<()> {
        self.written_bytes = self.written_bytes.saturating_add(bytes.len() as u64);
        self.rechunker.bytes(bytes)
    }

    /// Appends bytes of a committed version: as much of `range` as takes bounded time. Returns the offset
    /// where it stopped; call it again from there. Chunks and holes are carried over by reference; only
    /// chunks around the ends of the range are read.
    ///
    /// # Errors
    /// `Invalid` if the range ends after the end of the file; errors of reading and storing.
    pub fn carry(&mut self, reader: &Arc<FileReader>, range: Range<u64>) -> Result<u64> {
        let material = self.rechunker.material();
        material.carried = Some(reader.clone());
        material.read_bytes = 0;
        let mut at = range.start;
        for _ in 0..CARRIED_MAX {
            if at >= range.end || self.rechunker.material().read_bytes >= CARRIED_MAX_BYTES {
                break;
            }
            let located = reader.extent(at)?;
            let located = located.ok_or_else(|| Error::invalid("range ends after the end of the file"))?;
            let extent = Fragment::from_extent(located.start, located.extent);
            let fragment = extent.part(at, extent.end().min(range.end));
            self.rechunker.add(fragment)?;
            self.written_bytes = self.written_bytes.saturating_add(fragment.len);
            at = fragment.end();
        }
        Ok(at)
    }

    /// Appends content that a record of this project keeps. It is carried over by reference; only chunks
    /// where two contents meet are read, and cut again. The commit that publishes the result must expect that
    /// the record still exists, because garbage collection may have deleted chunks before they were protected
    /// here.
    ///
    /// # Errors
    /// `NotFound` for chunks that were deleted; errors of reading and storing.
    pub fn append(&mut self, content: &Head) -> Result<()> {
        let mut trail = ManifestCursor::new(content)?;
        let mut at = 0;
        while at < content.size_bytes {
            let UploadMaterial { drive, lease, .. } = self.rechunker.material();
            let found = trail.locate(at, |page| drive.chunks().get(page).map(Some))?;
            let located = found.map(ManifestEntry::located);
            let located = located.ok_or_else(|| Error::corrupt("content is shorter than its head says"))?;
            let fragment = Fragment::from_extent(located.start, located.extent);
            match fragment.chunk() {
                // A content ended here, so the chunk is short. Many short chunks would make the file slow.
                Some(id) if fragment.len < MIN_BYTES as u64 => {
                    let mut bytes = Vec::new();
                    append_part(&id, &drive.chunks().get(&id)?, fragment, &mut bytes)?;
                    self.rechunker.bytes(&bytes)?;
                }
                chunk => {
                    chunk.iter().for_each(|id| lease.hold(id));
                    self.rechunker.add(fragment)?;
                }
            }
            self.written_bytes = self.written_bytes.saturating_add(fragment.len);
            at = fragment.end();
        }
        Ok(())
    }

    /// Returns the drive that gets the file.
    pub(super) fn drive(&mut self) -> &Arc<Drive> {
        &self.rechunker.material().drive
    }

    /// Returns the number of bytes received so far.
    pub fn written_bytes(&self) -> u64 {
        self.written_bytes
    }

    /// Publishes the file in one durable commit.
    ///
    /// # Errors
    /// Same as [`FileUpload::seal`] and [`SealedUpload::publish`]. The old file stays.
    pub fn finish(self, actor: &Actor, target: WriteTarget) -> Result<Published> {
        self.seal()?.publish(actor, target, Vec::new())
    }

    /// Stores the remaining bytes. The content is then complete, and only its publication is missing.
    ///
    /// # Errors
    /// Same as [`FileUpload::write`].
    pub fn seal(self) -> Result<SealedUpload> {
        let UploadMaterial { drive, lease, head, carried, .. } = self.rechunker.finish()?;
        let head = head.finish(|id, page| drive.chunks().put(&lease, &id, page).map(drop))?;
        Ok(SealedUpload { drive, head, _lease: lease, _carried: carried })
    }
}

/// Complete content that is not published yet.
pub struct SealedUpload {
    drive: Arc<Drive>,
    head: Head,
    _lease: Lease,
    _carried: Option<Arc<FileReader>>,
}

/// The result of a published upload.
#[derive(Clone, Debug)]
pub struct Published {
    /// The file's node.
    pub id: NodeId,
    /// The content that this upload published. Another commit may have replaced it since.
    pub head: Head,
    /// True if the file did not exist before.
    pub created: bool,
}

impl SealedUpload {
    /// Returns the head of the content's manifest.
    pub fn head(&self) -> &Head {
        &self.head
    }

    /// Passes all bytes of the content to `visit`, in order. Each chunk is read and verified once.
    ///
    /// # Errors
    /// Errors of [`larder_store::ChunkStore::get`].
    pub fn read(&self, mut visit: impl FnMut(&[u8])) -> Result<()> {
        let mut trail = ManifestCursor::new(&self.head)?;
        let mut at = 0;
        while let Some(bytes) = next_part(&mut trail, at, self.drive.chunks())? {
            visit(&bytes);
            at += bytes.len() as u64;
        }
        Ok(())
    }

    /// Publishes the content and sets extended attributes in the same durable commit.
    ///
    /// # Errors
    /// `IsADirectory` if the name leads to a folder; `Conflict` if an expectation no longer holds; `Locked`;
    /// `NoSpace`. The old file stays.
    pub fn publish(
        self,
        actor: &Actor,
        target: WriteTarget,
        xattrs: Vec<(Vec<u8>, Vec<u8>)>,
    ) -> Result<Published> {
        self.publish_with(actor, target, |node, _| {
            let set = |(name, value): &(Vec<u8>, Vec<u8>)| Op::SetXattr {
                node,
                name: name.clone(),
                value: Some(value.clone()),
                mode: XattrMode::Any,
            };
            xattrs.iter().map(set).collect()
        })
    }

    /// Publishes the content, and carries out other operations in the same durable commit. `also` returns
    /// these operations. It gets the id of the file, and true if the file is new.
    ///
    /// # Errors
    /// Same as [`SealedUpload::publish`]; the errors that each [`Op`] names.
    pub fn publish_with(
        self,
        actor: &Actor,
        target: WriteTarget,
        also: impl Fn(NodeId, bool) -> Vec<Op>,
    ) -> Result<Published> {
        for _ in 0..TRIES {
            let seen = existing(self.drive.catalog().lookup(target.parent, &target.name))?;
            match self.attempt(actor, &target, &also, seen.as_ref()) {
                Err(error)
                    if matches!(error.kind(), ErrorKind::Conflict | ErrorKind::Locked)
                        && self.moved(&target, seen.as_ref()) => {}
                Err(error) => return Err(error),
                Ok(id) => return Ok(Published { id, head: self.head, created: seen.is_none() }),
            }
        }
        Err(Error::conflict(format!("{}: changed {TRIES} times while it was being written", target.name)))
    }

    /// Publishes the content as a new file, and carries out `also` in the same durable commit. If the name is
    /// taken, the file gets one with a number, such as `name (2).ext`. Returns its name.
    ///
    /// # Errors
    /// `Exists` if 10,000 names are taken; otherwise the same as [`SealedUpload::publish`].
    pub fn publish_beside(self, actor: &Actor, mut target: WriteTarget, also: Vec<Op>) -> Result<Name> {
        let wanted = target.name.clone();
        for number in 1..=NAMES_MAX {
            if number > 1 {
                target.name = wanted.labelled(&number.to_string())?;
            }
            if self.moved(&target, None) {
                continue;
            }
            match self.attempt(actor, &target, &|_, _| also.clone(), None) {
                // Another file has got the name meanwhile.
                Err(error) if error.kind() == ErrorKind::Conflict && self.moved(&target, None) => {}
                published => return published.map(|_| target.name),
            }
        }
        Err(Error::exists(format!("{NAMES_MAX} names for {wanted} are taken")))
    }

    fn attempt(
        &self,
        actor: &Actor,
        target: &WriteTarget,
        also: &dyn Fn(NodeId, bool) -> Vec<Op>,
        seen: Option<&Node>,
    ) -> Result<NodeId> {
        let mut expect = target.expect.clone();
        expect.push(Expect::Name(target.parent, target.name.clone(), seen.map(|node| node.id)));
        let mtime = target.mtime.unwrap_or_else(|| self.drive.now());
        let (id, mut ops) = match seen {
            Some(node) if node.is_file() => {
                let head = self.head.clone();
                (node.id, vec![Op::SetContent { node: node.id, head, mtime, interim: None, base: None }])
            }
            Some(node) if node.is_folder() => {
                return Err(Error::new(ErrorKind::IsADirectory, format!("{} is a folder", target.name)));
            }
            Some(_) => return Err(Error::denied(format!("{} is not a regular file", target.name))),
            None => self.creation(actor, target)?,
        };
        ops.extend(also(id, seen.is_none()));
        self.drive.commit(actor, expect, ops, Durability::Power)?;
        Ok(id)
    }

    fn creation(&self, actor: &Actor, target: &WriteTarget) -> Result<(NodeId, Vec<Op>)> {
        let id = self.drive.catalog().new_id()?;
        let node = NewNode {
            id,
            kind: NodeKind::File,
            mode: target.mode,
            uid: actor.uid,
            gid: actor.gid,
            content: NodeContent::File(self.head.clone()),
            mtime: target.mtime,
            draft: false,
        };
        let place = (target.parent, target.name.clone());
        Ok((id, acl::creation_without_mode(self.drive.catalog(), place, node)?))
    }

    /// Returns true if the name leads to another node than `seen`.
    fn moved(&self, target: &WriteTarget, seen: Option<&Node>) -> bool {
        let now = self.drive.catalog().lookup(target.parent, &target.name).ok();
        now.map(|node| node.id) != seen.map(|node| node.id)
    }
}
