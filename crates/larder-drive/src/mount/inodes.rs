//! Replaced files: the inode numbers of a kernel mount. `id_blocks` gives each node a number, which it has
//! until its content is replaced while it is open.
//!
//! The kernel ties cached pages, size and memory mappings to an inode, and a process must keep the content
//! that it opened. So content that another door puts in its place gets a new number, as if a new file had
//! been renamed over the old one. The old number stays with the old content until the kernel forgets it.
//!
//! See `docs/decisions/0040-replaced-content-gets-another-inode.md`.

use super::file::WorkingFile;
use super::id_blocks::IdBlocks;
use crate::Drive;
use larder_core::{Node, NodeId, RANGE_BITS};
use parking_lot::RwLock;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::ops::Range;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};

/// The numbers of new content. `id_blocks` uses none of them before a server itself has created 4 billion
/// nodes. The first 16 million fit into 32 bits.
const MADE: Range<u64> = 0xFF00_0000..1 << RANGE_BITS;
/// The most nodes that have another number than at first, some 200 bytes each. Beyond that, the oldest get
/// their first one back, and the kernel has to look them up again.
const RENUMBERED_MAX: usize = 65_536;

/// The number of a file in a kernel mount: st_ino, and the node id of FUSE.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Inode(pub u64);

/// The meaning of an [`Inode`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InodeTarget {
    /// The current content of a node.
    Current(NodeId),
    /// Former content of a node.
    Replaced(NodeId),
    /// An unknown number.
    Gone,
}

/// The inode numbers of a mount.
#[derive(Default)]
pub struct Inodes {
    own: IdBlocks,
    /// The number of nodes that have another number than at first. While it is 0, lookups need no lock.
    renumbered: AtomicUsize,
    state: RwLock<InodeMaps>,
}

#[derive(Default)]
struct InodeMaps {
    made: u64,
    current: HashMap<NodeId, Inode>,
    /// The reverse of `current`, with the oldest number first.
    nodes: BTreeMap<Inode, NodeId>,
    replaced: HashMap<Inode, ReplacedContent>,
    /// The keys of `replaced`, by node.
    olds: HashMap<NodeId, Vec<Inode>>,
    /// Nodes whose names the kernel has to look up again.
    moved: HashSet<NodeId>,
}

/// Content that was replaced while it was open.
struct ReplacedContent {
    id: NodeId,
    /// Alive while a handle has the content open.
    file: Weak<WorkingFile>,
    /// The node at the time of the replacement.
    node: Node,
    /// True once the kernel has forgotten the inode.
    forgotten: bool,
    /// True if the content was open for writing, so that `node` may be outdated.
    written: bool,
}

impl Inodes {
    /// Creates the numbers for a mount of `drive`.
    pub(super) fn new(drive: &Arc<Drive>) -> Self {
        Self { own: IdBlocks::read(drive), ..Self::default() }
    }

    /// Returns the number of a node's current content.
    pub fn current(&self, id: NodeId) -> Inode {
        let own = Inode(self.own.number(id));
        if self.renumbered.load(Ordering::Acquire) == 0 {
            return own;
        }
        self.state.read().current.get(&id).copied().unwrap_or(own)
    }

    /// Returns the folder with this number. Folders always keep theirs.
    pub fn folder(&self, inode: Inode) -> NodeId {
        self.own.id(inode.0)
    }

    /// Returns the meaning of `inode`.
    pub fn find(&self, inode: Inode) -> InodeTarget {
        let id = self.own.id(inode.0);
        let is_own = !MADE.contains(&inode.0);
        if is_own && self.renumbered.load(Ordering::Acquire) == 0 {
            return InodeTarget::Current(id);
        }
        let state = self.state.read();
        if let Some(id) = state.nodes.get(&inode) {
            return InodeTarget::Current(*id);
        }
        match state.replaced.get(&inode) {
            Some(replaced) => InodeTarget::Replaced(replaced.id),
            None if is_own && !state.current.contains_key(&id) => InodeTarget::Current(id),
            None => InodeTarget::Gone,
        }
    }

    /// Registers that the kernel has forgotten this inode.
    pub fn forget(&self, inode: Inode) {
        if self.renumbered.load(Ordering::Acquire) == 0 {
            return;
        }
        let mut state = self.state.write();
        if let Some(replaced) = state.replaced.get_mut(&inode) {
            replaced.forgotten = true;
            state.sweep(inode);
        }
    }

    /// Takes the nodes whose names the kernel has to look up again.
    pub fn take_renumbered(&self) -> HashSet<NodeId> {
        if self.renumbered.load(Ordering::Acquire) == 0 {
            return HashSet::new();
        }
        std::mem::take(&mut self.state.write().moved)
    }

    /// Leaves the current number of the node to the content that `file` has open, and gives the node a new
    /// one.
    pub(super) fn replace(&self, file: &Arc<WorkingFile>) {
        let id = file.id;
        let node = file.replaced_node();
        let written = !file.is_only_read();
        let own = Inode(self.own.number(id));
        let mut state = self.state.write();
        let old = state.current.get(&id).copied().unwrap_or(own);
        let replaced = ReplacedContent { id, file: Arc::downgrade(file), node, forgotten: false, written };
        state.replaced.insert(old, replaced);
        state.olds.entry(id).or_default().push(old);
        let new = Inode(MADE.start + state.made);
        state.made += 1;
        if let Some(before) = state.current.insert(id, new) {
            state.nodes.remove(&before);
        }
        state.nodes.insert(new, id);
        state.moved.insert(id);
        state.bound(|id| Inode(self.own.number(id)));
        self.renumbered.store(state.current.len(), Ordering::Release);
    }

    /// Returns the open file of replaced content, if a handle has it open, and the node at the time of the
    /// replacement.
    pub(super) fn replaced(&self, inode: Inode) -> Option<(Option<Arc<WorkingFile>>, Node)> {
        let state = self.state.read();
        state.replaced.get(&inode).map(|replaced| (replaced.file.upgrade(), replaced.node.clone()))
    }

    /// Returns true if the content was open for writing when it was replaced.
    pub(super) fn was_writable(&self, inode: Inode) -> bool {
        self.state.read().replaced.get(&inode).is_some_and(|replaced| replaced.written)
    }

    /// Registers `file`, which has opened the replaced content again, for later opens of `inode`.
    pub(super) fn reopened(&self, inode: Inode, file: &Arc<WorkingFile>) {
        if let Some(replaced) = self.state.write().replaced.get_mut(&inode) {
            replaced.file = Arc::downgrade(file);
        }
    }

    /// Drops replaced content of `id` that is not needed any more. Call it after a handle was closed.
    pub(super) fn closed(&self, id: NodeId) {
        if self.renumbered.load(Ordering::Acquire) == 0 {
            return;
        }
        let mut state = self.state.write();
        let own = state.olds.get(&id).cloned().unwrap_or_default();
        own.into_iter().for_each(|inode| state.sweep(inode));
    }
}

impl InodeMaps {
    /// Drops replaced content that is neither open nor known to the kernel.
    fn sweep(&mut self, inode: Inode) {
        let is_over = |replaced: &ReplacedContent| replaced.forgotten && replaced.file.strong_count() == 0;
        if !self.replaced.get(&inode).is_some_and(is_over) {
            return;
        }
        let id = self.replaced.remove(&inode).map(|replaced| replaced.id);
        if let Some((id, olds)) = id.and_then(|id| Some((id, self.olds.get_mut(&id)?))) {
            olds.retain(|old| *old != inode);
            if olds.is_empty() {
                self.olds.remove(&id);
            }
        }
    }

    /// Gives the oldest nodes their `own` number back while too many have another one. Skips nodes whose own
    /// number still stands for replaced content; the kernel bounds how many those are.
    fn bound(&mut self, own: impl Fn(NodeId) -> Inode) {
        while self.current.len() > RENUMBERED_MAX {
            let free = |(_, id): &(&Inode, &NodeId)| !self.replaced.contains_key(&own(**id));
            let Some((inode, id)) = self.nodes.iter().find(free).map(|(inode, id)| (*inode, *id)) else {
                return;
            };
            self.nodes.remove(&inode);
            self.current.remove(&id);
            self.moved.insert(id);
        }
    }
}
