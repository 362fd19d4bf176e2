//! Rechecks, during a long-running request, that the user and device still have access.

use crate::{Error, Result};
use std::sync::Arc;

/// Checks that a user or device still has access. Runs before a long request publishes its data,
/// and periodically while a response is streamed. A check takes microseconds.
///
/// The default check always succeeds. It does not allocate, because every request creates one.
#[derive(Clone, Default)]
pub struct AccountCheck(Option<Arc<dyn Fn() -> bool + Send + Sync>>);

impl AccountCheck {
    /// Creates a check that calls `has_access`.
    pub fn new(has_access: impl Fn() -> bool + Send + Sync + 'static) -> Self {
        Self(Some(Arc::new(has_access)))
    }

    /// Checks that the user and the device still have access.
    ///
    /// # Errors
    /// `Denied` if either has been removed or has lost a permission that the request needs.
    pub fn check(&self) -> Result<()> {
        if let Some(has_access) = &self.0
            && !has_access()
        {
            return Err(Error::denied("this user or device no longer has access"));
        }
        Ok(())
    }
}
