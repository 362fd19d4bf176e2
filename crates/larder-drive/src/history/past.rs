//! Folders as they were, and the moments at which something changed. Nothing here changes the drive.

use super::states::RestorePoint;
use crate::History;
use larder_core::{DrivePath, Error, ErrorKind, MINUTE_NS, Name, Node, NodeId, Result, Timestamp, stop};
use larder_store::DirEntry;
use larder_store::catalog::{Author, PAGE, paged};
use std::collections::{BTreeMap, HashMap};

/// Changes by one author that follow one another faster than this, in nanoseconds, are one moment for people.
const MOMENT_NS: i64 = MINUTE_NS;
/// The most times of changes that are kept in memory. Beyond it, the oldest ones are left out.
const TIMES_MAX: usize = 1 << 20;

/// A part of a folder as it was.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PastPage {
    /// The entries, by name.
    pub entries: Vec<DirEntry>,
    /// The name after which the next page begins; `None` at the end.
    pub next: Option<Name>,
}

/// Changes that one author made without a pause.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Moment {
    /// When the last of them was made.
    pub at: Timestamp,
    /// How many files and folders were added, replaced, renamed or deleted.
    pub changes: u64,
    /// Who made them.
    pub by: Author,
}

impl History<'_> {
    /// Returns who made the change of the history that has this time: that of a deletion, or the start of a
    /// version. On a device, only its server knows that.
    pub fn author_at(&self, time: Timestamp) -> Result<Author> {
        self.catalog().author_at(time)
    }

    /// Returns who made the last change of a node.
    pub fn last_author(&self, node: &Node) -> Result<Author> {
        self.author_at(node.ctime)
    }

    /// Returns the folder that had `path` at `time`. The root is always the same.
    ///
    /// # Errors
    /// `NotFound` if nothing had the path then; `NotADirectory`.
    pub fn folder_at(&self, path: &DrivePath, time: Timestamp) -> Result<NodeId> {
        if path.is_root() {
            return Ok(NodeId::ROOT);
        }
        let state = self.state_to_restore(path, RestorePoint::At(time))?;
        if state.node.is_folder() {
            return Ok(state.node.id);
        }
        Err(Error::new(ErrorKind::NotADirectory, format!("{path} was not a folder then")))
    }

    /// Returns the entries that a folder had at `time`, with the content of then: those of the next `limit`
    /// names after `after` that the folder has or had.
    ///
    /// # Errors
    /// `Unsupported` on a device; errors from the catalog.
    pub fn list_at(
        &self,
        folder: NodeId,
        time: Timestamp,
        after: Option<&Name>,
        limit: usize,
    ) -> Result<PastPage> {
        let mut entries = Vec::new();
        let present = paged(|last: Option<&DirEntry>| {
            self.catalog().list(folder, last.map(|last| &last.name).or(after), PAGE.min(limit + 1))
        });
        let mut present = present.map(|entry| entry.map(|entry| entry.name)).peekable();
        let mut lost = self.catalog().next_lost_name(folder, after)?;
        let mut last = after.cloned();
        for _ in 0..limit {
            stop::check()?;
            let is_present = match (present.peek(), &lost) {
                (None, None) => return Ok(PastPage { entries, next: None }),
                (Some(Ok(name)), Some(lost)) => name <= lost,
                (present, _) => present.is_some(),
            };
            let name = if is_present { present.next().transpose()? } else { lost.clone() };
            let Some(name) = name else { break };
            if lost.as_ref() == Some(&name) {
                lost = self.catalog().next_lost_name(folder, Some(&name))?;
            }
            if let Some(state) = self.state_at(folder, &name, time)? {
                entries.push(DirEntry { name: name.clone(), node: state.node });
            }
            last = Some(name);
        }
        let is_over = present.peek().is_none() && lost.is_none();
        Ok(PastPage { entries, next: last.filter(|_| !is_over) })
    }

    /// Returns all entries that a folder had at `time`, by name.
    pub fn entries_at(self, folder: NodeId, time: Timestamp) -> impl Iterator<Item = Result<DirEntry>> {
        let mut next = Some(None);
        let pages = std::iter::from_fn(move || {
            let after: Option<Name> = next.take()?;
            let page = self.list_at(folder, time, after.as_ref(), PAGE);
            next = page.as_ref().ok().and_then(|page| page.next.clone()).map(Some);
            Some(page)
        });
        pages.flat_map(|page| {
            let (entries, error) = match page {
                Ok(page) => (page.entries, None),
                Err(error) => (Vec::new(), Some(error)),
            };
            entries.into_iter().map(Ok).chain(error.map(Err))
        })
    }

    /// Returns the moments from `since` to `until` at which something changed below a folder, newest first.
    /// Reads the whole history of the project.
    ///
    /// # Errors
    /// `Unsupported` on a device; errors from the catalog.
    pub fn moments(&self, folder: NodeId, since: Timestamp, until: Timestamp) -> Result<Vec<Moment>> {
        let mut below = HashMap::from([(NodeId::ROOT, folder == NodeId::ROOT), (folder, true)]);
        let mut times: BTreeMap<Timestamp, u64> = BTreeMap::new();
        self.catalog().each_past_change(since, &mut |parent, at| {
            if at <= until && self.is_below(parent, &mut below)? {
                *times.entry(at).or_default() += 1;
                if times.len() > TIMES_MAX {
                    times.pop_first();
                }
            }
            Ok(())
        })?;
        let mut moments: Vec<Moment> = Vec::new();
        let mut later = until;
        for (at, changes) in times.into_iter().rev() {
            let by = self.author_at(at)?;
            match moments.last_mut() {
                Some(last) if last.by == by && later.0.saturating_sub(at.0) < MOMENT_NS => {
                    last.changes += changes;
                }
                _ => moments.push(Moment { at, changes, by }),
            }
            later = at;
        }
        Ok(moments)
    }

    /// Returns true if `folder` is one for which `known` has true, or below one. Adds what it learns.
    fn is_below(&self, folder: NodeId, known: &mut HashMap<NodeId, bool>) -> Result<bool> {
        let mut passed = Vec::new();
        let mut at = folder;
        let is_below = loop {
            if let Some(is_below) = known.get(&at) {
                break *is_below;
            }
            passed.push(at);
            match self.known_node(at)? {
                Some(node) if node.parent != at && !passed.contains(&node.parent) => at = node.parent,
                _ => break false,
            }
        };
        known.extend(passed.into_iter().map(|folder| (folder, is_below)));
        Ok(is_below)
    }
}
