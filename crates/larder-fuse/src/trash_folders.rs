//! Tracks what the nodes of a mount's drive in memory stand for in a desktop's trash. `trash`
//! handles the requests for them.

use larder_core::{Location, NodeId};
use larder_drive::Drive;
use larder_drive::desktop_trash::TrashItem;
use parking_lot::{Mutex, RwLock};
use std::collections::{HashMap, HashSet};
use std::sync::Arc;

/// The trashes of a mount.
#[derive(Default)]
pub(crate) struct Trashes {
    pub(crate) nodes: RwLock<HashMap<NodeId, TrashNode>>,
    /// The folders that have been filled. The lock is held during every change to a trash.
    pub(crate) filled: Mutex<HashSet<NodeId>>,
    /// The `.trashinfo` files of entries that were restored elsewhere or have expired. The desktop
    /// is not notified and keeps
    /// their original paths, so it would restore a new entry with such a name to the wrong place.
    pub(crate) retired: Mutex<HashSet<Location>>,
}

#[derive(Clone)]
pub(crate) enum TrashNode {
    /// `.Trash-UID` itself.
    Top,
    /// The folder `files` or `expunged`.
    Entries(UserTrash),
    /// The folder `info`.
    Info(UserTrash),
    Item(Arc<ShownItem>),
}

/// The owner and the folders of a trash.
#[derive(Clone, Copy)]
pub(crate) struct UserTrash {
    pub(crate) uid: u32,
    pub(crate) gid: u32,
    pub(crate) files: NodeId,
    /// GNOME empties the trash by moving each entry here, and then deleting it.
    pub(crate) expunged: NodeId,
    pub(crate) info: NodeId,
}

/// A trashed file or folder, and its project.
pub(crate) struct ShownItem {
    pub(crate) drive: Arc<Drive>,
    pub(crate) item: TrashItem,
    /// The encoded path in an entry's `.trashinfo` file, once that file has been written.
    pub(crate) info_path: Mutex<Option<Vec<u8>>>,
}
