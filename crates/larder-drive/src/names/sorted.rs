//! A project's names in catalog order, by folder and then by name bytes. They are split into
//! blocks, so that a change moves only a few KiB.

use super::block::NameBlock;
use super::folding::folded;
use larder_core::Location;
use memchr::memmem::Finder;
use std::cmp::Reverse;

/// Maximum number of words in a query. Further words are ignored.
const MAX_WORDS: usize = 16;

/// A set of names.
#[derive(Default)]
pub(super) struct SortedNames {
    blocks: Vec<NameBlock>,
    count: u64,
}

impl SortedNames {
    /// Returns the number of names.
    pub(super) fn count(&self) -> u64 {
        self.count
    }

    /// Returns the approximate memory use in bytes.
    pub(super) fn size_bytes(&self) -> usize {
        self.blocks.len() * NameBlock::SIZE_BYTES
    }

    pub(super) fn last(&self) -> Option<Location> {
        let block = self.blocks.last()?;
        block
            .len()
            .checked_sub(1)
            .map(|position| block.location(position))
    }

    /// Returns the index of the block that would contain `location`.
    fn block_index(&self, location: &Location) -> usize {
        self.blocks
            .partition_point(|block| !block.is_after(location))
            .saturating_sub(1)
    }

    /// Adds a name, unless it is already present.
    pub(super) fn insert(&mut self, location: &Location) {
        if self.blocks.is_empty() {
            self.blocks.push(NameBlock::default());
        }
        let mut number = self.block_index(location);
        let block = &self.blocks[number];
        let Err(mut position) = block.position(location) else {
            return;
        };

        let folded = folded(location.1.as_bytes());
        if !block.has_room(&location.1, &folded) {
            let length = block.len();
            // When appending after the last name, start a new block instead of splitting, so that
            // names that arrive in order fill whole blocks.
            let is_last = position == length && number + 1 == self.blocks.len();
            let middle = if is_last { length } else { length / 2 };
            let rest = self.blocks[number].split_off(middle);
            self.blocks.insert(number + 1, rest);
            if position >= middle {
                number += 1;
                position -= middle;
            }
        }

        self.blocks[number].insert(position, location, &folded);
        self.count += 1;
    }

    /// Removes a name if it is there.
    pub(super) fn remove(&mut self, location: &Location) {
        let number = self.block_index(location);
        let Some(block) = self.blocks.get_mut(number) else {
            return;
        };
        let Ok(position) = block.position(location) else {
            return;
        };
        block.remove(position);
        self.count -= 1;

        // Try to merge the block with the next one, or with the previous one if it is the last.
        let left = number.min(self.blocks.len().saturating_sub(2));
        if let [first_block, second_block, ..] = &mut self.blocks[left..]
            && first_block.should_merge(second_block)
        {
            first_block.append(second_block);
            self.blocks.remove(left + 1);
        }
    }

    /// Returns up to `limit` names that contain every word of the normalized `text`, starting after
    /// `after`.
    pub(super) fn find(
        &self,
        text: &[u8],
        after: Option<&Location>,
        limit: usize,
    ) -> Vec<Location> {
        let mut found = Vec::new();
        // Zero bytes separate the names, so a query that contains one cannot match any name.
        if text.contains(&0) {
            return found;
        }

        let words = text
            .split(u8::is_ascii_whitespace)
            .filter(|word| !word.is_empty());
        let mut words: Vec<Finder<'_>> = words.take(MAX_WORDS).map(Finder::new).collect();
        // Scan for the longest word, which is probably the rarest, and check only its matches for
        // the others.
        words.sort_by_key(|word| Reverse(word.needle().len()));
        let longest = if words.is_empty() {
            Finder::new("")
        } else {
            words.remove(0)
        };

        let first = after.map_or(0, |after| self.block_index(after));
        let mut from = match (after, self.blocks.get(first)) {
            (Some(after), Some(block)) => match block.position(after) {
                Ok(position) => position + 1,
                Err(position) => position,
            },
            _ => 0,
        };

        for block in self.blocks.iter().skip(first) {
            let room = limit - found.len();
            let matches = block
                .find(&longest, from)
                .filter(|position| block.contains_all(*position, &words));
            found.extend(matches.take(room).map(|position| block.location(position)));
            if found.len() == limit {
                break;
            }
            from = 0;
        }
        found
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_core::{Name, NodeId};
    use larder_testkit::Random;
    use std::collections::BTreeSet;
    use std::ops::Bound;

    /// Returns one of 4,000 names in a few folders. The lengths vary, so that some blocks fill up
    /// quickly.
    fn location(random: &mut Random) -> Location {
        let number = random.below(4000);
        let text = format!("{}{number}\u{c4}", "x".repeat(number as usize % 200));
        (
            NodeId(number % 7),
            Name::new(text).expect("the name is valid"),
        )
    }

    #[test]
    fn behaves_like_a_sorted_set() {
        let mut random = Random::seeded();
        let mut names = SortedNames::default();
        let mut expected = BTreeSet::new();
        // The set grows in the first half of the steps, and shrinks in the second half.
        for step in 0..40_000 {
            let location = location(&mut random);
            let is_growing = step < 20_000;
            if random.one_in(if is_growing { 10 } else { 2 }) {
                names.remove(&location);
                expected.remove(&location);
            } else if is_growing {
                names.insert(&location);
                expected.insert(location);
            }
            if random.one_in(200) {
                let after = self::location(&mut random);
                let text = random.below(1000).to_string();
                let rest =
                    expected.range::<Location, _>((Bound::Excluded(&after), Bound::Unbounded));
                let rest = rest
                    .filter(|location| location.1.to_string_lossy().contains(&text))
                    .take(5);
                let found = names.find(text.as_bytes(), Some(&after), 5);
                assert!(
                    found.iter().eq(rest),
                    "step {step}: {text} after {after:?}: {found:?}"
                );
            }
        }
        assert!(names.find(b"", None, usize::MAX).iter().eq(&expected));
        assert_eq!(
            (names.last().as_ref(), names.count()),
            (expected.last(), expected.len() as u64)
        );
        for location in &expected {
            names.remove(location);
        }
        assert_eq!(
            (names.last(), names.count(), names.blocks.len()),
            (None, 0, 1)
        );
    }

    #[test]
    fn sorted_inserts_fill_whole_blocks() {
        let mut names = SortedNames::default();
        for number in 0..100_000 {
            names.insert(&(
                NodeId(1),
                Name::new(format!("{number:07}")).expect("the name is valid"),
            ));
        }
        assert_eq!(names.blocks.len(), 100_000_usize.div_ceil(1024));
        assert_eq!(names.find(b"99999", None, 10).len(), 1);
    }
}
