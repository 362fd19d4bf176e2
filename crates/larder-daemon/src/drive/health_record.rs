//! What a server remembers about its health across restarts, in `health.json`.
//!
//! This is a file of its own rather than a record in the catalog, for two reasons. It describes one
//! disk, so it must not reach another disk through the backup. And it matters most when the log
//! accepts no commits, because the disk is full or damaged.
//!
//! The file is padded to one block and overwritten in place, which needs no free space on most file
//! systems. It is written only when its content changes, so an idle disk can sleep. If a write
//! fails, the state in memory still applies, and the next update tries again.

use super::mount_table;
use larder_core::{Error, ErrorKind, Result, Timestamp};
use larder_drive::Clock;
use larder_rest_api::{ProblemCode, ScrubSummary};
use larder_store::log::LogStore;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

const FILE_NAME: &str = "health.json";
/// The size to which the file is padded.
const FILE_BYTES: usize = 4096;
/// How long a process may need to notice a problem again after a restart. For example, it has to
/// attempt a backup before it knows that the backup is still failing.
const REDISCOVERY_PERIOD: Duration = Duration::from_secs(15 * 60);
/// The maximum length of an error message, which must fit into the file.
const MAX_TEXT_CHARS: usize = 250;

/// The content of the file.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct HealthState {
    /// When the file was created. The first scrub is due a month later.
    pub created: Timestamp,
    /// When each problem was first noticed.
    pub since: BTreeMap<ProblemCode, Timestamp>,
    /// The errors of the data disk that no admin has dismissed.
    pub disk_errors: Option<DiskErrors>,
    /// True if an admin has accepted that the drive has no backup.
    pub is_no_backup_dismissed: bool,
    /// The last scrub that ended without being canceled.
    pub last_scrub: Option<ScrubSummary>,
    /// The segment at which a background scrub resumes if it is interrupted.
    pub scrub_segment: Option<u32>,
    /// Why the last restore drill has failed, until that is resolved.
    pub failed_drill: Option<DrillFailure>,
}

/// A restore drill that has failed.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct DrillFailure {
    pub error: String,
    /// True if the drill found damage. A later drill reads another sample, so only a check of the
    /// whole backup resolves this.
    pub is_damage: bool,
}

impl HealthState {
    /// Records the outcome of a restore drill, which has failed if there is an `error`.
    pub(crate) fn record_drill(&mut self, error: Option<&Error>) {
        if self
            .failed_drill
            .as_ref()
            .is_some_and(|failure| failure.is_damage)
        {
            return;
        }
        self.failed_drill = error.map(|error| DrillFailure {
            error: shorten(&error.to_string()),
            is_damage: error.kind() == ErrorKind::Corrupt,
        });
    }
}

fn shorten(text: &str) -> String {
    text.chars().take(MAX_TEXT_CHARS).collect()
}

/// Read errors, damaged reads and repairs on the data disk.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct DiskErrors {
    pub count: u64,
    /// The disk that had the latest error. The data directory may have moved since.
    pub disk: String,
}

/// The health state of an open drive, and its file.
pub(crate) struct HealthRecord {
    data: PathBuf,
    store: Arc<LogStore>,
    clock: Clock,
    /// The monotonic time at which the drive was opened.
    opened_at: Duration,
    inner: Mutex<Inner>,
}

struct Inner {
    state: HealthState,
    /// What the file is known to contain.
    saved: Option<HealthState>,
    /// True if the last write failed.
    is_failing: bool,
    /// The problems that this process has noticed.
    noticed: BTreeSet<ProblemCode>,
}

impl HealthRecord {
    /// Reads the record in `data`. A missing or damaged file is replaced, because it must never
    /// keep a drive from opening.
    pub(crate) fn open(data: &Path, store: Arc<LogStore>, clock: Clock) -> Self {
        let bytes = std::fs::read(data.join(FILE_NAME)).unwrap_or_default();
        let saved: Option<HealthState> = serde_json::from_slice(&bytes).ok();
        let state = saved.clone().unwrap_or_else(|| HealthState {
            created: clock.now(),
            ..HealthState::default()
        });

        let record = Self {
            data: data.to_owned(),
            store,
            opened_at: clock.monotonic(),
            clock,
            inner: Mutex::new(Inner {
                state,
                saved,
                is_failing: false,
                noticed: BTreeSet::new(),
            }),
        };
        // Create the file now, while the disk probably has room for it.
        record.refresh();
        record
    }

    /// Adds the store's latest disk errors to the state, saves it, and returns it.
    pub(crate) fn refresh(&self) -> HealthState {
        self.update(|_| {});
        self.inner.lock().state.clone()
    }

    /// Changes the state and saves it. A failure to save it is only logged.
    pub(crate) fn update(&self, change: impl FnOnce(&mut HealthState)) {
        let _ = self.try_update(change);
    }

    /// Like [`HealthRecord::update`], but returns the error if the change is only in memory.
    pub(crate) fn try_update(&self, change: impl FnOnce(&mut HealthState)) -> Result<()> {
        let mut inner = self.inner.lock();
        self.add_disk_errors(&mut inner.state);
        change(&mut inner.state);
        self.save(&mut inner)
    }

    /// Records which problems apply now, and returns their start times.
    pub(crate) fn track(&self, current: &[ProblemCode]) -> BTreeMap<ProblemCode, Timestamp> {
        let is_settled = self.clock.monotonic().saturating_sub(self.opened_at) > REDISCOVERY_PERIOD;
        let mut inner = self.inner.lock();
        let Inner { state, noticed, .. } = &mut *inner;

        state.since.retain(|code, _| {
            let may_be_rediscovered = !is_settled && !noticed.contains(code);
            current.contains(code) || may_be_rediscovered
        });
        for code in current {
            state.since.entry(*code).or_insert_with(|| self.clock.now());
            noticed.insert(*code);
        }

        let _ = self.save(&mut inner);
        inner.state.since.clone()
    }

    fn add_disk_errors(&self, state: &mut HealthState) {
        let new_count = self.store.take_disk_errors();
        if new_count == 0 {
            return;
        }

        let old_count = state.disk_errors.as_ref().map_or(0, |errors| errors.count);
        if old_count == 0 {
            state
                .since
                .insert(ProblemCode::DiskErrors, self.clock.now());
        }
        state.disk_errors = Some(DiskErrors {
            count: old_count.saturating_add(new_count),
            disk: mount_table::describe_disk(&self.data),
        });
    }

    /// Writes the state if it differs from the file.
    fn save(&self, inner: &mut Inner) -> Result<()> {
        if inner.saved.as_ref() == Some(&inner.state) {
            return Ok(());
        }

        let path = self.data.join(FILE_NAME);
        let written =
            overwrite(&path, &inner.state).map_err(|e| Error::io(path.display().to_string(), e));
        // Do not fill the log with the same error from every retry.
        if let Err(error) = &written
            && !inner.is_failing
        {
            tracing::warn!(%error, "failed to save the server's health");
        }

        inner.is_failing = written.is_err();
        inner.saved = written.is_ok().then(|| inner.state.clone());
        written
    }
}

impl Drop for HealthRecord {
    /// Saves the disk errors of a command, which drops the drive without closing it.
    fn drop(&mut self) {
        self.refresh();
    }
}

fn overwrite(path: &Path, state: &HealthState) -> std::io::Result<()> {
    let mut bytes = serde_json::to_vec(state)?;
    bytes.resize(bytes.len().max(FILE_BYTES), b' ');

    let file = File::options()
        .write(true)
        .create(true)
        .truncate(false)
        .mode(0o600)
        .custom_flags(libc::O_NOFOLLOW)
        .open(path)?;
    file.write_all_at(&bytes, 0)?;
    file.set_len(bytes.len() as u64)?;
    file.sync_data()
}
