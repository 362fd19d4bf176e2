//! Follows the README, the tutorial and docs/guide/nas.md in a container that boots real systemd.
//! `host.sh` provides the disks and boots the container, and the other scripts run inside it.

use super::clean_root::CleanRoot;
use super::deb::package;
use crate::support::process::run;
use crate::support::{missing_requirement, skip};
use std::process::Command;

const REPOSITORY: &str = env!("CARGO_MANIFEST_DIR");
const SCRIPTS: &str = "tests/system/server/packaging/real_systemd";
/// Timeout in seconds for all boots together.
const TIMEOUT_SECS: u64 = 1200;

/// Creates a root file system with the Debian package at `/larder.deb`, or skips the test.
fn container() -> Option<CleanRoot> {
    let programs = ["systemd-nspawn", "mkfs.ext4", "setfacl", "pdftoppm", "ip"];
    if let Some(reason) = missing_requirement(true, &programs) {
        skip(&reason);
        return None;
    }

    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let package = package(folder.path())?;
    let root = CleanRoot::with_packages(&[
        "systemd",
        "curl",
        "fuse3",
        "acl",
        "poppler-utils",
        "iproute2",
    ]);
    std::fs::copy(package, root.path("larder.deb")).expect("the file is copied");
    Some(root)
}

/// Boots the container once for each of `boots`: a stage of `script`, and the connected disks.
fn boot(root: &CleanRoot, script: &str, boots: &[&str]) {
    let disks = tempfile::tempdir().expect("the temporary folder is created");
    let mut command = Command::new("bash");
    command
        .arg(format!("{REPOSITORY}/{SCRIPTS}/host.sh"))
        .arg(root.path(""))
        .arg(disks.path())
        .arg(script)
        .args(boots);
    run(&mut command, TIMEOUT_SECS).ok();
}

/// Returns the commands in the code blocks of a page, one per line and without comments.
fn commands_in(page: &str) -> String {
    let mut commands = String::new();
    for block in page.split("```").skip(1).step_by(2) {
        let (language, text) = block.split_once('\n').expect("the block has lines");
        let prompt = if language == "console" { "$ " } else { "" };
        for line in text.lines().filter_map(|line| line.strip_prefix(prompt)) {
            commands += line.split(" # ").next().unwrap_or(line);
            commands += "\n";
        }
    }
    commands
}

fn follow(page: &str, stage: &str) {
    let Some(root) = container() else {
        return;
    };

    let page = std::fs::read_to_string(format!("{REPOSITORY}/{page}")).expect("the page is read");
    // `examples/tour.sh` plays the transcript that opens the README.
    let start = page.find("## Quick start").unwrap_or(0);
    std::fs::write(root.path("commands"), commands_in(&page[start..]))
        .expect("the file is written");
    std::fs::create_dir(root.path("src")).expect("the folder is created");
    let mut copy = Command::new("cp");
    copy.args(["-r", &format!("{REPOSITORY}/systemd")])
        .arg(root.path("src"));
    run(&mut copy, TIMEOUT_SECS).ok();

    boot(&root, "newcomer.sh", &[stage]);
}

#[test]
fn the_commands_of_the_readme_work_in_order() {
    follow("README.md", "readme usb");
}

#[test]
fn the_commands_of_the_tutorial_work_in_order() {
    follow("docs/guide/getting-started.md", "tutorial");
}

#[test]
fn service_on_a_data_disk_survives_reboots_and_losses() {
    let Some(root) = container() else {
        return;
    };
    let boots = [
        "set_up data usb",
        "reboot data usb",
        "without_data_disk usb",
        "without_backup_disk data",
        "restore spare usb",
        "other_layouts data",
        "with_failing_service",
    ];
    boot(&root, "guest.sh", &boots);
}

#[test]
fn an_upgrade_restarts_the_service_and_reports_a_failure() {
    let Some(root) = container() else {
        return;
    };
    boot(&root, "guest.sh", &["upgrade_package"]);
}

#[test]
fn a_synced_folder_survives_reboots_and_crashes() {
    let Some(root) = container() else {
        return;
    };
    let boots = [
        "keep_folder",
        "folder_after_reboot",
        "folder_and_mount_after_reboot",
    ];
    boot(&root, "guest.sh", &boots);
}
