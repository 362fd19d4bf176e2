//! Invalidates the kernel's caches after changes made through other frontends.
//!
//! The kernel caches names, attributes and pages for a long time ([`crate::replies::TTL`]), so it
//! must be notified of every outside commit. A notification blocks while the kernel is handling
//! requests for the same folder. A background task therefore sends them, and the commit callback
//! only adds to a bounded queue. That task never drops file pages, because a read can hold them
//! for as long as a server is unresponsive. [`crate::cache::pages`] drops them instead.
//!
//! If another frontend replaces the content of an open file, the new content gets a new inode
//! number (`larder_drive::Inode`), and the kernel only has to look up the name again. Processes
//! that have the old inode open keep its pages and size.
//!
//! A reply computed before a commit can reach the kernel after the notification, and must not undo
//! the invalidation. If the kernel already knows the inode, it discards such a reply itself. If the
//! reply introduces the inode, as a first lookup does, the notification has to wait for the reply.
//! The kernel holds the parent folder's lock until it has applied the reply, and invalidating a
//! name takes the same lock. So before each inode notification, we invalidate an impossible name in
//! the parent folder as a barrier. See `fuse_reverse_inval_entry` and `fuse_change_attributes` in
//! the kernel's fs/fuse.
//!
//! Changes through the mount itself also alter folder attributes, and the kernel then drops its
//! cached copy. A reply computed earlier could bring the old attributes back permanently. To make
//! the kernel discard such replies, we notify it of each such change before responding to the
//! request.
//!
//! The kernel may reuse its cached listing of a folder if no entry has changed, through any
//! frontend, since the folder was last opened. Otherwise, opening the folder drops the listing. See
//! `fuse_dir_open` and `fuse_readdir_cached` in fs/fuse.

use crate::cache::notifier::KernelNotifier;
use crate::cache::pages::PageDropQueue;
use crate::cache::stale::{Stale, StaleQueue, is_moved};
use larder_core::{Name, Node, NodeId, RefCounts};
use larder_drive::{CommitEvent, Frontend, Inode, InodeTarget};
use larder_store::CatalogChange;
use larder_store::workers::{Pool, Task};
use parking_lot::{Condvar, Mutex};
use std::collections::HashSet;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// Maximum number of folders tracked as having a valid cached listing, at 8 bytes each. On
/// overflow, the kernel rereads all listings.
const MAX_LISTED_FOLDERS: usize = 1 << 20;
/// How long to wait for room in the page drop queue before invalidating everything again. A full
/// queue drains in about this time.
const QUEUE_FULL_WAIT: Duration = Duration::from_secs(1);

static POOL: Pool = Pool::new("larder-notify", 8, 256);

#[derive(Default)]
struct InvalidatorState {
    changes: StaleQueue,
    /// Number of commits recorded. `commits_sent` counts the commits that have been sent to the
    /// kernel.
    commits_seen: u64,
    commits_sent: u64,
    is_shut_down: bool,
    /// The number of [`BlockedFolders`].
    blocking_requests: usize,
    /// The number of open handles of each inode.
    open: RefCounts<Inode>,
    /// Folders that have been opened since their entries last changed.
    listed_folders: HashSet<NodeId>,
}

/// The queue between the committing threads and the notifying task.
pub(crate) struct Invalidator {
    /// The number of the mount.
    mount: u64,
    state: Mutex<InvalidatorState>,
    /// The task that calls [`Invalidator::run`].
    pub(crate) task: Task,
    changed: Condvar,
    notifier: OnceLock<KernelNotifier>,
    /// The files whose pages a separate task has to drop.
    pub(crate) pages: Arc<PageDropQueue>,
}

/// Marks a request that waits for commits of other frontends while the kernel holds its folders.
pub(crate) struct BlockedFolders<'a>(&'a Invalidator);

impl Drop for BlockedFolders<'_> {
    fn drop(&mut self) {
        self.0.state.lock().blocking_requests -= 1;
    }
}

/// The parts of the drive that the notifying task needs.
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
        Self {
            mount,
            state: Mutex::default(),
            task: Task::new(&POOL),
            changed: Condvar::new(),
            notifier: OnceLock::new(),
            pages: Arc::default(),
        }
    }

    /// Records a commit. Called on the committing thread.
    pub(crate) fn record_commit(&self, event: &CommitEvent<'_>) {
        let mut state = self.state.lock();
        for change in event.changes {
            if let CatalogChange::Linked { parent, node, .. }
            | CatalogChange::Unlinked { parent, node, .. } = change
            {
                state.listed_folders.remove(parent);
                // If the node is a folder that was moved, its `..` entry has changed.
                state.listed_folders.remove(node);
            }
        }

        // `event.mount` is 0 if the commit does not say which mount made it. Assume this mount.
        let is_from_other_mount = event.mount != 0 && event.mount != self.mount;
        let is_own = event.frontend == Frontend::Mount && !is_from_other_mount;
        if is_own || event.changes.is_empty() {
            drop(state);
            return self.record_own_commit(event.changes);
        }

        let changes = event.changes;
        // Selective sync rules hide nodes by path, so a move can change any listing below it.
        if changes.iter().any(|change| is_moved(change, changes)) {
            state.listed_folders.clear();
        }
        for change in changes {
            state.changes.push(change, changes);
        }
        // The kernel does not cache records, so a commit that changes only records needs no
        // notification.
        if !state.changes.is_empty() {
            state.commits_seen += 1;
            drop(state);
            self.task.wake();
        }
    }

    /// Makes the kernel discard pending replies about the nodes and folders whose names this mount
    /// has just changed. Drops no pages, so it never blocks.
    fn record_own_commit(&self, changes: &[CatalogChange]) {
        let Some(notifier) = self.notifier.get() else {
            return;
        };
        let mut invalidated = HashSet::new();
        for change in changes {
            if let CatalogChange::Linked { parent, node, .. }
            | CatalogChange::Unlinked { parent, node, .. } = change
            {
                for id in [parent, node] {
                    if invalidated.insert(*id) {
                        notifier.invalidate_attributes(*id);
                    }
                }
            }
        }
    }

    /// Sets the connection through which the kernel is notified.
    pub(crate) fn connect(&self, notifier: KernelNotifier) {
        self.notifier.get_or_init(|| notifier);
    }

    /// Returns true if a node has changed and the kernel was not notified yet.
    pub(crate) fn is_stale(&self, id: NodeId) -> bool {
        let state = self.state.lock();
        state.changes.contains(id) || self.pages.is_pending(id)
    }

    /// Makes the kernel request the attributes of a node again, because they may be older than the
    /// content that is about to be read.
    pub(crate) fn expire_attributes(&self, id: NodeId) {
        if let Some(notifier) = self.notifier.get() {
            notifier.invalidate_attributes(id);
        }
    }

    /// Records that a folder was moved, which invalidates all cached listings. Selective sync
    /// rules hide nodes by path, so a move can change any listing below the folder.
    pub(crate) fn on_folder_moved(&self) {
        self.state.lock().listed_folders.clear();
    }

    /// Records that a folder is being opened. Returns true if no name in it has changed since it
    /// was last opened.
    pub(crate) fn mark_listed(&self, folder: NodeId) -> bool {
        let listed_folders = &mut self.state.lock().listed_folders;
        if listed_folders.len() >= MAX_LISTED_FOLDERS {
            listed_folders.clear();
        }
        let is_newly_listed = listed_folders.insert(folder);
        !is_newly_listed
    }

    /// Records that a handle to `inode` was opened.
    pub(crate) fn on_open(&self, inode: Inode) {
        let mut state = self.state.lock();
        state.open.add(inode);
        // A full invalidation only drops the pages of files that were open when it began. If one is
        // in progress, it would miss this file, so queue the file separately.
        if state.changes.is_invalidating_all()
            && let Some(notifier) = self.notifier.get()
            && let InodeTarget::Current(id) = notifier.inodes().find(inode)
        {
            let change = CatalogChange::Content(id);
            state.changes.push(&change, std::slice::from_ref(&change));
        }
    }

    /// Records that a handle of `inode` was closed.
    pub(crate) fn on_close(&self, inode: Inode) {
        self.state.lock().open.remove(&inode);
    }

    /// Returns the inodes of the files that processes have open or mapped.
    pub(crate) fn open_inodes(&self) -> Vec<Inode> {
        self.state.lock().open.keys().copied().collect()
    }

    /// Returns true if a process has `inode` open.
    pub(crate) fn is_open(&self, inode: Inode) -> bool {
        self.state.lock().open.contains(&inode)
    }

    /// Makes [`Invalidator::flush`] give up at once while the result exists, because the kernel
    /// cannot take notifications for the folders of the current request.
    pub(crate) fn block(&self) -> BlockedFolders<'_> {
        self.state.lock().blocking_requests += 1;
        self.changed.notify_all();
        BlockedFolders(self)
    }

    /// Waits until the kernel has been notified of everything recorded so far, except for pages
    /// held by reads. Waits up to `timeout` for names and attributes, and up to `timeout` again for
    /// pages. Returns false on timeout.
    pub(crate) fn flush(&self, timeout: Duration) -> bool {
        let mut state = self.state.lock();
        let commits_seen = state.commits_seen;
        let is_behind =
            |state: &InvalidatorState| state.commits_sent < commits_seen && !state.is_shut_down;
        let must_wait =
            |state: &mut InvalidatorState| is_behind(state) && state.blocking_requests == 0;
        self.changed.wait_while_for(&mut state, must_wait, timeout);
        let timed_out = is_behind(&state);
        drop(state);
        if timed_out {
            return false;
        }
        self.pages.flush(timeout)
    }

    /// Ends the tasks that notify the kernel and drop pages, without waiting for them.
    pub(crate) fn shut_down(&self) {
        self.state.lock().is_shut_down = true;
        self.changed.notify_all();
        self.task.wake();
        self.pages.shut_down();
    }

    /// Notifies the kernel until the queue is empty.
    pub(crate) fn run(&self, drive: &DriveAccess<'_>) {
        let Some(notifier) = self.notifier.get() else {
            return;
        };

        let mut state = self.state.lock();
        loop {
            if state.is_shut_down {
                drop(state);
                return self.task.detach();
            }
            if state.changes.is_empty() {
                return;
            }

            let commits_seen = state.commits_seen;
            let (batch, invalidate_all) = state.changes.take();
            let open: Vec<Inode> = if invalidate_all {
                state.open.keys().copied().collect()
            } else {
                Vec::new()
            };
            drop(state);

            let mut is_page_queue_full = false;
            if invalidate_all {
                invalidate_names(notifier, drive);
                let had_room = self.invalidate_open(&open, notifier, drive);
                is_page_queue_full = !had_room;
            }
            let mut invalidated = HashSet::new();
            for stale in &batch {
                let had_room = self.notify(stale, notifier, drive, &mut invalidated);
                if !had_room {
                    is_page_queue_full = true;
                }
            }

            state = self.state.lock();
            state.changes.mark_sent(&batch);
            // If some files could not be queued, cover them with a full invalidation next round.
            if is_page_queue_full {
                state.changes.mark_all_stale();
            }
            state.commits_sent = commits_seen;
            self.changed.notify_all();
        }
    }

    /// Sends the notifications for one change. `invalidated` holds the `(id, content)` of each
    /// [`Stale::Node`] already sent in this batch. Returns false if the page drop queue is full.
    fn notify(
        &self,
        stale: &Stale,
        notifier: &KernelNotifier,
        drive: &DriveAccess<'_>,
        invalidated: &mut HashSet<(NodeId, bool)>,
    ) -> bool {
        match stale {
            // Send the delete notification, which inotify watchers see, only for files. A folder
            // may be restored, and the kernel never revives a folder that was reported as deleted.
            Stale::Entry {
                parent,
                name,
                removed: Some(removed),
            } if (drive.find)(*removed)
                .is_some_and(|node| node.nlink == 0 && !node.is_folder()) =>
            {
                notifier.notify_deleted(*parent, name, *removed);
            }
            Stale::Entry { parent, name, .. } => {
                notifier.invalidate_entry(*parent, name.as_bytes())
            }
            Stale::Node { id, content } => {
                let is_first = invalidated.insert((*id, *content));
                if is_first {
                    return self.notify_node(*id, *content, notifier, drive);
                }
            }
        }
        true
    }

    /// Invalidates one node. Returns false if the page drop queue is full.
    fn notify_node(
        &self,
        id: NodeId,
        content_changed: bool,
        notifier: &KernelNotifier,
        drive: &DriveAccess<'_>,
    ) -> bool {
        if content_changed {
            (drive.refresh)(id);
        }

        // Files that were replaced while open have new inode numbers, so the kernel must look up
        // their names again. If the kernel is too old for that, drop all names instead.
        let renumbered = notifier.inodes().take_renumbered();
        for node in renumbered.iter().filter_map(|id| (drive.find)(*id)) {
            let is_supported = notifier.invalidate_renumbered(&node);
            if !is_supported {
                invalidate_names(notifier, drive);
                break;
            }
        }

        let node = (drive.find)(id);
        if let Some(node) = &node {
            notifier.barrier(node.parent);
        }
        if node.is_some_and(|node| node.is_folder()) {
            // Unlike a file's pages, a folder's cached listing can be dropped on this thread,
            // because no read holds it while waiting for a server.
            notifier.invalidate_pages(notifier.inodes().current(id));
        } else {
            notifier.invalidate_attributes(id);
        }

        // Queue the file's pages to be dropped if its content changed, unless it was renumbered. A
        // new inode has no cached pages.
        if content_changed && !renumbered.contains(&id) {
            return self.pages.push(id);
        }
        true
    }

    /// Invalidates the content of the inodes in `open`. Returns false if the page drop queue stays
    /// full.
    fn invalidate_open(
        &self,
        open: &[Inode],
        notifier: &KernelNotifier,
        drive: &DriveAccess<'_>,
    ) -> bool {
        for inode in open {
            let InodeTarget::Current(id) = notifier.inodes().find(*inode) else {
                continue;
            };
            (drive.refresh)(id);
            notifier.invalidate_attributes(id);
            let is_renumbered = notifier.inodes().current(id) != *inode;
            if is_renumbered {
                continue;
            }

            // The file kept its inode, so its cached pages may be stale and must be dropped.
            if !self.pages.push(id) {
                self.pages.flush(QUEUE_FULL_WAIT);
                if !self.pages.push(id) {
                    return false;
                }
            }
        }
        true
    }
}

/// Invalidates all names. Dropping a name in the root also drops everything below it.
fn invalidate_names(notifier: &KernelNotifier, drive: &DriveAccess<'_>) {
    for name in (drive.entries)(NodeId::ROOT) {
        notifier.invalidate_entry(NodeId::ROOT, name.as_bytes());
    }
    notifier.invalidate_pages(notifier.inodes().current(NodeId::ROOT));
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sends the pending notifications, and runs `hook` before the first name is invalidated.
    fn send_once(invalidator: &Invalidator, hook: impl Fn()) {
        invalidator.connect(KernelNotifier::disconnected());
        let entries = |_| {
            hook();
            invalidator.shut_down();
            Vec::new()
        };
        invalidator.run(&DriveAccess {
            find: &|_| None,
            entries: &entries,
            refresh: &|_| (),
        });
    }

    fn named(i: u64) -> CatalogChange {
        CatalogChange::Linked {
            parent: NodeId::ROOT,
            name: Name::new(i.to_string()).expect("the name is valid"),
            node: NodeId(i),
        }
    }

    #[test]
    fn own_changes_are_not_invalidated() {
        let invalidator = Invalidator::new(0);
        invalidator.record_commit(&CommitEvent {
            frontend: Frontend::Mount,
            mount: 0,
            changes: &[named(2)],
        });
        assert!(!invalidator.is_stale(NodeId(2)));
        invalidator.record_commit(&CommitEvent {
            frontend: Frontend::Mount,
            mount: 7,
            changes: &[named(3)],
        });
        assert!(invalidator.is_stale(NodeId(3)), "another mount changed it");
        invalidator.record_commit(&CommitEvent {
            frontend: Frontend::Dav,
            mount: 0,
            changes: &[named(2)],
        });
        assert!(invalidator.is_stale(NodeId(2)));
    }

    #[test]
    fn a_file_opened_during_invalidation_loses_its_pages() {
        let invalidator = Invalidator::new(0);
        let id = NodeId(7);
        invalidator.state.lock().changes.mark_all_stale();
        send_once(&invalidator, || {
            invalidator.on_open(Inode(id.0));
            assert!(invalidator.is_stale(id));
        });
        assert!(
            invalidator.is_stale(id),
            "its pages are still to be dropped"
        );
        assert!(!invalidator.is_stale(NodeId(8)));
    }

    #[test]
    fn an_open_file_stays_stale_while_the_queue_for_pages_is_full() {
        let invalidator = Invalidator::new(0);
        let id = NodeId(7);
        invalidator.on_open(Inode(id.0));
        invalidator.state.lock().changes.mark_all_stale();
        assert!(
            (8..).any(|other| !invalidator.pages.push(NodeId(other))),
            "the queue is bounded"
        );
        send_once(&invalidator, || {});
        assert!(invalidator.is_stale(id));
    }

    #[test]
    fn a_listing_stays_valid_until_a_name_in_it_changes() {
        let invalidator = Invalidator::new(0);
        let folder = NodeId::ROOT;
        assert!(!invalidator.mark_listed(folder), "it was not opened before");
        assert!(invalidator.mark_listed(folder) && invalidator.mark_listed(folder));
        for frontend in [Frontend::Mount, Frontend::Dav] {
            invalidator.record_commit(&CommitEvent {
                frontend,
                mount: 0,
                changes: &[CatalogChange::Content(folder), CatalogChange::Attrs(folder)],
            });
            assert!(invalidator.mark_listed(folder));
            invalidator.record_commit(&CommitEvent {
                frontend,
                mount: 0,
                changes: &[named(2)],
            });
            assert!(!invalidator.mark_listed(folder) && invalidator.mark_listed(folder));
        }
        assert!(!invalidator.mark_listed(NodeId(2)) && invalidator.mark_listed(NodeId(2)));
        invalidator.record_commit(&CommitEvent {
            frontend: Frontend::Mount,
            mount: 0,
            changes: &[named(2)],
        });
        assert!(!invalidator.mark_listed(NodeId(2)), "the folder was moved");
    }
}
