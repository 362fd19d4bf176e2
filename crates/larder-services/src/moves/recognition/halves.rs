//! The deletions and uploads that wait for the other half of their move.

use larder_core::{DAY_NS, HOUR_NS, Node, NodeId, ProjectNumber, Timestamp};
use larder_store::catalog::Author;
use std::collections::{BTreeSet, HashMap, HashSet, VecDeque};
use std::hash::{BuildHasher, RandomState};

/// The maximum number of waiting deletions, and of waiting uploads. Each takes about 200 bytes.
const MAX_HALVES: usize = 100_000;

/// Which half of a move a file may be.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum Side {
    Deletion,
    Upload,
}

impl Side {
    /// Returns how long such a half waits. An upload may be large or interrupted, so its deletion
    /// waits longer. A file that is older than an hour is a copy in its own right.
    pub(super) fn wait_ns(self) -> u64 {
        match self {
            Self::Deletion => DAY_NS.unsigned_abs(),
            Self::Upload => HOUR_NS.unsigned_abs(),
        }
    }
}

/// Identifies a half.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct HalfId {
    pub(super) side: Side,
    pub(super) project: ProjectNumber,
    pub(super) node: NodeId,
}

/// Hashes of what the two halves of a move may have in common.
#[derive(Clone, Copy)]
pub(super) struct Fingerprints {
    /// Covers the user, the size and the modification time.
    pub(super) time: u64,
    /// Covers the user, the device and the name.
    pub(super) name: u64,
}

/// A file that was deleted or uploaded.
#[derive(Clone, Copy)]
pub(super) struct Half {
    pub(super) id: HalfId,
    /// The time of the commit.
    pub(super) at: Timestamp,
    /// The last ctime that the file had in the tree.
    pub(super) ctime: Timestamp,
    pub(super) fingerprints: Fingerprints,
    /// True for a guest's deleted upload, whose record also follows a move within its project.
    pub(super) is_hidden_upload: bool,
}

/// A set of halves.
#[derive(Default)]
pub(super) struct Halves {
    hasher: RandomState,
    by_id: HashMap<HalfId, Half>,
    by_fingerprint: BTreeSet<(u64, HalfId)>,
    /// When the halves of each side were added, oldest first.
    order: [VecDeque<(Timestamp, HalfId)>; 2],
}

/// What a search would change in the waiting halves.
#[derive(Default)]
pub(super) struct HalfChanges {
    /// The new halves that have no partner yet.
    pub(super) added: Halves,
    /// The waiting halves that have found a partner.
    pub(super) paired: HashSet<HalfId>,
}

impl Halves {
    /// Returns the fingerprints of a file that `author` has deleted or uploaded, or `None` if it has
    /// no content to be recognized by.
    pub(super) fn fingerprints(&self, author: &Author, node: &Node) -> Option<Fingerprints> {
        let user = author.user.as_ref()?;
        let size_bytes = node.manifest_root()?.size_bytes;
        (size_bytes > 0).then(|| Fingerprints {
            time: self.hasher.hash_one((user, size_bytes, node.mtime.secs())),
            name: self.hasher.hash_one((author, &node.name)),
        })
    }

    /// Adds a half, in place of the oldest one of its side if there are too many.
    pub(super) fn add(&mut self, half: Half) {
        let side = half.id.side as usize;
        if self.order[side].len() == MAX_HALVES {
            self.remove_oldest(half.id.side);
        }
        self.remove(half.id);

        let Fingerprints { time, name } = half.fingerprints;
        self.by_fingerprint
            .extend([(time, half.id), (name, half.id)]);
        self.by_id.insert(half.id, half);
        self.order[side].push_back((half.at, half.id));
    }

    pub(super) fn remove(&mut self, id: HalfId) {
        if let Some(half) = self.by_id.remove(&id) {
            self.by_fingerprint.remove(&(half.fingerprints.time, id));
            self.by_fingerprint.remove(&(half.fingerprints.name, id));
        }
    }

    fn remove_oldest(&mut self, side: Side) {
        // The file may have been added again since.
        if let Some((at, id)) = self.order[side as usize].pop_front()
            && self.by_id.get(&id).is_some_and(|half| half.at == at)
        {
            self.remove(id);
        }
    }

    pub(super) fn apply(&mut self, changes: HalfChanges) {
        let HalfChanges { mut added, paired } = changes;
        for id in paired {
            self.remove(id);
        }
        for (_, id) in added.order.iter().flatten() {
            if let Some(half) = added.by_id.remove(id) {
                self.add(half);
            }
        }
    }

    /// Forgets the halves that have waited for too long, and frees their memory.
    pub(super) fn expire(&mut self, now: Timestamp) {
        for side in [Side::Deletion, Side::Upload] {
            while let Some(&(at, _)) = self.order[side as usize].front()
                && now.0.abs_diff(at.0) > side.wait_ns()
            {
                self.remove_oldest(side);
            }
            let order = &mut self.order[side as usize];
            order.shrink_to(4 * order.len());
        }
        self.by_id.shrink_to(4 * self.by_id.len());
    }

    /// Returns the halves with this fingerprint that could be the partner of `half`: those of the
    /// other side that have not waited for too long. Those in the same project come last, and
    /// count only for a hidden upload. No more than `limit` of them are read.
    pub(super) fn partners(
        &self,
        half: Half,
        fingerprint: u64,
        limit: usize,
    ) -> impl Iterator<Item = Half> {
        let side = match half.id.side {
            Side::Deletion => Side::Upload,
            Side::Upload => Side::Deletion,
        };
        let start = |project| {
            let (project, node) = (ProjectNumber(project), NodeId(0));
            let id = HalfId {
                side,
                project,
                node,
            };
            (fingerprint, id)
        };

        let own = half.id.project.0;
        let before = self.by_fingerprint.range(start(0)..start(own));
        let within = self.by_fingerprint.range(start(own)..start(own + 1));
        let after = self.by_fingerprint.range(start(own + 1)..);
        let is_hidden_upload = move |id| half.is_hidden_upload || self.by_id[id].is_hidden_upload;
        let within = within
            .take(limit)
            .filter(move |(_, id)| is_hidden_upload(id));
        before
            .chain(after)
            .take_while(move |(key, id)| *key == fingerprint && id.side == side)
            .chain(within)
            .map(|(_, id)| self.by_id[id])
            .filter(move |other| half.at.0.abs_diff(other.at.0) <= side.wait_ns())
    }
}
