//! The entries of a folder in memory, sorted by name, size and time. An entry takes 29 bytes in addition to
//! its name.

use super::SortBy;
use larder_core::{Name, Node};

/// All sort orders, in the order in which [`SortBy`] declares them.
const ALL_ORDERS: [SortBy; 3] = [SortBy::Name, SortBy::Size, SortBy::ModifiedAt];
/// Size of an entry's header, which holds the size, the time and the name length.
const HEADER_BYTES: usize = 17;

/// An entry's sort key: its size or time (0 when sorting by name), followed by its name.
pub(super) type SortKey<'a> = (u64, &'a [u8]);

/// An entry's size and time, encoded as order-preserving integers.
pub(super) type SortValues = [u64; 2];

/// Returns a node's size and time, or `None` for a draft, which frontends never show.
pub(super) fn sort_values(node: &Node) -> Option<SortValues> {
    // With the sign bit flipped, times before 1970 sort first.
    (!node.draft).then(|| [node.size_bytes(), node.mtime.0 as u64 ^ (1 << 63)])
}

/// The entries of a folder, with a sorted index for each sort order.
#[derive(Default)]
pub(super) struct SortedEntries {
    entries: Entries,
    /// For each order in [`ALL_ORDERS`], the sorted byte offsets of the entries.
    sorted: [Vec<u32>; 3],
    /// The number of entries that were replaced or removed. They still take memory.
    outdated_count: usize,
}

impl SortedEntries {
    /// Adds an entry during the initial scan. Call [`SortedEntries::sort`] afterward.
    pub fn push(&mut self, name: &Name, numbers: SortValues) {
        self.sorted[0].push(self.entries.push(name, numbers));
    }

    /// Sorts the entries that were pushed.
    pub fn sort(&mut self) {
        let mut by_name = std::mem::take(&mut self.sorted[0]);
        by_name.sort_by_key(|start| self.entries.key(*start, SortBy::Name));
        self.sorted = ALL_ORDERS.map(|sort_by| {
            let mut order = by_name.clone();
            // This sort is stable, so equal numbers stay in the order of their names.
            order.sort_by_cached_key(|start| self.entries.key(*start, sort_by).0);
            order
        });
    }

    /// Inserts or updates the named entries, and removes the entries whose sort values are `None`. The names
    /// must be distinct. Each sorted index is copied only once, however many changes there are.
    pub fn apply_changes(&mut self, changes: &[(Name, Option<SortValues>)]) {
        let mut removed = Vec::new();
        let mut added = Vec::new();
        for (name, numbers) in changes {
            let key = (0, name.as_bytes());
            let old = self.sorted[0].get(self.count_before(SortBy::Name, key, false)).copied();
            let old = old.filter(|start| self.entries.key(*start, SortBy::Name) == key);
            if old.map(|start| self.entries.sort_values(start)) != *numbers {
                removed.extend(old);
                added.extend(numbers.map(|numbers| self.entries.push(name, numbers)));
            }
        }
        if removed.is_empty() && added.is_empty() {
            return;
        }
        self.outdated_count += removed.len();
        self.sorted = ALL_ORDERS.map(|sort_by| self.updated_order(sort_by, &removed, &added));
    }

    fn updated_order(&self, sort_by: SortBy, removed: &[u32], added: &[u32]) -> Vec<u32> {
        // The flag marks removals, which sort after additions with the same key.
        let removed = removed.iter().map(|start| (self.entries.key(*start, sort_by), true, *start));
        let added = added.iter().map(|start| (self.entries.key(*start, sort_by), false, *start));
        let mut edits: Vec<_> = removed.chain(added).collect();
        edits.sort_unstable();
        let old = &self.sorted[sort_by as usize];
        let mut new = Vec::with_capacity(old.len() + edits.len());
        let mut copied = 0;
        for (key, is_removed, start) in edits {
            let position = self.count_before(sort_by, key, false);
            new.extend_from_slice(&old[copied..position]);
            copied = position + usize::from(is_removed);
            new.extend((!is_removed).then_some(start));
        }
        new.extend_from_slice(&old[copied..]);
        new
    }

    /// Returns the number of entries before `key`, including an equal entry if `inclusive` is set.
    pub fn count_before(&self, sort_by: SortBy, key: SortKey<'_>, inclusive: bool) -> usize {
        self.sorted[sort_by as usize].partition_point(|start| {
            let entry_key = self.entries.key(*start, sort_by);
            entry_key < key || inclusive && entry_key == key
        })
    }

    /// Returns the key of the entry at index `position`.
    pub fn key_at(&self, sort_by: SortBy, position: usize) -> SortKey<'_> {
        self.entries.key(self.sorted[sort_by as usize][position], sort_by)
    }

    pub fn len(&self) -> usize {
        self.sorted[0].len()
    }

    pub fn outdated_count(&self) -> usize {
        self.outdated_count
    }

    pub fn memory_bytes(&self) -> usize {
        self.entries.0.len() + ALL_ORDERS.len() * self.len() * size_of::<u32>()
    }
}

/// Entries packed into one buffer of under 4 GiB. Allocating each separately would double the memory use.
#[derive(Default)]
struct Entries(Vec<u8>);

impl Entries {
    /// Adds an entry, and returns its byte offset in the buffer.
    fn push(&mut self, name: &Name, numbers: SortValues) -> u32 {
        let start = u32::try_from(self.0.len()).expect("the size of an index is limited");
        self.0.extend(numbers.map(u64::to_ne_bytes).as_flattened());
        self.0.push(u8::try_from(name.as_bytes().len()).expect("a name has at most 255 bytes"));
        self.0.extend(name.as_bytes());
        start
    }

    fn sort_values(&self, start: u32) -> SortValues {
        let (numbers, _) = self.0[start as usize..].as_chunks();
        [numbers[0], numbers[1]].map(u64::from_ne_bytes)
    }

    fn key(&self, start: u32, sort_by: SortBy) -> SortKey<'_> {
        let (header, rest) = self.0[start as usize..].split_at(HEADER_BYTES);
        let name = &rest[..usize::from(header[HEADER_BYTES - 1])];
        match sort_by {
            SortBy::Name => (0, name),
            SortBy::Size => (self.sort_values(start)[0], name),
            SortBy::ModifiedAt => (self.sort_values(start)[1], name),
        }
    }
}
