//! Puts new rules of a device into force, and notifies mounts of the names that appear or disappear.

use crate::device_rules::Update;
use crate::{Clock, Subscribers};
use larder_core::Result;
use larder_protocol::RulesRecord;
use larder_store::{Catalog, Commit, Durability};

/// An update of the rules of a device. No other one begins until it is dropped.
pub struct RulesUpdate<'a> {
    pub(super) catalog: &'a dyn Catalog,
    pub(super) clock: &'a Clock,
    pub(super) subscribers: &'a Subscribers,
    /// `None` for a drive that shows everything.
    pub(super) update: Option<Update<'a>>,
}

impl RulesUpdate<'_> {
    /// Puts `ruled`, the server's answer, into force. When this returns, mounts have dropped the names that
    /// appeared or disappeared. `known` is the local catalog of the server's names.
    ///
    /// # Errors
    /// Returns errors of the index. If `known` fails, the rules are in force, and the next update notifies
    /// the mounts.
    pub fn adopt(mut self, ruled: &RulesRecord, known: &dyn Catalog) -> Result<()> {
        let subscribers = self.subscribers;
        let Some(update) = &mut self.update else { return Ok(()) };
        if let Some(op) = update.record(ruled) {
            self.catalog.commit(Commit::new(self.clock.now(), vec![op], Durability::Power))?;
            update.apply(ruled);
        }
        let has_changed = update.report(known, |changes| subscribers.notify(changes))?;
        // Waiting for the mounts must not delay the next update.
        drop(self);
        if has_changed {
            subscribers.notify_records();
            subscribers.flush();
        }
        Ok(())
    }
}
