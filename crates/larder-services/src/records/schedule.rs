//! The record of a schedule, with its present and its last run. `schedules::runs` begins and ends the runs,
//! and computes when the next one is due.

use super::{Stored, UnknownFields, ordered};
use jiff::tz::TimeZone;
use larder_core::Timestamp;
use larder_messages::{Resolution, RunOutcome, ServerTask};
use larder_policy::schedule::Timing;
use larder_store::catalog::RecordTable;
use serde::{Deserialize, Serialize};

/// The longest error of a run that is recorded, in bytes of JSON. A page of the audit log has up to 1,000
/// runs, and must fit into 2 MiB.
const ERROR_MAX_BYTES: usize = 512;
/// The longest statistics of a run that are recorded, in bytes of JSON. A report about all kinds of events in
/// the audit log takes 900.
const COUNTS_MAX_BYTES: usize = 1024;

/// The task of a schedule.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ScheduledTask {
    /// A device synchronises one of its folders.
    Sync(FolderPair),
    /// The server does something itself.
    Server(ServerTask),
}

/// A folder of a device, and the folder of a project with which it is synchronised.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FolderPair {
    /// The id of the device.
    pub device: String,
    /// The path on the device. One that begins with `~/` is in the home directory of its user.
    pub local_path: String,
    /// The name or the id of the project, and the path in it: `photos/2026`.
    pub remote_path: String,
    /// True if files that were deleted on one side are deleted on the other one, too.
    pub sync_deletions: bool,
    /// The resolution of conflicts; `None` for the default of the device.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resolution: Option<Resolution>,
}

/// A schedule.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Schedule {
    /// 16 hexadecimal digits, which are the key of the record.
    pub id: String,
    /// The user to whom it belongs, or [`SERVER`](crate::SERVER).
    pub user: String,
    /// Its task.
    pub task: ScheduledTask,
    /// When it runs; `None` if the device watches its folder, and runs on each change.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub timing: Option<Timing>,
    /// The name of the time zone, such as `Europe/Berlin`.
    pub time_zone: String,
    /// The time of its creation.
    pub made: Timestamp,
    /// False while it does not run.
    pub is_enabled: bool,
    /// The next run. For a device that watches its folder, when it has to start; `None` while it does.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_run: Option<Timestamp>,
    /// All runs that were due up to this time have begun.
    pub(crate) begun_until: Timestamp,
    /// The run that has begun and is not over.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub run: Option<ScheduledRun>,
    /// The last run that is over, or the last attempt that has failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last: Option<LastRun>,
    /// Fields that this release does not know.
    #[serde(flatten)]
    pub other: UnknownFields,
}

/// A run that has begun and is not over.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScheduledRun {
    /// The id of the lease, which the runner sends with each report; `None` while the run waits for another
    /// attempt.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lease: Option<String>,
    /// When the present attempt began.
    pub began: Timestamp,
    /// How many attempts have failed.
    pub failures: u32,
    /// When the lease ends unless it is renewed, or when the next attempt begins.
    pub until: Timestamp,
}

/// A run that is over.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastRun {
    /// When it began.
    pub began: Timestamp,
    /// Its result.
    pub outcome: RunOutcome,
}

/// Returns the outcome, shortened to the limits of a record. Devices may send more.
pub(crate) fn shortened_outcome(outcome: &RunOutcome) -> RunOutcome {
    let mut bytes = 0;
    let counts = outcome.counts.iter().take_while(|count| {
        bytes += json_bytes(count);
        bytes <= COUNTS_MAX_BYTES
    });
    let counts = counts.map(|(name, amount)| (name.clone(), *amount)).collect();
    RunOutcome { counts, error: outcome.error.as_deref().map(shortened) }
}

/// Returns an error as it is recorded: a long one ends with an ellipsis.
fn shortened(error: &str) -> String {
    if json_bytes(error) <= ERROR_MAX_BYTES {
        return error.to_owned();
    }
    let mut bytes = json_bytes('…');
    let start = error.chars().take_while(|letter| {
        // Without the quotation marks.
        bytes += json_bytes(letter) - 2;
        bytes <= ERROR_MAX_BYTES
    });
    start.chain(['…']).collect()
}

/// Returns the length of a value in JSON.
fn json_bytes(value: impl Serialize) -> usize {
    serde_json::to_string(&value).expect("text and numbers become JSON").len()
}

impl ScheduledTask {
    /// Returns the id of the device that runs it, or `None` for the server.
    pub fn device(&self) -> Option<&str> {
        match self {
            ScheduledTask::Sync(folders) => Some(&folders.device),
            ScheduledTask::Server(_) => None,
        }
    }
}

impl Schedule {
    /// The index of schedules by user.
    pub(crate) const BY_USER: u8 = 0;
    /// The index of schedules by runner and due time.
    pub(crate) const BY_RUNNER: u8 = 1;

    /// Returns the key prefix in [`Schedule::BY_RUNNER`] for a device, or for the server. Ids of devices
    /// contain no NUL.
    pub(crate) fn of_runner(device: Option<&str>) -> Vec<u8> {
        [device.unwrap_or_default().as_bytes(), &[0]].concat()
    }

    /// Returns the due time: the next run or attempt, or the end of the present lease, after which the runner
    /// counts as lost. `None` for a disabled schedule, and for one without further runs.
    pub(crate) fn due(&self) -> Option<Timestamp> {
        let run = self.run.as_ref().map(|run| run.until);
        run.or(self.next_run).filter(|_| self.is_enabled)
    }

    /// Returns the rules of its time zone. One that this machine does not know any more counts as UTC, so
    /// that it still runs.
    pub(crate) fn zone(&self) -> TimeZone {
        TimeZone::get(&self.time_zone).unwrap_or(TimeZone::UTC)
    }

    /// Returns the next `count` runs. There are none while it is disabled, and if the device watches its
    /// folder.
    pub fn next_runs(&self, count: usize) -> Vec<Timestamp> {
        let Some(timing) = self.timing.as_ref().filter(|_| self.is_enabled) else { return Vec::new() };
        let zone = self.zone();
        let all = std::iter::successors(self.next_run, |last| timing.next_after(*last, &zone));
        all.take(count).collect()
    }
}

impl Stored for Schedule {
    const TABLE: RecordTable = RecordTable::Schedules;

    fn key(&self) -> Vec<u8> {
        self.id.clone().into_bytes()
    }

    fn indexes(&self) -> Vec<(u8, Vec<u8>)> {
        let by_user = (Self::BY_USER, self.user.clone().into_bytes());
        let runner = Self::of_runner(self.task.device());
        let due = self.due().map(|at| (Self::BY_RUNNER, [runner, ordered(at).to_vec()].concat()));
        [by_user].into_iter().chain(due).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;
    use std::collections::BTreeMap;

    #[test]
    fn an_answer_becomes_its_numbers_and_the_lengths_of_its_lists() {
        let answer = json!({ "sent": 3, "damaged": ["a", "b"], "path": "x", "recounted": null });
        let expected = [("damaged", 2), ("sent", 3)].map(|(name, amount)| (name.to_owned(), amount));
        assert_eq!(RunOutcome::from_answer(&answer).counts, BTreeMap::from(expected));
        assert_eq!(RunOutcome::from_answer(&json!([1, 2])), RunOutcome::default());
    }

    #[test]
    fn a_thousand_recorded_runs_fit_into_a_page() {
        for text in ["x", "ü", "\"", "\0", "🙂"] {
            let counts = (0..1000).map(|number| (format!("{number:03}{text}"), u64::MAX)).collect();
            let recorded = shortened_outcome(&RunOutcome { counts, error: Some(text.repeat(1000)) });
            let error = recorded.error.as_deref().expect("there is an error");
            assert!(error.starts_with(text) && error.ends_with('…') && !recorded.counts.is_empty());
            // The rest of an event takes up to 510 bytes: a client has a name of 100.
            assert!(1000 * (json_bytes(&recorded) + 510) < 2 << 20, "{recorded:?}");
        }
        let short = RunOutcome { counts: BTreeMap::new(), error: Some("x".repeat(510)) };
        assert_eq!(shortened_outcome(&short), short);
    }
}
