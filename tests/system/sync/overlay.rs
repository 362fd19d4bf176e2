//! Tests `larder sync` on an overlay file system, as in a container, and on a folder that contains
//! other mounts.

use super::{DAV, Device, TIMEOUT_SECS, wrap_command};
use crate::support::disk::text;
use crate::support::server::TestEnv;
use crate::support::{eventually, is_root, missing_requirement, process, skip};
use std::fs;

/// Mounts an overlay on the folder `$2`, with layers on two file systems in `$1`, and runs the
/// remaining arguments. Runs in its own mount namespace.
const SCRIPT: &str = r#"
set -eu
layers=$1 folder=$2
shift 2
mkdir -p "$layers/lower" "$layers/upper" "$layers/work"
mount -t tmpfs none "$layers/lower"
echo lower >"$layers/lower/services"
mount -t overlay overlay -o "lowerdir=$layers/lower,upperdir=$layers/upper,workdir=$layers/work" "$folder"
echo upper >"$folder/new"
exec "$@"
"#;

#[test]
fn files_of_an_overlay_are_synced() {
    if !is_root() {
        return skip("only root can mount an overlay");
    }
    if let Some(reason) = missing_requirement(true, &["mount", "unshare"]) {
        return skip(&reason);
    }
    if !fs::read_to_string("/proc/filesystems")
        .expect("the file is read")
        .contains("\toverlay\n")
    {
        return skip("the kernel has no overlayfs");
    }
    let env = TestEnv::new();
    let server = env.start();
    let device = Device::new(server.address());
    let [layers, folder] = [device.env.path("layers"), device.path("")];
    let options = [
        "--mount",
        "sh",
        "-c",
        SCRIPT,
        "sh",
        text(&layers),
        text(&folder),
    ];
    process::run(
        &mut wrap_command("unshare", &options, &device.command(&[])),
        TIMEOUT_SECS,
    )
    .ok();
    for (name, content) in [("services", "lower\n"), ("new", "upper\n")] {
        assert_eq!(
            server
                .client()
                .ok("GET", &format!("{DAV}/{name}"), &[], b"")
                .text(),
            content
        );
    }
}

#[test]
fn skipped_nested_mount_is_reported_with_exit_code_1() {
    if !is_root() {
        return skip("only root can mount a disk");
    }
    let env = TestEnv::new();
    let server = env.start();
    let device = Device::new(server.address());
    let disk = device.path("disk");
    fs::create_dir(&disk).expect("the folder is created");
    let script = r#"mount -t tmpfs none "$0" && touch "$0/file" && exec "$@""#;
    let options = ["--mount", "sh", "-c", script, text(&disk)];
    let run = |arguments: &[&str]| {
        process::run(
            &mut wrap_command("unshare", &options, &device.command(arguments)),
            TIMEOUT_SECS,
        )
    };
    let output = run(&[]);
    assert!(
        output.code() == 1 && output.stdout.contains("Skipped: disk is a mount point"),
        "{output}"
    );
    device.write(".larderignore", "/disk\n");
    run(&[]).ok();

    // A change in another folder does not end the problem.
    device.write(".larderignore", "");
    fs::create_dir(device.path("other")).expect("the folder is created");
    run(&["--keep"]);
    let url = format!("{DAV}/other/a");
    device.write("other/a", "a");
    assert!(eventually(|| {
        let response = server.client().send("GET", &url, &[], b"");
        response.expect("the server responds").status == 200
    }));
    device.env.wait_until_idle();
    let status = device.env.json(&["status"], TIMEOUT_SECS).to_string();
    assert!(status.contains("disk is a mount point"), "{status}");
}
