//! Whole-file uploads. Bytes are streamed into chunks and published in a single commit. Existing
//! content can be reused by reference if it belongs to a committed version, or if a catalog record
//! protects it from garbage collection.
//!
//! Dropping an upload aborts it. The old file is unchanged, and garbage collection removes the
//! chunks stored so far.

use super::content::read_next_block;
use super::read::append_fragment;
use crate::fetch::ReadContext;
use crate::fragment::Fragment;
use crate::rechunk::{ChunkIo, Rechunker};
use crate::runs::RunWriter;
use crate::{Actor, Drive, FileReader, acl};
use larder_core::chunker::MIN_BYTES;
use larder_core::{
    ChunkId, Error, ErrorKind, Location, ManifestBuilder, ManifestCursor, ManifestEntry,
    ManifestRoot, Name, Node, NodeContent, NodeId, NodeKind, Result, Timestamp, existing, stop,
};
use larder_store::catalog::{NewNode, XattrMode};
use larder_store::{Durability, Expect, Lease, Op};
use std::ops::Range;
use std::sync::Arc;

/// Maximum number of attempts to publish if the target name keeps changing.
const MAX_PUBLISH_ATTEMPTS: usize = 8;

/// Maximum number of numbered names to try for a file that must not replace another.
const MAX_NUMBERED_NAMES: u32 = 10_000;

/// Maximum number of extents reused per `append_range` call.
const MAX_REUSED_EXTENTS: usize = 4096;
/// Maximum number of bytes read per `append_range` call, from small or partly reused chunks.
const MAX_REUSE_READ_BYTES: u64 = 8 << 20;

/// Receives the bytes of one file. Holds at most 3 MiB of them and one page of extents in memory,
/// regardless of the file's size. During other large uploads, it may borrow another 8 MiB from the
/// chunk cache.
pub struct FileUpload {
    rechunker: Rechunker<UploadIo>,
    written_bytes: u64,
}

/// Stores the chunks of an upload, and reads the chunks that it reuses.
struct UploadIo {
    drive: Arc<Drive>,
    lease: Lease,
    writer: RunWriter,
    manifest: ManifestBuilder,
    /// The reader of the version whose chunks are being reused. It protects those chunks from being
    /// purged.
    source_reader: Option<Arc<FileReader>>,
    /// Bytes read since the last `append_range` call began.
    read_bytes: u64,
}

impl UploadIo {
    /// Stores the first few MiB of `range` of a device-hosted file, and returns where they end.
    fn fetch_hosted(&self, reader: &FileReader, range: &Range<u64>) -> Result<u64> {
        let mut ids = Vec::new();
        let mut end = range.start;
        while end < range.end
            && end - range.start < MAX_REUSE_READ_BYTES
            && ids.len() < MAX_REUSED_EXTENTS
        {
            let extent = extent_at(reader, end)?;
            ids.extend(extent.chunk());
            end = extent.end().min(range.end);
        }

        let contents = self.drive.contents();
        contents.store_chunks(reader.node().id, &ids, &self.lease, ReadContext::default())?;
        Ok(end)
    }
}

/// Returns the whole chunk or hole that contains `offset`.
fn extent_at(reader: &FileReader, offset: u64) -> Result<Fragment> {
    match reader.extent(offset)? {
        Some(located) => Ok(Fragment::from_extent(located.start, located.extent)),
        None => Err(Error::invalid("the range extends past the end of the file")),
    }
}

impl ChunkIo for UploadIo {
    fn read(&mut self, fragment: Fragment, buffer: &mut Vec<u8>) -> Result<()> {
        let Some(id) = fragment.chunk() else {
            return Err(Error::invalid("only chunks can be read"));
        };
        self.read_bytes += fragment.len;
        match &self.source_reader {
            Some(reader) => reader.read_fragment(&id, fragment, buffer),
            None => append_fragment(&id, &self.drive.chunks().get(&id)?, fragment, buffer),
        }
    }

    fn put(&mut self, id: &ChunkId, body: &[u8]) -> Result<()> {
        self.writer.put(id, body, |id, body| {
            self.drive.chunks().put(&self.lease, id, body).map(drop)
        })
    }

    fn push_extent(&mut self, id: ChunkId, len_bytes: u64) -> Result<()> {
        let Self {
            drive,
            lease,
            manifest,
            ..
        } = self;
        manifest.push(id, len_bytes, |id, page| {
            drive.chunks().put(lease, &id, page).map(drop)
        })
    }
}

/// The destination of an upload or a new folder, and the conditions for publishing it.
#[derive(Clone, Debug)]
pub struct WriteTarget {
    /// The parent folder.
    pub parent: NodeId,
    /// The name. An upload replaces the content of an existing file, which keeps its id and
    /// attributes.
    pub name: Name,
    /// Preconditions of the commit.
    pub expect: Vec<Expect>,
    /// Modification time of the content; `None` for the current time.
    pub mtime: Option<Timestamp>,
    /// Permission bits for a new file or folder.
    pub mode: u16,
}

/// Returns preconditions that require `location` to still refer to `node` with the same content, or
/// to be vacant if `node` is `None`. The file's other attributes may change.
pub fn expect_unchanged(location: Location, node: Option<&Node>) -> Vec<Expect> {
    let (folder, name) = location;
    let mut expect = vec![Expect::Name(folder, name, node.map(|node| node.id))];
    if let Some(node) = node
        && let Some(root) = node.manifest_root()
    {
        expect.push(Expect::Content(node.id, root.clone()));
    }
    expect
}

/// Returns the preconditions for publishing a file at `location`, which referred to `original` when
/// the request started. No preconditions are needed while the client is still connected. After a
/// disconnect, the user may have stored a newer file there, which must not be overwritten.
pub fn preconditions_if_disconnected(location: Location, original: Option<&Node>) -> Vec<Expect> {
    let is_connected = stop::check().is_ok();
    if is_connected {
        Vec::new()
    } else {
        expect_unchanged(location, original)
    }
}

/// Checks that an upload, a copy or a move may replace `file`, which it reaches as `name`.
///
/// # Errors
/// `Denied` if the file has no write bit.
pub fn check_overwrite(file: &Node, name: &Name) -> Result<()> {
    if file.is_write_protected() {
        let hint = "use another name, delete the file first, or run `chmod +w` on it in a mount";
        return Err(Error::denied(format!("{name} is read-only")).with_hint(hint));
    }
    Ok(())
}

impl Drive {
    /// Starts an upload.
    pub fn upload(self: &Arc<Self>) -> FileUpload {
        let lease = self.chunks().lease();
        let manifest = ManifestBuilder::default();
        let writer = self.run_writer();
        let io = UploadIo {
            drive: self.clone(),
            lease,
            writer,
            manifest,
            source_reader: None,
            read_bytes: 0,
        };
        FileUpload {
            rechunker: Rechunker::new(io),
            written_bytes: 0,
        }
    }
}

impl FileUpload {
    /// Appends bytes.
    ///
    /// # Errors
    /// `NoSpace` and other errors of the disk; `Invalid` if the file becomes too long. The upload
    /// is unusable after an error.
    pub fn write(&mut self, bytes: &[u8]) -> Result<()> {
        self.written_bytes = self.written_bytes.saturating_add(bytes.len() as u64);
        self.rechunker.add_bytes(bytes)
    }

    /// Appends `range` from a committed version, doing a bounded amount of work. Returns the offset
    /// reached, from which the caller should continue. Chunks and holes are reused by reference, so
    /// only chunks near the ends of the range are read. Device-hosted chunks are fetched and
    /// stored.
    ///
    /// # Errors
    /// `Invalid` if the range extends past the end of the file; read and store errors.
    pub fn append_range(&mut self, reader: &Arc<FileReader>, mut range: Range<u64>) -> Result<u64> {
        let io = self.rechunker.io();
        io.source_reader = Some(reader.clone());
        io.read_bytes = 0;
        if io.drive.hosted().record(reader.node())?.is_some() {
            range.end = io.fetch_hosted(reader, &range)?;
        }

        let mut offset = range.start;
        for _ in 0..MAX_REUSED_EXTENTS {
            if offset >= range.end || self.rechunker.io().read_bytes >= MAX_REUSE_READ_BYTES {
                break;
            }
            let extent = extent_at(reader, offset)?;
            let fragment = extent.slice(offset, extent.end().min(range.end));
            self.rechunker.add(fragment)?;
            self.written_bytes = self.written_bytes.saturating_add(fragment.len);
            offset = fragment.end();
        }
        Ok(offset)
    }

    /// Appends content that a record in this project protects from garbage collection. The content
    /// is reused by reference, and only the chunks at its boundaries are read and rechunked. The
    /// publishing commit must have a precondition that the record still exists, because otherwise
    /// garbage collection may have deleted chunks before this call leased them.
    ///
    /// # Errors
    /// `NotFound` if chunks have been deleted; read and store errors.
    pub fn append(&mut self, content: &ManifestRoot) -> Result<()> {
        let mut cursor = ManifestCursor::new(content)?;
        let mut offset = 0;
        while offset < content.size_bytes {
            let UploadIo { drive, lease, .. } = self.rechunker.io();
            let entry = cursor.locate(offset, |page| drive.chunks().get(page).map(Some))?;
            let Some(located) = entry.map(ManifestEntry::located) else {
                return Err(Error::corrupt(
                    "content is shorter than its manifest root says",
                ));
            };

            let fragment = Fragment::from_extent(located.start, located.extent);
            match fragment.chunk() {
                // Content often ends with a short chunk. Merge it with the bytes that follow, or a
                // file built by many appends would have many short chunks, which make it slow.
                Some(id) if fragment.len < MIN_BYTES as u64 => {
                    let mut bytes = Vec::new();
                    append_fragment(&id, &drive.chunks().get(&id)?, fragment, &mut bytes)?;
                    self.rechunker.add_bytes(&bytes)?;
                }
                Some(id) => {
                    lease.protect(&id);
                    self.rechunker.add(fragment)?;
                }
                None => self.rechunker.add(fragment)?,
            }

            self.written_bytes = self.written_bytes.saturating_add(fragment.len);
            offset = fragment.end();
        }
        Ok(())
    }

    /// Returns the destination drive.
    pub(super) fn drive(&mut self) -> &Arc<Drive> {
        &self.rechunker.io().drive
    }

    /// Returns the number of bytes received so far.
    pub fn written_bytes(&self) -> u64 {
        self.written_bytes
    }

    /// Publishes the file in one durable commit.
    ///
    /// # Errors
    /// Same as [`FileUpload::finalize`] and [`FinalizedUpload::publish`]. After an error, the old
    /// file is unchanged.
    pub fn finish(self, actor: &Actor, target: WriteTarget) -> Result<Published> {
        self.finalize()?.publish(actor, target, Vec::new())
    }

    /// Stores the remaining bytes and finalizes the content, without publishing it.
    ///
    /// # Errors
    /// Same as [`FileUpload::write`].
    pub fn finalize(self) -> Result<FinalizedUpload> {
        let UploadIo {
            drive,
            lease,
            mut writer,
            manifest,
            source_reader,
            ..
        } = self.rechunker.finish()?;
        writer.finish(|id, body| drive.chunks().put(&lease, id, body).map(drop))?;
        let root = manifest.finish(|id, page| drive.chunks().put(&lease, &id, page).map(drop))?;
        Ok(FinalizedUpload {
            drive,
            root,
            _lease: lease,
            _source_reader: source_reader,
        })
    }
}

/// Complete content that is not published yet.
pub struct FinalizedUpload {
    drive: Arc<Drive>,
    root: ManifestRoot,
    _lease: Lease,
    _source_reader: Option<Arc<FileReader>>,
}

/// The result of a published upload.
#[derive(Clone, Debug)]
pub struct Published {
    /// The file's node.
    pub id: NodeId,
    /// The content that this upload published. Another commit may have replaced it since.
    pub root: ManifestRoot,
    /// True if the file did not exist before.
    pub created: bool,
}

impl FinalizedUpload {
    /// Returns the manifest root of the content.
    pub fn root(&self) -> &ManifestRoot {
        &self.root
    }

    /// Passes all bytes of the content to `visit`, in order. Each chunk is read and verified once.
    ///
    /// # Errors
    /// Errors of [`larder_store::ChunkStore::get`].
    pub fn read(&self, mut visit: impl FnMut(&[u8])) -> Result<()> {
        let mut cursor = ManifestCursor::new(&self.root)?;
        let mut offset = 0;
        while let Some(bytes) =
            read_next_block(&mut cursor, offset, |id| self.drive.chunks().get(id))?
        {
            visit(&bytes);
            offset += bytes.len() as u64;
        }
        Ok(())
    }

    /// Publishes the content and sets extended attributes in the same durable commit.
    ///
    /// # Errors
    /// `IsADirectory` if the name refers to a folder; `Conflict` if a precondition no longer holds;
    /// `Denied` if the old file has no write bit; `Locked`; `NoSpace`. After an error, the old file
    /// is unchanged.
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

    /// Publishes the content together with additional operations in one durable commit. `extra_ops`
    /// returns those operations, given the file's id and whether the file is new.
    ///
    /// # Errors
    /// Same as [`FinalizedUpload::publish`], plus the errors documented on each [`Op`].
    pub fn publish_with(
        self,
        actor: &Actor,
        target: WriteTarget,
        extra_ops: impl Fn(NodeId, bool) -> Vec<Op>,
    ) -> Result<Published> {
        for _ in 0..MAX_PUBLISH_ATTEMPTS {
            let existing_node = existing(self.drive.catalog().lookup(target.parent, &target.name))?;
            match self.try_publish(actor, &target, &extra_ops, existing_node.as_ref()) {
                Err(error) => {
                    let lost_race = matches!(error.kind(), ErrorKind::Conflict | ErrorKind::Locked)
                        && self.target_changed(&target, existing_node.as_ref());
                    if !lost_race {
                        return Err(error);
                    }
                }
                Ok(id) => {
                    return Ok(Published {
                        id,
                        root: self.root,
                        created: existing_node.is_none(),
                    });
                }
            }
        }

        Err(Error::conflict(format!(
            "{}: changed {MAX_PUBLISH_ATTEMPTS} times while it was being written",
            target.name
        )))
    }

    /// Publishes the content as a new file, applying `extra_ops` in the same durable commit. If the
    /// name is taken, a numbered name such as `name (2).ext` is used. Returns the final name.
    ///
    /// # Errors
    /// `Exists` if 10,000 names are taken; otherwise the same as [`FinalizedUpload::publish`].
    pub fn publish_with_unique_name(
        self,
        actor: &Actor,
        mut target: WriteTarget,
        extra_ops: impl Fn(NodeId) -> Vec<Op>,
    ) -> Result<Name> {
        let requested_name = target.name.clone();
        for number in 1..=MAX_NUMBERED_NAMES {
            if number > 1 {
                target.name = requested_name.with_label(&number.to_string())?;
            }
            if self.is_name_taken(&target) {
                continue;
            }

            match self.try_publish(actor, &target, &|node, _| extra_ops(node), None) {
                // Another file took the name concurrently.
                Err(error)
                    if error.kind() == ErrorKind::Conflict && self.is_name_taken(&target) => {}
                published => return published.map(|_| target.name),
            }
        }

        Err(Error::exists(format!(
            "{MAX_NUMBERED_NAMES} names for {requested_name} are taken"
        )))
    }

    fn try_publish(
        &self,
        actor: &Actor,
        target: &WriteTarget,
        extra_ops: &dyn Fn(NodeId, bool) -> Vec<Op>,
        existing_node: Option<&Node>,
    ) -> Result<NodeId> {
        let mut expect = target.expect.clone();
        expect.push(Expect::Name(
            target.parent,
            target.name.clone(),
            existing_node.map(|node| node.id),
        ));

        let mtime = target.mtime.unwrap_or_else(|| self.drive.now());
        let (id, mut ops) = match existing_node {
            Some(node) if node.is_file() => {
                check_overwrite(node, &target.name)?;
                let op = Op::SetContent {
                    node: node.id,
                    root: self.root.clone(),
                    mtime,
                    interim: None,
                    base: None,
                };
                (node.id, vec![op])
            }
            Some(node) if node.is_folder() => {
                return Err(Error::new(
                    ErrorKind::IsADirectory,
                    format!("{} is a folder", target.name),
                ));
            }
            Some(_) => {
                return Err(Error::denied(format!(
                    "{} is not a regular file",
                    target.name
                )));
            }
            None => self.create_ops(actor, target)?,
        };

        ops.extend(extra_ops(id, existing_node.is_none()));
        self.drive.commit(actor, expect, ops, Durability::Power)?;
        Ok(id)
    }

    fn create_ops(&self, actor: &Actor, target: &WriteTarget) -> Result<(NodeId, Vec<Op>)> {
        let id = self.drive.catalog().new_id()?;
        let node = NewNode {
            id,
            kind: NodeKind::File,
            mode: target.mode,
            uid: actor.uid,
            gid: actor.gid,
            content: NodeContent::File(self.root.clone()),
            mtime: target.mtime,
            draft: false,
        };
        let location = (target.parent, target.name.clone());
        Ok((
            id,
            acl::create_ops_without_mode(self.drive.catalog(), location, node)?,
        ))
    }

    fn is_name_taken(&self, target: &WriteTarget) -> bool {
        self.drive
            .catalog()
            .lookup(target.parent, &target.name)
            .is_ok()
    }

    /// Returns true if the name no longer refers to `existing_node`.
    fn target_changed(&self, target: &WriteTarget, existing_node: Option<&Node>) -> bool {
        let current = self
            .drive
            .catalog()
            .lookup(target.parent, &target.name)
            .ok();
        current.map(|node| node.id) != existing_node.map(|node| node.id)
    }
}
