//! Tests the shutdown of a mount-only process: data that applications wrote is kept, and commands
//! sent during the shutdown get a response.

use crate::support::process::{self, RunningProcess};
use crate::support::server::{LineProcess, TestEnv, binary};
use crate::support::watchdog::{Watchdog, is_mounted};
use crate::support::{is_root, missing_requirement, skip};
use larder_testkit::clock::MachineClock;
use std::fs::File;
use std::io::Write;
use std::os::fd::IntoRawFd;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

/// Time limit of a command, in seconds.
const TIMEOUT_S: u64 = 60;
/// Maximum time until an unmounted path is free.
const EXIT_TIMEOUT: Duration = Duration::from_secs(30);
/// A process that does not wait for open files would close the store within this time.
const EARLY_EXIT_WINDOW: Duration = Duration::from_millis(500);
/// Runs a command with fusectl mounted, as on any machine with systemd. Without fusectl, an unmount
/// immediately disconnects applications that use the mount.
const WITH_FUSECTL: &str = "mountpoint -q /sys/fs/fuse/connections || \
                            mount -t fusectl none /sys/fs/fuse/connections; exec \"$@\"";

/// An action during an unmount.
type UnmountAction = dyn Fn(&IsolatedMount<'_>);

/// A mount-only process in its own mount namespace.
struct IsolatedMount<'a> {
    env: &'a TestEnv,
    process: LineProcess,
}

impl<'a> IsolatedMount<'a> {
    fn start(env: &'a TestEnv, point: &Path) -> IsolatedMount<'a> {
        let mut command = Command::new("unshare");
        command.args([
            "--mount",
            "--propagation",
            "private",
            "sh",
            "-ec",
            WITH_FUSECTL,
            "sh",
        ]);
        let process = LineProcess::start(
            wrapped(&mut command, env.command(&["mount"]))
                .arg(env.data_dir())
                .arg(point),
        );
        while !process.line(TIMEOUT_S).starts_with("Ready") {}
        IsolatedMount { env, process }
    }

    /// Returns a path as a process in the namespace sees it.
    fn path(&self, path: &Path) -> PathBuf {
        let root = format!("/proc/{}/root", self.process.id());
        Path::new(&root).join(path.strip_prefix("/").expect("the path is absolute"))
    }

    fn start_umount(&self, point: &Path) -> RunningProcess {
        let mut command = Command::new("nsenter");
        command.args(["--mount", "--target", &self.process.id().to_string()]);
        let umount = self.env.command(&["umount", "--force"]);
        process::start(wrapped(&mut command, umount).arg(point))
    }

    /// Unmounts while a file is open, and closes the file only after the mount has been detached
    /// for a while. The given action runs during that time. The process must then exit.
    fn unmount_while_writing(
        self,
        clock: &MachineClock,
        point: &Path,
        name: &str,
        unmounted_at: &Path,
        during_unmount: &UnmountAction,
    ) {
        let mut file = File::create(self.path(point).join(name)).expect("the file is created");
        file.write_all(b"first ")
            .expect("written and not committed");

        // Applications have only 2 s to close their files.
        let umount = clock.slow_motion(|| {
            let umount = self.start_umount(unmounted_at);
            let table = format!("/proc/{}/mountinfo", self.process.id());
            let mount_entry = format!(" {} ", point.display());
            while std::fs::read_to_string(&table).is_ok_and(|table| table.contains(&mount_entry)) {
                assert!(
                    !umount.exits_within(Duration::from_millis(10)),
                    "umount returned before the mount was gone"
                );
            }
            during_unmount(&self);
            assert!(
                !umount.exits_within(EARLY_EXIT_WINDOW),
                "umount returned before the file was closed"
            );

            file.write_all(b"last").expect("the file is still writable");
            // SAFETY: the descriptor is ours and is not used any more.
            let closed = unsafe { libc::close(file.into_raw_fd()) };
            assert_eq!(closed, 0, "{}", std::io::Error::last_os_error());
            umount
        });

        umount.finish(TIMEOUT_S).ok();
        assert!(self.process.exit_status().success());
    }
}

/// Makes `outer` run `larder …`.
fn wrapped(outer: &mut Command, larder: Command) -> &mut Command {
    for (name, value) in larder.get_envs() {
        match value {
            Some(value) => outer.env(name, value),
            None => outer.env_remove(name),
        };
    }
    outer.arg(binary()).args(larder.get_args())
}

/// Returns why a process cannot have its own mount namespace, or `None` if it can.
fn namespace_unavailable() -> Option<String> {
    let privilege = (!is_root()).then(|| "only root can create a mount namespace".to_string());
    missing_requirement(true, &["fusermount3", "unshare", "nsenter", "mount"]).or(privilege)
}

#[test]
fn a_forced_unmount_waits_for_open_writers() {
    if let Some(why) = namespace_unavailable() {
        return skip(&why);
    }
    let (clock, env) = TestEnv::new().with_clock();
    let point = env.path("point");
    let link = env.path("link");
    std::fs::create_dir(&point).expect("the mount point is created");
    std::os::unix::fs::symlink(&point, &link).expect("the link is created");
    let terminate = |mount: &IsolatedMount<'_>| {
        // The process is busy with the unmount, but still responds to other commands.
        mount.env.json(&["status"], TIMEOUT_S);
        process::signal(mount.process.id(), libc::SIGTERM);
    };
    let do_nothing = |_: &IsolatedMount<'_>| ();
    let cases: [(_, _, &UnmountAction); 4] = [
        (&point, &point, &do_nothing),
        (&point, &point, &terminate),
        (&point, &link, &do_nothing),
        (&link, &point, &do_nothing),
    ];
    for (round, (mounted_at, unmounted_at, during_unmount)) in cases.into_iter().enumerate() {
        let name = format!("written{round}");
        IsolatedMount::start(&env, mounted_at).unmount_while_writing(
            &clock,
            &point,
            &name,
            unmounted_at,
            during_unmount,
        );
        let remounted = IsolatedMount::start(&env, &point);
        let text =
            std::fs::read_to_string(remounted.path(&point).join(name)).expect("the file is read");
        assert_eq!(text, "first last", "round {round}");
        remounted.start_umount(&point).finish(TIMEOUT_S).ok();
        assert!(remounted.process.exit_status().success());
    }
}

/// Returns a test environment, a folder for mounts in it, and a watchdog for that folder.
fn setup_with_watchdog(name: &str) -> (TestEnv, PathBuf, Watchdog) {
    let env = TestEnv::new();
    let point = env.path(name);
    std::fs::create_dir(&point).expect("the folder is created");
    let watchdog = Watchdog::start(&point, 300);
    (env, point, watchdog)
}

fn mount_command(env: &TestEnv, point: &Path) -> Command {
    let mut command = env.command(&["mount", "--daemon"]);
    command.arg(env.data_dir()).arg(point);
    command
}

#[test]
fn a_mount_stays_while_a_file_is_open_for_writing() {
    if let Some(why) = missing_requirement(true, &["fusermount3"]) {
        return skip(&why);
    }
    let (env, point, _watchdog) = setup_with_watchdog("point");
    process::run(&mut mount_command(&env, &point), TIMEOUT_S).ok();
    let umount = || env.run(&["umount", &point.display().to_string()], TIMEOUT_S);
    let mut recording = File::create(point.join("recording")).expect("the file is created");

    let refused = umount();
    assert!(
        refused.code() == 1 && refused.stderr.contains("1 file open for writing"),
        "{refused}"
    );
    recording
        .write_all(b"more")
        .expect("the file is still writable");

    drop(recording);
    umount().ok();
    assert!(!is_mounted(&point));
}

#[test]
fn commands_succeed_during_shutdown() {
    if let Some(why) = missing_requirement(true, &["fusermount3"]) {
        return skip(&why);
    }
    let (env, point, _watchdog) = setup_with_watchdog("point");
    for round in 0..5 {
        process::run(&mut mount_command(&env, &point), TIMEOUT_S).ok();
        std::fs::write(point.join("file"), format!("{round}")).expect("the file is written");
        // Unlike `larder umount`, this does not wait for the process to exit. Commands must either
        // reach the process or open the drive after the process has closed it, and never fail in
        // between.
        process::ok(
            "fusermount3",
            &["-u", &point.display().to_string()],
            TIMEOUT_S,
        );
        let deadline = Instant::now() + EXIT_TIMEOUT;
        while env.json(&["status"], TIMEOUT_S)["running"] == true {
            assert!(Instant::now() < deadline, "the process is still running");
        }
    }
}

#[test]
fn unmounted_drive_can_be_deleted_immediately() {
    if let Some(why) = missing_requirement(true, &["fusermount3"]) {
        return skip(&why);
    }
    let (env, point, _watchdog) = setup_with_watchdog("point");
    for _ in 0..5 {
        process::run(&mut mount_command(&env, &point), TIMEOUT_S).ok();
        std::fs::write(point.join("file"), vec![1; 1 << 20]).expect("the file is written");
        env.run(&["umount", &point.display().to_string()], TIMEOUT_S)
            .ok();
        let lock = File::open(env.data_dir().join("lock")).expect("the lock file opens");
        lock.try_lock().expect("no process has the drive open");
        std::fs::remove_dir_all(env.data_dir()).expect("the drive is deleted");
    }
}

#[test]
fn unmounting_does_not_wait_for_a_copy_in_a_container() {
    if let Some(why) = namespace_unavailable() {
        return skip(&why);
    }
    let (env, point, _watchdog) = setup_with_watchdog("point");
    process::run(&mut mount_command(&env, &point), TIMEOUT_S).ok();
    let mut container = Command::new("unshare");
    container.args([
        "--mount",
        "--propagation",
        "private",
        "sh",
        "-c",
        "echo copied; exec sleep 600",
    ]);
    let container = LineProcess::start(&mut container);
    assert_eq!(container.line(TIMEOUT_S), "copied");
    env.run(&["umount", &point.display().to_string()], TIMEOUT_S)
        .ok();
    process::signal(container.id(), libc::SIGKILL);
}

#[test]
fn one_drive_can_be_mounted_several_times_concurrently() {
    let privilege =
        (!is_root()).then(|| "only root can mount a drive at several places".to_owned());
    if let Some(why) = missing_requirement(true, &["fusermount3"]).or(privilege) {
        return skip(&why);
    }
    let (env, folder, _watchdog) = setup_with_watchdog("points");
    let points: Vec<PathBuf> = (0..3).map(|n| folder.join(n.to_string())).collect();
    points
        .iter()
        .for_each(|point| std::fs::create_dir(point).expect("the mount point is created"));
    for round in 0..3 {
        let started: Vec<_> = points
            .iter()
            .map(|point| process::start(&mut mount_command(&env, point)))
            .collect();
        started
            .into_iter()
            .for_each(|mount| drop(mount.finish(TIMEOUT_S).ok()));
        points
            .iter()
            .for_each(|point| assert!(is_mounted(point), "round {round}: {}", point.display()));
        super::background::stop_daemon(&env);
    }
}
