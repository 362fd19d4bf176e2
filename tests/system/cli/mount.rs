//! Tests `up`, `mount` and `umount`, and commands whose PATH is a file in a mount.

use crate::support::http::Client;
use crate::support::server::{LineProcess, PASSWORD, Place, binary};
use crate::support::watchdog::Watchdog;
use crate::support::{is_root, lacking, process, skip};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

#[test]
fn paths_in_a_mount_are_found_and_mounts_come_and_go() {
    if let Some(why) = lacking(true, &["fusermount3"]) {
        return skip(&why);
    }
    let place = Place::new().mounted(300);
    let server = place.start();
    let mount = place.mount();
    let file = place.mount().join("note.txt");
    for text in ["first", "second"] {
        std::fs::write(&file, text).expect("written through the mount");
    }
    let shown = file.display().to_string();
    let read = || std::fs::read_to_string(&file).expect("read through the mount");
    assert_eq!(place.json(&["versions", &shown], 60)[0]["size"], 5);
    place.run(&["restore", &shown, "--version", "1"], 60).ok();
    assert_eq!(read(), "first");
    // Commands about projects find the project of the mount.
    assert_eq!(place.json(&["share", "create", &shown], 60)["path"], "note.txt");

    // A relative path in a mount, without --data: the drive follows from the mount.
    std::fs::remove_file(&file).expect("the file is removed");
    let mut command = Command::new(crate::support::server::binary());
    process::run(command.args(["restore", "note.txt"]).current_dir(&mount), 60).ok();
    assert_eq!(read(), "first");

    let data = place.data().display().to_string();
    let point = mount.display().to_string();
    place.run(&["umount", &point], 60).ok();
    assert!(!file.exists());
    assert_eq!(place.run(&["umount", &point], 60).code(), 1);
    place.run(&["mount", &data, &point], 60).ok();
    assert_eq!(read(), "first");
    assert!(server.stop().success());
    assert!(!file.exists(), "the mount is left after the server ended");
}

#[test]
fn data_directory_is_mounted_without_a_server() {
    if let Some(why) = lacking(true, &["fusermount3"]) {
        return skip(&why);
    }
    let place = Place::new();
    let point = place.path("point");
    std::fs::create_dir(&point).expect("the mount point is created");
    let _watchdog = Watchdog::start(&point, 300);
    let data = place.data().display().to_string();
    let shown = point.display().to_string();
    let started = place.run(&["mount", &data, &shown, "--daemon"], 60).ok();
    assert!(started.stdout.ends_with(&format!("Ready. `larder umount {shown}` ends it.\n")), "{started}");
    std::fs::write(point.join("kept"), "kept").expect("the file is written");
    assert_eq!(place.json(&["status", "/kept"], 60)["size_bytes"], 4);
    super::background::end(&place);
    place.run(&["mount", &data, &shown, "--daemon", "-o", "ro"], 60).ok();
    assert_eq!(std::fs::read_to_string(point.join("kept")).expect("the file is read"), "kept");
    assert!(std::fs::write(point.join("new"), "x").is_err());
    super::background::end(&place);
    let wrong = place.run(&["mount", &data, &shown, "-o", "sideways"], 60);
    assert_eq!(wrong.code(), 2, "{wrong}");
    assert!(wrong.stderr.contains("sideways"), "{wrong}");

    place.run(&["mount", &data, &shown, "--daemon", "-o", "noexec,nosuid,nodev,sync,user"], 60).ok();
    let mounts = std::fs::read_to_string("/proc/self/mounts").expect("the mounts are read");
    let line = mounts.lines().find(|line| line.contains(&shown)).expect("the mount is listed");
    for word in ["noexec", "nosuid", "nodev", "sync"] {
        assert!(line.split([' ', ',']).any(|option| option == word), "{word}: {line}");
    }
    let script = point.join("script");
    std::fs::write(&script, "#!/bin/sh\n").expect("the file is written");
    std::fs::set_permissions(&script, std::fs::Permissions::from_mode(0o755)).expect("the mode is set");
    let refused = Command::new(&script).status().expect_err("the mount is noexec");
    assert_eq!(refused.kind(), std::io::ErrorKind::PermissionDenied);
    super::background::end(&place);
}

/// Starts `larder up` through `wrapper`. Returns its message about the mount, once files can be uploaded.
fn up_without_a_mount(place: &Place, wrapper: &[&str], program: &Path, point: &Path) -> String {
    let inner = place.command(&["up"]);
    let mut command = Command::new(wrapper[0]);
    command.args(&wrapper[1..]).arg(program).args(inner.get_args()).arg(point);
    command.args(["--listen", "127.0.0.1:0"]).env("LARDER_ADMIN_PASSWORD", PASSWORD);
    command.env("HOME", place.path("home"));
    let server = LineProcess::start(&mut command);
    let lines: Vec<String> =
        std::iter::repeat_with(|| server.line(60)).take_while(|line| !line.starts_with("Ready")).collect();
    let of = |start: &str| {
        lines.iter().find(|line| line.starts_with(start)).unwrap_or_else(|| panic!("{start}: {lines:?}"))
    };
    let address = of("WebDAV").split('/').nth(2).expect("there is a host").parse().expect("it is valid");
    Client::new(address, "admin", PASSWORD).ok("PUT", "/dav/home/x", &[], b"x");
    of("No mount: ").clone()
}

#[test]
fn up_serves_without_fuse_and_names_the_remedy() {
    if let Some(why) = lacking(true, &["fusermount3", "unshare", "setpriv", "env"]) {
        return skip(&why);
    }
    if !is_root() {
        return skip("only root can take /dev/fuse away");
    }
    let place = Place::new();
    let point = place.path("point");
    let roots = place.path("roots");
    std::fs::create_dir(&roots).expect("the folder is created");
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
    let said = up_without_a_mount(&place, &no_device, Path::new(binary()), &point);
    assert!(said.contains("/dev/fuse") && said.contains("modprobe fuse"), "{said}");

    // A user who is not allowed to mount, in a place that this user can access.
    let place = Place::new();
    let program = place.program();
    for folder in [place.path(""), place.path("home")] {
        std::fs::set_permissions(folder, std::fs::Permissions::from_mode(0o777)).expect("mode was changed");
    }
    let as_stranger = ["setpriv", "--reuid", "65534", "--regid", "65534", "--clear-groups"];
    let without_path = [&as_stranger[..], &["env", "PATH=/nonexistent"]].concat();
    let said = up_without_a_mount(&place, &without_path, &program, &place.path("point"));
    assert!(said.contains("run `"), "{said}");
    let said = up_without_a_mount(&place, &as_stranger, &program, &roots);
    assert!(said.contains('`'), "{said}");
}

#[test]
fn up_serves_without_a_mount_if_files_are_in_the_way() {
    if let Some(why) = lacking(true, &["fusermount3", "env"]) {
        return skip(&why);
    }
    let place = Place::new();
    let point = place.path("point");
    std::fs::create_dir(&point).expect("the mount point is created");
    std::fs::write(point.join("stray.txt"), "precious").expect("the file is written");
    let said = up_without_a_mount(&place, &["env"], Path::new(binary()), &point);
    assert!(
        ["stray.txt", "move its content elsewhere", "-o nonempty"].iter().all(|word| said.contains(word)),
        "{said}"
    );
    assert_eq!(std::fs::read(point.join("stray.txt")).expect("the file is not hidden"), b"precious");
}
