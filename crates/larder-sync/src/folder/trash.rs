//! Retention for the trash of a synced folder. The size of the trash is measured rarely, because it
//! may contain many files.
//!
//! The trash may hold the only copy of a file, so a wrong clock must not empty it. Like history, it
//! ages by [known time](larder_policy::known_time). For history, a user can confirm a clock jump,
//! but for the trash nobody does. A large forward jump therefore ages the trash only once, by at
//! most `max_jump_ns`, and the new time is then tracked as a separate clock.
//!
//! See `docs/decisions/0061-history-expires-by-uptime.md`.

use super::entry::LocalEntry;
use super::root::{GITIGNORE, INCOMING_DIR, LocalRoot, TRASH, tree_size};
use larder_core::{DAY_NS, Result, Timestamp};
use larder_drive::Clock;
use larder_policy::known_time::{KnownTime, max_jump_ns};
use larder_store::log::Disk;
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

/// Retention of items in the trash.
const RETENTION_NS: i64 = 30 * DAY_NS;
/// Maximum number of clocks tracked. Most machines have one. A machine that sometimes boots with a
/// reset clock has two.
const MAX_CLOCKS: usize = 8;
/// Maximum size of the trash. Items trashed by the current run are always kept.
const MAX_BYTES: u64 = 10 << 30;
/// The file that stores the [`TrashAges`] in a synced folder's data directory.
const AGES_FILE: &str = "trash";

/// The state of the trash in this process.
#[derive(Default)]
pub(super) struct Trash {
    /// The last measured size plus the items added since, or `None` if it has not been measured
    /// yet.
    bytes: Option<u64>,
    /// The uptime at the last cleanup.
    cleaned_ns: Option<i64>,
}

impl Trash {
    /// Removes expired items from the trash once a day. If the current run has trashed something
    /// and the trash may be too large, also removes the oldest items. `data_dir` is the synced
    /// folder's data directory.
    pub(super) fn clean(&mut self, root: &LocalRoot, data_dir: &Path, clock: &Clock) {
        let added_bytes = root.trashed_bytes();
        self.bytes = self.bytes.map(|bytes| bytes + added_bytes);
        let uptime_ns = clock.uptime_ns();
        let is_recent = self
            .cleaned_ns
            .is_some_and(|at_ns| uptime_ns - at_ns < DAY_NS);
        let may_be_too_large = added_bytes > 0 && self.bytes.is_none_or(|bytes| bytes > MAX_BYTES);
        if is_recent && !may_be_too_large {
            return;
        }

        self.cleaned_ns = Some(uptime_ns);
        let mut ages = TrashAges::load(data_dir);
        ages.advance(clock);
        let runs = remove_expired(root, &mut ages);
        if let Err(error) = ages.save(data_dir) {
            // The next cleanup counts from the last saved record, so no time is lost.
            tracing::debug!(%error, "cannot record the age of the trash");
        }

        if added_bytes > 0 {
            self.bytes = Some(remove_oldest(root, runs));
        }
    }
}

/// The ages of trashed items as of the last cleanup.
#[derive(Default, Serialize, Deserialize)]
struct TrashAges {
    /// The time of the last cleanup on each clock seen so far, newest clock first. Setting the wall
    /// clock to a very different time starts a new clock, so any two of these differ by more than
    /// the maximum jump.
    clocks: Vec<Timestamp>,
    /// The uptime at the last cleanup, and the boot that it refers to.
    uptime_ns: i64,
    #[serde(rename = "boot")]
    boot_id: Option<String>,
    /// Ages in nanoseconds. A run's trashed items are keyed by its subfolder name, and partial
    /// downloads by their path and ctime.
    #[serde(rename = "runs")]
    ages_ns: BTreeMap<Vec<u8>, i64>,
}

impl TrashAges {
    /// Reads the ages. Without a valid file, everything counts as new.
    fn load(data_dir: &Path) -> Self {
        let bytes = std::fs::read(data_dir.join(AGES_FILE)).unwrap_or_default();
        postcard::from_bytes(&bytes).unwrap_or_default()
    }

    fn save(&self, data_dir: &Path) -> Result<()> {
        let bytes = postcard::to_vec(self).expect("plain values always serialize");
        Disk::new(data_dir.to_owned(), None).replace(AGES_FILE, &bytes)
    }

    /// Adds the time elapsed since the last cleanup.
    fn advance(&mut self, clock: &Clock) {
        let now = clock.now();
        let uptime_ns = clock.uptime_ns();
        let boot_id = clock.boot_id();
        let allowed_jump_ns = max_jump_ns(RETENTION_NS);

        // Continue on the known clock that is closest to the current time.
        let last = self
            .clocks
            .iter()
            .copied()
            .min_by_key(|last| last.0.abs_diff(now.0))
            .unwrap_or(now);
        let mut known_time = KnownTime::new(last);
        if boot_id.is_some() && boot_id == self.boot_id {
            // Within one boot, the uptime measures the elapsed time. Mark the allowance for clock
            // jumps as used up, because only the first cleanup after a boot may accept a jump.
            known_time = KnownTime {
                at: last,
                uptime_ns: Some(self.uptime_ns),
                jumped_ns: allowed_jump_ns,
            };
        }
        known_time.advance(
            now.min(Timestamp(last.0.saturating_add(allowed_jump_ns))),
            uptime_ns,
            allowed_jump_ns,
        );

        let elapsed_ns = known_time.at.0.saturating_sub(last.0);
        for age_ns in self.ages_ns.values_mut() {
            *age_ns = age_ns.saturating_add(elapsed_ns);
        }

        // Advance every tracked clock, not only the closest one. If the wall clock later returns to
        // another of them, that clock is recognized, and this period is not counted a second time.
        let mut is_known_clock = false;
        for time in &mut self.clocks {
            time.0 = time.0.saturating_add(elapsed_ns);
            if time.0.abs_diff(now.0) <= allowed_jump_ns.unsigned_abs() {
                *time = now.max(*time);
                is_known_clock = true;
            }
        }
        if !is_known_clock {
            self.clocks.truncate(MAX_CLOCKS - 1);
            self.clocks.insert(0, now);
        }

        self.uptime_ns = uptime_ns;
        self.boot_id = boot_id;
    }
}

/// Removes the expired trash subfolders of earlier runs. Returns the remaining subfolders, newest
/// first.
fn remove_expired(root: &LocalRoot, ages: &mut TrashAges) -> Vec<PathBuf> {
    let Ok((_, names)) = root.names(TRASH.as_bytes()) else {
        return Vec::new();
    };
    let trash = root.absolute(TRASH.as_bytes());
    let mut previous_ages = std::mem::take(&mut ages.ages_ns);
    remove_stale_downloads(root, &mut previous_ages, ages);

    let mut runs = Vec::new();
    for name in names {
        let path = trash.join(OsStr::from_bytes(&name));
        // An item not seen by an earlier cleanup counts as new, regardless of its timestamps.
        let age_ns = previous_ages.remove(&name).unwrap_or_default();
        if path.ends_with(INCOMING_DIR) || path.ends_with(GITIGNORE) {
            continue;
        }
        if age_ns > RETENTION_NS {
            let is_removed = remove(root, &path);
            if is_removed {
                continue;
            }
        }

        let modified = std::fs::metadata(&path)
            .and_then(|found| found.modified())
            .ok();
        runs.push((age_ns, Reverse((modified, path))));
        ages.ages_ns.insert(name, age_ns);
    }

    // Among runs of the same age, the one that was modified last comes first.
    runs.sort_unstable();
    runs.into_iter()
        .map(|(_, Reverse((_, path)))| path)
        .collect()
}

/// Removes the oldest of `runs` until the rest fit the size limit. Returns their total size.
fn remove_oldest(root: &LocalRoot, runs: Vec<PathBuf>) -> u64 {
    let mut kept_bytes = 0;
    let mut is_full = false;
    for path in runs {
        // Everything after the first run that does not fit is removed, so there is no need to
        // measure it.
        let bytes = if is_full { 0 } else { tree_size(&path) };
        is_full |= kept_bytes + bytes > MAX_BYTES;
        if is_full {
            let is_removed = remove(root, &path);
            if is_removed {
                continue;
            }
        }
        kept_bytes += bytes;
    }
    kept_bytes
}

/// Removes a run's subfolder, unless it belongs to the current run. Returns true if it was removed.
fn remove(root: &LocalRoot, path: &Path) -> bool {
    if path
        .file_name()
        .is_some_and(|name| name.to_string_lossy().starts_with(&root.trash_name))
    {
        return false;
    }
    let removed = std::fs::remove_dir_all(path);
    removed
        .inspect_err(|error| tracing::debug!(%error, "cannot clean the trash"))
        .is_ok()
}

/// Removes partial downloads that have not been resumed within the retention period.
/// `previous_ages` holds the ages from earlier cleanups.
fn remove_stale_downloads(
    root: &LocalRoot,
    previous_ages: &mut BTreeMap<Vec<u8>, i64>,
    ages: &mut TrashAges,
) {
    let Ok((folder, names)) = root.names(INCOMING_DIR.as_bytes()) else {
        return;
    };

    let mut download = LocalEntry {
        folder,
        name: Vec::new(),
    };
    for name in names {
        download.name = name;
        let Ok(found) = download.stat() else { continue };
        // Resuming a download changes its ctime, which resets its age.
        let ctime_suffix = format!("/{}", found.change_token.ctime.0);
        let key = [
            INCOMING_DIR.as_bytes(),
            b"/",
            &download.name[..],
            ctime_suffix.as_bytes(),
        ]
        .concat();
        let age_ns = previous_ages.remove(&key).unwrap_or_default();

        if age_ns > RETENTION_NS {
            // If this fails, the next run tries again.
            let removed = download.remove();
            if removed.is_ok() {
                continue;
            }
        }
        ages.ages_ns.insert(key, age_ns);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs::File;
    use std::sync::Arc;

    /// Returns the age in days of an item trashed on day 0, after booting once with the wall clock
    /// set to each of `days`.
    fn age(days: &[i64]) -> i64 {
        let mut ages = TrashAges {
            ages_ns: BTreeMap::from([(b"run".to_vec(), 0)]),
            ..TrashAges::default()
        };
        for day in days {
            ages.advance(&Clock::manual(Timestamp(day * DAY_NS)));
        }
        ages.ages_ns.into_values().sum::<i64>() / DAY_NS
    }

    #[test]
    fn trash_ages_correctly_after_a_clock_jump() {
        // At first, a clock that is far ahead ages the trash by half of the retention period.
        assert_eq!([age(&[0, 4000]), age(&[0, 4000, 4000, 1, 4000])], [15; 2]);
        // Once the clock is correct again, so is the age.
        assert_eq!(
            [
                age(&[0, 4000, 1, 10, 20]),
                age(&[0, 4000, 1, 4001, 2, 4002, 31])
            ],
            [20, 31]
        );
        // A clock that was far behind changes nothing.
        assert_eq!(age(&[0, -4000, 1, 2, 3]), 3);
    }

    #[test]
    fn trash_is_measured_only_when_it_may_be_too_large() {
        let [dir, data_dir] =
            [(); 2].map(|()| tempfile::tempdir().expect("the temporary folder is created"));
        let clock = Clock::manual(Clock::system().now());
        let has = |run: &str| dir.path().join(TRASH).join(run).exists();
        // Adds a file that this process does not know about. The file is sparse, so it takes no
        // space.
        let fill = |run: &str| {
            let folder = dir.path().join(TRASH).join(run);
            std::fs::create_dir_all(&folder).expect("the folder is created");
            File::create(folder.join("a"))
                .and_then(|file| file.set_len(MAX_BYTES))
                .expect("it is created");
        };
        let mut trash = Trash::default();
        let mut clean = |run: &str, discarded_bytes: u64| {
            let root = LocalRoot::open(dir.path(), run.to_owned(), Arc::default())
                .expect("the folder opens");
            if discarded_bytes > 0 {
                let file = File::create(dir.path().join("a"));
                file.and_then(|file| file.set_len(discarded_bytes))
                    .expect("the file is created");
                root.entry(b"a")
                    .and_then(|entry| root.discard(b"a", &entry))
                    .expect("the file is discarded");
            }
            trash.clean(&root, data_dir.path(), &clock);
        };
        fill("large");
        clean("run 1", 0);
        assert!(has("large"), "nothing was added");
        clean("run 2", 1);
        assert!(!has("large"), "the trash had not been measured yet");
        fill("large");
        clean("run 3", 1);
        assert!(has("large"), "this process knows about only two bytes");
        clock.advance(DAY_NS);
        clean("run 4", 1);
        assert!(!has("large"), "the trash is measured again each day");
        clean("run 5", MAX_BYTES);
        assert!(!has("run 4") && has("run 5"), "too much was added");
    }
}
