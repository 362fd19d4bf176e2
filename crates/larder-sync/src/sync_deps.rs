//! The drive, mirror and server that sync tasks share.

use crate::Mirror;
use larder_drive::{Actor, Drive};
use larder_protocol::Origin;
use std::sync::Arc;

/// A device's drive and the server that it mirrors.
#[derive(Clone)]
#[non_exhaustive]
pub struct SyncParts {
    /// The drive. Its catalog is `mirror`.
    pub drive: Arc<Drive>,
    /// The local copy of the server's catalog, with the outbox.
    pub mirror: Arc<Mirror>,
    /// The server.
    pub origin: Arc<dyn Origin>,
    /// The actor that commits the changes of the tasks.
    pub actor: Actor,
}

impl SyncParts {
    /// Joins the parts. From now on, `drive` learns of each state of the server that `mirror` stores.
    pub fn new(drive: Arc<Drive>, mirror: Arc<Mirror>, origin: Arc<dyn Origin>, actor: Actor) -> Self {
        mirror.drive.get_or_init(|| Arc::downgrade(&drive));
        Self { drive, mirror, origin, actor }
    }
}
