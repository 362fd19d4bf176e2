//! A running Larder: the finished program, started as users start it.

use super::http::Client;
use super::namespace::Namespace;
use super::process::{self, Finished, reaped, signal};
use super::setting;
use super::watchdog::Watchdog;
use std::fs::OpenOptions;
use std::io::{BufRead, BufReader};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};
use std::sync::OnceLock;
use std::sync::mpsc::{self, Receiver};
use std::time::{Duration, Instant};

/// Password of `admin` in tests.
pub const PASSWORD: &str = "correct horse battery staple";
/// Maximum time for a server to become ready.
const READY_WITHIN: Duration = Duration::from_secs(120);
/// Maximum time for a server to stop.
const STOPPED_WITHIN: Duration = Duration::from_secs(120);

/// Returns the path of the binary under test: `LARDER_TEST_BINARY`, or else the one from the same build.
pub fn binary() -> &'static str {
    static PATH: OnceLock<String> = OnceLock::new();
    PATH.get_or_init(|| setting("LARDER_TEST_BINARY").unwrap_or_else(|| env!("CARGO_BIN_EXE_larder").into()))
}

/// A program whose output lines are read while it runs. Dropping it kills the program.
pub struct LineProcess {
    id: i32,
    ended: Option<Receiver<std::io::Result<ExitStatus>>>,
    lines: Receiver<String>,
}

impl LineProcess {
    /// Starts `command`.
    pub fn start(command: &mut Command) -> LineProcess {
        let mut child =
            command.stdin(Stdio::null()).stdout(Stdio::piped()).spawn().expect("the program starts");
        let id = child.id() as i32;
        let stdout = BufReader::new(child.stdout.take().expect("the output is piped"));
        let (sender, lines) = mpsc::channel();
        std::thread::spawn(move || {
            stdout.lines().map_while(Result::ok).try_for_each(|line| sender.send(line))
        });
        LineProcess { id, ended: Some(reaped(child)), lines }
    }

    /// Returns the process id.
    pub fn id(&self) -> i32 {
        self.id
    }

    /// Returns the next line. Panics if none arrives within `limit_s` seconds.
    #[track_caller]
    pub fn line(&self, limit_s: u64) -> String {
        self.lines.recv_timeout(Duration::from_secs(limit_s)).expect("the line arrives in time")
    }

    /// Waits for the program to exit, and returns its status.
    #[track_caller]
    pub fn ended(mut self) -> ExitStatus {
        let ended = self.ended.take().expect("taken once").recv_timeout(STOPPED_WITHIN);
        ended.expect("the process ends after SIGTERM").expect("a child can be waited for")
    }

    fn end(&mut self) {
        if let Some(ended) = self.ended.take()
            && ended.try_recv().is_err()
        {
            signal(self.id, libc::SIGKILL);
            // A process that hangs in the kernel is left to the watchdog.
            let _ = ended.recv_timeout(Duration::from_secs(20));
        }
    }
}

impl Drop for LineProcess {
    fn drop(&mut self) {
        self.end();
    }
}

/// A place for one drive, with its data directory, its mount point, and one log for all its servers.
pub struct Place {
    folder: PathBuf,
    watchdog: Option<Watchdog>,
    arguments: Vec<String>,
    /// Where servers listen; 0 for any free port.
    port: u16,
    namespace: Option<Namespace>,
    variables: Vec<(&'static str, &'static str)>,
    _removed_last: tempfile::TempDir,
}

impl Place {
    /// Creates a place in the system's temporary directory.
    pub fn new() -> Place {
        let folder =
            tempfile::Builder::new().prefix("larder-test-").tempdir().expect("the folder is created");
        std::fs::create_dir(folder.path().join("home")).expect("the home directory is created");
        Place {
            folder: folder.path().to_path_buf(),
            watchdog: None,
            arguments: Vec::new(),
            port: 0,
            namespace: None,
            variables: Vec::new(),
            _removed_last: folder,
        }
    }

    /// Adds arguments for servers.
    pub fn with(mut self, arguments: &[&str]) -> Place {
        self.arguments.extend(arguments.iter().map(ToString::to_string));
        self
    }

    /// Makes servers listen on `port`.
    pub fn on_port(mut self, port: u16) -> Place {
        self.port = port;
        self
    }

    /// Sets an environment variable for all commands.
    pub fn with_variable(mut self, name: &'static str, value: &'static str) -> Place {
        self.variables.push((name, value));
        self
    }

    /// Gives servers their own network namespace, if this user may create one.
    pub fn in_own_network(mut self) -> Place {
        self.namespace = Namespace::new();
        self
    }

    /// Lets servers, mounts and log-ins run in this namespace.
    pub fn in_namespace(mut self, namespace: Namespace) -> Place {
        self.namespace = Some(namespace);
        self
    }

    /// Returns `command`, changed to run in the namespace if there is one.
    pub fn inside(&self, command: Command) -> Command {
        self.namespace.as_ref().map(|namespace| namespace.enter(&command)).unwrap_or(command)
    }

    /// Gives all commands a configuration file with this content.
    pub fn configured(self, toml: &str) -> Place {
        std::fs::write(self.configuration(), toml).expect("the configuration is written");
        self
    }

    fn configuration(&self) -> PathBuf {
        self.path("larder.toml")
    }

    /// Makes servers mount the drive, too, for at most `limit_s` seconds in total.
    pub fn mounted(mut self, limit_s: u64) -> Place {
        let point = self.folder.join("mount");
        std::fs::create_dir(&point).expect("the mount point is created");
        self.watchdog = Some(Watchdog::start(&point, limit_s));
        self
    }

    /// Returns a path in the place.
    pub fn path(&self, name: &str) -> PathBuf {
        self.folder.join(name)
    }

    /// Returns the data directory.
    pub fn data(&self) -> PathBuf {
        self.path("data")
    }

    /// Copies the program into this place, where other users can run it, and returns its path. Another
    /// process must write the copy: children that this process starts at the same time would inherit the open
    /// file, and a file that is open for writing cannot be executed.
    pub fn program(&self) -> PathBuf {
        let program = self.path("larder");
        process::ok("cp", &[binary(), program.to_str().expect("a temporary folder has a plain name")], 60);
        program
    }

    /// Returns the mount point.
    pub fn mount(&self) -> PathBuf {
        self.path("mount")
    }

    /// Returns the command `larder …` for this place's data directory.
    pub fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(binary());
        command.args(arguments).arg("--data").arg(self.data());
        command.env("HOME", self.path("home")).env("LARDER_ADMIN_PASSWORD", PASSWORD);
        if self.configuration().exists() {
            command.env("LARDER_CONFIG", self.configuration());
        }
        command.envs(self.variables.iter().copied());
        for variable in ["XDG_DATA_HOME", "XDG_CONFIG_HOME", "XDG_RUNTIME_DIR", "NOTIFY_SOCKET"] {
            command.env_remove(variable);
        }
        command
    }

    /// Runs `larder …` to its end.
    pub fn run(&self, arguments: &[&str], limit_s: u64) -> Finished {
        process::run(&mut self.command(arguments), limit_s)
    }

    /// Runs `larder … --json`, and returns the parsed output. Panics unless the command succeeds.
    #[track_caller]
    pub fn json(&self, arguments: &[&str], limit_s: u64) -> serde_json::Value {
        let done = self.run(&[arguments, &["--json"]].concat(), limit_s).ok();
        serde_json::from_str(&done.stdout).unwrap_or_else(|e| panic!("invalid JSON ({e}): {done}"))
    }

    /// Starts a server and waits until it is ready.
    #[track_caller]
    pub fn start(&self) -> Server {
        self.try_start().unwrap_or_else(|why| panic!("{why}\n{}", self.log()))
    }

    /// Starts a server and waits until it is ready.
    ///
    /// # Errors
    /// A message, if it exits before or takes too long.
    pub fn try_start(&self) -> Result<Server, String> {
        let mut server = self.spawn();
        server.await_ready()?;
        Ok(server)
    }

    /// Starts a server and kills it after `life`, ready or not.
    pub fn start_and_kill(&self, life: Duration) {
        self.spawn().end_after(life);
    }

    /// Registers this place as a device of the server at `address`.
    #[track_caller]
    pub fn log_in(&self, address: SocketAddr) {
        self.log_in_as(address, ["admin", PASSWORD]);
    }

    /// Does the same for the user with this name and password.
    #[track_caller]
    pub fn log_in_as(&self, address: SocketAddr, [user, password]: [&str; 2]) {
        let login = &["login", &format!("http://{address}"), "--user", user, "--password-stdin"];
        let mut login = self.command(login);
        login.args(self.namespace.as_ref().map(|_| "--insecure-http"));
        process::start(&mut self.inside(login)).feed(password.as_bytes()).finish(60).ok();
    }

    /// Mounts `home` of the server at `address`, and waits until that is done.
    ///
    /// # Errors
    /// A message, if the process exits before or takes too long.
    pub fn mount_home(&self, address: SocketAddr) -> Result<Server, String> {
        self.mount_project(&format!("http://{address}/home"))
    }

    /// Mounts a project by its URL, and waits until that is done.
    ///
    /// # Errors
    /// A message, if the process exits before or takes too long.
    pub fn mount_project(&self, project: &str) -> Result<Server, String> {
        let mut device = self.spawn_as(&mut self.mounting(project));
        device.await_ready()?;
        Ok(device)
    }

    /// Starts to mount `home` of the server at `address`, and kills the process after `life`, mounted or not.
    pub fn attach_and_kill(&self, address: SocketAddr, life: Duration) {
        self.spawn_as(&mut self.mounting(&format!("http://{address}/home"))).end_after(life);
    }

    fn mounting(&self, project: &str) -> Command {
        let point = self.watchdog.as_ref().expect("the place was created with a mount").point();
        let mut command = self.command(&["mount", project]);
        command.arg(point).args(&self.arguments);
        self.inside(command)
    }

    /// Starts a server, and does not wait for it.
    pub fn spawn(&self) -> Server {
        let mut command = match &self.watchdog {
            Some(watchdog) => {
                let mut command = self.command(&["up"]);
                command.arg(watchdog.point());
                command
            }
            None => self.command(&["up", "--no-mount"]),
        };
        let Some(namespace) = &self.namespace else {
            let listen = format!("127.0.0.1:{}", self.port);
            return self.spawn_as(command.args(["--listen", &listen]).args(&self.arguments));
        };
        let listen = SocketAddr::new(namespace.address(), self.port).to_string();
        command.args(["--listen", &listen, "--insecure-http"]).args(&self.arguments);
        self.spawn_as(&mut namespace.enter(&command))
    }

    fn spawn_as(&self, command: &mut Command) -> Server {
        let log = OpenOptions::new().create(true).append(true).open(self.log_file()).expect("the log opens");
        Server { process: LineProcess::start(command.stderr(log)), address: ([127, 0, 0, 1], 0).into() }
    }

    fn log_file(&self) -> PathBuf {
        self.path("larder.log")
    }

    /// Returns the log of all servers of this place.
    pub fn log(&self) -> String {
        let bytes = std::fs::read(self.log_file()).unwrap_or_default();
        String::from_utf8_lossy(&bytes).into_owned()
    }

    /// Panics if a server of this place has panicked.
    #[track_caller]
    pub fn assert_no_panic(&self) {
        let log = self.log();
        assert!(!log.contains("panicked at"), "a server panicked:\n{log}");
    }
}

/// A running server. Dropping it kills the process.
pub struct Server {
    process: LineProcess,
    address: SocketAddr,
}

impl Server {
    fn await_ready(&mut self) -> Result<(), String> {
        let deadline = Instant::now() + READY_WITHIN;
        let mut said = String::new();
        loop {
            let left = deadline.saturating_duration_since(Instant::now());
            let line = self
                .process
                .lines
                .recv_timeout(left)
                .map_err(|_| format!("the server is not ready:\n{said}"))?;
            said += &format!("{line}\n");
            if let Some(address) = address_in(&line) {
                self.address = address;
            }
            if line.starts_with("Ready") {
                return Ok(());
            }
        }
    }

    /// Returns the address on which it listens.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns a client that logs in as `admin`.
    pub fn client(&self) -> Client {
        Client::new(self.address, "admin", PASSWORD)
    }

    /// Returns the process id.
    pub fn id(&self) -> i32 {
        self.process.id
    }

    /// Returns true if the process exists.
    pub fn lives(&self) -> bool {
        Path::new(&format!("/proc/{}", self.id())).exists()
    }

    /// Returns memory of the process in KiB: `VmRSS:` is what it has now, `VmHWM:` its peak. Source:
    /// proc_pid_status(5).
    pub fn status_kib(&self, field: &str) -> u64 {
        let status =
            std::fs::read_to_string(format!("/proc/{}/status", self.id())).expect("the status is read");
        let value =
            status.lines().find_map(|line| line.strip_prefix(field)).expect("the status has the field");
        value.trim().trim_end_matches(" kB").parse().expect("the text is a number")
    }

    /// Kills the process after `life`, unless it has exited before.
    fn end_after(mut self, life: Duration) {
        if let Some(ended) = self.process.ended.take()
            && ended.recv_timeout(life).is_err()
        {
            self.process.ended = Some(ended);
        }
    }

    /// Kills the process with SIGKILL.
    pub fn kill(self) {
        drop(self);
    }

    /// Stops it with SIGTERM and returns its status.
    #[track_caller]
    pub fn stop(self) -> ExitStatus {
        signal(self.id(), libc::SIGTERM);
        self.ended()
    }

    /// Waits for it to exit and returns its status. Panics unless it succeeded.
    #[track_caller]
    pub fn ended(self) -> ExitStatus {
        let status = self.process.ended();
        assert!(status.success(), "the server ended with {status}");
        status
    }
}

/// Returns the address in the first URL of a line.
fn address_in(line: &str) -> Option<SocketAddr> {
    let rest = line.split_once("http://").or_else(|| line.split_once("https://"))?.1;
    rest.split(['/', ' ', '\'', '"']).next()?.parse().ok()
}
