//! The mount of one of a server's projects, which a process of its own serves.
//!
//! That process is this program with the same arguments. An environment variable names the project.

use super::umount::unmount;
use crate::cli::context::CliContext;
use crate::clock::tick;
use crate::daemon::background::says_ready;
use crate::drive::mount_table::{self, MountEntry};
use crate::drive::projects_folder::remove_place;
use crate::random;
use crate::remote::address::RemoteAddress;
use larder_core::{Error, Result};
use larder_policy::{Retry, Tick};
use larder_remote::OwnProject;
use rustix::process::{Pid, Signal, kill_process};
use std::io::{BufRead, BufReader};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

/// Environment variable with the project that a process mounts: `ID/NAME`.
const PROJECT: &str = "LARDER_MOUNT_PROJECT";
/// Maximum pause before a failed mount is tried again. Some failures last until the user does something.
const PAUSE_MAX: Duration = Duration::from_secs(600);
/// Interval at which the mounts of other processes are checked.
const ADOPTED_CHECK: Duration = Duration::from_secs(10);

pub struct ProjectMount {
    /// The project, with the name that it had at the start.
    pub project: OwnProject,
    /// Mount point, without symbolic links.
    pub place: PathBuf,
    /// The process; `None` if another one serves the mount, if it was unmounted, and after a failure.
    process: Option<Child>,
    /// The last check of a mount that another process served at the start.
    adopted: Option<Tick>,
    started: Tick,
    /// When to try again after a failure.
    again: Option<Tick>,
    retry: Retry,
}

/// Returns the project that this process mounts, if another process started it for that.
#[expect(clippy::disallowed_methods, reason = "only the program itself reads the environment")]
pub fn own_project() -> Option<OwnProject> {
    let text = std::env::var(PROJECT).ok()?;
    let (id, name) = text.split_once('/')?;
    Some(OwnProject { id: id.to_owned(), name: name.to_owned() })
}

impl ProjectMount {
    /// Starts to mount `project` at `place`, unless another process already serves a mount there.
    pub fn start(project: OwnProject, place: PathBuf) -> Self {
        let retry = Retry::new(PAUSE_MAX);
        let mut mount =
            Self { project, place, process: None, adopted: None, started: tick(), again: None, retry };
        let is_mounted = mount_table::at(&mount.place).is_ok_and(|there| there.is_some());
        if !is_mounted || larder_fuse::is_abandoned(&mount.place).unwrap_or(false) {
            mount.try_start();
        } else {
            mount.adopted = Some(tick());
        }
        mount
    }

    fn try_start(&mut self) {
        self.again = None;
        self.started = tick();
        match self.spawn() {
            Ok(process) => self.process = Some(process),
            Err(error) => self.note_failure(&error.to_string()),
        }
    }

    fn spawn(&self) -> Result<Child> {
        match std::fs::create_dir(&self.place) {
            Err(e) if e.kind() != std::io::ErrorKind::AlreadyExists => {
                return Err(Error::io(format!("mount point {}", self.place.display()), e));
            }
            _ => {}
        }
        let OwnProject { id, name } = &self.project;
        // This link leads to the running program, even if a new version has replaced its file.
        Command::new("/proc/self/exe")
            .arg0("larder")
            .args(std::env::args_os().skip(1))
            .env(PROJECT, format!("{id}/{name}"))
            // Only the first process reports to systemd.
            .env_remove("NOTIFY_SOCKET")
            // Ctrl-C reaches only the first process, which knows what is to end.
            .process_group(0)
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .spawn()
            .map_err(|e| Error::io("starting a process", e))
    }

    fn note_failure(&mut self, why: &str) {
        let now = tick();
        // After a long time, the failure has another reason than the last one.
        if now.since(self.started) > PAUSE_MAX {
            self.retry.succeeded();
        }
        self.again = Some(self.retry.failed(now, None, random::jitter()));
        tracing::warn!(project = %self.project.name, why, "project not mounted");
    }

    /// Waits until the project is mounted, or until its process has ended.
    pub fn await_ready(&mut self) {
        if let Some(output) = self.process.as_mut().and_then(|process| process.stdout.take()) {
            let mut lines = BufReader::new(output).lines().map_while(std::io::Result::ok);
            let _ = lines.any(|line| says_ready(&line));
        }
    }

    /// Mounts the project again if its process has failed.
    pub fn check(&mut self) {
        match self.process.as_mut().and_then(|process| process.try_wait().transpose()) {
            Some(Ok(status)) if status.success() => {
                self.process = None;
                // Another process serves the mount, or the project was unmounted.
                let is_served = mount_table::at(&self.place).is_ok_and(|there| there.is_some());
                self.adopted = is_served.then(tick);
                remove_place(&self.place);
            }
            Some(ended) => {
                self.process = None;
                self.note_failure(&ended.map_or_else(|e| e.to_string(), |status| status.to_string()));
            }
            None => {}
        }
        if self.adopted.is_some_and(|last| tick().since(last) >= ADOPTED_CHECK) {
            let is_dead = larder_fuse::is_abandoned(&self.place).unwrap_or(false);
            self.adopted = (!is_dead).then(tick);
            if is_dead {
                self.try_start();
            }
        }
        if self.again.is_some_and(|again| again <= tick()) {
            self.try_start();
        }
    }

    /// Asks the process to end. Returns false if it goes on, because it serves the project at another place,
    /// too. `data` is the folder with the data directories of the projects.
    pub fn stop(&self, data: &Path) -> bool {
        if self.is_elsewhere(data) {
            return false;
        }
        if let Some(process) = &self.process {
            // Fails only if it has ended.
            let _ = kill_process(Pid::from_child(process), Signal::TERM);
        }
        true
    }

    /// Returns true if the project is mounted at another place than this one.
    fn is_elsewhere(&self, data: &Path) -> bool {
        let is_own = |source: &Path| {
            let address = RemoteAddress::read(source).ok().flatten();
            address.is_some_and(|address| address.lasting_project() == self.project.id)
        };
        let is_other = |mount: MountEntry| {
            mount.dir != self.place && mount.source.starts_with(data) && is_own(&mount.source)
        };
        mount_table::list().is_ok_and(|mounts| mounts.into_iter().any(is_other))
    }

    /// Unmounts the project here, once everything that was written is committed. Other places of it stay.
    /// `data` is that of [`ProjectMount::stop`].
    ///
    /// # Errors
    /// `Unavailable` if the process did not end properly; errors from [`unmount`].
    pub fn end(mut self, context: &CliContext, data: &Path) -> Result<()> {
        let ending = if self.stop(data) { self.process.as_mut() } else { None };
        let code = ending.and_then(|process| process.wait().ok()?.code());
        // After a kill, and if the process goes on or is another one, the mount is still there.
        if mount_table::at(&self.place)?.is_some() {
            unmount(context, &self.place)?;
        }
        remove_place(&self.place);
        match code {
            None | Some(0) => Ok(()),
            Some(_) => {
                let what = format!("{} was not unmounted properly", self.place.display());
                Err(Error::unavailable(what).advise("the log says why"))
            }
        }
    }
}
