//! Finds the chunks of published files that others request. Each chunk is verified, because its file may have
//! changed since it was published. In that case, the next scan reads the file again.

use super::PublishState;
use super::records::item_of;
use crate::folder::tree::LocalTree;
use larder_core::{ChunkId, Head, LazyManifest, ManifestEntry, NodeId, Result};
use std::collections::VecDeque;
use std::fs::File;
use std::os::unix::fs::FileExt;

/// The most files whose chunks are known at a time.
const OPEN_MAX: usize = 64;
/// The most chunks of all these files, if there are several: about 200 MB, for 1 TB.
const KNOWN_MAX: usize = 4 << 20;

/// Finds chunks in local files.
#[derive(Default)]
pub(super) struct ChunkFinder {
    /// The files that were read last, the newest at the end.
    open: VecDeque<OpenFile>,
}

struct OpenFile {
    node: NodeId,
    head: Head,
    file: File,
    /// The chunks in the order of their ids, each with its place in the file.
    chunks: Vec<(ChunkId, u64, u32)>,
}

impl ChunkFinder {
    /// Appends a chunk of a published file to `into`, or nothing if the file does not have it any more.
    pub(super) fn find(&mut self, shared: &PublishState, node: NodeId, id: &ChunkId, into: &mut Vec<u8>) {
        if let Err(error) = self.try_find(shared, node, id, into) {
            tracing::debug!(%node, %error, "published file cannot be read");
        }
    }

    fn try_find(
        &mut self,
        shared: &PublishState,
        node: NodeId,
        id: &ChunkId,
        into: &mut Vec<u8>,
    ) -> Result<()> {
        let Some(file) = self.file(shared, node)? else { return Ok(()) };
        let Ok(at) = file.chunks.binary_search_by_key(id, |(id, ..)| *id) else { return Ok(()) };
        let (_, offset, length) = file.chunks[at];
        let start = into.len();
        into.resize(start + length as usize, 0);
        let is_read = file.file.read_exact_at(&mut into[start..], offset).is_ok();
        if is_read && ChunkId::from_body(&into[start..]) == *id {
            return Ok(());
        }
        into.truncate(start);
        self.open.retain(|file| file.node != node);
        // The next scan reads the file again, even if two changes were too close for another time.
        shared.changed.lock().insert(node);
        if let Some(path) = shared.path_of(node)? {
            shared.changes.note(shared.local(&path).parent().unwrap_or(&shared.settings.dir));
        }
        Ok(())
    }

    /// Returns the file that became `node`, opened with the chunks of the content that was published.
    fn file(&mut self, shared: &PublishState, node: NodeId) -> Result<Option<&OpenFile>> {
        let drive = &shared.parts.drive;
        let Some((_, item)) = item_of(drive.catalog(), node)? else { return Ok(None) };
        let head = item.head;
        if let Some(at) = self.open.iter().position(|file| file.node == node && file.head == head)
            && let Some(file) = self.open.remove(at)
        {
            self.open.push_back(file);
            return Ok(self.open.back());
        }
        let Some(path) = shared.path_of(node)? else { return Ok(None) };
        let file = LocalTree::open(&shared.settings.dir)?.file(&path)?;
        let mut manifest = LazyManifest::new(&head)?;
        for _ in 0..head.depth {
            manifest.expand_pages(&(0..head.size_bytes), |page| {
                drive.contents().chunk_once(node, page).map(Some)
            })?;
        }
        let listed = manifest.locate(0).map(ManifestEntry::located).filter(|at| !at.extent.id.is_hole());
        let mut chunks: Vec<(ChunkId, u64, u32)> =
            listed.map(|at| (at.extent.id, at.start, at.extent.len_bytes as u32)).collect();
        chunks.sort_unstable();
        let mut known = chunks.len() + self.open.iter().map(|file| file.chunks.len()).sum::<usize>();
        while self.open.len() >= OPEN_MAX || known > KNOWN_MAX {
            let Some(oldest) = self.open.pop_front() else { break };
            known -= oldest.chunks.len();
        }
        self.open.push_back(OpenFile { node, head, file, chunks });
        Ok(self.open.back())
    }
}
