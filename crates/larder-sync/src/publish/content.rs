//! Reads chunks of published files on request. Every chunk is verified, because the file may have
//! changed since it was published. If it has, the next scan rereads the file.
//!
//! No shared lock is held during disk I/O, so that a slow file does not delay the others.

use super::PublishState;
use super::records::item_by_node;
use larder_core::{ChunkId, LazyManifest, ManifestEntry, ManifestRoot, NodeId, Result};
use larder_drive::KeyedLocks;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::sync::{Arc, OnceLock};

/// Maximum number of files whose chunk lists are cached.
const MAX_OPEN_FILES: usize = 64;
/// Maximum total number of cached chunks, unless they belong to a single file. This takes about
/// 200 MB and covers 1 TB.
const MAX_CACHED_CHUNKS: usize = 4 << 20;

/// Finds chunks in local files.
#[derive(Default)]
pub(super) struct ChunkFinder {
    /// The most recently used files, newest last.
    open_files: Mutex<VecDeque<Arc<OpenFile>>>,
    /// Keeps concurrent readers of a file from each building its chunk list.
    list_locks: KeyedLocks,
}

struct OpenFile {
    node: NodeId,
    manifest_root: ManifestRoot,
    /// Set by the first read, except in a folder that is shown in place.
    file: OnceLock<Arc<File>>,
    /// The id, offset and length of each chunk, sorted by id.
    chunks: Vec<(ChunkId, u64, u32)>,
}

impl OpenFile {
    /// Returns the local file, or `None` if it is no longer published.
    fn handle(&self, shared: &PublishState) -> Result<Option<Arc<File>>> {
        if let Some(handle) = self.file.get() {
            return Ok(Some(handle.clone()));
        }
        let Some(path) = shared.path_of(self.node)? else {
            return Ok(None);
        };

        let handle = Arc::new(shared.open_tree()?.open_file(&path)?);
        // A server keeps no files open, so that their disk can be unmounted.
        if !shared.is_in_place() {
            self.file.get_or_init(|| handle.clone());
        }
        Ok(Some(handle))
    }
}

impl ChunkFinder {
    /// Appends a chunk of a published file to `buffer`, or nothing if the file no longer contains
    /// the chunk.
    pub(super) fn find(
        &self,
        shared: &PublishState,
        node: NodeId,
        id: &ChunkId,
        buffer: &mut Vec<u8>,
    ) {
        if let Err(error) = self.try_find(shared, node, id, buffer) {
            tracing::debug!(%node, %error, "published file cannot be read");
        }
    }

    fn try_find(
        &self,
        shared: &PublishState,
        node: NodeId,
        id: &ChunkId,
        buffer: &mut Vec<u8>,
    ) -> Result<()> {
        let Some(file) = self.file(shared, node)? else {
            return Ok(());
        };
        let Ok(index) = file.chunks.binary_search_by_key(id, |(id, ..)| *id) else {
            return Ok(());
        };
        let (_, offset, length) = file.chunks[index];
        let Some(handle) = file.handle(shared)? else {
            return Ok(());
        };

        let start = buffer.len();
        buffer.resize(start + length as usize, 0);
        let read = handle.read_exact_at(&mut buffer[start..], offset);
        if read.is_ok() && ChunkId::from_body(&buffer[start..]) == *id {
            return Ok(());
        }

        buffer.truncate(start);
        self.open_files.lock().retain(|file| file.node != node);
        // Force the next scan to reread the file, even if two changes were too close together to
        // alter its timestamp.
        shared.stale_files.lock().insert(node);
        if let Some(path) = shared.path_of(node)? {
            let local_path = shared.local_path(&path);
            let folder = local_path.parent().unwrap_or(&shared.settings.dir);
            shared.changes.mark_changed(folder);
        }
        Ok(())
    }

    /// Returns the cache entry for `node`, which has the chunk list of the published content.
    fn file(&self, shared: &PublishState, node: NodeId) -> Result<Option<Arc<OpenFile>>> {
        let drive = &shared.deps.drive;
        let Some((_, item)) = item_by_node(drive.catalog(), node)? else {
            return Ok(None);
        };
        let manifest_root = item.manifest_root;

        let _lock = self.list_locks.lock(&node.to_string())?;
        if let Some(file) = self.cached(node, &manifest_root) {
            return Ok(Some(file));
        }

        let mut manifest = LazyManifest::new(&manifest_root)?;
        // Each call expands one level of pages.
        for _ in 0..manifest_root.depth {
            manifest.expand_pages(&(0..manifest_root.size_bytes), |page| {
                drive.contents().chunk_uncached(node, page).map(Some)
            })?;
        }
        let extents = manifest
            .locate(0)
            .map(ManifestEntry::located)
            .filter(|at| !at.extent.id.is_hole());
        let mut chunks: Vec<(ChunkId, u64, u32)> = extents
            .map(|at| (at.extent.id, at.start, at.extent.len_bytes as u32))
            .collect();
        chunks.sort_unstable();

        let file = Arc::new(OpenFile {
            node,
            manifest_root,
            file: OnceLock::new(),
            chunks,
        });
        self.insert(file.clone());
        Ok(Some(file))
    }

    /// Returns the cache entry for this content of `node`, and marks it as the most recently used.
    fn cached(&self, node: NodeId, manifest_root: &ManifestRoot) -> Option<Arc<OpenFile>> {
        let mut open_files = self.open_files.lock();
        let position = open_files
            .iter()
            .position(|file| file.node == node && file.manifest_root == *manifest_root)?;

        let file = open_files.remove(position)?;
        open_files.push_back(file.clone());
        Some(file)
    }

    /// Adds a cache entry, and evicts the least recently used entries to make room for it.
    fn insert(&self, file: Arc<OpenFile>) {
        let mut open_files = self.open_files.lock();
        let mut cached: usize = open_files.iter().map(|file| file.chunks.len()).sum();
        cached += file.chunks.len();

        while open_files.len() >= MAX_OPEN_FILES || cached > MAX_CACHED_CHUNKS {
            let Some(oldest) = open_files.pop_front() else {
                break;
            };
            cached -= oldest.chunks.len();
        }
        open_files.push_back(file);
    }
}
