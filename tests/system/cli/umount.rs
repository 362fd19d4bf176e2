//! Tests the shutdown of a process that only mounts: what programs wrote is kept, and commands during the
//! shutdown get an answer.

use crate::support::process::{self, Running};
use crate::support::server::{LineProcess, Place, binary};
use crate::support::watchdog::{Watchdog, is_mounted};
use crate::support::{is_root, lacking, skip};
use larder_testkit::load::in_time;
use std::fs::File;
use std::io::Write;
use std::os::fd::IntoRawFd;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

/// Time limit of a command, in seconds.
const LIMIT_S: u64 = 60;
/// Maximum time until an unmounted path is free.
const GONE_WITHIN: Duration = Duration::from_secs(30);
/// Time that the users of a mount have to close their files after an unmount.
const USERS_HAVE: Duration = Duration::from_secs(2);
/// More time than an unmount takes if a container has a copy of the mount: 5 s on an idle machine.
const CONTAINER_COSTS: Duration = Duration::from_secs(20);
/// Time after which a process that did not wait for them would have closed the store.
const MEANWHILE: Duration = Duration::from_millis(500);
/// Runs a command with fusectl mounted, as on any machine with systemd. Without it, an unmount cuts off the
/// users of the mount at once.
const WITH_FUSECTL: &str = "mount -t fusectl none /sys/fs/fuse/connections; exec \"$@\"";

/// An action during an unmount.
type Change = dyn Fn(&Alone<'_>);

/// A process that only mounts, in its own mount namespace.
struct Alone<'a> {
    place: &'a Place,
    process: LineProcess,
}

impl<'a> Alone<'a> {
    fn start(place: &'a Place, point: &Path) -> Alone<'a> {
        let mut command = Command::new("unshare");
        command.args(["--mount", "--propagation", "private", "sh", "-ec", WITH_FUSECTL, "sh"]);
        let process =
            LineProcess::start(wrapped(&mut command, place.command(&["mount"])).arg(place.data()).arg(point));
        while !process.line(LIMIT_S).starts_with("Ready") {}
        Alone { place, process }
    }

    /// Returns a path as a process in the namespace sees it.
    fn path(&self, path: &Path) -> PathBuf {
        let root = format!("/proc/{}/root", self.process.id());
        Path::new(&root).join(path.strip_prefix("/").expect("the path is absolute"))
    }

    fn begin_umount(&self, point: &Path) -> Running {
        let mut command = Command::new("nsenter");
        command.args(["--mount", "--target", &self.process.id().to_string()]);
        process::start(wrapped(&mut command, self.place.command(&["umount"])).arg(point))
    }

    /// Unmounts while a file is open, and closes the file only when the mount has been gone from its path for
    /// a while. `change` may interfere in that time. Afterwards the process must exit.
    ///
    /// # Errors
    /// A message if the process did not wait for the file, as after [`USERS_HAVE`].
    fn end_while_writing(
        self,
        point: &Path,
        name: &str,
        unmounted_at: &Path,
        change: &Change,
    ) -> Result<(), String> {
        let mut file = File::create(self.path(point).join(name)).expect("the file is created");
        file.write_all(b"first ").expect("written and not committed");
        let umount = self.begin_umount(unmounted_at);
        let table = format!("/proc/{}/mountinfo", self.process.id());
        let shown = format!(" {} ", point.display());
        while std::fs::read_to_string(&table).is_ok_and(|table| table.contains(&shown)) {
            if umount.ended_within(Duration::from_millis(10)) {
                return Err("umount returned before the mount was gone".to_owned());
            }
        }
        change(&self);
        if umount.ended_within(MEANWHILE) {
            return Err("umount returned before the file was closed".to_owned());
        }
        file.write_all(b"last").map_err(|error| format!("the file is not writable: {error}"))?;
        // SAFETY: the descriptor is ours and is not used any more.
        if unsafe { libc::close(file.into_raw_fd()) } != 0 {
            return Err(format!("the file is not closed: {}", std::io::Error::last_os_error()));
        }
        umount.finish(LIMIT_S).ok();
        assert!(self.process.ended().success());
        Ok(())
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
fn no_namespace() -> Option<String> {
    let privilege = (!is_root()).then(|| "only root can create a mount namespace".to_string());
    lacking(true, &["fusermount3", "unshare", "nsenter", "mount"]).or(privilege)
}

#[test]
fn unmounting_waits_for_open_writers() {
    if let Some(why) = no_namespace() {
        return skip(&why);
    }
    let place = Place::new();
    let point = place.path("point");
    let link = place.path("link");
    std::fs::create_dir(&point).expect("the mount point is created");
    std::os::unix::fs::symlink(&point, &link).expect("the link is made");
    let terminate = |alone: &Alone<'_>| {
        // The process is busy with the command, but still answers others.
        alone.place.json(&["status"], LIMIT_S);
        process::signal(alone.process.id(), libc::SIGTERM);
    };
    let nothing = |_: &Alone<'_>| ();
    let cases: [(_, _, &Change); 4] = [
        (&point, &point, &nothing),
        (&point, &point, &terminate),
        (&point, &link, &nothing),
        (&link, &point, &nothing),
    ];
    for (round, (mounted_at, unmounted_at, change)) in cases.into_iter().enumerate() {
        let name = format!("written{round}");
        in_time(USERS_HAVE, || {
            Alone::start(&place, mounted_at).end_while_writing(&point, &name, unmounted_at, change)
        });
        let again = Alone::start(&place, &point);
        let text = std::fs::read_to_string(again.path(&point).join(name)).expect("the file is read");
        assert_eq!(text, "first last", "round {round}");
        again.begin_umount(&point).finish(LIMIT_S).ok();
        assert!(again.process.ended().success());
    }
}

/// Returns a place, a folder for mounts in it, and the watchdog of that folder.
fn watched(name: &str) -> (Place, PathBuf, Watchdog) {
    let place = Place::new();
    let point = place.path(name);
    std::fs::create_dir(&point).expect("the folder is created");
    let watchdog = Watchdog::start(&point, 300);
    (place, point, watchdog)
}

fn mount_command(place: &Place, point: &Path) -> Command {
    let mut command = place.command(&["mount", "--daemon"]);
    command.arg(place.data()).arg(point);
    command
}

#[test]
fn commands_are_answered_during_shutdown() {
    if let Some(why) = lacking(true, &["fusermount3"]) {
        return skip(&why);
    }
    let (place, point, _watchdog) = watched("point");
    for round in 0..5 {
        process::run(&mut mount_command(&place, &point), LIMIT_S).ok();
        std::fs::write(point.join("file"), format!("{round}")).expect("the file is written");
        // This does not wait for the process, as `larder umount` does. Commands must reach either it, or the
        // drive after it has closed, but never fail in between.
        process::ok("fusermount3", &["-u", &point.display().to_string()], LIMIT_S);
        let deadline = Instant::now() + GONE_WITHIN;
        while place.json(&["status"], LIMIT_S)["running"] == true {
            assert!(Instant::now() < deadline, "the process is still running");
        }
    }
}

#[test]
fn an_unmounted_drive_can_be_deleted_at_once() {
    if let Some(why) = lacking(true, &["fusermount3"]) {
        return skip(&why);
    }
    let (place, point, _watchdog) = watched("point");
    for _ in 0..5 {
        process::run(&mut mount_command(&place, &point), LIMIT_S).ok();
        std::fs::write(point.join("file"), vec![1; 1 << 20]).expect("the file is written");
        place.run(&["umount", &point.display().to_string()], LIMIT_S).ok();
        let lock = File::open(place.data().join("lock")).expect("the lock file opens");
        lock.try_lock().expect("no process has the drive open");
        std::fs::remove_dir_all(place.data()).expect("the drive is deleted");
    }
}

#[test]
fn unmounting_does_not_wait_for_a_copy_in_a_container() {
    if let Some(why) = no_namespace() {
        return skip(&why);
    }
    let (place, point, _watchdog) = watched("point");
    process::run(&mut mount_command(&place, &point), LIMIT_S).ok();
    let mut container = Command::new("unshare");
    container.args(["--mount", "--propagation", "private", "sh", "-c", "echo copied; exec sleep 600"]);
    let container = LineProcess::start(&mut container);
    assert_eq!(container.line(LIMIT_S), "copied");
    let begun = Instant::now();
    place.run(&["umount", &point.display().to_string()], LIMIT_S).ok();
    assert!(begun.elapsed() < CONTAINER_COSTS, "{:?}", begun.elapsed());
    process::signal(container.id(), libc::SIGKILL);
}

#[test]
fn one_drive_can_get_several_mounts_at_once() {
    let privilege = (!is_root()).then(|| "only root can mount a drive at several places".to_owned());
    if let Some(why) = lacking(true, &["fusermount3"]).or(privilege) {
        return skip(&why);
    }
    let (place, folder, _watchdog) = watched("points");
    let points: Vec<PathBuf> = (0..3).map(|n| folder.join(n.to_string())).collect();
    points.iter().for_each(|point| std::fs::create_dir(point).expect("the mount point is created"));
    for round in 0..3 {
        let started: Vec<_> =
            points.iter().map(|point| process::start(&mut mount_command(&place, point))).collect();
        started.into_iter().for_each(|mount| drop(mount.finish(LIMIT_S).ok()));
        points.iter().for_each(|point| assert!(is_mounted(point), "round {round}: {}", point.display()));
        super::background::end(&place);
    }
}
