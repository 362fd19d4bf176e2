//! The settings that are negotiated with the kernel when a connection starts.

use fuser::{FopenFlags, InitFlags, KernelConfig};

/// The largest write request in bytes. The kernel splits longer writes.
const MAX_WRITE_BYTES: u32 = 1 << 20;
/// Maximum number of background requests (read-ahead, release) in flight. The kernel's default of
/// 12 stalls read-ahead.
const MAX_BACKGROUND: u16 = 64;
/// The read-ahead in KiB. Only root can raise the kernel's own limit of 128.
pub(crate) const READ_AHEAD_KB: u32 = 1024;

/// Returns the flags for opening a folder. The kernel caches the listing, and keeps its existing
/// copy if `is_current` is true. Opening a folder always needs a request, because the handle
/// identifies the cursor.
pub(crate) fn folder_flags(is_current: bool) -> FopenFlags {
    let keep_cache = if is_current {
        FopenFlags::FOPEN_KEEP_CACHE
    } else {
        FopenFlags::empty()
    };
    FopenFlags::FOPEN_CACHE_DIR | keep_cache
}

/// The features to request if the kernel supports them.
///
/// These are deliberately omitted:
/// - `WRITEBACK_CACHE`: the kernel would own the size and times, but other frontends change files
///   too.
/// - `POSIX_LOCKS` and `FLOCK_LOCKS`: local locks stay in the kernel, where a waiting process can
///   be interrupted. Other frontends see them through /proc/locks.
/// - `AUTO_INVAL_DATA`: our own writes change the mtime, so each would drop the pages just written.
/// - `EXPLICIT_INVAL_DATA`: an outside size change means different content, so the pages should be
///   dropped.
const WANTED_FEATURES: InitFlags = InitFlags::FUSE_ATOMIC_O_TRUNC
    // For open_by_handle_at(2) and NFS. Ids are never reused.
    .union(InitFlags::FUSE_EXPORT_SUPPORT)
    .union(InitFlags::FUSE_DO_READDIRPLUS)
    .union(InitFlags::FUSE_READDIRPLUS_AUTO)
    .union(InitFlags::FUSE_PARALLEL_DIROPS)
    .union(InitFlags::FUSE_CACHE_SYMLINKS)
    // Allows mmap of a file that bypasses the page cache because it was opened just after a change
    // through another frontend.
    .union(InitFlags::FUSE_DIRECT_IO_ALLOW_MMAP)
    // Without this feature, the kernel requests the `security.capability` attribute before each
    // write.
    .union(InitFlags::FUSE_HANDLE_KILLPRIV_V2)
    // The drive applies the umask, unless a default ACL replaces it.
    .union(InitFlags::FUSE_DONT_MASK);

/// Negotiates the features. If `checks_permissions` is true, the kernel checks permissions, which
/// ID-mapped mounts require.
pub(crate) fn configure(config: &mut KernelConfig, checks_permissions: bool, allows_idmap: bool) {
    // fuser requests this feature by default. With it, the parts of one `O_DIRECT` write at the end
    // of a file could arrive in any order.
    config.remove_capabilities(InitFlags::FUSE_ASYNC_DIO);

    let mut wanted = WANTED_FEATURES;
    // With this feature, the kernel enforces both ACLs and modes.
    wanted.set(InitFlags::FUSE_POSIX_ACL, checks_permissions);
    wanted.set(
        InitFlags::FUSE_ALLOW_IDMAP,
        checks_permissions && allows_idmap,
    );
    let supported = wanted & config.capabilities();
    if config.add_capabilities(supported).is_err() || config.set_max_write(MAX_WRITE_BYTES).is_err()
    {
        tracing::warn!("kernel rejected features that it offered");
    }
    if let Err(largest) = config.set_max_readahead(READ_AHEAD_KB * 1024) {
        // The error is the largest value that the kernel offered.
        let _ = config.set_max_readahead(largest);
    }
    if config.set_max_background(MAX_BACKGROUND).is_err() {
        tracing::warn!(
            limit = MAX_BACKGROUND,
            "kernel rejected the background request limit"
        );
    }
}
