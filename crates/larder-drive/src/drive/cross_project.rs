//! Shares chunks when copying between projects on the same server. Instead of copying the data, the
//! destination project is recorded as possessing the chunks.

use crate::{Drive, FileUpload};
use larder_core::{ChunkId, Extent, ManifestRoot, Node, NodeId, PageWalk, Result, stop};
use larder_store::chunks::MAX_POSSESS_CHUNKS;
use larder_store::{ChunkStore, Lease};

/// The chunks of another project that a copy references.
pub(crate) struct SharedChunks<'a> {
    from: &'a Drive,
    to: &'a dyn ChunkStore,
    /// Protects the chunks from garbage collection until a commit references them.
    lease: Lease,
    /// Chunks whose possession has not been recorded yet, at most [`MAX_POSSESS_CHUNKS`].
    pending_ids: Vec<ChunkId>,
    /// The file that `pending_ids` belong to. Only tracked if the source has device-hosted content.
    file: NodeId,
}

impl<'a> SharedChunks<'a> {
    pub(crate) fn new(from: &'a Drive, to: &'a dyn ChunkStore) -> Self {
        Self {
            from,
            to,
            lease: to.lease(),
            pending_ids: Vec::new(),
            file: NodeId::ROOT,
        }
    }

    /// Adds the chunks and manifest pages of a node's content. The caller must hold a snapshot pin
    /// on the source, so that none of them is purged.
    ///
    /// # Errors
    /// Errors from reading the pages and from [`SharedChunks::record_possession`].
    pub(crate) fn add(&mut self, node: &Node) -> Result<()> {
        match node.manifest_root() {
            Some(root) => self.add_content(node.id, root),
            None => Ok(()),
        }
    }

    /// Like `add`, for the content under `root`, which belongs to node `file`.
    fn add_content(&mut self, file: NodeId, root: &ManifestRoot) -> Result<()> {
        // Device-hosted chunks are fetched by file, so a batch must not mix files.
        if self.from.hosted().is_enabled() {
            self.record_possession()?;
            self.file = file;
        }
        let from = self.from;
        let read = |page: &ChunkId| from.contents().chunk_uncached(file, page).map(Some);
        PageWalk::default().visit(root, read, |extents, _| {
            self.add_extents(extents)?;
            let should_continue = true;
            Ok(should_continue)
        })
    }

    /// Leases the chunks or pages of `extents`, and adds them to the batch whose possession is
    /// recorded next.
    fn add_extents(&mut self, extents: &[Extent]) -> Result<()> {
        for extent in extents.iter().filter(|extent| !extent.id.is_hole()) {
            self.lease.protect(&extent.id);
            self.pending_ids.push(extent.id);
            if self.pending_ids.len() == MAX_POSSESS_CHUNKS {
                self.record_possession()?;
            }
        }
        Ok(())
    }

    /// Records that the destination project possesses the chunks added so far. Commits may
    /// reference them after this call.
    ///
    /// # Errors
    /// Errors from [`larder_store::ChunkStore::possess`].
    pub(crate) fn record_possession(&mut self) -> Result<()> {
        if self.from.hosted().is_enabled() {
            self.store_hosted_chunks()?;
        }
        if !self.pending_ids.is_empty() {
            self.to.possess(&self.pending_ids)?;
            self.pending_ids.clear();
        }
        Ok(())
    }

    /// Fetches and stores the device-hosted chunks that the source project does not itself possess.
    /// Merely listing a chunk in a manifest must not grant another project access to it.
    fn store_hosted_chunks(&mut self) -> Result<()> {
        for id in self.from.chunks().missing(&self.pending_ids)? {
            stop::check()?;
            let body = self.from.contents().chunk_uncached(self.file, &id)?;
            self.to.put(&self.lease, &id, &body)?;
            self.pending_ids.retain(|other| *other != id);
        }
        Ok(())
    }

    /// Releases the lease on the chunks added so far. Call this after a commit has referenced them.
    pub(crate) fn release(&mut self) {
        self.lease = self.to.lease();
    }
}

impl FileUpload {
    /// Like [`FileUpload::append`], for content in the project of `from`. A catalog record in that
    /// project must protect the content from garbage collection throughout the call, so the caller
    /// must check afterward that the record still exists.
    ///
    /// # Errors
    /// Errors from [`FileUpload::append`] and [`larder_store::ChunkStore::possess`].
    pub fn append_from(&mut self, from: &Drive, content: &ManifestRoot) -> Result<()> {
        let to = self.drive().clone();
        // Protects the chunks until the upload has leased them itself.
        let mut shared = SharedChunks::new(from, to.chunks());
        if !from.is_same_project(&to) {
            // The content belongs to no file, so the root folder serves as a placeholder.
            shared.add_content(NodeId::ROOT, content)?;
            shared.record_possession()?;
        }
        self.append(content)
    }
}
