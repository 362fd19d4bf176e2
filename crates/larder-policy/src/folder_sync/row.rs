//! The state of one path in a synced folder: the last common state, and how each side differs from
//! it.

use super::TreePath;
use crate::conflict::Side;
use larder_core::{ManifestRoot, Timestamp};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The type and the content of an item.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ItemContent {
    /// A folder.
    Folder,
    /// A regular file, identified by its manifest root.
    File(ManifestRoot),
    /// A regular file of the given size whose content has not been read and hashed since it
    /// changed.
    Unread(u64),
    /// A symlink with this target.
    Symlink(Vec<u8>),
}

impl ItemContent {
    /// Returns true for a folder.
    pub fn is_folder(&self) -> bool {
        matches!(self, ItemContent::Folder)
    }

    /// Returns the file size, or 0 for folders and symlinks.
    pub fn size_bytes(&self) -> u64 {
        match self {
            ItemContent::File(root) => root.size_bytes,
            ItemContent::Unread(size_bytes) => *size_bytes,
            ItemContent::Folder | ItemContent::Symlink(_) => 0,
        }
    }
}

/// An item's identity, which is stable across renames: the node id on the server, or the inode
/// number on a device.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct ItemId {
    /// The node id or inode number. 0 if the item cannot be identified because the file system does
    /// not record birth times.
    pub number: u64,
    /// Tells apart the items that have had this number. For a local item, it is the birth time. For
    /// a folder on the server, it changes whenever the folder comes back without its contents.
    #[serde(rename = "born")]
    pub generation: i64,
}

impl ItemId {
    /// Returns false if the file system cannot identify the item.
    pub(super) fn is_known(self) -> bool {
        self.number != 0
    }
}

/// The attributes of an item that are synced.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attributes {
    /// The permission bits, masked with `0o777`.
    pub mode: u16,
    /// The modification time. 0 for folders, which use [`FolderTimes`](super::FolderTimes) instead.
    pub mtime: Timestamp,
    /// Extended attributes, sorted by name. Empty if they are not synced.
    pub xattrs: Vec<(Vec<u8>, Vec<u8>)>,
}

/// A file, folder or symlink on one side.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Item {
    /// The item's identity on its own side.
    pub id: ItemId,
    /// The type and the content.
    pub content: ItemContent,
    /// The synced attributes.
    pub attributes: Attributes,
    /// Whether the file has multiple hard links.
    #[serde(rename = "is_linked")]
    pub has_hard_links: bool,
}

/// A change token for a local item. Any modification changes the token, so unchanged files need not
/// be read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeToken {
    /// Identifies the item.
    pub id: ItemId,
    /// File size in bytes. 0 for folders.
    pub size_bytes: u64,
    /// Permission bits.
    pub mode: u16,
    /// The modification time. 0 for folders.
    pub mtime: Timestamp,
    /// The status change time, which applications cannot set. 0 for folders.
    pub ctime: Timestamp,
}

/// The reason why the local token in a common state does not prove that an item is unchanged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LocalMark {
    /// The extended attributes still differ between the sides, so the next scan must compare the
    /// item again.
    CompareAgain,
    /// The item is gone from the device; see [`CommonState::mark_gone`].
    Gone {
        /// The ctime of the file or symlink that has taken the path, if there is one.
        occupant_ctime: Option<Timestamp>,
    },
    /// The folder is gone from the device, but stays on the server for its excluded contents. The
    /// server has been told, and has ended the folder's share links.
    KeptOnServer,
}

/// The common state of a path: the last state on which both sides agreed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommonState {
    /// The local item as observed after syncing, since file systems may round times and ignore
    /// permissions.
    pub local: ChangeToken,
    /// The item on the server.
    pub remote: Item,
    /// While this is set, no local item counts as unchanged.
    pub local_mark: Option<LocalMark>,
    /// Whether the item is gone from the server; see [`CommonState::mark_gone`]. While this is set,
    /// no item on the server counts as unchanged.
    pub is_remote_gone: bool,
}

impl CommonState {
    /// Creates a common state without marks.
    pub fn new(local: ChangeToken, remote: Item) -> Self {
        Self {
            local,
            remote,
            local_mark: None,
            is_remote_gone: false,
        }
    }

    /// Returns true if the local item with this token is unchanged.
    pub fn matches_local(&self, token: &ChangeToken) -> bool {
        self.local_mark.is_none() && self.local == *token
    }

    /// Returns true if this item on the server is unchanged.
    pub fn matches_remote(&self, item: &Item) -> bool {
        !self.is_remote_gone && self.remote == *item
    }

    /// Returns the item's identity on a side.
    pub fn id(&self, side: Side) -> ItemId {
        match side {
            Side::Local => self.local.id,
            Side::Remote => self.remote.id,
        }
    }

    /// Marks the item as gone on `side`.
    ///
    /// A run records this before propagating a change from `side`. If the run is then interrupted
    /// and the user restores the item, the next run treats the item as new and keeps it. If a
    /// different local item already occupies the path, the run also records that item's ctime. As
    /// long as the ctime is unchanged, nothing has been restored.
    #[must_use]
    pub fn mark_gone(mut self, side: Side) -> Self {
        match side {
            Side::Local if self.local_mark == Some(LocalMark::KeptOnServer) => {}
            Side::Local => {
                self.local_mark = Some(LocalMark::Gone {
                    occupant_ctime: None,
                });
            }
            Side::Remote => self.is_remote_gone = true,
        }
        self
    }

    /// Returns true if a run has marked the item as gone on `side`.
    pub fn is_marked_gone(&self, side: Side) -> bool {
        match side {
            Side::Local => matches!(
                self.local_mark,
                Some(LocalMark::Gone { .. } | LocalMark::KeptOnServer)
            ),
            Side::Remote => self.is_remote_gone,
        }
    }
}

/// The current state of one side, relative to the last common state.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum SideState {
    /// Unchanged, or absent if there is no common state.
    #[default]
    Same,
    /// The item no longer exists.
    Gone,
    /// The item could not be read. This is never treated as a deletion.
    Unknown,
    /// The item as it is now.
    #[serde(rename = "Is")]
    Present(Item),
}

/// A path that differs on at least one side.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Row {
    /// The last common state, or `None` if the path has never existed on both sides.
    pub base: Option<CommonState>,
    /// The state on this device.
    pub local: SideState,
    /// The state on the server.
    pub remote: SideState,
    /// The change token of the local item, if `local` holds an item.
    pub change_token: ChangeToken,
}

/// All paths that differ.
pub type Rows = BTreeMap<TreePath, Row>;

/// The difference between an item and the last common state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ItemChange {
    Same,
    Attributes,
    /// The item is new, or its content changed.
    Content,
    Gone,
    Unknown,
}

impl Row {
    /// Returns the state of a side, compared with the last common state.
    pub fn state(&self, side: Side) -> &SideState {
        match side {
            Side::Local => &self.local,
            Side::Remote => &self.remote,
        }
    }

    /// Returns true if the path exists on a side, as far as that is known.
    pub fn exists_on(&self, side: Side) -> bool {
        match self.state(side) {
            SideState::Same => self.base.is_some(),
            SideState::Gone => false,
            SideState::Unknown | SideState::Present(_) => true,
        }
    }

    /// Returns the content on a side; `None` if there is none or it is unknown.
    pub fn content(&self, side: Side) -> Option<&ItemContent> {
        match self.state(side) {
            SideState::Same => self.base.as_ref().map(|base| &base.remote.content),
            SideState::Present(item) => Some(&item.content),
            SideState::Gone | SideState::Unknown => None,
        }
    }

    /// Returns the change token of the local item, or `None` if the item is absent or unknown.
    pub fn local_change_token(&self) -> Option<ChangeToken> {
        match &self.local {
            SideState::Present(_) => Some(self.change_token),
            SideState::Same => self.base.as_ref().map(|base| base.local),
            SideState::Gone | SideState::Unknown => None,
        }
    }

    /// Returns the mark on [`Row::local_change_token`], if that token comes from the common state.
    /// For example, a scan skips a marked file while a program is writing to it.
    pub fn local_mark(&self) -> Option<LocalMark> {
        match (&self.local, &self.base) {
            (SideState::Same, Some(base)) => base.local_mark,
            _ => None,
        }
    }

    /// Returns both sides' items as a common state, or `None` if an item is absent or unknown. A
    /// side that has not changed keeps its mark.
    pub fn adopted(&self) -> Option<CommonState> {
        let was_remote_gone = self.base.as_ref().is_some_and(|base| base.is_remote_gone);
        Some(CommonState {
            local: self.local_change_token()?,
            remote: self.remote_item()?.clone(),
            local_mark: self.local_mark(),
            is_remote_gone: was_remote_gone && self.remote == SideState::Same,
        })
    }

    /// Returns the server's item; `None` if there is none or it is unknown.
    pub fn remote_item(&self) -> Option<&Item> {
        match &self.remote {
            SideState::Present(item) => Some(item),
            SideState::Same => self.base.as_ref().map(|base| &base.remote),
            SideState::Gone | SideState::Unknown => None,
        }
    }

    /// Returns true if the local item has an id, but the common state has none to compare it with.
    /// This is the case after the whole local folder was copied.
    pub fn has_lost_id(&self) -> bool {
        let is_unknown = self
            .base
            .as_ref()
            .is_some_and(|base| !base.local.id.is_known());
        is_unknown && self.change_token.id.is_known()
    }

    /// Returns true if the server has another node at the path of a synced folder.
    pub fn is_remote_folder_replaced(&self) -> bool {
        let (Some(base), SideState::Present(item)) = (&self.base, &self.remote) else {
            return false;
        };
        base.remote.content.is_folder() && item.id.number != base.remote.id.number
    }

    /// Returns the id and content of the server's file, if that file is unchanged, and another
    /// local file has taken its path.
    pub fn replaced_file(&self) -> Option<(ItemId, &ManifestRoot)> {
        let (Some(base), SideState::Present(item), SideState::Same) =
            (&self.base, &self.local, &self.remote)
        else {
            return None;
        };
        let ItemContent::File(content) = &base.remote.content else {
            return None;
        };

        let is_file = matches!(item.content, ItemContent::File(_) | ItemContent::Unread(_));
        let is_replaced = is_file && item.id != base.local.id;
        is_replaced.then_some((base.remote.id, content))
    }

    /// Marks the path as unknown on a side where it exists, so that neither side is modified.
    pub fn skip(&mut self) {
        if self.exists_on(Side::Local) {
            self.local = SideState::Unknown;
        } else if self.exists_on(Side::Remote) {
            self.remote = SideState::Unknown;
        }
    }

    pub(super) fn change(&self, side: Side) -> ItemChange {
        let item = match self.state(side) {
            SideState::Same => return ItemChange::Same,
            SideState::Gone => return ItemChange::Gone,
            SideState::Unknown => return ItemChange::Unknown,
            SideState::Present(item) => item,
        };
        let Some(base) = &self.base else {
            return ItemChange::Content;
        };

        // An item that is present although a run marked it as gone counts as new; see `mark_gone`.
        let is_untouched = side == Side::Local && self.is_unchanged_since(base);
        let is_restored = base.is_marked_gone(side) && !is_untouched;
        if is_restored || item.content != base.remote.content {
            return ItemChange::Content;
        }

        let before = &base.remote.attributes;
        let is_same = match side {
            Side::Local => {
                let now = &item.attributes;
                now.mode == base.local.mode
                    && now.mtime == base.local.mtime
                    && now.xattrs == before.xattrs
            }
            Side::Remote => item.attributes == *before,
        };
        if is_same {
            ItemChange::Same
        } else {
            ItemChange::Attributes
        }
    }

    /// Returns true if the local item has not changed since a run marked `base` as gone.
    fn is_unchanged_since(&self, base: &CommonState) -> bool {
        let Some(LocalMark::Gone { occupant_ctime }) = base.local_mark else {
            return false;
        };
        self.change_token.id == base.local.id && occupant_ctime == Some(self.change_token.ctime)
    }
}
