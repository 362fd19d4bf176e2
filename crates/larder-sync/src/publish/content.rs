//! Reads chunks of published files on request. Every chunk is verified, because the file may have
//! changed since it was published. If it has, the next scan rereads the file.

use super::PublishState;
use super::records::item_by_node;
use larder_core::{ChunkId, LazyManifest, ManifestEntry, ManifestRoot, NodeId, Result};
use std::collections::VecDeque;
use std::fs::File;
use std::os::unix::fs::FileExt;

/// Maximum number of files whose chunk lists are cached.
const MAX_OPEN_FILES: usize = 64;
/// Maximum total number of cached chunks, unless they belong to a single file. This takes about
/// 200 MB and covers 1 TB.
const MAX_CACHED_CHUNKS: usize = 4 << 20;

/// Finds chunks in local files.
#[derive(Default)]
pub(super) struct ChunkFinder {
    /// The most recently used files, newest last.
    open_files: VecDeque<OpenFile>,
}

struct OpenFile {
    node: NodeId,
    manifest_root: ManifestRoot,
    /// `None` before the first read, and after [`ChunkFinder::close_files`].
    file: Option<File>,
    /// The id, offset and length of each chunk, sorted by id.
    chunks: Vec<(ChunkId, u64, u32)>,
}

impl ChunkFinder {
    /// Appends a chunk of a published file to `buffer`, or nothing if the file no longer contains
    /// the chunk.
    pub(super) fn find(
        &mut self,
        shared: &PublishState,
        node: NodeId,
        id: &ChunkId,
        buffer: &mut Vec<u8>,
    ) {
        if let Err(error) = self.try_find(shared, node, id, buffer) {
            tracing::debug!(%node, %error, "published file cannot be read");
        }
    }

    /// Closes all files, so that their disk can be unmounted. Their chunk lists stay cached.
    pub(super) fn close_files(&mut self) {
        for open_file in &mut self.open_files {
            open_file.file = None;
        }
    }

    fn try_find(
        &mut self,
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

        let handle = match &mut file.file {
            Some(handle) => handle,
            None => {
                let Some(path) = shared.path_of(node)? else {
                    return Ok(());
                };
                file.file.insert(shared.open_tree()?.open_file(&path)?)
            }
        };

        let start = buffer.len();
        buffer.resize(start + length as usize, 0);
        let read = handle.read_exact_at(&mut buffer[start..], offset);
        if read.is_ok() && ChunkId::from_body(&buffer[start..]) == *id {
            return Ok(());
        }

        buffer.truncate(start);
        self.open_files.retain(|file| file.node != node);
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
    fn file(&mut self, shared: &PublishState, node: NodeId) -> Result<Option<&mut OpenFile>> {
        let drive = &shared.deps.drive;
        let Some((_, item)) = item_by_node(drive.catalog(), node)? else {
            return Ok(None);
        };
        let manifest_root = item.manifest_root;

        let position = self
            .open_files
            .iter()
            .position(|file| file.node == node && file.manifest_root == manifest_root);
        if let Some(at) = position
            && let Some(file) = self.open_files.remove(at)
        {
            self.open_files.push_back(file);
            return Ok(self.open_files.back_mut());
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

        let mut cached: usize = self.open_files.iter().map(|file| file.chunks.len()).sum();
        cached += chunks.len();
        while self.open_files.len() >= MAX_OPEN_FILES || cached > MAX_CACHED_CHUNKS {
            let Some(oldest) = self.open_files.pop_front() else {
                break;
            };
            cached -= oldest.chunks.len();
        }

        self.open_files.push_back(OpenFile {
            node,
            manifest_root,
            file: None,
            chunks,
        });
        Ok(self.open_files.back_mut())
    }
}
