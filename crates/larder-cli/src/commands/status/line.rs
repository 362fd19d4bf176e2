//! `larder status --line`: transfer activity in one line, for status bars and prompts.

use crate::output::{count, duration, prefixed};
use crate::transfer_text::pace;
use larder_daemon::control::status::StatusResponse;
use larder_device::problems::DeviceProblemCode;
use larder_policy::NetworkMode;
use larder_policy::transfer::percent_of;
use larder_rest_proto::{
    FolderState, TransferActivity, TransferCause, TransferList, TransferTotals,
};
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

    for state in [
        FolderState::Syncing,
        FolderState::Waiting,
        FolderState::Paused,
    ] {
        let folders = statuses.iter().flat_map(|status| &status.folders);
        let number = folders.filter(|folder| folder.state == state).count();
        if number > 0 {
            parts.push(format!("{} {state}", count(number as u64, "folder")));
        }
    }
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

    let mut waiting = 0;
    for status in statuses {
        let changes = status.unsent.as_ref().map_or(0, |unsent| unsent.changes);
        let Some(list) = &status.transfers else {
            waiting += changes;
            continue;
        };

        add_downloads(&mut parts, list);
        if list.up.state == Some(TransferActivity::Active) {
            let time_left = prefixed(", ", list.up.left_s.map(duration));
            parts.push(format!("↑ {}{time_left}", progress(&list.up)));
        } else {
            waiting += changes.max(list.up.files);
        }
        if list.transfers.is_empty() && !list.paused.is_empty() {
            parts.push(count(list.paused.len() as u64, "paused path"));
        }
    }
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

/// Adds each program that is reading, and the total if there are other downloads too.
fn add_downloads(parts: &mut Vec<String>, list: &TransferList) {
    let mut reads = 0;
    for row in list.transfers.iter().map(|row| &row.transfer) {
        if let (TransferCause::Read, Some(program)) = (row.cause, &row.reader) {
            parts.push(format!(
                "↓ {} {program}",
                pace(row.state, row.speed_bytes_per_s)
            ));
            reads += 1;
        }
    }
    if list.down.files > reads {
        parts.push(format!("↓ {}", progress(&list.down)));
    } else if !list.pins.is_settled() {
        parts.push("↓ pins pending".to_owned());
    }
}

fn progress(totals: &TransferTotals) -> String {
    let state = totals.state.unwrap_or(TransferActivity::Queued);
    let percent = percent_of(totals.done_bytes, totals.total_bytes);
    format!("{} {percent} %", pace(state, totals.speed_bytes_per_s))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::transfer_text::tests::example;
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
        assert_eq!(
            line(&[json!({ "transfers": example() })]),
            "↓ paused cp · ↓ paused 25 % · ↑ 1.0 MiB/s 50 %, 2 s"
        );
        let idle = TransferList {
            paused: example().paused,
            ..TransferList::default()
        };
        assert_eq!(line(&[json!({ "transfers": idle })]), "1 paused path");
        assert_eq!(line(&[json!({ "limits": { "link": "paused" } })]), "paused");
    }

    #[test]
    fn check_mark_waits_for_pins_that_have_no_transfer_yet() {
        let mut status = json!({ "transfers": TransferList::default() });
        for (pins, expected) in [("checking", "↓ pins pending"), ("complete", "✓")] {
            status["transfers"]["pins"] = pins.into();
            assert_eq!(line(std::slice::from_ref(&status)), expected);
        }
    }

    #[test]
    fn line_shows_transfers_and_waiting_changes() {
        let mut list = TransferList::default();
        list.up.files = 2;
        let metered = json!({ "transfers": list, "limits": { "link": "metered" } });
        let other = json!({ "unsent": { "changes": 1 } });
        assert_eq!(line(&[metered, other.clone()]), "metered · ↑ 3 waiting");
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
