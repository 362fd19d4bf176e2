//! Tests the systemd user unit that mounts a server's project, and that a dead mount does not block
//! the next one.

#![cfg(target_os = "linux")]

use crate::support;
use crate::support::eventually;
use crate::support::process::{run, signal};
use crate::support::remote::{RemoteWorld, errno, names};
use crate::support::server::{LineProcess, binary};
use crate::support::watchdog::Watchdog;
use rustix::fs::statfs;
use rustix::io::Errno;
use std::fs;
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

/// Timeout for a test, in seconds.
const TIMEOUT_SECS: u64 = 120;

fn repo_path(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(path)
}

/// Returns a PATH in which the binary under test is the first `larder`.
fn path_with_larder() -> String {
    let folder = Path::new(binary())
        .parent()
        .expect("the path has a parent")
        .display()
        .to_string();
    format!("{folder}:{}", support::setting("PATH").unwrap_or_default())
}

fn is_mounted(dir: &Path) -> bool {
    let table = fs::read_to_string("/proc/self/mounts").expect("the mount table is read");
    table
        .lines()
        .any(|line| line.split(' ').nth(1) == dir.to_str())
}

#[test]
fn a_new_mount_covers_or_removes_a_dead_one() {
    let Some(world) = RemoteWorld::new() else {
        return;
    };
    world.put("file", b"content");
    let dir = world.device.project_root();
    let mount_and_kill = || {
        let device = world.mount();
        assert_eq!(world.read("file").expect("the file is read"), b"content");
        signal(device.id(), libc::SIGKILL);
        // The kernel may cache negative lookups for an hour, but it always forwards statfs(2).
        assert!(
            eventually(|| statfs(&dir).is_err_and(|error| error == Errno::NOTCONN)),
            "the mount is still alive"
        );
        drop(device);
    };
    mount_and_kill();
    // A new mount at the same path covers the dead mount.
    let device = world.mount();
    assert_eq!(names(&dir), ["file"]);
    device.stop();
    mount_and_kill();
    // Mounting the same project at another path removes the dead mount.
    let elsewhere = world.device.path("elsewhere");
    fs::create_dir(&elsewhere).expect("the folder is created");
    let _watchdog = Watchdog::start(&elsewhere, TIMEOUT_SECS);
    let url = format!("http://{}/home", world.proxy.address());
    let mount = [
        "mount",
        &url,
        elsewhere.to_str().expect("the path is UTF-8"),
    ];
    let device = LineProcess::start(&mut world.device.command(&mount));
    assert!(eventually(
        || fs::read(elsewhere.join("file")).is_ok_and(|bytes| bytes == b"content")
    ));
    let rejected = errno(fs::write(dir.join("new"), "x"));
    assert_eq!(
        rejected,
        Some(Errno::NOTCONN.raw_os_error()),
        "a write reached the folder below a dead mount"
    );
    world
        .device
        .run(&["umount", dir.to_str().expect("the path is UTF-8")], 30)
        .ok();
    assert!(!is_mounted(&dir), "the dead mount is still there");
    assert!(names(&dir).is_empty());
    signal(device.id(), libc::SIGTERM);
    assert!(device.exit_status().success());
    mount_and_kill();
    // `larder umount` removes a dead mount without requiring a new one.
    world
        .device
        .run(&["umount", dir.to_str().expect("the path is UTF-8")], 30)
        .ok();
    assert!(!is_mounted(&dir));
    let device = world.mount();
    world.shut_down(device);
}

#[test]
fn systemd_unit_mounts_a_project() {
    let Some(world) = RemoteWorld::new() else {
        return;
    };
    world.put("file", b"content");
    let home = world.device.path("home");
    let folder = home.join("Larder");
    let settings = home.join(".config/larder/mounts/Larder.env");
    fs::create_dir_all(settings.parent().expect("the path has a parent"))
        .expect("the folders are created");
    fs::write(
        &settings,
        format!("LARDER_PROJECT=http://{}/home\n", world.proxy.address()),
    )
    .expect("the file is written");
    let notifications =
        UnixDatagram::bind(world.device.path("notify")).expect("the socket is created");
    notifications
        .set_read_timeout(Some(Duration::from_secs(TIMEOUT_SECS)))
        .expect("timeout was set");
    let unit = fs::read_to_string(repo_path("systemd/larder@.service")).expect("the unit is read");
    let line = |key: &str| {
        let line = unit
            .lines()
            .find_map(|line| line.strip_prefix(&format!("{key}=")));
        let line = line.expect("the unit has this key").trim_start_matches('-');
        let text = line
            .replace("%h", home.to_str().expect("the path is UTF-8"))
            .replace("%I", "Larder");
        text.replace("%i", "Larder")
    };
    // Like systemd: load the variables from the file, split the line into words, and replace the
    // variables.
    let variables = fs::read_to_string(line("EnvironmentFile")).expect("the file is read");
    let (name, project) = variables
        .trim()
        .split_once('=')
        .expect("the line sets a variable");
    let words = |text: String| -> Vec<String> {
        let replaced = text.replace(&format!("${{{name}}}"), project);
        replaced.split(' ').map(str::to_owned).collect()
    };
    let command = |words: Vec<String>| {
        let mut command = Command::new(&words[0]);
        command
            .args(&words[1..])
            .env("HOME", &home)
            .env("NOTIFY_SOCKET", world.device.path("notify"));
        command.env("PATH", path_with_larder());
        [
            "XDG_DATA_HOME",
            "XDG_CONFIG_HOME",
            "LARDER_DATA",
            "WATCHDOG_PID",
        ]
        .iter()
        .for_each(|name| {
            command.env_remove(name);
        });
        command
    };
    run(&mut command(words(line("ExecStartPre"))), 30).ok();
    let _watchdog = Watchdog::start(&folder, TIMEOUT_SECS);
    let service = LineProcess::start(&mut command(words(line("ExecStart"))));
    let mut message = [0; 4096];
    let len = notifications
        .recv(&mut message)
        .expect("the service sent its status in time");
    assert!(
        message[..len].starts_with(b"READY=1"),
        "{}",
        String::from_utf8_lossy(&message[..len])
    );
    assert_eq!(
        fs::read(folder.join("file")).expect("the file is read"),
        b"content"
    );
    signal(service.id(), libc::SIGTERM);
    assert!(service.exit_status().success());
    assert!(!is_mounted(&folder));
    let device = world.mount();
    world.shut_down(device);
}
