//! Tests that overlayfs, and therefore containers, can keep their upper layer in a mount.

#![cfg(target_os = "linux")]

use crate::support::mount::TestMount;
use crate::support::{is_root, missing_requirement, process, skip};
use std::fs;
use std::process::Command;

/// Makes every kind of change in an overlay over the folder `$2`, with the upper layer in the mount
/// `$1`. Runs in its own mount namespace.
const SCRIPT: &str = r#"
set -eu
mkdir "$1/upper" "$1/work" "$2/merged"
mount -t overlay overlay -o "lowerdir=$2/lower,upperdir=$1/upper,workdir=$1/work" "$2/merged"
cd "$2/merged"
echo more >>appended
cp appended copy
mv copy appended
rm removed
mv moved new-name
rm -r folder
mkdir folder
echo own >folder/own
chmod 4711 program
ls -A . folder
cat appended new-name folder/own
stat -c %a program
"#;

#[test]
fn overlayfs_keeps_its_changes_in_a_mount() {
    let Some(mount) = TestMount::new() else {
        return;
    };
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
    let temp_dir = tempfile::tempdir().expect("the temporary folder is created");
    let lower = temp_dir.path().join("lower");
    fs::create_dir_all(lower.join("folder")).expect("folder was created");
    for name in ["appended", "removed", "moved", "program", "folder/below"] {
        fs::write(lower.join(name), format!("{name}\n")).expect("the file is written");
    }
    let mut command = Command::new("unshare");
    command
        .args(["--mount", "sh", "-c", SCRIPT, "sh"])
        .arg(mount.path(""))
        .arg(temp_dir.path());
    let output = process::run(&mut command, 60);
    assert_eq!(output.code(), 0, "{}", output.stderr);
    let expected = ".:\nappended\nfolder\nnew-name\nprogram\n\nfolder:\nown\n\
                    appended\nmore\nmoved\nown\n4711\n";
    assert_eq!(output.stdout, expected, "{}", output.stderr);
    assert!(
        fs::read(lower.join("removed")).is_ok(),
        "the lower layer does not change"
    );
    // The upper layer marks what was removed and moved away with whiteouts.
    for name in ["removed", "moved"] {
        let whiteout =
            fs::symlink_metadata(mount.path("upper").join(name)).expect("the whiteout exists");
        assert!(
            std::os::unix::fs::FileTypeExt::is_char_device(&whiteout.file_type()),
            "{name}"
        );
    }
}
