//! The on-disk thumbnail cache, with one file per thumbnail. A full or failing disk only costs
//! time, because thumbnails can be regenerated.

use parking_lot::Mutex;
use rustix::fs::{Timespec, Timestamps, UTIME_NOW, UTIME_OMIT, futimens};
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::SystemTime;

/// The maximum size of the cache in bytes. It holds about 100,000 gallery thumbnails.
const MAX_CACHE_BYTES: u64 = 2 << 30;
/// The percentage of the limit that eviction shrinks the cache to.
const EVICTION_TARGET_PERCENT: u64 = 80;

pub(crate) struct ThumbnailCache {
    folder: PathBuf,
    max_bytes: u64,
    /// The total size of all files, or `None` until it has been computed.
    bytes: Mutex<Option<u64>>,
    /// A counter for naming temporary files.
    next_temp_id: AtomicU64,
}

/// A stored thumbnail.
struct CacheEntry {
    path: PathBuf,
    last_used: SystemTime,
    bytes: u64,
}

impl ThumbnailCache {
    pub(crate) fn new(folder: PathBuf) -> Self {
        Self {
            folder,
            max_bytes: MAX_CACHE_BYTES,
            bytes: Mutex::new(None),
            next_temp_id: AtomicU64::new(0),
        }
    }

    /// Reads a cached file and marks it as recently used. Returns `None` on a cache miss.
    pub(crate) fn read(&self, name: &str) -> Option<Vec<u8>> {
        let mut file = File::open(self.path(name)).ok()?;
        let mut bytes = Vec::new();
        file.read_to_end(&mut bytes).ok()?;
        let time = |tv_nsec| Timespec { tv_sec: 0, tv_nsec };
        // If this fails, the file is merely evicted sooner.
        let _ = futimens(
            &file,
            &Timestamps {
                last_access: time(UTIME_OMIT),
                last_modification: time(UTIME_NOW),
            },
        );
        Some(bytes)
    }

    /// Stores a file, and evicts others if the cache is over its limit.
    pub(crate) fn write(&self, name: &str, bytes: &[u8]) {
        if let Err(error) = self.try_write(name, bytes) {
            tracing::warn!(%error, "thumbnail not stored");
        }
    }

    fn try_write(&self, name: &str, bytes: &[u8]) -> io::Result<()> {
        let path = self.path(name);
        fs::create_dir_all(path.parent().unwrap_or(&self.folder))?;
        let temp_path = self.folder.join(format!(
            "begun-{}",
            self.next_temp_id.fetch_add(1, Ordering::Relaxed)
        ));
        File::create(&temp_path)?.write_all(bytes)?;
        fs::rename(&temp_path, path)?;

        let mut total = self.bytes.lock();
        let mut size = match *total {
            Some(size) => size + bytes.len() as u64,
            None => self.list_entries()?.iter().map(|entry| entry.bytes).sum(),
        };
        if size > self.max_bytes {
            size = self.evict_oldest()?;
        }
        *total = Some(size);
        Ok(())
    }

    /// Deletes the files whose name `is_kept` rejects.
    pub(crate) fn retain(&self, is_kept: &dyn Fn(&str) -> bool) -> io::Result<()> {
        for entry in self.list_entries()? {
            if !is_kept(&entry.path.file_name().unwrap_or_default().to_string_lossy()) {
                fs::remove_file(entry.path)?;
            }
        }
        Ok(())
    }

    /// Evicts the least recently used files. Returns the total size of the remaining files.
    fn evict_oldest(&self) -> io::Result<u64> {
        let mut entries = self.list_entries()?;
        entries.sort_unstable_by_key(|entry| entry.last_used);
        let mut remaining: u64 = entries.iter().map(|entry| entry.bytes).sum();
        for oldest in entries {
            if remaining <= self.max_bytes / 100 * EVICTION_TARGET_PERCENT {
                break;
            }
            fs::remove_file(oldest.path)?;
            remaining -= oldest.bytes;
        }
        Ok(remaining)
    }

    fn list_entries(&self) -> io::Result<Vec<CacheEntry>> {
        let mut entries = Vec::new();
        for folder in fs::read_dir(&self.folder)? {
            let folder = folder?.path();
            if !folder.is_dir() {
                continue;
            }
            for file in fs::read_dir(folder)? {
                let file = file?;
                let metadata = file.metadata()?;
                entries.push(CacheEntry {
                    path: file.path(),
                    last_used: metadata.modified()?,
                    bytes: metadata.len(),
                });
            }
        }
        Ok(entries)
    }

    /// Returns the path of a cached file. Files are spread over 256 subfolders to keep each folder
    /// small. A name starts with a hexadecimal digest, whose first two digits select the subfolder.
    fn path(&self, name: &str) -> PathBuf {
        self.folder.join(Path::new(&name[..2])).join(name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn evicts_least_recently_used_first() {
        let folder = tempfile::tempdir().expect("the temporary folder is created");
        let cache = ThumbnailCache {
            max_bytes: 1000,
            ..ThumbnailCache::new(folder.path().join("thumbnails"))
        };
        let set_age = |name: &str, hours: u64| {
            let file = File::options()
                .write(true)
                .open(cache.path(name))
                .expect("it is stored");
            // Far in the past, so that any later use is newer.
            let time = SystemTime::UNIX_EPOCH + Duration::from_secs(3600 * (100 - hours));
            file.set_modified(time).expect("the time is set");
        };
        for (name, hours) in [("aa-1", 3), ("bb-1", 2), ("cc-1", 1)] {
            cache.write(name, &[7; 300]);
            set_age(name, hours);
        }
        assert_eq!(
            cache.read("aa-1"),
            Some(vec![7; 300]),
            "reading makes it the most recently used"
        );
        cache.write("dd-1", &[7; 300]);
        let remaining = ["aa-1", "bb-1", "cc-1", "dd-1"].map(|name| cache.read(name).is_some());
        assert_eq!(remaining, [true, false, false, true]);
    }
}
