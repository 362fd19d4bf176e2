//! The summary of a run, for its user. After a failure, `Tally` also decides whether the run tries the item
//! again, leaves it, or ends.

use larder_core::{Error, ErrorKind, Result};
use larder_drive::maintenance::TaskProgress;
use larder_policy::conflict::Side;
use larder_policy::folder_sync::TreePath;
use larder_policy::folder_sync::path::ancestors;
use parking_lot::Mutex;
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet, HashSet};

/// Maximum number of attempts in a run for an item that keeps changing.
const TRIES: u32 = 3;

/// The summary of a run.
#[derive(Debug, Default, Serialize)]
pub struct Summary {
    /// Files and folders that were created or changed at the server.
    pub sent: u64,
    /// Files and folders that were created or changed on this device.
    pub received: u64,
    /// Files and folders that got another path, on either side.
    pub renamed: u64,
    /// Files and folders that were deleted, on either side.
    pub deleted: u64,
    /// Files that one side has deleted and the other keeps, because deletions are not synchronised.
    pub kept: u64,
    /// Paths of files that both sides had changed.
    pub conflicts: BTreeSet<String>,
    /// The names of items on this device that its disk would have confused with others, by path.
    pub second_names: BTreeMap<String, String>,
    /// Items that could not be synchronised, by path, with the reason.
    pub failed: BTreeMap<String, String>,
    /// Files that are being changed, are locked, or are only on a device that is offline, by path, with the
    /// reason. A later run synchronises them.
    pub waiting: BTreeMap<String, String>,
    /// What needs the user: deletions that were held back, and new patterns of others that leave out what was
    /// synchronised.
    pub warnings: Vec<String>,
    /// Items on this device that patterns leave out. A folder counts as one.
    pub excluded: u64,
    /// Places on this device at which something else is mounted, which is not synchronised.
    pub mounted: BTreeSet<String>,
    /// Bytes of content that were sent.
    pub sent_bytes: u64,
    /// Bytes of content that were received.
    pub received_bytes: u64,
}

impl Summary {
    /// Returns true if nothing had to be done.
    pub fn is_quiet(&self) -> bool {
        let done = self.sent + self.received + self.renamed + self.deleted;
        done == 0 && self.conflicts.is_empty() && self.failed.is_empty()
    }

    /// Returns true if a later run alone will not help.
    pub fn needs_user(&self) -> bool {
        !self.failed.is_empty() || !self.warnings.is_empty() || !self.mounted.is_empty()
    }
}

/// Collects the summary of a run that works on several threads.
pub(super) struct Tally<'a> {
    state: Mutex<TallyState>,
    report: &'a (dyn Fn(&TaskProgress) + Sync),
}

#[derive(Default)]
struct TallyState {
    summary: Summary,
    /// The number of failed attempts for each item.
    tries: BTreeMap<TreePath, u32>,
    /// Some items have to be compared again.
    missed: bool,
    /// Files that are being written.
    busy_files: HashSet<TreePath>,
    /// Items that this run leaves alone.
    given_up: BTreeSet<TreePath>,
    /// Bytes that were compared, sent or received, and those that are planned.
    done_bytes: u64,
    total_bytes: u64,
}

impl<'a> Tally<'a> {
    /// Starts with nothing done. `report` gets the progress.
    pub(super) fn new(report: &'a (dyn Fn(&TaskProgress) + Sync)) -> Self {
        report(&TaskProgress { what: "Comparing".to_owned(), done: 0, total: 0, bytes: false });
        Self { state: Mutex::default(), report }
    }

    /// Counts an item that was created or changed on `on`.
    pub(super) fn copied(&self, on: Side) {
        self.count(|summary| match on {
            Side::Local => summary.received += 1,
            Side::Remote => summary.sent += 1,
        });
    }

    /// Reports that bytes of a file were read to be sent, or received.
    pub(super) fn advance(&self, size_bytes: u64) {
        let mut state = self.state.lock();
        state.done_bytes = state.done_bytes.saturating_add(size_bytes);
        let progress = TaskProgress {
            what: "Synchronising".to_owned(),
            done: state.done_bytes,
            total: state.total_bytes.max(state.done_bytes),
            bytes: true,
        };
        drop(state);
        (self.report)(&progress);
    }

    /// Adds bytes that are planned.
    pub(super) fn plan_bytes(&self, bytes: u64) {
        let mut state = self.state.lock();
        state.total_bytes = state.total_bytes.saturating_add(bytes);
    }

    /// Sets the files that are being written.
    pub(super) fn set_busy(&self, files: HashSet<TreePath>) {
        self.state.lock().busy_files = files;
    }

    /// Changes the summary.
    pub(super) fn count(&self, change: impl FnOnce(&mut Summary)) {
        change(&mut self.state.lock().summary);
    }

    /// Records that an item could not be synchronised. One that has changed since it was compared is tried
    /// again.
    ///
    /// # Errors
    /// `error` itself if it concerns the server, and thus all items.
    pub(super) fn failed(&self, path: &[u8], error: Error) -> Result<()> {
        use ErrorKind::{Conflict, Exists, Invalid, Locked, NotEmpty, NotFound};
        if concerns_server(&error) {
            return Err(error);
        }
        let mut state = self.state.lock();
        let tries = state.tries.entry(path.to_vec()).or_default();
        *tries += 1;
        // A device that has the content may be offline for days.
        let is_last = *tries >= TRIES || error.is_elsewhere();
        let is_changing = matches!(error.kind(), Conflict | Locked | NotFound) || error.is_elsewhere();
        if !is_last && (is_changing || matches!(error.kind(), Exists | Invalid | NotEmpty)) {
            state.missed = true;
            return Ok(());
        }
        state.given_up.insert(path.to_vec());
        let Summary { waiting, failed, .. } = &mut state.summary;
        let reasons = if is_changing { waiting } else { failed };
        reasons.insert(shown(path), reason(&error));
        Ok(())
    }

    /// Returns the items that could not be synchronised at some point of this run.
    pub(super) fn tried(&self) -> Vec<TreePath> {
        self.state.lock().tries.keys().cloned().collect()
    }

    /// Returns true if this round leaves an item alone: after failures, or because a file is being written
    /// there, or in the place of a folder above it.
    pub(super) fn leaves_alone(&self, path: &[u8]) -> bool {
        let state = self.state.lock();
        let is_busy = |path: &[u8]| state.busy_files.contains(path);
        state.given_up.contains(path) || is_busy(path) || ancestors(path).any(is_busy)
    }

    /// Requests another round, also if this one changes nothing.
    pub(super) fn look_again(&self) {
        self.state.lock().missed = true;
    }

    /// Returns true if items have to be compared again since the last call.
    pub(super) fn take_missed(&self) -> bool {
        std::mem::take(&mut self.state.lock().missed)
    }

    /// Returns the summary.
    pub(super) fn into_summary(self) -> Summary {
        let TallyState { mut summary, busy_files, .. } = self.state.into_inner();
        let busy = busy_files.iter().map(|path| (shown(path), "a program is writing it".to_owned()));
        summary.waiting.extend(busy);
        summary
    }
}

/// Returns true for errors that concern the server, and thus all items. Content that is on a device concerns
/// only its own file.
pub(super) fn concerns_server(error: &Error) -> bool {
    error.is_passing() && !error.is_elsewhere()
}

/// Returns a path as the summary has it.
pub(super) fn shown(path: &[u8]) -> String {
    String::from_utf8_lossy(path).into_owned()
}

/// Returns why something failed, without its path.
fn reason(error: &Error) -> String {
    std::error::Error::source(error).map_or_else(|| error.what().to_owned(), ToString::to_string)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_on_an_offline_device_is_tried_once() {
        let silent = |_: &TaskProgress| {};
        let tally = Tally::new(&silent);
        let offline = || Error::unavailable("the device is offline");
        tally.failed(b"a", offline().elsewhere()).expect("it concerns a single file");
        assert!(tally.leaves_alone(b"a") && !tally.take_missed());
        assert!(tally.failed(b"b", offline()).is_err(), "it concerns the server");
        let summary = tally.into_summary();
        assert_eq!((summary.waiting.len(), summary.failed.len()), (1, 0));
    }
}
