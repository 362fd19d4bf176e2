//! Handles namespace requests: lookup, create, link, rename and remove.
//!
//! See `docs/decisions/0155-reject-o-tmpfile.md`.

use crate::errno::FuseResult;
use crate::owners::Owners;
use crate::replies::negative_entry;
use crate::view::{Place, View};
use fuser::{FileAttr, FileType, Mode, Owner};
use larder_core::{ErrorKind, Location, Name, Node, NodeContent, NodeId};
use larder_drive::{Actor, MakeKind, NewMode, RenameFlags, Renamed, is_trash_name};
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;

/// Converts a name from the kernel.
pub(crate) fn to_name(name: &OsStr) -> FuseResult<Name> {
    Ok(Name::new(name.as_bytes())?)
}

/// Converts the permissions that a process requests.
pub(crate) fn new_mode(mode: Mode, umask: Mode) -> NewMode {
    NewMode {
        mode: mode.bits(),
        umask: umask.bits() & 0o777,
    }
}

/// Converts the file type of mknod(2). `device` is ignored for nodes that are not devices.
pub(crate) fn mknod_kind(kind: FileType, device: u32) -> FuseResult<MakeKind> {
    match kind {
        FileType::RegularFile => Ok(MakeKind::File),
        FileType::NamedPipe => Ok(MakeKind::Fifo),
        FileType::Socket => Ok(MakeKind::Socket),
        FileType::CharDevice => Ok(MakeKind::CharDevice(device)),
        FileType::BlockDevice => Ok(MakeKind::BlockDevice(device)),
        FileType::Directory | FileType::Symlink => Err(fuser::Errno::EINVAL.into()),
    }
}

/// The arguments of a request about a name: the calling user, and the name to create or remove.
pub(crate) struct NameArgs {
    pub(crate) actor: Actor,
    /// The inode of the parent folder, or of the file if `name` is the name of an extended
    /// attribute.
    pub(crate) ino: u64,
    pub(crate) name: OsString,
}

impl NameArgs {
    /// Uses the owner that the kernel specifies for a new node, which differs from the caller in an
    /// ID-mapped mount.
    pub(crate) fn owned_by(mut self, owner: Option<Owner>) -> Self {
        if let Some(Owner { uid, gid, .. }) = owner {
            self.actor = Actor {
                uid,
                gid,
                ..self.actor
            };
        }
        self
    }
}

fn is_dot(name: &OsStr) -> bool {
    matches!(name.as_bytes(), b"." | b"..")
}

impl View {
    /// Returns true for a name in a project that a desktop would take for the mount's trash.
    /// Another member can create such a folder, so the mount neither shows nor creates it.
    pub(crate) fn is_reserved(&self, parent: NodeId, name: &Name) -> bool {
        parent == NodeId::ROOT
            && matches!(self.place, Place::Alone(_))
            && is_trash_name(name.as_bytes())
    }

    /// Converts a name that a request is about to create.
    pub(crate) fn new_location(&self, parent: u64, name: &OsStr) -> FuseResult<Location> {
        let (parent, name) = (self.folder(parent), to_name(name)?);
        if self.is_reserved(parent, &name) {
            return Err(fuser::Errno::EACCES.into());
        }

        let location = (parent, name);
        if self.is_retired(&location) {
            // The desktop then tries the next name.
            return Err(fuser::Errno::EEXIST.into());
        }
        Ok(location)
    }

    /// Looks up `name`. Returns [`negative_entry`] if it does not exist.
    pub(crate) fn look_up(&self, parent: u64, name: &OsStr) -> FuseResult<FileAttr> {
        if name.as_bytes() == b"." {
            // open_by_handle_at(2) may also look up `.` on a file.
            return self.attributes(parent);
        }
        let parent = self.folder(parent);
        if name.as_bytes() == b".." {
            return Ok(self.parent_attr(&self.mount.node(parent)?)?);
        }

        let name = to_name(name)?;
        if self.is_reserved(parent, &name) {
            // The kernel must not cache this, because the owner of that trash gets another reply.
            return Err(fuser::Errno::ENOENT.into());
        }
        let is_listing = false;
        self.fill_trash_folder(parent, is_listing)?;

        match self.mount.lookup(parent, &name) {
            Ok(node) => Ok(self.attr(&node)),
            Err(error) if error.kind() != ErrorKind::NotFound => Err(error.into()),
            Err(_) if self.is_outdated_folder(parent) => Err(fuser::Errno::ESTALE.into()),
            Err(_) => Ok(negative_entry()),
        }
    }

    /// Looks up `name` without waiting for a server. Returns `None` if the caller must fall back to
    /// [`View::look_up`].
    pub(crate) fn try_look_up(&self, parent: u64, name: &OsStr) -> Option<FileAttr> {
        if is_dot(name) {
            return None;
        }
        let parent = self.folder(parent);
        let name = to_name(name).ok()?;
        if self.is_reserved(parent, &name) {
            return None;
        }
        let node = self.mount.lookup_local(parent, &name)?;
        Some(self.attr(&node))
    }

    /// Returns the actor who creates a node, and the mode that the node gets.
    pub(crate) fn creator_and_mode(&self, args: &NameArgs, mode: NewMode) -> (Actor, NewMode) {
        if self.shared.owners == Owners::Stored {
            return (args.actor.clone(), mode);
        }
        match (
            self.mount.node(self.folder(args.ino)),
            self.mount.node(NodeId::ROOT),
        ) {
            (Ok(folder), Ok(root)) => {
                self.shared
                    .owners
                    .for_new_node(&args.actor, mode, &folder, &root)
            }
            // The creation itself will fail and report the error.
            _ => (args.actor.clone(), mode),
        }
    }

    pub(crate) fn make(
        &self,
        args: &NameArgs,
        kind: MakeKind,
        mode: NewMode,
    ) -> FuseResult<FileAttr> {
        let folder = self.folder(args.ino);
        let (actor, mode) = self.creator_and_mode(args, mode);
        let created = self
            .mount
            .make(&actor, self.new_location(args.ino, &args.name)?, kind, mode);
        let created = created.map_err(|error| self.creation_failure(folder, error))?;
        Ok(self.attr(&created))
    }

    pub(crate) fn read_link(&self, ino: u64) -> FuseResult<Vec<u8>> {
        match self.mount.node(self.node_id(ino)?)?.content {
            NodeContent::Target(target) => Ok(target),
            _ => Err(fuser::Errno::EINVAL.into()),
        }
    }

    pub(crate) fn link(&self, args: &NameArgs, ino: u64) -> FuseResult<FileAttr> {
        let node = self.node_for_write(ino)?;
        let (parent, name) = self.new_location(args.ino, &args.name)?;
        let linked = self.mount.link(&args.actor, node, parent, name)?;
        Ok(self.attr(&linked))
    }

    pub(crate) fn unlink(&self, args: &NameArgs) -> FuseResult<()> {
        if self.holds_trashed(args.ino) {
            return self.remove_trashed(args);
        }

        let removed =
            self.mount
                .unlink(&args.actor, self.folder(args.ino), &to_name(&args.name)?)?;
        self.remember_unlinked(removed);
        Ok(())
    }

    pub(crate) fn rmdir(&self, args: &NameArgs) -> FuseResult<()> {
        if self.holds_trashed(args.ino) {
            return self.remove_trashed(args);
        }

        let removed =
            self.mount
                .rmdir(&args.actor, self.folder(args.ino), &to_name(&args.name)?)?;
        let id = removed.id;
        self.remember_unlinked(removed);

        // A folder with excluded files is only hidden.
        if self.drive.has_rules() && self.mount.node(id).is_ok_and(|folder| folder.nlink > 0) {
            self.mount.inodes().renumber_folder(id);
        }
        Ok(())
    }

    pub(crate) fn rename(
        &self,
        args: &NameArgs,
        new_parent: u64,
        new_name: &OsStr,
        flags: u32,
    ) -> FuseResult<()> {
        const NOREPLACE_WHITEOUT: u32 = libc::RENAME_NOREPLACE | libc::RENAME_WHITEOUT;
        let flags = match flags {
            0 => RenameFlags::Replace,
            libc::RENAME_NOREPLACE => RenameFlags::NoReplace,
            libc::RENAME_EXCHANGE => RenameFlags::Exchange,
            libc::RENAME_WHITEOUT => RenameFlags::Whiteout { replace: true },
            NOREPLACE_WHITEOUT => RenameFlags::Whiteout { replace: false },
            _ => return Err(fuser::Errno::EINVAL.into()),
        };

        let from = (self.folder(args.ino), to_name(&args.name)?);
        let to = self.new_location(new_parent, new_name)?;
        let Renamed { node, target } = self.mount.rename(&args.actor, from, to, flags)?;
        if flags.replace()
            && let Some(replaced) = target
        {
            self.remember_unlinked(replaced);
        }

        // Moving a folder invalidates cached listings. An exchange also moves a second node.
        let may_have_moved_folder = node.is_folder() || flags == RenameFlags::Exchange;
        if may_have_moved_folder {
            self.invalidator.on_folder_moved();
        }
        Ok(())
    }

    /// Keeps the attributes of a node that has just lost a name, in case it was the last one.
    fn remember_unlinked(&self, node: Node) {
        if node.nlink <= 1 || node.is_folder() {
            self.unlinked_inodes
                .add(self.attr(&node), self.drive.clock().now());
        }
    }
}
