//! Finds the shared copies that a link to a folder would show.
//!
//! A folder can have far fewer entries than its project has copies, or far more. The search therefore
//! reads both at the same pace, and uses whichever ends first.

use crate::records::{BY_KEY, Records, SharedCopy};
use larder_core::{NodeId, ProjectNumber, Result, stop};
use larder_drive::is_in_tree;
use larder_store::Catalog;
use larder_store::catalog::{RecordCursor, entries};
use larder_store::kv_catalog::documents;
use std::collections::{HashMap, HashSet};

/// How many copies are read at once.
const COPIES_PER_PAGE: usize = 64;

/// Remembers what it has read of each project's copies, while one request describes several links.
#[derive(Default)]
pub(crate) struct CopyPlaces(HashMap<ProjectNumber, KnownCopies>);

enum KnownCopies {
    Partial(CopyScan),
    Complete(PlacedCopies),
}

/// The copies of a project that have been read so far.
#[derive(Default)]
struct CopyScan {
    copies: Vec<SharedCopy>,
    cursor: Option<RecordCursor>,
    /// The number of files and folders that have been visited instead.
    visited_nodes: usize,
}

impl CopyPlaces {
    /// Returns the copies below `folder` with their current nodes, or nothing if the folder is not in
    /// the tree. `catalog` is the catalog of `project`.
    pub(super) fn below(
        &mut self,
        records: &Records,
        (project, catalog): (ProjectNumber, &dyn Catalog),
        folder: NodeId,
    ) -> Result<Vec<(NodeId, SharedCopy)>> {
        if !is_in_tree(catalog, folder)? {
            return Ok(Vec::new());
        }

        let known = self
            .0
            .entry(project)
            .or_insert_with(|| KnownCopies::Partial(CopyScan::default()));
        match known {
            KnownCopies::Complete(placed) => Ok(placed.at_or_below(folder).cloned().collect()),
            KnownCopies::Partial(scan) => {
                if let Some(found) = scan.walk(records, (project, catalog), folder)? {
                    return Ok(found);
                }
                let placed = PlacedCopies::new(catalog, std::mem::take(&mut scan.copies))?;
                let found = placed.at_or_below(folder).cloned().collect();
                *known = KnownCopies::Complete(placed);
                Ok(found)
            }
        }
    }
}

impl CopyScan {
    /// Finds the copies below `top` by visiting its files. Gives up once all copies have been read.
    fn walk(
        &mut self,
        records: &Records,
        (project, catalog): (ProjectNumber, &dyn Catalog),
        top: NodeId,
    ) -> Result<Option<Vec<(NodeId, SharedCopy)>>> {
        if !self.keep_pace(records, project)? {
            return Ok(None);
        }

        let mut found = Vec::new();
        let mut seen = HashSet::new();
        let mut folders = vec![top];
        while let Some(folder) = folders.pop() {
            for entry in entries(catalog, folder) {
                if !self.keep_pace(records, project)? {
                    return Ok(None);
                }
                let node = entry?.node;
                if node.is_folder() {
                    folders.push(node.id);
                    continue;
                }

                // An editor's backup does not count, and a file with hard links counts once.
                if seen.insert(node.id)
                    && let Some(document) = documents::document_id(catalog, node.id)?
                    && let Some(copy) =
                        records.find::<SharedCopy>(&SharedCopy::key_for(project, document))?
                {
                    found.push((node.id, copy.record));
                }
            }
        }
        Ok(Some(found))
    }

    /// Counts a visited node, and reads as many copies. Returns false if no copies are left.
    fn keep_pace(&mut self, records: &Records, project: ProjectNumber) -> Result<bool> {
        stop::check()?;
        self.visited_nodes += 1;
        if self.visited_nodes <= self.copies.len() {
            return Ok(true);
        }

        let range = SharedCopy::project_range(project);
        let (page, next) =
            records.page::<SharedCopy>(BY_KEY, range, self.cursor.as_ref(), COPIES_PER_PAGE)?;
        let has_more = !page.is_empty();
        self.cursor = next;
        self.copies
            .extend(page.into_iter().map(|stored| stored.record));
        Ok(has_more)
    }
}

/// The copies that are in a project's tree, by the links that would show them.
#[derive(Default)]
pub(super) struct PlacedCopies {
    /// Each copy, with its current node.
    copies: Vec<(NodeId, SharedCopy)>,
    /// The indexes of the copies that a link to each file or folder would show.
    by_target: HashMap<NodeId, Vec<usize>>,
}

impl PlacedCopies {
    pub(super) fn new(catalog: &dyn Catalog, copies: Vec<SharedCopy>) -> Result<Self> {
        let mut placed = Self::default();
        for copy in copies {
            let file = documents::current_node(catalog, copy.document)?;
            if !is_in_tree(catalog, file)? {
                continue;
            }

            for target in with_folders_above(catalog, file)? {
                let indexes = placed.by_target.entry(target).or_default();
                indexes.push(placed.copies.len());
            }
            placed.copies.push((file, copy));
        }
        Ok(placed)
    }

    pub(super) fn at_or_below(
        &self,
        target: NodeId,
    ) -> impl Iterator<Item = &(NodeId, SharedCopy)> {
        let indexes = self.by_target.get(&target).into_iter().flatten();
        indexes.map(|&index| &self.copies[index])
    }
}

/// Returns a node and all folders that contain it at any depth, through any of its hard links.
pub(crate) fn with_folders_above(catalog: &dyn Catalog, node: NodeId) -> Result<HashSet<NodeId>> {
    let mut found = HashSet::from([node]);
    let mut pending = vec![node];
    while let Some(id) = pending.pop() {
        stop::check()?;
        for (parent, _) in catalog.names(id)? {
            let is_new = found.insert(parent);
            if is_new {
                pending.push(parent);
            }
        }
    }
    Ok(found)
}
