//! Tests the web app in Chromium, and its main flows in Firefox and WebKit. The flows are in
//! `web/tests/`, one file per subject, and each file starts its own server.

use crate::support::server::binary;
use crate::support::{missing_requirement, process, skip};
use std::path::{Path, PathBuf};
use std::process::Command;

/// Time limit for the flows of one subject, in seconds.
const TIMEOUT_SECS: u64 = 480;
/// Runs a command in a new network namespace, because Chromium aborts all its requests when an
/// interface appears or disappears, and other tests add interfaces. The veth pair is needed because
/// Chromium considers itself offline with only a loopback interface.
const NETWORK_SETUP_SCRIPT: &str = r#"
ip link set lo up
ip link add near type veth peer name far
for end in near far; do
    ip link set $end addrgenmode none || true
    ip link set $end up
done
ip address add 192.0.2.1/24 dev near
exec "$@"
"#;

fn web_dir() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("web")
}

/// Returns a command that runs `program` in its own network namespace, if this user may create one.
fn in_own_network(program: &str) -> Option<Command> {
    let command = |program: &str| {
        let mut command = Command::new("unshare");
        command.args(["--net", "sh", "-ec", NETWORK_SETUP_SCRIPT, "sh", program]);
        command
    };
    command("true")
        .output()
        .is_ok_and(|output| output.status.success())
        .then(|| command(program))
}

/// Runs the flows of a subject.
fn check(subject: &str) {
    let is_installed = web_dir().join("node_modules/playwright-core").is_dir();
    let missing = (!is_installed)
        .then(|| "the packages of the web app are not installed: run tests/run".into());
    if let Some(reason) =
        missing_requirement(false, &["node", "chromium-headless-shell"]).or(missing)
    {
        return skip(&reason);
    }
    let mut command = in_own_network("node").unwrap_or_else(|| Command::new("node"));
    command
        .current_dir(web_dir())
        .args(["--test", &format!("tests/{subject}.test.mjs")]);
    let output = process::run(command.env("LARDER_BIN", binary()), TIMEOUT_SECS);
    // `ok` shows only the last lines, but Node reports an error before its stack and the remaining
    // flows.
    assert!(
        output.code() == 0,
        "{output}\nFull output:\n{}\n{}",
        output.stdout,
        output.stderr
    );
}

#[test]
fn files_are_used_in_a_browser() {
    check("files");
}

#[test]
fn links_have_a_reachable_address_in_a_browser() {
    check("address");
}

#[test]
fn keyboard_navigation_works_in_a_browser() {
    check("keys");
}

#[test]
fn guests_use_links_and_invitations_in_a_browser() {
    check("guests");
}

#[test]
fn large_folders_are_used_in_a_browser() {
    check("large");
}

#[test]
fn lists_are_sorted_and_errors_explained_in_a_browser() {
    check("lists");
}

#[test]
fn shown_folders_are_read_only_in_a_browser() {
    check("shown");
}

#[test]
fn all_pages_meet_the_common_rules_in_a_browser() {
    check("pages");
}

#[test]
fn pages_do_not_leak_memory_in_a_browser() {
    check("memory");
}

#[test]
fn the_app_works_behind_a_proxy_in_a_browser() {
    check("proxy");
}

#[test]
fn health_page_works_in_a_browser() {
    check("health");
}

#[test]
fn logins_work_in_a_browser() {
    check("log-in");
}

#[test]
fn passkeys_log_in_with_a_browser() {
    check("passkeys");
}

#[test]
fn phones_use_the_app_in_a_browser() {
    check("phone");
}

#[test]
fn pictures_are_displayed_in_a_browser() {
    check("pictures");
}

#[test]
fn photos_are_sorted_by_date_in_a_browser() {
    if let Some(reason) = missing_requirement(false, &["ffmpeg"]) {
        return skip(&reason);
    }
    check("photos");
}

#[test]
fn texts_are_edited_in_a_browser() {
    check("texts");
}

#[test]
fn documents_are_read_in_a_browser() {
    check("documents");
}

#[test]
fn hostile_files_do_no_harm_in_a_browser() {
    check("hostile");
}

#[test]
fn people_share_files_in_a_browser() {
    check("sharing");
}

#[test]
fn people_manage_projects_in_a_browser() {
    check("projects");
}

#[test]
fn people_meet_in_rooms_in_a_browser() {
    check("rooms");
}

#[test]
fn the_web_app_derives_the_documented_room_keys() {
    check("room-keys");
}

#[test]
fn the_web_app_types_match_the_openapi_document() {
    check("schema");
}

#[test]
fn files_are_found_in_a_browser() {
    check("search");
}

#[test]
fn files_are_uploaded_in_a_browser() {
    check("uploads");
}

#[test]
fn past_folders_are_restored_in_a_browser() {
    check("past");
}

#[test]
fn deletions_are_undone_in_a_browser() {
    check("deleted");
}

#[test]
fn devices_are_managed_in_a_browser() {
    check("devices");
}

#[test]
fn mounts_are_managed_in_a_browser() {
    if let Some(reason) = missing_requirement(true, &[]) {
        return skip(&reason);
    }
    check("mount");
}

#[test]
fn browsers_on_one_lan_send_files_directly() {
    let denied = in_own_network("true")
        .is_none()
        .then(|| "this user cannot make network namespaces".into());
    if let Some(reason) = missing_requirement(false, &["nft", "curl"]).or(denied) {
        return skip(&reason);
    }
    check("direct");
}

#[test]
fn main_flows_work_in_firefox_and_webkit() {
    let programs = [
        "firefox-esr",
        "geckodriver",
        "WebKitWebDriver",
        "xvfb-run",
        "ffmpeg",
    ];
    if let Some(reason) = missing_requirement(false, &programs) {
        return skip(&reason);
    }
    check("engines");
}

#[test]
fn settings_are_changed_in_a_browser() {
    check("settings");
}

#[test]
fn every_web_test_file_is_run() {
    let files = std::fs::read_dir(web_dir().join("tests")).expect("the folder is read");
    let names = files.map(|file| {
        file.expect("the folder is read")
            .file_name()
            .display()
            .to_string()
    });
    for subject in names.filter_map(|name| name.strip_suffix(".test.mjs").map(str::to_owned)) {
        assert!(
            include_str!("web.rs").contains(&format!("check(\"{subject}\")")),
            "{subject} has no test"
        );
    }
}
