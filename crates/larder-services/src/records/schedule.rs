//! The schedule record, including its current and last run. The `schedules` module starts and
//! finishes runs, and computes when the next one is due.

use super::{Stored, UnknownFields, sortable_time};
use jiff::tz::TimeZone;
use larder_core::Timestamp;
use larder_policy::schedule::Timing;
use larder_rest_proto::{Resolution, RunOutcome, ServerTask};
use larder_store::catalog::RecordTable;
use serde::{Deserialize, Serialize};

/// The maximum recorded length of a run's error, in bytes of JSON. An audit log page has up to
/// 1,000 runs and must fit in 2 MiB.
const MAX_ERROR_BYTES: usize = 512;
/// The maximum recorded size of a run's statistics, in bytes of JSON. The audit report task needs
/// 900 bytes if it has counted every kind of event.
const MAX_COUNTS_BYTES: usize = 1024;

/// The task of a schedule.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ScheduledTask {
    /// A device syncs one of its folders.
    Sync(FolderPair),
    /// The server runs a maintenance task.
    Server(ServerTask),
}

/// A folder on a device, and the project folder that it is synced with.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FolderPair {
    /// The ID of the device.
    pub device: String,
    /// The path on the device. A leading `~/` refers to the home directory of its user.
    pub local_path: String,
    /// The name or the ID of the project, and the path in it: `photos/2026`.
    pub remote_path: String,
    /// True if deleting a file on one side also deletes it on the other.
    pub sync_deletions: bool,
    /// How conflicts are resolved, or `None` for the device's default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resolution: Option<Resolution>,
}

/// A schedule.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Schedule {
    /// The ID, which is the key of the record: 16 hexadecimal digits.
    pub id: String,
    /// The user to whom it belongs, or [`SERVER`](crate::SERVER).
    pub user: String,
    /// The task to run.
    pub task: ScheduledTask,
    /// When the schedule runs, or `None` if the device watches its folder and syncs on every
    /// change.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub timing: Option<Timing>,
    /// The name of the time zone, such as `Europe/Berlin`.
    pub time_zone: String,
    /// When the schedule was created.
    #[serde(rename = "made")]
    pub created_at: Timestamp,
    /// False if the schedule is disabled.
    pub is_enabled: bool,
    /// The time of the next run. For a watched folder, this is when the device should start
    /// watching, or `None` while it is watching.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_run: Option<Timestamp>,
    /// All runs due up to this time have been started.
    #[serde(rename = "begun_until")]
    pub(crate) started_up_to: Timestamp,
    /// The current run, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "run")]
    pub current_run: Option<ScheduledRun>,
    /// The last finished run or failed attempt.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "last")]
    pub last_run: Option<LastRun>,
    /// Fields that this release does not know.
    #[serde(flatten)]
    pub unknown_fields: UnknownFields,
}

/// A run that has started and not yet finished.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScheduledRun {
    /// The ID of the lease, which the runner (the device or server that executes the run) sends
    /// with each report. `None` while the run waits for another attempt.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "lease")]
    pub lease_id: Option<String>,
    /// When the current attempt started.
    #[serde(rename = "began")]
    pub started_at: Timestamp,
    /// How many attempts have failed.
    pub failures: u32,
    /// When the lease expires unless renewed, or when the next attempt starts.
    #[serde(rename = "until")]
    pub due_at: Timestamp,
}

/// A finished run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastRun {
    /// When it began.
    #[serde(rename = "began")]
    pub started_at: Timestamp,
    /// The result of the run.
    pub outcome: RunOutcome,
}

/// Returns the outcome, truncated to the size limits of a record, because devices may send larger
/// outcomes.
pub(crate) fn truncate_outcome(outcome: &RunOutcome) -> RunOutcome {
    let mut bytes = 0;
    let mut truncated = RunOutcome {
        error: outcome.error.as_deref().map(truncate_error),
        ..RunOutcome::default()
    };
    for (name, amount) in &outcome.counts {
        bytes += json_len((name, amount));
        if bytes > MAX_COUNTS_BYTES {
            break;
        }
        truncated.counts.insert(name.clone(), *amount);
    }
    truncated
}

/// Truncates a long error message for storage, ending it with an ellipsis.
fn truncate_error(error: &str) -> String {
    if json_len(error) <= MAX_ERROR_BYTES {
        return error.to_owned();
    }
    let mut bytes = json_len('…');
    let mut truncated = String::new();
    for character in error.chars() {
        // Subtract the two quotation marks that JSON puts around a character.
        bytes += json_len(character) - 2;
        if bytes > MAX_ERROR_BYTES {
            break;
        }
        truncated.push(character);
    }
    truncated.push('…');
    truncated
}

/// Returns the length of a value in JSON.
fn json_len(value: impl Serialize) -> usize {
    serde_json::to_string(&value)
        .expect("text and numbers serialize to JSON")
        .len()
}

impl ScheduledTask {
    /// Returns the ID of the device that runs it, or `None` for the server.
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

    /// Returns the key prefix in [`Schedule::BY_RUNNER`] for a device, or for the server. The
    /// prefix ends in NUL, which device IDs cannot contain, so it does not match a longer ID.
    pub(crate) fn runner_prefix(device: Option<&str>) -> Vec<u8> {
        [device.unwrap_or_default().as_bytes(), &[0]].concat()
    }

    /// Returns true if the device watches its folder, instead of syncing it at fixed times.
    pub(crate) fn is_watched(&self) -> bool {
        self.timing.is_none()
    }

    /// Returns when the schedule next needs attention: the time of the next run or attempt, or the
    /// end of the current lease, after which the runner is considered lost. Returns `None` for a
    /// disabled schedule, and for one without further runs.
    pub(crate) fn due_at(&self) -> Option<Timestamp> {
        if !self.is_enabled {
            return None;
        }
        match &self.current_run {
            Some(run) => Some(run.due_at),
            None => self.next_run,
        }
    }

    /// Returns the schedule's time zone. Falls back to UTC if this machine no longer knows the
    /// zone, so that the schedule still runs.
    pub(crate) fn zone(&self) -> TimeZone {
        TimeZone::get(&self.time_zone).unwrap_or(TimeZone::UTC)
    }

    /// Returns the times of the next `count` runs. The list is empty if the schedule is disabled,
    /// or if the device watches its folder instead.
    pub fn next_runs(&self, count: usize) -> Vec<Timestamp> {
        if !self.is_enabled {
            return Vec::new();
        }
        let Some(timing) = &self.timing else {
            return Vec::new();
        };

        let zone = self.zone();
        let all = std::iter::successors(self.next_run, |last_run| {
            timing.next_after(*last_run, &zone)
        });
        all.take(count).collect()
    }
}

impl Stored for Schedule {
    const TABLE: RecordTable = RecordTable::Schedules;

    fn key(&self) -> Vec<u8> {
        self.id.clone().into_bytes()
    }

    fn indexes(&self) -> Vec<(u8, Vec<u8>)> {
        let mut indexes = vec![(Self::BY_USER, self.user.clone().into_bytes())];
        if let Some(due_at) = self.due_at() {
            let mut key = Self::runner_prefix(self.task.device());
            key.extend(sortable_time(due_at));
            indexes.push((Self::BY_RUNNER, key));
        }
        indexes
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;
    use std::collections::BTreeMap;

    #[test]
    fn outcome_keeps_numbers_and_list_lengths() {
        let response = json!({ "sent": 3, "damaged": ["a", "b"], "path": "x", "recounted": null });
        let expected =
            [("damaged", 2), ("sent", 3)].map(|(name, amount)| (name.to_owned(), amount));
        assert_eq!(
            RunOutcome::from_response(&response).counts,
            BTreeMap::from(expected)
        );
        assert_eq!(
            RunOutcome::from_response(&json!([1, 2])),
            RunOutcome::default()
        );
    }

    #[test]
    fn a_thousand_runs_fit_in_one_page() {
        for text in ["x", "ü", "\"", "\0", "🙂"] {
            let counts = (0..1000)
                .map(|number| (format!("{number:03}{text}"), u64::MAX))
                .collect();
            let recorded = truncate_outcome(&RunOutcome {
                counts,
                error: Some(text.repeat(1000)),
            });
            let error = recorded.error.as_deref().expect("there is an error");
            assert!(error.starts_with(text) && error.ends_with('…') && !recorded.counts.is_empty());
            // The rest of an event takes up to 510 bytes, including a client name of 100 bytes.
            assert!(1000 * (json_len(&recorded) + 510) < 2 << 20, "{recorded:?}");
        }
        let short = RunOutcome {
            counts: BTreeMap::new(),
            error: Some("x".repeat(510)),
        };
        assert_eq!(truncate_outcome(&short), short);
    }
}
