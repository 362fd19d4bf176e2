//! `larder sync` on an overlay file system, such as that of a container, and above other disks.

use super::{DAV, Device, LIMIT_S, limited_by};
use crate::support::disk::text;
use crate::support::server::Place;
use crate::support::{is_root, lacking, process, skip};
use std::fs;

/// Mounts an overlay over the folder `$2`, with layers on two disks in `$1`, and runs the other arguments.
/// Has a mount namespace of its own.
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
fn files_of_an_overlay_are_synchronised() {
    if !is_root() {
        return skip("only root can mount an overlay");
    }
    if let Some(why) = lacking(true, &["mount", "unshare"]) {
        return skip(&why);
    }
    if !fs::read_to_string("/proc/filesystems").expect("the file is read").contains("\toverlay\n") {
        return skip("the kernel has no overlayfs");
    }
    let place = Place::new();
    let server = place.start();
    let device = Device::new(server.address());
    let [layers, folder] = [device.place.path("layers"), device.path("")];
    let options = ["--mount", "sh", "-c", SCRIPT, "sh", text(&layers), text(&folder)];
    process::run(&mut limited_by("unshare", &options, &device.command(&[])), LIMIT_S).ok();
    for (name, content) in [("services", "lower\n"), ("new", "upper\n")] {
        assert_eq!(server.client().ok("GET", &format!("{DAV}/{name}"), &[], b"").text(), content);
    }
}

#[test]
fn a_disk_that_is_left_out_is_named_and_ends_a_run_with_1() {
    if !is_root() {
        return skip("only root can mount a disk");
    }
    let place = Place::new();
    let server = place.start();
    let device = Device::new(server.address());
    let disk = device.path("disk");
    fs::create_dir(&disk).expect("the folder is created");
    let script = r#"mount -t tmpfs none "$0" && touch "$0/file" && exec "$@""#;
    let options = ["--mount", "sh", "-c", script, text(&disk)];
    let run = || process::run(&mut limited_by("unshare", &options, &device.command(&[])), LIMIT_S);
    let done = run();
    assert!(done.code() == 1 && done.stdout.contains("Left out: disk: something is mounted"), "{done}");
    device.write(".larderignore", "/disk\n");
    run().ok();
}
