//! Tests that no file ends up in the folder underneath a mount unnoticed, either while the mount's
//! server is dead or when the drive is mounted over existing files.

#![cfg(target_os = "linux")]

use crate::support;
use crate::support::disk::SmallDisk;
use crate::support::mount::{can_mount, drive_in_memory};
use crate::support::process::signal;
use crate::support::server::{LineProcess, PASSWORD, TestEnv};
use crate::support::watchdog::{Watchdog, detach, is_mounted};
use crate::support::{is_root, missing_requirement, skip, within};
use larder_fuse::{FuseMount, FuseOptions};
use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs;
use std::os::unix::fs::{PermissionsExt, chown};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

/// Time limit of a mount in these tests, in seconds.
const TIME_LIMIT_S: u64 = 280;
/// Number of times that the server is killed.
const KILLS: u32 = 5;
/// Number of files that are written between two kills.
const FILES_PER_KILL: usize = 20;
/// Maximum number of files that land underneath a non-root mount when its server dies, during the
/// few milliseconds in which one mount replaces another. There would be many more if nothing were
/// mounted while the server restarts. A busy machine can exceed this limit, but is unlikely to do
/// so after every kill, so only the best result counts.
const MAX_HIDDEN_FILES: u64 = 10;
/// A user who is not root, and so mounts through fusermount3.
const NOBODY: u32 = 65_534;
/// Creates files that contain their number, until the stop file exists. Prints the numbers of the
/// files that dd has synced.
const WRITER_SCRIPT: &str = r#"
number=0
while [ ! -e "$2" ]; do
    number=$((number + 1))
    if printf %s "$number" | dd of="$1/home/file $number" conv=fsync status=none 2>/dev/null; then
        echo "$number"
    fi
done
"#;

/// A drive that is mounted by one user: root or another.
pub struct Mounter {
    pub env: TestEnv,
    pub program: PathBuf,
    user: u32,
}

impl Mounter {
    pub fn new(user: u32) -> Mounter {
        let env = TestEnv::new().with_mount(TIME_LIMIT_S);
        let program = env.copy_binary();
        for folder in [env.path(""), env.path("home"), env.mount_point()] {
            chown(&folder, Some(user), Some(user)).expect("owner was changed");
            fs::set_permissions(folder, fs::Permissions::from_mode(0o755))
                .expect("mode was changed");
        }
        Mounter { env, program, user }
    }

    /// Returns a command that runs as the user.
    pub fn command(&self, program: &Path) -> Command {
        let id = self.user.to_string();
        let mut command = Command::new("setpriv");
        command
            .args(["--reuid", &id, "--regid", &id, "--clear-groups"])
            .arg(program);
        command
            .env("HOME", self.env.path("home"))
            .env("LARDER_ADMIN_PASSWORD", PASSWORD)
            .current_dir("/");
        command
    }

    pub fn start(&self) -> LineProcess {
        let mut command = self.command(&self.program);
        command
            .args(self.env.command(&["up"]).get_args())
            .arg(self.env.mount_point());
        let log = fs::File::options()
            .create(true)
            .append(true)
            .open(self.env.path("log"))
            .expect("the log opens");
        let server = LineProcess::start(command.args(["--listen", "127.0.0.1:0"]).stderr(log));
        while !server.line(60).starts_with("Ready") {}
        server
    }

    /// Returns how many entries in the folder below the mount are hidden, as the server counts
    /// them.
    fn hidden(&self) -> u64 {
        let mut command = self.command(&self.program);
        command.args(self.env.command(&["status", "--json"]).get_args());
        let shown = support::process::run(&mut command, 60).ok().stdout;
        let shown: serde_json::Value =
            serde_json::from_str(&shown).expect("the text is valid JSON");
        shown["hidden"][self.env.mount_point().display().to_string()]
            .as_u64()
            .unwrap_or(0)
    }

    fn start_writer(&self) -> LineProcess {
        let mut command = self.command(Path::new("sh"));
        command
            .args(["-c", WRITER_SCRIPT, "writer"])
            .arg(self.env.mount_point())
            .arg(self.env.path("stop"));
        LineProcess::start(command.stderr(Stdio::null()))
    }
}

fn names(folder: &Path) -> BTreeSet<OsString> {
    fs::read_dir(folder)
        .expect("the folder is listed")
        .map(|entry| entry.expect("the entry is readable").file_name())
        .collect()
}

/// Kills the server repeatedly while a program writes. `kill` gets the process id of the server.
fn kill_and_restart(user: u32, kill: impl Fn(i32)) {
    let mounter = Mounter::new(user);
    let mount_point = mounter.env.mount_point();
    let mut server = mounter.start();
    let writer = mounter.start_writer();
    let mut synced: Vec<String> = Vec::new();
    let mut hidden = vec![0];
    for round in 1..=KILLS {
        synced.extend((0..FILES_PER_KILL).map(|_| writer.line(60)));
        kill(server.id());
        drop(server);
        assert!(
            is_mounted(&mount_point),
            "kill {round}: the underlying folder is exposed"
        );
        let touched = mounter
            .command(Path::new("touch"))
            .arg(mount_point.join("dead"))
            .output()
            .expect("touch runs");
        assert!(
            !touched.status.success(),
            "kill {round}: a file was created in a dead mount"
        );
        server = mounter.start();
        hidden.push(mounter.hidden());
    }
    let fewest = hidden
        .windows(2)
        .map(|pair| pair[1].saturating_sub(pair[0]))
        .min()
        .expect("the server died");
    synced.extend((0..FILES_PER_KILL).map(|_| writer.line(60)));
    fs::write(mounter.env.path("stop"), "").expect("the file is written");
    writer.exit_status();
    let hidden = mounter.hidden();
    signal(server.id(), libc::SIGTERM);
    server.exit_status();
    assert!(!is_mounted(&mount_point), "dead mounts are left");
    let underneath = names(&mount_point);
    assert_eq!(
        underneath.len() as u64,
        hidden,
        "the number of hidden files is wrong"
    );
    match user {
        0 => assert_eq!(underneath, BTreeSet::new(), "written below the mount"),
        // Without root, a dead mount is detached just before the next one is made. Files that are
        // written in that moment are listed in the log.
        _ => {
            assert!(
                fewest <= MAX_HIDDEN_FILES,
                "at least {fewest} files after each kill: {underneath:?}"
            );
            let log = fs::read_to_string(mounter.env.path("log")).expect("the log is read");
            let is_logged = |name: &OsString| log.contains(&format!("{name:?}"));
            assert!(
                underneath.iter().all(is_logged),
                "{underneath:?} are hidden, and not in the log:\n{log}"
            );
        }
    }
    underneath
        .iter()
        .for_each(|name| fs::remove_file(mount_point.join(name)).expect("the file is removed"));
    synced.retain(|number| !underneath.contains(&OsString::from(format!("file {number}"))));
    let server = mounter.start();
    for number in synced {
        // A single-user server denies access to all other users, even root.
        let file = mount_point.join(format!("home/file {number}"));
        let read = mounter
            .command(Path::new("cat"))
            .arg(&file)
            .output()
            .expect("cat runs");
        assert_eq!(
            String::from_utf8_lossy(&read.stdout),
            number,
            "{}",
            file.display()
        );
    }
    signal(server.id(), libc::SIGTERM);
    server.exit_status();
}

fn can_mount_as_other_users() -> bool {
    let reason = missing_requirement(true, &["setpriv", "fusermount3", "dd", "cat", "touch"])
        .or_else(|| (!is_root()).then(|| "only root can act as several users".into()));
    reason.map(|reason| skip(&reason)).is_none()
}

/// Changes one file through mmap and appends to another, without closing or syncing either. Once a
/// write fails, prints the number of bytes that were acknowledged, and stays in the mount.
const BUSY_SCRIPT: &str = r#"
import mmap, os, signal, sys
os.chdir(sys.argv[1])
mapped, appended = (os.open(name, os.O_CREAT | os.O_RDWR, 0o644) for name in ("mapped", "appended"))
os.write(mapped, b"old")
memory = mmap.mmap(mapped, 3)
memory[:] = b"new"
written = os.write(appended, b"x")
print("writing", flush=True)
try:
    while True:
        written += os.write(appended, b"x")
except OSError:
    print(written, flush=True)
signal.pause()
"#;

#[test]
fn busy_mount_neither_delays_shutdown_nor_loses_writes() {
    if !can_mount_as_other_users() {
        return;
    }
    // Only root can abort a connection on a machine where `fusectl` is not mounted, such as a
    // container.
    for user in [NOBODY, 0] {
        let mounter = Mounter::new(user);
        let mount_point = mounter.env.project_root();
        let server = mounter.start();
        let mut python = mounter.command(Path::new("/usr/bin/python3"));
        let writer = LineProcess::start(python.args(["-c", BUSY_SCRIPT]).arg(&mount_point));
        assert_eq!(writer.line(60), "writing");
        signal(server.id(), libc::SIGINT);
        assert!(server.exit_status().success());
        assert_eq!(
            fs::read_to_string(mounter.env.path("log")).expect("the log is read"),
            ""
        );
        let acknowledged_bytes: usize = writer.line(60).parse().expect("the line is a number");

        let server = mounter.start();
        let read = |name: &str| {
            support::process::run(
                mounter
                    .command(Path::new("cat"))
                    .arg(mount_point.join(name)),
                60,
            )
            .ok()
            .stdout
        };
        assert_eq!(read("mapped"), "new");
        assert!(read("appended").len() >= acknowledged_bytes);
        signal(server.id(), libc::SIGTERM);
        assert!(server.exit_status().success());
    }
}

#[test]
fn nothing_can_be_saved_in_the_mount_point_of_a_stopped_server() {
    if !can_mount_as_other_users() {
        return;
    }
    let mounter = Mounter::new(NOBODY);
    let can_save = || {
        let mut mkdir = mounter.command(Path::new("mkdir"));
        mkdir
            .arg("-p")
            .arg(mounter.env.mount_point().join("home/Scans"));
        support::process::run(&mut mkdir, 60).code() == 0
    };

    // The second server mounts on the protected folder.
    for _ in 0..2 {
        let server = mounter.start();
        assert!(can_save());
        signal(server.id(), libc::SIGTERM);
        server.exit_status();
        assert!(!can_save());
    }
}

#[test]
fn root_mount_never_exposes_the_underlying_folder_after_a_crash() {
    if can_mount_as_other_users() {
        kill_and_restart(0, |server| signal(server, libc::SIGKILL));
    }
}

#[test]
fn user_mount_barely_exposes_the_underlying_folder_after_a_crash() {
    if can_mount_as_other_users() {
        kill_and_restart(NOBODY, |server| signal(server, libc::SIGKILL));
    }
}

#[test]
fn root_mount_hides_the_underlying_folder_when_all_processes_die() {
    if can_mount_as_other_users() {
        kill_and_restart(0, |server| {
            // Kill the supervisor first, so that only the kernel is left when the server dies.
            let children = format!("/proc/{server}/task/{server}/children");
            let children = fs::read_to_string(children).unwrap_or_default();
            children
                .split_whitespace()
                .for_each(|id| signal(id.parse().expect("the text is a number"), libc::SIGKILL));
            signal(server, libc::SIGKILL);
        });
    }
}

#[test]
fn dead_mount_fails_until_it_is_unmounted() {
    if let Some(reason) = missing_requirement(true, &["fusermount3", "df"]) {
        return skip(&reason);
    }
    let env = TestEnv::new().with_mount(TIME_LIMIT_S);
    let mount_point = env.mount_point();
    let dir = env.mount_point().display().to_string();
    let server = env.start();
    fs::write(mount_point.join("home/f"), "x").expect("the file is written");
    env.run(&["admin", "dismiss", "no_backup"], 60).ok();
    server.kill();
    let rejected = || {
        fs::write(mount_point.join("g"), "x")
            .expect_err("no process serves the mount")
            .raw_os_error()
    };
    assert!(
        within(Duration::from_secs(60), || rejected()
            == Some(libc::ENOTCONN)),
        "{:?}",
        rejected()
    );
    assert!(is_mounted(&mount_point));
    assert!(
        support::process::run(Command::new("df").arg(&mount_point), 60)
            .status
            .is_some(),
        "df hangs"
    );
    for command in ["doctor", "status"] {
        let output = env.run(&[command], 60);
        assert!(
            output.code() == 1 && output.stdout.contains(&format!("larder umount {dir}")),
            "{output}"
        );
    }
    let state = env.run(&["status", "--json", "/"], 60);
    assert!(
        state.code() == 1 && state.stdout.contains("\"dead_mounts\":["),
        "{state}"
    );
    // A command that has the drive open does not delay the unmount.
    let lock = fs::File::open(env.data_dir().join("lock")).expect("the lock file opens");
    lock.try_lock().expect("no process has the drive open");
    env.run(&["umount", &dir], 60).ok();
    assert!(!is_mounted(&mount_point));
    assert_eq!(names(&mount_point), BTreeSet::new());
}

#[test]
fn restarted_server_replaces_its_dead_mount() {
    if let Some(reason) = missing_requirement(true, &["fusermount3"]) {
        return skip(&reason);
    }
    let env = TestEnv::new().with_mount(TIME_LIMIT_S);
    let other = Watchdog::start(&env.path("other"), TIME_LIMIT_S);
    fs::create_dir(other.point()).expect("the folder is created");
    let data = env.data_dir().display().to_string();
    let dir = other.point().display().to_string();
    let server = env.start();
    env.run(&["mount", &data, &dir, "-o", "ro,noexec"], 60).ok();
    fs::write(env.project_root().join("f"), "x").expect("the file is written");
    server.kill();
    let server = env.start();
    assert_eq!(
        fs::read_to_string(other.point().join("f")).expect("mounted again"),
        "x"
    );
    let rejected = fs::write(other.point().join("g"), "x")
        .expect_err("the mount is read-only")
        .raw_os_error();
    assert_eq!(rejected, Some(libc::EROFS));
    assert!(server.stop().success());
    assert!(
        !is_mounted(other.point()) && !is_mounted(&env.mount_point()),
        "dead mounts are left"
    );
}

#[test]
fn mounting_over_files_requires_nonempty() {
    if let Some(reason) = missing_requirement(true, &["fusermount3"]) {
        return skip(&reason);
    }
    let env = TestEnv::new().with_mount(TIME_LIMIT_S);
    let mount_point = env.mount_point();
    let dir = env.mount_point().display().to_string();
    let data = env.data_dir().display().to_string();
    fs::write(mount_point.join("precious"), "x").expect("the file is written");
    let rejected = env.run(&["mount", &data, &dir, "--daemon"], 60);
    let output = ["not empty", "1 entry (\"precious\")", "-o nonempty"];
    assert!(
        rejected.code() != 0 && output.iter().all(|word| rejected.stderr.contains(word)),
        "{rejected}"
    );
    assert!(!is_mounted(&mount_point));
    env.run(&["mount", &data, &dir, "--daemon", "-o", "nonempty"], 60)
        .ok();
    assert_eq!(names(&mount_point), BTreeSet::new());
    assert_eq!(env.json(&["status"], 60)["hidden"][&dir], 1);
    env.run(&["admin", "dismiss", "no_backup"], 60).ok();
    let doctor = env.run(&["doctor"], 60);
    assert!(
        doctor.code() == 1 && doctor.stdout.contains("hides 1 entry"),
        "{doctor}"
    );
    env.run(&["umount", &dir], 60).ok();
    fs::remove_file(mount_point.join("precious")).expect("the hidden file still exists");
    env.run(&["mount", &data, &dir, "--daemon"], 60).ok();
    let doctor = env.run(&["doctor"], 60);
    assert!(doctor.stdout.contains("hides no files"), "{doctor}");
    env.run(&["umount", &dir], 60).ok();
}

#[test]
fn shutting_down_a_detached_mount_leaves_its_successor_alone() {
    if !can_mount() {
        return;
    }
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let mount_point = folder.path().canonicalize().expect("the path exists");
    let _watchdog = Watchdog::start(&mount_point, TIME_LIMIT_S);
    let options = FuseOptions::new("larder-test");
    let mount = || {
        larder_fuse::spawn(&drive_in_memory(), &mount_point, &options)
            .expect("the drive is mounted")
    };
    let detached = mount();
    let in_use = fs::File::create(mount_point.join("f")).expect("the file is created");
    larder_fuse::unmount(&mount_point).expect("the mount is detached");
    let next = mount();
    let unmounting = std::thread::spawn(|| FuseMount::unmount(detached));
    let is_gone = within(Duration::from_secs(1), || !is_mounted(&mount_point));
    assert!(
        !is_gone,
        "applications would write into the underlying folder"
    );
    drop(in_use);
    unmounting
        .join()
        .expect("no panic")
        .expect("the file is committed");
    assert!(is_mounted(&mount_point));
    next.unmount().expect("nothing was written");
}

#[test]
fn shutdown_does_not_unmount_a_reused_device_number() {
    if !can_mount() {
        return;
    }
    if !is_root() {
        return skip("only root can mount a small disk");
    }
    let env = TestEnv::new().with_mount(TIME_LIMIT_S);
    let server = env.start();
    signal(server.id(), libc::SIGSTOP);
    detach(&env.mount_point());
    // The kernel assigns the lowest free device number. Mount several disks, because other tests
    // free numbers too.
    let others: Vec<PathBuf> = (0..8)
        .map(|number| env.path(&format!("disk{number}")))
        .collect();
    let _disks: Vec<SmallDisk> = others.iter().cloned().map(SmallDisk::mount).collect();
    signal(server.id(), libc::SIGCONT);
    server.stop();
    assert!(
        others.iter().all(|other| is_mounted(other)),
        "another file system was unmounted"
    );
}
