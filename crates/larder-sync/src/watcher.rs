//! Watches local folders for changes, using inotify(7).
//!
//! Folders are watched individually, and only on request. This keeps the watcher out of file
//! systems mounted below them, which may be Larder's own mounts.

use larder_store::workers::WaitQueue;
use notify::event::ModifyKind;
use notify::{
    Config, ErrorKind, Event, EventKind, EventKindMask, RecommendedWatcher, RecursiveMode, Watcher,
};
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::ops::Bound;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The events to subscribe to: changes, and close after write. Without this mask, the kernel would
/// also report every file that a scan opens, which could overflow its queue.
const EVENTS: EventKindMask = EventKindMask::CORE.union(EventKindMask::ACCESS_CLOSE);
/// Changes are reported once there have been no more for this long, because saving a file produces
/// several events.
const DEBOUNCE: Duration = Duration::from_millis(200);
/// Maximum delay of a report while changes keep arriving.
const MAX_DELAY: Duration = Duration::from_secs(1);
/// Maximum number of changed folders tracked. Beyond this, all folders count as changed.
const MAX_FOLDERS: usize = 10_000;

/// The folders that have changed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ChangedFolders {
    /// Only these folders have changed.
    Some(BTreeSet<PathBuf>),
    /// Any folder may have changed, for example because events arrived faster than they were read.
    All,
}

impl ChangedFolders {
    /// Merges in another set of changed folders.
    pub(crate) fn extend(&mut self, others: Self) {
        match others {
            Self::All => *self = Self::All,
            Self::Some(others) => {
                if let Self::Some(folders) = self {
                    folders.extend(others);
                }
            }
        }
    }
}

/// Watches folders until it is dropped.
pub struct FolderWatcher {
    /// `None` if the user has reached the limit on watchers.
    watcher: Mutex<Option<RecommendedWatcher>>,
    /// True once a folder could not be watched.
    is_limited: Mutex<bool>,
    changes: Arc<FolderChanges>,
}

/// Changes that have not been reported yet. Several threads can wait for them.
#[derive(Default)]
pub struct FolderChanges {
    state: Mutex<WatchState>,
    changed: WaitQueue,
}

#[derive(Default)]
struct WatchState {
    folders: BTreeSet<PathBuf>,
    all_changed: bool,
    /// The times of the first and the last of these changes.
    times: Option<(Instant, Instant)>,
    /// The folders that are watched. A folder that is renamed has to be watched again under its new
    /// path.
    watched: BTreeSet<PathBuf>,
    is_stopped: bool,
}

impl FolderWatcher {
    /// Starts a watcher with no folders.
    pub(crate) fn start(changes: &Arc<FolderChanges>) -> Self {
        let watcher = Self {
            watcher: Mutex::default(),
            is_limited: Mutex::default(),
            changes: changes.clone(),
        };
        watcher.reset();
        watcher
    }

    /// Drops all watches. After a disk is mounted or unmounted, their paths refer to other folders.
    pub(crate) fn reset(&self) {
        let sink = self.changes.clone();
        let config = Config::default().with_event_kinds(EVENTS);
        let watcher = RecommendedWatcher::new(move |event| sink.handle_event(event), config);
        let watcher = watcher
            .inspect_err(|error| tracing::warn!(%error, "folders cannot be watched"))
            .ok();
        *self.is_limited.lock() = watcher.is_none();
        *self.watcher.lock() = watcher;
        self.changes.state.lock().watched.clear();
    }

    /// Starts watching `folder`, but not its subfolders. Returns true if a new watch was added, in
    /// which case earlier changes in and below the folder may have been missed.
    pub(crate) fn watch(&self, folder: &Path) -> bool {
        let is_new = self
            .changes
            .state
            .lock()
            .watched
            .insert(folder.to_path_buf());
        if !is_new {
            return false;
        }

        let mut watcher = self.watcher.lock();
        let Some(backend) = watcher.as_mut() else {
            return false;
        };
        let watched = backend.watch(folder, RecursiveMode::NonRecursive);
        drop(watcher);
        let Err(error) = watched else {
            return true;
        };

        self.changes.state.lock().watched.remove(folder);
        // A folder that was deleted or replaced by a file shows up as a change to its parent, and
        // so does a folder that becomes readable.
        let is_reported_by_parent = match &error.kind {
            ErrorKind::PathNotFound => true,
            ErrorKind::Io(e) => {
                matches!(
                    e.kind(),
                    std::io::ErrorKind::NotADirectory | std::io::ErrorKind::PermissionDenied
                )
            }
            _ => false,
        };
        if !is_reported_by_parent {
            let was_limited = std::mem::replace(&mut *self.is_limited.lock(), true);
            if !was_limited {
                tracing::warn!(%error, "folders cannot be watched");
            }
        }
        false
    }

    /// Returns true if some folders could not be watched, usually because of a system limit.
    pub(crate) fn is_limited(&self) -> bool {
        *self.is_limited.lock()
    }

    /// Returns the pending changes.
    pub fn changes(&self) -> &Arc<FolderChanges> {
        &self.changes
    }
}

impl Drop for FolderWatcher {
    fn drop(&mut self) {
        self.changes.stop();
    }
}

impl FolderChanges {
    /// Returns the changes that [`FolderChanges::wait`] has yet to return.
    pub(crate) fn pending(&self) -> ChangedFolders {
        let state = self.state.lock();
        if state.all_changed {
            ChangedFolders::All
        } else {
            ChangedFolders::Some(state.folders.clone())
        }
    }

    /// Returns true if [`FolderChanges::wait`] has changes to return.
    pub fn has_pending(&self) -> bool {
        self.state.lock().times.is_some()
    }

    fn handle_event(&self, event: notify::Result<Event>) {
        let mut state = self.state.lock();
        match event {
            Ok(event) if event.need_rescan() => {
                state.all_changed = true;
                state.watched.clear();
            }
            Ok(event) => {
                let keeps_names = matches!(
                    event.kind,
                    EventKind::Modify(ModifyKind::Data(_) | ModifyKind::Metadata(_))
                        | EventKind::Access(_)
                );
                let folders = event.paths.iter().filter_map(|path| path.parent());
                state.folders.extend(folders.map(Path::to_path_buf));
                if !keeps_names {
                    for path in &event.paths {
                        state.forget(path);
                    }
                }
            }
            Err(_) => state.all_changed = true,
        }

        state.all_changed |= state.folders.len() > MAX_FOLDERS;
        let now = Instant::now();
        let first = state.times.map_or(now, |(first, _)| first);
        state.times = Some((first, now));
        drop(state);
        self.changed.notify_all();
    }

    /// Marks `folder` as changed, so that it is compared again.
    pub fn mark_changed(&self, folder: &Path) {
        // An event marks the parent of its path, so make up an entry inside the folder.
        let paths = vec![folder.join("changed")];
        self.handle_event(Ok(Event {
            kind: EventKind::Any,
            paths,
            attrs: Default::default(),
        }));
    }

    /// Waits for folders to change and then go quiet. Returns `None` if nothing changes within
    /// `timeout`, or once watching has stopped.
    pub fn wait(&self, timeout: Duration) -> Option<ChangedFolders> {
        let deadline = Instant::now() + timeout;
        let mut state = self.state.lock();
        loop {
            let now = Instant::now();
            let due = state
                .times
                .map(|(first, last)| (last + DEBOUNCE).min(first + MAX_DELAY));
            if state.is_stopped || (due.is_none() && now >= deadline) {
                return None;
            }
            if due.is_some_and(|due| due <= now) {
                state.times = None;
                let folders = std::mem::take(&mut state.folders);
                let all_changed = std::mem::take(&mut state.all_changed);
                return Some(if all_changed {
                    ChangedFolders::All
                } else {
                    ChangedFolders::Some(folders)
                });
            }
            self.changed.wait_until(&mut state, due.unwrap_or(deadline));
        }
    }

    /// Sleeps for `pause`, waking early if watching stops.
    pub fn pause(&self, pause: Duration) {
        let mut state = self.state.lock();
        self.changed
            .wait_while_for(&mut state, |state| !state.is_stopped, pause);
    }

    /// Stops watching, so that current and future waits return immediately.
    pub fn stop(&self) {
        self.state.lock().is_stopped = true;
        self.changed.notify_all();
    }

    /// Returns true once watching has stopped.
    pub fn is_stopped(&self) -> bool {
        self.state.lock().is_stopped
    }
}

impl WatchState {
    /// Removes a folder and its descendants from the watched set. After a rename, their changes are
    /// no longer reported.
    fn forget(&mut self, folder: &Path) {
        let candidates = self
            .watched
            .range::<Path, _>((Bound::Included(folder), Bound::Unbounded));
        let gone: Vec<PathBuf> = candidates
            .take_while(|path| path.starts_with(folder))
            .cloned()
            .collect();
        for path in &gone {
            self.watched.remove(path);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Longer than any change takes to be reported.
    const TIMEOUT: Duration = Duration::from_secs(60);

    #[test]
    fn changed_folders_are_reported() {
        let dir = tempfile::tempdir().expect("the temporary folder is created");
        let inner = dir.path().join("inner");
        std::fs::create_dir(&inner).expect("the folder is created");
        let changes = Arc::new(FolderChanges::default());
        let watcher = FolderWatcher::start(&changes);
        watcher.watch(dir.path());
        std::fs::write(inner.join("unwatched"), "").expect("the file is written");
        std::fs::write(dir.path().join("watched"), "").expect("the file is written");
        let expected = ChangedFolders::Some(BTreeSet::from([dir.path().to_path_buf()]));
        assert_eq!(changes.wait(TIMEOUT), Some(expected));
    }

    #[test]
    fn a_renamed_folder_is_watched_again() {
        let dir = tempfile::tempdir().expect("the temporary folder is created");
        let [old, new] = ["old", "new"].map(|name| dir.path().join(name));
        std::fs::create_dir(&old).expect("the folder is created");
        let changes = Arc::new(FolderChanges::default());
        let watcher = FolderWatcher::start(&changes);
        [dir.path(), old.as_path()]
            .into_iter()
            .for_each(|folder| _ = watcher.watch(folder));
        for [from, to] in [[&old, &new], [&new, &old]] {
            std::fs::rename(from, to).expect("the folder is renamed");
            assert!(changes.wait(TIMEOUT).is_some());
            assert!(watcher.watch(to) && !watcher.watch(dir.path()));
            std::fs::write(to.join("file"), "").expect("the file is written");
            // On a busy machine, the rename may be reported in parts.
            let mut reported = std::iter::from_fn(|| changes.wait(TIMEOUT));
            let has_file =
                |changed| matches!(changed, ChangedFolders::Some(folders) if folders.contains(to));
            assert!(reported.any(has_file));
        }
    }

    #[test]
    fn folder_replaced_by_a_file_does_not_count_as_a_limit() {
        let dir = tempfile::tempdir().expect("the temporary folder is created");
        std::fs::write(dir.path().join("file"), "").expect("the file is written");
        let watcher = FolderWatcher::start(&Arc::default());
        assert!(!watcher.watch(&dir.path().join("file/folder")));
        assert!(!watcher.is_limited());
    }

    #[test]
    fn reading_a_file_is_not_a_change() {
        let dir = tempfile::tempdir().expect("the temporary folder is created");
        let [read, written] = ["read", "written"].map(|name| dir.path().join(name));
        [&read, &written]
            .into_iter()
            .for_each(|folder| std::fs::create_dir(folder).expect("it is created"));
        std::fs::write(read.join("file"), "content").expect("the file is written");
        let changes = Arc::new(FolderChanges::default());
        let watcher = FolderWatcher::start(&changes);
        assert!(watcher.watch(&read) && watcher.watch(&written));
        std::fs::read(read.join("file")).expect("the file is read");
        std::fs::write(written.join("file"), "content").expect("the file is written");
        assert_eq!(
            changes.wait(TIMEOUT),
            Some(ChangedFolders::Some(BTreeSet::from([written])))
        );
    }

    #[test]
    fn an_overflow_counts_as_a_change_of_all_folders() {
        let changes = FolderChanges::default();
        changes.handle_event(Err(notify::Error::generic("lost events")));
        assert_eq!(changes.wait(TIMEOUT), Some(ChangedFolders::All));
        changes.stop();
        assert_eq!(changes.wait(TIMEOUT), None);
    }
}
