//! Tests a drive that is mounted at several mount points, which all share one FUSE mount.

#![cfg(target_os = "linux")]

use super::underlying_folder::Mounter;
use crate::support::process::{self, ProcessOutput, signal};
use crate::support::server::TestEnv;
use crate::support::watchdog::{Watchdog, is_mounted};
use crate::support::{is_root, missing_requirement, skip};
use std::fs::{self, File, TryLockError};
use std::os::unix::fs::{FileExt, chown};
use std::path::Path;

/// Time limit of a mount in these tests, in seconds.
const MOUNT_TIMEOUT_SECS: u64 = 120;
/// A user who is not root.
const NOBODY: u32 = 65_534;

/// Returns why this test cannot run, or `None` if it can.
fn skip_reason() -> Option<String> {
    let privilege =
        (!is_root()).then(|| "only root can mount a drive at a second mount point".to_owned());
    missing_requirement(true, &["fusermount3", "setpriv"]).or(privilege)
}

/// Creates a second mount point.
fn second_mount_point(env: &TestEnv) -> Watchdog {
    let point = Watchdog::start(&env.path("second"), MOUNT_TIMEOUT_SECS);
    fs::create_dir(point.point()).expect("the folder is created");
    point
}

/// Mounts the drive of `env` at `dir`.
fn mount(env: &TestEnv, dir: &Path, options: &str) -> ProcessOutput {
    let data = env.data_dir().display().to_string();
    env.run(
        &[
            "mount",
            "--daemon",
            &data,
            &dir.display().to_string(),
            "-o",
            options,
        ],
        60,
    )
}

#[test]
fn two_mount_points_share_files_and_locks() {
    if let Some(reason) = skip_reason() {
        return skip(&reason);
    }
    let env = TestEnv::new().with_mount(MOUNT_TIMEOUT_SECS);
    let other = second_mount_point(&env);
    let first = env.mount_point();
    mount(&env, &first, "defaults").ok();
    mount(&env, other.point(), "defaults").ok();
    fs::write(first.join("file"), "-".repeat(16)).expect("the file is written");
    let open = |dir: &Path| {
        File::options()
            .read(true)
            .write(true)
            .open(dir.join("file"))
            .expect("the file is opened")
    };
    let [one, two] = [&*first, other.point()].map(open);
    one.write_all_at(b"ONE", 0).expect("the file is written");
    two.write_all_at(b"TWO", 8).expect("the file is written");
    for file in [&one, &two] {
        file.sync_all().expect("the file is synced");
    }
    one.try_lock().expect("no one has the lock");
    assert!(
        matches!(two.try_lock(), Err(TryLockError::WouldBlock)),
        "both have the lock"
    );
    drop(two);
    env.run(&["umount", &first.display().to_string()], 60).ok();
    assert!(!is_mounted(&first) && is_mounted(other.point()));
    drop(one);
    let text =
        fs::read_to_string(other.point().join("file")).expect("the other mount point still works");
    assert_eq!(text, "ONE-----TWO-----");
    env.run(&["umount", &other.point().display().to_string()], 60)
        .ok();
    File::open(env.data_dir().join("lock"))
        .expect("the file opens")
        .try_lock()
        .expect("the process has exited");
}

#[test]
fn each_mount_point_has_its_own_flags() {
    if let Some(reason) = skip_reason() {
        return skip(&reason);
    }
    let env = TestEnv::new().with_mount(MOUNT_TIMEOUT_SECS);
    let other = second_mount_point(&env);
    let first = env.mount_point();
    mount(&env, &first, "defaults").ok();
    mount(&env, other.point(), "ro,noexec").ok();
    // Mounting again with the same options succeeds, which is what `mount -a` does.
    mount(&env, other.point(), "ro,noexec").ok();
    let already_mounted = mount(&env, other.point(), "rw");
    assert!(
        already_mounted.code() != 0 && already_mounted.stderr.contains("already a mount point"),
        "{already_mounted}"
    );
    fs::write(first.join("file"), "x").expect("the first mount is writable");
    let rejected = fs::write(other.point().join("file"), "x").expect_err("the second is read-only");
    assert_eq!(rejected.raw_os_error(), Some(libc::EROFS));
    env.run(&["umount", &first.display().to_string()], 60).ok();
    let mismatched = mount(&env, &first, "sync");
    assert!(
        mismatched.code() != 0 && mismatched.stderr.contains("without sync"),
        "{mismatched}"
    );
    assert!(!is_mounted(&first));
    env.run(&["umount", &other.point().display().to_string()], 60)
        .ok();
    mount(&env, &first, "ro").ok();
    mount(&env, other.point(), "defaults").ok();
    fs::write(other.point().join("file"), "x").expect("the second mount is writable");
    fs::write(first.join("file"), "x").expect_err("the first is read-only");
    for dir in [&first, other.point()] {
        env.run(&["umount", &dir.display().to_string()], 60).ok();
    }
}

#[test]
fn unprivileged_second_mount_suggests_a_symlink() {
    if let Some(reason) = skip_reason() {
        return skip(&reason);
    }
    let mounter = Mounter::new(NOBODY);
    let server = mounter.start();
    let other = second_mount_point(&mounter.env);
    chown(other.point(), Some(NOBODY), Some(NOBODY)).expect("owner was changed");
    let mount = |dir: &Path| {
        let mut command = mounter.command(&mounter.program);
        let all_projects = mounter.env.data_dir().join("@projects");
        command.arg("mount").arg(all_projects).arg(dir);
        process::run(&mut command, 60)
    };
    mount(&mounter.env.mount_point()).ok();
    let rejected = mount(other.point());
    let first = mounter.env.mount_point().display().to_string();
    let link = format!("ln -s {first} {}", other.point().display());
    assert!(
        rejected.code() != 0 && rejected.stderr.contains(&link),
        "{rejected}"
    );
    assert!(!is_mounted(other.point()));
    signal(server.id(), libc::SIGTERM);
    assert!(server.exit_status().success());
}
