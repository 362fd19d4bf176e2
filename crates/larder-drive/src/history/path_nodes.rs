//! Finds the nodes that have or had a path: the present one, deleted ones, and those that were moved away,
//! directly or with a folder above them.

use crate::{History, is_purged};
use larder_core::{DrivePath, ErrorKind, Location, Name, Node, NodeId, Result, Timestamp, existing, stop};
use larder_store::catalog::{Arrival, OldVersion, PAGE, paged};
use std::collections::VecDeque;

/// Maximum number of nodes that are followed at each step of a path, the newest first. Bounds the cost of
/// names that were reused often.
const PATH_NODES_MAX: usize = 1000;

/// A node that has or had a path, and the time for which it did.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct NodeAtPath {
    pub(super) node: NodeId,
    /// The time at which the node got the path; `None` if it had the path from its creation on, or since
    /// before the history begins.
    pub(super) since: Option<PathStart>,
    /// The time at which the node lost the path; `None` if it still has it.
    pub(super) until: Option<Timestamp>,
    /// It lost the path because the node, or a folder above it, was deleted.
    pub(super) deleted: bool,
}

/// When a node got a path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct PathStart {
    pub(super) at: Timestamp,
    /// The node's version until then; 0 if it got the path because a folder above it was moved.
    version: u64,
}

impl PathStart {
    /// Returns true if a content was replaced before this. Both the time and the version have to agree, so
    /// that a clock that was set back hides nothing.
    pub(super) fn is_behind(self, old: &OldVersion) -> bool {
        old.until <= self.at && (self.version == 0 || old.node.version <= self.version)
    }
}

impl NodeAtPath {
    /// Creates the entry of a node that always had its path.
    pub(super) fn always(node: NodeId) -> NodeAtPath {
        NodeAtPath { node, since: None, until: None, deleted: false }
    }

    /// Returns the time for which the node had its name in `folder` while the folder had its own path; `None`
    /// if there is none.
    fn within(self, folder: NodeAtPath) -> Option<NodeAtPath> {
        let is_over = |until: Option<Timestamp>, since: Option<PathStart>| {
            until.zip(since).is_some_and(|(until, since)| until < since.at)
        };
        if is_over(self.until, folder.since) || is_over(folder.until, self.since) {
            return None;
        }
        let since = match (self.since, folder.since) {
            (Some(own), Some(above)) if own.at >= above.at => Some(own),
            (own, None) => own,
            (_, Some(above)) => Some(PathStart { version: 0, ..above }),
        };
        let (until, deleted) = match (self.until, folder.until) {
            (_, None) => (self.until, self.deleted),
            (Some(own), Some(above)) if own <= above => (self.until, self.deleted),
            _ => (folder.until, folder.deleted),
        };
        Some(NodeAtPath { node: self.node, since, until, deleted })
    }
}

impl History<'_> {
    /// Returns the nodes that have or had `path`, as far back as the history goes, once for each period. The
    /// node that has it now comes last.
    pub(super) fn nodes_at(&self, path: &DrivePath) -> Result<Vec<NodeAtPath>> {
        let mut found = vec![NodeAtPath::always(NodeId::ROOT)];
        for name in path.names() {
            let mut next = Vec::new();
            for folder in found {
                stop::check()?;
                for at_path in self.nodes_named(folder.node, name, ends(folder))? {
                    if !self.was_created_after_move(at_path, folder)? {
                        next.extend(at_path.within(folder));
                    }
                }
            }
            next.sort_unstable_by_key(|at_path| (ends(*at_path), at_path.node));
            next.drain(..next.len().saturating_sub(PATH_NODES_MAX));
            found = next;
        }
        Ok(found)
    }

    /// Returns true if a node was created in `folder` after the folder had been moved away from its path. The
    /// name that a node is created with has no arrival record, so the creation time decides.
    ///
    /// Deleted folders are not checked: nothing is created in them, and a wrong creation time must not hide a
    /// file that has no other path.
    fn was_created_after_move(&self, at_path: NodeAtPath, folder: NodeAtPath) -> Result<bool> {
        let Some(moved) = folder.until else { return Ok(false) };
        if folder.deleted || at_path.since.is_some() {
            return Ok(false);
        }
        Ok(self.known_node(at_path.node)?.is_some_and(|node| node.btime > moved))
    }

    /// Returns the nodes that have or had a name in a folder. Of a name that was reused often, returns only
    /// some: those that lost it last before `time`, and first after it.
    pub(super) fn nodes_named(
        &self,
        folder: NodeId,
        name: &Name,
        time: Timestamp,
    ) -> Result<Vec<NodeAtPath>> {
        let place = (folder, name.clone());
        let lost = |node, until| NodeAtPath { until: Some(until), ..NodeAtPath::always(node) };
        let deleted = paged(|last| self.catalog().deleted_as(&place, last, PAGE));
        let deleted =
            deleted.map(|gone| gone.map(|gone| NodeAtPath { deleted: true, ..lost(gone.node, gone.at) }));
        let moved = paged(|last| self.catalog().moved_away(&place, last, PAGE));
        let moved = moved.map(|former| former.map(|former| lost(former.node, former.until)));
        let mut found = Vec::from(nearest(deleted, time)?);
        found.extend(nearest(moved, time)?);
        match self.tree.lookup(folder, name) {
            Ok(node) => found.push(NodeAtPath::always(node.id)),
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {}
            Err(error) => return Err(error),
        }
        self.add_starts(&place, &mut found)?;
        Ok(found)
    }

    /// Adds since when each node had its name in a folder: since it last got the name before it lost it.
    fn add_starts(&self, place: &Location, found: &mut [NodeAtPath]) -> Result<()> {
        found.sort_unstable_by_key(|at_path| (at_path.node, ends(*at_path)));
        // They come in the order of their times.
        for arrival in paged(|last| self.catalog().arrivals(place, last, PAGE)) {
            stop::check()?;
            let Arrival { node, at, version } = arrival?;
            let next = found.partition_point(|at_path| (at_path.node, ends(*at_path)) < (node, at));
            if let Some(at_path) = found.get_mut(next).filter(|at_path| at_path.node == node) {
                at_path.since = Some(PathStart { at, version });
            }
        }
        // On a device, a node may lose a name twice after one arrival.
        for next in 1..found.len() {
            let before = found[next - 1];
            if found[next].node == before.node {
                found[next].since = found[next].since.or(before.since);
            }
        }
        Ok(())
    }

    /// Returns the node, or `None` if it is no longer in the history.
    pub(super) fn kept_node(&self, id: NodeId) -> Result<Option<Node>> {
        match self.known_node(id)? {
            Some(node) if is_purged(self.catalog(), &node)? => Ok(None),
            node => Ok(node),
        }
    }

    /// Returns the node, or `None` if the catalog no longer has it. It may have been deleted for good.
    pub(super) fn known_node(&self, id: NodeId) -> Result<Option<Node>> {
        existing(self.catalog().node(id))
    }
}

fn ends(at_path: NodeAtPath) -> Timestamp {
    at_path.until.unwrap_or(Timestamp(i64::MAX))
}

/// Returns up to [`PATH_NODES_MAX`] of the nodes that lost a name: the last ones before `time`, and the first
/// ones after it. `lost` has all of them in the order of their ends, which may be millions.
fn nearest(lost: impl Iterator<Item = Result<NodeAtPath>>, time: Timestamp) -> Result<VecDeque<NodeAtPath>> {
    let mut near = VecDeque::new();
    let mut later = 0;
    for at_path in lost {
        stop::check()?;
        let at_path = at_path?;
        near.push_back(at_path);
        if near.len() > PATH_NODES_MAX {
            near.pop_front();
        }
        later += usize::from(ends(at_path) > time);
        if later == PATH_NODES_MAX / 2 {
            break;
        }
    }
    Ok(near)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Actor, Clock, Door, Drive, DriveParts, DriveSettings};
    use larder_store::KvCatalog;
    use larder_store::catalog::Unlink;
    use larder_store::memory::{MemoryChunks, MemoryKv};
    use std::sync::Arc;

    #[test]
    fn of_a_name_that_is_reused_often_few_nodes_are_kept() {
        const SECOND: i64 = 1_000_000_000;
        let clock = Clock::manual(Timestamp(0));
        let catalog = KvCatalog::open(MemoryKv::default(), clock.now(), (0, 0)).expect("the catalog opens");
        let parts = DriveParts {
            chunks: Arc::<MemoryChunks>::default(),
            catalog: Arc::new(catalog),
            clock: clock.clone(),
            random: |bytes| bytes.fill(7),
        };
        let drive = Drive::open(parts, DriveSettings::default()).expect("the drive opens");
        let actor = Actor::new(Door::Dav, 0, 0, "ann");
        let name = Name::new("lock").expect("the name is valid");
        let mut times = Vec::new();
        for _ in 0..3 * PATH_NODES_MAX {
            clock.advance(SECOND);
            let made = drive.make_folder(&actor, NodeId::ROOT, name.clone(), 0o755);
            times.push((made.expect("the folder is created").id, clock.now()));
            clock.advance(SECOND);
            let removed = drive.remove(&actor, NodeId::ROOT, &name, Unlink::EmptyFolder);
            removed.expect("the folder is removed");
        }
        for (node, time) in times.into_iter().step_by(PATH_NODES_MAX / 2) {
            let found =
                drive.history().nodes_named(NodeId::ROOT, &name, time).expect("the history is readable");
            assert!(found.len() <= PATH_NODES_MAX, "{} nodes", found.len());
            assert!(found.iter().any(|at_path| at_path.node == node), "that of {time:?}");
        }
    }
}
