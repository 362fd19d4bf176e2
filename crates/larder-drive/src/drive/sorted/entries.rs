//! The entries of a folder in memory, by name, size and time. An entry takes 29 bytes besides its name.

use super::SortBy;
use larder_core::{Name, Node};

/// In the order in which [`SortBy`] declares them.
const ALL: [SortBy; 3] = [SortBy::Name, SortBy::Size, SortBy::ModifiedAt];
/// The bytes of an entry before its name: size, time, and the length of the name.
const HEAD_BYTES: usize = 17;

/// Sorts as its entry does: the size, the time or 0, and then the name.
pub(super) type SortKey<'a> = (u64, &'a [u8]);

/// The size and the time of an entry, as numbers that sort as they do.
pub(super) type Numbers = [u64; 2];

/// Returns the numbers of a node; `None` for a draft, which no door shows.
pub(super) fn numbers(node: &Node) -> Option<Numbers> {
    // With the sign bit flipped, times before 1970 sort first.
    (!node.draft).then(|| [node.size_bytes(), node.mtime.0 as u64 ^ (1 << 63)])
}

/// Entries in each order.
#[derive(Default)]
pub(super) struct Orders {
    entries: Entries,
    /// For each of [`ALL`], the starts of the entries in that order.
    sorted: [Vec<u32>; 3],
    /// The number of entries that were replaced or removed. They still take memory.
    outdated: usize,
}

impl Orders {
    /// Adds an entry of a folder that is being read. It is in order after [`Orders::sort`].
    pub fn push(&mut self, name: &Name, numbers: Numbers) {
        self.sorted[0].push(self.entries.push(name, numbers));
    }

    /// Sorts the entries that were pushed.
    pub fn sort(&mut self) {
        let mut by_name = std::mem::take(&mut self.sorted[0]);
        by_name.sort_by_key(|start| self.entries.key(*start, SortBy::Name));
        self.sorted = ALL.map(|by| {
            let mut order = by_name.clone();
            // This sort is stable, so equal numbers stay in the order of their names.
            order.sort_by_cached_key(|start| self.entries.key(*start, by).0);
            order
        });
    }

    /// Gives distinct names their places, or removes them for `None`. Copies each order once.
    pub fn change(&mut self, changes: &[(Name, Option<Numbers>)]) {
        let mut removed = Vec::new();
        let mut added = Vec::new();
        for (name, numbers) in changes {
            let key = (0, name.as_bytes());
            let old = self.sorted[0].get(self.count_before(SortBy::Name, key, false)).copied();
            let old = old.filter(|start| self.entries.key(*start, SortBy::Name) == key);
            if old.map(|start| self.entries.numbers(start)) != *numbers {
                removed.extend(old);
                added.extend(numbers.map(|numbers| self.entries.push(name, numbers)));
            }
        }
        if removed.is_empty() && added.is_empty() {
            return;
        }
        self.outdated += removed.len();
        self.sorted = ALL.map(|by| self.changed_order(by, &removed, &added));
    }

    fn changed_order(&self, by: SortBy, removed: &[u32], added: &[u32]) -> Vec<u32> {
        // Each with true if it is removed. At one place, these come last.
        let removed = removed.iter().map(|start| (self.entries.key(*start, by), true, *start));
        let added = added.iter().map(|start| (self.entries.key(*start, by), false, *start));
        let mut edits: Vec<_> = removed.chain(added).collect();
        edits.sort_unstable();
        let old = &self.sorted[by as usize];
        let mut new = Vec::with_capacity(old.len() + edits.len());
        let mut copied = 0;
        for (key, is_removed, start) in edits {
            let place = self.count_before(by, key, false);
            new.extend_from_slice(&old[copied..place]);
            copied = place + usize::from(is_removed);
            new.extend((!is_removed).then_some(start));
        }
        new.extend_from_slice(&old[copied..]);
        new
    }

    /// Returns the number of entries before `key`. With `is_counted`, one with that key counts, too.
    pub fn count_before(&self, by: SortBy, key: SortKey<'_>, is_counted: bool) -> usize {
        self.sorted[by as usize].partition_point(|start| {
            let own = self.entries.key(*start, by);
            own < key || is_counted && own == key
        })
    }

    /// Returns the key of the entry that has `place` others before it.
    pub fn key_at(&self, by: SortBy, place: usize) -> SortKey<'_> {
        self.entries.key(self.sorted[by as usize][place], by)
    }

    pub fn len(&self) -> usize {
        self.sorted[0].len()
    }

    pub fn outdated(&self) -> usize {
        self.outdated
    }

    pub fn memory_bytes(&self) -> usize {
        self.entries.0.len() + ALL.len() * self.len() * size_of::<u32>()
    }
}

/// Entries one behind the other, with less than 4 GiB. An allocation for each would double the memory.
#[derive(Default)]
struct Entries(Vec<u8>);

impl Entries {
    /// Adds an entry, and returns its start.
    fn push(&mut self, name: &Name, numbers: Numbers) -> u32 {
        let start = u32::try_from(self.0.len()).expect("the size of an index is limited");
        self.0.extend(numbers.map(u64::to_ne_bytes).as_flattened());
        self.0.push(u8::try_from(name.as_bytes().len()).expect("a name has at most 255 bytes"));
        self.0.extend(name.as_bytes());
        start
    }

    fn numbers(&self, start: u32) -> Numbers {
        let (numbers, _) = self.0[start as usize..].as_chunks();
        [numbers[0], numbers[1]].map(u64::from_ne_bytes)
    }

    fn key(&self, start: u32, by: SortBy) -> SortKey<'_> {
        let (head, rest) = self.0[start as usize..].split_at(HEAD_BYTES);
        let name = &rest[..usize::from(head[HEAD_BYTES - 1])];
        match by {
            SortBy::Name => (0, name),
            SortBy::Size => (self.numbers(start)[0], name),
            SortBy::ModifiedAt => (self.numbers(start)[1], name),
        }
    }
}
