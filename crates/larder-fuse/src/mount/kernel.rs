//! The settings that are negotiated with the kernel when a connection starts.

use fuser::{FopenFlags, InitFlags, KernelConfig};

/// The largest write request in bytes. The kernel splits longer writes.
const WRITE_MAX_BYTES: u32 = 1 << 20;
/// The most background requests (read-ahead, release) in flight. The kernel's default of 12 stalls
/// read-ahead.
const BACKGROUND_MAX: u16 = 64;
/// The read-ahead in KiB. Only root can raise the kernel's own limit of 128.
pub(crate) const READ_AHEAD_KB: u32 = 1024;

/// Returns the flags for opening a folder. The kernel caches the listing, and keeps the one that it has if
/// `is_current` is true. Opening a folder always takes a request, because the handle identifies the cursor.
pub(crate) fn folder_flags(is_current: bool) -> FopenFlags {
    let kept = if is_current { FopenFlags::FOPEN_KEEP_CACHE } else { FopenFlags::empty() };
    FopenFlags::FOPEN_CACHE_DIR | kept
}

/// The features to request if the kernel has them.
///
/// Left out on purpose:
/// - WRITEBACK_CACHE: the kernel would own size and times, but other doors change files, too.
/// - POSIX_LOCKS and FLOCK_LOCKS: local locks stay in the kernel, where a waiting process can be interrupted.
///   Other doors read them from /proc/locks.
/// - SETXATTR_EXT: fuser refuses requests with the flag that it adds.
/// - AUTO_INVAL_DATA: our own writes change mtime, and each would drop the pages that were just written.
/// - EXPLICIT_INVAL_DATA: a size that this mount did not set means other content, so the pages should go.
/// - ASYNC_DIO: the pieces of one O_DIRECT write at the end of a file could arrive in any order.
const WANTED: InitFlags = InitFlags::FUSE_ATOMIC_O_TRUNC
    // For open_by_handle_at(2) and NFS. Ids are never reused.
    .union(InitFlags::FUSE_EXPORT_SUPPORT)
    .union(InitFlags::FUSE_DO_READDIRPLUS)
    .union(InitFlags::FUSE_READDIRPLUS_AUTO)
    .union(InitFlags::FUSE_PARALLEL_DIROPS)
    .union(InitFlags::FUSE_CACHE_SYMLINKS)
    // Allows mapping a file that is opened just after a change through another door.
    .union(InitFlags::FUSE_DIRECT_IO_ALLOW_MMAP)
    // Without it, each write first requests security.capability.
    .union(InitFlags::FUSE_HANDLE_KILLPRIV_V2)
    // The drive applies the umask, unless a default ACL replaces it.
    .union(InitFlags::FUSE_DONT_MASK);

/// Requests the features. If `checks` is true, the kernel checks permissions. Only then it can allow
/// ID-mapped mounts.
pub(crate) fn configure(config: &mut KernelConfig, checks: bool, allows_idmap: bool) {
    let mut wanted = WANTED;
    // With this feature, the kernel enforces ACLs, and modes as well.
    wanted.set(InitFlags::FUSE_POSIX_ACL, checks);
    wanted.set(InitFlags::FUSE_ALLOW_IDMAP, checks && allows_idmap);
    let has = wanted & config.capabilities();
    if config.add_capabilities(has).is_err() || config.set_max_write(WRITE_MAX_BYTES).is_err() {
        tracing::warn!("kernel refused features that it offered");
    }
    if let Err(largest) = config.set_max_readahead(READ_AHEAD_KB * 1024) {
        // The error is the largest value that the kernel offered.
        let _ = config.set_max_readahead(largest);
    }
    if config.set_max_background(BACKGROUND_MAX).is_err() {
        tracing::warn!(limit = BACKGROUND_MAX, "kernel refused the limit of background requests");
    }
}
