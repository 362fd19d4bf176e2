//! Starts devices that mount a server's project: Larder's own, and `rclone mount` of the same server's
//! WebDAV.

use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use crate::contender::{PASSWORD, Process, find};
use crate::machine::wait_until;
use crate::mounting::Mounted;
use crate::options::Options;

/// The longest time from a mount's appearance until it accepts commands.
const READY_LIMIT: Duration = Duration::from_secs(10);

/// A device with a mounted project.
pub struct Device {
    place: PathBuf,
    larder: PathBuf,
    /// The mount.
    pub mounted: Mounted,
}

impl Device {
    /// Logs in at `http://127.0.0.1:PORT` and mounts the project on a new device. `name` is the device's
    /// folder.
    ///
    /// # Errors
    /// The login failed, or the mount did not appear in time.
    pub fn start(options: &Options, name: &str, port: u16) -> io::Result<Device> {
        Prepared::start(options, name, port)?.mount(options, port)
    }

    /// Runs a `larder` command on the device and returns its output.
    ///
    /// # Errors
    /// The command failed; the message is its error output.
    pub fn run(&self, arguments: &[&str]) -> io::Result<String> {
        let done = command(&self.larder, &self.place).args(arguments).output()?;
        if done.status.success() {
            Ok(String::from_utf8_lossy(&done.stdout).into_owned())
        } else {
            Err(io::Error::other(String::from_utf8_lossy(&done.stderr).trim().to_owned()))
        }
    }

    /// Returns the path of the mount as text.
    pub fn folder(&self) -> String {
        self.mounted.folder.display().to_string()
    }
}

/// A device that has logged in and not yet mounted.
pub struct Prepared {
    /// Its folder, which is the home directory of its commands.
    pub place: PathBuf,
}

impl Prepared {
    /// Logs in.
    ///
    /// # Errors
    /// The login failed.
    pub fn start(options: &Options, name: &str, port: u16) -> io::Result<Prepared> {
        let place = options.scratch.join(name);
        fs::create_dir_all(place.join("mount"))?;
        let mut login = command(&options.larder, &place);
        login.args(["login", &format!("http://127.0.0.1:{port}"), "--user", "admin", "--password-stdin"]);
        let mut child = login.stdin(Stdio::piped()).stdout(Stdio::null()).spawn()?;
        child.stdin.take().map_or(Ok(()), |mut stdin| stdin.write_all(PASSWORD.as_bytes()))?;
        if child.wait()?.success() {
            Ok(Prepared { place })
        } else {
            Err(io::Error::other("larder login failed"))
        }
    }

    /// Returns a `larder` command on the device.
    pub fn command(&self, options: &Options) -> Command {
        command(&options.larder, &self.place)
    }

    /// Mounts the project.
    ///
    /// # Errors
    /// The mount did not appear in time.
    pub fn mount(self, options: &Options, port: u16) -> io::Result<Device> {
        let folder = self.place.join("mount");
        let mut mount = command(&options.larder, &self.place);
        mount.arg("mount").arg(format!("http://127.0.0.1:{port}/home")).arg(&folder);
        mount.arg("--data").arg(self.place.join("data"));
        let process = Process::start(mount, &self.place.join("log"))?;
        let mounted = Mounted::wait_for(options, "larder", process, &self.place)?;
        let log = self.place.join("log");
        // The device accepts commands slightly later.
        if !wait_until(READY_LIMIT, || fs::read_to_string(&log).is_ok_and(|said| said.contains("Ready"))) {
            return Err(io::Error::other("the device's mount was not ready in time"));
        }
        Ok(Device { place: self.place, larder: options.larder.clone(), mounted })
    }
}

fn command(larder: &Path, place: &Path) -> Command {
    let mut command = Command::new(larder);
    command.env("HOME", place);
    // Devices on one machine would fetch from one another, and the rows are to measure the server.
    command.env("LARDER_PEERS", "false");
    for name in ["XDG_DATA_HOME", "XDG_CONFIG_HOME", "XDG_RUNTIME_DIR"] {
        command.env_remove(name);
    }
    command
}

/// Returns a command of rclone for which `:webdav:` is the server's project.
///
/// # Errors
/// rclone cannot be started.
pub fn rclone_command(rclone: &Path, port: u16, vendor: &str) -> io::Result<Command> {
    let obscured = Command::new(rclone).args(["obscure", PASSWORD]).output()?.stdout;
    let mut command = Command::new(rclone);
    command.env("RCLONE_CONFIG", "/dev/null").env("RCLONE_WEBDAV_VENDOR", vendor);
    command.env("RCLONE_WEBDAV_URL", format!("http://127.0.0.1:{port}/dav/home"));
    command.env("RCLONE_WEBDAV_USER", "admin");
    command.env("RCLONE_WEBDAV_PASS", String::from_utf8_lossy(&obscured).trim());
    Ok(command)
}

/// Mounts the server's WebDAV with rclone, which caches what it reads, as Larder does. Returns `None` if
/// rclone is not installed.
///
/// # Errors
/// The mount did not appear in time.
pub fn rclone(options: &Options, name: &str, port: u16) -> io::Result<Option<Mounted>> {
    let Some(rclone) = find("rclone", &options.tools) else { return Ok(None) };
    let place = options.scratch.join(name);
    let folder = place.join("mount");
    fs::create_dir_all(&folder)?;
    let mut command = rclone_command(&rclone, port, "other")?;
    command.args(["mount", ":webdav:"]).arg(&folder);
    command.args(["--vfs-cache-mode", "full", "--vfs-cache-max-size", "20G"]);
    command.arg("--cache-dir").arg(place.join("cache"));
    let process = Process::start(command, &place.join("log"))?;
    Mounted::wait_for(options, "rclone mount", process, &place).map(Some)
}
