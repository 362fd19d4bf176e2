//! Applies new selective sync rules, and notifies mounts of the names that appear or disappear.

use crate::device_rules::{PlacementsUpdate, RemovedFolders};
use crate::{Clock, Subscribers};
use larder_core::Result;
use larder_device_proto::RulesRecord;
use larder_store::{Catalog, Commit, Durability};

/// An update of a device's rules. Blocks other updates until dropped.
pub struct RulesUpdate<'a> {
    pub(super) catalog: &'a dyn Catalog,
    pub(super) clock: &'a Clock,
    pub(super) subscribers: &'a Subscribers,
    pub(super) removed_folders: RemovedFolders<'a>,
    /// `None` for a drive that shows everything.
    pub(super) update: Option<PlacementsUpdate<'a>>,
}

impl RulesUpdate<'_> {
    /// Applies `record`, the rules received from the server. On return, mounts have invalidated
    /// every name that appeared or disappeared. `local_catalog` is the local catalog of the names
    /// that the device has already received from the server.
    ///
    /// # Errors
    /// Index errors. If reading `local_catalog` fails, the rules still take effect, and the next
    /// update notifies the mounts.
    pub fn apply(mut self, record: &RulesRecord, local_catalog: &dyn Catalog) -> Result<()> {
        let subscribers = self.subscribers;
        let Some(update) = &mut self.update else {
            return Ok(());
        };
        if let Some(op) = update.store_op(record) {
            self.catalog
                .commit(Commit::new(self.clock.now(), vec![op], Durability::Power))?;
        }
        update.apply(record);
        let reported = update.report(local_catalog, |changes| subscribers.notify(changes));
        let outcome = match reported {
            Ok(false) => return Ok(()),
            Ok(true) => self.removed_folders.review_all(),
            Err(error) => Err(error),
        };

        // Waiting for the mounts must not delay the next update.
        drop(self);
        // The rules are in effect even after an error, so their pins have to be fetched.
        subscribers.notify_records();
        subscribers.flush();
        outcome
    }
}
