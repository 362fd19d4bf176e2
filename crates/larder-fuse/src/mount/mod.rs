//! Mounts and unmounts: the mount table, mount points, stacked mounts, and the process that supervises a
//! mount. Requests of the kernel are never answered here.

pub(crate) mod attach;
pub(crate) mod further;
pub(crate) mod kernel;
pub(crate) mod mount_stack;
pub(crate) mod mountinfo;
pub(crate) mod passed_mount;
pub(crate) mod point;
pub(crate) mod supervisor;
