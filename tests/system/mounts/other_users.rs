//! Tests which other users of the machine can enter a mount, and that they can do only what the
//! modes of the files allow.

#![cfg(target_os = "linux")]

use crate::support;
use crate::support::process::{ProcessOutput, signal};
use crate::support::server::{LineProcess, PASSWORD, TestEnv};
use crate::support::watchdog::{Watchdog, is_mounted};
use crate::support::{eventually, is_root, missing_requirement, skip};
use std::ffi::OsStr;
use std::fs;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Time limit of a mount in these tests, in seconds.
const TIME_LIMIT_S: u64 = 120;
/// User id of a server that can neither mount nor unmount.
const SERVER_UID: u32 = 65_533;
/// User id of another user of the machine.
const OTHER_UID: u32 = 65_534;

fn can_act_as_others() -> bool {
    let reason = missing_requirement(true, &["setpriv", "fusermount3", "cat"])
        .or_else(|| (!is_root()).then(|| "only root can act as several users".into()));
    reason.map(|reason| skip(&reason)).is_none()
}

/// Returns a command that runs as another user.
fn command_as(user: u32, program: impl AsRef<OsStr>) -> Command {
    let id = user.to_string();
    let mut command = Command::new("setpriv");
    command
        .args([
            "--reuid",
            &id,
            "--regid",
            &id,
            "--clear-groups",
            "--no-new-privs",
        ])
        .arg(program)
        .current_dir("/");
    command
}

/// Leaves a dead mount at `mount_point`, made by another user, whose source matches the source of a
/// real drive.
fn plant_dead_mount(source: &Path, mount_point: &Path) {
    let (ours, theirs) = UnixStream::pair().expect("the sockets are created");
    // SAFETY: the call only changes a flag of a descriptor that is open here, so that the child
    // process inherits it.
    assert_eq!(
        unsafe { libc::fcntl(theirs.as_raw_fd(), libc::F_SETFD, 0) },
        0
    );
    let id = OTHER_UID.to_string();
    let mut mounting = Command::new("setpriv");
    mounting
        .args([
            "--reuid",
            &id,
            "--regid",
            &id,
            "--clear-groups",
            "fusermount3",
        ])
        .current_dir("/");
    mounting.env("_FUSE_COMMFD", theirs.as_raw_fd().to_string());
    let options = format!("fsname={},subtype=larder", source.display());
    support::process::run(mounting.args(["-o", &options, "--"]).arg(mount_point), 60).ok();
    // The descriptor of the FUSE connection is still queued in the socket, so closing the socket
    // closes the connection and leaves the mount dead.
    drop((ours, theirs));
    assert!(is_mounted(mount_point));
}

#[test]
fn another_users_dead_mount_is_not_revived() {
    if !can_act_as_others() {
        return;
    }
    let env = TestEnv::new().with_mount(TIME_LIMIT_S);
    let server = env.start();
    fs::write(env.project_root().join("letter"), "private").expect("the file is written");
    assert!(server.stop().success());
    let trap = Watchdog::start(&env.path("trap"), TIME_LIMIT_S);
    fs::create_dir(trap.point()).expect("the folder is created");
    for folder in [env.path(""), trap.point().to_path_buf()] {
        fs::set_permissions(folder, fs::Permissions::from_mode(0o755)).expect("mode was changed");
    }
    chown(trap.point(), Some(OTHER_UID), Some(OTHER_UID)).expect("owner was changed");
    plant_dead_mount(&env.data_dir(), trap.point());
    let server = env.start();
    let stolen = command_as(OTHER_UID, "cat")
        .arg(trap.point().join("letter"))
        .output()
        .expect("cat runs");
    assert_eq!(
        String::from_utf8_lossy(&stolen.stdout),
        "",
        "another user can read the drive"
    );
    // A command run by root must not trust the source of this mount, either.
    let rejected = env.run(
        &[
            "versions",
            trap.point()
                .join("letter")
                .to_str()
                .expect("the value is UTF-8"),
        ],
        60,
    );
    assert!(
        rejected.code() != 0 && rejected.stderr.contains("was mounted by nobody"),
        "{rejected}"
    );
    env.run(
        &["umount", trap.point().to_str().expect("the value is UTF-8")],
        60,
    )
    .ok();
    assert!(!is_mounted(trap.point()));
    assert!(server.stop().success());
}

/// A server without privileges, for which root mounts the drive.
struct UnprivilegedServer {
    env: TestEnv,
    program: PathBuf,
}

impl UnprivilegedServer {
    fn new() -> UnprivilegedServer {
        let env = TestEnv::new().with_mount(TIME_LIMIT_S);
        let program = env.copy_binary();
        fs::set_permissions(env.path(""), fs::Permissions::from_mode(0o755))
            .expect("mode was changed");
        fs::create_dir(env.data_dir()).expect("the folder is created");
        chown(env.data_dir(), Some(SERVER_UID), Some(SERVER_UID)).expect("owner was changed");
        UnprivilegedServer { env, program }
    }

    fn start(&self) -> LineProcess {
        let mut command = command_as(SERVER_UID, &self.program);
        command.args(
            self.env
                .command(&["up", "--no-mount", "--listen", "127.0.0.1:0"])
                .get_args(),
        );
        let server = LineProcess::start(
            command
                .env("LARDER_ADMIN_PASSWORD", PASSWORD)
                .env("HOME", "/"),
        );
        while !server.line(60).starts_with("Ready") {}
        server
    }

    /// Mounts like mount.larder.
    fn mount(&self) -> ProcessOutput {
        self.mount_at(&self.env.mount_point(), "allow_other")
    }

    fn mount_at(&self, dir: &Path, options: &str) -> ProcessOutput {
        let data = self.env.data_dir().display().to_string();
        self.env.run(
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

    fn read(&self, user: u32, name: &str) -> String {
        let read = command_as(user, "cat")
            .arg(self.env.mount_point().join(name))
            .output()
            .expect("cat runs");
        String::from_utf8_lossy(&read.stdout).into_owned()
    }
}

#[test]
fn root_mounts_for_an_unprivileged_server() {
    if !can_act_as_others() {
        return;
    }
    let unprivileged = UnprivilegedServer::new();
    let mount_point = unprivileged.env.mount_point();
    let server = unprivileged.start();
    unprivileged.mount().ok();
    for (name, mode) in [("open", 0o644), ("closed", 0o600)] {
        fs::write(mount_point.join(name), name).expect("root writes");
        fs::set_permissions(mount_point.join(name), fs::Permissions::from_mode(mode))
            .expect("mode was changed");
    }
    assert_eq!(
        [
            unprivileged.read(OTHER_UID, "open"),
            unprivileged.read(OTHER_UID, "closed")
        ],
        ["open", ""]
    );
    assert_eq!(
        unprivileged.read(SERVER_UID, "closed"),
        "",
        "the server's account can read a private file"
    );
    let table = fs::read_to_string("/proc/self/mounts").expect("the mount table is read");
    let line = table
        .lines()
        .find(|line| line.contains(mount_point.to_str().expect("the value is UTF-8")))
        .expect("the mount is listed");
    assert!(
        ["nosuid", "nodev", "user_id=0", "default_permissions"]
            .iter()
            .all(|word| line.contains(word))
    );
    let dir = mount_point.display().to_string();
    unprivileged.env.run(&["umount", &dir], 60).ok();
    assert!(!is_mounted(&mount_point));
    unprivileged.mount().ok();
    assert_eq!(unprivileged.read(OTHER_UID, "open"), "open");
    signal(server.id(), libc::SIGTERM);
    assert!(server.exit_status().success());
    assert!(
        !is_mounted(&mount_point),
        "the stopped server left its mount behind"
    );
}

/// Returns true if a user whose only supplementary group is `group` can read `file`.
fn member_can_read(group: u32, file: &Path) -> bool {
    let id = OTHER_UID.to_string();
    let mut cat = Command::new("setpriv");
    cat.args([
        "--reuid",
        &id,
        "--regid",
        &id,
        "--groups",
        &group.to_string(),
        "cat",
    ]);
    support::process::run(cat.arg(file), 60).code() == 0
}

#[test]
fn roots_mount_of_a_service_admits_only_the_group_of_the_service() {
    if !can_act_as_others() {
        return;
    }
    let unprivileged = UnprivilegedServer::new();
    let mount_point = unprivileged.env.mount_point();
    let letter = mount_point.join("letter");
    let readers = || [SERVER_UID, OTHER_UID].map(|group| member_can_read(group, &letter));
    let server = unprivileged.start();
    unprivileged.mount_at(&mount_point, "defaults").ok();
    fs::write(&letter, "dear").expect("root writes");
    fs::set_permissions(&letter, fs::Permissions::from_mode(0o644)).expect("mode was changed");
    assert_eq!(readers(), [true, false]);

    // Neither the mode nor an ACL of the project's root opens the mount.
    fs::set_permissions(&mount_point, fs::Permissions::from_mode(0o777)).expect("mode was changed");
    assert_eq!(readers(), [true, false]);
    if missing_requirement(false, &["setfacl"]).is_none() {
        let mut setfacl = Command::new("setfacl");
        support::process::run(setfacl.args(["-m", "u:1:rx,o:rx"]).arg(&mount_point), 60).ok();
        assert_eq!(readers(), [true, false]);
    }

    // All mount points of a drive have the same users.
    let other = Watchdog::start(&unprivileged.env.path("other"), TIME_LIMIT_S);
    fs::create_dir(other.point()).expect("the folder is created");
    let refused = unprivileged.mount_at(other.point(), "allow_other");
    assert!(refused.stderr.contains("for one group only"), "{refused}");

    signal(server.id(), libc::SIGKILL);
    drop(server);
    let server = unprivileged.start();
    assert!(
        eventually(|| fs::read(&letter).is_ok()),
        "not mounted again"
    );
    assert_eq!(readers(), [true, false]);
    signal(server.id(), libc::SIGTERM);
    assert!(server.exit_status().success());
    assert!(eventually(|| !is_mounted(&mount_point)), "a mount is left");
}

/// Runs root's server three times: on a machine without the group `larder`, with it, and after a
/// crash. A private mount namespace replaces /etc/group.
const ROOT_SERVER_SCRIPT: &str = r#"
    set -eux
    refused() { if "$@"; then exit 1; fi; }
    as_member() { group=$1; shift; setpriv --reuid 65534 --regid 65534 --groups $group "$@"; }
    up() { ./larder up --daemon --data data --listen 127.0.0.1:0 "$@"; }
    trap './larder stop --data data || true' EXIT
    umask 022; chmod 755 .; mkdir mnt
    echo root:x:0: >group; mount --bind group /etc/group

    up mnt
    echo dear >mnt/home/letter
    refused as_member 4242 cat mnt/home/letter
    ./larder stop --data data

    echo larder:x:4242: >>group
    check() {
        as_member 4242 cat mnt/home/letter
        refused as_member 4243 cat mnt/home/letter
        refused as_member 4243 ls mnt
    }
    up mnt
    check
    kill -9 $(./larder status --data data --json | sed -n 's/.*"pid": *\([0-9]*\).*/\1/p')
    for try in $(seq 600); do stat -f mnt >/dev/null 2>&1 || break; sleep 0.1; done
    up --no-mount
    for try in $(seq 600); do ! test -e mnt/home/letter || break; sleep 0.1; done
    check
    ./larder stop --data data

    up mnt -o allow_other
    as_member 4243 cat mnt/home/letter
"#;

#[test]
fn roots_own_mount_admits_the_group_larder_and_others_only_on_request() {
    if !can_act_as_others() {
        return;
    }
    let env = TestEnv::new();
    env.copy_binary();
    let mut command = Command::new("unshare");
    command
        .args([
            "--mount",
            "--propagation",
            "private",
            "sh",
            "-c",
            ROOT_SERVER_SCRIPT,
        ])
        .current_dir(env.path(""))
        .env("HOME", env.path("home"))
        .env("LARDER_ADMIN_PASSWORD", PASSWORD);
    support::process::run(&mut command, TIME_LIMIT_S).ok();
}

#[test]
fn root_mount_survives_a_server_crash() {
    if !can_act_as_others() {
        return;
    }
    let unprivileged = UnprivilegedServer::new();
    let mount_point = unprivileged.env.mount_point();
    let server = unprivileged.start();
    unprivileged.mount().ok();
    fs::write(mount_point.join("kept"), "kept").expect("root writes");
    signal(server.id(), libc::SIGKILL);
    drop(server);
    assert!(is_mounted(&mount_point), "the underlying folder is exposed");
    let rejected = unprivileged.mount();
    assert!(
        rejected.stderr.contains("belongs to the user 65533"),
        "root opened another user's drive: {rejected}"
    );
    let server = unprivileged.start();
    assert!(
        eventually(|| unprivileged.read(OTHER_UID, "kept") == "kept"),
        "not mounted again"
    );
    signal(server.id(), libc::SIGTERM);
    assert!(server.exit_status().success());
    assert!(
        eventually(|| !is_mounted(&mount_point)),
        "a dead mount is left"
    );
    assert_eq!(
        fs::read_dir(&mount_point)
            .expect("the folder is listed")
            .count(),
        0,
        "written below the mount"
    );
}

#[test]
fn two_root_mount_points_share_one_mount_even_after_a_crash() {
    if !can_act_as_others() {
        return;
    }
    let unprivileged = UnprivilegedServer::new();
    let mount_point = unprivileged.env.mount_point();
    let other = Watchdog::start(&unprivileged.env.path("other"), TIME_LIMIT_S);
    fs::create_dir(other.point()).expect("the folder is created");
    let server = unprivileged.start();
    unprivileged.mount().ok();
    unprivileged.mount_at(other.point(), "ro,allow_other").ok();
    let device = |dir: &Path| fs::metadata(dir).expect("it is mounted").dev();
    assert_eq!(device(&mount_point), device(other.point()));
    fs::write(mount_point.join("kept"), "kept").expect("root writes");
    signal(server.id(), libc::SIGKILL);
    drop(server);
    let server = unprivileged.start();
    let is_back = |dir: &Path| fs::read(dir.join("kept")).is_ok_and(|text| text == b"kept");
    assert!(
        eventually(|| is_back(&mount_point) && is_back(other.point())),
        "not mounted again"
    );
    assert_eq!(device(&mount_point), device(other.point()));
    // As with mount(8), the options of an additional mount point are applied a moment later.
    let rejection = || {
        fs::write(other.point().join("new"), "x")
            .err()
            .and_then(|e| e.raw_os_error())
    };
    assert!(
        eventually(|| rejection() == Some(libc::EROFS)),
        "it is not read-only again"
    );
    unprivileged
        .env
        .run(&["umount", &mount_point.display().to_string()], 60)
        .ok();
    assert!(!is_mounted(&mount_point) && is_back(other.point()));
    signal(server.id(), libc::SIGTERM);
    assert!(server.exit_status().success());
    assert!(eventually(|| !is_mounted(other.point())), "a mount is left");
}
