//! An in-memory index of one folder, sorted by name, size and time. The folder is scanned once, and
//! the index is then updated from the change feed.

use super::entries::{SortKey, SortedEntries, folded_name, sort_values};
use super::natural::NaturalName;
use super::{ListStart, SortBy, SortOrder};
use crate::events::changes_after;
use crate::{Media, MonthCounts};
use larder_core::{Cursor, Error, ErrorKind, Name, NodeId, Result, existing, stop};
use larder_store::{Catalog, CatalogChange, DirEntry};
use std::collections::HashSet;
use std::sync::Weak;
use std::time::Instant;

/// Memory limit in bytes for one index (7 to 10 million entries with 20-character names).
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

impl IndexQuery<'_> {
    /// Returns the requested page of `entries`.
    pub fn run(self, entries: &SortedEntries) -> IndexPage {
        let Self {
            order,
            start,
            limit,
        } = self;
        let is_descending = order.is_descending;
        // For this order, the entries hold the date taken in place of the mtime.
        let sort_by = match order.by {
            SortBy::TakenAt => SortBy::ModifiedAt,
            other => other,
        };
        let total = entries.len();
        let folders = entries.folder_count();

        // Descending order reverses the folders and the files separately, so that the folders stay
        // first: `A/ B/ x y z` becomes `B/ A/ z y x`. `mirror` converts a boundary between entries,
        // given as the number of entries before it. Between `x` and `y`, 3 becomes 4.
        let mirror = |is_file: bool, before: usize| {
            if is_file {
                folders + total - before
            } else {
                folders - before
            }
        };
        // Converts a position in ascending order to the requested order, or back.
        let directed = |position: usize| {
            if is_descending {
                mirror(position >= folders, position + 1)
            } else {
                position
            }
        };
        let key_at = |position: usize| entries.key_at(sort_by, directed(position));

        let position_after = |is_file: bool, number: u64, name: &[u8]| {
            let folded = folded_name(name);
            let key = SortKey {
                is_file,
                number,
                name: NaturalName {
                    bytes: name,
                    folded: &folded,
                },
            };
            if is_descending {
                mirror(is_file, entries.count_before(sort_by, key))
            } else {
                entries.count_through(sort_by, key)
            }
        };

        let offset = match start {
            ListStart::First => 0,
            ListStart::After(cursor) => match decode_cursor(cursor) {
                Some((is_file, number, name)) => position_after(is_file, number, name),
                None => total,
            },
            ListStart::Name(name) => {
                // Names with the same prefix are not adjacent (1, 2, 10), so finding one takes a
                // scan.
                let prefix = folded_name(name.as_bytes());
                let has_prefix =
                    |position: &usize| key_at(*position).name.folded.starts_with(&prefix);
                let found = entries
                    .position_of(name)
                    .map(directed)
                    .or_else(|| (0..total).find(has_prefix));
                // Without a match, start where a file with this name would be.
                let is_file = true;
                found.unwrap_or_else(|| position_after(is_file, 0, name.as_bytes()))
            }
            ListStart::Offset(position) => position.min(total),
        };

        let end = offset.saturating_add(limit).min(total);
        let keys = (offset..end).map(key_at);
        let next = if end < total {
            keys.clone().next_back().map(encode_cursor)
        } else {
            None
        };
        let names = keys
            .map(|key| Name::new(key.name.bytes).expect("only names were added"))
            .collect();
        IndexPage {
            names,
            next,
            offset,
            total,
            months: (order.by == SortBy::TakenAt).then(|| entries.months()),
        }
    }
}

/// Names of a folder in the requested order.
pub(super) struct IndexPage {
    pub names: Vec<Name>,
    /// The cursor of the next page, for use with [`ListStart::After`]; `None` at the end.
    pub next: Option<Vec<u8>>,
    /// The number of names before this page.
    pub offset: usize,
    /// The number of names in the folder.
    pub total: usize,
    /// The number of files in the folder by month. Only set for [`SortBy::TakenAt`].
    pub months: Option<MonthCounts>,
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
    /// Set if the index holds the date taken in place of the mtime.
    pub media: Weak<Media>,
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
            media: Weak::new(),
        })
    }

    /// Steps until the index is up to date. Returns false if `deadline` passes or the request is
    /// canceled first. The next call resumes from there.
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

    /// Reads a batch of entries or changes. Returns true if the index reflects all changes made
    /// before this call.
    ///
    /// # Errors
    /// `NotADirectory`; `TooLarge` if the index exceeds [`MAX_INDEX_BYTES`]; catalog errors.
    pub fn step(&mut self, catalog: &dyn Catalog) -> Result<bool> {
        if self.entries.memory_bytes() > MAX_INDEX_BYTES {
            return Err(Error::new(
                ErrorKind::TooLarge,
                "the folder has too many entries to sort",
            ));
        }
        if self.is_scanned {
            self.apply_changes(catalog)
        } else {
            self.scan_page(catalog)
        }
    }

    /// Reads the next page of the folder. Returns true if the whole folder fit in the first page,
    /// in which case the index is already a consistent snapshot.
    fn scan_page(&mut self, catalog: &dyn Catalog) -> Result<bool> {
        let mut page = catalog.list(self.folder, self.last_name.as_ref(), self.batch_size)?;
        self.replace_mtimes(&mut page)?;
        let is_first = self.last_name.is_none();
        self.is_scanned = page.len() < self.batch_size;
        self.last_name = page.last().map(|entry| entry.name.clone());
        for DirEntry { name, node } in page {
            if let Some(values) = sort_values(&name, &node) {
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
        let limit = self.entries.len().max(self.batch_size);
        if self.replayed_changes > limit || self.entries.outdated_count() > limit {
            // Rescan the folder. That is faster than replaying so many changes, and it frees the
            // memory of the outdated entries.
            return self.reset(catalog);
        }

        let mut changed = Vec::new();
        let mut present = Vec::new();
        for name in self.changed_names(catalog, changes)? {
            match existing(catalog.lookup(self.folder, &name))? {
                Some(node) => present.push(DirEntry { name, node }),
                None => changed.push((name, None)),
            }
        }
        self.replace_mtimes(&mut present)?;
        for DirEntry { name, node } in present {
            let values = sort_values(&name, &node);
            changed.push((name, values));
        }
        self.entries.apply_changes(&changed);

        self.cursor = end;
        if is_end {
            self.replayed_changes = 0;
        }
        Ok(is_end)
    }

    fn replace_mtimes(&self, entries: &mut [DirEntry]) -> Result<()> {
        match self.media.upgrade() {
            Some(media) => media.replace_mtimes(entries),
            None => Ok(()),
        }
    }

    /// Forgets all entries. Returns false: the index is not up to date.
    fn reset(&mut self, catalog: &dyn Catalog) -> Result<bool> {
        *self = Self {
            media: self.media.clone(),
            ..Self::new(self.folder, self.batch_size, catalog)?
        };
        Ok(false)
    }

    /// Returns the names in the folder that `changes` may affect.
    fn changed_names(
        &self,
        catalog: &dyn Catalog,
        changes: Vec<CatalogChange>,
    ) -> Result<HashSet<Name>> {
        let mut names = HashSet::new();
        let mut nodes = HashSet::new();
        for change in changes {
            match change {
                CatalogChange::Linked { parent, name, .. }
                | CatalogChange::Unlinked { parent, name, .. } => {
                    // Adding or removing an entry changes the folder's mtime.
                    nodes.insert(parent);
                    if parent == self.folder {
                        names.insert(name);
                    }
                }
                CatalogChange::Content(node) | CatalogChange::Attrs(node) => {
                    nodes.insert(node);
                }
                CatalogChange::Record { .. } | CatalogChange::Lock(_) | CatalogChange::Purged => {}
            }
        }

        for node in nodes {
            // The node may have been purged in the meantime.
            let Some(locations) = existing(catalog.names(node))? else {
                continue;
            };
            let in_folder = locations
                .into_iter()
                .filter(|(parent, _)| *parent == self.folder);
            names.extend(in_folder.map(|(_, name)| name));
        }
        Ok(names)
    }

    /// Returns the requested names as of the last step.
    pub fn page(&self, query: IndexQuery<'_>) -> IndexPage {
        query.run(&self.entries)
    }

    /// Returns the size of the index.
    pub fn size(&self) -> IndexSize {
        let entries = if self.is_scanned {
            self.entries.len()
        } else {
            0
        };
        IndexSize {
            entries,
            memory_bytes: self.entries.memory_bytes(),
        }
    }
}

/// Encodes a sort key as a cursor. The cursor depends only on the entry, so it stays valid if the
/// index is rebuilt.
fn encode_cursor(key: SortKey<'_>) -> Vec<u8> {
    [
        &[u8::from(key.is_file)][..],
        &key.number.to_be_bytes()[..],
        key.name.bytes,
    ]
    .concat()
}

fn decode_cursor(cursor: &[u8]) -> Option<(bool, u64, &[u8])> {
    let (is_file, rest) = cursor.split_first()?;
    let (number, name) = rest.split_first_chunk::<8>()?;
    Some((*is_file != 0, u64::from_be_bytes(*number), name))
}
