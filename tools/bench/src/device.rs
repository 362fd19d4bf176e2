//! Starts clients that mount a server's project: a Larder device, or `rclone mount` against the
//! same server's WebDAV endpoint.

use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use crate::contender::{PASSWORD, Process, find_executable};
use crate::machine::wait_until;
use crate::mounting::Mounted;
use crate::options::Options;

/// Timeout for a mount to accept commands after it has appeared.
const READY_TIMEOUT: Duration = Duration::from_secs(10);

/// A device with a mounted project.
pub struct Device {
    dir: PathBuf,
    larder: PathBuf,
    /// The mount.
    pub mounted: Mounted,
}

impl Device {
    /// Logs in to `http://127.0.0.1:PORT` as a new device and mounts its projects. `name` is the
    /// device's folder.
    ///
    /// # Errors
    /// Fails if the login fails or the mount does not appear in time.
    pub fn start(options: &Options, name: &str, port: u16) -> io::Result<Device> {
        LoggedInDevice::start(options, name, port)?.mount(options, port)
    }

    /// Runs a `larder` command on the device and returns its output.
    ///
    /// # Errors
    /// Fails if the command fails, with its stderr as the message.
    pub fn run(&self, arguments: &[&str]) -> io::Result<String> {
        let output = command(&self.larder, &self.dir).args(arguments).output()?;
        if output.status.success() {
            Ok(String::from_utf8_lossy(&output.stdout).into_owned())
        } else {
            Err(io::Error::other(
                String::from_utf8_lossy(&output.stderr).trim().to_owned(),
            ))
        }
    }

    /// Returns the mount point as a string. A command without a path would also reach the user's
    /// real mounts.
    pub fn mount_point(&self) -> String {
        self.mounted.mount_point.display().to_string()
    }

    /// Returns the folder of the project `home` as a string.
    pub fn folder(&self) -> String {
        self.mounted.folder.display().to_string()
    }
}

/// A device that has logged in but not mounted anything yet.
pub struct LoggedInDevice {
    /// The device's folder, used as `HOME` for its commands.
    pub dir: PathBuf,
}

impl LoggedInDevice {
    /// Creates a device and logs it in.
    ///
    /// # Errors
    /// Fails if the login fails.
    pub fn start(options: &Options, name: &str, port: u16) -> io::Result<LoggedInDevice> {
        let dir = options.scratch.join(name);
        fs::create_dir_all(dir.join("mount"))?;
        let mut login = command(&options.larder, &dir);
        login.args([
            "login",
            &format!("http://127.0.0.1:{port}"),
            "--user",
            "admin",
            "--password-stdin",
        ]);
        let mut child = login.stdin(Stdio::piped()).stdout(Stdio::null()).spawn()?;
        child
            .stdin
            .take()
            .map_or(Ok(()), |mut stdin| stdin.write_all(PASSWORD.as_bytes()))?;
        if child.wait()?.success() {
            Ok(LoggedInDevice { dir })
        } else {
            Err(io::Error::other("larder login failed"))
        }
    }

    /// Builds a `larder` command that runs as this device.
    pub fn command(&self, options: &Options) -> Command {
        command(&options.larder, &self.dir)
    }

    /// Mounts all projects.
    ///
    /// # Errors
    /// Fails if the mount does not appear in time.
    pub fn mount(self, options: &Options, port: u16) -> io::Result<Device> {
        let folder = self.dir.join("mount");
        let mut mount = command(&options.larder, &self.dir);
        mount
            .arg("mount")
            .arg(format!("http://127.0.0.1:{port}/"))
            .arg(&folder);
        mount.arg("--data").arg(self.dir.join("data"));
        let process = Process::start(mount, &self.dir.join("log"))?;
        let mounted = Mounted::wait_for(options, "larder", process, &self.dir)?;
        let log = self.dir.join("log");
        // The device starts accepting commands shortly after the mount appears.
        if !wait_until(READY_TIMEOUT, || {
            fs::read_to_string(&log).is_ok_and(|text| text.contains("Ready"))
        }) {
            return Err(io::Error::other("the device's mount was not ready in time"));
        }
        Ok(Device {
            dir: self.dir,
            larder: options.larder.clone(),
            mounted,
        })
    }
}

/// Builds a command that runs `program` in the environment of the device whose folder is `dir`.
pub fn command(program: &Path, dir: &Path) -> Command {
    let mut command = Command::new(program);
    command.env("HOME", dir);
    // Devices on the same machine would fetch from each other, but the benchmark measures the
    // server.
    command.env("LARDER_PEERS", "false");
    for name in ["XDG_DATA_HOME", "XDG_CONFIG_HOME", "XDG_RUNTIME_DIR"] {
        command.env_remove(name);
    }
    command
}

/// Builds an rclone command in which the `:webdav:` remote is the server's project.
///
/// # Errors
/// Fails if rclone cannot be started.
pub fn rclone_command(rclone: &Path, port: u16, vendor: &str) -> io::Result<Command> {
    let obscured = Command::new(rclone)
        .args(["obscure", PASSWORD])
        .output()?
        .stdout;
    let mut command = Command::new(rclone);
    command
        .env("RCLONE_CONFIG", "/dev/null")
        .env("RCLONE_WEBDAV_VENDOR", vendor);
    command.env(
        "RCLONE_WEBDAV_URL",
        format!("http://127.0.0.1:{port}/dav/home"),
    );
    command.env("RCLONE_WEBDAV_USER", "admin");
    command.env(
        "RCLONE_WEBDAV_PASS",
        String::from_utf8_lossy(&obscured).trim(),
    );
    Ok(command)
}

/// Mounts the server's WebDAV endpoint with rclone, with read caching enabled to match Larder.
/// Returns `None` if rclone is not installed.
///
/// # Errors
/// Fails if the mount does not appear in time.
pub fn rclone(options: &Options, name: &str, port: u16) -> io::Result<Option<Mounted>> {
    let Some(rclone) = find_executable("rclone", &options.tools) else {
        return Ok(None);
    };
    let dir = options.scratch.join(name);
    let folder = dir.join("mount");
    fs::create_dir_all(&folder)?;
    let mut command = rclone_command(&rclone, port, "other")?;
    command.args(["mount", ":webdav:"]).arg(&folder);
    command.args(["--vfs-cache-mode", "full", "--vfs-cache-max-size", "20G"]);
    command.arg("--cache-dir").arg(dir.join("cache"));
    let process = Process::start(command, &dir.join("log"))?;
    Mounted::wait_for(options, "rclone mount", process, &dir).map(Some)
}
