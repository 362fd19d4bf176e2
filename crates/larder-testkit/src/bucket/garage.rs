//! Runs Garage, an S3-compatible object store, as a single node that fsyncs every write before acknowledging
//! it.

use super::{Bucket, BucketServer};
use crate::free_port;
use std::io::{BufRead, BufReader, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};
use tempfile::TempDir;

/// The startup timeout, which allows for a busy machine.
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// How often to poll during startup.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// A supervisor script that runs the server, prints its process ID, and kills it on reading a line of input.
/// If the input closes without a line, the test has died, and the script also removes the folder.
const SUPERVISOR: &str = "trap '' INT TERM HUP PIPE; garage -c garage.toml server >>log 2>&1 & echo $!; \
                      read line; kill -9 $!; wait; [ \"$line\" ] || rm -rf \"$0\"";

pub(super) struct Garage {
    address: SocketAddr,
    folder: TempDir,
    /// The shell that runs [`SUPERVISOR`], and the process id of the server.
    running: Option<(Child, String)>,
}

impl Garage {
    pub(super) fn is_installed() -> bool {
        Command::new("garage").arg("--version").output().is_ok_and(|output| output.status.success())
    }

    /// Starts a new store, and creates its bucket and access key.
    pub(super) fn new(address: SocketAddr) -> Self {
        let folder = TempDir::with_prefix("garage-").expect("the temporary folder is created");
        let rpc = SocketAddr::from((Ipv4Addr::LOCALHOST, free_port()));
        // Compression is off because encrypted objects do not compress.
        let settings = format!(
            "metadata_dir = 'meta'\ndata_dir = 'data'\nmetadata_fsync = true\ndata_fsync = true\n\
             replication_factor = 1\ncompression_level = 'none'\n\
             rpc_bind_addr = '{rpc}'\nrpc_public_addr = '{rpc}'\nrpc_secret = '{}'\n\
             [s3_api]\ns3_region = '{}'\napi_bind_addr = '{address}'\n",
            "1".repeat(64),
            Bucket::REGION,
        );
        std::fs::write(folder.path().join("garage.toml"), settings).expect("the folder can be written");
        let mut garage = Self { address, folder, running: None };
        garage.start();
        let node = garage.run("node id -q");
        garage.run(&format!("layout assign -z here -c 1T {}", node.split('@').next().unwrap_or_default()));
        garage.run("layout apply --version 1");
        garage.run(&format!("key import --yes {} {}", Bucket::KEY_ID, Bucket::SECRET));
        garage.run(&format!("bucket create {}", Bucket::NAME));
        garage.run(&format!("bucket allow --read --write {} --key {}", Bucket::NAME, Bucket::KEY_ID));
        garage
    }

    fn command(&self, args: &str) -> Command {
        let mut command = Command::new("garage");
        command.current_dir(&self.folder).args(["-c", "garage.toml"]).args(args.split(' '));
        command
    }

    /// Runs a Garage command and returns its output.
    fn run(&self, args: &str) -> String {
        let output = self.command(args).output().expect("garage is installed");
        assert!(output.status.success(), "garage {args}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    fn is_ready(&self) -> bool {
        TcpStream::connect(self.address).is_ok()
            && self.command("status").output().is_ok_and(|output| output.status.success())
    }
}

impl BucketServer for Garage {
    fn start(&mut self) {
        let mut supervisor = Command::new("sh");
        supervisor
            .args(["-c", SUPERVISOR])
            .arg(self.folder.path())
            .current_dir(&self.folder)
            .env("RUST_LOG", "warn");
        // Use a separate process group, because a test that times out is killed along with its whole group.
        supervisor.process_group(0).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
        let (supervisor, id) =
            self.running.insert((supervisor.spawn().expect("a shell starts"), String::new()));
        let output = supervisor.stdout.take().expect("the output is a pipe");
        BufReader::new(output).read_line(id).expect("the shell prints the process id");
        let started = Instant::now();
        while !self.is_ready() {
            let log = self.folder.path().join("log");
            assert!(
                started.elapsed() < START_TIMEOUT,
                "garage did not start: {:?}",
                std::fs::read_to_string(log)
            );
            std::thread::park_timeout(POLL_INTERVAL);
        }
    }

    fn kill(&mut self) {
        if let Some((mut supervisor, _)) = self.running.take() {
            // This fails only if the shell has already exited.
            let _ = supervisor.stdin.as_mut().map(|input| input.write_all(b"kill\n"));
            supervisor.wait().expect("the shell is a child");
        }
    }

    fn set_paused(&mut self, is_paused: bool) {
        let Some((_, id)) = &self.running else { return };
        let signal = if is_paused { "STOP" } else { "CONT" };
        let sent = Command::new("sh").args(["-c", &format!("kill -{signal} {id}")]).status();
        assert!(sent.is_ok_and(|status| status.success()), "garage exited unexpectedly");
        // Threads stop some time after the signal was sent, and may serve a request until then.
        let started = Instant::now();
        while is_paused && !is_stopped(id.trim()) {
            assert!(started.elapsed() < START_TIMEOUT, "garage did not stop");
            std::thread::park_timeout(POLL_INTERVAL);
        }
    }
}

/// Returns true if all threads of a process are stopped. Source: proc_pid_status(5).
fn is_stopped(process: &str) -> bool {
    let threads = std::fs::read_dir(format!("/proc/{process}/task")).expect("the process exists");
    threads.flatten().all(|thread| {
        std::fs::read_to_string(thread.path().join("status")).is_ok_and(|text| text.contains("State:\tT"))
    })
}

impl Drop for Garage {
    fn drop(&mut self) {
        self.kill();
    }
}
