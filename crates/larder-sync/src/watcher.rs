//! Reports which local folders have changed. Source: inotify(7).
//!
//! Each folder is watched by itself, and only when the caller says so. So nothing is watched in a mount that
//! lies below, which may be one of Larder.

use notify::event::ModifyKind;
use notify::{
    Config, ErrorKind, Event, EventKind, EventKindMask, RecommendedWatcher, RecursiveMode, Watcher,
};
use parking_lot::{Condvar, Mutex};
use std::collections::BTreeSet;
use std::ops::Bound;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// What the kernel reports: changes, and the end of writing. Otherwise, it would also report each file that a
/// comparison opens, and many of these reports would overflow its queue.
const EVENTS: EventKindMask = EventKindMask::CORE.union(EventKindMask::ACCESS_CLOSE);
/// The time without changes after which those of a folder are reported. A program that saves a file makes
/// several.
const QUIET: Duration = Duration::from_millis(200);
/// The longest delay of a report while changes continue.
const DELAY_MAX: Duration = Duration::from_secs(1);
/// The most changed folders that are remembered. Beyond it, all count as changed.
const FOLDERS_MAX: usize = 10_000;

/// The folders that have changed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ChangedFolders {
    /// These, and no others.
    Some(BTreeSet<PathBuf>),
    /// Perhaps any: changes came faster than they were read.
    All,
}

impl ChangedFolders {
    /// Adds other folders.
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
    /// `None` if the user has too many watchers.
    watcher: Mutex<Option<RecommendedWatcher>>,
    /// True once a folder could not be watched.
    is_limited: Mutex<bool>,
    changes: Arc<FolderChanges>,
}

/// Changes that were not reported yet. Several threads can wait for them.
#[derive(Default)]
pub struct FolderChanges {
    state: Mutex<WatchState>,
    changed: Condvar,
}

#[derive(Default)]
struct WatchState {
    folders: BTreeSet<PathBuf>,
    is_all: bool,
    /// The times of the first and the last of these changes.
    times: Option<(Instant, Instant)>,
    /// The folders that are watched. A renamed one has to be watched again.
    watched: BTreeSet<PathBuf>,
    has_ended: bool,
}

impl FolderWatcher {
    /// Starts without any folder.
    pub(crate) fn start(changes: &Arc<FolderChanges>) -> Self {
        let noted = changes.clone();
        let config = Config::default().with_event_kinds(EVENTS);
        let watcher = RecommendedWatcher::new(move |event| noted.take(event), config);
        let watcher = watcher.inspect_err(|error| tracing::warn!(%error, "folders cannot be watched")).ok();
        let is_limited = Mutex::new(watcher.is_none());
        Self { watcher: Mutex::new(watcher), is_limited, changes: changes.clone() }
    }

    /// Watches `folder`, but not the folders in it. Changes from now on are reported. Returns true if it was
    /// not watched before: earlier changes in it and below may be unknown.
    pub(crate) fn watch(&self, folder: &Path) -> bool {
        if !self.changes.state.lock().watched.insert(folder.to_path_buf()) {
            return false;
        }
        let mut watcher = self.watcher.lock();
        let watched = watcher.as_mut().map(|watcher| watcher.watch(folder, RecursiveMode::NonRecursive));
        drop(watcher);
        let error = match watched {
            Some(Ok(())) => return true,
            None => return false,
            Some(Err(error)) => error,
        };
        self.changes.state.lock().watched.remove(folder);
        // A folder that has gone, or is a file by now, is a change of the one above it.
        let is_gone = match &error.kind {
            ErrorKind::PathNotFound => true,
            ErrorKind::Io(e) => e.kind() == std::io::ErrorKind::NotADirectory,
            _ => false,
        };
        if !is_gone && !std::mem::replace(&mut *self.is_limited.lock(), true) {
            tracing::warn!(%error, "folders cannot be watched");
        }
        false
    }

    /// Returns true if some folders are not watched. Usually, that is because of a limit of the system.
    pub fn is_limited(&self) -> bool {
        *self.is_limited.lock()
    }

    /// Returns the changes.
    pub fn changes(&self) -> &Arc<FolderChanges> {
        &self.changes
    }
}

impl Drop for FolderWatcher {
    fn drop(&mut self) {
        self.changes.end();
    }
}

impl FolderChanges {
    fn take(&self, event: notify::Result<Event>) {
        let mut state = self.state.lock();
        match event {
            Ok(event) if event.need_rescan() => {
                state.is_all = true;
                state.watched.clear();
            }
            Ok(event) => {
                let folders = event.paths.iter().filter_map(|path| path.parent());
                state.folders.extend(folders.map(Path::to_path_buf));
                let is_data = matches!(
                    event.kind,
                    EventKind::Modify(ModifyKind::Data(_) | ModifyKind::Metadata(_)) | EventKind::Access(_)
                );
                if !is_data {
                    event.paths.iter().for_each(|path| state.forget(path));
                }
            }
            Err(_) => state.is_all = true,
        }
        state.is_all |= state.folders.len() > FOLDERS_MAX;
        let now = Instant::now();
        state.times = Some((state.times.map_or(now, |(first, _)| first), now));
        drop(state);
        self.changed.notify_all();
    }

    /// Notes that `folder` has to be compared again.
    pub fn note(&self, folder: &Path) {
        let paths = vec![folder.join("changed")];
        self.take(Ok(Event { kind: EventKind::Any, paths, attrs: Default::default() }));
    }

    /// Waits until folders have changed and are quiet, at most for `limit`. Returns `None` after that time,
    /// and once this has ended.
    pub fn wait(&self, limit: Duration) -> Option<ChangedFolders> {
        let deadline = Instant::now() + limit;
        let mut state = self.state.lock();
        loop {
            let now = Instant::now();
            let due = state.times.map(|(first, last)| (last + QUIET).min(first + DELAY_MAX));
            if state.has_ended || (due.is_none() && now >= deadline) {
                return None;
            }
            if due.is_some_and(|due| due <= now) {
                state.times = None;
                let folders = std::mem::take(&mut state.folders);
                let is_all = std::mem::take(&mut state.is_all);
                return Some(if is_all { ChangedFolders::All } else { ChangedFolders::Some(folders) });
            }
            self.changed.wait_until(&mut state, due.unwrap_or(deadline));
        }
    }

    /// Waits for `pause`, or until this has ended.
    pub fn pause(&self, pause: Duration) {
        let mut state = self.state.lock();
        self.changed.wait_while_for(&mut state, |state| !state.has_ended, pause);
    }

    /// Ends the present wait and all later ones.
    pub(crate) fn end(&self) {
        self.state.lock().has_ended = true;
        self.changed.notify_all();
    }

    /// Returns true once this has ended.
    pub fn has_ended(&self) -> bool {
        self.state.lock().has_ended
    }
}

impl WatchState {
    /// Removes a folder and those below it from the watched ones. After a rename, their changes are no longer
    /// reported.
    fn forget(&mut self, folder: &Path) {
        let behind = self.watched.range::<Path, _>((Bound::Included(folder), Bound::Unbounded));
        let gone: Vec<PathBuf> = behind.take_while(|path| path.starts_with(folder)).cloned().collect();
        gone.iter().for_each(|path| _ = self.watched.remove(path));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Longer than any change takes to be reported.
    const PATIENCE: Duration = Duration::from_secs(60);

    #[test]
    fn changed_folders_are_reported() {
        let place = tempfile::tempdir().expect("the temporary folder is created");
        let inner = place.path().join("inner");
        std::fs::create_dir(&inner).expect("the folder is created");
        let changes = Arc::new(FolderChanges::default());
        let watcher = FolderWatcher::start(&changes);
        watcher.watch(place.path());
        std::fs::write(inner.join("unwatched"), "").expect("the file is written");
        std::fs::write(place.path().join("watched"), "").expect("the file is written");
        let expected = ChangedFolders::Some(BTreeSet::from([place.path().to_path_buf()]));
        assert_eq!(changes.wait(PATIENCE), Some(expected));
    }

    #[test]
    fn a_renamed_folder_is_watched_again() {
        let place = tempfile::tempdir().expect("the temporary folder is created");
        let [old, new] = ["old", "new"].map(|name| place.path().join(name));
        std::fs::create_dir(&old).expect("the folder is created");
        let changes = Arc::new(FolderChanges::default());
        let watcher = FolderWatcher::start(&changes);
        [place.path(), old.as_path()].into_iter().for_each(|folder| _ = watcher.watch(folder));
        for [from, to] in [[&old, &new], [&new, &old]] {
            std::fs::rename(from, to).expect("the folder is renamed");
            assert!(changes.wait(PATIENCE).is_some());
            assert!(watcher.watch(to) && !watcher.watch(place.path()));
            std::fs::write(to.join("file"), "").expect("the file is written");
            // On a busy machine, the rename may be reported in parts.
            let mut reported = std::iter::from_fn(|| changes.wait(PATIENCE));
            let has_file = |changed| matches!(changed, ChangedFolders::Some(folders) if folders.contains(to));
            assert!(reported.any(has_file));
        }
    }

    #[test]
    fn a_folder_that_became_a_file_limits_nothing() {
        let place = tempfile::tempdir().expect("the temporary folder is created");
        std::fs::write(place.path().join("file"), "").expect("the file is written");
        let watcher = FolderWatcher::start(&Arc::default());
        assert!(!watcher.watch(&place.path().join("file/folder")));
        assert!(!watcher.is_limited());
    }

    #[test]
    fn a_file_that_is_read_has_not_changed() {
        let place = tempfile::tempdir().expect("the temporary folder is created");
        let [read, written] = ["read", "written"].map(|name| place.path().join(name));
        [&read, &written].into_iter().for_each(|folder| std::fs::create_dir(folder).expect("it is created"));
        std::fs::write(read.join("file"), "content").expect("the file is written");
        let changes = Arc::new(FolderChanges::default());
        let watcher = FolderWatcher::start(&changes);
        assert!(watcher.watch(&read) && watcher.watch(&written));
        std::fs::read(read.join("file")).expect("the file is read");
        std::fs::write(written.join("file"), "content").expect("the file is written");
        assert_eq!(changes.wait(PATIENCE), Some(ChangedFolders::Some(BTreeSet::from([written]))));
    }

    #[test]
    fn an_overflow_counts_as_a_change_of_all_folders() {
        let changes = FolderChanges::default();
        changes.take(Err(notify::Error::generic("lost events")));
        assert_eq!(changes.wait(PATIENCE), Some(ChangedFolders::All));
        changes.end();
        assert_eq!(changes.wait(PATIENCE), None);
    }
}
