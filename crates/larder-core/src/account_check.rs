//! Checks during a long request that its user and its device still have access.

use larder_core::{Error, Result};
use std::sync::Arc;

/// Checks that a user, or a device, still has access. Called before the data of a long request is
/// published, and from time to time while a response is sent. One check takes microseconds.
///
/// The default always succeeds. Each request creates one, so it takes no memory.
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
    /// `Denied` if one of them was removed, or has lost a permission that the request needs.
    pub fn check(&self) -> Result<()> {
        if self.0.as_ref().is_none_or(|has_access| has_access()) {
            return Ok(());
        }
        Err(Error::denied("this user or this device has lost access"))
    }
}
