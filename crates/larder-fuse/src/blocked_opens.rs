//! Keeps blocked programs from opening files that they would have to download. Rejecting only
//! their reads is not enough, because a program that maps the file would die of SIGBUS.

use crate::procfs::{self, OPENERS, PROCFS};
use crate::view::View;
use larder_core::NodeId;
use larder_drive::Inode;
use larder_drive::fetch::ProcessLookup;
use std::time::Duration;

/// Up to this size, checking a file's chunks is cheaper than looking up the process.
const SMALL_FILE_BYTES: u64 = 1 << 20;
/// When a thumbnailer fails, Nemo opens the file itself within this time.
const FALLBACK_WINDOW: Duration = Duration::from_secs(10);

/// Why a process may not open a file.
pub(crate) enum Blocked {
    Program,
    /// The process wants a thumbnail of the file, which the server can provide instead.
    Thumbnailer {
        file: NodeId,
        is_tumbler: bool,
    },
}

impl View {
    /// Returns why `thread` may not open a file for reading, or `None` if it may.
    pub(crate) fn check_download(&self, ino: u64, thread: u32) -> Option<Blocked> {
        if !self.may_fetch() {
            return None;
        }
        let trashed = self.trashed(ino);
        let (drive, file) = match &trashed {
            Some(shown) => (&shown.drive, shown.item.node.clone()),
            None => (&self.drive, self.mount.inode_node(Inode(ino)).ok()?),
        };
        let is_local = || !matches!(drive.local_state(&file), Ok((_, ..100)));
        if file.size_bytes() <= SMALL_FILE_BYTES && is_local() {
            return None;
        }

        let process = OPENERS.process(thread)?;
        let now = self.drive.clock().monotonic();
        if process.name == "nemo"
            && let Some(deadline) = self.thumbnail_fallbacks.lock().remove(&file.id)
            && now < deadline
        {
            return Some(Blocked::Program);
        }

        if !drive.is_blocked(&process) || is_local() {
            return None;
        }
        if !process.is_thumbnailer {
            return Some(Blocked::Program);
        }
        Some(Blocked::Thumbnailer {
            file: file.id,
            is_tumbler: procfs::has_ancestor(process.pid, "tumblerd"),
        })
    }

    /// Returns true if `thread` is about to show a folder, and will never retry a thumbnail that
    /// has failed. That is PCManFM, which watches the folders that it shows, but not those that it
    /// copies or searches.
    pub(crate) fn needs_thumbnails_first(&self, ino: u64, thread: u32) -> bool {
        self.drive.is_remote()
            && PROCFS
                .process(thread)
                .is_some_and(|process| process.name == "pcmanfm")
            && procfs::is_watching(thread, ino)
    }

    /// Lets [`View::check_download`] recognize Nemo's own attempt at a thumbnail of `file`, which
    /// otherwise looks like a copy. Call this just before rejecting the thumbnailer `thread`.
    pub(crate) fn expect_thumbnail_fallback(&self, file: NodeId, thread: u32) {
        if !procfs::has_ancestor(thread, "nemo") {
            return;
        }

        let now = self.drive.clock().monotonic();
        let mut fallbacks = self.thumbnail_fallbacks.lock();
        fallbacks.retain(|_, deadline| now < *deadline);
        fallbacks.insert(file, now + FALLBACK_WINDOW);
    }
}
