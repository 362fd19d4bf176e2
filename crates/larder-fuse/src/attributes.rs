//! Reads and changes node attributes. The kernel delegates clearing set-id bits and capabilities to
//! this crate, so `content` calls `clear_privileges` before writing to or truncating a file that
//! may have them.

use crate::errno::FuseResult;
use crate::procfs;
use crate::view::{Access, View};
use fuser::{Errno, FileAttr, Request, SetAttr, TimeOrNow};
use larder_core::{ErrorKind, NodeId, Timestamp};
use larder_drive::{Actor, Handle, Inode, InodeTarget, privileges};
use larder_store::catalog::Attrs;
use std::time::UNIX_EPOCH;

/// The id that no user and no group has. Source: chown(2).
const NO_ID: u32 = u32::MAX;

/// The process that changes a file, for checks that the kernel leaves to the file system.
pub(crate) struct CallingProcess {
    pub(crate) actor: Actor,
    /// The thread that made the system call; 0 if it is not visible here.
    pub(crate) thread: u32,
}

impl CallingProcess {
    /// Returns true if the process may keep the set-gid bit of a file that belongs to `group`.
    pub(crate) fn is_in_group(&self, group: u32) -> bool {
        let Actor { uid, gid, .. } = self.actor;
        uid == 0 || gid == group || procfs::has_group(self.thread, group)
    }
}

/// Returns true if the change must remove set-id bits and capabilities. With
/// `FUSE_HANDLE_KILLPRIV_V2`, the file system must remove them on every change of owner, and on a
/// truncation by any user but root. It must also do so for an empty request, which is either
/// chown(path, -1, -1) or the kernel asking for privileges to be removed before a write.
/// Source: include/uapi/linux/fuse.h.
fn clears_privileges(args: &SetAttr, is_root: bool) -> bool {
    let changes_owner = args.uid.is_some() || args.gid.is_some();
    let is_empty =
        args.mode.is_none() && args.size.is_none() && args.atime.is_none() && args.mtime.is_none();
    changes_owner || is_empty || (args.size.is_some() && !is_root)
}

/// Returns the requested time, or the nearest one that the drive can store.
fn timestamp(time: TimeOrNow, now: Timestamp) -> Timestamp {
    let TimeOrNow::SpecificTime(time) = time else {
        return now;
    };
    Timestamp(match time.duration_since(UNIX_EPOCH) {
        Ok(since) => i64::try_from(since.as_nanos()).unwrap_or(i64::MAX),
        Err(before) => i64::try_from(before.duration().as_nanos()).map_or(i64::MIN, |nanos| -nanos),
    })
}

impl View {
    /// Returns the user behind a request. If ID-mapped mounts are allowed, the kernel omits the ids
    /// and they are looked up in /proc. A user who cannot be identified gets no rights beyond the
    /// rights that the kernel has checked.
    pub(crate) fn actor(&self, req: &Request) -> Actor {
        let ids = match (req.uid(), req.gid()) {
            (Some(uid), Some(gid)) => Some((uid, gid)),
            _ => procfs::fs_ids(req.pid()),
        };
        let (uid, gid) = ids.unwrap_or((NO_ID, NO_ID));
        Actor::for_mount(self.mount.number(), uid, gid)
    }

    /// Returns the process that makes the request.
    pub(crate) fn caller(&self, req: &Request) -> CallingProcess {
        CallingProcess {
            actor: self.actor(req),
            thread: req.pid(),
        }
    }

    /// Drops the state of an inode that the kernel has forgotten.
    pub(crate) fn forget(&self, ino: u64) {
        self.unlinked_inodes.forget(ino);
        self.mount.inodes().forget(Inode(ino));
    }

    pub(crate) fn attributes(&self, ino: u64) -> FuseResult<FileAttr> {
        match self.mount.inode_node(Inode(ino)) {
            Ok(node) => Ok(self.attr_with_inode(&node, Inode(ino))),
            // The node may have been deleted while a process still uses it.
            Err(error) => self.unlinked_inodes.stat(ino).ok_or_else(|| error.into()),
        }
    }

    /// Fails with EROFS in a read-only project. Fails with EACCES for a file that is locked or has
    /// no write bit, unless the kernel checks permissions. As on a local disk, root needs no write
    /// bit.
    pub(crate) fn check_writable(&self, actor: &Actor, ino: u64) -> FuseResult<()> {
        // File managers ask this of a folder in the trash before they offer to take items out.
        if self.access_at(ino) == Access::ReadOnly && !self.holds_trashed(ino) {
            return Err(Errno::EROFS.into());
        }
        if self.shared.owners.are_checked() {
            return Ok(());
        }

        let node = self.mount.inode_node(Inode(ino))?;
        let is_locked = !self.drive.locks().covering(node.id)?.is_empty();
        if is_locked || (actor.uid != 0 && node.is_write_protected()) {
            return Err(Errno::EACCES.into());
        }
        Ok(())
    }

    pub(crate) fn set_attributes(
        &self,
        caller: &CallingProcess,
        ino: u64,
        args: &SetAttr,
        fh: Option<u64>,
    ) -> FuseResult<FileAttr> {
        let inode = Inode(ino);
        if let (Some(size), Some(fh)) = (args.size, fh)
            && self.is_replaced(inode)
        {
            // The file was replaced while open, and open handles keep writing to the old content.
            // The other attributes belong to the file that now has the name, so leave them
            // unchanged.
            let node = self.mount.resize_inode(inode, Handle(fh), size)?;
            return Ok(self.attr_with_inode(&node, inode));
        }

        // ftruncate(2) passes a handle, which was checked when it was opened.
        if args.size.is_some() && fh.is_none() {
            self.check_writable(&caller.actor, ino)?;
        }

        let now = self.drive.clock().now();
        let id = self.node_for_write(ino)?;
        let actor = &caller.actor;
        let mut attrs = Attrs {
            mode: args.mode.map(|mode| mode.bits()),
            uid: args.uid,
            gid: args.gid,
            atime: args.atime.map(|time| timestamp(time, now)),
            mtime: args.mtime.map(|time| timestamp(time, now)),
            btime: None,
        };
        // If this mount does not check owners, ignore owner changes instead of rejecting them.
        // When run as root, `cp -a` and `tar -x` set the owner, and that must not fail.
        if !self.shared.owners.are_checked() {
            attrs.uid = None;
            attrs.gid = None;
        }

        if clears_privileges(args, actor.uid == 0) {
            if attrs.mode.is_none() {
                let node = self.mount.node(id)?;
                attrs.mode =
                    privileges::mode_without_set_id(&node, || caller.is_in_group(node.gid));
            }
            self.clear_capabilities(actor, id)?;
        }

        if let Some(size) = args.size {
            self.mount.set_size(actor, id, size, fh.map(Handle))?;
        }
        let node = self.mount.set_attrs(actor, id, attrs)?;
        Ok(self.attr(&node))
    }

    /// Removes set-id bits and capabilities before a write by a user who may not keep them.
    pub(crate) fn clear_privileges(&self, caller: &CallingProcess, ino: u64) -> FuseResult<()> {
        if self.is_replaced(Inode(ino)) {
            // Writes to replaced content are published as a separate file, which has no set-id bits
            // or capabilities.
            return Ok(());
        }
        let node = self.mount.node(self.node_for_write(ino)?)?;
        if let Some(mode) = privileges::mode_without_set_id(&node, || caller.is_in_group(node.gid))
        {
            let attrs = Attrs {
                mode: Some(mode),
                ..Attrs::default()
            };
            self.mount.set_attrs(&caller.actor, node.id, attrs)?;
        }
        self.clear_capabilities(&caller.actor, node.id)
    }

    /// Returns true if `inode` refers to the old content of a file that was replaced while open.
    pub(crate) fn is_replaced(&self, inode: Inode) -> bool {
        matches!(self.mount.inodes().find(inode), InodeTarget::Replaced(_))
    }

    /// Removes a file's capabilities, if any. The kernel removes the capabilities that it has
    /// cached, but other capabilities may have been set through another frontend.
    fn clear_capabilities(&self, actor: &Actor, id: NodeId) -> FuseResult<()> {
        match self.mount.xattr(id, privileges::CAPABILITY) {
            Ok(_) => Ok(self.mount.remove_xattr(actor, id, privileges::CAPABILITY)?),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            Err(error) => Err(error.into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::stat::system_time;
    use std::time::Duration;

    #[test]
    fn times_before_1970_survive_the_round_trip() {
        let time = Timestamp::new(-5, 250);
        assert_eq!(
            system_time(time),
            UNIX_EPOCH - Duration::new(4, 999_999_750)
        );
        assert_eq!(
            timestamp(TimeOrNow::SpecificTime(system_time(time)), Timestamp(0)),
            time
        );
        let early = UNIX_EPOCH - Duration::from_secs(1 << 40);
        assert_eq!(
            timestamp(TimeOrNow::SpecificTime(early), Timestamp(0)),
            Timestamp(i64::MIN)
        );
    }

    #[test]
    fn now_uses_the_drive_clock() {
        assert_eq!(timestamp(TimeOrNow::Now, Timestamp(7)), Timestamp(7));
    }
}
