//! Limits the total memory used by parts in flight across all rooms. When memory gets short, new
//! transfers buffer fewer parts, which makes them slower. When it runs out, new downloads are
//! rejected.
//!
//! Memory is charged to the room's creator, because guests can join under any number of identities.

use larder_core::{MemoryBudget, Reservation};

/// Every part is charged as if it had the maximum size.
const PART_BYTES: usize = 1 << 20;
/// The maximum number of parts in memory per transfer, including the part that each reader's
/// connection is still sending. Seven parts in flight sustain 350 MB/s at a round-trip time of
/// 20 ms.
const MAX_PARTS_PER_TRANSFER: u64 = 8;
/// A reader needs the part that its connection is sending, and the next one.
const MIN_PARTS_PER_READER: u64 = 2;

/// A limit in bytes, for the rooms of one creator and for all rooms.
struct Limit {
    creator: usize,
    total: usize,
}

/// Up to this limit, transfers run at full speed. It covers the default of ten transfers in a room.
const SOFT_LIMIT: Limit = Limit {
    creator: 80 * PART_BYTES,
    total: 160 * PART_BYTES,
};
/// Beyond this limit, new downloads are rejected.
const HARD_LIMIT: Limit = Limit {
    creator: 112 * PART_BYTES,
    total: 320 * PART_BYTES,
};

/// The memory in which a transfer may buffer parts.
pub(crate) struct Window(Reservation);

impl Window {
    pub(crate) fn parts(&self) -> u64 {
        (self.0.bytes() / PART_BYTES) as u64
    }
}

/// The budget for the windows of all transfers.
pub(crate) struct BufferMemory(MemoryBudget);

impl Default for BufferMemory {
    fn default() -> Self {
        Self(MemoryBudget::new(HARD_LIMIT.total))
    }
}

impl BufferMemory {
    /// Creates or grows a transfer's `window` to serve this many readers. Returns false if there is
    /// not enough memory.
    pub(crate) fn reserve(
        &mut self,
        creator: &str,
        window: &mut Option<Window>,
        readers: u64,
    ) -> bool {
        let needed_parts = (MIN_PARTS_PER_READER * readers).min(MAX_PARTS_PER_TRANSFER);
        let current_parts = window.as_ref().map_or(0, Window::parts);
        if current_parts >= needed_parts {
            return true;
        }

        let share = self.0.share(creator, HARD_LIMIT.creator);
        let extra_bytes = (MAX_PARTS_PER_TRANSFER - current_parts) as usize * PART_BYTES;
        let allows_full_speed = share.used_bytes() + extra_bytes <= SOFT_LIMIT.creator
            && self.0.used_bytes() + extra_bytes <= SOFT_LIMIT.total;
        let parts = if allows_full_speed {
            MAX_PARTS_PER_TRANSFER
        } else {
            needed_parts
        };

        let bytes = parts as usize * PART_BYTES;
        if let Some(Window(reservation)) = window {
            return reservation.grow_to(bytes);
        }
        *window = share.try_reserve(bytes).map(Window);
        window.is_some()
    }
}
