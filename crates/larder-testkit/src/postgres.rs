//! A real PostgreSQL server in a temporary folder, which a test can kill, pause and replace by its standby.
//! Its processes and its folder go away with the value, and also if the test is killed.

use std::fs;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::{Duration, Instant};

/// The port of the next server of this process. The kernel gives no such port to a client.
static NEXT_PORT: AtomicU16 = AtomicU16::new(15_432);
/// Maximum time for a server to start, to end, or to change its role.
const CHANGE_WAIT: Duration = Duration::from_secs(120);
/// The user `larder` needs no password, and all others do.
const ACCESS: &str = "local all all trust\nlocal replication all trust\nhost all larder all trust\n\
                      host replication larder all trust\nhost all all all scram-sha-256\n";
/// Waits until the test closes its input, and then removes all that works in the folder `$0`.
const CLEAN_UP: &str = "read _; for round in 1 2; do \
                        kill -9 $(find /proc/[0-9]*/cwd -maxdepth 0 -lname \"$0/*\" | cut -d/ -f3); done; \
                        rm -rf \"$0\"";

/// Where a server runs.
#[derive(Clone, Debug)]
pub struct Machine {
    /// The address on which it listens.
    pub address: IpAddr,
    /// A command that runs its arguments there, such as `nsenter --net=FILE`; empty for this machine.
    pub launcher: Vec<String>,
}

impl Default for Machine {
    /// Returns this machine, with a loopback address that no other process takes.
    fn default() -> Self {
        let [_, high, middle, low] = std::process::id().to_be_bytes();
        Self { address: Ipv4Addr::new(127, 128 | high, middle, low).into(), launcher: Vec::new() }
    }
}

/// A server with the user `larder` and the database `postgres`. All methods panic if they fail.
pub struct Postgres {
    programs: PathBuf,
    folder: PathBuf,
    machine: Machine,
    port: u16,
    server: Option<Child>,
    cleaner: Child,
}

impl Postgres {
    /// Starts a new server on this machine. Returns `None` if PostgreSQL is not installed.
    pub fn start() -> Option<Self> {
        Self::start_on(Machine::default())
    }

    /// Does the same on `machine`.
    pub fn start_on(machine: Machine) -> Option<Self> {
        let mut new = Self::without_data(programs()?, machine);
        let options = ["-U", "larder", "-A", "trust", "--no-locale", "--no-sync", "-D"];
        output(as_user(&[], new.programs.join("initdb")).args(options).arg(new.data()));
        fs::write(new.data().join("pg_hba.conf"), ACCESS).expect("the file is written");
        // A killed process loses nothing that it has written. `ALTER SYSTEM` can change these.
        let settings = "fsync = off\nshared_buffers = 32MB\n";
        fs::write(new.data().join("postgresql.auto.conf"), settings).expect("the file is written");
        new.restart();
        Some(new)
    }

    /// Starts a standby. From now on, each commit of this server waits for it.
    pub fn start_standby(&self, machine: Machine) -> Self {
        let mut standby = Self::without_data(self.programs.clone(), machine);
        standby.follow(self);
        standby
    }

    fn without_data(programs: PathBuf, machine: Machine) -> Self {
        let folder = output(as_user(&[], "mktemp").args(["-d", "/tmp/larder-postgres-XXXXXXXX"]));
        let mut cleaner = as_user(&[], "sh");
        cleaner.args(["-c", CLEAN_UP, &folder]).process_group(0);
        cleaner.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
        let cleaner = cleaner.spawn().expect("the shell starts");
        let port = NEXT_PORT.fetch_add(1, Ordering::Relaxed);
        Self { programs, folder: folder.into(), machine, port, server: None, cleaner }
    }

    /// Returns the address on which the server listens.
    pub fn address(&self) -> SocketAddr {
        SocketAddr::new(self.machine.address, self.port)
    }

    /// Returns the URL of the database.
    pub fn url(&self) -> String {
        format!("postgres://larder@{}/postgres", self.address())
    }

    /// Returns a URL that names this server and `other`.
    pub fn url_with(&self, other: &Self) -> String {
        format!("postgres://larder@{},{}/postgres", self.address(), other.address())
    }

    /// Returns the data directory of the server.
    pub fn data(&self) -> PathBuf {
        self.folder.join("data")
    }

    /// Runs SQL, and returns its rows as lines with `|` between the values. It does not use the network.
    pub fn sql(&self, statements: &str) -> String {
        output(self.client("psql").args(["-XAtq", "-d", "postgres", "-c", statements]))
    }

    /// Waits until `question` has the answer true.
    pub fn wait_for(&self, question: &str) {
        self.wait(question, || self.sql(question) == "t");
    }

    /// Changes a setting, which takes effect a moment later.
    pub fn set(&self, name: &str, value: &str) {
        self.sql(&format!("ALTER SYSTEM SET {name} = '{value}'"));
        self.sql("SELECT pg_reload_conf()");
    }

    /// Kills all processes of the server, if it runs.
    pub fn kill(&mut self) {
        let processes = self.signal("KILL");
        if let Some(mut server) = self.server.take() {
            server.wait().expect("the server is a child");
        }
        let has_ended = |process: &u32| status(*process).is_none_or(|status| status.starts_with('Z'));
        self.wait("the end", || processes.iter().all(has_ended));
    }

    /// Kills the server if it runs, starts it, and waits until it accepts connections.
    pub fn restart(&mut self) {
        self.kill();
        let log = fs::File::options().create(true).append(true).open(self.folder.join("log"));
        let mut server = as_user(&self.machine.launcher, self.programs.join("postgres"));
        server.arg("-D").arg(self.data()).arg("-k").arg(&self.folder);
        server.args(["-h", &self.machine.address.to_string(), "-p", &self.port.to_string()]);
        // Shared memory in files goes with the folder.
        server.arg("--dynamic_shared_memory_type=mmap");
        server.args(["--wal_retrieve_retry_interval=200ms", "--wal_keep_size=256MB"]);
        server.stdout(Stdio::null()).stderr(log.expect("the log is opened"));
        self.server = Some(server.spawn().expect("the server starts"));
        self.wait("the start", || self.client("pg_isready").output().is_ok_and(|ran| ran.status.success()));
    }

    /// Stops all processes of the server. Their connections stay open.
    pub fn pause(&self) {
        self.signal("STOP");
    }

    /// Lets them continue.
    pub fn resume(&self) {
        self.signal("CONT");
    }

    /// Makes this standby a primary, whose commits wait for no other server.
    pub fn promote(&self) {
        self.set("synchronous_standby_names", "");
        assert_eq!(self.sql("SELECT pg_promote()"), "t");
    }

    /// Drops the data of this server, and makes it the synchronous standby of `primary`.
    pub fn follow(&mut self, primary: &Self) {
        self.kill();
        // A new server has none.
        let _ = fs::remove_dir_all(self.data());
        output(
            primary.client("pg_basebackup").args(["-c", "fast", "--no-sync", "-R", "-D"]).arg(self.data()),
        );
        let source = format!("host={} port={} user=larder", primary.machine.address, primary.port);
        let settings = self.data().join("postgresql.auto.conf");
        let copied = fs::read_to_string(&settings).expect("the file is read");
        fs::write(settings, format!("{copied}primary_conninfo = '{source}'\n")).expect("the file is written");
        self.restart();
        primary.set("synchronous_standby_names", "*");
        primary.wait_for("SELECT count(*) > 0 FROM pg_stat_replication WHERE sync_state = 'sync'");
    }

    fn client(&self, program: &str) -> Command {
        let mut client = as_user(&[], self.programs.join(program));
        client.arg("-h").arg(&self.folder).args(["-U", "larder", "-p", &self.port.to_string()]);
        client
    }

    /// Sends a signal to all processes of the server, and returns them. Each has a process group of its own.
    fn signal(&self, name: &str) -> Vec<u32> {
        let Some(server) = self.server.as_ref().map(Child::id) else { return Vec::new() };
        // It starts no further ones.
        send("STOP", &[server]);
        let parent = server.to_string();
        let all = fs::read_dir("/proc").expect("processes are listed").flatten();
        let all = all.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
        let mut processes: Vec<u32> = all
            .filter(|id| status(*id).is_some_and(|line| line.split(' ').nth(1) == Some(&parent)))
            .collect();
        processes.push(server);
        send(name, &processes);
        processes
    }

    #[expect(clippy::disallowed_methods, reason = "another process sends no event")]
    fn wait(&self, what: &str, is_done: impl Fn() -> bool) {
        let started = Instant::now();
        while !is_done() {
            let log = || fs::read_to_string(self.folder.join("log")).unwrap_or_default();
            assert!(started.elapsed() < CHANGE_WAIT, "PostgreSQL: waited too long for {what}:\n{}", log());
            std::thread::sleep(Duration::from_millis(50));
        }
    }
}

impl Drop for Postgres {
    fn drop(&mut self) {
        // At this signal, the server ends at once, but frees its shared memory.
        self.signal("QUIT");
        self.signal("CONT");
        let _ = self.server.as_mut().map(Child::wait);
        // This closes its input.
        let _ = self.cleaner.wait();
    }
}

/// Returns the folder with the programs of the newest installed PostgreSQL.
pub fn programs() -> Option<PathBuf> {
    let versions = fs::read_dir("/usr/lib/postgresql").ok()?.flatten().map(|entry| entry.path().join("bin"));
    versions.filter(|programs| programs.join("initdb").exists()).max()
}

/// Returns a command that does not run as root, which PostgreSQL refuses.
fn as_user(launcher: &[String], program: impl AsRef<Path>) -> Command {
    let mut command = Command::new("env");
    command.arg("LC_ALL=C").args(launcher).current_dir("/").stdin(Stdio::null());
    if fs::metadata("/proc/self").is_ok_and(|own| own.uid() == 0) {
        command.args(["setpriv", "--reuid=postgres", "--regid=postgres", "--clear-groups"]);
    }
    command.arg(program.as_ref());
    command
}

fn output(command: &mut Command) -> String {
    let ran = command.output().expect("the program starts");
    assert!(ran.status.success(), "{command:?}: {}", String::from_utf8_lossy(&ran.stderr));
    String::from_utf8_lossy(&ran.stdout).trim().to_owned()
}

fn send(signal: &str, processes: &[u32]) {
    let mut kill = Command::new("sh");
    kill.args(["-c", "kill -s $0 \"$@\"", signal]).args(processes.iter().map(u32::to_string));
    // Some may have ended.
    kill.output().expect("the shell starts");
}

/// Returns the state of a process, its parent, and more. Source: proc_pid_stat(5).
fn status(process: u32) -> Option<String> {
    let line = fs::read_to_string(format!("/proc/{process}/stat")).ok()?;
    Some(line.rsplit_once(") ")?.1.to_owned())
}
