//! Uses the web app in Chromium. The flows are in `crates/larder-web/ui/tests/`, one file for each subject;
//! each starts a server of its own.

use crate::support::server::binary;
use crate::support::{lacking, process, skip};
use std::path::{Path, PathBuf};
use std::process::Command;

/// The longest time for the flows of a subject, in seconds.
const LIMIT_S: u64 = 480;
/// Runs a command in a new network namespace. Chromium ends all its requests when an interface comes or goes,
/// and other tests add some. Without any but the loopback one, it would take itself for offline.
const OWN_NETWORK: &str = r#"
ip link set lo up
ip link add near type veth peer name far
for end in near far; do
    ip link set $end addrgenmode none || true
    ip link set $end up
done
ip address add 192.0.2.1/24 dev near
exec "$@"
"#;

fn ui() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("crates/larder-web/ui")
}

/// Returns a command for `program` in a network of its own, if this user can make one.
fn in_own_network(program: &str) -> Option<Command> {
    let command = |program: &str| {
        let mut command = Command::new("unshare");
        command.args(["--net", "sh", "-ec", OWN_NETWORK, "sh", program]);
        command
    };
    command("true").output().is_ok_and(|tried| tried.status.success()).then(|| command(program))
}

/// Runs the flows of a subject.
fn check(subject: &str) {
    let is_installed = ui().join("node_modules/playwright-core").is_dir();
    let missing =
        (!is_installed).then(|| "the packages of the web app are not installed: run tests/run".into());
    if let Some(why) = lacking(false, &["node", "chromium"]).or(missing) {
        return skip(&why);
    }
    let mut command = in_own_network("node").unwrap_or_else(|| Command::new("node"));
    command.current_dir(ui()).args(["--test", &format!("tests/{subject}.test.mjs")]);
    process::run(command.env("LARDER_BIN", binary()), LIMIT_S).ok();
}

#[test]
fn files_are_used_in_a_browser() {
    check("files");
}

#[test]
fn files_are_used_by_keys_alone_in_a_browser() {
    check("keys");
}

#[test]
fn large_folders_are_used_in_a_browser() {
    check("large");
}

#[test]
fn what_holds_for_all_pages_holds_in_a_browser() {
    check("pages");
}

#[test]
fn pages_keep_no_memory_in_a_browser() {
    check("memory");
}

#[test]
fn the_app_works_behind_a_proxy_in_a_browser() {
    check("proxy");
}

#[test]
fn admins_see_the_health_in_a_browser() {
    check("health");
}

#[test]
fn log_ins_work_in_a_browser() {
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
fn pictures_are_seen_in_a_browser() {
    check("pictures");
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
fn people_meet_in_rooms_in_a_browser() {
    check("rooms");
}

#[test]
fn the_web_app_derives_the_documented_room_keys() {
    check("room-keys");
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
fn folders_of_the_past_come_back_in_a_browser() {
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
fn a_mount_is_looked_after_in_a_browser() {
    if let Some(why) = lacking(true, &[]) {
        return skip(&why);
    }
    check("mount");
}

#[test]
fn browsers_in_one_home_send_files_directly() {
    let denied = in_own_network("true").is_none().then(|| "this user cannot make network namespaces".into());
    if let Some(why) = lacking(false, &["nft", "curl"]).or(denied) {
        return skip(&why);
    }
    check("direct");
}

#[test]
fn settings_are_changed_in_a_browser() {
    check("settings");
}

#[test]
fn each_subject_of_the_web_app_is_checked() {
    let files = std::fs::read_dir(ui().join("tests")).expect("the folder is read");
    let names = files.map(|file| file.expect("the folder is read").file_name().display().to_string());
    for subject in names.filter_map(|name| name.strip_suffix(".test.mjs").map(str::to_owned)) {
        assert!(include_str!("web.rs").contains(&format!("check(\"{subject}\")")), "{subject} has no test");
    }
}
