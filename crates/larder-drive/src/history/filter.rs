//! Finds deletions in a whole project, by place, time and author.

use super::deleted::DeletedEntry;
use crate::{History, is_in_tree};
use larder_core::{DrivePath, Node, NodeId, Result, Timestamp, existing, stop};
use larder_store::catalog::{Author, Deleted, PAGE};
use std::collections::HashMap;

/// The most entries that are counted in a deleted folder.
const MEMBERS_MAX: usize = 10_000;

/// Selects deletions. All that is `None` selects everything.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DeletionFilter {
    /// The folder or file at or below which something was deleted.
    pub path: DrivePath,
    /// The name of the user who deleted it.
    pub by: Option<String>,
    /// The name of the device on which it was deleted.
    pub device: Option<String>,
    /// The first time.
    pub since: Option<Timestamp>,
    /// The last time.
    pub until: Option<Timestamp>,
}

/// A deletion that was found, with its path and author.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FoundDeletion {
    /// The deletion, and the node as it is in the history.
    pub entry: DeletedEntry,
    /// The path that the node had.
    pub path: DrivePath,
    /// Who deleted it.
    pub by: Author,
}

/// The order of a list: the newest comes last.
pub(super) type DeletionOrder = (Timestamp, NodeId);

impl FoundDeletion {
    fn order(&self) -> DeletionOrder {
        (self.entry.gone.at, self.entry.gone.node)
    }
}

/// A search for deletions. It remembers what many of them have in common.
pub(super) struct DeletionSearch<'a> {
    history: History<'a>,
    filter: &'a DeletionFilter,
    /// Who made the commits of some times.
    authors: HashMap<Timestamp, Author>,
    /// The path of the last folder; `None` if it is deleted.
    folder: Option<(NodeId, Option<DrivePath>)>,
}

impl<'a> DeletionSearch<'a> {
    pub(super) fn new(history: History<'a>, filter: &'a DeletionFilter) -> Self {
        Self { history, filter, authors: HashMap::new(), folder: None }
    }

    /// Calls `visit` for the selected deletions that can be restored, by folder, then by name, oldest first.
    /// Those in a folder that is deleted, too, come back with it, and are left out.
    pub(super) fn each(&mut self, mut visit: impl FnMut(FoundDeletion) -> Result<()>) -> Result<()> {
        let mut after = None;
        loop {
            let page = self.history.catalog().all_deleted(after.as_ref(), PAGE)?;
            let Some(last) = page.last() else { return Ok(()) };
            after = Some(last.clone());
            for gone in page {
                stop::check()?;
                if let Some(found) = self.selected(gone)? {
                    visit(found)?;
                }
            }
        }
    }

    fn selected(&mut self, gone: Deleted) -> Result<Option<FoundDeletion>> {
        let DeletionFilter { path, by, device, since, until } = self.filter;
        if since.is_some_and(|since| gone.at < since) || until.is_some_and(|until| gone.at > until) {
            return Ok(None);
        }
        let author = self.author(gone.at)?;
        let is_wanted = |wanted: &Option<String>, name: &Option<String>| wanted.is_none() || wanted == name;
        if !is_wanted(by, &author.user) || !is_wanted(device, &author.device) {
            return Ok(None);
        }
        let Some(folder) = self.path_of(gone.parent)? else { return Ok(None) };
        let at = folder.join(gone.name.clone());
        if !path.is_root() && !path.contains(&at) {
            return Ok(None);
        }
        let node = self.history.shown_deleted(&gone)?;
        Ok(node.map(|node| FoundDeletion { entry: DeletedEntry { gone, node }, path: at, by: author }))
    }

    fn author(&mut self, at: Timestamp) -> Result<Author> {
        if let Some(author) = self.authors.get(&at) {
            return Ok(author.clone());
        }
        let author = self.history.author_at(at)?;
        if self.authors.len() >= PAGE {
            self.authors.clear();
        }
        self.authors.insert(at, author.clone());
        Ok(author)
    }

    /// Returns the path of a folder, or `None` if it is deleted. The names of one folder follow one another.
    fn path_of(&mut self, folder: NodeId) -> Result<Option<DrivePath>> {
        if let Some((last, path)) = &self.folder
            && *last == folder
        {
            return Ok(path.clone());
        }
        let exists = existing(is_in_tree(self.history.catalog(), folder))?.unwrap_or_default();
        let path = if exists { existing(self.history.tree.path_of(folder))? } else { None };
        self.folder = Some((folder, path.clone()));
        Ok(path)
    }
}

impl History<'_> {
    /// Returns the newest `limit` deletions that `filter` selects, newest first. With `before`, those before
    /// that deletion. Each call reads all deletions of the project.
    ///
    /// # Errors
    /// `Unsupported` on a device; errors from the catalog.
    pub fn newest_deleted(
        &self,
        filter: &DeletionFilter,
        before: Option<DeletionOrder>,
        limit: usize,
    ) -> Result<Vec<FoundDeletion>> {
        let mut newest: Vec<FoundDeletion> = Vec::new();
        let sort = |found: &mut Vec<FoundDeletion>| {
            found.sort_unstable_by_key(|found| std::cmp::Reverse(found.order()));
            found.truncate(limit);
        };
        DeletionSearch::new(*self, filter).each(|found| {
            if before.is_none_or(|before| found.order() < before) {
                newest.push(found);
                if newest.len() > 2 * limit.max(PAGE) {
                    sort(&mut newest);
                }
            }
            Ok(())
        })?;
        sort(&mut newest);
        Ok(newest)
    }

    /// Returns how many files and folders a deleted folder had, or had lost before, without those in folders
    /// in it; `None` for a file, and for more than 10,000.
    pub fn deleted_members(&self, node: &Node) -> Result<Option<u64>> {
        if !node.is_folder() {
            return Ok(None);
        }
        let mut count = self.catalog().list(node.id, None, MEMBERS_MAX + 1)?.len();
        if count == 0 {
            count = self.catalog().deleted_page(node.id, None, MEMBERS_MAX + 1)?.len();
        }
        Ok((count <= MEMBERS_MAX).then_some(count as u64))
    }
}
