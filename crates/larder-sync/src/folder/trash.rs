//! Decides what stays in the trash of a synchronised folder. Its size is counted seldom, because it may have
//! many files.
//!
//! The trash may have the only copy of a file, so a wrong clock must not empty it. It ages by
//! [known time](larder_policy::known_time), as history does. But no user confirms a clock for the trash. So a
//! clock that is too far ahead counts once as the longest leap, and is then followed as a clock of its own.
//!
//! See `docs/decisions/0061-history-expires-by-uptime.md`.

use super::entry::LocalEntry;
use super::root::{PARTS, Root, TRASH};
use larder_core::{DAY_NS, Result, Timestamp};
use larder_drive::Clock;
use larder_policy::known_time::{KnownTime, leap_max_ns};
use larder_store::log::Disk;
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

/// Retention of items in the trash.
const KEPT_NS: i64 = 30 * DAY_NS;
/// Maximum number of remembered clocks. Most machines have one, and those that lose their time two.
const CLOCKS_MAX: usize = 8;
/// Maximum size of the trash. Items that the present run has put there stay in any case.
const MAX_BYTES: u64 = 10 << 30;
/// The file with the [`Ages`] in the folder of a pair.
const FILE: &str = "trash";

/// The state of the trash in this process.
#[derive(Default)]
pub(super) struct Trash {
    /// Its size when it was counted, with items that were added since; `None` if it was not counted yet.
    bytes: Option<u64>,
    /// The uptime when it was cleaned last.
    cleaned_ns: Option<i64>,
}

impl Trash {
    /// Removes expired items from the trash, once a day. If the run of `root` has put something there and the
    /// trash may be too large, it also removes the oldest. `data` is the folder of the pair.
    pub(super) fn clean(&mut self, root: &Root, data: &Path, clock: &Clock) {
        let added_bytes = root.trashed_bytes();
        self.bytes = self.bytes.map(|bytes| bytes + added_bytes);
        let uptime_ns = clock.uptime_ns();
        let is_recent = self.cleaned_ns.is_some_and(|at_ns| uptime_ns - at_ns < DAY_NS);
        let is_small = added_bytes == 0 || self.bytes.is_some_and(|bytes| bytes <= MAX_BYTES);
        if is_recent && is_small {
            return;
        }
        self.cleaned_ns = Some(uptime_ns);
        let mut ages = Ages::load(data);
        ages.grow(clock);
        let runs = remove_expired(root, &mut ages);
        if let Err(error) = ages.save(data) {
            // The next cleaning counts from the last saved record, so no time is lost.
            tracing::debug!(%error, "cannot record the age of the trash");
        }
        if added_bytes > 0 {
            self.bytes = Some(remove_oldest(root, runs));
        }
    }
}

/// The age of the trash when it was cleaned last.
#[derive(Default, Serialize, Deserialize)]
struct Ages {
    /// What the clock would show now if it had not been set since an earlier cleaning, the latest first. Each
    /// differs from the others by more than the longest leap.
    clocks: Vec<Timestamp>,
    /// The uptime at the last cleaning, and the boot from which it counts.
    uptime_ns: i64,
    boot: Option<String>,
    /// Ages in nanoseconds: of the items that each run has removed, by the name of its folder; and of files
    /// that were received in part, by their path and ctime.
    runs: BTreeMap<Vec<u8>, i64>,
}

impl Ages {
    /// Reads the ages. Without a valid file, everything counts as new.
    fn load(data: &Path) -> Self {
        let bytes = std::fs::read(data.join(FILE)).unwrap_or_default();
        postcard::from_bytes(&bytes).unwrap_or_default()
    }

    fn save(&self, data: &Path) -> Result<()> {
        let bytes = postcard::to_stdvec(self).expect("plain values always serialize");
        Disk::new(data.to_owned(), None).replace(FILE, &bytes)
    }

    /// Adds the time that has passed since the last cleaning.
    fn grow(&mut self, clock: &Clock) {
        let now = clock.now();
        let uptime_ns = clock.uptime_ns();
        let boot = clock.boot();
        let leap_max_ns = leap_max_ns(KEPT_NS);
        let last = self.clocks.iter().copied().min_by_key(|last| last.0.abs_diff(now.0)).unwrap_or(now);
        let mut known = KnownTime::new(last);
        if boot.is_some() && boot == self.boot {
            // The first cleaning of a boot takes the only leap.
            known = KnownTime { at: last, uptime_ns: Some(self.uptime_ns), leapt_ns: leap_max_ns };
        }
        known.advance(now.min(Timestamp(last.0.saturating_add(leap_max_ns))), uptime_ns, leap_max_ns);
        let passed_ns = known.at.0.saturating_sub(last.0);
        self.runs.values_mut().for_each(|age_ns| *age_ns = age_ns.saturating_add(passed_ns));
        // If the clock is set back and forth, the same period counts only once. After a time far ahead, the
        // right one counts again.
        let mut is_known = false;
        for time in &mut self.clocks {
            time.0 = time.0.saturating_add(passed_ns);
            if time.0.abs_diff(now.0) <= leap_max_ns.unsigned_abs() {
                *time = now.max(*time);
                is_known = true;
            }
        }
        if !is_known {
            self.clocks.truncate(CLOCKS_MAX - 1);
            self.clocks.insert(0, now);
        }
        self.uptime_ns = uptime_ns;
        self.boot = boot;
    }
}

/// Removes what earlier runs have put into the trash too long ago. Returns the folders of the others, the
/// newest first.
fn remove_expired(root: &Root, ages: &mut Ages) -> Vec<PathBuf> {
    let Ok((_, names)) = root.names(TRASH.as_bytes()) else { return Vec::new() };
    let trash = root.absolute(TRASH.as_bytes());
    let mut known = std::mem::take(&mut ages.runs);
    clean_parts(root, &mut known, ages);
    let mut runs = Vec::new();
    for name in names {
        let path = trash.join(OsStr::from_bytes(&name));
        // An item that no earlier cleaning has found is new, regardless of its time.
        let age_ns = known.remove(&name).unwrap_or_default();
        if path.ends_with(PARTS) || (age_ns > KEPT_NS && remove(root, &path)) {
            continue;
        }
        let modified = std::fs::metadata(&path).and_then(|found| found.modified()).ok();
        runs.push((age_ns, Reverse((modified, path))));
        ages.runs.insert(name, age_ns);
    }
    runs.sort_unstable();
    runs.into_iter().map(|(_, Reverse((_, path)))| path).collect()
}

/// Removes the oldest of `runs` until the others are small enough. Returns their bytes.
fn remove_oldest(root: &Root, runs: Vec<PathBuf>) -> u64 {
    let mut kept_bytes = 0;
    let mut is_full = false;
    for path in runs {
        // All behind the first one that does not fit are removed, so their size does not matter.
        let bytes = if is_full { 0 } else { size_of(&path) };
        is_full |= kept_bytes + bytes > MAX_BYTES;
        if !is_full || !remove(root, &path) {
            kept_bytes += bytes;
        }
    }
    kept_bytes
}

/// Removes the folder of a run, but not that of the present one. Returns true if it is gone.
fn remove(root: &Root, path: &Path) -> bool {
    if path.file_name().is_some_and(|name| name.to_string_lossy().starts_with(&root.run)) {
        return false;
    }
    let removed = std::fs::remove_dir_all(path);
    removed.inspect_err(|error| tracing::debug!(%error, "cannot clean the trash")).is_ok()
}

/// Removes files that were received in part, if no run has continued them for long enough. `known` are the
/// ages of earlier cleanings.
fn clean_parts(root: &Root, known: &mut BTreeMap<Vec<u8>, i64>, ages: &mut Ages) {
    let Ok((folder, names)) = root.names(PARTS.as_bytes()) else { return };
    let mut part = LocalEntry { folder, name: Vec::new() };
    for name in names {
        part.name = name;
        let Ok(found) = part.find() else { continue };
        // A run that continues the file changes its ctime, so that its age begins again.
        let changed = format!("/{}", found.stamp.ctime.0);
        let key = [PARTS.as_bytes(), b"/", &part.name[..], changed.as_bytes()].concat();
        let age_ns = known.remove(&key).unwrap_or_default();
        // If removing it fails, the next run tries again.
        if age_ns <= KEPT_NS || part.remove().is_err() {
            ages.runs.insert(key, age_ns);
        }
    }
}

/// Returns the bytes of all files in a folder.
fn size_of(folder: &Path) -> u64 {
    let mut folders = vec![folder.to_owned()];
    let mut bytes = 0;
    while let Some(folder) = folders.pop() {
        for entry in std::fs::read_dir(folder).into_iter().flatten().flatten() {
            match entry.metadata() {
                Ok(found) if found.is_dir() => folders.push(entry.path()),
                found => bytes += found.map_or(0, |found| found.len()),
            }
        }
    }
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs::File;
    use std::sync::Arc;

    /// Returns the age in days of an item from day 0, after a boot on each of these days of the clock.
    fn age(days: &[i64]) -> i64 {
        let mut ages = Ages { runs: BTreeMap::from([(b"run".to_vec(), 0)]), ..Ages::default() };
        for day in days {
            ages.grow(&Clock::manual(Timestamp(day * DAY_NS)));
        }
        ages.runs.into_values().sum::<i64>() / DAY_NS
    }

    #[test]
    fn the_trash_ages_after_the_clock_was_far_ahead() {
        // At first, the wrong time counts as half of the retention.
        assert_eq!([age(&[0, 4000]), age(&[0, 4000, 4000, 1, 4000])], [15; 2]);
        // Once the clock is right again, the age is, too.
        assert_eq!([age(&[0, 4000, 1, 10, 20]), age(&[0, 4000, 1, 4001, 2, 4002, 31])], [20, 31]);
        // A clock that was far behind changes nothing.
        assert_eq!(age(&[0, -4000, 1, 2, 3]), 3);
    }

    #[test]
    fn the_trash_is_counted_only_when_it_may_be_too_large() {
        let [place, data] = [(); 2].map(|()| tempfile::tempdir().expect("the temporary folder is created"));
        let clock = Clock::manual(Clock::system().now());
        let has = |run: &str| place.path().join(TRASH).join(run).exists();
        // Puts a file there that this process does not know of. Without content, it takes no space.
        let fill = |run: &str| {
            let folder = place.path().join(TRASH).join(run);
            std::fs::create_dir_all(&folder).expect("the folder is created");
            File::create(folder.join("a")).and_then(|file| file.set_len(MAX_BYTES)).expect("it is created");
        };
        let mut trash = Trash::default();
        let mut clean = |run: &str, discarded_bytes: u64| {
            let root = Root::open(place.path(), run.to_owned(), Arc::default()).expect("the folder opens");
            if discarded_bytes > 0 {
                let file = File::create(place.path().join("a"));
                file.and_then(|file| file.set_len(discarded_bytes)).expect("the file is created");
                root.entry(b"a").and_then(|entry| root.discard(b"a", &entry)).expect("the file is discarded");
            }
            trash.clean(&root, data.path(), &clock);
        };
        fill("large");
        clean("run 1", 0);
        assert!(has("large"), "nothing was added");
        clean("run 2", 1);
        assert!(!has("large"), "it was not counted yet");
        fill("large");
        clean("run 3", 1);
        assert!(has("large"), "this process knows of two bytes");
        clock.advance(DAY_NS);
        clean("run 4", 1);
        assert!(!has("large"), "it is counted again each day");
        clean("run 5", MAX_BYTES);
        assert!(!has("run 4") && has("run 5"), "too much was added");
    }
}
