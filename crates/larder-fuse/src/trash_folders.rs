//! Tracks which folders at the top of a mount of several projects belong to a desktop's trash.
//! `trash` handles the requests for them.

use larder_core::{Name, NodeId};
use larder_drive::{Actor, MountGroup};
use parking_lot::{Mutex, RwLock};
use std::collections::HashMap;
use std::sync::Arc;

/// The trashes in the top folder.
pub(crate) struct Trashes {
    pub(crate) group: Arc<MountGroup>,
    /// The folders of the top folder's drive that belong to a trash.
    pub(crate) folders: RwLock<HashMap<NodeId, TrashFolder>>,
    /// Held while a trash is being created.
    pub(crate) creation_lock: Mutex<()>,
}

#[derive(Clone)]
pub(crate) enum TrashFolder {
    /// `.Trash-UID` itself.
    Top,
    /// A folder that joins the folders of that name in all projects.
    Joined(Joined),
    /// The folder `info`, with the records of the entries in `files`.
    Info { files: Joined },
}

/// A folder of a trash whose entries are in the projects.
#[derive(Clone)]
pub(crate) struct Joined {
    /// The empty folder in the top folder's drive.
    pub(crate) id: NodeId,
    /// The path of the folder in each project.
    pub(crate) path: [Name; 2],
    /// The user whose trash this is.
    pub(crate) owner: Actor,
}

impl Trashes {
    pub(crate) fn new(group: Arc<MountGroup>) -> Self {
        Self {
            group,
            folders: RwLock::default(),
            creation_lock: Mutex::default(),
        }
    }

    /// Returns true if processes may create and change files at or in the node `id` of the top
    /// folder's drive. This is true only of `info` and its records.
    pub(crate) fn is_writable(&self, id: NodeId) -> bool {
        match self.folders.read().get(&id) {
            Some(TrashFolder::Info { .. }) => true,
            Some(TrashFolder::Top | TrashFolder::Joined(_)) => false,
            None => id != NodeId::ROOT,
        }
    }
}
