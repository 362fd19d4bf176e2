//! Extended attributes, and the virtual ones that describe a file to tools: `user.larder.*`.

use crate::COMMAND_XATTR;
use crate::attributes::CallingProcess;
use crate::errno::{self, FuseResult};
use crate::stat::to_file_attr;
use crate::view::{SentCommand, View};
use fuser::{Errno, FileAttr, XattrFlags};
use larder_core::{ErrorKind, Node, NodeId, name};
use larder_drive::acl::{self, Acl};
use larder_drive::{Actor, Inode, LocalState, Placement, Xattr};
use larder_store::catalog::{Attrs, XattrMode, versions};
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;

/// The supported namespaces. In the `system.` namespace, only POSIX ACLs are supported. See
/// xattr(7).
const NAMESPACES: [&[u8]; 3] = [b"user.", b"trusted.", b"security."];
/// The set-gid bit of a mode. Source: inode(7).
const SET_GID: u16 = 0o2000;
/// The permission bits of a mode.
const PERMISSIONS: u16 = 0o777;
/// The read and search permission bits within one octal digit of a mode.
const READ: u16 = 0o4;
const SEARCH: u16 = 0o1;
/// The prefix of the virtual attributes. They are not listed, so that tools which copy a tree do
/// not try to copy them.
const VIRTUAL_PREFIX: &[u8] = b"user.larder.";
/// Setting this attribute changes nothing, but the kernel then sends an inotify event for the file.
pub(crate) const REFRESH_XATTR: &str = "user.larder.refresh";

/// Maximum number of commands whose responses have not been read yet. Each takes up to 64 KiB.
const MAX_COMMANDS: usize = 1024;
/// Maximum number of such commands per user.
const MAX_COMMANDS_PER_USER: usize = 16;

/// The arguments of setxattr(2).
pub(crate) struct SetxattrArgs {
    pub(crate) name: OsString,
    pub(crate) value: Vec<u8>,
    pub(crate) flags: XattrFlags,
}

/// Checks that an attribute is in a supported namespace, and returns its name. ACLs are unsupported
/// in a mount without permission checks.
fn check_supported(name: &OsStr, has_acls: bool) -> FuseResult<&[u8]> {
    let name = name.as_bytes();
    let is_acl = has_acls && [acl::ACCESS, acl::DEFAULT].contains(&name);
    let is_in_namespace = |prefix: &[u8]| name.len() > prefix.len() && name.starts_with(prefix);
    if is_acl || NAMESPACES.into_iter().any(is_in_namespace) {
        Ok(name)
    } else if NAMESPACES.contains(&name) {
        // The name is only a prefix, such as `user.`.
        Err(Errno::EINVAL.into())
    } else {
        Err(Errno::EOPNOTSUPP.into())
    }
}

fn check_settable(name: &OsStr, has_acls: bool) -> FuseResult<&[u8]> {
    let name = check_supported(name, has_acls)?;
    if name.starts_with(VIRTUAL_PREFIX) {
        Err(Errno::EPERM.into())
    } else {
        Ok(name)
    }
}

impl View {
    pub(crate) fn xattr(
        &self,
        caller: &CallingProcess,
        ino: u64,
        name: &OsStr,
    ) -> FuseResult<Vec<u8>> {
        if name == COMMAND_XATTR {
            return self.run_command(caller, ino);
        }
        let name = check_supported(name, self.shared.owners.are_checked())?;
        if let Some(virtual_name) = name.strip_prefix(VIRTUAL_PREFIX) {
            return self.virtual_xattr(Inode(ino), virtual_name);
        }

        let value = self
            .mount
            .xattr(self.node_id(ino)?, name)
            .map_err(errno::from_xattr_error)?;
        if name != acl::ACCESS {
            return Ok(value);
        }

        // Apply the current mode to the stored ACL, because the kernel enforces the ACL that is
        // returned here.
        let node = self.mount.inode_node(Inode(ino))?;
        let mode = if self.is_restricted_top_folder(node.id) {
            self.attr(&node).perm
        } else {
            node.mode
        };
        Ok(Acl::decode(&value)?.with_mode(mode).encode())
    }

    /// Returns the names, each followed by a NUL, as in listxattr(2).
    pub(crate) fn xattrs(&self, ino: u64, is_root: bool) -> FuseResult<Vec<u8>> {
        let names = self.mount.xattrs(self.node_id(ino)?)?;
        let is_shown = |name: &[u8]| {
            check_supported(OsStr::from_bytes(name), self.shared.owners.are_checked()).is_ok()
        };
        let mut listing = Vec::new();
        for name in names.iter().filter(|name| is_shown(name)) {
            if is_root || !name.starts_with(b"trusted.") {
                listing.extend_from_slice(name);
                listing.push(0);
            }
        }
        Ok(listing)
    }

    pub(crate) fn set_xattr(
        &self,
        caller: &CallingProcess,
        ino: u64,
        args: &SetxattrArgs,
    ) -> FuseResult<()> {
        let mode = match args.flags.bits() {
            0 => XattrMode::Any,
            libc::XATTR_CREATE => XattrMode::Create,
            libc::XATTR_REPLACE => XattrMode::Replace,
            _ => return Err(Errno::EINVAL.into()),
        };

        if args.name == COMMAND_XATTR {
            return self.store_command(caller, ino, &args.value);
        }
        let name = check_settable(&args.name, self.shared.owners.are_checked())?;
        if name == acl::ACCESS {
            return self.set_acl(caller, ino, &args.value);
        }

        self.record_xattr(name);
        let xattr = Xattr {
            mode,
            ..Xattr::new(name, &args.value)
        };
        let result = self
            .mount
            .set_xattr(&caller.actor, self.node_for_write(ino)?, xattr);
        result.map_err(errno::from_xattr_error)
    }

    /// Stores a command until its caller reads the response. The command cannot run now, because
    /// the kernel holds the folder's lock during setxattr, and so could not be notified in time of
    /// the changes that the command makes in the folder.
    fn store_command(
        &self,
        caller: &CallingProcess,
        folder: u64,
        command: &[u8],
    ) -> FuseResult<()> {
        let uid = caller.actor.uid;
        let mut commands = self.commands.lock();

        // If a limit is reached, evict a command. A user at the per-user limit loses one of their
        // own, so that a user who never reads responses cannot crowd out the others.
        let own_commands: Vec<(u32, u32)> = commands
            .range((uid, 0)..=(uid, u32::MAX))
            .map(|(key, _)| *key)
            .collect();
        if own_commands.len() >= MAX_COMMANDS_PER_USER {
            commands.remove(&own_commands[0]);
        } else if commands.len() >= MAX_COMMANDS {
            commands.pop_first();
        }

        let sent = SentCommand {
            folder,
            command: command.to_vec(),
        };
        commands.insert((uid, caller.thread), sent);
        Ok(())
    }

    /// Runs the command that the caller previously sent to `folder`, and returns its response.
    fn run_command(&self, caller: &CallingProcess, folder: u64) -> FuseResult<Vec<u8>> {
        let sent = self
            .commands
            .lock()
            .remove(&(caller.actor.uid, caller.thread));
        match (self.shared.command, sent) {
            (Some(handler), Some(sent)) if sent.folder == folder => {
                let may_read = |node: &Node| self.may_read(caller, node);
                Ok(handler(
                    &self.drive,
                    self.node_for_write(folder)?,
                    &sent.command,
                    &may_read,
                ))
            }
            _ => Err(Errno::ENODATA.into()),
        }
    }

    /// Returns true if the caller may read `node` and search all its ancestors. The node may be
    /// deleted or anywhere in the tree. ACLs are not evaluated, so only the owner is granted access
    /// to a node that has an ACL.
    fn may_read(&self, caller: &CallingProcess, node: &Node) -> bool {
        if !self.shared.owners.are_checked() || caller.actor.uid == 0 {
            return true;
        }
        if !self.has_permission(caller, node, READ) {
            return false;
        }

        let mut ancestor = node.parent;
        for _ in 0..name::MAX_PATH_DEPTH {
            if ancestor == NodeId::ROOT {
                return true;
            }
            match self.drive.catalog().node(ancestor) {
                Ok(folder) if self.has_permission(caller, &folder, SEARCH) => {
                    ancestor = folder.parent
                }
                _ => return false,
            }
        }
        false
    }

    fn has_permission(&self, caller: &CallingProcess, node: &Node, permission: u16) -> bool {
        let FileAttr { perm, uid, gid, .. } = self.shared.owners.apply(to_file_attr(node));
        let (owner_bits, group_bits, other_bits) = (perm >> 6, perm >> 3, perm);
        if uid == caller.actor.uid {
            return owner_bits & permission != 0;
        }

        let stored_acl = self.mount.xattr(node.id, acl::ACCESS);
        let has_no_acl = stored_acl.is_err_and(|error| error.kind() == ErrorKind::NotFound);
        let granted = if caller.is_in_group(gid) {
            group_bits
        } else {
            other_bits
        };
        has_no_acl && granted & permission != 0
    }

    /// Sets a file's ACL and the corresponding mode. The kernel has already checked that the caller
    /// is allowed to.
    fn set_acl(&self, caller: &CallingProcess, ino: u64, value: &[u8]) -> FuseResult<()> {
        let acl = Acl::decode(value)?;
        let node = self.mount.node(self.node_for_write(ino)?)?;
        let mut mode = (node.mode & !PERMISSIONS) | acl.permissions();
        // Clear the set-gid bit as the kernel's `posix_acl_update_mode` does.
        if !caller.is_in_group(node.gid) {
            mode &= !SET_GID;
        }

        let actor = &caller.actor;
        let attrs = Attrs {
            mode: Some(mode),
            ..Attrs::default()
        };
        let set_mode = || self.mount.set_attrs(actor, node.id, attrs).map(drop);

        // A minimal ACL says no more than the mode does, so it is not stored. Store any other ACL
        // before setting the mode, and remove an old ACL after, so that no user briefly gains
        // permissions.
        if !acl.is_minimal() {
            self.mount
                .set_xattr(actor, node.id, Xattr::new(acl::ACCESS, &acl.encode()))?;
            return Ok(set_mode()?);
        }
        set_mode()?;

        // `cp -a` sets a minimal ACL on every file. Most files have no stored ACL to remove, and a
        // lookup is cheaper than a commit.
        let found = self.mount.xattr(node.id, acl::ACCESS);
        match found.and_then(|_| self.mount.remove_xattr(actor, node.id, acl::ACCESS)) {
            Err(error) if error.kind() != ErrorKind::NotFound => Err(error.into()),
            _ => Ok(()),
        }
    }

    pub(crate) fn remove_xattr(&self, actor: &Actor, ino: u64, name: &OsStr) -> FuseResult<()> {
        let removed = self.mount.remove_xattr(
            actor,
            self.node_for_write(ino)?,
            check_settable(name, self.shared.owners.are_checked())?,
        );
        removed.map_err(errno::from_xattr_error)
    }

    fn virtual_xattr(&self, inode: Inode, name: &[u8]) -> FuseResult<Vec<u8>> {
        let node = self.mount.inode_node(inode)?;
        if let (b"pinned" | b"why", Some(placements)) = (name, self.drive.placements()) {
            let decision = placements.decide(self.drive.catalog(), &node)?;
            return Ok(match name {
                b"pinned" if decision.placement == Placement::Pinned => b"yes".to_vec(),
                b"pinned" => b"no".to_vec(),
                _ => placements.explain(decision).into_bytes(),
            });
        }

        let text = match (name, node.manifest_root()) {
            // Whether a folder is available takes a walk, which `larder admin emblems` does.
            (b"state", None) if node.is_folder() && self.drive.is_remote() => {
                return Err(Errno::ENODATA.into());
            }
            (b"state", _) => {
                let (mut state, _) = self.drive.local_state(&node)?;
                if state == LocalState::Partial && self.drive.is_unsent(node.id)? {
                    state = LocalState::Pending;
                }
                state.label().to_owned()
            }
            (b"percent", Some(_)) => {
                let (_, percent) = self.drive.local_state(&node)?;
                percent.to_string()
            }
            (b"why", _) => "stored in this drive".to_owned(),
            (b"hash", Some(root)) if !self.drive.has_live_content(&node) => root.etag(),
            (b"held_by", Some(_)) => {
                let devices = self.drive.host_names(&node)?;
                if devices.is_empty() {
                    return Err(Errno::ENODATA.into());
                }
                devices.join(", ")
            }
            (b"locked_by", _) => match self.drive.locks().covering(node.id)?.pop() {
                Some(lock) => lock.user,
                None => return Err(Errno::ENODATA.into()),
            },
            (b"versions", Some(_)) => {
                let mut count = 0_usize;
                for old in versions(self.drive.catalog(), node.id) {
                    // Empty content is not listed as a version, and a permanently deleted version
                    // is empty.
                    if old?.node.size_bytes() > 0 {
                        count += 1;
                    }
                }
                count.to_string()
            }
            _ => return Err(Errno::ENODATA.into()),
        };
        Ok(text.into_bytes())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_namespaces_are_not_supported() {
        let empty = check_supported(OsStr::new("user."), true).expect_err("it names no attribute");
        assert_eq!(i32::from(empty.errno), libc::EINVAL);
        for name in ["system.other", "system.posix_acl", "plain", "os2.x"] {
            let rejected = check_supported(OsStr::new(name), true).expect_err(name);
            assert_eq!(i32::from(rejected.errno), libc::EOPNOTSUPP, "{name}");
        }
        let is_supported = |name, has_acls| check_supported(OsStr::new(name), has_acls).is_ok();
        assert!(is_supported("user.x", false) && is_supported("system.posix_acl_access", true));
        assert!(!is_supported("system.posix_acl_access", false));
    }

    #[test]
    fn virtual_attributes_cannot_be_set() {
        let rejected = check_settable(OsStr::new("user.larder.hash"), true)
            .expect_err("a virtual attribute is read-only");
        assert_eq!(i32::from(rejected.errno), libc::EPERM);
    }
}
