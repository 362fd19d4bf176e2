//! Tests PostgreSQL: a cluster is created, loaded and killed, and recovers.

use super::assert_one_tree;
use crate::support::process::{Finished, run, signal, start};
use crate::support::world::{Device, World};
use crate::support::{is_root, lacking, skip, soon};
use std::fs;
use std::os::unix::fs::{PermissionsExt, chown};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

/// Time limit of a command, in seconds.
const LIMIT_S: u64 = 200;
/// The same for a start or a stop of the server. After a kill, it makes each of its files durable first,
/// which may take longer than the minute that `pg_ctl` waits by default.
const READY_WITHIN_S: &str = "180";
/// Duration of the load before the kill, in seconds.
const LOAD_S: &str = "3";

/// A cluster in a device's mount. It runs as `user`, because PostgreSQL refuses to run as root.
struct Cluster<'a> {
    device: &'a Device,
    programs: PathBuf,
    user: (u32, u32),
}

/// Returns the directory of the newest installed PostgreSQL.
fn programs() -> Option<PathBuf> {
    let found = fs::read_dir("/usr/lib/postgresql").ok()?;
    let mut versions: Vec<PathBuf> = found.flatten().map(|entry| entry.path().join("bin")).collect();
    versions.retain(|programs| programs.join("initdb").exists() && programs.join("pgbench").exists());
    versions.sort();
    versions.pop()
}

/// Returns user and group id of `postgres`, or else of `nobody`.
fn user() -> (u32, u32) {
    let users = fs::read_to_string("/etc/passwd").expect("the file is read");
    let ids = |name: &str| {
        let line = users.lines().find(|line| line.starts_with(&format!("{name}:")))?;
        let fields: Vec<&str> = line.split(':').collect();
        Some((fields.get(2)?.parse().ok()?, fields.get(3)?.parse().ok()?))
    };
    ids("postgres").or_else(|| ids("nobody")).expect("a user that is not root")
}

impl Cluster<'_> {
    fn data(&self) -> PathBuf {
        self.device.path("cluster")
    }

    fn sockets(&self) -> PathBuf {
        self.device.place.path("sockets")
    }

    fn command(&self, program: &str) -> Command {
        let mut command = Command::new(self.programs.join(program));
        command.uid(self.user.0).gid(self.user.1).current_dir("/").env("PGHOST", self.sockets());
        command.env("PGUSER", "tester").env("PGDATABASE", "postgres").env("LC_ALL", "C");
        command.env("PGCTLTIMEOUT", READY_WITHIN_S);
        command
    }

    fn run(&self, program: &str, arguments: &[&str]) -> Finished {
        run(self.command(program).args(arguments), LIMIT_S)
    }

    fn start(&self) {
        let data = text(&self.data()).to_owned();
        let log = self.device.place.path("sockets").join("log");
        let options = format!("-c listen_addresses='' -k {}", self.sockets().display());
        self.run("pg_ctl", &["-D", &data, "-l", text(&log), "-w", "-o", &options, "start"]).ok();
    }

    fn ask(&self, question: &str) -> String {
        self.run("psql", &["-Atqc", question]).ok().stdout.trim().to_owned()
    }

    /// Kills all processes of the server at once, and waits until they are gone. None of them may live beside
    /// a new server.
    fn kill(&self) {
        let file = fs::read_to_string(self.data().join("postmaster.pid")).expect("PostgreSQL runs");
        let postmaster: i32 =
            file.lines().next().and_then(|line| line.parse().ok()).expect("the text has a number");
        // It starts no further ones.
        signal(postmaster, libc::SIGSTOP);
        let children = run(Command::new("pgrep").args(["-P", &postmaster.to_string()]), 20).stdout;
        let mut all: Vec<i32> = children.lines().filter_map(|child| child.parse().ok()).collect();
        all.push(postmaster);
        all.iter().for_each(|process| signal(*process, libc::SIGKILL));
        let is_gone = |process: &i32| !Path::new(&format!("/proc/{process}")).exists();
        assert!(soon(|| all.iter().all(is_gone)), "a process hangs");
    }
}

fn text(path: &Path) -> &str {
    path.to_str().expect("test paths are UTF-8")
}

#[test]
fn postgres_recovers_from_a_kill_without_conflict_copies() {
    if let Some(why) = lacking(true, &["pgrep"]) {
        return skip(&why);
    }
    let Some(programs) = programs() else { return skip("there is no PostgreSQL server") };
    if !is_root() {
        return skip("only root can run PostgreSQL as another user in a mount that others may use");
    }
    let Some(world) = World::new() else { return };
    let device = world.device_with(&["-o", "allow_other,default_permissions"]);
    let cluster = Cluster { device: &device, programs, user: user() };
    let open =
        |path: &Path| fs::set_permissions(path, fs::Permissions::from_mode(0o755)).expect("mode was changed");
    open(device.place.path("").as_path());
    for folder in [cluster.data(), cluster.sockets()] {
        fs::create_dir(&folder).expect("folder was created");
        chown(&folder, Some(cluster.user.0), Some(cluster.user.1)).expect("owner was changed");
    }
    let data = text(&cluster.data()).to_owned();
    cluster.run("initdb", &["-D", &data, "-U", "tester", "-A", "trust", "--no-locale"]).ok();
    cluster.start();
    cluster.run("pgbench", &["-i", "-q", "-s", "1"]).ok();
    let load = start(cluster.command("pgbench").args(["-n", "-c", "4", "-T", "60"]));
    assert!(!load.ended_within(Duration::from_secs(LOAD_S.parse().expect("there is a number"))), "it works");
    cluster.kill();
    drop(load.finish(30));
    cluster.start();
    // Each transaction must be there completely or not at all.
    let sums = "select (select sum(abalance) from pgbench_accounts) \
                = (select sum(bbalance) from pgbench_branches) \
                and (select sum(bbalance) from pgbench_branches) = (select sum(delta) from pgbench_history)";
    assert_eq!(cluster.ask(sums), "t");
    cluster.run("pgbench", &["-n", "-c", "4", "-t", "20"]).ok();
    assert_eq!(cluster.ask(sums), "t");
    cluster.run("pg_ctl", &["-D", &data, "-m", "fast", "-w", "stop"]).ok();
    assert_one_tree(&world, &device);
    world.end(vec![device]);
}
