//! The orders of one folder by name, size and time. The folder is read once, then the index follows the
//! change feed.

use super::orders::{Orders, SortKey, numbers};
use super::{ListStart, SortBy, SortOrder};
use crate::events::changes_after;
use larder_core::{Cursor, Error, ErrorKind, Name, NodeId, Result, existing, stop};
use larder_store::{Catalog, CatalogChange, DirEntry};
use std::collections::HashSet;
use std::time::Instant;

/// The most memory for one index, in bytes: some 10 million entries with names of 20 letters.
const SIZE_MAX_BYTES: usize = 512 << 20;

/// The size of an index.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct IndexSize {
    /// The entries; 0 until the folder was read.
    pub entries: usize,
    pub memory_bytes: usize,
}

/// The names that a request asks for.
#[derive(Clone, Copy)]
pub(super) struct IndexQuery<'a> {
    pub order: SortOrder,
    pub start: ListStart<'a>,
    /// The most names.
    pub limit: usize,
}

/// Names of a folder in the requested order.
pub(super) struct IndexPage {
    pub names: Vec<Name>,
    /// The key of the last one, as [`ListStart::After`] takes it.
    pub last: Option<Vec<u8>>,
    /// The number of names before them.
    pub offset: usize,
    /// The number of names of the folder.
    pub total: usize,
}

/// The entries of a folder in each order.
pub(super) struct FolderIndex {
    folder: NodeId,
    /// The entries of the folder, or of the change feed, in one step.
    step_len: usize,
    /// The last name that was read.
    last: Option<Name>,
    /// True once all names were read.
    is_read: bool,
    /// The end of the changes that the index has.
    followed: Cursor,
    /// The number of changes that were read since the index was last up to date.
    behind: usize,
    orders: Orders,
}

impl FolderIndex {
    /// Creates an index that has read nothing yet.
    pub fn new(folder: NodeId, step_len: usize, catalog: &dyn Catalog) -> Result<Self> {
        // Entries that change while the folder is read are looked up again afterwards.
        let followed = catalog.now()?;
        Ok(Self {
            folder,
            step_len,
            last: None,
            is_read: false,
            followed,
            behind: 0,
            orders: Orders::default(),
        })
    }

    /// Makes steps until the index is up to date. Returns false if the time `until` came first, or if the
    /// caller was stopped. The next call then goes on.
    ///
    /// # Errors
    /// Same as [`FolderIndex::step`].
    pub fn update(&mut self, catalog: &dyn Catalog, until: Instant) -> Result<bool> {
        while !self.step(catalog)? {
            if stop::check().is_err() || Instant::now() >= until {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Reads some entries or changes. Returns true if the index has all changes up to this call.
    ///
    /// # Errors
    /// `NotADirectory`; `TooLarge` beyond [`SIZE_MAX_BYTES`]; errors of the catalog.
    pub fn step(&mut self, catalog: &dyn Catalog) -> Result<bool> {
        if self.orders.memory_bytes() > SIZE_MAX_BYTES {
            return Err(Error::new(ErrorKind::TooLarge, "the folder has too many entries to be sorted"));
        }
        if self.is_read { self.follow(catalog) } else { self.read(catalog) }
    }

    /// Reads the next entries of the folder. Returns true if the first ones are all: the index is then as the
    /// folder was at one moment.
    fn read(&mut self, catalog: &dyn Catalog) -> Result<bool> {
        let page = catalog.list(self.folder, self.last.as_ref(), self.step_len)?;
        let is_first = self.last.is_none();
        self.is_read = page.len() < self.step_len;
        self.last = page.last().map(|entry| entry.name.clone());
        for DirEntry { name, node } in page {
            if let Some(numbers) = numbers(&node) {
                self.orders.push(&name, numbers);
            }
        }
        if self.is_read {
            self.orders.sort();
        }
        Ok(self.is_read && is_first)
    }

    /// Looks up the names that the next changes may concern.
    fn follow(&mut self, catalog: &dyn Catalog) -> Result<bool> {
        let Some((changes, end)) = changes_after(catalog, &self.followed, self.step_len)? else {
            return self.start_again(catalog);
        };
        let is_end = changes.len() < self.step_len;
        self.behind += changes.len();
        if self.behind.max(self.orders.outdated()) > self.orders.len().max(self.step_len) {
            // Reading the folder again takes less time than following all of these changes, or frees half of
            // the memory.
            return self.start_again(catalog);
        }
        let mut changed = Vec::new();
        for name in self.changed_names(catalog, changes)? {
            let node = existing(catalog.lookup(self.folder, &name))?;
            changed.push((name, node.as_ref().and_then(numbers)));
        }
        self.orders.change(&changed);
        self.followed = end;
        if is_end {
            self.behind = 0;
        }
        Ok(is_end)
    }

    /// Forgets all entries. Returns false: the index is not up to date.
    fn start_again(&mut self, catalog: &dyn Catalog) -> Result<bool> {
        *self = Self::new(self.folder, self.step_len, catalog)?;
        Ok(false)
    }

    /// Returns the names in the folder that `changes` may be about.
    fn changed_names(&self, catalog: &dyn Catalog, changes: Vec<CatalogChange>) -> Result<HashSet<Name>> {
        let mut names = HashSet::new();
        let mut nodes = HashSet::new();
        for change in changes {
            match change {
                CatalogChange::Named { parent, name, .. } | CatalogChange::Unnamed { parent, name, .. } => {
                    // A folder has another time after it got or lost a name.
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
            // It may have been deleted for good since.
            let Some(places) = existing(catalog.names(node))? else { continue };
            let here = places.into_iter().filter(|(parent, _)| *parent == self.folder);
            names.extend(here.map(|(_, name)| name));
        }
        Ok(names)
    }

    /// Returns the wanted names as of the last step.
    pub fn page(&self, wanted: IndexQuery<'_>) -> IndexPage {
        let IndexQuery { order: SortOrder { by, is_descending }, start, limit } = wanted;
        let total = self.orders.len();
        // A key itself is behind the start if the list begins with it. From the end, all is the other way.
        let place_of = |key: SortKey<'_>, is_after: bool| {
            let before = self.orders.count_before(by, key, is_after != is_descending);
            if is_descending { total - before } else { before }
        };
        let offset = match start {
            ListStart::First => 0,
            ListStart::After(bytes) => place_of(decoded(by, bytes), true),
            ListStart::Name(name) => place_of((0, name.as_bytes()), false),
            ListStart::Place(place) => place.min(total),
        };
        let places = offset..offset.saturating_add(limit).min(total);
        let keys =
            places.map(|place| self.orders.key_at(by, if is_descending { total - 1 - place } else { place }));
        let last = keys.clone().next_back().map(|key| encoded(by, key));
        let names = keys.map(|(_, name)| Name::new(name).expect("only names were added")).collect();
        IndexPage { names, last, offset, total }
    }

    /// Returns the size of the index.
    pub fn size(&self) -> IndexSize {
        let entries = if self.is_read { self.orders.len() } else { 0 };
        IndexSize { entries, memory_bytes: self.orders.memory_bytes() }
    }
}

/// Returns a key as a cursor has it. It depends on nothing but its entry, so it outlasts the index.
fn encoded(by: SortBy, key: SortKey<'_>) -> Vec<u8> {
    let (number, name) = key;
    if by == SortBy::Name { name.to_vec() } else { [&number.to_be_bytes(), name].concat() }
}

fn decoded(by: SortBy, bytes: &[u8]) -> SortKey<'_> {
    match bytes.split_first_chunk() {
        Some((number, name)) if by != SortBy::Name => (u64::from_be_bytes(*number), name),
        _ => (0, bytes),
    }
}
