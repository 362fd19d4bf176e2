//! A block of a few hundred consecutive names, packed into a few allocations. The `sorted` module
//! picks the block for each name. It must check `has_room` before inserting, because text offsets
//! are 16 bits wide.

use larder_core::{Location, Name, NodeId};
use memchr::memmem::Finder;
use std::cmp::Ordering;

/// Maximum bytes of text per block. An insertion or removal moves half of them on average.
const MAX_TEXT_BYTES: usize = 16 << 10;
/// Maximum number of names per block.
const MAX_NAMES: usize = 1024;

/// Names, sorted by folder and then in byte order.
#[derive(Default)]
pub(super) struct NameBlock {
    folders: Vec<NodeId>,
    /// The original names. Empty where a name equals its normalized form.
    names: StringTable,
    /// The normalized names, with case and accents folded.
    folded: StringTable,
}

impl NameBlock {
    /// Approximate memory use of a full block, in bytes.
    pub(super) const SIZE_BYTES: usize = 3 * MAX_TEXT_BYTES;

    pub(super) fn len(&self) -> usize {
        self.folders.len()
    }

    /// Returns the name at this position, with its folder.
    pub(super) fn location(&self, index: usize) -> Location {
        (
            self.folders[index],
            Name::new(self.name(index)).expect("only valid names are added"),
        )
    }

    fn name(&self, index: usize) -> &[u8] {
        match self.names.get(index) {
            [] => self.folded.get(index),
            name => name,
        }
    }

    /// Compares the name at this position with another one.
    fn compare(&self, index: usize, location: &Location) -> Ordering {
        (self.folders[index], self.name(index)).cmp(&(location.0, location.1.as_bytes()))
    }

    /// Returns true if all names here come after `location`.
    pub(super) fn is_after(&self, location: &Location) -> bool {
        self.len() > 0 && self.compare(0, location) == Ordering::Greater
    }

    /// Binary searches for a name. Returns `Ok` with its index, or `Err` with the insertion point.
    pub(super) fn position(&self, location: &Location) -> Result<usize, usize> {
        let mut start = 0;
        let mut end = self.len();
        while start < end {
            let middle = usize::midpoint(start, end);
            match self.compare(middle, location) {
                Ordering::Less => start = middle + 1,
                Ordering::Equal => return Ok(middle),
                Ordering::Greater => end = middle,
            }
        }
        Err(start)
    }

    /// Returns true if another name fits.
    pub(super) fn has_room(&self, name: &Name, folded: &[u8]) -> bool {
        let has_room =
            |texts: &StringTable, text: &[u8]| texts.bytes.len() + text.len() < MAX_TEXT_BYTES;
        self.len() < MAX_NAMES
            && has_room(&self.names, name.as_bytes())
            && has_room(&self.folded, folded)
    }

    pub(super) fn insert(&mut self, index: usize, location: &Location, folded: &[u8]) {
        let name = location.1.as_bytes();
        let original: &[u8] = if name == folded { &[] } else { name };
        self.folders.insert(index, location.0);
        self.names.insert(index, original);
        self.folded.insert(index, folded);
    }

    pub(super) fn remove(&mut self, index: usize) {
        self.folders.remove(index);
        self.names.remove(index);
        self.folded.remove(index);
    }

    /// Removes and returns the names at and after the given position.
    pub(super) fn split_off(&mut self, index: usize) -> Self {
        Self {
            folders: self.folders.split_off(index),
            names: self.names.split_off(index),
            folded: self.folded.split_off(index),
        }
    }

    /// Returns true if this block should be merged with `next`, because one is empty or together
    /// they are less than half full.
    pub(super) fn should_merge(&self, next: &Self) -> bool {
        let is_short = |left: &StringTable, right: &StringTable| {
            left.bytes.len() + right.bytes.len() < MAX_TEXT_BYTES / 2
        };
        let is_small = self.len() + next.len() < MAX_NAMES / 2;
        let is_empty = self.len() == 0 || next.len() == 0;
        is_empty
            || (is_small
                && is_short(&self.names, &next.names)
                && is_short(&self.folded, &next.folded))
    }

    /// Adds the names of the next block.
    pub(super) fn append(&mut self, next: &Self) {
        self.folders.extend_from_slice(&next.folders);
        self.names.append(&next.names);
        self.folded.append(&next.folded);
    }

    /// Returns true if the name at this position contains all of the normalized `words`.
    pub(super) fn contains_all(&self, index: usize, words: &[Finder<'_>]) -> bool {
        words
            .iter()
            .all(|word| word.find(self.folded.get(index)).is_some())
    }

    /// Iterates over the indexes, starting at `from`, of the names that contain the normalized
    /// `text`.
    pub(super) fn find(&self, text: &Finder<'_>, from: usize) -> impl Iterator<Item = usize> {
        let mut offset = self.folded.start(from);
        std::iter::from_fn(move || {
            let found = offset + text.find(&self.folded.bytes[offset..])?;
            let index = self.folded.index_at(found)?;
            offset = self.folded.start(index + 1);
            Some(index)
        })
    }
}

/// Concatenated NUL-terminated strings. Names never contain NUL, so a match cannot span two
/// strings.
#[derive(Default)]
struct StringTable {
    bytes: Vec<u8>,
    /// End offset of each string, after its NUL. Blocks are small enough for 16-bit offsets.
    ends: Vec<u16>,
}

impl StringTable {
    /// Returns the start offset of the string with the given index, or the total length if the
    /// index is one past the end.
    fn start(&self, index: usize) -> usize {
        if index == 0 {
            0
        } else {
            usize::from(self.ends[index - 1])
        }
    }

    fn get(&self, index: usize) -> &[u8] {
        &self.bytes[self.start(index)..usize::from(self.ends[index]) - 1]
    }

    /// Returns the index of the string that contains the byte at `offset`.
    fn index_at(&self, offset: usize) -> Option<usize> {
        let at = self.ends.partition_point(|end| usize::from(*end) <= offset);
        (at < self.ends.len()).then_some(at)
    }

    fn insert(&mut self, index: usize, text: &[u8]) {
        let start = self.start(index);
        self.bytes
            .splice(start..start, text.iter().copied().chain([0]));
        // Insert the string as empty, and then move its end and all later ends by its length.
        self.ends.insert(index, start as u16);
        for end in &mut self.ends[index..] {
            *end += text.len() as u16 + 1;
        }
    }

    fn remove(&mut self, index: usize) {
        let start = self.start(index);
        let end = self.ends.remove(index);
        self.bytes.drain(start..usize::from(end));
        for later in &mut self.ends[index..] {
            *later -= end - start as u16;
        }
    }

    fn split_off(&mut self, index: usize) -> Self {
        let start = self.start(index);
        let bytes = self.bytes.split_off(start);
        let ends = self
            .ends
            .split_off(index)
            .into_iter()
            .map(|end| end - start as u16)
            .collect();
        Self { bytes, ends }
    }

    fn append(&mut self, next: &Self) {
        let start = self.bytes.len() as u16;
        self.bytes.extend_from_slice(&next.bytes);
        self.ends.extend(next.ends.iter().map(|end| start + end));
    }
}
