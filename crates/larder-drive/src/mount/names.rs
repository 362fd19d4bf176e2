//! Start → open. Names in a mount: looking up, listing, creating, linking, renaming and removing.

use super::live::UnlinkedXattrs;
use super::{MakeKind, Mount, NewMode, RenameFlags};
use crate::drive::tree::is_concurrent_change;
use crate::{Actor, acl, retry_on_conflict};
use larder_core::{Error, ErrorKind, Location, Name, Node, NodeContent, NodeId, NodeKind, Result, existing};
use larder_store::catalog::{NewNode, Replace, Unlink};
use larder_store::{DirEntry, Durability, Expect, Op};
use std::sync::atomic::Ordering;

/// The set-gid bit of a mode. Source: inode(7).
const SET_GID: u16 = 0o2000;
/// The longest target of a symlink, in bytes. Source: PATH_MAX of limits.h, without its NUL.
const TARGET_MAX_BYTES: usize = 4095;

impl Mount {
    /// Returns the node that `name` in `parent` leads to, with the live size and times of an open file.
    ///
    /// # Errors
    /// `NotFound`; `NotADirectory`; `Conflict` if the name was replaced during each of 100 attempts.
    pub fn lookup(&self, parent: NodeId, name: &Name) -> Result<Node> {
        retry_on_conflict(is_concurrent_change, || self.try_lookup(parent, name))
    }

    /// Looks up the name once. Fails with `Conflict` if its node is removed meanwhile: the name may lead to
    /// another node by then.
    fn try_lookup(&self, parent: NodeId, name: &Name) -> Result<Node> {
        let closes = self.table.closes();
        let node = self.drive.catalog().lookup(parent, name)?;
        let live = match self.table.live_node(node.id) {
            Ok(None) if self.table.was_closed(node.id, closes) => self.node(node.id).map(Some),
            live => live,
        };
        match live {
            Ok(None) => Ok(node),
            Ok(Some(node)) if node.nlink > 0 => Ok(node),
            Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
            _ => Err(Error::new(ErrorKind::Conflict, format!("{name} was removed or replaced meanwhile"))),
        }
    }

    /// Does the same as [`Mount::lookup`] without waiting for a server. Returns `None` if the name is unknown
    /// here, or if a process has the file open.
    pub fn lookup_here(&self, parent: NodeId, name: &Name) -> Option<Node> {
        let closes = self.table.closes();
        let node = self.drive.catalog().lookup_here(parent, name).ok()?;
        let was_open = self.table.find(node.id).is_some() || self.table.was_closed(node.id, closes);
        (!was_open).then_some(node)
    }

    /// Returns up to `limit` entries after the name `after`, in byte order of their names, including drafts.
    ///
    /// # Errors
    /// `NotFound`, `NotADirectory`.
    pub fn list(&self, folder: NodeId, after: Option<&Name>, limit: usize) -> Result<Vec<DirEntry>> {
        let closes = self.table.closes();
        let mut listed = self.drive.catalog().list(folder, after, limit)?;
        for entry in &mut listed {
            let id = entry.node.id;
            let was_open = self.table.find(id).is_some() || self.table.was_closed(id, closes);
            if was_open && let Ok(node) = self.lookup(folder, &entry.name) {
                entry.node = node;
            }
        }
        Ok(listed)
    }

    /// Returns the initial attributes of a new node. In a set-gid folder, it inherits the group; a new folder
    /// also inherits the set-gid bit. Source: inode(7), S_ISGID.
    pub(super) fn new_node(
        &self,
        actor: &Actor,
        parent: NodeId,
        kind: NodeKind,
        mode: u16,
    ) -> Result<NewNode> {
        let parent = self.drive.catalog().node(parent)?;
        let inherits = parent.is_folder() && parent.mode & SET_GID != 0;
        let bit = if inherits && kind == NodeKind::Folder { SET_GID } else { 0 };
        Ok(NewNode {
            id: self.drive.catalog().new_id()?,
            kind,
            mode: (mode & 0o7777) | bit,
            uid: actor.uid,
            gid: if inherits { parent.gid } else { actor.gid },
            content: NodeContent::None,
            mtime: None,
            draft: false,
        })
    }

    /// Creates a node without opening it.
    ///
    /// # Errors
    /// `Exists`; `NotFound` or `NotADirectory` for the parent; `NameTooLong` for a symlink target that is
    /// empty, is longer than 4095 bytes or contains NUL; `Locked`.
    pub fn make(
        &self,
        actor: &Actor,
        at: Location,
        kind: MakeKind,
        mode: impl Into<NewMode>,
    ) -> Result<Node> {
        let (kind, content) = match kind {
            MakeKind::File => (NodeKind::File, NodeContent::File(Default::default())),
            MakeKind::Folder => (NodeKind::Folder, NodeContent::None),
            MakeKind::Symlink(target) => {
                if target.is_empty() || target.len() > TARGET_MAX_BYTES || target.contains(&0) {
                    let what = format!("symlink target: expected 1 to {TARGET_MAX_BYTES} bytes without NUL");
                    return Err(Error::new(ErrorKind::NameTooLong, what));
                }
                (NodeKind::Symlink, NodeContent::Target(target))
            }
            MakeKind::Fifo => (NodeKind::Fifo, NodeContent::None),
            MakeKind::Socket => (NodeKind::Socket, NodeContent::None),
            MakeKind::CharDevice(number) => (NodeKind::CharDevice, NodeContent::Device(number)),
            MakeKind::BlockDevice(number) => (NodeKind::BlockDevice, NodeContent::Device(number)),
        };
        let NewMode { mode, umask } = mode.into();
        let mut new = NewNode { content, ..self.new_node(actor, at.0, kind, mode)? };
        let ops = acl::creation(self.drive.catalog(), at, &mut new, umask)?;
        self.drive.commit(actor, Vec::new(), ops, Durability::Process)?;
        self.drive.catalog().node(new.id)
    }

    /// Adds a name to a node. A draft is published first.
    ///
    /// # Errors
    /// `Exists`; `NotFound`; `Denied` for a folder; `TooManyLinks`; `Locked`.
    pub fn link(&self, actor: &Actor, node: NodeId, parent: NodeId, name: Name) -> Result<Node> {
        retry_on_conflict(is_concurrent_change, || self.publish_draft(&self.drive.catalog().node(node)?))?;
        let op = Op::Link { node, parent, name };
        self.drive.commit(actor, Vec::new(), vec![op], Durability::Process)?;
        self.node(node)
    }

    /// Removes a name of anything but a folder, and returns the node as it was before. An open file lives on
    /// until its last handle is closed.
    ///
    /// # Errors
    /// `NotFound`; `IsADirectory`; `Locked`.
    pub fn unlink(&self, actor: &Actor, parent: NodeId, name: &Name) -> Result<Node> {
        self.remove(actor, parent, name, Unlink::File)
    }

    /// Removes an empty folder, and returns it as it was before.
    ///
    /// # Errors
    /// `NotFound`; `NotADirectory`; `NotEmpty`; `Locked`.
    pub fn rmdir(&self, actor: &Actor, parent: NodeId, name: &Name) -> Result<Node> {
        self.remove(actor, parent, name, Unlink::EmptyFolder)
    }

    fn remove(&self, actor: &Actor, parent: NodeId, name: &Name, what: Unlink) -> Result<Node> {
        // The kernel serialises the calls of its own processes, but not other doors or the closing of files.
        let gone = retry_on_conflict(is_concurrent_change, || {
            let node = self.lookup(parent, name)?;
            let expect = vec![Expect::Name(parent, name.clone(), Some(node.id))];
            let op = Op::Unlink { parent, name: name.clone(), what };
            self.commit_removal(actor, Some(&node), expect, vec![op])?;
            Ok(node)
        })?;
        self.lost_name(gone.id);
        Ok(gone)
    }

    /// Ends the records of a node that has lost a name here.
    fn lost_name(&self, id: NodeId) {
        self.table.drop_saved(id);
        let is_gone = || match self.drive.catalog().node(id) {
            Ok(node) => node.nlink == 0,
            Err(error) => error.kind() == ErrorKind::NotFound,
        };
        let unsaved = self.drive.unsaved();
        // Under another name, it still lacks what could not be stored.
        if unsaved.has(id) && is_gone() {
            unsaved.forget(id);
        }
    }

    /// Commits `ops`, which remove a name of `removed`. If that is the last name of an open file, the file
    /// lives on until its last handle is closed.
    fn commit_removal(
        &self,
        actor: &Actor,
        removed: Option<&Node>,
        expect: Vec<Expect>,
        ops: Vec<Op>,
    ) -> Result<()> {
        let file = removed.and_then(|node| self.table.find(node.id));
        if let (Some(file), Some(node)) = (&file, removed) {
            let is_last = node.nlink <= 1;
            let xattrs = is_last.then(|| UnlinkedXattrs::read(self.drive.catalog(), node.id)).transpose()?;
            // The catalog deletes a draft together with its name.
            file.live.lock().store_unlinked(node.clone(), xattrs.unwrap_or_default());
            file.unlinked_here.store(is_last, Ordering::Release);
        }
        let done = self.drive.commit(actor, expect, ops, Durability::Process);
        if let (Some(file), Err(_)) = (&file, &done) {
            file.unlinked_here.store(false, Ordering::Release);
        }
        done.map(drop)
    }

    /// Renames a node. Drafts that take part are published first: a name that leads to a published file must
    /// never lead to a draft, which other doors do not see.
    ///
    /// # Errors
    /// `NotFound`; `Exists` unless [`RenameFlags::replace`]; `IsADirectory`, `NotADirectory` and `NotEmpty`
    /// as in rename(2); `Invalid` for a folder below itself; `Locked`.
    pub fn rename(&self, actor: &Actor, from: Location, to: Location, flags: RenameFlags) -> Result<()> {
        let (node, target) = retry_on_conflict(is_concurrent_change, || {
            self.try_rename(actor, from.clone(), to.clone(), flags)
        })?;
        if let Some(target) = target.filter(|target| *target != node) {
            self.lost_name(target);
        }
        Ok(())
    }

    /// Attempts the rename once and returns the nodes that the names led to. Fails with `Conflict` if one of
    /// the names changes before the commit.
    fn try_rename(
        &self,
        actor: &Actor,
        from: Location,
        to: Location,
        flags: RenameFlags,
    ) -> Result<(NodeId, Option<NodeId>)> {
        let node = self.lookup(from.0, &from.1)?;
        let target = existing(self.lookup(to.0, &to.1))?;
        let seen = (node.id, target.as_ref().map(|target| target.id));
        let expect = vec![
            Expect::Name(from.0, from.1.clone(), Some(seen.0)),
            Expect::Name(to.0, to.1.clone(), seen.1),
        ];
        self.publish_draft(&node)?;
        let replace = if flags.replace() { Replace::Posix } else { Replace::Nothing };
        let ops = match flags {
            RenameFlags::Replace | RenameFlags::NoReplace => vec![Op::Rename { from, to, replace }],
            RenameFlags::Exchange => {
                target.as_ref().map_or(Ok(()), |target| self.publish_draft(target))?;
                vec![Op::Exchange { a: from, b: to }]
            }
            RenameFlags::Whiteout { .. } => {
                let whiteout = self.whiteout(actor, from.clone())?;
                vec![Op::Rename { from, to, replace }, whiteout]
            }
        };
        let replaced = target.filter(|target| flags.replace() && target.id != node.id);
        self.commit_removal(actor, replaced.as_ref(), expect, ops)?;
        Ok(seen)
    }

    /// Returns the operation that creates a whiteout. Source: WHITEOUT_MODE and WHITEOUT_DEV of the kernel.
    fn whiteout(&self, actor: &Actor, at: Location) -> Result<Op> {
        let (parent, name) = at;
        let content = NodeContent::Device(0);
        let node = NewNode { content, ..self.new_node(actor, parent, NodeKind::CharDevice, 0)? };
        Ok(Op::Create { parent, name, node: Box::new(node) })
    }
}
