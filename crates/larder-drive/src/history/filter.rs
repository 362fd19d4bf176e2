//! Searches a project's deletions by path, time and author.

use super::deleted::DeletedEntry;
use super::saves::Saves;
use crate::{History, is_in_tree};
use larder_core::{DrivePath, Node, NodeId, Result, Timestamp, existing, stop};
use larder_store::catalog::{Author, Deleted, PAGE_SIZE};
use std::collections::HashMap;

/// Maximum number of entries to count in a deleted folder.
const MAX_COUNTED_CHILDREN: usize = 10_000;

/// Selects changes by path, author and time. Fields that are `None` match everything.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ChangeFilter {
    /// Matches changes at or below this path.
    pub path: DrivePath,
    /// The name of the user who made the change.
    pub user: Option<String>,
    /// The name of the device on which the change was made. An empty name matches changes without a
    /// device, such as changes in a browser.
    pub device: Option<String>,
    /// The earliest time, inclusive.
    pub since: Option<Timestamp>,
    /// The latest time, inclusive.
    pub until: Option<Timestamp>,
}

impl ChangeFilter {
    pub(super) fn matches_time(&self, at: Timestamp) -> bool {
        self.since.is_none_or(|since| at >= since) && self.until.is_none_or(|until| at <= until)
    }

    pub(super) fn matches_author(&self, author: &Author) -> bool {
        let author_device = author.device.as_deref().unwrap_or_default();
        let matches_user = self.user.is_none() || self.user == author.user;
        let matches_device = self
            .device
            .as_ref()
            .is_none_or(|device| device == author_device);
        matches_user && matches_device
    }

    pub(super) fn matches_path(&self, path: &DrivePath) -> bool {
        self.path.is_root() || self.path.contains(path)
    }
}

/// A deletion that was found, with its path and author.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeletionMatch {
    /// The deletion, and the node as it is in the history.
    pub entry: DeletedEntry,
    /// The path that the node had.
    pub path: DrivePath,
    /// Who deleted it.
    pub author: Author,
}

/// The chronological sort key of a deletion.
pub(super) type DeletionOrder = (Timestamp, NodeId);

impl DeletionMatch {
    fn sort_key(&self) -> DeletionOrder {
        (self.entry.deletion.at, self.entry.deletion.node)
    }
}

/// A search over deletions. Caches the authors and folder paths that many deletions share.
struct DeletionSearch<'a> {
    history: History<'a>,
    filter: &'a ChangeFilter,
    saves: Saves<'a>,
    /// Cached authors, by commit time.
    authors: HashMap<Timestamp, Author>,
    /// The most recently looked up folder and its path. The path is `None` if the folder is
    /// deleted.
    folder: Option<(NodeId, Option<DrivePath>)>,
}

impl<'a> DeletionSearch<'a> {
    fn new(history: History<'a>, filter: &'a ChangeFilter) -> Self {
        Self {
            history,
            filter,
            saves: Saves::new(history),
            authors: HashMap::new(),
            folder: None,
        }
    }

    /// Calls `visit` for each matching, restorable deletion, ordered by folder, name and time.
    /// Entries inside a deleted folder are skipped, because they are restored with that folder.
    fn for_each(&mut self, mut visit: impl FnMut(DeletionMatch) -> Result<()>) -> Result<()> {
        let mut after = None;
        loop {
            let page = self
                .history
                .catalog()
                .all_deleted(after.as_ref(), PAGE_SIZE)?;
            let Some(last) = page.last() else {
                return Ok(());
            };
            after = Some(last.clone());
            for deletion in page {
                stop::check()?;
                if let Some(found) = self.check_match(deletion)? {
                    visit(found)?;
                }
            }
        }
    }

    fn check_match(&mut self, deletion: Deleted) -> Result<Option<DeletionMatch>> {
        if !self.filter.matches_time(deletion.at) {
            return Ok(None);
        }
        let author = self.author(deletion.at)?;
        if !self.filter.matches_author(&author) {
            return Ok(None);
        }
        let Some(folder) = self.path_of(deletion.parent)? else {
            return Ok(None);
        };
        let deleted_path = folder.join(deletion.name.clone());
        if !self.filter.matches_path(&deleted_path) {
            return Ok(None);
        }
        let Some(node) = self.history.visible_deleted(&deletion)? else {
            return Ok(None);
        };
        if !self.saves.is_listed(&deletion, &node)? {
            return Ok(None);
        }

        Ok(Some(DeletionMatch {
            entry: DeletedEntry { deletion, node },
            path: deleted_path,
            author,
        }))
    }

    fn author(&mut self, at: Timestamp) -> Result<Author> {
        if let Some(author) = self.authors.get(&at) {
            return Ok(author.clone());
        }
        let author = self.history.author_at(at)?;
        if self.authors.len() >= PAGE_SIZE {
            self.authors.clear();
        }
        self.authors.insert(at, author.clone());
        Ok(author)
    }

    /// Returns the path of a folder, or `None` if it is deleted. Caches only the last folder, since
    /// entries are grouped by folder.
    fn path_of(&mut self, folder: NodeId) -> Result<Option<DrivePath>> {
        if let Some((last, path)) = &self.folder
            && *last == folder
        {
            return Ok(path.clone());
        }
        let exists = existing(is_in_tree(self.history.catalog(), folder))?.unwrap_or(false);
        let path = if exists {
            existing(self.history.tree.path_of(folder))?
        } else {
            None
        };
        self.folder = Some((folder, path.clone()));
        Ok(path)
    }
}

impl History<'_> {
    /// Returns the newest `limit` deletions that match `filter`, newest first. Pass `before` to
    /// continue from an earlier page. Each call scans all deletions of the project.
    ///
    /// # Errors
    /// `Unsupported` on a device; catalog errors.
    pub fn newest_deleted(
        &self,
        filter: &ChangeFilter,
        before: Option<DeletionOrder>,
        limit: usize,
    ) -> Result<Vec<DeletionMatch>> {
        let mut newest: Vec<DeletionMatch> = Vec::new();
        let keep_newest = |found: &mut Vec<DeletionMatch>| {
            found.sort_unstable_by_key(|found| std::cmp::Reverse(found.sort_key()));
            found.truncate(limit);
        };
        let add = |found: DeletionMatch| -> Result<()> {
            if before.is_none_or(|before| found.sort_key() < before) {
                newest.push(found);
                // Trim now and then, to bound memory without sorting after every match.
                if newest.len() > 2 * limit.max(PAGE_SIZE) {
                    keep_newest(&mut newest);
                }
            }
            Ok(())
        };

        DeletionSearch::new(*self, filter).for_each(add)?;
        keep_newest(&mut newest);
        Ok(newest)
    }

    /// Returns the number of direct children that a deleted folder contained. If the folder was
    /// empty, returns the number of entries that had been deleted from it instead. Returns `None`
    /// for a file, or if there are more than 10,000.
    pub fn deleted_child_count(&self, node: &Node) -> Result<Option<u64>> {
        if !node.is_folder() {
            return Ok(None);
        }
        let mut count = self
            .catalog()
            .list(node.id, None, MAX_COUNTED_CHILDREN + 1)?
            .len();
        if count == 0 {
            count = self
                .catalog()
                .deleted_page(node.id, None, MAX_COUNTED_CHILDREN + 1)?
                .len();
        }
        Ok((count <= MAX_COUNTED_CHILDREN).then_some(count as u64))
    }
}
