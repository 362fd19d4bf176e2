//! Queue classes, which map each urgency to a small integer. Class 0 is served first.

use super::messages::{Priority, Urgency};
use std::ops::RangeInclusive;

/// The number of classes: Reader, ReadAhead, Prefetch, the ten priorities of user requests, and
/// Pin.
pub(super) const CLASS_COUNT: usize = 14;

/// An urgency as the index of a queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Class(u8);

impl Class {
    /// Applications blocked in a read. This class may use the call slot that bulk work leaves free.
    pub(super) const READER: Class = Class(0);
    /// Chunks that applications will probably read next.
    pub(super) const READ_AHEAD: Class = Class(1);
    /// Files that applications will probably open next.
    pub(super) const PREFETCH: Class = Class(2);
    /// The priorities of user requests.
    pub(super) const FETCHES: RangeInclusive<Class> = Class(3)..=Class(Self::PIN - 1);
    /// The class of pinned files.
    pub(super) const PINS: RangeInclusive<Class> = Class(Self::PIN)..=Class(Self::PIN);
    const PIN: u8 = CLASS_COUNT as u8 - 1;

    pub(super) fn from_urgency(urgency: Urgency) -> Self {
        Class(match urgency {
            Urgency::Reader => 0,
            Urgency::ReadAhead => 1,
            Urgency::Prefetch => 2,
            Urgency::Requested(priority) => Self::PIN - priority.number(),
            Urgency::Pin => Self::PIN,
        })
    }

    pub(super) fn from_index(index: usize) -> Self {
        debug_assert!(index < CLASS_COUNT, "no queue has index {index}");
        Class(index as u8)
    }

    pub(super) fn index(self) -> usize {
        usize::from(self.0)
    }

    pub(super) fn urgency(self) -> Urgency {
        match self.0 {
            0 => Urgency::Reader,
            1 => Urgency::ReadAhead,
            2 => Urgency::Prefetch,
            requested @ 3..=12 => Urgency::Requested(
                Priority::new(Self::PIN - requested).expect("3 to 12 are priorities 10 to 1"),
            ),
            _ => Urgency::Pin,
        }
    }
}

#[test]
fn classes_are_ordered_by_urgency() {
    let requested =
        |number| Urgency::Requested(Priority::new(number).expect("the priority is valid"));
    let order = [Urgency::Reader, Urgency::ReadAhead, Urgency::Prefetch]
        .into_iter()
        .chain((1..=10).rev().map(requested))
        .chain([Urgency::Pin]);
    for (index, urgency) in order.enumerate() {
        assert_eq!(
            (
                Class::from_urgency(urgency).index(),
                Class::from_index(index).urgency()
            ),
            (index, urgency)
        );
    }
    assert!(Priority::new(0).is_err() && Priority::new(11).is_err());
}
