//! Recognizes items and folders by their inodes.

use crate::folder::entry::{EntryStat, is_known_id};
use crate::folder::root::LocalRoot;
use larder_core::{Name, NodeId, Result};
use larder_policy::folder_sync::path::name;
use larder_policy::folder_sync::{ChangeToken, ItemId, TreePath};
use larder_store::catalog::is_backup_name;
use serde::{Deserialize, Serialize};
use std::collections::HashMap;
use std::io;
use std::path::Path;

/// The items that a scan has found at paths where the baseline has another item, or none.
#[derive(Default)]
pub(crate) struct Arrivals<'a>(HashMap<ItemId, &'a TreePath>);

impl<'a> Arrivals<'a> {
    /// Adds an item, unless its file system cannot identify it.
    pub(crate) fn insert(&mut self, id: ItemId, path: &'a TreePath) {
        if is_known_id(id) {
            self.0.insert(id, path);
        }
    }

    /// Returns the path at which an item has turned up.
    pub(crate) fn path_of(&self, id: ItemId) -> Option<&'a TreePath> {
        self.0.get(&id).copied()
    }

    /// Returns true if the file that had the name or path `from` lives on as a file of its own.
    /// Otherwise a new file at `from` is its next version, by the catalog's rule for saves. For
    /// example, `mv a b` is a rename, whereas `mv a a~` begins a save.
    pub(crate) fn is_renamed(&self, id: ItemId, from: &[u8]) -> bool {
        self.path_of(id).is_some_and(|to| is_rename(from, to))
    }
}

/// What a path holds now, compared with the item that was recorded for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Presence {
    Unchanged,
    /// The item has changed, but has kept its inode.
    Edited,
    /// Another item has the path. Without inodes to compare, any changed item may be another one.
    Replaced,
    Gone,
    /// The path cannot be read, or another file system hides it.
    Unknown,
}

impl Presence {
    pub(in crate::folder) fn of(root: &LocalRoot, path: &[u8], recorded: &ChangeToken) -> Self {
        use io::ErrorKind::{NotADirectory, NotFound};
        let found = match root.entry(path).and_then(|entry| entry.stat()) {
            Ok(stat) if root.is_same_file_system(&stat) => stat.change_token,
            Err(e) if matches!(e.kind(), NotFound | NotADirectory) => return Self::Gone,
            _ => return Self::Unknown,
        };

        let content = |token: &ChangeToken| (token.size_bytes, token.mtime, token.ctime);
        if root.is_other_item(recorded.id, found.id) {
            Self::Replaced
        } else if content(&found) == content(recorded) {
            Self::Unchanged
        } else if is_known_id(recorded.id) {
            Self::Edited
        } else {
            Self::Replaced
        }
    }
}

/// Returns true unless a file that goes from one name or path to the other is an editor's backup.
pub(in crate::folder) fn is_rename(from: &[u8], to: &[u8]) -> bool {
    match (Name::new(name(to)), Name::new(name(from))) {
        (Ok(to), Ok(from)) => !is_backup_name(&to, &from),
        _ => true,
    }
}

/// Returns the name under which `node` is parked when it has to give up `name`.
pub(crate) fn parked_name(name: &Name, node: NodeId) -> Result<Name> {
    name.with_label(&format!("replaced {:x}", node.0))
}

/// Identifies a local folder. An empty mount point has a different id from the folder mounted on
/// it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FolderId {
    item: ItemId,
    /// The device number if `item` is unavailable. Otherwise 0, because device numbers may change
    /// across reboots.
    #[serde(rename = "disk")]
    device: [u32; 2],
}

impl FolderId {
    pub(in crate::folder) fn new(stat: &EntryStat) -> Self {
        let item = stat.change_token.id;
        let device = if is_known_id(item) {
            [0; 2]
        } else {
            stat.device
        };
        Self { item, device }
    }

    pub(in crate::folder) fn of(root: &LocalRoot) -> io::Result<Self> {
        Ok(Self::new(&EntryStat::read(root.top_folder()?)?))
    }

    /// Returns the id of the folder that is at `path` now, or `None` if it cannot be read.
    pub(super) fn at(path: &Path) -> Option<Self> {
        let root = LocalRoot::open(path, String::new(), Default::default()).ok()?;
        Self::of(&root).ok()
    }
}
