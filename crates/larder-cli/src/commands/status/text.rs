//! Formats the status of a drive or file as text. The values come from `control::status`, and
//! `--json` bypasses this module.

use crate::backup;
use crate::commands::limit::{add_server_limits, mode, summary};
use crate::commands::push::{add_changes, add_device_problems, add_folders, scheduled_exception};
use crate::named_path::{NamedPath, pasteable};
use crate::output::{self, Fields, Table, count, files, prefixed, size};
use crate::transfer_text;
use larder_client::PeersStatus;
use larder_daemon::control::fetches::{FetchCauseResponse, Fetches};
use larder_daemon::control::limits::LimitsResponse;
use larder_daemon::control::status::{
    LockResponse, PathStatus, ServerResponse, StatusResponse, StoredPath,
};
use larder_policy::NetworkMode;
use larder_rest_api::ServerProblem;
use larder_rest_proto::{LargeHistory, PinState, SpaceUsage, TransferList};
use larder_sync::PublishStatus;
use larder_sync::evictor::DiskUsage;
use larder_system::shell::shell_quote;
use larder_system::time::to_local;
use std::path::Path;

/// The amount of detail that is shown.
#[derive(Clone, Copy, Debug)]
pub struct Detail {
    /// Whether to include internals.
    pub verbose: bool,
    /// Maximum number of transfers in the list.
    pub max_rows: usize,
}

/// Formats the status of a drive.
pub fn drive(status: &StatusResponse, detail: Detail) -> String {
    let mut fields = Fields::default();
    match status.pid {
        Some(pid) => fields.add("Process", pid),
        None => fields.add("Process", "none (the drive is not being served or mounted)"),
    }
    fields.add_each("Browser", status.app_url().map(|url| format!("{url}/")));
    fields.add_each("WebDAV", &status.url);
    fields.add_each("Certificate", &status.fingerprint);
    fields.add_each(
        "Valid until",
        status.certificate_expires.as_deref().map(to_local),
    );

    fields.add_each("Mounted", status.mounts.iter().map(|dir| dir.display()));
    for (dir, entries) in status.hidden.iter().flatten() {
        let entries = if *entries == 1 {
            "1 entry".to_owned()
        } else {
            format!("{entries} entries")
        };
        fields.add(
            "Hidden",
            format!("{entries} in the folder underneath the mount at {dir}"),
        );
    }

    fields.add("Data", status.data.display());
    // A device that only syncs folders mirrors no project.
    let has_only_folders = status.nodes == 0 && !status.folders.is_empty();
    if !has_only_folders {
        fields.add("Files", files(status.nodes));
        let deleted = if status.with_deleted {
            ", including deleted files"
        } else {
            ""
        };
        fields.add("Size", format!("{}{deleted}", size(status.used_bytes)));
        fields.add("Free", size(status.available_bytes));
        fields.add_each("On disk", status.disk.as_ref().map(format_disk_usage));
    }
    let is_device = status.server.is_some();
    match &status.space {
        Some(space) => add_space(&mut fields, space),
        None if status.running && !is_device => fields.add("Stored", "not measured yet"),
        None => {}
    }
    fields.add_each("Backup", status.backup.as_ref().map(backup::summary));

    if let Some(limits) = summary(&status.limits) {
        fields.add("Limits", limits);
    }
    add_server_limits(&mut fields, &status.limits);
    if let Some(link) = status.limits.link
        && (detail.verbose || link != NetworkMode::Online)
    {
        fields.add("Network", mode(link));
    }
    match &status.server {
        Some(server) if has_only_folders && status.limits.server_error.is_none() => {
            fields.add("Server", &server.url)
        }
        Some(server) => fields.add("Server", format_connection(server, &status.limits)),
        None => fields.add_each("Server", &status.limits.server_error),
    }
    if let Some(peers) = &status.peers {
        add_peers(&mut fields, peers, detail.verbose);
    }

    if let Some(reason) = &status.write_error {
        fields.add(
            "Changes",
            format!("rejected until the server grants new IDs: {reason}"),
        );
    }
    if !status.waiting_for_space.is_empty() {
        let programs = status.waiting_for_space.join(", ");
        fields.add(
            "Waiting",
            format!("{programs}, until uploads make room on the disk"),
        );
    }
    fields.add_each("Not stored", status.not_stored.iter().flatten());
    let interrupted = status
        .interrupted
        .iter()
        .map(|path| shell_quote(path) + ": was open during a crash; check that it is complete");
    fields.add_each("Interrupted", interrupted);

    if let Some(published) = &status.published {
        let is_sent = status
            .unsent
            .as_ref()
            .is_none_or(|unsent| unsent.changes == 0);
        fields.add("Published", format_publication(published, is_sent));
    }
    add_folders(&mut fields, &status.folders);
    for (dir, shown) in &status.shown {
        let prefix = format!("{}: ", dir.display());
        // These folders are on the server itself, so no changes wait to be sent.
        let is_sent = true;
        let state = format_publication(shown, is_sent);
        // An I/O error already starts with the path.
        let state = state.trim_start_matches(&prefix);
        fields.add("Folder", format!("{prefix}{state}"));
    }

    if let Some(unsent) = &status.unsent {
        if unsent.is_all_sent() && status.device_problems.is_empty() {
            fields.add(
                "Changes",
                format!("all sent{}", scheduled_exception(unsent)),
            );
        }
        add_changes(&mut fields, unsent, detail.verbose);
    }
    add_device_problems(&mut fields, &status.device_problems);
    if let Some(problems) = &status.problems {
        add_problems(&mut fields, problems);
    }
    with_transfers(
        fields,
        status.fetches.as_ref(),
        status.transfers.as_ref(),
        detail,
    )
}

/// Describes what takes up a device's disk.
fn format_disk_usage(usage: &DiskUsage) -> String {
    let mut text = format!(
        "{} pinned, {} cached, {} unsent",
        size(usage.pinned_bytes),
        size(usage.cached_bytes),
        size(usage.unsent_bytes)
    );
    if usage.in_use_bytes > 0 {
        text += &format!(", {} in use", size(usage.in_use_bytes));
    }
    text
}

/// Adds a server's problems, each with its next step.
fn add_problems(fields: &mut Fields, problems: &[ServerProblem]) {
    if problems.is_empty() {
        fields.add("Health", "no problems");
    }
    for problem in problems {
        let since = to_local(&problem.since);
        let code = problem.code.name();
        fields.add(
            "Problem",
            format!("{} ({code}, since {since})", problem.sentence()),
        );
        fields.add("", &problem.next_step);
    }
}

/// Adds fields for where the disk space went, and for the files with the largest history.
fn add_space(fields: &mut Fields, space: &SpaceUsage) {
    let parts = [
        (space.current_bytes, "current files"),
        (space.version_bytes, "earlier versions"),
        (space.deleted_bytes, "deleted files"),
        (space.garbage_bytes, "not yet cleaned up"),
        (space.other_bytes, "index, thumbnails and reserve"),
    ];
    let total = size(parts.iter().map(|(bytes, _)| bytes).sum());
    let offloaded = match space.offloaded_bytes {
        0 => String::new(),
        bytes => format!(" ({} offloaded)", size(bytes)),
    };

    fields.add(
        "Stored",
        format!(
            "{total}{offloaded} in all projects, as of {}",
            to_local(&space.measured_at)
        ),
    );
    for (bytes, name) in parts {
        fields.add("", format!("{:>10}  {name}", size(bytes)));
    }

    fields.add_each(
        "History",
        space.largest_histories.iter().map(format_history),
    );
}

fn format_history(history: &LargeHistory) -> String {
    let path = history.project.clone() + &output::path(&history.path);
    format!(
        "{:>10}  {}, {}",
        size(history.bytes),
        shell_quote(&path),
        count(history.versions, "earlier version")
    )
}

/// Describes the connection of a device to its server.
fn format_connection(server: &ServerResponse, limits: &LimitsResponse) -> String {
    let ServerResponse { url, synced } = server;
    match (&limits.server_error, synced) {
        (None, Some(_)) => format!("{url}, connected"),
        (None, None) => format!("{url}, connecting"),
        (Some(error), Some(synced)) => format!("{error}; last synced {}", to_local(synced)),
        (Some(error), None) => error.clone(),
    }
}

/// Adds fields for how much came from the server and from peers, and for each peer that exchanged
/// data.
fn add_peers(fields: &mut Fields, peers: &PeersStatus, verbose: bool) {
    if verbose {
        fields.add_each("Listening", &peers.listens);
    }
    if !peers.devices.is_empty() {
        let from_peers = size(peers.devices.iter().map(|peer| peer.received_bytes).sum());
        fields.add(
            "Received",
            format!(
                "{} from the server, {from_peers} from peers",
                size(peers.server_bytes)
            ),
        );
    }

    for peer in &peers.devices {
        if !verbose && peer.received_bytes + peer.sent_bytes == 0 {
            continue;
        }
        let at = prefixed(" at ", peer.address);
        let error = prefixed("; ", peer.error.as_ref());
        let received = size(peer.received_bytes);
        let sent = size(peer.sent_bytes);
        fields.add(
            "Peer",
            format!("{}{at}: {received} received, {sent} sent{error}", peer.name),
        );
    }
}

/// Describes the state of a published folder. `is_sent` is true if the server has all changes.
fn format_publication(published: &PublishStatus, is_sent: bool) -> String {
    let state = match &published.last_error {
        Some(error) => error.clone(),
        None if published.is_complete && is_sent => "everything is listed".to_owned(),
        None if published.is_complete => {
            "all files are scanned, but not all are listed yet".to_owned()
        }
        None => format!("scanning files, {} so far", size(published.read_bytes)),
    };
    let state = match published.skipped_count {
        0 => state,
        skipped => format!("{state}; {} skipped, see the log", count(skipped, "file")),
    };
    match &published.warning {
        Some(warning) => format!("{state}; {warning}"),
        None => state,
    }
}

/// Formats the status of the file or folder that the user has named as `argument`.
pub fn path(argument: &Path, status: &PathStatus, detail: Detail) -> String {
    let mut fields = Fields::default();
    fields.add("Path", pasteable(argument));
    let stored = match status {
        PathStatus::Stored(stored) => stored,
        PathStatus::Unsaved { state, reason, .. } => {
            fields.add("State", format!("{state}: {reason}"));
            return fields.to_string();
        }
    };
    let StoredPath {
        node,
        path,
        state,
        here,
        held_by,
        versions,
        locks,
        fetches,
        transfers,
    } = &**stored;

    // A folder's state says nothing about the files in it.
    if node.kind != "folder" {
        match here.as_ref().map(|availability| availability.local_percent) {
            None | Some(0 | 100) => fields.add("State", state),
            Some(percent) => fields.add("State", format!("{state}, {percent} %")),
        }
    }

    fields.add_each("Published by", held_by);
    fields.add("Kind", &node.kind);
    if node.kind == "file" {
        fields.add("Size", size(node.size_bytes));
    }
    fields.add("Modified", to_local(&node.modified));
    fields.add_each("Versions", versions);
    for LockResponse {
        user,
        shared,
        expires,
    } in locks
    {
        let shared = if *shared { ", shared" } else { "" };
        fields.add(
            "Locked",
            format!("by {user} until {}{shared}", to_local(expires)),
        );
    }

    if detail.verbose {
        fields.add("Changed", to_local(&node.changed));
        fields.add("Mode", &node.mode);
        fields.add("Node", node.id);
        if let Some(availability) = here {
            fields.add(
                "Stored here",
                format!(
                    "{} in {}",
                    size(availability.local_bytes),
                    count(availability.local_ranges, "range")
                ),
            );
        }
    }

    let all_fetches = fetches.iter().flat_map(|fetches| &fetches.fetches);
    let named = NamedPath { argument, path };
    let failures = all_fetches.filter_map(|file| {
        let reason = file.reason.as_ref()?;
        Some(format!("{}: {reason}", named.pasteable(&file.path)))
    });
    fields.add_each("Failed", failures.take(detail.max_rows));
    with_transfers(fields, fetches.as_ref(), transfers.as_ref(), detail)
}

/// Formats the causes of recent fetches as a table.
pub fn causes(causes: &[FetchCauseResponse]) -> String {
    if causes.is_empty() {
        return "Nothing was fetched recently\n".to_owned();
    }

    let mut table = Table::new(["Last", "Size", "Why", "Program", "Path"]);
    for cause in causes {
        let program = match (&cause.process, cause.pid) {
            (Some(name), Some(pid)) => format!("{name} ({pid})"),
            _ => String::new(),
        };
        table.add([
            to_local(&cause.at),
            size(cause.bytes),
            cause.reason.clone(),
            program,
            shell_quote(&cause.path),
        ]);
    }
    table.to_string()
}

/// Formats `fields` with the totals of the transfers added, followed by a table of the transfers.
fn with_transfers(
    mut fields: Fields,
    fetches: Option<&Fetches>,
    transfers: Option<&TransferList>,
    detail: Detail,
) -> String {
    if let Some(fetches) = fetches
        && fetches.wrong_chunks > 0
    {
        let corrupt = count(fetches.wrong_chunks, "chunk");
        fields.add(
            "Damaged",
            format!("{corrupt} arrived corrupt and had to be fetched again"),
        );
    }

    let Some(list) = transfers else {
        return fields.to_string();
    };
    let pins = match list.pins {
        PinState::None => None,
        PinState::Complete => Some("all on this device"),
        PinState::Checking => Some("not checked yet"),
        PinState::Fetching | PinState::Blocked => Some("not all on this device yet"),
    };
    fields.add_each("Pinned", pins);
    transfer_text::add_totals(&mut fields, list);
    format!("{fields}{}", transfer_text::table(list, detail.max_rows))
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_daemon::control::status::UnsentChanges;

    const SHORT: Detail = Detail {
        verbose: false,
        max_rows: 1,
    };

    #[test]
    fn folder_counts_as_published_once_all_changes_are_sent() {
        let shown = |changes| {
            let published = Some(PublishStatus {
                is_complete: true,
                ..PublishStatus::default()
            });
            let unsent = Some(UnsentChanges {
                changes,
                ..UnsentChanges::default()
            });
            drive(
                &StatusResponse {
                    published,
                    unsent,
                    ..StatusResponse::default()
                },
                SHORT,
            )
        };
        assert!(
            shown(0).contains("Published  everything is listed\n"),
            "{}",
            shown(0)
        );
        assert!(
            shown(7).contains("Published  all files are scanned, but not all"),
            "{}",
            shown(7)
        );
    }

    #[test]
    fn device_shows_its_connection_and_unsent_changes() {
        let shown = |error: Option<&str>, changes| {
            let server = Some(ServerResponse {
                url: "https://h".into(),
                synced: Some("2026-12-22T23:10:00Z".into()),
            });
            let limits = LimitsResponse {
                server_error: error.map(str::to_owned),
                ..LimitsResponse::default()
            };
            let unsent = Some(UnsentChanges {
                changes,
                ..UnsentChanges::default()
            });
            drive(
                &StatusResponse {
                    server,
                    limits,
                    unsent,
                    ..StatusResponse::default()
                },
                SHORT,
            )
        };
        let healthy = shown(None, 0);
        assert!(
            healthy.contains("https://h, connected\n") && healthy.contains("all sent\n"),
            "{healthy}"
        );
        let lost = shown(Some("https://h is not responding"), 2);
        assert!(lost.contains("is not responding; last synced 20"), "{lost}");
        assert!(
            !lost.contains("connected") && !lost.contains("all sent"),
            "{lost}"
        );
    }

    #[test]
    fn totals_say_when_they_include_deleted_files() {
        let shown = |with_deleted| {
            drive(
                &StatusResponse {
                    nodes: 8,
                    used_bytes: 5,
                    with_deleted,
                    ..StatusResponse::default()
                },
                SHORT,
            )
        };
        assert!(
            shown(true).contains(" 7, including folders and deleted files\n"),
            "{}",
            shown(true)
        );
        assert!(
            shown(true).contains(" 5 B, including deleted files\n"),
            "{}",
            shown(true)
        );
        assert!(shown(false).contains(" 5 B\n"), "{}", shown(false));
    }

    #[test]
    fn server_status_output() {
        let status = StatusResponse {
            pid: Some(4321),
            url: Some("http://127.0.0.1:4918/dav/home/".into()),
            mounts: vec!["/home/anna/Larder".into()],
            data: "/home/anna/.local/share/larder".into(),
            nodes: 1201,
            used_bytes: 3 << 30,
            available_bytes: 200 << 30,
            space: Some(SpaceUsage {
                measured_at: "then".into(),
                current_bytes: 2 << 30,
                version_bytes: 900 << 20,
                deleted_bytes: 60 << 20,
                other_bytes: 64 << 20,
                largest_histories: vec![LargeHistory {
                    project: "home".into(),
                    path: "vm.img".into(),
                    versions: 9,
                    bytes: 800 << 20,
                }],
                ..SpaceUsage::default()
            }),
            backup: Some(larder_daemon::backup::status::BackupResponse {
                role: larder_daemon::backup::status::Role::Primary,
                is_complete: true,
                ..Default::default()
            }),
            problems: Some(Vec::new()),
            ..StatusResponse::default()
        };
        expect_test::expect![[r#"
            Process  4321
            Browser  http://127.0.0.1:4918/
            WebDAV   http://127.0.0.1:4918/dav/home/
            Mounted  /home/anna/Larder
            Data     /home/anna/.local/share/larder
            Files    1,200, including folders and deleted files
            Size     3.0 GiB
            Free     200.0 GiB
            Stored   3.0 GiB in all projects, as of then
                        2.0 GiB  current files
                      900.0 MiB  earlier versions
                       60.0 MiB  deleted files
                            0 B  not yet cleaned up
                       64.0 MiB  index, thumbnails and reserve
            History   800.0 MiB  home/vm.img, 9 earlier versions
            Backup   up to date
            Health   no problems
        "#]]
        .assert_eq(&drive(&status, SHORT));
    }

    #[test]
    fn internals_are_only_shown_with_verbose() {
        let limits = LimitsResponse {
            link: Some(NetworkMode::Online),
            ..LimitsResponse::default()
        };
        let unsent = Some(UnsentChanges {
            sent_bytes: 1 << 20,
            ..UnsentChanges::default()
        });
        let status = StatusResponse {
            pid: Some(7),
            limits,
            unsent,
            ..StatusResponse::default()
        };
        let short = drive(&status, SHORT);
        let long = drive(
            &status,
            Detail {
                verbose: true,
                ..SHORT
            },
        );
        assert!(
            short.starts_with("Process  7\n") && !short.contains("Network"),
            "{short}"
        );
        assert!(!short.contains("Server"), "{short}");
        assert!(
            long.contains("Network  online\n") && long.contains("Sent     1.0 MiB"),
            "{long}"
        );
    }
}
