//! The entries of a folder in memory, sorted by name, size and time. An entry takes 31 bytes in
//! addition to its name and, if that differs, its folded name.

use super::SortBy;
use super::natural::NaturalName;
use crate::MonthCounts;
use crate::names::{folded, is_clutter, is_trash_name};
use larder_core::{Name, Node, Timestamp};

/// The sort orders, in the order in which [`SortBy`] declares them. Entries have only one time, so
/// sorting by the date taken needs a separate set of entries.
const ALL_ORDERS: [SortBy; 3] = [SortBy::Name, SortBy::Size, SortBy::ModifiedAt];
/// The position of the order by name in [`ALL_ORDERS`].
const BY_NAME: usize = SortBy::Name as usize;
/// Size of an entry's header, which holds its [`SortValues`] and the lengths of both forms of its
/// name.
const HEADER_BYTES: usize = 19;
/// Times are stored with this bit flipped, so that times before 1970 sort first.
const SIGN_BIT: u64 = 1 << 63;

/// An entry's position in ascending order. The fields are declared in order of precedence.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct SortKey<'a> {
    /// True for anything but a folder.
    pub is_file: bool,
    /// The size or time; 0 when sorting by name.
    pub number: u64,
    pub name: NaturalName<'a>,
}

/// The attributes by which an entry is sorted, apart from its name.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct SortValues {
    is_file: bool,
    /// The size and time, encoded as order-preserving integers.
    numbers: [u64; 2],
}

/// Returns the sort values of an entry, or `None` for drafts, clutter and trashes, which are not
/// listed.
pub(super) fn sort_values(name: &Name, node: &Node) -> Option<SortValues> {
    if node.draft || is_clutter(name.as_bytes()) || is_trash_name(name.as_bytes()) {
        return None;
    }
    let numbers = [node.size_bytes(), node.mtime.0 as u64 ^ SIGN_BIT];
    Some(SortValues {
        is_file: !node.is_folder(),
        numbers,
    })
}

/// Returns the folded form by which a name is sorted. It is truncated, because folding can make a
/// name eleven times as long, and never empty.
pub(super) fn folded_name(name: &[u8]) -> Vec<u8> {
    let mut folded = folded(name);
    folded.truncate(usize::from(u8::MAX));
    if folded.is_empty() {
        name.to_vec()
    } else {
        folded
    }
}

/// A change to a sorted index. An addition sorts before a removal with the same key.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Edit {
    Add,
    Remove,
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
    pub fn push(&mut self, name: &Name, values: SortValues) {
        self.sorted[BY_NAME].push(self.entries.push(name, values));
    }

    /// Sorts the entries that were pushed.
    pub fn sort(&mut self) {
        let mut by_name = std::mem::take(&mut self.sorted[BY_NAME]);
        by_name.sort_by_key(|start| self.entries.key(*start, SortBy::Name));
        self.sorted = ALL_ORDERS.map(|sort_by| {
            let mut order = by_name.clone();
            // This sort is stable, so equal numbers stay in the order of their names.
            order.sort_by_cached_key(|start| {
                let key = self.entries.key(*start, sort_by);
                (key.is_file, key.number)
            });
            order
        });
    }

    /// Inserts or updates the named entries, and removes the entries whose sort values are `None`.
    /// The names must be distinct. Each sorted index is copied only once, however many changes
    /// there are.
    pub fn apply_changes(&mut self, changes: &[(Name, Option<SortValues>)]) {
        let mut removed = Vec::new();
        let mut added = Vec::new();
        for (name, values) in changes {
            let old = self
                .position_of(name)
                .map(|position| self.sorted[BY_NAME][position]);
            if old.map(|start| self.entries.sort_values(start)) != *values {
                if let Some(start) = old {
                    removed.push(start);
                }
                if let Some(values) = *values {
                    let start = self.entries.push(name, values);
                    added.push(start);
                }
            }
        }
        if removed.is_empty() && added.is_empty() {
            return;
        }

        self.outdated_count += removed.len();
        self.sorted = ALL_ORDERS.map(|sort_by| self.updated_order(sort_by, &removed, &added));
    }

    fn updated_order(&self, sort_by: SortBy, removed: &[u32], added: &[u32]) -> Vec<u32> {
        let removed = removed
            .iter()
            .map(|start| (self.entries.key(*start, sort_by), Edit::Remove, *start));
        let added = added
            .iter()
            .map(|start| (self.entries.key(*start, sort_by), Edit::Add, *start));
        let mut edits: Vec<_> = removed.chain(added).collect();
        edits.sort_unstable();

        let old = &self.sorted[sort_by as usize];
        let mut new = Vec::with_capacity(old.len() + edits.len());
        let mut copied = 0;
        for (key, edit, start) in edits {
            let position = self.count_before(sort_by, key);
            new.extend_from_slice(&old[copied..position]);
            if edit == Edit::Remove {
                copied = position + 1;
            } else {
                copied = position;
                new.push(start);
            }
        }
        new.extend_from_slice(&old[copied..]);
        new
    }

    /// Returns the number of entries before `key`.
    pub fn count_before(&self, sort_by: SortBy, key: SortKey<'_>) -> usize {
        self.sorted[sort_by as usize]
            .partition_point(|start| self.entries.key(*start, sort_by) < key)
    }

    /// Returns the number of entries up to and including `key`.
    pub fn count_through(&self, sort_by: SortBy, key: SortKey<'_>) -> usize {
        self.sorted[sort_by as usize]
            .partition_point(|start| self.entries.key(*start, sort_by) <= key)
    }

    /// Returns the index of the entry called `name` when sorting by name.
    pub fn position_of(&self, name: &Name) -> Option<usize> {
        let folded = folded_name(name.as_bytes());
        let name = NaturalName {
            bytes: name.as_bytes(),
            folded: &folded,
        };
        // Files and folders are sorted separately, and the entry could be either.
        [true, false].into_iter().find_map(|is_file| {
            let key = SortKey {
                is_file,
                number: 0,
                name,
            };
            self.sorted[BY_NAME]
                .binary_search_by(|start| self.entries.key(*start, SortBy::Name).cmp(&key))
                .ok()
        })
    }

    /// Returns the number of folders, which are the first entries in every order.
    pub fn folder_count(&self) -> usize {
        self.sorted[BY_NAME].partition_point(|start| !self.entries.sort_values(*start).is_file)
    }

    /// Counts the files by the month of their time.
    pub fn months(&self) -> MonthCounts {
        let files = &self.sorted[SortBy::ModifiedAt as usize][self.folder_count()..];
        let mut months = MonthCounts::default();
        months.add_sorted(files, |start| {
            let [_, time] = self.entries.sort_values(*start).numbers;
            Timestamp((time ^ SIGN_BIT) as i64)
        });
        months
    }

    /// Returns the key of the entry at index `position`.
    pub fn key_at(&self, sort_by: SortBy, position: usize) -> SortKey<'_> {
        self.entries
            .key(self.sorted[sort_by as usize][position], sort_by)
    }

    pub fn len(&self) -> usize {
        self.sorted[BY_NAME].len()
    }

    pub fn outdated_count(&self) -> usize {
        self.outdated_count
    }

    pub fn memory_bytes(&self) -> usize {
        self.entries.0.len() + ALL_ORDERS.len() * self.len() * size_of::<u32>()
    }
}

/// Entries packed into one buffer of under 4 GiB. Allocating each separately would double the
/// memory use.
#[derive(Default)]
struct Entries(Vec<u8>);

impl Entries {
    /// Adds an entry, and returns its byte offset in the buffer.
    fn push(&mut self, name: &Name, values: SortValues) -> u32 {
        let start = u32::try_from(self.0.len()).expect("the size of an index is limited");
        let name = name.as_bytes();
        let mut folded = folded_name(name);
        // An empty folded name means that it equals the name.
        if folded == name {
            folded.clear();
        }
        self.0
            .extend(values.numbers.map(u64::to_ne_bytes).as_flattened());
        self.0.push(u8::from(values.is_file));
        for len in [name.len(), folded.len()] {
            self.0
                .push(u8::try_from(len).expect("a name has at most 255 bytes"));
        }
        self.0.extend(name);
        self.0.extend(folded);
        start
    }

    fn sort_values(&self, start: u32) -> SortValues {
        let (numbers, rest) = self.0[start as usize..][..HEADER_BYTES].as_chunks();
        SortValues {
            is_file: rest[0] != 0,
            numbers: [numbers[0], numbers[1]].map(u64::from_ne_bytes),
        }
    }

    fn key(&self, start: u32, sort_by: SortBy) -> SortKey<'_> {
        let (header, rest) = self.0[start as usize..].split_at(HEADER_BYTES);
        let name_len = header[HEADER_BYTES - 2];
        let folded_len = header[HEADER_BYTES - 1];
        let (bytes, rest) = rest.split_at(usize::from(name_len));
        let folded = match folded_len {
            0 => bytes,
            len => &rest[..usize::from(len)],
        };
        let SortValues {
            is_file,
            numbers: [size, time],
        } = self.sort_values(start);
        let number = match sort_by {
            SortBy::Name => 0,
            SortBy::Size => size,
            SortBy::ModifiedAt | SortBy::TakenAt => time,
        };
        SortKey {
            is_file,
            number,
            name: NaturalName { bytes, folded },
        }
    }
}
