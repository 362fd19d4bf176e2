//! The drive, mirror and server that sync tasks share.

use crate::Mirror;
use larder_core::Result;
use larder_device_proto::Origin;
use larder_drive::{Actor, Drive};
use larder_store::Durability;
use std::sync::Arc;

pub use larder_drive::conflict::LabelFn;

/// A device's drive and the server that it mirrors.
#[derive(Clone)]
#[non_exhaustive]
pub struct SyncDeps {
    /// The drive. Its catalog is `mirror`.
    pub drive: Arc<Drive>,
    /// The local copy of the server's catalog, with the outbox.
    pub mirror: Arc<Mirror>,
    /// The server.
    pub origin: Arc<dyn Origin>,
    /// The actor on whose behalf the sync tasks commit changes.
    pub actor: Actor,
    /// The name of the top-level recovery folder, such as "Recovered from laptop, 2026-11-21".
    pub recovery_folder: LabelFn,
}

impl SyncDeps {
    /// Connects the components. From now on, `drive` is notified of all server state that `mirror`
    /// stores.
    pub fn new(
        drive: Arc<Drive>,
        mirror: Arc<Mirror>,
        origin: Arc<dyn Origin>,
        actor: Actor,
        recovery_folder: LabelFn,
    ) -> Self {
        mirror.drive.get_or_init(|| Arc::downgrade(&drive));
        drive.quota().set_server_space(mirror.stored_space());
        Self {
            drive,
            mirror,
            origin,
            actor,
            recovery_folder,
        }
    }

    /// Restores the files whose deletion [is held](Mirror::held_deletions), as if they had been
    /// copied to the other project instead of being moved.
    ///
    /// # Errors
    /// Errors from the commit.
    pub fn put_back(&self) -> Result<()> {
        let ops = self.mirror.put_back_ops()?;
        self.drive
            .commit(&self.actor, Vec::new(), ops, Durability::Power)?;
        Ok(())
    }

    /// Fetches and applies this device's rules.
    pub(crate) fn refresh_rules(&self) -> Result<()> {
        let update = self.drive.begin_rules_update();
        let record = self.origin.rules(None)?;
        update.apply(&record, self.mirror.local())
    }
}
