//! Runs clients that sync a local folder with a folder on the server. To add a client, add its
//! arguments to `Client::command`.

use std::fs::{self, File};
use std::io;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use crate::contender::{PASSWORD, Process, Server, find_executable};
use crate::device::{LoggedInDevice, rclone_command};
use crate::http::{Body, Connection};
use crate::machine::{fresh_seed, peak_mib, sleep, wait_until};
use crate::options::Options;

/// Timeout for a sync run, after which the client is killed.
pub const RUN_TIMEOUT: Duration = Duration::from_secs(3600);
/// Interval for polling a running client.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// A sync client and its local folder.
pub struct Client {
    /// The contender's name.
    pub name: &'static str,
    /// The local folder, which is synced with `tree` in the project `home`.
    pub folder: PathBuf,
    executable: PathBuf,
    port: u16,
    /// A logged-in Larder device. The other clients use only its folder.
    pub device: LoggedInDevice,
}

/// The result of one sync run.
pub struct Run {
    /// Elapsed time.
    pub seconds: f64,
    /// Peak resident memory.
    pub peak_mib: f64,
    /// Combined stdout and stderr.
    pub output: String,
}

impl Client {
    /// Sets up the client `name` with an empty folder. Returns `None` if the client is not
    /// installed.
    pub fn new(
        options: &Options,
        name: &'static str,
        server: &Server,
    ) -> io::Result<Option<Client>> {
        let executable = match name {
            "larder" => Some(options.larder.clone()),
            "rclone bisync" => find_executable("rclone", &options.tools),
            _ => find_executable(name, &options.tools),
        };
        let Some(executable) = executable else {
            return Ok(None);
        };
        let port = server.port;
        let device = LoggedInDevice::start(options, &format!("sync-{}", fresh_seed()), port)?;
        let folder = device.dir.join("account/home/tree");
        fs::create_dir_all(&folder)?;
        // The status is ignored, because another client may have created the folder already.
        Connection::connect(server)?.request("MKCOL", "/tree/", "", Body::Empty)?;
        Ok(Some(Client {
            name,
            folder,
            executable,
            port,
            device,
        }))
    }

    fn command(&self, options: &Options, is_first: bool) -> io::Result<Command> {
        let dir = &self.device.dir;
        match self.name {
            "larder" => Ok(self.larder_sync_command(options)),
            "rclone bisync" => {
                let mut command = rclone_command(&self.executable, self.port, "owncloud")?;
                command
                    .env("HOME", dir)
                    .arg("bisync")
                    .arg(&self.folder)
                    .arg(":webdav:tree");
                command.args(is_first.then_some("--resync"));
                Ok(command)
            }
            _ => {
                let excluded = dir.join("excluded");
                File::create(&excluded)?;
                let mut command = Command::new(&self.executable);
                command.env("HOME", dir).env("QT_QPA_PLATFORM", "offscreen");
                command.args([
                    "--silent",
                    "--non-interactive",
                    "-u",
                    "admin",
                    "-p",
                    PASSWORD,
                    "--exclude",
                ]);
                command.arg(excluded).arg(dir.join("account"));
                command.arg(format!("http://127.0.0.1:{}", self.port));
                Ok(command)
            }
        }
    }

    /// Builds the `larder sync` command for the two folders.
    fn larder_sync_command(&self, options: &Options) -> Command {
        let mut command = self.device.command(options);
        command
            .args(["sync", "--json"])
            .arg(&self.folder)
            .arg("home/tree");
        command
    }

    /// Uploads the folder with Larder, whichever client is being measured. Uploading with rclone
    /// would be slow, because it makes at most 100 requests per second.
    ///
    /// # Errors
    /// Fails if Larder fails, with its stderr as the message.
    pub fn upload_with_larder(&self, options: &Options) -> io::Result<()> {
        let sent = self.larder_sync_command(options).output()?;
        if sent.status.success() {
            Ok(())
        } else {
            Err(io::Error::other(
                String::from_utf8_lossy(&sent.stderr).trim().to_owned(),
            ))
        }
    }

    /// Builds the `larder sync --watch` command for the two folders.
    pub fn watch_command(&self, options: &Options) -> Command {
        let mut command = self.larder_sync_command(options);
        command.arg("--watch");
        command
    }

    /// Starts `larder sync --watch` and waits for the initial sync to finish.
    ///
    /// # Errors
    /// Fails if the initial sync does not finish in time.
    pub fn watch(&self, options: &Options) -> io::Result<Process> {
        let output = self.device.dir.join("output");
        let process = Process::start(self.watch_command(options), &output)?;
        if wait_until(RUN_TIMEOUT, || {
            fs::metadata(&output).is_ok_and(|found| found.len() > 0)
        }) {
            Ok(process)
        } else {
            Err(io::Error::other("the first run did not finish in time"))
        }
    }

    /// Syncs the two folders once.
    ///
    /// # Errors
    /// Fails if the client fails. The message includes its last lines of output.
    pub fn run(&self, options: &Options, is_first: bool) -> io::Result<Run> {
        let output = self.device.dir.join("output");
        let file = File::create(&output)?;
        let mut command = self.command(options, is_first)?;
        command
            .stdin(Stdio::null())
            .stdout(file.try_clone()?)
            .stderr(file);
        let mut max_mib = 0.0_f64;
        let start = Instant::now();
        let mut child = command.spawn()?;
        let status = loop {
            if let Some(status) = child.try_wait()? {
                break status;
            }
            if start.elapsed() > RUN_TIMEOUT {
                child.kill()?;
            }
            // `larder sync` starts the device's process, which does the work.
            let children = fs::read_to_string(format!("/proc/{0}/task/{0}/children", child.id()));
            let children = children.unwrap_or_default();
            let ids = children.split_whitespace().filter_map(|id| id.parse().ok());
            max_mib = max_mib.max(ids.chain([child.id()]).map(peak_mib).sum());
            sleep(POLL_INTERVAL);
        };
        let seconds = start.elapsed().as_secs_f64();
        let output = String::from_utf8_lossy(&fs::read(output)?).into_owned();
        if status.success() {
            return Ok(Run {
                seconds,
                peak_mib: max_mib,
                output,
            });
        }
        let tail: Vec<&str> = output.lines().rev().take(3).collect();
        Err(io::Error::other(format!("{status}: {}", tail.join(" | "))))
    }
}
