//! The stored thumbnails: a file for each, below a folder. A disk that is full or fails only costs time, as
//! each can be made again.

use parking_lot::Mutex;
use rustix::fs::{Timespec, Timestamps, UTIME_NOW, UTIME_OMIT, futimens};
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::SystemTime;

/// The most bytes of all thumbnails: some 100,000 of the wall.
const SHELF_MAX_BYTES: u64 = 2 << 30;
/// The share that stays when the limit is exceeded, in percent.
const KEPT_PERCENT: u64 = 80;

pub(crate) struct Shelf {
    folder: PathBuf,
    max_bytes: u64,
    /// The bytes of all files; `None` until they were counted.
    bytes: Mutex<Option<u64>>,
    /// Numbers the files that are being written.
    next: AtomicU64,
}

/// A stored thumbnail.
struct Stored {
    path: PathBuf,
    used: SystemTime,
    bytes: u64,
}

impl Shelf {
    pub(crate) fn new(folder: PathBuf) -> Self {
        Self { folder, max_bytes: SHELF_MAX_BYTES, bytes: Mutex::new(None), next: AtomicU64::new(0) }
    }

    /// Returns a file, and notes that it was used. Returns `None` if there is none.
    pub(crate) fn read(&self, name: &str) -> Option<Vec<u8>> {
        let mut file = File::open(self.path(name)).ok()?;
        let mut bytes = Vec::new();
        file.read_to_end(&mut bytes).ok()?;
        let time = |tv_nsec| Timespec { tv_sec: 0, tv_nsec };
        // If this fails, the file is dropped earlier.
        let _ = futimens(
            &file,
            &Timestamps { last_access: time(UTIME_OMIT), last_modification: time(UTIME_NOW) },
        );
        Some(bytes)
    }

    /// Stores a file, and drops others if there are too many.
    pub(crate) fn write(&self, name: &str, bytes: &[u8]) {
        if let Err(error) = self.try_write(name, bytes) {
            tracing::warn!(%error, "thumbnail not stored");
        }
    }

    fn try_write(&self, name: &str, bytes: &[u8]) -> io::Result<()> {
        let path = self.path(name);
        fs::create_dir_all(path.parent().unwrap_or(&self.folder))?;
        let begun = self.folder.join(format!("begun-{}", self.next.fetch_add(1, Ordering::Relaxed)));
        File::create(&begun)?.write_all(bytes)?;
        fs::rename(&begun, path)?;
        let mut total = self.bytes.lock();
        let known = match *total {
            Some(known) => known + bytes.len() as u64,
            None => self.stored()?.iter().map(|stored| stored.bytes).sum(),
        };
        *total = Some(if known > self.max_bytes { self.drop_oldest()? } else { known });
        Ok(())
    }

    /// Drops those that were not used for longest. Returns the bytes of the others.
    fn drop_oldest(&self) -> io::Result<u64> {
        let mut all = self.stored()?;
        all.sort_unstable_by_key(|stored| stored.used);
        let mut left: u64 = all.iter().map(|stored| stored.bytes).sum();
        for oldest in all {
            if left <= self.max_bytes / 100 * KEPT_PERCENT {
                break;
            }
            fs::remove_file(oldest.path)?;
            left -= oldest.bytes;
        }
        Ok(left)
    }

    fn stored(&self) -> io::Result<Vec<Stored>> {
        let mut all = Vec::new();
        for folder in fs::read_dir(&self.folder)? {
            let folder = folder?.path();
            if !folder.is_dir() {
                continue;
            }
            for file in fs::read_dir(folder)? {
                let file = file?;
                let about = file.metadata()?;
                all.push(Stored { path: file.path(), used: about.modified()?, bytes: about.len() });
            }
        }
        Ok(all)
    }

    /// Returns the path of a file: 256 folders share them, so that none is long.
    fn path(&self, name: &str) -> PathBuf {
        self.folder.join(Path::new(&name[..2])).join(name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn what_was_not_used_for_longest_is_dropped_first() {
        let folder = tempfile::tempdir().expect("there is a folder for tests");
        let shelf = Shelf { max_bytes: 1000, ..Shelf::new(folder.path().join("thumbnails")) };
        let age = |name: &str, hours: u64| {
            let file = File::options().write(true).open(shelf.path(name)).expect("it is stored");
            // Long ago: what is used from here on is newer.
            let time = SystemTime::UNIX_EPOCH + Duration::from_secs(3600 * (100 - hours));
            file.set_modified(time).expect("the time is set");
        };
        for (name, hours) in [("aa-1", 3), ("bb-1", 2), ("cc-1", 1)] {
            shelf.write(name, &[7; 300]);
            age(name, hours);
        }
        assert_eq!(shelf.read("aa-1"), Some(vec![7; 300]), "it is the newest from here on");
        shelf.write("dd-1", &[7; 300]);
        let left = ["aa-1", "bb-1", "cc-1", "dd-1"].map(|name| shelf.read(name).is_some());
        assert_eq!(left, [true, false, false, true]);
    }
}
