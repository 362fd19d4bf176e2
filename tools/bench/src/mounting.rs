//! Starts and stops the mounts. A watchdog aborts a file system that stops responding.

use std::fs;
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use crate::contender::{Process, Server, ServerKind, find_executable};
use crate::machine::{detach_mounts, fuse_control, mounts, wait_until};
use crate::no_op_fuse;
use crate::options::Options;

/// Timeout for a mount to appear.
const MOUNT_TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout for a clean unmount. davfs2 uploads its remaining files first.
const UNMOUNT_TIMEOUT: Duration = Duration::from_secs(120);
/// The davfs2 settings needed to run in this environment and to upload without delay.
const DAVFS_SETTINGS: &str = "buf_size 64\ndelay_upload 0\nask_auth 0\ncache_size 20000\n";

/// All mounts, Larder first.
pub const ALL: [&str; 5] = ["larder", no_op_fuse::NAME, "ext4", "rclone mount", "davfs2"];

/// A contender's mounted folder.
pub struct Mounted {
    /// The contender's name.
    pub name: &'static str,
    /// The folder that the workloads use. For Larder, that is the project `home` in the mount.
    pub folder: PathBuf,
    /// The mount point.
    pub mount_point: PathBuf,
    watchdog: Option<Watchdog>,
    process: Option<Process>,
    /// The server behind a davfs2 mount, which must outlive the mount.
    _server: Option<Server>,
}

impl Mounted {
    /// Mounts `name` under the scratch folder. Returns `None` if a required binary is missing.
    ///
    /// # Errors
    /// Fails if the mount does not appear in time.
    pub fn start(options: &Options, name: &'static str) -> io::Result<Option<Mounted>> {
        let dir = options.scratch.join(name.replace(' ', "-"));
        let folder = dir.join("mount");
        fs::create_dir_all(&folder)?;
        fs::create_dir_all(dir.join("files"))?;
        let mut mounted = Mounted {
            name,
            mount_point: folder.clone(),
            folder,
            watchdog: None,
            process: None,
            _server: None,
        };
        match name {
            "larder" => {
                let mut command = Command::new(&options.larder);
                command
                    .arg("mount")
                    .arg(dir.join("data/@projects"))
                    .arg(&mounted.folder);
                command.env("LARDER_ADMIN_PASSWORD", "larder-bench");
                mounted.process = Some(Process::start(command, &dir.join("log"))?);
            }
            no_op_fuse::NAME => {
                let mut command = Command::new(std::env::current_exe()?);
                command.arg(no_op_fuse::SERVE_ARGUMENT).arg(&mounted.folder);
                mounted.process = Some(Process::start(command, &dir.join("log"))?);
            }
            "rclone mount" => {
                let Some(rclone) = find_executable("rclone", &options.tools) else {
                    return Ok(None);
                };
                let mut command = Command::new(rclone);
                command
                    .arg("mount")
                    .arg(dir.join("files"))
                    .arg(&mounted.folder);
                command.args([
                    "--config",
                    "/dev/null",
                    "--vfs-cache-mode",
                    "full",
                    "--vfs-cache-max-size",
                    "20G",
                ]);
                command.arg("--cache-dir").arg(dir.join("cache"));
                mounted.process = Some(Process::start(command, &dir.join("log"))?);
            }
            "davfs2" => match davfs(options, &dir, &mounted.folder)? {
                Some(server) => mounted._server = Some(server),
                None => return Ok(None),
            },
            _ => return Ok(Some(mounted)),
        }
        mounted.wait_and_watch(options, &dir).map(Some)
    }

    /// Waits until `process` has mounted `dir/mount`. The process's log is expected at `dir/log`.
    ///
    /// # Errors
    /// Fails if the mount does not appear in time.
    pub fn wait_for(
        options: &Options,
        name: &'static str,
        process: Process,
        dir: &Path,
    ) -> io::Result<Mounted> {
        let folder = dir.join("mount");
        Mounted {
            name,
            mount_point: folder.clone(),
            folder,
            watchdog: None,
            process: Some(process),
            _server: None,
        }
        .wait_and_watch(options, dir)
    }

    fn wait_and_watch(mut self, options: &Options, dir: &Path) -> io::Result<Mounted> {
        let mount_point = self.mount_point.canonicalize()?;
        let minor = || {
            mounts()
                .into_iter()
                .rev()
                .find(|(at, _)| Path::new(at) == mount_point)
                .map(|(_, minor)| minor)
        };
        if !wait_until(MOUNT_TIMEOUT, || minor().is_some()) {
            let log = fs::read_to_string(dir.join("log")).unwrap_or_default();
            return Err(io::Error::other(format!(
                "{} did not mount: {}",
                self.name,
                log.lines().last().unwrap_or("no error message")
            )));
        }
        self.watchdog = Some(Watchdog::start(
            fuse_control(&options.scratch)?
                .join(minor().unwrap_or(0).to_string())
                .join("abort"),
        ));
        if self.name == "larder" {
            self.folder.push("home");
        }
        Ok(self)
    }

    /// Returns the id of the process behind the mount, or 0 if there is none.
    pub fn pid(&self) -> u32 {
        self.process.as_ref().map_or(0, Process::id)
    }

    /// Sends SIGTERM to the process behind the mount, and waits until the process has exited.
    pub fn terminate(&mut self) {
        self.process = None;
    }

    /// Arms the watchdog, which aborts the mount unless the next workload finishes within `limit`.
    pub fn arm_watchdog(&self, limit: Duration) {
        if let Some(watchdog) = &self.watchdog {
            watchdog.set_deadline(Some(Instant::now() + limit));
        }
    }

    /// Disarms the watchdog while other contenders run.
    pub fn disarm_watchdog(&self) {
        if let Some(watchdog) = &self.watchdog {
            watchdog.set_deadline(None);
        }
    }
}

impl Drop for Mounted {
    fn drop(&mut self) {
        if self.watchdog.is_some() {
            self.arm_watchdog(UNMOUNT_TIMEOUT);
            let unmount = Command::new("umount")
                .arg(&self.mount_point)
                .stderr(Stdio::null())
                .status();
            if !unmount.is_ok_and(|status| status.success()) {
                detach_mounts(&self.mount_point);
            }
        }
        self.process = None;
        self.watchdog = None;
    }
}

fn davfs(options: &Options, dir: &Path, folder: &Path) -> io::Result<Option<Server>> {
    let (Some(davfs), Some(apache)) = (
        find_executable("mount.davfs", &options.tools),
        find_executable("apache2", &options.tools),
    ) else {
        return Ok(None);
    };
    let server = Server::start(ServerKind::Apache, &apache, dir, &[])?;
    let settings = dir.join("davfs2.conf");
    let cache = dir.join("cache");
    fs::create_dir(&cache)?;
    // The davfs2 daemon runs as a separate user and group.
    fs::set_permissions(&cache, fs::Permissions::from_mode(0o777))?;
    fs::write(
        &settings,
        format!("{DAVFS_SETTINGS}cache_dir {}\n", cache.display()),
    )?;
    let mut command = Command::new(davfs);
    command
        .arg(format!("http://127.0.0.1:{}/", server.port))
        .arg(folder);
    command
        .arg("-o")
        .arg(format!("conf={}", settings.display()));
    let output = command.stdin(Stdio::null()).output()?;
    if output.status.success() {
        Ok(Some(server))
    } else {
        Err(io::Error::other(format!(
            "mount.davfs: {}",
            String::from_utf8_lossy(&output.stderr).trim()
        )))
    }
}

/// A watchdog that aborts a FUSE connection after a time limit.
struct Watchdog {
    deadlines: Option<Sender<Option<Instant>>>,
    thread: Option<JoinHandle<()>>,
}

impl Watchdog {
    fn start(abort: PathBuf) -> Watchdog {
        let (deadlines, received) = channel::<Option<Instant>>();
        let thread = std::thread::spawn(move || {
            let mut deadline = None;
            loop {
                let remaining = deadline.map_or(Duration::MAX, |at: Instant| {
                    at.saturating_duration_since(Instant::now())
                });
                match received.recv_timeout(remaining) {
                    Ok(limit) => deadline = limit,
                    Err(RecvTimeoutError::Disconnected) => return,
                    Err(RecvTimeoutError::Timeout) => {
                        eprintln!(
                            "  aborting a mount that exceeded its time limit: {}",
                            abort.display()
                        );
                        let _ = fs::write(&abort, "1");
                        return;
                    }
                }
            }
        });
        Watchdog {
            deadlines: Some(deadlines),
            thread: Some(thread),
        }
    }

    fn set_deadline(&self, limit: Option<Instant>) {
        if let Some(deadlines) = &self.deadlines {
            // The watchdog stops receiving once it has aborted the mount.
            let _ = deadlines.send(limit);
        }
    }
}

impl Drop for Watchdog {
    fn drop(&mut self) {
        self.deadlines = None;
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}
