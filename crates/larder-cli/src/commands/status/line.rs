//! `larder status --line`: transfer activity in one line, for status bars and prompts.

use crate::output::{count, size};
use larder_daemon::control::fetches::{TransferResponse, Transfers};
use larder_daemon::control::status::StatusResponse;
use larder_device::problems::DeviceProblemCode;
use larder_policy::{NetworkMode, TransferState};
use std::collections::BTreeSet;

/// Summarizes the combined activity of the drives, such as `↓ 2.1 MiB/s 37 % · ↑ 3 waiting`, or `✓`
/// when idle and without problems. `dead_mounts` is the number of mounts whose process has died.
pub fn summarize(statuses: &[StatusResponse], dead_mounts: usize) -> String {
    let mut parts = Vec::new();
    let lists = statuses.iter().flat_map(|status| &status.problems);
    let problems = lists.flatten().count();
    if problems > 0 {
        parts.push(count(problems as u64, "problem"));
    }

    let mut codes = BTreeSet::new();
    for status in statuses {
        codes.extend(status.device_problems.iter().map(|problem| problem.code));
    }
    parts.extend(codes.iter().map(|code| code.label().to_owned()));

    if dead_mounts > 0 {
        parts.push(count(dead_mounts as u64, "dead mount"));
    }
    for mode in [NetworkMode::Paused, NetworkMode::Metered] {
        if statuses
            .iter()
            .any(|status| status.limits.link == Some(mode))
        {
            parts.push(mode.as_str().to_owned());
        }
    }
    let has_connection_error = statuses
        .iter()
        .any(|status| status.limits.server_error.is_some());
    let is_explained = [
        DeviceProblemCode::LoginNeeded,
        DeviceProblemCode::ProjectGone,
        DeviceProblemCode::Unreachable,
    ]
    .iter()
    .any(|code| codes.contains(code));
    if has_connection_error && !is_explained {
        parts.push("no server".to_owned());
    }

    let transfers: Vec<&Transfers> = statuses
        .iter()
        .flat_map(|status| &status.transfers)
        .collect();
    for download in transfers.iter().flat_map(|mount| &mount.downloads) {
        let program = &download.program;
        if download.paused {
            parts.push(format!("↓ paused {program}"));
        } else {
            parts.push(format!(
                "↓ {}/s {program}",
                size(download.speed_bytes_per_s)
            ));
        }
    }

    let fetches: Vec<&TransferResponse> = transfers
        .iter()
        .flat_map(|transfers| &transfers.fetches)
        .collect();
    let in_states = |states: &[TransferState]| -> Vec<&TransferResponse> {
        fetches
            .iter()
            .copied()
            .filter(|file| states.contains(&file.state))
            .collect()
    };

    let unfinished = in_states(&[
        TransferState::InProgress,
        TransferState::Pending,
        TransferState::Paused,
    ]);
    if !unfinished.is_empty() {
        let sum = |amount: fn(&TransferResponse) -> u64| {
            unfinished.iter().map(|file| amount(file)).sum::<u64>()
        };
        let done_bytes = sum(|file| file.done_bytes);
        let total_bytes = sum(|file| file.total_bytes);
        let percent = done_bytes * 100 / total_bytes.max(1);
        let is_paused = unfinished
            .iter()
            .all(|file| file.state == TransferState::Paused);
        let speed = if is_paused {
            "paused".to_owned()
        } else {
            format!("{}/s", size(sum(|file| file.speed_bytes_per_s)))
        };
        parts.push(format!("↓ {speed} {percent} %"));
    }

    let failed = in_states(&[TransferState::Failed]).len();
    if failed > 0 {
        parts.push(format!("↓ {failed} failed"));
    }

    let waiting: u64 = statuses
        .iter()
        .flat_map(|status| &status.unsent)
        .map(|queue| queue.changes)
        .sum();
    if waiting > 0 {
        parts.push(format!("↑ {waiting} waiting"));
    }
    let mut queues = statuses.iter().flat_map(|status| &status.unsent);
    if queues.any(|queue| !queue.being_written.is_empty()) {
        parts.push("↑ still open".to_owned());
    }

    if parts.is_empty() {
        "✓".to_owned()
    } else {
        parts.join(" · ")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn line(statuses: &[Value]) -> String {
        line_with_dead_mounts(statuses, 0)
    }

    fn line_with_dead_mounts(statuses: &[Value], dead_mounts: usize) -> String {
        let decoded = statuses
            .iter()
            .map(|status| serde_json::from_value(status.clone()).expect("the status is valid"));
        summarize(&decoded.collect::<Vec<StatusResponse>>(), dead_mounts)
    }

    #[test]
    fn line_shows_pauses_and_programs_that_download() {
        let downloads = json!([
            { "program": "restic", "speed_bytes_per_s": 4 << 20 },
            { "program": "cp", "paused": true },
        ]);
        assert_eq!(
            line(&[json!({ "downloads": downloads })]),
            "↓ 4.0 MiB/s restic · ↓ paused cp"
        );
        assert_eq!(line(&[json!({ "limits": { "link": "paused" } })]), "paused");
    }

    #[test]
    fn line_shows_transfers_and_waiting_changes() {
        let file = |state: &str, done: u64, speed: u64| {
            json!({
                "state": state,
                "done_bytes": done,
                "total_bytes": 100,
                "speed_bytes_per_s": speed,
            })
        };
        let unfinished = json!({
            "fetches": [file("active", 50, 2 << 20), file("queued", 24, 0), file("done", 100, 0)],
            "unsent": { "changes": 2 },
        });
        let other = json!({ "fetches": [], "unsent": { "changes": 1 } });
        assert_eq!(
            line(&[unfinished, other.clone()]),
            "↓ 2.0 MiB/s 37 % · ↑ 3 waiting"
        );
        let paused = json!({
            "fetches": [file("paused", 10, 0), file("failed", 0, 0)],
            "limits": { "link": "metered" },
        });
        assert_eq!(line(&[paused]), "metered · ↓ paused 10 % · ↓ 1 failed");
        assert_eq!(
            line(&[json!({ "limits": { "server_error": "it is off" } })]),
            "no server"
        );
        assert_eq!(line(&[json!({ "pid": 7 })]), "✓");
        assert_eq!(
            line_with_dead_mounts(&[other], 2),
            "2 dead mounts · ↑ 1 waiting"
        );
    }
}
