//! Namespace operations of a mount: lookup, list, create, link, rename and remove.

use super::live_attrs::UnlinkedXattrs;
use super::{MakeKind, Mount, NewMode, RenameFlags};
use crate::drive::tree::is_concurrent_change;
use crate::{Actor, acl, retry_on_conflict};
use larder_core::{
    Error, ErrorKind, Location, Name, Node, NodeContent, NodeId, NodeKind, Result, existing,
};
use larder_store::catalog::{NewNode, Replace, Unlink};
use larder_store::{DirEntry, Durability, Expect, Op};
use std::sync::atomic::Ordering;

/// The set-gid bit of a mode. Source: inode(7).
const SET_GID: u16 = 0o2000;
/// The longest target of a symlink, in bytes. Source: PATH_MAX of limits.h, without its NUL.
const MAX_SYMLINK_TARGET_BYTES: usize = 4095;

/// The nodes of a [`Mount::rename`], as they were before it.
#[derive(Debug)]
pub struct Renamed {
    /// The node that was renamed.
    pub node: Node,
    /// The other node that had the new name, if any. It was replaced or exchanged.
    pub target: Option<Node>,
}

impl Mount {
    /// Returns the node that `name` in `parent` leads to, with the live size and times of an open
    /// file.
    ///
    /// # Errors
    /// `NotFound`; `NotADirectory`; `Conflict` if the name was replaced during each of 100
    /// attempts.
    pub fn lookup(&self, parent: NodeId, name: &Name) -> Result<Node> {
        retry_on_conflict(is_concurrent_change, || self.try_lookup(parent, name))
    }

    /// Makes one lookup attempt. Fails with `Conflict` if the node is removed concurrently, because
    /// the name may then refer to another node.
    fn try_lookup(&self, parent: NodeId, name: &Name) -> Result<Node> {
        let close_count = self.table.close_count();
        let node = self.drive.catalog().lookup(parent, name)?;
        let live = match self.table.live_node(node.id) {
            // The file was closed during the lookup, so `node` may lack its last changes.
            Ok(None) if self.table.was_closed(node.id, close_count) => self.node(node.id).map(Some),
            live => live,
        };
        match live {
            Ok(None) => Ok(node),
            Ok(Some(node)) if node.nlink > 0 => Ok(node),
            Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
            _ => Err(Error::new(
                ErrorKind::Conflict,
                format!("{name} was removed or replaced concurrently"),
            )),
        }
    }

    /// Like [`Mount::lookup`], but never waits for a server. Returns `None` if the name is not
    /// known locally or the file is open.
    pub fn lookup_local(&self, parent: NodeId, name: &Name) -> Option<Node> {
        let close_count = self.table.close_count();
        let node = self.drive.catalog().lookup_local(parent, name).ok()?;
        let was_open =
            self.table.find(node.id).is_some() || self.table.was_closed(node.id, close_count);
        if was_open { None } else { Some(node) }
    }

    /// Returns up to `limit` entries after the name `after`, in byte order of their names,
    /// including drafts.
    ///
    /// # Errors
    /// `NotFound`, `NotADirectory`.
    pub fn list(
        &self,
        folder: NodeId,
        after: Option<&Name>,
        limit: usize,
    ) -> Result<Vec<DirEntry>> {
        let close_count = self.table.close_count();
        let mut entries = self.drive.catalog().list(folder, after, limit)?;
        for entry in &mut entries {
            let id = entry.node.id;
            let was_open = self.table.find(id).is_some() || self.table.was_closed(id, close_count);
            if was_open && let Ok(node) = self.lookup(folder, &entry.name) {
                entry.node = node;
            }
        }
        Ok(entries)
    }

    /// Returns the initial attributes of a new node. In a set-gid folder, it inherits the group; a
    /// new folder also inherits the set-gid bit. Source: inode(7), S_ISGID.
    pub(super) fn new_node(
        &self,
        actor: &Actor,
        parent: NodeId,
        kind: NodeKind,
        mode: u16,
    ) -> Result<NewNode> {
        let parent = self.drive.catalog().node(parent)?;
        let inherits_group = parent.is_folder() && parent.mode & SET_GID != 0;
        let set_gid_bit = if inherits_group && kind == NodeKind::Folder {
            SET_GID
        } else {
            0
        };

        Ok(NewNode {
            id: self.drive.catalog().new_id()?,
            kind,
            mode: (mode & 0o7777) | set_gid_bit,
            uid: actor.uid,
            gid: if inherits_group {
                parent.gid
            } else {
                actor.gid
            },
            content: NodeContent::None,
            mtime: None,
            draft: false,
        })
    }

    /// Creates a node without opening it.
    ///
    /// # Errors
    /// `Exists`; `NotFound` if the parent does not exist; `NotADirectory` if the parent is not a
    /// folder; `NameTooLong` for a symlink target that is empty, is longer than 4095 bytes or
    /// contains NUL; `Locked`.
    pub fn make(
        &self,
        actor: &Actor,
        location: Location,
        kind: MakeKind,
        mode: impl Into<NewMode>,
    ) -> Result<Node> {
        let (kind, content) = match kind {
            MakeKind::File => (NodeKind::File, NodeContent::File(Default::default())),
            MakeKind::Folder => (NodeKind::Folder, NodeContent::None),
            MakeKind::Symlink(target) => {
                if target.is_empty()
                    || target.len() > MAX_SYMLINK_TARGET_BYTES
                    || target.contains(&0)
                {
                    let message = format!(
                        "symlink target: expected 1 to {MAX_SYMLINK_TARGET_BYTES} bytes without NUL"
                    );
                    return Err(Error::new(ErrorKind::NameTooLong, message));
                }
                (NodeKind::Symlink, NodeContent::Target(target))
            }
            MakeKind::Fifo => (NodeKind::Fifo, NodeContent::None),
            MakeKind::Socket => (NodeKind::Socket, NodeContent::None),
            MakeKind::CharDevice(number) => (NodeKind::CharDevice, NodeContent::Device(number)),
            MakeKind::BlockDevice(number) => (NodeKind::BlockDevice, NodeContent::Device(number)),
        };

        let NewMode { mode, umask } = mode.into();
        let mut new_node = NewNode {
            content,
            ..self.new_node(actor, location.0, kind, mode)?
        };
        let ops = acl::create_ops(self.drive.catalog(), location, &mut new_node, umask)?;
        self.drive
            .commit(actor, Vec::new(), ops, Durability::Process)?;
        self.drive.catalog().node(new_node.id)
    }

    /// Adds a name to a node. A draft is published first.
    ///
    /// # Errors
    /// `Exists`; `NotFound`; `Denied` for a folder; `TooManyLinks`; `Locked`.
    pub fn link(&self, actor: &Actor, node: NodeId, parent: NodeId, name: Name) -> Result<Node> {
        retry_on_conflict(is_concurrent_change, || {
            self.publish_draft(&self.drive.catalog().node(node)?)
        })?;
        let op = Op::Link { node, parent, name };
        self.drive
            .commit(actor, Vec::new(), vec![op], Durability::Process)?;
        self.node(node)
    }

    /// Removes a name that does not refer to a folder, and returns the node as it was before. An
    /// open file stays usable until its last handle is closed.
    ///
    /// # Errors
    /// `NotFound`; `IsADirectory`; `Locked`.
    pub fn unlink(&self, actor: &Actor, parent: NodeId, name: &Name) -> Result<Node> {
        self.remove(actor, parent, name, Unlink::File)
    }

    /// Removes an empty folder, and returns it as it was before. A folder that holds only excluded
    /// files disappears from this device, and stays on the server without its share links.
    ///
    /// # Errors
    /// `NotFound`; `NotADirectory`; `NotEmpty`; `Locked`.
    pub fn rmdir(&self, actor: &Actor, parent: NodeId, name: &Name) -> Result<Node> {
        let not_empty = match self.remove(actor, parent, name, Unlink::EmptyFolder) {
            Err(error) if error.kind() == ErrorKind::NotEmpty && self.drive.has_rules() => error,
            result => return result,
        };
        let folder = self.lookup(parent, name)?;
        if !self.list(folder.id, None, 1)?.is_empty() {
            return Err(not_empty);
        }

        let removed_folders = self.drive.commits().removed_folders();
        let ops = vec![removed_folders.end_links_op(folder.id)?];
        self.drive
            .commit(actor, Vec::new(), ops, Durability::Process)?;
        removed_folders.hide(actor.mount, parent, name, folder.id)?;
        Ok(folder)
    }

    fn remove(&self, actor: &Actor, parent: NodeId, name: &Name, mode: Unlink) -> Result<Node> {
        // Retry on conflicts. The kernel serializes the calls of local processes, but other
        // frontends and files that are being closed can still interfere.
        let removed = retry_on_conflict(is_concurrent_change, || {
            let node = self.lookup(parent, name)?;
            let expect = vec![Expect::Name(parent, name.clone(), Some(node.id))];
            let op = Op::Unlink {
                parent,
                name: name.clone(),
                mode,
            };
            self.commit_removal(actor, Some(&node), expect, vec![op])?;
            Ok(node)
        })?;
        self.after_unlink(removed.id);
        Ok(removed)
    }

    /// Cleans up the unsaved-file bookkeeping of a node that just lost a name.
    pub(super) fn after_unlink(&self, id: NodeId) {
        self.table.drop_saved(id);
        let is_gone = || match self.drive.catalog().node(id) {
            Ok(node) => node.nlink == 0,
            Err(error) => error.kind() == ErrorKind::NotFound,
        };
        let unsaved = self.drive.unsaved();
        // If another hard link remains, the file still exists and its data is still unsaved, so
        // keep it on the list.
        if unsaved.contains(id) && is_gone() {
            unsaved.remove(id);
        }
    }

    /// Commits `ops`, which remove a name of `removed`. If that is the last name of an open file,
    /// the file lives on until its last handle is closed.
    pub(super) fn commit_removal(
        &self,
        actor: &Actor,
        removed: Option<&Node>,
        expect: Vec<Expect>,
        ops: Vec<Op>,
    ) -> Result<()> {
        let file = removed.and_then(|node| self.table.find(node.id));
        if let (Some(file), Some(node)) = (&file, removed) {
            let is_last = node.nlink <= 1;
            let xattrs = if is_last {
                UnlinkedXattrs::read(self.drive.catalog(), node.id)?
            } else {
                UnlinkedXattrs::default()
            };
            // Keep a copy of the node and its attributes, because the catalog deletes a draft
            // together with its name.
            file.live.lock().store_unlinked(node.clone(), xattrs);
            file.unlinked_locally.store(is_last, Ordering::Release);
        }

        let result = self.drive.commit(actor, expect, ops, Durability::Process);
        if let (Some(file), Err(_)) = (&file, &result) {
            file.unlinked_locally.store(false, Ordering::Release);
        }
        result.map(drop)
    }

    /// Renames a node. Any drafts involved are published first. Otherwise a name that referred to a
    /// published file could come to refer to a draft, and would vanish for other frontends.
    ///
    /// # Errors
    /// `NotFound`; `Exists` unless [`RenameFlags::replace`]; `IsADirectory`, `NotADirectory` and
    /// `NotEmpty` as in rename(2); `Invalid` for moving a folder into itself; `Locked`.
    pub fn rename(
        &self,
        actor: &Actor,
        from: Location,
        to: Location,
        flags: RenameFlags,
    ) -> Result<Renamed> {
        let renamed = retry_on_conflict(is_concurrent_change, || {
            self.try_rename(actor, from.clone(), to.clone(), flags)
        })?;
        if let Some(target) = &renamed.target {
            self.after_unlink(target.id);
        }
        Ok(renamed)
    }

    /// Attempts the rename once. Fails with `Conflict` if one of the names changes before the
    /// commit.
    fn try_rename(
        &self,
        actor: &Actor,
        from: Location,
        to: Location,
        flags: RenameFlags,
    ) -> Result<Renamed> {
        let node = self.lookup(from.0, &from.1)?;
        let target = existing(self.lookup(to.0, &to.1))?;
        let target_id = target.as_ref().map(|target| target.id);
        let expect = vec![
            Expect::Name(from.0, from.1.clone(), Some(node.id)),
            Expect::Name(to.0, to.1.clone(), target_id),
        ];

        self.publish_draft(&node)?;
        let replace = if flags.replace() {
            Replace::Posix
        } else {
            Replace::Nothing
        };
        let ops = match flags {
            RenameFlags::Replace | RenameFlags::NoReplace => vec![Op::Rename { from, to, replace }],
            RenameFlags::Exchange => {
                if let Some(target) = &target {
                    self.publish_draft(target)?;
                }
                vec![Op::Exchange { a: from, b: to }]
            }
            RenameFlags::Whiteout { .. } => {
                let whiteout = self.whiteout_op(actor, from.clone())?;
                vec![Op::Rename { from, to, replace }, whiteout]
            }
        };

        let target = target.filter(|target| target.id != node.id);
        let replaced = if flags.replace() {
            target.as_ref()
        } else {
            None
        };
        self.commit_removal(actor, replaced, expect, ops)?;
        Ok(Renamed { node, target })
    }

    /// Returns the operation that creates a whiteout. Source: WHITEOUT_MODE and WHITEOUT_DEV of the
    /// kernel.
    fn whiteout_op(&self, actor: &Actor, location: Location) -> Result<Op> {
        let (parent, name) = location;
        let content = NodeContent::Device(0);
        let node = NewNode {
            content,
            ..self.new_node(actor, parent, NodeKind::CharDevice, 0)?
        };
        Ok(Op::Create {
            parent,
            name,
            node: Box::new(node),
        })
    }
}
