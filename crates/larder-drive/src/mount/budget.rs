//! Memory budgets shared by all open files of a mount. Callers never wait for memory. When a budget
//! is exhausted, written data spills to a staging file, and manifests are reloaded on demand.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// A limit in bytes, shared by all reservations.
pub(super) struct Budget {
    used: AtomicUsize,
    max_bytes: usize,
}

/// Reserved bytes of a budget. Dropping it releases them.
pub(super) struct Reservation {
    budget: Arc<Budget>,
    bytes: usize,
}

impl Budget {
    pub fn new(max_bytes: usize) -> Self {
        Self {
            used: AtomicUsize::new(0),
            max_bytes,
        }
    }

    /// Reserves `bytes`; returns `None` if they are not available.
    pub fn reserve(self: &Arc<Self>, bytes: usize) -> Option<Reservation> {
        self.try_take(bytes).then(|| Reservation {
            budget: self.clone(),
            bytes,
        })
    }

    fn try_take(&self, bytes: usize) -> bool {
        let used_after = self.used.fetch_add(bytes, Ordering::Relaxed) + bytes;
        if used_after > self.max_bytes && bytes > 0 {
            self.used.fetch_sub(bytes, Ordering::Relaxed);
            return false;
        }
        true
    }
}

impl Reservation {
    /// Grows the reservation to `bytes`. Returns false if they are not available.
    pub fn grow_to(&mut self, bytes: usize) -> bool {
        let extra_bytes = bytes.saturating_sub(self.bytes);
        let granted = extra_bytes == 0 || self.budget.try_take(extra_bytes);
        if granted {
            self.bytes += extra_bytes;
        }
        granted
    }

    /// Sets the reservation to `bytes`, even if that exceeds the limit.
    pub fn set(&mut self, bytes: usize) {
        if bytes != self.bytes {
            // The addition wraps around if the reservation shrinks.
            self.budget
                .used
                .fetch_add(bytes.wrapping_sub(self.bytes), Ordering::Relaxed);
        }
        self.bytes = bytes;
    }

    /// Returns the size of the reservation.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns an empty reservation of the same budget.
    pub fn new_empty(&self) -> Reservation {
        Reservation {
            budget: self.budget.clone(),
            bytes: 0,
        }
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.budget.used.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}
