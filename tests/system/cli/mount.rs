//! Tests `up`, `mount` and `umount`, and commands whose PATH is a file in a mount.

use crate::support::http::Client;
use crate::support::server::{LineProcess, PASSWORD, TestEnv, binary};
use crate::support::watchdog::Watchdog;
use crate::support::{is_root, missing_requirement, process, skip};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

#[test]
fn commands_resolve_paths_in_a_mount_and_can_remount() {
    if let Some(reason) = missing_requirement(true, &["fusermount3"]) {
        return skip(&reason);
    }
    let env = TestEnv::new().with_mount(300);
    let server = env.start();
    let mount = env.mount_point();
    let file = env.project_root().join("note.txt");
    for text in ["first", "second"] {
        std::fs::write(&file, text).expect("written through the mount");
    }
    let path_arg = file.display().to_string();
    let read = || std::fs::read_to_string(&file).expect("read through the mount");
    assert_eq!(env.json(&["versions", &path_arg], 60)[0]["size"], 5);
    env.run(&["restore", &path_arg, "--version", "1"], 60).ok();
    assert_eq!(read(), "first");
    // Commands that use the REST API infer the project from the mount.
    assert_eq!(
        env.json(&["share", "add", &path_arg], 60)["path"],
        "note.txt"
    );

    // With a relative path in a mount and no --data, the drive is inferred from the mount.
    std::fs::remove_file(&file).expect("the file is removed");
    let mut command = Command::new(crate::support::server::binary());
    process::run(
        command
            .args(["restore", "home/note.txt"])
            .current_dir(&mount),
        60,
    )
    .ok();
    assert_eq!(read(), "first");

    let data = env.data_dir().join("@projects").display().to_string();
    let mount_point = mount.display().to_string();
    env.run(&["umount", &mount_point], 60).ok();
    assert!(!file.exists());
    assert_eq!(env.run(&["umount", &mount_point], 60).code(), 1);
    env.run(&["mount", &data, &mount_point], 60).ok();
    assert_eq!(read(), "first");
    assert!(server.stop().success());
    assert!(!file.exists(), "still mounted after the server exited");
}

#[test]
fn data_directory_is_mounted_without_a_server() {
    if let Some(reason) = missing_requirement(true, &["fusermount3"]) {
        return skip(&reason);
    }
    let env = TestEnv::new();
    let mount_point = env.path("point");
    std::fs::create_dir(&mount_point).expect("the mount point is created");
    let _watchdog = Watchdog::start(&mount_point, 300);
    let data = env.data_dir().display().to_string();
    let path_arg = mount_point.display().to_string();
    let started = env.run(&["mount", &data, &path_arg, "--daemon"], 60).ok();
    assert!(
        started
            .stdout
            .ends_with(&format!("Ready. Stop with `larder umount {path_arg}`.\n")),
        "{started}"
    );
    std::fs::write(mount_point.join("kept"), "kept").expect("the file is written");
    assert_eq!(env.json(&["status", "/kept"], 60)["size_bytes"], 4);
    super::background::stop_daemon(&env);
    env.run(&["mount", &data, &path_arg, "--daemon", "-o", "ro"], 60)
        .ok();
    assert_eq!(
        std::fs::read_to_string(mount_point.join("kept")).expect("the file is read"),
        "kept"
    );
    assert!(std::fs::write(mount_point.join("new"), "x").is_err());
    super::background::stop_daemon(&env);
    let wrong = env.run(&["mount", &data, &path_arg, "-o", "sideways"], 60);
    assert_eq!(wrong.code(), 2, "{wrong}");
    assert!(wrong.stderr.contains("sideways"), "{wrong}");

    env.run(
        &[
            "mount",
            &data,
            &path_arg,
            "--daemon",
            "-o",
            "noexec,nosuid,nodev,sync,user",
        ],
        60,
    )
    .ok();
    let mounts = std::fs::read_to_string("/proc/self/mounts").expect("the mounts are read");
    let line = mounts
        .lines()
        .find(|line| line.contains(&path_arg))
        .expect("the mount is listed");
    for word in ["noexec", "nosuid", "nodev", "sync"] {
        assert!(
            line.split([' ', ',']).any(|option| option == word),
            "{word}: {line}"
        );
    }
    let script = mount_point.join("script");
    std::fs::write(&script, "#!/bin/sh\n").expect("the file is written");
    std::fs::set_permissions(&script, std::fs::Permissions::from_mode(0o755))
        .expect("the mode is set");
    let rejected = Command::new(&script)
        .status()
        .expect_err("the mount is noexec");
    assert_eq!(rejected.kind(), std::io::ErrorKind::PermissionDenied);
    super::background::stop_daemon(&env);
}

/// Starts `larder up` through `wrapper`, and checks that a file can be uploaded. Returns the line
/// that explains why the drive was not mounted.
fn up_without_a_mount(
    env: &TestEnv,
    wrapper: &[&str],
    executable: &Path,
    mount_point: &Path,
) -> String {
    let larder = env.command(&["up"]);
    let mut command = Command::new(wrapper[0]);
    command
        .args(&wrapper[1..])
        .arg(executable)
        .args(larder.get_args())
        .arg(mount_point);
    command
        .args(["--listen", "127.0.0.1:0"])
        .env("LARDER_ADMIN_PASSWORD", PASSWORD);
    command.env("HOME", env.path("home"));
    let server = LineProcess::start(&mut command);
    let lines: Vec<String> = std::iter::repeat_with(|| server.line(60))
        .take_while(|line| !line.starts_with("Ready"))
        .collect();
    let line_starting_with = |start: &str| {
        lines
            .iter()
            .find(|line| line.starts_with(start))
            .unwrap_or_else(|| panic!("{start}: {lines:?}"))
    };
    let address = line_starting_with("WebDAV")
        .split('/')
        .nth(2)
        .expect("there is a host")
        .parse()
        .expect("it is valid");
    Client::new(address, "admin", PASSWORD).ok("PUT", "/dav/home/x", &[], b"x");
    line_starting_with("No mount: ").clone()
}

#[test]
fn up_serves_without_fuse_and_suggests_a_fix() {
    if let Some(reason) = missing_requirement(true, &["fusermount3", "unshare", "setpriv", "env"]) {
        return skip(&reason);
    }
    if !is_root() {
        return skip("only root can hide /dev/fuse");
    }
    let env = TestEnv::new();
    let mount_point = env.path("point");
    let root_owned_dir = env.path("roots");
    std::fs::create_dir(&root_owned_dir).expect("the folder is created");
    let no_device = [
        "unshare",
        "--mount",
        "--propagation",
        "private",
        "sh",
        "-c",
        "mount -t tmpfs none /dev && exec \"$@\"",
        "sh",
    ];
    let message = up_without_a_mount(&env, &no_device, Path::new(binary()), &mount_point);
    assert!(
        message.contains("/dev/fuse") && message.contains("modprobe fuse"),
        "{message}"
    );

    // Run as a user who may not mount, in a directory that this user can access.
    let env = TestEnv::new();
    let executable = env.copy_binary();
    for folder in [env.path(""), env.path("home")] {
        std::fs::set_permissions(folder, std::fs::Permissions::from_mode(0o777))
            .expect("mode was changed");
    }
    let as_nobody = [
        "setpriv",
        "--reuid",
        "65534",
        "--regid",
        "65534",
        "--clear-groups",
    ];
    let without_path = [&as_nobody[..], &["env", "PATH=/nonexistent"]].concat();
    let message = up_without_a_mount(&env, &without_path, &executable, &env.path("point"));
    assert!(message.contains("run `"), "{message}");
    let message = up_without_a_mount(&env, &as_nobody, &executable, &root_owned_dir);
    assert!(message.contains('`'), "{message}");
}

#[test]
fn up_serves_without_a_mount_if_files_are_in_the_way() {
    if let Some(reason) = missing_requirement(true, &["fusermount3", "env"]) {
        return skip(&reason);
    }
    let env = TestEnv::new();
    let mount_point = env.path("point");
    std::fs::create_dir(&mount_point).expect("the mount point is created");
    std::fs::write(mount_point.join("stray.txt"), "precious").expect("the file is written");
    let message = up_without_a_mount(&env, &["env"], Path::new(binary()), &mount_point);
    assert!(
        ["stray.txt", "move its contents elsewhere", "-o nonempty"]
            .iter()
            .all(|word| message.contains(word)),
        "{message}"
    );
    assert_eq!(
        std::fs::read(mount_point.join("stray.txt")).expect("the file is not hidden"),
        b"precious"
    );
}
