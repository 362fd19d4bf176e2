//! Restores earlier versions of a path, and deleted nodes.
//!
//! `path_nodes` finds the nodes that have or had a path, and `states` bounds how many of their states are in
//! memory. `deleted` lists deleted names, `restore` brings back a state, and `tree` the contents of a folder,
//! both with the commits of `batches`. `selection` finds deletions in the whole project, and `many` restores
//! them together. `past` shows folders as they were.
//!
//! The catalog records history with each commit, and the purge of the drive removes what is past its end.
//! This module removes nothing: what a restored state replaces stays in the history.
//!
//! See `docs/design/catalog.md`.

mod batches;
mod deleted;
mod many;
mod past;
mod path_nodes;
mod restore;
mod selection;
mod states;
mod tree;

pub use deleted::{DeletedEntry, DeletedPage};
pub use many::RestoredMany;
pub use past::{Moment, PastPage};
pub use restore::Restored;
pub use selection::{DeletionFilter, FoundDeletion};
pub use states::RestorePoint;

use crate::{Actor, Commits, Drive, Retention, Tree};
use larder_core::{DrivePath, Error, Name, Node, NodeId, Result, Timestamp, stop};
use larder_store::catalog::{OldVersion, versions};
use larder_store::{Catalog, Durability, Op};
use path_nodes::NodeAtPath;
use states::{States, is_unchanged};
use std::collections::HashSet;

/// A state that a path had.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VersionEntry {
    /// Counts from 1, the oldest first. A number may change when old history is purged. It is 0 for a
    /// state that was looked up by time.
    pub number: u64,
    /// The node in that state.
    pub node: Node,
    /// The start of the state: the time of the commit.
    pub since: Timestamp,
    /// The end of the state; `None` for the current one.
    pub until: Option<Timestamp>,
    /// It ended by deletion.
    pub deleted: bool,
}

/// The earlier versions and the deleted nodes of a drive.
#[derive(Clone, Copy)]
pub struct History<'a> {
    tree: &'a Tree,
    commits: &'a Commits,
    retention: &'a Retention,
}

impl Drive {
    /// Returns the earlier versions and the deleted nodes.
    pub fn history(&self) -> History<'_> {
        History { tree: self.tree(), commits: self.commits(), retention: self.retention() }
    }
}

impl<'a> History<'a> {
    fn catalog(&self) -> &'a dyn Catalog {
        &**self.tree.catalog()
    }

    /// Returns the states that `path` has and had, the oldest first: at most the newest 2,000. This includes
    /// every node that ever had the path, even if the node or a folder above it was moved or deleted since.
    ///
    /// # Errors
    /// `NotFound` if there are none; `Invalid` for the root.
    ///
    /// # Examples
    /// ```rust
    /// # use larder_core::{DrivePath, Name, NodeId};
    /// # use larder_drive::{
    /// #     Actor, Clock, Door, Drive, DriveParts, DriveSettings, RestorePoint, WriteTarget,
    /// # };
    /// # use larder_store::KvCatalog;
    /// # use larder_store::memory::{MemoryChunks, MemoryKv};
    /// # use std::sync::Arc;
    /// # let clock = Clock::system();
    /// # let catalog = Arc::new(KvCatalog::open(MemoryKv::default(), clock.now(), (0, 0))?);
    /// # let random = |bytes: &mut [u8]| bytes.fill(7);
    /// # let parts = DriveParts { chunks: Arc::new(MemoryChunks::default()), catalog, clock, random };
    /// # let drive = Drive::open(parts, DriveSettings::default())?;
    /// # let actor = Actor::new(Door::Dav, 1000, 1000, "anna");
    /// for text in ["first", "second"] {
    ///     let mut upload = drive.upload();
    ///     upload.write(text.as_bytes())?;
    ///     let name = Name::new("note")?;
    ///     let target =
    ///         WriteTarget { parent: NodeId::ROOT, name, expect: Vec::new(), mtime: None, mode: 0o644 };
    ///     upload.finish(&actor, target)?;
    /// }
    /// let path = DrivePath::parse("/note")?;
    /// assert_eq!(drive.history().versions(&path)?.len(), 2);
    ///
    /// let restored = drive.history().restore(&actor, &path, RestorePoint::Version(1), None)?;
    /// assert_eq!(drive.reader(&restored.node)?.read(0, usize::MAX)?, "first");
    /// # Ok::<(), larder_core::Error>(())
    /// ```
    pub fn versions(&self, path: &DrivePath) -> Result<Vec<VersionEntry>> {
        self.versions_near(path, RestorePoint::Latest)
    }

    /// Does the same for up to 2,000 states on each side of a wanted one.
    pub fn versions_near(&self, path: &DrivePath, wanted: RestorePoint) -> Result<Vec<VersionEntry>> {
        self.states_near(path, wanted).map(States::shown)
    }

    /// Returns where the node of a state of `path` is now, if that is another path. It may be long, so lists
    /// need a limit for these paths.
    pub fn moved_to(&self, state: &VersionEntry, path: &DrivePath) -> Option<DrivePath> {
        self.tree.path_of(state.node.id).ok().filter(|now| now != path)
    }

    /// Deletes the content that `path` had until `until` for good: all versions that [`History::versions`]
    /// shows as this one, because they follow one another with the same content. It is gone from the history
    /// at once, and from the disk after a later garbage collection.
    ///
    /// # Errors
    /// `NotFound` if no content of this path was replaced at that time; `Invalid` for the root.
    pub fn purge_version(&self, actor: &Actor, path: &DrivePath, until: Timestamp) -> Result<()> {
        let states = self.states_near(path, RestorePoint::At(until))?.sorted();
        let mut all = states.chunk_by(is_unchanged).filter_map(<[_]>::split_last);
        let replaced = all.find(|(last, _)| last.until == Some(until) && !last.deleted);
        let missing = || Error::not_found(format!("{path}: no version was replaced at that time"));
        let (last, earlier) = replaced.ok_or_else(missing)?;
        let file = last.node.id;
        let shown: HashSet<u64> = earlier.iter().chain([last]).map(|state| state.node.version).collect();
        let purged = self.with_equal(file, &shown)?;
        if !purged.contains(&last.node.version) {
            // The file left this path with the content that it still has.
            return Err(missing());
        }
        let ops = purged.into_iter().map(|version| Op::ExpireVersion { node: file, version }).collect();
        self.commits.commit(actor, Vec::new(), ops, Durability::Power).map(drop)
    }

    /// Returns the `wanted` versions of a file, and those next to them with the same content: former paths of
    /// the file may show more of them as one version.
    fn with_equal(&self, file: NodeId, wanted: &HashSet<u64>) -> Result<Vec<u64>> {
        let mut found = Vec::new();
        let mut equal: Vec<u64> = Vec::new();
        let contents = versions(self.catalog(), file);
        let mut contents = contents.filter(|old| !old.as_ref().is_ok_and(OldVersion::is_expired)).peekable();
        while let Some(old) = contents.next() {
            let old = old?;
            equal.push(old.node.version);
            let next = contents.peek().and_then(|next| next.as_ref().ok());
            if next.is_none_or(|next| next.node.content != old.node.content) {
                let is_wanted = equal.iter().any(|version| wanted.contains(version));
                found.extend(equal.drain(..).filter(|_| is_wanted));
            }
        }
        Ok(found)
    }

    /// Returns the states that `path` has and had around a wanted one.
    fn states_near(&self, path: &DrivePath, wanted: RestorePoint) -> Result<States> {
        if path.is_root() {
            return Err(Error::invalid("the root has no versions"));
        }
        let mut states = States::around(wanted);
        for at_path in self.nodes_at(path)? {
            self.each_state(at_path, |state| {
                stop::check()?;
                states.push(state);
                Ok(())
            })?;
        }
        if states.is_empty() {
            return Err(Error::not_found(format!("{path}: no such file or folder, now or in the history")));
        }
        Ok(states)
    }

    /// Returns the state of `name` in `folder` at `time`.
    fn state_at(&self, folder: NodeId, name: &Name, time: Timestamp) -> Result<Option<VersionEntry>> {
        let mut states = States::around(RestorePoint::At(time));
        for at_path in self.nodes_named(folder, name, time)? {
            self.each_state(at_path, |state| {
                states.push(state);
                Ok(())
            })?;
        }
        Ok(states.current_at(time))
    }

    /// Passes the states that a node had while it had the path to `visit`, the oldest first.
    fn each_state(
        &self,
        at_path: NodeAtPath,
        mut visit: impl FnMut(VersionEntry) -> Result<()>,
    ) -> Result<()> {
        let Some(node) = self.kept_node(at_path.node)?.filter(|node| !node.draft) else { return Ok(()) };
        let is_behind = |old: &OldVersion| at_path.since.is_some_and(|since| since.is_behind(old));
        let contents = versions(self.catalog(), node.id);
        let mut contents = contents.filter(|old| !old.as_ref().is_ok_and(is_behind)).peekable();
        let first = if let Some(Ok(old)) = contents.peek() { &old.node } else { &node };
        let mut since = at_path.since.map_or_else(|| self.known_since(first), |since| since.at);
        let mut last = Some(node);
        let entry = |node, since, until, deleted| VersionEntry { number: 0, node, since, until, deleted };
        for old in contents {
            let old = old?;
            // Empty content is recorded only when the file leaves a name with it.
            let is_empty = old.node.size_bytes() == 0;
            if at_path.until.is_some_and(|until| old.until > until || (is_empty && old.until == until)) {
                // The state in which it left the path.
                last = (!old.is_expired()).then_some(old.node);
                break;
            }
            if is_empty && !old.is_expired() {
                // It left another name. Here, empty content is not a version.
                continue;
            }
            let until = old.until;
            if !old.is_expired() {
                visit(entry(old.node, since, Some(until), false))?;
            }
            since = since.max(until);
        }
        last.map_or(Ok(()), |last| visit(entry(last, since, at_path.until, at_path.deleted)))
    }

    /// Returns since when a node is known to have had its oldest recorded state. Before the history begins, a
    /// file may have had another content.
    fn known_since(&self, first: &Node) -> Timestamp {
        let begins = Timestamp(self.retention.accepted_now().0.saturating_sub(self.retention.history_ns()));
        if first.is_file() { first.btime.max(first.ctime.min(begins)) } else { first.btime }
    }
}
