//! Publishes the changes of an open file by storing them as chunks and then making one catalog
//! commit.
//!
//! Writes continue during a commit. The changes being stored are frozen in their own layer, and new
//! writes go to a layer above it. If the commit fails, no changes are lost, and the next commit
//! stores them.

use super::data::layer::{BackingStore, Fragment, Layer};
use super::data::{Base, is_unreadable_content, walk};
use super::separate_file::{MAX_NUMBERED_NAMES, ReplacedEdit, numbered_name};
use super::staging::StagingSnapshot;
use super::working_file::WorkingFile;
use crate::conflict::{Conflict, ConflictKind};
use crate::git;
use crate::rechunk::{ChunkIo, Rechunker};
use larder_core::name::MAX_PATH_DEPTH;
use larder_core::{
    ChunkId, Error, ErrorKind, Manifest, ManifestRoot, NodeId, Result, Timestamp, existing,
};
use larder_store::{Durability, Lease, Op};
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// Maximum number of committed bytes that an append stream keeps in memory. Beyond this, the next
/// append rereads them from the chunk store.
const MAX_RETAINED_TAIL_BYTES: u64 = 64 * 1024;

/// Maximum number of commit attempts if the file's name keeps being removed or taken.
const MAX_PUBLISH_ATTEMPTS: u32 = 100;

/// How a commit handles existing content that may be unreadable, for example because it is only on
/// the server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RemoteContent {
    /// Fetch whatever normal rechunking needs.
    Fetch,
    /// Fetch only content that shares a chunk with new bytes.
    Minimal,
    /// Substitute zeros for content that cannot be read.
    Zeros,
}

/// The state of a file at one moment.
struct Snapshot {
    size: u64,
    generation: u64,
    /// The committed version that the changes are based on.
    root: ManifestRoot,
    layer: Arc<Layer>,
    base: Base,
    staged: StagingSnapshot,
    staged_cost: u64,
    /// The start offset and bytes of the append stream, which buffers the data at the end of the
    /// file.
    stream_tail: (u64, Vec<u8>),
    mtime: Timestamp,
    lease: Arc<Lease>,
}

/// Reads the fragments of a snapshot for the rechunker, and stores the chunks that it produces.
struct SnapshotIo<'a> {
    file: &'a WorkingFile,
    snapshot: &'a Snapshot,
    manifest: Manifest,
    remote: RemoteContent,
}

impl ChunkIo for SnapshotIo<'_> {
    fn read(&mut self, fragment: Fragment, buffer: &mut Vec<u8>) -> Result<()> {
        if fragment.backing != BackingStore::Staged {
            let mut bytes = Vec::new();
            match self.file.read_fragment(fragment, &mut bytes) {
                Err(_) if self.remote == RemoteContent::Zeros => {
                    buffer.resize(buffer.len() + fragment.len as usize, 0);
                    return Ok(());
                }
                fetched => fetched?,
            }
            for part in &bytes {
                buffer.extend_from_slice(part);
            }
            return Ok(());
        }

        let from = buffer.len();
        buffer.resize(from + fragment.len as usize, 0);
        self.snapshot
            .staged
            .read(fragment.offset, &mut buffer[from..])
    }

    fn put(&mut self, id: &ChunkId, body: &[u8]) -> Result<()> {
        self.file
            .shared
            .drive
            .chunks()
            .put(&self.snapshot.lease, id, body)?;

        let mut data = self.file.data.lock();
        data.stored_cost = self
            .snapshot
            .staged_cost
            .min(data.stored_cost + body.len() as u64);
        self.file.reserve_commit_space(&data);
        Ok(())
    }

    fn push_extent(&mut self, id: ChunkId, len_bytes: u64) -> Result<()> {
        self.manifest.push(id, len_bytes);
        Ok(())
    }
}

impl WorkingFile {
    /// Commits the file's changes, and returns false if there are none. Concurrent writes are left
    /// for the next commit. An unlinked file is not committed, because no frontend could see the
    /// result.
    ///
    /// If existing content is unreadable, the commit still succeeds as long as the new data shares
    /// no chunk with it, as with an append.
    ///
    /// # Errors
    /// `NoSpace` and other store errors. The changes remain readable and uncommitted.
    pub fn commit(&self, durability: Durability) -> Result<bool> {
        let _guard = self.commit_lock.lock();
        let result = match self.commit_locked(durability, RemoteContent::Fetch) {
            Err(error) if is_unreadable_content(&error) => {
                self.commit_locked(durability, RemoteContent::Minimal)
            }
            result => result,
        };
        self.record_outcome(result.as_ref().err());

        if result.is_ok()
            && let Err(error) = self.list_if_incomplete()
        {
            tracing::warn!(%error, node = self.id.0, "cannot list an incomplete file");
        }
        result
    }

    /// Stores the changes for use in a separate file, substituting zeros for unreadable content.
    /// Returns `None` if there are no changes. The changes remain uncommitted in this file.
    pub(super) fn salvage(&self) -> Result<Option<StoredChanges>> {
        let _guard = self.commit_lock.lock();
        if self.is_saved() {
            return Ok(None);
        }
        let snapshot = self.snapshot()?;
        let stored = self
            .store_chunks(&snapshot, RemoteContent::Zeros)
            .and_then(|manifest| self.store_manifest(&snapshot, &manifest));
        self.unfreeze();
        Ok(Some(StoredChanges {
            root: stored?,
            mtime: snapshot.mtime,
            _lease: snapshot.lease,
        }))
    }

    fn commit_locked(&self, durability: Durability, remote: RemoteContent) -> Result<bool> {
        if self.finish_if_clean(durability) {
            return Ok(false);
        }

        // Pin before checking for removal, so that the versions that are current at the time of the
        // check are not purged.
        let pin = self.shared.drive.commits().pin_file(self.id);
        if self.is_removed()? {
            return Ok(false);
        }

        let snapshot = self.snapshot()?;
        let published = self.store_chunks(&snapshot, remote).and_then(|manifest| {
            let root = self.store_manifest(&snapshot, &manifest)?;
            let publishing = self.shared.publications.read();
            let exists = self.publish(&snapshot, &root, durability)?;
            Ok((manifest, root, exists, publishing))
        });
        if published.is_err() {
            self.unfreeze();
        }
        let (manifest, root, exists, _publishing) = published?;
        if !exists {
            // The file was removed, so the catalog does not refer to the new chunks. The changes
            // stay uncommitted, and the lease protects their chunks.
            self.set_base(&snapshot, manifest);
            return Ok(false);
        }

        *self.pin.lock() = pin;
        self.finish_commit(snapshot, manifest, root);
        // A version that fsync published is interim: if the next commit follows soon, the history
        // does not keep it.
        let is_fsync = durability == Durability::Power;
        self.data.lock().interim_since = is_fsync.then(|| self.shared.drive.now());
        Ok(true)
    }

    /// Returns true if there is nothing to publish. On close, also marks a version published by an
    /// earlier fsync as final rather than interim.
    fn finish_if_clean(&self, durability: Durability) -> bool {
        let mut data = self.data.lock();
        let is_clean = data.is_clean();
        let is_close = durability == Durability::Process;
        if is_clean && is_close {
            data.interim_since = None;
        }
        is_clean
    }

    /// Stores the changes as chunks without publishing them, to keep the layers and the staging
    /// file small.
    ///
    /// # Errors
    /// Same as [`WorkingFile::commit`].
    pub fn consolidate(&self) -> Result<()> {
        let _guard = self.commit_lock.lock();
        let snapshot = self.snapshot()?;
        let manifest = self
            .store_chunks(&snapshot, RemoteContent::Fetch)
            .inspect_err(|_| self.unfreeze())?;
        self.set_base(&snapshot, manifest);
        Ok(())
    }

    /// Like [`WorkingFile::consolidate`], but passes the stored content to `retain`, which must
    /// protect it from garbage collection. The caller must hold `commit_lock`.
    pub(super) fn store_privately(
        &self,
        retain: impl FnOnce(ManifestRoot) -> Result<()>,
    ) -> Result<()> {
        let snapshot = self.snapshot()?;
        let stored = match self.store_chunks(&snapshot, RemoteContent::Fetch) {
            Err(error) if is_unreadable_content(&error) => {
                self.store_chunks(&snapshot, RemoteContent::Minimal)
            }
            stored => stored,
        };
        let retained = stored.and_then(|manifest| {
            retain(self.store_manifest(&snapshot, &manifest)?)?;
            Ok(manifest)
        });
        let manifest = retained.inspect_err(|_| self.unfreeze())?;

        let obsolete_bytes = snapshot.layer.staged_bytes() + self.data.lock().obsolete_staged_bytes;
        let has_newer_changes = self.set_base(&snapshot, manifest);
        let mut data = self.data.lock();
        if has_newer_changes {
            data.obsolete_staged_bytes = obsolete_bytes;
        }

        // From now on, only the newer changes need a lease. The old lease would keep every
        // overwritten chunk on the disk until the file is closed.
        self.wait_for_chunking(&mut data);
        let lease = self.shared.drive.chunks().lease();
        for id in data.live.chunks() {
            lease.protect(id);
        }
        data.lease = Some(Arc::new(lease));
        Ok(())
    }

    /// Returns true if dropping this file would lose no changes.
    pub fn is_saved(&self) -> bool {
        self.data.lock().is_clean() || self.is_removed().unwrap_or(false)
    }

    /// Returns true if the file's last name was removed locally, so that no frontend can see its
    /// content. Returns false for a file that the server removed, because local changes revive it.
    /// Also returns false for a file that was purged from the catalog without a local unlink,
    /// because its changes go to a separate file.
    pub(super) fn is_removed(&self) -> Result<bool> {
        let Some(id) = self.commit_target() else {
            return Ok(false);
        };
        match existing(self.shared.drive.is_removed_locally(id))? {
            Some(is_removed) => Ok(is_removed),
            None => Ok(!self.was_purged()),
        }
    }

    /// Returns the operations that revive `folder` and its deleted ancestors, topmost first.
    /// Returns `None` if one of them has left the history, or its name is taken.
    fn revive_path_ops(&self, folder: NodeId) -> Result<Option<Vec<Op>>> {
        let catalog = self.shared.drive.catalog();
        let mut ops = Vec::new();
        let mut current = folder;
        while ops.len() < MAX_PATH_DEPTH
            && let Some(folder) = existing(catalog.node(current))?
        {
            if folder.nlink > 0 {
                ops.reverse();
                return Ok(Some(ops));
            }
            let Some(name) = folder.name else { break };
            if catalog.lookup(folder.parent, &name).is_ok() {
                break;
            }
            ops.push(Op::ReviveEmpty {
                node: current,
                to: (folder.parent, name),
            });
            current = folder.parent;
        }
        Ok(None)
    }

    /// Returns the operations that revive a file that the server removed, under its old name or a
    /// free numbered name. Returns none if the server did not remove it. `name_conflicts` counts
    /// the previous attempts that found the name taken.
    fn revive_ops(&self, name_conflicts: u32) -> Result<Vec<Op>> {
        let catalog = self.shared.drive.catalog();
        if !self.shared.drive.is_removed_on_server(self.id)? {
            return Ok(Vec::new());
        }
        let mut node = catalog.node(self.id)?;
        let Some(name) = node.name.clone() else {
            return Ok(Vec::new());
        };

        let conflict = Conflict {
            ours: self.id,
            kind: ConflictKind::Deleted { project: None },
            at: self.shared.drive.now(),
        };
        let mut ops = Vec::new();
        let mut first_number = name_conflicts;
        // After a failed attempt, the name of a folder may be the one that is taken.
        if let Some(path_ops) = self.revive_path_ops(node.parent)?
            && (path_ops.is_empty() || name_conflicts == 0)
        {
            ops.extend(path_ops);
        } else {
            node.parent = NodeId::ROOT;
            // The file is revived in the root, where this device's rules may hide its old name. In
            // that case, start with a numbered name.
            if self.shared.drive.tree().is_hidden(&node) {
                first_number = first_number.max(1);
            }
        }

        for number in first_number..=MAX_NUMBERED_NAMES {
            let mut to = (node.parent, name.clone());
            if number > 0 {
                let (folder, name) = git::copy_location(catalog, &to);
                to = (folder, numbered_name(&name, number)?);
            }
            if existing(catalog.lookup(to.0, &to.1))?.is_none() {
                ops.push(Op::Revive { node: self.id, to });
                ops.push(conflict.record_op());
                return Ok(ops);
            }
        }
        Err(Error::exists(format!(
            "cannot restore {name}: {MAX_NUMBERED_NAMES} copies already exist"
        )))
    }

    /// Freezes the changes so far. Follow this with `set_base` or `unfreeze`.
    fn snapshot(&self) -> Result<Snapshot> {
        let mut data = self.lock_all()?;
        self.flush_stream(&mut data)?;
        let layer = Arc::new(std::mem::take(&mut data.live));
        data.frozen = Some(layer.clone());
        data.min_size = data.size;
        data.live_changed_from = u64::MAX;
        let start = data.stream_start();
        let bytes = match &data.stream {
            Some(stream) => stream.slices(start, data.size).concat(),
            None => Vec::new(),
        };
        Ok(Snapshot {
            size: data.size,
            generation: data.generation,
            root: data.root.clone(),
            layer,
            base: data.base(),
            staged: data.staging.snapshot(),
            staged_cost: data.staged_cost,
            stream_tail: (start, bytes),
            mtime: self.live.lock().mtime(),
            lease: self.lease(&mut data),
        })
    }

    fn store_chunks(&self, snapshot: &Snapshot, remote: RemoteContent) -> Result<Manifest> {
        let io = SnapshotIo {
            file: self,
            snapshot,
            manifest: Manifest::default(),
            remote,
        };
        let mut rechunker = Rechunker::new(io);

        let (tail_at, tail) = &snapshot.stream_tail;
        let walked = walk(
            &[&snapshot.layer],
            &snapshot.base,
            0..*tail_at,
            &mut |fragment| {
                // With a boundary on each side, a chunk is reused without being read.
                let keep_as_is = remote != RemoteContent::Fetch && fragment.is_whole_chunk();
                let result = if keep_as_is {
                    rechunker
                        .force_boundary()
                        .and_then(|()| rechunker.add(fragment))
                        .and_then(|()| rechunker.force_boundary())
                } else {
                    rechunker.add(fragment)
                };
                match result {
                    Ok(()) => ControlFlow::Continue(()),
                    Err(error) => ControlFlow::Break(error),
                }
            },
        );
        if let ControlFlow::Break(error) = walked {
            return Err(error);
        }

        rechunker.add_bytes(tail)?;
        let manifest = rechunker.finish()?.manifest;
        if manifest.size_bytes() != snapshot.size {
            return Err(Error::corrupt(format!(
                "node {} lost bytes during chunking",
                self.id
            )));
        }
        Ok(manifest)
    }

    /// Stores the pages of a manifest and returns its root.
    fn store_manifest(&self, snapshot: &Snapshot, manifest: &Manifest) -> Result<ManifestRoot> {
        manifest.to_root(|id, page| {
            self.shared
                .drive
                .chunks()
                .put(&snapshot.lease, &id, page)
                .map(drop)
        })
    }

    /// Publishes a new version. Returns false if the file was removed.
    fn publish(
        &self,
        snapshot: &Snapshot,
        root: &ManifestRoot,
        durability: Durability,
    ) -> Result<bool> {
        let actor = self.commit_actor();
        let mut name_conflicts = 0;
        for _ in 0..MAX_PUBLISH_ATTEMPTS {
            if self.is_separate()? {
                let edit = ReplacedEdit {
                    base: &snapshot.root,
                    root,
                    mtime: snapshot.mtime,
                };
                self.publish_separately(&edit, durability)?;
                self.discard_autosave();
                return Ok(true);
            }

            let revival = self.revive_ops(name_conflicts)?;
            let is_revived = !revival.is_empty();
            let _publishing = self.publish_lock.lock();
            let deferred = self.live.lock().deferred().map(|attrs| Op::SetAttrs {
                node: self.id,
                attrs,
            });
            let content = Op::SetContent {
                node: self.id,
                root: root.clone(),
                mtime: self.mtime_to_commit(snapshot.mtime),
                interim: self.data.lock().interim(self.shared.drive.now()),
                base: Some(snapshot.root.clone()),
            };
            let mut ops = Vec::from_iter(self.preserve_ctime_op()?);
            ops.extend(revival);
            ops.extend(deferred);
            ops.push(content);
            ops.extend(self.remove_autosave_op());

            // Locks were checked when the file was opened for writing, and no lock can have been
            // acquired since then.
            let commits = self.shared.drive.commits();
            match commits.commit_unchecked(&actor, Vec::new(), ops, durability) {
                Ok(committed) => {
                    self.live.lock().mark_published();
                    *self.autosave_key.lock() = None;
                    if is_revived {
                        // Notify the kernel, which does not expect this name because no process
                        // created it.
                        self.shared.drive.subscribers().notify(&committed.changes);
                    }
                    return Ok(true);
                }
                // Another commit took the name first, or the rules hide the node that has it.
                Err(error) if error.kind() == ErrorKind::Exists && is_revived => {
                    name_conflicts += 1
                }
                // The file was removed after the initial check. If the server removed it, the next
                // attempt revives it. A local removal is final.
                Err(error) if error.kind() == ErrorKind::NotFound => {
                    if self.is_removed()? {
                        return Ok(false);
                    }
                }
                Err(error) => return Err(error),
            }
        }

        Err(Error::unavailable(format!(
            "node {}: its name keeps changing",
            self.id
        )))
    }

    /// Merges the frozen changes back into the uncommitted ones.
    fn unfreeze(&self) {
        let mut data = self.data.lock();
        data.stored_cost = 0;
        if let Some(frozen) = data.frozen.take() {
            data.live.underlay(&frozen);
        }
    }

    /// Makes the stored version the new base. Returns true if there are newer changes on top of it.
    fn set_base(&self, snapshot: &Snapshot, manifest: Manifest) -> bool {
        let manifest = Arc::new(manifest);
        let mut data = self.data.lock();
        let has_newer_changes = data.generation != snapshot.generation;
        // The file may have been truncated while the snapshot was being stored.
        data.limit = snapshot.size.min(data.min_size);
        data.set_manifest(manifest.clone().into());
        data.frozen = None;
        data.staged_since_recount = 0;
        data.obsolete_staged_bytes = 0;
        data.staged_cost = data.staged_cost.saturating_sub(snapshot.staged_cost);
        data.stored_cost = 0;

        if has_newer_changes {
            let size = data.size;
            data.hole_bytes = data.holes_in(0, size);
            self.reserve_commit_space(&data);
            return true;
        }

        let holes = manifest
            .extents()
            .iter()
            .filter(|extent| extent.id == ChunkId::HOLE);
        data.hole_bytes = holes.map(|extent| extent.len_bytes).sum();
        data.live = Layer::default();
        data.staging.clear();

        if let Some(stream) = &mut data.stream {
            stream.dirty = false;
            // Keep a short last chunk in memory, so that the next append need not read it again.
            let last = manifest.extents().last();
            let start = snapshot.size - last.map_or(0, |extent| extent.len_bytes);
            if start >= stream.start() && snapshot.size - start <= MAX_RETAINED_TAIL_BYTES {
                stream.trim(start);
            } else {
                data.stream = None;
            }
        }
        self.reserve_commit_space(&data);
        false
    }

    /// Rebases the file on the newly committed version.
    fn finish_commit(&self, snapshot: Snapshot, manifest: Manifest, root: ManifestRoot) {
        let changed_before_rebase = self.set_base(&snapshot, manifest);
        let mut data = self.data.lock();
        data.committed_generation = snapshot.generation;
        data.changed_from = data.live_changed_from;
        data.root = root;
        self.growth.set(data.growth_bytes(0));
        if data.is_clean() {
            data.lease = None;
            data.unpublished = None;
            data.changed_at = None;
        }
        // `set_base` released the lock on `data`, so another write may have arrived since.
        let has_newer_changes = changed_before_rebase || !data.is_clean();
        self.live
            .lock()
            .record_commit(data.size - data.hole_bytes, has_newer_changes);
        // Another frontend may already have published a newer version, so recheck the catalog on
        // the next access.
        self.stale.store(true, Ordering::Release);
    }
}

/// The stored changes of a file that could not be published.
pub(super) struct StoredChanges {
    pub(super) root: ManifestRoot,
    pub(super) mtime: Timestamp,
    /// Protects the chunks until a node refers to them.
    _lease: Arc<Lease>,
}
