//! Read-only views of the past: folder listings as of an earlier time, and a timeline of changes.

use super::states::RestorePoint;
use crate::History;
use larder_core::{
    DrivePath, Error, ErrorKind, MINUTE_NS, Name, Node, NodeId, Result, Timestamp, stop,
};
use larder_store::DirEntry;
use larder_store::catalog::{Author, PAGE_SIZE, paginate, versions};
use std::collections::{BTreeMap, HashMap};

/// Changes by the same author that are less than this many nanoseconds apart are grouped into one
/// moment.
const MOMENT_GAP_NS: i64 = MINUTE_NS;
/// Maximum number of change timestamps held in memory. The oldest are dropped first.
const MAX_TIMESTAMPS: usize = 1 << 20;

/// A page of a folder's listing as of an earlier time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PastPage {
    /// The entries, sorted by name.
    pub entries: Vec<DirEntry>,
    /// The name after which the next page begins; `None` at the end.
    pub next: Option<Name>,
}

/// A burst of consecutive changes by one author.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Moment {
    /// Time of the last change.
    pub at: Timestamp,
    /// How many files and folders were added, replaced, renamed or deleted.
    pub changes: u64,
    /// The author of the changes.
    pub author: Author,
}

impl History<'_> {
    /// Returns the author of the change at `time`, which is the time of a deletion or the start of
    /// a version. Devices do not record authors, so only a server knows them.
    pub fn author_at(&self, time: Timestamp) -> Result<Author> {
        self.catalog().author_at(time)
    }

    /// Returns who made the last change of a node.
    pub fn last_author(&self, node: &Node) -> Result<Author> {
        self.author_at(node.ctime)
    }

    /// Returns who last edited a file, or else who put it in its place. The author is unknown if
    /// the history no longer reaches back that far.
    pub fn content_author(&self, node: &Node) -> Result<Author> {
        if let Some(previous) = versions(self.catalog(), node.id).last() {
            return self.author_at(previous?.ended_at);
        }

        // Devices set their own `btime`, and many editors save by renaming a new file.
        if let Some(name) = &node.name {
            let at = (node.parent, name.clone());
            for arrival in paginate(|last| self.catalog().arrivals(&at, last, PAGE_SIZE)) {
                let arrival = arrival?;
                if arrival.node == node.id {
                    return self.author_at(arrival.at);
                }
            }
        }
        if self.earliest_known_time(node) > node.btime {
            return Ok(Author::default());
        }
        self.author_at(node.btime)
    }

    /// Returns the folder that had `path` at `time`. The root path always refers to the root
    /// folder.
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
        Err(Error::new(
            ErrorKind::NotADirectory,
            format!("{path} was not a folder at that time"),
        ))
    }

    /// Returns a page of a folder's entries as of `time`, with their content at that time. The page
    /// covers the next `limit` current or former names after `after`, but at most 1,024, so it may
    /// contain fewer entries. A file whose content of that time was permanently deleted is left
    /// out.
    ///
    /// # Errors
    /// Catalog errors.
    pub fn list_at(
        &self,
        folder: NodeId,
        time: Timestamp,
        after: Option<&Name>,
        limit: usize,
    ) -> Result<PastPage> {
        let mut page = self.list_with_tombstones_at(folder, time, after, limit)?;
        // Tombstones have the draft flag.
        page.entries.retain(|entry| !entry.node.draft);
        Ok(page)
    }

    fn list_with_tombstones_at(
        &self,
        folder: NodeId,
        time: Timestamp,
        after: Option<&Name>,
        limit: usize,
    ) -> Result<PastPage> {
        let mut entries = Vec::new();
        let limit = limit.min(PAGE_SIZE);
        let present = paginate(|last: Option<&DirEntry>| {
            self.catalog()
                .list(folder, last.map(|last| &last.name).or(after), limit + 1)
        });
        let mut present = present
            .map(|entry| entry.map(|entry| entry.name))
            .peekable();

        // `peek` loads the present names before the former names are read. A name that is removed
        // in between then appears in both lists instead of being missed.
        present.peek();
        let mut former = self.catalog().next_removed_name(folder, after)?;

        // Merge the present and the former names, which are both sorted.
        let mut last = after.cloned();
        for _ in 0..limit {
            stop::check()?;
            let is_present = match (present.peek(), &former) {
                (None, None) => {
                    return Ok(PastPage {
                        entries,
                        next: None,
                    });
                }
                (Some(Ok(name)), Some(former)) => name <= former,
                (present, _) => present.is_some(),
            };
            let name = if is_present {
                present.next().transpose()?
            } else {
                former.clone()
            };
            let Some(name) = name else { break };
            if former.as_ref() == Some(&name) {
                former = self.catalog().next_removed_name(folder, Some(&name))?;
            }

            if let Some(state) = self.state_or_tombstone_at(folder, &name, time)? {
                entries.push(DirEntry {
                    name: name.clone(),
                    node: state.node,
                });
            }
            last = Some(name);
        }

        let is_last_page = present.peek().is_none() && former.is_none();
        Ok(PastPage {
            entries,
            next: if is_last_page { None } else { last },
        })
    }

    /// Returns all entries that a folder had at `time`, sorted by name, as [`History::list_at`]
    /// does.
    pub fn entries_at(
        self,
        folder: NodeId,
        time: Timestamp,
    ) -> impl Iterator<Item = Result<DirEntry>> {
        let entries = self.entries_with_tombstones_at(folder, time);
        entries.filter(|entry| !entry.as_ref().is_ok_and(|entry| entry.node.draft))
    }

    /// Like [`History::entries_at`], but includes the files whose content of that time was
    /// permanently deleted. Their nodes have the draft flag.
    pub(super) fn entries_with_tombstones_at(
        self,
        folder: NodeId,
        time: Timestamp,
    ) -> impl Iterator<Item = Result<DirEntry>> {
        let mut after: Option<Name> = None;
        let mut is_done = false;
        let pages = std::iter::from_fn(move || {
            if is_done {
                return None;
            }
            let page = self.list_with_tombstones_at(folder, time, after.as_ref(), PAGE_SIZE);
            after = page.as_ref().ok().and_then(|page| page.next.clone());
            is_done = after.is_none();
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

    /// Returns the moments from `since` to `until` at which something changed below a folder,
    /// newest first. Reads the whole history of the project.
    ///
    /// # Errors
    /// `Unsupported` on a device; errors from the catalog.
    pub fn moments(
        &self,
        folder: NodeId,
        since: Timestamp,
        until: Timestamp,
    ) -> Result<Vec<Moment>> {
        // Whether each known folder is at or below `folder`.
        let mut memo = HashMap::from([(NodeId::ROOT, folder == NodeId::ROOT), (folder, true)]);
        let mut changes_by_time: BTreeMap<Timestamp, u64> = BTreeMap::new();
        self.catalog().for_each_past_change(since, &mut |change| {
            if change.at <= until && self.is_below(change.folder, &mut memo)? {
                *changes_by_time.entry(change.at).or_default() += 1;
                if changes_by_time.len() > MAX_TIMESTAMPS {
                    changes_by_time.pop_first();
                }
            }
            Ok(())
        })?;

        let mut moments: Vec<Moment> = Vec::new();
        let mut next_change_at = until;
        for (at, changes) in changes_by_time.into_iter().rev() {
            let author = self.author_at(at)?;
            let is_close = next_change_at.0.saturating_sub(at.0) < MOMENT_GAP_NS;
            match moments.last_mut() {
                Some(last) if is_close && last.author == author => {
                    last.changes += changes;
                }
                _ => moments.push(Moment {
                    at,
                    changes,
                    author,
                }),
            }
            next_change_at = at;
        }
        Ok(moments)
    }

    /// Returns true if `folder` is at or below a folder that `memo` maps to true. Memoizes the
    /// result for all folders visited.
    fn is_below(&self, folder: NodeId, memo: &mut HashMap<NodeId, bool>) -> Result<bool> {
        let mut visited = Vec::new();
        let mut current = folder;
        let is_below = loop {
            if let Some(is_below) = memo.get(&current) {
                break *is_below;
            }
            visited.push(current);
            match self.find_node(current)? {
                Some(node) if node.parent != current && !visited.contains(&node.parent) => {
                    current = node.parent
                }
                _ => break false,
            }
        };
        memo.extend(visited.into_iter().map(|folder| (folder, is_below)));
        Ok(is_below)
    }
}
