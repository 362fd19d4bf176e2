//! A real PostgreSQL server in a temporary folder, which a test can kill, pause or fail over to a
//! standby. Its processes and folder are cleaned up on drop, and also if the test is killed.

use std::fs;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

/// The timeout for a server to start, exit or change its role.
const STATE_CHANGE_TIMEOUT: Duration = Duration::from_secs(120);
/// The user `larder` needs no password, and all others do.
const PG_HBA_CONF: &str = "local all all trust\nlocal replication all trust\nhost all larder all trust\n\
                      host replication larder all trust\nhost all all all scram-sha-256\n";
/// A script that waits until the test closes its input, then kills every process working in the
/// folder `$0` and removes the folder.
const CLEANUP_SCRIPT: &str = "read _; for round in 1 2; do \
                        kill -9 $(find /proc/[0-9]*/cwd -maxdepth 0 -lname \"$0/*\" | cut -d/ -f3); done; \
                        rm -rf \"$0\"";

/// Where a server runs.
#[derive(Clone, Debug)]
pub struct Machine {
    /// The address on which it listens.
    pub address: IpAddr,
    /// A command prefix for running processes on that machine, such as `nsenter --net=FILE`. Empty
    /// for the local machine.
    pub launcher: Vec<String>,
}

impl Default for Machine {
    /// Returns the local machine, with a loopback address that is unique to this process.
    fn default() -> Self {
        let [_, high, middle, low] = std::process::id().to_be_bytes();
        Self {
            address: Ipv4Addr::new(127, 128 | high, middle, low).into(),
            launcher: Vec::new(),
        }
    }
}

/// A server with the user `larder` and the database `postgres`. All methods panic if they fail.
pub struct Postgres {
    bin_dir: PathBuf,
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

    /// Starts a new server on `machine`. Returns `None` if PostgreSQL is not installed.
    pub fn start_on(machine: Machine) -> Option<Self> {
        let mut postgres = Self::without_data(bin_dir()?, machine);
        let options = [
            "-U",
            "larder",
            "-A",
            "trust",
            "--no-locale",
            "--no-sync",
            "-D",
        ];
        output(
            unprivileged_command(&[], postgres.bin_dir.join("initdb"))
                .args(options)
                .arg(postgres.data_dir()),
        );
        fs::write(postgres.data_dir().join("pg_hba.conf"), PG_HBA_CONF)
            .expect("the file is written");
        // fsync is unnecessary, because killing a process loses nothing that it has written.
        // `ALTER SYSTEM` can override these settings.
        let settings = "fsync = off\nshared_buffers = 32MB\n";
        fs::write(postgres.data_dir().join("postgresql.auto.conf"), settings)
            .expect("the file is written");
        postgres.restart();
        Some(postgres)
    }

    /// Starts a synchronous standby. From then on, every commit on this server waits for it.
    pub fn start_standby(&self, machine: Machine) -> Self {
        let mut standby = Self::without_data(self.bin_dir.clone(), machine);
        standby.follow(self);
        standby
    }

    fn without_data(bin_dir: PathBuf, machine: Machine) -> Self {
        let folder = output(
            unprivileged_command(&[], "mktemp").args(["-d", "/tmp/larder-postgres-XXXXXXXX"]),
        );
        let mut cleaner = unprivileged_command(&[], "sh");
        cleaner
            .args(["-c", CLEANUP_SCRIPT, &folder])
            .process_group(0);
        cleaner
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        let cleaner = cleaner.spawn().expect("the shell starts");
        let port = crate::free_port();
        Self {
            bin_dir,
            folder: folder.into(),
            machine,
            port,
            server: None,
            cleaner,
        }
    }

    /// Returns the address on which the server listens.
    pub fn address(&self) -> SocketAddr {
        SocketAddr::new(self.machine.address, self.port)
    }

    /// Returns the URL of the database.
    pub fn url(&self) -> String {
        format!("postgres://larder@{}/postgres", self.address())
    }

    /// Returns a connection URL that lists both this server and `other`.
    pub fn url_with(&self, other: &Self) -> String {
        format!(
            "postgres://larder@{},{}/postgres",
            self.address(),
            other.address()
        )
    }

    /// Returns the data directory of the server.
    pub fn data_dir(&self) -> PathBuf {
        self.folder.join("data")
    }

    /// Runs SQL, and returns its rows as lines with `|` between the values. It does not use the
    /// network.
    pub fn sql(&self, statements: &str) -> String {
        output(
            self.client("psql")
                .args(["-XAtq", "-d", "postgres", "-c", statements]),
        )
    }

    /// Waits until the SQL query `query` returns true.
    pub fn wait_for(&self, query: &str) {
        self.wait(query, || self.sql(query) == "t");
    }

    /// Changes a setting, which takes effect a moment later.
    pub fn set(&self, name: &str, value: &str) {
        self.sql(&format!("ALTER SYSTEM SET {name} = '{value}'"));
        self.sql("SELECT pg_reload_conf()");
    }

    /// Kills all of the server's processes, if it is running.
    pub fn kill(&mut self) {
        let processes = self.signal("KILL");
        if let Some(mut server) = self.server.take() {
            server.wait().expect("the server is a child");
        }
        let has_exited =
            |process: &u32| proc_stat(*process).is_none_or(|stat| stat.starts_with('Z'));
        self.wait("exit", || processes.iter().all(has_exited));
    }

    /// Kills the server if it is running, starts it, and waits until it accepts connections.
    pub fn restart(&mut self) {
        self.kill();
        let log = fs::File::options()
            .create(true)
            .append(true)
            .open(self.folder.join("log"));
        let mut server =
            unprivileged_command(&self.machine.launcher, self.bin_dir.join("postgres"));
        server
            .arg("-D")
            .arg(self.data_dir())
            .arg("-k")
            .arg(&self.folder);
        server.args([
            "-h",
            &self.machine.address.to_string(),
            "-p",
            &self.port.to_string(),
        ]);
        // Keep shared memory in files, so that it is removed along with the folder.
        server.arg("--dynamic_shared_memory_type=mmap");
        server.args([
            "--wal_retrieve_retry_interval=200ms",
            "--wal_keep_size=256MB",
        ]);
        server
            .stdout(Stdio::null())
            .stderr(log.expect("the log is opened"));
        self.server = Some(server.spawn().expect("the server starts"));
        self.wait("startup", || {
            self.client("pg_isready")
                .output()
                .is_ok_and(|result| result.status.success())
        });
    }

    /// Pauses all of the server's processes. Their connections stay open.
    pub fn pause(&self) {
        self.signal("STOP");
    }

    /// Resumes a paused server.
    pub fn resume(&self) {
        self.signal("CONT");
    }

    /// Promotes this standby to a primary whose commits do not wait for any other server.
    pub fn promote(&self) {
        self.set("synchronous_standby_names", "");
        assert_eq!(self.sql("SELECT pg_promote()"), "t");
    }

    /// Drops the data of this server, and makes it the synchronous standby of `primary`.
    pub fn follow(&mut self, primary: &Self) {
        self.kill();
        // A new server has no data directory yet.
        let _ = fs::remove_dir_all(self.data_dir());
        output(
            primary
                .client("pg_basebackup")
                .args(["-c", "fast", "--no-sync", "-R", "-D"])
                .arg(self.data_dir()),
        );
        let source = format!(
            "host={} port={} user=larder",
            primary.machine.address, primary.port
        );
        let settings = self.data_dir().join("postgresql.auto.conf");
        let copied = fs::read_to_string(&settings).expect("the file is read");
        fs::write(settings, format!("{copied}primary_conninfo = '{source}'\n"))
            .expect("the file is written");
        self.restart();
        primary.set("synchronous_standby_names", "*");
        primary.wait_for("SELECT count(*) > 0 FROM pg_stat_replication WHERE sync_state = 'sync'");
    }

    fn client(&self, program: &str) -> Command {
        let mut client = unprivileged_command(&[], self.bin_dir.join(program));
        client
            .arg("-h")
            .arg(&self.folder)
            .args(["-U", "larder", "-p", &self.port.to_string()]);
        client
    }

    /// Sends a signal to all of the server's processes, and returns their IDs. They must be
    /// signaled individually, because each has its own process group.
    fn signal(&self, name: &str) -> Vec<u32> {
        let Some(server) = self.server.as_ref().map(Child::id) else {
            return Vec::new();
        };
        // Stop the main process first, so that it cannot fork more children.
        send_signal("STOP", &[server]);
        let parent = server.to_string();
        let process_ids = fs::read_dir("/proc")
            .expect("processes are listed")
            .flatten();
        let process_ids = process_ids.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
        let mut processes: Vec<u32> = process_ids
            .filter(|id| proc_stat(*id).is_some_and(|line| line.split(' ').nth(1) == Some(&parent)))
            .collect();
        processes.push(server);
        send_signal(name, &processes);
        processes
    }

    #[expect(
        clippy::disallowed_methods,
        reason = "there is no event to wait for from another process"
    )]
    fn wait(&self, description: &str, is_done: impl Fn() -> bool) {
        let started = Instant::now();
        while !is_done() {
            let log = || fs::read_to_string(self.folder.join("log")).unwrap_or_default();
            assert!(
                started.elapsed() < STATE_CHANGE_TIMEOUT,
                "PostgreSQL: timed out waiting for {description}:\n{}",
                log()
            );
            std::thread::sleep(Duration::from_millis(50));
        }
    }
}

impl Drop for Postgres {
    fn drop(&mut self) {
        // SIGQUIT makes the server exit immediately, but still free its shared memory.
        self.signal("QUIT");
        self.signal("CONT");
        let _ = self.server.as_mut().map(Child::wait);
        // Waiting closes the script's input, which triggers the cleanup.
        let _ = self.cleaner.wait();
    }
}

/// Returns the folder with the binaries of the newest installed PostgreSQL.
pub fn bin_dir() -> Option<PathBuf> {
    let versions = fs::read_dir("/usr/lib/postgresql")
        .ok()?
        .flatten()
        .map(|entry| entry.path().join("bin"));
    versions
        .filter(|bin_dir| bin_dir.join("initdb").exists())
        .max()
}

/// Returns a command that drops root privileges if necessary, because PostgreSQL refuses to run as
/// root.
fn unprivileged_command(launcher: &[String], program: impl AsRef<Path>) -> Command {
    let mut command = Command::new("env");
    command
        .arg("LC_ALL=C")
        .args(launcher)
        .current_dir("/")
        .stdin(Stdio::null());
    if fs::metadata("/proc/self").is_ok_and(|metadata| metadata.uid() == 0) {
        command.args([
            "setpriv",
            "--reuid=postgres",
            "--regid=postgres",
            "--clear-groups",
        ]);
    }
    command.arg(program.as_ref());
    command
}

fn output(command: &mut Command) -> String {
    let result = command.output().expect("the process starts");
    assert!(
        result.status.success(),
        "{command:?}: {}",
        String::from_utf8_lossy(&result.stderr)
    );
    String::from_utf8_lossy(&result.stdout).trim().to_owned()
}

fn send_signal(signal: &str, processes: &[u32]) {
    let mut kill = Command::new("sh");
    kill.args(["-c", "kill -s $0 \"$@\"", signal])
        .args(processes.iter().map(u32::to_string));
    // Ignore the exit status, because some processes may already have exited.
    kill.output().expect("the shell starts");
}

/// Returns the fields of a process's stat line, starting with its state and its parent. See
/// proc_pid_stat(5).
fn proc_stat(process: u32) -> Option<String> {
    let line = fs::read_to_string(format!("/proc/{process}/stat")).ok()?;
    Some(line.rsplit_once(") ")?.1.to_owned())
}
