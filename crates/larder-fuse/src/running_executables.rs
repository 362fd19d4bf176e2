//! Protects running executables from truncation. The kernel rejects opening a running executable
//! for writing. But with `FUSE_ATOMIC_O_TRUNC`, it delegates truncation to the open request and
//! does not check `O_RDONLY | O_TRUNC`, which would empty the executable while it runs.

use larder_drive::{Handle, Inode};
use parking_lot::Mutex;
use std::collections::HashMap;

/// The flag with which the kernel opens a file to execute it. Source: FMODE_EXEC in the kernel's
/// include/linux/fs.h.
const FMODE_EXEC: i32 = 1 << 5;

/// The open handles of running executables.
#[derive(Default)]
pub(crate) struct RunningExecutables(Mutex<HashMap<u64, Inode>>);

impl RunningExecutables {
    /// Records that `inode` was opened with these `flags` of open(2).
    pub(crate) fn on_open(&self, inode: Inode, handle: Handle, flags: i32) {
        if flags & FMODE_EXEC != 0 {
            self.0.lock().insert(handle.0, inode);
        }
    }

    /// Records that a handle was closed. For an executable, this happens shortly after its last
    /// process exits.
    pub(crate) fn on_close(&self, handle: u64) {
        self.0.lock().remove(&handle);
    }

    /// Returns true if opening with `flags` would truncate a running executable. The kernel itself
    /// checks opens for writing.
    pub(crate) fn would_truncate(&self, inode: Inode, flags: i32) -> bool {
        let is_read_only = flags & libc::O_ACCMODE == libc::O_RDONLY;
        let truncates = flags & libc::O_TRUNC != 0;
        if !is_read_only || !truncates {
            return false;
        }
        let running = self.0.lock();
        running.values().any(|executable| *executable == inode)
    }
}
