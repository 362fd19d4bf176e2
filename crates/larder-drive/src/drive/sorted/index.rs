//! An in-memory index of one folder, sorted by name, size and time. The folder is scanned once, and the index
//! is then updated from the change feed.

use super::entries::{SortKey, SortedEntries, sort_values};
use super::{ListStart, SortBy, SortOrder};
use crate::events::changes_after;
use larder_core::{Cursor, Error, ErrorKind, Name, NodeId, Result, existing, stop};
use larder_store::{Catalog, CatalogChange, DirEntry};
use std::collections::HashSet;
use std::time::Instant;

/// Memory limit in bytes for one index (about 10 million entries with 20-character names).
const MAX_INDEX_BYTES: usize = 512 << 20;

/// The size of an index.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct IndexSize {
    /// Number of entries. 0 until the initial scan has finished.
    pub entries: usize,
    pub memory_bytes: usize,
}

/// A query for one page of names.
#[derive(Clone, Copy)]
pub(super) struct IndexQuery<'a> {
    pub order: SortOrder,
    pub start: ListStart<'a>,
    /// Maximum number of names to return.
    pub limit: usize,
}

/// Names of a folder in the requested order.
pub(super) struct IndexPage {
    pub names: Vec<Name>,
    /// Sort key of the last name, for use with [`ListStart::After`].
    pub last_key: Option<Vec<u8>>,
    /// The number of names before this page.
    pub offset: usize,
    /// The number of names in the folder.
    pub total: usize,
}

/// A sorted index of the entries of one folder.
pub(super) struct FolderIndex {
    folder: NodeId,
    /// Number of folder entries or changes to read per step.
    batch_size: usize,
    /// The last name that was read.
    last_name: Option<Name>,
    /// True once all names were read.
    is_scanned: bool,
    /// Change feed position that the index reflects.
    cursor: Cursor,
    /// The number of changes that were read since the index was last up to date.
    replayed_changes: usize,
    entries: SortedEntries,
}

impl FolderIndex {
    /// Creates an index that has read nothing yet.
    pub fn new(folder: NodeId, batch_size: usize, catalog: &dyn Catalog) -> Result<Self> {
        // Entries that change while the folder is read are looked up again afterwards.
        let cursor = catalog.latest_cursor()?;
        Ok(Self {
            folder,
            batch_size,
            last_name: None,
            is_scanned: false,
            cursor,
            replayed_changes: 0,
            entries: SortedEntries::default(),
        })
    }

    /// Steps until the index is up to date. Returns false if `deadline` passes or the request is canceled
    /// first. The next call resumes from there.
    ///
    /// # Errors
    /// Same as [`FolderIndex::step`].
    pub fn update(&mut self, catalog: &dyn Catalog, deadline: Instant) -> Result<bool> {
        while !self.step(catalog)? {
            if stop::check().is_err() || Instant::now() >= deadline {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Reads a batch of entries or changes. Returns true if the index reflects all changes made before this
    /// call.
    ///
    /// # Errors
    /// `NotADirectory`; `TooLarge` if the index exceeds [`MAX_INDEX_BYTES`]; catalog errors.
    pub fn step(&mut self, catalog: &dyn Catalog) -> Result<bool> {
        if self.entries.memory_bytes() > MAX_INDEX_BYTES {
            return Err(Error::new(ErrorKind::TooLarge, "the folder has too many entries to sort"));
        }
        if self.is_scanned { self.apply_changes(catalog) } else { self.scan_page(catalog) }
    }

    /// Reads the next page of the folder. Returns true if the whole folder fit in the first page, in which
    /// case the index is already a consistent snapshot.
    fn scan_page(&mut self, catalog: &dyn Catalog) -> Result<bool> {
        let page = catalog.list(self.folder, self.last_name.as_ref(), self.batch_size)?;
        let is_first = self.last_name.is_none();
        self.is_scanned = page.len() < self.batch_size;
        self.last_name = page.last().map(|entry| entry.name.clone());
        for DirEntry { name, node } in page {
            if let Some(values) = sort_values(&node) {
                self.entries.push(&name, values);
            }
        }
        if self.is_scanned {
            self.entries.sort();
        }
        Ok(self.is_scanned && is_first)
    }

    /// Applies the next batch of changes by looking up the affected names again.
    fn apply_changes(&mut self, catalog: &dyn Catalog) -> Result<bool> {
        let Some((changes, end)) = changes_after(catalog, &self.cursor, self.batch_size)? else {
            return self.reset(catalog);
        };
        let is_end = changes.len() < self.batch_size;
        self.replayed_changes += changes.len();
        if self.replayed_changes.max(self.entries.outdated_count()) > self.entries.len().max(self.batch_size)
        {
            // Rescan the folder: either that is faster than replaying so many changes, or it frees the half
            // of the memory that outdated entries take up.
            return self.reset(catalog);
        }
        let mut changed = Vec::new();
        for name in self.changed_names(catalog, changes)? {
            let node = existing(catalog.lookup(self.folder, &name))?;
            changed.push((name, node.as_ref().and_then(sort_values)));
        }
        self.entries.apply_changes(&changed);
        self.cursor = end;
        if is_end {
            self.replayed_changes = 0;
        }
        Ok(is_end)
    }

    /// Forgets all entries. Returns false: the index is not up to date.
    fn reset(&mut self, catalog: &dyn Catalog) -> Result<bool> {
        *self = Self::new(self.folder, self.batch_size, catalog)?;
        Ok(false)
    }

    /// Returns the names in the folder that `changes` may affect.
    fn changed_names(&self, catalog: &dyn Catalog, changes: Vec<CatalogChange>) -> Result<HashSet<Name>> {
        let mut names = HashSet::new();
        let mut nodes = HashSet::new();
        for change in changes {
            match change {
                CatalogChange::Linked { parent, name, .. } | CatalogChange::Unlinked { parent, name, .. } => {
                    // Adding or removing an entry changes the folder's mtime.
                    nodes.insert(parent);
                    if parent == self.folder {
                        names.insert(name);
                    }
                }
                CatalogChange::Content(node) | CatalogChange::Attrs(node) => {
                    nodes.insert(node);
                }
                CatalogChange::Record { .. } | CatalogChange::Lock(_) => {}
            }
        }
        for node in nodes {
            // The node may have been purged in the meantime.
            let Some(locations) = existing(catalog.names(node))? else { continue };
            let in_folder = locations.into_iter().filter(|(parent, _)| *parent == self.folder);
            names.extend(in_folder.map(|(_, name)| name));
        }
        Ok(names)
    }

    /// Returns the requested names as of the last step.
    pub fn page(&self, query: IndexQuery<'_>) -> IndexPage {
        let IndexQuery { order: SortOrder { by: sort_by, is_descending }, start, limit } = query;
        let total = self.entries.len();
        // If `is_after` is true, the page starts after the entry with this key. In descending order, the
        // position is counted from the end.
        let position_of = |key: SortKey<'_>, is_after: bool| {
            let before = self.entries.count_before(sort_by, key, is_after != is_descending);
            if is_descending { total - before } else { before }
        };
        let offset = match start {
            ListStart::First => 0,
            ListStart::After(bytes) => position_of(decode_cursor(sort_by, bytes), true),
            ListStart::Name(name) => position_of((0, name.as_bytes()), false),
            ListStart::Offset(position) => position.min(total),
        };
        let positions = offset..offset.saturating_add(limit).min(total);
        let keys = positions.map(|position| {
            self.entries.key_at(sort_by, if is_descending { total - 1 - position } else { position })
        });
        let last_key = keys.clone().next_back().map(|key| encode_cursor(sort_by, key));
        let names = keys.map(|(_, name)| Name::new(name).expect("only names were added")).collect();
        IndexPage { names, last_key, offset, total }
    }

    /// Returns the size of the index.
    pub fn size(&self) -> IndexSize {
        let entries = if self.is_scanned { self.entries.len() } else { 0 };
        IndexSize { entries, memory_bytes: self.entries.memory_bytes() }
    }
}

/// Encodes a sort key as a cursor. The cursor depends only on the entry, so it stays valid if the index is
/// rebuilt.
fn encode_cursor(sort_by: SortBy, key: SortKey<'_>) -> Vec<u8> {
    let (number, name) = key;
    if sort_by == SortBy::Name { name.to_vec() } else { [&number.to_be_bytes(), name].concat() }
}

fn decode_cursor(sort_by: SortBy, bytes: &[u8]) -> SortKey<'_> {
    match bytes.split_first_chunk() {
        Some((number, name)) if sort_by != SortBy::Name => (u64::from_be_bytes(*number), name),
        _ => (0, bytes),
    }
}
