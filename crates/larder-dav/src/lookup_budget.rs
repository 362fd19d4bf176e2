//! Limits the lookups that one request can cause.
//!
//! The request URL, the Destination header and each resource URL in an If header may lead through
//! thousands of folders and symlinks, and an If header can hold a thousand URLs. All lookups of a
//! request therefore share one budget.

use larder_core::{Error, Result};
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};

/// The maximum number of names that one request may look up, including those in symlink targets.
/// Enough for eight paths of maximum depth.
const MAX_STEPS: i64 = 16_384;
/// The maximum number of names looked up on the connection's own thread, at about 1 µs each.
const MAX_INLINE_STEPS: i64 = 64;

/// The remaining lookup budget of a request.
#[derive(Debug)]
pub(crate) struct LookupBudget {
    remaining: AtomicI64,
    is_inline: AtomicBool,
}

impl Default for LookupBudget {
    fn default() -> Self {
        Self {
            remaining: AtomicI64::new(MAX_STEPS),
            is_inline: AtomicBool::new(false),
        }
    }
}

impl LookupBudget {
    /// Resets the budget to its full size, for lookups on a blocking thread.
    pub(crate) fn reset(&self) {
        self.remaining.store(MAX_STEPS, Ordering::Relaxed);
        self.is_inline.store(false, Ordering::Relaxed);
    }

    /// Resets the budget to a small size, for lookups on the connection's own thread.
    pub(crate) fn reset_inline(&self) {
        self.remaining.store(MAX_INLINE_STEPS, Ordering::Relaxed);
        self.is_inline.store(true, Ordering::Relaxed);
    }

    /// Returns true if the last lookup used the small budget.
    pub(crate) fn is_inline(&self) -> bool {
        self.is_inline.load(Ordering::Relaxed)
    }

    /// Spends one step of the budget, which pays for looking up one name.
    ///
    /// # Errors
    /// `Invalid` if the budget is exhausted.
    pub(crate) fn spend(&self) -> Result<()> {
        let available = self.remaining.fetch_sub(1, Ordering::Relaxed);
        if available > 0 {
            return Ok(());
        }
        Err(Error::invalid(format!(
            "the paths in this request resolve through more than {MAX_STEPS} names: use fewer \
             conditions in If, shorter paths, or shorter symbolic links"
        )))
    }

    /// Returns true if more steps were requested than the budget allowed.
    pub(crate) fn is_exhausted(&self) -> bool {
        self.remaining.load(Ordering::Relaxed) < 0
    }
}
