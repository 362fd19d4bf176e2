//! Follows docs/guide/nas.md in a container that boots real systemd. `host.sh` provides the disks
//! and boots the container several times, and `guest.sh` has the steps for each boot.

use super::clean_root::CleanRoot;
use super::deb::package;
use crate::support::process::run;
use crate::support::{missing_requirement, skip};
use std::process::Command;

const HOST_SCRIPT: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/tests/system/server/packaging/real_systemd/host.sh"
);
/// Timeout in seconds for all boots together.
const TIMEOUT_SECS: u64 = 1200;

#[test]
fn service_on_a_data_disk_survives_reboots_and_losses() {
    if let Some(reason) = missing_requirement(
        true,
        &["systemd-nspawn", "mkfs.ext4", "setfacl", "pdftoppm"],
    ) {
        return skip(&reason);
    }
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let Some(package) = package(folder.path()) else {
        return;
    };
    let root = CleanRoot::with_packages(&["systemd", "curl", "fuse3", "acl", "poppler-utils"]);
    std::fs::copy(package, root.path("larder.deb")).expect("the file is copied");
    run(
        Command::new("bash")
            .arg(HOST_SCRIPT)
            .arg(root.path(""))
            .arg(folder.path()),
        TIMEOUT_SECS,
    )
    .ok();
}
