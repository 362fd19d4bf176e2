//! `larder mount` for a whole server: mounts each of the user's projects in a folder named after
//! it.
//!
//! Each project gets its own process, which behaves as if the project were mounted alone. The
//! parent process only starts and stops these children as the server's project list changes.

use super::project_mount::ProjectMount;
use crate::context::CliContext;
use crate::output::prefixed;
use crate::prompt;
use larder_client::{KnownProjects, OwnProject, ProjectFollower};
use larder_core::{Error, ErrorKind, Result};
use larder_daemon::clock::tick;
use larder_daemon::config::data_directory::{contains_drive, create_private};
use larder_daemon::control::client;
use larder_daemon::drive::mount_table::{self, MountEntry};
use larder_daemon::drive::projects_folder::ProjectsFolder;
use larder_daemon::ready::Ready;
use larder_daemon::remote::credentials::RegisteredServer;
use larder_daemon::remote::project_url::ProjectUrl;
use larder_daemon::sd_notify;
use larder_daemon::signals::{BlockingSignals, WakeReason};
use std::fs::{File, TryLockError};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// How often the parent checks its mounts and their folder.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Maximum number of mounts started concurrently.
const MAX_CONCURRENT_STARTS: usize = 8;
/// Maximum number of projects mounted without confirmation. Each mount costs a process and some
/// disk space, and the user does not control the number of projects, because other people can add
/// the user to theirs.
const MAX_MOUNTS: usize = 50;
/// Lock file next to the projects' data directories, held by the parent process.
const LOCK_FILE: &str = "projects.lock";
/// Maximum time to wait for an earlier process whose projects are still mounted.
const LOCK_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum time to wait for an earlier process that has already unmounted its projects. That
/// process exits once all writes are committed.
const EXIT_TIMEOUT: Duration = Duration::from_secs(60);

/// The projects to mount, and the folder for them.
pub struct MountAllPlan {
    /// URL of the server.
    pub server: String,
    /// The source as the user wrote it, for /proc/mounts.
    pub source: String,
    /// Folder with the data directories of the projects.
    pub data: PathBuf,
    /// Mount point.
    pub dir: PathBuf,
    /// Whether the mount may hide existing files.
    pub may_hide: bool,
}

/// Keeps the projects mounted until a signal arrives or `larder umount` unmounts them all.
///
/// # Errors
/// `Exists` if another process has already mounted them; `Unavailable` if no project can be
/// mounted; errors from the first request to the server, and from unmounting.
pub fn run(context: &CliContext, plan: &MountAllPlan) -> Result<()> {
    let mut signals = BlockingSignals::listen()?;
    let follower = ProjectFollower::new(RegisteredServer::load(&plan.server)?.connection()?);
    if contains_drive(&plan.data) {
        let message = format!("{} contains a drive", plan.data.display());
        return Err(Error::conflict(message).with_hint("choose another directory with --data"));
    }
    create_private(&plan.data)?;
    let _lock = lock(plan, &mut signals)?;

    let saved_projects = KnownProjects::load(&plan.data)
        .filter(|saved_projects| saved_projects.server == plan.server);
    // If the server is unreachable, mount the projects that it listed last time.
    let projects = match (follower.fetch_projects(), &saved_projects) {
        (Err(error), Some(saved_projects)) if error.kind() == ErrorKind::Unavailable => {
            saved_projects.projects.clone()
        }
        (projects, _) => projects?,
    };

    let mut max_mounts = MAX_MOUNTS;
    if projects.len() > MAX_MOUNTS {
        let question = format!(
            "Mount all {} projects? If not, only the first {MAX_MOUNTS} are mounted. [y/N] ",
            projects.len()
        );
        if prompt::confirm(&question)? {
            max_mounts = usize::MAX;
        }
    }

    let folder = ProjectsFolder::claim(&plan.dir, &plan.source, plan.may_hide)?;
    let mut all_projects = AllProjects {
        context,
        plan,
        folder,
        saved_projects,
        mounts: Vec::new(),
        max_mounts,
        skipped: 0,
    };
    let outcome = all_projects
        .start(projects)
        .and_then(|()| all_projects.follow(&follower, &mut signals));

    sd_notify::notify("STOPPING=1");
    let unmounted = all_projects.unmount_all();
    outcome.and(unmounted)
}

/// Returns the folder in which a running process has mounted the projects stored in `data`, if any.
pub fn mounted_folder(data: &Path) -> Option<PathBuf> {
    let lock = File::open(data.join(LOCK_FILE)).ok()?;
    let Err(TryLockError::WouldBlock) = lock.try_lock() else {
        return None;
    };
    let mounts = mount_table::list()
        .ok()?
        .into_iter()
        .filter(|mount| mount.source.starts_with(data));
    let mut folders = mounts.filter_map(|mount| mount.dir.parent().map(Path::to_path_buf));
    // A project may also be mounted on its own somewhere else, so pick the folder that is marked as
    // holding all projects.
    folders.find(|folder| ProjectsFolder::find(folder).is_some())
}

/// Returns the folder that holds the data directories of all projects, if `mount` is one of those
/// projects.
pub fn data_folder(mount: &MountEntry) -> Option<&Path> {
    let data = mount.source.parent()?;
    let is_one_of_all_projects =
        data.join(LOCK_FILE).exists() && ProjectsFolder::find(mount.dir.parent()?).is_some();
    is_one_of_all_projects.then_some(data)
}

/// Locks the folder that holds the data directories.
fn lock(plan: &MountAllPlan, signals: &mut BlockingSignals) -> Result<File> {
    let path = plan.data.join(LOCK_FILE);
    let io_error = |e| Error::io(path.display().to_string(), e);
    let lock = File::options()
        .create(true)
        .truncate(false)
        .write(true)
        .open(&path)
        .map_err(io_error)?;

    let started = tick();
    loop {
        match lock.try_lock() {
            Ok(()) => return Ok(lock),
            Err(TryLockError::Error(e)) => return Err(io_error(e)),
            Err(TryLockError::WouldBlock) => {}
        }

        let is_mounted = mount_table::list()?
            .iter()
            .any(|mount| mount.source.starts_with(&plan.data));
        let limit = if is_mounted {
            LOCK_TIMEOUT
        } else {
            EXIT_TIMEOUT
        };
        let wake_reason = signals.wait(POLL_INTERVAL);
        if wake_reason == WakeReason::Stop || tick().since(started) >= limit {
            let dir = mounted_folder(&plan.data);
            let location = prefixed(" at ", dir.as_deref().map(Path::display));
            let message = format!(
                "the projects of {} are already mounted{location}",
                plan.server
            );
            return Err(
                Error::exists(message).with_hint("unmount them first, or mount a single project")
            );
        }
    }
}

/// The projects of a server, and their mounts.
struct AllProjects<'a> {
    context: &'a CliContext,
    plan: &'a MountAllPlan,
    folder: ProjectsFolder,
    /// The most recently saved project list.
    saved_projects: Option<KnownProjects>,
    mounts: Vec<ProjectMount>,
    /// Maximum number of mounts.
    max_mounts: usize,
    /// Number of projects left unmounted because of `max_mounts`.
    skipped: usize,
}

impl AllProjects<'_> {
    /// Mounts the listed projects and announces readiness.
    fn start(&mut self, projects: Vec<OwnProject>) -> Result<()> {
        let to_mount = &projects[..projects.len().min(self.max_mounts)];
        for batch in to_mount.chunks(MAX_CONCURRENT_STARTS) {
            let mut started: Vec<ProjectMount> =
                batch.iter().map(|project| self.mount(project)).collect();
            started.iter_mut().for_each(ProjectMount::wait_until_ready);
            self.mounts.append(&mut started);
        }
        let mounted = self.folder.mounts()?.len();
        if mounted == 0 && !projects.is_empty() {
            let message = format!("could not mount any project from {}", self.plan.server);
            return Err(Error::unavailable(message).with_hint("see the messages above for details"));
        }
        self.save(projects);
        let ready = Ready {
            mount: Some(self.plan.dir.clone()),
            projects: Some(mounted),
            data: self.plan.data.clone(),
            ..Ready::default()
        };
        ready.announce(self.context.options.json)
    }

    fn mount(&self, project: &OwnProject) -> ProjectMount {
        ProjectMount::start(project.clone(), self.folder.mount_point(&project.name))
    }

    /// Keeps the mounts in line with the server's project list until shutdown.
    fn follow(
        &mut self,
        follower: &Arc<ProjectFollower>,
        signals: &mut BlockingSignals,
    ) -> Result<()> {
        let _follower = follower.start()?;
        let watchdog = sd_notify::watchdog_period();
        let mut notified_at = tick();

        while self.folder.is_claimed() {
            match signals.wait(watchdog.unwrap_or(POLL_INTERVAL).min(POLL_INTERVAL)) {
                WakeReason::Stop => return Ok(()),
                WakeReason::Reload => follower.poll_now(),
                WakeReason::Timeout => {}
            }

            if watchdog.is_some_and(|period| tick().since(notified_at) >= period) {
                sd_notify::notify("WATCHDOG=1");
                notified_at = tick();
            }
            for mount in &mut self.mounts {
                mount.restart_if_failed();
            }
            if let Some(projects) = follower.take_latest() {
                self.reconcile(projects);
            }
        }
        Ok(())
    }

    /// Mounts new projects, and unmounts projects that the user has left, unless they have unsent
    /// changes.
    fn reconcile(&mut self, projects: Vec<OwnProject>) {
        let mounts = std::mem::take(&mut self.mounts);
        let should_keep = |mount: &ProjectMount| {
            projects
                .iter()
                .any(|project| project.id == mount.project.id)
                || self.has_unsent(mount)
        };
        let (kept, removed): (Vec<ProjectMount>, Vec<ProjectMount>) =
            mounts.into_iter().partition(should_keep);
        self.mounts = kept;

        for mount in removed {
            if let Err(error) = mount.shut_down(self.context, &self.plan.data) {
                tracing::warn!(%error, "cannot unmount a project");
            }
        }

        for project in &projects {
            // A renamed project keeps its folder until the next start, so that applications are not
            // disrupted.
            let is_taken = |mount: &ProjectMount| {
                mount.project.id == project.id || mount.project.name == project.name
            };
            if self.mounts.len() < self.max_mounts && !self.mounts.iter().any(is_taken) {
                let mount = self.mount(project);
                self.mounts.push(mount);
            }
        }
        self.save(projects);
    }

    /// Returns true if the mount has changes that the server has not received. Keeping it mounted
    /// lets the user copy them elsewhere.
    fn has_unsent(&self, mount: &ProjectMount) -> bool {
        let Ok(Some(mounted)) = mount_table::find_at(&mount.mount_point) else {
            return false;
        };
        let Ok(store) = self.context.store_in(Some(mounted.source)) else {
            return false;
        };
        match client::status(&store) {
            Ok(status) => status
                .and_then(|status| status.unsent)
                .is_some_and(|unsent| unsent.changes > 0),
            // A suspended process cannot respond, and may have unsent changes.
            Err(error) => error.kind() == ErrorKind::Unavailable,
        }
    }

    /// Saves the project list if it has changed, and warns about projects beyond `max_mounts`.
    fn save(&mut self, projects: Vec<OwnProject>) {
        let skipped = projects.len().saturating_sub(self.max_mounts);
        if skipped != self.skipped {
            self.skipped = skipped;
            tracing::warn!(
                projects = skipped,
                max = self.max_mounts,
                "too many projects; some were not mounted"
            );
        }

        let MountAllPlan { server, data, .. } = self.plan;
        let mut vanished = match &self.saved_projects {
            Some(saved) => [&saved.vanished[..], &saved.projects].concat(),
            None => Vec::new(),
        };
        vanished.retain(|old| {
            projects.iter().all(|project| project.id != old.id)
                && ProjectUrl::find_in(data, server, &old.id).is_some()
        });

        let updated = KnownProjects {
            server: server.clone(),
            projects,
            vanished,
        };
        if self.saved_projects.as_ref() == Some(&updated) {
            return;
        }
        if let Err(error) = updated.save(&self.plan.data) {
            tracing::warn!(%error, "failed to save the project list");
        }
        self.saved_projects = Some(updated);
    }

    /// Unmounts all projects.
    fn unmount_all(self) -> Result<()> {
        let data = &self.plan.data;
        // Signal all processes first, so that they shut down in parallel.
        for mount in &self.mounts {
            mount.request_stop(data);
        }
        let mut outcome = Ok(());
        for mount in self.mounts {
            let result = mount.shut_down(self.context, data);
            outcome = outcome.and(result);
        }
        // If `larder umount` or umount(8) has already released the folder, another process may be
        // using it by now.
        let cleared = if self.folder.is_claimed() {
            self.folder.clear()
        } else {
            Ok(())
        };
        outcome.and(cleared)
    }
}
