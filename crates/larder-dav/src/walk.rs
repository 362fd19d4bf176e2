//! Lists folders recursively, a page at a time. Memory use does not depend on their size or depth.

use crate::path::{FinalSymlink, Resolved, Tree, is_shown};
use crate::steps::LookupBudget;
use larder_core::{Name, Node, NodeId, NodeKind, Result, percent, stop};
use larder_drive::Drive;
use std::sync::Arc;

/// The buffer of a batch of a listing, in bytes.
pub(crate) const BATCH_ROOM_BYTES: usize = 128 << 10;
/// The size at which a batch ends, in bytes. A batch can exceed it by one write: a property, or the href of
/// the deepest node. Nearly all of them fit into the rest of the buffer, so that it need not grow.
pub(crate) const BATCH_BYTES: usize = BATCH_ROOM_BYTES - (4 << 10);
/// The most entries read for one batch, including those hidden from clients.
pub(crate) const ENTRIES_PER_BATCH_MAX: usize = 1000;
/// Entries in one page.
const PAGE: usize = 256;
/// Entries in a page that is read again after [`Open::drop_unread`] dropped it.
const SHORT_PAGE: usize = 32;
/// The most open folders, counted from the innermost, that keep their unread entries in memory.
const PAGES_KEPT: usize = 8;

/// Lists a folder, or everything below it, in name order. Each folder precedes its entries.
pub(crate) struct Walk {
    drive: Arc<Drive>,
    /// The folder above which no symlink leads.
    root: NodeId,
    recursive: bool,
    shows_linked_folders: bool,
    /// The encoded href of the current folder, with a slash at the end. The hrefs of the folders above are
    /// its prefixes.
    href: Vec<u8>,
    /// The folders being listed, innermost last.
    open: Vec<Open>,
    /// The folder to enter next.
    next: Option<(NodeId, Name)>,
}

struct Open {
    folder: NodeId,
    /// The length of this folder's part of the href.
    href_len: usize,
    after: Option<Name>,
    /// Entries that were read and not yet returned, in reverse order.
    page: Vec<larder_store::DirEntry>,
    page_max: usize,
    /// The subfolder that is being listed.
    inside: Option<Name>,
    ended: bool,
}

/// The result of one step.
pub(crate) enum WalkStep {
    /// An entry as clients see it: a symlink is replaced by its target.
    Entry(Name, Node),
    /// An entry that is hidden from clients.
    Hidden,
    /// The end of the listing.
    End,
}

impl Open {
    fn new(folder: NodeId, href_len: usize) -> Self {
        Self { folder, href_len, after: None, page: Vec::new(), page_max: PAGE, inside: None, ended: false }
    }

    /// Drops the unread entries. They are read again when the walk returns to this folder.
    fn drop_unread(&mut self) {
        if let (Some(inside), false) = (self.inside.take(), self.page.is_empty()) {
            (self.after, self.page, self.ended) = (Some(inside), Vec::new(), false);
            self.page_max = SHORT_PAGE;
        }
    }
}

impl Walk {
    /// Creates a walk of `folder`. `href` is its encoded href with a slash at the end. `recursive` includes
    /// all folders below.
    pub fn new(drive: Arc<Drive>, folder: NodeId, href: Vec<u8>, recursive: bool) -> Self {
        let open = vec![Open::new(folder, href.len())];
        Self { drive, root: NodeId::ROOT, recursive, shows_linked_folders: true, href, open, next: None }
    }

    /// Returns this walk without symlinks to folders. A client that lists each folder by itself would never
    /// end if one of them leads to a folder above.
    pub fn without_linked_folders(self) -> Self {
        Self { shows_linked_folders: false, ..self }
    }

    /// Returns this walk with symlinks that lead nowhere outside of the folder `root`.
    pub fn below(self, root: NodeId) -> Self {
        Self { root, ..self }
    }

    /// Returns the encoded href of the folder that contains the last entry, with a slash at the end.
    pub fn href(&self) -> &[u8] {
        &self.href
    }

    /// Returns the next entry.
    ///
    /// # Errors
    /// `Unavailable` if the request was cancelled; errors from the catalog.
    pub fn step(&mut self) -> Result<WalkStep> {
        stop::check()?;
        if let Some((folder, name)) = self.next.take() {
            self.enter(folder, name);
        }
        loop {
            let Some(open) = self.open.last_mut() else { return Ok(WalkStep::End) };
            if let Some(larder_store::DirEntry { name, node }) = open.page.pop() {
                // Links are listed but not entered: a link to a parent folder would never end.
                if node.is_folder() && self.recursive {
                    self.next = Some((node.id, name.clone()));
                }
                let folder = open.folder;
                return Ok(self
                    .shown(folder, &name, node)?
                    .map_or(WalkStep::Hidden, |node| WalkStep::Entry(name, node)));
            }
            if open.ended {
                self.open.pop();
                self.href.truncate(self.open.last().map_or(0, |open| open.href_len));
                continue;
            }
            open.page = self.drive.tree().list(open.folder, open.after.as_ref(), open.page_max)?;
            open.ended = open.page.is_empty();
            open.after = open.page.last().map(|listed| listed.name.clone());
            open.page.reverse();
        }
    }

    fn enter(&mut self, folder: NodeId, name: Name) {
        percent::encode(name.as_bytes(), &mut self.href);
        self.href.push(b'/');
        if let Some(above) = self.open.last_mut() {
            above.inside = Some(name);
        }
        if let Some(far) = self.open.len().checked_sub(PAGES_KEPT) {
            self.open[far].drop_unread();
        }
        self.open.push(Open::new(folder, self.href.len()));
    }

    fn shown(&self, folder: NodeId, name: &Name, node: Node) -> Result<Option<Node>> {
        if node.kind != NodeKind::Symlink {
            return Ok(is_shown(node.kind).then_some(node));
        }
        // Each link has its own lookup budget, because a listing may contain any number of links.
        let tree = Tree { drive: &self.drive, root: self.root, steps: &LookupBudget::default() };
        Ok(match tree.walk(folder, std::slice::from_ref(name), FinalSymlink::Follow) {
            Ok(Resolved::Known(found)) if is_shown(found.node.kind) => {
                Some(found.node).filter(|node| self.shows_linked_folders || !node.is_folder())
            }
            _ => None,
        })
    }
}
