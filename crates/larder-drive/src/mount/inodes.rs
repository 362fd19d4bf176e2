//! The inode numbers of a kernel mount. A node keeps the number from `id_blocks` until its content
//! is replaced while it is open.
//!
//! The kernel associates cached pages, size and memory mappings with an inode, and a process must
//! keep seeing the content that it opened. Content written by another frontend therefore gets a new
//! inode number, as if a new file had been renamed over the old file. The old number refers to the
//! old content until the kernel forgets it.
//!
//! See `docs/decisions/0040-new-inode-for-replaced-content.md`.

use super::group::GroupBlocks;
use super::id_blocks::IdBlocks;
use super::working_file::WorkingFile;
use larder_core::{FIRST_TIME_BASED_ID, Node, NodeId, ProjectNumber, RANGE_BITS};
use parking_lot::RwLock;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::ops::Range;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};

/// The inode numbers assigned to replacement content. No node has an id in this range, unless the
/// server creates 4 billion nodes before its first restart. The first 16 million numbers in the
/// range fit in 32 bits.
const REPLACEMENT_RANGE: Range<u64> = 0xFF00_0000..FIRST_TIME_BASED_ID;
/// The bits that are set in the inode numbers of an auxiliary mount.
const AUXILIARY_BITS: u64 = u64::MAX << RANGE_BITS;
/// Maximum number of renumbered nodes, at about 200 bytes each. Beyond this, the oldest revert to
/// their original numbers, and the kernel has to look them up again.
const MAX_RENUMBERED: usize = 65_536;

/// The number of a file in a kernel mount: st_ino, and the node id of FUSE.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Inode(pub u64);

impl Inode {
    /// Returns true for an inode of a [`Drive::auxiliary_mount`](crate::Drive::auxiliary_mount).
    pub fn is_auxiliary(self) -> bool {
        self.0 >= AUXILIARY_BITS
    }
}

/// What an [`Inode`] refers to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InodeTarget {
    /// The current content of a node.
    Current(NodeId),
    /// Former content of a node.
    Replaced(NodeId),
    /// An unknown number.
    Unknown,
}

/// How a mount derives inode numbers from node ids.
pub(super) enum Numbering {
    /// The kernel mount shows only this drive.
    Alone(IdBlocks),
    /// The drive is one of the projects in a kernel mount.
    InGroup(Arc<GroupBlocks>, ProjectNumber),
    /// The drive is in memory, and shares the kernel mount of a single other drive.
    Auxiliary,
}

impl Default for Numbering {
    fn default() -> Self {
        Self::Alone(IdBlocks::default())
    }
}

impl Numbering {
    fn number(&self, id: NodeId) -> u64 {
        match self {
            Self::Alone(blocks) => blocks.number(id),
            Self::Auxiliary => id.0 | AUXILIARY_BITS,
            Self::InGroup(blocks, project) => blocks.number(*project, id),
        }
    }

    fn id(&self, number: u64) -> NodeId {
        match self {
            Self::Alone(blocks) => blocks.id(number),
            Self::Auxiliary => NodeId(number & !AUXILIARY_BITS),
            Self::InGroup(blocks, project) => match blocks.find(number) {
                Some((found, id)) if found == *project => id,
                // No node has the id 0.
                _ => NodeId(0),
            },
        }
    }

    /// Returns the inode for the replacement content with this serial number.
    fn replacement(&self, serial: u64) -> Inode {
        let number = REPLACEMENT_RANGE.start + serial;
        match self {
            Self::Alone(_) => Inode(number),
            Self::Auxiliary => Inode(number | AUXILIARY_BITS),
            Self::InGroup(blocks, project) => {
                Inode(blocks.temporary_number(*project, NodeId(number)))
            }
        }
    }

    fn is_replacement(&self, inode: Inode) -> bool {
        match self {
            Self::Alone(_) => REPLACEMENT_RANGE.contains(&inode.0),
            Self::InGroup(..) | Self::Auxiliary => REPLACEMENT_RANGE.contains(&self.id(inode.0).0),
        }
    }
}

/// The inode numbers of a mount.
#[derive(Default)]
pub struct Inodes {
    numbering: Numbering,
    /// Number of renumbered nodes. While it is 0, lookups skip the lock.
    renumbered: AtomicUsize,
    state: RwLock<InodeMaps>,
}

#[derive(Default)]
struct InodeMaps {
    allocated_count: u64,
    current: HashMap<NodeId, Inode>,
    /// The reverse of `current`, with the oldest number first.
    nodes: BTreeMap<Inode, NodeId>,
    replaced: HashMap<Inode, ReplacedContent>,
    /// The keys of `replaced`, by node.
    replaced_by_node: HashMap<NodeId, Vec<Inode>>,
    /// Nodes whose names the kernel has to look up again.
    needs_lookup: HashSet<NodeId>,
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
    was_writable: bool,
}

impl Inodes {
    /// Creates an empty inode number table.
    pub(super) fn new(numbering: Numbering) -> Self {
        Self {
            numbering,
            ..Self::default()
        }
    }

    /// Returns the number of a node's current content.
    pub fn current(&self, id: NodeId) -> Inode {
        let original = Inode(self.numbering.number(id));
        if self.renumbered.load(Ordering::Acquire) == 0 {
            return original;
        }
        self.state
            .read()
            .current
            .get(&id)
            .copied()
            .unwrap_or(original)
    }

    /// Returns the folder with this inode number.
    pub fn folder(&self, inode: Inode) -> NodeId {
        if self.renumbered.load(Ordering::Acquire) > 0
            && let Some(id) = self.state.read().nodes.get(&inode)
        {
            return *id;
        }
        self.numbering.id(inode.0)
    }

    /// Gives a new number to a removed folder that may come back. The kernel never revives the old
    /// inode, which lives on for as long as it is the working directory of a process.
    pub fn renumber_folder(&self, id: NodeId) {
        self.renumber(&mut self.state.write(), id);
    }

    /// Returns what `inode` refers to.
    pub fn find(&self, inode: Inode) -> InodeTarget {
        let id = self.numbering.id(inode.0);
        let is_original = !self.numbering.is_replacement(inode);
        if is_original && self.renumbered.load(Ordering::Acquire) == 0 {
            return InodeTarget::Current(id);
        }
        let state = self.state.read();
        if let Some(id) = state.nodes.get(&inode) {
            return InodeTarget::Current(*id);
        }
        match state.replaced.get(&inode) {
            Some(replaced) => InodeTarget::Replaced(replaced.id),
            None if is_original && !state.current.contains_key(&id) => InodeTarget::Current(id),
            None => InodeTarget::Unknown,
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
        std::mem::take(&mut self.state.write().needs_lookup)
    }

    /// Gives the node a new inode number, leaving the old number to the content that `file` has
    /// open.
    pub(super) fn replace(&self, file: &Arc<WorkingFile>) {
        let id = file.id;
        let node = file.replaced_node();
        let was_writable = !file.is_read_only();
        let original = Inode(self.numbering.number(id));

        let mut state = self.state.write();
        let old = state.current.get(&id).copied().unwrap_or(original);
        let replaced = ReplacedContent {
            id,
            file: Arc::downgrade(file),
            node,
            forgotten: false,
            was_writable,
        };
        state.replaced.insert(old, replaced);
        state.replaced_by_node.entry(id).or_default().push(old);
        state.needs_lookup.insert(id);
        self.renumber(&mut state, id);
    }

    fn renumber(&self, state: &mut InodeMaps, id: NodeId) {
        let new = self.numbering.replacement(state.allocated_count);
        state.allocated_count += 1;
        if let Some(previous) = state.current.insert(id, new) {
            state.nodes.remove(&previous);
        }
        state.nodes.insert(new, id);

        state.enforce_limit(|id| Inode(self.numbering.number(id)));
        self.renumbered
            .store(state.current.len(), Ordering::Release);
    }

    /// Returns the open file of replaced content, if a handle has it open, and the node at the time
    /// of the replacement.
    pub(super) fn replaced(&self, inode: Inode) -> Option<(Option<Arc<WorkingFile>>, Node)> {
        let state = self.state.read();
        state
            .replaced
            .get(&inode)
            .map(|replaced| (replaced.file.upgrade(), replaced.node.clone()))
    }

    /// Returns true if the content was open for writing when it was replaced.
    pub(super) fn was_writable(&self, inode: Inode) -> bool {
        self.state
            .read()
            .replaced
            .get(&inode)
            .is_some_and(|replaced| replaced.was_writable)
    }

    /// Registers `file`, which has opened the replaced content again, for later opens of `inode`.
    pub(super) fn set_reopened(&self, inode: Inode, file: &Arc<WorkingFile>) {
        if let Some(replaced) = self.state.write().replaced.get_mut(&inode) {
            replaced.file = Arc::downgrade(file);
        }
    }

    /// Drops replaced content of `id` that is not needed any more. Call it after a handle was
    /// closed.
    pub(super) fn on_close(&self, id: NodeId) {
        if self.renumbered.load(Ordering::Acquire) == 0 {
            return;
        }
        let mut state = self.state.write();
        let inodes = state.replaced_by_node.get(&id).cloned().unwrap_or_default();
        for inode in inodes {
            state.sweep(inode);
        }
    }
}

impl InodeMaps {
    /// Drops replaced content that is neither open nor known to the kernel.
    fn sweep(&mut self, inode: Inode) {
        let is_unused =
            |replaced: &ReplacedContent| replaced.forgotten && replaced.file.strong_count() == 0;
        let id = match self.replaced.get(&inode) {
            Some(replaced) if is_unused(replaced) => replaced.id,
            _ => return,
        };

        self.replaced.remove(&inode);
        if let Some(inodes) = self.replaced_by_node.get_mut(&id) {
            inodes.retain(|old| *old != inode);
            if inodes.is_empty() {
                self.replaced_by_node.remove(&id);
            }
        }
    }

    /// Reverts the oldest renumbered nodes to their `original` numbers until the limit is met.
    /// Skips nodes whose original number still refers to replaced content. The kernel bounds how
    /// many of those exist.
    fn enforce_limit(&mut self, original: impl Fn(NodeId) -> Inode) {
        while self.current.len() > MAX_RENUMBERED {
            let can_revert =
                |(_, id): &(&Inode, &NodeId)| !self.replaced.contains_key(&original(**id));
            let Some((&inode, &id)) = self.nodes.iter().find(can_revert) else {
                return;
            };
            self.nodes.remove(&inode);
            self.current.remove(&id);
            self.needs_lookup.insert(id);
        }
    }
}
