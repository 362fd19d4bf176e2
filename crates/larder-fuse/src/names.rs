//! Requests about names: looking up, creating, linking, renaming and removing.
//!
//! See `docs/decisions/0155-files-without-a-name-are-refused.md`.

use crate::errno::FuseResult;
use crate::owners::Owners;
use crate::replies::nothing;
use crate::view::View;
use fuser::{FileAttr, Owner};
use larder_core::{ErrorKind, Name, Node, NodeContent, NodeId};
use larder_drive::{Actor, MakeKind, NewMode, RenameFlags};
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;

/// Converts a name from the kernel.
pub(crate) fn name_of(name: &OsStr) -> FuseResult<Name> {
    Ok(Name::new(name.as_bytes())?)
}

/// Converts the permissions that a process requests. The mode may contain the file type, too.
pub(crate) fn new_mode(mode: u32, umask: u32) -> NewMode {
    NewMode { mode: (mode & 0o7777) as u16, umask: (umask & 0o777) as u16 }
}

/// A user, and the name that is to be created or removed.
pub(crate) struct NameArguments {
    pub(crate) actor: Actor,
    /// The folder, or the file if the name is that of an extended attribute.
    pub(crate) ino: u64,
    pub(crate) name: OsString,
}

impl NameArguments {
    /// Takes the owner that the kernel names for a new node. An ID-mapped mount changes it.
    pub(crate) fn owned_by(mut self, owner: Option<Owner>) -> Self {
        if let Some(Owner { uid, gid }) = owner {
            self.actor = Actor { uid, gid, ..self.actor };
        }
        self
    }
}

/// The arguments of mknod(2).
pub(crate) struct WantedNode {
    /// The file type and the permissions.
    pub(crate) mode: u32,
    pub(crate) umask: u32,
    /// The number of a device. Other nodes have none.
    pub(crate) device: u32,
}

fn is_dot(name: &OsStr) -> bool {
    matches!(name.as_bytes(), b"." | b"..")
}

impl View {
    /// Looks up `name`. Returns [`nothing`] if it does not exist.
    pub(crate) fn look_up(&self, parent: u64, name: &OsStr) -> FuseResult<FileAttr> {
        if name.as_bytes() == b"." {
            // It may also be looked up in a file, for open_by_handle_at(2).
            return self.attributes(parent);
        }
        let parent = self.folder(parent);
        let found = match name.as_bytes() {
            b".." => self.mount.node(parent).and_then(|node| self.mount.node(node.parent)),
            _ => self.mount.lookup(parent, &name_of(name)?),
        };
        match found {
            Ok(node) => Ok(self.attr_of(&node)),
            Err(error) if error.kind() != ErrorKind::NotFound || is_dot(name) => Err(error.into()),
            Err(_) if self.is_outdated_folder(parent) => Err(fuser::Errno::ESTALE.into()),
            Err(_) => Ok(nothing()),
        }
    }

    /// Looks up `name` without waiting for a server. Returns `None` if only [`View::look_up`] can do it.
    pub(crate) fn look_up_here(&self, parent: u64, name: &OsStr) -> Option<FileAttr> {
        if is_dot(name) {
            return None;
        }
        let node = self.mount.lookup_here(self.folder(parent), &name_of(name).ok()?)?;
        Some(self.attr_of(&node))
    }

    /// Returns the actor who creates a node, and the mode that the node gets.
    pub(crate) fn creation(&self, by: &NameArguments, mode: NewMode) -> (Actor, NewMode) {
        if self.owners == Owners::Stored {
            return (by.actor.clone(), mode);
        }
        match (self.mount.node(self.folder(by.ino)), self.mount.node(NodeId::ROOT)) {
            (Ok(folder), Ok(root)) => self.owners.of_new(&by.actor, mode, &folder, &root),
            // The creation fails, too.
            _ => (by.actor.clone(), mode),
        }
    }

    pub(crate) fn make(&self, by: &NameArguments, kind: MakeKind, mode: NewMode) -> FuseResult<FileAttr> {
        let folder = self.folder(by.ino);
        let (actor, mode) = self.creation(by, mode);
        let made = self.mount.make(&actor, (folder, name_of(&by.name)?), kind, mode);
        let made = made.map_err(|error| self.creation_failure(folder, error))?;
        Ok(self.attr_of(&made))
    }

    /// Implements mknod(2).
    pub(crate) fn make_node(&self, by: &NameArguments, wanted: WantedNode) -> FuseResult<FileAttr> {
        let WantedNode { mode, umask, device } = wanted;
        let kind = match mode & libc::S_IFMT {
            libc::S_IFREG | 0 => MakeKind::File,
            libc::S_IFIFO => MakeKind::Fifo,
            libc::S_IFSOCK => MakeKind::Socket,
            libc::S_IFCHR => MakeKind::CharDevice(device),
            libc::S_IFBLK => MakeKind::BlockDevice(device),
            _ => return Err(fuser::Errno::EINVAL.into()),
        };
        self.make(by, kind, new_mode(mode, umask))
    }

    pub(crate) fn read_link(&self, id: u64) -> FuseResult<Vec<u8>> {
        match self.mount.node(self.node_id(id)?)?.content {
            NodeContent::Target(target) => Ok(target),
            _ => Err(fuser::Errno::EINVAL.into()),
        }
    }

    pub(crate) fn link(&self, by: &NameArguments, id: u64) -> FuseResult<FileAttr> {
        let node = self.changeable(id)?;
        let linked = self.mount.link(&by.actor, node, self.folder(by.ino), name_of(&by.name)?)?;
        Ok(self.attr_of(&linked))
    }

    pub(crate) fn unlink(&self, by: &NameArguments) -> FuseResult<()> {
        let gone = self.mount.unlink(&by.actor, self.folder(by.ino), &name_of(&by.name)?)?;
        self.remember_last_name(gone);
        Ok(())
    }

    pub(crate) fn rmdir(&self, by: &NameArguments) -> FuseResult<()> {
        let gone = self.mount.rmdir(&by.actor, self.folder(by.ino), &name_of(&by.name)?)?;
        self.remember_last_name(gone);
        Ok(())
    }

    pub(crate) fn rename(&self, by: &NameArguments, to: u64, new_name: &OsStr, flags: u32) -> FuseResult<()> {
        const NOREPLACE_WHITEOUT: u32 = libc::RENAME_NOREPLACE | libc::RENAME_WHITEOUT;
        let flags = match flags {
            0 => RenameFlags::Replace,
            libc::RENAME_NOREPLACE => RenameFlags::NoReplace,
            libc::RENAME_EXCHANGE => RenameFlags::Exchange,
            libc::RENAME_WHITEOUT => RenameFlags::Whiteout { replace: true },
            NOREPLACE_WHITEOUT => RenameFlags::Whiteout { replace: false },
            _ => return Err(fuser::Errno::EINVAL.into()),
        };
        let from = (self.folder(by.ino), name_of(&by.name)?);
        let to = (self.folder(to), name_of(new_name)?);
        let replaced = if flags.replace() { self.mount.lookup(to.0, &to.1).ok() } else { None };
        let (parent, name) = to.clone();
        self.mount.rename(&by.actor, from, to, flags)?;
        if let Some(node) = replaced {
            self.remember_last_name(node);
        }
        let is_file = self.mount.lookup(parent, &name).is_ok_and(|node| !node.is_folder());
        if !is_file || flags == RenameFlags::Exchange {
            self.invalidator.moved();
        }
        Ok(())
    }

    /// Keeps the attributes of a node that has just lost a name, in case it was the last one.
    fn remember_last_name(&self, node: Node) {
        if node.nlink <= 1 || node.is_folder() {
            self.unlinked_inodes.add(self.attr_of(&node), self.drive.clock().now());
        }
    }
}
