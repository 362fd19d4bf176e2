//! The mount of a single project of a server, served by a child process.
//!
//! The child runs the same binary with the same arguments. An environment variable tells it which
//! project to mount.

use super::umount::unmount;
use crate::context::CliContext;
use larder_client::OwnProject;
use larder_core::{Error, Result};
use larder_daemon::background::is_ready_line;
use larder_daemon::clock::tick;
use larder_daemon::drive::mount_table::{self, MountEntry};
use larder_daemon::drive::projects_folder::remove_mount_point;
use larder_daemon::random;
use larder_daemon::remote::project_url::ProjectUrl;
use larder_policy::{Retry, Tick};
use rustix::process::{Pid, Signal, kill_process};
use std::io::{BufRead, BufReader};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

/// Environment variable with the project that a process mounts: `ID/NAME`.
const PROJECT_ENV_VAR: &str = "LARDER_MOUNT_PROJECT";
/// Maximum delay before retrying a failed mount. Some failures persist until the user intervenes.
const MAX_BACKOFF: Duration = Duration::from_secs(600);
/// How often to check whether a project's mount is still alive, if a process other than our child
/// serves it.
const ADOPTED_CHECK_INTERVAL: Duration = Duration::from_secs(10);

pub struct ProjectMount {
    /// The project, under the name it had when it was mounted.
    pub project: OwnProject,
    /// Mount point, without symbolic links.
    pub mount_point: PathBuf,
    /// The child process. `None` if another process serves the mount, or after an unmount or a
    /// failure.
    process: Option<Child>,
    /// When the mount was last checked, if another process serves it.
    adopted_checked_at: Option<Tick>,
    started_at: Tick,
    /// When to try again after a failure.
    retry_at: Option<Tick>,
    retry: Retry,
}

/// Returns the project to mount if this is a child process.
#[expect(
    clippy::disallowed_methods,
    reason = "only the program itself reads the environment"
)]
pub fn assigned_project() -> Option<OwnProject> {
    let text = std::env::var(PROJECT_ENV_VAR).ok()?;
    let (id, name) = text.split_once('/')?;
    Some(OwnProject {
        id: id.to_owned(),
        name: name.to_owned(),
    })
}

impl ProjectMount {
    /// Starts mounting `project` at `mount_point`, unless another process already serves a mount
    /// there.
    pub fn start(project: OwnProject, mount_point: PathBuf) -> Self {
        let retry = Retry::new(MAX_BACKOFF);
        let mut mount = Self {
            project,
            mount_point,
            process: None,
            adopted_checked_at: None,
            started_at: tick(),
            retry_at: None,
            retry,
        };
        let is_mounted =
            mount_table::find_at(&mount.mount_point).is_ok_and(|entry| entry.is_some());
        if !is_mounted || larder_fuse::is_abandoned(&mount.mount_point).unwrap_or(false) {
            mount.try_start();
        } else {
            mount.adopted_checked_at = Some(tick());
        }
        mount
    }

    fn try_start(&mut self) {
        self.retry_at = None;
        self.started_at = tick();
        match self.spawn() {
            Ok(process) => self.process = Some(process),
            Err(error) => self.record_failure(&error.to_string()),
        }
    }

    fn spawn(&self) -> Result<Child> {
        match std::fs::create_dir(&self.mount_point) {
            Err(e) if e.kind() != std::io::ErrorKind::AlreadyExists => {
                return Err(Error::io(
                    format!("mount point {}", self.mount_point.display()),
                    e,
                ));
            }
            _ => {}
        }
        let OwnProject { id, name } = &self.project;
        // This link points to the running binary, even if an upgrade has replaced the file.
        Command::new("/proc/self/exe")
            .arg0("larder")
            .args(std::env::args_os().skip(1))
            .env(PROJECT_ENV_VAR, format!("{id}/{name}"))
            // Only the parent reports to systemd.
            .env_remove("NOTIFY_SOCKET")
            // Ctrl-C should reach only the parent, which decides which children to stop.
            .process_group(0)
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .spawn()
            .map_err(|e| Error::io("starting a process", e))
    }

    fn record_failure(&mut self, why: &str) {
        let now = tick();
        // A failure after a long uptime is unrelated to the previous one, so reset the backoff.
        if now.since(self.started_at) > MAX_BACKOFF {
            self.retry.succeeded();
        }
        self.retry_at = Some(self.retry.failed(now, None, random::jitter()));
        tracing::warn!(project = %self.project.name, why, "failed to mount project");
    }

    /// Waits until the project is mounted or its process has exited.
    pub fn wait_until_ready(&mut self) {
        if let Some(output) = self
            .process
            .as_mut()
            .and_then(|process| process.stdout.take())
        {
            let lines = BufReader::new(output).lines();
            for line in lines.map_while(std::io::Result::ok) {
                if is_ready_line(&line) {
                    break;
                }
            }
        }
    }

    /// Mounts the project again if its process has failed.
    pub fn restart_if_failed(&mut self) {
        let exit_status = match &mut self.process {
            Some(process) => process.try_wait(),
            None => Ok(None),
        };
        match exit_status {
            Ok(None) => {}
            Ok(Some(status)) if status.success() => {
                self.process = None;
                // Another process serves the mount, or the project was unmounted.
                let is_served =
                    mount_table::find_at(&self.mount_point).is_ok_and(|entry| entry.is_some());
                self.adopted_checked_at = if is_served { Some(tick()) } else { None };
                // This has no effect while something is mounted there.
                remove_mount_point(&self.mount_point);
            }
            Ok(Some(status)) => {
                self.process = None;
                self.record_failure(&status.to_string());
            }
            Err(error) => {
                self.process = None;
                self.record_failure(&error.to_string());
            }
        }

        if let Some(checked_at) = self.adopted_checked_at
            && tick().since(checked_at) >= ADOPTED_CHECK_INTERVAL
        {
            if larder_fuse::is_abandoned(&self.mount_point).unwrap_or(false) {
                self.adopted_checked_at = None;
                self.try_start();
            } else {
                self.adopted_checked_at = Some(tick());
            }
        }

        if self.retry_at.is_some_and(|retry_at| retry_at <= tick()) {
            self.try_start();
        }
    }

    /// Asks the child to exit. Returns false, and leaves it running, if the project is also mounted
    /// elsewhere. `data` is the folder that holds the projects' data directories.
    pub fn request_stop(&self, data: &Path) -> bool {
        if self.is_mounted_elsewhere(data) {
            return false;
        }
        if let Some(process) = &self.process {
            // Fails only if the child has already exited.
            let _ = kill_process(Pid::from_child(process), Signal::TERM);
        }
        true
    }

    /// Returns true if the project also has another mount point.
    fn is_mounted_elsewhere(&self, data: &Path) -> bool {
        let is_this_project = |source: &Path| {
            let address = ProjectUrl::read(source).ok().flatten();
            address.is_some_and(|address| address.stable_id() == self.project.id)
        };
        let is_other = |mount: MountEntry| {
            mount.dir != self.mount_point
                && mount.source.starts_with(data)
                && is_this_project(&mount.source)
        };
        mount_table::list().is_ok_and(|mounts| mounts.into_iter().any(is_other))
    }

    /// Unmounts the project once all writes are committed, leaving its other mount points alone.
    /// See [`ProjectMount::request_stop`] for `data`.
    ///
    /// # Errors
    /// `Unavailable` if the child did not exit cleanly; errors from [`unmount`].
    pub fn shut_down(mut self, context: &CliContext, data: &Path) -> Result<()> {
        let is_stopping = self.request_stop(data);
        let exit_code = match &mut self.process {
            Some(child) if is_stopping => child.wait().ok().and_then(|status| status.code()),
            _ => None,
        };
        // The mount remains if the child was killed or keeps running, or if another process serves
        // it.
        if mount_table::find_at(&self.mount_point)?.is_some() {
            unmount(context, &self.mount_point)?;
        }
        remove_mount_point(&self.mount_point);
        match exit_code {
            None | Some(0) => Ok(()),
            Some(_) => {
                let message = format!("{} was not unmounted cleanly", self.mount_point.display());
                Err(Error::unavailable(message).with_hint("see the log for details"))
            }
        }
    }
}
