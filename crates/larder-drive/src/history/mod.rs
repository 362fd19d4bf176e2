//! Browses and restores earlier versions and deleted nodes.
//!
//! A *state* is one version of a node, together with the period during which a path referred to it.
//! A *tombstone* is a state whose content was permanently deleted. Its node has the draft flag.
//!
//! - `path_nodes` finds the nodes that have or had a path, and `states` bounds how many of their
//!   states are held in memory.
//! - `deleted` lists deleted entries, and `past` lists folders as of an earlier time.
//! - `saves` recognizes the deletions that are only a step of saving a file.
//! - `writers` finds out who has written a file.
//! - `restore` restores a single state. `tree` restores the contents of a deleted folder, and
//!   `rollback` returns a folder's contents to an earlier time. All three commit through `batches`.
//! - `returning` gives a file that comes back its share links and stars.
//! - `filter` searches deletions across the project, and `bulk` restores them in bulk.
//! - `ignored` purges published files that their device has begun to ignore.
//! - `thinning` removes most versions of a busy file when the disk is nearly full.
//! - `undo` takes back the changes of one user or device.
//! - `view` opens an earlier time as a read-only drive.
//!
//! The catalog records history with every commit, and the drive's purge removes it when it expires.
//! Restoring never loses data, because whatever a restore replaces stays in the history.
//!
//! See `docs/design/catalog.md`.

mod batches;
mod bulk;
mod deleted;
mod filter;
mod ignored;
mod moves;
mod past;
mod path_nodes;
mod problems;
mod restore;
mod returning;
mod rollback;
mod saves;
mod states;
mod thinning;
mod tree;
mod undo;
mod view;
mod writers;

pub use bulk::BulkRestore;
pub use deleted::{DeletedEntry, DeletedPage};
pub use filter::{ChangeFilter, DeletionMatch};
pub use ignored::{IGNORED_XATTR, sign_ignored_mark};
pub(crate) use moves::moved_versions_id;
pub use past::{Moment, PastPage};
pub use problems::{Problem, Problems};
pub use restore::Restored;
pub use saves::is_temporary_name;
pub use states::RestorePoint;
pub use thinning::Thinning;
pub use undo::{UndoAction, UndoReport, UndoneChange};
pub(crate) use writers::FileHistory;

use crate::{Actor, Commits, Drive, Retention, Tree, retry_on_conflict};
use larder_core::{DrivePath, Error, ErrorKind, Name, Node, NodeId, Result, Timestamp, stop};
use larder_store::catalog::{OldVersion, PAGE_SIZE, versions};
use larder_store::{Catalog, Durability, Op};
use path_nodes::NodeAtPath;
use problems::tombstone_error;
use states::{StateWindow, is_same_version};
use std::collections::HashSet;

/// One version of a path.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VersionEntry {
    /// The version number, starting at 1 for the oldest. Numbers may change when old history is
    /// purged. The number is 0 for a state that was looked up by time.
    pub number: u64,
    /// The node in that state.
    pub node: Node,
    /// The start of the state: the time of the commit.
    pub since: Timestamp,
    /// When the content replaced the node's previous content; `None` if the history has none.
    pub written_at: Option<Timestamp>,
    /// The end of the state; `None` for the current one.
    pub until: Option<Timestamp>,
    /// True if the state ended with a deletion.
    pub deleted: bool,
    /// True for a tombstone that [thinning](Thinning) has left. Lists of versions omit tombstones.
    pub is_thinned: bool,
    /// In a list of versions, how many were thinned out between the previous entry and this one.
    pub thinned_before: u64,
}

impl VersionEntry {
    /// Returns true if the content of this state was permanently deleted. See
    /// [`OldVersion::is_expired`].
    fn is_tombstone(&self) -> bool {
        self.node.draft
    }
}

/// The earlier versions and the deleted nodes of a drive.
#[derive(Clone, Copy)]
pub struct History<'a> {
    drive: &'a Drive,
    tree: &'a Tree,
    commits: &'a Commits,
    retention: &'a Retention,
    /// A time since which the history is known to be complete, because an open view protects it.
    complete_since: Option<Timestamp>,
    has_link: &'a HasLink<'a>,
}

/// Returns true if a folder has a share link of its own. A drive does not know its links.
pub type HasLink<'a> = dyn Fn(NodeId) -> Result<bool> + Sync + 'a;

impl Drive {
    /// Returns the drive's history of earlier versions and deleted nodes.
    pub fn history(&self) -> History<'_> {
        History {
            drive: self,
            tree: self.tree(),
            commits: self.commits(),
            retention: self.retention(),
            complete_since: None,
            has_link: &|_| Ok(false),
        }
    }
}

impl<'a> History<'a> {
    /// Keeps restores from merging the files of an earlier folder into a folder that has a link.
    #[must_use]
    pub fn with_links(self, has_link: &'a HasLink<'a>) -> Self {
        Self { has_link, ..self }
    }

    fn catalog(&self) -> &'a dyn Catalog {
        &**self.tree.catalog()
    }

    /// Returns the states that `path` has and had, the oldest first: at most the newest 2,000. This
    /// includes every node that ever had the path, even if the node or a folder above it was moved
    /// or deleted since.
    ///
    /// # Errors
    /// `NotFound` if there are none; `Invalid` for the root.
    ///
    /// # Examples
    /// ```rust
    /// # use larder_core::{DrivePath, Name, NodeId};
    /// # use larder_drive::{
    /// #     Actor, Clock, Frontend, Drive, DriveDeps, DriveSettings, RestorePoint, WriteTarget,
    /// # };
    /// # use larder_store::KvCatalog;
    /// # use larder_store::memory::{MemoryChunks, MemoryKv};
    /// # use std::sync::Arc;
    /// # let clock = Clock::system();
    /// # let catalog = Arc::new(KvCatalog::open(MemoryKv::default(), clock.now(), (0, 0))?);
    /// # let random = |bytes: &mut [u8]| bytes.fill(7);
    /// # let parts = DriveDeps { chunks: Arc::new(MemoryChunks::default()), catalog, clock, random };
    /// # let drive = Drive::open(parts, DriveSettings::default())?;
    /// # let actor = Actor::new(Frontend::Dav, 1000, 1000, "anna");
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

    /// Like [`History::versions`], but returns up to 2,000 states on each side of `wanted`.
    pub fn versions_near(
        &self,
        path: &DrivePath,
        wanted: RestorePoint,
    ) -> Result<Vec<VersionEntry>> {
        self.states_near(path, wanted)
            .map(StateWindow::into_versions)
    }

    /// Returns the current path of the node in `state`, if it differs from `path`. Paths can be
    /// long, so callers that build lists should cap their total size.
    pub fn moved_to(&self, state: &VersionEntry, path: &DrivePath) -> Option<DrivePath> {
        self.tree
            .path_of(state.node.id)
            .ok()
            .filter(|current| current != path)
    }

    /// Permanently deletes the content that `path` had until `until`. This covers all consecutive
    /// versions with that content, which [`History::versions`] shows as one entry. The content
    /// leaves the history immediately, and the disk after a later garbage collection.
    ///
    /// # Errors
    /// `NotFound` if no content of this path was replaced at that time; `Invalid` for the root.
    pub fn purge_version(&self, actor: &Actor, path: &DrivePath, until: Timestamp) -> Result<()> {
        let states = self
            .states_near(path, RestorePoint::At(until))?
            .into_sorted();
        // Each group of states is one entry of `versions`.
        let mut groups = states
            .chunk_by(is_same_version)
            .filter_map(|group| group.split_last());
        let replaced = groups.find(|(last, _)| last.until == Some(until) && !last.deleted);
        let not_found =
            || Error::not_found(format!("{path}: no version was replaced at that time"));
        let (last, earlier) = replaced.ok_or_else(not_found)?;

        let file = last.node.id;
        let entry_versions: HashSet<u64> = earlier
            .iter()
            .chain([last])
            .map(|state| state.node.version)
            .collect();
        let purged = self.with_identical_neighbors(file, &entry_versions)?;
        if !purged.contains(&last.node.version) {
            // The file was moved away from this path and still has this content.
            return Err(not_found());
        }

        let ops = purged
            .into_iter()
            .map(|version| Op::ExpireVersion {
                node: file,
                version,
            })
            .collect();
        self.commits
            .commit(actor, Vec::new(), ops, Durability::Power)
            .map(drop)
    }

    /// Permanently deletes all earlier versions of a file, including those from before it got its
    /// current path and the files that it has superseded, and returns their number. Takes one
    /// commit per 1,000 versions.
    ///
    /// # Errors
    /// `Invalid` if `file` is not a file; `Unavailable` if the work of this thread is canceled;
    /// catalog errors.
    pub fn purge_versions(&self, actor: &Actor, file: &Node) -> Result<u64> {
        if !file.is_file() {
            return Err(Error::invalid("only the versions of a file can be purged"));
        }

        let mut count = self.purge_superseded(actor, file.id)?;
        let mut after = None;
        loop {
            stop::check()?;
            // A version is not found if another purge has deleted it since the page was read.
            let was_purged = |error: &Error| error.kind() == ErrorKind::NotFound;
            after = retry_on_conflict(was_purged, || {
                let mut page = self
                    .catalog()
                    .versions_page(file.id, after.as_ref(), PAGE_SIZE)?;
                // Ignore newer versions, so that an application that keeps saving cannot prolong
                // the loop.
                page.retain(|old| old.node.version < file.version);

                // Tombstones are empty, and so are the placeholders that many clients create.
                let with_content = page.iter().filter(|old| old.node.size_bytes() > 0);
                let ops: Vec<Op> = with_content
                    .map(|old| Op::ExpireVersion {
                        node: file.id,
                        version: old.node.version,
                    })
                    .collect();
                let purged = ops.len() as u64;
                if purged > 0 {
                    self.commits
                        .commit(actor, Vec::new(), ops, Durability::Power)?;
                }
                count += purged;
                Ok(page.pop())
            })?;
            if after.is_none() {
                return Ok(count);
            }
        }
    }

    /// Returns the `wanted` versions of a file plus adjacent versions with the same content, which
    /// the file's former paths may show as part of the same entry.
    fn with_identical_neighbors(&self, file: NodeId, wanted: &HashSet<u64>) -> Result<Vec<u64>> {
        let mut found = Vec::new();
        let mut identical_run: Vec<u64> = Vec::new();
        let contents = versions(self.catalog(), file);
        let mut contents = contents
            .filter(|old| !old.as_ref().is_ok_and(OldVersion::is_expired))
            .peekable();
        while let Some(old) = contents.next() {
            let old = old?;
            identical_run.push(old.node.version);

            let next = contents.peek().and_then(|next| next.as_ref().ok());
            if next.is_none_or(|next| next.node.content != old.node.content) {
                let is_wanted = identical_run.iter().any(|version| wanted.contains(version));
                if is_wanted {
                    found.extend_from_slice(&identical_run);
                }
                identical_run.clear();
            }
        }
        Ok(found)
    }

    /// Returns the current and former states of `path` that are closest to `wanted`.
    fn states_near(&self, path: &DrivePath, wanted: RestorePoint) -> Result<StateWindow> {
        if path.is_root() {
            return Err(Error::invalid("the root has no versions"));
        }
        let mut states = StateWindow::around(wanted);
        for at_path in self.nodes_at(path)? {
            self.for_each_state(at_path, |state| {
                stop::check()?;
                // Many clients create a file before they write to it, which is not worth a version.
                let is_last_state = state.until == at_path.until;
                let is_placeholder = state.node.size_bytes() == 0 && !is_last_state;
                if state.is_thinned {
                    states.push_thinned(&state);
                } else if !is_placeholder && !state.is_tombstone() {
                    states.push(state);
                }
                Ok(())
            })?;
        }
        if states.is_empty() {
            return Err(Error::not_found(format!(
                "{path}: no such file or folder, now or in the history"
            )));
        }
        Ok(states)
    }

    /// Returns the state of `name` in `folder` at `time`, unless its content was permanently
    /// deleted.
    fn state_at(
        &self,
        folder: NodeId,
        name: &Name,
        time: Timestamp,
    ) -> Result<Option<VersionEntry>> {
        Ok(self
            .state_or_tombstone_at(folder, name, time)?
            .filter(|state| !state.is_tombstone()))
    }

    /// Returns the state of `name` in `folder` at `time`. Every view of the past uses this lookup,
    /// so that listing, opening and restoring cannot disagree.
    fn state_or_tombstone_at(
        &self,
        folder: NodeId,
        name: &Name,
        time: Timestamp,
    ) -> Result<Option<VersionEntry>> {
        let mut periods = self.nodes_named(folder, name, time)?;
        periods.retain(|period| period.end() > time);
        // If two nodes seem to have had the name at `time`, choose the node that lost it first,
        // because the other node replaced it.
        periods.sort_by_key(|period| period.end());

        for period in periods {
            let mut found = None;
            self.for_each_state(period, |state| {
                let covers_time =
                    state.since <= time && state.until.is_none_or(|until| until > time);
                if covers_time && found.is_none() {
                    found = Some(state);
                }
                stop::check()
            })?;
            if found.is_some() {
                return Ok(found);
            }
        }
        Ok(None)
    }

    /// Resolves `path` name by name as of `time`. Returns `None` for the root.
    ///
    /// # Errors
    /// `NotFound` if the content of that time was permanently deleted.
    fn resolve_at(&self, path: &DrivePath, time: Timestamp) -> Result<Option<VersionEntry>> {
        let mut found: Option<VersionEntry> = None;
        for name in path.names() {
            let folder = match found {
                None => NodeId::ROOT,
                Some(state) if state.node.is_folder() => state.node.id,
                Some(_) => return Ok(None),
            };
            found = self.state_or_tombstone_at(folder, name, time)?;
            if found.is_none() {
                break;
            }
        }
        if let Some(state) = &found
            && state.is_tombstone()
        {
            return Err(tombstone_error(state.is_thinned).context(path));
        }
        Ok(found)
    }

    /// Passes the states that a node had while it had the path to `visit`, the oldest first,
    /// including tombstones.
    fn for_each_state(
        &self,
        at_path: NodeAtPath,
        mut visit: impl FnMut(VersionEntry) -> Result<()>,
    ) -> Result<()> {
        let Some(node) = self.retained_node(at_path.node)?.filter(|node| !node.draft) else {
            return Ok(());
        };

        // Skip the versions that were replaced before the node got the path.
        let predates = |old: &OldVersion| at_path.since.is_some_and(|since| since.is_after(old));
        let mut contents = versions(self.catalog(), node.id).peekable();
        let mut written_at = None;
        while let Some(skipped) = contents.next_if(|old| old.as_ref().is_ok_and(predates)) {
            written_at = Some(skipped?.ended_at);
        }
        let first = if let Some(Ok(old)) = contents.peek() {
            &old.node
        } else {
            &node
        };
        let mut since = match at_path.since {
            Some(since) => since.at,
            None => self.earliest_known_time(first),
        };

        // The last state is the current version, unless the node changed after losing the path.
        let mut last = node;
        let mut is_last_thinned = false;
        for old in contents {
            let old = old?;
            if predates(&old) {
                written_at = Some(old.ended_at);
                continue;
            }
            let is_empty = old.node.size_bytes() == 0;
            if let Some(until) = at_path.until
                && (old.ended_at > until || (is_empty && old.ended_at == until))
            {
                // This is the state that the node had when it lost the path.
                last = old.node;
                is_last_thinned = old.is_thinned;
                break;
            }
            let until = old.ended_at;
            visit(VersionEntry {
                number: 0,
                node: old.node,
                since,
                written_at,
                until: Some(until),
                deleted: false,
                is_thinned: old.is_thinned,
                thinned_before: 0,
            })?;
            since = since.max(until);
            written_at = Some(until);
        }
        visit(VersionEntry {
            number: 0,
            node: last,
            since,
            written_at,
            until: at_path.until,
            deleted: at_path.deleted,
            is_thinned: is_last_thinned,
            thinned_before: 0,
        })
    }

    /// Returns the time since which a node is known to have had `first`, its oldest recorded state.
    /// For a file, this can be later than its creation, because older versions may have expired.
    fn earliest_known_time(&self, first: &Node) -> Timestamp {
        if first.is_file() {
            let unchanged_since = first.ctime.min(self.start());
            unchanged_since.max(first.btime)
        } else {
            first.btime
        }
    }

    /// Returns the time before which history may have expired.
    fn start(&self) -> Timestamp {
        self.complete_since
            .unwrap_or_else(|| self.retention.expired_before())
    }
}
