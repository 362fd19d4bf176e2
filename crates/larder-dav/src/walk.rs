//! Lists folders recursively, a page at a time. Memory use does not depend on their size or depth.

use crate::lookup_budget::LookupBudget;
use crate::path::{FinalSymlink, Resolved, Tree, is_visible};
use larder_core::{Name, Node, NodeId, NodeKind, Result, percent, stop};
use larder_drive::{Drive, ListStart, SortOrder};
use larder_store::DirEntry;
use std::collections::VecDeque;
use std::sync::Arc;

/// The buffer capacity for one batch of a listing, in bytes.
pub(crate) const BATCH_CAPACITY_BYTES: usize = 128 << 10;
/// The size at which a batch is complete, in bytes. A batch can overshoot by one write, such as a
/// property or the href of a very deep node. Nearly all writes fit in the remaining capacity, so
/// the buffer rarely has to grow.
pub(crate) const BATCH_BYTES: usize = BATCH_CAPACITY_BYTES - (4 << 10);
/// The maximum number of entries read for one batch, including entries hidden from clients.
pub(crate) const MAX_ENTRIES_PER_BATCH: usize = 1000;
/// Entries in one page.
const PAGE_SIZE: usize = 256;
/// Entries in a page that is read again after [`OpenFolder::drop_unread`] dropped it.
const SHORT_PAGE_SIZE: usize = 32;
/// How many of the innermost open folders keep their unread entries in memory.
const MAX_CACHED_PAGES: usize = 8;

/// Lists a folder, or everything below it, in name order. Each folder precedes its entries.
pub(crate) struct Walk {
    drive: Arc<Drive>,
    /// The folder that symlinks cannot escape from.
    root: NodeId,
    recursive: bool,
    shows_linked_folders: bool,
    order: Option<SortOrder>,
    /// The encoded href of the current folder, with a slash at the end. The hrefs of the folders
    /// above are its prefixes.
    href: Vec<u8>,
    /// The folders being listed, innermost last.
    open: Vec<OpenFolder>,
    /// The folder to enter next.
    next_folder: Option<(NodeId, Name)>,
}

struct OpenFolder {
    folder: NodeId,
    /// The length of this folder's href, which is a prefix of the walk's current href.
    href_len: usize,
    /// The name after which the next page starts.
    after: Option<Name>,
    /// Takes the place of `after` in a [sorted](Walk::sorted) walk.
    cursor: Option<Vec<u8>>,
    /// Entries that were read and not yet returned.
    page: VecDeque<DirEntry>,
    page_size: usize,
    /// The subfolder that is being listed.
    current_child: Option<Name>,
    is_exhausted: bool,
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

impl OpenFolder {
    fn new(folder: NodeId, href_len: usize) -> Self {
        Self {
            folder,
            href_len,
            after: None,
            cursor: None,
            page: VecDeque::new(),
            page_size: PAGE_SIZE,
            current_child: None,
            is_exhausted: false,
        }
    }

    /// Drops the rest of the page to save memory. When the walk returns to this folder, it reads
    /// those entries again, starting after the subfolder that it has just listed.
    fn drop_unread(&mut self) {
        let current_child = self.current_child.take();
        if current_child.is_some() && !self.page.is_empty() {
            self.after = current_child;
            self.page = VecDeque::new();
            self.is_exhausted = false;
            self.page_size = SHORT_PAGE_SIZE;
        }
    }
}

impl Walk {
    /// Creates a walk of `folder`. `href` is its encoded href with a slash at the end. If
    /// `recursive` is true, the walk also descends into all subfolders.
    pub fn new(drive: Arc<Drive>, folder: NodeId, href: Vec<u8>, recursive: bool) -> Self {
        let open = vec![OpenFolder::new(folder, href.len())];
        Self {
            drive,
            root: NodeId::ROOT,
            recursive,
            shows_linked_folders: true,
            order: None,
            href,
            open,
            next_folder: None,
        }
    }

    /// Omits symlinks to folders. A client that lists one folder at a time would loop forever if
    /// such a link pointed to an ancestor.
    pub fn without_linked_folders(self) -> Self {
        Self {
            shows_linked_folders: false,
            ..self
        }
    }

    /// Lists the folder as the web app does: in `order`, with folders first, and without Finder's
    /// metadata files. Does not descend into subfolders, and works only on a server.
    pub fn sorted(self, order: SortOrder) -> Self {
        Self {
            order: Some(order),
            recursive: false,
            ..self
        }
    }

    /// Confines symlinks to the folder `root`.
    pub fn confined_to(self, root: NodeId) -> Self {
        Self { root, ..self }
    }

    /// Returns the encoded href of the folder that contains the last entry, with a slash at the
    /// end.
    pub fn href(&self) -> &[u8] {
        &self.href
    }

    /// Returns the next entry.
    ///
    /// # Errors
    /// `Unavailable` if the request was canceled; errors from the catalog.
    pub fn step(&mut self) -> Result<WalkStep> {
        stop::check()?;
        if let Some((folder, name)) = self.next_folder.take() {
            self.enter(folder, name);
        }

        loop {
            let Some(open) = self.open.last_mut() else {
                return Ok(WalkStep::End);
            };
            if let Some(DirEntry { name, node }) = open.page.pop_front() {
                // Symlinks are listed but not entered, because a link to an ancestor would loop
                // forever.
                if node.is_folder() && self.recursive {
                    self.next_folder = Some((node.id, name.clone()));
                }
                let folder = open.folder;
                return Ok(match self.visible_node(folder, &name, node)? {
                    Some(node) => WalkStep::Entry(name, node),
                    None => WalkStep::Hidden,
                });
            }

            if open.is_exhausted {
                self.open.pop();
                self.href
                    .truncate(self.open.last().map_or(0, |open| open.href_len));
                continue;
            }

            if let Some(order) = self.order {
                let start = open
                    .cursor
                    .as_deref()
                    .map_or(ListStart::First, ListStart::After);
                let page = self
                    .drive
                    .listing()
                    .page(open.folder, order, start, open.page_size)?;
                open.is_exhausted = page.next.is_none();
                open.page = page.items.into();
                open.cursor = page.next;
                continue;
            }

            open.page = self
                .drive
                .tree()
                .list(open.folder, open.after.as_ref(), open.page_size)?
                .into();
            open.is_exhausted = open.page.is_empty();
            open.after = open.page.back().map(|listed| listed.name.clone());
        }
    }

    fn enter(&mut self, folder: NodeId, name: Name) {
        percent::encode(name.as_bytes(), &mut self.href);
        self.href.push(b'/');
        if let Some(parent) = self.open.last_mut() {
            parent.current_child = Some(name);
        }
        if let Some(evicted_depth) = self.open.len().checked_sub(MAX_CACHED_PAGES) {
            self.open[evicted_depth].drop_unread();
        }
        self.open.push(OpenFolder::new(folder, self.href.len()));
    }

    fn visible_node(&self, folder: NodeId, name: &Name, node: Node) -> Result<Option<Node>> {
        if node.kind != NodeKind::Symlink {
            return Ok(is_visible(node.kind).then_some(node));
        }
        // Each link has its own lookup budget, because a listing may contain any number of links.
        let tree = Tree {
            drive: &self.drive,
            root: self.root,
            budget: &LookupBudget::default(),
        };
        let resolved = tree.walk(folder, std::slice::from_ref(name), FinalSymlink::Follow);
        let target = match resolved {
            Ok(Resolved::Found(target)) => target,
            // Leaving the link out would tell a sync client that the file was deleted.
            Err(error) if error.is_transient() => return Err(error),
            _ => return Ok(None),
        };
        if target.node.is_folder() && !self.shows_linked_folders {
            return Ok(None);
        }
        Ok(is_visible(target.node.kind).then_some(target.node))
    }
}
