//! The state of a drive or a file as text. `control::status` finds the values, and `--json` prints them
//! without this file.

use crate::cli::commands::limit::{mode, summary};
use crate::cli::commands::push::add_changes;
use crate::cli::drive_copy;
use crate::cli::output::{Fields, Table, count, duration, files, number, size};
use crate::control::fetches::{CauseAnswer, TransferAnswer, Transfers};
use crate::control::limits::LimitsAnswer;
use crate::control::status::{LockAnswer, PathStatus, ServerAnswer, StatusAnswer, StoredPath};
use crate::time::local;
use larder_drive::fetch::Switches;
use larder_policy::{NetworkMode, TransferState};
use larder_remote::PeersStatus;
use larder_sync::PublishStatus;

/// The amount of detail that is shown.
#[derive(Clone, Copy, Debug)]
pub struct Detail {
    /// Also what only developers need, and fetches that have ended.
    pub verbose: bool,
    /// Maximum number of fetches in the list.
    pub fetches_max: usize,
}

/// Returns the state of a drive.
pub fn drive(status: &StatusAnswer, detail: Detail) -> String {
    let mut fields = Fields::default();
    match status.pid {
        Some(pid) => fields.add("Process", pid),
        None => fields.add("Process", "none, this drive is neither served nor mounted"),
    }
    fields.add_each("WebDAV", &status.url);
    fields.add_each("Certificate", &status.fingerprint);
    fields.add_each("Valid until", status.certificate_end.as_deref().map(local));
    fields.add_each("Mounted", status.mounts.iter().map(|dir| dir.display()));
    for (dir, entries) in status.hidden.iter().flatten() {
        let entries = if *entries == 1 { "1 entry".to_owned() } else { format!("{entries} entries") };
        fields.add("Hidden", format!("{entries} of the folder below the mount at {dir}"));
    }
    fields.add("Data", status.data.display());
    fields.add("Files", files(status.nodes));
    let deleted = if status.with_deleted { ", with deleted files" } else { "" };
    fields.add("Size", format!("{}{deleted}", size(status.used_bytes)));
    fields.add("Free", size(status.available_bytes));
    fields.add_each("Copy", status.copy.as_ref().map(drive_copy::summary));
    if let Some(limits) = summary(&status.limits) {
        fields.add("Limits", limits);
    }
    if let Some(link) = status.limits.link.filter(|link| detail.verbose || *link != NetworkMode::Online) {
        fields.add("Network", mode(link));
    }
    match &status.server {
        Some(server) => fields.add("Server", connection(server, &status.limits)),
        None => fields.add_each("Server", &status.limits.server_trouble),
    }
    if let Some(peers) = &status.peers {
        add_peers(&mut fields, peers, detail.verbose);
    }
    let refused = status.refuses_changes.iter();
    fields.add_each("Changes", refused.map(|why| format!("refused until the server grants ids: {why}")));
    fields.add_each("Not stored", status.not_stored.iter().flatten());
    if let Some(published) = &status.published {
        let is_sent = status.not_sent.as_ref().is_none_or(|unsent| unsent.changes == 0);
        fields.add("Published", publication(published, is_sent));
    }
    if let Some(unsent) = &status.not_sent {
        if unsent.changes == 0 && status.not_stored.is_none() {
            fields.add("Changes", "all sent");
        }
        add_changes(&mut fields, unsent, detail.verbose);
    }
    with_transfers(fields, status.transfers.as_ref(), detail)
}

/// Describes the connection of a device to its server.
fn connection(server: &ServerAnswer, limits: &LimitsAnswer) -> String {
    let ServerAnswer { url, synced } = server;
    match (&limits.server_trouble, synced) {
        _ if limits.link == Some(NetworkMode::Offline) => format!("{url}, offline mode"),
        (None, Some(_)) => format!("{url}, connected"),
        (None, None) => format!("{url}, connecting"),
        (Some(trouble), Some(synced)) => format!("{trouble}; last in agreement {}", local(synced)),
        (Some(trouble), None) => format!("{trouble}; not reached since the start"),
    }
}

/// Adds from where bytes have come, and the peers with which some have moved.
fn add_peers(fields: &mut Fields, peers: &PeersStatus, verbose: bool) {
    fields.add_each("Listening", peers.listens.iter().filter(|_| verbose));
    if !peers.devices.is_empty() {
        let near = size(peers.devices.iter().map(|peer| peer.received_bytes).sum());
        fields.add("Received", format!("{} from the server, {near} from peers", size(peers.server_bytes)));
    }
    for peer in peers.devices.iter().filter(|peer| verbose || peer.received_bytes + peer.sent_bytes > 0) {
        let at = peer.address.map_or_else(String::new, |address| format!(" at {address}"));
        let trouble = peer.trouble.as_ref().map_or_else(String::new, |trouble| format!("; {trouble}"));
        let [received, sent] = [peer.received_bytes, peer.sent_bytes].map(size);
        fields.add("Peer", format!("{}{at}: {received} received, {sent} sent{trouble}", peer.name));
    }
}

/// Describes the state of a published folder. `is_sent` is true if the server has all changes.
fn publication(published: &PublishStatus, is_sent: bool) -> String {
    let state = match &published.trouble {
        Some(trouble) => trouble.clone(),
        None if published.is_complete && is_sent => "everything is listed".to_owned(),
        None if published.is_complete => "all files are read, but not all are listed yet".to_owned(),
        None => format!("reading files, {} so far", size(published.read_bytes)),
    };
    match published.left_out {
        0 => state,
        left_out => format!("{state}; {} left out, see the log", count(left_out, "file")),
    }
}

/// Returns the state of a file or folder.
pub fn path(status: &PathStatus, detail: Detail) -> String {
    let mut fields = Fields::default();
    let stored = match status {
        PathStatus::Stored(stored) => stored,
        PathStatus::Unsaved { path, state, why } => {
            fields.add("Path", path);
            fields.add("State", format!("{state}: {why}"));
            return fields.to_string();
        }
    };
    let StoredPath { node, path, state, here, held_by, versions, locks, transfers } = &**stored;
    fields.add("Path", path);
    // That of a folder says nothing about the files in it.
    if node.kind != "folder" {
        let part = here.as_ref().filter(|part| !matches!(part.here_percent, 0 | 100));
        let percent = part.map_or_else(String::new, |part| format!(", {} %", part.here_percent));
        fields.add("State", format!("{state}{percent}"));
    }
    fields.add_each("Published by", held_by);
    fields.add("Kind", &node.kind);
    if node.kind == "file" {
        fields.add("Size", size(node.size_bytes));
    }
    fields.add("Modified", local(&node.modified));
    fields.add("Versions", versions);
    for LockAnswer { user, shared, until } in locks {
        let shared = if *shared { ", shared" } else { "" };
        fields.add("Locked", format!("by {user} until {}{shared}", local(until)));
    }
    if detail.verbose {
        fields.add("Changed", local(&node.changed));
        fields.add("Mode", &node.mode);
        fields.add("Node", node.id);
        if let Some(part) = here {
            fields.add(
                "Stored here",
                format!("{} in {}", size(part.here_bytes), count(part.here_ranges, "range")),
            );
        }
    }
    with_transfers(fields, transfers.as_ref(), detail)
}

/// Returns what caused fetches.
pub fn causes(causes: &[CauseAnswer]) -> String {
    if causes.is_empty() {
        return "Nothing was fetched recently\n".to_owned();
    }
    let mut table = Table::new(["Last", "Size", "Why", "Program", "Path"]);
    for CauseAnswer { path, why, process, pid, bytes, at, .. } in causes {
        let program = process.as_ref().zip(*pid).map(|(name, pid)| format!("{name} ({pid})"));
        table.add([local(at), size(*bytes), why.clone(), program.unwrap_or_default(), path.clone()]);
    }
    table.to_string()
}

/// Adds the sum of all fetches to the fields, and a list of those that have not ended.
fn with_transfers(mut fields: Fields, transfers: Option<&Transfers>, detail: Detail) -> String {
    let Some(transfers) = transfers else { return fields.to_string() };
    if let Some(paused) = paused(transfers.paused) {
        fields.add("Paused", paused);
    }
    let left = transfers.fetches_left;
    if left.files > 0 {
        let speed = match left.speed_bytes_per_s {
            0 => String::new(),
            speed => format!(" at {}/s", size(speed)),
        };
        let time = left.left_s.map_or_else(String::new, |left| format!(", {} left", duration(left)));
        let what = format!("{}, {} to come{speed}{time}", count(left.files, "file"), size(left.left_bytes));
        fields.add("Fetching", what);
    }
    if transfers.wrong_chunks > 0 {
        let wrong = count(transfers.wrong_chunks, "chunk");
        fields.add("Damaged", format!("{wrong} with wrong content, refused and fetched again"));
    }
    let is_shown = |file: &&TransferAnswer| {
        detail.verbose || !file.state.has_ended() || file.state == TransferState::Failed
    };
    let shown: Vec<&TransferAnswer> = transfers.fetches.iter().filter(is_shown).collect();
    if shown.is_empty() {
        return fields.to_string();
    }
    let mut table = Table::new(["State", "Done", "Size", "Speed", "Left", "File"]);
    for file in shown.iter().take(detail.fetches_max) {
        table.add(row(file));
    }
    // The answer lists only a part of them. The others include some that have ended.
    let listed = transfers.fetches.iter().filter(|file| !file.state.has_ended()).count() as u64;
    let others = if detail.verbose {
        transfers.fetches_more.unwrap_or(0) as u64
    } else {
        left.files.saturating_sub(listed)
    };
    let unlisted = shown.len().saturating_sub(detail.fetches_max) as u64 + others;
    let more = if unlisted > 0 { format!("and {} more\n", number(unlisted)) } else { String::new() };
    format!("{fields}\n{table}{more}")
}

fn row(file: &TransferAnswer) -> [String; 6] {
    let is_active = file.state == TransferState::InProgress;
    let speed = format!("{}/s", size(file.speed_bytes_per_s));
    let why = file.why.as_ref().map_or_else(String::new, |why| format!(": {why}"));
    [
        file.state.word().to_owned(),
        format!("{} %", file.percent),
        size(file.total_bytes),
        if is_active { speed } else { String::new() },
        file.left_s.filter(|_| is_active).map_or_else(String::new, duration),
        format!("{}{why}", file.path),
    ]
}

fn paused(switches: Switches) -> Option<&'static str> {
    match switches {
        Switches { all: true, .. } | Switches { down: true, up: true, .. } => {
            Some("all fetches and pushes: `larder resume --all`")
        }
        Switches { down: true, .. } => Some("all fetches: `larder resume --down`"),
        Switches { up: true, .. } => Some("all pushes: `larder resume --up`"),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::control::fetches::FetchesLeft;
    use crate::control::status::UnsentChanges;

    const SHORT: Detail = Detail { verbose: false, fetches_max: 1 };

    fn fetch(state: TransferState, path: &str) -> TransferAnswer {
        let total_bytes = 4 << 20;
        let speed_bytes_per_s = 1 << 20;
        TransferAnswer {
            path: path.into(),
            state,
            percent: 50,
            total_bytes,
            speed_bytes_per_s,
            left_s: Some(2),
            ..TransferAnswer::default()
        }
    }

    #[test]
    fn fetches_have_a_sum_and_only_active_ones_a_row() {
        let transfers = Transfers {
            fetches: [
                fetch(TransferState::InProgress, "/a"),
                fetch(TransferState::Pending, "/b"),
                fetch(TransferState::Completed, "/c"),
            ]
            .into(),
            fetches_more: Some(1200),
            fetches_left: FetchesLeft {
                files: 1202,
                left_bytes: 3 << 30,
                speed_bytes_per_s: 1 << 20,
                left_s: Some(3072),
            },
            ..Transfers::default()
        };
        let shown = with_transfers(Fields::default(), Some(&transfers), SHORT);
        assert_eq!(
            shown,
            "Fetching  1,202 files, 3.0 GiB to come at 1.0 MiB/s, 51 min 12 s left\n\n\
             State   Done  Size     Speed      Left  File\n\
             active  50 %  4.0 MiB  1.0 MiB/s  2 s   /a\n\
             and 1,201 more\n"
        );
        let all =
            with_transfers(Fields::default(), Some(&transfers), Detail { verbose: true, fetches_max: 9 });
        assert!(all.contains("/c\n") && all.ends_with("and 1,200 more\n"), "{all}");
    }

    #[test]
    fn fetches_that_have_ended_are_not_counted() {
        let transfers = Transfers {
            fetches: vec![fetch(TransferState::InProgress, "/a")],
            fetches_more: Some(1000),
            fetches_left: FetchesLeft { files: 1, ..FetchesLeft::default() },
            ..Transfers::default()
        };
        let shown = with_transfers(Fields::default(), Some(&transfers), SHORT);
        assert!(shown.ends_with("  /a\n"), "{shown}");
    }

    #[test]
    fn a_folder_is_published_once_all_changes_are_sent() {
        let shown = |changes| {
            let published = Some(PublishStatus { is_complete: true, ..PublishStatus::default() });
            let not_sent = Some(UnsentChanges { changes, ..UnsentChanges::default() });
            drive(&StatusAnswer { published, not_sent, ..StatusAnswer::default() }, SHORT)
        };
        assert!(shown(0).contains("Published  everything is listed\n"), "{}", shown(0));
        assert!(shown(7).contains("Published  all files are read, but not all"), "{}", shown(7));
    }

    #[test]
    fn a_device_shows_its_connection_and_that_all_is_sent() {
        let shown = |trouble: Option<&str>, changes| {
            let server =
                Some(ServerAnswer { url: "https://h".into(), synced: Some("2026-12-22T23:10:00Z".into()) });
            let limits =
                LimitsAnswer { server_trouble: trouble.map(str::to_owned), ..LimitsAnswer::default() };
            let not_sent = Some(UnsentChanges { changes, ..UnsentChanges::default() });
            drive(&StatusAnswer { server, limits, not_sent, ..StatusAnswer::default() }, SHORT)
        };
        let well = shown(None, 0);
        assert!(well.contains("https://h, connected\n") && well.contains("all sent\n"), "{well}");
        let lost = shown(Some("https://h does not respond"), 2);
        assert!(lost.contains("does not respond; last in agreement 20"), "{lost}");
        assert!(!lost.contains("connected") && !lost.contains("all sent"), "{lost}");
    }

    #[test]
    fn numbers_that_include_deleted_files_say_so() {
        let shown = |with_deleted| {
            drive(&StatusAnswer { nodes: 8, used_bytes: 5, with_deleted, ..StatusAnswer::default() }, SHORT)
        };
        assert!(shown(true).contains(" 7, with folders and deleted files\n"), "{}", shown(true));
        assert!(shown(true).contains(" 5 B, with deleted files\n"), "{}", shown(true));
        assert!(shown(false).contains(" 5 B\n"), "{}", shown(false));
    }

    #[test]
    fn internals_need_the_verbose_option() {
        let limits = LimitsAnswer { link: Some(NetworkMode::Online), ..LimitsAnswer::default() };
        let not_sent = Some(UnsentChanges { sent_bytes: 1 << 20, ..UnsentChanges::default() });
        let status = StatusAnswer { pid: Some(7), limits, not_sent, ..StatusAnswer::default() };
        let short = drive(&status, SHORT);
        let long = drive(&status, Detail { verbose: true, ..SHORT });
        assert!(short.starts_with("Process  7\n") && !short.contains("Network"), "{short}");
        assert!(!short.contains("Server"), "{short}");
        assert!(long.contains("Network  online\n") && long.contains("Sent     1.0 MiB"), "{long}");
    }
}
