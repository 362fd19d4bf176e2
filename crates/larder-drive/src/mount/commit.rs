//! Unpublished → open, or unsaved. Publishes the changes of an open file: stores them as chunks, then makes
//! one commit of the catalog.
//!
//! Writers continue in the meantime. The changes that are being stored are frozen in a layer of their own,
//! and new writes go into a layer above it. A failed commit loses none of them: the next one stores them.

use super::data::layer::{BackingStore, Fragment, Layer};
use super::data::{Base, lacks_content, walk};
use super::file::WorkingFile;
use super::separate_file::{NAMES_MAX, ReplacedEdit, numbered};
use super::staging::Staged;
use crate::rechunk::{Material, Rechunker};
use larder_core::{ChunkId, Error, ErrorKind, Head, Manifest, NodeId, Result, Timestamp, existing};
use larder_store::{Durability, Lease, Op};
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// The most committed bytes that a stream keeps in memory. If it would be more, the next append reads them
/// from the chunk store.
const KEPT_MAX_BYTES: u64 = 64 * 1024;

/// Maximum number of attempts at a commit if the file keeps losing its name.
const REVIVALS_MAX: u32 = 100;

/// The treatment of content that is only on the server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RemoteContent {
    /// Fetches all that it needs.
    Fetched,
    /// Fetches only content that shares a chunk with new bytes.
    Minimal,
    /// Stores zeros in place of content that cannot be read.
    Zeros,
}

/// The state of a file at one moment.
struct Snapshot {
    size: u64,
    generation: u64,
    /// The committed version that the changes are based on.
    head: Head,
    layer: Arc<Layer>,
    base: Base,
    staged: Staged,
    /// The offset at which the stream begins, and its bytes.
    tail: (u64, Vec<u8>),
    mtime: Timestamp,
    lease: Arc<Lease>,
}

/// Cuts a snapshot into chunks.
struct SnapshotMaterial<'a> {
    file: &'a WorkingFile,
    snapshot: &'a Snapshot,
    manifest: Manifest,
    elsewhere: RemoteContent,
}

impl Material for SnapshotMaterial<'_> {
    fn read(&mut self, fragment: Fragment, into: &mut Vec<u8>) -> Result<()> {
        if fragment.backing != BackingStore::Staged {
            let mut bytes = Vec::new();
            match self.file.fetch(fragment, &mut bytes) {
                Err(_) if self.elsewhere == RemoteContent::Zeros => {
                    into.resize(into.len() + fragment.len as usize, 0);
                    return Ok(());
                }
                fetched => fetched?,
            }
            bytes.iter().for_each(|bytes| into.extend_from_slice(bytes));
            return Ok(());
        }
        let from = into.len();
        into.resize(from + fragment.len as usize, 0);
        self.snapshot.staged.read(fragment.at, &mut into[from..])
    }

    fn put(&mut self, id: &ChunkId, body: &[u8]) -> Result<()> {
        self.file.shared.drive.chunks().put(&self.snapshot.lease, id, body).map(drop)
    }

    fn list(&mut self, id: ChunkId, len_bytes: u64) -> Result<()> {
        self.manifest.push(id, len_bytes);
        Ok(())
    }
}

impl WorkingFile {
    /// Commits the changes of the file. Returns false if there are none. Changes that are made in the
    /// meantime are left for the next commit.
    ///
    /// A file without a name is not committed, because no door could see the version.
    ///
    /// If former content cannot be read, this is enough for new data that shares no chunk with it, such as
    /// what was appended.
    ///
    /// # Errors
    /// `NoSpace` and other errors of the store. The changes stay readable and uncommitted.
    pub fn commit(&self, durability: Durability) -> Result<bool> {
        let _turn = self.commit_lock.lock();
        let done = match self.commit_in_turn(durability, RemoteContent::Fetched) {
            Err(error) if lacks_content(&error) => self.commit_in_turn(durability, RemoteContent::Minimal),
            done => done,
        };
        self.note_outcome(done.as_ref().err());
        done
    }

    /// Stores the changes for a separate file, with zeros for content that cannot be read. Returns `None` if
    /// there are no changes. They stay uncommitted.
    pub(super) fn salvage(&self) -> Result<Option<StoredChanges>> {
        let _turn = self.commit_lock.lock();
        if self.is_saved() {
            return Ok(None);
        }
        let snapshot = self.snapshot()?;
        let stored =
            self.store(&snapshot, RemoteContent::Zeros).and_then(|made| self.store_head(&snapshot, &made));
        self.undo();
        Ok(Some(StoredChanges { head: stored?, mtime: snapshot.mtime, _lease: snapshot.lease }))
    }

    fn commit_in_turn(&self, durability: Durability, elsewhere: RemoteContent) -> Result<bool> {
        if self.is_published(durability) {
            return Ok(false);
        }
        // Pin before the check, so that versions that are current then are not purged.
        let hold = self.shared.drive.commits().hold();
        if self.is_removed()? {
            return Ok(false);
        }
        let snapshot = self.snapshot()?;
        let published = self.store(&snapshot, elsewhere).and_then(|manifest| {
            let head = self.store_head(&snapshot, &manifest)?;
            let is_there = self.publish(&snapshot, &head, durability)?;
            Ok((manifest, is_there.then_some(head)))
        });
        let (manifest, head) = published.inspect_err(|_| self.undo())?;
        let Some(head) = head else {
            // The catalog does not refer to the new chunks: the changes stay uncommitted, and the lease
            // protects them.
            self.set_base(&snapshot, manifest);
            return Ok(false);
        };
        *self.hold.lock() = hold;
        self.note_commit(snapshot, manifest, head);
        self.data.lock().interim_since = (durability == Durability::Power).then(|| self.shared.drive.now());
        Ok(true)
    }

    /// Returns true if there is nothing to publish. A version that an fsync published is final once a writer
    /// closes the file.
    fn is_published(&self, durability: Durability) -> bool {
        let mut data = self.data.lock();
        let is_clean = data.is_clean();
        if is_clean && durability == Durability::Process {
            data.interim_since = None;
        }
        is_clean
    }

    /// Stores the changes as chunks without publishing them, to keep the layers and the staging file small.
    ///
    /// # Errors
    /// Same as [`WorkingFile::commit`].
    pub fn consolidate(&self) -> Result<()> {
        let _turn = self.commit_lock.lock();
        let snapshot = self.snapshot()?;
        let manifest = self.store(&snapshot, RemoteContent::Fetched).inspect_err(|_| self.undo())?;
        self.set_base(&snapshot, manifest);
        Ok(())
    }

    /// Returns true if dropping this file would lose no changes.
    pub fn is_saved(&self) -> bool {
        self.data.lock().is_clean() || self.is_removed().unwrap_or(false)
    }

    /// Returns true if no door can see the content any more, because the last name was removed here. False
    /// for a file that the server removed: it gets a name again if it has changes from here.
    pub(super) fn is_removed(&self) -> Result<bool> {
        let catalog = self.shared.drive.catalog();
        let Some(id) = self.published_in() else { return Ok(false) };
        let Some(node) = existing(catalog.node(id))? else { return Ok(!self.was_purged()) };
        Ok(node.nlink == 0 && !self.shared.drive.is_removed_at_server(id)?)
    }

    /// Returns the operation that restores a file that the server removed, under its old name or a free one
    /// next to it; `None` if the server did not remove it. `refused` is how often such a name was taken.
    fn revival(&self, refused: u32) -> Result<Option<Op>> {
        let catalog = self.shared.drive.catalog();
        if !self.shared.drive.is_removed_at_server(self.id)? {
            return Ok(None);
        }
        let mut node = catalog.node(self.id)?;
        let mut first = refused;
        let Some(name) = node.name.clone() else { return Ok(None) };
        if !catalog.node(node.parent).is_ok_and(|folder| folder.nlink > 0) {
            node.parent = NodeId::ROOT;
            // The rules of this device may hide the old name there.
            first = first.max(u32::from(self.shared.drive.tree().is_hidden(&node)));
        }
        for number in first..=NAMES_MAX {
            let free = if number == 0 { name.clone() } else { numbered(&name, number)? };
            if existing(catalog.lookup(node.parent, &free))?.is_none() {
                return Ok(Some(Op::Revive { node: self.id, to: (node.parent, free) }));
            }
        }
        Err(Error::exists(format!("cannot restore {name}: {NAMES_MAX} copies already exist")))
    }

    fn snapshot(&self) -> Result<Snapshot> {
        let mut data = self.ready()?;
        self.flush_stream(&mut data)?;
        let layer = Arc::new(std::mem::take(&mut data.live));
        data.frozen = Some(layer.clone());
        data.min_size = data.size;
        let start = data.settled_end();
        let bytes =
            data.stream.as_ref().map_or(Vec::new(), |stream| stream.slices(start, data.size).concat());
        Ok(Snapshot {
            size: data.size,
            generation: data.generation,
            head: data.head.clone(),
            layer,
            base: data.base(),
            staged: data.staging.staged(),
            tail: (start, bytes),
            mtime: self.live.lock().mtime(),
            lease: self.lease(&mut data),
        })
    }

    fn store(&self, snapshot: &Snapshot, elsewhere: RemoteContent) -> Result<Manifest> {
        let material = SnapshotMaterial { file: self, snapshot, manifest: Manifest::default(), elsewhere };
        let mut rechunker = Rechunker::new(material);
        let (tail_at, tail) = &snapshot.tail;
        let walked = walk(&[&snapshot.layer], &snapshot.base, 0..*tail_at, &mut |fragment| {
            let is_apart = elsewhere != RemoteContent::Fetched && fragment.is_whole_chunk();
            let taken = if is_apart {
                rechunker.part().and_then(|()| rechunker.add(fragment)).and_then(|()| rechunker.part())
            } else {
                rechunker.add(fragment)
            };
            taken.map_or_else(ControlFlow::Break, ControlFlow::Continue)
        });
        walked.break_value().map_or(Ok(()), Err)?;
        rechunker.bytes(tail)?;
        let manifest = rechunker.finish()?.manifest;
        if manifest.size_bytes() != snapshot.size {
            return Err(Error::corrupt(format!("node {} lost bytes while it was cut into chunks", self.id)));
        }
        Ok(manifest)
    }

    /// Stores the pages of a manifest, and returns its head.
    fn store_head(&self, snapshot: &Snapshot, manifest: &Manifest) -> Result<Head> {
        manifest.to_head(|id, page| self.shared.drive.chunks().put(&snapshot.lease, &id, page).map(drop))
    }

    /// Publishes a new version. Returns false if the file was removed.
    fn publish(&self, snapshot: &Snapshot, head: &Head, durability: Durability) -> Result<bool> {
        let actor = self.writer();
        let mut refused = 0;
        for _ in 0..REVIVALS_MAX {
            if self.is_separate()? {
                let edit = ReplacedEdit { was: &snapshot.head, head, mtime: snapshot.mtime };
                return self.publish_separately(&edit, durability).map(|()| true);
            }
            let revival = self.revival(refused)?;
            let is_revived = revival.is_some();
            let _publishing = self.publish_lock.lock();
            let held = self.live.lock().held().map(|attrs| Op::SetAttrs { node: self.id, attrs });
            let content = Op::SetContent {
                node: self.id,
                head: head.clone(),
                mtime: self.mtime_after(snapshot.mtime),
                interim: self.data.lock().interim(self.shared.drive.now()),
                base: Some(snapshot.head.clone()),
            };
            let ops = self.shown_ctime()?.into_iter().chain(revival).chain(held).chain([content]).collect();
            // Locks were checked when the file was opened for writing, and none can be taken since.
            match self.shared.drive.commits().commit_unchecked(&actor, Vec::new(), ops, durability) {
                Ok(committed) => {
                    self.live.lock().published();
                    if is_revived {
                        // The kernel does not expect this name, because no process created it.
                        self.shared.drive.subscribers().notify(&committed.changes);
                    }
                    return Ok(true);
                }
                // Another commit took the name first, or the rules hide the node that has it.
                Err(error) if error.kind() == ErrorKind::Exists && is_revived => refused += 1,
                // The file was removed after the check at the start. Only a removal by the server is undone.
                Err(error) if error.kind() == ErrorKind::NotFound => {
                    if self.is_removed()? {
                        return Ok(false);
                    }
                }
                Err(error) => return Err(error),
            }
        }
        Err(Error::unavailable(format!("node {}: its name keeps changing", self.id)))
    }

    /// Merges the frozen changes back into the uncommitted ones.
    fn undo(&self) {
        let mut data = self.data.lock();
        if let Some(frozen) = data.frozen.take() {
            data.live.underlay(&frozen);
        }
    }

    /// Makes the stored version the new base. Returns true if there are newer changes on top of it.
    fn set_base(&self, snapshot: &Snapshot, manifest: Manifest) -> bool {
        let manifest = Arc::new(manifest);
        let mut data = self.data.lock();
        let more = data.generation != snapshot.generation;
        data.limit = snapshot.size.min(data.min_size);
        data.set_manifest(manifest.clone().into());
        data.frozen = None;
        data.staged_since = 0;
        if more {
            let size = data.size;
            data.hole_bytes = data.holes_in(0, size);
            return true;
        }
        let last = manifest.extents().last();
        let holes = manifest.extents().iter().filter(|extent| extent.id == ChunkId::HOLE);
        data.hole_bytes = holes.map(|extent| extent.len_bytes).sum();
        data.live = Layer::default();
        data.staging.clear();
        if let Some(stream) = &mut data.stream {
            stream.dirty = false;
            let start = snapshot.size - last.map_or(0, |extent| extent.len_bytes);
            if start >= stream.start() && snapshot.size - start <= KEPT_MAX_BYTES {
                stream.trim(start);
            } else {
                data.stream = None;
            }
        }
        false
    }

    /// Continues from the version that was committed.
    fn note_commit(&self, snapshot: Snapshot, manifest: Manifest, head: Head) {
        let more = self.set_base(&snapshot, manifest);
        let mut data = self.data.lock();
        data.committed = snapshot.generation;
        data.head = head;
        if data.is_clean() {
            data.lease = None;
        }
        let more = more || !data.is_clean();
        self.live.lock().committed(data.size - data.hole_bytes, more);
        // If another door has already published a newer version, the next look at the catalog finds it.
        self.stale.store(true, Ordering::Release);
    }
}

/// The stored changes of a file that could not be published.
pub(super) struct StoredChanges {
    pub(super) head: Head,
    pub(super) mtime: Timestamp,
    /// Protects the chunks until a node refers to them.
    _lease: Arc<Lease>,
}
