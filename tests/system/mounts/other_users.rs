//! Tests what other users of the machine can do through mounts: only what the modes of the files allow.

#![cfg(target_os = "linux")]

use crate::support;
use crate::support::process::{Finished, signal};
use crate::support::server::{LineProcess, PASSWORD, Place};
use crate::support::watchdog::{Watchdog, is_mounted};
use crate::support::{is_root, lacking, skip, soon};
use std::ffi::OsStr;
use std::fs;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Time limit of a mount in these tests, in seconds.
const LIMIT_S: u64 = 120;
/// User id of a server that can neither mount nor unmount.
const SERVER: u32 = 65_533;
/// User id of another user of the machine.
const NEIGHBOUR: u32 = 65_534;

fn can_act_as_others() -> bool {
    let why = lacking(true, &["setpriv", "fusermount3", "cat"])
        .or_else(|| (!is_root()).then(|| "only root can act as several users".into()));
    why.map(|why| skip(&why)).is_none()
}

/// Returns a command that runs as another user.
fn acting(user: u32, program: impl AsRef<OsStr>) -> Command {
    let id = user.to_string();
    let mut command = Command::new("setpriv");
    command
        .args(["--reuid", &id, "--regid", &id, "--clear-groups", "--no-new-privs"])
        .arg(program)
        .current_dir("/");
    command
}

/// Leaves a dead mount at `point`, made by another user, whose source is the same as that of a real drive.
fn plant_dead_mount(source: &Path, point: &Path) {
    let (ours, theirs) = UnixStream::pair().expect("the sockets are created");
    // SAFETY: it changes a flag of a descriptor that is open here, and that the program inherits.
    assert_eq!(unsafe { libc::fcntl(theirs.as_raw_fd(), libc::F_SETFD, 0) }, 0);
    let id = NEIGHBOUR.to_string();
    let mut mounting = Command::new("setpriv");
    mounting.args(["--reuid", &id, "--regid", &id, "--clear-groups", "fusermount3"]).current_dir("/");
    mounting.env("_FUSE_COMMFD", theirs.as_raw_fd().to_string());
    let options = format!("fsname={},subtype=larder", source.display());
    support::process::run(mounting.args(["-o", &options, "--"]).arg(point), 60).ok();
    // The FUSE connection is still in the socket, and closes with it.
    drop((ours, theirs));
    assert!(is_mounted(point));
}

#[test]
fn a_dead_mount_of_another_user_gets_no_drive() {
    if !can_act_as_others() {
        return;
    }
    let place = Place::new().mounted(LIMIT_S);
    let server = place.start();
    fs::write(place.mount().join("letter"), "private").expect("the file is written");
    assert!(server.stop().success());
    let trap = Watchdog::start(&place.path("trap"), LIMIT_S);
    fs::create_dir(trap.point()).expect("the folder is created");
    for folder in [place.path(""), trap.point().to_path_buf()] {
        fs::set_permissions(folder, fs::Permissions::from_mode(0o755)).expect("mode was changed");
    }
    chown(trap.point(), Some(NEIGHBOUR), Some(NEIGHBOUR)).expect("owner was changed");
    plant_dead_mount(&place.data(), trap.point());
    let server = place.start();
    let stolen = acting(NEIGHBOUR, "cat").arg(trap.point().join("letter")).output().expect("cat runs");
    assert_eq!(String::from_utf8_lossy(&stolen.stdout), "", "another user can read the drive");
    // A command run by root must not trust the source of this mount, either.
    let asked =
        place.run(&["versions", trap.point().join("letter").to_str().expect("the value is text")], 60);
    assert!(asked.code() != 0 && asked.stderr.contains("mount of user nobody"), "{asked}");
    place.run(&["umount", trap.point().to_str().expect("the value is text")], 60).ok();
    assert!(!is_mounted(trap.point()));
    assert!(server.stop().success());
}

/// A server without privileges, for which root mounts the drive.
struct Unprivileged {
    place: Place,
    program: PathBuf,
}

impl Unprivileged {
    fn new() -> Unprivileged {
        let place = Place::new().mounted(LIMIT_S);
        let program = place.program();
        fs::set_permissions(place.path(""), fs::Permissions::from_mode(0o755)).expect("mode was changed");
        fs::create_dir(place.data()).expect("the folder is created");
        chown(place.data(), Some(SERVER), Some(SERVER)).expect("owner was changed");
        Unprivileged { place, program }
    }

    fn start(&self) -> LineProcess {
        let mut command = acting(SERVER, &self.program);
        command.args(self.place.command(&["up", "--no-mount", "--listen", "127.0.0.1:0"]).get_args());
        let server = LineProcess::start(command.env("LARDER_ADMIN_PASSWORD", PASSWORD).env("HOME", "/"));
        while !server.line(60).starts_with("Ready") {}
        server
    }

    /// Mounts like mount.larder.
    fn mount(&self) -> Finished {
        self.mount_at(&self.place.mount(), "allow_other")
    }

    fn mount_at(&self, dir: &Path, options: &str) -> Finished {
        let data = self.place.data().display().to_string();
        self.place.run(&["mount", "--daemon", &data, &dir.display().to_string(), "-o", options], 60)
    }

    fn read(&self, user: u32, name: &str) -> String {
        let read = acting(user, "cat").arg(self.place.mount().join(name)).output().expect("cat runs");
        String::from_utf8_lossy(&read.stdout).into_owned()
    }
}

#[test]
fn root_mounts_for_a_server_without_privileges() {
    if !can_act_as_others() {
        return;
    }
    let home = Unprivileged::new();
    let point = home.place.mount();
    let server = home.start();
    home.mount().ok();
    for (name, mode) in [("open", 0o644), ("closed", 0o600)] {
        fs::write(point.join(name), name).expect("root writes");
        fs::set_permissions(point.join(name), fs::Permissions::from_mode(mode)).expect("mode was changed");
    }
    assert_eq!([home.read(NEIGHBOUR, "open"), home.read(NEIGHBOUR, "closed")], ["open", ""]);
    assert_eq!(home.read(SERVER, "closed"), "", "the server's account can read a private file");
    let table = fs::read_to_string("/proc/self/mounts").expect("the mount table is read");
    let line = table
        .lines()
        .find(|line| line.contains(point.to_str().expect("the value is text")))
        .expect("the mount is listed");
    assert!(["nosuid", "nodev", "user_id=0", "default_permissions"].iter().all(|word| line.contains(word)));
    let dir = point.display().to_string();
    home.place.run(&["umount", &dir], 60).ok();
    assert!(!is_mounted(&point));
    home.mount().ok();
    assert_eq!(home.read(NEIGHBOUR, "open"), "open");
    signal(server.id(), libc::SIGTERM);
    assert!(server.ended().success());
    assert!(!is_mounted(&point), "left by a server that ended");
}

#[test]
fn a_mount_by_root_survives_a_crash_of_its_server() {
    if !can_act_as_others() {
        return;
    }
    let home = Unprivileged::new();
    let point = home.place.mount();
    let server = home.start();
    home.mount().ok();
    fs::write(point.join("kept"), "kept").expect("root writes");
    signal(server.id(), libc::SIGKILL);
    drop(server);
    assert!(is_mounted(&point), "the folder below the mount is exposed");
    let refused = home.mount();
    assert!(refused.stderr.contains("belongs to the user 65533"), "root opened another's drive: {refused}");
    let server = home.start();
    assert!(soon(|| home.read(NEIGHBOUR, "kept") == "kept"), "not mounted again");
    signal(server.id(), libc::SIGTERM);
    assert!(server.ended().success());
    assert!(soon(|| !is_mounted(&point)), "a dead mount is left");
    assert_eq!(fs::read_dir(&point).expect("the folder is listed").count(), 0, "written below the mount");
}

#[test]
fn two_places_by_root_are_one_mount_also_after_a_crash() {
    if !can_act_as_others() {
        return;
    }
    let home = Unprivileged::new();
    let point = home.place.mount();
    let other = Watchdog::start(&home.place.path("other"), LIMIT_S);
    fs::create_dir(other.point()).expect("the folder is created");
    let server = home.start();
    home.mount().ok();
    home.mount_at(other.point(), "ro").ok();
    let device = |dir: &Path| fs::metadata(dir).expect("it is mounted").dev();
    assert_eq!(device(&point), device(other.point()));
    fs::write(point.join("kept"), "kept").expect("root writes");
    signal(server.id(), libc::SIGKILL);
    drop(server);
    let server = home.start();
    let is_back = |dir: &Path| fs::read(dir.join("kept")).is_ok_and(|text| text == b"kept");
    assert!(soon(|| is_back(&point) && is_back(other.point())), "not mounted again");
    assert_eq!(device(&point), device(other.point()));
    // As with mount(8), the options of a further place follow a moment later.
    let refusal = || fs::write(other.point().join("new"), "x").err().and_then(|e| e.raw_os_error());
    assert!(soon(|| refusal() == Some(libc::EROFS)), "it is not read-only again");
    home.place.run(&["umount", &point.display().to_string()], 60).ok();
    assert!(!is_mounted(&point) && is_back(other.point()));
    signal(server.id(), libc::SIGTERM);
    assert!(server.ended().success());
    assert!(soon(|| !is_mounted(other.point())), "a mount is left");
}
