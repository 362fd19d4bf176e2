//! Invalidates the kernel's caches after changes through other doors.
//!
//! The kernel caches names, attributes and pages for a long time ([`crate::replies::TTL`]), so it must be
//! notified of each commit through another door. A notification blocks while the kernel handles requests for
//! the same folder. So a separate thread sends them, and the callback on the committing thread only fills a
//! bounded queue. The notifying thread never drops pages of files, because reads may hold them for as long as
//! a server does not respond; [`crate::cache::pages`] does that.
//!
//! If another door replaces the content of an open file, the new content gets a new inode number
//! (`larder_drive::Inode`). Then the kernel only has to look up the name again. Processes that have the old
//! inode open keep its pages and its size.
//!
//! A stale reply must not undo an invalidation: it may be computed before the commit and reach the kernel
//! after the notification. For inodes that the kernel already has, it discards such replies by their
//! attribute versions. A reply that creates a name or an inode holds the folder's lock in the kernel until it
//! is applied, and a notification about a name takes the same lock. So before each notification about an
//! inode, we notify the folder of a name that cannot exist. Source: fuse_reverse_inval_entry and
//! fuse_change_attributes in the kernel's fs/fuse.
//!
//! Changes through the mount itself alter the attributes of folders, and the kernel drops its copy of them. A
//! reply about such a folder that was computed earlier would bring the old attributes back for good. So the
//! kernel is notified of each such change before the request is answered, which makes it discard those
//! replies.
//!
//! The kernel may use its cached listing of a folder if no name in the folder has changed, through any door,
//! since the folder was last opened. Otherwise, opening the folder drops the listing. Source: fuse_dir_open
//! and fuse_readdir_cached in fs/fuse.

use crate::cache::notices::Notices;
use crate::cache::pages::PageDropQueue;
use crate::cache::stale::{Changes, Stale, is_moved};
use larder_core::{Name, Node, NodeId, RefCounts};
use larder_drive::{CommitEvent, Door, Inode, InodeTarget};
use larder_store::CatalogChange;
use parking_lot::{Condvar, Mutex};
use std::collections::HashSet;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// The most folders whose cached listings are known to be valid, 8 bytes each. Beyond that, the kernel reads
/// all listings again.
const LISTED_MAX: usize = 1 << 20;
/// Time limit for waiting for room in a full queue for pages, before everything is invalidated again. A full
/// queue is processed in about this time.
const ROOM_WAIT: Duration = Duration::from_secs(1);

#[derive(Default)]
struct InvalidatorState {
    changes: Changes,
    /// The number of commits recorded, and how many of them the kernel was notified of.
    commits_seen: u64,
    commits_sent: u64,
    ended: bool,
    /// The number of open handles of each inode.
    open: RefCounts<Inode>,
    /// Folders that were opened after the last change of a name in them.
    listed: HashSet<NodeId>,
}

/// The queue between the committing threads and the notifying thread.
#[derive(Default)]
pub(crate) struct Invalidator {
    /// The number of the mount.
    mount: u64,
    state: Mutex<InvalidatorState>,
    changed: Condvar,
    notices: OnceLock<Notices>,
    /// The files whose pages a separate thread has to drop.
    pub(crate) pages: Arc<PageDropQueue>,
}

/// The parts of the drive that the notifying thread needs.
pub(crate) struct DriveAccess<'a> {
    /// Returns a node, even if it has no name any more.
    pub(crate) find: &'a dyn Fn(NodeId) -> Option<Node>,
    /// Returns the names in a folder.
    pub(crate) entries: &'a dyn Fn(NodeId) -> Vec<Name>,
    /// Checks whether an open node was replaced, and if so, gives it a new inode number.
    pub(crate) refresh: &'a dyn Fn(NodeId),
}

impl Invalidator {
    /// Creates the queue of a mount.
    pub(crate) fn new(mount: u64) -> Self {
        Self { mount, ..Self::default() }
    }

    /// Records a commit. Called on the committing thread.
    pub(crate) fn note(&self, event: &CommitEvent<'_>) {
        let mut state = self.state.lock();
        for change in event.changes {
            if let CatalogChange::Named { parent, node, .. } | CatalogChange::Unnamed { parent, node, .. } =
                change
            {
                state.listed.remove(parent);
                // A folder that was moved has another `..` now.
                state.listed.remove(node);
            }
        }
        let is_own = event.door == Door::Mount && [0, self.mount].contains(&event.mount);
        if !is_own && event.changes.iter().any(|change| is_moved(change, event.changes)) {
            state.listed.clear();
        }
        if is_own || event.changes.is_empty() {
            drop(state);
            return self.note_own(event.changes);
        }
        for change in event.changes {
            state.changes.push(change, event.changes);
        }
        // The kernel caches no records, so the notifying thread does not wake up for a commit of these only.
        let has_stale = !state.changes.is_empty();
        state.commits_seen += u64::from(has_stale);
        drop(state);
        self.changed.notify_all();
    }

    /// Makes the kernel discard pending replies about the nodes and folders whose names this mount has just
    /// changed. Drops no pages, so it never blocks.
    fn note_own(&self, changes: &[CatalogChange]) {
        let Some(notices) = self.notices.get() else { return };
        let mut covered = HashSet::new();
        for change in changes {
            if let CatalogChange::Named { parent, node, .. } | CatalogChange::Unnamed { parent, node, .. } =
                change
            {
                for id in [parent, node] {
                    if covered.insert(*id) {
                        notices.attributes(*id);
                    }
                }
            }
        }
    }

    /// Sets the connection through which the kernel is notified.
    pub(crate) fn connect(&self, notices: Notices) {
        self.notices.get_or_init(|| notices);
    }

    /// Returns true if a node has changed and the kernel was not notified yet.
    pub(crate) fn is_stale(&self, id: NodeId) -> bool {
        let state = self.state.lock();
        state.changes.has(id) || self.pages.is_pending(id)
    }

    /// Makes the kernel request the attributes of a node again, because they may be older than the content
    /// that is about to be read.
    pub(crate) fn expire_attributes(&self, id: NodeId) {
        if let Some(notices) = self.notices.get() {
            notices.attributes(id);
        }
    }

    /// Records that a folder was moved. The nodes that are shown below it may depend on its path.
    pub(crate) fn moved(&self) {
        self.state.lock().listed.clear();
    }

    /// Records that a folder is being opened. Returns true if no name in it has changed since it was last
    /// opened.
    pub(crate) fn mark_listed(&self, folder: NodeId) -> bool {
        let listed = &mut self.state.lock().listed;
        if listed.len() >= LISTED_MAX {
            listed.clear();
        }
        !listed.insert(folder)
    }

    /// Records that a handle of `inode` was opened.
    pub(crate) fn opened(&self, inode: Inode) {
        let mut state = self.state.lock();
        state.open.add(inode);
        // Invalidating a name drops no pages of a file that is open, and this one is not in the list of open
        // files whose pages are dropped.
        if state.changes.is_sending_everything()
            && let Some(notices) = self.notices.get()
            && let InodeTarget::Current(id) = notices.inodes().find(inode)
        {
            let change = CatalogChange::Content(id);
            state.changes.push(&change, std::slice::from_ref(&change));
        }
    }

    /// Records that a handle of `inode` was closed.
    pub(crate) fn closed(&self, inode: Inode) {
        self.state.lock().open.remove(&inode);
    }

    /// Returns true if a process has `inode` open.
    pub(crate) fn is_open(&self, inode: Inode) -> bool {
        self.state.lock().open.contains(&inode)
    }

    /// Waits until the kernel has been notified of everything recorded so far, except for pages that reads
    /// hold. Waits up to `limit` for names and attributes, and up to `limit` again for pages. Returns false
    /// on a timeout.
    pub(crate) fn flush(&self, limit: Duration) -> bool {
        let mut state = self.state.lock();
        let commits_seen = state.commits_seen;
        let behind = |state: &mut InvalidatorState| state.commits_sent < commits_seen && !state.ended;
        let is_late = self.changed.wait_while_for(&mut state, behind, limit).timed_out();
        drop(state);
        !is_late && self.pages.flush(limit)
    }

    /// Makes [`Invalidator::send`] and the thread that drops pages return.
    pub(crate) fn end(&self) {
        self.state.lock().ended = true;
        self.changed.notify_all();
        self.pages.end();
    }

    /// Notifies the kernel until [`Invalidator::end`].
    pub(crate) fn send(&self, tree: &DriveAccess<'_>) {
        let Some(notices) = self.notices.get() else { return };
        let mut state = self.state.lock();
        loop {
            self.changed.wait_while(&mut state, |s| s.changes.is_empty() && !s.ended);
            if state.ended {
                return;
            }
            let commits_seen = state.commits_seen;
            let (batch, all) = state.changes.take();
            let open: Vec<Inode> = if all { state.open.keys().copied().collect() } else { Vec::new() };
            drop(state);
            let mut is_full = false;
            if all {
                invalidate_names(notices, tree);
                is_full = !self.invalidate_open(&open, notices, tree);
            }
            let mut covered = HashSet::new();
            for stale in &batch {
                is_full |= !self.notify(stale, notices, tree, &mut covered);
            }
            state = self.state.lock();
            state.changes.sent(&batch);
            if is_full {
                state.changes.mark_all_stale();
            }
            state.commits_sent = commits_seen;
            self.changed.notify_all();
        }
    }

    /// Sends the notifications of one change. `covered` holds the nodes that this batch has already covered.
    /// Returns false if the queue for pages is full.
    fn notify(
        &self,
        stale: &Stale,
        notices: &Notices,
        tree: &DriveAccess<'_>,
        covered: &mut HashSet<(NodeId, bool)>,
    ) -> bool {
        match stale {
            // Only deleted files get the notification that inotify watchers wait for. A folder may be
            // restored, and the kernel never revives a folder that was reported as deleted.
            Stale::Entry { parent, name, gone: Some(gone) }
                if (tree.find)(*gone).is_some_and(|node| node.nlink == 0 && !node.is_folder()) =>
            {
                notices.deleted(*parent, name, *gone);
            }
            Stale::Entry { parent, name, .. } => notices.entry(*parent, name.as_bytes()),
            Stale::Node { id, content } if covered.insert((*id, *content)) => {
                return self.notify_node(*id, *content, notices, tree);
            }
            Stale::Node { .. } => {}
        }
        true
    }

    fn notify_node(&self, id: NodeId, content: bool, notices: &Notices, tree: &DriveAccess<'_>) -> bool {
        if content {
            (tree.refresh)(id);
        }
        let renumbered = notices.inodes().take_renumbered();
        let names_known =
            renumbered.iter().all(|id| (tree.find)(*id).is_none_or(|node| notices.renumbered(&node)));
        if !names_known {
            invalidate_names(notices, tree);
        }
        let node = (tree.find)(id);
        if let Some(node) = &node {
            notices.pass(node.parent);
        }
        if node.is_some_and(|node| node.is_folder()) {
            // The pages of a folder are its listing. No read that waits for a server holds them.
            notices.pages(notices.inodes().current(id));
        } else {
            notices.attributes(id);
        }
        // A new inode has no pages.
        !content || renumbered.contains(&id) || self.pages.push(id)
    }

    /// Invalidates the content of the inodes in `open`. Returns false if the queue for pages stays full.
    fn invalidate_open(&self, open: &[Inode], notices: &Notices, tree: &DriveAccess<'_>) -> bool {
        for inode in open {
            if let InodeTarget::Current(id) = notices.inodes().find(*inode) {
                (tree.refresh)(id);
                notices.attributes(id);
                // The file is open for writing and kept its inode, so its old pages have to go.
                if notices.inodes().current(id) == *inode && !self.pages.push(id) {
                    self.pages.flush(ROOM_WAIT);
                    if !self.pages.push(id) {
                        return false;
                    }
                }
            }
        }
        true
    }
}

/// Invalidates all names.
fn invalidate_names(notices: &Notices, tree: &DriveAccess<'_>) {
    (tree.entries)(NodeId::ROOT).iter().for_each(|name| notices.entry(NodeId::ROOT, name.as_bytes()));
    notices.pages(Inode(NodeId::ROOT.0));
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sends the notifications that are due, and runs `meanwhile` before the first name is invalidated.
    fn send_once(invalidator: &Invalidator, meanwhile: impl Fn()) {
        invalidator.connect(Notices::disconnected());
        let entries = |_| {
            meanwhile();
            invalidator.end();
            Vec::new()
        };
        invalidator.send(&DriveAccess { find: &|_| None, entries: &entries, refresh: &|_| () });
    }

    fn named(i: u64) -> CatalogChange {
        CatalogChange::Named {
            parent: NodeId::ROOT,
            name: Name::new(i.to_string()).expect("the name is valid"),
            node: NodeId(i),
        }
    }

    #[test]
    fn own_changes_make_nothing_stale() {
        let invalidator = Invalidator::default();
        invalidator.note(&CommitEvent { door: Door::Mount, mount: 0, changes: &[named(2)] });
        assert!(!invalidator.is_stale(NodeId(2)));
        invalidator.note(&CommitEvent { door: Door::Mount, mount: 7, changes: &[named(3)] });
        assert!(invalidator.is_stale(NodeId(3)), "another mount changed it");
        invalidator.note(&CommitEvent { door: Door::Dav, mount: 0, changes: &[named(2)] });
        assert!(invalidator.is_stale(NodeId(2)));
    }

    #[test]
    fn a_file_opened_during_invalidation_loses_its_pages() {
        let invalidator = Invalidator::default();
        let id = NodeId(7);
        invalidator.state.lock().changes.mark_all_stale();
        send_once(&invalidator, || {
            invalidator.opened(Inode(id.0));
            assert!(invalidator.is_stale(id));
        });
        assert!(invalidator.is_stale(id), "its pages are still to be dropped");
        assert!(!invalidator.is_stale(NodeId(8)));
    }

    #[test]
    fn an_open_file_stays_stale_while_the_queue_for_pages_is_full() {
        let invalidator = Invalidator::default();
        let id = NodeId(7);
        invalidator.opened(Inode(id.0));
        invalidator.state.lock().changes.mark_all_stale();
        assert!((8..).any(|other| !invalidator.pages.push(NodeId(other))), "there is a bound");
        send_once(&invalidator, || {});
        assert!(invalidator.is_stale(id));
    }

    #[test]
    fn a_listing_stays_valid_until_a_name_in_it_changes() {
        let invalidator = Invalidator::default();
        let folder = NodeId::ROOT;
        assert!(!invalidator.mark_listed(folder), "it was not opened before");
        assert!(invalidator.mark_listed(folder) && invalidator.mark_listed(folder));
        for door in [Door::Mount, Door::Dav] {
            invalidator.note(&CommitEvent {
                door,
                mount: 0,
                changes: &[CatalogChange::Content(folder), CatalogChange::Attrs(folder)],
            });
            assert!(invalidator.mark_listed(folder));
            invalidator.note(&CommitEvent { door, mount: 0, changes: &[named(2)] });
            assert!(!invalidator.mark_listed(folder) && invalidator.mark_listed(folder));
        }
        assert!(!invalidator.mark_listed(NodeId(2)) && invalidator.mark_listed(NodeId(2)));
        invalidator.note(&CommitEvent { door: Door::Mount, mount: 0, changes: &[named(2)] });
        assert!(!invalidator.mark_listed(NodeId(2)), "the folder was moved");
    }
}
