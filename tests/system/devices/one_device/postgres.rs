//! Tests PostgreSQL: a cluster is created, loaded and killed, and recovers.

use super::assert_converged;
use crate::support::process::{ProcessOutput, run, signal, start};
use crate::support::world::{Device, World};
use crate::support::{eventually, is_root, missing_requirement, skip};
use std::fs;
use std::os::unix::fs::{PermissionsExt, chown};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

/// Time limit of a command, in seconds.
const TIMEOUT_SECS: u64 = 200;
/// Time limit for starting or stopping PostgreSQL, in seconds. After a kill, PostgreSQL first syncs
/// all its files, which may take longer than `pg_ctl`'s default of one minute.
const PG_CTL_TIMEOUT_SECS: &str = "180";
/// Duration of the load before the kill, in seconds.
const LOAD_SECS: &str = "3";

/// A cluster in a device's mount. It runs as `user`, because PostgreSQL refuses to run as root.
struct Cluster<'a> {
    device: &'a Device,
    bin_dir: PathBuf,
    user: (u32, u32),
}

/// Returns the directory of the newest installed PostgreSQL.
fn bin_dir() -> Option<PathBuf> {
    let entries = fs::read_dir("/usr/lib/postgresql").ok()?;
    let mut versions: Vec<PathBuf> = entries
        .flatten()
        .map(|entry| entry.path().join("bin"))
        .collect();
    versions.retain(|bin_dir| bin_dir.join("initdb").exists() && bin_dir.join("pgbench").exists());
    versions.sort();
    versions.pop()
}

/// Returns user and group id of `postgres`, or else of `nobody`.
fn user() -> (u32, u32) {
    let users = fs::read_to_string("/etc/passwd").expect("the file is read");
    let ids = |name: &str| {
        let line = users
            .lines()
            .find(|line| line.starts_with(&format!("{name}:")))?;
        let fields: Vec<&str> = line.split(':').collect();
        Some((fields.get(2)?.parse().ok()?, fields.get(3)?.parse().ok()?))
    };
    ids("postgres")
        .or_else(|| ids("nobody"))
        .expect("a non-root user exists")
}

impl Cluster<'_> {
    fn data(&self) -> PathBuf {
        self.device.path("cluster")
    }

    fn sockets(&self) -> PathBuf {
        self.device.env.path("sockets")
    }

    fn command(&self, program: &str) -> Command {
        let mut command = Command::new(self.bin_dir.join(program));
        command
            .uid(self.user.0)
            .gid(self.user.1)
            .current_dir("/")
            .env("PGHOST", self.sockets());
        command
            .env("PGUSER", "tester")
            .env("PGDATABASE", "postgres")
            .env("LC_ALL", "C");
        command.env("PGCTLTIMEOUT", PG_CTL_TIMEOUT_SECS);
        command
    }

    fn run(&self, program: &str, arguments: &[&str]) -> ProcessOutput {
        run(self.command(program).args(arguments), TIMEOUT_SECS)
    }

    fn start(&self) {
        let data = path_str(&self.data()).to_owned();
        let log = self.device.env.path("sockets").join("log");
        let options = format!("-c listen_addresses='' -k {}", self.sockets().display());
        self.run(
            "pg_ctl",
            &[
                "-D",
                &data,
                "-l",
                path_str(&log),
                "-w",
                "-o",
                &options,
                "start",
            ],
        )
        .ok();
    }

    fn query(&self, sql: &str) -> String {
        self.run("psql", &["-Atqc", sql])
            .ok()
            .stdout
            .trim()
            .to_owned()
    }

    /// Kills all PostgreSQL processes at once, and waits until they are gone, because none may
    /// still be running when a new server starts.
    fn kill(&self) {
        let file = fs::read_to_string(self.data().join("postmaster.pid")).expect("PostgreSQL runs");
        let postmaster: i32 = file
            .lines()
            .next()
            .and_then(|line| line.parse().ok())
            .expect("the text has a number");
        // Stop the postmaster first, so that it forks no more children.
        signal(postmaster, libc::SIGSTOP);
        let children = run(
            Command::new("pgrep").args(["-P", &postmaster.to_string()]),
            20,
        )
        .stdout;
        let mut pids: Vec<i32> = children
            .lines()
            .filter_map(|child| child.parse().ok())
            .collect();
        pids.push(postmaster);
        pids.iter()
            .for_each(|process| signal(*process, libc::SIGKILL));
        let is_gone = |process: &i32| !Path::new(&format!("/proc/{process}")).exists();
        assert!(eventually(|| pids.iter().all(is_gone)), "a process hangs");
    }
}

fn path_str(path: &Path) -> &str {
    path.to_str().expect("test paths are UTF-8")
}

#[test]
fn postgres_recovers_from_a_kill_without_conflict_copies() {
    if let Some(reason) = missing_requirement(true, &["pgrep"]) {
        return skip(&reason);
    }
    let Some(bin_dir) = bin_dir() else {
        return skip("there is no PostgreSQL server");
    };
    if !is_root() {
        return skip("only root can run PostgreSQL as another user in a mount that others may use");
    }
    let Some(world) = World::new() else { return };
    let device = world.device_with_args(&["-o", "allow_other,default_permissions"]);
    let cluster = Cluster {
        device: &device,
        bin_dir,
        user: user(),
    };
    let make_accessible = |path: &Path| {
        fs::set_permissions(path, fs::Permissions::from_mode(0o755)).expect("mode was changed")
    };
    make_accessible(device.env.path("").as_path());
    for folder in [cluster.data(), cluster.sockets()] {
        fs::create_dir(&folder).expect("folder was created");
        chown(&folder, Some(cluster.user.0), Some(cluster.user.1)).expect("owner was changed");
    }
    let data = path_str(&cluster.data()).to_owned();
    cluster
        .run(
            "initdb",
            &["-D", &data, "-U", "tester", "-A", "trust", "--no-locale"],
        )
        .ok();
    cluster.start();
    cluster.run("pgbench", &["-i", "-q", "-s", "1"]).ok();
    let load = start(
        cluster
            .command("pgbench")
            .args(["-n", "-c", "4", "-T", "60"]),
    );
    assert!(
        !load.exits_within(Duration::from_secs(
            LOAD_SECS.parse().expect("the value is a number")
        )),
        "pgbench exited early"
    );
    cluster.kill();
    drop(load.finish(30));
    cluster.start();
    // Each transaction must be there completely or not at all.
    let sums = "select (select sum(abalance) from pgbench_accounts) \
                = (select sum(bbalance) from pgbench_branches) \
                and (select sum(bbalance) from pgbench_branches) = (select sum(delta) from pgbench_history)";
    assert_eq!(cluster.query(sums), "t");
    cluster.run("pgbench", &["-n", "-c", "4", "-t", "20"]).ok();
    assert_eq!(cluster.query(sums), "t");
    cluster
        .run("pg_ctl", &["-D", &data, "-m", "fast", "-w", "stop"])
        .ok();
    assert_converged(&world, &device);
    world.shut_down(vec![device]);
}
