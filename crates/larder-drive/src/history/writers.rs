//! Finds out who has written the contents of a file.
//!
//! The catalog maps the time of a commit to its author, so the task is to find the commit that wrote
//! a content. That is neither when the file got its path, nor its `btime`, which clients can set.

use super::VersionEntry;
use super::saves::{MAX_SAVES, Saves};
use crate::History;
use larder_core::{ErrorKind, Location, MINUTE_NS, Node, NodeId, Result, Timestamp, stop};
use larder_store::catalog::{Arrival, ArrivalKind, Author, PAGE_SIZE, paginate, versions};
use larder_store::kv_catalog::saves as recorded_saves;
use std::collections::{HashMap, HashSet};

/// A write and its commit are at most this many nanoseconds apart.
const SAME_WRITE_NS: i64 = MINUTE_NS;
/// The maximum number of contents in a [`FileHistory`].
const MAX_CONTENTS: usize = 100_000;

/// Everything that the history has of one file.
pub(crate) struct FileHistory {
    /// The nodes that saves have replaced, oldest first, and then the file itself.
    pub(crate) nodes: Vec<Node>,
    /// True if an editor has kept an earlier node as a backup file. `nodes` leaves those out.
    pub(crate) has_backups: bool,
    /// The states of the nodes and backups that have content, oldest first.
    pub(crate) contents: Vec<Node>,
    /// The user who has written all of it, if there is one and the history proves it.
    pub(crate) sole_writer: Option<String>,
}

/// Looks up how nodes got their names. A file that editors have saved shares its name with all its
/// earlier nodes, so each name is read only once.
struct Arrivals<'a> {
    history: History<'a>,
    by_name: HashMap<Location, HashMap<NodeId, Vec<Arrival>>>,
}

impl History<'_> {
    /// Returns who wrote the content of `state`, or who gave a folder its path. The author is
    /// unknown if the history no longer tells.
    pub fn version_author(&self, state: &VersionEntry) -> Result<Author> {
        if state.node.is_folder() {
            return self.author_at(state.since);
        }
        if let Some(written_at) = state.written_at {
            return self.author_at(written_at);
        }

        let mut arrivals = Arrivals::new(*self);
        let first = &state.node;
        let Some(names) = arrivals.names_of(first)? else {
            return Ok(Author::default());
        };
        let created_at = arrivals.creation_times(first, &names)?;

        // This is likely but no proof, because `touch` looks the same.
        let was_write = first.ctime.0.abs_diff(first.mtime.0) <= SAME_WRITE_NS.unsigned_abs();
        if was_write && !self.is_within_history(&created_at)? {
            return self.author_at(first.ctime);
        }
        self.first_writer(first, &created_at)
    }

    /// Returns the history of a node that is not a folder. Returns `None` if it has hard links, or
    /// if its history is too long or cannot be told completely.
    pub(crate) fn file_history(&self, file: &Node) -> Result<Option<FileHistory>> {
        if file.nlink > 1 || file.name.is_none() {
            return Ok(None);
        }

        // Walk from the file to the nodes that it has superseded, under any of its names.
        let mut arrivals = Arrivals::new(*self);
        let mut saves = Saves::new(*self);
        let mut searched_names = HashSet::new();
        let mut superseded: HashMap<NodeId, Vec<NodeId>> = HashMap::new();
        let mut seen = HashSet::from([file.id]);
        let mut pending = vec![file.clone()];
        let mut found = Vec::new();
        while let Some(node) = pending.pop() {
            let Some(names) = arrivals.names_of(&node)? else {
                return Ok(None);
            };
            for name in &names {
                if searched_names.insert(name.clone()) {
                    self.find_superseded(name, &mut saves, &mut superseded)?;
                }
            }
            for earlier in superseded.remove(&node.id).unwrap_or_default() {
                if seen.insert(earlier) {
                    pending.extend(self.retained_node(earlier)?);
                }
            }

            let created_at = arrivals.creation_times(&node, &names)?;
            found.push((node, created_at));
            if found.len() > MAX_SAVES {
                return Ok(None);
            }
        }

        let mut nodes = Vec::new();
        let mut contents = Vec::new();
        let mut writers = HashSet::new();
        let mut has_backups = false;
        for (node, created_at) in found.into_iter().rev() {
            let mut states = Vec::new();
            for old in versions(self.catalog(), node.id).take(MAX_CONTENTS) {
                let old = old?;
                writers.insert(self.author_at(old.ended_at)?.user);
                states.push(old.node);
            }
            states.push(node.clone());

            // The deletion of a node overwrites the only evidence about an old write.
            let first = &states[0];
            let is_provable = first.nlink > 0 || self.is_within_history(&created_at)?;
            let writer = self.first_writer(first, &created_at)?.user;
            writers.insert(writer.filter(|_| is_provable));

            contents.extend(states.into_iter().filter(|state| state.size_bytes() > 0));
            if node.nlink == 0 || node.id == file.id {
                nodes.push(node);
            } else {
                has_backups = true;
            }
            if contents.len() >= MAX_CONTENTS {
                return Ok(None);
            }
        }

        let has_one_writer = writers.len() == 1;
        let writer = writers.into_iter().next().flatten();
        Ok(Some(FileHistory {
            nodes,
            has_backups,
            contents,
            sole_writer: writer.filter(|_| has_one_writer),
        }))
    }

    /// Returns true if a save has replaced the deleted node `id`.
    pub(crate) fn is_superseded(&self, id: NodeId) -> Result<bool> {
        Ok(Saves::new(*self).successor_of(id)?.is_some())
    }

    /// Returns true if a deleted node is an application's temporary file, such as a swap file.
    pub(crate) fn is_temporary(&self, node: &Node) -> Result<bool> {
        let mut saves = Saves::new(*self);
        let Some(deletion) = self.last_deletion(node)? else {
            return Ok(false);
        };
        Ok(!saves.is_listed(&deletion, node)? && saves.successor_of(node.id)?.is_none())
    }

    /// Adds the nodes that have lost `name` and were replaced in a save, by their successors.
    fn find_superseded(
        &self,
        name: &Location,
        saves: &mut Saves<'_>,
        superseded: &mut HashMap<NodeId, Vec<NodeId>>,
    ) -> Result<()> {
        let catalog = self.catalog();
        let deleted = paginate(|last| catalog.deletions_at(name, last, PAGE_SIZE));
        let moved = paginate(|last| catalog.former_names(name, last, PAGE_SIZE));
        let deleted = deleted.map(|deletion| deletion.map(|deletion| deletion.node));
        let moved = moved.map(|former| former.map(|former| former.node));

        for node in deleted.chain(moved) {
            stop::check()?;
            let node = node?;
            let successor = match saves.successor_of(node)? {
                Some(successor) => Some(successor),
                None if self.find_node(node)?.is_some_and(|backup| backup.nlink > 0) => {
                    recorded_saves::successor(catalog, node, name)?
                }
                None => None,
            };
            if let Some(successor) = successor {
                superseded.entry(successor).or_default().push(node);
            }
        }
        Ok(())
    }

    /// Returns who wrote `first`, the oldest state that the history has of its node.
    fn first_writer(&self, first: &Node, created_at: &[Timestamp]) -> Result<Author> {
        let creator = self.author_at(created_at[0])?;
        for time in &created_at[1..] {
            if self.author_at(*time)? != creator {
                return Ok(Author::default());
            }
        }
        if self.is_within_history(created_at)? {
            return Ok(creator);
        }

        // A later write may have left the history, and so may the record that corrects the `btime`.
        // The last change is always recorded, so it has to confirm the creator.
        let is_original = first.mtime.0 <= first.btime.0.saturating_add(SAME_WRITE_NS);
        if is_original && self.author_at(first.ctime)?.user == creator.user {
            Ok(creator)
        } else {
            Ok(Author::default())
        }
    }

    fn is_within_history(&self, times: &[Timestamp]) -> Result<bool> {
        let start = self.retention.history_start()?;
        Ok(times.iter().all(|time| *time >= start))
    }
}

impl<'a> Arrivals<'a> {
    fn new(history: History<'a>) -> Self {
        Self {
            history,
            by_name: HashMap::new(),
        }
    }

    fn of(&mut self, node: NodeId, name: &Location) -> Result<&[Arrival]> {
        if !self.by_name.contains_key(name) {
            let catalog = self.history.catalog();
            let mut by_node: HashMap<NodeId, Vec<Arrival>> = HashMap::new();
            for arrival in paginate(|last| catalog.arrivals(name, last, PAGE_SIZE)) {
                stop::check()?;
                let arrival = arrival?;
                by_node.entry(arrival.node).or_default().push(arrival);
            }
            self.by_name.insert(name.clone(), by_node);
        }
        Ok(self.by_name[name].get(&node).map_or(&[], Vec::as_slice))
    }

    /// Returns the names that a node has had, or `None` if they cannot be looked up at the moment.
    fn names_of(&mut self, node: &Node) -> Result<Option<Vec<Location>>> {
        let mut names = Vec::from_iter(node.name.clone().map(|name| (node.parent, name)));
        if let Some(name) = names.first() {
            let arrivals = self.of(node.id, name)?;
            let is_first_name = arrivals.iter().all(|own| own.kind == ArrivalKind::Created);
            if is_first_name {
                return Ok(Some(names));
            }
        }

        match self.history.drive.removed_names().of(node.id) {
            Ok(removed) => names.extend(removed),
            Err(error)
                if matches!(
                    error.kind(),
                    ErrorKind::Unavailable | ErrorKind::Unsupported
                ) =>
            {
                return Ok(None);
            }
            Err(error) => return Err(error),
        }
        names.sort_unstable();
        names.dedup();
        Ok(Some(names))
    }

    /// Returns the times at which a node with these names may have been created. There is at least
    /// one, and another for each time that a client has replaced the `btime`.
    fn creation_times(&mut self, node: &Node, names: &[Location]) -> Result<Vec<Timestamp>> {
        let mut times = Vec::new();
        for name in names {
            let arrivals = self.of(node.id, name)?.iter();
            let creations = arrivals.filter(|arrival| arrival.kind == ArrivalKind::Created);
            times.extend(creations.map(|arrival| arrival.at));
        }
        if times.is_empty() {
            times.push(node.btime);
        }
        Ok(times)
    }
}
