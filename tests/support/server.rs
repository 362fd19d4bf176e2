//! Runs the `larder` binary the way users do.

use super::background::DeviceProcesses;
use super::cgroup::MemoryGroup;
use super::http::Client;
use super::namespace::Namespace;
use super::process::{self, ProcessOutput, reap_in_background, signal};
use super::setting;
use super::watchdog::Watchdog;
use larder_testkit::clock::MachineClock;
use std::fs::OpenOptions;
use std::io::{BufRead, BufReader};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, Receiver};
use std::time::{Duration, Instant};

/// Password of `admin` in tests.
pub const PASSWORD: &str = "correct horse battery staple";
/// Maximum time for a server to become ready.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(120);
/// Maximum time for a server to stop.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(120);

/// Returns the path of the binary under test: `LARDER_TEST_BINARY`, or else the one from the same
/// build.
pub fn binary() -> &'static str {
    static PATH: OnceLock<String> = OnceLock::new();
    PATH.get_or_init(|| {
        setting("LARDER_TEST_BINARY").unwrap_or_else(|| env!("CARGO_BIN_EXE_larder").into())
    })
}

/// A process whose output is read line by line while it runs. Dropping it kills the process.
pub struct LineProcess {
    id: i32,
    exit_status: Option<Receiver<std::io::Result<ExitStatus>>>,
    lines: Receiver<String>,
}

impl LineProcess {
    /// Starts `command`.
    pub fn start(command: &mut Command) -> LineProcess {
        let mut child = command
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .spawn()
            .expect("the process starts");
        let id = child.id() as i32;
        let stdout = BufReader::new(child.stdout.take().expect("the output is piped"));
        let (sender, lines) = mpsc::channel();
        std::thread::spawn(move || {
            stdout
                .lines()
                .map_while(Result::ok)
                .try_for_each(|line| sender.send(line))
        });
        LineProcess {
            id,
            exit_status: Some(reap_in_background(child)),
            lines,
        }
    }

    /// Returns the process id.
    pub fn id(&self) -> i32 {
        self.id
    }

    /// Returns the next line. Panics if none arrives within `timeout_secs` seconds.
    #[track_caller]
    pub fn line(&self, timeout_secs: u64) -> String {
        self.lines
            .recv_timeout(Duration::from_secs(timeout_secs))
            .expect("the line arrives in time")
    }

    /// Waits for the process to exit, and returns its status.
    #[track_caller]
    pub fn exit_status(mut self) -> ExitStatus {
        let exit_status = self
            .exit_status
            .take()
            .expect("taken once")
            .recv_timeout(SHUTDOWN_TIMEOUT);
        exit_status
            .expect("the process exits after SIGTERM")
            .expect("waiting for the child succeeds")
    }

    fn kill(&mut self) {
        if let Some(exit_status) = self.exit_status.take()
            && exit_status.try_recv().is_err()
        {
            signal(self.id, libc::SIGKILL);
            // A process that hangs in the kernel is left to the watchdog.
            let _ = exit_status.recv_timeout(Duration::from_secs(20));
        }
    }
}

impl Drop for LineProcess {
    fn drop(&mut self) {
        self.kill();
    }
}

/// The test environment for one drive: a data directory, a mount point, and a log shared by all
/// servers started in it.
pub struct TestEnv {
    folder: PathBuf,
    /// The processes that commands have started for folders.
    pub background: DeviceProcesses,
    watchdog: Option<Watchdog>,
    arguments: Vec<String>,
    /// The port that servers listen on; 0 for any free port.
    port: u16,
    namespace: Option<Namespace>,
    memory_group: Option<MemoryGroup>,
    env_vars: Vec<(&'static str, &'static str)>,
    /// True on a device, unless its last mount was of all projects.
    mounts_one_project: AtomicBool,
    _temp_dir: tempfile::TempDir,
}

impl TestEnv {
    /// Creates a test environment in the system's temporary directory.
    pub fn new() -> TestEnv {
        Self::in_folder(&std::env::temp_dir())
    }

    /// Like [`TestEnv::new`], with the temporary folder below `parent`.
    pub fn in_folder(parent: &Path) -> TestEnv {
        let folder = tempfile::Builder::new()
            .prefix("larder-test-")
            .tempdir_in(parent)
            .expect("the folder is created");
        std::fs::create_dir(folder.path().join("home")).expect("the home directory is created");
        TestEnv {
            folder: folder.path().to_path_buf(),
            background: DeviceProcesses(folder.path().to_path_buf()),
            watchdog: None,
            arguments: Vec::new(),
            port: 0,
            namespace: None,
            memory_group: None,
            env_vars: Vec::new(),
            mounts_one_project: AtomicBool::new(false),
            _temp_dir: folder,
        }
    }

    /// Adds arguments for servers.
    pub fn with_args(mut self, arguments: &[&str]) -> TestEnv {
        self.arguments
            .extend(arguments.iter().map(ToString::to_string));
        self
    }

    /// Makes servers listen on `port`.
    pub fn on_port(mut self, port: u16) -> TestEnv {
        self.port = port;
        self
    }

    /// Sets an environment variable for all commands.
    pub fn with_env_var(mut self, name: &'static str, value: &'static str) -> TestEnv {
        self.env_vars.push((name, value));
        self
    }

    /// Gives all processes a clock that the test controls.
    pub fn with_clock(mut self) -> (MachineClock, TestEnv) {
        let clock = MachineClock::create(&self.path("."));
        for (name, path) in clock.env_vars() {
            self = self.with_env_var(name, path.display().to_string().leak());
        }
        (clock, self)
    }

    /// Gives servers their own network namespace, if this user may create one.
    pub fn in_own_network(mut self) -> TestEnv {
        self.namespace = Namespace::new();
        self
    }

    /// Runs servers, mounts and logins in this namespace.
    pub fn in_namespace(mut self, namespace: Namespace) -> TestEnv {
        self.namespace = Some(namespace);
        self
    }

    /// Runs servers and mounts in this group.
    pub fn in_memory_group(mut self, group: MemoryGroup) -> TestEnv {
        self.memory_group = Some(group);
        self
    }

    /// Returns the group that was given to [`TestEnv::in_memory_group`].
    pub fn memory_group(&self) -> &MemoryGroup {
        self.memory_group
            .as_ref()
            .expect("the environment has a memory limit")
    }

    /// Wraps `command` to run in the namespace, if there is one.
    pub fn wrap_in_namespace(&self, command: Command) -> Command {
        self.namespace
            .as_ref()
            .map(|namespace| namespace.enter(&command))
            .unwrap_or(command)
    }

    /// Gives all commands a configuration file with this content.
    pub fn with_config(self, toml: &str) -> TestEnv {
        std::fs::write(self.config_path(), toml).expect("the configuration is written");
        self
    }

    fn config_path(&self) -> PathBuf {
        self.path("larder.toml")
    }

    /// Makes servers also mount the drive. A watchdog aborts the mount after `timeout_secs` seconds
    /// in total.
    pub fn with_mount(mut self, timeout_secs: u64) -> TestEnv {
        let point = self.folder.join("mount");
        std::fs::create_dir(&point).expect("the mount point is created");
        self.watchdog = Some(Watchdog::start(&point, timeout_secs));
        self
    }

    /// Returns the path of `name` in the environment's directory.
    pub fn path(&self, name: &str) -> PathBuf {
        self.folder.join(name)
    }

    /// Returns the data directory.
    pub fn data_dir(&self) -> PathBuf {
        self.path("data")
    }

    /// Copies the binary into this environment, where other users can run it, and returns its path.
    /// A separate process must write the copy, because children spawned concurrently by this
    /// process would inherit the open file, and a file that is open for writing cannot be executed.
    pub fn copy_binary(&self) -> PathBuf {
        let program = self.path("larder");
        process::ok(
            "cp",
            &[
                binary(),
                program.to_str().expect("the temporary path is UTF-8"),
            ],
            60,
        );
        program
    }

    /// Returns the mount point.
    pub fn mount_point(&self) -> PathBuf {
        self.path("mount")
    }

    /// Returns the root of the mounted project. That is the folder `home` if all projects are
    /// mounted, as they are on a server.
    pub fn project_root(&self) -> PathBuf {
        if self.mounts_one_project.load(Ordering::Relaxed) {
            self.mount_point()
        } else {
            self.mount_point().join("home")
        }
    }

    /// Returns the command `larder …` for this environment's data directory.
    pub fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(binary());
        command.args(arguments).arg("--data").arg(self.data_dir());
        command
            .env("HOME", self.path("home"))
            .env("no_proxy", "*")
            .env("LARDER_ADMIN_PASSWORD", PASSWORD);
        if self.config_path().exists() {
            command.env("LARDER_CONFIG", self.config_path());
        }
        command.envs(self.env_vars.iter().copied());
        for variable in [
            "XDG_DATA_HOME",
            "XDG_CACHE_HOME",
            "XDG_CONFIG_HOME",
            "XDG_RUNTIME_DIR",
            "NOTIFY_SOCKET",
            "DBUS_SESSION_BUS_ADDRESS",
        ] {
            command.env_remove(variable);
        }
        command
    }

    /// Runs `larder …` to completion.
    pub fn run(&self, arguments: &[&str], timeout_secs: u64) -> ProcessOutput {
        process::run(&mut self.command(arguments), timeout_secs)
    }

    /// Runs `larder … --json`, and returns the parsed output. Panics unless the command succeeds.
    #[track_caller]
    pub fn json(&self, arguments: &[&str], timeout_secs: u64) -> serde_json::Value {
        let output = self
            .run(&[arguments, &["--json"]].concat(), timeout_secs)
            .ok();
        serde_json::from_str(&output.stdout)
            .unwrap_or_else(|e| panic!("invalid JSON ({e}): {output}"))
    }

    /// Starts a server and waits until it is ready.
    #[track_caller]
    pub fn start(&self) -> Server {
        self.try_start()
            .unwrap_or_else(|reason| panic!("{reason}\n{}", self.log()))
    }

    /// Starts a server that is restored from a backup, and opens it to its clients.
    #[track_caller]
    pub fn start_restored(&self) -> Server {
        let server = self.start();
        self.run(&["admin", "dismiss", "restored"], 60).ok();
        server
    }

    /// Starts a server and waits until it is ready.
    ///
    /// # Errors
    /// A message if the server exits early or times out.
    pub fn try_start(&self) -> Result<Server, String> {
        let mut server = self.spawn();
        server.await_ready()?;
        Ok(server)
    }

    /// Starts a server and kills it after `lifetime`, ready or not.
    pub fn start_and_kill(&self, lifetime: Duration) {
        self.spawn().kill_after(lifetime);
    }

    /// Logs in to the server at `address` as `admin`, which registers this environment as a device.
    #[track_caller]
    pub fn log_in(&self, address: SocketAddr) {
        self.log_in_as(address, ["admin", PASSWORD]);
    }

    /// Logs in to the server at `address` with the given user name and password.
    #[track_caller]
    pub fn log_in_as(&self, address: SocketAddr, [user, password]: [&str; 2]) {
        self.mounts_one_project.store(true, Ordering::Relaxed);
        let login = &[
            "login",
            &format!("http://{address}"),
            "--user",
            user,
            "--password-stdin",
        ];
        let mut login = self.command(login);
        login.args(self.namespace.as_ref().map(|_| "--insecure-http"));
        process::start(&mut self.wrap_in_namespace(login))
            .feed(password.as_bytes())
            .finish(60)
            .ok();
    }

    /// Returns the token of a device that has logged in to one server.
    pub fn token(&self) -> String {
        let login = std::fs::read_dir(self.path("home/.config/larder/servers"))
            .expect("the folder is listed")
            .map(|entry| entry.expect("the entry is readable").path())
            .find(|path| path.extension().is_some_and(|suffix| suffix == "json"))
            .expect("the device is logged in");

        let login = std::fs::read(login).expect("the login is read");
        let login: serde_json::Value = serde_json::from_slice(&login).expect("the JSON is valid");
        login["token"]
            .as_str()
            .expect("there is a token")
            .to_owned()
    }

    /// Mounts the `home` project of the server at `address`, and waits until the mount is ready.
    ///
    /// # Errors
    /// A message if the process exits early or times out.
    pub fn mount_home(&self, address: SocketAddr) -> Result<Server, String> {
        self.mount_project(&format!("http://{address}/home"))
    }

    /// Mounts a project by its URL, and waits until the mount is ready.
    ///
    /// # Errors
    /// A message if the process exits early or times out.
    pub fn mount_project(&self, project: &str) -> Result<Server, String> {
        let mut device = self.spawn_command(&mut self.mount_command(project));
        device.await_ready()?;
        Ok(device)
    }

    /// Starts mounting the `home` project of the server at `address`, and kills the process after
    /// `lifetime`, whether or not the mount is ready.
    pub fn mount_and_kill(&self, address: SocketAddr, lifetime: Duration) {
        self.spawn_command(&mut self.mount_command(&format!("http://{address}/home")))
            .kill_after(lifetime);
    }

    fn mount_command(&self, project: &str) -> Command {
        let is_server_url = project.ends_with('/');
        self.mounts_one_project
            .store(!is_server_url, Ordering::Relaxed);
        let point = self
            .watchdog
            .as_ref()
            .expect("the environment was created with a mount")
            .point();
        let mut command = self.command(&["mount", project]);
        command.arg(point).args(&self.arguments);
        self.wrap_in_namespace(command)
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
            return self.spawn_command(command.args(["--listen", &listen]).args(&self.arguments));
        };
        let listen = SocketAddr::new(namespace.address(), self.port).to_string();
        command
            .args(["--listen", &listen, "--insecure-http"])
            .args(&self.arguments);
        self.spawn_command(&mut namespace.enter(&command))
    }

    fn spawn_command(&self, command: &mut Command) -> Server {
        if let Some(group) = &self.memory_group {
            group.add(command);
        }
        let log = OpenOptions::new()
            .create(true)
            .append(true)
            .open(self.log_file())
            .expect("the log opens");
        Server {
            process: LineProcess::start(command.stderr(log)),
            address: ([127, 0, 0, 1], 0).into(),
        }
    }

    fn log_file(&self) -> PathBuf {
        self.path("larder.log")
    }

    /// Returns the combined log of all servers started in this environment.
    pub fn log(&self) -> String {
        let bytes = std::fs::read(self.log_file()).unwrap_or_default();
        String::from_utf8_lossy(&bytes).into_owned()
    }

    /// Panics if any server started in this environment has panicked.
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
        let deadline = Instant::now() + STARTUP_TIMEOUT;
        let mut output = String::new();
        loop {
            let remaining = deadline.saturating_duration_since(Instant::now());
            let line = self
                .process
                .lines
                .recv_timeout(remaining)
                .map_err(|_| format!("the server is not ready:\n{output}"))?;
            output += &format!("{line}\n");
            if let Some(address) = parse_address(&line) {
                self.address = address;
            }
            if line.starts_with("Ready") {
                return Ok(());
            }
        }
    }

    /// Returns the address that the server listens on.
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
    pub fn is_alive(&self) -> bool {
        Path::new(&format!("/proc/{}", self.id())).exists()
    }

    /// Returns the memory use of the process in KiB. `field` is `VmRSS:` for the current value or
    /// `VmHWM:` for the peak. Source: proc_pid_status(5).
    pub fn status_kib(&self, field: &str) -> u64 {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.id()))
            .expect("the status is read");
        let value = status
            .lines()
            .find_map(|line| line.strip_prefix(field))
            .expect("the status has the field");
        value
            .trim()
            .trim_end_matches(" kB")
            .parse()
            .expect("the text is a number")
    }

    /// Kills the process after `lifetime`, unless it has exited before.
    fn kill_after(mut self, lifetime: Duration) {
        if let Some(exit_status) = self.process.exit_status.take()
            && exit_status.recv_timeout(lifetime).is_err()
        {
            self.process.exit_status = Some(exit_status);
        }
    }

    /// Kills the process with SIGKILL.
    pub fn kill(self) {
        drop(self);
    }

    /// Stops the server with SIGTERM and returns its exit status.
    #[track_caller]
    pub fn stop(self) -> ExitStatus {
        signal(self.id(), libc::SIGTERM);
        self.wait()
    }

    /// Waits for the server to exit and returns its status. Panics unless it succeeded.
    #[track_caller]
    pub fn wait(self) -> ExitStatus {
        let status = self.process.exit_status();
        assert!(status.success(), "the server exited with {status}");
        status
    }
}

/// Returns the address in the first URL of a line.
fn parse_address(line: &str) -> Option<SocketAddr> {
    let rest = line
        .split_once("http://")
        .or_else(|| line.split_once("https://"))?
        .1;
    rest.split(['/', ' ', '\'', '"']).next()?.parse().ok()
}
