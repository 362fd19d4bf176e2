//! Finds the nodes that have or had a path: the current node, deleted nodes, and nodes that were
//! moved away, directly or with a folder above them.

use crate::{History, is_purged};
use larder_core::{
    DrivePath, ErrorKind, Location, Name, Node, NodeId, Result, Timestamp, existing, stop,
};
use larder_store::catalog::{Arrival, ArrivalKind, OldVersion, PAGE_SIZE, paginate};
use std::collections::VecDeque;

/// Maximum number of nodes to follow for each component of a path, preferring the newest. Bounds
/// the cost of names that were reused often.
const MAX_NODES_PER_PATH: usize = 1000;

/// A node and the interval during which it had a path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct NodeAtPath {
    pub(super) node: NodeId,
    /// The time at which the node got the path; `None` if it had the path from its creation on, or
    /// since before the history begins.
    pub(super) since: Option<PathStart>,
    /// The time at which the node lost the path; `None` if it still has it.
    pub(super) until: Option<Timestamp>,
    /// True if the node lost the path because it, or a folder above it, was deleted.
    pub(super) deleted: bool,
}

/// When a node got a path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct PathStart {
    pub(super) at: Timestamp,
    /// The node's version just before it got the path. `None` if it got the path by being created,
    /// or because an ancestor was moved.
    version: Option<u64>,
}

impl PathStart {
    /// Returns true if `old` was replaced before the node got the path. Both time and version must
    /// agree, so that setting the clock back cannot hide versions.
    pub(super) fn is_after(self, old: &OldVersion) -> bool {
        old.ended_at <= self.at
            && self
                .version
                .is_none_or(|version| old.node.version <= version)
    }
}

impl NodeAtPath {
    /// Creates an interval without a start or an end.
    pub(super) fn unbounded(node: NodeId) -> NodeAtPath {
        NodeAtPath {
            node,
            since: None,
            until: None,
            deleted: false,
        }
    }

    /// Returns the time at which the node lost the path, or the greatest time if it still has the
    /// path.
    pub(super) fn end(self) -> Timestamp {
        self.until.unwrap_or(Timestamp(i64::MAX))
    }

    /// Intersects this interval with the interval during which `folder` had its own path. Returns
    /// `None` if they do not overlap.
    fn intersect(self, folder: NodeAtPath) -> Option<NodeAtPath> {
        let ends_before = |a: &Self, b: &Self| match (a.until, b.since) {
            (Some(until), Some(since)) => until < since.at,
            _ => false,
        };
        if ends_before(&self, &folder) || ends_before(&folder, &self) {
            return None;
        }

        let since = match (self.since, folder.since) {
            (Some(own), Some(parent)) if own.at >= parent.at => Some(own),
            (own, None) => own,
            (_, Some(parent)) => Some(PathStart {
                version: None,
                ..parent
            }),
        };
        let (until, deleted) = match (self.until, folder.until) {
            (_, None) => (self.until, self.deleted),
            (Some(own), Some(parent)) if own <= parent => (self.until, self.deleted),
            _ => (folder.until, folder.deleted),
        };
        Some(NodeAtPath {
            node: self.node,
            since,
            until,
            deleted,
        })
    }
}

impl History<'_> {
    /// Returns the nodes that have or had `path`, as far back as the history goes. A node appears
    /// once for each period in which it had the path. The node that has the path now comes last.
    pub(super) fn nodes_at(&self, path: &DrivePath) -> Result<Vec<NodeAtPath>> {
        let mut found = vec![NodeAtPath::unbounded(NodeId::ROOT)];
        for name in path.names() {
            let mut next = Vec::new();
            for folder in found {
                stop::check()?;
                for at_path in self.nodes_named(folder.node, name, folder.end())? {
                    if !self.was_created_after_move(at_path, folder)?
                        && let Some(mut overlap) = at_path.intersect(folder)
                    {
                        if self.was_created_after_arrival(at_path, folder)? {
                            overlap.since = None;
                        }
                        next.push(overlap);
                    }
                }
            }
            next.sort_unstable_by_key(|at_path| (at_path.end(), at_path.node));
            let excess = next.len().saturating_sub(MAX_NODES_PER_PATH);
            next.drain(..excess);
            found = next;
        }
        Ok(found)
    }

    /// Returns true if a node was created in `folder` after the folder had been moved away from its
    /// path. The catalog records an arrival when a node gets a name, but not for the name that it
    /// is created with, so the creation time decides.
    ///
    /// Deleted folders are not checked: nothing is created in them, and a wrong creation time must
    /// not hide a file that has no other path.
    fn was_created_after_move(&self, at_path: NodeAtPath, folder: NodeAtPath) -> Result<bool> {
        let Some(moved_at) = folder.until else {
            return Ok(false);
        };
        if folder.deleted || at_path.since.is_some() {
            return Ok(false);
        }
        Ok(self
            .find_node(at_path.node)?
            .is_some_and(|node| node.btime > moved_at))
    }

    /// Returns true if a node was created in `folder` when the folder already had its path.
    fn was_created_after_arrival(&self, at_path: NodeAtPath, folder: NodeAtPath) -> Result<bool> {
        let (None, Some(arrival)) = (at_path.since, folder.since) else {
            return Ok(false);
        };
        Ok(self
            .find_node(at_path.node)?
            .is_some_and(|node| node.btime > arrival.at))
    }

    /// Returns the nodes that have or had `name` in `folder`. For a heavily reused name, returns
    /// only the nodes that lost it closest to `time`.
    pub(super) fn nodes_named(
        &self,
        folder: NodeId,
        name: &Name,
        time: Timestamp,
    ) -> Result<Vec<NodeAtPath>> {
        // Look up the current node first. If it loses the name meanwhile, it is then found twice,
        // rather than missed.
        let current = match self.tree.lookup(folder, name) {
            Ok(node) => Some(NodeAtPath::unbounded(node.id)),
            Err(error)
                if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) =>
            {
                None
            }
            Err(error) => return Err(error),
        };

        let location = (folder, name.clone());
        let lost = |node, until| NodeAtPath {
            until: Some(until),
            ..NodeAtPath::unbounded(node)
        };
        let deleted = paginate(|last| self.catalog().deletions_at(&location, last, PAGE_SIZE));
        let deleted = deleted.map(|deletion| {
            deletion.map(|deletion| NodeAtPath {
                deleted: true,
                ..lost(deletion.node, deletion.at)
            })
        });
        let moved = paginate(|last| self.catalog().former_names(&location, last, PAGE_SIZE));
        let moved = moved.map(|former| former.map(|former| lost(former.node, former.moved_at)));

        let mut found = Vec::from(nearest(deleted, time)?);
        found.extend(nearest(moved, time)?);
        found.extend(current);
        self.fill_start_times(&location, &mut found)?;
        Ok(found)
    }

    /// Sets each node's `since` to the last time it got the name before losing it.
    fn fill_start_times(&self, location: &Location, found: &mut [NodeAtPath]) -> Result<()> {
        found.sort_unstable_by_key(|at_path| (at_path.node, at_path.end()));
        // An arrival records that a node got the name. Arrivals are in chronological order.
        for arrival in paginate(|last| self.catalog().arrivals(location, last, PAGE_SIZE)) {
            stop::check()?;
            let Arrival { node, at, kind } = arrival?;
            let version = match kind {
                ArrivalKind::Created => None,
                ArrivalKind::Linked { version } => Some(version),
            };
            // The arrival belongs to the node's first interval that ends at or after it.
            let next = found.partition_point(|at_path| (at_path.node, at_path.end()) < (node, at));
            // A creation never overrides a start that is already known. A client chose its time,
            // and a start that is too late would hide earlier versions.
            let is_creation = kind == ArrivalKind::Created;
            if let Some(at_path) = found.get_mut(next).filter(|at_path| at_path.node == node)
                && (!is_creation || at_path.since.is_none())
            {
                at_path.since = Some(PathStart { at, version });
            }
        }
        // On a device, a node may be recorded as losing a name twice after only one arrival. The
        // later period then gets the start time of the earlier one.
        for next in 1..found.len() {
            let previous = found[next - 1];
            if found[next].node == previous.node {
                found[next].since = found[next].since.or(previous.since);
            }
        }
        Ok(())
    }

    /// Returns the node, or `None` if it is no longer in the history.
    pub(super) fn retained_node(&self, id: NodeId) -> Result<Option<Node>> {
        match self.find_node(id)? {
            Some(node) if is_purged(self.catalog(), &node)? => Ok(None),
            node => Ok(node),
        }
    }

    /// Returns the node, or `None` if the catalog or a device's server no longer has it. Unlike
    /// `retained_node`, this may return a permanently deleted node.
    pub(super) fn find_node(&self, id: NodeId) -> Result<Option<Node>> {
        if let Some(outbox) = self.catalog().outbox()
            && outbox.was_purged_on_server(id)?
        {
            return Ok(None);
        }
        existing(self.catalog().node(id))
    }
}

/// Returns up to [`MAX_NODES_PER_PATH`] nodes that lost a name just before or just after `time`.
/// `lost` yields all such nodes in the order in which they lost it, possibly millions.
fn nearest(
    lost: impl Iterator<Item = Result<NodeAtPath>>,
    time: Timestamp,
) -> Result<VecDeque<NodeAtPath>> {
    let mut near = VecDeque::new();
    let mut later_count = 0;
    for at_path in lost {
        stop::check()?;
        let at_path = at_path?;
        near.push_back(at_path);
        if near.len() > MAX_NODES_PER_PATH {
            near.pop_front();
        }
        if at_path.end() > time {
            later_count += 1;
        }
        if later_count == MAX_NODES_PER_PATH / 2 {
            break;
        }
    }
    Ok(near)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Actor, Clock, Drive, DriveDeps, DriveSettings, Frontend};
    use larder_store::KvCatalog;
    use larder_store::catalog::Unlink;
    use larder_store::memory::{MemoryChunks, MemoryKv};
    use std::sync::Arc;

    #[test]
    fn lookup_of_a_heavily_reused_name_is_bounded() {
        const SECOND: i64 = 1_000_000_000;
        let clock = Clock::manual(Timestamp(0));
        let catalog =
            KvCatalog::open(MemoryKv::default(), clock.now(), (0, 0)).expect("the catalog opens");
        let deps = DriveDeps {
            chunks: Arc::<MemoryChunks>::default(),
            catalog: Arc::new(catalog),
            clock: clock.clone(),
            random: |bytes| bytes.fill(7),
        };
        let drive = Drive::open(deps, DriveSettings::default()).expect("the drive opens");
        let actor = Actor::new(Frontend::Dav, 0, 0, "ann");
        let name = Name::new("lock").expect("the name is valid");
        let mut times = Vec::new();
        for _ in 0..3 * MAX_NODES_PER_PATH {
            clock.advance(SECOND);
            let created = drive.make_folder(&actor, NodeId::ROOT, name.clone(), 0o755);
            times.push((created.expect("the folder is created").id, clock.now()));
            clock.advance(SECOND);
            let removed = drive.remove(&actor, NodeId::ROOT, &name, Unlink::EmptyFolder);
            removed.expect("the folder is removed");
        }
        for (node, time) in times.into_iter().step_by(MAX_NODES_PER_PATH / 2) {
            let found = drive
                .history()
                .nodes_named(NodeId::ROOT, &name, time)
                .expect("the history is readable");
            assert!(found.len() <= MAX_NODES_PER_PATH, "{} nodes", found.len());
            assert!(
                found.iter().any(|at_path| at_path.node == node),
                "the node at {time:?} is missing"
            );
        }
    }
}
