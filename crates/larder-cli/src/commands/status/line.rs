//! `larder status --line`: transfer activity in one line, for status bars and prompts.

use crate::cli::output::{count, size};
use crate::control::fetches::TransferAnswer;
use crate::control::status::StatusAnswer;
use larder_policy::{NetworkMode, TransferState};

/// Returns the activity of all these drives together: `↓ 2.1 MiB/s 37 % · ↑ 3 waiting`, or `✓` if
/// nothing moves or waits. `dead` is the number of mounts whose processes died.
pub fn summarise(statuses: &[StatusAnswer], dead: usize) -> String {
    let mut parts = Vec::new();
    if dead > 0 {
        parts.push(count(dead as u64, "dead mount"));
    }
    for link in [NetworkMode::Offline, NetworkMode::Metered] {
        if statuses.iter().any(|status| status.limits.link == Some(link)) {
            parts.push(link.word().to_owned());
        }
    }
    if statuses.iter().any(|status| status.limits.server_trouble.is_some()) {
        parts.push("no server".to_owned());
    }
    let fetches: Vec<&TransferAnswer> = statuses
        .iter()
        .flat_map(|status| &status.transfers)
        .flat_map(|transfers| &transfers.fetches)
        .collect();
    let of_state = |states: &[TransferState]| -> Vec<&TransferAnswer> {
        fetches.iter().copied().filter(|file| states.contains(&file.state)).collect()
    };
    let moving = of_state(&[TransferState::InProgress, TransferState::Pending, TransferState::Paused]);
    if !moving.is_empty() {
        let sum = |amount: fn(&TransferAnswer) -> u64| moving.iter().map(|file| amount(file)).sum::<u64>();
        let percent = sum(|file| file.done_bytes) * 100 / sum(|file| file.total_bytes).max(1);
        let is_paused = moving.iter().all(|file| file.state == TransferState::Paused);
        let speed = if is_paused {
            "paused".to_owned()
        } else {
            format!("{}/s", size(sum(|file| file.speed_bytes_per_s)))
        };
        parts.push(format!("↓ {speed} {percent} %"));
    }
    let failed = of_state(&[TransferState::Failed]).len();
    if failed > 0 {
        parts.push(format!("↓ {failed} failed"));
    }
    let waiting: u64 = statuses.iter().flat_map(|status| &status.not_sent).map(|queue| queue.changes).sum();
    if waiting > 0 {
        parts.push(format!("↑ {waiting} waiting"));
    }
    if parts.is_empty() { "✓".to_owned() } else { parts.join(" · ") }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn shown(statuses: &[Value]) -> String {
        shown_beside_dead(statuses, 0)
    }

    fn shown_beside_dead(statuses: &[Value], dead: usize) -> String {
        let decoded = statuses
            .iter()
            .map(|status| serde_json::from_value(status.clone()).expect("the status is valid"));
        summarise(&decoded.collect::<Vec<StatusAnswer>>(), dead)
    }

    #[test]
    fn the_line_shows_transfers_and_waiting_changes() {
        let file = |state: &str, done: u64, speed: u64| {
            json!({
                "state": state,
                "done_bytes": done,
                "total_bytes": 100,
                "speed_bytes_per_s": speed,
            })
        };
        let moving = json!({
            "fetches": [file("active", 50, 2 << 20), file("queued", 24, 0), file("done", 100, 0)],
            "not_sent": { "changes": 2 },
        });
        let other = json!({ "fetches": [], "not_sent": { "changes": 1 } });
        assert_eq!(shown(&[moving, other.clone()]), "↓ 2.0 MiB/s 37 % · ↑ 3 waiting");
        let held = json!({
            "fetches": [file("paused", 10, 0), file("failed", 0, 0)],
            "limits": { "link": "metered" },
        });
        assert_eq!(shown(&[held]), "metered · ↓ paused 10 % · ↓ 1 failed");
        assert_eq!(shown(&[json!({ "limits": { "server_trouble": "it is off" } })]), "no server");
        assert_eq!(shown(&[json!({ "pid": 7 })]), "✓");
        assert_eq!(shown_beside_dead(&[other], 2), "2 dead mounts · ↑ 1 waiting");
    }
}
