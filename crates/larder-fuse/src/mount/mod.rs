//! Mounting and unmounting: the mount table, mount points, stacked mounts and the supervisor
//! process. No FUSE requests are handled here.

pub(crate) mod attach;
pub(crate) mod bind;
pub(crate) mod kernel;
pub(crate) mod mount_point;
pub(crate) mod mount_stack;
pub(crate) mod mountinfo;
pub(crate) mod passed_mount;
pub(crate) mod supervisor;
pub(crate) mod write_protection;
