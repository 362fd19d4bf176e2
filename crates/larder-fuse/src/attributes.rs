//! Reads and changes the attributes of nodes. The kernel leaves the removal of set-id bits and capabilities
//! to this crate, so `content` calls `end_privileges` before it writes or truncates a file that may have
//! them.

use crate::errno::FuseResult;
use crate::procfs;
use crate::view::View;
use fuser::{FileAttr, Request, TimeOrNow};
use larder_core::{ErrorKind, NodeId, Timestamp};
use larder_drive::{Actor, Handle, Inode, InodeTarget, privileges};
use larder_store::catalog::Attrs;
use std::time::UNIX_EPOCH;

/// The id that no user and no group has. Source: chown(2).
const NO_ID: u32 = u32::MAX;

/// The arguments of setattr.
pub(crate) struct SetattrArgs {
    pub(crate) mode: Option<u32>,
    pub(crate) uid: Option<u32>,
    pub(crate) gid: Option<u32>,
    pub(crate) size: Option<u64>,
    pub(crate) atime: Option<TimeOrNow>,
    pub(crate) mtime: Option<TimeOrNow>,
}

/// The process that changes a file, for checks that the kernel leaves to the file system.
pub(crate) struct CallingProcess {
    pub(crate) actor: Actor,
    /// The thread that made the system call; 0 if it is not visible here.
    pub(crate) thread: u32,
}

impl CallingProcess {
    /// Returns true if the process may keep the set-gid bit of a file that belongs to `group`.
    pub(crate) fn is_in(&self, group: u32) -> bool {
        let Actor { uid, gid, .. } = self.actor;
        uid == 0 || gid == group || procfs::has_group(self.thread, group)
    }
}

impl SetattrArgs {
    /// Returns true if the change must remove set-id bits and capabilities. With FUSE_HANDLE_KILLPRIV_V2, the
    /// file system does this: on every change of owner, and on a truncation by any user but root. An empty
    /// request is chown(path, -1, -1), or the kernel's own "remove privileges" before a write. Source:
    /// include/uapi/linux/fuse.h.
    fn ends_privileges(&self, by_root: bool) -> bool {
        let owner = self.uid.is_some() || self.gid.is_some();
        let nothing =
            self.mode.is_none() && self.size.is_none() && self.atime.is_none() && self.mtime.is_none();
        owner || nothing || (self.size.is_some() && !by_root)
    }
}

/// Returns the requested time, or the nearest one that the drive can store.
fn timestamp(time: TimeOrNow, now: Timestamp) -> Timestamp {
    let TimeOrNow::SpecificTime(time) = time else { return now };
    Timestamp(match time.duration_since(UNIX_EPOCH) {
        Ok(since) => i64::try_from(since.as_nanos()).unwrap_or(i64::MAX),
        Err(before) => i64::try_from(before.duration().as_nanos()).map_or(i64::MIN, |nanos| -nanos),
    })
}

impl View {
    /// Returns the user who makes the request. The kernel leaves the ids out if the mount allows ID-mapped
    /// ones. A user who is not found then has no rights beyond those that the kernel has checked.
    pub(crate) fn actor(&self, req: &Request) -> Actor {
        let ids = req.uid().zip(req.gid()).or_else(|| procfs::ids_of(req.pid()));
        let (uid, gid) = ids.unwrap_or((NO_ID, NO_ID));
        Actor::of_mount(self.mount.number(), uid, gid)
    }

    /// Returns the process that makes the request.
    pub(crate) fn caller(&self, req: &Request) -> CallingProcess {
        CallingProcess { actor: self.actor(req), thread: req.pid() }
    }

    /// Drops the state of an inode that the kernel has forgotten.
    pub(crate) fn forget(&self, id: u64) {
        self.unlinked_inodes.forget(id);
        self.mount.inodes().forget(Inode(id));
    }

    pub(crate) fn attributes(&self, id: u64) -> FuseResult<FileAttr> {
        match self.mount.node_at(Inode(id)) {
            Ok(node) => Ok(self.attr_as(&node, Inode(id))),
            Err(error) => self.unlinked_inodes.stat(id).ok_or_else(|| error.into()),
        }
    }

    pub(crate) fn set_attributes(
        &self,
        caller: &CallingProcess,
        id: u64,
        wanted: SetattrArgs,
        fh: Option<u64>,
    ) -> FuseResult<FileAttr> {
        let inode = Inode(id);
        if let (Some(size), Some(fh), true) = (wanted.size, fh, self.is_replaced(inode)) {
            // Its writers continue in the replaced content. The other attributes belong to the file that has
            // the name now, and are not changed.
            let node = self.mount.resize_at(inode, Handle(fh), size)?;
            return Ok(self.attr_as(&node, inode));
        }
        let now = self.drive.clock().now();
        let id = self.changeable(id)?;
        let actor = &caller.actor;
        let mut attrs = Attrs {
            mode: wanted.mode.map(|mode| (mode & 0o7777) as u16),
            // `cp -a` and `tar -x` of root set the owner, and must not fail.
            uid: wanted.uid.filter(|_| self.owners.are_checked()),
            gid: wanted.gid.filter(|_| self.owners.are_checked()),
            atime: wanted.atime.map(|time| timestamp(time, now)),
            mtime: wanted.mtime.map(|time| timestamp(time, now)),
            btime: None,
        };
        let ends_privileges = wanted.ends_privileges(actor.uid == 0);
        if attrs.mode.is_none() && ends_privileges {
            let node = self.mount.node(id)?;
            attrs.mode = privileges::ended_mode(&node, || caller.is_in(node.gid));
        }
        if ends_privileges {
            self.end_capabilities(actor, id)?;
        }
        if let Some(size) = wanted.size {
            self.mount.set_size(actor, id, size, fh.map(Handle))?;
        }
        let node = self.mount.set_attrs(actor, id, attrs)?;
        Ok(self.attr_of(&node))
    }

    /// Removes set-id bits and capabilities before a write by a user who may not keep them.
    pub(crate) fn end_privileges(&self, caller: &CallingProcess, id: u64) -> FuseResult<()> {
        if self.is_replaced(Inode(id)) {
            // Content written there is published without them.
            return Ok(());
        }
        let node = self.mount.node(self.changeable(id)?)?;
        if let Some(mode) = privileges::ended_mode(&node, || caller.is_in(node.gid)) {
            let attrs = Attrs { mode: Some(mode), ..Attrs::default() };
            self.mount.set_attrs(&caller.actor, node.id, attrs)?;
        }
        self.end_capabilities(&caller.actor, node.id)
    }

    /// Returns true if `inode` stands for a content that was replaced.
    pub(crate) fn is_replaced(&self, inode: Inode) -> bool {
        matches!(self.mount.inodes().find(inode), InodeTarget::Replaced(_))
    }

    /// Removes the capabilities of a file, if it has any. The kernel removes those that it has cached, but
    /// others may have been set through another door.
    fn end_capabilities(&self, actor: &Actor, id: NodeId) -> FuseResult<()> {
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
        assert_eq!(system_time(time), UNIX_EPOCH - Duration::new(4, 999_999_750));
        assert_eq!(timestamp(TimeOrNow::SpecificTime(system_time(time)), Timestamp(0)), time);
        let early = UNIX_EPOCH - Duration::from_secs(1 << 40);
        assert_eq!(timestamp(TimeOrNow::SpecificTime(early), Timestamp(0)), Timestamp(i64::MIN));
    }

    #[test]
    fn now_is_the_time_of_the_drive() {
        assert_eq!(timestamp(TimeOrNow::Now, Timestamp(7)), Timestamp(7));
    }
}
