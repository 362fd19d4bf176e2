//! Limits the total memory used by parts in flight across all rooms. When memory gets short, new
//! transfers buffer fewer parts, which makes them slower. When it runs out, new downloads are
//! rejected.
//!
//! Memory is counted in parts, each of at most 1 MiB. It is charged to the room's creator, because
//! guests can join under any number of identities.

use std::sync::{Arc, Weak};

/// The maximum number of parts in memory per transfer, including the part that each reader's
/// connection is still sending. Seven parts in flight sustain 350 MB/s at a round-trip time of
/// 20 ms.
const MAX_PARTS_PER_TRANSFER: u64 = 8;
/// A reader needs the part that its connection is sending, and the next one.
const MIN_PARTS_PER_READER: u64 = 2;

/// A limit on parts, for the rooms of one creator and for all rooms.
struct Limit {
    creator: u64,
    total: u64,
}

/// Up to this limit, transfers run at full speed. It covers the default of ten transfers in a room.
const SOFT_LIMIT: Limit = Limit {
    creator: 80,
    total: 160,
};
const HARD_LIMIT: Limit = Limit {
    creator: 112,
    total: 320,
};

/// The number of parts that a transfer may buffer. They count toward the limits until this is
/// dropped.
pub(crate) type Window = Arc<u64>;

/// The windows of all transfers, each with the creator of its room.
#[derive(Default)]
pub(crate) struct BufferMemory(Vec<(Weak<u64>, String)>);

impl BufferMemory {
    /// Returns a window for a transfer with this many readers, to replace its `current` one.
    /// Returns `None` if there is not enough memory.
    pub(crate) fn reserve(
        &mut self,
        creator: &str,
        current: Option<&Window>,
        readers: u64,
    ) -> Option<Window> {
        let needed = (MIN_PARTS_PER_READER * readers).min(MAX_PARTS_PER_TRANSFER);
        let current_parts = current.map_or(0, |window| **window);
        if current_parts >= needed {
            return current.cloned();
        }
        self.0.retain(|(window, _)| window.strong_count() > 0);
        let mut used = Limit {
            creator: 0,
            total: 0,
        };
        for (window, owner) in &self.0 {
            let parts = window.upgrade().map_or(0, |window| *window);
            used.total += parts;
            if owner == creator {
                used.creator += parts;
            }
        }
        for (parts, limit) in [(MAX_PARTS_PER_TRANSFER, SOFT_LIMIT), (needed, HARD_LIMIT)] {
            let added = parts - current_parts;
            if used.creator + added <= limit.creator && used.total + added <= limit.total {
                let window = Arc::new(parts);
                self.0.push((Arc::downgrade(&window), creator.to_owned()));
                return Some(window);
            }
        }
        None
    }
}
