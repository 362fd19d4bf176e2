//! Both sides of focused sync: fetching a requested file's missing chunks from peers, and finding
//! the chunks that a peer is missing. The peer protocol calls these chunks *slices*.
//!
//! A focused sync is an ordinary planner call, so priorities, deadlines, pauses and progress work
//! as for any other fetch. It is best effort. Chunks that it does not deliver are then requested by
//! id.
//!
//! Focused sync is used only when few chunks are missing. A peer responds with everything that it
//! has, so several peers cannot share the work as they do for requests by id.

use super::residency::{ScanResult, local_page};
use super::scheduler::Call;
use super::{FetchState, Fetcher};
use larder_core::{ChunkId, ManifestRoot, PageWalk, Result};
use larder_device_proto::{
    ChunkCallback, MAX_FETCH_CHUNKS, Origin, SliceCipher, SliceRequest, WantedSlices,
};
use larder_policy::peers::BloomFilter;
use std::collections::HashSet;

impl Fetcher {
    /// Returns the chunks of a file that are not in the Bloom filters of `request`, and the
    /// `SliceCipher` that encrypts them. Returns `None` if the request is invalid or the local file
    /// has different content. Does not contact the server.
    pub fn slices_for(&self, request: &SliceRequest<'_>) -> Option<(SliceCipher, Vec<ChunkId>)> {
        let shared = &*self.shared;
        let filter = BloomFilter::from_bytes(request.filters)?;
        // The server may never have seen a draft or deleted file, and responding would let a peer
        // confirm a guess of its content.
        let node = shared
            .catalog
            .node(request.node)
            .ok()
            .filter(|node| !node.draft && node.nlink > 0)?;
        let root = node.manifest_root()?;
        let cipher = SliceCipher::new(root);
        if cipher.id() != request.file_id {
            return None;
        }

        let mut slices = shared.known_slices(root).ok()?;
        slices.retain(|id| !filter.may_contain(id));
        slices.truncate(request.count);
        Some((cipher, slices))
    }
}

impl FetchState {
    /// Returns the client that fetches chunks from peers on the local network, if any peers are
    /// known. Never blocks.
    fn peers(&self) -> Option<&dyn Origin> {
        self.server.as_deref().filter(|server| server.has_peers())
    }

    /// Returns true if a requested file's missing chunks should be fetched from peers in a single
    /// call. If more than [`MAX_FETCH_CHUNKS`] chunks are missing, it is better to spread them over
    /// several sources.
    pub(super) fn should_use_focused_sync(&self, scan: &ScanResult) -> bool {
        let fits = scan.missing.len() <= MAX_FETCH_CHUNKS
            && scan.total.chunks <= BloomFilter::MAX_CHUNKS as u64;
        fits && !scan.are_pages && self.peers().is_some()
    }

    /// Runs a focused sync for the `missing` chunks.
    pub(super) fn fetch_slices(
        &self,
        call: &Call,
        missing: &[ChunkId],
        on_chunk: ChunkCallback<'_>,
    ) -> Result<()> {
        let node = self.catalog.node(call.file)?;
        let (Some(root), Some(peers)) = (node.manifest_root(), self.peers()) else {
            return Ok(());
        };
        let all_slices = &self.known_slices(root)?;
        let wanted = WantedSlices {
            node: call.file,
            manifest_root: root,
            all_slices,
            missing,
            random: self.random,
            cancel: &call.cancel,
        };
        peers.slices(&wanted, on_chunk)
    }

    /// Returns the distinct chunks listed in the locally available manifest pages, stopping once
    /// the Bloom filter's capacity is reached.
    fn known_slices(&self, root: &ManifestRoot) -> Result<Vec<ChunkId>> {
        let mut seen = HashSet::new();
        let mut slices = Vec::new();
        PageWalk::default().visit(
            root,
            |page| local_page(&*self.chunks, page),
            |extents, levels| {
                let is_leaf = levels == 0;
                if is_leaf {
                    for extent in extents.iter().filter(|extent| !extent.id.is_hole()) {
                        if seen.insert(extent.id) {
                            slices.push(extent.id);
                        }
                    }
                }
                Ok(slices.len() < BloomFilter::MAX_CHUNKS)
            },
        )?;
        Ok(slices)
    }
}
