//! Tracks files that a mount has open for writing or has locked with flock(2). Other frontends must
//! not modify them.

use larder_core::{NodeId, RefCounts};
use parking_lot::{Condvar, Mutex, RwLock};
use std::sync::Arc;
use std::time::Duration;

/// How long a writer waits for another mount to release a file. The kernel sends `FUSE_RELEASE` in
/// the background, so a file is still open in its mount for a moment after close(2) has returned.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(1);

type LockProbe = Box<dyn Fn(NodeId) -> bool + Send + Sync>;
/// Returns whether a mount has a file open for writing, or `None` once that mount is gone.
type WriterProbe = Box<dyn Fn(NodeId) -> Option<bool> + Send + Sync>;

/// The files in use, as the mounts report them.
#[derive(Default)]
pub struct FilesInUse {
    writers: Arc<Marks>,
    unpublished: Arc<Marks>,
    lock_probes: RwLock<Vec<LockProbe>>,
    /// The mounts, by number.
    mounts: RwLock<Vec<(u64, WriterProbe)>>,
}

/// Marks a file as open for writing, or as having unpublished changes, until it is dropped.
pub struct WriteGuard {
    node: NodeId,
    marks: Arc<Marks>,
}

/// The files that have a [`WriteGuard`].
#[derive(Default)]
struct Marks {
    files: Mutex<RefCounts<NodeId>>,
    removed: Condvar,
    on_removed: RwLock<Option<Box<dyn Fn() + Send + Sync>>>,
}

impl Marks {
    fn add(self: &Arc<Self>, node: NodeId) -> WriteGuard {
        self.files.lock().add(node);
        WriteGuard {
            node,
            marks: self.clone(),
        }
    }
}

impl FilesInUse {
    /// Marks `node` as open for writing.
    pub fn mark_writing(&self, node: NodeId) -> WriteGuard {
        self.writers.add(node)
    }

    /// Marks `node` as having changes that only its mount can see.
    pub(crate) fn mark_unpublished(&self, node: NodeId) -> WriteGuard {
        self.unpublished.add(node)
    }

    /// Returns the files with unpublished changes, including deleted files.
    pub(crate) fn unpublished(&self) -> Vec<NodeId> {
        self.unpublished.files.lock().keys().copied().collect()
    }

    /// Registers a callback that reports whether a process holds a lock on a file. It runs before
    /// another frontend modifies the file, and must not call into the drive.
    pub fn add_probe(&self, probe: impl Fn(NodeId) -> bool + Send + Sync + 'static) {
        self.lock_probes.write().push(Box::new(probe));
    }

    /// Sets the callback that runs when a file stops being open for writing. It must not call into
    /// the drive.
    pub fn set_close_listener(&self, listener: impl Fn() + Send + Sync + 'static) {
        *self.writers.on_removed.write() = Some(Box::new(listener));
    }

    /// Registers the mount with this number. `has_writer` returns `None` once the mount is gone.
    pub(crate) fn add_mount(
        &self,
        mount: u64,
        has_writer: impl Fn(NodeId) -> Option<bool> + Send + Sync + 'static,
    ) {
        let mut mounts = self.mounts.write();
        mounts.retain(|(_, probe)| probe(NodeId::ROOT).is_some());
        mounts.push((mount, Box::new(has_writer)));
    }

    /// Returns true if a mount other than `mount` has `node` open for writing.
    pub(crate) fn is_written_elsewhere(&self, node: NodeId, mount: u64) -> bool {
        let mounts = self.mounts.read();
        mounts
            .iter()
            .any(|(number, has_writer)| *number != mount && has_writer(node) == Some(true))
    }

    /// Waits up to [`RELEASE_TIMEOUT`] if a mount other than `mount` has `node` open for writing.
    pub(crate) fn wait_for_other_mounts(&self, node: NodeId, mount: u64) {
        if !self.is_written_elsewhere(node, mount) {
            return;
        }
        let Marks { files, removed, .. } = &*self.writers;
        removed.wait_while_for(
            &mut files.lock(),
            |files| files.contains(&node),
            RELEASE_TIMEOUT,
        );
    }

    /// Returns true if a file that `is_wanted` is open for writing, and is not closed within a
    /// second.
    pub fn has_lasting_writer(&self, is_wanted: impl Fn(NodeId) -> bool) -> bool {
        let mut wanted = self.writers();
        wanted.retain(|file| is_wanted(*file));

        let Marks { files, removed, .. } = &*self.writers;
        let is_open = |files: &mut RefCounts<NodeId>| wanted.iter().any(|id| files.contains(id));
        removed
            .wait_while_for(&mut files.lock(), is_open, RELEASE_TIMEOUT)
            .timed_out()
    }

    /// Returns true if no mount exists and no file is open for writing, in which case no file can
    /// be busy.
    pub fn is_empty(&self) -> bool {
        self.writers.files.lock().is_empty() && self.lock_probes.read().is_empty()
    }

    /// Returns the files that are open for writing.
    pub fn writers(&self) -> Vec<NodeId> {
        self.writers.files.lock().keys().copied().collect()
    }

    /// Returns true if a mount has the file open for writing or locked.
    pub fn is_busy(&self, node: NodeId) -> bool {
        self.writers.files.lock().contains(&node)
            || self.lock_probes.read().iter().any(|probe| probe(node))
    }
}

impl Drop for WriteGuard {
    fn drop(&mut self) {
        let mut files = self.marks.files.lock();
        files.remove(&self.node);
        let was_last = !files.contains(&self.node);
        drop(files);

        self.marks.removed.notify_all();
        if was_last && let Some(notify) = &*self.marks.on_removed.read() {
            notify();
        }
    }
}
