//! Nothing may be written to the folder below a mount unnoticed: not while the mount's server is dead, and
//! not when the drive is mounted over existing files.

#![cfg(target_os = "linux")]

use crate::support;
use crate::support::disk::SmallDisk;
use crate::support::mount::{can_mount, drive_in_memory};
use crate::support::process::signal;
use crate::support::server::{LineProcess, PASSWORD, Place};
use crate::support::watchdog::{Watchdog, detach, is_mounted};
use crate::support::{is_root, lacking, skip, within};
use larder_fuse::{FuseMount, FuseOptions};
use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs;
use std::os::unix::fs::{PermissionsExt, chown};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

/// Time limit of a mount in these tests, in seconds.
const LIMIT_S: u64 = 280;
/// Number of times that the server is killed.
const DEATHS: u32 = 5;
/// Number of files that are written between two kills.
const FILES: usize = 20;
/// Maximum number of files that are written below a user's mount at a death of its server, while one mount
/// replaces another: some milliseconds. If nothing were mounted while a server starts, there would be many
/// more. A busy machine may also need longer, but hardly at each death.
const BELOW_MAX: u64 = 10;
/// A user who is not root, and so mounts through fusermount3.
const NOBODY: u32 = 65_534;
/// Creates files that contain their number, until the stop file exists. Prints the numbers of the files that
/// dd has synced.
const WRITER: &str = r#"
number=0
while [ ! -e "$2" ]; do
    number=$((number + 1))
    if printf %s "$number" | dd of="$1/file $number" conv=fsync status=none 2>/dev/null; then
        echo "$number"
    fi
done
"#;

/// A drive that is mounted by one user: root or another.
pub struct Mounter {
    pub place: Place,
    pub program: PathBuf,
    user: u32,
}

impl Mounter {
    pub fn new(user: u32) -> Mounter {
        let place = Place::new().mounted(LIMIT_S);
        let program = place.program();
        for folder in [place.path(""), place.path("home"), place.mount()] {
            chown(&folder, Some(user), Some(user)).expect("owner was changed");
            fs::set_permissions(folder, fs::Permissions::from_mode(0o755)).expect("mode was changed");
        }
        Mounter { place, program, user }
    }

    /// Returns a command that runs as the user.
    pub fn command(&self, program: &Path) -> Command {
        let id = self.user.to_string();
        let mut command = Command::new("setpriv");
        command.args(["--reuid", &id, "--regid", &id, "--clear-groups"]).arg(program);
        command.env("HOME", self.place.path("home")).env("LARDER_ADMIN_PASSWORD", PASSWORD).current_dir("/");
        command
    }

    pub fn start(&self) -> LineProcess {
        let mut command = self.command(&self.program);
        command.args(self.place.command(&["up"]).get_args()).arg(self.place.mount());
        let log = fs::File::options()
            .create(true)
            .append(true)
            .open(self.place.path("log"))
            .expect("the log opens");
        let server = LineProcess::start(command.args(["--listen", "127.0.0.1:0"]).stderr(log));
        while !server.line(60).starts_with("Ready") {}
        server
    }

    /// Returns how many entries of the folder below the mount are hidden, as the server counts them.
    fn hidden(&self) -> u64 {
        let mut command = self.command(&self.program);
        command.args(self.place.command(&["status", "--json"]).get_args());
        let shown = support::process::run(&mut command, 60).ok().stdout;
        let shown: serde_json::Value = serde_json::from_str(&shown).expect("the text is valid JSON");
        shown["hidden"][self.place.mount().display().to_string()].as_u64().unwrap_or(0)
    }

    fn write(&self) -> LineProcess {
        let mut command = self.command(Path::new("sh"));
        command.args(["-c", WRITER, "writer"]).arg(self.place.mount()).arg(self.place.path("stop"));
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
fn die_and_come_back(user: u32, kill: impl Fn(i32)) {
    let mounter = Mounter::new(user);
    let point = mounter.place.mount();
    let mut server = mounter.start();
    let writer = mounter.write();
    let mut safe: Vec<String> = Vec::new();
    let mut hidden = vec![0];
    for death in 1..=DEATHS {
        safe.extend((0..FILES).map(|_| writer.line(60)));
        kill(server.id());
        drop(server);
        assert!(is_mounted(&point), "death {death}: the folder below the mount is exposed");
        let touched =
            mounter.command(Path::new("touch")).arg(point.join("dead")).output().expect("touch runs");
        assert!(!touched.status.success(), "death {death}: a file was created in a dead mount");
        server = mounter.start();
        hidden.push(mounter.hidden());
    }
    let fewest =
        hidden.windows(2).map(|pair| pair[1].saturating_sub(pair[0])).min().expect("the server died");
    safe.extend((0..FILES).map(|_| writer.line(60)));
    fs::write(mounter.place.path("stop"), "").expect("the file is written");
    writer.ended();
    let hidden = mounter.hidden();
    signal(server.id(), libc::SIGTERM);
    server.ended();
    assert!(!is_mounted(&point), "dead mounts are left");
    let below = names(&point);
    assert_eq!(below.len() as u64, hidden, "the number of hidden files is wrong");
    match user {
        0 => assert_eq!(below, BTreeSet::new(), "written below the mount"),
        // Without root, a dead mount is detached just before the next one is made. Files that are written in
        // that moment are listed in the log.
        _ => {
            assert!(fewest <= BELOW_MAX, "at least {fewest} files at each death: {below:?}");
            let log = fs::read_to_string(mounter.place.path("log")).expect("the log is read");
            let is_named = |name: &OsString| log.contains(&format!("{name:?}"));
            assert!(below.iter().all(is_named), "{below:?} are hidden, and not in the log:\n{log}");
        }
    }
    below.iter().for_each(|name| fs::remove_file(point.join(name)).expect("the file is removed"));
    safe.retain(|number| !below.contains(&OsString::from(format!("file {number}"))));
    let server = mounter.start();
    for number in safe {
        // A server for one user gives no other user access, not even root.
        let file = point.join(format!("file {number}"));
        let read = mounter.command(Path::new("cat")).arg(&file).output().expect("cat runs");
        assert_eq!(String::from_utf8_lossy(&read.stdout), number, "{}", file.display());
    }
    signal(server.id(), libc::SIGTERM);
    server.ended();
}

fn may_mount_as_others() -> bool {
    let why = lacking(true, &["setpriv", "fusermount3", "dd", "cat", "touch"])
        .or_else(|| (!is_root()).then(|| "only root can act as several users".into()));
    why.map(|why| skip(&why)).is_none()
}

#[test]
fn no_write_goes_below_roots_mount_when_its_server_dies() {
    if may_mount_as_others() {
        die_and_come_back(0, |server| signal(server, libc::SIGKILL));
    }
}

#[test]
fn no_write_goes_below_a_users_mount_when_its_server_dies() {
    if may_mount_as_others() {
        die_and_come_back(NOBODY, |server| signal(server, libc::SIGKILL));
    }
}

#[test]
fn no_write_goes_below_roots_mount_when_all_its_processes_die() {
    if may_mount_as_others() {
        die_and_come_back(0, |server| {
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
fn a_dead_mount_fails_until_it_is_unmounted() {
    if let Some(why) = lacking(true, &["fusermount3", "df"]) {
        return skip(&why);
    }
    let place = Place::new().mounted(LIMIT_S);
    let point = place.mount();
    let dir = place.mount().display().to_string();
    let server = place.start();
    fs::write(point.join("f"), "x").expect("the file is written");
    server.kill();
    let refused = || fs::write(point.join("g"), "x").expect_err("no process serves the mount").raw_os_error();
    assert!(within(Duration::from_secs(60), || refused() == Some(libc::ENOTCONN)), "{:?}", refused());
    assert!(is_mounted(&point));
    assert!(support::process::run(Command::new("df").arg(&point), 60).status.is_some(), "df hangs");
    for command in ["doctor", "status"] {
        let said = place.run(&[command], 60);
        assert!(said.code() == 1 && said.stdout.contains(&format!("larder umount {dir}")), "{said}");
    }
    let state = place.run(&["status", "--json", "/"], 60);
    assert!(state.code() == 1 && state.stdout.contains("\"dead_mounts\":["), "{state}");
    // A command that has the drive open does not delay the unmount.
    let lock = fs::File::open(place.data().join("lock")).expect("the lock file opens");
    lock.try_lock().expect("no process has the drive open");
    place.run(&["umount", &dir], 60).ok();
    assert!(!is_mounted(&point));
    assert_eq!(names(&point), BTreeSet::new());
}

#[test]
fn a_restarted_server_replaces_its_dead_mount() {
    if let Some(why) = lacking(true, &["fusermount3"]) {
        return skip(&why);
    }
    let place = Place::new().mounted(LIMIT_S);
    let other = Watchdog::start(&place.path("other"), LIMIT_S);
    fs::create_dir(other.point()).expect("the folder is created");
    let data = place.data().display().to_string();
    let dir = other.point().display().to_string();
    let server = place.start();
    place.run(&["mount", &data, &dir, "-o", "ro,noexec"], 60).ok();
    fs::write(place.mount().join("f"), "x").expect("the file is written");
    server.kill();
    let server = place.start();
    assert_eq!(fs::read_to_string(other.point().join("f")).expect("mounted again"), "x");
    let refused = fs::write(other.point().join("g"), "x").expect_err("the mount is read-only").raw_os_error();
    assert_eq!(refused, Some(libc::EROFS));
    assert!(server.stop().success());
    assert!(!is_mounted(other.point()) && !is_mounted(&place.mount()), "dead mounts are left");
}

#[test]
fn a_mount_hides_files_only_with_the_nonempty_option() {
    if let Some(why) = lacking(true, &["fusermount3"]) {
        return skip(&why);
    }
    let place = Place::new().mounted(LIMIT_S);
    let point = place.mount();
    let dir = place.mount().display().to_string();
    let data = place.data().display().to_string();
    fs::write(point.join("precious"), "x").expect("the file is written");
    let refused = place.run(&["mount", &data, &dir, "--daemon"], 60);
    let said = ["not empty", "1 entry (\"precious\")", "-o nonempty"];
    assert!(refused.code() != 0 && said.iter().all(|word| refused.stderr.contains(word)), "{refused}");
    assert!(!is_mounted(&point));
    place.run(&["mount", &data, &dir, "--daemon", "-o", "nonempty"], 60).ok();
    assert_eq!(names(&point), BTreeSet::new());
    assert_eq!(place.json(&["status"], 60)["hidden"][&dir], 1);
    let doctor = place.run(&["doctor"], 60);
    assert!(doctor.code() == 1 && doctor.stdout.contains("hides 1 entry"), "{doctor}");
    place.run(&["umount", &dir], 60).ok();
    fs::remove_file(point.join("precious")).expect("the hidden file still exists");
    place.run(&["mount", &data, &dir, "--daemon"], 60).ok();
    let doctor = place.run(&["doctor"], 60);
    assert!(doctor.stdout.contains("hides no files"), "{doctor}");
    place.run(&["umount", &dir], 60).ok();
}

#[test]
fn a_detached_mount_that_ends_spares_the_next_one() {
    if !can_mount() {
        return;
    }
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let point = folder.path().canonicalize().expect("the path exists");
    let _watchdog = Watchdog::start(&point, LIMIT_S);
    let options = FuseOptions::new("larder-test");
    let mount = || larder_fuse::spawn(&drive_in_memory(), &point, &options).expect("the drive is mounted");
    let detached = mount();
    let in_use = fs::File::create(point.join("f")).expect("the file is created");
    larder_fuse::unmount(&point).expect("the mount is detached");
    let next = mount();
    let ending = std::thread::spawn(|| FuseMount::unmount(detached));
    let is_gone = within(Duration::from_secs(1), || !is_mounted(&point));
    assert!(!is_gone, "programs write into the folder below");
    drop(in_use);
    ending.join().expect("no panic").expect("the file is committed");
    assert!(is_mounted(&point));
    next.unmount().expect("nothing was written");
}

#[test]
fn a_mount_that_ends_spares_the_next_with_its_number() {
    if !can_mount() {
        return;
    }
    if !is_root() {
        return skip("only root can mount a small disk");
    }
    let place = Place::new().mounted(LIMIT_S);
    let server = place.start();
    signal(server.id(), libc::SIGSTOP);
    detach(&place.mount());
    // The kernel gives out the lowest free number, and other tests free some, too.
    let others: Vec<PathBuf> = (0..8).map(|number| place.path(&format!("disk{number}"))).collect();
    let _disks: Vec<SmallDisk> = others.iter().cloned().map(SmallDisk::mount).collect();
    signal(server.id(), libc::SIGCONT);
    server.stop();
    assert!(others.iter().all(|other| is_mounted(other)), "another file system was unmounted");
}
