//! Invalidates the kernel's caches after changes that did not come through the mount.

pub(crate) mod invalidator;
pub(crate) mod notifier;
pub(crate) mod pages;
pub(crate) mod stale;
