//! Keeps fetches and pins moving while more urgent work fills the line.
//!
//! For example, a film that plays for two hours must not stop a pin for two hours. The priorities
//! among fetches stay strict, because the user has chosen that order.

use super::class::Class;
use super::queue::Queues;
use std::ops::RangeInclusive;

/// How many more urgent bytes may start before a waiting group gets one chunk. This is 16 average
/// chunks, as in the [`rate_limit`](crate::rate_limit), so a read loses at most about 6 %.
const PATIENCE_BYTES: u64 = 4 << 20;

/// The fetches or the pins.
struct Group {
    classes: RangeInclusive<Class>,
    /// The more urgent bytes that have started while this group had only queued chunks.
    overtaken_bytes: u64,
}

/// Tracks how long fetches and pins have been waiting.
pub(super) struct Starvation([Group; 2]);

impl Starvation {
    pub(super) fn new() -> Self {
        Self([Class::FETCHES, Class::PINS].map(|classes| Group {
            classes,
            overtaken_bytes: 0,
        }))
    }

    /// Records that a chunk of `class` has started. `is_running` tells whether a chunk of some
    /// classes is in flight.
    pub(super) fn record_start(
        &mut self,
        class: Class,
        size_bytes: u32,
        queues: &Queues,
        is_running: impl Fn(&RangeInclusive<Class>) -> bool,
    ) {
        for group in &mut self.0 {
            if queues.first_in(&group.classes).is_none() || is_running(&group.classes) {
                group.overtaken_bytes = 0;
            } else if class < *group.classes.start() {
                group.overtaken_bytes += u64::from(size_bytes);
            }
        }
    }

    /// Returns the class and slot of the first chunk of a group that has waited long enough.
    pub(super) fn overdue(&self, queues: &Queues) -> Option<(Class, u32)> {
        self.0
            .iter()
            .filter(|group| group.overtaken_bytes >= PATIENCE_BYTES)
            .find_map(|group| queues.first_in(&group.classes))
    }
}
