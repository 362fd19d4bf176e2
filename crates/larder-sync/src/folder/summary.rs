//! The summary of a run, as shown to the user. After a failure, `RunTracker` also decides whether
//! to retry the item, skip it, or abort the run.

use crate::local_transfers::is_interrupted;
use larder_core::{Error, ErrorKind, Result};
use larder_device_proto::NewPlace;
use larder_drive::maintenance::TaskProgress;
use larder_policy::conflict::Side;
use larder_policy::folder_sync::TreePath;
use larder_policy::folder_sync::path::ancestors;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet, HashSet};

/// Maximum number of attempts in a run for an item that keeps changing.
const MAX_ATTEMPTS: u32 = 3;

/// The summary of a run.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct SyncSummary {
    /// Files and folders that were created or changed on the server.
    pub sent: u64,
    /// Files and folders that were created or changed on this device.
    pub received: u64,
    /// Files and folders that were moved or renamed, on either side.
    pub renamed: u64,
    /// Files and folders that were deleted, on either side.
    pub deleted: u64,
    /// Files deleted on one side but kept on the other, because deletions are not synced.
    pub kept: u64,
    /// Paths of files that both sides had changed.
    pub conflicts: BTreeSet<String>,
    /// The paths that one side had deleted, and that a change on the other side brought back.
    pub revived: BTreeSet<String>,
    /// The local aliases given to items whose names would have collided, keyed by path.
    pub aliases: BTreeMap<String, String>,
    /// Items that could not be synced, keyed by path, with the reason.
    pub failed: BTreeMap<String, String>,
    /// Files left for a later run because they are being modified, are locked, or are hosted on an
    /// offline device. Keyed by path, with the reason.
    pub waiting: BTreeMap<String, String>,
    /// Large files that are still being transferred in the background.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub transferring: BTreeSet<String>,
    /// Items that are paused, or that have to wait for a paused item. `.` is the whole folder.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub paused: BTreeSet<String>,
    /// Issues that need the user's attention: deletions and uploads that were held back.
    pub warnings: Vec<String>,
    /// The local items that are no longer synced, because their folder has moved to another
    /// project. Keyed by path, with the new place.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub moved_out: BTreeMap<String, NewPlace>,
    /// Local items excluded by patterns. A folder counts as one item.
    pub excluded: u64,
    /// Local mount points, which are not synced.
    pub mounted: BTreeSet<String>,
    /// Bytes of content that were sent.
    pub sent_bytes: u64,
    /// Bytes of content that were received.
    pub received_bytes: u64,
}

impl SyncSummary {
    /// Adds the work that an earlier run has completed.
    #[must_use]
    pub fn after(mut self, earlier: Self) -> Self {
        self.sent += earlier.sent;
        self.received += earlier.received;
        self.renamed += earlier.renamed;
        self.deleted += earlier.deleted;
        self.sent_bytes += earlier.sent_bytes;
        self.received_bytes += earlier.received_bytes;
        self.conflicts.extend(earlier.conflicts);
        self.revived.extend(earlier.revived);
        self.aliases.extend(earlier.aliases);
        self
    }

    /// Returns true if nothing had to be done.
    pub fn is_empty(&self) -> bool {
        let done = self.sent + self.received + self.renamed + self.deleted;
        done == 0 && self.conflicts.is_empty() && self.failed.is_empty() && self.paused.is_empty()
    }

    /// Returns true if there is a problem that another run will not fix without the user.
    pub fn needs_user(&self) -> bool {
        !self.failed.is_empty()
            || !self.warnings.is_empty()
            || !self.mounted.is_empty()
            || !self.moved_out.is_empty()
    }
}

/// Collects the summary of a run that works on several threads.
pub(super) struct RunTracker<'a> {
    state: Mutex<TrackerState>,
    report: &'a (dyn Fn(&TaskProgress) + Sync),
}

#[derive(Default)]
struct TrackerState {
    summary: SyncSummary,
    /// The number of failed attempts for each item.
    attempts: BTreeMap<TreePath, u32>,
    /// Whether some items have to be compared again.
    needs_another_round: bool,
    /// Whether a transfer of this round was paused, or its file deleted.
    was_interrupted: bool,
    /// Files that are being written.
    busy_files: HashSet<TreePath>,
    /// Items that this run has given up on.
    given_up: BTreeSet<TreePath>,
    /// Progress in bytes compared, sent or received. `total_bytes` is the planned total.
    done_bytes: u64,
    total_bytes: u64,
}

impl<'a> RunTracker<'a> {
    /// Creates a tracker with an empty summary. `report` receives progress updates.
    pub(super) fn new(report: &'a (dyn Fn(&TaskProgress) + Sync)) -> Self {
        report(&TaskProgress {
            step: "Comparing".to_owned(),
            done: 0,
            total: 0,
            bytes: false,
        });
        Self {
            state: Mutex::default(),
            report,
        }
    }

    /// Counts an item that was created or changed on the given side.
    pub(super) fn record_copy(&self, side: Side) {
        self.update(|summary| match side {
            Side::Local => summary.received += 1,
            Side::Remote => summary.sent += 1,
        });
    }

    /// Adds `size_bytes`, which were uploaded or downloaded, to the progress and reports it.
    pub(super) fn advance(&self, size_bytes: u64) {
        let mut state = self.state.lock();
        state.done_bytes = state.done_bytes.saturating_add(size_bytes);
        let progress = TaskProgress {
            step: "Syncing".to_owned(),
            done: state.done_bytes,
            total: state.total_bytes.max(state.done_bytes),
            bytes: true,
        };
        drop(state);
        (self.report)(&progress);
    }

    /// Adds to the planned total.
    pub(super) fn add_planned_bytes(&self, bytes: u64) {
        let mut state = self.state.lock();
        state.total_bytes = state.total_bytes.saturating_add(bytes);
    }

    /// Sets the files that are being written.
    pub(super) fn set_busy(&self, files: HashSet<TreePath>) {
        self.state.lock().busy_files = files;
    }

    /// Adds a file that waits for an application, until the next call of [`RunTracker::set_busy`].
    pub(super) fn add_busy(&self, path: &[u8]) {
        self.state.lock().busy_files.insert(path.to_vec());
    }

    /// Changes the summary.
    pub(super) fn update(&self, change: impl FnOnce(&mut SyncSummary)) {
        change(&mut self.state.lock().summary);
    }

    /// Records that an item could not be synced. An item that has changed since it was compared is
    /// retried.
    ///
    /// # Errors
    /// Returns `error` itself if it is a server failure, which affects all items.
    pub(super) fn record_failure(&self, path: &[u8], error: Error) -> Result<()> {
        use ErrorKind::{Conflict, Exists, Invalid, Locked, NotEmpty, NotFound};
        if is_server_failure(&error) {
            return Err(error);
        }

        let mut state = self.state.lock();
        if is_interrupted(&error) {
            state.was_interrupted = true;
            state.needs_another_round = true;
            return Ok(());
        }

        let attempts = state.attempts.entry(path.to_vec()).or_default();
        *attempts += 1;

        // Do not retry content that is hosted on another device, because that device may be offline
        // for days.
        let is_last_attempt = *attempts >= MAX_ATTEMPTS || error.is_hosted_elsewhere();
        let is_changing =
            matches!(error.kind(), Conflict | Locked | NotFound) || error.is_hosted_elsewhere();
        let may_succeed_later = is_changing || matches!(error.kind(), Exists | Invalid | NotEmpty);
        if may_succeed_later && !is_last_attempt {
            state.needs_another_round = true;
            return Ok(());
        }

        state.given_up.insert(path.to_vec());
        let SyncSummary {
            waiting, failed, ..
        } = &mut state.summary;
        let reasons = if is_changing { waiting } else { failed };
        reasons.insert(display_path(path), reason(&error));
        Ok(())
    }

    /// Returns the items that have failed at least once in this run.
    pub(super) fn failed_paths(&self) -> Vec<TreePath> {
        self.state.lock().attempts.keys().cloned().collect()
    }

    /// Returns true if this round should skip an item, either because it failed or because a file
    /// is being written at its path or at the path of an ancestor.
    pub(super) fn should_skip(&self, path: &[u8]) -> bool {
        let state = self.state.lock();
        let is_busy = |path: &[u8]| state.busy_files.contains(path);
        state.given_up.contains(path) || is_busy(path) || ancestors(path).any(is_busy)
    }

    /// Requests another round, even if this round changes nothing.
    pub(super) fn request_another_round(&self) {
        self.state.lock().needs_another_round = true;
    }

    /// Returns and clears the flag that requests another round.
    pub(super) fn take_round_request(&self) -> bool {
        std::mem::take(&mut self.state.lock().needs_another_round)
    }

    /// Returns and clears the flag that says that a transfer was interrupted.
    pub(super) fn take_interruption(&self) -> bool {
        std::mem::take(&mut self.state.lock().was_interrupted)
    }

    /// Returns the summary.
    pub(super) fn into_summary(self) -> SyncSummary {
        let TrackerState {
            mut summary,
            busy_files,
            ..
        } = self.state.into_inner();
        let busy = busy_files.iter().map(|path| {
            (
                display_path(path),
                "an application is writing to it".to_owned(),
            )
        });
        summary.waiting.extend(busy);
        summary
    }
}

/// Returns true for transient server errors, which affect all items. An unreachable host device
/// affects only its own files.
pub(super) fn is_server_failure(error: &Error) -> bool {
    error.is_transient() && !error.is_hosted_elsewhere()
}

/// Formats a path for the summary.
pub(super) fn display_path(path: &[u8]) -> String {
    String::from_utf8_lossy(path).into_owned()
}

/// Returns why something failed, without its path.
fn reason(error: &Error) -> String {
    match std::error::Error::source(error) {
        Some(source) => source.to_string(),
        None => error.message().to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_on_an_offline_host_is_tried_only_once() {
        let silent = |_: &TaskProgress| {};
        let tracker = RunTracker::new(&silent);
        let offline = || Error::unavailable("the device is offline");
        tracker
            .record_failure(b"a", offline().hosted_elsewhere())
            .expect("it concerns a single file");
        assert!(tracker.should_skip(b"a") && !tracker.take_round_request());
        assert!(
            tracker.record_failure(b"b", offline()).is_err(),
            "it concerns the server"
        );
        let summary = tracker.into_summary();
        assert_eq!((summary.waiting.len(), summary.failed.len()), (1, 0));
    }
}
