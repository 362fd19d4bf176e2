//! The chunks of a copy from another project of the same server. No content is read or stored: the project
//! that gets the copy is recorded as one that possesses its chunks.

use crate::{Drive, FileUpload};
use larder_core::{ChunkId, Extent, Head, Node, NodeId, PageWalk, Result, stop};
use larder_store::chunks::POSSESSED_MAX;
use larder_store::{ChunkStore, Lease};

/// The chunks that a copy takes from another project.
pub(super) struct TakenChunks<'a> {
    from: &'a Drive,
    to: &'a dyn ChunkStore,
    /// Protects them until a commit refers to them.
    lease: Lease,
    /// The chunks that were not recorded yet, at most [`POSSESSED_MAX`].
    ids: Vec<ChunkId>,
    /// The file that they belong to, if devices hold contents of the source.
    of: NodeId,
}

impl<'a> TakenChunks<'a> {
    pub(super) fn new(from: &'a Drive, to: &'a dyn ChunkStore) -> Self {
        Self { from, to, lease: to.lease(), ids: Vec::new(), of: NodeId::ROOT }
    }

    /// Takes the chunks of a node's content, manifest pages included. The caller must have a snapshot pin of
    /// the source, so that none of them is purged.
    ///
    /// # Errors
    /// Returns errors of reading the pages, and of [`TakenChunks::record`].
    pub(super) fn add(&mut self, node: &Node) -> Result<()> {
        node.head().map_or(Ok(()), |head| self.add_content(node.id, head))
    }

    /// Does the same for a content that belongs to the node `of`.
    fn add_content(&mut self, of: NodeId, head: &Head) -> Result<()> {
        if self.from.held().any() {
            self.record()?;
            self.of = of;
        }
        let from = self.from;
        let read = |page: &ChunkId| from.contents().chunk_once(of, page).map(Some);
        PageWalk::default().visit(head, read, |extents, _| self.list(extents).map(|()| true))
    }

    /// Takes the chunks or pages of `extents`.
    fn list(&mut self, extents: &[Extent]) -> Result<()> {
        for extent in extents.iter().filter(|extent| !extent.id.is_hole()) {
            self.lease.hold(&extent.id);
            self.ids.push(extent.id);
            if self.ids.len() == POSSESSED_MAX {
                self.record()?;
            }
        }
        Ok(())
    }

    /// Records that the project of the copy possesses the chunks so far. A commit may refer to them after
    /// this call.
    ///
    /// # Errors
    /// Returns errors of [`larder_store::ChunkStore::possess`].
    pub(super) fn record(&mut self) -> Result<()> {
        if self.from.held().any() {
            self.store_held()?;
        }
        if !self.ids.is_empty() {
            self.to.possess(&self.ids)?;
            self.ids.clear();
        }
        Ok(())
    }

    /// Stores the chunks that the project of the source does not possess itself: devices hold them. No other
    /// project gets a chunk because of a content that only lists it.
    fn store_held(&mut self) -> Result<()> {
        for id in self.from.chunks().missing(&self.ids)? {
            stop::check()?;
            let body = self.from.contents().chunk_once(self.of, &id)?;
            self.to.put(&self.lease, &id, &body)?;
            self.ids.retain(|other| *other != id);
        }
        Ok(())
    }

    /// Ends the protection of the chunks so far, because a commit refers to them.
    pub(super) fn release(&mut self) {
        self.lease = self.to.lease();
    }
}

impl FileUpload {
    /// Does the same as [`FileUpload::append`] for content that a record in the project of `from` keeps. The
    /// caller must check afterwards that the record still exists.
    ///
    /// # Errors
    /// Errors of [`FileUpload::append`] and of [`larder_store::ChunkStore::possess`].
    pub fn append_from(&mut self, from: &Drive, content: &Head) -> Result<()> {
        let to = self.drive().clone();
        // Protects the chunks until the upload does.
        let mut taken = TakenChunks::new(from, to.chunks());
        if !from.is_same_project(&to) {
            taken.add_content(NodeId::ROOT, content)?;
            taken.record()?;
        }
        self.append(content)
    }
}
