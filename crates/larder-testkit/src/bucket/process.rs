//! Runs a real S3 server as a single node.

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
/// A supervisor script that runs the server, prints its process ID, and kills it on reading a line
/// of input. If the input closes without a line, the test has died, and the script also removes the
/// folder.
const SUPERVISOR: &str = "trap '' INT TERM HUP PIPE; \"$@\" >>log 2>&1 & echo $!; \
                          read line; kill -9 $!; wait; [ \"$line\" ] || rm -rf \"$0\"";

/// An S3 implementation that tests can run against.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum S3Server {
    /// Garage, set up to fsync every write before acknowledging it.
    Garage,
    /// MinIO, which also supports versioned buckets.
    Minio,
}

impl S3Server {
    /// Returns the name of the server's binary.
    pub fn binary(self) -> &'static str {
        match self {
            Self::Garage => "garage",
            Self::Minio => "minio",
        }
    }

    /// Returns true if the server is on the `PATH`.
    pub fn is_installed(self) -> bool {
        Command::new(self.binary())
            .arg("--version")
            .output()
            .is_ok_and(|output| output.status.success())
    }
}

pub(super) struct ServerProcess {
    server: S3Server,
    address: SocketAddr,
    folder: TempDir,
    /// The shell that runs [`SUPERVISOR`], and the process id of the server.
    running: Option<(Child, String)>,
}

impl ServerProcess {
    /// Starts a new store, and creates its bucket and access key.
    pub(super) fn new(server: S3Server, address: SocketAddr) -> Self {
        let folder =
            TempDir::with_prefix(server.binary()).expect("the temporary folder is created");
        let mut process = Self {
            server,
            address,
            folder,
            running: None,
        };
        match server {
            S3Server::Garage => process.set_up_garage(),
            S3Server::Minio => {
                let bucket = process.folder.path().join("data").join(Bucket::NAME);
                std::fs::create_dir_all(bucket).expect("the folder can be written");
                process.start();
            }
        }
        process
    }

    fn set_up_garage(&mut self) {
        let address = self.address;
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
        std::fs::write(self.folder.path().join("garage.toml"), settings)
            .expect("the folder can be written");
        self.start();
        let node = self.run_garage("node id -q");
        self.run_garage(&format!(
            "layout assign -z here -c 1T {}",
            node.split('@').next().unwrap_or_default()
        ));
        self.run_garage("layout apply --version 1");
        self.run_garage(&format!(
            "key import --yes {} {}",
            Bucket::KEY_ID,
            Bucket::SECRET
        ));
        self.run_garage(&format!("bucket create {}", Bucket::NAME));
        self.run_garage(&format!(
            "bucket allow --read --write {} --key {}",
            Bucket::NAME,
            Bucket::KEY_ID
        ));
    }

    fn garage_command(&self, args: &str) -> Command {
        let mut command = Command::new("garage");
        command
            .current_dir(&self.folder)
            .args(["-c", "garage.toml"])
            .args(args.split(' '));
        command
    }

    /// Runs a Garage command and returns its output.
    fn run_garage(&self, args: &str) -> String {
        let output = self
            .garage_command(args)
            .output()
            .expect("garage is installed");
        assert!(
            output.status.success(),
            "garage {args}: {}",
            String::from_utf8_lossy(&output.stderr)
        );
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    fn is_ready(&self) -> bool {
        let Ok(mut stream) = TcpStream::connect(self.address) else {
            return false;
        };
        match self.server {
            S3Server::Garage => self
                .garage_command("status")
                .output()
                .is_ok_and(|output| output.status.success()),
            S3Server::Minio => {
                let mut status = String::new();
                stream
                    .write_all(b"GET /minio/health/cluster HTTP/1.0\r\nHost: localhost\r\n\r\n")
                    .is_ok()
                    && BufReader::new(stream).read_line(&mut status).is_ok()
                    && status.contains(" 200 ")
            }
        }
    }
}

impl BucketServer for ServerProcess {
    fn start(&mut self) {
        let mut supervisor = Command::new("sh");
        supervisor
            .args(["-c", SUPERVISOR])
            .arg(self.folder.path())
            .current_dir(&self.folder);
        match self.server {
            S3Server::Garage => supervisor
                .args(["garage", "-c", "garage.toml", "server"])
                .env("RUST_LOG", "warn"),
            S3Server::Minio => supervisor
                .args([
                    "minio",
                    "server",
                    "data",
                    "--certs-dir",
                    "certs",
                    "--address",
                    &self.address.to_string(),
                ])
                .envs([
                    ("MINIO_ROOT_USER", Bucket::KEY_ID),
                    ("MINIO_ROOT_PASSWORD", Bucket::SECRET),
                ])
                .envs([
                    ("MINIO_SITE_REGION", Bucket::REGION),
                    ("MINIO_BROWSER", "off"),
                    ("MINIO_UPDATE", "off"),
                ])
                // Accept a data folder on the root file system.
                .env("MINIO_CI_CD", "on"),
        };
        // Use a separate process group, because a test that times out is killed along with its
        // whole group.
        supervisor
            .process_group(0)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::null());
        let (supervisor, id) = self
            .running
            .insert((supervisor.spawn().expect("a shell starts"), String::new()));
        let output = supervisor.stdout.take().expect("the output is a pipe");
        BufReader::new(output)
            .read_line(id)
            .expect("the shell prints the process id");
        let started = Instant::now();
        while !self.is_ready() {
            let log = self.folder.path().join("log");
            assert!(
                started.elapsed() < START_TIMEOUT,
                "the server did not start: {:?}",
                std::fs::read_to_string(log)
            );
            std::thread::park_timeout(POLL_INTERVAL);
        }
    }

    fn kill(&mut self) {
        if let Some((mut supervisor, _)) = self.running.take() {
            // This fails only if the shell has already exited.
            let _ = supervisor
                .stdin
                .as_mut()
                .map(|input| input.write_all(b"kill\n"));
            supervisor.wait().expect("the shell is a child");
        }
    }

    fn set_paused(&mut self, is_paused: bool) {
        let Some((_, id)) = &self.running else { return };
        let signal = if is_paused { "STOP" } else { "CONT" };
        let sent = Command::new("sh")
            .args(["-c", &format!("kill -{signal} {id}")])
            .status();
        assert!(
            sent.is_ok_and(|status| status.success()),
            "the server exited unexpectedly"
        );
        // Threads stop some time after the signal was sent, and may serve a request until then.
        let started = Instant::now();
        while is_paused && !is_stopped(id.trim()) {
            assert!(started.elapsed() < START_TIMEOUT, "the server did not stop");
            std::thread::park_timeout(POLL_INTERVAL);
        }
    }
}

/// Returns true if all threads of a process are stopped. Source: proc_pid_status(5).
fn is_stopped(process: &str) -> bool {
    let threads = std::fs::read_dir(format!("/proc/{process}/task")).expect("the process exists");
    threads.flatten().all(|thread| {
        std::fs::read_to_string(thread.path().join("status"))
            .is_ok_and(|text| text.contains("State:\tT"))
    })
}

impl Drop for ServerProcess {
    fn drop(&mut self) {
        self.kill();
    }
}
