//! Programs that keep a local folder and a folder of a server equal. A new one needs its arguments in
//! `Client::command`.

use std::fs::{self, File};
use std::io;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use crate::contender::{PASSWORD, Process, Server, find};
use crate::device::{Prepared, rclone_command};
use crate::http::{Body, Http};
use crate::machine::{fresh_seed, pause, peak_mib, wait_until};
use crate::options::Options;

/// The longest time of a run, after which the program is killed.
const RUN_LIMIT: Duration = Duration::from_secs(3600);
/// The interval at which a running program is looked at.
const LOOK: Duration = Duration::from_millis(2);

/// A program with a folder that it synchronises.
pub struct Client {
    /// The contender.
    pub name: &'static str,
    /// The local folder, whose counterpart is `tree` in the project `home`.
    pub folder: PathBuf,
    program: PathBuf,
    port: u16,
    /// Logged in for Larder. The others use only its folder.
    device: Prepared,
}

/// What a program did.
pub struct Run {
    /// How long it took.
    pub seconds: f64,
    /// The peak of its resident memory.
    pub peak_mib: f64,
    /// What it printed.
    pub output: String,
}

impl Client {
    /// Prepares the program `name` with an empty folder. Returns `None` if it is not installed.
    pub fn new(options: &Options, name: &'static str, server: &Server) -> io::Result<Option<Client>> {
        let program = match name {
            "larder" => Some(options.larder.clone()),
            "rclone bisync" => find("rclone", &options.tools),
            _ => find(name, &options.tools),
        };
        let Some(program) = program else { return Ok(None) };
        let port = server.port;
        let device = Prepared::start(options, &format!("sync-{}", fresh_seed()), port)?;
        let folder = device.place.join("account/home/tree");
        fs::create_dir_all(&folder)?;
        // This fails if another client has made it.
        Http::connect(server)?.ask("MKCOL", "/tree/", "", Body::Empty)?;
        Ok(Some(Client { name, folder, program, port, device }))
    }

    fn command(&self, options: &Options, is_first: bool) -> io::Result<Command> {
        let place = &self.device.place;
        match self.name {
            "larder" => Ok(self.larder(options)),
            "rclone bisync" => {
                let mut command = rclone_command(&self.program, self.port, "owncloud")?;
                command.env("HOME", place).arg("bisync").arg(&self.folder).arg(":webdav:tree");
                command.args(is_first.then_some("--resync"));
                Ok(command)
            }
            _ => {
                let excluded = place.join("excluded");
                File::create(&excluded)?;
                let mut command = Command::new(&self.program);
                command.env("HOME", place).env("QT_QPA_PLATFORM", "offscreen");
                command.args(["--silent", "--non-interactive", "-u", "admin", "-p", PASSWORD, "--exclude"]);
                command.arg(excluded).arg(place.join("account"));
                command.arg(format!("http://127.0.0.1:{}", self.port));
                Ok(command)
            }
        }
    }

    /// Returns the command with which Larder makes both folders equal.
    fn larder(&self, options: &Options) -> Command {
        let mut command = self.device.command(options);
        command.args(["sync", "--json"]).arg(&self.folder).arg("home/tree");
        command
    }

    /// Sends the folder with Larder, whatever the program is. rclone makes at most 100 requests a second.
    ///
    /// # Errors
    /// Larder failed; the message is its error output.
    pub fn send(&self, options: &Options) -> io::Result<()> {
        let sent = self.larder(options).output()?;
        if sent.status.success() {
            Ok(())
        } else {
            Err(io::Error::other(String::from_utf8_lossy(&sent.stderr).trim().to_owned()))
        }
    }

    /// Starts Larder to synchronise each change, and waits until both folders are equal.
    ///
    /// # Errors
    /// The first run did not end in time.
    pub fn watch(&self, options: &Options) -> io::Result<Process> {
        let output = self.device.place.join("output");
        let mut command = self.command(options, false)?;
        command.arg("--watch");
        let process = Process::start(command, &output)?;
        if wait_until(RUN_LIMIT, || fs::metadata(&output).is_ok_and(|found| found.len() > 0)) {
            Ok(process)
        } else {
            Err(io::Error::other("the first run did not end in time"))
        }
    }

    /// Makes both folders equal.
    ///
    /// # Errors
    /// The program failed; the message has its last lines.
    pub fn run(&self, options: &Options, is_first: bool) -> io::Result<Run> {
        let output = self.device.place.join("output");
        let file = File::create(&output)?;
        let mut command = self.command(options, is_first)?;
        command.stdin(Stdio::null()).stdout(file.try_clone()?).stderr(file);
        let mut most_mib = 0.0_f64;
        let start = Instant::now();
        let mut child = command.spawn()?;
        let status = loop {
            if let Some(status) = child.try_wait()? {
                break status;
            }
            if start.elapsed() > RUN_LIMIT {
                child.kill()?;
            }
            most_mib = most_mib.max(peak_mib(child.id()));
            pause(LOOK);
        };
        let seconds = start.elapsed().as_secs_f64();
        let output = String::from_utf8_lossy(&fs::read(output)?).into_owned();
        if status.success() {
            return Ok(Run { seconds, peak_mib: most_mib, output });
        }
        let tail: Vec<&str> = output.lines().rev().take(3).collect();
        Err(io::Error::other(format!("{status}: {}", tail.join(" | "))))
    }
}
