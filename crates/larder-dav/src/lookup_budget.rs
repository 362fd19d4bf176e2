//! Limits the lookups that one request can cause.
//!
//! A URL, a Destination header and each tag of an If header may lead through thousands of folders and links,
//! and a header can hold a thousand tags. All lookups of a request therefore share one budget.

use larder_core::{Error, Result};
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};

/// The most names that one request looks up, including those in symbolic links: eight of the deepest paths.
const STEPS_MAX: i64 = 16_384;
/// The most names looked up on the connection's own thread, at about 1 µs each.
const INLINE_MAX: i64 = 64;

/// The remaining lookup budget of a request.
#[derive(Debug)]
pub(crate) struct LookupBudget {
    left: AtomicI64,
    is_small: AtomicBool,
}

impl Default for LookupBudget {
    fn default() -> Self {
        Self { left: AtomicI64::new(STEPS_MAX), is_small: AtomicBool::new(false) }
    }
}

impl LookupBudget {
    /// Resets the budget. `is_small` selects the small one, for lookups on the connection's own thread.
    pub(crate) fn begin(&self, is_small: bool) {
        self.left.store(if is_small { INLINE_MAX } else { STEPS_MAX }, Ordering::Relaxed);
        self.is_small.store(is_small, Ordering::Relaxed);
    }

    /// Returns true if the last lookup used the small budget.
    pub(crate) fn is_small(&self) -> bool {
        self.is_small.load(Ordering::Relaxed)
    }

    /// Spends one step.
    ///
    /// # Errors
    /// `Invalid` if the budget is spent.
    pub(crate) fn take(&self) -> Result<()> {
        if self.left.fetch_sub(1, Ordering::Relaxed) > 0 {
            return Ok(());
        }
        Err(Error::invalid(format!(
            "the paths in this request lead through more than {STEPS_MAX} names: \
             use fewer conditions in If, shorter paths, or shorter symbolic links"
        )))
    }

    /// Returns true if more steps were requested than the budget allowed.
    pub(crate) fn are_spent(&self) -> bool {
        self.left.load(Ordering::Relaxed) < 0
    }
}
