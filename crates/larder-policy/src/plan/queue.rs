//! The queues: one doubly linked list of chunks per class, stored in an array.
//!
//! A chunk is in at most one list. Taking the first chunk, removing one from the middle and moving
//! one to another list take constant time, and no stale entries remain that would have to be
//! skipped.

use super::class::{CLASS_COUNT, Class};
use std::ops::RangeInclusive;

/// Marks the end of a list.
const NONE: u32 = u32::MAX;

#[derive(Clone, Copy)]
struct Link {
    prev: u32,
    next: u32,
}

#[derive(Clone, Copy)]
struct Ends {
    first: u32,
    last: u32,
}

/// The slots of queued chunks, by class. Its size is bounded by the size of the chunk table
/// ([`super::MAX_CHUNKS`]).
pub(super) struct Queues {
    links: Vec<Link>,
    ends: [Ends; CLASS_COUNT],
    /// One bit for each class whose list is not empty.
    occupied: u16,
}

impl Queues {
    pub(super) fn new() -> Self {
        Self {
            links: Vec::new(),
            ends: [Ends {
                first: NONE,
                last: NONE,
            }; CLASS_COUNT],
            occupied: 0,
        }
    }

    /// Returns the highest class whose queue is not empty, and the first slot in that queue.
    pub(super) fn first(&self) -> Option<(Class, u32)> {
        let class = self.highest_class()?;
        Some((class, self.ends[class.index()].first))
    }

    /// Like [`Queues::first`], among `classes`.
    pub(super) fn first_in(&self, classes: &RangeInclusive<Class>) -> Option<(Class, u32)> {
        let mut indexes = classes.start().index()..=classes.end().index();
        let index = indexes.find(|index| self.ends[*index].first != NONE)?;
        Some((Class::from_index(index), self.ends[index].first))
    }

    /// Returns the highest class whose queue is not empty.
    pub(super) fn highest_class(&self) -> Option<Class> {
        (self.occupied != 0).then(|| Class::from_index(self.occupied.trailing_zeros() as usize))
    }

    /// Appends `slot`, which must not be in a list, to the list of `class`.
    pub(super) fn push_back(&mut self, class: Class, slot: u32) {
        let last = self.ends[class.index()].last;
        self.insert(class, slot, last, NONE);
    }

    /// Prepends `slot`, which must not be in a list, to the list of `class`.
    pub(super) fn push_front(&mut self, class: Class, slot: u32) {
        let first = self.ends[class.index()].first;
        self.insert(class, slot, NONE, first);
    }

    /// Removes `slot` from the list of `class`, which must contain it.
    pub(super) fn unlink(&mut self, class: Class, slot: u32) {
        let Link { prev, next } = self.links[slot as usize];
        self.connect(class, prev, next);
        if self.ends[class.index()].first == NONE {
            self.occupied &= !(1 << class.index());
        }
    }

    fn insert(&mut self, class: Class, slot: u32, prev: u32, next: u32) {
        if self.links.len() <= slot as usize {
            self.links.resize(
                slot as usize + 1,
                Link {
                    prev: NONE,
                    next: NONE,
                },
            );
        }
        self.connect(class, prev, slot);
        self.connect(class, slot, next);
        self.occupied |= 1 << class.index();
    }

    /// Links two slots in the list of `class`. [`NONE`] stands for either end of the list.
    fn connect(&mut self, class: Class, prev: u32, next: u32) {
        let ends = &mut self.ends[class.index()];
        match prev {
            NONE => ends.first = next,
            prev => self.links[prev as usize].next = next,
        }
        match next {
            NONE => ends.last = prev,
            next => self.links[next as usize].prev = prev,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn drain(queues: &mut Queues) -> Vec<(usize, u32)> {
        std::iter::from_fn(|| {
            let (class, slot) = queues.first()?;
            queues.unlink(class, slot);
            Some((class.index(), slot))
        })
        .collect()
    }

    #[test]
    fn first_come_first_served_within_a_class() {
        let mut queues = Queues::new();
        let high = Class::from_index(3);
        let low = Class::from_index(12);
        for slot in 0..4 {
            queues.push_back(low, slot);
        }
        for slot in 4..6 {
            queues.push_back(high, slot);
        }
        queues.push_front(low, 9);
        assert_eq!(
            drain(&mut queues),
            [(3, 4), (3, 5), (12, 9), (12, 0), (12, 1), (12, 2), (12, 3)]
        );
        assert_eq!(queues.highest_class(), None);
    }

    #[test]
    fn removal_keeps_the_order_of_the_rest() {
        for removed in 0..3 {
            let mut queues = Queues::new();
            let class = Class::from_index(5);
            (0..3).for_each(|slot| queues.push_back(class, slot));
            queues.unlink(class, removed);
            queues.push_back(Class::READER, removed);
            let rest = (0..3).filter(|slot| *slot != removed).map(|slot| (5, slot));
            let expected: Vec<_> = [(0, removed)].into_iter().chain(rest).collect();
            assert_eq!(drain(&mut queues), expected);
        }
    }
}
