//! Decides when a watched folder is scanned, and whether the reported changes are enough.

use super::identity::FolderId;
use crate::watcher::{ChangedFolders, FolderWatcher};
use std::collections::BTreeSet;
use std::path::Path;
use std::time::{Duration, Instant};

/// The longest single wait, which keeps its deadline from overflowing.
const MAX_WAIT: Duration = Duration::from_secs(24 * 3600);
/// Magic numbers of the file systems that can change without this kernel's knowledge: NFS, CIFS,
/// SMB2, FUSE, 9P and Ceph. See statfs(2).
const REMOTE_FILE_SYSTEMS: [u32; 6] = [
    0x6969,
    0xff53_4d42,
    0xfe53_4d42,
    0x6573_5546,
    0x0102_1997,
    0x00c3_6400,
];

/// How often to look for changes that the watcher misses. Use [`Duration::MAX`] for never.
#[derive(Clone, Copy, Debug)]
pub struct ScanIntervals {
    /// The time between full scans of a local disk.
    pub local: Duration,
    /// The time between full scans of a network or FUSE file system.
    pub remote: Duration,
    /// The time between full scans if some folders cannot be watched.
    pub unwatched: Duration,
    /// The time between checks for a newly mounted disk, which inotify does not report. The kernel
    /// serves the check from its cache. Every scan begins with this check too.
    pub mount_check: Duration,
}

/// Why [`ScanSchedule::wait`] has returned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wakeup {
    /// The watcher has reported changes.
    Changes,
    /// A full scan is due.
    FullScan,
    /// The timeout has passed, or watching has stopped.
    Timeout,
}

/// The state of a loop that alternates between [`ScanSchedule::scan`] and [`ScanSchedule::wait`].
pub struct ScanSchedule<'a> {
    watcher: &'a FolderWatcher,
    dir: &'a Path,
    intervals: ScanIntervals,
    /// The folder to which the watches belong, unless it could not be opened.
    folder_id: Option<FolderId>,
    is_remote: bool,
    /// What the next scan has to cover.
    changed: ChangedFolders,
    last_full_scan: Instant,
}

impl<'a> ScanSchedule<'a> {
    /// Creates a schedule for `dir` that begins with a full scan.
    pub fn new(watcher: &'a FolderWatcher, dir: &'a Path, intervals: ScanIntervals) -> Self {
        Self {
            watcher,
            dir,
            intervals,
            folder_id: FolderId::at(dir),
            is_remote: false,
            changed: ChangedFolders::All,
            last_full_scan: Instant::now(),
        }
    }

    /// Makes the next scan cover all folders.
    pub fn request_full_scan(&mut self) {
        self.changed = ChangedFolders::All;
    }

    /// Calls `scan` with the folders that may have changed since the last call.
    pub fn scan<T>(&mut self, scan: impl FnOnce(ChangedFolders) -> T) -> T {
        let folder_id = FolderId::at(self.dir);
        let is_replaced = folder_id != self.folder_id;
        if is_replaced {
            self.folder_id = folder_id;
            self.watcher.reset();
        }
        // A disk that was unmounted and mounted again has the same id, but has lost its watches.
        let is_newly_watched = self.watcher.watch(self.dir);
        if is_replaced || is_newly_watched || self.until_full_scan().is_zero() {
            self.request_full_scan();
        }

        let changed = std::mem::replace(&mut self.changed, ChangedFolders::Some(BTreeSet::new()));
        if changed != ChangedFolders::All {
            return scan(changed);
        }

        self.is_remote = rustix::fs::statfs(self.dir)
            .is_ok_and(|disk| REMOTE_FILE_SYSTEMS.contains(&(disk.f_type as u32)));
        let outcome = scan(changed);
        self.last_full_scan = Instant::now();
        outcome
    }

    /// Waits until there is a reason to scan, for at most `timeout`.
    pub fn wait(&mut self, timeout: Duration) -> Wakeup {
        let changes = self.watcher.changes();
        let started = Instant::now();
        loop {
            let pause = timeout
                .saturating_sub(started.elapsed())
                .min(self.until_full_scan())
                .min(self.intervals.mount_check)
                .min(MAX_WAIT);
            if let Some(changed) = changes.wait(pause) {
                self.changed.extend(changed);
                return Wakeup::Changes;
            }

            if changes.is_stopped() || started.elapsed() >= timeout {
                return Wakeup::Timeout;
            }
            if self.until_full_scan().is_zero() || FolderId::at(self.dir) != self.folder_id {
                return Wakeup::FullScan;
            }
        }
    }

    fn until_full_scan(&self) -> Duration {
        let interval = if self.watcher.is_limited() {
            self.intervals.unwatched
        } else if self.is_remote {
            self.intervals.remote
        } else {
            self.intervals.local
        };
        interval.saturating_sub(self.last_full_scan.elapsed())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    const INTERVAL: Duration = Duration::from_secs(60);
    const INTERVALS: ScanIntervals = ScanIntervals {
        local: INTERVAL,
        remote: INTERVAL,
        unwatched: INTERVAL,
        mount_check: Duration::MAX,
    };

    fn is_full(changed: ChangedFolders) -> bool {
        changed == ChangedFolders::All
    }

    #[test]
    fn partial_scans_do_not_postpone_the_full_scan() -> std::io::Result<()> {
        let dir = tempfile::tempdir()?;
        let watcher = FolderWatcher::start(&Default::default());
        let mut schedule = ScanSchedule::new(&watcher, dir.path(), INTERVALS);

        for expected in [true, false, true, false] {
            assert_eq!(schedule.scan(is_full), expected);
            schedule.last_full_scan -= INTERVAL / 2;
        }
        assert_eq!(schedule.wait(Duration::MAX), Wakeup::FullScan);
        Ok(())
    }

    #[test]
    fn replaced_folder_is_scanned_whole_and_watched_again() -> std::io::Result<()> {
        let temp = tempfile::tempdir()?;
        let dir = temp.path().join("disk/photos");
        fs::create_dir_all(&dir)?;
        let watcher = FolderWatcher::start(&Default::default());
        let mut schedule = ScanSchedule::new(&watcher, &dir, INTERVALS);
        assert!(schedule.scan(is_full));

        // Like a mount, the rename of an ancestor causes no event.
        fs::rename(temp.path().join("disk"), temp.path().join("old"))?;
        assert!(schedule.scan(is_full));
        fs::create_dir_all(&dir)?;
        assert!(schedule.scan(is_full));

        fs::write(dir.join("new"), "")?;
        assert_eq!(schedule.wait(INTERVAL), Wakeup::Changes);
        assert!(!schedule.scan(is_full));
        Ok(())
    }
}
